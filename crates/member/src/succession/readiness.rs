//! Counts the standbys that could take over immediately, and warns when there are none.
//!
//! ```text
//!   status messages --> healthy? --+
//!   log --------------> lag? ------+--> number of ready standbys (`holdfast cluster status`)
//!   connections -------------------+    none --> status problem; loss and recovery are logged
//!   round-trip times -> lease? ----+
//! ```
//!
//! Only the leader hears from all members, so only the leader knows the number. A standby that is
//! not ready still takes over if no other member does, but later and less well prepared (see the
//! election order in `replica`).

use crate::context::Context;
use crate::event::MemberEvent;
use crate::succession::Succession;
use holdfast_packet::{Nanos, Side};

/// The readiness of the standbys to take over.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Successors {
    /// The number of standbys that are ready to take over.
    pub(crate) ready: usize,
    /// The standbys that could not take over, each with the reason why it is not ready.
    pub(crate) missing: Vec<String>,
}

impl Successors {
    /// Returns whether there are standbys and none of them is ready.
    pub(crate) fn are_missing(&self) -> bool {
        self.ready == 0 && !self.missing.is_empty()
    }
}

impl Succession {
    /// Returns the readiness of the standbys, or `None` if this member is not the leader.
    pub(crate) fn successors(&self, cx: &Context, now: Nanos) -> Option<Successors> {
        if !cx.replica.is_leader() {
            return None;
        }
        let mut successors = Successors::default();
        for id in cx.replica.configuration().members() {
            if id == cx.config.id || cx.replica.is_witness(id) {
                continue;
            }
            // After a failover, this member no longer counts towards the lease.
            let too_far = || self.too_far_to_own(cx, now, id, Some(cx.config.id));
            match self.unfit_reason(cx, now, id).or_else(too_far) {
                None => successors.ready = successors.ready.saturating_add(1),
                Some(reason) => successors.missing.push(format!("member {id}: {reason}")),
            }
        }
        Some(successors)
    }

    /// Logs on the owner (active node) when no standby is ready to take over any more, and when one
    /// is ready again.
    pub(crate) fn review_readiness(&mut self, cx: &mut Context, now: Nanos) {
        if !cx.is_owner() {
            self.lacks_successor = false;
            return;
        }
        let Some(successors) = self.successors(cx, now) else { return };
        if self.lacks_successor == successors.are_missing() {
            return;
        }
        self.lacks_successor = successors.are_missing();
        let address = cx.config.address(Side::Outside);
        cx.out.event(if self.lacks_successor {
            MemberEvent::NoSuccessor { address, missing: successors.missing.join("; ") }
        } else {
            MemberEvent::SuccessorReady { address, ready: successors.ready }
        });
    }

    /// Returns the status problem to show if no standby is ready.
    pub(crate) fn readiness_problem(&self, cx: &Context, now: Nanos) -> Option<String> {
        let successors = self.successors(cx, now).filter(|_| cx.is_owner())?;
        let address = cx.config.address(Side::Outside);
        successors.are_missing().then(|| {
            format!(
                "no standby is ready to take over {address} ({})",
                successors.missing.join("; ")
            )
        })
    }
}
