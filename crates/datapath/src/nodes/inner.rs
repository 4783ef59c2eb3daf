//! An abstraction over inner IPv4 and IPv6 packets, so that each node is written once and compiled
//! separately for each IP version.

use crate::control::events::EventSink;
use crate::control::tables::{RateLimit, SaRef, Tables};
use crate::nodes::classify::InnerPacket;
use crate::nodes::delivery::Rewrites;
use crate::nodes::fragmentation::FragmentDestination;
use crate::nodes::fragments::FragmentTable;
use crate::nodes::io::Io;
use crate::nodes::outer::{FLOW_LABEL_BITS, TosAndDf};
use crate::state::admissions::Admissions;
use crate::state::allowed::AllowedCache;
use crate::state::destinations::Destinations;
use crate::state::flows::FlowTable;
use crate::state::key::Key;
use crate::worker::{Nodes, Origin};
use holdfast_ipsec::{AddressRange, DropReason, InboundSa, PacketLayout, PlainPacket, Spd};
use holdfast_packet::{
    FastPathHeader, FastPathHeaderV6, FlowKey, FlowKeyV6, IpFlow, PackedFlow, PackedFlowV6,
    PacketBuf, Port, ethernet, ipv4, ipv6, tcp,
};
use std::net::{Ipv4Addr, Ipv6Addr};

/// The offset of the sequence number in a TCP header.
const TCP_SEQUENCE_AT: usize = 4;
/// The offset of the flags in a TCP header.
const TCP_FLAGS_AT: usize = 13;
/// The TCP flags (SYN, FIN and RST) that the flow table tracks.
pub(crate) const OPENS_OR_CLOSES: u8 = tcp::FLAG_SYN | tcp::FLAG_FIN | tcp::FLAG_RST;

/// A worker's flow table, fragment table and related caches for one IP version.
#[derive(Debug)]
pub(crate) struct Connections<B, K: Key> {
    pub(crate) flows: FlowTable<K>,
    pub(crate) rewrites: Rewrites,
    /// The table of IP fragments from VPN peers, each stored with its flow.
    pub(crate) fragments: FragmentTable<(B, K), K>,
    /// The rate limiter for the events that report that the flow table has no room for established
    /// connections.
    pub(crate) overflows: RateLimit,
    pub(crate) allowed: AllowedCache<K>,
    pub(crate) destinations: Destinations<K>,
    pub(crate) admissions: Admissions<K>,
}

impl<B, K: Key> Connections<B, K> {
    /// Creates a worker's empty fragment table and a flow table for `flows` flows, and allocates
    /// all of their memory.
    pub(crate) fn new(flows: usize) -> Self {
        Self {
            flows: FlowTable::new(flows),
            rewrites: Rewrites::new(),
            fragments: FragmentTable::new(),
            overflows: RateLimit::default(),
            allowed: AllowedCache::new(flows),
            destinations: Destinations::new(flows),
            admissions: Admissions::new(flows),
        }
    }
}

/// The parts of a worker's state (flows, port I/O and event sink) that a packet
/// processing stage borrows mutably at the same time.
pub(crate) struct Parts<'a, P: Port, K: Key> {
    pub(crate) connections: &'a mut Connections<P::Buf, K>,
    pub(crate) io: &'a mut Io<P>,
    pub(crate) events: &'a mut EventSink,
}

/// The flow key of one IP version, with the operations that the packet processing stages need on
/// packets of that version.
pub(crate) trait Inner: Key {
    const ETHER_TYPE: u16;
    /// Whether the gateway may fragment oversized packets (IPv4), or only their senders may (IPv6).
    const ROUTERS_MAY_FRAGMENT: bool;
    /// The flow key in unpacked form, with separate address, port and protocol fields.
    type Unpacked: IpFlow<Packed = Self>;

    fn parts<P: Port>(nodes: &mut Nodes<P>) -> Parts<'_, P, Self>;

    /// Returns the flow if it is IPv4, which stateful NAT requires.
    #[inline]
    fn as_v4(&mut self) -> Option<&mut PackedFlow> {
        None
    }

