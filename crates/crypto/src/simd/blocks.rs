//! Helpers for the kernels of all vector widths: operations on single blocks, prefetching, and
//! unrolled AES rounds.

use std::arch::x86_64::*;

/// The bit-reversed constant for reduction modulo x^128 + x^127 + x^126 + x^121 + 1.
pub(super) const POLYNOMIAL: i64 = 0xC200_0000_0000_0000_u64.cast_signed();
/// The control value for a 32-bit word shuffle that swaps the halves of each block.
pub(super) const SWAP_HALVES: i32 = 0x4E;

/// Sixteen `0xFF` bytes followed by sixteen zeroes. The block at offset `16 - n` is a mask for the
/// first `n` bytes.
static KEEP: [u8; 32] = {
    let mut table = [0; 32];
    let mut index = 0;
    while index < 16 {
        table[index] = 0xFF;
        index += 1;
    }
    table
};

/// Repeats `$body` for the inner AES rounds, 1 to `$rounds` - 1. The compiler does not always
/// unroll a loop, and then code for one particular round costs a branch in every round.
macro_rules! inner_rounds {
    ($rounds:ident, $round:ident => $body:block) => {
        inner_rounds!(@ $round $body 1 2 3 4 5 6 7 8 9);
        if $rounds > 10 {
            inner_rounds!(@ $round $body 10 11);
        }
        if $rounds > 12 {
            inner_rounds!(@ $round $body 12 13);
        }
    };
    (@ $round:ident $body:block $($number:literal)*) => {
        $({
            let $round: usize = $number;
            $body
        })*
    };
}
pub(super) use inner_rounds;

/// Loads a 16-byte block from memory into a SIMD register.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn load_block(from: &[u8; 16]) -> __m128i {
    // SAFETY: the reference covers the 16 bytes read, and the load needs no alignment.
    unsafe { _mm_loadu_si128(from.as_ptr().cast()) }
}

/// Stores a SIMD register to memory as a 16-byte block.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn store_block(into: &mut [u8; 16], block: __m128i) {
    // SAFETY: the reference covers the 16 bytes written, and the store needs no alignment.
    unsafe { _mm_storeu_si128(into.as_mut_ptr().cast(), block) }
}

/// Prefetches the first `lines` cache lines of `value` into the L1 cache.
#[inline(always)]
pub(crate) fn prefetch_l1<T>(value: &T, lines: usize) {
    prefetch_address(std::ptr::from_ref(value).cast(), lines);
}

/// Prefetches `lines` cache lines, starting at any address, into the L1 cache.
#[inline(always)]
pub(super) fn prefetch_address(first: *const u8, lines: usize) {
    let first = first.cast::<i8>();
    for line in 0..lines {
        // SAFETY: every x86-64 CPU has SSE, and a prefetch is harmless at any address.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(first.wrapping_add(64 * line)) }
    }
}

/// Prefetches a cache line for writing, which removes it from the caches of other cores.
#[inline(always)]
pub(crate) fn prefetch_for_write(line: *const u8) {
    // SAFETY: the instruction is a hint that is harmless at any address. CPUs that do not support
    // it ignore it.
    unsafe {
        std::arch::asm!("prefetchw [{0}]", in(reg) line, options(nostack, readonly, preserves_flags));
    }
}

/// Prefetches the first cache lines of a value into the L2 cache, because L1 would evict them
/// before they are used.
///
/// With 100,000 SAs on Zen 4, prefetching into L1 instead costs 17% to 33% more cycles per packet.
#[inline(always)]
pub(crate) fn prefetch_l2<T>(value: &T, lines: usize) {
    let first = std::ptr::from_ref(value).cast::<i8>();
    for line in 0..lines {
        // SAFETY: as in `prefetch_l1`.
        unsafe { _mm_prefetch::<_MM_HINT_T1>(first.wrapping_add(64 * line)) }
    }
}

/// Returns the same reference, but hides its origin from the compiler. The compiler then reloads
/// the value from memory, instead of trying to hold 11 to 15 round keys in too few registers.
#[inline(always)]
pub(super) fn force_reload<T>(reference: &T) -> &T {
    let mut pointer: *const T = reference;
    // SAFETY: the assembly is empty: it leaves the pointer, stack and flags alone, and reads
    // nothing.
    unsafe {
        std::arch::asm!("/* {0} */", inout(reg) pointer, options(pure, readonly, nostack, preserves_flags));
    }
    // SAFETY: the pointer is unchanged, so it is valid for the lifetime of the reference.
    unsafe { &*pointer }
}

/// Reverses the bytes of a 16-byte block.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn reverse_block(block: __m128i) -> __m128i {
    _mm_shuffle_epi8(block, reversal())
}

#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn reversal() -> __m128i {
    _mm_set_epi8(0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15)
}

/// Multiplies two blocks modulo the GHASH polynomial. One operand must include an extra factor of
/// x.
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn multiply(a: __m128i, b: __m128i) -> __m128i {
    let cross = _mm_clmulepi64_si128::<0x10>(a, b);
    let middle = _mm_xor_si128(_mm_clmulepi64_si128::<0x01>(a, b), cross);
    reduce(_mm_clmulepi64_si128::<0x00>(a, b), middle, _mm_clmulepi64_si128::<0x11>(a, b))
}

