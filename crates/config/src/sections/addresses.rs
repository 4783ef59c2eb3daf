//! Parses `[addresses]`.

use super::{ADDRESS, ANY_ADDRESS, Offsets};
use crate::additional_vips::{ADDITIONAL_VIP_SYNTAX, AdditionalVip};
use crate::machine::{OutsideNetwork, UNKNOWN_ADDRESS};
use crate::mapped_ports::mapped_port;
use crate::pool::bounded_list;
use crate::prefix::network_v4;
use crate::prefix_maps::is_unicast;
use crate::read::{At, Section, flag, list, parsed, text};
use crate::{Addresses, check};
use holdfast_datapath::{AddressesV6, OutsideV6, Prefix};
use holdfast_ipsec::AddressRange;
use holdfast_options::daemon::MACHINE;
use holdfast_options::daemon::addresses as options;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The maximum number of hosts in `path_test_hosts`. Each is pinged from every NAT address.
const TEST_HOSTS_MAX: usize = 8;

fn test_host(value: &toml::de::DeValue<'_>) -> Result<IpAddr, String> {
    let host = parsed::<IpAddr>(ANY_ADDRESS)(value)?;
    let is_host = match host {
        IpAddr::V4(it) => is_unicast(AddressRange::V4(it, it)) && !it.is_link_local(),
        IpAddr::V6(it) => is_unicast(AddressRange::V6(it, it)) && !it.is_unicast_link_local(),
    };
    is_host.then_some(host).ok_or_else(|| format!("{host} is not an address that peers can reach"))
}

pub(super) fn addresses(s: Section<'_, '_>, places: &mut Offsets) -> Option<Addresses> {
    places.addresses = s.offset();
    let common = common(&s, places);
    let inside = s.optional(options::INSIDE, parsed::<Ipv4Addr>(ADDRESS));
    let moved_by = s.keyword(options::MOVED_BY, crate::networks::MOVERS).value;
    let is_one_network = !s.has(options::INSIDE);
    for option in [options::INSIDE, options::COMMON_IPV6] {
        if moved_by == crate::MovedBy::Probe && s.has(option) {
            let what = format!("addresses.{option} cannot be combined with moved_by = \"probe\"");
            s.problems().add(
                s.offset(),
                what,
                "remove the option, or move the addresses with a hook",
            );
        }
    }
    let service = s.optional(options::SERVICE, list(parsed::<IpAddr>(ANY_ADDRESS)));
    let inside_ipv6 =
        s.optional(options::INSIDE_IPV6, parsed::<Ipv6Addr>("an IPv6 address such as fd00::100"));
    let outside = outside_network(&s, is_one_network, places);
    let outside_ipv6 = outside_v6(&s);
    let additional_vips =
        s.get(options::FURTHER_COMMON, list(parsed::<AdditionalVip>(ADDITIONAL_VIP_SYNTAX))).value;
    let mapped_ports = s.get(options::MAPPED_PORTS, list(|it| mapped_port(&text(it)?))).value;
    let inside_prefix = if is_one_network {
        for option in
            [options::INSIDE_PREFIX, options::INSIDE_GATEWAY].into_iter().filter(|it| s.has(it))
        {
            let what = format!("addresses.{option} is set, but addresses.inside is not");
            let remedy = "set inside, or remove the option to use one network for both sides";
            s.problems().add(s.offset(), what, remedy);
        }
        let _refused = s.optional(options::INSIDE_PREFIX, network_v4);
        outside.map(|it| it.prefix)
    } else {
        s.required(options::INSIDE_PREFIX, network_v4).map(|at| at.value)
    };
    let inside_prefix_v6 = s.optional(options::INSIDE_PREFIX_IPV6, crate::prefix::network_v6);
    let inside_gateway = s.optional(options::INSIDE_GATEWAY, parsed::<Ipv4Addr>(ADDRESS));
    let inside_prefix_v6 = inside_prefix_v6.map(|at| at.value);
    let inside_gateway_v6 = inside_gateway_v6(&s, inside_ipv6.as_ref(), inside_prefix_v6);
    let has_router = inside_gateway.is_some() || inside_gateway_v6.is_some();
    let inside_hosts = s.or(options::INSIDE_HOSTS, is_one_network || has_router, flag).value;
    let virtual_router = s.optional_number(options::VIRTUAL_ROUTER_ID);
    let probes = holdfast_member::Probes {
        conflicts: s.flag(options::CONFLICT_PROBES),
        paths: s.flag(options::PATH_TESTS),
        port: s.number(options::PROBE_PORT).value,
        hosts: s.get(options::PATH_TEST_HOSTS, bounded_list(TEST_HOSTS_MAX, test_host)).value,
    };
    let services = service.as_ref().map_or(0, |at| at.value.len());
    check::counts(services, additional_vips.len(), mapped_ports.len(), s.offset(), s.problems());
    let (service, service_ipv6) = by_version(service.map(|at| at.value));
    let ipv6 = addresses_v6(&s, inside_ipv6, &service_ipv6);
    let rejects_ipv6 = s.flag(options::REJECT_IPV6) && ipv6.is_none();
    s.finish();
    places.inside_gateway = inside_gateway.as_ref().map_or(places.addresses, |at| at.offset);
    let (common, outside) = (common?, outside?);
    let inside_gateway =
        if is_one_network { outside.router } else { inside_gateway.map(|at| at.value) };
    let inside = if is_one_network { common } else { inside?.value };
    Some(Addresses {
        common,
        inside,
        moved_by,
        service: service
            .unwrap_or_else(|| if inside == common { Vec::new() } else { vec![common] }),
        ipv6,
        additional_services_v6: service_ipv6.into_iter().skip(1).collect(),
        outside_prefix: outside.prefix,
        outside_gateway: outside.router,
        follows_router: outside.follows_router,
        rejects_ipv6,
        outside_ipv6,
        additional_vips,
        mapped_ports,
        inside_prefix: inside_prefix?,
        nat: holdfast_member::NatConfig::default(),
        probes,
        inside_prefix_v6,
        inside_gateway,
        inside_gateway_v6,
        inside_hosts,
        virtual_router: virtual_router.map(|at| at.value),
        shards: None,
    })
}

