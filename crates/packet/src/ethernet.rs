//! Untagged Ethernet II frames (RFC 894). Use [`drop_priority_tag`] to remove a priority tag first.
//!
//! ```text
//!   0                6               12      14
//!   +----------------+----------------+-------+------------
//!   |  destination   |     source     | type  |  payload
//!   +----------------+----------------+-------+------------
//! ```

use crate::field::{array_at, put, rest, u16_at};
use crate::{PacketBuf, WireError, vlan};
use std::fmt;
use std::str::FromStr;

/// The length of an Ethernet header, in bytes.
pub const HEADER_LEN: usize = 14;
/// The minimum frame length in bytes, excluding the FCS. Shorter frames are padded with zeros.
pub const MIN_FRAME_LEN: usize = 60;
/// Ethernet type of IPv4.
pub const TYPE_IPV4: u16 = 0x0800;
/// Ethernet type of IPv6 (RFC 2464).
pub const TYPE_IPV6: u16 = 0x86dd;
/// Ethernet type of ARP (RFC 826).
pub const TYPE_ARP: u16 = 0x0806;
/// The value in the Ethernet type position of a frame with a [VLAN tag](crate::vlan).
pub const TYPE_TAGGED: u16 = 0x8100;

/// A MAC address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct MacAddr(pub [u8; 6]);

impl MacAddr {
    /// The Ethernet broadcast address.
    pub const BROADCAST: Self = Self([0xff; 6]);
    /// The all-zero MAC address, which stands for the unknown address in an ARP request.
    pub const ZERO: Self = Self([0; 6]);

    /// Returns whether this is a broadcast or multicast MAC address.
    pub const fn is_group(self) -> bool {
        self.0[0] & 1 != 0
    }
}

impl fmt::Display for MacAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl fmt::Debug for MacAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The error for a MAC address that is not six pairs of hexadecimal digits separated by colons.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "a MAC address must be six pairs of hexadecimal digits separated by colons, such as 02:00:00:00:00:01"
)]
pub struct MacAddrSyntax;

impl FromStr for MacAddr {
    type Err = MacAddrSyntax;

    fn from_str(text: &str) -> Result<Self, MacAddrSyntax> {
        let mut bytes = [0; 6];
        let mut pairs = text.split(':');
        for byte in &mut bytes {
            let pair = pairs.next().filter(|pair| pair.len() == 2).ok_or(MacAddrSyntax)?;
            *byte = u8::from_str_radix(pair, 16).map_err(|_| MacAddrSyntax)?;
        }
        if pairs.next().is_some() {
            return Err(MacAddrSyntax);
        }
        Ok(Self(bytes))
    }
}

/// An Ethernet frame that is long enough to contain a header.
#[derive(Debug, Clone, Copy)]
pub struct View<'a>(&'a [u8]);

impl<'a> View<'a> {
    /// Parses an Ethernet frame.
    ///
    /// # Errors
    /// Returns [`WireError::Truncated`] if `bytes` is shorter than 14 bytes.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Self, WireError> {
        if bytes.len() < HEADER_LEN { Err(WireError::Truncated) } else { Ok(Self(bytes)) }
    }

    /// Returns the frame's destination MAC address.
    #[inline]
    pub fn destination(&self) -> MacAddr {
        MacAddr(array_at(self.0, 0).unwrap_or_default())
    }

    /// Returns the frame's source MAC address.
    #[inline]
    pub fn source(&self) -> MacAddr {
        MacAddr(array_at(self.0, 6).unwrap_or_default())
    }

    /// Returns the Ethernet type, such as [`TYPE_IPV4`] or [`TYPE_ARP`].
    #[inline]
    pub fn ether_type(&self) -> u16 {
        u16_at(self.0, 12)
    }

    /// Returns the Ethernet frame's payload, including any padding.
    #[inline]
    pub fn payload(&self) -> &'a [u8] {
        rest(self.0, HEADER_LEN)
    }
}

/// Sets both MAC addresses of the frame in `bytes`. An address that does not fit is not written.
#[inline]
pub fn set_addresses(bytes: &mut [u8], destination: MacAddr, source: MacAddr) {
    put(bytes, 0, &destination.0);
    put(bytes, 6, &source.0);
}

