//! Simulated crash monitors, which report a dead process to the other members. Reports are usually
//! immediate, but may be late, duplicated or lost.

use super::node::RunState;
use super::{Event, World};
use holdfast_cluster::MemberId;

/// The time that a simulated crash monitor takes to confirm that the daemon has died. A real
/// monitor waits until every thread of the daemon has released a lock by exiting.
const PROOF_US: u64 = 150;

/// The maximum delay of a simulated crash report. It is long enough for a new process to replace
/// the dead process.
const LATE_US_MAX: u64 = 400_000;

impl World {
    /// Notifies all other members immediately that the given process of member `dead` has died.
    pub fn report_crash(&mut self, dead: MemberId, process: u64) {
        let others: Vec<MemberId> = self.nodes.keys().copied().filter(|id| *id != dead).collect();
        others.into_iter().for_each(|to| self.schedule(0, Event::Died { dead, process, to }));
    }

    /// Schedules the crash monitor's reports for a member whose process is exiting now.
    pub(super) fn schedule_crash_reports(&mut self, dead: MemberId) {
        let Some(node) = self.nodes.get(&dead) else { return };
        if !self.setup.guardians || node.run_state() == RunState::Dead {
            return;
        }
        let process = node.member().process();
        let others: Vec<MemberId> = self.nodes.keys().copied().filter(|id| *id != dead).collect();
        for to in others {
            let random = &mut self.crash_monitors;
            let soon_us = PROOF_US + self.setup.delay_us + random.below(self.setup.jitter_us + 1);
            let late_us = random.below(LATE_US_MAX);
            let news = match random.below(8) {
                0 => vec![],
                1 => vec![late_us],
                2..=3 => vec![soon_us, late_us],
                _ => vec![soon_us],
            };
            for in_us in news {
                self.schedule(in_us, Event::Died { dead, process, to });
            }
        }
    }
}
