//! ChaCha20-Poly1305 (RFC 8439) over bursts: eight blocks of the key stream side by side, whatever packets they belong
//! to, and tags of two packets in turns. With AVX-512 packets of about one length go sixteen at a time instead: `wide`.
//!
//! ```text
//!   jobs ─ one-time keys, a block of each packet ─┬─ to seal: key stream, then tags
//!                                                 └─ to open: tags, then key stream of what is authentic
//! ```

mod blocks;
mod poly1305;
mod wide;
mod wide_poly1305;

use std::arch::x86_64::*;

use zeroize::{Zeroize, ZeroizeOnDrop};

use super::job::{Expanded, Job};
use super::width::{Wide, Width};
use crate::Level;
use crate::algorithm::{NONCE_LEN, TAG_LEN};
use blocks::{BLOCK_LEN, Halves, LANES, States, key_stream};
use poly1305::tags;

/// Packets that are worked on together at most.
const PART: usize = 64;
/// Packets whose tags are worked out in turns.
const TAGS: usize = 2;

/// A key for these kernels, wiped when dropped; and the proof that this processor has their instructions.
#[derive(Zeroize, ZeroizeOnDrop)]
pub(crate) struct ChaChaKey {
    octets: [u8; 32],
    /// Whether it has those for vectors of 512 bits, too.
    is_wide: bool,
}

impl ChaChaKey {
    /// Takes a key of 32 octets; `None` for others, and without the instructions.
    pub(crate) fn new(level: Level, key: &[u8]) -> Option<Box<Self>> {
        if key.len() != 32 || !std::arch::is_x86_feature_detected!("avx2") {
            return None;
        }
        let is_wide = level == Level::Vaes512 && Wide::is_available() && wide::is_available();
        // In its place from the beginning: a move would leave a copy behind.
        let mut own = Box::new(Self { octets: [0; 32], is_wide });
        own.octets.copy_from_slice(key);
        Some(own)
    }

    /// Encrypts or, unless `seals`, decrypts in place; returns the tag that belongs to the packet.
    pub(crate) fn run(
        &self,
        seals: bool,
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        data: &mut [u8],
    ) -> [u8; TAG_LEN] {
        // SAFETY: this key was made, so the instructions are there.
        unsafe { one(self, seals, nonce, aad, data) }
    }
}

/// A packet by itself: eight blocks of its own at a time, the first of which is for its one-time key.
#[target_feature(enable = "avx2")]
fn one(
    key: &ChaChaKey,
    seals: bool,
    nonce: &[u8; NONCE_LEN],
    aad: &[u8],
    data: &mut [u8],
) -> [u8; TAG_LEN] {
    let mut states = States::new();
    for lane in 0..LANES {
        states.set_key(lane, &key.octets);
        states.set_nonce(lane, nonce);
        states.set_counter(lane, lane as u32);
    }
    let mut stream = key_stream(&states);
    let one_time = stored(stream[0][0]);
    let [mut tag] = if seals { [[0; TAG_LEN]] } else { tags([&one_time], [aad], [data]) };
    let (head, rest) = data.split_at_mut(data.len().min((LANES - 1) * BLOCK_LEN));
    for (lane, block) in (1..).zip(head.chunks_mut(BLOCK_LEN)) {
        add(block, &stream, lane);
    }
    for (eight, blocks) in (1..).zip(rest.chunks_mut(LANES * BLOCK_LEN)) {
        for lane in 0..LANES {
            states.set_counter(lane, (LANES * eight + lane) as u32);
        }
        stream = key_stream(&states);
        for (lane, block) in blocks.chunks_mut(BLOCK_LEN).enumerate() {
            add(block, &stream, lane);
        }
    }
    if seals {
        [tag] = tags([&one_time], [aad], [data]);
    }
    tag
}

#[inline]
#[target_feature(enable = "avx2")]
fn stored(half: __m256i) -> [u8; 32] {
    let mut octets = [0; 32];
    store(&mut octets, half);
    octets
}

#[inline]
#[target_feature(enable = "avx2")]
fn store(into: &mut [u8; 32], half: __m256i) {
    // SAFETY: the reference covers the 32 octets written, and the store takes any alignment.
    unsafe { _mm256_storeu_si256(into.as_mut_ptr().cast(), half) }
}

/// Adds the key stream's block of a lane to up to so many octets.
#[inline]
#[target_feature(enable = "avx2")]
fn add(octets: &mut [u8], stream: &[Halves; 2], lane: usize) {
    let mut padded = [0; BLOCK_LEN];
    let len = octets.len();
    if let Some(block) = octets.first_chunk_mut() {
        return add_block(block, stream, lane);
    }
    let (used, _) = padded.split_at_mut(len);
    used.copy_from_slice(octets);
    add_block(&mut padded, stream, lane);
    octets.copy_from_slice(&padded[..len]);
}

#[inline]
#[target_feature(enable = "avx2")]
fn add_block(block: &mut [u8; BLOCK_LEN], stream: &[Halves; 2], lane: usize) {
    for (octets, halves) in block.as_chunks_mut::<32>().0.iter_mut().zip(stream) {
        // SAFETY: the reference covers the 32 octets read, and the load takes any alignment.
        let data = unsafe { _mm256_loadu_si256(octets.as_ptr().cast()) };
        store(octets, _mm256_xor_si256(data, halves[lane % LANES]));
    }
}

