//! A check of this machine's arithmetic before it is trusted with packets.
//!
//! AES-GCM is rebuilt here from its parts (AES from the `aes` crate, GHASH from the `ghash` crate
//! with the hash subkey derived by hand) and held against each [`Level`], which pick their
//! instructions at run time. GMAC falls out as the case without data. ChaCha20-Poly1305 and what is composed are compared
//! with the crates that do a packet at a time.

mod chacha;
mod compositions;

use ghash::GHash;
use ghash::universal_hash::UniversalHash;

use crate::block::BlockCipher;
use crate::jobs::{self, OpenJob, SealJob};
use crate::{AeadAlgorithm, AeadKey, CryptoError, Level};

const NONCE: [u8; 12] = *b"holdfastTEST";
/// Lengths around the block size, the AAD's and the usual frame's; 0 is GMAC.
const DATA_LENS: &[usize] = &[0, 1, 15, 16, 17, 64, 255, 1420];
/// One length of each layout that packets run together in, in vectors of either width.
pub(crate) const BURST_LENS: &[usize] = &[21, 32, 40, 52, 64, 68, 84, 100, 132, 196, 260];
/// Four packets that run together, and one that is left over.
const BURST: usize = 5;
/// Octets of ESP's AAD: SPI and sequence number, of 32 bits or of 64 (RFC 4106, section 5).
const AAD_LENS: [usize; 2] = [8, 12];

/// Checks AES-GCM, its hash subkey, ChaCha20-Poly1305, AES-CBC with HMAC, and their refusal of forgeries on this machine, at one level.
///
/// # Errors
/// [`CryptoError::SelfTest`] names the first thing that is wrong.
pub(crate) fn level_works(level: Level) -> Result<(), CryptoError> {
    known_hash_subkey()?;
    for &algorithm in AeadAlgorithm::GCM {
        let key = Key::new(level, algorithm, 0x00)?;
        let mut other = Key::new(level, algorithm, 0xFF)?;
        other.whole.halve();
        for &len in DATA_LENS {
            let plain: Vec<u8> = (0_u8..=u8::MAX).cycle().take(len).collect();
            agrees(&key, &plain)?;
            agrees(&other, &plain)?;
            refuses_forgery(&key.whole, &plain)?;
        }
        for (&len, aad_len) in BURST_LENS.iter().flat_map(|len| AAD_LENS.map(|aad| (len, aad))) {
            burst_agrees([&key, &key], len, aad_len)?;
            burst_agrees([&key, &other], len, aad_len)?;
        }
    }
    chacha::chacha_works(level)?;
    compositions::compositions_work(level)
}

/// One key for both sides of the comparison.
struct Key {
    parts: BlockCipher,
    whole: AeadKey,
}

impl Key {
    /// A key whose octets differ, and differ from those of other masks.
    fn new(level: Level, algorithm: AeadAlgorithm, mask: u8) -> Result<Self, CryptoError> {
        let octets: Vec<u8> =
            (0..).map(|octet: u8| octet ^ mask).take(algorithm.key_len()).collect();
        let whole = AeadKey::with_level(level, algorithm, &octets)?;
        Ok(Self { parts: block_cipher(&octets)?, whole })
    }

    /// Seals in place by AES and GHASH alone (SP 800-38D, section 7.1); gives the tag.
    fn seal_by_parts(&self, nonce: &[u8; 12], aad: &[u8], data: &mut [u8]) -> [u8; 16] {
        for (counter, block) in (2_u32..).zip(data.chunks_mut(16)) {
            xor(block, &self.parts.counter_block(nonce, counter));
        }
        let mut ghash = GHash::new((&*self.parts.hash_subkey()).into());
        ghash.update_padded(aad);
        ghash.update_padded(data);
        let lengths = (aad.len() as u128 * 8) << 64 | (data.len() as u128 * 8);
        ghash.update(&[lengths.to_be_bytes().into()]);
        let mut tag: [u8; 16] = ghash.finalize().into();
        xor(&mut tag, &self.parts.counter_block(nonce, 1));
        tag
    }
}

/// A packet of ESP.
#[derive(Clone)]
struct Packet<'a> {
    key: &'a Key,
    nonce: [u8; 12],
    aad: Vec<u8>,
    data: Vec<u8>,
    tag: [u8; 16],
}

