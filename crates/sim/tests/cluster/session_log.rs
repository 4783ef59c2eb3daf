//! The VPN session log across rekeys, failovers and upgrades.

use super::*;
use holdfast_api::{ChangeSas, SaChange};
use holdfast_cluster::{Session, SessionPosition};
use holdfast_eap::radius::Status;

/// Returns the session records in the replicated state of a member.
fn records(world: &World, member: MemberId) -> Vec<Session> {
    let log = world.node(member).unwrap().member().state().sessions().log();
    log.after(SessionPosition::default()).map(|(_, session)| session.clone()).collect()
}

/// Returns the active node's session records as "start", "update" or the reason for the end.
fn events(world: &World) -> Vec<String> {
    let kind = |it: &Session| if it.is_updated { "update" } else { "start" }.to_owned();
    let records = records(world, owner(world));
    records.iter().map(|it| it.usage.reason.clone().unwrap_or_else(|| kind(it))).collect()
}

fn act(world: &mut World, action: impl Fn(&mut Peer, holdfast_packet::Nanos), then_ms: u64) {
    let now = world.now();
    action(&mut world.peers_mut()[0], now);
    world.run_for_ms(then_ms);
}

#[test]
fn vpn_session_spans_rekeys_and_ends_with_the_id_and_bytes_that_radius_accounting_reports() {
    let mut world = connected(Setup { users: true, by_server: true, ..Setup::default() });
    act(&mut world, |peer, now| peer.set_traffic(now, Some(20_000)), 11_000);
    act(&mut world, Peer::rekey_ike, 500);
    act(&mut world, Peer::rekey, 500);
    act(&mut world, |peer, now| peer.set_traffic(now, None), 100);
    act(&mut world, Peer::delete_ike, 100);

    assert_eq!(events(&world), ["start", "peer_closed"]);
    let Session { peer, usage, .. } = records(&world, owner(&world)).remove(1);
    let stop = world.node(owner(&world)).unwrap().accounting().last().unwrap();
    assert!(matches!(stop.status, Status::Stop(..)) && stop.traffic.packets_in > 500);
    assert_eq!(
        (usage.bytes_in, usage.bytes_out),
        (stop.traffic.octets_in, stop.traffic.octets_out)
    );
    assert_eq!((format!("{:016x}", usage.id), &*peer.identity), (stop.session_id.clone(), "user0"));
    assert!((12..=13).contains(&(usage.end_s - usage.start_s)), "{usage:?}");
    assert_invariants(&mut world);
}

#[test]
fn vpn_session_counts_the_packets_that_an_sa_sends_while_its_deletion_is_committed() {
    let mut world = connected(Setup { sync_us: 3_000, workers: 2, ..Setup::default() });
    act(&mut world, |peer, now| peer.set_traffic(now, Some(200)), 100);
    (0..3).for_each(|_| act(&mut world, Peer::rekey, 100));
    act(&mut world, |peer, now| peer.set_traffic(now, None), 100);
    act(&mut world, Peer::delete_ike, 100);
    // The targets echo every request.
    let usage = records(&world, owner(&world)).remove(1).usage;
    assert!(usage.bytes_in > 0 && usage.bytes_out == usage.bytes_in, "{usage:?}");
}

#[test]
fn vpn_session_gets_one_end_record_whenever_the_active_node_dies_during_the_logout() {
    for after_us in moments(9_000, 250) {
        let mut world = connected(Setup::default());
        act(&mut world, |peer, now| peer.set_traffic(now, None), 200);
        act(&mut world, Peer::delete_ike, 0);
        world.run_for_us(after_us);
        let first = owner(&world);
        world.kill(first);
        world.run_until(TIMEOUT_MS, |it| it.owner().is_some() && events(it).len() > 1).unwrap();
        world.restart(first, true).unwrap();
        world.run_for_ms(1_000);
        assert_eq!(events(&world), ["start", "peer_closed"], "{after_us} us");
        assert_eq!(records(&world, first), records(&world, owner(&world)));
        assert_invariants(&mut world);
    }
}

#[test]
fn vpn_session_keeps_its_counted_bytes_in_a_failover_and_ends_at_once_when_an_operator_closes_it() {
    let mut world = connected(Setup { users: true, ..Setup::default() });
    act(&mut world, |peer, now| peer.set_traffic(now, None), 11_000);
    world.kill(owner(&world));
    world.run_for_ms(1_000);
    world.peers_mut()[0].set_deaf(true);
    let (at, selection) = (owner(&world), ChangeSas { peer: "user0".into(), ..<_>::default() });
    ask(&mut world, at, OperatorRequest::change_sas(SaChange::Close, selection));
    world.run_for_ms(100);
    assert_eq!(events(&world), ["start", "operator"]);
    let usage = records(&world, at).remove(1).usage;
    assert!(usage.bytes_in > 0 && usage.bytes_out > 0, "{usage:?}");
}
