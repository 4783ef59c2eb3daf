//! Checks that look at more than one value.

use super::commons::FURTHER_COMMONS_MAX;
use super::mapped::MAPPED_PORTS_MAX;
use super::read::Problems;
use super::sections::Places;
use super::{Addresses, Config, Role, SERVICES_MAX, Traffic};
use holdfast_cluster::limits::CONNECTION_NAME_BYTES_MAX;
use holdfast_ike::{Connection, RemoteAuth, Start};
use holdfast_ipsec::{AddressRange, TrafficSelector};
use holdfast_member::Delivery;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};

/// Addresses of one peer: two sites with several lines each have fewer.
const REMOTE_ADDRESSES_MAX: usize = 16;
/// As many Child SAs as one IKE SA may have.
const SUBNET_PAIRS_MAX: usize = 128;

/// Checks the lengths of the lists in `[addresses]`, whose entries are later compared with each other.
pub(super) fn counts([services, further, mapped]: [usize; 3], at: usize, problems: &Problems<'_>) {
    if services > SERVICES_MAX {
        let what = format!("{services} service addresses; {SERVICES_MAX} is the most");
        problems.exceed(at, what, "a target may use any port of one address");
    }
    for (count, what, most) in [
        (further, "further common addresses", FURTHER_COMMONS_MAX),
        (mapped, "mapped_ports", MAPPED_PORTS_MAX),
    ] {
        if count > most {
            problems.exceed(at, format!("{count} {what}"), format!("{most} is the most"));
        }
    }
}

/// Adds a problem for each contradiction between the values of `config`.
pub(super) fn across_sections(config: &Config, places: &Places, problems: &Problems<'_>) {
    members(config, places, problems);
    let Some(traffic) = &config.traffic else { return };
    addresses(&traffic.addresses, places, problems);
    super::ports::check(traffic, places, problems);
    super::ports::check_addresses(traffic, places, problems);
    connections(traffic, places, problems);
    super::certificates::acceptance::check(traffic, places, problems);
    super::collisions::check(config, traffic, places, problems);
    targets(traffic, places, problems);
    notices(config, traffic, places, problems);
    member_targets(config, traffic, places, problems);
}

fn members(config: &Config, places: &Places, problems: &Problems<'_>) {
    let members = &config.cluster.members;
    unique(members.iter().map(|m| m.id), &places.members, "member id", problems);
    unique(members.iter().map(|m| m.address), &places.members, "member address", problems);
    let seconds = members.iter().zip(&places.members);
    let seconds = seconds.filter_map(|(member, offset)| Some((member.second_address?, *offset)));
    let (seconds, offsets): (Vec<_>, Vec<_>) = seconds.unzip();
    unique(seconds.iter(), &offsets, "second_address", problems);
    for (second, offset) in seconds.iter().zip(offsets) {
        if members.iter().any(|member| member.address.ip() == second.ip()) {
            let what = format!("second_address {second} is some member's first one");
            problems.add(offset, what, "name an address in another network");
        }
    }
    if config.own_address().is_none() {
        let what = format!("member {} is not in the list of members", config.member.id);
        problems.add(places.member_id, what, "add it as [[cluster.member]]");
    }
    if members.len() == 2 {
        let offset = places.members.first().copied().unwrap_or_default();
        let what = "of two members neither can go on alone";
        problems.add(offset, what, "add a third; it may be a witness on a small machine");
    }
    let listed = members.iter().find(|member| member.id == config.member.id);
    if listed.is_some_and(|listed| (listed.role == Role::Witness) != config.is_witness()) {
        let what = format!("member {} has another role in the list of members", config.member.id);
        problems.add(places.member_id, what, "give it the same role in both places");
    }
    if !members.is_empty() && members.iter().all(|member| member.role == Role::Witness) {
        let offset = places.members.first().copied().unwrap_or_default();
        problems.add(offset, "every member is a witness: nobody could own", "");
    }
}

