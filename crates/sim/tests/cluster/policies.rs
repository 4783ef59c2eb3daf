//! The behavior of each takeover policy after a failover, and how long flows stall.

use super::*;
use holdfast_ike::SyncSupport;
use holdfast_ipsec::AddressRange;
use std::net::IpAddr;

/// Performs a failover while the peer is idle. Returns the simulation and the previous owner.
fn paused_takeover(setup: Setup) -> (World, MemberId) {
    let mut world = connected(setup);
    world.run_for_ms(50);
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, None);
    world.run_for_ms(100);
    let first = owner(&world);
    world.kill(first);
    run_until_replaced(&mut world, first);
    world.run_for_ms(5);
    (world, first)
}

#[test]
fn policies_rekey_sync_and_strict_continue_an_idle_sa_with_its_first_packet() {
    for (policy, esn) in [
        (TakeoverPolicy::Renew, true),
        (TakeoverPolicy::Sync, false),
        (TakeoverPolicy::Strict, true),
    ] {
        let (mut world, _) = paused_takeover(Setup {
            policy,
            peer_sync: SyncSupport::BOTH,
            esn,
            ..Setup::default()
        });
        let (start, sa) = (world.now(), world.peers()[0].sending());
        world.peers_mut()[0].set_traffic(start, Some(20_000));
        world.run_for_ms(1_010);
        assert_eq!(world.peers()[0].unanswered_since(start), 0);
        assert_eq!((world.peers()[0].sending(), world.peers()[0].rekeys()), (sa, 0));
        assert_invariants(&mut world);
    }
}

/// Checks rekeying after repeated failovers. The peer demands another DH group only when a Child SA
/// is rekeyed, and three successive owners must each complete a rekey.
#[test]
fn each_new_owner_rekeys_a_peer_that_requires_another_dh_group() {
    let mut world = connected(Setup { members: 5, ..exempt() });
    world.peers_mut()[0].require_proposal("aes256gcm16-modp2048");
    for kill in 1..=3 {
        let now = world.now();
        world.peers_mut()[0].set_traffic(now, Some(50_000));
        world.run_for_ms(1_000);
        let (first, killed) = (owner(&world), world.now());
        world.kill(first);
        takeover_ms(&mut world, first);
        world.run_for_ms(1_000);
        assert_eq!(world.peers()[0].rekeys(), kill);
        let silence = world.peers()[0].longest_silence_ms(killed, world.now());
        assert!(silence <= 300, "kill {kill}: silent for {silence} ms");
        world.restart(first, true).unwrap();
        world.run_for_ms(1_000);
    }
    assert_invariants(&mut world);
}

#[test]
fn reestablish_failover_policy_replaces_the_ike_sa_while_traffic_continues() {
    let setup = Setup { policy: TakeoverPolicy::Reestablish, members: 5, ..Setup::default() };
    let mut world = connected(setup);
    for round in 0..2 {
        world.run_for_ms(2_000);
        let (first, sa) = (owner(&world), world.peers()[0].sending());
        let old: Vec<_> = records(&world).0;
        world.kill(first);
        let ms = takeover_ms(&mut world, first);
        assert!(ms <= 80, "round {round}: outage {ms} ms");
        let start = world.now();
        world.run_for_ms(2_000);
        let silence_ms = world.peers()[0].longest_silence_ms(start, world.now());
        assert!(silence_ms <= 20, "round {round}: silent for {silence_ms} ms");
        assert_ne!(world.peers()[0].sending(), sa, "round {round}: a new Child SA");
        let (ike, children) = records(&world);
        assert_eq!((ike.len(), children), (1, 1), "round {round}: the old ones are gone");
        assert_ne!(ike, old, "round {round}: a new IKE SA");
        assert_eq!(world.peers_mut()[0].ike_sas(), 1, "round {round}: at the peer too");
    }
    assert_eq!(count(&world, |e| matches!(e, MemberEvent::IkeReestablished { .. })), 2);
    assert_invariants(&mut world);
}

