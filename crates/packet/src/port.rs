//! The datapath's interface to a NIC port, and an in-memory implementation.

use crate::{HeapBuf, MacAddr, Nanos, PacketBuf};
use arrayvec::ArrayVec;
use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddrV4};

/// The maximum number of packets in one receive or transmit call.
pub const BURST: usize = 64;

/// The maximum length of a frame in a long buffer, in bytes, regardless of the MTU.
///
/// This allows for a 9216-byte jumbo packet plus 256 bytes for the link header and the tunnel's
/// outer headers and trailer. Such a packet arrives in fragments and is decrypted after reassembly.
/// Buffers for the maximum IP packet size of 64 KiB would need seven times as much memory.
pub const LONG_FRAME_MAX: usize = 9_216 + 256;

/// The network, outside or inside, that a packet or address belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Side {
    /// The network facing the peers, which has the common address (cluster VIP) and carries IKE and
    /// ESP.
    Outside,
    /// The network facing the targets (backends), which carries cleartext packets.
    Inside,
}

impl Side {
    /// Both networks of the gateway, outside first.
    pub const ALL: [Self; 2] = [Self::Outside, Self::Inside];

    /// Returns 0 for outside and 1 for inside, for use as an array index.
    pub const fn index(self) -> usize {
        match self {
            Self::Outside => 0,
            Self::Inside => 1,
        }
    }

    /// Returns `outside` or `inside`, for metric labels and messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Outside => "outside",
            Self::Inside => "inside",
        }
    }
}

/// One queue of one NIC port, owned by one worker.
pub trait Port {
    /// The type of packet buffer that this port receives and sends.
    type Buf: PacketBuf;

    /// Appends received packets to `into` until `into` is full or the receive queue is empty.
    /// Returns the number of packets appended.
    fn rx(&mut self, into: &mut ArrayVec<Self::Buf, BURST>) -> usize;

    /// Sends packets from the front of `from` and removes them. Packets that do not fit in the
    /// transmit queue stay in `from`. Returns the number of packets sent. Never blocks.
    fn tx(&mut self, from: &mut ArrayVec<Self::Buf, BURST>) -> usize;

    /// Lets the driver send its own control frames. Some drivers only do so during a transmit call;
    /// the bonding driver sends LACP frames this way. Call this at least about ten times per
    /// second.
    fn send_control_frames(&mut self) {}

    /// Asks for later frames to `destination` to arrive at `worker`. A port may ignore this.
    fn steer(&mut self, _now: Nanos, _destination: Destination, _worker: u32) {}

    /// Allocates a buffer of `len` bytes with unspecified contents and headroom for all headers.
    /// Returns `None` if the pool is empty or `len` exceeds the buffer size.
    fn alloc(&mut self, len: usize) -> Option<Self::Buf>;

    /// Allocates a packet buffer for a jumbo frame, with `len` bytes of unspecified contents
    /// followed by [`crate::TAILROOM`].
    ///
    /// Such a long buffer holds a frame of up to [`LONG_FRAME_MAX`] bytes, regardless of the port's
    /// normal buffer size. There are only a few long buffers. Returns `None` if none is free or the
    /// port has none.
    fn alloc_long(&mut self, _len: usize) -> Option<Self::Buf> {
        None
    }

    /// Returns the port's MAC address.
    fn mac(&self) -> MacAddr;

    /// Returns the size of the largest IP packet that the port sends, in bytes, excluding the
    /// Ethernet header.
    fn mtu(&self) -> u16;
}

/// The part of a cleartext packet's destination that decides which SA encrypts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    /// The address of a peer, or of a host behind one.
    Host(IpAddr),
    /// A TCP or UDP port of a NAT address, which stands for its whole block.
    NatPort(SocketAddrV4),
}

impl Destination {
    /// The number of ports in a block. A block begins at a multiple of this number.
    pub const BLOCK_PORTS: u16 = 64;
}

/// The capacity of each queue of a [`MemoryPort`], in frames. A full queue rejects frames like a
/// full NIC ring.
pub const MEMORY_PORT_QUEUE_FRAMES: usize = 4096;

/// The size in bytes, excluding headroom, of a normal [`MemoryPort`] buffer, unless the MTU
/// requires more. NIC buffers have the same size.
const DATA_ROOM: usize = 2048;
/// The bytes reserved for link-layer headers if a port's packet buffer size is derived from its
/// MTU.
const LINK_ROOM: usize = 64;

/// An in-memory port with a receive and a transmit queue, for tests and the simulator. Its buffers
/// have the same size limits as those of a NIC port.
#[derive(Debug)]
pub struct MemoryPort {
    mac: MacAddr,
    mtu: u16,
    received: VecDeque<HeapBuf>,
    sent: VecDeque<HeapBuf>,
    rx_limit: usize,
    tx_limit: usize,
    buffers_left: usize,
}

