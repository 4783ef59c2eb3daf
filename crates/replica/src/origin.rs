//! Keeps a member from giving up its data for another cluster with the same members.
//!
//! If a majority loses its data directories, those members create a new cluster. They have the same
//! IDs and certificates as before, and a higher term, so Raft would overwrite the last copy of the
//! data. Each cluster therefore records the term of its creation, and Raft messages carry that term.
//! First terms come from the clock (see `terms`), so the later cluster has the higher one.
//!
//! ```text
//!   a message from another cluster ------------------------> refused
//!     from a later cluster's leader, while ours has none --> this member also halts
//!   a leader that is still creating its cluster
//!     contradicts the committed log (`divergence`) --------> this member halts
//! ```
//!
//! Only a new cluster records the term. If an upgrade did so too, disks that were restored from before
//! the upgrade would form another cluster.

use crate::envelope::{Envelope, MessageError};
use crate::{Replica, ReplicaError};
use holdfast_cluster::MemberCommand;
use raft::eraftpb::MessageType;

/// The creation of the cluster to which the sender of a Raft message belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The sender is a follower that has not applied the creation.
    Unknown,
    /// The sender leads, and has not applied the creation.
    Pending,
    /// The cluster was created in this term, which is 0 if an earlier release created it.
    Term(u64),
}

impl Origin {
    pub(crate) const fn to_wire(self) -> Option<u64> {
        match self {
            Self::Unknown => None,
            Self::Pending => Some(u64::MAX),
            Self::Term(term) => Some(term),
        }
    }

    pub(crate) const fn from_wire(field: Option<u64>) -> Self {
        match field {
            None => Self::Unknown,
            Some(u64::MAX) => Self::Pending,
            Some(term) => Self::Term(term),
        }
    }
}

impl Replica {
    /// Returns the origin that this member states in its messages.
    pub(crate) fn origin(&self) -> Origin {
        match self.state.membership().creation_term() {
            Some(term) => Origin::Term(term),
            None if self.is_leader() => Origin::Pending,
            None => Origin::Unknown,
        }
    }

    /// Returns the command with which this leader records the creation of its cluster.
    pub(crate) fn creation(&self) -> MemberCommand {
        MemberCommand::Create { term: self.term(), members: self.first_records() }
    }

    /// Refuses a message from another cluster, and halts if that cluster has replaced this member's.
    pub(crate) fn check_origin(&mut self, envelope: &Envelope) -> Result<(), MessageError> {
        let (Origin::Term(own), Origin::Term(theirs)) = (self.origin(), envelope.origin) else {
            return Ok(());
        };
        if own == theirs {
            return Ok(());
        }

        // Neither an old disk nor an empty minority may stop a cluster that works.
        let is_from_leader = envelope.message.get_msg_type() == MessageType::MsgHeartbeat;
        if theirs > own && is_from_leader && self.leader().is_none() {
            self.halt(ReplicaError::EmptyLeader(envelope.from));
        } else if theirs < own && self.has_had_no_other_member() {
            self.halt(ReplicaError::SecondCluster { other: envelope.from });
        }
        Err(MessageError::OtherCluster(envelope.from))
    }

    /// Returns whether a leader with this origin has not applied the creation of this member's cluster.
    pub(crate) fn is_creation_unknown_to(&self, leader: Origin) -> bool {
        matches!((self.origin(), leader), (Origin::Term(_), Origin::Pending))
    }
}
