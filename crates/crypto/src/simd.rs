//! SIMD kernels for x86-64. AES-GCM processes one, two or four blocks per instruction. The `chacha`
//! and `encrypt_then_mac` modules implement ChaCha20-Poly1305 and AES-CBC with HMAC on several
//! packets in parallel.
//!
//! ```text
//!   jobs ─┬─ burst ─┬─ wide: 512 bits (AVX-512) ──┬─ short packets of similar size, four at once
//!         │         └─ narrow: 256 bits (AVX2) ───┴─ all other packets, one by one
//!         └─ single: 128 bits (AES-NI) ───────────── one by one
//! ```
//!
//! This is the only module of the crate with `unsafe` code, which is used for:
//!
//! * Inline assembly on registers and round keys, prefetching, and loads and stores whose bounds
//!   come from a slice or an array (`multi_buffer`, `assembly`, `blocks`, `schedule`, `words`, and
//!   the `rounds` and `vector` modules).
//! * Raw pointers to the blocks of packets that were moved out of their jobs
//!   (`encrypt_then_mac::encrypt` and `encrypt_then_mac::wide_cbc`).
//! * Calls into functions with target features. A [`GcmKey`] cannot be created on a CPU that lacks
//!   an instruction of its vector width.
//! * The test-only `emulation` module, which runs the VAES kernels on any CPU with wide enough
//!   vectors, and the `valgrind` module, which marks secrets for the constant-time check.
//!
//! The kernels run in constant time: no branch or address depends on keys or data, only on lengths
//! and on which packets share a key. Values left in registers and on the stack are not wiped.
#![allow(unsafe_code, reason = "vector instructions; each block says why it is sound")]

mod assembly;
mod blocks;
mod burst;
mod chacha;
mod counters;
#[cfg(test)]
mod emulation;
mod encrypt_then_mac;
mod gcm_key;
mod header;
mod job;
mod keys;
mod multi_buffer;
mod narrow;
mod same_sa_run;
mod schedule;
mod single;
mod upcoming;
#[cfg(feature = "valgrind")]
pub mod valgrind;
mod wide;
mod width;
mod words;

pub(crate) use blocks::{prefetch_for_write, prefetch_l1, prefetch_l2};
pub(crate) use chacha::ChaChaKey;
#[cfg(test)]
pub(crate) use encrypt_then_mac::write_icvs;
pub(crate) use encrypt_then_mac::{CbcHmac, Vectors, run as run_etm};
pub(crate) use gcm_key::GcmKey;
pub(crate) use job::{Expanded, Job, Keyed};
pub(crate) use width::{HalfKey, Key, Narrow, Single, Wide, Width};

use crate::Level;

/// Processes every job in place.
///
/// The first SIMD AES-GCM key determines the vector width, because a process expands all keys for
/// one level. Jobs with keys for another level still work, but run one by one.
pub(crate) fn run<'k, J: Keyed<'k>>(jobs: &mut [J]) {
    match jobs.iter().map(|job| job.key().level()).find(|level| *level != Level::Portable) {
        // SAFETY: the key can only be created on a CPU that supports the required instructions.
        Some(Level::Vaes512) => unsafe { wide::run(jobs) },
        // SAFETY: as above.
        Some(Level::Vaes256) => unsafe { narrow::run(jobs) },
        // SAFETY: as above.
        Some(Level::Aesni) => unsafe { single::run(jobs) },
        _ => chacha::run(jobs),
    }
}
