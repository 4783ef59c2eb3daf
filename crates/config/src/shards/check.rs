//! Checks that the shards do not compete for addresses, ports, devices or CPUs, and use no feature
//! that needs a single owner.

use super::{LocalShard, PORT_STEP, Shards, address_of, pools, socket_of};
use crate::check::unique;
use crate::read::Problems;
use crate::sections::{Offsets, SOCKET_BYTES_MAX};
use crate::{Check, Config, Port, Traffic};
use holdfast_api::quoted;
use holdfast_dpdk_types::Device;
use holdfast_member::Delivery;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// Checks the configuration of the whole system, before one shard's part is selected.
pub(crate) fn check(config: &Config, places: &Offsets, problems: &Problems<'_>) {
    let (count, entries) = (config.shard_count, &config.local_shards);
    unique(entries.iter().map(|it| it.number), &places.local_shards, "shard number", problems);
    // A running daemon still has the entries that it started with, and must accept new shards.
    for shard in (1..count)
        .filter(|shard| !places.is_proposed && entries.iter().all(|it| it.number != *shard))
    {
        let (what, remedy) = missing_entry(shard);
        problems
            .outside_status(|| problems.fault(Check::ShardMismatch, places.shards, what, remedy));
    }
    if count > 1 {
        derived_sockets(config, places, problems);
    }
    let Some(traffic) = &config.traffic else { return };
    if config.shard >= count {
        let what = format!("the configuration has no shard {}", config.shard);
        problems.add(
            places.shards,
            what,
            "add the shard's addresses to [shards], or stop its daemons",
        );
    }
    if let Some(shards) = &traffic.addresses.shards {
        addresses(traffic, shards, places.shards, problems);
    }
    resources(traffic, entries, places, problems);
    pools::check(traffic, places, problems);
    if count > 1 {
        unsupported(traffic, places, problems);
        peer_addresses(traffic, places, problems);
    }
}

pub(super) fn missing_entry(shard: u8) -> (String, &'static str) {
    let remedy = "add the entry, because every machine runs a daemon for every shard";
    (format!("this member's file has no [[shard]] with number = {shard}"), remedy)
}

fn derived_sockets(config: &Config, places: &Offsets, problems: &Problems<'_>) {
    let count = config.shard_count;
    let check_ports = |option: &str, bases: BTreeMap<SocketAddr, usize>| {
        let mut used = BTreeSet::new();
        for (base, offset) in bases {
            if let Some(shard) =
                (0..count).find(|shard| address_of(base, *shard).is_none_or(|it| !used.insert(it)))
            {
                let what = format!(
                    "{option} {} gives shard {shard} a port that is too high or already used",
                    base.port()
                );
                problems.add(
                    offset,
                    what,
                    format!("choose another port; each further shard adds {PORT_STEP} to it"),
                );
            }
        }
    };
    let members = config.cluster.members.iter().zip(&places.members);
    let members = members
        .flat_map(|(it, at)| it.second_address.into_iter().chain([it.address]).map(|it| (it, *at)));
    check_ports("the cluster port", members.collect());
    let ports = config.traffic.iter().flat_map(|it| &it.radius).filter_map(|it| it.disconnect_port);
    check_ports(
        "disconnect_port",
        ports.map(|it| ((Ipv4Addr::UNSPECIFIED, it).into(), places.shards)).collect(),
    );
    let socket = socket_of(&config.member.socket, count - 1);
    if socket.as_os_str().len() > SOCKET_BYTES_MAX {
        let what =
            format!("the socket path {} has more than {SOCKET_BYTES_MAX} bytes", socket.display());
        problems.add(places.member_id, what, "shorten member.socket");
    }
}

