//! IPv4 fragmentation (RFC 791, 3.2), and the header of a reassembled packet.
//!
//! ```text
//!   +--------+--------------------------------------+
//!   | header | payload                              |          exceeds the MTU
//!   +--------+--------------------------------------+
//!      |          |  a multiple of 8   |    the rest
//!      v          v                    v
//!   +--------+-------------+   +---------+----------+
//!   | header | first part  |   | header' | last part|         header': without the options that
//!   +--------+-------------+   +---------+----------+         are not copied to every fragment
//! ```

use crate::checksum::Sum;
use crate::field::{put, u16_at};
use crate::{WireError, ipv4};
use std::ops::Range;

/// The maximum length of an IPv4 header, in bytes.
pub const HEADER_MAX: usize = 60;
/// The unit of the fragment offset field, in bytes.
const UNIT: usize = 8;
/// The bit in an option type that marks the option as copied to every fragment (RFC 791, 3.1).
const COPIED: u8 = 0x80;
const END_OF_OPTIONS: u8 = 0;
const NO_OPERATION: u8 = 1;

/// Converts the header of a first fragment into the header of the reassembled datagram, which has
/// `payload_len` bytes of payload.
///
/// Clears the fragment fields. Sets ECN to Congestion Experienced if `congested` is true, which
/// means that at least one fragment had that mark (RFC 3168, 5.3). `header` must be a complete
/// header; a shorter slice does not cause a panic.
pub fn restore_header(header: &mut [u8], payload_len: usize, congested: bool) {
    let total = u16::try_from(header.len().saturating_add(payload_len)).unwrap_or(u16::MAX);
    let kept = u16_at(header, 6) & !(ipv4::MORE_FRAGMENTS | ipv4::OFFSET_MASK);
    put(header, 2, &total.to_be_bytes());
    put(header, 6, &kept.to_be_bytes());
    put(header, 10, &[0, 0]);
    let sum = Sum::new().with(header).finish();
    put(header, 10, &sum.to_be_bytes());
    if congested {
        ipv4::set_ecn(header, ipv4::ECN_CE);
    }
}

/// An IPv4 header template, either for the first fragment or for all later fragments.
#[derive(Debug, Clone, Copy)]
struct Header {
    bytes: [u8; HEADER_MAX],
    len: usize,
}

/// An iterator over the fragments of an IPv4 packet, in order.
#[derive(Debug, Clone)]
pub struct Fragments<'a> {
    payload: &'a [u8],
    first: Header,
    later: Header,
    mtu: usize,
    /// The offset of the packet's payload in the original datagram. The packet may itself be a
    /// fragment.
    base: usize,
    /// Whether the packet being fragmented has the More Fragments flag set.
    more: bool,
    at: usize,
}

/// One IPv4 fragment, which borrows its payload from the original packet.
#[derive(Debug, Clone)]
pub struct FragmentRef<'a> {
    header: Header,
    payload: &'a [u8],
}

impl<'a> Fragments<'a> {
    /// Splits `packet` into fragments of at most `mtu` bytes.
    ///
    /// # Errors
    /// Returns [`WireError::Unsupported`] if the Don't Fragment flag is set. Returns
    /// [`WireError::BadLength`] if `mtu` is too small for the header and 8 bytes of payload, or if
    /// an option has an invalid length.
    pub fn of(packet: &ipv4::View<'a>, mtu: usize) -> Result<Self, WireError> {
        if packet.dont_fragment() {
            return Err(WireError::Unsupported);
        }
        let header = packet.bytes().get(..packet.header_len()).ok_or(WireError::BadLength)?;
        let first = Header::of(header);
        if mtu < first.len + UNIT {
            return Err(WireError::BadLength);
        }
        Ok(Self {
            payload: packet.payload(),
            first,
            later: Header::of_later(header)?,
            mtu,
            base: packet.fragment_offset(),
            more: packet.more_fragments(),
            at: 0,
        })
    }

    fn range(&self, header_len: usize) -> Range<usize> {
        let room = self.mtu.saturating_sub(header_len);
        if self.payload.len() - self.at <= room {
            self.at..self.payload.len()
        } else {
            self.at..self.at + room / UNIT * UNIT
        }
    }
}

impl<'a> Iterator for Fragments<'a> {
    type Item = FragmentRef<'a>;

