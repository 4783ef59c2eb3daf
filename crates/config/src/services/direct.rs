//! Parses and checks the options with which a service admits clients outside tunnels.

use super::LIST_MAX;
use crate::collisions::range_of_network;
use crate::pool::bounded_list;
use crate::prefix::network;
use crate::prefix_maps::is_unicast;
use crate::read::{Problems, Section, parsed, text};
use crate::sections::{ADDRESS, Offsets};
use crate::{Check, MovedBy, Traffic};
use holdfast_api::quoted;
use holdfast_cluster::TargetId;
use holdfast_datapath::Prefix;
use holdfast_ipsec::AddressRange;
use holdfast_member::limits::DIRECT_ADDRESSES_MAX;
use holdfast_member::{Delivery, DirectConfig, ServiceConfig, TargetConfig};
use holdfast_options::daemon::service as options;
use holdfast_packet::ipv4::PROTOCOL_TCP;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use toml::de::DeValue;

/// The maximum number of NAT addresses for direct clients. Each needs a mapping for every port.
const NAT_ADDRESSES_MAX: usize = 8;
/// The shortest prefix whose clients may use NAT. Forged SYNs from these addresses take NAT ports.
const NAT_PREFIX_LENGTH_MIN: u8 = 8;
/// The lowest port to which a peer's flow is translated on a floating address.
const PEER_NAT_PORT_MIN: u16 = 1_024;
/// The TCP ports that the gateway uses at its inside address, for BGP and for path tests.
const INSIDE_PORTS: [u16; 2] = [179, 500];

/// Reads `direct_from` and `direct_nat`. Returns `None` for a service that only peers can reach.
pub(super) fn read(s: &Section<'_, '_>) -> Option<DirectConfig> {
    let from = s.get(options::DIRECT_FROM, bounded_list(LIST_MAX, prefix)).value;
    let nat = s.optional(options::DIRECT_NAT, nat_address);
    if nat.is_none() && s.has(options::DIRECT_NAT) {
        // The invalid address has its error, and must not also be reported as missing.
        return None;
    }
    if !from.is_empty() {
        return Some(DirectConfig { from, nat: nat.map(|at| at.value) });
    }

    if let Some(nat) = nat {
        let what = "direct_nat has no effect without direct_from";
        let remedy = "list the clients' prefixes in direct_from, or remove direct_nat";
        s.problems().warn(Check::OptionUnused, nat.offset, what, remedy);
    }
    None
}

fn prefix(value: &DeValue<'_>) -> Result<Prefix, String> {
    let prefix = network(&text(value)?)?;
    Ok(Prefix { address: prefix.addr(), length: prefix.prefix_len() })
}

fn nat_address(value: &DeValue<'_>) -> Result<Ipv4Addr, String> {
    let address = parsed::<Ipv4Addr>(ADDRESS)(value)?;
    let is_host = is_unicast(AddressRange::V4(address, address));
    is_host
        .then_some(address)
        .ok_or_else(|| format!("{address} is not an address that a host can have"))
}

/// Reports the direct clients that the cluster cannot serve, or cannot keep serving after a failover.
pub(super) fn check(
    traffic: &Traffic,
    targets: &BTreeMap<TargetId, &TargetConfig>,
    places: &Offsets,
    problems: &Problems<'_>,
) {
    let (mut addresses, mut nat_addresses) = (BTreeSet::new(), BTreeSet::new());
    let mut last_offset = 0;
    for (service, &offset) in traffic.services.iter().zip(&places.services) {
        let Some(direct) = &service.direct else { continue };
        addresses.extend(service.addresses.iter().copied());
        addresses.extend(direct.nat.map(IpAddr::from));
        nat_addresses.extend(direct.nat);
        last_offset = offset;

        let checker = Checker { traffic, service, direct, offset, places, problems };
        if traffic.addresses.moved_by == MovedBy::Probe {
            checker.refuse(
                "has direct_from, but with moved_by = \"probe\", the cloud's load balancer would \
                 not move the clients' connections to a new owner",
                "remove direct_from, and balance these clients with the cloud's load balancer",
            );
            continue;
        }

        checker.check_ports();
        checker.check_addresses();

        let own = service.backends.iter().filter_map(|it| targets.get(&it.target).copied());
        let (translated, returning): (Vec<_>, Vec<_>) =
            own.partition(|it| it.delivery == Delivery::Nat);
        checker.check_nat(translated.first().copied());
        checker.check_direct_return(&returning);
    }

    for (count, most, what, remedy) in [
        (
            addresses.len(),
            DIRECT_ADDRESSES_MAX,
            "service and NAT addresses",
            "run several services on different ports of one address",
        ),
        (
            nat_addresses.len(),
            NAT_ADDRESSES_MAX,
            "NAT addresses",
            "give several services the same direct_nat",
        ),
    ] {
        if count > most {
            let what = format!(
                "the services with direct_from have {count} different {what}, but at most {most} are allowed"
            );
            problems.add(last_offset, what, remedy);
        }
    }
}

