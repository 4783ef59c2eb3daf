//! Replicates to the standbys the flows whose target differs from the one that a new flow would get.
//!
//! A flow keeps its target when the set of targets changes, but only its worker knows that. Without
//! this list, a successor would send the flow to the table's target, which would reset the
//! connection.
//!
//! ```text
//!   owner      the table changes ---> scans its workers' flow tables, in batches
//!                                          |
//!              status: ID of the list <----'  (list = deviating flows + table weights)
//!   standby        '---> new ID? fetches the list part by part ---> Placement
//!                                                                       |
//!              takes over: publishes the list to its workers <----------'
//! ```
//!
//! A list stays correct for as long as its flows live, however the table changes, so a standby that
//! takes over before it has the newest list uses the previous list. The owner does not track which
//! standby has which list; standbys ask for what they lack.
//!
//! The flows of direct clients get a limited share of the list, and only the room that peers leave.
//!
//! For named services, the list has the weight of each backend and a digest of the services. A
//! standby accepts the list only while its own services have that digest, and keeps these services
//! with the list.

mod open_flows;
mod probes;
mod scan;
mod tally;
mod transfer;
mod wire;

pub use open_flows::OpenFlows;
pub(crate) use wire::{ListRequest, Part};

use crate::context::Context;
use crate::event::MemberEvent;
use crate::limits;
use crate::networks::tables::TablesKeeper;
use crate::succession::Succession;
use crate::succession::messages::MemberMessage;
use crate::targets::Targets;
use holdfast_cluster::{Epoch, MemberId, Owner, TargetId};
use holdfast_datapath::{FlowInfo, OTHER_IDLE_S, Placement, Services, TCP_IDLE_S};
use holdfast_ike::Ike;
use holdfast_maglev::Table;
use holdfast_packet::{Flow, Nanos, ipv4};
use open_flows::Counts;
use probes::Probes;
use scan::{Scan, Stage};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tally::Tally;
use transfer::{Incoming, Outgoing};

/// The bit in a worker query's ID that distinguishes the queries of a flow table scan from
/// operators' queries, whose IDs are small.
const SCAN_BIT: u64 = 1 << 63;

/// Returns whether a query to a worker belongs to a scan of the flow tables, and not to an
/// operator's request.
pub(crate) const fn is_scan_query(query: u64) -> bool {
    query & SCAN_BIT != 0
}

/// A list of the flows whose targets differ from the Maglev table, as exchanged between members.
#[derive(Debug, Clone)]
struct List {
    /// The ID of the list of flow-to-target assignments, unique across all owners; 0 before the
    /// first list.
    number: u64,
    /// The ID and weight of each target in the Maglev table that this list of flow-to-target
    /// assignments refers to.
    weights: Vec<(u64, u32)>,
    /// The ID and weight of each backend that gets new flows of a named service.
    backends: Vec<(u64, u32)>,
    placement: Arc<Placement>,
    /// The draining targets whose open flows are all on this list; see [`open_flows`].
    fully_listed: BTreeSet<TargetId>,
}

/// An open flow that is not known to be in one of the owner's flow tables.
#[derive(Debug, Clone, Copy)]
struct Unseen {
    backend: u64,
    /// The time of the flow's last packet on this member, or zero if there was none.
    seen: Nanos,
    /// The time at which the flow counts as ended.
    until: Nanos,
}

impl Unseen {
    fn inherited(backend: u64, now: Nanos, timeout_s: u64) -> Self {
        Self { backend, seen: Nanos::ZERO, until: now.plus_secs(timeout_s) }
    }

    fn of(now: Nanos, info: &FlowInfo) -> Self {
        let seen = Nanos(now.0.saturating_sub(info.idle_ms.saturating_mul(1_000_000)));
        Self { backend: info.target, seen, until: now.plus_ms(info.timeout_ms) }
    }

    fn info(self, key: Flow, now: Nanos, is_direct: bool) -> FlowInfo {
        FlowInfo {
            key,
            target: self.backend,
            idle_ms: now.ms_since(self.seen),
            is_brief: false,
            is_open: true,
            timeout_ms: self.until.ms_since(now),
            is_inherited: true,
            is_direct,
        }
    }
}

