//! Passes the shared configuration between the member, operators and the threads that parse it.

use super::change_queue::Step;
use super::reload::FILE_EDITS_REQUEST;
use super::requests::view_of;
use super::{Controller, ControllerError};

use crate::common::clock;
use crate::daemon::api::{Access, refusal};
use crate::daemon::settings::{
    ChangeBody, Job, QueuedChange, Surroundings, TaskResult, Translated,
};
use holdfast_api::{ChangeSettings, Failure, FailureCode, ResponseKind};
use holdfast_member::limits::SETTINGS_INLINE_MAX;
use holdfast_member::{Discarded, Input, ReadingPurpose, SettingsReply};
use std::net::SocketAddr;
use std::sync::Arc;

impl Controller {
    /// Handles one result from the background threads that parse the configuration and hide its
    /// secrets. A result may be large, so each iteration of the event loop handles only one.
    pub(super) fn handle_settings_result(&mut self) -> Result<(), ControllerError> {
        if let Some(result) = self.parts.settings.poll_report() {
            self.has_pending_work = true;
            return self.handle_parsed_settings(result);
        }
        let Some((id, translated)) = self.parts.settings.translator.poll() else { return Ok(()) };
        self.has_pending_work = true;
        let answer = match translated {
            Translated::Change(Ok(submission)) => {
                self.begin_review(id, *submission);
                return Ok(());
            }
            Translated::Change(Err(why)) => refusal(
                FailureCode::ConfigInvalid,
                &why,
                "correct the configuration and try again; nothing was changed",
            ),
            Translated::Conflict(what) => refusal(
                FailureCode::ConfigConflict,
                &format!("someone else changed {what} in the meantime"),
                "see `holdfast config log`, then run the command again",
            ),
            Translated::Refused(failure) => ResponseKind::Failure(failure),
            Translated::Shown(frame) => {
                self.parts.server.answer_with_frame(clock::now(), id, frame);
                return Ok(());
            }
        };
        self.end_change(id);
        self.parts.server.answer(clock::now(), id, answer);
        Ok(())
    }

    fn handle_parsed_settings(&mut self, result: TaskResult) -> Result<(), ControllerError> {
        let (purpose, outcome) = match result {
            TaskResult::Read(purpose, outcome) => (purpose, outcome),
            TaskResult::File(findings) => {
                self.handle_findings(findings);
                return Ok(());
            }
            TaskResult::FilePreview(request, findings) => {
                self.preview_file_edits(request, findings);
                return Ok(());
            }
            TaskResult::Tls(connections, credentials) => {
                self.parts.public_key.configure_tls(connections, credentials);
                return Ok(());
            }
            TaskResult::Faults(faults) => {
                self.file_edits.set_faults(faults);
                return Ok(());
            }
        };
        if let ReadingPurpose::InForce(_) = purpose {
            self.review_file();
        }
        if let (ReadingPurpose::InForce(revision), Ok(prepared)) = (purpose, &outcome) {
            let shared = &prepared.shared;
            if let Some(agents) = &mut self.parts.agents {
                let targets = shared.targets.iter().map(|it| (it.name.clone(), it.id.0));
                agents.set_targets(targets.collect());
            }
            self.parts.radius.set_servers(shared.radius.clone());
            self.parts.disconnects.set_servers(shared.radius.clone());
            // The member skips an outdated revision, and would drop the results of its new checks.
            if revision == self.parts.member.state().settings().generation() {
                self.parts.checker.set_targets(&shared.targets, &shared.services);
            }
        }
        self.handle(Input::SettingsRead { purpose, outcome })
    }

    /// Starts an operator's change of the cluster-wide configuration.
    pub(super) fn change_settings(&mut self, id: u64, change: ChangeSettings) {
        // The member previews a few edits against whatever revision is current, so no other change
        // can overtake them.
        let is_small = !change.replaces_sections()
            && change.back_to.is_none()
            && change.revert.is_none()
            && change.settings.len() <= SETTINGS_INLINE_MAX;
        if !(change.is_dry_run() && is_small) {
            return self.queue_change(id, ChangeBody::Decoded(change.into()));
        }
        let settings = Arc::clone(self.parts.member.state().settings());
        if self.parts.server.control.token_name(id).is_some() {
            return self.attempt_change(id, self.queued(ChangeBody::Decoded(change.into())));
        }
        let caller = self.parts.server.caller_of_request(id);
        self.translate(id, Job::By(caller, Box::new(Job::Change(change, settings))));
    }

    /// Starts an operator's configuration change, or lets it wait for the changes before it.
    pub(super) fn queue_change(&mut self, id: u64, body: ChangeBody) {
        if self.changes.is_full() {
            self.parts.storage.discard(Discarded::new("a configuration change", body));
            let failure = Failure::temporary("too many configuration changes are waiting");
            return self.parts.server.answer(clock::now(), id, ResponseKind::Failure(failure));
        }
        let change = self.queued(body);
        if let Some(change) = self.changes.push(clock::now(), id, change) {
            self.attempt_change(id, change);
        }
    }

