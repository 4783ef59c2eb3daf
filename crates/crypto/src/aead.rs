//! Keys for AEAD algorithms, and encryption and decryption of single packets with a 16-byte ICV.
//!
//! AES-GCM and ChaCha20-Poly1305 are optimized for [bursts](crate::AeadBurst) of packets. AES-GMAC
//! has the same interface, but is processed one packet at a time.

use std::fmt;
use std::sync::Arc;

use aes_gcm::aead::consts::{U12, U16};
use aes_gcm::aead::{AeadInOut, KeyInit};
use aes_gcm::{Aes128Gcm, Aes256Gcm, AesGcm};
use chacha20poly1305::ChaCha20Poly1305;
use zeroize::Zeroize;

use crate::algorithm::{AeadAlgorithm, DATA_LEN_MAX, NONCE_LEN, TAG_LEN};
use crate::encrypt_then_mac::EtmKey;
use crate::gmac::Gmac;
#[cfg(target_arch = "x86_64")]
use crate::simd;
use crate::verdict::tags_match;
use crate::{CryptoError, Level};

type Aes192Gcm = AesGcm<aes::Aes192, U12>;

/// An expanded key for an [`AeadAlgorithm`], wiped when dropped. For AES-GCM it holds the round
/// keys and the powers of the GHASH key. The key material is on the heap, so moving or cloning this
/// handle does not copy it. The last clone wipes it.
#[derive(Clone)]
pub struct AeadKey(Cipher);

#[derive(Clone)]
enum Cipher {
    #[cfg(target_arch = "x86_64")]
    Vectors(simd::GcmKey),
    #[cfg(target_arch = "x86_64")]
    Lanes(Arc<simd::ChaChaKey>),
    Aes128(Arc<Aes128Gcm>),
    Aes192(Arc<Aes192Gcm>),
    Aes256(Arc<Aes256Gcm>),
    ChaCha20(Arc<ChaCha20Poly1305>),
    Gmac(Arc<Gmac>),
    Composed(Arc<EtmKey>),
    /// A placeholder cipher without a key, which rejects every packet.
    Placeholder,
}

const _: () = assert!(size_of::<AeadKey>() == 16);

impl AeadKey {
    /// Expands a key for the given implementation instead of the process-wide one. Tests and
    /// benchmarks use this.
    ///
    /// # Errors
    /// Returns [`CryptoError::KeyLength`] unless `key` has the algorithm's key length (without the
    /// salt), and [`CryptoError::LevelUnavailable`] if this CPU lacks the required instructions.
    pub fn with_level(
        level: Level,
        algorithm: AeadAlgorithm,
        key: &[u8],
    ) -> Result<Self, CryptoError> {
        let error = CryptoError::KeyLength { wanted: algorithm.key_len(), got: key.len() };
        if key.len() != algorithm.key_len() {
            return Err(error);
        }
        let cipher = match level {
            // Algorithms other than AES-GCM fall back to portable code, so they work at every
            // level.
            _ if !AeadAlgorithm::GCM.contains(&algorithm) => {
                return Cipher::portable(level, algorithm, key).map(Self).ok_or(error);
            }
            #[cfg(target_arch = "x86_64")]
            Level::Vaes512 => simd::GcmKey::new::<simd::Wide>(algorithm, key).map(Cipher::Vectors),
            #[cfg(target_arch = "x86_64")]
            Level::Vaes256 => {
                simd::GcmKey::new::<simd::Narrow>(algorithm, key).map(Cipher::Vectors)
            }
            #[cfg(target_arch = "x86_64")]
            Level::Aesni => simd::GcmKey::new::<simd::Single>(algorithm, key).map(Cipher::Vectors),
            #[cfg(not(target_arch = "x86_64"))]
            Level::Vaes512 | Level::Vaes256 | Level::Aesni => None,
            Level::Portable => {
                return Cipher::portable(level, algorithm, key).map(Self).ok_or(error);
            }
        };
        cipher.map(Self).ok_or(CryptoError::LevelUnavailable(level.name()))
    }

    /// Returns a placeholder AEAD key that refuses to encrypt and rejects every packet as not
    /// authentic. Callers that cannot return an error use it in place of a key of the wrong length.
    #[must_use]
    pub const fn placeholder() -> Self {
        Self(Cipher::Placeholder)
    }

    /// Shrinks an AES-GCM key at [`Level::Vaes512`] from 768 to 384 bytes. Other keys are
    /// unchanged.
    ///
    /// Use this when there are so many keys that they are rarely cached. The dropped GHASH powers
    /// are recomputed for packets of more than 96 bytes.
    pub fn compact(&mut self) {
        #[cfg(target_arch = "x86_64")]
        if let Cipher::Vectors(key) = &mut self.0 {
            key.compact();
        }
    }