    fn protocol(&self) -> u8;
    #[must_use]
    fn reversed(&self) -> Self;
    /// Returns whether the flow's destination is the first service address of its IP version.
    fn is_for_first_service(&self, tables: &Tables) -> bool;
    /// Returns whether the flow's destination is a service address.
    #[inline]
    fn is_served(&self, tables: &Tables) -> bool {
        self.is_for_first_service(tables)
            || tables.is_additional_service(self.into_flow().addresses().1)
    }

    /// Prefetches the security policy of a flow; see [`Spd::prefetch`].
    fn prefetch_policy(&self, spd: &Spd<SaRef>);
    /// Returns the security policy that matches a flow; see [`Spd::lookup`].
    fn policy(&self, spd: &Spd<SaRef>) -> Option<SaRef>;
    /// Returns the SA of the best security policy for a flow, but only if that policy's remote
    /// address range is smaller than `addresses`; see [`Spd::lookup_narrower`].
    fn narrower_policy(&self, spd: &Spd<SaRef>, addresses: &AddressRange) -> Option<SaRef>;
    /// For an ICMP error, returns the flow of the replies to the packet that it quotes; see
    /// [`FlowKey::reply_key_of_icmp_error`].
    fn reply_key_of_icmp_error(packet: &[u8]) -> Option<Self> {
        let packet = Self::Unpacked::view(packet).ok()?;
        Some(Self::Unpacked::reply_key_of_icmp_error(&packet)?.packed())
    }

    /// Returns the TOS and Don't Fragment fields of an inner packet, which may be copied to the
    /// tunnel's outer header.
    fn tos_and_df(packet: &[u8]) -> TosAndDf;
    /// Decrements a TTL or hop limit that is known to be above 1. Returns `None` if the packet is
    /// shorter than a header.
    fn decrement_ttl_unchecked(packet: &mut [u8]) -> Option<u8>;
    /// Returns whether a TCP packet may open a connection.
    fn may_open(packet: &[u8]) -> bool;
    /// Returns whether a TCP packet may have SYN, FIN or RST set. This costs as much as
    /// [`may_open`](Self::may_open).
    fn may_open_or_close(packet: &[u8]) -> bool;
    /// Returns a packet from its transport header on, or `None` if it is malformed or a later
    /// fragment.
    fn transport(packet: &[u8]) -> Option<&[u8]>;
    /// Returns the flags of a TCP packet.
    fn tcp_flags(packet: &[u8]) -> Option<u8> {
        Self::transport(packet)?.get(TCP_FLAGS_AT).copied()
    }
    /// Returns the sequence number of a TCP packet.
    fn tcp_sequence(packet: &[u8]) -> Option<u32> {
        let field = Self::transport(packet)?.get(TCP_SEQUENCE_AT..)?;
        field.first_chunk().copied().map(u32::from_be_bytes)
    }
    /// Returns whether `packet`, which belongs to this flow, is a TCP segment with ACK or RST.
    fn is_established(&self, packet: &[u8]) -> bool {
        self.protocol() == ipv4::PROTOCOL_TCP
            && Self::tcp_flags(packet).is_some_and(|it| it & (tcp::FLAG_ACK | tcp::FLAG_RST) != 0)
    }
    /// Returns the IPv6 flow label, or 0 for IPv4.
    fn flow_label(packet: &[u8]) -> u32;
    /// Returns whether a packet is a fragment.
    fn is_fragment(packet: &[u8]) -> bool {
        Self::Unpacked::view(packet).is_ok_and(|packet| Self::Unpacked::is_fragment(&packet))
    }
    /// Returns whether routers may fragment a packet.
    fn may_be_fragmented(packet: &[u8]) -> bool;
    /// Parses an inner (cleartext) IP packet into its flow key and its [`InnerPacket`] metadata.
    fn parse_packet(packet: &[u8]) -> Result<(Self, InnerPacket), DropReason>;
    /// Returns the flow, the length and the TTL or hop limit of a valid TCP or UDP packet that qualifies
    /// for the fast path.
    fn parse_plain(packet: &[u8]) -> Option<(Self, u16, u8)>;
    /// Returns the key of a fragment's datagram and, for the first fragment, its connection.
    /// Returns `None` if the packet is malformed or a first fragment is too short to hold the
    /// ports.
    fn datagram(fragment: &[u8]) -> Option<(Self, Option<Self>)>;

