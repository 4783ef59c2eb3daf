//! AES-GCM with keys that are stored at half size.
//!
//! ```text
//!   H^8 .. H^1 and round keys (copied)        --+
//!                                               +--> full schedule on the stack --> normal kernels
//!   H^16 .. H^9, H^32 .. H^17 (if needed)     --+
//! ```
//!
//! At four products per instruction, recomputing the higher powers takes about as long as fetching
//! them from memory. Consecutive packets with the same key share the work, and four short packets
//! in lockstep use their half-size keys directly.

use std::mem::ManuallyDrop;

use arrayvec::ArrayVec;

use super::keys::Keys;
use super::lockstep::Four;
use super::vector::{Products, broadcast, load_blocks, store};
use super::{
    AND_A_BLOCK, AND_TWO_BLOCKS, ONE_VECTOR, PART_OF_FOUR, PART_OF_ONE, PART_OF_THREE, PART_OF_TWO,
};
use crate::simd::burst::{self, LOCKSTEP, Lockstep};
use crate::simd::job::{Expanded, Job, Keyed};
use crate::simd::same_sa_run::SameSaRun;
use crate::simd::schedule::{HALF_POWERS, HalfSchedule, POWERS, Schedule, Size};
use crate::simd::upcoming::Upcoming;
use crate::simd::width::{HalfKey, Key, Wide};

/// A full AES-GCM key schedule rebuilt from a half-size key, which stores only the lower powers of
/// the GHASH key. It has as many powers as the packets need, and is wiped when dropped.
pub(in crate::simd) struct RebuiltSchedule {
    /// The rebuilt AES-GCM key schedule. Its own `Drop` is bypassed, because it wipes one byte at a
    /// time.
    schedule: ManuallyDrop<Schedule>,
    /// The half-size AES-GCM key that the full schedule was built from, which outlives it. The
    /// pointer is only compared.
    of: *const HalfSchedule,
    /// The highest power of the GHASH key H computed so far.
    powers: usize,
}

/// Scratch space for the full key schedules of four packets, rebuilt from half-size keys. It is
/// initialized when a burst first needs it.
pub(in crate::simd) struct Scratch(ArrayVec<RebuiltSchedule, LOCKSTEP>);

impl Scratch {
    /// Creates empty scratch space for rebuilding AES-GCM key schedules. A burst without half-size
    /// keys pays only for writing one word.
    #[inline(always)]
    pub(in crate::simd) fn new() -> Self {
        Self(ArrayVec::new())
    }

    #[inline]
    fn first<const N: usize>(&mut self) -> &mut [RebuiltSchedule; N] {
        const { assert!(N <= LOCKSTEP) };
        while self.0.len() < N {
            self.0.push(RebuiltSchedule::new());
        }
        self.0.first_chunk_mut().unwrap_or_else(|| unreachable!())
    }
}

impl RebuiltSchedule {
    #[inline]
    pub(in crate::simd) const fn new() -> Self {
        Self { schedule: ManuallyDrop::new(Schedule::ZERO), of: std::ptr::null(), powers: 0 }
    }

    /// Rebuilds the full AES-GCM key schedule of the half-size `key` as far as a packet of
    /// `data_len` bytes needs, and returns it.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(in crate::simd) fn key(&mut self, key: HalfKey<'_>, data_len: usize) -> Key<'_, Wide> {
        if !std::ptr::eq(self.of, key.half) {
            self.schedule.take_half(key.half, key.size);
            (self.of, self.powers) = (key.half, HALF_POWERS);
        }
        // The AAD and the lengths are hashed, too.
        let needed = data_len.div_ceil(16) + 2;
        if self.powers < needed && self.powers == HALF_POWERS {
            self.double::<HALF_POWERS>();
        }
        if self.powers < needed && self.powers < POWERS {
            self.double::<{ POWERS / 2 }>();
        }
        // SAFETY: this function enables the required target features.
        unsafe { Key::new(key.size, &self.schedule) }
    }

    /// Doubles the number of GHASH key powers from `N` by multiplying each power by H^`N`.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn double<const N: usize>(&mut self) {
        let highest = broadcast(self.schedule.power(N));
        let (higher, lower) = self.schedule.powers_to_double(N);
        for (higher, lower) in higher.as_flattened_mut().as_chunks_mut().0.iter_mut().zip(lower) {
            store(higher, Products::of(load_blocks(lower), highest).reduced());
        }
        self.powers = 2 * N;
    }
}

