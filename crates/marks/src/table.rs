//! The table of marks, and the differences between its versions.

use crate::Marks;
use crate::increments::Increments;
use crate::journal::{IN_FULL, Journal};
use holdfast_cluster::{Mutation, limits::CHILD_SAS_MAX, mutated, small};
use holdfast_ipsec::SaId;
use std::collections::BTreeMap;

/// The maximum number of slots. Deleted SAs keep their slots for a moment.
pub(crate) const SLOTS_MAX: usize = 4 * CHILD_SAS_MAX;

/// The SA of a free slot.
const FREE: SaId = SaId(0);

/// The number of slots in one sample. Each costs every member's controller a lookup.
const SAMPLED_SLOTS: usize = 256;

/// The number of changes that the journal holds for each slot, and in addition to those. A base that it
/// lacks needs a scan of the whole table, and gets no increments.
const JOURNAL_PER_SLOT: usize = 16;
const JOURNAL_MIN: usize = 4_096;

/// The owner's term and the batch that identify a table's content. A new owner continues the batch
/// numbers of the table that it adopts. The default is the empty table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    pub(crate) term: u64,
    pub(crate) batch: u64,
}

/// The new content of one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) slot: usize,
    /// The slot's SA, if that has changed too.
    pub(crate) sa: Option<SaId>,
    pub(crate) mark: u64,
}

/// The changes that turn the table `base` into the table `version`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Delta {
    pub(crate) base: Version,
    pub(crate) version: Version,
    pub(crate) changes: Vec<Change>,
    /// The other changes. If there are any, the delta applies only to exactly `base`.
    pub(crate) increments: Increments,
}

/// The ways in which a delta may describe a higher mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// By the mark itself, as in the answer to a new leader.
    Absolute,
    /// By the amount by which it has risen, which takes about a sixth of the bytes.
    Incremental,
}

/// The alignment keeps a slot within one cache line.
#[derive(Debug, Clone, Copy)]
#[repr(align(32))]
struct Slot {
    sa: SaId,
    mark: u64,
    /// A batch since which `sa` has not changed.
    assigned: u64,
    /// A batch since which nothing has changed.
    changed: u64,
}

impl Slot {
    const UNUSED: Self = Self { sa: FREE, mark: 0, assigned: 0, changed: 0 };

