//! What the kernels of all widths are made of: single blocks, and AES's rounds written out.

use std::arch::x86_64::*;

/// The feedback of the reduction modulo x^128 + x^127 + x^126 + x^121 + 1, bits reversed.
pub(super) const POLYNOMIAL: i64 = 0xC200_0000_0000_0000_u64.cast_signed();
/// Shuffle of 32-bit words that swaps the halves of each block.
pub(super) const SWAP_HALVES: i32 = 0x4E;

/// As many ones as zeroes behind them: what is read from the middle keeps the first octets.
static KEEP: [u8; 32] = {
    let mut table = [0; 32];
    let mut index = 0;
    while index < 16 {
        table[index] = 0xFF;
        index += 1;
    }
    table
};

/// Repeats a block for the inner rounds of AES, 1 to `$rounds` - 1, written out: as a loop it is not
/// always unrolled, and then what is done in one round only costs a branch in each.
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

/// Reads one block.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn load_block(from: &[u8; 16]) -> __m128i {
    // SAFETY: the reference covers the 16 octets read, and the load takes any alignment.
    unsafe { _mm_loadu_si128(from.as_ptr().cast()) }
}

/// Writes one block.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn store_block(into: &mut [u8; 16], block: __m128i) {
    // SAFETY: the reference covers the 16 octets written, and the store takes any alignment.
    unsafe { _mm_storeu_si128(into.as_mut_ptr().cast(), block) }
}

/// Asks for the first lines of a value.
#[inline(always)]
pub(crate) fn ask_for<T>(value: &T, lines: usize) {
    ask_for_address(std::ptr::from_ref(value).cast(), lines);
}

/// Prefetches cache lines from any address on into the L1 cache.
#[inline(always)]
pub(super) fn ask_for_address(first: *const u8, lines: usize) {
    let first = first.cast::<i8>();
    for line in 0..lines {
        // SAFETY: every x86-64 processor has SSE, and asking for a line changes nothing, wherever it is.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(first.wrapping_add(64 * line)) }
    }
}

/// Asks for a line, and that no other processor keeps it.
#[inline(always)]
pub(crate) fn ask_to_write(line: *const u8) {
    // SAFETY: a hint, which changes nothing wherever the line is; processors that do not know it pass over it.
    unsafe {
        std::arch::asm!("prefetchw [{0}]", in(reg) line, options(nostack, readonly, preserves_flags));
    }
}

/// Prefetches the first cache lines of a value into the L2 cache, because L1 would evict them before they are used.
///
/// With 100,000 SAs on Zen 4, prefetching into L1 instead costs 17% to 33% more cycles per packet.
#[inline(always)]
pub(crate) fn ask_for_later<T>(value: &T, lines: usize) {
    let first = std::ptr::from_ref(value).cast::<i8>();
    for line in 0..lines {
        // SAFETY: as in `ask_for`.
        unsafe { _mm_prefetch::<_MM_HINT_T1>(first.wrapping_add(64 * line)) }
    }
}

/// Gives the reference back as one that the compiler does not know: it reads anew what lies there, instead of holding
/// eleven to fifteen round keys in registers it does not have.
#[inline(always)]
pub(super) fn read_anew<T>(reference: &T) -> &T {
    let mut pointer: *const T = reference;
    // SAFETY: the assembly is empty: it leaves the pointer, stack and flags alone, and reads nothing.
    unsafe {
        std::arch::asm!("/* {0} */", inout(reg) pointer, options(pure, readonly, nostack, preserves_flags));
    }
    // SAFETY: it is still the pointer of the reference, and lives as long.
    unsafe { &*pointer }
}

/// The octets of a block in reverse order.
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

/// The product of two blocks, one of which carries the further factor of x, modulo the field's
/// polynomial.
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn multiply(a: __m128i, b: __m128i) -> __m128i {
    let cross = _mm_clmulepi64_si128::<0x10>(a, b);
    let middle = _mm_xor_si128(_mm_clmulepi64_si128::<0x01>(a, b), cross);
    reduce(_mm_clmulepi64_si128::<0x00>(a, b), middle, _mm_clmulepi64_si128::<0x11>(a, b))
}

