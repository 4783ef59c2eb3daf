//! Builds the replies to status requests.

use crate::event::FAILING_OPEN;
use crate::limits;
use crate::member::Member;
use crate::operator::{
    ChildSaReply, ClusterStatusReply, MemberReply, MemberRole, MemberStanding, Problem,
    StatusReply, TakeoverReadiness, TargetReply,
};
use crate::plural::counted;
use crate::succession::latency::LATENCY_ADVICE;
use crate::succession::membership::member_change;
use crate::targets::announcements::NoticeState;
use holdfast_cluster::{ChildRecord, MemberId, Occasion};
use holdfast_crypto::{AeadAlgorithm, Composition};
use holdfast_ipsec::Encapsulation;
use holdfast_packet::{Nanos, Side};
use holdfast_replica::Role;
use std::collections::BTreeSet;

impl Member {
    pub(crate) fn status(&self, now: Nanos) -> StatusReply {
        let state = self.cx.replica.state();
        let readiness = self.readiness();
        let addresses = self.cx.config.addresses();
        StatusReply {
            member: self.cx.config.id,
            role: self.role(now),
            lease_until: self.cx.replica.lease_until(now).filter(|_| self.cx.is_owner()),
            common: self.cx.config.address(Side::Outside),
            further_commons: addresses.into_iter().flat_map(|own| own.commons().skip(1)).collect(),
            inside: self.cx.config.address(Side::Inside),
            outside_up: self.succession.is_port_up(Side::Outside),
            inside_up: self.succession.is_port_up(Side::Inside),
            problems: self.problems(now),
            cluster: self.cluster_status(now),
            ike_sas: state.ike_sas().len(),
            child_sas: state
                .children()
                .take(limits::STATUS_CHILDREN_MAX)
                .map(|child| self.child_reply(child, &readiness))
                .collect(),
            child_sas_total: state.children().len(),
            // Readiness is the same for all SAs.
            child_sas_ready: if readiness.ready { state.children().len() } else { 0 },
            targets: self.target_replies(now),
        }
    }

    fn role(&self, now: Nanos) -> MemberRole {
        if self.cx.is_owner() {
            return MemberRole::Owner;
        }
        match self.cx.replica.role() {
            _ if self.cx.ownership.claim().is_some() => MemberRole::Candidate,
            _ if self.succession.is_quarantined(now) => MemberRole::Quarantined,
            _ if self.cx.config.is_witness() => MemberRole::Witness,
            Role::Candidate | Role::Leader => MemberRole::Candidate,
            Role::Follower => MemberRole::Standby,
        }
    }

    pub(crate) fn cluster_status(&self, now: Nanos) -> ClusterStatusReply {
        let status = self.cx.replica.status();
        let state = self.cx.replica.state();
        let members = self.cx.replica.configuration().members().into_iter().map(|id| {
            let progress = status.members.iter().find(|member| member.id == id);
            let this = id == self.cx.config.id;
            let leads = status.leader == Some(id);
            MemberReply {
                id,
                this,
                leader: leads,
                // A follower hears only from its leader.
                reachable: progress.map_or(this || leads, |member| member.active),
                matched_index: progress.map(|member| member.matched),
                witness: self.cx.replica.is_witness(id),
                standing: self.standing(id),
                address: state.membership().record(id).map(|record| record.address.clone()),
                fitness: if this {
                    (!self.cx.config.is_witness()).then(|| self.own_fitness())
                } else {
                    self.succession.fitness_of(now, id)
                },
                unready_sas: if this {
                    self.sas.left_to_warm() as u64
                } else {
                    self.succession.unready_sas_of(id)
                },
                told: self
                    .cx
                    .replica
                    .advertised_version(id)
                    .map(|(release, level)| (release.to_owned(), level)),
                round_trip_ns: self.succession.round_trip_between_ns(
                    &self.cx,
                    now,
                    self.cx.config.id,
                    id,
                ),
            }
        });
        ClusterStatusReply {
            succession: self.cx.config.succession.clone(),
            member: self.cx.config.id,
            incarnation: self.cx.config.incarnation,
            term: status.term,
            leader: status.leader,
            commit_index: status.commit,
            applied_index: status.applied,
            owner: state.owner(),
            owner_since: self.cx.ownership.since(),
            members: members.collect(),
            successors_ready: self
                .succession
                .successors(&self.cx, now)
                .map(|successors| successors.ready),
            level: state.membership().level(),
            level_held_back: self.cx.replica.level_held_back(),
            generation: state.membership().generation(),
            change: member_change(&self.cx),
            retired: state.membership().retired().collect(),
            state_hash: state.hash(),
            refusals: self.operations.refusals(),
        }
    }

