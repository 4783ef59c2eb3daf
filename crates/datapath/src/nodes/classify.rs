//! Stateless classification of received frames.
//!
//! ```text
//!            for another MAC address ---> NotUnicast
//!   frame -> ARP, health probes --------> Arp, Probe              (with and without a lease)
//!            no valid lease ------------> NotOwner, LeaseExpired  (or forwarded, or held)
//!            outside, to common address-> Esp | Ike | Echo | Fragment | KeepAlive ...
//!            inside, to inside address--> Echo
//!            inside, to anywhere else --> Outbound
//!            plain IPv6 to encrypt -----> fast path: `fast_path_packet_v6`
//!            other IPv6 ----------------> see `outside_v6` and `inside_v6`
//! ```

use crate::control::lease::LeaseState;
use crate::control::tables::{AddressesV6, Tables};
use crate::nodes::inner::Inner;
use holdfast_ipsec::DropReason;
use holdfast_packet::ethernet::{self, TYPE_ARP, TYPE_IPV4, TYPE_IPV6, TYPE_TAGGED};
use holdfast_packet::path_test::is_request;
use holdfast_packet::pmtu::PacketTooBig;
use holdfast_packet::udp::{NatTraversal, PORT_IKE};
use holdfast_packet::{
    FastPathHeader, FastPathHeaderV6, FlowKey, FlowKeyV6, PackedFlow, PackedFlowV6, PackedMac,
    Side, WireError, esp, icmp, ipv4, ipv6, mld, ndp, packet_for, probe, udp,
};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The offset of ESP in a frame whose IPv4 header has no options.
const ESP_START: u16 = (ethernet::HEADER_LEN + ipv4::HEADER_LEN) as u16;
/// The length of an IKE header in bytes (RFC 7296, 3.1).
const IKE_HEADER_LEN: usize = 28;

/// The position of an ESP packet in its frame, and the ECN field of its outer header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EspAt {
    /// Offset of the ESP header in the frame.
    pub(crate) start: u16,
    /// The length of the ESP packet in bytes.
    pub(crate) len: u16,
    pub(crate) ecn: u8,
}

impl EspAt {
    /// Returns the SPI and position of the ESP packet `esp_bytes`, which follows `headers_len`
    /// bytes of headers, including Ethernet.
    #[inline]
    pub(crate) fn behind(
        headers_len: usize,
        esp_bytes: &[u8],
        ecn: u8,
    ) -> Result<(u32, Self), DropReason> {
        let header = esp::View::parse(esp_bytes).map_err(|_| DropReason::EspMalformed)?;
        // The casts are safe: both values are less than the packet's length.
        let at = Self { start: headers_len as u16, len: esp_bytes.len() as u16, ecn };
        Ok((header.spi(), at))
    }
}

/// The metadata of a packet from inside that outbound processing needs in addition to its flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InnerPacket {
    /// The cleartext packet's length in bytes, without the Ethernet header.
    pub(crate) len: u16,
    /// Whether the packet may be a TCP SYN, FIN or RST, a ping, or a target's answer to a probe.
    pub(crate) opens_or_closes: bool,
    /// The TTL or hop limit.
    pub(crate) hops: u8,
    pub(crate) history: History,
}

/// The way in which an outbound packet came about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum History {
    Received,
    /// The packet was reassembled here, so it may be fragmented again even over IPv6.
    Reassembled,
    /// The packet is the gateway's own ICMP error, or a fragment that the gateway cut from an allowed
    /// packet. Access rules do not apply to it.
    Generated,
}

/// Returns whether a TCP frame with an IP header of `ip_len` bytes may open or close a connection, or
/// goes to the port from which the controller probes targets.
#[inline]
fn is_notable<K: Inner>(frame: &[u8], ip_len: usize) -> bool {
    let packet = frame.get(ethernet::HEADER_LEN..).unwrap_or_default();
    let port = packet.get(ip_len + 2..ip_len + 4);
    K::may_open_or_close(packet) || port == Some(&PORT_IKE.to_be_bytes()[..])
}

