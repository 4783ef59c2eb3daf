//! Drains and resets of idle TCP connections across changes of the owner.

use super::services::{set, set_check};
use super::*;
use holdfast_member::Delivery;
use holdfast_member::limits::{FIRST_FLOW_SCAN_MS, FLOWS_PER_STEP};
use holdfast_packet::tcp::{
    self, EmptySegment, FLAG_ACK as ACK, FLAG_FIN, FLAG_RST as RST, FLAG_SYN as SYN,
};
use holdfast_packet::{Flow, FlowKey, ipv4};
use holdfast_sim::world::SERVICE;

const FIN: u8 = FLAG_FIN | ACK;
const DELIVERIES: [Delivery; 2] = [Delivery::Clear, Delivery::Nat];

/// A connection's flow as the client sees it, and as the target does.
#[derive(Debug, Clone, Copy)]
struct Connection {
    at_client: FlowKey,
    at_target: FlowKey,
}

fn segment(flow: FlowKey, flags: u8) -> Vec<u8> {
    let segment = EmptySegment { flow: Flow::V4(flow), sequence: 1, acknowledgement: 2, flags };
    let mut packet = vec![0; segment.buffer_len()];
    segment.emit(&mut packet).unwrap();
    packet
}

/// Returns the flow and the flags of each TCP segment.
fn headers(packets: &[Vec<u8>]) -> Vec<(FlowKey, u8)> {
    let header = |packet: &Vec<u8>| {
        let flags = tcp::View::parse(&packet[ipv4::HEADER_LEN..]).unwrap().flags();
        (FlowKey::parse(packet).unwrap(), flags)
    };
    packets.iter().map(header).collect()
}

impl Connection {
    fn open(world: &mut World, src_port: u16) -> Self {
        let (src, protocol) = (world.peers()[0].client(), ipv4::PROTOCOL_TCP);
        let at_client = FlowKey { src, dst: SERVICE, protocol, src_port, dst_port: 80 };
        world.send_from_peer(0, &segment(at_client, SYN));
        let syn = (0..TIMEOUT_MS).find_map(|_| {
            world.run_for_ms(1);
            headers(&world.take_inside_packets()).into_iter().find(|(_, flags)| *flags == SYN)
        });

        let connection = Self { at_client, at_target: syn.expect("a SYN at the target").0 };
        connection.answer(world, SYN | ACK);
        connection.send(world, ACK);
        connection
    }

    fn send(self, world: &mut World, flags: u8) {
        world.send_from_peer(0, &segment(self.at_client, flags));
        world.run_for_ms(2);
    }

    fn answer(self, world: &mut World, flags: u8) {
        world.send_from_inside(&segment(self.at_target.reversed(), flags));
        world.run_for_ms(1);
    }

    fn close(self, world: &mut World) {
        self.answer(world, FIN);
        self.send(world, FIN);
    }
}

/// Returns a cluster with a silent peer, and with a service on t1 whose backup is t2.
fn serving(setup: Setup, options: &str) -> World {
    serving_for(setup, options, FIRST_FLOW_SCAN_MS)
}

fn serving_for(setup: Setup, options: &str, ms: u64) -> World {
    let mut world = world(Setup { shared_settings: true, phones: true, ..setup });
    set(&mut world, "service.db", &format!("80 t1 t2? tcp {SERVICE} {options}"));
    set_check(&mut world, "db", 1, true);
    set_check(&mut world, "db", 2, true);

    let now = world.now();
    let peer = &mut world.peers_mut()[0];
    peer.set_traffic(now, None);
    peer.record_packets();
    peer.connect(now);
    world.run_for_ms(ms);
    world
}

fn command(world: &mut World, request: OperatorRequest) {
    let reply = ask(world, owner(world), request);
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
}

fn switch_over(world: &mut World) {
    command(world, OperatorRequest::handover(None));
}

fn switch_over_and_stop(world: &mut World) {
    let first = owner(world);
    switch_over(world);
    world.kill(first);
}

/// Kills the owner once it has replicated its flows, and starts it again.
fn crash(world: &mut World) {
    world.run_for_ms(1_000);
    let first = owner(world);
    world.kill(first);
    world.run_for_ms(500);
    world.restart(first, false).unwrap();
    world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).expect("an owner");
    world.run_for_ms(20);
}

