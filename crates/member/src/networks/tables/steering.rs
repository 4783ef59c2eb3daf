//! Decides how the inside NIC can best deliver cleartext to the workers that encrypt it.

use super::TablesKeeper;
use crate::config::{Delivery, Traffic};
use crate::steering::{CleartextSteering, Network, SITE_RULES_MAX};
use holdfast_ipsec::AddressRange;
use holdfast_packet::rss::SteerBy;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

impl TablesKeeper {
    pub(crate) fn cleartext_steering(&self, traffic: &Traffic) -> CleartextSteering {
        let configured = &self.configured;
        let has_nat_targets = traffic.targets.iter().any(|it| it.delivery == Delivery::Nat);
        // A NIC has one key. With NAT, it still spreads the other peers' flows by their ports.
        let by = if !configured.per_worker.is_empty() {
            SteerBy::Flow
        } else if configured.has_source_nat || has_nat_targets {
            SteerBy::NatBlock
        } else if !configured.pool_starts.is_empty() {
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
        let own = traffic.nat_addresses().iter().chain([&traffic.addresses.inside]);
        let own: BTreeSet<IpAddr> = own.map(|it| IpAddr::V4(*it)).collect();
        let contains_any = |range: &AddressRange, addresses: &BTreeSet<IpAddr>| {
            addresses.range(range.first()..).next().is_some_and(|it| range.contains(*it))
        };
        let is_exclusive = |range: &AddressRange| {
            !contains_any(range, &own)
                && !contains_any(range, &self.configured.pool_starts)
                && !ranges.iter().any(|(other, _)| other != range && range.covers(other))
        };

        let rule = |(range, worker): &(AddressRange, u32)| {
            let length = range.prefix_length().filter(|length| *length > 0)?;
            Some(((range.first(), length), u16::try_from(*worker).ok()?))
        };
        ranges.iter().filter(|(range, _)| is_exclusive(range)).filter_map(rule).collect()
    }
}