/// Runs every job in place; those without a key for these kernels by themselves.
pub(super) fn run<J: Job>(jobs: &mut [J]) {
    for part in jobs.chunks_mut(PART) {
        let (mut order, mut count) = ([0_u64; PART], 0);
        let mut is_wide = false;
        for (at, job) in part.iter_mut().enumerate() {
            if let Some(key) = job.key().chacha() {
                is_wide |= key.is_wide;
                // Packets of about the same length follow one another.
                order[count] = (job.data_len() as u64) << 8 | at as u64;
                count += 1;
            } else {
                job.run_alone();
            }
        }
        let mut order = &mut order[..count];
        order.sort_unstable();
        if is_wide {
            // SAFETY: there is a key for these kernels, so the instructions are there.
            order = unsafe { wide::run(part, order) };
        }
        match order {
            [] => {}
            [one] => part.iter_mut().skip(*one as usize % PART).take(1).for_each(Job::run_alone),
            // SAFETY: as above.
            _ => unsafe { run_part(part, order) },
        }
    }
}

#[target_feature(enable = "avx2")]
fn run_part<J: Job>(jobs: &mut [J], order: &mut [u64]) {
    let mut lanes = Lanes { states: States::new(), keys: [std::ptr::null(); LANES] };
    let mut one_time = [[0; 32]; PART];
    for (eight, keys) in order.chunks(LANES).zip(one_time.chunks_mut(LANES)) {
        for (lane, job) in eight.iter().enumerate() {
            lanes.take(lane, &jobs[place(*job)]);
            lanes.states.set_counter(lane, 0);
        }
        let [halves, _] = key_stream(&lanes.states);
        for (key, half) in keys.iter_mut().zip(halves) {
            store(key, half);
        }
    }
    if J::SEALS {
        lanes.add_streams(jobs, order);
        authenticate(jobs, order, &one_time);
    } else {
        let kept = authenticate(jobs, order, &one_time);
        lanes.add_streams(jobs, &order[..kept]);
    }
}

/// Which job one of the order is.
#[inline(always)]
fn place(ordered: u64) -> usize {
    ordered as usize % PART
}

/// Writes or compares all tags. Moves those that are right to the front of the order, and says how many they are.
#[inline(always)]
fn authenticate<J: Job>(jobs: &mut [J], order: &mut [u64], keys: &[[u8; 32]; PART]) -> usize {
    let mut kept = 0;
    let mut from = 0;
    while from < order.len() {
        let both = [from, (from + 1).min(order.len() - 1)];
        let [a, b] = both.map(|at| &jobs[place(order[at])]);
        let [key, other] = both.map(|at| &keys[at]);
        let tags: [_; TAGS] = tags([key, other], [a.aad(), b.aad()], [a.data(), b.data()]);
        for (at, tag) in (from..order.len()).zip(tags) {
            if settle(&mut jobs[place(order[at])], tag) && !J::SEALS {
                order[kept] = order[at];
                kept += 1;
            }
        }
        from += TAGS;
    }
    kept
}

/// Writes the tag that belongs to a packet, or compares it with the one that came. Gives whether the packet has it now.
#[inline(always)]
fn settle<J: Job>(job: &mut J, tag: [u8; TAG_LEN]) -> bool {
    if let Some(place) = job.tag_mut() {
        *place = tag;
        return true;
    }
    let differing = u128::from_ne_bytes(tag) ^ u128::from_ne_bytes(*job.tag());
    let ok = std::hint::black_box(differing) == 0;
    job.opened(ok);
    ok
}

/// What each lane has for the next block.
struct Lanes {
    states: States,
    /// Whose key each has.
    keys: [*const ChaChaKey; LANES],
}

impl Lanes {
    /// Has a lane work for a job.
    #[inline(always)]
    fn take<J: Job>(&mut self, lane: usize, job: &J) {
        let Some(key) = job.key().chacha() else { return };
        if self.keys[lane] != key {
            self.keys[lane] = key;
            self.states.set_key(lane, &key.octets);
        }
        self.states.set_nonce(lane, job.nonce());
    }

    /// Adds the key stream to the data of all these jobs.
    #[target_feature(enable = "avx2")]
    fn add_streams<J: Job>(&mut self, jobs: &mut [J], order: &[u64]) {
        // What each lane works on: the job, and its octets from there on.
        let mut blocks = [(usize::MAX, 0); LANES];
        let mut lane = 0;
        for job in order.iter().map(|job| place(*job)) {
            for from in (0..jobs[job].data_len()).step_by(BLOCK_LEN) {
                if blocks[lane].0 != job {
                    self.take(lane, &jobs[job]);
                }
                blocks[lane] = (job, from);
                self.states.set_counter(lane, (from / BLOCK_LEN + 1) as u32);
                lane += 1;
                if lane == LANES {
                    self.add_stream(jobs, &blocks);
                    lane = 0;
                }
            }
        }
        if lane > 0 {
            self.add_stream(jobs, &blocks[..lane]);
        }
    }

    #[target_feature(enable = "avx2")]
    fn add_stream<J: Job>(&self, jobs: &mut [J], blocks: &[(usize, usize)]) {
        let stream = key_stream(&self.states);
        for (lane, &(job, from)) in blocks.iter().enumerate() {
            let octets = jobs[job].data_mut().get_mut(from..).unwrap_or_default();
            let len = octets.len().min(BLOCK_LEN);
            add(&mut octets[..len], &stream, lane);
        }
    }
}
