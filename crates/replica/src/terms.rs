//! Prevents a member from taking part in a term twice, even if its disk was restored from a backup.
//!
//! A term has at most one leader because each member votes once per term and stores its vote. A
//! restored data directory has lost that vote, so the member could vote for another candidate, or
//! campaign itself, in a term that already had a leader. Two leaders of one term would write
//! different entries at the same indices, and Raft could not tell them apart. A process that is not
//! yet registered in the log (see `continuity`) therefore avoids all terms that may have been used
//! before it started:
//!
//! ```text
//!   terms     17 18 19          1765432100                   1765432101
//!             had leaders       Unix time in seconds         first term in which
//!                               when the process started     this process takes part
//! ```
//!
//! Terms start at the Unix time in seconds ([`Replica::skip_terms`]) and increase with each
//! election. Elections are more than a second apart, so no term that was ever used exceeds the
//! clock. The responses to a pre-vote tell the candidate the first term in which each member can
//! vote. The candidate campaigns in that term directly, so the election takes no longer. A
//! leadership transfer involves the current term and the next one; a member that may have forgotten
//! them does not take part.

use crate::Replica;
use crate::envelope::Envelope;

use crate::store::LogStore;
use holdfast_cluster::{Mutation, mutated};
use raft::eraftpb::{Message, MessageType};
use raft::{CAMPAIGN_ELECTION, CAMPAIGN_TRANSFER, Raft, StateRole};

/// The terms that a candidate must skip to get the votes of restarted members.
#[derive(Default)]
pub(crate) struct ForgottenTerms {
    /// The highest term in which any member that answered the pre-vote refuses to vote.
    others_forgot_until: u64,
}

impl ForgottenTerms {
    /// Notes the terms in which the sender of a message does not vote.
    pub(crate) fn learn(&mut self, envelope: &Envelope) {
        self.others_forgot_until = self.others_forgot_until.max(envelope.forgotten_until);
    }

    /// Raises the term of a Raft candidate that is about to request votes above all terms in which
    /// a restarted member may have cast a vote that it no longer remembers.
    pub(crate) fn campaign_in_unused_term(&mut self, raft: &mut Raft<LogStore>, own_until: u64) {
        if matches!(raft.state, StateRole::Follower | StateRole::Leader) {
            // The other members may be registered by the next election.
            self.others_forgot_until = 0;
        }
        let last = own_until.max(self.others_forgot_until);
        let asks = |message: &Message| message.get_msg_type() == MessageType::MsgRequestVote;
        let is_election = |message: &Message| asks(message) && message.context != CAMPAIGN_TRANSFER;
        if raft.state == StateRole::Candidate
            && raft.term <= last
            && raft.msgs.iter().any(is_election)
        {
            raft.msgs.retain(|message| !asks(message));
            raft.term = last;
            raft.campaign(CAMPAIGN_ELECTION);
        }
    }
}

impl Replica {
    /// Returns the last Raft term in which this member may have voted before it restarted without
    /// remembering it (its disk may be a restored backup), or 0 if there is none.
    pub(crate) fn forgotten_until(&self) -> u64 {
        if self.is_registered() || mutated(Mutation::TermUsedAgain) {
            0
        } else {
            self.config.term_floor
        }
    }

    /// Returns whether a request to vote or to start an election is for a Raft term in which this
    /// member may already have voted before its disk was restored from a backup.
    pub(crate) fn may_have_forgotten(&self, message: &Message) -> bool {
        let forgotten_until = self.forgotten_until();
        match message.get_msg_type() {
            MessageType::MsgRequestVote => message.term <= forgotten_until,
            // The receiver would campaign in the next term.
            MessageType::MsgTimeoutNow => message.term < forgotten_until,
            _ => false,
        }
    }
}