impl<'a> Packet<'a> {
    /// Number so many of an SA: its AAD begins as that of the others does.
    fn new(key: &'a Key, number: u8, len: usize, aad_len: usize) -> Self {
        let mut nonce = NONCE;
        xor(&mut nonce, &[number; 12]);
        let aad = b"SPI:".iter().copied().chain(number..).take(aad_len).collect();
        let data = (number..=u8::MAX).cycle().take(len).collect();
        Self { key, nonce, aad, data, tag: [0; 16] }
    }

    fn seal_job(&mut self) -> SealJob<'_> {
        let Self { key, nonce, aad, data, tag } = self;
        SealJob { key: &key.whole, nonce: *nonce, aad, data, tag }
    }

    fn open_job(&mut self) -> OpenJob<'_> {
        let Self { key, nonce, aad, data, tag } = self;
        OpenJob { key: &key.whole, nonce: *nonce, aad, data, tag, ok: false }
    }
}

/// Seals a burst whose packets have these keys in turn, and opens it with one packet forged.
fn burst_agrees(keys: [&Key; 2], len: usize, aad_len: usize) -> Result<(), CryptoError> {
    let numbered = keys.into_iter().cycle().zip(1..).take(BURST);
    let plain: Vec<Packet<'_>> =
        numbered.map(|(key, number)| Packet::new(key, number, len, aad_len)).collect();
    let mut packets = plain.clone();
    jobs::seal(&mut packets.iter_mut().map(Packet::seal_job).collect::<Vec<_>>());
    for (packet, plain) in packets.iter().zip(&plain) {
        let mut by_parts = plain.data.clone();
        let tag = plain.key.seal_by_parts(&plain.nonce, &plain.aad, &mut by_parts);
        let same = packet.data == by_parts && packet.tag == tag;
        check(same, "batched AES-GCM encryption matches AES and GHASH")?;
    }

    // Another one with each length.
    let forged = len % BURST;
    packets.iter_mut().skip(forged).take(1).for_each(|packet| xor(&mut packet.tag, &[0x01]));
    let mut jobs: Vec<OpenJob<'_>> = packets.iter_mut().map(Packet::open_job).collect();
    jobs::open(&mut jobs);
    for (at, (job, plain)) in jobs.iter().zip(&plain).enumerate() {
        if at == forged {
            let wiped = job.data.iter().all(|&octet| octet == 0);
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

/// The hash subkey of the all-zero AES-128 key, which is AES's best known answer.
fn known_hash_subkey() -> Result<(), CryptoError> {
    const H: [u8; 16] = 0x66e9_4bd4_ef8a_2c3b_884c_fa59_ca34_2b2e_u128.to_be_bytes();
    let cipher = block_cipher(&[0; 16])?;
    check(*cipher.hash_subkey() == H, "AES gives the known GHASH subkey")
}

/// Seals once by the parts and once by the whole, and compares every octet.
fn agrees(key: &Key, plain: &[u8]) -> Result<(), CryptoError> {
    let aad = b"eight by";
    let mut by_parts = plain.to_vec();
    let tag = key.seal_by_parts(&NONCE, aad, &mut by_parts);
    let mut by_whole = plain.to_vec();
    let whole_tag = key.whole.seal_one(&NONCE, aad, &mut by_whole)?;
    check(by_parts == by_whole, "AES-GCM encryption matches AES in counter mode")?;
    check(tag == whole_tag, "the AES-GCM tag matches GHASH with the derived subkey")?;
    key.whole.open_one(&NONCE, aad, &mut by_whole, &whole_tag)?;
    check(by_whole == plain, "AES-GCM decryption restores the plaintext")
}

fn refuses_forgery(aead: &AeadKey, plain: &[u8]) -> Result<(), CryptoError> {
    let mut data = plain.to_vec();
    let mut tag = aead.seal_one(&NONCE, b"", &mut data)?;
    xor(&mut tag, &[0x01]);
    let refused = aead.open_one(&NONCE, b"", &mut data, &tag).is_err();
    check(refused, "AES-GCM rejects a forged tag")?;
    check(data.iter().all(|&octet| octet == 0), "rejected data is erased")
}

fn xor(into: &mut [u8], with: &[u8]) {
    for (octet, mask) in into.iter_mut().zip(with) {
        *octet ^= mask;
    }
}

fn check(holds: bool, what: &'static str) -> Result<(), CryptoError> {
    if holds { Ok(()) } else { Err(CryptoError::SelfTest(what)) }
}
