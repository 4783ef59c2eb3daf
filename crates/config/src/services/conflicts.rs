//! Checks that named services agree with each other, with the targets and with `[addresses]`.

use crate::Check;
use crate::Traffic;
use crate::check::unique;
use crate::protocols::name_of;
use crate::read::Problems;
use crate::sections::Offsets;
use holdfast_api::quoted;
use holdfast_cluster::TargetId;
use holdfast_member::{Delivery, ServiceConfig, TargetConfig};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Reports a configuration error for each conflict of a named load-balanced service with another
/// service, the targets or `[addresses]`.
pub(crate) fn check(config: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    let names = config.services.iter().map(|it| it.name.as_str());
    unique(names, &places.services, "service name", problems);
    let targets: BTreeMap<TargetId, &TargetConfig> =
        config.targets.iter().map(|it| (it.id, it)).collect();
    let lacks_source = config.check_source().is_none() && !places.is_proposed;
    for (service, offset) in config.services.iter().zip(&places.services) {
        let problem = |what: String, remedy: &str| {
            problems.add(*offset, format!("service {} {what}", quoted(&service.name)), remedy);
        };
        check_addresses(config, service, &problem);
        check_mapped_ports(config, service, &problem);
        if service.check.is_none() {
            continue;
        }
        let mut own = service.backends.iter().filter_map(|it| targets.get(&it.target));
        if let Some(target) = own.find(|it| it.address.is_ipv6()) {
            let what = format!(
                "has a health check, but its target {} is an IPv6 host",
                quoted(&target.name)
            );
            problem(
                what,
                "members check only IPv4 targets: use the target's IPv4 address, or remove check",
            );
        } else if lacks_source {
            let remedy =
                "health checks need a source address: set inside.address and inside.kernel";
            problem("has a health check that this member cannot run".into(), remedy);
        }
    }
    check_overlaps(&config.services, &targets, &places.services, problems);
    check_ids(config, places, problems);
    super::direct::check(config, &targets, places, problems);
    let listed: BTreeSet<TargetId> =
        config.services.iter().flat_map(|it| &it.backends).map(|it| it.target).collect();
    for (target, offset) in config.targets.iter().zip(&places.targets) {
        if !target.in_default_service && !listed.contains(&target.id) {
            let what =
                format!("target {} is in no service, so it gets no traffic", quoted(&target.name));
            problems.warn(
                Check::TargetUnused,
                *offset,
                what,
                "list it in a [[service]], or remove default_service",
            );
        }
    }
}

fn check_addresses(config: &Traffic, service: &ServiceConfig, problem: &impl Fn(String, &str)) {
    for address in &service.addresses {
        let is_broadcast = matches!(address, IpAddr::V4(it) if it.is_broadcast());
        if address.is_unspecified()
            || address.is_multicast()
            || address.is_loopback()
            || is_broadcast
        {
            let what = format!("has the address {address}, which peers cannot connect to");
            problem(what, "use a unicast address, or remove addresses to use addresses.service");
        } else if address.is_ipv6() && config.addresses.ipv6.is_none() {
            let what =
                format!("has the address {address}, but IPv6 is not configured inside the tunnels");
            problem(what, "in [addresses], set inside_ipv6 and add an IPv6 address to service");
        }
    }
}

/// Checks that a service uses no port that `mapped_ports` translates at one of its addresses.
fn check_mapped_ports(config: &Traffic, service: &ServiceConfig, problem: &impl Fn(String, &str)) {
    let uses = |port: u16| {
        service.target_port == Some(port)
            || service.ports.iter().any(|(first, last)| (*first..=*last).contains(&port))
    };
    let mut mappings = config.addresses.mapped_ports.iter();
    if let Some(mapped) = mappings.find(|it| {
        (uses(it.port) || uses(it.served))
            && it.service.is_none_or(|address| service.addresses.contains(&address))
    }) {
        let what = format!(
            "uses a port of the mapping {} -> {} in addresses.mapped_ports",
            mapped.port, mapped.served
        );
        let remedy =
            "replace the mapping with target_port in a service, or restrict it to another address";
        problem(what, remedy);
    }
}

/// A range of ports that a load-balanced service uses at one address. The derived order puts the
/// uses that can conflict next to each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PortUse {
    address: IpAddr,
    /// The IP protocol for which a load-balanced service uses the ports, or `None` for all. A
    /// service that names protocols or ports takes precedence over one that does not, so the two do
    /// not conflict.
    protocol: Option<u8>,
    ports: Option<(u16, u16)>,
    is_target_port: bool,
    service: usize,
}

