//! Runs [`holdfast_datapath::Worker`]s on DPDK ports and shared kernel interfaces.
//!
//! This module starts DPDK, opens the two ports, gives each worker one queue of each port, runs the
//! workers in their own threads, and passes commands and events. It never inspects packets.
//!
//! ```text
//!   controller thread                                     worker thread N
//!   WorkerSet::send     ── command ring ──────────────>  ┌─> clock::now
//!   WorkerSet::receive  <─ event ring ─────────────────  │   Worker::poll(now)
//!   ..::receive_punt    <─ punt rings, one per class ──  │
//!   wake()              <─ signal, for new events ─────  │   idle? sleep
//!   TablesPublisher, LeaseCell, Counters  ── shared ──>  └── stop?
//!   ..::poll_ports      <─ ring ── one thread per port: link state, statistics and repairs
//!
//!   outside port ══ queue N ══╗
//!                             ╠═ Worker N     one memory pool for both ports
//!   inside port  ══ queue N ══╝
//! ```
//!
//! Guarantees:
//! * A worker is built in its own thread, on its CPU, so its tables, rings and counters are on that
//!   CPU's NUMA node. SAs and keys are allocated by the controller, on the controller's node.
//! * [`start`] returns once every worker is polling. Call it only once, because DPDK starts only
//!   once per process.
//! * If the controller is stuck, a worker stops sending when the lease ends. If a worker is stuck,
//!   its poll counter stops, which [`WorkerSet::is_stuck`] detects within about one lease of when
//!   the worker should have woken.
//! * Dropping the [`WorkerSet`] joins the threads, then stops and closes the ports.

mod affinity;
mod cipher_groups;
mod dedicated;
mod idle;
pub mod nic_test;
mod packet_interfaces;
mod pools;
mod port_monitor;
mod ports;
mod queues;
mod shared;
mod sleep;
mod steering;
mod thread;

pub(crate) use affinity::vacate;

use crate::common::port_losses::{PORT_LOSSES_LEN, port_losses};
pub use crate::config::packet_memory::TooLittleMemory;
pub use idle::IdlePolicy;
pub use port_monitor::PortCondition;
pub use steering::MovingAddresses;
pub use thread::GateSignals;

use crate::common::clock;
use crate::common::life_locks::LifeLocks;
use crate::config;
use holdfast_datapath::{
    Counters, DropReason, Handoff, LeaseCell, MarkCells, Metric, PortMacs, PuntClass, Tables,
    TablesPublisher, WorkerCommand, WorkerEvent, WorkerLimits,
};
use holdfast_dpdk_wrap::{DpdkError, Eal, Mbuf, Mempool, PortStatistics, ResetScope};
use holdfast_ike::EspSteering;
use holdfast_member::WorkerWatchdog;
use holdfast_member::steering::CleartextSteering;
use holdfast_packet::{BURST, MacAddr, Nanos, Side};
use holdfast_replica::Timing;
use holdfast_worker::{ControllerRings, Queues, WorkerBuilder};
use port_monitor::{PORTS, PortMonitor, PortSnapshot};
use ports::Ports;
use queues::{QueueCounts, QueueWatch, Sample};
use shared::ClaimsThread;
use sleep::Sleep;
use std::sync::Arc;
use std::{fmt, io};
use thread::{PortUsers, ThreadOptions, WakeSignals, WorkerThread};

/// The configuration for starting DPDK and the packet-processing worker threads.
pub struct WorkerOptions {
    /// The configuration of the outside port, which leads to the IPsec peers.
    pub outside: config::Port,
    /// The configuration of the inside port, which leads to the targets (backend servers).
    pub inside: config::Port,
    /// The configuration of the link to a backend server that runs on this same host, if there is
    /// one.
    pub local: Option<config::Local>,
    /// The file in which a shared interface saves its blocking routes for the next boot.
    pub blocks_file: Option<std::path::PathBuf>,
    /// The local UDP port for UDP-encapsulated ESP (NAT-T).
    pub nat_traversal_port: u16,
    /// The cluster's virtual addresses, which the NIC ports must receive frames for.
    pub moving: MovingAddresses,
    /// The DPDK options and the workers' idle policy.
    pub dpdk: config::Dpdk,
    /// The ownership lease, which shows whether this member is the owner.
    pub lease: LeaseCell,
    /// The locks that the workers hold while they live, so that their release proves to the crash
    /// monitor that the workers are dead. `None` without a crash monitor.
    pub locks: Option<&'static LifeLocks>,
    /// The cluster's timer settings, which the worker watchdog uses so that a stuck worker is
    /// detected as quickly as a dead member.
    pub timing: Timing,
    /// The callback that wakes the controller. A worker thread calls it for the first event after
    /// the controller last found none. It must return quickly.
    pub wake: Arc<dyn Fn() + Send + Sync>,
    /// The cells for each worker's replay marks. There must be one for each queue of a port.
    pub marks: Vec<Arc<MarkCells>>,
    /// The callback that wakes the thread for the replay marks; see [`GateSignals`].
    pub wake_marks: Arc<dyn Fn() + Send + Sync>,
}

