//! Packet buffers: contiguous bytes with headroom and tailroom.

/// The headroom of a new packet, in bytes. Tunnel mode ESP in UDP needs 20 + 8 + 8 + 8.
pub const HEADROOM: usize = 128;
/// The tailroom of a new packet, in bytes. ESP needs at most 3 padding + 2 trailer + 16 ICV.
pub const TAILROOM: usize = 128;

/// The error for a buffer with too little headroom or tailroom. The buffer is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the packet buffer has no room for this header or trailer")]
pub struct NoRoom;

/// One packet in one contiguous segment.
///
/// ```text
///   |<- headroom ->|<--- packet --->|<- tailroom ->|
///   0            start          start + len
/// ```
///
/// The datapath is generic over this trait, so DPDK mbufs and the heap buffers used in tests go
/// through the same code. Bytes added to the packet are not cleared; the caller must overwrite
/// them.
pub trait PacketBuf: Send {
    /// Returns the bytes of the packet in the buffer, without headroom and tailroom.
    fn bytes(&self) -> &[u8];
    /// Returns the packet's bytes for modification in place.
    fn bytes_mut(&mut self) -> &mut [u8];
    /// Returns the packet length, in bytes.
    #[inline]
    fn packet_len(&self) -> usize {
        self.bytes().len()
    }
    /// Returns the packet's offset in the buffer, which is the number of bytes that
    /// [`PacketBuf::prepend`] can add.
    fn headroom(&self) -> usize;
    /// Returns the number of bytes that [`PacketBuf::append`] can add.
    fn tailroom(&self) -> usize;
    /// Sets the packet to the `len` bytes at offset `start` from the start of the buffer, and
    /// returns those bytes.
    ///
    /// # Errors
    /// Returns [`NoRoom`] and changes nothing if the range extends beyond the buffer.
    fn reframe(&mut self, start: usize, len: usize) -> Result<&mut [u8], NoRoom>;

    /// Prefetches the buffer's metadata, which may be in another core's cache. Does not block.
    #[inline]
    fn prefetch(&self) {}

    /// Grows the packet by `n` bytes at the front.
    ///
    /// # Errors
    /// Returns [`NoRoom`] and changes nothing if the headroom is less than `n`.
    #[inline]
    fn prepend(&mut self, n: usize) -> Result<(), NoRoom> {
        let start = self.headroom().checked_sub(n).ok_or(NoRoom)?;
        self.reframe(start, self.bytes().len() + n).map(|_| ())
    }

    /// Grows the packet by `n` bytes at the back.
    ///
    /// # Errors
    /// Returns [`NoRoom`] and changes nothing if the tailroom is less than `n`.
    #[inline]
    fn append(&mut self, n: usize) -> Result<(), NoRoom> {
        let len = self.bytes().len().checked_add(n).ok_or(NoRoom)?;
        self.reframe(self.headroom(), len).map(|_| ())
    }

    /// Removes up to `n` bytes from the front of the packet.
    #[inline]
    fn trim_front(&mut self, n: usize) {
        self.narrow(n, usize::MAX);
    }

    /// Removes up to `n` bytes from the back of the packet.
    #[inline]
    fn trim_back(&mut self, n: usize) {
        self.narrow(0, self.bytes().len().saturating_sub(n));
    }

    /// Shrinks the packet to at most `len` bytes, beginning at offset `start` in the packet.
    #[inline]
    fn narrow(&mut self, start: usize, len: usize) {
        let old = self.bytes().len();
        let start = start.min(old);
        // This cannot fail: the new range lies within the old one.
        let _ = self.reframe(self.headroom() + start, len.min(old - start));
    }
}

/// A packet buffer backed by a `Vec`, for tests and the simulator.
#[derive(Clone, PartialEq, Eq)]
pub struct HeapBuf {
    storage: Vec<u8>,
    start: usize,
    end: usize,
}

impl HeapBuf {
    /// Creates a buffer with a copy of `frame`, [`HEADROOM`] and [`TAILROOM`].
    pub fn from_frame(frame: &[u8]) -> Self {
        Self::with_room(frame, HEADROOM, TAILROOM)
    }

    /// Creates a buffer with `len` zero bytes, [`HEADROOM`] and [`TAILROOM`].
    pub fn zeroed(len: usize) -> Self {
        Self::with_room(&vec![0; len], HEADROOM, TAILROOM)
    }

