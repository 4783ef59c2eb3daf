//! The commands that the workers have not taken yet.
//!
//! Commands stay in the order in which the member issued them, and none is lost. Frames to transmit
//! are the exception. A frame never overtakes a command, because the frame may depend on an SA or
//! on the lease. But later commands overtake a frame that cannot be sent yet, and frames are
//! dropped when too many wait.

mod frames;
#[cfg(test)]
mod tests;

use frames::{FrameQueues, LANE_MAX, LANES, Lane};
use holdfast_datapath::{Tables, WorkerCommand};
use holdfast_packet::{Nanos, Side};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The maximum number of commands that may wait for the worker threads, not counting frames to
/// transmit. Even installing all SAs needs only a few commands per SA pair, so a longer queue
/// means that a worker is broken.
const WAITING_MAX: usize = 1 << 20;

/// The number of IKE frames waiting to be sent at which the controller stops taking unauthenticated
/// IKE messages from the workers.
const IKE_CONGESTED: usize = 1_024;

/// The worker that transmits the frames that the host's kernel sends through the TAP interfaces.
const KERNEL_SENDER: u32 = 0;

/// A command that the controller has queued for the packet-processing worker threads.
#[derive(Debug)]
pub(super) enum PendingCommand {
    /// A command for one worker thread's command ring, with that worker's index.
    Command(u32, WorkerCommand),
    /// New forwarding tables for all worker threads. They refer to SAs, so the commands that
    /// install those SAs must reach the workers first.
    Tables(Arc<Tables>),
    /// The expiry time of a new ownership lease, which lets all worker threads forward traffic. The
    /// commands that remove state left from an earlier period as the active node must reach the
    /// workers first.
    Lease(Nanos),
}

/// A FIFO queue of the commands that the controller has not passed to the worker threads yet.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    commands: VecDeque<PendingCommand>,
    /// The number of frames to transmit among the queued commands, by kind of frame.
    queued_frames: [usize; LANES],
    /// For each worker thread, the outgoing control frames, such as IKE and ARP, that wait only for
    /// room in its command ring. All commands queued before them have been passed on.
    frames: BTreeMap<u32, FrameQueues>,
    /// The number of outgoing control frames that were dropped since the start because too many
    /// waited for a worker.
    pub(super) dropped_frames: u64,
}

impl Backlog {
    /// Appends a command to the controller's queue of commands for the worker threads.
    pub(super) fn push(&mut self, pending: PendingCommand) {
        if let PendingCommand::Command(_, command) = &pending
            && let Some(lane) = lane_of(command)
        {
            let waiting = &mut self.queued_frames[lane as usize];
            if *waiting >= LANE_MAX {
                self.dropped_frames += 1;
                return;
            }
            *waiting += 1;
        }
        self.commands.push_back(pending);
    }

    /// Queues for transmission a frame that the host's kernel sent through a TAP interface. Such a
    /// frame need not wait for any earlier worker command.
    pub(super) fn push_from_kernel(&mut self, side: Side, frame: Box<[u8]>) {
        let frames = self.frames.entry(KERNEL_SENDER).or_default();
        let has_dropped = frames.push(Lane::Kernel, WorkerCommand::Transmit { side, frame });
        self.dropped_frames += u64::from(has_dropped);
    }

    /// Queues the start of an ownership lease after all earlier commands, or updates its expiry
    /// time if it is already queued.
    pub(super) fn begin_lease(&mut self, end: Nanos) {
        let waiting = self.commands.iter_mut().find_map(|command| match command {
            PendingCommand::Lease(end) => Some(end),
            PendingCommand::Command(..) | PendingCommand::Tables(_) => None,
        });
        match waiting {
            Some(waiting) => *waiting = end,
            None => self.push(PendingCommand::Lease(end)),
        }
    }

    /// Cancels the start of an ownership lease that is still queued.
    pub(super) fn end_lease(&mut self) {
        self.commands.retain(|command| !matches!(command, PendingCommand::Lease(_)));
    }

    /// Passes queued commands to the worker threads through `give`, until one is rejected because a
    /// ring is full. `untaken` returns the number of commands that a worker has not yet read from
    /// its ring.
    pub(super) fn flush(
        &mut self,
        untaken: impl Fn(u32) -> usize,
        mut give: impl FnMut(PendingCommand) -> Result<(), PendingCommand>,
    ) {
        for (worker, frames) in self.frames.iter_mut().filter(|(_, frames)| !frames.is_empty()) {
            frames.flush(untaken(*worker), |frame| send_command(&mut give, *worker, frame));
        }
        while let Some(pending) = self.commands.pop_front() {
            let outcome = match pending {
                PendingCommand::Command(worker, command) => {
                    let frames = self.frames.entry(worker).or_default();
                    if let Some(lane) = lane_of(&command) {
                        self.queued_frames[lane as usize] -= 1;
                        self.dropped_frames += u64::from(frames.push(lane, command));
                        frames.flush(untaken(worker), |it| send_command(&mut give, worker, it));
                        continue;
                    }
                    give(PendingCommand::Command(worker, command)).map(|()| frames.record_command())
                }
                pending => give(pending),
            };
            if let Err(pending) = outcome {
                return self.commands.push_front(pending);
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty() && self.frames.values().all(FrameQueues::is_empty)
    }

    /// Returns whether outgoing IKE frames are queued faster than the worker threads can send them.
    pub(super) fn is_ike_congested(&self) -> bool {
        let released: usize = self.frames.values().map(|frames| frames.waiting(Lane::Ike)).sum();
        released + self.queued_frames[Lane::Ike as usize] >= IKE_CONGESTED
    }

    /// Returns whether more than [`WAITING_MAX`] commands are waiting for the worker threads.
    pub(super) fn has_overflowed(&self) -> bool {
        self.commands.len() - self.queued_frames.iter().sum::<usize>() > WAITING_MAX
    }
}

fn lane_of(command: &WorkerCommand) -> Option<Lane> {
    match command {
        WorkerCommand::Transmit { frame, .. } => Some(Lane::of(frame)),
        WorkerCommand::Encrypt { .. } => Some(Lane::Link),
        _ => None,
    }
}

fn send_command(
    give: &mut impl FnMut(PendingCommand) -> Result<(), PendingCommand>,
    worker: u32,
    command: WorkerCommand,
) -> Result<(), WorkerCommand> {
    match give(PendingCommand::Command(worker, command)) {
        Err(PendingCommand::Command(_, command)) => Err(command),
        _ => Ok(()),
    }
}
