//! Decides which Child SAs may send, and keeps a security policy or a route's path for each slot that
//! has one.

use super::TablesKeeper;
use super::slots::{AGES, Sender};
use holdfast_cluster::{ChildRecord, State};
use holdfast_datapath::{SaRef, Siblings};
use holdfast_ipsec::{Selectors, Spi, TrafficSelector};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The bit of a security policy's priority that puts it before those of unresponsive peers.
const RESPONSIVE: u64 = 1 << 63;

/// The maximum number of selector comparisons that are made to save a publication.
const COMPARISONS_MAX: usize = 4_096;

/// A Child SA from a peer's rekey that is not yet used for sending, because the peer may not have
/// it yet.
#[derive(Debug, Clone)]
pub(super) struct HeldBack {
    pub(super) replaces: Spi,
    pub(super) spi: Spi,
    pub(super) metric: u8,
}

/// Returns whether any of the `others` may match a packet that `own` matches. Peers choose the number
/// of selectors, so a search that would take long is answered with yes.
fn may_overlap<'a>(own: &Selectors, mut others: impl Iterator<Item = &'a Selectors>) -> bool {
    let mut comparisons = 0;
    let mut meet = |one: &[TrafficSelector], other: &[TrafficSelector]| {
        comparisons += one.len() * other.len();
        comparisons > COMPARISONS_MAX
            || one.iter().any(|own| other.iter().any(|it| own.intersect(it).is_some()))
    };
    others.any(|other| meet(&own.local, &other.local) && meet(&own.remote, &other.remote))
}

impl TablesKeeper {
    /// Lets a Child SA send, ordered by routing metric and age. Without an age, the SA takes precedence
    /// over all others with that metric.
    pub(super) fn install_policy(&mut self, spi: Spi, metric: u8, age: Option<u64>) {
        let age = age.unwrap_or_else(|| self.newest.saturating_add(1));
        if self.insert_policy(spi, metric, age) {
            (self.dirty, self.has_unpublished_sas) = (true, true);
        }
    }

    /// Gives a Child SA its priority among those for the same addresses: by liveness, by metric, then by
    /// age. Returns whether the workers need new tables.
    pub(super) fn insert_policy(&mut self, spi: Spi, metric: u8, age: u64) -> bool {
        self.newest = self.newest.max(age);
        let liveness = if self.unresponsive.contains(spi) { 0 } else { RESPONSIVE };
        let priority = liveness | u64::from(u8::MAX - metric) << AGES.count_ones() | age.min(AGES);
        self.set_priority(spi, Some(priority))
    }

    /// Stops sending on a Child SA.
    pub(super) fn remove_policy(&mut self, spi: Spi) {
        self.dirty |= self.slots.may_send(spi) && self.set_priority(spi, None);
    }

    fn set_priority(&mut self, spi: Spi, priority: Option<u64>) -> bool {
        let [old, new] = self.slots.set_priority(spi, priority);
        let (mut had_policy, mut others) = (false, Vec::new());
        if let Some(old) = &old {
            self.policies.remove(&old.selectors, |sa| {
                had_policy |= *sa == old.sa;
                others.extend((*sa != old.sa).then_some(sa.slot));
                *sa == old.sa
            });
        }
        let has_new_paths = self.routing.replace_sender(old.as_ref(), new.as_ref());
        let policy = new.filter(|it| {
            self.routing.tunnel_of(it.spi).is_none() && !self.unresponsive.only_receives(it.spi)
        });
        if let Some(Sender { sa, priority, selectors, .. }) = policy.clone() {
            self.policies.insert_with_priority(priority, selectors, sa);
        }
        has_new_paths
            || match (old.filter(|_| had_policy), policy) {
                (None, None) => false,
                (Some(old), Some(new)) if old.selectors == new.selectors => {
                    // The published priority may stay behind unless a policy for the same remote prefix
                    // competes. An equally wide range that is not a prefix may then keep the traffic
                    // until the next publication.
                    let others = others.iter().filter_map(|it| self.slots.selectors(*it));
                    old.priority != new.priority
                        && (self.access.table().has_wide_sas()
                            || may_overlap(&new.selectors, others.map(|it| &**it)))
                }
                _ => true,
            }
    }

