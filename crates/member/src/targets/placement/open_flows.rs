//! The number of open flows of each target, and whether that number is complete.
//!
//! The owner counts the flows when it scans its workers' tables. A new owner has not seen the
//! connections that were silent since it took over, so its counts may be too low until those
//! connections would have timed out. There are three exceptions:
//!
//! * After a switchover, the previous owner [transfers](super::transfer) its open flows.
//! * Every connection of a target with NAT delivery has a mapping, even if a flow table is full.
//! * No new flow is balanced to a draining target, so all of its flows are on the list that the
//!   standbys get. Such a target is *fully listed* until its drain changes, and both a standby and a
//!   successor know its flows.
//!
//! A count may also be too high until the idle timeout. It includes the flows of a vanished peer and
//! entries that an SA left on another worker. Connections that ended around a change of owner count
//! until a drain [probes](super::probes) them.

use super::tally::Findings;
use super::{List, Placements};
use crate::config::{Backend, Delivery, MemberConfig};
use crate::context::Context;
use crate::limits;
use crate::targets::Targets;
use holdfast_cluster::{MemberId, TargetId};
use holdfast_datapath::TCP_IDLE_S;
use holdfast_packet::{Flow, Nanos};
use std::collections::{BTreeMap, BTreeSet};

/// The number of a target's open flows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenFlows {
    /// The open flows that this member knows, in all services.
    pub count: u64,
    /// Whether the target has no open flow that this member does not know.
    pub is_complete: bool,
}

/// The latest counts of open flows, and the reasons to doubt them.
#[derive(Debug, Default)]
pub(super) struct Counts {
    by_target: BTreeMap<TargetId, u64>,
    by_backend: BTreeMap<u64, u64>,
    /// The part of `by_backend` that the last scan has found to belong to direct clients.
    direct: BTreeMap<u64, u64>,
    /// The targets that may have unknown flows of earlier owners, until `unknown_until`.
    unknown: BTreeSet<TargetId>,
    unknown_until: Nanos,
    /// The targets that have had flows for which this owner had no room, each with the time by which
    /// those flows would have timed out.
    overflowed: BTreeMap<TargetId, Nanos>,
    /// The backends whose flows the last scan has taken from the NAT mappings.
    mapped: BTreeSet<u64>,
    /// The targets that may have got flows since the last scan, before a drain or by a transfer.
    outdated: BTreeSet<TargetId>,
    /// The time by which every flow that may have been open so far would have timed out.
    flows_possible_until: Nanos,
    /// The time until which a standby trusts that its list is the owner's current list.
    confirmed_until: Nanos,
    /// The time until which a switchover waits for the list that follows a drain.
    awaited_until: Nanos,
    /// The members that have been sent the list that follows the latest drain.
    informed: BTreeSet<MemberId>,
}

/// Returns the ID of each backend of every service, with the ID of its target.
pub(super) fn backends(config: &MemberConfig) -> impl Iterator<Item = (u64, TargetId)> {
    let named = config.services().iter().flat_map(|service| &service.backends);
    let default = config.targets().iter().map(|target| (target.id.0, target.id));
    default.chain(named.map(|backend| (backend.id.0, backend.target)))
}

/// Returns the IDs of the targets that have NAT delivery under every owner, and of their backends.
pub(super) fn nat_backends(config: &MemberConfig) -> BTreeSet<u64> {
    let remote = config.targets().iter().filter(|target| target.member.is_none());
    let targets = remote.filter(|target| target.delivery == Delivery::Nat);
    let targets: BTreeSet<TargetId> = targets.map(|target| target.id).collect();

    backends(config).filter(|(_, target)| targets.contains(target)).map(|(id, _)| id).collect()
}

impl Counts {
    /// Notes that peers or direct clients can have flows now. Every member checks this in each turn.
    pub(super) fn note_possible_flows(&mut self, now: Nanos) {
        self.flows_possible_until = now.plus_secs(TCP_IDLE_S);
    }

