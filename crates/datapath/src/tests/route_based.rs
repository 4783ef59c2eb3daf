//! Tests of routes, ECMP and source validation for route-based tunnels.

use super::access_rules::udp_port;
use super::bench::*;
use super::sites::*;
use super::source_nat::{error, long_udp, source, tcp, udp, unfragmentable};
use super::tunnel::{segment_size, syn};
use crate::{Affinity, DropReason, NatBlock, NatPeer, Route, RoutePath, SaRef, WorkerCommand};
use holdfast_ipsec::{PrefixMap, Spi};
use holdfast_packet::tcp::FLAG_SYN;
use holdfast_packet::{Flow, FlowKey, Nanos, frame, icmp, ipv4};
use std::collections::BTreeSet;
use std::sync::Arc;

const HOST: &str = "10.1.0.5:7";
const STRANGER: &str = "10.1.2.5:7";

/// Returns two tunnels to one site, and one to a site with more specific routes.
fn two_sites(workers: u32) -> Sites {
    let tunnels =
        [(0, 1), (1, 1), (2, 2)].map(|(n, site)| Tunnel::routed(n, site, "10.0.0.0/12 fd10::/16"));
    let mut sites = Sites::new(workers, tunnels);
    sites.route("10.1.0.0/16", &[(0, 5), (1, 2)]);
    sites.route("10.1.2.0/24", &[(2, 0)]);
    sites.route("fd10::/32", &[(0, 0)]);
    sites.route("fd10:0:2::/48", &[(2, 0)]);
    sites
}

#[test]
fn packets_from_local_networks_take_the_best_tunnel_of_their_route() {
    let mut sites = two_sites(2);
    let v4 = [HOST, STRANGER, "10.2.0.1:7"].map(|to| sites.tunnel_for(SERVICE, to));
    assert_eq!(v4, [Some(1), Some(2), None]);
    let v6 = ["[fd10::1]:7", "[fd10:0:2::1]:7", "[fd10:1::1]:7"];
    assert_eq!(v6.map(|to| sites.tunnel_for("[fd00::1]:7", to)), [Some(0), Some(2), None]);
    assert_eq!(sites.tunnel_for("203.0.113.1:7", HOST), None);
    assert_eq!(sites.drops(), [(DropReason::NoPolicy, 3)].into());
    let from_router = error([203, 0, 113, 1].into(), &datagram(HOST, SERVICE));
    assert!(matches!(sites.host_sends(&from_router)[..], [Sent::Tunnel(1, _)]));
}

#[test]
fn source_is_accepted_on_every_tunnel_of_its_site_and_on_no_other() {
    let mut sites = two_sites(1);
    let about_host = datagram(SERVICE, HOST);
    for (packet, expected) in [
        (datagram(HOST, SERVICE), [true, true, false]),
        (datagram(STRANGER, SERVICE), [false, false, true]),
        (datagram("10.2.0.1:7", SERVICE), [false; 3]),
        (datagram(HOST, "203.0.113.1:7"), [false; 3]),
        (datagram("[fd10::1]:7", "[fd00::1]:7"), [true, true, false]),
        (datagram("[fd10:0:2::1]:7", "[fd00::1]:7"), [false, false, true]),
        (cut(&long_udp(end(HOST), end(SERVICE), 200), 100).remove(0), [true, true, false]),
        (error([169, 254, 0, 1].into(), &about_host), [true, true, false]),
        (error(end(STRANGER).0, &about_host), [false; 3]),
        (
            frame::icmp_packet(
                end(HOST).0,
                [203, 0, 113, 1].into(),
                &icmp::Repr::TimeExceeded { packet: &about_host },
            ),
            [false; 3],
        ),
    ] {
        assert_eq!([0, 1, 2].map(|n| sites.reaches_inside(n, &packet)), expected, "{packet:?}");
    }
    assert!(sites.drops().into_keys().eq([DropReason::SelectorMismatch]));
}

#[test]
fn changes_of_routes_and_local_networks_apply_to_established_flows() {
    let (mut sites, packet) = (two_sites(1), datagram(HOST, SERVICE));
    assert!(sites.reaches_inside(0, &packet));
    sites.route("10.1.0.0/24", &[(2, 0)]);
    assert_eq!([0, 2].map(|n| sites.reaches_inside(n, &packet)), [false, true]);
    sites.tunnels[2].configured.local = networks("192.0.2.0/24");
    sites.configure();
    assert!(!sites.reaches_inside(2, &packet));
    sites.tables.access.check_selectors();
    assert_eq!(sites.tunnel_for(SERVICE, HOST), None);
}

