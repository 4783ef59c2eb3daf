//! ICMP errors to the senders of packets that cannot be forwarded.
//!
//! ```text
//!   target --packet--> dropped --error from the inside address--> the packet's source MAC address
//!   peer   --packet--> dropped --error from a service address--> the peer's tunnel, like any reply
//! ```
//!
//! An error into a tunnel gets another source address if the SA's selectors require it.

use crate::control::counters::Metric;
use crate::control::tables::{AddressesV6, Tables};
use crate::nat::Waiter;
use crate::nodes::classify::source_of;
use crate::nodes::inner::{Inner, packet_in};
use crate::nodes::outbound::OutboundBurst;
use crate::worker::{Context, Nodes, Origin};
use holdfast_ipsec::{DropReason, SaSlot};
use holdfast_packet::address_translation::change_address;
use holdfast_packet::port_translation::{End, change_port};
use holdfast_packet::{
    MacAddr, PackedFlow, PackedFlowV6, PacketBuf, Port, Side, ethernet, icmp, icmpv6, ipv4, ipv6,
    ipv6::PROTOCOL_ICMPV6,
};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The maximum number of ICMP errors of each kind per poll, so that a sender that ignores them
/// cannot cause a flood (RFC 1812, 4.3.2.8; RFC 4443, 2.4 (f)).
const REPORTS_PER_POLL: usize = 8;
/// The maximum number of bytes quoted in an ICMP error, which is at most 576 bytes long (RFC 1812,
/// 4.3.2.3).
const QUOTED_LEN_MAX: usize = 576 - ipv4::HEADER_LEN - icmp::HEADER_LEN;
/// The most bytes of a packet quoted in an ICMPv6 error, which is no longer than the smallest MTU
/// (RFC 4443, 2.4).
const QUOTED_LEN_MAX_V6: usize = ipv6::MIN_MTU - ipv6::HEADER_LEN - icmpv6::HEADER_LEN;

/// The reason why a packet cannot be forwarded, which selects the ICMP error to send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IcmpErrorKind {
    /// The packet exceeds this MTU in bytes, which causes Fragmentation Needed or Packet Too Big.
    TooBig(usize),
    /// The packet's TTL or hop limit has expired.
    Expired,
    /// Peers are not allowed to reach the destination.
    Prohibited,
    /// The access rules of the peer's connection deny the packet.
    Denied,
    /// There is no route to the destination.
    NoRoute,
    /// No service matches the protocol and the destination port.
    PortUnreachable,
}

impl IcmpErrorKind {
    /// Returns the counter of the errors of this kind that were sent.
    pub(super) const fn metric(self) -> Metric {
        match self {
            Self::TooBig(_) => Metric::TooBigReported,
            Self::Expired => Metric::TimeExceededReported,
            Self::Prohibited | Self::Denied | Self::NoRoute | Self::PortUnreachable => {
                Metric::UnreachableReported
            }
        }
    }

    /// Returns the ICMP and ICMPv6 Destination Unreachable codes for this kind of error, or `None`
    /// if the packet was too big or its TTL expired.
    const fn unreachable(self) -> Option<(u8, u8)> {
        match self {
            Self::Prohibited | Self::Denied => {
                Some((icmp::CODE_PROHIBITED, icmpv6::CODE_PROHIBITED))
            }
            Self::NoRoute => Some((icmp::CODE_NO_ROUTE, icmpv6::CODE_NO_ROUTE)),
            Self::PortUnreachable => {
                Some((icmp::CODE_PORT_UNREACHABLE, icmpv6::CODE_PORT_UNREACHABLE))
            }
            Self::TooBig(_) | Self::Expired => None,
        }
    }
}

/// The number of ICMP errors that a worker may still send in its current poll for packets. Each
/// kind has its own budget, so that a flood of packets with an expired TTL cannot block path MTU
/// discovery.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReportsLeft {
    too_big: usize,
    expired: usize,
    unreachable: usize,
}

impl ReportsLeft {
    pub(crate) const fn of_a_poll() -> Self {
        let [too_big, expired, unreachable] = [REPORTS_PER_POLL; 3];
        Self { too_big, expired, unreachable }
    }

