//! The outer headers of an SA's packets. A template is built once per table generation and
//! completed for each packet. For IPv6, only the Ethernet header is cached.

use crate::control::tables::{DontFragment, FlowLabel, TunnelRules};
use holdfast_ipsec::{Encapsulation, OutboundSa, Spi};
use holdfast_packet::ipv4::ECN_CE;
use holdfast_packet::{MacAddr, checksum, ethernet, ipv4, ipv6, udp};
use std::net::IpAddr;

/// The length of the outer Ethernet, IPv4 and UDP headers.
const LEN_MAX: usize = ethernet::HEADER_LEN + ipv4::HEADER_LEN + udp::HEADER_LEN;
/// The length of the outer Ethernet and IPv4 headers.
const LEN: usize = ethernet::HEADER_LEN + ipv4::HEADER_LEN;
/// The DF bit in the flags byte of the IPv4 header.
const DONT_FRAGMENT: u8 = 0x40;
/// The ECN bits of the type of service byte (RFC 3168, 5).
const ECN_BITS: u8 = 3;
/// ECN codepoints (RFC 3168, 5); see also [`ECN_CE`].
const ECN_ECT_1: u8 = 1;
pub(crate) const ECN_NOT_ECT: u8 = 0;
/// The offset of the IPv4 protocol field in a frame.
const PROTOCOL_AT: usize = ethernet::HEADER_LEN + 9;

/// A packet's type of service and DF bit, laid out as in the first eight bytes of an IPv4 header,
/// in wire order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TosAndDf(u64);

impl TosAndDf {
    pub(crate) const fn new(service: u8, dont_fragment: bool) -> Self {
        let flags = if dont_fragment { DONT_FRAGMENT } else { 0 };
        Self(u64::from_ne_bytes([0, service, 0, 0, 0, 0, flags, 0]))
    }

    /// Reads the type of service and the DF bit from an IPv4 packet. The other bytes are not
    /// cleared, because the [rules](OuterRules) mask them out.
    #[inline]
    pub(crate) fn of_v4(packet: &[u8]) -> Self {
        Self(packet.first_chunk().copied().map_or(0, u64::from_ne_bytes))
    }

    /// Reads the traffic class from an IPv6 packet. DF counts as set, because IPv6 routers never
    /// fragment (RFC 4301, 8.1).
    #[inline]
    pub(crate) fn of_v6(packet: &[u8]) -> Self {
        // The traffic class lies between the version and the flow label, so it is shifted by 4
        // bits.
        let front = packet.first_chunk().copied().map_or(0, u16::from_be_bytes);
        Self::new((front >> 4) as u8, true)
    }

    /// Returns the type of service (IPv4) or traffic class (IPv6).
    const fn tos(self) -> u8 {
        let [_, service, ..] = self.0.to_ne_bytes();
        service
    }
}

/// The outer header fields that vary between the packets of an SA.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PerPacket {
    tos_and_df: TosAndDf,
    /// The low 16 bits of the ESP sequence number, from which the outer IPv4 identification is
    /// derived.
    number: u16,
}

impl PerPacket {
    /// Sets or clears the DF bit of the outer header.
    pub(crate) const fn with_dont_fragment(self, dont_fragment: bool) -> Self {
        Self { tos_and_df: TosAndDf::new(self.tos_and_df.tos(), dont_fragment), ..self }
    }
}

/// A tunnel's rules for the outer header (RFC 4301, 5.1.2.1; RFC 6040, 4.1), as masks of the
/// [`TosAndDf`] bits that are copied from the inner header and the bits that are set.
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
        let TosAndDf(kept) =
            TosAndDf::new(service_kept, matches!(rules.dont_fragment, DontFragment::Copy));
        let TosAndDf(set) =
            TosAndDf::new(service_set, matches!(rules.dont_fragment, DontFragment::Set));
        Self { kept, set }
    }

    /// Returns the outer IP header fields that vary between the ESP packets of an SA, for one
    /// packet.
    #[inline]
    pub(crate) const fn of_packet(self, inner: TosAndDf, sequence: u64) -> PerPacket {
        PerPacket { tos_and_df: TosAndDf(inner.0 & self.kept | self.set), number: sequence as u16 }
    }
}