#[test]
fn nested_policy_based_and_route_based_connections_keep_their_addresses_while_down() {
    let tunnels = [
        Tunnel::policy(0, "10.0.0.0/8"),
        Tunnel::routed(1, 1, "10.1.0.0/16"),
        Tunnel::policy(2, "10.1.2.0/24"),
    ];
    let mut sites = Sites::new(1, tunnels);
    assert_eq!([HOST, STRANGER].map(|to| sites.tunnel_for(SERVICE, to)), [None, Some(2)]);
    sites.route("10.1.0.0/16", &[(1, 0)]);
    let down = sites.sa(2);
    sites.tables.spd.retain(|sa| *sa != down);
    assert_eq!([HOST, STRANGER].map(|to| sites.tunnel_for(SERVICE, to)), [Some(1), None]);
    let passes = [(1, HOST), (1, STRANGER), (0, HOST)]
        .map(|(n, from)| sites.reaches_inside(n, &datagram(from, SERVICE)));
    assert_eq!(passes, [true, false, false]);
}

#[test]
fn esp_that_a_router_sends_back_into_its_own_tunnel_is_not_fragmented() {
    let tunnel = Tunnel::routed(0, 1, "0.0.0.0/0");
    let remote = tunnel.sa.remote;
    let mut sites = Sites::new(1, [tunnel]);
    sites.route(&format!("{remote}/32"), &[(0, 0)]);
    let (own, peer) = (end(SERVICE).0, end(&format!("{remote}:4500")));
    let esp = ipv4::Repr::new(own, peer.0, ipv4::PROTOCOL_ESP, 0);
    for (mut packet, fragments) in [
        (long_udp((own, 7), peer, 1_470), 2),
        (long_udp((own, 4_500), peer, 1_470), 0),
        (frame::ipv4_packet(&esp, &[1; 1_470]), 0),
    ] {
        ipv4::allow_fragmentation(&mut packet);
        assert_eq!(sites.host_sends(&packet).len(), fragments);
    }
    assert_eq!(sites.drops(), [(DropReason::TooBig, 2)].into());
}

#[test]
fn policy_wins_over_a_route_for_the_same_network() {
    let mut sites =
        Sites::new(1, [Tunnel::policy(0, "10.1.0.0/16"), Tunnel::routed(1, 1, "10.1.0.0/16")]);
    sites.route("10.1.0.0/24", &[(1, 0)]);
    assert_eq!(sites.tunnel_for(SERVICE, HOST), Some(0));
    sites.tables.spd.retain(|_| false);
    assert_eq!(sites.tunnel_for(SERVICE, HOST), Some(1));
}

#[test]
fn workers_use_all_tunnels_of_equal_rank() {
    let mut sites = two_sites(2);
    sites.route("10.1.0.0/24", &[(0, 0), (1, 0)]);
    let used = (1..20).map(|port| sites.tunnel_for(SERVICE, &format!("10.1.0.5:{port}")));
    assert_eq!(used.collect::<BTreeSet<_>>(), [Some(0), Some(1)].into());
}

#[test]
fn ecmp_shares_flows_evenly_and_moves_only_those_of_a_lost_tunnel() {
    let selectors = Arc::new(Tunnel::policy(0, "10.0.0.0/8").configured);
    let choices = |tunnels: &[u32], first_spi: u32| -> Vec<u32> {
        let path = |n: &u32| {
            let sa = SaRef { worker: *n, slot: Spi::new(first_spi + n).unwrap().into() };
            RoutePath::new((*n).into(), n / 4, sa, Arc::clone(&selectors))
        };
        let route = Route::new(1, tunnels.iter().map(path).collect());
        let flow = FlowKey::parse(&reply(0)).unwrap();
        let flows = (0..4_000).map(|dst_port| Flow::V4(FlowKey { dst_port, ..flow }));
        flows.map(|flow| route.select(&flow, |_| true).unwrap().worker).collect()
    };
    let before = choices(&[0, 1, 2, 3, 4], 1_000);
    let shares = [0, 1, 2, 3].map(|n| before.iter().filter(|it| **it == n).count());
    assert!(shares.iter().all(|share| (880..=1_120).contains(share)), "{shares:?}");
    assert_eq!(choices(&[3, 1, 0, 2], 2_000), before, "new SAs, and no backup tunnel");
    assert!(
        before.iter().zip(choices(&[0, 1, 3], 1_000)).all(|(old, new)| *old == new || *old == 2)
    );
}

