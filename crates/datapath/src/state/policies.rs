//! The policy lookup node, which selects the SA for packets from inside.

use crate::control::route_table::Route;
use crate::control::tables::{SaRef, Tables};
use crate::nodes::icmp_errors::fit_to_tunnel;
use crate::nodes::inner::Inner;
use crate::nodes::outbound::OutboundPacket;
use crate::state::runs::Runs;
use crate::worker::Context;
use arrayvec::ArrayVec;
use holdfast_crypto::prefetch_near;
use holdfast_packet::{BURST, PacketBuf, ethernet};

/// Looks up the security policy of each outbound flow and appends its SA to `named`.
#[inline(never)]
pub(crate) fn policies<K: Inner, B: PacketBuf>(
    context: &Context<'_>,
    flows: &Runs<K>,
    outgoing: &mut ArrayVec<OutboundPacket<B>, BURST>,
    named: &mut Runs<Option<SaRef>>,
) {
    let tables = context.tables;
    let is_complete = if tables.versions.has_only_policies {
        look_up(flows, named, |flow| flow.policy(&tables.spd))
    } else if tables.versions.has_separate_routes {
        policies_or_routes(tables, flows, named)
    } else {
        checked_policies(tables, flows, named)
    };
    if !is_complete {
        *named = policies_of_errors::<K, B>(tables, named, outgoing);
    }
}

/// Appends the SA of each flow to `named`, and returns whether every flow has one.
#[inline(always)]
fn look_up<K: Inner>(
    flows: &Runs<K>,
    named: &mut Runs<Option<SaRef>>,
    policy: impl Fn(K) -> Option<SaRef>,
) -> bool {
    let mut is_complete = true;
    for (flow, packets) in flows.iter() {
        let policy = policy(flow);
        is_complete &= policy.is_some();
        named.extend(policy, packets);
    }
    is_complete
}

/// Looks up the flows' SAs like [`Tables::policy`] if no address has both a policy and a route. Each
/// step is a loop that prefetches what the next one reads.
#[inline(never)]
fn policies_or_routes<K: Inner>(
    tables: &Tables,
    flows: &Runs<K>,
    named: &mut Runs<Option<SaRef>>,
) -> bool {
    let destination = |flow: K| K::address(flow.addresses().1).into();
    flows.keys().for_each(|flow| tables.routes.prefetch(destination(flow)));
    let mut routes = [None; BURST];
    for (flow, route) in flows.keys().zip(&mut routes) {
        *route = tables.routes.slot_of(destination(flow)).inspect(|slot| prefetch_near(*slot, 1));
    }
    let mut is_complete = true;
    for ((flow, packets), route) in flows.iter().zip(&routes) {
        let route = route.and_then(Option::as_ref);
        let sa = match route.and_then(|route| route.preferred(&flow.into_flow())) {
            None => other_sa(tables, route, flow),
            preferred => preferred,
        };
        is_complete &= sa.is_some();
        named.extend(sa, packets);
    }
    is_complete
}

/// Returns the SA of a flow without a preferred path. This is out of line, so that the loop for
/// preferred paths keeps its registers.
#[inline(never)]
fn other_sa<K: Inner>(tables: &Tables, route: Option<&Route>, flow: K) -> Option<SaRef> {
    match route {
        Some(route) => route.select(&flow.into_flow(), |_| true),
        None => flow.policy(&tables.spd),
    }
}

/// Looks up the flows' SAs like [`look_up`], and passes over SAs whose connections must not carry
/// them.
#[inline(never)]
fn checked_policies<K: Inner>(
    tables: &Tables,
    flows: &Runs<K>,
    named: &mut Runs<Option<SaRef>>,
) -> bool {
    look_up(flows, named, |flow| tables.policy(&flow.into_flow()))
}

/// Returns the SA of each packet in a burst in which some flow has no policy. An ICMP error without
/// a policy uses the SA for replies to the packet that it quotes (RFC 4301, 6.2).
#[cold]
fn policies_of_errors<K: Inner, B: PacketBuf>(
    tables: &Tables,
    by_flow: &Runs<Option<SaRef>>,
    outgoing: &mut ArrayVec<OutboundPacket<B>, BURST>,
) -> Runs<Option<SaRef>> {
    let mut named = Runs::new();
    for (sa, packets) in by_flow.over(outgoing) {
        if sa.is_some() {
            named.extend(sa, packets.len());
            continue;
        }
        for packet in packets {
            let frame = packet.buf.as_mut().map(PacketBuf::bytes_mut).unwrap_or_default();
            let error = frame.get_mut(ethernet::HEADER_LEN..);
            let answers = error.and_then(|error| fit_to_tunnel::<K>(tables, error));
            let policy = |answers: K| tables.policy(&answers.into_flow());
            named.extend(answers.and_then(policy), 1);
        }
    }
    named
}