    /// Converts a number to an address.
    fn address(bits: Self::Bits) -> <Self::Unpacked as IpFlow>::Address;
    /// Returns the range between two addresses.
    fn range(ends: (Self::Bits, Self::Bits)) -> AddressRange;
    /// Returns the destination address of a packet.
    fn destination_of(packet: &[u8]) -> Self::Bits;
    /// Sets the ECN field of a packet.
    fn set_ecn(packet: &mut [u8], ecn: u8);
    /// Returns the protocol of a packet's payload if the packet has no options or extension headers
    /// and is not a fragment.
    fn plain_protocol(packet: &[u8]) -> Option<u8>;

    /// Parses the packet that a decrypted ESP packet tunnels, if it qualifies for the fast path.
    fn in_tunnel(layout: impl PacketLayout, esp: &[u8]) -> Option<PlainPacket<Self>>;
    /// See [`InboundSa::quickly_selects`].
    fn is_quickly_selected(&self, sa: &InboundSa) -> bool;

    /// Returns the routing information for the fragments of a packet that is too long for its
    /// tunnel, or `None` if only the sender may fragment it.
    fn tunnel_fragment_destination(
        flow: Self,
        inner: InnerPacket,
        origin: Origin,
    ) -> Option<FragmentDestination>;
    /// Returns the routing information for the fragments of a packet that is too long for the link
    /// to its target, or `None` if only the sender may fragment it.
    fn target_fragment_destination(flow: Self, connection: Self) -> Option<FragmentDestination>;
}

/// Returns the IP packet in an Ethernet frame.
#[inline]
pub(crate) fn packet_in<B: PacketBuf>(frame: &B) -> &[u8] {
    frame.bytes().get(ethernet::HEADER_LEN..).unwrap_or_default()
}

/// Returns whether the payload of a first fragment has its whole TCP or UDP header. A shorter one
/// would hide its TCP flags and escape port translation (RFC 1858, 3.2).
const fn has_whole_header(protocol: u8, payload: &[u8]) -> bool {
    match protocol {
        ipv4::PROTOCOL_TCP => payload.len() >= tcp::HEADER_LEN,
        ipv4::PROTOCOL_UDP => payload.len() >= holdfast_packet::udp::HEADER_LEN,
        _ => true,
    }
}

impl Inner for PackedFlow {
    const ETHER_TYPE: u16 = ethernet::TYPE_IPV4;
    const ROUTERS_MAY_FRAGMENT: bool = true;
    type Unpacked = FlowKey;

    #[inline]
    fn as_v4(&mut self) -> Option<&mut Self> {
        Some(self)
    }

