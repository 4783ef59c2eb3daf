//! Operator commands that close or rekey SAs.

use super::*;
use crate::{Input, Member, Output, RefusedKind, SaChange, SaSelection, limits};
use holdfast_cluster::{
    Command, Epoch, IkeSpi, Incarnation, Owner, State, StateChange, UnknownFields,
};
use holdfast_crypto::SecretBytes;
use holdfast_ike::testing::{ClientConfig, Pair};
use holdfast_ike::{Connection, Identity, IkeConfig};
use holdfast_ipsec::{ChildSaParameters, Spi, TrafficSelector};
use holdfast_packet::Nanos;
use holdfast_replica::{HardState, Recovered, SnapshotImage};
use std::net::Ipv4Addr;

fn by_peer(peer: &str) -> SaSelection {
    SaSelection { peer: Some(peer.to_owned()), ..SaSelection::default() }
}

fn by_connection(name: &str) -> SaSelection {
    SaSelection { connection: Some(name.to_owned()), ..SaSelection::default() }
}

fn order(world: &mut World, change: SaChange, selection: SaSelection) -> OperatorReply {
    let owner = owner(world);
    ask(world, owner, OperatorRequest::ChangeSas { change, selection })
}

/// Stops the traffic, waits until nothing is in flight, and returns the number of unanswered
/// requests.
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
    let closing = OperatorReply::SasChanging { change: SaChange::Close, ike_sas: 1, child_sas: 1 };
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
    world.run_until(PATIENCE_MS, |world| world.peers()[1].is_connected()).expect("it is back");
    let newest = world.peers()[1].acknowledged().next();
    let selection = SaSelection { child_spi: newest, ..SaSelection::default() };
    let reply = order(&mut world, SaChange::Close, selection);
    let closing = OperatorReply::SasChanging { change: SaChange::Close, ike_sas: 0, child_sas: 1 };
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
    let rekeying = OperatorReply::SasChanging { change: SaChange::Rekey, ike_sas: 3, child_sas: 3 };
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
fn refused_sa_close_names_the_owner_or_the_existing_sas() {
    let mut world = connected(Setup::default());
    let first = owner(&world);
    let standby = world.nodes().map(|(id, _)| id).find(|id| *id != first).unwrap();
    let (change, selection) = (SaChange::Close, by_connection("peers"));
    let reply = ask(&mut world, standby, OperatorRequest::ChangeSas { change, selection });
    let OperatorReply::Refused(refused) = reply else { panic!("{reply:?}") };
    assert_eq!(refused.kind, RefusedKind::NotOwner { owner: Some(first) });

    for (selection, hint) in [
        (by_connection("paers"), "SAs exist for peers;"),
        (by_peer("198.51.100.99"), "SAs exist for 198.51.100.10 (198.51.100.10, peers);"),
        (
            SaSelection { ike_spi: Some(7), ..SaSelection::default() },
            "run `holdfast sa list` to see the established SAs",
        ),
    ] {
        let reply = order(&mut world, SaChange::Close, selection);
        let OperatorReply::Refused(refused) = reply else { panic!("{reply:?}") };
        assert_eq!(refused.kind, RefusedKind::Failed);
        assert!(refused.next_action.contains(hint), "{refused:?}");
    }
    assert!(world.peers()[0].is_connected());
}

const SAS: u32 = 1_000;

/// Returns the record of an IKE SA of the connection "road", and its Child SA.
fn negotiated() -> (SecretBytes, ChildSaParameters) {
    let (gateway, client) = (Ipv4Addr::new(198, 51, 100, 100), Ipv4Addr::new(198, 51, 100, 10));
    let psk = SecretBytes::from(&b"a key of the tests"[..]);
    let mut connection = Connection::new("road", psk.clone());
    connection.local_ts = vec![TrafficSelector::host(gateway)];
    connection.remote_ts = vec![TrafficSelector::host(client)];
    let mut config = IkeConfig::new(gateway, Identity::Ipv4(gateway));
    config.connections.push(connection);
    let mut pair = Pair::new(config, ClientConfig::new(client, gateway, psk), 1);
    assert!(pair.connect());
    let (_, state) = pair.committed.ike_sas.pop_first().unwrap();
    let (_, (_, child)) = pair.committed.children.pop_first().unwrap();
    (state, child)
}

