//! Safe wrappers around unsafe system interfaces: memory-mapped counters, TUN and TAP devices,
//! interface MTUs, socket options, batches of datagrams and real-time scheduling. The only other
//! unsafe code in this crate is in `life_locks`.
#![allow(unsafe_code, reason = "mmap, ioctl and sched_setscheduler have no safe interface")]

use crate::config::Prefix;
use holdfast_api::quoted;
use holdfast_packet::MacAddr;
use memmap2::{Mmap, MmapMut};
use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{
    DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit,
};
use rustix::thread::{CapabilitySet, CapabilitySets, capabilities, set_capabilities};
use socket2::{MsgHdr, SockAddr, SockRef};
use std::fs::File;
use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The controller's real-time priority: above normal threads, and below the kernel's real-time
/// threads.
pub(crate) const CONTROLLER_PRIORITY: i32 = 10;

/// Returns the user ID and the process ID of the process that connected to a Unix socket.
///
/// rustix's `socket_peercred` cannot represent the process id 0 that a peer outside our PID
/// namespace has.
///
/// # Errors
/// Returns the error of `getsockopt`.
pub(crate) fn peer_credentials(socket: &impl AsRawFd) -> io::Result<(u32, u32)> {
    let mut peer = libc::ucred { pid: 0, uid: 0, gid: 0 };
    let mut length = size_of::<libc::ucred>() as libc::socklen_t;
    let (fd, value) = (socket.as_raw_fd(), (&raw mut peer).cast());
    // SAFETY: `value` points to `length` writable bytes, and both are alive during the call.
    let outcome = unsafe {
        libc::getsockopt(fd, libc::SOL_SOCKET, libc::SO_PEERCRED, value, &raw mut length)
    };
    if outcome == 0 {
        Ok((peer.uid, peer.pid.cast_unsigned()))
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Takes the named descriptors that the service manager has passed to this process
/// (sd_listen_fds(3)). Only the first call returns any. The function of sd-notify fails at the
/// gaps that remain between the numbers when the daemon restarts itself.
pub(crate) fn take_passed_descriptors() -> Vec<(String, OwnedFd)> {
    const FIRST: i32 = 3;
    static IS_TAKEN: AtomicBool = AtomicBool::new(false);
    let variable = |name| std::env::var(name).unwrap_or_default();
    let is_meant = variable("LISTEN_PID").parse() == Ok(std::process::id());
    if !is_meant || IS_TAKEN.swap(true, Ordering::Relaxed) {
        return Vec::new();
    }
    let own = |(name, fd): (&str, i32)| {
        // SAFETY: the call accesses no memory, and fails if the descriptor is not open.
        let is_open = unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) } == 0;
        // SAFETY: the descriptor has been open since before this program started, so no other code
        // owns it, and this line runs only once for it.
        is_open.then(|| (name.to_owned(), unsafe { OwnedFd::from_raw_fd(fd) }))
    };
    let count = variable("LISTEN_FDS").parse().unwrap_or(0);
    // An empty name stands for a gap between the numbers.
    let names = variable("LISTEN_FDNAMES");
    names
        .split(':')
        .zip(FIRST..)
        .take(count)
        .filter(|it| !it.0.is_empty())
        .filter_map(own)
        .collect()
}

/// Keeps all descriptors but the standard ones from the next program that this process executes.
pub(crate) fn close_descriptors_on_exec() -> io::Result<()> {
    // SAFETY: the call accesses no memory, and with this flag it closes nothing.
    let outcome =
        unsafe { libc::syscall(libc::SYS_close_range, 3_u32, u32::MAX, libc::CLOSE_RANGE_CLOEXEC) };
    if outcome == 0 { Ok(()) } else { close_each_descriptor_on_exec() }
}

/// Does the work of `CLOSE_RANGE_CLOEXEC`, which Linux 5.10 lacks.
fn close_each_descriptor_on_exec() -> io::Result<()> {
    for entry in std::fs::read_dir("/proc/self/fd")? {
        if let Ok(fd @ 3..) = entry?.file_name().to_string_lossy().parse::<i32>() {
            // SAFETY: the call accesses no memory, and fails if the descriptor is not open.
            unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) };
        }
    }
    Ok(())
}

