//! The headers in front of an SA's packets: made once for each generation of tables, completed for
//! each packet. Those of IPv6 are made anew for each packet but for the link's.

use crate::control::tables::{DontFragment, FlowLabel, TunnelRules};
use holdfast_ipsec::{Encapsulation, OutboundSa, Spi};
use holdfast_packet::ipv4::ECN_CE;
use holdfast_packet::{MacAddr, checksum, ethernet, ipv4, ipv6, udp};
use std::net::IpAddr;

/// Ethernet, IPv4 and UDP.
const LEN_MAX: usize = ethernet::HEADER_LEN + ipv4::HEADER_LEN + udp::HEADER_LEN;
/// Without UDP.
const LEN: usize = ethernet::HEADER_LEN + ipv4::HEADER_LEN;
/// In the octet that has the flags.
const DONT_FRAGMENT: u8 = 0x40;
/// Of the type of service, explicit congestion notification (RFC 3168, 5).
const ECN_BITS: u8 = 3;
/// Its values (RFC 3168, 5), beside [`ECN_CE`].
const ECN_ECT_1: u8 = 1;
pub(crate) const ECN_NOT_ECT: u8 = 0;
/// Where the protocol stands that follows IPv4.
const PROTOCOL_AT: usize = ethernet::HEADER_LEN + 9;

/// Type of service and ban on fragmentation of a packet, where they stand in the first octets of an IPv4 header, in
/// the order of the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Traits(u64);

impl Traits {
    pub(crate) const fn new(service: u8, dont_fragment: bool) -> Self {
        let flags = if dont_fragment { DONT_FRAGMENT } else { 0 };
        Self(u64::from_ne_bytes([0, service, 0, 0, 0, 0, flags, 0]))
    }

    /// Those of an IPv4 packet. The other octets stay as they are: [rules](OuterRules) keep none of them.
    #[inline]
    pub(crate) fn of_v4(packet: &[u8]) -> Self {
        Self(packet.first_chunk().copied().map_or(0, u64::from_ne_bytes))
    }

    /// Those of an IPv6 packet. What routers of IPv6 never do is forbidden (RFC 4301, 8.1).
    #[inline]
    pub(crate) fn of_v6(packet: &[u8]) -> Self {
        // Between version and flow label, so 4 bits off.
        let front = packet.first_chunk().copied().map_or(0, u16::from_be_bytes);
        Self::new((front >> 4) as u8, true)
    }

    /// Type of service, traffic class.
    const fn service(self) -> u8 {
        let [_, service, ..] = self.0.to_ne_bytes();
        service
    }
}

/// What differs in the outer headers of an SA's packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PerPacket {
    traits: Traits,
    /// The low half of its sequence number.
    number: u16,
}

impl PerPacket {
    /// Forbids or allows fragmentation of the packet; all else stays.
    pub(crate) const fn with_ban(self, dont_fragment: bool) -> Self {
        Self { traits: Traits::new(self.traits.service(), dont_fragment), ..self }
    }
}

/// The rules of a tunnel (RFC 4301, 5.1.2.1; RFC 6040, 4.1), as what of the inner header's [`Traits`] is kept and what
/// is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OuterRules {
    kept: u64,
    set: u64,
}

impl OuterRules {
    pub(crate) const fn of(rules: &TunnelRules) -> Self {
        let class_kept = if rules.dscp.is_none() { !ECN_BITS } else { 0 };
        let service_kept = class_kept | if rules.ecn { ECN_BITS } else { 0 };
        let service_set = match rules.dscp {
            Some(dscp) => dscp << 2,
            None => 0,
        };
        let Traits(kept) =
            Traits::new(service_kept, matches!(rules.dont_fragment, DontFragment::Copy));
        let Traits(set) =
            Traits::new(service_set, matches!(rules.dont_fragment, DontFragment::Set));
        Self { kept, set }
    }

