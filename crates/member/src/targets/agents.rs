//! Keeps the log's record of which targets have agents, and compares it with the connections of
//! all members.
//!
//! ```text
//!   first connection to any member --> recorded --> target removed, or `target forget-agent`
//!                                         |
//!          connected to no member --------+--> a problem in `status`
//!          connected only to others ------'--> also a health fault of this member
//! ```

use crate::config::TargetConfig;
use crate::context::Context;
use crate::limits;
use crate::member::Member;
use crate::targets::Targets;
use holdfast_api::Problem;
use holdfast_cluster::{Command, MemberId, TargetId};
use holdfast_packet::Nanos;
use std::collections::BTreeSet;

/// The differences between the recorded agents and those connected to one member. Both lists are
/// usually empty, which keeps status messages small.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct AgentReport {
    /// The recorded agents that are not connected: the lowest [`limits::REPORTED_AGENTS_MAX`] IDs.
    pub(crate) missing: Vec<TargetId>,
    /// The connected agents that are not recorded yet, at most as many.
    pub(crate) unrecorded: Vec<TargetId>,
}

impl AgentReport {
    /// Returns whether a recorded agent is certainly connected to the reporting member.
    fn has(&self, target: TargetId) -> bool {
        let is_cut_off = self.missing.len() >= limits::REPORTED_AGENTS_MAX
            && self.missing.last().is_some_and(|last| *last < target);
        !is_cut_off && !self.missing.contains(&target)
    }
}

impl Targets {
    /// Compares the agents that are connected to this member with the recorded ones.
    pub(crate) fn agent_report(&self, cx: &Context) -> AgentReport {
        let state = cx.replica.state();
        let missing = state.agents().filter(|id| !self.has_joined(*id));
        let unrecorded = self.notices.joined().filter(|id| !state.has_agent(*id));
        AgentReport {
            missing: missing.take(limits::REPORTED_AGENTS_MAX).collect(),
            unrecorded: unrecorded.take(limits::REPORTED_AGENTS_MAX).collect(),
        }
    }

    /// Returns whether this member lacks the agent of an undrained target while another member has
    /// it. An agent that no member has is not this member's fault.
    pub(crate) fn lacks_agent(&self, cx: &Context, now: Nanos, others: &[&AgentReport]) -> bool {
        let state = cx.replica.state();
        state.agents().any(|id| {
            self.notices.is_agent_gone(now, id)
                && !state.is_draining(id)
                && others.iter().any(|report| report.has(id))
        })
    }
}

impl Context {
    /// Returns whether this cluster is new, and its file says that a target has an agent.
    fn expects_agent(&self, target: &TargetConfig) -> bool {
        self.replica.state().settings().generation() == 0
            && self.config.expected_agents.contains(&target.name)
    }

    /// Proposes to record the expected agents. This precedes the first revision in the log, after which
    /// only the record counts, so that an agent can be forgotten without an edit of any file.
    pub(crate) fn record_expected_agents(&mut self, now: Nanos) {
        let expected = self.config.targets().iter().filter(|it| self.expects_agent(it));
        for target in expected.map(|it| it.id).collect::<Vec<_>>() {
            let _proposed =
                self.replica.propose(now, &Command::SetAgent { target, installed: true });
        }
    }
}

impl Member {
    /// Proposes to record the agents that have connected to any member for the first time, and to
    /// forget those of removed targets. A proposal that is lost is repeated in the next round.
    pub(crate) fn record_agents(&mut self, now: Nanos) {
        let Self { cx, targets, succession, settings, .. } = self;
        if now < targets.next_agent_round {
            return;
        }
        targets.next_agent_round = now.plus_ms(limits::STATUS_MESSAGE_MS);
        let state = cx.replica.state();
        // A later revision may have other targets.
        if settings.used() < state.settings().generation() {
            return;
        }
        let is_configured = |id: &TargetId| targets.status(now, *id).is_some();
        let elsewhere = succession.agent_reports(now).flat_map(|(_, it)| it.unrecorded.clone());
        let connected = targets.notices.joined().chain(elsewhere);
        let new: BTreeSet<_> = connected.filter(|id| !state.has_agent(*id)).collect();
        let removed = state.agents().filter(|id| !is_configured(id)).map(|id| (id, false));
        let changes = removed.chain(new.into_iter().filter(is_configured).map(|id| (id, true)));
        for (target, installed) in changes.take(limits::REPORTED_AGENTS_MAX).collect::<Vec<_>>() {
            let _proposed = cx.replica.propose(now, &Command::SetAgent { target, installed });
        }
    }

    /// Returns whether the agent of a recorded target is connected to any member.
    pub(crate) fn is_agent_connected(&self, now: Nanos, target: TargetId) -> bool {
        self.targets.has_joined(target)
            || self.succession.agent_reports(now).any(|(_, report)| report.has(target))
    }

    /// Reports each recorded agent that is not connected to every member.
    pub(crate) fn agent_problems(&self, now: Nanos, add: &mut impl FnMut(Problem)) {
        let state = self.cx.replica.state();
        for target in self.cx.config.targets().iter().filter(|it| self.cx.expects_agent(it)) {
            if !state.has_agent(target.id) && !self.targets.has_joined(target.id) {
                add(Problem::agent_not_connected(&target.name));
            }
        }
        let recorded = self.cx.config.targets().iter().filter(|it| state.has_agent(it.id));
        for TargetConfig { id, name, .. } in recorded {
            if !self.is_agent_connected(now, *id) {
                add(Problem::agent_not_connected(name));
                continue;
            }
            let others =
                self.succession.agent_reports(now).filter(|(_, it)| it.missing.contains(id));
            let own = (!self.targets.has_joined(*id)).then_some(self.cx.config.id);
            let lacking: BTreeSet<MemberId> = others.map(|(member, _)| member).chain(own).collect();
            for member in lacking {
                add(Problem::agent_partly_connected(name, member));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_list_of_missing_agents_does_not_vouch_for_higher_target_ids() {
        let report = |count| AgentReport {
            missing: (10..).take(count).map(TargetId).collect(),
            unrecorded: Vec::new(),
        };
        let has = |count| [9, 10, 999].map(|id| report(count).has(TargetId(id)));
        assert_eq!(has(limits::REPORTED_AGENTS_MAX - 1), [true, false, true]);
        assert_eq!(has(limits::REPORTED_AGENTS_MAX), [true, false, false]);
    }
}
