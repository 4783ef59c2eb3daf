//! Schedules the renewal of the SAs that a new owner has taken over.
//!
//! The new owner rejects packets in an SA's ambiguous zone: the sequence numbers, up to the floor,
//! that the previous owner may have accepted. A renewal gets the peer out of that zone. Only SAs
//! that were exempt, whose keys are retired, or that an earlier release took over have one.
//!
//! ```text
//!   InUse{spi} -------> done: the peer has passed the floor
//!   Ambiguous{spi} ---> urgent, first come, first served ---.
//!   cannot pass it ---> at a random time within 0.1 s ------+--> rounds --> rekey,
//!   silent -----------> at a random time within minutes ----'      |        reestablish
//!                            ^--- later, with jitter --- failed <--'
//! ```
//!
//! A renewal covers one Child SA, or one IKE SA with all its Child SAs: see [`Subject`]. Urgent
//! renewals go first, and the last quarter of the concurrency limit is reserved for them, so that
//! unresponsive peers cannot delay peers that are sending.
//!
//! If the previous owner committed a peer's rekey and did not send the response, the SA waits for
//! the peer's retransmission. A reestablished IKE SA requests its Child SAs one by one; after
//! another failover meanwhile, the rest return only when the peer or `start` asks for them. A peer
//! that refuses the new IKE SA is rekeyed instead.

mod queue;
#[cfg(test)]
mod tests;

use crate::limits;
use holdfast_cluster::IkeSpi;
use holdfast_ike::TakeoverPolicy;
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use queue::Queue;
use std::collections::{BTreeMap, BTreeSet};

/// The SA that a rekey, synchronization or re-establishment after a failover applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// One pair of Child SAs to rekey after a failover, under the `renew` policy.
    Child(Spi),
    /// An IKE SA with all its Child SAs, to be synchronized or re-established under the `sync` and
    /// `reestablish` failover policies.
    Ike(IkeSpi),
}

/// The state of a Child SA's inbound sequence numbers since the last takeover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Continuity {
    /// The SA was created by this owner, or the peer has passed the sequence numbers that could be
    /// replays after a failover.
    Certain,
    /// The SA was taken over in a failover, and no packet has arrived on it since.
    Silent,
    /// The peer is sending sequence numbers that could be replays after a failover, and must pass
    /// them because it refuses a rekey.
    Ambiguous,
    /// The peer is sending sequence numbers that could be replays after a failover, and the SA's
    /// rekey is queued.
    Waiting,
    /// The SA's rekey or synchronization after a failover is in progress.
    Renewing,
    /// The SA's rekey or synchronization after a failover failed and is either retried later or
    /// abandoned.
    Failed,
}

impl Continuity {
    /// Returns the name of the SA's post-failover state for API responses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Certain => "certain",
            Self::Silent => "silent",
            Self::Ambiguous => "ambiguous",
            Self::Waiting => "waiting",
            Self::Renewing => "renewing",
            Self::Failed => "failed",
        }
    }
}

/// A Child SA that this member inherited from the previous active node in a failover.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Inherited {
    pub(crate) spi: Spi,
    pub(crate) ike: IkeSpi,
    pub(crate) policy: TakeoverPolicy,
    /// Whether the SA is renewed at once, without waiting for a packet.
    pub(crate) active: bool,
    /// Whether the peer is known to have the Child SA that was inherited in a failover. If it does
    /// not, a rekey is useless until the peer has retransmitted its request and got the response.
    pub(crate) known_to_peer: bool,
}

/// A rekey, synchronization or re-establishment of an SA that is due after a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Renewal {
    pub(crate) subject: Subject,
    pub(crate) policy: TakeoverPolicy,
    pub(crate) urgent: bool,
}

#[derive(Debug, Clone, Copy)]
struct Child {
    subject: Subject,
    continuity: Continuity,
    /// Whether a packet of the peer was dropped as ambiguous.
    is_heard: bool,
}

impl Child {
    /// Returns whether the peer has sent possible replays, and nothing else, since the failover.
    fn is_dropping(&self) -> bool {
        self.is_heard && self.continuity != Continuity::Certain
    }
}

