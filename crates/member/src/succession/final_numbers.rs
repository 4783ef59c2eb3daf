//! Collects the sequence numbers at which the workers stopped for a switchover.

use holdfast_cluster::{SettleItem, State};
use holdfast_datapath::StoppedSa;
use holdfast_ipsec::Spi;
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// The final sequence numbers of the SA pairs that carried packets, with one item for each pair.
///
/// Different workers report the two directions of a pair. As separate items, the later one would
/// reset the other direction, and the successor would repeat nonces or accept replays.
#[derive(Debug)]
pub(super) struct FinalNumbers {
    items: Vec<SettleItem>,
    /// The position of each pair in `items`. Traffic waits while this map fills, so it is not a tree.
    positions: HashMap<Spi, usize>,
}

impl FinalNumbers {
    pub(super) fn with_capacity(pairs: usize) -> Self {
        Self { items: Vec::with_capacity(pairs), positions: HashMap::with_capacity(pairs) }
    }

    /// Adds a worker's report. A direction that no worker reports stays at its recorded position,
    /// and a pair that is no longer recorded needs no numbers.
    pub(super) fn add(&mut self, state: &State, StoppedSa { id, outbound_next, edge }: StoppedSa) {
        match self.positions.entry(id) {
            Entry::Vacant(position) => {
                let Some(child) = state.child(id) else { return };
                position.insert(self.items.len());
                self.items.push(SettleItem {
                    spi: id,
                    outbound_next: outbound_next.unwrap_or(child.outbound_start),
                    edge: edge.unwrap_or_else(|| child.edge.clone()),
                });
            }
            Entry::Occupied(position) => {
                let Some(item) = self.items.get_mut(*position.get()) else { return };
                item.outbound_next = outbound_next.unwrap_or(item.outbound_next);
                if let Some(edge) = edge {
                    item.edge = edge;
                }
            }
        }
    }

    pub(super) fn take(&mut self) -> Vec<SettleItem> {
        self.positions.clear();
        std::mem::take(&mut self.items)
    }
}
