//! Installs Child SAs on the workers and grants them sequence numbers.
//!
//! This module enforces invariant 2 ("commit before use"): a worker only gets outbound ranges and
//! inbound horizons (the highest number it may accept) that are committed, each once per ownership.
//!
//! ```text
//!   standby:  records --> warming
//!   owner:    loading --> workers --> grants, volume, dpd, accounting, session_log, unknown_spi
//!   takeover: records --> loading, adoption
//!   ambiguous, old or retired SAs --> renewals --> IKE
//! ```

pub(crate) mod accounting;
pub(crate) mod activity;
pub(crate) mod adoption;
mod busy;
pub(crate) mod dpd;
pub(crate) mod grants;
pub(crate) mod horizons;
pub(crate) mod loading;
pub(crate) mod renewal_exchanges;
pub(crate) mod renewals;
mod reservation;
pub(crate) mod session_log;
pub(crate) mod slices;
pub(crate) mod steps;
pub(crate) mod takeover;
pub(crate) mod unknown_spi;
pub(crate) mod volume;
pub(crate) mod warming;

use crate::context::Context;
use crate::event::MemberEvent;
use crate::limits;
use crate::member::Member;
use crate::networks::Networks;
use crate::networks::access::connection_of;
use crate::networks::tables::TablesKeeper;
use crate::sas::accounting::Accounts;
use crate::sas::activity::Activity;
use crate::sas::adoption::Adoption;
use crate::sas::dpd::InboundCounts;
use crate::sas::grants::Grants;
use crate::sas::loading::Loading;
use crate::sas::renewals::{Continuity, RenewalCounts, Renewals};
use crate::sas::session_log::SessionCounter;
use crate::sas::steps::{Step, saturating_u32};
use crate::sas::unknown_spi::UnknownSpis;
use crate::sas::volume::{LifetimeState, Volumes, grant_item, sequence_number_state};
use crate::sas::warming::Warming;
use holdfast_cluster::{
    Command, Direction, GrantItem, Hold, Mutation, Owner, RecordName, State, StateChange, mutated,
    numbers,
};
use holdfast_datapath::WorkerCommand;
use holdfast_ipsec::{SequenceRange, Spi};
use holdfast_packet::Nanos;
use holdfast_replica::ProposalId;
use std::collections::BTreeSet;

/// This member's local, unreplicated state about its SAs. Only this module accesses the fields.
#[derive(Debug, Default)]
pub(crate) struct Sas {
    loading: Loading,
    adoption: Adoption,
    /// The SAs that a standby has prepared for a takeover.
    warming: Warming,
    grants: Grants,
    volumes: Volumes,
    inbound_counts: InboundCounts,
    accounts: Accounts,
    sessions: SessionCounter,
    renewals: Renewals,
    activity: Activity,
    /// The SAs to remove from the workers once forwarding tables without them are published.
    removals: BTreeSet<Spi>,
    unknown_spis: UnknownSpis,
    /// Whether the workers are still being given Child SAs after a failover, and so buffer frames
    /// for unknown SAs.
    filling: bool,
}

impl Sas {
    /// Notes that a Raft log entry that this owner proposed was applied, or rejected by every
    /// replica.
    pub(crate) fn applied(&mut self, now: Nanos, id: ProposalId) {
        self.grants.entry_applied(now, id);
        self.adoption.applied(id);
    }

    /// Notes that an SA record was marked inactive (put on hold), released or deleted.
    pub(crate) fn note_record(&mut self, now: Nanos, record: RecordName, hold: Option<&Hold>) {
        self.adoption.set_hold(now, record, hold);
    }

    /// Notes that a grant of ESP sequence numbers was refused, so that it can be requested again.
    pub(crate) fn note_refused_grant(&mut self, spi: Spi, direction: Direction) {
        self.grants.answered(spi, direction);
    }

    /// Schedules SAs for removal from the workers once the published forwarding tables no longer
    /// refer to them.
    pub(crate) fn remove_once_published(&mut self, gone: BTreeSet<Spi>) {
        self.removals.extend(gone);
    }

    /// Returns whether no SA is waiting to be removed from the workers.
    pub(crate) fn are_removed(&self) -> bool {
        self.removals.is_empty()
    }

