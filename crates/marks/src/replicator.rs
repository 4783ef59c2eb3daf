//! One member's part in the protocol: mirroring, reading at a takeover, and leading.

use crate::budget::CpuBudget;
use crate::collector::Collector;
use crate::link::Link;
use crate::message::{Body, Message};
use crate::table::{Delta, Encoding, Table, Version};
use crate::waits::LongestWait;
use crate::{Bottleneck, Marks, Order, Output, Report, View};
use holdfast_cluster::{MemberId, Mutation, mutated};
use holdfast_datapath::MarkCells;

use holdfast_ipsec::SaId;
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The shortest time between two batches. A packet after a longer pause starts a batch at once.
pub const BATCH_INTERVAL_US: u64 = 500;

/// The time between batches while no packet waits. They carry the marks of exempt SAs, find
/// restarted members, and measure the wait.
const IDLE_INTERVAL_MS: u64 = 100;

/// The maximum number of unreleased batches. Beyond it, each batch replaces the previous one.
const BATCHES_MAX: usize = 1_024;

#[derive(Debug)]
struct Batch {
    number: u64,
    collected_at: Nanos,
    tickets: Vec<u64>,
}

#[derive(Debug)]
enum Role {
    Following,
    Reading,
    Leading(Box<Lead>),
}

#[derive(Debug, Default)]
struct Lead {
    batches: VecDeque<Batch>,
    collected_at: Nanos,
    /// The time by which the CPU budget lengthens the pause after the last batch.
    rest_ns: u64,
    /// Whether the rest includes the work of the last batch.
    is_rest_fixed: bool,
    /// Whether packets pass without a batch, because this member is the only voter.
    is_open: bool,
    /// The batch that answers an [`Order::Flush`], and the order's number.
    flush: Option<(u64, u64)>,
    /// The batch whose wait is being measured, and its time.
    timed: Option<(u64, Nanos)>,
    wait_us: u64,
    longest_wait: LongestWait,
    reported_at: Nanos,
}

/// One member's table of marks, and its replication.
///
/// After any other call, and when a worker has queued packets, call [`advance`](Self::advance), and
/// then drain [`poll_output`](Self::poll_output).
#[derive(Debug)]
pub struct Replicator {
    id: MemberId,
    process: u64,
    /// The highest term seen. Requests of older terms are refused.
    term: u64,
    role: Role,
    view: View,
    table: Table,
    inherited: Marks,
    sampled_at: Nanos,
    workers: Collector,
    budget: CpuBudget,
    links: BTreeMap<MemberId, Link>,
    /// The processes that were reported in the current role.
    reported: BTreeMap<MemberId, u64>,
    outputs: VecDeque<Output>,
}

impl Replicator {
    /// Creates the replicator of a starting process, with the cells of its workers.
    pub fn new(id: MemberId, process: u64, workers: Vec<Arc<MarkCells>>) -> Self {
        Self {
            id,
            process,
            term: 0,
            role: Role::Following,
            view: View::default(),
            table: Table::default(),
            inherited: Marks::new(),
            sampled_at: Nanos::ZERO,
            workers: Collector::new(workers),
            budget: CpuBudget::default(),
            links: BTreeMap::new(),
            reported: BTreeMap::new(),
            outputs: VecDeque::new(),
        }
    }

    /// Returns an SA's mark in this member's table, or 0.
    pub fn mark(&self, sa: SaId) -> u64 {
        self.table.mark(sa).unwrap_or(0)
    }

    /// Returns the number of SAs in this member's table.
    pub fn mark_count(&self) -> usize {
        self.table.marks().len()
    }

    /// Returns the next action to perform.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Notes CPU time that the caller's thread has just spent on this replicator and its messages.
    /// An owner then collects batches less often, if it must to stay within its share of a CPU.
    pub fn note_work(&mut self, now: Nanos, cpu_ns: u64) {
        self.budget.charge(now, cpu_ns);

        // Later turns count toward the next rest, because waking up at its end would postpone this one.
        if let Role::Leading(lead) = &mut self.role
            && !std::mem::replace(&mut lead.is_rest_fixed, true)
        {
            let earliest = lead.collected_at.plus_us(BATCH_INTERVAL_US);
            lead.rest_ns = self.budget.rest_end().since(earliest);
        }
    }

