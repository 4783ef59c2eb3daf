//! Replicates to the standbys the flows whose target differs from the one in the Maglev table.
//!
//! A flow keeps its target when the set of targets changes, but only its worker knows that. Without
//! this list, a successor would send the flow to the table's target, which would reset the
//! connection.
//!
//! ```text
//!   owner      the table changes ---> scans its workers' flow tables, in batches
//!                                          |
//!              bulletin: ID of the list <--'  (list = deviating flows + table weights)
//!   standby        '---> new ID? fetches the list part by part ---> Placement
//!                                                                       |
//!              takes over: publishes the list to its workers <----------'
//! ```
//!
//! A list stays correct for as long as its flows live, however the table changes, so a standby that
//! takes over before it has the newest list uses the previous list. The owner does not track which
//! standby has which list; standbys ask for what they lack.

mod wire;

pub(crate) use wire::{ListRequest, Part, PartWire, RequestWire};

use crate::config::MemberConfig;
use crate::event::MemberEvent;
use crate::limits;
use crate::member::Member;
use crate::networks::tables::TablesKeeper;
use crate::succession::messages::MemberMessage;
use holdfast_cluster::{Epoch, MemberId, TargetId};
use holdfast_datapath::{FlowInfo, Placement, TCP_IDLE_S, WorkerCommand};
use holdfast_maglev::Table;
use holdfast_packet::{Flow, Nanos};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The bit that distinguishes a scan's worker queries from operators' queries, whose IDs are small.
const LOOKING: u64 = 1 << 63;

/// A flow placement list, as exchanged between members.
#[derive(Debug, Clone)]
struct List {
    /// The list's ID, unique across all owners; 0 before the first list.
    number: u64,
    /// The ID and weight of each target in the list's Maglev table.
    weights: Vec<(u64, u32)>,
    placement: Arc<Placement>,
}

/// A scan of all workers' flow tables.
#[derive(Debug)]
struct Look {
    /// The ID of this scan's worker queries.
    question: u64,
    /// The worker that is being queried.
    worker: u32,
    /// The deadline for the worker's answer.
    until: Nanos,
    elsewhere: Vec<(Flow, u64)>,
    /// Closed and half-open connections and single datagrams, which are listed only if room is
    /// left.
    brief: Vec<(Flow, u64)>,
    /// The number of flows that did not fit into the list.
    left_out: u64,
    /// The flows inherited from an earlier owner that no worker has seen yet.
    unmet: BTreeMap<Flow, u64>,
}

/// A list that is being fetched from the owner.
#[derive(Debug)]
struct Fetch {
    number: u64,
    /// The part that was asked for last.
    part: u32,
    asked: Nanos,
    weights: Vec<(u64, u32)>,
    elsewhere: Vec<(Flow, u64)>,
}

/// This member's flow placement list, and any scan or fetch in progress.
#[derive(Debug)]
pub(crate) struct Placements {
    list: List,
    /// The Maglev table at the last scan, or at the time when this member became the owner.
    table: Arc<Table>,
    /// The version of the retention rules' outcome at the last scan.
    retention: u64,
    look: Option<Look>,
    /// The time of the next scan.
    next_look: Nanos,
    /// The earliest time of the first scan.
    first_look: Nanos,
    /// The time after which inherited flows that no worker has seen count as ended.
    unmet_until: Nanos,
    /// The number of scans so far.
    looks: u32,
    coming: Option<Fetch>,
}

impl Default for Placements {
    fn default() -> Self {
        let table = Arc::new(Table::new(&[], 2, 0));
        let placement = Arc::new(Placement::new(Arc::clone(&table), Vec::new()));
        Self {
            list: List { number: 0, weights: Vec::new(), placement },
            table,
            retention: 0,
            look: None,
            next_look: Nanos::MAX,
            first_look: Nanos::ZERO,
            unmet_until: Nanos::ZERO,
            looks: 0,
            coming: None,
        }
    }
}

impl Placements {
    /// Returns the ID of this member's list; 0 for none.
    pub(crate) const fn number(&self) -> u64 {
        self.list.number
    }

    /// Returns the target weights and flow placements for a member that becomes the owner, and
    /// schedules its first scan.
    pub(crate) fn inherit(&mut self, now: Nanos) -> (&[(u64, u32)], Arc<Placement>) {
        (self.look, self.coming) = (None, None);
        self.first_look = now.plus_ms(limits::FIRST_FLOW_SCAN_MS);
        self.next_look = self.first_look;
        self.unmet_until = now.plus_secs(TCP_IDLE_S);
        (&self.list.weights, Arc::clone(&self.list.placement))
    }

