//! Applies changes of access rules and mapped prefixes to the policies of established Child SAs.

use super::{TablesKeeper, age_of, place};
use crate::limits;
use crate::networks::access::Change;
use holdfast_cluster::{ChildRecord, State};
use holdfast_ipsec::{RuleBook, Spi};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

impl TablesKeeper {
    /// Switches to the rules of a new configuration. Access rules apply to all SAs with the next
    /// tables. Mapped prefixes follow in batches, because policies have to be replaced.
    pub(super) fn follow_rules(&mut self, book: Arc<RuleBook>, state: &State) {
        self.access.follow(book);
        for spi in self.held_back.iter().map(|held| held.sa.spi).collect::<Vec<_>>() {
            self.review_access(spi, state);
        }
        self.review_some_access(state);
    }

    /// Denies the traffic of connections whose current rules this member has not parsed yet,
    /// because it becomes the owner while it still uses revision `used`.
    pub(crate) fn suspend_outdated_rules(&mut self, used: u64, state: &State) {
        self.access.suspend_outdated(used, state.settings());
    }

    /// Reviews the next batch of Child SAs after a change of the configuration.
    pub(super) fn review_some_access(&mut self, state: &State) {
        let Some(next) = self.access.sweep else { return };
        let mut rest = self.selectors.range((next, Bound::Unbounded)).map(|(spi, _)| *spi);
        let batch: Vec<Spi> = rest.by_ref().take(limits::REVIEW_POLICIES_PER_ROUND).collect();
        self.access.sweep = rest.next().map(Bound::Included);
        batch.into_iter().for_each(|spi| self.review_access(spi, state));
        self.dirty |= self.access.sweep.is_none();
    }

    /// Gives a Child SA the rules of the connection that its IKE SA belongs to now.
    pub(crate) fn review_access(&mut self, spi: Spi, state: &State) {
        let is_held = || self.held_back.iter().any(|held| held.sa.spi == spi);
        let is_added = self.selectors.contains_key(&spi) || is_held();
        let Some(child) = state.child(spi).filter(|_| is_added) else { return };
        let change = self.access.update(child, state);
        if change == Change::Mapping {
            self.replace_selectors(child, state);
        }
        self.dirty |= change != Change::Nothing;
    }

    /// Moves everything that is found by a Child SA's remote addresses to its new mapped prefixes.
    fn replace_selectors(&mut self, child: &ChildRecord, state: &State) {
        let (spi, age) = (child.parameters.inbound_spi, age_of(child));
        let selectors = self.access.shared_selectors(child);
        self.identities.add(child, age, &selectors, state);
        self.nested.remove(&BTreeSet::from([spi]));
        self.note_nested(child, state);
        for held in self.held_back.iter_mut().filter(|held| held.sa.spi == spi) {
            held.selectors = Arc::clone(&selectors);
        }
        let Some(known) = self.selectors.get_mut(&spi) else { return };
        let before = std::mem::replace(known, Arc::clone(&selectors));
        let mut sa = None;
        self.policies.remove(&before, |known| {
            let is_found = known.spi == spi;
            sa = sa.or(is_found.then_some(*known));
            is_found
        });
        if let Some(sa) = sa {
            let metric = self
                .configured
                .metrics
                .get(&child.parameters.connection)
                .copied()
                .unwrap_or_default();
            self.policies.insert_with_priority(place(metric, age), selectors, sa);
        }
    }
}
