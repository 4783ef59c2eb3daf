//! The operator's override after the loss of a quorum.
//!
//! The other members may have granted, sent and accepted ESP sequence numbers that the survivor's
//! log lacks, and that lag has no bound. Invariant 2 ("commit before use") therefore holds only
//! because no Child SA key is used again. The override itself deletes or retires the keys, so that
//! safety does not depend on what the next election concludes about the log.

use crate::{MemberId, State};

/// The treatment of the peers' sessions when a quorum is forced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionPolicy {
    /// Deletes every SA, so that each peer must log in again.
    Delete,
    /// Keeps the IKE SAs as after a restored disk, so that the owner can replace the Child SAs. This
    /// includes a session whose end the survivor has missed.
    Keep,
}

impl State {
    /// Makes `survivor` the only member from the entry at `index` on. All other member IDs are
    /// banned permanently, including those in `first`, the survivor's configured member list.
    ///
    /// The SAs are deleted regardless of `sessions` if the survivor cannot decrypt them, or if the
    /// feature level allows a release that does not know stale records.
    pub fn force_quorum(
        &mut self,
        index: u64,
        survivor: MemberId,
        first: &[MemberId],
        sessions: SessionPolicy,
    ) {
        if !self.advance_applied(index) {
            return;
        }

        let can_keep = !self.is_locked() && self.membership.rules().knows_stale_records();
        if sessions == SessionPolicy::Keep && can_keep {
            self.retire_all_keys();
        } else {
            self.drop_all_sas();
        }

        self.end_encryption();
        self.bgp.clear();
        self.membership.force(survivor, first);
    }
}