fn addresses(addresses: &Addresses, places: &Places, problems: &Problems<'_>) {
    let at = places.addresses;
    if !addresses.outside_prefix.contains(addresses.common) {
        let what = format!(
            "the common address {} is not within outside_prefix {}",
            addresses.common, addresses.outside_prefix
        );
        problems.add(at, what, "peers' replies could not find it");
    }
    if !addresses.inside_prefix.contains(addresses.inside) {
        let what = format!(
            "the inside address {} is not within inside_prefix {}",
            addresses.inside, addresses.inside_prefix
        );
        problems.add(at, what, "targets could not use it as their route");
    }
    if let (Some(own), Some(prefix)) = (addresses.ipv6, addresses.inside_prefix_v6)
        && !prefix.contains(own.inside.into())
    {
        let what = format!("inside_ipv6 {} is not within inside_prefix_ipv6", own.inside);
        problems.add(at, what, "targets could not use it as their route");
    }
    if addresses.service.is_empty() && addresses.ipv6.is_none() {
        problems.add(at, "service is an empty list", "leave it out to serve the common address");
    }
    services(addresses, at, problems);
    super::mapped::check(addresses, at, problems);
    if let Some(gateway) = addresses.inside_gateway
        && (!addresses.inside_prefix.contains(gateway) || gateway == addresses.inside)
    {
        let what = format!(
            "the inside gateway {gateway} must be another address within {}",
            addresses.inside_prefix
        );
        problems.add(places.inside_gateway, what, "");
    }
    if let Some(gateway) = addresses.outside_gateway
        && (!addresses.outside_prefix.contains(gateway) || gateway == addresses.common)
    {
        let what = format!(
            "the gateway {gateway} must be another address within {}",
            addresses.outside_prefix
        );
        problems.add(places.gateway, what, "");
    }
}

/// What the targets serve.
fn services(addresses: &Addresses, at: usize, problems: &Problems<'_>) {
    let all: Vec<IpAddr> = addresses.services().collect();
    unique(all.iter(), &vec![at; all.len()], "service address", problems);
    let inside =
        [Some(IpAddr::from(addresses.inside)), addresses.ipv6.map(|own| own.inside.into())];
    if let Some(address) = all.iter().find(|address| inside.contains(&Some(**address))) {
        let what = format!("{address} is the inside address, which no target can serve");
        problems.add(at, what, "name another one in service");
    }
}

fn connections(config: &Traffic, places: &Places, problems: &Problems<'_>) {
    let at = &places.connections;
    unique(config.connections.iter().map(|c| c.name.as_str()), at, "connection name", problems);
    for (connection, offset) in config.connections.iter().zip(at) {
        for (list, name) in
            [(&connection.local_ts, "local_ts"), (&connection.remote_ts, "remote_ts")]
        {
            if list.is_empty() {
                problems.add(*offset, format!("{name} is empty: nothing could pass"), "");
            }
        }
    }
    let served = config.addresses.service.contains(&config.addresses.common);
    for (connection, offset) in config.connections.iter().zip(at) {
        if connection.transport && !served {
            let what =
                format!("connection {:?}: no target serves the common address", connection.name);
            problems.add(
                *offset,
                what,
                "in transport mode peers talk to that one: add it to service, or leave that out",
            );
        }
    }
    let names_v6 = |all: &[TrafficSelector]| {
        all.iter().any(|selector| matches!(selector.addresses, AddressRange::V6(..)))
    };
    for (connection, offset) in config.connections.iter().zip(at) {
        let wants_v6 = names_v6(&connection.local_ts) || names_v6(&connection.remote_ts);
        if wants_v6 && config.addresses.ipv6.is_none() {
            let what = format!("connection {:?} names IPv6, which is not served", connection.name);
            problems.add(*offset, what, "add an IPv6 address to service, and inside_ipv6");
        }
    }
    pools(config, places, problems);
    for (connection, offset) in config.connections.iter().zip(at) {
        dialled(config, connection, *offset, problems);
        usable(connection, *offset, problems);
    }
    metrics(config, places, problems);
    algorithms(config, places, problems);
    weak_algorithms(config, places, problems);
    super::peers::check(config, at, problems);
    super::commons::check(config, (places.addresses, at), problems);
    if config.connections.is_empty() {
        problems.add(0, "no [[connection]]: no peer could connect", "");
    }
}

