//! Incoming connections after their TLS handshake, which [`Handshakes`] does on another thread.
//!
//! ```text
//!   handshake --> unidentified (deadline) --[caller checks the first message]--> identified as W
//!                     |                                                             |
//!                     +--> late, refused or lost: closed; refusals are counted <----+
//! ```

use super::channel::{Channel, CloseReason, Drained, QueueLimits};
use super::handshakes::{Handshakes, Incoming, eviction_candidate};
use super::refusal::{Refusal, RefusalCounters};
use crate::common::log;
use crate::common::pki::Credentials;
use holdfast_packet::Nanos;
use mio::{Interest, Registry, Token};
use rustls::pki_types::CertificateDer;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;

/// The limits on the number, timeouts and buffers of a listener's incoming TLS connections.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IncomingLimits {
    /// The maximum number of unfinished TLS handshakes, and also of authenticated connections
    /// without a first message.
    pub(crate) unidentified: usize,
    /// The timeout for the TLS handshake, and separately for the client's first message.
    pub(crate) greeting_timeout_ms: u64,
    /// The limits of the send queue of each incoming TLS connection.
    pub(crate) queue: QueueLimits,
    /// The maximum message length before a client has identified itself.
    pub(crate) message_bytes: usize,
}

/// An accepted TLS connection from another member or a target agent.
#[derive(Debug)]
pub(crate) struct IncomingConnection<W> {
    pub(crate) channel: Box<Channel>,
    pub(crate) from: SocketAddr,
    /// The identity of the connected member or backend agent, once it has sent its first message.
    pub(crate) identity: Option<W>,
    deadline: Nanos,
}

/// A listening socket and its incoming connections.
#[derive(Debug)]
pub(crate) struct IncomingConnections<W> {
    /// The kind of client that a TLS listener serves, such as a member, for log messages.
    kind: &'static str,
    limits: IncomingLimits,
    registry: Registry,
    /// The thread that accepts connections and does their TLS handshakes.
    pub(crate) handshakes: Handshakes,
    first_token: usize,
    next_token: usize,
    connections: BTreeMap<Token, IncomingConnection<W>>,
    /// The incoming TLS connections that still have unread data and must be read again without
    /// waiting for a poll event.
    pub(super) unread: BTreeSet<Token>,
    /// The credentials in use, if a CA has been retired or restricted since the start.
    after_retirement: Option<Credentials>,
    /// The connections whose handshake may have trusted a CA that is now retired.
    unchecked: BTreeSet<Token>,
}

impl<W: Copy + Eq> IncomingConnections<W> {
    /// Listens on `address` with the poll token `token`. Connections get the tokens from
    /// `first_token` on.
    ///
    /// # Errors
    /// Fails if the address cannot be bound or the handshake thread cannot be started.
    pub(crate) fn bind(
        kind: &'static str,
        address: SocketAddr,
        token: Token,
        first_token: usize,
        limits: IncomingLimits,
        credentials: Credentials,
        registry: Registry,
    ) -> io::Result<Self> {
        let handshakes =
            Handshakes::start(kind, address, limits, credentials.server(), &registry, token)?;
        Ok(Self {
            kind,
            limits,
            registry,
            handshakes,
            first_token,
            next_token: first_token,
            connections: BTreeMap::new(),
            unread: BTreeSet::new(),
            after_retirement: None,
            unchecked: BTreeSet::new(),
        })
    }

    /// Uses `credentials` for new connections.
    pub(crate) fn set_credentials(&mut self, credentials: &Credentials) {
        self.handshakes.set_tls_config(credentials.server());
        self.after_retirement.iter_mut().for_each(|it| it.clone_from(credentials));
    }

    /// Has [`Self::next_untrusted`] check all connections, because a CA was retired or restricted.
    pub(crate) fn check_again(&mut self, credentials: &Credentials) {
        self.after_retirement = Some(credentials.clone());
        self.unchecked = self.connections.keys().copied().collect();
    }

    /// Checks one connection, and returns it if no CA vouches for it. A check verifies a signature,
    /// so hundreds at once would delay a heartbeat.
    pub(crate) fn next_untrusted(&mut self) -> Option<Token> {
        let token = self.unchecked.pop_first()?;
        let certificate = self.connections.get(&token)?.channel.certificate()?;
        (!self.after_retirement.as_ref()?.trusts(certificate)).then_some(token)
    }

    /// Removes a connection for use elsewhere, or closes it if no CA vouches for it any more.
    pub(super) fn take_trusted(&mut self, token: Token) -> Option<IncomingConnection<W>> {
        self.unread.remove(&token);
        let connection = self.connections.remove(&token)?;
        let certificate = connection.channel.certificate()?;
        let judge = self.after_retirement.as_ref().filter(|_| self.unchecked.remove(&token));
        judge.is_none_or(|credentials| credentials.trusts(certificate)).then_some(connection)
    }

    /// Returns the counters of the connections that a TLS listener has refused, by reason.
    pub(crate) fn refusals(&self) -> &RefusalCounters {
        self.handshakes.refusals()
    }

