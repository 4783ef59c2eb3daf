//! HMAC (RFC 2104) of many packets in parallel, one per lane of the hash kernel. A lane takes the
//! next packet as soon as it finishes one.
//!
//! ```text
//!   stages   body: blocks hashed in place | end: remainder, `behind` bytes, padding | outer hash
//! ```

use zeroize::Zeroize;

use super::{Packets, Vectors};

/// The size in hash blocks of a SIMD lane's buffer for the end of the message. A short message is
/// copied there entirely.
const END: usize = 4;

/// A word of the state of SHA-1 or SHA-2.
pub(super) trait Word: Copy + Default + Zeroize {
    /// Converts a hash state word from the key schedule, which stores all words in 64 bits.
    fn of_key(word: u64) -> Self;
    fn to_key(self) -> u64;
    fn write(self, into: &mut [u8]);
}

impl Word for u32 {
    #[inline(always)]
    fn of_key(word: u64) -> Self {
        word as Self
    }

    #[inline(always)]
    fn to_key(self) -> u64 {
        u64::from(self)
    }

    #[inline(always)]
    fn write(self, into: &mut [u8]) {
        if let Some(into) = into.first_chunk_mut() {
            *into = self.to_be_bytes();
        }
    }
}

impl Word for u64 {
    #[inline(always)]
    fn of_key(word: u64) -> Self {
        word
    }

    #[inline(always)]
    fn to_key(self) -> u64 {
        self
    }

    #[inline(always)]
    fn write(self, into: &mut [u8]) {
        if let Some(into) = into.first_chunk_mut() {
            *into = self.to_be_bytes();
        }
    }
}

/// A hash kernel that processes `LANES` messages in parallel, in blocks of `BLOCK` bytes.
pub(super) trait Hash<const LANES: usize, const BLOCK: usize> {
    type Word: Word;
    /// The hash function's initial state (FIPS 180-4, section 5.3).
    const INITIAL: [Self::Word; 8];
    /// The length of the hash function's output in bytes.
    const OUTPUT_LEN: usize;

    /// Hashes `count` blocks of each SIMD lane's message into that lane's state. Every message must
    /// have at least that many.
    ///
    /// # Safety
    /// The CPU must support the instructions that the kernel uses.
    unsafe fn compress(
        states: &mut [[Self::Word; 8]; LANES],
        blocks: [&[[u8; BLOCK]]; LANES],
        count: usize,
    );

    /// Hashes `count` blocks of a single message into `state`.
    ///
    /// # Safety
    /// The CPU must support the instructions that the kernel uses.
    unsafe fn compress_one(state: &mut [Self::Word; 8], blocks: &[[u8; BLOCK]], count: usize) {
        let mut states = [*state; LANES];
        // SAFETY: the caller guarantees that the CPU supports the required instructions.
        unsafe { Self::compress(&mut states, [blocks; LANES], count) };
        if let Some(first) = states.first() {
            *state = *first;
        }
    }
}

/// The part of the HMAC that a SIMD lane is computing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Body,
    End,
    Outer,
}

/// The count of remaining hash blocks that marks a SIMD lane as idle.
const IDLE: usize = usize::MAX;

/// The progress of the HMAC of the packet in one SIMD lane.
struct Lane<const BLOCK: usize> {
    job: usize,
    stage: Stage,
    /// The number of bytes that this SIMD lane has hashed so far directly from its packet, without
    /// copying them.
    taken: usize,
    /// The number of blocks left to hash in the current stage of the HMAC.
    left: usize,
    end: [[u8; BLOCK]; END],
    /// The number of blocks hashed so far from the buffer that holds the padded end of the message.
    end_taken: usize,
}

impl<const BLOCK: usize> Lane<BLOCK> {
    /// The size in bytes of the length field in the SHA padding.
    const LENGTH_LEN: usize = BLOCK / 8;
    const IDLE: Self = Self {
        job: 0,
        stage: Stage::Outer,
        taken: 0,
        left: IDLE,
        end: [[0; BLOCK]; END],
        end_taken: 0,
    };

