//! Parses and checks source NAT: `[nat]`, `source_nat` and NAT delivery to targets.

use super::check::unique;
use super::pool::bounded_list;
use super::prefix_maps::is_unicast;
use super::read::{Problems, Section, parsed, text};
use super::sections::{ADDRESS, Offsets};
use super::{Addresses, Check, Traffic};
use holdfast_api::quoted;
use holdfast_ipsec::AddressRange;
use holdfast_member::{Connection, Delivery, NatConfig, ServiceConfig, SourceNat};
use holdfast_options::daemon::nat as options;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use toml::de::DeValue;

/// The maximum number of NAT addresses. A new owner announces all of them at once.
const ADDRESSES_MAX: usize = 32;
/// The lowest port in `host_ports`. Lower ports belong to the machine's servers.
const HOST_PORT_MIN: u16 = 1_024;
/// The fewest ports in `host_ports`, which hold at least one aligned block.
const HOST_PORTS_MIN: usize = 128;

impl Addresses {
    /// Returns the addresses to which peers are translated, or none if each owner uses its own.
    #[must_use]
    pub fn nat_addresses(&self) -> &[Ipv4Addr] {
        match self.moved_by {
            crate::MovedBy::Probe => &self.nat.addresses,
            _ => self.nat.addresses_or(&self.inside),
        }
    }
}

pub(super) fn read(s: Section<'_, '_>, places: &mut Offsets) -> NatConfig {
    places.nat = s.offset();
    let addresses = s.get(options::ADDRESSES, addresses).value;
    let addresses = addresses.into_iter().map(|it| places.machine.follow(it)).collect();
    let host_ports = s.declared(options::HOST_PORTS, host_ports);
    let host_ports = host_ports.map_or(NatConfig::default().host_ports, |at| at.value);
    let machine_networks = s.flag(options::MACHINE_NETWORKS);
    s.finish();
    NatConfig { addresses, machine_networks, host_ports }
}

fn addresses(value: &DeValue<'_>) -> Result<Vec<Ipv4Addr>, String> {
    let all = bounded_list(ADDRESSES_MAX, parsed::<Ipv4Addr>(ADDRESS))(value)?;
    if let Some(address) = all.iter().find(|it| !is_unicast(AddressRange::V4(**it, **it))) {
        return Err(format!("{address} is not an address that a host can have"));
    }
    if all.is_empty() {
        return Err("must not be an empty list; add an address, or remove the option".to_owned());
    }
    Ok(all)
}

fn host_ports(value: &DeValue<'_>) -> Result<RangeInclusive<u16>, String> {
    let text = text(value)?;
    let port = |text: &str| text.trim().parse::<u16>().ok();
    let range = text.split_once('-').and_then(|(first, last)| Some(port(first)?..=port(last)?));
    range.filter(|it| *it.start() >= HOST_PORT_MIN && it.len() >= HOST_PORTS_MIN).ok_or_else(|| {
        format!("{} is not a range of at least {HOST_PORTS_MIN} ports from {HOST_PORT_MIN} up, such as \"61000-65535\"", quoted(&text))
    })
}

pub(super) fn source_nat(value: &DeValue<'_>) -> Result<SourceNat, String> {
    match value.as_bool() {
        Some(true) => Ok(SourceNat::Any),
        Some(false) => Ok(SourceNat::Off),
        None if value.as_array().is_some() => {
            let mut all = addresses(value)?;
            all.sort_unstable();
            Ok(SourceNat::Only(all))
        }
        None => Err("must be true or false, or a list of NAT addresses".to_owned()),
    }
}