#[test]
fn ike_sa_is_not_reestablished_with_a_peer_outside_allowed_sources() {
    let mut world = connected(Setup { policy: TakeoverPolicy::Reestablish, ..Setup::default() });
    let first = owner(&world);
    for id in world.nodes().map(|(id, _)| id).filter(|id| *id != first).collect::<Vec<_>>() {
        world.edit(id, |config| {
            let elsewhere = AddressRange::only(IpAddr::from([203, 0, 113, 1]));
            for connection in config.traffic.iter_mut().flat_map(|it| &mut it.ike.connections) {
                connection.admission.allowed_sources = vec![elsewhere];
            }
        });
        world.restart(id, false).unwrap();
        world.run_for_ms(2_000);
    }
    world.kill(first);
    // The old SAs still carry traffic, so the new owner has a reason to replace them.
    takeover_ms(&mut world, first);
    world.run_for_ms(2_000);
    let is_refusal = |event: &MemberEvent| match event {
        MemberEvent::IkeNotReestablished { reason, .. } => reason.contains("allowed_sources"),
        _ => false,
    };
    assert!(count(&world, is_refusal) > 0);
    assert_eq!(world.node(owner(&world)).unwrap().member().ike_counters().begun, 0);
}

fn records(world: &World) -> (Vec<holdfast_cluster::IkeSpi>, usize) {
    let state = world.node(owner(world)).unwrap().member().state();
    (state.ike_sas().map(|(spi, _)| spi).collect(), state.children().len())
}

#[test]
fn reestablishing_the_ike_sa_after_a_failover_completes_despite_a_second_failover() {
    for after_us in moments(3_000, 250) {
        let policy = TakeoverPolicy::Reestablish;
        let mut world =
            connected(Setup { policy, members: 5, seed: after_us + 1, ..Setup::default() });
        world.run_for_ms(200);
        let first = owner(&world);
        world.kill(first);
        world
            .run_until(TIMEOUT_MS, |world| {
                let begins = |e: &MemberEvent| matches!(e, MemberEvent::IkeReestablishing { .. });
                count(world, begins) > 0
            })
            .expect("the new owner starts");
        world.run_for_us(after_us);
        let second = owner(&world);
        world.kill(second);
        takeover_ms(&mut world, second);
        world.run_for_ms(8_000);
        let start = world.now();
        world.run_for_ms(100);
        assert!(world.peers()[0].first_answer_since(start).is_some(), "{after_us} us");
        let (ike, children) = records(&world);
        assert_eq!((ike.len(), children), (1, 1), "killed after {after_us} us");
        assert_invariants(&mut world);
    }
}

/// Kills the owner. Returns the duration of the failover and the additional time without replies,
/// in milliseconds.
fn stall_ms(world: &mut World) -> (u64, u64) {
    let (start, first) = (world.now(), owner(world));
    world.kill(first);
    run_until_replaced(world, first);
    let outage_ms = world.now().ms_since(start);
    world.run_for_ms(5_000);
    let silence_ms = world.peers()[0].longest_silence_ms(start, world.now());
    (outage_ms, silence_ms.saturating_sub(outage_ms))
}

/// The takeover policies that are expected to keep traffic stalls after a failover short.
const PROMPT: [(TakeoverPolicy, SyncSupport); 3] = [
    (TakeoverPolicy::Renew, SyncSupport::NONE),
    (TakeoverPolicy::Sync, SyncSupport::BOTH),
    (TakeoverPolicy::Reestablish, SyncSupport::NONE),
];

#[test]
fn tcp_transfer_stalls_at_most_300_ms_beyond_the_failover() {
    for (policy, peer_sync) in PROMPT {
        let mut longest_ms = 0;
        for seed in seeds(12) {
            let mut world = connected(Setup { seed, policy, peer_sync, ..Setup::default() });
            let now = world.now();
            world.peers_mut()[0].set_window(now, 4, 500);
            world.run_for_ms(1_500 + seed * 13);
            let (outage_ms, more_ms) = stall_ms(&mut world);
            longest_ms = longest_ms.max(more_ms);
            assert!(more_ms <= 300, "{policy:?}: {more_ms} ms after an outage of {outage_ms} ms");
            assert_invariants(&mut world);
        }
        println!("{policy:?}: a TCP connection stalls {longest_ms} ms beyond the outage at most");
    }
}

#[test]
fn slow_flow_stalls_at_most_500_ms_beyond_the_failover() {
    for (policy, peer_sync) in PROMPT {
        let mut longest_ms = 0;
        for seed in seeds(12) {
            let mut world = connected(Setup { seed, policy, peer_sync, ..Setup::default() });
            let now = world.now();
            world.peers_mut()[0].set_traffic(now, Some(100_000));
            world.run_for_ms(10_000 + seed * 717);
            let (outage_ms, more_ms) = stall_ms(&mut world);
            longest_ms = longest_ms.max(more_ms);
            assert!(more_ms <= 500, "{policy:?}: {more_ms} ms after an outage of {outage_ms} ms");
            assert_invariants(&mut world);
        }
        println!("{policy:?}: a flow of 10 packets/s stalls {longest_ms} ms beyond the outage");
    }
}
