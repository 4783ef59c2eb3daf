//! The lists of flows, connections and peers.

use super::settings::{change, configured, edit};
use super::*;
use holdfast_api::{
    ConnectionInfo, ConnectionState, FlowListRequest, PeerInfo, PeerListRequest, RequestKind,
    ResponseKind,
};
use holdfast_member::limits::CONNECTION_PASS_PAUSE_MS;
use std::collections::BTreeSet;

/// Returns every flow that the owner's paginated flow list has from the position `from` onward.
fn connections(world: &mut World, from: FlowListRequest) -> Vec<(u32, [String; 3])> {
    let first = owner(world);
    let (mut listed, mut next) = (Vec::new(), Some(from));
    while let Some(query) = next {
        let reply = ask(world, first, OperatorRequest::Api(RequestKind::FlowList(query)));
        let OperatorReply::Response(ResponseKind::FlowList(page)) = reply else {
            panic!("{reply:?}")
        };
        assert_eq!((page.silent_workers.len(), page.truncated), (0, page.next.is_some()));
        listed.extend(
            page.flows
                .into_iter()
                .map(|flow| (flow.worker, [flow.protocol, flow.source, flow.destination])),
        );
        next = page.next;
    }
    listed
}

#[test]
fn flow_list_with_a_limit_still_reports_the_total() {
    let mut world = connected(Setup { workers: 2, peers: 6, ..Setup::default() });
    world.run_for_ms(500);
    let (first, all) = (owner(&world), connections(&mut world, FlowListRequest::default()).len());
    for listed in [0, 3] {
        let query = FlowListRequest { limit: 5, listed, ..FlowListRequest::default() };
        let reply = ask(&mut world, first, OperatorRequest::Api(RequestKind::FlowList(query)));
        let OperatorReply::Response(ResponseKind::FlowList(page)) = reply else {
            panic!("{reply:?}")
        };
        assert_eq!((page.flows.len(), page.truncated, page.next), (5, true, None));
        assert_eq!(page.flows_total, Some(all as u64 + listed), "with those of earlier pages");
    }
}

#[test]
fn flow_list_shows_each_flow_once_and_can_start_at_any_worker() {
    let mut world = connected(Setup { workers: 2, peers: 6, ..Setup::default() });
    world.run_for_ms(500);
    let all = connections(&mut world, FlowListRequest::default());
    assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), all.len(), "each once");
    let of_second: Vec<_> = all.iter().filter(|(worker, _)| *worker == 1).cloned().collect();
    assert!(!of_second.is_empty() && of_second.len() < all.len(), "{all:?}");
    let from_second = FlowListRequest { worker: 1, ..FlowListRequest::default() };
    assert_eq!(connections(&mut world, from_second), of_second);
    assert_invariants(&mut world);
}

/// Returns the first connection, and the peers of the first user.
fn lists(world: &mut World, member: MemberId) -> (ConnectionInfo, Vec<PeerInfo>) {
    let of_user = PeerListRequest { name: "USER0".to_owned(), ..PeerListRequest::default() };
    let requests = [RequestKind::ConnectionList(<_>::default()), RequestKind::PeerList(of_user)];
    match requests.map(|request| ask(world, member, OperatorRequest::Api(request))) {
        [
            OperatorReply::Response(ResponseKind::ConnectionList(mut list)),
            OperatorReply::Response(ResponseKind::PeerList(page)),
        ] => (list.connections.remove(0), page.peers),
        other => panic!("{other:?}"),
    }
}

