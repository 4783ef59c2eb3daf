//! AES-CBC with HMAC for bursts. Several packets are processed in parallel, even with different
//! keys and lengths.
//!
//! ```text
//!   jobs ─ batches that fit the L1 cache ─ grouped by algorithm, longest packet first
//!     seal   write IVs ─ encrypt ─ compute HMAC
//!     open   verify HMAC ─ drop forged packets ─ decrypt
//! ```
//!
//! | Hash | Messages in parallel | Instructions |
//! |---|---|---|
//! | SHA-1, SHA-256 | 4 | SHA-NI |
//! | SHA-1, SHA-256 | 8 | AVX2 or AVX-512VL |
//! | SHA-384, SHA-512 | 4 | AVX2 or AVX-512VL |
//! | All, given enough packets of similar length | 16 or 8 | AVX-512 |

mod decrypt;
mod encrypt;
mod hash;
mod rounds;
mod sha1;
mod sha256;
mod sha512;
mod sha_avx2;
mod wide_cbc;
mod wide_hash;

use std::arch::x86_64::*;
use std::mem;

use zeroize::{Zeroize, ZeroizeOnDrop};

use super::blocks::prefetch_l2;
use super::schedule::{RoundKeys, expand};
use super::width::{Lanes, Wide, Width, has_vector_aes};
use crate::etm_suite::{Composition, EtmPacket};
use crate::verdict::declassify;
use crate::{IntegrityAlgorithm, Level};
use decrypt::decrypt;
use encrypt::{Pairs, Singles, encrypt};
use hash::states;
use sha_avx2::{Sha1Lanes, Sha256Lanes};
use sha1::Sha1Ni;
use sha256::Sha256Ni;
use sha512::{Sha384Lanes, Sha512Lanes};
use wide_cbc::Fours;

/// Repeats `$body` once for each value of the constant `$name`. The compiler does not always unroll
/// a loop, and then vectors do not stay in registers.
macro_rules! unrolled {
    ($name:ident in $($number:literal)* => $body:block) => {
        $({
            const $name: usize = $number;
            $body
        })*
    };
}
pub(super) use unrolled;

/// The maximum number of packets in a batch for the AES-CBC and HMAC kernels.
const BATCH_MAX: usize = 64;
/// The number of packets that are added to an encrypt-then-MAC batch at a time when a burst is
/// split into batches. It is chosen so that equal-length packets fill all SIMD lanes.
const STEP: usize = 16;
/// The size in bytes of packets and keys beyond which an encrypt-then-MAC batch stops growing, so
/// that it fits the L1 cache.
const BATCH_LEN_MAX: usize = 24 * 1024;

#[inline]
#[target_feature(enable = "avx2")]
fn load(from: &[u8; 16]) -> __m128i {
    // SAFETY: the reference covers the 16 bytes read, and the load needs no alignment.
    unsafe { _mm_loadu_si128(from.as_ptr().cast()) }
}

#[inline]
#[target_feature(enable = "avx2")]
fn store(into: &mut [u8; 16], block: __m128i) {
    // SAFETY: the reference covers the 16 bytes written, and the store needs no alignment.
    unsafe { _mm_storeu_si128(into.as_mut_ptr().cast(), block) }
}

/// Unwraps an array of one AES block into a 128-bit vector. This and [`single`] do for one-block
/// vectors what [`pair`] and [`halves`] do for two-block vectors.
#[inline]
#[target_feature(enable = "avx2")]
fn whole([block]: [__m128i; 1]) -> __m128i {
    block
}

#[inline]
#[target_feature(enable = "avx2")]
fn single(block: __m128i) -> [__m128i; 1] {
    [block]
}

#[inline]
#[target_feature(enable = "avx2")]
fn pair([lower, upper]: [__m128i; 2]) -> __m256i {
    _mm256_inserti128_si256::<1>(_mm256_castsi128_si256(lower), upper)
}

#[inline]
#[target_feature(enable = "avx2")]
fn halves(vector: __m256i) -> [__m128i; 2] {
    [_mm256_castsi256_si128(vector), _mm256_extracti128_si256::<1>(vector)]
}

#[inline]
#[target_feature(enable = "avx2")]
fn load_words(from: &[u32; 4]) -> __m128i {
    // SAFETY: as in `load`.
    unsafe { _mm_loadu_si128(from.as_ptr().cast()) }
}

