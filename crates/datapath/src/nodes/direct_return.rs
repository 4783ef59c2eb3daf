//! Node: balances the admitted segments of direct clients, and sends them unchanged to targets that
//! reply past the gateway.
//!
//! The worker sees no reply, so these handshakes say nothing about a target's health and take part in
//! no trial. A flow without an entry is hashed, with the same result on every member.

use crate::control::counters::Metric;
use crate::control::services::Chosen;
use crate::control::tables::{Keeps, TargetDelivery, TargetEntry};
use crate::nat::DirectNat;
use crate::nodes::balance::role_of;
use crate::nodes::direct::{DirectFlow, DirectFrame, Hop, Segments};
use crate::nodes::inner::{Connections, Inner};
use crate::nodes::io::Io;
use crate::state::flows::{Closed, FlowTable, Inserted, Role, Syn, TargetNumber};
use crate::state::placement::Arrival;
use crate::worker::{Context, Nodes};
use holdfast_ipsec::DropReason;
use holdfast_packet::ipv4::PROTOCOL_TCP;
use holdfast_packet::{Port, Side};

/// The record of a client's FIN. The target's FIN goes past the gateway and is assumed, so the flow
/// ends once the client has been quiet for a while. A download that goes on still causes ACKs.
const CLOSED_BY_CLIENT: Closed = Closed::ByTarget;

pub(crate) const fn has_nat(target: &TargetEntry) -> bool {
    matches!(target.delivery, TargetDelivery::Nat { .. })
}

/// Returns the neighbour that gets the direct clients' packets for a backend, never with GUE.
pub(crate) fn hop_to<P: Port>(io: &Io<P>, backend: &Chosen<'_>) -> Result<Hop, DropReason> {
    let target = backend.target;
    // Nothing would translate the port of replies that go past the gateway.
    let lacks_translation = backend.target_port.is_some() && !has_nat(target);
    if lacks_translation || target.delivery == TargetDelivery::Local {
        return Err(DropReason::DirectUnsupported);
    }

    let mac = target.mac.ok_or(DropReason::NeighbourUnresolved)?;
    Ok(Hop { side: Side::Inside, mac, largest: io.mtu(Side::Inside).min(target.mtu.into()) })
}

impl<P: Port> Nodes<P> {
    /// Sends each segment to the target of its flow, and leaves `segments` empty.
    #[inline(never)]
    pub(super) fn deliver_segments<K: Inner>(
        &mut self,
        context: &Context<'_>,
        segments: &mut Segments<P::Buf, K>,
    ) {
        if FlowTable::<K>::NEEDS_TWO_STEPS {
            let flows = &K::parts(self).connections.flows;
            segments.iter().for_each(|(_, flow)| flows.prefetch_flow(flow.hash));
        }
        DirectNat::prefetch_requests(
            segments.iter().filter_map(|(_, flow)| flow.translation(context.tables)),
        );

        self.refresh_rewrites::<K>(context.tables);
        for (frame, flow) in segments.drain(..) {
            let Connections { flows, rewrites, .. } = K::parts(self).connections;
            let known = flows.lookup(flow.hash, &flow.key.words(), context.now);
            let hop = known.and_then(|number| rewrites.direct_hop(number));
            if let Some(hop) = hop.filter(|_| !K::may_open_or_close(frame.packet())) {
                self.send_to_backend::<K>(context, frame, hop, |_| {});
                continue;
            }

            let left = match known {
                Some(_) => Some(frame),
                None => self.request_by_nat(context, frame, flow),
            };
            if let Some(frame) = left {
                let delivered = self.balance_segment(context, frame, flow, known);
                delivered.unwrap_or_else(|reason| context.drop_packet(reason));
                self.refresh_rewrites::<K>(context.tables);
            }
        }
    }

