//! Tests of ICMP errors and traffic selectors. An error belongs to the SA of the packet that it
//! quotes (RFC 4301, 6.2).

use super::access_rules::{allow, answers, forwarded};
use super::bench::*;
use super::ipv6::{self as v6, OWN};
use crate::{DropReason, Metric};
use holdfast_ipsec::{
    AccessRule, AddressRange, ChildSaParameters, Encapsulation, Selectors, TrafficSelector,
};
use holdfast_packet::{Flow, FlowKey, FlowKeyV6, Side, ethernet, frame, icmp, icmpv6, ipv4, ipv6};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The client and service addresses of a test flow, and the address of a router that no traffic
/// selector covers.
#[derive(Clone, Copy)]
struct Ends {
    client: IpAddr,
    service: IpAddr,
    router: IpAddr,
}

const BOTH_VERSIONS: [Ends; 2] = [
    Ends {
        client: IpAddr::V4(CLIENT),
        service: IpAddr::V4(COMMON),
        router: IpAddr::V4(Ipv4Addr::new(172, 16, 0, 1)),
    },
    Ends {
        client: IpAddr::V6(v6::CLIENT),
        service: IpAddr::V6(OWN.service),
        router: IpAddr::V6(Ipv6Addr::new(0xfd99, 0, 0, 0, 0, 0, 0, 1)),
    },
];
const HTTPS: u16 = 443;

impl Ends {
    fn request(self, port: u16) -> Vec<u8> {
        segment((self.client, port), (self.service, HTTPS), 60)
    }

    fn reply(self, port: u16) -> Vec<u8> {
        segment((self.service, HTTPS), (self.client, port), 60)
    }
}

/// Returns a TCP segment of an established flow in a packet of `len` bytes that must not be
/// fragmented.
fn segment((from, source): (IpAddr, u16), (to, destination): (IpAddr, u16), len: usize) -> Vec<u8> {
    let mut tcp = [source.to_be_bytes(), destination.to_be_bytes()].concat();
    tcp.extend([0, 0, 0, 1, 0, 0, 0, 1, 0x50, 0x10, 1, 0, 0, 0, 0, 0]);
    match (from, to) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            tcp.resize(len - ipv4::HEADER_LEN, 5);
            let header = ipv4::Repr::new(from, to, ipv4::PROTOCOL_TCP, 0);
            frame::ipv4_packet(&ipv4::Repr { dont_fragment: true, ..header }, &tcp)
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            tcp.resize(len - ipv6::HEADER_LEN, 5);
            frame::ipv6_packet(&ipv6::Repr::new(from, to, ipv4::PROTOCOL_TCP, 0), &tcp)
        }
        _ => panic!("one version of IP"),
    }
}

/// Returns an ICMP or ICMPv6 error which reports that `packet` was too big.
fn too_big(from: IpAddr, to: IpAddr, packet: &[u8]) -> Vec<u8> {
    match (from, to) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            let error = icmp::Repr::FragmentationNeeded { mtu: 1400, packet: &packet[..28] };
            frame::icmp_packet(from, to, &error)
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            frame::icmpv6_packet(from, to, &icmpv6::Repr::PacketTooBig { mtu: 1400, packet })
        }
        _ => panic!("one version of IP"),
    }
}

/// Returns a test worker whose SA covers all clients, but only the given protocol and ports of the
/// service.
fn bench(protocol: u8, ports: (u16, u16)) -> Bench {
    let service = |ends: Ends| {
        let addresses = AddressRange::only(ends.service);
        TrafficSelector { protocol, ports, addresses }
    };
    let clients = AddressRange::prefix_v6(v6::CLIENT, 64);
    let mut parameters = parameters(0, Encapsulation::Esp);
    parameters.selectors = Selectors {
        local: BOTH_VERSIONS.map(service).to_vec(),
        remote: vec![TrafficSelector::prefix(CLIENT, 24), TrafficSelector::any_of(clients)],
    };
    let mut bench = Bench::with_sas(&parameters);
    bench.tables.v6 = Some(OWN);
    bench.publish();
    bench
}

fn after_a_hop(packet: &[u8]) -> Vec<u8> {
    let mut packet = packet.to_vec();
    match packet[0] >> 4 {
        6 => ipv6::decrement_hop_limit(&mut packet),
        _ => ipv4::decrement_ttl(&mut packet),
    };
    packet
}