    /// Returns the time at which [`Member::look_at_placements`] next has work to do.
    pub(crate) fn due(&self) -> Nanos {
        self.look.as_ref().map_or(self.next_look, |look| look.until)
    }

    /// Returns the requested part, unless the list has been replaced.
    fn part(&self, request: &ListRequest) -> Option<Part> {
        let List { number, weights, placement } = &self.list;
        let mut parts = placement.elsewhere().chunks(limits::PLACEMENTS_PER_PART);
        // An empty list still has one part, which carries the weights.
        let last = u32::try_from(parts.len().saturating_sub(1)).ok()?;
        let wanted = request.number == *number && request.part <= last;
        let elsewhere = parts.nth(request.part as usize).map(<[_]>::to_vec);
        wanted.then(|| Part {
            number: *number,
            part: request.part,
            last: request.part == last,
            weights: if request.part == 0 { weights.clone() } else { Vec::new() },
            elsewhere: elsewhere.unwrap_or_default(),
        })
    }
}

impl Look {
    fn take(&mut self, flow: Flow, target: u64) {
        if self.elsewhere.len() < limits::PLACEMENTS_MAX {
            self.elsewhere.push((flow, target));
        } else {
            self.left_out = self.left_out.saturating_add(1);
        }
    }
}

/// Returns whether a flow stays with a target that the table does not name for it. A flow that must
/// leave its target is not listed, or a successor would send it back there.
fn stays_elsewhere(
    (tables, config): (&TablesKeeper, &MemberConfig),
    flow: &Flow,
    target: u64,
) -> bool {
    tables.maglev().lookup(tables.spread_hash(config, flow)) != Some(target)
        && tables.retention().keeps(TargetId(target)).includes(flow.protocol())
}

impl Member {
    /// Scans for flows that deviate from the Maglev table. A scan runs soon after the table
    /// changes, and periodically because flows end.
    pub(crate) fn look_at_placements(&mut self, now: Nanos) {
        let Some(owner) = self.cx.ownership.owner() else { return };
        let placements = &mut self.targets.placements;
        let retention = self.tables.retention().version();
        if !Arc::ptr_eq(&placements.table, self.tables.maglev())
            || placements.retention != retention
        {
            placements.retention = retention;
            placements.table = Arc::clone(self.tables.maglev());
            placements.look = None;
            let soon = now.plus_ms(limits::FLOW_SCAN_DELAY_MS).max(placements.first_look);
            placements.next_look = placements.next_look.min(soon);
        }
        // An SA that changes workers leaves its flow entries behind, so its flows would be placed
        // by the table again.
        let list = &placements.list;
        let is_outdated = list.weights != self.tables.weights();
        self.ike.pin_children(is_outdated || !list.placement.elsewhere().is_empty());
        if now < placements.due() {
            return;
        }
        placements.next_look = now.plus_ms(limits::LOOK_MS);
        if placements.look.take().is_some() {
            // A worker did not answer.
            return;
        }
        placements.looks = placements.looks.wrapping_add(1);
        let Epoch(epoch) = owner.epoch;
        let question = LOOKING | (epoch << 32) | u64::from(placements.looks);
        let inherited = self.tables.inherited().filter(|_| now < placements.unmet_until);
        placements.look = Some(Look {
            question,
            worker: 0,
            until: now,
            elsewhere: Vec::new(),
            brief: Vec::new(),
            left_out: 0,
            unmet: inherited
                .map(Placement::elsewhere)
                .unwrap_or_default()
                .iter()
                .copied()
                .collect(),
        });
        self.look_on(now, 0, 0);
    }

    fn look_on(&mut self, now: Nanos, worker: u32, place: u32) {
        let Some(look) = &mut self.targets.placements.look else { return };
        (look.worker, look.until) = (worker, now.plus_ms(limits::FLOW_LIST_PATIENCE_MS));
        let question = look.question;
        self.cx.out.command(worker, WorkerCommand::list_flows(question, place));
    }

    /// Handles part of a worker's flow table. Returns false if it answers an operator's query
    /// rather than a scan.
    pub(crate) fn on_looked(
        &mut self,
        now: Nanos,
        (worker, question): (u32, u64),
        flows: &[FlowInfo],
        next: Option<u32>,
    ) -> bool {
        let placements = &mut self.targets.placements;
        let asked = |look: &&mut Look| (look.worker, look.question) == (worker, question);
        let Some(look) = placements.look.as_mut().filter(asked) else {
            // This may answer a scan that was abandoned.
            return question & LOOKING != 0;
        };
        for flow in flows {
            look.unmet.remove(&flow.key);
            if !stays_elsewhere((&self.tables, &self.cx.config), &flow.key, flow.target) {
                continue;
            }
            if !flow.is_brief {
                look.take(flow.key, flow.target);
            } else if look.brief.len() < limits::PLACEMENTS_MAX {
                look.brief.push((flow.key, flow.target));
            }
        }
        match next {
            Some(place) => self.look_on(now, worker, place),
            None if worker.saturating_add(1) < self.cx.config.workers() => {
                self.look_on(now, worker.saturating_add(1), 0);
            }
            None => self.conclude_look(now),
        }
        true
    }

