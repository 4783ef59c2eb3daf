//! Two emulated shards beside the simulated cluster, and the checks of the rules between shards.
//!
//! Shards share no state, so the others need not be clusters. They answer ARP, forward the peers'
//! packets to the cluster, change their MAC addresses, and count the packets that they get.

use super::checks::member_mac;
use super::dual_stack::{v4_of, v6_of};
use super::node::{NodeOutputs, SentFrame};
use super::settings::text;
use super::setup::{COMMON, address_of_peer};
use super::{Attachment, Violation, World};
use holdfast_cluster::{MemberId, SettingMap};
use holdfast_ike::AddressPool;
use holdfast_ipsec::AddressRange;
use holdfast_member::{Connection, Shards, SharedConfig};
use holdfast_packet::{MacAddr, Side, arp, ethernet, frame, ipv4, ipv6, ndp};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// The number of shards, including the simulated cluster.
pub(super) const SHARDS: u8 = 3;

const ROUTER: MacAddr = MacAddr([2, 0, 0, 0, 9, 7]);

/// The end of a packet that an emulated shard has forwarded to the wrong shard.
const FORWARDED: &[u8] = b"already forwarded";

/// A broken rule of the shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShardFault {
    /// An IKE SA or a Child SA has an SPI without the number of its shard.
    SpiWithoutShard,
    /// A packet that came from another shard was forwarded again.
    ForwardedTwice,
    /// A packet was forwarded without the ownership lease.
    ForwardedWithoutLease,
    /// Another shard's SPI was treated as an unknown SPI of this shard.
    ForeignSpiHandled,
    /// A shard other than shard 0 claimed the common address in ARP or neighbour discovery.
    CommonClaimed,
}

/// The state of the emulated shards.
#[derive(Debug, Default)]
pub(super) struct EmulatedShards {
    /// The number of their failovers, which is part of their MAC addresses.
    failovers: u8,
    /// The MAC address that the simulated cluster last gave for its shard's outside address.
    cluster: Option<MacAddr>,
    /// The number of packets that were forwarded to each shard's current MAC address.
    received: BTreeMap<u8, u64>,
}

impl EmulatedShards {
    const fn mac(&self, shard: u8) -> MacAddr {
        MacAddr([2, 0, 7, 0, self.failovers, shard])
    }
}

const fn is_emulated(mac: MacAddr) -> bool {
    matches!(mac.0, [2, 0, 7, ..])
}

const fn address_of(shard: u8) -> Ipv4Addr {
    Ipv4Addr::new(198, 51, 100, 110 + shard)
}

/// Returns the configuration of shard `own` in a system of `count` shards with ECMP.
#[must_use]
pub fn shards_of(own: u8, count: u8) -> Shards {
    let outside: Vec<_> = (0..count).map(address_of).collect();
    Shards { own, outside_v6: outside.iter().copied().map(v6_of).collect(), outside, ecmp: true }
}

/// Applies the settings `shards.outside`, which is the number of shards, and `pool.other_shards`,
/// which is one address.
pub(super) fn add(mut shared: SharedConfig, settings: &SettingMap) -> SharedConfig {
    let count = text(settings, "shards", "outside").and_then(|it| it.parse().ok());
    if let Some((addresses, count)) = shared.addresses.as_mut().zip(count) {
        addresses.shards = Some(shards_of(addresses.shards.as_ref().map_or(0, |it| it.own), count));
    }
    if let Some(address) = text(settings, "pool", "other_shards").and_then(|it| it.parse().ok()) {
        let pool = AddressPool {
            other_shards: vec![AddressRange::only(address)],
            ..AddressPool::default()
        };
        let connection = Connection::new("pooled", b"no peer has this key".as_slice().into());
        shared.connections.push(connection.with(|it| it.pool = Some(pool.into())));
    }
    shared
}

