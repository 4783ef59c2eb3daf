//! The datapath worker. Each worker thread calls [`Worker::poll`] in a loop.

use crate::control::command::{Retired, WorkerCommand, WorkerEvent};
use crate::control::counters::{Counters, Metric};
use crate::control::events::{EventSender, EventSink};
use crate::control::handoff::Handoff;
use crate::control::handover::{Handover, HandoverState};
use crate::control::lease::{LeaseCell, LeaseState};
use crate::control::mark_cells::MarkCells;
use crate::control::mutation::{Mutation, mutated};
use crate::control::ring::RingReceiver;
use crate::control::tables::{RateLimit, Tables, TablesReader};
use crate::nat::PortQueue;
use crate::nodes::backlog::Backlog;
use crate::nodes::direct_errors::DirectErrorLimits;
use crate::nodes::direct_nat::NatHops;
use crate::nodes::flow_review::FlowReview;
use crate::nodes::fragmentation::SetAside;
use crate::nodes::fragments::FragmentTable;
use crate::nodes::gate::Gate;
use crate::nodes::icmp_errors::ReportsLeft;
use crate::nodes::inner::Connections;
use crate::nodes::io::{Guard, Io};
use crate::nodes::reassembly::Reassembly;
use crate::nodes::requests::DenialLimits;
use crate::nodes::routing::UnreachableLimiter;
use crate::sharing::{CipherGroup, Sharing};
use crate::state::flows::{FLOWS, FlowInfo};
use crate::state::handshakes::HandshakeSample;
use crate::state::holding::HELD_PACKETS_MIN;
use crate::state::load::Load;
use crate::state::parked::Parking;
use crate::state::sad::{SAS_PER_WORKER, Sad};
use arrayvec::ArrayVec;
use holdfast_crypto::AeadBurst;
use holdfast_ipsec::DropReason;
use holdfast_packet::{
    BURST, MacAddr, Nanos, PackedFlow, PackedFlowV6, Port, Side, arp, ethernet, ipv4, ipv6, mld,
    ndp, probe,
};
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The maximum number of control commands that a worker handles in one poll, so that installing
/// many SAs does not stall traffic.
pub const COMMANDS_PER_POLL: usize = 64;

/// The maximum number of control commands that a worker handles before it uses new lookup tables.
/// The tables may refer to an SA that one of these commands installs.
const COMMANDS_BEFORE_TABLES: usize = 1_024;

/// The maximum number of times that one poll switches to newer lookup tables that were published
/// while it executed commands.
const LATE_TABLES_MAX: usize = 2;

/// The ratio of IPv4 to IPv6 flow table entries. IPv6 keys are larger; the default is 2^16 IPv6
/// flows, about 3 MiB.
const FLOWS_PER_FLOW_V6: usize = 4;
/// The cursor value at which IPv6 flows begin in a flow listing. No table has this many entries.
const FLOWS_V6_FROM: u32 = 1 << 31;

/// The capacities of a worker's tables and queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WorkerLimits {
    /// The maximum number of SA pairs on one worker.
    pub sas: usize,
    /// The size of the flow table, rounded up to a power of two.
    pub flows: usize,
    /// The number of packet buffers in which the worker may hold packets during a change of owner,
    /// or until their sequence numbers are replicated. One SA gets at most four fifths of them.
    pub held: usize,
}

impl Default for WorkerLimits {
    fn default() -> Self {
        Self { sas: SAS_PER_WORKER, flows: FLOWS, held: HELD_PACKETS_MIN }
    }
}

