//! Adopts the previous owner's SA records after a takeover.
//!
//! ```text
//!   TakeOwnership applied: every record is inherited
//!      | SA loaded into its worker or into IKE
//!      v
//!   [established] --AdoptRecords, one batch at a time--> adopted by this ownership
//!                 \-Hold(failed), if the record is unreadable--> kept, deleted on expiry
//! ```
//!
//! Each change names the ownership that the record will belong to *after all entries that are
//! already proposed*. This works because the entries of one ownership are applied in the order in
//! which they were proposed.

use crate::context::Context;
use crate::event::MemberEvent;
use crate::limits;
use crate::sas::Sas;
use holdfast_cluster::{
    Command, Hold, HoldKind, IkeSpi, Owner, RecordName, State, StateChange, limits::CHANGES_MAX,
};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use holdfast_replica::ProposalId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The progress of adopting the previous owner's replicated SA records after a failover.
#[derive(Debug, Default)]
pub(crate) struct Adoption {
    /// The previous owner's SA records whose SAs are loaded and that wait for a log entry that
    /// transfers them to this owner.
    established: VecDeque<RecordName>,
    /// The SA records that this owner cannot take over and has yet to mark as failed, each with the
    /// reason.
    failed: VecDeque<(RecordName, String)>,
    /// The uncommitted log entry that transfers a batch of the previous owner's SA records to this
    /// owner.
    batch: Option<ProposalId>,
    /// The earliest time for proposing the next log entries that transfer SA records to this owner.
    next: Nanos,
    /// The SA records changed by this owner's entries that are proposed but not yet applied.
    touched: BTreeMap<RecordName, u64>,
    touched_by: VecDeque<(u64, Vec<RecordName>)>,
    /// The expiry times of the inactive SA records that are kept for a limited time (on hold).
    expiry: BTreeSet<(Nanos, RecordName)>,
    expiry_of: BTreeMap<RecordName, Nanos>,
    /// The time at which this member became the owner; `None` once all SA records have been
    /// transferred to it.
    begun: Option<Nanos>,
}

impl Adoption {
    /// Creates the state for transferring the SA records in `state` to a member that has just
    /// become the owner.
    pub(crate) fn takeover(now: Nanos, state: &State) -> Self {
        let mut adoption = Self { begun: Some(now), ..Self::default() };
        for (record, hold) in state.held() {
            adoption.expire_at(record, now.plus_ms(hold.keep_ms));
        }
        adoption
    }

    /// Queues the records of Child SAs for transfer to this owner, after the SAs were installed on
    /// their workers.
    pub(crate) fn children_established(&mut self, children: &[Spi]) {
        self.established.extend(children.iter().map(|spi| RecordName::Child(*spi)));
    }

    /// Queues the records of loaded IKE SAs for transfer to this owner, and the `unreadable`
    /// records to be marked as failed.
    pub(crate) fn ike_established(
        &mut self,
        ike_sas: &[IkeSpi],
        unreadable: Vec<(IkeSpi, String)>,
    ) {
        let bad: BTreeSet<IkeSpi> = unreadable.iter().map(|(spi, _)| *spi).collect();
        let good = ike_sas.iter().filter(|spi| !bad.contains(spi));
        self.established.extend(good.map(|spi| RecordName::Ike(*spi)));
        let named = unreadable.into_iter().map(|(spi, why)| (RecordName::Ike(spi), why));
        self.failed.extend(named);
    }

    /// Returns when the next Raft proposal is due that transfers SA records to this owner or
    /// expires them.
    pub(crate) fn due(&self) -> Option<Nanos> {
        let waiting = !self.failed.is_empty() || !self.established.is_empty();
        let batch = (waiting && self.batch.is_none()).then_some(self.next);
        let expiry = self.expiry.first().map(|(at, _)| (*at).max(self.next));
        batch.into_iter().chain(expiry).min()
    }

    /// Returns the owner and epoch that an SA record will belong to once all proposed log entries
    /// are applied.
    fn pending_owner(&self, record: RecordName, owner: Owner, state: &State) -> Owner {
        if self.has_pending_change(record) {
            return owner;
        }
        state.ownership(record).map_or(owner, |standing| standing.owner)
    }

    /// Sets, in each deletion of a replicated SA record, the owner (active node) and epoch that the
    /// record is expected to belong to.
    pub(crate) fn set_expected_owners(
        &self,
        changes: &mut [StateChange],
        owner: Owner,
        state: &State,
    ) {
        // A record written earlier in the same entry belongs to this ownership when the deletion is
        // applied.
        let mut put = BTreeSet::new();
        for change in changes {
            match change {
                StateChange::PutIkeSa { spi, .. } | StateChange::PatchIkeSa { spi, .. } => {
                    put.insert(RecordName::Ike(*spi));
                }
                StateChange::PutChildSa { parameters, .. } => {
                    put.insert(RecordName::Child(parameters.inbound_spi));
                }
                StateChange::RedirectChildSa { inbound_spi, .. } => {
                    put.insert(RecordName::Child(*inbound_spi));
                }
                StateChange::ReserveNumbers { .. } | StateChange::Session(_) => {}
                StateChange::DeleteIkeSa { spi, expected_owner } => {
                    *expected_owner =
                        Some(self.expected_owner(RecordName::Ike(*spi), &put, owner, state));
                }
                StateChange::DeleteChildSa { inbound_spi, expected_owner } => {
                    *expected_owner = Some(self.expected_owner(
                        RecordName::Child(*inbound_spi),
                        &put,
                        owner,
                        state,
                    ));
                }
            }
        }
    }

