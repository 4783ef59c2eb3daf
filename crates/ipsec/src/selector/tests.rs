//! Example and property tests for traffic selectors.

use holdfast_packet::FlowKeyV6;
use proptest::prelude::*;

use super::*;

const WEB: u16 = 80;

fn ts(protocol: u8, ports: (u16, u16), first: [u8; 4], last: [u8; 4]) -> TrafficSelector {
    let addresses = AddressRange::V4(first.into(), last.into());
    TrafficSelector { protocol, ports, addresses }
}

#[test]
fn prefix_converts_to_its_address_range() {
    let prefix = TrafficSelector::prefix([10, 1, 2, 3].into(), 22);
    let all_of_it = AddressRange::V4([10, 1, 0, 0].into(), [10, 1, 3, 255].into());
    assert_eq!(prefix.addresses, all_of_it);
    let all = TrafficSelector::prefix([10, 1, 2, 3].into(), 0);
    assert_eq!(all.addresses, AddressRange::V4(Ipv4Addr::UNSPECIFIED, Ipv4Addr::BROADCAST));
    let host = TrafficSelector::prefix([10, 1, 2, 3].into(), 32);
    assert_eq!(host, TrafficSelector::host([10, 1, 2, 3].into()));
    assert_eq!(TrafficSelector::prefix([10, 1, 2, 3].into(), 99), host);
}

#[test]
fn prefix_length_is_returned_only_for_cidr_ranges() {
    let v6 = |n: u128| Ipv6Addr::from_bits(0xfd77 << 112 | n);
    for length in 0..=32 {
        let prefix = TrafficSelector::prefix([10, 1, 2, 3].into(), length);
        assert_eq!(prefix.addresses.prefix_length(), Some(length));
    }
    for length in 0..=128 {
        assert_eq!(AddressRange::prefix_v6(v6(3), length).prefix_length(), Some(length));
    }
    for (first, last) in [(1, 2), (2, 1), (1, 0), (0, 2), (2, 5)] {
        let v4 = TrafficSelector::range(Ipv4Addr::from_bits(first), Ipv4Addr::from_bits(last));
        assert_eq!(v4.addresses.prefix_length(), None);
        assert_eq!(AddressRange::V6(v6(first.into()), v6(last.into())).prefix_length(), None);
    }
}

#[test]
fn selector_ports_apply_only_to_protocols_that_have_ports() {
    let web = ts(TCP, (WEB, WEB), [10, 0, 0, 1], [10, 0, 0, 1]);
    let address = Ipv4Addr::new(10, 0, 0, 1);
    assert!(web.contains(TCP, address, WEB));
    assert!(!web.contains(TCP, address, WEB + 1));
    assert!(!web.contains(UDP, address, WEB));
    let ports_without_protocol = ts(0, (0, 100), [10, 0, 0, 1], [10, 0, 0, 1]);
    assert!(!ports_without_protocol.contains(1, address, 0), "ICMP has no port");
    assert!(TrafficSelector::host(address).contains(1, address, 0));
}

/// Checks that narrowing omits selectors for an ICMP type, an SCTP port or OPAQUE ports. An SA with
/// only such selectors would be established but could not carry any traffic.
#[test]
fn traffic_selector_narrowing_omits_selectors_that_match_no_packet() {
    const ICMP: u8 = 1;
    const SCTP: u8 = 132;
    let network = |protocol, ports| ts(protocol, ports, [10, 0, 0, 0], [10, 0, 0, 255]);
    let everything = [network(0, TrafficSelector::ANY_PORT)];
    for (protocol, ports) in
        [(ICMP, (0x0800, 0x08ff)), (SCTP, (36_412, 36_412)), (UDP, TrafficSelector::OPAQUE_PORT)]
    {
        let proposed = network(protocol, ports);
        assert_eq!(narrow(&[proposed], &everything), []);
        assert_eq!(narrow(&everything, &[proposed]), []);
        let whole = network(protocol, TrafficSelector::ANY_PORT);
        assert_eq!(narrow(&[proposed, whole], &everything), [whole]);
    }
}

#[test]
fn opaque_ports_match_no_packet_but_intersect_with_any_port() {
    let address = Ipv4Addr::new(10, 0, 0, 1);
    let opaque = TrafficSelector {
        protocol: TCP,
        ports: TrafficSelector::OPAQUE_PORT,
        ..TrafficSelector::host(address)
    };
    assert!(!opaque.contains(TCP, address, 0));
    assert_eq!(opaque.intersect(&TrafficSelector::host(address)), Some(opaque));
    assert_eq!(opaque.intersect(&opaque), Some(opaque));
    assert_eq!(opaque.intersect(&ts(TCP, (1, 9), [10, 0, 0, 1], [10, 0, 0, 1])), None);
}

