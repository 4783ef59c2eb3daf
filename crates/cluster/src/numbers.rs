//! ESP sequence numbers are granted in ranges by committed log entries. This is invariant 2
//! ("commit before use").
//!
//! Outbound, each Child SA has a high-water mark: the end of all numbers ever granted. A grant
//! raises the mark and gives the numbers between the old and the new mark to the current owner. A
//! takeover does the same for the new owner, and discards its predecessor's unused numbers. The
//! mark never decreases during the lifetime of the keys, so no number is granted twice and no
//! AES-GCM nonce repeats (RFC 4106 section 3.1: the IV is derived from the sequence number).
//!
//! Inbound numbers are replicated in memory (see the `marks` crate). Only below
//! [`crate::level::MARKS`] does the log have a *horizon*, the highest number that may be accepted. A
//! takeover then turns the old horizon into the *floor*, up to which all numbers are rejected.
//!
//! The exact numbers that an owner used are known only if it stopped on purpose; see
//! [`crate::settlement`].
//!
//! ```text
//!   outbound   1 ........ high            high + grant
//!              |   used   | current owner |
//!   inbound    1 ........ floor ..................... horizon
//!              | rejected | replay window decides     | rejected until granted
//! ```

use crate::level::{FIRST, LARGE_GRANTS};
use holdfast_ipsec::Width;

/// The number of outbound ESP sequence numbers that are allocated to a Child SA at its creation and
/// at each failover, in addition to the SA's own reserve for bursts.
pub const INITIAL_OUTBOUND_PACKETS: u64 = 4_096;

/// The number of inbound ESP sequence numbers that a Child SA may accept after its creation or a
/// failover, before more must be allocated. It is small, because the next active node rejects all
/// numbers that its predecessor was allowed to accept.
pub const INITIAL_HORIZON_PACKETS: u64 = 128;

/// The distance that owners keep between a Child SA's traffic and its horizon. It depends on whether
/// a rekey can get the peer past the numbers that a successor rejects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HorizonKind {
    /// The horizon lies as far ahead as the SA's packet rate needs.
    #[default]
    Ordinary = 0,
    /// The peer may refuse rekeys, so the horizon lies one number ahead.
    Exact = 1,
    /// The SA can be replaced after a failover, so the horizon may lie far ahead.
    Far = 2,
}

/// The number of outbound ESP sequence numbers that a Child SA starts with in simulations with
/// small limits, in place of `INITIAL_OUTBOUND_PACKETS`.
const SMALL_OUTBOUND_PACKETS: u64 = 24;
/// The number of inbound ESP sequence numbers that a Child SA starts with in simulations with small
/// limits, in place of `INITIAL_HORIZON_PACKETS`.
const SMALL_HORIZON_PACKETS: u64 = 16;

/// The largest [reserve](crate::ChildRecord::outbound_reserve) of outbound ESP sequence numbers: 50
/// ms of a worker at 20 million packets a second.
pub const OUTBOUND_RESERVE_PACKETS: u32 = 1 << 20;

/// Returns the exclusive end of a new active node's range of outbound ESP sequence numbers that
/// starts at `high`, for an SA with this `reserve`.
#[must_use]
pub fn begin_outbound(high: u64, reserve: u32, esn: bool) -> u64 {
    let packets = crate::small(INITIAL_OUTBOUND_PACKETS, SMALL_OUTBOUND_PACKETS);
    extend_outbound(high, packets + u64::from(reserve), esn, LARGE_GRANTS)
}

/// Returns the highest inbound ESP sequence number that a new active node may accept, given the
/// previous limit `horizon`.
#[must_use]
pub fn begin_horizon(horizon: u64, kind: HorizonKind, esn: bool) -> u64 {
    let usual = crate::small(INITIAL_HORIZON_PACKETS, SMALL_HORIZON_PACKETS);
    let packets = if kind == HorizonKind::Exact { 1 } else { usual };
    extend_horizon(horizon, packets, esn, FIRST)
}

/// The maximum number of ESP sequence numbers that one request can allocate: 300 ms of the fastest
/// worker's traffic. The owner sizes its requests to last a certain time. This limit only keeps one
/// allocation far below the 2^32 numbers of an SA without ESN.
pub const GRANT_PACKETS_MAX: u64 = 1 << 22;