    fn expected_owner(
        &self,
        record: RecordName,
        put: &BTreeSet<RecordName>,
        owner: Owner,
        state: &State,
    ) -> Owner {
        if put.contains(&record) { owner } else { self.pending_owner(record, owner, state) }
    }

    /// Notes that a proposed Raft log entry of this owner changes the SA records `records`.
    pub(crate) fn proposed(&mut self, id: ProposalId, records: Vec<RecordName>) {
        for record in &records {
            self.touched.insert(*record, id.index);
        }
        self.touched_by.push_back((id.index, records));
    }

    pub(crate) fn has_pending_change(&self, record: RecordName) -> bool {
        self.touched.contains_key(&record)
    }

    /// Notes that a Raft log entry that this owner proposed was applied or rejected.
    pub(crate) fn applied(&mut self, id: ProposalId) {
        if self.batch == Some(id) {
            self.batch = None;
        }
        while self.touched_by.front().is_some_and(|(index, _)| *index <= id.index) {
            let Some((index, records)) = self.touched_by.pop_front() else { break };
            for record in records {
                if self.touched.get(&record) == Some(&index) {
                    self.touched.remove(&record);
                }
            }
        }
    }

    /// Updates the time at which an SA record expires, after it was marked inactive (put on hold),
    /// reactivated or deleted.
    pub(crate) fn set_hold(&mut self, now: Nanos, record: RecordName, hold: Option<&Hold>) {
        if let Some(at) = self.expiry_of.remove(&record) {
            self.expiry.remove(&(at, record));
        }
        if let Some(hold) = hold {
            self.expire_at(record, now.plus_ms(hold.keep_ms));
        }
    }

    fn expire_at(&mut self, record: RecordName, at: Nanos) {
        self.expiry.insert((at, record));
        self.expiry_of.insert(record, at);
    }

    fn next_expired(&mut self, now: Nanos) -> Option<RecordName> {
        let (at, record) = self.expiry.first().copied().filter(|(at, _)| *at <= now)?;
        self.set_hold(at, record, None);
        Some(record)
    }

    /// Returns the next batch of SA records to transfer to this owner, grouped by the earlier owner
    /// and epoch that they belong to.
    fn next_batch(&mut self, owner: Owner, state: &State) -> BTreeMap<Owner, Vec<RecordName>> {
        let mut batch: BTreeMap<Owner, Vec<RecordName>> = BTreeMap::new();
        // After a reload of IKE, this owner has all records already, so those count too.
        for _ in 0..limits::ADOPTED_PER_BATCH {
            let Some(record) = self.established.pop_front() else { break };
            let from = self.pending_owner(record, owner, state);
            if from != owner {
                batch.entry(from).or_default().push(record);
            }
        }
        batch
    }
}

impl Sas {
    /// Proposes to transfer the next batch of SA records from earlier owners to this owner. Batches
    /// go one at a time with a pause between them, so that they neither delay sequence number
    /// reservations and IKE exchanges nor monopolize the members that apply them.
    pub(crate) fn adopt_records(&mut self, cx: &mut Context, now: Nanos) {
        let Some(owner) = cx.ownership.owner() else { return };
        let mut left = limits::HOLDS_PER_ROUND;
        self.expire_holds(cx, now, owner, &mut left);
        if self.adoption.batch.is_none() && now >= cx.propose_retry {
            self.hold_failed(cx, now, owner, &mut left);
        }
        if left < limits::HOLDS_PER_ROUND {
            cx.budget.spend(limits::HOLDS_PER_ROUND - left);
            self.adoption.next = now.plus_ms(limits::HOLD_PAUSE_MS);
        }
        if self.adoption.batch.is_some() || now < cx.propose_retry {
            return;
        }
        cx.budget.spend(self.adoption.established.len().min(limits::ADOPTED_PER_BATCH));
        for (from, records) in self.adoption.next_batch(owner, cx.replica.state()) {
            let command = carry_on(owner, from, &records);
            match cx.replica.propose(now, &command) {
                Ok(id) => {
                    self.adoption.batch = Some(id);
                    self.adoption.next = now.plus_ms(limits::ADOPT_PAUSE_MS);
                    self.adoption.proposed(id, records);
                }
                Err(_) => {
                    self.adoption.established.extend(records);
                    self.postpone(cx, now);
                }
            }
        }
    }

