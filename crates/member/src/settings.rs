//! The configuration that all members share: put to everybody, in force once all who run can use it, and used here.
//!
//! ```text
//!   operator --> wish --> edits --(not the owner)--> order to the owner
//!                           |                              |
//!                           +--(owner)--> Propose <--------+
//!                                            |
//!       every member: ReadSettings --> shell --> SettingsRead --> verdict, told in its bulletins
//!                                            |
//!                        owner: all who run can use it --> Activate        one cannot --> Withdraw
//!                                            |
//!       every member: ReadSettings --> shell --> SettingsRead --> used from now on
//! ```
//!
//! Texts are read by the shell, where there is time. A member that was away reads what is in force when it is back,
//! and is no successor while it cannot use it. What a change forbids ends: Child SAs outside of their connection's
//! selectors, IKE SAs of connections that are gone; nothing else is torn.

pub(crate) mod order;
pub(crate) mod plan;
mod rules;
mod usage;

use crate::config::SharedConfig;
use crate::event::MemberEvent;
use crate::io::Output;
use crate::limits;
use crate::member::Member;
use crate::operator::{DoneReply, OperatorReply, RefusedKind, RefusedReply};
use holdfast_cluster::{
    Command, MemberId, Mutation, Occasion, Refusal, SettingEdit, SettingMap, Settings,
    SettingsCommand, level, mutated,
};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet};
use usage::Sweep;

/// What a text is read for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadingPurpose {
    /// An operator wants to know what a change would do.
    Plan {
        /// The shell's name for the question.
        operator: u64,
    },
    /// It is put to the members under this number.
    Proposal(u64),
    /// It is in force as this revision.
    InForce(u64),
}

/// What one member says of a proposal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// The number of the proposal; 0 for none.
    pub(crate) proposal: u64,
    /// Why the member cannot use it; empty when it can.
    pub(crate) problem: String,
}

/// Who waits for a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Requester {
    /// An operator of this member, with a remark that is appended to the answer if the change succeeds.
    Operator(u64, String),
    /// Another member, for its operator: the number is that member's.
    Member(MemberId, u64),
    /// Nobody: the cluster takes the members' files.
    Nobody,
}

/// A change that this owner sees through.
#[derive(Debug)]
struct Change {
    requester: Requester,
    generation: u64,
    /// Why it is given up.
    reason: Option<String>,
}

/// What this member knows of the shared configuration beside the log. Only this folder changes it.
#[derive(Debug, Default)]
pub(crate) struct Keeper {
    started: Nanos,
    /// What the shell was given to read last: the revision in force, and the number of a proposal.
    asked: (u64, u64),
    /// The revision that is used here.
    used: u64,
    /// Why the one in force cannot be used here.
    unusable: Option<String>,
    /// What of it waits for the next start of this member.
    at_next_start: Vec<String>,
    verdict: Verdict,
    /// What the others said last.
    verdicts: BTreeMap<MemberId, Verdict>,
    change: Option<Change>,
    /// The number of the present proposal, since when it is waited for, and whether its end is on its way into the log.
    proposal: Option<(Option<u64>, Nanos, bool)>,
    /// The revision on trial, and when it goes back.
    trial: Option<(u64, Nanos)>,
    /// Revisions that this member saw as a proposal or as the end of a trial, and does not use yet.
    watched: BTreeSet<u64>,
    orders: order::Orders,
    plans: plan::Plans,
    sweep: Sweep,
    /// When the members' files may be proposed again.
    files_due: Nanos,
    due: Nanos,
}

impl Keeper {
    /// A member that was started with the settings of revision `used`; 0 for those of its own file.
    pub(crate) fn new(now: Nanos, used: u64) -> Self {
        Self { started: now, asked: (used, 0), used, ..Self::default() }
    }

    /// What this member says of the proposal, for its bulletins.
    pub(crate) const fn verdict(&self) -> &Verdict {
        &self.verdict
    }

    /// Another member said so in its bulletin.
    pub(crate) fn heard(&mut self, now: Nanos, from: MemberId, verdict: Verdict) {
        let before = self.verdicts.insert(from, verdict);
        if before.as_ref() != self.verdicts.get(&from) {
            self.due = now;
        }
    }

    /// The log has news of it.
    pub(crate) const fn look_now(&mut self, now: Nanos) {
        self.due = now;
    }

