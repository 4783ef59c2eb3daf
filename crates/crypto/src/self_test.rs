//! A self-test that checks the ciphers on this machine before they process packets.
//!
//! This module builds a reference AES-GCM from the `aes` and `ghash` crates, and compares it with a
//! [`Level`], whose instructions are selected at run time. GMAC is covered as the case without
//! data. ChaCha20-Poly1305 and AES-CBC with HMAC are compared with the portable crates.

mod chacha;
mod compositions;

use ghash::GHash;
use ghash::universal_hash::UniversalHash;

use crate::block::BlockCipher;
use crate::jobs::{self, OpenJob, SealJob};
use crate::{AeadAlgorithm, AeadKey, CryptoError, Level};

const NONCE: [u8; 12] = *b"holdfastTEST";
/// The self-test's data lengths: around the block size, and up to that of a typical frame. Length 0
/// tests GMAC.
const DATA_LENS: &[usize] = &[0, 1, 15, 16, 17, 64, 255, 1420];
/// The data lengths with which the cipher self-test reaches every variant of the SIMD routines that
/// process four packets at once, for both 256-bit and 512-bit vectors.
pub(crate) const BURST_LENS: &[usize] = &[21, 32, 40, 52, 64, 68, 84, 100, 132, 196, 260];
/// The cipher self-test's burst size: four packets that are processed together, and one that is
/// processed alone.
const BURST: usize = 5;
/// The lengths of ESP's AAD in bytes: the SPI and a 32-bit or 64-bit sequence number (RFC 4106,
/// section 5).
const AAD_LENS: [usize; 2] = [8, 12];

/// Checks that AES-GCM, its hash subkey, ChaCha20-Poly1305 and AES-CBC with HMAC are correct at
/// `level` on this machine, and that forged packets are rejected.
///
/// # Errors
/// Returns [`CryptoError::SelfTest`] with the first check that fails.
pub(crate) fn level_works(level: Level) -> Result<(), CryptoError> {
    known_hash_subkey()?;
    for &algorithm in AeadAlgorithm::GCM {
        let key = Key::new(level, algorithm, 0x00)?;
        let mut other = Key::new(level, algorithm, 0xFF)?;
        other.tested.compact();
        for &len in DATA_LENS {
            let plain: Vec<u8> = (0_u8..=u8::MAX).cycle().take(len).collect();
            agrees(&key, &plain)?;
            agrees(&other, &plain)?;
            refuses_forgery(&key.tested, &plain)?;
        }
        for (&len, aad_len) in BURST_LENS.iter().flat_map(|len| AAD_LENS.map(|aad| (len, aad))) {
            burst_agrees([&key, &key], len, aad_len)?;
            burst_agrees([&key, &other], len, aad_len)?;
        }
    }
    chacha::chacha_works(level)?;
    compositions::etm_suites_work(level)
}

/// One self-test key, expanded both for the reference cipher and for the AEAD implementation under
/// test.
struct Key {
    reference: BlockCipher,
    tested: AeadKey,
}

impl Key {
    /// Creates a self-test key whose bytes are 0, 1, 2 and so on, each XOR-ed with `mask`.
    fn new(level: Level, algorithm: AeadAlgorithm, mask: u8) -> Result<Self, CryptoError> {
        let bytes: Vec<u8> = (0..).map(|byte: u8| byte ^ mask).take(algorithm.key_len()).collect();
        let tested = AeadKey::with_level(level, algorithm, &bytes)?;
        Ok(Self { reference: block_cipher(&bytes)?, tested })
    }

    /// Encrypts in place using only AES and GHASH (SP 800-38D, section 7.1), and returns the tag.
    fn seal_with_reference(&self, nonce: &[u8; 12], aad: &[u8], data: &mut [u8]) -> [u8; 16] {
        for (counter, block) in (2_u32..).zip(data.chunks_mut(16)) {
            xor(block, &self.reference.counter_block(nonce, counter));
        }
        let mut ghash = GHash::new((&*self.reference.hash_subkey()).into());
        ghash.update_padded(aad);
        ghash.update_padded(data);
        let lengths = (aad.len() as u128 * 8) << 64 | (data.len() as u128 * 8);
        ghash.update(&[lengths.to_be_bytes().into()]);
        let mut tag: [u8; 16] = ghash.finalize().into();
        xor(&mut tag, &self.reference.counter_block(nonce, 1));
        tag
    }
}

/// A test packet with an ESP-style AAD.
#[derive(Clone)]
struct Packet<'a> {
    key: &'a Key,
    nonce: [u8; 12],
    aad: Vec<u8>,
    data: Vec<u8>,
    tag: [u8; 16],
}

