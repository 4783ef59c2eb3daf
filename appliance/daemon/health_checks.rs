//! Active health checks of targets (backends), in addition to the health that `holdfast-target`
//! reports.
//!
//! ```text
//!   thread per target: connect from the inside address --> debounce --> changed? --> channel, wake
//! ```
//!
//! Checks are sent through the kernel interface of the inside port, which has this member's inside
//! address. Every member runs the checks, so a standby knows the results before it takes over.
//!
//! A check that cannot be run on this member says nothing about its target. The target keeps its
//! last result, and [`Checker::local_fault`] returns the reason.

use crate::common::deadline::DeadlineStream;
use crate::common::log;
use crate::config::Traffic;
use holdfast_cluster::TargetId;
use holdfast_member::{Check, TargetConfig};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, retry_on_intr};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme};
use socket2::{Domain, Socket, Type};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{fmt, thread};

/// The pause between two health checks of a target. `IO_TIMEOUT` is a health check's timeout for
/// connecting and for each read or write.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const IO_TIMEOUT: Duration = Duration::from_secs(1);
/// The time limit for a health check's whole exchange after connecting, so that a target cannot
/// keep its check open by answering slowly.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of health check threads that the controller restarts in one iteration of its
/// event loop.
const RESTARTS_PER_TURN: usize = 4;
/// The number of consecutive results that change a target's health, so that one lost segment is not
/// an outage.
const FAILURES: u8 = 3;
const SUCCESSES: u8 = 2;
/// The number of bytes of an HTTP response up to the end of its status code.
const STATUS_LEN: usize = 12;
/// The maximum number of bytes that are read to find the final status behind interim responses.
const RESPONSE_BYTES_MAX: u64 = 64 * 1_024;

/// The ID of a backend server whose health has changed, and whether its health check now passes.
type HealthChange = (TargetId, bool);

/// A callback that wakes the thread that calls [`Checker::poll`].
type Wake = Arc<dyn Fn() + Send + Sync>;

/// A function that starts a health check thread. Tests replace it.
type Spawn = fn(Box<dyn FnOnce() + Send>) -> io::Result<()>;

/// The runner of health checks, with one thread per target.
pub struct Checker {
    own: Option<Ipv4Addr>,
    /// The backend servers that have a health check. A check's thread ends when its token is
    /// dropped.
    checks: BTreeMap<TargetId, (TargetConfig, Arc<()>)>,
    /// The reason for each target's health check that cannot be run at present.
    faults: BTreeMap<TargetId, String>,
    /// The targets whose health check thread has ended or did not start, with the time of the next
    /// attempt.
    restarts: VecDeque<(Instant, TargetId)>,
    reports: (Sender<Message>, Receiver<Message>),
    wake: Wake,
    spawn: Spawn,
}

/// A report from a health check thread, with the thread's target and the token that identifies the
/// thread.
type Message = (TargetId, Weak<()>, CheckReport);

#[derive(Debug, PartialEq, Eq)]
enum CheckReport {
    Healthy(bool),
    /// The reason why this member cannot run the health check, or `None` if the check can be run.
    LocalFault(Option<String>),
    Ended,
}

/// The reason why a health check of a target failed.
#[derive(Debug)]
enum Failure {
    /// This member could not run the health check, so the result says nothing about the target.
    Local(io::Error),
    /// The backend server did not answer the health check, or answered wrongly.
    Target(io::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match Errno::from_io_error(&error) {
            Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::NOBUFS) => Self::Local(error),
            _ => Self::Target(error),
        }
    }
}

impl fmt::Debug for Checker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checker").field("checks", &self.checks.keys()).finish_non_exhaustive()
    }
}

impl Checker {
    /// Creates a health checker that connects from this member's inside address, if a kernel
    /// interface has that address. `wake` is called whenever there is something to poll.
    pub fn new(traffic: Option<&Traffic>, wake: Wake) -> Self {
        let inside = traffic.map(|traffic| &traffic.inside);
        let own = inside.and_then(|inside| inside.address.filter(|_| inside.kernel.is_some()));
        let mut new = Self {
            own,
            checks: BTreeMap::new(),
            faults: BTreeMap::new(),
            restarts: VecDeque::new(),
            reports: channel(),
            wake,
            spawn: |body| {
                thread::Builder::new().name("holdfast-check".into()).spawn(body).map(drop)
            },
        };
        new.set_targets(traffic.map_or(&[], |traffic| &traffic.targets));
        new
    }

