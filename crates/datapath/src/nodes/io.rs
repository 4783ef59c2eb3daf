//! A worker's ports and their transmit queues.

use crate::capture::Tap;
use crate::control::counters::{Counters, Metric};
use crate::control::lease::LeaseCell;
use crate::worker::Context;
use arrayvec::ArrayVec;
use holdfast_crypto::prefetch_near;
use holdfast_ipsec::DropReason;
use holdfast_packet::fragment::{FragmentRef, Fragments};
use holdfast_packet::{
    BURST, MacAddr, Nanos, PacketBuf, Port, Side, TAILROOM, ethernet, ipv4, offload,
};
use std::cell::Cell;
use std::sync::Arc;

/// The number of frames from which a received burst counts as [`Metric::LongBursts`]. Some drivers
/// deliver at most 32 frames at once, and two VLANs may share those.
pub(crate) const LONG_BURST: usize = 16;

/// The final lease check before frames are transmitted.
///
/// A process can be paused between checking the lease and sending, and resume long after the lease
/// has ended (SIGSTOP, a paused virtual machine). So the lease is compared with the clock again
/// just before each burst is passed to the port: once per burst, not per packet.
///
/// A pause between this check and the transmit call can still let one burst per port through. No
/// other owner uses that burst's sequence numbers, and the new owner's next announcement makes the
/// burst harmless. The same applies to frames that a port has accepted but not sent: a driver may
/// keep them until its link is up again.
pub(crate) struct Guard {
    lease: LeaseCell,
    clock: fn() -> Nanos,
    /// Whether the frames in the worker's transmit queues may be sent only with a valid ownership
    /// lease.
    leased: bool,
    /// The last reading of the clock in the worker's current poll, taken to check the ownership
    /// lease before sending.
    read_at: Cell<Option<Nanos>>,
}

impl Guard {
    pub(crate) fn new(lease: LeaseCell, clock: fn() -> Nanos) -> Self {
        Self { lease, clock, leased: false, read_at: Cell::new(None) }
    }

    fn allows(&self) -> bool {
        !self.leased || {
            let now = (self.clock)();
            self.read_at.set(Some(now));
            self.lease.valid(now)
        }
    }
}

/// A port and the burst that is queued for transmission on it.
struct Queue<P: Port> {
    port: P,
    /// The MTU of the port, which packets would otherwise read with an indirect call.
    mtu: u16,
    /// The network side (outside or inside) of the port, or `None` for the port to the target on
    /// this host.
    side: Option<Side>,
    outgoing: ArrayVec<P::Buf, BURST>,
    /// Whether frames that the network port refuses to transmit are kept for the next flush; see
    /// [`Io::retry_refused`].
    retries: bool,
}

impl<P: Port> Queue<P> {
    fn new(port: P, side: Option<Side>) -> Self {
        Self { mtu: port.mtu(), port, side, outgoing: ArrayVec::new_const(), retries: false }
    }

    /// Transmits the queued frames; the queue must not be empty. Frames that the port refuses are
    /// dropped and counted unless retries are on, because waiting for room would stall all other
    /// packets.
    fn flush(
        &mut self,
        (packets, bytes): (Metric, Metric),
        counters: &Counters,
        guard: &Guard,
        tap: Option<(Side, &mut Box<Tap>)>,
    ) {
        if !guard.allows() {
            counters.drop_packets(DropReason::LeaseExpired, self.outgoing.len() as u64);
            if let Some((side, tap)) = tap {
                tap.refuse(side, (guard.clock)(), &self.outgoing);
            }
            return self.outgoing.clear();
        }
        let mut sent_bytes = byte_count(&self.outgoing);
        let sent = match tap {
            None => self.port.tx(&mut self.outgoing),
            Some((side, tap)) => {
                tap.send(side, (guard.clock)(), &mut self.port, &mut self.outgoing)
            }
        };
        if !self.outgoing.is_empty() {
            sent_bytes = sent_bytes.saturating_sub(self.drop_refused(counters));
        }
        counters.add(packets, sent as u64);
        counters.add(bytes, sent_bytes);
    }

    /// Drops and counts the frames that the port refused to transmit, and returns their length in
    /// bytes. If retries are on, the frames stay in the transmit queue instead.
    #[cold]
    fn drop_refused(&mut self, counters: &Counters) -> u64 {
        let bytes = byte_count(&self.outgoing);
        if !self.retries {
            self.count_refused(self.outgoing.len() as u64, counters);
            self.outgoing.clear();
        }
        bytes
    }

