//! The transport between members: length-prefixed messages over mutual TLS 1.3. Each member opens
//! three connections (lanes) to every other member.
//!
//! ```text
//!   member A                                          member B
//!     heartbeat  --- TLS: greeting, messages --------->
//!     append     --- TLS: greeting, messages --------->   each side opens its own three
//!     snapshot   --- TLS: greeting, messages --------->   connections and writes only to those
//!                <------------------------ and B's three
//! ```
//!
//! The sockets are non-blocking and driven by the controller's `mio::Poll`. The transport does not
//! parse or retransmit messages; Raft does. Two more lanes, for the replay marks, are connected in the
//! same way and then lent to another thread; see `marks_lane`.
//!
//! Guarantees:
//! * The `from` of a message is authenticated by its connection's certificate.
//! * Each lane keeps its messages in order, but may lose any of them.
//! * A member's guardian has its own connection, which produces only [`TransportEvent::Died`].
//! * A heartbeat is also sent on the append lane, so that lost segments on one connection do not
//!   cost the lease. The receiver may get it twice.
//! * Nothing blocks. A member that does not read loses its oldest messages, and an unreachable
//!   member is retried with increasing delays, at each of its addresses in turn.
//! * Every connection carries a keepalive each second, so that no firewall forgets it. The sender
//!   closes it if TCP's acknowledgements stop, and the receiver closes it if the keepalives stop.
//! * A path that silently drops large packets is detected, and is then used with small packets.
//! * The TLS handshakes of incoming connections run on a separate thread.
//! * Messages pass only under post-quantum keys.
//! * Every refused connection is counted under a [`Refusal`].

mod channel;
pub mod frame;
pub mod greeting;
mod handshakes;
mod incoming;
mod lane_watch;
mod marks_lane;
mod path_probe;
mod paths;
mod redundant;
mod refusal;
mod rotation;

pub(crate) use channel::{Channel, CloseReason, Drained, KEEPALIVE_INTERVAL_MS, QueueLimits};
pub(crate) use incoming::{IncomingConnections, IncomingLimits};
pub(crate) use lane_watch::LaneFault;
pub(crate) use marks_lane::{LentChannel, MarksLane};
pub use paths::Candidates;
pub(crate) use paths::{Segments, start_connecting};
pub use redundant::{LinkFault, RedundantTransport};
pub use refusal::{Refusal, RefusalCounters};

use crate::common::log;
use crate::common::pki::{Credentials, Expiry, belongs_to, expected_name};
use greeting::{GREETING_BYTES, Greeting, Purpose};
use holdfast_packet::Nanos;
use holdfast_replica::{Lane, MessageBytes};
use marks_lane::Loan;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use paths::Path;
use rustls::ClientConnection;
use rustls::pki_types::CertificateDer;
use socket2::SockRef;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::Duration;

/// The lanes (separate TCP connections to each member, one per class of message), the most urgent
/// first.
const LANES: [Lane; 3] = [Lane::Heartbeat, Lane::Append, Lane::Snapshot];

/// The number of poll tokens reserved for outgoing connections to other cluster members. Incoming
/// connections get the tokens after these.
const OUTGOING_TOKENS: usize = 128;

/// The limits for incoming connections from other cluster members, which are only read from.
const INCOMING_LIMITS: IncomingLimits = IncomingLimits {
    // Five lanes and the guardians of seven members, twice.
    unidentified: 84,
    greeting_timeout_ms: GREETING_TIMEOUT_MS,
    queue: QueueLimits { messages: 0, bytes: 0 },
    message_bytes: GREETING_BYTES,
};

/// The initial and the maximum delay before reconnecting to a member.
const RECONNECT_DELAY_MS: (u64, u64) = (5, 200);

/// The delay before reconnecting to a member after the TLS connection was refused. It is longer
/// because certificates do not change quickly.
const REFUSED_RECONNECT_DELAY_MS: u64 = 1_000;

/// The TCP connect timeout. It is shorter than the kernel's first SYN retransmission (1 s), because
/// a new attempt finds a restarted member sooner.
const CONNECT_TIMEOUT_MS: u64 = 300;

/// The time for which a connection to another member stays open after a new one has replaced it.
/// That member must see the new connection first, or it would take the close for a failure of this
/// member.
const REPLACED_LINGER_MS: u64 = 1_000;

