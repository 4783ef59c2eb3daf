//! Packet sockets (packet(7)), whose frames each follow a virtio header.

use crate::sys::{self, Mapping, half_at, number, set_option, word_at, words};
use holdfast_packet::virtio::HEADER_LEN;
use libc::{SOL_PACKET, SOL_SOCKET};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::AddressFamily;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

/// The number of slots in a ring, which last 40 ms at 100000 frames per second.
const SLOTS: usize = 4_096;
const SLOT_BYTES: usize = 2_048;
/// The kernel requires a multiple of the page size, which can be 64 KiB on arm64.
const BLOCK_BYTES: usize = 1 << 16;
/// The limit on the waiting frames that exceed a slot, in bytes. The kernel doubles this value.
const LONG_FRAMES_BYTES: u32 = 8 << 20;
/// The limit on the frames that wait for the interface, in bytes.
const SEND_BYTES: u32 = 1 << 20;

/// The number of times that a reader must miss a waiting frame before its ring counts as stopped.
const MISSES_FOR_VERDICT: u8 = 3;
/// The position of a reader that has not found its ring empty since the last look.
const NOT_WAITING: usize = usize::MAX;

/// The options of `linux/if_packet.h`.
const COPY_THRESHOLD: i32 = 7;
const VIRTIO_HEADERS: i32 = 15;
const FANOUT_PROGRAM: i32 = 22;
const IGNORE_OUTGOING: i32 = 23;

/// The priority by which the filter knows Holdfast's frames. It names a class that no qdisc has, so
/// they are queued like any others.
pub(crate) const OWN_PRIORITY: u32 = 0x4846_0000;
const VERSION_2: u32 = 1;
/// The mode and flags for a group that has a program and an unused ID, and that ignores outgoing frames.
/// A group does not follow its sockets' [`IGNORE_OUTGOING`]. Before Linux 6.2 it has no such flag, and
/// the filter drops those frames.
const NEW_FANOUT_GROUP: u32 = (libc::PACKET_FANOUT_EBPF | 0x2000 | 0x4000) << 16;

fn open() -> io::Result<OwnedFd> {
    let socket = sys::raw_socket(AddressFamily::PACKET)?;
    set_option(&socket, SOL_PACKET, VIRTIO_HEADERS, &words(&[1]))?;
    Ok(socket)
}

fn bind(socket: &OwnedFd, interface: u32, protocol: u16) -> io::Result<()> {
    let front = [(libc::AF_PACKET as u16).to_ne_bytes(), protocol.to_be_bytes()];
    sys::bind(socket, &[front.as_flattened(), &words(&[interface, 0, 0, 0])].concat())
}

/// Opens a socket that only sends. It has no ring, in which frames could outlast the lease.
pub(crate) fn sender(interface: u32) -> io::Result<OwnedFd> {
    let socket = open()?;
    set_option(&socket, SOL_SOCKET, libc::SO_SNDBUFFORCE, &words(&[SEND_BYTES]))?;
    set_option(&socket, SOL_SOCKET, libc::SO_PRIORITY, &words(&[OWN_PRIORITY]))?;
    bind(&socket, interface, 0)?;
    Ok(socket)
}

