//! Lifetimes by volume: how much a Child SA may carry before it is replaced (RFC 4301 section 4.4.2.1).
//!
//! ```text
//!   0 ------------------------- 8/10 to 9/10 ------------- lifetime
//!            fresh                    |        worn           |  spent: it carries nothing more
//!                                     '- rekeyed, traffic goes on
//! ```
//!
//! Lifetimes by time are IKE's own. What an SA has carried is looked at whenever it needs more numbers
//! (`grants`). It never has more of them than [`AHEAD_PARTS`] and what is left of its lifetime allow, were
//! all packets to come as long as any: so a fast one is seen to be worn before it is spent, and one that is
//! not replaced in time stops at its lifetime. It is deleted only when the peer refuses to replace it.
//!
//! Packets are counted by their numbers, also those that a takeover skipped. Octets are counted by the
//! worker and told to the records with each grant. A successor goes on from there: what its predecessor
//! carried after its last grant is not counted, and nothing is counted that was not carried.

use crate::event::MemberEvent;
use crate::member::Member;
use holdfast_cluster::{ChildRecord, Direction, GrantItem, level};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet};

/// Octets that a packet to come is thought to have, unless those before it had more: what Ethernet
/// carries at most without jumbo frames.
const PACKET_BYTES: u64 = 1_500;

/// An SA has numbers for one part of its lifetime at a time, of so many: half of what is between worn and
/// spent.
const AHEAD_PARTS: u64 = 20;

/// The outbound reserve is at most one of so many parts of a lifetime in packets, because each failover counts it as used.
const RESERVE_PARTS: u64 = 1_000;

/// Outbound numbers of 32 bits from which on the SA is renewed before they are used up: three
/// quarters of them (RFC 4303 section 3.3.3 forbids the counter to cycle).
const WORN_OUT: u64 = 3 << 30;

/// A lifetime: what an SA may carry in one direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Volume {
    /// 0 is no bound.
    pub(crate) packets: u64,
    /// Of the inner packets; 0 is no bound.
    pub(crate) bytes: u64,
}

/// What an SA has carried in one direction, under all owners.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Carried {
    /// The highest number used.
    packets: u64,
    /// Octets of the inner packets.
    bytes: u64,
    /// What the next packets are thought to have.
    packet_bytes: u64,
}

/// What a volume means for its SA.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Wear {
    /// Nothing.
    Fresh,
    /// To be rekeyed.
    Worn,
    /// To carry nothing more.
    Spent,
}

impl Carried {
    /// The state of a new SA.
    pub(crate) const NOTHING: Self = Self { packets: 0, bytes: 0, packet_bytes: PACKET_BYTES };

    /// So many octets were counted since number `first`, and `earlier_bytes` before.
    fn new(first: u64, last: u64, bytes: u64, earlier_bytes: u64) -> Self {
        let mean = bytes.checked_div(last.saturating_sub(first)).unwrap_or(0);
        Self {
            packets: last,
            bytes: bytes.saturating_add(earlier_bytes),
            packet_bytes: mean.max(PACKET_BYTES),
        }
    }

    /// Numbers up to `last` were received besides, ahead of their horizon. The packets that are `waiting` at the worker
    /// may still be accepted, and count then; the other numbers are gone.
    pub(crate) fn with_ahead(self, last: u64, waiting: u64) -> Self {
        let gone = last.saturating_sub(self.packets).saturating_sub(waiting);
        Self { packets: self.packets.saturating_add(gone), ..self }
    }
}

impl Volume {
    /// Packets that fit into what `part` makes of a lifetime and of what was carried of it.
    fn packets(self, carried: &Carried, part: impl Fn(u64, u64) -> u64) -> u64 {
        let of = |life, carried| if life == 0 { u64::MAX } else { part(life, carried) };
        let by_bytes = of(self.bytes, carried.bytes) / carried.packet_bytes;
        of(self.packets, carried.packets).min(by_bytes)
    }

    /// How many numbers to ask for behind the last one `granted`, at most `wanted`.
    pub(crate) fn grant(self, carried: &Carried, granted: u64, wanted: u32) -> u32 {
        let ahead = |life: u64, carried| life.saturating_sub(carried).min(life / AHEAD_PARTS);
        let end = carried.packets.saturating_add(self.packets(carried, ahead));
        u32::try_from(end.saturating_sub(granted)).map_or(wanted, |most| most.min(wanted))
    }

