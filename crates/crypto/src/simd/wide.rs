//! AES-GCM with four blocks per instruction, in 512-bit AVX-512 vectors.

mod counters;
mod keys;
mod lockstep;
mod single_packet;
pub(super) mod vector;

use std::arch::x86_64::*;

use keys::Keys;
use lockstep::Four;
use single_packet::Header;
use vector::VECTOR;

use super::blocks::store_block;
use super::burst::{self, LOCKSTEP, Lockstep};
use super::header::{last_of_other_aad, lengths};
use super::job::{Expanded, Job, Keyed, finish};
use super::same_sa_run::SameSaRun;
use super::schedule::{Schedule, Size};
use super::width::{Key, Lanes, Wide, Width, has_vector_aes};
use crate::algorithm::{NONCE_LEN, TAG_LEN};
use crate::simd::upcoming::Upcoming;

impl Width for Wide {
    const LANES: Lanes = Lanes::Wide;

    fn is_available() -> bool {
        std::arch::is_x86_feature_detected!("avx512f")
            && std::arch::is_x86_feature_detected!("avx512bw")
            && std::arch::is_x86_feature_detected!("avx512dq")
            && std::arch::is_x86_feature_detected!("avx512vl")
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

/// Calls `$run` with the const parameters of the four-packet AES-GCM kernel ([`Four`]) for a range
/// of data lengths.
macro_rules! for_layout {
    ($layout:expr, $run:ident::<$($type:ty),*>($($argument:expr),*)) => {
        match $layout {
            ONE_VECTOR => $run::<$($type,)* 1, 1, false>($($argument),*),
            AND_A_BLOCK => $run::<$($type,)* 1, 2, false>($($argument),*),
            AND_TWO_BLOCKS => $run::<$($type,)* 1, 3, false>($($argument),*),
            PART_OF_ONE => $run::<$($type,)* 1, 1, true>($($argument),*),
            PART_OF_TWO => $run::<$($type,)* 2, 1, true>($($argument),*),
            PART_OF_THREE => $run::<$($type,)* 3, 1, true>($($argument),*),
            PART_OF_FOUR => $run::<$($type,)* 4, 1, true>($($argument),*),
            _ => $run::<$($type,)* 4, 2, false>($($argument),*),
        }
    };
}

// Declared here because the module uses the macro above.
pub(super) mod compact_keys;

/// The indices of the AES-GCM kernels that process four packets at once, each for one range of data
/// lengths. Four longer packets would not fit in the registers.
const ONE_VECTOR: u8 = 0;
const AND_A_BLOCK: u8 = 1;
const AND_TWO_BLOCKS: u8 = 2;
const PART_OF_ONE: u8 = 3;
const PART_OF_TWO: u8 = 4;
const PART_OF_THREE: u8 = 5;
const PART_OF_FOUR: u8 = 6;
const FOUR_AND_A_BLOCK: u8 = 7;

/// A table that selects the AES-GCM kernel for four packets at once by their number of data blocks,
/// where the last block may be partial.
static LAYOUTS: [u8; 18] = {
    let mut table = [PART_OF_FOUR; 18];
    let mut blocks = 0;
    while blocks <= 12 {
        table[blocks] = match blocks {
            0..=4 => PART_OF_ONE,
            5 => AND_A_BLOCK,
            6 => AND_TWO_BLOCKS,
            7 | 8 => PART_OF_TWO,
            _ => PART_OF_THREE,
        };
        blocks += 1;
    }
    table[17] = FOUR_AND_A_BLOCK;
    table
};

/// Encrypts or decrypts every packet of a burst with the 512-bit AES-GCM kernels, in any order.
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn run<'k, J: Keyed<'k>>(jobs: &mut [J]) {
    // SAFETY: this function enables the required target features.
    unsafe { burst::run::<Wide, J>(jobs) }
}

impl Lockstep for Wide {
    #[inline(always)]
    fn layout(data_len: usize) -> Option<u8> {
        let layout = LAYOUTS.get(data_len.div_ceil(16)).copied();
        if data_len == VECTOR { Some(ONE_VECTOR) } else { layout.filter(|_| data_len > 0) }
    }

    #[inline(always)]
    unsafe fn run_same_sa<J: Job>(
        same_sa: &SameSaRun<'_, J::Key>,
        layout: u8,
        jobs: &mut [J],
    ) -> usize {
        let Some(key) = same_sa.key() else { return 0 };
        // SAFETY: the caller guarantees that the CPU supports the required instructions.
        unsafe { for_layout!(layout, run_same_sa::<J>(same_sa, &key, jobs)) }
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
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn run_same_sa<J: Job, const OWN: usize, const SHARED: usize, const PART: bool>(
    same_sa: &SameSaRun<'_, J::Key>,
    key: &Key<'_, Wide>,
    jobs: &mut [J],
) -> usize {
    let (keys, mut done) = (Keys::same(same_sa, key), 0);
    for [a, b, c, d] in jobs.as_chunks_mut::<LOCKSTEP>().0 {
        if !(same_sa.has(a) && same_sa.has(b) && same_sa.has(c) && same_sa.has(d)) {
            break;
        }
        Four::<OWN, SHARED, PART>::run(&keys.force_reload(), [a, b, c, d]);
        done += LOCKSTEP;
    }
    done
}

#[inline(never)]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn run_four<J: Job, const OWN: usize, const SHARED: usize, const PART: bool>(
    keys: burst::Keys<'_>,
    jobs: [&mut J; LOCKSTEP],
) {
    Four::<OWN, SHARED, PART>::run(&Keys::each(keys.schedules, keys.size), jobs);
}

#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn run_one<J: Job>(job: &mut J, upcoming: Upcoming) {
    let (key, nonce, aad, data) = job.parts();
    let Some(key) = key.vectors::<Wide>() else { return };
    let tag = run_parts::<J>(&key, nonce, aad, data, upcoming);
    finish(job, tag);
}

/// Encrypts or decrypts one packet with `key`, the full AES-GCM key schedule that was rebuilt from
/// the half of it that the job's key stores.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn run_with_key<J: Job>(key: &Key<'_, Wide>, job: &mut J, upcoming: Upcoming) {
    let (_, nonce, aad, data) = job.parts();
    let tag = run_parts::<J>(key, nonce, aad, data, upcoming);
    finish(job, tag);
}

#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn run_parts<J: Job>(
    key: &Key<'_, Wide>,
    nonce: &[u8; NONCE_LEN],
    aad: &[u8],
    data: &mut [u8],
    upcoming: Upcoming,
) -> __m128i {
    if J::SEALS {
        dispatch::<true>(key, nonce, aad, data, upcoming)
    } else {
        dispatch::<false>(key, nonce, aad, data, upcoming)
    }
}

