//! A user's TCP connection, and the causes for which it may end.

use super::farm::{Destination, Farm, TARGETS};
use super::judge::{Absence, LIMIT_MS};
use super::server::{NAMES, number_of};
use super::tcp::{Abort, Socket};
use holdfast_packet::Nanos;
use std::fmt;

/// The idle time that the manual allows a connection, less the drift of the members' clocks.
const IDLE_S: u64 = 7_420;

/// The idle time that the manual allows a connection without NAT after its server has closed it.
const CLOSED_IDLE_S: u64 = 120;

/// The age from which the manual lets a translated connection survive a crash.
const REPLICATED_MS: u64 = 100;

/// The longest time for which a segment is on its way to the peer.
const DELAY_MS_MAX: u64 = 65;

/// The way in which a connection has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    Aborted(Abort),
    /// An ICMP error has answered the SYN.
    Rejected,
    /// A retransmission got no answer, although the path had been clear for some time.
    Stalled,
}

/// The reason why a connection may fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    OwnTargetFailed,
    /// The peer had no session for longer than the gateway keeps its NAT ports.
    PeerAway,
    /// The peer was away for longer than one of the two hosts retransmits.
    HostGaveUp,
    IdleTooLong,
    /// The server had closed, and the owner changed after the gateway had given up on the client's FIN.
    ClosedByServer,
    OpenedDuringCrash,
}

/// The server's answer to the SYN.
#[derive(Debug, Clone, Copy)]
pub(super) struct Handshake {
    pub(super) at: Nanos,
    pub(super) first_seq: u32,
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) socket: Socket,
    pub(super) destination: Destination,
    pub(super) is_translated: bool,
    /// Whether the connection stays open, instead of ending after one request.
    pub(super) is_lasting: bool,
    pub(super) handshake: Option<Handshake>,
    pub(super) was_opened_during_crash: bool,
}

impl Connection {
    /// Returns whether the latest retransmission should have been answered by now.
    pub(super) fn is_stalled(&self, now: Nanos, absence: Absence) -> bool {
        self.socket.in_flight.is_some_and(|sent| {
            let clear_since = sent.began.max(absence.troubled_at);
            let is_unanswered = sent.due <= now && self.socket.challenged_at < sent.sent_at;
            is_unanswered && sent.sent_at > clear_since.plus_ms(LIMIT_MS)
        })
    }

    /// Notes that an owner has failed at the time `crash`.
    pub(super) fn note_crash(&mut self, crash: Nanos) {
        self.was_opened_during_crash |= self.handshake.is_some_and(|Handshake { at, .. }| {
            (at.minus_ms(DELAY_MS_MAX)..at.plus_ms(REPLICATED_MS)).contains(&crash)
        });
    }

    fn was_forgotten_after_close(&self, farm: &Farm) -> bool {
        let Some(Handshake { first_seq, .. }) = self.handshake else { return false };
        let heard_at = farm.servers[number_of(first_seq)].heard_before_close(self.socket.local);

        self.destination == Destination::Web
            && heard_at.is_some_and(|at| at.plus_secs(CLOSED_IDLE_S) < farm.owner_since())
    }

    /// Returns the cause of a failure. Only what has happened since the connection last worked counts.
    pub(super) fn cause(
        &self,
        now: Nanos,
        failure: Failure,
        absence: Absence,
        farm: &Farm,
    ) -> Option<Cause> {
        // A server whose last retransmission was lost still acknowledges data until its timer ends.
        let lost_at = self.handshake.and_then(|Handshake { first_seq, .. }| {
            farm.servers[number_of(first_seq)].timed_out.get(&first_seq).copied()
        });
        let since = self.socket.confirmed_at.min(lost_at.unwrap_or(Nanos::MAX));
        let is_own = |number: usize| match self.handshake {
            Some(handshake) => number == number_of(handshake.first_seq),
            None => Destination::of_server(number) == self.destination,
        };
        // The gateway needs a moment to notice that a target is back.
        let has_failed =
            |number: usize| farm.servers[number].has_failed_since(since.minus_ms(LIMIT_MS));
        let has_timed_out = lost_at.is_some() || failure == Failure::Aborted(Abort::Timeout);
        // The service's other target resets the connection, unless it has failed.
        let may_have_moved = failure == Failure::Aborted(Abort::Reset)
            || (0..TARGETS).any(|number| is_own(number ^ 1) && has_failed(number));

        if (0..NAMES.len()).any(|number| is_own(number) && has_failed(number)) {
            Some(Cause::OwnTargetFailed)
        } else if self.is_translated && absence.away_at >= since {
            Some(Cause::PeerAway)
        } else if has_timed_out && absence.troubled_at >= since {
            Some(Cause::HostGaveUp)
        } else if now > since.plus_secs(IDLE_S) {
            Some(Cause::IdleTooLong)
        } else if may_have_moved && self.was_forgotten_after_close(farm) {
            Some(Cause::ClosedByServer)
        } else {
            (self.is_translated && self.was_opened_during_crash).then_some(Cause::OpenedDuringCrash)
        }
    }
}

impl fmt::Display for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let local = self.socket.local;
        match self.handshake {
            Some(Handshake { first_seq, .. }) => {
                write!(
                    f,
                    "connection {first_seq:08x} from {local} to {}",
                    NAMES[number_of(first_seq)]
                )
            }
            None => write!(f, "handshake from {local} to {:?}", self.destination),
        }
    }
}