/// The components needed to create a [`Worker`]. The worker's number comes from `handoff`.
pub struct WorkerParts<P: Port> {
    /// The worker's queue on the outside port.
    pub outside: P,
    /// The worker's queue on the inside port.
    pub inside: P,
    /// The ring on which the worker receives commands from the control thread.
    pub commands: RingReceiver<WorkerCommand>,
    /// The rings on which the worker sends events to the control thread.
    pub events: EventSender,
    /// The ownership lease, which is valid while this member is the owner (active node).
    pub lease: LeaseCell,
    /// The cells for the replay marks of the worker's SAs. No other worker may use them.
    pub marks: Arc<MarkCells>,
    /// The clock against which the ownership lease is checked just before a burst is sent.
    pub clock: fn() -> Nanos,
    /// The configuration and lookup tables shared by all workers.
    pub tables: TablesReader,
    /// The worker's counters. No other thread may write to them.
    pub counters: Arc<Counters>,
    /// The worker's number and the rings on which it exchanges packets with the other workers.
    pub handoff: Handoff<P::Buf>,
    /// The cipher implementation that encrypts and decrypts bursts.
    pub aead: Box<dyn AeadBurst>,
    /// The capacities of the worker's tables and queues. All memory is allocated up front.
    pub limits: WorkerLimits,
}

impl<P: Port> fmt::Debug for WorkerParts<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkerParts")
            .field("handoff", &self.handoff)
            .field("aead", &self.aead.name())
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}

/// The result of one iteration of a worker's poll loop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PollResult {
    /// The amount of work done in a worker's poll; 0 means idle. Counts commands and packets from
    /// the ports, the gate and other workers, and adds one for each unfinished longer task.
    pub packets: usize,
    /// Whether the controller should check its event ring.
    pub events_pushed: bool,
    /// Whether the worker passed frames (such as IKE or ARP) to the controller, which should then
    /// check its punt rings.
    pub punts_pushed: bool,
    /// Whether new packets wait for the replication of their marks; see [`MarkCells`].
    pub marks_pushed: bool,
    /// The other workers that were handed packets and have to be woken if they sleep, one bit each.
    pub workers_rung: u32,
    /// Whether the worker must be ready for traffic, because the ownership lease is valid or a
    /// switchover is in progress.
    pub is_active: bool,
}

/// A datapath worker, which forwards packets between two ports and decrypts or encrypts ESP on the
/// way.
///
/// Without a valid lease, the worker neither answers for the cluster's addresses nor forwards
/// packets (invariant 1). ARP still reaches the controller, so that a standby knows its neighbours.
/// Frames from the controller are then sent only if they claim no cluster address.
pub struct Worker<P: Port> {
    commands: RingReceiver<WorkerCommand>,
    lease: LeaseCell,
    tables: TablesReader,
    counters: Arc<Counters>,
    nodes: Nodes<P>,
}

/// The values that are constant for all packets of one iteration of a worker's poll loop.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) now: Nanos,
    /// The ownership lease state that decides whether packets are processed.
    pub(crate) lease: LeaseState,
    /// The lease state that decides whether this member may announce and answer for the cluster's
    /// addresses.
    pub(crate) announce_lease: LeaseState,
    pub(crate) tables: &'a Tables,
    pub(crate) counters: &'a Counters,
}

impl Context<'_> {
    /// Counts a dropped packet. The caller frees the buffer by dropping it.
    pub(crate) fn drop_packet(&self, reason: DropReason) {
        self.counters.drop_packet(reason);
    }
}

/// The origin of a burst: a port or another worker. A packet from another worker is not handed off
/// a second time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Port,
    OtherWorker,
}

