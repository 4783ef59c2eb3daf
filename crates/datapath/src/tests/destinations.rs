//! Tests that a worker's cache of destinations follows every change of the tables.

use super::bench::*;
use super::services::{configure, service};
use super::source_nat::{ALICE, ROUTER, udp};
use crate::{
    AccessTable, FurtherCommon, HostTable, MachineRoutes, NatBlock, NatPeer, Prefix,
    ServiceDefinition,
};
use holdfast_ipsec::{ConnectionOptions, RuleBook, Spi, TrafficSelector};
use holdfast_packet::route::{MachineRoute, NextHop};
use std::net::Ipv4Addr;
use std::sync::Arc;

const SERVER: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 7);
const NETWORK: Prefix = Prefix { address: std::net::IpAddr::V4(SERVER), length: 24 };

fn close_route(bench: &mut Bench) {
    let route = MachineRoute { network: SERVER.into(), length: 32, next_hop: NextHop::Closed };
    let routes = Some(Arc::new(MachineRoutes::new(vec![route])));
    bench.tables.host = Some(Box::new(HostTable { routes, ..HostTable::default() }));
}

fn use_for_nat(bench: &mut Bench) {
    let peer = NatPeer {
        holder: 1,
        address: Some(SERVER),
        previous: None,
        source_nat: true,
        is_site: false,
    };
    bench.tables.nat.set_peer(Spi::new(0x7000).unwrap().into(), Some(peer));
    bench.tables.nat.add_block(NatBlock { address: SERVER, first_port: 1_024 }, 1);
}

fn put_behind_tunnel(bench: &mut Bench) {
    let remote = [TrafficSelector::prefix(SERVER, 24)];
    let book = RuleBook::new([("test", None, &[][..])])
        .with_selectors([("test", [&[][..], &remote[..]], None)], [])
        .with_options([("test", ConnectionOptions::default())]);
    bench.tables.access = AccessTable::new(Arc::new(book));
}

#[test]
fn known_destination_follows_every_change_of_the_tables() {
    let changes: [fn(&mut Bench); 14] = [
        |it| _ = it.tables.inside_routes.neighbours.insert(ROUTER.into(), target_mac(2)),
        |it| it.tables.inside_routes.neighbours.clear(),
        |it| it.tables.inside_routes.gateway = None,
        |it| it.tables.inside_routes.hosts = Some(NETWORK),
        |it| it.tables.inside_routes.members = vec![SERVER.into()],
        |it| it.tables.member.v4 = [Some(SERVER); 2],
        |it| it.tables.inside = SERVER,
        |it| it.tables.service = SERVER,
        |it| it.tables.more_services = [SERVER.into()].into(),
        |it| {
            let further = FurtherCommon { address: SERVER.into(), prefix: NETWORK, gateway: None };
            it.tables.further_commons = [further].into();
        },
        |it| {
            let own = ServiceDefinition { addresses: vec![SERVER.into()], ..service(1_024, &[2]) };
            configure(it, vec![own], &[2]);
        },
        close_route,
        use_for_nat,
        put_behind_tunnel,
    ];
    // The next hop and the source address, which shows whether source NAT was applied.
    let send = |bench: &mut Bench| {
        let frame = bench.peer.seal(&udp(ALICE, (SERVER, 1_024)));
        let sent = bench.inbound(&[frame]);
        sent.first().map(|frame| (destination(frame), packet_of(frame)[12..16].to_vec()))
    };
    for (n, change) in changes.into_iter().enumerate() {
        let [mut warm, mut fresh] = [(); 2].map(|()| Bench::with_source_nat());
        let before = [send(&mut warm), send(&mut warm)];
        assert!(before[0].is_some() && before[0] == before[1]);
        let [cached, expected] = [&mut warm, &mut fresh].map(|bench| {
            change(bench);
            bench.publish();
            send(bench)
        });
        assert_ne!(expected, before[0], "change {n} has no effect");
        assert_eq!(cached, expected, "change {n}");
    }
}