    /// Replaces the set of backend servers on which health checks are run.
    pub fn set_targets(&mut self, targets: &[TargetConfig]) {
        self.checks.retain(|_, (known, _)| targets.contains(known));
        self.faults.retain(|id, _| self.checks.contains_key(id));
        self.restarts.retain(|(_, id)| self.checks.contains_key(id));
        for target in targets.iter().filter(|target| target.check.is_some()) {
            if !self.checks.contains_key(&target.id) {
                self.start(target.clone());
            }
        }
    }

    /// Returns the next change in a target's health. Call this in every iteration of the event
    /// loop: it also updates [`Self::local_fault`] and restarts threads.
    pub fn poll(&mut self) -> Option<HealthChange> {
        while let Ok((id, token, report)) = self.reports.1.try_recv() {
            // A report from a check that has been changed or removed is out of date.
            if token.strong_count() == 0 {
                continue;
            }
            match report {
                CheckReport::Healthy(serves) => return Some((id, serves)),
                CheckReport::LocalFault(reason) => self.set_fault(id, reason),
                CheckReport::Ended => {
                    if !self.faults.contains_key(&id) {
                        self.set_fault(id, Some("the health check thread has exited".into()));
                    }
                    self.restarts.push_back((Instant::now() + CHECK_INTERVAL, id));
                }
            }
        }
        for _ in 0..RESTARTS_PER_TURN {
            let due = self.restarts.pop_front_if(|(at, _)| *at <= Instant::now());
            let (target, _) = self.checks.remove(&due?.1)?;
            self.start(target);
        }
        None
    }

    /// Returns the reason while a health check cannot be run on this member, as of the last
    /// [`Self::poll`].
    #[must_use]
    pub fn local_fault(&self) -> Option<String> {
        let (id, reason) = self.faults.first_key_value()?;
        let name = &self.checks.get(id)?.0.name;
        Some(format!("this member cannot run the health check of target {name}: {reason}"))
    }

    fn start(&mut self, target: TargetConfig) {
        // The configuration allows no check of an IPv6 target: the kernel's interface has no IPv6
        // address.
        let (Some(check), IpAddr::V4(address)) = (target.check.clone(), target.address) else {
            return;
        };
        let (id, name, token) = (target.id, target.name.clone(), Arc::new(()));
        let weak = Arc::downgrade(&token);
        self.checks.insert(id, (target, token));
        let Some(own) = self.own else {
            let reason = "the daemon was started without inside.address and inside.kernel; set both and restart \
                holdfastd";
            return self.set_fault(id, Some(reason.into()));
        };
        let (reports, wake) = (self.reports.0.clone(), Arc::clone(&self.wake));
        let reporter = Reporter { id, token: weak, reports, wake };
        let body = move || {
            let mut watch = TargetMonitor::default();
            while reporter.token.strong_count() > 0 {
                watch.record(&name, run_check(own, address, &check), |it| reporter.send(it));
                thread::sleep(CHECK_INTERVAL);
            }
        };
        if let Err(error) = (self.spawn)(Box::new(body)) {
            self.set_fault(id, Some(format!("cannot start a thread: {error}")));
        }
    }

    fn set_fault(&mut self, id: TargetId, reason: Option<String>) {
        let had_fault = !self.faults.is_empty();
        match reason {
            Some(reason) => self.faults.insert(id, reason),
            None => self.faults.remove(&id),
        };
        // A shortage hits the checks of all targets at once, and is logged once.
        match self.local_fault() {
            Some(fault) if !had_fault => log::warn!(event = "check", "{fault}"),
            None if had_fault => {
                log::info!(event = "check", "this member can run health checks again")
            }
            _ => {}
        }
    }
}

/// A health check thread's link to the [`Checker`]. Dropping it reports the thread's end, also
/// after a panic or a failed start.
struct Reporter {
    id: TargetId,
    token: Weak<()>,
    reports: Sender<Message>,
    wake: Wake,
}

