//! RADIUS accounting for the sessions of users that a RADIUS server authenticates.

use super::*;
use holdfast_api::{ChangeSas, ResponseKind, SaChange};
use holdfast_eap::radius::{Accounting, Cause, Status};
use holdfast_sim::world::INTERIM_S;

/// Returns the accounting messages that all members sent for `user`, in session order.
fn accounting_messages(world: &World, user: &str) -> Vec<Accounting> {
    let reported = world.nodes().flat_map(|(_, node)| node.accounting());
    let mut reported: Vec<_> = reported.filter(|it| it.user_name == user).cloned().collect();
    reported.sort_by_key(|it| match it.status {
        Status::Start => 0,
        Status::Interim(time_s) => 1 + u64::from(time_s),
        Status::Stop(..) => u64::MAX,
    });
    reported
}

/// Returns the latest accounting message of each of four users.
fn latest_messages(world: &World) -> [Accounting; 4] {
    ["user0", "user1", "user2", "user3"].map(|it| accounting_messages(world, it).pop().unwrap())
}

#[test]
fn radius_accounting_covers_a_session_from_start_to_stop_across_failover() {
    let setup = Setup { users: true, by_server: true, peers: 2, workers: 2, ..Setup::default() };
    let mut world = connected(setup);
    world.run_for_ms(u64::from(INTERIM_S) * 2_500);
    let before = accounting_messages(&world, "user0");
    assert!(matches!(before[0].status, Status::Start), "{before:?}");
    let carried = |reported: &[Accounting]| reported.last().unwrap().traffic;
    assert_eq!(before.len(), 3, "and two interim messages: {before:?}");
    assert!(carried(&before).packets_in > 35_000 && carried(&before).octets_out > 1_000_000);

    assert_fast_failover(&mut world);
    // After the failover the keys are replaced, so new SAs count the traffic.
    world.run_for_ms(u64::from(INTERIM_S) * 2_500);
    let after = accounting_messages(&world, "user0");
    assert!(after.len() >= before.len() + 2, "{after:?}");
    assert!(after.iter().all(|it| it.session_id == before[0].session_id), "one session");
    assert!(after.iter().all(|it| it.class == [b"staff"]));
    let packets: Vec<u64> = after.iter().map(|it| it.traffic.packets_in).collect();
    assert!(packets.is_sorted() && packets.last() > Some(&55_000), "{packets:?}");

    let selection = ChangeSas { peer: "user0".into(), ..Default::default() };
    let close = OperatorRequest::change_sas(SaChange::Close, selection);
    let at = owner(&world);
    let reply = ask(&mut world, at, close);
    assert!(matches!(reply, OperatorReply::Response(ResponseKind::ChangedSas(_))), "{reply:?}");
    world.run_for_ms(1_000);
    let end = accounting_messages(&world, "user0").pop().unwrap();
    assert!(matches!(end.status, Status::Stop(100.., Cause::AdminReset)), "{end:?}");
    assert!(end.traffic.packets_in >= *packets.last().unwrap());
    let other = accounting_messages(&world, "user1").pop().unwrap();
    assert!(matches!(other.status, Status::Interim(_)), "{other:?}");
    assert_invariants(&mut world);
}

#[test]
fn radius_stop_has_all_traffic_of_a_session_that_a_reconnecting_device_replaces() {
    let setup = Setup { users: true, by_server: true, workers: 2, ..Setup::default() };
    let mut world = connected(setup);
    world.run_for_ms(u64::from(INTERIM_S) * 1_500);
    let interim = accounting_messages(&world, "user0").pop().unwrap();
    assert!(interim.traffic.packets_in > 0, "{interim:?}");

    let now = world.now();
    world.peers_mut()[0].forget();
    world.peers_mut()[0].connect(now);
    world.run_for_ms(1_000);

    let end = accounting_messages(&world, "user0").pop().unwrap();
    assert!(matches!(end.status, Status::Stop(_, Cause::LostCarrier)), "{end:?}");
    assert!(end.traffic.packets_in > interim.traffic.packets_in, "{end:?} after {interim:?}");
}

#[test]
fn radius_stop_of_a_replaced_session_names_its_address_and_precedes_the_start_of_its_successor() {
    for has_new_port in [false, true] {
        let setup = Setup { users: true, by_server: true, workers: 2, ..Setup::default() };
        let mut world = connected(Setup { nat: true, ..setup });

        let now = world.now();
        world.peers_mut()[0].forget();
        if has_new_port {
            world.peers_mut()[0].remap();
        }
        world.peers_mut()[0].connect(now);
        world.run_for_ms(1_000);

        let sent = world.nodes().flat_map(|(_, node)| node.accounting());
        let sent: Vec<_> = sent.filter(|it| it.user_name == "user0").collect();
        let statuses: Vec<_> = sent.iter().map(|it| it.status).collect();
        assert!(
            matches!(statuses[..], [Status::Start, Status::Stop(..), Status::Start]),
            "{sent:?}"
        );
        assert!(sent[0].address.is_some() && sent[1].address == sent[0].address, "{sent:?}");
    }
}

#[test]
fn radius_stop_is_sent_with_the_last_known_traffic_if_a_worker_stalls() {
    // With three members, the owner hands over before the wait for the worker has ended.
    for members in [1, 3] {
        let setup = Setup { users: true, by_server: true, workers: 2, ..Setup::default() };
        let mut world = connected(Setup { members, peers: 4, ..setup });
        world.run_for_ms(u64::from(INTERIM_S) * 1_500);
        let interims = latest_messages(&world);

        let at = owner(&world);
        world.stall_worker(at, 1, true);
        let selection = ChangeSas { connection: "users".into(), ..Default::default() };
        ask(&mut world, at, OperatorRequest::change_sas(SaChange::Close, selection));
        world.run_for_ms(2_000);

        let mut uncounted = 0;
        for (interim, end) in interims.iter().zip(latest_messages(&world)) {
            assert!(matches!(end.status, Status::Stop(..)), "{members} members: {end:?}");
            assert!(end.traffic.packets_in >= interim.traffic.packets_in.max(1), "{end:?}");
            uncounted += usize::from(end.traffic == interim.traffic);
        }
        assert!(uncounted > 0, "{members} members: no session was on the stalled worker");
    }
}

#[test]
fn radius_accounting_counts_a_deleted_child_sa_whose_worker_answers_late() {
    let setup = Setup { users: true, by_server: true, workers: 2, ..Setup::default() };
    let mut world = connected(Setup { members: 1, peers: 4, ..setup });
    world.run_for_ms(u64::from(INTERIM_S) * 1_500);
    let interims = latest_messages(&world);

    let (at, now) = (owner(&world), world.now());
    world.stall_worker(at, 1, true);
    world.peers_mut().iter_mut().for_each(|peer| peer.delete_child(now));
    world.run_for_ms(2_000);
    world.stall_worker(at, 1, false);
    world.run_for_ms(u64::from(INTERIM_S) * 1_000);

    for (before, after) in interims.iter().zip(latest_messages(&world)) {
        assert!(after.traffic.packets_in > before.traffic.packets_in, "{after:?} after {before:?}");
    }
}
