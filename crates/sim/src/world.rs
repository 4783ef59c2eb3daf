//! A simulated cluster in virtual time: members, workers, disks, networks, peers and targets.
//!
//! The simulator and the tests in `tests/cluster` are built on this module. It runs the same
//! [`Member`](holdfast_member::Member) and [`Worker`](holdfast_datapath::Worker) as the daemon and
//! simulates everything around them. Faults are injected through the methods of [`World`]. The
//! simulation is not fast, and it does not model the timing of any real network.
//!
//! ```text
//!                          management network (delay, loss, partitions)
//!                   .----------------+-----------------+------------------.
//!               +---+----+       +---+----+        +---+----+
//!               | Node 1 |       | Node 2 |        | Node 3 |     Member + Workers + Disk
//!               +-+----+-+       +-+----+-+        +-+----+-+
//!   outside Lan ==+====|==========+=====|===========+=====|====== Peer (IKE, ESP)
//!   inside Lan  =======+================+=================+====== Targets
//!
//!   World::step(): the next event (message, frame, write, deadline) -> the nodes it affects
//!                  -> Checks: one owner, no nonce reuse, no replays
//! ```
//!
//! A [`World`] is deterministic: its behavior depends only on its [`Setup`], whose seed every test
//! prints.

mod actions;
mod aggregation;
mod bgp;
mod bulk_traffic;
mod checks;
mod clock;
mod controller;
mod crash_monitor;
mod crowd;
mod deliveries;
mod direct;
mod disk;
mod dual_stack;
mod faults;
mod helpers;
mod host;
mod idle;
mod impairment;
mod lan;
mod livelock;
mod login;
mod machines;
mod nat;
mod netem;
mod nic;
mod node;
mod peer;
mod radius;
mod replication;
mod scripted;
mod service_manager;
mod services;
mod settings;
mod setup;
mod shards;
mod site;
mod swarm;
mod trace;
mod watch;

pub use checks::{Checks, Violation};
pub use clock::Clock;
pub use controller::ControllerWork;
pub use crowd::CrowdCounts;
pub use direct::DirectState;
pub use disk::Disk;
pub use faults::DiskHealth;
pub use helpers::HelperSetup;
pub use holdfast_datapath::{DropReason, HELD_PACKETS_MAX};
pub use host::{SYSLOG_PORT, SynAnswer, Target};
pub use impairment::{Damage, Directions, Impairment};
pub use lan::{Attachment, Lan};
pub use login::Login;
pub use nat::NAT_ADDRESSES;
pub use netem::{Network, Weather};
pub use nic::{Driver, KeyUpdate, Nic, SpiRules, toeplitz};
pub use node::{Node, RunState};
pub(crate) use peer::MARKER;
pub use peer::Peer;
pub use radius::INTERIM_S;
pub use replication::MarksLink;
pub use scripted::Shell;
pub(crate) use services::SERVICES_TARGETS;
pub use services::service_id;
pub use settings::{setting, settings_of, traffic_of};
pub(crate) use setup::COMMON;
pub use setup::{BEYOND, GATEWAY, HOST, PEERS_MAX, SERVICE, Setup};
pub use shards::{ShardFault, shards_of};
pub use site::{FLOATING, Site};
pub(crate) use swarm::{ROUTER, Routed};
pub use watch::{Cause, Request, ServiceCounts};
pub(crate) use watch::{FIRST_LIST_MS, GROUP_CONNECTIONS};

use crowd::Crowd;
use holdfast_cluster::{MemberId, MemberRecord, SettingMap};
use holdfast_ike::TakeoverPolicy;
use holdfast_member::{Input, MemberConfig, MemberError, MemberEvent};
use holdfast_packet::testing::Prng;
use holdfast_packet::{Nanos, Side, ethernet};
use holdfast_replica::{Lane, Recovered};
use impairment::Crossing;
use livelock::LivelockDetector;
use netem::PacketOutcome;
use node::{NodeOutputs, SentFrame, SentMessage};
use setup::{INSIDE, address_of, inject_mutation, member_config, peer_setup, targets};
use std::collections::{BTreeMap, BTreeSet};
use trace::Trace;
use watch::Watch;

