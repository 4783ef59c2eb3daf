//! The simulated members, the network between them, and the invariant checks after every step.

use super::connections::{Connection, Connections};
use super::{Conditions, Disk, Prng};
use crate::wal::{FileOp, WalWriter};
use crate::{Lane, MessageError, Output, ProposalId, ProposeError, Replica, ReplicaError, Role};
use holdfast_cluster::{Command, Effect, MemberId};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet};

/// The time that a simulated member takes to detect a broken connection.
const NOTICE_NS: u64 = 50_000_000;

/// The key that encrypts the logs of all simulated members.
pub const WAL_KEY: [u8; 32] = [0x5a; 32];

enum Event {
    Deliver { to: MemberId, from: MemberId, lane: Lane, bytes: Vec<u8> },
    SnapshotLost { from: MemberId, to: MemberId },
    Stored { member: MemberId, boot: u64, number: u64, sync: Option<FileOp> },
}

pub(super) struct Node {
    pub(super) running: Option<Running>,
    pub(super) disk: Disk,
    pub(super) boot: u64,
    pub(super) offset_ns: u64,
    /// The rate of a simulated member's clock, in local nanoseconds per million global nanoseconds.
    pub(super) rate: u64,
    pub(super) stalled_until: u64,
    /// Whether the simulated member was added to the running cluster.
    pub(super) joins: bool,
    /// Whether the member halted because it was removed, or found a duplicate or an empty leader.
    pub(super) ended: bool,
    /// The cluster members' addresses in this simulated member's configuration file, where they
    /// differ from the defaults.
    pub(super) addresses: BTreeMap<MemberId, String>,
}

pub(super) struct Running {
    pub(super) replica: Replica,
    pub(super) writer: WalWriter,
    pub(super) disk_free_at: u64,
    /// The index and term of every Raft log entry applied since the simulated member started.
    pub(super) applied: Vec<(u64, u64)>,
    pub(super) effects: Vec<Effect>,
    pub(super) replaced: u64,
    pub(super) persist: bool,
    /// The last term in which the member has claimed the ownership.
    pub(super) claimed_term: u64,
    /// The addresses that the simulated member uses for the other members.
    pub(super) peers: BTreeMap<MemberId, crate::LinkAddresses>,
}

/// A simulated cluster in virtual time.
pub struct Network {
    seed: u64,
    pub(super) conditions: Conditions,
    pub(super) prng: Prng,
    now_ns: u64,
    sequence: u64,
    events: BTreeMap<(u64, u64), Event>,
    pub(super) nodes: BTreeMap<MemberId, Node>,
    pub(super) initial_members: Vec<MemberId>,
    cut: BTreeSet<(MemberId, MemberId)>,
    /// The extra delay of every message to or from a simulated member.
    slow_links_ns: BTreeMap<MemberId, u64>,
    connections: Connections,
    pub(super) hashes: BTreeMap<u64, u64>,
    /// Whether a simulated member's disk was restored from an earlier copy, so that committed Raft
    /// entries may be lost and histories may diverge.
    pub(super) disk_restored: bool,
    lease_overlap_forgiven: bool,
    lease_overlaps: u64,
}

impl std::fmt::Debug for Network {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Network")
            .field("seed", &self.seed)
            .field("now_ns", &self.now_ns)
            .finish_non_exhaustive()
    }
}

impl Network {
    /// Creates a simulated cluster of `members` members. They start a few milliseconds apart, so
    /// that their ticks are not aligned.
    #[must_use]
    pub fn new(members: u64, seed: u64, conditions: Conditions) -> Self {
        let mut network = Self {
            seed,
            prng: Prng::new(seed),
            now_ns: 1_000_000_000,
            sequence: 0,
            events: BTreeMap::new(),
            nodes: BTreeMap::new(),
            initial_members: (1..=members).map(MemberId).collect(),
            cut: BTreeSet::new(),
            slow_links_ns: BTreeMap::new(),
            connections: Connections::default(),
            hashes: BTreeMap::new(),
            disk_restored: false,
            lease_overlap_forgiven: false,
            lease_overlaps: 0,
            conditions,
        };
        for id in 1..=members {
            network.add_machine(MemberId(id), false);
        }
        for id in network.members() {
            network.start(id);
            let until_next_us = network.prng.between(0, 5_000);
            network.run_for_us(until_next_us);
        }
        network
    }

