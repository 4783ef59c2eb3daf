//! Implements `holdfast target list`, `drain` and `undrain`.

use crate::context::Context;
use crate::member::Member;
use crate::networks::balancing::BackendStatus;
use crate::operator::Operations;
use crate::{Delivery, NoticeState, OpenFlows, TargetReport};
use holdfast_api::{Failure, FailureCode, TargetDrain, TargetSet};
use holdfast_cluster::limits::DRAINING_TARGETS_MAX;
use holdfast_cluster::{Command, MemberId, TargetId};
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
    /// Whether the target answers no TCP handshakes in one of its services.
    pub silent: bool,
}

impl Member {
    /// Returns the state of a named service's backend, or `None` if there is no such backend. Only
    /// the owner counts flows.
    pub(crate) fn backend_status(&self, id: TargetId) -> Option<BackendStatus> {
        let status = self.tables.balancer.backend_status(id)?;
        Some(BackendStatus { flows: if self.cx.is_owner() { status.flows } else { 0 }, ..status })
    }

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
            }
        };
        self.cx.config.targets().iter().map(reply).collect()
    }
}

impl Operations {
    /// Starts or stops draining a target. Either cancels the deadline of an earlier drain.
    pub(super) fn set_target(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
        request: &TargetSet,
    ) -> Result<(), Failure> {
        let (name, draining) = (&request.name, request.draining);
        let target = changeable_target(cx, name)?;
        let state = match cx.replica.state().drain_deadline(target) {
            _ if !draining => "accepts new flows",
            Some(_) => "is draining; its drain deadline is cancelled",
            None => "is draining",
        };
        let command = Command::SetTarget { target, draining };
        self.propose_target_change(cx, now, operator, &command, format!("target {name} {state}"))
    }

    /// Drains a target, and moves its remaining flows to other targets at a deadline. `unix_s` is
    /// the current Unix time.
    pub(super) fn drain_target(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        unix_s: u64,
        operator: u64,
        request: &TargetDrain,
    ) -> Result<(), Failure> {
        let (name, in_s) = (&request.name, request.deadline_s);
        let target = changeable_target(cx, name)?;
        let command = Command::DrainUntil { target, unix_s: unix_s.saturating_add(in_s.into()) };
        let text = format!(
            "target {name} is draining; its remaining flows move to other targets in {in_s} s"
        );
        self.propose_target_change(cx, now, operator, &command, text)
    }

    pub(super) fn propose_target_change(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
        command: &Command,
        text: String,
    ) -> Result<(), Failure> {
        let is_undrain = matches!(command, Command::SetTarget { draining: false, .. });
        if !is_undrain && cx.replica.state().draining().len() >= DRAINING_TARGETS_MAX {
            return Err(Failure::of(
                FailureCode::Refused,
                &format!("at most {DRAINING_TARGETS_MAX} drains can exist at the same time"),
                "end other drains, or drain whole targets instead of draining them in each service",
            ));
        }
        self.propose_for(cx, now, operator, command, text)
    }
}

/// Returns the ID of the target `name`, if it exists and this member can propose a change to it.
pub(super) fn changeable_target(cx: &Context, name: &str) -> Result<TargetId, Failure> {
    let targets = cx.config.targets();
    let Some(target) = targets.iter().find(|target| target.name == name) else {
        let names: Vec<&str> = targets.iter().map(|target| target.name.as_str()).collect();
        let next_action = format!("use one of: {}", names.join(", "));
        let message = format!("there is no target {name:?}");
        return Err(Failure::of(FailureCode::NotFound, &message, &next_action));
    };
    if cx.replica.is_leader() { Ok(target.id) } else { Err(cx.not_owner()) }
}
