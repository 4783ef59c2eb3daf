//! AES-GCM by the processor's own instructions, one, two or four blocks each; `chacha` and `composed` have the ciphers
//! that work on several packets side by side.
//!
//! ```text
//!   jobs ─┬─ burst ─┬─ wide: 512 bits (AVX-512) ──┬─ short packets of like size in lockstep
//!         │         └─ narrow: 256 bits (AVX2) ───┴─ all others one after the other
//!         └─ single: 128 bits (AES-NI) ───────────── one after the other
//! ```
//!
//! The only module of this crate with `unsafe` code: in `abreast`, `assembly`, `blocks`, `schedule`, `words`, the `rounds` and the `vector` modules
//! (assembly on registers and round keys, prefetching, loads and stores whose extent a slice or an array proves), in
//! `composed::encrypt` and `composed::wide_cbc` (packets side by side, each taken out of its job, by the addresses of their blocks), and
//! where code with these instructions is called from code without: an [`OwnKey`] cannot be made on a processor that
//! lacks one of those of its width. Unit tests have `emulation` besides, with `unsafe` code of its own: by it they run
//! the kernels for VAES on every processor that has vectors as wide.
//!
//! Constant time: no branch and no address depends on keys or data, only on lengths and on which
//! packets share a key. What was left in registers and on the stack is not wiped.
#![allow(unsafe_code, reason = "vector instructions; each block says why it is sound")]

mod abreast;
mod alike;
mod assembly;
mod blocks;
mod burst;
mod chacha;
mod composed;
mod counters;
#[cfg(test)]
mod emulation;
mod header;
mod job;
mod keys;
mod narrow;
mod own_key;
mod schedule;
mod single;
mod upcoming;
mod wide;
mod width;
mod words;

pub(crate) use blocks::{ask_for, ask_for_later, ask_to_write};
pub(crate) use chacha::ChaChaKey;
pub(crate) use composed::{CbcHmac, Vectors, run as run_composed};
pub(crate) use job::{Expanded, Job, Keyed};
pub(crate) use own_key::OwnKey;
pub(crate) use width::{HalfKey, Key, Narrow, Single, Wide, Width};

use crate::Level;

/// Runs every job in place.
///
/// The first key that is for vectors decides how wide they are: a process expands all for one level.
/// Jobs with keys of another are run all the same, one by one.
pub(crate) fn run<'k, J: Keyed<'k>>(jobs: &mut [J]) {
    match jobs.iter().map(|job| job.key().level()).find(|level| *level != Level::Portable) {
        // SAFETY: there is a key of this width, so the instructions are there.
        Some(Level::Vaes512) => unsafe { wide::run(jobs) },
        // SAFETY: as above.
        Some(Level::Vaes256) => unsafe { narrow::run(jobs) },
        // SAFETY: as above.
        Some(Level::Aesni) => unsafe { single::run(jobs) },
        _ => chacha::run(jobs),
    }
}