#[inline]
#[target_feature(enable = "avx2")]
fn load_wide(from: &[u8; 32]) -> __m256i {
    // SAFETY: the reference covers the 32 bytes read, and the load needs no alignment.
    unsafe { _mm256_loadu_si256(from.as_ptr().cast()) }
}

#[inline]
#[target_feature(enable = "avx2")]
fn store_wide(into: &mut [u8; 32], block: __m256i) {
    // SAFETY: the reference covers the 32 bytes written, and the store needs no alignment.
    unsafe { _mm256_storeu_si256(into.as_mut_ptr().cast(), block) }
}

/// Returns whether the CPU has the minimum instruction set for [`CbcHmac`].
fn is_available() -> bool {
    std::arch::is_x86_feature_detected!("avx2")
        && std::arch::is_x86_feature_detected!("aes")
        && std::arch::is_x86_feature_detected!("pclmulqdq")
}

/// The expanded AES and HMAC keys in the layout of the encrypt-then-MAC SIMD kernels, wiped when
/// dropped.
#[repr(C, align(64))]
#[derive(Zeroize, ZeroizeOnDrop)]
struct Schedule {
    // Field order: keys for decryption only, then for both directions, then for encryption only.
    decrypt: RoundKeys,
    /// Padding in the key schedule that aligns the HMAC states after it to cache lines.
    gap: [u8; 16],
    /// The inner and outer HMAC states after hashing the key block (RFC 2104).
    inner: [u64; 8],
    outer: [u64; 8],
    iv: [[u8; 16]; 11],
    encrypt: RoundKeys,
}

const _: () = assert!(std::mem::offset_of!(Schedule, inner) == 256);

/// Expanded keys for AES-CBC with HMAC. They can only be created on a CPU that supports their
/// kernels.
pub(crate) struct CbcHmac {
    schedule: Box<Schedule>,
    kind: Kind,
}

/// The AES key size, hash and SIMD kernels for a packet. Only packets of the same kind are
/// processed together.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Kind {
    composition: Composition,
    lanes: Lanes,
    /// Whether the CPU has the SHA-1 and SHA-256 instructions (SHA-NI).
    has_sha: bool,
    /// Whether the CPU has the instructions of AVX-512 for 256-bit vectors (AVX-512VL).
    has_vl: bool,
}

impl CbcHmac {
    /// Expands the AES-CBC key, the HMAC key and the 16-byte key that generates IVs. Returns `None`
    /// for AES-CTR, for a wrong key length, or if the CPU lacks the instructions.
    pub(crate) fn new(
        level: Level,
        composition: Composition,
        cipher_key: &[u8],
        integrity_key: &[u8],
        iv_key: &[u8],
    ) -> Option<Self> {
        let Composition { mode, integrity } = composition;
        let is_right = cipher_key.len() == mode.aes_key_len() && iv_key.len() == 16;
        if mode.is_ctr() || !is_right || !is_available() {
            return None;
        }
        // The key is written directly to the heap, because a move would leave an unwiped copy.
        let mut schedule = Box::new(Schedule {
            decrypt: [[0; 16]; 15],
            gap: [0; 16],
            inner: [0; 8],
            outer: [0; 8],
            iv: [[0; 16]; 11],
            encrypt: [[0; 16]; 15],
        });
        [schedule.inner, schedule.outer] = match integrity {
            // All kernels for a hash compute the same states.
            IntegrityAlgorithm::HmacSha1_96 => states::<Sha1Lanes, _, _>(integrity_key),
            IntegrityAlgorithm::HmacSha256_128 => states::<Sha256Lanes, _, _>(integrity_key),
            IntegrityAlgorithm::HmacSha384_192 => states::<Sha384Lanes, _, _>(integrity_key),
            IntegrityAlgorithm::HmacSha512_256 => states::<Sha512Lanes, _, _>(integrity_key),
        };
        // SAFETY: CPU support for the instructions was checked above.
        unsafe { schedule.expand_round_keys(cipher_key, iv_key) };
        let lanes = match level {
            Level::Vaes512 if Wide::is_available() => Lanes::Wide,
            Level::Vaes512 | Level::Vaes256 if has_vector_aes() => Lanes::Narrow,
            _ => Lanes::Single,
        };
        let has_sha = std::arch::is_x86_feature_detected!("sha");
        let has_vl = std::arch::is_x86_feature_detected!("avx512f")
            && std::arch::is_x86_feature_detected!("avx512vl");
        Some(Self { schedule, kind: Kind { composition, lanes, has_sha, has_vl } })
    }

