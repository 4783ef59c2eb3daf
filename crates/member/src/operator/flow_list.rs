//! Lists flows page by page. The workers are asked in turn, each for a small part of its table,
//! because packets wait in the meantime.

use crate::limits;
use crate::member::Member;
use crate::operator::{FlowListReply, FlowReply, OperatorReply, RefusedKind};
use holdfast_datapath::{FlowInfo, WorkerCommand};
use holdfast_packet::Nanos;

/// A cursor into the flow list. Each flow has a fixed position in its worker's table, so a flow
/// that exists throughout is listed exactly once, whatever changes between pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FlowQuery {
    /// The worker to start with.
    pub worker: u32,
    /// The position in that worker's table to start at.
    pub place: u32,
    /// The maximum number of flows on all pages together. Further flows are only counted.
    pub limit: usize,
    /// The number of flows on earlier pages.
    pub listed: usize,
}

impl FlowQuery {
    /// The query for all flows.
    pub const ALL: Self = Self { worker: 0, place: 0, limit: usize::MAX, listed: 0 };
}

/// A page the workers are filling.
#[derive(Debug)]
pub(super) struct FlowPage {
    /// The operator's request ID, which also identifies the queries to the workers.
    operator: u64,
    /// The remainder of the query. Its worker has been asked.
    rest: FlowQuery,
    reply: FlowListReply,
    /// The number of flows beyond the limit.
    beyond: usize,
    pub(super) until: Nanos,
}

impl Member {
    pub(crate) fn list_flows(&mut self, now: Nanos, operator: u64, query: FlowQuery) {
        if !self.cx.is_owner() {
            return self.cx.refuse_not_owner(operator);
        }
        if self.operations.flow_pages.len() >= limits::FLOW_LISTS_MAX {
            let (message, next_action) =
                ("too many `holdfast flow list` requests are in progress", "try again in a moment");
            return self.cx.out.refuse(operator, RefusedKind::Degraded, message, next_action);
        }
        let reply = FlowListReply::default();
        self.go_on_listing(now, FlowPage { operator, rest: query, reply, beyond: 0, until: now });
    }

    /// Asks the next worker, or answers when the page is full or no worker is left.
    fn go_on_listing(&mut self, now: Nanos, mut page: FlowPage) {
        let FlowQuery { worker, place, limit, .. } = page.rest;
        let listed = page.reply.flows.len();
        let is_full = listed >= limits::FLOW_LIST_MAX && listed < limit;
        if is_full || worker >= self.cx.config.workers() {
            return self.finish_flow_page(page);
        }
        page.until = now.plus_ms(limits::FLOW_LIST_PATIENCE_MS);
        let question = page.operator;
        self.operations.flow_pages.push(page);
        self.cx.out.command(worker, WorkerCommand::list_flows(question, place));
    }

    /// Handles part of a worker's flow table. `next` is the position of the next part.
    pub(crate) fn on_flows(
        &mut self,
        now: Nanos,
        (worker, question): (u32, u64),
        flows: &[FlowInfo],
        next: Option<u32>,
    ) {
        if self.on_looked(now, (worker, question), flows, next) {
            return;
        }
        let pages = &mut self.operations.flow_pages;
        let asked = |page: &FlowPage| (page.rest.worker, page.operator) == (worker, question);
        // The request may have timed out.
        let Some(at) = pages.iter().position(asked) else { return };
        let mut page = pages.swap_remove(at);
        let room = page.rest.limit.saturating_sub(page.reply.flows.len());
        let wanted = flows.iter().take(room);
        page.reply.flows.extend(wanted.map(|flow| self.flow_reply(worker, flow)));
        page.beyond = page.beyond.saturating_add(flows.len().saturating_sub(room));
        page.rest.go_on(next);
        self.go_on_listing(now, page);
    }

    fn flow_reply(&self, worker: u32, flow: &FlowInfo) -> FlowReply {
        let target = self.cx.config.targets().iter().find(|target| target.id.0 == flow.target);
        FlowReply {
            worker,
            target: target.map(|target| target.name.clone()).unwrap_or_default(),
            local: target.is_some_and(|target| target.member == Some(self.cx.config.id)),
            flow: *flow,
        }
    }

    fn finish_flow_page(&mut self, page: FlowPage) {
        let FlowPage { operator, mut rest, mut reply, beyond, .. } = page;
        let is_last = rest.worker >= self.cx.config.workers();
        rest.limit = rest.limit.saturating_sub(reply.flows.len());
        rest.listed = rest.listed.saturating_add(reply.flows.len());
        reply.truncated = beyond > 0 || !is_last;
        reply.total = is_last.then_some(rest.listed.saturating_add(beyond));
        reply.next = (rest.limit > 0 && !is_last).then_some(rest);
        self.cx.out.reply(operator, OperatorReply::FlowList(reply));
    }

    /// Gives up on workers that did not answer in time. The next page starts with the following
    /// worker.
    pub(crate) fn expire_flow_pages(&mut self, now: Nanos) {
        let pages = std::mem::take(&mut self.operations.flow_pages);
        let (late, going): (Vec<_>, Vec<_>) = pages.into_iter().partition(|page| page.until <= now);
        self.operations.flow_pages = going;
        for mut page in late {
            page.reply.silent_workers.push(page.rest.worker);
            page.rest.go_on(None);
            self.finish_flow_page(page);
        }
    }
}

impl FlowQuery {
    /// Advances to `place` in the same worker's table, or to the next worker.
    fn go_on(&mut self, place: Option<u32>) {
        (self.worker, self.place) = match place {
            Some(place) => (self.worker, place),
            None => (self.worker.saturating_add(1), 0),
        };
    }
}
