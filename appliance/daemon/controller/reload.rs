//! Submits edits of the member's configuration file to the cluster, and reports problems with the
//! file in `status`.
//!
//! ```text
//!   start, reload --> Reading -edits-> Submitted --refused--> shown in `status`; retried
//!                        |                  |
//!                        +--- no edits -----+--in force--> operators who wait are answered
//! ```

use super::Controller;
use crate::common::audit::AuditRecord;
use crate::common::clock;
use crate::common::log;
use crate::common::plural::counted;
use crate::config::shared::{needs_restart, shown_name};
use crate::daemon::api::audit::CONFIG_CHANGE;
use crate::daemon::api::refusal;
use crate::daemon::settings::{
    Faults, FilePreview, Findings, Job, Names, Removals, Review, Task, Version,
};
use holdfast_api::{
    Consent, Done, Failure, FailureCode, FailureKind, Problem, ResponseKind, SettingsPlan,
};
use holdfast_cluster::SettingMap;
use holdfast_member::{Discarded, OperatorReply, RequestedSettings, SettingsRequest};
use holdfast_packet::Nanos;
use holdfast_plan::Origin;
use std::sync::Arc;

/// The request ID with which the daemon submits edits of its configuration file to the cluster. The
/// control server numbers its requests from 1.
pub(super) const FILE_EDITS_REQUEST: u64 = u64::MAX;

/// The initial delay before configuration file edits that the cluster could not accept are
/// submitted again. It doubles with each retry.
const RETRY_DELAY_MS: u64 = 2_000;
/// The maximum delay before refused edits of the configuration file are submitted again.
const RETRY_DELAY_MS_MAX: u64 = 600_000;

/// The time limit for the result of a configuration reload: longer than a change takes, and shorter
/// than the CLI's timeout.
const RELOAD_TIMEOUT_MS: u64 = 20_000;

/// The maximum number of configuration problems that `holdfast status` lists.
const FAULTS_SHOWN: usize = 5;

/// The reason for reading the member's configuration file. Each variant includes the work of the
/// variants before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    /// The member's configuration file is read only to see whether a new revision of the
    /// cluster-wide configuration has resolved a problem with that file. Nothing is changed.
    Review,
    /// The edits in the member's configuration file are applied to the cluster, but a setting that
    /// is missing from the file is deleted only if an earlier reload asked for that. This is used
    /// at startup and to retry edits that the cluster has refused.
    Submit,
    /// All edits in the member's configuration file are applied to the cluster, and settings that
    /// were deleted from the file are deleted from the cluster-wide configuration.
    Reload,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// The settings thread is reading the member's configuration file.
    Reading(Purpose),
    /// The edits in this version of the configuration file have been submitted to the cluster.
    Submitted(Version),
}

/// A control socket request that waits for the result of a configuration reload.
#[derive(Debug)]
struct Waiter {
    request_id: u64,
    deadline: Nanos,
    /// The hazards that the edits may have, or `None` from a client that does not show the plan.
    consent: Option<Consent>,
    keep_connected: bool,
    /// Whether the member began to read its configuration file after this reload request arrived.
    is_served: bool,
}

/// The progress of applying edits of this member's configuration file to the cluster-wide
/// configuration.
#[derive(Debug, Default)]
pub(super) struct FileEdits {
    stage: Stage,
    /// The reason for the next read of the configuration file, which starts once the current read
    /// has been handled.
    next: Option<Purpose>,
    /// The time at which refused edits of the configuration file are submitted again.
    retry_at: Option<Nanos>,
    /// The most recent delay before refused edits of the configuration file are submitted again.
    retry_delay_ms: u64,
    /// The names of the settings that the last reload found deleted from the member's configuration
    /// file, kept until the cluster has deleted them too. `None` if no reload is unfinished.
    reloaded: Option<Names>,
    /// The operators who wait for the result of a configuration reload, at most one per client of
    /// the control socket. Each operator waits for at most [`RELOAD_TIMEOUT_MS`].
    waiters: Vec<Waiter>,
    /// The reason why the member's configuration file, or its edits, were refused.
    refusal: Option<Problem>,
    /// A short list of the settings that are missing from the member's configuration file but stay
    /// in the cluster-wide configuration until an operator asks for a reload.
    held: Option<String>,
    /// The member-specific sections of the configuration file whose edits need a restart.
    pub(super) at_next_start: Vec<String>,
    /// The cluster-wide settings among the latest edits that wait for a restart.
    shared_at_next_start: Vec<String>,
    /// A warning if the connections with `groups` are not in the configuration file's order.
    order_warning: Option<String>,
    /// The problems found in the active cluster-wide configuration.
    faults: Vec<Problem>,
    /// The notice that two partners of the active configuration claim the same addresses.
    pub(super) contested: Option<Problem>,
    /// The consent of the last reload. It also applies to retries, for which nobody may be waiting.
    consent: Option<Consent>,
    /// Whether all operators of the last reload gave `--keep-connected`.
    keep_connected: bool,
    /// The file's settings as an unfinished reload has read them.
    flagged_file: Option<SettingMap>,
}

