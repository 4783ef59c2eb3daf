//! Tests that trigger every drop reason with a packet that causes it.

use super::bench::*;
use crate::{DropReason, WorkerCommand};
use holdfast_ipsec::{Encapsulation, OutboundSa, SequenceRange, TrafficSelector};
use holdfast_packet::{Nanos, Side, arp, frame, icmp, ipv4, ndp};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};

/// The packet drop reasons that have no test scenario here because other test modules cover them.
const NOT_HERE: &[DropReason] = &[
    DropReason::HandoffFull,        // needs two workers: in `workers`
    DropReason::HelperStalled,      // needs two workers: in `sharing`
    DropReason::FragmentOverlap,    // takes two packets at least: in `reassembly`
    DropReason::AccessDenied,       // needs access rules: in `access_rules`
    DropReason::OverLimit,          // needs an SA with limits: in `limits`
    DropReason::OtherShard,         // needs shards: in `shards`
    DropReason::ShardUnresolved,    // needs shards: in `shards`
    DropReason::NatPortsExhausted,  // needs NAT: in `source_nat`
    DropReason::NatNoMapping,       // needs NAT: in `source_nat`
    DropReason::NatUnsupported,     // needs NAT: in `source_nat`
    DropReason::LinkLimit,          // needs a route-based tunnel: in `links`
    DropReason::AccessDeniedToPeer, // needs access rules: in `access_to_peers`
    DropReason::PeerNotForwarded,   // needs two peers: in `hub`
    DropReason::NatBypassed,        // needs source NAT: in `nat_bypass`
    DropReason::ConnectionDisabled, // needs a disabled connection: in `hub`
    DropReason::LinkUnsupported,    // needs a route-based tunnel: in `links`
    // These need a service with direct clients: in `direct` and `direct_nat`.
    DropReason::DirectClosed,
    DropReason::DirectSource,
    DropReason::DirectPeerSource,
    DropReason::DirectUnsupported,
    DropReason::DirectNoMapping,
    DropReason::DirectUnconfirmed,
    DropReason::DirectPortsExhausted,
    DropReason::DirectHoldFull,
];

type Scenario = (DropReason, fn(&mut Bench));