    #[cold]
    fn count_refused(&self, frames: u64, counters: &Counters) {
        counters.drop_packets(DropReason::TxFull, frames);
        if let Some(side) = self.side {
            counters.add(Metric::tx_refused(side), frames);
        }
    }

    /// Queues a frame for transmission just after an attempt to flush the queue. If the queue is
    /// still full, the frame, which may be an announcement, replaces the last one that waits for a retry.
    fn push_after_flush(&mut self, frame: P::Buf, counters: &Counters) {
        if self.outgoing.is_full() {
            self.outgoing.pop();
            self.count_refused(1, counters);
        }
        self.outgoing.push(frame);
    }
}

fn byte_count<B: PacketBuf>(burst: &[B]) -> u64 {
    burst.iter().map(|buf| buf.packet_len() as u64).sum()
}

/// Prefetches the headers of a frame that a NIC has written to memory, and returns its length. A
/// short packet is then there in full, and the cipher prefetches the rest of a longer one.
#[inline(always)]
fn prefetch_received<B: PacketBuf>(buf: &B) -> u64 {
    if let Some(first) = buf.bytes().first() {
        prefetch_near(first, 2);
    }
    if let Some(last) = buf.bytes().last() {
        prefetch_near(last, 1);
    }
    buf.packet_len() as u64
}

/// The network port, with its transmit queue, to the target (backend server) on this member's own
/// host.
struct LocalQueue<P: Port> {
    queue: Queue<P>,
    /// The MAC address of the host's end of the local port.
    mac_address: MacAddr,
}

/// A worker's network ports, with their transmit queues.
pub(crate) struct Io<P: Port> {
    outside: Queue<P>,
    inside: Queue<P>,
    local: Option<LocalQueue<P>>,
    counters: Arc<Counters>,
    guard: Guard,
    /// The packet capture, if one is running.
    tap: Option<Box<Tap>>,
}

impl<P: Port> Io<P> {
    pub(crate) fn new(outside: P, inside: P, counters: Arc<Counters>, guard: Guard) -> Self {
        let outside = Queue::new(outside, Some(Side::Outside));
        let inside = Queue::new(inside, Some(Side::Inside));
        Self { outside, inside, local: None, counters, guard, tap: None }
    }

    /// Adds the network port to the target (backend server) on this host. `mac_address` is the MAC
    /// address of the host's end.
    pub(crate) fn set_local(&mut self, port: P, mac_address: MacAddr) {
        self.local = Some(LocalQueue { queue: Queue::new(port, None), mac_address });
    }

    /// Returns the MAC address of the host's end of the port to the backend server on this host, if
    /// there is such a port.
    pub(crate) fn local_mac(&self) -> Option<MacAddr> {
        self.local.as_ref().map(|local| local.mac_address)
    }

    /// Returns the MTU of the port to the target (backend server) on this host, or 0 if there is no
    /// such port.
    pub(crate) fn local_mtu(&self) -> usize {
        self.local.as_ref().map_or(0, |local| local.queue.mtu.into())
    }

    /// Receives one burst of frames from the target (backend server) on this host.
    pub(crate) fn rx_local(&mut self, into: &mut ArrayVec<P::Buf, BURST>) -> usize {
        let received = self.local.as_mut().map_or(0, |local| local.queue.port.rx(into));
        if received > 0 {
            self.counters.add(Metric::LocalRxPackets, received as u64);
        }
        received
    }

    /// Queues a frame for the target (backend server) on this host, fragmenting it if it exceeds
    /// the port's MTU.
    pub(crate) fn send_local(&mut self, frame: P::Buf) {
        let Some(LocalQueue { queue, .. }) = &mut self.local else {
            return self.counters.drop_packet(DropReason::NoTarget);
        };
        let mtu = usize::from(queue.mtu);
        if frame.bytes().len() > ethernet::HEADER_LEN + mtu {
            return self.send_local_fragments(&frame, mtu);
        }
        if queue.outgoing.is_full() {
            queue.flush(Metric::LOCAL_TX, &self.counters, &self.guard, None);
        }
        queue.push_after_flush(frame, &self.counters);
    }

