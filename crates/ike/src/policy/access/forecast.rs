//! Finds the peers whose next login a configuration change affects (invariant 11).
//!
//! Each login is run under both configurations. Local users and connected peers are known. The other
//! peers of a connection are represented by samples, which are certain only for a fixed identity.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use holdfast_ipsec::AddressRange;
use holdfast_packet::Nanos;

use super::evidence::Evidence;
use super::next_login::{ATTEMPTS_MAX, Outcome, Prospect, attempts};
use super::review::{AccessPolicy, Verdict};
use super::rules::key_of;
use crate::persist::record::{self, Record};
use crate::policy::config::{Connection, Identity};
use crate::policy::credentials::RemoteAuth;
use crate::sa::{IkeSa, Phase};
use crate::{IkeProposal, IkeSpi};

/// The number of comparisons of a peer with a connection after which a forecast stops.
const STEPS_MAX: usize = 1 << 22;
/// The cost of a login apart from its comparisons with connections.
const LOGIN_STEPS: usize = 16;
/// The cost of choosing an IKE suite under both configurations.
const VOTE_STEPS: usize = 512;
/// The maximum number of other connections' groups, or `ike_proposals`, that a sample is tried with.
const RIVALS_MAX: usize = 16;

/// The peers to which a [`LoginChange`] applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Party {
    /// The local user with this name.
    User(String),
    /// The peers of the connection with this name, other than local users.
    PeersOf(String),
    /// The connected peer with this identity.
    Peer(String),
}

/// A difference between a peer's logins before and after a configuration change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoginChange<'a> {
    /// The affected peers.
    pub party: Party,
    /// The connection before the change, or `None` for a refusal.
    pub from: Option<&'a str>,
    /// The connection after the change, or `None` for a refusal.
    pub to: Option<&'a str>,
    /// Whether the difference depends on nothing unknown, such as the peer's address or groups.
    pub is_certain: bool,
    /// Whether a changed connection has the peer's identity as its `remote_id`.
    pub is_singled_out: bool,
}

/// The results of one party's logins before and after a change.
type Results<'a> = BTreeSet<[Outcome<'a>; 2]>;

/// Two configurations, and the differences between them that matter to logins.
#[derive(Debug)]
pub struct Forecast {
    policies: [AccessPolicy; 2],
    commons: Vec<IpAddr>,
    /// The local users whose entries differ.
    users: BTreeSet<String>,
    /// The connections that are added, removed, or admit other logins.
    changed: BTreeSet<String>,
    /// The changed connections that differ only in CRLs, or in CAs that they do not trust.
    retrusted: BTreeSet<String>,
    /// The first different `ike_proposals` of the added and edited connections.
    new_proposals: Vec<Vec<IkeProposal>>,
    /// The hashes of the fixed identities of changed or reordered connections.
    identities: BTreeSet<u64>,
    /// The changed or reordered connections without a fixed identity, as indices of a policy and of
    /// one of its connections.
    broad: Vec<(usize, usize)>,
    /// Whether a connection for passwords or RADIUS is changed or reordered.
    affects_eap: bool,
    /// The certificate names whose groups differ.
    regrouped: Vec<Identity>,
}

impl Connection {
    /// Returns the only identity that the connection admits, if there is just one.
    #[must_use]
    pub fn fixed_identity(&self) -> Option<&Identity> {
        self.remote_identity.as_ref().filter(|it| !matches!(it, Identity::Pattern(_)))
    }

    /// Returns whether both connections admit the same logins, apart from `remote_auth`.
    fn has_login_terms_of(&self, other: &Self) -> bool {
        self.remote_identity == other.remote_identity
            && self.disabled == other.disabled
            && self.admission == other.admission
            && self.keys().eq(other.keys())
            && self.ppk == other.ppk
            && self.ike_proposals == other.ike_proposals
            && self.common == other.common
            && self.default_domain == other.default_domain
    }
}

/// Returns an identity that `remote_id` admits, and that no narrower `remote_id` does.
fn sample_of(remote_id: Option<&Identity>) -> Identity {
    match remote_id {
        Some(Identity::Pattern(pattern)) => pattern.written().clone(),
        Some(fixed) => fixed.clone(),
        None => Identity::named("*"),
    }
}

