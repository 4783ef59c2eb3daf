//! Maintains a TLS connection to each address of each member, and reconnects with exponential backoff.

use super::directory::Endpoint;
use crate::common::agent_protocol::{
    FromTarget, FromTargetBody, Hello, MESSAGE_BYTES_MAX, ToTarget, VERSION_MAJOR,
};
use crate::common::log;
use crate::common::pki::{Credentials, expected_name};
use crate::common::transport::{
    Channel, CloseReason, QueueLimits, Refusal, Segments, is_connected, set_socket_options,
    start_connecting,
};
use holdfast_packet::Nanos;
use mio::{Interest, Registry, Token};
use prost::Message;
use rustls::ClientConnection;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use zeroize::Zeroizing;

/// The initial and the maximum delay before reconnecting to a cluster member. The maximum is short
/// because a returning member may be the next owner, whose announcement is urgent.
const RECONNECT_DELAY_MS: (u64, u64) = (50, 1_000);

/// The timeout for the backend agent to connect to a cluster member and complete the TLS handshake.
const CONNECT_TIMEOUT_MS: u64 = 3_000;

/// The number of messages in a row that a member may leave unanswered before its connection counts
/// as lost. The agent sends about one per second.
const UNANSWERED_MAX: u32 = 5;

/// The limits of the send queue for one cluster member, which holds a few reports and replies.
const QUEUE_LIMITS: QueueLimits = QueueLimits { messages: 16, bytes: 16 * MESSAGE_BYTES_MAX };

#[derive(Debug)]
enum State {
    Waiting {
        until: Nanos,
    },
    Connecting {
        channel: Box<Channel>,
        deadline: Nanos,
        greeted: bool,
        /// The previous connection to the cluster member, which stays open until the new one is
        /// established, and is used again if the new one fails.
        previous: Option<Box<Channel>>,
    },
    Up {
        channel: Box<Channel>,
        /// The number of heartbeats since the member's last list.
        unanswered: u32,
    },
}

#[derive(Debug)]
struct Link {
    member: u64,
    address: SocketAddr,
    state: State,
    backoff_ms: u64,
    /// The reason for the last refusal, which is logged only once.
    refusal: Option<Refusal>,
}

impl Link {
    const fn is_up(&self) -> bool {
        matches!(self.state, State::Up { .. })
    }

    /// Returns whether the member is connected, if only by a connection that is being replaced.
    const fn is_connected(&self) -> bool {
        matches!(self.state, State::Up { .. } | State::Connecting { previous: Some(_), .. })
    }
}

/// The agent's TLS connections to all cluster members.
#[derive(Debug)]
pub(crate) struct Links {
    name: String,
    credentials: Credentials,
    registry: Registry,
    next_token: usize,
    links: BTreeMap<Token, Link>,
    received: VecDeque<(u64, ToTarget)>,
    /// The cluster members whose connection was established since the last call of `take_joined`.
    joined: Vec<u64>,
}

impl Links {
    /// Prepares to connect as the backend server `name`, with the poll tokens from `first_token` on.
    pub(crate) fn new(
        name: &str,
        credentials: Credentials,
        registry: Registry,
        first_token: usize,
    ) -> Self {
        Self {
            name: name.to_owned(),
            credentials,
            registry,
            next_token: first_token,
            links: BTreeMap::new(),
            received: VecDeque::new(),
            joined: Vec::new(),
        }
    }

    /// Connects to `endpoints` from now on, and closes all other connections.
    pub(crate) fn set_endpoints(&mut self, mut endpoints: BTreeSet<Endpoint>) {
        self.links.retain(|_, link| endpoints.remove(&(link.member, link.address)));
        for (member, address) in endpoints {
            let (state, backoff_ms) = (State::Waiting { until: Nanos::ZERO }, RECONNECT_DELAY_MS.0);
            let link = Link { member, address, state, backoff_ms, refusal: None };
            self.links.insert(Token(self.next_token), link);
            self.next_token = self.next_token.saturating_add(1);
        }
    }

    pub(crate) const fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Switches to new TLS credentials. Each established connection to a cluster member is replaced
    /// by a new one before it is closed.
    pub(crate) fn set_credentials(&mut self, now: Nanos, credentials: Credentials) {
        self.credentials = credentials;
        for token in self.tokens(|_| true) {
            let Some(link) = self.links.get_mut(&token) else { continue };
            let waiting = State::Waiting { until: now };
            if let State::Up { channel, .. } = std::mem::replace(&mut link.state, waiting)
                && let Err(error) = self.connect(now, token, Some(channel))
            {
                self.close_link(now, token, &CloseReason::Lost(error));
            }
        }
    }