/// The state of the packet processing stages (nodes). Each node is a method that handles at most
/// [`BURST`] packets; see `outside`, `inbound`, `distribute`, `inside` and `outbound` in the
/// `nodes` module.
pub(crate) struct Nodes<P: Port> {
    pub(crate) io: Io<P>,
    pub(crate) events: EventSink,
    pub(crate) sad: Sad,
    pub(crate) gate: Gate<P::Buf>,
    /// The compact storage for short packets that are held for a change of owner.
    pub(crate) parking: Parking<P::Buf>,
    pub(crate) backlog: Backlog,
    /// The number of buffers in which the worker may hold packets that have to wait; see
    /// [`WorkerLimits::held`].
    pub(crate) holding_budget: usize,
    /// A command that waits until the packets before it have left; see [`Nodes::must_postpone`].
    /// Later commands wait behind it.
    pub(crate) postponed: Option<WorkerCommand>,
    /// The flow and fragment tables for IPv4; `v6` is the same for IPv6.
    pub(crate) v4: Connections<P::Buf, PackedFlow>,
    pub(crate) v6: Connections<P::Buf, PackedFlowV6>,
    pub(crate) flow_review: FlowReview,
    pub(crate) handshakes: HandshakeSample,
    /// The fragments from partners to the addresses of many-to-one `map_local`.
    pub(crate) shared_fragments: FragmentTable<P::Buf, PackedFlow>,
    pub(crate) port_queue: PortQueue<P::Buf>,
    /// Whether any packet may be waiting for its first fragment or for a NAT port.
    pub(crate) has_waiting: bool,
    /// The IP fragments that the worker holds for reassembly.
    pub(crate) reassembly: Reassembly<P::Buf>,
    pub(crate) handoff: Handoff<P::Buf>,
    /// The time since which the rings to other workers have been congested.
    pub(crate) congested_since: Option<Nanos>,
    pub(crate) sharing: Sharing<P::Buf>,
    pub(crate) load: Load,
    pub(crate) handover: Handover<P::Buf>,
    pub(crate) aead: Box<dyn AeadBurst>,
    /// The mask of the low SPI bits that identify the worker that handles an SA.
    pub(crate) spi_mask: u32,
    pub(crate) unknown_spi: RateLimit,
    pub(crate) awaited: RateLimit,
    pub(crate) denial_limits: DenialLimits,
    pub(crate) reports_left: ReportsLeft,
    pub(crate) unreachable_limiter: UnreachableLimiter,
    /// The packets of the worker's current burst that are too long and must be fragmented.
    pub(crate) too_long: SetAside<P::Buf>,
    pub(crate) direct_errors: DirectErrorLimits,
    pub(crate) nat_hops: NatHops,
    /// Whether a capture is running or a service admits direct clients. One flag stands for both, so
    /// that a burst pays for a single test while neither is the case.
    screens_bursts: bool,
}

impl<P: Port> Worker<P> {
    /// Creates a packet worker and allocates all of its memory.
    pub fn new(parts: WorkerParts<P>) -> Self {
        let spi_mask = parts.handoff.workers().next_power_of_two() - 1;
        let holding_budget = parts.limits.held.max(HELD_PACKETS_MIN);
        let screens_bursts = !parts.tables.current().direct.is_empty();
        let guard = Guard::new(parts.lease.clone(), parts.clock);
        Self {
            commands: parts.commands,
            lease: parts.lease,
            tables: parts.tables,
            counters: Arc::clone(&parts.counters),
            nodes: Nodes {
                io: Io::new(parts.outside, parts.inside, parts.counters, guard),
                events: EventSink::new(parts.events),
                sad: Sad::new(parts.limits.sas, spi_mask.count_ones(), Arc::clone(&parts.marks)),
                gate: Gate::new(parts.limits.held, parts.marks),
                backlog: Backlog::default(),
                parking: Parking::new(parts.limits.held),
                holding_budget,
                postponed: None,
                v4: Connections::new(parts.limits.flows),
                v6: Connections::new(parts.limits.flows / FLOWS_PER_FLOW_V6),
                flow_review: FlowReview::default(),
                handshakes: HandshakeSample::new(),
                shared_fragments: FragmentTable::new(),
                port_queue: PortQueue::new(),
                has_waiting: false,
                reassembly: Reassembly::new(),
                handoff: parts.handoff,
                congested_since: None,
                sharing: Sharing::new(None),
                load: Load::default(),
                handover: Handover::new(holding_budget, parts.limits.held),
                aead: parts.aead,
                spi_mask,
                unknown_spi: RateLimit::default(),
                awaited: RateLimit::default(),
                denial_limits: DenialLimits::new(),
                reports_left: ReportsLeft::of_a_poll(),
                unreachable_limiter: UnreachableLimiter::default(),
                too_long: SetAside::new(),
                direct_errors: DirectErrorLimits::default(),
                nat_hops: NatHops::new(),
                screens_bursts,
            },
        }
    }

