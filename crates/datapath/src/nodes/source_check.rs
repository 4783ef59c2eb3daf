//! Source address checks. An address belongs to the connections with the narrowest configured
//! range. Among their peers, it belongs to the peer with the narrowest negotiated selector, or to
//! the site with the most specific route.

use crate::control::access::Scope;
use crate::control::tables::{SaRef, Tables};
use crate::nodes::inbound::InboundPacket;
use crate::nodes::inner::Inner;
use crate::state::allowed::MappedFlow;
use holdfast_ipsec::{AddressRange, DropReason, ESP_HEADER_LEN, InboundSa, SaSlot, Selectors};
use holdfast_packet::{Flow, IpFlow, PacketBuf};

/// Returns whether two SAs lead to the same peer.
pub(crate) fn is_same_peer(tables: &Tables, one: SaSlot, other: SaSlot) -> bool {
    one == other || tables.peers.get(one).is_some_and(|peer| tables.peers.get(other) == Some(peer))
}

/// Returns whether the inner source address of a flow received on the SA in `slot` belongs to another peer.
/// It does if replies would match a security policy of that peer which is narrower than `around`,
/// the SA's own address range that contains the source.
#[inline]
fn belongs_to_other_peer<K: Inner>(
    tables: &Tables,
    slot: SaSlot,
    flow: &K,
    around: &AddressRange,
) -> bool {
    let is_other = |owner: SaRef| !is_same_peer(tables, slot, owner.slot);
    flow.reversed().narrower_policy(&tables.spd, around).is_some_and(is_other)
        && (!tables.access.checks_selectors()
            || narrower_owner(tables, slot, &flow.into_flow(), around).is_some_and(is_other))
}

/// Returns whether a plain packet matches the selectors of `sa` and comes from an address that no
/// other peer owns.
///
/// This function is not inlined, so that it does not take registers from the path for further
/// packets of the same flow.
#[inline(never)]
pub(crate) fn is_own_flow<K: Inner>(tables: &Tables, sa: &InboundSa, flow: &K) -> bool {
    let key = K::Unpacked::of_packed(flow);
    let is_own = |networks: &Selectors| {
        let around = networks.narrowest_remote_range(key.source().0.into());
        around.is_some_and(|around| !belongs_to_other_peer(tables, sa.slot(), flow, &around))
    };
    sa.selects(&key) && sa.networks().is_none_or(is_own)
}

/// Returns whether a plain packet matches the selectors of the route-based `sa` and comes from an
/// address of its site.
#[inline(never)]
pub(crate) fn is_site_flow<K: Inner>(tables: &Tables, sa: &InboundSa, flow: &K) -> bool {
    // A site nearly always sends on a tunnel on which it has announced the source.
    tables.routes.has_path(sa.slot(), &flow.reversed().into_flow())
        || is_asymmetric_site_flow(tables, sa, flow)
}

#[inline(never)]
fn is_asymmetric_site_flow<K: Inner>(tables: &Tables, sa: &InboundSa, flow: &K) -> bool {
    sa.selects(&K::Unpacked::of_packed(flow))
        && tables.routes.admits_source(sa.slot(), flow.into_flow().addresses().0)
}

/// Prefetches the routes to the sources of a decrypted burst. It assumes AEAD tunnels, because a
/// wrong guess costs only a useless prefetch.
#[inline(never)]
pub(crate) fn prefetch_routes<B: PacketBuf>(tables: &Tables, burst: &[InboundPacket<B>]) {
    for esp in burst.iter().filter_map(InboundPacket::buf) {
        let packet = esp.bytes().get(ESP_HEADER_LEN..).unwrap_or_default();
        match packet.first_chunk::<24>() {
            Some(&[0x45, .., a, b, c, d, _, _, _, _, _, _, _, _]) => {
                tables.routes.prefetch_paths([a, b, c, d].into())
            }
            Some(&[_, _, _, _, _, _, _, _, source @ ..]) => {
                tables.routes.prefetch_paths(source.into())
            }
            None => {}
        }
    }
}

/// Rejects a decrypted packet of the route-based SA in `slot` unless its source, or that of the flow that
/// an ICMP error is about, belongs to the SA's site.
pub(crate) fn check_site(
    tables: &Tables,
    slot: SaSlot,
    (own, quoted): (Flow, Option<Flow>),
) -> Result<(), DropReason> {
    let is_own = |flow: Flow| tables.routes.admits_source(slot, flow.addresses().0);
    // The router that sends an ICMP error may have an address without a route, such as that of a link.
    let is_allowed =
        is_own(quoted.unwrap_or(own)) && (is_own(own) || tables.policy(&own.reversed()).is_none());
    if is_allowed { Ok(()) } else { Err(DropReason::SelectorMismatch) }
}

