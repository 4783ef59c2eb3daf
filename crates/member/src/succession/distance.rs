//! How far members are from each other, and whether a lease could be kept over that distance.
//!
//! ```text
//!   bulletin(sent) --------->
//!                  <--------- echo(sent)      round trip = now - sent
//! ```
//!
//! A lease ends a fixed time after the heartbeat that earned it left, so it has gaps, or never begins,
//! where answers take too long ([`Timing::round_trip_ns_max`](holdfast_replica::Timing::round_trip_ns_max)).
//! As long as a near member answers nobody notices a far one: its answers are needed when the near one
//! dies. So each member measures the way to every other one, witnesses too, and tells the result: who
//! leads knows then which of the others could keep a lease without it.

use crate::limits;
use crate::member::Member;
use holdfast_cluster::MemberId;
use holdfast_packet::Nanos;
use std::collections::VecDeque;

/// The round trips to one member.
#[derive(Debug, Clone, Default)]
pub(crate) struct RoundTrips {
    newest_ns: VecDeque<u64>,
    heard: Nanos,
}

impl RoundTrips {
    /// What was sent at `sent` is answered.
    pub(crate) fn add(&mut self, now: Nanos, sent: Nanos) {
        if self.newest_ns.len() >= limits::ROUND_TRIPS_KEPT {
            self.newest_ns.pop_front();
        }
        self.newest_ns.push_back(now.since(sent));
        self.heard = now;
    }

    /// The middle one of the newest, so that a moment in which one end was busy counts for nothing;
    /// `None` when the member has not answered lately.
    pub(crate) fn usual_ns(&self, now: Nanos) -> Option<u64> {
        if now.ms_since(self.heard) > limits::BULLETIN_STALE_MS {
            return None;
        }
        let mut sorted: Vec<u64> = self.newest_ns.iter().copied().collect();
        sorted.sort_unstable();
        sorted.get(sorted.len().saturating_sub(1) / 2).copied()
    }
}

impl Member {
    /// The round trip between two members, as one of them measured it.
    pub(crate) fn apart_ns(&self, now: Nanos, one: MemberId, other: MemberId) -> Option<u64> {
        let own = self.config.id;
        let measured = if one == own {
            self.succession.fellows.round_trip_ns(now, other)
        } else if other == own {
            self.succession.fellows.round_trip_ns(now, one)
        } else {
            None
        };
        measured.or_else(|| self.succession.fellows.told_round_trip_ns(now, one, other))
    }

    /// Why `owner` could not keep a lease, `without` one of the others: too many are too far from it.
    /// Who is not heard counts as near, for distance is not what is in the way there.
    pub(crate) fn too_far_to_own(
        &self,
        now: Nanos,
        owner: MemberId,
        without: Option<MemberId>,
    ) -> Option<String> {
        let configuration = self.replica.configuration();
        let limit_ns = self.config.timing.round_trip_ns_max();
        let far_ns = |id| self.apart_ns(now, owner, id).filter(|ns| id != owner && *ns > limit_ns);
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

    /// What to do where this member gets no lease, when the distance to the others is the cause.
    pub(crate) fn distance_advice(&self, now: Nanos) -> Option<String> {
        let limit_ns = self.config.timing.round_trip_ns_max();
        let voters = self.replica.configuration().voters.iter().copied();
        let distance = |id| self.apart_ns(now, self.config.id, id).map(|ns| (ns, id));
        let (ns, id) = voters.filter_map(distance).filter(|(ns, _)| *ns > limit_ns).min()?;
        let (far, limit) = (milliseconds(ns), milliseconds(limit_ns));
        Some(format!(
            "the round-trip time to member {id} is {far}, and the ownership lease allows at most {limit}: {NEARER}"
        ))
    }
}

/// What to do about members that are too far from each other.
pub(crate) const NEARER: &str =
    "set a slower `timing` in [cluster] on every member, or reduce the latency between the members";

fn milliseconds(ns: u64) -> String {
    let us = ns / 1_000;
    format!("{}.{} ms", us / 1_000, us % 1_000 / 100)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_moment_is_no_distance_and_old_news_none_at_all() {
        let mut trips = RoundTrips::default();
        let at = Nanos::from_ms;
        assert_eq!(trips.usual_ns(at(0)), None);
        for (sent_ms, took_ms) in [(100, 2), (200, 90), (300, 3), (400, 2), (500, 3)] {
            trips.add(at(sent_ms + took_ms), at(sent_ms));
        }
        assert_eq!(trips.usual_ns(at(600)), Some(3_000_000));
        assert_eq!(trips.usual_ns(at(504 + limits::BULLETIN_STALE_MS)), None);
        (0..20).for_each(|n| trips.add(at(2_040 + n), at(2_000 + n)));
        assert_eq!(trips.usual_ns(at(2_100)), Some(40_000_000), "the newest count");
        assert_eq!(milliseconds(19_750_000), "19.7 ms");
    }
}
