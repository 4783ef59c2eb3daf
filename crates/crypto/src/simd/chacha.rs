//! ChaCha20-Poly1305 (RFC 8439) for bursts. Eight key stream blocks of any packets are computed in
//! parallel, and the tags of two packets are interleaved. With AVX-512, the `wide` module instead
//! processes sixteen packets of similar length at a time.
//!
//! ```text
//!   jobs ─ one-time keys (one block per packet) ─┬─ seal: encrypt, then compute tags
//!                                                └─ open: verify tags, then decrypt if authentic
//! ```

mod blocks;
mod poly1305;
mod wide;
mod wide_poly1305;

use std::arch::x86_64::*;
use std::sync::Arc;

use zeroize::{Zeroize, ZeroizeOnDrop};

use super::job::{Expanded, Job};
use super::width::{Wide, Width};
use crate::Level;
use crate::algorithm::{NONCE_LEN, TAG_LEN};
use crate::verdict::declassify;
use blocks::{BLOCK_LEN, Halves, LANES, States, key_stream};
use poly1305::tags;

/// The maximum number of packets that the ChaCha20-Poly1305 kernels process as one batch.
const BATCH_MAX: usize = 64;
/// The number of packets whose Poly1305 tag computations are interleaved.
const TAGS: usize = 2;

/// A key for the ChaCha20-Poly1305 kernels, wiped when dropped. It can only be created on a CPU
/// that supports their instructions.
#[derive(Zeroize, ZeroizeOnDrop)]
pub(crate) struct ChaChaKey {
    octets: [u8; 32],
    /// Whether the AVX-512 ChaCha20-Poly1305 kernels can be used as well.
    is_wide: bool,
}

impl ChaChaKey {
    /// Creates a ChaCha20-Poly1305 key for the SIMD kernels. Returns `None` unless `key` has 32
    /// bytes and the CPU supports AVX2.
    pub(crate) fn new(level: Level, key: &[u8]) -> Option<Arc<Self>> {
        if key.len() != 32 || !std::arch::is_x86_feature_detected!("avx2") {
            return None;
        }
        let is_wide = level == Level::Vaes512 && Wide::is_available() && wide::is_available();
        // The key is written directly to the heap, because a move would leave an unwiped copy.
        let mut own = Arc::new(Self { octets: [0; 32], is_wide });
        Arc::get_mut(&mut own)?.octets.copy_from_slice(key);
        Some(own)
    }

    /// Encrypts `data` in place with ChaCha20-Poly1305 if `seals` is set, and otherwise decrypts.
    /// Returns the computed tag.
    pub(crate) fn run(
        &self,
        seals: bool,
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        data: &mut [u8],
    ) -> [u8; TAG_LEN] {
        // SAFETY: the key can only be created on a CPU that supports the required instructions.
        unsafe { one(self, seals, nonce, aad, data) }
    }
}

/// Runs ChaCha20-Poly1305 on a single packet, eight blocks at a time. The first block provides the
/// one-time Poly1305 key.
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
    let mut bytes = [0; 32];
    store(&mut bytes, half);
    bytes
}

#[inline]
#[target_feature(enable = "avx2")]
fn store(into: &mut [u8; 32], half: __m256i) {
    // SAFETY: the reference covers the 32 bytes written, and the store needs no alignment.
    unsafe { _mm256_storeu_si256(into.as_mut_ptr().cast(), half) }
}

/// XORs at most 64 bytes with the ChaCha20 key stream block of one SIMD lane.
#[inline]
#[target_feature(enable = "avx2")]
fn add(bytes: &mut [u8], stream: &[Halves; 2], lane: usize) {
    let mut padded = [0; BLOCK_LEN];
    let len = bytes.len();
    if let Some(block) = bytes.first_chunk_mut() {
        return add_block(block, stream, lane);
    }
    let (used, _) = padded.split_at_mut(len);
    used.copy_from_slice(bytes);
    add_block(&mut padded, stream, lane);
    bytes.copy_from_slice(&padded[..len]);
}

#[inline]
#[target_feature(enable = "avx2")]
fn add_block(block: &mut [u8; BLOCK_LEN], stream: &[Halves; 2], lane: usize) {
    for (bytes, halves) in block.as_chunks_mut::<32>().0.iter_mut().zip(stream) {
        // SAFETY: the reference covers the 32 bytes read, and the load needs no alignment.
        let data = unsafe { _mm256_loadu_si256(bytes.as_ptr().cast()) };
        store(bytes, _mm256_xor_si256(data, halves[lane % LANES]));
    }
}

