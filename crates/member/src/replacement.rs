//! The notices that the configuration or the replicated state was replaced as a whole.

use crate::config::ServiceConfig;
use crate::context::Context;
use crate::succession::config_digests::PeerDigests;
use holdfast_packet::Nanos;
use holdfast_pki::CaStore;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// The facts about a new configuration that the [`Context`] does not have.
pub(crate) struct NewConfig<'a> {
    pub(crate) revision: u64,
    pub(crate) digests: &'a PeerDigests,
    pub(crate) cas: &'a Arc<CaStore>,
    pub(crate) previous_services: &'a [ServiceConfig],
}

/// A component that keeps something that it derives from the configuration or the replicated state.
/// The context already has the new value when the component is notified.
pub(crate) trait Subscriber {
    /// Handles a new revision of the configuration.
    fn on_config_replaced(&mut self, _cx: &mut Context, _now: Nanos, _new: &NewConfig<'_>) {}

    /// Handles a state that came from a snapshot, without the effects of its log entries.
    fn on_state_replaced(&mut self, _cx: &mut Context, _now: Nanos) {}
}

/// The most keys that one batch of a [`Relisting`] returns. Listing costs little beside the work that
/// a walk then does for each key.
const LISTED_PER_BATCH: usize = 1_024;

/// The position in listing a component's own keys, and then those of a new state.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) enum Relisting<K> {
    OwnAfter(Option<K>),
    RecordedAfter(Option<K>),
    #[default]
    Done,
}

impl<K: Copy + Ord> Relisting<K> {
    pub(crate) const START: Self = Self::OwnAfter(None);

    pub(crate) const fn is_done(&self) -> bool {
        matches!(self, Self::Done)
    }

    /// Returns the next keys of `own`, and the next keys of the state.
    pub(crate) fn next_batch<V, I: Iterator<Item = K>>(
        &mut self,
        own: &BTreeMap<K, V>,
        recorded_after: impl FnOnce(Option<K>) -> I,
    ) -> [Vec<K>; 2] {
        let (mut old, mut new) = (Vec::new(), Vec::new());
        if let Self::OwnAfter(last) = *self {
            let rest =
                own.range((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
            old.extend(rest.map(|(key, _)| *key).take(LISTED_PER_BATCH));
            let is_full = old.len() == LISTED_PER_BATCH;
            *self = if is_full {
                Self::OwnAfter(old.last().copied())
            } else {
                Self::RecordedAfter(None)
            };
        }
        if let Self::RecordedAfter(last) = *self {
            new.extend(recorded_after(last).take(LISTED_PER_BATCH - old.len()));
            let is_full = old.len() + new.len() == LISTED_PER_BATCH;
            *self = if is_full { Self::RecordedAfter(new.last().copied()) } else { Self::Done };
        }
        [old, new]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relisting_returns_the_own_keys_and_then_the_recorded_ones_in_bounded_batches() {
        for (own, recorded) in
            [(0, 0), (3, 5_000), (LISTED_PER_BATCH, LISTED_PER_BATCH), (5_000, 0)]
        {
            let map: BTreeMap<_, _> = (0..own).map(|key| (key, key)).collect();
            let (mut listing, mut all) = (Relisting::START, Vec::new());
            while !listing.is_done() {
                let batch =
                    listing.next_batch(&map, |last| last.map_or(0, |it| it + 1)..recorded).concat();
                assert!(batch.len() <= LISTED_PER_BATCH);
                all.extend(batch);
            }
            assert!(all.into_iter().eq((0..own).chain(0..recorded)), "{own} {recorded}");
        }
    }
}
