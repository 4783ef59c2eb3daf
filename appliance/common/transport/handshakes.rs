//! The thread that accepts the connections of one listener and does their TLS handshakes.
//!
//! The controller gets a connection only after the client has proved a certificate of the cluster,
//! so unauthenticated clients cannot even wake it. The thread has normal priority. It serves the
//! members' addresses first, and all other addresses in rotation within [`OTHERS_PERCENT`] of its
//! time.

use super::channel::{Channel, CloseReason, Drained};
use super::incoming::IncomingLimits;
use super::refusal::{Refusal, RefusalCounters};
use super::set_socket_options;
use crate::common::clock;
use crate::common::fair_queue::FairQueue;
use crate::common::latest::Latest;
use crate::common::mailbox::{Mailbox, MailboxSender, mailbox};
use crate::common::pki::pinned;
use crate::common::{listening, log};
use crossbeam::channel::Sender;
use holdfast_packet::Nanos;
use mio::net::{TcpListener, TcpStream};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Registry, Token};
use rustix::event::{EventfdFlags, eventfd};
use rustls::{ServerConfig, ServerConnection};
use socket2::SockRef;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const LISTENER: Token = Token(0);

/// The number of TLS handshakes from one member's address that are protected from eviction when the
/// handshake table is full. A member opens five connections and its crash monitor one, and each
/// may be replaced once.
const MEMBER_HANDSHAKES: usize = 12;

/// The share of the handshake thread's time for TLS handshakes from addresses that are not
/// members'.
const OTHERS_PERCENT: u64 = 50;

/// The maximum number of connections that are accepted before the thread continues with its TLS
/// handshakes.
const ACCEPTS_PER_TURN: usize = 16;

/// The pause after `accept` has failed, for example for lack of file descriptors.
const ACCEPT_RETRY_MS: u64 = 100;

/// The maximum number of socket events that the handshake thread takes from one poll.
const EVENTS_MAX: usize = 256;

/// The number of bytes at the start of a connection that are searched for the hello of a client
/// that wants to join. Such a hello has about 300 bytes.
const HELLO_BYTES: usize = 512;

/// A connection whose client has not sent its first, identifying message yet.
#[derive(Debug)]
pub(super) struct Incoming {
    pub(super) channel: Box<Channel>,
    pub(super) from: SocketAddr,
    deadline: Nanos,
    /// Whether the client has sent anything.
    has_begun: bool,
}

#[derive(Debug)]
struct Shared {
    listener: TcpListener,
    refusals: RefusalCounters,
    /// Incoming connections whose TLS handshake is complete, at most
    /// [`IncomingLimits::unidentified`].
    authenticated: (MailboxSender<Incoming>, Mailbox<Incoming>),
    /// The eventfd with which the TLS handshake thread wakes the controller thread. The
    /// controller's poll is edge-triggered, so the eventfd's counter need not be read.
    wake: OwnedFd,
    /// The latest TLS configuration and member addresses, held here until the handshake thread
    /// takes them.
    tls: Latest<Arc<ServerConfig>>,
    members: Latest<BTreeSet<IpAddr>>,
    /// The receiver of the connections of clients that have no certificate yet.
    joins: OnceLock<Sender<std::net::TcpStream>>,
    is_closed: AtomicBool,
}

/// The controller's handle to the thread that accepts connections and does their TLS handshakes.
/// Dropping it closes the listener and ends the thread.
#[derive(Debug)]
pub(crate) struct Handshakes(Arc<Shared>);

impl Handshakes {
    /// Starts the TLS handshake thread, which listens on `address`. `token` becomes ready in
    /// `registry` when [`Self::pop`] has a connection.
    pub(super) fn start(
        kind: &'static str,
        address: SocketAddr,
        limits: IncomingLimits,
        tls: Arc<ServerConfig>,
        registry: &Registry,
        token: Token,
    ) -> io::Result<Self> {
        let acceptor = Acceptor::new(kind, address, limits, tls)?;
        let shared = Arc::clone(&acceptor.shared);
        registry.register(&mut SourceFd(&shared.wake.as_raw_fd()), token, Interest::READABLE)?;
        std::thread::Builder::new().name("holdfast-accept".into()).spawn(|| acceptor.run())?;
        Ok(Self(shared))
    }

    #[cfg(test)]
    pub(crate) fn local_address(&self) -> io::Result<SocketAddr> {
        self.0.listener.local_addr()
    }

    pub(super) fn refusals(&self) -> &RefusalCounters {
        &self.0.refusals
    }

    /// Uses the TLS server configuration `tls` for the connections that are accepted from now on.
    pub(crate) fn set_tls_config(&self, tls: Arc<ServerConfig>) {
        self.0.tls.put(tls);
    }

