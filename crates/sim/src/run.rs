//! Runs one plan: connects the peers, injects the faults, heals them, and checks that the cluster
//! recovers.

use crate::act::ends;
use crate::configure::Changes;
use crate::outage::Outage;
use crate::plan::{Action, Fault, Plan};
use crate::refusers::Refuser;
use crate::world::{
    Disk, DiskHealth, Network, Peer, RunState, ServiceCounts, Violation, Weather, World,
};
use holdfast_cluster::MemberId;

use holdfast_member::{MemberEvent, OperatorRequest};
use holdfast_packet::{Nanos, Side};
use holdfast_replica::Timing;
use std::collections::BTreeMap;

/// The timeout for a healthy cluster to connect its peers.
const CONNECT_MS: u64 = 3_000;

/// The time after healing within which every SA must carry traffic in both directions. It covers a
/// peer's longest IKE retransmission interval during the fault phase, one or two exchanges, and an
/// election.
pub const LIVENESS_MS: u64 = 8_000;

/// The simulated peers' dead peer timeout in simulation plans where only the peer can detect the
/// problem: its NAT ports changed during a failover, or the cluster lost its state.
const DEAD_PEER_MS: u64 = 2_000;

/// The time without faults that must precede a kill for its outage to be measured.
pub const QUIET_MS: u64 = 60;

/// The minimum time before a killed member is restarted.
const BOOT_US: u64 = 5_000;

/// The result of a simulation run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The simulation's failed checks. Empty if the run passed.
    pub failures: Vec<String>,
    /// A hash of all events of the simulation run, for checking determinism.
    pub trace_hash: u64,
    /// The number of simulation steps.
    pub steps: u64,
    /// The number of times that a simulated member took over the cluster VIP from an earlier owner
    /// (active node).
    pub takeovers: u64,
    /// The outages, in simulated time, that unplanned failovers caused in an otherwise healthy
    /// cluster.
    pub outages: Vec<Outage>,
    /// The number of times that a cluster whose status was OK survived the loss of a machine.
    pub losses_survived: u64,
    /// The numbers of cases that the simulator's checks of load balancing and access rules have
    /// covered.
    pub services: ServiceCounts,
    /// The simulated cluster members' events and final states, in human-readable form.
    pub log: Vec<String>,
}

impl Outcome {
    /// Returns the outcome of a simulation run that failed before its checks were complete.
    pub(crate) fn failed(failure: String) -> Self {
        Self { failures: vec![failure], ..Self::default() }
    }

    /// Adds the result of a further run of the same seed.
    fn append(&mut self, further: Self) {
        self.steps += further.steps;
        self.trace_hash ^= further.trace_hash;
        self.losses_survived += further.losses_survived;
        self.log.extend(further.log);
        self.failures.extend(further.failures);
    }
}

/// The start or end of a simulated fault.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Event {
    Begin(Fault),
    End(Fault),
}

pub(crate) struct Run<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) world: World,
    /// The pending starts and ends of simulated faults, sorted by time and then by insertion order.
    events: BTreeMap<(Nanos, usize), Event>,
    scheduled: usize,
    /// The member that each simulated fault affected, by fault number.
    pub(crate) hit: BTreeMap<usize, MemberId>,
    /// The copies of members' disks that each simulated disk rollback will restore, by fault
    /// number.
    pub(crate) copies: BTreeMap<usize, Vec<(MemberId, Disk)>>,
    pub(crate) failures: Vec<String>,
    pub(crate) changes: Changes,
    /// The number of simulated faults that are currently active.
    under_way: usize,
    disturbed: Nanos,
    /// The time at which the owner of a healthy cluster was killed. Cleared at the next fault
    /// event.
    killed: Option<Nanos>,
    outages: Vec<Outage>,
}

/// Runs one cluster simulation with the setup and faults in `plan`.
#[must_use]
pub fn run(plan: &Plan) -> Outcome {
    run_all(plan, false)
}

