//! The order in which members campaign after the leader falls silent.
//!
//! ```text
//!   silence   6 ticks     7      9        11     13          15
//!   (default) |promises   |full, healthy  |full, unhealthy   |witnesses
//!             |have ended |A     B        |A     B           |
//! ```
//!
//! Each rank waits [`Timing::stagger_ticks`](crate::Timing) longer than the previous one. Ranks are
//! assigned by member ID, leaving out the silent leader, so the successor is deterministic. Two
//! members campaign at the same time only if they disagree about who the leader was. Pre-votes and
//! their next, unequal timeouts resolve that.
//!
//! [`Config::election_order`](crate::Config) overrides the order of the IDs, so that the shards of a
//! failed machine move to different machines.
//!
//! A member campaigns after all healthy members if it is *unhealthy* (as reported by the caller:
//! its SAs are not ready, or a port is down) or *behind* (it lacks an entry that its leader
//! reported as committed). It does not wait longer than that, because an unprepared owner is better
//! than none. With `n` full members (non-witnesses) left, the delay is `n` ranks, which is 20 ms
//! with the default timing and three members.
//!
//! A member whose election timed out campaigns after all others, including witnesses, until a
//! leader is known. Its link or disk may be too slow for it ever to win, and each of its vote
//! requests restarts the timers of the others.
//!
//! If the leader is proven dead (see `crash_reports`), the first member in this order campaigns
//! immediately.
//!
//! Safety does not depend on this order: the [`lease`](crate::lease) holds whichever member
//! campaigns.

use crate::config::RANK_MAX;
use crate::replica::Replica;
use crate::store::LogStore;
use holdfast_cluster::MemberId;
use holdfast_packet::Nanos;
use raft::eraftpb::{Message, MessageType};
use raft::{Raft, RawNode, StateRole};

/// The reasons for which this member lets others lead first.
#[derive(Default)]
pub(crate) struct Candidacy {
    /// Whether the caller reports that this member could not serve immediately as the owner.
    is_unhealthy: bool,
    /// Whether an election of this member has timed out since it last knew a leader.
    has_timed_out: bool,
    /// The highest commit index received from a leader.
    commit_heard: u64,
    /// The last term in which this member, as a witness, began a leadership transfer.
    transfer_term: u64,
}

impl Candidacy {
    /// Returns whether the report changes this member's health.
    fn report_health(&mut self, healthy: bool) -> bool {
        std::mem::replace(&mut self.is_unhealthy, !healthy) == healthy
    }

    pub(crate) fn learn_commit(&mut self, commit: u64) {
        self.commit_heard = self.commit_heard.max(commit);
    }

    fn tick(&mut self, node: &mut RawNode<LogStore>) {
        let was_candidate = node.raft.state == StateRole::Candidate;
        node.tick();
        self.has_timed_out |= was_candidate && node.raft.state == StateRole::PreCandidate;
    }

    fn note_leader(&mut self, leader: Option<MemberId>) {
        self.has_timed_out &= leader.is_none();
    }

    /// Returns the number of ranks before this member's group, if `full` of the remaining `voters`
    /// can be the owner.
    fn places_ahead(
        &self,
        raft: &Raft<LogStore>,
        witness: bool,
        full: usize,
        voters: usize,
    ) -> usize {
        let is_behind = self.commit_heard > raft.raft_log.last_index();
        let places = match (witness, self.is_unhealthy || is_behind) {
            (false, false) => 0,
            (false, true) => full,
            (true, _) => full.saturating_mul(2),
        };
        // A full member has two ranks (healthy and unhealthy); a witness has one.
        places.saturating_add(if self.has_timed_out { full + voters } else { 0 })
    }

    /// Notes that this witness tries to pass on its leadership. Returns whether it has already tried
    /// in `term`.
    fn attempt_transfer(&mut self, term: u64) -> bool {
        std::mem::replace(&mut self.transfer_term, term) == term
    }
}

impl Replica {
    /// Sets whether this member could serve traffic immediately if it were elected Raft leader. A
    /// member that could not lets the others campaign first. The initial value is `true`.
    pub fn set_healthy(&mut self, healthy: bool) {
        if self.candidacy.report_health(healthy) {
            self.update_election_timeout();
        }
    }

    /// Replaces [`Config::election_order`](crate::Config).
    pub fn set_election_order(&mut self, order: Vec<MemberId>) {
        if self.config.election_order != order {
            self.config.election_order = order;
            self.update_election_timeout();
        }
    }

