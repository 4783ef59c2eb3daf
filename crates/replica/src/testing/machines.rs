//! Operations on simulated machines: start, join, wipe, restore, crash and force-quorum.

use super::network::{Node, Running, WAL_KEY};
use super::{Disk, Network};
use crate::wal::{WalKey, WalWriter, recover};
use crate::{Checkpoint, Config, HardState, Recovered, Replica, SnapshotImage, force_quorum};
use holdfast_cluster::{Incarnation, MemberId, MemberRecord, RecipientKey, SessionPolicy};
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

impl Network {
    pub(super) fn add_machine(&mut self, id: MemberId, joins: bool) {
        let drift = self.conditions.drift_ppm;
        let node = Node {
            running: None,
            disk: Disk::default(),
            boot: 0,
            offset_ns: self.prng.between(0, 1 << 40),
            rate: self.prng.between(1_000_000 - drift, 1_000_000 + drift),
            stalled_until: 0,
            joins,
            ended: false,
            addresses: BTreeMap::new(),
        };
        self.nodes.insert(id, node);
    }

    /// Starts a new simulated machine with an empty disk that is configured to join the cluster.
    pub fn join(&mut self, id: MemberId) {
        assert!(!self.nodes.contains_key(&id), "member {id} is there already");
        self.add_machine(id, true);
        self.start(id);
    }

    /// Erases a stopped member's disk, and configures the member to join under its old ID.
    pub fn wipe(&mut self, id: MemberId) {
        let node = self.node_mut(id);
        assert!(node.running.is_none(), "member {id} runs");
        (node.disk, node.joins) = (Disk::default(), true);
    }

    /// Restores a stopped member's disk from an earlier copy.
    pub fn restore_disk(&mut self, id: MemberId, disk: Disk) {
        let node = self.node_mut(id);
        assert!(node.running.is_none(), "member {id} runs");
        node.disk = disk;
        self.disk_restored = true;
    }

    /// Returns whether a simulated member halted because it was removed, or found a duplicate of
    /// itself or an empty leader.
    #[must_use]
    pub fn has_ended(&self, id: MemberId) -> bool {
        self.node(id).ended
    }

    /// Runs the operator's force-quorum override on a stopped member.
    pub fn force_quorum(&mut self, id: MemberId) {
        let config = self.config_of(id);
        self.rewrite_disk(id, |stored| {
            force_quorum(&config, stored, SessionPolicy::Delete).expect("a readable log")
        });
    }

    /// Stops a member, and leaves its state as a release from before the marks would have.
    pub fn stop_with_horizons(&mut self, id: MemberId) {
        let replica = self.replica(id).expect("a running member");
        let (mut state, term) = (replica.state().clone(), replica.term());
        state.rewind_to_horizons();
        self.crash(id);

        let index = state.applied();
        self.rewrite_disk(id, |stored| Checkpoint {
            snapshot: SnapshotImage { index, term, data: state.snapshot().into() },
            hard_state: HardState { commit: index, ..stored.hard_state },
            entries: Vec::new(),
        });
    }

    fn rewrite_disk(&mut self, id: MemberId, rewrite: impl FnOnce(&Recovered) -> Checkpoint) {
        let node = self.node_mut(id);
        assert!(node.running.is_none(), "member {id} runs");
        let key = || WalKey::new(&WAL_KEY);
        let mut recovery = recover(&key(), &node.disk.files()).expect("the log is intact");
        recovery.recovered.recipient_key = Some(recipient_key(id));
        let checkpoint = rewrite(&recovery.recovered);
        let (mut writer, ops) = WalWriter::start(key(), [7; 32], &recovery).expect("a segment");
        ops.into_iter().for_each(|op| node.disk.perform(op));
        let batch = crate::WriteBatch {
            number: 1,
            must_sync: true,
            checkpoint: Some(checkpoint),
            entries: Vec::new(),
            hard_state: None,
        };
        let ops = writer.write(&batch).expect("the batch fits the format");
        ops.into_iter().for_each(|op| node.disk.perform(op));
        // This member's history now diverges from that of the others.
        self.hashes.clear();
    }

    /// Sets the address of `member` in the configuration file of `file_of`.
    pub fn set_address(&mut self, file_of: MemberId, member: MemberId, address: &str) {
        self.node_mut(file_of).addresses.insert(member, address.to_owned());
    }

    fn config_of(&self, id: MemberId) -> Config {
        let mut members = self.initial_members.clone();
        let joins = self.node(id).joins;
        if joins && !members.contains(&id) {
            members.push(id);
        }
        let boot = Incarnation(self.node(id).boot);
        let mut config = Config::new(id, members, self.conditions.timing, boot);
        config.compaction = self.conditions.compaction;
        config.witnesses = self.conditions.witnesses.clone();
        config.release = "test".to_owned();
        // The machine counts boots, so restoring a disk does not reset this number.
        config.process = self.node(id).boot;
        config.term_floor = self.now_ns() / 1_000_000;
        config.join = joins;
        config.level_max = self.conditions.level_max;
        config.manual_level_raise = self.conditions.manual_level_raise;
        let usual = config.members.iter().map(|id| (*id, format!("10.99.0.{id}:7000")));
        let addresses = usual.chain(self.node(id).addresses.clone());
        config.listed = addresses.map(|(id, it)| (id, MemberRecord::new(it, false))).collect();
        config
    }

    /// Starts a simulated member from the contents of its disk.
    pub fn start(&mut self, id: MemberId) {
        let now = self.local_now(id);
        self.start_at(id, now);
    }

    /// Starts a simulated member with `local` as its start time. A time far enough in the past
    /// skips the delay after startup in which a member does not vote.
    pub fn start_at(&mut self, id: MemberId, local: Nanos) {
        let mut seed = [0; 32];
        seed.iter_mut().for_each(|byte| *byte = self.prng.next_u64() as u8);
        self.node_mut(id).boot += 1;
        let config = Config { seed: seed[..].into(), ..self.config_of(id) };
        let node = self.node_mut(id);
        assert!(node.running.is_none(), "member {id} runs already");
        let mut recovery =
            recover(&WalKey::new(&WAL_KEY), &node.disk.files()).expect("the log is intact");
        let (writer, ops) =
            WalWriter::start(WalKey::new(&WAL_KEY), seed, &recovery).expect("a new segment");
        ops.into_iter().for_each(|op| node.disk.perform(op));
        recovery.recovered.recipient_key = Some(recipient_key(id));
        let replica = Replica::new(config, recovery.recovered, local).expect("a replica");
        node.running = Some(Running {
            replica,
            writer,
            disk_free_at: 0,
            applied: Vec::new(),
            effects: Vec::new(),
            replaced: 0,
            persist: true,
            claimed_term: 0,
            peers: BTreeMap::new(),
        });
        self.drain(id);
    }

    /// Crashes a simulated member. Unsynced writes are lost or torn.
    pub fn crash(&mut self, id: MemberId) {
        let mut prng = self.prng.clone();
        let node = self.node_mut(id);
        node.running = None;
        node.disk.crash(&mut prng);
        self.prng = prng;
    }
}

fn recipient_key(id: MemberId) -> RecipientKey {
    RecipientKey::new(&[id.0 as u8; 32])
}
