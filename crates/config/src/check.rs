//! Checks that look at more than one value.

use super::additional_vips::ADDITIONAL_VIPS_MAX;
use super::mapped_ports::MAPPED_PORTS_MAX;
use super::networks::is_router_of;
use super::read::Problems;
use super::sections::Offsets;
use super::{Addresses, Check, Config, MovedBy, Role, SERVICES_MAX, Traffic};
use holdfast_api::quoted;
use holdfast_cluster::limits::CONNECTION_NAME_BYTES_MAX;
use holdfast_ike::{RemoteAuth, Start};
use holdfast_ipsec::{AddressRange, TrafficSelector};
use holdfast_member::{Connection, Delivery};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};

/// The maximum number of addresses of one peer. Two sites with several uplinks each need fewer.
const REMOTE_ADDRESSES_MAX: usize = 16;
/// The maximum number of pairs of a local and a remote subnet in one connection, which equals the
/// limit of Child SAs per IKE SA.
const SUBNET_PAIRS_MAX: usize = 128;

/// Checks the lengths of the lists in `[addresses]`, whose entries are later compared with each
/// other.
pub(super) fn counts(
    services: usize,
    further: usize,
    mapped: usize,
    at: usize,
    problems: &Problems<'_>,
) {
    if services > SERVICES_MAX {
        let what = format!(
            "addresses.service has {services} addresses, but at most {SERVICES_MAX} are allowed"
        );
        problems.exceed(at, what, "run several services on different ports of one address");
    }
    for (count, what, most) in [
        (further, "further_common", ADDITIONAL_VIPS_MAX),
        (mapped, "mapped_ports", MAPPED_PORTS_MAX),
    ] {
        if count > most {
            let what =
                format!("addresses.{what} has {count} entries, but at most {most} are allowed");
            problems.exceed(at, what, "remove some of the entries");
        }
    }
}

/// Adds a problem for each contradiction between the values of `config`.
pub(super) fn across_sections(config: &Config, places: &Offsets, problems: &Problems<'_>) {
    members(config, places, problems);
    super::shards::check(config, places, problems);
    let Some(traffic) = &config.traffic else { return };
    addresses(&traffic.addresses, places, problems);
    super::networks::check(traffic, places, problems);
    super::ports::check(traffic, places, problems);
    super::ports::check_addresses(traffic, places, problems);
    // The file of a joined member may leave its connections to the cluster. Applied
    // as a whole, such a file would remove them all.
    let is_partial = config.cluster.join && !places.is_proposed && !places.is_replicated;
    if !(is_partial && traffic.connections.is_empty()) {
        connections(traffic, places, problems);
    }
    super::certificates::acceptance::check(traffic, places, problems);
    super::collisions::check(config, traffic, places, problems);
    targets(traffic, places, problems);
    super::nat::check(traffic, places, problems);
    super::routing::check::all(traffic, places, problems);
    super::services::check(traffic, places, problems);
    check_targets_listen(config, traffic, places, problems);
    member_targets(config, traffic, places, problems);
}

fn members(config: &Config, places: &Offsets, problems: &Problems<'_>) {
    let members = &config.cluster.members;
    unique(members.iter().map(|m| m.id), &places.members, "member id", problems);
    unique(members.iter().map(|m| m.address), &places.members, "member address", problems);
    let seconds = members.iter().zip(&places.members);
    let seconds = seconds.filter_map(|(member, offset)| Some((member.second_address?, *offset)));
    let (seconds, offsets): (Vec<_>, Vec<_>) = seconds.unzip();
    unique(seconds.iter(), &offsets, "second_address", problems);
    for (second, offset) in seconds.iter().zip(offsets) {
        if members.iter().any(|member| member.address.ip() == second.ip()) {
            let what = format!(
                "second_address {second} has the same IP address as the option address of a [[cluster.member]]"
            );
            let remedy = "give the redundant replication link its own address, in a separate \
            network";
            problems.add(offset, what, remedy);
        }
    }
    if config.own_address().is_none() {
        let what = format!("member {} is not in the list of members", config.member.id);
        let remedy = "add a [[cluster.member]] with this id, or correct member.id";
        problems.add(places.member_id, what, remedy);
    }
    // The list describes a whole cluster only in the file of a member that founds one. Even there
    // the cluster may have changed since, so nothing about the whole list is an error.
    let may_found = !config.cluster.join;
    if may_found && members.len() == 2 {
        let offset = places.members.first().copied().unwrap_or_default();
        let what = "the file lists two members, and a cluster of two has no automatic failover";
        let remedy = "unless the cluster has more members by now, add a third, which can be a \
            witness on a small machine";
        problems.warn(Check::MemberList, offset, what, remedy);
    }
    if config
        .own_entry()
        .is_some_and(|listed| (listed.role == Role::Witness) != config.is_witness())
    {
        let what = format!(
            "the role of member {} differs between [member] and its [[cluster.member]] entry",
            config.member.id
        );
        problems.add(places.member_id, what, "set the same role in both places");
    }
    if may_found && !members.is_empty() && members.iter().all(|member| member.role == Role::Witness)
    {
        let offset = places.members.first().copied().unwrap_or_default();
        let what = "every member in the file is a witness, and a witness cannot become the owner";
        let remedy = "in a new cluster, set role = \"full\" for at least one member";
        problems.warn(Check::MemberList, offset, what, remedy);
    }
}

