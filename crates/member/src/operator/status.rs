//! Implements `holdfast status` and `holdfast cluster status`.
//!
//! A status reads nearly every component, so its functions are methods of [`Member`].

use crate::config::SuccessionPolicy;
use crate::context::Context;
use crate::event::FAILING_OPEN;
use crate::limits;
use crate::member::Member;
use crate::operator::certificates::certificate_problems;
use crate::operator::sa_list::child_sa;
use crate::operator::targets::TargetReply;
use crate::plural::counted;
use crate::sas::Sas;
use crate::settings::Keeper;
use crate::succession::Succession;
use crate::succession::latency::LATENCY_ADVICE;
use crate::succession::membership::member_change;
use crate::succession::messages::Fitness;
use crate::targets::announcements::NoticeState;
use holdfast_api::{Problem, Role};
use holdfast_cluster::{ChangeMetadata, Incarnation, MemberId, Owner};
use holdfast_packet::{Nanos, Side};
use holdfast_replica::Role as RaftRole;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The overall status, as seen by one member.
#[derive(Debug, Clone, PartialEq)]
pub struct StatusReply {
    /// The part of the API's message that the member can fill in alone. The daemon adds its own
    /// facts and the other fields of this reply.
    pub facts: holdfast_api::Status,
    /// The problems that `holdfast status` reports, worst first.
    pub problems: Vec<Problem>,
    /// The notices of `holdfast status`, such as the outages of peers. They do not affect the cluster's
    /// health.
    pub notices: Vec<Problem>,
    /// The status of Raft replication and of the cluster's members.
    pub cluster: ClusterStatusReply,
    /// The status of each load-balancing target (backend).
    pub targets: Vec<TargetReply>,
}

/// The status of Raft replication and of the cluster's members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterStatusReply {
    /// Whether this member acts as the owner. The log names it as the owner a little earlier.
    pub is_owner: bool,
    /// The policy for choosing the owner among eligible members.
    pub succession: SuccessionPolicy,
    /// The ID of the cluster member that produced this status.
    pub member: MemberId,
    /// The boot counter of the member that produced this status.
    pub incarnation: Incarnation,
    /// The member's current Raft term.
    pub term: u64,
    /// The leader of the current Raft term, if known.
    pub leader: Option<MemberId>,
    /// The index of the last Raft log entry known to be committed.
    pub commit_index: u64,
    /// The index of the last Raft log entry that this member has applied.
    pub applied_index: u64,
    /// The owner of the common address according to the replicated state.
    pub owner: Option<Owner>,
    /// The time at which this member learned of the current owner.
    pub owner_since: Option<Nanos>,
    /// The status of every cluster member.
    pub members: Vec<MemberReply>,
    /// The number of other members that could take over immediately; known only on the leader.
    pub successors_ready: Option<usize>,
    /// The reason why the loss of one machine would stop a cluster of several members.
    pub failover_problem: Option<Problem>,
    /// The cluster's feature level, which every member supports.
    pub level: u32,
    /// The feature level that awaits `holdfast cluster finalize`, if any.
    pub level_held_back: Option<u32>,
    /// The number of times that a surviving member was forced to become the whole cluster.
    pub generation: u64,
    /// The progress of the change to the cluster's membership, if one is under way.
    pub change: Option<String>,
    /// The IDs of the members that were permanently removed from the cluster.
    pub retired: Vec<MemberId>,
    /// Digest of the replicated state; equal on members with equal applied index.
    pub state_hash: u64,
    /// The number of replicated commands that were refused, by reason, since the start of this
    /// member.
    pub refusals: Vec<(&'static str, u64)>,
}

/// A member's Raft voting status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VotingStatus {
    /// The member votes in Raft elections and commits.
    Voter,
    /// The member receives the Raft log, but does not vote yet.
    Learner,
    /// The cluster member still votes in Raft, but is being removed from the cluster.
    Leaving,
}

