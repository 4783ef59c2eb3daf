//! Tests of bursts whose SAs differ in cipher, mode, outer header, limits and mapped prefixes, and of
//! the caches that their packets use.

use super::access_rules::{allow, forwarded, udp_port, with_separate_integrity};
use super::bench::*;
use crate::control::versions::Groups;
use crate::{
    AccessTable, DropReason, Mapping, OutsideV6, Prefix, SaException, SaRef, Tables, Versions,
    WorkerCommand,
};
use holdfast_crypto::{AeadAlgorithm, BlockMode, Composition, IntegrityAlgorithm};
use holdfast_ipsec::{
    ChildSaParameters, ConnectionId, Encapsulation, Limits, PrefixMap, RuleBook, SaKey, Selectors,
    Spi, TrafficSelector, mapped_selectors,
};
use holdfast_packet::{FlowKey, MacAddr, ethernet, frame, ipv4, rewrite, udp};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// The number of tunnels: each of three ciphers with each combination of four features.
const TUNNELS: u32 = 3 << 4;

/// A tunnel, with its host's address at the peer and on the inside network.
struct Tunnel {
    peer: Peer,
    host: Ipv4Addr,
    seen_as: Ipv4Addr,
}

fn with_cipher(parameters: ChildSaParameters, cipher: u32) -> ChildSaParameters {
    let key = SaKey::new(AeadAlgorithm::ChaCha20Poly1305, &[5; 36]).unwrap();
    match cipher {
        0 => parameters,
        1 => with_separate_integrity(parameters),
        _ => ChildSaParameters { inbound_key: key.clone(), outbound_key: key, ..parameters },
    }
}

/// Returns a worker with a tunnel of every kind.
fn every_kind() -> (Bench, Vec<Tunnel>) {
    let mut bench = Bench::new();
    let prefix = Prefix { address: COMMON_V6.into(), length: 64 };
    bench.tables.outside_v6 = Some(OutsideV6 { common: COMMON_V6, prefix, gateway: None });
    let network = |host| TrafficSelector::prefix(host, 24).addresses;
    let unused = [PrefixMap { peer: network(CLIENT), mapped: network(INSIDE) }];
    let book = RuleBook::new([("test", None, &[][..]), ("mapped", None, &unused[..])]);
    bench.tables.access = AccessTable::new(Arc::new(book));
    let tunnel = |n: u32| {
        let [in_udp, is_v6, is_limited, is_mapped] = [1, 2, 4, 8].map(|bit| n & bit != 0);
        let sa = parameters(n + 1, if in_udp { NAT } else { Encapsulation::Esp });
        let sa = with_cipher(if is_v6 { over_ipv6(sa) } else { sa }, n >> 4);
        let (id, host) = (sa.inbound_spi, Ipv4Addr::new(10, 77, n as u8 + 1, 7));
        let seen_as = if is_mapped { Ipv4Addr::new(10, 201, n as u8, 7) } else { host };
        bench.install(&sa);
        if is_limited {
            let limits = Limits { bytes_per_s: 1 << 30, burst_bytes: 1 << 20, share_percent: 0 };
            bench.command(WorkerCommand::Limit {
                id,
                limiters: [limits.limiter(), limits.limiter()],
            });
        }
        if is_mapped {
            let maps = [PrefixMap { peer: network(host), mapped: network(seen_as) }];
            let remote = mapped_selectors(&maps, &sa.selectors.remote);
            let selectors = Arc::new(Selectors { remote, ..sa.selectors.clone() });
            bench.tables.spd.insert(Arc::clone(&selectors), SaRef { worker: 0, slot: id.into() });
            let mapping = Some(Mapping { maps: maps.into(), local: Default::default(), selectors });
            let exception = SaException { connection: ConnectionId::of("mapped"), mapping };
            bench.tables.access.set_exception(id.into(), Some(exception));
            bench.publish();
        }
        bench.poll();
        Tunnel { peer: Peer::new(&sa), host, seen_as }
    };
    let tunnels = (0..TUNNELS).map(tunnel).collect();
    (bench, tunnels)
}