    fn next(&mut self) -> Option<FragmentRef<'a>> {
        if self.at >= self.payload.len() {
            return None;
        }
        let mut header = if self.at == 0 { self.first } else { self.later };
        let range = self.range(header.len);
        let payload = self.payload.get(range.clone())?;
        let is_last = range.end == self.payload.len();
        header.complete(payload.len(), self.base + range.start, self.more || !is_last);
        self.at = range.end;
        Some(FragmentRef { header, payload })
    }
}

impl FragmentRef<'_> {
    /// Returns the length of the IPv4 fragment in bytes, as [`FragmentRef::emit`] writes it.
    pub fn buffer_len(&self) -> usize {
        self.header.len + self.payload.len()
    }

    /// Writes the header and payload to the start of `into`.
    ///
    /// # Errors
    /// Returns [`WireError::Truncated`] if `into` is shorter than [`FragmentRef::buffer_len`].
    pub fn emit(&self, into: &mut [u8]) -> Result<(), WireError> {
        let into = into.get_mut(..self.buffer_len()).ok_or(WireError::Truncated)?;
        put(into, 0, self.header.bytes.get(..self.header.len).unwrap_or_default());
        put(into, self.header.len, self.payload);
        Ok(())
    }
}

impl Header {
    fn of(header: &[u8]) -> Self {
        let mut bytes = [0; HEADER_MAX];
        put(&mut bytes, 0, header);
        Self { bytes, len: header.len() }
    }

    /// Builds the header for non-initial fragments, which omits options that lack the copied flag.
    fn of_later(header: &[u8]) -> Result<Self, WireError> {
        let (fixed, mut options) =
            header.split_at_checked(ipv4::HEADER_LEN).ok_or(WireError::BadLength)?;
        let mut later = Self::of(fixed);
        while let Some(&kind) = options.first() {
            let len = match kind {
                END_OF_OPTIONS => break,
                NO_OPERATION => 1,
                _ => usize::from(*options.get(1).ok_or(WireError::BadLength)?).max(1),
            };
            let (option, rest) = options.split_at_checked(len).ok_or(WireError::BadLength)?;
            if kind & COPIED != 0 {
                put(&mut later.bytes, later.len, option);
                later.len += len;
            }
            options = rest;
        }
        // The padding is zero, which is the End of Options type.
        later.len = later.len.next_multiple_of(4);
        Ok(later)
    }

    fn complete(&mut self, payload_len: usize, offset: usize, more: bool) {
        let words = self.len / 4;
        let total = u16::try_from(self.len + payload_len).unwrap_or(u16::MAX);
        // A datagram offset is below 2^16, so it fits in 13 bits when counted in 8-byte units.
        let place = (offset / UNIT) as u16 & ipv4::OFFSET_MASK;
        let flags = u16_at(&self.bytes, 6) & ipv4::RESERVED_FLAG;
        let flags = flags | if more { ipv4::MORE_FRAGMENTS } else { 0 };
        put(&mut self.bytes, 0, &[0x40 | words as u8]);
        put(&mut self.bytes, 2, &total.to_be_bytes());
        put(&mut self.bytes, 6, &(flags | place).to_be_bytes());
        put(&mut self.bytes, 10, &[0, 0]);
        let sum = Sum::new().with(self.bytes.get(..self.len).unwrap_or_default()).finish();
        put(&mut self.bytes, 10, &sum.to_be_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame;
    use proptest::prelude::*;
    use std::net::Ipv4Addr;

    const FROM: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
    const TO: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 10);

    fn cut(packet: &[u8], mtu: usize) -> Result<Vec<Vec<u8>>, WireError> {
        let view = ipv4::View::parse(packet).unwrap();
        let emit = |fragment: FragmentRef<'_>| {
            let mut bytes = vec![0; fragment.buffer_len()];
            fragment.emit(&mut bytes).unwrap();
            bytes
        };
        Ok(Fragments::of(&view, mtu)?.map(emit).collect())
    }

    /// Reassembles the payload from IPv4 fragments that are in order.
    fn joined(fragments: &[Vec<u8>]) -> Vec<u8> {
        let mut payload = Vec::new();
        for (number, fragment) in fragments.iter().enumerate() {
            let view = ipv4::View::parse(fragment).unwrap();
            assert!(view.checksum_is_valid());
            assert_eq!(view.fragment_offset(), payload.len());
            assert_eq!(view.more_fragments(), number + 1 < fragments.len());
            payload.extend_from_slice(view.payload());
        }
        payload
    }