    /// Uses up one ICMP error of this kind from the budget of the worker's current poll for
    /// packets. Returns `None` if the budget is exhausted.
    fn take(&mut self, error_kind: IcmpErrorKind) -> Option<()> {
        let left = match error_kind {
            IcmpErrorKind::TooBig(_) => &mut self.too_big,
            IcmpErrorKind::Expired => &mut self.expired,
            IcmpErrorKind::Prohibited | IcmpErrorKind::NoRoute | IcmpErrorKind::PortUnreachable => {
                &mut self.unreachable
            }
            // Each SA has a budget of its own, so that no peer can use up another's.
            IcmpErrorKind::Denied => return Some(()),
        };
        *left = left.checked_sub(1)?;
        Some(())
    }
}

impl<P: Port> Nodes<P> {
    /// Sends an ICMP error to the inside sender of the packet in `frame`, if an error is allowed.
    #[cold]
    pub(crate) fn report_inside(
        &mut self,
        context: &Context<'_>,
        frame: &[u8],
        error_kind: IcmpErrorKind,
    ) {
        let Ok(link) = ethernet::View::parse(frame) else { return };
        let mac_address = link.source();
        let error = self.error(context, Side::Inside, mac_address, link.payload(), error_kind);
        let Some(error) = error else { return };
        context.counters.add(error_kind.metric(), 1);
        if self.io.local_mac() == Some(mac_address) {
            self.io.send_local(error);
        } else if mac_address == context.tables.inside_mac
            && (context.tables.nat.reply_flow(packet_in(&error)).is_some()
                || context.tables.is_peer_address(source_of(frame)))
        {
            // The sender is a peer. The error waits, because this burst is being numbered.
            self.wait_or_drop(
                context,
                SaSlot::NONE,
                Waiter::FromInside(error),
                DropReason::NoPolicy,
            );
        } else {
            self.io.send(Side::Inside, error);
        }
    }

    /// Sends an ICMP error about a packet from a peer, if an error is allowed. The packet has the
    /// ports that the peer used.
    #[cold]
    pub(crate) fn report_to_peer(
        &mut self,
        context: &Context<'_>,
        packet: &[u8],
        error_kind: IcmpErrorKind,
    ) {
        self.report_with_port(context, packet, None, error_kind);
    }

    /// Sends a peer an ICMP error about its packet of the flow `connection`. The packet's
    /// destination port may have been translated, so the error quotes the port that the peer used.
    #[cold]
    pub(crate) fn report_translated<K: Inner>(
        &mut self,
        context: &Context<'_>,
        packet: &[u8],
        connection: &K,
        error_kind: IcmpErrorKind,
    ) {
        let (_, peers_port) = connection.into_flow().ports();
        self.report_with_port(context, packet, Some(peers_port), error_kind);
    }

    /// Sends an ICMP error through the tunnel to a peer, quoting `peers_port` if it is given. The
    /// error skips the port translation of targets' replies, which would also change the quote of a
    /// packet that the peer sent directly to a target's listening port.
    fn report_with_port(
        &mut self,
        context: &Context<'_>,
        packet: &[u8],
        peers_port: Option<u16>,
        error_kind: IcmpErrorKind,
    ) {
        let own = context.tables.inside_mac;
        let Some(mut error) = self.error(context, Side::Outside, own, packet, error_kind) else {
            return;
        };
        let message = error.bytes_mut().get_mut(ethernet::HEADER_LEN..).unwrap_or_default();
        change_port(message, End::Source, |_, _, _| peers_port);
        let replies = fit_to_tunnel::<PackedFlow>(context.tables, message);
        let replies_v6 = fit_to_tunnel::<PackedFlowV6>(context.tables, message);
        if replies.is_none() && replies_v6.is_none() {
            // The packet was too short to have ports, so no SA is known to cover its flow.
            return;
        }
        context.counters.add(error_kind.metric(), 1);
        let (mut outgoing, mut outgoing_v6) = (OutboundBurst::new(), OutboundBurst::new());
        if replies_v6.is_some() && context.tables.v6.is_none() {
            // The inside of this gateway takes no IPv6.
            let own = AddressesV6 { inside: Ipv6Addr::UNSPECIFIED, service: Ipv6Addr::UNSPECIFIED };
            outgoing_v6.extend(self.inside_v6(context, error, &own));
        } else {
            self.other_from_inside(context, error, false, &mut outgoing, &mut outgoing_v6);
        }
        if let Some(replies) = replies.filter(|_| !outgoing.is_empty()) {
            outgoing.mark_as_errors_on(replies);
            self.outbound(context, &mut outgoing, Origin::Port);
        }
        if let Some(replies) = replies_v6.filter(|_| !outgoing_v6.is_empty()) {
            outgoing_v6.mark_as_errors_on(replies);
            self.outbound(context, &mut outgoing_v6, Origin::Port);
        }
    }