    /// Replaces the counts with the `listed` flows and the counts of each backend's other flows.
    pub(super) fn replace(
        &mut self,
        config: &MemberConfig,
        listed: &[(Flow, u64)],
        mut by_backend: BTreeMap<u64, u64>,
    ) {
        for (_, backend) in listed {
            let count = by_backend.entry(*backend).or_default();
            *count = count.saturating_add(1);
        }
        self.by_target.clear();
        for (backend, target) in backends(config) {
            if let Some(flows) = by_backend.get(&backend) {
                let count = self.by_target.entry(target).or_default();
                *count = count.saturating_add(*flows);
            }
        }
        self.by_backend = by_backend;
        self.direct.clear();
    }

    /// Starts the counts of a new owner from the `list` of the previous owner.
    pub(super) fn inherit(&mut self, cx: &Context, now: Nanos, list: &List) {
        if cx.replica.state().children().len() > 0 {
            self.note_possible_flows(now);
        }
        self.replace(&cx.config, list.placement.exceptions(), BTreeMap::new());
        let targets = cx.config.targets().iter().map(|target| target.id);
        self.unknown = targets.filter(|id| !list.fully_listed.contains(id)).collect();
        self.unknown_until = self.flows_possible_until;
        self.overflowed.clear();
        self.mapped.clear();

        // Mappings can outlive their peer's SAs, and only a scan counts them.
        if cx.replica.state().nat().blocks() > 0 {
            let targets = cx.config.targets().iter().filter(|it| it.delivery == Delivery::Nat);
            self.outdated.extend(targets.map(|target| target.id));
        }
    }

    /// Notes that the previous owner has transferred its flows. It cannot vouch for the targets
    /// `unknown` before the time `until`.
    pub(super) fn complete(&mut self, unknown: BTreeSet<TargetId>, until: Nanos) {
        self.outdated.append(&mut self.unknown);
        (self.unknown, self.unknown_until) = (unknown, until);
    }

    /// Notes that there was no room for a flow, which may belong to any of `targets`.
    pub(super) fn lose_track(&mut self, now: Nanos, targets: impl Iterator<Item = TargetId>) {
        self.overflowed.retain(|_, until| *until > now);
        self.overflowed.extend(targets.map(|target| (target, now.plus_secs(TCP_IDLE_S))));
    }

    /// Returns the time until which a target may have flows that are in no table and on no list.
    pub(super) fn untracked_until(&self, target: TargetId) -> Nanos {
        let inherited = self.unknown.contains(&target).then_some(self.unknown_until);
        inherited.max(self.overflowed.get(&target).copied()).unwrap_or(Nanos::ZERO)
    }

    /// Notes that a standby's list is the one that the owner has now.
    pub(super) fn confirm(&mut self, now: Nanos) {
        self.confirmed_until = now.plus_ms(limits::FLOW_LIST_CONFIRMED_MS);
    }

    /// Notes that the owner has sent the last part of its list to a member.
    pub(super) fn note_sent(&mut self, to: MemberId) {
        if self.outdated.is_empty() {
            self.informed.insert(to);
        }
    }

    fn are_all_tracked(&self, now: Nanos, target: TargetId) -> bool {
        self.mapped.contains(&target.0) || now >= self.untracked_until(target)
    }
}

impl Placements {
    /// Takes the counts from a scan, and returns the targets that are fully listed.
    pub(super) fn count(
        &mut self,
        cx: &Context,
        now: Nanos,
        findings: &Findings,
    ) -> BTreeSet<TargetId> {
        let counts = &mut self.counts;
        counts.replace(&cx.config, &findings.exceptions, findings.unlisted.clone());
        counts.direct.clone_from(&findings.direct);
        counts.mapped.clone_from(&findings.mapped);
        let targets = cx.config.targets().iter().map(|target| target.id);
        let mut draining: BTreeSet<_> =
            targets.filter(|id| cx.replica.state().is_draining(*id)).collect();
        counts.outdated.clear();
        let named = cx.config.services().iter().flat_map(|it| &it.backends).map(|it| it.id);
        let is_open = |id: &TargetId| self.services.backend(id.0).is_some_and(|it| it.weight > 0);
        counts
            .outdated
            .extend(named.filter(|id| cx.replica.state().is_draining(*id) && is_open(id)));
        let mut partly_listed = BTreeSet::new();
        for (backend, target) in backends(&cx.config).filter(|(_, it)| draining.contains(it)) {
            let has_weight = self.services.backend(backend).is_some_and(|it| it.weight > 0);
            if has_weight || self.table.contains(backend) {
                counts.outdated.insert(target);
            }
            if findings.unlisted.contains_key(&backend) || findings.vacated.contains(&backend) {
                partly_listed.insert(target);
            }
        }
        draining.retain(|id| {
            counts.are_all_tracked(now, *id)
                && !counts.outdated.contains(id)
                && !partly_listed.contains(id)
        });
        draining
    }

