//! The inside IPv6 routers and networks, their path tests, and the answers to MLD queries.

use super::{HOST, Lan, OWN_V6, ROUTER, edit_pool};
use crate::{Traffic, limits};
use holdfast_cluster::level;
use holdfast_datapath::{AddressesV6, MachineRoutes, Prefix};
use holdfast_ipsec::{AddressRange, TrafficSelector};
use holdfast_packet::route::{MachineRoute, NextHop};
use holdfast_packet::{Side, mld, ndp};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

const INSIDE: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0x100);
const USER: Ipv6Addr = Ipv6Addr::new(0xfd09, 0, 0, 0, 0, 0, 0, 1);
const ROUTER_V6: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
const NETWORK: Prefix =
    Prefix { address: IpAddr::V6(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0)), length: 64 };

/// Gives the users a full IPv6 tunnel, and lets them reach the inside hosts.
fn carry_ipv6(traffic: &mut Traffic) {
    edit_pool(traffic, |pool| pool.ranges.push(AddressRange::V6(USER, USER)));
    let everything = AddressRange::prefix_v6(Ipv6Addr::UNSPECIFIED, 0);
    traffic.ike.connections[0].local_ts.push(TrafficSelector::any_of(everything));
    traffic.addresses.v6 = Some(AddressesV6 { inside: INSIDE, service: INSIDE });
    traffic.addresses.inside_hosts = Some(Prefix { address: ROUTER.into(), length: 24 });
    traffic.own.v6 = [None, Some(OWN_V6)];
}

fn machine_with_router(router: Ipv6Addr) -> MachineRoutes {
    let default = MachineRoute {
        network: Ipv6Addr::UNSPECIFIED.into(),
        length: 0,
        next_hop: NextHop::Router(router.into()),
    };
    let subnet = MachineRoute { network: NETWORK.address, length: 64, next_hop: NextHop::OnLink };
    MachineRoutes::new(vec![default, subnet])
}

#[test]
fn ipv6_router_comes_from_the_option_then_from_the_machine_and_last_from_ipv4() {
    let mut traffic = crate::tests::config().traffic.unwrap();
    traffic.addresses.v6 = Some(AddressesV6 { inside: INSIDE, service: INSIDE });
    traffic.addresses.inside_hosts = Some(Prefix { address: ROUTER.into(), length: 24 });
    traffic.inside_networks = vec![NETWORK];
    let (dedicated, shared) = (MachineRoutes::default(), machine_with_router(ROUTER_V6));
    let chosen = |traffic: &Traffic, machine: &MachineRoutes| {
        let routes = traffic.inside_routes(machine);
        (routes.router_for(USER.into()), routes.network_of(OWN_V6.into()).is_some())
    };

    assert_eq!(chosen(&traffic, &dedicated), (None, true));
    assert_eq!(chosen(&traffic, &shared), (None, true), "the configuration has no router");

    traffic.addresses.inside_gateway = Some(ROUTER);
    assert_eq!(chosen(&traffic, &dedicated), (Some(IpAddr::V4(ROUTER)), false), "as in 0.3.0");
    assert_eq!(chosen(&traffic, &shared), (Some(IpAddr::V6(ROUTER_V6)), true));

    let named = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 1);
    traffic.addresses.inside_gateway_v6 = Some(named);
    for machine in [&dedicated, &shared] {
        assert_eq!(chosen(&traffic, machine), (Some(IpAddr::V6(named)), true));
    }

    traffic.addresses.inside_hosts = None;
    assert_eq!(chosen(&traffic, &shared), (Some(IpAddr::V6(named)), false));
}

#[test]
fn ipv6_goes_only_to_the_ipv4_router_while_a_member_may_have_the_previous_release() {
    let mut traffic = crate::tests::config().traffic.unwrap();
    traffic.addresses.v6 = Some(AddressesV6 { inside: INSIDE, service: INSIDE });
    traffic.addresses.inside_hosts = Some(Prefix { address: ROUTER.into(), length: 24 });
    let machine = machine_with_router(ROUTER_V6);

    for router in [None, Some(ROUTER)] {
        traffic.addresses.inside_gateway = router;
        let mixed = traffic.inside_routes_at(level::SAFE_DEFAULTS - 1, &machine);
        assert_eq!(mixed.router_for(USER.into()), router.map(IpAddr::V4));
        assert!(mixed.network_of(OWN_V6.into()).is_none() && mixed.ignores_machine_v6);

        let upgraded = traffic.inside_routes_at(level::SAFE_DEFAULTS, &machine);
        assert!(upgraded.network_of(OWN_V6.into()).is_some() && !upgraded.ignores_machine_v6);
    }
}

