//! Tests of traffic to a member's own addresses, which the member handles whether or not it is the
//! owner.

use super::bench::*;
use crate::{DropReason, MemberAddresses, PortMacs, SaRef, WorkerCommand};
use holdfast_ipsec::{AddressRange, Selectors, TrafficSelector};
use holdfast_packet::{MacAddr, Nanos, Side, arp, ethernet, frame, icmp, ipv4, probe};
use std::net::Ipv4Addr;

const OWN: [Ipv4Addr; 2] = [Ipv4Addr::new(198, 51, 100, 201), Ipv4Addr::new(192, 0, 2, 201)];
const SIDES: [(Side, MacAddr); 2] = [(Side::Outside, OUTSIDE_MAC), (Side::Inside, INSIDE_MAC)];

fn member() -> Bench {
    let mut bench = Bench::new();
    bench.tables.member = MemberAddresses { v4: OWN.map(Some), ..MemberAddresses::default() };
    bench.publish();
    bench
}

fn answer(bench: &mut Bench, side: Side, frame: &[u8]) -> Vec<u8> {
    bench.receive(side, frame);
    bench.poll();
    bench.sent(side).pop().unwrap_or_else(|| panic!("no answer: {:?}", bench.drops()))
}

fn expect_answers(bench: &mut Bench) {
    for ((side, mac), own) in SIDES.into_iter().zip(OWN) {
        let question = arp::Repr::request(PEER_MAC, PEER, own);
        let response = answer(bench, side, &question.frame(MacAddr::BROADCAST));
        let response = arp::Repr::parse(ethernet::View::parse(&response).unwrap().payload());
        assert_eq!(response, Ok(question.reply(mac)));

        let echo = icmp::Repr::EchoRequest { identifier: 1, sequence: 2, data: b"there?" };
        let echo = frame::icmp_packet(PEER, own, &echo);
        let response =
            packet_of(&answer(bench, side, &frame::ethernet_frame(mac, PEER_MAC, &echo)));
        let response = ipv4::View::parse(&response).unwrap();
        assert_eq!((response.source(), response.destination()), (own, PEER));
    }
}

#[test]
fn member_answers_for_its_own_addresses_with_and_without_the_ownership_lease() {
    let mut bench = member();
    expect_answers(&mut bench);
    bench.lease.set(Nanos::ZERO);
    expect_answers(&mut bench);
    let question = arp::Repr::request(PEER_MAC, PEER, COMMON).frame(MacAddr::BROADCAST);
    bench.receive(Side::Outside, &question);
    bench.poll();
    assert!(bench.sent(Side::Outside).is_empty(), "the common one is the owner's");
}

#[test]
fn ike_to_a_members_own_address_is_dropped() {
    let mut bench = member();
    for ((side, mac), own) in SIDES.into_iter().zip(OWN) {
        let packet = frame::udp_packet(PEER, 500, own, 500, &[0; 60]);
        bench.receive(side, &frame::ethernet_frame(mac, PEER_MAC, &packet));
        bench.poll();
    }
    assert_eq!(bench.dropped(DropReason::ProtocolUnsupported), 2);
    assert!(bench.events().is_empty(), "IKE is for the common address");
}

#[test]
fn catch_all_policy_does_not_capture_traffic_to_the_members_own_address() {
    let mut bench = member();
    let everything = AddressRange::V4(Ipv4Addr::UNSPECIFIED, Ipv4Addr::BROADCAST);
    let all = vec![TrafficSelector::any_of(everything)];
    let to_all = Selectors { local: all.clone(), remote: all.clone() };
    let to_member = Selectors { local: all, remote: vec![TrafficSelector::host(OWN[1])] };
    bench.tables.spd.insert(to_all, SaRef { worker: 0, slot: bench.spi().into() });
    bench.tables.spd.insert_with_priority(u64::MAX, to_member, SaRef::MEMBER);
    bench.publish();
    expect_answers(&mut bench);
    assert!(bench.sent(Side::Outside).is_empty());
}

#[test]
fn standby_exchanges_full_mtu_link_probes_and_accepts_replies_only_from_cluster_members() {
    let mut bench = Bench::new();
    bench.tables.members = vec![PortMacs { outside: PEER_MAC, inside: PEER_MAC }];
    bench.publish();
    bench.lease.set(Nanos::ZERO);
    let of = |kind| probe::Repr { kind, number: 7 };
    for (side, mac) in SIDES {
        let frame = of(probe::Kind::Large).frame(PEER_MAC, mac).into();
        bench.command(WorkerCommand::Transmit { side, frame });
        bench.poll();
        let mut large = bench.sent(side).pop().expect("a probe");
        assert_eq!(
            (large.len(), probe::Repr::of_frame(&large)),
            (1_514, Some(of(probe::Kind::Large)))
        );

        ethernet::set_addresses(&mut large, mac, PEER_MAC);
        let mut reply = answer(&mut bench, side, &large);
        assert_eq!(
            (reply.len(), &reply[..60]),
            (1_514, &of(probe::Kind::Reply).frame(PEER_MAC, mac)[..])
        );

        bench.events();
        for (sender, punts) in [(PEER_MAC, 1), (MacAddr([2; 6]), 0)] {
            ethernet::set_addresses(&mut reply, mac, sender);
            bench.receive(side, &reply);
            bench.poll();
            assert_eq!((bench.events().len(), bench.sent(side).len()), (punts, 0));
        }
    }
    assert_eq!(bench.dropped(DropReason::NotForUs), 2);
}

#[test]
fn replies_to_path_tests_reach_the_controller_at_every_source_address() {
    let mut bench = member();
    let [outside, inside] = SIDES;
    let unleased = Ipv4Addr::new(172, 31, 0, 9);
    for ((side, mac), source) in [
        (outside, bench.tables.common),
        (outside, OWN[0]),
        (inside, bench.tables.inside),
        (inside, OWN[1]),
        (inside, unleased),
    ] {
        let mut reply = holdfast_packet::path_test::ping(PEER.into(), source.into(), 7).unwrap();
        icmp::answer_echo(&mut reply[ipv4::HEADER_LEN..]);
        bench.receive(side, &frame::ethernet_frame(mac, PEER_MAC, &reply));
        bench.poll();
        assert!(bench.ring.pop_punt(crate::PuntClass::TestReply).is_some(), "{source}");
    }
}
