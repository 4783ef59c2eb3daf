//! Node: punts frames to the controller, subject to rate limits per class and per source.

use crate::control::counters::Metric;
use crate::control::handover::is_member_mac;
use crate::control::ike_spis::IKE_FLAG_INITIATOR;
use crate::control::punts::PuntClass;
use crate::control::tables::Tables;
use crate::nodes::classify::{checked_packet, source_of};
use crate::nodes::link::is_bgp;
use crate::state::fair_share::Source;
use crate::worker::{Context, Nodes};
use holdfast_packet::path_test;
use holdfast_packet::udp::{NatTraversal, PORT_IKE};
use holdfast_packet::{Flow, FlowKey, FlowKeyV6, MacAddr, Port, Side, ethernet, ipv4, ipv6, udp};
use std::net::IpAddr;

/// The exchange type of IKE_SA_INIT (RFC 7296, 3.1).
const IKE_SA_INIT: u8 = 34;

/// The keys under which a sender is rate-limited, from its network down to its port; see
/// [`Source::new`].
pub(super) type Levels = [(u128, u64); 4];

impl<P: Port> Nodes<P> {
    /// Passes an IKE message to the controller, subject to the rate limits.
    pub(crate) fn punt_ike(&mut self, context: &Context<'_>, frame: &[u8]) {
        let header = IkeHeader::of(frame).unwrap_or_default();
        let mut levels = address_levels(source_of(frame), header.source_port);
        let class = if context.tables.ike_spis.contains(header.own_spi) {
            // A sender that knows one SPI gets the share of one peer, however many addresses it
            // forges.
            levels[0] = (0, header.own_spi);
            PuntClass::IkeEstablished
        } else if header.own_spi == 0 && header.exchange == IKE_SA_INIT {
            PuntClass::IkeInit
        } else {
            PuntClass::IkeOther
        };
        self.punt(context, class, levels, frame);
    }

    /// Passes the controller an ARP or ND message that gives the MAC address of `address`.
    pub(crate) fn punt_neighbour(
        &mut self,
        context: &Context<'_>,
        side: Side,
        frame: &[u8],
        address: IpAddr,
        is_reply: bool,
    ) {
        let Ok(link) = ethernet::View::parse(frame) else { return };
        let mac = link.source();
        let class = if is_member_mac(context, side, mac) {
            PuntClass::KnownNeighbour(side)
        } else if !is_reply || !context.tables.receives(side, link.destination()) {
            PuntClass::NeighbourRequest(side)
        } else if is_next_hop(context.tables, side, address)
            || side == Side::Inside && leads_to_target(context.tables, mac)
        {
            PuntClass::KnownNeighbour(side)
        } else {
            PuntClass::NeighbourReply(side)
        };
        let mac = mac.0.into_iter().fold(0, |bits, byte| bits << 8 | u64::from(byte));
        let address = bits_of(address);
        self.punt(context, class, [(0, mac), (0, mac), (address, 0), (address, mac)], frame);
    }

    /// Passes the controller an MLD query. Standbys answer too, so it needs no lease.
    pub(crate) fn punt_mld_query(&mut self, context: &Context<'_>, side: Side, frame: &[u8]) {
        self.punt_neighbour(context, side, frame, source_of(frame), false);
    }

    /// Passes the controller an IPv4 packet that is to be delivered to the kernel.
    pub(crate) fn punt_to_kernel(&mut self, context: &Context<'_>, side: Side, frame: &[u8]) {
        let source = source_of(frame);
        let packet = ipv4::View::parse(frame.get(ethernet::HEADER_LEN..).unwrap_or_default());
        // No packet that has passed a router has the highest TTL (RFC 5082), and BFD always uses
        // it.
        let is_on_link = packet.is_ok_and(|packet| packet.ttl() == u8::MAX)
            || side == Side::Outside && context.tables.outside_prefix.contains(source)
            || is_next_hop(context.tables, side, source);
        let class =
            if is_on_link { PuntClass::KernelOnLink(side) } else { PuntClass::KernelRemote(side) };
        let protocol = packet.map_or(0, |packet| packet.protocol());
        self.punt(context, class, address_levels(source, protocol.into()), frame);
    }

    /// Passes the controller a frame from inside if it is a BGP segment from a configured neighbour to
    /// the inside address, and returns whether it is.
    pub(crate) fn punt_inside_bgp(&mut self, context: &Context<'_>, frame: &[u8]) -> bool {
        let tables = context.tables;
        if tables.bgp_neighbours.is_empty() || context.lease.refusal().is_some() {
            return false;
        }
        let Ok(link) = ethernet::View::parse(frame) else { return false };
        let flow = match link.ether_type() {
            ethernet::TYPE_IPV4 => {
                checked_packet(link.payload()).ok().and_then(|it| FlowKey::of(&it)).map(Flow::V4)
            }
            ethernet::TYPE_IPV6 => FlowKeyV6::parse(link.payload()).map(Flow::V6),
            _ => None,
        };
        let Some((from, to)) = flow.filter(is_bgp).map(|it| it.addresses()) else { return false };
        let is_ours = tables.receives(Side::Inside, link.destination())
            && tables.is_inside_address(to)
            && tables.bgp_neighbours.contains(&from);
        if is_ours {
            self.punt(context, PuntClass::InsideBgp, [(bits_of(from), 0); _], frame);
        }
        is_ours
    }

