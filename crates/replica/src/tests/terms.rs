//! Tests that members restored from a backup do not reuse terms in which they voted.

use super::{others, settled};
use crate::testing::{Conditions, Network};
use holdfast_cluster::MemberId;

fn term(network: &Network, id: MemberId) -> u64 {
    network.replica(id).expect("the member is running").term()
}

#[test]
fn member_restored_from_backup_does_not_elect_a_second_leader_in_one_raft_term() {
    for seed in 0..100 {
        let (mut network, first) = settled(seed, Conditions::default());
        let copies: Vec<_> = others(&network, first)
            .into_iter()
            .map(|id| (id, network.disk_mut(id).clone()))
            .collect();
        network.crash(first);
        let second = network.run_until_owned();
        network.run_for_ms(50);
        let led = term(&network, second);
        let (voter, copy) = copies.into_iter().find(|(id, _)| *id != second).expect("the third");
        network.crash(voter);
        network.crash(second);
        network.restore_disk(voter, copy);
        // Neither of these two members knows about the second leader's term.
        network.start(first);
        network.start(voter);
        let third = network.run_until_owned();
        assert!(term(&network, third) > led, "seed {seed}: term {led} has a second leader");
        network.start(second);
        network.run_for_ms(500);
        let state = |id| network.replica(id).map(|replica| replica.state().hash());
        assert_eq!(state(second), state(third), "seed {seed}: it follows");
    }
}

#[test]
fn skipping_raft_terms_so_that_a_restarted_node_can_vote_does_not_slow_down_failover() {
    for seed in 0..100 {
        let (mut network, owner) = settled(seed, Conditions::default());
        let [next, started] = others(&network, owner)[..] else { panic!("three members") };
        network.crash(started);
        network.isolate(started);
        network.start(started);
        network.run_for_ms(100);
        let floor = network.now_ns() / 1_000_000 - 100;
        network.crash(owner);
        network.heal();
        let died = network.now_ns();
        assert_eq!(network.run_until_owned(), next, "seed {seed}: it alone has the log");
        assert!(term(&network, next) > floor, "seed {seed}: where both can vote");
        let us = (network.now_ns() - died) / 1_000;
        assert!(us <= 45_000, "seed {seed}: {us} us");
    }
}

#[test]
fn single_member_restored_from_backup_does_not_lead_the_same_raft_term_again() {
    for seed in 0..20 {
        let mut network = Network::new(1, seed, Conditions::default());
        let alone = network.run_until_owned();
        network.run_for_ms(50);
        let copy = network.disk_mut(alone).clone();
        network.crash(alone);
        network.start(alone);
        network.run_until_owned();
        let led = term(&network, alone);
        network.crash(alone);
        network.restore_disk(alone, copy);
        network.run_for_ms(10);
        network.start(alone);
        network.run_until_owned();
        assert!(term(&network, alone) > led, "seed {seed}");
    }
}
