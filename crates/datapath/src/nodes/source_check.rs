//! Source address checks for SAs that cover whole networks. If the selectors of two peers overlap,
//! an address belongs to the peer with the narrower selector.

use crate::control::tables::Tables;
use crate::nodes::inner::Inner;
use holdfast_ipsec::{AddressRange, DropReason, Selectors, Spi};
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
    let owner = flow.reversed().narrower_policy(&tables.spd, around);
    owner.is_some_and(|owner| owner.spi != spi && !tables.nested.contains(spi, owner.spi))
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