#[derive(Debug, Clone)]
struct Plan {
    policy: TakeoverPolicy,
    children: BTreeSet<Spi>,
    begun: bool,
    failures: u32,
    /// The earliest time for retrying a failed post-failover rekey if the peer keeps sending.
    urgent_again: Nanos,
}

impl Plan {
    fn is_dropping(&self, all: &BTreeMap<Spi, Child>) -> bool {
        self.children.iter().any(|spi| all.get(spi).is_some_and(Child::is_dropping))
    }
}

/// The schedule for rekeying, synchronizing or re-establishing the SAs that this member took over
/// in a failover.
#[derive(Debug, Clone, Default)]
pub(crate) struct Renewals {
    children: BTreeMap<Spi, Child>,
    plans: BTreeMap<Subject, Plan>,
    queue: Queue,
    seed: u64,
}

impl Renewals {
    /// Creates an empty schedule of SA rekeys for a takeover.
    pub(crate) fn begin(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    /// Schedules the post-failover rekey of an inherited SA, in case its peer does not first pass
    /// the sequence numbers that could be replays.
    pub(crate) fn inherit(&mut self, now: Nanos, child: Inherited) {
        let subject = match child.policy {
            TakeoverPolicy::Renew | TakeoverPolicy::Sync | TakeoverPolicy::Strict => {
                Subject::Child(child.spi)
            }
            TakeoverPolicy::Reestablish => Subject::Ike(child.ike),
        };
        let window_ms = match child.policy {
            TakeoverPolicy::Reestablish if !child.active => limits::REESTABLISH_MS,
            _ if child.active && child.known_to_peer => limits::ACTIVE_RENEWAL_MS,
            _ => limits::IDLE_RENEWAL_MS,
        };
        self.add(subject, child.policy, child.spi, Continuity::Silent);
        let at = self.within(now, window_ms, subject);
        self.queue.plan(subject, at);
    }

    fn add(&mut self, subject: Subject, policy: TakeoverPolicy, spi: Spi, continuity: Continuity) {
        let is_heard = self.children.get(&spi).is_some_and(|child| child.is_heard);
        self.children.insert(spi, Child { subject, continuity, is_heard });
        let plan = self.plans.entry(subject).or_insert_with(|| Plan {
            policy,
            children: BTreeSet::new(),
            begun: false,
            failures: 0,
            urgent_again: Nanos::ZERO,
        });
        plan.children.insert(spi);
    }

    /// Returns a pseudo-random time for renewing an SA after a failover, within a window given in
    /// milliseconds from `now`.
    fn within(&self, now: Nanos, (first_ms, last_ms): (u64, u64), subject: Subject) -> Nanos {
        let number = match subject {
            Subject::Child(spi) => u64::from(spi.get()),
            Subject::Ike(IkeSpi(spi)) => spi,
        };
        let span_ms = last_ms.saturating_sub(first_ms).max(1);
        now.plus_ms(first_ms.saturating_add(mix(self.seed, number ^ now.ms()) % span_ms))
    }

    /// Notes that a packet was dropped as a possible replay, which makes the renewal urgent.
    pub(crate) fn ambiguous(&mut self, spi: Spi) {
        let Some(child) = self.children.get_mut(&spi) else { return };
        let is_first = !std::mem::replace(&mut child.is_heard, true);
        let subject = child.subject;
        let Some(plan) = self.plans.get_mut(&subject) else { return };
        if is_first && plan.failures > 1 && subject == Subject::Child(spi) {
            // Refusals did no harm while the SA was idle, so they must not use up its attempts.
            (plan.failures, plan.begun, plan.urgent_again) = (1, false, Nanos::ZERO);
        }
        if plan.policy == TakeoverPolicy::Strict {
            child.continuity = Continuity::Ambiguous;
        } else if !plan.begun {
            child.continuity = Continuity::Waiting;
            // A peer that has just refused is busy. Without a delay, each of its packets would use
            // up an attempt.
            match plan.failures {
                0 => self.queue.hurry(subject),
                _ => self.queue.plan(subject, plan.urgent_again),
            }
        }
    }

    /// Notes that the peer has passed the sequence numbers that the previous owner may already have
    /// accepted.
    pub(crate) fn passed_ambiguous_zone(&mut self, spi: Spi) {
        let Some(child) = self.children.get_mut(&spi) else { return };
        child.continuity = Continuity::Certain;
        let subject = child.subject;
        let settled = self.plans.get(&subject).is_some_and(|plan| {
            let certain = |spi| {
                self.children.get(spi).is_none_or(|child| child.continuity == Continuity::Certain)
            };
            // The `reestablish` policy applies even if the old SA works.
            plan.policy != TakeoverPolicy::Reestablish && plan.children.iter().all(certain)
        });
        if settled {
            self.queue.cancel(subject);
        }
    }

    /// Cancels the post-failover rekey of an SA that was replaced or deleted.
    pub(crate) fn removed(&mut self, spi: Spi) {
        let Some(child) = self.children.remove(&spi) else { return };
        let Some(plan) = self.plans.get_mut(&child.subject) else { return };
        plan.children.remove(&spi);
        if plan.children.is_empty() {
            self.plans.remove(&child.subject);
            self.queue.remove(child.subject);
        }
    }

    /// Reschedules a post-failover rekey or synchronization that cannot start yet.
    pub(crate) fn postpone(&mut self, now: Nanos, subject: Subject) {
        self.queue.remove(subject);
        if let Some(plan) = self.plans.get_mut(&subject) {
            plan.begun = false;
            let at = now.plus_ms(limits::RENEWAL_POSTPONED_MS);
            if plan.is_dropping(&self.children) {
                self.queue.postpone(subject, at);
            } else {
                self.queue.plan(subject, at);
            }
            self.mark(subject, Continuity::Waiting);
        }
    }

    /// Dequeues a post-failover rekey or synchronization that succeeded or is unnecessary.
    pub(crate) fn finished(&mut self, subject: Subject) {
        self.queue.remove(subject);
    }

    /// Retries a failed post-failover rekey or synchronization with exponential backoff, up to the
    /// limit on attempts.
    pub(crate) fn failed(&mut self, now: Nanos, subject: Subject) {
        self.queue.remove(subject);
        let Some(plan) = self.plans.get_mut(&subject) else { return };
        plan.failures = plan.failures.saturating_add(1);
        let failures = plan.failures;
        if failures < limits::RENEWAL_ATTEMPTS_MAX {
            plan.begun = false;
            plan.urgent_again = now.plus_ms(limits::URGENT_RENEWAL_RETRY_MS << failures.min(8));
            let wait_ms = limits::RENEWAL_RETRY_MS << failures.min(8);
            let is_dropping = plan.is_dropping(&self.children);
            let mut at = self.within(now, (wait_ms, wait_ms.saturating_mul(2)), subject);
            if is_dropping {
                // A worker reports dropped packets only once, and a wide zone is never passed.
                let soon_ms = limits::URGENT_RENEWAL_RETRY_MS << (2 * failures.min(8) - 1);
                at = at.min(now.plus_ms(soon_ms));
            }
            self.queue.plan(subject, at);
        }
        self.mark(subject, Continuity::Failed);
    }

    /// Stops trying to rekey a Child SA after a failover , because its peer
    /// does not allow this side to rekey it.
    pub(crate) fn leave_to_peer(&mut self, spi: Spi) {
        let subject = Subject::Child(spi);
        self.queue.remove(subject);
        if let Some(plan) = self.plans.get_mut(&subject) {
            plan.policy = TakeoverPolicy::Strict;
            self.mark(subject, Continuity::Ambiguous);
        }
    }

    /// Falls back to rekeying the Child SAs of an IKE SA that cannot be synchronized or
    /// re-established after a failover. SAs that have received possible replays go first.
    pub(crate) fn fall_back(&mut self, now: Nanos, subject: Subject) {
        self.queue.remove(subject);
        let Some(plan) = self.plans.remove(&subject) else { return };
        for spi in plan.children {
            let Some(child) = self.children.get(&spi).copied() else { continue };
            if child.continuity == Continuity::Certain {
                continue;
            }
            let own = Subject::Child(spi);
            let urgent = child.is_heard;
            let continuity = if urgent { Continuity::Waiting } else { Continuity::Silent };
            self.add(own, TakeoverPolicy::Renew, spi, continuity);
            let at = self.within(now, limits::IDLE_RENEWAL_MS, own);
            self.queue.plan(own, at);
            if urgent {
                self.queue.hurry(own);
            }
        }
    }

    /// Returns when [`Self::next`] may have a post-failover rekey or synchronization to start.
    pub(crate) fn due(&self) -> Option<Nanos> {
        self.queue.due()
    }

    /// Times the last round, and returns whether [`Self::next`] has renewals to start.
    pub(crate) fn wants_round(&mut self, now: Nanos) -> bool {
        self.queue.wants_round(now)
    }

    /// Returns the SAs to rekey, synchronize or re-establish now, after a failover.
    pub(crate) fn next(&mut self, now: Nanos) -> Vec<Renewal> {
        let mut begin = Vec::new();
        for (subject, urgent) in self.queue.next(now) {
            let Some(plan) = self.plans.get_mut(&subject) else { continue };
            plan.begun = true;
            begin.push(Renewal { subject, policy: plan.policy, urgent });
            self.mark(subject, Continuity::Renewing);
        }
        begin
    }

    /// Returns whether a Child SA's post-failover rekey was abandoned although its peer sends
    /// packets that are dropped as possible replays.
    pub(crate) fn is_stranded(&self, spi: Spi) -> bool {
        let given_up = self.failures(Subject::Child(spi)) >= limits::RENEWAL_ATTEMPTS_MAX;
        given_up && self.is_dropping(spi)
    }

    /// Returns whether all packets of a Child SA since the failover were dropped as possible replays.
    pub(crate) fn is_dropping(&self, spi: Spi) -> bool {
        self.children.get(&spi).is_some_and(Child::is_dropping)
    }

    /// Returns the number of consecutive failures of an SA's post-failover rekey or
    /// synchronization.
    pub(crate) fn failures(&self, subject: Subject) -> u32 {
        self.plans.get(&subject).map_or(0, |plan| plan.failures)
    }

    fn mark(&mut self, subject: Subject, continuity: Continuity) {
        let Some(plan) = self.plans.get(&subject) else { return };
        for spi in &plan.children {
            let child = self.children.get_mut(spi);
            if let Some(child) = child.filter(|child| child.continuity != Continuity::Certain) {
                child.continuity = continuity;
            }
        }
    }

    /// Returns what is known about a Child SA's inbound ESP sequence numbers since the last
    /// failover.
    pub(crate) fn continuity(&self, spi: Spi) -> Continuity {
        self.children.get(&spi).map_or(Continuity::Certain, |child| child.continuity)
    }

    /// Counts the Child SAs in each state except [`Continuity::Certain`] and
    /// [`Continuity::Silent`].
    pub(crate) fn counts(&self) -> RenewalCounts {
        let mut census = RenewalCounts::default();
        for child in self.children.values() {
            let count = match child.continuity {
                Continuity::Certain | Continuity::Silent => continue,
                // The peer has sent nothing that could have been dropped.
                Continuity::Ambiguous if !child.is_heard => continue,
                Continuity::Ambiguous => &mut census.ambiguous,
                Continuity::Waiting => &mut census.waiting,
                Continuity::Renewing => &mut census.renewing,
                Continuity::Failed => &mut census.failed,
            };
            *count = count.saturating_add(1);
        }
        census
    }
}

/// The number of Child SAs in each state of rekeying after a failover.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RenewalCounts {
    pub(crate) ambiguous: usize,
    pub(crate) waiting: usize,
    pub(crate) renewing: usize,
    pub(crate) failed: usize,
}

/// Hashes a seed and a number with the SplitMix64 finaliser. Use this only for jitter.
pub(crate) const fn mix(seed: u64, number: u64) -> u64 {
    let mut z = seed.wrapping_add(number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