    /// Advances raft-rs by one tick, and notes an election that times out.
    pub(crate) fn tick(&mut self) {
        self.candidacy.tick(&mut self.node);
        self.update_election_timeout();
    }

    /// Replaces raft-rs' random election timeout with a fixed timeout that follows from this
    /// member's position in the election order.
    pub(crate) fn update_election_timeout(&mut self) {
        self.candidacy.note_leader(self.leader());
        let ticks = self.config.timing.election_ticks_of(self.rank());
        let raft = &mut self.node.raft;
        raft.set_randomized_election_timeout(usize::try_from(ticks).unwrap_or(usize::MAX));
    }

    /// Returns this member's position in the order in which members start Raft elections: healthy
    /// members, then unhealthy members, then witnesses. Each group is in the configured order, or
    /// else ordered by ID. The leader that would be replaced is left out.
    pub(crate) fn rank(&self) -> u64 {
        // Only a follower knows the leader. After a failed campaign, a member counts everyone.
        let silent = MemberId(self.node.raft.leader_id);
        let own = self.config.id;
        let left = || {
            let voters = self.configuration.voters.union(&self.configuration.outgoing);
            let is_left =
                |id: &MemberId| *id != silent && !self.deaths.contains_member(self.now(), *id);
            voters.copied().filter(is_left)
        };
        let witness = self.cannot_own(own);
        let full = left().filter(|id| !self.cannot_own(*id)).count();
        let order = &self.config.election_order;
        let place = |id| (order.iter().position(|it| *it == id).unwrap_or(order.len()), id);
        let before =
            left().filter(|id| self.cannot_own(*id) == witness && place(*id) < place(own)).count();
        let ahead = self.candidacy.places_ahead(&self.node.raft, witness, full, left().count());
        (ahead.saturating_add(before) as u64).min(RANK_MAX)
    }

    /// Returns whether this member may start a Raft election now, without waiting for its election
    /// timer.
    pub(crate) fn may_campaign(&self, now: Nanos) -> bool {
        !self.promise.is_quarantined(now)
            && self.node.raft.promotable()
            && !self.is_sole_voter()
            && !self.writes.snapshot_pending()
            && !self.has_diverged()
            && !self.awaits_first_snapshot()
    }

    /// Starts an election for the next Raft term if this leader has given up its lease, as after a
    /// failed leadership transfer. Returns whether it did.
    ///
    /// As in a transfer, followers vote despite their promise not to vote during a leader's lease.
    /// This is safe because the only lease that the promises could protect was this leader's own.
    pub(crate) fn reclaim_leadership(&mut self) -> bool {
        let term = self.term();
        let stranded = self.is_leader()
            && !self.cannot_own(self.config.id)
            && self.lease.is_suspended(term)
            && !(self.is_sole_voter() && self.writes.are_pending())
            && self.node.raft.lead_transferee.is_none();
        if stranded {
            let id = self.config.id.0;
            self.node.raft.become_follower(term, raft::INVALID_ID);
            let mut campaign = Message::default();
            campaign.set_msg_type(MessageType::MsgTimeoutNow);
            (campaign.from, campaign.to, campaign.term) = (id, id, term);
            let _ignored = self.node.raft.step(campaign);
        }
        stranded
    }

    /// Gives up the leadership if this leader is a witness or lacks the log key. Returns whether it
    /// took a step.
    ///
    /// A witness is elected only if its log is longer than that of every live full member. It
    /// replicates the missing entries and then transfers leadership. A successor that started after
    /// the election refuses every transfer in this term (see [`crate::terms`]), so the witness
    /// steps down after a failed transfer, as soon as the successor's log can win an election.
    pub(crate) fn transfer_if_witness(&mut self, now: Nanos) -> bool {
        let raft = &self.node.raft;
        if !self.is_leader() || !self.cannot_own(self.config.id) || raft.lead_transferee.is_some() {
            return false;
        }
        let Some(successor) = self.best_successor() else { return false };
        let last = raft.raft_log.last_index();
        let has_log = raft.prs().get(successor.0).is_some_and(|it| it.matched == last);
        let is_retry = self.candidacy.attempt_transfer(raft.term);
        if has_log && is_retry {
            self.become_abstaining_follower(now);
        } else {
            self.node.transfer_leader(successor.0);
        }
        true
    }
}
