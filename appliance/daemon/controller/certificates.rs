//! Reloads this member's cluster certificates at run time, and enforces the revocations.

use super::{Controller, ControllerError};
use crate::common::clock;
use crate::common::log;
use crate::common::pki::{Credentials, PkiError};
use crate::daemon::api::refusal;
use crossbeam::channel::{Receiver, Sender, unbounded};
use holdfast_api::{Done, Failure, FailureKind, ResponseKind, Revoke};
use holdfast_cluster::{Revoked, TargetId, level};
use holdfast_member::{Input, OperatorRequest};
use holdfast_packet::Nanos;
use std::thread::Builder;

/// The maximum number of concurrent certificate reloads: enough for a few operators and a signal.
const RELOADS_MAX: usize = 8;

/// The maximum length of the name in a target's revocation.
const NAME_BYTES_MAX: usize = 256;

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
    /// The content of the files in use, which may still include a retired CA.
    files: Credentials,
    /// The version of the revocations that are enforced, and the number of retired CAs in it.
    enforced: (u64, usize),
}

impl CertificateReader {
    pub(super) fn new(files: Credentials) -> Self {
        // The channel holds at most RELOADS_MAX results.
        let (report, results) = unbounded();
        Self { report, results, in_progress: 0, problem: None, files, enforced: (0, 0) }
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
        if credentials.is_same(&self.certificates.files) {
            return Ok("this member's certificate files have not changed");
        }
        if credentials.cluster_seed("configuration") != self.parts.settings_seed {
            return Err("the CA certificates in `cluster.ca` belong to another cluster".to_owned());
        }
        self.use_files(credentials).map_err(|error| error.to_string())?;
        self.record_cas(clock::now());
        Ok("the new certificates are in use on this member")
    }

    /// Uses `files` for new connections, except for what they have from a retired CA.
    fn use_files(&mut self, files: Credentials) -> Result<(), PkiError> {
        let credentials = files.without(self.parts.member.state().revocations().retired_cas())?;
        self.certificates.files = files;
        if !credentials.is_same(self.parts.transport.credentials()) {
            self.parts.transport.set_credentials(&credentials);
            if let Some(agents) = &mut self.parts.agents {
                agents.set_credentials(credentials);
            }
        }
        Ok(())
    }

    /// On the owner, records the CAs of its files in the log, which retires those that it has
    /// replaced. That waits for the connected members, which would otherwise be locked out.
    pub(super) fn record_cas(&mut self, now: Nanos) {
        let member = &mut self.parts.member;
        if !member.is_active_owner(now) || member.state().membership().level() < level::CONTAINMENT
        {
            return;
        }
        let files = self.certificates.files.history();
        if member.state().revocations().cas_after(&files).is_some()
            && self.parts.transport.trusts_all()
        {
            member.record_cas(now, files);
        }
    }

    /// Applies new revocations to the connections. This must precede the member's outputs, which
    /// may have a revoked target's new key.
    pub(super) fn enforce_revocations(&mut self) -> Result<(), ControllerError> {
        let revocations = self.parts.member.state().revocations();
        let (version, retired) = (revocations.version, revocations.retired_cas().len());
        let before = std::mem::replace(&mut self.certificates.enforced, (version, retired));
        if before.1 != retired {
            self.use_files(self.certificates.files.clone())
                .map_err(|error| ControllerError::HaltedPermanently(error.to_string()))?;
            self.parts.transport.close_untrusted(clock::now());
            log::info!(event = "certificates", "the cluster has retired its previous CA");
        }
        if let Some(agents) = self.parts.agents.as_mut().filter(|_| before.0 != version) {
            let revocations = self.parts.member.state().revocations();
            agents.set_revocations(revocations, self.parts.transport.credentials());
        }
        Ok(())
    }

    /// Completes an operator's revocation, and passes it to the member.
    pub(super) fn revoke(&mut self, id: u64, request: Revoke) -> Result<(), ControllerError> {
        let Revoke { member, target, force } = request;
        let (subject, keys) = match (member, &target) {
            (Some(member @ 1..), None) => (member, Vec::new()),
            (None, Some(name)) if name.len() <= NAME_BYTES_MAX => {
                let target = TargetId(crate::config::target_id(name));
                (target.0, self.parts.agents.iter().flat_map(|it| it.keys_of(target)).collect())
            }
            _ => {
                let failure = Failure::invalid("the request must name one member or one target");
                self.parts.server.answer(clock::now(), id, ResponseKind::Failure(failure));
                return Ok(());
            }
        };
        let revocation = Revoked { id: subject, target, unix_ms: clock::unix_ms(), keys };
        self.handle(Input::Operator { id, request: OperatorRequest::Revoke { revocation, force } })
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
