//! The flow key abstraction over IPv4 and IPv6. It lets the flow table be written once while the
//! IPv4 table keeps its smaller keys.

use holdfast_packet::{Flow, PackedFlow, PackedFlowV6};
use std::fmt::Debug;

/// A flow key of one IP version.
pub(crate) trait Key: Copy + Eq + Debug {
    /// The flow key as 64-bit words. Different keys have different words.
    type Words: Copy + Eq + Debug + AsRef<[u64]>;
    /// The value stored in an empty flow table slot in place of a key.
    const NO_WORDS: Self::Words;

    fn words(&self) -> Self::Words;
    fn from_words(words: Self::Words) -> Self;
    /// Returns the keyed hash that load balancing uses; see
    /// [`FlowKey::hash`](holdfast_packet::FlowKey::hash).
    fn hash(&self, seed: u64) -> u64;
    /// Returns the cheaper hash that indexes the flow table; see
    /// [`FlowKey::quick_hash`](holdfast_packet::FlowKey::quick_hash).
    fn quick_hash(&self, seed: u64) -> u64;
    fn into_flow(self) -> Flow;
}

impl Key for PackedFlow {
    type Words = [u64; 2];
    const NO_WORDS: [u64; 2] = [0; 2];

    #[inline]
    fn words(&self) -> [u64; 2] {
        Self::words(self)
    }

    #[inline]
    fn from_words(words: [u64; 2]) -> Self {
        Self::from_words(words)
    }

    fn hash(&self, seed: u64) -> u64 {
        self.key().hash(seed)
    }

    #[inline]
    fn quick_hash(&self, seed: u64) -> u64 {
        Self::quick_hash(self, seed)
    }

    fn into_flow(self) -> Flow {
        Flow::V4(self.key())
    }
}

impl Key for PackedFlowV6 {
    type Words = [u64; 5];
    const NO_WORDS: [u64; 5] = [0; 5];

    #[inline]
    fn words(&self) -> [u64; 5] {
        Self::words(self)
    }

    #[inline]
    fn from_words(words: [u64; 5]) -> Self {
        Self::from_words(words)
    }

    fn hash(&self, seed: u64) -> u64 {
        self.key().hash(seed)
    }

    #[inline]
    fn quick_hash(&self, seed: u64) -> u64 {
        Self::quick_hash(self, seed)
    }

    fn into_flow(self) -> Flow {
        Flow::V6(self.key())
    }
}
