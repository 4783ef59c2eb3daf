//! Holdfast's shell: everything around the pure [`holdfast_member::Member`] that touches the world.
//!
//! What it is: configuration, threads, sockets, log files, timers, signals, the operator's CLI.
//! What it is not: it knows no protocol rule. Whatever decides anything lives below, where the
//! simulator can run it.
//!
//! ```text
//!                      +------------------- controller thread -------------------+
//!   members --mTLS---> | transport --MemberMessage-->              --SendMember---> | --> members
//!   operator --unix--> | server    --Operator----->                --Operator---> | --> operator
//!   timerfd ---------> |           --timeout------>  M e m b e r   --Lease------> | --> LeaseCell
//!   storage --wake---> |           --Persisted---->                --Persist----> | --> storage thread (fdatasync)
//!   targets --mTLS---> | notice    --Target------->                --NotifyTarget> | --> targets
//!   RADIUS --UDP-----> | radius    --ServerAnswered-->             --AskServer--> | --> RADIUS servers
//!   pubkey --wake----> |           --JobDone------>                --RunJob-----> | --> public-key and TLS threads
//!   workers --wake---> | rings     --Worker------->                --Worker-----> | --> rings --> workers
//!                      +-----------------------------------------------------------+
//!   all threads --> locks (a mapped file) --> `holdfast guardian` --mTLS--> members, when the daemon is dead
//!   workers --> statistics segment (a mapped file) --> `holdfast drop-reasons`
//! ```
//!
//! Contract:
//! * one clock ([`clock::now`]) for the controller, the workers and the lease;
//! * the inbox is processed before timers, so that an overdue tick never precedes the message
//!   that makes it moot;
//! * a worker is never waited for: what does not fit its ring stays in a bounded backlog;
//! * nothing here prints or logs key material.
#![deny(unsafe_code)]

pub mod checks;
mod child_output;
pub mod chronicle;
pub mod cli;
pub mod clock;
pub mod config;
pub mod controller;
pub mod daemon;
mod deadline;
mod durable;
mod eap_tls;
pub mod exporter;
mod fair_queue;
pub mod founding;
pub mod guardian;
pub mod host;
pub mod host_watch;
pub mod import;
pub mod log;
pub mod notice;
pub mod os;
pub mod pki;
mod plural;
pub mod profiles;
pub mod programs;
mod public_key;
mod radius;
#[cfg(test)]
mod reference;
mod rewound;
mod route;
pub mod server;
mod service;
pub mod settings;
pub mod stats;
pub mod store;
mod swanctl;
mod system;
pub mod target;
mod topology;
pub mod transport;
pub mod worker;