    /// Switches to credentials that trust less, and restarts the connections that are not known to
    /// satisfy them.
    pub(crate) fn narrow(&mut self, now: Nanos, credentials: Credentials) {
        for link in self.links.values_mut() {
            link.state = match std::mem::replace(&mut link.state, State::Waiting { until: now }) {
                State::Up { channel, .. } | State::Connecting { previous: Some(channel), .. }
                    if channel.certificate().is_some_and(|it| credentials.trusts(it)) =>
                {
                    State::Up { channel, unanswered: 0 }
                }
                _ => continue,
            };
        }
        self.credentials = credentials;
    }

    /// Returns the IDs of the members that are connected on any link.
    pub(crate) fn connected(&self) -> Vec<u64> {
        let up = self.links.values().filter(|link| link.is_up());
        up.map(|link| link.member).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns whether the agent is connected to a member at one of its addresses.
    pub(crate) fn is_connected_at(&self, endpoint: Endpoint) -> bool {
        self.links.values().any(|it| (it.member, it.address) == endpoint && it.is_connected())
    }

    /// Returns the next received message and the ID of the cluster member that sent it.
    pub(crate) fn poll_received(&mut self) -> Option<(u64, ToTarget)> {
        self.received.pop_front()
    }

    /// Returns the cluster members whose connection was established since the last call.
    pub(crate) fn take_joined(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.joined)
    }

    /// Sends a message to a member on every link, so that a failed link delays nothing. The message
    /// is dropped if the member is not connected.
    pub(crate) fn send(&mut self, now: Nanos, member: u64, body: FromTargetBody) {
        let message = FromTarget::from(body);
        for token in self.tokens(|link| link.member == member) {
            self.send_on(now, token, &message);
        }
    }

    /// Sends `report`, or else an empty message, on every connection, and closes those on which the
    /// member has stopped answering.
    pub(crate) fn send_heartbeat(&mut self, now: Nanos, report: Option<FromTargetBody>) {
        let message = FromTarget { body: report };
        for token in self.tokens(Link::is_up) {
            if let Some(Link { state: State::Up { unanswered: count, .. }, .. }) =
                self.links.get_mut(&token)
            {
                *count = count.saturating_add(1);
                if *count > UNANSWERED_MAX {
                    self.close_link(now, token, &CloseReason::Lost(io::ErrorKind::TimedOut.into()));
                }
            }
            self.send_on(now, token, &message);
        }
    }

    fn send_on(&mut self, now: Nanos, token: Token, message: &FromTarget) {
        let Some(Link { state: State::Up { channel, .. }, .. }) = self.links.get_mut(&token) else {
            return;
        };
        channel.enqueue(message.encode_to_vec());
        if let Err(end) = channel.flush_all() {
            self.close_link(now, token, &end);
        }
    }

    /// Handles a readiness event for one of the agent's connections.
    pub(crate) fn handle_event(&mut self, now: Nanos, token: Token) {
        if let Err(end) = self.progress(token) {
            self.close_link(now, token, &end);
        }
    }

    /// Returns the time at which [`Self::handle_timeout`] must be called next.
    pub(crate) fn poll_timeout(&self) -> Option<Nanos> {
        let due = self.links.values().filter_map(|link| match link.state {
            State::Waiting { until } => Some(until),
            State::Connecting { deadline, .. } => Some(deadline),
            State::Up { .. } => None,
        });
        due.min()
    }

    /// Starts the attempts to connect to cluster members that are due, and aborts the attempts that
    /// have timed out.
    pub(crate) fn handle_timeout(&mut self, now: Nanos) {
        for token in self.tokens(|link| !link.is_up()) {
            let Some(link) = self.links.get(&token) else { continue };
            match link.state {
                State::Waiting { until } if until <= now => {
                    if let Err(error) = self.connect(now, token, None) {
                        self.close_link(now, token, &CloseReason::Lost(error));
                    }
                }
                State::Connecting { deadline, .. } if deadline <= now => {
                    self.close_link(now, token, &CloseReason::Lost(io::ErrorKind::TimedOut.into()));
                }
                _ => {}
            }
        }
    }

    fn tokens(&self, wanted: impl Fn(&Link) -> bool) -> Vec<Token> {
        self.links.iter().filter(|(_, link)| wanted(link)).map(|(token, _)| *token).collect()
    }

