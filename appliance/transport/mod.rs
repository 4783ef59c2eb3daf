//! How members talk: length-prefixed messages over mutual TLS 1.3, three lanes to each member.
//!
//! ```text
//!   member A                                             member B
//!     heartbeat  --- TLS: greeting, messages ------------>
//!     append     --- TLS: greeting, messages ------------>     each side dials its own three
//!     snapshot   --- TLS: greeting, messages ------------>     connections and only writes there
//!                <--------------------------- and B's three
//! ```
//!
//! What it is: sockets that never block, driven by the controller's `mio::Poll`. What it is not: it
//! does not look into messages and repeats none; Raft does.
//!
//! Contract:
//! * `from` of a message is what the certificate of its connection proves;
//! * each lane keeps the order of its messages and may lose any of them;
//! * a member's guardian has a connection of its own, and says nothing but [`TransportEvent::Died`];
//! * a heartbeat goes in its lane and beside it in the append lane, so that one held up by lost segments
//!   does not cost the lease: its reader gets it twice;
//! * nothing here waits: a member that does not read loses its oldest messages, a member that does not
//!   answer is dialled again with growing pauses;
//! * the TLS handshakes of incoming connections run on a thread of their own;
//! * whoever is refused is counted under a [`Refusal`].

mod arrivals;
mod channel;
mod frame;
mod greeting;
mod handshakes;
mod refusal;
mod renewal;
mod ways;

pub(crate) use arrivals::{ArrivalLimits, Arrivals};
pub(crate) use channel::{Channel, Drained, End, QueueLimits};
pub use refusal::{Refusal, RefusalCounters};
pub use ways::{Addresses, Ways};

use crate::pki::{Credentials, belongs_to, days_left, expected_name};
use greeting::{GREETING_BYTES, Greeting, Purpose};
use holdfast_packet::Nanos;
use holdfast_replica::{Lane, MessageBytes};
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use rustls::ClientConnection;
use socket2::SockRef;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// The lanes, in the order of their urgency.
const LANES: [Lane; 3] = [Lane::Heartbeat, Lane::Append, Lane::Snapshot];

/// Tokens of connections that are made; those that arrive get the ones behind.
const DIALLED_TOKENS: usize = 128;

/// What arrives is only read from.
const ARRIVALS: ArrivalLimits = ArrivalLimits {
    // Three lanes and the guardians of seven members, twice.
    strangers: 56,
    introduction_ms: GREETING_MS,
    queue: QueueLimits { messages: 0, bytes: 0 },
    message_bytes: GREETING_BYTES,
};

/// First and longest pause before a member is dialled again.
const REDIAL_MS: (u64, u64) = (5, 200);

/// Pause before a member that was refused is dialled again: certificates do not change quickly.
const REFUSED_REDIAL_MS: u64 = 1_000;

/// How long a connection may take to stand. Shorter than the system's first repetition of a SYN
/// (1 s), because dialling anew finds a member sooner that has just come back.
const CONNECT_MS: u64 = 300;

/// How long a connection stays open once another one has its place: the other side is to hear of that one first, or it
/// would take this one's end for that of the member.
const REPLACED_MS: u64 = 1_000;

/// How long a connection may take from standing to its greeting.
const GREETING_MS: u64 = 3_000;

/// How long sent bytes may stay unacknowledged before the connection is given up.
const USER_TIMEOUT: Duration = Duration::from_millis(500);

/// What happened between members.
#[derive(Debug, PartialEq, Eq)]
pub enum TransportEvent {
    /// A message arrived.
    Message {
        /// Who sent it, by its certificate.
        from: u64,
        /// The message.
        bytes: Vec<u8>,
    },
    /// A process of a member is dead, as its guardian has proved.
    Died {
        /// Whose, by the guardian's certificate.
        member: u64,
        /// The number that the process drew.
        process: u64,
    },
    /// The connections to a member stand.
    Up(u64),
    /// A connection with a member broke; messages may be lost.
    Down(u64),
    /// A message of the snapshot lane was handed over whole, or was lost.
    SnapshotSent {
        /// To whom.
        to: u64,
        /// Whether it was handed over.
        delivered: bool,
    },
}

