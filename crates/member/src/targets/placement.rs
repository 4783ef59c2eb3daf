//! Which connections are not where the targets' table has them, told to whoever may take over.
//!
//! A connection keeps its target when the set of targets changes. Its worker knows that, and a successor has other
//! workers: without a word it would place the connection by the table, at a target that ends it.
//!
//! ```text
//!   owner      the table changes ---> looks through its workers' connections, a piece at a time
//!                                          |
//!              bulletin: number of the list <--- those that differ, and the table
//!   standby        '---> another one than mine? asks for it, part after part ---> Placement
//!                                                                                    |
//!              takes over: the tables of its workers have it <-----------------------'
//! ```
//!
//! A list is true for as long as its connections live, whatever the table becomes; so who takes over before it has
//! the newest one goes by the one before. The owner keeps no account of who has which: who lacks one asks.

mod wire;

pub(crate) use wire::{ListRequest, Part, PartWire, RequestWire};

use crate::config::MemberConfig;
use crate::event::MemberEvent;
use crate::limits;
use crate::member::Member;
use crate::networks::tables::TablesKeeper;
use crate::succession::bulletin::MemberMessage;
use holdfast_cluster::{Epoch, MemberId, TargetId};
use holdfast_datapath::{FlowInfo, Placement, TCP_IDLE_S, WorkerCommand};
use holdfast_maglev::Table;
use holdfast_packet::{Flow, Nanos};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Marks the questions to workers that are not an operator's, whose numbers are small.
const LOOKING: u64 = 1 << 63;

/// Where connections are, as the others are told or were told.
#[derive(Debug, Clone)]
struct List {
    /// Names it among all of all owners; 0 before there was any.
    number: u64,
    /// Id and weight of the targets in its table.
    weights: Vec<(u64, u32)>,
    placement: Arc<Placement>,
}

/// A look through the connections of all workers.
#[derive(Debug)]
struct Look {
    /// Names the questions of this look.
    question: u64,
    /// Who was asked for a piece of its connections.
    worker: u32,
    /// When it is given up.
    until: Nanos,
    elsewhere: Vec<(Flow, u64)>,
    /// Closed and half-open connections and single datagrams. They get the room that the others leave.
    brief: Vec<(Flow, u64)>,
    /// How many more there are.
    left_out: u64,
    /// Connections of an earlier owner that no worker has met yet.
    unmet: BTreeMap<Flow, u64>,
}

/// A list on its way from the owner.
#[derive(Debug)]
struct Coming {
    number: u64,
    /// The part that was asked for last.
    part: u32,
    asked: Nanos,
    weights: Vec<(u64, u32)>,
    elsewhere: Vec<(Flow, u64)>,
}

/// What a member knows of where connections are.
#[derive(Debug)]
pub(crate) struct Placements {
    list: List,
    /// The table of the last look, or that which was there when this member became the owner.
    table: Arc<Table>,
    /// The version of the retention rules' outcome at the last look.
    retention: u64,
    look: Option<Look>,
    /// When this owner looks next.
    next_look: Nanos,
    /// When it may look first.
    first_look: Nanos,
    /// After this moment connections that no worker of it has met are over.
    unmet_until: Nanos,
    /// Looks so far.
    looks: u32,
    coming: Option<Coming>,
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
    /// The list that this member has; 0 for none.
    pub(crate) const fn number(&self) -> u64 {
        self.list.number
    }

    /// Where the connections are that this member takes over, and the weights of the targets in that table.
    pub(crate) fn inherit(&mut self, now: Nanos) -> (&[(u64, u32)], Arc<Placement>) {
        (self.look, self.coming) = (None, None);
        self.first_look = now.plus_ms(limits::FIRST_LOOK_MS);
        self.next_look = self.first_look;
        self.unmet_until = now.plus_secs(TCP_IDLE_S);
        (&self.list.weights, Arc::clone(&self.list.placement))
    }

    /// When [`Member::look_at_placements`] has something to do.
    pub(crate) fn due(&self) -> Nanos {
        self.look.as_ref().map_or(self.next_look, |look| look.until)
    }

