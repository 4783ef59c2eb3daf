//! Tests of floods of frames that are punted to the controller. Each flood is limited to its own
//! class and to its sender's share.

use super::bench::*;
use crate::{DropReason, Metric, PuntClass, WorkerCommand, WorkerEvent};
use holdfast_ipsec::{Encapsulation, OutboundSa, SequenceRange};
use holdfast_packet::{BURST, MacAddr, Side, arp, frame, icmp, ipv4};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

const NOISY: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 66);
const NOISY_MAC: MacAddr = MacAddr([2, 0, 0, 0, 6, 6]);
const GATEWAY: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
const OWN: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 101);
const IKE_SA_INIT: u8 = 34;
const IKE_AUTH: u8 = 35;
const INFORMATIONAL: u8 = 37;
const ESTABLISHED: u64 = 0x1122_3344_5566_7788;
const INITIATOR: u8 = 0x08;

/// The number of polls in one test flood. Each takes half a millisecond, so the flood has 126000
/// frames per second.
const POLLS: u32 = 200;
/// The poll from which a legitimate frame is mixed into the test flood, once in twenty polls. The
/// earlier polls exhaust the rate limit.
const LEGITIMATE_FROM: u32 = 100;

fn ike_header((initiator_spi, responder_spi): (u64, u64), exchange: u8, flags: u8) -> Vec<u8> {
    let rest = [0, 0x20, exchange, flags, 0, 0, 0, 0, 0, 0, 0, 28];
    [&initiator_spi.to_be_bytes()[..], &responder_spi.to_be_bytes(), &rest].concat()
}

fn ike(source: Ipv4Addr, port: u16, responder_spi: u64, exchange: u8) -> Vec<u8> {
    let message = ike_header((7, responder_spi), exchange, INITIATOR);
    from_peer(&frame::ike_packet(source, port, COMMON, 4500, &message))
}

/// Returns one of many forged addresses for a test flood, spread over the whole IPv4 address space.
fn forged(n: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(n.wrapping_mul(0x9e37_79b9) | 1)
}

fn forged_mac(n: u32) -> MacAddr {
    let [a, b, c, d] = n.to_be_bytes();
    MacAddr([2, 1, a, b, c, d])
}

fn arp_reply(mac: MacAddr, address: Ipv4Addr, to: MacAddr) -> Vec<u8> {
    arp::Repr::request(to, INSIDE, address).reply(mac).frame(to).to_vec()
}

fn arp_request(mac: MacAddr, address: Ipv4Addr, wanted: Ipv4Addr) -> Vec<u8> {
    arp::Repr::request(mac, address, wanted).frame(MacAddr::BROADCAST).to_vec()
}

fn bench() -> Bench {
    let mut bench = Bench::new();
    bench.tables.ike_spis.set(ESTABLISHED, true);
    bench.tables.gateway = Some(GATEWAY);
    bench.tables.members = vec![OTHER];
    bench.tables.member.v4[0] = Some(OWN);
    bench.tables.member.to_kernel[0] = true;
    bench.publish();
    bench
}

/// Floods one port with frames for the control thread. Checks that every legitimate frame reaches a
/// control thread that keeps up, that the flood is rate-limited, and that each dropped frame is
/// counted under `reason`.
#[track_caller]
fn assert_survives(
    mut bench: Bench,
    side: Side,
    flood: impl Fn(u32) -> Vec<u8>,
    honest: &[u8],
    reason: DropReason,
) {
    let (mut flooded, mut sent, mut arrived) = (0, 0, 0);
    for poll in 0..POLLS {
        for _ in 1..BURST {
            bench.receive(side, &flood(flooded));
            flooded += 1;
        }
        if poll >= LEGITIMATE_FROM && poll % 20 == 0 {
            bench.receive(side, honest);
            sent += 1;
        }
        bench.now = bench.now.plus_us(490);
        bench.poll();
        bench.sent(side);
        let is_honest =
            |event: &&_| matches!(event, WorkerEvent::Punt { frame, .. } if **frame == *honest);
        arrived += bench.events().iter().filter(is_honest).count();
    }
    assert_eq!(arrived, sent, "honest frames");
    let limited = u64::from(flooded) + sent as u64 - bench.metric(Metric::Punted);
    assert_eq!(Vec::from_iter(bench.drops()), [(reason, limited)]);
    assert!(limited > u64::from(flooded) / 3, "only {limited} of {flooded} were limited");
}

