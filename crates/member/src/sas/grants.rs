//! Asking for sequence numbers in time and in batches.
//!
//! ```text
//!   RangeLow, HorizonLow ---> wanted ---> one Command::Grant per few ms ---> applied ---> worker
//!                              ^                      |
//!                              '---- asked again if nothing came back
//! ```
//!
//! # How far the horizon lies ahead
//!
//! With the rate `r` the worker has measured, a grant moves the horizon to `r * T` numbers above the
//! highest number that authenticated or above the horizon so far, whichever is higher, but by 64 at
//! least and 65536 at most. `T` is the promise: the time for which a follower that heard the leader
//! elects no other, 25 ms in the `default` profile, and so the shortest outage there is. It is asked for
//! when half of the way is gone. A new SA, and each one at a takeover, has 128.
//!
//! So a steady peer above 2560 packets a second counts over what became ambiguous (at most twice `r * T`)
//! in about the time of the outage and its end. A slower one would take 64 to 128 packets for it, which
//! at 10 a second is up to 13 seconds: that is why an SA whose horizon moved in the last 13 seconds is
//! renewed at once after a takeover, and any other when its peer is heard (see `renewals`).
//!
//! # While packets wait
//!
//! An SA normally has one request in the log. A flow that starts from idle outruns its first request, which was sized
//! from a few packets. While packets wait at the worker, a further request therefore follows as soon as the horizon in
//! the log is less than `r * T / 2` ahead of them. It moves the horizon to `r * T` ahead and no further, so the
//! ambiguous zone does not grow.

use crate::limits;
use holdfast_cluster::{
    Direction, GrantItem, Mutation, limits::GRANTS_MAX, mutated, numbers, small,
};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Fewest outbound numbers asked for.
const OUTBOUND_PACKETS_MIN: u64 = 1 << 10;

/// Fewest numbers a horizon moves by.
const HORIZON_PACKETS_MIN: u64 = 64;

/// The same two where simulated clusters run on small numbers, and most outbound numbers there.
const SMALL_PACKETS_MIN: u64 = 8;
const SMALL_PACKETS_MAX: u64 = 16;

/// Outbound numbers to ask for: a second of traffic, so that even many SAs make few entries.
pub(crate) fn outbound_packets(rate_pps: u64, esn: bool) -> u32 {
    let most = if esn {
        numbers::OUTBOUND_GRANT_PACKETS_MAX_ESN
    } else {
        numbers::OUTBOUND_GRANT_PACKETS_MAX
    };
    let least = small(OUTBOUND_PACKETS_MIN, SMALL_PACKETS_MIN);
    narrow(rate_pps.clamp(least, small(most, SMALL_PACKETS_MAX)))
}

/// Numbers to move a horizon by: some time's traffic ahead of the highest number that
/// authenticated, for what lies between is ambiguous after a takeover.
///
/// When that time is at most the shortest outage of a takeover, a steady peer has counted beyond the
/// ambiguous zone before its next packet meets the new owner, and notices nothing.
pub(crate) fn horizon_packets(rate_pps: u64, ahead_ms: u64, right_edge: u64, horizon: u64) -> u32 {
    let ahead = rate_pps.saturating_mul(ahead_ms) / 1_000;
    let least = small(HORIZON_PACKETS_MIN, SMALL_PACKETS_MIN);
    let ahead = ahead.clamp(least, numbers::HORIZON_GRANT_PACKETS_MAX);
    let wanted = right_edge.max(horizon).saturating_add(ahead).saturating_sub(horizon);
    narrow(wanted)
}

/// Returns how many numbers to add to a horizon that is `planned` but not committed, while packets wait for it.
pub(crate) fn top_up_packets(rate_pps: u64, ahead_ms: u64, right_edge: u64, planned: u64) -> u32 {
    let ahead = u64::from(horizon_packets(rate_pps, ahead_ms, 0, 0));
    let missing = right_edge.saturating_add(ahead).saturating_sub(planned);
    if missing > ahead / 2 { narrow(missing) } else { 0 }
}

/// Returns whether the numbers that an SA has `left` would run out during the pause between two batches and a commit.
pub(crate) fn is_urgent(rate_pps: u64, left: u64) -> bool {
    left <= rate_pps.saturating_mul(limits::GRANT_URGENT_MS) / 1_000
}

