//! Joins consecutive TCP segments of a flow into one merged packet.

use super::{
    GSO_TCP_V4, GSO_TCP_V6, GSO_UDP, HEADER_LEN, NEEDS_CHECKSUM, PSH, TCP_CHECKSUM_AT,
    TCP_FLAGS_AT, UDP_CHECKSUM_AT, put, set_length,
};
use crate::checksum::Sum;
use crate::field::{self, u16_at, u32_at};
use crate::ipv4::{self, PROTOCOL_TCP, PROTOCOL_UDP};
use crate::tcp::{self, FLAG_ACK};
use crate::{ArrayVec, ethernet, ipv6};

/// The maximum length of a joined packet, which must fit into the length field of its IP header.
pub(super) const JOINED_BYTES_MAX: usize = u16::MAX as usize;
const TCP_HEADER_MAX: usize = 60;

/// The virtio, Ethernet, IP and transport headers of a joined packet.
pub type Headers =
    ArrayVec<u8, { HEADER_LEN + ethernet::HEADER_LEN + ipv6::HEADER_LEN + TCP_HEADER_MAX }>;

/// Divides an IP packet of `protocol` into its header and its payload, if it can be joined with others.
/// It then has no padding, and no IPv6 extension header. An IPv4 header has no options and forbids
/// fragmentation, so that its identification has no meaning (RFC 6864).
#[inline]
pub(super) fn divide(packet: &[u8], protocol: u8) -> Option<(&[u8], &[u8])> {
    let (ip_len, len) = match *packet {
        [0x45, _, _, _, _, _, 0x40, 0, _, own, ..] if own == protocol => {
            (ipv4::HEADER_LEN, usize::from(u16_at(packet, 2)))
        }
        [0x60..=0x6f, _, _, _, _, _, own, ..] if own == protocol => {
            (ipv6::HEADER_LEN, ipv6::HEADER_LEN + usize::from(u16_at(packet, 4)))
        }
        _ => return None,
    };
    packet.split_at_checked(ip_len).filter(|_| len == packet.len())
}

pub(super) const fn is_v4(ip: &[u8]) -> bool {
    ip.len() == ipv4::HEADER_LEN
}

/// Returns whether two IP headers have the same addresses, traffic class with its ECN mark, flow label
/// and hop limit.
pub(super) fn is_same_ip(one: &[u8], other: &[u8]) -> bool {
    let fields = if is_v4(one) { [0..2, 8..9, 12..20] } else { [0..4, 7..8, 8..40] };
    fields.into_iter().all(|range| one.get(range.clone()) == other.get(range))
}

/// Returns whether an IP header has a correct checksum or needs none.
pub(super) fn is_intact_ip(ip: &[u8]) -> bool {
    !is_v4(ip) || Sum::new().with(ip).is_valid()
}

/// A TCP segment that can be joined with others.
#[derive(Debug, Clone, Copy)]
pub struct Segment<'a> {
    /// The IP header.
    pub ip: &'a [u8],
    /// The TCP header with its options.
    pub tcp: &'a [u8],
    /// The data.
    pub payload: &'a [u8],
}

impl<'a> Segment<'a> {
    /// Divides an IP packet, if it is such a segment and has no padding.
    pub fn parse(packet: &'a [u8]) -> Option<Self> {
        let (ip, rest) = divide(packet, PROTOCOL_TCP)?;
        let (tcp, payload) = rest.split_at_checked(usize::from(rest.get(12)? >> 4) * 4)?;
        (tcp.len() >= tcp::HEADER_LEN).then_some(Self { ip, tcp, payload })
    }

    /// Returns both ports as one number.
    pub fn ports(&self) -> u32 {
        u32_at(self.tcp, 0)
    }

    fn sequence(&self) -> u32 {
        u32_at(self.tcp, 4)
    }

    fn flags(&self) -> u8 {
        self.tcp.get(TCP_FLAGS_AT).copied().unwrap_or(0)
    }

    /// Returns whether a segment has the same IP header, ports, acknowledgement, window and options.
    fn has_headers_of(&self, other: &Self) -> bool {
        let options = TCP_CHECKSUM_AT + 2..self.tcp.len();
        let tcp = [0..4, 8..TCP_FLAGS_AT, TCP_FLAGS_AT + 1..TCP_CHECKSUM_AT, options];
        is_same_ip(self.ip, other.ip)
            && tcp.into_iter().all(|range| self.tcp.get(range.clone()) == other.tcp.get(range))
    }

