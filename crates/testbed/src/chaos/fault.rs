//! The faults of the chaos test, and their schedule, which is drawn from a seed.

use crate::impair::{Impairment, Link};
use crate::member::Profile;
use holdfast_packet::testing::Prng;
use serde::Serialize;

/// The longest allowed outage after the owner stops forwarding packets, with `default` timing.
const DEAD_PATH_LIMIT_MS: u64 = 1_000;
/// The longest allowed outage after a fault that does not stop the owner's packet forwarding, with
/// `default` timing.
const OTHER_LIMIT_MS: u64 = 3_000;
/// The factor by which heartbeats are slower with `relaxed` timing than with `default` timing. The
/// allowed outages grow by the same factor.
const RELAXED_FACTOR: u64 = 4;
/// The time by which the chaos test keeps a partial fault, such as a lossy link, injected beyond
/// the longest allowed outage. A cluster that does not fail over therefore exceeds that limit.
const BEYOND_LIMIT_MS: u64 = 1_000;

fn scaled(limit_ms: u64, profile: Profile) -> u64 {
    if profile == Profile::Relaxed { limit_ms * RELAXED_FACTOR } else { limit_ms }
}

/// A fault, or a planned switchover, that is applied to one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    /// The fault in which a cluster member is killed with SIGKILL and then restarted.
    Kill,
    /// The member is killed with SIGKILL and restarted at once, and its successor is killed as soon
    /// as the successor has taken over.
    KillTwice,
    /// The member is suspended with SIGSTOP, and later resumes with stale state.
    Zombie,
    /// A simulated power failure: the member is killed with SIGKILL and all of its links go down.
    /// The links and the member are restored later.
    PowerOff,
    /// A simulated kernel panic, by SIGSTOP without SIGCONT: the host is silent, but its links stay
    /// up. The member is restarted later.
    KernelPanic,
    /// The fault in which one network link of a cluster member loses its carrier.
    LinkDown(Link),
    /// A one-way partition: packets from other cluster members are dropped, but packets to them get
    /// through.
    Deaf,
    /// A one-way partition: packets to other cluster members are dropped, but packets from them get
    /// through.
    Mute,
    /// The fault in which the file system that holds a member's Raft log is full.
    FullDisk,
    /// The file system that holds the member's log has an error and becomes read-only.
    FailingDisk,
    /// The fault in which one data plane worker thread is stopped while the rest of the daemon
    /// runs.
    StuckWorker,
    /// The member is killed with SIGKILL and restarted with a clock that differs by days.
    ClockJump,
    /// A planned switchover to another cluster member, which the chaos test schedules like a fault.
    Handover,
    /// The fault in which one link of a cluster member keeps its carrier but drops or delays
    /// frames.
    Impaired(Link, Impairment),
    /// The fault in which disk writes to a member's Raft log take hundreds of milliseconds.
    SlowDisk,
    /// The fault in which disk writes to a member's Raft log never finish.
    StalledDisk,
}

impl Fault {
    /// Returns the name of this kind of fault in the chaos test's reports.
    pub fn name(self) -> String {
        let name = match self {
            Self::Kill => "kill",
            Self::KillTwice => "kill_twice",
            Self::Zombie => "zombie",
            Self::PowerOff => "power_off",
            Self::KernelPanic => "kernel_panic",
            Self::LinkDown(Link::Outside) => "outside_link_down",
            Self::LinkDown(Link::Inside) => "inside_link_down",
            Self::LinkDown(Link::Management) => "management_link_down",
            Self::Deaf => "deaf",
            Self::Mute => "mute",
            Self::FullDisk => "full_disk",
            Self::FailingDisk => "failing_disk",
            Self::StuckWorker => "stuck_worker",
            Self::ClockJump => "clock_jump",
            Self::Handover => "handover",
            Self::Impaired(link, how) => return format!("{}_{}", link.name(), how.name()),
            Self::SlowDisk => "slow_disk",
            Self::StalledDisk => "stalled_disk",
        };
        name.to_owned()
    }

    /// Returns whether a cluster member goes on running and gets no error from this injected fault,
    /// so that only lost traffic or slow writes can reveal it.
    pub fn is_partial(self) -> bool {
        Self::PARTIAL.contains(&self)
    }

