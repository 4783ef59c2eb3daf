//! Livelock detection: virtual time cannot advance if a deadline stays due after it is handled.

use super::World;
use holdfast_packet::Nanos;

/// The number of steps at one instant after which the simulation counts as livelocked.
const STEPS_MAX: u32 = 100_000;

/// A detector of livelocks, which counts the simulation steps at the current instant that could
/// repeat forever.
#[derive(Debug, Default)]
pub(super) struct LivelockDetector {
    moment: Nanos,
    /// The serial number of the last simulation event that was queued before the current simulated
    /// instant.
    queued_before: u64,
    steps: u32,
}

impl World {
    /// Counts the next step, and panics if the simulation is livelocked.
    ///
    /// Events that were queued before the current instant do not count. Their number is finite, but
    /// a replay of recorded traffic can make it exceed any limit.
    pub(super) fn check_progress(&mut self) {
        if self.livelock.moment != self.now {
            self.livelock =
                LivelockDetector { moment: self.now, queued_before: self.queued, steps: 0 };
        }
        let next = self.queue.first_key_value().map(|(key, _)| *key);
        if next.is_some_and(|key| key <= (self.now, self.livelock.queued_before)) {
            return;
        }
        self.livelock.steps = self.livelock.steps.saturating_add(1);
        assert!(
            self.livelock.steps < STEPS_MAX,
            "the world spins at {:?}: {}",
            self.now,
            self.stuck()
        );
    }

    /// Describes the members' and peers' deadlines and the queued event that are due, for the error
    /// message about a livelocked simulation.
    fn stuck(&self) -> String {
        let is_due = |deadline: Option<Nanos>| deadline.is_some_and(|at| at <= self.now);
        let members = self.nodes().filter(|(_, node)| is_due(node.next_deadline()));
        let members =
            members.map(|(id, node)| format!("the deadline of member {id} stays due: {node:?}"));
        let peers = self.peers.iter().enumerate().filter(|(_, peer)| is_due(peer.next_deadline()));
        let peers = peers
            .map(|(number, peer)| format!("the deadline of peer {number} stays due: {peer:?}"));
        let event = self.queue.first_key_value().filter(|((at, _), _)| *at <= self.now);
        let event = event.map(|(_, event)| format!("events cause each other at once: {event:?}"));
        members.chain(peers).chain(event).collect::<Vec<_>>().join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::super::Event;
    use super::*;
    use crate::world::{Attachment, Setup};
    use holdfast_packet::Side;

    #[test]
    fn simulator_does_not_report_a_burst_of_simultaneous_frames_as_a_livelock() {
        let mut world = World::new(Setup { members: 1, peers: 0, ..Setup::default() }).unwrap();
        for _ in 0..=STEPS_MAX {
            let to = Attachment::Host(0);
            world.schedule(50, Event::Frame { side: Side::Outside, to, bytes: Vec::new() });
        }
        world.run_for_us(50);
        assert!(world.steps() > u64::from(STEPS_MAX));
    }

    #[test]
    #[should_panic(expected = "the deadline of peer 1 stays due")]
    fn simulator_livelock_panic_names_the_stuck_deadline() {
        let mut world = World::new(Setup { peers: 2, ..Setup::default() }).unwrap();
        let now = world.now();
        world.peers_mut()[1].set_traffic(now, Some(1_000));
        (0..STEPS_MAX).for_each(|_| world.check_progress());
    }
}
