//! Replicates each inbound SA's *mark*, its highest authenticated sequence number, in memory. A
//! worker releases a packet once a majority holds its mark, and a successor starts at the marks.
//! This is the inbound half of invariant 2 ("commit before use").
//!
//! The crate is sans-I/O, is internal to Holdfast and has no stable API. The daemon runs a
//! [`Replicator`] on a thread of its own, so packets wait for neither the disk nor the controller.
//!
//! ```text
//!   workers <--MarkCells--> Replicator <--requests, replies--> the other members' replicators
//!                      Order ^      | Report
//!                            |      v
//!                           controller (Raft)
//! ```
//!
//! # Protocol
//!
//! 1. The owner collects the changed marks in numbered *batches*. Every other member mirrors the
//!    owner's table, so a table is identified by its *version*: the owner's term and the batch.
//! 2. A batch is released once a majority has it. Besides the owner, only *registered* processes
//!    count. An owner commits a registration only after that process has acknowledged its table.
//! 3. A new leader asks registered members that meet every majority, and adopts the newest table.
//!    Each of them refuses older terms before it answers. Only the difference is transferred.
//! 4. A joint configuration needs both majorities, and ends only after a batch that was collected
//!    during it has been released.
//!
//! An update carries the amounts by which marks have risen since a version that it names. A member with
//! any other version ignores it, so equal versions still mean equal tables.
//!
//! Messages may be lost, repeated and reordered. No rule depends on a clock.
//!
//! # Why no replay passes
//!
//! Let a packet be released with version `v`. By induction on the terms, every table with a version
//! of at least `v` has the packet's mark, unless the SA's deletion or the retirement of its keys is
//! committed. It remains to show that a later leader reads such a table. The members that it reads
//! and the majority that acknowledged `v` share a member F.
//!
//! * If F has kept running, it acknowledged `v` before it answered, because afterwards it refuses
//!   the older term. Versions never decrease.
//! * If F has restarted, it has forgotten its table and which terms to refuse. It counts only once
//!   an owner that could still commit has sent its current table to the new process. A deposed
//!   owner cannot commit the registration, so it cannot count that process either.
//!
//! Rule 4 carries this argument from one configuration to the next. A mark is also a number that the
//! peer really sent, so the peer's next packet passes.

#![forbid(unsafe_code)]

mod budget;
mod collector;
mod increments;
mod journal;
mod link;
mod message;
mod replicator;
mod table;
mod waits;

pub use message::{MESSAGE_BYTES_MAX, is_message};
pub use replicator::{BATCH_INTERVAL_US, Replicator};

use holdfast_cluster::{Configuration, MemberId, Mutation, mutated};
use holdfast_ipsec::SaId;
use std::collections::BTreeMap;

/// SAs with their marks.
pub type Marks = Vec<(SaId, u64)>;

/// The facts from the applied log that decide when a batch is released.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct View {
    /// The members that mirror the table.
    pub configuration: Configuration,
    /// The registered process of each member.
    pub registered: BTreeMap<MemberId, u64>,
}

impl View {
    /// Returns whether a member's registered process is among those that have `answered` a leader.
    pub fn counts(&self, answered: &BTreeMap<MemberId, u64>, member: MemberId) -> bool {
        let is_registered = |process| self.registered.get(&member) == Some(process);
        answered
            .get(&member)
            .is_some_and(|it| is_registered(it) || mutated(Mutation::UnregisteredRead))
    }

    /// Returns whether the processes that have `answered`, including the leader's, have all marks.
    pub fn is_read(&self, answered: &BTreeMap<MemberId, u64>) -> bool {
        self.configuration.meets_every_majority(|member| self.counts(answered, member))
            || mutated(Mutation::OnlyOwnMarksRead)
    }
}

/// A command from the controller to its [`Replicator`]. Commands must not be lost or reordered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    /// Use this view from now on.
    View(View),
    /// Read the other members' tables as the leader of this term, and report each answer.
    Read(u64),
    /// Stop reading, report [`Report::Adopted`], and replicate the workers' marks. The leader's
    /// claim must be committed.
    Lead,
    /// Stop reading or leading, and release no more packets.
    Follow,
    /// Collect a batch, and report [`Report::Flushed`] with this number once it is released.
    Flush(u64),
    /// Remove the marks of SAs whose deletion is committed.
    Forget(Vec<SaId>),
    /// Add the marks of this member's previous process to the table at the next [`Order::Lead`].
    Inherit(Marks),
}

/// A report from a [`Replicator`] to its controller. Reports must not be lost or reordered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Report {
    /// This member's table is at least as new as that of the given member and process.
    Answered(MemberId, u64),
    /// The marks at which this owner starts, sorted by SA.
    Adopted(Marks),
    /// The given member and process has this owner's table, and may be registered.
    Holds(MemberId, u64),
    /// The given member has stopped answering. [`Report::Holds`] follows if it answers again.
    Silent(MemberId),
    /// The answer to the latest [`Order::Flush`].
    Flushed(u64),
    /// Some recent marks, for display only. Every member reports them, whatever the term.
    Sample(Marks),
    /// A majority still acknowledges batches. This is repeated unless the owner is the only voter.
    Progress {
        /// The average time from collecting a batch until a majority has it, plus half of the time by
        /// which a lack of CPU has postponed the batch.
        wait_us: u64,
        /// The longest wait of a batch in the last one to two minutes.
        longest_us: u64,
        /// The resource that causes most of the wait, unless that is the distance to a majority.
        bottleneck: Option<Bottleneck>,
    },
}

/// A resource whose lack makes packets wait longer for their marks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bottleneck {
    /// The owner's thread uses all of its share of a CPU.
    Cpu,
    /// The link to another member, or that member, cannot take more.
    Link,
}

/// An action that a [`Replicator`] asks its caller to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send a message to another member's replicator, or drop it if there is no connection.
    Send(MemberId, Vec<u8>),
    /// Send a request on a spare connection, on which the reply must also return, because the usual
    /// connections may be stalled. Drop the request if there is no spare connection.
    Repeat(MemberId, Vec<u8>),
    /// Pass a report to the controller, with the term of the last [`Order::Read`].
    Report(u64, Report),
    /// Wake this worker, because some of its packets were released.
    Wake(u32),
}
