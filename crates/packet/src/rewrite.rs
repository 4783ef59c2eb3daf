//! Address and port translation for the fast path. It handles *plain* packets: unfragmented TCP and
//! UDP without IP options or extension headers. The modules
//! [`address_translation`](crate::address_translation) and
//! [`port_translation`](crate::port_translation) handle all packets.

use crate::checksum;
use crate::translation::End;
use crate::{IpFlow, ipv4, ipv6, tcp, udp};
use std::net::IpAddr;

/// The fields of a plain packet that a translation changes.
struct Fields<'a> {
    ip: &'a mut [u8],
    ports: &'a mut [u8; 4],
    checksum: &'a mut [u8; 2],
    is_udp: bool,
}

impl<'a> Fields<'a> {
    #[inline(always)]
    fn of<F: IpFlow>(packet: &'a mut [u8]) -> Option<Self> {
        let (ip, payload) = packet.split_at_mut_checked(F::HEADER_LEN)?;
        let (protocol, payload_len) = if F::HEADER_LEN == ipv4::HEADER_LEN {
            let header = ip.first_chunk().filter(|header| ipv4::is_plain(header))?;
            let len = u16::from_be_bytes([header[2], header[3]]);
            (ipv4::protocol_of(header), usize::from(len).checked_sub(ipv4::HEADER_LEN)?)
        } else {
            let [_, _, _, _, l0, l1, protocol] = *ip.first_chunk()?;
            (protocol, u16::from_be_bytes([l0, l1]).into())
        };
        let (header_len, checksum_at) = match protocol {
            ipv4::PROTOCOL_TCP => (tcp::HEADER_LEN, 16),
            ipv4::PROTOCOL_UDP => (udp::HEADER_LEN, 6),
            _ => return None,
        };
        let header = payload.get_mut(..header_len).filter(|_| payload_len >= header_len)?;
        let (front, rest) = header.split_at_mut_checked(checksum_at)?;
        let (ports, checksum) = (front.first_chunk_mut()?, rest.first_chunk_mut()?);
        Some(Self { ip, ports, checksum, is_udp: protocol == ipv4::PROTOCOL_UDP })
    }

    /// Updates the TCP or UDP checksum. An absent (zero) UDP checksum stays zero.
    #[inline(always)]
    fn correct(self, change: u16) {
        if !self.is_udp || *self.checksum != [0; 2] {
            let sum = corrected(*self.checksum, change);
            *self.checksum = if self.is_udp && sum == [0; 2] { [0xff; 2] } else { sum };
        }
    }
}

/// Returns a checksum after `change` was added to the data that it covers (RFC 1624, equation 3).
/// The sum does not depend on byte order (RFC 1071, 2B), so no bytes are swapped.
#[inline(always)]
pub(crate) fn corrected(checksum: [u8; 2], change: u16) -> [u8; 2] {
    let (sum, carry) = (!u16::from_ne_bytes(checksum)).overflowing_add(change);
    (!sum.wrapping_add(carry.into())).to_ne_bytes()
}

/// Overwrites an address, and returns the change in the ones' complement sum.
#[inline(always)]
fn replace<const N: usize>(ip: &mut [u8], at: usize, new: [u8; N]) -> Option<u16> {
    let old: [u8; N] = std::mem::replace(ip.get_mut(at..)?.first_chunk_mut()?, new);
    let words = old.as_chunks().0.iter().zip(new.as_chunks().0);
    let change = |(old, new): (&[u8; 4], &[u8; 4])| {
        u64::from(!u32::from_ne_bytes(*old)) + u64::from(u32::from_ne_bytes(*new))
    };
    Some(u16::from_ne_bytes(checksum::folded(words.map(change).sum())))
}

/// Sets the source or destination port of a plain packet and updates its checksum. Returns `None`,
/// and changes nothing, for any other packet.
#[inline]
pub fn set_port<F: IpFlow>(packet: &mut [u8], end: End, port: u16) -> Option<()> {
    let fields = Fields::of::<F>(packet)?;
    let field = fields.ports.get_mut(end.port_at()..)?.first_chunk_mut()?;
    let new = port.to_be_bytes();
    let old = u16::from_ne_bytes(std::mem::replace(field, new));
    let (change, carry) = (!old).overflowing_add(u16::from_ne_bytes(new));
    fields.correct(change.wrapping_add(carry.into()));
    Some(())
}

/// Sets the source or destination address of a plain packet and updates its checksums. Returns
/// `None`, and changes nothing, for any other packet.
#[inline]
pub fn set_address<F: IpFlow>(packet: &mut [u8], end: End, address: F::Address) -> Option<()> {
    let fields = Fields::of::<F>(packet)?;
    let is_source = end == End::Source;
    let change = match address.into() {
        IpAddr::V4(address) => {
            let change = replace(fields.ip, if is_source { 12 } else { 16 }, address.octets())?;
            let checksum = fields.ip.get_mut(10..)?.first_chunk_mut()?;
            *checksum = corrected(*checksum, change);
            change
        }
        IpAddr::V6(address) => {
            let at = if is_source { 8 } else { ipv6::HEADER_LEN - 16 };
            replace(fields.ip, at, address.octets())?
        }
    };
    fields.correct(change);
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address_translation::change_address;
    use crate::port_translation::change_port;
    use crate::{FlowKey, FlowKeyV6, frame};
    use proptest::prelude::*;
    use std::net::{Ipv4Addr, Ipv6Addr};

    /// Translates `packet` here and with the general code, and returns whether it was plain.
    fn agrees<F: IpFlow>(packet: &[u8], end: End, address: F::Address, port: u16) -> bool {
        let [mut fast, mut general] = [packet.to_vec(), packet.to_vec()];
        let is_plain = set_port::<F>(&mut fast, end, port).is_some();
        assert_eq!(set_address::<F>(&mut fast, end, address).is_some(), is_plain);
        if is_plain {
            assert!(change_port(&mut general, end, |_, _, _| Some(port)));
            assert!(change_address(&mut general, end, |_| Some(address.into())));
        }
        assert_eq!(fast, general);
        is_plain
    }

    proptest! {
        #[test]
        fn translation_on_the_fast_path_agrees_with_the_general_code(
            [from, to, new]: [u128; 3],
            port: u16,
            is_source: bool,
            protocol in prop::sample::select(vec![1_u8, 6, 17, 47]),
            mut payload in prop::collection::vec(any::<u8>(), 0..40),
            lacks_checksum: bool,
        ) {
            if let (true, Some(checksum)) = (lacks_checksum, payload.get_mut(6..8)) {
                checksum.fill(0);
            }
            let end = if is_source { End::Source } else { End::Destination };
            let is_plain = protocol == 6 && payload.len() >= 20 || protocol == 17 && payload.len() >= 8;
            let [a, b, c] = [from, to, new].map(|bits| Ipv4Addr::from_bits(bits as u32));
            let mut packet = frame::ipv4_packet(&ipv4::Repr::new(a, b, protocol, 0), &payload);
            // Link-layer padding must not count as a header.
            packet.extend([0; 20]);
            prop_assert_eq!(agrees::<FlowKey>(&packet, end, c, port), is_plain);
            packet[6] |= 0x20;
            prop_assert!(!agrees::<FlowKey>(&packet, end, c, port), "a fragment");
            let [a, b, c] = [from, to, new].map(Ipv6Addr::from_bits);
            let packet = frame::ipv6_packet(&ipv6::Repr::new(a, b, protocol, 0), &payload);
            prop_assert_eq!(agrees::<FlowKeyV6>(&packet, end, c, port), is_plain);
        }
    }
}
