//! The inbound fast path, which validates common packets after decryption.

use std::fmt::Debug;

use holdfast_packet::{
    FastPathHeader, FastPathHeaderV6, FlowKey, FlowKeyV6, IpFlow, PackedFlow, PackedFlowV6, ipv4,
};

use super::{InboundSa, Opening};
use crate::esp::{
    ALIGNMENT, ESP_HEADER_LEN, ICV_LEN, LONG_TRAILERS, Layout, NEXT_HEADER_IPV4, NEXT_HEADER_IPV6,
    TRAILER_LEN, encrypted,
};
use crate::{AddressRange, Spi};

/// A mask and the expected value for the last eight decrypted bytes of a packet that carries IPv4,
/// indexed by padding length. Covers only minimal padding (RFC 4303 section 2.4).
const TRAILERS: [(u64, u64); ALIGNMENT] = [
    (0xffff, 0x0004),
    (0xff_ffff, 0x01_0104),
    (0xffff_ffff, 0x0102_0204),
    (0xff_ffff_ffff, 0x01_0203_0304),
];

/// The length of the shortest ESP packet that contains an IPv4 header and ports, in bytes.
const FAST_PATH_LEN_MIN: usize = ESP_HEADER_LEN + ipv4::HEADER_LEN + 4 + ICV_LEN;

/// The layout of an SA's ESP packets, for code that decapsulates packets in batches. The default
/// methods describe AEAD algorithms.
pub trait PacketLayout: Copy + Debug {
    /// Whether the SA's ESP packets use a cipher with a separate integrity algorithm, not an AEAD.
    const IS_ETM: bool = false;
    /// Whether the SA is in transport mode.
    const IS_TRANSPORT: bool = false;
    /// Returns the layout of the ESP packets of `sa`.
    fn of(sa: &InboundSa) -> Self;

    /// Returns the offset of the inner packet within the ESP packet, in bytes.
    #[inline(always)]
    fn header_len(self) -> usize {
        ESP_HEADER_LEN
    }

    /// Returns the encrypted part of an ESP packet.
    #[inline(always)]
    fn encrypted(self, esp: &[u8]) -> Option<&[u8]> {
        encrypted(esp)
    }

    /// Returns the length of decrypted ESP `data` without padding and trailer. Returns `None`
    /// unless the padding is short and valid and the Next Header field equals `NEXT_HEADER`.
    #[inline(always)]
    fn payload_len<const NEXT_HEADER: u8>(data: &[u8]) -> Option<usize> {
        payload_len::<NEXT_HEADER>(data)
    }
}

/// The packet layout of AEAD algorithms in tunnel mode.
#[derive(Clone, Copy, Debug)]
pub struct AeadLayout;

impl PacketLayout for AeadLayout {
    #[inline(always)]
    fn of(_: &InboundSa) -> Self {
        Self
    }

    #[inline(always)]
    fn encrypted(self, esp: &[u8]) -> Option<&[u8]> {
        // This single length check makes the bounds checks in later steps unnecessary.
        if esp.len() < FAST_PATH_LEN_MIN { None } else { encrypted(esp) }
    }
}

/// The packet layout of AEAD algorithms in transport mode.
#[derive(Clone, Copy, Debug)]
pub struct TransportLayout;

impl PacketLayout for TransportLayout {
    const IS_TRANSPORT: bool = true;

    #[inline(always)]
    fn of(_: &InboundSa) -> Self {
        Self
    }
}

/// The ESP packet layout for a cipher with a separate integrity algorithm (encrypt-then-MAC).
#[derive(Clone, Copy, Debug)]
pub struct EtmLayout(pub(super) Layout);

impl PacketLayout for EtmLayout {
    const IS_ETM: bool = true;

    #[inline]
    fn of(sa: &InboundSa) -> Self {
        Self(sa.layout())
    }

    #[inline]
    fn header_len(self) -> usize {
        self.0.header_len
    }

