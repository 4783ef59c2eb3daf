//! What a received frame is, by its bytes alone.
//!
//! ```text
//!            for another station -------> NotUnicast
//!   frame -> ARP, health probes -------> Arp, Probe              (with and without a lease)
//!            no valid lease -----------> NotOwner, LeaseExpired  (or passed on, or kept)
//!            outside, to common -------> Esp | Ike | Echo | Fragment | KeepAlive ...
//!            inside, to inside address-> Echo
//!            inside, to anywhere else -> Outbound
//!            usual IPv6 to encrypt ----> goes on at once: `usual_packet_v6`
//!            other IPv6 ---------------> as in `outside_v6` and `inside_v6`
//! ```

use crate::control::lease::LeaseState;
use crate::control::tables::{AddressesV6, Tables};
use holdfast_ipsec::DropReason;
use holdfast_packet::ethernet::{self, TYPE_ARP, TYPE_IPV4, TYPE_IPV6, TYPE_TAGGED};
use holdfast_packet::path::TooNarrow;
use holdfast_packet::udp::{NatTraversal, PORT_IKE};
use holdfast_packet::{
    FlowKey, FlowKeyV6, PackedFlow, PackedFlowV6, Side, Station, UsualHeader, UsualHeaderV6,
    WireError, esp, icmp, ipv4, ipv6, ndp, probe, tcp, udp,
};
use std::net::{IpAddr, Ipv4Addr};

/// Where ESP lies behind Ethernet and an IPv4 header without options.
pub(crate) const ESP_START: u16 = (ethernet::HEADER_LEN + ipv4::HEADER_LEN) as u16;
/// Bytes of an IKE header (RFC 7296, 3.1).
const IKE_HEADER_LEN: usize = 28;

/// Where an ESP packet lies in its frame, and what its outer header says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EspAt {
    /// Offset of the ESP header in the frame.
    pub(crate) start: u16,
    /// Bytes of the ESP packet.
    pub(crate) len: u16,
    pub(crate) ecn: u8,
}

impl EspAt {
    /// The ESP packet `esp_bytes` behind so many bytes of headers, link header included, and its SPI.
    #[inline]
    pub(crate) fn behind(
        headers_len: usize,
        esp_bytes: &[u8],
        ecn: u8,
    ) -> Result<(u32, Self), DropReason> {
        let header = esp::View::parse(esp_bytes).map_err(|_| DropReason::EspMalformed)?;
        // Both are less than a packet is long.
        let at = Self { start: headers_len as u16, len: esp_bytes.len() as u16, ecn };
        Ok((header.spi(), at))
    }
}

/// What a packet from inside says that its outer header or its SA must know, but for its flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InnerPacket {
    /// Bytes of the packet without its frame.
    pub(crate) len: u16,
    /// It may open a TCP connection.
    pub(crate) opens: bool,
    /// Hops left.
    pub(crate) hops: u8,
    /// Its sender has cut it, over IPv6, and it was put together here: so it may be cut again.
    pub(crate) was_cut: bool,
}

impl InnerPacket {
    /// That of a checked packet, and its flow.
    pub(crate) fn of(packet: &ipv4::View<'_>) -> Result<(PackedFlow, Self), DropReason> {
        let flow = FlowKey::of(packet).ok_or(DropReason::Ipv4Malformed)?;
        let inner = Self {
            // An IPv4 packet is no longer.
            len: packet.total_len() as u16,
            opens: packet.protocol() == ipv4::PROTOCOL_TCP && tcp::opens(packet.bytes()),
            hops: packet.ttl(),
            was_cut: false,
        };
        Ok((flow.packed(), inner))
    }

    /// What the outer header or the SA must know of a checked IPv6 packet, and its flow.
    pub(crate) fn of_v6(packet: &ipv6::View<'_>) -> Result<(PackedFlowV6, Self), DropReason> {
        let flow = FlowKeyV6::of(packet).ok_or(DropReason::Ipv6Malformed)?;
        let inner = Self {
            // No tunnel takes more.
            len: u16::try_from(packet.total_len()).unwrap_or(u16::MAX),
            opens: flow.protocol == ipv4::PROTOCOL_TCP && tcp::may_open_v6(packet.bytes()),
            hops: packet.hop_limit(),
            was_cut: false,
        };
        Ok((flow.packed(), inner))
    }
}

