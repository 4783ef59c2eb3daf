//! A lookup table for the last byte of GCM's counter blocks.

/// The number of consecutive GCM counters that differ only in their last byte.
pub(super) const SPAN: usize = 256;
/// The maximum number of 16-byte blocks that can be read at once from the lookup table of the last
/// bytes of GCM counters.
const AT_ONCE: usize = 8;

/// A lookup table for GCM counters: 16-byte blocks that are zero except for the last byte, which
/// counts up from 1, modulo 256. Extra entries at the end allow several blocks to be read from any
/// position.
static LAST_BYTES: [[u8; 16]; SPAN + AT_ONCE] = {
    let mut table = [[0; 16]; SPAN + AT_ONCE];
    let mut index = 0;
    while index < SPAN + AT_ONCE {
        table[index][15] = ((index + 1) % SPAN) as u8;
        index += 1;
    }
    table
};

/// Returns `N` blocks of the table of GCM counters' last bytes, starting with the block for counter
/// `at + 1`.
#[inline(always)]
pub(super) fn counter_low_bytes<const N: usize>(at: usize) -> &'static [[u8; 16]; N] {
    const { assert!(N <= AT_ONCE) };
    LAST_BYTES[at % SPAN..].first_chunk().unwrap_or_else(|| unreachable!())
}
