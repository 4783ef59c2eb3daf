//! Tests of the controller's BGP segments and pings, in tunnels and on the inside network.

use super::access_rules::with_separate_integrity;
use super::bench::*;
use super::ipv6::OWN;
use super::sites::*;
use super::source_nat::{PROTOCOLS, long_udp, tcp, unfragmentable};
use crate::{DropReason, OutsideV6, Prefix, PuntClass, WorkerCommand, WorkerEvent};
use holdfast_ipsec::{OutboundSa, SequenceRange};
use holdfast_packet::tcp::FLAG_ACK;
use holdfast_packet::{Nanos, Side, frame, ipv4, ipv6};
use std::net::Ipv6Addr;

const THEIRS: &str = "169.254.0.1:4000";
const OURS: &str = "169.254.0.2:179";

/// Returns two partners with the same link. The first may reach everything, and the second nothing.
fn partners() -> Sites {
    let [mut first, mut second] = [0, 1].map(|n| Tunnel::routed(n, n.into(), "0.0.0.0/0"));
    first.configured.local = networks("0.0.0.0/0");
    second.allow = Some(Vec::new());
    second.sa = over_ipv6(with_separate_integrity(second.sa));
    second.sa.encapsulation = NAT;
    let mut sites = Sites::new(1, [first, second]);
    let prefix = Prefix { address: COMMON_V6.into(), length: 64 };
    sites.tables.outside_v6 = Some(OutsideV6 { common: COMMON_V6, prefix, gateway: None });
    sites.route("0.0.0.0/0", &[(0, 0)]);
    sites.run();
    sites
}

fn segment(ttl: u8) -> Vec<u8> {
    let mut packet = tcp(end(THEIRS), end(OURS), FLAG_ACK);
    ipv4::set_ttl(&mut packet, ttl);
    packet
}

fn segment_v6(to: Ipv6Addr) -> Vec<u8> {
    let header = ipv6::Repr::new("fd69::1".parse().unwrap(), to, ipv4::PROTOCOL_TCP, 0);
    frame::ipv6_packet(&ipv6::Repr { hop_limit: 1, ..header }, &segment(1)[ipv4::HEADER_LEN..])
}

fn ping() -> Vec<u8> {
    PROTOCOLS[2].0(end(THEIRS), end(OURS))
}

fn encrypt(sites: &mut Sites, n: usize, packet: &[u8]) -> Vec<Vec<u8>> {
    let (id, worker) = (sites.tunnels[n].sa.inbound_spi, &mut sites.workers[0]);
    worker.command(WorkerCommand::Encrypt { id, packet: packet.into() });
    worker.poll();
    worker.sent(Side::Outside)
}

#[test]
fn link_packets_pass_unchanged_between_the_controller_and_their_own_tunnel() {
    let mut sites = partners();
    for sent in [segment(1), segment(255), segment_v6("fd69::2".parse().unwrap()), ping()] {
        for n in [0, 1] {
            assert_eq!(sites.peer_sends(n, &sent), []);
            let events = sites.workers[0].other_events();
            let [WorkerEvent::Link { spi, packet }] = &events[..] else { panic!("{events:?}") };
            assert_eq!((*spi, &packet[..]), (sites.tunnels[n].sa.inbound_spi, &sent[..]));
            let frames = encrypt(&mut sites, n, &sent);
            assert_eq!(sites.peers[n].open(&frames[0]).as_ref(), Ok(&sent));
        }
    }
}

#[test]
fn link_accepts_no_fragments_damaged_pings_or_other_protocols() {
    let mut sites = partners();
    let long = frame::ipv4_packet(&ipv4::Repr::parse(&ping()).unwrap(), &[8; 100]);
    let ssh = tcp(end(THEIRS), end("169.254.0.2:22"), FLAG_ACK);
    let mut damaged = ping();
    *damaged.last_mut().unwrap() ^= 1;
    for packet in cut(&long, 100).into_iter().chain([ssh, datagram(THEIRS, OURS), damaged]) {
        assert_eq!(sites.peer_sends(0, &packet), []);
    }
    assert_eq!(sites.drops(), [(DropReason::LinkUnsupported, 5)].into());
}

