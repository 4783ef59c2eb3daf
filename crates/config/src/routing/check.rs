//! Checks route-based connections and BGP neighbours against the rest of the configuration.

use crate::Check;
use crate::Traffic;
use crate::check::unique;
use crate::read::Problems;
use crate::sections::Offsets;
use holdfast_api::quoted;
use holdfast_ike::Identity;
use holdfast_member::{BgpPeering, Connection};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The smallest MTU of a link that carries IPv6 (RFC 8200 section 5).
const IPV6_MTU_MIN: u16 = 1_280;

/// Adds a problem for each routing option that contradicts another option.
pub(crate) fn all(traffic: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    let services = traffic.service_addresses();
    let mut sites: BTreeMap<&str, &Connection> = BTreeMap::new();
    for (connection, &offset) in traffic.connections.iter().zip(&places.connections) {
        let entry = Entry { kind: "connection", name: &connection.name, offset, problems };
        if connection.forwarding.tunnel_mtu.is_some_and(|mtu| mtu < IPV6_MTU_MIN)
            && connection.remote_ts.iter().any(|it| it.is_v6())
        {
            entry.refuse("has a tunnel_mtu that is too small for IPv6", "set at least 1280");
        }
        let Some(routing) = &connection.routing else { continue };
        entry.check_route_based(connection);
        // Workers forward no packet for any address of a link.
        let hidden = routing.links.iter().find_map(|link| {
            let within = services.range(link.local.network()..=link.local.broadcast()).next();
            within.copied().or(link.peer.filter(|peer| services.contains(peer)))
        });
        if let Some(address) = hidden {
            let what = format!("has the service address {address} on its link");
            entry.refuse(&what, "use a link network that contains no service address");
        }
        entry.check_links(traffic, connection);
        if let Some(peering) = &connection.bgp {
            entry.check_asn(traffic, peering.remote_asn);
            entry.check_bgp(connection, peering);
        }
        match &routing.site {
            Some(site) => entry.check_site(connection, sites.entry(site).or_insert(connection)),
            None if connection.ecmp && !connection.trusts_routes() => entry.warn(
                Check::OptionUnused,
                "has ecmp, which has no effect without a site",
                "give the tunnels that are to share flows the same site",
            ),
            None => {}
        }
    }
    let connections = traffic.connections.iter().zip(&places.connections);
    let speaking = connections.filter(|(it, _)| it.bgp().is_some()).map(|(_, offset)| offset);
    if places.bgp.is_none()
        && let Some(offset) = speaking.chain(&places.inside_neighbors).next()
    {
        let what = "this entry uses BGP, but the section [bgp] is missing";
        problems.add(*offset, what, "add [bgp], and set asn to the gateway's AS number");
    }
    inside_neighbors(traffic, places, problems);
}

fn inside_neighbors(traffic: &Traffic, all: &Offsets, problems: &Problems<'_>) {
    let places = &all.inside_neighbors;
    let Some(bgp) = &traffic.bgp else { return };
    let (neighbors, addresses) = (&bgp.inside_neighbors, &traffic.addresses);
    unique(neighbors.iter().map(|it| &it.name), places, "inside_neighbor name", problems);
    unique(neighbors.iter().map(|it| it.address), places, "inside_neighbor address", problems);
    for (neighbor, &offset) in neighbors.iter().zip(places) {
        let (name, address) = (&neighbor.name, neighbor.address);
        let entry = Entry { kind: "inside_neighbor", name, offset, problems };
        entry.check_asn(traffic, neighbor.remote_asn);
        let own = match address {
            IpAddr::V4(_) => Some(IpAddr::from(addresses.inside)),
            IpAddr::V6(_) => addresses.ipv6.map(|own| own.inside.into()),
        };
        if own.is_none() {
            let what = "has an IPv6 address, but the cluster has no IPv6 inside address";
            entry.refuse(what, "set inside_ipv6 in [addresses]");
        } else if own == Some(address) || !addresses.is_inside(address) {
            let what = format!(
                "inside_neighbor {} has the address {address}, which is not another host on the inside network",
                quoted(&name)
            );
            problems.misfit(all, offset, what, "use the router's address on the inside network");
        }
        if traffic.connections.iter().any(|it| it.bgp().is_some() && it.name == *name) {
            entry.refuse("has the name of a connection that uses BGP", "rename one of the two");
        }
    }
}

/// A connection or an inside neighbour that is being checked.
struct Entry<'a, 't> {
    kind: &'static str,
    name: &'a str,
    offset: usize,
    problems: &'a Problems<'t>,
}

impl Entry<'_, '_> {
    fn refuse(&self, what: &str, remedy: &str) {
        self.problems.add(
            self.offset,
            format!("{} {} {what}", self.kind, quoted(&self.name)),
            remedy,
        );
    }

    fn warn(&self, code: Check, what: &str, remedy: &str) {
        self.problems.warn(
            code,
            self.offset,
            format!("{} {} {what}", self.kind, quoted(&self.name)),
            remedy,
        );
    }