/// An error in the configuration or the system that prevents the workers from starting.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WorkerError {
    /// DPDK reported an error, or a configured device is invalid.
    #[error(transparent)]
    Dpdk(#[from] DpdkError),
    /// The ports have no queues or different numbers of them. Each worker needs a queue on both
    /// sides.
    #[error(
        "outside.queues is {outside} and inside.queues is {inside}; set both to the same number, at least 1"
    )]
    QueuesDiffer {
        /// The number of queues that is configured for the outside port.
        outside: u16,
        /// The number of queues that is configured for the inside port.
        inside: u16,
    },
    /// The MAC address of the kernel interface that leads to the target on this host cannot be
    /// read.
    #[error("cannot read the MAC address of {interface} (local.interface): {source}")]
    LocalInterface {
        /// The name of the kernel interface whose MAC address cannot be read.
        interface: String,
        /// The I/O error from reading a kernel interface's MAC address.
        source: io::Error,
    },
    /// A kernel interface cannot be shared.
    #[error("cannot share the interface {interface} with the kernel: {source}")]
    Shared {
        /// The name of the interface.
        interface: String,
        /// The step that failed, with the system's error.
        source: io::Error,
    },
    /// The interface of a `net_af_packet` port cannot be prepared.
    #[error(
        "cannot prepare the interface {interface} for net_af_packet: {source}; check that it exists, and that the daemon has CAP_NET_ADMIN"
    )]
    Dedicated {
        /// The name of the interface.
        interface: String,
        /// The step that failed, with the system's error.
        source: io::Error,
    },
    /// The packet pool does not fit into the configured memory.
    #[error(transparent)]
    TooLittleMemory(#[from] TooLittleMemory),
    /// The hugepages that were counted as free could not be allocated.
    #[error("DPDK did not get its hugepages, because another program took them or a limit applies")]
    HugepagesLost,
    /// A worker cannot be pinned to its CPU.
    #[error(
        "dpdk.cpus lists CPU {cpu}, which does not exist or is not available to this process; choose another CPU"
    )]
    NoSuchCpu {
        /// The number of the unavailable CPU to which a worker thread was to be pinned.
        cpu: usize,
    },
    /// A data plane thread, such as a packet-processing worker, cannot be started.
    #[error("cannot start a worker thread: {0}")]
    Thread(io::Error),
    /// A worker thread ended during startup, before it first polled its ports.
    #[error("worker thread {worker} exited during startup")]
    Died {
        /// The index of the packet-processing worker thread that ended.
        worker: u32,
    },
}

/// The controller's handle to the running workers. The default is an empty set without ports or
/// DPDK, for a witness.
#[derive(Debug, Default)]
pub struct WorkerSet {
    /// The worker threads. They are declared before the monitors, which own the ports, so that
    /// the threads end before their ports stop.
    threads: Vec<WorkerThread>,
    workers: Vec<Controls>,
    claims: Vec<ClaimsThread>,
    /// The MAC addresses of the outside and inside ports.
    macs: [MacAddr; 2],
    /// The index of the inside port among the monitored ports. It is 0 if both sides share a port.
    inside_port: usize,
    steering: EspSteering,
    steers_cleartext: bool,
    /// The threads of the ports that exist.
    monitors: [Option<PortMonitor>; PORTS],
    /// The DPDK environment and the packet buffer pool, or `None` for a witness (a member without
    /// data ports).
    dpdk: Option<Box<dyn Dpdk>>,
    /// The dead-queue detectors of the outside and inside ports.
    queue_watches: [QueueWatch; 2],
    /// The number of frames that the controller has dropped on their way to the ports.
    pub(crate) unsent_frames: u64,
    /// Further events, which a benchmark raises in place of busier workers.
    pub simulated_events: Option<holdfast_datapath::RingReceiver<WorkerEvent>>,
}

