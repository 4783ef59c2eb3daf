//! The policy lookup node, which selects the SA for packets from inside.

use crate::control::tables::SaRef;
use crate::nodes::icmp_errors::fit_to_tunnel;
use crate::nodes::inner::Inner;
use crate::nodes::outbound::OutboundPacket;
use crate::state::runs::Runs;
use crate::worker::Context;
use arrayvec::ArrayVec;
use holdfast_ipsec::Spd;
use holdfast_packet::{BURST, PacketBuf, ethernet};

/// Looks up the security policy of each outbound flow and appends its SA to `named`.
#[inline(never)]
pub(crate) fn policies<K: Inner, B: PacketBuf>(
    context: &Context<'_>,
    flows: &Runs<K>,
    outgoing: &mut ArrayVec<OutboundPacket<B>, BURST>,
    named: &mut Runs<Option<SaRef>>,
) {
    let spd = &context.tables.spd;
    let mut is_complete = true;
    for (flow, packets) in flows.iter() {
        let policy = flow.policy(spd);
        is_complete &= policy.is_some();
        named.extend(policy, packets);
    }
    if !is_complete {
        *named = policies_of_errors::<K, B>(spd, named, outgoing);
    }
}

/// Returns the SA of each packet in a burst in which some flow has no policy. An ICMP error without
/// a policy uses the SA for replies to the packet that it quotes (RFC 4301, 6.2).
#[cold]
fn policies_of_errors<K: Inner, B: PacketBuf>(
    spd: &Spd<SaRef>,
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
            let answers = error.and_then(|error| fit_to_tunnel::<K>(spd, error));
            named.extend(answers.and_then(|answers| answers.policy(spd)), 1);
        }
    }
    named
}
