//! A deterministic simulator that runs whole clusters in virtual time and injects faults.
//!
//! From one `u64` seed, the simulator derives a cluster, its environment and a list of faults, runs
//! them, and checks the invariants. The cluster consists of the daemon's own `Member` and `Worker`
//! inside a [`world::World`]. This crate is internal to Holdfast and has no stable API, and no
//! product code depends on it.
//!
//! All times are virtual. They show what the protocols cost (detection, agreement, round trips),
//! not what a real CPU adds.
//!
//! ```text
//!   seed --> Plan { cluster, faults } --> run: connect -> safety -> heal -> liveness --> Outcome
//!                     |                    random faults and fault series    |
//!                     '-- keep(numbers) <-- shrink <------- fails? ----------'
//! ```
//!
//! # Example
//!
//! [`run()`] runs the [`Plan`] of a seed. A test can also inject its own faults:
//!
//! ```
//! use holdfast_sim::world::{Setup, World};
//!
//! let mut world = World::new(Setup { seed: 7, ..Setup::default() })?;
//! world.run_until(10_000, |world| world.owner().is_some()).ok_or("no owner")?;
//! let first = world.owner().ok_or("no owner")?;
//!
//! world.kill(first);
//! let has_new_owner = |world: &World| world.owner().is_some_and(|owner| owner != first);
//! world.run_until(10_000, has_new_owner).ok_or("no failover")?;
//! assert!(world.checks().violations().is_empty());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Checks
//!
//! After every step:
//!
//! * At most one member holds a lease, and no other member forwards a packet or sends from the
//!   common or inside address.
//! * No sequence number is used twice for encryption under one SA.
//! * No inner packet is forwarded twice.
//! * A registered majority holds the mark of each forwarded request, unless its SA is exempt, and no
//!   owner resumes an SA below such a request.
//! * Only ESP, IKE and ARP leave on the outside network, and they contain no cleartext.
//! * Only packets that match the tunnel's traffic selectors leave on the inside network.
//! * A retransmitted IKE message is identical to the original, and no IKE IV repeats.
//!
//! Every few hundred steps, and at the end:
//!
//! * Members have the same state at the same applied index, even if they reach it at different
//!   times.
//! * The owner knows every Child SA that was confirmed to a peer, until the SA is deleted.
//! * No queue exceeds its limit.
//!
//! Within [`LIVENESS_MS`] after all faults are healed, every peer must have a tunnel that carries
//! traffic in both directions, and a response to every IKE request.
//!
//! In one plan in four, peers also log in with certificates and passwords, and owners die during
//! the logins. In one plan in four, operators change the cluster-wide configuration during the
//! faults. At the end, all members must use the same revision, each change that was reported as
//! done must be a revision, a change that one member cannot use must be rejected, and the next
//! change must succeed.
//!
//! In one plan in five, the cluster has named services, access rules and groups, and an operator
//! changes them during the faults. Each packet that the owner forwards must be allowed by the rules
//! and go to a target of its service, and no flow may move to another target without a
//! [`Cause`](world::Cause).
//!
//! Nearly every seed also runs a [`Drill`] on a separate cluster. For one seed in four, the drill
//! is a lasting partial failure of a port, a replication link or a disk, and checks that an owner
//! that cannot serve steps down (invariant 4). For one seed in five, it changes access rights while
//! the ownership moves, and checks that revoked peers are cut off (invariant 7).
//!
//! One seed in five then grows, shrinks, replaces and renumbers the members of a further cluster
//! during random faults. A message arrives only if its sender knows the receiver's present address,
//! and every change must complete after the faults have healed (invariant 9). Whenever a member of
//! three or more has said OK for three seconds, the peers must be served, also after one machine is
//! switched off (invariant 8).
//!
//! One seed in four takes a further cluster through crashes, restored backups and a forced quorum, each
//! in the middle of an IKE exchange. Its gateway may initiate and rekey, and its peers may ignore
//! requests or refuse rekeys.
//!
//! One seed in six also kills the owner of a client that [refuses rekeys](refusers), which must be
//! answered again within three seconds. One seed in eight plays its faults once more with sites that
//! refuse rekeys, which must keep their SAs unless the cluster had to retire its keys.
//!
//! Three plans in ten start at the feature level of the previous release, and most of them raise the level
//! during the faults. One plan in four sets or changes `replay_sync`. In every second plan, the
//! replication of marks stalls or is cut while Raft still works.
//!
//! One seed in ten has a different plan, whose cluster grows from one member and has an idle tunnel.
//!
//! # The virtual outage
//!
//! The outage lasts from the kill of the owner until a peer first receives a reply to a request
//! that it sent after the kill. It is measured only in clusters with `default` timing that had no
//! other fault from [`QUIET_MS`] before the kill until that reply. It has four parts ([`Outage`]):
//!
//! | Part | From | To | Determined by |
//! |---|---|---|---|
//! | detect | the kill | the successor is leader | the first survivor's election timeout (35 ms), minus the age of the last heartbeat (0 to 5 ms), plus two round trips and the syncs of the votes |
//! | agree | the successor is leader | it owns and announces the address | one commit: a sync of 0.1 to 2.1 ms on two members and a round trip of 0.1 to 1.1 ms |
//! | wait | the successor owns | the first answered request is sent | see below |
//! | serve | that request | its reply | four LAN hops and the replication of its mark |
//!
//! `holdfast-sim --seeds N` prints the percentiles of each part.
//!
//! The wait comes from the traffic pattern: peers send one request every 2 to 16 ms, and the first one
//! that reaches the successor is answered. An exempt SA needs a rekey first.
//!
//! # Guarantees and assumptions
//!
//! * A run depends only on its [`Plan`], and a plan depends only on its seed. Two runs give the
//!   same [`Outcome::trace_hash`].
//! * Clocks drift and jump forward only as far as the lease tolerates. Arbitrary clock faults are
//!   not simulated. A paused machine's clock stops, and the checks tolerate its stale lease only
//!   until that lease ends.
//! * Disks are rolled back, singly or all at once. A member whose disk is rolled back alone may
//!   exit, because the leader knows what the member had acknowledged. If only one member is left,
//!   the operator forces a quorum.
#![forbid(unsafe_code)]

pub use holdfast_cluster::Mutation;

mod act;
mod bgp;
mod campaign;
mod configure;
mod disasters;
mod draw;
mod drill;
mod growth;
mod lifecycle;
pub mod line_rate;
mod marks;
mod nat;
mod outage;
mod plan;
pub mod refusers;
mod run;
mod series;
mod services;
mod shrink;
pub mod week;
pub mod world;

pub use bgp::run as run_bgp;
pub use campaign::{Campaign, Report, campaign, first_catch};
pub use configure::Change;
pub use drill::{AccessChange, Drill, PartialFailure};
pub use outage::Outage;
pub use plan::{Action, Difference, Fault, Plan};
pub use run::{LIVENESS_MS, Outcome, QUIET_MS, run, run_verbose};
pub use services::Settings;
pub use shrink::shrink;
