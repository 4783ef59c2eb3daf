//! Finds pools and traffic selectors that collide with the cluster's hosts and networks, or with
//! each other.

use super::overlaps::{Index, overlapping};
use super::read::Problems;
use super::sections::Offsets;
use super::{Check, Config, Prefix, Traffic};
use holdfast_api::quoted;
use holdfast_ike::AddressPool;
use holdfast_ipsec::AddressRange;
use holdfast_member::{Connection, ServiceConfig};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The longest prefix length at which a traffic selector counts as a catch-all for any peer:
/// `0.0.0.0/0`, its two halves, and `2000::/3`.
const CATCH_ALL_LENGTH_MAX: u8 = 3;

/// The labels, in configuration messages, of hosts that do not belong to the cluster and may
/// therefore also be IPsec peers.
const OUTSIDE_GATEWAY: &str = "the outside gateway";
const RADIUS_SERVER: &str = "a RADIUS server";

/// The labels, in configuration messages, of the cluster's addresses that a load-balanced service
/// may also use.
const COMMON_ADDRESS: &str = "a common address";
const SERVICE_ADDRESS: &str = "a service address";
/// The label of an address in `direct_nat`, which several services may share.
const DIRECT_NAT_ADDRESS: &str = "a NAT address for direct clients";

/// The hosts and networks that the configuration names, each with its description. Address pools
/// and traffic selectors are checked for collisions with them.
struct LocalAddresses {
    hosts: BTreeMap<IpAddr, String>,
    inside: Vec<AddressRange>,
    outside: Vec<AddressRange>,
}

/// Checks that the address pools in use and the traffic selectors of all connections do not collide
/// with the cluster's own hosts and networks.
pub(super) fn check(config: &Config, traffic: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    let mut own = LocalAddresses::of(config, traffic, places);
    own.add_shards(config, traffic, places, problems);
    let pools = traffic.connections.iter().filter_map(|connection| connection.pool.as_deref());
    let pools: BTreeMap<&str, &AddressPool> = pools.map(|it| (it.name.as_str(), it)).collect();
    let placed = |(name, pool)| (pool, places.pools.get::<str>(name).copied().unwrap_or_default());
    let pools: Vec<(&AddressPool, usize)> = pools.into_iter().map(placed).collect();
    for (pool, offset) in &pools {
        own.check_pool(pool, *offset, problems);
    }
    check_pool_overlaps(&pools, problems);
    for (service, offset) in traffic.services.iter().zip(&places.services) {
        own.check_service(service, *offset, problems);
    }
    let services = traffic.service_addresses();
    for (connection, offset) in traffic.connections.iter().zip(&places.connections) {
        if connection.pool.is_none() {
            own.check_remote_ts(connection, *offset, problems);
            own.check_mapped_prefixes(connection, *offset, problems);
        }
        check_local_ts(traffic, &services, connection, *offset, problems);
    }
}

impl LocalAddresses {
    fn of(config: &Config, traffic: &Traffic, places: &Offsets) -> Self {
        let addresses = &traffic.addresses;
        let mut hosts = BTreeMap::new();
        let mut add = |address: Option<IpAddr>, what: &str| {
            if let Some(address) = address {
                hosts.entry(address).or_insert_with(|| what.to_owned());
            }
        };
        addresses.common_addresses().for_each(|it| add(Some(it), COMMON_ADDRESS));
        addresses.services().for_each(|it| add(Some(it), SERVICE_ADDRESS));
        add(Some(addresses.inside.into()), "the inside address");
        add(addresses.ipv6.map(|it| it.inside.into()), "the inside address");
        addresses.inside_routers().for_each(|it| add(Some(it), "the inside gateway"));
        for target in &traffic.targets {
            add(Some(target.address), &format!("target {}", quoted(&target.name)));
        }
        let mut outside = vec![range_of(addresses.outside_prefix)];
        outside.extend(traffic.outside.network.map(range_of));
        add(traffic.outside.gateway.map(IpAddr::from), OUTSIDE_GATEWAY);
        for (prefix, gateway) in addresses.outside_networks() {
            outside.push(range_of_network(prefix));
            add(gateway, OUTSIDE_GATEWAY);
        }
        for port in [&traffic.outside, &traffic.inside] {
            add(port.address.map(IpAddr::from), "this member's own address");
            add(port.address_ipv6.map(IpAddr::from), "this member's own address");
        }
        // A stale entry must not make a member reject the cluster's settings. Each member checks
        // them against its own entry.
        let is_checked = |id| !places.is_replicated || id == config.member.id;
        for member in config.cluster.members.iter().filter(|member| is_checked(member.id)) {
            let what = format!("member {}", member.id);
            add(Some(member.address.ip()), &what);
            add(member.second_address.map(|it| it.ip()), &what);
        }
        add(traffic.agent_listen_address.map(|it| it.ip()), "the address in targets.listen");
        traffic.radius.iter().for_each(|it| add(Some(it.access.ip()), RADIUS_SERVER));
        addresses.nat.addresses.iter().for_each(|it| add(Some((*it).into()), "a NAT address"));
        // These come last, so that an address that is also another host's keeps that description.
        let named = traffic.services.iter().flat_map(|it| &it.addresses);
        named.for_each(|it| add(Some(*it), SERVICE_ADDRESS));
        let direct = traffic.services.iter().filter_map(|it| it.direct.as_ref());
        direct.for_each(|it| add(it.nat.map(IpAddr::from), DIRECT_NAT_ADDRESS));
        let mut inside = vec![range_of(addresses.inside_prefix)];
        inside.extend(addresses.inside_prefix_v6.map(range_of_network));
        Self { hosts, inside, outside }
    }

