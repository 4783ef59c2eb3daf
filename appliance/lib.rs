//! The I/O layer of Holdfast, around the sans-I/O state machine [`holdfast_member::Member`].
//!
//! This crate contains the threads, sockets, log files, timers, signals and the
//! operator's CLI. It contains no protocol logic: all such decisions are made in the lower crates,
//! where the simulator can run them.
//!
//! ```text
//!                    +----------------- controller thread ------------------+
//! members --mTLS---> | transport --MemberMessage-->        --SendMember---> | --> members
//! operator --unix--> | server    --Operator------->        --Operator-----> | --> operator
//! timerfd ---------> |           --timeout--------> Member --Lease--------> | --> LeaseCell
//! storage --wake---> |           --Persisted------>        --Persist------> | --> storage thread
//! targets --mTLS---> | agents    --Target--------->        --NotifyTarget-> | --> targets
//! RADIUS --UDP-----> | radius    --ServerAnswered->        --AskServer----> | --> RADIUS servers
//! pubkey --wake----> |           --JobDone-------->        --RunJob-------> | --> pubkey, TLS
//! workers --wake---> | rings     --Worker--------->        --Worker-------> | --> worker rings
//!                    +------------------------------------------------------+
//! all threads --> locks (a mapped file) --> `holdfast guardian` --mTLS--> members, after a crash
//! workers --> statistics segment (a mapped file) --> `holdfast drop-reasons`
//! ```
//!
//! Guarantees:
//! * The controller, the workers and the lease use the same clock ([`common::clock::now`]).
//! * Received input is processed before timers, so an overdue tick never runs before the message
//!   that makes it unnecessary.
//! * The controller never waits for a worker. Commands that do not fit into a worker's ring stay in
//!   a bounded backlog.
//! * This crate never prints or logs key material.
//!
//! This crate is internal to Holdfast and has no stable API.
//!
//! # Example
//!
//! Read a running daemon's counters from its statistics file:
//!
//! ```no_run
//! use holdfast::common::stats::{Segment, path_beside};
//! use std::path::Path;
//!
//! let segment = Segment::read(&path_beside(Path::new("/run/holdfast/holdfast.sock")))?;
//! for counter in segment.counters.iter().filter(|counter| counter.value > 0) {
//!     println!("{}: {}", counter.name, counter.value);
//! }
//! # Ok::<(), holdfast::common::stats::StatsError>(())
//! ```
#![deny(unsafe_code)]

pub mod agent;
pub mod cli;
pub mod common;
pub mod daemon;
pub mod services;

pub use holdfast_config as config;
pub use holdfast_convert as convert;
