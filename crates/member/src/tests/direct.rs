//! The addresses, path tests and listings of direct clients, on a single member.

use super::probes::Lan;
use super::service_commands::service;
use crate::testing::COMMON;
use crate::{
    Connection, Delivery, DirectConfig, Input, OperatorReply, OperatorRequest, Output,
    ServiceConfig, TargetConfig, Traffic,
};
use holdfast_api::{
    ExplainRequest, FlowListRequest, RequestKind, ResponseKind, ServiceListRequest,
};
use holdfast_cluster::TargetId;
use holdfast_datapath::{AddressesV6, Explanation, FlowInfo, Prefix, WorkerCommand, WorkerEvent};
use holdfast_ipsec::{DropReason, ServiceId, TrafficSelector};
use holdfast_packet::{Flow, FlowKey, Side, arp, ipv4, ipv6, mld, ndp};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

const INSIDE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 100);
const INSIDE_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0x100);
const SPARE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 101);
const SPARE_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0x101);
const NAT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 102);
const TARGET: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 41);
const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 50);

/// Adds the service s80 with the target t1. It admits 10.0.0.0/8, which contains the users' pool, and
/// all IPv6 clients.
fn add_service(traffic: &mut Traffic, delivery: Delivery, addresses: &[IpAddr]) {
    let prefix = |address: &str, length| Prefix { address: address.parse().unwrap(), length };
    traffic.inside_networks = vec![prefix("192.0.2.0", 24), prefix("fd00::", 64)];
    traffic.addresses.v6 = Some(AddressesV6 { inside: INSIDE_V6, service: Ipv6Addr::UNSPECIFIED });
    traffic.targets.push(TargetConfig {
        in_default_service: false,
        id: TargetId(1),
        name: "t1".into(),
        address: TARGET.into(),
        behind: None,
        weight: 1,
        delivery,
        follows_load: false,
        grace_period_ms: 0,
        member: None,
        check: None,
        slow_start_ms: 0,
    });

    let from = vec![prefix("10.0.0.0", 8), prefix("::", 0)];
    let direct = Some(DirectConfig { from, nat: (delivery == Delivery::Nat).then_some(NAT) });
    let addresses = addresses.to_vec();
    traffic.services.push(ServiceConfig { addresses, check: None, direct, ..service(80, &[1]) });
}

fn lan_with(delivery: Delivery, addresses: &[IpAddr]) -> Lan {
    let mut lan = Lan::new(|it| add_service(it, delivery, addresses));
    lan.neighbours.push(TARGET.into());
    lan
}

/// Runs the member, and returns its problems about addresses and direct clients.
fn problems_after(lan: &mut Lan, seconds: u64) -> Vec<String> {
    let mut problems = lan.run(seconds);
    problems.retain(|it| it.starts_with("direct_") || it.contains("address"));
    problems
}

/// Returns the addresses that the member has announced on a network, and the groups that it has joined.
fn announced(lan: &Lan, side: Side) -> BTreeSet<IpAddr> {
    let mut found = BTreeSet::new();
    for (_, frame) in lan.frames.iter().filter(|(on, _)| *on == side) {
        if let Ok(packet) = arp::Repr::parse(&frame[14..]) {
            found.extend(packet.is_announcement().then_some(IpAddr::V4(packet.source)));
        } else if let Ok(packet) = ipv6::View::parse(&frame[14..]) {
            if mld::is_report(&packet) {
                found.extend(mld::groups(&packet).map(IpAddr::V6));
            } else if let Ok(ndp::Repr::Advertisement(it)) = ndp::Repr::parse(&packet) {
                assert_eq!(it.router, it.target == INSIDE_V6);
                found.insert(it.target.into());
            }
        }
    }
    found
}

/// Sends an operator's request, and answers the queries to the workers with `reply`.
fn ask(
    lan: &mut Lan,
    request: RequestKind,
    reply: impl Fn(u32, WorkerCommand) -> Option<WorkerEvent>,
) -> ResponseKind {
    lan.member.handle(lan.now, Input::Operator { id: 1, request: OperatorRequest::Api(request) });
    loop {
        match lan.member.poll_output().unwrap() {
            Output::Operator { reply: OperatorReply::Response(response), .. } => return response,
            Output::Worker { worker, command } => {
                if let Some(event) = reply(worker, command) {
                    lan.member.handle(lan.now, Input::Worker { worker, event });
                }
            }
            _ => {}
        }
    }
}

fn flow_from(src: Ipv4Addr, dst_port: u16) -> Flow {
    Flow::V4(FlowKey { src, dst: SPARE, protocol: ipv4::PROTOCOL_TCP, src_port: 4_000, dst_port })
}

