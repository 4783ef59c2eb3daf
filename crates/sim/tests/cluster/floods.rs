//! The workers know which IKE SAs are established, and give their messages a rate limit of their
//! own.

use super::*;
use holdfast_datapath::DropReason;
use holdfast_packet::frame;
use std::net::Ipv4Addr;

/// Floods the owner with messages for the IKE SPI `spi`. Returns whether they hit the rate limit
/// for established SAs, and whether they hit the limit for all other messages.
fn limits_met(world: &mut World, spi: u64) -> [bool; 2] {
    let drops = |world: &World| {
        [DropReason::EstablishedIkeLimit, DropReason::NewIkeLimit].map(|reason| {
            world.node(owner(world)).unwrap().counters().map(|it| it.dropped(reason)).sum::<u64>()
        })
    };
    let before = drops(world);
    let common = testing::common_address(world.node(owner(world)).unwrap().member());
    let message = [spi.to_be_bytes(), spi.to_be_bytes(), [0; 8], [0; 8]].concat();
    let packet = frame::ike_packet(Ipv4Addr::new(203, 0, 113, 66), 500, common, 500, &message);
    (0..1_500).for_each(|_| world.send_from_router(0, &packet));
    world.run_for_ms(100);
    let after = drops(world);
    [after[0] > before[0], after[1] > before[1]]
}

fn only_ike_spi(world: &World) -> u64 {
    let state = world.node(owner(world)).unwrap().member().state();
    assert_eq!(state.ike_sas().len(), 1);
    state.ike_sas().next().unwrap().0.0
}

#[test]
fn ike_rate_limiter_recognizes_an_established_sa_after_a_rekey_and_a_failover() {
    let mut world = connected(Setup::default());
    let (first, old) = (owner(&world), only_ike_spi(&world));
    assert_eq!(limits_met(&mut world, old), [true, false]);
    let now = world.now();
    world.peers_mut()[0].rekey_ike(now);
    world.run_for_ms(500);
    let new = only_ike_spi(&world);
    assert_eq!(limits_met(&mut world, new), [true, false]);
    world.kill(first);
    takeover_ms(&mut world, first);
    assert_eq!(limits_met(&mut world, new), [true, false]);
    assert_eq!(limits_met(&mut world, old), [false, true]);
}
