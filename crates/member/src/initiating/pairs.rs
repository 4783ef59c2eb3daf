//! The subnet pairs that a connection with an IKE SA lacks, and when to request each of them.
//!
//! Each pair has its own backoff, so a pair that the peer always refuses does not delay another.
//! The backoff ends only when the pair has had a Child SA for some time, so a peer that deletes
//! every Child SA is not asked in a loop.
//!
//! A request that the peer ignores, or answers with a duplicate Child SA, disturbs the Child SAs
//! that work. While there are any, such a request is followed by a much longer pause.

use super::connection::{backoff_ms, slow_backoff_ms};
use super::narrowing::Narrowing;
use crate::limits;
use holdfast_ike::{ConnectionState, Refusal, SubnetPair};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet};

/// The number of requests for a pair after which the answer TEMPORARY_FAILURE counts as final.
const TEMPORARY_FAILURES_MAX: u32 = 4;

/// The reason why a subnet pair that the gateway requested has no Child SA.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerAnswer {
    /// The peer refused the Child SA or the IKE SA, or did not answer.
    Refused(Refusal),
    /// The peer accepted the Child SA, which was closed soon afterwards.
    Closed,
}

impl PeerAnswer {
    /// Returns the reason in one word, as used in API responses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Refused(reason) => reason.name(),
            Self::Closed => "child_sa_closed",
        }
    }
}

/// The requests for one subnet pair that is missing, or was until recently.
#[derive(Debug, Clone, Default)]
struct Requests {
    count: u32,
    next: Nanos,
    answer: Option<PeerAnswer>,
    carried_since: Option<Nanos>,
    /// The number of requests that disturbed the working Child SAs, and the end of the long pause
    /// after the last one.
    disturbances: u32,
    paused_until: Nanos,
    /// Whether an IKE SA was lost during a request. The first time, the peer may have restarted.
    has_lost_ike_sa: bool,
}

impl Requests {
    fn pause(&mut self, now: Nanos, seed: u64) {
        self.paused_until = now.plus_ms(slow_backoff_ms(self.disturbances, seed, now));
        self.disturbances = self.disturbances.saturating_add(1);
    }

    /// Returns the end of the long pause, which only protects Child SAs that exist.
    const fn pause_end(&self, has_child: bool) -> Nanos {
        if has_child { self.paused_until } else { Nanos::ZERO }
    }

    fn is_postponed_by_peer(&self) -> bool {
        self.answer == Some(PeerAnswer::Refused(Refusal::TemporaryFailure))
            && self.count < TEMPORARY_FAILURES_MAX
    }
}

/// The subnet pairs that a connection lacks. This is not replicated: a new owner compares the
/// configuration with the Child SAs again.
#[derive(Debug, Clone, Default)]
pub(super) struct MissingPairs {
    missing: Vec<SubnetPair>,
    requests: BTreeMap<SubnetPair, Requests>,
    narrowing: Narrowing,
    has_child: bool,
    /// Whether the Child SA is the peer's answer to our IKE_AUTH, and has not been observed yet.
    is_first_answer: bool,
    /// The pairs of the latest round of requests.
    asked: BTreeSet<SubnetPair>,
    /// The start of the round of requests that is in progress.
    round_since: Option<Nanos>,
    /// The peer's latest final refusal in that round.
    round_refusal: Option<Refusal>,
    /// The time until which the peer may create the missing Child SAs itself. Requests from both
    /// sides would make duplicates.
    quiet_until: Nanos,
    /// Whether the next round ignores the backoff.
    is_urgent: bool,
    /// Whether pairs were still missing after the last round.
    has_failed: bool,
}

/// The result of a round of requests for Child SAs.
#[derive(Debug, Clone, Copy)]
pub(super) struct RoundEnd {
    /// The peer's last final refusal, if there was one.
    pub(super) refusal: Option<Refusal>,
}

impl MissingPairs {
    /// Forgets the backoff after a configuration change, which may have fixed the failures.
    pub(super) fn reconfigured(&self) -> Self {
        Self { requests: BTreeMap::new(), quiet_until: Nanos::ZERO, ..self.clone() }
    }

    /// Compares the pairs with the connection's current Child SAs. Returns the result of a round of
    /// requests that has just ended.
    pub(super) fn observe(
        &mut self,
        now: Nanos,
        seen: &ConnectionState,
        seed: u64,
    ) -> Option<RoundEnd> {
        let ended = self.round_since.take_if(|_| !seen.is_requesting);
        let is_first_answer = std::mem::take(&mut self.is_first_answer);
        self.narrowing.observe(seen);
        let mut missing = seen.missing.clone();
        for pair in &seen.partial {
            let is_postponed = self.requests.get(pair).is_some_and(Requests::is_postponed_by_peer);
            if is_first_answer || ended.is_some() && self.asked.contains(pair) && !is_postponed {
                self.narrowing.accept(now, *pair, seed);
            } else if !self.narrowing.is_accepted(pair) {
                missing.push(*pair);
            }
        }
        if self.missing != missing && self.round_since.or(ended).is_none() {
            self.quiet_until = now.plus_ms(backoff_ms(0, seed, now));
        }
        (self.missing, self.has_child) = (missing, seen.has_child);
        let mut is_paused = false;
        let mut earlier = std::mem::take(&mut self.requests);
        for pair in &self.missing {
            let mut requests = earlier.remove(pair).unwrap_or_default();
            let was_carried = requests.carried_since.take().is_some();
            if requests.count > 0 && (was_carried || ended.is_some()) {
                requests.answer.get_or_insert(PeerAnswer::Closed);
            }
            is_paused |= now < requests.pause_end(seen.has_child);
            self.requests.insert(*pair, requests);
        }
        self.requests.extend(earlier.into_iter().filter_map(|(pair, requests)| {
            let since = requests.carried_since.unwrap_or(now);
            let carried = Requests { carried_since: Some(since), answer: None, ..requests };
            (now.ms_since(since) < limits::CONNECTION_STABLE_MS).then_some((pair, carried))
        }));
        self.has_failed =
            !self.missing.is_empty() && (self.has_failed || ended.is_some() || is_paused);
        self.is_urgent &= !self.missing.is_empty();
        ended.map(|_| RoundEnd { refusal: self.round_refusal.take() })
    }