impl InnerPacket {
    /// Returns the metadata of a frame that [`fast_path_packet`] has accepted. Within that function's
    /// `Option`, it would cost more instructions.
    #[inline]
    pub(crate) fn of_fast_path(header: &FastPathHeader, frame: &[u8]) -> Self {
        let has_flag = || is_notable::<PackedFlow>(frame, ipv4::HEADER_LEN);
        Self {
            len: header.len,
            opens_or_closes: header.protocol == ipv4::PROTOCOL_TCP && has_flag(),
            hops: header.ttl,
            history: History::Received,
        }
    }

    /// Returns the flow and metadata of a validated IPv4 packet.
    #[inline]
    pub(crate) fn of(packet: &ipv4::View<'_>) -> Result<(PackedFlow, Self), DropReason> {
        let flow = FlowKey::of(packet).ok_or(DropReason::Ipv4Malformed)?;
        let inner = Self {
            // The IPv4 total length is a 16-bit field.
            len: packet.total_len() as u16,
            opens_or_closes: match packet.protocol() {
                ipv4::PROTOCOL_TCP => {
                    flow.dst_port == PORT_IKE || PackedFlow::may_open_or_close(packet.bytes())
                }
                protocol => protocol == ipv4::PROTOCOL_ICMP && is_request(packet.bytes()),
            },
            hops: packet.ttl(),
            history: History::Received,
        };
        Ok((flow.packed(), inner))
    }

    /// Returns the flow and metadata of a validated IPv6 packet.
    pub(crate) fn of_v6(packet: &ipv6::View<'_>) -> Result<(PackedFlowV6, Self), DropReason> {
        let flow = FlowKeyV6::of(packet).ok_or(DropReason::Ipv6Malformed)?;
        let inner = Self {
            // No tunnel carries longer packets.
            len: u16::try_from(packet.total_len()).unwrap_or(u16::MAX),
            opens_or_closes: match flow.protocol {
                ipv4::PROTOCOL_TCP => {
                    flow.dst_port == PORT_IKE || PackedFlowV6::may_open_or_close(packet.bytes())
                }
                protocol => protocol == ipv6::PROTOCOL_ICMPV6 && is_request(packet.bytes()),
            },
            hops: packet.hop_limit(),
            history: History::Received,
        };
        Ok((flow.packed(), inner))
    }
}

/// The classification of a frame received on the outside (peer-facing) port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FromOutside {
    /// A frame from the outside port that carries ESP, with the SPI and the position of the ESP
    /// packet.
    Esp(u32, EspAt),
    /// A fragment addressed to the common address (cluster VIP).
    Fragment,
    /// An ICMP Fragmentation Needed error about one of our packets.
    PacketTooBig,
    Ike,
    Arp,
    /// Another member's link health probe on the outside port, or its reply to ours.
    Probe,
    Echo,
    /// An IPv6 frame, which `outside_v6` classifies.
    Ipv6,
    /// The frame is not processed now, because this member has no valid ownership lease or is in a
    /// switchover.
    NoLease(DropReason),
    /// The answer to the probe for the port's first IPv6 address.
    AddressTaken(Ipv6Addr),
    Drop(DropReason),
}

/// Returns the source IP address of a frame, or the unspecified address if it has no valid IP
/// header.
pub(crate) fn source_of(frame: &[u8]) -> IpAddr {
    ends_of(frame).0
}

/// Returns the source and destination IP addresses of a frame, or unspecified addresses if it has
/// no valid IP header.
pub(crate) fn ends_of(frame: &[u8]) -> (IpAddr, IpAddr) {
    let packet = frame.get(ethernet::HEADER_LEN..).unwrap_or_default();
    if let Ok(packet) = ipv4::View::parse(packet) {
        return (packet.source().into(), packet.destination().into());
    }
    let nobody = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    let ends = ipv6::View::parse(packet).map(|it| (it.source().into(), it.destination().into()));
    ends.unwrap_or((nobody, nobody))
}

