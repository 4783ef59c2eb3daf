//! Node: packets for this member's own addresses, which are handled with or without a lease.

use crate::nodes::classify::{checked_packet, echo};
use crate::trunk::sides::may_be_ipsec;
use crate::worker::{Context, Nodes};
use holdfast_packet::ethernet::{self, TYPE_IPV4, TYPE_IPV6};
use holdfast_packet::{PacketBuf, Port, Side, ipv4, ipv6, ndp};

impl<P: Port> Nodes<P> {
    /// Handles a packet addressed to this cluster member's own IP address, or the reply to its path
    /// test, and returns any other frame to the caller.
    pub(crate) fn for_this_member(
        &mut self,
        context: &Context<'_>,
        side: Side,
        buf: P::Buf,
    ) -> Option<P::Buf> {
        if self.punt_test_reply(context, side, buf.bytes()) {
            return None;
        }
        if context.tables.member.is_empty() || !is_for_member(context, side, buf.bytes()) {
            return Some(buf);
        }
        let packet = buf.bytes().get(ethernet::HEADER_LEN..).unwrap_or_default();
        let is_v4 = ipv4::View::parse(packet).is_ok();
        if is_v4 && context.tables.member.to_kernel.get(side.index()) == Some(&true) {
            self.punt_to_kernel(context, side, buf.bytes());
            return None;
        }
        let done = if !is_v4 {
            self.answer_echo_v6(context, side, &buf)
        } else {
            checked_packet(packet)
                .and_then(|packet| echo(&packet))
                .map(|()| self.answer_echo(context, side, buf))
        };
        if let Err(reason) = done {
            context.drop_packet(reason);
        }
        None
    }
}

/// Returns whether a frame is sent to our MAC address and this member's own IP address. Neighbour
/// discovery is excluded, because other stages of the packet pipeline handle it.
fn is_for_member(context: &Context<'_>, side: Side, frame: &[u8]) -> bool {
    let Ok(frame) = ethernet::View::parse(frame) else { return false };
    if !context.tables.receives(side, frame.destination()) {
        return false;
    }
    // Peers may connect to the member's own address too.
    let is_common = |address| side == Side::Outside && context.tables.is_common(address);
    let destination = match frame.ether_type() {
        TYPE_IPV4 => match ipv4::View::parse(frame.payload()) {
            Ok(packet)
                if is_common(packet.destination().into())
                    && may_be_ipsec(&packet, context.tables) =>
            {
                return false;
            }
            packet => packet.map(|packet| packet.destination().into()),
        },
        TYPE_IPV6 => match ipv6::View::parse(frame.payload()) {
            Ok(packet) if !ndp::is_message(&packet) && !is_common(packet.destination().into()) => {
                Ok(packet.destination().into())
            }
            _ => return false,
        },
        _ => return false,
    };
    destination.is_ok_and(|destination| context.tables.member.has(side, destination))
}