/// One test scenario per packet drop reason. Each makes the worker drop exactly one packet, either
/// in its next poll or in a poll that the scenario runs itself.
const SCENARIOS: &[Scenario] = &[
    (DropReason::Runt, |bench| bench.receive(Side::Outside, &[0; 13])),
    (DropReason::NotUnicast, |bench| {
        bench.receive(Side::Outside, &frame::ethernet_frame(PEER_MAC, PEER_MAC, &request(1)));
    }),
    (DropReason::NotIpv4, |bench| {
        let mut frame = from_peer(&request(1));
        frame[12..14].copy_from_slice(&[0x86, 0xdd]);
        bench.receive(Side::Outside, &frame);
    }),
    (DropReason::OtherVlan, |bench| {
        let mut frame = from_peer(&request(1));
        frame[12..16].copy_from_slice(&[0x81, 0, 0, 1]);
        bench.receive(Side::Outside, &frame);
    }),
    (DropReason::Ipv4Malformed, |bench| outside_packet_with(bench, 0, 0x42)),
    (DropReason::CutByPort, |bench| {
        let whole = from_target(&frame::udp_packet(COMMON, 80, CLIENT, 4000, &[7; 3_000]));
        bench.receive(Side::Inside, &whole[..2_048]);
    }),
    (DropReason::Ipv6Malformed, |bench| from_inside_v6(bench, &[0x60; 40])),
    (DropReason::NdpMalformed, |bench| {
        let mut message = solicitation_for(INSIDE_V6);
        message[7] = 254;
        from_inside_v6(bench, &message);
    }),
    (DropReason::NdpIgnored, |bench| from_inside_v6(bench, &solicitation_for(Ipv6Addr::LOCALHOST))),
    (DropReason::BadChecksum, |bench| outside_packet_with(bench, 8, 3)),
    (DropReason::Fragment, |bench| {
        let mut packet = frame::icmp_packet(COMMON, INSIDE, &echo_request());
        packet[6] = 0x20;
        set_checksum(&mut packet);
        bench.receive(Side::Inside, &from_target(&packet));
    }),
    (DropReason::FragmentRepeated, |bench| {
        outside_fragment(bench, 1, 0x2000, 40);
        outside_fragment(bench, 1, 0x2000, 40);
    }),
    (DropReason::ReassemblyFull, |bench| {
        for identification in 0..65 {
            outside_fragment(bench, identification, 0x2000, 40);
            bench.poll();
        }
    }),
    (DropReason::ReassemblyExpired, |bench| {
        outside_fragment(bench, 1, 0x2000, 40);
        bench.poll();
        bench.now = bench.now.plus_ms(1_000);
    }),
    (DropReason::NotForUs, |bench| {
        let packet = frame::udp_packet(PEER, 500, Ipv4Addr::new(198, 51, 100, 99), 500, &[0; 40]);
        bench.receive(Side::Outside, &from_peer(&packet));
    }),
    (DropReason::ProtocolUnsupported, |bench| {
        let header = ipv4::Repr::new(PEER, COMMON, ipv4::PROTOCOL_TCP, 0);
        bench.receive(Side::Outside, &from_peer(&frame::ipv4_packet(&header, &[0; 20])));
    }),
    (DropReason::UdpMalformed, |bench| {
        let header = ipv4::Repr::new(PEER, COMMON, ipv4::PROTOCOL_UDP, 0);
        let packet = frame::ipv4_packet(&header, &[1, 244, 1, 244, 0, 99, 0, 0]);
        bench.receive(Side::Outside, &from_peer(&packet));
    }),
    (DropReason::UdpPort, |bench| outside_udp(bench, 501, &[0; 40])),
    (DropReason::KeepAlive, |bench| outside_udp(bench, 4500, &[0xff])),
    (DropReason::IkeTruncated, |bench| outside_udp(bench, 500, &[0; 27])),
    (DropReason::IcmpMalformed, |bench| {
        let header = ipv4::Repr::new(PEER, COMMON, ipv4::PROTOCOL_ICMP, 0);
        bench.receive(Side::Outside, &from_peer(&frame::ipv4_packet(&header, &[8, 0, 0, 0])));
    }),
    (DropReason::IcmpIgnored, |bench| {
        let message = icmp::Repr::EchoReply { identifier: 1, sequence: 1, data: b"" };
        let packet = frame::icmp_packet(PEER, COMMON, &message);
        bench.receive(Side::Outside, &from_peer(&packet));
    }),
    (DropReason::ArpMalformed, |bench| {
        let mut frame = arp::Repr::request(PEER_MAC, PEER, COMMON).frame(OUTSIDE_MAC);
        frame[14] = 9;
        bench.receive(Side::Outside, &frame);
    }),
    (DropReason::ArpIgnored, |bench| {
        let other = Ipv4Addr::new(198, 51, 100, 7);
        let frame = arp::Repr::request(PEER_MAC, PEER, other).frame(OUTSIDE_MAC);
        bench.receive(Side::Outside, &frame);
    }),
    (DropReason::NotOwner, |bench| {
        bench.lease.set(Nanos::ZERO);
        outside_udp(bench, 500, &[0; 40]);
    }),
    (DropReason::LeaseExpired, |bench| {
        bench.lease.set(bench.now);
        outside_udp(bench, 500, &[0; 40]);
    }),
    (DropReason::ForwardedTwice, |bench| {
        bench.tables.members = vec![OTHER];
        bench.publish();
        bench.command(WorkerCommand::Forward { to: OTHER, until: Nanos::MAX });
        let packet = frame::udp_packet(PEER, 500, COMMON, 500, &[0; 40]);
        bench.receive(Side::Outside, &frame::ethernet_frame(OUTSIDE_MAC, OTHER.outside, &packet));
    }),
    (DropReason::HoldFull, |bench| {
        bench.command(WorkerCommand::Hold { until: Nanos::MAX });
        for _ in 0..SWITCHOVER_FRAMES_MAX {
            outside_udp(bench, 500, &[0; 40]);
            bench.poll();
        }
        outside_udp(bench, 500, &[0; 40]);
    }),
    (DropReason::HoldExpired, |bench| {
        bench.command(WorkerCommand::Hold { until: bench.now.plus_ms(5) });
        outside_udp(bench, 500, &[0; 40]);
        bench.poll();
        bench.now = bench.now.plus_ms(10);
    }),
    (DropReason::EspMalformed, |bench| {
        let frame = bench.peer.frame(&[0, 0, 0x10, 0, 0, 0, 0, 1]);
        bench.receive(Side::Outside, &frame);
    }),
    (DropReason::UnknownSpi, |bench| {
        let frame = bench.peer.frame(&[0xab; 64]);
        bench.receive(Side::Outside, &frame);
    }),
    (DropReason::Replayed, |bench| {
        let sealed = bench.peer.seal(&request(1));
        assert_eq!(bench.inbound(std::slice::from_ref(&sealed)).len(), 1);
        bench.receive(Side::Outside, &sealed);
    }),
    (DropReason::TooOld, |bench| {
        let old = bench.peer.seal(&request(1));
        bench.peer.jump_to(5_000);
        let new = bench.peer.seal(&request(1));
        assert_eq!(bench.inbound(&[new]).len(), 1);
        bench.receive(Side::Outside, &old);
    }),
    (DropReason::Ambiguous, |bench| {
        bench.install_inbound(&parameters(0, Encapsulation::Esp), 10, HORIZON);
        bench.poll();
        bench.peer.jump_to(10);
        seal_one(bench);
    }),
    (DropReason::HorizonExceeded, |bench| {
        bench.marks.close(0);
        seal_one(bench);
        bench.poll();
        bench.now = bench.now.plus_ms(1_001);
    }),
    (DropReason::IcvMismatch, |bench| {
        let mut sealed = bench.peer.seal(&request(1));
        *sealed.last_mut().unwrap() ^= 1;
        bench.receive(Side::Outside, &sealed);
    }),
    (DropReason::BadPadding, |bench| seal_text(bench, &text(&request(1), 0xff, 4))),
    (DropReason::NextHeader, |bench| seal_text(bench, &text(&request(1), 0, 6))),
    (DropReason::DummyPacket, |bench| seal_text(bench, &text(&request(1), 0, 59))),
    (DropReason::InnerMalformed, |bench| seal_text(bench, &text(&[0x45; 9], 0, 4))),
    (DropReason::SelectorMismatch, |bench| {
        let foreign = Ipv4Addr::new(10, 78, 0, 1);
        let sealed = bench.peer.seal(&frame::udp_packet(foreign, 1, COMMON, 80, b""));
        bench.receive(Side::Outside, &sealed);
    }),
    (DropReason::EcnCongested, |bench| {
        bench.peer.ecn = 3;
        seal_one(bench);
    }),
    (DropReason::FragmentAlone, |bench| {
        deliver_orphan_fragment(bench, 1);
        bench.poll();
        bench.now = bench.now.plus_ms(500);
    }),
    (DropReason::FragmentsFull, |bench| {
        for identification in 0..128 {
            deliver_orphan_fragment(bench, identification);
            bench.poll();
        }
        deliver_orphan_fragment(bench, 128);
    }),
    (DropReason::TtlExpired, |bench| {
        // The packet is an ICMP error, so dropping it sends no further error.
        let header = ipv4::Repr { ttl: 1, ..ipv4::Repr::new(COMMON, CLIENT, 1, 0) };
        let packet = frame::ipv4_packet(&header, &[icmp::TYPE_UNREACHABLE; 8]);
        bench.receive(Side::Inside, &from_target(&packet));
    }),
    (DropReason::TooBig, |bench| {
        let header = ipv4::Repr { dont_fragment: true, ..ipv4::Repr::new(COMMON, CLIENT, 1, 0) };
        let packet = frame::ipv4_packet(&header, &[icmp::TYPE_UNREACHABLE; 1480]);
        bench.receive(Side::Inside, &from_target(&packet));
    }),
    (DropReason::NoTarget, |bench| {
        bench.tables.targets = targets(&[]);
        bench.publish();
        seal_one(bench);
    }),
    (DropReason::NoService, |bench| {
        super::services::configure(bench, vec![super::services::service(53, &[1])], &[]);
        // The packet is an ICMP error, so dropping it sends no further error.
        let error = icmp::Repr::TimeExceeded { packet: &reply(1) };
        let sealed = bench.peer.seal(&frame::icmp_packet(CLIENT, COMMON, &error));
        bench.receive(Side::Outside, &sealed);
    }),
    (DropReason::MarkKeyMissing, |bench| {
        let entry = crate::TargetEntry { delivery: crate::TargetDelivery::KeyMissing, ..target(1) };
        bench.tables.targets = targets(&[1]);
        bench.tables.targets.by_id.insert(1, entry);
        bench.publish();
        seal_one(bench);
    }),
    (DropReason::NoRoute, |bench| {
        let hosts = Some(crate::Prefix { address: INSIDE.into(), length: 24 });
        let mut all = parameters(0, Encapsulation::Esp);
        all.selectors.local = vec![TrafficSelector::prefix(Ipv4Addr::UNSPECIFIED, 0)];
        bench.install_inbound(&all, 0, HORIZON);
        bench.tables.inside_routes.hosts = hosts;
        bench.publish();
        // The packet is an ICMP error, so dropping it sends no further error.
        let beyond = Ipv4Addr::new(203, 0, 113, 99);
        let packet = frame::udp_packet(beyond, 80, CLIENT, 1, b"");
        let error = icmp::Repr::TimeExceeded { packet: &packet };
        let sealed = bench.peer.seal(&frame::icmp_packet(CLIENT, beyond, &error));
        bench.receive(Side::Outside, &sealed);
    }),
    (DropReason::NeighbourUnresolved, |bench| {
        bench.tables.neighbours.clear();
        bench.publish();
        bench.receive(Side::Inside, &from_target(&reply(1)));
    }),
    (DropReason::IpOptions, |bench| {
        bench.install(&transport(1, Encapsulation::Esp, PEER));
        let packet = frame::udp_packet(COMMON, 80, PEER, 1, &[0; 40]);
        let mut packet = [&[0x46], &packet[1..20], &[1, 1, 1, 0], &packet[20..]].concat();
        packet[3] += 4;
        packet[10..12].fill(0);
        let sum = holdfast_packet::checksum::checksum(&packet[..24]);
        packet[10..12].copy_from_slice(&sum.to_be_bytes());
        bench.receive(Side::Inside, &from_target(&packet));
    }),
    (DropReason::NoPolicy, |bench| {
        let packet = frame::udp_packet(COMMON, 80, Ipv4Addr::new(10, 99, 0, 1), 1, b"");
        bench.receive(Side::Inside, &from_target(&packet));
    }),
    (DropReason::NoSa, |bench| {
        bench.command(WorkerCommand::RemoveOutbound(bench.spi()));
        bench.receive(Side::Inside, &from_target(&reply(1)));
    }),
    (DropReason::RangeExhausted, |bench| {
        install_outbound(bench, SequenceRange::new(1, 1));
        bench.receive(Side::Inside, &from_target(&reply(1)));
    }),
    (DropReason::SequenceEnd, |bench| {
        let last = u64::from(u32::MAX);
        install_outbound(bench, SequenceRange::new(last, last + 1));
        assert_eq!(bench.outbound(&[reply(1)]).len(), 1);
        bench.receive(Side::Inside, &from_target(&reply(1)));
    }),
    (DropReason::NoRoom, |bench| {
        let tight = holdfast_packet::HeapBuf::with_room(&from_target(&reply(1)), 0, 0);
        assert!(bench.worker.port_mut(Side::Inside).deliver_buf(tight));
    }),
    (DropReason::NoBuffer, |bench| {
        bench.worker.port_mut(Side::Outside).limit_alloc(0);
        let frame = arp::Repr::probe(OUTSIDE_MAC, PEER).frame(holdfast_packet::MacAddr::BROADCAST);
        bench.command(WorkerCommand::Transmit { side: Side::Outside, frame: frame.into() });
    }),
    (DropReason::TxFull, |bench| {
        bench.worker.port_mut(Side::Outside).limit_tx(0);
        bench.receive(Side::Inside, &from_target(&reply(1)));
    }),
    (DropReason::PuntFull, |bench| {
        // The sender stays below the rate limit, but the controller does not drain the ring.
        while bench.drops().is_empty() {
            bench.now = bench.now.plus_ms(1);
            outside_udp(bench, 500, &[0; 40]);
            bench.poll();
        }
    }),
    (DropReason::RateLimited, |bench| {
        let quoted = frame::ipv4_packet(&ipv4::Repr::new(COMMON, PEER, 50, 0), &[0; 8]);
        let message = icmp::Repr::FragmentationNeeded { mtu: 1400, packet: &quoted };
        flood(bench, &from_peer(&frame::icmp_packet(PEER, COMMON, &message)));
    }),
    (DropReason::NewIkeLimit, |bench| {
        flood(bench, &from_peer(&frame::udp_packet(PEER, 500, COMMON, 500, &[0; 40])));
    }),
    (DropReason::EstablishedIkeLimit, |bench| {
        bench.tables.ike_spis.set(u64::MAX, true);
        bench.publish();
        flood(bench, &from_peer(&frame::udp_packet(PEER, 500, COMMON, 500, &[0xff; 40])));
    }),
    (DropReason::NeighbourRequestLimit, |bench| {
        flood(bench, &arp::Repr::announcement(PEER_MAC, PEER).frame(OUTSIDE_MAC));
    }),
    (DropReason::NeighbourReplyLimit, |bench| {
        let reply = arp::Repr::request(OUTSIDE_MAC, COMMON, PEER).reply(PEER_MAC);
        flood(bench, &reply.frame(OUTSIDE_MAC));
    }),
    (DropReason::KernelPortLimit, |bench| {
        let own = Ipv4Addr::new(198, 51, 100, 101);
        bench.tables.member.v4[0] = Some(own);
        bench.tables.member.to_kernel[0] = true;
        bench.publish();
        flood(bench, &from_peer(&frame::udp_packet(PEER, 9, own, 9, b"")));
    }),
];

