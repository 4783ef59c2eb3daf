//! The state that every component of a member needs, and the queue of outputs.

use crate::config::MemberConfig;
use crate::event::MemberEvent;
use crate::io::Output;
use crate::limits;
use crate::ownership::Ownership;
use crate::restart::Restart;
use crate::scheduler::Budget;
use crate::succession::messages::MemberMessage;
use holdfast_cluster::MemberId;
use holdfast_datapath::WorkerCommand;
use holdfast_packet::{Nanos, Side};
use holdfast_replica::Replica;
use std::collections::VecDeque;

/// The context that all components of a cluster member share: its configuration, its place in the
/// cluster, and its queue of outputs.
///
/// A component's method takes the context, and takes any other component that it needs as a
/// separate argument. Its signature therefore shows which state it can change.
pub(crate) struct Context {
    pub(crate) config: MemberConfig,
    pub(crate) replica: Replica,
    pub(crate) ownership: Ownership,
    pub(crate) restart: Restart,
    pub(crate) budget: Budget,
    /// The earliest time at which a rejected Raft proposal is retried.
    pub(crate) propose_retry: Nanos,
    pub(crate) out: Outputs,
}

impl Context {
    /// Returns the cluster's feature level; see [`holdfast_cluster::level`].
    pub(crate) fn level(&self) -> u32 {
        self.replica.state().membership().level()
    }

    /// Returns whether this member is the owner, with or without a valid lease.
    pub(crate) fn is_owner(&self) -> bool {
        self.ownership.owner().is_some()
    }

    /// Returns whether this member is the owner and holds a valid lease at `now`.
    pub(crate) fn is_active_owner(&self, now: Nanos) -> bool {
        self.is_owner() && self.replica.lease_until(now).is_some()
    }

    /// Returns whether this member became the owner so recently that a running member may not have
    /// reported to it yet.
    pub(crate) fn is_new_owner(&self, now: Nanos) -> bool {
        now.ms_since(self.ownership.since().unwrap_or(now)) < limits::NEW_OWNER_MS
    }
}

/// The member's requested actions that the daemon or simulator has not taken yet, in the order in
/// which it must perform them.
pub(crate) struct Outputs {
    queue: VecDeque<Output>,
    workers: u32,
}

impl Outputs {
    pub(crate) const fn new(workers: u32) -> Self {
        Self { queue: VecDeque::new(), workers }
    }

    pub(crate) fn push(&mut self, output: Output) {
        self.queue.push_back(output);
    }

    pub(crate) fn pop(&mut self) -> Option<Output> {
        self.queue.pop_front()
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.len() >= limits::OUTPUTS_MAX
    }

    /// Queues an event for the daemon's log.
    pub(crate) fn event(&mut self, event: MemberEvent) {
        self.push(Output::Event(event));
    }

    /// Drops the queued log events, and keeps the member's other pending actions.
    pub(crate) fn discard_events(&mut self) {
        self.queue.retain(|output| !matches!(output, Output::Event(_)));
    }

    /// Queues a command for one worker.
    pub(crate) fn command(&mut self, worker: u32, command: WorkerCommand) {
        self.push(Output::Worker { worker, command });
    }

    /// Queues a command for every worker.
    pub(crate) fn command_all(&mut self, mut command: impl FnMut() -> WorkerCommand) {
        for worker in 0..self.workers {
            self.command(worker, command());
        }
    }

    /// Queues a message for another member.
    pub(crate) fn send(&mut self, to: MemberId, message: &MemberMessage) {
        self.push(Output::SendMember { to, lane: message.lane(), bytes: message.encode().into() });
    }

    pub(crate) const fn workers(&self) -> u32 {
        self.workers
    }

    /// Queues a command for worker 0 to transmit a frame. Any worker could send it.
    pub(crate) fn transmit(&mut self, side: Side, frame: Box<[u8]>) {
        self.transmit_through(0, side, frame);
    }

    /// Queues a frame that tests the transmit queue of `worker`.
    pub(crate) fn transmit_through(&mut self, worker: u32, side: Side, frame: Box<[u8]>) {
        self.command(worker, WorkerCommand::Transmit { side, frame });
    }
}