/// Runs ChaCha20-Poly1305 on every packet of a burst in place. Packets whose keys were not expanded
/// for the SIMD kernels are processed one by one.
pub(super) fn run<J: Job>(jobs: &mut [J]) {
    for part in jobs.chunks_mut(BATCH_MAX) {
        let (mut order, mut count) = ([0_u64; BATCH_MAX], 0);
        let mut is_wide = false;
        for (at, job) in part.iter_mut().enumerate() {
            if let Some(key) = job.key().chacha() {
                is_wide |= key.is_wide;
                // Sorting by this value groups packets of similar length.
                order[count] = (job.data_len() as u64) << 8 | at as u64;
                count += 1;
            } else {
                job.run_portable();
            }
        }
        let mut order = &mut order[..count];
        order.sort_unstable();
        if is_wide {
            // SAFETY: the key can only be created on a CPU that supports the required instructions.
            order = unsafe { wide::run(part, order) };
        }
        match order {
            [] => {}
            [one] => {
                part.iter_mut().skip(*one as usize % BATCH_MAX).take(1).for_each(Job::run_portable)
            }
            // SAFETY: as above.
            _ => unsafe { run_batch(part, order) },
        }
    }
}

#[target_feature(enable = "avx2")]
fn run_batch<J: Job>(jobs: &mut [J], order: &mut [u64]) {
    let mut lanes = Lanes { states: States::new(), keys: [std::ptr::null(); LANES] };
    let mut one_time = [[0; 32]; BATCH_MAX];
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

/// Extracts a packet's index in its ChaCha20-Poly1305 batch from the key by which the batch is
/// sorted by length.
#[inline(always)]
fn place(ordered: u64) -> usize {
    ordered as usize % BATCH_MAX
}

/// Writes or verifies the Poly1305 tags of a batch of packets. When verifying, moves the authentic
/// jobs to the front of `order` and returns their number.
#[inline(always)]
fn authenticate<J: Job>(jobs: &mut [J], order: &mut [u64], keys: &[[u8; 32]; BATCH_MAX]) -> usize {
    let mut kept = 0;
    let mut from = 0;
    while from < order.len() {
        let both = [from, (from + 1).min(order.len() - 1)];
        let [a, b] = both.map(|at| &jobs[place(order[at])]);
        let [key, other] = both.map(|at| &keys[at]);
        let tags: [_; TAGS] = tags([key, other], [a.aad(), b.aad()], [a.data(), b.data()]);
        for (at, tag) in (from..order.len()).zip(tags) {
            if write_or_verify_tag(&mut jobs[place(order[at])], tag) && !J::SEALS {
                order[kept] = order[at];
                kept += 1;
            }
        }
        from += TAGS;
    }
    kept
}

/// Writes a packet's computed Poly1305 tag, or compares it with the received tag. Returns `false`
/// if verification fails.
#[inline(always)]
fn write_or_verify_tag<J: Job>(job: &mut J, tag: [u8; TAG_LEN]) -> bool {
    if let Some(place) = job.tag_mut() {
        *place = tag;
        return true;
    }
    let differing = u128::from_ne_bytes(tag) ^ u128::from_ne_bytes(*job.tag());
    let ok = declassify(std::hint::black_box(differing) == 0);
    job.opened(ok);
    ok
}

/// The ChaCha20 input of each SIMD lane for its next block.
struct Lanes {
    states: States,
    /// The ChaCha20 key currently loaded in each SIMD lane, to avoid reloading it.
    keys: [*const ChaChaKey; LANES],
}

impl Lanes {
    /// Loads a packet's ChaCha20 key and nonce into a SIMD lane.
    #[inline(always)]
    fn take<J: Job>(&mut self, lane: usize, job: &J) {
        let Some(key) = job.key().chacha() else { return };
        if self.keys[lane] != key {
            self.keys[lane] = key;
            self.states.set_key(lane, &key.octets);
        }
        self.states.set_nonce(lane, job.nonce());
    }

    /// XORs the ChaCha20 key stream into the data of each packet of `jobs` that `order` lists.
    #[target_feature(enable = "avx2")]
    fn add_streams<J: Job>(&mut self, jobs: &mut [J], order: &[u64]) {
        // The job index and data offset of each lane's block.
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
            let bytes = jobs[job].data_mut().get_mut(from..).unwrap_or_default();
            let len = bytes.len().min(BLOCK_LEN);
            add(&mut bytes[..len], &stream, lane);
        }
    }
}