#[test]
fn icmp_too_big_from_a_router_behind_the_peer_reaches_the_flows_target() {
    for ends in BOTH_VERSIONS {
        let mut bench = bench(0, TrafficSelector::ANY_PORT);
        for port in 0..20 {
            let sealed = bench.peer.seal(&ends.request(port));
            let target = destination(&bench.inbound(&[sealed])[0]);
            let error = too_big(ends.router, ends.service, &ends.reply(port));
            let sealed = bench.peer.seal(&error);
            let arrived = bench.inbound(&[sealed]);
            assert_eq!(arrived.len(), 1, "{:?}", bench.drops());
            assert_eq!(destination(&arrived[0]), target);
            assert_eq!(arrived[0][ethernet::HEADER_LEN..], after_a_hop(&error));
        }
    }
}

#[test]
fn single_port_sa_carries_related_icmp_errors_in_both_directions() {
    for ends in BOTH_VERSIONS {
        let mut bench = bench(ipv4::PROTOCOL_TCP, (HTTPS, HTTPS));
        let from_peer = too_big(ends.client, ends.service, &ends.reply(1));
        let sealed = bench.peer.seal(&from_peer);
        assert_eq!(bench.inbound(&[sealed]).len(), 1, "{:?}", bench.drops());

        // Each packet of a burst is matched independently of its neighbours.
        let about = |packet: &[u8]| too_big(ends.service, ends.client, packet);
        let other = segment((ends.client, 1), (ends.service, 80), 60);
        let burst = [ends.reply(1), about(&ends.request(1)), about(&other), ends.reply(2)];
        let left = bench.outbound(&burst);
        let opened: Vec<_> = left.iter().map(|frame| bench.peer.open(frame).unwrap()).collect();
        assert_eq!(opened, [0, 1, 3].map(|sent| after_a_hop(&burst[sent])));
        assert_eq!(bench.drops().into_iter().collect::<Vec<_>>(), [(DropReason::NoPolicy, 1)]);
    }
}

#[test]
fn peer_with_single_port_sa_receives_icmp_too_big() {
    for ends in BOTH_VERSIONS {
        let mut bench = bench(ipv4::PROTOCOL_TCP, (HTTPS, HTTPS));
        let long = segment((ends.client, 1), (ends.service, HTTPS), usize::from(MTU) + 1);
        let sealed = bench.peer.seal(&long);
        assert!(bench.inbound(&[sealed]).is_empty());
        let sent = bench.sent(Side::Outside);
        assert_eq!(sent.len(), 1, "{:?}", bench.drops());
        assert!(bench.peer.open(&sent[0]).is_ok());
        assert_eq!(bench.metric(Metric::TooBigReported), 1);
    }
}

#[test]
fn icmp_error_about_unrelated_traffic_is_dropped_in_both_directions() {
    for ends in BOTH_VERSIONS {
        let mut bench = bench(ipv4::PROTOCOL_TCP, (HTTPS, HTTPS));
        let Ends { client, service, router } = ends;
        let from_peer = [
            // Errors that quote another port, quote another host's flow, or are not addressed to
            // the quoted sender.
            too_big(router, service, &segment((service, 80), (client, 1), 60)),
            too_big(router, service, &segment((service, HTTPS), (router, 1), 60)),
            too_big(client, router, &ends.reply(1)),
        ];
        let sealed = from_peer.map(|packet| bench.peer.seal(&packet));
        assert!(bench.inbound(&sealed).is_empty());
        let from_target = [
            too_big(service, client, &segment((client, 1), (service, 80), 60)),
            too_big(service, router, &segment((router, 1), (service, HTTPS), 60)),
            too_big(service, router, &ends.request(1)),
        ];
        assert!(bench.outbound(&from_target).is_empty());
        let drops: Vec<_> = bench.drops().into_iter().collect();
        assert_eq!(drops, [(DropReason::SelectorMismatch, 3), (DropReason::NoPolicy, 3)]);
    }
}

/// Returns the parameters of SA pair number `n` with one range on each side.
fn between(n: u32, local: AddressRange, remote: AddressRange) -> ChildSaParameters {
    let [local, remote] = [local, remote].map(|range| vec![TrafficSelector::any_of(range)]);
    let selectors = Selectors { local, remote };
    ChildSaParameters { selectors, ..parameters(n, Encapsulation::Esp) }
}

fn everything(like: IpAddr) -> AddressRange {
    match like {
        IpAddr::V4(address) => TrafficSelector::prefix(address, 0).addresses,
        IpAddr::V6(address) => AddressRange::prefix_v6(address, 0),
    }
}

fn bench_of(sas: &[ChildSaParameters; 2]) -> Bench {
    let mut bench = Bench::with_sas(&sas[0]);
    bench.tables.v6 = Some(OWN);
    bench.install(&sas[1]);
    bench
}

