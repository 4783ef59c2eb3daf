//! Plans, which are previews of a change to the shared configuration.
//!
//! The I/O shell parses the resulting configuration. This module then counts the SAs that would be
//! closed, for one plan at a time and in slices, so that neither many SAs nor many requests delay a
//! heartbeat.

use super::prepare::{Basis, PreparedConfig, Preview};
use super::rules::Rules;
use super::shards::ShardCheck;
use super::{Keeper, kept};
use crate::context::Context;
use crate::io::{Discarded, Output};
use crate::limits;
use crate::scheduler::Budget;
use crate::settings::ReadingPurpose;
use holdfast_api::{
    EndingSas, Failure, FailureCode, Finding, MovingPeers, ResponseKind, SettingChange,
    SettingsPlan,
};
use holdfast_cluster::{IkeSpi, SettingMap, State};
use holdfast_ike::{Verdict, identity_of};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The previews of configuration changes (plans) that are being computed.
#[derive(Debug, Default)]
pub(super) struct Plans {
    /// The previews of configuration changes whose result the daemon is parsing, by operator
    /// request.
    reading: BTreeMap<u64, SettingsPlan>,
    /// The previews of configuration changes whose affected SAs are being counted, in the order in
    /// which they are served.
    counting: VecDeque<Count>,
    /// The earliest time for the next batch of counting the SAs that a configuration change would
    /// close.
    due: Nanos,
    /// The Unix time at which plans judge users' expiry.
    pub(super) unix_s: u64,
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
    /// The peers that the configuration change would move, by the names of both connections.
    moves: BTreeMap<(String, String), MovingPeers>,
    /// The number of identities in `moves`.
    named: usize,
    preview: Preview,
    shard_check: ShardCheck,
    /// The last IKE SA that was checked against the configuration of a previewed change. The next
    /// batch starts after it.
    after: Option<IkeSpi>,
}