/// The controller's calls into DPDK. They are indirect, so that only a program that calls [`start`]
/// links DPDK.
trait Dpdk: fmt::Debug + Send + Sync {
    fn run_timers(&self);
    fn free_buffers(&self) -> usize;
}

impl Dpdk for (Eal, Mempool) {
    fn run_timers(&self) {
        self.0.run_timers();
    }

    fn free_buffers(&self) -> usize {
        self.1.available() as usize
    }
}

/// A function that calls [`start`].
pub type Start = fn(&WorkerOptions, &mut TablesPublisher) -> Result<WorkerSet, StartError>;

/// A [`WorkerError`] without its type, because printing one needs DPDK.
pub type StartError = Box<dyn std::error::Error + Send + Sync>;

/// The environment variable with which the daemon starts again after [`WorkerError::HugepagesLost`].
pub(super) const WITHOUT_HUGEPAGES: &str = "HOLDFAST_WITHOUT_HUGEPAGES";

/// The controller thread's rings, wake signals and watchdog for one packet-processing worker.
#[derive(Debug)]
struct Controls {
    rings: ControllerRings,
    wake_signals: Arc<WakeSignals>,
    watch: WorkerWatchdog,
}

/// Starts DPDK, the ports and one thread for each queue pair. The workers poll at once; without a
/// lease and with the empty tables of a new publisher they forward nothing.
///
/// # Errors
/// See [`WorkerError`]. DPDK cannot be started a second time in the same process.
pub fn start(plan: &WorkerOptions, tables: &mut TablesPublisher) -> Result<WorkerSet, WorkerError> {
    let Ports {
        eal,
        pool,
        held,
        handoff,
        mut outside,
        mut inside,
        local,
        local_queues,
        queues,
        claims,
    } = ports::open(plan)?;
    let mac = local.as_ref().map(|(_, mac)| *mac);
    let mut local_queues = local_queues.into_iter();
    let count = u32::try_from(queues.len()).unwrap_or(u32::MAX);
    let macs = [outside.mac, inside.as_ref().map_or(outside.mac, |inside| inside.mac)];
    let inside_port = usize::from(inside.is_some());
    let steering = outside.steer_esp(plan.outside.queues, plan.nat_traversal_port);
    let steers_cleartext = inside.as_mut().is_some_and(|it| it.steer_cleartext(plan.inside.queues));
    let ports = [Some(outside), inside, local.map(|(port, _)| port)];
    let mut cipher_groups = cipher_groups::of_workers(&plan.dpdk.cpus, queues.len());
    let sleep = |(worker, own)| {
        // Nothing signals the batches of a cipher group, so its workers have to poll.
        let polls = queues.len() > 1 && cipher_groups.contains_key(&worker);
        Sleep::new(if polls { Vec::new() } else { ports::sockets(&ports, own, queues.len()) })
    };
    let sleeps: io::Result<Arc<[Sleep]>> = queues.iter().enumerate().map(sleep).collect();
    let sleeps = sleeps.map_err(WorkerError::Thread)?;
    let mut set = WorkerSet {
        macs,
        inside_port,
        steering,
        steers_cleartext,
        claims,
        dpdk: Some(Box::new((eal, pool))),
        ..WorkerSet::default()
    };
    let vlans = [plan.outside.vlan, plan.inside.vlan];
    let is_plain =
        vlans == [None; 2] && ![&plan.outside, &plan.inside].into_iter().any(config::Port::is_bond);
    for ((number, marks), (queues, handoff)) in (0..count)
        .zip(&plan.marks)
        .zip(queues.into_iter().zip(Handoff::<Mbuf>::mesh_with_budget(count, handoff)))
    {
        let wake_signals = Arc::new(WakeSignals::new(&plan.wake, &plan.wake_marks));
        let builder = WorkerBuilder {
            queues: match queues {
                (outside, Some(inside)) if is_plain => Queues::Plain([outside, inside]),
                (outside, Some(inside)) => Queues::Trunks([outside, inside], vlans),
                (both, None) if vlans[0] != vlans[1] => Queues::Vlans(both, vlans),
                (both, None) => Queues::SameNetwork(both, vlans[0], tables.reader()),
            },
            local: local_queues.next().zip(mac),
            handoff,
            cipher_group: cipher_groups.remove(&(number as usize)),
            tables: tables.reader(),
            lease: plan.lease.clone(),
            marks: Arc::clone(marks),
            clock: clock::now,
            limits: WorkerLimits { flows: plan.dpdk.flows, held, ..WorkerLimits::default() },
        };
        let options = ThreadOptions {
            worker: number,
            cpu: plan.dpdk.cpus.get(number as usize).copied(),
            idle: idle_policy(plan.dpdk.idle),
            locks: plan.locks,
            sleeps: Arc::clone(&sleeps),
        };
        let build = move || builder.build();
        let (thread, rings) = WorkerThread::start(eal, options, Arc::clone(&wake_signals), build)?;
        set.threads.push(thread);
        set.workers.push(Controls { rings, wake_signals, watch: WorkerWatchdog::new(plan.timing) });
    }

    for (at, port) in ports.into_iter().enumerate() {
        let Some(mut port) = port else { continue };
        if let Some(side) = Side::ALL.get(at) {
            port.users = PortUsers::new(*side, &set.threads);
        }
        let monitor = PortMonitor::start(port, plan.lease.clone(), Arc::clone(&plan.wake));
        set.monitors[at] = Some(monitor.map_err(WorkerError::Thread)?);
    }
    Ok(set)
}