/// The number of simulation steps between two runs of the expensive invariant checks.
const INSPECT_STEPS: u64 = 512;

/// The interval at which a member receives its workers' packet counts, as it does in the daemon.
const METRICS_MS: u64 = 100;

#[derive(Debug)]
enum Event {
    Message {
        from: MemberId,
        to: MemberId,
        /// The receiving member's boot count when the simulated message was sent. A restarted
        /// receiver does not get the message.
        boots: u64,
        lane: Lane,
        bytes: Vec<u8>,
    },
    Synced {
        member: MemberId,
        boots: u64,
        number: u64,
    },
    Frame {
        side: Side,
        to: Attachment,
        bytes: Vec<u8>,
    },
    /// A member's crash monitor reports that the member's process has died.
    Died {
        dead: MemberId,
        process: u64,
        to: MemberId,
    },
    /// A connection between two members broke.
    Broken {
        from: MemberId,
        to: MemberId,
    },
    Housekeeping,
    /// The next frames of the bulk traffic generator (`Crowd`) are due.
    Crowd,
    /// A peer behind the router receives a frame, or its timer is due.
    Swarm {
        number: usize,
        frame: Option<Vec<u8>>,
    },
}

/// A simulated cluster with its peers, its targets and the networks between them.
#[derive(Debug)]
pub struct World {
    setup: Setup,
    now: Nanos,
    random: Prng,
    /// A separate random generator for the simulated crash monitors, so that enabling them does not
    /// change other random choices.
    crash_monitors: Prng,
    queue: BTreeMap<(Nanos, u64), Event>,
    queued: u64,
    /// The time after which the members' timers may run late.
    exact_until: Nanos,
    config: MemberConfig,
    /// Changes to the configuration files of individual simulated members.
    edits: BTreeMap<MemberId, fn(&mut MemberConfig)>,
    nodes: BTreeMap<MemberId, Node>,
    /// The members that joined the simulated cluster after the simulation began.
    joined: BTreeSet<MemberId>,
    /// The lists of members in the files that differ from the founding members' list.
    member_lists: BTreeMap<MemberId, machines::MemberList>,
    /// The members that are allowed to exit, because they were removed or cannot continue.
    leaving: BTreeSet<MemberId>,
    peers: Vec<Peer>,
    targets: Vec<Target>,
    crowd: Option<Crowd>,
    swarm: Option<swarm::Swarm>,
    direct: Option<direct::DirectHosts>,
    shards: shards::EmulatedShards,
    outside: Lan,
    inside: Lan,
    /// The directions of the management network that drop all messages.
    cut: BTreeSet<(MemberId, MemberId)>,
    /// The extra delay of each slow direction of the simulated management network, in microseconds.
    slow: BTreeMap<(MemberId, MemberId), u64>,
    marks_links: BTreeMap<(MemberId, MemberId), MarksLink>,
    weather: BTreeMap<Network, Weather>,
    /// The injected partial failures of the simulated members' ports and replication links.
    impaired: BTreeMap<(MemberId, Network), Impairment>,
    /// Whether frames on the simulated outside network are recorded in `recorded` for a later
    /// replay.
    recording: bool,
    recorded: Vec<Vec<u8>>,
    /// The IP packets that members sent on the inside network, for a test with a [`Shell`].
    inside_packets: Vec<Vec<u8>>,
    machine_packets: Vec<Vec<u8>>,
    checks: Checks,
    deliveries: deliveries::Deliveries,
    bgp: bgp::Auditor,
    nat: BTreeMap<std::net::SocketAddrV4, nat::Sighting>,
    /// With source NAT, the member that last claimed each inside address by ARP.
    claims: BTreeMap<std::net::Ipv4Addr, MemberId>,
    /// The checker of load balancing and access rules, if the simulation has load-balancing
    /// services.
    watch: Option<Watch>,
    has_retired_keys: bool,
    steps: u64,
    livelock: LivelockDetector,
    trace: Trace,
    questions: u64,
    /// The number of Raft snapshots that were delivered between simulated members.
    snapshots: u64,
    /// Each member's applied Raft index when the simulator last checked its state.
    inspected: BTreeMap<MemberId, u64>,
}

