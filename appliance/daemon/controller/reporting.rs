//! The controller's event log, temporary log levels and updates to the guardian.

use super::Controller;
use crate::common::clock;
use crate::common::log;
use crate::daemon::api::refusal;
use holdfast_api::{Done, FailureCode, ResponseKind, SetLogLevel};
use holdfast_packet::Nanos;

/// The maximum duration of a temporary log level: long enough to catch a fault that occurs once a
/// day.
const TEMPORARY_LEVEL_S_MAX: u32 = 24 * 3_600;

impl Controller {
    /// Passes new audit records and VPN session records to the threads that write them.
    pub(super) fn write_records(&mut self, now: Nanos) {
        self.parts.records.write_audit(|| self.parts.server.audit.poll());
        // The open sessions of a member that is cut off or still catching up are out of date.
        let member = &self.parts.member;
        self.parts.records.write_sessions(
            now,
            member.state().sessions().log(),
            member.is_current(),
        );
    }

    /// Moves newly queued events into the daemon's event log, together with the current ownership
    /// epoch.
    pub(super) fn record_events(&mut self) {
        let owner = self.parts.member.state().owner();
        self.history.drain_queue(owner.map_or(0, |owner| owner.epoch.0));
    }

    /// Keeps the cluster's feature level (the features that all members may use) from rising while
    /// this appliance may still roll back its upgrade.
    pub(super) fn follow_level(&mut self) {
        self.parts.member.set_release_on_trial(self.trial.is_on_trial());
    }

    /// Gives the guardian (crash monitor) the current addresses of the members to notify of a
    /// crash.
    pub(super) fn update_guardian(&mut self) {
        let Some(guardian) = &mut self.parts.guardian else { return };
        let outcome = guardian.write_members(self.parts.transport.current_addresses());
        let had_failed = std::mem::replace(&mut self.guardian_failed, outcome.is_err());
        if let (Err(error), false) = (outcome, had_failed) {
            log::warn!(%error, "cannot pass the list of members to the guardian (crash monitor); a crash of this daemon may be detected later");
        }
    }

    /// Changes the daemon's log level for a limited time, at an operator's request.
    pub(super) fn set_log_level(&mut self, params: &SetLogLevel) -> ResponseKind {
        if let Err(error) = self.parts.log.set_filter(Some(&params.filter)) {
            let next_action = "specify one of these log levels: error, warn, info, debug or trace";
            let message = format!("cannot set the log level to `{}`: {error}", params.filter);
            return refusal(FailureCode::InvalidRequest, &message, next_action);
        }
        let seconds = params.seconds.min(TEMPORARY_LEVEL_S_MAX);
        self.log_level_expires = Some(clock::now().plus_secs(seconds.into()));
        let text = format!("the log level is {} for the next {seconds} s", params.filter);
        log::info!(event = "log_level", filter = params.filter, seconds, "{text}");
        ResponseKind::Done(Done { operation: 0, text, plan: None })
    }

    pub(super) fn restore_log_level(&mut self, now: Nanos) {
        if self.log_level_expires.take_if(|until| *until <= now).is_some()
            && let Err(error) = self.parts.log.set_filter(None)
        {
            log::warn!(error, "cannot restore the configured log level");
        }
    }
}
