//! The replicated SA store after a failover: records are adopted by the new owner and protected
//! from previous owners.

use super::*;
use holdfast_api::{RecordKind, RecordReadiness, RequestKind, StoreListRequest, StoreRecord};
use holdfast_cluster::{Owner, State};
use holdfast_replica::Timing;

/// The time after which all cleanup timers have fired: DPD, retransmissions and rekeys.
const EVERY_CLEANUP_TIMER_MS: u64 = 600_000;

fn state(world: &World, member: MemberId) -> &State {
    world.node(member).expect("there is such a member").member().state()
}

fn standing_owners(state: &State) -> Vec<Owner> {
    let ike = state.ike_sas().map(|(_, record)| record.ownership.owner);
    let mut owners: Vec<Owner> =
        ike.chain(state.children().map(|child| child.ownership.owner)).collect();
    owners.sort();
    owners.dedup();
    owners
}

/// Waits until the replicated state lists every SA under the current owner rather than a previous
/// one, and returns that owner.
fn current(world: &mut World) -> Owner {
    world
        .run_until(TIMEOUT_MS, |world| {
            world.owner().is_some_and(|owner| {
                let state = state(world, owner);
                state.owner().is_some_and(|by| by.member == owner) && state.inherited() == 0
            })
        })
        .expect("the store is current");
    state(world, owner(world)).owner().expect("an owner")
}

fn hand_over(world: &mut World, to: MemberId) {
    let before = owner(world);
    let reply = ask(world, before, OperatorRequest::handover(Some(to)));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    assert_eq!(owner(world), to);
}

#[test]
fn new_active_node_is_recorded_as_the_owner_of_every_replicated_sa_after_failover() {
    let mut world = connected(Setup { peers: 5, ..Setup::default() });
    world.run_for_ms(500);
    let first = owner(&world);
    let before = standing_owners(state(&world, first));
    let records = state(&world, first).records();
    assert_eq!((before.len(), before[0].member), (1, first));
    world.kill(first);
    takeover_ms(&mut world, first);
    let second = current(&mut world);
    assert_ne!(second, before[0]);
    world.run_for_ms(50);
    for (id, node) in world.nodes().filter(|(id, _)| *id != first) {
        let state = node.member().state();
        assert_eq!(standing_owners(state), [second], "member {id} applied it too");
        assert_eq!(state.records(), records, "a copy was there at all times");
    }
    let is_current = |event: &MemberEvent| matches!(event, MemberEvent::StoreCurrent { owner, .. } if *owner == second);
    assert_eq!(count(&world, is_current), 1);
    assert_invariants(&mut world);
}

#[test]
fn replicated_sas_pass_to_each_new_owner_across_repeated_failovers_and_restarts() {
    let mut world = connected(Setup { peers: 3, ..Setup::default() });
    let mut seen = Vec::new();
    for _ in 0..4 {
        world.run_for_ms(500);
        let before = owner(&world);
        world.kill(before);
        takeover_ms(&mut world, before);
        world.restart(before, false).unwrap();
        let owner = current(&mut world);
        assert!(!seen.contains(&owner));
        seen.push(owner);
        let now = world.now();
        world.peers_mut()[1].rekey(now);
        world.run_for_ms(1_000);
        assert_eq!(standing_owners(state(&world, owner.member)), [owner]);
    }
    assert!(world.peers().iter().all(Peer::is_connected));
    assert_invariants(&mut world);
}

/// Modeled on the z/OS bug PI67701: a tunnel could not be re-established on the backup node. Half
/// an hour later, that node, no longer the backup, cleaned up and deleted the records of live
/// tunnels.
#[test]
fn former_active_nodes_cleanup_for_an_unreachable_peer_does_not_delete_other_peers_sas() {
    // Relaxed timing keeps ten minutes of virtual time cheap.
    let mut world = connected(Setup { peers: 4, timing: Timing::RELAXED, ..Setup::default() });
    world.run_for_ms(500);
    let first = owner(&world);
    let backup = MemberId(if first == MemberId(1) { 2 } else { 1 });
    world.set_peer_plugged(3, false);
    hand_over(&mut world, backup);
    world.run_for_ms(200);
    hand_over(&mut world, first);
    let present = current(&mut world);
    let now = world.now();
    for peer in world.peers_mut() {
        peer.set_traffic(now, Some(500_000));
    }
    world.run_for_ms(EVERY_CLEANUP_TIMER_MS);

    let state = state(&world, first);
    assert_eq!(state.owner(), Some(present), "no other member took over in between");
    assert_eq!(standing_owners(state), [present], "only records of the live epoch");
    assert_eq!(state.ike_sas().len(), 3, "the unreachable peer's went with its liveness check");
    assert_eq!(state.held().count(), 0);
    let now = world.now();
    world.run_for_ms(1_000);
    for (number, peer) in world.peers().iter().take(3).enumerate() {
        assert!(peer.is_connected(), "peer {number}");
        assert!(peer.first_answer_since(now).is_some(), "peer {number} still encrypts");
    }
    assert_invariants(&mut world);
}

