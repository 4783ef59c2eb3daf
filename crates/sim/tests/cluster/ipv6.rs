//! IPv6 client traffic inside IPv4 tunnels.

use super::*;

/// Returns a simulated cluster with a connected client that uses IPv6 inside its tunnel.
fn served() -> World {
    connected(Setup { ipv6: true, ..Setup::default() })
}

#[test]
fn inner_ipv6_requests_are_load_balanced_and_answered() {
    let mut world = served();
    world.run_for_ms(1_000);
    let (requests, answers) = (world.peers()[0].requests(), world.peers()[0].answers());
    assert!(requests > 900 && answers + 5 >= requests, "{answers} of {requests} answered");
    assert!(world.targets().iter().all(|target| target.received() > 0));
    assert_invariants(&mut world);
}

#[test]
fn inner_ipv6_traffic_survives_failover() {
    let mut world = served();
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, Some(300));
    world.run_for_ms(1_000);
    let sa = world.peers()[0].sending();
    assert_fast_failover(&mut world);
    // If the peer's packets hit the end of the ambiguous zone, there is one rekey. Otherwise the SA
    // stays the same.
    let (rekeys, sending) = (world.peers()[0].rekeys(), world.peers()[0].sending());
    assert!(rekeys <= 1 && (rekeys == 0) == (sending == sa), "{rekeys} rekeys");
    assert_invariants(&mut world);
}

#[test]
fn handover_loses_no_inner_ipv6_packet() {
    let mut world = served();
    let lost = |world: &mut World| {
        let now = world.now();
        world.peers_mut()[0].set_traffic(now, None);
        world.run_for_ms(100);
        let now = world.now();
        world.peers_mut()[0].set_traffic(now, Some(1_000));
        world.peers()[0].requests() - world.peers()[0].answers()
    };
    world.run_for_ms(500);
    let lost_before = lost(&mut world);
    let first = owner(&world);
    let to = world.nodes().map(|(id, _)| id).find(|id| *id != first).expect("another member");
    ask(&mut world, first, OperatorRequest::handover(Some(to)));
    world.run_for_ms(500);
    assert_eq!(owner(&world), to);
    assert_eq!(lost(&mut world), lost_before);
    assert_invariants(&mut world);
}