/// The status of one cluster member, as seen by the member that answers the status request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberReply {
    /// The member's ID.
    pub id: MemberId,
    /// Whether this is the cluster member that answered the status request.
    pub this: bool,
    /// Whether the member is the Raft leader.
    pub leader: bool,
    /// Whether the member was heard from recently.
    pub reachable: bool,
    /// The index of the last Raft log entry that the member is known to have. Only the leader knows
    /// it.
    pub matched_index: Option<u64>,
    /// Whether the member is a witness, which votes but never becomes the owner.
    pub witness: bool,
    /// The cluster member's Raft voting status.
    pub voting_status: VotingStatus,
    /// The member's replication address, if the log records it.
    pub address: Option<String>,
    /// The member's self-reported health; `None` without a recent report.
    pub fitness: Option<Fitness>,
    /// The number of Child SAs that the member has yet to prepare for a failover.
    pub unready_sas: u64,
    /// The member's software release and supported feature level, once reported.
    pub version: Option<(String, u32)>,
    /// The median round-trip time to the member, in nanoseconds; `None` while the member does not
    /// answer.
    pub round_trip_ns: Option<u64>,
    /// Whether the member is a standby that could take over immediately if the owner's machine
    /// failed.
    pub is_successor: bool,
    /// The reason why the member may not be stopped, even after a switchover.
    pub stop_obstacle: Option<String>,
    /// The seconds for which the member's announced maintenance lasts.
    pub maintenance_s: u64,
}

impl Member {
    pub(crate) fn status(&self, now: Nanos) -> StatusReply {
        let state = self.cx.replica.state();
        let readiness = self.succession.readiness(&self.cx, now).of_sas();
        let addresses = self.cx.config.addresses();
        let member_address =
            self.cx.config.traffic.as_ref().and_then(|it| it.own.v4_on(Side::Outside));
        let (nat_ports, nat_ports_free) = self.tables.nat.port_counts(state);
        let tied = self.networks.tied_problem(&self.cx).map_or(0, |(_, count)| count);
        let lease_until = self.cx.replica.lease_until(now).filter(|_| self.cx.is_owner());
        let further_commons = addresses
            .into_iter()
            .flat_map(|own| own.commons().skip(1).filter(|it| !own.is_of_own_shard(*it)))
            .filter(|it| Some(*it) != member_address.map(IpAddr::V4));
        let floating = self.succession.floating_addresses(&self.cx);
        let users = self.cx.config.traffic.as_ref().map_or(0, |traffic| traffic.ike.users.len());
        let ready = if readiness.ready { state.children().len().saturating_sub(tied) } else { 0 };

        let measured = self.measured_status(now);
        let (partners, failed_probes) = self.count_partners();

        let facts = holdfast_api::Status {
            partners: self.cx.config.traffic.as_ref().map(|_| partners),
            pools: measured.pools,
            radius: self.radius_health(now),
            role: role(&self.cx, &self.succession, now).into(),
            lease_left_us: lease_until.map_or(0, |until| until.since(now)) / 1_000,
            common_address: self.cx.config.address(Side::Outside).to_string(),
            further_common_addresses: further_commons.map(|it| it.to_string()).collect(),
            floating_addresses: floating.iter().map(ToString::to_string).collect(),
            member_address: member_address.map(|it| it.to_string()).unwrap_or_default(),
            inside_address: self.cx.config.address(Side::Inside).to_string(),
            outside_up: self.succession.is_port_up(Side::Outside),
            inside_up: self.succession.is_port_up(Side::Inside),
            crls: self.crls.replies(&self.cx, now, self.ike.unix_s(now)),
            connections: self.cx.config.connections().len() as u64,
            connections_unresolved: self.initiator.unresolved_count(&self.cx) as u64,
            nat_ports,
            nat_ports_free,
            routing: self.routing_status(),
            users: users as u64,
            shard: crate::shards::status(&self.cx),
            ike_sas: u32::try_from(state.ike_sas().len()).unwrap_or(u32::MAX),
            child_sas: state
                .children()
                .take(limits::STATUS_CHILDREN_MAX)
                .map(|child| child_sa(&self.cx, &self.sas, child, &readiness))
                .collect(),
            child_sas_total: state.children().len() as u64,
            child_sas_exempt: state.exempt_children() as u64,
            child_sas_ready: ready as u64,
            replay_wait_us: self.marks.wait_us(&self.cx),
            replay_wait_longest_us: self.marks.longest_wait_us(&self.cx),
            ..holdfast_api::Status::default()
        };
        StatusReply {
            facts,
            problems: self.problems(now),
            notices: [failed_probes, measured.notices, self.notices(now)].concat(),
            cluster: self.cluster_status(now),
            targets: self.judged_targets(now),
        }
    }

