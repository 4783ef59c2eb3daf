//! Stateless address translation for IP packets, and for the packets that ICMP errors quote (RFC
//! 3022 section 4, RFC 5508 section 4.2).

use crate::field::put;
pub use crate::translation::End;
use crate::translation::{PayloadInfo, correct};
use crate::{checksum, ipv4, ipv6};
use std::net::IpAddr;

const PROTOCOL_DCCP: u8 = 33;
const PROTOCOL_UDP_LITE: u8 = 136;
const IPV4_CHECKSUM_AT: usize = 10;
const ICMP_CHECKSUM_AT: usize = 2;

/// Rewrites the source or destination address of the IP packet in `packet` and updates the
/// checksums that cover it (RFC 1624). Returns whether an address was rewritten.
///
/// `map` receives the address at `end`, and returns the new address or `None` to keep it. A result
/// of the other IP version is ignored.
///
/// In an ICMP error, the address at the opposite end of the quoted packet is rewritten too. This
/// happens even if `map` keeps the outer address, because a router may have sent the error.
pub fn change_address(packet: &mut [u8], end: End, map: impl Fn(IpAddr) -> Option<IpAddr>) -> bool {
    let Some(info) = PayloadInfo::in_packet(packet) else { return false };
    let is_changed = rewrite(packet, &info, end, &map).is_some();
    rewrite_quote(packet, &info, end.opposite(), &map).is_some() || is_changed
}

fn rewrite_quote(
    packet: &mut [u8],
    info: &PayloadInfo,
    end: End,
    map: &impl Fn(IpAddr) -> Option<IpAddr>,
) -> Option<()> {
    let (head, quote) = info.split_error(info.payload(packet)?)?;
    let about = PayloadInfo::in_quote(quote)?;
    // The ICMP checksum is updated and not computed again, so that a damaged message stays invalid.
    let before = sum(quote);
    rewrite(quote, &about, end, map)?;
    correct(head, ICMP_CHECKSUM_AT, before, sum(quote), false);
    Some(())
}

/// Rewrites the source or destination address of an IP packet, which may be quoted in an ICMP
/// error, and updates that packet's own checksums.
fn rewrite(
    packet: &mut [u8],
    info: &PayloadInfo,
    end: End,
    map: &impl Fn(IpAddr) -> Option<IpAddr>,
) -> Option<()> {
    let address = info.address(end);
    let is_source = end == End::Source;
    let (old, new) = match (address, map(address)?) {
        (IpAddr::V4(old), IpAddr::V4(new)) => {
            put(packet, if is_source { 12 } else { 16 }, &new.octets());
            let (old, new) = (sum(&old.octets()), sum(&new.octets()));
            correct(packet, IPV4_CHECKSUM_AT, old, new, false);
            (old, new)
        }
        (IpAddr::V6(old), IpAddr::V6(new)) => {
            put(packet, if is_source { 8 } else { 24 }, &new.octets());
            (sum(&old.octets()), sum(&new.octets()))
        }
        _ => return None,
    };
    // `correct` ignores a checksum beyond the payload: it is in a later fragment or was not quoted.
    if let Some((at, is_udp)) = pseudo_header_checksum(info.protocol, address.is_ipv6())
        && let Some(at) = at.checked_sub(info.fragment_offset)
        && let Some(payload) = info.payload(packet)
    {
        correct(payload, at, old, new, is_udp);
    }
    Some(())
}

/// Returns the offset of the protocol's checksum if it covers the addresses, and whether the
/// checksum is never zero when it is present, as in UDP.
const fn pseudo_header_checksum(protocol: u8, is_v6: bool) -> Option<(usize, bool)> {
    match protocol {
        ipv4::PROTOCOL_TCP => Some((16, false)),
        ipv4::PROTOCOL_UDP | PROTOCOL_UDP_LITE => Some((6, true)),
        PROTOCOL_DCCP => Some((6, false)),
        ipv6::PROTOCOL_ICMPV6 if is_v6 => Some((ICMP_CHECKSUM_AT, false)),
        _ => None,
    }
}

/// Returns the ones' complement sum of `bytes`, so that an incremental checksum update can treat
/// them as one 16-bit word.
fn sum(bytes: &[u8]) -> u16 {
    !checksum::checksum(bytes)
}

#[cfg(test)]
mod tests;
