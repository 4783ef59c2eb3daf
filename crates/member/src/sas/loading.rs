//! Decides the order of the work that each SA needs after a takeover, while its traffic flows.
//!
//! Restoring 100,000 IKE SAs takes longer than a lease, so it is done in slices, between which
//! heartbeats are answered. The Child SAs are reviewed first. One that needs a renewal is reviewed at
//! its first packet, and its IKE SA is then restored ahead of the others.
//!
//! An IKE SA is restored at once if a message names it, or if its user is withdrawn. Logins are
//! dropped until all SAs are restored, and peers retransmit them. Any other withdrawal has to look at
//! every IKE SA, so it shortens the pauses between the slices.
//!
//! The slices begin when the workers have resumed all SAs, which they do after any backlog. Where the
//! controller shares a core with a worker, it would otherwise delay the first packets. A possible
//! replay ends that wait, because its tunnel is stopped until the rekey.

use crate::limits;
use crate::sas::slices::{Pause, Slices};
use holdfast_cluster::{IkeSpi, State, small};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::{BTreeSet, VecDeque};

/// The SAs that remain to be reviewed or restored after a takeover.
#[derive(Debug, Clone, Default)]
pub(crate) struct Loading {
    /// The number of SAs, until they are [listed](Self::list).
    unlisted: usize,
    /// The Child SAs to review.
    children: VecDeque<Spi>,
    /// The Child SAs that were loaded early after a failover and must be skipped in the `children`
    /// queue.
    loaded: BTreeSet<Spi>,
    /// The IKE SAs that are restored first.
    busy_ike_sas: VecDeque<IkeSpi>,
    /// All IKE SAs to load after a failover, including those in `busy_ike_sas`.
    ike_sas: VecDeque<IkeSpi>,
    /// The IKE SAs that were loaded early after a failover and must be skipped in the `ike_sas`
    /// queue.
    loaded_ike_sas: BTreeSet<IkeSpi>,
    /// The workers that are still resuming their SAs, for which the first slice waits.
    resuming: BTreeSet<u32>,
    /// Whether a withdrawal waits for the end of the loading.
    is_awaited: bool,
    slices: Slices,
}

/// The pause between batches of SAs that are loaded after a failover. It leaves two thirds of the
/// control thread's time for messages, and for the workers where they share its core.
const PAUSE: Pause = Pause { times: 2, least_ms: 0, most_ms: limits::LOAD_PAUSE_MS_MAX };

/// The same pause while a withdrawal waits, which leaves at most half of that time.
const URGENT_PAUSE: Pause = Pause { times: 1, least_ms: 0, most_ms: 1 };

impl Loading {
    /// Schedules all replicated SAs, of which there are `unlisted`, for an owner with these `workers`.
    pub(crate) fn new(now: Nanos, unlisted: usize, workers: u32) -> Self {
        let wait_ms = (unlisted / limits::LOAD_RECORDS_PER_WAIT_MS) as u64;
        let slices = Slices::starting_at(now.plus_ms(wait_ms.min(limits::LOAD_WAIT_MS_MAX)));

        Self { unlisted, resuming: (0..workers).collect(), slices, ..Self::default() }
    }

    /// Notes that a worker has resumed all of its SAs.
    pub(crate) fn on_resumed(&mut self, now: Nanos, worker: u32) {
        if self.resuming.remove(&worker) && self.resuming.is_empty() {
            self.slices = Slices::starting_at(now);
        }
    }

    /// Makes the first slice due, if it still waits for the workers.
    pub(crate) fn stop_waiting(&mut self, now: Nanos) {
        if !std::mem::take(&mut self.resuming).is_empty() {
            self.slices = Slices::starting_at(now);
        }
    }

    /// Speeds up the rest of the loading, because a withdrawal waits for it.
    pub(crate) fn note_waiting_withdrawal(&mut self, now: Nanos) {
        self.is_awaited = true;
        self.stop_waiting(now);
    }

    const fn pause(&self) -> Pause {
        if self.is_awaited { URGENT_PAUSE } else { PAUSE }
    }

    /// Fills the queues at their first use, so that the takeover does not wait for it. No SA is created
    /// until then, because IKE has none and takes no logins.
    pub(crate) fn list(&mut self, state: &State) {
        if std::mem::take(&mut self.unlisted) > 0 {
            self.children = state.children_with_spis_after(None).map(|(spi, _)| spi).collect();
            self.reload_ike_sas(state);
        }
    }

    /// Schedules all recorded IKE SAs for loading or reloading.
    pub(crate) fn reload_ike_sas(&mut self, state: &State) {
        self.ike_sas = state.ike_sas().map(|(spi, _)| spi).collect();
        self.loaded_ike_sas.clear();
    }

