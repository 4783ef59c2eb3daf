//! The settings that decide which frames a NIC receives, and on which queue.

use super::WorkerOptions;
use crate::common::log;
use crate::config;
use holdfast_datapath::VirtualRouter;
use holdfast_dpdk_wrap::{DpdkError, EspRule, MacFilters, Port, Started};
use holdfast_ike::{EspKinds, EspSteering};
use holdfast_member::steering::{CleartextSteerer, Network, RssLimits, SteeredNic, steer};
use holdfast_packet::{MacAddr, Side, ndp};
use std::net::{IpAddr, Ipv6Addr};

/// The virtual addresses that move to the new owner in a failover, as far as a NIC needs filters
/// for them.
#[derive(Debug, Clone, Default)]
pub struct MovingAddresses {
    virtual_router: Option<u8>,
    ipv6: Vec<(Side, Ipv6Addr)>,
}

impl MovingAddresses {
    /// Takes the virtual addresses that need NIC receive filters from a member's configuration.
    pub fn of(traffic: &config::Traffic) -> Self {
        let addresses = &traffic.addresses;
        let additional =
            addresses.additional_vips.iter().filter_map(|additional| match additional.address {
                IpAddr::V4(_) => None,
                IpAddr::V6(address) => Some(address),
            });
        let outside = addresses.outside_ipv6.map(|own| own.common).into_iter().chain(additional);
        let shard = usize::from(traffic.dpdk.shard);
        let outside = outside
            .chain(addresses.shards.as_ref().and_then(|it| it.outside_v6.get(shard).copied()));
        let inside = addresses.ipv6.map(|own| (Side::Inside, own.inside));
        let mut ipv6: Vec<_> =
            outside.map(|address| (Side::Outside, address)).chain(inside).collect();

        let direct = traffic.services.iter().flat_map(|it| it.direct_addresses());
        for address in direct {
            let IpAddr::V6(v6) = address else { continue };
            if addresses.outside_ipv6.is_some_and(|it| it.prefix.contains(address)) {
                ipv6.push((Side::Outside, v6));
            } else if addresses.inside_prefix_v6.is_some_and(|it| it.contains(address)) {
                ipv6.push((Side::Inside, v6));
            }
        }
        Self { virtual_router: addresses.virtual_router, ipv6 }
    }

    /// Returns the NIC receive filters for a port with the address `mac` that serves `sides`, where
    /// this member has the addresses `own`.
    fn filters(&self, sides: &[Side], own: &[Ipv6Addr], mac: MacAddr) -> MacFilters {
        let moving = self.ipv6.iter().filter(|(side, _)| sides.contains(side));
        let mut ipv6: Vec<_> = moving.map(|(_, address)| *address).collect();
        // A virtual function has few filters, so the virtual MAC address for IPv6 is asked for only
        // if it is used.
        let macs = self.virtual_router.into_iter().flat_map(VirtualRouter::macs);
        let unicast = macs.take(if ipv6.is_empty() { 1 } else { 2 }).collect();
        ipv6.extend(own);
        let mut multicast = Vec::new();
        if !ipv6.is_empty() {
            ipv6.push(ndp::link_local(mac));
            let groups = ipv6.into_iter().map(ndp::solicited_node).chain([ndp::ALL_NODES]);
            multicast.extend(groups.map(ndp::group_mac));
            multicast.sort_unstable_by_key(|mac| mac.0);
            multicast.dedup();
        }
        MacFilters { unicast, multicast, vlans: Vec::new() }
    }
}

/// Returns the filters with which the port for `sides` receives its VLANs, the virtual MAC
/// addresses and the solicited-node groups, even if it may not be promiscuous.
pub(super) fn filters_for(plan: &WorkerOptions, sides: &[Side], mac: MacAddr) -> MacFilters {
    let ports = sides.iter().map(|side| match side {
        Side::Outside => &plan.outside,
        Side::Inside => &plan.inside,
    });
    let own: Vec<_> = ports.clone().filter_map(|port| port.address_ipv6).collect();
    let vlans = ports.filter_map(|port| port.vlan).collect();
    MacFilters { vlans, ..plan.moving.filters(sides, &own, mac) }
}

