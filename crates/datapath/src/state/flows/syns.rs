//! The last SYN of each flow, which tells a copy of that SYN from the SYN of another connection.
//!
//! After a delayed copy, the flow keeps its target, but counts as an unfinished handshake until the
//! peer sends again. A copy that follows a FIN or reset counts as a new connection.

use super::{FlowTable, REPEATED, tag_of};
use crate::state::key::Key;

/// The low 30 bits of a SYN's sequence number, followed by two flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LastSyn(u32);

impl LastSyn {
    /// The record of a flow whose SYN this worker has not seen.
    pub(super) const NONE: Self = Self(0);
    const SEEN: u32 = 2;
    /// The SYN was the first packet of its flow.
    const FIRST: u32 = 1;

    const fn new(sequence: u32, is_first: bool) -> Self {
        Self(sequence << 2 | Self::SEEN | if is_first { Self::FIRST } else { 0 })
    }

    const fn has(self, sequence: u32) -> bool {
        self.0 & !Self::FIRST == Self::new(sequence, false).0
    }
}

/// The meaning of a SYN for the flow that has its ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Syn {
    /// A delayed or retransmitted copy. The peer may have accepted the answer to the original, so
    /// the flow must keep its target.
    Copy,
    /// A stray SYN, or the SYN of a new connection whose predecessor was lost without a FIN or RST.
    Other,
    /// The SYN of a new connection after a FIN or RST, which is to be inserted as a new flow.
    AfterClose,
}

impl<K: Key> FlowTable<K> {
    /// Returns the meaning of a peer's SYN for a flow that a lookup has just found.
    pub(crate) fn repeat_syn(&mut self, key: &K, hash: u64, sequence: Option<u32>) -> Option<Syn> {
        let at = self.index(hash);
        let set = self.sets.get_mut(at)?;
        let way = set.find(tag_of(hash), key.words())?;
        let last = *self.details.get(at)?.syns.get(way)?;
        let is_copy = sequence.is_some_and(|sequence| last.has(sequence));
        Some(match set.closing.get(way)?.closed() {
            None if is_copy => {
                // The lookup has counted this SYN as a further packet of the handshake. A flow that
                // began with another packet may be established.
                if last.0 & LastSyn::FIRST != 0 {
                    *set.seen.get_mut(way)? &= !REPEATED;
                }
                Syn::Copy
            }
            None => Syn::Other,
            Some(_) => Syn::AfterClose,
        })
    }

    /// Records the sequence number of a flow's SYN. `is_first` says that the SYN began the flow.
    pub(crate) fn note_syn(&mut self, key: &K, hash: u64, sequence: u32, is_first: bool) {
        let at = self.index(hash);
        if let Some(way) = self.sets.get(at).and_then(|set| set.find(tag_of(hash), key.words()))
            && let Some(last) = self.details.get_mut(at).and_then(|it| it.syns.get_mut(way))
        {
            *last = LastSyn::new(sequence, is_first);
        }
    }
}
