//! AES-GCM with two blocks per instruction, in 256-bit AVX2 vectors, for CPUs without AVX-512.
//!
//! The single-packet kernels, `short` and `long`, treat a packet as a stream of blocks that starts
//! one block before the data:
//!
//! ```text
//!   block    0     1 2 3 ... n        n+1
//!   AES      tag   data (counter 2..)  -       counters are 1 + block
//!   GHASH    AAD   ciphertext         lengths
//!   times    H^n+2 H^n+1 ...    H^2   H^1
//! ```
//!
//! This way, the tag mask and the AAD need no vector of their own. In `lockstep`, two packets share
//! vectors for them.

mod counters;
mod keys;
mod lockstep;
mod long;
mod packet;
mod rounds;
mod short;
mod vector;

use std::arch::x86_64::*;

use keys::Keys;
use packet::Packet;

use super::blocks::store_block;
use super::burst::{self, LOCKSTEP, Lockstep};
use super::job::{Expanded, Job, Keyed, finish};
use super::same_sa_run::SameSaRun;
use super::schedule::Size;
use super::width::{Key, Lanes, Narrow, Width, has_vector_aes};
use crate::algorithm::{NONCE_LEN, TAG_LEN};
use crate::simd::upcoming::Upcoming;

impl Width for Narrow {
    const LANES: Lanes = Lanes::Narrow;

    fn is_available() -> bool {
        std::arch::is_x86_feature_detected!("avx2")
            && std::arch::is_x86_feature_detected!("bmi2")
            && has_vector_aes()
    }

    unsafe fn run(
        seals: bool,
        key: &Key<'_, Self>,
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        data: &mut [u8],
    ) -> [u8; TAG_LEN] {
        if seals {
            // SAFETY: the caller guarantees that the CPU supports the required instructions.
            unsafe { one::<true>(key, nonce, aad, data) }
        } else {
            // SAFETY: as above.
            unsafe { one::<false>(key, nonce, aad, data) }
        }
    }
}

/// Calls `$run` with the const parameters of the four-packet AES-GCM kernel for the range of data
/// lengths `$layout`: `OWN`, the number of whole vectors per packet, and `SHARED`, the number of
/// remaining blocks plus one.
macro_rules! for_layout {
    ($layout:expr, $run:ident::<$($type:ty),*>($($argument:expr),*)) => {
        match $layout {
            0 => $run::<$($type,)* 0, 3>($($argument),*),
            1 => $run::<$($type,)* 1, 1>($($argument),*),
            2 => $run::<$($type,)* 1, 2>($($argument),*),
            3 => $run::<$($type,)* 1, 3>($($argument),*),
            4 => $run::<$($type,)* 2, 1>($($argument),*),
            _ => $run::<$($type,)* 2, 2>($($argument),*),
        }
    };
}

/// The number of data length ranges (layouts) that have an AES-GCM kernel for four packets at once.
/// Four longer packets would not fit in the registers.
const LAYOUTS: usize = 6;

/// Encrypts or decrypts every packet of a burst with the 256-bit AES-GCM kernels, in any order.
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn run<'k, J: Keyed<'k>>(jobs: &mut [J]) {
    // SAFETY: this function enables the required target features.
    unsafe { burst::run::<Narrow, J>(jobs) }
}

impl Lockstep for Narrow {
    #[inline(always)]
    fn layout(data_len: usize) -> Option<u8> {
        // Layout 0 is for packets of two blocks.
        let layout = (data_len / 32 * 3 + (data_len % 32).div_ceil(16)).wrapping_sub(2);
        (layout < LAYOUTS).then_some(layout as u8)
    }

    #[inline(always)]
    unsafe fn run_same_sa<J: Job>(
        same_sa: &SameSaRun<'_, J::Key>,
        layout: u8,
        jobs: &mut [J],
    ) -> usize {
        // SAFETY: the caller guarantees that the CPU supports the required instructions.
        unsafe { for_layout!(layout, run_same_sa::<J>(same_sa, jobs)) }
    }