    /// Adds the addresses in `[shards]` and `[[shard]]`, and reports those that are already used.
    fn add_shards(
        &mut self,
        config: &Config,
        traffic: &Traffic,
        places: &Offsets,
        problems: &Problems<'_>,
    ) {
        let mut add = |address: IpAddr, shard: u8, offset: usize| {
            if let Some(whose) = self.hosts.insert(address, format!("an address of shard {shard}"))
            {
                let what = format!("the address {address} of shard {shard} is also {whose}");
                problems.add(offset, what, "choose an unused address");
            }
        };
        let all = &traffic.addresses;
        let is_inside = |address: &IpAddr| {
            *address == all.inside || all.ipv6.is_some_and(|it| *address == it.inside)
        };
        for shard in 0..config.shard_count() {
            let moving = all.shards.iter().flat_map(|shards| shards.addresses_of(shard));
            moving
                .filter(|it| shard > 0 || !is_inside(it))
                .for_each(|it| add(it, shard, places.shards));
        }
        for (entry, offset) in config.local_shards.iter().zip(&places.local_shards) {
            entry
                .addresses
                .into_iter()
                .flatten()
                .for_each(|it| add(it.into(), entry.number, *offset));
        }
    }

    /// Returns the configuration's hosts in an address range, each with its description.
    fn hosts_in(&self, range: AddressRange) -> impl Iterator<Item = (&IpAddr, &String)> {
        self.hosts.range(range.first()..).take_while(move |(host, _)| range.contains(**host))
    }

    /// Returns the name ("inside" or "outside") and the address range of a cluster network that
    /// overlaps `range`.
    fn overlapping_network(&self, range: &AddressRange) -> Option<(&'static str, AddressRange)> {
        let inside = self.inside.iter().map(|network| ("inside", *network));
        let mut all = inside.chain(self.outside.iter().map(|network| ("outside", *network)));
        all.find(|(_, network)| !is_catch_all(network) && network.intersect(range).is_some())
    }

    fn check_pool(&self, pool: &AddressPool, offset: usize, problems: &Problems<'_>) {
        let name = &pool.name;
        let is_unreserved = |address: IpAddr| !pool.reserved.iter().any(|it| it.contains(address));
        let mut dns = pool.dns.iter().filter(|dns| is_unreserved(**dns));
        let dns = dns.find(|dns| pool.ranges.iter().any(|it| it.contains(**dns)));
        let exposed: BTreeMap<IpAddr, &String> =
            self.hosts.iter().filter(|it| is_unreserved(*it.0)).map(|it| (*it.0, it.1)).collect();
        let leased = pool.ranges.iter().find_map(|range| {
            let (host, whose) = exposed.range(range.first()..).next()?;
            range.contains(*host).then_some((host, *whose))
        });
        // A fixed address is given out even if it is reserved.
        let fixed = || pool.fixed.iter().find_map(|(_, it)| self.hosts.get_key_value(it));
        let remedy = "remove that address from the pool, or a peer may be assigned it";
        if let Some((host, whose)) = leased.or_else(fixed) {
            let what = format!("pool {} contains {host}, which is {whose}", quoted(&name));
            problems.fault(Check::PoolHasHost, offset, what, remedy);
        } else if let Some(dns) = dns.filter(|dns| pool.fixed.iter().all(|(_, it)| it != *dns)) {
            let what =
                format!("pool {} contains {dns}, which is its own DNS server", quoted(&name));
            problems.fault(Check::PoolHasHost, offset, what, remedy);
        } else if let Some((side, network)) = addresses_of(pool)
            .filter_map(|range| self.overlapping_network(&range))
            .find(|(side, _)| *side == "outside" || pool.on_link.is_empty())
        {
            // Members answer ARP for peers only on the inside network, and only without shards.
            let what =
                format!("pool {} has addresses of the {side} network {network}", quoted(&name));
            let remedy = "this works only if no host on that network uses these addresses, and a route or a proxy ARP router sends their traffic to the inside address";
            problems.warn(Check::LocalOverlap, offset, what, remedy);
        }
    }

