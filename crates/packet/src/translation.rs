//! The header parsing and the checksum update that address translation and port translation share.

use crate::field::{array_at, put, u8_at, u16_at};
use crate::{checksum, icmp, icmpv6, ipv4, ipv6};
use std::net::IpAddr;

/// The source or destination end of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The packet's source address and port.
    Source,
    /// The packet's destination address and port.
    Destination,
}

impl End {
    pub(crate) const fn opposite(self) -> Self {
        match self {
            Self::Source => Self::Destination,
            Self::Destination => Self::Source,
        }
    }

    /// Returns the offset of the source or destination port, which is the same in TCP and UDP
    /// headers.
    pub(crate) const fn port_at(self) -> usize {
        match self {
            Self::Source => 0,
            Self::Destination => 2,
        }
    }
}

/// The payload position, protocol and addresses of an IP packet.
pub(crate) struct PayloadInfo {
    pub(crate) at: usize,
    /// The length of the packet without link-layer padding.
    len: usize,
    /// The IP fragment offset: the position of this packet's payload in the reassembled payload, in
    /// bytes.
    pub(crate) fragment_offset: usize,
    pub(crate) protocol: u8,
    ends: [IpAddr; 2],
}

impl PayloadInfo {
    /// Locates the payload of an IP packet. Returns `None` for invalid packets.
    pub(crate) fn in_packet(packet: &[u8]) -> Option<Self> {
        if packet.first()? >> 4 == 6 {
            return ipv6::View::parse(packet).ok().map(Self::of_v6);
        }
        let ip = ipv4::View::parse(packet).ok()?;
        Some(Self {
            at: ip.header_len(),
            len: ip.total_len(),
            fragment_offset: ip.fragment_offset(),
            protocol: ip.protocol(),
            ends: [ip.source().into(), ip.destination().into()],
        })
    }

    /// Parses the packet quoted in an ICMP error, whose payload may be truncated.
    pub(crate) fn in_quote(quote: &[u8]) -> Option<Self> {
        let first = *quote.first()?;
        if first >> 4 == 6 {
            return ipv6::View::parse_quoted(quote).ok().map(Self::of_v6);
        }
        let at = usize::from(first & 0x0f) * 4;
        (first >> 4 == 4 && at >= ipv4::HEADER_LEN).then_some(Self {
            at,
            // ICMP extensions may follow the quoted packet (RFC 4884).
            len: quote.len().min(u16_at(quote, 2).into()),
            fragment_offset: usize::from(u16_at(quote, 6) & 0x1fff) * 8,
            protocol: u8_at(quote, 9),
            ends: [array_at::<4>(quote, 12)?.into(), array_at::<4>(quote, 16)?.into()],
        })
    }

    fn of_v6(ip: ipv6::View<'_>) -> Self {
        Self {
            at: ip.headers_len(),
            len: ip.total_len(),
            fragment_offset: ip.fragment().map_or(0, |fragment| fragment.offset),
            protocol: ip.protocol(),
            ends: [ip.source().into(), ip.destination().into()],
        }
    }

    /// Returns whether the packet is unfragmented or a first fragment, which has the ports.
    pub(crate) const fn is_first(&self) -> bool {
        self.fragment_offset == 0
    }

    pub(crate) const fn address(&self, end: End) -> IpAddr {
        let [source, destination] = self.ends;
        match end {
            End::Source => source,
            End::Destination => destination,
        }
    }

    pub(crate) fn payload<'a>(&self, packet: &'a mut [u8]) -> Option<&'a mut [u8]> {
        packet.get_mut(self.at..self.len)
    }

    /// Splits the payload of an ICMP or ICMPv6 error into its header and the quoted packet. Returns
    /// `None` for any other payload.
    pub(crate) fn split_error<'a>(
        &self,
        payload: &'a mut [u8],
    ) -> Option<(&'a mut [u8], &'a mut [u8])> {
        let is_error = match (self.protocol, self.address(End::Source)) {
            (ipv4::PROTOCOL_ICMP, IpAddr::V4(_)) => icmp::is_error(*payload.first()?),
            (ipv6::PROTOCOL_ICMPV6, IpAddr::V6(_)) => icmpv6::is_error(*payload.first()?),
            _ => false,
        };
        payload.split_at_mut_checked(icmp::HEADER_LEN).filter(|_| is_error && self.is_first())
    }
}

/// Updates the Internet checksum at offset `at` of `header` after one 16-bit word has changed from
/// `old` to `new`. An absent (zero) UDP checksum stays zero.
pub(crate) fn correct(header: &mut [u8], at: usize, old: u16, new: u16, is_udp: bool) {
    let before = u16_at(header, at);
    if is_udp && before == 0 {
        return;
    }
    let sum = checksum::update(before, old, new);
    let sum = if is_udp && sum == 0 { u16::MAX } else { sum };
    put(header, at, &sum.to_be_bytes());
}