    /// Returns the outbound reserve of a new SA, at most `wanted`. It leaves half of a part for ordinary grants.
    pub(crate) fn reserve(self, wanted: u32) -> u32 {
        let half_part = self.packets(&Carried::NOTHING, |life, _| life / AHEAD_PARTS / 2);
        let skipped = if self.packets == 0 { u64::MAX } else { self.packets / RESERVE_PARTS };
        u32::try_from(half_part.min(skipped)).map_or(wanted, |most| most.min(wanted))
    }

    /// How an SA stands that has a lifetime of `self`.
    pub(crate) fn wear(self, carried: &Carried, spi: Spi) -> Wear {
        if self.packets(carried, u64::saturating_sub) == 0 {
            Wear::Spent
        } else if is_worn(self.packets, carried.packets, spi)
            || is_worn(self.bytes, carried.bytes, spi)
        {
            Wear::Worn
        } else {
            Wear::Fresh
        }
    }
}

/// Worn at nine tenths of its life, earlier by up to a tenth that depends on the SPI, so that SAs with
/// the same traffic are not due at once (RFC 7296 section 2.8).
fn is_worn(life: u64, carried: u64, spi: Spi) -> bool {
    let tenth = life / 10;
    let spread = u64::from(spi.get()).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48;
    let earlier = (tenth >> 16).saturating_mul(spread);
    life > 0 && carried >= life.saturating_sub(tenth).saturating_sub(earlier)
}

/// The volumes of the SAs of one ownership.
#[derive(Debug, Default)]
pub(crate) struct Volumes {
    /// Octets received and sent under earlier owners, where they were counted.
    earlier: BTreeMap<Spi, (u64, u64)>,
    spent: BTreeSet<Spi>,
}

impl Volumes {
    /// An SA is handed to its worker, which counts from 0.
    pub(crate) fn begin(&mut self, child: &ChildRecord) {
        let earlier = (child.inbound_bytes, child.outbound_bytes);
        if earlier != (0, 0) {
            self.earlier.insert(child.parameters.inbound_spi, earlier);
        }
    }

    /// What an SA has carried whose worker has come to number `last` and counted so many octets.
    pub(crate) fn carried(
        &self,
        child: &ChildRecord,
        direction: Direction,
        (last, bytes): (u64, u64),
    ) -> Carried {
        let earlier = self.earlier.get(&child.parameters.inbound_spi);
        let (received, sent) = earlier.copied().unwrap_or_default();
        match direction {
            Direction::Inbound => Carried::new(child.floor, last, bytes, received),
            Direction::Outbound => {
                Carried::new(child.outbound_start.saturating_sub(1), last, bytes, sent)
            }
        }
    }

    /// The SA is gone.
    pub(crate) fn forget(&mut self, spi: Spi) {
        self.earlier.remove(&spi);
        self.spent.remove(&spi);
    }
}

impl Member {
    /// What the connection of a Child SA lets it carry in each direction.
    pub(crate) fn volume(&self, connection: &str) -> Volume {
        self.connection(connection).map_or(Volume { packets: 0, bytes: 0 }, |known| Volume {
            packets: known.child_lifetime_packets,
            bytes: known.child_lifetime_bytes,
        })
    }

    /// Returns the request for `packets` numbers, if that is any. The request tells the records what was carried.
    pub(crate) fn grant_item(
        &self,
        (spi, direction): (Spi, Direction),
        (life, carried): (Volume, Carried),
        packets: u32,
    ) -> Option<GrantItem> {
        let told = life.bytes > 0 && self.level() >= level::VOLUME;
        let bytes = if told { carried.bytes } else { 0 };
        (packets > 0).then_some(GrantItem { spi, direction, packets, bytes })
    }

    /// Has an SA replaced by what it has carried. One that is spent gets no more numbers, but stays until
    /// its successor is there: deleted first, it would leave a gap, and take along what the peer is
    /// putting in its place.
    pub(crate) fn mind_volume(&mut self, now: Nanos, spi: Spi, wear: Wear) {
        match wear {
            Wear::Fresh => {}
            Wear::Worn => self.rekey(now, spi),
            Wear::Spent => {
                self.tables.release(spi);
                let may = self.speaks(now) && self.ike_serves();
                // Replaced or being closed already, or gone: nobody waits for it.
                if may
                    && self.ike.rekey_child(now, spi).is_ok()
                    && self.sas.volumes.spent.insert(spi)
                {
                    self.event(MemberEvent::VolumeSpent { spi });
                }
            }
        }
    }