    /// Adds a port to the target on this member's own host, for use by
    /// [`crate::TargetDelivery::Local`].
    /// `mac_address` is the MAC address of the host's end.
    #[must_use]
    pub fn with_local(mut self, port: P, mac_address: MacAddr) -> Self {
        self.nodes.io.set_local(port, mac_address);
        self
    }

    /// Lets this worker and the other workers of `group` encrypt and decrypt for each other.
    #[must_use]
    pub fn with_cipher_group(mut self, group: Option<CipherGroup<P::Buf>>) -> Self {
        self.nodes.sharing = Sharing::new(group);
        self
    }

    /// Returns the port to the target on this host, for the simulator to exchange frames with.
    pub fn local_port_mut(&mut self) -> Option<&mut P> {
        self.nodes.io.local_port_mut()
    }

    /// Writes to the memory in which the worker holds waiting packets, so that a burst that has to
    /// wait causes no page faults.
    pub fn prefault_holding_memory(&mut self) {
        self.nodes.gate.prefault();
        self.nodes.parking.prefault();
        self.nodes.handover.held.prefault();
    }

    /// Runs one iteration of the worker's loop: processes commands, one burst from each port (more
    /// while queued packets are being delivered), and packets from other workers.
    ///
    /// The ownership lease is read after the worker has taken up new lookup tables and executed
    /// commands, so that packets are processed under its latest state. Its expiry is compared with
    /// `now`, which the caller must have read after the previous poll or taken from
    /// [`Self::sent_at`].
    pub fn poll(&mut self, now: Nanos) -> PollResult {
        let has_new_tables = self.tables.refresh();
        self.nodes.begin(now);
        let is_commanded = has_new_tables
            || !self.commands.is_empty()
            || self.nodes.sad.is_resuming()
            || self.nodes.flow_review.is_running()
            || self.nodes.postponed.is_some();
        let mut packets =
            if is_commanded { self.follow_controller(now, has_new_tables) } else { 0 };
        let Self { lease, tables, counters, nodes, .. } = self;
        let mut context = context_at(now, lease, tables.current(), counters);
        if nodes.sharing.is_active {
            nodes.advance_batches(&context);
        }
        packets += nodes.poll_gate(&context);
        nodes.apply_handover_state(&mut context);
        nodes.expire_reassembly(&context);
        if nodes.has_waiting {
            nodes.attend_to_waiting(&context);
        }
        // Without the lease, frames are held or forwarded, and need no room in a batch.
        let is_paused = nodes.sharing.is_paused && context.lease == LeaseState::Valid;
        let received = if is_paused { 0 } else { nodes.receive_all(&context) };
        packets += received + usize::from(nodes.handover.is_busy());
        nodes.send_handed_off(&context);
        nodes.io.flush();
        if nodes.sharing.has_group() {
            packets += nodes.exchange_help(&context, received);
        }
        counters.add(Metric::Polls, 1);
        counters.add(Metric::BusyPolls, u64::from(packets > 0));
        let is_active = context.lease == LeaseState::Valid
            || nodes.handover.handover_state != HandoverState::Serving;
        if !is_active {
            nodes.events.rest();
        }
        let (events_pushed, punts_pushed) = (nodes.events.pushed(), nodes.events.punted());
        let marks_pushed = std::mem::take(&mut nodes.gate.has_queued);
        let workers_rung = nodes.handoff.take_rung();
        PollResult { packets, events_pushed, punts_pushed, marks_pushed, workers_rung, is_active }
    }

