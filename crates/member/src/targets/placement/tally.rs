//! The findings of one scan of the owner's flows: the open flows of each backend, and the
//! flows that the standbys must know individually.

use super::Unseen;
use super::open_flows::nat_backends;
use super::probes::Round;
use crate::config::{MemberConfig, TargetConfig};
use crate::limits;
use crate::networks::tables::TablesKeeper;
use holdfast_cluster::{Mutation, TargetId, mutated};
use holdfast_datapath::{DeliveredFlow, FlowInfo};
use holdfast_packet::{Flow, Nanos, ipv4};
use std::collections::{BTreeMap, BTreeSet};

/// Flows whose backends differ from those that new flows would get, each with its backend and the
/// time of its last packet.
type Exceptions = BTreeMap<(Flow, u64), Nanos>;

/// The flows of direct clients that a successor should know, the most important kind first.
#[derive(Debug, Default)]
struct DirectFlows {
    /// The established exceptions.
    established: Vec<(Flow, u64)>,
    /// The other exceptions, which include every forged flow.
    short_lived: Vec<(Flow, u64)>,
    /// The connections of the backends that take the share of an absent one.
    substituted: Vec<(Flow, u64)>,
    /// The number of each backend's open flows that are on none of these lists.
    unlisted: BTreeMap<u64, u64>,
}

impl DirectFlows {
    /// Adds the listed flows to the room that the peers have left, and counts the others.
    fn finish(self, findings: &mut Findings) {
        let room = limits::PLACEMENTS_MAX.saturating_sub(findings.exceptions.len());
        let mut flows =
            self.established.into_iter().chain(self.short_lived).chain(self.substituted);
        findings.exceptions.extend(flows.by_ref().take(room.min(limits::DIRECT_PLACEMENTS_MAX)));

        for (backend, flows) in flows.map(|(_, backend)| (backend, 1)).chain(self.unlisted) {
            let unlisted = findings.unlisted.entry(backend).or_default();
            *unlisted = unlisted.saturating_add(flows);
        }
    }
}

/// The findings of a flow table scan in progress.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// The number of flow table entries examined.
    pub(super) entries: u64,
    established: Exceptions,
    /// The half-open and half-closed connections and single datagrams. They are replicated only if
    /// room is left.
    short_lived: Exceptions,
    /// The time of the last packet of each exception that has ended. A flow whose SA has changed
    /// workers leaves an entry behind that never sees the end.
    ended: Exceptions,
    /// The backends with `reset_on_failure` and without NAT delivery.
    resetting: BTreeSet<u64>,
    /// The other connections of those backends. A successor must know an idle connection to reset it.
    resettable: Vec<(Flow, u64)>,
    /// The backends without NAT delivery that take the share of an absent one.
    substitutes: BTreeSet<u64>,
    /// The other connections of those backends. They become exceptions when the absent backend
    /// returns, which a successor can record for an idle connection only if it knows of it.
    substituted: Vec<(Flow, u64)>,
    /// The number of each backend's open NAT mappings that are not among the exceptions.
    unlisted_mappings: BTreeMap<u64, u64>,
    direct: DirectFlows,
    findings: Findings,
}

/// The findings of a complete flow table scan.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The open flows that a successor must know individually, each with its backend.
    pub(super) exceptions: Vec<(Flow, u64)>,
    /// Whether hashing would send one of the peers' exceptions to another backend.
    pub(super) deviates: bool,
    /// The backends whose flows were also taken from the NAT mappings.
    pub(super) mapped: BTreeSet<u64>,
    pub(super) probes: Round,
    /// The number of each backend's open flows that are not among the exceptions.
    pub(super) unlisted: BTreeMap<u64, u64>,
    /// The backends that have open flows which must move with their next packet. Those flows are
    /// not counted, and not replicated, or the next owner would send them back.
    pub(super) vacated: BTreeSet<u64>,
    /// The number of peers' established flows that did not fit among the exceptions.
    pub(super) left_out: u64,
    /// The number of each backend's open flows that belong to direct clients.
    pub(super) direct: BTreeMap<u64, u64>,
    /// The number of direct clients' inherited flows that are in no worker's table.
    pub(super) unseen_direct: usize,
}

fn count(counts: &mut BTreeMap<u64, u64>, backend: u64) {
    let count = counts.entry(backend).or_default();
    *count = count.saturating_add(1);
}

fn is_exception(tables: &TablesKeeper, config: &MemberConfig, flow: &Flow, backend: u64) -> bool {
    tables.backend_of_new_flow(config, flow) != Some(backend)
        && !mutated(Mutation::PlacementsUnlisted)
}

/// Adds a flow to a list. Returns false if the list is full.
fn note(list: &mut Exceptions, flow: (Flow, u64), seen: Nanos) -> bool {
    if list.len() >= limits::PLACEMENTS_MAX {
        return false;
    }

    let latest = list.entry(flow).or_insert(seen);
    *latest = seen.max(*latest);
    true
}

