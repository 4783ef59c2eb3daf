//! The queue that enforces "commit before send": it holds each IKE step's datagrams until the
//! step's state changes are committed.
//!
//! ```text
//!   Ready{changes, datagrams} --push--> [waiting] --propose--> [proposed] --applied--> [free]
//!                                                                                        |
//!   datagrams leave from the front only, in order  <-------------------------------------'
//! ```
//!
//! A step without changes waits behind earlier steps, because a retransmitted response must not be
//! sent before the step that produced it is committed. Responses to IKE_SA_INIT bypass the queue:
//! they depend on no record, and anyone can trigger them from a spoofed address.
//!
//! While earlier log entries are being written, further steps are batched into the next entry.
//! While steps are frequent, a pause follows each entry too. Thousands of exchanges per second thus
//! need only a few hundred entries, and on a quiet gateway an exchange never waits.

use crate::limits;
use crate::rate::Rate;
use crate::sas::session_log;
use holdfast_cluster::{Mutation, SessionStep, StateChange, mutated, small};
use holdfast_ike::{Change, Datagram, FairTable, Ready, Source};
use holdfast_packet::Nanos;
use holdfast_replica::ProposalId;
use std::collections::VecDeque;

#[derive(Debug)]
enum Stage {
    /// The IKE step's state changes are not yet proposed to the Raft log.
    Waiting(Vec<StateChange>),
    /// The state changes of this IKE result (step) are in the Raft log, but not yet applied.
    Proposed(ProposalId),
    /// This result of IKE processing waits for no Raft commit, so its datagrams may be sent.
    Free,
}

#[derive(Debug)]
struct Step {
    id: u64,
    stage: Stage,
    datagrams: Vec<Datagram>,
}

/// The queue of IKE results (steps) whose state changes must be committed before their datagrams
/// are sent.
#[derive(Debug)]
pub(crate) struct Outbox {
    steps: VecDeque<Step>,
    /// The sender whose datagram caused each IKE result (state changes and datagrams) that waits to
    /// be committed or sent. Results that no datagram caused directly count as
    /// [`Source::UNVERIFIED`].
    sources: FairTable<u64>,
    /// The IKE_SA_INIT responses to send without waiting for a commit. The list is emptied after
    /// every input.
    init_responses: Vec<Datagram>,
    /// Whether the replicas refused an IKE state change. The IKE state machine and the replicated
    /// SA records then disagree until the former is reloaded from the records.
    stale: bool,
    /// The rate at which steps are proposed.
    rate: Rate,
    /// The end of the pause after the last log entry.
    paused_until: Nanos,
}

impl Default for Outbox {
    fn default() -> Self {
        Self {
            steps: VecDeque::new(),
            sources: FairTable::new(capacity()),
            init_responses: Vec::new(),
            stale: false,
            rate: Rate::default(),
            paused_until: Nanos::ZERO,
        }
    }
}