const fn idle_policy(idle: config::Idle) -> IdlePolicy {
    match idle {
        config::Idle::Busy => IdlePolicy::BusyPoll,
        config::Idle::Adaptive => IdlePolicy::Adaptive { sleep_us: IdlePolicy::SLEEP_US_DEFAULT },
    }
}

impl WorkerSet {
    /// Returns the number of packet-processing worker threads. They are numbered from 0.
    pub fn count(&self) -> u32 {
        u32::try_from(self.workers.len()).unwrap_or(u32::MAX)
    }

    /// Returns the way in which the outside NIC distributes ESP packets to the workers.
    pub const fn steering(&self) -> EspSteering {
        self.steering
    }

    /// Returns whether the inside NIC can choose a worker by a packet's destination.
    pub const fn steers_cleartext(&self) -> bool {
        self.steers_cleartext
    }

    /// Has the inside NIC steer its packets in this way.
    pub fn steer_cleartext(&self, wanted: CleartextSteering) {
        if let Some(Some(monitor)) = self.monitors.get(self.inside_port) {
            monitor.steer(wanted);
        }
    }

    /// Returns the MAC addresses of the outside and inside ports.
    pub const fn macs(&self) -> PortMacs {
        PortMacs { outside: self.macs[0], inside: self.macs[1] }
    }

    /// Makes the workers and the filters of the shared interfaces follow newly published tables.
    pub fn follow(&mut self, tables: &Tables) {
        // A sleeping worker may hold packets that wait for the NAT ports in these tables.
        self.threads.iter().for_each(WorkerThread::wake);
        self.claims.iter_mut().for_each(|claims| claims.follow(tables));
    }

    /// Takes the new reports about the shared interfaces. `tables` are the newest published tables.
    pub fn host_reports(&self, tables: &Tables) -> Vec<holdfast_member::HostReport> {
        self.claims.iter().filter_map(|it| it.reports.take(&tables.nat)).collect()
    }

    /// Adds or removes the routes from this machine to the peers, if an interface is shared.
    pub fn set_owner(&mut self, is_owner: bool) {
        self.claims.iter_mut().for_each(|claims| claims.set_owner(is_owner));
    }

    /// Tells the ports' threads whether the cluster has no other member.
    pub fn set_alone(&self, is_alone: bool) {
        self.monitors.iter().flatten().for_each(|monitor| monitor.set_alone(is_alone));
    }

    /// Returns the machine's routes if they have changed since the last call.
    pub fn take_machine_routes(&self) -> Option<Arc<holdfast_datapath::MachineRoutes>> {
        self.claims.iter().find_map(ClaimsThread::take_routes)
    }

    /// Wakes the workers' and ports' threads, so that they notice a new ownership lease immediately.
    pub fn wake(&self) {
        self.threads.iter().for_each(WorkerThread::wake);
        self.monitors.iter().flatten().for_each(PortMonitor::wake);
    }

    /// Returns each worker's signals for the thread for the replay marks.
    pub fn gate_signals(&self) -> Vec<GateSignals> {
        let workers = self.threads.iter().zip(&self.workers);
        workers.map(|(thread, controls)| thread.gate_signals(&controls.wake_signals)).collect()
    }