/// Connections to and from all other members.
#[derive(Debug)]
pub struct Transport {
    own: u64,
    registry: Registry,
    credentials: Credentials,
    first_token: usize,
    members: BTreeMap<u64, SocketAddr>,
    /// Ids that were removed from the cluster.
    retired: BTreeSet<u64>,
    dialled: BTreeMap<Token, Dialled>,
    /// Connections that would take more, and no event will tell.
    unsent: BTreeSet<Token>,
    /// Connections to read from, by member and lane.
    arrivals: Arrivals<(u64, Purpose)>,
    events: VecDeque<TransportEvent>,
    dropped_messages: u64,
}

/// A connection we make, to write to.
#[derive(Debug)]
struct Dialled {
    member: u64,
    lane: Lane,
    state: DialState,
    pause_ms: u64,
    /// Snapshots queued and neither handed over nor lost yet.
    snapshots: u64,
    /// The connection whose place it takes once it stands.
    replaces: Option<Token>,
}

impl Dialled {
    const fn new(member: u64, lane: Lane, replaces: Option<Token>) -> Self {
        let state = DialState::Waiting { until: Nanos::ZERO };
        Self { member, lane, state, pause_ms: REDIAL_MS.0, snapshots: 0, replaces }
    }

    /// Whether it is the one connection of its lane, standing or not.
    const fn serves(&self) -> bool {
        self.replaces.is_none() && !matches!(self.state, DialState::Replaced { .. })
    }
}

#[derive(Debug)]
enum DialState {
    Waiting {
        until: Nanos,
    },
    Connecting {
        channel: Box<Channel>,
        deadline: Nanos,
    },
    Shaking {
        channel: Box<Channel>,
        deadline: Nanos,
    },
    Up {
        channel: Box<Channel>,
    },
    /// Another one has its place.
    Replaced {
        channel: Box<Channel>,
        until: Nanos,
    },
}