    /// Adds the cluster's present state to a request.
    fn queued(&self, body: ChangeBody) -> Arc<QueuedChange> {
        let (state, config) = (self.parts.member.state(), &self.parts.config);
        let membership = state.membership();

        // The log of an earlier release may have no records of the founding members.
        let recorded = membership.records().map(|(id, it)| (id.0, it.address.clone()));
        let configured = config.cluster.members.iter().map(|it| (it.id, it.address.to_string()));
        let members = configured
            .filter(|(id, _)| !membership.is_retired(holdfast_cluster::MemberId(*id)))
            .chain(recorded);
        let members = members.map(|(id, it)| (id, it.parse::<SocketAddr>().ok().map(|it| it.ip())));

        let surroundings = Surroundings { members: members.collect() };
        Arc::new(QueuedChange { body, base: Arc::clone(state.settings()), surroundings })
    }

    /// Starts the configuration change whose turn has come, or refuses one that has waited too long.
    pub(super) fn advance_changes(&mut self) {
        let is_busy = self.parts.member.state().settings().proposal().is_some();
        let (id, failure) = match self.changes.poll(clock::now(), is_busy) {
            None => return,
            Some(Step::Attempt(id, change)) if self.parts.server.is_awaited(id) => {
                return self.attempt_change(id, change);
            }
            Some(Step::Attempt(id, _)) => {
                let why = "the client disconnected while the change waited for its turn";
                (id, Failure::of(FailureCode::Interrupted, why, ""))
            }
            Some(Step::Overdue(id)) => {
                (id, Failure::temporary("the configuration change did not get its turn in time"))
            }
            Some(Step::Unanswered(id)) => return self.end_change(id),
        };
        self.end_change(id);
        self.parts.server.answer(clock::now(), id, ResponseKind::Failure(failure));
    }

    fn attempt_change(&mut self, id: u64, change: Arc<QueuedChange>) {
        let settings = Arc::clone(self.parts.member.state().settings());
        let control = &mut self.parts.server.control;
        if let Err(failure) = control.check_caller(&view_of(&self.parts.member), id) {
            self.end_change(id);
            return self.parts.server.answer(clock::now(), id, ResponseKind::Failure(failure));
        }

        if let Some(token) = control.token_name(id).map(str::to_owned) {
            control.client_mut(id).into_iter().for_each(|it| it.change = Some(Arc::clone(&change)));
            return self.translate(id, Job::ByToken(token, change, settings));
        }
        let caller = self.parts.server.caller_of_request(id);
        self.translate(id, Job::By(caller, Box::new(Job::Attempt(change, settings))));
    }

    /// Starts the search for the option that made a token's change fail, and returns whether it did.
    pub(super) fn find_field(&mut self, id: u64, failure: &Failure) -> bool {
        if matches!(
            failure.known_code(),
            Some(FailureCode::ConfigInvalid | FailureCode::ConfigRejected)
        ) && let Some(change) =
            self.parts.server.control.client_mut(id).and_then(|it| it.change.take())
        {
            self.end_change(id);
            let settings = Arc::clone(self.parts.member.state().settings());
            self.translate(id, Job::FindField(failure.clone(), change, settings));
            return true;
        }
        false
    }

    /// Takes the request `id` out of the queue of configuration changes, if it is there.
    pub(super) fn end_change(&mut self, id: u64) {
        if let Some(change) = self.changes.remove(id) {
            self.parts.storage.discard(Discarded::new("a configuration change", change));
        }
    }

    /// Passes the cluster-wide configuration that the member's state machine has returned on to the
    /// operator who asked for it.
    pub(super) fn show_settings(
        &mut self,
        id: u64,
        mut reply: Box<SettingsReply>,
        with_keys: bool,
    ) {
        reply.at_next_start.extend_from_slice(&self.file_edits.at_next_start);
        self.translate(id, Job::Show { reply, with_keys });
    }

    pub(super) fn translate(&mut self, id: u64, job: Job) {
        let secret = self.parts.member.state().mark_secret();
        // The queue has room for the file's edits, because it is longer than the number of clients.
        let access_of = |request| match request {
            FILE_EDITS_REQUEST => Some(Access::Full),
            request => self.parts.server.control.client(request).map(|(_, access)| access),
        };
        if !self.parts.settings.translator.submit(id, job, secret, access_of) {
            let why = "too many requests to show or change the configuration are waiting";
            let answer = refusal(FailureCode::Busy, why, "try again in a moment");
            self.end_change(id);
            self.parts.server.answer(clock::now(), id, answer);
        }
    }
}