    /// Returns the change that gives the slot with this `number` in the table `base` this content.
    fn change(&self, number: usize, base: Version) -> Change {
        let sa = (self.assigned > base.batch).then_some(self.sa);
        Change { slot: number, sa, mark: self.mark }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Table {
    version: Version,
    /// The version from which this term's versions descend, as far as it is known.
    ancestor: Version,
    slots: Vec<Slot>,
    index: BTreeMap<SaId, usize>,
    /// The free slots. Only an owner keeps this list.
    free: Vec<usize>,
    /// Only an owner keeps a journal. Another member is asked for a delta once in a takeover.
    journal: Option<Journal>,
    /// The next slot to sample, and the batches at which this pass and the previous one began.
    sampled: (usize, u64, u64),
}

impl Table {
    pub(crate) const fn version(&self) -> Version {
        self.version
    }

    /// Makes this table the one that the owner of `term` writes, and begins its first batch.
    pub(crate) fn begin_term(&mut self, term: u64) {
        self.ancestor = self.version;
        self.version.term = term;
        let slots = self.slots.iter().enumerate().rev();
        self.free = slots.filter(|(_, slot)| slot.sa == FREE).map(|(at, _)| at).collect();
        self.journal = Some(Journal::after(self.ancestor.batch));
        self.begin_batch();
    }

    /// Begins a new version. Its changes must be made before the version is shown to any member.
    pub(crate) fn begin_batch(&mut self) {
        self.version.batch = self.version.batch.saturating_add(1);
        self.journal.iter_mut().for_each(|journal| journal.begin_batch(self.version.batch));
    }

    /// Shortens the journal. No member is likely to need a delta from any earlier batch but `bases`.
    pub(crate) fn trim_journal(&mut self, bases: impl Iterator<Item = u64> + Clone) {
        let Some(journal) = &mut self.journal else { return };
        let entries_max = small(JOURNAL_MIN, 0) + JOURNAL_PER_SLOT * self.slots.len();
        journal.trim(bases, self.slots.len(), entries_max);
    }

    #[inline]
    pub(crate) fn prefetch(&self, slot: usize) {
        self.slots.get(slot).into_iter().for_each(|slot| holdfast_crypto::prefetch(slot, 1));
    }

    /// Raises an SA's mark, and returns its slot, or `None` if the table is full. `hint` saves the
    /// lookup if it is that slot.
    #[inline]
    pub(crate) fn raise(&mut self, sa: SaId, mark: u64, hint: usize) -> Option<usize> {
        let is_right = self.slots.get(hint).is_some_and(|slot| slot.sa == sa);
        let at = if is_right { hint } else { self.find_or_add(sa)? };

        let slot = self.slots.get_mut(at)?;
        if slot.mark < mark {
            let increment = u32::try_from(mark - slot.mark).unwrap_or(IN_FULL);
            (slot.mark, slot.changed) = (mark, self.version.batch);
            self.journal.iter_mut().for_each(|journal| journal.record(at, increment));
        }
        Some(at)
    }

    #[cold]
    fn find_or_add(&mut self, sa: SaId) -> Option<usize> {
        if let Some(slot) = self.index.get(&sa) {
            return Some(*slot);
        }

        let slot = self.free.pop().or(Some(self.slots.len()).filter(|it| *it < SLOTS_MAX))?;
        self.set(Change { slot, sa: Some(sa), mark: 0 });
        Some(slot)
    }

    pub(crate) fn remove(&mut self, sa: SaId) {
        if let Some(&slot) = self.index.get(&sa) {
            self.set(Change { slot, sa: Some(FREE), mark: 0 });
            self.free.push(slot);
        }
    }

    fn set(&mut self, Change { slot: at, sa, mark }: Change) {
        if at >= self.slots.len() {
            self.slots.resize(at + 1, Slot::UNUSED);
        }
        let Some(slot) = self.slots.get_mut(at) else { return };
        (slot.mark, slot.changed) = (mark, self.version.batch);
        self.journal.iter_mut().for_each(|journal| journal.record(at, IN_FULL));

        if let Some(sa) = sa {
            // An earlier change of the same delta may have given the previous SA another slot.
            if self.index.get(&slot.sa) == Some(&at) {
                self.index.remove(&slot.sa);
            }
            self.index.extend((sa != FREE).then_some((sa, at)));
            (slot.sa, slot.assigned) = (sa, self.version.batch);
        }
    }

    /// Returns the changes since `base`, or the whole table if it does not descend from `base`.
    pub(crate) fn since(&mut self, base: Version, encoding: Encoding) -> Delta {
        let precedes = |later: Version| base.term == later.term && base.batch <= later.batch;
        let is_known = precedes(self.version) || precedes(self.ancestor);
        let base = if is_known { base } else { Version::default() };
        let mut delta = Delta { base, version: self.version, ..Delta::default() };

        let Some(journal) = self.journal.as_mut().filter(|it| it.covers(base.batch)) else {
            let changed = self.slots.iter().enumerate().filter(|(_, it)| it.changed > base.batch);
            delta.changes.extend(changed.map(|(at, slot)| slot.change(at, base)));
            return delta;
        };

        journal.sum_since(base.batch, self.slots.len(), |at, increment| {
            if encoding == Encoding::Incremental && increment != IN_FULL {
                delta.increments.push(at, increment);
            } else {
                delta.changes.extend(self.slots.get(at).map(|slot| slot.change(at, base)));
            }
        });
        delta
    }

    /// Applies a delta, unless it is outdated or this table lacks its base.
    pub(crate) fn apply(&mut self, Delta { base, version, changes, increments }: Delta) {
        let own = self.version;
        // A later table of the same term has some of the changes already. That is harmless only for
        // absolute marks.
        let is_later = own.term == version.term && own > base;
        let fits = own == base || increments.is_empty() && (is_later || base == Version::default());
        if version <= own || !fits && !mutated(Mutation::MarksGapIgnored) {
            return;
        }

        if base == Version::default() {
            *self = Self::default();
        } else if own == base && own.term != version.term {
            self.ancestor = own;
        }
        (self.version, self.journal) = (version, None);

        changes.into_iter().for_each(|change| self.set(change));
        increments.for_each(|at, increment| {
            if let Some(slot) = self.slots.get_mut(at) {
                (slot.mark, slot.changed) = (slot.mark.saturating_add(increment), version.batch);
            }
        });
    }

    pub(crate) fn mark(&self, sa: SaId) -> Option<u64> {
        Some(self.slots.get(*self.index.get(&sa)?)?.mark)
    }

    /// Returns all marks, sorted by SA.
    pub(crate) fn marks(&self) -> Marks {
        let mark = |(sa, slot): (&SaId, &usize)| Some((*sa, self.slots.get(*slot)?.mark));
        self.index.iter().filter_map(mark).collect()
    }

    /// Returns the marks in the next few slots that have changed since they were last sampled.
    pub(crate) fn sample(&mut self) -> Marks {
        let (first, begun, before) = self.sampled;
        let next = first + SAMPLED_SLOTS;
        self.sampled = if next < self.slots.len() {
            (next, begun, before)
        } else {
            (0, self.version.batch, begun)
        };
        let slots = self.slots.iter().skip(first).take(SAMPLED_SLOTS);
        let changed = slots.filter(|slot| slot.sa != FREE && slot.changed > before);
        changed.map(|slot| (slot.sa, slot.mark)).collect()
    }
}

#[cfg(test)]
mod tests;