    /// Returns the next blocks to hash, at least as many as are left in the current stage of the
    /// HMAC.
    #[inline(always)]
    fn blocks<'a, K: Vectors>(&'a self, packets: &'a Packets<'_, '_, K>) -> &'a [[u8; BLOCK]] {
        if self.stage == Stage::Body {
            let bytes = packets.packet_bytes(self.job);
            bytes.get(self.taken..).unwrap_or_default().as_chunks().0
        } else {
            self.end.get(self.end_taken..).unwrap_or_default()
        }
    }

    /// Starts hashing `message`, the authenticated part of a packet.
    #[inline(always)]
    fn begin(&mut self, job: usize, message: &[u8], behind: Option<[u8; 4]>) {
        (self.job, self.taken) = (job, 0);
        if message.len() + 4 + 1 + Self::LENGTH_LEN <= END * BLOCK {
            return self.assemble_final_blocks(message, behind);
        }
        (self.stage, self.left) = (Stage::Body, message.len() / BLOCK);
    }

    /// Assembles the last blocks to hash in `end`: the rest of the message, the authenticated bytes
    /// that are not in the packet, and the padding.
    #[inline(always)]
    fn assemble_final_blocks(&mut self, message: &[u8], behind: Option<[u8; 4]>) {
        let end = self.end.as_flattened_mut();
        let rest = message.get(self.taken..).unwrap_or_default();
        let mut at = rest.len();
        end.get_mut(..at).unwrap_or_default().copy_from_slice(rest);
        let mut bits = 8 * (BLOCK + message.len()) as u64;
        if let Some(behind) = behind
            && let Some(place) = end.get_mut(at..).and_then(<[u8]>::first_chunk_mut)
        {
            *place = behind;
            at += 4;
            bits += 32;
        }
        self.left = close::<BLOCK>(end, at, bits);
        (self.stage, self.end_taken) = (Stage::End, 0);
    }
}

/// Appends the SHA padding after the first `at` bytes of `end`, the buffer for the end of a
/// message. Returns the resulting number of blocks.
#[inline(always)]
fn close<const BLOCK: usize>(end: &mut [u8], at: usize, bits: u64) -> usize {
    let blocks = (at + 1 + BLOCK / 8).div_ceil(BLOCK);
    if let Some([first, padding @ ..]) = end.get_mut(at..blocks * BLOCK) {
        *first = 0x80;
        padding.fill(0);
        if let Some(place) = padding.last_chunk_mut() {
            *place = bits.to_be_bytes();
        }
    }
    blocks
}

/// Returns the hash state after one block that consists of the key XOR-ed with `pad` (RFC 2104).
pub(super) fn keyed<H: Hash<LANES, BLOCK>, const LANES: usize, const BLOCK: usize>(
    key: &[u8],
    pad: u8,
) -> [u64; 8] {
    let mut block = [[pad; BLOCK]];
    for (byte, key) in block.as_flattened_mut().iter_mut().zip(key) {
        *byte ^= key;
    }
    let mut states = [H::INITIAL; LANES];
    // SAFETY: keys are only created on a CPU that supports the instructions of their kernels.
    unsafe { H::compress(&mut states, [&block; LANES], 1) };
    let state = states.first().map_or([0; 8], |state| state.map(Word::to_key));
    block.as_flattened_mut().zeroize();
    states.as_flattened_mut().iter_mut().for_each(Zeroize::zeroize);
    state
}

