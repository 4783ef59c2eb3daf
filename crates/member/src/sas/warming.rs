//! Prepares SAs on a standby, so that a takeover only has to set their sequence numbers.
//!
//! ```text
//!   standby:   record applied --in slices--> prepared: expanded keys, selectors, window
//!   takeover:  set the numbers from the TakeOwnership entry --> worker
//! ```
//!
//! Expanding and allocating the two keys is a tenth of the cost of installing an SA on a worker
//! (`perf/results/README.md`). It can be done in advance because it needs only the SA's parameters,
//! which change only when the peer's address changes.
//!
//! The sequence numbers come from the log entry that makes this member the owner, and are set when
//! the pair is [taken](Warming::take). Invariant 2 ("commit before use") therefore does not depend
//! on this module. A pair that is missing or was prepared from other parameters is built at that
//! time.

use crate::limits;
use crate::sas::slices::{Pause, Slices};
use holdfast_cluster::{ChildRecord, State};
use holdfast_ipsec::{
    ChildSaParameters, FULL_SIZE_KEY_PAIRS_MAX, InboundSa, OutboundSa, SequenceRange, Spi,
};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;

/// An inbound and an outbound SA without sequence numbers.
struct Prepared {
    /// The Child SA parameters from which a standby built this SA pair in advance of a failover.
    parameters: Arc<ChildSaParameters>,
    inbound: Box<InboundSa>,
    outbound: Box<OutboundSa>,
}

/// The SA pairs that a standby has prepared for a failover, or has yet to prepare.
#[derive(Default)]
pub(crate) struct Warming {
    waiting: VecDeque<Spi>,
    /// The SA pairs prepared for a failover whose replicated records may no longer exist.
    doubtful: VecDeque<Spi>,
    prepared: BTreeMap<Spi, Prepared>,
    slices: Slices,
}

const PAUSE: Pause = Pause {
    times: limits::WARM_PAUSE_TIMES,
    least_ms: limits::WARM_PAUSE_MS,
    most_ms: limits::WARM_PAUSE_MS_MAX,
};

impl fmt::Debug for Warming {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Warming({} prepared, {} waiting)", self.prepared.len(), self.waiting.len())
    }
}

impl Warming {
    /// Schedules all recorded Child SAs for preparation for a failover. Pairs that are already
    /// prepared remain usable.
    pub(crate) fn begin(&mut self, state: &State) {
        self.doubtful = self.prepared.keys().copied().collect();
        self.waiting = state.children().map(|child| child.parameters.inbound_spi).collect();
    }

    /// Schedules a Child SA to be prepared for a failover.
    pub(crate) fn add(&mut self, spi: Spi) {
        self.waiting.push_back(spi);
    }

    /// Drops the SA pair and keys that were prepared for a failover of a Child SA that is now
    /// deleted.
    pub(crate) fn forget(&mut self, spi: Spi) {
        self.prepared.remove(&spi);
    }

    /// Stops preparing SAs for a failover. Pairs that are already prepared remain usable.
    pub(crate) fn end(&mut self) {
        self.waiting.clear();
    }

    fn is_done(&self) -> bool {
        self.waiting.is_empty() && self.doubtful.is_empty()
    }

    /// Returns whether at most one batch of Child SAs remains to be prepared for a failover.
    pub(crate) fn is_warm(&self) -> bool {
        self.waiting.len() <= limits::WARM_CHILDREN_PER_ROUND
    }

    /// Returns the number of SA pairs left to prepare for a failover, or 0 if at most one batch
    /// remains.
    pub(crate) fn left(&self) -> usize {
        if self.is_warm() { 0 } else { self.waiting.len() }
    }

    /// Returns the number of SA pairs that are prepared for a failover.
    #[cfg(test)]
    pub(crate) fn prepared(&self) -> usize {
        self.prepared.len()
    }

    /// Returns when a standby is due to prepare the next batch of SAs for a failover.
    pub(crate) fn due(&self) -> Option<Nanos> {
        (!self.is_done()).then_some(self.slices.due())
    }

    /// Prepares the next batch of SAs for a failover if it is due, and drops some pairs whose
    /// records no longer exist.
    pub(crate) fn step(&mut self, now: Nanos, state: &State) {
        let more = !self.is_done();
        if !self.slices.begin(now, PAUSE, more) {
            return;
        }
        let count = self.doubtful.len().min(limits::WARM_CHILDREN_PER_ROUND);
        for spi in self.doubtful.drain(..count) {
            if state.child(spi).is_none() {
                self.prepared.remove(&spi);
            }
        }
        let count = self.waiting.len().min(limits::WARM_CHILDREN_PER_ROUND);
        for spi in self.waiting.drain(..count) {
            let Some(child) = state.child(spi) else { continue };
            let kept = self.prepared.get(&spi);
            if !kept.is_some_and(|kept| Arc::ptr_eq(&kept.parameters, &child.parameters)) {
                self.prepared.insert(spi, Prepared::new(&child.parameters, state.children().len()));
            }
        }
    }

    /// Returns the inbound and outbound SA for a replicated Child SA record, with the sequence
    /// numbers that the record allows. `pairs` is the total number of SA pairs.
    pub(crate) fn take(
        &mut self,
        child: &ChildRecord,
        horizon: u64,
        pairs: usize,
    ) -> (Box<InboundSa>, Box<OutboundSa>) {
        let spi = child.parameters.inbound_spi;
        let kept = self.prepared.remove(&spi);
        let kept = kept.filter(|kept| Arc::ptr_eq(&kept.parameters, &child.parameters));
        let mut pair = kept.unwrap_or_else(|| Prepared::new(&child.parameters, pairs));
        pair.inbound.restart(child.floor, &child.edge, horizon);
        pair.outbound.restart(child.outbound());
        (pair.inbound, pair.outbound)
    }
}

impl Prepared {
    /// Builds an inbound and an outbound SA in advance of a failover. They have no usable sequence
    /// numbers, so they cannot receive or send yet. `pairs` is the total number of SA pairs.
    fn new(parameters: &Arc<ChildSaParameters>, pairs: usize) -> Self {
        let mut inbound = Box::new(InboundSa::new(parameters, 0, 0));
        let mut outbound = Box::new(OutboundSa::new(parameters, SequenceRange::new(1, 1)));
        if pairs > FULL_SIZE_KEY_PAIRS_MAX {
            inbound.compact_key();
            outbound.compact_key();
        }
        Self { inbound, outbound, parameters: Arc::clone(parameters) }
    }
}