impl FileEdits {
    /// Keeps the first problems of the active configuration for `status`, and counts the others.
    pub(super) fn set_faults(&mut self, Faults { problems: faults, contested }: Faults) {
        self.contested = contested.map(Problem::addresses_contested);
        let omitted = faults.len().saturating_sub(FAULTS_SHOWN);
        let shown = faults
            .into_iter()
            .take(FAULTS_SHOWN)
            .map(|fault| Problem::config_error(&fault.what, fault.remedy));
        let others =
            (omitted > 0).then(|| Problem::more_config_errors(counted(omitted, "more error")));
        self.faults = shown.chain(others).collect();
    }

    /// Returns `--keep-connected` and the consent for the settings that were just read from the file. A
    /// retry reads the file again, and may find a later edit, for which the operator gave neither.
    fn flags_for(&mut self, purpose: Purpose, file: &SettingMap) -> (bool, Option<Consent>) {
        if purpose == Purpose::Reload {
            self.flagged_file = Some(file.clone());
        }
        if self.flagged_file.as_ref() == Some(file) {
            return (self.keep_connected, self.consent.clone());
        }
        (false, self.consent.clone().map(|it| Consent { accept: Vec::new(), ..it }))
    }

    fn schedule_retry(&mut self) {
        self.retry_delay_ms =
            self.retry_delay_ms.saturating_mul(2).clamp(RETRY_DELAY_MS, RETRY_DELAY_MS_MAX);
        self.retry_at = Some(clock::now().plus_ms(self.retry_delay_ms));
    }
}

impl Controller {
    /// Rereads the member's configuration file, for the operator's request with this ID, consent and
    /// `--keep-connected` or, if that is `None`, for SIGHUP.
    pub(super) fn reload_file(&mut self, request: Option<(u64, Option<Consent>, bool)>) {
        let deadline = clock::now().plus_ms(RELOAD_TIMEOUT_MS);
        let waiter = request.map(|(request_id, consent, keep_connected)| Waiter {
            request_id,
            consent,
            keep_connected,
            deadline,
            is_served: false,
        });
        self.file_edits.waiters.extend(waiter);
        self.file_edits.retry_delay_ms = 0;
        self.read_file(Some(Purpose::Reload));
    }

    /// Applies the edits in the member's configuration file to the cluster-wide configuration.
    /// Settings that are missing from the file are deleted only if an earlier reload asked for
    /// that.
    pub(super) fn apply_file_edits(&mut self) {
        self.file_edits.retry_at = None;
        self.read_file(Some(Purpose::Submit));
    }

    /// Checks whether a problem with the member's configuration file remains after the cluster-wide
    /// configuration has changed.
    pub(super) fn review_file(&mut self) {
        let FileEdits { stage, refusal, held, .. } = &self.file_edits;
        if refusal.is_some() || held.is_some() || matches!(stage, Stage::Reading(_)) {
            self.read_file(Some(Purpose::Review));
        }
    }