fn narrow(packets: u64) -> u32 {
    u32::try_from(packets).unwrap_or(u32::MAX)
}

/// How fast a peer counts. What was so for a single time is not believed: numbers may have piled up.
#[derive(Debug, Clone, Copy)]
struct Pace {
    since: Nanos,
    /// The highest number then.
    from: u64,
    /// In the last two times, and in the slower one of these.
    last_pps: u64,
    rate_pps: u64,
}

impl Pace {
    fn note(&mut self, now: Nanos, right_edge: u64) {
        let elapsed_ms = now.ms_since(self.since);
        if elapsed_ms >= limits::PACE_MS {
            let packets = right_edge.saturating_sub(self.from);
            let last_pps = packets.saturating_mul(1_000) / elapsed_ms;
            let rate_pps = last_pps.min(self.last_pps);
            *self = Self { since: now, from: right_edge, last_pps, rate_pps };
        }
    }
}

/// A request that waits for the next batch.
#[derive(Debug, Clone, Copy)]
struct Wanted {
    item: GrantItem,
    /// The horizon that the request leads to, if a worker asked for one.
    horizon: Option<u64>,
}

/// The latest request of an SA that is in the log.
#[derive(Debug, Clone, Copy)]
struct Asked {
    at: Nanos,
    /// See [`Wanted::horizon`].
    horizon: Option<u64>,
}

/// What is wanted and what was asked for.
#[derive(Debug, Clone, Default)]
pub(crate) struct Grants {
    wanted: BTreeMap<(Spi, Direction), Wanted>,
    asked: BTreeMap<(Spi, Direction), Asked>,
    /// Outbound numbers yet to be given up.
    giving_up: BTreeMap<Spi, u64>,
    /// How fast the peers of busy SAs count.
    paces: BTreeMap<Spi, Pace>,
    flush_at: Nanos,
    /// The earliest time for a batch with an urgent request.
    urgent_at: Nanos,
}

impl Grants {
    /// An SA is to have so many numbers more, whatever it has carried.
    pub(crate) fn want(&mut self, now: Nanos, spi: Spi, direction: Direction, packets: u32) {
        self.want_item(now, GrantItem { spi, direction, packets, bytes: 0 });
    }

    /// An SA runs low. Asked for once at a time.
    pub(crate) fn want_item(&mut self, now: Nanos, item: GrantItem) {
        if self.pending(now, item.spi, item.direction).is_none() {
            self.insert(Wanted { item, horizon: None });
        }
    }

    /// Requests a `horizon` by adding `item` to the [planned](Self::planned_horizon) or else the committed horizon.
    pub(crate) fn want_horizon(&mut self, now: Nanos, item: GrantItem, horizon: u64) {
        let pending = self.pending(now, item.spi, item.direction);
        if pending.is_none_or(|asked| asked.horizon.is_some()) {
            self.insert(Wanted { item, horizon: Some(horizon) });
        }
    }

    fn insert(&mut self, wanted: Wanted) {
        if !mutated(Mutation::GrantsForgotten) {
            self.wanted.insert((wanted.item.spi, wanted.item.direction), wanted);
        }
    }

    fn pending(&self, now: Nanos, spi: Spi, direction: Direction) -> Option<&Asked> {
        let asked = self.asked.get(&(spi, direction));
        asked.filter(|asked| now.ms_since(asked.at) < limits::GRANT_RETRY_MS)
    }

    /// Returns the horizon that an SA will have once its requests in the log are committed.
    pub(crate) fn planned_horizon(&self, now: Nanos, spi: Spi) -> Option<u64> {
        self.pending(now, spi, Direction::Inbound)?.horizon
    }

    /// Lets the next batch leave without the usual pause.
    pub(crate) fn hurry(&mut self) {
        if !self.wanted.is_empty() {
            self.flush_at = self.flush_at.min(self.urgent_at);
        }
    }

    /// The peer of a busy SA has come to this number.
    pub(crate) fn note_pace(&mut self, now: Nanos, spi: Spi, right_edge: u64) {
        let begun = Pace { since: now, from: right_edge, last_pps: 0, rate_pps: 0 };
        self.paces.entry(spi).or_insert(begun).note(now, right_edge);
    }

