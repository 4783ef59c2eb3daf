//! Traits through which the kernels access both encryption and decryption jobs.

use std::arch::x86_64::*;

use super::blocks::{load_block, store_block};
use super::chacha::ChaChaKey;
use super::width::{HalfKey, Key, Width};
use crate::Level;
use crate::algorithm::{NONCE_LEN, TAG_LEN};
use crate::verdict::declassify;

/// A packet's AEAD key, which may have been expanded for the SIMD code of one vector width.
pub(crate) trait Expanded {
    /// Returns the AES-GCM key schedule, if the key was expanded for width `W`.
    fn vectors<W: Width>(&self) -> Option<Key<'_, W>>;
    /// Returns the AES-GCM key schedule if it is stored in the compact form that has only the lower
    /// powers of the GHASH key. `vectors` returns `None` for such a key.
    fn half(&self) -> Option<HalfKey<'_>>;
    /// Returns the cipher implementation that the key was expanded for.
    fn level(&self) -> Level;
    /// Returns the key for the ChaCha20-Poly1305 kernels, if it is such a key.
    fn chacha(&self) -> Option<&ChaChaKey>;
}

/// A packet to encrypt or decrypt in place.
pub(crate) trait Job {
    /// Whether this type of cipher job encrypts its packet rather than decrypts it.
    const SEALS: bool;
    /// The type of the AEAD key with which the packet is encrypted or decrypted.
    type Key: Expanded;
    /// Returns the SA's expanded key for this packet.
    fn key(&self) -> &Self::Key;
    /// Returns the length in bytes of the data to encrypt or decrypt.
    fn data_len(&self) -> usize;
    /// Returns the AAD length in bytes.
    fn aad_len(&self) -> usize;
    /// Returns the key, nonce, AAD and data of the packet to encrypt or decrypt.
    fn parts(&mut self) -> (&Self::Key, &[u8; NONCE_LEN], &[u8], &mut [u8]);
    /// Returns the packet's AEAD nonce.
    fn nonce(&self) -> &[u8; NONCE_LEN];
    /// Returns the packet's additional authenticated data (AAD), which is not encrypted.
    fn aad(&self) -> &[u8];
    /// Returns the part of the packet that is to be encrypted or decrypted.
    fn data(&self) -> &[u8];
    /// Returns the data to encrypt or decrypt in place.
    fn data_mut(&mut self) -> &mut [u8];
    /// Returns the packet's received authentication tag, when decrypting.
    fn tag(&self) -> &[u8; TAG_LEN];
    /// Returns the buffer for the packet's authentication tag, or `None` when decrypting.
    fn tag_mut(&mut self) -> Option<&mut [u8; TAG_LEN]>;
    /// Records whether the packet's tag is valid, and wipes the data if it is not.
    fn opened(&mut self, ok: bool);
    /// Encrypts or decrypts the packet on its own, outside the SIMD kernels for bursts.
    fn run_portable(&mut self);
}

/// A packet to encrypt or decrypt (a job) whose key can stay borrowed while the job is modified.
pub(crate) trait Keyed<'k>: Job<Key: 'k> {
    /// Returns the key for encrypting or decrypting this packet, without borrowing `self`.
    fn key_ref(&self) -> &'k Self::Key;
}

/// Writes a packet's computed authentication tag when encrypting, or compares it with the received
/// tag when decrypting.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn finish<J: Job>(job: &mut J, tag: __m128i) {
    if J::SEALS {
        if let Some(place) = job.tag_mut() {
            store_block(place, tag);
        }
    } else {
        let differing = _mm_xor_si128(tag, load_block(job.tag()));
        job.opened(declassify(_mm_testz_si128(differing, differing) == 1));
    }
}