/// Checks that no other peer owns the source of a flow on a mapped SA, and returns the flow as the
/// inside network sees it.
#[inline(never)]
pub(crate) fn own_mapped_flow<K: Inner>(
    tables: &Tables,
    sa: &InboundSa,
    flow: &K,
    translation: &MappedFlow<K::Bits>,
) -> Option<K> {
    let mapped = translation.apply(flow)?;
    let around = K::range(translation.shift.reversed().ends());
    let is_own = if translation.is_routed {
        tables.routes.admits_source(sa.slot(), mapped.into_flow().addresses().0)
    } else {
        sa.networks().is_none() || !belongs_to_other_peer(tables, sa.slot(), &mapped, &around)
    };
    is_own.then_some(mapped)
}

/// Returns the SA for replies to a flow on the SA in `slot` if its policy is narrower than `around`. It
/// ignores the policies and the parts of selectors that their connections must not use.
#[cold]
fn narrower_owner(
    tables: &Tables,
    slot: SaSlot,
    flow: &Flow,
    around: &AddressRange,
) -> Option<SaRef> {
    let (owner, width) = tables.access.ranked_policy(&tables.spd, &flow.reversed())?;
    let configured = tables.access.width(slot, flow).unwrap_or(u128::MAX);
    (width < around.span().min(configured)).then_some(owner)
}

/// Rejects a decrypted packet unless its SA's connection may carry it. `own` is the packet's flow,
/// and `quoted` is the flow that the packet is about if it is an ICMP error.
pub(crate) fn check_scope(
    scope: &Scope<'_>,
    (own, quoted): (Flow, Option<Flow>),
) -> Result<(), DropReason> {
    // The router that sends an ICMP error may have an address outside the selectors.
    let is_allowed =
        !scope.is_outranked_at(own.addresses().0) && scope.width(&quoted.unwrap_or(own)).is_some();
    if is_allowed { Ok(()) } else { Err(DropReason::SelectorMismatch) }
}

/// Returns whether `sa` accepts no other source address of that IP version than the flow's.
pub(crate) fn is_only_source(sa: &InboundSa, flow: &Flow) -> bool {
    let (source, _) = flow.addresses();
    let mut remote = sa.selectors().remote.iter().filter(|it| it.is_v6() == source.is_ipv6());
    remote.all(|it| it.addresses == AddressRange::only(source))
}

/// Rejects a decrypted packet if its source address belongs to another peer, or if it is
/// an ICMP error about another peer's flow. `networks` are the selectors of the SA in `slot`. Both they
/// and the packet have the addresses after prefix NAT.
pub(crate) fn check_sources(
    tables: &Tables,
    slot: SaSlot,
    networks: &Selectors,
    (own, quoted): (Flow, Option<Flow>),
) -> Result<(), DropReason> {
    check_source(tables, slot, networks, &own)?;
    let Some(quoted) = quoted else { return Ok(()) };
    let is_selected = match &quoted {
        Flow::V4(flow) => networks.matches_inbound(flow),
        Flow::V6(flow) => networks.matches_inbound(flow),
    };
    if is_selected {
        return check_source(tables, slot, networks, &quoted);
    }
    // A peer with one SA for each subnet chooses the SA by the address of the router that sends the
    // error. Path MTU discovery for its other subnets depends on these errors.
    let owner = tables.policy(&quoted.reversed());
    let is_own = owner.is_some_and(|owner| is_same_peer(tables, slot, owner.slot));
    if is_own { Ok(()) } else { Err(DropReason::SelectorMismatch) }
}

fn check_source(
    tables: &Tables,
    slot: SaSlot,
    networks: &Selectors,
    flow: &Flow,
) -> Result<(), DropReason> {
    let source = match flow {
        Flow::V4(flow) => flow.src.into(),
        Flow::V6(flow) => flow.src.into(),
    };
    let Some(around) = networks.narrowest_remote_range(source) else {
        return Ok(());
    };
    let belongs_to_other_peer = match flow {
        Flow::V4(flow) => belongs_to_other_peer(tables, slot, &flow.packed(), &around),
        Flow::V6(flow) => belongs_to_other_peer(tables, slot, &flow.packed(), &around),
    };
    if belongs_to_other_peer { Err(DropReason::SelectorMismatch) } else { Ok(()) }
}