    /// What SAs receive in `ms`, where that is more than a successor has at once anyway: how far their
    /// horizons should be ahead when the ownership is handed over. At most [`GRANTS_MAX`].
    pub(crate) fn ahead(&self, ms: u64) -> impl Iterator<Item = (Spi, u64)> {
        let least = small(numbers::INITIAL_HORIZON_PACKETS, SMALL_PACKETS_MIN);
        let ahead = self
            .paces
            .iter()
            .map(move |(spi, pace)| (*spi, pace.rate_pps.saturating_mul(ms) / 1_000));
        ahead.filter(move |(_, packets)| *packets > least).take(GRANTS_MAX)
    }

    /// So many outbound numbers are to be given up, in addition to those at the worker.
    pub(crate) fn count_on(&mut self, now: Nanos, spi: Spi, packets: u64) {
        let left = self.giving_up.entry(spi).or_insert(0);
        *left = left.saturating_add(packets);
        let wanted = narrow(*left);
        self.want(now, spi, Direction::Outbound, wanted.max(1));
    }

    /// Numbers were granted: whether they are to be given up. The worker gives up what it has when it
    /// gets numbers behind a gap.
    pub(crate) fn gives_up(&mut self, now: Nanos, spi: Spi, packets: u64) -> bool {
        let Some(left) = self.giving_up.remove(&spi) else { return false };
        let left = left.saturating_sub(packets);
        if left > 0 {
            self.giving_up.insert(spi, left);
        }
        let next = left.max(OUTBOUND_PACKETS_MIN);
        self.want(now, spi, Direction::Outbound, narrow(next));
        true
    }

    /// What is wanted, asked for or to be given up.
    #[cfg(test)]
    pub(crate) fn outstanding(&self) -> usize {
        self.wanted.len() + self.asked.len() + self.giving_up.len()
    }

    /// When the next batch leaves.
    pub(crate) fn due(&self) -> Option<Nanos> {
        (!self.wanted.is_empty()).then_some(self.flush_at)
    }

    /// The batch to propose now; empty when there is none.
    pub(crate) fn batch(&mut self, now: Nanos) -> Vec<GrantItem> {
        if self.wanted.is_empty() || now < self.flush_at {
            return Vec::new();
        }
        self.wanted.values().take(GRANTS_MAX).map(|wanted| wanted.item).collect()
    }

    /// The batch was proposed.
    pub(crate) fn proposed(&mut self, now: Nanos, batch: &[GrantItem]) {
        for item in batch {
            let key = (item.spi, item.direction);
            let horizon = self.wanted.remove(&key).and_then(|wanted| wanted.horizon);
            self.asked.insert(key, Asked { at: now, horizon });
        }
        self.urgent_at = now.plus_us(limits::GRANT_URGENT_PAUSE_US);
        self.flush_at = now.plus_ms(limits::GRANT_BATCH_MS);
    }

    /// The batch could not be proposed: later.
    pub(crate) fn postpone(&mut self, now: Nanos) {
        self.flush_at = now.plus_ms(limits::PROPOSE_RETRY_MS);
        self.urgent_at = self.flush_at;
    }

    /// Notes a committed horizon. It answers the SA's requests unless a higher one is still in the log.
    pub(crate) fn horizon_moved(&mut self, spi: Spi, horizon: u64) {
        if let Entry::Occupied(asked) = self.asked.entry((spi, Direction::Inbound))
            && asked.get().horizon.is_none_or(|planned| planned <= horizon)
        {
            asked.remove();
        }
    }

    /// The answer to what was asked for, whatever it was.
    pub(crate) fn answered(&mut self, spi: Spi, direction: Direction) {
        self.asked.remove(&(spi, direction));
    }