    /// Sets, in each deletion of an SA record, the owner and epoch that the record is expected to
    /// belong to.
    pub(crate) fn set_expected_owners(
        &self,
        changes: &mut [StateChange],
        owner: Owner,
        state: &State,
    ) {
        self.adoption.set_expected_owners(changes, owner, state);
    }

    /// Notes that a Raft log entry that this active node proposed changes the SA records `records`.
    pub(crate) fn proposed(&mut self, now: Nanos, id: ProposalId, records: Vec<RecordName>) {
        self.grants.time_entry(now, id);
        self.adoption.proposed(id, records);
    }

    /// Delays all Raft proposals and the next batch of sequence number grants, because the log
    /// accepts none now.
    pub(crate) fn postpone(&mut self, cx: &mut Context, now: Nanos) {
        cx.propose_retry = now.plus_ms(limits::PROPOSE_RETRY_MS);
        self.grants.postpone(now);
    }

    /// Forgets which SAs were seen to be active, because that activity dates from before this
    /// member's restart.
    pub(crate) fn forget_activity(&mut self) {
        self.activity = Activity::default();
    }

    /// Schedules all replicated Child SAs to be prepared, so that this member can take over as the
    /// active node.
    pub(crate) fn begin_warming(&mut self, state: &State) {
        self.warming.begin(state);
    }

    /// Prepares the next batch of Child SAs for a failover, if it is due.
    pub(crate) fn warm_some(&mut self, now: Nanos, state: &State) {
        self.warming.step(now, state);
    }

    /// Returns when the next batch of Child SAs is due to be prepared for a failover.
    pub(crate) fn warming_due(&self) -> Option<Nanos> {
        self.warming.due()
    }

    /// Returns whether this member has prepared the Child SAs for taking over as the active node.
    pub(crate) fn are_warm(&self) -> bool {
        self.warming.is_warm()
    }

    /// Returns the number of Child SAs that are not yet prepared for a takeover.
    pub(crate) fn left_to_warm(&self) -> usize {
        self.warming.left()
    }

    /// Schedules all IKE SAs to be reloaded from the records after the IKE engine lost them.
    pub(crate) fn reload_ike_sas(&mut self, state: &State) {
        self.loading.reload_ike_sas(state);
    }

    /// Returns whether the workers and the IKE engine have loaded all SAs from the replicated
    /// records.
    pub(crate) fn are_loaded(&self) -> bool {
        self.loading.is_done()
    }

    /// Returns the number of Child SAs and IKE SAs that the workers and the IKE engine have yet to
    /// load from the replicated records.
    pub(crate) fn left_to_load(&self) -> usize {
        self.loading.left()
    }

    /// Returns whether the workers buffer frames for SAs that are not loaded yet after a failover.
    pub(crate) const fn are_filling(&self) -> bool {
        self.filling
    }

    /// Notes that a peer sent the ESP sequence number `sequence`, which could be a replay because
    /// the previous owner may have accepted it.
    pub(crate) fn note_ambiguous(&mut self, spi: Spi, sequence: u64) {
        self.renewals.ambiguous(spi, sequence);
    }

    /// Notes that a peer sent an ESP sequence number above the ambiguous zone, the range that the
    /// previous owner (active node) may have accepted before a failover.
    pub(crate) fn note_in_use(&mut self, spi: Spi) {
        self.renewals.passed_ambiguous_zone(spi);
    }

    /// Returns whether a Child SA's packets can be distinguished from replays after a failover.
    pub(crate) fn continuity(&self, spi: Spi) -> Continuity {
        self.renewals.continuity(spi)
    }

    /// Returns the number of Child SAs in each state of rekeying after a failover.
    pub(crate) fn renewal_counts(&self) -> RenewalCounts {
        self.renewals.counts()
    }

    /// Handles a committed grant of outbound sequence numbers by passing it to the owner's worker.
    pub(crate) fn on_granted(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        ours: bool,
        spi: Spi,
        range: SequenceRange,
    ) {
        self.grants.answered(spi, Direction::Outbound);
        let reserve = || cx.replica.state().child(spi).map_or(0, |child| child.outbound_reserve);
        if ours && !self.grants.must_skip(now, spi, range.len(), reserve) {
            let worker = spi.outbound_worker(cx.config.spi_mask());
            cx.out.command(worker, WorkerCommand::Grant { id: spi, range });
        }
    }

