//! Measures the round-trip times between members, and checks whether they allow an ownership lease.
//!
//! ```text
//!   status(sent) ----------->
//!                  <--------- echo(sent)      round trip = now - sent
//! ```
//!
//! A lease ends a fixed time after the heartbeat that earned it was sent. If replies take too long
//! ([`Timing::round_trip_ns_max`](holdfast_replica::Timing::round_trip_ns_max)), the lease has gaps
//! or never begins. A distant member goes unnoticed while a nearby member answers, but its replies
//! are needed when the nearby member fails. Each member therefore measures and reports its
//! round-trip time to every other member, including witnesses, so that the leader knows which
//! standbys could keep a lease without it.

use crate::context::Context;
use crate::limits;
use crate::succession::Succession;
use holdfast_cluster::MemberId;
use holdfast_packet::Nanos;
use std::collections::VecDeque;

/// The recent round-trip times to another cluster member.
#[derive(Debug, Clone, Default)]
pub(crate) struct RoundTrips {
    newest_ns: VecDeque<u64>,
    heard: Nanos,
}

impl RoundTrips {
    /// Records a round-trip time to another cluster member, from its reply to a message that was
    /// sent at `sent`.
    pub(crate) fn add(&mut self, now: Nanos, sent: Nanos) {
        if self.newest_ns.len() >= limits::ROUND_TRIPS_KEPT {
            self.newest_ns.pop_front();
        }
        self.newest_ns.push_back(now.since(sent));
        self.heard = now;
    }

    /// Returns the median of the recent round-trip times, which ignores brief delays at either end.
    /// Returns `None` if the member has not answered recently.
    pub(crate) fn usual_ns(&self, now: Nanos) -> Option<u64> {
        if now.ms_since(self.heard) > limits::STATUS_MESSAGE_STALE_MS {
            return None;
        }
        let mut sorted: Vec<u64> = self.newest_ns.iter().copied().collect();
        sorted.sort_unstable();
        sorted.get(sorted.len().saturating_sub(1) / 2).copied()
    }
}

impl Succession {
    /// Returns the network round-trip time between two cluster members, as measured by either.
    pub(crate) fn round_trip_between_ns(
        &self,
        cx: &Context,
        now: Nanos,
        one: MemberId,
        other: MemberId,
    ) -> Option<u64> {
        let own = cx.config.id;
        let measured = if one == own {
            self.others.round_trip_ns(now, other)
        } else if other == own {
            self.others.round_trip_ns(now, one)
        } else {
            None
        };
        measured.or_else(|| self.others.reported_round_trip_ns(now, one, other))
    }

    /// Returns the reason why network latency between members would keep `owner` from holding the
    /// ownership lease if the member `without` were gone. A member with no measured round-trip time
    /// counts as near, because latency is not the problem in that case.
    pub(crate) fn too_far_to_own(
        &self,
        cx: &Context,
        now: Nanos,
        owner: MemberId,
        without: Option<MemberId>,
    ) -> Option<String> {
        let configuration = cx.replica.configuration();
        let limit_ns = cx.config.timing.round_trip_ns_max();
        let far_ns = |id| {
            self.round_trip_between_ns(cx, now, owner, id)
                .filter(|ns| id != owner && *ns > limit_ns)
        };
        let helps = |id| (Some(id) != without && far_ns(id).is_none()).then_some(());
        if configuration.reached(helps).is_some() {
            return None;
        }
        let others = configuration.members().into_iter().filter(|id| Some(*id) != without);
        let (ns, id) = others.filter_map(|id| far_ns(id).map(|ns| (ns, id))).min()?;
        let (far, limit) = (milliseconds(ns), milliseconds(limit_ns));
        Some(format!(
            "its round-trip time to member {id} is {far}, and the ownership lease allows at most {limit}"
        ))
    }

    /// Returns advice for a member that gets no lease, if high latency is the cause.
    pub(crate) fn distance_advice(&self, cx: &Context, now: Nanos) -> Option<String> {
        let limit_ns = cx.config.timing.round_trip_ns_max();
        let voters = cx.replica.configuration().voters.iter().copied();
        let distance =
            |id| self.round_trip_between_ns(cx, now, cx.config.id, id).map(|ns| (ns, id));
        let (ns, id) = voters.filter_map(distance).filter(|(ns, _)| *ns > limit_ns).min()?;
        let (far, limit) = (milliseconds(ns), milliseconds(limit_ns));
        Some(format!(
            "the round-trip time to member {id} is {far}, and the ownership lease allows at most {limit}: {LATENCY_ADVICE}"
        ))
    }
}

/// The advice for members with too much latency between them.
pub(crate) const LATENCY_ADVICE: &str =
    "set a slower `timing` in [cluster] on every member, or reduce the latency between the members";

fn milliseconds(ns: u64) -> String {
    let us = ns / 1_000;
    format!("{}.{} ms", us / 1_000, us % 1_000 / 100)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip_time_between_members_ignores_outliers_and_expires() {
        let mut trips = RoundTrips::default();
        let at = Nanos::from_ms;
        assert_eq!(trips.usual_ns(at(0)), None);
        for (sent_ms, took_ms) in [(100, 2), (200, 90), (300, 3), (400, 2), (500, 3)] {
            trips.add(at(sent_ms + took_ms), at(sent_ms));
        }
        assert_eq!(trips.usual_ns(at(600)), Some(3_000_000));
        assert_eq!(trips.usual_ns(at(504 + limits::STATUS_MESSAGE_STALE_MS)), None);
        (0..20).for_each(|n| trips.add(at(2_040 + n), at(2_000 + n)));
        assert_eq!(trips.usual_ns(at(2_100)), Some(40_000_000), "only the newest samples count");
        assert_eq!(milliseconds(19_750_000), "19.7 ms");
    }
}
