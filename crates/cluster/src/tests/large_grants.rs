//! Tests of the large sequence number grants and reservations of feature level 16.

use super::*;

const CHILD: u32 = 0x1000;

fn apply(state: &mut State, command: &Command) -> Vec<Effect> {
    assert_eq!(Command::decode(&command.encode().unwrap()).as_ref(), Ok(command));
    state.apply(state.applied() + 1, command)
}

fn cluster_at(level: u32) -> State {
    let mut state = State::new();
    apply(&mut state, &Command::Members(MemberCommand::RaiseLevel(level)));
    apply(&mut state, &Command::TakeOwnership { owner: owner(1, 1, 2) });
    apply(&mut state, &exchange(vec![put_ike(IKE)]));
    state
}

fn exchange(changes: Vec<StateChange>) -> Command {
    Command::Ike { owner: owner(1, 1, 2), changes }
}

fn create() -> StateChange {
    put_child(IKE, parameters(CHILD, false))
}

fn reserve() -> StateChange {
    StateChange::ReserveNumbers {
        volume_lifetime: None,
        inbound_spi: spi(CHILD),
        horizon: FirstHorizon { kind: HorizonKind::Ordinary, extra_packets: 100_000 },
        outbound: 200_000,
    }
}

/// Returns the test Child SA's limits for inbound and outbound ESP sequence numbers.
fn granted(state: &State) -> (u64, u64) {
    let child = state.child(spi(CHILD)).unwrap();
    (child.inbound_high, child.outbound_high - 1)
}

#[test]
fn largest_allocation_of_esp_sequence_numbers_depends_on_the_cluster_feature_level() {
    for (level, most) in [(15, 1 << 16), (16, 1 << 22)] {
        let mut state = cluster_at(level);
        apply(&mut state, &exchange(vec![create()]));
        let item =
            |direction| GrantItem { spi: spi(CHILD), direction, packets: u32::MAX, bytes: 0 };
        let grants = [Direction::Inbound, Direction::Outbound].map(item).to_vec();
        apply(&mut state, &Command::Grant { owner: owner(1, 1, 2), grants });
        assert_eq!(granted(&state), (128 + most, 4_096 + most));
    }
}

#[test]
fn new_active_node_treats_reserved_sequence_numbers_as_used() {
    let mut state = cluster_at(16);
    let command = exchange(vec![create(), reserve()]);
    assert_eq!(apply(&mut state, &command), [Effect::ChildInstalled(spi(CHILD))]);
    assert_eq!(granted(&state), (100_128, 204_096));
    assert_eq!(State::restore(&state.snapshot()).unwrap().hash(), state.hash());
    apply(&mut state, &Command::TakeOwnership { owner: owner(2, 1, 3) });
    let child = state.child(spi(CHILD)).unwrap();
    assert_eq!((child.ambiguous_up_to, child.outbound_start), (100_128, 204_097));
    assert_eq!(child.outbound().len(), 204_096, "the successor has the reserve too");
    assert_eq!(
        child.inbound_high,
        100_128 + 128,
        "the ambiguous zone of the next failover is small"
    );
}

#[test]
fn sequence_number_reservation_is_ignored_for_an_existing_child_sa() {
    let mut state = cluster_at(16);
    apply(&mut state, &exchange(vec![create()]));
    apply(&mut state, &exchange(vec![reserve()]));
    apply(&mut state, &exchange(vec![create(), reserve()]));
    assert_eq!(granted(&state), (128, 4_096));
}

#[test]
fn exact_horizon_lies_one_number_ahead_at_first_and_after_a_failover() {
    let mut state = cluster_at(22);
    let (inbound_spi, kind) = (spi(CHILD), HorizonKind::Exact);
    let exact = StateChange::ReserveNumbers {
        volume_lifetime: None,
        inbound_spi,
        horizon: FirstHorizon { kind, extra_packets: 0 },
        outbound: 0,
    };
    let command = exchange(vec![create(), exact]);
    apply(&mut state, &command);
    let mut state = State::restore(&state.snapshot()).unwrap();
    apply(&mut state, &Command::TakeOwnership { owner: owner(2, 1, 3) });
    let child = state.child(inbound_spi).unwrap();
    assert_eq!((child.ambiguous_up_to, child.inbound_high), (1, 2));
}

#[test]
fn volume_lifetime_of_a_child_sa_survives_a_snapshot() {
    for volume_lifetime in [None, Some([0, 0]), Some([5, 7])] {
        let mut state = cluster_at(28);
        let reserve = StateChange::ReserveNumbers {
            inbound_spi: spi(CHILD),
            horizon: FirstHorizon::default(),
            outbound: 0,
            volume_lifetime,
        };
        apply(&mut state, &exchange(vec![create(), reserve]));
        let restored = State::restore(&state.snapshot()).unwrap();
        assert_eq!(restored.child(spi(CHILD)).unwrap().volume_lifetime, volume_lifetime);
        assert_eq!(restored.hash(), state.hash());
    }
}
