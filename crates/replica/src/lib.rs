//! One replica of the cluster's state: raft-rs, a leader lease and a write-ahead log.
//!
//! The crate is sans-I/O: it contains no transport, disk, clock or thread. The caller passes in
//! received bytes, the current time and write completions, and performs the actions that come out
//! as [`Output`]. The crate knows nothing about ESP or IKE; the `cluster` crate defines the
//! replicated state. No other crate uses raft-rs directly.
//!
//! ```text
//!    members                       +-----------------------------+           workers
//!   ------- handle_message ------> |  promise    lease           | --LeaseUntil-->
//!   <------ Output::Send --------- |     |         ^             |
//!                                  |     v         | echoes      |         controller
//!    clock  handle_timeout ------> |  raft-rs  (RawNode)         | --Applied, RoleChanged-->
//!   <------ poll_timeout --------- |     |                       | <--- propose, transfer_to
//!                                  |     v  Ready                |
//!    disk   persisted(n) --------> |  store -> cluster::State    |
//!   <------ Output::Persist ------ |                             |
//!     |                            +-----------------------------+
//!     '--- wal::WalWriter encrypts and checksums; wal::recover reads the log or rejects it
//! ```
//!
//! The crate is internal to Holdfast and has no stable API.
//!
//! # Example
//!
//! A cluster of one member elects itself and applies the first entry of its term.
//!
//! ```
//! use holdfast_cluster::{Incarnation, MemberId};
//! use holdfast_packet::Nanos;
//! use holdfast_replica::{Config, Output, Recovered, Replica, Role, Timing};
//!
//! let config = Config::new(MemberId(1), vec![MemberId(1)], Timing::DEFAULT, Incarnation(1));
//! let mut replica = Replica::new(config, Recovered::default(), Nanos::ZERO)?;
//! for now in (0..1_000).map(Nanos::from_ms) {
//!     replica.handle_timeout(now);
//!     while let Some(output) = replica.poll_output() {
//!         // A real caller writes the batch to disk first, and also sends messages.
//!         if let Output::Persist(batch) = output {
//!             replica.persisted(now, batch.number);
//!         }
//!     }
//! }
//! assert_eq!(replica.status().role, Role::Leader);
//! assert!(replica.state().applied() >= 1);
//! # Ok::<(), holdfast_replica::ReplicaError>(())
//! ```
//!
//! # Requirements for the caller
//!
//! * After every call, drain [`Replica::poll_output`] and perform the outputs in order.
//! * `now` must be monotonic, must be read after the accompanying input was received, and must come
//!   from a clock that keeps running while the machine is suspended (`CLOCK_BOOTTIME`).
//! * Pass in all received messages before calling [`Replica::handle_timeout`].
//! * Store write batches in order and report each batch with [`Replica::persisted`].
//! * Use a separate thread to encode a local snapshot, to decode a snapshot from the leader
//!   ([`SnapshotData`]) and to drop [`Superseded`] values. This work takes longer than a lease
//!   lasts.
//! * If a member's process is proven dead, report it with [`Replica::process_died`]. This ends the
//!   promise not to vote for another leader that was given to that process.
//! * Before a leader takes ownership, check [`Replica::continuity`], because disks may have been
//!   restored from a backup.
//! * A panic must terminate the process. raft-rs panics when its invariants are violated (by a disk
//!   that lost synced data, or by a bug). The one foreseeable case yields [`Output::Halted`]
//!   instead.
//!
//! # Guarantees
//!
//! * Two members never hold a lease at the same time. See [`lease`] for the proof.
//! * A follower acknowledges entries only after it has stored them. See `ready.rs`.
//! * Only the leader proposes. Proposals are never forwarded, so they are never duplicated.
//! * Membership changes one step at a time by joint consensus, and a new member starts as a learner
//!   (see the `members` module). [`Output::MembersChanged`] lists the members to connect to.
//! * Members advertise their feature level, which determines what may be written to the log (see
//!   the `level` module of `cluster`).
//! * The number of members, the bytes in flight, the uncommitted bytes, the overdue ticks and the
//!   length of the log are all bounded.
//! * Batches, entries and snapshots contain keys. They are encrypted by [`wal`] and redacted in
//!   `Debug` output. A deleted key is gone from every file after [`Compaction::key_erasure_ms`].
//!   Freed file system blocks are not overwritten, but their contents are encrypted. In memory,
//!   raft-rs keeps entries in plaintext; they are zeroized when compaction drops them, except for
//!   copies in messages.
#![forbid(unsafe_code)]

mod addresses;
mod compaction;
mod config;
mod continuity;
mod crash_reports;
mod divergence;
mod duplicates;
mod election_order;
mod envelope;
mod force;
#[rustfmt::skip]
mod generated;
pub mod lease;
mod lease_ends;
mod log_keys;
mod mark_holders;
mod members;
mod message_bytes;
mod migration;
mod origin;
mod output;
pub mod pair;
mod peers;
mod ready;
mod replica;
mod snapshot_data;
mod store;
mod superseded;
mod terms;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod timing;
pub mod wal;

pub use addresses::LinkAddresses;
pub use config::{Compaction, Config, ProposeError, ReplicaError, TransferError};
pub use continuity::Continuity;
pub use envelope::{ENVELOPE_BYTES_MAX, MessageError};
pub use force::force_quorum;
pub use mark_holders::MarkHolders;
pub use message_bytes::MessageBytes;
pub use output::{
    Checkpoint, EntryKind, HardState, Lane, LogEntry, Output, Recovered, Role, SnapshotImage,
    WriteBatch,
};
pub use replica::{MemberProgress, ProposalId, Replica, Status};
pub use snapshot_data::SnapshotData;
pub use superseded::Superseded;
pub use timing::{Timing, TimingError};

/// The maximum number of members in a cluster. More members do not benefit Raft, and each
/// additional rank lengthens the staggered election timeouts.
pub const MEMBERS_MAX: usize = 7;