#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn one<const SEALS: bool>(
    key: &Key<'_, Wide>,
    nonce: &[u8; NONCE_LEN],
    aad: &[u8],
    data: &mut [u8],
) -> [u8; TAG_LEN] {
    let mut tag = [0; TAG_LEN];
    let upcoming = Upcoming::none(data);
    store_block(&mut tag, dispatch::<SEALS>(key, nonce, aad, data, upcoming));
    tag
}

#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn dispatch<const SEALS: bool>(
    key: &Key<'_, Wide>,
    nonce: &[u8; NONCE_LEN],
    aad: &[u8],
    data: &mut [u8],
    upcoming: Upcoming,
) -> __m128i {
    let header = Header {
        nonce,
        aad: last_aad_block(key.schedule, aad),
        lengths: lengths(aad, data),
        upcoming,
    };
    match key.size {
        Size::Aes128 => single_packet::run::<10, SEALS>(key.schedule, &header, data),
        Size::Aes192 => single_packet::run::<12, SEALS>(key.schedule, &header, data),
        Size::Aes256 => single_packet::run::<14, SEALS>(key.schedule, &header, data),
    }
}

/// Returns the last AAD block as input for GHASH, like
/// [`last_aad_block`](super::header::last_aad_block), but uses a masked load for any AAD of up to
/// one block.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn last_aad_block(schedule: &Schedule, aad: &[u8]) -> __m128i {
    if aad.len() <= 16 { vector::load_short(aad) } else { last_of_other_aad(schedule, aad) }
}