fn pools(config: &Traffic, places: &Places, problems: &Problems<'_>) {
    let own = &config.addresses;
    let inside = [Some(own.inside), own.inside_gateway].into_iter().flatten().map(IpAddr::from);
    let inside_v6 = own.ipv6.map(|own| IpAddr::from(own.inside));
    let addresses = own.services().chain(inside).chain(inside_v6).chain(own.commons());
    let addresses: Vec<IpAddr> = addresses.collect();
    for (connection, offset) in config.connections.iter().zip(&places.connections) {
        let Some(pool) = &connection.pool else { continue };
        let name = &connection.name;
        let is_leased = |own: &&IpAddr| pool.ranges.iter().any(|range| range.contains(**own));
        if let Some(taken) = addresses.iter().find(is_leased) {
            let what = format!("pool {:?} has {taken}, which is an address of ours", pool.name);
            problems.add(*offset, what, "take it out of the pool");
        }
        if !own.serves_phones() {
            let what =
                format!("connection {name:?}: phones and Windows could not reach any service");
            let remedy = "they send packets for the common address beside the tunnel: name another address in service";
            // Other clients can use such a pool, so a running cluster is not degraded by it.
            problems.outside_status(|| problems.fault(*offset, what, remedy));
        }
    }
}

/// What the members must know of a connection that they begin.
fn dialled(config: &Traffic, connection: &Connection, offset: usize, problems: &Problems<'_>) {
    let Connection { name, remote_addresses, start, .. } = connection;
    let problem = |what: String, remedy: &str| {
        problems.add(offset, format!("connection {name:?} {what}"), remedy);
    };
    if *start != Start::Never && remote_addresses.is_empty() {
        let what = format!("has start = \"{}\" and does not say where its peer is", start.name());
        problem(what, "add remote_addresses");
    }
    if remote_addresses.len() > REMOTE_ADDRESSES_MAX {
        let what = format!("has {} remote_addresses", remote_addresses.len());
        return problem(what, "name 16 at most: they are tried one after the other");
    }
    for address in remote_addresses {
        let is_own = config.addresses.commons().any(|own| own == *address);
        if is_own || address.is_unspecified() || address.is_multicast() {
            problem(format!("has {address} in remote_addresses, where no peer is"), "");
        } else if address.is_ipv6() && config.addresses.outside_ipv6.is_none() {
            let what = format!("has a peer at {address}, but there is no common address of IPv6");
            problem(what, "add common_ipv6 to [addresses]");
        }
    }
    let pairs = connection.local_ts.len().saturating_mul(connection.remote_ts.len());
    if connection.per_subnet_pair && pairs > SUBNET_PAIRS_MAX {
        let what = format!("has {pairs} pairs of subnets");
        problem(what, "a peer can have 128 Child SAs: join subnets, or leave per_subnet_pair out");
    }
}

/// Reports options with which no peer can get a tunnel, or with which the wrong one can.
fn usable(connection: &Connection, offset: usize, problems: &Problems<'_>) {
    let Connection { name, start, remote_auth, .. } = connection;
    let fault = |what: &str, remedy: &str| {
        problems.fault(offset, format!("connection {name:?} {what}"), remedy);
    };
    if name.len() > CONNECTION_NAME_BYTES_MAX {
        let what = format!("has a name of more than {CONNECTION_NAME_BYTES_MAX} bytes");
        fault(&what, "its SAs cannot be stored: shorten the name");
    }
    if connection.ike_proposals.is_empty() || connection.esp_proposals.is_empty() {
        fault("has an empty list of proposals", "name algorithms, or omit the option");
    }
    if *start != Start::Never && matches!(remote_auth, RemoteAuth::Eap(_) | RemoteAuth::EapTls(_)) {
        let what = format!(
            "has start = \"{}\", but only the peer can initiate an EAP login",
            start.name()
        );
        fault(&what, "remove start, or set auth to \"psk\" or \"certificate\"");
    }
    // An initiator leases only the single addresses among the selectors that it asks for.
    let has_single_address = || connection.remote_ts.iter().any(|it| it.addresses.span() == 0);
    if *start != Start::Never && connection.pool.is_some() && !has_single_address() {
        let what = format!(
            "has start = \"{}\", but only a peer that initiates gets an address from a pool",
            start.name()
        );
        fault(&what, "remove start, or replace pool with remote_ts");
    }
    if matches!(remote_auth, RemoteAuth::Certificate(_))
        && !connection.remote_addresses.is_empty()
        && connection.remote_identity.is_none()
    {
        let what = format!(
            "connection {name:?} has remote_addresses but no remote_id: any certificate of its CAs is accepted as \
             this peer, from any address"
        );
        problems.warn(offset, what, "set remote_id to the name in the peer's certificate");
    }
}