/// Sends the test worker the same frame until it drops one. The frames come faster than any rate
/// limit allows, and the worker's events are drained as by a controller that keeps up.
fn flood(bench: &mut Bench, frame: &[u8]) {
    while bench.drops().is_empty() {
        bench.receive(Side::Outside, frame);
        bench.poll();
        bench.events();
    }
}

#[test]
fn each_drop_is_counted_under_exactly_one_reason() {
    for (reason, scenario) in SCENARIOS {
        let mut bench = Bench::new();
        scenario(&mut bench);
        bench.poll();
        let drops: Vec<(DropReason, u64)> = bench.drops().into_iter().collect();
        assert_eq!(drops, [(*reason, 1)]);
    }
}

#[test]
fn every_drop_reason_has_a_test() {
    let covered: BTreeSet<DropReason> =
        SCENARIOS.iter().map(|(reason, _)| *reason).chain(NOT_HERE.iter().copied()).collect();
    let missing: Vec<_> =
        DropReason::ALL.iter().filter(|reason| !covered.contains(reason)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn dropped_packets_leave_by_neither_port() {
    for (reason, scenario) in SCENARIOS {
        let mut bench = Bench::new();
        scenario(&mut bench);
        bench.sent(Side::Outside);
        bench.sent(Side::Inside);
        bench.poll();
        assert!(bench.sent(Side::Outside).is_empty(), "{reason}");
        assert!(bench.sent(Side::Inside).is_empty(), "{reason}");
    }
}

#[test]
fn duplicates_within_one_burst_are_dropped_as_replays() {
    let mut bench = Bench::new();
    let sealed = bench.peer.seal(&request(1));
    assert_eq!(bench.inbound(&vec![sealed; 64]).len(), 1);
    assert_eq!(bench.dropped(DropReason::Replayed), 63);
}

#[test]
fn forged_sequence_number_does_not_advance_the_replay_window() {
    let mut bench = Bench::new();
    let first = bench.peer.seal(&request(1));
    bench.peer.jump_to(900);
    let mut forged = bench.peer.seal(&request(2));
    *forged.last_mut().unwrap() ^= 1;
    assert_eq!(bench.inbound(&[forged, first]).len(), 1);
}

#[test]
fn dropped_packets_do_not_affect_later_packets_of_the_burst() {
    let mut bench = Bench::new();
    let seen = bench.peer.seal(&request(1));
    bench.inbound(std::slice::from_ref(&seen));
    let good = bench.peer.seal(&request(2));
    let stray = bench.peer.frame(&[0xab; 64]);
    let out = bench.inbound(&[seen, stray, vec![0; 5], good]);
    assert_eq!(packet_of(&out[0]), with_ttl_decremented(&request(2)));
}

#[test]
fn packet_encrypted_with_the_wrong_key_fails_the_icv_check() {
    let mut bench = Bench::new();
    let mut other = parameters(0, Encapsulation::Esp);
    let key = holdfast_crypto::AeadAlgorithm::Aes128Gcm16;
    other.inbound_key = holdfast_ipsec::SaKey::new(key, &[8; 20]).unwrap();
    let sealed = Peer::new(&other).seal(&request(1));
    assert!(bench.inbound(&[sealed]).is_empty());
    assert_eq!(bench.dropped(DropReason::IcvMismatch), 1);
}

#[test]
fn esp_with_a_reserved_spi_is_dropped_as_unknown_spi() {
    let mut bench = Bench::new();
    for spi in [0u32, 255] {
        let esp = [spi.to_be_bytes().as_slice(), &[0; 60]].concat();
        let frame = bench.peer.frame(&esp);
        bench.receive(Side::Outside, &frame);
    }
    bench.poll();
    assert_eq!(bench.dropped(DropReason::UnknownSpi), 2);
}

const INSIDE_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 1);

/// Enables IPv6 on the worker under test, and delivers `packet` from a target (backend server) to
/// its inside port.
fn from_inside_v6(bench: &mut Bench, packet: &[u8]) {
    bench.tables.v6 = Some(crate::AddressesV6 { inside: INSIDE_V6, service: INSIDE_V6 });
    bench.publish();
    bench.receive(Side::Inside, &from_target(packet));
}

/// Returns a neighbour solicitation for `address`, without the Ethernet header.
fn solicitation_for(address: Ipv6Addr) -> Vec<u8> {
    let (mac, source) = (target_mac(1), Ipv6Addr::LOCALHOST);
    ndp::Solicitation::new(mac, source, address).frame(None, mac)[14..].to_vec()
}

fn outside_packet_with(bench: &mut Bench, at: usize, value: u8) {
    let mut packet = frame::udp_packet(PEER, 500, COMMON, 500, &[0; 40]);
    packet[at] = value;
    bench.receive(Side::Outside, &from_peer(&packet));
}

fn outside_udp(bench: &mut Bench, port: u16, payload: &[u8]) {
    let packet = frame::udp_packet(PEER, 500, COMMON, port, payload);
    bench.receive(Side::Outside, &from_peer(&packet));
}

fn echo_request() -> icmp::Repr<'static> {
    icmp::Repr::EchoRequest { identifier: 1, sequence: 1, data: b"" }
}

