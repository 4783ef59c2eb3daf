//! Derives from the configuration which peers are one site, and so share their NAT ports.

use crate::Connection;
use crate::routing::rules::site_of;
use holdfast_cluster::SessionPeer;
use holdfast_cluster::limits::SESSION_IDENTITY_BYTES_MAX;
use holdfast_crypto::PrfAlgorithm;
use holdfast_ike::Identity;
use holdfast_ipsec::TrafficSelector;
use std::collections::{BTreeMap, BTreeSet};

/// The sites that consist of a primary tunnel and its backups.
#[derive(Debug, Default)]
pub(crate) struct Sites {
    by_connection: BTreeMap<String, u64>,
}

impl Sites {
    pub(crate) fn of(connections: &[Connection]) -> Self {
        // With a pool or with BGP, an equal `remote_ts` does not mean the same hosts.
        let mut groups: BTreeMap<_, Vec<&Connection>> = BTreeMap::new();
        for it in connections.iter().filter(|it| it.pool.is_none() && it.bgp().is_none()) {
            groups.entry((it.remote_networks(), &it.prefix_maps)).or_default().push(it);
        }

        let mut by_connection = BTreeMap::new();
        for mut group in groups.into_values() {
            group.sort_by_key(|it| it.metric);
            let [primary, backups @ ..] = &group[..] else { continue };
            // Two connections with the lowest metric are rivals, unless they name one site.
            if backups.is_empty() || !backups.iter().all(|it| it.is_alternative_to(primary)) {
                continue;
            }

            let named = group.iter().find_map(|it| site_of(it));
            let site = named.unwrap_or_else(|| id("backup", &primary.name, &networks(primary)));
            by_connection.extend(group.iter().map(|it| (it.name.clone(), site)));
        }
        Self { by_connection }
    }

    /// Returns the site of a connection's peer, or `None` if the configuration does not say which
    /// addresses are the peer's. Its inner addresses then tell it from other peers.
    pub(crate) fn of_peer(&self, connection: &Connection, peer: &SessionPeer) -> Option<u64> {
        if let Some(site) = site_of(connection) {
            return Some(site);
        }
        if connection.pool.is_some() || peer.is_unproven {
            return None;
        }

        // Other peers each claim their own part of the connection's networks.
        let networks = networks(connection);
        let has_networks =
            names_one_peer(connection) || peer.inner.iter().any(|it| networks.contains(it));
        if let Some(site) = self.by_connection.get(&connection.name).filter(|_| has_networks) {
            return Some(*site);
        }

        let may_be_cut = peer.identity.len() + size_of::<char>() > SESSION_IDENTITY_BYTES_MAX;
        let is_certain = !may_be_cut && (has_networks || !peer.has_shared_key);
        is_certain.then(|| id("identity", &peer.identity, &networks))
    }
}

/// Returns whether several hosts use the ports of a peer that has an SA with these `remote` selectors.
pub(super) fn has_several_hosts(connection: &Connection, remote: &[TrafficSelector]) -> bool {
    let is_configured = connection.pool.is_none() && names_one_peer(connection);
    let selectors = if is_configured { &connection.remote_ts } else { remote };

    let mut ranges = selectors.iter().map(|it| it.addresses).filter(|it| it.first().is_ipv4());
    ranges.next().is_some_and(|first| first.span() > 0 || ranges.any(|it| it != first))
        || !connection.local_maps.many_to_one().is_empty()
}

fn names_one_peer(connection: &Connection) -> bool {
    !matches!(connection.remote_identity, None | Some(Identity::Pattern(_)))
}

/// Returns a connection's networks in the notation of the session log.
fn networks(connection: &Connection) -> BTreeSet<String> {
    connection.remote_ranges().map(|(range, _)| range.to_string()).collect()
}

/// Returns a hash for which a peer cannot choose a name that collides with another site's.
fn id(kind: &str, name: &str, networks: &BTreeSet<String>) -> u64 {
    let networks = networks.iter().flat_map(|it| [it.as_bytes(), b","]);
    let parts: Vec<&[u8]> = networks.chain([b" ", name.as_bytes()]).collect();
    let digest = PrfAlgorithm::HmacSha256.prf(kind.as_bytes(), &parts);
    digest.as_bytes().first_chunk().copied().map_or(0, u64::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    const WHOLE: &str = "10.78.0.0/16";

    /// Returns a connection that admits any identity.
    fn open(name: &str, metric: u8) -> Connection {
        Connection::new(name, b"key"[..].into()).with(|it| {
            it.remote_ts = vec![TrafficSelector::prefix(Ipv4Addr::new(10, 78, 0, 0), 16)];
            it.metric = metric;
        })
    }

    fn branch(name: &str, metric: u8) -> Connection {
        open(name, metric).with(|it| it.remote_identity = Some(Identity::Ipv4(Ipv4Addr::LOCALHOST)))
    }

    fn peer(identity: &str, inner: &str) -> SessionPeer {
        SessionPeer { identity: identity.into(), inner: vec![inner.into()], ..<_>::default() }
    }

    #[test]
    fn different_identities_share_nat_ports_only_as_primary_and_backup_of_one_network() {
        let elsewhere = branch("b", 1).with(|it| it.remote_ts.clear());
        for (connections, inner, is_shared) in [
            (vec![branch("a", 0), branch("b", 1)], "10.78.1.0/24", true),
            (vec![branch("a", 1), branch("b", 1), branch("c", 0)], WHOLE, true),
            (vec![open("a", 0), open("b", 1)], WHOLE, true),
            (vec![open("a", 0), open("b", 1)], "10.78.1.0/24", false),
            (vec![branch("a", 0), branch("b", 0), branch("c", 1)], WHOLE, false),
            (vec![branch("a", 0), elsewhere], WHOLE, false),
        ] {
            let sites = Sites::of(&connections);
            let site = |it: &Connection| sites.of_peer(it, &peer(&it.name, inner)).unwrap();

            assert_eq!(site(&connections[0]) == site(&connections[1]), is_shared, "{sites:?}");
        }
    }

    #[test]
    fn nat_site_needs_a_proven_identity_and_does_not_depend_on_the_negotiated_networks() {
        let site = |peer| Sites::default().of_peer(&open("a", 0), &peer);
        let first = || peer("east", "10.78.1.0/24");

        assert_eq!(site(first()).unwrap(), site(peer("east", "10.78.2.0/24")).unwrap());
        assert_eq!(site(SessionPeer { is_unproven: true, ..first() }), None);
        assert_eq!(site(SessionPeer { has_shared_key: true, ..first() }), None);
        assert_eq!(site(peer(&"e".repeat(SESSION_IDENTITY_BYTES_MAX), WHOLE)), None);
    }
}