/// `high`·x^128 + `middle`·x^64 + `low` modulo the field's polynomial.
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

/// Four words as a block.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn join_words([a, b, c, d]: [[u8; 4]; 4]) -> __m128i {
    let word = |octets| i32::from_le_bytes(octets);
    _mm_set_epi32(word(d), word(c), word(b), word(a))
}

/// AAD as ESP's is, of 8 or 12 octets, as a block.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn esp_aad(aad: &[u8]) -> Option<__m128i> {
    match aad.as_chunks::<4>() {
        ([a, b], []) => Some(join_words([*a, *b, [0; 4], [0; 4]])),
        ([a, b, c], []) => Some(join_words([*a, *b, *c, [0; 4]])),
        _ => None,
    }
}

/// Reads up to a block; the rest is zero. Eight octets or more, and four or more, are the first and
/// the last so many: where these overlap they are the same.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn load_short(from: &[u8]) -> __m128i {
    let len = from.len();
    if let Some(block) = from.first_chunk() {
        return load_block(block);
    }
    if let (Some(first), Some(last)) = (from.first_chunk(), from.last_chunk()) {
        let (first, last) = (u64::from_le_bytes(*first), u64::from_le_bytes(*last));
        // Shifted in two steps: all 64 bits are not to be shifted at once.
        let upper = last >> 1 >> (127 - 8 * len);
        return _mm_set_epi64x(upper.cast_signed(), first.cast_signed());
    }
    let octets = if let (Some(first), Some(last)) = (from.first_chunk(), from.last_chunk()) {
        let (first, last) = (u32::from_le_bytes(*first), u32::from_le_bytes(*last));
        u64::from(first) | u64::from(last) << (8 * (len - 4))
    } else {
        from.iter().rev().fold(0, |octets, octet| octets << 8 | u64::from(*octet))
    };
    _mm_cvtsi64_si128(octets.cast_signed())
}

/// Writes the first octets of a block, as many as fit.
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
        for (octet, value) in into.iter_mut().zip(lower.to_le_bytes()) {
            *octet = value;
        }
    }
}

/// Zeroes all but the first octets of a block.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn keep_short(octets: usize, block: __m128i) -> __m128i {
    let from = 16 - octets.min(16);
    let mask = KEEP[from..].first_chunk().unwrap_or_else(|| unreachable!());
    _mm_and_si128(block, load_block(mask))
}

/// Orders of octets: from the middle on they stay in their places. What is read from behind the middle
/// moves them down, from before it up; zeroes follow.
static MOVES: [u8; 48] = {
    let mut table = [0x80; 48];
    let mut index = 0;
    while index < 16 {
        table[16 + index] = index as u8;
        index += 1;
    }
    table
};

/// From the middle on the octets are reversed. What is read from before it moves them down first.
static DOWN_REVERSED: [u8; 32] = {
    let mut table = [0x80; 32];
    let mut index = 0;
    while index < 16 {
        table[16 + index] = 15 - index as u8;
        index += 1;
    }
    table
};

/// The order that moves a block of which so many octets are missing up to its end, with zeroes in front: to where
/// the last octets of a packet are when they are read as one block.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn order_up(missing: usize) -> __m128i {
    order(&MOVES, 16 - missing % 16)
}

/// The order that moves such a block back down, and reverses its octets.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn order_down(missing: usize) -> __m128i {
    order(&DOWN_REVERSED, 16 - missing % 16)
}

/// The order that moves octets down by so many places, at most 15.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn order_places_down(places: usize) -> __m128i {
    order(&MOVES, 16 + places % 16)
}

#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
fn order<const N: usize>(table: &[u8; N], from: usize) -> __m128i {
    let Some(order) = table[from..].first_chunk() else { unreachable!() };
    load_block(order)
}