/// The classification of a frame received on the inside (backend-facing) port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FromInside {
    Outbound(PackedFlow, InnerPacket),
    /// An IPv6 frame from the inside port, which `inside_v6` classifies further. The value is our
    /// own IPv6 addresses.
    Ipv6(AddressesV6),
    Arp,
    /// Another member's link health probe on the inside port, or its reply to ours.
    Probe,
    Echo,
    /// The frame is not processed now, because this member has no valid ownership lease or is in a
    /// switchover.
    NoLease(DropReason),
    /// The answer to the probe for the port's first IPv6 address.
    AddressTaken(Ipv6Addr),
    Drop(DropReason),
}

/// The link-layer classification of a received frame, such as ARP, a link health probe or IPv4.
enum Link<'a> {
    Arp,
    AddressTaken(Ipv6Addr),
    Probe,
    NoLease(DropReason),
    Ipv4(ipv4::View<'a>),
}

/// Returns the header of a fast-path packet addressed to our MAC address `own` and the first common
/// address.
///
/// If this returns `None`, or neither [`fast_path_esp`] nor [`esp_in_udp`] finds ESP, the caller
/// falls back to [`from_outside`]. Together, the three fast-path functions make all of that
/// function's checks.
#[inline]
pub(crate) fn fast_path_to_common(
    frame: &[u8],
    own: PackedMac,
    tables: &Tables,
    lease: LeaseState,
) -> Option<FastPathHeader> {
    let packet = FastPathHeader::in_frame(frame, own)?;
    (packet.destination == tables.common && lease == LeaseState::Valid).then_some(packet)
}

/// Returns the SPI and position of an ESP packet, in UDP or not, that follows an IPv6 header without
/// extension headers and is addressed to the first common IPv6 address.
/// `None` means that the frame needs full classification.
///
/// This function is not inlined, so that the loop for IPv4 keeps its registers.
#[inline(never)]
pub(crate) fn fast_path_esp_v6(
    frame: &[u8],
    tables: &Tables,
    lease: LeaseState,
) -> Option<(u32, EspAt)> {
    let own = tables.own_mac_v6(Side::Outside).into();
    let (header, rest) =
        packet_for(frame, own, TYPE_IPV6)?.split_first_chunk::<{ ipv6::HEADER_LEN }>()?;
    let [version, class, _, _, l0, l1, protocol, ..] = *header;
    let payload = rest.get(..usize::from(u16::from_be_bytes([l0, l1])))?;
    if version >> 4 != 6
        || header.last_chunk() != Some(&tables.outside_v6.as_ref()?.common.octets())
        || lease != LeaseState::Valid
    {
        return None;
    }
    let esp = match (protocol, payload.split_first_chunk()) {
        (ipv4::PROTOCOL_ESP, _) => payload,
        (ipv4::PROTOCOL_UDP, Some((&[_, _, p0, p1, d0, d1, _, _], esp)))
            if [p0, p1] == tables.nat_traversal_port.to_be_bytes() && [d0, d1] == [l0, l1] =>
        {
            esp
        }
        _ => return None,
    };
    let [s0, s1, s2, s3, ..] = *esp.first_chunk::<{ esp::HEADER_LEN }>()?;
    // The casts are safe: both values are at most the payload length, or less than 64.
    let start = (ethernet::HEADER_LEN + ipv6::HEADER_LEN + payload.len() - esp.len()) as u16;
    let at = EspAt { start, len: esp.len() as u16, ecn: class >> 4 & 3 };
    // Four zero bytes mark an IKE message (RFC 3948, 2.2).
    Some((u32::from_be_bytes([s0, s1, s2, s3]), at)).filter(|(spi, _)| *spi != 0)
}

