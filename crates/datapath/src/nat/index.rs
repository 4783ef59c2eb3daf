//! The hash index that leads from a mapping's key to its port.
//!
//! Its entries are only hints: the caller verifies each one against the mapping itself.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};

/// The size of the index. It is half full when every TCP and UDP port is in use.
const HINTS: usize = 1 << 18;
/// The number of consecutive index entries in which a mapping may be. A search does not stop at an
/// empty entry, so removal needs no tombstones.
const PROBES_MAX: usize = 64;

/// The index of one address. An entry has 16 bits of a key's hash above its port, or is zero.
/// Clones share their entries.
#[derive(Clone)]
pub(super) struct Index(Arc<[AtomicU32; HINTS + PROBES_MAX]>);

#[inline(always)]
const fn tag(hash: u64) -> u32 {
    (hash >> 48) as u32 | 1
}

/// Allocates an array that is too large for the stack.
pub(super) fn zeros<T: Default, const LEN: usize>() -> Arc<[T; LEN]> {
    let items: Arc<[T]> = (0..LEN).map(|_| T::default()).collect();
    items.try_into().unwrap_or_else(|_| unreachable!())
}

impl Index {
    pub(super) fn new() -> Self {
        Self(zeros())
    }

    #[inline(always)]
    fn hints(&self, hash: u64) -> &[AtomicU32] {
        let start = hash as usize % HINTS;
        self.0.get(start..start + PROBES_MAX).unwrap_or_default()
    }

    #[inline(always)]
    pub(super) fn prefetch(&self, hash: u64) {
        if let Some(first) = self.0.get(hash as usize % HINTS) {
            holdfast_crypto::prefetch_near(first, 1);
        }
    }

    /// Returns the ports that the index suggests for a key's hash.
    #[inline(always)]
    pub(super) fn candidates(&self, hash: u64) -> impl Iterator<Item = u16> {
        let hints = self.hints(hash).iter().map(|hint| hint.load(Acquire));
        hints.filter(move |hint| hint >> 16 == tag(hash)).map(|hint| hint as u16)
    }

    /// Adds a port under a key's hash, or removes it.
    pub(super) fn set(&self, hash: u64, port: u16, is_indexed: bool) {
        let own = tag(hash) << 16 | u32::from(port);
        let (old, new) = if is_indexed { (0, own) } else { (own, 0) };
        for hint in self.hints(hash).iter().filter(|hint| hint.load(Relaxed) == old) {
            if hint.compare_exchange(old, new, AcqRel, Relaxed).is_ok() {
                return;
            }
        }
    }
}