#[test]
fn full_tunnel_traffic_selector_is_narrowed_to_the_configured_selectors() {
    let everything = [TrafficSelector::prefix(Ipv4Addr::UNSPECIFIED, 0)];
    let configured = [
        TrafficSelector::host([198, 51, 100, 100].into()),
        TrafficSelector::prefix([10, 0, 0, 0].into(), 8),
    ];
    assert_eq!(narrow(&everything, &configured), configured);
    assert_eq!(narrow(&configured, &everything), configured);
}

#[test]
fn narrowing_keeps_the_trigger_packet_selector_unless_a_wider_one_covers_it() {
    let packet = ts(TCP, (WEB, WEB), [10, 0, 0, 7], [10, 0, 0, 7]);
    let network = TrafficSelector::prefix([10, 0, 0, 0].into(), 24);
    let configured = [TrafficSelector::prefix([10, 0, 0, 0].into(), 8)];
    assert_eq!(narrow(&[packet, network], &configured), [network]);
    let elsewhere = TrafficSelector::prefix([192, 0, 2, 0].into(), 24);
    assert_eq!(narrow(&[packet, elsewhere], &configured), [packet]);
    assert_eq!(narrow(&[elsewhere], &configured), []);
    assert_eq!(narrow(&[], &configured), []);
}

#[test]
fn traffic_selector_narrowing_limits_the_number_of_selectors() {
    let proposed: Vec<TrafficSelector> = (0..=u16::MAX)
        .step_by(2)
        .map(|port| ts(TCP, (port, port), [10, 0, 0, 1], [10, 0, 0, 1]))
        .collect();
    let configured = [TrafficSelector::prefix([10, 0, 0, 0].into(), 8)];
    assert_eq!(narrow(&proposed, &configured).len(), NARROWED_MAX);
}

#[test]
fn inbound_selector_matching_equals_outbound_matching_of_the_reversed_flow() {
    let selectors = Selectors {
        local: vec![ts(TCP, (WEB, WEB), [198, 51, 100, 100], [198, 51, 100, 100])],
        remote: vec![TrafficSelector::prefix([10, 77, 0, 0].into(), 24)],
    };
    let reply = FlowKey {
        src: [198, 51, 100, 100].into(),
        dst: [10, 77, 0, 10].into(),
        protocol: TCP,
        src_port: WEB,
        dst_port: 50_000,
    };
    assert!(selectors.matches_outbound(&reply) && selectors.matches_inbound(&reply.reversed()));
    assert!(!selectors.matches_outbound(&reply.reversed()));
    assert!(!selectors.matches_inbound(&reply));
    assert!(!Selectors::default().matches_outbound(&reply), "no selectors take nothing");
}

#[test]
fn ipv4_and_ipv6_selectors_never_intersect() {
    let v6 = |length| {
        let address = Ipv6Addr::new(0xfd77, 0, 0, 1, 0, 0, 0, 0x10);
        TrafficSelector::any_of(AddressRange::prefix_v6(address, length))
    };
    let network = v6(64);
    let last = Ipv6Addr::new(0xfd77, 0, 0, 1, 0xffff, 0xffff, 0xffff, 0xffff);
    let first = Ipv6Addr::new(0xfd77, 0, 0, 1, 0, 0, 0, 0);
    assert_eq!(network.addresses, AddressRange::V6(first, last));
    assert!(network.contains(UDP, last, 9) && !network.contains(UDP, Ipv6Addr::LOCALHOST, 9));
    assert!(network.covers(&v6(128)) && v6(0).covers(&network) && !v6(128).covers(&network));
    assert_eq!(v6(200), v6(128));
    let v4 = TrafficSelector::prefix(Ipv4Addr::UNSPECIFIED, 0);
    assert_eq!((v4.intersect(&v6(0)), v6(0).intersect(&v4)), (None, None));
    assert!(!v4.contains(UDP, last, 9) && !v6(0).contains(UDP, Ipv4Addr::LOCALHOST, 9));
    assert_eq!(narrow(&[v4, v6(0)], &[network]), [network]);
}

#[test]
fn dual_stack_selectors_still_use_the_ipv4_fast_path() {
    let v6 = TrafficSelector::any_of(AddressRange::prefix_v6(Ipv6Addr::UNSPECIFIED, 0));
    let host = |n| TrafficSelector::host([10, 0, 0, n].into());
    let both = Selectors { local: vec![v6, host(1)], remote: vec![host(2), v6] };
    let v4_only = Selectors { local: vec![host(1)], remote: vec![host(2)] };
    assert!(PairOfSelectors::of(&both).is_some());
    assert_eq!(PairOfSelectors::of(&both), PairOfSelectors::of(&v4_only));
    assert!(both.has_v6() && !v4_only.has_v6());
    assert!(both.share_ip_version() && v4_only.share_ip_version());
    assert!(!Selectors { local: vec![v6], remote: vec![host(2)] }.share_ip_version());
    let (src, dst) = (Ipv6Addr::LOCALHOST, Ipv6Addr::UNSPECIFIED);
    let flow = FlowKeyV6 { src, dst, protocol: UDP, src_port: 1, dst_port: 2 };
    assert!(both.matches_outbound(&flow) && both.matches_inbound(&flow));
    assert!(!v4_only.matches_outbound(&flow));
}

