//! The policies of Child SAs whose IKE SA moves to another connection.

use super::*;
use crate::Connection;
use crate::testing::FIRST_SPI;
use holdfast_cluster::{Command, IkeSpi, State, StateChange};
use holdfast_crypto::SecretBytes;
use holdfast_datapath::SaRef;
use holdfast_ipsec::Selectors;
use holdfast_packet::{Flow, FlowKey};

fn connection(name: &str) -> Connection {
    let Selectors { local: local_ts, remote: remote_ts } = child(0).selectors;
    Connection::new(name, SecretBytes::new(vec![1; 32])).with(|it| {
        it.local_ts = local_ts;
        it.remote_ts = remote_ts;
    })
}

/// Returns a member with two Child SAs for the same traffic on different workers, and a copy of its
/// state. The Child SAs belong to the connection `peers`, and to one or two IKE SAs.
fn two_sas(ike_sas: u32) -> (Member, State) {
    let mut config = config();
    config.traffic.as_mut().unwrap().ike.connections = vec![
        connection("peers"),
        connection("backup").with(|it| it.metric = 1),
        connection("spread").with(|it| it.per_worker = true),
    ];
    let children = [child(0), ChildSaParameters { selectors: child(0).selectors, ..child(1) }];
    let disk = disk_with_children(ike_sas, children.into_iter());
    let member = Member::new(config, disk, [3; 32], Nanos::from_secs(1)).unwrap();
    let state = member.state().clone();
    (member, state)
}

/// Moves an IKE SA to `connection`, and returns the outbound SA that then carries the replies to
/// the peer.
fn move_to(member: &mut Member, state: &mut State, spi: IkeSpi, connection: &str) -> SaRef {
    let change = StateChange::PutIkeSa {
        spi,
        connection: connection.into(),
        state: SecretBytes::new(b"unreadable".to_vec()),
        login_revision: 0,
    };
    let command = Command::Ike { owner: state.owner().unwrap(), changes: vec![change] };
    state.apply(state.applied() + 1, &command);
    for child in state.children_of(spi) {
        assert!(member.tables.review_access(child, state));
        assert!(!member.tables.review_access(child, state), "the move is noticed only once");
    }
    let dst = Ipv4Addr::new(10, 0, 0, 0);
    let reply = FlowKey { src: COMMON, dst, protocol: 17, src_port: 7, dst_port: 7 };
    member.tables.policy(&Flow::V4(reply)).unwrap()
}

#[test]
fn child_sa_moved_to_another_connection_is_prioritized_by_that_connections_metric() {
    let (mut member, mut state) = two_sas(2);
    // With equal metrics, the newer SA carries the traffic.
    for (connection, used) in [("backup", FIRST_SPI), ("peers", FIRST_SPI + 1)] {
        let sa = move_to(&mut member, &mut state, IkeSpi(2), connection);
        assert_eq!(member.tables.slots.sender(sa.slot).unwrap().get(), used, "{connection}");
    }
}

#[test]
fn child_sa_moved_to_another_connection_follows_that_connections_per_worker_option() {
    let (mut member, mut state) = two_sas(1);
    for (connection, workers) in [("spread", 2), ("peers", 1)] {
        let sa = move_to(&mut member, &mut state, IkeSpi(1), connection);
        assert_eq!(member.tables.pairs_like(&state, sa).len(), workers, "{connection}");
    }
}

#[test]
fn standby_applies_per_worker_of_a_connection_that_it_learns_after_the_sas_have_moved_there() {
    let (mut member, mut state) = two_sas(1);
    let sa = move_to(&mut member, &mut state, IkeSpi(1), "renamed");
    assert_eq!(member.tables.pairs_like(&state, sa).len(), 1);
    let renamed = connection("renamed");
    let connections = vec![renamed.with(|it| it.per_worker = true)];
    let shared = crate::SharedConfig { connections, ..settings::empty() };
    let basis = crate::Basis::of(&member.cx).unwrap();
    let mut prepared = basis.prepare(crate::ReadingPurpose::InForce(1), shared);
    member.use_settings(Nanos::from_secs(1), 1, &mut prepared);
    // The member's own state does not have the move.
    member.tables.follow(&member.cx.config, &state, &mut member.cx.budget);
    assert_eq!(member.tables.pairs_like(&state, sa).len(), 2);
}
