//! The member's listener for target agents: authenticates them, receives their reports and sends
//! owner announcements and member lists.

pub mod messages;
mod paths;

use crate::common::agent_protocol::message::notice_message;
use crate::common::agent_protocol::networks::NetworkList;
use crate::common::agent_protocol::{MESSAGE_BYTES_MAX, MemberList, ToTarget};
use crate::common::clock;
use crate::common::fair_queue::{FairQueue, Turn};
use crate::common::pki::{Credentials, pin};
use crate::common::transport::{
    CloseReason, Drained, IncomingConnections, IncomingLimits, QueueLimits, Refusal,
};
use holdfast_cluster::{HolderKey, Revocations, TargetId};
use holdfast_member::{OwnerAnnouncement, TargetEvent};
use holdfast_packet::Nanos;
use messages::{Admission, Received};
use mio::{Interest, Registry, Token};
use paths::Paths;
use prost::Message;
use socket2::{SockRef, TcpKeepalive};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The limits on the number, timeouts and buffers of incoming connections from backend agents.
const INCOMING_LIMITS: IncomingLimits = IncomingLimits {
    // Enough for all targets of a large cluster to connect at once.
    unidentified: 300,
    greeting_timeout_ms: 3_000,
    // A short queue is enough, because the newest announcement supersedes all earlier ones.
    queue: QueueLimits { messages: 4, bytes: 4 * MESSAGE_BYTES_MAX },
    message_bytes: MESSAGE_BYTES_MAX,
};

/// The maximum number of messages that are taken from one target agent before the next socket is
/// served.
pub(crate) const MESSAGES_PER_STEP: usize = 16;

/// The maximum number of bytes that are read from one target agent before the next socket is
/// served.
const READ_BYTES_PER_STEP: usize = 4_096;

/// The percentage of the controller's time that target agents may use. Connections that have not
/// identified themselves yet get a separate share of the same size.
const SHARE_PERCENT: u64 = 10;

/// The TCP keepalives that distinguish a hung agent from one that is cut off. With the transport's user
/// timeout, one unanswered probe ends a connection before [`Paths`] finds it silent.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(2)).with_interval(Duration::from_secs(1));

/// The number of poll tokens for each listening address: one for the socket, then its connections.
const TOKENS_PER_ADDRESS: usize = 1 << 38;

/// A member's listener for the agents on targets (backend servers), with the agents' connections.
#[derive(Debug)]
pub struct AgentListener {
    admission: Admission,
    first_token: usize,
    /// The listening socket of each link. A connection is identified by its target and its token.
    sockets: Vec<IncomingConnections<(TargetId, Token)>>,
    paths: Paths,
    /// The encoded member list with which agents are answered.
    member_list: Vec<u8>,
    pub(super) networks: NetworkList,
    events: VecDeque<(TargetId, TargetEvent)>,
    /// The queue of ready sockets of authenticated backend agents, by address.
    target_queue: FairQueue<Option<IpAddr>>,
    /// The queue of readable connections whose backend agent has not identified itself yet, by
    /// source address. Wake-ups from the TLS handshake thread are queued here too, under `None`.
    unidentified_queue: FairQueue<Option<IpAddr>>,
    /// The backend agents' connections that are deregistered from the poll until their data has
    /// been read, because they kept waking the controller thread.
    muted: BTreeSet<Token>,
    registry: Registry,
}

impl AgentListener {
    /// Listens on `addresses` as member `own`. `targets` maps target names to IDs. The listener uses
    /// all poll tokens from `first_token` on.
    ///
    /// # Errors
    /// Fails if an address cannot be bound.
    pub fn new(
        own: u64,
        addresses: &[SocketAddr],
        targets: BTreeMap<String, u64>,
        credentials: &Credentials,
        registry: Registry,
        first_token: usize,
    ) -> io::Result<Self> {
        let tokens = (first_token..).step_by(TOKENS_PER_ADDRESS);
        let sockets = addresses.iter().zip(tokens).map(|(address, token)| {
            IncomingConnections::bind(
                "target",
                *address,
                Token(token),
                token.saturating_add(1),
                INCOMING_LIMITS,
                credentials.clone(),
                registry.try_clone()?,
            )
        });
        let sockets = sockets.collect::<io::Result<_>>()?;
        Ok(Self {
            admission: Admission { own, targets, revocations: Revocations::default() },
            first_token,
            sockets,
            paths: Paths::default(),
            member_list: Vec::new(),
            networks: NetworkList::default(),
            events: VecDeque::new(),
            target_queue: FairQueue::new(SHARE_PERCENT),
            unidentified_queue: FairQueue::new(SHARE_PERCENT),
            muted: BTreeSet::new(),
            registry,
        })
    }