    /// Creates a buffer with a copy of `frame` and exactly the given headroom and tailroom.
    pub fn with_room(frame: &[u8], headroom: usize, tailroom: usize) -> Self {
        let mut storage = vec![0; headroom];
        storage.extend_from_slice(frame);
        storage.resize(storage.len() + tailroom, 0);
        Self { storage, start: headroom, end: headroom + frame.len() }
    }

    /// Replaces the packet with `frame` and resets the headroom to [`HEADROOM`], reusing the
    /// buffer's memory. Allocates only if the memory is too small for the frame and [`TAILROOM`].
    pub fn refill(&mut self, frame: &[u8]) {
        let end = HEADROOM.saturating_add(frame.len());
        let needed = end.saturating_add(TAILROOM);
        if self.storage.len() < needed {
            self.storage.resize(needed, 0);
        }
        if let Some(room) = self.storage.get_mut(HEADROOM..end) {
            room.copy_from_slice(frame);
        }
        (self.start, self.end) = (HEADROOM, end);
    }

    /// Returns the packet's bytes, without headroom and tailroom.
    pub fn into_vec(mut self) -> Vec<u8> {
        self.storage.truncate(self.end);
        self.storage.drain(..self.start);
        self.storage
    }
}

impl std::fmt::Debug for HeapBuf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "HeapBuf({} bytes)", self.end - self.start)
    }
}

impl PacketBuf for HeapBuf {
    fn bytes(&self) -> &[u8] {
        self.storage.get(self.start..self.end).unwrap_or_default()
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        self.storage.get_mut(self.start..self.end).unwrap_or_default()
    }

    fn headroom(&self) -> usize {
        self.start
    }

    fn tailroom(&self) -> usize {
        self.storage.len() - self.end
    }

    fn reframe(&mut self, start: usize, len: usize) -> Result<&mut [u8], NoRoom> {
        let end = start.checked_add(len).ok_or(NoRoom)?;
        let bytes = self.storage.get_mut(start..end).ok_or(NoRoom)?;
        (self.start, self.end) = (start, end);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn packet_buffer_prepend_and_append_are_limited_by_headroom_and_tailroom() {
        let mut buf = HeapBuf::with_room(b"abc", 2, 1);
        assert_eq!(buf.prepend(3), Err(NoRoom));
        assert_eq!(buf.append(2), Err(NoRoom));
        assert_eq!(buf.bytes(), b"abc");
        buf.prepend(2).unwrap();
        buf.append(1).unwrap();
        assert_eq!((buf.bytes().len(), buf.headroom(), buf.tailroom()), (6, 0, 0));
    }

    #[test]
    fn refill_resets_the_packet_buffer_and_reuses_its_memory() {
        let mut buf = HeapBuf::with_room(&[1; 100], HEADROOM, TAILROOM);
        let memory = buf.storage.as_ptr();
        buf.prepend(28).unwrap();
        buf.trim_back(50);
        for frame in [&[2; 60][..], &[3; 100]] {
            buf.refill(frame);
            assert_eq!((buf.bytes(), buf.headroom()), (frame, HEADROOM));
            assert!(buf.tailroom() >= TAILROOM && buf.storage.as_ptr() == memory);
        }
        buf.refill(&[4; 2000]);
        assert_eq!((buf.bytes(), buf.tailroom()), (&[4; 2000][..], TAILROOM));
    }

    #[test]
    fn packet_buffer_trimming_is_clamped_to_the_packet_length() {
        let mut buf = HeapBuf::from_frame(b"abcdef");
        buf.trim_front(2);
        buf.trim_back(1);
        assert_eq!(buf.bytes(), b"cde");
        buf.narrow(1, 99);
        assert_eq!(buf.bytes(), b"de");
        buf.narrow(0, 1);
        assert_eq!(buf.bytes(), b"d");
        buf.trim_front(99);
        assert_eq!(buf.bytes(), b"");
        buf.trim_back(99);
        assert_eq!(buf.into_vec(), b"");
    }

    proptest! {
        #[test]
        fn packet_buffer_operations_preserve_the_total_capacity(
            ops in prop::collection::vec((0u8..4, 0usize..300), 0..40),
        ) {
            let mut buf = HeapBuf::from_frame(&[7; 100]);
            let whole = buf.headroom() + buf.bytes().len() + buf.tailroom();
            for (op, n) in ops {
                match op {
                    0 => { let _ = buf.prepend(n); }
                    1 => { let _ = buf.append(n); }
                    2 => buf.trim_front(n),
                    _ => buf.trim_back(n),
                }
                prop_assert_eq!(buf.headroom() + buf.bytes().len() + buf.tailroom(), whole);
            }
        }
    }
}