fn with_ecn(mut packet: Vec<u8>, ecn: u8) -> Vec<u8> {
    ipv4::set_ecn(&mut packet, ecn);
    packet
}

#[test]
fn one_burst_carries_every_kind_of_tunnel_in_order_in_both_directions() {
    let (mut bench, mut tunnels) = every_kind();
    let (ect_0, ce) = (2, 3);
    // The first round fills the caches, and the others use them with every padding length.
    for len in 0..20 {
        let (payload, outer_ecn) = (vec![len; len.into()], [0, ect_0, ce][usize::from(len) % 3]);
        let request = |from| frame::udp_packet(from, 4000, COMMON, 80, &payload);
        let reply = |to| frame::udp_packet(COMMON, 80, to, 4000, &payload);
        let seal = |it: &mut Tunnel| {
            it.peer.ecn = outer_ecn;
            it.peer.seal(&with_ecn(request(it.host), ect_0))
        };
        let arrived = bench.inbound(&tunnels.iter_mut().map(seal).collect::<Vec<_>>());
        let left = bench.outbound(&tunnels.iter().map(|it| reply(it.seen_as)).collect::<Vec<_>>());
        assert_eq!([arrived.len(), left.len()], [tunnels.len(); 2], "{:?}", bench.drops());
        for ((tunnel, arrived), left) in tunnels.iter_mut().zip(&arrived).zip(&left) {
            let expected = with_ecn(request(tunnel.seen_as), outer_ecn.max(ect_0));
            assert_eq!(packet_of(arrived), with_ttl_decremented(&expected));
            assert_eq!(tunnel.peer.open(left), Ok(with_ttl_decremented(&reply(tunnel.host))));
        }
    }
}

#[test]
fn replayed_or_forged_packet_in_a_mixed_burst_is_dropped_alone() {
    let (mut bench, mut tunnels) = every_kind();
    for tunnels in tunnels.chunks_mut(16) {
        let mut burst = Vec::new();
        for tunnel in tunnels.iter_mut() {
            let request = frame::udp_packet(tunnel.host, 4000, COMMON, 80, b"hello");
            let (genuine, mut forged) = (tunnel.peer.seal(&request), tunnel.peer.seal(&request));
            *forged.last_mut().unwrap() ^= 1;
            burst.extend([forged, genuine.clone(), genuine]);
        }
        let source = |frame: &Vec<u8>| ipv4::View::parse(&packet_of(frame)).unwrap().source();
        let sources: Vec<_> = bench.inbound(&burst).iter().map(source).collect();
        assert_eq!(sources, tunnels.iter().map(|it| it.seen_as).collect::<Vec<_>>());
    }
    let each = u64::from(TUNNELS);
    assert_eq!(
        bench.drops(),
        [(DropReason::Replayed, each), (DropReason::IcvMismatch, each)].into()
    );
}

#[test]
fn protocol_without_ports_is_mapped_and_forwarded() {
    const GRE: u8 = 47;
    let (mut bench, mut tunnels) = every_kind();
    let packet = |from, to| frame::ipv4_packet(&ipv4::Repr::new(from, to, GRE, 0), &[9; 24]);
    for Tunnel { peer, host, seen_as } in &mut tunnels {
        for _ in 0..2 {
            let arrived = bench.inbound(&[peer.seal(&packet(*host, COMMON))]);
            assert_eq!(packet_of(&arrived[0]), with_ttl_decremented(&packet(*seen_as, COMMON)));
            let left = bench.outbound(&[packet(COMMON, *seen_as)]);
            assert_eq!(peer.open(&left[0]), Ok(with_ttl_decremented(&packet(COMMON, *host))));
        }
    }
}

