//! The machine's routing tables, its other VPNs and its other addresses.

use super::*;
use crate::netlink::{KernelRoute, RouteLosses, name_of};
use crate::stray_ike::{DESTINATIONS_MAX, LIFETIME};
use holdfast_packet::route::NextHop;
use holdfast_packet::virtio::HEADER_LEN;
use std::time::Instant;

/// Returns an IKE header that starts an exchange of this type.
fn ike(exchange: u8, flags: u8) -> Vec<u8> {
    [&[7; 8][..], &[0; 8], &[33, 0x20, exchange, flags], &[0; 7], &[28]].concat()
}

fn strays(site: &mut Site, claims: &Claims) -> Vec<String> {
    site.keeper.apply(claims).unwrap();
    let all = site.keeper.stray_ike().iter();
    all.map(|it| format!("{} {} {}", it.source, it.destination, it.interface)).collect()
}

#[test]
fn route_that_is_deleted_or_goes_with_its_link_is_reported() {
    let _site = Site::new();
    let mut losses = RouteLosses::watch().unwrap();
    for change in ["route del 10.50.0.0/16", "link set eth0 down"] {
        sh("ip route add 10.50.0.0/16 dev eth0");
        losses.take();
        sh(&format!("ip {change}"));
        assert!(losses.take(), "{change}");
    }
}

