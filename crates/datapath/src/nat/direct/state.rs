//! The state of one direct client's mapping, and its timeouts.

use super::DIRECT_REST_S;
use crate::nat::mapping::{ESTABLISHED_IDLE_S, Endpoint, HALF_CLOSED_OPEN_S};
use holdfast_packet::{Side, tcp};

/// The time in which a client must confirm its handshake. It covers two retransmissions, and a
/// later SYN starts a new handshake.
const HANDSHAKE_S: u32 = 4;
/// The idle timeout of a closed connection, which lets retransmissions of its last segments pass.
const CLOSED_IDLE_S: u32 = 10;
/// The idle timeout of a closed connection while the address is short of ports.
const SCARCE_IDLE_S: u32 = 1;

/// The progress of a mapping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Free,
    /// The client has sent a SYN.
    Syn,
    /// The server has acknowledged that SYN with its own.
    Answered,
    /// The client has acknowledged the server's SYN, so data may pass.
    Confirmed,
    /// The mapping has ended, but a standby may not know that yet.
    Resting,
}

/// A mapping's client and flags. Members exchange the lower 56 bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct State(pub(super) u64);

impl State {
    pub(super) const FREE: Self = Self(0);
    const MAPPED: u64 = 1 << 48;
    const OUTSIDE: u64 = 1 << 49;
    const ANSWERED: u64 = 1 << 50;
    const CONFIRMED: u64 = 1 << 51;
    const CLIENT_FIN: u64 = 1 << 52;
    const SERVER_FIN: u64 = 1 << 53;
    /// The latest segment of that end was a reset. Sequence numbers are not tracked, so a reset may
    /// be forged: it counts only until the same end sends another segment (RFC 7857, 2.2).
    const CLIENT_RESET: u64 = 1 << 54;
    const SERVER_RESET: u64 = 1 << 55;
    const EXCHANGED: u64 = (1 << 56) - 1;
    /// The mapping's timeout starts again when the controller next looks. Workers store no time.
    const ACTIVE: u64 = 1 << 56;
    const RESTING: u64 = 1 << 57;
    /// The handshake was sent to the standbys for a switchover.
    const HANDED_OVER: u64 = 1 << 58;

    /// Returns the state after a client's first SYN.
    pub(super) const fn new(client: Endpoint, side: Side) -> Self {
        let outside = if matches!(side, Side::Outside) { Self::OUTSIDE } else { 0 };
        Self(client.0 | Self::MAPPED | outside)
    }

    #[inline(always)]
    const fn has(self, flags: u64) -> bool {
        self.0 & flags == flags
    }

    #[inline(always)]
    pub(super) const fn client(self) -> Endpoint {
        Endpoint(self.0 & Endpoint::MASK)
    }

    #[inline(always)]
    pub(super) const fn side(self) -> Side {
        if self.has(Self::OUTSIDE) { Side::Outside } else { Side::Inside }
    }

    #[inline(always)]
    pub(super) const fn stage(self) -> Stage {
        match () {
            () if self.has(Self::RESTING) => Stage::Resting,
            () if self.has(Self::CONFIRMED) => Stage::Confirmed,
            () if self.has(Self::ANSWERED) => Stage::Answered,
            () if self.has(Self::MAPPED) => Stage::Syn,
            () => Stage::Free,
        }
    }

    pub(super) const fn is_handshake(self) -> bool {
        matches!(self.stage(), Stage::Syn | Stage::Answered)
    }

    /// Returns whether any packet may pass.
    #[inline(always)]
    pub(super) const fn is_live(self) -> bool {
        !matches!(self.stage(), Stage::Free | Stage::Resting)
    }

    #[inline(always)]
    pub(super) const fn is_closed(self) -> bool {
        self.has(Self::CLIENT_FIN | Self::SERVER_FIN)
            || self.0 & (Self::CLIENT_RESET | Self::SERVER_RESET) != 0
    }

    /// Returns whether the server may still be serving a connection that was idle for `idle_s`.
    pub(super) const fn is_open(self, idle_s: u32) -> bool {
        matches!(self.stage(), Stage::Confirmed)
            && !self.is_closed()
            && (!self.has(Self::SERVER_FIN) || idle_s <= HALF_CLOSED_OPEN_S)
    }

    pub(super) const fn is_active(self) -> bool {
        self.has(Self::ACTIVE)
    }

    #[inline(always)]
    pub(super) const fn active(self) -> Self {
        Self(self.0 | Self::ACTIVE)
    }

    pub(super) const fn idle(self) -> Self {
        Self(self.0 & !Self::ACTIVE)
    }

    pub(super) const fn answered(self) -> Self {
        Self(self.0 | Self::ANSWERED)
    }

    pub(super) const fn confirmed(self) -> Self {
        Self(self.0 | Self::CONFIRMED)
    }

    pub(super) const fn handed_over(self) -> Self {
        Self(self.0 | Self::HANDED_OVER)
    }

    /// Returns the state after the mapping's end. Its port rests if a standby may know the mapping.
    pub(super) const fn ended(self) -> Self {
        match self.0 & (Self::CONFIRMED | Self::HANDED_OVER) {
            0 => Self::FREE,
            _ => Self(self.active().0 | Self::RESTING),
        }
    }

    /// Returns the state without the flags that only this member needs.
    pub(super) const fn exchanged(self) -> Self {
        Self(self.0 & Self::EXCHANGED)
    }

    /// Returns the state that a standby keeps for this mapping.
    pub(super) const fn replicated(self) -> Self {
        if matches!(self.stage(), Stage::Confirmed) { self.exchanged() } else { Self::FREE }
    }

    /// Returns the state of a confirmed mapping after a client's segment with these flags.
    #[inline(always)]
    pub(super) const fn after_request(self, flags: u8) -> Self {
        self.after(flags, Self::CLIENT_FIN, Self::CLIENT_RESET)
    }

    /// Returns the state of a confirmed mapping after a server's segment with these flags.
    #[inline(always)]
    pub(super) const fn after_reply(self, flags: u8) -> Self {
        // A client may open a new connection from the port of one that only one end has closed. The
        // server's SYN shows that the earlier FIN no longer counts.
        let outdated =
            if flags & tcp::FLAG_SYN == 0 { 0 } else { Self::CLIENT_FIN | Self::SERVER_FIN };
        Self(self.0 & !outdated).after(flags, Self::SERVER_FIN, Self::SERVER_RESET)
    }

    #[inline(always)]
    const fn after(self, flags: u8, fin: u64, reset: u64) -> Self {
        let bits = self.active().0;
        Self(match () {
            () if flags & (tcp::FLAG_RST | tcp::FLAG_FIN) == 0 => bits & !reset,
            () if flags & tcp::FLAG_RST != 0 => bits | reset,
            () => bits & !reset | fin,
        })
    }

    /// Returns the time for which a mapping keeps this state without being marked active.
    /// `is_scarce` says whether the address is short of ports.
    pub(super) const fn timeout_s(self, is_scarce: bool) -> u32 {
        let is_half_closed = self.0 & (Self::CLIENT_FIN | Self::SERVER_FIN) != 0;
        match self.stage() {
            Stage::Free | Stage::Resting => DIRECT_REST_S,
            Stage::Syn | Stage::Answered => HANDSHAKE_S,
            Stage::Confirmed if self.is_closed() && is_scarce => SCARCE_IDLE_S,
            Stage::Confirmed if self.is_closed() => CLOSED_IDLE_S,
            Stage::Confirmed if is_half_closed && is_scarce => HALF_CLOSED_OPEN_S,
            Stage::Confirmed => ESTABLISHED_IDLE_S,
        }
    }
}