fn is_for_common(link: &ethernet::View<'_>) -> bool {
    ipv4::View::parse(link.payload()).is_ok_and(|ip| ip.destination() == COMMON)
        || ipv6::View::parse(link.payload()).is_ok_and(|ip| ip.destination() == v6_of(COMMON))
}

/// Returns whether a frame carries a packet for the common address to an emulated shard.
pub(super) fn is_forwarded(frame: &[u8]) -> bool {
    ethernet::View::parse(frame).is_ok_and(|it| is_emulated(it.destination()) && is_for_common(&it))
}

fn neighbour_message(packet: &[u8]) -> Option<ndp::Repr> {
    ndp::Repr::parse(&ipv6::View::parse(packet).ok()?).ok()
}

/// Returns the address for which an ARP or neighbour discovery frame gives a MAC address.
fn claimed_address(frame: &[u8]) -> Option<Ipv4Addr> {
    let packet = frame.get(ethernet::HEADER_LEN..)?;
    match neighbour_message(packet) {
        Some(ndp::Repr::Advertisement(news)) => Some(v4_of(news.target)),
        Some(ndp::Repr::Solicitation(query)) => Some(v4_of(query.source)),
        None => arp::Repr::parse(packet).ok().map(|packet| packet.source),
    }
}

impl World {
    fn emulated_shards(&self) -> impl Iterator<Item = u8> + use<> {
        let own = self.setup.shard;
        (0..SHARDS).filter(move |shard| own.is_some_and(|own| own != *shard))
    }

    pub(super) fn attach_shards(&mut self) {
        self.emulated_shards().for_each(|shard| self.outside.attach(Attachment::Shard(shard)));
    }

    /// Emulates the router's ECMP hash, which sends every second peer to another shard.
    pub(super) fn route_to_shard(&self, peer: usize, frame: &mut [u8]) {
        if let Some(shard) = self.emulated_shards().last().filter(|_| peer.is_multiple_of(2))
            && ethernet::View::parse(frame).is_ok_and(|link| is_for_common(&link))
        {
            ethernet::set_addresses(frame, self.shards.mac(shard), ROUTER);
        }
    }

    /// Delivers a frame to an emulated shard.
    pub(super) fn run_shard(&mut self, shard: u8, frame: &[u8]) {
        if let Some(answer) = self.answer_of_shard(shard, frame) {
            self.transmit(Side::Outside, Attachment::Shard(shard), answer);
        }
    }

    fn answer_of_shard(&mut self, shard: u8, bytes: &[u8]) -> Option<Vec<u8>> {
        let (link, mac) = (ethernet::View::parse(bytes).ok()?, self.shards.mac(shard));
        let has = |address| address == address_of(shard) || shard == 0 && address == COMMON;
        if let Ok(packet) = arp::Repr::parse(link.payload()) {
            if packet.source == address_of(self.setup.shard?) {
                self.shards.cluster = Some(packet.source_mac);
            }
            let is_asked = packet.operation == arp::Operation::Request && has(packet.target);
            return is_asked.then(|| packet.reply(mac).frame(packet.source_mac).to_vec());
        }
        if let Some(ndp::Repr::Solicitation(query)) = neighbour_message(link.payload()) {
            let answer = query.answer(mac).frame(query.source_mac, mac);
            return has(v4_of(query.target)).then(|| answer.to_vec());
        }
        if link.destination() != mac || !is_for_common(&link) {
            return None;
        }
        let is_from_router =
            link.source() == ROUTER || self.peers.iter().any(|peer| peer.mac() == link.source());
        if is_from_router {
            return Some(frame::ethernet_frame(self.shards.cluster?, mac, link.payload()));
        }
        *self.shards.received.entry(shard).or_default() += 1;
        None
    }