/// Delivers an IPv4 fragment for the cluster VIP to the outside port of the worker under test.
/// `place` is the IPv4 flags and fragment offset field.
fn outside_fragment(bench: &mut Bench, identification: u16, place: u16, len: usize) {
    let header =
        ipv4::Repr { identification, ..ipv4::Repr::new(PEER, COMMON, ipv4::PROTOCOL_ESP, 0) };
    let mut packet = frame::ipv4_packet(&header, &vec![0; len]);
    packet[6..8].copy_from_slice(&place.to_be_bytes());
    set_checksum(&mut packet);
    bench.receive(Side::Outside, &from_peer(&packet));
}

/// Sends the worker under test an ESP packet that carries a non-first IPv4 fragment, without the
/// first fragment of its datagram.
fn deliver_orphan_fragment(bench: &mut Bench, identification: u16) {
    let mut packet = request(1);
    packet[4..6].copy_from_slice(&identification.to_be_bytes());
    packet[7] = 1;
    set_checksum(&mut packet);
    let sealed = bench.peer.seal(&packet);
    bench.receive(Side::Outside, &sealed);
}

fn seal_one(bench: &mut Bench) {
    let sealed = bench.peer.seal(&request(1));
    bench.receive(Side::Outside, &sealed);
}

fn seal_text(bench: &mut Bench, text: &[u8]) {
    let frame = bench.peer.seal_text(1, text);
    bench.receive(Side::Outside, &frame);
}

/// Returns an ESP plaintext: `payload`, zero padding to a four-byte boundary, and a trailer with
/// the given, possibly invalid, values.
fn text(payload: &[u8], pad_len: u8, next_header: u8) -> Vec<u8> {
    let mut text = payload.to_vec();
    text.resize((payload.len() + 2).next_multiple_of(4) - 2, 0);
    text.extend([pad_len, next_header]);
    text
}

fn install_outbound(bench: &mut Bench, range: SequenceRange) {
    let sa = Box::new(OutboundSa::new(&parameters(0, Encapsulation::Esp), range));
    bench.command(WorkerCommand::InstallOutbound { id: bench.spi(), sa });
}

fn set_checksum(packet: &mut [u8]) {
    packet[10..12].fill(0);
    let sum = holdfast_packet::checksum::checksum(&packet[..20]);
    packet[10..12].copy_from_slice(&sum.to_be_bytes());
}

#[test]
fn esp_for_a_removed_sa_is_dropped_as_unknown_spi_immediately() {
    let mut bench = Bench::new();
    bench.command(WorkerCommand::RemoveInbound(bench.spi()));
    seal_one(&mut bench);
    bench.poll();
    assert_eq!(bench.dropped(DropReason::UnknownSpi), 1);
}