impl Outbox {
    /// Returns the number of IKE results that wait to be committed or sent.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn len(&self) -> usize {
        self.steps.len()
    }

    /// Returns whether the queue of IKE results is full, in which case IKE must not be given more
    /// work.
    pub(crate) fn is_full(&self) -> bool {
        self.steps.len() >= capacity() && !mutated(Mutation::QueueUnbounded)
    }

    /// Returns whether the sender `source` has room left in its share of the queue of IKE results,
    /// so that its next datagram may be processed. A sender whose address may be spoofed causes
    /// only responses to IKE_SA_INIT, so it needs no share.
    pub(crate) fn has_room_for(&self, source: Source) -> bool {
        let is_exempt = source == Source::UNVERIFIED || mutated(Mutation::QueueUnbounded);
        !self.is_full() && (is_exempt || self.sources.has_room_for(source))
    }

    /// Removes and returns the responses to IKE_SA_INIT, which may be sent at once.
    pub(crate) fn take_init_responses(&mut self) -> Vec<Datagram> {
        std::mem::take(&mut self.init_responses)
    }

    /// Returns whether no IKE result waits to be committed or sent.
    pub(crate) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Returns the ID of the oldest IKE result (state changes and datagrams) that waits to be
    /// committed or sent.
    pub(crate) fn oldest_step(&self) -> Option<u64> {
        self.steps.front().map(|step| step.id)
    }

    /// Returns whether the replicas refused an IKE state change and IKE has not been reloaded
    /// since.
    pub(crate) fn is_stale(&self) -> bool {
        self.stale
    }

    /// Queues a batch of IKE state changes and datagrams for commit and sending. Drops it if an
    /// earlier change failed to commit and IKE has not been reloaded since.
    pub(crate) fn push(&mut self, mut ready: Ready, source: Source) {
        if self.stale {
            return;
        }
        if ready.changes.is_empty() && ready.datagrams.iter().all(Datagram::is_init_response) {
            return self.init_responses.extend(ready.datagrams);
        }
        let id = ready.id;
        self.sources.insert(id, source);
        if mutated(Mutation::SentBeforeCommit) {
            let datagrams = std::mem::take(&mut ready.datagrams);
            self.steps.push_front(Step { id, stage: Stage::Free, datagrams });
        }
        let stage = if ready.changes.is_empty() {
            Stage::Free
        } else {
            // A session's end must precede the deletion of its IKE SA, or its reason would be lost.
            let sessions = ready.sessions.into_iter();
            let sessions = sessions.map(|(ike, fact)| session_log::to_change(ike, fact));
            Stage::Waiting(sessions.chain(ready.changes.into_iter().map(to_record)).collect())
        };
        self.steps.push_back(Step { id, stage, datagrams: ready.datagrams });
    }

    /// Returns the queued IKE state changes for the next Raft log entry, and the number of IKE
    /// results that they come from.
    pub(crate) fn next_proposal(&self) -> Option<(Vec<StateChange>, usize)> {
        if !self.may_propose() {
            return None;
        }
        let (mut changes, mut steps, mut bytes) = (Vec::new(), 0, 0_usize);
        for step in &self.steps {
            let Stage::Waiting(of_step) = &step.stage else { continue };
            bytes = bytes.saturating_add(of_step.iter().map(estimated_bytes).sum());
            let is_full = bytes > limits::STEPS_ENTRY_BYTES
                || changes.len() + of_step.len() > holdfast_cluster::limits::CHANGES_MAX;
            if steps > 0 && is_full {
                break;
            }
            changes.extend_from_slice(of_step);
            steps += 1;
        }
        (steps > 0).then_some((changes, steps))
    }

    /// Returns whether few enough Raft log entries with IKE changes are in flight to propose
    /// another.
    fn may_propose(&self) -> bool {
        let mut entries = 0;
        let mut last = None;
        for step in &self.steps {
            if let Stage::Proposed(id) = step.stage
                && last.replace(id) != Some(id)
            {
                entries += 1;
            }
        }
        entries < limits::STEPS_ENTRIES_MAX
    }

    /// Records that the `steps` IKE results from [`Self::next_proposal`] were proposed to the Raft
    /// log as entry `id`.
    pub(crate) fn proposed(&mut self, now: Nanos, id: ProposalId, steps: usize) {
        let mut waiting = self.steps.iter_mut().filter(|it| matches!(it.stage, Stage::Waiting(_)));
        waiting.by_ref().take(steps).for_each(|step| step.stage = Stage::Proposed(id));

        // A pause gains nothing if the entry had no room for all steps.
        let took_all = waiting.next().is_none();
        self.rate.add(now, steps as u64);
        if took_all && self.rate.per_s(now) >= limits::STEPS_PER_S_BUSY {
            self.paused_until = now.plus_ms(limits::STEPS_BUSY_PAUSE_MS);
        }
    }

    /// Records that the Raft log entry `id` with IKE state changes was applied, or refused by every
    /// replica.
    pub(crate) fn applied(&mut self, id: ProposalId, refused: bool) {
        let is_of = |step: &&mut Step| matches!(step.stage, Stage::Proposed(of) if of == id);
        let mut is_ours = false;
        for step in self.steps.iter_mut().filter(is_of) {
            step.stage = Stage::Free;
            is_ours = true;
            if refused {
                step.datagrams.clear();
            }
        }
        if refused && is_ours {
            self.mark_stale();
        }
    }

    /// Notes that an IKE state change failed to commit. Later IKE results build on that change, so
    /// none may be proposed or sent until IKE is reloaded from the replicated records.
    pub(crate) fn mark_stale(&mut self) {
        self.stale = true;
        self.steps.retain(|step| matches!(step.stage, Stage::Proposed(_)));
        self.steps.iter_mut().for_each(|step| step.datagrams.clear());
    }

    /// Returns whether IKE should now be reloaded from the replicated records: one of its state
    /// changes failed to commit, and no Raft log entries with others are in flight.
    pub(crate) fn wants_reload(&self) -> bool {
        self.stale && !self.steps.iter().any(|step| matches!(step.stage, Stage::Proposed(_)))
    }

    /// Removes and returns the queued IKE datagrams that may be sent now.
    pub(crate) fn release(&mut self) -> Vec<Datagram> {
        let mut datagrams = Vec::new();
        while self.steps.front().is_some_and(|step| matches!(step.stage, Stage::Free)) {
            let Some(step) = self.steps.pop_front() else { break };
            self.sources.remove(step.id);
            datagrams.extend(step.datagrams);
        }
        datagrams
    }

    /// Returns the time at which the waiting IKE state changes are to be proposed, if there is room
    /// for another log entry. With `is_urgent` or a full queue, they do not wait for the end of a pause.
    pub(crate) fn proposal_due(&self, is_urgent: bool) -> Option<Nanos> {
        let has_waiting = self.steps.iter().any(|step| matches!(step.stage, Stage::Waiting(_)));
        let due = if is_urgent || self.is_full() { Nanos::ZERO } else { self.paused_until };
        (has_waiting && self.may_propose()).then_some(due)
    }

    /// Drops all queued IKE results. The IKE state is then reloaded from the replicated SA records,
    /// here or on the next owner (active node).
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

