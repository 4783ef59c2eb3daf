//! The rules that decide which connections accept a peer's authentication, and which of them wins.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;

use holdfast_crypto::SecretBytes;
use holdfast_eap::{Account, Offer, UserNames, normal_name};

use super::admission::Applicant;
use super::evidence::{Authenticated, Evidence};
use super::groups::Groups;
use crate::context::Settings;
use crate::policy::config::{Connection, Identity};
use crate::policy::credentials::RemoteAuth;

/// A measure of how many peers a connection matches. The narrowest connection that accepts a peer
/// wins. The fields are in order of significance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Breadth {
    is_for_many_identities: bool,
    needs_no_group: bool,
    /// The position in the configuration file of a connection that requires user groups, and
    /// otherwise 0. A peer in several groups gets the earliest such connection, both at login and
    /// when its SA is checked against a new configuration.
    group_rank: usize,
    identities: Identities,
    /// Whether the connection trusts a root CA rather than only intermediate CAs, and the number of
    /// CAs that it trusts. Of otherwise equal connections, a peer gets the one with the lower
    /// value.
    cas: (bool, usize),
    /// The restrictions come last. Otherwise a connection would win the peers of a more specific
    /// one by being restricted.
    sources: u128,
    is_at_every_address: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Identities {
    OneWithDomain,
    #[default]
    One,
    PatternWithDomain(usize),
    Pattern(usize),
    All,
}

impl Breadth {
    pub(super) fn of(connection: &Connection) -> Self {
        Self {
            is_for_many_identities: matches!(
                connection.remote_identity,
                None | Some(Identity::Pattern(_))
            ),
            needs_no_group: connection.admission.groups.is_empty(),
            sources: connection.admission.source_breadth(),
            group_rank: 0,
            identities: match &connection.remote_identity {
                None => Identities::All,
                Some(id @ Identity::Pattern(it)) if id.has_domain() => {
                    Identities::PatternWithDomain(it.breadth())
                }
                Some(Identity::Pattern(pattern)) => Identities::Pattern(pattern.breadth()),
                Some(id) if id.has_domain() && connection.asks_radius() => {
                    Identities::OneWithDomain
                }
                Some(_) => Identities::One,
            },
            is_at_every_address: connection.common.is_none(),
            cas: Self::of_cas(connection),
        }
    }

    pub(super) fn of_cas(connection: &Connection) -> (bool, usize) {
        match &connection.remote_auth {
            RemoteAuth::Certificate(trust) | RemoteAuth::EapTls(trust) => {
                (trust.has_root(), trust.subjects().count())
            }
            RemoteAuth::Psk | RemoteAuth::Eap(_) => (false, 0),
        }
    }

    /// Returns the measure of how many peers a connection matches, by which connections are ranked.
    /// `place` is the connection's position in the configuration file.
    pub(super) fn at((place, connection): (usize, &Connection)) -> Self {
        let breadth = Self::of(connection);
        Self { group_rank: if breadth.needs_no_group { 0 } else { place }, ..breadth }
    }
}

/// An index of the configured connections by name and peer identity, so that checking many IKE SAs
/// against the configuration does not search the whole list for each.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionIndex {
    breadths: Vec<Breadth>,
    by_name: BTreeMap<String, usize>,
    /// The indices of the connections with an exact `remote_id`, keyed by [`key_of`] that identity,
    /// the most specific first.
    exact: BTreeMap<u64, Vec<usize>>,
    /// The indices of the connections whose `remote_id` is a pattern or absent, the most specific
    /// first.
    pub(super) broad: Vec<usize>,
    /// The indices of the connections whose `remote_id` is a pattern.
    patterns: Vec<usize>,
    /// The cluster VIPs at which connections with `auth = "radius"` accept peers. `None` stands for
    /// all VIPs.
    radius_at: Vec<Option<IpAddr>>,
    /// The domain of RADIUS users who give none, on which all connections agree.
    pub(crate) default_domain: Option<String>,
}

