//! An owned DPDK packet buffer (mbuf).

use holdfast_dpdk_sys as sys;
use holdfast_packet::{NoRoom, PacketBuf};
use std::fmt;
use std::mem::ManuallyDrop;
use std::ptr::NonNull;

/// An owned, single-segment packet buffer from a [`crate::Mempool`].
///
/// ```text
///   buf_addr ─┐           data_off          data_len
///             ├── headroom ──┤<────── packet ───────>├── tailroom ──┤
///             0                                                  buf_len
/// ```
#[repr(transparent)]
pub struct Mbuf {
    raw: NonNull<sys::rte_mbuf>,
}

// SAFETY: the buffer has one owner, which is this value; DPDK lets any thread free it.
unsafe impl Send for Mbuf {}

impl Mbuf {
    /// Takes ownership of a buffer.
    ///
    /// # Safety
    /// `raw` must be an allocated single-segment mbuf that no other code uses or frees, and its
    /// pool must never be freed.
    #[inline]
    pub(crate) unsafe fn from_raw(raw: NonNull<sys::rte_mbuf>) -> Self {
        Self { raw }
    }

    /// Gives up ownership of the mbuf without freeing it.
    #[inline]
    pub(crate) fn into_raw(self) -> NonNull<sys::rte_mbuf> {
        ManuallyDrop::new(self).raw
    }

    /// Returns the raw `rte_mbuf` pointer without giving up ownership.
    pub(crate) fn as_ptr(&self) -> *mut sys::rte_mbuf {
        self.raw.as_ptr()
    }

    /// Returns a pointer to the field at one of the `HOLDFAST_MBUF_*` offsets.
    #[inline]
    fn field<T>(&self, offset: u32) -> *mut T {
        field(self.raw, offset)
    }

    #[inline]
    fn data_off(&self) -> u16 {
        // SAFETY: the field lies in the owned mbuf and is a u16 in every release of DPDK.
        unsafe { self.field::<u16>(sys::HOLDFAST_MBUF_DATA_OFF).read() }
    }

    #[inline]
    fn data_len(&self) -> u16 {
        // SAFETY: as for `data_off`.
        unsafe { self.field::<u16>(sys::HOLDFAST_MBUF_DATA_LEN).read() }
    }

    #[inline]
    fn buf_len(&self) -> u16 {
        // SAFETY: as for `data_off`.
        unsafe { self.field::<u16>(sys::HOLDFAST_MBUF_BUF_LEN).read() }
    }

    #[inline]
    fn data(&self) -> *mut u8 {
        // SAFETY: the field lies in the owned mbuf and is a pointer.
        let start = unsafe { self.field::<*mut u8>(sys::HOLDFAST_MBUF_BUF_ADDR).read() };
        start.wrapping_add(usize::from(self.data_off()))
    }

    /// Sets where the packet begins and ends in the mbuf. Callers keep `data_off + len <= buf_len`.
    #[inline]
    fn set_extent(&mut self, data_off: u16, len: u16) {
        debug_assert!(u32::from(data_off) + u32::from(len) <= u32::from(self.buf_len()));
        // SAFETY: the field lies in the owned mbuf and is a u16.
        unsafe { self.field::<u16>(sys::HOLDFAST_MBUF_DATA_OFF).write(data_off) };
        // SAFETY: as above.
        unsafe { self.field::<u16>(sys::HOLDFAST_MBUF_DATA_LEN).write(len) };
        // SAFETY: the field lies in the owned mbuf and is a u32; with one segment it equals
        // data_len.
        unsafe { self.field::<u32>(sys::HOLDFAST_MBUF_PKT_LEN).write(u32::from(len)) };
    }
}

/// Returns the number of segments of the packet that starts with this mbuf.
///
/// # Safety
/// `raw` must be an allocated mbuf.
pub(crate) unsafe fn segments(raw: NonNull<sys::rte_mbuf>) -> u16 {
    // SAFETY: the field lies in the mbuf and is a u16 in every release of DPDK.
    unsafe { field::<u16>(raw, sys::HOLDFAST_MBUF_NB_SEGS).read() }
}

/// Returns the length in bytes, over all segments, of the packet that starts with this mbuf.
///
/// # Safety
/// `raw` must be an allocated mbuf.
pub(crate) unsafe fn packet_len(raw: NonNull<sys::rte_mbuf>) -> u32 {
    // SAFETY: the field lies in the mbuf and is a u32 in every release of DPDK.
    unsafe { field::<u32>(raw, sys::HOLDFAST_MBUF_PKT_LEN).read() }
}

#[inline]
fn field<T>(raw: NonNull<sys::rte_mbuf>, offset: u32) -> *mut T {
    raw.as_ptr().cast::<u8>().wrapping_add(offset as usize).cast()
}

impl Drop for Mbuf {
    fn drop(&mut self) {
        // SAFETY: the buffer is owned and not used after this.
        unsafe { sys::rte_pktmbuf_free(self.raw.as_ptr()) };
    }
}

impl fmt::Debug for Mbuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Mbuf({} bytes)", self.data_len())
    }
}

impl PacketBuf for Mbuf {
    #[inline]
    fn bytes(&self) -> &[u8] {
        // SAFETY: data_off + data_len <= buf_len is kept by drivers and by `set_extent`, so the
        // range lies in the buffer, which DPDK mapped and zeroed once; it lives while self does,
        // and nobody else writes to it.
        unsafe { std::slice::from_raw_parts(self.data(), usize::from(self.data_len())) }
    }

    #[inline]
    fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: as for `bytes`; the exclusive borrow of self makes the slice the only access.
        unsafe { std::slice::from_raw_parts_mut(self.data(), usize::from(self.data_len())) }
    }

    #[inline]
    fn packet_len(&self) -> usize {
        usize::from(self.data_len())
    }

    #[inline]
    fn prefetch(&self) {
        #[cfg(target_arch = "x86_64")]
        // SAFETY: a prefetch is valid for any address, and CPUs without this instruction ignore it.
        unsafe {
            // Prefetch for writing, because the caller is about to change the packet's bounds.
            std::arch::asm!(
                "prefetchw [{0}]", in(reg) self.as_ptr(), options(nostack, readonly, preserves_flags)
            );
        }
    }

    #[inline]
    fn headroom(&self) -> usize {
        usize::from(self.data_off())
    }

    #[inline]
    fn tailroom(&self) -> usize {
        let used = usize::from(self.data_off()) + usize::from(self.data_len());
        usize::from(self.buf_len()).saturating_sub(used)
    }

    #[inline]
    fn reframe(&mut self, start: usize, len: usize) -> Result<&mut [u8], NoRoom> {
        if start.checked_add(len).is_none_or(|end| end > usize::from(self.buf_len())) {
            return Err(NoRoom);
        }
        // Both values are at most `buf_len`, so they fit a `u16`.
        self.set_extent(start as u16, len as u16);
        Ok(self.bytes_mut())
    }
}