/// Returns the backends of each service in which a regular backend gets no new flows.
fn substitutes(tables: &TablesKeeper, config: &MemberConfig) -> BTreeSet<u64> {
    let balancer = &tables.balancer;
    let weights = balancer.weights().iter().copied().chain(balancer.services().weights());
    let serving: BTreeSet<u64> = weights.filter(|it| it.1 > 0).map(|(id, _)| id).collect();

    let mut substitutes = BTreeSet::new();
    for service in config.services() {
        if service.backends.iter().any(|it| !it.is_backup && !serving.contains(&it.id.0)) {
            substitutes.extend(service.backends.iter().map(|it| it.id.0));
        }
    }

    let default = config.targets().iter().filter(|it| it.in_default_service).map(|it| it.id.0);
    if default.clone().any(|id| !serving.contains(&id)) {
        substitutes.extend(default);
    }
    substitutes
}

impl Tally {
    pub(super) fn new(tables: &TablesKeeper, config: &MemberConfig, probes: Round) -> Self {
        let mapped = nat_backends(config);
        let services = config.services().iter().filter(|it| it.policy.reset_on_failure);
        let backends = services.flat_map(|it| &it.backends).map(|it| it.id.0);
        let resetting = backends.filter(|id| !mapped.contains(id)).collect();
        let substitutes = &substitutes(tables, config) - &mapped;

        let findings = Findings { mapped, probes, ..Findings::default() };
        Self { resetting, substitutes, findings, ..Self::default() }
    }

    /// Returns whether a backend's flows are taken from the NAT mappings.
    pub(super) fn is_mapped(&self, backend: u64) -> bool {
        self.findings.mapped.contains(&backend)
    }

    /// Adds a flow that a worker reported at the time `now`.
    pub(super) fn add(
        &mut self,
        tables: &TablesKeeper,
        config: &MemberConfig,
        now: Nanos,
        info: &FlowInfo,
    ) {
        self.entries = self.entries.saturating_add(1);
        let FlowInfo { key: flow, target: backend, .. } = *info;
        let seen = Unseen::of(now, info).seen;
        if !info.is_open {
            let may_have_moved = config.workers() > 1 && !info.is_direct;
            if may_have_moved && is_exception(tables, config, &flow, backend) {
                note(&mut self.ended, (flow, backend), seen);
            }
            return;
        }
        if !self.admit(tables, info) {
            return;
        }
        if info.is_direct {
            return self.add_direct(info, is_exception(tables, config, &flow, backend));
        }

        if !is_exception(tables, config, &flow, backend) {
            let is_connection = flow.protocol() == ipv4::PROTOCOL_TCP && !info.is_brief;
            for (backends, list) in [
                (&self.resetting, &mut self.resettable),
                (&self.substitutes, &mut self.substituted),
            ] {
                let has_room = list.len() < limits::IDLE_CONNECTIONS_MAX;
                if is_connection && has_room && backends.contains(&backend) {
                    return list.push((flow, backend));
                }
            }
            return count(&mut self.findings.unlisted, backend);
        }

        let list = if info.is_brief { &mut self.short_lived } else { &mut self.established };
        if !note(list, (flow, backend), seen) {
            count(&mut self.findings.unlisted, backend);
            self.findings.left_out = self.findings.left_out.saturating_add((!info.is_brief).into());
        }
    }

    /// Adds an open flow of a direct client with direct return.
    fn add_direct(&mut self, info: &FlowInfo, is_exception: bool) {
        let DirectFlows { established, short_lived, substituted, unlisted } = &mut self.direct;
        let (list, room) = match (is_exception, info.is_brief) {
            (true, false) => (established, limits::DIRECT_PLACEMENTS_MAX),
            (true, true) => (short_lived, limits::DIRECT_PLACEMENTS_MAX),
            (false, false) if self.substitutes.contains(&info.target) => {
                (substituted, limits::IDLE_CONNECTIONS_MAX)
            }
            (false, _) => (substituted, 0),
        };

        count(&mut self.findings.direct, info.target);
        if list.len() < room {
            list.push((info.key, info.target));
        } else {
            count(unlisted, info.target);
        }
    }

    /// Counts an open flow of a direct client that no list needs.
    fn count_direct(&mut self, backend: u64) {
        count(&mut self.findings.direct, backend);
        count(&mut self.direct.unlisted, backend);
    }

    /// Adds an inherited flow that is in no worker's table.
    pub(super) fn add_unseen(
        &mut self,
        tables: &TablesKeeper,
        config: &MemberConfig,
        now: Nanos,
        info: &FlowInfo,
    ) {
        self.findings.unseen_direct += usize::from(info.is_direct);
        if tables.balancer.inherited_backend(&info.key) == Some(info.target) {
            return self.add(tables, config, now, info);
        }

        // The workers would hash this flow, so a successor must do the same.
        self.entries = self.entries.saturating_add(1);
        match (self.admit(tables, info), info.is_direct) {
            (true, true) => self.count_direct(info.target),
            (true, false) => count(&mut self.findings.unlisted, info.target),
            (false, _) => {}
        }
    }