    /// The peer refused to replace an SA. One that is spent is of no use to it any more, and it is told so:
    /// it may make a new one.
    pub(crate) fn close_if_spent(&mut self, now: Nanos, spi: Spi) {
        if self.sas.volumes.spent.contains(&spi) && self.speaks(now) && self.ike_serves() {
            // Being closed already, or gone.
            let _ = self.ike.expire_child(now, spi);
        }
    }
}

/// Whether so many outbound numbers of 32 bits are granted that the SA is to be replaced.
pub(crate) fn numbers_worn(granted: u64, esn: bool) -> Wear {
    if !esn && granted >= WORN_OUT { Wear::Worn } else { Wear::Fresh }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIFE: Volume = Volume { packets: 1_000_000, bytes: 1 << 30 };

    fn spi(value: u32) -> Spi {
        Spi::new(value).unwrap()
    }

    fn packets(packets: u64) -> Carried {
        Carried::new(0, packets, 0, 0)
    }

    fn bytes(bytes: u64) -> Carried {
        Carried::new(0, 0, 0, bytes)
    }

    #[test]
    fn an_sa_is_worn_before_it_is_spent_and_not_all_at_once() {
        let worn_from = |number| {
            let is_worn = |used: &u64| LIFE.wear(&packets(*used), spi(number)) == Wear::Worn;
            (0..1_000_000).step_by(1_000).find(is_worn).unwrap()
        };
        let worn: BTreeSet<u64> = (256..356).map(worn_from).collect();
        assert!(worn.len() > 50, "{worn:?}");
        assert!(worn.iter().all(|used| (800_000..=900_000).contains(used)), "{worn:?}");
        assert_eq!(LIFE.wear(&packets(1_000_000), spi(256)), Wear::Spent);
    }

    #[test]
    fn octets_count_as_well_and_the_last_packet_has_room() {
        assert_eq!(LIFE.wear(&bytes(1 << 29), spi(256)), Wear::Fresh);
        assert_eq!(LIFE.wear(&bytes(LIFE.bytes - 1_500), spi(256)), Wear::Worn);
        assert_eq!(LIFE.wear(&bytes(LIFE.bytes - 1_499), spi(256)), Wear::Spent);
        let jumbo = Carried::new(1_000, 2_000, 9_000_000, LIFE.bytes - 9_008_999);
        assert_eq!(LIFE.wear(&jumbo, spi(256)), Wear::Spent, "the next one may be as long");
    }

    #[test]
    fn without_a_lifetime_nothing_wears_but_numbers_of_32_bits() {
        let none = Volume { packets: 0, bytes: 0 };
        let much = Carried::new(0, 1 << 60, u64::MAX, 0);
        assert_eq!(none.wear(&much, spi(256)), Wear::Fresh);
        assert_eq!(none.grant(&much, 1 << 60, 7), 7);
        assert_eq!(numbers_worn(3 << 30, false), Wear::Worn);
        assert_eq!(numbers_worn(3 << 30, true), Wear::Fresh);
    }

    #[test]
    fn a_lifetime_bounds_the_outbound_reserve() {
        let reserve = |packets, bytes| Volume { packets, bytes }.reserve(1 << 20);
        assert_eq!(reserve(0, 0), 1 << 20);
        assert_eq!(reserve(1 << 32, 100 << 30), 1 << 20);
        assert_eq!(reserve(1_000_000, 0), 1_000);
        assert_eq!(reserve(0, 600_000_000), 10_000);
    }

    #[test]
    fn one_grant_follows_a_jump_and_admits_one_part_of_the_waiting_packets() {
        let life = Volume { packets: 0, bytes: 100_000_000 };
        let grant = |waiting| life.grant(&packets(0).with_ahead(50_000, waiting), 0, 65_536);
        assert_eq!(grant(10), 49_990 + 3_333);
        assert_eq!(grant(8_000), 42_000 + 3_333);
    }

    #[test]
    fn numbers_are_asked_for_in_parts_of_the_lifetime_and_none_beyond_it() {
        assert_eq!(
            LIFE.grant(&packets(0), 4_096, 1 << 20),
            35_791 - 4_096,
            "(1 << 30) / 20 / 1500"
        );
        assert_eq!(LIFE.grant(&packets(999_000), 999_400, 65_536), 600);
        assert_eq!(LIFE.grant(&packets(999_000), 2_000_000, 65_536), 0);
        assert_eq!(LIFE.grant(&bytes(LIFE.bytes - 15_000), 3, 65_536), 7);
        assert_eq!(LIFE.grant(&packets(0), 0, 1_024), 1_024);
        let outage = LIFE.grant(&packets(10_000), 500, 10_000);
        assert_eq!(outage, 10_000, "a peer that counted on gets there");
    }
}
