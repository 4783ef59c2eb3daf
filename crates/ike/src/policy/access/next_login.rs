//! Runs the choice of a connection for a login that has not happened yet.
//!
//! The configuration does not say where a peer will be, or how its device is set up. A [`Prospect`]
//! is therefore tried in each [`Attempt`] that the connections can tell apart.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use holdfast_eap::Proof;

use super::evidence::{Authenticated, Evidence, Login};
use super::review::AccessPolicy;
use super::rules::{Choice, Rules};
use crate::policy::config::{Connection, Identity};
use crate::policy::credentials::RemoteAuth;
use crate::policy::ike_suites::Suites;
use crate::sa::half_open::HalfOpen;
use crate::{IkeSuite, address_after};

/// The maximum number of attempts that are tried for one prospect.
pub(super) const ATTEMPTS_MAX: usize = 1_024;

/// A peer that may log in, with the facts that it would prove.
#[derive(Clone)]
pub(super) struct Prospect {
    pub(super) proof: Authenticated,
    /// The groups that its certificate or its RADIUS server is assumed to give it.
    pub(super) groups: Option<BTreeSet<String>>,
}

/// The circumstances of a login.
#[derive(Clone, Copy)]
pub(super) struct Attempt<'a> {
    source: IpAddr,
    at: IpAddr,
    /// The connection whose algorithms and PPK the peer's device has.
    device: &'a Connection,
}

/// The result of a login.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome<'a> {
    Gets(&'a str),
    /// The peer's connection allows none of the algorithms that the peer is known to offer.
    NeedsOtherSuite,
    Refused,
}

impl<'a> Outcome<'a> {
    pub(super) const fn connection(self) -> Option<&'a str> {
        match self {
            Self::Gets(name) => Some(name),
            Self::NeedsOtherSuite | Self::Refused => None,
        }
    }
}

impl Prospect {
    pub(super) fn local_user(name: &str) -> Self {
        let login =
            Login { evidence: Evidence::Password, at: None, from: None, has_expired: false };
        let proof = Authenticated {
            identity: Identity::named(name),
            connection: String::new(),
            key_fingerprint: None,
            ppk_fingerprint: None,
            login: Some(Arc::new(login)),
        };
        Self { proof, groups: None }
    }

    /// Returns a peer with `identity` for each key, CA or server that `connection` accepts.
    pub(super) fn of(connection: &Connection, identity: &Identity) -> Vec<Self> {
        let evidence = match &connection.remote_auth {
            RemoteAuth::Psk => vec![Evidence::Key],
            RemoteAuth::Certificate(trust) => {
                trust.sample_paths().map(Evidence::Certificate).collect()
            }
            RemoteAuth::EapTls(trust) => {
                trust.sample_paths().map(Some).map(Evidence::Tls).collect()
            }
            RemoteAuth::Eap(_) if connection.asks_radius() => {
                vec![Evidence::Server {
                    name: identity.plain(),
                    is_name_proven: true,
                    groups: None,
                }]
            }
            RemoteAuth::Eap(_) => Vec::new(),
        };

        let key_mark = connection.peer_uses_psk().then(|| connection.key_fingerprint(identity));
        let prospect = |evidence| Self {
            proof: Authenticated::new(identity.clone(), connection, key_mark.clone(), evidence),
            groups: None,
        };
        evidence.into_iter().map(prospect).collect()
    }
}

/// Returns the logins that `connections` can tell apart, of a device that is set up for one of
/// `devices`. `commons` are the gateway's addresses.
pub(super) fn attempts<'a>(
    connections: &[&Connection],
    devices: &[&'a Connection],
    commons: &[IpAddr],
) -> Vec<Attempt<'a>> {
    let ranges = connections.iter().flat_map(|it| &it.admission.allowed_sources);
    let edges = ranges.flat_map(|range| [Some(range.first()), address_after(range)]).flatten();
    let lowest = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    let sources: BTreeSet<IpAddr> = edges.chain(lowest).collect();

    // Of the addresses to which no connection is bound, one stands for all of its IP version.
    let mut seen = BTreeSet::new();
    let is_bound = |at: IpAddr| connections.iter().any(|it| it.common == Some(at));
    let mut commons = if commons.is_empty() { lowest.to_vec() } else { commons.to_vec() };
    commons.retain(|at| is_bound(*at) || seen.insert(at.is_ipv4()));

    let mut seen = BTreeSet::new();
    let mut devices = devices.to_vec();
    devices.retain(|&it| seen.insert((&it.ike_proposals, it.ppk.as_ref().map(|ppk| &ppk.id))));

    let paths = sources.into_iter().flat_map(|source| commons.iter().map(move |at| (source, *at)));
    let paths = paths.filter(|(source, at)| source.is_ipv4() == at.is_ipv4());
    let all = paths
        .flat_map(|(source, at)| devices.iter().map(move |device| Attempt { source, at, device }));
    all.take(ATTEMPTS_MAX).collect()
}