    /// Sets the members' addresses, whose TLS handshakes are served before those of other clients.
    pub(super) fn set_members(&self, members: BTreeSet<IpAddr>) {
        self.0.members.put(members);
    }

    pub(super) fn pass_joins_to(&self, server: Sender<std::net::TcpStream>) {
        self.0.joins.get_or_init(|| server);
    }

    /// Returns the next incoming connection whose TLS handshake is complete. Its channel may
    /// already hold messages.
    pub(super) fn pop(&self) -> Option<Incoming> {
        self.0.authenticated.1.take()
    }
}

impl Drop for Handshakes {
    fn drop(&mut self) {
        self.0.is_closed.store(true, Ordering::Release);
        // This frees the port at once and wakes the thread.
        let _closed = SockRef::from(&self.0.listener).shutdown(Shutdown::Both);
    }
}

/// Returns the connection to close when the table of handshakes is full: the oldest one of the
/// address that has the most. `table` lists the connections from the oldest to the newest.
pub(super) fn eviction_candidate(
    table: impl Iterator<Item = (Token, IpAddr)>,
    members: &BTreeSet<IpAddr>,
) -> Option<Token> {
    let mut sources = BTreeMap::new();
    for (token, source) in table {
        sources.entry(source).or_insert((0_usize, token)).0 += 1;
    }
    let ranks = sources.into_iter().map(|(source, (count, oldest))| {
        let exempt = if members.contains(&source) { MEMBER_HANDSHAKES } else { 0 };
        (count.saturating_sub(exempt), Reverse(oldest))
    });
    ranks.max().map(|(_, Reverse(oldest))| oldest)
}

/// The state of the thread that accepts connections and does their TLS handshakes.
#[derive(Debug)]
struct Acceptor {
    kind: &'static str,
    limits: IncomingLimits,
    shared: Arc<Shared>,
    poll: Poll,
    tls: Arc<ServerConfig>,
    members: BTreeSet<IpAddr>,
    /// The unfinished TLS handshakes, at most [`IncomingLimits::unidentified`]. Their poll tokens
    /// count up, so the oldest comes first.
    table: BTreeMap<Token, Incoming>,
    last_token: usize,
    member_queue: FairQueue<IpAddr>,
    other_queue: FairQueue<IpAddr>,
    /// The time at which the TLS handshake thread next calls `accept`, or `None` if no connection
    /// is known to be waiting.
    accept_at: Option<Nanos>,
    accept_failures: u64,
}

impl Acceptor {
    fn new(
        kind: &'static str,
        address: SocketAddr,
        limits: IncomingLimits,
        tls: Arc<ServerConfig>,
    ) -> io::Result<Self> {
        let listener = listening::listen(address)?;
        holdfast_netdev::refuse_peers(&listener)?;
        listener.set_nonblocking(true)?;
        let (poll, mut listener) = (Poll::new()?, TcpListener::from_std(listener));
        poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
        let shared = Arc::new(Shared {
            listener,
            refusals: RefusalCounters::default(),
            authenticated: mailbox(),
            wake: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
            tls: Latest::default(),
            members: Latest::default(),
            joins: OnceLock::new(),
            is_closed: AtomicBool::new(false),
        });
        Ok(Self {
            kind,
            limits,
            shared,
            poll,
            tls,
            members: BTreeSet::new(),
            table: BTreeMap::new(),
            last_token: LISTENER.0,
            member_queue: FairQueue::new(100),
            other_queue: FairQueue::new(OTHERS_PERCENT),
            accept_at: None,
            accept_failures: 0,
        })
    }

    fn run(mut self) {
        let mut events = Events::with_capacity(EVENTS_MAX);
        loop {
            let timeout = self.due().map(|due| Duration::from_nanos(due.since(clock::now())));
            // With valid arguments, only a signal can make this fail.
            let _interrupted = self.poll.poll(&mut events, timeout);
            if self.shared.is_closed.load(Ordering::Acquire) {
                return;
            }
            events.iter().for_each(|event| self.enqueue(event.token()));
            self.turn(clock::now);
        }
    }

    /// Returns the time at which the TLS handshake thread must run again even without a socket
    /// event.
    fn due(&self) -> Option<Nanos> {
        let oldest = self.table.values().next().map(|incoming| incoming.deadline);
        let times = [oldest, self.accept_at, self.member_queue.due(), self.other_queue.due()];
        times.into_iter().flatten().min()
    }

    fn enqueue(&mut self, token: Token) {
        match self.table.get(&token).map(|incoming| incoming.from.ip()) {
            Some(source) if self.members.contains(&source) => self.member_queue.push(source, token),
            Some(source) => self.other_queue.push(source, token),
            None if token == LISTENER => self.accept_at = self.accept_at.or(Some(Nanos::ZERO)),
            None => {}
        }
    }