    /// Whether this member uses what is in force, or is about to.
    pub(crate) const fn is_usable(&self) -> bool {
        self.unusable.is_none()
    }

    /// Why this member cannot use what is in force.
    pub(crate) fn problem(&self) -> Option<&str> {
        self.unusable.as_deref()
    }

    /// The sections of which this member uses those of before, until its next start.
    pub(crate) fn at_next_start(&self) -> &[String] {
        &self.at_next_start
    }

    /// The revision that is used here.
    pub(crate) const fn used(&self) -> u64 {
        self.used
    }

    /// When something here has to be looked at.
    pub(crate) fn due(&self) -> Option<Nanos> {
        let waits = self.proposal.is_some() || self.trial.is_some() || self.change.is_some();
        let own = waits.then_some(self.due);
        [own, self.orders.due(), self.plans.due(), self.sweep.due()].into_iter().flatten().min()
    }
}

impl Member {
    /// Has the shell read what is new in the log, and sees changes through where this member owns.
    pub(crate) fn advance_settings(&mut self, now: Nanos) {
        self.expire_orders(now);
        if self.config.is_witness() {
            return;
        }
        self.read_settings();
        self.advance_plans(now);
        self.sweep(now);
        let Some(owner) = self.ownership.owner() else {
            (self.settings.proposal, self.settings.trial) = (None, None);
            return;
        };
        if self.settings.due > now {
            return;
        }
        self.settings.due = now.plus_ms(limits::SETTINGS_LOOK_MS);
        let steps = [self.end_of_proposal(now), self.end_of_trial(now)];
        for command in steps.into_iter().flatten() {
            let entry = Command::Settings { owner, command };
            if self.replica.propose(now, &entry).is_err() {
                // Whatever it was is asked for again with the next look.
                self.settings.proposal = None;
            }
        }
        self.take_the_files(now);
    }

    /// Gives the shell whatever text it has not read yet.
    fn read_settings(&mut self) {
        let settings = std::sync::Arc::clone(self.replica.state().settings());
        let generation = settings.generation();
        if generation != self.settings.asked.0 {
            self.settings.asked.0 = generation;
            let purpose = ReadingPurpose::InForce(generation);
            let settings = settings.in_force().clone();
            self.output(Output::ReadSettings { purpose, settings });
        }
        if settings.proposal().is_some() || settings.on_trial_s().is_some() {
            self.settings.watched.insert(generation.saturating_add(1));
            if self.settings.watched.len() > holdfast_cluster::limits::REVISIONS_MAX {
                self.settings.watched.pop_first();
            }
        }
        let proposed = settings.proposal().and_then(|it| it.number);
        if let Some(number) = proposed.filter(|it| *it != self.settings.asked.1)
            && let Some(settings) = settings.proposed()
        {
            self.settings.asked.1 = number;
            let purpose = ReadingPurpose::Proposal(number);
            self.output(Output::ReadSettings { purpose, settings });
        }
    }

    /// The shell has read a text.
    pub(crate) fn on_settings_read(
        &mut self,
        now: Nanos,
        purpose: ReadingPurpose,
        outcome: Result<Box<SharedConfig>, String>,
    ) {
        match purpose {
            ReadingPurpose::Plan { operator } => self.on_plan_read(operator, outcome),
            ReadingPurpose::Proposal(proposal) if proposal == self.settings.asked.1 => {
                let problem = outcome.err().unwrap_or_default();
                self.settings.verdict = Verdict { proposal, problem };
                self.settings.due = now;
                self.succession.tell_now(now);
            }
            ReadingPurpose::InForce(generation) if generation == self.settings.asked.0 => {
                match outcome {
                    Ok(shared) => self.use_settings(now, generation, *shared),
                    Err(problem) => {
                        self.event(MemberEvent::SettingsUnusable {
                            generation,
                            problem: problem.clone(),
                        });
                        self.settings.unusable = Some(problem);
                    }
                }
            }
            // Something newer is being read.
            ReadingPurpose::Proposal(_) | ReadingPurpose::InForce(_) => {}
        }
    }