/// Runs the simulation that a plan describes, and returns the log even if the run passes.
#[must_use]
pub fn run_verbose(plan: &Plan) -> Outcome {
    run_all(plan, true)
}

fn run_all(plan: &Plan, tell: bool) -> Outcome {
    let mut outcome = run_with_drill(plan, tell);
    // The further runs need a cluster that can fail over from the start.
    if plan.setup.members == 1 {
        return outcome;
    }

    if plan.has_lifecycle && outcome.failures.is_empty() {
        outcome.append(crate::lifecycle::run(plan, tell));
    }
    if crate::disasters::is_drawn(plan.seed) && outcome.failures.is_empty() {
        outcome.append(crate::disasters::run(plan, tell));
    }
    if crate::nat::is_drawn(plan) && outcome.failures.is_empty() {
        outcome.append(crate::nat::run(plan, tell));
    }
    if crate::bgp::is_drawn(plan) && outcome.failures.is_empty() {
        outcome.append(crate::bgp::run(plan, tell));
    }
    if crate::refusers::has_sites(plan) && outcome.failures.is_empty() {
        outcome.append(crate::refusers::run_sites(plan, tell));
    }
    if outcome.failures.is_empty() && plan.setup.mutation.is_none() {
        outcome.failures.extend(Refuser::run_for(plan).err());
    }
    outcome
}

fn run_with_drill(plan: &Plan, tell: bool) -> Outcome {
    let mut outcome = run_faults(plan, tell);
    let Some(drill) = plan.drill.filter(|_| outcome.failures.is_empty()) else { return outcome };
    let (failures, world) = drill.run(&plan.setup);
    if let Some(mut world) = world {
        outcome.steps += world.steps();
        outcome.trace_hash ^= world.trace_hash();
        if !failures.is_empty() {
            outcome.log = log(&mut world);
        }
    }
    Outcome { failures, ..outcome }
}

fn run_faults(plan: &Plan, tell: bool) -> Outcome {
    match World::new(plan.setup.clone()) {
        Ok(world) => Run::new(plan, world).all(tell),
        Err(error) => Outcome::failed(format!("the world cannot begin: {error}")),
    }
}

impl<'a> Run<'a> {
    pub(crate) fn new(plan: &'a Plan, world: World) -> Self {
        Self {
            plan,
            world,
            events: BTreeMap::new(),
            scheduled: 0,
            hit: BTreeMap::new(),
            copies: BTreeMap::new(),
            failures: Vec::new(),
            changes: Changes::default(),
            under_way: 0,
            disturbed: Nanos::ZERO,
            killed: None,
            outages: Vec::new(),
        }
    }

    fn all(mut self, tell: bool) -> Outcome {
        self.play();
        self.finish(tell)
    }

    /// Connects the peers, injects and heals the faults, and checks that the cluster recovers.
    pub(crate) fn play(&mut self) {
        self.world.record_outside();
        if self.connect() {
            self.schedule_faults(self.plan.faults.clone());
            self.play_until(Nanos::MAX);
            self.heal();
            self.liveness();
        }
    }

    pub(crate) fn connect(&mut self) -> bool {
        if !self.set_up_services(CONNECT_MS) {
            self.failures.push("a healthy cluster does not accept its services".to_owned());
            return false;
        }
        let world = &mut self.world;
        let owned = world.run_until(CONNECT_MS, |world| world.owner().is_some());
        let now = world.now();
        for peer in world.peers_mut() {
            peer.keep_reconnecting();
            peer.connect(now);
        }
        let connected =
            world.run_until(CONNECT_MS, |world| world.peers().iter().all(Peer::is_connected));
        let now = world.now();
        for peer in world.peers_mut() {
            peer.set_traffic(now, Some(self.plan.interval_us));
        }
        if owned.is_none() || connected.is_none() {
            self.failures.push("a healthy cluster does not connect its peers".to_owned());
        } else if !self.wait_for_first_revision(CONNECT_MS) {
            self.failures.push("a healthy cluster does not share its configuration".to_owned());
        }
        self.failures.is_empty()
    }

