//! A SYN with the ports of an open connection whose target accepts no new flows.
//!
//! Either the peer has lost the old connection and opens a new one, or the SYN is a stray one and
//! the old connection goes on. The SYN goes to a new target, but the flow keeps both targets until
//! the sequence number of its next segment shows which connection is alive.

use super::{FlowTable, Role, TargetNumber, WAYS, closing::Closing, tag_of};
use crate::state::key::Key;

/// The number of flows that can have two targets at a time. When two flows need the same record,
/// the earlier one stays with its new target.
pub(super) const REOPENINGS: usize = 1_024;

/// The target number of a flow that has two targets. No Ethernet header is cached for this number,
/// so the flow takes the slow path without a test on the fast path.
pub(super) const UNDECIDED: u16 = u16::MAX;

/// The distance from the SYN's sequence number within which a segment belongs to the new
/// connection. It allows for data in the SYN and for lost first segments.
const FIRST_BYTES: u32 = 1 << 16;

/// The two targets of a flow whose target number is [`UNDECIDED`].
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Reopening {
    /// The flow's set and its slot in that set.
    place: (usize, usize),
    old: u16,
    new: u16,
    /// The sequence number of the SYN.
    sequence: u32,
}

const fn record_of((at, way): (usize, usize)) -> usize {
    (at * WAYS + way) % REOPENINGS
}

impl<K: Key> FlowTable<K> {
    /// Returns the target of the flow in a slot, or its old target if it has two.
    pub(super) fn number_at(&self, at: usize, way: usize) -> Option<u16> {
        match *self.sets.get(at)?.targets.get(way)? {
            UNDECIDED => self.reopenings.get(record_of((at, way))).map(|record| record.old),
            number => Some(number),
        }
    }

    /// Returns whether a flow has two targets, of which either may answer.
    pub(crate) fn is_undecided(&self, key: &K, hash: u64) -> bool {
        let set = self.sets.get(self.index(hash));
        let number = set.and_then(|set| set.targets.get(set.find(tag_of(hash), key.words())?));
        number == Some(&UNDECIDED)
    }

    /// Records that a SYN with this sequence number went to `target` instead of the flow's target.
    pub(crate) fn reopen(&mut self, key: &K, hash: u64, target: u64, sequence: u32) {
        let (new, at) = (self.number_of(target), self.index(hash));
        let way = self.sets.get(at).and_then(|set| set.find(tag_of(hash), key.words()));
        let Some((way, old)) = way.and_then(|way| Some((way, self.number_at(at, way)?))) else {
            return;
        };
        let Some(record) = self.reopenings.get_mut(record_of((at, way))) else { return };
        let earlier = std::mem::replace(record, Reopening { place: (at, way), old, new, sequence });
        if record_of(earlier.place) == record_of((at, way))
            && let Some(number) = self.number_mut(earlier.place).filter(|it| **it == UNDECIDED)
        {
            *number = earlier.new;
        }
        if let Some(number) = self.number_mut((at, way)) {
            *number = UNDECIDED;
        }
    }

    /// Returns the target for a packet of a flow that has two. A segment other than a SYN decides
    /// which target the flow keeps. `sequence` is `None` for a packet without a TCP header.
    #[cold]
    pub(crate) fn decide(
        &mut self,
        key: &K,
        hash: u64,
        role: Role,
        sequence: Option<u32>,
    ) -> Option<u64> {
        let at = self.index(hash);
        let set = self.sets.get_mut(at)?;
        let way = set.find(tag_of(hash), key.words())?;
        let (number, closing) = (set.targets.get_mut(way)?, set.closing.get_mut(way)?);
        let record = self.reopenings.get_mut(record_of((at, way)))?;
        match sequence.filter(|_| *number == UNDECIDED) {
            Some(sequence) if role == Role::Opens => record.sequence = sequence,
            Some(sequence) => {
                let is_new = sequence.wrapping_sub(record.sequence) <= FIRST_BYTES;
                *number = if is_new { record.new } else { record.old };
                // A FIN or RST in the meantime may have come from the other target.
                *closing = Closing::NONE;
            }
            None => {}
        }
        let number = if *number == UNDECIDED { record.new } else { *number };
        self.target(TargetNumber(number))
    }

    fn number_mut(&mut self, (at, way): (usize, usize)) -> Option<&mut u16> {
        self.sets.get_mut(at)?.targets.get_mut(way)
    }
}