impl Reporter {
    fn send(&self, report: CheckReport) {
        // If the checker is gone, the thread ends in its next iteration.
        let _sent = self.reports.send((self.id, self.token.clone(), report));
        (self.wake)();
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.send(CheckReport::Ended);
    }
}

/// The state of the thread that checks the health of one target.
#[derive(Debug, Default)]
struct TargetMonitor {
    debouncer: HealthDebouncer,
    /// Whether the previous health check could be run; `None` before the first check.
    could_run: Option<bool>,
}

impl TargetMonitor {
    /// Takes the outcome of a target's health check and reports what has changed.
    fn record(
        &mut self,
        name: &str,
        outcome: Result<(), Failure>,
        mut report: impl FnMut(CheckReport),
    ) {
        let (fault, answer) = match outcome {
            Ok(()) => (None, Some(Ok(()))),
            Err(Failure::Target(error)) => (None, Some(Err(error))),
            Err(Failure::Local(error)) => (Some(error.to_string()), None),
        };
        if self.could_run.replace(fault.is_none()) != Some(fault.is_none()) {
            report(CheckReport::LocalFault(fault));
        }
        let Some(answer) = answer else { return };
        let Some(serves) = self.debouncer.record(answer.is_ok()) else { return };
        match answer {
            Err(error) => {
                log::warn!(event = "check", target = name, %error, "target {name} failed its health check");
            }
            Ok(()) => {
                log::info!(event = "check", target = name, "target {name} passed its health check")
            }
        }
        report(CheckReport::Healthy(serves));
    }
}

/// A target's current health, and the number of consecutive results that contradict it.
#[derive(Debug, Default)]
struct HealthDebouncer {
    is_healthy: Option<bool>,
    contrary_results: u8,
}

impl HealthDebouncer {
    /// Records the result of a check, and returns the target's health if it has changed.
    fn record(&mut self, served: bool) -> Option<bool> {
        if self.is_healthy == Some(served) {
            self.contrary_results = 0;
            return None;
        }
        self.contrary_results = self.contrary_results.saturating_add(1);
        let needed = if served { SUCCESSES } else { FAILURES };
        // The first result is reported at once if it is a success; failures must reach the
        // threshold.
        let is_new = self.contrary_results >= needed || served && self.is_healthy.is_none();
        if !is_new {
            return None;
        }
        self.contrary_results = 0;
        self.is_healthy.replace(served);
        Some(served)
    }
}

fn run_check(own: Ipv4Addr, target: Ipv4Addr, check: &Check) -> Result<(), Failure> {
    let (Check::Tcp { port } | Check::Http { port, .. } | Check::Tls { port, .. }) = check;
    let socket = begin_connecting(own, (target, *port).into())?;
    let connected = finish_connecting(socket)?;
    let stream = DeadlineStream::new(&connected, EXCHANGE_TIMEOUT, IO_TIMEOUT);
    match check {
        Check::Tcp { .. } => Ok(()),
        Check::Http { path, .. } => Ok(check_http(stream, target, path)?),
        Check::Tls { name, .. } => Ok(check_tls(stream, name)?),
    }
}

/// Starts a TCP connection to the target. Any failure before the SYN is sent is this member's
/// fault: no descriptor, no source address or port, no route.
fn begin_connecting(own: Ipv4Addr, target: SocketAddr) -> Result<Socket, Failure> {
    let local = |what: String, error: io::Error| {
        Failure::Local(io::Error::new(error.kind(), format!("cannot {what}: {error}")))
    };
    let socket = Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None)
        .map_err(|error| local("open a socket".into(), error))?;
    let source = SocketAddr::from((own, 0));
    socket.bind(&source.into()).map_err(|error| local(format!("bind to {own}"), error))?;
    let Err(error) = socket.connect(&target.into()) else { return Ok(socket) };
    match Errno::from_io_error(&error) {
        Some(Errno::INPROGRESS) => Ok(socket),
        // A target on this host can refuse at once.
        Some(Errno::CONNREFUSED) => Err(Failure::Target(error)),
        _ => Err(local(format!("send to {target}"), error)),
    }
}

