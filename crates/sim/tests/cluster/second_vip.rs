//! Peers that connect to a second common address.

use super::*;

#[test]
fn tunnel_to_a_second_cluster_vip_survives_handover_and_failover() {
    let mut world = connected(Setup { further_common: true, ..Setup::default() });
    world.run_for_ms(1_000);
    let from = owner(&world);
    let to = world.nodes().map(|(id, _)| id).find(|id| *id != from).expect("another member");
    let answers = world.peers()[0].answers();
    ask(&mut world, from, OperatorRequest::handover(Some(to)));
    world.run_for_ms(500);
    assert_eq!(owner(&world), to);
    assert!(world.peers()[0].answers() > answers + 400);
    let sa = world.peers()[0].sending();
    assert_fast_failover(&mut world);
    let (rekeys, sending) = (world.peers()[0].rekeys(), world.peers()[0].sending());
    assert!(rekeys <= 1 && (rekeys == 0) == (sending == sa), "{rekeys} rekeys");
    assert_invariants(&mut world);
}