    /// Returns the time until which a follower should read no messages, to stay within that share.
    pub fn rest_end(&self) -> Option<Nanos> {
        matches!(self.role, Role::Following).then(|| self.budget.rest_end())
    }

    /// Executes a command of the controller.
    pub fn handle_order(&mut self, now: Nanos, order: Order) {
        match (order, &mut self.role) {
            (Order::View(view), _) => {
                self.view = view;
                self.follow_view(now);
            }
            (Order::Follow, _) => self.follow(now),
            (Order::Inherit(marks), _) => self.inherited = marks,
            (Order::Read(term), _) => {
                self.follow(now);
                if term > self.term {
                    (self.term, self.role) = (term, Role::Reading);
                    self.follow_view(now);
                }
            }
            (Order::Lead, Role::Reading) => self.lead(now),
            (Order::Flush(number), Role::Leading(lead)) => {
                lead.flush = Some((self.table.version().batch.saturating_add(1), number));
                self.collect(now);
            }
            (Order::Forget(sas), Role::Leading(_)) => {
                self.collect(now);
                sas.into_iter().for_each(|sa| self.table.remove(sa));
            }
            // A newer leader has deposed this member, which its controller will learn from Raft.
            (Order::Lead | Order::Flush(_) | Order::Forget(_), _) => {}
        }
    }

    fn follow(&mut self, now: Nanos) {
        // The marks of packets that passed an open gate must be in the table before it is read.
        self.workers.close(self.term);
        self.collect(now);
        self.role = Role::Following;
        self.links.clear();
        self.reported.clear();
    }

    fn lead(&mut self, now: Nanos) {
        self.table.begin_term(self.term);
        // The first packets must not wait because of the work of a follower or of the takeover.
        self.budget.forgive();
        for (sa, mark) in std::mem::take(&mut self.inherited) {
            self.table.raise(sa, mark, 0);
        }
        self.workers.begin_term();
        self.workers.close(self.term);
        self.reported.clear();
        self.role = Role::Leading(Box::default());
        self.follow_view(now);
        self.outputs.push_back(Output::Report(self.term, Report::Adopted(self.table.marks())));
    }

    fn follow_view(&mut self, now: Nanos) {
        if matches!(self.role, Role::Following) {
            return;
        }
        let configuration = &self.view.configuration;
        self.links.retain(|member, _| configuration.contains(*member));
        for member in configuration.members().into_iter().filter(|member| *member != self.id) {
            self.links.entry(member).or_default();
        }
        let Role::Leading(lead) = &mut self.role else { return };
        let is_open = configuration.reached(|member| (member == self.id).then_some(())).is_some();

        match (std::mem::replace(&mut lead.is_open, is_open), is_open) {
            (false, true) => {
                self.workers.open(|worker| self.outputs.push_back(Output::Wake(worker)))
            }
            (true, false) if !mutated(Mutation::GateStaysOpen) => self.workers.close(self.term),
            _ => {}
        }
        self.collect(now);
    }

    /// Collects the workers' marks in a new batch, if this member leads.
    fn collect(&mut self, now: Nanos) {
        let Role::Leading(lead) = &mut self.role else { return };
        self.table.begin_batch();

        let answering = self.links.values().filter(|link| !link.is_silent(now));
        self.table.trim_journal(answering.flat_map(Link::bases));

        let tickets = self.workers.collect(&mut self.table);
        (lead.collected_at, lead.is_rest_fixed) = (now, false);

        let (Some(tickets), number) = (tickets, self.table.version().batch) else { return };
        lead.batches.truncate(BATCHES_MAX - 1);
        lead.batches.push_back(Batch { number, collected_at: now, tickets });
        lead.timed.get_or_insert((number, now));
    }

    /// Notes that a connection to or from a member is new, so that lost messages are repeated soon.
    pub fn handle_connected(&mut self, now: Nanos, member: MemberId) {
        self.links.get_mut(&member).into_iter().for_each(Link::probe_now);
        self.collect(now);
    }

    /// Handles a message from another member. Returns `false` if the message is malformed.
    pub fn handle_message(&mut self, now: Nanos, from: MemberId, bytes: &[u8]) -> bool {
        let Some(Message { term, serial, body }) = Message::decode(bytes) else { return false };
        match body {
            Body::Reply { process, version, delta } if term == self.term => {
                self.on_reply(now, from, serial, (process, version), delta);
            }
            Body::Reply { .. } => {}
            request => self.on_request(now, from, (term, serial), request),
        }
        true
    }

