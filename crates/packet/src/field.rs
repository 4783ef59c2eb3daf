//! Helpers that read and write header fields without indexing.
//!
//! A view validates its length when it is created, so views never reach the fallbacks here (return
//! zero, or do nothing). The fallbacks ensure that input from the network cannot cause a panic.

/// Returns the big-endian `u16` at offset `at`, or 0 if it is out of bounds.
#[inline]
pub(crate) fn u16_at(bytes: &[u8], at: usize) -> u16 {
    array_at(bytes, at).map_or(0, u16::from_be_bytes)
}

/// Returns the big-endian `u32` at offset `at`, or 0 if it is out of bounds.
#[inline]
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    array_at(bytes, at).map_or(0, u32::from_be_bytes)
}

/// Returns the byte at offset `at`, or 0 if it is out of bounds.
#[inline]
pub(crate) fn u8_at(bytes: &[u8], at: usize) -> u8 {
    bytes.get(at).copied().unwrap_or(0)
}

/// Returns the `N` bytes at offset `at`, or `None` if they are out of bounds.
#[inline]
pub(crate) fn array_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

/// Returns the bytes from offset `at` to the end, or an empty slice if `at` is out of bounds.
#[inline]
pub(crate) fn rest(bytes: &[u8], at: usize) -> &[u8] {
    bytes.get(at..).unwrap_or_default()
}

/// Writes the bytes `value` at offset `at` of a packet. Does nothing if `value` does not fit.
#[inline]
pub(crate) fn put(bytes: &mut [u8], at: usize, value: &[u8]) {
    if let Some(slot) = bytes.get_mut(at..).and_then(|tail| tail.get_mut(..value.len())) {
        slot.copy_from_slice(value);
    }
}

/// Writes the serialized header `value` to the start of the buffer `into`. Used by the `emit`
/// methods.
pub(crate) fn emit(into: &mut [u8], value: &[u8]) -> Result<(), crate::WireError> {
    into.get_mut(..value.len()).ok_or(crate::WireError::Truncated)?.copy_from_slice(value);
    Ok(())
}