impl<'a> Packet<'a> {
    /// Creates packet `number` of an SA for the cipher self-test. The AADs of all packets begin
    /// with the same SPI.
    fn new(key: &'a Key, number: u8, len: usize, aad_len: usize) -> Self {
        let mut nonce = NONCE;
        xor(&mut nonce, &[number; 12]);
        let aad = b"SPI:".iter().copied().chain(number..).take(aad_len).collect();
        let data = (number..=u8::MAX).cycle().take(len).collect();
        Self { key, nonce, aad, data, tag: [0; 16] }
    }

    fn seal_job(&mut self) -> SealJob<'_> {
        let Self { key, nonce, aad, data, tag } = self;
        SealJob { key: &key.tested, nonce: *nonce, aad, data, tag }
    }

    fn open_job(&mut self) -> OpenJob<'_> {
        let Self { key, nonce, aad, data, tag } = self;
        OpenJob { key: &key.tested, nonce: *nonce, aad, data, tag, ok: false }
    }
}

/// Encrypts a burst whose packets alternate between `keys`, forges one packet, decrypts the burst,
/// and checks the results.
fn burst_agrees(keys: [&Key; 2], len: usize, aad_len: usize) -> Result<(), CryptoError> {
    let numbered = keys.into_iter().cycle().zip(1..).take(BURST);
    let plain: Vec<Packet<'_>> =
        numbered.map(|(key, number)| Packet::new(key, number, len, aad_len)).collect();
    let mut packets = plain.clone();
    jobs::seal(&mut packets.iter_mut().map(Packet::seal_job).collect::<Vec<_>>());
    for (packet, plain) in packets.iter().zip(&plain) {
        let mut by_parts = plain.data.clone();
        let tag = plain.key.seal_with_reference(&plain.nonce, &plain.aad, &mut by_parts);
        let same = packet.data == by_parts && packet.tag == tag;
        check(same, "batched AES-GCM encryption matches AES and GHASH")?;
    }

    // Vary the position of the forged packet with the length.
    let forged = len % BURST;
    packets.iter_mut().skip(forged).take(1).for_each(|packet| xor(&mut packet.tag, &[0x01]));
    let mut jobs: Vec<OpenJob<'_>> = packets.iter_mut().map(Packet::open_job).collect();
    jobs::open(&mut jobs);
    for (at, (job, plain)) in jobs.iter().zip(&plain).enumerate() {
        if at == forged {
            let wiped = job.data.iter().all(|&byte| byte == 0);
            check(!job.ok && wiped, "batched decryption rejects and erases a forged packet")?;
        } else {
            check(job.ok && *job.data == plain.data, "batched decryption restores the plaintext")?;
        }
    }
    Ok(())
}

fn block_cipher(key: &[u8]) -> Result<BlockCipher, CryptoError> {
    BlockCipher::new(key).ok_or(CryptoError::SelfTest("AES accepts the test key"))
}

/// Checks the well-known hash subkey of the all-zero AES-128 key.
fn known_hash_subkey() -> Result<(), CryptoError> {
    const H: [u8; 16] = 0x66e9_4bd4_ef8a_2c3b_884c_fa59_ca34_2b2e_u128.to_be_bytes();
    let cipher = block_cipher(&[0; 16])?;
    check(*cipher.hash_subkey() == H, "AES gives the known GHASH subkey")
}

/// Encrypts with the reference and with the AES-GCM implementation under test, compares the
/// results, and checks decryption.
fn agrees(key: &Key, plain: &[u8]) -> Result<(), CryptoError> {
    let aad = b"eight by";
    let mut by_parts = plain.to_vec();
    let tag = key.seal_with_reference(&NONCE, aad, &mut by_parts);
    let mut by_whole = plain.to_vec();
    let whole_tag = key.tested.seal_one(&NONCE, aad, &mut by_whole)?;
    check(by_parts == by_whole, "AES-GCM encryption matches AES in counter mode")?;
    check(tag == whole_tag, "the AES-GCM tag matches GHASH with the derived subkey")?;
    key.tested.open_one(&NONCE, aad, &mut by_whole, &whole_tag)?;
    check(by_whole == plain, "AES-GCM decryption restores the plaintext")
}

fn refuses_forgery(aead: &AeadKey, plain: &[u8]) -> Result<(), CryptoError> {
    let mut data = plain.to_vec();
    let mut tag = aead.seal_one(&NONCE, b"", &mut data)?;
    xor(&mut tag, &[0x01]);
    let refused = aead.open_one(&NONCE, b"", &mut data, &tag).is_err();
    check(refused, "AES-GCM rejects a forged tag")?;
    check(data.iter().all(|&byte| byte == 0), "rejected data is erased")
}

fn xor(into: &mut [u8], with: &[u8]) {
    for (byte, mask) in into.iter_mut().zip(with) {
        *byte ^= mask;
    }
}

fn check(holds: bool, what: &'static str) -> Result<(), CryptoError> {
    if holds { Ok(()) } else { Err(CryptoError::SelfTest(what)) }
}
