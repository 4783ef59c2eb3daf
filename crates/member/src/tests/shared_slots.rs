//! Child SAs that share a slot in the workers' tables, or that leave one.

use super::*;
use crate::routing::rules::site_of;
use crate::{Connection, SourceNat};
use holdfast_cluster::{Command, Effect, IkeSpi, State, StateChange};
use holdfast_datapath::{SaTunnel, WorkerCommand};
use holdfast_ipsec::{Selectors, Spi};
use holdfast_replica::{HardState, Recovered, SnapshotImage};
use std::sync::Arc;

const NOW: Nanos = Nanos::from_secs(1);

/// Returns a Child SA for the traffic of `child(0)`. Those with even numbers also have its worker.
fn twin(number: u32) -> ChildSaParameters {
    ChildSaParameters { selectors: child(0).selectors, ..child(number) }
}

fn spi(number: u32) -> Spi {
    child(number).inbound_spi
}

/// Returns a configuration whose only connection allows the traffic of `child(0)`.
fn config_with(name: &str, edit: impl FnOnce(&mut Connection)) -> MemberConfig {
    let mut connection = Connection::new(name, b"key"[..].into()).with(edit);
    let Selectors { local, remote } = child(0).selectors;
    connection.local_ts = local;
    connection.remote_ts = remote;
    let mut config = config();
    config.traffic.as_mut().unwrap().ike.connections = vec![connection];
    config
}

/// Returns a member whose IKE SA 1 of the connection `peers` has these twins, and a copy of its state.
fn member_with_twins(config: MemberConfig, numbers: &[u32]) -> (Member, State) {
    let disk = disk_with_children(1, numbers.iter().copied().map(twin));
    let member = Member::new(config, disk, [3; 32], NOW).unwrap();
    let state = member.state().clone();
    (member, state)
}

fn put_ike(ike: u64, connection: &str) -> StateChange {
    StateChange::PutIkeSa {
        spi: IkeSpi(ike),
        connection: connection.into(),
        state: b"unreadable"[..].into(),
        login_revision: 0,
    }
}

fn put_child(ike: u64, parameters: ChildSaParameters) -> StateChange {
    StateChange::PutChildSa {
        ike: IkeSpi(ike),
        parameters: Box::new(parameters),
        replaces: None,
        encrypted_keys: None,
    }
}

fn delete_child(inbound_spi: Spi) -> StateChange {
    StateChange::DeleteChildSa { inbound_spi, expected_owner: None }
}

fn apply(state: &mut State, changes: Vec<StateChange>) {
    let command = Command::Ike { owner: state.owner().unwrap(), changes };
    let effects = state.apply(state.applied() + 1, &command);
    assert!(!effects.iter().any(|it| matches!(it, Effect::Refused(_))), "{effects:?}");
}

/// Gives a member's replica another state, without notifying the member's other components.
fn replace_state(member: &mut Member, state: &State) {
    let index = state.applied();
    let disk = Recovered {
        hard_state: HardState { term: 1, vote: 0, commit: index },
        snapshot: Some(SnapshotImage { index, term: 1, data: state.snapshot().into() }),
        ..Recovered::default()
    };
    let mut other = Member::new(config(), disk, [3; 32], NOW).unwrap();
    std::mem::swap(&mut member.cx.replica, &mut other.cx.replica);
}

fn take_commands(member: &mut Member) -> Vec<WorkerCommand> {
    let commands = std::iter::from_fn(|| member.poll_output()).filter_map(|output| match output {
        Output::Worker { command, .. } => Some(command),
        _ => None,
    });
    commands.collect()
}

/// Runs a member until it activates an SA, and returns whether it has installed that SA first.
fn installs_before_activating(member: &mut Member, spi: Spi) -> bool {
    let mut is_installed = false;
    loop {
        for command in take_commands(member) {
            match command {
                WorkerCommand::InstallOutbound { id, .. } if id == spi => is_installed = true,
                WorkerCommand::Activate(id) if id == spi => return is_installed,
                _ => {}
            }
        }
        member.handle_timeout(next_moment(member, member.now()));
    }
}

