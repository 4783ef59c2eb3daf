//! Pools of packet buffers.

use crate::error::{DpdkError, Errno, c_string, refused};
use crate::{Eal, Mbuf};
use holdfast_dpdk_sys as sys;
use holdfast_packet::{LONG_FRAME_MAX, TAILROOM};
use std::ffi::c_int;
use std::ptr::NonNull;

/// The size and placement of a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MempoolOptions {
    /// The number of buffers in the pool. One less than a power of two is optimal.
    pub buffers: u32,
    /// The number of buffers that each registered thread caches. It must be at most 512 and less
    /// than two thirds of `buffers`.
    pub thread_cache: u32,
    /// The bytes available for packet data in each buffer, after the headroom.
    pub data_room_bytes: u16,
    /// The NUMA node whose memory the pool must use; `None` allows any node.
    pub numa_node: Option<u16>,
}

impl MempoolOptions {
    /// The default data room, which holds an Ethernet frame at an MTU of 1500 bytes, even if a
    /// driver rounds the size up.
    pub const DATA_ROOM_BYTES_DEFAULT: u16 = 2048;
    /// The default cache size: four bursts, which a worker may hold between two polls.
    pub const THREAD_CACHE_DEFAULT: u32 = 256;
    /// The bytes that a buffer needs in addition to headroom and data room, for its mbuf and the
    /// pool's bookkeeping.
    const OVERHEAD_BYTES: u64 = 192;

    /// Returns options for buffers that hold the longest supported frame ([`LONG_FRAME_MAX`]) plus
    /// tailroom. There is no per-thread cache, so a few buffers are enough.
    #[must_use]
    pub const fn long(buffers: u32) -> Self {
        // The sum of these constants fits a `u16`.
        let data_room_bytes = (LONG_FRAME_MAX + TAILROOM) as u16;
        Self { buffers, thread_cache: 0, data_room_bytes, numa_node: None }
    }

    /// Returns the memory that the pool needs, in bytes, to within a few percent.
    pub fn memory_bytes(&self) -> u64 {
        let headroom = u64::from(sys::RTE_PKTMBUF_HEADROOM);
        let each = u64::from(self.data_room_bytes) + headroom + Self::OVERHEAD_BYTES;
        each.saturating_mul(u64::from(self.buffers))
    }
}

impl Default for MempoolOptions {
    /// Returns options for 4095 buffers, which take about 10 MB.
    fn default() -> Self {
        Self {
            buffers: 4095,
            thread_cache: Self::THREAD_CACHE_DEFAULT,
            data_room_bytes: Self::DATA_ROOM_BYTES_DEFAULT,
            numa_node: None,
        }
    }
}

/// A handle to a pool of packet buffers. Copies refer to the same pool, which lasts as long as the
/// process.
#[derive(Debug, Clone, Copy)]
pub struct Mempool {
    raw: NonNull<sys::rte_mempool>,
}

// SAFETY: DPDK's pools may be used from any thread at once; registered threads have caches of
// their own, all others go to the shared ring.
unsafe impl Send for Mempool {}
// SAFETY: as above.
unsafe impl Sync for Mempool {}

impl Mempool {
    /// Creates a pool. `name` must be unique in the process and at most 25 bytes long.
    ///
    /// # Errors
    /// Returns [`DpdkError::Refused`] if there is not enough memory or the name is in use.
    pub fn new(_: Eal, name: &str, options: &MempoolOptions) -> Result<Self, DpdkError> {
        /// Memory of any NUMA node; DPDK's `SOCKET_ID_ANY`.
        const ANY_NODE: c_int = -1;
        let c_name = c_string(name)?;
        let room = u32::from(options.data_room_bytes).saturating_add(sys::RTE_PKTMBUF_HEADROOM);
        let room = u16::try_from(room).unwrap_or(u16::MAX);
        let (buffers, cache) = (options.buffers, options.thread_cache);
        let node = options.numa_node.map_or(ANY_NODE, c_int::from);
        // SAFETY: the environment is up; the name is a C string that DPDK copies.
        let raw =
            unsafe { sys::rte_pktmbuf_pool_create(c_name.as_ptr(), buffers, cache, 0, room, node) };
        NonNull::new(raw)
            .map(|raw| Self { raw })
            .ok_or_else(|| refused(Errno::last(), "rte_pktmbuf_pool_create", name))
    }

    /// Allocates a buffer with `len` bytes of unspecified content and the default headroom. Returns
    /// `None` if the pool is empty or `len` exceeds the buffer size.
    pub fn alloc(&self, len: usize) -> Option<Mbuf> {
        use holdfast_packet::PacketBuf;
        // SAFETY: the pool is one of packet buffers and lives for ever.
        let raw = unsafe { sys::rte_pktmbuf_alloc(self.raw.as_ptr()) };
        // SAFETY: a buffer fresh from the pool has one segment and no other owner.
        let mut mbuf = unsafe { Mbuf::from_raw(NonNull::new(raw)?) };
        mbuf.append(len).ok()?;
        Some(mbuf)
    }

    /// Returns the number of free buffers.
    pub fn available(&self) -> u32 {
        // SAFETY: the pool lives for ever; the function only reads, and tolerates concurrent use.
        unsafe { sys::rte_mempool_avail_count(self.raw.as_ptr()) }
    }

    /// Returns the number of buffers that drivers and workers hold.
    pub fn in_use(&self) -> u32 {
        // SAFETY: as for `available`.
        unsafe { sys::rte_mempool_in_use_count(self.raw.as_ptr()) }
    }

    pub(crate) fn as_ptr(self) -> *mut sys::rte_mempool {
        self.raw.as_ptr()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_pool_is_small() {
        let memory = MempoolOptions::default().memory_bytes();
        assert!((8_000_000..11_000_000).contains(&memory), "{memory} bytes");
    }
}
