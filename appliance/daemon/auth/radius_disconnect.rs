//! The thread that receives Disconnect-Requests from RADIUS servers (RFC 5176).
//!
//! ```text
//!   a server --UDP--> holdfast-radius --Input::Disconnect--> the member
//!            <--UDP--                 <--Output::Disconnected--
//! ```
//!
//! Only authenticated requests reach the controller, and [`DisconnectServer`] limits their number,
//! which also bounds both channels.

use crate::common::mailbox::{Mailbox, mailbox};
use crate::common::{clock, log, os};
use crossbeam::channel::{Receiver, Sender, TryRecvError, unbounded};
use holdfast_api::Problem;
use holdfast_eap::radius::{
    DisconnectServer, Disposition, Dropped, ErrorCause, Response, Server, SessionFilter,
};
use holdfast_member::Input;
use holdfast_packet::Nanos;
use mio::net::UdpSocket;
use mio::{Events, Interest, Poll, Token, Waker};
use socket2::{Domain, Socket, Type};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::Builder;
use std::time::Duration;

/// The maximum length of a RADIUS packet in bytes (RFC 2865 section 3).
const PACKET_BYTES_MAX: usize = 4_096;
/// The maximum number of datagrams that the thread for RADIUS Disconnect-Requests reads from one
/// socket before it sends pending responses.
const DATAGRAMS_PER_TURN: usize = 64;
/// The interval between attempts to open a port for RADIUS Disconnect-Requests that is in use, in
/// milliseconds.
const BIND_RETRY_MS: u64 = 1_000;
/// The minimum interval between two log lines about datagrams that were dropped for the same
/// reason, in milliseconds. Anyone who can reach the port can cause them.
const DROP_LOG_PAUSE_MS: u64 = 60_000;

/// A message from the controller to the thread that receives RADIUS Disconnect-Requests: a new list
/// of servers, or the result of a request.
#[derive(Debug)]
enum Command {
    Configure(Vec<Server>),
    Conclude(u64, Result<(), ErrorCause>),
}

/// A message to the controller from the thread that receives RADIUS Disconnect-Requests: a request
/// to carry out, or the problems with opening ports.
#[derive(Debug)]
enum Report {
    Request(u64, SessionFilter),
    Problems(Vec<Problem>),
}

/// The numbers of acknowledged, refused and dropped RADIUS Disconnect-Requests. A retransmission is
/// not counted again.
#[derive(Debug, Default)]
struct Counters {
    acknowledged: AtomicU64,
    refused: AtomicU64,
    dropped: AtomicU64,
}

/// The controller's handle to the thread that receives Disconnect-Requests. No method waits.
#[derive(Debug)]
pub struct DisconnectListener {
    commands: Sender<Command>,
    reports: Mailbox<Report>,
    waker: Waker,
    counters: Arc<Counters>,
    problems: Vec<Problem>,
}

impl DisconnectListener {
    /// Starts the thread for the gateway with the NAS-Identifier `name`. It calls `wake` when
    /// [`Self::poll`] has work. This must be called before the controller switches to real-time
    /// scheduling, which the thread would inherit.
    ///
    /// # Errors
    /// Fails if the system cannot create a thread or a poll instance.
    pub fn start(
        name: &str,
        servers: Vec<Server>,
        wake: impl Fn() + Send + 'static,
    ) -> io::Result<Self> {
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), Token(0))?;
        let ((commands, inbox), (outbox, reports)) = (unbounded(), mailbox());
        let counters = Arc::new(Counters::default());
        let thread = Listening {
            poll,
            server: DisconnectServer::new(name),
            wanted: BTreeSet::new(),
            sockets: BTreeMap::new(),
            next_bind: Nanos::ZERO,
            problems: Vec::new(),
            pending: BTreeMap::new(),
            next_drop_log: BTreeMap::new(),
            counters: Arc::clone(&counters),
            report: Box::new(move |report| {
                if outbox.send(report) {
                    wake();
                }
            }),
        };
        Builder::new().name("holdfast-radius".into()).spawn(move || thread.run(&inbox))?;
        let listener = Self { commands, reports, waker, counters, problems: Vec::new() };
        listener.set_servers(servers);
        Ok(listener)
    }

    /// Opens each RADIUS server's `disconnect_port` to receive Disconnect-Requests, and closes the
    /// listener's other ports.
    pub fn set_servers(&self, servers: Vec<Server>) {
        self.send(Command::Configure(servers));
    }

    /// Answers a RADIUS Disconnect-Request that [`Self::poll`] returned, with an ACK or a NAK.
    pub fn conclude(&self, ticket: u64, outcome: Result<(), ErrorCause>) {
        self.send(Command::Conclude(ticket, outcome));
    }

    fn send(&self, command: Command) {
        if self.commands.send(command).is_ok() {
            // This fails only when the counter is full, and then the thread is awake.
            let _woken = self.waker.wake();
        }
    }

    /// Returns the next authenticated RADIUS Disconnect-Request, if there is one.
    pub fn poll(&mut self) -> Option<Input> {
        loop {
            match self.reports.take()? {
                Report::Request(ticket, filter) => {
                    return Some(Input::Disconnect { ticket, filter });
                }
                Report::Problems(problems) => self.problems = problems,
            }
        }
    }

    /// Returns a problem for each UDP port for RADIUS Disconnect-Requests that cannot be opened.
    #[must_use]
    pub fn problems(&self) -> &[Problem] {
        &self.problems
    }

    /// Returns the numbers of acknowledged, refused and dropped RADIUS Disconnect-Requests.
    #[must_use]
    pub fn counts(&self) -> [u64; 3] {
        let Counters { acknowledged, refused, dropped } = &*self.counters;
        [acknowledged, refused, dropped].map(|counter| counter.load(Ordering::Relaxed))
    }
}

