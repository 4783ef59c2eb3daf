//! Finds what the machine keeps to itself, and the daemon therefore closes to users: the destinations
//! behind another VPN, and the ports that are published only on loopback.

use super::doctor::{Finding, Verdict, finding};
use super::network::{other_networks, v4};
use crate::config::{Config, Traffic};
use holdfast_datapath::MachineRoutes;
use holdfast_netdev::netlink::index_of;
use holdfast_netdev::{Detour, MachineNetworks, PeerExit, VpnRoute, legacy_private_servers};
use holdfast_packet::route::NextHop;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

/// The limit on the DNS servers whose routes are looked up.
const LOOKUPS_MAX: usize = 64;

/// Returns what the daemon closes on this machine although release 0.3.0 let users reach it. Each
/// entry has a description, and the way to keep it open. `config` must have the cluster-wide sections
/// in force, which the file of a joined member lacks.
pub(crate) fn closed_by_upgrade(config: &Config) -> Vec<(String, String)> {
    let Some(traffic) = &config.traffic else { return Vec::new() };
    let mut closed = legacy_ports(traffic);

    if let Some(exit) = exit_of(traffic, traffic).filter(|_| traffic.outside.gateway.is_none()) {
        let routes = behind_vpns(exit, traffic);
        closed.extend(routes.iter().map(|it| (describe_closed(it), opening(exit, traffic))));
    }
    closed
}

/// Compares the users' paths with the machine's. `own` is the member's file, and `traffic` the
/// configuration in force.
pub(super) fn examine(own: &Traffic, traffic: &Traffic) -> Vec<Finding> {
    let Some(exit) = exit_of(own, traffic) else { return Vec::new() };
    let advice = |what: String, remedy: String| finding("routes", Verdict::Advice, what, remedy);
    let mut findings = Vec::new();

    let connections = || traffic.connections.iter().filter(|it| !it.disabled);
    let is_tunneled = |address: Ipv4Addr| {
        connections().flat_map(|it| &it.local_ts).any(|it| it.addresses.contains(address.into()))
    };
    let servers = connections().filter_map(|it| it.pool.as_ref()).flat_map(|it| &it.dns);
    let servers: BTreeSet<_> = servers.copied().filter_map(v4).collect();
    for server in servers.into_iter().take(LOOKUPS_MAX).filter(|it| is_tunneled(*it)) {
        if let Some(Detour::Through(other)) = exit.obstacle_to(server) {
            let what = format!(
                "this machine reaches the DNS server {server} through {other}, but users do not"
            );
            findings.push(advice(what, format!("change dns in [[pool]], or {}", following(exit))));
        }
    }

    for route in behind_vpns(exit, traffic) {
        findings.push(if own.outside.gateway.is_none() {
            let remedy = format!("{}; or {}", following(exit), opening(exit, traffic));
            advice(describe_closed(&route), remedy)
        } else {
            let what = format!("{}, but users leave through {}", describe(&route), exit.interface);
            advice(what, "to stop that, remove gateway from [outside], and restart".to_owned())
        });
    }
    findings
}

/// Returns the place at which users' packets leave, if one shared interface serves both sides.
fn exit_of<'a>(own: &'a Traffic, traffic: &Traffic) -> Option<PeerExit<'a>> {
    let interface = own.outside.shared_interface().filter(|_| own.has_one_port())?;
    let reach_networks = traffic.addresses.nat.machine_networks;
    Some(PeerExit { interface, own: own.outside.address?, reach_networks })
}