fn addresses(traffic: &Traffic, shards: &Shards, at: usize, problems: &Problems<'_>) {
    fn any<T: Copy + Into<IpAddr>>(list: &[T]) -> Vec<IpAddr> {
        list.iter().map(|address| (*address).into()).collect()
    }
    let (all, count) = (&traffic.addresses, shards.outside.len());
    let is_outside = |address: IpAddr| match address {
        IpAddr::V4(address) => all.outside_prefix.contains(&address),
        IpAddr::V6(_) => all.outside_ipv6.is_some_and(|it| it.prefix.contains(address)),
    };
    for (option, list, counterpart, base) in [
        ("outside", any(&shards.outside), "common", Some(IpAddr::V4(all.common))),
        ("inside", any(&shards.inside), "inside", Some(all.inside.into())),
        (
            "outside_ipv6",
            any(&shards.outside_v6),
            "common_ipv6",
            all.outside_ipv6.map(|it| it.common.into()),
        ),
        ("inside_ipv6", any(&shards.inside_v6), "inside_ipv6", all.ipv6.map(|it| it.inside.into())),
    ] {
        let problem = |what: String, remedy: &str| {
            problems.add(at, format!("shards.{option} {what}"), remedy)
        };
        let Some(base) = base else {
            if !list.is_empty() {
                problem(
                    format!("is set, but addresses.{counterpart} is not"),
                    "set both options or neither",
                );
            }
            continue;
        };
        let is_inside = option == counterpart;
        let is_on_link =
            |address| if is_inside { all.is_inside(address) } else { is_outside(address) };
        if list.len() != count {
            let what = format!(
                "needs one address for each shard, but has {} instead of {count}",
                list.len()
            );
            problem(what, "list as many addresses as in shards.outside");
        } else if is_inside && list.first() != Some(&base) {
            problem(
                format!("does not begin with addresses.{counterpart}"),
                &format!("list {base} first, for shard 0"),
            );
        } else if let Some(address) = list.into_iter().find(|it| !is_on_link(*it)) {
            problem(
                format!("has {address}, which is not within the network of {base}"),
                "correct the address, or the prefix in [addresses]",
            );
        }
    }
    if all.virtual_router.is_some_and(|id| id.checked_add(all.shard_count() - 1).is_none()) {
        let what = "virtual_router_id would exceed 255 in the last shard";
        problems.add(
            at,
            what,
            "lower addresses.virtual_router_id; each shard adds its number to it",
        );
    }
}

fn resources(traffic: &Traffic, entries: &[LocalShard], places: &Offsets, problems: &Problems<'_>) {
    let Traffic { outside, inside, dpdk, addresses, .. } = traffic;
    let workers = usize::from(outside.queues);
    let names = |devices: &[String], cpus: &[usize]| {
        let mut names: BTreeSet<_> =
            cpus.iter().take(workers).map(|it| format!("CPU {it}")).collect();
        for device in devices.iter().filter_map(|it| it.parse::<Device>().ok()) {
            names.extend(device.nics().map(|it| format!("the NIC {it}")));
            names.extend(device.interface().map(|it| format!("the interface {it}")));
        }
        names
    };
    let first = [&[outside.device.clone(), inside.device.clone()], &dpdk.devices[..]].concat();
    let mut users: BTreeMap<_, _> =
        names(&first, &dpdk.cpus).into_iter().map(|it| (it, 0)).collect();
    for (entry, offset) in entries.iter().zip(&places.local_shards) {
        let problem = |what: &str, remedy: &str| {
            problems.add(*offset, format!("shard {} {what}", entry.number), remedy)
        };
        for name in names(&entry.devices, &entry.cpus) {
            if let Some(other) = users.insert(name.clone(), entry.number) {
                let remedy = "give each shard its own CPUs and its own NICs, virtual functions or interfaces";
                problem(&format!("uses {name}, which shard {other} also uses"), remedy);
            }
        }
        if let [one, other] = &entry.devices[..]
            && Port::new(one, 1).shares_device_with(&Port::new(other, 1))
            && (outside.vlan == inside.vlan || outside.mtu != inside.mtu)
        {
            let remedy =
                "use two devices, or give [outside] and [inside] different VLANs and the same mtu";
            problem("has the same outside_device and inside_device", remedy);
        }
        if (1..workers).contains(&entry.cpus.len()) {
            problem(
                &format!("lists too few CPUs for {workers} workers"),
                "list one CPU for each worker, or remove cpus",
            );
        }
        for (address, prefix) in
            entry.addresses.iter().zip([addresses.outside_prefix, addresses.inside_prefix])
        {
            if let Some(address) = address.filter(|it| !prefix.contains(it)) {
                problem(
                    &format!("has the address {address}, which is not within {prefix}"),
                    "choose an address in that network",
                );
            }
        }
    }
}

