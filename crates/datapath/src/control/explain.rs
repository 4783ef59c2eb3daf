//! Diagnostics: reports what a worker would do with a flow's packets, without sending any.
//!
//! This module has no rules of its own. It looks up policies, SAs, flows, targets and size limits
//! with the same functions and in the same order as the packet path, and changes no state.

use crate::control::command::SaInfo;
use crate::control::direct::DirectAddress;
use crate::control::tables::{SaRef, TargetDelivery, TargetEntry};
use crate::nodes::delivery::largest_to;
use crate::nodes::direct_return::{has_nat, hop_to};
use crate::nodes::too_big::Tunnel;
use crate::state::flows::FlowInfo;
use crate::state::placement::Arrival;
use crate::worker::{Context, Nodes};
use holdfast_ipsec::{AccessRule, DropReason, ServiceId};
use holdfast_packet::ipv4::PROTOCOL_ICMP;
use holdfast_packet::ipv6::PROTOCOL_ICMPV6;
use holdfast_packet::{Flow, PackedFlow, PackedFlowV6, Port, Side};
use std::net::{IpAddr, Ipv4Addr};

/// A worker's prediction of how it would handle a flow's packets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// The SA pair of the flow being explained: the pair that the security policy selects, or the
    /// pair for the same traffic whose inbound SA is on this worker.
    pub sa: Option<SaRef>,
    /// The traffic counters of the SA pair `sa`, of which the inbound ones are valid.
    pub pair: Option<SaInfo>,
    /// The traffic counters of the pair that would encrypt a reply on this worker, of which the
    /// outbound ones are valid.
    pub reply_pair: Option<SaInfo>,
    /// The flow's source address as the peer sends it, if the gateway translates that address.
    pub peer_address: Option<IpAddr>,
    /// The access rule that allows or denies the flow, if any. A rule with `established` allows only
    /// the flow's replies.
    pub rule: Option<AccessRule>,
    /// The flow's entry in the flow table, if any.
    pub known: Option<FlowInfo>,
    /// The flow's slot in the Maglev load-balancing table, and the size of that table.
    pub row: (usize, usize),
    /// The load-balanced service of the backend that gets the flow or, if no backend does, the
    /// service that matches the flow.
    pub service: Option<ServiceId>,
    /// The ID of the backend that would receive the flow's next packet.
    pub target: Option<u64>,
    /// The flow's next hop on the inside network, if its destination is not a load-balanced service
    /// address.
    pub via: Option<IpAddr>,
    /// The SA on which the flow is forwarded to another peer, instead of to the inside network.
    pub onward: Option<SaRef>,
    /// Whether source NAT leaves the flow alone, because its destination belongs to a peer.
    pub is_nat_exempt: bool,
    /// Whether the flow's other end reaches the peer only through a NAT port.
    pub needs_nat_port: bool,
    /// Whether the flow comes from outside any tunnel to an address of direct clients. Only the fields
    /// about the service, the target and the sizes are then set.
    pub is_direct: bool,
    /// The source address that the target sees, if a direct client's flow is translated.
    pub direct_nat: Option<Ipv4Addr>,
    /// The largest packet that reaches the target or inside next hop unfragmented, or the reason
    /// why packets from the peer are dropped.
    pub to_target: Result<usize, DropReason>,
    /// The largest reply that reaches the peer unfragmented, or the reason why replies are dropped.
    pub to_peer: Result<usize, DropReason>,
}

impl Explanation {
    /// An empty prediction of how a flow's packets would be handled, for a packet worker to fill
    /// in.
    pub const BLANK: Self = Self {
        sa: None,
        pair: None,
        reply_pair: None,
        peer_address: None,
        rule: None,
        known: None,
        row: (0, 0),
        service: None,
        target: None,
        via: None,
        onward: None,
        is_nat_exempt: false,
        needs_nat_port: false,
        is_direct: false,
        direct_nat: None,
        to_target: Err(DropReason::NotOwner),
        to_peer: Err(DropReason::NotOwner),
    };

    /// Completes the prediction of the worker that decrypts a flow with that of the worker that
    /// encrypts its replies.
    #[must_use]
    pub fn with_replies_of(&self, other: &Self) -> Self {
        Self { reply_pair: other.reply_pair, to_peer: other.to_peer, ..self.clone() }
    }
}

