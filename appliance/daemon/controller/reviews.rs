//! Takes every configuration change through its plan, whoever has requested it.
//!
//! ```text
//!   Waiting --the member uses the latest revision--> Planning --consent--> Applying --> Done
//!                                                       +--dry run--> the plan
//!                                                       +--hazard without consent--> Failure
//! ```

use super::requests::view_of;
use super::{Controller, ControllerError};
use crate::common::{clock, log};
use crate::daemon::settings::{Review, Submission};
use holdfast_api::{Done, Failure, FailureCode, Finding, ResponseKind, SettingsPlan};
use holdfast_member::limits::PLANS_MAX;
use holdfast_member::{
    Discarded, Input, OperatorReply, OperatorRequest, ReadingPurpose, SettingsRequest,
};
use holdfast_plan::Request;
use std::collections::BTreeMap;

/// The number of reviews from which dry runs are refused. The member keeps room for the plans of one
/// command and one reload, so that dry runs cannot keep a withdrawal out.
const DRY_RUNS_MAX: usize = PLANS_MAX - 2;

/// The changes and dry runs that the member has not answered yet, by request ID.
#[derive(Debug, Default)]
pub(super) struct Reviews(BTreeMap<u64, (Review, Stage)>);

#[derive(Debug)]
enum Stage {
    Waiting { preview: SettingsRequest, change: Option<SettingsRequest> },
    Planning { change: Option<SettingsRequest> },
    Approved { change: SettingsRequest, plan: Box<SettingsPlan> },
    Applying { plan: Box<SettingsPlan> },
}

impl Reviews {
    /// Returns the facts that the parser thread needs to judge a preview.
    pub(super) fn request_for(&self, purpose: ReadingPurpose) -> Box<Request> {
        let ReadingPurpose::Plan { operator } = purpose else { return Box::default() };
        self.0.get(&operator).map(|(review, _)| review.request.clone()).unwrap_or_default().into()
    }

    /// Returns the next request for the member.
    fn poll(&mut self, can_plan: bool) -> Option<(u64, SettingsRequest)> {
        let is_due = |stage: &Stage| match stage {
            Stage::Waiting { .. } => can_plan,
            Stage::Approved { .. } => true,
            Stage::Planning { .. } | Stage::Applying { .. } => false,
        };
        let (id, (review, stage)) = self.0.extract_if(.., |_, (_, stage)| is_due(stage)).next()?;

        let (request, next) = match stage {
            Stage::Waiting { preview, change } => (preview, Stage::Planning { change }),
            Stage::Approved { change, plan } => (change, Stage::Applying { plan }),
            Stage::Planning { .. } | Stage::Applying { .. } => return None,
        };
        self.0.insert(id, (review, next));
        Some((id, request))
    }
}

impl Controller {
    /// Starts the review of a change or a dry run.
    pub(super) fn begin_review(&mut self, id: u64, submission: Submission) {
        let Submission { preview, change, changes, review, token_preview } = submission;
        let is_dry_run = change.is_none();
        self.parts.server.audit.amend(id, &preview.note, is_dry_run, changes);

        if let Some(answer) =
            token_preview.and_then(|it| self.answer_token_preview(id, &preview, it))
        {
            return self.parts.server.answer(clock::now(), id, answer);
        }

        self.reviews.0.insert(id, (review, Stage::Waiting { preview, change }));
        if is_dry_run && self.reviews.0.len() > DRY_RUNS_MAX {
            let failure =
                Failure::temporary("too many configuration changes are being previewed at once");
            self.handle_reply(id, OperatorReply::Refused(failure));
        }
    }

    /// Asks the member for one plan, or for one change whose plan is approved.
    pub(super) fn advance_reviews(&mut self) -> Result<(), ControllerError> {
        let can_plan = !self.parts.member.is_reading_settings();
        let Some((id, request)) = self.reviews.poll(can_plan) else { return Ok(()) };

        self.has_pending_work = true;
        self.handle(Input::Operator {
            id,
            request: OperatorRequest::ChangeSettings(Box::new(request)),
        })
    }

    /// Returns the answer for the client, or `None` if the member's reply lets the change go on.
    pub(super) fn review_reply(&mut self, id: u64, reply: OperatorReply) -> Option<OperatorReply> {
        let Some((review, stage)) = self.reviews.0.remove(&id) else { return Some(reply) };

        match (stage, reply) {
            (
                Stage::Planning { change },
                OperatorReply::Response(ResponseKind::SettingsPlan(plan)),
            ) => self.judge_plan(id, review, change, plan),
            (Stage::Applying { plan }, OperatorReply::Done(done)) => {
                Some(OperatorReply::Done(with_plan(done, plan)))
            }
            (stage, mut reply) => {
                let is_change = matches!(stage, Stage::Planning { change: Some(_) });
                let is_by_token = self.parts.server.control.token_name(id).is_some();
                self.parts.storage.discard(Discarded::new("a configuration change", stage));
                // Only the CLI's commands know an error as the result of a preview.
                if let OperatorReply::Refused(failure) = &mut reply
                    && failure.known_code() == Some(FailureCode::ConfigInvalid)
                    && is_change
                    && (is_by_token || !review.shows_plan)
                {
                    let (member, why) = (self.parts.config.member.id, &failure.message);
                    let message = format!(
                        "nothing has changed: member {member} cannot use the new configuration: {why}"
                    );
                    *failure = Failure::of(
                        FailureCode::ConfigRejected,
                        &message,
                        "fix the configuration, then try again",
                    );
                }
                Some(reply)
            }
        }
    }

    fn judge_plan(
        &mut self,
        id: u64,
        review: Review,
        change: Option<SettingsRequest>,
        plan: SettingsPlan,
    ) -> Option<OperatorReply> {
        let Some(change) = change else {
            return Some(OperatorReply::Response(ResponseKind::SettingsPlan(plan)));
        };

        self.parts.server.audit.note_hazards(id, &plan);
        let control = &self.parts.server.control;
        let is_allowed = control.check_caller(&view_of(&self.parts.member), id);
        let refusal = match (is_allowed, control.token_name(id)) {
            (Err(failure), _) => Some(failure),
            // The findings of a refusal say as much about a guessed password as those of a dry run.
            (_, Some(token)) if plan.changes.iter().any(|it| it.name.starts_with("user.")) => {
                review.consent.refusal(&plan).map(|refusal| {
                    match self.api.allows_guess(clock::now(), token, true) {
                        true => refusal,
                        false => Failure::of(
                            FailureCode::InProgress,
                            "too many changes of users by this token were refused",
                            "wait a minute, then try again",
                        ),
                    }
                })
            }
            _ => review.consent.refusal(&plan),
        };
        if let Some(failure) = refusal {
            self.parts.storage.discard(Discarded::new("a configuration change", (change, plan)));
            return Some(OperatorReply::Refused(failure));
        }

        // A command that is repeated without effect leaves no audit record.
        if plan.changes.is_empty()
            && review.shows_plan
            && self.parts.server.control.token_name(id).is_none()
        {
            self.parts.server.audit.cancel(id);
        }
        self.reviews.0.insert(id, (review, Stage::Approved { change, plan: Box::new(plan) }));
        self.has_pending_work = true;
        None
    }
}

/// Adds its plan to the answer to a change, and logs the hazards that were accepted.
fn with_plan(done: Done, plan: Box<SettingsPlan>) -> Done {
    let revision = done.operation;
    for Finding { code, what, .. } in plan.findings.iter().filter(|it| it.is_hazard()) {
        log::warn!(event = "configuration", "revision {revision} has the hazard {code}: {what}");
    }
    Done { plan: Some(plan), ..done }
}