    fn connect(
        &mut self,
        now: Nanos,
        token: Token,
        previous: Option<Box<Channel>>,
    ) -> io::Result<()> {
        let address = self.links.get(&token).map(|link| link.address);
        // A replacement often takes the address of a member that the file still lists. It would
        // count and log a refusal for every attempt to reach its predecessor.
        if self.links.values().any(|link| Some(link.address) == address && link.is_connected()) {
            return Err(io::Error::other("another member has this address"));
        }
        let Some(link) = self.links.get_mut(&token) else { return Ok(()) };
        let name = expected_name(link.member).ok_or(io::ErrorKind::InvalidInput)?;
        // The messages are short, and the path may silently drop large packets.
        let mut stream = start_connecting(link.address, Segments::Small)?;
        set_socket_options(&stream)?;
        self.registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
        let tls =
            ClientConnection::new(self.credentials.client(), name).map_err(io::Error::other)?;
        let channel = Box::new(Channel::new(stream, tls.into(), QUEUE_LIMITS, MESSAGE_BYTES_MAX));
        let deadline = now.plus_ms(CONNECT_TIMEOUT_MS);
        link.state = State::Connecting { channel, deadline, greeted: false, previous };
        Ok(())
    }

    fn progress(&mut self, token: Token) -> Result<(), CloseReason> {
        let Some(link) = self.links.get_mut(&token) else { return Ok(()) };
        let (member, address) = (link.member, link.address);
        if let State::Connecting { channel, greeted: greeted @ false, .. } = &mut link.state {
            if !is_connected(channel.stream_mut())? {
                return Ok(());
            }
            let (name, path) = (self.name.clone(), address.to_string());
            let hello = Hello { version_major: VERSION_MAJOR, name, member, path };
            let hello = FromTarget::from(FromTargetBody::Hello(hello));
            channel.enqueue(hello.encode_to_vec());
            *greeted = true;
        }
        let (State::Connecting { channel, .. } | State::Up { channel, .. }) = &mut link.state
        else {
            return Ok(());
        };
        let outcome = channel.read().and_then(|_| channel.flush_all());
        let mut messages = Vec::new();
        while let Some(bytes) = channel.next_message()?.map(Zeroizing::new) {
            messages.extend(ToTarget::decode(bytes.as_slice()));
        }
        let is_established = outcome.is_ok() && !channel.handshaking();
        if is_established && matches!(link.state, State::Connecting { .. }) {
            let waiting = State::Waiting { until: Nanos::MAX };
            if let State::Connecting { channel, .. } = std::mem::replace(&mut link.state, waiting) {
                link.state = State::Up { channel, unanswered: 0 };
            }
            link.backoff_ms = RECONNECT_DELAY_MS.0;
            self.joined.push(member);
            log::info!(member, %address, "connected to member {member}");
        }
        if let State::Up { unanswered, .. } = &mut link.state
            && messages.iter().any(|message| message.members.is_some())
        {
            *unanswered = 0;
            link.refusal = None;
        }
        self.received.extend(messages.into_iter().map(|message| (member, message)));
        outcome
    }

    fn close_link(&mut self, now: Nanos, token: Token, end: &CloseReason) {
        let Some(link) = self.links.get_mut(&token) else { return };
        let was_up = link.is_up();
        let waiting = State::Waiting { until: now.plus_ms(link.backoff_ms) };
        match std::mem::replace(&mut link.state, waiting) {
            State::Connecting { previous: Some(channel), .. } => {
                link.state = State::Up { channel, unanswered: 0 };
            }
            _ => link.backoff_ms = link.backoff_ms.saturating_mul(2).min(RECONNECT_DELAY_MS.1),
        }
        let (member, address) = (link.member, link.address);
        match end {
            CloseReason::Refused(refusal) if link.refusal.replace(*refusal) == Some(*refusal) => {}
            CloseReason::Refused(refusal) => {
                log::warn!(
                    member,
                    %address,
                    reason = refusal.name(),
                    "cannot use the TLS connection to member {member}: {}",
                    refusal.description()
                );
            }
            CloseReason::Lost(error) if was_up => {
                log::warn!(member, %address, %error, "lost the connection to member {member}; reconnecting")
            }
            CloseReason::Lost(error) => {
                log::debug!(member, %address, %error, "cannot connect to member {member}")
            }
        }
    }
}
