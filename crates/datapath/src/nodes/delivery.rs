//! Node: rewrites decrypted packets for their backend and sends them.
//!
//! One [`Rewrite`] record describes everything that a backend's packets need: the Ethernet header,
//! the target port, GUE and the port on which they leave. Except with NAT delivery, a target has
//! the service address itself, so the destination address stays.

use crate::control::counters::Metric;
use crate::control::tables::{Keeps, Tables, TargetDelivery, TargetEntry};
use crate::nat::Found;
use crate::nodes::direct::Hop;
use crate::nodes::distribute::Passed;
use crate::nodes::fragmentation::TooLong;
use crate::nodes::icmp_errors::IcmpErrorKind;
use crate::nodes::inner::{Connections, Inner, OPENS_OR_CLOSES, Parts};
use crate::nodes::io::Io;
use crate::state::flows::{FlowTable, TARGETS_MAX, TargetNumber};
use crate::state::mark::{MARK_OVERHEAD, MARK_OVERHEAD_V6, Marker, mark_overhead};
use crate::worker::{Context, Nodes};
use holdfast_ipsec::DropReason;
use holdfast_packet::ethernet::{self, HEADER_LEN};
use holdfast_packet::napt::Plain;
use holdfast_packet::port_translation::{End, change_port};
use holdfast_packet::rewrite::set_port;
use holdfast_packet::{MacAddr, PacketBuf, Port, Side, ipv4};
use std::net::{IpAddr, Ipv4Addr};

/// The changes that turn a decrypted packet into a frame for one backend.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rewrite {
    link: [u8; HEADER_LEN],
    /// The length of the longest packet that needs no fragmentation, in bytes.
    largest: u16,
    port: Option<u16>,
    /// The flows that may stay with the backend.
    keeps: Keeps,
    is_marked: bool,
    is_local: bool,
    /// Whether all flows stay, and need only the Ethernet header and the inside port.
    is_link_only: bool,
    /// For NAT delivery, the target's address and the flows that may stay with it. `keeps` then
    /// includes no flow, so that the other delivery methods need no test for NAT.
    nat: Option<(Ipv4Addr, Keeps)>,
}

/// The key and the flow hash for a flow's GUE packets.
type Mark<'a> = (&'a Marker, u64);

impl Rewrite {
    fn new<K: Inner, P: Port>(
        io: &Io<P>,
        tables: &Tables,
        target: &TargetEntry,
        (port, keeps): (Option<u16>, Keeps),
    ) -> Result<Self, DropReason> {
        let is_local = matches!(target.delivery, TargetDelivery::Local);
        let is_marked =
            matches!(target.delivery, TargetDelivery::Marked(_) | TargetDelivery::KeyMissing);
        let (nat, keeps) = match (&target.delivery, target.address) {
            (TargetDelivery::Nat { .. }, IpAddr::V4(address)) => {
                (Some((address, keeps)), Keeps::Nothing)
            }
            (TargetDelivery::Nat { .. }, IpAddr::V6(_)) => return Err(DropReason::NatUnsupported),
            _ => (None, keeps),
        };
        let destination = if is_local {
            io.local_mac().ok_or(DropReason::NoTarget)?
        } else {
            target.mac.ok_or(DropReason::NeighbourUnresolved)?
        };
        let outer =
            if target.address.is_ipv6() { ethernet::TYPE_IPV6 } else { ethernet::TYPE_IPV4 };
        Ok(Self {
            link: link(tables, destination, if is_marked { outer } else { K::ETHER_TYPE }),
            largest: u16::try_from(largest_to::<K, P>(io, target)).unwrap_or(u16::MAX),
            port,
            keeps,
            is_marked,
            is_local,
            nat,
            is_link_only: port.is_none() && keeps == Keeps::All && !is_marked && !is_local,
        })
    }

    /// Returns whether a packet needs more than this record: it may change its connection's state,
    /// or it is too long.
    #[inline(always)]
    fn is_exception<K: Inner>(&self, packet: &[u8], is_tcp: bool) -> bool {
        packet.len() > usize::from(self.largest) || is_tcp && K::may_open_or_close(packet)
    }