#[test]
fn routes_are_read_from_all_tables_with_each_next_hop() {
    let _site = Site::new();
    sh("ip link add eth1 up type veth peer unplugged; ip address add 10.1.0.2/24 dev eth1
        ip route add 10.50.0.0/17 table 51820 metric 7 nexthop via 192.0.2.1 nexthop via 10.1.0.1
        ip route add 10.51.0.0/17 via inet6 2001:db8::1 dev eth0
        ip route add blackhole 10.52.0.0/17
        ip route add fd00::/17 dev eth0 table 52 metric 9");

    let all = KernelRoute::all().unwrap();
    let describe = |it: &KernelRoute| {
        let KernelRoute { address, table, metric, router, is_down, .. } = it;
        format!(
            "{address} {table} {metric} {router:?} {} {is_down}",
            name_of(it.interface).unwrap()
        )
    };
    let added = all.iter().filter(|it| it.length == 17 && it.is_unicast());
    let mut added: Vec<_> = added.map(describe).collect();
    added.sort();

    let expected = [
        "10.50.0.0 51820 7 Some(10.1.0.1) eth1 true",
        "10.50.0.0 51820 7 Some(192.0.2.1) eth0 false",
        "10.51.0.0 254 0 Some(2001:db8::1) eth0 false",
        "fd00:: 52 9 None eth0 false",
    ];
    assert_eq!(added, expected);
    assert!(all.iter().all(|it| it.address != IpAddr::from([10, 77, 0, 0])), "a route to peers");
    assert_eq!(KernelRoute::to([10, 52, 0, 1].into()), None);

    let in_main = KernelRoute::all_in_main().unwrap();
    let added = in_main.iter().filter(|it| it.length == 17 && it.is_unicast());
    assert_eq!(added.map(describe).collect::<Vec<_>>(), [expected[2]]);
}

#[test]
fn routes_with_nexthop_objects_have_their_routers_without_the_compatibility_mode() {
    let _site = Site::new();
    sh("ip nexthop add id 1 via 192.0.2.1 dev eth0; ip nexthop add id 2 via 192.0.2.2 dev eth0
        ip nexthop add id 3 group 1/2; ip nexthop add id 4 group 2
        ip nexthop add id 5 via 2001:db8::1 dev eth0
        ip route add 10.50.0.0/17 nhid 1; ip route add 10.51.0.0/17 nhid 3
        ip route add 10.52.0.0/17 nhid 4; ip route add 10.53.0.0/17 nhid 5
        ip route add fd00::/17 nhid 5");
    let added_in_mode = |mode: u8| {
        sh(&format!("echo {mode} > /proc/sys/net/ipv4/nexthop_compat_mode"));
        Vec::from_iter(KernelRoute::all().unwrap().into_iter().filter(|it| it.length == 17))
    };

    let resolved_by_kernel = added_in_mode(1);
    assert_eq!(resolved_by_kernel.iter().filter_map(|it| it.router).count(), 6);
    assert_eq!(added_in_mode(0), resolved_by_kernel);
}

#[test]
fn route_lookup_prefers_the_rules_then_the_longest_prefix_and_then_the_lowest_metric() {
    let _site = Site::new();
    sh("ip route add default via 192.0.2.4 metric 600; ip route add default via 192.0.2.3 metric 100
        ip route add 10.9.0.0/24 via 192.0.2.2 metric 900; ip address add 10.9.0.7/32 dev eth0
        ip route add 10.0.0.0/8 via 192.0.2.1 table 52; ip rule add priority 5270 table 52");
    let routers = |host: [u8; 4]| {
        let routes = KernelRoute::towards(host.into());
        routes.iter().map(|it| it.router_v4().unwrap().octets()[3]).collect::<Vec<_>>()
    };

    assert_eq!(routers([10, 9, 0, 1]), [1, 2, 3, 4]);
    assert_eq!(routers([10, 9, 0, 7]), [2, 3, 4]);
}

#[test]
fn peers_do_not_enter_a_vpn_unless_the_main_table_has_its_network() {
    let _site = Site::new();
    let _vpn = device::open("wg0", libc::IFF_TUN, 1_400).unwrap();
    sh("ip route add default via 192.0.2.1; ip link set lo up; ip address add 10.53.0.1/32 dev lo
        ip route add 10.66.0.0/24 dev wg0
        ip route add 203.0.113.53 dev wg0 table 52; ip rule add priority 5270 table 52");
    let exit = PeerExit { interface: "eth0", own: OWN, reach_networks: true };
    let obstacle = |host: [u8; 4]| exit.obstacle_to(host.into());
    let through_vpn = Some(Detour::Through("wg0".to_owned()));

    assert_eq!(obstacle([203, 0, 113, 53]), through_vpn);
    assert_eq!(obstacle([10, 53, 0, 1]), Some(Detour::Closed));
    for host in [INTERNET_HOST, OWN, NEIGHBOUR, PEER, [10, 66, 0, 1].into()] {
        assert_eq!(exit.detour_to(host), None, "{host}");
    }
    assert_eq!(
        PeerExit { reach_networks: false, ..exit }.detour_to([10, 66, 0, 1].into()),
        through_vpn
    );

    for routes in [
        "ip route add default dev wg0 table 52",
        "ip route flush table 52; ip route add 0.0.0.0/1 dev wg0; ip route add 128.0.0.0/1 dev wg0",
    ] {
        sh(routes);
        assert_eq!(exit.detour_to(INTERNET_HOST), through_vpn);
        assert_eq!(obstacle([100, 100, 0, 1]), through_vpn);
        assert_eq!([obstacle([198, 51, 100, 53]), exit.detour_to(NEIGHBOUR)], [None, None]);
    }
}

/// A machine with a default route, the tunnel `wg0` and the second Ethernet interface `eth1`.
struct WithVpn {
    site: Site,
    _tunnel: OwnedFd,
}

impl WithVpn {
    fn new() -> Self {
        let mut site = Site::new();
        let (tunnel, _) = device::open("wg0", libc::IFF_TUN, 1_400).unwrap();
        sh("ip route add default via 192.0.2.1 metric 100
            ip link add eth1 up type veth peer far; ip link set far up
            ip address add 10.1.0.2/24 dev eth1");
        site.keeper.close_other_vpns();
        Self { site, _tunnel: tunnel }
    }

    fn hop(&mut self, reach_networks: bool, host: [u8; 4]) -> Option<NextHop> {
        self.site.set_peers(Peers { reach_networks, ..claims().peers });
        let routes = self.site.keeper.machine_routes();
        routes.iter().rfind(|it| it.contains(host.into())).map(|it| it.next_hop)
    }

    /// Returns whether a host is closed without and with the machine's other networks.
    fn is_closed(&mut self, host: [u8; 4]) -> [bool; 2] {
        [false, true].map(|reach| self.hop(reach, host) == Some(NextHop::OtherVpn))
    }
}

#[test]
fn internet_is_closed_while_the_machine_reaches_it_only_through_a_vpn() {
    let mut machine = WithVpn::new();
    sh("ip rule add not fwmark 51820 table 51820; ip rule add table main suppress_prefixlength 0
        ip route add 9.0.0.0/24 via 192.0.2.20");

    for (routes, is_closed) in [
        (&["default dev wg0 table 51820"][..], true),
        (&["default dev eth1 table 51820"], true),
        (&["0.0.0.0/1 dev wg0", "128.0.0.0/1 dev wg0"], true),
        (&["default dev wg0 metric 50"], true),
        (&["unreachable default table 51820"], true),
        (&["default dev wg0 table 7"], false),
        (&["default dev wg0 metric 200"], false),
        (&["default via 10.1.0.1 metric 50"], false),
        (&["default metric 50 nexthop via 192.0.2.1 nexthop via 10.1.0.1"], false),
    ] {
        routes.iter().for_each(|it| _ = sh(&format!("ip route add {it}")));
        for host in [[8, 8, 8, 8], [203, 0, 113, 9]] {
            assert_eq!(machine.is_closed(host), [is_closed; 2], "{routes:?}");
        }
        for host in [NEIGHBOUR.octets(), [9, 0, 0, 1]] {
            assert_eq!(machine.is_closed(host), [false; 2], "{routes:?}");
        }
        routes.iter().for_each(|it| _ = sh(&format!("ip route delete {it}")));
    }

    // The configuration may name a router that the kernel lacks.
    sh("ip route delete default");
    assert_eq!(machine.hop(false, NEIGHBOUR.octets()), None);
    assert_eq!(machine.is_closed([8, 8, 8, 8]), [false; 2]);
}

#[test]
fn ipv6_destinations_behind_a_vpn_are_closed() {
    let mut machine = WithVpn::new();
    sh("ip -6 route add default via fe80::1 dev eth0 metric 100
        ip -6 rule add not fwmark 51820 table 51820
        ip -6 rule add table main suppress_prefixlength 0");
    let hosts = ["2001:db8:9::1", "fd20::1", "2001:db8::20"].map(|it| it.parse().unwrap());

    for (route, expected) in [
        ("default dev wg0 table 51820", [true, true, false]),
        ("unreachable default table 51820", [true, true, false]),
        ("default dev wg0 metric 50", [true, true, false]),
        ("2000::/3 dev wg0", [true, false, false]),
        ("fd20::/48 dev wg0 table 51820", [false, true, false]),
        ("default dev wg0 metric 200", [false; 3]),
        ("fd20::/48 dev eth1", [false; 3]),
    ] {
        sh(&format!("ip -6 route add {route}"));
        machine.site.set_peers(claims().peers);
        let routes = machine.site.keeper.machine_routes();
        let is_closed = |host: IpAddr| {
            routes.iter().rfind(|it| it.contains(host)).unwrap().next_hop == NextHop::OtherVpn
        };
        assert_eq!(hosts.map(is_closed), expected, "{route}");
        sh(&format!("ip -6 route delete {route}"));
    }
}

#[test]
fn networks_of_a_vpn_are_closed_unless_peers_follow_the_main_table_there() {
    let mut machine = WithVpn::new();
    sh("ip rule add priority 5270 table 52; ip rule add priority 5280 to 10.60.0.9/16 table 53
        ip route add default dev wg0 table 53
        ip route add 10.50.0.0/16 dev wg0 table 52; ip route add throw 10.50.0.0/24 table 52
        ip route add 10.51.0.0/16 dev wg0 table 52; ip route add 10.51.0.0/16 via 192.0.2.20
        ip route add 100.64.0.7 dev wg0 table 52; ip route add 100.64.0.0/10 dev wg0
        ip route add 10.52.0.0/16 via 192.0.2.20 table 52");

    for (host, expected) in [
        ([10, 50, 1, 1], [true; 2]),
        ([10, 50, 0, 1], [false; 2]),
        ([10, 51, 0, 1], [true; 2]),
        ([10, 60, 0, 1], [true; 2]),
        ([100, 64, 0, 7], [true, false]),
        ([100, 64, 0, 8], [true, false]),
        ([10, 1, 0, 3], [false; 2]),
        (PEER.octets(), [false; 2]),
    ] {
        assert_eq!(machine.is_closed(host), expected, "{host:?}");
    }
    assert_eq!(machine.hop(true, [100, 64, 0, 7]), Some(NextHop::Kernel));
    assert_eq!(machine.hop(true, [10, 52, 0, 1]), None);
    assert_eq!(machine.hop(false, [10, 1, 0, 3]), None);
}

#[test]
fn other_next_hop_of_a_multipath_default_route_is_not_a_detour() {
    let _site = Site::new();
    sh("ip link add eth1 up type veth peer far; ip link set far up
        ip address add 10.1.0.2/24 dev eth1
        ip route add default nexthop via 192.0.2.1 nexthop via 10.1.0.1");
    let exit = PeerExit { interface: "eth0", own: OWN, reach_networks: true };
    let interface_to = |host| name_of(KernelRoute::to(host).unwrap().interface).unwrap();
    let mut hosts = (1..=254).map(|last| Ipv4Addr::new(10, 53, 0, last));
    let resolver = hosts.find(|it| interface_to(*it) == "eth1").unwrap();

    assert_eq!(exit.obstacle_to(resolver), None);

    sh("ip route del default; ip route add default via 10.1.0.1
        ip route add default via 192.0.2.1 metric 9");
    assert_eq!(exit.obstacle_to(resolver), Some(Detour::Through("eth1".to_owned())));
}

#[test]
fn ike_request_is_reported_only_while_nobody_listens_at_its_destination() {
    let mut site = Site::new();
    site.keeper.watch_ike(&site.interface).unwrap();
    let (lan, _) = device::open("eth1", libc::IFF_TUN, 1_500).unwrap();
    sh("for host in 11 12 13 14 15; do ip address add 192.0.2.$host/32 dev eth0; done
        ip address add 2001:db8::11/64 dev eth0 nodad
        nft 'table inet host { chain in { type filter hook input priority 0; udp dport 4500 drop; }; }'");
    let request = ike(34, 0x08);
    let marked = [&[0; 4], &request[..]].concat();
    let packet = |host: u8, port, payload: &[u8]| {
        frame::udp_packet(NEIGHBOUR, 500, [192, 0, 2, host].into(), port, payload)
    };

    let other_daemon = UdpSocket::bind("192.0.2.12:500").unwrap();
    for unreported in [
        packet(10, 500, &request),
        packet(12, 500, &request),
        packet(99, 500, &request),
        packet(11, 500, &ike(34, 0x20)),
        packet(11, 500, &ike(37, 0x08)),
        packet(11, 500, &request[..19]),
        packet(11, 4_500, &request),
    ] {
        site.receiver_of(&unreported);
        assert_eq!(strays(&mut site, &claims()), [""; 0]);
    }
    drop(other_daemon);

    let [from, to] = ["2001:db8::20", "2001:db8::11"].map(|it| it.parse().unwrap());
    site.receiver_of(&packet(11, 500, &request));
    site.receiver_of(&packet(11, 4_500, &marked));
    site.receiver_of(&frame::udp_packet_v6(from, 500, to, 500, &request));
    rustix::io::write(&lan, &[vec![0; HEADER_LEN], packet(10, 500, &request)].concat()).unwrap();
    let expected = [
        "192.0.2.20 192.0.2.11:4500 eth0",
        "192.0.2.20 192.0.2.10:500 eth1",
        "2001:db8::20 [2001:db8::11]:500 eth0",
    ];
    assert_eq!(strays(&mut site, &claims()), expected);

    let mut wider = claims();
    wider.endpoints.push(IpAddr::V6(to));
    assert_eq!(strays(&mut site, &wider), expected[..2]);

    for host in 11..=15 {
        site.receiver_of(&packet(host, 500, &request));
    }
    assert_eq!(strays(&mut site, &wider).len(), DESTINATIONS_MAX);

    let watch = site.keeper.ike_watch.as_mut().unwrap();
    watch.review(Instant::now() + LIFETIME, &wider, &netlink::addresses().unwrap(), &[]);
    assert_eq!(watch.requests, []);
}
