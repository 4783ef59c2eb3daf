//! One worker's sockets on a shared interface. Receiving and sending never block or allocate.
//!
//! The machine itself appears as a neighbour with the interface's own MAC address.

use crate::Losses;
use crate::cluster_ports::ClusterPorts;
use crate::destinations::Destinations;
use crate::device_watch::DeviceWatch;
use crate::host_link::HostPort;
use crate::packet_ring::{PacketRing, RingWatch, Slot};
use crate::port_ages::PortAges;
use crate::sys::send_batch;
use holdfast_packet::virtio::{EspRun, HEADER_LEN, Headers, Merged, Offload, Run, Segment};
use holdfast_packet::{
    ArrayVec, BURST, Destination, MacAddr, Nanos, PacketBuf, ethernet, icmp, ipv4, udp,
};
use rustix::event::epoll;
use rustix::io::{read, readv};
use std::io::{self, IoSlice, IoSliceMut};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

/// The size of the longest merged packet (BIG TCP) with its virtio and Ethernet headers.
pub(crate) const LONG_BYTES: usize = HEADER_LEN + ethernet::HEADER_LEN + 8 * u16::MAX as usize;

/// The places from which a queue receives.
#[derive(Debug, Clone, Copy)]
enum Source {
    Ring,
    Host,
    Tap,
}

/// A worker's receive and transmit queue on a shared interface.
#[derive(Debug)]
pub struct Queue {
    pub(crate) ring: PacketRing,
    sender: OwnedFd,
    /// Whether merged ESP is wanted, and the kernel is known to split it correctly.
    pub(crate) joins_esp: bool,
    pub(crate) ages: Option<Arc<PortAges>>,
    pub(crate) cluster_ports: Arc<ClusterPorts>,
    pub(crate) to_host: Option<Arc<HostPort>>,
    pub(crate) from_host: Option<Arc<HostPort>>,
    /// The fanout program's table, if the interface has several queues.
    pub(crate) destinations: Option<Arc<Destinations>>,
    /// The source of the merged frames that are kept from the ring.
    pub(crate) tap: Option<OwnedFd>,
    host_watch: DeviceWatch,
    tap_watch: DeviceWatch,
    /// The last frame that did not go directly from a ring into a buffer, behind its virtio header.
    long: Box<[u8]>,
    /// The packets in `long` that did not fit into the last burst.
    merged: Option<Merged>,
    /// The order of reading. It rotates, so that a flood on one source starves no other.
    sources: [Source; 3],
    mac: MacAddr,
    mtu: u16,
    losses: Arc<Losses<AtomicU64>>,
}

/// A burst that is being received.
struct Burst<'a, B, A> {
    frames: &'a mut ArrayVec<B, BURST>,
    alloc: A,
    mtu: u16,
    losses: &'a Losses<AtomicU64>,
}

impl<B: PacketBuf, A: FnMut(usize) -> Option<B>> Burst<'_, B, A> {
    fn push(&mut self, len: usize, fill: impl FnOnce(&mut [u8])) {
        let Some(mut buf) = (self.alloc)(len) else {
            let fits = len <= ethernet::HEADER_LEN + usize::from(self.mtu);
            return count(if fits { &self.losses.no_buffer } else { &self.losses.too_long });
        };
        fill(buf.bytes_mut());
        self.frames.push(buf);
    }

    /// Adds the frame behind a virtio header, or returns its layout if it must be split.
    fn add(&mut self, message: &[u8]) -> Option<Merged> {
        let (header, frame) = message.split_first_chunk()?;
        let offload = Offload::parse(header);
        if !offload.is_merged() {
            self.push(frame.len(), |to| {
                to.copy_from_slice(frame);
                offload.finish_checksum(to);
            });
            return None;
        }
        let merged = Merged::parse(offload, frame);
        if merged.is_none() {
            count(&self.losses.malformed);
        }
        merged
    }

    /// Adds the remaining packets of a merged frame, as many as fit.
    fn split(&mut self, merged: &mut Option<Merged>, message: &[u8]) {
        while let Some(rest) = merged.take_if(|_| !self.frames.is_full()) {
            self.push(rest.next_len(), |to| rest.write_next(&message[HEADER_LEN..], to));
            *merged = rest.advanced();
        }
    }
}

pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Relaxed);
}

