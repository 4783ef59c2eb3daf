//! Resolution of the targets' MAC addresses, and its effects on the targets.

use super::*;
use holdfast_packet::MacAddr;

const OTHER: MacAddr = MacAddr([2, 0, 0, 9, 9, 9]);

/// Boots a target with address conflict detection: three ARP probes one second apart, followed by
/// two seconds of silence.
fn start_target(world: &mut World, number: usize) {
    let target = world.target_mut(number).expect("a target");
    (target.on, target.is_probing) = (true, true);
    for _ in 0..3 {
        world.run_for_ms(1_000);
        world.target_probes(number);
    }
    world.run_for_ms(2_000);
    world.target_mut(number).expect("a target").is_probing = false;
}

#[test]
fn members_do_not_trigger_a_targets_address_conflict_detection() {
    for seed in seeds(5) {
        let mut world = connected(Setup { seed, ..Setup::default() });
        // Test both long outages and short outages such as a link flap.
        for (number, off_ms) in [(0, 20_000), (1, 300), (2, 1_700)] {
            world.target_mut(number).expect("a target").on = false;
            world.run_for_ms(off_ms);
            start_target(&mut world, number);
            world.run_for_ms(2_000);
        }
        let conflicts: Vec<u64> = world.targets().iter().map(|target| target.conflicts()).collect();
        assert_eq!(conflicts, [0, 0, 0], "seed {seed}");
        for member in [1, 2, 3].map(MemberId) {
            assert!(status(&mut world, member).targets.iter().all(|target| target.up), "{member}");
        }
        assert_invariants(&mut world);
    }
}

#[test]
fn standby_learns_target_states_from_the_owner_and_forwards_at_once_on_failover() {
    let mut world = connected(Setup::default());
    let standby = MemberId(2);
    world.target_mut(0).expect("a target").on = false;
    world.run_for_ms(2_500);
    let up = |world: &mut World| {
        status(world, standby).targets.iter().map(|it| it.up).collect::<Vec<_>>()
    };
    assert_eq!(up(&mut world), [false, true, true]);
    world.target_mut(0).expect("a target").on = true;
    world.run_for_ms(1_500);
    assert_eq!(up(&mut world), [true; 3]);
    // A standby that has just started also learns the targets' states.
    world.kill(standby);
    world.run_for_ms(100);
    world.restart(standby, false).unwrap();
    world.run_for_ms(100);
    assert_eq!(up(&mut world), [true; 3]);
    assert_fast_failover(&mut world);
    assert_invariants(&mut world);
}

/// Returns the MAC address that the owner uses for the first target.
fn mac_in_use(world: &mut World) -> MacAddr {
    let owner = owner(world);
    status(world, owner).targets[0].mac.expect("a MAC address")
}

/// Returns the address conflicts that the status of the simulated cluster's active node reports.
fn conflicts(world: &mut World) -> Vec<String> {
    let owner = owner(world);
    let all = problems(world, owner).into_iter().map(|(what, _)| what);
    all.filter(|what| what.starts_with("address conflict")).collect()
}

/// Returns a simulated cluster with little traffic, so that simulated seconds take little real
/// time.
fn quiet() -> World {
    let mut world = connected(Setup::default());
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, Some(10_000));
    world.run_for_ms(1_000);
    world
}

#[test]
fn backend_keeps_its_traffic_if_another_host_answers_arp_for_it_and_the_conflict_is_reported() {
    let mut world = quiet();
    let own = mac_in_use(&mut world);
    let moves =
        |world: &World| count(world, |it| matches!(it, MemberEvent::TargetUp { mac: OTHER, .. }));
    world.target_mut(0).unwrap().proxy = Some(OTHER);
    for owners in 1..=2 {
        world.run_for_ms(4_000);
        let [conflict] = &conflicts(&mut world)[..] else { panic!("not one conflict") };
        for part in ["target t1".to_owned(), own.to_string(), OTHER.to_string()] {
            assert!(conflict.contains(&part), "{conflict}");
        }
        assert_eq!(count(&world, |it| matches!(it, MemberEvent::AddressConflict(_))), owners);
        assert_eq!((mac_in_use(&mut world), moves(&world)), (own, 0));
        if owners == 1 {
            assert_fast_failover(&mut world);
        }
    }

    // While the target reboots, only the proxy answers.
    world.target_mut(0).unwrap().on = false;
    world.run_for_ms(3_000);
    assert!(conflicts(&mut world)[0].contains(&format!("{own} stopped answering")));
    world.target_mut(0).unwrap().on = true;
    world.run_for_ms(1_100);
    assert_eq!(mac_in_use(&mut world), own);

    world.target_mut(0).unwrap().proxy = None;
    world.run_for_ms(holdfast_member::limits::CONFLICT_MS);
    assert_eq!(conflicts(&mut world), [""; 0]);
    assert_invariants(&mut world);
}

#[test]
fn changed_mac_address_of_a_backend_is_learned_without_reporting_an_address_conflict() {
    let mut world = quiet();
    world.target_mut(0).unwrap().set_mac(OTHER);
    world.run_for_ms(1_200);
    assert_eq!((mac_in_use(&mut world), conflicts(&mut world)), (OTHER, vec![]));
    assert_eq!(count(&world, |it| matches!(it, MemberEvent::TargetDown { .. })), 0);
    assert_fast_failover(&mut world);
    assert_eq!(mac_in_use(&mut world), OTHER);
}
