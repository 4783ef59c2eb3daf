//! The SPIs of the established IKE SAs. A worker uses them to distinguish real messages from a
//! flood with made-up SPIs.

use std::sync::Arc;

/// The number of copy-on-write shards of the set of IKE SPIs. A change copies one shard and the
/// list of shards: about 8 KiB with the largest number of IKE SAs.
const SHARDS: usize = 256;

/// The set of local SPIs of the established IKE SAs. Clones share their memory, so every version of
/// the lookup tables can have its own set.
#[derive(Debug, Clone, Default)]
pub struct IkeSpis(Arc<Vec<Arc<Vec<u64>>>>);

impl IkeSpis {
    /// Returns whether `spi` is the local SPI of an established IKE SA.
    #[must_use]
    pub fn contains(&self, spi: u64) -> bool {
        self.0.get(shard_of(spi)).is_some_and(|shard| shard.binary_search(&spi).is_ok())
    }

    /// Adds or removes the SPI of an established IKE SA, and returns whether that changed the set.
    pub fn set(&mut self, spi: u64, is_established: bool) -> bool {
        if self.contains(spi) == is_established {
            return false;
        }
        let shards = Arc::make_mut(&mut self.0);
        shards.resize_with(SHARDS, Arc::default);
        let Some(shard) = shards.get_mut(shard_of(spi)).map(Arc::make_mut) else { return false };
        match shard.binary_search(&spi) {
            Ok(at) => drop(shard.remove(at)),
            Err(at) => shard.insert(at, spi),
        }
        true
    }
}

impl FromIterator<u64> for IkeSpis {
    fn from_iter<I: IntoIterator<Item = u64>>(spis: I) -> Self {
        let mut shards = vec![Vec::new(); SHARDS];
        for spi in spis {
            if let Some(shard) = shards.get_mut(shard_of(spi)) {
                shard.push(spi);
            }
        }
        shards.iter_mut().for_each(|shard| shard.sort_unstable());
        Self(Arc::new(shards.into_iter().map(Arc::new).collect()))
    }
}

/// Returns the index of the shard that holds an IKE SPI. Local SPIs are random, so the shards fill
/// evenly.
const fn shard_of(spi: u64) -> usize {
    (spi % SHARDS as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changing_a_set_of_ike_spis_does_not_change_its_published_clone() {
        let mut spis: IkeSpis = [513, 1, 257].into_iter().collect();
        let published = spis.clone();
        assert!(spis.set(257, false) && spis.set(769, true));
        assert!(!spis.set(1, true) && !spis.set(2, false));
        let probe = |spis: &IkeSpis| [1, 257, 513, 769].map(|spi| spis.contains(spi));
        assert_eq!(probe(&spis), [true, false, true, true]);
        assert_eq!(probe(&published), [true, true, true, false]);
        assert_eq!(probe(&IkeSpis::default()), [false; 4]);
    }
}