    /// Replaces the configured targets (backend servers) whose agents may connect. A removed target
    /// that is connected stays connected until it disconnects.
    pub fn set_targets(&mut self, targets: BTreeMap<String, u64>) {
        let before = std::mem::replace(&mut self.admission.targets, targets);
        // The member has forgotten the agent of a target that was removed and is now added again.
        let added = self.admission.targets.iter().filter(|(name, _)| !before.contains_key(*name));
        let connected = added.map(|(_, id)| TargetId(*id)).filter(|id| self.paths.has_any(*id));
        self.events.extend(connected.map(|id| (id, TargetEvent::Joined)));
    }

    /// Uses these TLS `credentials` for all new connections from backend agents.
    pub fn set_credentials(&mut self, credentials: Credentials) {
        self.sockets.iter_mut().for_each(|it| it.set_credentials(&credentials));
    }

    /// Refuses the revoked certificates from now on, and closes their connections.
    pub fn set_revocations(&mut self, revocations: &Revocations, credentials: &Credentials) {
        if revocations.retired_cas() != self.admission.revocations.retired_cas()
            || revocations.restricted_ca != self.admission.revocations.restricted_ca
        {
            self.sockets.iter_mut().for_each(|it| it.check_again(credentials));
        }
        self.admission.revocations.clone_from(revocations);
        let certificates = self.sockets.iter().flat_map(IncomingConnections::certificates);
        let barred = certificates.filter(|((target, _), it)| self.admission.bars(*target, it));
        for token in barred.map(|((_, token), _)| token).collect::<Vec<_>>() {
            self.end(token, &CloseReason::Refused(Refusal::RevokedTarget));
        }
    }

    /// Returns the keys with which the agents are connected, with repetitions.
    pub fn keys(&self) -> impl Iterator<Item = HolderKey> {
        let certificates = self.sockets.iter().flat_map(IncomingConnections::certificates);
        certificates.map(|((target, _), it)| HolderKey {
            id: target.0,
            is_target: true,
            pin: pin(it),
        })
    }

    /// Returns the connected targets whose certificates are from a CA that `credentials` is
    /// replacing.
    pub fn targets_with_previous_ca(
        &self,
        credentials: &Credentials,
    ) -> impl Iterator<Item = &str> {
        let certificates = self.sockets.iter().flat_map(IncomingConnections::certificates);
        let previous = certificates.filter(|(_, it)| credentials.is_from_previous_ca(it));
        let previous: BTreeSet<u64> = previous.map(|((target, _), _)| target.0).collect();
        let named = self.admission.targets.iter().filter(move |(_, id)| previous.contains(*id));
        named.map(|(name, _)| name.as_str())
    }

    /// Returns the numbers of refused connections from backend agents, by link and reason.
    pub fn refusals(&self) -> impl Iterator<Item = (Refusal, u64)> {
        self.sockets.iter().flat_map(|socket| socket.refusals().iter())
    }

    /// Returns the next event from a backend server's agent, if there is one.
    pub fn poll_event(&mut self) -> Option<(TargetId, TargetEvent)> {
        self.events.pop_front()
    }

    /// Sends an announcement of the active node to a backend agent on all of its connections, so
    /// that a failed link delays nothing. The member repeats lost announcements.
    pub fn send(&mut self, target: TargetId, notice: &OwnerAnnouncement) {
        for token in self.paths.tokens(target) {
            let Some(connection) = self.socket(token).and_then(|it| it.get_mut(token)) else {
                continue;
            };
            connection.channel.enqueue(notice_message(notice).encode_to_vec());
            if let Err(end) = connection.channel.flush_all() {
                self.end(token, &end);
            }
        }
    }

