//! Installs Child SAs on the workers and gives them sequence numbers.
//!
//! This module enforces invariant 2 ("commit before use"): a worker only gets outbound ranges that
//! are committed, each once per ownership, and starts inbound above every released packet.
//!
//! ```text
//!   every full member:  records --> installed --> workers
//!   takeover:           records, marks --> resumption --> workers; then loading, adoption
//!   owner:              grants, exemptions, volume, dpd, accounting, session_log, unknown_spi
//!   ambiguous, old or retired SAs --> renewals --> IKE
//! ```

pub(crate) mod accounting;
pub(crate) mod adoption;
pub(crate) mod dpd;
mod exemptions;
pub(crate) mod grants;

mod installed;
pub(crate) mod loading;
pub(crate) mod renewal_exchanges;
pub(crate) mod renewals;
pub(crate) mod reservation;
pub(crate) mod resumption;
pub(crate) mod session_log;
pub(crate) mod slices;
pub(crate) mod steps;
pub(crate) mod takeover;
pub(crate) mod unknown_spi;
pub(crate) mod volume;

use crate::context::Context;
use crate::event::MemberEvent;
use crate::io::{Discarded, Output};
use crate::limits;
use crate::member::Member;
use crate::networks::Networks;
use crate::networks::tables::TablesKeeper;
use crate::replacement::Subscriber;
use crate::sas::accounting::Accounts;
use crate::sas::adoption::Adoption;
use crate::sas::dpd::InboundCounts;
use crate::sas::exemptions::Exemptions;
use crate::sas::grants::Grants;

use crate::sas::installed::Installed;
use crate::sas::loading::Loading;
use crate::sas::renewals::{Continuity, RenewalCounts, Renewals};
use crate::sas::resumption::Resumption;
use crate::sas::session_log::SessionCounter;
use crate::sas::steps::{Step, Urgency, saturating_u32};
use crate::sas::unknown_spi::UnknownSpis;
use crate::sas::volume::{
    LifetimeState, Usage, VolumeLifetime, Volumes, grant_item, sequence_number_state,
};
use holdfast_cluster::{
    ChildRecord, Command, Direction, GrantItem, Hold, Mutation, Owner, RecordName, State,
    StateChange, mutated, numbers,
};
use holdfast_datapath::{Retired, WorkerCommand};
use holdfast_ipsec::{SaId, SequenceRange, Spi};
use holdfast_packet::Nanos;
use holdfast_replica::ProposalId;
use std::collections::BTreeSet;

/// This member's local, unreplicated state about its SAs. Only this module accesses the fields.
#[derive(Debug, Default)]
pub(crate) struct Sas {
    loading: Loading,
    adoption: Adoption,
    installed: Installed,
    resumption: Option<Resumption>,
    grants: Grants,
    volumes: Volumes,
    inbound_counts: InboundCounts,
    accounts: Accounts,
    sessions: SessionCounter,
    renewals: Renewals,

    exemptions: Exemptions,
    /// The SAs to remove from the workers once forwarding tables without them are published.
    removals: BTreeSet<Spi>,
    /// The SAs that the workers have returned since the member's tasks last ran.
    retired: Vec<Retired>,
    unknown_spis: UnknownSpis,
    /// Whether this ownership began with a switchover.
    is_planned: bool,
    /// The SAs whose peers may send numbers that an earlier owner could have accepted, until their
    /// renewals are planned.
    ambiguous: BTreeSet<Spi>,
}

impl Sas {
    /// Keeps an SA that a worker has returned, until [`Self::discard_retired`].
    pub(crate) fn retire(&mut self, sa: Retired) {
        self.retired.push(sa);
    }

    /// Has the returned SAs dropped in the background, because wiping their keys takes time.
    pub(crate) fn discard_retired(&mut self, cx: &mut Context) {
        if !self.retired.is_empty() {
            let sas = std::mem::take(&mut self.retired);
            cx.out.push(Output::Discard(Discarded::new("SAs of a worker", sas)));
        }
    }

    /// Notes that a Raft log entry that this owner proposed was applied, or rejected by every
    /// replica.
    pub(crate) fn applied(&mut self, id: ProposalId) {
        self.adoption.applied(id);
    }

    /// Notes that an SA record was marked inactive (put on hold), released or deleted.
    pub(crate) fn note_record(&mut self, now: Nanos, record: RecordName, hold: Option<&Hold>) {
        self.adoption.set_hold(now, record, hold);
    }

