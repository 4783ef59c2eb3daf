//! Node: load balancing. Chooses the target (backend) of a flow and records it in the flow table.

use crate::control::command::WorkerEvent;
use crate::control::counters::Metric;
use crate::control::services::Chosen;
use crate::control::tables::{Keeps, Tables, TargetEntry};
use crate::nodes::delivery::use_target_port;
use crate::nodes::inner::{Connections, Inner, Parts};
use crate::state::flows::{Closed, Inserted, Role, Syn, TargetNumber};
use crate::state::placement::Arrival;
use crate::worker::{Context, Nodes};
use holdfast_packet::{PacketBuf, Port, ipv4, tcp};

/// Time between two reports that the flow table has no room for established connections.
const OVERFLOW_INTERVAL_MS: u64 = 1_000;

/// Classifies a packet for connection tracking: as a TCP SYN, a FIN or RST, another segment, or a
/// datagram.
#[inline]
pub(super) fn role_of<K: Inner>(flow: &K, connection: &K, packet: &[u8]) -> Role {
    if flow.protocol() != ipv4::PROTOCOL_TCP || connection.protocol() != ipv4::PROTOCOL_TCP {
        return Role::Datagram;
    }
    let flags = if K::may_open_or_close(packet) { K::tcp_flags(packet) } else { None };
    match flags {
        Some(flags) if flags & tcp::FLAG_SYN != 0 => Role::Opens,
        Some(flags) => Closed::of(flags, Closed::ByPeer).map_or(Role::Continues, Role::Closes),
        None => Role::Continues,
    }
}

impl Tables {
    /// Returns the backend for a packet that was to go to `backend`, but whose flow got no entry.
    ///
    /// Later segments will be treated as a connection from before a failover, so the SYN must go to
    /// the same target, but never to a target of another service. If that target accepts no new
    /// flows, the client has to repeat the SYN until there is room.
    #[inline]
    pub(super) fn untracked<'a>(
        &'a self,
        backend: Chosen<'a>,
        arrival: Arrival,
        role: Role,
    ) -> Option<Chosen<'a>> {
        let later = Arrival { opens: arrival.flow.protocol() != ipv4::PROTOCOL_TCP, ..arrival };
        let later = self.choose(None, &later).filter(|it| it.service == backend.service);
        later.or(Some(backend)).filter(|it| role != Role::Opens || self.accepts_new_flows(it))
    }
}

