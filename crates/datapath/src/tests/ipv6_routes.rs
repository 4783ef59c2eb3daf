//! Tests of IPv6 next hops on the inside network, and of MLD queries.

use super::bench::*;
use super::ipv6 as v6;
use crate::{DropReason, HostTable, MachineRoutes, OutsideV6, Prefix, WorkerEvent};
use holdfast_packet::route::{MachineRoute, NextHop};
use holdfast_packet::{MacAddr, Nanos, Side, frame, mld, ndp};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

const ROUTER: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
const ROUTER_MAC: MacAddr = MacAddr([2, 0, 0, 0, 6, 1]);
const HOST_MAC: MacAddr = MacAddr([2, 0, 0, 0, 6, 2]);

fn address(text: &str) -> Ipv6Addr {
    text.parse().unwrap()
}

/// Returns a worker with the inside network fd00::/64, of which it knows only the router.
fn routed_bench() -> Bench {
    let mut bench = v6::full_tunnel_bench();
    let routes = &mut bench.tables.inside_routes;
    routes.hosts_v6 = vec![Prefix { address: v6::OWN.inside.into(), length: 64 }];
    routes.gateway_v6 = Some(ROUTER);
    routes.neighbours.insert(ROUTER.into(), ROUTER_MAC);
    bench.publish();
    bench
}

/// Sends a peer's datagram, and returns the MAC address for which it leaves.
fn send(bench: &mut Bench, from: Ipv6Addr, to: Ipv6Addr, port: u16) -> Option<MacAddr> {
    let sealed = bench.peer.seal(&frame::udp_packet_v6(from, 1, to, port, b"hello"));
    bench.inbound(&[sealed]).first().map(|frame| destination(frame))
}

fn requested_hosts(bench: &Bench) -> Vec<IpAddr> {
    let host = |event: WorkerEvent| match event {
        WorkerEvent::Resolve { side: Side::Inside, address } => Some(address),
        _ => None,
    };
    bench.other_events().into_iter().filter_map(host).collect()
}

fn punted_frames(bench: &Bench) -> Vec<Vec<u8>> {
    let frame = |event: WorkerEvent| match event {
        WorkerEvent::Punt { frame, .. } => Some(frame.into_vec()),
        _ => None,
    };
    bench.other_events().into_iter().filter_map(frame).collect()
}

#[test]
fn ipv6_goes_to_its_own_router_and_to_on_link_hosts_once_they_are_resolved() {
    let (mut bench, host) = (routed_bench(), address("fd00::53"));
    assert_eq!(send(&mut bench, v6::CLIENT, address("2001:db8:9::1"), 53), Some(ROUTER_MAC));
    assert_eq!(send(&mut bench, v6::CLIENT, host, 53), None);
    assert_eq!(bench.dropped(DropReason::NeighbourUnresolved), 1);
    assert_eq!(requested_hosts(&bench), [IpAddr::V6(host)]);

    bench.tables.inside_routes.neighbours.insert(host.into(), HOST_MAC);
    bench.publish();
    assert_eq!(send(&mut bench, v6::CLIENT, host, 53), Some(HOST_MAC));

    // Only a change of the networks outdates the remembered destination here.
    bench.tables.inside_routes.hosts_v6.clear();
    bench.publish();
    assert_eq!(send(&mut bench, v6::CLIENT, host, 53), Some(ROUTER_MAC));
}

#[test]
fn scan_of_an_ipv6_network_causes_few_solicitations_and_leaves_other_peers_theirs() {
    let mut bench = routed_bench();
    let host = |number| Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 7, number);
    for number in 0..100 {
        send(&mut bench, v6::CLIENT, host(number), 53);
    }
    assert_eq!(requested_hosts(&bench).len(), 8);

    send(&mut bench, address("fd77::11"), host(200), 53);
    assert_eq!(requested_hosts(&bench), [IpAddr::V6(host(200))]);

    bench.now = bench.now.plus_ms(250);
    send(&mut bench, v6::CLIENT, host(201), 53);
    assert_eq!(requested_hosts(&bench), [IpAddr::V6(host(201))]);
}

#[test]
fn peers_follow_the_machines_ipv6_routes() {
    let (mut bench, second) = (routed_bench(), IpAddr::V6(address("fe80::2")));
    let routes = [
        ("::", 0, NextHop::Router(address("fe80::9").into())),
        ("fd00::7", 128, NextHop::Local),
        ("fd20::", 48, NextHop::Router(second)),
        ("fd20:0:0:9::", 64, NextHop::Closed),
    ]
    .map(|(first, length, next_hop)| MachineRoute {
        network: address(first).into(),
        length,
        next_hop,
    });
    let routes = Some(MachineRoutes::new(routes.into()).into());
    bench.tables.host =
        Some(Box::new(HostTable { routes, cluster_ports: vec![7_000], ..HostTable::default() }));
    bench.tables.member.v4 = [Some(Ipv4Addr::new(192, 0, 2, 7)); 2];
    bench.tables.member.is_shared = [true; 2];
    bench.tables.inside_routes.neighbours.insert(second, HOST_MAC);
    bench.publish();

    for (to, port, hop) in [
        // The controller chooses the default router.
        ("2001:db8:9::1", 22, Some(ROUTER_MAC)),
        ("fd20::1", 22, Some(HOST_MAC)),
        ("fd20:0:0:9::1", 22, None),
        ("fd00::7", 22, Some(INSIDE_MAC)),
        ("fd00::7", 7_000, None),
    ] {
        assert_eq!(send(&mut bench, v6::CLIENT, address(to), port), hop, "[{to}]:{port}");
    }

    bench.tables.inside_routes.ignores_machine_v6 = true;
    bench.publish();
    for to in ["fd20::1", "fd20:0:0:9::1"] {
        assert_eq!(send(&mut bench, v6::CLIENT, address(to), 22), Some(ROUTER_MAC), "{to}");
    }
}

#[test]
fn unsolicited_advertisement_of_the_ipv6_router_reaches_the_controller() {
    let mut bench = routed_bench();
    let news = ndp::Advertisement::unsolicited(HOST_MAC, ROUTER).frame(None, HOST_MAC);
    bench.receive(Side::Inside, &news);
    bench.poll();
    assert_eq!(punted_frames(&bench), [news.to_vec()]);
}

#[test]
fn valid_mld_queries_reach_the_controller_of_a_standby_from_both_networks() {
    let (mut bench, common) = (v6::bench(), address("2001:db8:1::100"));
    let prefix = Prefix { address: common.into(), length: 64 };
    bench.tables.outside_v6 = Some(OutsideV6 { common, prefix, gateway: None });
    bench.publish();
    bench.lease.set(Nanos::ZERO);

    let query = mld::Query { group: None, is_v1: false }.frame(ROUTER_MAC);
    let mut forwarded = query.clone();
    // The hop limit.
    forwarded[21] = 2;
    for side in Side::ALL {
        bench.receive(side, &query);
        bench.receive(side, &forwarded);
        bench.poll();
        assert_eq!(punted_frames(&bench), std::slice::from_ref(&query), "{side:?}");
    }
    assert_eq!(bench.dropped(DropReason::IcmpMalformed), 2);
}