/// Returns the SPI and frame offset of a fast-path ESP packet addressed to an additional common
/// address (cluster VIP). `None` means that the frame needs full classification.
pub(crate) fn fast_path_to_additional_common(
    frame: &[u8],
    tables: &Tables,
    lease: LeaseState,
) -> Option<(u32, EspAt)> {
    let packet = FastPathHeader::in_frame(frame, tables.outside_mac.into())?;
    if lease != LeaseState::Valid || !tables.is_further_common(packet.destination.into()) {
        return None;
    }
    fast_path_esp(&packet).or_else(|| esp_in_udp(frame, &packet, tables.nat_traversal_port))
}

/// Returns whether a quick check shows that a frame is ESP from a peer or a packet for a peer.
/// `false` means that the frame needs full classification.
#[inline]
pub(crate) fn is_tunnel_traffic(side: Side, frame: &[u8], tables: &Tables) -> bool {
    match side {
        Side::Outside => {
            fast_path_to_common(frame, tables.outside_mac.into(), tables, LeaseState::Valid)
                .is_some_and(|packet| {
                    fast_path_esp(&packet).is_some()
                        || esp_in_udp(frame, &packet, tables.nat_traversal_port).is_some()
                })
        }
        Side::Inside => {
            FastPathHeader::in_frame(frame, tables.inside_mac.into()).is_some_and(|packet| {
                packet.destination != tables.inside
                    && Some(packet.destination) != tables.member.v4_on(side)
                    && packet.flow().is_some()
            })
        }
    }
}

/// Returns the SPI and frame offset of a fast-path ESP packet without UDP encapsulation.
#[inline]
pub(crate) fn fast_path_esp(packet: &FastPathHeader) -> Option<(u32, EspAt)> {
    if packet.protocol != ipv4::PROTOCOL_ESP
        || usize::from(packet.len) < ipv4::HEADER_LEN + esp::HEADER_LEN
    {
        return None;
    }
    let len = packet.len - ipv4::HEADER_LEN as u16;
    Some((u32::from_be_bytes(packet.next), EspAt { start: ESP_START, len, ecn: packet.ecn() }))
}

/// Returns the SPI and position of ESP in a UDP datagram to `port`. The datagram must fill its IP
/// packet.
#[inline]
pub(crate) fn esp_in_udp(frame: &[u8], packet: &FastPathHeader, port: u16) -> Option<(u32, EspAt)> {
    const START: usize = ESP_START as usize + udp::HEADER_LEN;
    if packet.protocol != ipv4::PROTOCOL_UDP
        || usize::from(packet.len) < ipv4::HEADER_LEN + udp::HEADER_LEN + esp::HEADER_LEN
    {
        return None;
    }
    let front: &[u8; START + esp::HEADER_LEN] = frame.first_chunk()?;
    let [.., p0, p1, l0, l1, _, _, s0, s1, s2, s3, _, _, _, _] = *front;
    let datagram_len = packet.len - ipv4::HEADER_LEN as u16;
    let spi = u32::from_be_bytes([s0, s1, s2, s3]);
    let len = datagram_len - udp::HEADER_LEN as u16;
    let is_esp = u16::from_be_bytes([p0, p1]) == port
        && u16::from_be_bytes([l0, l1]) == datagram_len
        // Four zero bytes mark an IKE message (RFC 3948, 2.2).
        && spi != 0;
    is_esp.then_some((spi, EspAt { start: START as u16, len, ecn: packet.ecn() }))
}

/// Classifies a frame received on the outside (peer-facing) port.
#[inline]
pub(crate) fn from_outside(frame: &[u8], tables: &Tables, lease: LeaseState) -> FromOutside {
    if tables.outside_v6.is_some()
        && ethernet::View::parse(frame).is_ok_and(|frame| frame.ether_type() == TYPE_IPV6)
    {
        return FromOutside::Ipv6;
    }
    let verdict = link(frame, tables, Side::Outside, lease).and_then(|link| match link {
        Link::Arp => Ok(FromOutside::Arp),
        Link::Probe => Ok(FromOutside::Probe),
        Link::AddressTaken(address) => Ok(FromOutside::AddressTaken(address)),
        Link::NoLease(reason) => Ok(FromOutside::NoLease(reason)),
        Link::Ipv4(packet) if !tables.is_common(packet.destination().into()) => {
            Err(DropReason::NotForUs)
        }
        Link::Ipv4(packet) if packet.is_fragment() => Ok(FromOutside::Fragment),
        Link::Ipv4(packet) => outside_protocol(&packet, tables.nat_traversal_port),
    });
    verdict.unwrap_or_else(FromOutside::Drop)
}