/// Counters in a memory-mapped file that other processes can read.
#[derive(Debug)]
pub struct MappedCounters(MmapMut);

impl MappedCounters {
    /// Maps `file` and treats its 64-bit words as counters.
    ///
    /// # Errors
    /// Returns the error of `mmap`.
    pub fn map(file: &File) -> io::Result<Self> {
        // SAFETY: the file was created for this purpose, no word beyond its current length is
        // accessed, and every access through this mapping is an atomic one.
        unsafe { MmapMut::map_mut(file) }.map(Self)
    }

    /// Returns the memory-mapped file's content as atomic 64-bit counters.
    #[must_use]
    pub fn counters(&self) -> &[AtomicU64] {
        let words = self.0.len() / size_of::<AtomicU64>();
        let start = self.0.as_ptr().cast::<AtomicU64>();
        // SAFETY: a mapping starts on a page boundary, so it is aligned for AtomicU64, which has
        // the layout of u64 and accepts every bit pattern; `words` whole words lie inside the
        // mapping; the slice borrows from it; nobody forms a `&mut` to these bytes.
        unsafe { std::slice::from_raw_parts(start, words) }
    }
}

/// Copies the 64-bit words of a file whose counters another process may be updating.
///
/// # Errors
/// Returns the error of `mmap`.
pub fn load_words(file: &File) -> io::Result<Vec<u64>> {
    // SAFETY: the file mapped here is the statistics segment, which never changes its length.
    let mapping = unsafe { Mmap::map(file) }?;
    let words = mapping.len() / size_of::<AtomicU64>();
    let start = mapping.as_ptr().cast::<AtomicU64>();
    // SAFETY: as in `MappedCounters::counters`; the pages may be read-only, and relaxed loads of a
    // native word are all that happens to them.
    let all = unsafe { std::slice::from_raw_parts(start, words) };
    Ok(all.iter().map(|word| word.load(Ordering::Relaxed)).collect())
}

/// Creates a TUN device for raw IP packets, each behind a `virtio_net_hdr`. The device is removed
/// when the returned file is closed.
///
/// # Errors
/// Fails if the kernel lacks TUN support, the process lacks `CAP_NET_ADMIN`, or the name is in use.
pub fn open_tun(name: &str) -> io::Result<File> {
    create_tun_or_tap(name, libc::IFF_TUN | libc::IFF_VNET_HDR)
}

/// The buffers in which one system call receives a batch of UDP datagrams.
#[derive(Debug)]
pub(crate) struct DatagramBatch {
    /// One slot for each datagram. Only the pages that datagrams have filled take memory.
    bytes: Vec<u8>,
    /// The place of each slot. `messages` point into this vector, which points into `bytes`, so
    /// neither may be resized.
    _slots: Vec<libc::iovec>,
    messages: Vec<libc::mmsghdr>,
}

impl DatagramBatch {
    /// The size of a slot: the longest datagram, and a cache line that keeps the slots' first bytes
    /// out of each other's cache set.
    const SLOT_BYTES: usize = 65_536 + 64;

    /// Creates buffers for up to `datagrams`.
    pub(crate) fn new(datagrams: usize) -> Self {
        let mut bytes = vec![0_u8; datagrams * Self::SLOT_BYTES];
        let slot = |at: usize| libc::iovec {
            iov_base: bytes.as_mut_ptr().wrapping_add(at * Self::SLOT_BYTES).cast(),
            iov_len: Self::SLOT_BYTES,
        };
        let mut slots: Vec<_> = (0..datagrams).map(slot).collect();
        let message = |at: usize| {
            // SAFETY: `mmsghdr` is plain data, for which all zeroes is a valid value.
            let mut message: libc::mmsghdr = unsafe { std::mem::zeroed() };
            message.msg_hdr.msg_iov = slots.as_mut_ptr().wrapping_add(at);
            message.msg_hdr.msg_iovlen = 1;
            message
        };
        let messages = (0..datagrams).map(message).collect();
        Self { bytes, _slots: slots, messages }
    }

