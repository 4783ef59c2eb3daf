//! Source address checks. An address belongs to the connections with the narrowest configured
//! range. Among their peers, it belongs to the peer with the narrowest negotiated selector.

use crate::control::access::Scope;
use crate::control::tables::{SaRef, Tables};
use crate::nodes::inbound::Finished;
use crate::nodes::inner::Inner;
use holdfast_ipsec::{AddressRange, DropReason, InboundSa, Selectors, Spi};
use holdfast_packet::Flow;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Pairs of SAs of the same peer in which one SA's addresses lie within the other's networks. The
/// wider SA may carry those addresses too.
#[derive(Debug, Clone, Default)]
pub struct Nested(Arc<BTreeSet<(Spi, Spi)>>);

impl Nested {
    /// Records that the SA `narrow` has the same peer as the SA `wide` and covers some of its
    /// addresses.
    pub fn insert(&mut self, wide: Spi, narrow: Spi) {
        Arc::make_mut(&mut self.0).insert((wide, narrow));
    }

    /// Forgets that one SA's addresses lie within another's, wherever either of the two SAs is in
    /// `gone`.
    pub fn remove(&mut self, gone: &BTreeSet<Spi>) {
        let is_gone = |(wide, narrow): &(Spi, Spi)| gone.contains(wide) || gone.contains(narrow);
        if self.0.iter().any(is_gone) {
            Arc::make_mut(&mut self.0).retain(|pair| !is_gone(pair));
        }
    }

    fn contains(&self, wide: Spi, narrow: Spi) -> bool {
        self.0.contains(&(wide, narrow))
    }
}

/// Returns whether the inner source address of a flow received on SA `spi` belongs to another peer.
/// It does if replies would match a security policy of that peer which is narrower than `around`,
/// the SA's own address range that contains the source.
pub(crate) fn belongs_to_other_peer<K: Inner>(
    tables: &Tables,
    spi: Spi,
    flow: &K,
    around: &AddressRange,
) -> bool {
    let is_other = |owner: SaRef| owner.spi != spi && !tables.nested.contains(spi, owner.spi);
    flow.reversed().narrower_policy(&tables.spd, around).is_some_and(is_other)
        && (!tables.access.checks_selectors()
            || narrower_owner(tables, spi, &flow.into_flow(), around).is_some_and(is_other))
}

/// Returns the SA for replies to a flow on SA `spi` if its policy is narrower than `around`. It
/// ignores the policies and the parts of selectors that their connections must not use.
#[cold]
fn narrower_owner(tables: &Tables, spi: Spi, flow: &Flow, around: &AddressRange) -> Option<SaRef> {
    let (owner, width) = tables.access.ranked_policy(&tables.spd, &flow.reversed())?;
    let configured = tables.access.width(spi, flow).unwrap_or(u128::MAX);
    (width < around.span().min(configured)).then_some(owner)
}

/// Rejects the decrypted packet in `esp` unless its SA's connection may carry it.
pub(crate) fn check_scope(
    scope: &Scope<'_>,
    finished: &Finished,
    esp: &[u8],
) -> Result<(), DropReason> {
    let (own, quoted) = finished.flows(esp)?;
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

/// Rejects a decrypted packet whose inner source address belongs to another peer. `networks` are
/// the selectors of the SA `spi`. Both they and `flow` have the addresses after prefix NAT.
pub(crate) fn check_source(
    tables: &Tables,
    spi: Spi,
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
        Flow::V4(flow) => belongs_to_other_peer(tables, spi, &flow.packed(), &around),
        Flow::V6(flow) => belongs_to_other_peer(tables, spi, &flow.packed(), &around),
    };
    if belongs_to_other_peer { Err(DropReason::SelectorMismatch) } else { Ok(()) }
}