    /// What becomes of the present proposal, when that is known.
    fn end_of_proposal(&mut self, now: Nanos) -> Option<SettingsCommand> {
        let settings = std::sync::Arc::clone(self.replica.state().settings());
        let Some(proposal) = settings.proposal() else {
            self.settings.proposal = None;
            return None;
        };
        let (generation, number) = (proposal.generation, proposal.number);
        let known = self.settings.proposal.filter(|(known, ..)| *known == number);
        let (_, since, is_ending) =
            *self.settings.proposal.insert(known.unwrap_or((number, now, false)));
        if is_ending {
            return None;
        }
        let change = self.settings.change.as_ref();
        let is_led = change.is_some_and(|it| it.generation == generation && it.reason.is_none());
        let judgement = match number {
            Some(number) => self.judgement(now, number, since)?,
            None if is_led => return None,
            None => Err(
                "the previous owner failed before it had replicated the whole configuration change"
                    .to_owned(),
            ),
        };
        self.settings.proposal = Some((number, since, true));
        Some(match judgement {
            Ok(()) => SettingsCommand::Activate(generation),
            Err(reason) => {
                if let Some(change) = &mut self.settings.change {
                    change.reason.get_or_insert(reason);
                }
                SettingsCommand::Withdraw(generation)
            }
        })
    }

    /// Whether all who run can use a proposal; `None` while one has not said.
    fn judgement(&self, now: Nanos, proposal: u64, since: Nanos) -> Option<Result<(), String>> {
        if mutated(Mutation::SettingsUnread) {
            return Some(Ok(()));
        }
        let members = self.replica.configuration().members();
        let mut is_waiting = None;
        for id in members.into_iter().filter(|id| !self.replica.is_witness(*id)) {
            let verdict = if id == self.config.id {
                Some(&self.settings.verdict)
            } else if self.succession.fitness_of(now, id).is_some() {
                self.settings.verdicts.get(&id)
            } else {
                // It reads the configuration when it is back, and is no successor before.
                continue;
            };
            match verdict.filter(|verdict| verdict.proposal == proposal) {
                None => is_waiting = Some(id),
                Some(Verdict { problem, .. }) if !problem.is_empty() => {
                    return Some(Err(format!(
                        "member {id} cannot use the new configuration: {problem}"
                    )));
                }
                Some(_) => {}
            }
        }
        let is_late = now.ms_since(since) > limits::SETTINGS_PATIENCE_MS;
        match is_waiting {
            Some(id) if is_late => Some(Err(format!(
                "member {id} did not report in time whether it can use the new configuration"
            ))),
            Some(_) => None,
            None => Some(Ok(())),
        }
    }

    /// A revision that nobody confirmed in time goes back. An owner that takes over counts anew.
    fn end_of_trial(&mut self, now: Nanos) -> Option<SettingsCommand> {
        let settings = self.replica.state().settings();
        let generation = settings.generation();
        let within_s = settings.on_trial_s().filter(|it| *it != Occasion::UNTIL_CONFIRMED);
        let Some(within_s) = within_s else {
            self.settings.trial = None;
            return None;
        };
        let end = now.plus_ms(u64::from(within_s).saturating_mul(1_000));
        let known = self.settings.trial.filter(|(known, _)| *known == generation);
        let (_, end) = *self.settings.trial.insert(known.unwrap_or((generation, end)));
        if now < end {
            return None;
        }
        // Asked for again, should it not be taken.
        self.settings.trial = Some((generation, now.plus_ms(limits::SETTINGS_PATIENCE_MS)));
        Some(SettingsCommand::Revert { generation, unix_s: self.unix_s(now) })
    }

    /// The first revision is what the members' files say, where they agree. What some of them lack is taken all the
    /// same, or its peers would lose their service with the next takeover: a person is asked about it.
    fn take_the_files(&mut self, now: Nanos) {
        let settings = self.replica.state().settings();
        let is_first = settings.generation() == 0 && settings.proposal().is_none();
        if !is_first
            || now < self.settings.files_due
            || self.level() < level::SETTINGS
            || self.settings.change.is_some()
            || self.config.file_settings.is_empty()
        {
            return;
        }
        let Some(lacking) = self.lacking_elsewhere(now) else { return };
        let edits = settings.towards(&self.config.file_settings);
        self.settings.files_due = now.plus_ms(limits::FILES_AGAIN_MS);
        let (note, confirm_within_s) = if lacking.is_empty() {
            ("imported from the members' local files".to_owned(), 0)
        } else {
            let note = format!(
                "imported from the local file of member {}, although {}",
                self.config.id,
                lacking.join(", ")
            );
            (shortened(note), Occasion::UNTIL_CONFIRMED)
        };
        let occasion =
            Occasion { note, unix_s: self.unix_s(now), confirm_within_s, ..Occasion::default() };
        self.begin_settings_change(now, Requester::Nobody, 1, &edits, occasion);
    }