impl World {
    /// Creates a simulation in which all machines have just booted.
    ///
    /// # Errors
    /// Returns a [`MemberError`] if the setup does not produce a valid configuration.
    pub fn new(setup: Setup) -> Result<Self, MemberError> {
        Self::storing(setup, &Recovered::default(), 0)
    }

    /// Creates a simulation like [`World::new`], but every disk already holds the log `stored`,
    /// which contains `children` Child SAs.
    ///
    /// # Errors
    /// Returns a [`MemberError`] if the setup does not produce a valid configuration.
    pub fn storing(setup: Setup, stored: &Recovered, children: usize) -> Result<Self, MemberError> {
        inject_mutation(&setup);
        let config = member_config(&setup);
        let mut world = Self {
            random: Prng::new(setup.seed),
            crash_monitors: Prng::new(setup.seed ^ 0x6775_6172_6469_616e),
            now: Nanos::from_secs(1),
            queue: BTreeMap::new(),
            queued: 0,
            exact_until: Nanos::MAX,
            nodes: BTreeMap::new(),
            peers: (0..setup.peers.min(PEERS_MAX))
                .map(|number| Peer::new(&peer_setup(&setup, number)))
                .collect(),
            targets: targets(&setup),
            crowd: None,
            swarm: None,
            direct: None,
            shards: shards::EmulatedShards::default(),
            outside: Lan::default(),
            inside: Lan::default(),
            cut: BTreeSet::new(),
            slow: BTreeMap::new(),
            marks_links: BTreeMap::new(),
            weather: BTreeMap::new(),
            impaired: BTreeMap::new(),
            recording: false,
            recorded: Vec::new(),
            inside_packets: Vec::new(),
            machine_packets: Vec::new(),
            checks: Checks::new([COMMON, INSIDE].into_iter().chain(NAT_ADDRESSES)),
            deliveries: deliveries::Deliveries::default(),
            bgp: bgp::Auditor::default(),
            nat: BTreeMap::new(),
            claims: BTreeMap::new(),
            watch: None,
            has_retired_keys: false,
            steps: 0,
            livelock: LivelockDetector::default(),
            trace: Trace::default(),
            inspected: BTreeMap::new(),
            questions: 0,
            snapshots: 0,
            config,
            edits: BTreeMap::new(),
            joined: BTreeSet::new(),
            member_lists: BTreeMap::new(),
            leaving: BTreeSet::new(),
            setup,
        };
        world.watch = world.setup.services.then(|| Watch::new(&world.peers));
        if world.setup.source_nat {
            world.expect_translated(|_| true);
        }
        if world.setup.helpers.count > 0 {
            world.checks.expect_esp_in_order();
        }
        if world.setup.policy == TakeoverPolicy::Sync {
            world.checks.allow_synchronisation();
        }
        (0..world.peers.len()).for_each(|n| world.outside.attach(Attachment::Host(n)));
        (0..world.targets.len()).for_each(|n| world.inside.attach(Attachment::Host(n)));
        for id in world.config.members.clone() {
            if !world.config.witnesses.contains(&id) {
                world.outside.attach(Attachment::Member(id));
                world.inside.attach(Attachment::Member(id));
            }
            let config = world.config_of(id);
            let disk = Disk::holding(stored.clone());
            let node =
                Node::boot(&config, disk, children, &world.setup, &mut world.random, world.now)?;
            world.nodes.insert(id, node);
        }
        world.attach_shards();
        world.attach_site();
        world.schedule(world.setup.housekeeping_us, Event::Housekeeping);
        Ok(world)
    }

