//! The targets (backends): owner announcements, health reports and the placement of flows.

pub(crate) mod agents;
pub(crate) mod announcements;
mod overflow;
pub(crate) mod placement;
pub(crate) mod retention;
pub(crate) mod silence;
mod stale_drains;

use crate::config::MemberConfig;
use crate::context::Context;
use crate::replacement::{NewConfig, Subscriber};
use crate::targets::announcements::{Announcements, Eligibility, MarkSecret, TargetStatus};
use crate::targets::overflow::Overflows;
use crate::targets::placement::Placements;
use holdfast_cluster::{Epoch, Owner, TargetId};
use holdfast_datapath::Placement;
use holdfast_packet::Nanos;
use std::sync::Arc;

/// The state of this member's communication with the targets (backend servers), and the placement
/// of their flows.
#[derive(Debug)]
pub(crate) struct Targets {
    notices: Announcements,
    mark_secret: MarkSecret,
    placements: Placements,
    overflows: Overflows,
    silence: silence::Silence,
    /// A digest of the service addresses that were announced to the targets (backend servers).
    addresses_digest: u64,
    stale_drains: stale_drains::StaleDrains,
    /// The earliest time at which the owner next updates the log's record of agents.
    next_agent_round: Nanos,
}

impl Targets {
    /// Creates the state for communicating with the targets (backend servers), with none connected.
    /// The seed must be fresh at every start, because a secret is derived from it.
    pub(crate) fn new(config: &MemberConfig, seed: &[u8; 32]) -> Self {
        Self {
            notices: Announcements::new(config.targets()),
            mark_secret: MarkSecret::draw(seed),
            placements: Placements::default(),
            overflows: Overflows::default(),
            silence: silence::Silence::default(),
            addresses_digest: announcements::addresses_digest(config),
            stale_drains: stale_drains::StaleDrains::default(),
            next_agent_round: Nanos::ZERO,
        }
    }

    /// Returns the target weights and the flow-to-target assignments that this member inherits from
    /// the previous owner.
    pub(crate) fn inherit_connections(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        previous: Option<Owner>,
    ) -> (&[(u64, u32)], Arc<Placement>) {
        self.placements.inherit(cx, now, previous)
    }

    /// Starts announcing this member as the owner to all targets.
    pub(crate) fn begin_ownership(&mut self, now: Nanos, epoch: Epoch) {
        self.notices.begin(now, epoch);
        self.silence.begin_ownership(now);
        self.mark_secret.forget_proposal();
    }

    /// Stops announcing this member as the owner to the targets.
    pub(crate) fn end_ownership(&mut self) {
        self.notices.end();
        self.silence.end_ownership();
    }

    /// Returns the time at which the next announcement of the active node to a target (backend
    /// server) is due, or a target's health report expires.
    pub(crate) fn due(&self) -> Option<Nanos> {
        self.notices.due()
    }

    /// Returns the time at which the owner next collects the flow-to-target assignments from its
    /// workers.
    pub(crate) fn scan_due(&self) -> Nanos {
        self.placements.due()
    }

    /// Returns whether a target (backend server) may get new flows, and with which weight.
    pub(crate) fn eligibility(&self, target: TargetId) -> Eligibility {
        self.notices.eligibility(target)
    }

    /// Returns whether a target's agent is connected to this member.
    pub(crate) fn has_joined(&self, target: TargetId) -> bool {
        self.notices.has_joined(target)
    }

    /// Returns whether a target that cannot be asked by ARP, because it is behind a router, is up.
    pub(crate) fn shows_life(&self, target: TargetId) -> bool {
        self.notices.shows_life(target)
    }

    /// Returns a target's status for the operator.
    pub(crate) fn status(&self, now: Nanos, target: TargetId) -> Option<TargetStatus> {
        self.notices.status(now, target)
    }

    /// Returns the ID of this member's list of flow-to-target assignments; 0 for none.
    pub(crate) const fn list_number(&self) -> u64 {
        self.placements.number()
    }
}

impl Subscriber for Targets {
    fn on_config_replaced(&mut self, cx: &mut Context, now: Nanos, new: &NewConfig<'_>) {
        self.notices.set_targets(now, cx.config.targets());
        self.announce_addresses(now, &cx.config);
        self.find_stale_drains(cx, new.previous_services);
    }

    fn on_state_replaced(&mut self, cx: &mut Context, now: Nanos) {
        self.on_drains_replaced(cx, now);
    }
}