impl Queue {
    pub(crate) fn new(
        ring: PacketRing,
        sender: OwnedFd,
        mac: MacAddr,
        mtu: u16,
        losses: Arc<Losses<AtomicU64>>,
    ) -> Self {
        let (cluster_ports, to_host, from_host, tap, merged) = Default::default();
        let long = vec![0; LONG_BYTES].into();
        Self {
            ring,
            sender,
            joins_esp: false,
            ages: None,
            destinations: None,
            cluster_ports,
            to_host,
            from_host,
            tap,
            host_watch: DeviceWatch::default(),
            tap_watch: DeviceWatch::default(),
            long,
            merged,
            sources: [Source::Ring, Source::Host, Source::Tap],
            mac,
            mtu,
            losses,
        }
    }

    /// Returns the interface's MAC address.
    pub const fn mac(&self) -> MacAddr {
        self.mac
    }

    /// Returns the size of the largest IP packet that may be sent.
    pub const fn mtu(&self) -> u16 {
        self.mtu
    }

    /// Returns an observer of the receive ring.
    ///
    /// # Errors
    /// Fails if no descriptor is free.
    pub fn watch(&self) -> io::Result<RingWatch> {
        self.ring.watch()
    }

    /// Replaces the receive rings of all queues of an interface, which takes some milliseconds each.
    ///
    /// # Errors
    /// Fails if the kernel has no memory for a new ring.
    pub fn reopen_all(mut queues: Vec<Self>) -> io::Result<Vec<Self>> {
        let Some(last) = queues.pop() else { return Ok(queues) };
        let (mut reopened, mut last) = (Vec::new(), last.reopen()?);
        for queue in queues {
            // In the fanout group, a socket with a new ring changes places with the last one.
            reopened.push(queue.reopen()?);
            last = last.reopen()?;
        }
        reopened.push(last);
        Ok(reopened)
    }

    fn reopen(self) -> io::Result<Self> {
        Ok(Self { ring: self.ring.reopen()?, ..self })
    }

    /// See [`Port::steer`](holdfast_packet::Port::steer).
    pub fn steer(&self, now: Nanos, destination: Destination, worker: u32) {
        if let Some(destinations) = &self.destinations {
            destinations.steer(now, destination, worker);
        }
    }

    /// Returns a descriptor that is readable while a frame waits in the kernel.
    ///
    /// # Errors
    /// Returns the error of `epoll`.
    pub fn readiness(&self) -> io::Result<OwnedFd> {
        let all = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let host = self.from_host.as_ref().map(|it| &it.tun);
        for source in [&self.ring.socket].into_iter().chain(host).chain(&self.tap) {
            epoll::add(&all, source, epoll::EventData::new_u64(0), epoll::EventFlags::IN)?;
        }
        Ok(all)
    }

    /// Makes the next [`Self::receive`] look at every source. Call this when [`Self::readiness`] has
    /// ended a sleep.
    pub const fn expect_frames(&mut self) {
        self.host_watch.check_soon();
        self.tap_watch.check_soon();
    }

    /// Appends frames to `into`, as they would appear on a wire, and returns their number. `alloc`
    /// returns a buffer of a given length. A frame that does not come from the ring may be left
    /// for a later call.
    pub fn receive<B: PacketBuf>(
        &mut self,
        into: &mut ArrayVec<B, BURST>,
        alloc: impl FnMut(usize) -> Option<B>,
    ) -> usize {
        let Self { ring, from_host, tap, long, merged, sources, mac, mtu, losses, .. } = self;
        let (before, now) = (into.len(), Instant::now());
        let mut burst = Burst { frames: into, alloc, mtu: *mtu, losses };
        burst.split(merged, long);
        sources.rotate_left(1);
        for source in *sources {
            for _ in 0..BURST {
                let has_read = match source {
                    _ if burst.frames.is_full() => false,
                    Source::Ring => {
                        // The filter admits merged UDP to the ring only at the tunnels' own port.
                        ring.receive(|slot| {
                            *merged = take_slot(slot, long, &mut burst).map(Merged::for_esp_port)
                        })
                    }
                    Source::Host => from_host
                        .as_ref()
                        .and_then(|host| {
                            self.host_watch
                                .read(now, &host.tun, || read_host(&host.tun, *mac, long))
                        })
                        .map(|message| *merged = burst.add(message))
                        .is_some(),
                    Source::Tap => tap
                        .as_ref()
                        .and_then(|tap| self.tap_watch.read(now, tap, || read_tap(tap, long)))
                        .map(|message| *merged = burst.add(message))
                        .is_some(),
                };
                if !has_read {
                    break;
                }
                burst.split(merged, long);
            }
        }
        into.len() - before
    }