/// A received frame.
#[derive(Debug)]
pub(crate) enum Slot<'a> {
    /// The virtio header and the frame.
    Whole(&'a [u8]),
    /// The frame exceeds the slot, and must be read from this socket.
    Queued(&'a OwnedFd),
    /// The frame exceeds the slot, and the socket had no room for it either.
    Lost,
}

/// A socket with a receive ring, so that only long frames cost a system call.
#[derive(Debug)]
pub(crate) struct PacketRing {
    pub(crate) socket: OwnedFd,
    slots: Mapping,
    /// The number of frames that were read.
    position: usize,
    waits_at: Arc<WaitingPosition>,
}

/// The position at which a reader last found no frame. Each worker writes to its own cache line.
#[derive(Debug, Default)]
#[repr(align(128))]
struct WaitingPosition(AtomicUsize);

fn map_ring(socket: &OwnedFd) -> io::Result<Mapping> {
    let layout = [BLOCK_BYTES, SLOTS * SLOT_BYTES / BLOCK_BYTES, SLOT_BYTES, SLOTS];
    set_option(socket, SOL_PACKET, libc::PACKET_RX_RING, &words(&layout.map(|it| it as u32)))?;
    Mapping::new(socket, SLOTS * SLOT_BYTES)
}

impl PacketRing {
    /// Opens `count` sockets for the frames that `filter` admits. The result of `fanout` is a position
    /// in the returned list.
    pub(crate) fn open(
        interface: u32,
        filter: &OwnedFd,
        fanout: Option<&OwnedFd>,
        count: u16,
    ) -> io::Result<Vec<Self>> {
        let mut group = NEW_FANOUT_GROUP.to_ne_bytes();
        let one = |_| {
            let socket = open()?;
            let set =
                |level, name, fields: &[u32]| set_option(&socket, level, name, &words(fields));
            set(SOL_SOCKET, libc::SO_ATTACH_BPF, &[number(filter)])?;
            set(SOL_SOCKET, libc::SO_RCVBUFFORCE, &[LONG_FRAMES_BYTES])?;
            set(SOL_PACKET, libc::PACKET_VERSION, &[VERSION_2])?;
            set(SOL_PACKET, COPY_THRESHOLD, &[1])?;
            set(SOL_PACKET, IGNORE_OUTGOING, &[1])?;
            let slots = map_ring(&socket)?;
            bind(&socket, interface, libc::ETH_P_ALL as u16)?;
            if let Some(fanout) = fanout {
                set_option(&socket, SOL_PACKET, libc::PACKET_FANOUT, &group)?;
                group = sys::option(&socket, SOL_PACKET, libc::PACKET_FANOUT)?;
                set(SOL_PACKET, FANOUT_PROGRAM, &[number(fanout)])?;
            }
            Ok(Self { socket, slots, position: 0, waits_at: Arc::default() })
        };
        (0..count).map(one).collect()
    }

    /// Replaces the ring, and drops its frames. The socket stays, because a new one would need
    /// privileges.
    pub(crate) fn reopen(self) -> io::Result<Self> {
        let Self { socket, slots, waits_at, .. } = self;
        // The kernel frees only a ring that is not mapped.
        drop(slots);
        set_option(&socket, SOL_PACKET, libc::PACKET_RX_RING, &words(&[0; 4]))?;

        let slots = map_ring(&socket)?;
        Ok(Self { socket, slots, position: 0, waits_at })
    }

    pub(crate) fn watch(&self) -> io::Result<RingWatch> {
        let (socket, waits_at) = (self.socket.try_clone()?, Arc::clone(&self.waits_at));
        Ok(RingWatch { socket, waits_at, position: NOT_WAITING, had_frame: false, misses: 0 })
    }

    /// Has the effect of a slot that the kernel never hands over.
    #[cfg(test)]
    pub(crate) fn wait_at_wrong_slot(&mut self) {
        self.position += SLOTS - 1;
    }

    /// Passes the oldest frame to `take`, and returns whether there was one.
    pub(crate) fn receive(&mut self, take: impl FnOnce(Slot<'_>)) -> bool {
        let at = self.position % SLOTS * SLOT_BYTES;
        let status = self.slots.word(at).load(Acquire);
        if status & libc::TP_STATUS_USER == 0 {
            self.waits_at.0.store(self.position, Relaxed);
            return false;
        }
        // The slot begins with a `tpacket2_hdr`.
        let slot = self.slots.slot(at, SLOT_BYTES);
        let (len, start) = (word_at(slot, 4) as usize, usize::from(half_at(slot, 12)));
        take(match slot.get(start.saturating_sub(HEADER_LEN)..start + len) {
            _ if status & libc::TP_STATUS_COPY != 0 => Slot::Queued(&self.socket),
            Some(whole) => Slot::Whole(whole),
            None => Slot::Lost,
        });
        self.slots.word(at).store(libc::TP_STATUS_KERNEL, Release);
        self.position = self.position.wrapping_add(1);
        true
    }
}

/// An observer that finds a stopped ring from another thread.
///
/// Some kernels keep the slot of a frame that they cannot describe, and fill the following ones. The
/// reader then finds nothing although a frame waits. Neither idleness nor overload looks like that.
///
/// Other kernels, such as 6.1.170, keep the slot and drop every later frame. This observer takes such
/// a ring for idle, and only the socket's losses show the fault.
#[derive(Debug)]
pub struct RingWatch {
    socket: OwnedFd,
    waits_at: Arc<WaitingPosition>,
    position: usize,
    had_frame: bool,
    misses: u8,
}

impl RingWatch {
    /// Ends the verdict, after the ring was replaced.
    pub const fn forget(&mut self) {
        self.misses = 0;
    }

    /// Looks at the ring, and returns whether it has stopped. Call this a few times per second.
    pub fn is_stopped(&mut self) -> bool {
        match self.waits_at.0.swap(NOT_WAITING, Relaxed) {
            NOT_WAITING => {}
            position if position != self.position => (self.position, self.misses) = (position, 0),
            _ => self.misses = self.misses.saturating_add(self.had_frame.into()),
        }

        let mut socket = [PollFd::new(&self.socket, PollFlags::IN)];
        let _ = poll(&mut socket, Some(&Timespec::default()));
        self.had_frame = socket[0].revents().contains(PollFlags::IN);
        self.misses >= MISSES_FOR_VERDICT
    }
}

/// Returns the number of frames that a socket has lost since the previous call.
pub(crate) fn take_drops(socket: &OwnedFd) -> u64 {
    // An interface that was down leaves an error, which would wake the worker again and again.
    let _ = rustix::net::sockopt::socket_error(socket);
    sys::option::<8>(socket, SOL_PACKET, libc::PACKET_STATISTICS)
        .map_or(0, |it| word_at(&it, 4).into())
}
