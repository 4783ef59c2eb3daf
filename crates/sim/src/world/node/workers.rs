//! The workers of a simulated machine, and the rings between them and its controller.

use super::{Node, NodeOutputs, RunState, SentFrame};
use crate::world::crowd::CrowdCipher;
use crate::world::helpers::{HelperSetup, Helpers};
use holdfast_datapath::{
    COMMAND_RING, Counters, EVENT_RING, EventReceiver, Handoff, LeaseCell, MarkCells, Metric,
    RingSender, TablesPublisher, Worker, WorkerCommand, WorkerEvent, WorkerLimits, WorkerParts,
    event_rings, ring, set_frame_packets,
};
use holdfast_member::{Input, MemberConfig, ThreadState, Traffic, WorkerWatchdog, testing};
use holdfast_packet::{MemoryPort, Nanos, Side};
use std::collections::VecDeque;
use std::sync::Arc;

/// The MTU of both data networks.
const MTU: u16 = 1_500;

/// The longest time for which a simulated control thread handles its workers' events before it
/// checks its messages and timers again.
const EVENT_TURN_US: u64 = 200;

/// The longest simulated time for which an idle worker is not polled. It applies in nodes with many
/// workers, whose empty polls would take most of a simulation's run time.
const REST_US: u64 = 500;

/// The number of workers per simulated member from which idle workers are polled less often, to
/// speed up the simulation.
const RESTING_WORKERS_MIN: usize = 16;

pub(super) struct WorkerSlot {
    /// Whether the simulated worker has stopped polling for packets.
    pub(super) stalled: bool,
    watch: WorkerWatchdog,
    /// Whether the simulated worker was last reported to its member as stuck.
    reported_stuck: bool,
    polled: Nanos,
    pub(super) worker: Worker<MemoryPort>,
    pub(super) cells: Arc<MarkCells>,
    commands: RingSender<WorkerCommand>,
    pub(super) backlog: VecDeque<WorkerCommand>,
    events: EventReceiver,
}

impl WorkerSlot {
    /// Returns whether the simulated worker may skip a poll: it has no frame and no command
    /// waiting, and its last poll was recent.
    fn may_rest(&self, now: Nanos) -> bool {
        let has_frames = Side::ALL.into_iter().any(|side| self.worker.port(side).waiting() > 0);
        now < self.polled.plus_us(REST_US) && !has_frames && !self.worker.has_work()
    }
}

impl Node {
    /// Passes the workers' queued events to the simulated member in round-robin order, until the
    /// queues are empty or the control thread's time slice is used up.
    pub(super) fn take_events(&mut self, now: Nanos, outputs: &mut NodeOutputs) {
        let mut empty_rings = 0;
        while let Some(ring) = self.next_ring
            && self.controller.busy_until < now.plus_us(EVENT_TURN_US)
        {
            if let Some(mut event) = self.workers.get(ring).and_then(|slot| slot.events.pop()) {
                empty_rings = 0;
                self.aggregation.convert_event(&mut event);
                self.controller.charge_event(now);
                let input = Input::Worker { worker: ring as u32, event };
                self.member.handle(self.clock.read(now), input);
                self.member_due = self.member.next_deadline();
                self.process_outputs(now, outputs);
            } else {
                empty_rings += 1;
            }
            let rings = self.workers.len();
            self.next_ring = (empty_rings < rings).then(|| (ring + 1) % rings);
        }
    }

    pub(super) fn fill_rings(&mut self) {
        for slot in &mut self.workers {
            while !slot.backlog.is_empty()
                && !self.are_commands_stalled
                && slot.commands.room() > 0
                && let Some(command) = slot.backlog.pop_front()
            {
                // Cannot fail: the ring has room and only one producer.
                let _ = slot.commands.push(command);
            }
        }
    }