    /// Rewrites a packet that is not too long, and queues it for transmission.
    #[inline(always)]
    fn send<K: Inner, P: Port>(
        &self,
        context: &Context<'_>,
        io: &mut Io<P>,
        mark: Option<Mark<'_>>,
        mut buf: P::Buf,
    ) -> Result<(), DropReason> {
        if let Some(port) = self.port {
            use_target_port::<K>(buf.bytes_mut(), port);
        }
        if self.is_marked {
            let (marker, hash) = mark.ok_or(DropReason::MarkKeyMissing)?;
            marker.put(&mut buf, hash).ok_or(DropReason::NoRoom)?;
            context.counters.add(Metric::Marked, 1);
        }
        put_link(&mut buf, &self.link)?;
        if self.is_local {
            io.send_local(buf)
        } else {
            io.send(Side::Inside, buf)
        }
        Ok(())
    }
}

/// Returns the Ethernet header for a frame to the inside network.
#[inline]
pub(crate) fn link(tables: &Tables, destination: MacAddr, ether_type: u16) -> [u8; HEADER_LEN] {
    ethernet::Repr { destination, source: tables.inside_mac, ether_type }.bytes()
}

/// Prepends an Ethernet header to a packet. Changes nothing if there is no room.
#[inline(always)]
pub(crate) fn put_link(
    buf: &mut impl PacketBuf,
    link: &[u8; HEADER_LEN],
) -> Result<(), DropReason> {
    let (len, start) = (buf.bytes().len(), buf.headroom().checked_sub(HEADER_LEN));
    let frame = start.and_then(|start| buf.reframe(start, HEADER_LEN + len).ok());
    *frame.and_then(<[u8]>::first_chunk_mut).ok_or(DropReason::NoRoom)? = *link;
    Ok(())
}

/// Prepends an Ethernet header to a packet, and returns whether it was queued for the inside port.
#[inline(always)]
pub(crate) fn send_linked<P: Port>(
    context: &Context<'_>,
    io: &mut Io<P>,
    mut buf: P::Buf,
    link: &[u8; HEADER_LEN],
) -> bool {
    let linked = put_link(&mut buf, link);
    match linked {
        Ok(()) => io.send(Side::Inside, buf),
        Err(reason) => context.drop_packet(reason),
    }
    linked.is_ok()
}

/// Rewrites the destination port of a packet from a peer to the port on which its service's targets
/// listen. TCP connections that began before the service was configured are not assigned to that
/// service, and so keep their port.
#[inline(always)]
pub(crate) fn use_target_port<K: Inner>(packet: &mut [u8], port: u16) {
    if set_port::<K::Unpacked>(packet, End::Destination, port).is_none() {
        use_target_port_in_any(packet, port);
    }
}

#[cold]
#[inline(never)]
fn use_target_port_in_any(packet: &mut [u8], port: u16) {
    change_port(packet, End::Destination, |_, _, _| Some(port));
}

fn mark_of<'a, K: Inner>(tables: &Tables, target: &'a TargetEntry, flow: &K) -> Option<Mark<'a>> {
    let TargetDelivery::Marked(marker) = &target.delivery else { return None };
    Some((marker, flow.hash(tables.flow_seed)))
}

/// Returns the longest packet that can be forwarded to a target (backend) without fragmenting it.
pub(crate) fn largest_to<K: Inner, P: Port>(io: &Io<P>, target: &TargetEntry) -> usize {
    let mtu = io.mtu(Side::Inside).min(target.mtu.into());
    match target.delivery {
        // `Io::send_local` fragments these packets.
        TargetDelivery::Local if K::ROUTERS_MAY_FRAGMENT => usize::from(u16::MAX),
        TargetDelivery::Local => io.local_mtu(),
        TargetDelivery::Clear | TargetDelivery::Nat { .. } => mtu,
        TargetDelivery::Marked(_) | TargetDelivery::KeyMissing => {
            mtu.saturating_sub(mark_overhead(target.address))
        }
    }
}

/// The rewrite records of the backends, by their index in the flow table. A backend that cannot be
/// reached has none.
#[derive(Debug)]
pub(crate) struct Rewrites {
    /// The versions of the lookup tables' deliveries and of the flow table's list of backends.
    versions: (u64, u64),
    records: Vec<Option<Rewrite>>,
}

impl Rewrites {
    /// Creates an empty list with room for the maximum number of backends.
    pub(crate) fn new() -> Self {
        Self { versions: (0, 0), records: Vec::with_capacity(TARGETS_MAX) }
    }

    #[inline(always)]
    fn get(&self, number: TargetNumber) -> Option<&Rewrite> {
        self.records.get(number.index())?.as_ref()
    }