/// What a frame from outside is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FromOutside {
    /// With its SPI.
    Esp(u32, EspAt),
    /// A piece of a packet to the common address.
    Fragment,
    /// A router tells that a packet of ours did not fit.
    TooNarrow,
    Ike,
    Arp,
    /// Another member's health probe, or its reply to ours.
    Probe,
    Echo,
    /// For the nodes of IPv6.
    Ipv6,
    /// This member does not treat packets now.
    Unleased(DropReason),
    Drop(DropReason),
}

/// Who sent the packet in a frame, as its header says; unspecified when there is none.
pub(crate) fn source_of(frame: &[u8]) -> IpAddr {
    ends_of(frame).0
}

/// Who sent the packet in a frame, and to whom, as its header says; unspecified when there is none.
pub(crate) fn ends_of(frame: &[u8]) -> (IpAddr, IpAddr) {
    let packet = frame.get(ethernet::HEADER_LEN..).unwrap_or_default();
    if let Ok(packet) = ipv4::View::parse(packet) {
        return (packet.source().into(), packet.destination().into());
    }
    let nobody = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    let ends = ipv6::View::parse(packet).map(|it| (it.source().into(), it.destination().into()));
    ends.unwrap_or((nobody, nobody))
}

/// What a frame from inside is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FromInside {
    Outbound(PackedFlow, InnerPacket),
    /// For the nodes of IPv6, with our addresses.
    Ipv6(AddressesV6),
    Arp,
    /// Another member's health probe, or its reply to ours.
    Probe,
    Echo,
    /// This member does not treat packets now.
    Unleased(DropReason),
    Drop(DropReason),
}

/// What the layers below IP say.
enum Link<'a> {
    Arp,
    Probe,
    Unleased(DropReason),
    Ipv4(ipv4::View<'a>),
}

/// The packet in a frame for our station `own`, to the first common address, when its header is as nearly all are.
/// `None` says nothing: [`from_outside`] then tells what the frame is, as it does when neither [`usual_esp`] nor
/// [`esp_in_udp`] finds ESP. Every check of that is in these three, too.
#[inline]
pub(crate) fn usual_to_common(
    frame: &[u8],
    own: Station,
    tables: &Tables,
    lease: LeaseState,
) -> Option<UsualHeader> {
    let packet = UsualHeader::in_frame(frame, own)?;
    (packet.destination == tables.common && lease == LeaseState::Valid).then_some(packet)
}

/// ESP in a frame to one of the others, when its header is as nearly all are: its SPI, and where it lies. `None` says
/// nothing.
pub(crate) fn usual_to_further(
    frame: &[u8],
    tables: &Tables,
    lease: LeaseState,
) -> Option<(u32, EspAt)> {
    let packet = UsualHeader::in_frame(frame, tables.outside_mac.into())?;
    if lease != LeaseState::Valid || !tables.is_further_common(packet.destination.into()) {
        return None;
    }
    usual_esp(&packet).or_else(|| esp_in_udp(frame, &packet, tables.nat_traversal_port))
}

/// Returns whether a frame is plainly ESP from a peer or a packet for one. `false` leaves open what the frame is.
#[inline]
pub(crate) fn is_tunnel_traffic(side: Side, frame: &[u8], tables: &Tables) -> bool {
    match side {
        Side::Outside => {
            usual_to_common(frame, tables.outside_mac.into(), tables, LeaseState::Valid)
                .is_some_and(|packet| {
                    usual_esp(&packet).is_some()
                        || esp_in_udp(frame, &packet, tables.nat_traversal_port).is_some()
                })
        }
        Side::Inside => {
            UsualHeader::in_frame(frame, tables.inside_mac.into()).is_some_and(|packet| {
                packet.destination != tables.inside
                    && Some(packet.destination) != tables.member.v4_on(side)
                    && packet.flow().is_some()
            })
        }
    }
}

/// The SPI of a packet that is ESP, and where that lies.
#[inline]
pub(crate) fn usual_esp(packet: &UsualHeader) -> Option<(u32, EspAt)> {
    if packet.protocol != ipv4::PROTOCOL_ESP
        || usize::from(packet.len) < ipv4::HEADER_LEN + esp::HEADER_LEN
    {
        return None;
    }
    let len = packet.len - ipv4::HEADER_LEN as u16;
    Some((u32::from_be_bytes(packet.next), EspAt { start: ESP_START, len, ecn: packet.ecn() }))
}