#[test]
fn spi_that_a_snapshot_moves_to_another_slot_is_activated_only_once_it_is_installed_there() {
    let (mut member, mut state) = member_with_twins(config(), &[0]);
    assert!(installs_before_activating(&mut member, spi(0)));
    let earlier = member.tables.slots.of(spi(0));

    let other = ChildSaParameters { inbound_spi: spi(0), ..child(1) };
    apply(&mut state, vec![delete_child(spi(0)), put_child(1, other)]);
    replace_state(&mut member, &state);
    member.reload_records(member.now());
    member.tables.reload_rest(&state);
    assert_ne!(member.tables.slots.of(spi(0)), earlier);
    assert!(member.tables.slots.has_new_senders());

    member.change_sas(member.now());
    assert!(installs_before_activating(&mut member, spi(0)));
}

#[test]
fn older_sa_gets_the_new_rate_limits_when_a_new_sa_reveals_that_their_slot_has_moved() {
    let config = config_with("limited", |it| it.limits.share_percent = 10);
    let (mut member, mut state) = member_with_twins(config, &[0]);
    assert!(installs_before_activating(&mut member, spi(0)));

    // The new SA is handled first, when the state already has the whole entry.
    apply(&mut state, vec![put_child(1, twin(2)), put_ike(1, "limited")]);
    replace_state(&mut member, &state);
    let Member { cx, sas, tables, networks, .. } = &mut member;
    sas.on_child_installed(cx, tables, networks, NOW, true, spi(2));
    assert_eq!(tables.slots.sharing_with(spi(2)), [spi(0), spi(2)]);
    assert!(!tables.review_access(spi(0), &state), "the move is noticed only once");

    let limits_older = |command: &WorkerCommand| match command {
        WorkerCommand::Limit { id, limiters: [Some(_), Some(_)] } => *id == spi(0),
        _ => false,
    };
    assert!(take_commands(&mut member).iter().any(limits_older));
}

#[test]
fn second_sa_keeps_the_nat_holder_of_its_slot_if_its_ike_sa_has_no_session() {
    let config = config_with("peers", |it| it.source_nat = SourceNat::Any);
    let (mut member, mut state) = member_with_twins(config, &[0]);
    let tables = &mut member.tables;
    let slot = tables.slots.of(spi(0)).unwrap();
    let holder = tables.nat.publish().peer(slot).unwrap().holder;

    // Without a session, the first holder is the IKE SA's SPI, which a rekey changes.
    apply(&mut state, vec![put_ike(2, "peers"), put_child(2, twin(0))]);
    tables.review_access(spi(0), &state);
    apply(&mut state, vec![put_child(2, twin(2))]);
    tables.add(state.child(spi(2)).unwrap(), &state);

    assert_eq!(state.sessions().holder_of(IkeSpi(2)), None);
    assert_eq!(tables.slots.of(spi(2)), Some(slot));
    assert_eq!(tables.nat.publish().peer(slot).unwrap().holder, holder);
}

#[test]
fn slot_of_a_lingering_sa_does_not_follow_its_tunnel_to_another_site() {
    let [before, after] = ["east", "west"].map(|site| {
        let routing = holdfast_ike::Routing { site: Some(site.to_owned()), ..Default::default() };
        config_with("peers", |it| it.routing = Some(Arc::new(routing))).with_lookups()
    });
    let [east, west] =
        [&before, &after].map(|it| site_of(it.connection("peers").unwrap()).unwrap());
    // The successor is on another worker, so the deleted SA has a slot to itself.
    let (mut member, mut state) = member_with_twins(before, &[0, 1]);
    let (old, new, gone) = (spi(0), spi(1), BTreeSet::from([spi(0)]));
    let Member { cx, tables, .. } = &mut member;
    tables.note_predecessor(new, Some(old));
    apply(&mut state, vec![delete_child(old)]);
    tables.begin_lingering(NOW, &gone, &state);
    tables.remove(&gone);
    assert!(tables.is_lingering(old));

    tables.follow(&after, &state, &mut cx.budget);

    // Only the datapath can look up a slot's site.
    let table = format!("{:?}", tables.routing.table());
    let tunnel = tables.routing.tunnel_of(new).unwrap().0;
    for (spi, site) in [(new, west), (old, east)] {
        let entry = format!("{:?}", (tables.slots.of(spi).unwrap(), SaTunnel { site, tunnel }));
        assert!(table.contains(&entry), "{spi:?} should have the entry {entry}");
    }
}