/// Configures the outside NIC to deliver each ESP packet to the worker that handles its SA, as far
/// as the driver allows, and logs and returns the outcome.
pub(super) fn steer_esp(port: &mut Port<Started>, workers: u16, udp_port: u16) -> EspSteering {
    let (steering @ EspSteering { by_spi, by_hash }, refusal) =
        steer(&mut Nic(port), workers, udp_port);
    if let Some(refusal) = refusal {
        log::warn!(port = port.name(), %refusal, "the outside NIC refused the RSS key or table, so ESP that no \
            flow rule steers may have to change workers, which reduces throughput");
    }
    if workers > 1 {
        let method = |by_spi, by_hash| match (by_spi, by_hash) {
            (true, _) => "flow rules",
            (false, true) => "RSS",
            (false, false) => "software",
        };
        let methods =
            |[v4, v6]: [bool; 2], [or_v4, or_v6]: [bool; 2]| (method(v4, or_v4), method(v6, or_v6));
        let (esp, esp_ipv6) = methods(by_spi.plain, by_hash.plain);
        let (esp_in_udp, esp_in_udp_ipv6) = methods(by_spi.in_udp, by_hash.in_udp);
        log::info!(
            esp,
            esp_ipv6,
            esp_in_udp,
            esp_in_udp_ipv6,
            "ESP packets are steered to the workers of their SAs by these methods"
        );
    }
    steering
}

/// Prepares the inside NIC to deliver cleartext to the workers that encrypt it, and logs the outcome.
/// Returns `None` if the NIC cannot do that.
pub(super) fn steer_cleartext(port: &mut Port<Started>, workers: u16) -> Option<CleartextSteerer> {
    let steerer = CleartextSteerer::start(&mut Nic(port), workers).unwrap_or_else(|refusal| {
        warn_of_refused_key(port, &refusal);
        None
    });
    if workers > 1 {
        let method = if steerer.is_some() { "RSS" } else { "software" };
        log::info!(
            method,
            "packets from the inside network are steered to the workers by this method"
        );
    }
    steerer
}

pub(super) fn warn_of_refused_key(port: &Port<Started>, refusal: &DpdkError) {
    log::warn!(port = port.name(), %refusal, "the inside NIC refused the RSS key or table, so its packets \
        may have to change workers, which reduces throughput");
}

pub(super) fn rss_limits(port: &Port<Started>) -> RssLimits {
    let info = port.rss_info();
    RssLimits {
        key_bytes: info.key_bytes,
        table_entries: info.table_entries,
        hashes: EspKinds { plain: info.hashes_addresses, in_udp: info.hashes_udp_ports },
        has_standard_key: info.has_standard_key,
    }
}

pub(super) struct Nic<'a>(pub(super) &'a mut Port<Started>);

impl SteeredNic for Nic<'_> {
    type Error = DpdkError;

    fn rss_limits(&self) -> RssLimits {
        rss_limits(self.0)
    }

    fn set_rss_key(&mut self, key: &[u8]) -> Result<(), DpdkError> {
        self.0.set_rss_key(key)
    }

    fn set_rss_table(&mut self, queues: &[u16]) -> Result<(), DpdkError> {
        self.0.set_rss_table(queues)
    }

    fn match_spi(&mut self, queues: u16, ipv6: bool, in_udp: bool, udp_port: Option<u16>) -> bool {
        self.0.steer_esp(queues, EspRule { ipv6, in_udp, udp_port })
    }

    fn match_destination(&mut self, network: Network, queue: u16) -> bool {
        self.0.steer_network(network, queue)
    }

    fn unmatch_destination(&mut self, network: Network) {
        self.0.unsteer_network(network);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nic_gets_filters_for_the_virtual_macs_and_its_own_multicast_groups() {
        let address = |text: &str| text.parse::<Ipv6Addr>().unwrap();
        let ipv6 = vec![(Side::Outside, address("2001:db8::12:3456"))];
        let moving = MovingAddresses { virtual_router: Some(51), ipv6 };
        let mac = MacAddr([2, 0, 0, 0xaa, 0xbb, 0xcc]);
        let [v4, v6] = [1, 2].map(|version| MacAddr([0, 0, 0x5e, 0, version, 51]));
        let groups =
            [[0, 0, 0, 1], [0xff, 0, 0, 7], [0xff, 0x12, 0x34, 0x56], [0xff, 0xaa, 0xbb, 0xcc]];
        let multicast = groups.map(|[a, b, c, d]| MacAddr([0x33, 0x33, a, b, c, d])).to_vec();
        assert_eq!(
            moving.filters(&[Side::Outside], &[address("2001:db8::7")], mac),
            MacFilters { unicast: vec![v4, v6], multicast, vlans: Vec::new() }
        );
        assert_eq!(
            moving.filters(&[Side::Inside], &[], mac),
            MacFilters { unicast: vec![v4], ..MacFilters::default() }
        );
    }
}
