//! A cluster of two members, in which only the leader votes.
//!
//! Two voters would both be needed for every commit, so the second member would double the chance of
//! an outage. The second member is therefore a learner: it has the state, and its loss stops
//! nothing. It cannot be elected, so a switchover moves the vote in ordinary Raft steps, for which
//! the proof in [`lease`](crate::lease) holds:
//!
//! ```text
//!   A votes --> A and B vote --> leadership transfer --> B is the owner --> B votes
//! ```
//!
//! Both members are needed only during these steps, which take a few commits.
//!
//! A member whose disk is restored from before a switchover believes that it still has the only
//! vote, and no election would show the mistake. A starting voter therefore first asks the other
//! member with a pre-vote. If that member leads, the voter hears its heartbeats instead. If the two
//! meet only later, both have elected themselves. The history with more changes of the Raft
//! configuration then continues, whichever member has the higher term.

use crate::Replica;
use crate::envelope::Envelope;
use crate::output::EntryKind;
use holdfast_cluster::{Configuration, MemberId};
use holdfast_packet::Nanos;
use raft::eraftpb::{Message, MessageType};

/// The time for which the starting voter of a pair waits for the other member before it leads
/// without it. A running member connects well within this time.
const PARTNER_WAIT_MS: u64 = 2_000;

/// The conditions under which the voter of a pair uses its vote or shares it.
pub(crate) struct PairVote {
    /// The time from which this process may campaign.
    start: Nanos,
    /// Whether another member has granted a pre-vote to this process.
    has_partner_agreed: bool,
    /// The term in which this leader lets the other member vote, and that member.
    shared_with: Option<(u64, MemberId)>,
}

impl PairVote {
    pub(crate) fn starting_at(start: Nanos) -> Self {
        Self { start, has_partner_agreed: false, shared_with: None }
    }

    /// Notes that another member would vote for this one, so it neither leads nor has a later log.
    pub(crate) fn note_agreement(&mut self, message: &Message) {
        self.has_partner_agreed |=
            message.get_msg_type() == MessageType::MsgRequestPreVoteResponse && !message.reject;
    }

    /// Returns whether the voter must ask the other member instead of electing itself.
    fn must_ask_partner(&self, now: Nanos, leader_heard: Option<Nanos>) -> bool {
        let is_recent = |at: Nanos| now.ms_since(at) < PARTNER_WAIT_MS;
        // Another leader proves that this member's log is outdated, however long it takes to
        // replace it.
        leader_heard.is_some_and(is_recent) || is_recent(self.start) && !self.has_partner_agreed
    }

    fn share(&mut self, term: u64, successor: Option<MemberId>) {
        self.shared_with = successor.map(|id| (term, id));
    }

    pub(crate) fn is_shared_with(&self, term: u64, member: MemberId) -> bool {
        self.shared_with == Some((term, member))
    }
}

impl Replica {
    /// Returns whether the cluster has two members of which only the leader votes. A member that is
    /// still being added does not count.
    #[must_use]
    pub fn is_pair(&self) -> bool {
        self.established_members().count() == 2
    }

    /// Returns whether `member` votes, or would get the vote in a switchover.
    #[must_use]
    pub fn may_get_vote(&self, member: MemberId) -> bool {
        self.configuration.is_voter(member)
            || self.is_pair() && self.established_members().any(|id| id == member)
    }

    /// Returns whether both members of a pair vote at the moment, so that neither may stop.
    #[must_use]
    pub fn is_vote_moving(&self) -> bool {
        self.is_pair() && (self.configuration.is_joint() || self.configuration.voters.len() > 1)
    }

    /// Lets `successor` vote beside this leader for the rest of its term, so that the leadership of
    /// a pair can be transferred. With `None`, the leader takes the vote back.
    pub fn share_vote(&mut self, now: Nanos, successor: Option<MemberId>) {
        self.pair_vote.share(self.term(), successor);
        if !self.is_halted() {
            self.drive(now);
        }
    }

    /// Returns whether this member needs no other member's vote. It then wins an election at once,
    /// and raft-rs panics if its log is not on disk yet.
    pub fn is_sole_voter(&self) -> bool {
        let Configuration { voters, outgoing, .. } = &self.configuration;
        voters.union(outgoing).eq([&self.config.id])
    }

