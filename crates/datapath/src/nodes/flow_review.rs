//! The review of a worker's flow tables after a change of the services.
//!
//! The fast path never asks to which service a known flow belongs. Instead, the worker goes through
//! its flow tables once after each change, a few sets in each poll.

use crate::state::flows::{FlowInfo, REVIEWED_SETS};
use crate::worker::{Context, Nodes};
use holdfast_packet::Port;

/// The progress of the review of the flow tables.
#[derive(Debug, Default)]
pub(crate) struct FlowReview {
    /// The digest of the services for which the last review began.
    digest: u64,
    /// The flow table set at which the review continues, unless it is complete.
    next: Option<usize>,
}

impl FlowReview {
    /// Returns whether a review has begun and is not complete.
    pub(crate) const fn is_running(&self) -> bool {
        self.next.is_some()
    }

    /// Returns whether some flows have not been reviewed for the services with this digest.
    #[inline]
    pub(crate) const fn is_due(&self, digest: u64) -> bool {
        self.digest != digest || self.is_running()
    }
}

impl<P: Port> Nodes<P> {
    /// Reviews the next sets of both flow tables. A flow that cannot continue on its host is
    /// removed, so that its next packet is balanced or rejected like that of a new flow.
    #[cold]
    pub(crate) fn review_flows(&mut self, context: &Context<'_>) {
        let Context { tables, now, .. } = *context;
        let digest = tables.services.map.digest();
        let from = self.flow_review.next.filter(|_| self.flow_review.digest == digest).unwrap_or(0);
        let target_of = |flow: &FlowInfo| {
            // The flows of a removed backend move with their next packet.
            let Some(before) = tables.backend(flow.target) else { return Some(flow.target) };
            let after = tables.continued(before, &flow.key)?;
            if after.id != before.id {
                after.count_in_service();
            }
            Some(after.id)
        };
        let has_more =
            self.v4.flows.review(from, now, target_of) | self.v6.flows.review(from, now, target_of);
        self.flow_review = FlowReview { digest, next: has_more.then_some(from + REVIEWED_SETS) };
    }
}