/// A list of flow-to-target assignments that a standby is fetching from the owner.
#[derive(Debug)]
struct Fetch {
    number: u64,
    /// The index of the part of the list of flow-to-target assignments that this member last
    /// requested.
    part: u32,
    asked: Nanos,
    weights: Vec<(u64, u32)>,
    backends: Vec<(u64, u32)>,
    elsewhere: Vec<(Flow, u64)>,
}

/// This member's list of the flows whose targets differ from the Maglev table (placements), and any
/// scan or fetch in progress.
#[derive(Debug)]
pub(crate) struct Placements {
    list: List,
    /// The Maglev table at the last scan of the flow tables, or at the time when this member became
    /// the owner.
    table: Arc<Table>,
    /// The named load-balancing services at the last scan of the flow tables.
    services: Services,
    /// The version of the set of targets (backend servers) that existing flows must be moved away
    /// from, at the last scan of the flow tables.
    retention: u64,
    scan: Option<Scan>,
    /// The time of the next scan of the workers' flow tables.
    next_scan: Nanos,
    /// The earliest time of the first scan of the workers' flow tables after a failover.
    first_scan: Nanos,
    /// Whether the next scan follows a change, so that nothing may postpone it.
    is_urgent: bool,
    /// The flows whose target assignments were inherited from an earlier owner, and that no scan has
    /// found in a worker's flow table yet. They count as open until they would have timed out.
    unseen: BTreeMap<Flow, Unseen>,
    /// The number of direct clients' flows in `unseen` at the last scan.
    unseen_direct: usize,
    /// Whether the list may have a peer's flow that hashing would send to another target.
    deviates: bool,
    outgoing: Option<Outgoing>,
    incoming: Option<Incoming>,
    probes: Probes,
    counts: Counts,
    /// The number of flow table scans so far.
    scans: u32,
    /// The earliest time at which an overflow of the list is logged again.
    next_overflow_event: Nanos,
    fetch: Option<Fetch>,
}

impl Default for Placements {
    fn default() -> Self {
        let table = Arc::new(Table::new(&[], 2, 0));
        let placement = Arc::new(Placement::new(Arc::clone(&table), Vec::new()));
        Self {
            list: List {
                number: 0,
                weights: Vec::new(),
                backends: Vec::new(),
                placement,
                fully_listed: BTreeSet::new(),
            },
            table,
            services: Services::default(),
            retention: 0,
            scan: None,
            next_scan: Nanos::MAX,
            first_scan: Nanos::ZERO,
            is_urgent: false,
            unseen: BTreeMap::new(),
            unseen_direct: 0,
            deviates: false,
            outgoing: None,
            incoming: None,
            probes: Probes::default(),
            counts: Counts::default(),
            scans: 0,
            next_overflow_event: Nanos::ZERO,
            fetch: None,
        }
    }
}

impl Placements {
    /// Returns the ID of this member's list of flow-to-target assignments; 0 for none.
    pub(crate) const fn number(&self) -> u64 {
        self.list.number
    }

    /// Returns the target weights and flow-to-target assignments for a member that becomes the
    /// owner, and schedules its first scan of the flow tables.
    pub(crate) fn inherit(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        previous: Option<Owner>,
    ) -> (&[(u64, u32)], Arc<Placement>) {
        (self.scan, self.fetch) = (None, None);
        // The first owner has no flows to wait for, and its standbys have no list until it scans.
        self.first_scan = now.plus_ms(previous.map_or(0, |_| limits::FIRST_FLOW_SCAN_MS));
        self.next_scan = self.first_scan;
        self.is_urgent = true;
        self.probes = Probes::default();
        self.end_outgoing(cx);

        let listed = self.list.placement.exceptions().iter().map(|&(flow, backend)| {
            let is_tcp = flow.protocol() == ipv4::PROTOCOL_TCP;
            (flow, Unseen::inherited(backend, now, if is_tcp { TCP_IDLE_S } else { OTHER_IDLE_S }))
        });
        self.unseen = listed.collect();
        self.deviates = !self.unseen.is_empty();
        self.counts.inherit(cx, now, &self.list);
        (&self.list.weights, Arc::clone(&self.list.placement))
    }