    #[test]
    fn packet_with_df_flag_is_not_fragmented() {
        let header = ipv4::Repr { dont_fragment: true, ..ipv4::Repr::new(FROM, TO, 17, 0) };
        let packet = frame::ipv4_packet(&header, &[0; 100]);
        assert_eq!(cut(&packet, 60), Err(WireError::Unsupported));
    }

    #[test]
    fn ipv4_fragmentation_rejects_an_mtu_without_room_for_8_payload_bytes() {
        let packet = frame::udp_packet(FROM, 1, TO, 2, &[0; 100]);
        assert_eq!(cut(&packet, 27), Err(WireError::BadLength));
        assert_eq!(cut(&packet, 28).unwrap().len(), 14);
    }

    #[test]
    fn reassembly_restores_the_original_ipv4_header() {
        let packet = frame::udp_packet(FROM, 1, TO, 2, &[7; 200]);
        let mut first = cut(&packet, 60).unwrap().swap_remove(0);
        first.truncate(ipv4::HEADER_LEN);
        restore_header(&mut first, 208, false);
        assert_eq!(first, packet[..ipv4::HEADER_LEN]);
        restore_header(&mut first, 208, true);
        let whole = [&first, &packet[ipv4::HEADER_LEN..]].concat();
        let view = ipv4::View::parse(&whole).unwrap();
        assert!(view.checksum_is_valid());
        assert_eq!(view.ecn(), ipv4::ECN_CE);
    }

    #[test]
    fn refragmenting_a_fragment_preserves_offsets() {
        let packet = frame::udp_packet(FROM, 1, TO, 2, &(0..200).collect::<Vec<u8>>());
        let fragments = cut(&packet, 124).unwrap();
        assert_eq!(fragments.len(), 2);
        let smaller: Vec<Vec<u8>> =
            fragments.iter().flat_map(|fragment| cut(fragment, 60).unwrap()).collect();
        assert_eq!(smaller.len(), 6);
        assert_eq!(joined(&smaller), ipv4::View::parse(&packet).unwrap().payload());
    }

    #[test]
    fn only_options_with_the_copied_flag_appear_in_later_fragments() {
        // Record route (7, not copied) and router alert (148, copied; RFC 2113).
        let options = [7, 7, 4, 0, 0, 0, 0, 1, 148, 4, 0, 0];
        let plain = frame::udp_packet(FROM, 1, TO, 2, &[5; 92]);
        let mut packet = [&plain[..20], options.as_slice(), &plain[20..]].concat();
        packet[0] = 0x48;
        packet[2..4].copy_from_slice(&132u16.to_be_bytes());
        let fragments = cut(&packet, 72).unwrap();
        let lengths: Vec<usize> = fragments
            .iter()
            .map(|fragment| ipv4::View::parse(fragment).unwrap().header_len())
            .collect();
        assert_eq!(lengths, [32, 24, 24]);
        assert_eq!(fragments[1][20..24], [148, 4, 0, 0]);
        assert_eq!(joined(&fragments), &packet[32..]);
    }

    #[test]
    fn ipv4_fragmentation_rejects_an_option_longer_than_the_header() {
        let plain = frame::udp_packet(FROM, 1, TO, 2, &[5; 96]);
        let mut packet = [&plain[..20], [148, 99, 0, 0].as_slice(), &plain[20..]].concat();
        packet[0] = 0x46;
        packet[2..4].copy_from_slice(&128u16.to_be_bytes());
        assert_eq!(cut(&packet, 64), Err(WireError::BadLength));
    }

    proptest! {
        #[test]
        fn fragments_fit_the_mtu_and_reassemble(len in 1usize..4000, mtu in 28usize..1600) {
            let payload: Vec<u8> = (0..len).map(|i| i as u8).collect();
            let packet = frame::udp_packet(FROM, 1, TO, 2, &payload);
            let fragments = cut(&packet, mtu).unwrap();
            prop_assert!(fragments.iter().all(|fragment| fragment.len() <= mtu));
            prop_assert_eq!(joined(&fragments), ipv4::View::parse(&packet).unwrap().payload());
        }

        #[test]
        fn ipv4_fragmentation_does_not_panic_on_arbitrary_input(mut bytes: Vec<u8>, mtu in 0usize..200) {
            if let Some(first) = bytes.first_mut() { *first = 0x40 | *first & 0x0f; }
            restore_header(&mut bytes.clone(), mtu, true);
            if let Ok(view) = ipv4::View::parse(&bytes) {
                let _ = Fragments::of(&view, mtu).map(Iterator::count);
            }
        }
    }
}