    pub(crate) fn cluster_status(&self, now: Nanos) -> ClusterStatusReply {
        let status = self.cx.replica.status();
        let state = self.cx.replica.state();
        let readiness = self.succession.readiness(&self.cx, now);
        let successors = readiness.successors();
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
                voting_status: voting_status(&self.cx, id),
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
                version: self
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
                is_successor: successors.contains(&id),
                stop_obstacle: readiness.stop_obstacle(id),
                maintenance_s: state.maintenance_s(id, self.ike.unix_s(now)),
            }
        });
        ClusterStatusReply {
            is_owner: self.cx.is_owner(),
            succession: SuccessionPolicy {
                preference: crate::succession::by_preference(&self.cx).collect(),
                ..self.cx.config.succession.clone()
            },
            member: self.cx.config.id,
            incarnation: self.cx.config.incarnation,
            term: status.term,
            leader: status.leader,
            commit_index: status.commit,
            applied_index: status.applied,
            owner: state.owner(),
            owner_since: self.cx.ownership.since(),
            members: members.collect(),
            successors_ready: self.cx.replica.is_leader().then_some(successors.len()),
            failover_problem: readiness.problem(),
            level: state.membership().level(),
            level_held_back: self.cx.replica.level_held_back(),
            generation: state.membership().generation(),
            change: member_change(&self.cx),
            retired: state.membership().retired().collect(),
            state_hash: state.hash(),
            refusals: self.operations.refusals(),
        }
    }

    /// Returns what `holdfast status` reports without counting it against the cluster's health.
    fn notices(&self, now: Nanos) -> Vec<Problem> {
        self.maintenance_notices(now)
            .chain(self.radius_notices(now))
            .chain(self.crls.notices(&self.cx, self.ike.unix_s(now)))
            .chain(self.initiator.notices(&self.cx))
            .chain(self.tunnel_notices(now))
            .chain(self.targets.silence_notices(&self.cx.config))
            .chain(self.bgp_notices(now))
            .chain(self.drained_target_notices(now))
            .chain(renewal_notices(&self.sas))
            .chain(self.nat.notice(now))
            .chain(self.tables.nat.direct_notices())
            .chain(self.networks.host_reports().flat_map(|it| it.notices.clone()))
            .chain(self.marks.notices(&self.cx, now))
            .chain(self.steering.notice(now))
            .chain(self.networks.tied_notice(&self.cx))
            .chain(self.networks.unverified_notice())
            .chain(self.networks.untested_ipv6_notice())
            .chain(self.succession.readiness(&self.cx, now).notice())
            .chain(self.succession.bond_notices(&self.cx, now))
            .collect()
    }

    /// Returns the problems that `holdfast status` reports, worst first.
    fn problems(&self, now: Nanos) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut add = |problem| problems.push(problem);
        for (member, level) in self.cx.replica.too_old_members() {
            add(Problem::member_too_old(member, level));
        }
        if self.cx.replica.appears_removed() {
            add(Problem::member_removed());
        } else if self.cx.replica.is_held_below_floor() {
            add(Problem::migration_waiting(self.cx.level()));
        }
        lease_problems(&self.cx, &self.succession, now, &mut add);
        for side in Side::ALL.into_iter().filter(|side| !self.succession.is_port_up(*side)) {
            add(Problem::port_down(side.name()));
        }
        for worker in self.succession.stalled_workers() {
            add(Problem::worker_stalled(worker));
        }
        if self.cx.replica.configuration().is_empty() {
            add(Problem::waiting_to_join());
        }
        self.networks.address_problems(&self.cx, now, &mut add);
        self.succession.fixed_address_problem(&self.cx, &mut add);
        self.succession.health_problems(&self.cx, &self.targets, now, self.own_fitness(), &mut add);
        self.succession.readiness(&self.cx, now).problem().into_iter().for_each(&mut add);
        self.succession.configuration_problems(&self.cx, now).into_iter().for_each(&mut add);
        settings_problems(&self.cx, &self.settings, &mut add);
        if let Some(what) = crate::exposure::remaining(self.state()) {
            add(Problem::revocation_recovery(what));
        }
        self.traffic_problems(now, &mut add);
        // Only the owner knows all that is wrong with the traffic, and a witness knows none of it.
        if let Some((owner, what)) = self.succession.problem_of_owner(&self.cx, now)
            && problems.is_empty()
        {
            problems.push(Problem::owner_problem(what, owner));
        }
        problems
    }

    /// Reports the reasons, other than the members' health, why the cluster does not serve all that
    /// is configured.
    pub(crate) fn traffic_problems(&self, now: Nanos, add: &mut impl FnMut(Problem)) {
        self.succession.hook_problem(&self.cx, add);
        self.succession.balancer_problem(&self.cx).into_iter().for_each(&mut *add);
        self.networks.measured_problems(add);
        self.target_problems(now, add);
        self.radius_problems(now, add);
        self.nat.problems(now, add);
        self.networks.host_reports().flat_map(|it| it.problems.clone()).for_each(&mut *add);
        self.bgp_problems(now, add);
        self.networks.shard_problems(&self.cx, now, add);
        if !self.sas.are_loaded() {
            let left = counted(self.sas.left_to_load(), "SA");
            add(Problem::sas_loading(left));
        }
        self.initiator.resolver_problem(&self.cx, add);
        self.crls.problems(&self.cx, add);
        certificate_problems(&self.cx.config, self.ike.unix_s(now), add);
        replay_problem(&self.sas, add);
        self.marks.problems(&self.cx, now, add);
        if let Some((problem, _)) = self.networks.tied_problem(&self.cx) {
            add(problem);
        }
    }

    /// Returns whether this member can judge the targets. A member whose inside port has failed would
    /// blame them for its own fault.
    fn sees_targets(&self) -> bool {
        !self.cx.config.is_witness() && self.succession.hears_neighbours(Side::Inside)
    }

    fn target_problems(&self, now: Nanos, add: &mut impl FnMut(Problem)) {
        let targets = self.target_replies(now);
        if self.sees_targets() {
            self.service_problems(now, &targets, add);
            if self.tables.retention().fails_open() {
                add(Problem::failing_open(FAILING_OPEN));
            }
            self.targets.silence_problems(&self.cx.config, add);
            self.networks.conflict_problems(&self.cx, now, add);
            self.targets.flow_table_problems(now, add);
        }

        let (_, undrained) = self.host_failures(now, &targets);
        undrained.into_iter().for_each(add);
    }

    /// Returns one notice for each drained target that has failed, as it may during maintenance.
    fn drained_target_notices(&self, now: Nanos) -> Vec<Problem> {
        if !self.sees_targets() || self.state().draining().next().is_none() {
            return Vec::new();
        }

        let targets = self.target_replies(now);
        let (mut failures, _) = self.host_failures(now, &targets);
        failures.extend(self.drained_backend_failures(now, &targets));

        let mut seen = BTreeSet::new();
        failures.retain(|it| seen.insert(it.subject.clone()));
        failures.iter().map(|it| Problem::drained_target_failed(&it.subject, &it.what)).collect()
    }

    /// Returns the failures of the drained and of the undrained targets, regardless of services.
    fn host_failures(&self, now: Nanos, targets: &[TargetReply]) -> (Vec<Problem>, Vec<Problem>) {
        let mut failures = Vec::new();
        let mut add = |failure: Problem| failures.push(failure);
        if self.sees_targets() {
            self.host_problems(targets, &mut add);
        }
        self.agent_problems(now, &mut add);

        let drained: BTreeSet<_> =
            targets.iter().filter(|it| it.draining).map(|it| it.name.as_str()).collect();
        failures.into_iter().partition(|it| drained.contains(it.subject.as_str()))
    }

    fn host_problems(&self, targets: &[TargetReply], add: &mut impl FnMut(Problem)) {
        let configured = self.cx.config.targets().iter();
        for (target, config) in targets.iter().zip(configured).filter(|(target, _)| !target.up) {
            if config.needs_agent() && !self.targets.shows_life(target.id) {
                add(Problem::routed_target_down(&target.name, target.address));
                continue;
            }
            let question = if target.address.is_ipv6() { "ND" } else { "ARP" };
            add(Problem::target_down(&target.name, target.address, question));
        }
        for target in targets {
            notice_problems(target, add);
        }
    }
}