    /// Queues a backend agent's socket that the poll has reported as ready, for
    /// [`Self::handle_unread`] to read later.
    pub fn handle_event(&mut self, _now: Nanos, token: Token) {
        let is_queued =
            self.target_queue.contains(token) || self.unidentified_queue.contains(token);
        let socket = self.sockets.get_mut(socket_index(self.first_token, token));
        match socket.and_then(|socket| socket.get_mut(token)) {
            Some(connection) if is_queued => {
                if self.registry.deregister(connection.channel.stream_mut()).is_ok() {
                    self.muted.insert(token);
                }
            }
            _ => self.enqueue(token),
        }
    }

    /// Returns whether a backend agent's socket waits for [`Self::handle_unread`], and the agents'
    /// share of CPU time allows serving it now.
    #[must_use]
    pub fn has_unread(&self) -> bool {
        self.work_due().is_some_and(|due| due <= clock::now())
    }

    /// Serves the backend agents' sockets that are ready, within the time budget of one event loop
    /// iteration. Agents are answered with `members`.
    pub fn handle_unread(&mut self, members: MemberList) {
        self.member_list = ToTarget::from(members).encode_to_vec();
        let (mut turn, mut now) = (Turn::default(), clock::now());
        while turn.allows_step(now) {
            let of_target = self.target_queue.pop(now);
            let Some(token) = of_target.or_else(|| self.unidentified_queue.pop(now)) else {
                return;
            };
            if self.is_listening(token) {
                self.accept(now, token);
            } else {
                self.serve(token);
            }
            let started_at = std::mem::replace(&mut now, clock::now());
            match of_target {
                Some(_) => self.target_queue.charge(started_at, now),
                None => self.unidentified_queue.charge(started_at, now),
            }
        }
    }

