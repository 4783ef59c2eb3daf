//! An in-memory port. It receives frames that were queued beforehand, and keeps transmitted buffers
//! so that they can be returned to the pool.

use holdfast_packet::{ArrayVec, BURST, MacAddr, NoRoom, PacketBuf, Port};

/// The free space before the data in a packet buffer, in bytes, as in a DPDK mbuf.
const HEADROOM: usize = 128;
/// The total buffer size in bytes, as in a DPDK mbuf of the default size.
const BUFFER_SIZE: usize = 2048 + HEADROOM;

/// A packet buffer laid out like a DPDK mbuf: the metadata is stored next to the packet data, and a
/// burst is an array of pointers.
pub(crate) struct PooledBuf(Box<Block>);

#[repr(C, align(64))]
struct Block {
    start: usize,
    end: usize,
    /// Padding that makes the packet data start in its own cache line.
    _pad: [u8; 48],
    data: [u8; BUFFER_SIZE],
}

impl PooledBuf {
    pub(crate) fn empty() -> Self {
        Self(Box::new(Block {
            start: HEADROOM,
            end: HEADROOM,
            _pad: [0; 48],
            data: [0; BUFFER_SIZE],
        }))
    }

    /// Copies `frame` into this packet buffer, as a receiving NIC would.
    fn fill(&mut self, frame: &[u8]) {
        let block = &mut *self.0;
        block.start = HEADROOM;
        block.end = HEADROOM + frame.len();
        block.data[block.start..block.end].copy_from_slice(frame);
    }
}

impl PacketBuf for PooledBuf {
    #[inline]
    fn bytes(&self) -> &[u8] {
        &self.0.data[self.0.start..self.0.end]
    }

    #[inline]
    fn bytes_mut(&mut self) -> &mut [u8] {
        let block = &mut *self.0;
        &mut block.data[block.start..block.end]
    }

    #[inline]
    fn packet_len(&self) -> usize {
        self.0.end - self.0.start
    }

    #[inline]
    fn prefetch(&self) {
        holdfast_crypto::prefetch_to_write(&self.0.start, 0);
    }

    #[inline]
    fn headroom(&self) -> usize {
        self.0.start
    }

    #[inline]
    fn tailroom(&self) -> usize {
        BUFFER_SIZE - self.0.end
    }

    #[inline]
    fn reframe(&mut self, start: usize, len: usize) -> Result<&mut [u8], NoRoom> {
        let block = &mut *self.0;
        let end = start + len;
        let bytes = block.data.get_mut(start..end).ok_or(NoRoom)?;
        (block.start, block.end) = (start, end);
        Ok(bytes)
    }
}

/// The frames that a port receives or transmits in one call.
type Burst = ArrayVec<PooledBuf, BURST>;

/// An in-memory network port for benchmarks, which never waits for a NIC. It moves whole bursts, as
/// a driver moves arrays of pointers.
pub(crate) struct LoopPort {
    mac: MacAddr,
    /// The bursts of frames that wait to be received from the in-memory port. The last element is
    /// received next.
    waiting: Vec<Burst>,
    /// The maximum number of frames in a burst that is received from the in-memory port.
    burst: usize,
    sent: Vec<Burst>,
}

impl LoopPort {
    pub(crate) const fn new(mac: MacAddr) -> Self {
        Self { mac, waiting: Vec::new(), burst: BURST, sent: Vec::new() }
    }

    /// Limits each received burst to `burst` frames, as on a NIC whose worker keeps up with the
    /// traffic.
    pub(crate) fn with_bursts_of(self, burst: usize) -> Self {
        Self { burst, ..self }
    }

    /// Copies `frame` into a buffer from `pool` and queues it for reception.
    pub(crate) fn put(&mut self, frame: &[u8], pool: &mut Vec<PooledBuf>) {
        let mut buf = pool.pop().unwrap_or_else(PooledBuf::empty);
        buf.fill(frame);
        if self.waiting.last().is_none_or(|last| last.len() >= self.burst) {
            self.waiting.push(Burst::new());
        }
        if let Some(burst) = self.waiting.last_mut() {
            burst.push(buf);
        }
    }

    /// Prepares the in-memory port's queued frames to be received in the order in which they were
    /// queued.
    pub(crate) fn ready(&mut self) {
        self.waiting.reverse();
    }

    /// Moves to `pool` the packet buffers that the in-memory port has transmitted since the last
    /// call, and returns their number.
    pub(crate) fn take_sent(&mut self, pool: &mut Vec<PooledBuf>) -> usize {
        let before = pool.len();
        pool.extend(self.sent.drain(..).flatten());
        pool.len() - before
    }
}

impl Port for LoopPort {
    type Buf = PooledBuf;

    fn rx(&mut self, into: &mut Burst) -> usize {
        assert!(into.is_empty(), "a worker receives into an empty burst");
        if let Some(burst) = self.waiting.pop() {
            *into = burst;
        }
        into.len()
    }

    fn tx(&mut self, from: &mut Burst) -> usize {
        let sent = from.len();
        self.sent.push(std::mem::take(from));
        sent
    }

    fn alloc(&mut self, _len: usize) -> Option<PooledBuf> {
        None
    }

    fn mac(&self) -> MacAddr {
        self.mac
    }

    fn mtu(&self) -> u16 {
        1500
    }
}
