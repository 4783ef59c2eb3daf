//! Analysis for `config check`: finds connections that no peer can match, and what happens to the
//! peers that a connection refuses for their addresses.

use std::borrow::Borrow;
use std::collections::{BTreeSet, HashMap};

use holdfast_eap::{Offer, normal_name};

use super::rules::Breadth;
use crate::policy::config::{Connection, Identity};
use crate::policy::credentials::RemoteAuth;

/// The most alternatives that are examined for one restricted connection, so that thousands of sites
/// that differ only in `allowed_sources` do not yield millions of pairs.
const OVERLAPS_MAX: usize = 16;

/// A connection that also accepts peers of a connection with `allowed_sources` or `common`. The
/// numbers are indices into the list of connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overlap {
    /// The index of the connection with the restriction.
    pub restricted: usize,
    /// The index of the other connection.
    pub other: usize,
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
    /// The only Windows domain whose users the connection admits.
    domain: Option<String>,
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
            (Some(pattern), Kind::Password | Kind::Radius) if pattern.has_domain() => {
                pattern.as_user().and_then(|it| Identity::parse_remote(it.short()))
            }
            (identity, _) => identity.clone(),
        };
        let user = connection.remote_identity.as_ref().and_then(Identity::as_user);
        let domain = user.filter(|_| connection.asks_radius()).and_then(|user| {
            user.domain_or(connection.default_domain.as_deref()).map(str::to_owned)
        });
        Self { connection, kind, breadth: Breadth::of(connection), identity, domain, anchors }
    }

    /// Returns whether this connection shadows `later`, so that every peer of `later` gets this
    /// connection instead. A broader connection never wins, so the two must be equally narrow.
    fn hides(&self, later: &Self) -> bool {
        let (own, other) = (self.connection, later.connection);
        (self.kind, self.breadth, own.common) == (later.kind, later.breadth, other.common)
            && (&self.identity, &self.domain) == (&later.identity, &later.domain)
            && later.anchors.is_subset(&self.anchors)
            && own.admission.includes(&other.admission)
            && !other.stands_in_for(own)
            // The order of connections with groups decides before the algorithms do.
            && (!own.admission.groups.is_empty()
                || other.ike_proposals.iter().all(|it| own.ike_proposals.contains(it)))
    }

    fn shares_identity(&self, other: &Self) -> bool {
        match (&self.identity, &other.identity) {
            _ if self.domain.as_ref().zip(other.domain.as_ref()).is_some_and(|(a, b)| a != b) => {
                false
            }
            (Some(Identity::Pattern(a)), Some(Identity::Pattern(b))) => a.overlaps(b),
            (Some(a), Some(b)) => a.matches(b) || b.matches(a),
            _ => true,
        }
    }

    /// Returns whether one peer may have the credentials and the identity for both connections.
    fn may_share_peers(&self, other: &Self) -> bool {
        let has_root = |it: &Self| Breadth::of_cas(it.connection).0;
        // The configuration does not say which root CA has issued an intermediate CA.
        let shares_anchor =
            !self.anchors.is_disjoint(&other.anchors) || has_root(self) != has_root(other);
        // An `eap` connection takes RADIUS users at the addresses without a `radius` connection.
        let takes_radius_users = |eap: &Self, radius: &Self| {
            (eap.kind, radius.kind) == (Kind::Password, Kind::Radius)
                && radius.connection.common.is_some()
        };
        (self.kind == other.kind || takes_radius_users(self, other))
            && shares_anchor
            && self.shares_identity(other)
    }

    /// Returns whether this connection may accept a peer that `restricted` selects, at an address
    /// that `restricted` does not allow.
    fn reaches_beyond(&self, restricted: &Self) -> bool {
        let (own, other) = (self.connection, restricted.connection);
        let is_within = other.admission.includes_sources(&own.admission)
            && other.common.is_none_or(|common| own.common == Some(common));
        !is_within && self.may_share_peers(restricted)
    }

    fn exact_identity(&self) -> Option<&Identity> {
        self.identity.as_ref().filter(|it| !matches!(it, Identity::Pattern(_)))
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
pub fn shadowed_connections(connections: &[impl Borrow<Connection>]) -> Vec<(usize, usize)> {
    let all: Vec<Audience<'_>> = connections.iter().map(|it| Audience::of(it.borrow())).collect();
    let places = by_identity(&all);
    let passive =
        all.iter().enumerate().filter(|(_, it)| it.connection.remote_addresses.is_empty());
    let hidden = passive.filter_map(|(place, later)| {
        let mut earlier = places.get(&later.exact_identity())?.iter().take_while(|it| **it < place);
        Some((place, *earlier.find(|it| all.get(**it).is_some_and(|it| it.hides(later)))?))
    });
    hidden.collect()
}

/// Returns, for each connection with `allowed_sources` or `common`, the connections that are written
/// for the same peers, and take those that the restriction excludes.
#[must_use]
pub fn alternatives_of_restricted(connections: &[impl Borrow<Connection>]) -> Vec<Overlap> {
    let is_restricted =
        |it: &Connection| it.common.is_some() || !it.admission.allowed_sources.is_empty();
    let mut all: Vec<Audience<'_>> =
        connections.iter().map(|it| Audience::of(it.borrow())).collect();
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
            list.split_at(list.partition_point(is_before)).1
        });
        let later = later.filter_map(|place| Some((*place, all.get(*place)?)));
        let later = later.filter(|(_, it)| it.reaches_beyond(own)).take(OVERLAPS_MAX);
        for (other, Audience { connection, .. }) in later {
            // A more general connection gets none of the excluded peers, because they are refused.
            if !connection.selects_no_more_than(own.connection) {
                break;
            }
            found.push(Overlap { restricted, other });
            let takes_all =
                !is_restricted(connection) && own.connection.selects_no_more_than(connection);
            if takes_all {
                break;
            }
        }
    }
    found
}