fn finish_connecting(socket: Socket) -> io::Result<TcpStream> {
    let limit = Timespec::try_from(IO_TIMEOUT).map_err(io::Error::other)?;
    if retry_on_intr(|| poll(&mut [PollFd::new(&socket, PollFlags::OUT)], Some(&limit)))? == 0 {
        return Err(io::ErrorKind::TimedOut.into());
    }
    if let Some(error) = socket.take_error()? {
        return Err(error);
    }
    socket.set_nonblocking(false)?;
    socket.set_linger(Some(Duration::ZERO))?;
    Ok(socket.into())
}

fn check_http(mut stream: DeadlineStream<'_>, host: Ipv4Addr, path: &str) -> io::Result<()> {
    // Send the request in one write: a server may answer the first segment and close, and further
    // segments would then reset the connection.
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: holdfast\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes())?;
    match final_status(stream)? {
        200..400 => Ok(()),
        status => Err(io::Error::other(format!("the target returned HTTP status {status}"))),
    }
}

/// Reads the status of the final response. Interim responses such as 103 may precede it (RFC 9110
/// section 15.2).
fn final_status(stream: impl Read) -> io::Result<u16> {
    let mut reader = BufReader::new(stream.take(RESPONSE_BYTES_MAX));
    loop {
        let mut answer = [0; STATUS_LEN];
        reader.read_exact(&mut answer)?;
        let status = str::from_utf8(&answer).ok().and_then(|line| line.strip_prefix("HTTP/1."));
        // The last digit of the HTTP version and a space precede the status code.
        let status = status.and_then(|rest| rest.get(2..)?.parse::<u16>().ok());
        match status {
            // After 101 the connection no longer speaks HTTP.
            Some(100 | 102..200) => skip_headers(&mut reader)?,
            Some(status) => return Ok(status),
            None => return Err(io::Error::other("the target's response is not HTTP/1.x")),
        }
    }
}

/// Skips the rest of a status line and the headers after it.
fn skip_headers(reader: &mut impl BufRead) -> io::Result<()> {
    reader.skip_until(b'\n')?;
    let mut line = Vec::new();
    while reader.read_until(b'\n', &mut line)? > 0 {
        if line.trim_ascii().is_empty() {
            return Ok(());
        }
        line.clear();
    }
    Err(io::Error::other("the target's interim (1xx) HTTP response is incomplete or too long"))
}

/// Completes a TLS handshake and checks that the server's certificate is for `name`. Verifying the
/// issuer is left to the target's clients.
fn check_tls(mut stream: DeadlineStream<'_>, name: &str) -> io::Result<()> {
    let provider = Arc::new(ring::default_provider());
    let verifier = Arc::new(NameOnlyVerifier { provider: Arc::clone(&provider) });
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
    let mut tls = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
    while tls.is_handshaking() {
        tls.complete_io(&mut stream)?;
    }
    Ok(())
}

/// A verifier that accepts any certificate with the expected name, regardless of its issuer.
#[derive(Debug)]
struct NameOnlyVerifier {
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for NameOnlyVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = rustls::server::ParsedCertificate::try_from(certificate)?;
        rustls::client::verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    const HERE: Ipv4Addr = Ipv4Addr::LOCALHOST;

    #[test]
    fn target_health_changes_only_after_consecutive_results_or_a_first_success() {
        let mut debouncer = HealthDebouncer::default();
        let answers = [true, false, false, true, false, false, false, true, false, true, true];
        let reported: Vec<_> =
            answers.map(|served| debouncer.record(served)).into_iter().enumerate().collect();
        let reported: Vec<_> =
            reported.into_iter().filter_map(|(at, reports)| Some((at, reports?))).collect();
        assert_eq!(reported, [(0, true), (6, false), (10, true)]);
        let mut debouncer = HealthDebouncer::default();
        assert_eq!(
            [false, false, false].map(|served| debouncer.record(served)),
            [None, None, Some(false)]
        );
    }

    /// Starts a mock backend server that answers one connection with `answer`, and returns the
    /// listening port.
    fn serve(answer: &'static str) -> u16 {
        let listener = TcpListener::bind((HERE, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let _asked = stream.read(&mut [0; 1_024]);
            let _answered = stream.write_all(answer.as_bytes());
        });
        port
    }