fn addresses(addresses: &Addresses, places: &Offsets, problems: &Problems<'_>) {
    let at = places.addresses;
    let (is_on_link, has_inside) =
        (addresses.moved_by == MovedBy::Arp, !addresses.is_one_network());
    let is_known = addresses.common != super::machine::UNKNOWN_ADDRESS;
    if is_on_link && is_known && !addresses.outside_prefix.contains(&addresses.common) {
        let (network, remedy) = match places.is_network_of_machine {
            true => (
                "this machine's network",
                "set common in [addresses] to an unused address of that network, or move the machine back",
            ),
            false => ("outside_prefix", "correct the address or the prefix"),
        };
        let what = format!(
            "the common address {} is not within {network} {}",
            addresses.common, addresses.outside_prefix
        );
        problems.misfit(places, at, what, remedy);
    }
    if is_on_link && has_inside && !addresses.inside_prefix.contains(&addresses.inside) {
        let what = format!(
            "the inside address {} is not within inside_prefix {}",
            addresses.inside, addresses.inside_prefix
        );
        problems.add(at, what, "correct the address or the prefix");
    }
    if let (Some(own), Some(prefix)) = (addresses.ipv6, addresses.inside_prefix_v6)
        && !prefix.contains(own.inside.into())
    {
        let what = format!("inside_ipv6 {} is not within inside_prefix_ipv6", own.inside);
        problems.add(at, what, "correct the address or the prefix");
    }
    if has_inside && addresses.service.is_empty() && addresses.ipv6.is_none() {
        let remedy = "add an address, or remove the option to serve the common address";
        problems.add(at, "addresses.service is an empty list", remedy);
    }
    services(addresses, at, problems);
    super::mapped_ports::check(addresses, at, problems);
    if let Some(gateway) = addresses.inside_gateway.filter(|_| has_inside)
        && (!addresses.inside_prefix.contains(&gateway) || gateway == addresses.inside)
    {
        let what = format!(
            "inside_gateway {gateway} must be another address within {}",
            addresses.inside_prefix
        );
        let remedy = "use the address of the router on the inside network";
        problems.add(places.inside_gateway, what, remedy);
    }
    if let Some(gateway) = addresses.outside_gateway
        && (!is_router_of(addresses.outside_prefix, gateway) || gateway == addresses.common)
    {
        let what = format!(
            "outside_gateway {gateway} must be another address within {}",
            addresses.outside_prefix
        );
        problems.misfit(
            places,
            places.gateway,
            what,
            "use the address of the router on the outside network",
        );
    }
}

/// Checks that the service addresses are unique and differ from the cluster's inside addresses.
fn services(addresses: &Addresses, at: usize, problems: &Problems<'_>) {
    let all: Vec<IpAddr> = addresses.services().collect();
    unique(all.iter(), &vec![at; all.len()], "service address", problems);
    let inside =
        [Some(IpAddr::from(addresses.inside)), addresses.ipv6.map(|own| own.inside.into())];
    if let Some(address) = all.iter().find(|address| inside.contains(&Some(**address))) {
        let what = format!(
            "the service address {address} is also the cluster's own address on the inside network, which no target \
             can serve"
        );
        problems.add(at, what, "use a different address in service");
    }
}