    fn conclude_look(&mut self, now: Nanos) {
        let placements = &mut self.targets.placements;
        let Some(mut look) = placements.look.take().filter(|_| self.cx.ownership.owner().is_some())
        else {
            return;
        };
        for (flow, target) in std::mem::take(&mut look.unmet) {
            if stays_elsewhere((&self.tables, &self.cx.config), &flow, target) {
                look.take(flow, target);
            }
        }
        look.brief.truncate(limits::PLACEMENTS_MAX.saturating_sub(look.elsewhere.len()));
        look.elsewhere.append(&mut look.brief);
        let placement = Placement::new(Arc::clone(&placements.table), look.elsewhere);
        let (weights, list) = (self.tables.weights(), &mut placements.list);
        if list.weights == weights && list.placement.elsewhere() == placement.elsewhere() {
            return;
        }
        let number = look.question & !LOOKING;
        *list = List { number, weights: weights.to_vec(), placement: Arc::new(placement) };
        // Announce the new list to the other members immediately.
        self.succession.tell_now(now);
        if look.left_out > 0 {
            self.cx.out.event(MemberEvent::PlacementsLeftOut { connections: look.left_out });
        }
    }

    /// Starts or continues fetching the owner's list if this member does not have the list
    /// `number`.
    pub(crate) fn on_list_number(&mut self, now: Nanos, from: MemberId, number: u64) {
        let is_wanted = number != 0 && number != self.targets.placements.number();
        let from_owner =
            self.cx.replica.leader() == Some(from) && self.cx.ownership.claim().is_none();
        if !is_wanted || !from_owner || self.cx.config.is_witness() {
            return;
        }
        let coming = self.targets.placements.coming.take().filter(|coming| coming.number == number);
        let waits = |coming: &Fetch| now.ms_since(coming.asked) < limits::LIST_PATIENCE_MS;
        let is_waiting = coming.as_ref().is_some_and(waits);
        self.targets.placements.coming = Some(coming.unwrap_or_else(|| Fetch::new(number, now)));
        if !is_waiting {
            self.ask_for_part(now, from);
        }
    }

    fn ask_for_part(&mut self, now: Nanos, owner: MemberId) {
        let Some(coming) = &mut self.targets.placements.coming else { return };
        coming.asked = now;
        let request = ListRequest { number: coming.number, part: coming.part };
        self.cx.out.send(owner, &MemberMessage::AskPlacements(request));
    }

    /// Answers another member's request for a part of the list.
    pub(crate) fn on_ask_placements(&mut self, from: MemberId, request: &ListRequest) {
        if let Some(part) = self.targets.placements.part(request) {
            self.cx.out.send(from, &MemberMessage::Placements(part));
        }
    }

    /// Handles a received part of the owner's list.
    pub(crate) fn on_placements(&mut self, now: Nanos, from: MemberId, part: Part) {
        let expected = |coming: &Fetch| {
            (coming.number, coming.part) == (part.number, part.part)
                && (coming.part as usize) < limits::PLACEMENTS_MAX / limits::PLACEMENTS_PER_PART
        };
        if self.cx.ownership.claim().is_some()
            || !self.targets.placements.coming.as_ref().is_some_and(expected)
        {
            return;
        }
        let Some(mut coming) = self.targets.placements.coming.take() else { return };
        coming.weights.extend(part.weights);
        coming.elsewhere.extend(part.elsewhere);
        if !part.last {
            coming.part = coming.part.saturating_add(1);
            self.targets.placements.coming = Some(coming);
            return self.ask_for_part(now, from);
        }
        let table = self.tables.table_of(&self.cx.config, &coming.weights);
        let placement = Arc::new(Placement::new(table, coming.elsewhere));
        self.targets.placements.list =
            List { number: coming.number, weights: coming.weights, placement };
    }
}

impl Fetch {
    fn new(number: u64, now: Nanos) -> Self {
        Self { number, part: 0, asked: now, weights: Vec::new(), elsewhere: Vec::new() }
    }
}