/// Returns the names of the connections that admit other logins, of those among them whose own terms
/// and CAs stay, and of those that are reordered.
fn compare([before, after]: &[AccessPolicy; 2]) -> [BTreeSet<&str>; 3] {
    let (mut changed, mut retrusted, mut kept) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    // Thousands of connections share one set of CAs, which is slow to compare.
    let mut trusts = BTreeMap::new();
    for old in before.connections() {
        let is_same = after.rules().named(&old.name).is_some_and(|(_, new)| {
            let (has_same_auth, has_same_cas) = match (&old.remote_auth, &new.remote_auth) {
                (RemoteAuth::Certificate(a), RemoteAuth::Certificate(b))
                | (RemoteAuth::EapTls(a), RemoteAuth::EapTls(b)) => *trusts
                    .entry([a, b].map(Arc::as_ptr))
                    .or_insert_with(|| (a == b, a.key_hashes() == b.key_hashes())),
                (a, b) => (a == b, false),
            };
            let has_same_terms = (old.is_copy_of(new) || old.has_login_terms_of(new))
                && before.rules().stand_ins(old) == after.rules().stand_ins(new);
            if has_same_terms && has_same_cas && !has_same_auth {
                retrusted.insert(old.name.as_str());
            }
            has_same_auth && has_same_terms
        });
        match is_same {
            true => kept.push(old.name.as_str()),
            false => _ = changed.insert(old.name.as_str()),
        }
    }

    let names = after.connections().iter().map(|it| it.name.as_str());
    changed.extend(names.clone().filter(|name| before.rules().named(name).is_none()));

    let pairs = names.filter(|name| !changed.contains(name)).zip(kept);
    let reordered = pairs.filter(|(new, old)| new != old).map(|(new, _)| new).collect();
    [changed, retrusted, reordered]
}

impl Forecast {
    /// Compares the configurations before and after a change, which edits the local `users`.
    /// `commons` are the gateway's addresses.
    #[must_use]
    pub fn new(policies: [AccessPolicy; 2], users: BTreeSet<String>, commons: Vec<IpAddr>) -> Self {
        let [changed, retrusted, reordered] = compare(&policies);
        let (mut identities, mut broad, mut affects_eap) = (BTreeSet::new(), Vec::new(), false);
        for (side, policy) in policies.iter().enumerate() {
            for (place, connection) in policy.connections().iter().enumerate() {
                if !changed.contains(&*connection.name) && !reordered.contains(&*connection.name) {
                    continue;
                }
                affects_eap |= matches!(connection.remote_auth, RemoteAuth::Eap(_));
                match connection.fixed_identity() {
                    Some(identity) => _ = identities.insert(key_of(identity)),
                    None => broad.push((side, place)),
                }
            }
        }

        let [old, new] = policies.each_ref().map(|policy| policy.rules().groups);
        let regrouped =
            [old.certificate_names_beyond(new), new.certificate_names_beyond(old)].concat();

        let edited =
            changed.difference(&retrusted).filter_map(|name| policies[1].rules().named(name));
        let new_proposals: BTreeSet<_> = edited.map(|(_, it)| &it.ike_proposals).collect();
        let new_proposals = new_proposals.into_iter().take(RIVALS_MAX).cloned().collect();

        let [changed, retrusted] =
            [changed, retrusted].map(|all| all.into_iter().map(str::to_owned).collect());
        Self {
            policies,
            commons,
            users,
            changed,
            retrusted,
            new_proposals,
            identities,
            broad,
            affects_eap,
            regrouped,
        }
    }

    /// Returns the configuration after the change.
    #[must_use]
    pub const fn after(&self) -> &AccessPolicy {
        &self.policies[1]
    }

    /// Returns whether a connection is added, is removed, or has other terms for logins than before.
    #[must_use]
    pub fn changes(&self, connection: &str) -> bool {
        self.changed.contains(connection) && !self.retrusted.contains(connection)
    }

    /// Returns whether a connection [changes](Self::changes), or its CRLs may refuse other peers.
    #[must_use]
    pub fn may_withdraw(&self, connection: &str) -> bool {
        self.changed.contains(connection)
    }

    /// Previews whether the change would keep, move or end the IKE SA in a serialized record, as
    /// [`Ike::review`](crate::Ike::review) would decide, and how it affects the peer's next login.
    /// Adds the connections that the logins examine to `steps`. Returns `None` if the record is not
    /// an established SA.
    pub fn judge(
        &self,
        spi: IkeSpi,
        record: &[u8],
        kept: &[crate::CredentialId],
        steps: &mut usize,
    ) -> Option<(Verdict, Option<LoginChange<'_>>)> {
        let Ok(Record::Sa(sa)) = record::decode(Nanos::ZERO, spi, record) else { return None };
        // This peer is being disconnected anyway, so the change is not the cause.
        if sa.phase == Phase::Closing {
            return Some((Verdict::Stays, None));
        }

        let verdict = self.after().rules().keeping(kept).judge(&sa);
        let login = self.of_connected(&sa, steps).or_else(|| self.of_outvoted(&sa, steps));
        Some((verdict, login))
    }

