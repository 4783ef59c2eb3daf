//! Builds a worker in its own thread, because memory is placed on the NUMA node of the CPU that
//! first writes to it.

use super::shared::AnyQueue;
use super::thread::Polled;
use holdfast_crypto::Engine;
use holdfast_datapath::{
    COMMAND_RING, CipherGroup, Counters, EVENT_RING, EventReceiver, Handoff, LeaseCell, MarkCells,
    PollResult, RingSender, TablesReader, TrunkPort, Worker, WorkerCommand, WorkerLimits,
    WorkerParts, event_rings, ring,
};
use holdfast_dpdk_wrap::{Mbuf, QueuePair};
use holdfast_packet::{MacAddr, Nanos, Port, VlanId};
use std::sync::Arc;

/// The controller's ends of a worker's rings, and the worker's counters.
#[derive(Debug)]
pub(super) struct ControllerRings {
    pub(super) commands: RingSender<WorkerCommand>,
    pub(super) events: EventReceiver,
    pub(super) counters: Arc<Counters>,
}

/// The parts from which a packet-processing worker is built, except the queues of its outside and
/// inside ports.
pub(super) struct WorkerBuilder {
    /// The receive and transmit queues of the port to a backend server on this host, with the MAC
    /// address of the host's end.
    pub(super) local: Option<(QueuePair, MacAddr)>,
    pub(super) handoff: Handoff<Mbuf>,
    pub(super) cipher_group: Option<CipherGroup<Mbuf>>,
    pub(super) tables: TablesReader,
    pub(super) lease: LeaseCell,
    pub(super) marks: Arc<MarkCells>,
    /// The capacity of the worker's flow table.
    pub(super) flows: usize,
    /// The number of packet buffers that the worker may use to queue packets while it waits for a
    /// majority or a failover.
    pub(super) held: usize,
}

/// The source of a worker's inside frames.
pub(super) enum InsideQueue {
    Own(AnyQueue),
    /// The outside port, on another VLAN.
    OtherVlan,
    /// The outside port's own network, whose frames are sorted with these tables.
    SameNetwork(TablesReader),
}

impl<P: Port> Polled for Worker<P> {
    #[inline]
    fn poll(&mut self, now: Nanos) -> PollResult {
        Self::poll(self, now)
    }

    #[inline]
    fn sent_at(&self) -> Option<Nanos> {
        Self::sent_at(self)
    }

    fn watched_until(&mut self, time: Nanos) {
        Self::watched_until(self, time);
    }
}

impl WorkerBuilder {
    /// Builds a packet-processing worker whose outside and inside networks use separate ports
    /// without VLAN tags.
    pub(super) fn on_ports(
        mut self,
        outside: QueuePair,
        inside: QueuePair,
    ) -> (Worker<QueuePair>, ControllerRings) {
        let local = self.local.take();
        self.assemble(outside, inside, local, Arc::new(Counters::new()))
    }

    /// Builds a packet-processing worker for any arrangement of ports.
    pub(super) fn on_trunks(
        mut self,
        outside: AnyQueue,
        inside: InsideQueue,
        vlans: [Option<VlanId>; 2],
    ) -> (Worker<TrunkPort<AnyQueue>>, ControllerRings) {
        let counters = Arc::new(Counters::new());
        let local = self.local.take();
        let local = local
            .map(|(queue, host)| (TrunkPort::alone(AnyQueue::Dpdk(queue), None, &counters), host));
        let (outside, inside) = match inside {
            InsideQueue::Own(inside) => {
                let [of_outside, of_inside] = vlans;
                let outside = TrunkPort::alone(outside, of_outside, &counters);
                (outside, TrunkPort::alone(inside, of_inside, &counters))
            }
            InsideQueue::OtherVlan => TrunkPort::both(outside, vlans, &counters),
            InsideQueue::SameNetwork(tables) => {
                TrunkPort::sides(outside, vlans[0], tables, &counters)
            }
        };
        self.assemble(outside, inside, local, counters)
    }

    fn assemble<P: Port<Buf = Mbuf>>(
        self,
        outside: P,
        inside: P,
        local: Option<(P, MacAddr)>,
        counters: Arc<Counters>,
    ) -> (Worker<P>, ControllerRings) {
        let (command_sender, commands) = ring(COMMAND_RING);
        let (events, event_receiver) = event_rings(EVENT_RING, self.handoff.workers());
        let mut worker = Worker::new(WorkerParts {
            outside,
            inside,
            commands,
            events,
            lease: self.lease,
            marks: self.marks,
            clock: crate::common::clock::now,
            tables: self.tables,
            counters: Arc::clone(&counters),
            handoff: self.handoff,
            aead: Box::new(Engine),
            limits: WorkerLimits { flows: self.flows, held: self.held, ..WorkerLimits::default() },
        })
        .with_cipher_group(self.cipher_group);
        worker.prefault_holding_memory();
        let worker = match local {
            Some((queue, host_mac)) => worker.with_local(queue, host_mac),
            None => worker,
        };
        (worker, ControllerRings { commands: command_sender, events: event_receiver, counters })
    }
}
