//! Keeps the recorded Child SAs installed on the workers of every full member, so that a takeover
//! only has to give them sequence numbers.
//!
//! A standby installs SAs without any usable number, and its workers keep them dormant. Invariant 2
//! ("commit before use") therefore does not depend on this module.

use crate::context::Context;
use crate::limits;
use crate::networks::access::connection_of;
use crate::networks::tables::TablesKeeper;
use crate::replacement::Relisting;
use crate::sas::slices::{Pause, Slices};
use crate::scheduler::Walk;
use holdfast_cluster::{ChildRecord, Mutation, State, mutated, small};
use holdfast_datapath::{Allowance, WorkerCommand};
use holdfast_ipsec::{
    ConnectionId, FULL_SIZE_KEY_PAIRS_MAX, InboundSa, Limits, OutboundSa, SaId, SaSlot,
    SequenceRange, Spi, TrafficSelector,
};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::Ipv4Addr;
use std::ops::Bound;

const PAUSE: Pause = Pause {
    times: limits::WARM_PAUSE_TIMES,
    least_ms: limits::WARM_PAUSE_MS,
    most_ms: limits::WARM_PAUSE_MS_MAX,
};

/// The pause while a takeover waits for the installation.
const URGENT_PAUSE: Pause = Pause { times: 1, least_ms: 0, most_ms: limits::LOAD_PAUSE_MS_MAX };

#[derive(Debug)]
struct Pair {
    id: SaId,
    slot: SaSlot,
    /// The rate limits that the pair has on the workers.
    limits: Option<Limits>,
    /// A recent mark, for display.
    mark: u64,
}

/// The SA pairs that the workers have, and those that they have yet to get.
#[derive(Debug, Default)]
pub(crate) struct Installed {
    /// The recorded pairs on the workers.
    pairs: BTreeMap<Spi, Pair>,
    /// The pairs that an owner's workers still have although their records are deleted.
    leaving: BTreeSet<Spi>,
    /// The pairs to install, or to remove if they have no record.
    waiting: VecDeque<Spi>,
    /// The pairs that have yet to enter `waiting` after a snapshot, and about how many they are.
    listing: Relisting<Spi>,
    unlisted: usize,
    slices: Slices,
}

impl Installed {
    /// Schedules the replacement of all pairs, because the replicated state was replaced.
    pub(crate) fn reload(&mut self, cx: &mut Context) {
        cx.out.command_all(|| WorkerCommand::StandBy);
        let state = cx.replica.state();
        self.waiting.clear();
        (self.listing, self.unlisted) = (Relisting::START, state.children().len());
        self.list_some(state);
    }

    fn list_some(&mut self, state: &State) {
        let recorded = |last| state.children_after(last).map(|it| it.parameters.inbound_spi);
        let [old, new] = self.listing.next_batch(&self.pairs, recorded);
        self.unlisted = self.unlisted.saturating_sub(new.len());
        self.waiting.extend(old.into_iter().filter(|spi| state.child(*spi).is_none()).chain(new));
    }

    fn is_done(&self) -> bool {
        self.listing.is_done() && self.waiting.is_empty()
    }

    pub(crate) fn schedule(&mut self, spi: Spi) {
        self.waiting.push_back(spi);
    }

    /// Returns the recorded SAs on the workers whose SPIs are greater than `spi`, in that order.
    pub(crate) fn ids_after(&self, spi: Option<Spi>) -> impl Iterator<Item = SaId> {
        let start = spi.map_or(Bound::Unbounded, Bound::Excluded);
        self.pairs.range((start, Bound::Unbounded)).map(|(_, pair)| pair.id)
    }

    pub(crate) fn contains(&self, sa: SaId) -> bool {
        sa.spi().and_then(|spi| self.pairs.get(&spi)).is_some_and(|pair| pair.id == sa)
    }

    pub(crate) fn mark(&self, spi: Spi) -> u64 {
        self.pairs.get(&spi).map_or(0, |pair| pair.mark)
    }

    pub(crate) fn note_mark(&mut self, sa: SaId, mark: u64) {
        if let Some(pair) =
            sa.spi().and_then(|spi| self.pairs.get_mut(&spi)).filter(|it| it.id == sa)
        {
            pair.mark = mark;
        }
    }

    /// Returns the number of pairs left to install, or 0 if they would not delay a takeover.
    pub(crate) fn left(&self) -> usize {
        if !self.listing.is_done() {
            return self.waiting.len() + self.unlisted.max(1);
        }
        if self.waiting.len() > limits::WARM_CHILDREN_PER_ROUND { self.waiting.len() } else { 0 }
    }

    pub(crate) fn due(&self) -> Option<Nanos> {
        (!self.is_done()).then_some(self.slices.due())
    }

    /// Installs the next batch if it is due, and returns whether all pairs are installed. A member
    /// that is taking over works faster.
    pub(crate) fn step(&mut self, cx: &mut Context, tables: &mut TablesKeeper, now: Nanos) -> bool {
        let is_urgent = cx.ownership.claim().is_some();
        let (most, pause) = match is_urgent {
            true => {
                (small(limits::LOAD_CHILDREN_PER_ROUND, limits::LOAD_CHILDREN_SMALL), URGENT_PAUSE)
            }
            false => (limits::WARM_CHILDREN_PER_ROUND, PAUSE),
        };
        let is_due = self.slices.has_rested(now, pause) && !self.is_done();
        let is_admitted = is_due && cx.budget.admit(Walk::Installation);
        if is_admitted {
            self.list_some(cx.replica.state());
            cx.budget.spend(most.min(self.waiting.len()));
        }
        // A takeover waits neither for a pause nor for the budget to install the last few pairs.
        if self.slices.begin(now, pause, is_admitted) || is_urgent && self.left() == 0 {
            for _ in 0..most {
                let Some(spi) = self.waiting.pop_front() else { break };
                match cx.replica.state().child(spi).cloned() {
                    Some(child) => self.install(cx, tables, &child, None),
                    None => self.on_deleted(cx, spi),
                }
            }
        }
        self.is_done()
    }