    /// Makes this AES-CBC and HMAC key behave as on a CPU without the SHA instructions (SHA-NI), and
    /// without AVX-512VL unless it `keeps_vl`.
    #[cfg(test)]
    pub(crate) const fn forget_sha(&mut self, keeps_vl: bool) {
        self.kind.has_sha = false;
        self.kind.has_vl &= keeps_vl;
    }
}

impl Schedule {
    #[target_feature(enable = "avx2,aes,pclmulqdq")]
    fn expand_round_keys(&mut self, cipher_key: &[u8], iv_key: &[u8]) {
        let rounds = cipher_key.len() / 4 + 6;
        expand(cipher_key, rounds, &mut self.encrypt);
        expand(iv_key, 10, &mut self.iv);
        // Decryption uses the round keys in reverse order, with `InvMixColumns` applied to all but
        // the first and last (FIPS 197, 5.3.5).
        for (at, key) in self.decrypt.iter_mut().take(rounds + 1).enumerate() {
            let forward = load(&self.encrypt[rounds - at]);
            let is_outermost = at == 0 || at == rounds;
            store(key, if is_outermost { forward } else { _mm_aesimc_si128(forward) });
        }
    }
}

/// A key that may have been expanded for the SIMD kernels for AES-CBC with HMAC.
pub(crate) trait Vectors: Sized {
    /// Returns the expanded AES-CBC and HMAC keys, or `None` if the key was not expanded for the
    /// SIMD kernels.
    fn vectors(&self) -> Option<&CbcHmac>;
    /// Encrypts or decrypts one encrypt-then-MAC packet with portable code instead of SIMD.
    fn run_portable(packet: &mut EtmPacket<'_, Self>, seals: bool);
}

/// The packets of a batch that have the same AES key size and hash.
struct Packets<'p, 'a, K> {
    jobs: &'p mut [EtmPacket<'a, K>],
    kind: Kind,
    /// The indices in `jobs` of the encrypt-then-MAC packets that are processed together, longest
    /// packet first.
    order: [u16; BATCH_MAX],
    count: usize,
}

