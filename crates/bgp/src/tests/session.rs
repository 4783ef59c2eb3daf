//! The BGP state machine, and the reasons that it reports.

use super::{prefix, segment};
use crate::segment::Segment;
use crate::testing::Pair;
use crate::{Cease, Config, Down, Family};
use holdfast_packet::tcp::{FLAG_ACK, FLAG_RST};

#[test]
fn collision_keeps_the_connection_of_the_higher_identifier_or_else_the_higher_as() {
    for (host, is_inbound) in [(1, true), (2, true), (3, false)] {
        let pair = Pair::new(1, |[ours, _]| ours.router_id = [169, 254, 0, host].into());
        let pair = pair.with_routes();
        let [connection] = &pair.routers[0].session.record.connections[..] else { panic!() };
        assert_eq!(connection.is_inbound(), is_inbound);
    }
}

#[test]
fn each_misconfiguration_has_its_reason_and_its_correction_connects() {
    type Edit = fn(&mut [Config; 2]);
    let cases: [(Edit, &str, &str); 7] = [
        (|[a, _]| a.remote_asn = Some(5), "AS 4200000002, but remote_asn is 5", "bad peer AS"),
        (|[a, b]| a.asn = b.asn, "own AS", "own AS"),
        (|[a, _]| a.password = Some(vec![1].into()), "no BGP password", "none is set"),
        (
            |[a, b]| (a.password, b.password) = (Some(vec![1].into()), Some(vec![2].into())),
            "another BGP password",
            "another BGP password",
        ),
        (|[a, b]| (a.next_hop_v4, b.next_hop_v6) = (None, None), "famil", "famil"),
        (|[_, b]| b.local = [169, 254, 0, 9].into(), "from 169.254.0.9", "to 169.254.0.2"),
        (|[a, b]| (a.remote, b.remote) = (None, None), "has not connected", "has not connected"),
    ];
    for (edit, ours, theirs) in cases {
        let mut pair = Pair::new(1, edit);
        pair.run(60_000);
        // The cause outlasts a period in which the neighbour does not answer.
        pair.run_with(60_000, |_, _| false);
        for (side, expected) in [(0, ours), (1, theirs)] {
            assert!(pair.down(side).to_string().contains(expected), "{}", pair.down(side));
            let correct = Pair::new(1, |_| {}).routers[side].session.config().clone();
            pair.routers[side].session.set_config(pair.now, correct);
        }
        pair.run(3_000);
        pair.assert_undisturbed();
    }
}

#[test]
fn closed_port_and_missing_open_have_their_reasons() {
    let mut pair = Pair::new(1, |[_, theirs]| theirs.remote = None);
    pair.run_with(0, |to, packet| {
        if to == 0 {
            *packet = Segment { flags: FLAG_RST | FLAG_ACK, ..segment(packet) }.packet(None);
        }
        true
    });
    assert_eq!(pair.down(0), Down::Refused);
    pair.run_with(32_000, |_, packet| segment(packet).payload.is_empty());
    assert_eq!(pair.down(0), Down::NoOpen);
}

#[test]
fn silence_removes_the_routes_after_the_lower_hold_time_even_with_graceful_restart() {
    let mut pair = Pair::new(1, |[_, theirs]| theirs.hold_time_s = 9);
    pair.routers[1].offer_graceful_restart(120);
    pair.run(100_000);
    let mut pair = pair.with_routes();
    pair.run_with(8_999, |_, _| false);
    pair.assert_undisturbed();
    pair.run_with(1, |_, _| false);
    assert_eq!((pair.down(0), pair.routers[0].tables.withdrawals), (Down::HoldTimerExpired(9), 5));
}

#[test]
fn restarted_neighbour_replaces_its_session_at_once() {
    let mut pair = Pair::established();
    pair.routers[1].restart(pair.now);
    pair.run(0);
    pair.assert_converged();
    assert_eq!(pair.routers[0].tables.downs, [Down::Closed]);
    assert_eq!(pair.routers[0].tables.withdrawals, 5);
}

#[test]
fn restarted_neighbour_that_reuses_its_port_connects_after_a_challenge_ack() {
    let mut pair = Pair::new(1, |[ours, _]| ours.remote = None).with_routes();
    let theirs = &mut pair.routers[1];
    let previous = theirs.session.record.connections[0].tcp.local;
    theirs.restart(pair.now);
    theirs.poll(pair.now);
    theirs.session.record.connections[0].tcp.local = previous;
    pair.run(600);
    pair.assert_converged();
    assert_eq!(pair.routers[0].session.record.connections[0].tcp.remote, previous);
}

#[test]
fn second_connection_does_not_replace_a_session_without_graceful_restart() {
    let mut pair = Pair::established();
    pair.routers[1].restart(pair.now);
    pair.run_with(0, |_, packet| !segment(packet).has(FLAG_RST));
    assert!(pair.routers[0].tables.downs.is_empty() && !pair.routers[1].session.is_established());
}

