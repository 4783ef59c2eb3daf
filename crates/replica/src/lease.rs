//! The leader lease, which enforces invariant 1 ("lease before own"): two members never hold a
//! valid lease at the same time.
//!
//! raft-rs has no such lease. Its `in_lease` means "is the leader and has `check_quorum`", and a
//! partitioned leader notices only one to two election timeouts later, when another member already
//! leads. The lease is therefore built outside raft-rs from time-limited *promises*: a follower
//! that accepts a message from its leader promises not to vote for another member for a while.
//!
//! # Construction
//!
//! ```text
//!   leader L, term T                                   follower F
//!   reads its clock: s ------ heartbeat/append(T, s) ------> processes it at its time p
//!                                                            does not vote until p + D
//!   candidate expiry    <---- response(T, echo s, D) -------
//!     s + 0.99 D
//!   lease expiry = the latest candidate that a quorum reaches; L's own is now + 0.99 D
//! ```
//!
//! A quorum is a majority of the voters. In a joint configuration it is a majority of the old
//! voters and a majority of the new voters. L uses the configuration that it has *applied*, as
//! raft-rs does for commits and elections. Learners make the promise too, but are not counted.
//!
//! `D` is [`Timing::promise_ns`](crate::Timing::promise_ns), the election timeout minus one tick. F
//! keeps the promise in two ways: raft-rs ignores vote requests for an election timeout after a
//! message from the leader, and `Promise` drops vote requests before they reach raft-rs. The second
//! mechanism is needed because raft-rs counts ticks rather than time, and forgets its leader
//! whenever it sees a higher term.
//!
//! # Proof that leases do not overlap
//!
//! Let L hold a valid lease of term T at time t, and suppose that some member leads a term T' > T
//! at t. The votes for T' came from a quorum, and so did the promises that L counted, so some
//! member F is in both. If F is L, then L left term T and withdrew its lease before it voted.
//! Otherwise, at its time p, F processed a message that L sent at s, and t < s + 0.99 D.
//!
//! 1. F cannot have voted for T' before p: its term would have been T', and it would not have
//!    accepted a message of term T. Only accepted messages are echoed.
//! 2. From p until p + D on F's clock, F drops every vote request. F itself campaigns only after at
//!    least one election timeout of ticks, none of which was due before p (overdue ticks are
//!    discarded when a message from the leader is processed). Since s is before p and the clock
//!    rates differ by at most 1%, p + D on F's clock is not before s + 0.99 D on L's clock, which
//!    is after t.
//! 3. F may have restarted since p and forgotten the promise. F then drops every vote request and
//!    does not campaign for D after its start (the boot quarantine), and it started after p.
//! 4. One kind of vote request is exempt: that of a leadership transfer, in which L itself asks a
//!    successor to campaign immediately. L withdraws its lease before that message is sent. L never
//!    takes a lease in term T again, however the transfer ends, because a copy of the message may
//!    arrive at any later time. The message makes its receiver campaign for T + 1 only. A lease of
//!    term T + 1 or later rests on a quorum that is already in that term and does not grant the
//!    vote.
//!
//! # Proof for promises that end early
//!
//! A promise is given to a *process*, identified by the random number that it chose at startup and
//! includes in every message. Once that process is proven dead (see `crash_reports`), F no longer
//! keeps the promise. This affects only step 2 above: F may vote for T', or campaign, before p + D.
//! But F made its promise to a process X of L's member, and F votes after X died, so T' gets a
//! leader after X died. Either the lease that L holds at t belongs to a process other than X, or t
//! is before X died and T' has no leader yet. It remains to show that only X relies on promises
//! made to X:
//!
//! 1. F tracks separately its promises to other processes and its boot quarantine. The death of X
//!    does not end them.
//! 2. Another process of the same member could rely on such a promise only by mistaking an echo
//!    sent to X for its own. F echoes only to the process that it heard last in the term, and stops
//!    echoing once X is dead. An echo that was in flight to X names a time before the other process
//!    could lead, so that process does not count it. (A machine's clock restarts when the machine
//!    reboots, but no message stays in flight for that long.)
//! 3. X could run again if its machine is rolled back together with its memory. X then trusts the
//!    lease that it had, whether or not promises end early, and gets no other lease from old
//!    promises: its messages are either dropped or cause a new promise.
//!
//! # Proof for membership changes
//!
//! The proof above needs only one property of the two quorums: that they share a member F. Let C1,
//! C2, ... be the successive configurations, each the result of one Raft entry (a joint
//! configuration, then the new configuration alone, and so on). Any quorum of one configuration
//! intersects any quorum of the next, because a joint quorum contains a majority of both
//! neighbours. The remaining case is that L and the candidate are two or more steps apart.
//!
//! A leader proposes a change only after it has applied the previous one (see `members` and
//! raft-rs' `pending_conf_index`). A log that holds configuration entry j therefore implies that
//! entry j-1 is committed, and raft-rs does not campaign until it has applied everything that it
//! knows to be committed. A torn write could lose that commit index, so it is reconstructed from
//! the log at startup.
//!
//! 1. *The candidate is behind*: it uses Ci and L has applied Cj, with j >= i+2. Entry i+2 was
//!    committed by a quorum of C(i+1). That quorum intersects the candidate's quorum of Ci in a
//!    member that has the entry and votes only for logs that have it. So the candidate's log holds
//!    entry i+2, the candidate knows that i+1 is committed, and it uses at least C(i+1). This is a
//!    contradiction.
//! 2. *The candidate is ahead*: L computed the lease with Ci at its time m, so the lease ends
//!    before m + 0.99 D, and the candidate uses Cj, with j >= i+2. Entry j was proposed after
//!    C(j-1) was applied, by L itself in term T, and therefore after m. (To rule out a leader of a
//!    later term, let T' be the first term after T that had a leader.) The entry was committed by a
//!    quorum of C(j-1), which intersects the candidate's quorum of Cj in a member F. F received the
//!    entry in a message that L sent after m, and so promised until at least m + D. F does not vote
//!    before the lease expires, and it had not voted for T' earlier (step 1 of the first proof).
//!
//! The lease expiry can therefore stay unchanged when the configuration changes. A joining member
//! starts with the boot quarantine like any other, and does not vote until the leader's snapshot
//! has made it a learner. If that snapshot says that it is already a voter, its ID belonged to a
//! member whose promises it cannot know, and it halts. A leader that is being removed transfers
//! leadership first, so L is always a voter in the configuration that it uses.
//!
//! The operator's `force_quorum` is not covered by this proof, because it declares a single member
//! to be a quorum.
//!
//! # Assumptions
//!
//! * `now` is read after the message was received, and is monotonic.
//! * The clock keeps running while the machine is suspended.
//! * Every user of the lease compares it with the same clock at the moment of use.
//! * All members use the same timing, or each echo carries its D (which it does) and no member
//!   shortens its D across a restart. A member that restarts with a faster timing first waits for
//!   the promises of the slower timing to expire.

