//! Whether what an implementation sent is right.

use crate::case::{Case, PACKETS};
use crate::support::pcap;
use crate::support::setup::Direction;
use holdfast_ipsec::InboundSa;
use holdfast_packet::{ethernet, ipv4};
use std::path::Path;

/// Checks that the capture holds every packet of the replay, in order, as it has to be on the other
/// side: sealed with the SA's key under numbers that rise, or opened. The portable AEAD opens what was
/// sealed, which shares no code with either implementation under test.
///
/// # Errors
/// What is wrong.
pub(crate) fn check(case: &Case, file: &Path) -> Result<(), String> {
    let frames = pcap::read(file);
    if frames.len() != PACKETS {
        return Err(format!("{} of {PACKETS} packets arrived", frames.len()));
    }
    let mut receiver = InboundSa::new(&case.load.mirrored(0), 0, u64::MAX);
    for (n, (frame, inner)) in frames.iter().zip(case.inner_packets()).enumerate() {
        let packet = frame.get(ethernet::HEADER_LEN..).unwrap_or_default();
        let out = match case.direction {
            Direction::Encrypt => opened(&mut receiver, packet)?,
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

/// Whether a packet is another one but for what a hop changes: the time to live and the checksum.
fn is_forwarded(before: &[u8], after: &[u8]) -> bool {
    let parts = |packet: &[u8]| {
        let fields = [packet.get(..8), packet.get(9..10), packet.get(12..)];
        fields.map(|part| part.map(<[u8]>::to_vec))
    };
    let valid = ipv4::View::parse(after).is_ok_and(|view| view.checksum_is_valid());
    valid && parts(before) == parts(after)
}