    /// Returns whether all SAs are loaded after a failover.
    pub(crate) fn is_done(&self) -> bool {
        self.unlisted == 0 && self.children.is_empty() && self.ike_sas.is_empty()
    }

    /// Marks a Child SA as loaded ahead of its turn after a failover. Returns whether it was still
    /// waiting to be loaded.
    pub(crate) fn take(&mut self, spi: Spi) -> bool {
        // `children` is in the order of the records, which are sorted by SPI.
        self.children.binary_search(&spi).is_ok() && self.loaded.insert(spi)
    }

    /// Marks an IKE SA as restored ahead of its turn. Returns whether it was still waiting.
    pub(crate) fn take_ike_sa(&mut self, ike: IkeSpi) -> bool {
        self.ike_sas.binary_search(&ike).is_ok() && self.loaded_ike_sas.insert(ike)
    }

    /// Moves an IKE SA to the front of the loading queue, because its peer has sent a packet.
    pub(crate) fn hurry(&mut self, ike: IkeSpi) {
        // An IKE SA that is already in use must not be set back to its record.
        if self.ike_sas.binary_search(&ike).is_ok() {
            self.busy_ike_sas.push_back(ike);
        }
    }

    /// Returns when the next batch of SAs is due to be loaded after a failover, if any SAs remain.
    pub(crate) fn due(&self) -> Option<Nanos> {
        (!self.is_done()).then_some(self.slices.due())
    }

    /// Times the last batch, and returns whether the next one is due.
    pub(crate) fn wants_slice(&mut self, now: Nanos) -> bool {
        self.slices.has_rested(now, self.pause()) && !self.is_done()
    }

    /// Returns whether to load the next batch of SAs after a failover now.
    pub(crate) fn begin_slice(&mut self, now: Nanos) -> bool {
        let begins = self.slices.begin(now, self.pause(), !self.is_done());
        if begins {
            self.resuming.clear();
        }
        begins
    }

    /// Returns the number of Child SAs and IKE SAs that remain to be loaded after a failover.
    pub(crate) fn left(&self) -> usize {
        let children = self.children.len().saturating_sub(self.loaded.len());
        let ike_sas = self.ike_sas.len().saturating_sub(self.loaded_ike_sas.len());
        children.saturating_add(ike_sas).max(self.unlisted)
    }

    /// Returns the Child SAs of the next batch to load after a failover. No SA is returned twice.
    pub(crate) fn next_children(&mut self) -> Vec<Spi> {
        let most = small(limits::LOAD_CHILDREN_PER_ROUND, limits::LOAD_CHILDREN_SMALL);
        let mut slice = Vec::with_capacity(most);

        while slice.len() < most
            && let Some(spi) = self.children.pop_front()
        {
            if !self.loaded.remove(&spi) {
                slice.push(spi);
            }
        }
        slice
    }