    /// Returns when [`Self::handle_timeout`] or [`Self::handle_unread`] is due.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Nanos> {
        let greetings = self.sockets.iter().filter_map(IncomingConnections::poll_timeout);
        greetings.chain(self.work_due()).chain(self.paths.due()).min()
    }

    /// Closes the connections of backend agents that have not sent their `Hello` in time, or have
    /// fallen silent.
    pub fn handle_timeout(&mut self, now: Nanos) {
        self.sockets.iter_mut().for_each(|socket| socket.handle_timeout(now));
        if let Some(token) = self.sockets.iter_mut().find_map(IncomingConnections::next_untrusted) {
            self.end(token, &CloseReason::Refused(Refusal::ForeignCertificate));
        }
        for token in self.paths.find_silent(now) {
            if !self.target_queue.contains(token) {
                let hung = io::Error::other("the agent is silent although its host answers");
                self.end(token, &CloseReason::Lost(hung));
            }
        }
    }

    fn work_due(&self) -> Option<Nanos> {
        self.target_queue.due().into_iter().chain(self.unidentified_queue.due()).min()
    }

    fn is_listening(&self, token: Token) -> bool {
        token.0.saturating_sub(self.first_token).is_multiple_of(TOKENS_PER_ADDRESS)
    }

    /// Returns the listening socket to which `token` belongs.
    fn socket(&mut self, token: Token) -> Option<&mut IncomingConnections<(TargetId, Token)>> {
        self.sockets.get_mut(socket_index(self.first_token, token))
    }

    fn enqueue(&mut self, token: Token) {
        let connection = self.socket(token).and_then(|socket| socket.get_mut(token));
        match connection.map(|it| (it.identity, Some(it.from.ip()))) {
            Some((Some(_), source)) => self.target_queue.push(source, token),
            Some((None, source)) => self.unidentified_queue.push(source, token),
            None if self.is_listening(token) => self.unidentified_queue.push(None, token),
            None => {}
        }
    }

    fn accept(&mut self, now: Nanos, listening: Token) {
        // Forgetting the closed connections before each new one keeps the queue as short as the
        // table. The other link's wake-up must stay, because it is not repeated.
        let is_open = |token: Token| {
            token.0.saturating_sub(self.first_token).is_multiple_of(TOKENS_PER_ADDRESS)
                || self.sockets.iter().any(|socket| socket.contains(token))
        };
        self.unidentified_queue.retain(is_open);
        self.muted.retain(|token| is_open(*token));
        if self.socket(listening).is_some_and(|socket| socket.accept_one(now)) {
            self.enqueue(listening);
        }
    }

    fn serve(&mut self, token: Token) {
        match self.step(token) {
            Ok(Drained::Wholly) => {}
            Ok(Drained::Partly) => self.enqueue(token),
            Err(end) => self.end(token, &end),
        }
    }

    fn step(&mut self, token: Token) -> Result<Drained, CloseReason> {
        let mut budget = MESSAGES_PER_STEP;
        // Nothing is read while whole messages wait, so the buffer stays small.
        self.handle_messages(token, &mut budget)?;
        if budget == 0 {
            return Ok(Drained::Partly);
        }
        let Some(socket) = self.socket(token) else { return Ok(Drained::Wholly) };
        let outcome = socket.pump(token, READ_BYTES_PER_STEP);
        // Process the messages that arrived before the connection ended.
        self.handle_messages(token, &mut budget)?;
        if outcome? == Drained::Partly || budget == 0 {
            return Ok(Drained::Partly);
        }
        let socket = self.sockets.get_mut(socket_index(self.first_token, token));
        if self.muted.remove(&token)
            && let Some(connection) = socket.and_then(|socket| socket.get_mut(token))
        {
            let interest = Interest::READABLE | Interest::WRITABLE;
            self.registry.register(connection.channel.stream_mut(), token, interest)?;
        }
        Ok(Drained::Wholly)
    }

    fn handle_messages(&mut self, token: Token, budget: &mut usize) -> Result<(), CloseReason> {
        while *budget > 0 {
            let Some(socket) = self.socket(token) else { break };
            let Some(bytes) = socket.next_message(token)? else { break };
            self.handle_message(token, &bytes)?;
            *budget -= 1;
        }
        Ok(())
    }

    fn handle_message(&mut self, token: Token, bytes: &[u8]) -> Result<(), CloseReason> {
        let Some(socket) = self.sockets.get_mut(socket_index(self.first_token, token)) else {
            return Ok(());
        };
        let Some(connection) = socket.get_mut(token) else { return Ok(()) };
        let known = connection.identity.map(|(id, _)| id);
        let certificate = connection.channel.certificate().ok_or(Refusal::NoCertificate);
        let received = certificate.and_then(|it| self.admission.receive(known, it, bytes));
        let Received { target, event, path, networks } = received.map_err(CloseReason::Refused)?;
        if let Some(path) = path {
            SockRef::from(&*connection.channel.stream_mut()).set_tcp_keepalive(&KEEPALIVE)?;
            socket.identify(token, (target, token));
            if let Some(replaced) = self.paths.add(target, token, path) {
                self.end(replaced, &CloseReason::Lost(io::ErrorKind::ConnectionAborted.into()));
            }
        }
        self.events.extend(event.map(|event| (target, event)));
        self.paths.hear(target, token);
        let is_heartbeat =
            matches!(event, None | Some(TargetEvent::Joined | TargetEvent::Report(_)));
        let socket = self.sockets.get_mut(socket_index(self.first_token, token));
        match socket.and_then(|socket| socket.get_mut(token)) {
            // A list must not push an announcement out of the short queue.
            Some(it) if is_heartbeat && it.channel.is_idle() => {
                it.channel.enqueue(self.member_list.clone());
                if let Some(page) = networks.and_then(|it| self.networks.page_after(it)) {
                    it.channel.enqueue(page.encode_to_vec());
                }
                it.channel.flush_all()
            }
            _ => Ok(()),
        }
    }

    fn end(&mut self, token: Token, end: &CloseReason) {
        use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
        let Some((target, _)) = self.socket(token).and_then(|it| it.end(token, end)) else {
            return;
        };
        self.paths.remove(target, token);
        if !self.paths.has_any(target) {
            let is_silent = matches!(end, CloseReason::Lost(error)
                if matches!(error.kind(), TimedOut | HostUnreachable | NetworkUnreachable));
            let event = if is_silent { TargetEvent::Silent } else { TargetEvent::Left };
            self.events.push_back((target, event));
        }
    }
}

/// Returns the position of the listening address to which `token` belongs.
const fn socket_index(first_token: usize, token: Token) -> usize {
    token.0.saturating_sub(first_token) / TOKENS_PER_ADDRESS
}

#[cfg(test)]
mod tests;
