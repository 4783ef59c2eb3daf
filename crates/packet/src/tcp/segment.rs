//! TCP segments without options or data, such as resets.

use super::HEADER_LEN;
use crate::checksum::Sum;
use crate::field::put;
use crate::ipv4::PROTOCOL_TCP;
use crate::{Flow, WireError, ipv4, ipv6};

/// The advertised window. A window of zero could stall a receiver that accepts the segment.
const WINDOW: u16 = 1_024;

/// An IP packet with a TCP segment that has no options and no data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EmptySegment {
    /// The addresses and ports.
    pub flow: Flow,
    /// The sequence number.
    pub sequence: u32,
    /// The acknowledgement number.
    pub acknowledgement: u32,
    /// The flags byte.
    pub flags: u8,
}

impl EmptySegment {
    /// Returns the length of the IP packet in bytes.
    pub const fn buffer_len(&self) -> usize {
        match self.flow {
            Flow::V4(_) => ipv4::HEADER_LEN + HEADER_LEN,
            Flow::V6(_) => ipv6::HEADER_LEN + HEADER_LEN,
        }
    }

    /// Writes the IP packet to the start of `into`.
    ///
    /// # Errors
    /// Returns [`WireError::Truncated`] if `into` is too short.
    pub fn emit(&self, into: &mut [u8]) -> Result<(), WireError> {
        let packet = into.get_mut(..self.buffer_len()).ok_or(WireError::Truncated)?;
        let (ip, tcp) = packet.split_last_chunk_mut::<HEADER_LEN>().ok_or(WireError::Truncated)?;
        let pseudo_header = match self.flow {
            Flow::V4(key) => {
                ipv4::Repr::new(key.src, key.dst, PROTOCOL_TCP, HEADER_LEN).emit(ip)?;
                Sum::new().with_pseudo_header(key.src, key.dst, PROTOCOL_TCP, HEADER_LEN as u16)
            }
            Flow::V6(key) => {
                ipv6::Repr::new(key.src, key.dst, PROTOCOL_TCP, HEADER_LEN).emit(ip)?;
                Sum::new().with_pseudo_header_v6(key.src, key.dst, PROTOCOL_TCP, HEADER_LEN as u32)
            }
        };

        let (source_port, destination_port) = self.flow.ports();
        tcp.fill(0);
        put(tcp, 0, &source_port.to_be_bytes());
        put(tcp, 2, &destination_port.to_be_bytes());
        put(tcp, 4, &self.sequence.to_be_bytes());
        put(tcp, 8, &self.acknowledgement.to_be_bytes());
        put(tcp, 12, &[(HEADER_LEN as u8 / 4) << 4, self.flags]);
        put(tcp, 14, &WINDOW.to_be_bytes());

        let checksum = pseudo_header.with(tcp).finish();
        put(tcp, 16, &checksum.to_be_bytes());
        Ok(())
    }
}