    /// Abandons the scan in progress, whose findings a change has outdated, and schedules another.
    fn scan_soon(&mut self, now: Nanos) {
        (self.scan, self.is_urgent) = (None, true);
        let soon = now.plus_ms(limits::FLOW_SCAN_DELAY_MS).max(self.first_scan);
        self.next_scan = self.next_scan.min(soon);
    }

    /// Returns the time at which [`Targets::scan_flows`] next has work to do.
    pub(crate) fn due(&self) -> Nanos {
        self.scan_due().min(self.probes.due())
    }

    fn scan_due(&self) -> Nanos {
        self.scan.as_ref().map_or(self.next_scan, |scan| scan.due)
    }

    /// Returns the requested part of the list of flow-to-target assignments, unless the list has
    /// been replaced.
    fn part(&self, request: &ListRequest) -> Option<Part> {
        let List { number, weights, backends, placement, fully_listed } = &self.list;
        let mut backends = backends.chunks(limits::BACKEND_WEIGHTS_PER_PART);
        let mut parts = placement.exceptions().chunks(limits::PLACEMENTS_PER_PART);
        // An empty list still has one part, which carries the weights.
        let last = u32::try_from(parts.len().max(backends.len()).saturating_sub(1)).ok()?;
        let wanted = request.number == *number && request.part <= last;
        let elsewhere = parts.nth(request.part as usize).map(<[_]>::to_vec);
        wanted.then(|| Part {
            number: *number,
            part: request.part,
            last: request.part == last,
            weights: if request.part == 0 { weights.clone() } else { Vec::new() },
            services_digest: placement.services().map.digest(),
            backends: backends.nth(request.part as usize).map(<[_]>::to_vec).unwrap_or_default(),
            elsewhere: elsewhere.unwrap_or_default(),
            fully_listed: fully_listed
                .iter()
                .filter(|_| request.part == last)
                .map(|id| id.0)
                .collect(),
        })
    }
}

impl Targets {
    /// Scans the workers' flow tables for flows whose target differs from the Maglev table's
    /// choice, and counts the open flows. A scan runs soon after the Maglev table changes, and
    /// periodically because flows begin and end.
    pub(crate) fn scan_flows(
        &mut self,
        cx: &mut Context,
        tables: &TablesKeeper,
        succession: &mut Succession,
        ike: &mut Ike,
        now: Nanos,
    ) {
        let Some(owner) = cx.ownership.owner() else { return };
        let placements = &mut self.placements;
        let retention = tables.retention().version();
        let balancer = &tables.balancer;
        if !Arc::ptr_eq(&placements.table, balancer.maglev())
            || !placements.services.is_same(balancer.services())
            || placements.retention != retention
        {
            placements.services = balancer.services().clone();
            placements.retention = retention;
            placements.table = Arc::clone(balancer.maglev());
            placements.scan_soon(now);
        }
        // An SA that changes workers leaves its flow entries behind, so its flows would be placed
        // by the table again.
        let list = &placements.list;
        let is_outdated = list.weights != balancer.weights()
            || !list.placement.services().is_same(balancer.services());
        ike.pin_children(is_outdated || placements.deviates);
        placements.probes.send(cx, now);
        if now < placements.scan_due() {
            return;
        }
        if placements.scan.as_ref().is_some_and(|scan| !matches!(scan.stage, Stage::Worker(_))) {
            return self.continue_scan(cx, tables, succession, now);
        }

        placements.next_scan = now.plus_ms(limits::FLOW_SCAN_MIN_MS);
        if placements.scan.take().is_some() {
            // A worker did not answer.
            return;
        }
        placements.scans = placements.scans.wrapping_add(1);
        let Epoch(epoch) = owner.epoch;
        let query = SCAN_BIT | (epoch << 32) | u64::from(placements.scans);
        let tally = Tally::new(tables, &cx.config, placements.probes.plan(cx, tables, now));
        let inherited = placements.first_scan.plus_ms(crate::nat::EXPIRY_PASS_MS);
        let scan = placements.scan.insert(Scan {
            query,
            stage: Stage::Worker(0),
            due: now,
            inherited,
            tally,
        });
        scan.query_worker(cx, now, 0, 0);
        placements.is_urgent = false;
    }

