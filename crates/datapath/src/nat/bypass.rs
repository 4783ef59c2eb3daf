//! Node: drops the IPv4 packets that bypass a peer's source NAT.
//!
//! A host that knows a peer only by a NAT address has no reason to send to the peer's own address,
//! but needs nothing more than a route to do so. Like `access_to_peers`, the node keeps no state, and
//! runs before the TTL and the MTU are handled.
//!
//! The machine's other networks see the peer behind the kernel's NAT. Only the kernel can tell their
//! replies from new flows, so it filters their packets, and this node admits none that went around it.

use crate::control::tables::Tables;
use crate::nat::from_inside::Reply;
use crate::nat::table::NatPeer;
use crate::nodes::classify::History;
use crate::nodes::inner::{Inner, packet_in};
use crate::nodes::outbound::{OutboundPacket, Places};
use crate::worker::{Context, Nodes};
use holdfast_ipsec::{DropReason, SaSlot};
use holdfast_packet::{Flow, FlowKey, PackedFlow, PacketBuf, Port, Side, ethernet};

impl<P: Port> Nodes<P> {
    /// Drops the packets of an outbound IPv4 burst that bypass source NAT. `replies` is empty unless
    /// this worker has just classified the burst.
    #[inline(never)]
    pub(crate) fn drop_nat_bypasses(
        &self,
        context: &Context<'_>,
        places: &Places,
        outgoing: &mut [OutboundPacket<P::Buf>],
        replies: &[Reply<'_>],
    ) {
        let known = replies.get(..outgoing.len());
        if known.is_some_and(|all| all.iter().all(|it| matches!(it, Reply::ToPort(_)))) {
            return;
        }

        let tables = context.tables;
        for (place, packets) in places.over(outgoing) {
            let Some(outbound) = place.and_then(|place| self.sad.outbound(place)) else { continue };
            let Some(peer) = tables.guarded_peer(outbound.slot) else { continue };

            let bypasses = |buf: &mut P::Buf| {
                !tables.admits(
                    outbound.slot,
                    peer,
                    packet_in(buf),
                    tables.is_from_kernel(buf.bytes()),
                )
            };
            for packet in packets.iter_mut().filter(|it| it.inner().history != History::Generated) {
                if packet.buf.take_if(bypasses).is_some() {
                    context.drop_packet(DropReason::NatBypassed);
                }
            }
        }
    }
}

impl Tables {
    /// Returns the peer of the SA in `slot`, if its source NAT must not be bypassed.
    #[inline(always)]
    fn guarded_peer(&self, slot: SaSlot) -> Option<&NatPeer> {
        let peer = self.nat.peers.get(slot).filter(|it| it.source_nat)?;
        let is_open = self.tunnel.allows_nat_bypass && self.access.allow_to_peer(slot).is_none();
        (!is_open).then_some(peer)
    }

    /// Returns whether a shared port has read `frame` from the machine's kernel.
    fn is_from_kernel(&self, frame: &[u8]) -> bool {
        ethernet::View::parse(frame).is_ok_and(|it| it.source() == self.port_mac(Side::Inside))
    }

    fn admits(&self, slot: SaSlot, peer: &NatPeer, packet: &[u8], is_from_kernel: bool) -> bool {
        // `restore_replies` checks the mapping.
        if self.nat.has_address(PackedFlow::address(PackedFlow::destination_of(packet))) {
            return true;
        }

        // Any router on the path of a flow may report an error.
        let own = || PackedFlow::parse_packet(packet).ok().map(|(flow, _)| flow);
        let Some(flow) = PackedFlow::reply_key_of_icmp_error(packet).or_else(own) else {
            return false;
        };
        match self.serves(flow.key().src.into()) {
            true => self.allows_reply_to_packet(slot, packet),
            false => self.knows_own_address(peer, flow.key(), is_from_kernel),
        }
    }

    /// Returns whether packets of `flow` reach the peer of the SA in `slot` only through a NAT port.
    pub(crate) fn needs_nat_port(&self, slot: SaSlot, flow: &Flow) -> bool {
        let (Some(peer), Flow::V4(flow)) = (self.guarded_peer(slot), flow) else { return false };
        // The replies from the machine's other networks return through its kernel.
        !self.serves(flow.src.into()) && !self.knows_own_address(peer, *flow, true)
    }

    /// Returns whether the sender of a flow to a peer exchanges packets with that peer untranslated.
    fn knows_own_address(&self, peer: &NatPeer, flow: FlowKey, is_from_kernel: bool) -> bool {
        let reply = Flow::V4(flow.reversed());
        let is_forwarded = self.onward_sa(&Flow::V4(flow)).is_some_and(|it| it.is_ok());
        if is_forwarded || self.onward_sa(&reply).is_some() {
            return true;
        }

        match self.neighbour_for(&reply, flow.src.into()) {
            // The machine's kernel gets the peer's packets as they are.
            Ok(None) => {
                is_from_kernel || self.tunnel.allows_nat_bypass || !self.is_behind_kernel(flow.src)
            }
            Ok(Some(_)) => self.is_nat_exempt(peer, flow.reversed()),
            Err(_) => false,
        }
    }
}