    /// Closes connections that have timed out, accepts new connections, and advances one TLS
    /// handshake by one step.
    fn turn(&mut self, clock: impl Fn() -> Nanos) {
        let now = clock();
        while let Some((&token, _)) = self.table.iter().next().filter(|(_, it)| it.deadline <= now)
        {
            self.refuse(token, Refusal::GreetingLate);
        }
        for _ in 0..ACCEPTS_PER_TURN {
            if self.accept_at.is_some_and(|at| at <= now) {
                self.accept(now);
            }
        }
        let started_at = clock();
        if let Some(token) = self.member_queue.pop(started_at) {
            self.step(token);
        } else if let Some(token) = self.other_queue.pop(started_at) {
            self.step(token);
            self.other_queue.charge(started_at, clock());
        }
    }

    fn accept(&mut self, now: Nanos) {
        match self.shared.listener.accept().and_then(|(stream, from)| self.add(now, stream, from)) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => self.accept_at = None,
            // A client must not be able to cause the pause below.
            Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
            Err(_) if self.shared.is_closed.load(Ordering::Acquire) => {}
            Err(error) => {
                self.accept_at = Some(now.plus_ms(ACCEPT_RETRY_MS));
                self.accept_failures = self.accept_failures.saturating_add(1);
                if self.accept_failures.is_power_of_two() {
                    let count = self.accept_failures;
                    log::warn!(kind = self.kind, %error, count, "cannot accept an incoming TCP connection");
                }
            }
        }
    }

    fn add(&mut self, now: Nanos, mut stream: TcpStream, from: SocketAddr) -> io::Result<()> {
        if holdfast_netdev::is_from_peer(&stream) {
            return Ok(());
        }
        if let Some(tls) = self.shared.tls.take() {
            self.tls = tls;
        }
        if let Some(members) = self.shared.members.take() {
            self.members = members;
        }
        self.last_token = self.last_token.saturating_add(1);
        let token = Token(self.last_token);
        set_socket_options(&stream)?;
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poll.registry().register(&mut stream, token, interest)?;
        let tls = ServerConnection::new(Arc::clone(&self.tls)).map_err(io::Error::other)?;
        let IncomingLimits { unidentified, greeting_timeout_ms, queue, message_bytes } =
            self.limits;
        let channel = Box::new(Channel::new(stream, tls.into(), queue, message_bytes));
        self.table.insert(
            token,
            Incoming {
                channel,
                from,
                deadline: now.plus_ms(greeting_timeout_ms),
                has_begun: false,
            },
        );
        let sources = self.table.iter().map(|(token, incoming)| (*token, incoming.from.ip()));
        if self.table.len() > unidentified
            && let Some(victim) = eviction_candidate(sources, &self.members)
        {
            self.refuse(victim, Refusal::TooManyUnauthenticated);
        }
        Ok(())
    }

    fn step(&mut self, token: Token) {
        let Some(Incoming { channel, has_begun, .. }) = self.table.get_mut(&token) else { return };
        if !*has_begun {
            let mut hello = [0; HELLO_BYTES];
            match channel.stream_mut().peek(&mut hello) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Ok(_) if pinned::is_hello(&hello) => return self.pass_join(token),
                _ => *has_begun = true,
            }
        }
        // The smallest budget allows a single read.
        let outcome = channel.read_some(1).and_then(|read| channel.flush_all().map(|()| read));
        match outcome {
            Err(CloseReason::Refused(refusal)) => self.refuse(token, refusal),
            // Even a connection that has ended can hold messages, such as a guardian's report.
            _ if !channel.handshaking() => self.hand_over(token),
            Err(CloseReason::Lost(_)) => drop(self.remove(token)),
            Ok(Drained::Partly) => self.enqueue(token),
            Ok(Drained::Wholly) => {}
        }
    }

    /// Passes on the unread connection of a client that wants to invite or to join. Without a
    /// receiver, the connection is closed and the client tries again.
    fn pass_join(&mut self, token: Token) {
        let Some(Incoming { mut channel, from, .. }) = self.remove(token) else { return };
        let stream = channel.stream_mut();
        let socket = self
            .poll
            .registry()
            .deregister(stream)
            .and_then(|()| SockRef::from(&*stream).try_clone());
        if let (Some(server), Ok(socket)) = (self.shared.joins.get(), socket)
            && server.try_send(socket.into()).is_err()
        {
            self.shared.refusals.report(self.kind, from, Refusal::TooManyUnauthenticated);
        }
    }

    fn hand_over(&mut self, token: Token) {
        let Some(mut incoming) = self.remove(token) else { return };
        if self.poll.registry().deregister(incoming.channel.stream_mut()).is_err() {
            return;
        }
        let from = incoming.from;
        if !self.shared.authenticated.0.send_within(self.limits.unidentified, incoming) {
            self.shared.refusals.report(self.kind, from, Refusal::TooManyUnauthenticated);
        }
        // This fails only when the counter of 64 bits is full.
        let _woken = rustix::io::write(&self.shared.wake, &1_u64.to_ne_bytes());
    }

    fn refuse(&mut self, token: Token, refusal: Refusal) {
        if let Some(incoming) = self.remove(token) {
            self.shared.refusals.report(self.kind, incoming.from, refusal);
        }
    }

    fn remove(&mut self, token: Token) -> Option<Incoming> {
        for queue in [&mut self.member_queue, &mut self.other_queue] {
            if queue.contains(token) {
                queue.retain(|queued| queued != token);
            }
        }
        self.table.remove(&token)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{connect_from_other_address, create_ca, credentials};
    use super::super::{GREETING_TIMEOUT_MS, INCOMING_LIMITS};
    use super::*;
    use std::cell::Cell;
    use std::io::{Read, Write};

    const START: Nanos = Nanos::from_secs(100);

    /// Returns a TLS listener without its thread, for which 127.0.1.1 is a member's address.
    fn acceptor() -> Acceptor {
        let tls = credentials(create_ca(&[1]).path(), 1).server();
        let acceptor =
            Acceptor::new("member", ([127, 0, 0, 1], 0).into(), INCOMING_LIMITS, tls).unwrap();
        acceptor.shared.members.put([[127, 0, 1, 1].into()].into());
        acceptor
    }

    /// Connects from 127.0.1.`host` and has the TLS listener accept the connection.
    fn arrive(acceptor: &mut Acceptor, host: u8) -> std::net::TcpStream {
        let client =
            connect_from_other_address(host, acceptor.shared.listener.local_addr().unwrap());
        let before = acceptor.last_token;
        while acceptor.last_token == before {
            acceptor.accept(START);
        }
        client
    }

    fn hosts(acceptor: &Acceptor) -> Vec<u8> {
        let host = |incoming: &Incoming| match incoming.from.ip() {
            IpAddr::V4(address) => address.octets()[3],
            IpAddr::V6(address) => panic!("{address}"),
        };
        acceptor.table.values().map(host).collect()
    }

    #[test]
    fn client_that_sends_no_tls_handshake_is_closed_at_its_deadline() {
        let mut acceptor = acceptor();
        let mut silent = arrive(&mut acceptor, 2);
        let deadline = START.plus_ms(GREETING_TIMEOUT_MS);
        assert_eq!(acceptor.due(), Some(deadline));
        acceptor.turn(|| deadline);
        assert_eq!(acceptor.shared.refusals.count(Refusal::GreetingLate), 1);
        assert_eq!((silent.read(&mut [0]).unwrap(), acceptor.due()), (0, None));
    }

    #[test]
    fn full_handshake_table_evicts_from_the_busiest_address_and_spares_members() {
        let mut acceptor = acceptor();
        let sources = [1, 1, 1, 1, 2].into_iter().chain([3; 100]);
        let mut clients: Vec<_> = sources.map(|host| arrive(&mut acceptor, host)).collect();
        assert_eq!(hosts(&acceptor), [&[1, 1, 1, 1, 2][..], &[3; 79]].concat());
        clients.extend((100..200).map(|host| arrive(&mut acceptor, host)));
        assert_eq!(hosts(&acceptor), [1; 4].into_iter().chain(120..200).collect::<Vec<_>>());
    }

    #[test]
    fn tls_handshakes_of_members_go_before_rate_limited_other_addresses() {
        let mut acceptor = acceptor();
        // By this clock every step takes 400 ms, and a turn begins at the start.
        let turn = |acceptor: &mut Acceptor| {
            let times = Cell::new(0);
            acceptor.turn(|| START.plus_ms(times.replace(times.get() + 1) / 2 * 400));
        };
        let mut clients = [2, 3, 4, 1].map(|host| arrive(&mut acceptor, host));
        for (client, token) in clients.iter_mut().zip(1..) {
            client.write_all(b"this is not TLS").unwrap();
            while acceptor
                .table
                .get_mut(&Token(token))
                .unwrap()
                .channel
                .stream_mut()
                .peek(&mut [0])
                .is_err()
            {}
            acceptor.enqueue(Token(token));
        }
        turn(&mut acceptor);
        assert_eq!(hosts(&acceptor), [2, 3, 4]);
        (0..10).for_each(|_| turn(&mut acceptor));
        assert_eq!(hosts(&acceptor), [3, 4]);
        assert!(acceptor.due() > Some(START));
    }
}