    /// Gives the emulated shards new MAC addresses, each announced by one gratuitous ARP.
    pub fn fail_over_other_shards(&mut self) {
        self.shards.failovers = self.shards.failovers.wrapping_add(1);
        for shard in self.emulated_shards() {
            let (mac, from) = (self.shards.mac(shard), Attachment::Shard(shard));
            let announcement = arp::Repr::announcement(mac, address_of(shard));
            self.transmit(Side::Outside, from, announcement.frame(MacAddr::BROADCAST).to_vec());
            if shard == 0 {
                self.peers.iter_mut().for_each(|peer| peer.set_common_mac(mac));
            }
        }
    }

    /// Connects an emulated shard to the outside network, or disconnects it.
    pub fn set_shard_plugged(&mut self, shard: u8, plugged: bool) {
        self.outside.set_plugged(Attachment::Shard(shard), plugged);
    }

    /// Sends every member an ESP packet and an IKE message with the SPIs of each emulated shard,
    /// once from the router and once from that shard.
    pub fn send_packets_of_other_shards(&mut self) {
        self.send_foreign_packets(true);
    }

    /// Sends the same packets only from the router. Amid failovers and switchovers, a member cannot
    /// always recognise another shard's frames by their source, and only the TTL limits their hops.
    pub fn route_packets_of_other_shards(&mut self) {
        self.send_foreign_packets(false);
    }

    fn send_foreign_packets(&mut self, also_from_shards: bool) {
        let peer = address_of_peer(0);
        let members: Vec<_> = self.nodes.keys().map(|id| member_mac(*id, 0)).collect();
        for shard in self.emulated_shards() {
            let forwarded = also_from_shards.then_some((self.shards.mac(shard), FORWARDED));
            for (source, end) in [(ROUTER, &[][..])].into_iter().chain(forwarded) {
                // This is an empty INFORMATIONAL request, and its first bytes are also an ESP SPI.
                let rest = [0, 0x20, 37, 0x08, 0, 0, 0, 1, 0, 0, 0, 28];
                let payload = [&[shard << 3 | 1; 16][..], &rest, end].concat();
                let esp = ipv4::Repr::new(peer, COMMON, ipv4::PROTOCOL_ESP, 0);
                let packets = [
                    frame::ipv4_packet(&esp, &payload),
                    frame::udp_packet(peer, 500, COMMON, 500, &payload),
                ];
                for (to, packet) in
                    members.iter().flat_map(|to| packets.iter().map(move |it| (to, it)))
                {
                    let frame = frame::ethernet_frame(*to, source, packet);
                    self.transmit(Side::Outside, Attachment::Shard(shard), frame);
                }
            }
        }
    }

    /// Returns the number of packets that the cluster has forwarded to each emulated shard since
    /// the last call.
    pub fn take_forwarded(&mut self) -> Vec<u64> {
        self.emulated_shards().map(|it| self.shards.received.remove(&it).unwrap_or(0)).collect()
    }

    /// Checks a member's SAs and outputs against the rules of the shards.
    pub(super) fn check_shard(&mut self, member: MemberId, outputs: &NodeOutputs) {
        let Some((own, node)) = self.setup.shard.zip(self.nodes.get(&member)) else { return };
        let mut check = |fault, is_broken| {
            if is_broken {
                self.checks.report(Violation::Shard { at: self.now, member, fault });
            }
        };
        let is_foreign = |spi: u32| spi >> 27 != u32::from(own);
        let ike = node.member().state().ike_sas().map(|(spi, _)| (spi.0 >> 32) as u32);
        let esp = outputs.installed.iter().map(|(_, inbound)| inbound.get());
        check(ShardFault::SpiWithoutShard, ike.chain(esp).any(is_foreign));
        check(ShardFault::ForeignSpiHandled, outputs.unknown.iter().copied().any(is_foreign));
        for SentFrame { has_lease, frame, .. } in &outputs.frames {
            check(ShardFault::CommonClaimed, own != 0 && claimed_address(frame) == Some(COMMON));
            if is_forwarded(frame) {
                check(ShardFault::ForwardedTwice, frame.ends_with(FORWARDED));
                check(ShardFault::ForwardedWithoutLease, !has_lease);
            }
        }
    }
}