    /// Returns whether a backend has NAT delivery, and keeps its flows of `protocol`.
    #[inline(always)]
    pub(crate) fn has_nat(&self, number: TargetNumber, protocol: u8) -> bool {
        self.get(number).and_then(|it| it.nat).is_some_and(|(_, keeps)| keeps.includes(protocol))
    }

    /// Returns the neighbour for a direct client's segments, if the backend has direct return and
    /// keeps its connections.
    #[inline(always)]
    pub(super) fn direct_hop(&self, number: TargetNumber) -> Option<Hop> {
        let rewrite = self.get(number).filter(|it| it.keeps.includes(ipv4::PROTOCOL_TCP))?;
        if rewrite.port.is_some() || rewrite.is_local {
            return None;
        }

        // These packets are never marked, so they may use the room of the GUE headers.
        let link = ethernet::View::parse(&rewrite.link).ok()?;
        let spared = match (rewrite.is_marked, link.ether_type()) {
            (false, _) => 0,
            (true, ethernet::TYPE_IPV6) => MARK_OVERHEAD_V6,
            (true, _) => MARK_OVERHEAD,
        };
        let largest = usize::from(rewrite.largest) + spared;
        Some(Hop { side: Side::Inside, mac: link.destination(), largest })
    }

    #[cold]
    fn renew<K: Inner, P: Port>(&mut self, io: &Io<P>, flows: &FlowTable<K>, tables: &Tables) {
        let record = |id: &u64| {
            let backend = tables.backend(*id)?;
            Rewrite::new::<K, P>(io, tables, backend.target, (backend.target_port, backend.keeps()))
                .ok()
        };
        // There may be thousands of backends, so the records that are still valid are kept.
        let versions = (tables.versions.of_deliveries(), flows.version());
        let (deliveries, listed) = std::mem::replace(&mut self.versions, versions);
        let added = flows.targets().len().checked_sub(self.records.len()).map(|it| it as u64);
        if deliveries != versions.0 || added != Some(versions.1.wrapping_sub(listed)) {
            self.records.clear();
        }
        self.records.extend(flows.targets().iter().skip(self.records.len()).map(record));
    }
}

impl<P: Port> Nodes<P> {
    /// Rebuilds the rewrite records if the flow table's backends or their deliveries have changed.
    /// Call this before a burst and after a flow gets a new target.
    #[inline]
    pub(crate) fn refresh_rewrites<K: Inner>(&mut self, tables: &Tables) {
        let Parts { connections: Connections { flows, rewrites, .. }, io, .. } = K::parts(self);
        if rewrites.versions != (tables.versions.of_deliveries(), flows.version()) {
            rewrites.renew(io, flows, tables);
        }
    }

    /// Sends packets of `flow` to its `known` backend as long as they need only an Ethernet header,
    /// and adds their number to `count`. Returns the first packet that needs more, unchanged.
    #[inline(always)]
    pub(crate) fn deliver_link_only<K: Inner>(
        &mut self,
        flow: &K,
        known: Option<TargetNumber>,
        packets: &mut impl Iterator<Item = P::Buf>,
        count: &mut u64,
    ) -> Option<P::Buf> {
        let Parts { connections, io, .. } = K::parts(self);
        let record = known.and_then(|number| connections.rewrites.get(number));
        let Some(rewrite) = record.filter(|it| it.is_link_only) else { return packets.next() };
        let is_tcp = flow.protocol() == ipv4::PROTOCOL_TCP;
        // The limit would otherwise be loaded again for each packet.
        let limits = *rewrite;
        for mut buf in packets {
            if limits.is_exception::<K>(buf.bytes(), is_tcp)
                || put_link(&mut buf, &rewrite.link).is_err()
            {
                return Some(buf);
            }
            io.send(Side::Inside, buf);
            *count += 1;
        }
        None
    }

