//! Transport mode SAs survive a failover like tunnel mode SAs.

use super::*;
use holdfast_api::{RecordKind, RequestKind, ResponseKind, SaListRequest, StoreListRequest};
use holdfast_ipsec::Mode;

const TRANSPORT: Mode = Mode::Transport { checksum_change: 0 };

/// Returns a connected simulation whose peers use transport mode.
fn connected_hosts(policy: TakeoverPolicy) -> World {
    let replay_sync = policy != TakeoverPolicy::Renew;
    connected(Setup { transport: true, policy, replay_sync, ..Setup::default() })
}

/// Returns the modes of all Child SAs that `member` lists, and checks that the store agrees.
fn modes(world: &mut World, member: MemberId) -> Vec<Mode> {
    let OperatorReply::Response(ResponseKind::SaList(sas)) =
        ask(world, member, OperatorRequest::Api(RequestKind::SaList(SaListRequest::default())))
    else {
        panic!("another answer")
    };
    let records = OperatorRequest::Api(RequestKind::StoreList(StoreListRequest::default()));
    let OperatorReply::StoreList { list: store, .. } = ask(world, member, records) else {
        panic!("another answer")
    };
    let children = world.node(member).unwrap().member().state().children();
    let modes: Vec<Mode> = children.map(|child| child.parameters.mode).collect();
    let names: Vec<&str> = modes.iter().map(|mode| mode.name()).collect();
    assert_eq!(sas.child_sas.iter().map(|sa| &sa.mode).collect::<Vec<_>>(), names);
    let stored = store.records.iter().filter(|record| record.kind() == RecordKind::ChildSa);
    assert_eq!(stored.map(|record| &record.mode).collect::<Vec<_>>(), names);
    modes
}

#[test]
fn transport_mode_sa_continues_after_failover() {
    let mut world = connected_hosts(TakeoverPolicy::Strict);
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, Some(300));
    world.run_for_ms(1_000);
    let (first, sa) = (owner(&world), world.peers()[0].sending());
    assert_eq!(modes(&mut world, first), [TRANSPORT]);
    assert_fast_failover(&mut world);
    assert_eq!(world.peers()[0].sending(), sa, "no renegotiation for a steady flow");
    assert_eq!(world.peers()[0].refused().len(), 0, "{:?}", world.peers()[0].refused());
    let second = owner(&world);
    assert_eq!(modes(&mut world, second), [TRANSPORT]);
    assert_invariants(&mut world);
}

#[test]
fn sas_renegotiated_after_failover_keep_transport_mode() {
    for policy in [TakeoverPolicy::Renew, TakeoverPolicy::Reestablish] {
        let mut world = connected_hosts(policy);
        world.run_for_ms(200);
        let now = world.now();
        world.peers_mut()[0].set_traffic(now, None);
        world.run_for_ms(100);
        let (first, sa) = (owner(&world), world.peers()[0].sending());
        world.kill(first);
        run_until_replaced(&mut world, first);
        let now = world.now();
        world.peers_mut()[0].set_traffic(now, Some(5_000));
        world.run_for_ms(5_000);
        assert_ne!(world.peers()[0].sending(), sa, "{policy:?}");
        let second = owner(&world);
        assert_eq!(modes(&mut world, second), [TRANSPORT], "{policy:?}");
        let start = world.now();
        world.run_for_ms(100);
        assert!(world.peers()[0].first_answer_since(start).is_some(), "{policy:?}");
        assert_invariants(&mut world);
    }
}