    /// Builds the ICMP error about `packet`, as a frame that leaves on `side` for the given MAC
    /// address.
    pub(super) fn error(
        &mut self,
        context: &Context<'_>,
        side: Side,
        mac_address: MacAddr,
        packet: &[u8],
        error_kind: IcmpErrorKind,
    ) -> Option<P::Buf> {
        match ipv4::View::parse(packet) {
            Ok(packet) => self.error_v4(context, side, mac_address, &packet, error_kind),
            Err(_) => self.error_v6(
                context,
                side,
                mac_address,
                &ipv6::View::parse(packet).ok()?,
                error_kind,
            ),
        }
    }

    fn error_v4(
        &mut self,
        context: &Context<'_>,
        side: Side,
        mac_address: MacAddr,
        packet: &ipv4::View<'_>,
        error_kind: IcmpErrorKind,
    ) -> Option<P::Buf> {
        let own = match side {
            Side::Inside => context.tables.inside_error_source(),
            Side::Outside => {
                let (first, asked) = (context.tables.service, packet.destination());
                if uses_destination_as_source(context.tables, asked.into(), error_kind)? {
                    asked
                } else if first.is_unspecified() {
                    // The gateway has no service address.
                    context.tables.inside
                } else {
                    first
                }
            }
        };
        if !is_reportable(packet, error_kind) {
            return None;
        }
        self.reports_left.take(error_kind)?;
        let quoted = packet.bytes().get(..packet.total_len().min(QUOTED_LEN_MAX))?;
        let message = match error_kind {
            IcmpErrorKind::TooBig(largest) => {
                let mtu = u16::try_from(largest).unwrap_or(u16::MAX);
                icmp::Repr::FragmentationNeeded { mtu, packet: quoted }
            }
            _ => match error_kind.unreachable() {
                Some((code, _)) => icmp::Repr::Unreachable { code, packet: quoted },
                None => icmp::Repr::TimeExceeded { packet: quoted },
            },
        };
        let macs = (mac_address, context.tables.inside_mac);
        self.icmp_frame(side, macs, (own, packet.source()), &message)
    }

    fn error_v6(
        &mut self,
        context: &Context<'_>,
        side: Side,
        mac_address: MacAddr,
        packet: &ipv6::View<'_>,
        error_kind: IcmpErrorKind,
    ) -> Option<P::Buf> {
        let own = match (side, context.tables.v6) {
            (Side::Inside, addresses) => addresses?.inside,
            // The gateway has no IPv6 address in the tunnel.
            (Side::Outside, None) => Some(packet.destination()).filter(|it| !it.is_multicast())?,
            (Side::Outside, Some(addresses)) => {
                let (first, asked) = (addresses.service, packet.destination());
                if uses_destination_as_source(context.tables, asked.into(), error_kind)? {
                    asked
                } else {
                    first
                }
            }
        };
        if !is_reportable_v6(packet, error_kind) {
            return None;
        }
        self.reports_left.take(error_kind)?;
        let quoted = packet.bytes().get(..packet.total_len().min(QUOTED_LEN_MAX_V6))?;
        let message = match error_kind {
            IcmpErrorKind::TooBig(largest) => {
                let mtu = u32::try_from(largest).unwrap_or(u32::MAX);
                icmpv6::Repr::PacketTooBig { mtu, packet: quoted }
            }
            _ => match error_kind.unreachable() {
                Some((_, code)) => icmpv6::Repr::Unreachable { code, packet: quoted },
                None => icmpv6::Repr::TimeExceeded { packet: quoted },
            },
        };
        let macs = (mac_address, context.tables.inside_mac);
        self.icmpv6_frame(side, macs, (own, packet.source()), &message)
    }