fn common(s: &Section<'_, '_>, places: &mut Offsets) -> Option<Ipv4Addr> {
    let common = s.required(options::COMMON, |value| {
        places.is_common_of_machine = value.as_str() == Some(MACHINE);
        match places.machine.outside() {
            None if places.is_proposed && places.is_common_of_machine => Ok(UNKNOWN_ADDRESS),
            outside => places.machine.address(outside, value),
        }
    });
    common.map(|at| at.value)
}

/// Reads the outside network and its router. With one network, the machine can supply both.
fn outside_network(
    s: &Section<'_, '_>,
    is_one_network: bool,
    places: &mut Offsets,
) -> Option<OutsideNetwork> {
    let router = s.optional(options::OUTSIDE_GATEWAY, parsed::<Ipv4Addr>(ADDRESS));
    places.gateway = router.as_ref().map_or(places.addresses, |at| at.offset);
    let router = router.map(|at| at.value);
    if is_one_network && (places.machine.outside().is_some() || places.is_proposed) {
        let prefix = s.optional(options::OUTSIDE_PREFIX, network_v4);
        let prefix = prefix.map(|at| at.value);
        let network = places.machine.network(prefix, router);
        places.is_network_of_machine = prefix != Some(network.prefix);
        return Some(network);
    }
    let prefix = s.required(options::OUTSIDE_PREFIX, network_v4)?.value;
    Some(OutsideNetwork { prefix, router, follows_router: false })
}

/// Splits configured IP addresses by IP version. The IPv4 list is `None` if `addresses` is `None`.
fn by_version(addresses: Option<Vec<IpAddr>>) -> (Option<Vec<Ipv4Addr>>, Vec<Ipv6Addr>) {
    let (mut v4, mut v6) = (Vec::new(), Vec::new());
    let is_given = addresses.is_some();
    for address in addresses.into_iter().flatten() {
        match address {
            IpAddr::V4(address) => v4.push(address),
            IpAddr::V6(address) => v6.push(address),
        }
    }
    (is_given.then_some(v4), v6)
}