    /// The SA is gone.
    pub(crate) fn forget(&mut self, spi: Spi) {
        self.giving_up.remove(&spi);
        self.paces.remove(&spi);
        for direction in [Direction::Inbound, Direction::Outbound] {
            self.wanted.remove(&(spi, direction));
            self.asked.remove(&(spi, direction));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spi(value: u32) -> Spi {
        Spi::new(value).unwrap()
    }

    #[test]
    fn sizes_follow_the_rate_within_bounds() {
        assert_eq!(outbound_packets(10, false), 1_024);
        assert_eq!(outbound_packets(20_000, false), 20_000);
        assert_eq!(outbound_packets(10_000_000, false), 65_536);
        assert_eq!(outbound_packets(10_000_000, true), 1 << 20);
        assert_eq!(horizon_packets(10, 25, 100, 128), 64);
        assert_eq!(horizon_packets(20_000, 25, 100, 128), 500);
        assert_eq!(horizon_packets(20_000, 25, 5_128, 128), 5_500, "it went on in an outage");
    }

    #[test]
    fn how_far_ahead_follows_the_pace_and_no_burst() {
        let mut grants = Grants::default();
        for ms in (0..1_000).step_by(10) {
            grants.note_pace(Nanos::from_ms(ms), spi(256), 2 * ms);
            grants.note_pace(Nanos::from_ms(ms), spi(257), 0);
        }
        // Numbers that had piled up.
        grants.note_pace(Nanos::from_ms(1_001), spi(256), 30_000);
        assert_eq!(grants.ahead(500).collect::<Vec<_>>(), [(spi(256), 1_000)]);
        assert_eq!(grants.ahead(10).count(), 0, "a successor has as many anyway");
    }

    #[test]
    fn low_sas_share_a_batch_and_ask_once() {
        let mut grants = Grants::default();
        let now = Nanos::from_ms(10);
        grants.want(now, spi(256), Direction::Outbound, 1_024);
        grants.want(now, spi(256), Direction::Inbound, 64);
        grants.want(now, spi(257), Direction::Outbound, 1_024);
        let batch = grants.batch(now);
        assert_eq!(batch.len(), 3);
        grants.proposed(now, &batch);
        grants.want(now, spi(256), Direction::Outbound, 1_024);
        assert_eq!(grants.due(), None);

        grants.answered(spi(256), Direction::Outbound);
        grants.want(now, spi(256), Direction::Outbound, 1_024);
        assert_eq!(grants.due(), Some(Nanos::from_ms(12)), "the next batch waits for company");
        assert!(grants.batch(now).is_empty());
    }

    #[test]
    fn numbers_a_peer_does_not_want_are_granted_and_given_up() {
        let mut grants = Grants::default();
        let asks = |grants: &mut Grants, ms| {
            let now = Nanos::from_ms(ms);
            let batch = grants.batch(now);
            grants.proposed(now, &batch);
            grants.answered(spi(256), Direction::Outbound);
            batch.iter().map(|item| item.packets).sum::<u32>()
        };
        grants.count_on(Nanos::ZERO, spi(256), 100_000);
        assert_eq!(asks(&mut grants, 10), 100_000, "cut to one grant's bound when applied");
        assert!(grants.gives_up(Nanos::from_ms(10), spi(256), 65_536));
        assert_eq!(asks(&mut grants, 20), 34_464);
        assert!(grants.gives_up(Nanos::from_ms(20), spi(256), 34_464));
        assert_eq!(asks(&mut grants, 30), 1_024, "numbers behind the gap, to send with");
        assert!(!grants.gives_up(Nanos::from_ms(30), spi(256), 1_024));
    }

    #[test]
    fn an_urgent_request_skips_the_batching_pause_but_not_a_busy_log() {
        let mut grants = Grants::default();
        let now = Nanos::from_ms(10);
        grants.proposed(now, &[]);
        grants.want(now, spi(256), Direction::Inbound, 64);
        grants.hurry();
        assert_eq!(grants.due(), Some(now.plus_us(limits::GRANT_URGENT_PAUSE_US)));
        grants.postpone(now);
        grants.hurry();
        assert_eq!(grants.due(), Some(now.plus_ms(limits::PROPOSE_RETRY_MS)));
    }

    #[test]
    fn a_planned_horizon_is_topped_up_to_one_step_ahead_and_no_further() {
        assert_eq!(top_up_packets(20_000, 25, 1_000, 1_250), 0);
        assert_eq!(top_up_packets(20_000, 25, 1_000, 1_200), 300);
        assert_eq!(top_up_packets(20_000, 25, 1_000, 400), 1_100);
    }

    #[test]
    fn a_lost_request_is_made_again() {
        let mut grants = Grants::default();
        grants.want(Nanos::ZERO, spi(256), Direction::Outbound, 1_024);
        let batch = grants.batch(Nanos::ZERO);
        grants.proposed(Nanos::ZERO, &batch);
        let later = Nanos::from_ms(limits::GRANT_RETRY_MS);
        grants.want(later, spi(256), Direction::Outbound, 1_024);
        assert_eq!(grants.batch(later).len(), 1);
    }
}
