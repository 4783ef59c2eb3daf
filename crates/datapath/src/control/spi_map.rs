//! A map from SPIs to small values that is cheap to publish to the workers after each change.

use holdfast_ipsec::Spi;
use std::sync::Arc;

/// The number of copy-on-write shards. With 100,000 SAs, a change copies about 100 entries.
const SHARDS: u32 = 1_021;

/// The entries of one shard, sorted by SPI.
type Shard<T> = Arc<Vec<(Spi, T)>>;

/// A map from SPIs to values. Clones share their memory.
#[derive(Debug, Clone)]
pub struct SpiMap<T>(Arc<Vec<Shard<T>>>);

impl<T> Default for SpiMap<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T: Copy + PartialEq> SpiMap<T> {
    pub(crate) fn get(&self, spi: Spi) -> Option<T> {
        let shard = self.0.get(shard_of(spi))?;
        let at = shard.binary_search_by_key(&spi, |(spi, _)| *spi).ok()?;
        shard.get(at).map(|(_, value)| *value)
    }

    /// Sets or removes the value of an SA.
    pub fn set(&mut self, spi: Spi, value: Option<T>) {
        if self.get(spi) == value {
            return;
        }
        let shards = Arc::make_mut(&mut self.0);
        shards.resize_with(SHARDS as usize, Arc::default);
        let Some(shard) = shards.get_mut(shard_of(spi)).map(Arc::make_mut) else { return };
        shard.retain(|(other, _)| *other != spi);
        if let Some(value) = value {
            shard.insert(shard.partition_point(|(other, _)| *other < spi), (spi, value));
        }
    }
}

const fn shard_of(spi: Spi) -> usize {
    (spi.get() % SHARDS) as usize
}