    /// Serves one TLS handshake of `version` with a certificate for `names`, and returns the
    /// listening port.
    fn serve_tls(names: &[&str], version: &'static rustls::SupportedProtocolVersion) -> u16 {
        let names: Vec<_> = names.iter().map(ToString::to_string).collect();
        let created = rcgen::generate_simple_self_signed(names).unwrap();
        let key =
            rustls::pki_types::PrivateKeyDer::Pkcs8(created.signing_key.serialize_der().into());
        let config =
            rustls::ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
                .with_protocol_versions(&[version])
                .unwrap()
                .with_no_client_auth()
                .with_single_cert(vec![created.cert.der().clone()], key)
                .unwrap();
        let listener = TcpListener::bind((HERE, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut tls = rustls::ServerConnection::new(Arc::new(config)).unwrap();
            while tls.is_handshaking() && tls.complete_io(&mut stream).is_ok() {}
        });
        port
    }

    #[test]
    fn tls_health_check_passes_only_if_the_certificate_matches_the_name() {
        for version in rustls::ALL_VERSIONS {
            for (name, is_healthy) in [
                ("www.example.org", true),
                ("a.apps.example.org", true),
                ("example.org", false),
                ("www.example.com", false),
            ] {
                let port = serve_tls(&["www.example.org", "*.apps.example.org"], version);
                let answer = run_check(HERE, HERE, &Check::Tls { port, name: name.into() });
                assert_eq!(answer.is_ok(), is_healthy, "{version:?}, {name}: {answer:?}");
            }
        }
    }

    #[test]
    fn http_health_check_passes_only_on_a_final_2xx_or_3xx_status() {
        for (answer, is_healthy) in [
            ("HTTP/1.1 200 OK\r\n\r\n", true),
            ("HTTP/1.0 302 Found\r\n\r\n", true),
            ("HTTP/1.1 503 Service Unavailable\r\n\r\n", false),
            ("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\n\r\n", true),
            ("HTTP/1.1 100\r\n\r\nHTTP/1.1 102\nA: b\n\nHTTP/1.1 200 OK\r\n\r\n", true),
            ("HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 503 No\r\n\r\n", false),
            ("HTTP/1.1 103 Early Hints\r\n\r\n", false),
            ("HTTP/1.1 101 Switching Protocols\r\n\r\nHTTP/1.1 200 OK\r\n\r\n", false),
            ("SSH-2.0-OpenSSH_9.2p1\r\n", false),
            ("", false),
        ] {
            let check = Check::Http { port: serve(answer), path: "/health".into() };
            assert_eq!(run_check(HERE, HERE, &check).is_ok(), is_healthy, "{answer:?}");
        }
        // Keep the port bound, or the check could get it as its source port and connect to itself.
        let closed = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        closed.bind(&SocketAddr::from((HERE, 0)).into()).unwrap();
        let port = closed.local_addr().unwrap().as_socket().unwrap().port();
        assert!(matches!(run_check(HERE, HERE, &Check::Tcp { port }), Err(Failure::Target(_))));
        assert!(
            run_check(HERE, HERE, &Check::Tls { port: serve("no TLS"), name: "a.example".into() })
                .is_err()
        );
    }

    #[test]
    fn http_health_check_skips_1xx_responses_only_up_to_a_size_limit() {
        for (count, status) in [(10, Some(200)), (10_000, None)] {
            let answer = "HTTP/1.1 103 Early Hints\r\n\r\n".repeat(count) + "HTTP/1.1 200 OK";
            assert_eq!(final_status(answer.as_bytes()).ok(), status);
        }
    }

    #[test]
    fn local_health_check_failure_is_reported_and_does_not_mark_the_target_down() {
        for errno in [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::NOBUFS] {
            let (mut watch, mut reports) = (TargetMonitor::default(), Vec::new());
            let mut hear = |errno: Option<Errno>| {
                let outcome = errno.map_or(Ok(()), |it| Err(io::Error::from(it).into()));
                watch.record("web1", outcome, |it| reports.push(it));
            };
            hear(None);
            (0..2 * FAILURES).for_each(|_| hear(Some(errno)));
            hear(None);
            (0..FAILURES).for_each(|_| hear(Some(Errno::CONNREFUSED)));
            let fault = CheckReport::LocalFault(Some(io::Error::from(errno).to_string()));
            let well = || CheckReport::LocalFault(None);
            assert_eq!(
                reports,
                [well(), CheckReport::Healthy(true), fault, well(), CheckReport::Healthy(false)]
            );
        }
    }

