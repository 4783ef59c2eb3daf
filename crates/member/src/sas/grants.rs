//! Requests sequence numbers in time and in batches. [`super::steps`] decides how many.
//!
//! ```text
//!   RangeLow, Received -----> wanted ---> one Command::Grant per batch ----> applied ---> worker
//!                              ^                      |
//!                              '---- asked again if nothing came back
//! ```

use crate::limits;
use crate::rate::Rate;
use crate::sas::steps::{OUTBOUND_PACKETS_MIN, saturating_u32};
use holdfast_cluster::{Direction, GrantItem, Mutation, limits::GRANTS_MAX, mutated, small};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

/// The requests for ESP sequence numbers (grants) that are queued or proposed to the Raft log.
#[derive(Debug, Clone, Default)]
pub(crate) struct Grants {
    wanted: BTreeMap<(Spi, Direction), GrantItem>,
    /// The time at which each uncommitted request was proposed.
    asked: BTreeMap<(Spi, Direction), Nanos>,
    /// The number of outbound ESP sequence numbers that each SA still has to skip at its peer's
    /// request.
    skipping: BTreeMap<Spi, u64>,
    demand: Rate,
    flush_at: Nanos,
    /// The earliest time for proposing a batch with an urgent request for sequence numbers.
    urgent_at: Nanos,
    /// The time at which the next batch would be proposed if requests were rare.
    usual_at: Nanos,
}

impl Grants {
    /// Asks the cluster for `packets` more ESP sequence numbers for an SA, regardless of its volume
    /// lifetime.
    pub(crate) fn want(&mut self, now: Nanos, spi: Spi, direction: Direction, packets: u32) {
        self.want_item(now, GrantItem { spi, direction, packets, bytes: 0 });
    }

    /// Queues an SA's request for more ESP sequence numbers, unless the SA already has one pending
    /// in the Raft log for that direction.
    pub(crate) fn want_item(&mut self, now: Nanos, item: GrantItem) {
        let key = (item.spi, item.direction);
        let is_pending =
            self.asked.get(&key).is_some_and(|at| now.ms_since(*at) < limits::GRANT_RETRY_MS);
        if !is_pending && !mutated(Mutation::GrantsForgotten) {
            self.wanted.insert(key, item);
        }
    }

    /// Lets the next batch of requests for ESP sequence numbers be proposed to the Raft log without
    /// the usual pause between batches.
    pub(crate) fn hurry(&mut self) {
        if !self.wanted.is_empty() {
            self.flush_at = self.flush_at.min(self.urgent_at);
        }
    }

    /// Lets the next batch be proposed after the usual pause, however frequent the requests are.
    pub(crate) fn shorten_batch(&mut self) {
        if !self.wanted.is_empty() {
            self.flush_at = self.flush_at.min(self.usual_at);
        }
    }

    /// Schedules `packets` outbound sequence numbers to be skipped, in addition to those that the
    /// worker has.
    pub(crate) fn skip_outbound(&mut self, now: Nanos, spi: Spi, packets: u64) {
        let left = self.skipping.entry(spi).or_insert(0);
        *left = left.saturating_add(packets);
        let wanted = saturating_u32(*left);
        self.want(now, spi, Direction::Outbound, wanted.max(1));
    }

    /// Returns whether newly reserved outbound sequence numbers must be skipped at the peer's
    /// request, and if so requests the next ones. A worker discards its remaining numbers when it
    /// gets a range after a gap, so the last request also replaces the SA's `reserve` of spare
    /// numbers.
    pub(crate) fn must_skip(
        &mut self,
        now: Nanos,
        spi: Spi,
        packets: u64,
        reserve: impl FnOnce() -> u32,
    ) -> bool {
        let Some(left) = self.skipping.remove(&spi) else { return false };
        let left = left.saturating_sub(packets);
        if left > 0 {
            self.skipping.insert(spi, left);
        }
        let next = left.max(OUTBOUND_PACKETS_MIN) + if left == 0 { reserve().into() } else { 0 };
        self.want(now, spi, Direction::Outbound, saturating_u32(next));
        true
    }

    /// Returns the number of requests for ESP sequence numbers that are queued or proposed, and of
    /// pending sequence number skips.
    #[cfg(test)]
    pub(crate) fn outstanding(&self) -> usize {
        self.wanted.len() + self.asked.len() + self.skipping.len()
    }

    /// Returns when the next batch of sequence number requests is due to be proposed.
    pub(crate) fn due(&self) -> Option<Nanos> {
        (!self.wanted.is_empty()).then_some(self.flush_at)
    }

    /// Returns the SAs' requests for more ESP sequence numbers to propose to the Raft log now,
    /// which may be none.
    pub(crate) fn batch(&mut self, now: Nanos) -> Vec<GrantItem> {
        if self.wanted.is_empty() || now < self.flush_at {
            return Vec::new();
        }
        self.wanted.values().take(GRANTS_MAX).copied().collect()
    }

    /// Notes that a batch of sequence number requests was proposed to the Raft log.
    pub(crate) fn proposed(&mut self, now: Nanos, batch: &[GrantItem]) {
        for item in batch {
            let key = (item.spi, item.direction);
            self.wanted.remove(&key);
            self.asked.insert(key, now);
        }
        self.demand.add(now, batch.len() as u64);
        self.urgent_at = now.plus_us(limits::GRANT_URGENT_PAUSE_US);
        self.usual_at = now.plus_ms(limits::GRANT_BATCH_MS);
        self.flush_at = now.plus_ms(batch_ms(self.demand.per_s(now)));
    }

