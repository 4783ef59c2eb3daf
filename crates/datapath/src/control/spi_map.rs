//! The connection of each SA that has a security policy.

use holdfast_ipsec::{ConnectionId, Spi};
use std::sync::Arc;

/// The number of copy-on-write shards. With 100,000 SAs, a change copies about 100 entries.
const SHARDS: u32 = 1_021;

/// The entries of one shard, sorted by SPI.
type Shard = Arc<Vec<(Spi, ConnectionId)>>;

/// A map from SPIs to connections. Clones share their memory.
#[derive(Debug, Clone, Default)]
pub(crate) struct SaConnections(Arc<Vec<Shard>>);

impl SaConnections {
    pub(crate) fn get(&self, spi: Spi) -> Option<ConnectionId> {
        let shard = self.0.get(shard_of(spi))?;
        let at = shard.binary_search_by_key(&spi, |(spi, _)| *spi).ok()?;
        shard.get(at).map(|(_, connection)| *connection)
    }

    pub(crate) fn set(&mut self, spi: Spi, connection: Option<ConnectionId>) {
        if self.get(spi) == connection {
            return;
        }
        let shards = Arc::make_mut(&mut self.0);
        shards.resize_with(SHARDS as usize, Arc::default);
        let Some(shard) = shards.get_mut(shard_of(spi)).map(Arc::make_mut) else { return };
        shard.retain(|(other, _)| *other != spi);
        if let Some(connection) = connection {
            shard.insert(shard.partition_point(|(other, _)| *other < spi), (spi, connection));
        }
    }
}

const fn shard_of(spi: Spi) -> usize {
    (spi.get() % SHARDS) as usize
}