    /// Sends frames from the front of `from`, removes them, and returns their number. The frames for
    /// which the socket has no room stay in `from`.
    pub fn send<B: PacketBuf>(&mut self, from: &mut ArrayVec<B, BURST>) -> usize {
        from.iter_mut().for_each(|frame| _ = self.cluster_ports.mark(frame.bytes_mut()));
        if let Some(ages) = &self.ages {
            from.iter().for_each(|frame| _ = ages.note_sent(frame.bytes()));
        }
        let (mut sent, mut may_join) = (0, true);
        let host_of =
            |frame: &B| self.to_host.as_deref().filter(|_| frame.bytes().starts_with(&self.mac.0));
        while let Some(first) = from.get(sent) {
            let (host, rest) = (host_of(first), &mut from[sent..]);
            let len = rest.iter().take_while(|it| host_of(it).is_some() == host.is_some()).count();
            let frames = &mut rest[..len];
            if host.is_some() {
                let too_big = [icmp::TYPE_UNREACHABLE, icmp::CODE_FRAGMENTATION_NEEDED];
                let packets = frames
                    .iter_mut()
                    .filter_map(|it| it.bytes_mut().get_mut(ethernet::HEADER_LEN..));
                packets.for_each(|packet| _ = disguise_error(packet, &too_big));
            }
            let frames: ArrayVec<&[u8], BURST> = frames.iter().map(PacketBuf::bytes).collect();
            match self.write(&frames, host, may_join) {
                Ok(count) => sent += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                // Some kernels, such as 6.1.103 and 6.6.44, refuse joined packets of certain lengths.
                Err(_) if may_join => may_join = false,
                Err(_) => {
                    count(&self.losses.unsent);
                    sent += 1;
                }
            }
        }
        from.drain(..sent).count()
    }

    /// Writes at least one of `frames` to the interface or to `host`, and returns their number.
    /// Consecutive TCP segments, and ESP in UDP, are joined so that they pass through the kernel once.
    fn write(
        &self,
        frames: &[&[u8]],
        host: Option<&HostPort>,
        may_join: bool,
    ) -> io::Result<usize> {
        let link = if host.is_some() { ethernet::HEADER_LEN } else { 0 }..ethernet::HEADER_LEN;
        // Each message is its new headers, and its frames without their first `skipped` bytes.
        let mut messages = ArrayVec::<(Headers, Range<usize>, usize), BURST>::new();
        let mut next = 0;
        while next < frames.len() {
            let (rest, joins_esp) = (&frames[next..], self.joins_esp && host.is_none());
            let (headers, len, skipped) = may_join
                .then(|| join(rest, link.clone(), joins_esp))
                .flatten()
                .or_else(|| with_checksum(rest.first().filter(|_| joins_esp)?))
                .unwrap_or_else(|| (Headers::from_iter([0; HEADER_LEN]), 1, link.start));
            messages.push((headers, next..next + len, skipped));
            next += len;
        }
        let mut parts = ArrayVec::<IoSlice<'_>, { 2 * BURST }>::new();
        for (headers, range, skipped) in &messages {
            parts.push(IoSlice::new(headers));
            let rests =
                frames[range.clone()].iter().map(|it| it.get(*skipped..).unwrap_or_default());
            parts.extend(rests.map(IoSlice::new));
        }
        let each = messages
            .iter()
            .enumerate()
            .map(|(at, (_, range, _))| &parts[at + range.start..=at + range.end]);
        let written = match host {
            Some(host) => {
                let mut outcomes = each.zip(&messages).map(|(parts, (_, range, _))| {
                    host.write(frames[range.start].get(link.end..).unwrap_or_default(), parts)
                });
                outcomes.next().transpose()?;
                1 + outcomes.take_while(Result::is_ok).count()
            }
            None => send_batch(&self.sender, each)?,
        };
        Ok(messages.iter().take(written).map(|(_, range, _)| range.len()).sum())
    }
}

/// Adds a ring's frame to `burst`, or moves it to `long` and returns its layout if it must be split.
fn take_slot<B: PacketBuf>(
    slot: Slot<'_>,
    long: &mut [u8],
    burst: &mut Burst<'_, B, impl FnMut(usize) -> Option<B>>,
) -> Option<Merged> {
    let len = match slot {
        Slot::Whole(message) => {
            return burst.add(message).inspect(|_| long[..message.len()].copy_from_slice(message));
        }
        // The first read after the interface was down returns an error instead of the frame.
        Slot::Queued(socket) => read(socket, &mut *long).or_else(|_| read(socket, &mut *long)).ok(),
        Slot::Lost => None,
    };
    if len.is_none() {
        count(&burst.losses.missed);
    }
    burst.add(&long[..len?])
}

