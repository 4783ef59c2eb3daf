//! The table from which the fanout program learns the worker for a cleartext packet.
//!
//! ```text
//!   hash of the destination: | index (16 bits) | tag (16) |
//!   entry:                   | tag (16) | second in which it was written (8) | choice (8) |
//! ```
//!
//! The addresses of an IPv4 /16 never share an entry, and neither do the blocks of one NAT address.

use crate::sys::Mapping;
use crate::sys::bpf::{Map, MapKind, SHARED_ENTRY_BYTES};
use holdfast_packet::{Destination, Nanos};
use std::io;
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;

const ENTRIES: u32 = 1 << 16;
/// The odd factor of the hash.
pub(crate) const MULTIPLIER: u32 = 0x61c8_8647;

/// The choice in an unused entry. A worker's choice is its index plus one.
pub(crate) const UNKNOWN: u8 = 0;
/// The choice for a NAT address, whose blocks of ports have entries of their own.
pub(crate) const BY_BLOCK: u8 = u8::MAX;

/// The time for which an entry cannot be replaced. Each change of a flow's ring may reorder its
/// packets, so two busy destinations must not take an entry from each other at every packet.
const KEPT_S: u8 = 10;

#[derive(Debug)]
pub(crate) struct Destinations {
    pub(crate) map: Map<4>,
    entries: Mapping,
}

impl Destinations {
    pub(crate) fn new() -> io::Result<Self> {
        let map = Map::new(MapKind::SharedArray, ENTRIES)?;
        let entries = map.share(ENTRIES as usize * SHARED_ENTRY_BYTES)?;
        Ok(Self { map, entries })
    }

    /// Sends later frames for `destination` to the ring of `worker`.
    pub(crate) fn steer(&self, now: Nanos, destination: Destination, worker: u32) {
        let choice = u8::try_from(worker).ok().and_then(|index| index.checked_add(1));
        let Some(choice) = choice.filter(|it| *it != BY_BLOCK) else { return };
        let second = (now.ms_since(Nanos::ZERO) / 1_000) as u8;

        match destination {
            Destination::Host(address) => self.enter(folded(address), second, choice),
            Destination::NatPort(end) => {
                let address = folded((*end.ip()).into());
                let block = u32::from(end.port() / Destination::BLOCK_PORTS);
                self.enter(address, second, BY_BLOCK);
                self.enter(!address ^ (block << 16), second, choice);
            }
        }
    }

    fn enter(&self, key: u32, second: u8, choice: u8) {
        let [index @ .., tag_high, tag_low] = key.wrapping_mul(MULTIPLIER).to_be_bytes();
        let entry = self.entries.word(usize::from(u16::from_be_bytes(index)) * SHARED_ENTRY_BYTES);
        let [old_tag @ .., written, old_choice] = entry.load(Relaxed).to_be_bytes();

        // A needless write would take the cache line from the CPUs that run the program.
        let is_same = (old_tag, old_choice) == ([tag_high, tag_low], choice);
        let is_kept = old_choice != UNKNOWN && second.wrapping_sub(written) < KEPT_S;
        if !is_same && !is_kept {
            entry.store(u32::from_be_bytes([tag_high, tag_low, second, choice]), Relaxed);
        }
    }
}

/// Returns the XOR of an address's words, as the program loads them.
fn folded(address: IpAddr) -> u32 {
    match address {
        IpAddr::V4(address) => u32::from_ne_bytes(address.octets()),
        IpAddr::V6(address) => {
            let octets = address.octets();
            octets.as_chunks().0.iter().fold(0, |sum, word| sum ^ u32::from_ne_bytes(*word))
        }
    }
}
