//! Assigns the slots under which the workers' tables know the Child SAs.
//!
//! ```text
//!   policy, route, rules, NAT --> slot --`Activate`--> the newest SA pair that may send
//! ```
//!
//! The Child SAs of one IKE SA share a slot if they have the same selectors, mode and workers, as an
//! SA and its replacement do. They have the same rights, because those belong to the IKE SA. A rekey
//! therefore changes no table, and only activates another pair on the workers.

use holdfast_cluster::{ChildRecord, State};
use holdfast_datapath::SaRef;
use holdfast_ipsec::{SaSlot, Selectors, Spi, WorkerLayout};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

const _: () = assert!(4 * holdfast_cluster::limits::CHILD_SAS_MAX <= SaSlot::INDEXES);

/// The bits of a security policy's priority that hold the age of its SA. They have room for 2^39 log
/// entries.
pub(super) const AGES: u64 = (1 << 55) - 1;

/// An SA pair in a slot.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pair {
    slot: SaSlot,
    /// The record's [order](ChildRecord::order). In a snapshot, another SA may have the same SPI.
    order: u64,
    /// The priority of the pair's security policy, if the pair may send.
    priority: Option<u64>,
}

/// The pair that sends a slot's traffic, and its security policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sender {
    pub(crate) spi: Spi,
    pub(crate) sa: SaRef,
    pub(crate) priority: u64,
    pub(crate) selectors: Arc<Selectors>,
}

#[derive(Debug, Default)]
struct Occupancy {
    pairs: Vec<Spi>,
    /// The selectors on the inside network, once the tables have any of the pairs.
    selectors: Option<Arc<Selectors>>,
    sender: Option<Sender>,
}

/// The slots of all Child SAs, including those that linger.
#[derive(Debug, Default)]
pub(crate) struct Slots {
    layout: WorkerLayout,
    pairs: BTreeMap<Spi, Pair>,
    by_index: Vec<Occupancy>,
    /// The slots whose last pair is gone, but may still be on a worker.
    vacated: Vec<SaSlot>,
    free: VecDeque<SaSlot>,
    /// The senders that have yet to be activated on the workers.
    unannounced: BTreeSet<Spi>,
}

impl Slots {
    pub(super) fn new(layout: WorkerLayout) -> Self {
        Self { layout, ..Self::default() }
    }

    pub(crate) fn of(&self, spi: Spi) -> Option<SaSlot> {
        self.pairs.get(&spi).map(|pair| pair.slot)
    }

    /// Returns the [order](ChildRecord::order) in which a pair was created.
    pub(super) fn order(&self, spi: Spi) -> Option<u64> {
        self.pairs.get(&spi).map(|pair| pair.order)
    }

    pub(super) const fn pairs(&self) -> &BTreeMap<Spi, Pair> {
        &self.pairs
    }

    /// Returns the pairs in the slot of `spi`.
    pub(crate) fn sharing_with(&self, spi: Spi) -> &[Spi] {
        self.of(spi).and_then(|slot| self.by_index.get(slot.index())).map_or(&[], |it| &it.pairs)
    }

    /// Returns the reference by which the tables name the slot of `spi`.
    pub(super) fn reference(&self, spi: Spi) -> Option<SaRef> {
        Some(SaRef { worker: spi.outbound_worker(self.layout), slot: self.of(spi)? })
    }

    /// Returns whether the slot of a record's SPI was assigned to an earlier SA.
    pub(super) fn is_outdated(&self, child: &ChildRecord) -> bool {
        self.order(child.parameters.inbound_spi).is_some_and(|order| order != child.order)
    }