fn connections(config: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    let at = &places.connections;
    unique(config.connections.iter().map(|c| c.name.as_str()), at, "connection name", problems);
    for (connection, offset) in config.connections.iter().zip(at) {
        for (list, name) in
            [(&connection.local_ts, "local_ts"), (&connection.remote_ts, "remote_ts")]
        {
            if list.is_empty() {
                let what = format!(
                    "connection {}: {name} is empty, so no traffic can pass",
                    quoted(&connection.name)
                );
                problems.add(*offset, what, "add at least one network");
            }
        }
    }
    // Peers can also connect to the machine's own address, and so reach the machine's servers.
    let reaches_machine = config.addresses.nat.machine_networks
        && config
            .outside
            .shared_interface()
            .is_some_and(|it| config.inside.shared_interface() == Some(it));
    let served =
        reaches_machine || config.service_addresses().contains(&config.addresses.common.into());
    for (connection, offset) in config.connections.iter().zip(at) {
        if connection.transport && !served {
            let what = format!(
                "connection {} uses transport mode, but no target serves the common address",
                quoted(&connection.name)
            );
            let remedy = "add the common address to addresses.service, set nat.machine_networks to reach a machine that shares its interface, or use mode = \"tunnel\"";
            problems.add(*offset, what, remedy);
        }
    }
    let names_v6 = |all: &[TrafficSelector]| {
        all.iter().any(|selector| matches!(selector.addresses, AddressRange::V6(..)))
    };
    for (connection, offset) in config.connections.iter().zip(at) {
        let wants_v6 = names_v6(&connection.local_ts) || names_v6(&connection.remote_ts);
        if wants_v6 && config.addresses.ipv6.is_none() && !config.addresses.rejects_ipv6 {
            let what = format!(
                "connection {} has IPv6 networks, but IPv6 is not configured inside the tunnels",
                quoted(&connection.name)
            );
            let remedy = "in [addresses], add an IPv6 address to service and set inside_ipv6, or set reject_ipv6";
            problems.add(*offset, what, remedy);
        }
    }
    pools(config, places, problems);
    for (connection, offset) in config.connections.iter().zip(at) {
        check_initiator_options(config, connection, *offset, problems);
        check_usable(connection, *offset, problems);
        super::local_maps::check(connection, *offset, problems);
    }
    metrics(config, places, problems);
    algorithms(config, places, problems);
    weak_algorithms(config, places, problems);
    super::access_rules::check(config, at, problems);
    super::prefix_maps::check(&config.connections, at, problems);
    super::peers::check(config, at, problems);
    super::user_domains::check(config, at, problems);
    // A proposed text may have digests, which differ between connections even for the same key.
    if !places.is_proposed {
        super::ppk::check(&config.connections, at, problems);
    }
    super::groups::check(config, at, problems);
    super::additional_vips::check(config, places.addresses, at, problems);
    if config.connections.is_empty() {
        let remedy = "add at least one connection";
        problems.add(0, "the configuration has no [[connection]], so no peer can connect", remedy);
    }
}

fn pools(config: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    let own = &config.addresses;
    let inside = own.inside_routers().chain([IpAddr::V4(own.inside)]);
    let inside_v6 = own.ipv6.map(|own| IpAddr::from(own.inside));
    let addresses = own.services().chain(inside).chain(inside_v6).chain(own.common_addresses());
    let mut used: BTreeMap<IpAddr, String> =
        addresses.map(|address| (address, "[addresses]".to_owned())).collect();
    for service in &config.services {
        for address in &service.addresses {
            used.entry(*address).or_insert_with(|| format!("service {}", quoted(&service.name)));
        }
    }
    let mut named = config.services.iter().flat_map(|it| &it.addresses);
    let has_separate_address =
        own.has_separate_service_address() || named.any(|it| !own.is_first_common(*it));
    // A gateway from `holdfast init` gets its targets before its first service.
    let has_service = own.services().next().is_some() || !config.services.is_empty();
    let mut checked = BTreeSet::new();
    for (connection, offset) in config.connections.iter().zip(&places.connections) {
        let Some(pool) = &connection.pool else { continue };
        let name = &connection.name;
        let used_in = |range: &AddressRange| {
            used.range(range.first()..).next().filter(|(address, _)| range.contains(**address))
        };
        if checked.insert(&pool.name)
            && let Some((taken, user)) = pool.ranges.iter().find_map(used_in)
        {
            let what =
                format!("pool {} contains {taken}, which is used in {user}", quoted(&pool.name));
            problems.add(*offset, what, "remove that address from the pool");
        }
        if has_service && !has_separate_address && !config.targets.is_empty() {
            let what = format!(
                "connection {}: phones and Windows clients cannot reach any service, because they send packets for the common address outside the tunnel",
                quoted(&name)
            );
            let remedy = "add an address other than the common address to addresses.service";
            // Other clients can use such a pool, so a running cluster is not degraded by it.
            problems.outside_status(|| {
                problems.fault(Check::ServiceUnreachable, *offset, what, remedy)
            });
        }
    }
}