    fn check_asn(&self, traffic: &Traffic, remote_asn: Option<u32>) {
        if traffic.bgp.as_ref().is_some_and(|own| Some(own.asn) == remote_asn) {
            let what = "has the gateway's own AS number as remote_asn, but iBGP is not supported";
            self.refuse(what, "give the gateway and its neighbour different AS numbers");
        }
    }

    fn check_route_based(&self, connection: &Connection) {
        for (is_used, option) in [
            (connection.pool.is_some(), "pool"),
            (connection.transport, "mode = \"transport\""),
            (connection.per_worker, "per_worker"),
        ] {
            if is_used {
                let what = format!("is route-based, which cannot be combined with {option}");
                self.refuse(&what, "remove that option, or remove routing");
            }
        }
        if !matches!(connection.remote_identity, None | Some(Identity::Pattern(_))) {
            return;
        }
        if connection.bgp().is_none() {
            self.refuse(
                "uses static routing without an exact remote_id, so several peers could take each other's traffic",
                "give each peer its own connection and remote_id, or use routing = \"bgp\"",
            );
        } else if connection.site().is_some() {
            self.warn(
                Check::RoutesShared,
                "puts all its peers into one site, so each of them can take the others' prefixes and use their addresses",
                "remove site, unless all these peers are routers of one partner; spokes that must reach each other need trust_routes instead",
            );
        } else if !connection.trusts_routes() {
            self.warn(
                Check::RoutesShared,
                "admits several BGP peers (spokes), and any of them can take the prefix of a spoke that is offline",
                "give each partner that you do not trust its own connection and remote_ts, and set trust_routes = true for the others",
            );
        }
    }

    /// Warns about a link that hides inside hosts from the peer.
    fn check_links(&self, traffic: &Traffic, connection: &Connection) {
        let own = &traffic.addresses;
        let is_inside =
            |it: IpAddr| (it.is_ipv4() || own.inside_prefix_v6.is_some()) && own.is_inside(it);
        let hides_hosts = |link: &IpNet| {
            let mut local = connection.local_ts.iter().flat_map(|it| it.addresses.prefixes());
            link.prefix_len() < link.max_prefix_len()
                && (is_inside(link.addr())
                    || link.contains(&IpAddr::V4(own.inside))
                    || local.any(|it| link.contains(&it)))
        };
        if let Some(link) = connection.links().iter().map(|it| it.local).find(hides_hosts) {
            self.warn(
                Check::LocalOverlap,
                &format!(
                    "has the link {link}, so its peer cannot reach the inside hosts in that prefix"
                ),
                "use another network for link, or write only the address and set link_peer",
            );
        }
    }

    fn check_bgp(&self, connection: &Connection, peering: &BgpPeering) {
        let local = connection.local_ts.iter().flat_map(|it| it.addresses.prefixes());
        let local = IpNet::aggregate(&local.collect());
        let is_reachable = |prefix: &IpNet| {
            let before = local.partition_point(|it| it <= prefix).checked_sub(1);
            before.and_then(|place| local.get(place)).is_some_and(|it| it.contains(prefix))
        };
        if let Some(prefix) = peering.announce.iter().find(|it| !is_reachable(it)) {
            let what = format!(
                "announces {prefix}, but drops the traffic to its addresses outside local_ts"
            );
            self.warn(
                Check::Announcement,
                &what,
                "add the prefix to local_ts, or correct announce",
            );
        }
        let has_link =
            |is_v6| connection.links().iter().any(|it| it.local.addr().is_ipv6() == is_v6);
        if let Some(network) = connection.remote_ts.iter().find(|it| !has_link(it.is_v6())) {
            let what = format!("has no link address in the IP version of {}", network.addresses);
            self.warn(
                Check::Announcement,
                &what,
                "add such an address to link, because BGP needs it as the next hop",
            );
        }
    }

    /// Compares a connection with the first one of its site, whose tunnel may carry the same flows.
    fn check_site(&self, own: &Connection, first: &Connection) {
        for (differs, option) in [
            (own.prefix_maps != first.prefix_maps, "map_remote"),
            (own.local_maps != first.local_maps, "map_local"),
            (own.source_nat != first.source_nat, "source_nat"),
            (own.allow != first.allow, "allow"),
            (own.forwarding.allow_both_ways != first.forwarding.allow_both_ways, "allow_both_ways"),
            (
                own.forwarding.forward_to_peers != first.forwarding.forward_to_peers,
                "forward_to_peers",
            ),
            (own.ecmp != first.ecmp, "ecmp"),
        ] {
            if differs {
                let other = &first.name;
                let what = format!(
                    "differs in {option} from connection {} of the same site",
                    quoted(&other)
                );
                self.warn(
                    Check::SiteInconsistent,
                    &what,
                    "use the same value, because a flow can use any tunnel of its site",
                );
            }
        }
    }
}