impl<'a, K: Vectors> Packets<'_, 'a, K> {
    /// Returns the index in `jobs` of the encrypt-then-MAC packet at position `place` when the
    /// packets are sorted longest first.
    #[inline(always)]
    fn at(&self, place: usize) -> Option<usize> {
        self.order.get(..self.count)?.get(place).map(|job| usize::from(*job))
    }

    #[inline(always)]
    fn keys(&self, job: usize) -> Option<&'a Schedule> {
        self.jobs.get(job)?.key.vectors().map(|keys| &*keys.schedule)
    }

    #[inline(always)]
    fn packet_bytes(&self, job: usize) -> &[u8] {
        self.jobs.get(job).map_or(&[], |job| job.bytes)
    }

    #[inline(always)]
    fn number(&self, job: usize) -> u64 {
        self.jobs.get(job).map_or(0, |job| job.number)
    }

    #[inline(always)]
    fn iv_at(&self, job: usize) -> usize {
        self.jobs.get(job).map_or(0, |job| job.iv_offset)
    }

    /// Returns the packet's IV field.
    #[inline(always)]
    fn iv_mut(&mut self, job: usize) -> Option<&mut [u8; 16]> {
        let job = self.jobs.get_mut(job)?;
        job.bytes.get_mut(job.iv_offset..)?.first_chunk_mut()
    }

    /// Returns the HMAC input of a packet: everything before the ICV, and the `behind` bytes that
    /// are not in the packet.
    #[inline(always)]
    fn message(&self, job: usize) -> (&[u8], Option<[u8; 4]>) {
        let Some(job) = self.jobs.get(job) else { return (&[], None) };
        let hashed = job.bytes.len().saturating_sub(self.kind.composition.icv_len());
        (job.bytes.get(..hashed).unwrap_or_default(), job.implicit_trailer)
    }

    /// Writes the ICV, which is a prefix of the HMAC `output`, or verifies the received ICV.
    #[inline(always)]
    fn finish<const SEALS: bool>(&mut self, job: usize, output: &[u8; 64]) {
        let Some(job) = self.jobs.get_mut(job) else { return };
        let hashed = job.bytes.len().saturating_sub(self.kind.composition.icv_len());
        let icv = job.bytes.get_mut(hashed..).unwrap_or_default().as_chunks_mut::<4>().0;
        let expected = output.as_chunks::<4>().0;
        if SEALS {
            for (word, expected) in icv.iter_mut().zip(expected) {
                *word = *expected;
            }
            job.ok = true;
        } else {
            let differing = icv.iter().zip(expected).fold(0, |differing, (word, expected)| {
                differing | (u32::from_ne_bytes(*word) ^ u32::from_ne_bytes(*expected))
            });
            job.ok = declassify(std::hint::black_box(differing) == 0);
        }
    }

    /// Moves the buffer of the encrypt-then-MAC packet with index `job` out of `jobs`. Returns the
    /// buffer and its number of 16-byte data blocks.
    #[inline(always)]
    fn take(&mut self, job: usize) -> (&'a mut [u8], usize) {
        let Some(job) = self.jobs.get_mut(job) else { return (&mut [], 0) };
        let blocks = job.data_len(self.kind.composition).unwrap_or_default() / 16;
        (mem::take(&mut job.bytes), blocks)
    }

    #[inline(always)]
    fn give_back(&mut self, job: usize, bytes: &'a mut [u8]) {
        if !bytes.is_empty()
            && let Some(job) = self.jobs.get_mut(job)
        {
            job.bytes = bytes;
        }
    }

    /// Wipes the packets that failed authentication and removes them from the list of packets to
    /// decrypt.
    fn reject_forged(&mut self) {
        let mut kept = 0;
        for place in 0..self.count {
            let Some(job) = self.at(place) else { return };
            match self.jobs.get_mut(job) {
                Some(packet) if packet.ok => {
                    self.order[kept] = job as u16;
                    kept += 1;
                }
                Some(packet) => packet.refuse(),
                None => {}
            }
        }
        self.count = kept;
    }

    fn hash<const SEALS: bool>(&mut self) {
        let Self { kind, order, count, .. } = *self;
        let mut left = Packets { jobs: self.jobs, kind, order, count };
        if kind.lanes == Lanes::Wide {
            // SAFETY: CPU support for the instructions was checked when the keys were created.
            unsafe { wide_hash::run::<K, SEALS>(&mut left) };
        }
        match left.count {
            0 => {}
            _ if kind.has_vl => left.hash_with_lane_refill::<SEALS, true>(),
            _ => left.hash_with_lane_refill::<SEALS, false>(),
        }
    }

    /// Computes the packets' HMACs with SIMD kernels in which a lane takes the next packet as soon
    /// as it has finished one.
    fn hash_with_lane_refill<const SEALS: bool, const VL: bool>(&mut self) {
        use IntegrityAlgorithm::{HmacSha1_96, HmacSha256_128, HmacSha384_192, HmacSha512_256};
        match (self.kind.composition.integrity, self.kind.has_sha) {
            (HmacSha1_96, true) => hash::run::<Sha1Ni, K, SEALS, _, _>(self),
            (HmacSha1_96, false) => hash::run::<Sha1Lanes<VL>, K, SEALS, _, _>(self),
            (HmacSha256_128, true) => hash::run::<Sha256Ni, K, SEALS, _, _>(self),
            (HmacSha256_128, false) => hash::run::<Sha256Lanes<VL>, K, SEALS, _, _>(self),
            (HmacSha384_192, _) => hash::run::<Sha384Lanes<VL>, K, SEALS, _, _>(self),
            (HmacSha512_256, _) => hash::run::<Sha512Lanes<VL>, K, SEALS, _, _>(self),
        }
    }

    /// Encrypts or decrypts a group of packets with AES-CBC and HMAC. Their keys must have `ROUNDS`
    /// AES rounds.
    #[target_feature(enable = "avx2,aes")]
    fn run<const ROUNDS: usize>(&mut self, seals: bool) {
        if seals {
            match self.kind.lanes {
                // SAFETY: CPU support for the instructions was checked when the keys were created.
                Lanes::Wide => unsafe { wide_cbc::encrypt::<K, ROUNDS>(self) },
                Lanes::Narrow => encrypt::<Pairs, K, ROUNDS, _>(self),
                Lanes::Single => encrypt::<Singles, K, ROUNDS, _>(self),
            }
            return self.hash::<true>();
        }
        self.hash::<false>();
        self.reject_forged();
        match self.kind.lanes {
            Lanes::Wide => decrypt::<Fours, K, ROUNDS>(self),
            Lanes::Narrow => decrypt::<Pairs, K, ROUNDS>(self),
            Lanes::Single => decrypt::<Singles, K, ROUNDS>(self),
        }
    }
}