/// Returns a pair whose neighbour has just restarted gracefully, and has lost two routes.
fn restarting() -> Pair {
    let mut pair = Pair::new(1, |_| {});
    pair.routers[1].offer_graceful_restart(120);
    let mut pair = pair.with_routes();
    pair.routers[1].restart(pair.now);
    (3..5).for_each(|number| pair.routers[1].withdraw(prefix(number)));
    pair
}

#[test]
fn graceful_restart_removes_only_the_routes_that_are_missing_at_end_of_rib() {
    for (passes_resets, reason) in [(true, Down::Closed), (false, Down::Restarted)] {
        let mut pair = restarting();
        pair.run_with(0, |_, packet| passes_resets || !segment(packet).has(FLAG_RST));
        pair.assert_converged();
        let tables = &pair.routers[0].tables;
        assert_eq!((&tables.downs[..], tables.withdrawals), (&[reason][..], 2));
    }
}

#[test]
fn stale_routes_survive_a_failover_and_expire_after_the_restart_time() {
    let mut pair = restarting();
    pair.run_with(0, |_, packet| segment(packet).payload.is_empty());
    pair.routers[0].restore(pair.now).unwrap();
    pair.run_with(119_999, |_, _| false);
    assert!(pair.routers[0].session.status().restarting);
    assert_eq!(pair.routers[0].tables.withdrawals, 0);
    pair.run_with(1, |_, _| false);
    assert_eq!(pair.routers[0].tables.withdrawals, 5);
}

#[test]
fn stale_routes_are_removed_if_the_neighbour_did_not_preserve_forwarding() {
    let mut pair = restarting();
    pair.routers[1].offer_graceful_restart(0);
    pair.run(0);
    assert_eq!(pair.routers[0].tables.withdrawals, 5);
}

#[test]
fn route_refresh_brings_the_routes_of_both_families_again() {
    let mut pair = Pair::established();
    pair.routers[0].tables.received.clear();
    pair.routers[0].session.request_refresh(pair.now);
    pair.run(0);
    pair.assert_undisturbed();
}

#[test]
fn route_refresh_requests_during_an_outage_do_not_reset_a_session_with_a_full_queue() {
    let mut pair = Pair::established();
    for round in 0..3 {
        pair.announce(0, round * 300..(round + 1) * 300);
        for _ in 0..50 {
            pair.routers[0].session.retransmit(pair.now);
            pair.run_with(10, |_, _| false);
        }
        // After the first round, only the packets from the neighbour are lost.
        for _ in 0..50 {
            pair.routers[0].tables.received.clear();
            pair.routers[0].session.request_refresh(pair.now);
            pair.routers[0].session.retransmit(pair.now);
            pair.run_with(10, |to, _| to == 1 && round > 0);
        }
        pair.run(10_000);
        pair.assert_undisturbed();
    }
}

#[test]
fn only_settings_that_contradict_the_session_reset_it() {
    let resets = |edit: fn(&mut Config)| {
        let mut pair = Pair::established();
        let mut config = pair.routers[0].session.config().clone();
        edit(&mut config);
        pair.routers[0].session.set_config(pair.now, config);
        pair.run(0);
        pair.routers[1].tables.downs.iter().any(|down| down.to_string().contains("code 6/6"))
    };
    assert!(!resets(|it| (it.hold_time_s, it.mtu, it.remote_asn) = (3, 900, Some(4_200_000_002))));
    assert!(resets(|it| it.remote_asn = Some(1)));
    assert!(resets(|it| it.next_hop_v6 = None));
    assert!(resets(|it| it.password = Some(vec![1].into())));
    assert!(resets(|it| it.remote = Some([169, 254, 0, 9].into())));
}

#[test]
fn shutdown_communication_is_sent_and_is_shown_escaped() {
    let mut pair = Pair::established();
    pair.routers[0].session.reset(pair.now, Cease::Reset);
    pair.run(0);
    assert!(pair.down(1).to_string().ends_with(r#"6/4): "the session was reset on the gateway""#));
    pair.run(1_000);
    pair.assert_converged();
    pair.routers[1].send_message(3, b"\x06\x02\x09back\nsoon");
    pair.run(0);
    assert!(pair.down(0).to_string().ends_with(r#"shutdown (code 6/2): "back\nsoon""#));
}

#[test]
fn routes_of_a_family_that_only_one_side_offers_are_not_sent() {
    let mut pair = Pair::new(1, |[_, theirs]| theirs.next_hop_v6 = None);
    pair.announce(0, 0..5);
    pair.run(0);
    let ours = &pair.routers[0].session;
    assert_eq!(Family::ALL.map(|family| ours.carries(family)), [true, false]);
    assert_eq!(ours.status().counters.updates_sent, 4);
}