    /// Finds a connected peer whose address a connection with other IKE algorithms now claims.
    fn of_outvoted(&self, sa: &IkeSa, steps: &mut usize) -> Option<LoginChange<'_>> {
        let ([before, after], source) = (&self.policies, sa.path.remote.ip());
        if before.suites.votes_at(source) == after.suites.votes_at(source) {
            return None;
        }
        let (_, own) = after
            .rules()
            .named(sa.authenticated.connection())
            .filter(|(_, it)| !self.changes(&it.name))?;

        let mut rivals = self.new_proposals.iter().filter(|it| **it != own.ike_proposals);
        *steps += rivals.clone().count() * VOTE_STEPS;
        rivals.any(|rival| self.loses_vote(own, source, rival)).then(|| LoginChange {
            party: Party::Peer(sa.authenticated.identity().to_string()),
            from: Some(&own.name),
            to: None,
            is_certain: false,
            is_singled_out: false,
        })
    }

    /// Returns whether a peer of `own` at `source` that also offers `rival` no longer gets a suite that
    /// its connection allows.
    fn loses_vote(&self, own: &Connection, source: IpAddr, rival: &[IkeProposal]) -> bool {
        let wins = |policy: &AccessPolicy| {
            let suite = policy.suites.for_peer_with(source, own.ike_proposals.iter().chain(rival));
            suite.is_some_and(|suite| own.accepts_suite(&suite))
        };
        !wins(&self.policies[1]) && wins(&self.policies[0])
    }

    fn of_connected(&self, sa: &IkeSa, steps: &mut usize) -> Option<LoginChange<'_>> {
        let (proof, identity) = (&sa.authenticated, sa.authenticated.identity());
        let login = proof.login.as_deref()?;
        let is_singled_out = self.identities.contains(&key_of(identity));
        let is_affected = match &login.evidence {
            Evidence::Password => self.affects_eap || self.users.contains(&identity.plain()),
            Evidence::Server { name, .. } => {
                let is_local = |it: &AccessPolicy| {
                    it.rules().user_names.find(it.rules().users, name).is_some()
                };
                self.affects_eap || self.policies.iter().any(is_local)
            }
            _ => is_singled_out || !self.broad.is_empty() || !self.regrouped.is_empty(),
        };
        // When the gateway initiates, it chooses the connection itself.
        let path = [sa.path.remote.ip(), login.at.filter(|_| is_affected)?];

        *steps += self.search_len(identity);
        let [from, to] = self.policies.each_ref().map(|it| {
            it.unless_suspended(proof, it.rules().next_login(proof, None, path, Some(sa.suite)))
        });
        if from.connection() == to.connection() {
            return None;
        }

        let own = from.connection().and_then(|name| self.policies[0].rules().named(name));
        let party = match own {
            _ if login.evidence == Evidence::Password => Party::User(identity.plain()),
            Some((_, own)) if own.fixed_identity().is_some() && !own.asks_radius() => {
                Party::PeersOf(own.name.clone())
            }
            _ => Party::Peer(identity.to_string()),
        };
        // A login under an early release has recorded no groups.
        let is_certain = login.from.is_some() && ![from, to].contains(&Outcome::NeedsOtherSuite);
        let (from, to) = (from.connection(), to.connection());
        Some(LoginChange { party, from, to, is_certain, is_singled_out })
    }

    fn search_len(&self, identity: &Identity) -> usize {
        self.policies.iter().map(|policy| policy.rules().search_len(identity)).sum()
    }

    /// Returns the differences for local users and for the peers of each connection, whether or not
    /// they are connected, and whether the list is complete. This can take a second.
    #[must_use]
    pub fn of_configured_peers(&self) -> (Vec<LoginChange<'_>>, bool) {
        let mut search = Search { forecast: self, steps: 0, is_complete: true, found: Vec::new() };
        search.local_users();

        let [before, after] = &self.policies;
        for connection in before.connections() {
            search.peers_of(connection, false);
        }
        // A new connection may take just a few of the peers of a more general one.
        for connection in after.connections().iter().filter(|it| self.changes(&it.name)) {
            search.peers_of(connection, true);
        }
        (search.found, search.is_complete)
    }

    /// Returns the connections whose peers would now get an IKE suite that their connection forbids,
    /// if they also offered the proposals of another connection.
    #[must_use]
    pub fn outvoted(&self) -> Vec<&str> {
        let [before, after] = &self.policies;
        if after.suites.lists().len() < 2 {
            return Vec::new();
        }

        let lists = self.new_proposals.iter().chain(after.suites.lists());
        let mut seen = BTreeSet::new();
        let rivals: Vec<_> = lists.filter(|list| seen.insert(*list)).take(RIVALS_MAX).collect();

        let (mut known, mut outvoted) = (BTreeMap::new(), Vec::new());
        for own in after.connections().iter().filter(|it| !it.disabled && !self.changes(&it.name)) {
            let is_outvoted = usual_sources(own).into_iter().any(|source| {
                let loses = || rivals.iter().any(|it| self.loses_vote(own, source, it));

                let votes = [before, after].map(|policy| policy.suites.votes_at(source));
                *known.entry((&own.ike_proposals, votes)).or_insert_with(loses)
            });
            outvoted.extend(is_outvoted.then_some(own.name.as_str()));
        }
        outvoted
    }
}

