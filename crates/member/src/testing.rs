//! The parts of a member's private state that the simulator inspects, and stored state for tests.
#![allow(clippy::unwrap_used, reason = "the test data is constant and valid")]

pub use crate::settings::history::testing::History;

use crate::{Member, Walk};
use holdfast_cluster::limits::CHANGES_MAX;
use holdfast_cluster::{
    Command, Epoch, IkeSpi, Incarnation, MemberCommand, MemberId, Owner, ProcessIdentity, State,
    StateChange, level,
};
use holdfast_crypto::{AeadAlgorithm, SecretBytes};
use holdfast_datapath::NatTable;
use holdfast_ipsec::{
    ChildSaParameters, Encapsulation, Mode, SaKey, Selectors, Spi, TrafficSelector,
};
use holdfast_packet::{Nanos, Side};
use holdfast_replica::{HardState, Recovered, Replica, SnapshotImage};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

pub(crate) const FIRST_SPI: u32 = 1_000;
/// The seed of the process that the prepared disks have registered.
pub(crate) const SEED: [u8; 32] = [3; 32];
pub(crate) const COMMON: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);

/// The work of a member's walks since its start.
#[derive(Debug, Clone, Default)]
pub struct WorkCounts {
    /// The steps that each walk has taken.
    pub steps: BTreeMap<Walk, usize>,
    /// The most work of one turn; see [`TURN_WORK_MAX`](crate::limits::TURN_WORK_MAX).
    pub turn_work_max: usize,
}

/// Returns the work of the member's walks.
#[must_use]
pub const fn work(member: &Member) -> &WorkCounts {
    member.cx.budget.counts()
}

/// Returns the member's Raft replica.
#[must_use]
pub const fn replica(member: &Member) -> &Replica {
    &member.cx.replica
}

/// Returns the member's Raft replica, for proposing entries in the member's name.
pub const fn replica_mut(member: &mut Member) -> &mut Replica {
    &mut member.cx.replica
}

/// Returns the member's ID, boot counter and epoch as the owner, if it is the owner.
#[must_use]
pub const fn owner(member: &Member) -> Option<Owner> {
    member.cx.ownership.owner()
}

/// Returns the NAT mappings that the member shares with its workers.
#[must_use]
pub const fn nat_table(member: &Member) -> &NatTable {
    member.tables.nat.table()
}

/// Returns the Unix time by the member's clock.
#[must_use]
pub fn unix_s(member: &Member, now: Nanos) -> u64 {
    member.ike.unix_s(now)
}

/// Returns whether the member has a recent health report from `other`.
#[must_use]
pub fn hears(member: &Member, now: Nanos, other: MemberId) -> bool {
    member.succession.fitness_of(now, other).is_some()
}

/// Returns whether a standby has installed all SAs for a failover.
#[must_use]
pub fn are_sas_prepared(member: &Member) -> bool {
    member.sas.are_warm()
}

/// Adds the sequence number reservations that the owner proposes together with new Child SAs.
#[must_use]
pub fn with_reservations(member: &Member, changes: Vec<StateChange>) -> Vec<StateChange> {
    crate::sas::reservation::with_reservations(&member.cx, changes)
}

/// Returns the revision of the cluster-wide configuration that the member uses.
#[must_use]
pub const fn used_revision(member: &Member) -> u64 {
    member.settings.used()
}

/// Returns whether the member can use the cluster-wide configuration.
#[must_use]
pub const fn are_settings_usable(member: &Member) -> bool {
    member.settings.is_usable()
}

/// Returns the common address (the cluster VIP).
#[must_use]
pub fn common_address(member: &Member) -> Ipv4Addr {
    member.cx.config.address(Side::Outside)
}

/// Returns the reduced path MTUs that the member has learned, by peer.
#[must_use]
pub fn path_mtus(member: &Member) -> BTreeMap<IpAddr, u16> {
    member.networks.path_mtus()
}

/// Returns a member's stored state with `sas` unreadable IKE SA records, each with one Child SA.
#[must_use]
pub fn disk_with(sas: u32) -> Recovered {
    disk_of(sas, 0..sas)
}