    fn config_of(&self, id: MemberId) -> MemberConfig {
        let mut own = MemberConfig { id, ..self.config.clone() };
        if self.joined.contains(&id) {
            own.join = true;
            own.members.push(id);
            own.member_addresses.insert(id, MemberRecord::new(address_of(id), false));
        }
        self.apply_member_list(&mut own);
        // Uses milliseconds where the daemon uses seconds, because terms change faster in a
        // simulation.
        own.epoch_floor = self.now.ms();
        if own.witnesses.contains(&id) {
            let succession = holdfast_member::SuccessionPolicy::default();
            let file_settings = SettingMap::new();
            return MemberConfig { traffic: None, succession, file_settings, ..own };
        }
        self.setup.site.iter().for_each(|site| site.configure(&mut own));
        if let Some(edit) = self.edits.get(&id) {
            edit(&mut own);
        }
        own
    }

    /// Returns the simulation's current virtual time.
    #[must_use]
    pub fn now(&self) -> Nanos {
        self.now
    }

    /// Returns the simulated machine with the given ID, if it exists.
    #[must_use]
    pub fn node(&self, id: MemberId) -> Option<&Node> {
        self.nodes.get(&id)
    }

    /// Returns all simulated member machines with their IDs.
    pub fn nodes(&self) -> impl Iterator<Item = (MemberId, &Node)> {
        self.nodes.iter().map(|(id, node)| (*id, node))
    }

    /// Returns the simulated IKE peers.
    #[must_use]
    pub fn peers(&self) -> &[Peer] {
        &self.peers
    }

    /// Returns the simulated IKE peers mutably, so that a test can drive them.
    pub fn peers_mut(&mut self) -> &mut [Peer] {
        &mut self.peers
    }

    /// Returns the simulated targets.
    #[must_use]
    pub fn targets(&self) -> &[Target] {
        &self.targets
    }

    /// Returns a simulated target mutably, for example to switch it off.
    pub fn target_mut(&mut self, number: usize) -> Option<&mut Target> {
        self.targets.get_mut(number)
    }

    /// Returns the number of simulation steps so far.
    #[must_use]
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// Returns a hash of all simulation events in order. The same setup and the same calls give the
    /// same hash.
    #[must_use]
    pub fn trace_hash(&self) -> u64 {
        self.trace.hash()
    }

    /// Returns the number of snapshots delivered from one member to another.
    #[must_use]
    pub fn snapshots(&self) -> u64 {
        self.snapshots
    }

    /// Returns whether any owner has taken over a Child SA with retired keys.
    #[must_use]
    pub const fn has_retired_keys(&self) -> bool {
        self.has_retired_keys
    }

    /// Returns the simulation's checker of the cluster's invariants.
    #[must_use]
    pub fn checks(&self) -> &Checks {
        &self.checks
    }

    /// Returns the member that currently holds the lease for the common address.
    #[must_use]
    pub fn owner(&self) -> Option<MemberId> {
        let holders = self.lease_holders();
        let knows = holders.iter().find(|id| !self.checks.has_stale_lease(self.now, **id));
        knows.or(holders.first()).copied()
    }

    fn lease_holders(&self) -> Vec<MemberId> {
        self.nodes().filter(|(_, node)| node.has_lease(self.now)).map(|(id, _)| id).collect()
    }

    /// Advances the simulation by `ms` milliseconds.
    pub fn run_for_ms(&mut self, ms: u64) {
        self.run_for_us(ms.saturating_mul(1_000));
    }

    /// Advances the simulation by `us` microseconds.
    pub fn run_for_us(&mut self, us: u64) {
        let end = self.now.plus_us(us);
        loop {
            let at = self.next_moment();
            if at > end {
                break;
            }
            self.step_at(at);
        }
        self.now = end;
    }

    /// Advances the simulation until `wanted` is true, for at most `limit_ms`. Returns the elapsed
    /// time in nanoseconds, or `None` on a timeout.
    #[must_use = "`None` means that the time ran out"]
    pub fn run_until(
        &mut self,
        limit_ms: u64,
        mut wanted: impl FnMut(&Self) -> bool,
    ) -> Option<u64> {
        let start = self.now;
        let end = start.plus_ms(limit_ms);
        while !wanted(self) {
            if self.next_moment() > end {
                self.now = end;
                return None;
            }
            self.step();
        }
        Some(self.now.since(start))
    }