    /// Returns the AEAD algorithm that this key is for.
    #[must_use]
    pub fn algorithm(&self) -> AeadAlgorithm {
        match &self.0 {
            #[cfg(target_arch = "x86_64")]
            Cipher::Vectors(key) => key.algorithm(),
            Cipher::Aes128(_) => AeadAlgorithm::Aes128Gcm16,
            Cipher::Aes192(_) => AeadAlgorithm::Aes192Gcm16,
            Cipher::Aes256(_) | Cipher::Placeholder => AeadAlgorithm::Aes256Gcm16,
            #[cfg(target_arch = "x86_64")]
            Cipher::Lanes(_) => AeadAlgorithm::ChaCha20Poly1305,
            Cipher::ChaCha20(_) => AeadAlgorithm::ChaCha20Poly1305,
            Cipher::Gmac(gmac) => gmac.algorithm(),
            Cipher::Composed(key) => AeadAlgorithm::Composed(key.composition()),
        }
    }

    /// Returns the implementation that an AES-GCM key was expanded for, or [`Level::Portable`] for
    /// all other algorithms.
    #[must_use]
    pub const fn level(&self) -> Level {
        match &self.0 {
            #[cfg(target_arch = "x86_64")]
            Cipher::Vectors(key) => key.level(),
            _ => Level::Portable,
        }
    }

    /// Returns the cipher and HMAC keys for a [`EtmPacket`](crate::EtmPacket), or `None`
    /// unless this is an encrypt-then-MAC key.
    #[must_use]
    #[inline]
    pub fn etm_key(&self) -> Option<&EtmKey> {
        match &self.0 {
            Cipher::Composed(key) => Some(key),
            _ => None,
        }
    }

    /// Prefetches the part of the expanded AEAD key that a short packet needs, so that the cache
    /// misses for the keys of a burst overlap. The 128-bit AES-GCM kernel prefetches its keys itself.
    ///
    /// Call this between other work: a CPU has a limited number of prefetches in flight, and stalls
    /// on further ones.
    #[inline]
    pub fn prefetch(&self) {
        #[cfg(target_arch = "x86_64")]
        if let Cipher::Vectors(key) = &self.0 {
            key.prefetch();
        }
    }

    /// Prefetches the part of a ChaCha20 or encrypt-then-MAC key that selects its kernel and the layout
    /// of its packets.
    #[inline]
    pub fn prefetch_description(&self) {
        match &self.0 {
            #[cfg(target_arch = "x86_64")]
            Cipher::Lanes(key) => crate::prefetch(&**key, 2),
            Cipher::Composed(key) => crate::prefetch(&**key, size_of::<EtmKey>().div_ceil(64) + 1),
            _ => {}
        }
    }

    /// Encrypts `data` in place and returns the tag. The nonce must never repeat under this key.
    ///
    /// # Errors
    /// Returns [`CryptoError::OutputTooLong`] if `data` is longer than [`DATA_LEN_MAX`]. Returns
    /// [`CryptoError::KeyLength`] for a placeholder key, and for an encrypt-then-MAC key, whose
    /// packets have a different format.
    pub fn seal_one(
        &self,
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        data: &mut [u8],
    ) -> Result<[u8; TAG_LEN], CryptoError> {
        if data.len() as u64 > DATA_LEN_MAX {
            return Err(CryptoError::OutputTooLong);
        }
        match &self.0 {
            #[cfg(target_arch = "x86_64")]
            Cipher::Vectors(key) => Ok(key.run(true, nonce, aad, data)),
            #[cfg(target_arch = "x86_64")]
            Cipher::Lanes(key) => Ok(key.run(true, nonce, aad, data)),
            Cipher::Aes128(cipher) => seal(&**cipher, nonce, aad, data),
            Cipher::Aes192(cipher) => seal(&**cipher, nonce, aad, data),
            Cipher::Aes256(cipher) => seal(&**cipher, nonce, aad, data),
            Cipher::ChaCha20(cipher) => seal(&**cipher, nonce, aad, data),
            Cipher::Gmac(gmac) => Ok(gmac.tag(nonce, aad, data)),
            Cipher::Composed(_) | Cipher::Placeholder => {
                Err(CryptoError::KeyLength { wanted: 32, got: 0 })
            }
        }
    }