impl Drop for RebuiltSchedule {
    #[inline(never)]
    fn drop(&mut self) {
        self.schedule = ManuallyDrop::new(Schedule::ZERO);
        std::hint::black_box(&self.schedule);
    }
}

/// Encrypts or decrypts one packet of any length that GCM allows, after rebuilding the full key
/// schedule from `half`, which stores only the lower powers of the GHASH key.
#[inline(never)]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(in crate::simd) fn run_one<J: Job>(
    room: &mut Scratch,
    half: HalfKey<'_>,
    job: &mut J,
    upcoming: Upcoming,
) {
    let [room] = room.first();
    let key = room.key(half, job.data_len());
    super::run_with_key(&key, job, upcoming);
}

/// Encrypts or decrypts the leading AES-GCM jobs (packets) in groups of four while they have the
/// key, lengths and SPI in `same_sa`, with the half-size key `half`. Returns the number of jobs
/// processed.
#[inline(never)]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(in crate::simd) fn run_same_sa<J: Job>(
    room: &mut Scratch,
    half: HalfKey<'_>,
    same_sa: &SameSaRun<'_, J::Key>,
    layout: u8,
    jobs: &mut [J],
) -> usize {
    use super::run_same_sa;
    let data_len = jobs.first().map_or(0, Job::data_len);
    let [room] = room.first();
    let key = room.key(half, data_len);
    for_layout!(layout, run_same_sa::<J>(same_sa, &key, jobs))
}

/// Encrypts or decrypts four packets of one length range and AES key size. Each key must be for the
/// 512-bit kernels, and may be half-size or full-size.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(in crate::simd) fn run_four<'k, J: Keyed<'k>>(
    room: &mut Scratch,
    size: Size,
    layout: u8,
    jobs: [&mut J; LOCKSTEP],
) {
    match layout {
        ONE_VECTOR => run_short::<J, 1, false>(size, jobs),
        AND_A_BLOCK => run_short::<J, 2, false>(size, jobs),
        AND_TWO_BLOCKS => run_short::<J, 3, false>(size, jobs),
        PART_OF_ONE => run_short::<J, 1, true>(size, jobs),
        _ => run_with_rebuilt_keys(room, size, layout, jobs),
    }
}

/// Encrypts or decrypts four packets with AES-GCM. They are so short that they need only the lower
/// powers of the GHASH key, which their half-size key schedules store.
#[inline(never)]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn run_short<'k, J: Keyed<'k>, const SHARED: usize, const PART: bool>(
    size: Size,
    jobs: [&mut J; LOCKSTEP],
) {
    const { assert!(4 + SHARED < HALF_POWERS) };
    let half = |job: &J| match job.key_ref().half() {
        Some(key) => Some(key.half),
        None => job.key_ref().vectors::<Wide>().map(|key| key.schedule.half()),
    };
    let [a, b, c, d] = &jobs;
    let (Some(a), Some(b), Some(c), Some(d)) = (half(a), half(b), half(c), half(d)) else {
        return jobs.into_iter().for_each(Job::run_portable);
    };
    Four::<1, SHARED, PART>::run(&Keys::each([a, b, c, d], size), jobs);
}

#[inline(never)]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn run_with_rebuilt_keys<'k, J: Keyed<'k>>(
    room: &mut Scratch,
    size: Size,
    layout: u8,
    jobs: [&mut J; LOCKSTEP],
) {
    let mut found = [None; LOCKSTEP];
    for ((found, room), job) in found.iter_mut().zip(room.first::<LOCKSTEP>()).zip(&jobs) {
        let key = match job.key_ref().half() {
            Some(half) => Some(room.key(half, job.data_len())),
            None => job.key_ref().vectors(),
        };
        *found = key.map(|key| key.schedule);
    }
    let [Some(a), Some(b), Some(c), Some(d)] = found else {
        return jobs.into_iter().for_each(Job::run_portable);
    };
    // SAFETY: this function enables the required target features.
    unsafe { Wide::run_four(burst::Keys { schedules: [a, b, c, d], size }, layout, jobs) }
}