    /// What the header in front of a packet says.
    #[inline]
    pub(crate) const fn of_packet(self, inner: Traits, sequence: u64) -> PerPacket {
        PerPacket { traits: Traits(inner.0 & self.kept | self.set), number: sequence as u16 }
    }
}

impl FlowLabel {
    /// The label for a packet with this one inside.
    pub(crate) const fn of(self, spi: Spi, inner: u32) -> u32 {
        match self {
            // 20 bits of what tells SAs of a peer apart.
            Self::Sa => (spi.get() ^ spi.get() >> 20) & 0x000f_ffff,
            Self::Copy => inner,
            Self::Zero => 0,
        }
    }
}

/// What the identifications of an SA's packets have in common. `id` is the SPI that we chose for its pair: its low
/// bits, which differ between workers, come to the top, where numbers change least.
const fn pattern(id: Spi) -> u32 {
    id.get().reverse_bits()
}

/// What names the fragments of an IPv6 packet (RFC 8200, 4.5) of the pair `id` with this number. Several SAs may lead
/// to one address: their packets with equal numbers get different names.
pub(crate) const fn identification(id: Spi, sequence: u64) -> u32 {
    pattern(id) ^ sequence as u32
}

/// What follows IP.
const fn protocol_of(encapsulation: Encapsulation) -> u8 {
    match encapsulation {
        Encapsulation::Esp => ipv4::PROTOCOL_ESP,
        Encapsulation::Udp { .. } => ipv4::PROTOCOL_UDP,
    }
}

/// The way of one SA: its headers, to the station that is the next hop in one generation of tables.
#[derive(Debug)]
#[repr(C, align(64))]
pub(crate) struct Outer {
    /// The generation it is right for, and the one after which there was none.
    generation: u64,
    /// The sum of the words of the IPv4 header behind the eight octets that differ from packet to packet, in
    /// the order of the wire.
    sum: [u8; 2],
    id: Spi,
    /// Bytes by which the path is narrower than the port.
    narrower: u16,
    /// Of IPv6 only the header of the link stands here. Length, type of service and flags of IPv4 are 0, and the
    /// identification is that of a packet with number 0.
    bytes: [u8; LEN_MAX],
    /// Bytes in front of ESP.
    len: u8,
    is_v6: bool,
}

impl Outer {
    /// Of the pair `id`, before it was resolved. How long it will be is known.
    pub(crate) fn unknown(id: Spi, sa: &OutboundSa) -> Self {
        let mut bytes = [0; LEN_MAX];
        bytes[PROTOCOL_AT] = protocol_of(sa.encapsulation());
        let is_v6 = sa.remote().is_ipv6();
        let ip_len = if is_v6 { ipv6::HEADER_LEN } else { ipv4::HEADER_LEN };
        let udp_len = if sa.encapsulation() == Encapsulation::Esp { 0 } else { udp::HEADER_LEN };
        // 62 at most.
        let len = (ethernet::HEADER_LEN + ip_len + udp_len) as u8;
        Self { generation: u64::MAX, sum: [0; 2], id, narrower: 0, bytes, len, is_v6 }
    }

    /// The name of the pair of SAs.
    pub(crate) const fn id(&self) -> Spi {
        self.id
    }

    /// Whether it was made for this generation.
    #[inline]
    pub(crate) const fn is_of(&self, generation: u64) -> bool {
        self.generation == generation
    }

    /// Bytes by which the path is narrower than the port.
    #[inline]
    pub(crate) const fn narrower(&self) -> u16 {
        self.narrower
    }

    /// Whether the tunnel goes over IPv6.
    #[inline]
    pub(crate) const fn is_v6(&self) -> bool {
        self.is_v6
    }

    /// Whether UDP is between IP and ESP.
    #[inline]
    pub(crate) const fn has_udp(&self) -> bool {
        self.bytes[PROTOCOL_AT] == ipv4::PROTOCOL_UDP
    }