#[test]
fn no_replicated_sa_is_lost_if_new_owners_die_while_taking_over_the_sas() {
    for seed in seeds(20) {
        let mut world = connected(Setup { seed, peers: 6, members: 5, ..Setup::default() });
        world.run_for_ms(200);
        for round in 0..2 {
            let before = owner(&world);
            world.kill(before);
            run_until_replaced(&mut world, before);
            // Stop somewhere between reading the records and adopting the last of them.
            world.run_for_us((seed * 137 + round * 61) % 1_500);
        }
        let owner = current(&mut world);
        let sas = state(&world, owner.member);
        assert_eq!(sas.ike_sas().len(), 6, "seed {seed}");
        // During a rekey, the old and the new Child SA briefly coexist.
        assert!((6..=12).contains(&sas.children().len()), "seed {seed}");
        assert_eq!(standing_owners(state(&world, owner.member)), [owner], "seed {seed}");
        assert_invariants(&mut world);
    }
}

#[test]
fn replicated_sa_records_can_be_listed_on_any_node_along_with_its_replication_lag() {
    let mut world = connected(Setup { peers: 3, ..Setup::default() });
    world.run_for_ms(500);
    let first = owner(&world);
    world.kill(first);
    takeover_ms(&mut world, first);
    let owner = current(&mut world);
    world.run_for_ms(100);
    let members: Vec<MemberId> =
        world.nodes().map(|(id, _)| id).filter(|id| *id != first).collect();
    for member in members {
        let all = OperatorRequest::Api(RequestKind::StoreList(StoreListRequest::default()));
        let OperatorReply::StoreList { mut list, .. } = ask(&mut world, member, all) else {
            panic!("another answer")
        };
        list.records.retain(|record| record.kind() != RecordKind::Relation);
        let owner = (owner.member.0, owner.incarnation.0, owner.epoch.0);
        let listed = list.owner.as_ref().map(|it| (it.member, it.incarnation, it.epoch));
        assert_eq!((listed, list.member, list.follows), (Some(owner), member.0, true));
        assert_eq!(list.lag_entries, 0);
        assert_eq!((list.ike_sas, list.inherited, list.truncated), (3, 0, false));
        assert_eq!(list.records.len() as u64, list.ike_sas + list.child_sas);
        let ready = |record: &StoreRecord| {
            record.readiness() == RecordReadiness::Ready
                && (record.owner_member, record.owner_incarnation, record.epoch) == owner
        };
        assert!(list.records.iter().all(ready), "{list:?}");
        let (ike_sas, child_sas) = list.records.split_at(list.ike_sas as usize);
        assert!(ike_sas.iter().all(|record| record.kind() == RecordKind::IkeSa));
        let belongs = |child: &StoreRecord| {
            child.kind() == RecordKind::ChildSa
                && ike_sas.iter().any(|ike| ike.ike_spi == child.ike_spi)
        };
        assert!(child_sas.iter().all(belongs), "{list:?}");

        let query = StoreListRequest { limit: 2, ..StoreListRequest::default() };
        let some = OperatorRequest::Api(RequestKind::StoreList(query));
        let OperatorReply::StoreList { mut list, .. } = ask(&mut world, member, some) else {
            panic!("another answer")
        };
        list.records.retain(|record| record.kind() != RecordKind::Relation);
        assert_eq!((list.records.len(), list.truncated, list.ike_sas), (4, true, 3));
    }
    let query = StoreListRequest { address: "10.0.0.1".to_owned(), ..StoreListRequest::default() };
    let other = OperatorRequest::Api(RequestKind::StoreList(query));
    let OperatorReply::Refused(refused) = ask(&mut world, owner.member, other) else {
        panic!("another answer")
    };
    assert_eq!(refused.kind(), FailureKind::Usage);
}