fn unsupported(traffic: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    let refuse = |is_used: bool, offset: usize, feature: &str| {
        if is_used {
            problems.add(
                offset,
                format!("{feature} cannot be used with more than one shard"),
                "remove that setting, or use one shard",
            );
        }
    };
    let Traffic { outside, inside, .. } = traffic;
    let has_agents = traffic.agent_listen_address.is_some() && !places.is_proposed;
    refuse(has_agents, places.agent_listen, "[targets] (holdfast-target agents)");
    refuse(traffic.addresses.is_one_network(), places.addresses, "one network for both sides");
    refuse(
        traffic.addresses.moved_by == crate::MovedBy::Hook,
        places.addresses,
        "moved_by = \"hook\"",
    );
    refuse(traffic.local.is_some(), places.local, "[local]");
    let is_shared = outside.shared_interface().or(inside.shared_interface()).is_some();
    refuse(is_shared, places.inside_device, "an interface that is shared with the kernel");
    refuse(!places.has_inside, places.inside_device, "one port for both sides");
    refuse(outside.kernel.is_some(), places.shards, "outside.kernel");
    refuse(outside.network.is_some(), places.shards, "outside.network");
    refuse(inside.kernel.is_some(), places.inside_device, "inside.kernel");
    refuse(!traffic.addresses.additional_vips.is_empty(), places.addresses, "further_common");
    refuse(traffic.addresses.nat != holdfast_member::NatConfig::default(), places.nat, "[nat]");
    refuse(traffic.bgp.is_some(), places.bgp.unwrap_or_default(), "[bgp]");
    for (connection, offset) in traffic.connections.iter().zip(&places.connections) {
        refuse(connection.source_nat.is_on(), *offset, "source_nat");
        refuse(!connection.local_maps.is_empty(), *offset, "map_local");
        refuse(connection.is_route_based(), *offset, "a route-based connection (routing)");
        for option in connection.forwarding.in_use() {
            refuse(true, *offset, option.name);
        }
    }
    for (target, offset) in traffic.targets.iter().zip(&places.targets) {
        let name = &target.name;
        refuse(
            target.delivery == Delivery::Marked,
            *offset,
            &format!("target {}: GUE delivery", quoted(&name)),
        );
        refuse(
            target.delivery == Delivery::Nat,
            *offset,
            &format!("target {}: NAT delivery", quoted(&name)),
        );
        refuse(target.follows_load, *offset, &format!("target {}: weight_by_load", quoted(&name)));
        refuse(
            target.check.is_some(),
            *offset,
            &format!("target {}: a health check", quoted(&name)),
        );
    }
    for (service, offset) in traffic.services.iter().zip(&places.services) {
        let policy = service.policy;
        for (is_used, feature) in [
            (service.check.is_some(), "a health check"),
            (policy.fail_open.is_some(), "fail_open"),
            (policy.min_healthy.is_some(), "min_healthy"),
            (policy.reset_on_failure, "reset_on_failure"),
            (policy.avoid_silent_targets == Some(true), "avoid_silent_targets"),
            (service.direct.is_some(), "direct_from"),
        ] {
            refuse(is_used, *offset, &format!("service {}: {feature}", quoted(&service.name)));
        }
    }
}

/// Checks that a peer's outer address leads to one shard, because nothing else about the peer is
/// known when its shard is chosen.
fn peer_addresses(traffic: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    let mut first = BTreeMap::new();
    let mut from_anywhere = BTreeMap::new();
    for (connection, offset) in traffic.connections.iter().zip(&places.connections) {
        let (Some(shard), name) = (pools::shard_of(connection), &connection.name) else { continue };
        if let Some(other) = connection
            .common
            .and_then(|it| traffic.addresses.shard_at(it))
            .filter(|it| *it != shard)
        {
            let what = format!(
                "connection {} is in shard {shard}, but common is the address of shard {other}",
                quoted(&name)
            );
            problems.add(*offset, what, format!("set shard = {other}"));
        }
        if connection.remote_addresses.is_empty() {
            let common = connection.common.filter(|it| traffic.addresses.shard_at(*it).is_some());
            let (other_shard, other) = *from_anywhere.entry(common).or_insert((shard, name));
            if other_shard != shard {
                let what = format!(
                    "connections {} and {} accept peers from any address in different shards, but such peers reach only one shard",
                    quoted(&other),
                    quoted(&name)
                );
                problems.fault(Check::ShardMismatch, *offset, what, "set remote_addresses, or set common to the outside address of the connection's shard");
            }
        }
        for address in &connection.remote_addresses {
            let (other_shard, other) = *first.entry(address.to_string()).or_insert((shard, name));
            if other_shard != shard {
                let what = format!(
                    "connections {} and {} both have {address} in remote_addresses, but are in different shards",
                    quoted(&other),
                    quoted(&name)
                );
                problems.add(*offset, what, "give both connections the same shard");
            }
        }
    }
}