#[test]
fn new_sa_does_not_inherit_the_access_verdicts_of_an_earlier_sa_with_its_spi() {
    let mut bench = Bench::new();
    allow(&mut bench, &[udp_port(COMMON, 443)]);
    for (connection, passed) in [("free", 1), ("test", 0)] {
        let sa = ChildSaParameters {
            connection: connection.into(),
            ..parameters(0, Encapsulation::Esp)
        };
        bench.install_inbound(&sa, 0, HORIZON);
        assert_eq!(forwarded(&mut bench, &[request(4000)]), passed, "{connection}");
    }
}

#[test]
fn outer_header_follows_a_new_mac_address_of_the_peer_or_of_the_gateway() {
    let gateway = Ipv4Addr::new(198, 51, 100, 1);
    for (hop, prefix_length) in [(PEER, 24), (gateway, 32)] {
        let mut bench = Bench::new();
        (bench.tables.gateway, bench.tables.outside_prefix.length) = (Some(gateway), prefix_length);
        for mac in [1, 2].map(|last| MacAddr([2, 0, 0, 0, 7, last])) {
            bench.tables.neighbours.insert(hop.into(), mac);
            bench.publish();
            let left = bench.outbound(&[reply(1)]);
            assert_eq!(ethernet::View::parse(&left[0]).unwrap().destination(), mac);
        }
        bench.tables.neighbours.remove(&hop.into());
        bench.publish();
        assert!(bench.outbound(&[reply(1)]).is_empty());
    }
}

/// Returns how many of 10000 SAs lose their header template and their access verdicts through a
/// change of the tables, and whether the backends lose their rewrite records.
fn invalidated(change: impl FnOnce(&mut Tables)) -> (usize, usize, bool) {
    let old = Bench::new().tables;
    let mut new = old.clone();
    change(&mut new);
    let (before, after) = (&old.versions, Versions::after(&old, &new));
    let spis = (0..10_000).map(|n| Spi::new(0x1000 + n).unwrap());
    let groups =
        spis.clone().map(|spi| Groups::of(Ipv4Addr::from_bits(spi.get()).into(), spi.into()));
    let shards = spis.map(|spi| crate::control::versions::group_of_slot(spi.get() as usize));
    (
        groups.filter(|it| before.of_template(*it) != after.of_template(*it)).count(),
        shards.filter(|it| before.of_rules(*it) != after.of_rules(*it)).count(),
        before.of_deliveries() != after.of_deliveries(),
    )
}

#[test]
fn change_of_the_tables_invalidates_only_the_caches_that_it_affects() {
    let (newcomer, spi) = (IpAddr::from([198, 51, 100, 77]), Spi::new(0x1234).unwrap());
    let login = invalidated(|tables| {
        tables.generation += 1;
        tables.spd.insert(parameters(1, NAT).selectors, SaRef { worker: 0, slot: spi.into() });
        tables.access.set_connection(spi.into(), Some(ConnectionId::of("test")));
        tables.neighbours.insert(newcomer, PEER_MAC);
    });
    assert_eq!(login, (0, 0, false));
    let (templates, verdicts, records) =
        invalidated(|tables| _ = tables.path_mtus.insert(newcomer, 1400));
    assert!((1..100).contains(&templates) && verdicts == 0 && !records, "{templates}");
    let exception = SaException { connection: ConnectionId::of("other"), mapping: None };
    let moved = invalidated(|tables| tables.access.set_exception(spi.into(), Some(exception)));
    assert_eq!(moved, (40, 40, false));
    let new_rules = invalidated(|tables| tables.access = AccessTable::default());
    assert_eq!(new_rules, (10_000, 10_000, false));
    let lost_target = invalidated(|tables| tables.targets.by_id.get_mut(&1).unwrap().mac = None);
    assert_eq!(lost_target, (0, 0, true));
}