use crate::Output;
use crate::timing::lease_ns;
use holdfast_cluster::{Configuration, MemberId, Mutation, mutated};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, VecDeque};

/// One run of a cluster member's daemon process, identified by the random number that it chose at
/// startup. The number 0 identifies no process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) member: MemberId,
    pub(crate) number: u64,
}

/// The leader from which a follower last accepted a message.
#[derive(Clone, Copy, Debug)]
struct Heard {
    leader: Process,
    term: u64,
    /// The send time of the newest message that the follower accepted from the Raft leader in that
    /// leader's term.
    newest: Nanos,
}

/// The follower's side of the lease: its time-limited promises not to vote for another leader.
#[derive(Clone, Debug)]
pub(crate) struct Promise {
    heard: Option<Heard>,
    /// The expiry of the follower's promise to its latest Raft leader not to vote for another
    /// member.
    until: Nanos,
    /// The expiry of the follower's promises to earlier leaders not to vote for another member,
    /// including any made before this process started.
    others_until: Nanos,
    /// The end of the boot quarantine.
    quarantine_until: Nanos,
}

impl Promise {
    /// Creates the follower's lease state at startup. Promises not to vote that were made before
    /// the restart are unknown, so this assumes a promise that lasts until `until`.
    pub(crate) fn at_boot(until: Nanos) -> Self {
        Self { heard: None, until: Nanos::ZERO, others_until: until, quarantine_until: until }
    }

