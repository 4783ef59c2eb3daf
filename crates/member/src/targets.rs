//! The targets (backends): owner announcements, health reports and the placement of flows.

pub(crate) mod announcements;
mod overflow;
pub(crate) mod placement;
pub(crate) mod retention;

use crate::config::TargetConfig;
use crate::targets::announcements::{Announcements, MarkSecret};
use crate::targets::overflow::Overflows;
use crate::targets::placement::Placements;
use holdfast_cluster::Epoch;
use holdfast_packet::Nanos;

/// The state of this member's communication with the targets, and the placement of their flows.
#[derive(Debug)]
pub(crate) struct Targets {
    pub(crate) announcements: Announcements,
    mark_secret: MarkSecret,
    pub(crate) placements: Placements,
    overflows: Overflows,
}

impl Targets {
    /// Creates the state with no target connected. The seed must be fresh at every start, because a
    /// secret is derived from it.
    pub(crate) fn new(targets: &[TargetConfig], seed: &[u8; 32]) -> Self {
        Self {
            announcements: Announcements::new(targets),
            mark_secret: MarkSecret::draw(seed),
            placements: Placements::default(),
            overflows: Overflows::default(),
        }
    }

    /// Starts announcing this member as the owner to all targets.
    pub(crate) fn begin_ownership(&mut self, now: Nanos, epoch: Epoch) {
        self.announcements.begin(now, epoch);
        // A proposal from an earlier ownership may have been lost.
        self.mark_secret.next = Nanos::ZERO;
    }
}
