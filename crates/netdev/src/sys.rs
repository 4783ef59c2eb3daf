//! The system calls and shared memory for which neither the standard library nor rustix has a safe
//! interface. Structures without pointers are passed as bytes.
#![allow(unsafe_code, reason = "bpf, ioctl, mmap and packet sockets have no safe interface")]

pub(crate) mod bpf;

use holdfast_packet::{ArrayVec, BURST};
use libc::c_int;
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::ptr;
use std::sync::atomic::AtomicU32;

fn checked(outcome: c_int) -> io::Result<usize> {
    usize::try_from(outcome).map_err(|_| io::Error::last_os_error())
}

/// Returns the bytes of a C structure of 32-bit fields.
pub(crate) fn words(fields: &[u32]) -> Vec<u8> {
    fields.iter().flat_map(|field| field.to_ne_bytes()).collect()
}

/// Returns the 32-bit field of a C structure at an offset, or 0 beyond the structure's end.
pub(crate) fn word_at(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |it| u32::from_ne_bytes(*it))
}

/// Returns the 16-bit field of a C structure at an offset, or 0 beyond the structure's end.
pub(crate) fn half_at(bytes: &[u8], at: usize) -> u16 {
    bytes.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |it| u16::from_ne_bytes(*it))
}

/// Returns a descriptor's number, as the kernel's structures contain it.
pub(crate) fn number(fd: &OwnedFd) -> u32 {
    fd.as_raw_fd().cast_unsigned()
}

/// Opens a non-blocking raw socket.
pub(crate) fn raw_socket(family: rustix::net::AddressFamily) -> io::Result<OwnedFd> {
    use rustix::net::{SocketFlags, SocketType, socket_with};
    Ok(socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?)
}

pub(crate) fn set_option(fd: impl AsFd, level: c_int, name: c_int, value: &[u8]) -> io::Result<()> {
    let (start, len) = (value.as_ptr().cast(), value.len() as u32);
    // SAFETY: the kernel reads at most `len` bytes.
    checked(unsafe { libc::setsockopt(fd.as_fd().as_raw_fd(), level, name, start, len) }).map(drop)
}

/// Reads from a packet socket. Returns the packet's length and the index of its interface.
pub(crate) fn receive_packet(fd: &OwnedFd, buffer: &mut [u8]) -> io::Result<(usize, u32)> {
    let mut link = [0_u8; size_of::<libc::sockaddr_ll>()];
    let mut link_len = link.len() as u32;
    let (start, room) = (buffer.as_mut_ptr().cast(), buffer.len());
    // SAFETY: the kernel writes at most `room` bytes to `buffer`, and `link_len` bytes to `link`.
    let len = unsafe {
        libc::recvfrom(fd.as_raw_fd(), start, room, 0, link.as_mut_ptr().cast(), &raw mut link_len)
    };
    Ok((checked(len as c_int)?, word_at(&link, 4)))
}

/// Attaches a classic BPF program to a socket.
pub(crate) fn attach_filter(fd: impl AsFd, steps: &[libc::sock_filter]) -> io::Result<()> {
    let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_ptr().cast_mut() };
    let (fd, start, len) =
        (fd.as_fd().as_raw_fd(), (&raw const program).cast(), size_of_val(&program) as u32);
    // SAFETY: the kernel only reads `program` and the steps that it counts.
    checked(unsafe { libc::setsockopt(fd, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, start, len) })
        .map(drop)
}

pub(crate) fn option<const N: usize>(
    fd: impl AsFd,
    level: c_int,
    name: c_int,
) -> io::Result<[u8; N]> {
    let mut value = [0_u8; N];
    read_option(fd, level, name, &mut value)?;
    Ok(value)
}

/// Reads an option into `value`, which may hold the question, such as the name of a table.
pub(crate) fn read_option(
    fd: impl AsFd,
    level: c_int,
    name: c_int,
    value: &mut [u8],
) -> io::Result<()> {
    let (start, mut len) = (value.as_mut_ptr().cast(), value.len() as u32);
    // SAFETY: the kernel reads and writes at most `len` bytes.
    checked(unsafe { libc::getsockopt(fd.as_fd().as_raw_fd(), level, name, start, &raw mut len) })
        .map(drop)
}

pub(crate) fn bind(fd: &OwnedFd, address: &[u8]) -> io::Result<()> {
    let (start, len) = (address.as_ptr().cast(), address.len() as u32);
    // SAFETY: the kernel reads at most `len` bytes.
    checked(unsafe { libc::bind(fd.as_raw_fd(), start, len) }).map(drop)
}