    /// Schedules faults, whose start times count from now.
    pub(crate) fn schedule_faults(&mut self, faults: Vec<Fault>) {
        let start = self.world.now();
        self.hit.clear();
        for fault in faults {
            let begin = start.plus_us(fault.at_us);
            self.schedule(begin, Event::Begin(fault));
        }
    }

    /// Starts and ends the faults that are due by `end`, and stops at the first violation.
    pub(crate) fn play_until(&mut self, end: Nanos) {
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 <= end) {
            let ((at, _), event) = next.remove_entry();
            self.run_to(at);
            self.collect_replies();
            match event {
                Event::Begin(fault) => self.begin(fault),
                Event::End(fault) => self.end(&fault),
            }
            if !self.world.checks().violations().is_empty() {
                break;
            }
        }
    }

    pub(crate) fn run_to(&mut self, at: Nanos) {
        let us = at.since(self.world.now()) / 1_000;
        self.world.run_for_us(us);
    }

    fn schedule(&mut self, at: Nanos, event: Event) {
        self.scheduled += 1;
        self.events.insert((at, self.scheduled), event);
    }

    fn begin(&mut self, fault: Fault) {
        self.note_outage();
        let now = self.world.now();
        if fault.action == Action::KillOwner && self.is_calm(now) {
            self.killed = Some(now);
        }
        self.act(&fault);
        self.under_way += usize::from(ends(&fault.action));
        self.disturbed = now;
        let end = self.world.now().plus_us(fault.lasts_us.max(BOOT_US));
        if ends(&fault.action) {
            self.schedule(end, Event::End(fault));
        }
    }

    fn is_calm(&self, now: Nanos) -> bool {
        self.under_way == 0
            && now.ms_since(self.disturbed) >= QUIET_MS
            && self.plan.setup.timing == Timing::DEFAULT
            && self.plan.setup.loss_per_mille == 0
            && self.plan.setup.load_us == 0
            && !self.plan.setup.services
            && self.plan.setup.members > 2
            && self.world.owner().is_some()
            && self.world.peers().iter().all(Peer::is_connected)
    }

    /// Records the outage that the last kill of the simulated owner (active node) caused, if a peer
    /// received a reply before the next fault event.
    fn note_outage(&mut self) {
        let Some(killed) = self.killed.take() else { return };
        self.outages.extend(Outage::since(&self.world, killed, self.plan.setup.guardians));
    }

    fn end(&mut self, fault: &Fault) {
        self.note_outage();
        self.under_way = self.under_way.saturating_sub(1);
        self.disturbed = self.world.now();
        self.undo(fault);
    }

    pub(crate) fn heal(&mut self) {
        let world = &mut self.world;
        world.heal();
        for network in [Network::Management, Network::Outside, Network::Inside] {
            world.set_network_faults(network, Weather::default());
        }
        world.set_loss(0);
        let ids: Vec<MemberId> = world.nodes().map(|(id, _)| id).collect();
        for id in ids {
            self.world.set_disk(id, DiskHealth::Good);
            self.world.stall_worker(id, 0, false);
            for side in Side::ALL {
                self.world.set_port(id, side, true);
            }
            match self.run_state(id) {
                Some(RunState::Dead) => self.restart(id, false),
                Some(RunState::Running) | None => {}
                Some(_) => self.world.freeze(id, false),
            }
        }
    }

    pub(crate) fn liveness(&mut self) {
        self.note_outage();
        if !self.is_recovered() {
            return;
        }
        let healed = self.world.now();
        if self.plan.setup.nat || self.plan.loses_history() {
            let peers = self.world.peers_mut().iter_mut();
            peers.for_each(|peer| peer.set_reconnect_timeout(Some(DEAD_PEER_MS)));
        }
        let served = |world: &World| {
            world.peers().iter().all(|peer| peer.is_connected() && peer.was_answered_since(healed))
        };
        let done = |world: &World| served(world) && !world.has_pending_ike_request();
        let mut recovered = self.world.run_until(LIVENESS_MS, done);
        if recovered.is_none() && self.recover_lost_majority() {
            recovered = self.world.run_until(LIVENESS_MS, done);
        }
        if recovered.is_none() {
            let missing =
                if served(&self.world) { "no answer to a peer's IKE" } else { "no traffic" };
            self.failures.push(format!("{missing} {LIVENESS_MS} ms after healing"));
        }
        if self.plan.loses_history() && self.is_recovered() {
            // A member that was restarted just now still has the lost history. The verdict compares
            // the states.
            let _ = self.world.run_until(LIVENESS_MS, states_agree);
        }
        if self.plan.setup.shared_settings
            && self.is_recovered()
            && let Err(failure) = self.judge_configuration()
        {
            self.failures.push(failure);
        }
    }

    pub(crate) fn is_recovered(&self) -> bool {
        self.failures.is_empty() && self.world.checks().violations().is_empty()
    }

    pub(crate) fn finish(mut self, tell: bool) -> Outcome {
        let violations = self.world.final_violations();
        self.failures.extend(violations.iter().map(Violation::to_string));
        Outcome {
            trace_hash: self.world.trace_hash(),
            steps: self.world.steps(),
            takeovers: takeovers(&self.world),
            outages: self.outages,
            losses_survived: 0,
            services: self.world.service_counts(),
            log: if tell || !self.failures.is_empty() { log(&mut self.world) } else { Vec::new() },
            failures: self.failures,
        }
    }
}

