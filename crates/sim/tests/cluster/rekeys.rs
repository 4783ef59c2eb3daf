//! The cost of a rekey for the workers.

use super::*;

/// Lets all peers of a site rekey twice, and returns how often any member published tables meanwhile.
pub(super) fn publications_in_rekeys<T>(site: &mut T, run: fn(&mut T, u64) -> &mut World) -> u64 {
    let published = |world: &World| -> u64 {
        world.nodes().map(|(_, node)| node.controller_work().publications).sum()
    };
    let before = published(run(site, 1_500));
    for _ in 0..2 {
        let world = run(site, 0);
        let (now, old) = (world.now(), Vec::from_iter(world.peers().iter().map(Peer::sending)));
        world.peers_mut().iter_mut().for_each(|peer| peer.rekey(now));
        assert!(run(site, 400).peers().iter().zip(old).all(|(peer, old)| peer.sending() != old));
    }
    published(run(site, 0)) - before
}

#[test]
fn rekeys_publish_no_tables_and_lose_no_packet_also_after_a_failover() {
    for setup in [Setup::default(), Setup { workers: 2, ..Setup::with_source_nat() }] {
        let mut world = connected(setup);
        for is_after_failover in [false, true] {
            if is_after_failover {
                let old = owner(&world);
                world.kill(old);
                run_until_replaced(&mut world, old);
                world.run_for_ms(3_000);
            }
            let start = world.now();
            let publications = publications_in_rekeys(&mut world, |world, ms| {
                world.run_for_ms(ms);
                world
            });
            assert_eq!(publications, 0);
            let silence = |peer: &Peer| peer.longest_silence_ms(start, world.now());
            assert!(world.peers().iter().all(|peer| silence(peer) <= 2));
        }
        assert_invariants(&mut world);
    }
}
