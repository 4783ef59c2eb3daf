//! Tests of a partner that sees the service under another address (`map_local`, one-to-one).

use super::access_rules::udp_port;
use super::bench::*;
use super::ipv6::{self as v6, OWN};
use crate::{AccessTable, DropReason, Mapping, SaException, SaRef};
use holdfast_ipsec::{
    AccessRule, AddressRange, ChildSaParameters, ConnectionId, Encapsulation, LocalMaps, PrefixMap,
    RuleBook, Selectors, Spd, TrafficSelector, mapped_selectors,
};
use holdfast_packet::{Side, frame, icmp};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

/// The service address as the partner sees it.
const SEEN: Ipv4Addr = Ipv4Addr::new(172, 30, 5, 1);
/// The partner's host as the inside sees it with `map_remote`.
const MAPPED: Ipv4Addr = Ipv4Addr::new(10, 201, 1, 7);

fn map(peer: impl Into<IpAddr>, inside: impl Into<IpAddr>) -> PrefixMap {
    PrefixMap { peer: AddressRange::only(peer.into()), mapped: AddressRange::only(inside.into()) }
}

/// Installs an SA for all local addresses, with its mappings and rules, and returns its peer.
fn connect(
    bench: &mut Bench,
    local: PrefixMap,
    maps: &[PrefixMap],
    allow: Option<&[AccessRule]>,
) -> Peer {
    let all = [TrafficSelector::prefix(SEEN, 0).addresses, AddressRange::prefix_v6(v6::CLIENT, 0)];
    let hosts = [CLIENT.into(), v6::CLIENT.into()].map(AddressRange::only);
    let [all, hosts] = [all, hosts].map(|it| it.map(TrafficSelector::any_of).to_vec());
    let local = LocalMaps::new(vec![local], &[]);
    let remote = mapped_selectors(maps, &hosts);
    let selectors = Arc::new(Selectors { local: local.inside_selectors(&all), remote });
    let sa = ChildSaParameters {
        selectors: Selectors { local: all, remote: hosts },
        ..parameters(1, Encapsulation::Esp)
    };
    bench.install(&sa);
    let (name, spi) = (sa.connection.as_str(), sa.inbound_spi);
    let book = RuleBook::new([(name, allow, maps)]).with_local_maps([(name, &local)]);
    bench.tables.access = AccessTable::new(Arc::new(book));
    bench.tables.spd = Spd::new();
    bench.tables.spd.insert(Arc::clone(&selectors), SaRef { worker: 0, slot: spi.into() });
    let mapping = Some(Mapping { maps: maps.into(), local, selectors });
    let exception = SaException { connection: ConnectionId::of(name), mapping };
    bench.tables.access.set_exception(spi.into(), Some(exception));
    bench.publish();
    bench.poll();
    Peer::new(&sa)
}

/// Runs a test without and with `map_remote`, and passes it the inside address of the peer's host.
fn with_partner(test: impl Fn(&mut Bench, &mut Peer, Ipv4Addr)) {
    for (maps, host) in [(&[][..], CLIENT), (&[map(CLIENT, MAPPED)][..], MAPPED)] {
        let mut bench = v6::bench();
        let mut peer = connect(&mut bench, map(SEEN, COMMON), maps, Some(&[udp_port(COMMON, 80)]));
        test(&mut bench, &mut peer, host);
    }
}

#[test]
fn map_local_shows_a_service_only_under_its_mapped_address() {
    with_partner(|bench, peer, host| {
        let request = |from, to| frame::udp_packet(from, 4000, to, 80, b"?");
        let reply = |from, to| frame::udp_packet(from, 80, to, 4000, b"!");
        for _ in 0..2 {
            let arrived = bench.inbound(&[(); 2].map(|()| peer.seal(&request(CLIENT, SEEN))));
            assert_eq!(packet_of(&arrived[1]), with_ttl_decremented(&request(host, COMMON)));
            let left = bench.outbound(&[reply(COMMON, host)]);
            assert_eq!(peer.open(&left[0]), Ok(with_ttl_decremented(&reply(SEEN, CLIENT))));
        }
        assert!(bench.inbound(&[peer.seal(&request(CLIENT, COMMON))]).is_empty());
        assert!(bench.outbound(&[reply(SEEN, host)]).is_empty());
        let drops = [(DropReason::SelectorMismatch, 1), (DropReason::NoPolicy, 1)];
        assert_eq!(bench.drops(), drops.into());
    });
}

#[test]
fn map_local_translates_fragments_in_both_directions() {
    with_partner(|bench, peer, host| {
        let request = |from, to| frame::udp_packet(from, 7, to, 80, &[3; 1_000]);
        let pieces = cut(&request(CLIENT, SEEN), 400);
        let sealed: Vec<_> = pieces.iter().rev().map(|it| peer.seal(it)).collect();
        let whole = reassemble_frames(&bench.inbound(&sealed));
        assert_eq!(packet_of(&whole), with_ttl_decremented(&request(host, COMMON)));
        let reply = |from, to| frame::udp_packet(from, 80, to, 7, &[3; 1_470]);
        let left = bench.outbound(&[reply(COMMON, host)]);
        let pieces: Vec<_> = left.iter().map(|it| from_target(&peer.open(it).unwrap())).collect();
        let whole = reassemble_frames(&pieces);
        assert_eq!(packet_of(&whole), with_ttl_decremented(&reply(SEEN, CLIENT)));
    });
}

#[test]
fn map_local_translates_icmp_errors_and_their_quotes() {
    with_partner(|bench, peer, host| {
        let denied = frame::udp_packet(CLIENT, 1, SEEN, 22, b"?");
        assert!(bench.inbound(&[peer.seal(&denied)]).is_empty());
        let error = icmp::Repr::Unreachable { code: icmp::CODE_PROHIBITED, packet: &denied };
        let expected = with_ttl_decremented(&frame::icmp_packet(SEEN, CLIENT, &error));
        assert_eq!(peer.open(&bench.sent(Side::Outside)[0]), Ok(expected));

        let too_big = |from, to, quoted| {
            let packet = frame::udp_packet(quoted, 80, from, 1, b"?");
            let error = icmp::Repr::FragmentationNeeded { mtu: 1_300, packet: &packet };
            frame::icmp_packet(from, to, &error)
        };
        let arrived = bench.inbound(&[peer.seal(&too_big(CLIENT, SEEN, SEEN))]);
        assert_eq!(packet_of(&arrived[0]), with_ttl_decremented(&too_big(host, COMMON, COMMON)));
        assert!(bench.inbound(&[peer.seal(&too_big(CLIENT, SEEN, COMMON))]).is_empty());
    });
}

#[test]
fn map_local_translates_ipv6_addresses_in_both_directions() {
    let (mut bench, seen) = (v6::bench(), Ipv6Addr::new(0xfd99, 0, 0, 1, 0, 0, 0, 0x10));
    let mut peer = connect(&mut bench, map(seen, OWN.service), &[], None);
    let request = |to| frame::udp_packet_v6(v6::CLIENT, 1, to, 80, b"?");
    let reply = |from| frame::udp_packet_v6(from, 80, v6::CLIENT, 1, b"!");
    let arrived = bench.inbound(&[peer.seal(&request(seen))]);
    assert_eq!(v6::inner_of(&arrived[0]), v6::after_a_hop(&request(OWN.service)));
    let left = bench.outbound(&[reply(OWN.service)]);
    assert_eq!(peer.open(&left[0]), Ok(v6::after_a_hop(&reply(seen))));
}
