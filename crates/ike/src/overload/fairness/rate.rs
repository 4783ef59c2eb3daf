//! A budget of work per second that sources share.

use std::collections::BTreeMap;

use holdfast_packet::Nanos;

use super::{Site, Source};

/// A rate limit on work that senders share fairly, and that is renewed every second. Senders that
/// use little are never limited, even when others have spent the whole budget.
#[derive(Debug)]
pub(crate) struct FairRate {
    per_second: u32,
    /// The amount of the work budget that each sender's network may spend in a second, however much
    /// the others have spent.
    guaranteed: u32,
    until: Nanos,
    total: u32,
    sites: BTreeMap<Site, u32>,
    networks: BTreeMap<Source, u32>,
}

impl FairRate {
    pub(crate) const fn new(per_second: u32, guaranteed: u32) -> Self {
        Self {
            per_second,
            guaranteed,
            until: Nanos::ZERO,
            total: 0,
            sites: BTreeMap::new(),
            networks: BTreeMap::new(),
        }
    }

    /// Returns whether the sender `source` is within its fair share of the per-second budget for
    /// IKE work.
    pub(crate) fn allows(&self, now: Nanos, source: Source) -> bool {
        let site = self.sites.get(&source.site).copied().unwrap_or(0);
        let network = self.networks.get(&source).copied().unwrap_or(0);
        now >= self.until
            || site < self.per_second.saturating_sub(self.total)
            || (network < self.guaranteed && site < self.per_second)
    }

    /// Deducts work that was done for the sender `source` from its share of the rate limit.
    pub(crate) fn charge(&mut self, now: Nanos, source: Source, cost: u32) {
        if now >= self.until {
            *self = Self { until: now.plus_secs(1), ..Self::new(self.per_second, self.guaranteed) };
        }
        let site = self.sites.entry(source.site).or_default();
        for spent in [&mut self.total, site, self.networks.entry(source).or_default()] {
            *spent = spent.saturating_add(cost);
        }
    }
}