impl<P: Port> Nodes<P> {
    /// Predicts how the packets of `flow` (from a peer to the inside network) and their replies
    /// would be handled.
    pub(crate) fn explain(&mut self, context: &Context<'_>, flow: &Flow) -> Explanation {
        // Apply the handover state to the lease, as the packet path does.
        let (lease, _) = self.handover.effective_lease(context.lease);
        let context = &Context { lease, ..*context };
        let tables = context.tables;
        let (seed, now) = (tables.flow_seed, context.now);
        let sa = tables.policy(&flow.reversed());
        let known = match flow {
            Flow::V4(flow) => self.v4.flows.peek(flow.quick_hash(seed), &flow.packed(), now),
            Flow::V6(flow) => {
                self.v6.flows.peek(flow.packed().quick_hash(seed), &flow.packed(), now)
            }
        };
        if tables.direct.purpose_of(flow.addresses().1) == Some(DirectAddress::Service)
            && !tables.is_from_peers_address(flow)
        {
            return self.explain_direct(context, flow, known);
        }
        let reply_sa = sa.map(|named| self.nearest(context, named));
        let sa = sa.map(|named| self.decrypted_here(context, named));
        let hash = tables.tunnel.spread.hash(flow, seed, tables.peer_identities());
        let arrival = Arrival { flow: *flow, opens: !known.is_some_and(|flow| flow.is_open) };
        let (_, destination) = flow.addresses();
        let is_served = tables.serves(destination);
        let target = tables.choose(known.map(|flow| flow.target), &arrival);
        let target = target.filter(|_| is_served);
        let onward = tables.onward_sa(flow);
        Explanation {
            sa,
            pair: sa.and_then(|sa| self.sad.active_info(sa.slot)),
            reply_pair: reply_sa.and_then(|sa| self.sad.active_info(sa.slot)),
            peer_address: sa
                .and_then(|sa| tables.access.mapping(sa.slot)?.peer_address(flow.addresses().0)),
            rule: sa.and_then(|sa| self.explain_rules(tables, sa.slot, flow).0),
            known,
            row: (tables.targets.table.slot(hash), tables.targets.table.size()),
            service: target.map(|backend| backend.service).or_else(|| tables.service_of(flow)),
            target: target.map(|backend| backend.id),
            onward: onward.and_then(Result::ok),
            is_nat_exempt: match (sa.and_then(|sa| tables.nat.peer(sa.slot)), flow) {
                (Some(peer), Flow::V4(flow)) => {
                    tables.is_nat_exempt(&peer, *flow)
                        || tables.neighbour_for(&Flow::V4(*flow), destination) == Ok(None)
                }
                _ => false,
            },
            needs_nat_port: sa.is_some_and(|sa| tables.needs_nat_port(sa.slot, &flow.reversed())),
            is_direct: false,
            direct_nat: None,
            via: if is_served || onward.is_some() {
                None
            } else {
                tables.route_of(flow, destination).ok().map(|(hop, _)| hop)
            },
            to_target: self.mtu_to_target(context, flow, sa, target.map(|backend| backend.target)),
            to_peer: self.mtu_to_peer(context, flow, reply_sa),
        }
    }

    fn explain_direct(
        &self,
        context: &Context<'_>,
        flow: &Flow,
        known: Option<FlowInfo>,
    ) -> Explanation {
        let tables = context.tables;
        if matches!(flow.protocol(), PROTOCOL_ICMP | PROTOCOL_ICMPV6) {
            return self.explain_direct_ping(context, flow);
        }

        let admitted = tables.admit_direct(flow);
        let nat = admitted.ok().and_then(|it| it.nat);
        let mapped = match (flow, nat.and_then(|address| tables.nat.direct(address))) {
            (Flow::V4(key), Some(nat)) => nat.target_of(key.packed()),
            _ => None,
        };
        let arrival = Arrival { flow: *flow, opens: !known.is_some_and(|flow| flow.is_open) };
        let backend = admitted.and_then(|_| {
            let backend = match mapped {
                Some(target) => tables.backend_at(flow, *target.ip()),
                None => tables.choose_direct(known.map(|flow| flow.target), &arrival),
            };
            backend.ok_or(DropReason::NoTarget)
        });
        let largest = match context.lease.refusal() {
            Some(reason) => Err(reason),
            None => backend.and_then(|it| hop_to(&self.io, &it)).map(|hop| hop.largest),
        };

        Explanation {
            known,
            service: backend.ok().map(|it| it.service).or_else(|| tables.service_of(flow)),
            target: backend.ok().map(|it| it.id),
            is_direct: true,
            direct_nat: nat.filter(|_| backend.is_ok_and(|it| has_nat(it.target))),
            to_target: largest,
            to_peer: largest,
            ..Explanation::BLANK
        }
    }

