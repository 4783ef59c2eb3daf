//! Packets as nearly all are, judged at one look.

use std::fmt::Debug;

use holdfast_packet::{
    FlowKey, FlowKeyV6, IpFlow, PackedFlow, PackedFlowV6, UsualHeader, UsualHeaderV6, ipv4,
};

use super::{InboundSa, Opening};
use crate::esp::{
    ALIGNMENT, ESP_HEADER_LEN, ICV_LEN, LONG_TRAILERS, Layout, NEXT_HEADER_IPV4, NEXT_HEADER_IPV6,
    TRAILER_LEN, encrypted,
};
use crate::{AddressRange, Spi};

/// The shortest trailers of IPv4 packets, by their padding octets (RFC 4303 section 2.4): which of a
/// packet's last eight octets they are, and what they must be.
const TRAILERS: [(u64, u64); ALIGNMENT] = [
    (0xffff, 0x0004),
    (0xff_ffff, 0x01_0104),
    (0xffff_ffff, 0x0102_0204),
    (0xff_ffff_ffff, 0x01_0203_0304),
];

/// Octets of the shortest ESP packet with an IPv4 header and ports in it.
const USUAL_LEN_MIN: usize = ESP_HEADER_LEN + ipv4::HEADER_LEN + 4 + ICV_LEN;

/// How the packets of an SA are laid out, for those who take the inner one out of many. What stands here is that of algorithms
/// that are one transform.
pub trait Shape: Copy + Debug {
    /// Whether integrity has an algorithm of its own.
    const IS_COMPOSED: bool = false;
    /// Whether a packet's header is the one in front of ESP.
    const IS_TRANSPORT: bool = false;
    /// That of an SA's packets.
    fn of(sa: &InboundSa) -> Self;

    /// Octets in front of the inner packet.
    #[inline(always)]
    fn header_len(self) -> usize {
        ESP_HEADER_LEN
    }

    /// What was encrypted of an ESP packet.
    #[inline(always)]
    fn encrypted(self, esp: &[u8]) -> Option<&[u8]> {
        encrypted(esp)
    }

    /// Octets in front of the shortest trailer of a packet that `NEXT_HEADER` names.
    #[inline(always)]
    fn payload_len<const NEXT_HEADER: u8>(data: &[u8]) -> Option<usize> {
        payload_len::<NEXT_HEADER>(data)
    }
}

/// The shape of all algorithms that are one transform.
#[derive(Clone, Copy, Debug)]
pub struct AeadShape;

impl Shape for AeadShape {
    #[inline(always)]
    fn of(_: &InboundSa) -> Self {
        Self
    }

    #[inline(always)]
    fn encrypted(self, esp: &[u8]) -> Option<&[u8]> {
        // One look at the length, which the next steps need not take again.
        if esp.len() < USUAL_LEN_MIN { None } else { encrypted(esp) }
    }
}

/// The same in transport mode.
#[derive(Clone, Copy, Debug)]
pub struct TransportShape;

impl Shape for TransportShape {
    const IS_TRANSPORT: bool = true;

    #[inline(always)]
    fn of(_: &InboundSa) -> Self {
        Self
    }
}

/// The shape of a cipher's packets that has a separate integrity algorithm.
#[derive(Clone, Copy, Debug)]
pub struct ComposedShape(pub(super) Layout);

impl Shape for ComposedShape {
    const IS_COMPOSED: bool = true;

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
        // Up to fourteen octets of padding are looked at together with what is behind them.
        let last = u128::from_le_bytes(*data.last_chunk()?);
        let padding = usize::from((last >> 112) as u8);
        let (mask, trailer) = *LONG_TRAILERS.get(padding)?;
        let around = padding + TRAILER_LEN;
        (last & mask == trailer | u128::from(NEXT_HEADER) << 120)
            .then(|| data.len().saturating_sub(around))
    }
}

/// An inner packet that was accepted at one look. It begins where what was encrypted does, behind
/// [`Shape::header_len`] octets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenedUsual<F = PackedFlow> {
    /// Its octets.
    pub len: usize,
    /// What connection it belongs to.
    pub flow: F,
    /// Whether that is the one which was allowed already.
    pub is_alike: bool,
}

