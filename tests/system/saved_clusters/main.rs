//! Opens and starts the clusters in `golden/`, which the real programs of earlier releases wrote.
//!
//! `docs/contributing/formats.md` describes the clusters, and how `record.py` saved them.
#![allow(clippy::expect_used, clippy::panic, reason = "a test's helper fails its test")]

#[path = "../../support/common/mod.rs"]
mod common;
mod esp;
mod old_peer;
mod opening;
mod saved;
mod serving;
