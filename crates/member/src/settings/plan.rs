//! Plans, which are previews of a change to the shared configuration.
//!
//! The I/O shell parses the resulting configuration. This module then counts the SAs that would be
//! closed, for one plan at a time and in slices, so that neither many SAs nor many requests delay a
//! heartbeat.

use super::not_now;
use super::rules::{Budget, Index, Withdrawn, verdict};
use crate::config::SharedConfig;
use crate::ike::compat::record_format;
use crate::io::Output;
use crate::limits;
use crate::member::Member;
use crate::operator::{OperatorReply, RefusedKind};
use crate::settings::ReadingPurpose;
use holdfast_cluster::{IkeSpi, SettingEdit, State};
use holdfast_ike::{AccessPolicy, Verdict};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, VecDeque};

/// A preview of a configuration change.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct SettingsPlan {
    /// The resulting revision, or the current revision if nothing would change.
    pub generation: u64,
    /// The settings that would be added, changed or removed, by name.
    pub edits: Vec<(String, EditKind)>,
    /// By connection, how many IKE SAs and how many further Child SAs would end.
    pub ends: BTreeMap<String, (usize, usize)>,
    /// Sections that take effect at each member's next start.
    pub at_next_start: Vec<String>,
}

/// The effect of a change on one setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EditKind {
    /// The setting is new.
    Added,
    /// The setting's text, or its position in its list, changes.
    Changed,
    /// The setting is removed.
    Removed,
}

/// The plans in preparation.
#[derive(Debug, Default)]
pub(super) struct Plans {
    /// Plans whose configuration the daemon is parsing, by operator, each with whether users stay
    /// connected.
    reading: BTreeMap<u64, (SettingsPlan, bool)>,
    /// Plans whose SAs are being counted, in the order in which they are served.
    counting: VecDeque<Count>,
    /// The earliest time for the next slice.
    due: Nanos,
}

impl Plans {
    pub(super) fn due(&self) -> Option<Nanos> {
        (!self.counting.is_empty()).then_some(self.due)
    }
}

/// The count of the SAs that one plan would end.
#[derive(Debug)]
struct Count {
    operator: u64,
    plan: SettingsPlan,
    policy: AccessPolicy,
    index: Index,
    withdrawn: Withdrawn,
    /// The last IKE SA that was looked at.
    behind: Option<IkeSpi>,
}

impl Count {
    /// Counts one slice, and returns whether that was the last.
    fn advance(&mut self, state: &State) -> bool {
        let mut budget = Budget::new();
        for (spi, record) in state.ike_sas_after(self.behind) {
            if budget.is_spent() {
                return false;
            }
            self.behind = Some(spi);
            budget.spend(limits::DECODING_STEPS);
            let judge = |has_new_selectors| {
                let ike = holdfast_ike::IkeSpi(spi.0);
                let verdict = self.policy.judge(ike, record.state.as_bytes(), has_new_selectors);
                // A login or an initiation that is under way ends with its connection.
                let is_gone = !self.index.has(&record.connection);
                verdict.unwrap_or(if is_gone { Verdict::Ends } else { Verdict::Stays })
            };
            let configured = (self.policy.connections(), &self.index);
            let withdrawn = (&self.withdrawn, &mut budget);
            let (peers, children) =
                match verdict(state, (spi, record), configured, withdrawn, judge) {
                    Verdict::Stays | Verdict::Moves(_) => (0, 0),
                    Verdict::Loses(children) => (0, children.len()),
                    Verdict::Ends => (1, 0),
                };
            if (peers, children) != (0, 0) {
                let sum = self.plan.ends.entry((*record.connection).to_owned()).or_default();
                *sum = (sum.0.saturating_add(peers), sum.1.saturating_add(children));
            }
        }
        true
    }
}

impl Member {
    /// Asks the daemon to parse the configuration that `edits` would lead to.
    pub(crate) fn begin_plan(&mut self, operator: u64, edits: &[SettingEdit], spares_users: bool) {
        let plans = &mut self.settings.plans;
        if plans.reading.len().saturating_add(plans.counting.len()) >= limits::PLANS_MAX {
            let refused = not_now("too many configuration changes are being previewed at once");
            return self.cx.out.reply(operator, OperatorReply::Refused(refused));
        }
        let settings = self.cx.replica.state().settings();
        let kind = |edit: &SettingEdit| match (&edit.to, settings.in_force().get(&edit.name)) {
            (None, _) => EditKind::Removed,
            (Some(_), Some(_)) => EditKind::Changed,
            (Some(_), None) => EditKind::Added,
        };
        let plan = SettingsPlan {
            generation: settings.generation().saturating_add(u64::from(!edits.is_empty())),
            edits: edits.iter().map(|edit| (edit.name.clone(), kind(edit))).collect(),
            ..SettingsPlan::default()
        };
        plans.reading.insert(operator, (plan, spares_users));
        let (purpose, settings) = (ReadingPurpose::Plan { operator }, settings.after(edits));
        self.cx.out.push(Output::ReadSettings { purpose, settings });
    }

    /// Begins to count SAs once the daemon has parsed the resulting configuration.
    pub(super) fn on_plan_read(
        &mut self,
        operator: u64,
        outcome: Result<Box<SharedConfig>, String>,
    ) {
        let Some((plan, spares_users)) = self.settings.plans.reading.remove(&operator) else {
            return;
        };
        let shared = match outcome {
            Ok(shared) => shared,
            Err(problem) => {
                let next_action = "fix the configuration; nothing was changed";
                return self.cx.out.refuse(operator, RefusedKind::Usage, &problem, next_action);
            }
        };
        let between = |ike| Withdrawn::between(ike, &shared, |_| !spares_users);
        let withdrawn = self.cx.config.traffic.as_ref().map(|traffic| between(&traffic.ike));
        let format = record_format(self.cx.level());
        self.settings.plans.counting.push_back(Count {
            operator,
            plan: SettingsPlan { at_next_start: shared.at_next_start, ..plan },
            index: Index::of(&shared.connections),
            policy: AccessPolicy::new(shared.connections, shared.users, format),
            withdrawn: withdrawn.unwrap_or_default(),
            behind: None,
        });
    }

    /// Counts one slice of the first plan when that is due, and answers its operator after the last
    /// slice.
    pub(super) fn advance_plans(&mut self, now: Nanos) {
        let plans = &mut self.settings.plans;
        if plans.due().is_none_or(|due| now < due) {
            return;
        }
        plans.due = now.plus_ms(limits::SWEEP_PAUSE_MS);
        let state = self.cx.replica.state();
        if plans.counting.front_mut().is_some_and(|count| count.advance(state))
            && let Some(Count { operator, plan, .. }) = plans.counting.pop_front()
        {
            self.cx.out.reply(operator, OperatorReply::SettingsPlan(Box::new(plan)));
        }
    }
}
