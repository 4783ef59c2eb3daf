//! Tests of two running copies of one member, from a cloned machine or data directory. The owner
//! hears from both and registers them alternately.

use super::{others, settled};
use crate::testing::Conditions;
use holdfast_cluster::{Command, MemberCommand, ProcessIdentity};

/// Records a second daemon under a follower's member ID in the Raft log `times` times, alternating
/// with the follower itself. `above` selects whether the duplicate has the higher random process
/// number. Returns whether the follower halted.
fn heard_beside_its_copy(seed: u64, above: bool, times: u32) -> bool {
    let (mut network, owner) = settled(seed, Conditions::default());
    let member = others(&network, owner)[0];
    let own = network.replica(member).expect("the member is running").process_identity();
    let process = if above { own.process + 1 } else { own.process - 1 };
    let copy = Command::Members(MemberCommand::Started(vec![(
        member,
        ProcessIdentity { process, ..own },
    )]));
    for _ in 0..times {
        network.propose(owner, &copy).unwrap();
        network.run_for_ms(20);
        if network.has_ended(member) {
            return true;
        }
        let named = network
            .replica(owner)
            .expect("the owner is running")
            .state()
            .membership()
            .process(member);
        assert_eq!(named, Some(own), "seed {seed}: the owner names whom it hears");
    }
    assert_eq!(network.owner(), Some(owner), "seed {seed}");
    false
}

#[test]
fn of_two_daemons_with_one_member_id_the_one_with_the_lower_random_number_halts() {
    for seed in 0..10 {
        assert!(heard_beside_its_copy(seed, true, 40), "seed {seed}");
        assert!(!heard_beside_its_copy(seed, false, 40), "seed {seed}: the other one would");
    }
}

#[test]
fn late_raft_messages_from_before_a_restart_are_not_mistaken_for_a_duplicate_member() {
    for seed in 0..10 {
        assert!(!heard_beside_its_copy(seed, true, 4), "seed {seed}");
    }
}
