//! Reloads this member's cluster certificates at run time.

use super::Controller;
use crate::common::clock;
use crate::common::log;
use crate::common::pki::{Credentials, PkiError};
use crate::daemon::api::refusal;
use crossbeam::channel::{Receiver, Sender, unbounded};
use holdfast_api::{Done, FailureKind, ResponseKind};
use std::thread::Builder;

/// The maximum number of concurrent certificate reloads: enough for a few operators and a signal.
const RELOADS_MAX: usize = 8;

/// The ID of the request that started a certificate reload, if any, and the result of the reload.
type ReloadResult = (Option<u64>, Result<Credentials, PkiError>);

/// The state of certificate reloads, which run in separate threads so that a slow disk cannot block
/// the controller.
#[derive(Debug)]
pub(super) struct CertificateReader {
    report: Sender<ReloadResult>,
    results: Receiver<ReloadResult>,
    in_progress: usize,
    /// The reason why this member's cluster certificate files were refused when they were last
    /// read.
    pub(super) problem: Option<String>,
}

impl Default for CertificateReader {
    fn default() -> Self {
        // The channel holds at most RELOADS_MAX results.
        let (report, results) = unbounded();
        Self { report, results, in_progress: 0, problem: None }
    }
}

impl Controller {
    /// Starts a certificate reload for the request `request_id`, or for SIGHUP if it is `None`.
    pub(super) fn reload_certificates(&mut self, request_id: Option<u64>) {
        let reader = &mut self.certificates;
        let (report, wake) = (reader.report.clone(), self.parts.event_loop.wake());
        let cluster = self.parts.config.cluster.clone();
        let read = move || {
            let read = Credentials::load(&cluster.ca, &cluster.certificate, &cluster.key);
            // The send fails only if the daemon is shutting down.
            let _ended = report.send((request_id, read));
            wake();
        };
        let thread = Builder::new().name("holdfast-certificates".into());
        if reader.in_progress < RELOADS_MAX && thread.spawn(read).is_ok() {
            reader.in_progress = reader.in_progress.saturating_add(1);
        } else {
            let problem = "too many certificate reloads are in progress, or holdfastd cannot start a thread to read the certificate files";
            self.report_certificates(request_id, Err(problem.to_owned()));
        }
    }

    /// Applies the results of finished certificate reloads.
    pub(super) fn apply_reloaded_certificates(&mut self) {
        while let Ok((request_id, read)) = self.certificates.results.try_recv() {
            self.certificates.in_progress = self.certificates.in_progress.saturating_sub(1);
            let outcome =
                read.map_err(|error| error.to_string()).and_then(|it| self.set_credentials(it));
            self.certificates.problem = outcome.as_ref().err().cloned();
            self.report_certificates(request_id, outcome);
        }
    }

    fn set_credentials(&mut self, credentials: Credentials) -> Result<&'static str, String> {
        let present = self.parts.transport.credentials();
        if credentials.is_same(present) {
            return Ok("this member's certificate files have not changed");
        }
        if credentials.cluster_seed("configuration") != self.parts.settings_seed {
            return Err("the CA certificates in `cluster.ca` belong to another cluster".to_owned());
        }
        if let Some(agents) = &mut self.parts.agents {
            agents.set_credentials(credentials.clone());
        }
        self.parts.transport.set_credentials(&credentials);
        Ok("the new certificates are in use on this member")
    }

    fn report_certificates(&mut self, request_id: Option<u64>, outcome: Result<&str, String>) {
        match &outcome {
            Ok(what) => log::info!(event = "certificates", "{what}"),
            Err(problem) => log::error!(
                event = "certificates",
                "cannot reload this member's certificates, so the previous certificates stay in use: {problem}"
            ),
        }
        let Some(request_id) = request_id else { return };
        let next_action = "fix the problem and try again; the previous certificates stay in use";
        let answer = match outcome {
            Ok(what) => ResponseKind::Done(Done { operation: 0, text: what.to_owned() }),
            Err(problem) => refusal(FailureKind::Failed, &problem, next_action),
        };
        self.parts.server.answer(clock::now(), request_id, answer);
    }
}
