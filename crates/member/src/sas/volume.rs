//! Volume lifetimes: the packets and bytes that a Child SA may carry before it is replaced (RFC
//! 4301 section 4.4.2.1).
//!
//! ```text
//!   0 ------------------ 80% to 90% ------------------ lifetime
//!          Valid             |       SoftExpired          |  HardExpired: no more traffic
//!                            '- rekey; traffic continues
//! ```
//!
//! The IKE engine handles time-based lifetimes. Outbound volume is checked whenever an SA needs more
//! sequence numbers (`grants`), and inbound volume when its worker reports. Both happen at least
//! [`AHEAD_PARTS`] times in a lifetime, and the worker never gets more numbers than the rest of the
//! lifetime allows, assuming full-sized packets. A fast SA therefore reaches its soft limit before
//! its hard limit, and an SA that is not replaced in time stops at the hard limit. It is deleted
//! only if the peer refuses to replace it.
//!
//! Packets are counted by sequence number, including numbers skipped in a takeover. The worker
//! counts bytes, and each grant stores the count in the record. A new owner continues from that
//! count, so it misses the traffic after the last grant but never overcounts.

use crate::context::Context;
use crate::event::MemberEvent;
use crate::member::Member;
use crate::networks::access::connection_of;
use crate::sas::Sas;
use holdfast_cluster::{ChildRecord, Direction, GrantItem};
use holdfast_datapath::{Allowance, WorkerCommand};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet};

/// The assumed size of an SA's future packets when its byte lifetime is converted to packets,
/// unless past ones were larger on average: the Ethernet MTU without jumbo frames.
const PACKET_BYTES: u64 = 1_500;

/// The divisor that limits the sequence numbers reserved at a time to a fraction of an SA's volume
/// lifetime. That fraction is half of the smallest gap between the lifetime's soft and hard limits.
const AHEAD_PARTS: u64 = 20;

/// The most inbound packets between two reports, so that a changed lifetime takes effect.
const REPORTED_PACKETS_MAX: u32 = 1 << 20;

/// The divisor that limits an SA's reserve of outbound sequence numbers to a fraction of its packet
/// lifetime. It is large because each failover counts the reserve as used.
const RESERVE_PARTS: u64 = 1_000;

/// The 32-bit outbound sequence number at which an SA is rekeyed: three quarters of the range. RFC
/// 4303 section 3.3.3 forbids the counter to cycle.
const REKEY_SEQUENCE: u64 = 3 << 30;

/// The volume lifetime of an SA in one direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VolumeLifetime {
    /// The SA's lifetime in packets, or 0 for none.
    pub(crate) packets: u64,
    /// The SA's lifetime in bytes of inner packets, or 0 for none.
    pub(crate) bytes: u64,
}

/// The traffic that an SA has carried in one direction, under all owners.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Usage {
    /// The SA's packet count, taken as the highest ESP sequence number used.
    packets: u64,
    /// The total bytes of the inner packets that the SA has carried.
    bytes: u64,
    /// The assumed size of the SA's future packets, for converting its byte lifetime to packets.
    packet_bytes: u64,
}

/// An SA's state relative to its volume lifetime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LifetimeState {
    /// The SA's traffic is below the soft limit of its volume lifetime.
    Valid,
    /// The SA has reached the soft limit of its volume lifetime and must be rekeyed.
    SoftExpired,
    /// The SA has reached the hard limit of its volume lifetime and may carry no more traffic.
    HardExpired,
}

impl Usage {
    /// The traffic volume of a new SA, which has carried nothing.
    pub(crate) const NOTHING: Self = Self { packets: 0, bytes: 0, packet_bytes: PACKET_BYTES };

    /// Computes an SA's total traffic from the `bytes` that its worker counted between sequence
    /// numbers `first` and `last`, and the `earlier_bytes` counted by previous owners (active
    /// nodes).
    fn new(first: u64, last: u64, bytes: u64, earlier_bytes: u64) -> Self {
        let mean = bytes.checked_div(last.saturating_sub(first)).unwrap_or(0);
        Self {
            packets: last,
            bytes: bytes.saturating_add(earlier_bytes),
            packet_bytes: mean.max(PACKET_BYTES),
        }
    }
}

impl VolumeLifetime {
    pub(crate) const NONE: Self = Self { packets: 0, bytes: 0 };

