//! A worker's sample of the peers' TCP handshakes, by which the controller judges the targets.
//!
//! Handshakes are summed by client, destination and backend, so the answer to a counted SYN needs no
//! room of its own. Quotas keep one peer's scan or flood from hiding the handshakes of others.

use std::net::{IpAddr, SocketAddr};

/// The maximum number of [`Handshakes`] in one sample.
pub(crate) const SAMPLE_MAX: usize = 512;
/// The size of a sample from which only answers are added, because they acquit a target.
const ONLY_ANSWERS_FROM: usize = SAMPLE_MAX * 3 / 4;
/// The number of entries that one peer's SYNs may add. Its answers may add as many.
const PER_PEER_MAX: u8 = 64;
/// The part of [`PER_PEER_MAX`] that may be for one backend.
const PER_PEER_AND_BACKEND_MAX: u8 = 8;
/// The size of the index and of each table of quotas.
const SLOTS: usize = 4 * SAMPLE_MAX;
const FREE: u16 = u16::MAX;

/// A target's answer to a SYN.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum HandshakeAnswer {
    /// The target has refused the connection.
    Reset,
    /// The target has sent a SYN-ACK.
    Accepted,
}

/// The TCP handshakes of one client with one port of a backend since the previous sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Handshakes {
    /// The ID of the backend.
    pub backend: u64,
    /// The service's address and port, as the peer uses them.
    pub destination: SocketAddr,
    /// The inner source address.
    pub client: IpAddr,
    /// A digest of the identity of the peer that has the client.
    pub peer: u32,
    /// The number of new connections. Retransmitted SYNs do not count.
    pub begun: u16,
    /// The best answer, which may belong to a SYN of the previous sample.
    pub answer: Option<HandshakeAnswer>,
}

#[derive(Debug)]
pub(crate) struct HandshakeSample {
    entries: Vec<Handshakes>,
    /// The positions in `entries`, by hash and with linear probing.
    index: Vec<u16>,
    by_peer: Vec<u8>,
    by_peer_and_backend: Vec<u8>,
    /// The number of samples taken, with which the peers that share a quota change.
    round: u64,
    /// Whether the controller was asked to take this sample early.
    pub(crate) is_announced: bool,
    /// Whether the controller knows that answers were lost during this sample.
    pub(crate) is_loss_reported: bool,
}

/// Maps a key to one of [`SLOTS`] by multiplicative hashing.
const fn slot_of(key: u64) -> usize {
    (key.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLOTS.ilog2())) as usize
}

impl HandshakeSample {
    pub(crate) fn new() -> Self {
        Self {
            entries: Vec::with_capacity(SAMPLE_MAX),
            index: vec![FREE; SLOTS],
            by_peer: vec![0; SLOTS],
            by_peer_and_backend: vec![0; SLOTS],
            round: 0,
            is_announced: false,
            is_loss_reported: false,
        }
    }

    /// Returns the entry for the client, destination and backend of `first`. If there is none, adds
    /// `first` with the result of `peer`, as far as the quotas allow. `hash` covers the client and
    /// the destination.
    pub(crate) fn entry(
        &mut self,
        hash: u64,
        first: Handshakes,
        peer: impl FnOnce() -> u32,
    ) -> Option<&mut Handshakes> {
        let key = |it: &Handshakes| (it.backend, it.client, it.destination);
        let start = slot_of(hash ^ first.backend);
        let slot = (start..SLOTS).chain(0..start).find(|slot| {
            let entry = self.index.get(*slot).and_then(|at| self.entries.get(usize::from(*at)));
            entry.is_none_or(|it| key(it) == key(&first))
        })?;

        if self.index.get(slot) == Some(&FREE) {
            let room = if first.answer.is_some() { SAMPLE_MAX } else { ONLY_ANSWERS_FROM };
            if self.entries.len() >= room {
                return None;
            }
            let first = Handshakes { peer: peer(), ..first };
            self.charge(&first)?;
            *self.index.get_mut(slot)? = self.entries.len() as u16;
            self.entries.push(first);
        }
        self.entries.get_mut(usize::from(*self.index.get(slot)?))
    }

    /// Charges a new entry to its peer, or returns `None` if the peer has used up a quota.
    fn charge(&mut self, entry: &Handshakes) -> Option<()> {
        let account = u64::from(entry.peer) << 1 | u64::from(entry.answer.is_some());
        let account = account.wrapping_mul(self.round << 1 | 1);
        let all = self.by_peer.get_mut(slot_of(account))?;
        let here =
            self.by_peer_and_backend.get_mut(slot_of(account ^ entry.backend.rotate_left(33)))?;
        if *all >= PER_PEER_MAX || *here >= PER_PEER_AND_BACKEND_MAX {
            return None;
        }

        *all += 1;
        *here += 1;
        Some(())
    }

    /// Moves the entries to `sample`, up to its capacity, and begins the next sample.
    pub(crate) fn take(&mut self, sample: &mut Vec<Handshakes>) {
        let room = sample.capacity() - sample.len();
        let entries = self.entries.iter().filter(|it| it.begun > 0 || it.answer.is_some());
        sample.extend(entries.take(room));
        self.clear();
    }

    pub(crate) fn clear(&mut self) {
        self.is_announced = false;
        self.is_loss_reported = false;
        if self.entries.is_empty() {
            return;
        }

        self.entries.clear();
        self.index.fill(FREE);
        self.by_peer.fill(0);
        self.by_peer_and_backend.fill(0);
        self.round = self.round.wrapping_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    fn add(sample: &mut HandshakeSample, peer: u32, client: u32, is_answer: bool) -> bool {
        let first = Handshakes {
            backend: (client % 100).into(),
            destination: ([198, 51, 100, 100], 80).into(),
            client: Ipv4Addr::from_bits(client).into(),
            peer,
            begun: 1,
            answer: is_answer.then_some(HandshakeAnswer::Accepted),
        };
        sample.entry(client.into(), first, || peer).is_some()
    }

    #[test]
    fn syn_flood_of_one_peer_leaves_room_for_its_answers_and_for_other_peers() {
        let mut sample = HandshakeSample::new();
        let added = (0..5_000).filter(|client| add(&mut sample, 1, *client, false)).count();
        assert_eq!(added, usize::from(PER_PEER_MAX));
        assert!(add(&mut sample, 1, 6_000, true));
        assert!(add(&mut sample, 2, 6_001, false));
    }

    #[test]
    fn full_sample_still_records_the_answer_to_a_counted_syn() {
        let mut sample = HandshakeSample::new();
        let added = (0..5_000).filter(|it| add(&mut sample, *it, *it, *it >= 2_500)).count();
        assert_eq!(added, SAMPLE_MAX);
        assert!(add(&mut sample, 7, 7, true));

        sample.clear();
        assert!(add(&mut sample, 2_000, 2_000, false));
    }
}