impl Count {
    /// Counts one batch of the SAs that a configuration change would close, and returns whether
    /// that was the last.
    fn advance(&mut self, state: &State, budget: &mut Budget) -> bool {
        let Preview { forecast, judge, effects, lookups, withdrawn, kept, .. } = &mut self.preview;
        let (policy, index) = (forecast.after(), &lookups[1].index);
        let rules = Rules { state, connections: policy.connections(), index, withdrawn };
        for (spi, record) in state.ike_sas_after(self.after) {
            if budget.is_spent() {
                return false;
            }
            self.after = Some(spi);
            budget.spend(limits::DECODING_STEPS);

            let (mut login, mut steps) = (None, 0);
            let decide = || {
                let ike = holdfast_ike::IkeSpi(spi.0);
                let kept = kept::of(kept, &record.connection);
                let found = forecast.judge(ike, record.state.as_bytes(), kept, &mut steps);
                let (verdict, change) = found.unzip();
                login = change.flatten();
                // A login or an initiation that is under way ends with its connection.
                let is_gone = !index.has(&record.connection);
                verdict.unwrap_or(if is_gone { Verdict::Ends } else { Verdict::Stays })
            };
            let verdict = rules.verdict(spi, record, budget, decide);
            if let Some((judge, login)) = judge.as_mut().zip(login) {
                steps += judge.add_login(forecast, &login);
            }
            budget.spend(steps);

            match &verdict {
                Verdict::Ends => {}
                Verdict::Moves(to) => effects.count(state, (spi, record), to, budget),
                _ => effects.count(state, (spi, record), &record.connection, budget),
            }
            let (peers, children) = match verdict {
                Verdict::Stays => (0, 0),
                Verdict::Moves(to) => {
                    let new = index.find(policy.connections(), &to);
                    let children = state.children_of(spi).filter_map(|child| state.child(child));
                    let lost = children.filter(|child| {
                        new.is_some_and(|it| !it.overlaps(&child.parameters.selectors))
                    });
                    let sum = self.moves.entry(((*record.connection).to_owned(), to)).or_default();
                    sum.ike_sas = sum.ike_sas.saturating_add(1);
                    if self.named < limits::MOVING_PEERS_NAMED_MAX {
                        self.named += 1;
                        let identity = identity_of(record.state.as_bytes());
                        sum.identities.extend(identity.map(|it| it.to_string()));
                    }
                    (0, lost.count() as u64)
                }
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
    /// Starts the preview of a configuration change by asking the daemon to parse `result`, the
    /// configuration that `changes` would lead to.
    pub(crate) fn begin_plan(
        &mut self,
        cx: &mut Context,
        operator: u64,
        changes: Vec<SettingChange>,
        result: SettingMap,
        keeps_connected: bool,
    ) -> Result<(), Failure> {
        let plans = &mut self.plans;
        if plans.reading.len().saturating_add(plans.counting.len()) >= limits::PLANS_MAX {
            return Err(Failure::temporary(
                "too many configuration changes are being previewed at once",
            ));
        }
        let settings = cx.replica.state().settings();
        let plan = SettingsPlan {
            revision: settings.generation().saturating_add(u64::from(!changes.is_empty())),
            changes,
            base_revision: Some(settings.generation()),
            ..SettingsPlan::default()
        };
        plans.reading.insert(operator, plan);
        plans.ask_to_read(cx, operator, result, keeps_connected);
        Ok(())
    }
}

impl Plans {
    /// Adds a finding to the plan that has just begun.
    pub(super) fn add_finding(&mut self, operator: u64, finding: Finding) {
        if let Some(plan) = self.reading.get_mut(&operator) {
            plan.findings.push(finding);
        }
    }

    /// Asks the daemon to parse the previewed `settings`, and to compare them with the active ones.
    fn ask_to_read(
        &self,
        cx: &mut Context,
        operator: u64,
        settings: SettingMap,
        keeps_connected: bool,
    ) {
        let Some(mut basis) = Basis::of(cx) else { return };
        basis.stored = Arc::clone(cx.replica.state().settings());
        basis.previewed = settings.clone();
        basis.keeps_connected = keeps_connected;
        basis.unix_s = self.unix_s;

        let purpose = ReadingPurpose::Plan { operator };
        cx.out.push(Output::ReadSettings { purpose, settings, basis });
    }

    /// Begins to count the SAs that a previewed configuration change would close, once the daemon
    /// has parsed the resulting configuration.
    pub(super) fn on_read(
        &mut self,
        cx: &mut Context,
        operator: u64,
        outcome: Result<&mut PreparedConfig, String>,
    ) {
        let Some(plan) = self.reading.remove(&operator) else {
            return;
        };
        let prepared = match outcome {
            Ok(prepared) => prepared,
            Err(problem) => {
                let next_action = "fix the configuration; nothing was changed";
                return cx.out.refuse(operator, FailureCode::ConfigInvalid, &problem, next_action);
            }
        };

        let Some(preview) = prepared.preview.take() else { return };
        let at_next_start = std::mem::take(&mut prepared.shared.at_next_start);
        self.counting.push_back(Count {
            operator,
            plan: SettingsPlan { at_next_start, ..plan },
            preview,
            shard_check: std::mem::take(&mut prepared.shard_check),
            after: None,
            ends: BTreeMap::new(),
            moves: BTreeMap::new(),
            named: 0,
        });
    }

    /// Counts one batch of the SAs that the first queued preview of a configuration change would
    /// close, if a batch is due. Answers the operator after the last batch.
    pub(super) fn advance(&mut self, cx: &mut Context, now: Nanos) {
        self.due = now.plus_ms(limits::SWEEP_PAUSE_MS);
        let Some(count) = self.counting.front_mut() else { return };
        match count.shard_check.advance(cx) {
            Ok(true) => {}
            Ok(false) => return,
            Err(problem) => {
                let next_action = "nothing was changed; apply the configuration again afterwards";
                cx.out.refuse(count.operator, FailureCode::ConfigRejected, &problem, next_action);
                let refused =
                    Discarded::new("a previewed configuration", self.counting.pop_front());
                return cx.out.push(Output::Discard(refused));
            }
        }
        let state = cx.replica.state();
        if count.advance(state, &mut cx.budget)
            && let Some(Count { operator, mut plan, ends, moves, mut preview, .. }) =
                self.counting.pop_front()
        {
            plan.effects = preview.effects.take();
            plan.logins = std::mem::take(&mut preview.logins);
            if let Some(judge) = &mut preview.judge {
                judge.complete(&mut plan);
            }
            cx.out.push(Output::Discard(Discarded::new("a previewed configuration", preview)));
            let ends = ends.into_iter().map(|(connection, sum)| EndingSas { connection, ..sum });
            let moves = moves.into_iter().map(|((from, to), sum)| MovingPeers { from, to, ..sum });
            let plan = SettingsPlan { ends: ends.collect(), moves: moves.collect(), ..plan };
            cx.out.respond(operator, ResponseKind::SettingsPlan(plan));
        }
    }
}