    pub(super) fn retry_file_edits(&mut self, now: Nanos) {
        let FileEdits { waiters, refusal: problem, retry_at, .. } = &mut self.file_edits;
        for waiter in waiters.extract_if(.., |waiter| waiter.deadline <= now) {
            let late =
                "the configuration reload has not finished in time, but may still take effect";
            let why = problem.as_ref().map_or(late, |problem| &problem.what);
            let next_action = "this member keeps retrying; check the result with `holdfast status`";
            let answer = refusal(FailureCode::OutcomeUnknown, why, next_action);
            self.parts.server.answer(now, waiter.request_id, answer);
        }
        if retry_at.is_some_and(|due| due <= now) {
            self.apply_file_edits();
        }
    }

    /// Requests a read of the member's configuration file, and starts it unless a read is in
    /// progress.
    fn read_file(&mut self, purpose: Option<Purpose>) {
        let edits = &mut self.file_edits;
        edits.next = edits.next.max(purpose);
        let is_idle = matches!(edits.stage, Stage::Idle);
        let Some(purpose) = edits.next.take_if(|_| is_idle) else { return };
        edits.stage = Stage::Reading(purpose);
        let removals = if purpose == Purpose::Reload {
            edits.waiters.iter_mut().for_each(|waiter| waiter.is_served = true);
            edits.consent =
                edits.waiters.iter().filter_map(|it| it.consent.clone()).reduce(in_common);
            edits.keep_connected =
                !edits.waiters.is_empty() && edits.waiters.iter().all(|it| it.keep_connected);
            Removals::All
        } else {
            Removals::Only(edits.reloaded.clone().unwrap_or_default())
        };
        self.parts.settings.submit(Task::FindFileEdits(removals));
    }

    /// Handles the result of the settings thread's read of the member's configuration file.
    pub(super) fn handle_findings(&mut self, findings: Result<Findings, String>) {
        let Stage::Reading(purpose) = self.file_edits.stage else { return };
        self.file_edits.stage = Stage::Idle;
        match findings.and_then(|it| self.keep_floating(it)) {
            Ok(findings) => self.submit_edits(purpose, findings),
            Err(problem) => {
                let problem = Problem::file_rejected(problem);
                if purpose != Purpose::Review {
                    log::error!(event = "configuration", "{}", problem.what);
                }
                self.file_edits.held = None;
                self.finish_reload(Err(problem));
            }
        }
        self.read_file(None);
    }

    /// Refuses edits that would take the floating address from a cluster with a standby.
    fn keep_floating(&mut self, findings: Findings) -> Result<Findings, String> {
        let records = self.parts.member.state().membership().records();
        let has_standby = records.filter(|(_, it)| !it.witness).count() > 1;
        if !(findings.ends_floating && has_standby) {
            return Ok(findings);
        }

        self.parts.storage.discard(Discarded::new("a file's settings", findings));
        Err("addresses.common is this machine's own address, as before the cluster grew; copy [addresses] from `holdfast config show`".to_owned())
    }

    /// Asks for the plan of the file's edits, for a dry run.
    pub(super) fn preview_file_edits(
        &mut self,
        FilePreview { id, keep_connected }: FilePreview,
        findings: Result<Findings, String>,
    ) {
        let mut findings = match findings.and_then(|it| self.keep_floating(it)) {
            Ok(findings) => findings,
            Err(why) => {
                let problem = Problem::file_rejected(why);
                let answer =
                    refusal(FailureCode::ReloadFailed, &problem.what, &problem.next_action);
                return self.parts.server.answer(clock::now(), id, answer);
            }
        };
        let edits = RequestedSettings::Some(std::mem::take(&mut findings.edits));
        self.parts.storage.discard(Discarded::new("a file's settings", findings));

        let request = SettingsRequest {
            is_plan: true,
            spares_users: keep_connected,
            ..SettingsRequest::new(edits, String::new())
        };
        let settings = Arc::clone(self.parts.member.state().settings());
        let review = Review { request: Origin::Reload.into(), ..Review::default() };
        self.translate(id, Job::Prepare(request, Box::new(review), settings));
    }