    /// Returns the lifetime of a Child SA. A raised limit applies at once. A lowered one applies to
    /// the SA's replacement, because the SA may be past it already and its peer may refuse a rekey.
    pub(crate) fn of(cx: &Context, child: &ChildRecord) -> Self {
        let configured = cx.config.volume_lifetime(connection_of(child, cx.replica.state()));
        let Some([packets, bytes]) = child.volume_lifetime else { return configured };
        let longer = |old: u64, new: u64| if old == 0 || new == 0 { 0 } else { old.max(new) };
        Self {
            packets: longer(packets, configured.packets),
            bytes: longer(bytes, configured.bytes),
        }
    }

    /// Returns how many packets fit into a share of both an SA's packet lifetime and its byte
    /// lifetime. `part` computes that share from a lifetime and the amount already used.
    fn packets(self, carried: &Usage, part: impl Fn(u64, u64) -> u64) -> u64 {
        let of = |life, carried| if life == 0 { u64::MAX } else { part(life, carried) };
        let by_bytes = of(self.bytes, carried.bytes) / carried.packet_bytes;
        of(self.packets, carried.packets).min(by_bytes)
    }

    /// Returns how many sequence numbers the SA's volume lifetime allows it to request after the
    /// last one `granted`, at most `wanted`.
    pub(crate) fn grant(self, carried: &Usage, granted: u64, wanted: u32) -> u32 {
        let ahead = |life: u64, carried| life.saturating_sub(carried).min(life / AHEAD_PARTS);
        let end = carried.packets.saturating_add(self.packets(carried, ahead));
        u32::try_from(end.saturating_sub(granted)).map_or(wanted, |most| most.min(wanted))
    }

    /// Returns the inbound volume that a worker may accept after `carried`.
    pub(crate) fn allowance(self, carried: &Usage) -> Allowance {
        let step = self.grant(carried, carried.packets, 2 * REPORTED_PACKETS_MAX) / 2;
        Allowance {
            last: carried.packets.saturating_add(self.packets(carried, u64::saturating_sub)),
            report_at: carried.packets.saturating_add(step.max(1).into()),
        }
    }

    /// Returns the number of outbound sequence numbers to reserve for a new SA, at most `wanted`.
    /// It takes at most half of what the volume lifetime allows at a time, and leaves the rest for
    /// ordinary requests.
    pub(crate) fn reserve(self, wanted: u32) -> u32 {
        let half_part = self.packets(&Usage::NOTHING, |life, _| life / AHEAD_PARTS / 2);
        let skipped = if self.packets == 0 { u64::MAX } else { self.packets / RESERVE_PARTS };
        u32::try_from(half_part.min(skipped)).map_or(wanted, |most| most.min(wanted))
    }

    /// Returns whether an SA has reached the soft or the hard limit of this volume lifetime.
    pub(crate) fn state(self, carried: &Usage, spi: Spi) -> LifetimeState {
        if self.packets(carried, u64::saturating_sub) == 0 {
            LifetimeState::HardExpired
        } else if is_past_soft_limit(self.packets, carried.packets, spi)
            || is_past_soft_limit(self.bytes, carried.bytes, spi)
        {
            LifetimeState::SoftExpired
        } else {
            LifetimeState::Valid
        }
    }
}

/// Returns whether the soft limit is reached. It lies between 80% and 90% of the lifetime,
/// depending on the SPI, so that SAs with equal traffic are not rekeyed together (RFC 7296 section
/// 2.8).
fn is_past_soft_limit(life: u64, carried: u64, spi: Spi) -> bool {
    let tenth = life / 10;
    let spread = u64::from(spi.get()).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48;
    let earlier = (tenth >> 16).saturating_mul(spread);
    life > 0 && carried >= life.saturating_sub(tenth).saturating_sub(earlier)
}

/// The state for enforcing volume lifetimes: the byte counts that SAs had when this member became
/// the owner, and the SAs that have reached their limit.
#[derive(Debug, Default)]
pub(crate) struct Volumes {
    /// The bytes that each SA received and sent under earlier owners, and its mark at the takeover.
    earlier: BTreeMap<Spi, (u64, u64, u64)>,
    pub(super) spent: BTreeSet<Spi>,
}

