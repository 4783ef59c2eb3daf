//! ESP sequence numbers are granted in ranges by committed log entries. This is invariant 2
//! ("commit before use").
//!
//! Outbound, each Child SA has a high-water mark: the end of all numbers ever granted. A grant
//! raises the mark and gives the numbers between the old and the new mark to the current owner. A
//! takeover does the same for the new owner, and discards its predecessor's unused numbers. The
//! mark never decreases during the lifetime of the keys, so no number is granted twice and no
//! AES-GCM nonce repeats (RFC 4106 section 3.1: the IV is derived from the sequence number).
//!
//! Inbound numbers are replicated in memory; see the `marks` crate.
//!
//! ```text
//!   1 ........ high            high + grant
//!   |   used   | current owner |
//! ```

use holdfast_ipsec::Width;

/// The number of outbound ESP sequence numbers that are allocated to a Child SA at its creation and
/// at each failover, in addition to the SA's own reserve for bursts.
pub const INITIAL_OUTBOUND_PACKETS: u64 = 4_096;

/// The number of outbound ESP sequence numbers that a Child SA starts with in simulations with
/// small limits, in place of `INITIAL_OUTBOUND_PACKETS`.
const SMALL_OUTBOUND_PACKETS: u64 = 24;

/// The largest [reserve](crate::ChildRecord::outbound_reserve) of outbound ESP sequence numbers: 50
/// ms of a worker at 20 million packets a second.
pub const OUTBOUND_RESERVE_PACKETS: u32 = 1 << 20;

/// Returns the exclusive end of a new active node's range of outbound ESP sequence numbers that
/// starts at `high`, for an SA with this `reserve`.
#[must_use]
pub fn begin_outbound(high: u64, reserve: u32, esn: bool) -> u64 {
    let packets = crate::small(INITIAL_OUTBOUND_PACKETS, SMALL_OUTBOUND_PACKETS);
    extend_outbound(high, packets + u64::from(reserve), esn)
}

/// The maximum number of ESP sequence numbers that one request can allocate: 300 ms of the fastest
/// worker's traffic. The owner sizes its requests to last a certain time. This limit only keeps one
/// allocation far below the 2^32 numbers of an SA without ESN.
pub const GRANT_PACKETS_MAX: u64 = 1 << 22;

/// Returns the last usable sequence number. The counter must not cycle (RFC 4303 section 3.3.3).
#[must_use]
pub const fn last_number(esn: bool) -> u64 {
    Width::from_esn(esn).last()
}

/// Returns the end of an SA's range of outbound ESP sequence numbers after `packets` more numbers
/// are granted beyond `high`. Both ends are exclusive.
#[must_use]
pub fn extend_outbound(high: u64, packets: u64, esn: bool) -> u64 {
    let end = high.saturating_add(packets);
    // `last_number + 1` is the exclusive end of the sequence space, which `high` never exceeds.
    end.min(last_number(esn).saturating_add(1)).max(high)
}

/// Returns an SA's highest granted inbound number after `packets` more are granted beyond `high`.
pub(crate) fn extend_inbound(high: u64, packets: u64, esn: bool) -> u64 {
    high.saturating_add(packets).min(last_number(esn)).max(high)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn esp_sequence_number_allocation_without_esn_stops_at_the_last_32_bit_number() {
        let end_of_all = 1u64 << 32;
        assert_eq!(extend_outbound(end_of_all - 10, 4_096, false), end_of_all);
        assert_eq!(extend_outbound(end_of_all, 4_096, false), end_of_all);
        assert_eq!(extend_inbound(u64::from(u32::MAX) - 1, 64, false), u64::from(u32::MAX));
        assert_eq!(extend_inbound(u64::from(u32::MAX), 64, false), u64::from(u32::MAX));
    }

    #[test]
    fn sequence_number_grants_with_esn_pass_32_bits_and_never_wrap() {
        assert_eq!(extend_outbound(1 << 32, 4_096, true), (1 << 32) + 4_096);
        assert_eq!(extend_outbound(u64::MAX - 1, 4_096, true), u64::MAX);
        assert_eq!(extend_outbound(u64::MAX, 4_096, true), u64::MAX);
        assert_eq!(extend_inbound(u64::MAX - 3, 64, true), u64::MAX - 1);
    }
}