pub(super) fn check(traffic: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    let listed = &traffic.addresses.nat.addresses;
    unique(listed.iter(), &vec![places.nat; listed.len()], "NAT address", problems);
    for address in listed.iter().filter(|it| **it != traffic.addresses.inside) {
        if let Some(whose) = other_use(traffic, *address) {
            let what = format!("the NAT address {address} is also {whose}");
            problems.add(places.nat, what, "use the inside address, or an unused address");
        }
    }
    for (connection, offset) in traffic.connections.iter().zip(&places.connections) {
        if connection.source_nat.is_on() {
            check_connection(&traffic.addresses, connection, *offset, problems);
        }
    }
    for (target, offset) in traffic.targets.iter().zip(&places.targets) {
        if target.delivery != Delivery::Nat {
            continue;
        }
        let is_backend = |it: &&ServiceConfig| it.backends.iter().any(|it| it.target == target.id);
        let services = || traffic.services.iter().filter(is_backend);
        if target.behind.is_some()
            && target.check.is_none()
            && services().all(|it| it.check.is_none())
        {
            let what = format!(
                "target {} is behind a router and has no health check, so it gets flows even while it is down",
                quoted(&target.name)
            );
            problems.warn(Check::TargetUnchecked, *offset, what, "set check, such as \"tcp:80\"");
        }
        let serves_v6 = target.in_default_service && traffic.addresses.ipv6.is_some()
            || services().any(|it| it.addresses.iter().any(IpAddr::is_ipv6));
        if target.address.is_ipv6() || serves_v6 {
            let what = format!(
                "target {} has or serves an IPv6 address, but NAT delivery supports only IPv4",
                quoted(&target.name)
            );
            let remedy = "use the target's IPv4 address in a [[service]] without IPv6 addresses, or choose another delivery";
            problems.add(*offset, what, remedy);
        }
    }
}

/// Describes a use of `address` that rules it out as a NAT address.
fn other_use(traffic: &Traffic, address: Ipv4Addr) -> Option<&'static str> {
    let Traffic { addresses: own, outside, inside, .. } = traffic;
    let routers = [own.inside_gateway, own.outside_gateway, inside.gateway, outside.gateway];
    // Only the address of a shared interface has ports that are set aside for NAT.
    let is_hosts = inside.shared_interface().is_some() && inside.address == Some(address);
    let is_members = [inside.address, outside.address].contains(&Some(address)) && !is_hosts;
    let uses = [
        (own.common_addresses().any(|it| it == address), "a common address"),
        (traffic.service_addresses().contains(&address.into()), "a service address"),
        (traffic.targets.iter().any(|it| it.address == address), "the address of a target"),
        (traffic.radius.iter().any(|it| it.access.ip() == address), "a RADIUS server"),
        (routers.contains(&Some(address)), "the address of a router"),
        (is_members, "this member's own address"),
    ];
    uses.into_iter().find_map(|(is_used, whose)| is_used.then_some(whose))
}

fn check_connection(own: &Addresses, connection: &Connection, offset: usize, to: &Problems<'_>) {
    let about = |what: &str| format!("connection {}: source_nat {what}", quoted(&connection.name));
    if let SourceNat::Only(listed) = &connection.source_nat
        && let Some(address) = listed.iter().find(|it| !own.nat_addresses().contains(it))
    {
        let what = about(&format!("lists {address}, which is not a NAT address"));
        to.add(offset, what, "add it to addresses in [nat], or set source_nat = true");
    }
    if connection.transport {
        let remedy = "remove source_nat, or use mode = \"tunnel\"";
        to.add(offset, about("cannot be combined with transport mode"), remedy);
    }
    if !connection.local_maps.many_to_one().is_empty() {
        let remedy = "remove one of them: with source_nat only the peer opens flows, and with a many-to-one mapping only inside hosts do";
        to.add(offset, about("cannot be combined with a many-to-one map_local"), remedy);
    }
    if !own.inside_hosts && own.inside_gateway.is_none() {
        let remedy = "set inside_hosts or inside_gateway in [addresses]; for targets, set delivery = \"nat\"";
        to.warn(
            Check::OptionUnused,
            offset,
            about("has no effect, because peers can reach only services"),
            remedy,
        );
    }
}