    /// Receives the datagrams that wait at a non-blocking socket, as many as fit.
    pub(crate) fn receive(
        &mut self,
        socket: &impl AsRawFd,
    ) -> io::Result<impl ExactSizeIterator<Item = &[u8]>> {
        let (messages, room) = (self.messages.as_mut_ptr(), self.messages.len() as libc::c_uint);
        // SAFETY: there are `room` messages, and the only buffer of each is a slot of its own in
        // `bytes`, which is borrowed exclusively.
        let count =
            unsafe { libc::recvmmsg(socket.as_raw_fd(), messages, room, 0, std::ptr::null_mut()) };
        let count = usize::try_from(count).map_err(|_| io::Error::last_os_error())?;
        let (slots, _) = self.bytes.as_chunks::<{ Self::SLOT_BYTES }>();
        let filled = slots.iter().zip(&self.messages).take(count);
        Ok(filled.map(|(bytes, message)| bytes.get(..message.msg_len as usize).unwrap_or_default()))
    }
}

/// Makes an IPv6 UDP socket accept datagrams with a zero checksum, as tunnels send them (RFC 6935).
///
/// # Errors
/// Returns the error of `setsockopt`.
pub fn allow_zero_udp6_checksum(socket: &impl AsRawFd) -> io::Result<()> {
    /// `UDP_NO_CHECK6_RX` of `linux/udp.h`.
    const NO_CHECKSUM_NEEDED: libc::c_int = 102;
    enable_option(socket, libc::SOL_UDP, NO_CHECKSUM_NEEDED)
}

fn enable_option(socket: &impl AsRawFd, level: libc::c_int, name: libc::c_int) -> io::Result<()> {
    let (yes, length) = (1 as libc::c_int, size_of::<libc::c_int>() as libc::socklen_t);
    let (fd, value) = (socket.as_raw_fd(), (&raw const yes).cast());
    // SAFETY: the option is read from `yes`, which has the given length and outlives the call.
    let outcome = unsafe { libc::setsockopt(fd, level, name, value, length) };
    if outcome == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Makes a UDP socket record the destination of each datagram, for [`peek_destination`].
pub(crate) fn record_destinations(socket: &impl AsRawFd, is_v6: bool) -> io::Result<()> {
    match is_v6 {
        true => enable_option(socket, libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO),
        false => enable_option(socket, libc::IPPROTO_IP, libc::IP_PKTINFO),
    }
}

/// Returns the local address at which the next datagram arrived, and leaves the datagram queued.
/// The socket must have no other control messages than that of [`record_destinations`].
pub(crate) fn peek_destination(socket: &impl AsRawFd, is_v6: bool) -> io::Result<IpAddr> {
    /// A control message with an `in6_pktinfo`, or with the shorter `in_pktinfo`.
    #[repr(C)]
    struct Control {
        _header: libc::cmsghdr,
        info: [u8; size_of::<libc::in6_pktinfo>()],
    }
    // SAFETY: both are plain data, for which all zeroes is a valid value.
    let (mut message, mut control): (libc::msghdr, Control) = unsafe { std::mem::zeroed() };
    message.msg_control = (&raw mut control).cast();
    message.msg_controllen = size_of::<Control>();
    // SAFETY: the only buffer in `message` is `control`, which has the given length and is alive.
    if unsafe { libc::recvmsg(socket.as_raw_fd(), &raw mut message, libc::MSG_PEEK) } < 0 {
        return Err(io::Error::last_os_error());
    }
    // An IPv6 address precedes the interface index, and an IPv4 address follows it.
    let [v6 @ .., _, _, _, _] = control.info;
    let [_, _, _, _, a, b, c, d, ..] = control.info;
    Ok(if is_v6 { IpAddr::from(v6) } else { IpAddr::from([a, b, c, d]) })
}

/// Sends a datagram from the local address `source`, on a UDP socket with a wildcard address.
pub(crate) fn send_from(
    socket: &impl AsFd,
    source: IpAddr,
    to: SocketAddr,
    payload: &[u8],
) -> io::Result<usize> {
    // The interface index is 0, which leaves the route to the kernel.
    let (level, kind, info) = match source {
        IpAddr::V4(source) => {
            (libc::IPPROTO_IP, libc::IP_PKTINFO, [[0; 4], source.octets(), [0; 4]].concat())
        }
        IpAddr::V6(source) => {
            (libc::IPPROTO_IPV6, libc::IPV6_PKTINFO, [&source.octets()[..], &[0; 4]].concat())
        }
    };
    let length = size_of::<libc::cmsghdr>().saturating_add(info.len()).to_ne_bytes();
    let control = [&length[..], &level.to_ne_bytes(), &kind.to_ne_bytes(), &info].concat();
    let (to, buffers) = (SockAddr::from(to), [IoSlice::new(payload)]);
    let message = MsgHdr::new().with_addr(&to).with_buffers(&buffers).with_control(&control);
    SockRef::from(socket).sendmsg(&message, 0)
}

/// Creates a TUN or TAP interface, depending on `kind`, and returns its non-blocking file.
fn create_tun_or_tap(name: &str, kind: libc::c_int) -> io::Result<File> {
    let file = File::options().read(true).write(true).open("/dev/net/tun")?;
    rustix::fs::fcntl_setfl(&file, rustix::fs::OFlags::NONBLOCK)?;
    let mut request = ifreq_for(name)?;
    request.ifr_ifru.ifru_flags = (kind | libc::IFF_NO_PI) as libc::c_short;
    // SAFETY: the descriptor is open, and TUNSETIFF reads and writes one `ifreq`, which is alive.
    let outcome = unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) };
    if outcome == 0 { Ok(file) } else { Err(io::Error::last_os_error()) }
}