    /// Returns the IDs of all members of the simulated cluster.
    #[must_use]
    pub fn members(&self) -> Vec<MemberId> {
        self.nodes.keys().copied().collect()
    }

    /// Returns the global simulation time.
    #[must_use]
    pub fn now_ns(&self) -> u64 {
        self.now_ns
    }

    /// Returns the current time on a simulated member's clock.
    #[must_use]
    pub fn local_now(&self, id: MemberId) -> Nanos {
        self.local(id, self.now_ns)
    }

    pub(super) fn node(&self, id: MemberId) -> &Node {
        self.nodes.get(&id).expect("a member of this network")
    }

    pub(super) fn node_mut(&mut self, id: MemberId) -> &mut Node {
        self.nodes.get_mut(&id).expect("a member of this network")
    }

    fn local(&self, id: MemberId, true_ns: u64) -> Nanos {
        let node = self.node(id);
        Nanos(node.offset_ns + scale(true_ns, node.rate, 1_000_000))
    }

    fn true_time(&self, id: MemberId, local: Nanos) -> u64 {
        let node = self.node(id);
        let since = local.0.saturating_sub(node.offset_ns);
        // Rounded up: a timer must not fire before its local time has come.
        let mut at = scale(since, 1_000_000, node.rate);
        while self.local(id, at) < local {
            at += 1;
        }
        at
    }

    /// Drops all messages between a simulated member and the others, in both directions.
    pub fn isolate(&mut self, id: MemberId) {
        for other in self.members() {
            self.cut.insert((id, other));
            self.cut.insert((other, id));
        }
    }

    /// Drops all messages from one member to another. The reverse direction is unaffected.
    pub fn cut_one_way(&mut self, from: MemberId, to: MemberId) {
        self.cut.insert((from, to));
    }

    /// Delays every message to or from a simulated member.
    pub fn slow_down_link(&mut self, id: MemberId, delay_us: u64) {
        self.slow_links_ns.insert(id, delay_us * 1_000);
    }

    /// Removes all partitions of the simulated network.
    pub fn heal(&mut self) {
        self.cut.clear();
    }

    /// Pauses a member's thread. Its messages and timers are delayed until it resumes.
    pub fn stall(&mut self, id: MemberId, stall_us: u64) {
        let until = self.now_ns + stall_us * 1_000;
        self.node_mut(id).stalled_until = until;
    }

    /// Sets whether a member's simulated disk completes writes.
    pub fn set_disk_answers(&mut self, id: MemberId, answers: bool) {
        if let Some(running) = &mut self.node_mut(id).running {
            running.persist = answers;
        }
    }

    /// Returns the number of Raft snapshots in flight in the simulated network.
    #[must_use]
    pub fn snapshots_on_the_way(&self) -> usize {
        self.events.values().filter(|event| is_snapshot(event)).count()
    }

    /// Drops the Raft snapshots in flight in the simulated network.
    pub fn lose_snapshots_on_the_way(&mut self) {
        self.events.retain(|_, event| !is_snapshot(event));
    }

    /// Stalls one simulated connection between members for `held_up_us`, after which it delivers
    /// all queued messages.
    pub fn stall_connection(&mut self, from: MemberId, to: MemberId, lane: Lane, held_up_us: u64) {
        self.connections.stall_connection((from, to, lane), self.now_ns + held_up_us * 1_000);
    }

    /// Returns the parameters of the simulated network and disks, so that a test can change them
    /// for the rest of the run.
    pub fn conditions_mut(&mut self) -> &mut Conditions {
        &mut self.conditions
    }

    /// Makes the simulation count overlapping leader leases instead of panicking, for tests of what
    /// would happen without a safeguard.
    pub fn forgive_lease_overlaps(&mut self) {
        self.lease_overlap_forgiven = true;
    }

    /// Returns the number of simulation steps after which more than one member had a valid leader
    /// lease.
    #[must_use]
    pub fn lease_overlaps(&self) -> u64 {
        self.lease_overlaps
    }

    /// Returns a simulated member's Raft replica, if the member is running.
    #[must_use]
    pub fn replica(&self, id: MemberId) -> Option<&Replica> {
        self.node(id).running.as_ref().map(|running| &running.replica)
    }

    /// Returns a mutable reference to the Raft replica of a running simulated member.
    pub fn replica_mut(&mut self, id: MemberId) -> Option<&mut Replica> {
        self.node_mut(id).running.as_mut().map(|running| &mut running.replica)
    }