    /// Returns whether the checksums are correct.
    pub fn is_intact(&self) -> bool {
        let sum = pseudo_header(self.ip, PROTOCOL_TCP, self.tcp.len() + self.payload.len());
        is_intact_ip(self.ip) && sum.with(self.tcp).with(self.payload).is_valid()
    }
}

/// Consecutive segments of a flow. The joined packet is [`Self::headers`] and all their payloads.
#[derive(Debug, Clone, Copy)]
pub struct Run<'a> {
    first: Segment<'a>,
    last: Segment<'a>,
    payload_len: usize,
}

impl<'a> Run<'a> {
    /// Begins a run with one segment.
    pub const fn new(first: Segment<'a>) -> Self {
        Self { first, last: first, payload_len: first.payload.len() }
    }

    /// Appends a segment, if splitting the result would give the same segments.
    pub fn append(&mut self, next: Segment<'a>) -> bool {
        let Self { first, last, payload_len } = *self;
        let continues = last.flags() == FLAG_ACK
            && next.flags() & !PSH == FLAG_ACK
            && last.sequence().wrapping_add(last.payload.len() as u32) == next.sequence()
            && last.payload.len() == first.payload.len()
            && (1..=first.payload.len()).contains(&next.payload.len())
            && self.headers_len() + payload_len + next.payload.len() <= JOINED_BYTES_MAX
            && first.has_headers_of(&next)
            // The kernel does not check a joined packet, so a damaged segment must go alone.
            && (payload_len > first.payload.len() || first.is_intact())
            && next.is_intact();
        if continues {
            (self.last, self.payload_len) = (next, payload_len + next.payload.len());
        }
        continues
    }

    /// Returns the length of each segment's IP and TCP headers.
    pub const fn headers_len(&self) -> usize {
        self.first.ip.len() + self.first.tcp.len()
    }

    /// Returns the headers of the joined packet. `link` is an Ethernet header, or empty.
    pub fn headers(&self, link: &[u8]) -> Headers {
        let Segment { ip, tcp, payload } = self.first;
        let kind = if is_v4(ip) { GSO_TCP_V4 } else { GSO_TCP_V6 };
        let mut headers = merged_headers(kind, [link, ip, tcp], payload.len(), self.payload_len);
        let flags_at = HEADER_LEN + link.len() + ip.len() + TCP_FLAGS_AT;
        field::put(&mut headers, flags_at, &[self.last.flags()]);
        headers
    }
}

/// Returns the headers of a merged packet with `payload_len` bytes, from those of its first packet.
pub(super) fn merged_headers(
    kind: u8,
    [link, ip, transport]: [&[u8]; 3],
    segment_size: usize,
    payload_len: usize,
) -> Headers {
    let (protocol, checksum_at) = if kind == GSO_UDP {
        (PROTOCOL_UDP, UDP_CHECKSUM_AT)
    } else {
        (PROTOCOL_TCP, TCP_CHECKSUM_AT)
    };
    let (start, len) = (link.len() + ip.len(), transport.len() + payload_len);
    let mut headers = Headers::from_iter([NEEDS_CHECKSUM, kind]);
    for field in [start + transport.len(), segment_size, start, checksum_at] {
        headers.extend((field as u16).to_ne_bytes());
    }
    headers.extend(link.iter().chain(ip).chain(transport).copied());
    let packet = headers.split_at_mut(HEADER_LEN + link.len()).1;
    let (ip, transport) = packet.split_at_mut(ip.len());
    set_length(ip, ip.len() + len);
    if kind == GSO_UDP {
        put(transport, 4, len as u16);
    }
    put(transport, checksum_at, !pseudo_header(ip, protocol, len).finish());
    headers
}

/// Returns the source and destination addresses of an IP packet.
pub fn addresses(packet: &[u8]) -> &[u8] {
    let is_v6 = packet.first().is_some_and(|first| first >> 4 == 6);
    packet.get(if is_v6 { 8..ipv6::HEADER_LEN } else { 12..ipv4::HEADER_LEN }).unwrap_or_default()
}

/// Returns the sum of the pseudo-header for `len` bytes behind the IP header `ip`.
pub(super) fn pseudo_header(ip: &[u8], protocol: u8, len: usize) -> Sum {
    Sum::new().with(addresses(ip)).with_word(protocol.into()).with_word(len as u16)
}