    /// Returns whether `holdfast status` must name a member that has this injected fault as faulty.
    /// That is optional for faults with which the member may still keep up with the cluster.
    pub fn must_be_reported(self) -> bool {
        match self {
            Self::Impaired(link, how) => link != Link::Management || how == Impairment::Silent,
            other => other == Self::StalledDisk,
        }
    }

    /// Returns the longest outage that the chaos test allows after this fault, or `None` if the
    /// fault can leave the cluster without a majority.
    pub fn limit_ms(self, profile: Profile) -> Option<u64> {
        use Impairment::{Deaf, Mute, Silent};
        let limit_ms = match self {
            Self::KillTwice => return None,
            Self::LinkDown(link) | Self::Impaired(link, Silent | Deaf | Mute)
                if link != Link::Management =>
            {
                DEAD_PATH_LIMIT_MS
            }
            _ => OTHER_LIMIT_MS,
        };
        Some(scaled(limit_ms, profile))
    }

    /// Returns every kind of fault that the chaos test can inject.
    pub fn all() -> Vec<Self> {
        [&Self::CLEAN[..], &Self::PARTIAL].concat()
    }

    /// Returns the chaos test's fault with this name, or the faults of the group `clean` or
    /// `partial`.
    ///
    /// # Errors
    /// A message that lists the valid names.
    pub fn named(name: &str) -> Result<Vec<Self>, String> {
        let all = Self::all();
        match (name, all.iter().find(|fault| fault.name() == name)) {
            (_, Some(fault)) => Ok(vec![*fault]),
            ("clean", _) => Ok(Self::CLEAN.to_vec()),
            ("partial", _) => Ok(Self::PARTIAL.to_vec()),
            _ => {
                let names: Vec<String> = all.into_iter().map(Self::name).collect();
                Err(format!(
                    "unknown fault {name:?}; valid names: clean, partial, {}",
                    names.join(", ")
                ))
            }
        }
    }

    /// The chaos test's partial faults, with which a member keeps running and gets no error. `Deaf`
    /// and `Mute` are the one-way faults of the management link.
    pub const PARTIAL: [Self; 16] = [
        Self::Impaired(Link::Outside, Impairment::Silent),
        Self::Impaired(Link::Outside, Impairment::Deaf),
        Self::Impaired(Link::Outside, Impairment::Mute),
        Self::Impaired(Link::Outside, Impairment::Lossy),
        Self::Impaired(Link::Outside, Impairment::DropsLarge),
        Self::Impaired(Link::Inside, Impairment::Silent),
        Self::Impaired(Link::Inside, Impairment::Deaf),
        Self::Impaired(Link::Inside, Impairment::Mute),
        Self::Impaired(Link::Inside, Impairment::Lossy),
        Self::Impaired(Link::Inside, Impairment::DropsLarge),
        Self::Impaired(Link::Management, Impairment::Silent),
        Self::Impaired(Link::Management, Impairment::Lossy),
        Self::Impaired(Link::Management, Impairment::DropsLarge),
        Self::Impaired(Link::Management, Impairment::Slow),
        Self::SlowDisk,
        Self::StalledDisk,
    ];

    /// The chaos test's outright failures, such as crashes, lost links and failed disks, as opposed
    /// to degraded links and disks. Changing this list or its order changes the fault schedule that
    /// a recorded random seed produces.
    pub const CLEAN: [Self; 15] = [
        Self::Kill,
        Self::Zombie,
        Self::Handover,
        Self::PowerOff,
        Self::Mute,
        Self::KillTwice,
        Self::LinkDown(Link::Management),
        Self::Deaf,
        Self::LinkDown(Link::Outside),
        Self::KernelPanic,
        Self::LinkDown(Link::Inside),
        Self::FullDisk,
        Self::ClockJump,
        Self::FailingDisk,
        Self::StuckWorker,
    ];
}

/// One step of the chaos test's schedule: a fault, the member that it hits, and its timing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    /// The fault that this step of the chaos test injects.
    pub fault: Fault,
    /// Whether the injected fault hits the owner (active node) rather than a standby.
    pub hits_owner: bool,
    /// A random index that selects the standby member that a fault hits, and the client that rekeys
    /// before the fault.
    pub choice: u8,
    /// The time for which the chaos test keeps the fault injected, in milliseconds.
    pub duration_ms: u64,
    /// The pause before the chaos test injects the fault.
    pub pause_ms: u64,
    /// The rekey that a client starts just before the fault. Rekeys in flight are the hard case.
    pub rekey: Rekey,
}

