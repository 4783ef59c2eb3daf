//! Decides how the inside NIC can best deliver cleartext to the workers that encrypt it.

use super::TablesKeeper;
use crate::Connection;
use crate::config::{Delivery, Traffic};
use crate::steering::{CleartextSteering, Network, SITE_RULES_MAX};
use holdfast_ipsec::AddressRange;
use holdfast_packet::rss::SteerBy;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The addresses behind the peers of all connections.
#[derive(Debug, Default)]
pub(super) struct Destinations {
    /// The first address and the span of each range.
    ranges: BTreeSet<(IpAddr, u128)>,
    has_pools: bool,
    has_routes: bool,
}

impl Destinations {
    pub(super) fn of(connections: &[Connection]) -> Self {
        let ranges = connections.iter().flat_map(|it| &it.remote_ts).map(|it| it.addresses);
        Self {
            ranges: ranges.map(|it| (it.first(), it.span())).collect(),
            has_pools: connections.iter().any(|it| it.pool.is_some()),
            has_routes: connections.iter().any(|it| it.is_route_based()),
        }
    }

    /// Returns whether a part of `range` may lead to another tunnel. Any route may be learned.
    fn may_divide(&self, range: &AddressRange) -> bool {
        let later = self.ranges.range((range.first(), 0)..);
        let mut within = later.take_while(|(first, _)| range.contains(*first));
        self.has_routes || within.any(|(_, span)| *span < range.span())
    }
}

impl TablesKeeper {
    pub(crate) fn cleartext_steering(&self, traffic: &Traffic) -> CleartextSteering {
        let configured = &self.configured;
        let has_nat_targets = traffic.targets.iter().any(|it| it.delivery == Delivery::Nat);
        // A NIC has one key. With NAT, it still spreads the other peers' flows by their ports.
        let by = if !configured.per_worker.is_empty() {
            SteerBy::Flow
        } else if configured.has_source_nat || has_nat_targets {
            SteerBy::NatBlock
        } else if configured.destinations.has_pools {
            SteerBy::Address
        } else {
            SteerBy::Flow
        };

        CleartextSteering { by, sites: self.site_rules(traffic) }
    }

    /// Returns the worker for each of some networks behind peers.
    fn site_rules(&self, traffic: &Traffic) -> BTreeMap<Network, u16> {
        let sites = self.wide.iter().filter(|spi| !self.spread.contains(spi));
        let sending = sites.take(SITE_RULES_MAX).filter(|spi| self.slots.may_send(**spi));
        let mut ranges: Vec<(AddressRange, u32)> = Vec::new();
        for sa in sending.filter_map(|spi| self.slots.reference(*spi)) {
            let remote = self.slots.selectors(sa.slot).into_iter().flat_map(|it| &it.remote);
            ranges.extend(remote.map(|it| (it.addresses, sa.worker)));
        }
        ranges.truncate(SITE_RULES_MAX);

        // A rule for a network that contains others' addresses would give one worker all their packets.
        let direct = traffic.direct_nat_addresses();
        let own = traffic.nat_addresses().iter().chain(&direct).chain([&traffic.addresses.inside]);
        let own_v6 = traffic.addresses.v6.map(|it| IpAddr::V6(it.inside));
        let own: Vec<IpAddr> = own.map(|it| IpAddr::V4(*it)).chain(own_v6).collect();
        let is_exclusive = |range: &AddressRange| {
            !own.iter().any(|it| range.contains(*it))
                && !self.configured.destinations.may_divide(range)
        };

        let rule = |(range, worker): &(AddressRange, u32)| {
            let length = range.prefix_length().filter(|length| *length > 0)?;
            Some(((range.first(), length), u16::try_from(*worker).ok()?))
        };
        ranges.iter().filter(|(range, _)| is_exclusive(range)).filter_map(rule).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_ipsec::TrafficSelector;

    #[test]
    fn network_that_contains_another_connections_gets_no_rule() {
        let [hub, branch, host] = [([10, 0, 0, 0], 8), ([10, 0, 0, 0], 24), ([10, 9, 0, 7], 32)]
            .map(|(address, length)| TrafficSelector::prefix(address.into(), length).addresses);
        let divides = |all: &[AddressRange], range| {
            let ranges = all.iter().map(|it| (it.first(), it.span())).collect();
            Destinations { ranges, ..Destinations::default() }.may_divide(&range)
        };

        assert!(divides(&[hub, branch], hub) && divides(&[hub, host], hub));
        assert!(!divides(&[hub], hub) && !divides(&[hub, branch, host], branch));
    }
}