    /// Fragments a packet for the target (backend server) on this host, or drops it if its sender
    /// forbids fragmentation.
    #[cold]
    fn send_local_fragments(&mut self, frame: &P::Buf, mtu: usize) {
        let whole =
            frame.bytes().split_at_checked(ethernet::HEADER_LEN).and_then(|(link, packet)| {
                let packet = ipv4::View::parse(packet).ok()?;
                Some((link, Fragments::of(&packet, mtu).ok()?))
            });
        let Some((link, fragments)) = whole else {
            return self.counters.drop_packet(DropReason::TooBig);
        };
        self.counters.add(Metric::Fragmented, 1);
        for fragment in fragments {
            match self.local_frame(link, &fragment) {
                Some(frame) => self.send_local(frame),
                None => self.counters.drop_packet(DropReason::NoBuffer),
            }
        }
    }

    fn local_frame(&mut self, link: &[u8], fragment: &FragmentRef<'_>) -> Option<P::Buf> {
        let port = &mut self.local.as_mut()?.queue.port;
        let mut buf = port.alloc(link.len() + fragment.buffer_len())?;
        let (front, behind) = buf.bytes_mut().split_at_mut_checked(link.len())?;
        front.copy_from_slice(link);
        fragment.emit(behind).ok()?;
        Some(buf)
    }

    /// Returns the port to the target (backend server) on this host, for tests to exchange frames
    /// with.
    pub(crate) fn local_port_mut(&mut self) -> Option<&mut P> {
        self.local.as_mut().map(|local| &mut local.queue.port)
    }

    /// Starts, replaces or stops the packet capture, and returns the previous capture's tap, which
    /// copies the packets.
    pub(crate) fn set_tap(&mut self, tap: Option<Box<Tap>>) -> Option<Box<Tap>> {
        std::mem::replace(&mut self.tap, tap)
    }

    /// Returns whether a packet capture is running.
    #[inline]
    pub(crate) const fn is_tapped(&self) -> bool {
        self.tap.is_some()
    }

    /// Returns the tap that copies packets for a packet capture, and the current time, if a capture
    /// is running.
    pub(crate) fn tap(&mut self) -> Option<(&mut Tap, Nanos)> {
        self.tap.as_deref_mut().map(|tap| (tap, (self.guard.clock)()))
    }

    /// Resets the transmit state at the start of a poll. Only frames that wait for a retry are left
    /// from the previous poll, and they need a valid ownership lease.
    pub(crate) fn begin(&mut self) {
        self.guard.leased = self.is_retrying();
        self.guard.read_at.set(None);
    }

    /// Returns the time of the last check of the ownership lease before a transmission in the
    /// worker's current poll, if there was one.
    pub(crate) fn sent_at(&self) -> Option<Nanos> {
        self.guard.read_at.get()
    }

    /// Discards the time of the last transmission, because long work follows in this poll.
    pub(crate) fn forget_sent_at(&self) {
        self.guard.read_at.set(None);
    }

    /// Sets whether frames that the ports to the targets refuse stay queued for another transmit
    /// attempt instead of being dropped. With `outside`, this also applies to the outside port.
    pub(crate) fn retry_refused(&mut self, retries: bool, outside: bool) {
        self.outside.retries = retries && outside;
        self.inside.retries = retries;
        if let Some(local) = &mut self.local {
            local.queue.retries = retries;
        }
    }

    /// Returns whether frames that the ports to the backend servers refuse to transmit are retried;
    /// see [`Self::retry_refused`].
    pub(crate) const fn is_retrying(&self) -> bool {
        self.inside.retries
    }

    /// Returns whether frames that the outside port refuses to transmit are retried; see
    /// [`Self::retry_refused`].
    pub(crate) const fn is_retrying_outside(&self) -> bool {
        self.outside.retries
    }

    /// Returns whether any of the worker's ports has frames queued for transmission.
    pub(crate) fn has_unsent(&self) -> bool {
        !self.inside.outgoing.is_empty()
            || !self.outside.outgoing.is_empty()
            || self.local.as_ref().is_some_and(|local| !local.queue.outgoing.is_empty())
    }

    /// Records that some frames queued in the worker's current poll need a valid ownership lease to
    /// be sent.
    pub(crate) fn mark_leased(&mut self) {
        self.guard.leased = true;
    }