/// Packets of one SA in a row that are as nearly all are. What they change of it is written once for all of them,
/// when this goes.
#[derive(Debug)]
pub struct UsualRun<'a, S: Shape = AeadShape> {
    sa: &'a mut InboundSa,
    /// All numbers below this one, from the window's right edge on, were accepted.
    next: u64,
    packets: u64,
    bytes: u64,
    shape: S,
}

impl InboundSa {
    /// To finish packets in a row at one look each.
    #[inline]
    pub fn usual_run<S: Shape>(&mut self) -> UsualRun<'_, S> {
        UsualRun {
            next: self.window.right_edge().saturating_add(1),
            shape: S::of(self),
            sa: self,
            packets: 0,
            bytes: 0,
        }
    }

    /// Whether a flow is one that the selectors take; from the networks behind the peer, if it is of none that
    /// `is_others` names. Apart from the packets that follow in the same flow, which need none of its registers.
    #[inline(never)]
    fn takes<F: IpFlow>(
        &self,
        flow: &F::Packed,
        is_others: impl FnOnce(Spi, &F::Packed, &AddressRange) -> bool,
    ) -> bool {
        let key = F::of_packed(flow);
        if let (Some(pair), Some(key)) = (&self.pair, key.as_v4()) {
            return pair.matches_inbound(key);
        }
        let Some(networks) = &self.networks else { return self.selectors.matches_inbound(&key) };
        networks.matches_inbound(&key)
            && networks
                .remote_around(key.source().0.into())
                .is_some_and(|around| !is_others(self.spi, flow, &around))
    }
}

