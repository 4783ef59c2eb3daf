//! Node: adds the peers' SYNs and the targets' answers to the worker's sample of handshakes.

use crate::control::command::WorkerEvent;
use crate::nodes::inner::Inner;
use crate::state::flows::FlowInfo;
use crate::state::handshakes::{HandshakeAnswer, Handshakes};
use crate::worker::{Context, Nodes};
use holdfast_packet::Port;
use holdfast_packet::tcp::{FLAG_RST, FLAG_SYN};
use std::net::SocketAddr;

impl<P: Port> Nodes<P> {
    /// Adds `change` to the number of handshakes begun: 1 for a new connection, or -1 if the gateway
    /// then fails to deliver its SYN. A flow without an entry is left out, as its answer will be.
    #[inline(never)]
    pub(super) fn count_syn<K: Inner>(
        &mut self,
        context: &Context<'_>,
        connection: &K,
        hash: u64,
        change: i16,
    ) {
        if let Some(known) = K::parts(self).connections.flows.peek(hash, connection, context.now)
            && let Some(entry) = self.handshakes_of(context, connection, known.target, None)
        {
            entry.begun = entry.begun.saturating_add_signed(change);
        }
    }

    /// Records a segment from the target of the flow `known`, if it answers a SYN.
    pub(super) fn note_answer<K: Inner>(
        &mut self,
        context: &Context<'_>,
        connection: &K,
        known: &FlowInfo,
        flags: u8,
    ) {
        let answer = match flags & (FLAG_SYN | FLAG_RST) {
            FLAG_SYN => Some(HandshakeAnswer::Accepted),
            // A firewall that drops SYNs still passes the resets of established connections.
            FLAG_RST if known.is_brief => Some(HandshakeAnswer::Reset),
            _ => return,
        };
        if let Some(entry) = self.handshakes_of(context, connection, known.target, answer) {
            entry.answer = entry.answer.max(answer);
        }

        let backend = context.tables.services.backend(known.target);
        if backend.is_some_and(|it| it.trial.is_some()) && !self.handshakes.is_announced {
            self.handshakes.is_announced =
                self.events.raise(WorkerEvent::TrialAnswered, context.counters);
        }
    }

    /// Reports that a target's segment could not be passed to the worker that has counted its SYN.
    pub(super) fn note_lost_answer(&mut self, context: &Context<'_>) {
        if !self.handshakes.is_loss_reported {
            self.handshakes.is_loss_reported =
                self.events.raise(WorkerEvent::AnswersLost, context.counters);
        }
    }

    fn handshakes_of<K: Inner>(
        &mut self,
        context: &Context<'_>,
        connection: &K,
        backend: u64,
        answer: Option<HandshakeAnswer>,
    ) -> Option<&mut Handshakes> {
        let flow = connection.into_flow();
        let (client, service) = flow.addresses();
        let destination = SocketAddr::new(service, flow.ports().1);
        let first = Handshakes { backend, destination, client, peer: 0, begun: 0, answer };

        let hash = connection.with_source_port(0).quick_hash(context.tables.flow_seed);
        self.handshakes.entry(hash, first, || context.tables.peer_digest(&flow))
    }
}