/// Returns the addresses for IPv6 inside tunnels, which needs both a service address and an inside
/// address as the next hop for replies.
fn addresses_v6(
    s: &Section<'_, '_>,
    inside: Option<At<Ipv6Addr>>,
    service: &[Ipv6Addr],
) -> Option<AddressesV6> {
    let problem = |what, remedy| s.problems().add(s.offset(), what, remedy);
    match (inside, service) {
        (None, []) => {}
        (Some(inside), &[service, ..]) => {
            return Some(AddressesV6 { inside: inside.value, service });
        }
        (Some(_), []) => problem(
            "inside_ipv6 is set, but service has no IPv6 address",
            "add the targets' IPv6 service address to the option service in [addresses]",
        ),
        (None, [..]) => problem(
            "service has an IPv6 address, but inside_ipv6 is not set",
            "set inside_ipv6, which the targets use as the next hop for IPv6 replies",
        ),
    }
    None
}

/// Reads the IPv6 router of the inside network `prefix`, in which the cluster has the address `own`.
fn inside_gateway_v6(
    s: &Section<'_, '_>,
    own: Option<&At<Ipv6Addr>>,
    prefix: Option<Prefix>,
) -> Option<Ipv6Addr> {
    let address = parsed::<Ipv6Addr>("an IPv6 address such as fe80::1");
    let at = s.optional(options::INSIDE_GATEWAY_IPV6, address)?;
    let router = at.value;
    match own.zip(prefix) {
        None => s.problems().add(
            at.offset,
            "inside_gateway_ipv6 requires inside_ipv6 and inside_prefix_ipv6",
            "set both options, or remove inside_gateway_ipv6",
        ),
        Some((own, prefix)) if !is_router_v6(router, own.value, prefix) => s.problems().add(
            at.offset,
            format!("inside_gateway_ipv6 {router} must be another address on the inside network"),
            "use the router's address in inside_prefix_ipv6, or its link-local address (fe80::/10)",
        ),
        Some(_) => {}
    }
    Some(router)
}

/// Returns whether `router` can be the router of `own` in `prefix`. IPv6 routers are usually identified
/// by their link-local address.
fn is_router_v6(router: Ipv6Addr, own: Ipv6Addr, prefix: Prefix) -> bool {
    router != own && (router.is_unicast_link_local() || prefix.contains(router.into()))
}

/// Reads the IPv6 common address (cluster VIP) from the configuration, with its required network
/// and its optional gateway.
fn outside_v6(s: &Section<'_, '_>) -> Option<OutsideV6> {
    let address = || parsed::<Ipv6Addr>("an IPv6 address such as 2001:db8::100");
    let common = s.optional(options::COMMON_IPV6, address());
    let prefix = s.optional(options::OUTSIDE_PREFIX_IPV6, crate::prefix::network_v6);
    let gateway = s.optional(options::OUTSIDE_GATEWAY_IPV6, address());
    let problem = |offset, what: String, remedy| s.problems().add(offset, what, remedy);
    let (common, prefix) = match (common, prefix, &gateway) {
        (Some(common), Some(prefix), _) => (common, prefix),
        (Some(common), None, _) => {
            let what = "common_ipv6 is set, but outside_prefix_ipv6 is not".to_owned();
            problem(common.offset, what, "set outside_prefix_ipv6 to the network of that address");
            return None;
        }
        (None, None, None) => return None,
        (None, prefix, gateway) => {
            let offset = prefix.map(|at| at.offset).or(gateway.as_ref().map(|at| at.offset));
            let what = "outside_prefix_ipv6 or outside_gateway_ipv6 is set, but common_ipv6 is not"
                .to_owned();
            problem(
                offset.unwrap_or_else(|| s.offset()),
                what,
                "set common_ipv6 to the IPv6 address that peers connect to",
            );
            return None;
        }
    };
    if !prefix.value.contains(common.value.into()) {
        let what = format!("common_ipv6 {} is not within outside_prefix_ipv6", common.value);
        problem(common.offset, what, "correct the address or the prefix");
    }
    if let Some(gateway) = &gateway
        && !is_router_v6(gateway.value, common.value, prefix.value)
    {
        let what = format!(
            "outside_gateway_ipv6 {} must be another address on the outside network",
            gateway.value
        );
        let remedy = "use the router's address in outside_prefix_ipv6, or its link-local address (fe80::/10)";
        problem(gateway.offset, what, remedy);
    }
    let gateway = gateway.map(|at| at.value);
    Some(OutsideV6 { common: common.value, prefix: prefix.value, gateway })
}