/// Returns a disk with `sas` copies of the negotiated IKE SA under different SPIs, each with its
/// own Child SA.
fn disk(sas: u32) -> Recovered {
    let (record, child) = negotiated();
    let name = [child.inbound_spi, child.outbound_spi].map(|spi| spi.get().to_be_bytes()).concat();
    let record = record.as_bytes();
    let at = record.windows(name.len()).position(|octets| octets == name).unwrap();
    let owner = Owner { member: MemberId(9), incarnation: Incarnation(1), epoch: Epoch(1) };
    let mut state = State::new();
    state.apply(1, &Command::TakeOwnership { owner });
    let mut index = 1;
    for number in 1..=sas {
        let inbound_spi = Spi::new(1_000 + number).unwrap();
        let mut octets = record.to_vec();
        octets[at..at + 4].copy_from_slice(&inbound_spi.get().to_be_bytes());
        let (ike, later) = (IkeSpi(number.into()), UnknownFields::NONE);
        let parameters = Box::new(ChildSaParameters { inbound_spi, ..child.clone() });
        let state_of_ike = SecretBytes::new(octets);
        let changes = vec![
            StateChange::PutIkeSa {
                spi: ike,
                connection: "road".into(),
                state: state_of_ike,
                login_revision: 0,
                later: later.clone(),
            },
            StateChange::PutChildSa { ike, parameters, replaces: None, later },
        ];
        index += 1;
        state.apply(index, &Command::Ike { owner, changes });
    }
    Recovered {
        hard_state: HardState { term: 1, vote: 0, commit: index },
        snapshot: Some(SnapshotImage { index, term: 1, data: state.snapshot().into() }),
        entries: Vec::new(),
    }
}

/// Completes a single member's pending write or advances to its next deadline. Returns any operator
/// reply.
fn go_on(member: &mut Member, now: &mut Nanos) -> Option<OperatorReply> {
    let (mut persisted, mut told) = (None, None);
    while let Some(output) = member.poll_output() {
        match output {
            Output::Persist(batch) => persisted = Some(batch.number),
            Output::Operator { reply, .. } => told = Some(reply),
            _ => {}
        }
    }
    match persisted {
        Some(number) => member.handle(*now, Input::Persisted(number)),
        None => {
            *now = next_moment(member, *now);
            member.handle_timeout(*now);
        }
    }
    told
}

#[test]
fn closing_1000_sas_proceeds_in_batches_with_pauses() {
    let mut now = Nanos::from_secs(1);
    let mut member = Member::new(scale::config(), disk(SAS), [3; 32], now).unwrap();
    while !member.speaks(now) || !member.ike_is_complete() {
        go_on(&mut member, &mut now);
    }
    let closing = |member: &Member| member.ike.sas().filter(|sa| sa.state == "closing").count();
    assert_eq!((member.ike.sas().count(), closing(&member)), (SAS as usize, 0));

    let (change, selection) = (SaChange::Close, by_connection("road"));
    let request = OperatorRequest::ChangeSas { change, selection };
    member.handle(now, Input::Operator { id: 1, request });
    let (mut begun, mut slices, mut told) = (0, Vec::new(), None);
    while begun < SAS as usize {
        let now_closing = closing(&member);
        if now_closing > begun {
            slices.push((now, now_closing - begun));
            begun = now_closing;
        }
        told = go_on(&mut member, &mut now).or(told);
    }
    let sas = SAS as usize;
    assert_eq!(told, Some(OperatorReply::SasChanging { change, ike_sas: sas, child_sas: sas }));
    assert!(slices.iter().all(|(_, sas)| *sas <= limits::CLOSED_PER_ROUND), "{slices:?}");
    for pair in slices.windows(2) {
        assert!(pair[1].0 >= pair[0].0.plus_ms(limits::SWEEP_PAUSE_MS), "{slices:?}");
    }
    assert!(member.speaks(now));
}
