//! Fits `[addresses]` to this member's own network, and checks the setups with one network for both
//! sides or with addresses that a cloud moves.

use super::read::Problems;
use super::sections::Offsets;
use super::{Addresses, Check, MovedBy, Port, Prefix, Traffic};
use holdfast_api::quoted;
use holdfast_member::Delivery;
use std::net::Ipv4Addr;

/// The values of `addresses.moved_by`.
pub(super) const MOVERS: &[(&str, MovedBy)] =
    &[("arp", MovedBy::Arp), ("hook", MovedBy::Hook), ("probe", MovedBy::Probe)];

impl Addresses {
    /// Returns whether one network and one address serve both sides.
    #[must_use]
    pub fn is_one_network(&self) -> bool {
        self.inside == self.common
    }

    /// Returns the addresses for the member with the port `outside`. On one network, the member's
    /// own subnet and router also apply to the inside.
    pub(super) fn for_member(mut self, outside: Option<&Port>) -> Self {
        if let Some(own) = outside.filter(|_| self.is_one_network()) {
            self.inside_prefix = own.network.unwrap_or(self.inside_prefix);
            self.inside_gateway = own.gateway.or(self.inside_gateway);
        }
        self
    }
}

impl Traffic {
    /// Returns whether `addresses.common` and `addresses.moved_by` can change from their values in
    /// `started` without a restart. The routes of a kernel interface are only set up at the start.
    #[must_use]
    pub fn can_renumber_after(&self, started: &Self) -> bool {
        self.addresses.is_one_network()
            && started.addresses.is_one_network()
            && started.outside.kernel.is_none()
    }

    /// Returns whether the change of `[addresses]` since `started` needs a restart.
    #[must_use]
    pub fn addresses_need_restart_after(&self, started: &Self) -> bool {
        let mut before = started.addresses.clone();
        if self.can_renumber_after(started) {
            let Addresses { common, inside, moved_by, .. } = self.addresses;
            before = Addresses { common, inside, moved_by, ..before };
        }
        self.addresses.need_restart_after(&before)
    }
}

/// Returns whether `router` can be the router of `network`. Some clouds give each machine a /32
/// with an on-link router.
pub(super) fn is_router_of(network: Prefix, router: Ipv4Addr) -> bool {
    network.contains(&router) || network.prefix_len() == 32
}

pub(super) fn check(config: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    if config.addresses.is_one_network() {
        one_network(config, places, problems);
    }
    if config.addresses.moved_by != MovedBy::Arp {
        moved_by_cloud(config, places, problems);
    }
}

fn one_network(config: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    let (Traffic { addresses, outside, .. }, at) = (config, places.addresses);
    // A proposal may have placeholders for the ports. Each member checks it against its own.
    if !config.has_one_port() && !places.is_proposed {
        let what = "this member has two ports, but the cluster has no separate inside address";
        problems.add(at, what, "set inside and inside_prefix in [addresses], or remove [inside]");
    }
    let Some(network) = outside.network else { return };
    let is_routed = addresses.moved_by != MovedBy::Arp || outside.kernel.is_some();
    if !is_routed && !network.contains(&addresses.common) {
        let what = format!(
            "ARP cannot move the common address {} into this member's network {network}",
            addresses.common
        );
        problems.add(at, what, "set moved_by = \"hook\" in [addresses], and install such a hook");
    }
    if outside.gateway.is_none()
        && let Some(router) = addresses.outside_gateway.filter(|it| !is_router_of(network, *it))
    {
        let what = format!("outside_gateway {router} is not in this member's network {network}");
        problems.add(at, what, "set gateway in [outside]");
    }
}

fn moved_by_cloud(config: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    let at = places.addresses;
    if config.addresses.moved_by == MovedBy::Probe {
        behind_balancer(config, places, problems);
    } else if config.outside.address.and(config.inside.address).is_none() && !places.is_proposed {
        let what = "with moved_by = \"hook\", each port needs an address of this member for ARP";
        problems.add(at, what, "set address in [outside], and in [inside] if the file has it");
    }
    if config.addresses.virtual_router.is_some() {
        let what = "only ARP can move the virtual MAC address of virtual_router_id";
        problems.add(at, what, "remove virtual_router_id or moved_by");
    }
    for (target, offset) in config.targets.iter().zip(&places.targets) {
        if target.delivery == Delivery::Clear {
            let what = format!(
                "target {} is reached by its MAC address, which a network that forwards by IP address ignores",
                quoted(&target.name)
            );
            problems.warn(
                Check::TargetUnreachable,
                *offset,
                what,
                "set delivery = \"nat\" or \"gue\"",
            );
        }
    }
}

fn behind_balancer(config: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    if config.outside.shared_interface().is_none() && !places.is_proposed {
        let what = "with moved_by = \"probe\", the machine's kernel has to receive the probes";
        problems.add(
            places.addresses,
            what,
            "set device in [outside] to a Linux interface, such as eth0",
        );
    }
}