/// Computes the HMAC of each packet, and either writes it as the ICV or verifies the received ICV
/// and stores the result in the packet's `ok`.
pub(super) fn run<H, K: Vectors, const SEALS: bool, const LANES: usize, const BLOCK: usize>(
    packets: &mut Packets<'_, '_, K>,
) where
    H: Hash<LANES, BLOCK>,
{
    let mut states = [[H::Word::default(); 8]; LANES];
    let mut lanes = [const { Lane::<BLOCK>::IDLE }; LANES];
    let mut next = 0;
    for (lane, state) in lanes.iter_mut().zip(&mut states) {
        take_next::<H, K, LANES, BLOCK>(lane, state, packets, &mut next);
    }
    loop {
        let count = lanes.iter().map(|lane| lane.left).min().unwrap_or(IDLE);
        let mut busy = lanes.iter().zip(&mut states).filter(|(lane, _)| lane.left != IDLE);
        let Some((one, state)) = busy.next() else { return };
        if busy.next().is_none() {
            // SAFETY: the key can only be created on a CPU that supports the required instructions.
            unsafe { H::compress_one(state, one.blocks(packets), count) };
        } else {
            // An idle lane duplicates a busy lane, and its result is ignored.
            let mut blocks = [one.blocks(packets); LANES];
            for (blocks, lane) in blocks.iter_mut().zip(&lanes) {
                if lane.left != IDLE {
                    *blocks = lane.blocks(packets);
                }
            }
            // SAFETY: as above.
            unsafe { H::compress(&mut states, blocks, count) };
        }
        for (lane, state) in lanes.iter_mut().zip(&mut states).filter(|(lane, _)| lane.left != IDLE)
        {
            lane.left -= count;
            if lane.stage == Stage::Body {
                lane.taken += count * BLOCK;
            } else {
                lane.end_taken += count;
            }
            if lane.left == 0 {
                next_stage::<H, K, SEALS, LANES, BLOCK>(lane, state, packets, &mut next);
            }
        }
    }
}

#[inline(always)]
fn next_stage<H: Hash<LANES, BLOCK>, K, const SEALS: bool, const LANES: usize, const BLOCK: usize>(
    lane: &mut Lane<BLOCK>,
    state: &mut [H::Word; 8],
    packets: &mut Packets<'_, '_, K>,
    next: &mut usize,
) where
    K: Vectors,
{
    match lane.stage {
        Stage::Body => {
            let (message, behind) = packets.message(lane.job);
            lane.assemble_final_blocks(message, behind);
        }
        Stage::End => {
            let end = lane.end.as_flattened_mut();
            for (into, word) in end.chunks_exact_mut(size_of::<H::Word>()).zip(&*state) {
                word.write(into);
            }
            lane.left = close::<BLOCK>(end, H::OUTPUT_LEN, 8 * (BLOCK + H::OUTPUT_LEN) as u64);
            (lane.stage, lane.end_taken) = (Stage::Outer, 0);
            *state = packets.keys(lane.job).map_or(*state, |keys| keys.outer.map(Word::of_key));
        }
        Stage::Outer => {
            let mut output = [0; 64];
            for (into, word) in output.chunks_exact_mut(size_of::<H::Word>()).zip(&*state) {
                word.write(into);
            }
            packets.finish::<SEALS>(lane.job, &output);
            take_next::<H, K, LANES, BLOCK>(lane, state, packets, next);
        }
    }
}

/// Assigns the next packet to a SIMD lane for hashing, or marks the lane as idle.
#[inline(always)]
fn take_next<H: Hash<LANES, BLOCK>, K: Vectors, const LANES: usize, const BLOCK: usize>(
    lane: &mut Lane<BLOCK>,
    state: &mut [H::Word; 8],
    packets: &Packets<'_, '_, K>,
    next: &mut usize,
) {
    lane.left = IDLE;
    if let Some(job) = packets.at(*next)
        && let Some(keys) = packets.keys(job)
    {
        *next += 1;
        *state = keys.inner.map(Word::of_key);
        let (message, behind) = packets.message(job);
        lane.begin(job, message, behind);
    }
}

/// Returns the inner and outer HMAC states for a key (RFC 2104).
pub(super) fn states<H: Hash<LANES, BLOCK>, const LANES: usize, const BLOCK: usize>(
    key: &[u8],
) -> [[u64; 8]; 2] {
    [keyed::<H, LANES, BLOCK>(key, 0x36), keyed::<H, LANES, BLOCK>(key, 0x5C)]
}
