//! An incrementally updated digest of the state.
//!
//! Each record has its own digest, and their sum (modulo 2^64) represents all records. The sum does
//! not depend on order, and a change costs one subtraction and one addition. A record's immutable
//! parts, including its keys, are hashed with SHA-256 when the record is created, so a displayed
//! digest does not reveal them. Sequence numbers, which change with every grant, are mixed in by
//! multiplication.
//!
//! The digest detects members that have diverged by accident. It does not resist an attacker who
//! can choose records.

use sha2::{Digest as _, Sha256};

/// A record that contributes to the hash of the cluster's replicated state, which is the sum of all
/// records' digests.
pub(crate) trait Digest<K> {
    /// Returns a digest of this replicated record's name and contents, for detecting members whose
    /// states have diverged.
    fn digest(&self, name: K) -> u64;
}

/// A non-cryptographic hash over 64-bit words, for the digests of replicated records. Each step is
/// a 128-bit multiplication whose halves are folded together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mixer(u64);

/// The constants of the hash function for replicated records, which are odd and have balanced bits.
/// They come from the digits of the golden ratio and of the square root of 2.
const START: u64 = 0x9e37_79b9_7f4a_7c15;
const STEP: u64 = 0x6a09_e667_f3bc_c909;

impl Mixer {
    pub(crate) const fn new(seed: u64) -> Self {
        Self(START).word(seed)
    }

    #[must_use]
    pub(crate) const fn word(self, word: u64) -> Self {
        let product = (self.0 ^ word) as u128 * STEP as u128;
        // Add the previous state, so that a zero product does not erase earlier input.
        let folded = product as u64 ^ (product >> 64) as u64;
        Self(folded.wrapping_add(self.0.rotate_left(29)).wrapping_add(START))
    }

    /// Mixes `bytes` and their length into the running hash of a replicated record.
    #[must_use]
    pub(crate) fn bytes(self, bytes: &[u8]) -> Self {
        let (words, rest) = bytes.as_chunks::<8>();
        let whole = words.iter().fold(self, |mixer, word| mixer.word(u64::from_le_bytes(*word)));
        let last = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
        whole.word(last).word(bytes.len() as u64)
    }

    pub(crate) const fn end(self) -> u64 {
        self.word(0).0
    }
}

/// Returns the first eight bytes of the SHA-256 of the concatenated `parts`, each prefixed with its
/// length.
pub(crate) fn sha256_words(parts: &[&[u8]]) -> u64 {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_le_bytes());
        hash.update(part);
    }
    hash.finalize().iter().take(8).fold(0, |word, byte| word << 8 | u64::from(*byte))
}