    /// Builds an Ethernet frame that carries an ICMP message.
    fn icmp_frame(
        &mut self,
        side: Side,
        (destination, source): (MacAddr, MacAddr),
        (from, to): (Ipv4Addr, Ipv4Addr),
        message: &icmp::Repr<'_>,
    ) -> Option<P::Buf> {
        let link = ethernet::Repr { destination, source, ether_type: ethernet::TYPE_IPV4 };
        let header = ipv4::Repr::new(from, to, ipv4::PROTOCOL_ICMP, message.buffer_len());
        let len = ethernet::HEADER_LEN + ipv4::HEADER_LEN + message.buffer_len();
        let mut buf = self.io.alloc(side, len)?;
        let bytes = buf.bytes_mut();
        link.emit(bytes).ok()?;
        header.emit(bytes.get_mut(ethernet::HEADER_LEN..)?).ok()?;
        message.emit(bytes.get_mut(ethernet::HEADER_LEN + ipv4::HEADER_LEN..)?).ok()?;
        Some(buf)
    }
}

/// Prepares an ICMP error for the SA that carries the replies to the packet that it quotes, and
/// returns the flow of those replies. Returns `None` for any other packet.
///
/// Most peers match only an error's own header against their selectors. If that header does not
/// select the same SA, the error gets the quoted packet's destination as its source.
#[cold]
pub(crate) fn fit_to_tunnel<K: Inner>(tables: &Tables, error: &mut [u8]) -> Option<K> {
    let replies = K::reply_key_of_icmp_error(error)?;
    let (own, _) = K::parse_packet(error).ok()?;
    let policy = |flow: K| tables.policy(&flow.into_flow());
    let sa = policy(replies);
    // With ECMP, the error's own header may select another tunnel although it fits this one.
    if policy(own) != sa && !sa.is_some_and(|sa| tables.routes.has_path(sa.slot, &own.into_flow()))
    {
        let (source, _) = replies.into_flow().addresses();
        change_address(error, End::Source, |address| (address != source).then_some(source));
    }
    Some(replies)
}

/// Chooses the preferred source address of an ICMP error to a peer: `true` for the original packet's
/// `destination`, which is a service address, and `false` for the primary service address.
///
/// Returns `None` if no error should be sent, because the destination is neither served nor routed.
/// Only a Destination Unreachable error is sent about such a packet.
fn uses_destination_as_source(
    tables: &Tables,
    destination: IpAddr,
    error_kind: IcmpErrorKind,
) -> Option<bool> {
    let is_served = tables.serves(destination);
    let is_routed = error_kind.unreachable().is_some()
        || !tables.inside_routes.are_closed()
        || tables.is_peer_address(destination);
    (is_served || is_routed).then_some(is_served)
}

/// Returns whether an ICMP error may be sent about a packet (RFC 1122, 3.2.2; RFC 1812, 4.3.2.7).
/// Fragmentation Needed is sent only if DF is set (RFC 1191, 4; RFC 4301, 8.2.1).
fn is_reportable(packet: &ipv4::View<'_>, error_kind: IcmpErrorKind) -> bool {
    let [network, ..] = packet.source().octets();
    // Excludes "this network", loopback, multicast, and the reserved range including broadcast.
    let from_one_host = !matches!(network, 0 | 127 | 224..);
    let to_one_host = !packet.destination().is_multicast() && !packet.destination().is_broadcast();
    let message_type = packet.payload().first();
    let is_error = packet.protocol() == ipv4::PROTOCOL_ICMP
        && message_type.is_none_or(|message_type| icmp::is_error(*message_type));
    let is_asked_for = !matches!(error_kind, IcmpErrorKind::TooBig(_)) || packet.dont_fragment();
    from_one_host && to_one_host && packet.fragment_offset() == 0 && !is_error && is_asked_for
}

