//! An operator command that closes many SAs.

use super::*;
use crate::{OperatorReply, OperatorRequest};
use holdfast_api::{ChangeSas, ChangedSas, ResponseKind, SaChange};
use holdfast_cluster::{Command, Epoch, IkeSpi, Incarnation, Owner, State, StateChange};
use holdfast_crypto::SecretBytes;
use holdfast_ike::testing::{ClientConfig, Pair};
use holdfast_ike::{Connection, Identity, IkeConfig};
use holdfast_ipsec::{ChildSaParameters, Spi, TrafficSelector};
use holdfast_replica::{HardState, Recovered, SnapshotImage};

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

/// Returns a member's stored state with `sas` copies of the negotiated IKE SA under different SPIs,
/// each with its own Child SA.
fn disk(sas: u32) -> Recovered {
    let (record, child) = negotiated();
    let name = [child.inbound_spi, child.outbound_spi].map(|spi| spi.get().to_be_bytes()).concat();
    let record = record.as_bytes();
    let at = record.windows(name.len()).position(|bytes| bytes == name).unwrap();
    let owner = Owner { member: MemberId(9), incarnation: Incarnation(1), epoch: Epoch(1) };
    let mut state = State::new();
    state.apply(1, &Command::TakeOwnership { owner });
    let mut index = 1;
    for number in 1..=sas {
        let inbound_spi = Spi::new(1_000 + number).unwrap();
        let mut bytes = record.to_vec();
        bytes[at..at + 4].copy_from_slice(&inbound_spi.get().to_be_bytes());
        let ike = IkeSpi(number.into());
        let parameters = Box::new(ChildSaParameters { inbound_spi, ..child.clone() });
        let state_of_ike = SecretBytes::new(bytes);
        let changes = vec![
            StateChange::PutIkeSa {
                spi: ike,
                connection: "road".into(),
                state: state_of_ike,
                login_revision: 0,
            },
            StateChange::PutChildSa { ike, parameters, replaces: None, encrypted_keys: None },
        ];
        index += 1;
        state.apply(index, &Command::Ike { owner, changes });
    }
    Recovered {
        hard_state: HardState { term: 1, vote: 0, commit: index },
        snapshot: Some(SnapshotImage { index, term: 1, data: state.snapshot().into() }),
        ..Recovered::default()
    }
}

/// Completes the pending Raft log write of a one-member test cluster, or advances the time to the
/// member's next deadline. Returns any reply to an operator's request.
fn go_on(member: &mut Member, now: &mut Nanos) -> Option<OperatorReply> {
    let (mut persisted, mut answer) = (None, None);
    while let Some(output) = member.poll_output() {
        match output {
            Output::Persist(batch) => persisted = Some(batch.number),
            Output::Operator { reply, .. } => answer = Some(reply),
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
    answer
}

#[test]
fn closing_1000_sas_proceeds_in_batches_with_pauses() {
    let mut now = Nanos::from_secs(1);
    let mut member = Member::new(config(), disk(SAS), [3; 32], now).unwrap();
    while !member.is_active_owner(now) || !member.ike_is_complete() {
        go_on(&mut member, &mut now);
    }
    let closing = |member: &Member| member.ike.sas().filter(|sa| sa.state == "closing").count();
    assert_eq!((member.ike.sas().count(), closing(&member)), (SAS as usize, 0));

    let (change, selection) =
        (SaChange::Close, ChangeSas { connection: "road".to_owned(), ..ChangeSas::default() });
    let request = OperatorRequest::change_sas(change, selection);
    member.handle(now, Input::Operator { id: 1, request });
    let (mut begun, mut slices, mut answer) = (0, Vec::new(), None);
    while begun < SAS as usize {
        let now_closing = closing(&member);
        if now_closing > begun {
            slices.push((now, now_closing - begun));
            begun = now_closing;
        }
        answer = go_on(&mut member, &mut now).or(answer);
    }
    let sas = SAS as usize;
    assert_eq!(
        answer,
        Some(OperatorReply::Response(ResponseKind::ChangedSas(ChangedSas {
            change: change.into(),
            ike_sas: sas as u64,
            child_sas: sas as u64
        })))
    );
    assert!(slices.iter().all(|(_, sas)| *sas <= limits::CLOSED_PER_ROUND), "{slices:?}");
    for pair in slices.windows(2) {
        assert!(pair[1].0 >= pair[0].0.plus_ms(limits::SWEEP_PAUSE_MS), "{slices:?}");
    }
    assert!(member.is_active_owner(now));
}