    /// Explains a clear ping, which the owner answers itself.
    fn explain_direct_ping(&self, context: &Context<'_>, flow: &Flow) -> Explanation {
        let (tables, (_, destination)) = (context.tables, flow.addresses());
        let answered = match context.lease.refusal() {
            Some(reason) => Err(reason),
            None if tables.is_own(destination) => Ok(()),
            None if tables.has_other_uses(destination) => Err(DropReason::DirectClosed),
            None => tables.admit_ping(flow),
        };

        let largest = answered.map(|()| self.io.mtu(Side::Inside));
        Explanation { is_direct: true, to_target: largest, to_peer: largest, ..Explanation::BLANK }
    }

    fn mtu_to_target(
        &self,
        context: &Context<'_>,
        flow: &Flow,
        sa: Option<SaRef>,
        target: Option<&TargetEntry>,
    ) -> Result<usize, DropReason> {
        context.lease.refusal().map_or(Ok(()), Err)?;
        // Without a policy, no SA's selectors would accept the packet.
        let sa = sa.ok_or(DropReason::SelectorMismatch)?;
        let inbound = self.sad.peek_inbound(sa.slot);
        let sa = &inbound.ok_or(DropReason::UnknownSpi)?.sa;
        let mapping = context.tables.access.mapping(sa.slot());
        let selectors = mapping.map_or(sa.selectors(), |mapping| &*mapping.selectors);
        let allowed = match flow {
            Flow::V4(flow) => selectors.matches_inbound(flow),
            Flow::V6(flow) => selectors.matches_inbound(flow),
        };
        if !allowed {
            return Err(DropReason::SelectorMismatch);
        }
        self.explain_rules(context.tables, sa.slot(), flow).1?;
        if let Some(onward) = context.tables.onward_sa(flow) {
            let SaRef { slot, .. } = onward?;
            context.tables.check_flow_to_peer(slot, flow)?;
            let pair = self.sad.peek_inbound(slot);
            let largest = self.largest_in_tunnel_of(context.tables, pair.map(|it| &*it.sa));
            return Ok(context.tables.access.limit_mtu(slot, largest));
        }
        let (_, destination) = flow.addresses();
        if !context.tables.serves(destination) {
            let (_, mac_address) = context.tables.route_of(flow, destination)?;
            mac_address.ok_or(DropReason::NeighbourUnresolved)?;
            return Ok(self.io.mtu(Side::Inside));
        }
        let target = target.ok_or_else(|| context.tables.refusal_of(flow))?;
        match target.delivery {
            TargetDelivery::Local => self.io.local_mac().ok_or(DropReason::NoTarget)?,
            _ => target.mac.ok_or(DropReason::NeighbourUnresolved)?,
        };
        if matches!(target.delivery, TargetDelivery::KeyMissing) {
            return Err(DropReason::MarkKeyMissing);
        }
        Ok(match flow {
            Flow::V4(_) => largest_to::<PackedFlow, P>(&self.io, target),
            Flow::V6(_) => largest_to::<PackedFlowV6, P>(&self.io, target),
        })
    }

    fn mtu_to_peer(
        &mut self,
        context: &Context<'_>,
        flow: &Flow,
        sa: Option<SaRef>,
    ) -> Result<usize, DropReason> {
        context.lease.refusal().map_or(Ok(()), Err)?;
        let is_v6 = matches!(flow, Flow::V6(_));
        if is_v6 && context.tables.v6.is_none() {
            return Err(DropReason::NotIpv4);
        }
        let sa = sa.ok_or_else(|| context.tables.reason_without_policy(flow.addresses().0))?;
        context.tables.check_flow_to_peer(sa.slot, &flow.reversed())?;
        let place = self.sad.find_sender(sa.slot).ok_or(DropReason::NoSa)?;
        let outbound = self.sad.outbound(place).ok_or(DropReason::NoSa)?;
        let sa = &outbound.sa;
        let (tables, peer) = (context.tables, sa.remote());
        let mac_address =
            tables.next_hop(sa.local(), peer).and_then(|hop| tables.neighbours.get(&hop));
        mac_address.ok_or(DropReason::NeighbourUnresolved)?;
        if sa.range().is_empty() {
            return Err(sa.exhaustion_reason());
        }
        let mtu = tables.path_mtu(peer, self.io.mtu(Side::Outside));
        Ok(tables.access.limit_mtu(outbound.slot, Tunnel::of_outbound(sa).longest_over(mtu)))
    }
}
