//! The pings and DNS queries with which the owner tests its peers' paths.
//!
//! Both use IKE's port number, as the ICMP identifier or the source port. No NAT mapping and no
//! socket of the kernel can have that port, so the tests need no port of their own.

use crate::udp::PORT_IKE;
use crate::{ethernet, frame, icmp, ipv4, udp};
use std::net::Ipv4Addr;

const ECHO_DATA: &[u8] = b"Holdfast path test";
const PORT_DNS: u16 = 53;
/// The DNS header after its ID: recursion is desired, and there is one question.
const QUERY_HEADER: [u8; 10] = [1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
/// A question for the A record of `localhost`, which a server should not pass on (RFC 6761, 6.3).
const QUESTION: &[u8] = b"\x09localhost\0\0\x01\0\x01";
const FLAG_RESPONSE: u8 = 0x80;
const CODE_REFUSED: u8 = 5;

/// Returns an IPv4 packet with a ping whose reply repeats `number`.
#[must_use]
pub fn ping(source: Ipv4Addr, host: Ipv4Addr, number: u16) -> Vec<u8> {
    let echo = icmp::Repr::EchoRequest { identifier: PORT_IKE, sequence: number, data: ECHO_DATA };
    frame::icmp_packet(source, host, &echo)
}

/// Returns an IPv4 packet with a DNS query whose reply repeats `number`.
#[must_use]
pub fn query(source: Ipv4Addr, server: Ipv4Addr, number: u16) -> Vec<u8> {
    let message = [number.to_be_bytes().as_slice(), &QUERY_HEADER, QUESTION].concat();
    frame::udp_packet(source, PORT_IKE, server, PORT_DNS, &message)
}

/// The reply to a [`ping`] or a [`query`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reply {
    /// The host that has replied.
    pub host: Ipv4Addr,
    /// The number of the request.
    pub number: u16,
    /// Whether a DNS server refuses to serve the request's source address.
    pub is_refusal: bool,
}

impl Reply {
    /// Reads a whole frame. Returns `None` if it is not the reply to a path test.
    #[must_use]
    pub fn of_frame(frame: &[u8]) -> Option<Self> {
        let link = ethernet::View::parse(frame).ok()?;
        let packet = ipv4::View::parse(link.payload()).ok()?;
        if link.ether_type() != ethernet::TYPE_IPV4 || packet.is_fragment() {
            return None;
        }
        let host = packet.source();
        match packet.protocol() {
            ipv4::PROTOCOL_ICMP if packet.payload().get(icmp::HEADER_LEN..) == Some(ECHO_DATA) => {
                let echo = icmp::View::parse(packet.payload()).ok()?;
                (echo.message_type() == icmp::TYPE_ECHO_REPLY && echo.identifier() == PORT_IKE)
                    .then(|| Self { host, number: echo.sequence(), is_refusal: false })
            }
            ipv4::PROTOCOL_UDP => {
                let datagram = udp::View::parse(packet.payload()).ok()?;
                let (&[high, low, flags, code, ..], rest) =
                    datagram.payload().split_first_chunk::<12>()?;
                // A refusal may omit the question.
                let is_reply = (datagram.source_port(), datagram.destination_port())
                    == (PORT_DNS, PORT_IKE)
                    && flags & FLAG_RESPONSE != 0
                    && (rest.is_empty() || rest.starts_with(QUESTION));
                let number = u16::from_be_bytes([high, low]);
                is_reply.then_some(Self { host, number, is_refusal: code & 0xf == CODE_REFUSED })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MacAddr;

    #[test]
    fn dns_replies_to_path_tests_are_told_from_ike_and_from_requests() {
        let [own, host] = [10, 53].map(|it| Ipv4Addr::new(192, 0, 2, it));
        let read =
            |it: &[u8]| Reply::of_frame(&frame::ethernet_frame(MacAddr::ZERO, MacAddr::ZERO, it));
        let from_server = |message: &[u8]| read(&frame::udp_packet(host, 53, own, 500, message));
        let mut message = query(own, host, 258).split_off(28);
        assert_eq!([from_server(&message), read(&ping(own, host, 1))], [None; 2]);
        message[2] = 0x81;
        assert_eq!(from_server(&message), Some(Reply { host, number: 258, is_refusal: false }));
        message[3] = 0x85;
        for len in 0..=message.len() {
            let expected = [12, message.len()].contains(&len).then_some(true);
            assert_eq!(from_server(&message[..len]).map(|it| it.is_refusal), expected, "{len}");
        }
        assert_eq!(from_server(&[0x81; 28]), None, "IKE from a NAT that chose port 53");
    }
}
