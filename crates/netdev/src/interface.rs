//! Opens a shared interface, and counts its losses.
//!
//! Merged frames other than TCP and ESP in UDP all reach the first worker, through the interface
//! `hf-gsoN`, so single packets of the same flow can overtake them.

use crate::destinations::Destinations;
use crate::filter::{Filter, Tap, fanout};
use crate::host_link::HostLink;
use crate::ingress::{Egress, Ingress};
use crate::merge_request::MergeRequest;
use crate::netlink::Link;
use crate::offloads::damages_merged_udp;
use crate::packet_ring::{self, PacketRing};
use crate::port_ages::PortAges;
use crate::sys::{offer_merged_udp, set_option, word_at};
use crate::{Keeper, Queue, cannot, device};
use holdfast_packet::MacAddr;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// `PACKET_MR_UNICAST` of `linux/if_packet.h`.
const MEMBERSHIP_UNICAST: i32 = 3;

/// The settings for opening a shared interface.
#[derive(Debug, Clone)]
pub struct Options<'a> {
    /// The name of the interface.
    pub name: &'a str,
    /// The kernel's address on the interface.
    pub own: Ipv4Addr,
    /// The number of workers, which need not match the number of the NIC's queues.
    pub workers: u16,
    /// The UDP port at which ESP arrives.
    pub nat_traversal_port: u16,
    /// The largest MTU to use, even if the interface's MTU is larger.
    pub mtu_max: u16,
    /// The virtual MAC addresses at which the owner receives.
    pub virtual_macs: Vec<MacAddr>,
    /// Whether all multicast frames are needed, for IPv6 neighbour discovery.
    pub all_multicast: bool,
    /// Whether ESP in UDP is sent and received in merged frames, if the kernel can handle them.
    pub merges_esp: bool,
    /// Whether peers reach the machine through this interface's queues.
    pub reaches_host: bool,
}

/// The numbers of frames that an interface has lost.
#[derive(Debug, Default)]
pub struct Losses<T = u64> {
    /// The frames for which a socket had no room.
    pub missed: T,
    /// The frames within the MTU for which no buffer was free.
    pub no_buffer: T,
    /// The frames above the MTU for which no free buffer was large enough.
    pub too_long: T,
    /// The merged frames that could not be split.
    pub malformed: T,
    /// The frames that the kernel refused to send.
    pub unsent: T,
}

/// An open interface. Dropping it returns all traffic to the kernel.
#[derive(Debug)]
pub struct Interface {
    pub(crate) index: u32,
    mac: MacAddr,
    virtual_macs: Vec<MacAddr>,
    pub(crate) filter: Arc<Filter>,
    pub(crate) _egress: Option<Egress>,
    pub(crate) _ingress: Ingress,
    merge_request: Option<io::Result<MergeRequest>>,
    packet_sockets: Vec<OwnedFd>,
    losses: Arc<Losses<AtomicU64>>,
}

