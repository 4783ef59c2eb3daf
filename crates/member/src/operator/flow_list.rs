//! Implements `holdfast flow list`. The workers are asked in turn, each for a small part of its
//! table, because packets wait in the meantime. The direct clients' connections with NAT are in no
//! worker's table, so their mappings follow as if they were the table of one more worker.

use crate::config::MemberConfig;
use crate::context::Context;
use crate::limits;
use crate::networks::tables::TablesKeeper;
use crate::operator::Operations;
use crate::operator::sa_list::{limit, protocol};
use holdfast_api::{Failure, Flow, FlowList, FlowListRequest, ResponseKind};
use holdfast_cluster::TargetId;
use holdfast_datapath::{DeliveredFlow, FlowInfo, NAT_BLOCK_PORTS, NatBlock, WorkerCommand};
use holdfast_packet::Nanos;
use std::net::SocketAddr;

/// The number of blocks into which the ports of a NAT address are divided.
const BLOCKS_PER_ADDRESS: u32 = (1 << u16::BITS) / NAT_BLOCK_PORTS as u32;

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
    /// Adds flows up to the limit of the listing, and counts the others.
    fn add(&mut self, config: &MemberConfig, worker: u32, flows: &[FlowInfo]) {
        let room = self.rest.limit.saturating_sub(self.reply.flows.len());
        self.reply.flows.extend(flows.iter().take(room).map(|it| flow(config, worker, it)));
        self.beyond = self.beyond.saturating_add(flows.len().saturating_sub(room));
    }

    fn is_full(&self) -> bool {
        (limits::FLOW_LIST_MAX..self.rest.limit).contains(&self.reply.flows.len())
    }

    /// Adds the direct clients' mappings from the cursor on. One page reads at most as many ports as
    /// one address has.
    fn add_mappings(&mut self, config: &MemberConfig, tables: &TablesKeeper, now: Nanos) {
        let (nat, first) = (tables.nat.table(), self.rest.place);
        let addresses: Vec<_> = nat.direct_addresses().collect();
        let block_at = |place: u32| {
            let address = *addresses.get((place / BLOCKS_PER_ADDRESS) as usize)?;
            let first_port = (place % BLOCKS_PER_ADDRESS) as u16 * NAT_BLOCK_PORTS;
            Some(NatBlock { address, first_port })
        };

        while let Some(block) = block_at(self.rest.place) {
            if self.is_full() || self.rest.place - first >= BLOCKS_PER_ADDRESS {
                return;
            }

            let mapped = nat.delivered(block, now, Nanos::ZERO);
            if self.reply.flows.len() < self.rest.limit {
                let flows = mapped.filter_map(|it| mapped_flow(config, tables, &it));
                self.add(config, 0, &flows.collect::<Vec<_>>());
            } else {
                self.beyond = self.beyond.saturating_add(mapped.count());
            }
            self.rest.place += 1;
        }
        self.rest.advance(None);
    }

    fn finish(self, cx: &mut Context) {
        let Self { operator, mut rest, mut reply, beyond, .. } = self;
        let has_mappings = cx.config.services().iter().any(|it| it.direct_nat().is_some());
        let is_last = rest.worker >= cx.config.workers().saturating_add(has_mappings.into());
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
        tables: &TablesKeeper,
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
        let page = FlowPage { operator, rest, reply, beyond: 0, until: now };
        self.continue_listing(cx, tables, now, page);
        Ok(())
    }

    /// Asks the next worker for its flows, or answers the operator when the page is full or no
    /// worker is left.
    fn continue_listing(
        &mut self,
        cx: &mut Context,
        tables: &TablesKeeper,
        now: Nanos,
        mut page: FlowPage,
    ) {
        let FlowQuery { worker, place, .. } = page.rest;
        if worker == cx.config.workers() {
            page.add_mappings(&cx.config, tables, now);
        }
        if page.is_full() || worker >= cx.config.workers() {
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
        tables: &TablesKeeper,
        now: Nanos,
        (worker, question): (u32, u64),
        flows: &[FlowInfo],
        next: Option<u32>,
    ) {
        let asked = |page: &FlowPage| (page.rest.worker, page.operator) == (worker, question);
        // The request may have timed out.
        let Some(at) = self.flow_pages.iter().position(asked) else { return };
        let mut page = self.flow_pages.swap_remove(at);
        page.add(&cx.config, worker, flows);
        page.rest.advance(next);
        self.continue_listing(cx, tables, now, page);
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

/// Describes the connection of a direct client's mapping like an entry of a flow table.
fn mapped_flow(
    config: &MemberConfig,
    tables: &TablesKeeper,
    mapped: &DeliveredFlow,
) -> Option<FlowInfo> {
    let target = config.targets().iter().find(|it| it.address == mapped.target)?;
    let backend = tables.balancer.services().backend_on(&mapped.flow, target.id.0, false)?;

    Some(FlowInfo {
        key: mapped.flow,
        target: backend,
        idle_ms: mapped.idle_ms,
        is_brief: false,
        is_open: true,
        timeout_ms: 0,
        is_inherited: false,
        is_direct: true,
    })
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
        direct: info.is_direct,
        way: if is_local { "local" } else { "distributed" }.to_owned(),
    }
}
