//! The part of `holdfast status` that is about the replay marks.

use super::{Marks, Phase};
use crate::context::Context;
use crate::limits;
use holdfast_api::Problem;
use holdfast_marks::Bottleneck;
use holdfast_packet::Nanos;

impl Marks {
    /// Returns the time for which the owner's inbound packets wait for a majority.
    pub(crate) fn wait_us(&self, cx: &Context) -> Option<u64> {
        cx.is_owner().then(|| if self.is_only_voter() { 0 } else { self.wait_us })
    }

    /// Returns the longest recent wait, whenever [`Self::wait_us`] returns the average.
    pub(crate) fn longest_wait_us(&self, cx: &Context) -> Option<u64> {
        self.wait_us(cx).map(|_| if self.is_only_voter() { 0 } else { self.longest_wait_us })
    }

    pub(crate) fn problems(&self, cx: &Context, now: Nanos, add: &mut impl FnMut(Problem)) {
        let is_stalled = now.ms_since(self.progress_at) >= limits::MARKS_LOST_MS;
        match self.phase {
            Phase::Reading { .. } | Phase::Adopting => {
                add(Problem::marks_loading());
            }
            Phase::Leading(_) if is_stalled => {
                add(Problem::marks_stalled());
            }
            Phase::Idle | Phase::Leading(_) => {}
        }
        if cx.replica.leader().is_none() {
            return;
        }
        for member in cx.replica.unregistered_voters() {
            add(Problem::member_not_registered(member));
        }
    }

    /// Returns the notice of a lasting long wait, after a notice of its cause if that is known.
    pub(crate) fn notices(&self, cx: &Context, now: Nanos) -> Vec<Problem> {
        let is_lasting = |since| now.ms_since(since) >= limits::MARK_WAIT_LASTING_MS;
        let is_noticeable = self.slow_since.is_some_and(is_lasting)
            && !self.is_only_voter()
            && cx.config.connections().iter().any(|it| it.replay_sync);
        if !is_noticeable {
            return Vec::new();
        }

        let cause = self.bottleneck.map(|bottleneck| match bottleneck {
            Bottleneck::Cpu => Problem::marks_lack_cpu(),
            Bottleneck::Link => Problem::marks_lack_bandwidth(),
        });
        cause.into_iter().chain([Problem::marks_slow(self.wait_us.div_ceil(1_000))]).collect()
    }
}
