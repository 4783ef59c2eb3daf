//! Scheduling of the work that other processes cause on the controller thread.
//!
//! The controller runs under `SCHED_FIFO`. It must return to its heartbeats within a fraction of a
//! tick, and it must not stay busy either, because Linux suspends real-time threads that use more
//! than 95 % of a second. A listener therefore does no work when a socket becomes ready. It puts
//! the socket into a [`FairQueue`] and serves the queue in small steps:
//!
//! * [`Turn`] limits the steps in one turn of the controller;
//! * [`FairQueue`] limits the share of the controller's time, and serves its sources in rotation,
//!   so that a source gains nothing by opening more connections.

use holdfast_packet::Nanos;
use mio::Token;
use std::collections::{BTreeSet, VecDeque};

/// A listener starts no further step after it has worked this long in one turn.
const TURN_US: u64 = 500;

/// The most steps of one listener in one turn.
pub(crate) const TURN_STEPS_MAX: usize = 16;

/// The minimum charge for a step. It covers the overhead of the controller's turn around the step.
const STEP_COST_MIN_NS: u64 = 25_000;

/// An idle queue saves up its share of this much time, so that occasional work is not delayed.
const SAVINGS_MS: u64 = 500;

/// The longest pause after a step. A step only seems to cost more when the whole process was
/// suspended during it.
const PAUSE_MS_MAX: u64 = 1_000;

/// The work of one listener in one turn of the controller.
#[derive(Debug, Default)]
pub(crate) struct Turn {
    began: Option<Nanos>,
    steps: usize,
}

impl Turn {
    /// Counts a step and returns whether it may begin.
    pub(crate) fn allows_step(&mut self, now: Nanos) -> bool {
        self.steps = self.steps.saturating_add(1);
        self.steps <= TURN_STEPS_MAX && now < self.began.get_or_insert(now).plus_us(TURN_US)
    }
}

/// Sockets that wait for the controller, grouped by their source `S`.
#[derive(Debug)]
pub(crate) struct FairQueue<S> {
    percent: u64,
    /// The time at which this queue's share of CPU time covers all steps so far.
    paid_at: Nanos,
    /// The sources in the order of their turns. Each has at least one socket.
    sources: VecDeque<(S, VecDeque<Token>)>,
    queued: BTreeSet<Token>,
}

impl<S: PartialEq> FairQueue<S> {
    /// Creates a queue that gets `percent` of the controller's time.
    pub(crate) const fn new(percent: u64) -> Self {
        Self { percent, paid_at: Nanos::ZERO, sources: VecDeque::new(), queued: BTreeSet::new() }
    }

    /// Adds a socket, unless it is waiting already.
    pub(crate) fn push(&mut self, source: S, token: Token) {
        if !self.queued.insert(token) {
            return;
        }
        match self.sources.iter_mut().find(|(known, _)| *known == source) {
            Some((_, tokens)) => tokens.push_back(token),
            None => self.sources.push_back((source, VecDeque::from([token]))),
        }
    }

    /// Returns whether a socket is waiting.
    pub(crate) fn contains(&self, token: Token) -> bool {
        self.queued.contains(&token)
    }

    /// Removes the sockets for which `keep` returns false.
    pub(crate) fn retain(&mut self, keep: impl Fn(Token) -> bool) {
        self.queued.retain(|token| keep(*token));
        self.sources.retain_mut(|(_, tokens)| {
            tokens.retain(|token| keep(*token));
            !tokens.is_empty()
        });
    }

    /// Returns the time from which [`Self::pop`] yields a socket, or `None` if no socket is
    /// waiting.
    pub(crate) fn due(&self) -> Option<Nanos> {
        (!self.sources.is_empty()).then(|| self.paid_at.minus_ms(SAVINGS_MS))
    }

    /// Takes the next socket, if the share allows another step. The caller must
    /// [`charge`](Self::charge) that step.
    pub(crate) fn pop(&mut self, now: Nanos) -> Option<Token> {
        if self.due()? > now {
            return None;
        }
        let (source, mut tokens) = self.sources.pop_front()?;
        let token = tokens.pop_front()?;
        if !tokens.is_empty() {
            self.sources.push_back((source, tokens));
        }
        self.queued.remove(&token);
        Some(token)
    }

    /// Charges the work between two times to the share.
    pub(crate) fn charge(&mut self, began: Nanos, ended: Nanos) {
        let cost_ns = ended.since(began).max(STEP_COST_MIN_NS);
        let paid_at = self.paid_at.max(began).plus_ns(cost_ns.saturating_mul(100) / self.percent);
        self.paid_at = paid_at.min(ended.plus_ms(SAVINGS_MS + PAUSE_MS_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Nanos = Nanos::from_secs(100);

    #[test]
    fn a_source_gains_nothing_by_opening_more_sockets() {
        let mut queue = FairQueue::new(10);
        for (source, token) in [('a', 1), ('a', 2), ('a', 2), ('a', 3), ('b', 4), ('c', 5)] {
            queue.push(source, Token(token));
        }
        queue.retain(|token| token != Token(5));
        let order: Vec<_> = std::iter::from_fn(|| queue.pop(START)).map(|it| it.0).collect();
        assert_eq!((order, queue.due()), (vec![1, 4, 2, 3], None));
    }

    #[test]
    fn a_suspended_process_pauses_the_queue_for_one_second_at_most() {
        let mut queue = FairQueue::new(10);
        let resumed = START.plus_secs(60);
        queue.charge(START, resumed);
        queue.push((), Token(1));
        assert_eq!(queue.pop(resumed), None);
        assert_eq!(queue.pop(resumed.plus_ms(PAUSE_MS_MAX)), Some(Token(1)));
    }
}
