//! The readiness rule (invariant 8): would the cluster still serve without some of its members?
//!
//! It would if a healthy, up-to-date full member remains that reaches a majority of the voters
//! without them. `holdfast status`, `holdfast cluster status`, the readiness of SAs, the events, the
//! metrics and the checks before an upgrade all use this rule.
//!
//! ```text
//!   status messages --> healthy? -----+     without the owner's machine --> ready standbys, SAs
//!   the leader -------> up to date? --+-->  without each machine ---------> status problem
//!   round-trip times -> majority? ----+     without each member ----------> may it be stopped?
//! ```
//!
//! Every member applies the rule itself, from the status messages that all members receive. A
//! standby that is not ready still takes over if no other member does, but later and less well
//! prepared (see the election order in `replica`).

use crate::context::Context;
use crate::event::MemberEvent;
use crate::succession::Succession;
use crate::succession::health::fault::Fault;
use holdfast_api::Problem;
use holdfast_cluster::{MemberId, Mutation, mutated};
use holdfast_packet::{Nanos, Side};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

/// The members that are lost together.
type Lost = BTreeSet<MemberId>;

/// Whether a standby could take over the SAs in a failover, and why.
#[derive(Debug)]
pub(crate) struct TakeoverReadiness {
    pub(crate) ready: bool,
    /// The explanation for the operator.
    pub(crate) reason: String,
}

/// The members that could serve after a loss.
#[derive(Debug, Default)]
struct Survivors {
    ready: Vec<MemberId>,
    /// The reason why each of the other full members could not serve.
    missing: Vec<String>,
}

impl Survivors {
    /// Returns the reasons why no member could serve, or `None` if a member could.
    fn lack(&self) -> Option<String> {
        self.ready.is_empty().then(|| match self.missing.as_slice() {
            [] => "no other machine has a full member".to_owned(),
            reasons => reasons.join("; "),
        })
    }
}

/// The readiness rule, applied to what one member knows at one moment.
pub(crate) struct Readiness<'a> {
    succession: &'a Succession,
    cx: &'a Context,
    now: Nanos,
}