    fn standing(&self, id: MemberId) -> MemberStanding {
        let configuration = self.cx.replica.configuration();
        if configuration.voters.contains(&id) {
            MemberStanding::Voter
        } else if configuration.learners.contains(&id) {
            MemberStanding::Learner
        } else {
            MemberStanding::Leaving
        }
    }

    pub(crate) fn child_reply(
        &self,
        child: &ChildRecord,
        readiness: &TakeoverReadiness,
    ) -> ChildSaReply {
        let parameters = &child.parameters;
        let esn = if parameters.esn { ", ESN" } else { "" };
        let encapsulation = match parameters.encapsulation {
            Encapsulation::Esp => "",
            Encapsulation::Udp { .. } => ", in UDP",
        };
        ChildSaReply {
            inbound_spi: parameters.inbound_spi,
            outbound_spi: parameters.outbound_spi,
            ike_spi: child.ike,
            connection: parameters.connection.clone(),
            peer: parameters.remote,
            suite: format!("{}{esn}{encapsulation}", name_of(parameters.inbound_key.algorithm())),
            mode: parameters.mode,
            local: parameters.selectors.local.clone(),
            remote: parameters.selectors.remote.clone(),
            outbound_granted_end: child.outbound_high,
            inbound_floor: child.floor,
            inbound_horizon: child.horizon,
            takeover: readiness.clone(),
            policy: self.cx.config.policy(&parameters.connection),
            continuity: self.cx.is_owner().then(|| self.sas.continuity(parameters.inbound_spi)),
            traffic: None,
        }
    }