#[test]
fn icmp_error_about_another_peers_flow_is_dropped_even_if_its_own_header_matches() {
    for ends @ Ends { client, service, router: own } in BOTH_VERSIONS {
        let other = between(1, AddressRange::only(service), AddressRange::only(client));
        // The wide selector contains the other peer's address, which the source check protects.
        for remote in [AddressRange::only(own), everything(own)] {
            for has_rules in [false, true] {
                let sas = [between(0, AddressRange::only(service), remote), other.clone()];
                let mut bench = bench_of(&sas);
                if has_rules {
                    let all = TrafficSelector::any_of(everything(service));
                    allow(&mut bench, &[AccessRule::Network(all)]);
                }
                let replies = [Ends { client: own, ..ends }.reply(1), ends.reply(1)];
                let reaches =
                    replies.map(|it| forwarded(&mut bench, &[too_big(own, service, &it)]));
                assert_eq!(reaches, [1, 0], "{remote}, rules: {has_rules}");
                assert_eq!(bench.drops(), [(DropReason::SelectorMismatch, 1)].into());
            }
        }
    }
}

#[test]
fn icmp_error_may_be_about_another_subnet_only_if_the_same_peer_has_it() {
    for ends @ Ends { client, service, router } in BOTH_VERSIONS {
        let subnet = match router {
            IpAddr::V4(address) => TrafficSelector::prefix(address, 30).addresses,
            IpAddr::V6(address) => AddressRange::prefix_v6(address, 126),
        };
        let local = AddressRange::only(service);
        let sas = [between(0, local, subnet), between(1, local, AddressRange::only(client))];
        let mut bench = bench_of(&sas);
        let reaches = [[None, None], [Some(1), Some(2)], [Some(1), Some(1)]].map(|peers| {
            sas.iter()
                .zip(peers)
                .for_each(|(sa, it)| bench.tables.peers.set(sa.inbound_spi.into(), it));
            bench.publish();
            forwarded(&mut bench, &[too_big(router, service, &ends.reply(1))])
        });
        assert_eq!(reaches, [0, 0, 1]);
    }
}

#[test]
fn icmp_error_about_another_peers_flow_is_dropped_in_transport_mode() {
    let mut bench = Bench::with_sas(&transport(0, Encapsulation::Esp, PEER));
    let reaches = [PEER, CLIENT].map(|client| {
        let reply = Ends { client: client.into(), ..BOTH_VERSIONS[0] }.reply(1);
        forwarded(&mut bench, &[too_big(PEER.into(), COMMON.into(), &reply)])
    });
    assert_eq!(reaches, [1, 0]);
}

#[test]
fn fragmented_icmp_error_is_dropped_because_its_quote_is_not_checked() {
    let mut bench = Bench::new();
    let packet = segment((COMMON.into(), HTTPS), ([10, 78, 0, 1].into(), 1), 200);
    let error = icmp::Repr::FragmentationNeeded { mtu: 600, packet: &packet };
    for order in permutations(&cut(&frame::icmp_packet(CLIENT, COMMON, &error), 100)) {
        assert_eq!(forwarded(&mut bench, &order), 0);
    }
}

fn source_of(packet: &[u8]) -> IpAddr {
    let flow = FlowKey::parse(packet).map(Flow::V4).or(FlowKeyV6::parse(packet).map(Flow::V6));
    flow.unwrap().addresses().0
}

#[test]
fn icmp_errors_into_a_tunnel_have_a_source_within_its_selectors() {
    // The test peer verifies the ICMP checksum when it reads the quote.
    for ends @ Ends { client, service, router: host } in BOTH_VERSIONS {
        let partner = between(0, AddressRange::only(host), AddressRange::only(client));
        let wide = between(1, AddressRange::only(service), everything(client));
        let mut bench = bench_of(&[partner, wide]);
        bench.tables.inside_routes.gateway = Some(Ipv4Addr::new(192, 0, 2, 1));
        let request = Ends { service: host, ..ends }.request(1);
        let sources = |bench: &mut Bench, packet: &[u8]| {
            assert_eq!(forwarded(bench, &[packet.to_vec()]), 0);
            answers(bench).iter().map(|error| source_of(error)).collect::<Vec<_>>()
        };
        bench.publish();
        let expiring = (1..64).fold(request.clone(), |packet, _| after_a_hop(&packet));
        assert_eq!(sources(&mut bench, &expiring), [host], "time exceeded");
        bench.tables.inside_routes.gateway = None;
        bench.publish();
        assert_eq!(sources(&mut bench, &request), [host], "not routed");
        allow(&mut bench, &[]);
        assert_eq!(sources(&mut bench, &request), [host], "denied");

        let router = if host.is_ipv4() { [192, 0, 2, 1].into() } else { IpAddr::from([0x20; 16]) };
        let left = bench.outbound(&[too_big(router, client, &request)]);
        assert_eq!(bench.peer.open(&left[0]), Ok(after_a_hop(&too_big(host, client, &request))));
    }
}