/// Returns the number of open flows of t1, if the owner knows them all.
fn open_flows(world: &mut World) -> Option<u64> {
    let flows = status(world, owner(world)).targets[0].open_flows;
    flows.is_complete.then_some(flows.count)
}

/// Drains t1, which has an open connection, and returns the count that the owner arrives at.
fn drain(world: &mut World) -> Option<u64> {
    command(world, OperatorRequest::target_set("t1", true));
    let end = world.now().plus_ms(FIRST_FLOW_SCAN_MS + 200);
    while world.now() < end {
        assert_ne!(open_flows(world), Some(0), "the drain has succeeded too early");
        world.run_for_ms(50);
    }
    open_flows(world)
}

#[track_caller]
fn assert_drained(world: &mut World) {
    world.run_for_ms(700);
    assert_eq!(open_flows(world), Some(0));
}

/// A way in which the owner changes.
type Change = fn(&mut World);

#[test]
fn drain_after_switchovers_waits_for_exactly_the_idle_connections() {
    let changes: [Change; 2] = [switch_over_and_stop, |it| (0..3).for_each(|_| switch_over(it))];
    for (delivery, change) in
        DELIVERIES.into_iter().flat_map(|it| changes.map(|change| (it, change)))
    {
        let mut world = serving(Setup { delivery, workers: 2, ..Setup::default() }, "");
        let [idle, ended] = [1, 2].map(|port| Connection::open(&mut world, port));
        ended.close(&mut world);

        change(&mut world);
        assert_eq!(drain(&mut world), Some(1));
        idle.close(&mut world);
        assert_drained(&mut world);
    }
}

#[test]
fn drain_with_nat_delivery_knows_the_idle_connections_after_a_failover_or_a_restart() {
    for members in [3, 1] {
        let mut world = serving(Setup { delivery: Delivery::Nat, members, ..Setup::default() }, "");
        let [idle, ended] = [1, 2].map(|port| Connection::open(&mut world, port));
        ended.answer(&mut world, RST);

        crash(&mut world);
        assert_eq!(drain(&mut world), Some(1));
        idle.close(&mut world);
        assert_drained(&mut world);
    }
}

#[test]
fn switchover_does_not_vouch_for_flows_that_an_owner_may_have_missed() {
    let cases: [[Change; 2]; 2] = [[crash, switch_over], [switch_over, crash]];
    for changes in cases {
        let mut world = serving(Setup::default(), "");
        Connection::open(&mut world, 1);

        changes.iter().for_each(|change| change(&mut world));
        assert_eq!(drain(&mut world), None);
    }
}

#[test]
fn idle_connection_of_a_new_cluster_keeps_its_target_through_a_failover_and_a_drain() {
    let mut world = serving_for(Setup::default(), "", FIRST_FLOW_SCAN_MS / 10);
    let idle = Connection::open(&mut world, 1);
    crash(&mut world);
    drain(&mut world);

    idle.send(&mut world, ACK);
    world.run_for_ms(FIRST_FLOW_SCAN_MS);
    let owner = owner(&world);
    let targets = status(&mut world, owner).targets;
    assert_eq!([0, 1].map(|it| targets[it].open_flows.count), [1, 0]);
}

#[test]
fn drain_that_began_after_a_switchover_survives_a_failover() {
    let mut world = serving(Setup::default(), "");
    let idle = Connection::open(&mut world, 1);
    switch_over(&mut world);
    assert_eq!(drain(&mut world), Some(1));

    crash(&mut world);
    assert_eq!(drain(&mut world), Some(1));
    idle.close(&mut world);
    assert_drained(&mut world);
}

#[test]
fn many_connections_are_counted_after_a_switchover_unless_a_table_without_nat_was_full() {
    let connections = FLOWS_PER_STEP as u16 + 100;
    let cases = [
        (Delivery::Clear, true, true),
        (Delivery::Clear, false, false),
        (Delivery::Nat, false, true),
    ];
    for (delivery, many_flows, is_complete) in cases {
        let mut world = serving(Setup { delivery, many_flows, ..Setup::default() }, "");
        for port in 1..=connections {
            Connection::open(&mut world, port);
        }

        switch_over_and_stop(&mut world);
        assert_eq!(drain(&mut world), is_complete.then_some(connections.into()));
    }
}

