//! Tests of two partners with the same network, who both see inside hosts under one address.

use super::access_rules::{answers, udp_port};
use super::bench::*;
use super::source_nat::*;
use crate::{AccessTable, DropReason, Mapping, NatBlock, NatPeer, SaException, SaRef, WorkerEvent};
use holdfast_ipsec::{
    AccessRule, AddressRange, ChildSaParameters, ConnectionId, Encapsulation, LocalMaps, ManyToOne,
    PrefixMap, RuleBook, Selectors, TrafficSelector,
};
use holdfast_packet::tcp::FLAG_ACK;
use holdfast_packet::{Side, frame, ipv4};
use std::net::Ipv4Addr;
use std::sync::Arc;

pub(super) const HOST: End = (Ipv4Addr::new(10, 0, 2, 7), 5_000);
const NEIGHBOUR: End = (Ipv4Addr::new(10, 0, 2, 8), 5_000);
const SHARED: Ipv4Addr = Ipv4Addr::new(172, 30, 6, 1);
pub(super) const BLOCK: NatBlock = NatBlock { address: SHARED, first_port: 2_048 };
/// The first partner's [`ALICE`] as the inside sees her.
pub(super) const PARTNER: End = (Ipv4Addr::new(10, 201, 0, 7), ALICE.1);

/// Returns a worker without port blocks whose peer is the first partner, and the second partner.
pub(super) fn partners(allow: Option<&[AccessRule]>) -> (Bench, Peer) {
    let inside = TrafficSelector::prefix(HOST.0, 24);
    let local =
        LocalMaps::new(Vec::new(), &[ManyToOne { inside: inside.addresses, address: SHARED }]);
    let host = |address| vec![TrafficSelector::host(address)];
    let mut bench = Bench::new();
    bench.add_router();
    let book = RuleBook::new([("test", allow, &[][..])]).with_local_maps([("test", &local)]);
    bench.tables.access = AccessTable::new(Arc::new(book));
    let [first, second] = [0, 1].map(|n: u8| {
        let selectors = Selectors { local: host(SHARED), remote: host(CLIENT) };
        let sa =
            ChildSaParameters { selectors, ..parameters(u32::from(n) + 1, Encapsulation::Esp) };
        bench.install(&sa);
        let (spi, address) = (sa.inbound_spi, Ipv4Addr::new(10, 201, n, 7));
        let selectors = Arc::new(Selectors { local: vec![inside], remote: host(address) });
        bench.tables.spd.insert(Arc::clone(&selectors), SaRef { worker: 0, slot: spi.into() });
        let [peer, mapped] = [CLIENT, address].map(|it| AddressRange::only(it.into()));
        let mapping = Some(Mapping {
            maps: [PrefixMap { peer, mapped }].into(),
            local: local.clone(),
            selectors,
        });
        bench.tables.access.set_exception(
            spi.into(),
            Some(SaException { connection: ConnectionId::of("test"), mapping }),
        );
        let peer = NatPeer {
            holder: n.into(),
            address: None,
            previous: None,
            source_nat: false,
            is_site: false,
        };
        bench.tables.nat.set_peer(spi.into(), Some(peer));
        Peer::new(&sa)
    });
    bench.peer = first;
    bench.publish();
    bench.poll();
    (bench, second)
}

#[test]
fn many_to_one_translates_each_protocol_and_its_errors_for_one_partner_through_a_failover() {
    let ((mut owner, _), (mut bench, mut other)) = (partners(None), partners(None));
    owner.grant(BLOCK, 0);
    bench.grant(BLOCK, 0);
    for (request, reply) in PROTOCOLS {
        for host in [HOST, NEIGHBOUR] {
            let seen = source(&owner.download(&[request(host, PARTNER)])[0]);
            replicate(&owner.tables.nat, &bench.tables.nat);
            assert_eq!(bench.upload(&[reply(ALICE, seen)]), only(&reply(PARTNER, host)));
            assert_eq!(bench.download(&[request(host, PARTNER)]), only(&request(seen, ALICE)));
            assert_eq!(
                bench.upload(&[error(CLIENT, &request(seen, ALICE))]),
                only(&error(PARTNER.0, &request(host, PARTNER)))
            );
            assert_eq!(
                bench.download(&[error(ROUTER, &reply(PARTNER, host))]),
                only(&error(SHARED, &reply(ALICE, seen)))
            );
            assert!(bench.inbound(&[other.seal(&reply(ALICE, seen))]).is_empty());
        }
    }
    assert!(bench.upload(&[udp(ALICE, (SHARED, 22))]).is_empty());
    assert_eq!(bench.drops(), [(DropReason::NatNoMapping, 7)].into());
}

