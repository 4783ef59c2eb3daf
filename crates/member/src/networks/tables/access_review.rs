//! Applies changes of access rules and mapped prefixes, and moves to another connection, to the
//! policies of established Child SAs.

use super::{TablesKeeper, age_of, place};
use crate::limits;
use crate::networks::access::{Change, connection_of};
use holdfast_cluster::{ChildRecord, State};
use holdfast_ipsec::{Selectors, Spi};
use std::ops::Bound;
use std::sync::Arc;

impl TablesKeeper {
    /// Switches to the access rules and NAT prefix mappings of a new configuration. The rules and
    /// the traffic selectors apply to all SAs when the workers' tables are next published. The
    /// mappings follow in batches, because security policies have to be replaced.
    pub(super) fn follow_rules(&mut self, state: &State) {
        let keeps_selectors = self.configured.keeps_selectors_of(self.access.table().book());
        self.access.follow(Arc::clone(&self.configured.rules), keeps_selectors);
        for spi in self.held_back.iter().map(|held| held.sa.spi).collect::<Vec<_>>() {
            self.review_access(spi, state);
        }
        self.review_some_access(state);
    }

    /// Denies the traffic of connections whose current access rules this member has not parsed yet,
    /// because it becomes the owner while it still uses configuration revision `used`.
    pub(crate) fn suspend_outdated_rules(&mut self, used: u64, state: &State) {
        self.access.suspend_outdated(used, state.settings());
    }

    /// Applies changed access rules and NAT prefix mappings to the next batch of Child SAs.
    pub(super) fn review_some_access(&mut self, state: &State) {
        let Some(next) = self.access.sweep else { return };
        let mut rest = self.selectors.range((next, Bound::Unbounded)).map(|(spi, _)| *spi);
        let batch: Vec<Spi> = rest.by_ref().take(limits::REVIEW_POLICIES_PER_ROUND).collect();
        self.access.sweep = rest.next().map(Bound::Included);
        for spi in batch {
            self.review_access(spi, state);
        }
        self.dirty |= self.access.sweep.is_none();
    }

    /// Gives a Child SA the access rules, the metric and the `per_worker` option of the connection
    /// that its IKE SA belongs to now. Returns whether its connection or its mapped prefixes
    /// changed.
    pub(crate) fn review_access(&mut self, spi: Spi, state: &State) -> bool {
        let is_held = || self.held_back.iter().any(|held| held.sa.spi == spi);
        let is_added = self.selectors.contains_key(&spi) || is_held();
        let Some(child) = state.child(spi).filter(|_| is_added) else { return false };
        self.nat.update(child, state);
        let change = self.access.update(child, state);
        self.review_proxied(child, state);
        self.dirty |= self.access.has_unpublished_rules();
        if change == Change::Nothing {
            return false;
        }
        let selectors = self.access.shared_selectors(child);
        if change == Change::Mapping {
            self.identities.add(child, age_of(child), &selectors, state);
        }
        self.replace_policy(child, connection_of(child, state), selectors);
        self.dirty = true;
        true
    }

    /// Replaces a Child SA's security policy by one with these traffic selectors and the options of
    /// `connection`.
    fn replace_policy(&mut self, child: &ChildRecord, connection: &str, selectors: Arc<Selectors>) {
        let (spi, age) = (child.parameters.inbound_spi, age_of(child));
        let metric = self.configured.metric(connection);
        let mut sa = None;
        if let Some(held) = self.held_back.iter_mut().find(|held| held.sa.spi == spi) {
            (held.selectors, held.metric) = (selectors, metric);
            sa = Some(held.sa);
        } else if let Some(known) = self.selectors.get_mut(&spi) {
            let before = std::mem::replace(known, Arc::clone(&selectors));
            self.policies.remove(&before, |known| {
                let is_found = known.spi == spi;
                sa = sa.or(is_found.then_some(*known));
                is_found
            });
            if let Some(sa) = sa {
                self.policies.insert_with_priority(place(metric, age), selectors, sa);
            }
        }
        match sa.filter(|_| self.configured.per_worker.contains(connection)) {
            Some(sa) => self.spread.insert(spi, (age, sa)),
            None => self.spread.remove(&spi),
        };
    }
}
