//! Implements `holdfast flow list`. The workers are asked in turn, each for a small part of its
//! table, because packets wait in the meantime.

use crate::config::MemberConfig;
use crate::context::Context;
use crate::limits;
use crate::operator::Operations;
use crate::operator::sa_list::{limit, protocol};
use holdfast_api::{Failure, Flow, FlowList, FlowListRequest, ResponseKind};
use holdfast_cluster::TargetId;
use holdfast_datapath::{FlowInfo, WorkerCommand};
use holdfast_packet::Nanos;
use std::net::SocketAddr;

/// A cursor into the flow list. Each flow has a fixed position in its worker's table, so a flow
/// that exists throughout is listed exactly once, whatever changes between pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FlowQuery {
    /// The worker whose flows the next page of the flow list starts with.
    pub(super) worker: u32,
    /// The position in a worker's flow table at which the next page of the flow list starts.
    pub(super) place: u32,
    /// The maximum number of flows on all pages together. Further flows are only counted.
    pub(super) limit: usize,
    /// The number of flows on earlier pages of the flow list.
    pub(super) listed: usize,
}

impl FlowQuery {
    /// Advances the flow list's cursor to `place` in the same worker's table, or to the next
    /// worker.
    fn advance(&mut self, place: Option<u32>) {
        (self.worker, self.place) = match place {
            Some(place) => (self.worker, place),
            None => (self.worker.saturating_add(1), 0),
        };
    }
}

impl From<&FlowListRequest> for FlowQuery {
    fn from(request: &FlowListRequest) -> Self {
        let listed = usize::try_from(request.listed).unwrap_or(usize::MAX);
        Self { worker: request.worker, place: request.place, limit: limit(request.limit), listed }
    }
}

impl From<FlowQuery> for FlowListRequest {
    fn from(FlowQuery { worker, place, limit, listed }: FlowQuery) -> Self {
        Self { limit: limit as u64, worker, place, listed: listed as u64 }
    }
}

/// A page of `holdfast flow list` that is being collected from the workers.
#[derive(Debug)]
pub(super) struct FlowPage {
    /// The ID of the operator's request to list flows, which also identifies the queries to the
    /// workers.
    operator: u64,
    /// The position at which the listing of flows continues. The worker that it names has already
    /// been asked for its flows.
    rest: FlowQuery,
    reply: FlowList,
    /// The number of flows that `holdfast flow list` omits because of its limit.
    beyond: usize,
    pub(super) until: Nanos,
}

impl FlowPage {
    fn finish(self, cx: &mut Context) {
        let Self { operator, mut rest, mut reply, beyond, .. } = self;
        let is_last = rest.worker >= cx.config.workers();
        rest.limit = rest.limit.saturating_sub(reply.flows.len());
        rest.listed = rest.listed.saturating_add(reply.flows.len());
        reply.truncated = beyond > 0 || !is_last || !reply.silent_workers.is_empty();
        reply.flows_total = is_last.then_some(rest.listed.saturating_add(beyond) as u64);
        reply.next = (rest.limit > 0 && !is_last).then(|| rest.into());
        cx.out.respond(operator, ResponseKind::FlowList(reply));
    }
}

impl Operations {
    pub(super) fn list_flows(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
        request: &FlowListRequest,
    ) -> Result<(), Failure> {
        cx.require_owner()?;
        if self.flow_pages.len() >= limits::FLOW_LISTS_MAX {
            let message = "too many `holdfast flow list` requests are in progress";
            return Err(Failure::temporary(message));
        }
        let (rest, reply) = (request.into(), FlowList::default());
        self.continue_listing(cx, now, FlowPage { operator, rest, reply, beyond: 0, until: now });
        Ok(())
    }

    /// Asks the next worker for its flows, or answers the operator when the page is full or no
    /// worker is left.
    fn continue_listing(&mut self, cx: &mut Context, now: Nanos, mut page: FlowPage) {
        let FlowQuery { worker, place, limit, .. } = page.rest;
        let listed = page.reply.flows.len();
        let is_full = listed >= limits::FLOW_LIST_MAX && listed < limit;
        if is_full || worker >= cx.config.workers() {
            return page.finish(cx);
        }
        page.until = now.plus_ms(limits::WORKER_QUERY_TIMEOUT_MS);
        let question = page.operator;
        self.flow_pages.push(page);
        cx.out.command(worker, WorkerCommand::list_flows(question, place));
    }

    /// Handles part of a worker's flow table. `next` is the position of the next part.
    pub(crate) fn on_flows(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        worker: u32,
        question: u64,
        flows: &[FlowInfo],
        next: Option<u32>,
    ) {
        let asked = |page: &FlowPage| (page.rest.worker, page.operator) == (worker, question);
        // The request may have timed out.
        let Some(at) = self.flow_pages.iter().position(asked) else { return };
        let mut page = self.flow_pages.swap_remove(at);
        let room = page.rest.limit.saturating_sub(page.reply.flows.len());
        page.reply.flows.extend(flows.iter().take(room).map(|it| flow(&cx.config, worker, it)));
        page.beyond = page.beyond.saturating_add(flows.len().saturating_sub(room));
        page.rest.advance(next);
        self.continue_listing(cx, now, page);
    }

    /// Gives up on workers that did not list their flows in time. The next page starts with the
    /// following worker.
    pub(super) fn expire_flow_pages(&mut self, cx: &mut Context, now: Nanos) {
        for mut page in self.flow_pages.extract_if(.., |page| page.until <= now) {
            page.reply.silent_workers.push(page.rest.worker);
            page.rest.advance(None);
            page.finish(cx);
        }
    }
}

fn flow(config: &MemberConfig, worker: u32, info: &FlowInfo) -> Flow {
    let backend = config.backend(TargetId(info.target));
    let target = backend.map(|(target, _)| target);
    let service = backend.map(|(_, service)| service.map_or("default", |it| &it.name));
    let is_local = target.is_some_and(|target| target.member == Some(config.id));
    let (source, destination) = info.key.addresses();
    let (source_port, destination_port) = info.key.ports();
    Flow {
        protocol: protocol(info.key.protocol()),
        source: SocketAddr::new(source, source_port).to_string(),
        destination: SocketAddr::new(destination, destination_port).to_string(),
        target: target.map(|target| target.name.clone()).unwrap_or_default(),
        service: service.unwrap_or_default().to_owned(),
        idle_ms: info.idle_ms,
        worker,
        way: if is_local { "local" } else { "distributed" }.to_owned(),
    }
}