#[test]
fn ipv6_router_is_tested_from_the_pool_but_a_link_local_one_need_not_answer() {
    let global = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 1);
    for (router, problems) in [(global, vec![format!("path_failed {USER}")]), (ROUTER_V6, vec![])] {
        let mut lan = Lan::new(|it| {
            carry_ipv6(it);
            it.addresses.inside_gateway_v6 = Some(router);
        });
        assert_eq!(lan.run(6), [format!("router_unresolved {router}")]);

        lan.neighbours.push(router.into());
        assert_eq!(lan.run(25), [""; 0]);
        assert!(lan.contacts.contains(&[USER, router].map(IpAddr::V6)), "{:?}", lan.contacts);

        lan.filtering = vec![router.into()];
        assert_eq!(lan.run(25), problems);
        assert_eq!(lan.is_unverified(), problems.is_empty());
    }
}

#[test]
fn ipv6_through_the_ipv4_router_is_a_notice_until_it_has_a_router_or_a_test() {
    let is_untested = |lan: &Lan| {
        lan.member.status(lan.now).notices.iter().any(|it| it.code == "ipv6_path_untested")
    };
    let mut lan = Lan::new(carry_ipv6);
    assert_eq!(lan.run(3), [""; 0]);
    assert!(is_untested(&lan));

    lan.neighbours.push(ROUTER_V6.into());
    lan.member.set_machine_routes(Arc::new(machine_with_router(ROUTER_V6)));
    lan.run(2);
    assert!(!is_untested(&lan));

    let host = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x80));
    let mut lan = Lan::new(|it| {
        carry_ipv6(it);
        it.addresses.probes.hosts = vec![host];
    });
    lan.silent = vec![host];
    lan.run(10);
    assert!(!is_untested(&lan) && lan.is_unverified());
}

#[test]
fn new_ipv6_router_of_the_machine_is_resolved_before_a_packet_needs_it() {
    let mut lan = Lan::new(|it| {
        carry_ipv6(it);
        it.addresses.probes.paths = false;
    });
    lan.run(2);
    for router in [ROUTER_V6, Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 2)] {
        lan.neighbours.push(router.into());
        lan.member.set_machine_routes(Arc::new(machine_with_router(router)));
        lan.run_ms(100);
        assert_eq!(lan.member.networks.target(router.into()), Some(HOST));
    }
}

#[test]
fn mld_queries_for_our_groups_are_answered_in_their_version_at_a_limited_rate() {
    let mut lan = Lan::new(carry_ipv6);
    lan.run(2);
    let group = ndp::solicited_node(INSIDE);
    // Returns the type of each report that names the group of the floating address.
    let mut ask = |asked: Option<Ipv6Addr>, is_v1: bool, ms: u64| {
        lan.reports.clear();
        lan.receive(Side::Inside, &mld::Query { group: asked, is_v1 }.frame(HOST));
        lan.run_ms(ms);
        let reports = lan.reports.iter().filter(|(_, groups)| groups.contains(&group));
        reports.map(|(message_type, _)| *message_type).collect::<Vec<u8>>()
    };

    assert!(ask(Some(ndp::solicited_node(USER)), false, 1_000).is_empty());
    assert_eq!(ask(Some(group), false, 1_000), [143]);
    assert_eq!(ask(None, false, 10), [143]);
    for _ in 0..10 {
        assert!(ask(None, false, 10).is_empty());
    }
    assert_eq!(ask(None, false, 3 * limits::MLD_ANSWER_PAUSE_MS), [143]);

    assert_eq!(ask(None, true, 1_000), [131]);
    assert_eq!(ask(None, false, 1_000), [131], "the MLDv1 querier may still be there");
}
