//! Node: takes the frames of direct clients out of a burst from either port, and admits them.
//!
//! ```text
//!   to a service address --TCP--------> admitted? --> `direct_nat` or `direct_return`
//!                        --ICMP error-> quoted flow admitted? --> `direct_errors`
//!                        --ping-------> source admitted? --> answered here
//!   to a NAT address -----------------> `direct_nat`
//!   to anywhere else -----------------> stays in the burst
//! ```
//!
//! A frame that is taken out never returns to the tunnels' nodes, so it cannot be marked, routed or
//! encrypted. On an address that the gateway also uses itself, such as the floating address, whatever
//! is not for direct clients stays in the burst, and meets the same checks as without them.
//!
//! The time of a packet goes mostly to cache misses. Each step therefore runs for the whole burst, and
//! prefetches what the next one reads. No verdict depends on a prefetch.

use crate::control::direct::{Admitted, DirectAddress};
use crate::control::lease::LeaseState;
use crate::control::tables::Tables;
use crate::nat::DirectNat;
use crate::nodes::classify::{checked_packet, echo};
use crate::nodes::icmp_errors::IcmpErrorKind;
use crate::nodes::inner::{Connections, Inner, packet_in};
use crate::nodes::io::finish_checksums;
use crate::worker::{Context, Nodes};
use arrayvec::ArrayVec;
use holdfast_ipsec::DropReason;
use holdfast_packet::ipv4::{PROTOCOL_ICMP, PROTOCOL_TCP};
use holdfast_packet::ipv6::{self, PROTOCOL_ICMPV6};
use holdfast_packet::udp::PORT_IKE;
use holdfast_packet::{
    BURST, IpFlow, MacAddr, PackedFlow, PackedFlowV6, PacketBuf, Port, Side, ethernet, icmpv6, ndp,
    tcp,
};
use std::net::{IpAddr, Ipv4Addr};

/// A received frame of a direct client's connection, in either direction, with valid IP headers.
#[derive(Debug)]
pub(super) struct DirectFrame<B> {
    pub(super) buf: B,
    pub(super) side: Side,
    /// The length of the IP packet, without link-layer padding.
    len: u16,
    /// The TTL or hop limit.
    hops: u8,
}

impl<B: PacketBuf> DirectFrame<B> {
    /// Wraps a frame that was classified before.
    pub(super) fn parse<K: Inner>(buf: B, side: Side) -> Option<Self> {
        let (_, inner) = K::parse_packet(packet_in(&buf)).ok()?;
        Some(Self { buf, side, len: inner.len, hops: inner.hops })
    }

    #[inline]
    pub(super) fn packet(&self) -> &[u8] {
        packet_in(&self.buf).get(..usize::from(self.len)).unwrap_or_default()
    }

    #[inline]
    pub(super) fn packet_mut(&mut self) -> &mut [u8] {
        let end = ethernet::HEADER_LEN + usize::from(self.len);
        self.buf.bytes_mut().get_mut(ethernet::HEADER_LEN..end).unwrap_or_default()
    }

    /// Returns the MAC address from which the frame came.
    #[inline]
    pub(super) fn sender(&self) -> MacAddr {
        ethernet::View::parse(self.buf.bytes()).map_or(MacAddr::ZERO, |it| it.source())
    }
}

/// An admitted flow, in the direction towards the service.
#[derive(Debug, Clone, Copy)]
pub(super) struct DirectFlow<K> {
    pub(super) key: K,
    /// The hash that indexes the flow table.
    pub(super) hash: u64,
    pub(super) nat: Option<Ipv4Addr>,
}

impl<K: Inner> DirectFlow<K> {
    /// Returns the mappings of the flow's service and the flow's key, if NAT may apply to the flow.
    #[inline(always)]
    pub(super) fn translation(mut self, tables: &Tables) -> Option<(&DirectNat, PackedFlow)> {
        let key = *self.key.as_v4()?;
        Some((tables.nat.direct(self.nat?)?, key))
    }
}

/// The neighbour that gets a frame.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Hop {
    pub(crate) side: Side,
    pub(crate) mac: MacAddr,
    /// The length of the longest IP packet that fits the link.
    pub(crate) largest: usize,
}

/// What the headers of a packet show, before any state of its flow is read.
#[derive(Debug, Clone, Copy)]
enum Headers<K> {
    /// A plain TCP segment for a service address, with its flow's hash in the flow table.
    Request { key: K, hash: u64, len: u16, hops: u8 },
    /// Any other packet for a service address.
    UnusualRequest,
    /// A plain TCP segment from the inside for a NAT address.
    Reply { nat: Ipv4Addr, len: u16, hops: u8 },
    /// Any other packet from the inside for this NAT address.
    UnusualReply(Ipv4Addr),
    /// A packet from the outside for a NAT address.
    Misdirected,
    /// A packet for an address that has no purpose for direct clients.
    Unrelated,
}