#[test]
fn times_and_bytes_of_a_peer_survive_rekeys_a_failover_and_a_restart() {
    let mut world = connected(Setup { users: true, workers: 2, ..Setup::default() });
    let (first, now) = (owner(&world), world.now());
    world.peers_mut()[0].set_traffic(now, None);
    world.run_for_ms(100);

    let (connection, peers) = lists(&mut world, first);
    let [peer] = &peers[..] else { panic!("{connection:?} {peers:?}") };
    assert!(connection.up && peer.state() == ConnectionState::Up, "{connection:?} {peer:?}");
    assert_eq!(peer.login_unix_ms, Some(connection.since_unix_ms));
    assert!(peer.bytes_in > Some(0) && peer.last_packet_unix_ms >= peer.login_unix_ms, "{peer:?}");

    let assert_unchanged = |world: &mut World, member| {
        let lasting = |it: &PeerInfo| (it.login_unix_ms, it.bytes_in, it.bytes_out, it.state());
        let (later, peers) = lists(world, member);
        assert_eq!(later, connection);
        assert_eq!(Vec::from_iter(peers.iter().map(lasting)), [lasting(peer)]);
    };
    for rekey in [Peer::rekey_ike, Peer::rekey] {
        let now = world.now();
        rekey(&mut world.peers_mut()[0], now);
        world.run_for_ms(2_000);
        assert_unchanged(&mut world, first);
    }

    // The first rekey of the Child SA has counted the packets. The next one finds none.
    let last_packet = |world: &mut World, member| lists(world, member).1[0].last_packet_unix_ms;
    let (heard, now) = (last_packet(&mut world, first), world.now());
    assert!(heard >= peer.login_unix_ms, "{heard:?}");
    world.peers_mut()[0].rekey(now);
    world.run_for_ms(1_000);
    assert_eq!(last_packet(&mut world, first), heard);

    world.kill(first);
    run_until_replaced(&mut world, first);
    world.restart(first, true).unwrap();
    world.run_for_ms(2_000);
    let second = owner(&world);
    for member in [second, first] {
        assert_unchanged(&mut world, member);
        assert_eq!(last_packet(&mut world, member), heard);
    }

    let now = world.now();
    world.peers_mut()[0].delete_ike(now);
    world.run_for_ms(100);
    let (ended, peers) = lists(&mut world, second);
    assert_eq!((ended.up, ended.peers, ended.child_sas, peers.len()), (false, 0, 0, 0));
    assert!(ended.since_unix_ms >= connection.since_unix_ms + 6_000, "{ended:?}");
}

#[test]
fn standby_of_a_pair_shows_no_connection_as_up_after_the_owner_has_failed() {
    let mut world = connected(Setup { members: 2, users: true, ..Setup::default() });
    world.run_for_ms(1_500);
    let failing = owner(&world);
    let standby = MemberId(3 - failing.0);
    assert_eq!(lists(&mut world, standby).0.state(), ConnectionState::Up);

    world.kill(failing);
    world.run_for_ms(holdfast_member::limits::OWNER_SILENCE_MS + 100);
    assert_eq!(lists(&mut world, standby).0.state(), ConnectionState::Unknown);
}

#[test]
fn failure_and_time_of_a_down_connection_survive_a_failover_and_refusals_cost_one_log_entry() {
    let mut world = configured(Setup::default());
    let (first, now) = (owner(&world), world.now());
    let applied = |world: &World| world.node(first).unwrap().member().state().applied();
    world.peers_mut()[0].set_traffic(now, None);
    world.peers_mut()[0].delete_ike(now);
    change(&mut world, first, edit("key.peers", Some("another key")));
    world.run_for_ms(3 * CONNECTION_PASS_PAUSE_MS);

    let before = applied(&world);
    for _ in 0..20 {
        let now = world.now();
        world.peers_mut()[0].connect(now);
        world.run_for_ms(CONNECTION_PASS_PAUSE_MS / 10);
    }
    assert_eq!(applied(&world), before + 1);

    let (refused, _) = lists(&mut world, first);
    assert_eq!(refused.last_failure, "phase 1: authentication failed");
    assert!(refused.since_unix_ms > 0 && !refused.up, "{refused:?}");

    world.peers_mut()[0].set_silent(true);
    world.kill(first);
    run_until_replaced(&mut world, first);
    world.restart(first, true).unwrap();
    world.run_for_ms(3 * CONNECTION_PASS_PAUSE_MS);
    let second = owner(&world);
    for member in [first, second] {
        let expected = ConnectionInfo { last_refusal: String::new(), ..refused.clone() };
        assert_eq!(lists(&mut world, member).0, expected);
    }

    change(&mut world, second, edit("connection.peers", None));
    let is_forgotten = |world: &World| {
        world.node(first).unwrap().member().state().connections().get("peers").is_none()
    };
    world.run_until(2 * CONNECTION_PASS_PAUSE_MS, is_forgotten).unwrap();
}