    /// Commits the stored entry that ends the removal of the only other voter, if nobody leads.
    ///
    /// That voter halts once it knows that the entry is committed. This member can miss the commit
    /// index or lose it in a power failure, and would then wait for the other's vote for ever.
    ///
    /// No leader can replace the entry, because every majority before, during and after the change
    /// includes this member, which does not vote for a log that is behind its own.
    pub(crate) fn finish_removal_alone(&mut self) {
        let Configuration { voters, outgoing, learners_next, .. } = &self.configuration;
        let is_last_voter = voters.iter().eq([&self.config.id])
            && outgoing.len() == 2
            && outgoing.contains(&self.config.id)
            && learners_next.is_empty();
        if !is_last_voter || self.leader().is_some() || self.writes.are_pending() {
            return;
        }
        let unapplied = self.node.store().entries_after(self.state.applied());
        if let Some(end) = unapplied.iter().find(|entry| entry.kind == EntryKind::Configuration) {
            let raft = &mut self.node.raft;
            raft.raft_log.commit_to(end.index);
            // An election must not span two configurations.
            raft.become_follower(raft.term, raft::INVALID_ID);
        }
    }

    /// Returns whether this member is the only voter and may not elect itself yet.
    pub(crate) fn sole_voter_waits(&mut self, now: Nanos) -> bool {
        let own = self.config.id;
        if !self.is_sole_voter() || self.is_leader() {
            return false;
        }
        let asks = self.pair_vote.must_ask_partner(now, self.leader_heard().map(|(_, at)| at));
        let partner = self.established_members().find(|id| *id != own);
        if let Some(partner) = partner.filter(|_| asks) {
            self.send_pre_vote(now, partner);
            return true;
        }
        // A disk from before the cluster grew knows no partner, but hears the leader too.
        if self.leader_heard().is_some_and(|(id, at)| {
            !self.state.membership().is_retired(id) && now.ms_since(at) < PARTNER_WAIT_MS
        }) {
            return true;
        }
        // No other voter could tell this member that it has already led in these terms (see
        // `terms`).
        if self.term() < self.config.term_floor {
            self.node.raft.become_follower(self.config.term_floor, raft::INVALID_ID);
        }
        // The member must not elect itself before its log is on disk.
        self.writes.are_pending()
    }

    /// Returns whether the only voter drops a message that would make it follow an older history. A
    /// leader also outbids the message's term.
    ///
    /// Whoever has got the vote from this member has applied more changes of the configuration. A
    /// leader with fewer has elected itself from an old disk.
    pub(crate) fn defends_history(&mut self, now: Nanos, envelope: &Envelope) -> bool {
        let deposes = match envelope.message.get_msg_type() {
            MessageType::MsgRequestPreVote | MessageType::MsgRequestPreVoteResponse => false,
            MessageType::MsgHeartbeat | MessageType::MsgAppend | MessageType::MsgSnapshot => {
                envelope.term >= self.term()
            }
            _ => envelope.term > self.term(),
        };
        let own = self.state.membership().reconfigurations();
        if !deposes || own == 0 || !self.is_sole_voter() {
            return false;
        }
        // The sender's next heartbeat or pre-vote brings its number.
        let info = self.peers.info(envelope.from).filter(|it| it.process == envelope.process);
        let Some(theirs) = info.map(|it| it.reconfigurations) else { return true };
        // The election must follow at once, or both members could win the same term.
        if theirs < own
            && !self.writes.are_pending()
            && self.skip_terms(now, envelope.term.saturating_add(1))
        {
            let _elected = self.node.campaign();
            self.drive(now);
        }
        theirs < own
    }

    /// Makes a learner whose leader is silent forget that leader, and look for the voters.
    ///
    /// raft-rs leaves both to elections, which a learner never starts. Without this, a learner
    /// would report a dead leader for ever, and could not advertise that it has a new address.
    pub(crate) fn look_for_leader(&mut self, now: Nanos) {
        let raft = &mut self.node.raft;
        if raft.promotable() || !raft.pass_election_timeout() {
            return;
        }
        raft.become_follower(raft.term, raft::INVALID_ID);
        for voter in self.configuration.voters.clone() {
            self.send_pre_vote(now, voter);
        }
    }

    /// Sends a pre-vote request without becoming a candidate. It binds neither side.
    fn send_pre_vote(&mut self, now: Nanos, to: MemberId) {
        let log = &self.node.raft.raft_log;
        let mut question = Message::default();
        question.set_msg_type(MessageType::MsgRequestPreVote);
        (question.from, question.to) = (self.config.id.0, to.0);
        (question.index, question.log_term) = (log.last_index(), log.last_term());
        question.term = self.term().saturating_add(1);
        self.send(now, question);
    }
}