    #[inline]
    fn encrypted(self, esp: &[u8]) -> Option<&[u8]> {
        esp.get(self.0.header_len..esp.len().checked_sub(self.0.icv_len)?)
    }

    #[inline]
    fn payload_len<const NEXT_HEADER: u8>(data: &[u8]) -> Option<usize> {
        // Check up to 14 bytes of padding and the trailer in one comparison.
        let last = u128::from_le_bytes(*data.last_chunk()?);
        let padding = usize::from((last >> 112) as u8);
        let (mask, trailer) = *LONG_TRAILERS.get(padding)?;
        let around = padding + TRAILER_LEN;
        (last & mask == trailer | u128::from(NEXT_HEADER) << 120)
            .then(|| data.len().saturating_sub(around))
    }
}

/// An inner packet accepted on the fast path. It begins at offset [`PacketLayout::header_len`] in
/// the ESP packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FastPathOpened<F = PackedFlow> {
    /// The length of the inner IP packet that the ESP packet carried, in bytes.
    pub len: usize,
    /// The inner packet's flow key.
    pub flow: F,
    /// Whether the decrypted packet belongs to the same flow as the last packet that the SA
    /// accepted on the fast path. The caller passed that flow in as `allowed`.
    pub is_same_flow: bool,
}

/// The fast-path state for consecutive received ESP packets of one SA. Updates to the SA's counters
/// and replay window are batched and written when this value is dropped.
#[derive(Debug)]
pub struct FastPathBatch<'a, S: PacketLayout = AeadLayout> {
    sa: &'a mut InboundSa,
    /// The next expected ESP sequence number. All numbers between the replay window's right edge
    /// and this number have been accepted.
    next: u64,
    packets: u64,
    bytes: u64,
    packet_layout: S,
}

impl InboundSa {
    /// Starts fast-path processing of consecutive received ESP packets of this SA.
    #[inline]
    pub fn fast_path_batch<S: PacketLayout>(&mut self) -> FastPathBatch<'_, S> {
        FastPathBatch {
            next: self.window.right_edge().saturating_add(1),
            packet_layout: S::of(self),
            sa: self,
            packets: 0,
            bytes: 0,
        }
    }

    /// Returns whether a decrypted packet's flow matches this inbound SA's traffic selectors. For a
    /// tunnel to remote networks, `belongs_to_other_peer` must also report that no other peer owns
    /// the source address.
    ///
    /// This function is not inlined, so that it does not take registers from the path for further
    /// packets of the same flow.
    #[inline(never)]
    fn matches<F: IpFlow>(
        &self,
        flow: &F::Packed,
        belongs_to_other_peer: impl FnOnce(Spi, &F::Packed, &AddressRange) -> bool,
    ) -> bool {
        let key = F::of_packed(flow);
        if let (Some(pair), Some(key)) = (&self.pair, key.as_v4()) {
            return pair.matches_inbound(key);
        }
        let Some(networks) = &self.networks else { return self.selectors.matches_inbound(&key) };
        networks.matches_inbound(&key)
            && networks
                .narrowest_remote_range(key.source().0.into())
                .is_some_and(|around| !belongs_to_other_peer(self.spi, flow, &around))
    }
}

