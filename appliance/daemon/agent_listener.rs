//! The member's listener for target agents: authenticates them, receives their reports and sends
//! owner announcements.

use crate::common::agent_protocol::message::{
    FromTarget, FromTargetBody, MESSAGE_BYTES_MAX, VERSION_MAJOR, notice_message,
};
use crate::common::clock;
use crate::common::fair_queue::{FairQueue, Turn};
use crate::common::pki::{Credentials, belongs_to_target};
use crate::common::transport::{
    CloseReason, Drained, IncomingConnections, IncomingLimits, QueueLimits, Refusal,
    RefusalCounters,
};
use holdfast_cluster::{Epoch, TargetId};
use holdfast_member::{OwnerAnnouncement, TargetEvent};
use holdfast_packet::Nanos;
use mio::{Interest, Registry, Token};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};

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

/// A member's listener for the agents on targets (backend servers), with the agents' connections.
#[derive(Debug)]
pub struct AgentListener {
    own: u64,
    first_token: usize,
    /// The IDs of the configured targets, by name.
    targets: BTreeMap<String, u64>,
    incoming: IncomingConnections<TargetId>,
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
    /// Listens on `address` as member `own`. `targets` maps target names to IDs. The listener uses
    /// all poll tokens from `first_token` on.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub fn new(
        own: u64,
        address: SocketAddr,
        targets: BTreeMap<String, u64>,
        credentials: Credentials,
        registry: Registry,
        first_token: usize,
    ) -> io::Result<Self> {
        let incoming = IncomingConnections::bind(
            "target",
            address,
            Token(first_token),
            first_token.saturating_add(1),
            INCOMING_LIMITS,
            credentials,
            registry.try_clone()?,
        )?;
        Ok(Self {
            own,
            first_token,
            targets,
            incoming,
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
        self.targets = targets;
    }

    /// Uses these TLS `credentials` for all new connections from backend agents.
    pub fn set_credentials(&mut self, credentials: Credentials) {
        self.incoming.handshakes.set_tls_config(credentials.server());
    }

    /// Returns the connected targets whose certificates are from a CA that `credentials` is
    /// replacing.
    pub fn targets_with_previous_ca(
        &self,
        credentials: &Credentials,
    ) -> impl Iterator<Item = &str> {
        let certificates = self.incoming.certificates();
        let previous = certificates.filter(|(_, it)| credentials.is_from_previous_ca(it));
        previous.filter_map(|(target, _)| {
            let named = self.targets.iter().find(|(_, id)| **id == target.0);
            named.map(|(name, _)| name.as_str())
        })
    }

    /// Returns the numbers of refused connections from backend agents, by reason.
    #[must_use]
    pub fn refusals(&self) -> &RefusalCounters {
        self.incoming.refusals()
    }

    /// Returns the next event from a backend server's agent, if there is one.
    pub fn poll_event(&mut self) -> Option<(TargetId, TargetEvent)> {
        self.events.pop_front()
    }

    /// Sends an announcement of the active node to a backend agent, if it is connected. The member
    /// repeats lost announcements.
    pub fn send(&mut self, target: TargetId, notice: &OwnerAnnouncement) {
        let Some((token, connection)) = self.incoming.find_mut(target) else { return };
        connection.channel.enqueue(notice_message(notice).encode_to_vec());
        if let Err(end) = connection.channel.flush_all() {
            self.end(token, &end);
        }
    }

    /// Queues a backend agent's socket that the poll has reported as ready, for
    /// [`Self::handle_unread`] to read later.
    pub fn handle_event(&mut self, _now: Nanos, token: Token) {
        let is_queued =
            self.target_queue.contains(token) || self.unidentified_queue.contains(token);
        match self.incoming.get_mut(token) {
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
    /// iteration.
    pub fn handle_unread(&mut self) {
        let (mut turn, mut now) = (Turn::default(), clock::now());
        while turn.allows_step(now) {
            let of_target = self.target_queue.pop(now);
            let Some(token) = of_target.or_else(|| self.unidentified_queue.pop(now)) else {
                return;
            };
            if token.0 == self.first_token {
                self.accept(now);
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
        self.incoming.poll_timeout().into_iter().chain(self.work_due()).min()
    }

    /// Closes the connections of backend agents that have not sent their `Hello` in time.
    pub fn handle_timeout(&mut self, now: Nanos) {
        self.incoming.handle_timeout(now);
    }

    fn work_due(&self) -> Option<Nanos> {
        self.target_queue.due().into_iter().chain(self.unidentified_queue.due()).min()
    }

    fn enqueue(&mut self, token: Token) {
        match self.incoming.get_mut(token) {
            Some(it) if it.identity.is_some() => self.target_queue.push(Some(it.from.ip()), token),
            Some(it) => self.unidentified_queue.push(Some(it.from.ip()), token),
            None if token.0 == self.first_token => self.unidentified_queue.push(None, token),
            None => {}
        }
    }

    fn accept(&mut self, now: Nanos) {
        // Forgetting the closed connections before each new one keeps the queue as short as the
        // table.
        self.unidentified_queue.retain(|token| self.incoming.contains(token));
        if self.incoming.accept_one(now) {
            self.enqueue(Token(self.first_token));
        }
        self.muted.retain(|token| self.incoming.contains(*token));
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
        let outcome = self.incoming.pump(token, READ_BYTES_PER_STEP);
        // Process the messages that arrived before the connection ended.
        self.handle_messages(token, &mut budget)?;
        if outcome? == Drained::Partly || budget == 0 {
            return Ok(Drained::Partly);
        }
        if self.muted.remove(&token)
            && let Some(connection) = self.incoming.get_mut(token)
        {
            let interest = Interest::READABLE | Interest::WRITABLE;
            self.registry.register(connection.channel.stream_mut(), token, interest)?;
        }
        Ok(Drained::Wholly)
    }

    fn handle_messages(&mut self, token: Token, budget: &mut usize) -> Result<(), CloseReason> {
        while *budget > 0 {
            let Some(bytes) = self.incoming.next_message(token)? else { break };
            self.handle_message(token, &bytes).map_err(CloseReason::Refused)?;
            *budget -= 1;
        }
        Ok(())
    }

    fn handle_message(&mut self, token: Token, bytes: &[u8]) -> Result<(), Refusal> {
        let message = FromTarget::decode(bytes).map_err(|_| Refusal::GreetingMalformed)?;
        let Some(connection) = self.incoming.get_mut(token) else { return Ok(()) };
        let event = match (connection.identity, message.body) {
            (None, Some(FromTargetBody::Hello(hello))) => {
                if hello.version_major != VERSION_MAJOR {
                    return Err(Refusal::GreetingMalformed);
                }
                let certificate = connection.channel.certificate().ok_or(Refusal::NoCertificate)?;
                let id = self.targets.get(&hello.name).copied();
                let id = id.filter(|_| hello.member == self.own).ok_or(Refusal::WrongTarget)?;
                if !belongs_to_target(certificate, &hello.name) {
                    return Err(Refusal::WrongTarget);
                }
                self.incoming.identify(token, TargetId(id));
                self.events.push_back((TargetId(id), TargetEvent::Joined));
                return Ok(());
            }
            (None, _) | (_, Some(FromTargetBody::Hello(_))) => {
                return Err(Refusal::GreetingMalformed);
            }
            (_, Some(FromTargetBody::Acknowledged(epoch))) => {
                TargetEvent::Acknowledged { epoch: Epoch(epoch) }
            }
            (_, Some(FromTargetBody::Stale(stale))) => {
                TargetEvent::Refused { epoch: Epoch(stale.epoch), known: Epoch(stale.known_epoch) }
            }
            (_, Some(FromTargetBody::Report(report))) => TargetEvent::Report(report.into()),
            // Ignore a message type from a newer release.
            (_, None) => return Ok(()),
        };
        if let Some(target) = connection.identity {
            self.events.push_back((target, event));
        }
        Ok(())
    }

    fn end(&mut self, token: Token, end: &CloseReason) {
        if let Some(target) = self.incoming.end(token, end) {
            self.events.push_back((target, TargetEvent::Left));
        }
    }
}

#[cfg(test)]
mod tests;