impl ConnectionIndex {
    pub(crate) fn of(connections: &[Connection]) -> Self {
        let breadths = connections.iter().enumerate().map(Breadth::at).collect();
        let default_domain = connections.iter().find_map(|it| it.default_domain.clone());
        let mut index = Self { breadths, default_domain, ..Self::default() };
        let mut sorted: Vec<_> = connections.iter().enumerate().collect();
        sorted.sort_by_key(|(place, _)| index.breadths.get(*place).copied());
        for (place, connection) in sorted {
            index.by_name.insert(connection.name.clone(), place);
            match &connection.remote_identity {
                None => index.broad.push(place),
                Some(Identity::Pattern(_)) => {
                    index.broad.push(place);
                    index.patterns.push(place);
                }
                Some(identity) => index.exact.entry(key_of(identity)).or_default().push(place),
            }
            let is_radius = connection.remote_auth == RemoteAuth::Eap(Offer::Relay);
            if is_radius && !index.radius_at.contains(&connection.common) {
                index.radius_at.push(connection.common);
            }
        }
        index
    }
}

/// Returns a hash that is the same for identities that are equal, or that name the same user in any
/// domain.
pub(super) fn key_of(identity: &Identity) -> u64 {
    let mut hasher = DefaultHasher::new();
    match identity {
        Identity::Fqdn(name) | Identity::Email(name) => normal_name(name).hash(&mut hasher),
        other => other.hash(&mut hasher),
    }
    hasher.finish()
}

/// The result of selecting the connection for an authenticating peer with [`Rules::choose`].
pub(super) enum Choice<'a, T> {
    /// The connection selected for the peer, with the result of checking the peer's authentication
    /// against it.
    Connection(&'a Connection, T),
    /// The most specific connection that accepts the peer's authentication fails the caller's other
    /// conditions, for example because it forbids the IKE SA's algorithms. There is no fallback to
    /// a less specific connection.
    Unsuitable,
    /// No configured connection accepts the peer's authentication.
    None,
}

/// A configured IKE connection that may admit a peer, with the measure of how many peers it
/// matches.
pub(super) type Candidate<'a> = (Breadth, &'a Connection);

/// The parts of the configuration that decide which connection an authenticating peer gets.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules<'a> {
    pub(super) connections: &'a [Connection],
    pub(super) index: &'a ConnectionIndex,
    /// The connections of [`ConnectionIndex::broad`] that a search examines.
    pub(super) broad: &'a [usize],
    pub(super) users: &'a BTreeMap<String, Account>,
    pub(super) user_names: &'a UserNames,
    pub(super) groups: &'a Groups,
    pub(super) shard: Option<u8>,
    pub(super) local_addresses: Option<&'a crate::LocalAddresses>,
    /// The Unix time at which users' expiry is judged.
    pub(super) unix_s: u64,
    /// The withdrawn credentials whose sessions stay in the connection of the SA under review.
    pub(super) kept: &'a [crate::CredentialId],
}

impl Settings {
    pub(crate) fn rules(&self) -> Rules<'_> {
        Rules {
            connections: &self.config.connections,
            index: &self.connection_index,
            broad: &self.connection_index.broad,
            users: &self.config.users,
            user_names: &self.user_names,
            groups: &self.config.groups,
            shard: self.config.shard,
            local_addresses: self.local_addresses.as_ref(),
            unix_s: self.clock.1,
            kept: &[],
        }
    }
}

impl Authenticated {
    /// Completes the details that are stored with a new IKE SA. `at` is the address that the peer
    /// connected to, if the peer initiated, and `from` is the peer's own address.
    pub(crate) fn with_addresses(mut self, at: Option<IpAddr>, from: IpAddr) -> Self {
        if let Some(login) = &mut self.login {
            let login = Arc::make_mut(login);
            (login.at, login.from) = (at, Some(from));
        }
        self
    }
}

