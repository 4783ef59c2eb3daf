//! The EAP-TLS server (RFC 5216, RFC 9190): runs rustls over the fragments that EAP carries.
//!
//! ```text
//!   Output::AskServer --> reassembly --> rustls --> fragments --> Input::ServerAnswered
//! ```
//!
//! TLS 1.2 and 1.3 are supported, without resumption. A login succeeds only with a certificate that
//! the connections' CAs vouch for, and the user's name is taken from it. Handshake state is not
//! replicated, so a handshake that began on a previous owner is refused.
//!
//! Sources are served in turn. If a source has used up its share of handshakes, its next handshake
//! waits until another has ended. The work is done in [`TlsServer::poll_answer`], which must not
//! run on the controller thread.

mod server_config;
#[cfg(test)]
mod tests;

use crate::common::log;
use holdfast_crypto::SecretBytes;
use holdfast_eap::radius::{Answer, Authorization, Conversation, Question};
use holdfast_eap::{CertificateFault, Received, TlsFragments};
use holdfast_ike::{FairQueue, FairTable, Identity, IkeSpi, RemoteAuth, Source};
use holdfast_member::Connection;
use holdfast_packet::Nanos;
use holdfast_pki::{Credential, Trust};
use rustls::{
    AlertDescription, CertificateError, Error, ProtocolVersion, ServerConfig, ServerConnection,
};
use std::collections::{BTreeMap, VecDeque};
use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;

/// The maximum number of concurrent EAP-TLS handshakes, of which one source address may use half.
/// Each handshake takes some tens of kilobytes.
const HANDSHAKES_MAX: usize = 1_000;
/// The number of EAP-TLS logins that may wait to start a handshake: more than IKE has half-open
/// SAs.
const WAITING_MAX: usize = 2_048;
/// The idle timeout of an EAP-TLS handshake in milliseconds, which equals the time that IKE waits
/// for the peer.
const IDLE_TIMEOUT_MS: u64 = 30_000;
/// The length of the exported key material in bytes. Its first `MSK_LEN` bytes are the MSK (RFC
/// 5216 section 2.3).
const MATERIAL_LEN: usize = 128;
const MSK_LEN: usize = 64;
/// The protected success indication that follows a TLS 1.3 handshake (RFC 9190 section 2.5).
const SUCCESS_INDICATION: &[u8] = &[0];

/// The EAP-TLS server, with all handshakes in progress.
#[derive(Debug)]
pub struct TlsServer {
    config: Option<(Arc<Trust>, Arc<ServerConfig>)>,
    /// The gateway's IKE identities (`local_id`), by which its EAP-TLS certificate is chosen.
    identities: Vec<Identity>,
    handshakes: BTreeMap<IkeSpi, Handshake>,
    /// The admitted EAP-TLS handshakes by source address, which limits their number in total and
    /// per address. It includes handshakes whose first request has not been processed yet.
    sources: FairTable<IkeSpi>,
    /// The first requests of new EAP-TLS handshakes, which wait because the limit on concurrent
    /// handshakes, in total or for their source address, is reached.
    waiting: FairQueue<IkeSpi, PendingRequest>,
    /// The EAP-TLS requests that are ready to be processed. Each belongs to an admitted handshake,
    /// so the limit on concurrent handshakes bounds this queue.
    runnable: FairQueue<IkeSpi, PendingRequest>,
    answers: VecDeque<(IkeSpi, Answer)>,
    /// The current time, as most recently passed to the EAP-TLS server by its caller.
    now: Nanos,
}

/// A request from the IKE engine for an EAP-TLS handshake step that has not been answered yet.
#[derive(Debug)]
struct PendingRequest {
    peer: SocketAddr,
    request: Question,
    /// The time at which IKE stops waiting for the answer to an EAP-TLS request.
    deadline: Nanos,
}

impl TlsServer {
    /// Creates an EAP-TLS server that trusts the CAs of these connections and presents the
    /// certificate that best matches the gateway's identities.
    #[must_use]
    pub fn new(
        connections: &[Connection],
        credentials: &[Arc<Credential>],
        identities: Vec<Identity>,
    ) -> Self {
        let mut new = Self {
            config: None,
            identities,
            handshakes: BTreeMap::new(),
            sources: FairTable::new(HANDSHAKES_MAX),
            waiting: FairQueue::new(WAITING_MAX),
            runnable: FairQueue::new(usize::MAX),
            answers: VecDeque::new(),
            now: Nanos::ZERO,
        };
        new.configure(connections, credentials);
        new
    }

    /// Returns whether the peers of a connection log in with EAP-TLS.
    #[must_use]
    pub fn serves(connection: &Connection) -> bool {
        matches!(connection.remote_auth, RemoteAuth::EapTls(_))
    }