    /// Executes the controller's commands and rechecks the targets of existing flows, so that the
    /// worker's SAs and flows match the latest lookup tables. Returns the amount of work done.
    ///
    /// The controller installs an SA before it publishes tables that refer to the SA, and removes
    /// an SA after it has published tables without it. The worker must keep that order: it executes
    /// earlier commands before it uses new tables, and takes up earlier tables along with a
    /// removal.
    #[inline(never)]
    fn follow_controller(&mut self, now: Nanos, mut has_new_tables: bool) -> usize {
        let Self { commands, lease, tables, counters, nodes } = self;
        // The tables may have changed while a command was postponed.
        has_new_tables |= nodes.postponed.is_some();
        let mut taken = 0;
        for round in 0..=LATE_TABLES_MAX {
            let most = if has_new_tables { COMMANDS_BEFORE_TABLES } else { COMMANDS_PER_POLL };
            let effective_lease = || context_at(now, lease, tables.current(), counters);
            taken += nodes.take_commands(effective_lease, commands, most);
            has_new_tables = round < LATE_TABLES_MAX && tables.refresh();
            if !has_new_tables {
                break;
            }
        }
        nodes.screens_bursts = nodes.io.is_tapped() || !tables.current().direct.is_empty();
        if nodes.flow_review.is_due(tables.current().services.map.digest()) {
            nodes.review_flows(&context_at(now, lease, tables.current(), counters));
        }
        if nodes.sad.is_resuming() && nodes.events.can_answer() {
            nodes.sad.sweep().into_iter().for_each(|list| nodes.events.retire(list));
            taken += 1;
        }
        taken + usize::from(nodes.flow_review.is_running())
    }

    /// Returns the time at which the worker's last poll checked the ownership lease before sending
    /// its last burst, if it did. A caller that polls again at once may pass it as `now` and save a
    /// reading of the clock: the lease is checked again before the next burst anyway.
    pub fn sent_at(&self) -> Option<Nanos> {
        self.nodes.io.sent_at()
    }

    /// Records that the worker slept from its last poll until `time`, but would have been woken by
    /// any frame. Packet rate estimates then do not assume that the next packets accumulated during
    /// that sleep.
    pub fn watched_until(&mut self, time: Nanos) {
        self.nodes.events.watched_until(time);
    }

    /// Returns the index of this packet worker.
    pub fn id(&self) -> u32 {
        self.nodes.handoff.own()
    }

    /// Returns the worker's outside or inside network port.
    pub fn port(&self, side: Side) -> &P {
        self.nodes.io.port(side)
    }

    /// Returns the worker's network port on `side`, for the simulator to exchange frames with.
    pub fn port_mut(&mut self, side: Side) -> &mut P {
        self.nodes.io.port_mut(side)
    }

    /// Returns the worker's traffic and drop counters.
    pub fn counters(&self) -> &Arc<Counters> {
        &self.counters
    }

    /// Returns whether commands or packets are pending for this worker, in which case the caller
    /// should not sleep.
    pub fn has_work(&self) -> bool {
        !self.commands.is_empty()
            || !self.nodes.handoff.is_empty()
            || self.nodes.handover.is_busy()
            || self.nodes.gate.has_work(self.nodes.sad.term())
            || self.nodes.sad.is_resuming()
            || self.nodes.flow_review.is_running()
            || self.nodes.io.is_retrying()
            || self.nodes.sharing.has_batches()
            || self.nodes.postponed.is_some()
    }
}

/// Reads the ownership lease, and returns the context for processing packets at `now`.
#[inline]
fn context_at<'a>(
    now: Nanos,
    lease: &LeaseCell,
    tables: &'a Tables,
    counters: &'a Counters,
) -> Context<'a> {
    let unheeded = mutated(Mutation::LeaseUnheeded);
    let state = if unheeded { LeaseState::Valid } else { lease.state(now) };
    Context { now, lease: state, announce_lease: state, tables, counters }
}

impl<P: Port> fmt::Debug for Worker<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker")
            .field("id", &self.id())
            .field("lease", &self.lease.end())
            .field("counters", &self.counters)
            .finish_non_exhaustive()
    }
}

impl<P: Port> Nodes<P> {
    fn begin(&mut self, now: Nanos) {
        self.io.begin();
        self.events.begin(now);
        self.reports_left = ReportsLeft::of_a_poll();
    }

    /// Expires the fragments that wait for their first fragment, and retries the packets that wait
    /// for a NAT port.
    #[cold]
    fn attend_to_waiting(&mut self, context: &Context<'_>) {
        self.retry_waiting(context);
        let has_fragments = self.v4.fragments.expire(context)
            | self.v6.fragments.expire(context)
            | self.shared_fragments.expire(context);
        self.has_waiting = has_fragments || !self.port_queue.is_empty();
    }