    /// Installs a Child SA. The owner that has just created it passes its `allowance`, and the SA
    /// then starts with the sequence numbers of its record.
    pub(crate) fn install(
        &mut self,
        cx: &mut Context,
        tables: &mut TablesKeeper,
        child: &ChildRecord,
        allowance: Option<Allowance>,
    ) {
        let (spi, state) = (child.parameters.inbound_spi, cx.replica.state());
        let (last, range) =
            allowance.map_or((0, SequenceRange::empty()), |it| (it.last, child.outbound()));
        let mut inbound = Box::new(InboundSa::new(&child.parameters, 0, last));
        let mut outbound = Box::new(OutboundSa::new(&child.parameters, range));
        if mutated(Mutation::SelectorsIgnored) {
            let mut parameters = (*child.parameters).clone();
            parameters.selectors.remote = vec![TrafficSelector::prefix(Ipv4Addr::UNSPECIFIED, 0)];
            *inbound = InboundSa::new(&parameters, 0, last);
        }
        if state.children().len() > FULL_SIZE_KEY_PAIRS_MAX {
            inbound.compact_key();
            outbound.compact_key();
        }
        let slot = tables.slot_for(child, state);
        inbound.set_slot(slot);
        outbound.set_slot(slot);
        outbound.set_reserve(child.outbound_reserve);
        let connection = connection_of(child, state);
        let limits = tables.limits(connection);
        if let Some(limits) = limits {
            inbound.limit(limits);
            outbound.limit(limits);
        }
        // A dormant SA keeps the name under which it was negotiated. The tables have later moves.
        if allowance.is_some() {
            inbound.set_connection(ConnectionId::of(connection));
        }
        self.leaving.remove(&spi);
        self.pairs.insert(spi, Pair { id: inbound.id(), slot, limits, mark: self.mark(spi) });
        let mask = cx.config.spi_mask();
        cx.out.command(spi.worker(mask), WorkerCommand::InstallInbound(inbound));
        cx.out.command(
            spi.outbound_worker(cx.config.worker_layout()),
            WorkerCommand::InstallOutbound { id: spi, sa: outbound },
        );
        if let Some(allowance) = allowance {
            cx.out.command(spi.worker(mask), WorkerCommand::Allow(spi, allowance));
        }
        if tables.slots.sender(slot) == Some(spi) {
            self.activate(cx, tables, spi);
        }
    }

    /// Lets a pair carry the traffic of its slot, if it is installed there. After a snapshot, the
    /// workers may have it in an earlier slot, whose index belongs to another SA by now.
    pub(crate) fn activate(&self, cx: &mut Context, tables: &TablesKeeper, spi: Spi) {
        let is_current =
            self.pairs.get(&spi).is_some_and(|it| tables.slots.of(spi) == Some(it.slot));
        for worker in spi.workers(cx.config.worker_layout()).filter(|_| is_current) {
            cx.out.command(worker, WorkerCommand::Activate(spi));
        }
    }

    /// Gives a pair the rate limits of the connection that it belongs to now.
    pub(crate) fn update_limits(&mut self, cx: &mut Context, tables: &TablesKeeper, spi: Spi) {
        let state = cx.replica.state();
        let limits = state.child(spi).and_then(|child| tables.limits(connection_of(child, state)));
        if self
            .pairs
            .get_mut(&spi)
            .is_some_and(|pair| std::mem::replace(&mut pair.limits, limits) != limits)
        {
            for worker in spi.workers(cx.config.worker_layout()) {
                let limiters = [limits.unwrap_or_default(); 2].map(Limits::limiter);
                cx.out.command(worker, WorkerCommand::Limit { id: spi, limiters });
            }
        }
    }

    /// Handles the deletion of a record. An owner removes the pair later, after its policies.
    pub(crate) fn on_deleted(&mut self, cx: &mut Context, spi: Spi) {
        if self.pairs.remove(&spi).is_some() {
            self.leaving.insert(spi);
            if !cx.is_owner() {
                self.remove(cx, spi, false);
            }
        }
    }

    /// Removes a deleted pair from the workers, or only its outbound SA.
    pub(crate) fn remove(&mut self, cx: &mut Context, spi: Spi, keeps_inbound: bool) {
        if !self.leaving.contains(&spi) {
            return;
        }
        let mask = cx.config.spi_mask();
        cx.out.command(
            spi.outbound_worker(cx.config.worker_layout()),
            WorkerCommand::RemoveOutbound(spi),
        );
        if !keeps_inbound {
            self.leaving.remove(&spi);
            cx.out.command(spi.worker(mask), WorkerCommand::RemoveInbound(spi));
        }
    }

    pub(crate) fn end_ownership(&mut self, cx: &mut Context) {
        cx.out.command_all(|| WorkerCommand::StandBy);
        self.leaving.clone().into_iter().for_each(|spi| self.remove(cx, spi, false));
    }
}