    /// Puts a change to the members. Here this member owns.
    pub(crate) fn begin_settings_change(
        &mut self,
        now: Nanos,
        requester: Requester,
        generation: u64,
        edits: &[SettingEdit],
        occasion: Occasion,
    ) {
        let Some(owner) = self.ownership.owner() else {
            return self.answer_requester(requester, Err(not_now("this member is not the owner")));
        };
        let settings = self.replica.state().settings();
        if settings.proposal().is_some() || self.settings.change.is_some() {
            return self.answer_requester(
                requester,
                Err(not_now("another configuration change is in progress")),
            );
        }
        if settings.generation().saturating_add(1) != generation {
            let why = "someone else changed the configuration while this change was being prepared";
            return self.answer_requester(requester, Err(not_now(why)));
        }
        // A member that is away gives no verdict, and could not parse the option when it comes back.
        let level = self.level();
        let mut written = edits.iter().filter_map(|edit| {
            level::option_above(level, &edit.name, edit.to.as_ref()?.text().as_bytes())
        });
        if let Some((name, needed)) = written.next() {
            // The replicated text keeps the released name of the section.
            let name = name.replace("authority.", "ca.");
            let refused = RefusedReply {
                kind: RefusedKind::Degraded,
                message: format!("{name} needs feature level {needed}, and the cluster is at feature level {level}"),
                next_action: "finish the upgrade of all members (see `holdfast cluster status`), or leave the option out".to_owned(),
            };
            return self.answer_requester(requester, Err(refused));
        }
        let edits = match settings.prepare(edits, &occasion.note) {
            Ok(edits) => edits,
            Err(refusal) => return self.answer_requester(requester, Err(too_large(&refusal))),
        };
        let occasion = Occasion { is_tracked: self.level() >= level::SAFE_OPERATIONS, ..occasion };
        let parts = in_parts(edits);
        let last = parts.len().saturating_sub(1);
        for (place, edits) in parts.into_iter().enumerate() {
            let (is_last, occasion) = (place == last, occasion.clone());
            let command = SettingsCommand::Propose { generation, edits, is_last, occasion };
            if let Err(error) = self.replica.propose(now, &Command::Settings { owner, command }) {
                let why = format!("the cluster cannot accept a change right now: {error}");
                // The next change must wait until the parts in the log are withdrawn, or it would complete them.
                let reason = Some(why.clone());
                let abandoned = Change { requester: Requester::Nobody, generation, reason };
                self.settings.change = (place > 0).then_some(abandoned);
                return self.answer_requester(requester, Err(not_now(&why)));
            }
        }
        self.settings.change = Some(Change { requester, generation, reason: None });
    }

    /// Any other step that somebody waits for. Here this member owns.
    fn begin_settings_step(&mut self, now: Nanos, requester: Requester, command: SettingsCommand) {
        let (SettingsCommand::Confirm(generation), Some(owner), None) =
            (&command, self.ownership.owner(), &self.settings.change)
        else {
            return self.answer_requester(
                requester,
                Err(not_now("another configuration change is in progress")),
            );
        };
        let generation = *generation;
        match self.replica.propose(now, &Command::Settings { owner, command }) {
            Ok(_) => self.settings.change = Some(Change { requester, generation, reason: None }),
            Err(error) => {
                let refused =
                    not_now(&format!("the cluster cannot accept a change right now: {error}"));
                self.answer_requester(requester, Err(refused));
            }
        }
    }