impl<P: Port> Nodes<P> {
    /// Returns the flow's current target, or assigns a target if the flow is new or may not stay
    /// with its target. If the flow's service translates its port, rewrites the packet's
    /// destination port.
    #[inline]
    pub(super) fn choose_target<'a, K: Inner>(
        &mut self,
        context: &Context<'a>,
        buf: &mut P::Buf,
        connection: &K,
        hash: u64,
        known: Option<TargetNumber>,
        role: Role,
    ) -> Option<&'a TargetEntry> {
        let flows = &mut K::parts(self).connections.flows;
        let id = known.and_then(|number| {
            flows.target(number).or_else(|| {
                let sequence = K::tcp_sequence(buf.bytes()).filter(|_| role != Role::Datagram);
                flows.decide(connection, hash, role, sequence)
            })
        });
        let id = match role {
            Role::Opens => return self.choose_for_syn(context, buf, connection, hash, id),
            Role::Closes(closed) => {
                id.filter(|_| flows.close(connection, hash, closed, context.now))
            }
            Role::Continues | Role::Datagram => id,
        };
        // The entry's target may accept no new flows, or belong to another service by now.
        let kept = id.and_then(|id| context.tables.targets.keeping(id, connection.protocol()));
        kept.or_else(|| self.choose_backend(context, buf, connection, hash, id, role))
    }

    /// Returns the target for a SYN. `known` is the target of the flow that has the SYN's ports.
    #[inline(never)]
    fn choose_for_syn<'a, K: Inner>(
        &mut self,
        context: &Context<'a>,
        buf: &mut P::Buf,
        connection: &K,
        hash: u64,
        known: Option<u64>,
    ) -> Option<&'a TargetEntry> {
        let sequence = K::tcp_sequence(buf.bytes());
        let stays = |id| {
            context.tables.backend(id).is_some_and(|it| it.keeps().includes(ipv4::PROTOCOL_TCP))
        };
        let flows = &mut K::parts(self).connections.flows;
        let before = match known.and_then(|_| flows.repeat_syn(connection, hash, sequence)) {
            Some(Syn::Copy) if known.is_some_and(stays) => {
                return self.choose_backend(context, buf, connection, hash, known, Role::Continues);
            }
            Some(Syn::Copy | Syn::AfterClose) => None,
            Some(Syn::Other) => known,
            // The lookup marks the inherited connection as established.
            None => context
                .tables
                .listed_backend(&connection.into_flow())
                .and_then(|listed| self.adopt_inherited(context, connection, hash, listed))
                .filter(|_| self.lookup(context, connection, hash).is_some()),
        };
        let target = self.choose_backend(context, buf, connection, hash, before, Role::Opens)?;
        if before.is_none() {
            self.count_syn(context, connection, hash, 1);
        }
        if let Some(sequence) = sequence {
            K::parts(self).connections.flows.note_syn(connection, hash, sequence, before.is_none());
        }
        Some(target)
    }

    /// Chooses a flow's target and translates the packet's destination port if needed. This is the
    /// slow path of [`Self::choose_target`], for new flows, flows that may not stay with their
    /// target, and flows of named services.
    #[inline(never)]
    fn choose_backend<'a, K: Inner>(
        &mut self,
        context: &Context<'a>,
        buf: &mut P::Buf,
        connection: &K,
        hash: u64,
        before: Option<u64>,
        role: Role,
    ) -> Option<&'a TargetEntry> {
        let syn = (role == Role::Opens).then(|| K::tcp_sequence(buf.bytes())).flatten();
        let backend = self.assign(context, connection, hash, before, role, syn)?;
        if backend.keeps() == Keeps::Reset && role != Role::Datagram {
            let destination = (backend.target, backend.target_port);
            self.reset_both_ends(context, buf, connection, hash, destination)?;
        }
        if let Some(target_port) = backend.target_port {
            use_target_port::<K>(buf.bytes_mut(), target_port);
        }
        Some(backend.target)
    }

    /// Enters a flow that had the backend `previous` under the previous owner into the flow table,
    /// and returns its backend.
    pub(crate) fn adopt_inherited<K: Inner>(
        &mut self,
        context: &Context<'_>,
        connection: &K,
        hash: u64,
        previous: u64,
    ) -> Option<u64> {
        let (tables, flow) = (context.tables, connection.into_flow());
        let backend = tables.backend(previous)?;
        let backend = tables.continued(backend, &flow)?;
        let inserted = self.remember(context, connection, hash, Role::Opens, &backend);
        inserted.then_some(backend.id)
    }

    /// Assigns a target to a connection and records it in the flow table. `before` is the previous
    /// target, if any, and `syn` is the packet's sequence number if the packet is a SYN.
    #[inline]
    fn assign<'a, K: Inner>(
        &mut self,
        context: &Context<'a>,
        connection: &K,
        hash: u64,
        before: Option<u64>,
        role: Role,
        syn: Option<u32>,
    ) -> Option<Chosen<'a>> {
        let Context { tables, counters, .. } = *context;
        let flow = connection.into_flow();
        let is_tcp = flow.protocol() == ipv4::PROTOCOL_TCP;
        let arrival = Arrival { flow, opens: !is_tcp || role == Role::Opens };
        let is_new = before.is_none() && role == Role::Opens;
        let trial = is_new.then(|| tables.backend(tables.admit_to_trial(&flow)?)).flatten();
        let backend = trial.or_else(|| tables.choose(before, &arrival))?;
        if before == Some(backend.id) {
            return Some(backend);
        }
        if before.is_some() {
            let flows = &mut K::parts(self).connections.flows;
            if let Some(sequence) = syn {
                flows.reopen(connection, hash, backend.id, sequence);
                counters.add(Metric::FlowsAssigned, 1);
            } else {
                flows.redirect(connection, hash, backend.id);
                counters.add(Metric::FlowsMoved, 1);
            }
            backend.count_flow();
            return Some(backend);
        }
        if self.remember(context, connection, hash, role, &backend) {
            return Some(backend);
        }
        counters.add(Metric::Untracked, 1);
        tables.untracked(backend, arrival, role)
    }

    /// Stores and counts a flow that is new to this worker. Returns false if there is no room.
    fn remember<K: Inner>(
        &mut self,
        context: &Context<'_>,
        connection: &K,
        hash: u64,
        role: Role,
        backend: &Chosen<'_>,
    ) -> bool {
        let Context { tables, counters, now, .. } = *context;
        let Parts { connections: Connections { flows, overflows, .. }, events, .. } =
            K::parts(self);
        // A peer is recognized by its identity, so more addresses, more Child SAs and rekeys give
        // it no more room.
        let peer = tables.peer_digest(&connection.into_flow());
        let inserted = flows.insert(connection, hash, peer, role, backend.id, now);
        let loses_established = inserted == Inserted::EvictedEstablished
            || (inserted == Inserted::Refused && role == Role::Continues);
        if loses_established && overflows.allows(now, OVERFLOW_INTERVAL_MS) {
            events.raise(WorkerEvent::FlowTableFull, counters);
        }
        match inserted {
            Inserted::Room => {}
            Inserted::Evicted => counters.add(Metric::FlowsEvicted, 1),
            Inserted::EvictedEstablished => {
                counters.add(Metric::FlowsEvicted, 1);
                counters.add(Metric::EstablishedEvicted, 1);
            }
            Inserted::Refused => return false,
        }
        counters.add(Metric::FlowsAssigned, 1);
        backend.count_flow();
        true
    }
}