    /// Polls each worker once and returns whether there is more work.
    pub(super) fn poll_workers(&mut self, now: Nanos, outputs: &mut NodeOutputs) -> bool {
        let mut busy = false;
        let (has_lease, revision) = (self.has_lease(now), testing::used_revision(&self.member));
        set_frame_packets(self.aggregation.packets);
        let rests = self.workers.len() >= RESTING_WORKERS_MIN;
        for (number, slot) in (0..).zip(&mut self.workers) {
            self.helpers.iter_mut().for_each(|helpers| helpers.run(now));
            if slot.stalled || rests && slot.may_rest(now) {
                continue;
            }
            slot.polled = now;
            let polled = slot.worker.poll(self.clock.read(now));
            busy |= polled.packets > 0;
            if polled.marks_pushed {
                self.marks.wake();
            }
            for side in Side::ALL {
                let sent = slot.worker.port_mut(side).take_sent();
                outputs.frames.extend(sent.into_iter().map(|frame| SentFrame {
                    side,
                    has_lease,
                    worker: number,
                    revision,
                    frame,
                }));
            }
            if self.controller.meters_events() {
                if polled.events_pushed || polled.punts_pushed {
                    self.next_ring.get_or_insert(number as usize);
                }
                continue;
            }
            while let Some(mut event) = slot.events.pop() {
                if let WorkerEvent::UnknownSpi { spi, .. } = event {
                    outputs.unknown.push(spi);
                }
                self.aggregation.convert_event(&mut event);
                busy |= self.run_state == RunState::Running;
                self.inbox.push_back(Input::Worker { worker: number, event });
            }
        }
        self.publisher.reclaim();
        busy
    }

    /// Checks whether each simulated worker has polled for packets since the last check, and
    /// reports stalls to the member.
    pub(super) fn watch_workers(&mut self, local: Nanos) {
        for (worker, slot) in (0..).zip(&mut self.workers) {
            let polls = slot.worker.counters().metric(Metric::Polls);
            // In the simulation, a worker that does not poll is always stopped, never starved of
            // CPU.
            let stopped = || Some(ThreadState { runnable: false, cpu_ns: 0 });
            let stalled = slot.watch.is_stuck(local, polls, stopped);
            if std::mem::replace(&mut slot.reported_stuck, stalled) != stalled {
                self.inbox.push_back(Input::WorkerStalled { worker, stalled });
            }
        }
    }

    pub(super) fn start_helpers(&mut self, setup: HelperSetup, seed: u64) {
        let Some((helpers, group)) = Helpers::start(setup, self.workers.len() as u32, seed) else {
            return;
        };
        let join = |(slot, member): (WorkerSlot, _)| WorkerSlot {
            worker: slot.worker.with_cipher_group(Some(member)),
            ..slot
        };
        self.workers = self.workers.drain(..).zip(group).map(join).collect();
        self.helpers = Some(helpers);
    }
}

pub(super) fn start_workers(
    config: &MemberConfig,
    limits: WorkerLimits,
    lease: &LeaseCell,
    publisher: &mut TablesPublisher,
) -> Vec<WorkerSlot> {
    let Some(Traffic { port_macs, workers, .. }) = &config.traffic else { return Vec::new() };
    let start = |handoff| {
        let (commands, worker_commands) = ring(COMMAND_RING);
        let (worker_events, events) = event_rings(EVENT_RING, *workers);
        let cells = Arc::new(MarkCells::new(limits.sas));
        let worker = Worker::new(WorkerParts {
            marks: Arc::clone(&cells),
            outside: MemoryPort::new(port_macs.outside, MTU),
            inside: MemoryPort::new(port_macs.inside, MTU),
            commands: worker_commands,
            events: worker_events,
            lease: lease.clone(),
            // A simulated node is never suspended in the middle of a poll.
            clock: || Nanos::ZERO,
            tables: publisher.reader(),
            counters: Arc::new(Counters::new()),
            handoff,
            aead: Box::new(CrowdCipher),
            limits,
        });
        WorkerSlot {
            stalled: false,
            watch: WorkerWatchdog::new(config.timing),
            reported_stuck: false,
            polled: Nanos::ZERO,
            worker,
            cells,
            commands,
            backlog: VecDeque::new(),
            events,
        }
    };
    Handoff::mesh(*workers).into_iter().map(start).collect()
}
