//! Operator commands that close or rekey SAs.

use super::*;
use holdfast_api::{ChangeSas, ChangedSas, ResponseKind, SaChange};
use holdfast_ipsec::Spi;

fn by_peer(peer: &str) -> ChangeSas {
    ChangeSas { peer: peer.to_owned(), ..ChangeSas::default() }
}

fn by_connection(name: &str) -> ChangeSas {
    ChangeSas { connection: name.to_owned(), ..ChangeSas::default() }
}

fn order(world: &mut World, change: SaChange, selection: ChangeSas) -> OperatorReply {
    let owner = owner(world);
    ask(world, owner, OperatorRequest::change_sas(change, selection))
}

/// Stops the simulated peers' traffic, waits until nothing is in flight, and returns the number of
/// their requests that got no answer.
fn unanswered(world: &mut World) -> u64 {
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, None));
    world.run_for_ms(100);
    world.peers().iter().map(|peer| peer.requests() - peer.answers()).sum()
}

#[test]
fn sa_close_deletes_the_selected_sas_on_both_sides_and_keeps_the_others() {
    let mut world = connected(Setup { peers: 3, ..Setup::default() });
    world.run_for_ms(500);
    let reply = order(&mut world, SaChange::Close, by_peer("198.51.100.11"));
    let closing = OperatorReply::Response(ResponseKind::ChangedSas(ChangedSas {
        change: SaChange::Close.into(),
        ike_sas: 1,
        child_sas: 1,
    }));
    assert_eq!(reply, closing);
    world.run_for_ms(200);
    let there: Vec<bool> = world.peers().iter().map(Peer::is_connected).collect();
    assert_eq!(there, [true, false, true]);
    assert_eq!(world.peers_mut()[1].ike_sas(), 0);
    for (id, node) in world.nodes() {
        let state = node.member().state();
        assert_eq!((state.ike_sas().len(), state.children().len()), (2, 2), "member {id}");
    }
    let since = world.now();
    world.run_for_ms(50);
    assert!(world.peers()[0].first_answer_since(since).is_some());

    // The peer can reconnect, and then a single Child SA can be closed.
    let now = world.now();
    world.peers_mut()[1].connect(now);
    world
        .run_until(TIMEOUT_MS, |world| world.peers()[1].is_connected())
        .expect("the peer reconnects");
    let newest = world.peers()[1].acknowledged().next();
    let selection = ChangeSas { child_spi: newest.map(Spi::get), ..ChangeSas::default() };
    let reply = order(&mut world, SaChange::Close, selection);
    let closing = OperatorReply::Response(ResponseKind::ChangedSas(ChangedSas {
        change: SaChange::Close.into(),
        ike_sas: 0,
        child_sas: 1,
    }));
    assert_eq!(reply, closing);
    world.run_for_ms(200);
    assert_eq!(world.peers_mut()[1].ike_sas(), 1);
    let state = world.node(owner(&world)).unwrap().member().state();
    assert_eq!((state.ike_sas().len(), state.children().len()), (3, 2));
    assert_invariants(&mut world);
}

#[test]
fn sa_rekey_replaces_all_sas_of_a_connection_without_packet_loss() {
    let mut world = connected(Setup { peers: 3, ..Setup::default() });
    world.run_for_ms(500);
    let before = unanswered(&mut world);
    let names = |world: &World| {
        let state = world.node(owner(world)).unwrap().member().state();
        let children: Vec<Spi> =
            state.children().map(|child| child.parameters.inbound_spi).collect();
        (state.ike_sas().map(|(spi, _)| spi).collect::<Vec<_>>(), children)
    };
    let (ike_sas, children) = names(&world);
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, Some(1_000)));
    world.run_for_ms(100);
    let reply = order(&mut world, SaChange::Rekey, by_connection("peers"));
    let rekeying = OperatorReply::Response(ResponseKind::ChangedSas(ChangedSas {
        change: SaChange::Rekey.into(),
        ike_sas: 3,
        child_sas: 3,
    }));
    assert_eq!(reply, rekeying);
    world.run_for_ms(1_000);
    let (new_ike_sas, new_children) = names(&world);
    assert_eq!((new_ike_sas.len(), new_children.len()), (3, 3));
    assert!(!new_ike_sas.iter().any(|spi| ike_sas.contains(spi)), "{new_ike_sas:?}");
    assert!(!new_children.iter().any(|spi| children.contains(spi)), "{new_children:?}");
    assert_eq!(unanswered(&mut world), before, "nothing is lost");
    assert_invariants(&mut world);
}

#[test]
fn error_of_a_refused_sa_close_command_names_the_active_node_or_lists_the_existing_sas() {
    let mut world = connected(Setup::default());
    let first = owner(&world);
    let standby = world.nodes().map(|(id, _)| id).find(|id| *id != first).unwrap();
    let (change, selection) = (SaChange::Close, by_connection("peers"));
    let reply = ask(&mut world, standby, OperatorRequest::change_sas(change, selection));
    let OperatorReply::Refused(refused) = reply else { panic!("{reply:?}") };
    assert_refers_to(&refused, first);

    for (selection, hint) in [
        (by_connection("paers"), "SAs exist for peers;"),
        (by_peer("198.51.100.99"), "SAs exist for 198.51.100.10 (198.51.100.10, peers);"),
        (
            ChangeSas { ike_spi: Some(7), ..ChangeSas::default() },
            "run `holdfast sa list` to see the established SAs",
        ),
    ] {
        let reply = order(&mut world, SaChange::Close, selection);
        let OperatorReply::Refused(refused) = reply else { panic!("{reply:?}") };
        assert_eq!(refused.kind(), FailureKind::Failed);
        assert!(refused.next_action.contains(hint), "{refused:?}");
    }
    assert!(world.peers()[0].is_connected());
}