fn role(cx: &Context, succession: &Succession, now: Nanos) -> Role {
    if cx.is_owner() {
        return Role::Owner;
    }
    match cx.replica.role() {
        _ if cx.ownership.claim().is_some() => Role::Candidate,
        _ if succession.is_quarantined(now) => Role::Quarantined,
        _ if cx.config.is_witness() => Role::Witness,
        RaftRole::Candidate | RaftRole::Leader => Role::Candidate,
        RaftRole::Follower => Role::Standby,
    }
}

fn voting_status(cx: &Context, id: MemberId) -> VotingStatus {
    let configuration = cx.replica.configuration();
    if configuration.voters.contains(&id) {
        VotingStatus::Voter
    } else if configuration.learners.contains(&id) {
        VotingStatus::Learner
    } else {
        VotingStatus::Leaving
    }
}

fn settings_problems(cx: &Context, keeper: &Keeper, add: &mut impl FnMut(Problem)) {
    if let Some(problem) = keeper.problem() {
        add(Problem::config_unusable(problem));
    }
    let settings = cx.replica.state().settings();
    if settings.on_trial_s() == Some(ChangeMetadata::UNTIL_CONFIRMED)
        && let Some(latest) = settings.last_on_trial().and_then(|it| settings.revision(it))
    {
        add(Problem::config_unconfirmed(&latest.metadata.note));
    }
    let sections = keeper.at_next_start();
    if !sections.is_empty() {
        add(Problem::config_needs_restart(sections.join(" and ")));
    }
}