impl AccessPolicy {
    /// Returns the connections that each of these local users can get at a login. There are several
    /// if the user's address or device decides. A disabled or expired user counts as enabled.
    /// `commons` are the gateway's addresses.
    pub fn connections_of_users<'u>(
        &self,
        users: impl IntoIterator<Item = &'u str>,
        commons: &[IpAddr],
    ) -> Vec<(&'u str, Vec<String>)> {
        let by_group = BroadByGroup::of(&self.rules());
        let mut known = BTreeMap::new();
        let of_user = |name| {
            let prospect = Prospect::local_user(name);
            let names = known.entry(self.class_of_user(name, &prospect)).or_insert_with(|| {
                // A connection for other groups is neither chosen nor objects to the choice.
                let broad = by_group.open_to(self.rules().groups.of_local_user(name));
                let rules = Rules { broad: &broad, ..self.rules() };

                let relevant = rules.relevant_to(&prospect);
                let all = attempts(&relevant, &relevant, commons).into_iter();
                let outcomes = all.map(|it| rules.attempt(&self.suites, &prospect, it));
                let names: BTreeSet<_> = outcomes.filter_map(Outcome::connection).collect();
                names.into_iter().map(str::to_owned).collect::<Vec<_>>()
            });
            (name, names.clone())
        };
        users.into_iter().map(of_user).collect()
    }

    /// Returns a value that is equal for local users whose logins have the same results.
    pub(super) fn class_of_user(&self, name: &str, user: &Prospect) -> (&[String], [Vec<&str>; 2]) {
        let rules = self.rules();
        // The connections without a `remote_id` admit every user, and there may be one for each group.
        let naming = rules.naming_user(&user.proof.identity).map(|it| it.name.as_str());
        let namesakes = rules.with_name_of(&user.proof.identity).map(|it| it.name.as_str());
        (rules.groups.of_local_user(name), [naming.collect(), namesakes.collect()])
    }

    /// Turns the result of a login into a refusal if the peer is a disabled or expired user.
    pub(super) fn unless_suspended<'a>(
        &self,
        proof: &Authenticated,
        outcome: Outcome<'a>,
    ) -> Outcome<'a> {
        self.rules().suspension(proof).map_or(outcome, |_| Outcome::Refused)
    }
}

impl<'a> Rules<'a> {
    /// Returns the connections that admit a peer's identity and its kind of credentials.
    pub(super) fn relevant_to(&self, prospect: &Prospect) -> Vec<&'a Connection> {
        let Some((identity, evidence)) = prospect.proof.proven() else { return Vec::new() };
        let admitting = self.candidates(None, identity, Some(evidence), None).into_iter();
        admitting.map(|(_, it)| it).filter(|it| it.has_method_of(evidence)).collect()
    }

    pub(super) fn attempt(
        &self,
        suites: &Suites,
        prospect: &Prospect,
        attempt: Attempt<'_>,
    ) -> Outcome<'a> {
        let Attempt { source, at, device } = attempt;
        let suite = suites.for_peer_with(source, &device.ike_proposals);
        let proof = prospect.proof.clone().with_ppk(device.ppk.as_ref());
        self.next_login(&proof, prospect.groups.as_ref(), [source, at], suite)
    }

    /// Returns the result of a login from `source` at the gateway's address `at`.
    pub(super) fn next_login(
        &self,
        proof: &Authenticated,
        groups: Option<&BTreeSet<String>>,
        [source, at]: [IpAddr; 2],
        suite: Option<IkeSuite>,
    ) -> Outcome<'a> {
        let Some(peer @ (identity, evidence)) = proof.proven() else { return Outcome::Refused };

        let mut applicant = self.applicant([source; 2]);
        if let Some(mut groups) = groups.cloned() {
            if matches!(evidence, Evidence::Certificate(_) | Evidence::Tls(_)) {
                groups.extend(self.groups.of_certificate_names(std::slice::from_ref(identity)));
            }
            applicant.assume_groups(groups);
        }

        let key_mark = proof.key_fingerprint.as_ref();
        match self.choose_by_evidence(peer, key_mark, &applicant, at, suite).0 {
            Choice::Connection(chosen, ())
                if !evidence.lacks_name_for(chosen)
                    && self.objection(proof, &applicant, chosen, Some(at)).is_none() =>
            {
                Outcome::Gets(&chosen.name)
            }
            Choice::Unsuitable => Outcome::NeedsOtherSuite,
            Choice::Connection(..) | Choice::None => Outcome::Refused,
        }
    }
}