    /// Returns the next batch of IKE SAs to restore. No SA is returned twice.
    pub(crate) fn next_ike_sas(&mut self) -> Vec<IkeSpi> {
        let mut slice = Vec::new();
        while slice.len() < limits::LOAD_IKE_SAS_PER_ROUND
            && let Some(spi) = self.busy_ike_sas.pop_front()
        {
            if self.loaded_ike_sas.insert(spi) {
                slice.push(spi);
            }
        }
        while self.children.is_empty()
            && slice.len() < limits::LOAD_IKE_SAS_PER_ROUND
            && let Some(spi) = self.ike_sas.pop_front()
        {
            if !self.loaded_ike_sas.remove(&spi) {
                slice.push(spi);
            }
        }
        slice
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spi(value: u32) -> Spi {
        Spi::new(value).expect("an SPI")
    }

    #[test]
    fn failover_reviews_every_child_sa_once_and_in_batches() {
        let mut loading =
            Loading { children: (256..2_000).map(spi).collect(), ..Loading::default() };
        let first = loading.next_children();
        assert_eq!(first[..3], [256, 257, 258].map(spi));
        assert_eq!(loading.left(), 1_744 - limits::LOAD_CHILDREN_PER_ROUND);
        let mut all: Vec<Spi> = first;
        while !loading.is_done() {
            all.extend(loading.next_children());
        }
        all.sort();
        assert_eq!(all, (256..2_000).map(spi).collect::<Vec<_>>());
    }

    #[test]
    fn ike_sas_of_busy_child_sas_are_loaded_before_idle_sas() {
        let ike = |spis: std::ops::Range<u64>| spis.map(IkeSpi).collect::<VecDeque<_>>();
        let mut loading = Loading {
            children: (256..2_000).map(spi).collect(),
            ike_sas: ike(1..500),
            ..Loading::default()
        };
        [7, 7, 3, 900].into_iter().for_each(|spi| loading.hurry(IkeSpi(spi)));
        assert_eq!(loading.next_ike_sas(), [IkeSpi(7), IkeSpi(3)]);
        assert_eq!(loading.next_ike_sas(), []);
        let mut rest = Vec::new();
        while !loading.is_done() {
            loading.next_children();
            rest.extend(loading.next_ike_sas());
            rest.last().into_iter().for_each(|restored| loading.hurry(*restored));
        }
        assert_eq!((rest.len(), loading.left()), (497, 0));
    }

    #[test]
    fn failover_loading_queue_loads_an_sa_with_a_waiting_packet_immediately_and_only_once() {
        let children = (256..2_000).map(spi).collect();
        let mut loading = Loading { children, ..Loading::default() };
        assert!(!loading.take(spi(2_000)), "the SA does not exist");
        assert!(loading.take(spi(300)) && loading.take(spi(1_999)));
        assert!(!loading.take(spi(300)), "the SA is already being loaded");
        let mut all = Vec::new();
        while !loading.is_done() {
            all.extend(loading.next_children());
        }
        assert_eq!(all.len(), 1_742);
        assert!(!all.contains(&spi(300)) && !all.contains(&spi(1_999)));
        assert!(!loading.take(spi(700)), "loaded already");
    }

    #[test]
    fn ike_sa_that_a_message_names_is_restored_once() {
        let mut loading = Loading { ike_sas: (1..500).map(IkeSpi).collect(), ..Loading::default() };
        assert!(!loading.take_ike_sa(IkeSpi(500)), "the SA does not exist");
        assert!(loading.take_ike_sa(IkeSpi(300)));
        assert!(!loading.take_ike_sa(IkeSpi(300)), "the SA is in use");

        let mut rest = Vec::new();
        while !loading.is_done() {
            rest.extend(loading.next_ike_sas());
        }
        assert_eq!((rest.len(), rest.contains(&IkeSpi(300))), (498, false));
        assert!(!loading.take_ike_sa(IkeSpi(7)), "the SA is in use");
    }

    #[test]
    fn loading_begins_when_the_last_worker_has_resumed_its_sas() {
        let start = Nanos::from_secs(10);
        let mut loading = Loading::new(start, 20_000, 2);

        loading.on_resumed(start.plus_ms(3), 1);
        loading.on_resumed(start.plus_ms(4), 1);
        assert!(!loading.begin_slice(start.plus_ms(4)));

        loading.on_resumed(start.plus_ms(5), 0);
        assert!(loading.begin_slice(start.plus_ms(5)));
    }

    #[test]
    fn loading_waits_only_briefly_for_a_worker_that_stays_busy() {
        let start = Nanos::from_secs(10);
        for (records, wait_ms) in [(2, 0), (20_000, 78), (200_000, limits::LOAD_WAIT_MS_MAX)] {
            let mut loading = Loading::new(start, records, 2);
            loading.on_resumed(start, 0);

            let due = start.plus_ms(wait_ms);
            assert_eq!(loading.due(), Some(due));
            assert!(loading.begin_slice(due));

            // The late worker must not cancel the pause after a slice.
            let later = due.plus_ms(1);
            loading.on_resumed(later, 1);
            assert!(!loading.begin_slice(later));
        }
    }

    #[test]
    fn loading_sas_after_failover_takes_a_third_of_the_control_threads_time() {
        let children = (256..100_000).map(spi).collect();
        let mut loading = Loading { children, ..Loading::default() };
        let (mut now, mut slices_us, mut messages_us) = (Nanos::from_secs(10), 0, 0);
        let start = now;
        while !loading.is_done() {
            // Messages arrive continuously, and each one checks whether a slice is due.
            let (spent_us, sum_us) = if loading.begin_slice(now) {
                loading.next_children();
                (1_000, &mut slices_us)
            } else {
                (100, &mut messages_us)
            };
            *sum_us += spent_us;
            now = now.plus_us(spent_us);
        }
        assert!(
            messages_us + 2_000 >= 2 * slices_us,
            "{slices_us} us of {}",
            now.since(start) / 1_000
        );
        assert!(
            messages_us <= 2 * slices_us + slices_us / 10,
            "loading gets about a third of the time"
        );
    }

    #[test]
    fn pause_in_loading_sas_is_capped_after_the_control_thread_was_descheduled() {
        let children = (256..10_000).map(spi).collect();
        let mut loading = Loading { children, ..Loading::default() };
        let start = Nanos::from_secs(10);
        assert!(loading.begin_slice(start));
        loading.next_children();
        assert_eq!(loading.due(), Some(start), "the next call measures the slice");
        let late = start.plus_secs(1);
        assert!(!loading.begin_slice(late));
        let due = late.plus_ms(limits::LOAD_PAUSE_MS_MAX);
        assert_eq!(loading.due(), Some(due));
        assert!(loading.begin_slice(due));
    }
}
