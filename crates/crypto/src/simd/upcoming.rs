//! Prefetches the data of the packets that a burst processes next, because a NIC leaves frames
//! outside the core's caches.
//!
//! A core has room for about a dozen prefetches in flight, and stalls on further ones. So only the
//! head of a packet is prefetched at once. The kernel of an earlier long packet fetches the rest, a
//! few lines with each group of blocks. For uncached packets of 1420 bytes on Zen 4, that takes 30%
//! fewer cycles than prefetching all lines at once.

use super::blocks::prefetch_l1;

const LINE: usize = 64;

/// The number of bytes at the start of a packet that need no prefetching, because reading the
/// headers has already brought them into the CPU cache.
const HEADERS_LEN: usize = LINE;

/// The maximum number of cache lines of packet data that are prefetched at once.
const LINES_AT_ONCE: usize = 10;

/// The offset at which the part of a packet that [`prefetch_head`] prefetches ends, in bytes.
const HEAD_LEN: usize = HEADERS_LEN + LINES_AT_ONCE * LINE;

/// Prefetches the head of a packet, unless the packet is so short that it was loaded with its
/// headers.
#[inline(always)]
pub(super) fn prefetch_head(data: &[u8]) {
    if let Some(rest) = data.get(HEADERS_LEN..).filter(|rest| rest.len() > LINE) {
        prefetch_some(rest);
    }
}

#[inline(always)]
fn prefetch_some(data: &[u8]) {
    // One more line covers a misaligned end and the tag.
    data.first()
        .into_iter()
        .for_each(|first| prefetch_l1(first, (data.len().div_ceil(LINE) + 1).min(LINES_AT_ONCE)));
}

/// The address in a later packet that a cipher kernel prefetches next. It is never dereferenced.
#[derive(Clone, Copy)]
pub(super) struct Upcoming(*const u8);

impl Upcoming {
    /// Returns a dummy prefetch address for use when there is no later packet to prefetch: the
    /// `data` that the cipher kernel is about to read anyway.
    #[inline(always)]
    pub(super) const fn none(data: &[u8]) -> Self {
        Self(data.as_ptr())
    }

    /// Arranges for a `later` packet of the burst to be prefetched while `data` is encrypted or
    /// decrypted. The start of that packet is prefetched separately.
    #[inline(always)]
    pub(super) fn during(data: &[u8], later: Option<&[u8]>) -> Self {
        match later.and_then(|later| later.get(HEAD_LEN..)) {
            Some(rest) if data.len() > HEAD_LEN => Self(rest.as_ptr()),
            rest => {
                rest.into_iter().for_each(prefetch_some);
                Self::none(data)
            }
        }
    }

    /// Prefetches the next `lines` cache lines of a later packet in the burst.
    #[inline(always)]
    pub(super) fn fetch(&mut self, lines: usize) {
        super::blocks::prefetch_address(self.0, lines);
        self.0 = self.0.wrapping_add(lines * LINE);
    }
}