/// Checks the options that the gateway needs to initiate a connection.
fn check_initiator_options(
    config: &Traffic,
    connection: &Connection,
    offset: usize,
    problems: &Problems<'_>,
) {
    let holdfast_ike::ConnectionOptions { name, remote_addresses, start, .. } = &*connection.ike;
    let problem = |what: String, remedy: &str| {
        problems.add(offset, format!("connection {} {what}", quoted(&name)), remedy);
    };
    if *start != Start::Never && remote_addresses.is_empty() {
        let what = format!("has start = \"{}\" but no remote_addresses", start.name());
        problem(what, "set remote_addresses to the peer's public address");
    }
    if remote_addresses.len() > REMOTE_ADDRESSES_MAX {
        let what = format!("has {} remote_addresses", remote_addresses.len());
        return problem(what, "list at most 16 addresses");
    }
    for address in remote_addresses.iter().filter_map(holdfast_ike::PeerAddress::ip) {
        let is_own = config.addresses.common_addresses().any(|own| own == address);
        if is_own || address.is_unspecified() || address.is_multicast() {
            let what =
                format!("has {address} in remote_addresses, which cannot be the address of a peer");
            let remedy = "use the peer's public unicast address";
            problem(what, remedy);
        } else if address.is_ipv6() && config.addresses.outside_ipv6.is_none() {
            let what =
                format!("has a peer at {address}, but the cluster has no IPv6 common address");
            problem(what, "set common_ipv6 in [addresses]");
        }
    }
    let pairs = connection.local_ts.len().saturating_mul(connection.remote_ts.len());
    if connection.per_subnet_pair && !connection.is_route_based() && pairs > SUBNET_PAIRS_MAX {
        let what = format!(
            "needs {pairs} Child SAs, one for each pair of a local_ts and a remote_ts network, \
             but a peer can have at most {SUBNET_PAIRS_MAX}"
        );
        problem(what, "combine subnets, or remove per_subnet_pair");
    }
}

/// Reports connection options that prevent every peer from getting a tunnel, or that admit the
/// wrong peer.
fn check_usable(connection: &Connection, offset: usize, problems: &Problems<'_>) {
    let holdfast_ike::ConnectionOptions { name, start, remote_auth, .. } = &*connection.ike;
    let fault = |what: &str, remedy: &str| {
        problems.connection_fault(
            Check::ConnectionUnusable,
            name,
            offset,
            format!("connection {} {what}", quoted(&name)),
            remedy,
        );
    };
    if name.len() > CONNECTION_NAME_BYTES_MAX {
        let what = format!(
            "connection {} has a name of more than {CONNECTION_NAME_BYTES_MAX} bytes",
            quoted(&name)
        );
        let remedy = "shorten the name, because otherwise the connection's SAs cannot be stored";
        problems.connection_fault(Check::ValueTooLong, name, offset, what, remedy);
    }
    if connection.ike_proposals.is_empty() || connection.esp_proposals.is_empty() {
        let remedy = "list at least one proposal, or remove the option to use the defaults";
        fault("has an empty list of proposals", remedy);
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
        let admission = &connection.admission;
        let is_open = admission.allowed_sources.is_empty() && admission.groups.is_empty();
        let scope =
            if is_open { "from any address" } else { "within its allowed_sources and groups" };
        // An import disables such a connection, and only enabling it needs consent.
        let is_exposed = is_open && !connection.disabled;
        let code = if is_exposed { Check::RemoteIdMissing } else { Check::IdentityOpen };
        let what = format!(
            "connection {} has remote_addresses but no remote_id: any certificate of its CAs is accepted as \
             this peer, {scope}",
            quoted(&name)
        );
        problems.warn(code, offset, what, "set remote_id to the name in the peer's certificate");
    }
}