    #[inline]
    fn parts<P: Port>(nodes: &mut Nodes<P>) -> Parts<'_, P, Self> {
        let Nodes { v4: connections, io, events, .. } = nodes;
        Parts { connections, io, events }
    }

    #[inline]
    fn protocol(&self) -> u8 {
        Self::protocol(self)
    }

    #[inline]
    fn reversed(&self) -> Self {
        self.key().reversed().packed()
    }

    #[inline]
    fn is_for_first_service(&self, tables: &Tables) -> bool {
        self.key().dst == tables.service
    }

    #[inline]
    fn prefetch_policy(&self, spd: &Spd<SaRef>) {
        spd.prefetch(self.key().dst);
    }

    #[inline(always)]
    fn policy(&self, spd: &Spd<SaRef>) -> Option<SaRef> {
        spd.lookup(&self.key()).copied()
    }

    fn narrower_policy(&self, spd: &Spd<SaRef>, addresses: &AddressRange) -> Option<SaRef> {
        spd.lookup_narrower(&self.key(), addresses).copied()
    }

    #[inline]
    fn tos_and_df(packet: &[u8]) -> TosAndDf {
        TosAndDf::of_v4(packet)
    }

    #[inline]
    fn decrement_ttl_unchecked(packet: &mut [u8]) -> Option<u8> {
        packet.first_chunk_mut().map(ipv4::decrement_ttl_in_place)
    }

    #[inline]
    fn may_open(packet: &[u8]) -> bool {
        tcp::is_syn(packet)
    }

    #[inline]
    fn may_open_or_close(packet: &[u8]) -> bool {
        let byte = |at: usize| packet.get(at).copied().unwrap_or(0);
        byte(usize::from(byte(0) & 0x0f) * 4 + TCP_FLAGS_AT) & OPENS_OR_CLOSES != 0
    }

    fn transport(packet: &[u8]) -> Option<&[u8]> {
        let packet = ipv4::View::parse(packet).ok().filter(|it| it.fragment_offset() == 0)?;
        Some(packet.payload())
    }

    #[inline]
    fn flow_label(_: &[u8]) -> u32 {
        0
    }

    fn may_be_fragmented(packet: &[u8]) -> bool {
        ipv4::View::parse(packet).is_ok_and(|packet| !packet.dont_fragment())
    }

    fn parse_packet(packet: &[u8]) -> Result<(Self, InnerPacket), DropReason> {
        let packet = ipv4::View::parse(packet).map_err(|_| DropReason::Ipv4Malformed)?;
        InnerPacket::of(&packet)
    }

    #[inline(always)]
    fn parse_plain(packet: &[u8]) -> Option<(Self, u16, u8)> {
        let header = FastPathHeader::parse(packet)?;
        Some((header.flow()?, header.len, header.ttl))
    }

    fn datagram(fragment: &[u8]) -> Option<(Self, Option<Self>)> {
        let packet = ipv4::View::parse(fragment).ok()?;
        let datagram = FlowKey::reassembly_key(&packet).packed();
        if packet.fragment_offset() != 0 {
            return Some((datagram, None));
        }
        let flow = FlowKey::of_first_fragment(&packet)?.packed();
        has_whole_header(packet.protocol(), packet.payload()).then_some((datagram, Some(flow)))
    }

    #[inline(always)]
    fn address(bits: u32) -> Ipv4Addr {
        bits.into()
    }

    #[inline(always)]
    fn range((first, last): (u32, u32)) -> AddressRange {
        AddressRange::V4(first.into(), last.into())
    }

    #[inline(always)]
    fn destination_of(packet: &[u8]) -> u32 {
        let header = packet.first_chunk::<{ ipv4::HEADER_LEN }>();
        header.and_then(|it| it.last_chunk()).copied().map_or(0, u32::from_be_bytes)
    }

    #[inline]
    fn set_ecn(packet: &mut [u8], ecn: u8) {
        ipv4::set_ecn(packet, ecn);
    }

    #[inline(always)]
    fn plain_protocol(packet: &[u8]) -> Option<u8> {
        packet.first_chunk().filter(|header| ipv4::is_plain(header)).map(ipv4::protocol_of)
    }

    #[inline(always)]
    fn in_tunnel(layout: impl PacketLayout, esp: &[u8]) -> Option<PlainPacket> {
        PlainPacket::in_tunnel(layout, esp)
    }

    #[inline(always)]
    fn is_quickly_selected(&self, sa: &InboundSa) -> bool {
        sa.quickly_selects(*self)
    }

    fn tunnel_fragment_destination(
        flow: Self,
        inner: InnerPacket,
        origin: Origin,
    ) -> Option<FragmentDestination> {
        Some(FragmentDestination::Tunnel(flow, inner, origin))
    }

    fn target_fragment_destination(flow: Self, connection: Self) -> Option<FragmentDestination> {
        Some(FragmentDestination::Target(flow, connection))
    }
}

impl Inner for PackedFlowV6 {
    const ETHER_TYPE: u16 = ethernet::TYPE_IPV6;
    const ROUTERS_MAY_FRAGMENT: bool = false;
    type Unpacked = FlowKeyV6;

