//! The feature level of a new cluster.

use super::settings::{all_use, change, edit};
use super::*;
use holdfast_cluster::level;

#[test]
fn new_cluster_with_a_late_member_serves_pools_and_accepts_changes() {
    let mut world = world(Setup { shared_settings: true, phones: true, ..Setup::default() });
    world.switch_off(MemberId(3));
    let mut world = connect(world);
    let first = owner(&world);
    assert_eq!(status(&mut world, first).cluster.level, level::LEVEL);
    world.run_until(TIMEOUT_MS, |world| all_use(world, 1)).expect("the first revision");
    let reply = change(&mut world, first, edit("target.t1", Some("5")));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");

    world.restart(MemberId(3), false).expect("a start");
    world.run_until(TIMEOUT_MS, |world| all_use(world, 2)).expect("the late member follows");
    world.run_for_ms(2_000);
    assert_fast_failover(&mut world);
    assert_invariants(&mut world);
}
