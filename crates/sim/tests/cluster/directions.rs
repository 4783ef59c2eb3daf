//! The two directions of a tunnel run on different workers, and still act as one tunnel.

use super::*;
use holdfast_api::{ExplainRequest, RequestKind, ResponseKind, SaListRequest};
use holdfast_datapath::Metric;

/// Returns the packets that each of the owner's workers has counted.
fn by_worker(world: &World, metric: Metric) -> Vec<u64> {
    world.node(owner(world)).unwrap().counters().map(|it| it.metric(metric)).collect()
}

fn assert_directions_are_apart(world: &World) {
    let [decrypting, encrypting] = [Metric::Opened, Metric::Sealed].map(|metric| {
        let counts = by_worker(world, metric).into_iter().enumerate();
        counts.filter(|(_, count)| *count > 0).map(|(worker, _)| worker).collect::<Vec<_>>()
    });
    assert_eq!((decrypting.len(), encrypting.len()), (1, 1));
    assert_ne!(decrypting, encrypting);
}

fn stop_traffic(world: &mut World) {
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, None);
    world.run_for_ms(20);
}

fn respond(world: &mut World, request: RequestKind) -> ResponseKind {
    match ask(world, owner(world), OperatorRequest::Api(request)) {
        OperatorReply::Response(response) => response,
        other => panic!("{other:?}"),
    }
}

#[test]
fn tunnel_is_decrypted_and_encrypted_by_different_workers_also_after_a_rekey_and_a_failover() {
    for workers in [2, 8] {
        let mut world = connected(Setup { workers, small_numbers: true, ..Setup::default() });
        let now = world.now();
        world.peers_mut()[0].rekey(now);
        world.run_for_ms(300);
        assert_eq!(world.peers()[0].rekeys(), 1);
        assert_directions_are_apart(&world);
        let first = owner(&world);
        world.kill(first);
        takeover_ms(&mut world, first);
        assert_directions_are_apart(&world);
        assert_invariants(&mut world);
    }
}

#[test]
fn switchover_continues_both_directions_whichever_worker_reports_first() {
    // Eight peers have SAs in both orders, and the first worker always reports first.
    let mut world = connected(Setup { workers: 2, peers: 8, ..Setup::default() });
    world.run_for_ms(300);
    assert!(by_worker(&world, Metric::Opened).iter().all(|opened| *opened > 0));
    let (start, first) = (world.now(), owner(&world));
    ask(&mut world, first, OperatorRequest::handover(None));
    world.run_for_ms(5);
    assert_ne!(owner(&world), first);
    world.replay_everything();
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, None));
    world.run_for_ms(100);
    assert!(world.peers().iter().all(|peer| peer.unanswered_since(start) == 0));
    assert_invariants(&mut world);
}

#[test]
fn sa_list_and_explain_show_the_counters_of_both_workers() {
    let mut world = connected(Setup { workers: 4, ..Setup::default() });
    world.run_for_ms(50);
    // Requests without replies make the counts of the two directions differ.
    world.target_mut(0).unwrap().on = false;
    world.run_for_ms(50);
    stop_traffic(&mut world);
    let [opened, sealed] =
        [Metric::Opened, Metric::Sealed].map(|it| by_worker(&world, it).iter().sum::<u64>());
    assert!(opened > sealed && sealed > 50);

    let response = respond(&mut world, RequestKind::SaList(SaListRequest::default()));
    let ResponseKind::SaList(list) = response else { panic!("{response:?}") };
    let traffic = list.child_sas[0].traffic.unwrap();
    assert_eq!((traffic.packets_in, traffic.packets_out), (opened, sealed));

    let request =
        ExplainRequest { protocol: 17, source: "10.77.0.10".into(), ..Default::default() };
    let response = respond(&mut world, RequestKind::Explain(request));
    let ResponseKind::Explain(explained) = response else { panic!("{response:?}") };
    assert_eq!(by_worker(&world, Metric::Opened)[explained.worker as usize], opened);
    for (journey, expected) in [
        (explained.to_target.unwrap(), format!("{opened} packets accepted")),
        (explained.to_peer.unwrap(), format!("{sealed} packets sent")),
    ] {
        assert!(journey.steps.iter().any(|it| it.found.starts_with(&expected)), "{journey:?}");
        assert!(journey.drop_reason.is_empty(), "{journey:?}");
    }
}