    /// Returns a member's simulated disk.
    pub fn disk_mut(&mut self, id: MemberId) -> &mut Disk {
        &mut self.node_mut(id).disk
    }

    /// Returns the index and term of each entry that a running member has applied since it started.
    #[must_use]
    pub fn applied(&self, id: MemberId) -> &[(u64, u64)] {
        self.node(id).running.as_ref().map_or(&[], |running| &running.applied)
    }

    /// Returns the effects of the log commands that a simulated member has applied since it
    /// started.
    #[must_use]
    pub fn effects(&self, id: MemberId) -> &[Effect] {
        self.node(id).running.as_ref().map_or(&[], |running| &running.effects)
    }

    /// Returns the addresses at which the running member `seen_by` looks for `member`.
    #[must_use]
    pub fn addresses_of(&self, member: MemberId, seen_by: MemberId) -> &[String] {
        let running = self.node(seen_by).running.as_ref();
        running.and_then(|it| it.peers.get(&member)).map_or(&[], |it| &it.first)
    }

    /// Returns how often a snapshot has replaced a running member's state since it started.
    #[must_use]
    pub fn replaced(&self, id: MemberId) -> u64 {
        self.node(id).running.as_ref().map_or(0, |running| running.replaced)
    }

    /// Returns the simulated members that have a valid leader lease.
    #[must_use]
    pub fn lease_holders(&self) -> Vec<MemberId> {
        let valid = |id: &MemberId| {
            let now = self.local_now(*id);
            self.replica(*id).is_some_and(|replica| replica.lease_until(now).is_some())
        };
        self.nodes.keys().copied().filter(valid).collect()
    }

    /// Returns the simulated member that is the active node and holds the leader lease.
    #[must_use]
    pub fn owner(&self) -> Option<MemberId> {
        self.lease_holders().into_iter().find(|id| {
            self.replica(*id).is_some_and(|replica| {
                replica.is_leader() && replica.state().owner() == Some(replica.owner_claim())
            })
        })
    }

    /// Proposes a command to the Raft log of a simulated member.
    ///
    /// # Errors
    /// Returns [`ProposeError`] if nothing was proposed. It is [`ProposeError::Halted`] if the
    /// member is not running.
    pub fn propose(&mut self, id: MemberId, command: &Command) -> Result<ProposalId, ProposeError> {
        let result = self.with_replica(id, |replica, now| replica.propose(now, command));
        result.unwrap_or(Err(ProposeError::Halted))
    }

    /// Calls `call` on a running simulated member's Raft replica and performs the resulting
    /// outputs.
    pub fn with_replica<T>(
        &mut self,
        id: MemberId,
        call: impl FnOnce(&mut Replica, Nanos) -> T,
    ) -> Option<T> {
        let now = self.local_now(id);
        let running = self.node_mut(id).running.as_mut()?;
        let result = call(&mut running.replica, now);
        self.drain(id);
        self.check();
        Some(result)
    }

    /// Runs the simulation for `ms` milliseconds.
    pub fn run_for_ms(&mut self, ms: u64) {
        self.run_for_us(ms * 1_000);
    }

    /// Runs the simulation for `us` microseconds.
    pub fn run_for_us(&mut self, us: u64) {
        let end = self.now_ns + us * 1_000;
        while self.step_until(end) {}
    }

    /// Runs the simulation until `holds` returns `true`.
    ///
    /// # Panics
    /// Panics if that does not happen within `most_ms`.
    pub fn run_until(&mut self, what: &str, most_ms: u64, holds: impl Fn(&Self) -> bool) {
        let end = self.now_ns + most_ms * 1_000_000;
        while !holds(self) {
            let going = self.step_until(end);
            assert!(going, "seed {}: not within {most_ms} ms: {what}", self.seed);
        }
    }

    /// Runs the simulation until a member becomes the active node.
    pub fn run_until_owned(&mut self) -> MemberId {
        self.run_until("somebody owns the address", 10_000, |network| network.owner().is_some());
        self.owner().expect("just seen")
    }

    /// Lets a leader claim the ownership once in each term, as soon as the log accepts that.
    fn claim(&mut self, id: MemberId) {
        let (now, takes_ownership) = (self.local_now(id), self.conditions.take_ownership);
        let Some(Running { replica, claimed_term, .. }) = &mut self.node_mut(id).running else {
            return;
        };
        let may_claim = replica.is_leader() && !replica.is_witness(id) && !replica.is_below_floor();
        if takes_ownership && may_claim && *claimed_term != replica.term() {
            *claimed_term = replica.term();
            let take = Command::TakeOwnership { owner: replica.owner_claim() };
            replica.propose(now, &take).expect("a new leader may propose");
        }
    }

