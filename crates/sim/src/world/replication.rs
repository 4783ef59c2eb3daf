//! A simulated machine's thread for the replay marks, which keeps running while the controller stalls.

use super::World;
use holdfast_cluster::MemberId;
use holdfast_ipsec::SaId;
use holdfast_marks::{Order, Output, Replicator};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, VecDeque};

/// The path of the messages about marks in one direction between two members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MarksLink {
    /// The messages share the management network and its faults.
    Shared,
    /// The messages that are sent from now on are lost.
    Cut,
    /// The messages take this many microseconds, even if the management network is partitioned.
    Separate(u64),
}

impl World {
    /// Sets the path of the messages about marks from one member to another.
    pub fn set_marks_link(&mut self, from: MemberId, to: MemberId, link: MarksLink) {
        match link {
            MarksLink::Shared => self.marks_links.remove(&(from, to)),
            _ => self.marks_links.insert((from, to), link),
        };
    }

    /// Sets the path of all messages about marks to a member.
    pub fn set_marks_links_to(&mut self, to: MemberId, link: MarksLink) {
        let members: Vec<_> = self.nodes.keys().copied().collect();
        members.into_iter().for_each(|from| self.set_marks_link(from, to, link));
    }

    /// Sets the path of all messages about marks from a member.
    pub fn set_marks_links_from(&mut self, from: MemberId, link: MarksLink) {
        let members: Vec<_> = self.nodes.keys().copied().collect();
        members.into_iter().for_each(|to| self.set_marks_link(from, to, link));
    }

    pub(super) fn link_of(&self, from: MemberId, to: MemberId, message: &[u8]) -> MarksLink {
        let link = self.marks_links.get(&(from, to)).copied();
        link.filter(|_| holdfast_marks::is_message(message)).unwrap_or(MarksLink::Shared)
    }
}

#[derive(Debug)]
pub(super) enum Task {
    Order(Order),
    Message(MemberId, Vec<u8>),
}

#[derive(Debug)]
pub(super) struct MarkThread {
    process: u64,
    replicator: Replicator,
    /// The replicators of the machine's earlier processes, whose answers may still release packets.
    ended: BTreeMap<u64, Replicator>,
    tasks: VecDeque<Task>,
    /// The replicator's deadline on the machine's clock.
    due: Option<Nanos>,
    pub(super) is_stalled: bool,
}

impl MarkThread {
    pub(super) const fn new(process: u64, replicator: Replicator) -> Self {
        Self {
            process,
            replicator,
            ended: BTreeMap::new(),
            tasks: VecDeque::new(),
            due: None,
            is_stalled: false,
        }
    }

    pub(super) fn remember(&mut self, previous: Self) {
        self.ended = previous.ended;
        self.ended.insert(previous.process, previous.replicator);
    }

    /// Returns the mark that a process has, or had when it ended, if it ran on this machine.
    pub(super) fn mark_of(&self, process: u64, sa: SaId) -> Option<u64> {
        let is_current = process == self.process;
        let replicator = if is_current { &self.replicator } else { self.ended.get(&process)? };
        Some(replicator.mark(sa))
    }

    pub(super) fn mark_count(&self) -> usize {
        self.replicator.mark_count()
    }

    pub(super) fn push(&mut self, task: Task) {
        self.tasks.push_back(task);
    }

    /// Notes that a worker has queued packets.
    pub(super) fn wake(&mut self) {
        self.due = self.replicator.poll_timeout();
    }

    pub(super) fn due(&self) -> Option<Nanos> {
        self.due.filter(|_| !self.is_stalled)
    }

    /// Does the work that is due at the machine's time `local`, and returns the next output.
    pub(super) fn poll(&mut self, local: Nanos) -> Option<Output> {
        if !self.is_stalled && (!self.tasks.is_empty() || self.due.is_some_and(|due| due <= local))
        {
            for task in self.tasks.drain(..) {
                match task {
                    Task::Order(order) => self.replicator.handle_order(local, order),
                    Task::Message(from, bytes) => {
                        assert!(self.replicator.handle_message(local, from, &bytes))
                    }
                }
            }
            self.replicator.advance(local);
            self.wake();
        }
        self.replicator.poll_output()
    }
}
