//! Reloads this member's cluster certificates at run time, and enforces the revocations.

use super::{Controller, ControllerError};
use crate::common::clock;
use crate::common::log;
use crate::common::mailbox::{Mailbox, MailboxSender, mailbox};
use crate::common::pki::files::first_unused;
use crate::common::pki::{CaKey, Credentials, PkiError};
use crate::daemon::agent_listener::AgentListener;
use crate::daemon::api::refusal;
use holdfast_api::{Done, Failure, FailureCode, ResponseKind, Revoke};
use holdfast_cluster::{RestrictedCa, Revoked};
use holdfast_member::{Input, OperatorRequest};
use holdfast_packet::Nanos;
use std::thread::Builder;

/// The maximum number of concurrent certificate reloads: enough for a few operators and a signal.
const RELOADS_MAX: usize = 8;

const BUSY: &str = "too many certificate reloads are in progress, or holdfastd cannot start a thread to read the certificate files";

/// The maximum length of the name in a target's revocation.
const NAME_BYTES_MAX: usize = 256;

/// The result of reading this member's certificate files.
#[derive(Debug)]
enum Read {
    /// A reload, with the ID of the request that started it, if any.
    Credentials(Option<u64>, Result<Credentials, PkiError>),
    /// The search for the CA's key, which precedes the revocation of a member.
    CaKey { id: u64, member: u64, force: bool, is_present: bool },
}

/// The state of certificate reloads, which run in separate threads so that a slow disk cannot block
/// the controller.
#[derive(Debug)]
pub(super) struct CertificateReader {
    report: MailboxSender<Read>,
    results: Mailbox<Read>,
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
        let (report, results) = mailbox();
        Self { report, results, in_progress: 0, problem: None, files, enforced: (0, 0) }
    }
}

impl Controller {
    /// Runs `read` on a new thread, and returns whether that was possible.
    fn read_files(&mut self, read: impl FnOnce() -> Read + Send + 'static) -> bool {
        let reader = &mut self.certificates;
        let (report, wake) = (reader.report.clone(), self.parts.event_loop.wake());
        let read = move || {
            // The send fails only if the daemon is shutting down.
            report.send(read());
            wake();
        };
        let thread = Builder::new().name("holdfast-certificates".into());
        let is_started = reader.in_progress < RELOADS_MAX && thread.spawn(read).is_ok();
        reader.in_progress = reader.in_progress.saturating_add(is_started.into());
        is_started
    }

    /// Starts a certificate reload for the request `request_id`, or for SIGHUP if it is `None`.
    pub(super) fn reload_certificates(&mut self, request_id: Option<u64>) {
        let cluster = self.parts.config.cluster.clone();
        let load = move || {
            if let Some(unused) = first_unused([&cluster.ca, &cluster.certificate]) {
                log::warn!("{unused}");
            }
            Credentials::load(&cluster.ca, &cluster.certificate, &cluster.key)
        };
        if !self.read_files(move || Read::Credentials(request_id, load())) {
            self.report_certificates(request_id, Err(BUSY.to_owned()));
        }
    }

    /// Continues the reloads and the revocations whose files have been read.
    pub(super) fn apply_reloaded_certificates(&mut self) -> Result<(), ControllerError> {
        while let Some(read) = self.certificates.results.take() {
            self.certificates.in_progress = self.certificates.in_progress.saturating_sub(1);
            match read {
                Read::Credentials(request_id, read) => {
                    let outcome = read
                        .map_err(|error| error.to_string())
                        .and_then(|it| self.set_credentials(it));
                    self.certificates.problem = outcome.as_ref().err().cloned();
                    self.report_certificates(request_id, outcome);
                }
                Read::CaKey { id, member, force, is_present } => {
                    let restricted_ca = self.restriction(is_present);
                    self.submit_revocation(
                        id,
                        Revoked { id: member, restricted_ca, ..Revoked::default() },
                        force,
                    )?;
                }
            }
        }
        Ok(())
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
        let revocations = self.parts.member.state().revocations();
        let credentials = files.without(revocations.retired_cas())?;
        let credentials = credentials.restricted(revocations.restricted_ca.as_ref())?;
        self.certificates.files = files;
        self.parts.transport.set_credentials(&credentials);
        if let Some(agents) = &mut self.parts.agents {
            agents.set_credentials(credentials);
        }
        Ok(())
    }

    /// On the owner, records the CAs of its files in the log, which retires those that it has
    /// replaced. That waits for the connected members, which would otherwise be locked out.
    pub(super) fn record_cas(&mut self, now: Nanos) {
        let member = &mut self.parts.member;
        if !member.is_active_owner(now) {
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
        let enforced = self.parts.transport.credentials().restricted_ca();
        if before.1 != retired
            || before.0 != version && enforced != revocations.restricted_ca.as_ref()
        {
            self.use_files(self.certificates.files.clone())
                .map_err(|error| ControllerError::HaltedPermanently(error.to_string()))?;
            self.parts.transport.close_untrusted(clock::now());
        }
        if before.1 != retired {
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
        let failure = match (member, &target) {
            (Some(member @ 1..), None) => {
                let ca = self.parts.config.cluster.ca.clone();
                let is_present = move || CaKey::load_all(&ca).is_ok();
                if self.read_files(move || Read::CaKey {
                    id,
                    member,
                    force,
                    is_present: is_present(),
                }) {
                    return Ok(());
                }
                Failure::temporary(BUSY)
            }
            (None, Some(name)) if name.len() <= NAME_BYTES_MAX => {
                let subject = crate::config::target_id(name);
                let keys = self.parts.agents.iter().flat_map(AgentListener::keys);
                let keys = keys.filter(|key| key.id == subject).map(|key| key.pin).collect();
                let revocation = Revoked { id: subject, target, keys, ..Revoked::default() };
                return self.submit_revocation(id, revocation, force);
            }
            _ => Failure::invalid("the request must name one member or one target"),
        };
        self.parts.server.answer(clock::now(), id, ResponseKind::Failure(failure));
        Ok(())
    }

    fn submit_revocation(
        &mut self,
        id: u64,
        mut revocation: Revoked,
        force: bool,
    ) -> Result<(), ControllerError> {
        revocation.unix_ms = clock::unix_ms();
        self.handle(Input::Operator { id, request: OperatorRequest::Revoke { revocation, force } })
    }

    /// Lists the keys in use, if the CA's key must be taken as stolen: a member that has the key
    /// assumes that the revoked member had it too.
    ///
    /// While the CA is being replaced, a machine shows different keys to different members, so no
    /// member knows them all. Shards have no invitations, through which later keys are accepted.
    fn restriction(&self, has_ca_key: bool) -> Option<RestrictedCa> {
        let credentials = self.parts.transport.credentials();
        let [pin] = credentials.trusted_pins()[..] else { return None };
        let is_stolen = has_ca_key || credentials.restricted_ca().is_some();
        (is_stolen && self.parts.config.shard_count() == 1).then(|| {
            let of_agents = self.parts.agents.iter().flat_map(AgentListener::keys);
            let mut keys: Vec<_> = self.parts.transport.member_keys().chain(of_agents).collect();
            keys.sort_by(|one, other| (one.id, &one.pin).cmp(&(other.id, &other.pin)));
            keys.dedup();
            RestrictedCa { pin: pin.into(), keys }
        })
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
            Ok(what) => {
                ResponseKind::Done(Done { operation: 0, text: what.to_owned(), plan: None })
            }
            Err(problem) => refusal(FailureCode::ReloadFailed, &problem, next_action),
        };
        self.parts.server.answer(clock::now(), request_id, answer);
    }
}
