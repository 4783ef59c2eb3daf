//! AF_XDP sockets that receive ESP before the kernel allocates memory for it.
//!
//! The sockets use copy mode. In zero-copy mode the NIC's queue would depend on this process for its
//! buffers, so a stalled daemon would stop the kernel's traffic too.

use crate::filter::Filter;
use crate::sys::bpf::{Map, MapKind, link};
use crate::sys::{self, Mapping, number, set_option, word_at, words};
use crate::{cannot, when_free};
use libc::SOL_XDP;
use rustix::net::AddressFamily;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

/// The number of NIC queues that get a socket, each with 4 MiB of locked memory. ESP on further queues
/// reaches the packet sockets.
const QUEUES_MAX: u32 = 16;
const CHUNKS: u32 = 2_048;
const CHUNK_BYTES: u32 = 2_048;
/// The longest frame that fits into a chunk behind the kernel's headroom.
const FRAME_MAX: i32 = CHUNK_BYTES as i32 - 256;

/// The constants of `linux/bpf.h` and `linux/if_link.h`.
const ATTACH_XDP: u32 = 37;
const DRIVER_MODE: u32 = 1 << 2;

/// Attaches the filter in the interface's driver. Returns the attachment and a socket for each queue.
pub(crate) fn attach(interface: u32, filter: &Filter) -> io::Result<(OwnedFd, Vec<XdpSocket>)> {
    let table = Map::new(MapKind::XdpSockets, QUEUES_MAX).map_err(cannot("create an XDP map"))?;
    let program = filter.for_xdp(&table, FRAME_MAX).map_err(cannot("load the XDP program"))?;
    let attached = when_free(|| link(&program, interface, ATTACH_XDP, DRIVER_MODE))
        .map_err(cannot("attach an XDP program to the interface's driver"))?;
    let mut sockets = Vec::new();
    for queue in 0..QUEUES_MAX {
        let socket = match XdpSocket::open(interface, queue) {
            // The interface has no further queue.
            Err(error) if queue > 0 && error.kind() == io::ErrorKind::InvalidInput => break,
            opened => opened.map_err(cannot("open an AF_XDP socket"))?,
        };
        table.set(&queue.to_ne_bytes(), Some(number(&socket.socket)))?;
        sockets.push(socket);
    }
    Ok((attached, sockets))
}

/// A ring of [`CHUNKS`] entries, with the offsets of its parts.
#[derive(Debug)]
struct Ring<const ENTRY: usize> {
    memory: Mapping,
    producer: usize,
    consumer: usize,
    entries: usize,
}

impl<const ENTRY: usize> Ring<ENTRY> {
    /// Maps the ring that an `xdp_ring_offset` describes.
    fn map(socket: &OwnedFd, which: i64, offsets: &[u8]) -> io::Result<Self> {
        let [producer, consumer, entries] = [0, 8, 16].map(|at| word_at(offsets, at) as usize);
        let memory = Mapping::new(Some((socket, which)), entries + CHUNKS as usize * ENTRY)?;
        Ok(Self { memory, producer, consumer, entries })
    }

    const fn entry(&self, index: u32) -> usize {
        self.entries + (index % CHUNKS) as usize * ENTRY
    }
}

/// The socket of one NIC queue.
#[derive(Debug)]
pub(crate) struct XdpSocket {
    pub(crate) socket: OwnedFd,
    chunks: Mapping,
    received: Ring<16>,
    free: Ring<8>,
    /// The number of frames received so far, each of which has returned its chunk.
    count: u32,
}

impl XdpSocket {
    fn open(interface: u32, queue: u32) -> io::Result<Self> {
        let socket = sys::raw_socket(AddressFamily::XDP)?;
        let len = CHUNKS * CHUNK_BYTES;
        let chunks = Mapping::new(None, len as usize)?;
        let place = [chunks.address(), len.into()].map(u64::to_ne_bytes);
        let registration = [place.as_flattened(), &words(&[CHUNK_BYTES, 0, 0, 0])].concat();
        set_option(&socket, SOL_XDP, libc::XDP_UMEM_REG, &registration)?;
        for ring in [libc::XDP_RX_RING, libc::XDP_UMEM_FILL_RING, libc::XDP_UMEM_COMPLETION_RING] {
            set_option(&socket, SOL_XDP, ring, &words(&[CHUNKS]))?;
        }
        let offsets: [u8; 128] = sys::option(&socket, SOL_XDP, libc::XDP_MMAP_OFFSETS)?;
        let received = Ring::map(&socket, libc::XDP_PGOFF_RX_RING, &offsets)?;
        let free =
            Ring::map(&socket, libc::XDP_UMEM_PGOFF_FILL_RING.cast_signed(), &offsets[64..])?;
        for chunk in 0..CHUNKS {
            free.memory.word(free.entry(chunk)).store(chunk * CHUNK_BYTES, Relaxed);
        }
        free.memory.word(free.producer).store(CHUNKS, Release);
        let front = [libc::AF_XDP as u16, libc::XDP_COPY].map(u16::to_ne_bytes);
        let address = [front.as_flattened(), &words(&[interface, queue, 0])].concat();
        when_free(|| sys::bind(&socket, &address))?;
        Ok(Self { socket, chunks, received, free, count: 0 })
    }

    /// Passes up to `most` frames to `take`.
    pub(crate) fn receive(&mut self, most: usize, mut take: impl FnMut(&[u8])) {
        let Self { chunks, received, free, count, .. } = self;
        let waiting = received.memory.word(received.producer).load(Acquire).wrapping_sub(*count);
        if waiting == 0 {
            return;
        }
        for _ in 0..most.min(waiting as usize) {
            let field = |at| received.memory.word(received.entry(*count) + at).load(Relaxed);
            let (start, len) = (field(0), field(8));
            take(chunks.slot(start as usize, len as usize));
            free.memory.word(free.entry(*count)).store(start - start % CHUNK_BYTES, Relaxed);
            *count = count.wrapping_add(1);
        }
        received.memory.word(received.consumer).store(*count, Release);
        free.memory.word(free.producer).store(count.wrapping_add(CHUNKS), Release);
    }
}

/// Returns the number of frames that a socket has lost since it was opened.
pub(crate) fn drops(socket: &OwnedFd) -> u64 {
    // In this short form of `xdp_statistics`, the first counter includes the overflows of the ring.
    let counters = sys::option::<24>(socket, SOL_XDP, libc::XDP_STATISTICS).unwrap_or_default();
    counters.first_chunk().map_or(0, |it| u64::from_ne_bytes(*it))
}
