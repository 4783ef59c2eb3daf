//! Analysis for `config check`: finds connections that no peer can match, what happens to the peers
//! that a connection refuses for their addresses, and peers whose connection changes after an
//! upgrade.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use holdfast_eap::{Offer, PasswordHash, normal_name};

use super::rules::Breadth;
use crate::policy::config::{Connection, Identity};
use crate::policy::credentials::RemoteAuth;

/// The most successors that are examined for one restricted connection, so that thousands of sites
/// that differ only in `allowed_sources` do not yield millions of pairs.
const SUCCESSORS_MAX: usize = 16;

/// A change in which connection some peers get once all cluster members are upgraded to feature
/// level 15. Both fields are indices into the list of connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reassignment {
    /// The index of the connection that the affected peers get after the cluster's upgrade to
    /// feature level 15.
    pub connection: usize,
    /// The index of the connection that the affected peers get before the cluster's upgrade to
    /// feature level 15, when the first match in the file wins.
    pub previous: usize,
}

/// A less specific connection that also accepts peers which a connection refuses because of its
/// `allowed_sources` or `common`. The numbers are indices into the list of connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Successor {
    /// The index of the connection with the restriction.
    pub restricted: usize,
    /// The index of the less specific connection.
    pub next: usize,
    /// Whether the less specific connection is written for the same peers, and so takes those that
    /// the restriction excludes. Otherwise these peers are refused.
    pub is_alternative: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Key,
    Certificate,
    Password,
    Radius,
    Tls,
}

