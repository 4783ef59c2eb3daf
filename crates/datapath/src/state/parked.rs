//! The storage of one packet that waits in a worker's queue.
//!
//! Packet buffers lie 2 KiB or more apart, so each packet of a long queue costs misses in the cache
//! and the TLB: when its buffer is filled, and again when it is released. For a short packet that is
//! more than its decryption costs, and the worker could not catch up. A long queue therefore copies
//! short packets into its own sequential memory and frees their buffers, which stay in the cache.
//!
//! A copied packet still counts as one holding buffer, so that a buffer is free for its release.

use holdfast_packet::PacketBuf;

/// The queue length from which short packets are copied. A shorter queue fits into the cache.
pub(crate) const COPIED_FROM_PACKETS: usize = 1_024;

/// The longest frame that is copied. It covers a 64-byte packet in ESP over IPv6. Longer packets
/// arrive at lower rates, and their cipher hides the misses.
const COPIED_BYTES_MAX: usize = 160;

/// A waiting packet, in its buffer or as a copy.
#[derive(Debug)]
pub(crate) enum Parked<B> {
    Buffer(B),
    /// The packet is the `len` bytes that follow `headers` bytes of outer headers.
    Copied {
        bytes: [u8; COPIED_BYTES_MAX],
        headers: u8,
        len: u8,
    },
}

impl<B: PacketBuf> Parked<B> {
    /// Parks a packet behind `waiting` others. The `headers` bytes in front of it are kept too.
    #[inline(always)]
    pub(crate) fn new(mut buf: B, headers: usize, waiting: usize) -> Self {
        let len = buf.packet_len();
        if waiting < COPIED_FROM_PACKETS || headers + len > COPIED_BYTES_MAX {
            return Self::Buffer(buf);
        }
        // A copy of constant length takes only a few instructions.
        let start = buf.headroom().checked_sub(headers);
        let whole = start.and_then(|start| buf.reframe(start, COPIED_BYTES_MAX).ok());
        match whole.and_then(|whole| whole.first_chunk()) {
            Some(bytes) => Self::Copied { bytes: *bytes, headers: headers as u8, len: len as u8 },
            None => Self::Buffer(buf),
        }
    }

    /// Returns the packet's buffer, unless the packet was copied.
    #[inline]
    pub(crate) const fn buffer(&self) -> Option<&B> {
        match self {
            Self::Buffer(buf) => Some(buf),
            Self::Copied { .. } => None,
        }
    }

    /// Returns the packet in a buffer, or `None` if it needs one and `alloc` has none.
    #[inline(always)]
    pub(crate) fn into_buffer(self, alloc: impl FnOnce(usize) -> Option<B>) -> Option<B> {
        match self {
            Self::Buffer(buf) => Some(buf),
            Self::Copied { bytes, headers, len } => {
                let mut buf = alloc(COPIED_BYTES_MAX)?;
                *buf.bytes_mut().first_chunk_mut()? = bytes;
                buf.narrow(headers.into(), len.into());
                Some(buf)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_packet::HeapBuf;

    fn parked(frame: &[u8], headers: usize, waiting: usize) -> Parked<HeapBuf> {
        let mut buf = HeapBuf::from_frame(frame);
        buf.trim_front(headers);
        Parked::new(buf, headers, waiting)
    }

    #[test]
    fn only_a_short_packet_in_a_long_queue_gives_up_its_buffer() {
        let is_copied = |len, waiting| parked(&vec![1; len], 34, waiting).buffer().is_none();
        assert!(is_copied(COPIED_BYTES_MAX, COPIED_FROM_PACKETS));
        assert!(!is_copied(COPIED_BYTES_MAX + 1, COPIED_FROM_PACKETS));
        assert!(!is_copied(COPIED_BYTES_MAX, COPIED_FROM_PACKETS - 1));
    }

    #[test]
    fn a_copied_packet_comes_back_with_its_outer_headers() {
        let frame: Vec<u8> = (0..100).collect();
        let copied = parked(&frame, 34, COPIED_FROM_PACKETS);
        let mut buf = copied.into_buffer(|len| Some(HeapBuf::zeroed(len))).unwrap();
        assert_eq!(buf.bytes(), &frame[34..]);
        buf.prepend(34).unwrap();
        assert_eq!(buf.bytes(), frame);
    }

    #[test]
    fn a_buffer_that_is_too_small_for_the_copy_is_kept_unchanged() {
        let parked = Parked::new(HeapBuf::with_room(&[7; 60], 0, 0), 0, COPIED_FROM_PACKETS);
        assert_eq!(parked.buffer().map(PacketBuf::bytes), Some(&[7; 60][..]));
    }
}