    /// Handles a committed increase of an SA's inbound sequence number limit (horizon), which lets
    /// the worker accept higher numbers.
    pub(crate) fn on_horizon_moved(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        ours: bool,
        spi: Spi,
        horizon: u64,
    ) {
        self.activity.note(now, spi, horizon);
        self.grants.horizon_moved(now, spi, horizon);
        if ours {
            let worker = spi.worker(cx.config.spi_mask());
            cx.out.command(worker, WorkerCommand::Horizon { spi, horizon });
        }
    }

    /// Forgets all local state of a Child SA whose record was deleted.
    pub(crate) fn on_child_removed(&mut self, cx: &mut Context, now: Nanos, spi: Spi) {
        self.adoption.set_hold(now, RecordName::Child(spi), None);
        self.warming.forget(spi);
        self.unknown_spis.note(now, spi);
        self.renewals.removed(spi);
        self.activity.forget(spi);
        self.grants.forget(spi);
        self.volumes.forget(spi);
        self.inbound_counts.forget(spi);
        self.sessions.forget(spi);
        cx.out.event(MemberEvent::SaRemoved { spi });
    }

    /// Deliberately breaks invariant 2 ("commit before use") by using uncommitted ESP sequence
    /// numbers, for [`RangeNotCommitted`](holdfast_cluster::Mutation::RangeNotCommitted).
    pub(crate) fn use_uncommitted(&mut self, cx: &mut Context, grants: &[GrantItem]) {
        for item in grants.iter().filter(|item| item.direction == Direction::Outbound) {
            let Some(child) = cx.replica.state().child(item.spi) else { continue };
            let (start, esn) = (child.outbound_high, child.parameters.esn);
            let end = numbers::extend_outbound(start, u64::from(item.packets), esn, cx.level());
            let range = SequenceRange::new(start, end);
            let worker = item.spi.outbound_worker(cx.config.spi_mask());
            cx.out.command(worker, WorkerCommand::Grant { id: item.spi, range });
        }
    }

    /// Requests more outbound sequence numbers for an SA that is running low, and returns the
    /// state of its lifetime. `next` is the lowest unused number, and `bytes` were sent so far.
    pub(crate) fn on_range_low(
        &mut self,
        cx: &Context,
        now: Nanos,
        spi: Spi,
        next: u64,
        bytes: u64,
        rate_pps: u64,
    ) -> LifetimeState {
        let Some(child) = cx.replica.state().child(spi).filter(|child| !child.has_retired_keys())
        else {
            return LifetimeState::Valid;
        };
        let esn = child.parameters.esn;
        let life = cx.config.volume_lifetime(connection_of(child, cx.replica.state()));
        // Sequence numbers start at 1, and the end of a range is exclusive.
        let granted = child.outbound_high.saturating_sub(1);
        let used = next.saturating_sub(1);
        let carried = self.volumes.usage(child, Direction::Outbound, used, bytes);
        let wear = life.state(&carried, spi).max(sequence_number_state(granted, esn));
        let step =
            Step { rate_pps, doublings: self.grants.demand.doublings(now), level: cx.level() };
        let left = granted.saturating_sub(used);
        let refill = u64::from(child.outbound_reserve).saturating_sub(left);
        let packets = life.grant(&carried, granted, saturating_u32(step.outbound(esn) + refill));
        if let Some(item) = grant_item(cx, spi, Direction::Outbound, life, carried, packets) {
            self.grants.want_item(now, item);
            if step.is_urgent(left) {
                self.grants.hurry();
            }
        }
        wear
    }

