//! Keeps the inbound half of a rekeyed Child SA for a moment after its deletion.
//!
//! IKE and ESP take different queues in the peer, in the network and in the NIC, so the Delete can
//! overtake the last packets. Only the owner knows a lingering SA. No
//! other member installs it again (invariant 2).
//!
//! Without a record, the SA cannot be reviewed. It therefore ends early when the configuration
//! changes, and when its successor ends or gets other rights (invariant 7).

use super::TablesKeeper;
use crate::limits;
use holdfast_cluster::State;
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The rekeyed Child SAs that still receive.
#[derive(Debug, Default)]
pub(super) struct Lingering {
    /// The successor of each rekeyed SA, from the rekey until the SA leaves the tables.
    successors: BTreeMap<Spi, Spi>,
    /// The deleted SAs, by their successors.
    kept: BTreeMap<Spi, Spi>,
    /// The keys of `kept` with their deadlines, the earliest first.
    deadlines: VecDeque<(Nanos, Spi)>,
    /// The SAs that leave at once.
    ended: Vec<Spi>,
}

impl Lingering {
    pub(super) fn end_predecessor_of(&mut self, successor: Spi) {
        self.ended.extend(self.kept.remove(&successor));
    }

    pub(super) fn end_all(&mut self) {
        self.ended.extend(std::mem::take(&mut self.kept).into_values());
        self.deadlines.clear();
    }

    pub(super) fn forget(&mut self, spi: Spi) {
        self.successors.remove(&spi);
    }
}

impl TablesKeeper {
    /// Notes which SA may linger in favour of the Child SA `new`, which is about to be added.
    pub(crate) fn note_predecessor(&mut self, new: Spi, old: Option<Spi>) {
        // IKE is free to choose the SPI of a deleted SA again.
        if self.is_lingering(new) {
            self.forget(new);
        }
        self.lingering.successors.extend(old.map(|old| (old, new)));
    }

    /// Decides which of the deleted Child SAs linger, before they are [removed](Self::remove).
    pub(crate) fn begin_lingering(&mut self, now: Nanos, gone: &BTreeSet<Spi>, state: &State) {
        let lingering = &mut self.lingering;
        for old in gone {
            lingering.end_predecessor_of(*old);
            if let Some(new) = lingering.successors.get(old).copied()
                && state.child(new).is_some()
                && !self.access.is_sweeping()
                && lingering.deadlines.len() < limits::LINGERING_SAS_MAX
            {
                lingering.ended.extend(lingering.kept.insert(new, *old));
                lingering.deadlines.push_back((now.plus_ms(limits::LINGER_MS), new));
            } else {
                lingering.forget(*old);
            }
        }
    }

    /// Returns whether a deleted Child SA still receives.
    pub(crate) fn is_lingering(&self, deleted: Spi) -> bool {
        self.lingering.successors.contains_key(&deleted)
    }

    /// Returns when the next SA stops lingering.
    pub(crate) fn lingering_due(&self) -> Option<Nanos> {
        match self.lingering.ended.is_empty() {
            true => self.lingering.deadlines.front().map(|(deadline, _)| *deadline),
            false => Some(Nanos::ZERO),
        }
    }

    /// Takes the SAs that linger no longer out of the tables, and returns them.
    pub(crate) fn end_lingering(&mut self, now: Nanos, state: &State) -> BTreeSet<Spi> {
        while let Some(&(deadline, successor)) = self.lingering.deadlines.front()
            && deadline <= now
        {
            self.lingering.deadlines.pop_front();
            self.lingering.end_predecessor_of(successor);
        }
        let ended = self.lingering.ended.drain(..).filter(|spi| state.child(*spi).is_none());
        let ended: BTreeSet<Spi> = ended.collect();
        ended.iter().for_each(|spi| self.forget(*spi));
        ended
    }
}