/// The SPI of ESP in UDP to our `port`, in a datagram that fills its packet, and where the ESP packet lies.
#[inline]
pub(crate) fn esp_in_udp(frame: &[u8], packet: &UsualHeader, port: u16) -> Option<(u32, EspAt)> {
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
        // Else it is IKE (RFC 3948, 2.2).
        && spi != 0;
    is_esp.then_some((spi, EspAt { start: START as u16, len, ecn: packet.ecn() }))
}

/// Classifies a frame received outside.
#[inline]
pub(crate) fn from_outside(frame: &[u8], tables: &Tables, lease: LeaseState) -> FromOutside {
    if tables.outside_v6.is_some()
        && ethernet::View::parse(frame).is_ok_and(|frame| frame.ether_type() == TYPE_IPV6)
    {
        return FromOutside::Ipv6;
    }
    let verdict = link(frame, (tables, Side::Outside), lease).and_then(|link| match link {
        Link::Arp => Ok(FromOutside::Arp),
        Link::Probe => Ok(FromOutside::Probe),
        Link::Unleased(reason) => Ok(FromOutside::Unleased(reason)),
        Link::Ipv4(packet) if !tables.is_common(packet.destination().into()) => {
            Err(DropReason::NotForUs)
        }
        Link::Ipv4(packet) if packet.is_fragment() => Ok(FromOutside::Fragment),
        Link::Ipv4(packet) => outside_protocol(&packet, tables.nat_traversal_port),
    });
    verdict.unwrap_or_else(FromOutside::Drop)
}

/// The packet of a frame from inside for our station `own`, when it is one to encrypt, as nearly all are. `None`
/// says nothing: [`from_inside`] then tells what the frame is. Every check of that is here too.
#[inline]
pub(crate) fn usual_packet(
    frame: &[u8],
    own: Station,
    tables: &Tables,
    lease: LeaseState,
) -> Option<(PackedFlow, InnerPacket)> {
    let packet = UsualHeader::in_frame(frame, own)?;
    if packet.destination == tables.inside || lease != LeaseState::Valid {
        return None;
    }
    let opens = || tcp::opens(frame.get(ethernet::HEADER_LEN..).unwrap_or_default());
    let inner = InnerPacket {
        len: packet.len,
        opens: packet.protocol == ipv4::PROTOCOL_TCP && opens(),
        hops: packet.ttl,
        was_cut: false,
    };
    Some((packet.flow()?, inner))
}

/// The IPv6 packet in a frame from inside, when it is one to encrypt, as nearly all are; `None` leaves open what the
/// frame is.
#[inline]
pub(crate) fn usual_packet_v6(
    frame: &[u8],
    station: Station,
    tables: &Tables,
    lease: LeaseState,
) -> Option<(PackedFlowV6, InnerPacket)> {
    let UsualHeaderV6 { len, hop_limit, flow } = UsualHeaderV6::in_frame(frame, station)?;
    let own = tables.v6.as_ref()?;
    if flow.dst() == own.inside || lease != LeaseState::Valid {
        return None;
    }
    let may_open = || tcp::may_open_v6(frame.get(ethernet::HEADER_LEN..).unwrap_or_default());
    let opens = flow.protocol() == ipv4::PROTOCOL_TCP && may_open();
    Some((flow, InnerPacket { len, opens, hops: hop_limit, was_cut: false }))
}

/// Classifies a frame received inside.
#[inline]
pub(crate) fn from_inside(frame: &[u8], tables: &Tables, lease: LeaseState) -> FromInside {
    if let Some(own) = tables.v6
        && ethernet::View::parse(frame).is_ok_and(|frame| frame.ether_type() == TYPE_IPV6)
    {
        return FromInside::Ipv6(own);
    }
    let verdict = link(frame, (tables, Side::Inside), lease).and_then(|link| match link {
        Link::Arp => Ok(FromInside::Arp),
        Link::Probe => Ok(FromInside::Probe),
        Link::Unleased(reason) => Ok(FromInside::Unleased(reason)),
        Link::Ipv4(packet) if packet.destination() == tables.inside => {
            echo(&packet).map(|()| FromInside::Echo)
        }
        Link::Ipv4(packet) => {
            InnerPacket::of(&packet).map(|(flow, inner)| FromInside::Outbound(flow, inner))
        }
    });
    verdict.unwrap_or_else(FromInside::Drop)
}

