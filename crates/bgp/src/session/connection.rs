//! One TCP connection with its place in the BGP state machine, and its timers.

use crate::message::{self, open::Terms};
use crate::tcp::{Handshake, Tcp};
use crate::{Down, PORT, State};
use holdfast_packet::Nanos;

/// The length up to which UPDATEs fill the send queue. Every record contains the queue.
pub(crate) const UPDATE_LIMIT: usize = 7 * 1024;
/// The same limit for KEEPALIVE messages.
const KEEPALIVE_LIMIT: usize = UPDATE_LIMIT + 512;
/// The longest send queue, which also has room for the messages that it holds at most once.
pub(crate) const MAX_QUEUE: usize = 8 * 1024;
const HANDSHAKE_TIMEOUT_S: u64 = 6;
const OPEN_TIMEOUT_S: u64 = 30;
/// The time after which a neighbour that acknowledges nothing loses its session (RFC 9687).
const SEND_HOLD_TIME_S: u64 = 480;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Connect,
    OpenSent,
    OpenConfirm(Terms),
    Established { terms: Terms, has_sent_end_of_rib: bool },
}

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) tcp: Tcp,
    pub(crate) phase: Phase,
    /// The hold time in our OPEN, and later the negotiated hold time.
    pub(crate) hold_time_s: u16,
    /// The beginning of an incomplete message.
    pub(crate) input: Vec<u8>,
    pub(crate) heard_at: Nanos,
    pub(crate) keepalive_at: Nanos,
}

impl Connection {
    pub(crate) fn new(now: Nanos, tcp: Tcp) -> Self {
        let (phase, input) = (Phase::Connect, Vec::new());
        Self { tcp, phase, hold_time_s: 0, input, heard_at: now, keepalive_at: Nanos::MAX }
    }

    pub(crate) const fn state(&self) -> State {
        match self.phase {
            Phase::Connect => State::Connect,
            Phase::OpenSent => State::OpenSent,
            Phase::OpenConfirm(_) => State::OpenConfirm,
            Phase::Established { .. } => State::Established,
        }
    }

    pub(crate) const fn terms(&self) -> Option<Terms> {
        match self.phase {
            Phase::Connect | Phase::OpenSent => None,
            Phase::OpenConfirm(terms) | Phase::Established { terms, .. } => Some(terms),
        }
    }

    pub(crate) const fn is_inbound(&self) -> bool {
        self.tcp.local.port() == PORT
    }

    /// Returns whether the neighbour may rely on the connection. An unanswered SYN promises
    /// nothing, so a neighbour that is down causes no log entries.
    pub(crate) fn is_recorded(&self) -> bool {
        self.tcp.handshake != Handshake::SynSent
    }

    /// Queues `message` unless the queue would exceed `limit`, and returns whether it did.
    pub(crate) fn send(&mut self, message: &[u8], limit: usize) -> bool {
        let fits = self.tcp.queue.len() + message.len() <= limit;
        if fits {
            self.tcp.queue.extend_from_slice(message);
        }
        fits
    }

    pub(crate) fn send_keepalive(&mut self, now: Nanos) {
        self.send(&message::keepalive(), KEEPALIVE_LIMIT);
        // The jitter separates the sessions that a failover has synchronized (RFC 4271, 10).
        let per_mille = 250 + u64::from(self.tcp.end() % 83);
        self.keepalive_at = match self.hold_time_s {
            0 => Nanos::MAX,
            seconds => now.plus_ms(u64::from(seconds) * per_mille),
        };
    }

    /// Returns when and why the connection ends if nothing more arrives.
    pub(crate) fn expiry(&self) -> (Nanos, Down) {
        let after = |seconds| self.heard_at.plus_secs(seconds);
        let silent = match (self.phase, self.hold_time_s) {
            (Phase::Connect, _) => (after(HANDSHAKE_TIMEOUT_S), Down::NoAnswer),
            (Phase::OpenSent, _) => (after(OPEN_TIMEOUT_S), Down::NoOpen),
            (Phase::OpenConfirm(_), 0) => (after(OPEN_TIMEOUT_S), Down::NoAnswer),
            (_, 0) => (Nanos::MAX, Down::NoAnswer),
            (_, seconds) => (after(seconds.into()), Down::HoldTimerExpired(seconds)),
        };
        match self.tcp.stalled_since().map(|since| since.plus_secs(SEND_HOLD_TIME_S)) {
            Some(at) if at < silent.0 => (at, Down::SendStalled),
            _ => silent,
        }
    }
}