    pub(crate) fn target_replies(&self, now: Nanos) -> Vec<TargetReply> {
        let state = self.cx.replica.state();
        let reply = |target: &crate::TargetConfig| {
            let news = self.targets.news(now, target.id);
            let standing = self.targets.standing(target.id);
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
                    && (target.behind.is_none() || self.targets.has_joined(target.id)),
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
            }
        };
        self.cx.config.targets().iter().map(reply).collect()
    }

    /// Returns whether a successor could adopt the committed records now. The other members must
    /// form a majority without this member.
    pub(crate) fn readiness(&self) -> TakeoverReadiness {
        let status = self.cx.replica.status();
        let configuration = self.cx.replica.configuration();
        let all = configuration.members().len();
        if !self.cx.replica.is_leader() {
            let reason = match status.leader {
                Some(leader) => {
                    format!(
                        "SA state is replicated; to see whether a standby is ready to take over, run this command on the leader, member {leader}"
                    )
                }
                None => "SA state is replicated, but no standby can take over until the cluster has elected a leader".to_owned(),
            };
            return TakeoverReadiness { ready: status.leader.is_some(), reason };
        }
        let others = status.members.iter().filter(|member| member.id != self.cx.config.id);
        let active: BTreeSet<_> =
            others.filter(|member| member.active).map(|member| member.id).collect();
        let connected = active.len();
        let majority = configuration.reached(|id| active.contains(&id).then_some(())).is_some();
        let full = active.iter().any(|id| !self.cx.replica.is_witness(*id));
        let ready = majority && full;
        let reason = if majority && !full {
            "SA state is replicated, but no failover is possible: only witnesses are connected, and a witness cannot take over"
                .to_owned()
        } else if ready {
            format!(
                "SA state is replicated; other members connected: {connected} of {}",
                all.saturating_sub(1)
            )
        } else {
            let quorum = all / 2 + 1;
            format!(
                "SA state is replicated, but no failover is possible: too few other members are connected to form a majority without this member ({connected} connected, {quorum} needed)"
            )
        };
        TakeoverReadiness { ready, reason }
    }

    /// Returns the current problems, worst first.
    fn problems(&self, now: Nanos) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut add = |what: String, next_action: &str| {
            problems.push(Problem { what, next_action: next_action.to_owned() });
        };
        self.lease_problems(now, &mut add);
        for side in Side::ALL.into_iter().filter(|side| !self.succession.is_port_up(*side)) {
            add(
                format!("the {} port has no link", side.name()),
                "check the cable, the switch port and the NIC driver",
            );
        }
        for worker in self.succession.stalled_workers() {
            add(
                format!("worker {worker} has stopped polling"),
                "check whether another process uses the worker's CPU, then restart this member",
            );
        }
        let own = self.cx.config.id;
        let configuration = self.cx.replica.configuration();
        if configuration.is_empty() {
            add(
                "this member is waiting to join and has not heard from the cluster yet".to_owned(),
                "run `holdfast cluster add` or `holdfast cluster replace` on the owner, and check the members' addresses",
            );
        } else if !configuration.voters.contains(&own) && !configuration.learners.contains(&own) {
            add(
                "this member was removed from the cluster".to_owned(),
                "stop the daemon on this member",
            );
        }
        self.succession.health_problems(&self.cx, &self.targets, now, self.own_fitness(), &mut add);
        if let Some(what) = self.succession.readiness_problem(&self.cx, now) {
            add(what, "run `holdfast cluster status` to see why each standby is not ready");
        }
        for what in self.succession.configuration_problems(&self.cx, now) {
            add(
                what,
                "run `holdfast config apply FILE` to give all members the same configuration; a change of `timing` or [addresses] also needs a restart",
            );
        }
        self.settings_problems(&mut add);
        self.target_problems(now, &mut add);
        if !self.sas.are_loaded() {
            let left = counted(self.sas.left_to_load(), "SA");
            add(
                format!("the new owner still has {left} to load from the replicated state"),
                "no action is needed; wait for loading to finish",
            );
        }
        self.certificate_problems(now, &mut add);
        self.renewal_problems(&mut add);
        self.dialling_problems(&mut add);
        problems
    }

    fn settings_problems(&self, add: &mut impl FnMut(String, &str)) {
        if let Some(problem) = self.settings.problem() {
            let what = format!("this member cannot use the cluster's configuration: {problem}");
            add(
                what,
                "fix the cluster-wide configuration, or fix this member's local file and restart the member",
            );
        }
        let settings = self.cx.replica.state().settings();
        if settings.on_trial_s() == Some(Occasion::UNTIL_CONFIRMED)
            && let Some(latest) = settings.revisions().next_back()
        {
            add(
                format!(
                    "the cluster-wide configuration is not confirmed yet: {}",
                    latest.occasion.note
                ),
                "run `holdfast config confirm` to keep this configuration on all members, or `holdfast config apply FILE` to replace it",
            );
        }
        let sections = self.settings.at_next_start();
        if !sections.is_empty() {
            let what = format!(
                "{} changed, but this member uses the previous values until it is restarted",
                sections.join(" and ")
            );
            add(
                what,
                "restart the standbys one by one, then run `holdfast switchover` and restart the previous owner",
            );
        }
    }

    /// Reports that no member holds the ownership lease, or that a standby could not keep it after
    /// a failover.
    fn lease_problems(&self, now: Nanos, add: &mut impl FnMut(String, &str)) {
        let distance = self.succession.distance_advice(&self.cx, now);
        let or = |advice: &str| distance.clone().unwrap_or_else(|| String::from(advice));
        let connect = "check the management network: a majority of members must be connected";
        let leads = self.cx.replica.is_leader() && !self.cx.replica.is_witness(self.cx.config.id);
        if self.cx.is_owner() && !self.cx.speaks(now) {
            add(
                "the owner has no ownership lease and forwards no traffic".to_owned(),
                &or(connect),
            );
        } else if leads && self.cx.replica.lease_until(now).is_none() {
            add(
                "this member is the leader but cannot get the ownership lease".to_owned(),
                &or(connect),
            );
        }
        if self.cx.replica.leader().is_none() {
            add("the cluster has no leader".to_owned(), &or("start enough members for a majority"));
        }
        if !self.cx.replica.is_leader() {
            return;
        }
        let own = self.cx.config.id;
        let heirs = self.cx.replica.configuration().voters.iter().copied();
        let heirs: Vec<_> =
            heirs.filter(|id| *id != own && !self.cx.replica.is_witness(*id)).collect();
        // If a standby also has a high latency to this member, report only that standby, and not
        // the others that depend on it.
        let limit_ns = self.cx.config.timing.round_trip_ns_max();
        let is_far = |id: &MemberId| {
            self.succession
                .round_trip_between_ns(&self.cx, now, own, *id)
                .is_some_and(|ns| ns > limit_ns)
        };
        let has_culprit = heirs.iter().any(is_far);
        for heir in heirs.into_iter().filter(|id| !has_culprit || is_far(id)) {
            if let Some(reason) = self.succession.too_far_to_own(&self.cx, now, heir, Some(own)) {
                add(
                    format!(
                        "member {heir} could not keep the ownership lease if it took over in a failover: {reason}"
                    ),
                    LATENCY_ADVICE,
                );
            }
        }
    }

    fn renewal_problems(&self, add: &mut impl FnMut(String, &str)) {
        let census = self.sas.census();
        if census.failed > 0 {
            add(
                format!(
                    "{} could not be rekeyed after the failover",
                    counted(census.failed, "Child SA")
                ),
                "find the affected peers with `holdfast sa list`, and check their logs",
            );
        }
        if census.ambiguous > 0 {
            add(
                format!(
                    "packets of {} are dropped as possible replays after the failover (policy \"strict\")",
                    counted(census.ambiguous, "Child SA")
                ),
                "no action is needed; traffic resumes when the peer's sequence numbers pass those that the previous owner may have accepted",
            );
        }
        let waiting = census.waiting.saturating_add(census.renewing);
        if waiting > 0 {
            add(
                format!(
                    "{} must still be rekeyed after the failover",
                    counted(waiting, "Child SA")
                ),
                "no action is needed; wait for rekeying to finish",
            );
        }
    }

    fn target_problems(&self, now: Nanos, add: &mut impl FnMut(String, &str)) {
        // A member whose inside port has failed would blame the targets for its own fault.
        if self.cx.config.is_witness() || !self.succession.hears_neighbours(Side::Inside) {
            return;
        }
        let targets = self.target_replies(now);
        let serves = |target: &TargetReply| {
            target.up && !target.draining && target.weight > 0 && target.open
        };
        if !targets.iter().any(serves) {
            add(
                "no target accepts new flows".to_owned(),
                "start a target, or return a drained target to service with `holdfast target undrain NAME`",
            );
        }
        if self.tables.retention().fails_open() {
            add(FAILING_OPEN.to_owned(), "fix the services, or the health check if it is wrong");
        }
        self.conflict_problems(now, add);
        self.flow_table_problems(now, add);
        for target in targets.iter().filter(|target| !target.up) {
            let question = if target.address.is_ipv6() { "ND" } else { "ARP" };
            add(
                format!("target {} ({}) does not answer {question}", target.name, target.address),
                "start the target, or check the inside network",
            );
        }
        for target in &targets {
            self.notice_problems(target, add);
        }
    }

    fn notice_problems(&self, target: &TargetReply, add: &mut impl FnMut(String, &str)) {
        let name = &target.name;
        let look_there = "run `holdfast-target status` on the target";
        if target.overdue {
            let flows = counted(target.connections, "flow");
            add(
                format!(
                    "target {name} ({flows}) has not acknowledged the owner: its agent has not answered the announcement of the current owner"
                ),
                look_there,
            );
        }
        if let NoticeState::Refused { known } = target.notice {
            add(
                format!(
                    "target {name} refuses this member as the owner, because its agent has already acknowledged the owner with epoch {known}"
                ),
                "run `holdfast cluster status` on the other members to see which member is the owner",
            );
        }
        if target.serves == Some(false) {
            let what = format!("target {name} fails its health check");
            add(what, "look for event=\"check\" in this member's log to see why the check fails");
        }
        if target.report.is_some_and(|report| !report.healthy) {
            let what = "the target's services do not answer, or that the target has no route for replies to the peers";
            add(format!("the agent on target {name} reports that {what}"), look_there);
        }
    }
}

/// Returns an algorithm's display name. An encrypt-then-MAC suite is named by its cipher and its
/// integrity algorithm.
fn name_of(algorithm: AeadAlgorithm) -> String {
    match algorithm {
        AeadAlgorithm::Composed(Composition { mode, integrity }) => {
            format!("Aes{mode:?}-{integrity:?}")
        }
        other => format!("{other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_crypto::{BlockMode, IntegrityAlgorithm};

    #[test]
    fn esp_algorithms_have_conventional_display_names() {
        let (mode, integrity) = (BlockMode::Cbc256, IntegrityAlgorithm::HmacSha256_128);
        let of_two = AeadAlgorithm::Composed(Composition { mode, integrity });
        assert_eq!(name_of(of_two), "AesCbc256-HmacSha256_128");
        assert_eq!(name_of(AeadAlgorithm::Aes256Gcm16), "Aes256Gcm16");
    }
}
