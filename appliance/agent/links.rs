//! Maintains one TLS connection to each cluster member, and reconnects with exponential backoff.

use crate::common::agent_protocol::{
    FromTarget, FromTargetBody, Hello, MESSAGE_BYTES_MAX, ToTarget, VERSION_MAJOR,
};
use crate::common::log;
use crate::common::pki::{Credentials, expected_name};
use crate::common::transport::{
    Channel, CloseReason, QueueLimits, is_connected, set_socket_options,
};
use holdfast_packet::Nanos;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use prost::Message;
use rustls::ClientConnection;
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use zeroize::Zeroizing;

/// The initial and the maximum delay before reconnecting to a cluster member. The maximum is short
/// because a returning member may be the next owner, whose announcement is urgent.
const RECONNECT_DELAY_MS: (u64, u64) = (50, 1_000);

/// The timeout for the backend agent to connect to a cluster member and complete the TLS handshake.
const CONNECT_TIMEOUT_MS: u64 = 3_000;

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
    },
}

#[derive(Debug)]
struct Link {
    member: u64,
    address: SocketAddr,
    state: State,
    backoff_ms: u64,
}

/// The agent's TLS connections to all cluster members.
#[derive(Debug)]
pub(crate) struct Links {
    name: String,
    credentials: Credentials,
    registry: Registry,
    first_token: usize,
    links: Vec<Link>,
    received: VecDeque<(u64, ToTarget)>,
    /// The cluster members whose connection was established since the last call of `take_joined`.
    joined: Vec<u64>,
}

impl Links {
    /// Prepares connections to `members` as the backend server `name`. Each member uses one poll
    /// token, starting at `first_token`.
    pub(crate) fn new(
        name: &str,
        members: &[(u64, SocketAddr)],
        credentials: Credentials,
        registry: Registry,
        first_token: usize,
    ) -> Self {
        let link = |(member, address): &(u64, SocketAddr)| Link {
            member: *member,
            address: *address,
            state: State::Waiting { until: Nanos::ZERO },
            backoff_ms: RECONNECT_DELAY_MS.0,
        };
        Self {
            name: name.to_owned(),
            credentials,
            registry,
            first_token,
            links: members.iter().map(link).collect(),
            received: VecDeque::new(),
            joined: Vec::new(),
        }
    }

    /// Switches to new TLS credentials. Each established connection to a cluster member is replaced
    /// by a new one before it is closed.
    pub(crate) fn set_credentials(&mut self, now: Nanos, credentials: Credentials) {
        self.credentials = credentials;
        for at in 0..self.links.len() {
            let Some(link) = self.links.get_mut(at) else { continue };
            let waiting = State::Waiting { until: now };
            if let State::Up { channel } = std::mem::replace(&mut link.state, waiting)
                && let Err(error) = self.connect(now, at, Some(channel))
            {
                self.close_link(now, at, &CloseReason::Lost(error));
            }
        }
    }

    /// Returns the IDs of the connected cluster members.
    pub(crate) fn connected(&self) -> Vec<u64> {
        let up = self.links.iter().filter(|link| matches!(link.state, State::Up { .. }));
        up.map(|link| link.member).collect()
    }

    /// Returns the next received message and the ID of the cluster member that sent it.
    pub(crate) fn poll_received(&mut self) -> Option<(u64, ToTarget)> {
        self.received.pop_front()
    }

