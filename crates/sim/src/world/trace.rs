//! The hash that shows whether two runs were identical.

use holdfast_packet::testing::Prng;

/// A non-cryptographic hash of all simulation events in order, for checking determinism.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Trace(u64);

impl Trace {
    pub(crate) fn number(&mut self, number: u64) {
        self.0 = (self.0.rotate_left(23) ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        words.iter().for_each(|word| self.number(u64::from_le_bytes(*word)));
        rest.iter().for_each(|byte| self.number(u64::from(*byte)));
    }

    pub(crate) fn hash(&self) -> u64 {
        Prng::new(self.0).next_u64()
    }
}