    fn target(id: u64, check: Check) -> TargetConfig {
        TargetConfig {
            in_default_service: true,
            id: TargetId(id),
            name: format!("web{id}"),
            address: HERE.into(),
            behind: None,
            weight: 1,
            delivery: holdfast_member::Delivery::Clear,
            follows_load: false,
            patience_ms: 0,
            member: None,
            check: Some(check),
            slow_start_ms: 0,
        }
    }

    /// Returns a health checker with this source address, and a function that waits until its
    /// threads report a result.
    fn checker(own: Option<Ipv4Addr>) -> (Checker, impl Fn()) {
        let (wake, woken) = channel();
        let mut checker = Checker::new(None, Arc::new(move || wake.send(()).unwrap_or(())));
        checker.own = own;
        (checker, move || woken.recv_timeout(Duration::from_secs(20)).unwrap())
    }

    fn next_finding(checker: &mut Checker, wait: impl Fn()) -> HealthChange {
        loop {
            match checker.poll() {
                Some(finding) => return finding,
                None => wait(),
            }
        }
    }

    #[test]
    fn health_check_without_its_source_address_is_a_local_fault_until_it_is_removed() {
        let absent = Ipv4Addr::new(192, 0, 2, 77);
        for (own, reason) in [(Some(absent), "bind to 192.0.2.77"), (None, "inside.address")] {
            let (mut checker, wait) = checker(own);
            checker.set_targets(&[target(1, Check::Tcp { port: serve("") })]);
            while checker.local_fault().is_none() {
                wait();
                assert_eq!(checker.poll(), None);
            }
            let fault = checker.local_fault().unwrap();
            assert!(fault.contains("web1") && fault.contains(reason), "{fault}");
            checker.set_targets(&[]);
            assert_eq!(checker.local_fault(), None);
        }
    }

    #[test]
    fn failed_health_check_thread_is_reported_as_a_local_fault_and_restarted() {
        let failures: [(Spawn, &str); 2] = [
            (|_| Err(Errno::AGAIN.into()), "cannot start a thread"),
            (|_| Ok(()), "the health check thread has exited"),
        ];
        for (failing, reason) in failures {
            let (mut checker, wait) = checker(Some(HERE));
            let working = std::mem::replace(&mut checker.spawn, failing);
            checker.set_targets(&[target(1, Check::Tcp { port: serve("") })]);
            assert_eq!(checker.poll(), None);
            assert!(checker.local_fault().unwrap().contains(reason));
            checker.spawn = working;
            checker.restarts[0].0 = Instant::now();
            assert_eq!(next_finding(&mut checker, wait), (TargetId(1), true));
            assert_eq!(checker.local_fault(), None);
        }
    }

    #[test]
    fn hung_health_check_does_not_delay_the_check_of_another_target() {
        let silent = TcpListener::bind((HERE, 0)).unwrap();
        let page = |port| Check::Http { port, path: "/".into() };
        let (mut checker, wait) = checker(Some(HERE));
        checker.set_targets(&[
            target(1, page(silent.local_addr().unwrap().port())),
            target(2, page(serve("HTTP/1.1 200 OK\r\n\r\n"))),
        ]);
        assert_eq!(next_finding(&mut checker, wait), (TargetId(2), true));
        assert_eq!(checker.local_fault(), None);
    }

    #[test]
    fn health_check_of_a_target_that_answers_byte_by_byte_fails_at_the_deadline() {
        let listener = TcpListener::bind((HERE, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            for byte in *b"HTTP/1.1 200 OK" {
                let _closed = stream.write_all(&[byte]);
                // Each pause is within the limit of one read, and the whole answer is not.
                thread::sleep(IO_TIMEOUT / 4);
            }
        });
        let answer = run_check(HERE, HERE, &Check::Http { port, path: "/".into() });
        let Err(Failure::Target(error)) = answer else { panic!("{answer:?}") };
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
