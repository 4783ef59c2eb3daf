//! Encrypt-then-MAC with a separate cipher and integrity algorithm, as in ESP (RFC 4303 section
//! 3.3.2.1). Incoming packets are verified first and then decrypted.
//!
//! ```text
//!   before | IV | data | behind       authenticated; the ICV is the truncated HMAC (RFC 4868)
//!               '------'              encrypted: AES-CBC (RFC 3602) or AES-CTR (RFC 3686)
//! ```

use std::fmt;

use aes::cipher::{KeyIvInit, StreamCipher};
use aes::{Aes128, Aes192, Aes256};
use ctr::Ctr32BE;
use hmac::{Hmac, KeyInit, Mac};
use sha1::Sha1;
use sha2::{Sha256, Sha384, Sha512};

use crate::block::{BLOCK_LEN, BlockCipher};
use crate::etm_suite::{CTR_NONCE_LEN, Composition, Parts};
#[cfg(target_arch = "x86_64")]
use crate::simd;
use crate::verdict::tags_match;
use crate::{CbcKey, CryptoError, IntegrityAlgorithm, Level, SecretBytes};

/// The label for deriving the key that generates CBC IVs. It is shorter than any message that ESP
/// authenticates, so no packet's ICV can reveal the derived key.
const IV_KEY_LABEL: &[u8] = b"IVs of AES-CBC";

/// An encrypt-then-MAC packet to encrypt or decrypt in place, with its cipher and HMAC keys.
pub type EtmPacket<'a> = crate::etm_suite::EtmPacket<'a, EtmKey>;

/// The expanded cipher and HMAC keys for encrypt-then-MAC, wiped when dropped.
pub struct EtmKey {
    composition: Composition,
    keys: Keys,
}

enum Keys {
    #[cfg(target_arch = "x86_64")]
    Vectors(simd::CbcHmac),
    Portable(Cipher, Box<Authenticator>),
}

enum Cipher {
    /// AES-CBC, with the key that encrypts the data and the key that generates IVs.
    Cbc(CbcKey, Box<BlockCipher>),
    Ctr(SecretBytes, [u8; CTR_NONCE_LEN]),
}

#[derive(Clone)]
enum Authenticator {
    Sha256(Hmac<Sha256>),
    Sha384(Hmac<Sha384>),
    Sha512(Hmac<Sha512>),
    Sha1(Hmac<Sha1>),
}

impl EtmKey {
    /// Expands `key`, or returns `None` unless its length is [`Composition::key_len`]. Uses the
    /// portable crates if `level` has no SIMD kernels for the algorithms.
    pub(crate) fn new(level: Level, composition: Composition, key: &[u8]) -> Option<Self> {
        let Composition { mode, integrity } = composition;
        let (cipher_key, integrity_key) = key.split_at_checked(mode.key_len())?;
        if integrity_key.len() != integrity.key_len() {
            return None;
        }
        let cipher = if mode.is_ctr() {
            let (key, nonce) = cipher_key.split_last_chunk()?;
            Cipher::Ctr(SecretBytes::from(key), *nonce)
        } else {
            let derived =
                SecretBytes::new(integrity.untruncated_mac(integrity_key, &[IV_KEY_LABEL]));
            let iv_key = derived.as_bytes().get(..16)?;
            #[cfg(target_arch = "x86_64")]
            if level != Level::Portable
                && let Some(keys) =
                    simd::CbcHmac::new(level, composition, cipher_key, integrity_key, iv_key)
            {
                return Some(Self { composition, keys: Keys::Vectors(keys) });
            }
            Cipher::Cbc(CbcKey::new(cipher_key).ok()?, Box::new(BlockCipher::new(iv_key)?))
        };
        let mac = Authenticator::new(integrity, integrity_key)?;
        #[cfg(not(target_arch = "x86_64"))]
        let _ = level;
        Some(Self { composition, keys: Keys::Portable(cipher, Box::new(mac)) })
    }

    /// Returns the cipher and integrity algorithm that this key is for.
    #[must_use]
    pub const fn composition(&self) -> Composition {
        self.composition
    }
}

