//! The TUN device through which peers reach the gateway's own machine.
//!
//! ```text
//!   worker --+-- from a known host ----------------------------+--> TUN device
//!            '-- from a new host --> thread, adds its route ---'
//! ```
//!
//! The machine gets no packet before the reply has a route into the tunnel. The workers have checked
//! that a packet's source belongs to the peer that sent it, except for an ICMP error, which they judge
//! by its quote. An error needs no reply, so it never adds a route.

mod blocks;
mod family;
mod forwarding;
mod netfilter;
mod networks;
mod networks_v6;
mod other_vpns;
mod passage;
mod probed;
mod routes;
mod rules;

pub use blocks::restore_blocks;
pub use networks::MachineNetworks;
pub use other_vpns::VpnRoute;
pub(crate) use probed::accept_probes;
pub(crate) use routes::HOST_LIFETIME;
pub use routes::{PEER_METRICS, Peers, remove_peer_routes};

use crate::queue::{LONG_BYTES, count, disguise_error};
use crate::{Losses, device, sockets};
use forwarding::Forwarding;
use holdfast_packet::virtio::HEADER_LEN;
use holdfast_packet::{icmp, icmpv6, ipv4, ipv6};
use routes::Routes;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, Shutdown};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Instant;

/// The name of the interface on which the kernel receives the packets of peers.
pub const HOST_INTERFACE: &str = "holdfast-host";

/// The room for a tunnel's headers, by which the device's MTU is below that of the shared interface.
const TUNNEL_BYTES: u16 = 100;
/// The protocol of our routes and rules. systemd-networkd removes those of any other protocol.
const ORIGIN: u8 = libc::RTPROT_KERNEL;

/// A cache of the hosts that have a route, which workers read without a lock.
#[derive(Debug)]
struct KnownHosts {
    /// The keyed hashes of the addresses, because an IPv6 address fits no atomic integer.
    hashes: Box<[AtomicU64]>,
    key: RandomState,
}

impl KnownHosts {
    fn new() -> Self {
        Self {
            hashes: (0..=u16::MAX).map(|_| AtomicU64::new(0)).collect(),
            key: RandomState::new(),
        }
    }

    fn slot(&self, host: IpAddr) -> (&AtomicU64, u64) {
        let hash = self.key.hash_one(host);
        (&self.hashes[usize::from(hash as u16)], hash)
    }

    fn contains(&self, host: IpAddr) -> bool {
        let (slot, hash) = self.slot(host);
        slot.load(Relaxed) == hash
    }

    fn insert(&self, host: IpAddr) {
        let (slot, hash) = self.slot(host);
        slot.store(hash, Relaxed);
    }

    fn remove(&self, host: IpAddr) {
        self.slot(host).0.store(0, Relaxed);
    }
}

/// The workers' end of the link.
#[derive(Debug)]
pub(crate) struct HostPort {
    pub(crate) tun: OwnedFd,
    to_thread: UnixDatagram,
    known: Arc<KnownHosts>,
    losses: Arc<Losses<AtomicU64>>,
}