/// Returns the maximum number of IKE results that may wait to be committed or sent.
pub(crate) fn capacity() -> usize {
    small(limits::PENDING_READY_MAX, limits::PENDING_READY_SMALL)
}

/// Returns a generous estimate of an IKE state change's encoded size in bytes.
fn estimated_bytes(change: &StateChange) -> usize {
    match change {
        StateChange::PutIkeSa { state, .. } => 512 + state.len(),
        StateChange::PutChildSa { parameters, .. } => {
            let selectors = &parameters.selectors;
            1_024 + 64 * (selectors.local.len() + selectors.remote.len())
        }
        StateChange::Session(change) => match &change.step {
            Some(SessionStep::Peer(peer)) => 384 + peer.identity.len() + 96 * peer.inner.len(),
            _ => 64,
        },
        _ => 64,
    }
}

fn to_record(change: Change) -> StateChange {
    let spi = |spi: holdfast_ike::IkeSpi| holdfast_cluster::IkeSpi(spi.0);
    match change {
        Change::PutIkeSa { spi: ike, connection, state } => {
            StateChange::PutIkeSa { spi: spi(ike), connection, state, login_revision: 0 }
        }
        Change::DeleteIkeSa { spi: ike } => {
            // The record's owner is filled in when the change is proposed.
            StateChange::DeleteIkeSa { spi: spi(ike), expected_owner: None }
        }
        Change::PutChildSa { ike, parameters, replaces } => {
            StateChange::PutChildSa { ike: spi(ike), parameters, replaces, encrypted_keys: None }
        }
        Change::RedirectChildSa { inbound_spi, local, remote, encapsulation } => {
            StateChange::RedirectChildSa { inbound_spi, local, remote, encapsulation }
        }
        Change::DeleteChildSa { inbound_spi } => {
            StateChange::DeleteChildSa { inbound_spi, expected_owner: None }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANYBODY: Source = Source::UNVERIFIED;

    fn ready(id: u64, changes: bool) -> Ready {
        let datagram = Datagram {
            local: None,
            local_port: 500,
            remote: ([127, 0, 0, 1], 500).into(),
            payload: vec![u8::try_from(id).unwrap()],
        };
        let change = Change::DeleteIkeSa { spi: holdfast_ike::IkeSpi(id) };
        Ready {
            id,
            changes: changes.then_some(change).into_iter().collect(),
            sessions: Vec::new(),
            datagrams: vec![datagram],
        }
    }

    fn id(index: u64) -> ProposalId {
        ProposalId { index, term: 3 }
    }

    fn sent(outbox: &mut Outbox) -> Vec<u8> {
        outbox.release().into_iter().flat_map(|datagram| datagram.payload).collect()
    }

    #[test]
    fn ike_datagrams_are_sent_in_order_and_only_after_raft_commits_their_state_changes() {
        let mut outbox = Outbox::default();
        outbox.push(ready(1, true), ANYBODY);
        outbox.push(ready(2, false), ANYBODY);
        outbox.push(ready(3, true), ANYBODY);
        for index in [10, 11] {
            assert!(outbox.next_proposal().is_some());
            outbox.proposed(Nanos::ZERO, id(index), 1);
        }
        assert!(outbox.next_proposal().is_none());
        assert!(sent(&mut outbox).is_empty());
        outbox.applied(id(10), false);
        assert_eq!(sent(&mut outbox), [1, 2]);
        outbox.applied(id(11), false);
        assert_eq!(sent(&mut outbox), [3]);
    }

    #[test]
    fn ike_state_changes_are_batched_while_raft_entries_are_in_flight() {
        let mut outbox = Outbox::default();
        for number in 1..=limits::STEPS_ENTRIES_MAX {
            outbox.push(ready(number as u64, true), ANYBODY);
            let (changes, steps) =
                outbox.next_proposal().expect("the first steps are proposed at once");
            assert_eq!((changes.len(), steps), (1, 1));
            outbox.proposed(Nanos::ZERO, id(number as u64), steps);
        }
        (7..=9).for_each(|number| outbox.push(ready(number, true), ANYBODY));
        assert!(outbox.next_proposal().is_none() && outbox.proposal_due(false).is_none());
        outbox.applied(id(1), false);
        let (changes, steps) = outbox.next_proposal().expect("there is room again");
        assert_eq!((changes.len(), steps), (3, 3));
        outbox.proposed(Nanos::ZERO, id(20), steps);
        sent(&mut outbox);
        (2..=limits::STEPS_ENTRIES_MAX).for_each(|of| outbox.applied(id(of as u64), false));
        sent(&mut outbox);
        outbox.applied(id(20), false);
        assert_eq!(sent(&mut outbox), [7, 8, 9], "all steps are sent once their entry is applied");
    }

    /// Returns the number of log entries for the steps of the second half of a second, if the disk
    /// is so fast that each entry is applied before the next step.
    fn entries(steps_per_s: u64, is_urgent: bool) -> usize {
        let (mut outbox, mut entries) = (Outbox::default(), 0);
        for number in 0..steps_per_s {
            let now = Nanos(number * 1_000_000_000 / steps_per_s);
            outbox.push(Ready { id: number, ..ready(1, true) }, ANYBODY);

            if outbox.proposal_due(is_urgent).is_some_and(|due| due <= now) {
                let (_, steps) = outbox.next_proposal().unwrap();
                outbox.proposed(now, id(number), steps);
                outbox.applied(id(number), false);
                assert_eq!(sent(&mut outbox).len(), steps);
                entries += usize::from(now.ms() >= 500);
            }
        }
        entries
    }

    #[test]
    fn frequent_ike_state_changes_share_log_entries_unless_a_switchover_waits() {
        assert_eq!(entries(250, false), 125);
        assert_eq!(entries(4_000, false), 100);
        assert_eq!(entries(4_000, true), 2_000);
    }

    #[test]
    fn batched_ike_state_changes_respect_the_log_entry_size_limit() {
        let mut outbox = Outbox::default();
        let state = holdfast_crypto::SecretBytes::new(vec![7; limits::STEPS_ENTRY_BYTES / 2]);
        for spi in 1..=3 {
            let (spi, connection) = (holdfast_ike::IkeSpi(spi), "long".to_owned());
            let change = Change::PutIkeSa { spi, connection, state: state.clone() };
            outbox.push(Ready { changes: vec![change], ..ready(spi.0, false) }, ANYBODY);
        }
        assert_eq!(outbox.next_proposal().map(|(_, steps)| steps), Some(1));
    }

    #[test]
    fn one_peer_cannot_fill_the_ike_send_queue_while_a_commit_is_pending() {
        let [noisy, quiet] = [1, 2].map(|host| Source::verified([192, 0, 2, host].into()));
        let mut outbox = Outbox::default();
        outbox.push(ready(0, true), quiet);
        for id in 1..10_000 {
            if outbox.has_room_for(noisy) {
                outbox.push(Ready { id, ..ready(1, false) }, noisy);
            }
        }
        assert!(outbox.len() <= capacity() / 2 + 1 && outbox.has_room_for(quiet));
        outbox.proposed(Nanos::ZERO, id(10), 1);
        outbox.applied(id(10), false);
        outbox.release();
        assert!(outbox.sources.is_empty() && outbox.has_room_for(noisy));
    }

    #[test]
    fn ike_sa_init_responses_bypass_the_send_queue_and_wait_for_no_commit() {
        let mut outbox = Outbox::default();
        outbox.push(ready(1, true), ANYBODY);
        let mut cookie = ready(2, false);
        // An IKEv2 header: exchange type 34, the response flag, and a length of 28.
        let rest = [0, 0x20, 34, 0x20, 0, 0, 0, 0, 0, 0, 0, 28];
        cookie.datagrams[0].payload = [&[1; 16][..], &rest].concat();
        outbox.push(cookie.clone(), ANYBODY);
        assert_eq!((outbox.len(), outbox.take_init_responses()), (1, cookie.datagrams));
    }

    #[test]
    fn ike_datagram_without_state_changes_is_sent_immediately() {
        let mut outbox = Outbox::default();
        outbox.push(ready(1, false), ANYBODY);
        assert_eq!(sent(&mut outbox), [1]);
    }

    #[test]
    fn no_ike_datagram_is_sent_after_a_refused_raft_entry_until_the_ike_state_is_reloaded() {
        let mut outbox = Outbox::default();
        for n in 1..=3 {
            outbox.push(ready(n, true), ANYBODY);
        }
        outbox.proposed(Nanos::ZERO, id(10), 1);
        outbox.proposed(Nanos::ZERO, id(11), 1);
        outbox.applied(id(10), true);
        assert!(outbox.is_stale() && !outbox.wants_reload(), "entry 11 is still in the log");
        outbox.push(ready(4, false), ANYBODY);
        assert!(outbox.next_proposal().is_none());
        outbox.applied(id(11), false);
        assert!(outbox.wants_reload());
        assert!(sent(&mut outbox).is_empty());
    }
}
