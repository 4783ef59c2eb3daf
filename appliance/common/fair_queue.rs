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

/// The time in microseconds that a listener may work in one iteration of the controller's event
/// loop before it must stop.
const TURN_US: u64 = 500;

/// The maximum number of sockets that one listener serves in one iteration of the controller's
/// event loop.
pub(crate) const TURN_STEPS_MAX: usize = 16;

/// The minimum CPU time that is deducted from a socket queue's time allowance for serving one
/// socket. This covers the overhead of the surrounding event loop iteration.
const STEP_COST_MIN_NS: u64 = 25_000;

/// The period for which an idle socket queue saves up its share of CPU time, so that occasional
/// work is not delayed.
const SAVINGS_MS: u64 = 500;

/// The longest time for which a CPU-limited socket queue is paused to make up for the time spent on
/// one socket. A longer pause would only result from the whole process being suspended during the
/// measurement.
const PAUSE_MS_MAX: u64 = 1_000;

/// The limit on the time and the number of sockets that one listener may use and serve in one
/// iteration of the controller's event loop.
#[derive(Debug, Default)]
pub(crate) struct Turn {
    started_at: Option<Nanos>,
    steps: usize,
}

impl Turn {
    /// Counts one step of socket work, and returns whether the budget of this event loop iteration
    /// still allows it.
    pub(crate) fn allows_step(&mut self, now: Nanos) -> bool {
        self.steps = self.steps.saturating_add(1);
        self.steps <= TURN_STEPS_MAX && now < self.started_at.get_or_insert(now).plus_us(TURN_US)
    }
}

/// A queue of ready sockets that wait for the controller thread, served in rotation by their source
/// `S`, such as a client address.
#[derive(Debug)]
pub(crate) struct FairQueue<S> {
    percent: u64,
    /// The time at which the socket queue's CPU time allowance, which accrues steadily, covers all
    /// work done so far. The next socket may be served from `SAVINGS_MS` before this time.
    paid_at: Nanos,
    /// The sources (such as client addresses) whose ready sockets wait to be served, in round-robin
    /// order. Each source has at least one socket.
    sources: VecDeque<(S, VecDeque<Token>)>,
    queued: BTreeSet<Token>,
}

impl<S: PartialEq> FairQueue<S> {
    /// Creates a queue of ready sockets that gets `percent` of the controller's time.
    pub(crate) const fn new(percent: u64) -> Self {
        Self { percent, paid_at: Nanos::ZERO, sources: VecDeque::new(), queued: BTreeSet::new() }
    }

    /// Queues a ready socket to be served by the controller thread, unless the socket is already
    /// queued.
    pub(crate) fn push(&mut self, source: S, token: Token) {
        if !self.queued.insert(token) {
            return;
        }
        match self.sources.iter_mut().find(|(known, _)| *known == source) {
            Some((_, tokens)) => tokens.push_back(token),
            None => self.sources.push_back((source, VecDeque::from([token]))),
        }
    }

    /// Returns whether a socket is queued for service.
    pub(crate) fn contains(&self, token: Token) -> bool {
        self.queued.contains(&token)
    }

    /// Removes the queued sockets for which `keep` returns false.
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

    /// Takes the next ready socket in round-robin order, unless the queue has used up its share of
    /// CPU time. The caller must [`charge`](Self::charge) the time that it spends on the socket.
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

    /// Deducts the work done between two times from the socket queue's share of CPU time.
    pub(crate) fn charge(&mut self, started_at: Nanos, ended: Nanos) {
        let cost_ns = ended.since(started_at).max(STEP_COST_MIN_NS);
        let paid_at =
            self.paid_at.max(started_at).plus_ns(cost_ns.saturating_mul(100) / self.percent);
        self.paid_at = paid_at.min(ended.plus_ms(SAVINGS_MS + PAUSE_MS_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Nanos = Nanos::from_secs(100);

    #[test]
    fn fair_socket_queue_serves_clients_equally_regardless_of_their_socket_count() {
        let mut queue = FairQueue::new(10);
        for (source, token) in [('a', 1), ('a', 2), ('a', 2), ('a', 3), ('b', 4), ('c', 5)] {
            queue.push(source, Token(token));
        }
        queue.retain(|token| token != Token(5));
        let order: Vec<_> = std::iter::from_fn(|| queue.pop(START)).map(|it| it.0).collect();
        assert_eq!((order, queue.due()), (vec![1, 4, 2, 3], None));
    }

    #[test]
    fn process_suspension_pauses_the_cpu_limited_client_queue_for_one_second_at_most() {
        let mut queue = FairQueue::new(10);
        let resumed = START.plus_secs(60);
        queue.charge(START, resumed);
        queue.push((), Token(1));
        assert_eq!(queue.pop(resumed), None);
        assert_eq!(queue.pop(resumed.plus_ms(PAUSE_MS_MAX)), Some(Token(1)));
    }
}