/// The state of the thread that receives and answers RADIUS Disconnect-Requests.
struct Listening {
    poll: Poll,
    server: DisconnectServer,
    /// The local addresses on which RADIUS Disconnect-Requests should be received, according to the
    /// configuration.
    wanted: BTreeSet<SocketAddr>,
    sockets: BTreeMap<SocketAddr, UdpSocket>,
    next_bind: Nanos,
    problems: Vec<Problem>,
    /// The sender of each RADIUS Disconnect-Request in progress, and a description of the sessions
    /// that it asks to close, for the log.
    pending: BTreeMap<u64, (IpAddr, String)>,
    next_drop_log: BTreeMap<Dropped, Nanos>,
    counters: Arc<Counters>,
    report: Box<dyn Fn(Report) + Send>,
}

impl Listening {
    fn run(mut self, inbox: &Receiver<Command>) {
        let mut events = Events::with_capacity(8);
        loop {
            loop {
                match inbox.try_recv() {
                    Ok(Command::Configure(servers)) => self.configure(servers),
                    Ok(Command::Conclude(ticket, outcome)) => self.conclude(ticket, outcome),
                    Err(TryRecvError::Empty) => break,
                    Err(TryRecvError::Disconnected) => return,
                }
            }
            self.open_ports(clock::now());
            let mut timeout = (!self.problems.is_empty()).then_some(BIND_RETRY_MS);
            for local in self.sockets.keys().copied().collect::<Vec<_>>() {
                if !self.read(local) {
                    timeout = Some(0);
                }
            }
            // Every source is checked after any wake-up, including an interrupted wait.
            let _woken = self.poll.poll(&mut events, timeout.map(Duration::from_millis));
        }
    }

    fn configure(&mut self, servers: Vec<Server>) {
        let local = |it: &Server| Some(wildcard(it.access.ip(), it.disconnect_port?));
        self.wanted = servers.iter().filter_map(local).collect();
        self.sockets.retain(|local, _| self.wanted.contains(local));
        self.next_bind = Nanos::ZERO;
        self.server.set_servers(servers);
    }

    fn open_ports(&mut self, now: Nanos) {
        if now < self.next_bind {
            return;
        }
        self.next_bind = now.plus_ms(BIND_RETRY_MS);
        let mut problems = Vec::new();
        for local in &self.wanted {
            if self.sockets.contains_key(local) {
                continue;
            }
            match open(&self.poll, *local) {
                Ok(socket) => drop(self.sockets.insert(*local, socket)),
                Err(error) => problems.push(Problem::disconnect_port_unavailable(local, error)),
            }
        }
        if problems != self.problems {
            for problem in &problems {
                log::warn!(event = "radius_disconnect", "{}", problem.what);
            }
            self.problems.clone_from(&problems);
            (self.report)(Report::Problems(problems));
        }
    }

