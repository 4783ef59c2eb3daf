//! Fast failover after a proven crash. A promise not to vote ends as soon as the leader's process
//! is known to be dead, instead of when the promise expires.
//!
//! ```text
//!   owner killed     crash monitor reports it     promises to that process end
//!      |             "process 7 of member 1 is dead" ---> first successor: requests votes at once,
//!      0 ms          0.2 ms                                |  and includes the report
//!                                                          '--> others: learn of it by then
//! ```
//!
//! See [`lease`](crate::lease) for the proof. Its only requirement is that a process reported as
//! dead never runs again. The report may arrive late, twice, at only some members, or never.
//! Without it, promises simply last their full duration.
//!
//! Messages from the dead process may arrive after the report and would renew the promise, so they
//! are dropped for one promise interval. They are not dropped forever, because a machine that is
//! rolled back together with its memory revives a dead process, which must be able to take part
//! again.

use crate::Replica;
use crate::generated::Death;
use crate::lease::Process;
use holdfast_cluster::MemberId;
use holdfast_packet::Nanos;
use raft::StateRole;
use std::collections::BTreeMap;

/// The maximum number of remembered process crashes: one per member, counting both old and new
/// members during a membership change.
const DEATHS_MAX: usize = 2 * crate::MEMBERS_MAX;

/// The most recently crashed daemon process of each member, remembered while its Raft messages may
/// still be in flight.
#[derive(Clone, Debug, Default)]
pub(crate) struct Deaths {
    known: BTreeMap<MemberId, (u64, Nanos)>,
}

impl Deaths {
    /// Remembers until `until` that a cluster member's daemon process has crashed. Returns whether
    /// the crash was newly recorded.
    fn learn(&mut self, now: Nanos, death: Death, until: Nanos) -> bool {
        self.known.retain(|_, (_, until)| now < *until);
        let member = MemberId(death.member);
        let is_known =
            self.known.get(&member).is_some_and(|(process, _)| *process == death.process);
        if is_known || self.known.len() >= DEATHS_MAX {
            return false;
        }
        self.known.insert(member, (death.process, until));
        true
    }

    /// Returns whether the given process of `member` was recently reported as crashed.
    pub(crate) fn contains_process(&self, now: Nanos, member: MemberId, process: u64) -> bool {
        self.known.get(&member).is_some_and(|(dead, until)| *dead == process && now < *until)
    }

    /// Returns whether any process of `member` died recently.
    pub(crate) fn contains_member(&self, now: Nanos, member: MemberId) -> bool {
        self.known.get(&member).is_some_and(|(_, until)| now < *until)
    }

    /// Returns the recently reported process crashes, to pass on to other members.
    pub(crate) fn recent(&self, now: Nanos) -> Vec<Death> {
        let recent = self.known.iter().filter(|(_, (_, until))| now < *until);
        recent.map(|(member, (process, _))| Death { member: member.0, process: *process }).collect()
    }
}

impl Replica {
    /// Reports that a process of `member` is dead. `process` is the random number that it chose at
    /// startup. The caller must have proof that the process will never send again.
    ///
    /// May be called late, repeatedly, and for unknown processes.
    pub fn process_died(&mut self, now: Nanos, member: MemberId, process: u64) {
        if !self.is_halted() && self.learn_death(now, Death { member: member.0, process }) {
            // The election timer keeps running. If this campaign gets no response, the member
            // campaigns again at its usual time.
            if self.rank() == 0 && self.may_campaign(now) {
                let _ignored = self.node.campaign();
            } else {
                self.advance_election_timer(self.config.timing.election_ticks_of(0));
            }
            self.drive(now);
        }
    }

    /// Returns whether a process of `member` was recently proven dead.
    #[must_use]
    pub fn has_died(&self, now: Nanos, member: MemberId) -> bool {
        self.deaths.contains_member(now, member)
    }

    /// Processes the crash reports that a candidate included in its vote request.
    pub(crate) fn handle_crash_reports(&mut self, now: Nanos, deaths: Vec<Death>) {
        for death in deaths {
            if self.learn_death(now, death) {
                // Advance the timer just enough for raft-rs to vote, because there is already a
                // candidate.
                self.advance_election_timer(self.config.timing.election_ticks);
            }
        }
    }

    /// Records the crash of a member's process. Returns whether this member was following the dead
    /// process and is now free to vote.
    fn learn_death(&mut self, now: Nanos, death: Death) -> bool {
        let (member, number) = (MemberId(death.member), death.process);
        let until = now.plus_ns(self.config.timing.promise_ns());
        let is_news = number != 0
            && member != self.config.id
            && self.deaths.learn(now, death, until)
            && self.promise.release(Process { member, number });
        let raft = &self.node.raft;
        let waits = raft.state == StateRole::Follower && raft.leader_id == member.0;
        is_news && waits && !self.promise.is_active(now)
    }

    /// Advances the Raft election timer's elapsed time to at least `ticks`.
    fn advance_election_timer(&mut self, ticks: u64) {
        let elapsed = &mut self.node.raft.election_elapsed;
        *elapsed = usize::try_from(ticks).unwrap_or(usize::MAX).max(*elapsed);
    }

    /// Returns whether the sender of a Raft message is a daemon process that is known to have
    /// crashed recently.
    pub(crate) fn is_from_dead_process(&self, now: Nanos, sender: Process) -> bool {
        sender.number != 0 && self.deaths.contains_process(now, sender.member, sender.number)
    }
}