fn uses_of(index: usize, service: &ServiceConfig) -> Vec<PortUse> {
    fn or_all<T: Copy>(list: &[T]) -> impl Iterator<Item = Option<T>> {
        list.iter().copied().map(Some).chain(list.is_empty().then_some(None))
    }
    let mut uses = Vec::new();
    for address in service.addresses.iter().copied() {
        for protocol in or_all(&service.protocols) {
            let own = or_all(&service.ports).map(|ports| (ports, false));
            let translated = service.target_port.map(|port| (Some((port, port)), true));
            uses.extend(own.chain(translated).map(|(ports, is_target_port)| PortUse {
                address,
                protocol,
                ports,
                is_target_port,
                service: index,
            }));
        }
    }
    uses
}

/// Reports services that match the same packets with the same precedence. A target port counts as a
/// port of its service, because replies are translated back by their address and port alone. Only
/// services with NAT delivery can share it, because each of their flows has its own mapping.
fn check_overlaps(
    services: &[ServiceConfig],
    targets: &BTreeMap<TargetId, &TargetConfig>,
    places: &[usize],
    problems: &Problems<'_>,
) {
    let mut uses: Vec<PortUse> =
        services.iter().enumerate().flat_map(|(index, it)| uses_of(index, it)).collect();
    uses.sort_unstable();

    let has_only_nat = |it: &PortUse| {
        let backends = services.get(it.service).into_iter().flat_map(|it| &it.backends);
        backends.filter_map(|it| targets.get(&it.target)).all(|it| it.delivery == Delivery::Nat)
    };
    let traffic = |it: &PortUse| (it.address, it.protocol, it.ports);
    uses.dedup_by(|next, first| {
        next.is_target_port
            && traffic(next) == traffic(first)
            && has_only_nat(next)
            && has_only_nat(first)
    });

    let class = |it: &PortUse| (it.address, it.protocol, it.ports.is_some());
    let last = |it: &PortUse| it.ports.map(|(_, last)| last);
    let mut reported = BTreeSet::new();
    for group in uses.chunk_by(|a, b| class(a) == class(b)) {
        let mut furthest: Option<&PortUse> = None;
        for next in group {
            let first = next.ports.map(|(first, _)| first);
            if let Some(before) = furthest.filter(|before| first <= last(before))
                && let later = before.service.max(next.service)
                && reported.insert(later)
                && let (Some(one), Some(other), Some(offset)) = (
                    services.get(later),
                    services.get(before.service.min(next.service)),
                    places.get(later),
                )
            {
                let traffic = match (next.protocol.map(name_of), first) {
                    (Some(protocol), Some(port)) => format!("{protocol} port {port}"),
                    (Some(protocol), None) => format!("all {protocol} traffic"),
                    (None, _) => "all traffic".to_owned(),
                };
                let both = format!("services {} and {}", quoted(&other.name), quoted(&one.name));
                if before.is_target_port || next.is_target_port {
                    let what = format!(
                        "{both} both use {traffic} at {}, at least one of them as its target_port, \
                         so their replies cannot be told apart",
                        next.address
                    );
                    let remedy = if before.ports == next.ports {
                        "give all their targets delivery = \"nat\", or use another target_port or another address"
                    } else {
                        "use another target_port or another address"
                    };
                    problems.add(*offset, what, remedy);
                } else {
                    let what = format!("{both} both match {traffic} at {}", next.address);
                    problems.add(
                        *offset,
                        what,
                        "give them different addresses, protocols or ports",
                    );
                }
            }
            furthest = furthest.filter(|before| last(before) >= last(next)).or(Some(next));
        }
    }
}

/// Reports names whose hashes collide, because those hashes are the IDs by which flows and the
/// draining state refer to targets.
fn check_ids(config: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    let mut services = BTreeMap::new();
    let mut backends: BTreeMap<TargetId, &str> =
        config.targets.iter().map(|it| (it.id, super::DEFAULT_SERVICE)).collect();
    for (service, offset) in config.services.iter().zip(&places.services) {
        let name = service.name.as_str();
        let mut other = services.insert(service.id, name);
        for backend in &service.backends {
            other = other.or(backends.insert(backend.id, name));
        }
        // A name that is used twice has its own error.
        if let Some(other) = other.filter(|other| *other != name) {
            let what = format!(
                "an internal ID of service {}, which is a hash of its name, collides with \
                 one of service {}",
                quoted(&name),
                quoted(&other)
            );
            problems.add(*offset, what, "rename the service");
        }
    }
}
