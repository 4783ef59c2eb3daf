//! The rules for which flows stay with a target that is silent, unhealthy or draining, and for
//! failing open.
//!
//! | target | flows that stay |
//! |---|---|
//! | unhealthy with `reset_on_failure`, once another target serves or the grace period ends | none |
//! | silent for longer than its grace period | none |
//! | draining, and past the deadline | none |
//! | unhealthy for longer than its grace period, while another target serves | TCP connections |
//! | otherwise | all |
//!
//! When the first target recovers from a failure of all, those that failed together with it get a
//! short time to recover too. A target that replaces another, such as a promoted database replica,
//! has failed much earlier, so the other's connections are reset at once.
//!
//! A flow that has moved stays with its new target, so nothing moves back when the old target
//! recovers.

use crate::event::VacateCause;
use crate::limits;
use crate::targets::announcements::Eligibility;
use holdfast_cluster::TargetId;
use holdfast_datapath::Keeps;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

/// The health and drain state of one target in one service, which decide whether its flows stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Condition {
    pub(crate) id: TargetId,
    /// The target's configured weight in the service.
    pub(crate) weight: u32,
    pub(crate) grace_period_ms: u64,
    pub(crate) slow_start_ms: u64,
    /// Whether the target's host answers ARP or neighbour discovery.
    pub(crate) is_up: bool,
    pub(crate) eligibility: Eligibility,
    pub(crate) draining: bool,
    /// The seconds until the target's drain deadline; 0 once the deadline has passed.
    pub(crate) deadline_in_s: Option<u64>,
}

impl Condition {
    /// The load-balancing condition of a target (backend server) that is not configured.
    pub(crate) const ABSENT: Self = Self {
        id: TargetId(0),
        weight: 0,
        grace_period_ms: 0,
        slow_start_ms: 0,
        is_up: false,
        eligibility: Eligibility::PLAIN,
        draining: false,
        deadline_in_s: None,
    };

    /// Returns whether nothing but a failed health check could keep new flows from the target
    /// (backend server).
    pub(crate) const fn is_eligible(&self) -> bool {
        self.is_up && !self.draining && self.weight > 0 && self.eligibility.follows
    }

    /// Returns whether the target (backend server) is eligible for new flows and healthy.
    pub(crate) const fn serves(&self) -> bool {
        self.is_eligible() && self.eligibility.healthy
    }
}

/// A service's treatment of its unhealthy targets.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OnFailure {
    pub(crate) may_fail_open: bool,
    pub(crate) resets: bool,
}

/// The grace periods that run for one unresponsive or unhealthy target before its flows are moved.
#[derive(Debug, Clone, Copy, Default)]
struct Grace {
    silent_until: Option<Nanos>,
    unhealthy_until: Option<Nanos>,
    unhealthy_since: Option<Nanos>,
    /// The time until which `reset_on_failure` waits although another target serves.
    spared_until: Option<Nanos>,
}

impl Grace {
    /// Returns whether two targets became unhealthy so close together that one cause is likely.
    fn began_with(&self, other: &Self) -> bool {
        let both = self.unhealthy_since.zip(other.unhealthy_since);
        both.is_some_and(|(a, b)| a.max(b) <= a.min(b).plus_ms(limits::RECOVERY_GRACE_MS))
    }
}

/// The latest decision on which targets (backend servers) keep their existing flows. Standbys
/// compute it too, so that a successor knows how long a service has been down.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    grace: BTreeMap<TargetId, Grace>,
    /// The targets (backend servers) whose existing flows must move to other targets, each with the
    /// cause.
    vacated: BTreeMap<TargetId, VacateCause>,
    /// A counter that increases whenever the set of backend servers whose existing flows must move
    /// elsewhere changes.
    version: u64,
    /// Whether any target was healthy and eligible for new flows at the last evaluation.
    any_served: bool,
    fails_open: bool,
    due: Option<Nanos>,
}

/// The changes to log after re-evaluating which targets keep their existing flows.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Whether the service now fails open (sends new flows to unhealthy targets because none is
    /// healthy), if that has changed.
    pub(crate) fails_open: Option<bool>,
    /// The targets (backend servers) whose existing flows must from now on move to other targets,
    /// each with the cause.
    pub(crate) vacated: Vec<(TargetId, VacateCause)>,
}

impl Retention {
    /// Restarts the grace periods during which unresponsive targets (backend servers) keep their
    /// flows, because this member did not query them while it was a standby.
    pub(crate) fn begin_ownership(&mut self) {
        self.grace.values_mut().for_each(|grace| grace.silent_until = None);
    }