    /// Records that a message from the leader was accepted, and promises not to vote for another
    /// member until `until`.
    pub(crate) fn give(&mut self, leader: Process, term: u64, sent: Nanos, until: Nanos) {
        let before = self.heard.filter(|heard| heard.leader == leader);
        if before.is_none() {
            self.others_until = self.others_until.max(self.until);
            self.until = Nanos::ZERO;
        }
        // Messages on different lanes can be reordered. The promise covers the newest message.
        let before = before.filter(|heard| heard.term == term);
        let newest = before.map_or(sent, |heard| heard.newest.max(sent));
        self.heard = Some(Heard { leader, term, newest });
        self.until = self.until.max(until);
    }

    /// Returns the send time of the newest message from `leader` in `term`. The follower echoes it
    /// in responses, so that the leader can compute its lease.
    pub(crate) fn echo(&self, leader: MemberId, term: u64) -> Option<Nanos> {
        let heard = self.heard.filter(|it| it.leader.member == leader && it.term == term);
        heard.map(|heard| heard.newest)
    }

    /// Ends the follower's promise not to vote, if it was made to a leader process that has
    /// crashed. Returns whether there was such a promise.
    pub(crate) fn release(&mut self, dead: Process) -> bool {
        let is_heard = self.heard.is_some_and(|heard| heard.leader == dead && dead.number != 0);
        let any = mutated(Mutation::DeathOfAnother) && self.heard.is_some();
        if is_heard || any {
            (self.heard, self.until) = (None, Nanos::ZERO);
        }
        is_heard || any
    }

    /// Returns whether the follower's promise not to vote for another leader is still in effect, so
    /// that vote requests must be dropped.
    pub(crate) fn is_active(&self, now: Nanos) -> bool {
        now < self.until.max(self.others_until)
    }

    /// Returns whether a promise of the previous process may still be in effect.
    pub(crate) fn is_quarantined(&self, now: Nanos) -> bool {
        now < self.quarantine_until
    }

    /// Returns whether a vote request must be dropped. A leader gives up its lease before a transfer,
    /// so only the boot quarantine applies to such a request.
    pub(crate) fn forbids_vote(&self, now: Nanos, is_transfer: bool) -> bool {
        let is_bound = if is_transfer { self.is_quarantined(now) } else { self.is_active(now) };
        is_bound && !mutated(Mutation::PromiseIgnored)
    }

    /// Returns whether this process, and not an earlier process, sent the echoed message.
    pub(crate) fn is_own_echo(&self, now: Nanos, echo: Nanos) -> bool {
        (self.quarantine_until..=now).contains(&echo)
    }
}

/// The leader's side of the lease: the followers' promises and the resulting expiry time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lease {
    term: u64,
    ends: BTreeMap<MemberId, Nanos>,
    /// Whether the leader lease was given up for the rest of the term, for example for a leadership
    /// transfer.
    suspended: bool,
    until: Option<Nanos>,
    /// The expiry time that the caller knows.
    announced: Option<Nanos>,
}

impl Lease {
    /// Ends the leader lease immediately and forgets the followers' promises not to vote.
    pub(crate) fn withdraw(&mut self) {
        self.ends.clear();
        self.until = None;
    }

    /// Ends the leader lease and prevents its renewal for the rest of the term.
    pub(crate) fn suspend(&mut self, term: u64) {
        self.enter(term);
        self.suspended = true;
        self.withdraw();
    }

    pub(crate) fn is_suspended(&self, term: u64) -> bool {
        self.term == term && self.suspended
    }

    fn enter(&mut self, term: u64) {
        if self.term != term {
            self.term = term;
            self.suspended = false;
            self.withdraw();
        }
    }

    /// Records, for the leader lease, that a follower acknowledged the message sent at `sent` in
    /// this term, and promised not to vote for another member for `promise_ns`.
    pub(crate) fn echoed(&mut self, term: u64, follower: MemberId, sent: Nanos, promise_ns: u64) {
        self.enter(term);
        let end = sent.plus_ns(lease_ns(promise_ns));
        let end = if mutated(Mutation::LeaseStretched) { end.plus_ms(5) } else { end };
        let known = self.ends.entry(follower).or_insert(end);
        *known = end.max(*known);
    }

