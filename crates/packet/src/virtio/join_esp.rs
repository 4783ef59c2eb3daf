//! Joins consecutive ESP-in-UDP datagrams of an SA into one merged packet.

use super::join::{JOINED_BYTES_MAX, merged_headers, pseudo_header};
use super::{GSO_UDP, Headers, UDP_CHECKSUM_AT};
use crate::checksum::Sum;
use crate::field::{u16_at, u32_at};
use crate::ipv4::{self, PROTOCOL_UDP};
use crate::{ipv6, udp};

/// The number of datagrams in a merged packet that Linux 6.2 accepts.
const DATAGRAMS_MAX: usize = 64;

/// ESP from the port for NAT traversal, directly behind an IPv6 header, or behind an IPv4 header that
/// has no options and forbids fragmentation, so that its identification has no meaning (RFC 6864).
#[derive(Debug, Clone, Copy)]
struct Datagram<'a> {
    ip: &'a [u8],
    udp: &'a [u8],
    esp: &'a [u8],
}

impl<'a> Datagram<'a> {
    fn parse(packet: &'a [u8]) -> Option<Self> {
        let (ip_len, len) = match packet {
            [0x45, _, _, _, _, _, 0x40, 0, _, PROTOCOL_UDP, ..] => {
                (ipv4::HEADER_LEN, usize::from(u16_at(packet, 2)))
            }
            [0x60..=0x6f, _, _, _, _, _, PROTOCOL_UDP, ..] => {
                (ipv6::HEADER_LEN, ipv6::HEADER_LEN + usize::from(u16_at(packet, 4)))
            }
            _ => return None,
        };
        let (ip, rest) = packet.split_at_checked(ip_len)?;
        let (udp, esp) = rest.split_at_checked(udp::HEADER_LEN)?;
        // IKE has four zero bytes in place of an SPI.
        let is_esp = u16_at(udp, 0) == udp::PORT_NAT_TRAVERSAL
            && esp.first_chunk().is_some_and(|spi| *spi != [0; 4]);
        (is_esp && len == packet.len() && usize::from(u16_at(udp, 4)) == rest.len())
            .then_some(Self { ip, udp, esp })
    }

    const fn is_v4(&self) -> bool {
        self.ip.len() == ipv4::HEADER_LEN
    }

    /// Returns whether a datagram has the same flow, SPI, traffic class, flow label and hop limit.
    fn has_headers_of(&self, other: &Self) -> bool {
        let ip = if self.is_v4() { [0..2, 8..9, 12..20] } else { [0..4, 7..8, 8..40] };
        ip.into_iter().all(|range| self.ip.get(range.clone()) == other.ip.get(range))
            && u32_at(self.udp, 0) == u32_at(other.udp, 0)
            && u32_at(self.esp, 0) == u32_at(other.esp, 0)
    }

    /// Returns whether no checksum is wrong. Splitting would replace it with a correct one.
    fn is_intact(&self) -> bool {
        let sum = pseudo_header(self.ip, PROTOCOL_UDP, self.udp.len() + self.esp.len());
        let has_none = self.is_v4() && u16_at(self.udp, UDP_CHECKSUM_AT) == 0;
        (!self.is_v4() || Sum::new().with(self.ip).is_valid())
            && (has_none || sum.with(self.udp).with(self.esp).is_valid())
    }
}

/// Consecutive ESP-in-UDP datagrams, of which only the last may be shorter. The joined packet is
/// [`Self::headers`] and all their payloads.
///
/// Each datagram gets a UDP checksum when it is split off, although RFC 3948 (section 2.1)
/// recommends none over IPv4. The kernel offers no other way, and a receiver must accept it.
#[derive(Debug, Clone, Copy)]
pub struct EspRun<'a> {
    first: Datagram<'a>,
    count: usize,
    payload_len: usize,
}

impl<'a> EspRun<'a> {
    /// Joins the IP packets at the front of `packets`, if at least two belong together.
    pub fn of(packets: impl Iterator<Item = &'a [u8]>) -> Option<Self> {
        let mut datagrams = packets.take(DATAGRAMS_MAX).map_while(Datagram::parse);
        let first = datagrams.next()?;
        let mut run = Self { first, count: 1, payload_len: first.esp.len() };
        for next in datagrams {
            let continues = run.payload_len == run.count * first.esp.len()
                && next.esp.len() <= first.esp.len()
                && run.headers_len() + run.payload_len + next.esp.len() <= JOINED_BYTES_MAX
                && first.has_headers_of(&next)
                && next.is_intact();
            if !continues {
                break;
            }
            run.count += 1;
            run.payload_len += next.esp.len();
        }
        (run.count > 1 && first.is_intact()).then_some(run)
    }

    /// Returns the number of datagrams.
    pub const fn count(&self) -> usize {
        self.count
    }

    /// Returns the length of each datagram's IP and UDP headers.
    pub const fn headers_len(&self) -> usize {
        self.first.ip.len() + udp::HEADER_LEN
    }

    /// Returns the headers of the joined packet. `link` is an Ethernet header, or empty.
    pub fn headers(&self, link: &[u8]) -> Headers {
        let Datagram { ip, udp, esp } = self.first;
        merged_headers(GSO_UDP, [link, ip, udp], esp.len(), self.payload_len)
    }
}
