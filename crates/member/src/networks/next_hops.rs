//! Finds the next hops that peers use, so that only those are resolved.

use super::Networks;
use super::neighbours::Interest;
use crate::context::Context;
use crate::limits;
use holdfast_cluster::ChildRecord;
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// A pass over all Child SAs. It stays due until its last batch.
#[derive(Debug)]
pub(super) struct NextHopReview {
    due: Nanos,
    after: Option<Spi>,
    hops: BTreeSet<IpAddr>,
}

impl NextHopReview {
    pub(super) const fn at(due: Nanos) -> Self {
        Self { due, after: None, hops: BTreeSet::new() }
    }

    /// Keeps the next hop of a new or moved SA, which the pass may have left behind.
    pub(super) fn keep(&mut self, hop: IpAddr) {
        self.hops.extend(self.after.and(Some(hop)));
    }

    fn visit(&mut self, cx: &Context, child: &ChildRecord) {
        self.after = Some(child.parameters.inbound_spi);
        self.hops.extend(cx.config.next_hop(child.parameters.local, child.parameters.remote));
    }
}

impl Networks {
    pub(crate) const fn next_hops_due(&self) -> Nanos {
        self.next_hop_review.due
    }

    /// Looks at the next batch of Child SAs.
    pub(crate) fn review_next_hops(&mut self, cx: &mut Context, now: Nanos) {
        if cx.config.is_witness() {
            return self.finish_next_hops(cx, now);
        }
        for child in cx.replica.state().children_after(self.next_hop_review.after) {
            if cx.budget.is_spent() {
                return;
            }
            cx.budget.spend(1);
            self.next_hop_review.visit(cx, child);
        }
        self.finish_next_hops(cx, now);
    }

    /// Looks at all remaining Child SAs, and stops resolving the next hops that no peer uses.
    pub(crate) fn finish_next_hops(&mut self, cx: &Context, now: Nanos) {
        let next = NextHopReview::at(now.plus_ms(limits::NEXT_HOP_REVIEW_MS));
        let mut review = std::mem::replace(&mut self.next_hop_review, next);
        let Some(addresses) = cx.config.addresses() else { return };
        cx.replica.state().children_after(review.after).for_each(|child| review.visit(cx, child));
        review.hops.extend(addresses.gateways());
        self.outside.keep(Interest::NextHop, &review.hops);
        for hop in review.hops {
            self.outside.want(now, hop, Interest::NextHop);
        }
        let mut hosts = self.inside.answering(Interest::NextHop);
        hosts.extend(&self.inside_routers);
        self.inside.keep(Interest::NextHop, &hosts);
    }
}
