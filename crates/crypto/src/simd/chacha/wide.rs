//! ChaCha20-Poly1305 (RFC 8439) on sixteen packets [in parallel](crate::simd::multi_buffer).

use std::arch::x86_64::*;

use super::blocks::{BLOCK_LEN, CONSTANTS};
use super::wide_poly1305::tags;
use super::{BATCH_MAX, place, write_or_verify_tag};
use crate::simd::encrypt_then_mac::unrolled;
use crate::simd::job::{Expanded, Job};
use crate::simd::multi_buffer::{keep_lanes_busy, put_row, row, transpose_sixteen};
use crate::simd::wide::vector::{load, load_nonce, load_part, store};

/// The number of packets that the AVX-512 ChaCha20 kernel processes in parallel.
pub(super) const LANES: usize = 16;
/// The minimum average number of busy SIMD lanes for AVX-512 ChaCha20. Below it the AVX2 kernels
/// are faster, because they fill their lanes with blocks of any packet.
const BUSY_LANES_MIN: usize = 5;

/// The sixteen ChaCha20 state words. Each vector holds one word of all packets.
type States = [__m512i; 16];

/// Returns whether the CPU supports AVX-512 IFMA, which the 512-bit ChaCha20-Poly1305 kernels need
/// in addition to the instructions for 512-bit AES-GCM.
pub(super) fn is_available() -> bool {
    std::arch::is_x86_feature_detected!("avx512ifma")
}

/// Runs AVX-512 ChaCha20-Poly1305 on the jobs that can keep enough SIMD lanes busy. `order` must be
/// sorted shortest first. Moves the remaining jobs to the end of `order` and returns them.
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
pub(super) fn run<'o, J: Job>(jobs: &mut [J], order: &'o mut [u64]) -> &'o mut [u64] {
    let (mut end, mut left_from) = (order.len(), order.len());
    while end > 0 {
        let group = &order[end.saturating_sub(LANES)..end];
        // One more block for the one-time key.
        let steps = group.iter().map(|job| jobs[place(*job)].data_len().div_ceil(BLOCK_LEN) + 1);
        if keep_lanes_busy(steps, BUSY_LANES_MIN) {
            run_group(jobs, group);
            end -= group.len();
        } else {
            (end, left_from) = (end - 1, left_from - 1);
            order[left_from] = order[end];
        }
    }
    &mut order[left_from..]
}

#[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
fn run_group<J: Job>(jobs: &mut [J], group: &[u64]) {
    let states = states_of(jobs, group);
    let [a, b, c, d, e, f, g, h, ..] = block(&states, 0);
    if J::SEALS {
        add_streams(&states, jobs, group);
    }
    let (mut aad, mut data) = ([&[][..]; LANES], [&[][..]; LANES]);
    for ((aad, data), job) in aad.iter_mut().zip(&mut data).zip(group) {
        let job = &jobs[place(*job)];
        (*aad, *data) = (job.aad(), job.data());
    }
    let tags = tags(&[a, b, c, d, e, f, g, h], &aad, &data);
    let mut authentic = [NO_JOB; LANES];
    for ((job, tag), authentic) in group.iter().zip(tags).zip(&mut authentic) {
        if write_or_verify_tag(&mut jobs[place(*job)], tag) {
            *authentic = *job;
        }
    }
    if !J::SEALS {
        add_streams(&states, jobs, &authentic);
    }
}

/// The job index that marks a SIMD lane without a packet.
const NO_JOB: u64 = u64::MAX;

/// Returns each packet's initial ChaCha20 state (RFC 8439, section 2.3), without the counter.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
fn states_of<J: Job>(jobs: &[J], group: &[u64]) -> States {
    let mut rows = [_mm512_setzero_si512(); LANES];
    for (row, job) in rows.iter_mut().zip(group) {
        let job = &jobs[place(*job)];
        let Some(key) = job.key().chacha() else { continue };
        *row = _mm512_inserti32x4::<2>(load_part(&key.octets), load_nonce(job.nonce()));
    }
    let columns = transpose_sixteen(&rows);
    let mut states = [_mm512_setzero_si512(); 16];
    for (word, constant) in states.iter_mut().zip(CONSTANTS) {
        *word = _mm512_set1_epi32(constant.cast_signed());
    }
    states[4..12].copy_from_slice(&columns[..8]);
    states[13..].copy_from_slice(&columns[8..11]);
    states
}

/// Computes ChaCha20 key stream block `counter` of each packet, one word per vector.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
fn block(states: &States, counter: u32) -> States {
    let counter = _mm512_set1_epi32(counter.cast_signed());
    let mut x = *states;
    x[12] = counter;
    macro_rules! add_and_turn {
        ([$($a:literal $b:literal $d:literal),*], $by:literal) => {
            $(
                x[$a] = _mm512_add_epi32(x[$a], x[$b]);
                x[$d] = _mm512_rol_epi32::<$by>(_mm512_xor_si512(x[$d], x[$a]));
            )*
        };
    }
    for _ in 0..10 {
        add_and_turn!([0 4 12, 1 5 13, 2 6 14, 3 7 15], 16);
        add_and_turn!([8 12 4, 9 13 5, 10 14 6, 11 15 7], 12);
        add_and_turn!([0 4 12, 1 5 13, 2 6 14, 3 7 15], 8);
        add_and_turn!([8 12 4, 9 13 5, 10 14 6, 11 15 7], 7);
        add_and_turn!([0 5 15, 1 6 12, 2 7 13, 3 4 14], 16);
        add_and_turn!([10 15 5, 11 12 6, 8 13 7, 9 14 4], 12);
        add_and_turn!([0 5 15, 1 6 12, 2 7 13, 3 4 14], 8);
        add_and_turn!([10 15 5, 11 12 6, 8 13 7, 9 14 4], 7);
    }
    for (at, (x, start)) in x.iter_mut().zip(states).enumerate() {
        *x = _mm512_add_epi32(*x, if at == 12 { counter } else { *start });
    }
    x
}

/// XORs each SIMD lane's ChaCha20 key stream into the data of its packet.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
fn add_streams<J: Job>(states: &States, jobs: &mut [J], group: &[u64]) {
    let mut lane_of = [u8::MAX; BATCH_MAX];
    for (lane, job) in (0..).zip(group).filter(|(_, job)| **job != NO_JOB) {
        lane_of[place(*job)] = lane;
    }
    let mut data: [&mut [u8]; LANES] = Default::default();
    for (job, lane) in jobs.iter_mut().zip(lane_of) {
        if let Some(data) = data.get_mut(usize::from(lane)) {
            *data = job.data_mut();
        }
    }
    let longest = data.iter().map(|data| data.len()).max().unwrap_or(0);
    let common = data.iter().map(|data| data.len()).min().unwrap_or(0) / BLOCK_LEN;
    for (counter, number) in (1..).zip(0..longest.div_ceil(BLOCK_LEN)) {
        let stream = transpose_sixteen(&block(states, counter));
        if number < common {
            unrolled!(LANE in 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 => {
                let whole = &mut data[LANE].as_chunks_mut().0[number];
                _mm_prefetch::<_MM_HINT_T0>(whole.as_ptr().wrapping_add(2 * BLOCK_LEN).cast());
                store(whole, _mm512_xor_si512(load(whole), stream[LANE]));
            });
        } else {
            let from = BLOCK_LEN * number;
            for (data, stream) in data.iter_mut().zip(stream) {
                put_row(data, from, _mm512_xor_si512(row(data, from), stream));
            }
        }
    }
}