    /// Sends and counts a client's packet.
    #[inline(always)]
    pub(super) fn send_to_backend<K: Inner>(
        &mut self,
        context: &Context<'_>,
        frame: DirectFrame<P::Buf>,
        hop: Hop,
        translate: impl FnOnce(&mut [u8]),
    ) {
        let is_sent = self.send_direct::<K>(context, frame, hop, translate);
        context.counters.add(Metric::DirectPackets, u64::from(is_sent));
    }

    /// Delivers a segment that may begin, move or end its flow.
    #[inline(never)]
    fn balance_segment<K: Inner>(
        &mut self,
        context: &Context<'_>,
        frame: DirectFrame<P::Buf>,
        flow: DirectFlow<K>,
        known: Option<TargetNumber>,
    ) -> Result<(), DropReason> {
        let Some(backend) = self.assign_direct(context, frame.packet(), flow, known) else {
            // No other target is left to reset a connection that this worker does not know.
            if context.tables.services.resets(&flow.key.into_flow()) {
                self.reset_direct::<K>(context, &frame, None);
            }
            return Err(DropReason::NoTarget);
        };
        if has_nat(backend.target) {
            // The flow has left a target with direct return. Its next segment will meet the NAT.
            K::parts(self).connections.flows.remove(&flow.key, flow.hash);
            return Err(DropReason::DirectNoMapping);
        }

        let hop = hop_to(&self.io, &backend)?;
        if backend.keeps() == Keeps::Reset
            && self.reset_direct::<K>(context, &frame, Some((hop, flow.key.into_flow())))
        {
            let flows = &mut K::parts(self).connections.flows;
            flows.close(&flow.key, flow.hash, Closed::Fully, context.now);
            return Err(DropReason::NoTarget);
        }
        self.send_to_backend::<K>(context, frame, hop, |_| {});
        Ok(())
    }

    /// Returns the backend for a segment, and records it unless it has NAT delivery.
    fn assign_direct<'a, K: Inner>(
        &mut self,
        context: &Context<'a>,
        packet: &[u8],
        DirectFlow { key, hash, .. }: DirectFlow<K>,
        known: Option<TargetNumber>,
    ) -> Option<Chosen<'a>> {
        let Context { tables, counters, now, .. } = *context;
        let flows = &mut K::parts(self).connections.flows;
        let role = match role_of(&key, &key, packet) {
            Role::Closes(Closed::ByPeer) => Role::Closes(CLOSED_BY_CLIENT),
            role => role,
        };
        let sequence = K::tcp_sequence(packet);
        let known = known.and_then(|number| flows.target(number));
        let stays = |id| tables.backend(id).is_some_and(|it| it.keeps().includes(PROTOCOL_TCP));

        let (before, opens) = match role {
            Role::Opens => match known.and_then(|_| flows.repeat_syn(&key, hash, sequence)) {
                Some(Syn::Copy) if known.is_some_and(stays) => (known, false),
                Some(Syn::Other) => (known, true),
                Some(Syn::Copy | Syn::AfterClose) | None => (None, true),
            },
            Role::Closes(closed) => (known.filter(|_| flows.close(&key, hash, closed, now)), false),
            Role::Continues | Role::Datagram => (known, false),
        };
        let arrival = Arrival { flow: key.into_flow(), opens };
        let backend = tables.choose_direct(before, &arrival)?;
        if has_nat(backend.target) {
            return Some(backend);
        }

        let is_new = before != Some(backend.id);
        if is_new {
            // One segment proves no connection, so the flow is brief until a second one follows.
            let is_unproven =
                role == Role::Continues && tables.listed_backend(&arrival.flow).is_none();
            let first = if is_unproven { Role::Opens } else { role };
            if flows.insert_direct(&key, hash, first, backend.id, now) == Inserted::Refused {
                counters.add(Metric::DirectUntracked, 1);
                return if opens {
                    tables.untracked(backend, arrival, role)
                } else {
                    Some(backend)
                };
            }
            counters.add(Metric::DirectFlows, 1);
            backend.count_flow();
        }
        if let Some(sequence) = sequence.filter(|_| opens) {
            flows.note_syn(&key, hash, sequence, is_new);
        }
        Some(backend)
    }
}