impl<K: Inner> Headers<K> {
    #[inline(always)]
    fn of(tables: &Tables, side: Side, packet: &[u8]) -> Self {
        let destination = destination_of::<K>(packet);
        let Some(address) = tables.direct.purpose_of(destination) else { return Self::Unrelated };

        let segment = K::parse_plain(packet).filter(|(flow, len, _)| {
            flow.protocol() == PROTOCOL_TCP
                && usize::from(*len) >= K::Unpacked::HEADER_LEN + tcp::HEADER_LEN
        });
        match (address, destination, segment) {
            (DirectAddress::Service, _, Some((key, len, hops))) => {
                Self::Request { key, hash: key.quick_hash(tables.flow_seed), len, hops }
            }
            (DirectAddress::Service, _, None) => Self::UnusualRequest,
            (DirectAddress::Nat, IpAddr::V4(nat), Some((_, len, hops))) if side == Side::Inside => {
                Self::Reply { nat, len, hops }
            }
            (DirectAddress::Nat, IpAddr::V4(nat), None) if side == Side::Inside => {
                Self::UnusualReply(nat)
            }
            (DirectAddress::Nat, ..) => Self::Misdirected,
        }
    }
}

/// The content of a received frame.
#[derive(Debug, Clone, Copy)]
enum Content {
    V4(Headers<PackedFlow>),
    V6(Headers<PackedFlowV6>),
    /// Another protocol, or a frame for another MAC address.
    Other,
}

impl Content {
    #[inline(always)]
    fn of(tables: &Tables, side: Side, frame: &[u8]) -> Self {
        let Ok(link) = ethernet::View::parse(frame) else { return Self::Other };
        if !tables.receives(side, link.destination()) {
            return Self::Other;
        }

        match link.ether_type() {
            ethernet::TYPE_IPV4 => Self::V4(Headers::of(tables, side, link.payload())),
            ethernet::TYPE_IPV6 => Self::V6(Headers::of(tables, side, link.payload())),
            _ => Self::Other,
        }
    }
}

/// The meaning of a packet that is taken out of its burst.
#[derive(Debug, Clone, Copy)]
enum Purpose<K> {
    Segment(DirectFlow<K>),
    /// An ICMP error about a reply in this flow.
    Error(DirectFlow<K>),
    Ping,
    /// A target's packet to this NAT address.
    Reply(Ipv4Addr),
}

/// A packet's purpose with its length and its TTL or hop limit, or `None` if it stays in its burst.
type Classified<K> = Result<Option<(Purpose<K>, u16, u8)>, DropReason>;

/// The admitted segments of a burst.
pub(super) type Segments<B, K> = ArrayVec<(DirectFrame<B>, DirectFlow<K>), BURST>;

/// The targets' packets in a burst, each with the NAT address to which it was sent.
pub(super) type Replies<B> = ArrayVec<(DirectFrame<B>, Ipv4Addr), BURST>;

impl<P: Port> Nodes<P> {
    /// Handles the frames in `burst` that are for the addresses of direct clients. The others stay,
    /// in their order.
    #[inline(never)]
    pub(crate) fn take_direct(
        &mut self,
        context: &Context<'_>,
        side: Side,
        burst: &mut ArrayVec<P::Buf, BURST>,
    ) {
        let mut contents = ArrayVec::<Content, BURST>::new();
        for buf in burst.iter_mut() {
            ethernet::drop_priority_tag(buf);
            contents.push(Content::of(context.tables, side, buf.bytes()));
        }
        self.prefetch_direct_flows(&contents);

        let mut replies = Replies::<P::Buf>::new();
        let mut v4 = Segments::<P::Buf, PackedFlow>::new();
        let mut v6 = Segments::<P::Buf, PackedFlowV6>::new();
        for (buf, content) in burst.take().into_iter().zip(&contents) {
            let stays = match *content {
                Content::V4(headers) => {
                    self.take_frame(context, side, buf, headers, &mut v4, &mut replies)
                }
                Content::V6(headers) => {
                    self.take_frame(context, side, buf, headers, &mut v6, &mut replies)
                }
                Content::Other => Some(buf),
            };
            if let Some(buf) = stays {
                burst.push(buf);
            }
        }

        if !replies.is_empty() {
            self.deliver_nat_replies(context, &mut replies);
        }
        if !v4.is_empty() {
            self.deliver_segments(context, &mut v4);
        }
        if !v6.is_empty() {
            self.deliver_segments(context, &mut v6);
        }
    }