    fn on_request(
        &mut self,
        now: Nanos,
        from: MemberId,
        (term, serial): (u64, u64),
        request: Body,
    ) {
        if term > self.term {
            self.follow(now);
            self.term = term;
        }
        let is_outdated = term < self.term && !mutated(Mutation::MarksOfOlderTerm);
        if is_outdated || !matches!(self.role, Role::Following) {
            return;
        }
        let mut delta = None;
        match request {
            Body::Read(known) if known < self.table.version() => {
                delta = Some(self.table.since(known, Encoding::Absolute))
            }
            Body::Update(process, update) if process == self.process => self.table.apply(update),
            _ => {}
        }
        let body = Body::Reply { process: self.process, version: self.table.version(), delta };
        self.outputs.push_back(Output::Send(from, Message { term, serial, body }.encode()));
    }

    fn on_reply(
        &mut self,
        now: Nanos,
        from: MemberId,
        serial: u64,
        (process, version): (u64, Version),
        delta: Option<Delta>,
    ) {
        let Some(link) = self.links.get_mut(&from) else { return };
        link.on_reply(now, serial, process, version);
        let report = if matches!(self.role, Role::Reading) {
            delta.into_iter().for_each(|delta| self.table.apply(delta));
            (version <= self.table.version()).then_some(Report::Answered(from, process))
        } else {
            let holds = version.term == self.term || mutated(Mutation::RegisteredWithoutMarks);
            holds.then_some(Report::Holds(from, process))
        };
        if let Some(report) = report
            && self.reported.insert(from, process) != Some(process)
        {
            self.outputs.push_back(Output::Report(self.term, report));
        }
    }

    /// Returns when [`advance`](Self::advance) is due, unless more packets or messages arrive.
    pub fn poll_timeout(&self) -> Option<Nanos> {
        let of_link =
            |link: &Link| [link.probe_due(), self.update_due(link), self.repeat_due(link)];
        self.links.values().flat_map(of_link).chain([self.batch_due()]).flatten().min()
    }

    /// Returns the earliest time of the next batch. Until then, workers need not wake the caller.
    pub fn pause_end(&self) -> Option<Nanos> {
        let Role::Leading(lead) = &self.role else { return None };
        Some(lead.collected_at.plus_us(BATCH_INTERVAL_US).plus_ns(lead.rest_ns))
    }

    fn batch_due(&self) -> Option<Nanos> {
        let Role::Leading(lead) = &self.role else { return None };
        if self.workers.has_new_packets() {
            return self.pause_end();
        }
        Some(lead.collected_at.plus_ms(IDLE_INTERVAL_MS))
    }

    fn update_due(&self, link: &Link) -> Option<Nanos> {
        let is_behind = link.heard.is_some() && link.sent < self.table.version();
        (matches!(self.role, Role::Leading(_)) && is_behind).then(|| link.data_due())?
    }

    fn repeat_due(&self, link: &Link) -> Option<Nanos> {
        let Role::Leading(lead) = &self.role else { return None };
        let oldest = lead.batches.front()?;
        link.repeat_due(Version { term: self.term, batch: oldest.number }, oldest.collected_at)
    }

    /// Collects a batch and sends requests if they are due, and releases the acknowledged packets.
    pub fn advance(&mut self, now: Nanos) {
        let is_due = |due: Option<Nanos>| due.is_some_and(|due| due <= now);
        if is_due(self.batch_due()) {
            self.collect(now);
        }

        self.release(now);
        let mut links = std::mem::take(&mut self.links);
        let mut deltas = BTreeMap::new();
        for (member, link) in &mut links {
            if matches!(self.role, Role::Leading(_))
                && link.is_silent(now)
                && self.reported.remove(member).is_some()
            {
                self.outputs.push_back(Output::Report(self.term, Report::Silent(*member)));
            }

            // A repeat takes the member to this version, so later increments must start from it too.
            let is_repeated = is_due(self.repeat_due(link));
            let update_due = self.update_due(link).map(|due| if is_repeated { now } else { due });
            if is_repeated {
                let request = link.repeat(now, &mut self.table);
                self.outputs.extend(request.map(|bytes| Output::Repeat(*member, bytes)));
            }

            let is_unread =
                matches!(self.role, Role::Reading) && !self.reported.contains_key(member);
            let request = match link.heard {
                _ if is_unread && link.is_idle() => Body::Read(self.table.version()),
                Some((process, _)) if is_due(update_due) => {
                    // Members that keep up have the same base, and share one encoded delta.
                    let encode = || self.table.since(link.sent, Encoding::Incremental);
                    Body::Update(process, deltas.entry(link.sent).or_insert_with(encode).clone())
                }
                None if link.is_idle() => Body::Probe,
                _ if is_due(link.probe_due()) => Body::Probe,
                _ => continue,
            };
            self.outputs.push_back(Output::Send(*member, link.request(now, self.term, request)));
        }
        self.links = links;
        if now.ms_since(self.sampled_at) >= IDLE_INTERVAL_MS / 2 {
            self.sampled_at = now;
            let sample = Some(self.table.sample()).filter(|marks| !marks.is_empty());
            self.outputs
                .extend(sample.map(|marks| Output::Report(self.term, Report::Sample(marks))));
        }
    }