    /// Verifies the tag and decrypts `data` in place.
    ///
    /// # Errors
    /// Returns [`CryptoError::NotAuthentic`] and zeroes `data` if verification fails.
    pub fn open_one(
        &self,
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        data: &mut [u8],
        tag: &[u8; TAG_LEN],
    ) -> Result<(), CryptoError> {
        let is_authentic = data.len() as u64 <= DATA_LEN_MAX
            && match &self.0 {
                #[cfg(target_arch = "x86_64")]
                Cipher::Vectors(key) => tags_match(&key.run(false, nonce, aad, data), tag),
                #[cfg(target_arch = "x86_64")]
                Cipher::Lanes(key) => tags_match(&key.run(false, nonce, aad, data), tag),
                Cipher::Aes128(cipher) => opens(&**cipher, nonce, aad, data, tag),
                Cipher::Aes192(cipher) => opens(&**cipher, nonce, aad, data, tag),
                Cipher::Aes256(cipher) => opens(&**cipher, nonce, aad, data, tag),
                Cipher::ChaCha20(cipher) => opens(&**cipher, nonce, aad, data, tag),
                Cipher::Gmac(gmac) => tags_match(&gmac.tag(nonce, aad, data), tag),
                Cipher::Composed(_) | Cipher::Placeholder => false,
            };
        if is_authentic {
            return Ok(());
        }
        data.zeroize();
        Err(CryptoError::NotAuthentic)
    }
}

fn seal<A: AeadInOut<NonceSize = U12, TagSize = U16>>(
    cipher: &A,
    nonce: &[u8; NONCE_LEN],
    aad: &[u8],
    data: &mut [u8],
) -> Result<[u8; TAG_LEN], CryptoError> {
    let tag = cipher.encrypt_inout_detached(nonce.into(), aad, data.into());
    tag.map(Into::into).map_err(|_| CryptoError::OutputTooLong)
}

fn opens<A: AeadInOut<NonceSize = U12, TagSize = U16>>(
    cipher: &A,
    nonce: &[u8; NONCE_LEN],
    aad: &[u8],
    data: &mut [u8],
    tag: &[u8; TAG_LEN],
) -> bool {
    cipher.decrypt_inout_detached(nonce.into(), aad, data.into(), tag.into()).is_ok()
}

impl Cipher {
    /// Creates a cipher from the portable crates. ChaCha20-Poly1305 and encrypt-then-MAC keys use
    /// the SIMD kernels if `level` and the CPU allow. Returns `None` if the key length is wrong.
    fn portable(level: Level, algorithm: AeadAlgorithm, key: &[u8]) -> Option<Self> {
        Some(match algorithm {
            AeadAlgorithm::Aes128Gcm16 => {
                Self::Aes128(Arc::new(Aes128Gcm::new_from_slice(key).ok()?))
            }
            AeadAlgorithm::Aes192Gcm16 => {
                Self::Aes192(Arc::new(Aes192Gcm::new_from_slice(key).ok()?))
            }
            AeadAlgorithm::Aes256Gcm16 => {
                Self::Aes256(Arc::new(Aes256Gcm::new_from_slice(key).ok()?))
            }
            AeadAlgorithm::Composed(composition) => {
                Self::Composed(Arc::new(EtmKey::new(level, composition, key)?))
            }
            #[cfg(target_arch = "x86_64")]
            AeadAlgorithm::ChaCha20Poly1305
                if level != Level::Portable
                    && let Some(key) = simd::ChaChaKey::new(level, key) =>
            {
                Self::Lanes(key)
            }
            AeadAlgorithm::ChaCha20Poly1305 => {
                Self::ChaCha20(Arc::new(ChaCha20Poly1305::new_from_slice(key).ok()?))
            }
            AeadAlgorithm::Aes128Gmac | AeadAlgorithm::Aes192Gmac | AeadAlgorithm::Aes256Gmac => {
                Self::Gmac(Arc::new(Gmac::new(key)?))
            }
        })
    }
}

#[cfg(target_arch = "x86_64")]
impl simd::Expanded for AeadKey {
    #[inline(always)]
    fn vectors<W: simd::Width>(&self) -> Option<simd::Key<'_, W>> {
        match &self.0 {
            Cipher::Vectors(key) => key.of(),
            _ => None,
        }
    }

    #[inline(always)]
    fn half(&self) -> Option<simd::HalfKey<'_>> {
        match &self.0 {
            Cipher::Vectors(key) => key.half(),
            _ => None,
        }
    }

    #[inline]
    fn level(&self) -> Level {
        self.level()
    }

    #[inline(always)]
    fn chacha(&self) -> Option<&simd::ChaChaKey> {
        match &self.0 {
            Cipher::Lanes(key) => Some(key),
            _ => None,
        }
    }
}

impl fmt::Debug for AeadKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AeadKey").field("algorithm", &self.algorithm()).finish_non_exhaustive()
    }
}