    /// Notes that the connection has no IKE SA. Returns whether that ended a round of requests.
    pub(super) fn lose_ike_sa(&mut self, now: Nanos, seed: u64) -> bool {
        let was_disturbed = self.round_since.is_some() && self.has_child;
        for pair in self.missing.drain(..).filter(|it| was_disturbed && self.asked.contains(it)) {
            let requests = self.requests.entry(pair).or_default();
            if std::mem::replace(&mut requests.has_lost_ike_sa, true) {
                requests.answer = Some(PeerAnswer::Refused(Refusal::PeerUnresponsive));
                requests.pause(now, seed);
            }
        }
        self.is_first_answer = false;
        (self.has_failed, self.round_refusal) = (false, None);
        self.round_since.take().is_some()
    }

    /// Begins a round of requests, and returns the pairs that are due. There is no round if none is.
    pub(super) fn begin_round(&mut self, now: Nanos, seed: u64) -> Vec<SubnetPair> {
        let is_urgent = std::mem::take(&mut self.is_urgent);
        if !is_urgent && now < self.quiet_until {
            return Vec::new();
        }
        let mut due = Vec::new();
        for pair in &self.missing {
            let requests = self.requests.entry(*pair).or_default();
            if (is_urgent || requests.next <= now) && requests.pause_end(self.has_child) <= now {
                requests.next = now.plus_ms(backoff_ms(requests.count, seed, now));
                requests.count = requests.count.saturating_add(1);
                due.push(*pair);
            }
        }
        if !due.is_empty() {
            self.asked = due.iter().copied().collect();
            (self.round_since, self.round_refusal) = (Some(now), None);
        }
        due
    }

    /// Makes all pairs that are not carried whole due at once, in a round of their own.
    pub(super) fn hurry(&mut self) {
        (self.is_urgent, self.round_since) = (true, None);
        self.requests.values_mut().for_each(|it| it.paused_until = Nanos::ZERO);
        self.narrowing.doubt(Nanos::MAX);
    }

    /// Makes the missing pairs due at once on an IKE SA that the gateway has just initiated, except
    /// those whose unanswered requests may be the reason why a new IKE SA was needed.
    pub(super) fn begin_ike_sa(&mut self) {
        (self.is_urgent, self.round_since, self.is_first_answer) = (true, None, true);
        let unanswered = Some(PeerAnswer::Refused(Refusal::PeerUnresponsive));
        for requests in self.requests.values_mut().filter(|it| it.answer != unanswered) {
            requests.paused_until = Nanos::ZERO;
        }
    }

    /// Notes traffic that no Child SA carries, which may belong to a pair that the peer narrowed.
    pub(super) fn note_traffic(&mut self, now: Nanos) {
        self.narrowing.doubt(now);
    }

    /// Records that the peer refused `pairs`, with a duplicate Child SA if `is_redundant` is set.
    /// Returns whether that is news for any of them.
    pub(super) fn refused(
        &mut self,
        now: Nanos,
        pairs: impl Iterator<Item = SubnetPair>,
        reason: Refusal,
        is_redundant: bool,
        seed: u64,
    ) -> bool {
        let (answer, mut is_news) = (Some(PeerAnswer::Refused(reason)), false);
        for pair in pairs.take(limits::REFUSED_PAIRS_MAX) {
            let requests = self.requests.entry(pair).or_default();
            is_news |= std::mem::replace(&mut requests.answer, answer) != answer;
            if !requests.is_postponed_by_peer() {
                self.round_refusal = Some(reason);
            }
            if is_redundant || reason == Refusal::PeerUnresponsive {
                requests.pause(now, seed);
            }
        }
        is_news
    }

    /// Returns the time at which the next missing pair is due.
    pub(super) fn next(&self) -> Option<Nanos> {
        let all = self.missing.iter().filter_map(|pair| self.requests.get(pair));
        let next = all.map(|it| it.next.max(it.pause_end(self.has_child))).min();
        next.map(|next| next.max(self.quiet_until))
    }

    /// Returns the start of the round of requests that is in progress, if there is one.
    pub(super) const fn round_since(&self) -> Option<Nanos> {
        self.round_since
    }

    /// Returns whether pairs are missing although they were requested.
    pub(super) const fn has_failed(&self) -> bool {
        self.has_failed
    }

    pub(super) fn missing(&self) -> &[SubnetPair] {
        &self.missing
    }

    /// Returns the peer's answer to the last request for a pair.
    pub(super) fn answer(&self, pair: &SubnetPair) -> Option<PeerAnswer> {
        self.requests.get(pair)?.answer
    }

    /// Returns the reason for which the peer last refused a pair that has had no Child SA since.
    pub(super) fn refusal(&self) -> Option<Refusal> {
        self.requests.values().find_map(|requests| match requests.answer? {
            PeerAnswer::Refused(reason) => Some(reason),
            PeerAnswer::Closed => None,
        })
    }
}