    /// Replaces the trusted CAs and the gateway's certificates. The new CAs also apply to
    /// handshakes in progress.
    pub fn configure(&mut self, connections: &[Connection], credentials: &[Arc<Credential>]) {
        // Configuration validation ensures that all EAP-TLS connections trust the same CAs.
        let trust = connections.iter().find_map(|connection| match &connection.remote_auth {
            RemoteAuth::EapTls(trust) => Some(Arc::clone(trust)),
            _ => None,
        });
        self.config = trust.and_then(|trust| match server_config::build(&trust, credentials, &self.identities) {
            Ok(config) => Some((trust, Arc::new(config))),
            Err(error) => {
                log::error!(event = "eap_tls", %error, "cannot set up TLS, so all EAP-TLS logins will fail");
                None
            }
        });
    }

    /// Queues the next step of a peer's EAP-TLS handshake; its answer comes from
    /// [`Self::poll_answer`].
    pub fn submit(&mut self, now: Nanos, ike: IkeSpi, peer: SocketAddr, request: &Question) {
        self.now = now;
        let deadline = now.plus_ms(IDLE_TIMEOUT_MS);
        let pending = PendingRequest { peer, request: request.clone(), deadline };
        if request.conversation.is_none() {
            self.expire(now);
            let dropped = self.waiting.push(ike, Source::verified(peer.ip()), 1, pending);
            self.answers
                .extend(dropped.map(|ike| (ike, Answer::TlsRejected(CertificateFault::Tls))));
        } else if let Some(source) = self.sources.source_of(ike) {
            self.schedule(ike, source, pending);
        } else {
            // The handshake was evicted, or an earlier owner had it.
            self.answers.push_back((ike, Answer::TlsRejected(CertificateFault::Interrupted)));
        }
    }

    /// Drops the EAP-TLS handshakes whose peers have been silent for too long.
    pub fn expire(&mut self, now: Nanos) {
        self.now = now;
        let expired = self.handshakes.iter().filter(|(_, handshake)| handshake.deadline <= now);
        for ike in expired.map(|(ike, _)| *ike).collect::<Vec<_>>() {
            self.interrupt(ike);
        }
    }

    /// Returns whether any EAP-TLS handshake is in progress, so that [`Self::expire`] must be
    /// called.
    #[must_use]
    pub fn has_handshakes(&self) -> bool {
        !self.handshakes.is_empty()
    }

    /// Runs the next queued TLS handshake step, which can take many milliseconds, and returns its
    /// answer.
    pub fn poll_answer(&mut self) -> Option<(IkeSpi, Answer)> {
        while let Some((ike, source, pending)) = self.waiting.pop_if(|it| self.sources.admits(it)) {
            if pending.deadline > self.now {
                self.schedule(ike, source, pending);
            }
        }
        if let Some(answer) = self.answers.pop_front() {
            return Some(answer);
        }
        let (ike, pending) = self.runnable.pop()?;
        let answer = self.answer(ike, &pending).unwrap_or_else(Answer::TlsRejected);
        if !matches!(answer, Answer::Challenge { .. } | Answer::Alert { .. }) {
            self.interrupt(ike);
        }
        Some((ike, answer))
    }

    fn schedule(&mut self, ike: IkeSpi, source: Source, pending: PendingRequest) {
        if let Some(evicted) = self.sources.insert(ike, source) {
            self.interrupt(evicted);
        }
        self.runnable.push(ike, source, 1, pending);
    }

    /// Drops an EAP-TLS handshake, and refuses its request if one is queued.
    fn interrupt(&mut self, ike: IkeSpi) {
        self.handshakes.remove(&ike);
        self.sources.remove(ike);
        if self.runnable.remove(ike).is_some() {
            self.answers.push_back((ike, Answer::TlsRejected(CertificateFault::Tls)));
        }
    }

    fn answer(
        &mut self,
        ike: IkeSpi,
        pending: &PendingRequest,
    ) -> Result<Answer, CertificateFault> {
        let (trust, config) = self.config.as_ref().ok_or(CertificateFault::Tls)?;
        if pending.request.conversation.is_none() {
            let tls =
                ServerConnection::new(Arc::clone(config)).map_err(|_| CertificateFault::Tls)?;
            self.handshakes.insert(ike, Handshake::new(tls));
        }
        let handshake = self.handshakes.get_mut(&ike).ok_or(CertificateFault::Interrupted)?;
        handshake.deadline = self.now.plus_ms(IDLE_TIMEOUT_MS);
        handshake.advance(pending.peer, &pending.request, trust)
    }
}

/// The state of the TLS handshake in one peer's EAP-TLS login.
#[derive(Debug)]
struct Handshake {
    tls: ServerConnection,
    fragments: TlsFragments,
    /// The reason for which an EAP-TLS login is refused once the peer has received our TLS alert.
    fault: Option<CertificateFault>,
    /// The description of the peer's refused certificate, until it is reported.
    certificate: String,
    has_committed: bool,
    deadline: Nanos,
}

impl Handshake {
    fn new(tls: ServerConnection) -> Self {
        let fragments = TlsFragments::default();
        Self {
            tls,
            fragments,
            fault: None,
            certificate: String::new(),
            has_committed: false,
            deadline: Nanos::ZERO,
        }
    }