fn entry() -> FlowInfo {
    FlowInfo {
        key: flow_from(CLIENT, 80),
        target: service(80, &[1]).backends[0].id.0,
        idle_ms: 7,
        is_brief: false,
        is_open: true,
        timeout_ms: 60_000,
        is_inherited: false,
        is_direct: true,
    }
}

#[test]
fn spare_addresses_and_the_nat_address_float_on_their_networks_but_routed_ones_do_not() {
    let outside = IpAddr::from([198, 51, 100, 101]);
    let routed: [IpAddr; 2] = ["203.0.113.7", "2001:db8::7"].map(|it| it.parse().unwrap());
    let addresses = [SPARE.into(), SPARE_V6.into(), outside, COMMON.into(), routed[0], routed[1]];
    let mut lan = lan_with(Delivery::Nat, &addresses);
    lan.run(2);

    let inside: [IpAddr; 3] = [SPARE.into(), SPARE_V6.into(), NAT.into()];
    let mut floating = BTreeSet::from(inside);
    floating.extend([outside, COMMON.into(), INSIDE.into(), INSIDE_V6.into()]);
    let floating: Vec<_> = floating.iter().map(ToString::to_string).collect();
    assert_eq!(lan.member.status(lan.now).facts.floating_addresses, floating);

    assert_eq!(announced(&lan, Side::Outside), [COMMON.into(), outside].into());
    let on_inside = announced(&lan, Side::Inside);
    assert!(on_inside.contains(&IpAddr::V6(ndp::solicited_node(SPARE_V6))));

    let tables = lan.tables.unwrap();
    assert!(!tables.direct.is_empty());
    for address in addresses.into_iter().chain([NAT.into()]) {
        let found = [on_inside.contains(&address), tables.inside_routes.leased.contains(address)];
        assert_eq!(found, [inside.contains(&address); 2], "{address}");
    }
}

#[test]
fn hook_moves_a_routed_address_too() {
    let routed = IpAddr::from([203, 0, 113, 7]);
    let lan = Lan::new(|it| {
        add_service(it, Delivery::Nat, &[routed]);
        it.addresses.moved_by = crate::MovedBy::Hook;
    });

    let floating = lan.member.status(lan.now).facts.floating_addresses;
    assert!(floating.contains(&routed.to_string()) && floating.contains(&NAT.to_string()));
}

#[test]
fn target_that_answers_arp_for_the_service_address_is_named_and_blocks_no_start() {
    for address in [IpAddr::V4(SPARE), SPARE_V6.into()] {
        let mut lan = lan_with(Delivery::Clear, &[address]);
        lan.neighbours.push(address);
        assert_eq!(problems_after(&mut lan, 8), ["direct_address_answered t1"]);
        assert!(lan.member.is_active_owner(lan.now));

        lan.neighbours.pop();
        assert_eq!(problems_after(&mut lan, 8), [""; 0]);
    }
}

#[test]
fn new_member_waits_for_an_address_that_no_target_should_hold() {
    for address in [SPARE, NAT] {
        let mut lan = lan_with(Delivery::Nat, &[SPARE.into()]);
        lan.neighbours.push(address.into());
        assert_eq!(problems_after(&mut lan, 3), [format!("address_in_use {address}")]);
        assert!(!lan.member.is_active_owner(lan.now));
    }
}

/// Runs the member, and returns the codes of its problems and of its notices about direct clients.
fn findings_after(lan: &mut Lan, seconds: u64) -> [Vec<String>; 2] {
    lan.run(seconds);
    let status = lan.member.status(lan.now);
    [&status.problems, &status.notices].map(|all| {
        all.iter().map(|it| it.code.clone()).filter(|code| code.starts_with("direct_")).collect()
    })
}

#[test]
fn direct_path_fails_while_a_target_ignores_its_source() {
    let failed: [Vec<&str>; 2] = [vec!["direct_path_failed"], vec![]];
    let unverified: [Vec<&str>; 2] = [vec![], vec!["direct_path_unverified"]];
    let cases: [(Delivery, IpAddr, u16, [IpAddr; 2], _); 4] = [
        (Delivery::Nat, SPARE.into(), 80, [NAT.into(), TARGET.into()], &failed),
        (Delivery::Clear, SPARE_V6.into(), 80, [INSIDE_V6.into(), SPARE_V6.into()], &failed),
        // A firewall may admit only the clients' prefixes, or only some ports of a range.
        (Delivery::Clear, SPARE.into(), 80, [INSIDE.into(), SPARE.into()], &unverified),
        (Delivery::Nat, SPARE.into(), 89, [NAT.into(), TARGET.into()], &unverified),
    ];
    for (delivery, address, last_port, ends, expected) in cases {
        let mut lan = Lan::new(|it| {
            add_service(it, delivery, &[address]);
            it.services[0].ports = vec![(80, last_port)];
        });
        lan.neighbours.push(TARGET.into());
        assert_eq!(findings_after(&mut lan, 10).concat(), [""; 0]);
        assert!(lan.contacts.contains(&ends));
        assert_eq!(lan.resets, 1, "one probe was accepted, and its handshake ended");

        lan.filtering.push(ends[1]);
        assert_eq!(&findings_after(&mut lan, 20), expected);
        assert!(!lan.member.targets.is_silent_anywhere(TargetId(1)), "the peers keep the target");

        lan.filtering.clear();
        assert_eq!(findings_after(&mut lan, 21).concat(), [""; 0]);
    }
}