impl Volumes {
    /// Notes what an SA has carried before this ownership, and returns the inbound part.
    pub(crate) fn begin(&mut self, child: &ChildRecord, life: VolumeLifetime, mark: u64) -> Usage {
        if life.bytes > 0 {
            self.earlier.insert(
                child.parameters.inbound_spi,
                (child.inbound_bytes, child.outbound_bytes, mark),
            );
        }
        Usage::new(mark, mark, 0, child.inbound_bytes)
    }

    /// Returns an SA's total traffic in one direction under all owners, given its worker's `last`
    /// sequence number and count of `bytes`.
    pub(crate) fn usage(
        &self,
        child: &ChildRecord,
        direction: Direction,
        last: u64,
        bytes: u64,
    ) -> Usage {
        let earlier = self.earlier.get(&child.parameters.inbound_spi);
        let (received, sent, mark) = earlier.copied().unwrap_or_default();
        match direction {
            Direction::Inbound => Usage::new(mark, last, bytes, received),
            Direction::Outbound => {
                Usage::new(child.outbound_start.saturating_sub(1), last, bytes, sent)
            }
        }
    }

    /// Forgets the volume lifetime state of a deleted SA.
    pub(crate) fn forget(&mut self, spi: Spi) {
        self.earlier.remove(&spi);
        self.spent.remove(&spi);
    }
}

impl Sas {
    /// Answers a worker's report on an inbound SA's volume, and returns the state of its lifetime.
    pub(crate) fn on_received(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        spi: Spi,
        sequence: u64,
        bytes: u64,
    ) -> LifetimeState {
        let state = cx.replica.state();
        let Some(child) = state.child(spi).filter(|child| cx.is_owner() && !child.is_cut_off())
        else {
            return LifetimeState::Valid;
        };
        let life = VolumeLifetime::of(cx, child);
        let carried = self.volumes.usage(child, Direction::Inbound, sequence, bytes);
        // The smallest grant stores the byte count for the next owner.
        let record = grant_item(spi, Direction::Inbound, life, carried, 1);
        if let Some(item) = record.filter(|item| item.bytes > child.inbound_bytes) {
            self.grants.want_item(now, item);
        }
        cx.out.command(
            spi.worker(cx.config.spi_mask()),
            WorkerCommand::Allow(spi, life.allowance(&carried)),
        );
        life.state(&carried, spi)
    }
}

impl Member {
    /// Rekeys an SA that has reached its soft or hard volume limit.
    ///
    /// At the hard limit the SA gets no more sequence numbers, but stays until its successor
    /// exists. Deleting it first would leave a gap and also delete the replacement that the peer is
    /// creating.
    pub(crate) fn enforce_lifetime(&mut self, now: Nanos, spi: Spi, wear: LifetimeState) {
        match wear {
            LifetimeState::Valid => {}
            LifetimeState::SoftExpired => self.rekey(now, spi),
            LifetimeState::HardExpired => {
                self.tables.release(spi);
                let may = self.cx.is_active_owner(now) && self.ike_serves();
                // The rekey fails if the SA is already replaced, closing or deleted, and then
                // nothing waits for it.
                if may
                    && self.ike.rekey_child(now, spi).is_ok()
                    && self.sas.volumes.spent.insert(spi)
                {
                    self.cx.out.event(MemberEvent::VolumeSpent { spi });
                }
            }
        }
    }
}

/// Returns a request to the cluster to reserve `packets` ESP sequence numbers for an SA, unless
/// that is 0. The request also stores the SA's byte count in its replicated record.
pub(crate) fn grant_item(
    spi: Spi,
    direction: Direction,
    life: VolumeLifetime,
    carried: Usage,
    packets: u32,
) -> Option<GrantItem> {
    let bytes = if life.bytes > 0 { carried.bytes } else { 0 };
    (packets > 0).then_some(GrantItem { spi, direction, packets, bytes })
}

