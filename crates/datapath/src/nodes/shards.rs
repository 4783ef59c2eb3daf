//! Node: forwards a packet from outside to the shard that it belongs to.
//!
//! ```text
//!   ESP without an SA here, IKE --SPI of another shard--------> that shard's owner
//!   IKE_SA_INIT request ----------`ShardTable::of_new_peer`---> that shard's owner
//!   ICMP Packet Too Big ----------quotes the peer's SPI-------> a copy to every shard
//! ```
//!
//! Packets get here only under the ownership lease, and only after they have left the fast path. A
//! frame from another shard's MAC address is not forwarded again. MAC addresses change in a
//! failover, so the TTL is decremented as well.

use crate::control::counters::Metric;
use crate::control::mutation::{Mutation, mutated};
use crate::control::shards::ShardTable;
use crate::nodes::classify::ends_of;
use crate::nodes::punt::IkeHeader;
use crate::worker::{Context, Nodes};
use holdfast_ipsec::{DropReason, shard};
use holdfast_packet::{
    MacAddr, PacketBuf, Port, Side, ethernet, fragment, fragment_v6, ipv4, ipv6,
};

/// The offset of the flags in an IPv4 header, and the Don't Fragment flag in that byte.
const FLAGS_AT: usize = 6;
const DONT_FRAGMENT: u8 = 0x40;

impl<P: Port> Nodes<P> {
    /// Passes an IKE message to the controller, or forwards the message to its shard.
    pub(crate) fn dispatch_ike(&mut self, context: &Context<'_>, buf: P::Buf) {
        let (tables, frame) = (context.tables, buf.bytes());
        if let Some(shards) = &tables.shards
            && let Some(header) = IkeHeader::of(frame)
            && !tables.ike_spis.contains(header.own_spi)
        {
            let to = match header.own_spi {
                0 if may_forward(shards, frame) => {
                    shards.of_new_peer(ends_of(frame), tables.flow_seed)
                }
                0 => shards.own,
                spi => shard::of_ike_spi(spi),
            };
            if shards.is_foreign(to) {
                return self.forward_to_shard(context, shards, to, buf);
            }
        }
        self.punt_ike(context, frame);
    }

    /// Forwards a frame to the shard `to`, or counts the reason why that is not possible.
    pub(crate) fn forward_to_shard(
        &mut self,
        context: &Context<'_>,
        shards: &ShardTable,
        to: u8,
        mut buf: P::Buf,
    ) {
        let sent =
            match shards.macs.get(usize::from(to)).filter(|_| may_forward(shards, buf.bytes())) {
                None => Err(DropReason::OtherShard),
                Some(None) => Err(DropReason::ShardUnresolved),
                Some(Some(mac)) => decrement_ttl(buf.bytes_mut())
                    .and_then(|()| self.send_to_shard(context, *mac, buf)),
            };
        match sent {
            Ok(()) => context.counters.add(Metric::ShardForwarded, 1),
            Err(reason) => context.drop_packet(reason),
        }
    }

    /// Sends a copy of an ICMP Packet Too Big error to every other shard.
    pub(crate) fn copy_to_shards(&mut self, context: &Context<'_>, frame: &[u8]) {
        let shards = context.tables.shards.as_ref().filter(|shards| may_forward(shards, frame));
        for mac in shards.into_iter().flat_map(|shards| shards.macs.iter().flatten()) {
            let Some(mut copy) = self.io.copy_of(Side::Outside, frame) else {
                return context.drop_packet(DropReason::NoBuffer);
            };
            // Copies of copies would multiply, so a copy leaves with a TTL of 1.
            if set_last_hop(copy.bytes_mut()).is_ok()
                && let Err(reason) = self.send_to_shard(context, *mac, copy)
            {
                context.drop_packet(reason);
            }
        }
    }

    fn send_to_shard(
        &mut self,
        context: &Context<'_>,
        to: MacAddr,
        mut buf: P::Buf,
    ) -> Result<(), DropReason> {
        // Shards know each other from ARP, so IPv6 packets use the MAC addresses for IPv4 too.
        ethernet::set_addresses(buf.bytes_mut(), to, context.tables.outside_mac);
        if buf.bytes().len() > ethernet::HEADER_LEN + self.io.mtu(Side::Outside) {
            return self.send_reassembled(context, buf.bytes_mut()).ok_or(DropReason::TooBig);
        }
        self.io.send(Side::Outside, buf);
        Ok(())
    }

    /// Fragments and sends a packet that was reassembled because only its first fragment had an SPI.
    fn send_reassembled(&mut self, context: &Context<'_>, frame: &mut [u8]) -> Option<()> {
        let mtu = self.io.mtu(Side::Outside);
        let (link, packet) = frame.split_at_mut_checked(ethernet::HEADER_LEN)?;
        if let Ok(whole) = ipv6::View::parse(packet) {
            // Reassembly removed the identification. The end of the ICV is as good as a random one.
            let identification = u32::from_be_bytes(*packet.last_chunk()?);
            let fragments = fragment_v6::Fragments::of(&whole, mtu, identification).ok()?;
            self.send_fragments(context, link, fragments);
            return Some(());
        }
        let whole = ipv4::View::parse(packet).ok()?;
        let (header_len, payload_len) = (whole.header_len(), whole.payload().len());
        // Some senders set Don't Fragment on their fragments.
        *packet.get_mut(FLAGS_AT)? &= !DONT_FRAGMENT;
        fragment::restore_header(packet.get_mut(..header_len)?, payload_len, false);
        let fragments = fragment::Fragments::of(&ipv4::View::parse(packet).ok()?, mtu).ok()?;
        self.send_fragments(context, link, fragments);
        Some(())
    }
}

/// Returns whether a frame is for an address that all shards share, and has not come from a shard.
fn may_forward(shards: &ShardTable, frame: &[u8]) -> bool {
    let Ok(link) = ethernet::View::parse(frame) else { return false };
    let is_first_hop =
        !shards.macs.contains(&Some(link.source())) || mutated(Mutation::ForwardedAgain);
    is_first_hop && !shards.own_addresses.contains(&ends_of(frame).1)
}

fn decrement_ttl(frame: &mut [u8]) -> Result<(), DropReason> {
    let packet = frame.get_mut(ethernet::HEADER_LEN..).unwrap_or_default();
    let is_alive = match packet.first().map(|first| first >> 4) {
        Some(6) => ipv6::decrement_hop_limit(packet).is_some(),
        _ => ipv4::decrement_ttl(packet).is_some(),
    };
    if is_alive { Ok(()) } else { Err(DropReason::TtlExpired) }
}

/// Lowers the TTL of a frame's packet to 1. Fails if the packet may not be forwarded.
fn set_last_hop(frame: &mut [u8]) -> Result<(), DropReason> {
    decrement_ttl(frame)?;
    let packet = frame.get_mut(ethernet::HEADER_LEN..).unwrap_or_default();
    match packet.first().map(|first| first >> 4) {
        Some(6) => ipv6::set_hop_limit(packet, 1),
        _ => ipv4::set_ttl(packet, 1),
    }
    Ok(())
}