/// The file of a TAP interface. Unlike other files it never blocks, so the controller may use it.
pub type Tap = File;

/// The settings of an interface created by [`open_tap`].
#[derive(Debug, Clone, Copy)]
pub struct TapAddress {
    /// The MAC address of the TAP interface.
    pub mac: MacAddr,
    /// The IPv4 address of the TAP interface.
    pub address: Ipv4Addr,
    /// The prefix length of the TAP interface's subnet.
    pub prefix_len: u8,
    /// The TAP interface's MTU in bytes, or `None` for the system's default.
    pub mtu: Option<u16>,
}

/// Creates a TAP interface, assigns its addresses and brings it up. The interface is removed when
/// the returned file is closed.
///
/// # Errors
/// Fails if the kernel lacks TAP support, the process lacks `CAP_NET_ADMIN`, or the name is in use.
pub fn open_tap(name: &str, address: &TapAddress) -> io::Result<Tap> {
    let file = create_tun_or_tap(name, libc::IFF_TAP)?;
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    let change = |ioctl: libc::Ioctl, value: libc::__c_anonymous_ifr_ifru| {
        let mut request = ifreq_for(name)?;
        request.ifr_ifru = value;
        // SAFETY: the descriptor is open, and each of these ioctls reads one `ifreq`, which is
        // alive.
        let outcome = unsafe { libc::ioctl(socket.as_raw_fd(), ioctl, &raw mut request) };
        if outcome == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    };
    let mut mac = libc::sockaddr { sa_family: libc::ARPHRD_ETHER, sa_data: [0; 14] };
    for (to, from) in mac.sa_data.iter_mut().zip(address.mac.0) {
        *to = libc::c_char::from_ne_bytes([from]);
    }
    change(libc::SIOCSIFHWADDR, libc::__c_anonymous_ifr_ifru { ifru_hwaddr: mac })?;
    if let Some(mtu) = address.mtu {
        change(libc::SIOCSIFMTU, libc::__c_anonymous_ifr_ifru { ifru_mtu: mtu.into() })?;
    }
    let mask = Prefix::new_assert(address.address, address.prefix_len.min(32)).netmask();
    let own = libc::__c_anonymous_ifr_ifru { ifru_addr: sockaddr_v4(address.address) };
    change(libc::SIOCSIFADDR, own)?;
    let mask = libc::__c_anonymous_ifr_ifru { ifru_netmask: sockaddr_v4(mask) };
    change(libc::SIOCSIFNETMASK, mask)?;
    let flags = (libc::IFF_UP | libc::IFF_RUNNING) as libc::c_short;
    change(libc::SIOCSIFFLAGS, libc::__c_anonymous_ifr_ifru { ifru_flags: flags })?;
    Ok(file)
}

