//! Sequence numbers as ranges granted by committed entries: law 2, "commit before use".
//!
//! Outbound, a Child SA has one high mark: the end of everything ever granted. A grant moves it
//! up and hands the numbers between the old and the new mark to the present owner; a takeover
//! does the same for the new one and forgets what the predecessor had left. The mark never moves
//! down while the keys live, so no number is handed out twice and no AES-GCM nonce repeats
//! (RFC 4106 section 3.1: the IV is derived from the number).
//!
//! Inbound, the horizon is the highest number that may be accepted. A takeover makes the old
//! horizon the floor: everything at or below may have been accepted by the predecessor and is
//! refused. So what one owner accepted no later one accepts again. How far it lies ahead is the
//! owner's choice (`member::sas::steps` has the rule): more keeps a fast peer from waiting for a commit,
//! less leaves less behind that a successor cannot tell apart.
//!
//! Only an owner that stopped on purpose is believed where it stopped: see [`crate::settlement`].
//!
//! ```text
//!   outbound   1 ........ high            high + grant
//!              |  spent   | present owner |
//!   inbound    1 ........ floor ..................... horizon
//!              | refused  | replay window decides     | refused until granted
//! ```

use crate::level::{FIRST, LARGE_GRANTS};
use holdfast_ipsec::Width;

/// The outbound numbers of a new Child SA, and after each takeover, in addition to its reserve.
pub const INITIAL_OUTBOUND_PACKETS: u64 = 4_096;

/// Inbound numbers of a new Child SA, and after each takeover. Small, because numbers between
/// what a successor knows and the horizon are refused.
pub const INITIAL_HORIZON_PACKETS: u64 = 128;

/// Outbound numbers of a new Child SA, and after each takeover, where simulated clusters run on small numbers.
const SMALL_OUTBOUND_PACKETS: u64 = 24;
/// Inbound numbers of a new Child SA, and after each takeover, where simulated clusters run on small numbers.
const SMALL_HORIZON_PACKETS: u64 = 16;

/// The largest [outbound reserve](crate::ChildRecord::outbound_reserve): 50 ms of a worker at 20 million packets a second.
pub const OUTBOUND_RESERVE_PACKETS: u32 = 1 << 20;

/// Returns the end of the outbound numbers that a new owner has behind `high`, for an SA with this `reserve`.
#[must_use]
pub fn begin_outbound(high: u64, reserve: u32, esn: bool) -> u64 {
    let packets = crate::small(INITIAL_OUTBOUND_PACKETS, SMALL_OUTBOUND_PACKETS);
    extend_outbound(high, packets + u64::from(reserve), esn, LARGE_GRANTS)
}

/// The horizon a new owner has above `horizon`.
#[must_use]
pub fn begin_horizon(horizon: u64, esn: bool) -> u64 {
    let packets = crate::small(INITIAL_HORIZON_PACKETS, SMALL_HORIZON_PACKETS);
    extend_horizon(horizon, packets, esn, FIRST)
}

/// The most numbers in one grant: 300 ms of the fastest worker's traffic. The owner sizes grants by time, and this
/// limit only keeps a single grant far below the 2^32 numbers that an SA without extended numbers has.
pub const GRANT_PACKETS_MAX: u64 = 1 << 22;

/// Below level [`LARGE_GRANTS`], the most outbound numbers of one grant to an SA with 32-bit numbers.
const OUTBOUND_GRANT_PACKETS_MAX: u64 = 1 << 16;

/// Below level [`LARGE_GRANTS`], the most outbound numbers of one grant to an SA with extended numbers.
const OUTBOUND_GRANT_PACKETS_MAX_ESN: u64 = 1 << 20;

/// Below level [`LARGE_GRANTS`], the most numbers that one grant moves a horizon by.
const HORIZON_GRANT_PACKETS_MAX: u64 = 1 << 16;

/// Returns the most outbound numbers of one grant in a cluster at `level`.
#[must_use]
pub const fn outbound_grant_max(esn: bool, level: u32) -> u64 {
    match (level, esn) {
        (LARGE_GRANTS.., _) => GRANT_PACKETS_MAX,
        (_, true) => OUTBOUND_GRANT_PACKETS_MAX_ESN,
        (_, false) => OUTBOUND_GRANT_PACKETS_MAX,
    }
}

/// Returns the most numbers that one grant moves a horizon by in a cluster at `level`.
#[must_use]
pub const fn horizon_grant_max(level: u32) -> u64 {
    if level >= LARGE_GRANTS { GRANT_PACKETS_MAX } else { HORIZON_GRANT_PACKETS_MAX }
}

/// The last sequence number that may be used: the counter must not cycle
/// (RFC 4303 section 3.3.3).
#[must_use]
pub const fn last_number(esn: bool) -> u64 {
    Width::from_esn(esn).last()
}

/// The end of the outbound numbers after a grant of `packets` behind `high` (both exclusive ends).
#[must_use]
pub fn extend_outbound(high: u64, packets: u64, esn: bool, level: u32) -> u64 {
    let end = high.saturating_add(packets.min(outbound_grant_max(esn, level)));
    // `last_number + 1` is the exclusive end of all numbers; a high mark is never beyond it.
    end.min(last_number(esn).saturating_add(1)).max(high)
}

/// The horizon after a grant of `packets` above `horizon` (inclusive).
#[must_use]
pub fn extend_horizon(horizon: u64, packets: u64, esn: bool, level: u32) -> u64 {
    let moved = horizon.saturating_add(packets.min(horizon_grant_max(level)));
    moved.min(last_number(esn)).max(horizon)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thirty_two_bit_numbers_stop_at_their_last() {
        let end_of_all = 1u64 << 32;
        assert_eq!(extend_outbound(end_of_all - 10, 4_096, false, FIRST), end_of_all);
        assert_eq!(extend_outbound(end_of_all, 4_096, false, FIRST), end_of_all);
        assert_eq!(extend_horizon(u64::from(u32::MAX) - 1, 64, false, FIRST), u64::from(u32::MAX));
        assert_eq!(extend_horizon(u64::from(u32::MAX), 64, false, FIRST), u64::from(u32::MAX));
    }

    #[test]
    fn extended_numbers_go_on_beyond_and_never_wrap() {
        assert_eq!(extend_outbound(1 << 32, 4_096, true, FIRST), (1 << 32) + 4_096);
        assert_eq!(extend_outbound(u64::MAX - 1, 4_096, true, FIRST), u64::MAX);
        assert_eq!(extend_outbound(u64::MAX, 4_096, true, FIRST), u64::MAX);
        assert_eq!(extend_horizon(u64::MAX - 3, 64, true, FIRST), u64::MAX - 1);
    }

    #[test]
    fn a_grant_is_cut_to_its_bound() {
        assert_eq!(extend_outbound(1, u64::MAX, false, FIRST), 1 + OUTBOUND_GRANT_PACKETS_MAX);
        assert_eq!(extend_outbound(1, u64::MAX, true, FIRST), 1 + OUTBOUND_GRANT_PACKETS_MAX_ESN);
        assert_eq!(extend_horizon(0, u64::MAX, true, FIRST), HORIZON_GRANT_PACKETS_MAX);
    }
}