    /// Notes whether the cluster has SAs or serves direct clients. Otherwise no flow can be open.
    pub(crate) fn observe_sas(&mut self, cx: &Context, now: Nanos) {
        let state = cx.replica.state();
        let admits_clients = || cx.config.services().iter().any(|it| it.direct.is_some());
        if state.children().len() > 0 || state.owner().is_some() && admits_clients() {
            self.placements.counts.note_possible_flows(now);
        }
    }

    /// Returns whether the flow table scan in progress waits for this worker's answer to this
    /// query. An answer may also belong to a scan that was abandoned.
    pub(crate) fn awaits_flows(&self, worker: u32, query: u64) -> bool {
        let Placements { scan, outgoing, .. } = &self.placements;
        scan.as_ref().is_some_and(|it| (it.stage, it.query) == (Stage::Worker(worker), query))
            || outgoing.as_ref().is_some_and(|it| it.awaits(worker, query))
    }

    /// Handles the part of a worker's flow table that the scan [waits for](Self::awaits_flows).
    pub(crate) fn on_scanned_flows(
        &mut self,
        cx: &mut Context,
        tables: &TablesKeeper,
        succession: &mut Succession,
        now: Nanos,
        flows: &[FlowInfo],
        next: Option<u32>,
    ) {
        let Some(scan) = &mut self.placements.scan else {
            return self.placements.on_kept_flows(cx, now, flows, next);
        };
        let Stage::Worker(worker) = scan.stage else { return };
        for flow in flows {
            self.placements.unseen.remove(&flow.key);
            scan.tally.add(tables, &cx.config, now, flow);
        }

        if let Some((worker, place)) = scan::next_query(cx, worker, next) {
            return scan.query_worker(cx, now, worker, place);
        }
        scan.stage = Stage::Inherited { after: None };
        self.continue_scan(cx, tables, succession, now);
    }

    /// Does the next step of a scan that has all flows of the workers, and uses its final result.
    fn continue_scan(
        &mut self,
        cx: &mut Context,
        tables: &TablesKeeper,
        succession: &mut Succession,
        now: Nanos,
    ) {
        let placements = &mut self.placements;
        if let Some(scan) = &mut placements.scan {
            scan.step(tables, &cx.config, now, &mut placements.unseen);
        }
        let Some(scan) = placements.scan.take_if(|it| it.stage == Stage::Done) else { return };

        let pause_ms = scan.tally.entries / limits::FLOWS_SCANNED_PER_MS;
        placements.next_scan =
            now.plus_ms(pause_ms.clamp(limits::FLOW_SCAN_MIN_MS, limits::FLOW_SCAN_MS));
        let findings = scan.tally.finish();
        let fully_listed = placements.count(cx, now, &findings);
        placements.probes.start(now, findings.probes);
        placements.deviates = findings.deviates;
        placements.unseen_direct = findings.unseen_direct;

        let placement = Placement::new(Arc::clone(&placements.table), findings.exceptions);
        let placement = Arc::new(placement.with_services(placements.services.clone()));
        let backends: Vec<(u64, u32)> = placements.services.weights().collect();
        let (weights, list) = (tables.balancer.weights(), &mut placements.list);
        if list.weights == weights
            && list.backends == backends
            && list.placement.services().map.digest() == placements.services.map.digest()
            && list.placement.exceptions() == placement.exceptions()
            && list.fully_listed == fully_listed
            && list.number != 0
        {
            // The list now shares the current services, so it no longer counts as outdated.
            list.placement = placement;
            return;
        }
        let number = scan.query & !SCAN_BIT;
        *list = List { number, weights: weights.to_vec(), backends, placement, fully_listed };
        // Announce the new list to the other members immediately.
        succession.send_status_now(now);
        if findings.left_out > 0 && now >= placements.next_overflow_event {
            placements.next_overflow_event = now.plus_ms(limits::FLOW_SCAN_MS);
            cx.out.event(MemberEvent::PlacementsLeftOut { connections: findings.left_out });
        }
    }