    /// Decides for every target whether its existing flows must move to other targets. No grace
    /// period that begins now ends before `trusted_until`.
    pub(crate) fn review(
        &mut self,
        now: Nanos,
        trusted_until: Nanos,
        conditions: &[Condition],
        OnFailure { may_fail_open, resets }: OnFailure,
    ) -> Changes {
        let mut changes = Changes::default();
        let any_serves = conditions.iter().any(Condition::serves);
        let resumes = any_serves && !self.any_served;
        self.any_served = any_serves;
        let fails_open =
            may_fail_open && !any_serves && conditions.iter().any(Condition::is_eligible);
        if std::mem::replace(&mut self.fails_open, fails_open) != fails_open {
            changes.fails_open = Some(fails_open);
        }
        let (before, mut vacated) = (std::mem::take(&mut self.grace), BTreeMap::new());
        self.due = None;
        for Condition { id, grace_period_ms, is_up, eligibility, deadline_in_s, .. } in conditions {
            let running = before.get(id).copied().unwrap_or_default();
            let until = now.plus_ms(*grace_period_ms).max(trusted_until);
            let silent_until = (!is_up).then(|| running.silent_until.unwrap_or(until));
            let mut unhealthy_until =
                (!eligibility.healthy).then(|| running.unhealthy_until.unwrap_or(until));
            let unhealthy_since =
                (!eligibility.healthy).then(|| running.unhealthy_since.unwrap_or(now));
            let mut spared_until = running.spared_until;

            if resumes {
                // Targets that failed together recover together. The first one must not get the
                // flows of all others.
                let recovered = now.plus_ms(limits::RECOVERY_GRACE_MS.min(*grace_period_ms));
                unhealthy_until = unhealthy_until.map(|end| end.max(recovered));

                let mut serving = conditions.iter().filter(|it| it.serves());
                let failed_together = serving
                    .any(|it| before.get(&it.id).is_some_and(|other| running.began_with(other)));
                let is_reset = self.vacated.get(id) == Some(&VacateCause::Reset);
                spared_until = (failed_together && !is_reset).then_some(recovered);
            }
            let spared_until = spared_until.filter(|_| !eligibility.healthy);
            self.grace.insert(
                *id,
                Grace { silent_until, unhealthy_until, unhealthy_since, spared_until },
            );

            let deadline =
                deadline_in_s.map(|in_s| now.plus_secs(in_s.min(limits::DRAIN_REVIEW_S)));
            // While no target serves, the fault may lie with the check or with this member.
            let reset = unhealthy_until
                .map(|end| if any_serves { spared_until.unwrap_or(now) } else { end });
            let ends = [
                (reset.filter(|_| resets && !fails_open), VacateCause::Reset),
                (deadline, VacateCause::Deadline),
                (silent_until, VacateCause::Silent),
                (unhealthy_until.filter(|_| any_serves), VacateCause::Unhealthy),
            ];
            let coming = ends.iter().filter_map(|(end, _)| *end).filter(|end| *end > now);
            self.due = coming.chain(self.due).min();
            let passed = ends.into_iter().find(|(end, _)| end.is_some_and(|end| end <= now));
            let Some((_, cause)) = passed else { continue };
            vacated.insert(*id, cause);
            if self.vacated.get(id) != Some(&cause) {
                changes.vacated.push((*id, cause));
            }
        }
        if vacated != self.vacated {
            (self.vacated, self.version) = (vacated, self.version.wrapping_add(1));
        }
        changes
    }

    /// Returns which existing flows stay with a target, as in the table of this module.
    pub(crate) fn keeps(&self, target: TargetId) -> Keeps {
        match self.vacated.get(&target) {
            None => Keeps::All,
            Some(VacateCause::Unhealthy) => Keeps::Tcp,
            Some(VacateCause::Reset) => Keeps::Reset,
            Some(VacateCause::Silent | VacateCause::Deadline) => Keeps::Nothing,
        }
    }

    /// Returns a number that changes whenever [`Self::keeps`] changes which flows stay with a
    /// backend server.
    pub(crate) const fn version(&self) -> u64 {
        self.version
    }

    /// Returns whether new flows go to unhealthy targets because there are no healthy ones.
    pub(crate) const fn fails_open(&self) -> bool {
        self.fails_open
    }

    /// Returns when the next grace period or drain of a target (backend server) ends.
    pub(crate) const fn due(&self) -> Option<Nanos> {
        self.due
    }
}
