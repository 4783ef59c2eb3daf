//! The daemon's kinds of port.

use holdfast_datapath::TrunkPort;
use holdfast_dpdk_wrap::{Mbuf, Mempool, QueuePair};
use holdfast_netdev::Queue;
use holdfast_packet::{ArrayVec, BURST, Destination, MacAddr, Nanos, Port};

/// A worker's queues on either kind of port.
#[derive(Debug)]
#[repr(u8)] // A plain tag is cheaper to test in each burst than one in a niche.
pub enum AnyQueue {
    /// The queues of a DPDK port.
    Dpdk(QueuePair),
    /// The sockets of an interface that is shared with the kernel.
    Shared {
        /// The sockets.
        queue: Box<Queue>,
        /// The pool into which frames are copied.
        packets: Mempool,
        /// The pool for frames that do not fit into a buffer of `packets`.
        long: Mempool,
    },
    /// The substitute for the queues of a port that is being repaired. It passes nothing.
    Closed,
}

impl Port for AnyQueue {
    type Buf = Mbuf;

    #[inline]
    fn rx(&mut self, into: &mut ArrayVec<Mbuf, BURST>) -> usize {
        match self {
            Self::Dpdk(queue) => queue.rx(into),
            Self::Shared { queue, packets, long } => {
                // The kernel's MTU may be larger than the port's. The sender then needs an ICMP error.
                queue.receive(into, |len| packets.alloc(len).or_else(|| long.alloc(len)))
            }
            Self::Closed => 0,
        }
    }

    #[inline]
    fn tx(&mut self, from: &mut ArrayVec<Mbuf, BURST>) -> usize {
        match self {
            Self::Dpdk(queue) => queue.tx(from),
            Self::Shared { queue, .. } => queue.send(from),
            Self::Closed => 0,
        }
    }

    fn send_control_frames(&mut self) {
        if let Self::Dpdk(queue) = self {
            queue.send_control_frames();
        }
    }

    fn steer(&mut self, now: Nanos, destination: Destination, worker: u32) {
        if let Self::Shared { queue, .. } = self {
            queue.steer(now, destination, worker);
        }
    }

    fn alloc(&mut self, len: usize) -> Option<Mbuf> {
        match self {
            Self::Dpdk(queue) => queue.alloc(len),
            Self::Shared { packets, .. } => packets.alloc(len),
            Self::Closed => None,
        }
    }

    fn alloc_long(&mut self, len: usize) -> Option<Mbuf> {
        match self {
            Self::Dpdk(queue) => queue.alloc_long(len),
            Self::Shared { long, .. } => long.alloc(len),
            Self::Closed => None,
        }
    }

    fn mac(&self) -> MacAddr {
        match self {
            Self::Dpdk(queue) => queue.mac(),
            Self::Shared { queue, .. } => queue.mac(),
            Self::Closed => MacAddr::ZERO,
        }
    }

    fn mtu(&self) -> u16 {
        match self {
            Self::Dpdk(queue) => queue.mtu(),
            Self::Shared { queue, .. } => queue.mtu(),
            Self::Closed => 0,
        }
    }
}

/// A port whose queues can be taken away for a repair.
pub(crate) trait Repairable: Port<Buf = Mbuf> {
    fn swap(&mut self, other: &mut AnyQueue);

    /// See [`Queue::expect_frames`]. A DPDK port looks for frames in every poll.
    fn expect_frames(&mut self) {}

    /// See [`TrunkPort::has_frames_aside`].
    fn has_frames_aside(&self) -> bool {
        false
    }
}

impl Repairable for AnyQueue {
    fn swap(&mut self, other: &mut AnyQueue) {
        std::mem::swap(self, other);
    }

    fn expect_frames(&mut self) {
        if let Self::Shared { queue, .. } = self {
            queue.expect_frames();
        }
    }
}

impl Repairable for TrunkPort<AnyQueue> {
    fn swap(&mut self, other: &mut AnyQueue) {
        self.with_queue(|queue| queue.swap(other));
    }

    fn expect_frames(&mut self) {
        self.with_queue(AnyQueue::expect_frames);
    }

    fn has_frames_aside(&self) -> bool {
        Self::has_frames_aside(self)
    }
}

impl Repairable for QueuePair {
    /// Does nothing, because the port to a target on this host is no NIC and is never reopened.
    fn swap(&mut self, _: &mut AnyQueue) {}
}

/// A port of any type. An indirect call per burst is cheaper than a second copy of the worker.
pub(crate) struct AnyPort(pub(crate) Box<dyn Repairable>);

impl AnyPort {
    pub(crate) fn new(port: impl Repairable + 'static) -> Self {
        Self(Box::new(port))
    }
}

impl Port for AnyPort {
    type Buf = Mbuf;

    fn rx(&mut self, into: &mut ArrayVec<Mbuf, BURST>) -> usize {
        self.0.rx(into)
    }

    fn tx(&mut self, from: &mut ArrayVec<Mbuf, BURST>) -> usize {
        self.0.tx(from)
    }

    fn send_control_frames(&mut self) {
        self.0.send_control_frames();
    }

    fn steer(&mut self, now: Nanos, destination: Destination, worker: u32) {
        self.0.steer(now, destination, worker);
    }

    fn alloc(&mut self, len: usize) -> Option<Mbuf> {
        self.0.alloc(len)
    }

    fn alloc_long(&mut self, len: usize) -> Option<Mbuf> {
        self.0.alloc_long(len)
    }

    fn mac(&self) -> MacAddr {
        self.0.mac()
    }

    fn mtu(&self) -> u16 {
        self.0.mtu()
    }
}
