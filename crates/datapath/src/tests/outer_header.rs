//! Tests of outer header fields that are not copied from the inner header: the TTL, and values set
//! by the tunnel rules. The tests cover every combination of outer and inner IP version.

use super::bench::*;
use crate::{AddressesV6, OutsideV6, Prefix, TunnelRules};
use holdfast_ipsec::{AddressRange, Encapsulation, TrafficSelector};
use holdfast_packet::{ethernet, frame, ipv4, ipv6};
use std::net::Ipv6Addr;

const SERVICE_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x100);
const CLIENT_V6: Ipv6Addr = Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x10);

/// The fields that IPv4 and IPv6 headers have in common. `hops` is the TTL or hop limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Header {
    dscp: u8,
    ecn: u8,
    hops: u8,
}

/// Returns a test worker whose tunnel runs over IPv6 or IPv4 and carries packets of both IP
/// versions.
fn bench(over_v6: bool, encapsulation: Encapsulation, rules: TunnelRules) -> Bench {
    let only = |address: Ipv6Addr| TrafficSelector::any_of(AddressRange::only(address.into()));
    let mut parameters = parameters(0, encapsulation);
    parameters.selectors.local.push(only(SERVICE_V6));
    parameters.selectors.remote.push(only(CLIENT_V6));
    let parameters = if over_v6 { over_ipv6(parameters) } else { parameters };
    let mut bench = Bench::with_sas(&parameters);
    let inside = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0x100);
    let prefix = Prefix { address: COMMON_V6.into(), length: 64 };
    bench.tables.v6 = Some(AddressesV6 { inside, service: SERVICE_V6 });
    bench.tables.outside_v6 = Some(OutsideV6 { common: COMMON_V6, prefix, gateway: None });
    bench.tables.tunnel = rules;
    bench.publish();
    bench
}

/// Returns a UDP reply from the service to the test client, with the DSCP, ECN and TTL or hop limit
/// in `header`.
fn reply_with(header: Header, is_v6: bool) -> Vec<u8> {
    let Header { dscp, ecn, hops } = header;
    if is_v6 {
        let plain = frame::udp_packet_v6(SERVICE_V6, 80, CLIENT_V6, 9, b"it is me");
        let header =
            ipv6::Repr { dscp, ecn, hop_limit: hops, ..ipv6::Repr::parse(&plain).unwrap() };
        return frame::ipv6_packet(&header, &plain[ipv6::HEADER_LEN..]);
    }
    let plain = reply(9);
    let header = ipv4::Repr { dscp, ecn, ttl: hops, ..ipv4::Repr::parse(&plain).unwrap() };
    frame::ipv4_packet(&header, &plain[ipv4::HEADER_LEN..])
}

/// Has the test worker encrypt a packet with the DSCP, ECN and TTL or hop limit in `inner`, and
/// returns these fields of the outer IP header.
fn outer_of(bench: &mut Bench, inner: Header, is_v6: bool) -> Header {
    let left = bench.outbound(&[reply_with(inner, is_v6)]);
    assert_eq!(left.len(), 1, "{:?}", bench.drops());
    let packet = ethernet::View::parse(&left[0]).unwrap().payload();
    if let Ok(outer) = ipv6::View::parse(packet) {
        return Header { dscp: outer.dscp(), ecn: outer.ecn(), hops: outer.hop_limit() };
    }
    let outer = ipv4::Repr::parse(packet).unwrap();
    Header { dscp: outer.dscp, ecn: outer.ecn, hops: outer.ttl }
}

/// All combinations of (outer header is IPv6, inner header is IPv6).
const VERSIONS: [(bool, bool); 4] = [(false, false), (false, true), (true, false), (true, true)];

/// The outer TTL is set by the tunnel and does not depend on the inner TTL (RFC 4301, 5.1.2.1).
#[test]
fn outer_ttl_is_independent_of_inner_ttl() {
    for ((over_v6, inner_v6), encapsulation) in
        VERSIONS.into_iter().flat_map(|versions| [(versions, Encapsulation::Esp), (versions, NAT)])
    {
        let mut bench = bench(over_v6, encapsulation, TunnelRules::default());
        for hops in [2, 9, 64, 65, 255] {
            let outer = outer_of(&mut bench, Header { dscp: 10, ecn: 1, hops }, inner_v6);
            let expected = Header { dscp: 10, ecn: 1, hops: 64 };
            assert_eq!(outer, expected, "IPv6 outside {over_v6}, inside {inner_v6}");
        }
    }
}

#[test]
fn fixed_dscp_and_disabled_ecn_apply_over_ipv4_and_ipv6() {
    let copy = TunnelRules::default();
    let rules = [
        (copy, None, true),
        (TunnelRules { dscp: Some(46), ..copy }, Some(46), true),
        (TunnelRules { dscp: Some(0), ..copy }, Some(0), true),
        (TunnelRules { ecn: false, ..copy }, None, false),
        (TunnelRules { dscp: Some(10), ecn: false, ..copy }, Some(10), false),
    ];
    for ((over_v6, inner_v6), (rules, fixed, marks)) in
        VERSIONS.into_iter().flat_map(|versions| rules.map(|rules| (versions, rules)))
    {
        let mut bench = bench(over_v6, Encapsulation::Esp, rules);
        for (dscp, ecn) in [0, 12, 46, 63].into_iter().flat_map(|d| [0, 1, 2, 3].map(|e| (d, e))) {
            let outer = outer_of(&mut bench, Header { dscp, ecn, hops: 33 }, inner_v6);
            let (dscp, ecn) = (fixed.unwrap_or(dscp), if marks { ecn } else { 0 });
            let expected = Header { dscp, ecn, hops: 64 };
            assert_eq!(outer, expected, "IPv6 outside {over_v6}, inside {inner_v6}, {rules:?}");
        }
    }
}