/// Warns if a connection's `metric`, its priority among redundant tunnels, has no effect because no
/// connection to the same remote networks has a different metric.
fn metrics(config: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    fn group(it: &Connection) -> impl Ord {
        it.site().ok_or_else(|| (it.remote_networks(), &it.prefix_maps))
    }
    if config.connections.iter().all(|it| it.metric == 0) {
        return;
    }

    let mut metrics: BTreeMap<_, BTreeSet<u8>> = BTreeMap::new();
    for connection in &config.connections {
        metrics.entry(group(connection)).or_default().insert(connection.metric);
    }
    for (connection, offset) in config.connections.iter().zip(&places.connections) {
        let holdfast_ike::ConnectionOptions { name, metric, .. } = &*connection.ike;
        if *metric > 0 && metrics.get(&group(connection)).is_some_and(|all| all.len() == 1) {
            let what = format!(
                "connection {} has a metric (its priority among redundant tunnels), which has no effect \
                 because no connection with the same remote_ts has a different metric",
                quoted(&name)
            );
            let remedy = "give the primary and the backup connection the same remote_ts and different metrics, and the same map_remote if they have one";
            problems.warn(Check::OptionUnused, *offset, what, remedy);
        }
    }
}

/// Warns if connections differ in `ike_proposals`. IKE algorithms are negotiated before the peer is
/// identified, so the gateway cannot know which connection's list applies, unless a connection says
/// where its peers are.
fn algorithms(config: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    let connections = config.connections.iter().zip(&places.connections);
    let mut connections = connections.filter(|(it, _)| {
        it.admission.allowed_sources.is_empty()
            && it.remote_addresses.iter().all(|address| address.ip().is_none())
    });
    let Some((first, _)) = connections.next() else { return };
    let has_more = |one: &Connection, other: &Connection| {
        one.ike_proposals.iter().any(|it| !other.ike_proposals.contains(it))
    };
    let other = connections.find(|(other, _)| has_more(first, other) || has_more(other, first));
    if let Some((other, offset)) = other {
        let what = format!(
            "connections {} and {} differ in ike_proposals: the algorithms are negotiated before the peer is identified, so a peer may get algorithms that its connection forbids and be refused",
            quoted(&first.name),
            quoted(&other.name)
        );
        let remedy = "set the partner's remote_addresses or allowed_sources, or give both connections the same ike_proposals";
        problems.warn(Check::ProposalsDiffer, *offset, what, remedy);
    }
}

/// Warns of weak algorithms, which are supported only for legacy peers; see docs/peers.md.
fn weak_algorithms(config: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    for (connection, offset) in config.connections.iter().zip(&places.connections) {
        let ike: BTreeSet<_> = connection.ike_proposals.iter().flat_map(|it| it.weak()).collect();
        let esp: BTreeSet<_> = connection.esp_proposals.iter().flat_map(|it| it.weak()).collect();
        for (key, weak) in [("ike_proposals", ike), ("esp_proposals", esp)] {
            if weak.is_empty() {
                continue;
            }
            let words: Vec<&str> = weak.into_iter().collect();
            let what = format!(
                "connection {} allows weak algorithms in {key}: {}",
                quoted(&connection.name),
                words.join(", ")
            );
            let remedy = "remove these algorithms unless a peer supports nothing stronger";
            problems.warn(Check::AlgorithmWeak, *offset, what, remedy);
        }
    }
}