    fn check_service(&self, service: &ServiceConfig, offset: usize, problems: &Problems<'_>) {
        let mut hosts = service.addresses.iter().filter_map(|it| self.hosts.get_key_value(it));
        if let Some((host, whose)) =
            hosts.find(|(_, whose)| ![COMMON_ADDRESS, SERVICE_ADDRESS].contains(&whose.as_str()))
        {
            let what = format!(
                "service {} has the address {host}, which is {whose}",
                quoted(&service.name)
            );
            problems.add(offset, what, "give the service an address that no host uses as its own");
        }

        let nat = service.direct.as_ref().and_then(|it| it.nat);
        if let Some((host, whose)) = nat.and_then(|it| self.hosts.get_key_value(&IpAddr::V4(it)))
            && whose != DIRECT_NAT_ADDRESS
        {
            let what = format!(
                "service {} has {host} as direct_nat, which is {whose}",
                quoted(&service.name)
            );
            let remedy =
                "choose an unused address, so that servers can tell direct clients from peers";
            problems.add(offset, what, remedy);
        }
    }

    fn check_mapped_prefixes(&self, connection: &Connection, offset: usize, to: &Problems<'_>) {
        for range in connection.prefix_maps.iter().map(|map| map.mapped) {
            let collision = match (self.overlapping_network(&range), self.hosts_in(range).next()) {
                (Some((side, network)), _) => format!("overlaps the {side} network {network}"),
                (None, Some((host, whose))) => format!("contains {host}, which is {whose}"),
                (None, None) => continue,
            };
            let name = &connection.name;
            let what =
                format!("connection {}: the mapped prefix {range} {collision}", quoted(&name));
            to.add(offset, what, "map to a prefix that this site does not use");
        }
    }

    fn check_remote_ts(&self, connection: &Connection, offset: usize, problems: &Problems<'_>) {
        let name = &connection.name;
        // In transport mode the selectors are the outer addresses of peers, which may be our
        // neighbours.
        let is_expected = |range: &AddressRange| {
            is_catch_all(range)
                || connection.transport && self.outside.iter().any(|it| it.covers(range))
        };
        let remote_ts = connection.mapped_remote_ts();
        let ranges = remote_ts.iter().map(|selector| selector.addresses);
        let mut ranges = ranges.filter(|range| !is_expected(range));
        // The inside network and the services are cut out of a wider route.
        let is_cut = |range: &AddressRange| {
            connection.is_route_based()
                && range.span() > 0
                && !self.inside.iter().any(|it| it.covers(range))
        };
        let with_hosts = ranges.clone().filter_map(|range| {
            let is_spared = |(host, whose): &(&IpAddr, &String)| {
                *whose == SERVICE_ADDRESS || self.inside.iter().any(|it| it.contains(**host))
            };
            Some((range, self.hosts_in(range).find(|it| !is_cut(&range) || !is_spared(it))?))
        });
        // A wide range only permits such addresses. A narrow one says that the peer has them.
        let is_certain = |range: &AddressRange, whose: &str| match range.span() {
            0 => ![OUTSIDE_GATEWAY, RADIUS_SERVER].contains(&whose),
            _ => self.inside.iter().any(|network| network.covers(range)),
        };
        if let Some((range, (host, whose))) =
            with_hosts.min_by_key(|(range, (_, whose))| !is_certain(range, whose))
        {
            let what = format!(
                "connection {}: remote_ts {range} contains {host}, which is {whose}",
                quoted(&name)
            );
            if is_certain(&range, whose) {
                let remedy = "replies cannot reach a peer that uses addresses of this site: renumber one side, or correct remote_ts";
                problems.connection_fault(Check::RemoteHasHost, name, offset, what, remedy);
            } else if range.span() == 0 {
                let remedy = "remove that address from remote_ts, unless the host with that address is the peer itself or is \
                 reached through the peer's tunnel";
                problems.warn(Check::RemoteHasHost, offset, what, remedy);
            } else {
                let remedy =
                    "a peer could claim that address: narrow remote_ts to the peer's networks";
                problems.warn(Check::RemoteHasHost, offset, what, remedy);
            }
        } else if let Some((range, (side, network))) = ranges.find_map(|range| {
            // A single address outside is a neighbour that tunnels its own address.
            let is_unusual = |(side, _): &(&str, _)| {
                if *side == "inside" { !is_cut(&range) } else { range.span() > 0 }
            };
            Some((range, self.overlapping_network(&range).filter(is_unusual)?))
        }) {
            let what = format!(
                "connection {}: remote_ts {range} overlaps the {side} network {network}",
                quoted(&name)
            );
            let remedy = "this works only if no host on that network uses these addresses, and a route or a proxy ARP router sends their traffic to the inside address";
            problems.warn(Check::LocalOverlap, offset, what, remedy);
        }
    }
}

