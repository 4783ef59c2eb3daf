//! The inbound fast path, which validates plain packets after decryption.
//!
//! A packet is *plain* if it has short padding, no IP options or extension headers, a correct
//! header checksum and a TTL above 1, and is not a fragment or an ICMP message. The caller passes
//! any other packet to [`InboundSa::finish`].

use holdfast_packet::{FastPathHeader, FastPathHeaderV6, PackedFlow, PackedFlowV6, ipv4};

use super::{InboundSa, Opening};
use crate::PacketLayout;
use crate::esp::{NEXT_HEADER_IPV4, NEXT_HEADER_IPV6};

/// The length of an IPv4 header and ports, in bytes.
const PAYLOAD_LEN_MIN: usize = ipv4::HEADER_LEN + 4;

/// A decrypted packet that qualifies for the fast path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlainPacket<F = PackedFlow> {
    /// The length of the IP packet in bytes.
    pub len: u16,
    /// The packet's flow key.
    pub flow: F,
}

impl PlainPacket {
    /// Parses the IPv4 packet that a decrypted ESP packet tunnels.
    #[inline(always)]
    pub fn in_tunnel<S: PacketLayout>(layout: S, esp: &[u8]) -> Option<Self> {
        // This single length check makes the bounds checks in later steps unnecessary.
        if esp.len() < layout.header_len() + PAYLOAD_LEN_MIN + layout.icv_len() {
            return None;
        }
        let data = layout.encrypted(esp)?;
        let inner = FastPathHeader::parse(data)?;
        if inner.ttl <= 1 || usize::from(inner.len) > S::payload_len(data, NEXT_HEADER_IPV4)? {
            return None;
        }
        Some(Self { len: inner.len, flow: inner.flow_unless_icmp()? })
    }

    /// Parses the TCP or UDP segment in a decrypted transport mode packet with the IPv4 header
    /// `outer`. Also returns the restored header with the TTL decremented, which the caller must
    /// write in front of the segment.
    #[inline(always)]
    pub fn in_transport<S: PacketLayout>(
        layout: S,
        outer: &[u8; ipv4::HEADER_LEN],
        esp: &[u8],
    ) -> Option<(Self, [u8; ipv4::HEADER_LEN])> {
        let data = layout.encrypted(esp)?;
        let protocol = *data.last()?;
        if protocol != ipv4::PROTOCOL_UDP && protocol != ipv4::PROTOCOL_TCP {
            return None;
        }
        let payload_len = u16::try_from(S::payload_len(data, protocol)?).ok()?;
        let header = ipv4::forwarded_header(outer, protocol, payload_len)?;
        let ports: [u8; 4] = *data.first_chunk().filter(|_| payload_len >= 4)?;
        let flow = PackedFlow::new(*outer.last_chunk()?, protocol, ports);
        // This cannot overflow: both lengths were part of one packet's total length.
        Some((Self { len: payload_len + ipv4::HEADER_LEN as u16, flow }, header))
    }
}

impl PlainPacket<PackedFlowV6> {
    /// Parses the IPv6 packet with TCP or UDP that a decrypted ESP packet tunnels.
    #[inline(always)]
    pub fn in_tunnel_v6<S: PacketLayout>(layout: S, esp: &[u8]) -> Option<Self> {
        let data = layout.encrypted(esp)?;
        let FastPathHeaderV6 { len, hop_limit, flow } = FastPathHeaderV6::parse(data)?;
        let fits = usize::from(len) <= S::payload_len(data, NEXT_HEADER_IPV6)?;
        (fits && hop_limit > 1).then_some(Self { len, flow })
    }
}

/// The fast-path state for consecutive received ESP packets of one SA. Updates to the SA's counters
/// and replay window are batched and written at the end; see [`InboundSa::in_batch`].
#[derive(Debug)]
pub struct FastPathBatch<'a> {
    sa: &'a mut InboundSa,
    /// The next expected ESP sequence number. All numbers between the replay window's right edge
    /// and this number have been accepted.
    next: u64,
    packets: u64,
    bytes: u64,
}

impl InboundSa {
    /// Lets `process` accept consecutive received ESP packets of this SA on the fast path, and then
    /// records them in the replay window and the counters.
    #[inline(always)]
    pub fn in_batch<T>(&mut self, process: impl FnOnce(&mut FastPathBatch<'_>) -> T) -> T {
        let next = self.window.right_edge().saturating_add(1);
        let mut batch = FastPathBatch { sa: self, next, packets: 0, bytes: 0 };
        let result = process(&mut batch);
        let FastPathBatch { next, packets, bytes, .. } = batch;
        self.window.accept_below(next);
        self.packets += packets;
        self.bytes += bytes;
        result
    }

    /// Records the numbers below `next`, which a batch has accepted, and then accepts `sequence`.
    #[inline(never)]
    fn accept_out_of_order(&mut self, next: u64, sequence: u64) -> Option<()> {
        self.window.accept_below(next);
        self.window.accept(sequence).ok()
    }

    /// Returns whether a quick check shows that an IPv4 flow [matches](Self::selects) the selectors
    /// of an SA without [remote networks](Self::networks). `false` is inconclusive.
    #[must_use]
    #[inline(always)]
    pub fn quickly_selects(&self, flow: PackedFlow) -> bool {
        self.pair.as_ref().is_some_and(|pair| pair.matches_by_address(flow))
    }

    /// Returns the same as [`quickly_selects`](Self::quickly_selects) for an IPv6 flow.
    #[must_use]
    #[inline(always)]
    pub fn quickly_selects_v6(&self, flow: PackedFlowV6) -> bool {
        self.pair_v6().is_some_and(|pair| pair.matches_inbound(&flow.key()))
    }
}

impl FastPathBatch<'_> {
    /// Returns the SA. Its counters and its replay window do not show this batch yet.
    #[must_use]
    #[inline(always)]
    pub const fn sa(&self) -> &InboundSa {
        self.sa
    }

    /// Accepts an authentic ESP packet with a [`PlainPacket`] of `len` bytes, whose flow the caller
    /// has checked against the selectors. Returns `None`, and changes nothing, unless the sequence
    /// number is new and within the SA's volume lifetime.
    #[inline]
    pub fn accept(&mut self, opening: &Opening, len: u16) -> Option<()> {
        let sequence = opening.sequence();
        if sequence <= self.sa.initial_edge || sequence > self.sa.volume_limit {
            return None;
        }
        if sequence == self.next {
            self.next += 1;
        } else {
            let accepted = self.sa.accept_out_of_order(self.next, sequence);
            self.next = self.sa.window.right_edge().saturating_add(1);
            accepted?;
        }
        self.packets += 1;
        self.bytes += u64::from(len);
        Some(())
    }
}