/// Returns whether an ICMPv6 error may be sent about a packet (RFC 4443, 2.4). Packet Too Big is
/// also sent for multicast packets and non-initial fragments, because only the sender can fragment
/// them.
fn is_reportable_v6(packet: &ipv6::View<'_>, error_kind: IcmpErrorKind) -> bool {
    let (source, destination) = (packet.source(), packet.destination());
    let from_one_host = !source.is_unspecified() && !source.is_multicast();
    let is_first = packet.fragment().is_none_or(|fragment| fragment.offset == 0);
    let message_type = packet.payload().first();
    let is_error = is_first
        && packet.protocol() == PROTOCOL_ICMPV6
        && message_type.is_none_or(|message_type| icmpv6::is_error(*message_type));
    let is_too_big = matches!(error_kind, IcmpErrorKind::TooBig(_));
    from_one_host && !is_error && (is_too_big || is_first && !destination.is_multicast())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_packet::frame;

    const HOST: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 10);
    const OTHER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
    const TOO_BIG: IcmpErrorKind = IcmpErrorKind::TooBig(1400);

    fn reportable(packet: &[u8]) -> [bool; 2] {
        let view = ipv4::View::parse(packet).unwrap();
        [TOO_BIG, IcmpErrorKind::Expired].map(|error_kind| is_reportable(&view, error_kind))
    }

    fn packet(source: Ipv4Addr, destination: Ipv4Addr, protocol: u8, first: u8) -> Vec<u8> {
        let header = ipv4::Repr::new(source, destination, protocol, 0);
        frame::ipv4_packet(&ipv4::Repr { dont_fragment: true, ..header }, &[first; 8])
    }

    #[test]
    fn icmp_errors_require_unicast_source_and_destination() {
        let udp =
            |source, destination| reportable(&packet(source, destination, ipv4::PROTOCOL_UDP, 0));
        assert_eq!(udp(HOST, OTHER), [true; 2]);
        for nobody in ["0.0.0.0", "0.1.2.3", "127.0.0.1", "224.0.0.1", "240.0.0.1"] {
            assert_eq!(udp(nobody.parse().unwrap(), OTHER), [false; 2], "{nobody}");
        }
        for many in [Ipv4Addr::new(224, 0, 0, 1), Ipv4Addr::BROADCAST] {
            assert_eq!(udp(HOST, many), [false; 2], "{many}");
            assert_eq!(udp(many, OTHER), [false; 2], "{many}");
        }
    }

    #[test]
    fn no_icmp_error_is_sent_about_icmp_errors_or_non_initial_fragments() {
        let icmp = |kind| reportable(&packet(HOST, OTHER, ipv4::PROTOCOL_ICMP, kind));
        let reported: Vec<u8> = (0..=18).filter(|kind| icmp(*kind) == [true; 2]).collect();
        assert_eq!(reported, [0, 1, 2, 6, 7, 8, 9, 10, 13, 14, 15, 16, 17, 18]);
        let mut fragment = packet(HOST, OTHER, ipv4::PROTOCOL_UDP, 0);
        fragment[6] |= 0x20;
        assert_eq!(reportable(&fragment), [true; 2], "the first");
        fragment[7] = 1;
        assert_eq!(reportable(&fragment), [false; 2]);
    }

    #[test]
    fn packet_without_df_gets_time_exceeded_but_not_fragmentation_needed() {
        let mut packet = packet(HOST, OTHER, ipv4::PROTOCOL_UDP, 0);
        packet[6] = 0;
        assert_eq!(reportable(&packet), [false, true]);
    }

    #[test]
    fn icmpv6_packet_too_big_is_also_sent_for_multicast_and_non_initial_fragments() {
        let host = Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x10);
        let many = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
        let reportable = |source, destination, protocol, payload: &[u8]| {
            let header = ipv6::Repr::new(source, destination, protocol, 0);
            let packet = frame::ipv6_packet(&header, payload);
            let view = ipv6::View::parse(&packet).unwrap();
            [TOO_BIG, IcmpErrorKind::Expired].map(|error_kind| is_reportable_v6(&view, error_kind))
        };
        let udp =
            |source, destination| reportable(source, destination, ipv4::PROTOCOL_UDP, &[0; 8]);
        assert_eq!(udp(host, host), [true; 2]);
        assert_eq!(udp(host, many), [true, false]);
        assert_eq!(udp(many, host), [false; 2]);
        assert_eq!(udp(Ipv6Addr::UNSPECIFIED, host), [false; 2]);
        assert_eq!(
            reportable(host, host, PROTOCOL_ICMPV6, &[icmpv6::TYPE_ECHO_REQUEST; 8]),
            [true; 2]
        );
        assert_eq!(
            reportable(host, host, PROTOCOL_ICMPV6, &[icmpv6::TYPE_TIME_EXCEEDED; 8]),
            [false; 2]
        );
        // A Fragment header whose next header is ICMPv6. Only in the first fragment is the next
        // byte the ICMPv6 type.
        let fragment = |place| [PROTOCOL_ICMPV6, 0, 0, place, 0, 0, 0, 1, 1, 1, 1, 1, 1, 1, 1, 1];
        assert_eq!(reportable(host, host, 44, &fragment(1)), [false; 2]);
        assert_eq!(reportable(host, host, 44, &fragment(8)), [true, false]);
    }
}