    /// Bytes in front of ESP.
    #[inline]
    pub(crate) const fn len(&self) -> usize {
        self.len as usize
    }

    /// Makes it right for a generation in which `next_hop` is the first station on the way, and the path
    /// `narrower` bytes narrower than the port.
    pub(crate) fn renew(
        &mut self,
        generation: u64,
        sa: &OutboundSa,
        own: MacAddr,
        next_hop: MacAddr,
        narrower: u16,
    ) {
        self.narrower = narrower;
        self.generation = generation;
        let ether_type = if self.is_v6 { ethernet::TYPE_IPV6 } else { ethernet::TYPE_IPV4 };
        let link = ethernet::Repr { destination: next_hop, source: own, ether_type };
        let (IpAddr::V4(local), IpAddr::V4(remote)) = (sa.local(), sa.remote()) else {
            if let Some(front) = self.bytes.first_chunk_mut() {
                *front = link.bytes();
            }
            return;
        };
        let protocol = protocol_of(sa.encapsulation());
        let udp = match sa.encapsulation() {
            Encapsulation::Esp => [0; udp::HEADER_LEN],
            Encapsulation::Udp { local_port, remote_port } => {
                let ports = udp::Repr { source_port: local_port, destination_port: remote_port };
                ports.bytes_without_checksum(0)
            }
        };
        let mut ip = ipv4::Repr::new(local, remote, protocol, 0).bytes();
        let [_, _, l0, l1, i0, i1, _, _, _, _, c0, c1, ..] = &mut ip;
        [*l0, *l1, *c0, *c1] = [0; 4];
        let [p0, p1, ..] = pattern(self.id).to_be_bytes();
        [*i0, *i1] = [p0, p1];
        let whole = link.bytes().into_iter().chain(ip).chain(udp);
        for (to, from) in self.bytes.iter_mut().zip(whole) {
            *to = from;
        }
        let constant = ip.get(checksum::FRONT_LEN..).unwrap_or_default();
        self.sum = (!checksum::checksum(constant)).to_be_bytes();
    }

    /// Writes the headers over the first [`len`](Self::len) bytes of a frame, in front of its ESP packet.
    #[inline]
    pub(crate) fn write(&self, frame: &mut [u8], packet: PerPacket) {
        // No port sends longer packets.
        let total = frame.len().saturating_sub(ethernet::HEADER_LEN) as u16;
        if self.has_udp()
            && let Some(front) = frame.first_chunk_mut::<LEN_MAX>()
            && let Some(header) = front.last_chunk_mut::<{ udp::HEADER_LEN }>()
        {
            *header = self.bytes.last_chunk().copied().unwrap_or_default();
            let [.., l0, l1, _, _] = header;
            let datagram_len = total.saturating_sub(ipv4::HEADER_LEN as u16);
            [*l0, *l1] = datagram_len.to_be_bytes();
        }
        let (Some(front), Some(bytes)) = (frame.first_chunk_mut::<LEN>(), self.bytes.first_chunk())
        else {
            return;
        };
        *front = *bytes;
        if let Some(header) = front.last_chunk_mut() {
            self.complete(header, total, packet);
        }
    }