    #[inline]
    fn parts<P: Port>(nodes: &mut Nodes<P>) -> Parts<'_, P, Self> {
        let Nodes { v6: connections, io, events, .. } = nodes;
        Parts { connections, io, events }
    }

    #[inline]
    fn protocol(&self) -> u8 {
        Self::protocol(self)
    }

    #[inline]
    fn reversed(&self) -> Self {
        self.key().reversed().packed()
    }

    #[inline]
    fn is_for_first_service(&self, tables: &Tables) -> bool {
        tables.v6.is_some_and(|own| own.service == self.dst())
    }

    #[inline]
    fn prefetch_policy(&self, spd: &Spd<SaRef>) {
        spd.prefetch_v6(self.dst());
    }

    #[inline(always)]
    fn policy(&self, spd: &Spd<SaRef>) -> Option<SaRef> {
        spd.lookup_v6(&self.key()).copied()
    }

    fn narrower_policy(&self, spd: &Spd<SaRef>, addresses: &AddressRange) -> Option<SaRef> {
        spd.lookup_narrower_v6(&self.key(), addresses).copied()
    }

    #[inline]
    fn tos_and_df(packet: &[u8]) -> TosAndDf {
        TosAndDf::of_v6(packet)
    }

    #[inline]
    fn decrement_ttl_unchecked(packet: &mut [u8]) -> Option<u8> {
        ipv6::decrement_hop_limit(packet)
    }

    #[inline]
    fn may_open(packet: &[u8]) -> bool {
        tcp::may_be_syn_v6(packet)
    }

    #[inline]
    fn may_open_or_close(packet: &[u8]) -> bool {
        let byte = |at: usize| packet.get(at).copied().unwrap_or(0);
        // Extension headers are left to `tcp_flags`.
        byte(6) != ipv4::PROTOCOL_TCP
            || byte(ipv6::HEADER_LEN + TCP_FLAGS_AT) & OPENS_OR_CLOSES != 0
    }

    fn transport(packet: &[u8]) -> Option<&[u8]> {
        let packet = ipv6::View::parse(packet).ok()?;
        let is_first = packet.fragment().is_none_or(|fragment| fragment.offset == 0);
        is_first.then(|| packet.payload())
    }

    #[inline]
    fn flow_label(packet: &[u8]) -> u32 {
        packet.first_chunk().copied().map_or(0, u32::from_be_bytes) & FLOW_LABEL_BITS
    }

    fn may_be_fragmented(_: &[u8]) -> bool {
        false
    }

    fn parse_packet(packet: &[u8]) -> Result<(Self, InnerPacket), DropReason> {
        let packet = ipv6::View::parse(packet).map_err(|_| DropReason::Ipv6Malformed)?;
        InnerPacket::of_v6(&packet)
    }

    #[inline(always)]
    fn parse_plain(packet: &[u8]) -> Option<(Self, u16, u8)> {
        FastPathHeaderV6::parse(packet).map(|it| (it.flow, it.len, it.hop_limit))
    }

    fn datagram(fragment: &[u8]) -> Option<(Self, Option<Self>)> {
        let packet = ipv6::View::parse(fragment).ok()?;
        let place = packet.fragment()?;
        let (src, dst) = (packet.source(), packet.destination());
        let datagram = FlowKeyV6::reassembly_key(src, dst, place.identification).packed();
        if place.offset != 0 {
            return Some((datagram, None));
        }
        let flow = FlowKeyV6::of_first_fragment(&packet)?.packed();
        has_whole_header(packet.protocol(), packet.payload()).then_some((datagram, Some(flow)))
    }

    #[inline(always)]
    fn address(bits: u128) -> Ipv6Addr {
        bits.into()
    }

    #[inline(always)]
    fn range((first, last): (u128, u128)) -> AddressRange {
        AddressRange::V6(first.into(), last.into())
    }

    #[inline(always)]
    fn destination_of(packet: &[u8]) -> u128 {
        let header = packet.first_chunk::<{ ipv6::HEADER_LEN }>();
        header.and_then(|it| it.last_chunk()).copied().map_or(0, u128::from_be_bytes)
    }

    #[inline]
    fn set_ecn(packet: &mut [u8], ecn: u8) {
        ipv6::set_ecn(packet, ecn);
    }

    fn plain_protocol(packet: &[u8]) -> Option<u8> {
        let packet = ipv6::View::parse(packet).ok()?;
        (packet.headers_len() == ipv6::HEADER_LEN).then(|| packet.protocol())
    }

    #[inline(always)]
    fn in_tunnel(layout: impl PacketLayout, esp: &[u8]) -> Option<PlainPacket<Self>> {
        PlainPacket::in_tunnel_v6(layout, esp)
    }

    #[inline(always)]
    fn is_quickly_selected(&self, sa: &InboundSa) -> bool {
        sa.quickly_selects_v6(*self)
    }

    fn tunnel_fragment_destination(
        _: Self,
        _: InnerPacket,
        _: Origin,
    ) -> Option<FragmentDestination> {
        None
    }

    fn target_fragment_destination(_: Self, _: Self) -> Option<FragmentDestination> {
        None
    }
}