/// Whether a frame of the target on this host is one to forward. Its neighbour entry for the inside
/// address is pinned, so it has nothing to ask.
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
        (TYPE_IPV6, Some(own)) => {
            match link_v6(frame, (tables, Side::Inside), LeaseState::Valid)? {
                LinkV6::Packet(packet) => packet.destination() == own.inside,
                LinkV6::Neighbour(_) => return Err(DropReason::NdpIgnored),
                LinkV6::Unleased(reason) => return Err(reason),
            }
        }
        (other, _) => return Err(foreign(other)),
    };
    if is_own { Err(DropReason::NotForUs) } else { Ok(()) }
}

#[inline]
fn link<'a>(
    frame: &'a [u8],
    (tables, side): (&Tables, Side),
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
    if let Some(reason) = lease.refusal() {
        return Ok(Link::Unleased(reason));
    }
    if ethernet.ether_type() != TYPE_IPV4 {
        return Err(foreign(ethernet.ether_type()));
    }
    checked_packet(ethernet.payload()).map(Link::Ipv4)
}

/// Why a frame of a type that nobody here speaks is dropped.
#[cold]
const fn foreign(ether_type: u16) -> DropReason {
    if ether_type == TYPE_TAGGED { DropReason::OtherVlan } else { DropReason::NotIpv4 }
}

/// What the layers below say of a frame with IPv6.
pub(crate) enum LinkV6<'a> {
    Neighbour(ndp::Repr),
    Unleased(DropReason),
    Packet(ipv6::View<'a>),
}

/// What a frame with IPv6 for us carries: neighbour discovery, or a packet if we may treat it now.
pub(crate) fn link_v6<'a>(
    frame: &'a [u8],
    (tables, side): (&Tables, Side),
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
        return Err(DropReason::NotUnicast);
    }
    Ok(lease.refusal().map_or(LinkV6::Packet(packet), LinkV6::Unleased))
}

/// An IPv4 packet with right lengths and header checksum.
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
            Ok(match carried(packet.payload(), esp_port, is_valid)? {
                Carried::Ike => FromOutside::Ike,
                Carried::Esp(esp) => {
                    let headers_len = headers_len + udp::HEADER_LEN;
                    let (spi, at) = EspAt::behind(headers_len, esp, packet.ecn())?;
                    FromOutside::Esp(spi, at)
                }
            })
        }
        ipv4::PROTOCOL_ICMP => match echo(packet) {
            Err(DropReason::IcmpIgnored) if TooNarrow::parse(packet, esp_port).is_some() => {
                Ok(FromOutside::TooNarrow)
            }
            verdict => verdict.map(|()| FromOutside::Echo),
        },
        _ => Err(DropReason::ProtocolUnsupported),
    }
}

/// What a datagram to the common address carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Carried<'a> {
    Ike,
    Esp(&'a [u8]),
}

/// Looks into a datagram, which has ESP when it is to `esp_port`. The checksum matters only to IKE: that of ESP
/// is not to be relied upon (RFC 3948, 2.1).
pub(crate) fn carried<'a>(
    bytes: &'a [u8],
    esp_port: u16,
    checksum_is_valid: impl Fn(&udp::View<'_>) -> bool,
) -> Result<Carried<'a>, DropReason> {
    let datagram = udp::View::parse(bytes).map_err(|_| DropReason::UdpMalformed)?;
    let ike = |message: &[u8]| {
        if message.len() < IKE_HEADER_LEN {
            return Err(DropReason::IkeTruncated);
        }
        if !checksum_is_valid(&datagram) {
            return Err(DropReason::BadChecksum);
        }
        Ok(Carried::Ike)
    };
    match datagram.destination_port() {
        PORT_IKE => ike(datagram.payload()),
        port if port == esp_port => match NatTraversal::parse(datagram.payload()) {
            NatTraversal::KeepAlive => Err(DropReason::KeepAlive),
            NatTraversal::Ike(message) => ike(message),
            NatTraversal::Esp(esp) => Ok(Carried::Esp(esp)),
            NatTraversal::Malformed => Err(DropReason::EspMalformed),
        },
        _ => Err(DropReason::UdpPort),
    }
}

/// Accepts an echo request in one piece. Options would have to be reversed in the answer, so they
/// are refused.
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