#[test]
fn drain_asks_the_target_about_a_connection_that_ended_during_a_switchover() {
    for delivery in DELIVERIES {
        let mut world = serving(Setup { delivery, ..Setup::default() }, "");
        let ended = Connection::open(&mut world, 1);
        ended.answer(&mut world, FIN);
        switch_over(&mut world);
        ended.send(&mut world, FIN);
        let new = Connection::open(&mut world, 2);
        world.take_inside_packets();

        assert_eq!(drain(&mut world), Some(2));
        assert_eq!(headers(&world.take_inside_packets()), [(ended.at_target, ACK)]);
        ended.answer(&mut world, RST);
        new.close(&mut world);
        assert_drained(&mut world);
    }
}

#[test]
fn drain_asks_only_the_client_about_an_idle_connection_and_believes_either_ends_reset() {
    for delivery in DELIVERIES {
        let mut world = serving(Setup { delivery, workers: 2, ..Setup::default() }, "");
        let [first, second] = [1, 2].map(|port| Connection::open(&mut world, port));
        switch_over(&mut world);
        world.take_inside_packets();
        world.peers_mut()[0].take_packets();

        assert_eq!(drain(&mut world), Some(2));
        assert_eq!(headers(&world.take_inside_packets()), []);
        let challenges = [first, second].map(|it| (it.at_client.reversed(), SYN | ACK));
        assert_eq!(headers(&world.peers_mut()[0].take_packets()), challenges);

        first.send(&mut world, RST);
        second.send(&mut world, ACK);
        world.run_for_ms(700);
        assert_eq!(open_flows(&mut world), Some(1));
        second.answer(&mut world, RST);
        assert_drained(&mut world);
    }
}

#[test]
fn failed_check_resets_an_idle_connection_also_under_another_owner() {
    let changes: [Change; 3] = [|_| (), switch_over, crash];
    for (delivery, change) in
        DELIVERIES.into_iter().flat_map(|it| changes.map(|change| (it, change)))
    {
        let mut world = serving(Setup { delivery, workers: 2, ..Setup::default() }, "reset");
        let idle = Connection::open(&mut world, 1);
        change(&mut world);
        world.run_for_ms(FIRST_FLOW_SCAN_MS);
        world.take_inside_packets();
        world.peers_mut()[0].take_packets();
        let received_in = |world: &mut World, ms| {
            world.run_for_ms(ms);
            headers(&world.peers_mut()[0].take_packets())
        };

        set_check(&mut world, "db", 1, false);
        let replies = idle.at_client.reversed();
        assert_eq!(received_in(&mut world, 100), [(replies, SYN | ACK)]);
        assert_eq!(received_in(&mut world, 1_500), [(replies, SYN | ACK)], "the first was lost");

        idle.send(&mut world, ACK);
        assert_eq!(received_in(&mut world, 2_500), [(replies, RST)]);
        assert_eq!(headers(&world.take_inside_packets()), [(idle.at_target, RST); 2]);
    }
}

#[test]
fn idle_connection_keeps_its_target_when_another_returns_between_two_takeovers() {
    for change in [switch_over, crash] {
        let mut world = serving(Setup::default(), "");
        set_check(&mut world, "db", 1, false);
        world.run_for_ms(100);
        let on_backup = Connection::open(&mut world, 1);

        crash(&mut world);
        set_check(&mut world, "db", 1, true);
        set_check(&mut world, "db", 2, true);
        world.run_for_ms(FIRST_FLOW_SCAN_MS + 1_000);
        change(&mut world);

        on_backup.send(&mut world, ACK);
        world.run_for_ms(FIRST_FLOW_SCAN_MS + 1_000);
        let owner = owner(&world);
        let targets = status(&mut world, owner).targets;
        assert_eq!([0, 1].map(|it| targets[it].open_flows.count), [0, 1]);
    }
}