    /// Starts or continues fetching the owner's list of flow-to-target assignments if this member
    /// does not have the list `number`.
    pub(crate) fn on_list_number(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        from: MemberId,
        number: u64,
    ) {
        let is_wanted = number != 0 && number != self.placements.number();
        let from_owner = cx.replica.leader() == Some(from) && cx.ownership.claim().is_none();
        if from_owner && number == self.placements.number() {
            self.placements.counts.confirm(now);
        }
        if !is_wanted || !from_owner || cx.config.is_witness() {
            return;
        }
        let fetch = self.placements.fetch.take().filter(|fetch| fetch.number == number);
        let waits = |fetch: &Fetch| now.ms_since(fetch.asked) < limits::PLACEMENT_PART_TIMEOUT_MS;
        let is_waiting = fetch.as_ref().is_some_and(waits);
        self.placements.fetch = Some(fetch.unwrap_or_else(|| Fetch::new(number, now)));
        if !is_waiting {
            self.request_part(cx, now, from);
        }
    }

    fn request_part(&mut self, cx: &mut Context, now: Nanos, owner: MemberId) {
        let Some(fetch) = &mut self.placements.fetch else { return };
        fetch.asked = now;
        let request = ListRequest { number: fetch.number, part: fetch.part };
        cx.out.send(owner, &MemberMessage::AskPlacements(request));
    }

    /// Answers another member's request for a part of the list of flow-to-target assignments.
    pub(crate) fn on_ask_placements(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        from: MemberId,
        request: &ListRequest,
    ) {
        let placements = &mut self.placements;
        let Some(part) = placements.part(request) else { return };
        if part.last {
            placements.counts.note_sent(from);
        } else if !placements.is_urgent {
            // Over a slow link, a long list could otherwise be replaced before every fetch ends.
            let next_request = now.plus_ms(limits::PLACEMENT_PART_TIMEOUT_MS);
            placements.next_scan = placements.next_scan.max(next_request);
        }
        cx.out.send(from, &MemberMessage::Placements(part));
    }

    /// Handles a received part of the owner's list of flow-to-target assignments.
    pub(crate) fn on_placements(
        &mut self,
        cx: &mut Context,
        tables: &TablesKeeper,
        now: Nanos,
        from: MemberId,
        part: Part,
    ) {
        let expected = |fetch: &Fetch| {
            (fetch.number, fetch.part) == (part.number, part.part)
                && (fetch.part as usize) < limits::PLACEMENTS_MAX / limits::PLACEMENTS_PER_PART
                && fetch.backends.len() + part.backends.len() <= limits::BACKENDS_MAX
        };
        // Until this member has the same services as the owner, the request times out and is
        // repeated.
        let map = &tables.balancer.services().map;
        if part.services_digest != map.digest() {
            return;
        }
        if cx.ownership.claim().is_some() || !self.placements.fetch.as_ref().is_some_and(expected) {
            return;
        }
        let Some(mut fetch) = self.placements.fetch.take() else { return };
        fetch.weights.extend(part.weights);
        fetch.backends.extend(part.backends);
        fetch.elsewhere.extend(part.elsewhere);
        if !part.last {
            fetch.part = fetch.part.saturating_add(1);
            self.placements.fetch = Some(fetch);
            return self.request_part(cx, now, from);
        }
        let table = tables.balancer.table_of(&cx.config, &fetch.weights);
        let Fetch { number, weights, backends, elsewhere, .. } = fetch;
        let by_id: BTreeMap<u64, u32> = backends.iter().copied().collect();
        let weight_of = |id| by_id.get(&id).copied().unwrap_or(0);
        let services = Services::with_weights(Arc::clone(map), weight_of);
        let placement = Arc::new(Placement::new(table, elsewhere).with_services(services));
        let fully_listed = part.fully_listed.into_iter().map(TargetId).collect();
        self.placements.counts.replace(&cx.config, placement.exceptions(), BTreeMap::new());
        self.placements.counts.confirm(now);
        self.placements.list = List { number, weights, backends, placement, fully_listed };
    }
}

impl Fetch {
    fn new(number: u64, now: Nanos) -> Self {
        Self {
            number,
            part: 0,
            asked: now,
            weights: Vec::new(),
            backends: Vec::new(),
            elsewhere: Vec::new(),
        }
    }
}