/// Returns [`LifetimeState::SoftExpired`] if an SA without ESN has been granted so many outbound
/// numbers that it must be rekeyed.
pub(crate) fn sequence_number_state(granted: u64, esn: bool) -> LifetimeState {
    if !esn && granted >= REKEY_SEQUENCE {
        LifetimeState::SoftExpired
    } else {
        LifetimeState::Valid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIFE: VolumeLifetime = VolumeLifetime { packets: 1_000_000, bytes: 1 << 30 };

    fn spi(value: u32) -> Spi {
        Spi::new(value).unwrap()
    }

    fn packets(packets: u64) -> Usage {
        Usage::new(0, packets, 0, 0)
    }

    fn bytes(bytes: u64) -> Usage {
        Usage::new(0, 0, 0, bytes)
    }

    #[test]
    fn soft_sa_lifetime_precedes_the_hard_lifetime_and_varies_by_spi() {
        let worn_from = |number| {
            let is_past_soft_limit =
                |used: &u64| LIFE.state(&packets(*used), spi(number)) == LifetimeState::SoftExpired;
            (0..1_000_000).step_by(1_000).find(is_past_soft_limit).unwrap()
        };
        let worn: BTreeSet<u64> = (256..356).map(worn_from).collect();
        assert!(worn.len() > 50, "{worn:?}");
        assert!(worn.iter().all(|used| (800_000..=900_000).contains(used)), "{worn:?}");
        assert_eq!(LIFE.state(&packets(1_000_000), spi(256)), LifetimeState::HardExpired);
    }

    #[test]
    fn byte_lifetime_ends_when_a_full_packet_no_longer_fits() {
        assert_eq!(LIFE.state(&bytes(1 << 29), spi(256)), LifetimeState::Valid);
        assert_eq!(LIFE.state(&bytes(LIFE.bytes - 1_500), spi(256)), LifetimeState::SoftExpired);
        assert_eq!(LIFE.state(&bytes(LIFE.bytes - 1_499), spi(256)), LifetimeState::HardExpired);
        let jumbo = Usage::new(1_000, 2_000, 9_000_000, LIFE.bytes - 9_008_999);
        assert_eq!(
            LIFE.state(&jumbo, spi(256)),
            LifetimeState::HardExpired,
            "the next packet may be as large"
        );
    }

    #[test]
    fn without_a_lifetime_only_32_bit_sequence_numbers_force_a_rekey() {
        let none = VolumeLifetime { packets: 0, bytes: 0 };
        let much = Usage::new(0, 1 << 60, u64::MAX, 0);
        assert_eq!(none.state(&much, spi(256)), LifetimeState::Valid);
        assert_eq!(none.grant(&much, 1 << 60, 7), 7);
        assert_eq!(sequence_number_state(3 << 30, false), LifetimeState::SoftExpired);
        assert_eq!(sequence_number_state(3 << 30, true), LifetimeState::Valid);
    }

    #[test]
    fn volume_lifetime_limits_the_reserved_outbound_sequence_numbers() {
        let reserve = |packets, bytes| VolumeLifetime { packets, bytes }.reserve(1 << 20);
        assert_eq!(reserve(0, 0), 1 << 20);
        assert_eq!(reserve(1 << 32, 100 << 30), 1 << 20);
        assert_eq!(reserve(1_000_000, 0), 1_000);
        assert_eq!(reserve(0, 600_000_000), 10_000);
    }

    #[test]
    fn inbound_allowance_ends_with_the_lifetime_and_is_reviewed_long_before() {
        let allowance = |packets, bytes, carried| {
            let Allowance { report_at, last } =
                VolumeLifetime { packets, bytes }.allowance(&carried);
            (report_at, last)
        };
        assert_eq!(allowance(1_000_000, 0, packets(0)), (25_000, 1_000_000));
        assert_eq!(allowance(1_000_000, 0, packets(999_999)), (1_000_000, 1_000_000));
        assert_eq!(allowance(0, 150_000_000, packets(50_000)), (52_500, 150_000));
        assert_eq!(allowance(0, 150_000_000, bytes(149_985_000)), (5, 10));
        assert_eq!(allowance(0, 0, packets(0)).0, u64::from(REPORTED_PACKETS_MAX));
    }

    #[test]
    fn sequence_number_reservations_cover_a_fraction_of_the_sa_lifetime_and_never_exceed_it() {
        assert_eq!(
            LIFE.grant(&packets(0), 4_096, 1 << 20),
            35_791 - 4_096,
            "(1 << 30) / 20 / 1500"
        );
        assert_eq!(LIFE.grant(&packets(999_000), 999_400, 65_536), 600);
        assert_eq!(LIFE.grant(&packets(999_000), 2_000_000, 65_536), 0);
        assert_eq!(LIFE.grant(&bytes(LIFE.bytes - 15_000), 3, 65_536), 7);
        assert_eq!(LIFE.grant(&packets(0), 0, 1_024), 1_024);
    }
}