/// Returns addresses that stand for those from which a connection's peers are expected.
fn usual_sources(connection: &Connection) -> BTreeSet<IpAddr> {
    let mut sources = connection.named_sources();
    // A peer behind a NAT often has its private address as its identity.
    let is_hidden = connection.remote_identity.as_ref().is_some_and(Identity::is_private_address);
    if sources.is_empty() || is_hidden && !connection.has_fixed_peer() {
        let listed = &connection.admission.allowed_sources;
        sources.extend(listed.iter().map(AddressRange::first));
        sources.extend(listed.is_empty().then_some(IpAddr::V4(Ipv4Addr::UNSPECIFIED)));
    }
    sources
}

/// The search for differences among the peers that the configurations describe.
struct Search<'a> {
    forecast: &'a Forecast,
    steps: usize,
    is_complete: bool,
    found: Vec<LoginChange<'a>>,
}

impl<'a> Search<'a> {
    /// Counts work, and returns whether it may still be done.
    const fn spend(&mut self, steps: usize) -> bool {
        self.steps = self.steps.saturating_add(steps);
        self.is_complete &= self.steps <= STEPS_MAX;
        self.steps <= STEPS_MAX
    }

    fn local_users(&mut self) {
        let forecast = self.forecast;
        let [old, new] = forecast.policies.each_ref().map(|policy| policy.rules().users);
        let names: Vec<&String> = match forecast.affects_eap {
            true => new.keys().filter(|name| old.contains_key(*name)).collect(),
            false => {
                let is_kept = |name: &&String| old.contains_key(*name) && new.contains_key(*name);
                forecast.users.iter().filter(is_kept).collect()
            }
        };

        let mut known = BTreeMap::new();
        for name in names {
            let user = Prospect::local_user(name);
            // Comparing only names costs a fraction of a step.
            if !self.spend(forecast.search_len(&user.proof.identity) / LOGIN_STEPS) {
                return;
            }

            let class = forecast.policies.each_ref().map(|it| {
                (it.class_of_user(name, &user), it.rules().suspension(&user.proof).is_some())
            });
            let results = known.entry(class).or_insert_with(|| self.results(&user, None));
            self.report(results, &user.proof.identity, true, |_| Party::User(name.clone()));
        }
    }

    fn may_affect(&mut self, own: &Connection) -> bool {
        let Forecast { policies, identities, broad, affects_eap, regrouped, .. } = self.forecast;
        let competes = |&(side, place): &(usize, usize)| {
            let other = &policies[side].connections()[place];
            discriminant(&other.remote_auth) == discriminant(&own.remote_auth)
                && (!own.peer_uses_psk() || own.shares_proof_with(other))
        };

        match own.remote_auth {
            // Local users are tried by name.
            _ if policies.iter().all(|it| it.rules().has_only_local_users(own)) => false,
            RemoteAuth::Eap(_) => *affects_eap,
            RemoteAuth::Certificate(_) | RemoteAuth::EapTls(_) if !regrouped.is_empty() => true,
            _ if own.fixed_identity().is_some_and(|it| identities.contains(&key_of(it))) => true,
            _ => self.spend(broad.len()) && broad.iter().any(competes),
        }
    }

