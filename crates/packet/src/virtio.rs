//! The offloads that Linux describes in a `virtio_net_hdr`, on TUN devices and packet sockets.
//!
//! ```text
//!   flags (1) | merged kind (1) | header length (2) | segment size (2) | checksum start (2), offset (2)
//! ```
//!
//! The kernel passes TCP and UDP packets around merged (GRO, TSO) and with incomplete checksums.
//! [`Merged`] splits such a frame, and [`Run`] and [`EspRun`] build one.

mod join;
mod join_esp;
mod split;

pub use join::{Headers, Run, Segment, addresses};
pub use join_esp::EspRun;
pub use split::Merged;

use crate::checksum::checksum;
use crate::ethernet;

/// The length of a `virtio_net_hdr`, whose fields are in the host's byte order.
pub const HEADER_LEN: usize = 10;
/// The flag of a packet whose checksum field holds only the sum of the pseudo-header.
pub const NEEDS_CHECKSUM: u8 = 1;
/// The kind of a merged TCP packet over IPv4.
pub const GSO_TCP_V4: u8 = 1;
/// The kind of a merged TCP packet over IPv6.
pub const GSO_TCP_V6: u8 = 4;
const GSO_UDP: u8 = 5;
const GSO_ECN: u8 = 0x80;

const TCP_FLAGS_AT: usize = 13;
const TCP_CHECKSUM_AT: usize = 16;
const UDP_CHECKSUM_AT: usize = 6;
const SCTP_CHECKSUM_AT: usize = 8;
const PSH: u8 = 0x08;

/// The work on a received frame that its sender or the kernel has left undone.
#[derive(Debug, Clone, Copy)]
pub struct Offload {
    kind: u8,
    segment_size: usize,
    /// The start of the bytes that an incomplete checksum covers, and its offset in them.
    checksum: Option<(usize, usize)>,
}

impl Offload {
    /// Reads a virtio header.
    pub fn parse(header: &[u8; HEADER_LEN]) -> Self {
        let [flags, kind, _, _, s0, s1, c0, c1, o0, o1] = *header;
        let [segment_size, start, offset] =
            [[s0, s1], [c0, c1], [o0, o1]].map(|it| u16::from_ne_bytes(it).into());
        let checksum = (flags & NEEDS_CHECKSUM != 0).then_some((start, offset));
        Self { kind: kind & !GSO_ECN, segment_size, checksum }
    }

    /// Adapts the virtio header of an IP packet to a frame that contains the packet.
    pub fn add_link_header([.., c0, c1, _, _]: &mut [u8; HEADER_LEN]) {
        let start = u16::from_ne_bytes([*c0, *c1]).saturating_add(ethernet::HEADER_LEN as u16);
        [*c0, *c1] = start.to_ne_bytes();
    }

    /// Returns whether the frame consists of several packets.
    pub const fn is_merged(&self) -> bool {
        self.kind != 0
    }

    /// Completes the checksum of a frame that is not merged.
    pub fn finish_checksum(&self, frame: &mut [u8]) {
        let Some((start, at)) = self.checksum else { return };
        let Some(covered) = frame.get_mut(start..) else { return };
        if at == SCTP_CHECKSUM_AT {
            crate::field::put(covered, at, &[0; 4]);
            crate::field::put(covered, at, &crc32c(covered).to_le_bytes());
        } else {
            complete(covered, at);
        }
    }
}

/// Completes a checksum whose field holds the sum of the pseudo-header.
fn complete(covered: &mut [u8], at: usize) {
    let sum = checksum(covered);
    // In UDP, zero means "no checksum" (RFC 768).
    put(covered, at, if sum == 0 && at == UDP_CHECKSUM_AT { u16::MAX } else { sum });
}

/// Returns SCTP's checksum (RFC 9260, appendix A), which only a veth neighbour leaves undone.
fn crc32c(bytes: &[u8]) -> u32 {
    let step = |crc: u32, _| crc >> 1 ^ if crc & 1 == 1 { 0x82f6_3b78 } else { 0 };
    !bytes.iter().fold(u32::MAX, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), step))
}

fn put(header: &mut [u8], at: usize, value: u16) {
    crate::field::put(header, at, &value.to_be_bytes());
}

/// Sets the length of the packet that begins with this IP header.
fn set_length(header: &mut [u8], len: usize) {
    if header.first().is_some_and(|first| first >> 4 == 6) {
        return put(header, 4, len.saturating_sub(crate::ipv6::HEADER_LEN) as u16);
    }
    put(header, 2, len as u16);
    put(header, 10, 0);
    put(header, 10, checksum(header));
}

#[cfg(test)]
mod tests;
