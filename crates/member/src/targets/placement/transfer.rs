//! The transfer of all open flows to the new owner after a switchover.
//!
//! ```text
//!   previous owner                                    new owner
//!   Kept       its workers keep their flow tables     serves
//!      |       <------------- request --------------
//!   Scanning
//!   Listed     ---------------- part --------------->
//!      |       <------ request for the next part ---
//!   (done)     <--------------- done ---------------  has complete counts after its next scan
//! ```
//!
//! The transfer begins after traffic has resumed, so it does not lengthen the pause. The previous
//! owner includes the flows that it has inherited itself, and names the targets for which it cannot
//! vouch. If the transfer fails, the new owner knows as much as after a failover.

use super::open_flows::{backends, nat_backends};
use super::{Placements, SCAN_BIT, Unseen};
use crate::context::Context;
use crate::generated::{OpenFlow, OpenFlowsPart, OpenFlowsRequest, PlacedFlow};
use crate::limits;
use crate::networks::tables::TablesKeeper;
use crate::succession::messages::MemberMessage;
use crate::targets::Targets;
use holdfast_cluster::{Epoch, MemberId, Owner, TargetId};
use holdfast_datapath::{FlowInfo, Placement, WorkerCommand};
use holdfast_packet::{Flow, Nanos, ipv4};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

/// The maximum number of flows in a transfer.
const FLOWS_MAX: usize = limits::TRANSFERRED_FLOWS_MAX + limits::DIRECT_TRANSFERRED_MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Kept,
    Scanning { worker: u32, to: MemberId },
    Listed,
}

/// The previous owner's side of a transfer.
#[derive(Debug)]
pub(super) struct Outgoing {
    epoch: Epoch,
    phase: Phase,
    until: Nanos,
    flows: BTreeMap<Flow, Unseen>,
    /// The number of `flows` that belong to direct clients.
    direct: usize,
    /// The backends whose flows the new owner finds in its NAT mappings.
    mapped: BTreeSet<u64>,
    /// The backends that have flows for which there was no room.
    left_out: BTreeSet<u64>,
}

impl Outgoing {
    /// Returns the ID of the queries to the workers. An owner's own scans are numbered from 1.
    const fn query(&self) -> u64 {
        SCAN_BIT | (self.epoch.0 << 32)
    }

    pub(super) fn awaits(&self, from: u32, query: u64) -> bool {
        query == self.query()
            && matches!(self.phase, Phase::Scanning { worker, .. } if worker == from)
    }

    fn add(&mut self, now: Nanos, info: &FlowInfo, placement: &Placement) {
        let new = Unseen::of(now, info);
        let known = self.flows.get(&info.key).copied();
        // An SA that has changed workers leaves outdated entries behind.
        if self.mapped.contains(&new.backend) || known.is_some_and(|it| it.seen > new.seen) {
            return;
        }
        if !info.is_open {
            if known.is_some_and(|it| it.backend == new.backend) {
                self.flows.remove(&info.key);
                self.direct = self.direct.saturating_sub(info.is_direct.into());
            }
            return;
        }

        // Direct clients have room of their own, and so do the flows that hashing would misplace.
        let of_peers = self.flows.len().saturating_sub(self.direct);
        let (most, used, reserved) = match info.is_direct {
            true => (limits::DIRECT_TRANSFERRED_MAX, self.direct, limits::DIRECT_PLACEMENTS_MAX),
            false => (limits::TRANSFERRED_FLOWS_MAX, of_peers, limits::PLACEMENTS_MAX),
        };
        let room = most.saturating_sub(used).min(FLOWS_MAX.saturating_sub(self.flows.len()));
        let fits = room > reserved || room > 0 && placement.listed(&info.key).is_some();
        if fits || known.is_some() {
            self.direct += usize::from(info.is_direct && known.is_none());
            self.flows.insert(info.key, new);
        } else {
            self.left_out.insert(new.backend);
        }
    }
}

/// The new owner's side of a transfer.
#[derive(Debug)]
pub(super) struct Incoming {
    from: Owner,
    next_request: Nanos,
    until: Nanos,
    flows: BTreeMap<Flow, Unseen>,
    /// The TCP connections among `flows`, in the form that the workers need.
    connections: Vec<(Flow, u64)>,
}

impl Incoming {
    fn request(&mut self, cx: &mut Context, now: Nanos, done: bool) {
        let last = self.flows.last_key_value();
        let after = last.map(|(flow, unseen)| PlacedFlow::of(&(*flow, unseen.backend)));
        let request = OpenFlowsRequest { epoch: self.from.epoch.0, after, done };

        cx.out.send(self.from.member, &MemberMessage::AskOpenFlows(request));
        self.next_request = now.plus_ms(limits::PLACEMENT_PART_TIMEOUT_MS);
    }