#[test]
fn routes_work_with_mapped_prefixes_and_access_rules() {
    let mut tunnel = Tunnel::routed(0, 1, "192.168.0.0/16");
    tunnel.maps = vec![PrefixMap { peer: range("192.168.0.0/16"), mapped: range("10.1.0.0/16") }];
    tunnel.allow = Some(vec![udp_port(COMMON, 80)]);
    let (mut sites, own) = (Sites::new(1, [tunnel]), "192.168.0.5:7");
    sites.route("10.1.0.0/24", &[(0, 0)]);
    let arrived = single(sites.peer_sends(0, &datagram(own, SERVICE)));
    assert_eq!(arrived, with_ttl_decremented(&datagram(HOST, SERVICE)));
    let left = single(sites.host_sends(&datagram(SERVICE, HOST)));
    assert_eq!(left, with_ttl_decremented(&datagram(SERVICE, own)));
    for forged in ["192.168.1.5:7", HOST] {
        assert_eq!(sites.peer_sends(0, &datagram(forged, SERVICE)), []);
    }
    let refusal = sites.peer_sends(0, &datagram(own, "198.51.100.100:81"));
    assert!(matches!(refusal[..], [Sent::Tunnel(0, _)]));
    assert_eq!(
        sites.drops(),
        [(DropReason::SelectorMismatch, 2), (DropReason::AccessDenied, 1)].into()
    );
}

#[test]
fn source_nat_follows_the_route_but_does_not_reach_a_bgp_neighbour() {
    let (mut sites, router) = (two_sites(1), end("192.0.2.1:179"));
    for spi in [0, 1].map(|n| sites.tunnels[n].sa.inbound_spi) {
        let peer = NatPeer {
            holder: 1,
            address: Some(INSIDE),
            previous: None,
            source_nat: true,
            is_site: false,
        };
        sites.tables.nat.set_peer(spi.into(), Some(peer));
    }
    sites.tables.nat.add_block(NatBlock { address: INSIDE, first_port: 1_024 }, 1);
    sites.tables.bgp_neighbours = [router.0.into()].into();
    let seen = source(&single(sites.peer_sends(0, &udp(end(HOST), router))));
    assert_eq!(seen.0, INSIDE);
    for n in [1, 0] {
        sites.route("10.1.0.0/24", &[(n, 0)]);
        let restored = with_ttl_decremented(&udp(router, end(HOST)));
        assert_eq!(sites.host_sends(&udp(router, seen)), [Sent::Tunnel(n, restored)]);
    }
    assert_eq!(sites.peer_sends(0, &tcp(end(HOST), router, FLAG_SYN)), []);
}

#[test]
fn identity_affinity_treats_a_site_as_one_peer() {
    let tables = two_sites(1).tables;
    let [first, second, other] = [HOST, "10.1.9.9:9", STRANGER].map(|from| {
        let flow = Flow::V4(FlowKey::parse(&datagram(from, SERVICE)).unwrap());
        Affinity::Identity.hash(&flow, 1, tables.peer_identities())
    });
    assert!(first == second && first != other);
}

#[test]
fn routed_packet_is_held_during_a_switchover() {
    let mut sites = two_sites(1);
    sites.workers[0].command(WorkerCommand::Hold { until: Nanos::MAX });
    assert_eq!(sites.tunnel_for(SERVICE, HOST), None);
    sites.workers[0].command(WorkerCommand::Serve);
    assert!(matches!(sites.run()[..], [Sent::Tunnel(1, _)]));
}

#[test]
fn tunnel_mtu_and_tcp_mss_apply_to_existing_sas_of_either_kind() {
    let tunnels = [Tunnel::routed(0, 1, "10.1.0.0/24"), Tunnel::policy(1, "10.1.2.0/24")];
    let mut sites = Sites::new(1, tunnels);
    sites.route("10.1.0.0/24", &[(0, 0)]);
    for (n, host) in [HOST, STRANGER].map(end).into_iter().enumerate() {
        let long = |len| unfragmentable(&long_udp(end(SERVICE), host, len));
        assert_eq!(single(sites.host_sends(&long(1_301))).len(), 1_301);
        for (clamps, tcp_mss, expected) in
            [(true, None, 1_260), (true, Some(1_400), 1_260), (false, Some(1_200), 1_200)]
        {
            let options = &mut sites.tunnels[n].options;
            (options.tunnel_mtu, options.tcp_mss) = (Some(1_300), tcp_mss);
            sites.tables.tunnel.clamp_segment_size = clamps;
            sites.configure();
            let request = single(sites.peer_sends(n, &syn(host, end(SERVICE), FLAG_SYN)));
            let reply = single(sites.host_sends(&syn(end(SERVICE), host, FLAG_SYN)));
            assert_eq!([segment_size(&request), segment_size(&reply)], [expected; 2]);
        }
        assert_eq!(single(sites.host_sends(&long(1_300))).len(), 1_300);
        let error = single(sites.host_sends(&long(1_301)));
        assert!(matches!(
            icmp::Repr::parse(&error[20..]),
            Ok(icmp::Repr::FragmentationNeeded { mtu: 1_300, .. })
        ));
    }
}