/// Warns of a metric that has no other metric for the same network to be compared with.
fn metrics(config: &Traffic, places: &Places, problems: &Problems<'_>) {
    let mut metrics: BTreeMap<&[TrafficSelector], BTreeSet<u8>> = BTreeMap::new();
    for connection in &config.connections {
        metrics.entry(&connection.remote_ts).or_default().insert(connection.metric);
    }
    for (connection, offset) in config.connections.iter().zip(&places.connections) {
        let Connection { name, metric, remote_ts, .. } = connection;
        if *metric > 0 && metrics.get(remote_ts.as_slice()).is_some_and(|all| all.len() == 1) {
            let what =
                format!("connection {name:?} has a metric, and no other leads to the same network");
            let remedy = "give the ways to one network the same remote_ts, and a metric each";
            problems.warn(*offset, what, remedy);
        }
    }
}

/// A peer agrees on IKE's algorithms before it says who it is, so nobody knows yet whose list is meant.
fn algorithms(config: &Traffic, places: &Places, problems: &Problems<'_>) {
    let mut connections = config.connections.iter().zip(&places.connections);
    let Some((first, _)) = connections.next() else { return };
    let other = connections.find(|(other, _)| other.ike_proposals != first.ike_proposals);
    if let Some((other, offset)) = other {
        let what = format!(
            "connections {:?} and {:?} differ in ike_proposals: a peer may agree on what its own does not allow, \
             and be refused",
            first.name, other.name
        );
        problems.warn(*offset, what, "give all of them the same list");
    }
}

/// What is there for old peers alone; see docs/peers.md.
fn weak_algorithms(config: &Traffic, places: &Places, problems: &Problems<'_>) {
    for (connection, offset) in config.connections.iter().zip(&places.connections) {
        let ike: BTreeSet<_> = connection.ike_proposals.iter().flat_map(|it| it.weak()).collect();
        let esp: BTreeSet<_> = connection.esp_proposals.iter().flat_map(|it| it.weak()).collect();
        for (key, weak) in [("ike_proposals", ike), ("esp_proposals", esp)] {
            if weak.is_empty() {
                continue;
            }
            let words: Vec<&str> = weak.into_iter().collect();
            let what =
                format!("connection {:?}: weak in {key}: {}", connection.name, words.join(", "));
            problems.warn(*offset, what, "keep them only while a peer has nothing better");
        }
    }
}