/// Creates a non-blocking device of the `kind` TUN or TAP, which exchanges merged packets behind virtio
/// headers.
pub(crate) fn open_tun(name: &str, kind: c_int) -> io::Result<OwnedFd> {
    use rustix::fs::{Mode, OFlags, open};
    let tun =
        open("/dev/net/tun", OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    let flags = (kind | libc::IFF_NO_PI | libc::IFF_VNET_HDR) as u16;
    request[..libc::IFNAMSIZ - 1].iter_mut().zip(name.bytes()).for_each(|(to, from)| *to = from);
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: TUNSETIFF reads and writes one `ifreq`, and uses no pointer in it.
    checked(unsafe { libc::ioctl(tun.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) })?;
    if !offer_merged_udp(&tun) {
        offer(&tun, 0)?;
    }
    Ok(tun)
}

/// Lets a TUN or TAP device pass merged UDP datagrams, and returns whether the kernel has a virtio
/// header for them. Linux 6.2 added it to these devices and to packet sockets.
pub(crate) fn offer_merged_udp(tun: &OwnedFd) -> bool {
    offer(tun, libc::TUN_F_USO4 | libc::TUN_F_USO6).is_ok()
}

fn offer(tun: &OwnedFd, offloads: u32) -> io::Result<usize> {
    let offloads = libc::c_ulong::from(offloads | libc::TUN_F_CSUM | libc::TUN_F_TSO4);
    // SAFETY: TUNSETOFFLOAD takes a number.
    checked(unsafe { libc::ioctl(tun.as_raw_fd(), libc::TUNSETOFFLOAD, offloads) })
}

/// Sends up to [`BURST`] messages with one system call, and returns how many were sent.
pub(crate) fn send_batch<'a>(
    socket: &OwnedFd,
    messages: impl Iterator<Item = &'a [IoSlice<'a>]>,
) -> io::Result<usize> {
    let header = |parts: &[IoSlice<'_>]| {
        // SAFETY: `mmsghdr` is plain data, for which all zeroes is a valid value.
        let mut header: libc::mmsghdr = unsafe { std::mem::zeroed() };
        header.msg_hdr.msg_iov = parts.as_ptr().cast_mut().cast();
        header.msg_hdr.msg_iovlen = parts.len();
        header
    };
    let mut headers: ArrayVec<_, BURST> = messages.take(BURST).map(header).collect();
    let (count, start) = (headers.len() as u32, headers.as_mut_ptr());
    // SAFETY: `IoSlice` has the layout of `iovec`, and the kernel only reads the borrowed parts.
    checked(unsafe { libc::sendmmsg(socket.as_raw_fd(), start, count, 0) })
}

/// Memory that is shared with the kernel.
#[derive(Debug)]
pub(crate) struct Mapping {
    start: *mut u8,
    len: usize,
}

// SAFETY: the mapping has one owner, and any thread may use and unmap it.
unsafe impl Send for Mapping {}
// SAFETY: a shared reference gives access only to atomic words.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// Maps a socket's ring or a BPF array.
    pub(crate) fn new(of: &OwnedFd, len: usize) -> io::Result<Self> {
        let (flags, fd) = (libc::MAP_SHARED, of.as_raw_fd());
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the kernel chooses an unused address.
        let start = unsafe { libc::mmap(ptr::null_mut(), len, access, flags, fd, 0) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        Ok(Self { start: start.cast(), len })
    }

    /// Returns a slot's status field or an array's entry.
    pub(crate) fn word(&self, at: usize) -> &AtomicU32 {
        assert!(at.is_multiple_of(4) && at / 4 < self.len / 4);
        // SAFETY: the word is aligned and lies in the mapping, which `self` keeps alive.
        unsafe { AtomicU32::from_ptr(self.start.wrapping_add(at).cast()) }
    }

    /// Returns bytes of a slot that the kernel has handed over, or nothing if they are out of bounds.
    pub(crate) fn slot(&mut self, at: usize, len: usize) -> &[u8] {
        if at.saturating_add(len) > self.len {
            return &[];
        }
        // SAFETY: the bytes lie in the mapping. The kernel writes to a slot again only after it is
        // given back through `word`, which the exclusive borrow prevents while the slice lives.
        unsafe { std::slice::from_raw_parts(self.start.wrapping_add(at), len) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping, and nothing borrows from it any more.
        unsafe { libc::munmap(self.start.cast(), self.len) };
    }
}

/// Moves the calling thread into a new network namespace, which ends with the thread.
#[cfg(test)]
pub(crate) fn enter_new_network() {
    // SAFETY: a network namespace affects neither memory nor descriptors.
    checked(unsafe { libc::unshare(libc::CLONE_NEWNET) }).expect("this test needs root");
}