    /// Punts an ICMP error about the path to a peer. Only the controller can check whether the
    /// error is plausible.
    pub(crate) fn punt_path_report(&mut self, context: &Context<'_>, frame: &[u8]) {
        // The rate limit for the controller also paces the copies.
        if self.punt(context, PuntClass::Icmp, address_levels(source_of(frame), 0), frame) {
            self.copy_to_shards(context, frame);
        }
    }

    /// Passes the controller a frame if it is the reply to a path test, and returns whether it is.
    pub(crate) fn punt_test_reply(
        &mut self,
        context: &Context<'_>,
        side: Side,
        frame: &[u8],
    ) -> bool {
        let Some(reply) = path_test::Reply::of_frame(frame) else { return false };
        let is_ours = ethernet::View::parse(frame)
            .is_ok_and(|it| context.tables.receives(side, it.destination()));
        if is_ours {
            self.punt(context, PuntClass::TestReply, address_levels(reply.host, 0), frame);
        }
        is_ours
    }

    /// Passes a frame to the controller. Returns false if the frame was dropped instead.
    pub(crate) fn punt(
        &mut self,
        context: &Context<'_>,
        class: PuntClass,
        levels: Levels,
        frame: &[u8],
    ) -> bool {
        let source = Source::new(context.tables.flow_seed, levels);
        let punted = self.events.punt(context.now, class, source, frame);
        match punted {
            Ok(()) => context.counters.add(Metric::Punted, 1),
            Err(reason) => context.drop_packet(reason),
        }
        punted.is_ok()
    }
}

/// The fields of an IKE header that decide which rate limit applies to the message.
#[derive(Debug, Default)]
pub(crate) struct IkeHeader {
    source_port: u16,
    /// The IKE SPI that this side chose; 0 in an IKE_SA_INIT request.
    pub(crate) own_spi: u64,
    exchange: u8,
}

impl IkeHeader {
    pub(crate) fn of(frame: &[u8]) -> Option<Self> {
        let packet = frame.get(ethernet::HEADER_LEN..)?;
        let payload = match ipv4::View::parse(packet) {
            Ok(packet) => packet.payload(),
            Err(_) => ipv6::View::parse(packet).ok()?.payload(),
        };
        let datagram = udp::View::parse(payload).ok()?;
        let message = match NatTraversal::parse(datagram.payload()) {
            NatTraversal::Ike(message) if datagram.destination_port() != PORT_IKE => message,
            _ => datagram.payload(),
        };
        let (initiator_spi, rest) = message.split_first_chunk()?;
        let (responder_spi, rest) = rest.split_first_chunk()?;
        let [_, _, exchange, flags] = *rest.first_chunk()?;
        let own_spi = if flags & IKE_FLAG_INITIATOR == 0 { initiator_spi } else { responder_spi };
        let own_spi = u64::from_be_bytes(*own_spi);
        Some(Self { source_port: datagram.source_port(), own_spi, exchange })
    }
}

/// Returns the rate limit keys of a sender: its wider network, its network, its address and its
/// port.
pub(super) fn address_levels(address: IpAddr, port: u16) -> Levels {
    // /16 and /24, or /48 and /64.
    let (wide, narrow) = if address.is_ipv4() { (16, 8) } else { (80, 64) };
    let bits = bits_of(address);
    [(bits >> wide, 0), (bits >> narrow, 0), (bits, 0), (bits, port.into())]
}

pub(crate) const fn bits_of(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// Returns whether `address` is a configured gateway, target or BGP router. Learned neighbours do not
/// count, because any host on the link can become one.
fn is_next_hop(tables: &Tables, side: Side, address: IpAddr) -> bool {
    match side {
        Side::Outside => {
            tables.gateway.map(IpAddr::from) == Some(address)
                || tables.outside_v6.and_then(|v6| v6.gateway).map(IpAddr::from) == Some(address)
                || tables.further_commons.iter().any(|further| further.gateway == Some(address))
        }
        Side::Inside => {
            tables.inside_routes.router_for(address) == Some(address)
                || tables.targets.has_address(address)
                || tables.bgp_neighbours.contains(&address)
        }
    }
}

/// Returns whether packets for a target (backend) are sent to `mac`, which may be a router in front
/// of the target.
fn leads_to_target(tables: &Tables, mac: MacAddr) -> bool {
    tables.targets.by_id.values().any(|target| target.mac == Some(mac))
}