/// The checks of one service that admits direct clients.
struct Checker<'a, 't> {
    traffic: &'a Traffic,
    service: &'a ServiceConfig,
    direct: &'a DirectConfig,
    offset: usize,
    places: &'a Offsets,
    problems: &'a Problems<'t>,
}

impl Checker<'_, '_> {
    fn about(&self, what: &str) -> String {
        format!("service {} {what}", quoted(&self.service.name))
    }

    fn refuse(&self, what: &str, remedy: &str) {
        self.problems.add(self.offset, self.about(what), remedy);
    }

    fn warn_unused(&self, what: &str, remedy: &str) {
        self.problems.warn(Check::OptionUnused, self.offset, self.about(what), remedy);
    }

    fn check_ports(&self) {
        let ServiceConfig { protocols, ports, .. } = self.service;
        if !protocols.is_empty() && !protocols.contains(&PROTOCOL_TCP) {
            self.refuse(
                "has direct_from, but direct clients can use only TCP, because a forged source \
                 would turn other protocols into a reflector",
                "add tcp to protocols, or remove direct_from",
            );
        } else if ports.is_empty() {
            // Two services with ports never overlap, so removing one opens nothing in another.
            self.refuse(
                "has direct_from, but no ports, so direct clients would reach every port of its targets",
                "list the ports that the service offers",
            );
        }
    }

    fn check_addresses(&self) {
        let nat = self.direct.nat.map(IpAddr::from);
        for address in self.service.addresses.iter().copied().chain(nat) {
            self.check_failover(address);
        }

        let own = &self.traffic.addresses;
        if self.service.addresses.contains(&own.inside.into()) {
            self.check_inside_ports();
        }

        let is_served = |prefix: &&Prefix| {
            self.service.addresses.iter().any(|it| it.is_ipv6() == prefix.address.is_ipv6())
        };
        if let Some(prefix) = self.direct.from.iter().find(|it| !is_served(it)) {
            let what = format!(
                "lists {} in direct_from, but has no address of that IP version",
                range_of_network(*prefix)
            );
            self.warn_unused(&what, "add such an address, or remove the prefix");
        }
    }

    /// Checks that an address can move to another member. The addresses that the configuration gives
    /// to other hosts have their own check.
    fn check_failover(&self, address: IpAddr) {
        const REMEDY: &str =
            "use an unused address of the network, or one that is routed to the floating address";
        let Traffic { addresses: own, outside, inside, .. } = self.traffic;
        let of_machine = self.about(&format!(
            "has {address} for direct clients, but that is this machine's own address, which cannot fail over"
        ));

        let is_ports = [outside, inside].into_iter().any(|port| {
            port.address.is_some_and(|it| address == it)
                || port.address_ipv6.is_some_and(|it| address == it)
        });
        if own.common_addresses().any(|it| it == address) {
            if is_ports || self.places.is_common_of_machine && address == own.common {
                self.problems.add(self.offset, of_machine, REMEDY);
            }
        } else if !is_ports && own.moved_by == MovedBy::Arp && self.is_on_interface(address) {
            // The machine can get the address later, and the member must then still start.
            self.problems.fault(Check::MachineNetwork, self.offset, of_machine, REMEDY);
        }

        let is_reserved = |network: &crate::Prefix| {
            network.prefix_len() < 31
                && (address == network.network() || address == network.broadcast())
        };
        if let Some(network) = [own.inside_prefix, own.outside_prefix].into_iter().find(is_reserved)
        {
            let what = format!(
                "has {address} for direct clients, but that is the network or broadcast address of {network}"
            );
            self.problems.misfit(self.places, self.offset, self.about(&what), REMEDY);
        }
    }

    /// Returns whether the kernel has an address on an interface that it shares with this member.
    fn is_on_interface(&self, address: IpAddr) -> bool {
        let ports = [&self.traffic.outside, &self.traffic.inside].into_iter();
        let shared = ports.filter_map(|port| self.places.machine.named(&port.device));
        shared.filter_map(|it| it.attachment.as_ref()).any(|kernel| {
            kernel.addresses.iter().any(|it| address == it.0)
                || kernel.addresses_v6.iter().any(|it| address == it.0)
        })
    }