    /// Processes new packets from the ports and from other workers, and returns their number.
    #[inline(always)]
    fn receive_all(&mut self, context: &Context<'_>) -> usize {
        if self.spi_mask != 0 && self.waits_for_receivers(context) {
            return self.receive_handoffs(context);
        }
        let outside = self.receive(context, Side::Outside);
        let inside = self.receive(context, Side::Inside);
        let mut packets = outside + inside;
        if self.backlog.is_draining() {
            packets += self.receive_behind_backlog(context, Side::Outside, outside);
            packets += self.receive_behind_backlog(context, Side::Inside, inside);
        }
        packets += self.receive_local(context);
        if !self.handoff.is_empty() {
            packets += self.receive_handoffs(context);
        }
        packets
    }

    /// Advances a switchover in progress, and sets in `context` whether the worker may process
    /// packets and announce the cluster's addresses in this poll.
    fn apply_handover_state(&mut self, context: &mut Context<'_>) {
        if self.handover.handover_state != HandoverState::Serving {
            self.poll_handover(context);
            (context.lease, context.announce_lease) = self.handover.effective_lease(context.lease);
        }
        if context.announce_lease == LeaseState::Valid {
            self.io.mark_leased();
        }
    }

    /// Executes the controller's pending commands. The ownership lease is read again for each
    /// command, so that an address announcement that was queued just after the lease was acquired
    /// is not dropped because of a stale lease state.
    #[inline(never)]
    fn take_commands<'a>(
        &mut self,
        effective_lease: impl Fn() -> Context<'a>,
        commands: &RingReceiver<WorkerCommand>,
        most: usize,
    ) -> usize {
        let mut taken = 0;
        while taken < most && self.events.can_answer() {
            let Some(command) = self.postponed.take().or_else(|| commands.pop()) else { break };
            if self.must_postpone(&command) {
                self.postponed = Some(command);
                break;
            }
            let (_, announce_lease) = self.handover.effective_lease(effective_lease().lease);
            self.execute_command(&Context { announce_lease, ..effective_lease() }, command);
            taken += 1;
        }
        taken
    }

    /// Returns whether a command must wait for packets that the worker has begun to process.
    fn must_postpone(&self, command: &WorkerCommand) -> bool {
        self.sharing.has_batches() && !command.may_overtake_packets()
    }

    fn execute_command(&mut self, context: &Context<'_>, command: WorkerCommand) {
        let retired = match command {
            WorkerCommand::InstallInbound(sa) => self.sad.install_inbound(sa, self.gate.tail()),
            WorkerCommand::InstallOutbound { id, sa } => self.sad.install_outbound(id, sa),
            WorkerCommand::Activate(id) => {
                self.sad.activate(id);
                None
            }
            WorkerCommand::RemoveInbound(spi) => self.sad.remove_inbound(spi),
            WorkerCommand::RemoveOutbound(id) => self.sad.remove_outbound(id),
            WorkerCommand::Grant { id, range } => {
                self.sad.grant(id, range);
                None
            }
            WorkerCommand::Allow(spi, allowance) => {
                self.sad.inbound_by_spi(spi).into_iter().for_each(|it| it.allow(allowance));
                None
            }
            WorkerCommand::Exempt(spi, is_exempt) => {
                self.set_exempt(spi, is_exempt);
                None
            }
            WorkerCommand::Redirect { id, local, remote, encapsulation } => {
                self.sad.redirect(id, local, remote, encapsulation);
                None
            }
            WorkerCommand::Limit { id, limiters } => Some(self.sad.limit(id, limiters)),
            WorkerCommand::StandBy => {
                self.handover.cancel_report();
                self.gate.discard_all();
                self.handshakes.clear();
                self.sad.stand_by()
            }
            WorkerCommand::ForgetFlows => {
                self.v4.flows.clear();
                self.v6.flows.clear();
                None
            }
            WorkerCommand::ProbeFlows(flows) => {
                self.probe_flows(context, &flows);
                Some(Retired::Probed(flows))
            }
            WorkerCommand::Resume { term, sas } => {
                self.gate.discard_all();
                self.sad.resume(term, sas, self.gate.tail())
            }
            WorkerCommand::Transmit { side, frame } => {
                self.inject(context, side, &frame);
                Some(Retired::Frame(frame))
            }
            WorkerCommand::Encrypt { id, packet } => {
                let sent = self.send_on_link(context, id, &packet);
                sent.unwrap_or_else(|reason| context.drop_packet(reason));
                Some(Retired::Frame(packet))
            }
            WorkerCommand::Suspend { number, to, until } => {
                self.handover.suspend(number, to, until);
                None
            }
            WorkerCommand::Forward { to, until } => {
                self.handover.forward(to, until);
                None
            }
            WorkerCommand::Pass { side, frame } => {
                self.pass(context, side, &frame);
                Some(Retired::Frame(frame))
            }
            WorkerCommand::Hold { until } => {
                self.handover.hold(until);
                None
            }
            WorkerCommand::Confirm(number) => {
                self.events.answer(WorkerEvent::Confirmed(number));
                None
            }
            WorkerCommand::Serve => {
                self.handover.serve();
                None
            }
            WorkerCommand::CountForwarded => {
                let frames = self.handover.forwarded();
                self.events.raise(WorkerEvent::Forwarded { frames }, context.counters);
                None
            }
            WorkerCommand::ListFlows { request_id: question, from, mut flows } => {
                let next = self.list_flows(from, context.now, &mut flows);
                self.events.answer(WorkerEvent::Flows { request_id: question, flows, next });
                None
            }
            WorkerCommand::TakeHandshakes(mut sample) => {
                self.handshakes.take(&mut sample);
                self.events.answer(WorkerEvent::Handshakes(sample));
                None
            }
            WorkerCommand::Capture(tap) => self.set_tap(tap).map(Retired::Tap),
            WorkerCommand::Explain { request_id: question, flow, mut explanation } => {
                *explanation = self.explain(context, &flow);
                self.events.answer(WorkerEvent::Explained { request_id: question, explanation });
                None
            }
            WorkerCommand::CountSas { request_id: question, mut sas } => {
                for info in &mut sas {
                    *info = self.sad.info(info.id).unwrap_or(*info);
                }
                self.events.answer(WorkerEvent::Counted { request_id: question, sas });
                None
            }
        };
        if let Some(retired) = retired {
            self.events.retire(retired);
        }
    }

    /// Lists one page of flows, IPv4 before IPv6, and returns the cursor of the next page.
    fn list_flows(&mut self, from: u32, now: Nanos, flows: &mut Vec<FlowInfo>) -> Option<u32> {
        if let Some(from) = from.checked_sub(FLOWS_V6_FROM) {
            let next = self.v6.flows.list(from, now, flows);
            return next.map(|next| next | FLOWS_V6_FROM);
        }
        let next = self.v4.flows.list(from, now, flows);
        let has_v6 = !self.v6.flows.targets().is_empty();
        next.or(has_v6.then_some(FLOWS_V6_FROM))
    }

    /// Sends a frame for the controller. The lease is checked again here, because it may have ended
    /// since the controller built the frame.
    fn inject(&mut self, context: &Context<'_>, side: Side, frame: &[u8]) {
        let claims = |frame| !claims_no_cluster_address(frame, context.tables.member.v4_on(side));
        let reason = match context.announce_lease {
            LeaseState::Expired if claims(frame) => DropReason::LeaseExpired,
            LeaseState::None if claims(frame) => DropReason::NotOwner,
            // The controller finds a target's MTU by trying sizes, and does not know the port's.
            _ if side == Side::Inside && frame.len() > ethernet::HEADER_LEN + self.io.mtu(side) => {
                DropReason::TooBig
            }
            _ => match self.copy_padded(side, frame) {
                Some(buf) => {
                    context.counters.add(Metric::Injected, 1);
                    if context.announce_lease == LeaseState::Valid {
                        self.io.mark_leased();
                    }
                    return self.io.send(side, buf);
                }
                None => DropReason::NoBuffer,
            },
        };
        context.drop_packet(reason);
    }

    /// Receives and processes one burst of up to 64 packets.
    ///
    /// Bursts of 128 or 256 were measured: they gain nothing with one SA, and cost 6% to 28% more
    /// with 100,000 SAs. A poll has a fixed cost, because it reads the clock twice for the lease
    /// and visits every node. A single packet therefore takes about 1,700 instructions in addition
    /// to its cipher.
    pub(crate) fn receive(&mut self, context: &Context<'_>, side: Side) -> usize {
        let mut burst = ArrayVec::new();
        let received = self.io.rx(side, &mut burst);
        if received > 0 {
            if context.lease != LeaseState::Valid {
                self.keep_tunnel_traffic(context, side, &mut burst);
            }
            self.dispatch(context, side, &mut burst, Origin::Port);
        }
        received
    }

    pub(crate) fn dispatch(
        &mut self,
        context: &Context<'_>,
        side: Side,
        burst: &mut ArrayVec<P::Buf, BURST>,
        origin: Origin,
    ) {
        if self.screens_bursts {
            return self.dispatch_screened(context, side, burst, origin);
        }
        self.process_tunnels(context, side, burst, origin);
    }

    #[inline(never)]
    fn dispatch_screened(
        &mut self,
        context: &Context<'_>,
        side: Side,
        burst: &mut ArrayVec<P::Buf, BURST>,
        origin: Origin,
    ) {
        if self.io.is_tapped() {
            return self.dispatch_tapped(context, side, burst, origin);
        }
        self.process(context, side, burst, origin);
    }

    /// Processes a burst that may contain frames of direct clients.
    pub(crate) fn process(
        &mut self,
        context: &Context<'_>,
        side: Side,
        burst: &mut ArrayVec<P::Buf, BURST>,
        origin: Origin,
    ) {
        if origin == Origin::Port && !context.tables.direct.is_empty() {
            self.take_direct(context, side, burst);
        }
        if !burst.is_empty() {
            self.process_tunnels(context, side, burst, origin);
        }
    }

    fn process_tunnels(
        &mut self,
        context: &Context<'_>,
        side: Side,
        burst: &mut ArrayVec<P::Buf, BURST>,
        origin: Origin,
    ) {
        match side {
            Side::Outside => self.outside(context, burst, origin),
            Side::Inside => self.inside(context, burst, origin),
        }
    }
}