impl MemoryPort {
    /// Creates an in-memory test port with empty queues.
    pub fn new(mac: MacAddr, mtu: u16) -> Self {
        Self {
            mac,
            mtu,
            received: VecDeque::new(),
            sent: VecDeque::new(),
            rx_limit: BURST,
            tx_limit: MEMORY_PORT_QUEUE_FRAMES,
            buffers_left: usize::MAX,
        }
    }

    /// Adds a copy of `frame` to the receive queue. Returns false if the queue is full.
    pub fn deliver(&mut self, frame: &[u8]) -> bool {
        self.deliver_buf(HeapBuf::from_frame(frame))
    }

    /// Adds `buf` to the receive queue without copying. Returns false if the queue is full.
    pub fn deliver_buf(&mut self, buf: HeapBuf) -> bool {
        let room = self.received.len() < MEMORY_PORT_QUEUE_FRAMES;
        if room {
            self.received.push_back(buf);
        }
        room
    }

    /// Removes and returns all frames that this in-memory port has sent so far, oldest first.
    pub fn take_sent(&mut self) -> Vec<Vec<u8>> {
        self.sent.drain(..).map(HeapBuf::into_vec).collect()
    }

    /// Returns the number of frames in the receive queue.
    pub fn waiting(&self) -> usize {
        self.received.len()
    }

    /// Limits each receive call to `frames` frames, as some drivers do.
    pub fn limit_rx(&mut self, frames: usize) {
        self.rx_limit = frames;
    }

    /// Limits the transmit queue to `frames` frames, to simulate a full NIC ring.
    pub fn limit_tx(&mut self, frames: usize) {
        self.tx_limit = frames.min(MEMORY_PORT_QUEUE_FRAMES);
    }

    fn grant(&mut self, len: usize) -> Option<HeapBuf> {
        self.buffers_left = self.buffers_left.checked_sub(1)?;
        Some(HeapBuf::zeroed(len))
    }

    /// Allows only `buffers` more allocations, to simulate an exhausted buffer pool.
    pub fn limit_alloc(&mut self, buffers: usize) {
        self.buffers_left = buffers;
    }
}

impl Port for MemoryPort {
    type Buf = HeapBuf;

    fn rx(&mut self, into: &mut ArrayVec<HeapBuf, BURST>) -> usize {
        let n = into.remaining_capacity().min(self.received.len()).min(self.rx_limit);
        into.extend(self.received.drain(..n));
        n
    }

    fn tx(&mut self, from: &mut ArrayVec<HeapBuf, BURST>) -> usize {
        let n = from.len().min(self.tx_limit.saturating_sub(self.sent.len()));
        self.sent.extend(from.drain(..n));
        n
    }

    fn alloc(&mut self, len: usize) -> Option<HeapBuf> {
        let room = DATA_ROOM.max(usize::from(self.mtu) + LINK_ROOM);
        if len <= room { self.grant(len) } else { None }
    }

    fn alloc_long(&mut self, len: usize) -> Option<HeapBuf> {
        if len <= LONG_FRAME_MAX { self.grant(len) } else { None }
    }

    fn mac(&self) -> MacAddr {
        self.mac
    }

    fn mtu(&self) -> u16 {
        self.mtu
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port() -> MemoryPort {
        MemoryPort::new(MacAddr([2, 0, 0, 0, 0, 1]), 1500)
    }

    #[test]
    fn in_memory_mock_nic_receives_at_most_one_burst_of_packets_per_call() {
        let mut port = port();
        for i in 0..70u8 {
            assert!(port.deliver(&[i]));
        }
        let mut burst = ArrayVec::new();
        assert_eq!(port.rx(&mut burst), BURST);
        assert_eq!(burst[0].bytes(), [0]);
        assert_eq!(port.rx(&mut burst), 0);
        assert_eq!(port.waiting(), 6);
    }

    #[test]
    fn in_memory_mock_nic_leaves_unsent_packets_with_the_caller() {
        let mut port = port();
        port.limit_tx(2);
        let mut burst: ArrayVec<HeapBuf, BURST> =
            (0..3u8).map(|i| HeapBuf::from_frame(&[i])).collect();
        assert_eq!(port.tx(&mut burst), 2);
        assert_eq!(burst.len(), 1);
        assert_eq!(burst[0].bytes(), [2]);
        assert_eq!(port.take_sent(), [vec![0], vec![1]]);
    }

    #[test]
    fn in_memory_mock_nic_fails_to_allocate_when_its_buffer_pool_is_empty() {
        let mut port = port();
        port.limit_alloc(1);
        assert!(port.alloc(10).is_some());
        assert!(port.alloc(10).is_none());
    }

    #[test]
    fn in_memory_mock_nic_has_the_buffer_size_limits_of_a_real_nic() {
        let mut port = port();
        assert!(port.alloc(2048).is_some() && port.alloc(2049).is_none());
        let long = port.alloc_long(LONG_FRAME_MAX).unwrap();
        assert!(long.tailroom() >= crate::TAILROOM);
        assert!(port.alloc_long(LONG_FRAME_MAX + 1).is_none());
        assert!(MemoryPort::new(MacAddr::ZERO, 9000).alloc(9014).is_some());
    }
}