    /// Adds the flows of a part. Returns `None` if the part is malformed or repeats an earlier one.
    fn add(&mut self, now: Nanos, part: &OpenFlowsPart) -> Option<()> {
        let room = FLOWS_MAX.saturating_sub(self.flows.len());
        if part.flows.len() > room.min(limits::FLOWS_PER_STEP) {
            return None;
        }

        for open in &part.flows {
            let (flow, backend) = open.flow.as_ref()?.read()?;
            if self.flows.last_key_value().is_some_and(|(last, _)| *last >= flow) {
                return None;
            }

            self.flows.insert(flow, Unseen::inherited(backend, now, open.timeout_s.into()));
            if flow.protocol() == ipv4::PROTOCOL_TCP {
                self.connections.push((flow, backend));
            }
        }
        Some(())
    }
}

fn is_possible(cx: &Context) -> bool {
    !cx.config.targets().is_empty()
}

fn seconds_left(now: Nanos, until: Nanos) -> u32 {
    u32::try_from(until.ms_since(now).div_ceil(1_000)).unwrap_or(u32::MAX)
}

impl Placements {
    /// Ends the previous owner's side of a transfer, and empties the workers' flow tables.
    pub(super) fn end_outgoing(&mut self, cx: &mut Context) {
        if self.outgoing.take().is_some_and(|it| it.phase != Phase::Listed) {
            cx.out.command_all(|| WorkerCommand::ForgetFlows);
        }
    }

    /// Handles a part of a worker's flow table on the previous owner.
    pub(super) fn on_kept_flows(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        flows: &[FlowInfo],
        next: Option<u32>,
    ) {
        let Some(outgoing) = &mut self.outgoing else { return };
        let Phase::Scanning { worker, to } = outgoing.phase else { return };
        for flow in flows {
            outgoing.add(now, flow, &self.list.placement);
        }

        if let Some((worker, place)) = super::scan::next_query(cx, worker, next) {
            outgoing.phase = Phase::Scanning { worker, to };
            return cx.out.command(worker, WorkerCommand::list_flows(outgoing.query(), place));
        }

        outgoing.phase = Phase::Listed;
        cx.out.command_all(|| WorkerCommand::ForgetFlows);
        let left_out = backends(&cx.config).filter(|(id, _)| outgoing.left_out.contains(id));
        self.counts.lose_track(now, left_out.map(|(_, target)| target));
        self.send_open_flows(cx, now, to, None);
    }

    fn send_open_flows(&self, cx: &mut Context, now: Nanos, to: MemberId, after: Option<Flow>) {
        let Some(outgoing) = &self.outgoing else { return };
        let mut rest = outgoing.flows.range((after.map_or(Unbounded, Excluded), Unbounded));
        let mut part = OpenFlowsPart { epoch: outgoing.epoch.0, ..OpenFlowsPart::default() };
        for (flow, unseen) in rest.by_ref().take(limits::FLOWS_PER_STEP) {
            let flow = Some(PlacedFlow::of(&(*flow, unseen.backend)));
            part.flows.push(OpenFlow { flow, timeout_s: seconds_left(now, unseen.until) });
        }

        part.last = rest.next().is_none();
        if part.last {
            for target in cx.config.targets() {
                let timeout_s = seconds_left(now, self.counts.untracked_until(target.id));
                if timeout_s > 0 {
                    part.untracked.push(target.id.0);
                    part.untracked_s = part.untracked_s.max(timeout_s);
                }
            }
        }
        cx.out.send(to, &MemberMessage::OpenFlows(part));
    }
}

impl Targets {
    /// Ends this member's care for the flows of the ownership `epoch`. After a switchover, it keeps
    /// them for the new owner.
    pub(crate) fn leave_flows(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        epoch: Epoch,
        is_planned: bool,
    ) {
        let placements = &mut self.placements;
        (placements.scan, placements.incoming) = (None, None);
        let flows = std::mem::take(&mut placements.unseen);
        let direct = std::mem::take(&mut placements.unseen_direct).min(flows.len());
        if !is_planned || !is_possible(cx) {
            return cx.out.command_all(|| WorkerCommand::ForgetFlows);
        }

        placements.outgoing = Some(Outgoing {
            epoch,
            phase: Phase::Kept,
            until: now.plus_ms(limits::FLOW_TRANSFER_TIMEOUT_MS),
            flows,
            direct,
            mapped: BTreeSet::new(),
            left_out: BTreeSet::new(),
        });
    }

    /// Schedules the request for the flows of the owner that has just switched over to this member.
    pub(crate) fn expect_flows(&mut self, cx: &Context, now: Nanos, from: Owner) {
        if from.member == cx.config.id || !is_possible(cx) {
            return;
        }

        self.placements.incoming = Some(Incoming {
            from,
            next_request: now.plus_ms(limits::FLOW_TRANSFER_DELAY_MS),
            until: now.plus_ms(limits::FLOW_TRANSFER_TIMEOUT_MS),
            flows: BTreeMap::new(),
            connections: Vec::new(),
        });
    }

    /// Returns whether the new owner still needs this member's flows.
    pub(crate) const fn is_transferring_flows(&self) -> bool {
        self.placements.outgoing.is_some()
    }

    pub(crate) fn transfer_due(&self) -> Option<Nanos> {
        let Placements { outgoing, incoming, .. } = &self.placements;
        outgoing.as_ref().map(|it| it.until).or(incoming.as_ref().map(|it| it.next_request))
    }

