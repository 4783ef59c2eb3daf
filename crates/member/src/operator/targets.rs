//! Describes the targets, as `holdfast target list` shows them.

use crate::context::Context;
use crate::member::Member;
use crate::networks::balancing::BackendStatus;
use crate::{Delivery, NoticeState, OpenFlows, TargetReport};
use holdfast_api::{Failure, FailureCode, quoted};
use holdfast_cluster::{MemberId, TargetId};
use holdfast_packet::{MacAddr, Nanos};
use std::net::IpAddr;

/// The status of one load-balancing target (backend), for `holdfast target list`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TargetReply {
    /// The target's ID.
    pub id: TargetId,
    /// The target's configured name.
    pub name: String,
    /// The target's address on the inside network.
    pub address: IpAddr,
    /// The target's configured load-balancing weight.
    pub weight: u32,
    /// Whether the operator is draining the target.
    pub draining: bool,
    /// The seconds until the target's drain deadline, if the drain has one; 0 once the deadline has
    /// passed.
    pub drain_deadline_s: Option<u64>,
    /// The target's MAC address, if resolved.
    pub mac: Option<MacAddr>,
    /// Whether the target answers ARP or neighbour discovery.
    pub up: bool,
    /// Whether packets reach the target unencapsulated or GUE-encapsulated and authenticated.
    pub delivery: Delivery,
    /// The member on whose host the target runs, if any.
    pub member: Option<MemberId>,
    /// The state of the announcement that tells the target (backend server) which member is the
    /// owner.
    pub notice: NoticeState,
    /// Whether the target has failed to acknowledge the announcement of the cluster's owner in
    /// time.
    pub overdue: bool,
    /// The number of this member's owner announcements that the target refused.
    pub refused: u64,
    /// The target's own health report, if recent.
    pub report: Option<TargetReport>,
    /// Whether the target (backend server) passed this member's health check; `None` if there is no
    /// check or no result yet.
    pub serves: Option<bool>,
    /// Whether the target (backend server) may get new flows, because of its health and its
    /// acknowledgement of the owner, or because the cluster fails open.
    pub open: bool,
    /// The number of flows assigned to the target since this member became the owner; 0 on other
    /// members.
    pub connections: u64,
    /// The number of the target's flows that have not ended.
    pub open_flows: OpenFlows,
    /// Whether the target accepts no TCP handshakes in one of its services.
    pub silent: bool,
    /// The MTU of the path to the target, if it is below Ethernet's.
    pub mtu: Option<u16>,
    /// The target's state in all its services; see [`holdfast_api::Target::state`].
    pub state: &'static str,
    /// The reason why the target cannot serve one of its services.
    pub failure: Option<String>,
    /// Whether the target passes the health checks of all its services, if any has a result.
    pub passes_service_checks: Option<bool>,
    /// The longest time that the target's health checks need to notice a failure.
    pub check_delay_ms: u64,
}

impl Member {
    /// Returns the state of a named service's backend, or `None` if there is no such backend. Only
    /// the owner counts flows.
    pub(crate) fn backend_status(&self, id: TargetId) -> Option<BackendStatus> {
        let status = self.tables.balancer.backend_status(id)?;
        Some(BackendStatus { flows: if self.cx.is_owner() { status.flows } else { 0 }, ..status })
    }

    /// Returns the facts about each target, without the verdicts of [`Self::judged_targets`].
    pub(crate) fn target_replies(&self, now: Nanos) -> Vec<TargetReply> {
        let state = self.cx.replica.state();
        let reply = |target: &crate::TargetConfig| {
            let news = self.targets.status(now, target.id);
            let standing = self.targets.eligibility(target.id);
            let deadline = state.drain_deadline(target.id);
            TargetReply {
                id: target.id,
                name: target.name.clone(),
                address: target.address,
                weight: target.weight,
                draining: state.is_draining(target.id),
                drain_deadline_s: deadline.map(|at| at.saturating_sub(self.ike.unix_s(now))),
                mac: self.networks.target(target.hop()),
                up: self.networks.is_target_up(target.hop())
                    && (!target.needs_agent() || self.targets.shows_life(target.id)),
                delivery: target.delivery,
                member: target.member,
                notice: news.map_or(NoticeState::Absent, |news| news.state),
                overdue: news.is_some_and(|news| news.overdue),
                refused: news.map_or(0, |news| news.refused),
                report: news.and_then(|news| news.report),
                serves: news.and_then(|news| news.serves),
                open: standing.follows
                    && (standing.healthy || self.tables.retention().fails_open()),
                connections: if self.cx.is_owner() {
                    self.tables.connections(target.id)
                } else {
                    0
                },
                open_flows: self.targets.open_flows(&self.cx, now, target.id),
                silent: self.targets.is_silent_anywhere(target.id),
                mtu: self.targets.mtu(target.id),
                state: "",
                failure: None,
                passes_service_checks: None,
                check_delay_ms: target.check.as_ref().map_or(0, |it| it.timing.delay_ms()),
            }
        };
        self.cx.config.targets().iter().map(reply).collect()
    }
}

/// Returns the ID of the target `name`, if it exists and this member can propose a change to it.
pub(super) fn changeable_target(cx: &Context, name: &str) -> Result<TargetId, Failure> {
    let targets = cx.config.targets();
    let Some(target) = targets.iter().find(|target| target.name == name) else {
        let names: Vec<&str> = targets.iter().map(|target| target.name.as_str()).collect();
        let next_action = format!("use one of: {}", names.join(", "));
        let message = format!("there is no target {}", quoted(&name));
        return Err(Failure::of(FailureCode::NotFound, &message, &next_action));
    };
    if cx.replica.is_leader() { Ok(target.id) } else { Err(cx.not_owner()) }
}