/// Encrypts or decrypts every encrypt-then-MAC packet of a burst in place, in any order.
pub(crate) fn run<K: Vectors>(mut packets: &mut [EtmPacket<'_, K>], seals: bool) {
    prefetch_keys(packets.get(..STEP).unwrap_or(packets), seals);
    while !packets.is_empty() {
        let mut len = 0;
        let steps = packets.chunks(STEP).take(BATCH_MAX / STEP).take_while(|step| {
            let before = len;
            len += len_of(step);
            before == 0 || len <= BATCH_LEN_MAX
        });
        let count = STEP * steps.count();
        let (part, rest) = packets.split_at_mut(count.min(packets.len()));
        // These keys arrive while the earlier packets are processed.
        prefetch_keys(part.get(STEP..).unwrap_or_default(), seals);
        prefetch_keys(rest.get(..STEP).unwrap_or(rest), seals);
        run_batch(part, seals);
        packets = rest;
    }
}

/// Estimates the cache footprint of encrypt-then-MAC packets in bytes: their total size, plus one
/// key schedule for each change of key.
fn len_of<K: Vectors>(packets: &[EtmPacket<'_, K>]) -> usize {
    let keys = 1 + packets.windows(2).filter(|two| !std::ptr::eq(two[0].key, two[1].key)).count();
    packets.iter().map(|packet| packet.bytes.len()).sum::<usize>() + keys * size_of::<Schedule>()
}

/// Prefetches the keys of encrypt-then-MAC packets, so that the cache misses for many SAs overlap.
fn prefetch_keys<K: Vectors>(packets: &[EtmPacket<'_, K>], seals: bool) {
    let mut last = std::ptr::null();
    for packet in packets {
        if std::ptr::eq(packet.key, last) {
            continue;
        }
        last = packet.key;
        match packet.key.vectors() {
            Some(keys) if seals => prefetch_l2(&keys.schedule.inner, 9),
            Some(keys) => prefetch_l2(&*keys.schedule, 6),
            None => {}
        }
    }
}

/// Groups a batch of encrypt-then-MAC packets by their algorithms ([`Kind`]) and processes each
/// group.
fn run_batch<K: Vectors>(jobs: &mut [EtmPacket<'_, K>], seals: bool) {
    let mut done = 0_u64;
    for first in 0..jobs.len() {
        if done >> first & 1 != 0 {
            continue;
        }
        let Some(kind) = jobs.get(first).and_then(kind_of) else {
            jobs.iter_mut().skip(first).take(1).for_each(|job| K::run_portable(job, seals));
            continue;
        };
        let (mut order, mut count) = ([0; BATCH_MAX], 0);
        let (mut last_len, mut is_sorted) = (usize::MAX, true);
        for (at, job) in jobs.iter().enumerate().skip(first) {
            if kind_of(job) == Some(kind) {
                order[count] = at as u16;
                count += 1;
                done |= 1 << at;
                is_sorted &= job.bytes.len() <= last_len;
                last_len = job.bytes.len();
            }
        }
        if !is_sorted {
            let len = |at: &u16| jobs.get(usize::from(*at)).map_or(0, |job| job.bytes.len());
            order[..count].sort_unstable_by_key(|at| std::cmp::Reverse(len(at)));
        }
        let mut packets = Packets { jobs, kind, order, count };
        let run = match kind.composition.mode.aes_key_len() {
            16 => Packets::run::<10>,
            24 => Packets::run::<12>,
            _ => Packets::run::<14>,
        };
        // SAFETY: the key can only be created on a CPU that supports the required instructions.
        unsafe { run(&mut packets, seals) };
    }
}

/// Returns the algorithms and kernels by which an encrypt-then-MAC packet is grouped, or `None` if
/// its key was not expanded for the SIMD kernels or its length is invalid.
#[inline(always)]
fn kind_of<K: Vectors>(job: &EtmPacket<'_, K>) -> Option<Kind> {
    let kind = job.key.vectors()?.kind;
    job.data_len(kind.composition).map(|_| kind)
}

/// Runs only the HMAC kernels on packets of one key and length, because published HMAC vectors do
/// not have the format of a packet.
#[cfg(test)]
pub(crate) fn write_icvs<K: Vectors>(keys: &CbcHmac, jobs: &mut [EtmPacket<'_, K>]) {
    let (order, count) = (std::array::from_fn(|at| at as u16), jobs.len());
    Packets { jobs, kind: keys.kind, order, count }.hash::<true>();
}