    /// Prefetches the admissions and the flow table entries of a burst's requests. Prefetches overlap
    /// only in a loop that does nothing else.
    #[inline(always)]
    fn prefetch_direct_flows(&self, contents: &[Content]) {
        for content in contents {
            match *content {
                Content::V4(Headers::Request { hash, .. }) => {
                    self.v4.admissions.prefetch(hash);
                    self.v4.flows.prefetch_set(hash);
                }
                Content::V6(Headers::Request { hash, .. }) => {
                    self.v6.admissions.prefetch(hash);
                    self.v6.flows.prefetch_set(hash);
                }
                _ => {}
            }
        }
    }

    /// Handles a frame or adds it to `segments` or `replies`, or returns it if it does not concern
    /// direct clients.
    #[inline(always)]
    fn take_frame<K: Inner>(
        &mut self,
        context: &Context<'_>,
        side: Side,
        mut buf: P::Buf,
        headers: Headers<K>,
        segments: &mut Segments<P::Buf, K>,
        replies: &mut Replies<P::Buf>,
    ) -> Option<P::Buf> {
        let (purpose, len, hops) = match self.classify_direct(context, headers, packet_in(&buf)) {
            Ok(Some(classified)) => classified,
            Ok(None) if self.punt_probe_answer::<K>(context, buf.bytes()) => return None,
            Ok(None) => return Some(buf),
            Err(reason) => {
                context.drop_packet(reason);
                return None;
            }
        };
        if let Some(reason) = context.lease.refusal() {
            self.direct_without_lease(context, side, buf, reason);
            return None;
        }
        if context.tables.tunnel.finish_checksums {
            finish_checksums(context, std::slice::from_mut(&mut buf));
        }

        let frame = DirectFrame { buf, side, len, hops };
        match purpose {
            Purpose::Segment(flow) => segments.push((frame, flow)),
            Purpose::Error(flow) => self.deliver_error(context, frame, flow),
            Purpose::Ping => self.answer_ping::<K>(context, frame),
            Purpose::Reply(_) if self.punt_probe_answer::<K>(context, frame.buf.bytes()) => {}
            Purpose::Reply(nat) => replies.push((frame, nat)),
        }
        None
    }

    #[inline(always)]
    fn classify_direct<K: Inner>(
        &mut self,
        context: &Context<'_>,
        headers: Headers<K>,
        packet: &[u8],
    ) -> Classified<K> {
        let classified = match headers {
            Headers::Request { key, hash, len, hops } => {
                let admitted = self.admit_hashed(context, key, hash);
                admitted.map(|flow| Some((Purpose::Segment(flow), len, hops)))
            }
            Headers::UnusualRequest => self.classify_unusual(context, packet),
            Headers::Reply { nat, len, hops } => Ok(Some((Purpose::Reply(nat), len, hops))),
            Headers::UnusualReply(nat) => classify_unusual_reply(packet, nat),
            Headers::Misdirected => Err(DropReason::DirectClosed),
            Headers::Unrelated => Ok(None),
        };

        let has_other_uses = || context.tables.has_other_uses(destination_of::<K>(packet));
        match classified {
            Err(DropReason::DirectClosed) if has_other_uses() => Ok(None),
            classified => classified,
        }
    }

    /// Classifies a packet for a service address that is not a plain TCP segment.
    #[inline(never)]
    fn classify_unusual<K: Inner>(
        &mut self,
        context: &Context<'_>,
        packet: &[u8],
    ) -> Classified<K> {
        let tables = context.tables;
        // The tunnels' packets to the floating address get here too, and must pass quickly.
        let has_other_uses = tables.has_other_uses(destination_of::<K>(packet));
        let is_icmp = matches!(K::plain_protocol(packet), Some(PROTOCOL_ICMP | PROTOCOL_ICMPV6));
        if has_other_uses && !is_icmp {
            return Ok(None);
        }

        if K::ETHER_TYPE == ethernet::TYPE_IPV4 {
            checked_packet(packet)?;
        } else if ipv6::View::parse(packet).is_ok_and(|it| ndp::is_message(&it)) {
            return Ok(None);
        }
        let (flow, inner) = K::parse_packet(packet)?;

        let purpose = if !is_icmp {
            let is_unsupported = flow.protocol() == PROTOCOL_TCP || K::is_fragment(packet);
            return Err(match is_unsupported {
                true => DropReason::DirectUnsupported,
                false => DropReason::DirectClosed,
            });
        } else if let Some(quoted) = K::reply_key_of_icmp_error(packet) {
            let admitted = self.admit_flow(context, quoted)?;
            // Any router may send an error, but the server must not take it for a peer's.
            if tables.is_from_peers_address(&flow.into_flow()) {
                return Err(DropReason::DirectPeerSource);
            }
            Purpose::Error(admitted)
        } else if !has_other_uses && is_ping(packet) {
            tables.admit_ping(&flow.into_flow())?;
            Purpose::Ping
        } else {
            return Err(DropReason::DirectClosed);
        };
        Ok(Some((purpose, inner.len, inner.hops)))
    }