    /// Adds the flow of an open NAT mapping, after all flows that the workers have reported.
    pub(super) fn add_mapping(
        &mut self,
        tables: &TablesKeeper,
        config: &MemberConfig,
        now: Nanos,
        mapped: &DeliveredFlow,
        target: &TargetConfig,
    ) {
        self.entries = self.entries.saturating_add(1);
        let (services, flow) = (tables.balancer.services(), mapped.flow);
        let backend = services.backend_on(&flow, target.id.0, target.in_default_service);
        if mapped.is_direct {
            // The mapping alone leads the connection to its target, under any owner.
            return self.count_direct(backend.unwrap_or(target.id.0));
        }
        let Some(backend) = backend else {
            // A TCP connection may keep its target although it now matches another service.
            return count(&mut self.unlisted_mappings, target.id.0);
        };

        let key = (flow, backend);
        if let Some(seen) = self.established.get_mut(&key).or(self.short_lived.get_mut(&key)) {
            *seen = now;
            return;
        }
        if !self.admit(tables, &Unseen::inherited(backend, now, 0).info(flow, now, false)) {
            return;
        }
        if !is_exception(tables, config, &flow, backend) || !note(&mut self.short_lived, key, now) {
            count(&mut self.unlisted_mappings, backend);
        }
    }

    /// Considers an open flow for a probe, and returns whether it may stay with its backend.
    fn admit(&mut self, tables: &TablesKeeper, info: &FlowInfo) -> bool {
        self.findings.probes.consider(info);

        let stays = tables.balancer.keeps(TargetId(info.target)).includes(info.key.protocol());
        if !stays {
            self.findings.vacated.insert(info.target);
        }
        stays
    }

    pub(super) fn finish(self) -> Findings {
        let mut findings = self.findings;
        // The flow tables and the mappings mostly have the same flows.
        for (backend, mappings) in self.unlisted_mappings {
            let unlisted = findings.unlisted.entry(backend).or_default();
            *unlisted = mappings.max(*unlisted);
        }

        let exceptions = self.established.into_iter().chain(self.short_lived);
        let open =
            exceptions.filter(|(key, seen)| self.ended.get(key).is_none_or(|end| end <= seen));
        findings.exceptions.extend(open.map(|(key, _)| key));
        findings.deviates = !findings.exceptions.is_empty();
        findings.exceptions.extend(self.resettable);
        findings.exceptions.extend(self.substituted);

        let listed = findings.exceptions.len().min(limits::PLACEMENTS_MAX);
        for (_, backend) in findings.exceptions.drain(listed..) {
            count(&mut findings.unlisted, backend);
        }
        self.direct.finish(&mut findings);
        findings.exceptions.sort_unstable();
        findings.exceptions.dedup();
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_packet::FlowKey;
    use std::net::Ipv4Addr;

    const PEERS: u64 = 1;
    const CLIENTS: u64 = 2;
    const FORGED: u64 = 3;

    fn flow(backend: u64, number: usize) -> Flow {
        let (src, dst) = (Ipv4Addr::from(number as u32), Ipv4Addr::new(198, 51, 100, 100));
        let src_port = backend as u16;
        Flow::V4(FlowKey { src, dst, protocol: ipv4::PROTOCOL_TCP, src_port, dst_port: 80 })
    }

    /// Returns how many exceptions of peers, of clients and of forged flows are listed.
    fn listed(peers: usize, clients: usize, forged: usize) -> [usize; 3] {
        let mut tally = Tally::default();
        for (backend, flows) in [(FORGED, forged), (CLIENTS, clients)] {
            for number in 0..flows {
                let unseen = Unseen::inherited(backend, Nanos::ZERO, 60);
                let info = unseen.info(flow(backend, number), Nanos::ZERO, true);
                tally.add_direct(&FlowInfo { is_brief: backend == FORGED, ..info }, true);
            }
        }
        tally.established = (0..peers).map(|it| ((flow(PEERS, it), PEERS), Nanos::ZERO)).collect();

        let findings = tally.finish();
        assert_eq!((findings.deviates, findings.left_out), (peers > 0, 0));
        assert_eq!(findings.direct.values().sum::<u64>(), (clients + forged) as u64);
        let unlisted = findings.unlisted.values().sum::<u64>() as usize;
        assert_eq!(findings.exceptions.len() + unlisted, peers + clients + forged);

        [PEERS, CLIENTS, FORGED]
            .map(|backend| findings.exceptions.iter().filter(|it| it.1 == backend).count())
    }

    #[test]
    fn direct_clients_get_a_capped_share_of_the_exceptions_after_peers_and_before_forged_flows() {
        let (all, share) = (limits::PLACEMENTS_MAX, limits::DIRECT_PLACEMENTS_MAX);
        assert_eq!(listed(0, 5, 5), [0, 5, 5]);
        assert_eq!(listed(5, share + 1, 5), [5, share, 0]);
        assert_eq!(listed(all - 3, 5, 5), [all - 3, 3, 0]);
    }
}