impl FlowLabel {
    /// Returns the flow label of the outer IPv6 header for a tunnelled packet whose own label is
    /// `inner`.
    pub(crate) const fn of(self, spi: Spi, inner: u32) -> u32 {
        match self {
            // Fold the SPI, which distinguishes a peer's SAs, into 20 bits.
            Self::Sa => (spi.get() ^ spi.get() >> 20) & 0x000f_ffff,
            Self::Copy => inner,
            Self::Zero => 0,
        }
    }
}

/// Returns the base value for the IP identifications of an SA's packets. `id` is the SPI that we
/// chose for the SA pair. Its low bits, which differ between workers, move to the top, where
/// sequence numbers change least.
const fn pattern(id: Spi) -> u32 {
    id.get().reverse_bits()
}

/// Returns the IPv6 fragment identification (RFC 8200, 4.5) for a packet of the SA pair `id`.
/// Several SAs may lead to one address, so equal sequence numbers on different SAs give different
/// values.
pub(crate) const fn identification(id: Spi, sequence: u64) -> u32 {
    pattern(id) ^ sequence as u32
}

/// Returns the protocol number for the outer IP header of an ESP packet: ESP, or UDP with UDP
/// encapsulation.
const fn protocol_of(encapsulation: Encapsulation) -> u8 {
    match encapsulation {
        Encapsulation::Esp => ipv4::PROTOCOL_ESP,
        Encapsulation::Udp { .. } => ipv4::PROTOCOL_UDP,
    }
}

/// The outer header template of an SA, including the next hop's MAC address. It is valid until the
/// lookup tables change.
#[derive(Debug)]
#[repr(C, align(64))]
pub(crate) struct Outer {
    /// The version of the lookup tables for which the outer header template is valid; `u64::MAX`
    /// until the next hop is resolved.
    generation: u64,
    /// The partial checksum of an SA's outer IPv4 header without its first eight bytes, which vary
    /// between packets. It is in wire order.
    sum: [u8; 2],
    id: Spi,
    /// The network port's MTU minus the path MTU to the SA's peer, in bytes.
    mtu_reduction: u16,
    /// The template of the headers in front of an SA's ESP packets; for IPv6, only the Ethernet
    /// header. The IPv4 length, type of service and flags are 0, and the identification is that of
    /// sequence number 0.
    bytes: [u8; LEN_MAX],
    /// The length of the outer headers in front of the ESP header, in bytes.
    len: u8,
    is_v6: bool,
}

/// Returns the length of the IP and UDP headers in front of ESP for a peer.
pub(crate) fn outer_headers_len(peer: IpAddr, encapsulation: Encapsulation) -> usize {
    let ip_len = if peer.is_ipv6() { ipv6::HEADER_LEN } else { ipv4::HEADER_LEN };
    ip_len + if encapsulation == Encapsulation::Esp { 0 } else { udp::HEADER_LEN }
}

impl Outer {
    /// Creates the outer header template for the SA pair `id` before the next hop is resolved. Its
    /// length is already correct.
    pub(crate) fn unknown(id: Spi, sa: &OutboundSa) -> Self {
        let mut bytes = [0; LEN_MAX];
        bytes[PROTOCOL_AT] = protocol_of(sa.encapsulation());
        let is_v6 = sa.remote().is_ipv6();
        // 62 at most.
        let len = (ethernet::HEADER_LEN + outer_headers_len(sa.remote(), sa.encapsulation())) as u8;
        Self { generation: u64::MAX, sum: [0; 2], id, mtu_reduction: 0, bytes, len, is_v6 }
    }

    /// Returns the SPI that identifies the pair of inbound and outbound SAs that this outer header
    /// template belongs to.
    pub(crate) const fn id(&self) -> Spi {
        self.id
    }

    /// Returns whether the outer header template was built from this version of the lookup tables.
    #[inline]
    pub(crate) const fn is_of(&self, generation: u64) -> bool {
        self.generation == generation
    }

    /// Returns the port's MTU minus the path MTU, in bytes.
    #[inline]
    pub(crate) const fn mtu_reduction(&self) -> u16 {
        self.mtu_reduction
    }