/// Converts an IPv4 address to a `sockaddr`, in which it follows the two bytes of the port.
fn sockaddr_v4(address: Ipv4Addr) -> libc::sockaddr {
    let mut all =
        libc::sockaddr { sa_family: libc::AF_INET as libc::sa_family_t, sa_data: [0; 14] };
    for (to, from) in all.sa_data.iter_mut().skip(2).zip(address.octets()) {
        *to = libc::c_char::from_ne_bytes([from]);
    }
    all
}

/// Returns the MTU of an interface, in bytes without the link-layer header.
///
/// # Errors
/// Returns the system's error, usually because the interface does not exist.
pub fn interface_mtu(name: &str) -> io::Result<u16> {
    let any_socket = UnixDatagram::unbound()?;
    let mut request = ifreq_for(name)?;
    // SAFETY: the descriptor is open, and SIOCGIFMTU reads and writes one `ifreq`, which is alive.
    let outcome =
        unsafe { libc::ioctl(any_socket.as_raw_fd(), libc::SIOCGIFMTU, &raw mut request) };
    if outcome != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: SIOCGIFMTU has written this member of the union.
    let mtu = unsafe { request.ifr_ifru.ifru_mtu };
    Ok(u16::try_from(mtu).unwrap_or(u16::MAX))
}

/// Returns an `ifreq` that names the interface, for use in an ioctl.
fn ifreq_for(name: &str) -> io::Result<libc::ifreq> {
    // SAFETY: `ifreq` is plain data, for which all zeroes is a valid value.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    // The last byte stays zero to terminate the name.
    let room = request.ifr_name.len().saturating_sub(1);
    if name.is_empty() || name.len() > room {
        let message =
            format!("{} is not a valid interface name: use 1 to {room} bytes", quoted(&name));
        return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
    }
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = libc::c_char::from_ne_bytes([from]);
    }
    Ok(request)
}

/// Disables core dumps regardless of resource limits, because the process's memory contains keys.
///
/// # Errors
/// Returns the error of `prctl`.
pub fn forbid_core_dumps() -> io::Result<()> {
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Locks each page of the process into RAM once it is touched. Swapping would write keys to disk,
/// and the lease could expire while the controller waits for a page.
///
/// # Errors
/// Usually fails because the process lacks `CAP_IPC_LOCK` and cannot raise its locked-memory limit.
pub fn lock_memory() -> io::Result<()> {
    // Under a finite limit, allocations would fail once it is reached. A limit of 0 makes the
    // kernel refuse the lock, unless `CAP_IPC_LOCK` exempts the process from all limits.
    let limit = getrlimit(Resource::Memlock);
    let is_limited = setrlimit(Resource::Memlock, Rlimit { current: None, maximum: None }).is_err();
    if is_limited {
        setrlimit(Resource::Memlock, Rlimit { current: Some(0), ..limit })?;
    }
    let locked = mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT);
    if is_limited {
        setrlimit(Resource::Memlock, limit)?;
    }
    Ok(locked?)
}

/// A limit on the capabilities of this process's threads. A thread can change only its own, and
/// DPDK starts threads that run none of our code, so a signal handler makes the change.
#[derive(Debug)]
pub(crate) struct CapabilityLimit(());

impl CapabilityLimit {
    /// This signal is not queued, and DPDK's TAP driver takes the real-time signals.
    const SIGNAL: libc::c_int = libc::SIGURG;

    pub(crate) fn new(kept: CapabilitySet) -> io::Result<Self> {
        let (kept, inheritable) = (kept & capabilities(None)?.permitted, CapabilitySet::empty());
        let sets = CapabilitySets { effective: kept, permitted: kept, inheritable };
        let limit = move || {
            let _seen_by_sender = set_capabilities(None, sets);
        };
        // SAFETY: the handler makes one system call, and neither allocates, locks nor panics.
        unsafe { signal_hook::low_level::register(Self::SIGNAL, limit) }?;
        Ok(Self(()))
    }

