//! Tracks when each SA last had traffic, as far as the log shows. Every member does this, so a new
//! owner knows which SAs are active.

use crate::limits;
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

/// The times at which this member saw each SA's horizon (its limit for inbound sequence numbers)
/// move, which shows that the SA had traffic.
///
/// They are not replicated, because each member has its own clock. A member that has just started
/// has none, which costs a paused flow one more round trip.
#[derive(Debug, Clone, Default)]
pub(crate) struct Activity {
    moved: BTreeMap<Spi, Nanos>,
}

impl Activity {
    /// Notes that an SA was created or had enough traffic to raise its inbound sequence number
    /// limit.
    pub(crate) fn note(&mut self, now: Nanos, spi: Spi) {
        self.moved.insert(spi, now);
    }

    /// Forgets when a deleted SA was last active.
    pub(crate) fn forget(&mut self, spi: Spi) {
        self.moved.remove(&spi);
    }

    /// Returns the SAs that had traffic within [`limits::ACTIVE_MS`], most recent first. Busier SAs
    /// raise their inbound sequence number limits more often, so they tend to come first.
    pub(crate) fn active(&self, now: Nanos) -> impl Iterator<Item = Spi> + use<> {
        let lately = |at: &Nanos| now.ms_since(*at) <= limits::ACTIVE_MS;
        let active = self.moved.iter().filter(|(_, at)| lately(at));
        let mut active: Vec<(Nanos, Spi)> = active.map(|(spi, at)| (*at, *spi)).collect();
        active.sort_unstable_by(|one, other| other.cmp(one));
        active.into_iter().map(|(_, spi)| spi)
    }

    /// Returns whether an SA had traffic within [`limits::ACTIVE_MS`], as far as the replicated log
    /// shows.
    pub(crate) fn is_active(&self, now: Nanos, spi: Spi) -> bool {
        self.moved.get(&spi).is_some_and(|moved| now.ms_since(*moved) <= limits::ACTIVE_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn active_sas_are_listed_most_recent_first_without_idle_ones() {
        let spi = |value| Spi::new(value).unwrap();
        let mut activity = Activity::default();
        let now = Nanos::from_ms(2 * limits::ACTIVE_MS);
        for (value, ago_ms) in [(300, 7), (301, limits::ACTIVE_MS + 1), (302, 1), (303, 9)] {
            activity.note(Nanos(now.0 - ago_ms * 1_000_000), spi(value));
        }
        let active: Vec<Spi> = activity.active(now).collect();
        assert_eq!(active, [302, 300, 303].map(spi));
    }
}