    /// Recomputes the lease expiry for the leader of `term` from the quorums of its applied
    /// configuration. The leader's own promise lasts `promise_ns`.
    pub(crate) fn renew(
        &mut self,
        term: u64,
        now: Nanos,
        leader: MemberId,
        promise_ns: u64,
        configuration: &Configuration,
    ) {
        self.enter(term);
        if self.suspended {
            return;
        }
        let own = now.plus_ns(lease_ns(promise_ns));
        let end = |member: MemberId| {
            if member == leader { Some(own) } else { self.ends.get(&member).copied() }
        };
        let end = if mutated(Mutation::OldVotersUncounted) {
            Configuration::of_voters(configuration.voters.iter().copied()).reached(end)
        } else {
            configuration.reached(end)
        };
        self.until = self.until.max(end);
        if mutated(Mutation::LeaseIgnored) {
            self.until = Some(now.plus_ms(10_000));
        }
    }

    /// Reports the expiry time to the caller if it has changed.
    pub(crate) fn announce(&mut self, outputs: &mut VecDeque<Output>) {
        if self.until != self.announced {
            self.announced = self.until;
            outputs.push_back(Output::LeaseUntil(self.until));
        }
    }

    /// Returns the expiry time of the leader lease, or `None` if there is no lease.
    pub(crate) fn until(&self) -> Option<Nanos> {
        self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const D: u64 = 25_000_000;
    const LEASE: u64 = 24_750_000;
    const OWN: MemberId = MemberId(1);

    fn voters(last: u64) -> Configuration {
        Configuration::of_voters((1..=last).map(MemberId))
    }

    #[test]
    fn leader_lease_with_three_members_follows_the_latest_follower_acknowledgement() {
        let mut lease = Lease::default();
        lease.renew(7, Nanos::from_ms(100), OWN, D, &voters(3));
        assert_eq!(lease.until(), None, "its own promise alone is no quorum");
        lease.echoed(7, MemberId(2), Nanos::from_ms(90), D);
        lease.echoed(7, MemberId(3), Nanos::from_ms(95), D);
        lease.renew(7, Nanos::from_ms(100), OWN, D, &voters(3));
        assert_eq!(lease.until(), Some(Nanos::from_ms(95).plus_ns(LEASE)));
    }

    #[test]
    fn leader_lease_with_five_members_follows_the_second_latest_follower_acknowledgement() {
        let mut lease = Lease::default();
        for (member, sent_ms) in [(2, 90), (3, 95), (4, 80), (5, 10)] {
            lease.echoed(1, MemberId(member), Nanos::from_ms(sent_ms), D);
        }
        lease.renew(1, Nanos::from_ms(100), OWN, D, &voters(5));
        assert_eq!(lease.until(), Some(Nanos::from_ms(90).plus_ns(LEASE)));
    }

    #[test]
    fn single_node_cluster_holds_the_leader_lease_without_followers() {
        let mut lease = Lease::default();
        lease.renew(1, Nanos::from_ms(100), OWN, D, &voters(1));
        assert_eq!(lease.until(), Some(Nanos::from_ms(100).plus_ns(LEASE)));
    }

    #[test]
    fn leader_lease_ignores_follower_acknowledgements_from_an_earlier_raft_term() {
        let mut lease = Lease::default();
        lease.echoed(7, MemberId(2), Nanos::from_ms(99), D);
        lease.renew(8, Nanos::from_ms(100), OWN, D, &voters(3));
        assert_eq!(lease.until(), None);
    }

    #[test]
    fn suspended_leader_lease_is_not_renewed_until_the_next_term() {
        let mut lease = Lease::default();
        lease.echoed(7, MemberId(2), Nanos::from_ms(90), D);
        lease.renew(7, Nanos::from_ms(90), OWN, D, &voters(3));
        lease.suspend(7);
        assert_eq!(lease.until(), None);
        lease.echoed(7, MemberId(2), Nanos::from_ms(95), D);
        lease.renew(7, Nanos::from_ms(95), OWN, D, &voters(3));
        assert_eq!(lease.until(), None);
        lease.echoed(8, MemberId(2), Nanos::from_ms(99), D);
        lease.renew(8, Nanos::from_ms(99), OWN, D, &voters(3));
        assert!(lease.until().is_some());
    }

    const LEADER: Process = Process { member: MemberId(1), number: 77 };

    #[test]
    fn reordered_raft_heartbeat_does_not_move_back_the_timestamp_echoed_for_the_leader_lease() {
        let mut promise = Promise::at_boot(Nanos::ZERO);
        promise.give(LEADER, 3, Nanos::from_ms(20), Nanos::from_ms(45));
        promise.give(LEADER, 3, Nanos::from_ms(10), Nanos::from_ms(46));
        assert_eq!(promise.echo(MemberId(1), 3), Some(Nanos::from_ms(20)));
        assert_eq!(promise.echo(MemberId(1), 4), None);
        assert_eq!(promise.echo(MemberId(2), 3), None);
        assert!(promise.is_active(Nanos::from_ms(45)) && !promise.is_active(Nanos::from_ms(46)));
    }

    #[test]
    fn followers_promise_not_to_vote_ends_early_only_if_that_exact_raft_leader_process_dies() {
        let (now, until) = (Nanos::from_ms(20), Nanos::from_ms(45));
        let given = |to: Process| {
            let mut promise = Promise::at_boot(Nanos::from_ms(10));
            promise.give(to, 3, now, until);
            promise
        };
        let mut promise = given(LEADER);
        assert!(!promise.release(Process { number: 78, ..LEADER }), "an earlier process of it");
        assert!(!promise.release(Process { member: MemberId(2), ..LEADER }));
        assert!(promise.is_active(now));
        assert!(promise.release(LEADER));
        assert!(!promise.is_active(now) && promise.echo(MemberId(1), 3).is_none());
        // A process without a number cannot be identified, so the promise stays.
        let nameless = Process { number: 0, ..LEADER };
        let mut promise = given(nameless);
        assert!(!promise.release(nameless) && promise.is_active(now));
    }

    #[test]
    fn leader_crash_does_not_end_earlier_promises_not_to_vote_or_the_startup_wait() {
        let next = Process { member: MemberId(2), number: 5 };
        let mut promise = Promise::at_boot(Nanos::ZERO);
        promise.give(LEADER, 3, Nanos::from_ms(20), Nanos::from_ms(45));
        promise.give(next, 4, Nanos::from_ms(21), Nanos::from_ms(46));
        assert!(promise.release(next));
        assert!(promise.is_active(Nanos::from_ms(44)) && !promise.is_active(Nanos::from_ms(45)));
        let mut promise = Promise::at_boot(Nanos::from_ms(50));
        promise.give(LEADER, 3, Nanos::from_ms(20), Nanos::from_ms(45));
        assert!(promise.release(LEADER));
        assert!(promise.is_active(Nanos::from_ms(49)), "the quarantine after a start");
    }

    #[test]
    fn lease_is_suspended_only_in_the_term_of_the_suspension() {
        let mut lease = Lease::default();
        lease.renew(7, Nanos::ZERO, OWN, D, &voters(1));
        assert!(!lease.is_suspended(7));

        lease.suspend(7);
        assert_eq!([7, 8].map(|term| lease.is_suspended(term)), [true, false]);
    }

    #[test]
    fn each_change_of_the_lease_is_announced_once() {
        let (mut lease, mut outputs) = (Lease::default(), VecDeque::new());
        lease.renew(7, Nanos::ZERO, OWN, D, &voters(1));
        lease.announce(&mut outputs);
        lease.announce(&mut outputs);
        lease.withdraw();
        lease.announce(&mut outputs);

        let outputs = outputs.make_contiguous();
        assert!(matches!(
            outputs,
            [Output::LeaseUntil(Some(Nanos(LEASE))), Output::LeaseUntil(None)]
        ));
    }

    #[test]
    fn promise_forbids_votes_but_only_the_boot_quarantine_forbids_a_transfer() {
        let mut promise = Promise::at_boot(Nanos(10));
        promise.give(LEADER, 3, Nanos(5), Nanos(30));

        let forbidden =
            |is_transfer| [9, 10, 29, 30].map(|at| promise.forbids_vote(Nanos(at), is_transfer));
        assert_eq!(forbidden(false), [true, true, true, false]);
        assert_eq!(forbidden(true), [true, false, false, false]);
    }

    #[test]
    fn echo_counts_only_if_this_process_can_have_sent_the_message() {
        let promise = Promise::at_boot(Nanos(10));
        let counts = [9, 10, 20, 21].map(|echo| promise.is_own_echo(Nanos(20), Nanos(echo)));
        assert_eq!(counts, [false, true, true, false]);
    }
}
