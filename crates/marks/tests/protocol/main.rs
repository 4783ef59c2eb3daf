//! Tests of real replicators: random histories without leases, and the size of their messages.

#![allow(clippy::expect_used, clippy::panic, reason = "a test reports by panicking")]

mod histories;
mod messages;
mod overload;
mod process;
mod repeats;
mod reports;
mod samples;
