//! BGP sessions through failovers. The world audits each segment against the committed state.

use super::{TIMEOUT_MS, assert_fast_failover, assert_invariants, connected, owner, seeds, world};
use holdfast_bgp::Path;
use holdfast_sim::world::{Peer, Setup, World};
use holdfast_sim::{Plan, run_bgp};
use std::net::IpAddr;

fn setup() -> Setup {
    Setup { bgp: true, ..Setup::default() }
}

/// Asserts that the sessions carry a new route, and have never been reset.
fn assert_sessions_continue(world: &mut World) {
    for (router, host) in world.peers_mut().iter_mut().filter_map(Peer::router_mut).zip(0..) {
        router.announce(IpAddr::from([10, 77, 255, host]).into(), Path::default());
    }
    assert_eq!(world.settle_bgp(TIMEOUT_MS), Ok(()));
    assert!(
        world.peers().iter().chain(world.swarm()).all(|it| it.router().unwrap().tables.ups == 1)
    );
    assert_invariants(world);
}

/// The steps cover both TCP handshakes, their collision, the OPENs and the UPDATEs of both sides.
#[test]
fn bgp_session_survives_a_crash_of_the_owner_at_every_step() {
    for steps in 0.. {
        let mut world = world(setup());
        world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).expect("an owner");
        let now = world.now();
        world.peers_mut()[0].connect(now);
        world.run_until(TIMEOUT_MS, |world| world.peers()[0].is_connected()).expect("a tunnel");
        (0..steps).for_each(|_| world.step());
        let is_last = world.bgp_difference().is_none();
        println!("crash after {steps} steps");
        world.kill(owner(&world));
        assert_sessions_continue(&mut world);
        if is_last {
            return assert!(steps > 20);
        }
    }
}

#[test]
fn bgp_tables_agree_after_repeated_failovers_while_routes_change() {
    let mut world = connected(Setup { peers: 3, workers: 2, ..setup() });
    for _ in 0..6 {
        let killed = owner(&world);
        for turn in 0..100 {
            world.change_routes();
            world.run_for_us(2_700);
            match turn {
                20 => world.kill(killed),
                60 => world.restart(killed, false).unwrap(),
                _ => {}
            }
        }
    }
    assert_sessions_continue(&mut world);
}

#[test]
fn bgp_sessions_survive_random_faults() {
    // Quiet neighbours after one and after two restarts of the cluster.
    let restarts = [7_601_192, 7_601_827];
    for seed in seeds(8).map(|number| 1_002 + 5 * number).chain(restarts) {
        let failures = run_bgp(&Plan::new(seed), false).failures;
        assert!(failures.is_empty(), "holdfast-sim --seed {seed}: {failures:?}");
    }
}

#[test]
fn failover_with_bgp_is_fast_and_sends_no_update() {
    let mut world = connected(setup());
    world.run_for_ms(300);
    let counters = |world: &World| world.peers()[0].router().unwrap().session.status().counters;
    let before = counters(&world).updates_received;
    assert_fast_failover(&mut world);
    assert_eq!(counters(&world).updates_received, before);
    assert_sessions_continue(&mut world);
}

/// Each quiet spoke asks for the hub's routes just after the crash. The answer proves that its
/// session works in both directions.
#[test]
fn bgp_sessions_of_a_thousand_spokes_resume_within_a_second() {
    let costs = Setup { event_ns: 10_000, grant_ns: 1_000, load_us: 2, sync_us: 1_000, ..setup() };
    let mut world = connected(Setup { swarm_peers: 1_000, ..costs });
    world.connect_swarm(20_000, 3_600_000_000).expect("all spokes connect");
    assert_eq!(world.settle_bgp(TIMEOUT_MS), Ok(()));
    world.run_for_ms(300);
    let killed = world.now();
    world.kill(owner(&world));
    world.change_swarm(|peer| {
        let router = peer.router_mut().unwrap();
        router.tables.received.clear();
        router.session.request_refresh(killed);
    });
    assert_eq!(world.settle_bgp(1_000), Ok(()));
    println!("all sessions resumed after {} ms", world.now().ms_since(killed));
    assert_sessions_continue(&mut world);
}