    /// Starts sending on a new Child SA that was held back after a rekey, because the peer has now
    /// used it.
    ///
    /// A peer may also use the loser of a rekey collision until it gets our Delete. The committed
    /// record identifies that SA, which IKE may have forgotten already, or not have loaded yet.
    pub(crate) fn confirm(&mut self, spi: Spi, state: &State) {
        let is_discarded = || {
            let record = state.child(spi).and_then(|child| state.ike_sa(child.ike));
            record.is_some_and(|it| holdfast_ike::is_child_being_deleted(it.state.as_bytes(), spi))
        };
        self.use_held_back(|held| held.spi == spi && !is_discarded());
    }

    /// Starts sending on the Child SA that replaces the Child SA `old`, which can no longer send.
    pub(crate) fn release(&mut self, old: Spi) {
        self.use_held_back(|held| held.replaces == old);
        self.wave_pauses = 0;
    }

    fn use_held_back(&mut self, which: impl Fn(&HeldBack) -> bool) {
        for held in self.held_back.extract_if(.., |held| which(held)).collect::<Vec<_>>() {
            self.install_policy(held.spi, held.metric, None);
        }
    }

    /// Starts sending on the SAs that were held back in favour of those that are `gone`. After the
    /// gateway and the peer rekeyed at once, an SA goes on waiting for its competitor instead, which the
    /// peer is known to have. An older duplicate does not count, because the peer may have dropped it.
    pub(super) fn release_successors(&mut self, gone: &BTreeSet<Spi>) {
        self.held_back.retain(|held| !gone.contains(&held.spi));
        for held in self.held_back.iter_mut().filter(|held| gone.contains(&held.replaces)) {
            let mut others = self.slots.sharing_with(held.spi).iter().copied();
            let competitor = others.find(|spi| {
                !gone.contains(spi)
                    && self.slots.may_send(*spi)
                    && self.slots.order(*spi) > self.slots.order(held.replaces)
            });
            held.replaces = competitor.unwrap_or(held.replaces);
        }
        self.use_held_back(|held| gone.contains(&held.replaces));
    }

    /// Returns the groups of Child SAs that protect the same traffic of the same peer on different
    /// workers. Each group has the newest SA of each worker.
    pub(super) fn siblings(&self, state: &State) -> Siblings {
        let mut families: BTreeMap<_, Vec<(&Selectors, Vec<SaRef>)>> = BTreeMap::new();
        let spread = self.spread.iter().filter(|spi| self.slots.may_send(**spi));
        let mut spread: Vec<&ChildRecord> = spread.filter_map(|spi| state.child(*spi)).collect();
        spread.sort_unstable_by_key(|child| Reverse(age_of(child)));
        for child in spread {
            let Some(sa) = self.slots.reference(child.parameters.inbound_spi) else { continue };
            let Some(selectors) = self.slots.selectors(sa.slot) else { continue };
            let of_peer = families.entry(child.ike).or_default();
            match of_peer.iter_mut().find(|(known, _)| *known == &**selectors) {
                Some((_, family)) if family.iter().any(|other| other.worker == sa.worker) => {}
                Some((_, family)) => family.push(sa),
                None => of_peer.push((selectors, vec![sa])),
            }
        }
        let mut siblings = Siblings::default();
        let families = families.into_values().flatten().map(|(_, family)| family);
        families.filter(|family| family.len() > 1).for_each(|family| siblings.insert(family));
        siblings
    }
}

/// Returns a Child SA's rank in creation order, which is the same on every member. SAs from the
/// snapshot of an earlier release have no recorded order and rank as the oldest.
pub(super) fn age_of(child: &ChildRecord) -> u64 {
    // The number of distinct ranks within one log entry, which is more than a peer can have SAs.
    const IN_ENTRY_MAX: u64 = (1 << 12) - 1;
    let (entry, in_entry) = (child.order >> 16, child.order & u64::from(u16::MAX));
    match child.order {
        0 => child.parameters.inbound_spi.get().into(),
        // Leave gaps for SAs that come into use later than they were created.
        _ => (1 << u32::BITS) + (entry << 16 | in_entry.min(IN_ENTRY_MAX) << 4),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[test]
    fn selectors_count_as_overlapping_if_there_are_too_many_to_compare() {
        let hosts = |network: u8, count: u8| {
            let host = |it| TrafficSelector::host(Ipv4Addr::new(10, 0, network, it));
            Vec::from_iter((0..count).map(host))
        };
        let site = |network, count| Selectors { local: hosts(network, count), remote: hosts(0, 1) };
        assert!(may_overlap(&site(1, 9), [site(2, 9), site(1, 1)].iter()));
        assert!(!may_overlap(&site(1, 9), [site(2, 9), site(3, 9)].iter()));
        assert!(may_overlap(&site(1, 255), [site(2, 255)].iter()));
    }
}