    /// Processes the next event or timer that is due by `end_ns`. If there is none, advances the
    /// time to `end_ns` and returns `false`.
    fn step_until(&mut self, end_ns: u64) -> bool {
        let event = self.events.first_key_value().map(|(key, _)| key.0);
        let timer = self.next_timer();
        // A message is handled before a tick that is due at the same time.
        let message_first = event.is_some_and(|at| timer.is_none_or(|(due, _)| at <= due));
        let at = if message_first { event } else { timer.map(|(due, _)| due) };
        let Some(at) = at.filter(|at| *at <= end_ns) else {
            self.now_ns = end_ns;
            return false;
        };
        self.now_ns = self.now_ns.max(at);
        if message_first {
            if let Some((_, event)) = self.events.pop_first() {
                self.handle_event(event);
            }
        } else if let Some((_, id)) = timer {
            self.with_replica(id, Replica::handle_timeout);
        }
        self.check();
        true
    }

    fn next_timer(&self) -> Option<(u64, MemberId)> {
        let timer = |id: MemberId| {
            let due = self.replica(id)?.latest_timeout()?;
            Some((self.true_time(id, due).max(self.node(id).stalled_until), id))
        };
        self.nodes.keys().filter_map(|id| timer(*id)).min()
    }

    fn at(&mut self, when_ns: u64, event: Event) {
        self.sequence += 1;
        self.events.insert((when_ns, self.sequence), event);
    }

    fn handle_event(&mut self, event: Event) {
        let member = match &event {
            Event::Deliver { to, .. } => *to,
            Event::SnapshotLost { from, .. } => *from,
            Event::Stored { member, .. } => *member,
        };
        let stalled_until = self.node(member).stalled_until;
        if stalled_until > self.now_ns {
            return self.at(stalled_until, event);
        }
        match event {
            Event::Deliver { to, from, lane, bytes } => {
                if self.cut.contains(&(from, to)) {
                    return self.lose(from, to, lane);
                }
                let seed = self.seed;
                let taken =
                    self.with_replica(to, |replica, now| replica.handle_message(now, from, bytes));
                if let Some(Err(error)) = &taken
                    && !matches!(
                        error,
                        MessageError::Retired(_)
                            | MessageError::OtherCluster(_)
                            | MessageError::TooOld { .. }
                            | MessageError::Halted
                    )
                {
                    panic!("seed {seed}: member {to} refuses a message of {from}: {error}");
                }
                if lane == Lane::Snapshot {
                    let delivered = taken.is_some();
                    self.with_replica(from, |replica, now| {
                        replica.snapshot_delivered(now, to, delivered);
                    });
                }
            }
            Event::SnapshotLost { from, to } => {
                self.with_replica(from, |replica, now| replica.snapshot_delivered(now, to, false));
            }
            Event::Stored { member, boot, number, sync } => {
                let node = self.node_mut(member);
                if node.boot == boot && node.running.is_some() {
                    sync.into_iter().for_each(|op| node.disk.perform(op));
                    self.with_replica(member, |replica, now| replica.persisted(now, number));
                }
            }
        }
    }

    pub(super) fn drain(&mut self, id: MemberId) {
        while let Some(output) =
            self.node_mut(id).running.as_mut().and_then(|running| running.replica.poll_output())
        {
            self.perform(id, output);
        }
    }

    fn perform(&mut self, id: MemberId, output: Output) {
        match output {
            Output::Send { to, lane, bytes } => self.transmit(id, to, lane, bytes.into_vec()),
            Output::Persist(batch) => self.store(id, &batch),
            Output::Applied { index, term, effects, .. } => {
                self.note_hash(id, index);
                if let Some(running) = &mut self.node_mut(id).running {
                    running.applied.push((index, term));
                    running.effects.extend(effects);
                }
                self.claim(id);
            }
            Output::StateReplaced { index } => {
                self.note_hash(id, index);
                if let Some(running) = &mut self.node_mut(id).running {
                    running.replaced += 1;
                }
            }
            Output::RoleChanged { role: Role::Leader, .. } => self.claim(id),
            Output::MembersChanged { others, .. } => {
                if let Some(running) = &mut self.node_mut(id).running {
                    running.peers = others;
                }
            }
            Output::RoleChanged { .. } | Output::LeaseUntil(_) => {}
            Output::Discard(_) => {}
            Output::Halted(
                ReplicaError::Removed(_)
                | ReplicaError::StartedElsewhere(_)
                | ReplicaError::EmptyLeader(_),
            ) => {
                let node = self.node_mut(id);
                (node.running, node.ended) = (None, true);
            }
            Output::Halted(error) => panic!("seed {}: member {id} halted: {error}", self.seed),
        }
    }