    /// Handles a batch of datagrams from one socket for RADIUS Disconnect-Requests, and returns
    /// whether the socket is drained.
    fn read(&mut self, local: SocketAddr) -> bool {
        let mut buffer = [0; PACKET_BYTES_MAX];
        for _ in 0..DATAGRAMS_PER_TURN {
            let Some(socket) = self.sockets.get(&local) else { return true };
            let destination = os::peek_destination(socket, local.is_ipv6());
            match destination.and_then(|to| Ok((to, socket.recv_from(&mut buffer)?))) {
                Ok((to, (length, from))) => {
                    let to = SocketAddr::new(to, local.port());
                    self.handle(to, from, buffer.get(..length).unwrap_or_default());
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return true,
            }
        }
        false
    }

    fn handle(&mut self, local: SocketAddr, from: SocketAddr, payload: &[u8]) {
        let (now, server) = (clock::now(), from.ip());
        match self.server.handle_datagram(now, clock::unix_ms() / 1_000, local, from, payload) {
            Disposition::Disconnect(ticket, filter) => {
                self.pending.insert(ticket, (server, filter.to_string()));
                (self.report)(Report::Request(ticket, filter));
            }
            Disposition::Refuse(response, cause) => {
                self.counters.refused.fetch_add(1, Ordering::Relaxed);
                log::warn!(event = "radius_disconnect", %server, "refused a request from RADIUS server {server}: {cause}");
                self.send(&response);
            }
            Disposition::Repeat(response) => response.iter().for_each(|it| self.send(it)),
            Disposition::Drop(reason) => {
                self.counters.dropped.fetch_add(1, Ordering::Relaxed);
                if self.next_drop_log.get(&reason).is_none_or(|next| *next <= now) {
                    self.next_drop_log.insert(reason, now.plus_ms(DROP_LOG_PAUSE_MS));
                    log::warn!(event = "radius_disconnect", %server, "dropped a datagram from {server} at the RADIUS disconnect port: {reason}");
                }
            }
        }
    }

    fn conclude(&mut self, ticket: u64, outcome: Result<(), ErrorCause>) {
        let Some((server, sessions)) = self.pending.remove(&ticket) else { return };
        match outcome {
            Ok(()) => {
                self.counters.acknowledged.fetch_add(1, Ordering::Relaxed);
                log::info!(event = "radius_disconnect", %server, "disconnected {sessions} at the request of RADIUS server {server}");
            }
            Err(cause) => {
                self.counters.refused.fetch_add(1, Ordering::Relaxed);
                log::warn!(event = "radius_disconnect", %server, "refused the request of RADIUS server {server} to disconnect {sessions}: {cause}");
            }
        }
        if let Some(response) = self.server.conclude(ticket, outcome) {
            self.send(&response);
        }
    }

    /// Sends the response to a RADIUS Disconnect-Request from the local address at which the
    /// request arrived, because the server ignores responses from any other address.
    fn send(&self, Response { local, to, payload }: &Response) {
        if let Some(socket) = self.sockets.get(&wildcard(to.ip(), local.port())) {
            // The server retransmits its request if the response is lost.
            let _sent = os::send_from(socket, local.ip(), *to, payload);
        }
    }
}

/// Returns the local wildcard address on which to listen for Disconnect-Requests from the RADIUS
/// server `server`.
fn wildcard(server: IpAddr, port: u16) -> SocketAddr {
    match server {
        IpAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, port).into(),
        IpAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, port).into(),
    }
}

fn open(poll: &Poll, local: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(local), Type::DGRAM, None)?;
    if local.is_ipv6() {
        // An IPv4 server may use the same port, with a socket of its own.
        socket.set_only_v6(true)?;
    }
    socket.set_nonblocking(true)?;
    os::record_destinations(&socket, local.is_ipv6())?;
    socket.bind(&local.into())?;
    let mut socket = UdpSocket::from_std(socket.into());
    poll.registry().register(&mut socket, Token(1), Interest::READABLE)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_crypto::SecretBytes;
    use openssl::hash::{MessageDigest, hash};

    /// Starts a listener whose port is at first in use, and waits until the port is open. Returns
    /// the listener, its wake-ups, the port and the problem that it had reported.
    fn listen() -> (DisconnectListener, Receiver<()>, u16, String) {
        let other = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let port = other.local_addr().unwrap().port();
        let server = Server::new(([127, 0, 0, 1], 1812).into(), SecretBytes::new(vec![7; 16]));
        let servers = vec![Server { disconnect_port: Some(port), ..server }];
        let (wake, woken) = unbounded();
        let wake = move || wake.send(()).unwrap_or_default();
        let mut listener = DisconnectListener::start("gateway", servers.clone(), wake).unwrap();
        woken.recv().unwrap();
        assert!(listener.poll().is_none());
        let problem = listener.problems()[0].what.clone();
        drop(other);
        listener.set_servers(servers);
        woken.recv().unwrap();
        assert!(listener.poll().is_none() && listener.problems().is_empty());
        (listener, woken, port, problem)
    }

    #[test]
    fn radius_disconnect_port_in_use_is_reported_as_a_problem_until_it_can_be_opened() {
        let (_listener, _woken, port, problem) = listen();
        assert!(problem.contains(&format!("0.0.0.0:{port}: Address already")), "{problem}");
        assert!(std::net::UdpSocket::bind(("127.0.0.1", port)).is_err(), "the port is open");
    }

    #[test]
    fn radius_disconnect_ack_and_nak_come_from_the_address_that_the_request_was_sent_to() {
        let (mut listener, woken, port, _) = listen();
        let server = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        server.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        // A request with a User-Name gets an ACK (41), and one without attributes a NAK (42).
        for (host, attributes, code) in [(2, &b"\x01\x05eve"[..], 41), (3, &[][..], 42)] {
            let header = [40, host, 0, 20 + u8::try_from(attributes.len()).unwrap()];
            let signed = [&header[..], &[0; 16], attributes, &[7; 16]].concat();
            let authenticator = hash(MessageDigest::md5(), &signed).unwrap();
            let member = SocketAddr::from(([127, 0, 0, host], port));
            let request = [&header[..], &authenticator[..], attributes].concat();
            server.send_to(&request, member).unwrap();
            if !attributes.is_empty() {
                woken.recv_timeout(Duration::from_secs(20)).unwrap();
                let Some(Input::Disconnect { ticket, .. }) = listener.poll() else { panic!() };
                listener.conclude(ticket, Ok(()));
            }
            let mut response = [0; PACKET_BYTES_MAX];
            let (_, source) = server.recv_from(&mut response).unwrap();
            assert_eq!((source, response[0]), (member, code));
        }
    }
}