#[test]
fn ike_flood_from_one_host_does_not_block_a_new_client() {
    let newcomer = ike(PEER, 500, 0, IKE_SA_INIT);
    let floods: [fn(u32) -> Vec<u8>; 3] = [
        |_| ike(NOISY, 500, 0, IKE_SA_INIT),
        |n| ike(NOISY, n as u16, 0, IKE_SA_INIT),
        |n| ike(Ipv4Addr::new(203, 0, (n >> 8) as u8, n as u8), n as u16, 0, IKE_SA_INIT),
    ];
    for flood in floods {
        assert_survives(bench(), Side::Outside, flood, &newcomer, DropReason::NewIkeLimit);
    }
    let behind_same_nat = ike(NOISY, 501, 0, IKE_SA_INIT);
    assert_survives(bench(), Side::Outside, floods[0], &behind_same_nat, DropReason::NewIkeLimit);
}

#[test]
fn ike_flood_from_a_whole_ipv6_network_does_not_block_a_new_client() {
    let mut bench = bench();
    let prefix = crate::Prefix { address: COMMON_V6.into(), length: 64 };
    bench.tables.outside_v6 = Some(crate::OutsideV6 { common: COMMON_V6, prefix, gateway: None });
    bench.publish();
    let init = |source: Ipv6Addr| {
        let [from, to] = [source, COMMON_V6].map(|address| SocketAddr::new(address.into(), 500));
        from_peer(&frame::datagram(from, to, &ike_header((7, 0), IKE_SA_INIT, INITIATOR)).unwrap())
    };
    let flood = |n: u32| init(Ipv6Addr::new(0x2001, 0xdb8, 6, n as u16, 0, 0, 0, n as u16));
    assert_survives(bench, Side::Outside, flood, &init(PEER_V6), DropReason::NewIkeLimit);
}

#[test]
fn ike_floods_with_forged_addresses_and_spis_do_not_block_other_ike_messages_or_arp() {
    let made_up = |n| ike(forged(n), 500, u64::from(n) + 1, INFORMATIONAL);
    let init = |n| ike(forged(n), 500, 0, IKE_SA_INIT);
    let limit = DropReason::NewIkeLimit;
    let rekey = ike(PEER, 500, ESTABLISHED, INFORMATIONAL);
    assert_survives(bench(), Side::Outside, made_up, &rekey, limit);
    // If this side initiated the IKE SA, the local SPI is the first in the header.
    let message = ike_header((ESTABLISHED, 7), INFORMATIONAL, 0);
    let from_responder = from_peer(&frame::ike_packet(PEER, 500, COMMON, 500, &message));
    assert_survives(bench(), Side::Outside, made_up, &from_responder, limit);
    assert_survives(bench(), Side::Outside, init, &ike(PEER, 500, 9, IKE_AUTH), limit);
    let reply = arp_reply(PEER_MAC, PEER, OUTSIDE_MAC);
    assert_survives(bench(), Side::Outside, init, &reply, limit);
}

#[test]
fn ike_flood_with_the_spi_of_one_established_peer_does_not_affect_another_peer() {
    let mut bench = bench();
    bench.tables.ike_spis.set(99, true);
    bench.publish();
    let flood = |n| ike(forged(n), 500, 99, INFORMATIONAL);
    let rekey = ike(PEER, 500, ESTABLISHED, INFORMATIONAL);
    assert_survives(bench, Side::Outside, flood, &rekey, DropReason::EstablishedIkeLimit);
}

#[test]
fn ike_from_a_thousand_clients_behind_one_nat_address_is_not_rate_limited() {
    let mut bench = bench();
    for port in 0..1_000 {
        bench.receive(Side::Outside, &ike(PEER, 2_000 + port, 0, IKE_SA_INIT));
    }
    while bench.poll().packets > 0 {}
    assert_eq!((bench.events().len(), bench.drops().len()), (1_000, 0));
}

