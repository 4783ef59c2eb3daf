//! The review of a worker's flow tables after a change of the services.
//!
//! The fast path never asks to which service a known flow belongs. Instead, the worker goes through
//! its flow tables once after each change, a few sets in each poll.

use crate::state::flows::{FlowInfo, REVIEWED_SETS};
use crate::worker::{Context, Nodes};
use holdfast_packet::Port;

/// The progress of a worker's scan of its flow tables, which reassigns or removes flows after the
/// load-balanced services have changed.
#[derive(Debug, Default)]
pub(crate) struct FlowReview {
    /// The digest of the load balancer's service definitions against which the worker's latest scan
    /// of its flow tables checks the flows.
    digest: u64,
    /// The index of the flow table set (bucket) that is checked next against changed service
    /// definitions, or `None` if the scan is complete.
    next: Option<usize>,
}

impl FlowReview {
    /// Returns whether the worker is still scanning its flow tables after a change of the
    /// load-balanced services.
    pub(crate) const fn is_running(&self) -> bool {
        self.next.is_some()
    }

    /// Returns whether some flow table entries have not yet been checked against the service
    /// definitions with this digest.
    #[inline]
    pub(crate) const fn is_due(&self, digest: u64) -> bool {
        self.digest != digest || self.is_running()
    }
}

impl<P: Port> Nodes<P> {
    /// Checks the next few sets (buckets) of the IPv4 and IPv6 flow tables against changed service
    /// definitions. A flow that cannot continue on its target is removed, so that its next packet
    /// is load-balanced or rejected like that of a new flow.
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
