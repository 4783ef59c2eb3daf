//! Tests of whole clusters in virtual time, and of the log on a simulated disk.

mod compaction;
mod connections;
mod crash_reports;
mod divergence;
mod duplicates;
mod election_order;
mod failover;
mod golden;
mod interruptions;
mod keys;
mod leases;
mod mark_holders;
mod members;
mod migration;
mod pair;
mod recovery;
mod terms;
mod upgrade;
mod wal;
mod witness;

use crate::Timing;
use crate::envelope::Envelope;
use crate::testing::{Conditions, Network};
use holdfast_cluster::{Command, MemberId, TargetId};
use holdfast_packet::Nanos;
use raft::eraftpb::Message;

const ONE: MemberId = MemberId(1);
const TWO: MemberId = MemberId(2);
const THREE: MemberId = MemberId(3);

/// Returns a harmless log command for tests, which drains the backend server with the given ID.
fn drain(target: u64) -> Command {
    Command::SetTarget { target: TargetId(target), draining: true }
}

/// Returns a simulated cluster of three members with a stable active node, and that node's ID.
fn settled(seed: u64, conditions: Conditions) -> (Network, MemberId) {
    let mut network = Network::new(3, seed, conditions);
    let owner = network.run_until_owned();
    network.run_for_us(100_000 + seed * 7_919 % 50_000);
    assert_eq!(network.owner(), Some(owner), "seed {seed}: a quiet cluster keeps its owner");
    (network, owner)
}

/// Returns the IDs of all simulated cluster members except `id`.
fn others(network: &Network, id: MemberId) -> Vec<MemberId> {
    network.members().into_iter().filter(|other| *other != id).collect()
}

/// Encodes a Raft message of member 2 in term 2.
fn sent_by_two(sent: Nanos, message: Message) -> Vec<u8> {
    let promise_ns = Timing::DEFAULT.promise_ns();
    Envelope {
        from: TWO,
        term: 2,
        sent,
        echo: None,
        registered: false,
        promise_ns,
        process: 0,
        forgotten_until: 0,
        lease_ends: Vec::new(),
        origin: crate::origin::Origin::Unknown,
        member_info: None,
        message,
    }
    .encode()
    .unwrap()
    .into_vec()
}