/// A rekey that a client initiates just before a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rekey {
    /// The client starts no rekey before the chaos test injects the fault.
    None,
    /// The client rekeys its Child SA just before the fault is injected.
    Child,
    /// The client rekeys its IKE SA just before the fault is injected.
    Ike,
}

/// An endless, reproducible fault schedule. Every fault occurs once before any fault is repeated.
#[derive(Debug, Clone)]
pub struct Schedule {
    random: Prng,
    faults: Vec<Fault>,
    profile: Profile,
    remaining: Vec<Fault>,
}

impl Schedule {
    /// Creates the fault schedule that `seed` draws from `faults`, for members with this timing.
    pub fn new(seed: u64, faults: &[Fault], profile: Profile) -> Self {
        Self { random: Prng::new(seed), faults: faults.to_vec(), profile, remaining: Vec::new() }
    }

    /// Returns the next fault that the chaos test injects, with its timing.
    pub fn next_step(&mut self) -> Step {
        if self.remaining.is_empty() {
            self.remaining.extend(&self.faults);
            self.shuffle();
        }
        let fault = self.remaining.pop().unwrap_or(Fault::Kill);
        let random = &mut self.random;
        // Two thirds of the faults hit the owner. Faults of a standby must have no visible effect.
        let hits_owner = random.below(3) > 0 || fault == Fault::Handover;
        let rekey = match random.below(4) {
            0 => Rekey::Child,
            1 => Rekey::Ike,
            _ => Rekey::None,
        };
        let choice = random.below(2) as u8;
        let lasts_ms = if fault.is_partial() {
            scaled(OTHER_LIMIT_MS, self.profile) + BEYOND_LIMIT_MS
        } else {
            // The durations range from shorter than an election to much longer.
            [60, 300, 1_000, 2_500][random.below(4) as usize]
        };
        Step {
            fault,
            hits_owner,
            choice,
            duration_ms: lasts_ms + random.below(200),
            pause_ms: 300 + random.below(1_200),
            rekey,
        }
    }

    fn shuffle(&mut self) {
        for last in (1..self.remaining.len()).rev() {
            let other = self.random.below(last as u64 + 1) as usize;
            self.remaining.swap(last, other);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn turns(seed: u64) -> Vec<Step> {
        let mut plan = Schedule::new(seed, &Fault::all(), Profile::Default);
        (0..60).map(|_| plan.next_step()).collect()
    }

    #[test]
    fn same_seed_gives_the_same_chaos_fault_schedule() {
        assert_eq!(turns(7), turns(7));
        assert_ne!(turns(7), turns(8));
    }

    #[test]
    fn chaos_schedule_uses_every_fault_before_repeating_any() {
        for seed in 0..20 {
            let names: BTreeSet<_> =
                turns(seed).iter().take(Fault::all().len()).map(|turn| turn.fault.name()).collect();
            assert_eq!(names.len(), Fault::all().len());
        }
    }

    #[test]
    fn chaos_schedule_keeps_a_degraded_link_or_disk_for_longer_than_the_allowed_outage() {
        for turn in turns(3).iter().filter(|turn| turn.fault.is_partial()) {
            assert!(turn.fault.limit_ms(Profile::Default).is_some_and(|ms| ms < turn.duration_ms));
        }
    }

    #[test]
    fn chaos_faults_are_selected_by_name_and_have_their_outage_limits() {
        let limit = |name, profile| Fault::named(name).unwrap()[0].limit_ms(profile);
        assert_eq!(limit("inside_mute", Profile::Default), Some(1_000));
        assert_eq!(limit("inside_mute", Profile::Relaxed), Some(4_000));
        assert_eq!(limit("outside_lossy", Profile::Default), Some(3_000));
        assert_eq!(limit("management_silent", Profile::Default), Some(3_000));
        assert_eq!(limit("kill_twice", Profile::Default), None);
        assert!(Fault::named("disk").unwrap_err().contains("stalled_disk"));
    }

    #[test]
    fn chaos_schedule_injects_faults_into_both_active_and_standby_nodes() {
        let met = turns(1).iter().filter(|turn| turn.hits_owner).count();
        assert!((20..60).contains(&met), "{met}");
    }
}