fn targets(config: &Traffic, places: &Places, problems: &Problems<'_>) {
    let at = &places.targets;
    unique(config.targets.iter().map(|t| t.name.as_str()), at, "target name", problems);
    unique(config.targets.iter().map(|t| t.address), at, "target address", problems);
    for (target, offset) in config.targets.iter().zip(at) {
        let is_v6 = target.address.is_ipv6();
        if target.check.is_some() && (is_v6 || config.inside.kernel.is_none()) {
            let what =
                format!("target {:?} is to be asked, and this member has no way to", target.name);
            problems.add(
                *offset,
                what,
                if is_v6 {
                    "leave check out: members ask over IPv4 only, and holdfast-target tells as much"
                } else {
                    "add address and kernel to [inside]: questions come from there"
                },
            );
        }
        if let Some(router) = target.behind {
            if target.delivery == Delivery::Clear {
                let what =
                    format!("target {:?} is behind {router} and gets clear packets", target.name);
                problems.add(
                    *offset,
                    what,
                    "add delivery = \"marked\": a router would send others back here",
                );
            }
        } else if !config.addresses.is_inside(target.address) {
            let (name, address) = (&target.name, target.address);
            let what = match config.addresses.inside_prefix_v6.filter(|_| is_v6) {
                Some(_) => format!("target {name:?}: {address} is not within inside_prefix_ipv6"),
                None => format!(
                    "target {name:?}: {address} is not within inside_prefix {}",
                    config.addresses.inside_prefix
                ),
            };
            problems.add(
                *offset,
                what,
                "for targets in other networks name their router as inside_gateway",
            );
        }
        let own = config.addresses.ipv6.map(|own| IpAddr::from(own.inside));
        if is_v6 && own.is_none() {
            let what = format!(
                "target {:?} has an IPv6 address, and members have none inside",
                target.name
            );
            problems.add(*offset, what, "add inside_ipv6 to [addresses]");
        }
        if target.address == config.addresses.inside || Some(target.address) == own {
            let what = format!("target {:?} has the inside address itself", target.name);
            problems.add(*offset, what, "");
        }
    }
    for (target, offset) in config.targets.iter().zip(at) {
        let marked = target.delivery == Delivery::Marked;
        if config.notice_address.is_none() && (marked || target.follows_load) {
            let what =
                format!("target {:?} needs holdfast-target, but nobody listens", target.name);
            problems.add(*offset, what, "add [targets] with listen");
        }
    }
    if config.targets.is_empty() {
        problems.add(0, "no [[target]]: nobody would serve", "");
    }
}

/// Where targets find this member.
fn notices(config: &Config, traffic: &Traffic, places: &Places, problems: &Problems<'_>) {
    let own = config.cluster.members.iter().find(|member| member.id == config.member.id);
    if let Some((listen, own)) = traffic.notice_address.zip(own) {
        let clashes = |taken: SocketAddr| {
            taken.port() == listen.port() && (taken == listen || listen.ip().is_unspecified())
        };
        if listen != own.address && own.second_address.into_iter().chain([own.address]).any(clashes)
        {
            let what = "targets.listen has a port on which this member listens for other members";
            problems.fault(places.notice, what, "use another port");
        }
    }
    if traffic.notice_address.is_some() && traffic.notice_address == config.own_address() {
        let what = "targets.listen is the members' own address";
        problems.add(places.notice, what, "use another port");
    }
}

/// Targets on members' hosts.
fn member_targets(config: &Config, traffic: &Traffic, places: &Places, problems: &Problems<'_>) {
    let mut own = false;
    for (target, offset) in traffic.targets.iter().zip(&places.targets) {
        let Some(member) = target.member else { continue };
        if !config.cluster.members.iter().any(|peer| peer.id == member.0) {
            problems.add(*offset, format!("there is no member {member}"), "");
        }
        if target.delivery != Delivery::Marked {
            let what =
                format!("target {:?} is on a member's host and takes clear packets", target.name);
            problems.add(*offset, what, "set delivery = \"marked\"");
        }
        own |= member.0 == config.member.id;
    }
    if own != traffic.local.is_some() {
        let (what, remedy) = if own {
            ("a target is on this member's host, but there is no way to it", "add [local]")
        } else {
            ("[local] leads to a target on this host, but none is", "set member at that [[target]]")
        };
        problems.add(places.local, what, remedy);
    }
}

/// Adds a problem at the place of each value that stood before.
fn unique<T: Ord + Display>(
    values: impl Iterator<Item = T>,
    places: &[usize],
    name: &str,
    problems: &Problems<'_>,
) {
    let mut seen = BTreeSet::new();
    for (value, offset) in values.zip(places) {
        if seen.contains(&value) {
            problems.add(*offset, format!("{name} {value} is given twice"), "");
        }
        seen.insert(value);
    }
}