    /// Returns whether the outer header is IPv6.
    #[inline]
    pub(crate) const fn is_v6(&self) -> bool {
        self.is_v6
    }

    /// Returns whether ESP is encapsulated in UDP.
    #[inline]
    pub(crate) const fn has_udp(&self) -> bool {
        self.bytes[PROTOCOL_AT] == ipv4::PROTOCOL_UDP
    }

    /// Returns the length of the headers in front of ESP.
    #[inline]
    pub(crate) const fn len(&self) -> usize {
        self.len as usize
    }

    /// Rebuilds an SA's outer header template for a new version of the workers' lookup tables.
    /// `mtu_reduction` is the port's MTU minus the path MTU, in bytes.
    pub(crate) fn renew(
        &mut self,
        generation: u64,
        sa: &OutboundSa,
        own: MacAddr,
        next_hop: MacAddr,
        mtu_reduction: u16,
    ) {
        self.mtu_reduction = mtu_reduction;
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
        self.bytes[..ethernet::HEADER_LEN].copy_from_slice(&link.bytes());
        self.bytes[ethernet::HEADER_LEN..LEN].copy_from_slice(&ip);
        self.bytes[LEN..LEN_MAX].copy_from_slice(&udp);
        let constant = ip.get(checksum::FRONT_LEN..).unwrap_or_default();
        self.sum = (!checksum::checksum(constant)).to_be_bytes();
    }

    /// Writes the outer headers over the first [`len`](Self::len) bytes of a frame, in front of its
    /// ESP packet.
    #[inline]
    pub(crate) fn write(&self, frame: &mut [u8], packet: PerPacket) {
        // The cast is safe: no port sends packets longer than `u16::MAX`.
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

    /// Writes the outer headers of an IPv6 tunnel in front of an ESP packet.
    /// [`finish_v6`](Self::finish_v6) adds the UDP checksum later.
    #[inline(never)]
    pub(crate) fn write_v6(
        &self,
        sa: &OutboundSa,
        frame: &mut [u8],
        packet: PerPacket,
        flow_label: u32,
        hop_limit: u8,
    ) {
        let (IpAddr::V6(local), IpAddr::V6(remote)) = (sa.local(), sa.remote()) else { return };
        let Some((front, rest)) = frame.split_first_chunk_mut() else { return };
        *front = self.bytes.first_chunk::<{ ethernet::HEADER_LEN }>().copied().unwrap_or_default();
        let payload_len = rest.len().saturating_sub(ipv6::HEADER_LEN);
        let header = ipv6::Repr {
            dscp: packet.tos_and_df.tos() >> 2,
            ecn: packet.tos_and_df.tos() & ECN_BITS,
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

    /// Writes the UDP checksum of an encrypted packet. IPv6 requires the checksum (RFC 8200, 8.1),
    /// and not every receiver implements the exception for tunnels (RFC 6935).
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

    /// Fills in the per-packet fields and the checksum of an IPv4 header that was copied from the
    /// template.
    #[inline]
    fn complete(&self, header: &mut [u8; ipv4::HEADER_LEN], total: u16, packet: PerPacket) {
        let PerPacket { tos_and_df: TosAndDf(tos_and_df), number } = packet;
        let numbers = u64::from(total) << 32 | u64::from(number) << 16;
        // Read from the template: these header bytes were just written by two stores, and a load
        // would wait for both.
        let common = self.bytes.get(ethernet::HEADER_LEN..).and_then(<[u8]>::first_chunk);
        let (Some(front), Some(common)) = (header.first_chunk_mut(), common) else { return };
        // The same XOR combines the sequence number with the SA's base identification.
        *front = (u64::from_ne_bytes(*common) ^ tos_and_df ^ numbers.to_be()).to_ne_bytes();
        let checksum = checksum::from_partial_sum(*front, self.sum);
        let [.., c0, c1, _, _, _, _, _, _, _, _] = header;
        [*c0, *c1] = checksum;
    }
}

/// Combines the inner and outer ECN fields as in RFC 6040, figure 4. Returns `None` if the packet
/// must be dropped.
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
    fn ecn_is_combined_as_in_figure_4_of_rfc_6040() {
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