    /// Sends `buf` and further packets of `flow` to the backend that the flow table has for
    /// `connection`, and adds their number to `count`. Returns the first packet that needs more than
    /// the backend's rewrite record, unchanged.
    #[inline(always)]
    pub(crate) fn deliver_known<K: Inner>(
        &mut self,
        context: &Context<'_>,
        (flow, connection): (&K, &K),
        known: Option<TargetNumber>,
        mut buf: P::Buf,
        rest: &mut impl Iterator<Item = P::Buf>,
        count: &mut u64,
    ) -> Option<P::Buf> {
        let Parts { connections: Connections { flows, rewrites, .. }, io, .. } = K::parts(self);
        let record = known.and_then(|number| rewrites.get(number));
        let record = record.filter(|rewrite| rewrite.keeps.includes(connection.protocol()));
        let (Some(number), Some(rewrite)) = (known, record) else { return Some(buf) };
        let mark =
            rewrite.is_marked.then(|| known_mark(context.tables, flows, number, *connection));
        let (mark, is_tcp) = (mark.flatten(), flow.protocol() == ipv4::PROTOCOL_TCP);
        while !rewrite.is_exception::<K>(buf.bytes(), is_tcp) {
            match rewrite.send::<K, P>(context, io, mark, buf) {
                Ok(()) => *count += 1,
                Err(reason) => context.drop_packet(reason),
            }
            buf = rest.next()?;
        }
        Some(buf)
    }

    /// Sends packets like [`Self::deliver_link_only`] to a backend with NAT delivery, if their flow's
    /// mapping was `found` and is for that backend.
    #[inline(always)]
    pub(crate) fn deliver_mapped(
        &mut self,
        context: &Context<'_>,
        number: TargetNumber,
        found: Option<Found<'_>>,
        packets: &mut impl Iterator<Item = P::Buf>,
        count: &mut u64,
    ) -> Option<P::Buf> {
        let Self { v4, io, .. } = self;
        let (Some(found), Some(rewrite)) = (found, v4.rewrites.get(number)) else {
            return packets.next();
        };
        let Some((target, _)) = rewrite.nat.filter(|(target, _)| *target == found.target()) else {
            return packets.next();
        };
        for mut buf in packets {
            let fits = buf.packet_len() <= usize::from(rewrite.largest);
            let plain = Plain::of(buf.bytes_mut());
            let Some(mut plain) = plain.filter(|it| fits && it.tcp_flags() & OPENS_OR_CLOSES == 0)
            else {
                return Some(buf);
            };
            found.redirect(&mut plain, target, rewrite.port);
            *count += u64::from(send_linked(context, io, buf, &rewrite.link));
        }
        None
    }

    /// Sends any packet whose port is translated already to `target`. Returns `false` if the packet
    /// was set aside for fragmentation instead, or if NAT has held or dropped it.
    pub(crate) fn deliver<K: Inner>(
        &mut self,
        context: &Context<'_>,
        buf: P::Buf,
        (flow, connection): (&K, &K),
        target: &TargetEntry,
    ) -> Result<bool, DropReason> {
        let rewrite = Rewrite::new::<K, P>(&self.io, context.tables, target, (None, Keeps::All));
        if matches!(rewrite, Err(DropReason::NeighbourUnresolved)) {
            let hop = match target.delivery {
                TargetDelivery::Nat { next_hop } => next_hop.into(),
                _ => target.address,
            };
            self.events.resolve(Side::Inside, hop, context.now, context.counters);
        }
        let rewrite = rewrite?;
        let largest = usize::from(rewrite.largest);
        if buf.packet_len() > largest {
            self.report_translated(
                context,
                buf.bytes(),
                connection,
                IcmpErrorKind::TooBig(largest),
            );
            // In IPv6, only the sender fragments (RFC 8200, 5). Transport mode packets were already
            // fragmented.
            let destination = K::target_fragment_destination(*flow, *connection);
            self.set_aside(
                context,
                TooLong::new(buf, largest, destination.ok_or(DropReason::TooBig)?),
            );
            return Ok(false);
        }
        if let Some((address, _)) = rewrite.nat {
            let v4 = |mut flow: K| flow.as_v4().copied().ok_or(DropReason::NatUnsupported);
            let passed = Passed { buf, flow: v4(*flow)?, connection: v4(*connection)? };
            return Ok(self.deliver_by_nat(context, passed, address, &rewrite.link));
        }
        let mark = mark_of(context.tables, target, connection);
        rewrite.send::<K, P>(context, &mut self.io, mark, buf).map(|()| true)
    }
}

/// Returns the GUE key of a backend in the flow table. A record has no copy of the key, because
/// only the tables wipe their keys.
#[inline(never)]
fn known_mark<'a, K: Inner>(
    tables: &'a Tables,
    flows: &FlowTable<K>,
    number: TargetNumber,
    connection: K,
) -> Option<Mark<'a>> {
    mark_of(tables, tables.backend(flows.target(number)?)?.target, &connection)
}
