//! The parameters of the simulated environment.

use super::ConnectionConditions;
use crate::{Compaction, Timing};
use holdfast_cluster::MemberId;
use std::collections::BTreeSet;

/// The parameters of the simulated environment. Times are in microseconds of global simulation
/// time.
#[derive(Clone, Debug)]
pub struct Conditions {
    /// The Raft election timing of the simulated cluster members.
    pub timing: Timing,
    /// The simulated members' log compaction thresholds.
    pub compaction: Compaction,
    /// The minimum and maximum delay of a message in the simulated network.
    pub delay_us: (u64, u64),
    /// The number of messages per thousand that the simulated network loses.
    pub loss_per_mille: u64,
    /// The minimum and maximum duration of a synced write on a simulated disk.
    pub sync_us: (u64, u64),
    /// The maximum drift of a simulated member's clock in either direction, in parts per million.
    pub drift_ppm: u64,
    /// Whether a simulated member learns that a Raft snapshot that it sent was lost, as it does
    /// when a connection breaks.
    pub reports_lost_snapshots: bool,
    /// Whether a new Raft leader in the simulation proposes to become the owner (active node), as
    /// the `member` layer does.
    pub take_ownership: bool,
    /// The simulated members that vote but never become the active node.
    pub witnesses: BTreeSet<MemberId>,
    /// The highest cluster feature level that the simulated members' configuration allows.
    pub level_max: u32,
    /// Whether the simulated cluster's feature level rises only on an operator's command.
    pub manual_level_raise: bool,
    /// The model of the TCP connections between simulated members, or `None` to deliver each
    /// message independently.
    pub connections: Option<ConnectionConditions>,
}

impl Default for Conditions {
    /// Returns the simulation parameters for a quiet LAN, a good SSD and ordinary clock drift.
    fn default() -> Self {
        Self {
            timing: Timing::DEFAULT,
            compaction: Compaction::default(),
            delay_us: (50, 150),
            loss_per_mille: 0,
            sync_us: (200, 600),
            drift_ppm: 100,
            reports_lost_snapshots: true,
            take_ownership: true,
            witnesses: BTreeSet::new(),
            level_max: u32::MAX,
            manual_level_raise: false,
            connections: None,
        }
    }
}