    /// Stops relying on what is known about the flows of a target whose drain has changed.
    fn doubt(&mut self, cx: &Context, now: Nanos, target: TargetId) {
        self.counts.outdated.insert(target);
        self.fetch = None;
        if self.list.fully_listed.remove(&target) && !cx.is_owner() {
            // The list may be newer than the change, in which case no other list follows.
            self.list.number = 0;
        }
        self.scan_soon(now);
    }
}

impl Targets {
    /// Returns the number of a target's open flows.
    pub(crate) fn open_flows(&self, cx: &Context, now: Nanos, target: TargetId) -> OpenFlows {
        let Placements { counts, list, .. } = &self.placements;
        let is_complete = if cx.is_owner() {
            // An owner without a lease may have been replaced.
            cx.is_active_owner(now)
                && counts.are_all_tracked(now, target)
                && (!counts.outdated.contains(&target) || list.fully_listed.contains(&target))
        } else {
            now < counts.confirmed_until && list.fully_listed.contains(&target)
        };
        OpenFlows { count: counts.by_target.get(&target).copied().unwrap_or(0), is_complete }
    }

    /// Returns the number of a target's open flows in one service, which only the owner can know.
    pub(crate) fn open_flows_of(&self, cx: &Context, now: Nanos, backend: &Backend) -> OpenFlows {
        let counts = &self.placements.counts;
        let is_complete = cx.is_active_owner(now)
            && counts.are_all_tracked(now, backend.target)
            && [backend.id, backend.target].iter().all(|id| !counts.outdated.contains(id));
        OpenFlows { count: counts.by_backend.get(&backend.id.0).copied().unwrap_or(0), is_complete }
    }

    /// Returns the number of direct clients' flows among [those](Self::open_flows_of).
    pub(crate) fn direct_flows_of(&self, backend: &Backend) -> u64 {
        self.placements.counts.direct.get(&backend.id.0).copied().unwrap_or(0)
    }

    /// Handles the start, change or end of a drain.
    pub(crate) fn on_drain(&mut self, cx: &Context, now: Nanos, target: TargetId) {
        if cx.config.targets().iter().all(|it| it.id != target) {
            self.placements.list.fully_listed.remove(&target);
            if cx.is_owner() {
                self.placements.counts.outdated.insert(target);
                self.placements.scan_soon(now);
            }
            return;
        }
        self.placements.doubt(cx, now, target);
        if cx.replica.state().is_draining(target) {
            let counts = &mut self.placements.counts;
            counts.awaited_until = now.plus_ms(limits::FLOW_LIST_AWAITED_MS);
            counts.informed.clear();
        }
    }

    /// Handles the replacement of the replicated state, in which any drain may have changed.
    pub(crate) fn on_drains_replaced(&mut self, cx: &Context, now: Nanos) {
        for target in self.placements.list.fully_listed.clone() {
            self.placements.doubt(cx, now, target);
        }
    }

    /// Returns whether a switchover to the member `to` should wait, because a drain has just begun
    /// and that member does not know the target's flows yet, or because this member is still
    /// fetching the flows of the previous switchover.
    pub(crate) fn delays_switchover(&self, now: Nanos, to: MemberId) -> bool {
        let counts = &self.placements.counts;
        self.placements.incoming.is_some()
            || now < counts.awaited_until && !counts.informed.contains(&to)
    }

    /// Notes that a flow table had no room for a connection.
    pub(in crate::targets) fn note_untracked_flow(&mut self, config: &MemberConfig, now: Nanos) {
        self.placements.counts.lose_track(now, config.targets().iter().map(|target| target.id));
    }
}