/// The time allowed for the TLS handshake and the greeting after the TCP connection is established.
const GREETING_TIMEOUT_MS: u64 = 3_000;

/// The time after which a failed TLS handshake counts as stalled. The other end may reset the
/// connection before [`GREETING_TIMEOUT_MS`] has passed.
const STALLED_HANDSHAKE_MS: u64 = 1_000;

/// The time for which sent data may stay unacknowledged before the connection is closed
/// (`TCP_USER_TIMEOUT`).
const USER_TIMEOUT: Duration = Duration::from_millis(500);

/// An event on the connections between members.
#[derive(Debug, PartialEq, Eq)]
pub enum TransportEvent {
    /// A message from another cluster member arrived.
    Message {
        /// The member that sent the message, as authenticated by its certificate.
        from: u64,
        /// The serialized message from the other member.
        bytes: Vec<u8>,
    },
    /// A member's guardian (crash monitor) has proved that a daemon process of that member is dead.
    Died {
        /// The member to which the guardian (crash monitor) belongs, as authenticated by the
        /// guardian's certificate.
        member: u64,
        /// The random number that identifies the daemon process that has died.
        process: u64,
    },
    /// Another member has refused this member, because it was removed from the cluster.
    Removed,
    /// All connections (lanes) to a member are established.
    Up(u64),
    /// A connection with a member broke; messages may be lost.
    Down(u64),
    /// A Raft snapshot was sent completely, or was lost.
    SnapshotSent {
        /// The ID of the member to which the Raft snapshot was addressed.
        to: u64,
        /// Whether the Raft snapshot was sent completely.
        delivered: bool,
    },
}

/// The mutual TLS connections to and from all other cluster members.
#[derive(Debug)]
pub struct Transport {
    own: u64,
    /// The shard of this daemon. A member has the same certificate in all shards.
    shard: u8,
    registry: Registry,
    credentials: Credentials,
    first_token: usize,
    paths: BTreeMap<u64, Path>,
    /// The IDs of members that were removed from the cluster.
    retired: BTreeSet<u64>,
    outgoing: BTreeMap<Token, Outgoing>,
    /// The connections to other members that still have data to send and must be written to again
    /// without waiting for a poll event.
    unsent: BTreeSet<Token>,
    /// The incoming connections from other members, by member and class of messages (lane).
    incoming: IncomingConnections<(u64, Purpose)>,
    keepalive_at: Nanos,
    /// The incoming connections of the marks lanes, at most one for each member and lane.
    incoming_loans: BTreeMap<Token, Loan>,
    /// The new connections of the marks lane.
    untaken: VecDeque<LentChannel>,
    events: VecDeque<TransportEvent>,
    /// The number of messages to other members that were dropped because their connection was down
    /// or its queue was full.
    dropped_messages: u64,
}

/// An outgoing TLS connection to another cluster member, which is only written to.
#[derive(Debug)]
struct Outgoing {
    member: u64,
    purpose: Purpose,
    /// The address of the connection, or of the next attempt.
    address: SocketAddr,
    state: OutgoingState,
    backoff_ms: u64,
    /// The number of Raft snapshots that are queued on a connection to a member and neither sent
    /// nor lost yet.
    snapshots: u64,
    /// The poll token of the older connection to the same member, which this connection replaces
    /// once it is established.
    replaces: Option<Token>,
}

impl Outgoing {
    const fn new(
        member: u64,
        purpose: Purpose,
        address: SocketAddr,
        replaces: Option<Token>,
    ) -> Self {
        let state = OutgoingState::Waiting { until: Nanos::ZERO };
        Self {
            member,
            purpose,
            address,
            state,
            backoff_ms: RECONNECT_DELAY_MS.0,
            snapshots: 0,
            replaces,
        }
    }

    const fn is_established(&self) -> bool {
        matches!(self.state, OutgoingState::Up { .. } | OutgoingState::Lent(_))
    }

    /// Returns the other end's certificate, if the connection is established.
    fn certificate(&self) -> Option<&CertificateDer<'static>> {
        match &self.state {
            OutgoingState::Up { channel } => channel.certificate(),
            OutgoingState::Lent(loan) => Some(&loan.certificate),
            _ => None,
        }
    }

    /// Returns whether this is the connection to use for its member and class of messages (lane):
    /// it has not been replaced, and is not a replacement that is still being set up. It need not
    /// be established.
    const fn is_current(&self) -> bool {
        self.replaces.is_none() && !matches!(self.state, OutgoingState::Replaced { .. })
    }
}

