//! A simulated cluster in virtual time: members, workers, disks, networks, peers and targets.
//!
//! This crate's tests and the simulator are built on this module. It runs the same
//! [`Member`](crate::Member) and [`Worker`](holdfast_datapath::Worker) as the daemon and simulates
//! everything around them. Faults are injected through the methods of [`World`]. The simulation is
//! not fast, and it does not model the timing of any real network.
//!
//! ```text
//!                          management network (delay, loss, partitions)
//!                   .----------------+-----------------+------------------.
//!               +---+----+       +---+----+        +---+----+
//!               | Node 1 |       | Node 2 |        | Node 3 |     Member + Workers + Disk
//!               +-+----+-+       +-+----+-+        +-+----+-+
//!   outside Lan ==+====|==========+=====|===========+=====|====== Peer (IKE, ESP)
//!   inside Lan  =======+================+=================+====== Targets
//!
//!   World::step(): the next event (message, frame, write, deadline) -> the nodes it affects
//!                  -> Checks: one owner, no nonce reuse, no replays
//! ```
//!
//! A [`World`] is deterministic: its behavior depends only on its [`Setup`], whose seed every test
//! prints.

mod aggregation;
mod checks;
mod clock;
mod controller;
mod crowd;
mod disk;
mod dual_stack;
mod faults;
mod guardian;
mod host;
mod impairment;
mod lan;
mod login;
mod netem;
pub(crate) mod nic;
mod node;
mod peer;
mod radius;
mod random;
mod settings;
mod world;

pub use checks::{Checks, Violation};
pub use clock::Clock;
pub use controller::ControllerWork;
pub use crowd::CrowdCounts;
pub use disk::Disk;
pub use faults::DiskHealth;
pub use holdfast_datapath::{DropReason, HELD_PACKETS_MAX};
pub use host::Target;
pub use impairment::{Damage, Directions, Impairment};
pub use lan::{Attachment, Lan};
pub use login::Login;
pub use netem::{Network, Weather};
pub use nic::{Driver, KeyUpdate, SpiRules};
pub use node::{Node, RunState};
pub use peer::Peer;
pub use radius::INTERIM_S;
pub use random::Random;
pub use settings::{setting, settings_of, traffic_of};
pub use world::{BEYOND, GATEWAY, HOST, PEERS_MAX, SERVICE, Setup, World};