#[test]
fn flood_on_a_link_limits_only_that_kind_of_packet_from_that_tunnel() {
    let mut sites = partners();
    let mut passes = |n, packet: &[u8]| {
        sites.deliver(n, packet);
        sites.workers[0].poll();
        !sites.workers[0].other_events().is_empty()
    };
    for flood in [ping(), segment(1)] {
        let passed = (0..300).filter(|_| passes(0, &flood)).count();
        assert!((128..150).contains(&passed), "{passed}");
        assert!((0..50).all(|_| passes(1, &flood)));
    }
    assert!(sites.drops().into_keys().eq([DropReason::LinkLimit]));
}

#[test]
fn link_packet_needs_the_lease_an_sa_and_a_granted_sequence_number() {
    let mut sites = partners();
    let id = sites.tunnels[0].sa.inbound_spi;
    let sa = Box::new(OutboundSa::new(&sites.tunnels[0].sa, SequenceRange::new(1, 2)));
    sites.workers[0].command(WorkerCommand::InstallOutbound { id, sa });
    assert_eq!([(); 2].map(|()| encrypt(&mut sites, 0, &ping()).len()), [1, 0]);
    assert!(matches!(sites.workers[0].events()[..], [WorkerEvent::RangeLow { .. }]));
    sites.workers[0].command(WorkerCommand::RemoveOutbound(id));
    assert!(encrypt(&mut sites, 0, &ping()).is_empty());
    sites.workers[0].command(WorkerCommand::Suspend { number: 1, to: OTHER, until: Nanos::MAX });
    assert!(encrypt(&mut sites, 1, &ping()).is_empty());
    sites.workers[0].command(WorkerCommand::Serve);
    sites.workers[0].now = Nanos::from_secs(2_000);
    assert!(encrypt(&mut sites, 1, &ping()).is_empty());
    let reasons = [
        DropReason::RangeExhausted,
        DropReason::NoSa,
        DropReason::NotOwner,
        DropReason::LeaseExpired,
    ];
    assert_eq!(sites.drops(), reasons.map(|it| (it, 1)).into());
}

#[test]
fn link_packet_above_the_path_mtu_is_fragmented_after_encryption() {
    let mut sites = partners();
    sites.tables.path_mtus.insert(PEER.into(), 1_000);
    sites.run();
    let packet = unfragmentable(&long_udp(end(OURS), end(THEIRS), 1_200));
    let frames = encrypt(&mut sites, 0, &packet);
    assert_eq!((frames.len(), sites.peers[0].open(&reassemble_frames(&frames))), (2, Ok(packet)));
}

#[test]
fn only_bgp_from_a_configured_inside_neighbour_reaches_the_owners_controller() {
    let mut bench = super::ipv6::bench();
    bench.tables.bgp_neighbours = ["192.0.2.1", "fd69::1"].map(|it| it.parse().unwrap()).into();
    bench.publish();
    let is_punted = |bench: &mut Bench, packet| {
        bench.outbound(&[packet]);
        bench.ring.pop_punt(PuntClass::InsideBgp).is_some()
    };
    for (from, to, expected) in [
        ("192.0.2.1:4000", "192.0.2.100:179", true),
        ("192.0.2.1:179", "192.0.2.100:900", true),
        ("192.0.2.1:4000", "192.0.2.100:22", false),
        ("192.0.2.2:4000", "192.0.2.100:179", false),
        ("192.0.2.1:4000", "10.77.0.10:179", false),
    ] {
        assert_eq!(
            is_punted(&mut bench, tcp(end(from), end(to), FLAG_ACK)),
            expected,
            "{from} {to}"
        );
    }
    assert!(is_punted(&mut bench, segment_v6(OWN.inside)));
    bench.now = Nanos::from_secs(2_000);
    assert!(!is_punted(&mut bench, segment_v6(OWN.inside)));
}

#[test]
fn link_packet_reaches_the_controller_only_after_its_release_from_the_gate() {
    let mut sites = partners();
    sites.workers[0].marks.close(0);
    sites.peer_sends(0, &segment(1));
    assert!(sites.workers[0].events().is_empty());
    sites.workers[0].release();
    sites.run();
    assert!(matches!(sites.workers[0].other_events()[..], [WorkerEvent::Link { .. }]));
}