    /// Returns the cluster members whose connection was established since the last call.
    pub(crate) fn take_joined(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.joined)
    }

    /// Sends a message to a cluster member. The message is dropped if the member is not connected.
    pub(crate) fn send(&mut self, now: Nanos, member: u64, body: FromTargetBody) {
        let found = self.links.iter().position(|link| link.member == member);
        let Some(at) = found else { return };
        let Some(Link { state: State::Up { channel }, .. }) = self.links.get_mut(at) else {
            return;
        };
        channel.enqueue(FromTarget::from(body).encode_to_vec());
        if let Err(end) = channel.flush_all() {
            self.close_link(now, at, &end);
        }
    }

    /// Handles a readiness event for the agent's connection to one cluster member.
    pub(crate) fn handle_event(&mut self, now: Nanos, token: Token) {
        let at = token.0.saturating_sub(self.first_token);
        if let Err(end) = self.progress(at) {
            self.close_link(now, at, &end);
        }
    }

    /// Returns the time at which [`Self::handle_timeout`] must be called next.
    pub(crate) fn poll_timeout(&self) -> Option<Nanos> {
        let due = self.links.iter().filter_map(|link| match link.state {
            State::Waiting { until } => Some(until),
            State::Connecting { deadline, .. } => Some(deadline),
            State::Up { .. } => None,
        });
        due.min()
    }

    /// Starts the attempts to connect to cluster members that are due, and aborts the attempts that
    /// have timed out.
    pub(crate) fn handle_timeout(&mut self, now: Nanos) {
        for at in 0..self.links.len() {
            let Some(link) = self.links.get(at) else { continue };
            match link.state {
                State::Waiting { until } if until <= now => {
                    if let Err(error) = self.connect(now, at, None) {
                        self.close_link(now, at, &CloseReason::Lost(error));
                    }
                }
                State::Connecting { deadline, .. } if deadline <= now => {
                    self.close_link(now, at, &CloseReason::Lost(io::ErrorKind::TimedOut.into()));
                }
                _ => {}
            }
        }
    }

    fn connect(&mut self, now: Nanos, at: usize, previous: Option<Box<Channel>>) -> io::Result<()> {
        let Some(link) = self.links.get_mut(at) else { return Ok(()) };
        let name = expected_name(link.member).ok_or(io::ErrorKind::InvalidInput)?;
        let mut stream = TcpStream::connect(link.address)?;
        set_socket_options(&stream)?;
        let token = Token(self.first_token.saturating_add(at));
        self.registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
        let tls =
            ClientConnection::new(self.credentials.client(), name).map_err(io::Error::other)?;
        let channel = Box::new(Channel::new(stream, tls.into(), QUEUE_LIMITS, MESSAGE_BYTES_MAX));
        let deadline = now.plus_ms(CONNECT_TIMEOUT_MS);
        link.state = State::Connecting { channel, deadline, greeted: false, previous };
        Ok(())
    }

    fn progress(&mut self, at: usize) -> Result<(), CloseReason> {
        let Some(link) = self.links.get_mut(at) else { return Ok(()) };
        if let State::Connecting { channel, greeted: greeted @ false, .. } = &mut link.state {
            if !is_connected(channel.stream_mut())? {
                return Ok(());
            }
            let name = self.name.clone();
            let hello = Hello { version_major: VERSION_MAJOR, name, member: link.member };
            let hello = FromTarget::from(FromTargetBody::Hello(hello));
            channel.enqueue(hello.encode_to_vec());
            *greeted = true;
        }
        let (State::Connecting { channel, .. } | State::Up { channel }) = &mut link.state else {
            return Ok(());
        };
        let outcome = channel.read().and_then(|_| channel.flush_all());
        let mut messages = Vec::new();
        while let Some(bytes) = channel.next_message()?.map(Zeroizing::new) {
            messages.push(ToTarget::decode(bytes.as_slice()));
        }
        let is_established = outcome.is_ok() && !channel.handshaking();
        self.received.extend(messages.into_iter().flatten().map(|m| (link.member, m)));
        if is_established && matches!(link.state, State::Connecting { .. }) {
            let waiting = State::Waiting { until: Nanos::MAX };
            if let State::Connecting { channel, .. } = std::mem::replace(&mut link.state, waiting) {
                link.state = State::Up { channel };
            }
            link.backoff_ms = RECONNECT_DELAY_MS.0;
            self.joined.push(link.member);
            log::info!(member = link.member, "connected to member {}", link.member);
        }
        outcome
    }

    fn close_link(&mut self, now: Nanos, at: usize, end: &CloseReason) {
        let Some(link) = self.links.get_mut(at) else { return };
        let was_up = matches!(link.state, State::Up { .. });
        let waiting = State::Waiting { until: now.plus_ms(link.backoff_ms) };
        match std::mem::replace(&mut link.state, waiting) {
            State::Connecting { previous: Some(channel), .. } => link.state = State::Up { channel },
            _ => link.backoff_ms = link.backoff_ms.saturating_mul(2).min(RECONNECT_DELAY_MS.1),
        }
        let member = link.member;
        match end {
            CloseReason::Refused(refusal) => {
                log::warn!(
                    member,
                    reason = refusal.name(),
                    "cannot use the TLS connection to member {member}: {}",
                    refusal.description()
                );
            }
            CloseReason::Lost(error) if was_up => {
                log::warn!(member, %error, "lost the connection to member {member}; reconnecting")
            }
            CloseReason::Lost(error) => {
                log::debug!(member, %error, "cannot connect to member {member}")
            }
        }
    }
}
