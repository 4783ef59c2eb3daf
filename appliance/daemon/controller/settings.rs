//! Passes the shared configuration between the member, operators and the threads that parse it.

use super::{Controller, ControllerError};
use crate::common::clock;
use crate::daemon::api::refusal;
use crate::daemon::settings::{Job, TaskResult, Translated};
use holdfast_api::{ChangeSettings, FailureKind, ResponseKind};
use holdfast_member::{Input, OperatorRequest, ReadingPurpose, SettingsReply};
use std::sync::Arc;

impl Controller {
    /// Takes one result of the threads that parse and redact the configuration. A result may be
    /// large, so each iteration of the event loop takes only one.
    pub(super) fn handle_settings_result(&mut self) -> Result<(), ControllerError> {
        if let Some(result) = self.parts.settings.poll_report() {
            self.has_pending_work = true;
            return self.handle_parsed_settings(result);
        }
        let Some((id, translated)) = self.parts.settings.translator.poll() else { return Ok(()) };
        self.has_pending_work = true;
        let answer = match translated {
            Translated::Change(Ok(change)) => {
                let request = OperatorRequest::ChangeSettings(Box::new(change));
                return self.handle(Input::Operator { id, request });
            }
            Translated::Change(Err(why)) => refusal(
                FailureKind::Usage,
                &why,
                "correct the configuration and try again; nothing was changed",
            ),
            Translated::Shown(settings) => ResponseKind::Settings(settings),
        };
        self.parts.server.answer(clock::now(), id, answer);
        Ok(())
    }

    fn handle_parsed_settings(&mut self, result: TaskResult) -> Result<(), ControllerError> {
        let (purpose, outcome) = match result {
            TaskResult::Read(purpose, outcome) => (purpose, outcome),
            TaskResult::File(findings) => return self.handle_findings(findings),
            TaskResult::Faults(faults) => {
                self.file_edits.set_faults(faults);
                return Ok(());
            }
        };
        if let ReadingPurpose::InForce(_) = purpose {
            self.review_file();
        }
        if let (ReadingPurpose::InForce(_), Ok(shared)) = (purpose, &outcome) {
            if let Some(agents) = &mut self.parts.agents {
                let targets = shared.targets.iter().map(|it| (it.name.clone(), it.id.0));
                agents.set_targets(targets.collect());
            }
            self.parts.radius.set_servers(shared.radius.clone());
            self.parts.disconnects.set_servers(shared.radius.clone());
            self.parts.checker.set_targets(&shared.targets, &shared.services);
            self.parts.public_key.configure_tls(&shared.connections, &shared.credentials);
        }
        self.handle(Input::SettingsRead { purpose, outcome })
    }

    /// Starts an operator's change of the cluster-wide configuration.
    pub(super) fn change_settings(&mut self, id: u64, change: ChangeSettings) {
        let settings = Arc::clone(self.parts.member.state().settings());
        self.translate(id, Job::Change(change, settings));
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

    fn translate(&mut self, id: u64, job: Job) {
        let secret = self.parts.member.state().mark_secret();
        let access_of = |request| self.parts.server.access_of_request(request);
        if !self.parts.settings.translator.submit(id, job, secret, access_of) {
            let why = "too many requests to show or change the configuration are waiting";
            let answer = refusal(FailureKind::Degraded, why, "try again in a moment");
            self.parts.server.answer(clock::now(), id, answer);
        }
    }
}