/// Removes a priority tag (a VLAN tag with ID 0), which some NICs and switches add to untagged
/// frames. Returns whether the frame had such a tag.
#[inline]
pub fn drop_priority_tag(buf: &mut impl PacketBuf) -> bool {
    let frame = buf.bytes();
    if u16_at(frame, 12) != TYPE_TAGGED || u16_at(frame, 14) & 0x0fff != 0 || frame.len() < 16 {
        return false;
    }
    vlan::untag(buf);
    true
}

/// The parsed fields of an Ethernet header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Repr {
    /// The destination MAC address of the Ethernet header.
    pub destination: MacAddr,
    /// The source MAC address of the Ethernet header.
    pub source: MacAddr,
    /// The Ethernet type of the payload.
    pub ether_type: u16,
}

impl Repr {
    /// Parses an Ethernet header.
    ///
    /// # Errors
    /// Returns [`WireError::Truncated`] if `bytes` is shorter than 14 bytes.
    pub fn parse(bytes: &[u8]) -> Result<Self, WireError> {
        let view = View::parse(bytes)?;
        Ok(Self {
            destination: view.destination(),
            source: view.source(),
            ether_type: view.ether_type(),
        })
    }

    /// Returns the serialized Ethernet header.
    #[inline]
    pub fn bytes(&self) -> [u8; HEADER_LEN] {
        let mut header = [0; HEADER_LEN];
        set_addresses(&mut header, self.destination, self.source);
        put(&mut header, 12, &self.ether_type.to_be_bytes());
        header
    }

    /// Writes the header to the start of `into`.
    ///
    /// # Errors
    /// Returns [`WireError::Truncated`] if `into` is shorter than [`HEADER_LEN`].
    #[inline]
    pub fn emit(&self, into: &mut [u8]) -> Result<(), WireError> {
        // Write each field directly. Building the header elsewhere and copying it in wider words
        // would cause store-forwarding stalls.
        let header: &mut [u8; HEADER_LEN] = into.first_chunk_mut().ok_or(WireError::Truncated)?;
        put(header, 0, &self.destination.0);
        put(header, 6, &self.source.0);
        put(header, 12, &self.ether_type.to_be_bytes());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HeapBuf;
    use proptest::prelude::*;

    #[test]
    fn only_a_complete_vlan_priority_tag_is_removed() {
        let tagged = |tag: &[u8]| HeapBuf::from_frame(&[&[7; 12], &[0x81, 0][..], tag].concat());
        let mut priority = tagged(&[0xe0, 0, 8, 0, 0x45]);
        assert!(drop_priority_tag(&mut priority));
        assert_eq!(priority.bytes(), [&[7; 12][..], &[8, 0, 0x45]].concat());
        for other in [&[0xe0, 1, 8, 0][..], &[0], &[]] {
            let mut frame = tagged(other);
            assert!(!drop_priority_tag(&mut frame));
            assert_eq!(frame.bytes(), tagged(other).bytes());
        }
    }

    #[test]
    fn mac_address_text_round_trips() {
        let mac: MacAddr = "02:00:5e:10:00:ff".parse().unwrap();
        assert_eq!(mac.to_string(), "02:00:5e:10:00:ff");
        for bad in
            ["", "02:00:5e:10:00", "02:00:5e:10:00:ff:01", "2:0:5e:10:0:ff", "zz:00:5e:10:00:ff"]
        {
            assert_eq!(bad.parse::<MacAddr>(), Err(MacAddrSyntax), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn ethernet_header_round_trips(destination: [u8; 6], source: [u8; 6], ether_type: u16) {
            let repr = Repr { destination: MacAddr(destination), source: MacAddr(source), ether_type };
            prop_assert_eq!(Repr::parse(&repr.bytes()), Ok(repr));
        }

        #[test]
        fn truncated_ethernet_header_is_rejected(len in 0..HEADER_LEN) {
            prop_assert_eq!(Repr::parse(&vec![0; len]), Err(WireError::Truncated));
        }
    }
}