    fn transmit(&mut self, from: MemberId, to: MemberId, lane: Lane, bytes: Vec<u8>) {
        let lost = self.prng.chance(self.conditions.loss_per_mille);
        let nobody = !self.nodes.contains_key(&to);
        if lost || nobody || self.cut.contains(&(from, to)) {
            return self.lose(from, to, lane);
        }
        let twice = self.conditions.connections.is_some_and(|it| it.heartbeats_twice);
        if twice && lane == Lane::Heartbeat {
            self.schedule_delivery(
                (from, to, Lane::Append),
                Event::Deliver { to, from, lane, bytes: bytes.clone() },
            );
        }
        self.schedule_delivery((from, to, lane), Event::Deliver { to, from, lane, bytes });
    }

    /// Schedules the delivery of a message over a simulated connection.
    fn schedule_delivery(&mut self, connection: Connection, message: Event) {
        let (low, high) = self.conditions.delay_us;
        let mut at = self.now_ns + self.prng.between(low * 1_000, high * 1_000);
        let (from, to, _) = connection;
        at += [from, to].iter().filter_map(|id| self.slow_links_ns.get(id)).sum::<u64>();
        if let Some(conditions) = self.conditions.connections {
            let lost = self.prng.chance(conditions.held_up_per_mille);
            let held_up_ns = if lost { conditions.held_up_us * 1_000 } else { 0 };
            at = self.connections.arrival(connection, self.now_ns, at, held_up_ns);
        }
        self.at(at, message);
    }

    fn lose(&mut self, from: MemberId, to: MemberId, lane: Lane) {
        if lane == Lane::Snapshot && self.conditions.reports_lost_snapshots {
            self.at(self.now_ns + NOTICE_NS, Event::SnapshotLost { from, to });
        }
    }

    /// Simulates a write to a member's Raft log. The files change immediately, but the sync happens
    /// only when the write completes, so an earlier crash may lose the data.
    fn store(&mut self, id: MemberId, batch: &crate::WriteBatch) {
        let (low, high) = self.conditions.sync_us;
        let took_ns = if batch.must_sync || batch.checkpoint.is_some() {
            self.prng.between(low * 1_000, high * 1_000)
        } else {
            1_000
        };
        let now_ns = self.now_ns;
        let node = self.node_mut(id);
        let boot = node.boot;
        let Some(running) = &mut node.running else { return };
        if !running.persist {
            return;
        }
        let mut ops = running.writer.write(batch).expect("the batch fits the format");
        let sync = ops.pop_if(|op| matches!(op, FileOp::Sync { .. }));
        ops.into_iter().for_each(|op| node.disk.perform(op));
        let done = running.disk_free_at.max(now_ns) + took_ns;
        running.disk_free_at = done;
        self.at(done, Event::Stored { member: id, boot, number: batch.number, sync });
    }

    fn note_hash(&mut self, id: MemberId, index: u64) {
        let Some(state) = self.replica(id).map(Replica::state) else { return };
        // One call may apply several entries, and the state then reflects only the last entry.
        if state.applied() != index || self.disk_restored {
            return;
        }
        let hash = state.hash();
        let known = *self.hashes.entry(index).or_insert(hash);
        assert_eq!(known, hash, "seed {}: states differ at index {index} on {id}", self.seed);
    }

    fn check(&mut self) {
        let holders = self.lease_holders();
        if holders.len() > 1 {
            self.lease_overlaps += 1;
            let (seed, now) = (self.seed, self.now_ns);
            assert!(self.lease_overlap_forgiven, "seed {seed}: leases of {holders:?} at {now} ns");
        }
    }
}

fn is_snapshot(event: &Event) -> bool {
    matches!(event, Event::Deliver { lane: Lane::Snapshot, .. })
}

fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    let scaled = u128::from(value) * u128::from(numerator) / u128::from(denominator.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}