impl<S: PacketLayout> FastPathBatch<'_, S> {
    /// Returns the offset of the inner packet within each ESP packet, in bytes.
    #[inline(always)]
    #[must_use]
    pub fn header_len(&self) -> usize {
        self.packet_layout.header_len()
    }

    /// Finishes an authentic packet on the fast path, like [`InboundSa::finish`].
    ///
    /// The packet qualifies if it has a new sequence number and minimal padding, and carries an
    /// unfragmented IPv4 TCP or UDP packet with no options, a correct header checksum and a TTL
    /// above 1.
    ///
    /// `allowed` is the flow of the last packet that this SA accepted on the fast path, if any.
    /// Packets of that flow skip the selector check. For a flow from one of the SA's [remote
    /// networks](InboundSa::networks), `belongs_to_other_peer` must return whether another peer
    /// owns the source address. It receives the SPI, the flow and the SA's narrowest address range
    /// that contains the source. `permits` must return whether the SA's access rules let the flow
    /// pass unchanged.
    ///
    /// Returns `None` and changes nothing if the packet does not qualify. The caller must then use
    /// `InboundSa::finish`.
    #[inline]
    pub fn finish(
        &mut self,
        opening: &Opening,
        esp: &[u8],
        allowed: Option<PackedFlow>,
        belongs_to_other_peer: impl FnOnce(Spi, &PackedFlow, &AddressRange) -> bool,
        permits: impl FnOnce(&InboundSa, &PackedFlow) -> bool,
    ) -> Option<FastPathOpened> {
        let data = self.packet_layout.encrypted(esp)?;
        let inner = FastPathHeader::parse(data)?;
        if inner.ttl <= 1 || usize::from(inner.len) > S::payload_len::<NEXT_HEADER_IPV4>(data)? {
            return None;
        }
        let flow = inner.flow()?;
        let is_same_flow = allowed == Some(flow);
        if !is_same_flow && !permits(self.sa, &flow) {
            return None;
        }
        let is_taken =
            is_same_flow || self.sa.pair.as_ref().is_some_and(|pair| pair.matches_by_address(flow));
        if !is_taken && !self.sa.matches::<FlowKey>(&flow, belongs_to_other_peer) {
            return None;
        }
        self.accept(opening, inner.len)?;
        Some(FastPathOpened { len: usize::from(inner.len), flow, is_same_flow })
    }

    /// Finishes an authentic transport mode packet on the fast path, like
    /// [`InboundSa::finish_transport`].
    ///
    /// The packet qualifies if it has a new sequence number and minimal padding, carries TCP or
    /// UDP, and its IPv4 header `outer` has no options and a TTL above 1. Also returns the restored
    /// header with the TTL decremented, which the caller must write in front of the decrypted
    /// payload.
    ///
    /// Returns `None` and changes nothing if the packet does not qualify. For `allowed`,
    /// `belongs_to_other_peer` and `permits`, see [`finish`](Self::finish).
    #[inline]
    pub fn finish_transport(
        &mut self,
        opening: &Opening,
        esp: &[u8],
        outer: &[u8; ipv4::HEADER_LEN],
        allowed: Option<PackedFlow>,
        belongs_to_other_peer: impl FnOnce(Spi, &PackedFlow, &AddressRange) -> bool,
        permits: impl FnOnce(&InboundSa, &PackedFlow) -> bool,
    ) -> Option<(FastPathOpened, [u8; ipv4::HEADER_LEN])> {
        let data = self.packet_layout.encrypted(esp)?;
        let protocol = *data.last()?;
        if protocol != ipv4::PROTOCOL_UDP && protocol != ipv4::PROTOCOL_TCP {
            return None;
        }
        let payload_len = u16::try_from(payload_len_before(data, protocol)?).ok()?;
        let header = ipv4::forwarded_header(outer, protocol, payload_len)?;
        let ports: [u8; 4] = *data.first_chunk().filter(|_| payload_len >= 4)?;
        let flow = PackedFlow::new(*outer.last_chunk()?, protocol, ports);
        let is_same_flow = allowed == Some(flow);
        if !is_same_flow && !permits(self.sa, &flow) {
            return None;
        }
        let is_taken =
            is_same_flow || self.sa.pair.as_ref().is_some_and(|pair| pair.matches_by_address(flow));
        if !is_taken && !self.sa.matches::<FlowKey>(&flow, belongs_to_other_peer) {
            return None;
        }
        // This cannot overflow: both lengths were part of one packet's total length.
        let len = payload_len + ipv4::HEADER_LEN as u16;
        self.accept(opening, len)?;
        Some((FastPathOpened { len: usize::from(len), flow, is_same_flow }, header))
    }

    /// Finishes an authentic packet that carries IPv6 on the fast path, like
    /// [`InboundSa::finish_any`].
    ///
    /// The packet qualifies if it has a new sequence number and minimal padding, and carries an
    /// unfragmented TCP or UDP packet with no extension headers and a hop limit above 1.
    ///
    /// Returns `None` and changes nothing if the packet does not qualify. For `allowed`,
    /// `belongs_to_other_peer` and `permits`, see [`finish`](Self::finish).
    #[inline]
    pub fn finish_v6(
        &mut self,
        opening: &Opening,
        esp: &[u8],
        allowed: Option<PackedFlowV6>,
        belongs_to_other_peer: impl FnOnce(Spi, &PackedFlowV6, &AddressRange) -> bool,
        permits: impl FnOnce(&InboundSa, &PackedFlowV6) -> bool,
    ) -> Option<FastPathOpened<PackedFlowV6>> {
        let data = self.packet_layout.encrypted(esp)?;
        let FastPathHeaderV6 { len, hop_limit, flow, .. } = FastPathHeaderV6::parse(data)?;
        if hop_limit <= 1 || usize::from(len) > S::payload_len::<NEXT_HEADER_IPV6>(data)? {
            return None;
        }
        let is_same_flow = allowed == Some(flow);
        if !is_same_flow && !permits(self.sa, &flow) {
            return None;
        }
        let pair = self.sa.pair_v6();
        let is_taken = is_same_flow || pair.is_some_and(|pair| pair.matches_inbound(&flow.key()));
        if !is_taken && !self.sa.matches::<FlowKeyV6>(&flow, belongs_to_other_peer) {
            return None;
        }
        self.accept(opening, len)?;
        Some(FastPathOpened { len: usize::from(len), flow, is_same_flow })
    }

    /// Records an authentic ESP packet whose inner packet has `len` bytes. Returns `None` unless
    /// its sequence number is new and within the limit (horizon) that the cluster has committed for
    /// the SA.
    #[inline]
    fn accept(&mut self, opening: &Opening, len: u16) -> Option<()> {
        let sequence = opening.sequence();
        if sequence <= self.sa.initial_edge || sequence > self.sa.horizon {
            return None;
        }
        if sequence == self.next {
            self.next += 1;
        } else {
            self.accept_out_of_order(sequence)?;
        }
        self.packets += 1;
        self.bytes += u64::from(len);
        Some(())
    }

    #[inline(never)]
    fn accept_out_of_order(&mut self, sequence: u64) -> Option<()> {
        self.sa.window.accept_below(self.next);
        let accepted = self.sa.window.accept(sequence);
        self.next = self.sa.window.right_edge().saturating_add(1);
        accepted.ok()
    }
}