/// Returns whether a frame claims no address of the cluster: it is a health probe, an ARP probe
/// (RFC 5227, 2.1.1), or comes from an address of this member alone.
fn claims_no_cluster_address(frame: &[u8], own: Option<Ipv4Addr>) -> bool {
    let Ok(frame) = ethernet::View::parse(frame) else { return false };
    match frame.ether_type() {
        ethernet::TYPE_ARP => arp::Repr::parse(frame.payload()).is_ok_and(|arp| {
            Some(arp.source) == own
                || arp.operation == arp::Operation::Request
                    && (arp.source.is_unspecified() || arp::is_prober_address(arp.source))
        }),
        // A probe from the virtual MAC address makes the switches send the cluster's traffic here.
        probe::ETHER_TYPE => !matches!(frame.source().0, [0, 0, 0x5e, 0, 1 | 2, _]),
        // The kernel sends from the member's own address.
        ethernet::TYPE_IPV4 => {
            let packet = ipv4::View::parse(frame.payload());
            own.is_some() && packet.is_ok_and(|packet| Some(packet.source()) == own)
        }
        ethernet::TYPE_IPV6 => {
            let Ok(packet) = ipv6::View::parse(frame.payload()) else { return false };
            let is_question = matches!(ndp::Repr::parse(&packet), Ok(ndp::Repr::Solicitation(_)));
            // An MLD report announces group membership and claims no address.
            (is_question || mld::is_report(&packet))
                && packet.source() == ndp::link_local(frame.source())
        }
        _ => false,
    }
}
