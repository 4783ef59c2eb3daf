//! Verifies the packets that an implementation transmitted.

use crate::case::Case;
use crate::support::setup::Direction;
use holdfast_ipsec::InboundSa;
use holdfast_packet::{ethernet, ipv4};

/// Checks that the captured `frames` contain every packet that the benchmark replayed, in order,
/// either decrypted or encrypted with the SA's key and increasing sequence numbers. Encrypted
/// packets are decrypted with the portable AEAD, which shares no code with either implementation
/// under test.
///
/// # Errors
/// Returns a description of the first mismatch.
pub(crate) fn check(case: &Case, frames: &[Vec<u8>]) -> Result<(), String> {
    if frames.len() != case.packets() {
        return Err(format!("{} of {} packets arrived", frames.len(), case.packets()));
    }
    let receiver = |sa| InboundSa::new(&case.load.mirrored(sa), 0, u64::MAX);
    let mut receivers: Vec<_> = (0..case.load.sas).map(receiver).collect();
    for (n, (frame, inner)) in frames.iter().zip(case.inner_packets()).enumerate() {
        let packet = frame.get(ethernet::HEADER_LEN..).unwrap_or_default();
        let out = match case.direction {
            Direction::Encrypt => opened(&mut receivers[n % case.load.sas as usize], packet)?,
            Direction::Decrypt => packet.to_vec(),
        };
        if !is_forwarded(&inner, &out) {
            return Err(format!("packet {n} is not what was sent"));
        }
    }
    Ok(())
}

fn opened(receiver: &mut InboundSa, outer: &[u8]) -> Result<Vec<u8>, String> {
    let outer = ipv4::View::parse(outer).map_err(|error| format!("outer header: {error}"))?;
    let mut esp = outer.payload().to_vec();
    let opened = receiver.open(&mut esp).map_err(|reason| format!("ESP packet: {reason}"))?;
    Ok(esp.get(opened.inner).unwrap_or_default().to_vec())
}

/// Returns whether `after` has a valid checksum and equals `before` except for the fields that
/// forwarding changes: the TTL and the header checksum.
fn is_forwarded(before: &[u8], after: &[u8]) -> bool {
    let parts = |packet: &[u8]| {
        let fields = [packet.get(..8), packet.get(9..10), packet.get(12..)];
        fields.map(|part| part.map(<[u8]>::to_vec))
    };
    let valid = ipv4::View::parse(after).is_ok_and(|view| view.checksum_is_valid());
    valid && parts(before) == parts(after)
}