    /// Takes one authenticated connection from the TLS handshake thread, and returns whether there
    /// was one.
    pub(crate) fn accept_one(&mut self, now: Nanos) -> bool {
        let Some(Incoming { mut channel, from, .. }) = self.handshakes.pop() else {
            return false;
        };
        let token = Token(self.next_token);
        self.next_token = self.next_token.checked_add(1).unwrap_or(self.first_token);
        // The socket is writable, so an event follows even if the channel already holds all that
        // was sent.
        let interest = Interest::READABLE | Interest::WRITABLE;
        if let Err(error) = self.registry.register(channel.stream_mut(), token, interest) {
            log::warn!(kind = self.kind, %from, %error, "cannot register an incoming TLS connection with the \
                event loop");
            return true;
        }
        // The time starts again, because the connection may have waited for a controller that was
        // still starting.
        let deadline = now.plus_ms(self.limits.greeting_timeout_ms);
        self.connections
            .insert(token, IncomingConnection { channel, from, identity: None, deadline });
        // The handshake may have begun before a retirement.
        self.unchecked.retain(|token| self.connections.contains_key(token));
        self.unchecked.extend(self.after_retirement.as_ref().map(|_| token));
        let sources = self.unidentified().map(|(token, connection)| (*token, connection.from.ip()));
        let is_full = self.unidentified().count() > self.limits.unidentified;
        if let Some(victim) = eviction_candidate(sources, &BTreeSet::new()).filter(|_| is_full) {
            self.end(victim, &CloseReason::Refused(Refusal::TooManyUnauthenticated));
        }
        true
    }

    fn unidentified(&self) -> impl Iterator<Item = (&Token, &IncomingConnection<W>)> {
        self.connections.iter().filter(|(_, connection)| connection.identity.is_none())
    }

    pub(crate) fn contains(&self, token: Token) -> bool {
        self.connections.contains_key(&token)
    }

    pub(crate) fn get_mut(&mut self, token: Token) -> Option<&mut IncomingConnection<W>> {
        self.connections.get_mut(&token)
    }

    /// Returns each identified client of a TLS listener with its certificate.
    pub(crate) fn certificates(&self) -> impl Iterator<Item = (W, &CertificateDer<'static>)> {
        let known = self.connections.values();
        known.filter_map(|it| Some((it.identity?, it.channel.certificate()?)))
    }

    /// Returns the incoming TLS connection of the client `identity`, if there is one.
    pub(crate) fn find_mut(&mut self, identity: W) -> Option<(Token, &mut IncomingConnection<W>)> {
        let found = self.connections.iter_mut().find(|(_, it)| it.identity == Some(identity));
        found.map(|(token, connection)| (*token, connection))
    }

    /// Reads up to about `bytes` from an incoming TLS connection, and writes its pending data.
    /// Received messages are then available from [`Self::next_message`].
    pub(crate) fn pump(&mut self, token: Token, bytes: usize) -> Result<Drained, CloseReason> {
        let Some(connection) = self.connections.get_mut(&token) else { return Ok(Drained::Wholly) };
        let read = connection.channel.read_some(bytes)?;
        let written = connection.channel.flush()?;
        Ok(if written == Drained::Partly { written } else { read })
    }

    /// Returns the next complete message received on an incoming TLS connection.
    pub(crate) fn next_message(&mut self, token: Token) -> Result<Option<Vec<u8>>, CloseReason> {
        let Some(connection) = self.connections.get_mut(&token) else { return Ok(None) };
        connection.channel.next_message()
    }

    /// Records that an incoming TLS connection belongs to the client `identity`, and closes any
    /// earlier connection of `identity`.
    pub(crate) fn identify(&mut self, token: Token, identity: W) {
        self.retain(|known| known != identity);
        if let Some(connection) = self.connections.get_mut(&token) {
            connection.identity = Some(identity);
        }
    }

    /// Closes the incoming connections of identified clients for which `keep` returns false.
    pub(crate) fn retain(&mut self, keep: impl Fn(W) -> bool) {
        let unread = &mut self.unread;
        self.connections.retain(|token, connection| {
            let kept = connection.identity.is_none_or(&keep);
            if !kept {
                unread.remove(token);
            }
            kept
        });
    }

    /// Returns the earliest time by which an incoming connection's client must send its first,
    /// identifying message.
    pub(crate) fn poll_timeout(&self) -> Option<Nanos> {
        self.unidentified().map(|(_, connection)| connection.deadline).min()
    }

    /// Closes the incoming TLS connections whose clients have not identified themselves in time.
    pub(crate) fn handle_timeout(&mut self, now: Nanos) {
        let late = self.unidentified().filter(|(_, connection)| connection.deadline <= now);
        for token in late.map(|(token, _)| *token).collect::<Vec<_>>() {
            self.end(token, &CloseReason::Refused(Refusal::GreetingLate));
        }
    }

    /// Calls [`Channel::check_silence`] for every connection, and returns those that fail.
    pub(super) fn check_silence(&mut self) -> Vec<(Token, CloseReason)> {
        let all = self.connections.iter_mut();
        all.filter_map(|(token, it)| Some((*token, it.channel.check_silence().err()?))).collect()
    }

    /// Returns the number of connections with data since the last call of [`Self::check_silence`].
    #[cfg(test)]
    pub(super) fn heard(&self) -> usize {
        self.connections.values().filter(|it| it.channel.has_heard()).count()
    }

    /// Closes an incoming TLS connection, counts it if it was refused, and returns the client's
    /// identity if it is known.
    pub(crate) fn end(&mut self, token: Token, end: &CloseReason) -> Option<W> {
        self.unread.remove(&token);
        let IncomingConnection { from, identity, .. } = self.connections.remove(&token)?;
        if let CloseReason::Refused(refusal) = end {
            self.refusals().report(self.kind, from, *refusal);
        }
        identity
    }
}