    /// Delays the next batch of requests for ESP sequence numbers after a Raft proposal failed.
    pub(crate) fn postpone(&mut self, now: Nanos) {
        self.flush_at = now.plus_ms(limits::PROPOSE_RETRY_MS);
        (self.urgent_at, self.usual_at) = (self.flush_at, self.flush_at);
    }

    /// Notes that an SA's request for more ESP sequence numbers was granted or refused by the
    /// cluster.
    pub(crate) fn answered(&mut self, spi: Spi, direction: Direction) {
        self.asked.remove(&(spi, direction));
    }

    /// Forgets the pending requests for ESP sequence numbers of a deleted SA.
    pub(crate) fn forget(&mut self, spi: Spi) {
        self.skipping.remove(&spi);
        for direction in [Direction::Inbound, Direction::Outbound] {
            self.wanted.remove(&(spi, direction));
            self.asked.remove(&(spi, direction));
        }
    }
}

/// Returns the pause between two batches at a rate of `per_s` requests.
fn batch_ms(per_s: u64) -> u64 {
    if per_s < small(limits::GRANTS_PER_S_BUSY, limits::GRANTS_PER_S_BUSY_SMALL) {
        return limits::GRANT_BATCH_MS;
    }

    let filling_ms = limits::GRANTS_PER_BUSY_BATCH * 1_000 / per_s;
    filling_ms.clamp(limits::GRANT_BATCH_MS, limits::GRANT_BUSY_BATCH_MS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sas::steps::{Step, Urgency};

    fn spi(value: u32) -> Spi {
        Spi::new(value).unwrap()
    }

    #[test]
    fn sequence_number_requests_are_batched_and_not_duplicated() {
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
        assert_eq!(
            grants.due(),
            Some(Nanos::from_ms(12)),
            "the next batch waits for more requests"
        );
        assert!(grants.batch(now).is_empty());
    }

    #[test]
    fn outbound_sequence_numbers_are_skipped_at_the_peers_request_across_several_reservations() {
        let mut grants = Grants::default();
        let asks = |grants: &mut Grants, ms| {
            let now = Nanos::from_ms(ms);
            let batch = grants.batch(now);
            grants.proposed(now, &batch);
            grants.answered(spi(256), Direction::Outbound);
            batch.iter().map(|item| item.packets).sum::<u32>()
        };
        grants.skip_outbound(Nanos::ZERO, spi(256), 100_000);
        assert_eq!(asks(&mut grants, 10), 100_000, "the limit per grant is applied later");
        assert!(grants.must_skip(Nanos::from_ms(10), spi(256), 65_536, || 5_000));
        assert_eq!(asks(&mut grants, 20), 34_464);
        assert!(grants.must_skip(Nanos::from_ms(20), spi(256), 34_464, || 5_000));
        assert_eq!(asks(&mut grants, 30), 6_024, "the SA needs numbers after the gap");
        assert!(!grants.must_skip(Nanos::from_ms(30), spi(256), 6_024, || 5_000));
    }

    #[test]
    fn urgent_sequence_number_request_skips_batching_but_waits_for_a_busy_raft_log() {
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

    /// Returns the state after a second of `per_s` requests, and the entries in its second half.
    fn after_a_second_of(per_s: u32) -> (Grants, usize) {
        let (mut grants, mut entries) = (Grants::default(), 0);
        for number in 0..per_s {
            let now = Nanos(u64::from(number) * 1_000_000_000 / u64::from(per_s));
            grants.want(now, spi(256 + number), Direction::Outbound, 1_024);

            let batch = grants.batch(now);
            if !batch.is_empty() {
                grants.proposed(now, &batch);
                entries += usize::from(now.ms() >= 500);
            }
        }
        (grants, entries)
    }

    #[test]
    fn frequent_sequence_number_requests_share_fewer_log_entries() {
        let entries = [50, 1_000, 20_000, 200_000].map(|per_s| after_a_second_of(per_s).1);
        assert_eq!(entries, [25, 50, 50, 250]);
    }

    #[test]
    fn request_of_an_sa_with_few_numbers_left_does_not_wait_for_a_long_batch() {
        let step = Step { rate_pps: 100_000, reserve: 0 };
        let urgencies = [500, 1_500, 50_000].map(|left| step.urgency(left));
        assert_eq!(urgencies, [Urgency::Now, Urgency::Soon, Urgency::Later]);

        let (mut grants, _) = after_a_second_of(20_000);
        let now = Nanos::from_secs(1);
        grants.proposed(now, &[]);
        assert_eq!(grants.due(), Some(now.plus_ms(limits::GRANT_BUSY_BATCH_MS)));

        grants.shorten_batch();
        assert_eq!(grants.due(), Some(now.plus_ms(limits::GRANT_BATCH_MS)));
    }

    #[test]
    fn lost_sequence_number_request_is_retried() {
        let mut grants = Grants::default();
        grants.want(Nanos::ZERO, spi(256), Direction::Outbound, 1_024);
        let batch = grants.batch(Nanos::ZERO);
        grants.proposed(Nanos::ZERO, &batch);
        let later = Nanos::from_ms(limits::GRANT_RETRY_MS);
        grants.want(later, spi(256), Direction::Outbound, 1_024);
        assert_eq!(grants.batch(later).len(), 1);
    }
}