/// All tunnels of one cipher in `every_kind` have the same key and key length.
#[test]
fn one_burst_mixes_keys_and_key_lengths() {
    let composed = [
        (BlockMode::Cbc128, IntegrityAlgorithm::HmacSha1_96),
        (BlockMode::Cbc256, IntegrityAlgorithm::HmacSha512_256),
        (BlockMode::Ctr192, IntegrityAlgorithm::HmacSha384_192),
    ]
    .map(|(mode, integrity)| AeadAlgorithm::Composed(Composition { mode, integrity }));
    let algorithms = composed.iter().chain(AeadAlgorithm::ALL).cycle();
    let mut bench = Bench::new();
    let mut tunnels = Vec::new();
    for (n, &algorithm) in (1..=40_u8).zip(algorithms) {
        let key = |byte| SaKey::new(algorithm, &vec![byte; SaKey::keymat_len(algorithm)]).unwrap();
        let sa = parameters(n.into(), Encapsulation::Esp);
        let sa = ChildSaParameters { inbound_key: key(n), outbound_key: key(!n), ..sa };
        bench.install(&sa);
        bench.poll();
        tunnels.push((Peer::new(&sa), Ipv4Addr::new(10, 77, n, 7)));
    }
    let request = |host| frame::udp_packet(host, 4000, COMMON, 80, b"question");
    let reply = |host| frame::udp_packet(COMMON, 80, host, 4000, b"answer");
    let sealed: Vec<_> =
        tunnels.iter_mut().map(|(peer, host)| peer.seal(&request(*host))).collect();
    let arrived = bench.inbound(&sealed);
    let left = bench.outbound(&tunnels.iter().map(|(_, host)| reply(*host)).collect::<Vec<_>>());
    assert_eq!([arrived.len(), left.len()], [40; 2], "{:?}", bench.drops());
    for (((peer, host), arrived), left) in tunnels.iter_mut().zip(&arrived).zip(&left) {
        assert_eq!(packet_of(arrived), with_ttl_decremented(&request(*host)));
        assert_eq!(peer.open(left), Ok(with_ttl_decremented(&reply(*host))));
    }
}

/// RFC 6040, figure 4, within one run of one flow.
#[test]
fn every_ecn_combination_in_one_run_keeps_the_header_checksum() {
    let mut bench = Bench::new();
    let with_ecn = |ecn| {
        let mut packet = request(1);
        ipv4::set_ecn(&mut packet, ecn);
        packet
    };
    let (mut burst, mut expected) = (Vec::new(), Vec::new());
    for (inner, row) in [(0, &[0, 0, 0][..]), (1, &[1, 1, 1, 3]), (2, &[2, 1, 2, 3]), (3, &[3; 4])]
    {
        for outer in 0..4 {
            bench.peer.ecn = outer;
            burst.push(bench.peer.seal(&with_ecn(inner)));
        }
        expected.extend(row.iter().map(|ecn| with_ttl_decremented(&with_ecn(*ecn))));
    }
    let arrived: Vec<_> = bench.inbound(&burst).iter().map(|frame| packet_of(frame)).collect();
    assert_eq!(arrived, expected);
    assert_eq!(bench.drops(), [(DropReason::EcnCongested, 1)].into());
}

/// RFC 768 and RFC 8200, section 8.1.
#[test]
fn absent_udp_checksum_stays_absent_and_a_computed_one_is_never_zero() {
    use holdfast_packet::port_translation::End;
    for port in 0..=u16::MAX {
        let mut packet = request(1);
        packet[26..28].copy_from_slice(&[0x12, 0x34]);
        rewrite::set_port::<FlowKey>(&mut packet, End::Destination, port).unwrap();
        assert_ne!(packet[26..28], [0, 0]);
        packet[26..28].fill(0);
        rewrite::set_address::<FlowKey>(&mut packet, End::Source, Ipv4Addr::new(10, 77, 1, 10))
            .unwrap();
        assert_eq!(packet[26..28], [0, 0]);
    }
    let mut datagram = [0, 0, 0, 0, 0, 8, 0xff, 0xf7];
    udp::complete_checksum(&mut datagram);
    assert_eq!(datagram[6..], [0xff; 2]);
}
