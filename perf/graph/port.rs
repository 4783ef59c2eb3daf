//! A port in memory: receives what was put into its buffers beforehand, and gives what it sends
//! back to its pool.

use holdfast_packet::{ArrayVec, BURST, MacAddr, NoRoom, PacketBuf, Port};

/// Room in front, as an mbuf has it.
const HEADROOM: usize = 128;
/// Room in all, as an mbuf of the usual size has it.
const ROOM: usize = 2048 + HEADROOM;
/// Where the cache lines begin that 64 octets in ESP take.
const SHORT_LINES: [usize; 3] = [HEADROOM, HEADROOM + 64, HEADROOM + 128];

/// A buffer laid out like an mbuf: what describes the packet lies in memory beside its bytes, and
/// a burst is a row of pointers.
pub(crate) struct PooledBuf(Box<Block>);

#[repr(C, align(64))]
struct Block {
    start: usize,
    end: usize,
    /// Bytes begin in a cache line of their own.
    _pad: [u8; 48],
    room: [u8; ROOM],
}

impl PooledBuf {
    pub(crate) fn empty() -> Self {
        Self(Box::new(Block { start: HEADROOM, end: HEADROOM, _pad: [0; 48], room: [0; ROOM] }))
    }

    /// Makes it hold `frame`, as a NIC would.
    fn fill(&mut self, frame: &[u8]) {
        let block = &mut *self.0;
        block.start = HEADROOM;
        block.end = HEADROOM + frame.len();
        block.room[block.start..block.end].copy_from_slice(frame);
    }

    /// Asks for the lines that [`touch`](Self::touch) writes to.
    pub(crate) fn approach_all(&self) {
        self.approach();
        for line in SHORT_LINES {
            holdfast_crypto::prefetch_to_write(&self.0.room[line], 0);
        }
    }

    /// Writes to what describes it, and to the lines of a short frame with ESP.
    pub(crate) fn touch(&mut self) {
        let block = &mut *self.0;
        (block.start, block.end) = (HEADROOM, HEADROOM);
        SHORT_LINES.into_iter().for_each(|line| block.room[line] = 0);
    }
}

impl PacketBuf for PooledBuf {
    #[inline]
    fn bytes(&self) -> &[u8] {
        &self.0.room[self.0.start..self.0.end]
    }

    #[inline]
    fn bytes_mut(&mut self) -> &mut [u8] {
        let block = &mut *self.0;
        &mut block.room[block.start..block.end]
    }

    #[inline]
    fn packet_len(&self) -> usize {
        self.0.end - self.0.start
    }

    #[inline]
    fn approach(&self) {
        holdfast_crypto::prefetch_to_write(&self.0.start, 0);
    }

    #[inline]
    fn headroom(&self) -> usize {
        self.0.start
    }

    #[inline]
    fn tailroom(&self) -> usize {
        ROOM - self.0.end
    }

    #[inline]
    fn reframe(&mut self, start: usize, len: usize) -> Result<&mut [u8], NoRoom> {
        let block = &mut *self.0;
        let end = start + len;
        let bytes = block.room.get_mut(start..end).ok_or(NoRoom)?;
        (block.start, block.end) = (start, end);
        Ok(bytes)
    }
}

/// Frames that a port takes or gives at once.
type Burst = ArrayVec<PooledBuf, BURST>;

/// A port that never waits for a NIC. Bursts go through it whole, as a driver works on rows of pointers.
pub(crate) struct LoopPort {
    mac: MacAddr,
    /// The next one is the last.
    waiting: Vec<Burst>,
    /// Frames that a burst brings at most.
    burst: usize,
    sent: Vec<Burst>,
}

impl LoopPort {
    pub(crate) const fn new(mac: MacAddr) -> Self {
        Self { mac, waiting: Vec::new(), burst: BURST, sent: Vec::new() }
    }

    /// One that never brings more than so many frames at once, as a NIC whose worker has time for every one.
    pub(crate) fn with_bursts_of(self, burst: usize) -> Self {
        Self { burst, ..self }
    }

    /// Lets `frame` wait in a buffer of `pool`.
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

    /// What waits is received in the order it was put.
    pub(crate) fn ready(&mut self) {
        self.waiting.reverse();
    }

    /// Gives the buffers sent since to `pool`, and says how many they were.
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