impl HostPort {
    /// Gives the machine a `message`, which holds a virtio header and `packet`. Never blocks.
    pub(crate) fn write(&self, packet: &[u8], message: &[IoSlice<'_>]) -> io::Result<()> {
        if source_of(packet).is_some_and(|it| self.known.contains(it)) {
            rustix::io::writev(&self.tun, message)?;
        } else if rustix::io::writev(&self.to_thread, message).is_err() {
            // Waiting for the thread would hold up the worker's other packets.
            count(&self.losses.unsent);
        }
        Ok(())
    }
}

fn source_of(packet: &[u8]) -> Option<IpAddr> {
    match packet.first()? >> 4 {
        4 => packet.get(12..)?.first_chunk::<4>().copied().map(IpAddr::from),
        6 => packet.get(8..)?.first_chunk::<16>().copied().map(IpAddr::from),
        _ => None,
    }
}

#[derive(Debug)]
pub(crate) struct HostLink {
    pub(crate) port: Arc<HostPort>,
    pub(crate) index: u32,
    pub(crate) forwarding: Forwarding,
    routes: Arc<Mutex<Routes>>,
    from_workers: UnixDatagram,
    thread: Option<JoinHandle<()>>,
}

impl HostLink {
    /// Creates the device for the machine that has the address `own` on the interface `shared`.
    pub(crate) fn open(
        own: Ipv4Addr,
        shared: u32,
        mtu: u16,
        losses: Arc<Losses<AtomicU64>>,
    ) -> io::Result<Self> {
        let (tun, index) =
            device::open(HOST_INTERFACE, libc::IFF_TUN, mtu.saturating_sub(TUNNEL_BYTES))?;
        let known = Arc::new(KnownHosts::new());
        let routes = Arc::new(Mutex::new(Routes::new(own, index, shared, Arc::clone(&known))?));
        let (to_thread, from_workers) = UnixDatagram::pair()?;
        to_thread.set_nonblocking(true)?;
        let port = Arc::new(HostPort { tun, to_thread, known, losses });
        let thread = {
            let (socket, port, routes) =
                (from_workers.try_clone()?, Arc::clone(&port), Arc::clone(&routes));
            thread::Builder::new()
                .name("holdfast-peers".into())
                .spawn(move || admit(&socket, &port, &routes))?
        };
        let forwarding = Forwarding::new(own, index, shared);
        Ok(Self { port, index, forwarding, routes, from_workers, thread: Some(thread) })
    }

    pub(crate) fn routes(&self) -> MutexGuard<'_, Routes> {
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for HostLink {
    fn drop(&mut self) {
        if self.from_workers.shutdown(Shutdown::Read).is_ok() {
            let _ended = self.thread.take().map(JoinHandle::join);
        }
        // Nothing would expire these hosts later.
        self.routes().expire(Instant::now() + HOST_LIFETIME, &sockets::all());
    }
}

/// Passes on the packets of new hosts, until `socket` is shut down.
fn admit(socket: &UnixDatagram, port: &HostPort, routes: &Mutex<Routes>) {
    let mut buffer = vec![0; LONG_BYTES];
    while let Ok(len @ HEADER_LEN..) =
        rustix::io::retry_on_intr(|| rustix::io::read(socket, &mut buffer[..]))
    {
        let packet = &mut buffer[HEADER_LEN..len];
        let is_admitted = routes.lock().is_ok_and(|mut it| prepare(packet, &mut it));
        if !is_admitted || rustix::io::write(&port.tun, &buffer[..len]).is_err() {
            count(&port.losses.unsent);
        }
    }
}

/// Adds the route that the reply to a packet needs, and returns whether the machine may get the packet.
fn prepare(packet: &mut [u8], routes: &mut Routes) -> bool {
    let Some(source) = source_of(packet) else { return false };
    if !may_be_icmp_error(packet) {
        return routes.learn(source);
    }
    if source.is_ipv6() {
        // The gateway's own errors come from its inside address, and IPv6 has no reverse-path filter.
        return true;
    }
    if !routes.leads_to_tunnel(source) {
        // Time Exceeded keeps its source, because traceroute would otherwise show a wrong hop.
        _ = disguise_error(packet, &[icmp::TYPE_UNREACHABLE]);
    }
    !routes.is_excluded(source)
}

/// Returns whether a packet is an ICMP error, or could be a later fragment of an error.
fn may_be_icmp_error(packet: &[u8]) -> bool {
    if let Ok(it) = ipv6::View::parse(packet) {
        let is_later = it.fragment().is_some_and(|it| it.offset != 0);
        return is_later
            || it.protocol() == ipv6::PROTOCOL_ICMPV6
                && it.payload().first().is_none_or(|it| icmpv6::is_error(*it));
    }
    ipv4::View::parse(packet).is_ok_and(|it| {
        it.protocol() == ipv4::PROTOCOL_ICMP
            && (it.fragment_offset() != 0
                || it.payload().first().is_none_or(|it| icmp::is_error(*it)))
    })
}