/// Reads a frame from the TAP device into `long`. The result is empty for the multicast frames that
/// the machine itself sends on every interface.
fn read_tap<'a>(tap: &OwnedFd, long: &'a mut [u8]) -> Option<&'a [u8]> {
    let len = read(tap, &mut *long).ok()?;
    long.get(..if long[HEADER_LEN] & 1 == 0 { len } else { 0 })
}

/// Reads a packet from the machine into `long`, and gives it an Ethernet header. The result is empty
/// for IPv6 multicast, such as the router solicitations that the kernel sends on every interface.
fn read_host<'a>(tun: &OwnedFd, mac: MacAddr, long: &'a mut [u8]) -> Option<&'a [u8]> {
    let (header, frame) = long.split_first_chunk_mut::<HEADER_LEN>()?;
    let (link, packet) = frame.split_first_chunk_mut()?;
    let len = readv(tun, &mut [IoSliceMut::new(header), IoSliceMut::new(packet)]).ok()?;
    let is_v4 = packet.first()? >> 4 == 4;
    let ether_type = if is_v4 { ethernet::TYPE_IPV4 } else { ethernet::TYPE_IPV6 };
    *link = ethernet::Repr { destination: mac, source: mac, ether_type }.bytes();
    Offload::add_link_header(header);
    let is_wanted = is_v4 || *packet.get(24)? != 0xff;
    long.get(..if is_wanted { len + ethernet::HEADER_LEN } else { 0 })
}

/// Makes an ICMP error for the machine come from the destination of the quoted packet, if its type and
/// code start with `kind`. The kernel discards packets from its own address, and from addresses that
/// it routes elsewhere.
pub(crate) fn disguise_error(packet: &mut [u8], kind: &[u8]) -> Option<()> {
    let view = ipv4::View::parse(packet).ok()?;
    let is_plain = view.header_len() == ipv4::HEADER_LEN && !view.is_fragment();
    if !is_plain || view.protocol() != ipv4::PROTOCOL_ICMP || !view.payload().starts_with(kind) {
        return None;
    }
    let quoted: [u8; 4] = *view.payload().get(icmp::HEADER_LEN + 16..)?.first_chunk()?;
    ipv4::Repr { source: quoted.into(), ..ipv4::Repr::of(&view) }.emit(packet).ok()
}

/// Joins the frames at the front of `frames`, if several belong together. Returns their new headers
/// with the part `link` of the Ethernet header, their number, and the offset of their payloads.
fn join(frames: &[&[u8]], link: Range<usize>, joins_esp: bool) -> Option<(Headers, usize, usize)> {
    let ethernet = frames.first()?.get(..ethernet::HEADER_LEN)?;
    let packets = frames.iter().map_while(|frame| frame.strip_prefix(ethernet));
    let mut segments = packets.clone().map_while(Segment::parse);
    let Some(mut run) = segments.next().map(Run::new) else {
        let run = joins_esp.then(|| EspRun::of(packets))??;
        return Some((
            run.headers(&ethernet[link]),
            run.count(),
            ethernet.len() + run.headers_len(),
        ));
    };
    let others = segments.take_while(|next| run.append(*next)).count();
    (others > 0)
        .then(|| (run.headers(&ethernet[link]), 1 + others, ethernet.len() + run.headers_len()))
}

/// Gives a single datagram from the port for NAT traversal the UDP checksum that joined ones get, and
/// returns the same as [`join`]. A receiving Linux would let a datagram without one overtake those that
/// it is merging.
fn with_checksum(frame: &[u8]) -> Option<(Headers, usize, usize)> {
    let link = ethernet::View::parse(frame).ok()?;
    let ip = ipv4::View::parse(link.payload()).ok()?;
    let is_plain_udp = link.ether_type() == ethernet::TYPE_IPV4
        && ip.header_len() == ipv4::HEADER_LEN
        && ip.protocol() == ipv4::PROTOCOL_UDP
        && !ip.is_fragment();

    let (header, payload) = ip.payload().split_first_chunk::<{ udp::HEADER_LEN }>()?;
    let destination_port = u16::from_be_bytes([header[2], header[3]]);
    let ports = udp::Repr { source_port: udp::PORT_NAT_TRAVERSAL, destination_port };
    if !is_plain_udp || *header != ports.bytes_without_checksum(payload.len()) {
        return None;
    }

    let kept = &frame[..ethernet::HEADER_LEN + ipv4::HEADER_LEN];
    let mut headers = Headers::from_iter([0; HEADER_LEN]);
    headers.extend(kept.iter().copied());
    headers.extend(ports.bytes(ip.source(), ip.destination(), payload));
    Some((headers, 1, kept.len() + udp::HEADER_LEN))
}