#[derive(Debug)]
enum OutgoingState {
    Waiting {
        until: Nanos,
    },
    Connecting {
        channel: Box<Channel>,
        deadline: Nanos,
    },
    Handshaking {
        channel: Box<Channel>,
        deadline: Nanos,
    },
    Up {
        channel: Box<Channel>,
    },
    /// An established connection of the marks lane.
    Lent(Loan),
    /// A connection that was replaced, and stays open briefly before it is closed.
    Replaced {
        channel: Box<Channel>,
        until: Nanos,
    },
}

const fn queue_limits(purpose: Purpose) -> QueueLimits {
    let Purpose::Lane(lane) = purpose else {
        // The replicator keeps a few dozen updates or one whole table in flight, besides its probes.
        return QueueLimits { messages: 1_024, bytes: 2 * holdfast_marks::MESSAGE_BYTES_MAX };
    };
    match lane {
        // A heartbeat is useless once 64 newer heartbeats are queued.
        Lane::Heartbeat => QueueLimits { messages: 64, bytes: 1024 * 1024 },
        // Raft keeps at most a few hundred appends in flight.
        Lane::Append => QueueLimits { messages: 1_024, bytes: 64 * 1024 * 1024 },
        // Room for the snapshot being sent and one newer snapshot.
        Lane::Snapshot => {
            QueueLimits { messages: 2, bytes: 2 * holdfast_replica::ENVELOPE_BYTES_MAX }
        }
    }
}

const fn message_bytes_max(lane: Lane) -> usize {
    match lane {
        Lane::Heartbeat => 1024 * 1024,
        Lane::Append => 64 * 1024 * 1024,
        Lane::Snapshot => holdfast_replica::ENVELOPE_BYTES_MAX,
    }
}