fn targets(config: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    let at = &places.targets;
    unique(config.targets.iter().map(|t| t.name.as_str()), at, "target name", problems);
    unique(config.targets.iter().map(|t| t.address), at, "target address", problems);
    for (target, offset) in config.targets.iter().zip(at) {
        let is_v6 = target.address.is_ipv6();
        let lacks_source = config.check_source().is_none() && !places.is_proposed;
        if target.check.is_some() && (is_v6 || lacks_source) {
            let what = format!(
                "target {} has a health check that this member cannot run",
                quoted(&target.name)
            );
            problems.add(
                *offset,
                what,
                if is_v6 {
                    "members check only IPv4 targets: remove the option check, run the holdfast-target agent on the \
                     target, and configure [health] in the agent's file"
                } else {
                    "health checks need a source address: set inside.address and inside.kernel"
                },
            );
        }
        if let Some(router) = target.behind {
            if target.delivery == Delivery::Clear {
                let what = format!(
                    "target {} is behind the router {router}, which cannot forward unencapsulated packets to it",
                    quoted(&target.name)
                );
                let remedy = "set delivery = \"gue\" and run holdfast-target on the target, or set delivery = \"nat\"";
                problems.misfit(places, *offset, what, remedy);
            }
        } else if !config.addresses.is_inside(target.address) {
            let (name, address) = (&target.name, target.address);
            let what = match config.addresses.inside_prefix_v6.filter(|_| is_v6) {
                Some(_) => {
                    format!("target {}: {address} is not within inside_prefix_ipv6", quoted(&name))
                }
                None => format!(
                    "target {}: {address} is not within inside_prefix {}",
                    quoted(&name),
                    config.addresses.inside_prefix
                ),
            };
            let remedy = "correct the address or, if the target is in another network, set inside_gateway (or inside_gateway_ipv6) to the router that leads there";
            problems.misfit(places, *offset, what, remedy);
        }
        let own = config.addresses.ipv6.map(|own| IpAddr::from(own.inside));
        if is_v6 && own.is_none() {
            let what = format!(
                "target {} has an IPv6 address, but the cluster has no IPv6 inside address",
                quoted(&target.name)
            );
            problems.add(*offset, what, "set inside_ipv6 in [addresses]");
        }
        if target.address == config.addresses.inside || Some(target.address) == own {
            let what = format!(
                "target {} has the same address as the cluster's inside address",
                quoted(&target.name)
            );
            problems.add(*offset, what, "use the target's own address");
        }
    }
    for (target, offset) in config.targets.iter().zip(at) {
        let marked = target.delivery == Delivery::Marked;
        if config.agent_listen_address.is_none() && (marked || target.follows_load) {
            let what = format!(
                "target {} uses GUE delivery or weight_by_load, which need the holdfast-target agent on the \
                 target, but this member does not listen for that agent",
                quoted(&target.name)
            );
            problems.add(*offset, what, "set listen in [targets]");
        }
    }
}

/// Checks that `targets.listen` does not clash with the port that this member uses for other
/// members.
fn check_targets_listen(
    config: &Config,
    traffic: &Traffic,
    places: &Offsets,
    problems: &Problems<'_>,
) {
    if let Some((listen, own)) = traffic.agent_listen_address.zip(config.own_entry()) {
        let clashes = |taken: SocketAddr| {
            taken.port() == listen.port() && (taken == listen || listen.ip().is_unspecified())
        };
        if listen != own.address && own.second_address.into_iter().chain([own.address]).any(clashes)
        {
            let what = "targets.listen uses a port on which this member listens for other members";
            problems.fault(Check::PortInUse, places.agent_listen, what, "use another port");
        }
    }
    if traffic.agent_listen_address.is_some()
        && traffic.agent_listen_address == config.own_address()
    {
        let what =
            "targets.listen is the address and port on which this member listens for other members";
        problems.add(places.agent_listen, what, "use another port");
    }
}

/// Checks the configuration of backend servers that run on a cluster member's own host.
fn member_targets(config: &Config, traffic: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    let mut own = false;
    for (target, offset) in traffic.targets.iter().zip(&places.targets) {
        let Some(member) = target.member else { continue };
        if !config.cluster.join && !config.cluster.members.iter().any(|peer| peer.id == member.0) {
            let what = format!(
                "target {} has member = {}, but the file lists no member {}",
                quoted(&target.name),
                member.0,
                member.0
            );
            problems.warn(
                Check::MemberList,
                *offset,
                what,
                "check the ID with `holdfast cluster status`",
            );
        }
        if target.delivery != Delivery::Marked {
            let what = format!(
                "target {} runs on a member's host, which requires GUE delivery",
                quoted(&target.name)
            );
            problems.add(*offset, what, "set delivery = \"gue\"");
        }
        own |= member.0 == config.member.id;
    }
    if own != traffic.local.is_some() {
        let (what, remedy) = if own {
            (
                "a target runs on this member's host, but the section [local] is missing",
                "add [local], and set its option device to the network device through which this member reaches the \
                 target",
            )
        } else {
            (
                "the file has a [local] section, but no target runs on this member's host",
                "set member in that [[target]], or remove [local]",
            )
        };
        problems.add(places.local, what, remedy);
    }
}

/// Reports a configuration error at each value that duplicates an earlier value.
pub(super) fn unique<T: Ord + Display>(
    values: impl Iterator<Item = T>,
    places: &[usize],
    name: &str,
    problems: &Problems<'_>,
) {
    let mut seen = BTreeSet::new();
    for (value, offset) in values.zip(places) {
        if seen.contains(&value) {
            let remedy = format!("make each {name} unique");
            problems.add(*offset, format!("{name} {value} is used twice"), remedy);
        }
        seen.insert(value);
    }
}
