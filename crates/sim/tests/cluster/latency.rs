//! Round-trip time limits between members: a member that could not keep a lease does not count as
//! ready.

use super::*;
use holdfast_replica::Timing;

const ONE: MemberId = MemberId(1);
const TWO: MemberId = MemberId(2);
const WITNESS: MemberId = MemberId(3);

/// Returns a simulation with two members and a witness, with an extra `round_trip_us` between
/// member 2 and the witness.
fn with_a_far_witness(timing: Timing, round_trip_us: u64, seed: u64) -> World {
    let mut world = connected(Setup { seed, timing, witnesses: 1, ..Setup::default() });
    assert_eq!(owner(&world), ONE, "seed {seed}");
    world.set_slow(TWO, WITNESS, round_trip_us / 2);
    world.set_slow(WITNESS, TWO, round_trip_us / 2);
    world.run_for_ms(4_000);
    assert_eq!(owner(&world), ONE, "seed {seed}: the near one gives the lease");
    world
}

fn ready(world: &mut World) -> Option<usize> {
    status(world, ONE).cluster.successors_ready
}

#[test]
fn standby_too_distant_to_keep_a_lease_is_not_ready_and_status_says_why() {
    let mut world = with_a_far_witness(Timing::DEFAULT, 2_000, 1);
    assert_eq!((ready(&mut world), problems(&mut world, ONE)), (Some(1), vec![]));

    let mut world = with_a_far_witness(Timing::DEFAULT, 30_000, 1);
    assert_eq!(ready(&mut world), Some(0));
    let reported = problems(&mut world, ONE);
    let (what, action) = reported.first().expect("a problem");
    let start = "member 2 could not keep the ownership lease if it took over in a failover: its round-trip time to member 3 is 30.";
    assert!(what.starts_with(start), "{reported:?}");
    assert!(what.ends_with("ms, and the ownership lease allows at most 19.7 ms"), "{reported:?}");
    assert!(action.contains("`timing`"), "{reported:?}");
    assert_eq!(problems(&mut with_a_far_witness(Timing::RELAXED, 30_000, 1), ONE), []);
    let far = status(&mut world, TWO).cluster.members[2]
        .round_trip_ns
        .expect("the round-trip time is known");
    assert!((30_000_000..31_000_000).contains(&far), "{far}");

    // Member 2 still tries to take over, and reports why it cannot keep the lease.
    world.kill(ONE);
    world.run_for_ms(3_000);
    let reported = problems(&mut world, TWO);
    assert!(
        reported.iter().any(|(_, action)| action.contains("lease allows at most 19.7 ms")),
        "{reported:?}"
    );
    world.heal_link(TWO, WITNESS);
    world.heal_link(WITNESS, TWO);
    world.run_until(TIMEOUT_MS, |world| world.owner() == Some(TWO)).expect("an owner");
    assert_invariants(&mut world);
}

#[test]
fn handover_to_a_member_with_excessive_round_trip_time_is_refused() {
    let mut world = connected(Setup::default());
    let (first, far) = (owner(&world), MemberId(3));
    let near = MemberId(3 - first.0);
    assert_ne!(first, far);
    for (from, to) in [(far, first), (first, far), (far, near), (near, far)] {
        world.set_slow(from, to, 15_000);
    }
    world.run_for_ms(4_000);
    let refused = ask(&mut world, first, OperatorRequest::handover(Some(far)));
    let OperatorReply::Refused(refused) = refused else { panic!("{refused:?}") };
    let reason = "member 3 could not keep the ownership lease if it became the owner: its round-trip time to member ";
    assert!(
        refused.message.starts_with(reason) && refused.message.contains(" is 30."),
        "{refused:?}"
    );
    assert_eq!(owner(&world), first);
    let moved = ask(&mut world, first, OperatorRequest::handover(None));
    assert!(matches!(moved, OperatorReply::Done(_)), "{moved:?}");
    assert_eq!(owner(&world), near);
    assert_invariants(&mut world);
}

#[test]
fn successor_keeps_its_lease_up_to_the_documented_round_trip_time() {
    for (timing, longest_ms) in [(Timing::FAST, 11), (Timing::DEFAULT, 19), (Timing::RELAXED, 158)]
    {
        assert_eq!(timing.round_trip_ns_max() / 1_000_000, longest_ms);
        for seed in seeds(5) {
            let mut lost = [longest_ms, longest_ms + 2].map(|round_trip_ms| {
                // The network itself adds up to 0.3 ms.
                let mut world = with_a_far_witness(timing, round_trip_ms * 1_000 - 300, seed);
                world.kill(ONE);
                world.run_until(TIMEOUT_MS, |world| world.owner() == Some(TWO)).expect("an owner");
                world.run_for_ms(5_000);
                assert_invariants(&mut world);
                count(&world, |event| matches!(event, MemberEvent::LeaseLost))
            });
            println!("{timing:?}, seed {seed}: leases lost {lost:?}");
            lost[1] = lost[1].min(1);
            assert_eq!(lost, [0, 1], "{timing:?}, seed {seed}");
        }
    }
}