    fn submit_edits(&mut self, purpose: Purpose, findings: Findings) {
        let Findings { edits, removals, held, version, at_next_start, order_warning, .. } =
            findings;
        let file = &mut self.file_edits;
        if let Some(held) = held.as_deref().filter(|_| held != file.held) {
            log::warn!(event = "configuration", "{}", Problem::file_incomplete(held).what);
        }
        if let Some(warning) = order_warning.as_ref().filter(|_| purpose != Purpose::Review) {
            log::warn!(event = "configuration", "{warning}");
        }
        (file.held, file.at_next_start, file.order_warning) = (held, at_next_start, order_warning);
        let later = edits.iter().filter(|(name, _)| needs_restart(name));
        file.shared_at_next_start = later.map(|(name, _)| shown_name(name)).collect();
        if purpose == Purpose::Reload {
            file.reloaded = Some(removals);
        }
        if edits.is_empty() {
            let operation = self.parts.member.state().settings().generation();
            let text = "the configuration file has no changes to the cluster-wide configuration"
                .to_owned();
            self.finish_reload(Ok(Done { operation, text, plan: None }));
        }
        if edits.is_empty() || purpose == Purpose::Review {
            let unused = Discarded::new("a file's settings", (edits, version));
            return self.parts.storage.discard(unused);
        }
        let (spares_users, consent) = self.file_edits.flags_for(purpose, version.settings());
        self.file_edits.stage = Stage::Submitted(version);
        log::info!(
            event = "configuration",
            edits = edits.len(),
            "this member's configuration file was edited; submitting the changes to the cluster"
        );
        let note = format!("edited in the file of member {}", self.parts.config.member.id);
        let server = &mut self.parts.server;
        let mut waiters = self.file_edits.waiters.iter().filter(|waiter| waiter.is_served);
        let caller = waiters.find_map(|waiter| server.caller_of_request(waiter.request_id));
        let record = AuditRecord::new(caller, CONFIG_CHANGE, serde_json::json!({ "note": note }));
        server.audit.begin(clock::now(), FILE_EDITS_REQUEST, record);
        let request = SettingsRequest {
            spares_users,
            ..SettingsRequest::new(RequestedSettings::Some(edits), note)
        };
        let review = Review {
            shows_plan: consent.is_some(),
            consent: consent.unwrap_or_default(),
            request: Origin::Reload.into(),
        };
        let settings = Arc::clone(self.parts.member.state().settings());
        let job = Job::Prepare(request, Box::new(review), settings);
        self.translate(FILE_EDITS_REQUEST, Job::By(caller, Box::new(job)));
    }

    /// Handles the cluster's response to the submitted edits of the member's configuration file.
    pub(super) fn handle_file_reply(&mut self, reply: OperatorReply) {
        let Stage::Submitted(version) = std::mem::take(&mut self.file_edits.stage) else { return };
        match reply {
            OperatorReply::Done(done) => {
                log::info!(event = "configuration", "{}", done.text);
                self.parts.settings.submit(Task::FileApplied(version));
                self.finish_reload(Ok(done));
            }
            OperatorReply::Refused(refused) => {
                self.parts.storage.discard(Discarded::new("a file's settings", version));
                self.handle_file_refusal(&refused);
            }
            _ => {}
        }
        self.read_file(None);
    }

    fn handle_file_refusal(&mut self, refused: &Failure) {
        if refused.known_code() == Some(FailureCode::ConsentNeeded) {
            // After a start or a signal, there is no command that could be repeated.
            let codes = refused.plan.as_deref().map(SettingsPlan::hazard_codes).unwrap_or_default();
            let fix = format!("correct the file, or run `holdfast config reload --accept {codes}`");
            let problem = Problem::file_not_applied(&refused.message, &fix);
            log::error!(event = "configuration", "{}; {}", problem.what, problem.next_action);
            self.answer_waiters(ResponseKind::Failure(refused.clone()));
            return self.finish_reload(Err(problem));
        }

        let problem = Problem::file_not_applied(&refused.message, &refused.next_action);
        // Edits that do not fit the running configuration may fit a later revision.
        if refused.kind() == FailureKind::Usage
            && refused.known_code() != Some(FailureCode::ConfigInvalid)
        {
            log::error!(event = "configuration", "{}; {}", problem.what, problem.next_action);
            return self.finish_reload(Err(problem));
        }
        log::info!(event = "configuration", "{}", problem.what);
        if refused.known_code() == Some(FailureCode::Busy) && !self.file_edits.waiters.is_empty() {
            // An operator waits, and a backoff would miss the short gaps between queued changes.
            self.file_edits.retry_at = Some(clock::now());
        } else {
            self.file_edits.schedule_retry();
        }
        // A member that has just started often finds no owner or no revision yet. `status` already
        // reports that.
        let is_early = refused.is_temporary() || refused.kind() == FailureKind::Degraded;
        if self.file_edits.reloaded.is_none() && is_early {
            return;
        }
        if !refused.is_temporary() {
            let code = if refused.may_take_effect() {
                FailureCode::OutcomeUnknown
            } else {
                FailureCode::ReloadFailed
            };
            self.answer_waiters(refusal(code, &problem.what, &problem.next_action));
        }
        self.file_edits.refusal = Some(problem);
    }

