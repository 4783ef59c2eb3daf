//! Lets the timers of an idle cluster run late, so that a simulation can cover days.
//!
//! An idle owner wakes more than a hundred times a second, mostly to find that no NAT mapping or
//! replay mark has changed. Such timers can wait for the member's next message or Raft tick. A late
//! timer never helps the cluster, and the ticks, on which the lease rests, stay exact.

use super::{Node, World};
use holdfast_member::testing;
use holdfast_packet::Nanos;

/// The time after a packet or a write in which timers are exact. It covers one step of NAT.
const BUSY_MS: u64 = 12;

impl World {
    /// Lets timers run late from now on, whenever the cluster is idle.
    pub(crate) const fn delay_idle_timers(&mut self) {
        self.exact_until = self.now;
    }

    /// Keeps all timers exact at least until `end`.
    pub(crate) fn keep_timers_exact(&mut self, end: Nanos) {
        self.exact_until = self.exact_until.max(end);
    }

    pub(super) fn note_activity(&mut self) {
        self.keep_timers_exact(self.now.plus_ms(BUSY_MS));
    }

    /// Returns the time at which a node runs next, unless it gets an input first.
    pub(super) fn wake_time(&self, node: &Node) -> Option<Nanos> {
        let due = node.next_deadline()?;
        if due <= self.exact_until {
            return Some(due);
        }

        let tick = testing::replica(node.member()).poll_timeout();
        Some(tick.map_or(due, |tick| node.clock.when(tick).max(due)))
    }
}