    /// Notes that a request for ESP sequence numbers was applied or refused, so that another can follow.
    pub(crate) fn note_answered_grant(&mut self, spi: Spi, direction: Direction) {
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
    pub(crate) fn proposed(&mut self, id: ProposalId, records: Vec<RecordName>) {
        self.adoption.proposed(id, records);
    }

    /// Returns whether an entry that is proposed but not yet applied changes an SA record.
    pub(crate) fn has_pending_change(&self, record: RecordName) -> bool {
        self.adoption.has_pending_change(record)
    }

    /// Delays all Raft proposals and the next batch of sequence number grants, because the log
    /// accepts none now.
    pub(crate) fn postpone(&mut self, cx: &mut Context, now: Nanos) {
        cx.propose_retry = now.plus_ms(limits::PROPOSE_RETRY_MS);
        self.grants.postpone(now);
    }

    /// Installs the next batch of Child SAs on this standby's workers, if it is due.
    pub(crate) fn install_some(&mut self, cx: &mut Context, tables: &mut TablesKeeper, now: Nanos) {
        self.installed.step(cx, tables, now);
    }

    /// Installs the remaining Child SAs if they are few, and returns whether all are installed.
    pub(crate) fn finish_installing(
        &mut self,
        cx: &mut Context,
        tables: &mut TablesKeeper,
        now: Nanos,
    ) -> bool {
        self.are_warm() && self.installed.step(cx, tables, now)
    }

    /// Returns whether an SA is recorded and installed.
    pub(crate) fn has(&self, sa: SaId) -> bool {
        self.installed.contains(sa)
    }

    pub(crate) fn note_sample(&mut self, marks: &[(SaId, u64)]) {
        marks.iter().for_each(|(sa, mark)| self.installed.note_mark(*sa, *mark));
    }

    /// Returns, for display, the inbound number after which a successor would recently have started.
    pub(crate) fn recent_mark(&self, child: &ChildRecord) -> u64 {
        self.installed.mark(child.parameters.inbound_spi).max(child.least_mark())
    }

    /// Applies the options of a Child SA's new connection to all SAs in its slot, on the owner.
    pub(crate) fn on_connection_changed(
        &mut self,
        cx: &mut Context,
        tables: &TablesKeeper,
        spi: Spi,
    ) {
        for spi in tables.slots.sharing_with(spi) {
            self.installed.update_limits(cx, tables, *spi);
            self.exemptions.review(*spi);
        }
    }

    /// Gives Child SAs the rate limits that their connections have now.
    pub(crate) fn follow_limits(&mut self, cx: &mut Context, tables: &TablesKeeper, spis: &[Spi]) {
        spis.iter().for_each(|spi| self.installed.update_limits(cx, tables, *spi));
    }

    pub(crate) fn on_confirmed(&mut self, worker: u32, number: u64) {
        self.exemptions.on_confirmed(worker, number);
    }

    /// Returns whether a successor could continue every SA without a rekey.
    pub(crate) const fn have_no_exemptions(&self, state: &State) -> bool {
        self.exemptions.have_ended(state)
    }

    /// Returns when the next batch of Child SAs is due to be prepared for a failover.
    pub(crate) fn installation_due(&self) -> Option<Nanos> {
        self.installed.due()
    }

    pub(crate) fn loading_due(&self) -> Option<Nanos> {
        self.loading.due()
    }

    pub(crate) fn exemptions_due(&self) -> Option<Nanos> {
        self.exemptions.due()
    }

    pub(crate) fn renewals_due(&self) -> Option<Nanos> {
        self.renewals.due()
    }

    pub(crate) fn grants_due(&self) -> Option<Nanos> {
        self.grants.due()
    }

    pub(crate) fn adoption_due(&self) -> Option<Nanos> {
        // Nothing waits for the adoption, but logins wait for the loading.
        self.adoption.due().filter(|_| self.are_loaded())
    }

    pub(crate) fn sessions_due(&self, cx: &Context) -> Option<Nanos> {
        self.sessions.due(cx).filter(|_| self.are_loaded())
    }

    /// Returns whether this member has installed the Child SAs for taking over as the active node.
    pub(crate) fn are_warm(&self) -> bool {
        self.installed.left() == 0
    }

    /// Returns the number of Child SAs that are not yet installed for a takeover.
    pub(crate) fn left_to_warm(&self) -> usize {
        self.installed.left()
    }

    /// Schedules all IKE SAs to be reloaded from the records after the IKE engine lost them.
    pub(crate) fn reload_ike_sas(&mut self, state: &State) {
        self.loading.reload_ike_sas(state);
        self.unknown_spis.forget_notifications();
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

    /// Notes that a peer sent a number that the previous owner may have accepted.
    pub(crate) fn note_ambiguous(&mut self, spi: Spi) {
        self.renewals.ambiguous(spi);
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
            let worker = spi.outbound_worker(cx.config.worker_layout());
            cx.out.command(worker, WorkerCommand::Grant { id: spi, range });
        }
    }

    /// Forgets all local state of a Child SA whose record was deleted.
    pub(crate) fn on_child_removed(&mut self, cx: &mut Context, now: Nanos, spi: Spi) {
        self.adoption.set_hold(now, RecordName::Child(spi), None);
        self.installed.on_deleted(cx, spi);
        self.unknown_spis.note(now, spi);
        self.renewals.removed(spi);

        self.ambiguous.remove(&spi);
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
            let end = numbers::extend_outbound(start, u64::from(item.packets), esn);
            let range = SequenceRange::new(start, end);
            let worker = item.spi.outbound_worker(cx.config.worker_layout());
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
        let life = VolumeLifetime::of(cx, child);
        // Sequence numbers start at 1, and the end of a range is exclusive.
        let granted = child.outbound_high.saturating_sub(1);
        let used = next.saturating_sub(1);
        let carried = self.volumes.usage(child, Direction::Outbound, used, bytes);
        let wear = life.state(&carried, spi).max(sequence_number_state(granted, esn));
        let step = Step { rate_pps, reserve: child.outbound_reserve };
        let left = granted.saturating_sub(used);
        let refill = u64::from(child.outbound_reserve).saturating_sub(left);
        let packets = life.grant(&carried, granted, saturating_u32(step.outbound() + refill));
        if let Some(item) = grant_item(spi, Direction::Outbound, life, carried, packets) {
            self.grants.want_item(now, item);
            match step.urgency(left) {
                Urgency::Now => self.grants.hurry(),
                Urgency::Soon => self.grants.shorten_batch(),
                Urgency::Later => {}
            }
        }
        wear
    }

    /// Handles a new Child SA record: the owner installs the SA at once, and a standby soon.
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
        if ours {
            let life = VolumeLifetime::of(cx, &child);
            self.installed.install(cx, tables, &child, Some(life.allowance(&Usage::NOTHING)));
            self.exemptions.review(spi);
        } else if !cx.config.is_witness() {
            self.installed.schedule(spi);
        }
        if tables.add(&child, cx.replica.state()) && ours {
            self.on_connection_changed(cx, tables, spi);
        }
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

    /// Handles a change of a Child SA's peer address.
    pub(crate) fn on_child_redirected(
        &mut self,
        cx: &mut Context,
        networks: &mut Networks,
        now: Nanos,
        spi: Spi,
    ) {
        self.adoption.set_hold(now, RecordName::Child(spi), None);
        let Some(child) = cx.replica.state().child(spi) else { return };
        let (remote, encapsulation) = (child.parameters.remote, child.parameters.encapsulation);
        let local = child.parameters.local;
        if let Some(hop) = cx.config.next_hop(local, remote) {
            networks.want_next_hop(now, hop);
        }
        if !cx.config.is_witness() {
            for worker in spi.workers(cx.config.worker_layout()) {
                cx.out.command(
                    worker,
                    WorkerCommand::Redirect { id: spi, local, remote, encapsulation },
                );
            }
        }
    }

    /// Proposes the grants of ESP sequence numbers that are due.
    pub(crate) fn propose_grants(&mut self, cx: &mut Context, now: Nanos) {
        let Some(owner) = cx.ownership.owner() else { return };
        let grants = self.grants.batch(now);
        if cx.replica.propose(now, &Command::Grant { owner, grants: grants.clone() }).is_err() {
            return self.postpone(cx, now);
        }
        self.grants.proposed(now, &grants);
        if mutated(Mutation::RangeNotCommitted) {
            self.use_uncommitted(cx, &grants);
        }
    }

    /// Activates on the workers the SAs that have begun to carry the traffic of their slots.
    pub(crate) fn activate_senders(&self, cx: &mut Context, tables: &mut TablesKeeper) {
        for spi in tables.slots.take_new_senders() {
            self.installed.activate(cx, tables, spi);
        }
    }

    /// Removes from the workers the SAs that their forwarding tables no longer refer to.
    pub(crate) fn remove_from_workers(
        &mut self,
        cx: &mut Context,
        tables: &TablesKeeper,
        now: Nanos,
    ) {
        self.sessions.query(cx, now, self.removals.iter().copied());
        for spi in std::mem::take(&mut self.removals) {
            self.installed.remove(cx, spi, tables.is_lingering(spi));
        }
    }
}

impl Subscriber for Sas {
    fn on_state_replaced(&mut self, cx: &mut Context, _: Nanos) {
        if !cx.config.is_witness() {
            self.installed.reload(cx);
        }
    }
}

impl Member {
    /// Takes the owner's steps for exemptions, which all end before a switchover.
    pub(crate) fn advance_exemptions(&mut self, now: Nanos) {
        let revision = (!self.succession.is_switching_over()).then_some(self.settings.used());
        self.sas.exemptions.advance(&mut self.cx, &mut self.marks, now, revision);
    }
}

#[cfg(test)]
impl Sas {
    /// Returns the number of unanswered requests for ESP sequence numbers.
    pub(crate) fn outstanding_grants(&self) -> usize {
        self.grants.outstanding()
    }
}