/// The connections without an exact `remote_id`, by the groups that they require. There may be one
/// for each of thousands of groups.
struct BroadByGroup<'a> {
    broad: &'a [usize],
    /// The ranks in `broad` for each group, and under `None` those of the connections that need none.
    ranks: BTreeMap<Option<&'a String>, Vec<usize>>,
}

impl<'a> BroadByGroup<'a> {
    fn of(rules: &Rules<'a>) -> Self {
        let mut ranks: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (rank, place) in rules.broad.iter().enumerate() {
            let Some(connection) = rules.connections.get(*place) else { continue };
            let groups = &connection.admission.groups;
            for group in groups.iter().map(Some).chain(groups.is_empty().then_some(None)) {
                ranks.entry(group).or_default().push(rank);
            }
        }
        Self { broad: rules.broad, ranks }
    }

    /// Returns the connections whose groups admit a member of `groups`, the most specific first.
    fn open_to(&self, groups: &'a [String]) -> Vec<usize> {
        let keys = groups.iter().map(Some).chain([None]);
        let ranks: BTreeSet<_> = keys.filter_map(|it| self.ranks.get(&it)).flatten().collect();
        ranks.into_iter().filter_map(|rank| self.broad.get(*rank).copied()).collect()
    }
}

impl Connection {
    fn has_method_of(&self, evidence: &Evidence) -> bool {
        matches!(
            (evidence, &self.remote_auth),
            (Evidence::Key, RemoteAuth::Psk)
                | (Evidence::Certificate(_), RemoteAuth::Certificate(_))
                | (Evidence::Tls(_), RemoteAuth::EapTls(_))
                | (Evidence::Password | Evidence::Server { .. }, RemoteAuth::Eap(_))
        )
    }
}

impl<'a> Rules<'a> {
    /// Returns the connection that a failed EAP login was probably meant for. The name is unproven,
    /// so the result may only be reported. `proof` is the kind of credentials, if that is known.
    pub(crate) fn guess_connection(
        &self,
        claimed: &Identity,
        proof: Option<Proof>,
        login: &HalfOpen,
    ) -> Option<&'a Connection> {
        let name = claimed.plain();
        let local = self.user_names.find(self.users, &name).map(|(name, _)| Identity::named(name));
        let server = Evidence::Server { name, is_name_proven: true, groups: Some(Vec::new()) };

        let best = |identity: &Identity, evidence: &Evidence| {
            let (at, applicant) = (Some(login.own), self.applicant([login.remote.ip(); 2]));
            let accepts = self.accepts_evidence(identity, evidence, None, at);
            let candidates = self.candidates(None, identity, Some(evidence), at);

            let open = candidates.into_iter().map(|(_, it)| it).filter(|it| accepts(it));
            open.min_by_key(|it| applicant.unmet(it, (identity, evidence)).is_some())
        };
        match (proof, local) {
            (Some(Proof::Certificate), _) => best(claimed, &Evidence::Tls(None)),
            (Some(Proof::Password) | None, Some(user)) => best(&user, &Evidence::Password),
            _ => best(claimed, &server).or_else(|| best(claimed, &Evidence::Password)),
        }
    }
}
