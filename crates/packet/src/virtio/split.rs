//! Splits a merged frame into the packets that a NIC's segmentation offload would send.

use super::join::pseudo_header;
use super::{
    GSO_TCP_V4, GSO_TCP_V6, GSO_UDP, Offload, PSH, TCP_CHECKSUM_AT, TCP_FLAGS_AT, UDP_CHECKSUM_AT,
    complete, put, set_length,
};
use crate::field::{self, u16_at, u32_at};
use crate::ipv4::{self, PROTOCOL_TCP, PROTOCOL_UDP};
use crate::{ethernet, ipv6, tcp, udp};

const CWR: u8 = 0x80;

/// The place of an IP packet in a frame.
#[derive(Debug, Clone, Copy)]
struct Layer {
    start: usize,
    headers_len: usize,
    end: usize,
    protocol: u8,
}

impl Layer {
    fn at(frame: &[u8], start: usize) -> Option<Self> {
        let packet = frame.get(start..)?;
        let v4 =
            ipv4::View::parse(packet).map(|it| (it.header_len(), it.total_len(), it.protocol()));
        let v6 = |_| {
            ipv6::View::parse(packet).map(|it| (it.headers_len(), it.total_len(), it.protocol()))
        };
        let (headers_len, len, protocol) = big_tcp(packet).or_else(|| v4.or_else(v6).ok())?;
        Some(Self { start, headers_len, end: start + len, protocol })
    }

    const fn payload(&self) -> usize {
        self.start + self.headers_len
    }

    /// Sets the lengths, identification and checksums of this layer in packet number `index`.
    fn finish(&self, frame: &mut [u8], index: usize, may_be_esp: bool) -> Option<()> {
        let (ip, payload) = frame.get_mut(self.start..)?.split_at_mut_checked(self.headers_len)?;
        let is_v4 = ip.first()? >> 4 == 4;
        if is_v4 {
            put(ip, 4, u16_at(ip, 4).wrapping_add(index as u16));
        }
        set_length(ip, self.headers_len + payload.len());
        let partial = !pseudo_header(ip, self.protocol, payload.len()).finish();
        let at = if self.protocol == PROTOCOL_UDP {
            put(payload, 4, payload.len() as u16);
            // IKE has four zero bytes in place of an SPI. IPv6 does not allow omitting the checksum.
            let spi = payload.get(udp::HEADER_LEN..).and_then(<[u8]>::first_chunk);
            if may_be_esp && is_v4 && spi.is_some_and(|spi| *spi != [0; 4]) {
                put(payload, UDP_CHECKSUM_AT, 0);
                return Some(());
            }
            UDP_CHECKSUM_AT
        } else {
            TCP_CHECKSUM_AT
        };
        put(payload, at, partial);
        complete(payload, at);
        Some(())
    }
}

/// Returns the length of the IP header, the total length and the protocol of a merged TCP segment that
/// is too long for its length field, which Linux then sets to zero (BIG TCP).
fn big_tcp(packet: &[u8]) -> Option<(usize, usize, u8)> {
    let header_len = match packet {
        [0x45, _, 0, 0, _, _, _, _, _, PROTOCOL_TCP, ..] => ipv4::HEADER_LEN,
        [0x60..=0x6f, _, _, _, 0, 0, PROTOCOL_TCP, ..] => ipv6::HEADER_LEN,
        _ => return None,
    };
    (packet.len() > u16::MAX.into()).then_some((header_len, packet.len(), PROTOCOL_TCP))
}

/// The layout of a merged frame, and the next packet to take from it.
#[derive(Debug, Clone, Copy)]
pub struct Merged {
    packet: Layer,
    /// The length of all headers, which each packet repeats.
    headers_len: usize,
    segment_size: usize,
    index: usize,
    is_for_esp_port: bool,
}