    #[inline(always)]
    unsafe fn run_four<J: Job>(keys: burst::Keys<'_>, layout: u8, jobs: [&mut J; LOCKSTEP]) {
        // SAFETY: the caller guarantees that the CPU supports the required instructions.
        unsafe { for_layout!(layout, run_four::<J>(keys, jobs)) };
    }

    #[inline(always)]
    unsafe fn run_one<J: Job>(job: &mut J, upcoming: Upcoming) {
        // SAFETY: the caller guarantees that the CPU supports the required instructions.
        unsafe { run_one(job, upcoming) };
    }
}

#[inline(never)]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn run_same_sa<J: Job, const OWN: usize, const SHARED: usize>(
    same_sa: &SameSaRun<'_, J::Key>,
    jobs: &mut [J],
) -> usize {
    let (Some(keys), mut done) = (Keys::same(same_sa), 0) else { return 0 };
    for [a, b, c, d] in jobs.as_chunks_mut::<LOCKSTEP>().0 {
        if !(same_sa.has(a) && same_sa.has(b) && same_sa.has(c) && same_sa.has(d)) {
            break;
        }
        lockstep::run::<J, true, OWN, SHARED>(&keys.force_reload(), [a, b, c, d]);
        done += LOCKSTEP;
    }
    done
}

#[inline(never)]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn run_four<J: Job, const OWN: usize, const SHARED: usize>(
    keys: burst::Keys<'_>,
    jobs: [&mut J; LOCKSTEP],
) {
    lockstep::run::<J, false, OWN, SHARED>(&Keys::each(keys), jobs);
}

#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn run_one<J: Job>(job: &mut J, upcoming: Upcoming) {
    let (key, nonce, aad, data) = job.parts();
    let Some(key) = key.vectors::<Narrow>() else { return };
    let packet = &mut Packet { key: key.schedule, nonce, aad, data, upcoming };
    let size = key.size;
    let tag =
        if J::SEALS { dispatch::<true>(size, packet) } else { dispatch::<false>(size, packet) };
    finish(job, tag);
}

#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn one<const SEALS: bool>(
    key: &Key<'_, Narrow>,
    nonce: &[u8; NONCE_LEN],
    aad: &[u8],
    data: &mut [u8],
) -> [u8; TAG_LEN] {
    let mut tag = [0; TAG_LEN];
    let upcoming = Upcoming::none(data);
    let packet = &mut Packet { key: key.schedule, nonce, aad, data, upcoming };
    store_block(&mut tag, dispatch::<SEALS>(key.size, packet));
    tag
}

/// Processes a single packet with the 256-bit AES-GCM kernel for its key size, and returns the
/// computed tag.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn dispatch<const SEALS: bool>(size: Size, packet: &mut Packet<'_>) -> __m128i {
    match size {
        Size::Aes128 => sized::<10, SEALS>(packet),
        Size::Aes192 => sized::<12, SEALS>(packet),
        Size::Aes256 => sized::<14, SEALS>(packet),
    }
}

#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn sized<const ROUNDS: usize, const SEALS: bool>(packet: &mut Packet<'_>) -> __m128i {
    match packet.data.len().div_ceil(16) {
        0 | 1 => short::run_tiny::<ROUNDS, SEALS>(packet),
        2 => short::run::<ROUNDS, SEALS, 2, 2>(packet),
        3 => short::run::<ROUNDS, SEALS, 3, 2>(packet),
        4 => short::run::<ROUNDS, SEALS, 4, 3>(packet),
        5 => short::run::<ROUNDS, SEALS, 5, 3>(packet),
        6 => short::run::<ROUNDS, SEALS, 6, 4>(packet),
        7 => short::run::<ROUNDS, SEALS, 7, 4>(packet),
        _ => long::run::<ROUNDS, SEALS>(packet),
    }
}