pub(crate) fn states_agree(world: &World) -> bool {
    let running = world.nodes().filter(|(_, node)| node.run_state() == RunState::Running);
    let mut states = running.map(|(_, node)| node.member().state());
    let Some(first) = states.next() else { return true };
    states.all(|it| it.applied() == first.applied() && it.hash() == first.hash())
}

fn log(world: &mut World) -> Vec<String> {
    let ids: Vec<MemberId> = world.nodes().map(|(id, _)| id).collect();
    let ask = |id| {
        let question = world.ask(id, OperatorRequest::CLUSTER_STATUS);
        format!("member {id} says: {:?}", world.answer(id, question))
    };
    let statuses: Vec<String> = ids.into_iter().map(ask).collect();
    let events = world.nodes().flat_map(|(id, node)| {
        node.events().iter().map(move |(at, event)| (at.0 / 1_000, id, event.to_string()))
    });
    let mut events: Vec<_> = events.collect();
    events.sort();
    let mut lines: Vec<String> = Vec::new();
    lines.extend(events.iter().map(|(us, id, text)| format!("{us:>9} us member {id}: {text}")));
    for (id, node) in world.nodes() {
        lines.push(format!("member {id}: {node:?}"));
        for child in node.member().state().children() {
            let (spi, outbound) = (child.parameters.inbound_spi, child.outbound());
            let ambiguous = child.ambiguous_up_to;
            lines.push(format!("  {spi}: outbound {outbound:?}, ambiguous up to {ambiguous}"));
        }
        lines.push(format!("  {:?}", node.member().ike_counters()));
        lines.extend(node.counters().map(|counters| format!("  {counters:?}")));
    }
    lines.extend(statuses);
    lines.extend(world.peers().iter().map(|peer| format!("{peer:?}")));
    lines
}

fn takeovers(world: &World) -> u64 {
    let events = world.nodes().flat_map(|(_, node)| node.events());
    let taken = events.filter(|(_, event)| {
        matches!(event, MemberEvent::OwnershipTaken { previous: Some(_), .. })
    });
    taken.count() as u64
}
