//! Health probes that members send each other through their data ports.
//!
//! ```text
//!   0           4      5          9
//!   +-----------+------+----------+-----------------------------+
//!   | "HFpr"    | kind | number   | zeros up to the probed size |
//!   +-----------+------+----------+-----------------------------+
//! ```
//!
//! Probes have an EtherType of their own instead of being ARP, because switches limit the rate of
//! ARP and may shut a port that exceeds the limit. They need no IP address, so a standby can send
//! them without claiming one.

use crate::ethernet::{self, MacAddr};
use crate::field::{array_at, put, u32_at};

/// IEEE 802's "local experimental EtherType 1".
pub const ETHER_TYPE: u16 = 0x88b5;

/// The magic bytes that distinguish the members' link health probes from other uses of the
/// experimental EtherType.
const MAGIC: [u8; 4] = *b"HFpr";
const KIND_AT: usize = 4;
const NUMBER_AT: usize = 5;
const LEN: usize = 9;

/// The type of a link health probe between members. The discriminant is its value on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A link health probe in a minimum-size frame.
    Small = 1,
    /// A link health probe that the sending worker pads to its port's MTU.
    Large = 2,
    /// The reply to a link health probe, which has the same length as the probe.
    Reply = 3,
}

/// An Ethernet probe with which members test the links between them, or the reply to such a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Repr {
    /// Whether the frame is a small link health probe, a large probe or a reply.
    pub kind: Kind,
    /// The identifier that the sender of the link health probe chose; the reply repeats it.
    pub number: u32,
}

impl Repr {
    /// Reads a whole frame. Returns `None` if it is not a member's link health probe or the reply
    /// to such a probe.
    #[must_use]
    pub fn of_frame(frame: &[u8]) -> Option<Self> {
        let view = ethernet::View::parse(frame).ok()?;
        let payload: &[u8; LEN] = view.payload().first_chunk()?;
        if view.ether_type() != ETHER_TYPE || array_at(payload, 0) != Some(MAGIC) {
            return None;
        }
        let mut kinds = [Kind::Small, Kind::Large, Kind::Reply].into_iter();
        let kind = kinds.find(|kind| payload.get(KIND_AT) == Some(&(*kind as u8)))?;
        Some(Self { kind, number: u32_at(payload, NUMBER_AT) })
    }

    /// Returns the whole link health probe frame, padded to the shortest Ethernet frame.
    #[must_use]
    pub fn frame(&self, destination: MacAddr, source: MacAddr) -> [u8; ethernet::MIN_FRAME_LEN] {
        let mut frame = [0; ethernet::MIN_FRAME_LEN];
        self.write(&mut frame, destination, source);
        frame
    }

    /// Writes the Ethernet and link health probe headers at the front of `frame` and leaves its
    /// padding as it is.
    pub fn write(&self, frame: &mut [u8], destination: MacAddr, source: MacAddr) {
        let mut header = [0; ethernet::HEADER_LEN + LEN];
        put(
            &mut header,
            0,
            &ethernet::Repr { destination, source, ether_type: ETHER_TYPE }.bytes(),
        );
        put(&mut header, ethernet::HEADER_LEN, &MAGIC);
        put(&mut header, ethernet::HEADER_LEN + KIND_AT, &[self.kind as u8]);
        put(&mut header, ethernet::HEADER_LEN + NUMBER_AT, &self.number.to_be_bytes());
        if let Some(front) = frame.first_chunk_mut() {
            *front = header;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_probe_has_the_documented_layout_and_damaged_frames_are_rejected() {
        let probe = Repr { kind: Kind::Small, number: 0x0102_0304 };
        let frame = probe.frame(MacAddr([2; 6]), MacAddr([4; 6]));
        assert_eq!(frame[12..23], *b"\x88\xb5HFpr\x01\x01\x02\x03\x04");
        assert_eq!(Repr::of_frame(&frame), Some(probe));
        assert_eq!(Repr::of_frame(&frame[..22]), None);
        for at in 12..19 {
            let mut damaged = frame;
            damaged[at] ^= 4;
            assert_eq!(Repr::of_frame(&damaged), None, "byte {at}");
        }
    }
}