/// The most outbound ESP sequence numbers that one request can allocate to an SA without ESN, below
/// feature level [`LARGE_GRANTS`].
const OUTBOUND_GRANT_PACKETS_MAX: u64 = 1 << 16;

/// The most outbound ESP sequence numbers that one request can allocate to an SA with ESN, below
/// feature level [`LARGE_GRANTS`].
const OUTBOUND_GRANT_PACKETS_MAX_ESN: u64 = 1 << 20;

/// The most by which one request can raise an SA's limit for inbound ESP sequence numbers, below
/// feature level [`LARGE_GRANTS`].
const HORIZON_GRANT_PACKETS_MAX: u64 = 1 << 16;

/// Returns the most outbound ESP sequence numbers that one request can allocate in a cluster at
/// feature level `level`.
#[must_use]
pub const fn outbound_grant_max(esn: bool, level: u32) -> u64 {
    match (level, esn) {
        (LARGE_GRANTS.., _) => GRANT_PACKETS_MAX,
        (_, true) => OUTBOUND_GRANT_PACKETS_MAX_ESN,
        (_, false) => OUTBOUND_GRANT_PACKETS_MAX,
    }
}

/// Returns the most inbound ESP sequence numbers that one request can allocate in a cluster at
/// feature level `level`.
#[must_use]
pub const fn horizon_grant_max(level: u32) -> u64 {
    if level >= LARGE_GRANTS { GRANT_PACKETS_MAX } else { HORIZON_GRANT_PACKETS_MAX }
}

/// Returns the last usable sequence number. The counter must not cycle (RFC 4303 section 3.3.3).
#[must_use]
pub const fn last_number(esn: bool) -> u64 {
    Width::from_esn(esn).last()
}

/// Returns the end of an SA's range of outbound ESP sequence numbers after `packets` more numbers
/// are granted beyond `high`. Both ends are exclusive.
#[must_use]
pub fn extend_outbound(high: u64, packets: u64, esn: bool, level: u32) -> u64 {
    let end = high.saturating_add(packets.min(outbound_grant_max(esn, level)));
    // `last_number + 1` is the exclusive end of the sequence space, which `high` never exceeds.
    end.min(last_number(esn).saturating_add(1)).max(high)
}

/// Returns the highest acceptable inbound ESP sequence number after the current limit `horizon` is
/// raised by `packets`.
#[must_use]
pub fn extend_horizon(horizon: u64, packets: u64, esn: bool, level: u32) -> u64 {
    let moved = horizon.saturating_add(packets.min(horizon_grant_max(level)));
    moved.min(last_number(esn)).max(horizon)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn esp_sequence_number_allocation_without_esn_stops_at_the_last_32_bit_number() {
        let end_of_all = 1u64 << 32;
        assert_eq!(extend_outbound(end_of_all - 10, 4_096, false, FIRST), end_of_all);
        assert_eq!(extend_outbound(end_of_all, 4_096, false, FIRST), end_of_all);
        assert_eq!(extend_horizon(u64::from(u32::MAX) - 1, 64, false, FIRST), u64::from(u32::MAX));
        assert_eq!(extend_horizon(u64::from(u32::MAX), 64, false, FIRST), u64::from(u32::MAX));
    }

    #[test]
    fn sequence_number_grants_with_esn_pass_32_bits_and_never_wrap() {
        assert_eq!(extend_outbound(1 << 32, 4_096, true, FIRST), (1 << 32) + 4_096);
        assert_eq!(extend_outbound(u64::MAX - 1, 4_096, true, FIRST), u64::MAX);
        assert_eq!(extend_outbound(u64::MAX, 4_096, true, FIRST), u64::MAX);
        assert_eq!(extend_horizon(u64::MAX - 3, 64, true, FIRST), u64::MAX - 1);
    }

    #[test]
    fn one_allocation_of_esp_sequence_numbers_is_capped_at_the_maximum_size() {
        assert_eq!(extend_outbound(1, u64::MAX, false, FIRST), 1 + OUTBOUND_GRANT_PACKETS_MAX);
        assert_eq!(extend_outbound(1, u64::MAX, true, FIRST), 1 + OUTBOUND_GRANT_PACKETS_MAX_ESN);
        assert_eq!(extend_horizon(0, u64::MAX, true, FIRST), HORIZON_GRANT_PACKETS_MAX);
    }
}
