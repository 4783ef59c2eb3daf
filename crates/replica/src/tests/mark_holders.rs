//! Tests of the membership steps that wait for copies of the replay marks.

use super::members::{begin, configuration, finish};
use super::{others, settled};
use crate::MarkHolders;
use crate::testing::{Conditions, Network};
use holdfast_cluster::MemberId;

/// Returns the report that all running members have the marks.
fn complete(network: &Network, leader: MemberId) -> MarkHolders {
    let process = |id| Some((id, network.replica(id)?.process()));
    let leader = network.replica(leader).unwrap();
    MarkHolders {
        term: leader.term(),
        processes: network.members().into_iter().filter_map(process).collect(),
        flushed: Some(leader.configured_at()),
    }
}

fn report(network: &mut Network, leader: MemberId, holders: MarkHolders) {
    network.with_replica(leader, |replica, now| replica.set_mark_holders(now, holders));
    network.run_for_ms(500);
}

#[test]
fn restarted_member_is_registered_only_when_its_new_process_has_the_marks_of_this_term() {
    let (mut network, owner) = settled(2, Conditions::default());
    let (before, restarted) = (complete(&network, owner), others(&network, owner)[0]);
    network.crash(restarted);
    network.start(restarted);
    let after = complete(&network, owner);
    let outdated = MarkHolders { term: after.term - 1, ..after.clone() };
    let unregistered = [before, outdated, after].map(|holders| {
        report(&mut network, owner, holders);
        network.replica(owner).unwrap().unregistered_voters().next()
    });
    assert_eq!(unregistered, [Some(restarted), Some(restarted), None]);
}

#[test]
fn joint_configuration_ends_only_after_a_flush_during_it() {
    let (mut network, owner) = settled(3, Conditions::default());
    let (new, old) = (MemberId(4), others(&network, owner)[0]);
    begin(&mut network, owner, Some(new), Some(old)).unwrap();
    network.join(new);
    let before = complete(&network, owner);
    report(&mut network, owner, before);
    network.run_for_ms(2_000);
    assert!(configuration(&network, owner).is_joint());
    let during = complete(&network, owner);
    report(&mut network, owner, during);
    finish(&mut network, 100);
    assert!(!configuration(&network, owner).contains(old));
}