/// Reports the SAs whose packets the cluster drops although their peers work.
fn replay_problem(sas: &Sas, add: &mut impl FnMut(Problem)) {
    if let count @ 1.. = sas.renewal_counts().ambiguous {
        add(Problem::possible_replays(counted(count, "Child SA")));
    }
}

/// Returns notices of the rekeys after a failover that are not done. They wait for the peers, so a
/// peer that is down must not make them problems.
fn renewal_notices(sas: &Sas) -> impl Iterator<Item = Problem> {
    let counts = sas.renewal_counts();
    let any = |count| (count > 0).then(|| counted(count, "Child SA"));
    let pending = any(counts.waiting.saturating_add(counts.renewing)).map(Problem::rekey_pending);
    any(counts.failed).map(Problem::rekey_failed).into_iter().chain(pending)
}

fn notice_problems(target: &TargetReply, add: &mut impl FnMut(Problem)) {
    let name = &target.name;
    if target.overdue {
        let flows = counted(target.connections, "flow");
        add(Problem::target_unacknowledged(name, flows));
    }
    if let NoticeState::Refused { known } = target.notice {
        add(Problem::target_refuses_owner(name, known));
    }
    if target.serves == Some(false) {
        add(Problem::target_check_failed(name));
    }
    if target.report.is_some_and(|report| !report.healthy) {
        add(Problem::agent_unhealthy(name));
    }
}

/// Reports that no member holds the ownership lease, or that a standby could not keep it after
/// a failover.
pub(crate) fn lease_problems(
    cx: &Context,
    succession: &Succession,
    now: Nanos,
    add: &mut impl FnMut(Problem),
) {
    let distance = succession.distance_advice(cx, now);
    let or = |advice: &str| distance.clone().unwrap_or_else(|| String::from(advice));
    let connect = "check the management network: a majority of members must be connected";
    let leads = cx.replica.is_leader() && !cx.replica.is_witness(cx.config.id);
    if cx.is_owner() && !cx.is_active_owner(now) {
        add(Problem::owner_without_lease(or(connect)));
    } else if leads && cx.replica.lease_until(now).is_none() {
        add(Problem::leader_without_lease(or(connect)));
    }
    if cx.replica.leader().is_none() {
        add(Problem::no_leader(or("start enough members for a majority")));
    }
    if !cx.replica.is_leader() {
        return;
    }
    let own = cx.config.id;
    let standbys = cx.replica.configuration().voters.iter().copied();
    let standbys: Vec<_> =
        standbys.filter(|id| *id != own && !cx.replica.is_witness(*id)).collect();
    // If a standby also has a high latency to this member, report only that standby, and not
    // the others that depend on it.
    let limit_ns = cx.config.timing.round_trip_ns_max();
    let is_far = |id: &MemberId| {
        succession.round_trip_between_ns(cx, now, own, *id).is_some_and(|ns| ns > limit_ns)
    };
    let has_culprit = standbys.iter().any(is_far);
    for standby in standbys.into_iter().filter(|id| !has_culprit || is_far(id)) {
        if let Some(reason) = succession.too_far_to_own(cx, now, standby, Some(own)) {
            add(Problem::standby_too_far(standby, reason, LATENCY_ADVICE));
        }
    }
}
