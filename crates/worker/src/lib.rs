//! The datapath worker, compiled for DPDK's buffers and the daemon's ports.
//!
//! This crate is internal to Holdfast and has no stable API.
//!
//! [`holdfast_datapath::Worker`] is generic, so its code is generated in the crate that names its
//! port type. This crate does that once, and exports nothing generic. It can therefore be optimized
//! for speed, while the much larger crate of the programs is optimized for size and build time.
//!
//! ```text
//!   AnyQueue: a DPDK queue pair or a shared interface --[VLANs, bond]--> WorkerBuilder --> PortWorker
//! ```
//!
//! The crate starts no threads and opens no ports.
#![forbid(unsafe_code)]

mod builder;
mod ports;

pub use builder::{ControllerRings, PortWorker, Queues, WorkerBuilder};
pub use ports::AnyQueue;