    /// A step of a change was applied, or refused.
    pub(crate) fn on_settings_step(&mut self, command: &SettingsCommand, refusal: Option<String>) {
        let Some(change) = &self.settings.change else { return };
        let (requester, generation) = (change.requester.clone(), change.generation);
        let outcome = match (command, refusal) {
            (SettingsCommand::Activate(it), None) if *it == generation => Ok(DoneReply {
                operation: generation,
                text: format!("revision {generation} is in force"),
            }),
            (SettingsCommand::Confirm(it), None) if *it == generation => Ok(DoneReply {
                operation: generation,
                text: format!("revision {generation} is confirmed"),
            }),
            (SettingsCommand::Withdraw(it), None) if *it == generation => {
                let reason = change.reason.clone().unwrap_or_default();
                Err(RefusedReply {
                    kind: RefusedKind::Failed,
                    message: format!("nothing has changed: {reason}"),
                    next_action:
                        "fix the configuration or the member named in the message, then try again"
                            .to_owned(),
                })
            }
            (
                SettingsCommand::Propose { generation: it, .. } | SettingsCommand::Confirm(it),
                Some(why),
            ) if *it == generation => Err(not_now(&why)),
            // With it went whatever was put to the members on top of it.
            (SettingsCommand::Revert { .. }, None) => Err(not_now(
                "this change was cancelled, because the revision on which it was based was not confirmed in time and was rolled back",
            )),
            _ => return,
        };
        self.settings.change = None;
        self.answer_requester(requester, outcome);
    }

    /// This member owns no more: whoever leads next sees the proposal through, and nobody here knows how.
    pub(crate) fn forget_settings_change(&mut self) {
        if let Some(change) = self.settings.change.take() {
            let refused = RefusedReply {
                kind: RefusedKind::Failed,
                message: "the owner changed while the configuration change was in progress"
                    .to_owned(),
                next_action: "run `holdfast config log` to see whether the change took effect"
                    .to_owned(),
            };
            self.answer_requester(change.requester, Err(refused));
        }
    }

    fn answer_requester(&mut self, requester: Requester, outcome: Result<DoneReply, RefusedReply>) {
        match requester {
            Requester::Operator(operator, remark) => {
                let outcome = outcome.map(|done| DoneReply { text: done.text + &remark, ..done });
                let reply = outcome.map_or_else(OperatorReply::Refused, OperatorReply::Done);
                self.reply(operator, reply);
            }
            Requester::Member(to, number) => self.answer_order(to, number, outcome),
            Requester::Nobody => {
                if let Err(refused) = outcome {
                    self.event(MemberEvent::SettingsRefused { reason: refused.message });
                }
            }
        }
    }
}

/// The advice that comes with a temporary refusal. Members of other releases compare it, so it must not change.
const TRY_AGAIN: &str = "try again in a moment";

impl RefusedReply {
    /// Returns whether a change of the shared configuration was refused for a temporary reason.
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        // An owner's refusal reaches other members without its kind.
        self.next_action == TRY_AGAIN
    }
}

fn too_large(refusal: &Refusal) -> RefusedReply {
    RefusedReply {
        kind: RefusedKind::Usage,
        message: format!("nothing has changed: {refusal}"),
        next_action: "make the configuration smaller; docs/requirements.md lists the limits"
            .to_owned(),
    }
}

fn not_now(why: &str) -> RefusedReply {
    RefusedReply {
        kind: RefusedKind::Degraded,
        message: why.to_owned(),
        next_action: TRY_AGAIN.to_owned(),
    }
}

/// No longer than a note may be.
fn shortened(mut note: String) -> String {
    let end = note.floor_char_boundary(holdfast_cluster::limits::SETTINGS_NOTE_BYTES_MAX);
    note.truncate(end);
    note
}

/// Edits in groups that fit into one entry of the log each; one group at least.
fn in_parts(edits: Vec<SettingEdit>) -> Vec<Vec<SettingEdit>> {
    let mut parts = vec![Vec::new()];
    let mut bytes = 0_usize;
    for edit in edits {
        let text = edit.to.as_ref().map_or(0, |setting| setting.text().len());
        let size = text.saturating_add(edit.name.len()).saturating_add(limits::SETTING_FRAME_BYTES);
        if bytes.saturating_add(size) > limits::SETTINGS_PART_BYTES && bytes > 0 {
            parts.push(Vec::new());
            bytes = 0;
        }
        bytes = bytes.saturating_add(size);
        if let Some(part) = parts.last_mut() {
            part.push(edit);
        }
    }
    parts
}

/// What the log says, with what this member makes of it.
#[derive(Debug, Clone, PartialEq)]
pub struct SettingsReply {
    /// The settings, the change under way and the revisions before.
    pub settings: std::sync::Arc<Settings>,
    /// The revision that this member uses; 0 for its own file.
    pub used: u64,
    /// Why it cannot use the one in force.
    pub problem: Option<String>,
    /// Sections that this member uses as they were, until its next start.
    pub at_next_start: Vec<String>,
    /// While the log has none: what this member's file says.
    pub of_file: SettingMap,
}