impl Transport {
    /// Listens on `address`, which the machine need not have yet, and connects to `members`, which
    /// must not include `own`. The transport uses all poll tokens from `first_token` on.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub fn new(
        own: u64,
        address: SocketAddr,
        members: Candidates,
        credentials: Credentials,
        registry: Registry,
        first_token: usize,
    ) -> io::Result<Self> {
        let incoming = IncomingConnections::bind(
            "member",
            address,
            Token(first_token),
            first_token.saturating_add(OUTGOING_TOKENS),
            INCOMING_LIMITS,
            credentials.clone(),
            registry.try_clone()?,
        )?;
        let mut transport = Self {
            own,
            shard: 0,
            registry,
            credentials,
            first_token,
            paths: BTreeMap::new(),
            retired: BTreeSet::new(),
            outgoing: BTreeMap::new(),
            unsent: BTreeSet::new(),
            incoming,
            keepalive_at: Nanos::ZERO,
            incoming_loans: BTreeMap::new(),
            untaken: VecDeque::new(),
            events: VecDeque::new(),
            dropped_messages: 0,
        };
        transport.set_members(members, BTreeSet::new());
        Ok(transport)
    }

    /// Returns the first unused poll token for an outgoing connection to a member.
    fn free_token(&self) -> Option<Token> {
        let mut tokens = (1..OUTGOING_TOKENS).map(|at| Token(self.first_token.saturating_add(at)));
        tokens.find(|token| !self.outgoing.contains_key(token) && self.probed_by(*token).is_none())
    }

    /// Returns the member whose path probe has this poll token.
    fn probed_by(&self, token: Token) -> Option<u64> {
        self.paths.iter().find(|(_, it)| it.probe_token() == Some(token)).map(|(member, _)| *member)
    }

    /// Returns the members to which all connections (lanes) are established.
    pub fn connected_members(&self) -> impl Iterator<Item = u64> {
        self.paths.keys().copied().filter(|member| self.connected(*member))
    }

    /// Returns the members whose guardian (crash monitor) is connected to this member.
    pub fn guardians(&self) -> impl Iterator<Item = u64> {
        let known = self.incoming.certificates().map(|(identity, _)| identity);
        known.filter(|(_, purpose)| *purpose == Purpose::Guardian).map(|(member, _)| member)
    }

    /// Returns the remaining validity of the certificates of this member and the connected members.
    #[must_use]
    pub fn certificate_expiries(&self, now_unix_ms: u64) -> BTreeMap<u64, Expiry> {
        let own = self.credentials.own_expiry(now_unix_ms).map(|left| (self.own, left));
        let certificates = self.incoming.certificates();
        let of_lanes = certificates.filter(|((_, purpose), _)| *purpose != Purpose::Guardian);
        let others = of_lanes.filter_map(|((member, _), certificate)| {
            Some((member, Expiry::of(certificate, now_unix_ms)?))
        });
        own.into_iter().chain(others).collect()
    }

    /// Returns the numbers of refused TLS connections between members, by reason.
    #[must_use]
    pub fn refusals(&self) -> &RefusalCounters {
        self.incoming.refusals()
    }

    /// Returns whether all of Raft's connections (lanes) to `member` are established.
    #[must_use]
    pub fn connected(&self, member: u64) -> bool {
        let serves = |it: &&Outgoing| {
            it.member == member && matches!(it.purpose, Purpose::Lane(_)) && it.is_current()
        };
        let mut lanes = self.outgoing.values().filter(serves).peekable();
        lanes.peek().is_some() && lanes.all(|lane| matches!(lane.state, OutgoingState::Up { .. }))
    }

    /// Returns whether all of Raft's connections from `member` are open, and so not silent.
    fn hears(&self, member: u64) -> bool {
        let is_open = |lane| self.incoming.certificates().any(|(it, _)| it == (member, lane));
        LANES.map(Purpose::Lane).into_iter().all(is_open)
    }

    /// Sends a message to a member, or drops the message if the connection for its class (lane) is
    /// down. A [`Lane::Heartbeat`] message is sent twice; see `Transport::send_heartbeat_copy`.
    pub fn send(&mut self, now: Nanos, to: u64, lane: Lane, bytes: MessageBytes) {
        let copy = (lane == Lane::Heartbeat).then(|| bytes.clone());
        self.send_on_lane(now, to, lane, bytes);
        if let Some(bytes) = copy {
            self.send_heartbeat_copy(now, to, bytes);
        }
    }

    /// Sends a copy of a heartbeat on the connection for log entries (the append lane), if that
    /// connection is idle.
    ///
    /// A segment that is lost twice stalls its TCP connection for the minimum retransmission
    /// timeout of 200 ms, which is several leases. The other connection is not affected. Raft
    /// tolerates duplicate and late messages.
    fn send_heartbeat_copy(&mut self, now: Nanos, to: u64, bytes: MessageBytes) {
        let Some((token, outgoing)) = self.current_connection(to, Lane::Append) else { return };
        if let OutgoingState::Up { channel } = &mut outgoing.state
            && channel.is_idle()
        {
            channel.enqueue(bytes);
            let outcome = channel.flush();
            self.after_write(now, token, outcome);
        }
    }

    /// Returns the current connection to a member for one class of messages (`lane`).
    fn current_connection(&mut self, to: u64, lane: Lane) -> Option<(Token, &mut Outgoing)> {
        let serves =
            |d: &Outgoing| d.member == to && d.purpose == Purpose::Lane(lane) && d.is_current();
        let found = self.outgoing.iter_mut().find(|(_, outgoing)| serves(outgoing));
        found.map(|(token, outgoing)| (*token, outgoing))
    }

    fn send_on_lane(&mut self, now: Nanos, to: u64, lane: Lane, bytes: MessageBytes) {
        let Some((token, outgoing)) = self.current_connection(to, lane) else { return };
        if let OutgoingState::Up { channel } = &mut outgoing.state {
            channel.enqueue(bytes);
            if lane == Lane::Snapshot {
                outgoing.snapshots = outgoing.snapshots.saturating_add(1);
            }
            let outcome = channel.flush();
            self.after_write(now, token, outcome);
        } else {
            self.dropped_messages = self.dropped_messages.saturating_add(1);
            if lane == Lane::Snapshot {
                self.events.push_back(TransportEvent::SnapshotSent { to, delivered: false });
            }
        }
    }

    /// Returns the next received message from another member or change of a connection's state, if
    /// there is one.
    pub fn poll_event(&mut self) -> Option<TransportEvent> {
        self.events.pop_front()
    }

    /// Returns the next event like [`Self::poll_event`], but drops an identical copy that directly
    /// follows a message. Heartbeats are sent on two connections, and each copy would again be
    /// answered on both.
    fn poll_event_once(&mut self) -> Option<TransportEvent> {
        let event = self.poll_event()?;
        if matches!(event, TransportEvent::Message { .. }) && self.events.front() == Some(&event) {
            self.events.pop_front();
        }
        Some(event)
    }

    /// Handles a readiness event of one of the sockets between members.
    pub fn handle_event(&mut self, now: Nanos, token: Token) {
        self.check_loan(now, token);
        if token.0 == self.first_token {
            while self.incoming.accept_one(now) {}
        } else if self.outgoing.contains_key(&token) {
            self.advance_outgoing(now, token);
        } else if let Some(member) = self.probed_by(token) {
            self.advance_probe(now, member);
        } else {
            self.read_incoming(now, token);
        }
    }

    /// Returns whether [`Transport::handle_unfinished`] has work that no poll event will signal.
    #[must_use]
    pub fn has_unfinished(&self) -> bool {
        !self.incoming.unread.is_empty() || !self.unsent.is_empty()
    }

    /// Continues the socket reads and writes that stopped at their per-call byte limit.
    pub fn handle_unfinished(&mut self, now: Nanos) {
        for token in std::mem::take(&mut self.unsent) {
            self.pump_outgoing(now, token);
        }
        for token in std::mem::take(&mut self.incoming.unread) {
            self.read_incoming(now, token);
        }
    }

    /// Returns the time at which [`Transport::handle_timeout`] must be called.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Nanos> {
        let outgoing = self.outgoing.values().filter_map(|outgoing| match outgoing.state {
            OutgoingState::Waiting { until } | OutgoingState::Replaced { until, .. } => Some(until),
            OutgoingState::Connecting { deadline, .. }
            | OutgoingState::Handshaking { deadline, .. } => Some(deadline),
            OutgoingState::Up { .. } => Some(self.keepalive_at),
            OutgoingState::Lent(_) => None,
        });
        let probes = self.paths.values().filter_map(Path::poll_timeout);
        outgoing.chain(probes).chain(self.incoming.poll_timeout()).min()
    }

    /// Starts the attempts to connect to other members that are due, and closes connections that
    /// have timed out.
    pub fn handle_timeout(&mut self, now: Nanos) {
        let due: Vec<Token> = self.outgoing.keys().copied().collect();
        for token in due {
            let Some(outgoing) = self.outgoing.get(&token) else { continue };
            match outgoing.state {
                OutgoingState::Waiting { until } if until <= now => self.connect(now, token),
                OutgoingState::Replaced { until, .. } if until <= now => {
                    self.outgoing.remove(&token);
                }
                OutgoingState::Connecting { deadline, .. }
                | OutgoingState::Handshaking { deadline, .. }
                    if deadline <= now =>
                {
                    let reason = CloseReason::Lost(io::ErrorKind::TimedOut.into());
                    self.close_outgoing(now, token, reason);
                }
                _ => {}
            }
        }
        let is_due = |path: &Path| path.poll_timeout().is_some_and(|at| at <= now);
        let probed = self.paths.iter().filter(|(_, path)| is_due(path)).map(|(member, _)| *member);
        for member in probed.collect::<Vec<_>>() {
            self.advance_probe(now, member);
        }
        self.incoming.handle_timeout(now);
        if let Some(token) = self.incoming.next_untrusted() {
            self.close_incoming(token, &CloseReason::Lost(io::ErrorKind::ConnectionAborted.into()));
        }
        if self.keepalive_at <= now {
            self.keep_alive(now);
        }
    }

    /// Sends the keepalives and closes the silent connections, except those that are lent.
    fn keep_alive(&mut self, now: Nanos) {
        self.keepalive_at = now.plus_ms(KEEPALIVE_INTERVAL_MS);

        let written = self.outgoing.iter_mut().filter_map(|(token, outgoing)| {
            let OutgoingState::Up { channel } = &mut outgoing.state else { return None };
            Some((*token, channel.keep_alive()))
        });
        for (token, outcome) in written.collect::<Vec<_>>() {
            self.after_write(now, token, outcome);
        }

        for (token, end) in self.incoming.check_silence() {
            self.close_incoming(token, &end);
        }
    }

    /// Sends a TLS `close_notify` on all established outgoing connections.
    pub fn close(&mut self) {
        for outgoing in self.outgoing.values_mut() {
            if let OutgoingState::Up { channel } = &mut outgoing.state {
                channel.close();
            }
        }
    }

    fn connect(&mut self, now: Nanos, token: Token) {
        let Some(outgoing) = self.outgoing.get_mut(&token) else { return };
        let Some(path) = self.paths.get(&outgoing.member) else { return };
        let Some(name) = expected_name(outgoing.member) else { return };
        let connect = || -> io::Result<Box<Channel>> {
            let mut stream = start_connecting(outgoing.address, path.segments())?;
            set_socket_options(&stream)?;
            self.registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
            let tls =
                ClientConnection::new(self.credentials.client(), name).map_err(io::Error::other)?;
            let limits = queue_limits(outgoing.purpose);
            // No application data is expected on an outgoing connection.
            let channel = Channel::new(stream, tls.into(), limits, greeting::REMOVED.len());
            channel.with_keepalives().map(Box::new)
        };
        match connect() {
            Ok(channel) => {
                let deadline = now.plus_ms(CONNECT_TIMEOUT_MS);
                outgoing.state = OutgoingState::Connecting { channel, deadline };
            }
            Err(error) => self.close_outgoing(now, token, CloseReason::Lost(error)),
        }
    }

    /// Advances the setup or the writes of an outgoing connection to a member after a poll event.
    fn advance_outgoing(&mut self, now: Nanos, token: Token) {
        let Some(outgoing) = self.outgoing.get_mut(&token) else { return };
        if let OutgoingState::Replaced { channel, .. } = &mut outgoing.state {
            if channel.read().and_then(|_| channel.flush()).is_err() {
                self.outgoing.remove(&token);
            }
            return;
        }
        let waiting = OutgoingState::Waiting { until: Nanos::MAX };
        outgoing.state = match std::mem::replace(&mut outgoing.state, waiting) {
            OutgoingState::Connecting { mut channel, deadline } => {
                match is_connected(channel.stream_mut()) {
                    Ok(true) => {
                        if let Some(path) = self.paths.get_mut(&outgoing.member) {
                            path.probe_now(now, outgoing.address);
                        }
                        let greeting = Greeting {
                            from: self.own,
                            to: outgoing.member,
                            shard: self.shard,
                            purpose: outgoing.purpose,
                        };
                        channel.enqueue(greeting.encode());
                        let deadline = now.plus_ms(GREETING_TIMEOUT_MS);
                        OutgoingState::Handshaking { channel, deadline }
                    }
                    Ok(false) => OutgoingState::Connecting { channel, deadline },
                    Err(error) => return self.close_outgoing(now, token, CloseReason::Lost(error)),
                }
            }
            other => other,
        };
        self.pump_outgoing(now, token);
    }

    fn pump_outgoing(&mut self, now: Nanos, token: Token) {
        let Some(outgoing) = self.outgoing.get_mut(&token) else { return };
        let (OutgoingState::Handshaking { channel, .. } | OutgoingState::Up { channel }) =
            &mut outgoing.state
        else {
            return;
        };
        let outcome = channel.read().and_then(|_| channel.flush());
        if channel.next_message().is_ok_and(|answer| answer.as_deref() == Some(greeting::REMOVED)) {
            self.events.push_back(TransportEvent::Removed);
        }
        let is_established = outcome.is_ok() && !channel.handshaking();
        if is_established && !channel.is_hybrid() {
            let end = CloseReason::Refused(Refusal::ClassicalKeyExchange);
            return self.close_outgoing(now, token, end);
        }
        if is_established && let Purpose::Marks(lane) = outgoing.purpose {
            return self.lend_outgoing(now, token, lane);
        }
        let waiting = OutgoingState::Waiting { until: Nanos::MAX };
        if is_established && matches!(outgoing.state, OutgoingState::Handshaking { .. }) {
            if let OutgoingState::Handshaking { mut channel, .. } =
                std::mem::replace(&mut outgoing.state, waiting)
            {
                // The greeting is not a message.
                channel.take_completed();
                outgoing.state = OutgoingState::Up { channel };
            }
            outgoing.backoff_ms = RECONNECT_DELAY_MS.0;
            let member = outgoing.member;
            if let Some(previous) = outgoing.replaces.take() {
                self.end_replaced(now, previous);
            } else if self.connected(member) {
                self.events.push_back(TransportEvent::Up(member));
            }
        }
        self.after_write(now, token, outcome);
    }

    fn after_write(&mut self, now: Nanos, token: Token, outcome: Result<Drained, CloseReason>) {
        if let Some(outgoing) = self.outgoing.get_mut(&token)
            && let OutgoingState::Up { channel } = &mut outgoing.state
        {
            let dropped = channel.take_dropped();
            self.dropped_messages = self.dropped_messages.saturating_add(dropped);
            let completed = channel.take_completed();
            if outgoing.purpose == Purpose::Lane(Lane::Snapshot) {
                let to = outgoing.member;
                outgoing.snapshots = outgoing.snapshots.saturating_sub(completed + dropped);
                for (count, delivered) in [(completed, true), (dropped, false)] {
                    for _ in 0..count {
                        self.events.push_back(TransportEvent::SnapshotSent { to, delivered });
                    }
                }
            }
        }
        match outcome {
            Ok(Drained::Wholly) => {}
            Ok(Drained::Partly) => drop(self.unsent.insert(token)),
            Err(end) => self.close_outgoing(now, token, end),
        }
    }

    fn close_outgoing(&mut self, now: Nanos, token: Token, end: CloseReason) {
        let Some(outgoing) = self.outgoing.get_mut(&token) else { return };
        let member = outgoing.member;
        let (was_up, purpose) = (outgoing.is_established(), outgoing.purpose);
        for _ in 0..std::mem::replace(&mut outgoing.snapshots, 0) {
            self.events.push_back(TransportEvent::SnapshotSent { to: member, delivered: false });
        }
        if let OutgoingState::Handshaking { deadline, .. } = outgoing.state
            && deadline <= now.plus_ms(GREETING_TIMEOUT_MS - STALLED_HANDSHAKE_MS)
            && let Some(path) = self.paths.get_mut(&member)
        {
            path.note_stalled_handshake(member, outgoing.address);
        }
        // An address that has worked is tried once more before the others.
        if !was_up && let Some(path) = self.paths.get(&member) {
            outgoing.address = path.candidate_after(outgoing.address);
        }
        let until = now.plus_ms(outgoing.backoff_ms);
        outgoing.state = OutgoingState::Waiting { until };
        outgoing.backoff_ms = outgoing.backoff_ms.saturating_mul(2).min(RECONNECT_DELAY_MS.1);
        match end {
            CloseReason::Refused(refusal) => {
                outgoing.state =
                    OutgoingState::Waiting { until: now.plus_ms(REFUSED_RECONNECT_DELAY_MS) };
                if let Some(count) = self.refusals().add(refusal) {
                    log::warn!(
                        member,
                        reason = refusal.name(),
                        count,
                        "cannot use the TLS connection to member {member}: {}",
                        refusal.description()
                    );
                }
            }
            CloseReason::Lost(error) if was_up => {
                log::info!(member, lane = %purpose, %error, "lost a cluster connection to member {member}; \
                    reconnecting");
            }
            CloseReason::Lost(error) => {
                log::trace!(member, %error, "cannot connect to member {member}");
            }
        }
        if was_up && matches!(purpose, Purpose::Lane(_)) {
            self.events.push_back(TransportEvent::Down(member));
        }
    }

    fn read_incoming(&mut self, now: Nanos, token: Token) {
        let outcome = self.incoming.pump(token, channel::READ_BUDGET_BYTES);
        // Process the messages that arrived before the connection ended.
        match self.handle_messages(now, token).and(outcome) {
            Ok(Drained::Wholly) => {}
            Ok(Drained::Partly) => drop(self.incoming.unread.insert(token)),
            Err(end) => self.close_incoming(token, &end),
        }
    }

    fn handle_messages(&mut self, now: Nanos, token: Token) -> Result<(), CloseReason> {
        while let Some(bytes) = self.incoming.next_message(token)? {
            self.handle_message(now, token, bytes).map_err(CloseReason::Refused)?;
        }
        Ok(())
    }

    fn handle_message(&mut self, now: Nanos, token: Token, bytes: Vec<u8>) -> Result<(), Refusal> {
        let Some(connection) = self.incoming.get_mut(token) else { return Ok(()) };
        if !connection.channel.is_hybrid() {
            return Err(Refusal::ClassicalKeyExchange);
        }
        match connection.identity {
            Some((from, Purpose::Lane(_))) => {
                self.events.push_back(TransportEvent::Message { from, bytes });
                return Ok(());
            }
            Some((member, Purpose::Guardian)) => {
                // Ignore any bytes that a later release appends.
                let process = bytes.first_chunk().map(|number| u64::from_be_bytes(*number));
                let died = process.map(|process| TransportEvent::Died { member, process });
                self.events.extend(died);
                return Ok(());
            }
            Some((_, Purpose::Marks(_))) | None => {}
        }
        let greeting = Greeting::decode(&bytes).ok_or(Refusal::GreetingMalformed)?;
        let certificate = connection.channel.certificate().ok_or(Refusal::NoCertificate)?.clone();
        let is_for_us = greeting.to == self.own && greeting.from != self.own;
        if !is_for_us || !belongs_to(&certificate, greeting.from) {
            return Err(Refusal::WrongMember);
        }
        if greeting.shard != self.shard {
            return Err(Refusal::WrongShard);
        }
        if self.retired.contains(&greeting.from) {
            if greeting.purpose != Purpose::Guardian {
                connection.channel.enqueue(greeting::REMOVED.to_vec());
                // The member asks again if the answer is lost.
                let _sent = connection.channel.flush();
            }
            if self.refusals().count(Refusal::RetiredMember) == 0 {
                let member = greeting.from;
                log::warn!(
                    member,
                    "refused member {member}, which was removed from the cluster; to use that machine again, empty \
                     its data directory and add it with a new member ID"
                );
            }
            return Err(Refusal::RetiredMember);
        }
        if let Purpose::Marks(lane) = greeting.purpose {
            self.lend_incoming(now, token, greeting.from, lane);
            return Ok(());
        }
        let identity = (greeting.from, greeting.purpose);
        let Purpose::Lane(lane) = greeting.purpose else {
            // A guardian outlives its daemon, so its connection does not show that the member is
            // up.
            self.incoming.identify(token, identity);
            return Ok(());
        };
        connection.channel.set_message_limit(message_bytes_max(lane));
        // First process any messages left on the previous connection.
        if let Some((previous, _)) = self.incoming.find_mut(identity) {
            self.read_incoming(now, previous);
        }
        self.incoming.identify(token, identity);
        self.reconnect_now(now, greeting.from);
        if self.has_changed_certificate(greeting.from, &certificate) {
            self.replace_lanes(greeting.from);
        }
        Ok(())
    }

    /// Reconnects without delay to a member that has just connected to us, and so must be up.
    fn reconnect_now(&mut self, now: Nanos, member: u64) {
        for outgoing in self.outgoing.values_mut().filter(|outgoing| outgoing.member == member) {
            outgoing.backoff_ms = RECONNECT_DELAY_MS.0;
            if let OutgoingState::Waiting { until } = &mut outgoing.state {
                *until = (*until).min(now);
            }
        }
    }

    fn close_incoming(&mut self, token: Token, end: &CloseReason) {
        if let Some((member, Purpose::Lane(lane))) = self.incoming.end(token, end) {
            log::debug!(
                member,
                ?lane,
                "an incoming cluster connection from member {member} was closed"
            );
            self.events.push_back(TransportEvent::Down(member));
        }
    }
}

/// Returns the first message that a guardian (crash monitor) sends on its connection to a member.
/// Each later message reports a crash, and begins with the random number that identifies the dead
/// daemon process, as 8 big-endian bytes. Every message has a 4-byte big-endian length prefix.
pub(crate) fn guardians_greeting(from: u64, to: u64, shard: u8) -> Vec<u8> {
    Greeting { from, to, shard, purpose: Purpose::Guardian }.encode()
}

/// Sets the socket options that all connections between members use.
pub(crate) fn set_socket_options(stream: &impl AsFd) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))
}

/// Returns whether a non-blocking connect has completed, or the error if it has failed.
pub(crate) fn is_connected(stream: &TcpStream) -> io::Result<bool> {
    if let Some(error) = stream.take_error()? {
        return Err(error);
    }
    match stream.peer_addr() {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests;
