//! Joins consecutive ESP-in-UDP datagrams of an SA into one merged packet.

use super::join::{
    JOINED_BYTES_MAX, divide, is_intact_ip, is_same_ip, is_v4, merged_headers, pseudo_header,
};
use super::{GSO_UDP, Headers, UDP_CHECKSUM_AT};
use crate::field::{u16_at, u32_at};
use crate::ipv4::PROTOCOL_UDP;
use crate::udp;

/// The number of datagrams in a merged packet that Linux 6.2 accepts.
const DATAGRAMS_MAX: usize = 64;

/// ESP from the port for NAT traversal that can be joined with other datagrams.
#[derive(Debug, Clone, Copy)]
struct Datagram<'a> {
    ip: &'a [u8],
    udp: &'a [u8],
    esp: &'a [u8],
}

impl<'a> Datagram<'a> {
    fn parse(packet: &'a [u8]) -> Option<Self> {
        let (ip, rest) = divide(packet, PROTOCOL_UDP)?;
        let (udp, esp) = rest.split_at_checked(udp::HEADER_LEN)?;
        // IKE has four zero bytes in place of an SPI.
        let is_esp = u16_at(udp, 0) == udp::PORT_NAT_TRAVERSAL
            && esp.first_chunk().is_some_and(|spi| *spi != [0; 4]);
        (is_esp && usize::from(u16_at(udp, 4)) == rest.len()).then_some(Self { ip, udp, esp })
    }

    /// Returns whether a datagram has the same IP header, ports and SPI.
    fn has_headers_of(&self, other: &Self) -> bool {
        is_same_ip(self.ip, other.ip)
            && u32_at(self.udp, 0) == u32_at(other.udp, 0)
            && u32_at(self.esp, 0) == u32_at(other.esp, 0)
    }

    /// Returns whether no checksum is wrong. Splitting would replace it with a correct one.
    fn is_intact(&self) -> bool {
        let sum = pseudo_header(self.ip, PROTOCOL_UDP, self.udp.len() + self.esp.len());
        let has_none = is_v4(self.ip) && u16_at(self.udp, UDP_CHECKSUM_AT) == 0;
        is_intact_ip(self.ip) && (has_none || sum.with(self.udp).with(self.esp).is_valid())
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
