//! The machine's IPv6 routes, and the MLD queries on its interface.

use super::*;
use holdfast_packet::route::NextHop;
use holdfast_packet::{mld, ndp};

fn hop_to(site: &Site, to: &str) -> Option<NextHop> {
    let mut routes = site.keeper.machine_routes().iter();
    routes.find(|it| it.to_string() == to).map(|it| it.next_hop)
}

fn via(router: &str) -> Option<NextHop> {
    Some(NextHop::Router(router.parse().unwrap()))
}

#[test]
fn ipv6_routes_of_the_shared_interface_get_their_next_hops() {
    let mut site = Site::new();
    sh("ip link set lo up; ip link add eth1 up type veth peer far; ip link set far up
        ip route add fd01::/64 via fe80::1 dev eth0 metric 9
        ip route add fd01::/64 via fe80::2 dev eth0 metric 5
        ip route add fd02::/64 nexthop via fe80::3 dev eth0 nexthop via fe80::1 dev eth1
        ip nexthop add id 1 via 2001:db8::1 dev eth0; ip route add fd03::/64 nhid 1
        ip route add blackhole fd04::/64; ip route add unreachable fd05::/64
        ip route add fd06::/64 dev eth1; ip route add fd07::/64 dev eth0 table 52
        ip route add local fd08::1 dev eth0 table local");
    site.keeper.apply(&claims()).unwrap();

    for (to, expected) in [
        ("2001:db8::/64", Some(NextHop::OnLink)),
        ("fd01::/64", via("fe80::2")),
        ("fd02::/64", via("fe80::3")),
        ("fd03::/64", via("2001:db8::1")),
        ("fd04::/64", Some(NextHop::Closed)),
        ("fd05::/64", Some(NextHop::Closed)),
        ("fd06::/64", None),
        ("fd07::/64", None),
        ("fd08::1/128", Some(NextHop::Local)),
        ("ff00::/8", None),
    ] {
        assert_eq!(hop_to(&site, to), expected, "{to}");
    }
}

#[test]
fn ipv6_default_route_with_the_lowest_metric_is_followed() {
    let mut site = Site::new();
    sh("ip link set lo up");
    for (change, expected) in [
        ("add default via fe80::1 dev eth0 proto ra expires 600", via("fe80::1")),
        ("add default via fe80::2 dev eth0 metric 5", via("fe80::2")),
        ("add unreachable default metric 2", Some(NextHop::Closed)),
        ("flush exact ::/0", None),
    ] {
        sh(&format!("ip -6 route {change}"));
        site.keeper.apply(&claims()).unwrap();
        assert_eq!(hop_to(&site, "::/0"), expected, "{change}");
    }
}

#[test]
fn filter_passes_mld_queries_to_holdfast_but_no_reports() {
    let mut site = Site::new();
    let group = ndp::solicited_node("2001:db8::100".parse().unwrap());
    for query in
        [mld::Query { group: None, is_v1: true }, mld::Query { group: Some(group), is_v1: false }]
    {
        let frame = query.frame(NEIGHBOUR_MAC);
        assert_eq!(site.deliver([0; 10], &frame).0, [frame]);
    }

    let report = mld::Report::Join.frames(NEIGHBOUR_MAC, &[group]).concat();
    assert!(site.deliver([0; 10], &report).0.is_empty());
}