const fn queue_limits(lane: Lane) -> QueueLimits {
    match lane {
        // A heartbeat that waited for 64 younger ones says nothing any more.
        Lane::Heartbeat => QueueLimits { messages: 64, bytes: 1024 * 1024 },
        // Raft keeps at most some hundred appends in flight.
        Lane::Append => QueueLimits { messages: 1_024, bytes: 64 * 1024 * 1024 },
        // One under way and one newer.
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
    /// Listens on `address` for the members `members` (without `own`) and dials them. Every token
    /// from `first_token` on belongs to the transport.
    ///
    /// # Errors
    /// When the address cannot be listened on.
    pub fn new(
        own: u64,
        address: SocketAddr,
        members: BTreeMap<u64, SocketAddr>,
        credentials: Credentials,
        registry: Registry,
        first_token: usize,
    ) -> io::Result<Self> {
        let tokens = (Token(first_token), first_token.saturating_add(DIALLED_TOKENS));
        let (doors, keys) = (registry.try_clone()?, credentials.clone());
        let arrivals = Arrivals::bind("member", address, tokens, ARRIVALS, keys, doors)?;
        arrivals.set_members(members.values().map(SocketAddr::ip).collect());
        let lanes = members.keys().flat_map(|member| LANES.map(|lane| (*member, lane)));
        let dialled = lanes.enumerate().map(|(number, (member, lane))| {
            let token = Token(first_token.saturating_add(1).saturating_add(number));
            (token, Dialled::new(member, lane, None))
        });
        let dialled = dialled.collect();
        Ok(Self {
            own,
            registry,
            credentials,
            first_token,
            members,
            retired: BTreeSet::new(),
            dialled,
            unsent: BTreeSet::new(),
            arrivals,
            events: VecDeque::new(),
            dropped_messages: 0,
        })
    }

    /// Connects to `members` and to nobody else from now on; those of `retired` are refused by name.
    ///
    /// A member that is in neither may still arrive with a certificate of this cluster: it may
    /// know of a change before this member does.
    pub fn set_members(&mut self, members: BTreeMap<u64, SocketAddr>, retired: BTreeSet<u64>) {
        let moved = |id: &u64| self.members.get(id) != members.get(id);
        let stale: BTreeSet<u64> = self.members.keys().copied().filter(moved).collect();
        self.dialled.retain(|_, dialled| !stale.contains(&dialled.member));
        self.arrivals.set_members(members.values().map(SocketAddr::ip).collect());
        self.arrivals.retain(|(from, _)| !retired.contains(&from));
        let known: BTreeSet<u64> = self.dialled.values().map(|dialled| dialled.member).collect();
        for member in members.keys().copied().filter(|member| !known.contains(member)) {
            for lane in LANES {
                let Some(token) = self.free_token() else { return };
                self.dialled.insert(token, Dialled::new(member, lane, None));
            }
        }
        (self.members, self.retired) = (members, retired);
    }

    /// The first token of a connection to make that is not in use.
    fn free_token(&self) -> Option<Token> {
        let tokens = (1..DIALLED_TOKENS).map(|at| Token(self.first_token.saturating_add(at)));
        tokens.into_iter().find(|token| !self.dialled.contains_key(token))
    }

    /// Members to whom every lane stands.
    pub fn connected_members(&self) -> impl Iterator<Item = u64> {
        self.members.keys().copied().filter(|member| self.connected(*member))
    }

    /// Returns the members whose guardian is connected to this member.
    pub fn guardians(&self) -> impl Iterator<Item = u64> {
        let known = self.arrivals.certificates().map(|(who, _)| who);
        known.filter(|(_, purpose)| *purpose == Purpose::Guardian).map(|(member, _)| member)
    }

    /// The address that is listened on.
    ///
    /// # Errors
    /// What the system says.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.arrivals.local_address()
    }

    /// Days for which the certificates of this member and of those it is connected with are valid.
    #[must_use]
    pub fn certificate_days(&self, now_unix_ms: u64) -> BTreeMap<u64, i64> {
        let own = self.credentials.own_days_left(now_unix_ms).map(|days| (self.own, days));
        let certificates = self.arrivals.certificates();
        let of_lanes = certificates.filter(|((_, purpose), _)| *purpose != Purpose::Guardian);
        let others = of_lanes.filter_map(|((member, _), certificate)| {
            Some((member, days_left(certificate, now_unix_ms)?))
        });
        own.into_iter().chain(others).collect()
    }

    /// Days for which every authority that is believed is valid.
    #[must_use]
    pub fn authority_days(&self, now_unix_ms: u64) -> Option<i64> {
        self.credentials.authority_days_left(now_unix_ms)
    }

    /// Refused connections by reason.
    #[must_use]
    pub fn refusals(&self) -> &RefusalCounters {
        self.arrivals.refusals()
    }

    /// Messages that were dropped because no connection stood or its queue was full.
    #[must_use]
    pub const fn dropped_messages(&self) -> u64 {
        self.dropped_messages
    }

    /// Whether every lane to `member` stands.
    #[must_use]
    pub fn connected(&self, member: u64) -> bool {
        let serves = |dialled: &&Dialled| dialled.member == member && dialled.serves();
        let mut lanes = self.dialled.values().filter(serves).peekable();
        lanes.peek().is_some() && lanes.all(|lane| matches!(lane.state, DialState::Up { .. }))
    }

    /// Sends a message, or drops it when the lane does not stand. One of [`Lane::Heartbeat`] goes
    /// twice, see [`Transport::send_beside`].
    pub fn send(&mut self, now: Nanos, to: u64, lane: Lane, bytes: MessageBytes) {
        let beside = (lane == Lane::Heartbeat).then(|| bytes.clone());
        self.send_in(now, to, lane, bytes);
        if let Some(bytes) = beside {
            self.send_beside(now, to, bytes);
        }
    }

    /// Sends a heartbeat in the append lane as well, where nothing waits in it.
    ///
    /// A segment that is lost twice holds its TCP connection up for the system's shortest retransmission
    /// timeout, 200 ms: several leases. The other connection has nothing to do with that. Raft takes
    /// a message twice, and late, as it takes what any network does.
    fn send_beside(&mut self, now: Nanos, to: u64, bytes: MessageBytes) {
        let Some((token, dialled)) = self.serving(to, Lane::Append) else { return };
        if let DialState::Up { channel } = &mut dialled.state
            && channel.is_idle()
        {
            channel.enqueue(bytes);
            let outcome = channel.flush();
            self.after_write(now, token, outcome);
        }
    }

    /// The connection that `lane` to a member has at the moment.
    fn serving(&mut self, to: u64, lane: Lane) -> Option<(Token, &mut Dialled)> {
        let serves = |d: &Dialled| d.member == to && d.lane == lane && d.serves();
        let found = self.dialled.iter_mut().find(|(_, dialled)| serves(dialled));
        found.map(|(token, dialled)| (*token, dialled))
    }

    fn send_in(&mut self, now: Nanos, to: u64, lane: Lane, bytes: MessageBytes) {
        let Some((token, dialled)) = self.serving(to, lane) else { return };
        if let DialState::Up { channel } = &mut dialled.state {
            channel.enqueue(bytes);
            if lane == Lane::Snapshot {
                dialled.snapshots = dialled.snapshots.saturating_add(1);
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

    /// What happened next, if anything.
    pub fn poll_event(&mut self) -> Option<TransportEvent> {
        self.events.pop_front()
    }

    /// The same without the copy of a message that came together with it: each would be answered in two lanes again.
    fn poll_event_once(&mut self) -> Option<TransportEvent> {
        let event = self.poll_event()?;
        if matches!(event, TransportEvent::Message { .. }) && self.events.front() == Some(&event) {
            self.events.pop_front();
        }
        Some(event)
    }

    /// Takes an event of the poll.
    pub fn handle_event(&mut self, now: Nanos, token: Token) {
        if token.0 == self.first_token {
            while self.arrivals.accept_one(now) {}
        } else if self.dialled.contains_key(&token) {
            self.progress_dialled(now, token);
        } else {
            self.read_arrived(now, token);
        }
    }

    /// Whether [`Transport::handle_unfinished`] has something to do without any event.
    #[must_use]
    pub fn has_unfinished(&self) -> bool {
        self.arrivals.has_unread() || !self.unsent.is_empty()
    }

    /// Goes on where a turn ended before everything was read or written.
    pub fn handle_unfinished(&mut self, now: Nanos) {
        for token in std::mem::take(&mut self.unsent) {
            self.pump_dialled(now, token);
        }
        for token in self.arrivals.take_unread() {
            self.read_arrived(now, token);
        }
    }

    /// When [`Transport::handle_timeout`] is due.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Nanos> {
        let dialled = self.dialled.values().filter_map(|dialled| match dialled.state {
            DialState::Waiting { until } | DialState::Replaced { until, .. } => Some(until),
            DialState::Connecting { deadline, .. } | DialState::Shaking { deadline, .. } => {
                Some(deadline)
            }
            DialState::Up { .. } => None,
        });
        dialled.chain(self.arrivals.poll_timeout()).min()
    }

    /// Dials who is due and gives up what took too long.
    pub fn handle_timeout(&mut self, now: Nanos) {
        let due: Vec<Token> = self.dialled.keys().copied().collect();
        for token in due {
            let Some(dialled) = self.dialled.get(&token) else { continue };
            match dialled.state {
                DialState::Waiting { until } if until <= now => self.dial(now, token),
                DialState::Replaced { until, .. } if until <= now => {
                    self.dialled.remove(&token);
                }
                DialState::Connecting { deadline, .. } | DialState::Shaking { deadline, .. }
                    if deadline <= now =>
                {
                    self.dialled_end(now, token, End::Lost(io::ErrorKind::TimedOut.into()));
                }
                _ => {}
            }
        }
        self.arrivals.handle_timeout(now);
    }

    /// Says goodbye to everybody.
    pub fn close(&mut self) {
        for dialled in self.dialled.values_mut() {
            if let DialState::Up { channel } = &mut dialled.state {
                channel.close();
            }
        }
    }

    fn dial(&mut self, now: Nanos, token: Token) {
        let Some(dialled) = self.dialled.get_mut(&token) else { return };
        let Some(address) = self.members.get(&dialled.member) else { return };
        let Some(name) = expected_name(dialled.member) else { return };
        let connect = || -> io::Result<Box<Channel>> {
            let mut stream = TcpStream::connect(*address)?;
            prepare(&stream)?;
            self.registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
            let tls =
                ClientConnection::new(self.credentials.client(), name).map_err(io::Error::other)?;
            // Nothing but TLS itself is ever expected from a connection that was dialled.
            Ok(Box::new(Channel::new(stream, tls.into(), queue_limits(dialled.lane), 0)))
        };
        match connect() {
            Ok(channel) => {
                let deadline = now.plus_ms(CONNECT_MS);
                dialled.state = DialState::Connecting { channel, deadline };
            }
            Err(error) => self.dialled_end(now, token, End::Lost(error)),
        }
    }

    /// A connection that was dialled may have come further, or have ended.
    fn progress_dialled(&mut self, now: Nanos, token: Token) {
        let Some(dialled) = self.dialled.get_mut(&token) else { return };
        if let DialState::Replaced { channel, .. } = &mut dialled.state {
            if channel.read().and_then(|_| channel.flush()).is_err() {
                self.dialled.remove(&token);
            }
            return;
        }
        let waiting = DialState::Waiting { until: Nanos::MAX };
        dialled.state = match std::mem::replace(&mut dialled.state, waiting) {
            DialState::Connecting { mut channel, deadline } => {
                match is_connected(channel.stream_mut()) {
                    Ok(true) => {
                        let greeting = Greeting::of_lane(self.own, dialled.member, dialled.lane);
                        channel.enqueue(greeting.encode());
                        let deadline = now.plus_ms(GREETING_MS);
                        DialState::Shaking { channel, deadline }
                    }
                    Ok(false) => DialState::Connecting { channel, deadline },
                    Err(error) => return self.dialled_end(now, token, End::Lost(error)),
                }
            }
            other => other,
        };
        self.pump_dialled(now, token);
    }

    fn pump_dialled(&mut self, now: Nanos, token: Token) {
        let Some(dialled) = self.dialled.get_mut(&token) else { return };
        let (DialState::Shaking { channel, .. } | DialState::Up { channel }) = &mut dialled.state
        else {
            return;
        };
        let outcome = channel.read().and_then(|_| channel.flush());
        let stands = outcome.is_ok() && !channel.handshaking();
        let waiting = DialState::Waiting { until: Nanos::MAX };
        if stands && matches!(dialled.state, DialState::Shaking { .. }) {
            if let DialState::Shaking { mut channel, .. } =
                std::mem::replace(&mut dialled.state, waiting)
            {
                // The greeting is not a message.
                channel.take_completed();
                dialled.state = DialState::Up { channel };
            }
            dialled.pause_ms = REDIAL_MS.0;
            let member = dialled.member;
            if let Some(former) = dialled.replaces.take() {
                self.end_replaced(now, former);
            } else if self.connected(member) {
                self.events.push_back(TransportEvent::Up(member));
            }
        }
        self.after_write(now, token, outcome);
    }

    fn after_write(&mut self, now: Nanos, token: Token, outcome: Result<Drained, End>) {
        if let Some(dialled) = self.dialled.get_mut(&token)
            && let DialState::Up { channel } = &mut dialled.state
        {
            let dropped = channel.take_dropped();
            self.dropped_messages = self.dropped_messages.saturating_add(dropped);
            let completed = channel.take_completed();
            if dialled.lane == Lane::Snapshot {
                let to = dialled.member;
                dialled.snapshots = dialled.snapshots.saturating_sub(completed + dropped);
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
            Err(end) => self.dialled_end(now, token, end),
        }
    }

    fn dialled_end(&mut self, now: Nanos, token: Token, end: End) {
        let Some(dialled) = self.dialled.get_mut(&token) else { return };
        let member = dialled.member;
        let was_up = matches!(dialled.state, DialState::Up { .. });
        for _ in 0..std::mem::replace(&mut dialled.snapshots, 0) {
            self.events.push_back(TransportEvent::SnapshotSent { to: member, delivered: false });
        }
        let until = now.plus_ms(dialled.pause_ms);
        dialled.state = DialState::Waiting { until };
        dialled.pause_ms = dialled.pause_ms.saturating_mul(2).min(REDIAL_MS.1);
        match end {
            End::Refused(refusal) => {
                dialled.state = DialState::Waiting { until: now.plus_ms(REFUSED_REDIAL_MS) };
                if let Some(count) = self.refusals().add(refusal) {
                    tracing::warn!(
                        member,
                        reason = refusal.name(),
                        count,
                        "cannot use the TLS connection to member {member}: {}",
                        refusal.description()
                    );
                }
            }
            End::Lost(error) if was_up => {
                tracing::info!(member, lane = ?dialled.lane, %error, "lost a cluster connection to member {member}; \
                    reconnecting");
            }
            End::Lost(error) => {
                tracing::trace!(member, %error, "cannot connect to member {member}");
            }
        }
        if was_up {
            self.events.push_back(TransportEvent::Down(member));
        }
    }

    fn read_arrived(&mut self, now: Nanos, token: Token) {
        let outcome = self.arrivals.pump(token);
        // What arrived before the end counts.
        match self.take_messages(now, token).and(outcome) {
            Ok(Drained::Wholly) => {}
            Ok(Drained::Partly) => self.arrivals.mark_unread(token),
            Err(end) => self.arrived_end(token, &end),
        }
    }

    fn take_messages(&mut self, now: Nanos, token: Token) -> Result<(), End> {
        while let Some(bytes) = self.arrivals.next_message(token)? {
            self.take_message(now, token, bytes).map_err(End::Refused)?;
        }
        Ok(())
    }

    fn take_message(&mut self, now: Nanos, token: Token, bytes: Vec<u8>) -> Result<(), Refusal> {
        let Some(arrived) = self.arrivals.get_mut(token) else { return Ok(()) };
        match arrived.who {
            Some((from, Purpose::Lane(_))) => {
                self.events.push_back(TransportEvent::Message { from, bytes });
                return Ok(());
            }
            Some((member, Purpose::Guardian)) => {
                // What a later release says behind it is left alone.
                let process = bytes.first_chunk().map(|number| u64::from_be_bytes(*number));
                let died = process.map(|process| TransportEvent::Died { member, process });
                self.events.extend(died);
                return Ok(());
            }
            None => {}
        }
        let greeting = Greeting::decode(&bytes).ok_or(Refusal::GreetingMalformed)?;
        let certificate = arrived.channel.certificate().ok_or(Refusal::NoCertificate)?.clone();
        let other = greeting.to == self.own && greeting.from != self.own;
        if !other || !belongs_to(&certificate, greeting.from) {
            return Err(Refusal::WrongMember);
        }
        if self.retired.contains(&greeting.from) {
            if self.refusals().count(Refusal::RetiredMember) == 0 {
                let member = greeting.from;
                tracing::warn!(
                    member,
                    "refused member {member}, which was removed from the cluster; to use that machine again, empty \
                     its data directory and add it with a new member ID"
                );
            }
            return Err(Refusal::RetiredMember);
        }
        let who = (greeting.from, greeting.purpose);
        let Purpose::Lane(lane) = greeting.purpose else {
            // It outlives its member: nothing follows from it being here.
            self.arrivals.introduce(token, who);
            return Ok(());
        };
        arrived.channel.allow(message_bytes_max(lane));
        // What the connection before has brought counts.
        if let Some((former, _)) = self.arrivals.find_mut(who) {
            self.read_arrived(now, former);
        }
        self.arrivals.introduce(token, who);
        self.dial_soon(now, greeting.from);
        if self.knows_another_certificate(greeting.from, &certificate) {
            self.replace_lanes(greeting.from);
        }
        Ok(())
    }

    /// A member that has just dialled us is there: no need to wait with dialling it.
    fn dial_soon(&mut self, now: Nanos, member: u64) {
        for dialled in self.dialled.values_mut().filter(|dialled| dialled.member == member) {
            dialled.pause_ms = REDIAL_MS.0;
            if let DialState::Waiting { until } = &mut dialled.state {
                *until = (*until).min(now);
            }
        }
    }

    fn arrived_end(&mut self, token: Token, end: &End) {
        if let Some((member, Purpose::Lane(lane))) = self.arrivals.end(token, end) {
            tracing::debug!(
                member,
                ?lane,
                "an incoming cluster connection from member {member} was closed"
            );
            self.events.push_back(TransportEvent::Down(member));
        }
    }
}

/// The first message of a guardian's connection. Those behind it begin with the number of a dead process, 8 octets, the
/// highest first; each message has its length in front, likewise in 4.
pub(crate) fn guardians_greeting(from: u64, to: u64) -> Vec<u8> {
    Greeting { from, to, purpose: Purpose::Guardian }.encode()
}

/// Options every connection of members has.
pub(crate) fn prepare(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))
}

/// Whether a connection stands; an error when it never will.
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