/// Reduces `high`·x^128 + `middle`·x^64 + `low` modulo the GHASH polynomial.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn reduce(low: __m128i, middle: __m128i, high: __m128i) -> __m128i {
    let polynomial = _mm_set1_epi64x(POLYNOMIAL);
    let folded = _mm_clmulepi64_si128::<0x00>(low, polynomial);
    let swapped = _mm_shuffle_epi32::<SWAP_HALVES>(low);
    let middle = _mm_xor_si128(_mm_xor_si128(middle, folded), swapped);
    let folded = _mm_clmulepi64_si128::<0x00>(middle, polynomial);
    let swapped = _mm_shuffle_epi32::<SWAP_HALVES>(middle);
    _mm_xor_si128(_mm_xor_si128(high, folded), swapped)
}

/// Combines four 32-bit words into a 128-bit SIMD register.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn join_words([a, b, c, d]: [[u8; 4]; 4]) -> __m128i {
    let word = |bytes| i32::from_le_bytes(bytes);
    _mm_set_epi32(word(d), word(c), word(b), word(a))
}

/// Loads an ESP AAD of 8 or 12 bytes into a block. Returns `None` for other lengths.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn esp_aad(aad: &[u8]) -> Option<__m128i> {
    match aad.as_chunks::<4>() {
        ([a, b], []) => Some(join_words([*a, *b, [0; 4], [0; 4]])),
        ([a, b, c], []) => Some(join_words([*a, *b, *c, [0; 4]])),
        _ => None,
    }
}

/// Loads up to 16 bytes into a zero-padded block. A slice of at least 4 bytes is read with two
/// overlapping 4-byte or 8-byte loads, from its start and its end.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn load_short(from: &[u8]) -> __m128i {
    let len = from.len();
    if let Some(block) = from.first_chunk() {
        return load_block(block);
    }
    if let (Some(first), Some(last)) = (from.first_chunk(), from.last_chunk()) {
        let (first, last) = (u64::from_le_bytes(*first), u64::from_le_bytes(*last));
        // Shift in two steps, because a single shift by 64 bits would overflow.
        let upper = last >> 1 >> (127 - 8 * len);
        return _mm_set_epi64x(upper.cast_signed(), first.cast_signed());
    }
    let bytes = if let (Some(first), Some(last)) = (from.first_chunk(), from.last_chunk()) {
        let (first, last) = (u32::from_le_bytes(*first), u32::from_le_bytes(*last));
        u64::from(first) | u64::from(last) << (8 * (len - 4))
    } else {
        from.iter().rev().fold(0, |bytes, byte| bytes << 8 | u64::from(*byte))
    };
    _mm_cvtsi64_si128(bytes.cast_signed())
}

/// Stores as many leading bytes of the SIMD register `block` as fit into the slice `into`.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn store_short(into: &mut [u8], block: __m128i) {
    let len = into.len();
    if let Some(into) = into.first_chunk_mut() {
        return store_block(into, block);
    }
    let lower = _mm_cvtsi128_si64(block).cast_unsigned();
    if let Some(first) = into.first_chunk_mut() {
        *first = lower.to_le_bytes();
        let (shift, upper) = (8 * (len - 8), _mm_extract_epi64::<1>(block).cast_unsigned());
        let last = lower >> shift | upper << 1 << (63 - shift);
        if let Some(into) = into.last_chunk_mut() {
            *into = last.to_le_bytes();
        }
    } else if let Some(first) = into.first_chunk_mut() {
        *first = (lower as u32).to_le_bytes();
        if let Some(into) = into.last_chunk_mut() {
            *into = ((lower >> (8 * (len - 4))) as u32).to_le_bytes();
        }
    } else {
        for (byte, value) in into.iter_mut().zip(lower.to_le_bytes()) {
            *byte = value;
        }
    }
}

/// Zeroes all but the first `bytes` bytes of a 16-byte block.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn keep_short(bytes: usize, block: __m128i) -> __m128i {
    let from = 16 - bytes.min(16);
    let mask = KEEP[from..].first_chunk().unwrap_or_else(|| unreachable!());
    _mm_and_si128(block, load_block(mask))
}

/// Shuffle masks that shift the bytes of a block and fill with zeroes. The mask at offset 16 is the
/// identity. Higher offsets shift bytes down, and lower offsets shift them up.
static MOVES: [u8; 48] = {
    let mut table = [0x80; 48];
    let mut index = 0;
    while index < 16 {
        table[16 + index] = index as u8;
        index += 1;
    }
    table
};

/// Shuffle masks that reverse the bytes of a block. The mask at offset 16 only reverses. Lower
/// offsets shift the bytes down first.
static DOWN_REVERSED: [u8; 32] = {
    let mut table = [0x80; 32];
    let mut index = 0;
    while index < 16 {
        table[16 + index] = 15 - index as u8;
        index += 1;
    }
    table
};

/// Returns the shuffle mask that shifts a block up by `missing` bytes and fills with zeroes. This
/// aligns a partial last block with the last 16 bytes of the packet.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn shift_up_mask(missing: usize) -> __m128i {
    order(&MOVES, 16 - missing % 16)
}

/// Returns the SIMD shuffle mask that shifts a 16-byte block down by `missing` bytes and then
/// reverses its bytes.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn shift_down_reversed_mask(missing: usize) -> __m128i {
    order(&DOWN_REVERSED, 16 - missing % 16)
}

/// Returns the shuffle mask that shifts a block down by `places` bytes, at most 15.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn shift_down_mask(places: usize) -> __m128i {
    order(&MOVES, 16 + places % 16)
}

#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
fn order<const N: usize>(table: &[u8; N], from: usize) -> __m128i {
    let Some(order) = table[from..].first_chunk() else { unreachable!() };
    load_block(order)
}
