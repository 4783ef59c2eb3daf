//! Traffic Selector payloads (RFC 7296 section 3.13).

use std::net::{Ipv4Addr, Ipv6Addr};

use holdfast_ipsec::{AddressRange, TrafficSelector};

use super::{Cursor, Malformed, Writer};

const TS_IPV4_ADDR_RANGE: u8 = 7;
const TS_IPV6_ADDR_RANGE: u8 = 8;
/// The length of an IPv4 traffic selector including its header, in bytes.
const IPV4_LEN: u16 = 16;
/// The length of an IPv6 traffic selector including its header, in bytes.
const IPV6_LEN: u16 = 40;

/// Parses the body of a Traffic Selector payload. Skips unknown selector types, so that they do not
/// appear in the narrowed set (RFC 7296 section 2.9). Also skips reversed ranges, which match
/// nothing.
///
/// # Errors
/// If lengths and counts are inconsistent.
pub(crate) fn parse_selectors(body: &[u8]) -> Result<Vec<TrafficSelector>, Malformed> {
    let mut cursor = Cursor::new(body);
    let count = cursor.u8()?;
    cursor.take(3)?;
    let mut selectors = Vec::new();
    for _ in 0..count {
        let kind = cursor.u8()?;
        let protocol = cursor.u8()?;
        let inner = usize::from(cursor.u16()?).checked_sub(4).ok_or(Malformed::Length)?;
        let mut inner = Cursor::new(cursor.take(inner)?);
        if !matches!(kind, TS_IPV4_ADDR_RANGE | TS_IPV6_ADDR_RANGE) {
            continue;
        }
        let ports = (inner.u16()?, inner.u16()?);
        let addresses = if kind == TS_IPV6_ADDR_RANGE {
            let mut address = || inner.array::<16>().map(Ipv6Addr::from);
            AddressRange::V6(address()?, address()?)
        } else {
            let mut address = || inner.array::<4>().map(Ipv4Addr::from);
            AddressRange::V4(address()?, address()?)
        };
        inner.finish()?;
        let opaque = ports == TrafficSelector::OPAQUE_PORT;
        if (ports.0 <= ports.1 || opaque) && !addresses.is_empty() {
            selectors.push(TrafficSelector { protocol, ports, addresses });
        }
    }
    cursor.finish()?;
    Ok(selectors)
}

/// Returns the body of a Traffic Selector payload with these selectors.
pub(crate) fn emit_selectors(selectors: &[TrafficSelector]) -> Vec<u8> {
    let mut writer = Writer::new();
    writer.u8(u8::try_from(selectors.len()).unwrap_or(u8::MAX)).bytes(&[0; 3]);
    for selector in selectors {
        let (kind, len) = match selector.addresses {
            AddressRange::V4(..) => (TS_IPV4_ADDR_RANGE, IPV4_LEN),
            AddressRange::V6(..) => (TS_IPV6_ADDR_RANGE, IPV6_LEN),
        };
        writer.u8(kind).u8(selector.protocol).u16(len);
        writer.u16(selector.ports.0).u16(selector.ports.1);
        match selector.addresses {
            AddressRange::V4(first, last) => writer.bytes(&first.octets()).bytes(&last.octets()),
            AddressRange::V6(first, last) => writer.bytes(&first.octets()).bytes(&last.octets()),
        };
    }
    writer.into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selector() -> TrafficSelector {
        TrafficSelector {
            protocol: 17,
            ports: (0, 65535),
            addresses: AddressRange::V4([10, 0, 0, 0].into(), [10, 0, 0, 255].into()),
        }
    }

    fn selector_v6() -> TrafficSelector {
        let network = Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0);
        TrafficSelector { addresses: AddressRange::prefix_v6(network, 64), ..selector() }
    }

    #[test]
    fn traffic_selectors_round_trip_and_truncation_is_rejected() {
        let bytes = emit_selectors(&[selector(), selector_v6()]);
        assert_eq!(parse_selectors(&bytes), Ok(vec![selector(), selector_v6()]));
        for len in 0..bytes.len() {
            assert!(parse_selectors(&bytes[..len]).is_err(), "{len}");
        }
    }

    /// Checks the wire format of an IPv6 traffic selector against RFC 7296 section 3.13.1.
    #[test]
    fn ipv6_selector_has_type_8_and_is_40_bytes_long() {
        let bytes = emit_selectors(&[selector_v6()]);
        assert_eq!(bytes[..12], [1, 0, 0, 0, 8, 17, 0, 40, 0, 0, 255, 255]);
        assert_eq!((bytes.len(), &bytes[12..16]), (44, &[0xfd, 0x77, 0, 0][..]));
        assert_eq!(bytes[36..], [255; 8]);
    }

    #[test]
    fn traffic_selectors_of_unknown_types_are_skipped() {
        let mut bytes = emit_selectors(&[selector()]);
        bytes[0] = 2;
        bytes.extend_from_slice(&[9, 0, 0, 40]);
        bytes.extend_from_slice(&[0; 36]);
        assert_eq!(parse_selectors(&bytes), Ok(vec![selector()]));
    }

    #[test]
    fn traffic_selectors_with_reversed_port_ranges_are_skipped_except_opaque() {
        let mut opaque = selector();
        opaque.ports = TrafficSelector::OPAQUE_PORT;
        let mut reversed = selector();
        reversed.ports = (9, 8);
        assert_eq!(parse_selectors(&emit_selectors(&[opaque, reversed])), Ok(vec![opaque]));
    }
}