    /// Marks the SA records that this owner cannot take over as failed, which keeps them for a
    /// limited time.
    fn hold_failed(&mut self, cx: &mut Context, now: Nanos, owner: Owner, left: &mut usize) {
        while *left > 0
            && let Some((record, reason)) = self.adoption.failed.pop_front()
        {
            *left -= 1;
            let under = self.adoption.pending_owner(record, owner, cx.replica.state());
            if !self.propose(cx, now, record, &mark_failed(owner, record, under, &reason)) {
                self.adoption.failed.push_front((record, reason));
                return;
            }
        }
    }

    /// Proposes a `command` that changes `record`. Returns `false` if the log accepts no proposals
    /// now.
    fn propose(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        record: RecordName,
        command: &Command,
    ) -> bool {
        let proposal = cx.replica.propose(now, command);
        match proposal {
            Ok(id) => self.adoption.proposed(id, vec![record]),
            Err(_) => self.postpone(cx, now),
        }
        proposal.is_ok()
    }

    /// Handles inactive SA records whose retention time has expired: a pending record is marked as
    /// failed, and a failed record is deleted.
    fn expire_holds(&mut self, cx: &mut Context, now: Nanos, owner: Owner, left: &mut usize) {
        while now >= cx.propose_retry
            && *left > 0
            && let Some(record) = self.adoption.next_expired(now)
        {
            let state = cx.replica.state();
            let Some(hold) = state.ownership(record).and_then(|standing| standing.hold.as_deref())
            else {
                continue;
            };
            *left -= 1;
            let under = self.adoption.pending_owner(record, owner, state);
            let command = match hold.kind {
                HoldKind::Pending => mark_failed(owner, record, under, &hold.reason),
                HoldKind::Failed => Command::Ike { owner, changes: vec![deletion(record, under)] },
            };
            if !self.propose(cx, now, record, &command) {
                self.adoption.expire_at(record, now.plus_ms(limits::PROPOSE_RETRY_MS));
            }
        }
    }

    /// Emits `MemberEvent::StoreCurrent` once after this member becomes the owner (active node),
    /// when no replicated SA record belongs to an earlier ownership any more.
    pub(crate) fn note_store_current(&mut self, cx: &mut Context, now: Nanos) {
        let state = cx.replica.state();
        if self.adoption.begun.is_none() || !self.loading.is_done() || state.inherited() > 0 {
            return;
        }
        let records = state.records();
        if let Some((begun, owner)) = self.adoption.begun.take().zip(cx.ownership.owner()) {
            let after_ms = now.ms_since(begun);
            cx.out.event(MemberEvent::StoreCurrent { owner, records, after_ms });
        }
    }
}

/// Returns the log command that marks an SA record as failed, which keeps it for a limited time.
/// `under` is the owner and epoch that the record is expected to belong to.
fn mark_failed(owner: Owner, record: RecordName, under: Owner, reason: &str) -> Command {
    let hold = Some(Hold::new(HoldKind::Failed, reason, limits::HOLD_FAILED_MS));
    Command::Hold { owner, record, expected_owner: under, hold }
}

/// Returns the change to the replicated state that deletes an SA record, which is expected to
/// belong to the owner (active node) `under`.
fn deletion(record: RecordName, under: Owner) -> StateChange {
    let under = Some(under);
    match record {
        RecordName::Ike(spi) => StateChange::DeleteIkeSa { spi, expected_owner: under },
        RecordName::Child(inbound_spi) => {
            StateChange::DeleteChildSa { inbound_spi, expected_owner: under }
        }
    }
}

fn carry_on(owner: Owner, from: Owner, records: &[RecordName]) -> Command {
    let (mut ike_sas, mut children) = (Vec::new(), Vec::new());
    for record in records {
        match record {
            RecordName::Ike(spi) => ike_sas.push(*spi),
            RecordName::Child(spi) => children.push(*spi),
        }
    }
    Command::AdoptRecords { owner, from, ike_sas, children }
}

/// Returns the names of the SA records that `changes` affect.
pub(crate) fn records_of(changes: &[StateChange]) -> Vec<RecordName> {
    changes.iter().take(CHANGES_MAX).filter_map(record_of).collect()
}

fn record_of(change: &StateChange) -> Option<RecordName> {
    Some(match change {
        StateChange::Session(_) => return None,
        StateChange::PutIkeSa { spi, .. }
        | StateChange::PatchIkeSa { spi, .. }
        | StateChange::DeleteIkeSa { spi, .. } => RecordName::Ike(*spi),
        StateChange::PutChildSa { parameters, .. } => RecordName::Child(parameters.inbound_spi),
        StateChange::RedirectChildSa { inbound_spi, .. }
        | StateChange::ReserveNumbers { inbound_spi, .. }
        | StateChange::DeleteChildSa { inbound_spi, .. } => RecordName::Child(*inbound_spi),
    })
}