    /// Asks a thread to drop the other capabilities, and does not wait for that.
    pub(crate) fn apply_to(&self, thread: i32) {
        // SAFETY: the call takes no pointers, and reaches only this process, which has a handler.
        unsafe { libc::syscall(libc::SYS_tgkill, std::process::id(), thread, Self::SIGNAL) };
    }
}

/// Makes glibc merge small blocks when they are freed, and not in bulk during a later allocation.
///
/// A large configuration consists of hundreds of thousands of small blocks. A background thread
/// frees them, but the bulk merge would fall to the controller and stop it for about 20 ms.
pub fn disable_malloc_fastbins() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes no pointers, and 0 is the documented value that disables fastbins.
    unsafe {
        libc::mallopt(libc::M_MXFAST, 0);
    }
}

/// Switches the calling thread to real-time scheduling (`SCHED_FIFO`).
///
/// A late tick can let the lease expire and start an election, so the controller must preempt other
/// work on its core. Threads that the caller starts later get normal scheduling: at the caller's
/// priority they could block it for as long as they run.
///
/// # Errors
/// Usually fails because the process lacks `CAP_SYS_NICE` or its priority limit is too low.
pub fn set_realtime_priority(priority: i32) -> io::Result<()> {
    set_scheduler(libc::SCHED_FIFO, priority)
}

/// Does `work` at a real-time priority, if the process may use it, on a thread that has none.
pub(crate) fn at_realtime_priority<T>(priority: i32, work: impl FnOnce() -> T) -> T {
    let is_raised = set_realtime_priority(priority).is_ok();
    let outcome = work();

    if is_raised {
        // A thread may always lower its own priority.
        let _lowered = set_scheduler(libc::SCHED_OTHER, 0);
    }
    outcome
}

fn set_scheduler(policy: i32, priority: i32) -> io::Result<()> {
    let parameter = libc::sched_param { sched_priority: priority };
    let policy = policy | libc::SCHED_RESET_ON_FORK;
    // SAFETY: 0 names the calling thread and `parameter` is alive during the call.
    let outcome = unsafe { libc::sched_setscheduler(0, policy, &raw const parameter) };
    if outcome == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Returns the number of receive queues that an interface uses. `interfaces` is `/sys/class/net`.
pub(crate) fn receive_queues(interfaces: &std::path::Path, interface: &str) -> Option<usize> {
    let queues = std::fs::read_dir(interfaces.join(interface).join("queues")).ok()?.flatten();
    Some(queues.filter(|it| it.file_name().to_string_lossy().starts_with("rx-")).count())
}

#[cfg(test)]
mod tests {
    /// Returns the scheduling policy of the calling thread: field 41 of its `stat` file, see
    /// proc(5).
    fn policy() -> i32 {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        stat.rsplit_once(") ").unwrap().1.split(' ').nth(38).unwrap().parse().unwrap()
    }

    #[test]
    fn all_but_the_standard_descriptors_close_on_exec_without_close_range() {
        use rustix::io::{FdFlags, dup, fcntl_getfd};
        let copy = dup(std::io::stderr()).unwrap();
        assert_eq!(fcntl_getfd(&copy), Ok(FdFlags::empty()));
        super::close_each_descriptor_on_exec().unwrap();
        assert_eq!(fcntl_getfd(&copy), Ok(FdFlags::CLOEXEC));
        assert_eq!(fcntl_getfd(std::io::stderr()), Ok(FdFlags::empty()));
    }

    #[test]
    fn child_threads_do_not_inherit_real_time_scheduling() {
        let controller = || {
            // Without the privilege, both threads stay ordinary ones.
            let is_real_time = super::set_realtime_priority(1).is_ok();
            assert_eq!(policy() == libc::SCHED_FIFO, is_real_time);
            std::thread::spawn(policy).join().unwrap()
        };
        assert_eq!(std::thread::spawn(controller).join().unwrap(), libc::SCHED_OTHER);
    }

    #[test]
    fn raised_priority_ends_with_the_work() {
        let raised = std::thread::spawn(|| super::set_realtime_priority(1).map(|()| policy()));
        let expected = raised.join().unwrap().unwrap_or(libc::SCHED_OTHER);

        assert_eq!(super::at_realtime_priority(1, policy), expected);
        assert_eq!(policy(), libc::SCHED_OTHER);
    }
}