    /// Checks a service at the inside address, where the gateway also receives other TCP packets.
    fn check_inside_ports(&self) {
        let (own, ports) = (&self.traffic.addresses, &self.service.ports);
        let is_used =
            |port: &u16| ports.iter().any(|(first, last)| (*first..=*last).contains(port));

        if own.nat_addresses().contains(&own.inside)
            && ports.iter().any(|(_, last)| *last >= PEER_NAT_PORT_MIN)
        {
            let what = format!(
                "admits direct clients at {}, where the ports from {PEER_NAT_PORT_MIN} up receive the replies for the peers' NAT",
                own.inside
            );
            self.refuse(&what, "use a lower port or another address, or set addresses in [nat]");
        } else if let Some(port) = INSIDE_PORTS.into_iter().find(is_used) {
            let what = format!(
                "admits direct clients at port {port} of {}, which the gateway itself uses",
                own.inside
            );
            self.refuse(&what, "use another port or another address");
        }
    }

    /// Checks the options for NAT delivery. `translated` is one of the targets that have it.
    fn check_nat(&self, translated: Option<&TargetConfig>) {
        let Some(TargetConfig { name, .. }) = translated else {
            if self.direct.nat.is_some() {
                self.warn_unused(
                    "has direct_nat, but no target with NAT delivery",
                    "remove direct_nat",
                );
            }
            return;
        };

        if self.direct.nat.is_none() {
            let what = format!(
                "has direct_from, and target {} has NAT delivery, but direct_nat is not set",
                quoted(&name)
            );
            let remedy = "set direct_nat (--direct-nat) to an unused address of the inside network; \
                          servers trust the peers' NAT address, so direct clients need their own";
            self.refuse(&what, remedy);
        }

        for prefix in &self.direct.from {
            let (reason, remedy) = if prefix.address.is_ipv6() {
                ("which supports only IPv4".to_owned(), "remove the prefix, or use direct return")
            } else if prefix.length < NAT_PREFIX_LENGTH_MIN {
                let reason = format!(
                    "which allows no prefix wider than a /{NAT_PREFIX_LENGTH_MIN}, because forged SYNs could take its ports"
                );
                (reason, "list the clients' networks, or serve the internet with direct return")
            } else {
                continue;
            };
            let what = format!(
                "lists {} in direct_from, but target {} has NAT delivery, {reason}",
                range_of_network(*prefix),
                quoted(&name)
            );
            self.refuse(&what, &format!("{remedy} (see docs/services.md)"));
        }
    }

    /// Checks the targets whose replies go to direct clients without passing the gateway.
    fn check_direct_return(&self, returning: &[&TargetConfig]) {
        const USE_NAT: &str = "give the target NAT delivery";
        let Some(first) = returning.first() else { return };
        let cannot = |target: &TargetConfig, reason: &str| {
            format!(
                "has direct_from, but target {} cannot answer by direct return: {reason}",
                quoted(&target.name)
            )
        };

        let own = &self.traffic.addresses;
        if own.moved_by == MovedBy::Hook {
            let reason = "with moved_by = \"hook\", the network does not let a target send from the service's address";
            self.refuse(&cannot(first, reason), USE_NAT);
        }
        if self.service.target_port.is_some() {
            let reason =
                "its replies do not pass the gateway, which would have to undo target_port";
            let remedy = format!("let the target listen on the service's port, or {USE_NAT}");
            self.refuse(&cannot(first, reason), &remedy);
        }

        let is_next_hop = |address: &&IpAddr| {
            **address == own.inside || own.ipv6.is_some_and(|it| **address == it.inside)
        };
        if let Some(address) = self.service.addresses.iter().find(is_next_hop) {
            let reason =
                format!("it would need the address {address}, which is its next hop to the peers");
            let remedy = format!("give the service an unused address, or {USE_NAT}");
            self.refuse(&cannot(first, &reason), &remedy);
        }

        for target in returning {
            if target.member.is_some() {
                let what = cannot(target, "it runs on a member's host");
                self.refuse(&what, "remove the target from the service, or remove direct_from");
            } else if target.behind.is_some() && target.delivery == Delivery::Marked {
                let reason =
                    "it is behind a router, and only the peers' packets are GUE-encapsulated";
                let what = self.about(&cannot(target, reason));
                self.problems.misfit(self.places, self.offset, what, USE_NAT);
            }
        }
    }
}
