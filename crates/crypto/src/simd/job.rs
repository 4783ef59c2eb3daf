//! What bursts of jobs to seal and of jobs to open have in common.

use std::arch::x86_64::*;

use super::blocks::{load_block, store_block};
use super::chacha::ChaChaKey;
use super::width::{HalfKey, Key, Width};
use crate::Level;
use crate::algorithm::{NONCE_LEN, TAG_LEN};

/// A key as jobs bring it: expanded for vectors of one width, or for none.
pub(crate) trait Expanded {
    /// What the kernels of a width need, if the key was expanded for them.
    fn vectors<W: Width>(&self) -> Option<Key<'_, W>>;
    /// The key, if half of it is kept; no width has it otherwise then.
    fn half(&self) -> Option<HalfKey<'_>>;
    /// The level it was expanded for.
    fn level(&self) -> Level;
    /// What the kernels of ChaCha20-Poly1305 need, if the key is for them.
    fn chacha(&self) -> Option<&ChaChaKey>;
}

/// What is common to sealing and opening.
pub(crate) trait Job {
    /// Whether plaintext becomes ciphertext.
    const SEALS: bool;
    /// What the jobs have for keys.
    type Key: Expanded;
    /// Key of the SA.
    fn key(&self) -> &Self::Key;
    /// Octets of data.
    fn data_len(&self) -> usize;
    /// Octets of AAD.
    fn aad_len(&self) -> usize;
    /// Key, nonce, AAD and data.
    fn parts(&mut self) -> (&Self::Key, &[u8; NONCE_LEN], &[u8], &mut [u8]);
    /// The nonce.
    fn nonce(&self) -> &[u8; NONCE_LEN];
    /// Octets that are authenticated but not encrypted.
    fn aad(&self) -> &[u8];
    /// What is to be sealed or opened.
    fn data(&self) -> &[u8];
    /// What is to be sealed or opened, to be written in place.
    fn data_mut(&mut self) -> &mut [u8];
    /// The tag that came with the packet, when opening.
    fn tag(&self) -> &[u8; TAG_LEN];
    /// The place for the tag, when sealing.
    fn tag_mut(&mut self) -> Option<&mut [u8; TAG_LEN]>;
    /// Says whether the packet's tag is right; if not, its data is wiped.
    fn opened(&mut self, ok: bool);
    /// Does without the vectors.
    fn run_alone(&mut self);
}

/// A job whose key stays borrowed when the job is changed.
pub(crate) trait Keyed<'k>: Job<Key: 'k> {
    /// Key of the SA.
    fn lasting_key(&self) -> &'k Self::Key;
}

/// Writes or compares the tag.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn finish<J: Job>(job: &mut J, tag: __m128i) {
    if J::SEALS {
        if let Some(place) = job.tag_mut() {
            store_block(place, tag);
        }
    } else {
        let differing = _mm_xor_si128(tag, load_block(job.tag()));
        job.opened(_mm_testz_si128(differing, differing) == 1);
    }
}