impl Merged {
    /// Reads the headers of a merged Ethernet frame. Returns `None` if they contradict `offload`.
    pub fn parse(offload: Offload, frame: &[u8]) -> Option<Self> {
        let packet = Layer::at(frame, ethernet::HEADER_LEN)?;
        let transport = packet.payload();
        let transport_len = match (offload.kind, packet.protocol) {
            (GSO_TCP_V4 | GSO_TCP_V6, PROTOCOL_TCP) => {
                tcp::HEADER_LEN + tcp::View::parse(frame.get(transport..)?).ok()?.options().len()
            }
            (GSO_UDP, PROTOCOL_UDP) => udp::HEADER_LEN,
            _ => return None,
        };
        let (headers_len, segment_size) = (transport + transport_len, offload.segment_size);
        let merged = Self { packet, headers_len, segment_size, index: 0, is_for_esp_port: false };
        (segment_size > 0 && headers_len <= packet.end).then_some(merged)
    }

    /// Declares that any UDP in the frame ends at the caller's own port for NAT traversal. ESP over IPv4
    /// then gets no UDP checksum, because its ICV protects the same bytes (RFC 3948, section 2.1).
    #[must_use]
    pub const fn for_esp_port(self) -> Self {
        Self { is_for_esp_port: true, ..self }
    }

    /// Returns the offset of the next packet's payload in the merged frame.
    const fn offset(&self) -> usize {
        self.headers_len + self.index * self.segment_size
    }

    /// Returns the length of the next packet's frame.
    pub fn next_len(&self) -> usize {
        self.headers_len + self.segment_size.min(self.packet.end - self.offset())
    }

    /// Writes the next packet of `frame` to a buffer of [`Self::next_len`] bytes.
    pub fn write_next(&self, frame: &[u8], to: &mut [u8]) {
        let payload = self.offset()..self.offset() + self.next_len() - self.headers_len;
        field::put(to, 0, frame.get(..self.headers_len).unwrap_or_default());
        field::put(to, self.headers_len, frame.get(payload).unwrap_or_default());
        if self.packet.protocol == PROTOCOL_TCP {
            let header = to.get_mut(self.packet.payload()..).unwrap_or_default();
            let sequence = u32_at(header, 4).wrapping_add((self.index * self.segment_size) as u32);
            field::put(header, 4, &sequence.to_be_bytes());
            let only_first = if self.index > 0 { CWR } else { 0 };
            let only_last = if self.advanced().is_some() { PSH | tcp::FLAG_FIN } else { 0 };
            if let Some(flags) = header.get_mut(TCP_FLAGS_AT) {
                *flags &= !(only_first | only_last);
            }
        }
        self.packet.finish(to, self.index, self.is_for_esp_port);
    }

    /// Moves on to the following packet, if there is one.
    pub fn advanced(&self) -> Option<Self> {
        Some(Self { index: self.index + 1, ..*self }).filter(|next| next.offset() < self.packet.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::virtio::Segment;

    #[test]
    fn big_tcp_frame_is_split_into_intact_segments() {
        let data: Vec<u8> = (0..200_000).map(|at| (at % 251) as u8).collect();
        let ip = [0x45, 0, 0, 0, 0, 0, 0x40, 0, 64, 6, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2];
        let tcp = [0, 1, 0, 2, 0, 0, 0, 0, 0, 0, 0, 9, 0x50, 0x10, 1, 0, 0, 0, 0, 0];
        let frame = [&[0; 14][..], &ip, &tcp, &data].concat();
        let header = [0x0101, 54, 1_400, 34, 16].map(u16::to_ne_bytes);
        let offload = Offload::parse(header.as_flattened().try_into().unwrap());
        let mut received = Vec::new();
        for next in std::iter::successors(Merged::parse(offload, &frame), Merged::advanced) {
            let mut packet = vec![0; next.next_len()];
            next.write_next(&frame, &mut packet);
            let segment = Segment::parse(&packet[14..]).unwrap();
            assert!(segment.is_intact());
            received.extend_from_slice(segment.payload);
        }
        assert!(received == data);
    }
}