    /// Writes the headers of a tunnel over IPv6, with this flow label and hop limit, in front of an ESP packet. The
    /// checksum of UDP is left to [`finish_v6`](Self::finish_v6).
    #[inline(never)]
    pub(crate) fn write_v6(
        &self,
        sa: &OutboundSa,
        frame: &mut [u8],
        packet: PerPacket,
        (flow_label, hop_limit): (u32, u8),
    ) {
        let (IpAddr::V6(local), IpAddr::V6(remote)) = (sa.local(), sa.remote()) else { return };
        let Some((front, rest)) = frame.split_first_chunk_mut() else { return };
        *front = self.bytes.first_chunk::<{ ethernet::HEADER_LEN }>().copied().unwrap_or_default();
        let payload_len = rest.len().saturating_sub(ipv6::HEADER_LEN);
        let header = ipv6::Repr {
            dscp: packet.traits.service() >> 2,
            ecn: packet.traits.service() & ECN_BITS,
            flow_label,
            hop_limit,
            ..ipv6::Repr::new(local, remote, protocol_of(sa.encapsulation()), payload_len)
        };
        let Some((front, rest)) = rest.split_first_chunk_mut() else { return };
        *front = header.bytes();
        if let Encapsulation::Udp { local_port, remote_port } = sa.encapsulation()
            && let Some((front, esp)) = rest.split_first_chunk_mut()
        {
            let ports = udp::Repr { source_port: local_port, destination_port: remote_port };
            *front = ports.bytes_without_checksum(esp.len());
        }
    }

    /// Completes a sealed packet: over IPv6 UDP needs a checksum (RFC 8200, 8.1), and not every receiver
    /// takes tunnels for an exception (RFC 6935).
    #[inline]
    pub(crate) fn finish_v6(&self, sa: &OutboundSa, frame: &mut [u8]) {
        if !self.is_v6 || !self.has_udp() {
            return;
        }
        if let (IpAddr::V6(local), IpAddr::V6(remote)) = (sa.local(), sa.remote())
            && let Some(datagram) = frame.get_mut(ethernet::HEADER_LEN + ipv6::HEADER_LEN..)
        {
            udp::write_checksum_v6(datagram, local, remote);
        }
    }

    /// Fills in what differs from packet to packet, and the checksum, in a header as it stands here.
    #[inline]
    fn complete(&self, header: &mut [u8; ipv4::HEADER_LEN], total: u16, packet: PerPacket) {
        let PerPacket { traits: Traits(traits), number } = packet;
        let numbers = u64::from(total) << 32 | u64::from(number) << 16;
        // Not read from the header: these octets were just written in two pieces, and a load would wait for both.
        let common = self.bytes.get(ethernet::HEADER_LEN..).and_then(<[u8]>::first_chunk);
        let (Some(front), Some(common)) = (header.first_chunk_mut(), common) else { return };
        // So the number is laid over what the SA's identifications have in common at no further cost.
        *front = (u64::from_ne_bytes(*common) ^ traits ^ numbers.to_be()).to_ne_bytes();
        let checksum = checksum::of_front(*front, self.sum);
        let [.., c0, c1, _, _, _, _, _, _, _, _] = header;
        [*c0, *c1] = checksum;
    }
}

/// RFC 6040, figure 4; `None` where it says drop.
#[inline]
pub(crate) const fn combine_ecn(inner: u8, outer: u8) -> Option<u8> {
    match (inner, outer) {
        (ECN_NOT_ECT, ECN_CE) => None,
        (ECN_NOT_ECT, _) => Some(ECN_NOT_ECT),
        (ECN_CE, _) | (_, ECN_CE) => Some(ECN_CE),
        (_, ECN_ECT_1) => Some(ECN_ECT_1),
        (inner, _) => Some(inner),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn congestion_is_combined_as_in_figure_4_of_rfc_6040() {
        let (not_ect, ect_0, ect_1, ce) = (0, 2, 1, 3);
        let outer = [not_ect, ect_0, ect_1, ce];
        let rows = [
            (not_ect, [Some(not_ect), Some(not_ect), Some(not_ect), None]),
            (ect_0, [Some(ect_0), Some(ect_0), Some(ect_1), Some(ce)]),
            (ect_1, [Some(ect_1), Some(ect_1), Some(ect_1), Some(ce)]),
            (ce, [Some(ce), Some(ce), Some(ce), Some(ce)]),
        ];
        for (inner, row) in rows {
            assert_eq!(outer.map(|outer| combine_ecn(inner, outer)), row, "inner {inner}");
        }
    }
}