impl<S: Shape> UsualRun<'_, S> {
    /// Octets in front of the inner packets.
    #[inline(always)]
    #[must_use]
    pub fn header_len(&self) -> usize {
        self.shape.header_len()
    }

    /// Does what [`InboundSa::finish`] does for an authentic packet, when it is as nearly all are: new,
    /// no more padding than needed, and in it a whole TCP or UDP packet without options whose checksum adds
    /// up and that may take another hop.
    ///
    /// `allowed` is the flow of the last packet that this SA accepted so, if there was one: its selectors need no
    /// second look. `is_others` tells of a flow from one of the [networks](InboundSa::networks) whether somebody
    /// else has its source; it gets the name of the SA and the addresses that this one has around it.
    ///
    /// `None` says nothing, and nothing has changed then: `InboundSa::finish` judges the packet.
    #[inline]
    pub fn finish(
        &mut self,
        opening: &Opening,
        esp: &[u8],
        allowed: Option<PackedFlow>,
        is_others: impl FnOnce(Spi, &PackedFlow, &AddressRange) -> bool,
    ) -> Option<OpenedUsual> {
        let data = self.shape.encrypted(esp)?;
        let inner = UsualHeader::parse(data)?;
        if inner.ttl <= 1 || usize::from(inner.len) > S::payload_len::<NEXT_HEADER_IPV4>(data)? {
            return None;
        }
        let flow = inner.flow()?;
        let is_alike = allowed == Some(flow);
        let is_taken = is_alike || self.sa.pair.as_ref().is_some_and(|pair| pair.takes_all(flow));
        if !is_taken && !self.sa.takes::<FlowKey>(&flow, is_others) {
            return None;
        }
        self.accept(opening, inner.len)?;
        Some(OpenedUsual { len: usize::from(inner.len), flow, is_alike })
    }

    /// Does what [`InboundSa::finish_transport`] does for an authentic packet, when it is as nearly all are: new, no
    /// more padding than needed, and a TCP or UDP packet behind a header without options, `outer`, that may take another
    /// hop. Gives the header of the packet, too, with that hop taken; it belongs in front of what was encrypted.
    ///
    /// `None` says nothing, and nothing has changed then. For `allowed` and `is_others` see [`finish`](Self::finish).
    #[inline]
    pub fn finish_transport(
        &mut self,
        opening: &Opening,
        esp: &[u8],
        outer: &[u8; ipv4::HEADER_LEN],
        allowed: Option<PackedFlow>,
        is_others: impl FnOnce(Spi, &PackedFlow, &AddressRange) -> bool,
    ) -> Option<(OpenedUsual, [u8; ipv4::HEADER_LEN])> {
        let data = self.shape.encrypted(esp)?;
        let protocol = *data.last()?;
        if protocol != ipv4::PROTOCOL_UDP && protocol != ipv4::PROTOCOL_TCP {
            return None;
        }
        let payload_len = u16::try_from(payload_len_before(data, protocol)?).ok()?;
        let header = ipv4::renewed(outer, protocol, payload_len)?;
        let ports: [u8; 4] = *data.first_chunk().filter(|_| payload_len >= 4)?;
        let flow = PackedFlow::new(*outer.last_chunk()?, protocol, ports);
        let is_alike = allowed == Some(flow);
        let is_taken = is_alike || self.sa.pair.as_ref().is_some_and(|pair| pair.takes_all(flow));
        if !is_taken && !self.sa.takes::<FlowKey>(&flow, is_others) {
            return None;
        }
        // Both were part of a packet's length.
        let len = payload_len + ipv4::HEADER_LEN as u16;
        self.accept(opening, len)?;
        Some((OpenedUsual { len: usize::from(len), flow, is_alike }, header))
    }

    /// Does what [`InboundSa::finish_any`] does for an authentic packet that tunnels IPv6, when it is as nearly
    /// all are: new, no more padding than needed, and in it a whole TCP or UDP packet without extension headers that
    /// may take another hop. `None` says nothing, and nothing has changed then. For `allowed` and `is_others` see
    /// [`finish`](Self::finish).
    #[inline]
    pub fn finish_v6(
        &mut self,
        opening: &Opening,
        esp: &[u8],
        allowed: Option<PackedFlowV6>,
        is_others: impl FnOnce(Spi, &PackedFlowV6, &AddressRange) -> bool,
    ) -> Option<OpenedUsual<PackedFlowV6>> {
        let data = self.shape.encrypted(esp)?;
        let UsualHeaderV6 { len, hop_limit, flow, .. } = UsualHeaderV6::parse(data)?;
        if hop_limit <= 1 || usize::from(len) > S::payload_len::<NEXT_HEADER_IPV6>(data)? {
            return None;
        }
        let is_alike = allowed == Some(flow);
        let pair = self.sa.pair_v6();
        let is_taken = is_alike || pair.is_some_and(|pair| pair.matches_inbound(&flow.key()));
        if !is_taken && !self.sa.takes::<FlowKeyV6>(&flow, is_others) {
            return None;
        }
        self.accept(opening, len)?;
        Some(OpenedUsual { len: usize::from(len), flow, is_alike })
    }

    /// Counts an authentic packet with an inner one of `len` octets, if it is new.
    #[inline]
    fn accept(&mut self, opening: &Opening, len: u16) -> Option<()> {
        let sequence = opening.sequence();
        if sequence <= self.sa.begun_at || sequence > self.sa.horizon {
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

impl<S: Shape> Drop for UsualRun<'_, S> {
    #[inline]
    fn drop(&mut self) {
        self.sa.window.accept_below(self.next);
        self.sa.packets += self.packets;
        self.sa.bytes += self.bytes;
    }
}

/// Octets in front of the shortest trailer of a packet that `NEXT_HEADER` names.
#[inline]
fn payload_len<const NEXT_HEADER: u8>(data: &[u8]) -> Option<usize> {
    payload_len_before(data, NEXT_HEADER)
}

/// The same for a payload that is known only now.
#[inline(always)]
fn payload_len_before(data: &[u8], next_header: u8) -> Option<usize> {
    // So that the trailer is the one of IPv4.
    let last = u64::from_be_bytes(*data.last_chunk()?) ^ u64::from(next_header ^ NEXT_HEADER_IPV4);
    let padding = usize::from((last >> 8) as u8);
    let (mask, trailer) = *TRAILERS.get(padding)?;
    let around = padding + TRAILER_LEN;
    (last & mask == trailer).then(|| data.len().saturating_sub(around))
}