impl<'a> Rules<'a> {
    /// Returns the rules for the review of an SA whose connection has these `kept` credentials.
    pub(crate) const fn keeping(self, kept: &'a [crate::CredentialId]) -> Self {
        Self { kept, ..self }
    }

    /// Selects the most specific of the `candidates` connections that accepts the peer's
    /// authentication, as tested by `opens`. Among equally specific connections, the first that
    /// passes `suits` wins.
    pub(super) fn choose<T, E>(
        &self,
        candidates: impl IntoIterator<Item = Candidate<'a>>,
        mut opens: impl FnMut(&'a Connection) -> Result<Option<T>, E>,
        suits: impl Fn(&Connection) -> bool,
    ) -> Result<Choice<'a, T>, E> {
        let mut narrowest = None;
        for (breadth, connection) in candidates {
            if narrowest.is_some_and(|narrowest| narrowest < breadth) {
                break;
            }
            match opens(connection)? {
                Some(proof) if suits(connection) => {
                    return Ok(Choice::Connection(connection, proof));
                }
                Some(_) => narrowest = Some(breadth),
                None => {}
            }
        }
        Ok(if narrowest.is_some() { Choice::Unsuitable } else { Choice::None })
    }

    /// Returns the configured connections that admit the peer `identity` at our address `at`, or at any
    /// address, the most specific first. `limit` is a rank in that order; if it is given, only
    /// connections that are more specific are returned.
    pub(super) fn candidates(
        &self,
        limit: Option<Breadth>,
        identity: &Identity,
        evidence: Option<&Evidence>,
        at: Option<IpAddr>,
    ) -> Vec<Candidate<'a>> {
        let exact = self.index.exact.get(&key_of(identity)).into_iter().flatten();
        let all = exact.chain(self.broad).filter_map(|place| self.candidate(*place));
        let narrow = all.take_while(|(breadth, _)| limit.is_none_or(|limit| *breadth < limit));
        let reached = narrow.filter(|(_, it)| at.is_none_or(|at| it.is_at(at)));
        reached.filter(|(_, it)| admits(it, identity, evidence)).collect()
    }

    /// Returns the number of connections that the login of `identity` examines.
    pub(super) fn search_len(&self, identity: &Identity) -> usize {
        self.broad.len() + self.with_name_of(identity).count()
    }

    /// Returns the connections whose exact `remote_id` may be `identity`, in any Windows domain.
    pub(super) fn with_name_of(&self, identity: &Identity) -> impl Iterator<Item = &'a Connection> {
        let exact = self.index.exact.get(&key_of(identity)).into_iter().flatten();
        let connections = self.connections;
        exact.filter_map(move |place| connections.get(*place))
    }

    /// Returns the connections that have a `remote_id`, and admit the local user `identity` by it.
    pub(super) fn naming_user(&self, identity: &Identity) -> impl Iterator<Item = &'a Connection> {
        let connections = self.connections;
        let patterns = self.index.patterns.iter().filter_map(move |place| connections.get(*place));
        let all = self.with_name_of(identity).chain(patterns);
        all.filter(|it| admits(it, identity, Some(&Evidence::Password)))
    }

    /// Returns the names of the backup tunnels that may take the peers of a disabled connection.
    pub(super) fn stand_ins(&self, primary: &Connection) -> Vec<&'a str> {
        let places = match primary.fixed_identity() {
            _ if !primary.disabled => None,
            Some(identity) => self.index.exact.get(&key_of(identity)),
            None => Some(&self.index.broad),
        };
        let all = places.into_iter().flatten().filter_map(|place| self.connections.get(*place));
        all.filter(|it| it.stands_in_for(primary)).map(|it| it.name.as_str()).collect()
    }

    /// Returns whether a peer with a certificate would be moved from `chosen` to a more specific
    /// connection when its SA is next checked against the configuration. That happens if the other
    /// connection trusts a CA in the verified chain but refused the login, for example because the
    /// peer left out an intermediate certificate.
    pub(super) fn belongs_to_narrower(
        &self,
        proof: &'a Authenticated,
        applicant: &Applicant<'_>,
        chosen: &Connection,
        at: IpAddr,
    ) -> bool {
        let evidence = proof.login.as_deref().map(|login| &login.evidence);
        let Some(evidence @ Evidence::Certificate(_)) = evidence else {
            return false;
        };
        let limit = self.named(&chosen.name).map(|(breadth, _)| breadth);
        let opens = self.accepts_evidence(&proof.identity, evidence, None, Some(at));
        let narrower = self.candidates(limit, &proof.identity, None, Some(at));
        let peer = (&proof.identity, evidence);
        let own = narrower.iter().find(|(_, it)| opens(it) && applicant.unmet(it, peer).is_none());
        own.is_some_and(|(_, own)| !chosen.stands_in_for(own))
    }

    /// Returns the configured IKE connection with this name.
    pub(super) fn named(&self, name: &str) -> Option<Candidate<'a>> {
        self.candidate(*self.index.by_name.get(name)?)
    }

    fn candidate(&self, place: usize) -> Option<Candidate<'a>> {
        Some((*self.index.breadths.get(place)?, self.connections.get(place)?))
    }

    /// Returns a predicate for whether a connection accepts the method by which a peer
    /// authenticated, and the key, CA or server that vouched for the peer.
    pub(super) fn accepts_evidence(
        &self,
        identity: &'a Identity,
        evidence: &'a Evidence,
        key_mark: Option<&'a SecretBytes>,
        at: Option<IpAddr>,
    ) -> impl Fn(&Connection) -> bool + use<'a> {
        let rules = *self;
        move |connection| match (evidence, &connection.remote_auth) {
            (Evidence::Key, RemoteAuth::Psk) => {
                key_mark.is_some_and(|mark| connection.matches_fingerprint(identity, mark))
            }
            (Evidence::Certificate(path), RemoteAuth::Certificate(trust)) => {
                trust.still_trusts(path)
            }
            (Evidence::Tls(path), RemoteAuth::EapTls(trust)) => {
                path.as_ref().is_none_or(|path| trust.still_trusts(path))
            }
            (Evidence::Password | Evidence::Server { .. }, RemoteAuth::Eap(offer)) => {
                rules.takes_user(*offer, evidence, at)
            }
            _ => false,
        }
    }

    /// Returns whether a connection with `auth = "eap"` leaves all RADIUS users to another connection.
    pub(super) fn has_only_local_users(&self, connection: &Connection) -> bool {
        connection.offer() == Some(Offer::PasswordsOrRelay)
            && self.index.radius_at.iter().any(|it| it.is_none() || *it == connection.common)
    }

    pub(super) fn takes_user(&self, offer: Offer, evidence: &Evidence, at: Option<IpAddr>) -> bool {
        match (evidence, offer) {
            (Evidence::Password, Offer::Passwords | Offer::PasswordsOrRelay)
            | (Evidence::Server { .. }, Offer::Relay) => true,
            // `auth = "eap"` also accepts RADIUS users, unless a RADIUS connection exists at this
            // address. A server cannot vouch for a local user.
            (Evidence::Server { name, .. }, Offer::PasswordsOrRelay) => {
                let is_reached = |common: &Option<IpAddr>| common.is_none() || *common == at;
                let is_local = self.user_names.find(self.users, name).is_some();
                !is_local && !self.index.radius_at.iter().any(is_reached)
            }
            _ => false,
        }
    }
}

/// Returns whether the `remote_id` of a connection admits a peer.
pub(super) fn admits(
    connection: &Connection,
    identity: &Identity,
    evidence: Option<&Evidence>,
) -> bool {
    let Some(wanted) = &connection.remote_identity else { return true };
    match evidence {
        Some(Evidence::Password | Evidence::Server { .. }) => {
            connection.means_user(wanted, identity, evidence)
        }
        _ => wanted.matches(identity),
    }
}
