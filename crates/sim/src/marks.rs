//! Adds the options and faults of the replay marks to a plan: the feature level and its rise,
//! exemptions, and a replication of marks that fails while Raft still works.

use crate::configure::Change;
use crate::plan::{Action, Fault, Plan, SAFETY_MS};
use holdfast_cluster::{MemberId, level};
use holdfast_packet::testing::Prng;

/// The time that the commits of a level's rise or of an exemption may take.
const TRANSITION_US: u64 = 20_000;

struct Draw<'a> {
    plan: &'a mut Plan,
    random: Prng,
    start_us: u64,
}

/// Extends a plan. Its other faults keep their numbers and times.
pub(crate) fn add_marks(plan: &mut Plan, start_us: u64) {
    let mut draw = Draw { random: Prng::new(plan.seed ^ 0x6d61_726b_7321_2121), plan, start_us };
    if draw.random.chance(300) {
        draw.plan.setup.level_max = level::FLOOR;
        if draw.random.chance(700) {
            draw.add_interrupted(Action::RaiseLevel);
        }
    }
    if draw.random.chance(250) {
        draw.add_exemptions();
    }
    for _ in 0..draw.random.below(6).saturating_sub(2) {
        let action = match draw.random.below(4) {
            0 => Action::StallMarks(draw.member()),
            1 => Action::StallOwnerMarks,
            _ => Action::CutMarksTo(draw.member()),
        };
        draw.add_interrupted(action);
    }
    plan.faults.sort_by_key(|fault| fault.at_us);
}

impl Draw<'_> {
    fn member(&mut self) -> MemberId {
        MemberId(1 + self.random.below(self.plan.setup.members))
    }

    fn add_exemptions(&mut self) {
        // Diverged files cannot become a cluster-wide configuration.
        let diverges = self.plan.faults.iter().any(|it| matches!(it.action, Action::Unlike(..)));
        let toggles = if diverges { 0 } else { self.random.below(4) };
        let mut replay_sync = toggles > 0 && self.random.chance(500);
        self.plan.setup.replay_sync = replay_sync;
        self.plan.setup.shared_settings |= toggles > 0;
        for _ in 0..toggles {
            replay_sync = !replay_sync;
            let member = self.member();
            self.add_interrupted(Action::Configure(member, Change::ReplaySync(replay_sync)));
        }
    }

    /// Adds an action, and in half of the cases a change of the owner just after it.
    fn add_interrupted(&mut self, action: Action) {
        let at_us = self.start_us + self.random.below(SAFETY_MS * 1_000 - TRANSITION_US);
        self.add(at_us, action);
        let interruption = match self.random.below(8) {
            0..=1 => Action::KillOwner,
            2 => Action::IsolateOwner,
            3 => Action::Handover(None),
            _ => return,
        };
        let later_us = at_us + self.random.below(TRANSITION_US);
        self.add(later_us, interruption);
    }

    fn add(&mut self, at_us: u64, action: Action) {
        let number = self.plan.numbers().into_iter().max().map_or(0, |last| last + 1);
        let lasts_us = self.random.between(1_000, 200_000);
        self.plan.faults.push(Fault { number, at_us, lasts_us, action });
    }
}