/// Returns the flow and header of a fast-path IPv4 packet from inside that is sent to our MAC
/// address `own`. On `None`, the caller falls back to [`from_inside`], all of whose checks are also
/// made here, except that for the inside address.
#[inline]
pub(crate) fn fast_path_packet(
    frame: &[u8],
    own: PackedMac,
    lease: LeaseState,
) -> Option<(PackedFlow, FastPathHeader)> {
    let header = FastPathHeader::in_frame(frame, own).filter(|_| lease == LeaseState::Valid)?;
    Some((header.flow()?, header))
}

/// Returns the flow and metadata of a fast-path IPv6 packet from inside that is to be encrypted.
/// `None` means that the frame needs full classification.
#[inline]
pub(crate) fn fast_path_packet_v6(
    frame: &[u8],
    mac_address: PackedMac,
    tables: &Tables,
    lease: LeaseState,
) -> Option<(PackedFlowV6, InnerPacket)> {
    let FastPathHeaderV6 { len, hop_limit, flow } = FastPathHeaderV6::in_frame(frame, mac_address)?;
    let own = tables.v6.as_ref()?;
    if flow.dst() == own.inside || lease != LeaseState::Valid {
        return None;
    }
    let has_flag = || is_notable::<PackedFlowV6>(frame, ipv6::HEADER_LEN);
    let opens_or_closes = flow.protocol() == ipv4::PROTOCOL_TCP && has_flag();
    Some((flow, InnerPacket { len, opens_or_closes, hops: hop_limit, history: History::Received }))
}

/// Classifies a frame received on the inside (backend-facing) port.
#[inline]
pub(crate) fn from_inside(frame: &[u8], tables: &Tables, lease: LeaseState) -> FromInside {
    if let Some(own) = tables.v6
        && ethernet::View::parse(frame).is_ok_and(|frame| frame.ether_type() == TYPE_IPV6)
    {
        return FromInside::Ipv6(own);
    }
    let verdict = link(frame, tables, Side::Inside, lease).and_then(|link| match link {
        Link::Arp => Ok(FromInside::Arp),
        Link::Probe => Ok(FromInside::Probe),
        Link::AddressTaken(address) => Ok(FromInside::AddressTaken(address)),
        Link::NoLease(reason) => Ok(FromInside::NoLease(reason)),
        Link::Ipv4(packet) if packet.destination() == tables.inside => {
            echo(&packet).map(|()| FromInside::Echo)
        }
        Link::Ipv4(packet) => {
            InnerPacket::of(&packet).map(|(flow, inner)| FromInside::Outbound(flow, inner))
        }
    });
    verdict.unwrap_or_else(FromInside::Drop)
}

/// Checks that a frame from the target (backend server) on this host should be forwarded. The host
/// has a static neighbour entry for the cluster's inside address, so it needs no ARP or ND replies.
pub(crate) fn from_local(frame: &[u8], tables: &Tables) -> Result<(), DropReason> {
    let ethernet = ethernet::View::parse(frame).map_err(|_| DropReason::Runt)?;
    if ethernet.ether_type() == TYPE_ARP {
        return Err(DropReason::ArpIgnored);
    }
    if !tables.receives(Side::Inside, ethernet.destination()) {
        return Err(DropReason::NotUnicast);
    }
    let is_own = match (ethernet.ether_type(), tables.v6) {
        (TYPE_IPV4, _) => checked_packet(ethernet.payload())?.destination() == tables.inside,
        (TYPE_IPV6, Some(own)) => match link_v6(frame, tables, Side::Inside, LeaseState::Valid)? {
            LinkV6::Packet(packet) => packet.destination() == own.inside,
            LinkV6::Neighbour(_) | LinkV6::MldQuery => return Err(DropReason::NdpIgnored),
            LinkV6::NoLease(reason) => return Err(reason),
        },
        (other, _) => return Err(foreign(other)),
    };
    if is_own { Err(DropReason::NotForUs) } else { Ok(()) }
}