/// Generates selectors from a small set of values, so that selectors and packets often overlap.
fn few_selectors() -> impl Strategy<Value = TrafficSelector> {
    let ports = prop_oneof![Just(TrafficSelector::ANY_PORT), (0..6_u16, 0..6_u16)];
    (prop::sample::select(vec![0, 1, TCP, UDP]), ports, 0..8_u8, 0..8_u8).prop_map(
        |(protocol, ports, first, last)| ts(protocol, ports, [10, 0, 0, first], [10, 0, 0, last]),
    )
}

fn few_packets() -> impl Strategy<Value = (u8, Ipv4Addr, u16)> {
    (prop::sample::select(vec![1, TCP, UDP]), 0..8_u8, 0..6_u16)
        .prop_map(|(protocol, host, port)| (protocol, [10, 0, 0, host].into(), port))
}

fn matches(selectors: &[TrafficSelector], (protocol, address, port): (u8, Ipv4Addr, u16)) -> bool {
    selectors.iter().any(|selector| selector.contains(protocol, address, port))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn ipv6_fast_path_selectors_agree_with_the_general_selectors(
        lengths in [0_u8..=128, 0_u8..=128], ends: [u128; 2], distances in [0_u32..=128, 0_u32..=128],
        protocol in prop::sample::select(vec![0, 0, 0, UDP]), more: bool,
    ) {
        let prefix = |n: usize| {
            let addresses = AddressRange::prefix_v6(Ipv6Addr::from_bits(ends[n]), lengths[n]);
            TrafficSelector { protocol, ..TrafficSelector::any_of(addresses) }
        };
        let others = more.then_some(prefix(1));
        let selectors = Selectors { local: vec![prefix(0)], remote: others.into_iter().chain([prefix(1)]).collect() };
        // Addresses that differ from the prefix's address in at most one bit.
        let near = |n: usize| Ipv6Addr::from_bits(ends[n] ^ 1_u128.checked_shl(distances[n]).unwrap_or(0));
        let flow = FlowKeyV6 { src: near(0), dst: near(1), protocol: UDP, src_port: 1, dst_port: 2 };
        let pair = PairOfPrefixes::of(&selectors);
        prop_assert_eq!(pair.is_some(), !more && protocol == 0);
        if let Some(pair) = pair {
            prop_assert_eq!(pair.matches_outbound(&flow), selectors.matches_outbound(&flow));
            prop_assert_eq!(pair.matches_inbound(&flow.reversed()), selectors.matches_outbound(&flow));
        }
    }

    #[test]
    fn traffic_selector_intersection_matches_packets_that_both_selectors_match(
        a in few_selectors(), b in few_selectors(), packet in few_packets(),
    ) {
        let common: Vec<TrafficSelector> = a.intersect(&b).into_iter().collect();
        prop_assert_eq!(matches(&common, packet), matches(&[a], packet) && matches(&[b], packet));
        let reversed: Vec<TrafficSelector> = b.intersect(&a).into_iter().collect();
        prop_assert_eq!(matches(&common, packet), matches(&reversed, packet));
    }

    #[test]
    fn narrowed_selectors_match_packets_in_both_proposal_and_configuration(
        proposed in prop::collection::vec(few_selectors(), 0..5),
        configured in prop::collection::vec(few_selectors(), 0..5),
        packet in few_packets(),
    ) {
        let narrowed = narrow(&proposed, &configured);
        let both_take = matches(&proposed, packet) && matches(&configured, packet);
        prop_assert_eq!(matches(&narrowed, packet), both_take);
        for (i, a) in narrowed.iter().enumerate() {
            for (j, b) in narrowed.iter().enumerate() {
                prop_assert!(i == j || !a.covers(b), "{:?} covers {:?}", a, b);
            }
        }
    }
    #[test]
    fn ipv6_selectors_match_like_ipv4_selectors(
        selector in few_selectors(), (protocol, address, port) in few_packets(), is_v6: bool,
    ) {
        let mapped = match selector.addresses {
            AddressRange::V4(first, last) if is_v6 => {
                AddressRange::V6(first.to_ipv6_mapped(), last.to_ipv6_mapped())
            }
            same => same,
        };
        let expected = is_v6 && selector.contains(protocol, address, port);
        let selector = TrafficSelector { addresses: mapped, ..selector };
        prop_assert_eq!(selector.contains(protocol, address.to_ipv6_mapped(), port), expected);
    }
}
