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
fn radius_stop_of_a_replaced_session_precedes_the_start_of_its_successor() {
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
    }
}

/// Returns a cluster whose owner's worker has stopped taking commands, and the last interim update.
fn with_unresponsive_worker(members: u64) -> (World, Accounting) {
    let mut world = connected(Setup { members, users: true, by_server: true, ..Setup::default() });
    world.run_for_ms(u64::from(INTERIM_S) * 1_500);
    let interim = accounting_messages(&world, "user0").pop().unwrap();
    assert!(interim.traffic.packets_in > 0, "{interim:?}");

    world.stall_commands(owner(&world), true);
    (world, interim)
}

#[test]
fn radius_stop_has_the_last_known_traffic_if_a_worker_does_not_answer() {
    for hands_over in [false, true] {
        let (mut world, interim) = with_unresponsive_worker(if hands_over { 3 } else { 1 });
        let (at, now) = (owner(&world), world.now());
        world.peers_mut()[0].delete_ike(now);
        world.run_for_ms(50);

        world.stall_worker(at, 0, hands_over);
        world.run_for_ms(2_000);
        assert_eq!(owner(&world) != at, hands_over);

        let end = accounting_messages(&world, "user0").pop().unwrap();
        assert!(matches!(end.status, Status::Stop(..)), "{hands_over}: {end:?}");
        assert_eq!(end.traffic, interim.traffic);
    }
}

#[test]
fn radius_accounting_counts_a_deleted_child_sa_whose_worker_answers_late() {
    let (mut world, before) = with_unresponsive_worker(1);
    let (at, now) = (owner(&world), world.now());
    world.peers_mut()[0].delete_child(now);
    world.run_for_ms(2_000);

    world.stall_commands(at, false);
    world.run_for_ms(u64::from(INTERIM_S) * 1_000);

    let after = accounting_messages(&world, "user0").pop().unwrap();
    assert!(after.traffic.packets_in > before.traffic.packets_in, "{after:?} after {before:?}");
}

#[test]
fn radius_total_does_not_fall_at_a_failover_if_a_deleted_child_sa_was_never_counted() {
    let (mut world, before) = with_unresponsive_worker(3);
    let (first, now) = (owner(&world), world.now());
    world.peers_mut()[0].delete_child(now);
    world.run_for_ms(u64::from(INTERIM_S) * 1_000);
    assert_eq!(owner(&world), first);
    let reported = accounting_messages(&world, "user0").len();

    world.kill(first);
    world.run_for_ms(u64::from(INTERIM_S) * 2_000);

    let after = accounting_messages(&world, "user0");
    assert!(after.len() > reported, "{after:?}");
    assert_eq!(after.last().unwrap().traffic, before.traffic);
}
