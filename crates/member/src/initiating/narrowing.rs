//! The subnet pairs that the peer has narrowed in its answer to our request (RFC 7296 section 2.9).
//!
//! A Child SA for a part of a pair does not show that the peer lacks the rest, because the peer may
//! have requested only what it needed. The pair counts as missing until the peer has answered a
//! request for all of it.

use super::connection::slow_backoff_ms;
use holdfast_ike::{ConnectionState, IkeSpi, SubnetPair};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet};

/// The peer's answers for one pair.
#[derive(Debug, Clone, Default)]
struct Answers {
    count: u32,
    /// The time from which traffic causes another request, or `None` if one is wanted now.
    trusted_until: Option<Nanos>,
}

/// The narrowed pairs of one connection. There are no more than IKE reports as partial.
#[derive(Debug, Clone, Default)]
pub(super) struct Narrowing {
    answers: BTreeMap<SubnetPair, Answers>,
    ike: Option<IkeSpi>,
    parts: usize,
}

impl Narrowing {
    /// Forgets the answers that were given on another IKE SA, or before a Child SA was lost.
    pub(super) fn observe(&mut self, seen: &ConnectionState) {
        if self.ike != seen.ike || seen.parts < self.parts {
            self.answers.clear();
        }
        (self.ike, self.parts) = (seen.ike, seen.parts);
        let partial = BTreeSet::from_iter(&seen.partial);
        self.answers.retain(|pair, _| partial.contains(pair));
    }

    /// Records that the peer has answered a request for all of `pair` without granting all of it.
    pub(super) fn accept(&mut self, now: Nanos, pair: SubnetPair, seed: u64) {
        let answers = self.answers.entry(pair).or_default();
        answers.trusted_until = Some(now.plus_ms(slow_backoff_ms(answers.count, seed, now)));
        answers.count = answers.count.saturating_add(1);
    }

    pub(super) fn is_accepted(&self, pair: &SubnetPair) -> bool {
        self.answers.get(pair).is_some_and(|it| it.trusted_until.is_some())
    }

    /// Makes the pairs whose backoff is over at `now` count as missing again.
    pub(super) fn doubt(&mut self, now: Nanos) {
        for answers in self.answers.values_mut() {
            answers.trusted_until.take_if(|until| *until <= now);
        }
    }
}