impl Readiness<'_> {
    /// Returns the standbys that could take over immediately if the owner's machine failed.
    pub(crate) fn successors(&self) -> Vec<MemberId> {
        self.after_failover().map(|survivors| survivors.ready).unwrap_or_default()
    }

    /// Returns whether a standby could take over the SAs if the owner's machine failed.
    pub(crate) fn of_sas(&self) -> TakeoverReadiness {
        let obstacle = match self.after_failover() {
            None => Some("the cluster has no leader".to_owned()),
            Some(_) if self.members().len() == 1 => {
                Some("the cluster has only one member".to_owned())
            }
            Some(_) if self.members().len() == 2 => {
                Some("the cluster has only two members".to_owned())
            }
            Some(survivors) => survivors.lack(),
        };
        let reason = match &obstacle {
            None => "SA state is replicated, and a standby is ready to take over".to_owned(),
            Some(obstacle) => format!("no failover is possible: {obstacle}"),
        };
        TakeoverReadiness { ready: obstacle.is_none(), reason }
    }

    /// Returns the problem if the loss of one machine would stop the cluster. The owner's machine
    /// is examined first, and only one machine is named, because the cause is usually the same.
    pub(crate) fn problem(&self) -> Option<Problem> {
        let (members, leader) = (self.members(), self.cx.replica.leader()?);
        let full = members.iter().filter(|id| !self.cx.replica.is_witness(**id)).count();
        match (members.len(), full) {
            (0 | 1, _) => return None,
            (_, 1) => return Some(Problem::one_full_member()),
            (2, _) => return Some(Problem::two_members()),
            _ => {}
        }
        let (id, machine, lack) = std::iter::once(leader).chain(members).find_map(|id| {
            let machine = self.machine_of(id);
            let lack = self.survivors(&machine).lack()?;
            Some((id, machine, lack))
        })?;
        if machine.len() > 1 {
            Some(Problem::shared_machine(named(&machine), lack))
        } else if id == leader {
            // A witness does not know the common address.
            let address = match self.cx.config.is_witness() {
                true => "ownership".to_owned(),
                false => self.cx.config.address(Side::Outside).to_string(),
            };
            let is_standby = |it: &MemberId| *it != leader && !self.cx.replica.is_witness(*it);
            let mut standbys = self.members().into_iter().filter(is_standby);
            Some(
                match standbys
                    .all(|it| self.succession.only_addresses_differ(self.cx, self.now, it))
                {
                    true => Problem::standby_addresses_differ(address, lack),
                    false => Problem::no_standby_ready(address, lack),
                },
            )
        } else {
            Some(Problem::member_indispensable(id, lack))
        }
    }

    /// Returns the notice that a cluster of one has no redundancy.
    pub(crate) fn notice(&self) -> Option<Problem> {
        (self.members().len() == 1).then(Problem::no_redundancy)
    }

    /// Returns the reason why a member may not be stopped for maintenance, or `None` if it may. An
    /// owner is expected to switch over first. The only member may always be stopped, because
    /// waiting would not make that any safer.
    pub(crate) fn stop_obstacle(&self, id: MemberId) -> Option<String> {
        let Self { succession, cx, now } = *self;
        let mut others = self.members();
        others.remove(&id);
        let configuration = cx.replica.configuration();
        let lack = match Vec::from_iter(others).as_slice() {
            [] => None,
            // The switchover of a pair moves the only vote.
            [other] if !configuration.is_voter(*other) => {
                succession.unfit_reason(cx, now, *other).map(|it| format!("member {other}: {it}"))
            }
            _ => self.survivors(&Lost::from([id])).lack(),
        };
        lack.map(|lack| format!("no other member could serve traffic without it ({lack})"))
    }

    fn members(&self) -> BTreeSet<MemberId> {
        self.cx.replica.configuration().members()
    }

    /// Returns the members on the machine of member `id`, which are those with its IP address.
    fn machine_of(&self, id: MemberId) -> Lost {
        let ip = |id| -> Option<IpAddr> {
            let record = self.cx.replica.state().membership().record(id)?;
            Some(record.address.parse::<SocketAddr>().ok()?.ip().to_canonical())
        };
        let own = ip(id).filter(|_| !mutated(Mutation::MachinesUncounted));
        self.members()
            .into_iter()
            .filter(|it| *it == id || own.is_some() && ip(*it) == own)
            .collect()
    }

    fn after_failover(&self) -> Option<Survivors> {
        Some(self.survivors(&self.machine_of(self.cx.replica.leader()?)))
    }

    fn survivors(&self, lost: &Lost) -> Survivors {
        let Self { succession, cx, now } = *self;
        let mut survivors = Survivors::default();
        for id in self.members().difference(lost).filter(|id| !cx.replica.is_witness(**id)) {
            // The loss of another member leaves the owner as healthy as it is now.
            let is_standby = cx.replica.leader() != Some(*id);
            let unfit = is_standby.then(|| succession.unfit_reason(cx, now, *id)).flatten();
            match unfit.or_else(|| self.without_majority(*id, lost)) {
                None => survivors.ready.push(*id),
                Some(reason) => survivors.missing.push(format!("member {id}: {reason}")),
            }
        }
        survivors
    }

    /// Returns the reason why `owner` would not be elected, or not keep its lease and commit log
    /// entries, without the members `lost`.
    fn without_majority(&self, owner: MemberId, lost: &Lost) -> Option<String> {
        let configuration = self.cx.replica.configuration();
        if !configuration.is_voter(owner) {
            return Some("it does not vote".to_owned());
        }
        let helps = |id| !lost.contains(&id) && self.voter_obstacle(owner, id).is_none();
        if configuration.reached(|id| helps(id).then_some(())).is_some() {
            return None;
        }
        let remaining = self.members().into_iter().filter(|id| !lost.contains(id));
        let voters = remaining.filter(|id| configuration.is_voter(*id));
        let causes = voters.filter_map(|id| self.voter_obstacle(owner, id));
        let causes = causes.collect::<Vec<_>>().join(" and ");
        let because = if causes.is_empty() { "" } else { ", because " };
        Some(format!("it has no majority without {}{because}{causes}", named(lost)))
    }

    /// Returns the reason why `voter` would not count towards the majority of `owner`.
    fn voter_obstacle(&self, owner: MemberId, voter: MemberId) -> Option<String> {
        let Self { succession, cx, now } = *self;
        if let Some(obstacle) = succession.log_obstacle(cx, now, voter) {
            return Some(format!("member {voter} is {obstacle}"));
        }
        if cx.replica.unregistered_voters().any(|id| id == voter) {
            return Some(format!("member {voter} is not registered yet"));
        }
        let faults = succession.faults_of(cx, now, voter);
        if let Some(fault) =
            faults.iter().find(|it| matches!(it, Fault::Disk | Fault::Commits | Fault::Lease))
        {
            return Some(format!("member {voter} is unhealthy: {fault}"));
        }
        if voter == owner || mutated(Mutation::PathsAssumed) {
            return None;
        }
        match succession.round_trip_between_ns(cx, now, owner, voter) {
            None => Some(format!("it does not reach member {voter}")),
            Some(ns) if ns > cx.config.timing.round_trip_ns_max() => Some(format!(
                "its round-trip time to member {voter} is too long for the ownership lease"
            )),
            Some(_) => None,
        }
    }
}

/// The shortest time between two reports of a ready successor, so that a standby whose readiness
/// flaps floods neither the log nor the hooks.
const READY_EVENT_PAUSE_MS: u64 = 10_000;

/// Formats member IDs as `member 1` or `members 1, 2 and 3`.
fn named(members: &Lost) -> String {
    let ids: Vec<String> = members.iter().map(ToString::to_string).collect();
    match ids.as_slice() {
        [first @ .., last] if !first.is_empty() => {
            format!("members {} and {last}", first.join(", "))
        }
        _ => format!("member {}", ids.concat()),
    }
}

impl Succession {
    /// Returns the readiness rule for this member's present view of the cluster.
    pub(crate) const fn readiness<'a>(&'a self, cx: &'a Context, now: Nanos) -> Readiness<'a> {
        Readiness { succession: self, cx, now }
    }

    /// Logs on the owner (active node) when no standby is ready to take over any more, and when one
    /// is ready again.
    pub(crate) fn review_readiness(&mut self, cx: &mut Context, now: Nanos) {
        if !cx.is_owner() {
            self.lacks_successor = false;
            return;
        }
        let readiness = self.readiness(cx, now);
        let is_alone = readiness.members().len() == 1;
        let Some(survivors) = readiness.after_failover().filter(|_| !is_alone) else { return };
        let lack = survivors.lack();
        let is_held = lack.is_none() && now < self.next_ready_event;
        if is_held || std::mem::replace(&mut self.lacks_successor, lack.is_some()) == lack.is_some()
        {
            return;
        }
        if lack.is_none() {
            self.next_ready_event = now.plus_ms(READY_EVENT_PAUSE_MS);
        }
        let address = cx.config.address(Side::Outside);
        cx.out.event(match lack {
            Some(missing) => MemberEvent::NoSuccessor { address, missing },
            None => MemberEvent::SuccessorReady { address, ready: survivors.ready.len() },
        });
    }
}