/// Writes each packet's IV, encrypts its data in place and writes its ICV. A packet's `number` must
/// never repeat under a key.
///
/// For AES-CTR the IV is `number` itself, because it only has to be unique (RFC 3686 section 3.1).
/// For AES-CBC the IV must be unpredictable (RFC 3602 section 3), so it is `number` encrypted under
/// a separate key.
pub(crate) fn seal(packets: &mut [EtmPacket<'_>]) {
    #[cfg(target_arch = "x86_64")]
    simd::run_etm(packets, true);
    #[cfg(not(target_arch = "x86_64"))]
    packets.iter_mut().for_each(|packet| run_portable(packet, true));
}

/// Verifies each packet's ICV, and only then decrypts its data in place.
pub(crate) fn open(packets: &mut [EtmPacket<'_>]) {
    #[cfg(target_arch = "x86_64")]
    simd::run_etm(packets, false);
    #[cfg(not(target_arch = "x86_64"))]
    packets.iter_mut().for_each(|packet| run_portable(packet, false));
}

/// Encrypts or decrypts one encrypt-then-MAC packet with the portable crates. Wipes a packet that
/// has an invalid length or is not authentic.
fn run_portable(packet: &mut EtmPacket<'_>, seals: bool) {
    let (key, number, behind) = (packet.key, packet.number, packet.implicit_trailer);
    let behind = behind.as_ref().map_or(&[][..], |behind| behind);
    let done = match (&key.keys, packet.parts(key.composition)) {
        (Keys::Portable(cipher, mac), Some(parts)) if seals => {
            seal_one(cipher, mac, number, parts, behind)
        }
        (Keys::Portable(cipher, mac), Some(parts)) => open_one(cipher, mac, parts, behind),
        _ => Err(CryptoError::BlockLength),
    };
    packet.ok = done.is_ok();
    if !packet.ok {
        packet.refuse();
    }
}

fn seal_one(
    cipher: &Cipher,
    mac: &Authenticator,
    number: u64,
    Parts { header, iv, data, icv }: Parts<'_>,
    behind: &[u8],
) -> Result<(), CryptoError> {
    let mut block = [0; BLOCK_LEN];
    if let Some(front) = block.first_chunk_mut() {
        *front = number.to_be_bytes();
    }
    if let Cipher::Cbc(_, iv_key) = cipher {
        block = iv_key.encrypt(block);
    }
    let source = block.get(..iv.len()).ok_or(CryptoError::BlockLength)?;
    iv.copy_from_slice(source);
    cipher.encrypt(iv, data)?;
    mac.sign(&[header, iv, data, behind], |whole| {
        for (byte, value) in icv.iter_mut().zip(whole) {
            *byte = *value;
        }
    });
    Ok(())
}

fn open_one(
    cipher: &Cipher,
    mac: &Authenticator,
    Parts { header, iv, data, icv }: Parts<'_>,
    behind: &[u8],
) -> Result<(), CryptoError> {
    let mut authentic = false;
    mac.sign(&[header, iv, data, behind], |whole| {
        let expected = whole.get(..icv.len()).unwrap_or_default();
        authentic = !expected.is_empty() && tags_match(expected, icv);
    });
    if authentic { cipher.decrypt(iv, data) } else { Err(CryptoError::NotAuthentic) }
}

#[cfg(target_arch = "x86_64")]
impl simd::Vectors for EtmKey {
    #[inline(always)]
    fn vectors(&self) -> Option<&simd::CbcHmac> {
        match &self.keys {
            Keys::Vectors(keys) => Some(keys),
            Keys::Portable(..) => None,
        }
    }

    fn run_portable(packet: &mut EtmPacket<'_>, seals: bool) {
        run_portable(packet, seals);
    }
}

impl Cipher {
    fn encrypt(&self, iv: &[u8], data: &mut [u8]) -> Result<(), CryptoError> {
        match self {
            Self::Cbc(key, _) => {
                key.encrypt(iv.try_into().map_err(|_| CryptoError::BlockLength)?, data)
            }
            Self::Ctr(key, nonce) => apply_ctr(key.as_bytes(), *nonce, iv, data),
        }
    }

    fn decrypt(&self, iv: &[u8], data: &mut [u8]) -> Result<(), CryptoError> {
        match self {
            Self::Cbc(key, _) => {
                key.decrypt(iv.try_into().map_err(|_| CryptoError::BlockLength)?, data)
            }
            Self::Ctr(key, nonce) => apply_ctr(key.as_bytes(), *nonce, iv, data),
        }
    }
}

impl fmt::Debug for EtmKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtmKey").field("composition", &self.composition).finish_non_exhaustive()
    }
}

/// Applies AES-CTR to `data`. The counter block consists of the nonce, the IV and a counter that
/// starts at 1 (RFC 3686 section 4).
fn apply_ctr(
    key: &[u8],
    nonce: [u8; CTR_NONCE_LEN],
    iv: &[u8],
    data: &mut [u8],
) -> Result<(), CryptoError> {
    let mut block = [0; BLOCK_LEN];
    for (byte, value) in block.iter_mut().zip(nonce.iter().chain(iv).chain(&[0, 0, 0, 1])) {
        *byte = *value;
    }
    fn run<C: KeyIvInit + StreamCipher>(
        key: &[u8],
        block: &[u8],
        data: &mut [u8],
    ) -> Result<(), CryptoError> {
        let mut stream = C::new_from_slices(key, block).map_err(|_| CryptoError::BlockLength)?;
        stream.try_apply_keystream(data).map_err(|_| CryptoError::OutputTooLong)
    }
    match key.len() {
        16 => run::<Ctr32BE<Aes128>>(key, &block, data),
        24 => run::<Ctr32BE<Aes192>>(key, &block, data),
        _ => run::<Ctr32BE<Aes256>>(key, &block, data),
    }
}

impl Authenticator {
    fn new(integrity: IntegrityAlgorithm, key: &[u8]) -> Option<Self> {
        Some(match integrity {
            IntegrityAlgorithm::HmacSha256_128 => Self::Sha256(KeyInit::new_from_slice(key).ok()?),
            IntegrityAlgorithm::HmacSha384_192 => Self::Sha384(KeyInit::new_from_slice(key).ok()?),
            IntegrityAlgorithm::HmacSha512_256 => Self::Sha512(KeyInit::new_from_slice(key).ok()?),
            IntegrityAlgorithm::HmacSha1_96 => Self::Sha1(KeyInit::new_from_slice(key).ok()?),
        })
    }

    /// Computes the untruncated HMAC of `parts` and passes it to `use_it`, which avoids an
    /// allocation.
    fn sign(&self, parts: &[&[u8]], use_it: impl FnOnce(&[u8])) {
        fn run<M: Mac + Clone>(mac: &M, parts: &[&[u8]], use_it: impl FnOnce(&[u8])) {
            let mut mac = mac.clone();
            for part in parts {
                mac.update(part);
            }
            use_it(&mac.finalize().into_bytes());
        }
        match self {
            Self::Sha256(mac) => run(mac, parts, use_it),
            Self::Sha384(mac) => run(mac, parts, use_it),
            Self::Sha512(mac) => run(mac, parts, use_it),
            Self::Sha1(mac) => run(mac, parts, use_it),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