    /// Sends a command to a worker and wakes the worker.
    ///
    /// # Errors
    /// Returns the command if the ring is full or the worker does not exist.
    pub fn send(&self, worker: u32, command: WorkerCommand) -> Result<(), WorkerCommand> {
        self.claims.iter().for_each(|claims| claims.note_command(&command));
        match self.workers.get(worker as usize) {
            Some(controls) => controls.rings.commands.push(command)?,
            None => return Err(command),
        }
        if let Some(thread) = self.threads.get(worker as usize) {
            thread.wake();
        }
        Ok(())
    }

    /// Returns the number of commands that wait in a worker's ring.
    pub fn queued_commands(&self, worker: u32) -> usize {
        self.workers.get(worker as usize).map_or(0, |controls| controls.rings.commands.len())
    }

    /// Takes the oldest event that a worker thread has sent to the controller, excluding the frames
    /// that it passes to the controller.
    pub fn receive(&self, worker: u32) -> Option<WorkerEvent> {
        let event = self.workers.get(worker as usize)?.rings.events.pop_event();
        event.or_else(|| self.simulated_events.as_ref()?.pop())
    }

    /// Lets the next worker event wake the controller, and returns whether an event is already
    /// waiting.
    pub fn listen_for_events(&self) -> bool {
        self.workers.iter().for_each(|controls| controls.wake_signals.events.rearm());
        self.workers.iter().any(|controls| controls.rings.events.has_events())
    }

    /// Lets the next frame that a worker passes up (punts) wake the controller, and returns whether
    /// such a frame is already waiting.
    pub fn listen_for_punts(&self) -> bool {
        self.workers.iter().for_each(|controls| controls.wake_signals.punts.rearm());
        self.workers.iter().any(|controls| controls.rings.events.has_punts())
    }

    /// Takes the oldest frame of a class that a worker has passed to the controller (punted).
    pub fn receive_punt(&self, worker: u32, class: PuntClass) -> Option<Box<[u8]>> {
        self.workers.get(worker as usize)?.rings.events.pop_punt(class)
    }

    /// Returns the packet counters of each worker thread, in worker order.
    pub fn counters(&self) -> impl Iterator<Item = &Arc<Counters>> {
        self.workers.iter().map(|controls| &controls.rings.counters)
    }

    /// Returns whether any worker thread was long overdue for CPU time at the last call of
    /// [`Self::is_stuck`].
    pub fn any_is_late(&self, now: Nanos) -> bool {
        let mut workers = self.workers.iter().zip(&self.threads);
        workers.any(|(controls, thread)| controls.watch.is_late() && !thread.is_sleeping(now))
    }

    /// Returns whether a worker thread has stopped polling for packets and will not resume by
    /// itself. Call this on every timer tick.
    pub fn is_stuck(&mut self, worker: u32, now: Nanos) -> bool {
        let thread = self.threads.get(worker as usize);
        if thread.is_some_and(|thread| thread.is_sleeping(now)) {
            return false;
        }
        self.workers.get_mut(worker as usize).is_some_and(|controls| {
            let polls = controls.rings.counters.metric(Metric::Polls);
            controls.watch.is_stuck(now, polls, || thread.and_then(WorkerThread::scheduler_state))
        })
    }

    /// Returns whether a queue or ring on `side` is dead, or the buffer pool stays empty. Call this
    /// about every 100 ms, after [`Self::poll_ports`]. The verdict ends when the queue works again or
    /// the port is reopened.
    pub fn has_dead_queue(&mut self, side: Side, now: Nanos) -> bool {
        let (Some(dpdk), Some(snapshot)) = (&self.dpdk, self.snapshot(side)) else { return false };
        let (free_buffers, has_stopped_ring) = (dpdk.free_buffers(), snapshot.has_stopped_ring);
        // Two VLANs on one port share its queues.
        let sides = || self.sides_on_port_of(side).iter().copied();
        let counts = |counters: &Arc<Counters>| {
            let sum = |metric: fn(Side) -> Metric| -> u64 {
                sides().map(|side| counters.metric(metric(side))).sum()
            };
            // A trunk discards these frames before the worker counts them as received, or counts
            // their burst.
            let of_other_vlans = counters.dropped(DropReason::OtherVlan);
            QueueCounts {
                polls: counters.metric(Metric::Polls),
                received: sum(|side| Metric::rx(side).0) + of_other_vlans,
                busy: counters.metric(Metric::LongBursts) + of_other_vlans / BURST as u64,
                sent: sum(|side| Metric::tx(side).0),
                refused: sum(Metric::tx_refused),
            }
        };
        let sample = Sample {
            // Drivers refill their receive rings in bursts.
            is_pool_empty: free_buffers < BURST,
            ..Sample::new(snapshot, self.counters().map(counts).collect())
        };
        self.queue_watches[side.index()].fault(now, sample).is_some()
            || has_stopped_ring == Some(true)
    }

