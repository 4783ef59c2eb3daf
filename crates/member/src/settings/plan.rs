//! Plans, which are previews of a change to the shared configuration.
//!
//! The I/O shell parses the resulting configuration. This module then counts the SAs that would be
//! closed, for one plan at a time and in slices, so that neither many SAs nor many requests delay a
//! heartbeat.

use super::Keeper;
use super::rules::{Budget, Index, Rules, Withdrawn};
use crate::config::SharedConfig;
use crate::context::Context;
use crate::ike::compat::record_format;
use crate::io::Output;
use crate::limits;
use crate::settings::ReadingPurpose;
use holdfast_api::{
    EndingSas, Failure, FailureKind, ResponseKind, SettingChange, SettingChangeKind, SettingsPlan,
};
use holdfast_cluster::{IkeSpi, SettingEdit, State};
use holdfast_ike::{AccessPolicy, Verdict};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, VecDeque};

/// The previews of configuration changes (plans) that are being computed.
#[derive(Debug, Default)]
pub(super) struct Plans {
    /// The change previews whose configuration the daemon is parsing, by operator, each with
    /// whether users stay connected.
    reading: BTreeMap<u64, (SettingsPlan, bool)>,
    /// The previews of configuration changes whose affected SAs are being counted, in the order in
    /// which they are served.
    counting: VecDeque<Count>,
    /// The earliest time for the next batch of counting the SAs that a configuration change would
    /// close.
    due: Nanos,
}

impl Plans {
    pub(super) fn due(&self) -> Option<Nanos> {
        (!self.counting.is_empty()).then_some(self.due)
    }
}

/// The count of the SAs that a previewed configuration change would close.
#[derive(Debug)]
struct Count {
    operator: u64,
    plan: SettingsPlan,
    /// The numbers of SAs that the configuration change would close, by the name of their
    /// connection.
    ends: BTreeMap<String, EndingSas>,
    policy: AccessPolicy,
    index: Index,
    withdrawn: Withdrawn,
    /// The last IKE SA that was checked against the configuration. The next batch starts after it.
    after: Option<IkeSpi>,
}

impl Count {
    /// Counts one batch of the SAs that a configuration change would close, and returns whether
    /// that was the last.
    fn advance(&mut self, state: &State) -> bool {
        let mut budget = Budget::new();
        let connections = self.policy.connections();
        let rules = Rules { state, connections, index: &self.index, withdrawn: &self.withdrawn };
        for (spi, record) in state.ike_sas_after(self.after) {
            if budget.is_spent() {
                return false;
            }
            self.after = Some(spi);
            budget.spend(limits::DECODING_STEPS);
            let judge = |has_new_selectors| {
                let ike = holdfast_ike::IkeSpi(spi.0);
                let verdict = self.policy.judge(ike, record.state.as_bytes(), has_new_selectors);
                // A login or an initiation that is under way ends with its connection.
                let is_gone = !self.index.has(&record.connection);
                verdict.unwrap_or(if is_gone { Verdict::Ends } else { Verdict::Stays })
            };
            let (peers, children) = match rules.verdict(spi, record, &mut budget, judge) {
                Verdict::Stays | Verdict::Moves(_) => (0, 0),
                Verdict::Loses(children) => (0, children.len() as u64),
                Verdict::Ends => (1, 0),
            };
            if (peers, children) != (0, 0) {
                let sum = self.ends.entry((*record.connection).to_owned()).or_default();
                sum.ike_sas = sum.ike_sas.saturating_add(peers);
                sum.child_sas = sum.child_sas.saturating_add(children);
            }
        }
        true
    }
}

impl Keeper {
    /// Asks the daemon to parse the configuration that `edits` would lead to.
    pub(crate) fn begin_plan(
        &mut self,
        cx: &mut Context,
        operator: u64,
        edits: &[SettingEdit],
        spares_users: bool,
    ) -> Result<(), Failure> {
        let plans = &mut self.plans;
        if plans.reading.len().saturating_add(plans.counting.len()) >= limits::PLANS_MAX {
            return Err(Failure::temporary(
                "too many configuration changes are being previewed at once",
            ));
        }
        let settings = cx.replica.state().settings();
        let kind = |edit: &SettingEdit| match (&edit.to, settings.active().get(&edit.name)) {
            (None, _) => SettingChangeKind::Removed,
            (Some(_), Some(_)) => SettingChangeKind::Changed,
            (Some(_), None) => SettingChangeKind::Added,
        };
        let plan = SettingsPlan {
            revision: settings.generation().saturating_add(u64::from(!edits.is_empty())),
            changes: edits
                .iter()
                .map(|edit| SettingChange { name: edit.name.clone(), kind: kind(edit).into() })
                .collect(),
            ..SettingsPlan::default()
        };
        plans.reading.insert(operator, (plan, spares_users));
        let (purpose, settings) = (ReadingPurpose::Plan { operator }, settings.after(edits));
        cx.out.push(Output::ReadSettings { purpose, settings });
        Ok(())
    }
}

impl Plans {
    /// Begins to count SAs once the daemon has parsed the resulting configuration.
    pub(super) fn on_read(
        &mut self,
        cx: &mut Context,
        operator: u64,
        outcome: Result<Box<SharedConfig>, String>,
    ) {
        let Some((plan, spares_users)) = self.reading.remove(&operator) else {
            return;
        };
        let shared = match outcome {
            Ok(shared) => shared,
            Err(problem) => {
                let next_action = "fix the configuration; nothing was changed";
                return cx.out.refuse(operator, FailureKind::Usage, &problem, next_action);
            }
        };
        let between = |ike| Withdrawn::between(ike, &shared, |_| !spares_users);
        let withdrawn = cx.config.traffic.as_ref().map(|traffic| between(&traffic.ike));
        let format = record_format(cx.level());
        self.counting.push_back(Count {
            operator,
            plan: SettingsPlan { at_next_start: shared.at_next_start, ..plan },
            index: Index::of(&shared.connections),
            policy: AccessPolicy::new(shared.connections, shared.users, format)
                .with_groups(shared.groups),
            withdrawn: withdrawn.unwrap_or_default(),
            after: None,
            ends: BTreeMap::new(),
        });
    }

    /// Counts one batch of SAs for the first configuration preview when that is due, and answers
    /// its operator after the last batch.
    pub(super) fn advance(&mut self, cx: &mut Context, now: Nanos) {
        if self.due().is_none_or(|due| now < due) {
            return;
        }
        self.due = now.plus_ms(limits::SWEEP_PAUSE_MS);
        let state = cx.replica.state();
        if self.counting.front_mut().is_some_and(|count| count.advance(state))
            && let Some(Count { operator, plan, ends, .. }) = self.counting.pop_front()
        {
            let ends = ends.into_iter().map(|(connection, sum)| EndingSas { connection, ..sum });
            let plan = SettingsPlan { ends: ends.collect(), ..plan };
            cx.out.respond(operator, ResponseKind::SettingsPlan(plan));
        }
    }
}
