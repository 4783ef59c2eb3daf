//! Builds a worker. Do this in the worker's own thread, because memory is placed on the NUMA node of
//! the CPU that first writes to it.

use crate::ports::{AnyPort, AnyQueue};
use holdfast_crypto::Engine;
use holdfast_datapath::{
    COMMAND_RING, CipherGroup, Counters, EVENT_RING, EventReceiver, Handoff, LeaseCell, MarkCells,
    PollResult, RingSender, TablesReader, TrunkPort, Worker, WorkerCommand, WorkerLimits,
    WorkerParts, event_rings, ring,
};
use holdfast_dpdk_wrap::{Mbuf, QueuePair};
use holdfast_packet::{MacAddr, Nanos, Side, VlanId};
use std::fmt;
use std::sync::Arc;

/// The controller's ends of a worker's rings, and the worker's counters.
#[derive(Debug)]
pub struct ControllerRings {
    /// The ring for commands to the worker.
    pub commands: RingSender<WorkerCommand>,
    /// The rings for the worker's events and punted frames.
    pub events: EventReceiver,
    /// The worker's traffic and drop counters.
    pub counters: Arc<Counters>,
}

/// A worker's queues for the outside and the inside network, in that order.
#[derive(Debug)]
pub enum Queues {
    /// Two ports without VLAN tags or bonds.
    Plain([AnyQueue; 2]),
    /// Two ports, each of which may be tagged or a bond.
    Trunks([AnyQueue; 2], [Option<VlanId>; 2]),
    /// One port with a VLAN for each side.
    Vlans(AnyQueue, [Option<VlanId>; 2]),
    /// One network for both sides, whose frames are sorted with these tables.
    SameNetwork(AnyQueue, Option<VlanId>, TablesReader),
}

impl Queues {
    fn into_ports(self, counters: &Arc<Counters>) -> [AnyPort; 2] {
        let trunks = match self {
            Self::Plain(queues) => return queues.map(AnyPort::new),
            Self::Trunks([outside, inside], [of_outside, of_inside]) => (
                TrunkPort::alone(outside, of_outside, counters),
                TrunkPort::alone(inside, of_inside, counters),
            ),
            Self::Vlans(queue, vlans) => TrunkPort::both(queue, vlans, counters),
            Self::SameNetwork(queue, vlan, tables) => {
                TrunkPort::sides(queue, vlan, tables, counters)
            }
        };
        <[_; 2]>::from(trunks).map(AnyPort::new)
    }
}

/// The parts from which a [`PortWorker`] is built.
pub struct WorkerBuilder {
    /// The queues of the outside and inside ports.
    pub queues: Queues,
    /// The queues of the port to a target on this host, with the MAC address of the host's end.
    pub local: Option<(QueuePair, MacAddr)>,
    /// The worker's number, and its rings to the other workers.
    pub handoff: Handoff<Mbuf>,
    /// The workers that encrypt and decrypt for each other.
    pub cipher_group: Option<CipherGroup<Mbuf>>,
    /// The lookup tables.
    pub tables: TablesReader,
    /// The ownership lease.
    pub lease: LeaseCell,
    /// The clock of the ownership lease.
    pub clock: fn() -> Nanos,
    /// The cells for the worker's replay marks.
    pub marks: Arc<MarkCells>,
    /// The capacities of the worker's tables and queues.
    pub limits: WorkerLimits,
}

impl fmt::Debug for WorkerBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkerBuilder").field("limits", &self.limits).finish_non_exhaustive()
    }
}

impl WorkerBuilder {
    /// Builds the worker, and allocates all of its memory.
    pub fn build(self) -> (PortWorker, ControllerRings) {
        let counters = Arc::new(Counters::new());
        let [outside, inside] = self.queues.into_ports(&counters);
        let (command_sender, commands) = ring(COMMAND_RING);
        let (events, event_receiver) = event_rings(EVENT_RING, self.handoff.workers());
        let mut worker = Worker::new(WorkerParts {
            outside,
            inside,
            commands,
            events,
            lease: self.lease,
            marks: self.marks,
            clock: self.clock,
            tables: self.tables,
            counters: Arc::clone(&counters),
            handoff: self.handoff,
            aead: Box::new(Engine),
            limits: self.limits,
        })
        .with_cipher_group(self.cipher_group);
        worker.prefault_holding_memory();
        if let Some((queue, host_mac)) = self.local {
            worker = worker.with_local(AnyPort::new(queue), host_mac);
        }
        let rings = ControllerRings { commands: command_sender, events: event_receiver, counters };
        (PortWorker(worker), rings)
    }
}

/// A [`Worker`] on the daemon's ports.
#[derive(Debug)]
pub struct PortWorker(Worker<AnyPort>);

impl PortWorker {
    /// See [`Worker::poll`]. Inlining this would generate the whole worker in the caller's crate.
    #[inline(never)]
    pub fn poll(&mut self, now: Nanos) -> PollResult {
        self.0.poll(now)
    }

    /// Gives the worker other queues on the port of `side`, and returns the previous ones.
    pub fn replace_queue(&mut self, side: Side, mut queue: AnyQueue) -> AnyQueue {
        self.0.port_mut(side).0.swap(&mut queue);
        queue
    }

    /// Makes the next poll look for frames everywhere, because a port has ended the worker's sleep.
    pub fn expect_frames(&mut self) {
        for side in [Side::Outside, Side::Inside] {
            self.0.port_mut(side).0.expect_frames();
        }
    }

    /// Returns whether the worker must poll again although no frame or command may wake it.
    pub fn has_work(&self) -> bool {
        self.0.has_work()
            || Side::ALL.into_iter().any(|side| self.0.port(side).0.has_frames_aside())
    }

    /// See [`Worker::sent_at`].
    #[inline]
    pub fn sent_at(&self) -> Option<Nanos> {
        self.0.sent_at()
    }

    /// See [`Worker::watched_until`].
    pub fn watched_until(&mut self, time: Nanos) {
        self.0.watched_until(time);
    }
}