/// Returns a Child SA whose SPIs and peer depend on `number`.
pub(crate) fn child(number: u32) -> ChildSaParameters {
    let key = || SaKey::new(AeadAlgorithm::Aes256Gcm16, &[7; 36]).unwrap();
    let client = Ipv4Addr::from_bits(0x0a00_0000 + number);
    ChildSaParameters {
        inbound_spi: Spi::new(FIRST_SPI + number).unwrap(),
        outbound_spi: Spi::new(900_000 + number).unwrap(),
        inbound_key: key(),
        outbound_key: key(),
        esn: true,
        window_packets: 64,
        local: COMMON.into(),
        remote: Ipv4Addr::from_bits(0xcb00_7100 + number).into(),
        encapsulation: Encapsulation::Esp,
        mode: Mode::Tunnel,
        selectors: Selectors {
            local: vec![TrafficSelector::host(COMMON)],
            remote: vec![TrafficSelector::host(client)],
        },
        connection: "peers".into(),
    }
}

pub(crate) fn disk_of(ike_sas: u32, sas: impl Iterator<Item = u32>) -> Recovered {
    disk_with_children(ike_sas, sas.map(child))
}

/// Returns the changes that record an unreadable IKE SA with one Child SA for each of `numbers`.
pub fn new_sas(numbers: impl Iterator<Item = u32>) -> Vec<StateChange> {
    records_of(u32::MAX, numbers.map(child))
}

fn records_of(ike_sas: u32, sas: impl Iterator<Item = ChildSaParameters>) -> Vec<StateChange> {
    sas.flat_map(|parameters| {
        let number = parameters.inbound_spi.get() - FIRST_SPI;
        let ike = IkeSpi(u64::from(number % ike_sas) + 1);
        let state = SecretBytes::new(b"unreadable".to_vec());
        let parameters = Box::new(parameters);
        [
            StateChange::PutIkeSa {
                spi: ike,
                connection: parameters.connection.as_str().into(),
                state,
                login_revision: 0,
            },
            StateChange::PutChildSa { ike, parameters, replaces: None, encrypted_keys: None },
        ]
    })
    .collect()
}

pub(crate) fn disk_with_children(
    ike_sas: u32,
    sas: impl Iterator<Item = ChildSaParameters>,
) -> Recovered {
    disk_after(&records_of(ike_sas, sas))
}

/// Returns a member's stored state after a previous owner has made `changes`.
pub(crate) fn disk_after(changes: &[StateChange]) -> Recovered {
    let owner = Owner { member: MemberId(9), incarnation: Incarnation(1), epoch: Epoch(1) };
    let mut state = State::new();
    // A registered process vouches for its own log, so a cluster of one keeps the keys.
    let process =
        ProcessIdentity { incarnation: Incarnation(1), process: Member::process_of(&SEED) };
    let mut index = 0;
    for command in [
        Command::Members(MemberCommand::RaiseLevel(level::LEVEL)),
        Command::TakeOwnership { owner },
        Command::Members(MemberCommand::UseMarks(Vec::new())),
        Command::Members(MemberCommand::Started(vec![(MemberId(1), process)])),
    ] {
        index += 1;
        state.apply(index, &command);
    }
    for changes in changes.chunks(CHANGES_MAX / 2) {
        index += 1;
        state.apply(index, &Command::Ike { owner, changes: changes.to_vec() });
    }
    let children = changes.iter().filter(|it| matches!(it, StateChange::PutChildSa { .. }));
    assert_eq!(state.children().len(), children.count());
    Recovered {
        hard_state: HardState { term: 1, vote: 0, commit: index },
        snapshot: Some(SnapshotImage { index, term: 1, data: state.snapshot().into() }),
        ..Recovered::default()
    }
}

/// Returns whether `body` is a protobuf message between members, whatever its values are.
#[must_use]
pub fn has_member_message_schema(body: &[u8]) -> bool {
    <crate::generated::Message as prost::Message>::decode(body).is_ok_and(|it| it.body.is_some())
}