    /// Returns the slot of a Child SA, and assigns one if it has none.
    pub(super) fn assign(&mut self, child: &ChildRecord, state: &State) -> SaSlot {
        let (own, spi) = (&child.parameters, child.parameters.inbound_spi);
        if let Some(slot) = self.of(spi) {
            return slot;
        }
        let is_alike = |other: &&ChildRecord| {
            let theirs = &other.parameters;
            other.ike == child.ike
                && theirs.inbound_spi.workers(self.layout).eq(spi.workers(self.layout))
                && (theirs.mode, &theirs.selectors) == (own.mode, &own.selectors)
                && !self.is_outdated(other)
        };
        // Only IKE enforces this limit, and loading more SAs must not take quadratic time.
        let siblings = state.children_of(child.ike).take(holdfast_ike::CHILDREN_MAX);
        let others = child.replaces.into_iter().chain(siblings).filter_map(|it| state.child(it));
        let shared = others.filter(is_alike).find_map(|it| self.of(it.parameters.inbound_spi));
        let slot = shared.or_else(|| self.free.pop_front()).unwrap_or_else(|| {
            self.by_index.push(Occupancy::default());
            SaSlot::first_at(self.by_index.len() - 1)
        });
        let pairs = &mut self.by_index[slot.index()].pairs;
        pairs.reserve_exact(1);
        pairs.push(spi);
        self.pairs.insert(spi, Pair { slot, order: child.order, priority: None });
        slot
    }

    /// Takes a pair that no longer sends out of its slot. Returns the slot if it is empty now.
    pub(super) fn release(&mut self, spi: Spi) -> Option<SaSlot> {
        let slot = self.pairs.remove(&spi)?.slot;
        let occupancy = &mut self.by_index[slot.index()];
        occupancy.pairs.retain(|other| *other != spi);
        occupancy.pairs.is_empty().then(|| {
            *occupancy = Occupancy::default();
            self.vacated.push(slot);
            slot
        })
    }

    /// Makes the indexes of the empty slots available again, once the workers' tables are without them.
    pub(crate) fn recycle(&mut self) {
        self.free.extend(self.vacated.drain(..).map(SaSlot::next));
    }

    pub(super) fn selectors(&self, slot: SaSlot) -> Option<&Arc<Selectors>> {
        self.by_index.get(slot.index())?.selectors.as_ref()
    }

    /// Sets a slot's selectors, and returns whether they have changed. They take effect with the next
    /// [`set_priority`](Self::set_priority).
    pub(super) fn set_selectors(&mut self, slot: SaSlot, selectors: Arc<Selectors>) -> bool {
        let is_changed = self.selectors(slot) != Some(&selectors);
        if is_changed {
            self.by_index[slot.index()].selectors = Some(selectors);
        }
        is_changed
    }

    pub(super) fn may_send(&self, spi: Spi) -> bool {
        self.pairs.get(&spi).is_some_and(|pair| pair.priority.is_some())
    }

    /// Lets a pair send with a priority, or stops it. Returns its slot's senders before and afterwards.
    pub(super) fn set_priority(&mut self, spi: Spi, priority: Option<u64>) -> [Option<Sender>; 2] {
        let Some(sa) = self.reference(spi) else { return [None, None] };
        self.pairs.entry(spi).and_modify(|pair| pair.priority = priority);
        let Occupancy { pairs, selectors, sender } = &mut self.by_index[sa.slot.index()];
        let able = pairs.iter().filter_map(|spi| Some((*spi, self.pairs.get(spi)?.priority?)));
        let newest = able.max_by_key(|(_, priority)| priority & AGES).zip(selectors.clone());
        let new =
            newest.map(|((spi, priority), selectors)| Sender { spi, sa, priority, selectors });
        let old = std::mem::replace(sender, new.clone());
        let [before, after] = [&old, &new].map(|it| it.as_ref().map(|sender| sender.spi));
        if before != after {
            before.inspect(|spi| _ = self.unannounced.remove(spi));
            self.unannounced.extend(after);
        }
        [old, new]
    }

    /// Returns the pair that sends the traffic of a slot.
    pub(crate) fn sender(&self, slot: SaSlot) -> Option<Spi> {
        let sender = self.by_index.get(slot.index())?.sender.as_ref();
        sender.filter(|it| it.sa.slot == slot).map(|it| it.spi)
    }

    pub(crate) fn has_new_senders(&self) -> bool {
        !self.unannounced.is_empty()
    }

    pub(crate) fn take_new_senders(&mut self) -> BTreeSet<Spi> {
        std::mem::take(&mut self.unannounced)
    }
}
