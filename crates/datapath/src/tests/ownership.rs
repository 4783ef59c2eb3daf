//! Tests that an SA carries only the traffic that its connection owns, whatever it has negotiated.

use super::bench::*;
use super::ipv6::{self as v6, OWN};
use super::sites::{Sites, Tunnel, networks};
use crate::{AccessTable, DropReason, WorkerEvent};
use holdfast_ipsec::{
    AddressRange, ChildSaParameters, ConnectionId, Encapsulation, RuleBook, Selectors, Spd,
    TrafficSelector,
};
use holdfast_packet::{frame, icmp, ipv4};
use std::net::Ipv4Addr;
use std::sync::Arc;

const OTHER_HOST: Ipv4Addr = Ipv4Addr::new(10, 77, 9, 9);

fn around(length: u8) -> TrafficSelector {
    TrafficSelector::prefix(CLIENT, length)
}

fn sa(n: u32, connection: &str, remote: &[TrafficSelector]) -> ChildSaParameters {
    let mut sa = parameters(n, Encapsulation::Esp);
    (sa.selectors.remote, sa.connection) = (remote.to_vec(), connection.into());
    sa
}

/// Publishes connections with these remote selectors, as the controller does after a change.
fn configure(bench: &mut Bench, remote: &[(&str, TrafficSelector)], sas: &[&ChildSaParameters]) {
    let local = [COMMON.into(), OWN.service.into()].map(AddressRange::only);
    let local = local.map(TrafficSelector::any_of);
    let book = RuleBook::new(remote.iter().map(|(name, _)| (*name, None, &[][..])));
    let all = remote
        .iter()
        .map(|(name, remote)| (*name, [&local[..], std::slice::from_ref(remote)], None));
    bench.tables.access = AccessTable::new(Arc::new(book.with_selectors(all, [])));
    bench.tables.access.check_selectors();
    for sa in sas {
        bench
            .tables
            .access
            .set_connection(sa.inbound_spi.into(), Some(ConnectionId::of(&sa.connection)));
    }
    bench.publish();
    bench.poll();
}

/// Returns whether the peer can send from `host`, and whether it gets the packets for `host`.
fn carries(bench: &mut Bench, peer: &mut Peer, host: Ipv4Addr) -> [bool; 2] {
    let sent = bench.inbound(&[peer.seal(&frame::udp_packet(host, 4000, COMMON, 80, b"?"))]);
    let left = bench.outbound(&[frame::udp_packet(COMMON, 80, host, 4000, b"!")]);
    [!sent.is_empty(), left.first().is_some_and(|frame| peer.open(frame).is_ok())]
}

#[test]
fn wider_connection_never_carries_a_narrower_connections_address_whatever_it_negotiated() {
    let hosts = [around(32), TrafficSelector::host(OTHER_HOST)];
    for negotiated in [&[around(0)][..], &[around(16)], &hosts] {
        let (wide, partner) = (sa(0, "wide", negotiated), sa(1, "partner", &[around(24)]));
        let (mut bench, mut peer) = (Bench::with_sas(&wide), Peer::new(&wide));
        assert_eq!(carries(&mut bench, &mut peer, CLIENT), [true; 2]);
        let connections = [("wide", around(0)), ("partner", around(24))];
        configure(&mut bench, &connections, &[&wide, &partner]);
        // The allowed source comes first, so that a cached verdict would let the other one pass.
        assert_eq!(carries(&mut bench, &mut peer, OTHER_HOST), [true; 2]);
        assert_eq!(carries(&mut bench, &mut peer, CLIENT), [false; 2]);
        let expected = [(DropReason::SelectorMismatch, 1), (DropReason::NoPolicy, 1)];
        assert_eq!(bench.drops(), expected.into());
        bench.install(&partner);
        bench.publish();
        assert_eq!(carries(&mut bench, &mut Peer::new(&partner), CLIENT), [true; 2]);
        assert_eq!(carries(&mut bench, &mut peer, CLIENT), [false; 2]);
    }
}

#[test]
fn packet_for_an_on_demand_partner_inside_a_wider_tunnel_is_reported_to_the_controller() {
    let wide = sa(0, "wide", &[around(0)]);
    let (mut bench, mut awaited) = (Bench::with_sas(&wide), Spd::new());
    awaited.insert(Selectors { remote: vec![around(24)], ..wide.selectors.clone() }, ());
    bench.tables.on_demand = Arc::new(awaited);
    configure(&mut bench, &[("wide", around(0)), ("partner", around(24))], &[&wide]);
    assert!(bench.outbound(&[reply(1)]).is_empty());
    assert!(bench.events().iter().any(|event| matches!(event, WorkerEvent::Acquire { .. })));
}

