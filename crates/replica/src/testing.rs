//! A simulated cluster in virtual time: replicas, their disks and the network between them.
//!
//! It is used by this crate's tests and, with the `testing` feature, by higher layers. A run is
//! fully determined by its seed. After every step the simulation checks that at most one lease is
//! valid and that states are equal at equal indices. On a violation it panics and prints the seed.

// A test harness reports by panicking.
#![allow(clippy::panic, clippy::expect_used, reason = "a test harness reports by panicking")]

mod conditions;
mod connections;
mod disk;
mod machines;
mod network;

pub use conditions::Conditions;
pub use connections::ConnectionConditions;
pub use disk::Disk;
pub use holdfast_packet::testing::Prng;
pub use network::{Network, WAL_KEY};