/// Returns the widest destination of each other VPN that users could otherwise send to. One is enough,
/// although a mesh VPN has a route for each of its hosts.
fn behind_vpns(exit: PeerExit<'_>, traffic: &Traffic) -> Vec<VpnRoute> {
    let read = |shared| MachineNetworks::with_vpns_closed(shared, exit.own, exit.reach_networks);
    let networks = index_of(exit.interface).and_then(read).unwrap_or_default();
    if networks.vpns.is_empty() || traffic.addresses.inside_gateway.is_none() {
        return Vec::new();
    }

    // The route can change only at these addresses.
    let edges = networks.routes.iter().flat_map(|route| {
        let (first, last) = route.ends();
        [first as u32, (last as u32).saturating_add(1)]
    });
    let edges: BTreeSet<u32> = edges.collect();
    let connections = traffic.connections.iter().filter(|it| !it.disabled);
    let selectors = connections.flat_map(|it| &it.local_ts).map(|it| it.addresses);
    let ranges: BTreeSet<_> =
        selectors.filter(|it| it.first().is_ipv4()).map(|it| it.ends()).collect();
    let hosts = ranges.into_iter().flat_map(|(first, last)| {
        let (first, last) = (first as u32, last as u32);
        edges.range(first..=last).copied().chain([first]).map(Ipv4Addr::from_bits)
    });

    let (addresses, services) = (&traffic.addresses, traffic.service_addresses());
    let is_routed = |host: &Ipv4Addr| {
        let is_own = *host == addresses.common || services.contains(&IpAddr::V4(*host));
        !is_own && !addresses.inside_prefix.contains(host)
    };
    let routes = MachineRoutes::new(networks.routes);
    let used = hosts.filter(is_routed).filter_map(|host| routes.to(host.into()));
    let closed = used.filter(|it| it.next_hop == NextHop::OtherVpn);
    let closed: BTreeSet<_> = closed.map(|it| (it.network, it.length)).collect();

    let mut named = BTreeSet::new();
    let mut vpns = networks.vpns;
    vpns.retain(|it| {
        closed.contains(&(it.route.network, it.route.length)) && named.insert(it.interface.clone())
    });
    vpns
}

fn describe(VpnRoute { route, interface }: &VpnRoute) -> String {
    let destination = if route.length <= 1 { "the internet".to_owned() } else { route.to_string() };
    match interface {
        Some(other) => format!("this machine reaches {destination} through {other}"),
        None => format!("this machine's routing rules forbid {destination}"),
    }
}

fn describe_closed(route: &VpnRoute) -> String {
    format!("{}, so that destination is closed to users", describe(route))
}

/// Returns the advice that lets users take the machine's path.
const fn following(exit: PeerExit<'_>) -> &'static str {
    match exit.reach_networks {
        true => "add the networks that users need in the other VPN to the main routing table",
        false => {
            "set machine_networks = true in [nat], and add the networks that users need in the other VPN to the main routing table"
        }
    }
}

/// Returns the advice that lets users bypass the machine's other VPNs.
fn opening(exit: PeerExit<'_>, traffic: &Traffic) -> String {
    let router = traffic.addresses.inside_gateway;
    let router = router.map_or_else(|| "ROUTER".to_owned(), |it| it.to_string());
    format!(
        "set gateway = \"{router}\" in [outside] and restart, so that users leave through {} in clear",
        exit.interface
    )
}

/// Returns the servers that `iptables-legacy` publishes only on loopback, in networks that users reach.
fn legacy_ports(traffic: &Traffic) -> Vec<(String, String)> {
    let port = if traffic.has_one_port() { &traffic.outside } else { &traffic.inside };
    let Some((interface, own)) = port.shared_interface().zip(port.address) else {
        return Vec::new();
    };
    let mut networks = other_networks(interface, own, None);
    networks.retain(|it| it.next_hop == NextHop::Kernel && traffic.addresses.nat.machine_networks);
    if networks.is_empty() {
        return Vec::new();
    }

    let remedy = "publish the port on an address that users reach, and let them connect there";
    let descriptions = match legacy_private_servers() {
        Ok(servers) => servers
            .into_iter()
            .filter(|server| networks.iter().any(|it| it.contains(IpAddr::V4(*server.ip()))))
            .map(|server| {
                format!(
                    "iptables-legacy publishes {server} only on loopback, so it is closed to users"
                )
            })
            .collect(),
        Err(error) => vec![format!(
            "any port that iptables-legacy publishes only on loopback is closed to users, and only root can list them ({error})"
        )],
    };
    descriptions.into_iter().map(|what| (what, remedy.to_owned())).collect()
}