    fn advance(
        &mut self,
        peer: SocketAddr,
        request: &Question,
        trust: &Trust,
    ) -> Result<Answer, CertificateFault> {
        match self.fragments.receive(&request.eap).map_err(|_| CertificateFault::Tls)? {
            Received::Empty if !self.fragments.has_more() => return self.end(request, trust),
            Received::Empty | Received::Fragment => {}
            Received::Complete(bytes) => {
                if let Some(fault) = self.fault {
                    return Err(fault);
                }
                self.process(peer, &bytes)?;
            }
        }
        let eap = self.fragments.request(&request.eap);
        Ok(match self.fault {
            Some(fault) => {
                Answer::Alert { eap, fault, certificate: std::mem::take(&mut self.certificate) }
            }
            None => Answer::Challenge { eap, conversation: Conversation::default() },
        })
    }

    /// Processes TLS data from the peer and queues the reply. Returns an error if there is no reply
    /// to send.
    fn process(&mut self, peer: SocketAddr, bytes: &[u8]) -> Result<(), CertificateFault> {
        let outcome = self.feed(bytes);
        if let Err(error) = &outcome {
            log::info!(event = "eap_tls", %peer, %error, "an EAP-TLS login failed during the TLS handshake");
            self.fault = Some(fault_of(error));
            self.certificate = server_config::REFUSED_CERTIFICATE.take().unwrap_or_default();
        }
        let mut output = Vec::new();
        while self.tls.wants_write() {
            // Writing to a vector cannot fail.
            self.tls.write_tls(&mut output).map_err(|_| CertificateFault::Tls)?;
        }
        match self.fault {
            Some(fault) if output.is_empty() => Err(fault),
            _ => {
                self.fragments.send(output);
                Ok(())
            }
        }
    }

    fn feed(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        while !bytes.is_empty() {
            let read = self.tls.read_tls(&mut bytes);
            // After a close_notify, rustls reads nothing more, so this loop would never end.
            if read.map_err(|error| Error::General(error.to_string()))? == 0 {
                return Err(Error::AlertReceived(AlertDescription::CloseNotify));
            }
            self.tls.process_new_packets()?;
        }
        let is_tls13 = self.tls.protocol_version() == Some(ProtocolVersion::TLSv1_3);
        if is_tls13 && !self.tls.is_handshaking() && !self.has_committed {
            self.has_committed = true;
            let written = self.tls.writer().write_all(SUCCESS_INDICATION);
            written.map_err(|error| Error::General(error.to_string()))?;
        }
        Ok(())
    }

    /// Completes an EAP-TLS login after the peer's final, empty response.
    fn end(&self, request: &Question, trust: &Trust) -> Result<Answer, CertificateFault> {
        if let Some(fault) = self.fault {
            return Err(fault);
        }
        if self.tls.is_handshaking() {
            return Err(CertificateFault::Tls);
        }
        let certificates = self.tls.peer_certificates().ok_or(CertificateFault::Missing)?;
        let certificates: Vec<&[u8]> = certificates.iter().map(|it| it.as_ref()).collect();
        let unix_s = crate::common::clock::unix_ms() / 1_000;
        let user = trust.identify(unix_s, &certificates, &request.user_name);
        let (user_name, path) =
            user.map_err(|error| fault_of(&server_config::to_tls_error(error)))?;
        let msk = Some(self.msk().ok_or(CertificateFault::Tls)?);
        let terms = Authorization { certificate_path: path.to_bytes(), ..Authorization::default() };
        Ok(Answer::Accept { msk, user_name: Some(user_name), terms })
    }

    fn msk(&self) -> Option<SecretBytes> {
        // RFC 9190 section 2.3, and RFC 5216 section 2.3.
        let (label, context): (&[u8], Option<&[u8]>) = match self.tls.protocol_version()? {
            ProtocolVersion::TLSv1_3 => (b"EXPORTER_EAP_TLS_Key_Material", Some(&[13])),
            _ => (b"client EAP encryption", None),
        };
        let mut material = zeroize::Zeroizing::new([0; MATERIAL_LEN]);
        self.tls.export_keying_material(&mut material[..], label, context).ok()?;
        material.get(..MSK_LEN).map(SecretBytes::from)
    }
}

/// Converts a TLS error to the reason for a failed EAP-TLS login that is reported to the operator.
fn fault_of(error: &Error) -> CertificateFault {
    use CertificateFault as Fault;
    match error {
        Error::NoCertificatesPresented => Fault::Missing,
        Error::InvalidCertificate(error) => match error {
            CertificateError::UnknownIssuer => Fault::Untrusted,
            CertificateError::Expired => Fault::Expired,
            CertificateError::NotValidYet => Fault::NotYetValid,
            CertificateError::Revoked => Fault::Revoked,
            CertificateError::UnknownRevocationStatus => Fault::RevocationUnknown,
            CertificateError::InvalidPurpose => Fault::Usage,
            _ => Fault::Unusable,
        },
        Error::AlertReceived(AlertDescription::CloseNotify | AlertDescription::UserCanceled) => {
            Fault::Tls
        }
        Error::AlertReceived(_) => Fault::Refused,
        _ => Fault::Tls,
    }
}