#[test]
fn icmp_error_passes_only_if_neither_its_source_nor_its_quote_belongs_to_a_narrower_connection() {
    let wide = sa(0, "wide", &[around(16)]);
    let (mut bench, mut peer) = (Bench::with_sas(&wide), Peer::new(&wide));
    configure(&mut bench, &[("wide", around(16)), ("partner", around(24))], &[&wide]);
    let router = Ipv4Addr::new(203, 0, 113, 1);
    let too_big = |from, to, packet: &[u8]| {
        frame::icmp_packet(from, to, &icmp::Repr::FragmentationNeeded { mtu: 1_300, packet })
    };
    for (from, about, passes) in
        [(router, OTHER_HOST, 1), (CLIENT, OTHER_HOST, 0), (OTHER_HOST, CLIENT, 0)]
    {
        let error = too_big(from, COMMON, &frame::udp_packet(COMMON, 80, about, 1, b"?"));
        assert_eq!(bench.inbound(&[peer.seal(&error)]).len(), passes, "{from} about {about}");
    }
    for (host, passes) in [(OTHER_HOST, 1), (CLIENT, 0)] {
        let error = too_big(router, host, &frame::udp_packet(host, 1, COMMON, 80, b"?"));
        assert_eq!(bench.outbound(&[error]).len(), passes, "to {host}");
    }
}

#[test]
fn ipv6_and_transport_mode_addresses_belong_to_the_narrowest_connection() {
    let network = |length| TrafficSelector::any_of(AddressRange::prefix_v6(v6::CLIENT, length));
    let tunnel = v6::parameters_v6(Encapsulation::Esp);
    let (mut bench, mut peer) = (v6::bench(), Peer::new(&tunnel));
    for (partner, passes) in [(network(48), 1), (network(96), 0)] {
        configure(&mut bench, &[("test", network(64)), ("partner", partner)], &[&tunnel]);
        let request = frame::udp_packet_v6(v6::CLIENT, 4000, OWN.service, 80, b"?");
        assert_eq!(bench.inbound(&[peer.seal(&request)]).len(), passes);
        assert_eq!(bench.outbound(&[v6::reply_v6(4000)]).len(), passes);
    }
    let host = transport(0, Encapsulation::Esp, PEER);
    let (mut bench, mut peer) = (Bench::with_sas(&host), Peer::new(&host));
    for (length, passes) in [(16, true), (28, false)] {
        let [own, partner] = [24, length].map(|it| TrafficSelector::prefix(PEER, it));
        configure(&mut bench, &[("test", own), ("partner", partner)], &[&host]);
        assert_eq!(carries(&mut bench, &mut peer, PEER), [passes; 2]);
    }
}

#[test]
fn sa_carries_only_the_addresses_and_ports_that_its_connection_still_has() {
    let wide = sa(0, "test", &[around(16)]);
    let (mut bench, mut peer) = (Bench::with_sas(&wide), Peer::new(&wide));
    let port =
        |port| TrafficSelector { protocol: ipv4::PROTOCOL_UDP, ports: (port, port), ..around(16) };
    for (remote, expected) in [
        (around(24), [true, false]),
        (port(4001), [false, false]),
        (port(4000), [true, true]),
        (around(16), [true, true]),
    ] {
        configure(&mut bench, &[("test", remote)], &[&wide]);
        let found = [CLIENT, OTHER_HOST].map(|host| carries(&mut bench, &mut peer, host));
        assert_eq!(found, expected.map(|it| [it; 2]), "{remote:?}");
    }
}

#[test]
fn backup_tunnel_with_narrower_selectors_does_not_displace_a_partly_covered_primary() {
    let (backup, primary) = (sa(0, "backup", &[around(24)]), sa(1, "primary", &[around(16)]));
    let mut bench = Bench::with_sas(&backup);
    bench.install(&primary);
    configure(&mut bench, &[("backup", around(24)), ("primary", around(24))], &[&backup, &primary]);
    assert_eq!(carries(&mut bench, &mut Peer::new(&primary), CLIENT), [true; 2]);
}

#[test]
fn nested_ranges_select_the_same_tunnel_whether_or_not_any_sa_is_too_wide() {
    // The second tunnel is newer. Its SA has only the first of its configured ranges. The third
    // makes the ranges of different connections nest in every case.
    for (older, newer, expected) in [
        ("10.1.2.0/28", "10.1.2.0/24 10.1.2.0/28", 1),
        ("10.1.2.0/28", "10.1.2.0/24", 0),
        ("10.1.2.0/24", "10.1.2.0/28", 1),
    ] {
        let tunnels = [(0, older), (1, &newer[..11]), (2, "10.0.0.0/8")];
        let tunnels = tunnels.map(|(site, remote)| Tunnel::policy(site, remote));
        let mut sites = Sites::new(1, tunnels);
        let policies = sites.tables.spd.clone();
        sites.tunnels[1].configured.remote = networks(newer);
        sites.configure();
        sites.tables.spd = policies;
        for _ in 0..2 {
            assert_eq!(sites.tunnel_for("192.0.2.1:7", "10.1.2.5:7"), Some(expected), "{newer}");
            sites.tables.access.check_selectors();
        }
    }
}