    /// Checks the admission of a flow in the direction towards the service.
    #[inline(always)]
    pub(super) fn admit_flow<K: Inner>(
        &mut self,
        context: &Context<'_>,
        key: K,
    ) -> Result<DirectFlow<K>, DropReason> {
        self.admit_hashed(context, key, key.quick_hash(context.tables.flow_seed))
    }

    #[inline(always)]
    fn admit_hashed<K: Inner>(
        &mut self,
        context: &Context<'_>,
        key: K,
        hash: u64,
    ) -> Result<DirectFlow<K>, DropReason> {
        let Connections { admissions, .. } = K::parts(self).connections;
        let Admitted { nat } = admissions.admit(context.tables, &key, hash)?;
        Ok(DirectFlow { key, hash, nat })
    }

    /// Passes a frame to the controller if it answers the test of the direct clients' path.
    #[inline(always)]
    fn punt_probe_answer<K: Inner>(&mut self, context: &Context<'_>, frame: &[u8]) -> bool {
        let packet = frame.get(ethernet::HEADER_LEN..).unwrap_or_default();
        destination_port_of::<K>(packet) == Some(PORT_IKE)
            && context.lease == LeaseState::Valid
            && is_probe_source(context.tables, destination_of::<K>(packet))
            && self.punt_target_answer(context, frame, |port| port == PORT_IKE)
    }

    #[cold]
    fn answer_ping<K: Inner>(&mut self, context: &Context<'_>, frame: DirectFrame<P::Buf>) {
        if K::ETHER_TYPE == ethernet::TYPE_IPV4 {
            self.answer_echo(context, frame.side, frame.buf);
        } else if let Err(reason) = self.answer_echo_v6(context, frame.side, &frame.buf) {
            context.drop_packet(reason);
        }
    }

    /// Sends a frame to `hop` after `translate` has changed its packet. Returns false if the packet
    /// was too long or too old instead.
    #[inline(always)]
    pub(super) fn send_direct<K: Inner>(
        &mut self,
        context: &Context<'_>,
        mut frame: DirectFrame<P::Buf>,
        hop: Hop,
        translate: impl FnOnce(&mut [u8]),
    ) -> bool {
        if frame.hops <= 1 {
            self.report_direct::<K>(context, &frame, IcmpErrorKind::Expired);
            context.drop_packet(DropReason::TtlExpired);
            return false;
        }
        if usize::from(frame.len) > hop.largest {
            self.report_direct::<K>(context, &frame, IcmpErrorKind::TooBig(hop.largest));
            context.drop_packet(DropReason::TooBig);
            return false;
        }

        let packet = frame.packet_mut();
        translate(packet);
        K::decrement_ttl_unchecked(packet);
        ethernet::set_addresses(frame.buf.bytes_mut(), hop.mac, context.tables.own_mac(hop.side));
        self.io.send(hop.side, frame.buf);
        true
    }
}

/// Returns the destination of an IP packet, or the unspecified address if the packet is too short.
#[inline(always)]
pub(super) fn destination_of<K: Inner>(packet: &[u8]) -> IpAddr {
    K::address(K::destination_of(packet)).into()
}

/// Returns the bytes that are the destination port if the packet is a plain TCP segment.
#[inline(always)]
pub(super) fn destination_port_of<K: Inner>(packet: &[u8]) -> Option<u16> {
    let port_at = K::Unpacked::HEADER_LEN + size_of::<u16>();
    packet.get(port_at..)?.first_chunk().copied().map(u16::from_be_bytes)
}

/// Classifies a packet for a NAT address that is not a plain TCP segment.
#[cold]
fn classify_unusual_reply<K>(packet: &[u8], nat: Ipv4Addr) -> Classified<K> {
    let view = checked_packet(packet)?;
    if PackedFlow::plain_protocol(packet) != Some(PROTOCOL_ICMP) {
        return Err(DropReason::DirectUnsupported);
    }
    // The IPv4 total length is a 16-bit field.
    Ok(Some((Purpose::Reply(nat), view.total_len() as u16, view.ttl())))
}

fn is_probe_source(tables: &Tables, address: IpAddr) -> bool {
    tables.is_inside_address(address)
        || tables.direct.purpose_of(address) == Some(DirectAddress::Nat)
}

fn is_ping(packet: &[u8]) -> bool {
    match ipv6::View::parse(packet) {
        Ok(packet) => {
            packet.protocol() == PROTOCOL_ICMPV6
                && packet.payload().first() == Some(&icmpv6::TYPE_ECHO_REQUEST)
        }
        Err(_) => checked_packet(packet).and_then(|it| echo(&it)).is_ok(),
    }
}