    /// Tries samples of the peers of `own`, which `is_new` if it is from after the change.
    fn peers_of(&mut self, own: &'a Connection, is_new: bool) {
        if !self.may_affect(own) {
            return;
        }

        let has_names =
            matches!(own.remote_auth, RemoteAuth::Certificate(_) | RemoteAuth::EapTls(_))
                && own.fixed_identity().is_none();
        let regrouped = self.forecast.regrouped.iter().filter(|_| has_names).map(Some);
        for identity in regrouped.chain([own.remote_identity.as_ref()]).map(sample_of) {
            if !self.spend(self.forecast.search_len(&identity)) {
                return;
            }

            let mut is_exact = !is_new && own.fixed_identity().is_some() && !own.asks_radius();
            let mut results = Results::new();
            for mut prospect in Prospect::of(own, &identity) {
                let relevant = self.relevant_to(&prospect).concat();
                is_exact &=
                    own.peer_uses_psk() || relevant.iter().all(|it| ignores_certificate(it, own));
                for groups in assumed_groups(own, &relevant) {
                    prospect.groups = Some(groups);
                    results.extend(self.results(&prospect, Some(own)));
                }
            }

            // A connection is meant to get the new peers for which it is added or edited.
            let is_edited = self.forecast.changes(&own.name);
            results.retain(|[from, to]| match from.connection() {
                Some(from) => is_new || from == own.name,
                None => !(is_new || is_edited && *to == Outcome::Gets(&own.name)),
            });
            self.report(&results, &identity, is_exact, |from| {
                Party::PeersOf(from.unwrap_or(&own.name).to_owned())
            });
        }
    }

    fn relevant_to(&self, prospect: &Prospect) -> [Vec<&'a Connection>; 2] {
        self.forecast.policies.each_ref().map(|policy| policy.rules().relevant_to(prospect))
    }

    /// Tries the logins of a peer whose device is set up for `device`, or else for any connection.
    fn results(&mut self, prospect: &Prospect, device: Option<&'a Connection>) -> Results<'a> {
        let forecast = self.forecast;
        let cost = LOGIN_STEPS + forecast.search_len(&prospect.proof.identity);
        if !self.spend(cost) {
            return Results::new();
        }

        let [old, new] = self.relevant_to(prospect);
        let devices = [device.as_slice(), &old, &new].into_iter().find(|it| !it.is_empty());
        let all = attempts(&[&old[..], &new].concat(), devices.unwrap_or(&[]), &forecast.commons);
        self.is_complete &= all.len() < ATTEMPTS_MAX;

        let affordable = all.into_iter().take_while(|_| self.spend(cost));
        let results = affordable.map(|it| {
            forecast.policies.each_ref().map(|own| {
                own.unless_suspended(
                    &prospect.proof,
                    own.rules().attempt(&own.suites, prospect, it),
                )
            })
        });
        results.filter(|[from, _]| *from != Outcome::NeedsOtherSuite).collect()
    }

    fn report(
        &mut self,
        results: &Results<'a>,
        identity: &Identity,
        is_exact: bool,
        party: impl Fn(Option<&str>) -> Party,
    ) {
        let successes = results.iter().filter(|[from, _]| from.connection().is_some()).count();
        for [from, to] in results.iter().filter(|[a, b]| a.connection() != b.connection()) {
            // A peer that can log in today is assumed to do so in a way that works.
            let cases = if from.connection().is_some() { successes } else { results.len() };
            self.found.push(LoginChange {
                party: party(from.connection()),
                from: from.connection(),
                to: to.connection(),
                is_certain: is_exact
                    && self.is_complete
                    && cases == 1
                    && *to != Outcome::NeedsOtherSuite,
                is_singled_out: self.forecast.identities.contains(&key_of(identity)),
            });
        }
    }
}

/// Returns whether `other` treats all certificates alike that `own` accepts for one identity.
fn ignores_certificate(other: &Connection, own: &Connection) -> bool {
    other.admission.groups.is_empty() && other.remote_auth == own.remote_auth
}

/// Returns the sets of groups in which a peer of `own` is tried: none or one of that connection's,
/// and none or one of those that the `relevant` connections require.
fn assumed_groups(own: &Connection, relevant: &[&Connection]) -> BTreeSet<BTreeSet<String>> {
    let others: BTreeSet<_> = relevant.iter().flat_map(|it| &it.admission.groups).collect();
    let others = others.iter().copied().take(RIVALS_MAX).map(Some).chain([None]);

    let own = own.admission.groups.iter().map(Some).chain([None]);
    let pairs = own.flat_map(|first| others.clone().map(move |second| [first, second]));
    pairs.map(|pair| pair.into_iter().flatten().cloned().collect()).collect()
}