fn check_pool_overlaps(pools: &[(&AddressPool, usize)], problems: &Problems<'_>) {
    let ranges = pools.iter().enumerate();
    let ranges =
        ranges.flat_map(|(index, (pool, _))| addresses_of(pool).map(move |it| (it, index)));
    let ranges: Vec<_> = ranges.collect();
    let overlaps = overlapping(ranges.clone());
    if overlaps.is_empty() {
        return;
    }
    let all = Index::new(ranges);
    for (index, (pool, offset)) in pools.iter().enumerate() {
        let describe = |shared: AddressRange, other: usize| {
            let other = pools.get(other).map_or("", |(other, _)| other.name.as_str());
            format!("pool {} overlaps pool {} in {shared}", quoted(&pool.name), quoted(&other))
        };
        let fixed = pool.fixed.iter().map(|(_, address)| AddressRange::only(*address));
        // A reserved range may reach beyond its pool, where it has no effect.
        let reserved = pool.reserved.iter().filter(|it| all.shared((**it, index)).is_some());
        let reserved =
            reserved.flat_map(|part| pool.ranges.iter().filter_map(move |it| it.intersect(part)));
        if let Some((shared, other)) = fixed.chain(reserved).find_map(|it| all.shared((it, index)))
        {
            let what = format!(
                "{}, where the first pool has fixed or reserved addresses",
                describe(shared, other)
            );
            let remedy = "change the second pool so that it excludes those fixed or reserved addresses, or use one pool for \
                 both connections";
            problems.fault(Check::PoolsOverlap, *offset, what, remedy);
        } else if let Some((range, (other_range, other))) = overlaps.get(&index) {
            // All pools have one table of leases, so no address is leased twice.
            let what = describe(range.intersect(other_range).unwrap_or(*range), *other);
            let remedy = "these addresses belong to the pool with the narrower range, or to both if the ranges are equally \
                 wide";
            problems.warn(Check::PoolsOverlap, *offset, what, remedy);
        }
    }
}

/// Checks that `local_ts` shares an IP version with the peers and contains a reachable destination.
fn check_local_ts(
    traffic: &Traffic,
    services: &BTreeSet<IpAddr>,
    connection: &Connection,
    offset: usize,
    to: &Problems<'_>,
) {
    let holdfast_ike::ConnectionOptions { name, local_ts, remote_ts, .. } = &*connection.ike;
    let has_version =
        |is_v6| [local_ts, remote_ts].map(|it| it.iter().any(|it| it.is_v6() == is_v6));
    let addresses = &traffic.addresses;
    let is_delivered = |range: AddressRange| {
        services.range(range.first()..).next().is_some_and(|service| range.contains(*service))
            || addresses.inside_hosts
                && (range.first().is_ipv6()
                    || range.intersect(&range_of(addresses.inside_prefix)).is_some())
    };
    if has_version(false).contains(&false) && has_version(true).contains(&false) {
        let what = format!(
            "connection {}: local_ts and the peers' addresses have no IP version in common",
            quoted(&name)
        );
        let remedy = "no Child SA can be negotiated: use IPv4 on both sides, or IPv6 on both sides";
        to.connection_fault(Check::ConnectionUnusable, name, offset, what, remedy);
    } else if addresses.inside_routers().next().is_none()
        && !connection.forwarding.forward_to_peers
        && !connection.inside_ts().iter().any(|selector| is_delivered(selector.addresses))
    {
        let what = format!(
            "connection {}: local_ts contains no address to which packets are delivered, so peers can reach \
             neither a service nor an inside host",
            quoted(&name)
        );
        let remedy = "add a service address to local_ts, or set inside_hosts or inside_gateway in [addresses]";
        to.warn(Check::NothingReachable, offset, what, remedy);
    }
}

pub(super) fn addresses_of(pool: &AddressPool) -> impl Iterator<Item = AddressRange> {
    let fixed = pool.fixed.iter().map(|(_, address)| AddressRange::only(*address));
    pool.ranges.iter().copied().chain(fixed)
}

pub(super) fn is_catch_all(range: &AddressRange) -> bool {
    range.prefix_length().is_some_and(|length| length <= CATCH_ALL_LENGTH_MAX)
}

pub(super) fn range_of(prefix: Prefix) -> AddressRange {
    AddressRange::V4(prefix.network(), prefix.broadcast())
}

pub(super) fn range_of_network(network: holdfast_datapath::Prefix) -> AddressRange {
    AddressRange::prefix(network.address, network.length)
}