    /// Records the final result of applying the configuration file, and answers the operators who
    /// wait for it.
    fn finish_reload(&mut self, verdict: Result<Done, Problem>) {
        if let Some(flagged) = self.file_edits.flagged_file.take() {
            self.parts.storage.discard(Discarded::new("a file's settings", flagged));
        }

        let file = &mut self.file_edits;
        (file.retry_at, file.retry_delay_ms, file.reloaded) = (None, 0, None);
        file.refusal = verdict.as_ref().err().cloned();
        let answer = match verdict {
            Ok(mut done) => {
                done.text
                    .extend(restart_needed(&file.at_next_start).map(|it| format!("; {}", it.what)));
                let later = file.shared_at_next_start.iter();
                done.text.extend(
                    later.map(|it| format!("; {it} takes effect when each member restarts")),
                );
                done.text.extend(file.order_warning.iter().map(|it| format!("; warning: {it}")));
                ResponseKind::Done(done)
            }
            Err(problem) => refusal(FailureCode::ReloadFailed, &problem.what, &problem.next_action),
        };
        self.answer_waiters(answer);
    }

    fn answer_waiters(&mut self, answer: ResponseKind) {
        let served: Vec<_> =
            self.file_edits.waiters.extract_if(.., |waiter| waiter.is_served).collect();
        if served.is_empty() {
            return self.parts.storage.discard(Discarded::new("the result of a reload", answer));
        }

        for (waiter, answer) in served.iter().zip(std::iter::repeat_n(answer, served.len())) {
            self.answer_with_plan(waiter.request_id, answer);
        }
    }

    /// Returns the problems with this member's configuration file and certificates, for `status`.
    pub(super) fn file_problems(&self) -> impl Iterator<Item = Problem> {
        let FileEdits { refusal, held, at_next_start, faults, .. } = &self.file_edits;
        let is_shared = self.parts.member.state().settings().generation() > 0;
        let held = held.as_deref().filter(|_| is_shared).map(Problem::file_incomplete);
        let certificates =
            self.certificates.problem.as_ref().map(Problem::certificate_files_rejected);
        let of_file = [refusal.clone(), held, restart_needed(at_next_start), certificates];
        of_file.into_iter().flatten().chain(faults.iter().cloned())
    }
}

fn restart_needed(sections: &[String]) -> Option<Problem> {
    (!sections.is_empty()).then(|| Problem::file_needs_restart(sections.join(" and ")))
}

/// Returns the consent that two operators have in common, whose reloads are served together.
fn in_common(mut one: Consent, other: Consent) -> Consent {
    one.accept.retain(|code| other.accept.contains(code));
    one
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_cluster::Setting;

    fn file(text: &str) -> SettingMap {
        let mut all = SettingMap::new();
        all.insert("connection.a".to_owned(), Setting::new(1, text.as_bytes().into()));
        all
    }

    #[test]
    fn flags_of_a_reload_apply_to_a_retry_only_if_the_file_is_unchanged() {
        let consent =
            Some(Consent { accept: vec!["access_widened".to_owned()], ..Consent::default() });
        let given = (true, consent.clone());
        let mut edits = FileEdits { keep_connected: true, consent, ..FileEdits::default() };
        assert_eq!(edits.flags_for(Purpose::Reload, &file("psk = 'a'")), given);
        assert_eq!(edits.flags_for(Purpose::Submit, &file("psk = 'a'")), given);

        let none = (false, Some(Consent::default()));
        assert_eq!(edits.flags_for(Purpose::Submit, &file("psk = 'b'")), none);
    }
}