#[test]
fn many_to_one_waits_for_its_block_and_reports_too_big_to_the_inside_host() {
    let (mut bench, _) = partners(None);
    let mut sent = bench.download(&[long_udp(HOST, PARTNER, 1_500)]);
    assert!(matches!(
        bench.other_events()[..],
        [WorkerEvent::NatPortsLow { holder: 0, address: SHARED }]
    ));
    bench.grant(BLOCK, 0);
    sent.extend(answers(&mut bench));
    let seen = source(&bench.download(&[udp(HOST, PARTNER)])[0]);
    assert_fragments(&sent, &long_udp(seen, ALICE, 1_500));
    let too_long = [unfragmentable(&long_udp(HOST, PARTNER, 1_500))];
    assert!(bench.download(&too_long).is_empty());
    assert_eq!(packet_of(&bench.sent(Side::Inside)[0])[28..56], too_long[0][..28]);
}

#[test]
fn many_to_one_applies_access_rules_to_the_inside_host_also_for_fragments_in_any_order() {
    for order in 0..3 {
        let (mut bench, mut other) = partners(Some(&[udp_port(HOST.0, HOST.1)]));
        bench.grant(BLOCK, 0);
        let [allowed, denied] =
            [HOST, NEIGHBOUR].map(|it| source(&bench.download(&[udp(it, PARTNER)])[0]));
        let pieces = |to| permutations(&cut(&long_udp(ALICE, to, 2_000), 600))[order].clone();
        assert!(bench.upload(&pieces(denied)).is_empty());
        assert_eq!(source(&answers(&mut bench)[0]).0, SHARED);
        bench.now = bench.now.plus_secs(1);
        assert_fragments(&bench.upload(&pieces(allowed)), &long_udp(PARTNER, HOST, 2_000));
        assert_eq!(
            bench.drops(),
            [(DropReason::AccessDenied, 1), (DropReason::FragmentAlone, 3)].into()
        );
        let foreign: Vec<_> = pieces(allowed).iter().map(|it| other.seal(it)).collect();
        assert!(bench.inbound(&foreign).is_empty());
    }
}

#[test]
fn shared_port_that_passes_to_another_host_gets_that_hosts_access_rules() {
    let (mut bench, _) = partners(Some(&[udp_port(HOST.0, HOST.1)]));
    bench.grant(BLOCK, 0);
    let seen = source(&bench.download(&[udp(HOST, PARTNER)])[0]);
    for _ in 0..2 {
        assert_eq!(bench.upload(&[udp(ALICE, seen)]), only(&udp(PARTNER, HOST)));
    }
    for second in [1, 1_000] {
        bench.expire_at(second);
    }
    assert!(bench.upload(&[udp(ALICE, seen)]).is_empty());
    // Every port of the block now leads to a host that the rules do not allow.
    for port in 1..=64 {
        assert_eq!(bench.download(&[udp((NEIGHBOUR.0, port), PARTNER)]).len(), 1);
    }
    assert!(bench.upload(&[udp(ALICE, seen)]).is_empty());
    assert_eq!(
        bench.drops(),
        [(DropReason::NatNoMapping, 1), (DropReason::AccessDenied, 1)].into()
    );
}

#[test]
fn many_to_one_drops_a_cut_off_header_within_a_run_of_whole_ones() {
    let (mut bench, _) = partners(None);
    bench.grant(BLOCK, 0);
    let seen = source(&bench.download(&[tcp(HOST, PARTNER, FLAG_ACK)])[0]);
    let whole = tcp(ALICE, seen, FLAG_ACK);
    let header = ipv4::Repr::new(ALICE.0, seen.0, ipv4::PROTOCOL_TCP, 0);
    let cut_off = frame::ipv4_packet(&header, &whole[ipv4::HEADER_LEN..][..8]);
    let [expected] = only(&tcp(PARTNER, HOST, FLAG_ACK));
    assert_eq!(bench.upload(&[whole.clone(), cut_off, whole]), [expected.clone(), expected]);
    assert_eq!(bench.drops(), [(DropReason::NatNoMapping, 1)].into());
}