/// The precomputed properties of a configured IKE connection that determine which peers it matches.
struct Audience<'a> {
    connection: &'a Connection,
    kind: Kind,
    breadth: Breadth,
    /// The peer identity that the connection admits (`remote_id`), with a user's name normalized.
    identity: Option<Identity>,
    /// The connection's pre-shared keys, or the hashes of the keys of its trusted CAs.
    anchors: BTreeSet<Anchor<'a>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Anchor<'a> {
    Key(&'a [u8]),
    Ca([u8; 20]),
    Users,
}

impl<'a> Audience<'a> {
    fn of(connection: &'a Connection) -> Self {
        let kind = match connection.remote_auth {
            RemoteAuth::Psk => Kind::Key,
            RemoteAuth::Certificate(_) => Kind::Certificate,
            RemoteAuth::Eap(Offer::Relay) => Kind::Radius,
            RemoteAuth::Eap(_) => Kind::Password,
            RemoteAuth::EapTls(_) => Kind::Tls,
        };
        let anchors = match &connection.remote_auth {
            RemoteAuth::Psk => {
                connection.keys().map(|(it, _)| Anchor::Key(it.as_bytes())).collect()
            }
            RemoteAuth::Certificate(trust) | RemoteAuth::EapTls(trust) => {
                trust.key_hashes().into_iter().map(Anchor::Ca).collect()
            }
            RemoteAuth::Eap(_) => [Anchor::Users].into(),
        };
        let identity = match (&connection.remote_identity, kind) {
            (Some(Identity::Fqdn(name) | Identity::Email(name)), Kind::Password | Kind::Radius) => {
                Some(Identity::named(&normal_name(name)))
            }
            (identity, _) => identity.clone(),
        };
        Self { connection, kind, breadth: Breadth::of(connection), identity, anchors }
    }

    /// Returns whether this connection shadows `later`, so that every peer of `later` gets this
    /// connection instead. A broader connection never wins, so the two must be equally narrow.
    fn hides(&self, later: &Self) -> bool {
        let (own, other) = (self.connection, later.connection);
        (self.kind, self.breadth, own.common) == (later.kind, later.breadth, other.common)
            && self.identity == later.identity
            && later.anchors.is_subset(&self.anchors)
            && own.admission.includes(&other.admission)
            // The order of connections with groups decides before the algorithms do.
            && (!own.admission.groups.is_empty()
                || other.ike_proposals.iter().all(|it| own.ike_proposals.contains(it)))
    }

    /// Returns whether one peer can have an identity, an address and a key or CA that both
    /// connections admit.
    fn overlaps(&self, other: &Self) -> bool {
        // No cluster below level 15 has had a connection with these conditions.
        let is_old = |it: &Self| it.connection.admission.includes(&super::Admission::default());
        self.shares_identity(other)
            && is_old(self)
            && is_old(other)
            && self.connection.common.is_none_or(|common| other.connection.is_at(common))
            && (self.kind != other.kind || !self.anchors.is_disjoint(&other.anchors))
    }

    fn shares_identity(&self, other: &Self) -> bool {
        match (&self.identity, &other.identity) {
            (Some(Identity::Pattern(a)), Some(Identity::Pattern(b))) => a.overlaps(b),
            (Some(a), Some(b)) => a.matches(b) || b.matches(a),
            _ => true,
        }
    }

    /// Returns whether this connection may accept a peer that `restricted` selects, at an address
    /// that `restricted` does not allow.
    fn reaches_beyond(&self, restricted: &Self) -> bool {
        let (own, other) = (self.connection, restricted.connection);
        let has_root = |it: &Connection| Breadth::of_cas(it).0;
        // The configuration does not say which root CA has issued an intermediate CA.
        let shares_anchor =
            !self.anchors.is_disjoint(&restricted.anchors) || has_root(own) && !has_root(other);
        let is_within = other.admission.includes_sources(&own.admission)
            && other.common.is_none_or(|common| own.common == Some(common));
        self.kind == restricted.kind
            && !is_within
            && shares_anchor
            && self.shares_identity(restricted)
    }

    fn exact_identity(&self) -> Option<&Identity> {
        self.identity.as_ref().filter(|it| !matches!(it, Identity::Pattern(_)))
    }

    /// Returns whether the connection's `remote_id` matches other peers from cluster feature
    /// level 15 on, because wildcards and prefixes in it are no longer taken literally.
    const fn is_reinterpreted(&self) -> bool {
        self.connection.previous_remote_id.is_some()
    }
}

/// Groups the indices of the connections by their exact `remote_id`. Those with a pattern or no
/// `remote_id` are under `None`. Connections with different exact identities share no peer, so they
/// need not be compared.
fn by_identity<'a>(all: &'a [Audience<'_>]) -> HashMap<Option<&'a Identity>, Vec<usize>> {
    let mut places: HashMap<_, Vec<usize>> = HashMap::new();
    for (place, audience) in all.iter().enumerate() {
        places.entry(audience.exact_identity()).or_default().push(place);
    }
    places
}

/// Returns the index of each shadowed connection, which no peer can match, with the index of the
/// connection that wins instead. Connections that we can initiate are not reported.
#[must_use]
pub fn shadowed_connections(connections: &[Connection]) -> Vec<(usize, usize)> {
    let all: Vec<Audience<'_>> = connections.iter().map(Audience::of).collect();
    let places = by_identity(&all);
    let passive =
        all.iter().enumerate().filter(|(_, it)| it.connection.remote_addresses.is_empty());
    let hidden = passive.filter_map(|(place, later)| {
        let mut earlier = places.get(&later.exact_identity())?.iter().take_while(|it| **it < place);
        Some((place, *earlier.find(|it| all.get(**it).is_some_and(|it| it.hides(later)))?))
    });
    hidden.collect()
}

/// Returns, for each connection with `allowed_sources` or `common`, the less specific connections
/// that may accept the peers which the restriction excludes: all alternatives, and the first other
/// connection unless an alternative accepts every peer.
#[must_use]
pub fn successors_of_restricted(connections: &[Connection]) -> Vec<Successor> {
    let is_restricted =
        |it: &Connection| it.common.is_some() || !it.admission.allowed_sources.is_empty();
    let mut all: Vec<Audience<'_>> = connections.iter().map(Audience::of).collect();
    for (place, audience) in all.iter_mut().enumerate() {
        audience.breadth = Breadth::at((place, audience.connection));
    }
    let mut places = by_identity(&all);
    places.values_mut().for_each(|it| it.sort_by_key(|place| all.get(*place).map(|it| it.breadth)));
    let mut found = Vec::new();
    for (restricted, own) in all.iter().enumerate().filter(|(_, it)| is_restricted(it.connection)) {
        let exact = own.exact_identity().and_then(|it| places.get(&Some(it)));
        let later = exact.into_iter().chain(places.get(&None)).flat_map(|list| {
            let is_before = |it: &usize| all.get(*it).is_some_and(|it| it.breadth <= own.breadth);
            list.iter().skip(list.partition_point(is_before))
        });
        let later = later.filter_map(|next| Some((*next, all.get(*next)?)));
        let later = later.filter(|(_, it)| it.reaches_beyond(own)).take(SUCCESSORS_MAX);
        for (next, Audience { connection, .. }) in later {
            let is_alternative = connection.selects_no_more_than(own.connection);
            found.push(Successor { restricted, next, is_alternative });
            let takes_all =
                !is_restricted(connection) && own.connection.selects_no_more_than(connection);
            if takes_all || !is_alternative {
                break;
            }
        }
    }
    found
}

/// Returns the connections that some peers will get instead of their current one when the cluster
/// reaches feature level 15, from which the most specific connection wins rather than the first.
#[must_use]
pub fn changed_by_level(
    connections: &[Connection],
    users: &BTreeMap<String, PasswordHash>,
) -> Vec<Reassignment> {
    let all: Vec<Audience<'_>> = connections.iter().map(Audience::of).collect();
    let places = by_identity(&all);
    let changes = all.iter().enumerate().filter_map(|(connection, new)| {
        let loses = |place: usize, old: &Audience<'_>| match (old.kind, new.kind) {
            (Kind::Password, Kind::Radius) | (Kind::Radius, Kind::Tls) => true,
            (Kind::Radius, Kind::Password) => !users.is_empty(),
            // Of two equally narrow connections, the first in the file wins.
            _ => old.kind == new.kind && (new.breadth, connection) < (old.breadth, place),
        };
        // Below level 15 a wildcard or a prefix is part of a literal name, so its peers went on to
        // later connections.
        let searched = if new.is_reinterpreted() { all.len() } else { connection };
        let is_previous = |place: &usize| {
            let old = all.get(*place);
            old.is_some_and(|old| {
                !old.is_reinterpreted() && loses(*place, old) && old.overlaps(new)
            })
        };
        let first_with = |identity| {
            let mut earlier =
                places.get(&identity)?.iter().copied().take_while(|it| *it < searched);
            earlier.find(is_previous)
        };
        let previous = match new.exact_identity() {
            Some(own) => [Some(own), None].into_iter().filter_map(first_with).min(),
            None => (0..searched).find(is_previous),
        }?;
        Some(Reassignment { connection, previous })
    });
    changes.collect()
}
