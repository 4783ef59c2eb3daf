//! The cryptography Holdfast needs, and nothing that knows what it is needed for.
//!
//! What it is: the ciphers of ESP for bursts of packets, the PRFs, integrity algorithms and AES-CBC that IKEv2
//! negotiates, key exchange groups and ML-KEM, and a container for secrets that wipes itself. What it is
//! not: it draws no randomness (generators are arguments), opens no socket, knows neither IKE nor
//! ESP, and keeps no counter, so whoever seals is answerable for never repeating a nonce.
//!
//! ```text
//!   worker                               IKE
//!     │ one job per packet                │ PrivateKey::agree ─► prf, prf_plus ─► keys
//!     ▼                                   ▼
//!   AeadBurst                           AeadKey::{seal_one, open_one}
//!     │                                 or CbcKey and IntegrityAlgorithm
//!     ├─ seal, open: AES-GCM in wide vectors, ChaCha20-Poly1305 of several packets side by side
//!     ├─ seal_composed, open_composed: AES-CBC and HMAC, likewise
//!     └─ by crates that run everywhere: the rest, and all of it without these instructions
//! ```
//!
//! Modules import only from those below them:
//!
//! ```text
//!   chosen              the level of this process, and what takes it: `Engine`, `AeadKey::new`
//!   self_test           each level, held against AES and GHASH alone, and against crates
//!   jobs                bursts of packets
//!   aead                keys of every algorithm
//!   composed  gmac      what is built of others' pieces, or runs in kernels of our own
//!   simd                these
//!   algorithm  level    words for all of these
//!   composition         a cipher and an integrity algorithm, and a packet under them
//! ```
//!
//! Contract: every key type is wiped when dropped and prints nothing of itself; tags and ICVs are
//! compared in constant time; data that failed authentication is overwritten with zeroes before the
//! caller sees it again; no function panics, whatever bytes it is given. [`self_test`] holds the
//! pieces against each other before a daemon trusts them.
#![deny(unsafe_code)]

pub mod aead;
mod algorithm;
mod block;
pub mod cbc;
mod chosen;
mod composed;
mod composition;
mod error;
pub mod exchange;
mod gmac;
pub mod integrity;
mod jobs;
mod kem;
mod level;
mod modp;
mod nist;
pub mod prf;
mod secret;
mod self_test;
#[cfg(target_arch = "x86_64")]
mod simd;

pub use aead::AeadKey;
pub use algorithm::{AeadAlgorithm, DATA_LEN_MAX, NONCE_LEN, TAG_LEN};
pub use cbc::CbcKey;
pub use chosen::{Engine, self_test};
pub use composed::{ComposedKey, ComposedPacket};
pub use composition::{BlockMode, Composition};
pub use error::CryptoError;
pub use exchange::{Group, PrivateKey, SharedSecret};
pub use integrity::IntegrityAlgorithm;
pub use jobs::{AeadBurst, OpenJob, Portable, SealJob};
pub use kem::{Kem, KemKey};
pub use level::Level;
pub use prf::PrfAlgorithm;
pub use secret::SecretBytes;

/// Asks for the first so many cache lines of a value that will be needed soon, and waits for none: so the
/// misses of many packets overlap, which ordinary reads do only as far as the processor looks ahead. They come
/// into the second level cache, which brings many of them from memory sooner than the first. Here because it takes one
/// of the instructions that only this crate may use.
#[inline(always)]
pub fn prefetch<T>(value: &T, lines: usize) {
    #[cfg(target_arch = "x86_64")]
    simd::ask_for_later(value, lines);
    #[cfg(not(target_arch = "x86_64"))]
    let _ = (value, lines);
}

/// Prefetches the first cache lines of a value into the L1 cache. Packet data needs this rather than [`prefetch`], which
/// did not speed up uncached frames at all on Zen 4.
#[inline(always)]
pub fn prefetch_near<T>(value: &T, lines: usize) {
    #[cfg(target_arch = "x86_64")]
    simd::ask_for(value, lines);
    #[cfg(not(target_arch = "x86_64"))]
    let _ = (value, lines);
}

/// Asks for the cache line so many octets from a value, which another processor has and this one is about to change: read
/// first, it would cross between them twice.
#[inline(always)]
pub fn prefetch_to_write<T>(value: &T, offset: isize) {
    #[cfg(target_arch = "x86_64")]
    simd::ask_to_write(std::ptr::from_ref(value).wrapping_byte_offset(offset).cast());
    #[cfg(not(target_arch = "x86_64"))]
    let _ = (value, offset);
}

#[cfg(test)]
mod known_answers;
#[cfg(test)]
mod oracle;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod software;
#[cfg(test)]
mod wycheproof;