    /// Returns the newest batch that a member holds, if its copy counts.
    fn batch_of(&self, member: MemberId) -> Option<u64> {
        if member == self.id || mutated(Mutation::ReleasedOnSending) {
            return Some(self.table.version().batch);
        }
        let (process, version) = self.links.get(&member)?.heard?;
        let is_registered = self.view.registered.get(&member) == Some(&process)
            || mutated(Mutation::UnregisteredAcknowledges);
        let is_current = version.term == self.term || mutated(Mutation::OlderTableAcknowledges);
        (is_registered && is_current).then_some(version.batch)
    }

    /// Returns whether every majority includes a congested or silent member.
    fn needs_congested_link(&self, now: Nanos) -> bool {
        let is_slow = |link: &Link| link.is_congested || link.is_silent(now);
        let prompt = |member| (!self.links.get(&member).is_some_and(is_slow)).then_some(());
        self.view.configuration.reached(prompt).is_none()
    }

    fn release(&mut self, now: Nanos) {
        if !matches!(&self.role, Role::Leading(lead) if !lead.batches.is_empty()) {
            return;
        }
        let held = self.view.configuration.reached(|member| self.batch_of(member));
        let (Some(held), Role::Leading(lead)) = (held, &mut self.role) else { return };
        let mut newest = None;
        while let Some(batch) = lead.batches.pop_front_if(|it| it.number <= held) {
            lead.longest_wait.note(now, batch.collected_at);
            newest = Some(batch);
        }
        if let Some(Batch { number, tickets, .. }) = newest {
            if !lead.is_open {
                self.workers
                    .release(&tickets, |worker| self.outputs.push_back(Output::Wake(worker)));
            }
            if let Some((_, flush)) = lead.flush.take_if(|(batch, _)| *batch <= number) {
                self.outputs.push_back(Output::Report(self.term, Report::Flushed(flush)));
            }
        }
        if let Some((_, since)) = lead.timed.take_if(|(batch, _)| *batch <= held) {
            let replication_ns = now.since(since);
            let wait_ns = lead.rest_ns / 2 + replication_ns;
            lead.wait_us = (3 * lead.wait_us + wait_ns / 1_000) / 4;

            if !lead.is_open && now.ms_since(lead.reported_at) >= IDLE_INTERVAL_MS {
                lead.reported_at = now;
                let (wait_us, longest_us) = (lead.wait_us, lead.longest_wait.us());
                let bottleneck = if lead.rest_ns > replication_ns / 2 {
                    Some(Bottleneck::Cpu)
                } else {
                    self.needs_congested_link(now).then_some(Bottleneck::Link)
                };

                let report = Report::Progress { wait_us, longest_us, bottleneck };
                self.outputs.push_back(Output::Report(self.term, report));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_batch_replaces_the_previous_one_at_the_limit_of_unreleased_batches() {
        let mut owner = Replicator::new(MemberId(0), 0, Vec::new());
        owner.handle_order(Nanos::ZERO, Order::Read(1));
        owner.handle_order(Nanos::ZERO, Order::Lead);
        (0..2 * BATCHES_MAX).for_each(|_| owner.collect(Nanos::ZERO));

        let Role::Leading(lead) = &owner.role else { panic!("the owner does not lead") };
        let newest = lead.batches.back().map(|batch| batch.number);
        assert_eq!((lead.batches.len(), newest), (BATCHES_MAX, Some(owner.table.version().batch)));
    }
}
