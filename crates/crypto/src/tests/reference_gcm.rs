//! Tests of every level against a plain AES-GCM written from the standards. The reference uses no
//! precomputed tables, crates or special instructions, so it shares no code with the
//! implementations under test.

use crate::{AeadAlgorithm, AeadBurst, AeadKey, Engine, Level, OpenJob, SealJob};

const NONCE: [u8; 12] = *b"a nonce of12";

/// Multiplies in AES's field (FIPS 197, section 4.2).
fn times(mut a: u8, mut b: u8) -> u8 {
    let mut product = 0;
    while b != 0 {
        if b & 1 != 0 {
            product ^= a;
        }
        a = (a << 1) ^ if a & 0x80 == 0 { 0 } else { 0x1B };
        b >>= 1;
    }
    product
}

/// Computes the AES S-box (FIPS 197, section 5.1.1): the inverse, which is the 254th power,
/// followed by an affine map.
fn substitute(byte: u8) -> u8 {
    let inverse = (0..254).fold(1, |power, _| times(power, byte));
    (0..5).fold(0x63, |sum, bits| sum ^ inverse.rotate_left(bits))
}

struct Software {
    substitution: Vec<u8>,
    round_keys: Vec<[u8; 16]>,
}

impl Software {
    /// Expands the AES key (FIPS 197, section 5.2).
    fn new(key: &[u8]) -> Self {
        let substitution: Vec<u8> = (0..=255).map(substitute).collect();
        let of = |byte: u8| substitution[usize::from(byte)];
        let mut words: Vec<[u8; 4]> = key.as_chunks().0.to_vec();
        let (key_words, mut constant) = (words.len(), 1);
        for index in key_words..4 * (key_words + 7) {
            let mut word = words[index - 1];
            if index % key_words == 0 {
                word.rotate_left(1);
                word = word.map(of);
                word[0] ^= constant;
                constant = times(constant, 2);
            } else if key_words == 8 && index % key_words == 4 {
                word = word.map(of);
            }
            let before = words[index - key_words];
            words.push(std::array::from_fn(|at| before[at] ^ word[at]));
        }
        let round_keys = words.as_chunks::<4>().0.iter();
        let round_keys = round_keys.map(|four| std::array::from_fn(|at| four[at / 4][at % 4]));
        Self { round_keys: round_keys.collect(), substitution }
    }

    /// Encrypts one block with the reference AES (FIPS 197, section 5.1).
    fn encrypt(&self, block: u128) -> u128 {
        let mut state = block.to_be_bytes();
        for (round, key) in self.round_keys.iter().enumerate() {
            if round > 0 {
                // Byte 4c + r of the block is in row r and column c; row r moves by r columns.
                let moved = |at: usize| state[(at + 4 * (at % 4)) % 16];
                state = std::array::from_fn(|at| self.substitution[usize::from(moved(at))]);
            }
            if (1..self.round_keys.len() - 1).contains(&round) {
                state = std::array::from_fn(|at| {
                    let column = |row: usize| state[at / 4 * 4 + (at + row) % 4];
                    times(column(0), 2) ^ times(column(1), 3) ^ column(2) ^ column(3)
                });
            }
            state = std::array::from_fn(|at| state[at] ^ key[at]);
        }
        u128::from_be_bytes(state)
    }

    /// Encrypts with GCM (SP 800-38D, section 7.1) and a 96-bit nonce, and returns the tag.
    fn seal(&self, aad: &[u8], data: &mut [u8]) -> [u8; 16] {
        let first = NONCE.iter().fold(0, |all, byte| all << 8 | u128::from(*byte)) << 32 | 1;
        for (counter, block) in (first + 1..).zip(data.chunks_mut(16)) {
            let stream = self.encrypt(counter).to_be_bytes();
            block.iter_mut().zip(stream).for_each(|(byte, mask)| *byte ^= mask);
        }
        let lengths = (aad.len() as u128 * 8) << 64 | (data.len() as u128 * 8);
        let blocks = aad.chunks(16).chain(data.chunks(16)).map(|block| {
            let mut padded = [0; 16];
            padded[..block.len()].copy_from_slice(block);
            u128::from_be_bytes(padded)
        });
        let h = self.encrypt(0);
        let hash = blocks.chain([lengths]).fold(0, |hash, block| multiply(hash ^ block, h));
        (hash ^ self.encrypt(first)).to_be_bytes()
    }
}

/// Multiplies in GHASH's field (SP 800-38D, section 6.3).
fn multiply(x: u128, mut v: u128) -> u128 {
    let mut product = 0;
    for bit in (0..128).rev() {
        if x >> bit & 1 != 0 {
            product ^= v;
        }
        v = (v >> 1) ^ if v & 1 == 0 { 0 } else { 0xE1 << 120 };
    }
    product
}

#[test]
fn reference_aes_matches_fips_197_vector() {
    let key: Vec<u8> = (0..16).collect();
    let block = 0x0011_2233_4455_6677_8899_AABB_CCDD_EEFF;
    let answer = 0x69C4_E0D8_6A7B_0430_D8CD_B780_70B4_C55A;
    assert_eq!(Software::new(&key).encrypt(block), answer);
}

#[test]
fn aes_gcm_implementations_match_the_reference_implementation() {
    // Lengths around block and vector group boundaries, and beyond 256 counter values.
    let lens = (0..150).chain([255, 256, 300, 511, 512, 1420, 4064, 4081, 4200, 9000]);
    for (len, &algorithm) in lens.flat_map(|len| AeadAlgorithm::GCM.iter().map(move |a| (len, a))) {
        let key: Vec<u8> = (7..).take(algorithm.key_len()).collect();
        let plain: Vec<u8> = (0..=255).cycle().skip(len).take(len).collect();
        let aad = &b"eight by, or more than a block"[..8 + len % 23];
        let mut sealed = plain.clone();
        let tag = Software::new(&key).seal(aad, &mut sealed);
        for &level in Level::ALL.iter().filter(|level| level.is_available()) {
            let key = &AeadKey::with_level(level, algorithm, &key).expect("available");
            let mut packets: Vec<_> = (0..5).map(|_| (plain.clone(), [0; 16])).collect();
            let jobs = packets.iter_mut();
            let mut jobs: Vec<SealJob<'_>> =
                jobs.map(|(data, tag)| SealJob { key, nonce: NONCE, aad, data, tag }).collect();
            Engine.seal(&mut jobs);
            let same = packets.iter().all(|packet| packet.0 == sealed && packet.1 == tag);
            assert!(same, "{level} {algorithm:?} encrypts {len} bytes differently");

            let jobs = packets.iter_mut();
            let mut jobs: Vec<OpenJob<'_>> = jobs
                .map(|(data, tag)| OpenJob { key, nonce: NONCE, aad, data, tag, ok: false })
                .collect();
            Engine.open(&mut jobs);
            let same = jobs.iter().all(|job| job.ok && *job.data == plain);
            assert!(same, "{level} {algorithm:?} decrypts {len} bytes differently");
        }
    }
}