impl Interface {
    /// Opens an interface with a queue for each worker. Nothing is claimed until [`Keeper::apply`].
    ///
    /// # Errors
    /// Returns the step that failed, with the system's error.
    pub fn open(options: Options<'_>) -> io::Result<(Self, Vec<Queue>, Keeper)> {
        let link = Link::named(options.name)?;
        let mac = link.get(libc::IFLA_ADDRESS).try_into().ok().filter(|_| link.is_ethernet());
        let mac = MacAddr(mac.ok_or_else(|| io::Error::other("it is not an Ethernet interface"))?);
        let mtu = word_at(link.get(libc::IFLA_MTU), 0).min(options.mtu_max.into()) as u16;
        let index = link.index();
        let (tap, tap_index) = device::open(&format!("hf-gso{index}"), libc::IFF_TAP, mtu)?;
        let has_merged_udp = offer_merged_udp(&tap);
        let (mut tap, of_filter) =
            (Some(tap), Tap { index: tap_index, takes_esp: !has_merged_udp });
        let macs = [&[mac], &options.virtual_macs[..]].concat();
        let filter =
            PortAges::new(options.own).and_then(|it| Filter::new(macs, of_filter, it.into()));
        let filter = Arc::new(filter.map_err(cannot("create a BPF map, which needs CAP_BPF"))?);
        let program = filter.for_sockets().map_err(cannot("load the socket filter"))?;
        let destinations = (options.workers > 1).then(Destinations::new).transpose();
        let destinations = destinations.map_err(cannot("create a BPF map"))?.map(Arc::new);
        let load_fanout = |it| fanout::program(it, options.workers, options.nat_traversal_port);
        let fanout = destinations.as_deref().map(load_fanout).transpose();
        let fanout = fanout.map_err(cannot("load the fanout program"))?;
        let rings = PacketRing::open(index, &program, fanout.as_ref(), options.workers)
            .map_err(cannot("open a packet socket"))?;
        let losses = Arc::default();
        let host = || HostLink::open(options.own, index, mtu, Arc::clone(&losses));
        let host = options.reaches_host.then(host).transpose()?;
        let keeper = Keeper::new(options.own, Arc::clone(&filter), host);
        let ingress = filter.for_ingress().and_then(|program| Ingress::attach(&program, index));
        let mut interface = Self {
            index,
            mac,
            virtual_macs: options.virtual_macs,
            filter: Arc::clone(&filter),
            _ingress: ingress.map_err(cannot("attach the tc ingress filter"))?,
            _egress: None,
            merge_request: None,
            packet_sockets: Vec::new(),
            losses,
        };
        let egress = filter.for_egress(options.reaches_host);
        let egress = egress.and_then(|program| Egress::attach(&program, index));
        interface._egress = Some(egress.map_err(cannot("attach the tc egress filter"))?);
        let release = rustix::system::uname().release().to_string_lossy().into_owned();
        let joins_esp = options.merges_esp && has_merged_udp && !damages_merged_udp(&release);
        interface.merge_request = joins_esp.then(|| MergeRequest::new(&filter, options.name));

        let mut queues = Vec::new();
        for ring in rings {
            interface.packet_sockets.push(ring.socket.try_clone()?);
            let losses = Arc::clone(&interface.losses);
            let mut queue = Queue::new(ring, packet_ring::sender(index)?, mac, mtu, losses);
            queue.cluster_ports = Arc::clone(&keeper.cluster_ports);
            queue.to_host = keeper.host.as_ref().map(|host| Arc::clone(&host.port));
            // With one reader, the host's packets stay in order.
            queue.from_host = queue.to_host.clone().filter(|_| queues.is_empty());
            queue.tap = tap.take();
            queue.joins_esp = joins_esp;
            queue.destinations.clone_from(&destinations);
            queue.ages = options.reaches_host.then(|| Arc::clone(&filter.ages));
            queues.push(queue);
        }
        if options.all_multicast {
            interface.subscribe(true, libc::PACKET_MR_ALLMULTI, MacAddr::ZERO)?;
        }
        Ok((interface, queues, keeper))
    }

    /// Returns the interface's MAC address.
    pub const fn mac(&self) -> MacAddr {
        self.mac
    }

    /// Returns the error with which the kernel has refused to merge received ESP. That only costs speed.
    pub fn merge_refusal(&self) -> Option<&io::Error> {
        self.merge_request.as_ref()?.as_ref().err()
    }

    /// Adds or removes the NIC's filters for the virtual MAC addresses.
    ///
    /// # Errors
    /// Returns the kernel's refusal.
    pub fn receive_virtual_macs(&self, is_wanted: bool) -> io::Result<()> {
        self.virtual_macs
            .iter()
            .try_for_each(|mac| self.subscribe(is_wanted, MEMBERSHIP_UNICAST, *mac))
    }

    /// Changes a receive filter of the NIC. The kernel removes the filter when the socket closes.
    fn subscribe(&self, is_wanted: bool, kind: i32, mac: MacAddr) -> io::Result<()> {
        let socket = self.packet_sockets.first().ok_or(io::ErrorKind::NotConnected)?;
        let kind_and_len = [kind as u16, 6].map(u16::to_ne_bytes);
        let request = [&self.index.to_ne_bytes(), kind_and_len.as_flattened(), &mac.0, &[0; 2]];
        let name =
            if is_wanted { libc::PACKET_ADD_MEMBERSHIP } else { libc::PACKET_DROP_MEMBERSHIP };
        set_option(socket, libc::SOL_PACKET, name, &request.concat())
    }

    /// Returns the losses since the interface was opened.
    pub fn losses(&self) -> Losses {
        let Losses { missed, no_buffer, too_long, malformed, unsent } = &*self.losses;
        missed.fetch_add(self.packet_sockets.iter().map(packet_ring::take_drops).sum(), Relaxed);
        Losses {
            missed: missed.load(Relaxed),
            no_buffer: no_buffer.load(Relaxed),
            too_long: too_long.load(Relaxed),
            malformed: malformed.load(Relaxed),
            unsent: unsent.load(Relaxed),
        }
    }
}
