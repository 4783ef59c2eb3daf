//! A moving average of the number of requests per second.

use crate::limits;
use holdfast_packet::Nanos;

/// The parts in which a request is counted, so that rounding does not erase single requests.
const PARTS: u64 = 1 << 16;

/// The rate of requests that were proposed to the Raft log.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Rate {
    /// The requests of about the last [`limits::RATE_WINDOW_MS`], in [`PARTS`].
    parts: u64,
    at: Nanos,
}

impl Rate {
    pub(crate) fn add(&mut self, now: Nanos, requests: u64) {
        let parts = self.parts_at(now).saturating_add(requests.saturating_mul(PARTS));
        *self = Self { parts, at: now };
    }

    fn parts_at(&self, now: Nanos) -> u64 {
        let window_us = limits::RATE_WINDOW_MS * 1_000;
        let left_us = window_us.saturating_sub(now.since(self.at) / 1_000);
        self.parts.saturating_mul(left_us) / window_us
    }

    pub(crate) fn per_s(&self, now: Nanos) -> u64 {
        self.parts_at(now).saturating_mul(1_000) / limits::RATE_WINDOW_MS / PARTS
    }
}