#[test]
fn only_an_admitted_flow_from_outside_the_pools_counts_as_direct() {
    let lan = lan_with(Delivery::Clear, &[SPARE.into()]);
    let flows = [(CLIENT, 80), (CLIENT, 81), ([10, 9, 0, 1].into(), 80), ([11; 4].into(), 80)];
    let is_direct = |(source, port)| {
        lan.member.tables.is_direct(&lan.member.cx.config, &flow_from(source, port))
    };
    assert_eq!(flows.map(is_direct), [true, false, false, false]);
}

#[test]
fn flow_from_a_local_network_within_a_sites_range_counts_as_direct() {
    let lan = Lan::new(|traffic| {
        add_service(traffic, Delivery::Clear, &[SPARE.into()]);
        let mut site = Connection::new("site", b"key"[..].into());
        site.local_ts = vec![TrafficSelector::prefix([10, 0, 1, 0].into(), 24)];
        site.remote_ts = vec![TrafficSelector::prefix([10, 0, 0, 0].into(), 16)];
        traffic.ike.connections.push(site);
    });
    let is_direct =
        |source| lan.member.tables.is_direct(&lan.member.cx.config, &flow_from(source, 80));
    assert_eq!([CLIENT, [10, 0, 2, 50].into()].map(is_direct), [true, false]);
}

#[test]
fn service_list_and_flow_list_show_direct_clients() {
    let mut lan = lan_with(Delivery::Nat, &[SPARE.into()]);
    lan.run(2);

    let request = RequestKind::ServiceList(ServiceListRequest::default());
    let ResponseKind::ServiceList(list) = ask(&mut lan, request, |_, _| None) else { panic!() };
    assert_eq!(list.services[1].direct_from, ["10.0.0.0/8", "::/0"]);
    assert_eq!(list.services[1].direct_nat, Some(NAT.to_string()));
    assert_eq!(list.services[1].direct_nat_ports_free, Some(64_512));

    let request = RequestKind::FlowList(FlowListRequest::default());
    let response = ask(&mut lan, request, |worker, command| {
        let WorkerCommand::ListFlows { request_id, .. } = command else { return None };
        let flows = vec![FlowInfo { is_direct: worker == 1, ..entry() }];
        Some(WorkerEvent::Flows { request_id, flows, next: None })
    });
    let ResponseKind::FlowList(list) = response else { panic!() };
    assert_eq!(Vec::from_iter(list.flows.iter().map(|it| it.direct)), [false, true]);
    assert_eq!((list.flows_total, list.truncated, list.next), (Some(2), false, None));
}

#[test]
fn explain_finds_a_direct_flow_on_any_worker_and_names_a_refusal() {
    let mut lan = lan_with(Delivery::Clear, &[SPARE.into()]);
    lan.run(2);

    let mut explain = |source: Ipv4Addr, end: Result<usize, DropReason>| {
        let request = RequestKind::Explain(ExplainRequest {
            protocol: ipv4::PROTOCOL_TCP.into(),
            source: source.to_string(),
            source_port: Some(4_000),
            destination: SPARE.to_string(),
            destination_port: Some(80),
            ..ExplainRequest::default()
        });
        let response = ask(&mut lan, request, |worker, command| {
            let WorkerCommand::Explain { request_id, .. } = command else { return None };
            let explanation = Box::new(Explanation {
                is_direct: true,
                service: Some(ServiceId(80)),
                target: end.is_ok().then(|| entry().target),
                known: (worker == 1).then(entry),
                to_target: end,
                to_peer: end,
                ..Explanation::BLANK
            });
            Some(WorkerEvent::Explained { request_id, explanation })
        });
        let ResponseKind::Explain(explanation) = response else { panic!() };
        explanation
    };

    let served = explain(CLIENT, Ok(1_500));
    assert_eq!((served.direct, served.known, served.worker), (true, true, 1));
    let steps = served.to_target.unwrap().steps;
    let steps: Vec<_> = steps.iter().map(|it| it.what.as_str()).collect();
    assert_eq!(steps, ["service", "admission", "flow", "target", "way"]);

    let refused = explain([11; 4].into(), Err(DropReason::DirectSource));
    assert_eq!(refused.to_target.unwrap().drop_reason, "direct_source");
    assert!(refused.to_peer.is_none());
}