    /// One part of the list, if it is still the one that is meant.
    fn part(&self, request: &ListRequest) -> Option<Part> {
        let List { number, weights, placement } = &self.list;
        let mut parts = placement.elsewhere().chunks(limits::PLACEMENTS_PER_PART);
        // An empty list has one part, too: its table.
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

/// Returns whether a flow stays with a target that the table does not name for it. A flow that must leave its target is
/// not listed, or a successor would send it back there.
fn stays_elsewhere(
    (tables, config): (&TablesKeeper, &MemberConfig),
    flow: &Flow,
    target: u64,
) -> bool {
    tables.maglev().lookup(tables.spread_hash(config, flow)) != Some(target)
        && tables.retention().keeps(TargetId(target)).includes(flow.protocol())
}

impl Member {
    /// Looks which connections of this owner are not where its table has them: soon after the table changed, and now
    /// and then, because connections end.
    pub(crate) fn look_at_placements(&mut self, now: Nanos) {
        let Some(owner) = self.ownership.owner() else { return };
        let placements = &mut self.targets.placements;
        let retention = self.tables.retention().version();
        if !Arc::ptr_eq(&placements.table, self.tables.maglev())
            || placements.retention != retention
        {
            placements.retention = retention;
            placements.table = Arc::clone(self.tables.maglev());
            placements.look = None;
            let soon = now.plus_ms(limits::LOOK_PAUSE_MS).max(placements.first_look);
            placements.next_look = placements.next_look.min(soon);
        }
        // An SA that changes workers leaves its flow entries behind, so its flows would be placed by the table again.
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
        self.command(worker, WorkerCommand::list_flows(question, place));
    }

    /// A worker has listed a piece of its connections. False when it was an operator who asked.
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
            // Of a look that was given up.
            return question & LOOKING != 0;
        };
        for flow in flows {
            look.unmet.remove(&flow.key);
            if !stays_elsewhere((&self.tables, &self.config), &flow.key, flow.target) {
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
            None if worker.saturating_add(1) < self.config.workers() => {
                self.look_on(now, worker.saturating_add(1), 0);
            }
            None => self.conclude_look(now),
        }
        true
    }

    fn conclude_look(&mut self, now: Nanos) {
        let placements = &mut self.targets.placements;
        let Some(mut look) = placements.look.take().filter(|_| self.ownership.owner().is_some())
        else {
            return;
        };
        for (flow, target) in std::mem::take(&mut look.unmet) {
            if stays_elsewhere((&self.tables, &self.config), &flow, target) {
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
        // The others hear of it at once.
        self.succession.tell_now(now);
        if look.left_out > 0 {
            self.event(MemberEvent::PlacementsLeftOut { connections: look.left_out });
        }
    }

    /// The owner has this list of connections.
    pub(crate) fn on_list_number(&mut self, now: Nanos, from: MemberId, number: u64) {
        let is_wanted = number != 0 && number != self.targets.placements.number();
        let from_owner = self.replica.leader() == Some(from) && self.ownership.claim().is_none();
        if !is_wanted || !from_owner || self.config.is_witness() {
            return;
        }
        let coming = self.targets.placements.coming.take().filter(|coming| coming.number == number);
        let waits = |coming: &Coming| now.ms_since(coming.asked) < limits::LIST_PATIENCE_MS;
        let is_waiting = coming.as_ref().is_some_and(waits);
        self.targets.placements.coming = Some(coming.unwrap_or_else(|| Coming::new(number, now)));
        if !is_waiting {
            self.ask_for_part(now, from);
        }
    }

    fn ask_for_part(&mut self, now: Nanos, owner: MemberId) {
        let Some(coming) = &mut self.targets.placements.coming else { return };
        coming.asked = now;
        let request = ListRequest { number: coming.number, part: coming.part };
        self.tell(owner, &MemberMessage::AskPlacements(request));
    }

    /// Another member lacks a part of the list.
    pub(crate) fn on_ask_placements(&mut self, from: MemberId, request: &ListRequest) {
        if let Some(part) = self.targets.placements.part(request) {
            self.tell(from, &MemberMessage::Placements(part));
        }
    }

    /// A part of the owner's list came.
    pub(crate) fn on_placements(&mut self, now: Nanos, from: MemberId, part: Part) {
        let expected = |coming: &Coming| {
            (coming.number, coming.part) == (part.number, part.part)
                && (coming.part as usize) < limits::PLACEMENTS_MAX / limits::PLACEMENTS_PER_PART
        };
        if self.ownership.claim().is_some()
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
        let table = self.tables.table_of(&self.config, &coming.weights);
        let placement = Arc::new(Placement::new(table, coming.elsewhere));
        self.targets.placements.list =
            List { number: coming.number, weights: coming.weights, placement };
    }
}

impl Coming {
    fn new(number: u64, now: Nanos) -> Self {
        Self { number, part: 0, asked: now, weights: Vec::new(), elsewhere: Vec::new() }
    }
}