    /// Receives one burst of frames from the outside or the inside port.
    pub(crate) fn rx(&mut self, side: Side, into: &mut ArrayVec<P::Buf, BURST>) -> usize {
        let received = self.queue(side).port.rx(into);
        let (packets, bytes) = Metric::rx(side);
        if received > 0 {
            self.counters.add(packets, received as u64);
            self.counters.add(bytes, into.iter().map(prefetch_received).sum());
            if received >= LONG_BURST {
                self.counters.add(Metric::LongBursts, 1);
            }
        }
        received
    }

    /// Queues a frame to be sent with the next burst.
    #[inline]
    pub(crate) fn send(&mut self, side: Side, frame: P::Buf) {
        let queue = match side {
            Side::Outside => &mut self.outside,
            Side::Inside => &mut self.inside,
        };
        if let Err(full) = queue.outgoing.try_push(frame) {
            let tap = self.tap.as_mut().map(|tap| (side, tap));
            queue.flush(Metric::tx(side), &self.counters, &self.guard, tap);
            queue.push_after_flush(full.element(), &self.counters);
        }
    }

    /// Transmits all queued frames.
    pub(crate) fn flush(&mut self) {
        let Self { outside, inside, local, counters, guard, tap } = self;
        for (side, queue) in [(Side::Outside, outside), (Side::Inside, inside)] {
            if !queue.outgoing.is_empty() {
                queue.flush(Metric::tx(side), counters, guard, tap.as_mut().map(|tap| (side, tap)));
            }
        }
        if let Some(local) = local.as_mut().filter(|local| !local.queue.outgoing.is_empty()) {
            local.queue.flush(Metric::LOCAL_TX, counters, guard, None);
        }
    }

    /// Copies `frame` into a new packet buffer.
    pub(crate) fn copy_of(&mut self, side: Side, frame: &[u8]) -> Option<P::Buf> {
        let mut buf = self.queue(side).port.alloc(frame.len())?;
        let bytes = buf.bytes_mut().get_mut(..frame.len())?;
        bytes.copy_from_slice(frame);
        Some(buf)
    }

    pub(crate) fn alloc(&mut self, side: Side, len: usize) -> Option<P::Buf> {
        self.queue(side).port.alloc(len)
    }

    /// Allocates a buffer for a waiting packet that was copied out of its original buffer. If no
    /// buffer is free, counts the packet as dropped.
    #[inline]
    pub(crate) fn alloc_or_count(&mut self, side: Side, len: usize) -> Option<P::Buf> {
        let buf = self.alloc(side, len);
        if buf.is_none() {
            self.counters.drop_packet(DropReason::NoBuffer);
        }
        buf
    }

    /// Allocates a buffer for a reassembled frame, with tailroom because the frame may be encrypted
    /// next. Uses a standard buffer if that is large enough.
    pub(crate) fn alloc_joined(&mut self, side: Side, len: usize) -> Option<P::Buf> {
        let port = &mut self.queue(side).port;
        if let Some(mut buf) = port.alloc(len.saturating_add(TAILROOM)) {
            buf.trim_back(TAILROOM);
            return Some(buf);
        }
        port.alloc_long(len)
    }

    pub(crate) fn mtu(&self, side: Side) -> usize {
        usize::from(match side {
            Side::Outside => self.outside.mtu,
            Side::Inside => self.inside.mtu,
        })
    }

    pub(crate) fn port(&self, side: Side) -> &P {
        match side {
            Side::Outside => &self.outside.port,
            Side::Inside => &self.inside.port,
        }
    }

    pub(crate) fn port_mut(&mut self, side: Side) -> &mut P {
        &mut self.queue(side).port
    }

    fn queue(&mut self, side: Side) -> &mut Queue<P> {
        match side {
            Side::Outside => &mut self.outside,
            Side::Inside => &mut self.inside,
        }
    }
}

/// Completes checksums that the sender left to hardware offload. This must run before anything
/// reads or changes the packets, because MSS clamping updates the checksum and needs a complete
/// one.
#[inline(never)]
pub(crate) fn finish_checksums<B: PacketBuf>(context: &Context<'_>, burst: &mut [B]) {
    let finished = |buf: &mut B| {
        let packet = buf.bytes_mut().get_mut(ethernet::HEADER_LEN..);
        packet.is_some_and(offload::finish_checksum)
    };
    let count = burst.iter_mut().map(finished).filter(|finished| *finished).count();
    context.counters.add(Metric::ChecksumsFinished, count as u64);
}
