//! Node: the ICMP errors of direct clients' connections, from routers and from the gateway itself.
//!
//! An error is steered by its own header, so it may reach another worker than the flow that it quotes.
//! That worker sends it to the backend that hashing selects, and gives the other workers a copy. One
//! that has the flow on a different backend, as during a drain, sends its copy there.

use crate::control::handoff::Kind;
use crate::control::lease::LeaseState;
use crate::control::services::Chosen;
use crate::control::tables::RateLimit;
use crate::nodes::direct::{DirectFlow, DirectFrame, destination_of};
use crate::nodes::direct_return::{has_nat, hop_to};
use crate::nodes::icmp_errors::{IcmpErrorKind, ReportsLeft};
use crate::nodes::inner::{Inner, packet_in};
use crate::state::placement::Arrival;
use crate::worker::{Context, Nodes};
use holdfast_ipsec::DropReason;
use holdfast_packet::{PacketBuf, Port, Side, ethernet};

/// The shortest time between two errors of one kind that a worker sends or copies.
const INTERVAL_MS: u64 = 1;

/// The limits on the errors that direct clients cause. They use none of the peers' budgets.
#[derive(Debug, Default)]
pub(crate) struct DirectErrorLimits {
    too_big: RateLimit,
    expired: RateLimit,
    copies: RateLimit,
}

impl<P: Port> Nodes<P> {
    /// Sends an ICMP error to the target that sent the quoted reply.
    #[cold]
    pub(super) fn deliver_error<K: Inner>(
        &mut self,
        context: &Context<'_>,
        frame: DirectFrame<P::Buf>,
        flow: DirectFlow<K>,
    ) {
        let known = self.known_backend(context, flow);
        let left = match known {
            Some(_) => Some(frame),
            None => self.request_by_nat(context, frame, flow),
        };
        let Some(frame) = left else { return };

        if known.is_none() {
            self.copy_to_other_workers(context, &frame.buf);
        }
        self.send_error::<K>(context, frame, backend_for(context, flow, known));
    }

    /// Delivers another worker's copy of an ICMP error, if that worker chose the wrong backend.
    #[cold]
    pub(super) fn receive_direct_error<K: Inner>(&mut self, context: &Context<'_>, buf: &P::Buf) {
        let quoted = K::reply_key_of_icmp_error(packet_in(buf));
        let Some(flow) = quoted.and_then(|key| self.admit_flow(context, key).ok()) else { return };
        let known = self.known_backend(context, flow);
        let [own, hashed] = [known, None].map(|known| backend_for(context, flow, known));
        if context.lease != LeaseState::Valid || own.map(|it| it.id) == hashed.map(|it| it.id) {
            return;
        }

        let copy = self.io.copy_of(Side::Inside, buf.bytes());
        if let Some(frame) = copy.and_then(|it| DirectFrame::parse::<K>(it, Side::Inside)) {
            self.send_error::<K>(context, frame, own);
        }
    }

    /// Returns a flow's backend in the flow table. An error does not keep the flow alive.
    fn known_backend<K: Inner>(
        &mut self,
        context: &Context<'_>,
        flow: DirectFlow<K>,
    ) -> Option<u64> {
        let known = K::parts(self).connections.flows.peek(flow.hash, &flow.key, context.now);
        known.map(|it| it.target)
    }

    fn send_error<K: Inner>(
        &mut self,
        context: &Context<'_>,
        frame: DirectFrame<P::Buf>,
        backend: Option<Chosen<'_>>,
    ) {
        let backend = backend.filter(|it| !has_nat(it.target)).ok_or(DropReason::NoTarget);
        match backend.and_then(|it| hop_to(&self.io, &it)) {
            Ok(hop) => self.send_to_backend::<K>(context, frame, hop, |_| {}),
            Err(reason) => context.drop_packet(reason),
        }
    }

    fn copy_to_other_workers(&mut self, context: &Context<'_>, buf: &P::Buf) {
        if self.handoff.is_busy() || !self.direct_errors.copies.allows(context.now, INTERVAL_MS) {
            return;
        }

        let own = self.handoff.own();
        for worker in (0..self.handoff.workers()).filter(|worker| *worker != own) {
            if let Some(copy) = self.io.copy_of(Side::Inside, buf.bytes()) {
                self.handoff.give(worker, Kind::FlowEnd, context.tables.generation, copy, None);
            }
        }
    }

    /// Sends an ICMP error about a frame back to its sender, within the rate limit.
    #[cold]
    pub(super) fn report_direct<K: Inner>(
        &mut self,
        context: &Context<'_>,
        frame: &DirectFrame<P::Buf>,
        error_kind: IcmpErrorKind,
    ) {
        let DirectErrorLimits { too_big, expired, .. } = &mut self.direct_errors;
        let limit = if error_kind == IcmpErrorKind::Expired { expired } else { too_big };
        if !limit.allows(context.now, INTERVAL_MS) {
            return;
        }

        // A client gets the error from the service address, as a peer does.
        let is_from_client = context.tables.serves(destination_of::<K>(frame.packet()));
        let like = if is_from_client { Side::Outside } else { Side::Inside };
        let peers = std::mem::replace(&mut self.reports_left, ReportsLeft::of_a_poll());
        let error = self.error(context, like, frame.sender(), frame.packet(), error_kind);
        self.reports_left = peers;

        if let Some(mut error) = error {
            let own = context.tables.own_mac(frame.side);
            ethernet::set_addresses(error.bytes_mut(), frame.sender(), own);
            context.counters.add(error_kind.metric(), 1);
            self.io.send(frame.side, error);
        }
    }
}

fn backend_for<'a, K: Inner>(
    context: &Context<'a>,
    flow: DirectFlow<K>,
    known: Option<u64>,
) -> Option<Chosen<'a>> {
    context.tables.choose_direct(known, &Arrival { flow: flow.key.into_flow(), opens: false })
}