    /// Collects the port observations since the last call, and runs the drivers' timers. Call this
    /// from the thread that called [`start`], which owns those timers. Like every method here that
    /// reports on the ports, it never waits for a driver.
    pub fn poll_ports(&mut self) {
        if let Some(dpdk) = &self.dpdk {
            dpdk.run_timers();
        }
        self.monitors.iter_mut().flatten().for_each(PortMonitor::update);
    }

    /// Begins to reopen the port of `side`, which ends the verdicts on its queues.
    pub fn reopen(&mut self, side: Side, scope: ResetScope) {
        for side in self.sides_on_port_of(side) {
            self.queue_watches[side.index()] = QueueWatch::default();
        }
        let port = self.port_of(side);
        if let Some(monitor) = &mut self.monitors[port] {
            monitor.reopen(scope);
        }
    }

    /// Returns the sides that the port of `side` serves.
    pub const fn sides_on_port_of(&self, side: Side) -> &'static [Side] {
        match side {
            _ if self.inside_port == 0 => &Side::ALL,
            Side::Outside => &[Side::Outside],
            Side::Inside => &[Side::Inside],
        }
    }

    /// Returns the name of each link of a bond, and whether it works.
    pub fn bond_links(&self, side: Side) -> &[(String, bool)] {
        self.snapshot(side).map_or(&[], |it| &it.link.bond)
    }

    /// Returns the interfaces below dedicated ports that refuse to stop merging frames.
    pub fn merging_interfaces(&self) -> impl Iterator<Item = &String> {
        self.monitors.iter().flatten().flat_map(|it| &it.last().link.merging)
    }

    fn snapshot(&self, side: Side) -> Option<&PortSnapshot> {
        self.monitors[self.port_of(side)].as_ref().map(PortMonitor::last)
    }

    /// Returns the index of the outside or inside port among the monitored ports.
    const fn port_of(&self, side: Side) -> usize {
        match side {
            Side::Outside => 0,
            Side::Inside => self.inside_port,
        }
    }

    /// Returns whether the link of the outside or inside port is up.
    pub fn link_up(&self, side: Side) -> bool {
        self.snapshot(side).is_some_and(|it| it.link.is_up)
    }

    /// Returns the condition of the outside or inside port. The port to a target on this host is never
    /// reopened, and its loss counts for the inside.
    pub fn port_condition(&self, side: Side) -> PortCondition {
        let [.., local] = &self.monitors;
        let is_lost = |it: &PortMonitor| it.last().link.condition != PortCondition::Open;
        if self.port_of(side) == self.inside_port && local.as_ref().is_some_and(is_lost) {
            return PortCondition::Gone;
        }
        self.snapshot(side).map(|it| it.link.condition).unwrap_or_default()
    }

    /// Returns the NIC counters of the outside or inside port, which are up to 100 ms old.
    pub fn port_statistics(&self, side: Side) -> PortStatistics {
        self.statistics_of(side.index())
    }

    fn statistics_of(&self, port: usize) -> PortStatistics {
        self.monitors[port].as_ref().map(|it| it.last().statistics).unwrap_or_default()
    }

    /// Returns the frames lost at the ports since the start, in the order of
    /// [`port_loss_names`](crate::common::port_losses::port_loss_names).
    /// The counts are up to 100 ms old.
    pub fn port_losses(&self) -> [u64; PORT_LOSSES_LEN] {
        let statistics: [_; PORTS] = std::array::from_fn(|port| self.statistics_of(port));
        port_losses(&statistics, self.unsent_frames)
    }
}

impl fmt::Debug for WorkerOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkerOptions")
            .field("outside", &self.outside)
            .field("inside", &self.inside)
            .field("dpdk", &self.dpdk)
            .finish_non_exhaustive()
    }
}
