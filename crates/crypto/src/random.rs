//! A random generator with fast key erasure.
//!
//! ```text
//!   key --ChaCha20--> [ output, zeroed as it is drawn | next key ]
//!    ^-----------------------------------------------------'
//! ```
//!
//! The state holds only bytes that have not been drawn yet, and a key from which only later bytes
//! follow. Someone who reads it therefore learns nothing about earlier key exchanges.

use std::convert::Infallible;
use std::fmt;

use chacha20::ChaCha20;
use chacha20::cipher::{KeyIvInit, StreamCipher};
use rand_core::{Rng, TryCryptoRng, TryRng};
use zeroize::{Zeroize, Zeroizing};

use crate::PrfAlgorithm;

const KEY_LEN: usize = 32;
/// The number of bytes that one key yields. With the next key they fill four ChaCha20 blocks, which
/// the cipher computes in parallel.
const OUTPUT_LEN: usize = 224;

/// A deterministic, cryptographically secure random generator that cannot be rewound.
///
/// It cannot be cloned, and its state is on the heap, so that moving it leaves no copy behind.
pub struct Random(Box<State>);

struct State {
    output: Zeroizing<[u8; OUTPUT_LEN]>,
    key: Zeroizing<[u8; KEY_LEN]>,
    /// The number of bytes at the start of `output` that have been drawn and zeroed.
    drawn: usize,
}

impl Random {
    /// Creates a generator, and wipes `seed`. Its first 224 bytes are the ChaCha20 key stream of
    /// the seed.
    #[must_use]
    pub fn from_seed(seed: &mut [u8; KEY_LEN]) -> Self {
        let (output, key) = (Zeroizing::new([0; OUTPUT_LEN]), Zeroizing::new([0; KEY_LEN]));
        let mut state = Box::new(State { output, key, drawn: OUTPUT_LEN });
        state.key.copy_from_slice(seed);
        seed.zeroize();
        Self(state)
    }

    /// Returns an independent generator, for work on another thread.
    #[must_use]
    pub fn fork(&mut self) -> Self {
        let mut seed = [0; KEY_LEN];
        self.fill_bytes(&mut seed);
        Self::from_seed(&mut seed)
    }

    /// Makes all further output depend on `entropy`, so that someone who has read the state cannot
    /// predict it. Poor entropy does no harm.
    pub fn mix(&mut self, entropy: &[u8]) {
        let state = &mut *self.0;
        let mixed = PrfAlgorithm::HmacSha256.prf(&*state.key, &[entropy]);
        state.key.iter_mut().zip(mixed.as_bytes()).for_each(|(key, byte)| *key = *byte);
        state.output.zeroize();
        state.drawn = OUTPUT_LEN;
    }

    /// Returns the whole state, as someone who reads the process's memory would see it.
    #[cfg(test)]
    fn memory(&self) -> ([u8; OUTPUT_LEN], [u8; KEY_LEN]) {
        (*self.0.output, *self.0.key)
    }
}

impl State {
    /// Replaces the used-up output, which is all zeros, and the key that produces the new output.
    fn refill(&mut self) {
        // Each key is used once, so the nonce can be constant. The cipher wipes its copy of the key.
        let mut cipher = ChaCha20::new((&*self.key).into(), &[0; 12].into());
        self.key.zeroize();
        cipher.apply_keystream(&mut *self.output);
        cipher.apply_keystream(&mut *self.key);
        self.drawn = 0;
    }
}

impl TryRng for Random {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        let mut bytes = [0; 4];
        self.try_fill_bytes(&mut bytes).map(|()| u32::from_le_bytes(bytes))
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        let mut bytes = [0; 8];
        self.try_fill_bytes(&mut bytes).map(|()| u64::from_le_bytes(bytes))
    }

    fn try_fill_bytes(&mut self, into: &mut [u8]) -> Result<(), Infallible> {
        let state = &mut *self.0;
        for byte in into {
            if state.drawn == OUTPUT_LEN {
                state.refill();
            }
            *byte = state.output.get_mut(state.drawn).map_or(0, std::mem::take);
            state.drawn = state.drawn.saturating_add(1);
        }
        Ok(())
    }
}

impl TryCryptoRng for Random {}

impl fmt::Debug for Random {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Random").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;

    use super::*;
    use crate::{Group, KemKey, PrivateKey};

    fn draw(random: &mut impl Rng, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        random.fill_bytes(&mut bytes);
        bytes
    }

    /// IKE builds its Message ID probes from the first bytes, and every release must build the same.
    #[test]
    fn random_generator_is_chacha20_with_a_new_key_after_224_bytes() {
        let mut seed = [7; 32];
        let (mut oracle, mut random) = (ChaCha20Rng::from_seed(seed), Random::from_seed(&mut seed));
        assert_eq!(seed, [0; 32]);
        assert_eq!((random.next_u64(), random.next_u32()), (oracle.next_u64(), oracle.next_u32()));
        assert_eq!(draw(&mut random, 212), draw(&mut oracle, 212));
        let mut next = ChaCha20Rng::from_seed(draw(&mut oracle, 32).try_into().unwrap());
        assert_eq!(draw(&mut random, 224), draw(&mut next, 224));
    }

    #[test]
    fn generator_state_after_a_key_exchange_cannot_reproduce_its_private_values() {
        // The private values begin at every position of the buffer, and across its end.
        for before in (0..OUTPUT_LEN + 8).step_by(8) {
            let [mut random, mut twin] = [[9; 32]; 2].map(|mut seed| Random::from_seed(&mut seed));
            assert_eq!(draw(&mut random, before), draw(&mut twin, before));
            let private = PrivateKey::generate(Group::Curve25519, &mut random);
            let kem = KemKey::generate(crate::Kem::MlKem768, &mut random);
            let secrets = draw(&mut twin, 96);
            assert_eq!(
                [private.to_bytes().as_bytes(), kem.to_bytes().as_bytes()].concat(),
                secrets
            );

            // The reader tries every part of the state as a key, from the start of its stream.
            let (output, key) = random.memory();
            let mut known = [&output[..], &key].concat();
            for part in known.clone().windows(KEY_LEN).step_by(8) {
                known.extend(draw(&mut ChaCha20Rng::from_seed(part.try_into().unwrap()), 512));
            }
            known.extend(draw(&mut random, 1_024));
            for part in secrets.chunks(8) {
                assert!(!known.windows(8).any(|it| it == part), "after {before} bytes");
            }
        }
    }

    #[test]
    fn mixed_in_entropy_changes_the_very_next_random_bytes() {
        let next = |seed: u8, entropy: Option<&[u8]>| {
            let mut random = Random::from_seed(&mut [seed; 32]);
            random.next_u32();
            entropy.into_iter().for_each(|it| random.mix(it));
            random.next_u64()
        };
        assert_eq!(next(1, Some(b"a")), next(1, Some(b"a")));
        for other in [next(1, None), next(1, Some(b"b")), next(2, Some(b"a"))] {
            assert_ne!(next(1, Some(b"a")), other);
        }
    }
}