    /// Handles a new Child SA record: the owner installs the SA, and a standby prepares it.
    pub(crate) fn on_child_installed(
        &mut self,
        cx: &mut Context,
        tables: &mut TablesKeeper,
        networks: &mut Networks,
        now: Nanos,
        ours: bool,
        spi: Spi,
    ) {
        let Some(child) = cx.replica.state().child(spi).cloned() else { return };
        self.activity.note_created(now, spi, child.horizon);
        if ours {
            self.install(cx, tables, &child);
        } else if !cx.config.is_witness() {
            self.warming.add(spi);
        }
        tables.add(&child, cx.replica.state(), cx.config.spi_mask());
        if let Some(hop) = cx.config.next_hop(child.parameters.local, child.parameters.remote) {
            networks.want_next_hop(now, hop);
        }
        cx.out.event(MemberEvent::SaEstablished {
            spi,
            ike: child.ike,
            connection: child.parameters.connection.clone(),
            peer: child.parameters.remote,
        });
    }

    /// Handles a change of a Child SA's peer address. A worker that has not loaded the SA yet after
    /// a takeover gets the new address when it does.
    pub(crate) fn on_child_redirected(
        &mut self,
        cx: &mut Context,
        networks: &mut Networks,
        now: Nanos,
        ours: bool,
        spi: Spi,
    ) {
        self.adoption.set_hold(now, RecordName::Child(spi), None);
        let Some(child) = cx.replica.state().child(spi) else { return };
        let (remote, encapsulation) = (child.parameters.remote, child.parameters.encapsulation);
        let local = child.parameters.local;
        if let Some(hop) = cx.config.next_hop(local, remote) {
            networks.want_next_hop(now, hop);
        }
        if ours {
            for worker in spi.workers(cx.config.spi_mask()) {
                cx.out.command(
                    worker,
                    WorkerCommand::Redirect { id: spi, local, remote, encapsulation },
                );
            }
        } else if !cx.config.is_witness() {
            // The SA was prepared with the old address.
            self.warming.add(spi);
        }
    }

    /// Proposes the grants of ESP sequence numbers that are due. Returns `false` if the Raft log
    /// accepts no proposals now.
    pub(crate) fn propose_grants(&mut self, cx: &mut Context, now: Nanos, owner: Owner) -> bool {
        let grants = self.grants.batch(now);
        if !grants.is_empty() {
            match cx.replica.propose(now, &Command::Grant { owner, grants: grants.clone() }) {
                Ok(_) => {
                    self.grants.proposed(now, &grants);
                    if mutated(Mutation::RangeNotCommitted) {
                        self.use_uncommitted(cx, &grants);
                    }
                }
                Err(_) => {
                    self.postpone(cx, now);
                    return false;
                }
            }
        }
        true
    }

    /// Removes from the workers the SAs that their forwarding tables no longer refer to.
    pub(crate) fn remove_from_workers(
        &mut self,
        cx: &mut Context,
        tables: &TablesKeeper,
        now: Nanos,
    ) {
        self.sessions.query(cx, now, self.removals.iter().copied());
        let mask = cx.config.spi_mask();
        for spi in std::mem::take(&mut self.removals) {
            cx.out.command(spi.outbound_worker(mask), WorkerCommand::RemoveOutbound(spi));
            if !tables.is_lingering(spi) {
                cx.out.command(spi.worker(mask), WorkerCommand::RemoveInbound(spi));
            }
        }
    }
}

impl Member {
    /// Returns when the owner (active node) next has work to do for its SAs.
    pub(crate) fn sas_due(&self, now: Nanos) -> Option<Nanos> {
        let Sas { loading, grants, adoption, renewals, sessions, .. } = &self.sas;
        let numbers = [
            grants.due().filter(|_| !self.succession.has_final_numbers()),
            adoption.due(self.cx.propose_retry).filter(|_| !self.succession.is_settling()),
        ];
        let exchanges = [renewals.due(), sessions.due(&self.cx).filter(|_| loading.is_done())];
        let exchanges =
            exchanges.into_iter().flatten().min().filter(|_| self.may_begin_exchange(now));
        numbers.into_iter().chain([loading.due(), exchanges]).flatten().min()
    }
}

#[cfg(test)]
impl Sas {
    /// Returns the number of SA pairs that are prepared for a failover.
    pub(crate) fn prepared(&self) -> usize {
        self.warming.prepared()
    }

    /// Returns the number of unanswered requests for ESP sequence numbers.
    pub(crate) fn outstanding_grants(&self) -> usize {
        self.grants.outstanding()
    }
}