impl<S: PacketLayout> Drop for FastPathBatch<'_, S> {
    #[inline]
    fn drop(&mut self) {
        self.sa.window.accept_below(self.next);
        self.sa.packets += self.packets;
        self.sa.bytes += self.bytes;
    }
}

/// Returns the length of decrypted ESP `data` without padding and trailer. Returns `None` unless
/// the padding is minimal and valid and the Next Header field equals `NEXT_HEADER`.
#[inline]
fn payload_len<const NEXT_HEADER: u8>(data: &[u8]) -> Option<usize> {
    payload_len_before(data, NEXT_HEADER)
}

/// Returns the length of decrypted data without ESP padding and trailer, like `payload_len`, for a
/// Next Header value that is only known at run time.
#[inline(always)]
fn payload_len_before(data: &[u8], next_header: u8) -> Option<usize> {
    // The XOR maps `next_header` to the IPv4 value, so that the IPv4 trailer table applies.
    let last = u64::from_be_bytes(*data.last_chunk()?) ^ u64::from(next_header ^ NEXT_HEADER_IPV4);
    let padding = usize::from((last >> 8) as u8);
    let (mask, trailer) = *TRAILERS.get(padding)?;
    let around = padding + TRAILER_LEN;
    (last & mask == trailer).then(|| data.len().saturating_sub(around))
}