    /// Sends the request that is [due](Self::transfer_due), or gives up on the other member.
    pub(crate) fn on_transfer_timeout(&mut self, cx: &mut Context, now: Nanos) {
        self.placements.end_outgoing(cx);
        match &mut self.placements.incoming {
            Some(incoming) if now < incoming.until => incoming.request(cx, now, false),
            _ => self.placements.incoming = None,
        }
    }

    /// Answers the new owner's request for this member's flows.
    pub(crate) fn on_ask_open_flows(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        from: MemberId,
        request: &OpenFlowsRequest,
    ) {
        let placements = &mut self.placements;
        let outgoing = placements.outgoing.as_mut();
        let Some(outgoing) = outgoing.filter(|it| it.epoch.0 == request.epoch) else { return };
        outgoing.until = now.plus_ms(limits::FLOW_TRANSFER_TIMEOUT_MS);

        match outgoing.phase {
            Phase::Kept => {
                outgoing.mapped = nat_backends(&cx.config);
                outgoing.phase = Phase::Scanning { worker: 0, to: from };
                cx.out.command(0, WorkerCommand::list_flows(outgoing.query(), 0));
            }
            Phase::Scanning { .. } => {}
            Phase::Listed if request.done => placements.end_outgoing(cx),
            Phase::Listed => {
                let after = request.after.as_ref().and_then(PlacedFlow::read);
                placements.send_open_flows(cx, now, from, after.map(|(flow, _)| flow));
            }
        }
    }

    /// Handles a part of the previous owner's flows.
    pub(crate) fn on_open_flows(
        &mut self,
        cx: &mut Context,
        tables: &mut TablesKeeper,
        now: Nanos,
        from: MemberId,
        part: &OpenFlowsPart,
    ) {
        let placements = &mut self.placements;
        let Some(incoming) = &mut placements.incoming else { return };
        let is_expected = (incoming.from.member, incoming.from.epoch.0) == (from, part.epoch)
            && part.untracked.len() <= limits::TARGETS_MAX;
        if !is_expected || incoming.add(now, part).is_none() {
            return;
        }
        incoming.until = now.plus_ms(limits::FLOW_TRANSFER_TIMEOUT_MS);
        incoming.request(cx, now, part.last);

        let Some(incoming) = placements.incoming.take_if(|_| part.last) else { return };
        let untracked = part.untracked.iter().copied().map(TargetId).collect();
        placements.counts.complete(untracked, now.plus_secs(part.untracked_s.into()));
        placements.unseen = incoming.flows;
        placements.scan_soon(now);

        // The workers record a target's FIN or reset only for a connection that they know.
        if !incoming.connections.is_empty() {
            tables.balancer.inherit_connections(incoming.connections);
            tables.mark_changed();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_maglev::Table;
    use holdfast_packet::FlowKey;
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    const NOW: Nanos = Nanos::from_secs(100);

    fn flow(number: usize) -> Flow {
        let (src, dst) = (Ipv4Addr::from(number as u32), Ipv4Addr::new(198, 51, 100, 100));
        Flow::V4(FlowKey { src, dst, protocol: ipv4::PROTOCOL_TCP, src_port: 1, dst_port: 80 })
    }

    #[test]
    fn full_transfer_names_the_backends_that_it_leaves_out_and_keeps_the_exceptions() {
        let on = |backend| Unseen::inherited(backend, NOW, 60);
        let full = limits::TRANSFERRED_FLOWS_MAX - limits::PLACEMENTS_MAX;
        let placement = Placement::new(Arc::new(Table::new(&[], 2, 0)), vec![(flow(full), 2)]);
        let mut outgoing = Outgoing {
            epoch: Epoch(1),
            phase: Phase::Kept,
            until: NOW,
            flows: (0..full).map(|number| (flow(number), on(1))).collect(),
            direct: 0,
            mapped: BTreeSet::new(),
            left_out: BTreeSet::new(),
        };

        for (number, backend) in [(0, 1), (full + 1, 3), (full, 2)] {
            outgoing.add(NOW, &on(backend).info(flow(number), NOW, false), &placement);
        }

        assert_eq!(outgoing.left_out, [3].into());
        assert!(outgoing.flows.contains_key(&flow(full)));

        // The peers' room is full, but that of direct clients is not. It ends without taking theirs.
        let share = limits::DIRECT_TRANSFERRED_MAX - limits::DIRECT_PLACEMENTS_MAX;
        for number in 2 * full..=2 * full + share {
            outgoing.add(NOW, &on(4).info(flow(number), NOW, true), &placement);
        }
        assert_eq!((outgoing.direct, &outgoing.left_out), (share, &[3, 4].into()));

        let ended = FlowInfo { is_open: false, ..on(2).info(flow(full), NOW, false) };
        outgoing.add(NOW, &ended, &placement);
        assert!(!outgoing.flows.contains_key(&flow(full)));
        outgoing.add(NOW, &on(2).info(flow(full), NOW, false), &placement);
        assert!(outgoing.flows.contains_key(&flow(full)));
    }
}