#[inline]
fn link<'a>(
    frame: &'a [u8],
    tables: &Tables,
    side: Side,
    lease: LeaseState,
) -> Result<Link<'a>, DropReason> {
    let ethernet = ethernet::View::parse(frame).map_err(|_| DropReason::Runt)?;
    let destination = ethernet.destination();
    let is_arp = ethernet.ether_type() == TYPE_ARP;
    if !(tables.receives(side, destination) || is_arp && destination.is_group()) {
        return Err(DropReason::NotUnicast);
    }
    if is_arp {
        return Ok(Link::Arp);
    }
    if ethernet.ether_type() == probe::ETHER_TYPE {
        return Ok(Link::Probe);
    }
    // Until its first IPv6 address is in use, the port takes no other IPv6.
    if ethernet.ether_type() == TYPE_IPV6
        && let Ok(LinkV6::Neighbour(ndp::Repr::Advertisement(answer))) =
            link_v6(frame, tables, side, lease)
        && answer.destination == ndp::link_local(tables.port_mac(side))
    {
        return Ok(Link::AddressTaken(answer.target));
    }
    if let Some(reason) = lease.refusal() {
        return Ok(Link::NoLease(reason));
    }
    if ethernet.ether_type() != TYPE_IPV4 {
        return Err(foreign(ethernet.ether_type()));
    }
    checked_packet(ethernet.payload()).map(Link::Ipv4)
}

/// Returns the drop reason for an unsupported EtherType.
#[cold]
const fn foreign(ether_type: u16) -> DropReason {
    if ether_type == TYPE_TAGGED { DropReason::OtherVlan } else { DropReason::NotIpv4 }
}

/// The link-layer classification of an IPv6 frame.
pub(crate) enum LinkV6<'a> {
    Neighbour(ndp::Repr),
    MldQuery,
    NoLease(DropReason),
    Packet(ipv6::View<'a>),
}

/// Classifies an IPv6 frame as neighbour discovery, as an MLD query, or as a packet for us, which
/// requires a valid lease.
pub(crate) fn link_v6<'a>(
    frame: &'a [u8],
    tables: &Tables,
    side: Side,
    lease: LeaseState,
) -> Result<LinkV6<'a>, DropReason> {
    let frame = ethernet::View::parse(frame).map_err(|_| DropReason::Runt)?;
    let destination = frame.destination();
    if !tables.receives(side, destination) && !destination.is_group() {
        return Err(DropReason::NotUnicast);
    }
    let packet = ipv6::View::parse(frame.payload()).map_err(|_| DropReason::Ipv6Malformed)?;
    if ndp::is_message(&packet) {
        let message = ndp::Repr::parse(&packet).map_err(|_| DropReason::NdpMalformed)?;
        return Ok(LinkV6::Neighbour(message));
    }
    if destination.is_group() {
        if !mld::is_query(&packet) {
            return Err(DropReason::NotUnicast);
        }
        mld::Query::parse(&packet).map_err(|_| DropReason::IcmpMalformed)?;
        return Ok(LinkV6::MldQuery);
    }
    Ok(lease.refusal().map_or(LinkV6::Packet(packet), LinkV6::NoLease))
}

/// Parses an IPv4 packet and verifies its lengths and header checksum.
#[inline]
pub(crate) fn checked_packet(bytes: &[u8]) -> Result<ipv4::View<'_>, DropReason> {
    let packet = ipv4::View::parse(bytes).map_err(|error| match error {
        WireError::Truncated if bytes.len() < ipv4::HEADER_LEN => DropReason::Runt,
        WireError::Truncated => DropReason::CutByPort,
        _ => DropReason::Ipv4Malformed,
    })?;
    if packet.checksum_is_valid() { Ok(packet) } else { Err(DropReason::BadChecksum) }
}

