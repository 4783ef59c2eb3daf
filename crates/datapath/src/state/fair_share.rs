//! A rate limit that is shared fairly among sources, and that limits a source only under pressure.
//!
//! Each admitted frame takes one of `burst` places. Places are freed in order, at the configured
//! rate, and only once the controller has taken the frame. The fewer places are free, the fewer a
//! source may hold. A flood therefore always leaves some places free, and a source that holds none
//! gets one of them. The more places a source holds, the more slowly they are freed, so one
//! flooding host causes much less work than the whole class may.
//!
//! The places of a source are counted at several levels, such as network, address and port, and the
//! counts are averaged. A flood that varies its port or the host part of its address is still
//! limited at the wider levels, and a neighbour of the flooding host shares only some of its
//! counts. The counters are a fixed table indexed by a keyed hash, so an attacker can neither
//! exhaust them nor aim at the counters of a victim.

use holdfast_packet::{Nanos, siphash_2_4};
use std::collections::VecDeque;

/// The number of levels of aggregation, such as network, address and port, at which a sender's
/// frames are counted.
const LEVELS: usize = 4;
/// The size of the hash table of per-sender counters in one rate limiter.
const COUNTERS: usize = 4_096;

/// The limits on the rate at which workers pass one class of received frames to the controller
/// thread.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Allowance {
    /// The sustained rate at which all sources together may send frames to the controller, per
    /// second.
    pub(crate) per_second: u32,
    /// The sustained rate, in frames per second to the controller, of a source that has used up its
    /// burst; at most `per_second`.
    pub(crate) source_per_second: u32,
    /// The number of frames that all sources together may send to the controller at once.
    pub(crate) burst: u32,
    /// The number of frames that one source may send to the controller at once while no other
    /// source sends.
    pub(crate) source_burst: u32,
}

/// The sender of a frame, represented by the indices of its counters in the rate limiter.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Source([u16; LEVELS]);

impl Source {
    /// Hashes the values that identify a frame's sender for the rate limiter, at each level of
    /// aggregation: an address, and a port, MAC address or SPI.
    pub(crate) fn new(secret: u64, levels: [(u128, u64); LEVELS]) -> Self {
        let mut level = 0_u64;
        Self(levels.map(|(address, rest)| {
            level += 1;
            let words = [(address >> 64) as u64, address as u64, rest];
            (siphash_2_4(secret, level, words) % COUNTERS as u64) as u16
        }))
    }
}

/// The state of one rate limit on frames for the controller, shared fairly among their senders. All
/// of its memory is allocated at the start.
#[derive(Debug)]
pub(crate) struct FairShare {
    allowance: Allowance,
    /// The sender of each admitted frame that still counts against the rate limiter's burst size,
    /// oldest first.
    places: VecDeque<Source>,
    counters: Vec<u16>,
    /// The time at which the oldest frame that the rate limiter admitted may stop counting against
    /// its burst size.
    next_release: Nanos,
}

impl FairShare {
    pub(crate) fn new(allowance: Allowance) -> Self {
        Self {
            allowance,
            places: VecDeque::with_capacity(allowance.burst as usize),
            counters: vec![0; COUNTERS],
            next_release: Nanos::ZERO,
        }
    }

    /// Stops counting admitted frames against the rate limiter's burst size, oldest first and at
    /// the configured rate. The `waiting` frames that the controller has not read yet keep
    /// counting. Returns whether they delay this refill.
    pub(crate) fn release(&mut self, now: Nanos, waiting: usize) -> bool {
        while self.next_release <= now {
            if self.places.len() <= waiting {
                // Unused time does not add up to a later burst.
                self.next_release = now;
                return waiting > 0;
            }
            let Some(source) = self.places.pop_front() else { break };
            self.next_release = self.next_release.plus_ns(self.interval_ns(source));
            self.count(source, -1);
        }
        false
    }

    /// Returns whether another frame from the sender `source` is within that sender's fair share of
    /// the rate limit.
    pub(crate) fn admits(&self, source: Source) -> bool {
        let burst = u64::from(self.allowance.burst);
        let source_burst = u64::from(self.allowance.source_burst);
        let free = burst.saturating_sub(self.places.len() as u64);
        // held / source_burst < free / (burst - source_burst): a lone source stops at exactly
        // `source_burst`.
        self.held_at_all_levels(source) * (burst - source_burst)
            < LEVELS as u64 * free * source_burst
    }

    /// Counts a frame that [`Self::admits`] has accepted against the allowance of its source.
    pub(crate) fn charge(&mut self, now: Nanos, source: Source) {
        if self.places.is_empty() {
            self.next_release = now.plus_ns(self.interval_ns(source));
        }
        self.places.push_back(source);
        self.count(source, 1);
    }

    fn count(&mut self, source: Source, change: i16) {
        for at in source.0 {
            if let Some(counter) = self.counters.get_mut(usize::from(at)) {
                *counter = counter.saturating_add_signed(change);
            }
        }
    }

    fn held_at_all_levels(&self, source: Source) -> u64 {
        let count = |at: u16| self.counters.get(usize::from(at)).copied().map_or(0, u64::from);
        source.0.into_iter().map(count).sum()
    }

    /// Returns the time after which an admitted frame of `source` stops counting against the rate
    /// limiter's burst size. It grows with the source's share of the burst, from one frame interval
    /// at the total rate limit to one at the per-source rate limit.
    fn interval_ns(&self, source: Source) -> u64 {
        let Allowance { per_second, source_per_second, source_burst, .. } = self.allowance;
        let [least, most] =
            [per_second, source_per_second].map(|rate| 1_000_000_000 / u64::from(rate.max(1)));
        let full = LEVELS as u64 * u64::from(source_burst);
        least + most.saturating_sub(least) * self.held_at_all_levels(source).min(full) / full
    }
}
