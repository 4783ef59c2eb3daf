//! The deterministic simulator: whole clusters in virtual time, with everything going wrong.
//!
//! What it is: from one `u64` seed, a cluster (the daemon's own `Member` and `Worker`, in the world
//! of `holdfast_member::testing`), its surroundings and a list of faults; a run of it; and the
//! verdict of the checkers. Development only: no product depends on it.
//! What it is not: fast or slow like any real machine. Its milliseconds are virtual: they tell what
//! the rules cost (detection, agreement, round trips), not what a processor adds.
//!
//! ```text
//!   seed --> Plan { cluster, faults } --> run: connect -> safety -> heal -> liveness --> Outcome
//!                     |                    faults at will, and in series     |
//!                     '-- keep(numbers) <-- shrink <------- fails? ----------'
//! ```
//!
//! # What is checked
//!
//! After every step: at most one member holds a lease, and nobody else sends from the common or
//! inside address or passes a packet on; no (SA, sequence number) is sealed twice; no inner packet
//! is passed on twice; nothing but ESP, IKE and ARP leaves outside, and no clear text in it; inside
//! only what the tunnel's selectors allow; a repeated IKE message is the identical one, and no IV of IKE repeats. Every few
//! hundred steps and at the end: equal applied index, equal state, also over time; the owner knows
//! every Child SA of which its peer was told, until it is deleted; queues keep their bounds. At the
//! end: every peer has a tunnel that carries traffic in both directions, and an answer to whatever it asks by IKE,
//! within [`LIVENESS_MS`] of the healing. In every fourth plan peers log in by certificate and password beside those with a
//! key, and owners die in the middle of that. In every fourth plan the members share their configuration, which operators
//! change meanwhile: at the end all members use the same revision, each change that was said to be done is one, what one
//! member cannot use is refused, and the next change goes through.
//!
//! Nearly every seed also runs a [`Drill`] on a cluster of its own. For one seed in four that is a lasting partial failure
//! of a port, a replication link or a disk, with the liveness check of invariant 4. For one in five it is a change of
//! who has access while the ownership moves, with the check of invariant 7.
//!
//! # The virtual outage
//!
//! From the kill of the owner to the first answer a peer receives to a request it sent after the
//! kill, in clusters with `default` timing in which nothing else was wrong for
//! [`QUIET_MS`] before and nothing else went wrong until that answer. It has four parts ([`Outage`]):
//!
//! | part | from | to | what decides, and how long (half of them within, 99 % within) |
//! |---|---|---|---|
//! | detect | the kill | the successor leads | the election timeout of the first of those that are left, 35 ms, less the age of the last heartbeat (0 to 5 ms), and two round trips with the votes' syncs (36, 40 ms; once in 583 kills 147 ms: the first asked in vain, and who came next was not ready) |
//! | agree | it leads | it owns and announces | one commit: a sync of 0.1 to 2.1 ms at two members, a round trip of 0.1 to 1.1 ms (3, 6 ms) |
//! | wait | it owns | the first request that is answered is sent | see below (10, 127 ms) |
//! | serve | that request | its answer | four ways through local networks (0.3, 0.5 ms) |
//!
//! Seen in 583 such kills of 3000 seeds. What a bare cluster of three with the disks and networks of
//! `replica`'s tests shows from the crash to a committed owner is 33 and 38 ms. The wait is not the
//! cluster's: peers ask once in 2 to 16 ms, and these SAs are a tenth of a second old, so their
//! numbers lie in the ambiguous zone. The first request met there begins a renewal (two commits and two
//! round trips) and the first one sent with the new SA is answered: two intervals, mostly. With policy
//! `strict` nobody renews: such a peer counts its way out, one number per interval, and is behind every
//! outage above 90 ms.
//!
//! # Contract
//!
//! * A run is a function of its [`Plan`], and a plan of its seed: two runs give the same
//!   [`Outcome::trace_hash`].
//! * Clocks drift within what the lease allows for, and jump forward only where it allows for it; a clock that runs wild
//!   is not simulated. That of a paused machine stands still, and what that excuses ends with the lease it had.
//! * Disks go back to an earlier state, alone or all at once. One that is put back alone may end its member, whose
//!   leader knows what it had acknowledged.
#![forbid(unsafe_code)]

pub use holdfast_cluster::Mutation;

mod act;
mod campaign;
mod configure;
mod draw;
mod drill;
pub mod line_rate;
mod outage;
mod plan;
mod run;
mod series;
mod shrink;

pub use campaign::{Campaign, Report, campaign, first_catch};
pub use configure::Change;
pub use drill::{AccessChange, Drill, PartialFailure};
pub use outage::Outage;
pub use plan::{Action, Difference, Fault, Plan};
pub use run::{LIVENESS_MS, Outcome, QUIET_MS, run, tell};
pub use shrink::shrink;