#[inline]
fn outside_protocol(packet: &ipv4::View<'_>, esp_port: u16) -> Result<FromOutside, DropReason> {
    let headers_len = ethernet::HEADER_LEN + packet.header_len();
    match packet.protocol() {
        ipv4::PROTOCOL_ESP => EspAt::behind(headers_len, packet.payload(), packet.ecn())
            .map(|(spi, at)| FromOutside::Esp(spi, at)),
        ipv4::PROTOCOL_UDP => {
            let is_valid = |datagram: &udp::View<'_>| {
                datagram.checksum_is_valid(packet.source(), packet.destination())
            };
            Ok(match classify_udp(packet.payload(), esp_port, is_valid)? {
                UdpPayload::Ike => FromOutside::Ike,
                UdpPayload::Esp(esp) => {
                    let headers_len = headers_len + udp::HEADER_LEN;
                    let (spi, at) = EspAt::behind(headers_len, esp, packet.ecn())?;
                    FromOutside::Esp(spi, at)
                }
            })
        }
        ipv4::PROTOCOL_ICMP => match echo(packet) {
            Err(DropReason::IcmpIgnored) if PacketTooBig::parse(packet, esp_port).is_some() => {
                Ok(FromOutside::PacketTooBig)
            }
            verdict => verdict.map(|()| FromOutside::Echo),
        },
        _ => Err(DropReason::ProtocolUnsupported),
    }
}

/// The payload of a UDP datagram to the common address (cluster VIP), classified as IKE or ESP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UdpPayload<'a> {
    Ike,
    Esp(&'a [u8]),
}

/// Classifies a UDP datagram as IKE or, on `esp_port`, as ESP. The checksum is verified only for
/// IKE, because receivers must not rely on it for ESP (RFC 3948, 2.1).
pub(crate) fn classify_udp<'a>(
    bytes: &'a [u8],
    esp_port: u16,
    checksum_is_valid: impl Fn(&udp::View<'_>) -> bool,
) -> Result<UdpPayload<'a>, DropReason> {
    let datagram = udp::View::parse(bytes).map_err(|_| DropReason::UdpMalformed)?;
    let ike = |message: &[u8]| {
        if message.len() < IKE_HEADER_LEN {
            return Err(DropReason::IkeTruncated);
        }
        if !checksum_is_valid(&datagram) {
            return Err(DropReason::BadChecksum);
        }
        Ok(UdpPayload::Ike)
    };
    match datagram.destination_port() {
        PORT_IKE => ike(datagram.payload()),
        port if port == esp_port => match NatTraversal::parse(datagram.payload()) {
            NatTraversal::KeepAlive => Err(DropReason::KeepAlive),
            NatTraversal::Ike(message) => ike(message),
            NatTraversal::Esp(esp) => Ok(UdpPayload::Esp(esp)),
            NatTraversal::Malformed => Err(DropReason::EspMalformed),
        },
        _ => Err(DropReason::UdpPort),
    }
}

/// Checks that a packet is an unfragmented echo request. Requests with IP options are rejected,
/// because the reply would have to reverse them.
pub(crate) fn echo(packet: &ipv4::View<'_>) -> Result<(), DropReason> {
    if packet.protocol() != ipv4::PROTOCOL_ICMP {
        return Err(DropReason::ProtocolUnsupported);
    }
    if packet.is_fragment() {
        return Err(DropReason::Fragment);
    }
    let message = icmp::View::parse(packet.payload()).map_err(|error| match error {
        WireError::BadChecksum => DropReason::BadChecksum,
        _ => DropReason::IcmpMalformed,
    })?;
    if message.is_echo_request() && packet.header_len() == ipv4::HEADER_LEN {
        Ok(())
    } else {
        Err(DropReason::IcmpIgnored)
    }
}