    fn next_moment(&self) -> Nanos {
        let queued = self.queue.first_key_value().map(|((at, _), _)| *at);
        let deadlines = self.nodes.values().filter_map(|node| self.wake_time(node));
        let peers = self.peers.iter().filter_map(Peer::next_deadline);
        let next = queued.into_iter().chain(deadlines).chain(peers).min();
        next.unwrap_or(Nanos::MAX).max(self.now)
    }

    /// Processes the simulation's next event or deadline.
    pub fn step(&mut self) {
        self.step_at(self.next_moment());
    }

    fn step_at(&mut self, at: Nanos) {
        self.steps = self.steps.saturating_add(1);
        self.trace.number(at.0);
        self.now = at;
        self.check_progress();
        let due = self.queue.first_key_value().is_some_and(|((when, _), _)| *when <= at);
        if due && let Some((_, event)) = self.queue.pop_first() {
            self.handle_event(event);
        } else {
            let ids: Vec<MemberId> = self
                .nodes()
                .filter(|(_, node)| self.wake_time(node).is_some_and(|due| due <= at))
                .map(|(id, _)| id)
                .collect();
            ids.into_iter().for_each(|id| self.run_node(id));
            (0..self.peers.len()).for_each(|number| self.run_peer(number));
        }
        let holds = |node: &Node| node.has_lease(self.now) || node.has_leader_lease(self.now);
        let holders = self.nodes().filter(|(_, node)| holds(node)).map(|(id, _)| id).collect();
        self.checks.leases(self.now, holders);
        if self.steps.is_multiple_of(INSPECT_STEPS) {
            self.inspect();
        }
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Message { from, to, boots, lane, bytes } => {
                self.trace.bytes(&bytes);
                let is_separate = matches!(self.link_of(from, to, &bytes), MarksLink::Separate(_));
                let delivered = (is_separate || !self.cut.contains(&(from, to)))
                    && self.nodes.get(&to).is_some_and(|node| {
                        node.run_state() != RunState::Dead && node.boots() == boots
                    });
                if delivered && holdfast_marks::is_message(&bytes) {
                    self.deliver_marks(from, to, bytes);
                } else if delivered {
                    self.input(to, Input::MemberMessage { from, bytes });
                }
                if lane == Lane::Snapshot {
                    self.snapshots = self.snapshots.saturating_add(u64::from(delivered));
                    self.input(from, Input::SnapshotDelivered { to, delivered });
                }
            }
            Event::Synced { member, boots, number } => {
                let node = self.nodes.get_mut(&member);
                if let Some(node) = node.filter(|node| node.boots() == boots)
                    && node.synced(number)
                {
                    self.run_node(member);
                }
            }
            Event::Frame { side, to, bytes } => {
                self.trace.bytes(&bytes);
                self.deliver(side, to, &bytes);
            }
            Event::Died { dead, process, to } => {
                if !self.cut.contains(&(dead, to)) {
                    self.input(to, Input::MemberDied { member: dead, process });
                }
            }
            Event::Broken { from, to } => self.break_connection(from, to),
            Event::Crowd => self.run_crowd(),
            Event::Swarm { number, frame } => self.run_swarm_peer(number, frame.as_deref()),
            Event::Housekeeping => {
                if self.now.ms().is_multiple_of(METRICS_MS) {
                    self.nodes.values_mut().for_each(Node::report_traffic);
                }
                let ids: Vec<MemberId> = self.nodes.keys().copied().collect();
                ids.into_iter().for_each(|id| self.run_node(id));
                self.watch_time();
                self.schedule(self.setup.housekeeping_us, Event::Housekeeping);
            }
        }
    }

    fn deliver(&mut self, side: Side, to: Attachment, bytes: &[u8]) {
        match (side, to) {
            (_, Attachment::Shard(number)) => self.run_shard(number, bytes),
            (_, Attachment::Member(id)) => {
                if let Some(node) = self.nodes.get_mut(&id) {
                    node.deliver(side, bytes);
                }
                self.run_node(id);
            }
            (Side::Outside, swarm::ROUTER_PORT) => self.route_to_swarm(bytes),
            (Side::Outside, Attachment::Host(number)) => {
                if let Some(peer) = self.peers.get_mut(number) {
                    peer.receive(self.now, bytes);
                    self.bgp.check(self.now, peer, &mut self.checks);
                    if let Some(meant_for) = peer.take_foreign_reply() {
                        let (at, client) = (self.now, peer.client());
                        self.checks.report(Violation::ReplyToWrongPeer { at, client, meant_for });
                    }
                }
                self.run_peer(number);
            }
            (Side::Inside, direct::ROUTER_PORT) => self.deliver_to_direct_client(bytes),
            (Side::Inside, Attachment::Host(number)) => {
                if number == 0 && self.serve_direct(bytes) {
                    return;
                }
                let Some(target) = self.targets.get_mut(number) else { return };
                if let Some(swarm) = &mut self.swarm
                    && let Some(packet) = target.tcp_packet(bytes)
                {
                    return swarm.routed.push(Routed::ToHost(number, packet.to_vec()));
                }
                for answer in
                    [target.proxy_reply(bytes), target.receive(bytes)].into_iter().flatten()
                {
                    self.forward(Side::Inside, to, answer);
                }
            }
        }
    }

    fn run_peer(&mut self, number: usize) {
        let now = self.now;
        let Some(peer) = self.peers.get_mut(number) else { return };
        let frames = peer.run(now);
        self.deliveries.undelivered.extend(peer.take_sealed());
        for mut frame in frames {
            self.route_to_shard(number, &mut frame);
            self.forward(Side::Outside, Attachment::Host(number), frame);
        }
    }

    fn run_node(&mut self, id: MemberId) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let mut outputs = NodeOutputs::default();
        let told = node.events().len();
        node.run(self.now, &mut outputs);
        let boots = node.boots();
        if self.setup.bgp {
            self.bgp.follow(node.member().state());
        }
        for (at, event) in node.events().iter().skip(told) {
            if let MemberEvent::OwnerChanged { .. } | MemberEvent::OwnershipTaken { .. } = event {
                let mut children = node.member().state().children();
                self.has_retired_keys |= children.any(|child| child.has_retired_keys());
            }
            if let MemberEvent::LeaderChanged { term, leader: Some(leader) } = event
                && *leader == id
            {
                self.checks.leads(*at, *term, (id, boots));
            }
            if let (MemberEvent::HandoverStarted { .. }, Some(watch)) = (event, &mut self.watch) {
                watch.note_switchover(*at);
            }
        }
        let sync_us = self.setup.sync_us.saturating_add(node.sync_extra_us());
        self.check_shard(id, &outputs);
        self.send_all(id, outputs.messages);
        for number in outputs.writes {
            self.note_activity();
            self.schedule(sync_us, Event::Synced { member: id, boots, number });
        }
        for (outbound, pair) in outputs.installed {
            self.checks.outbound_installed(id, outbound, pair);
        }
        for resumption in outputs.resumptions {
            self.check_resumption(id, resumption);
        }
        self.watch_member(id, &outputs.frames);
        for sent in outputs.frames {
            let Some(SentFrame { side, has_lease, frame, .. }) = self.pass_crowd(id, sent) else {
                continue;
            };
            if let Some(request) = self.checks.sent(self.now, id, side, has_lease, &frame) {
                self.check_delivery(id, request);
            }
            if self.setup.source_nat && side == Side::Inside {
                self.check_nat(id, &frame);
            }
            self.capture(side, &frame);
            self.forward(side, Attachment::Member(id), frame);
        }
        outputs.removed.into_iter().for_each(|spi| self.checks.removed(spi));
        if outputs.halted.is_some() && self.leaving.contains(&id) {
            self.nodes.remove(&id);
        } else if let Some(reason) = outputs.halted {
            self.checks.report(Violation::Halted { member: id, reason });
        }
    }

    /// Passes a message to a replicator. Most such messages do not concern the rest of the machine.
    fn deliver_marks(&mut self, from: MemberId, to: MemberId, bytes: Vec<u8>) {
        let Some(node) = self.nodes.get_mut(&to) else { return };
        let mut messages = Vec::new();
        node.marks.push(replication::Task::Message(from, bytes));
        let concerns_others = node.run_marks(self.now, &mut messages);
        self.send_all(to, messages);
        if concerns_others {
            self.run_node(to);
        }
    }

    fn send_all(&mut self, from: MemberId, messages: Vec<SentMessage>) {
        for SentMessage { to, lane, bytes, addresses } in messages {
            if addresses.contains(&self.address(to)) {
                self.send(from, to, lane, bytes);
            } else if lane == Lane::Snapshot {
                self.input(from, Input::SnapshotDelivered { to, delivered: false });
            }
        }
    }

    fn send(&mut self, from: MemberId, to: MemberId, lane: Lane, bytes: Vec<u8>) {
        let boots = self.nodes.get(&to).map_or(0, Node::boots);
        match self.link_of(from, to, &bytes) {
            MarksLink::Shared => {}
            MarksLink::Cut => return,
            MarksLink::Separate(delay_us) => {
                return self.schedule(delay_us, Event::Message { from, to, boots, lane, bytes });
            }
        }
        let lost = self.random.chance(self.setup.loss_per_mille);
        if lost || self.cut.contains(&(from, to)) {
            return;
        }
        let ends = [from, to].map(Attachment::Member);
        let Some(extra_us) = self.cross(Network::Management, ends, bytes.len()) else { return };
        let weather = self.weather(Network::Management);
        let twice = match weather.outcome(&mut self.random) {
            PacketOutcome::Lost => return,
            PacketOutcome::Corrupt => {
                return self.schedule(self.setup.delay_us, Event::Broken { from, to });
            }
            PacketOutcome::Carried { twice } => twice,
        };
        if twice && lane != Lane::Snapshot {
            let delay_us = self.one_way_delay_us(from, to, weather);
            let bytes = bytes.clone();
            self.schedule(delay_us, Event::Message { from, to, boots, lane, bytes });
        }
        let delay_us = self.one_way_delay_us(from, to, weather).saturating_add(extra_us);
        self.schedule(delay_us, Event::Message { from, to, boots, lane, bytes });
    }

    /// Returns the delay that impairments at the sender and the receiver add, or `None` if they
    /// lose the frame.
    fn cross(&mut self, network: Network, ends: [Attachment; 2], len: usize) -> Option<u64> {
        let is_between_members = ends.iter().all(|end| matches!(end, Attachment::Member(_)));
        let mut delay_us = 0;
        for (end, is_sent) in ends.into_iter().zip([true, false]) {
            if let Attachment::Member(id) = end
                && let Some(impairment) = self.impaired.get(&(id, network))
            {
                let frame = Crossing { len, is_between_members };
                delay_us += impairment.pass(frame, is_sent, &mut self.random)?;
            }
        }
        Some(delay_us)
    }

    fn one_way_delay_us(&mut self, from: MemberId, to: MemberId, weather: Weather) -> u64 {
        let jitter_us = self.random.below(self.setup.jitter_us.saturating_add(1));
        let slow_us = self.slow.get(&(from, to)).copied().unwrap_or(0);
        let delay_us = self.setup.delay_us.saturating_add(jitter_us);
        delay_us.saturating_add(slow_us).saturating_add(weather.delay_us(&mut self.random))
    }

    fn weather(&self, network: Network) -> Weather {
        self.weather.get(&network).copied().unwrap_or_default()
    }

    fn forward(&mut self, side: Side, from: Attachment, bytes: Vec<u8>) {
        self.record(side, &bytes);
        self.transmit(side, from, bytes);
    }

    fn transmit(&mut self, side: Side, from: Attachment, mut bytes: Vec<u8>) {
        if self.setup.site.is_some() {
            return self.route_in_site(side, from, &bytes);
        }
        let (lan, network) = match side {
            Side::Outside => (&mut self.outside, Network::Outside),
            Side::Inside => (&mut self.inside, Network::Inside),
        };
        let receivers = lan.forward(from, &bytes);
        let weather = self.weather(network);
        let twice = match weather.outcome(&mut self.random) {
            PacketOutcome::Lost => return,
            PacketOutcome::Corrupt => {
                flip_a_bit(&mut bytes, self.random.next_u64());
                false
            }
            PacketOutcome::Carried { twice } => twice,
        };
        let copies = if twice { 2 } else { 1 };
        for to in receivers {
            let Some(extra_us) = self.cross(network, [from, to], bytes.len()) else { continue };
            for _ in 0..copies {
                let bytes = bytes.clone();
                let way_us = self.setup.lan_us.saturating_add(weather.delay_us(&mut self.random));
                self.schedule(way_us.saturating_add(extra_us), Event::Frame { side, to, bytes });
            }
        }
    }

    fn schedule(&mut self, in_us: u64, event: Event) {
        self.queued = self.queued.saturating_add(1);
        self.queue.insert((self.now.plus_us(in_us), self.queued), event);
    }

    /// Runs the checks that are too expensive for every step:
    ///
    /// * All members have the same state at the same applied index, even if they reach it at
    ///   different times.
    /// * The owner knows every Child SA that the cluster has confirmed to a peer.
    /// * No queue exceeds its limit.
    pub fn inspect(&mut self) {
        for (id, node) in &self.nodes {
            if node.run_state() == RunState::Dead {
                continue;
            }
            let state = node.member().state();
            if self.inspected.insert(*id, state.applied()) != Some(state.applied()) {
                self.checks.state(*id, state.applied(), state.hash());
            }
            if node.has_lease(self.now) && !self.checks.has_stale_lease(self.now, *id) {
                for spi in self.peers.iter().flat_map(Peer::acknowledged) {
                    self.checks.acknowledged(self.now, *id, spi, state.child(spi).is_some());
                }
            }
            for (queue, length, bound) in node.member().queues() {
                self.checks.queue(self.now, *id, (queue, length), bound);
            }
        }
    }

    /// Returns whether a peer is waiting for an IKE response on an IKE SA that the owner has. Also
    /// returns true if there is no owner.
    #[must_use]
    pub fn has_pending_ike_request(&self) -> bool {
        let Some(owner) = self.owner().and_then(|id| self.nodes.get(&id)) else { return true };
        let state = owner.member().state();
        self.peers.iter().flat_map(Peer::waiting).any(|spi| state.ike_sa(spi).is_some())
    }

    /// Runs a final inspection and returns all invariant violations.
    pub fn final_violations(&mut self) -> Vec<Violation> {
        self.inspect();
        let running = self.nodes.iter().filter(|(_, node)| node.run_state() == RunState::Running);
        let states = running.map(|(id, node)| {
            let state = node.member().state();
            (*id, state.applied(), state.hash())
        });
        self.checks.last_states(states.collect());
        if let Some((owner, full)) = self.owner().and_then(|id| Some((id, self.nodes.get(&id)?))) {
            let running = self.nodes.iter().filter(|it| it.1.run_state() == RunState::Running);
            for (id, node) in running.filter(|(_, node)| node.member().state().is_locked()) {
                let key = full.disk().claim(owner);
                self.checks.secrets(*id, node.member().state(), full.member().state(), &key);
            }
        }
        self.checks.violations().to_vec()
    }
}

/// Flips one bit after the Ethernet header of an IPv4 frame. Other frames stay unchanged, because
/// ARP has no checksum of its own and relies on Ethernet's.
fn flip_a_bit(frame: &mut [u8], chance: u64) {
    let is_ipv4 = ethernet::View::parse(frame).is_ok_and(|v| v.ether_type() == ethernet::TYPE_IPV4);
    let Some(packet) = frame.get_mut(ethernet::HEADER_LEN..).filter(|_| is_ipv4) else { return };
    let bits = (packet.len() as u64).saturating_mul(8).max(1);
    let bit = chance % bits;
    if let Some(byte) = packet.get_mut(usize::try_from(bit / 8).unwrap_or(0)) {
        *byte ^= 1 << (bit % 8);
    }
}