#[test]
fn ike_flood_from_one_host_is_limited_to_a_thousand_messages_per_second() {
    let (mut bench, init) = (bench(), ike(NOISY, 500, 0, IKE_SA_INIT));
    let mut punted_in_half_a_second = || {
        let poll = |_| {
            (0..10).for_each(|_| bench.receive(Side::Outside, &init));
            bench.now = bench.now.plus_us(490);
            bench.poll();
            bench.events().len()
        };
        (0..1_000).map(poll).sum::<usize>()
    };
    assert!(punted_in_half_a_second() > 1_024);
    let sustained = punted_in_half_a_second();
    assert!((490..=510).contains(&sustained), "{sustained}");
}

#[test]
fn arp_floods_do_not_block_arp_from_cluster_members_routers_and_targets() {
    let requests = |wanted| move |n| arp_request(forged_mac(n), forged(n), wanted);
    let replies = |to| move |n| arp_reply(forged_mac(n), forged(n), to);
    let (of_requests, of_replies) =
        (DropReason::NeighbourRequestLimit, DropReason::NeighbourReplyLimit);
    let of_member = arp_request(OTHER.outside, Ipv4Addr::new(198, 51, 100, 102), OWN);
    assert_survives(bench(), Side::Outside, requests(OWN), &of_member, of_requests);
    let of_gateway = arp_reply(PEER_MAC, GATEWAY, OUTSIDE_MAC);
    assert_survives(bench(), Side::Outside, replies(OUTSIDE_MAC), &of_gateway, of_replies);
    let of_target = arp_reply(target_mac(1), target_address(1), INSIDE_MAC);
    assert_survives(bench(), Side::Inside, replies(INSIDE_MAC), &of_target, of_replies);
    assert_survives(bench(), Side::Inside, requests(INSIDE), &of_target, of_requests);
}

#[test]
fn arp_flood_from_one_host_does_not_block_arp_from_other_hosts() {
    let flood = |n| arp_reply(NOISY_MAC, forged(n), OUTSIDE_MAC);
    let reply = arp_reply(PEER_MAC, PEER, OUTSIDE_MAC);
    assert_survives(bench(), Side::Outside, flood, &reply, DropReason::NeighbourReplyLimit);
}

#[test]
fn a_flood_to_the_kernel_port_does_not_affect_bfd() {
    let flood = |n| from_peer(&frame::udp_packet(forged(n), 9, OWN, 3784, &[0; 24]));
    let bfd = from_peer(&frame::udp_packet(GATEWAY, 49_152, OWN, 3784, &[0; 24]));
    assert_survives(bench(), Side::Outside, flood, &bfd, DropReason::KernelPortLimit);
}

#[test]
fn icmp_error_flood_does_not_block_errors_from_another_router() {
    let quoted = frame::ipv4_packet(&ipv4::Repr::new(COMMON, PEER, 50, 0), &[0; 8]);
    let message = icmp::Repr::FragmentationNeeded { mtu: 1400, packet: &quoted };
    let report = |router| from_peer(&frame::icmp_packet(router, COMMON, &message));
    let mut bench = bench();
    for router in [NOISY; 50].into_iter().chain([GATEWAY]) {
        bench.receive(Side::Outside, &report(router));
    }
    bench.poll();
    let punted = std::iter::from_fn(|| bench.ring.pop_punt(PuntClass::Icmp));
    assert_eq!(punted.map(Vec::from).collect::<Vec<_>>(), [report(NOISY), report(GATEWAY)]);
}

#[test]
fn sequence_range_request_does_not_wait_behind_frames_for_the_controller() {
    let mut bench = bench();
    for n in 0..5_000 {
        bench.receive(Side::Outside, &ike(forged(n), 500, 0, IKE_SA_INIT));
        bench.poll();
    }
    let range = SequenceRange::new(1, 11);
    let sa = Box::new(OutboundSa::new(&parameters(0, Encapsulation::Esp), range));
    bench.command(WorkerCommand::InstallOutbound { id: bench.spi(), sa });
    bench.outbound(&vec![reply(1); 8]);
    assert_eq!(bench.metric(Metric::EventsDeferred), 0);
    assert!(matches!(bench.events().first(), Some(WorkerEvent::RangeLow { .. })));
}
