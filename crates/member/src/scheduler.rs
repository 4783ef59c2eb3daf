//! Runs a member's tasks, and finds the time at which the next one is due.
//!
//! ```text
//!   input ---------------.
//!   timeout --> timers --+--> opening --> round, until Raft has no more output --> closing
//! ```
//!
//! [`tasks`] declares each task once, with its condition, its deadline and its step. [`Run`] and
//! [`Earliest`] read the same declarations, so a task that cannot run never keeps the member awake.
//! The declarations are generic functions instead of an array, so that they compile to direct calls.
//!
//! A *turn* is any number of inputs and the timeout that follows them. It has one [`Budget`].

mod budget;
mod tasks;

pub(crate) use budget::Budget;
pub use budget::Walk;

use crate::limits;
use crate::member::Member;
use holdfast_packet::Nanos;

/// The condition under which a task runs.
#[derive(Debug, Clone, Copy)]
enum When {
    Always,
    /// The member is not a witness.
    Full,
    /// The member is not a witness, and can read the replicated secrets.
    Unlocked,
    /// The member is the owner, with or without a lease.
    Owner,
    /// The owner has not stopped its SAs for a switchover.
    Numbering,
    /// The owner's log accepts proposals.
    Proposing,
    /// The owner's log accepts proposals, and no switchover is writing its last entries.
    Granting,
    /// The owner holds its lease.
    Active,
    /// The owner holds its lease, and IKE may work on its SAs.
    IkeServes,
    /// IKE may start an exchange.
    IkeHasRoom,
    /// The BGP sessions may run.
    SpeaksBgp,
}

impl When {
    /// Returns the time from which the condition holds, or `None` if it does not.
    #[inline(always)]
    fn holds_from(self, member: &Member, now: Nanos) -> Option<Nanos> {
        let Member { cx, succession, .. } = member;
        let holds = match self {
            Self::Always => true,
            Self::Full => !cx.config.is_witness(),
            Self::Unlocked => !cx.config.is_witness() && !member.state().is_locked(),
            Self::Owner | Self::Proposing => cx.is_owner(),
            Self::Numbering => cx.is_owner() && !succession.has_final_numbers(),
            Self::Granting => cx.is_owner() && !succession.is_suspending(),
            Self::Active => cx.is_active_owner(now),
            Self::IkeServes => cx.is_active_owner(now) && member.ike_serves(),
            Self::IkeHasRoom => member.may_begin_exchange(now),
            Self::SpeaksBgp => member.speaks_bgp(now),
        };
        let proposes = matches!(self, Self::Proposing | Self::Granting);
        holds.then_some(if proposes { cx.propose_retry } else { Nanos::ZERO })
    }

    const fn needs_ownership(self) -> bool {
        !matches!(self, Self::Always | Self::Full | Self::Unlocked)
    }
}

/// A reader of the task declarations.
trait Tasks {
    /// Declares a task that reacts to changes in other components. Its step runs whenever its stage
    /// does, and its deadline only wakes the member.
    fn watch(
        &mut self,
        when: When,
        due: impl Fn(&Member) -> Option<Nanos>,
        step: impl Fn(&mut Member, Nanos),
    );

    /// Declares a task whose step runs at its deadline, and must move that deadline.
    #[inline]
    fn timer(
        &mut self,
        when: When,
        due: impl Fn(&Member) -> Option<Nanos>,
        step: impl Fn(&mut Member, Nanos),
    ) {
        self.watch(when, &due, |member, now| {
            if due(member).is_some_and(|due| due <= now) {
                step(member, now);
            }
        });
    }

    /// Declares a timer whose step is one batch of a walk, and waits for room in the [`Budget`].
    #[inline]
    fn walk(
        &mut self,
        walk: Walk,
        when: When,
        due: impl Fn(&Member) -> Option<Nanos>,
        step: impl Fn(&mut Member, Nanos),
    ) {
        self.timer(when, due, |member, now| {
            if member.cx.budget.admit(walk) {
                step(member, now);
            }
        });
    }
}

/// The reader that takes the steps.
struct Run<'a> {
    member: &'a mut Member,
    now: Nanos,
}

impl Tasks for Run<'_> {
    #[inline]
    fn watch(
        &mut self,
        when: When,
        _: impl Fn(&Member) -> Option<Nanos>,
        step: impl Fn(&mut Member, Nanos),
    ) {
        if when.holds_from(self.member, self.now).is_some_and(|from| from <= self.now) {
            step(self.member, self.now);
        }
    }
}

/// The reader that finds the earliest deadline.
struct Earliest<'a> {
    member: &'a Member,
    includes_owner_tasks: bool,
    due: Nanos,
}

impl Tasks for Earliest<'_> {
    #[inline]
    fn watch(
        &mut self,
        when: When,
        due: impl Fn(&Member) -> Option<Nanos>,
        _: impl Fn(&mut Member, Nanos),
    ) {
        if (self.includes_owner_tasks || !when.needs_ownership())
            && let Some(due) = due(self.member).filter(|due| *due < self.due)
            && let Some(from) = when.holds_from(self.member, self.member.now())
        {
            self.due = self.due.min(due.max(from));
        }
    }
}

impl Member {
    /// Runs all tasks, and ends the turn.
    pub(crate) fn finish_turn(&mut self, now: Nanos) {
        tasks::timers(&mut Run { member: self, now });
        self.run_until_idle(now);
        self.cx.budget.end_turn();
    }

    /// Runs the tasks that follow every input, until they have no more work or have had a limited
    /// number of rounds.
    pub(crate) fn run_until_idle(&mut self, now: Nanos) {
        self.sas.discard_retired(&mut self.cx);

        let run = &mut Run { member: self, now };
        tasks::opening(run);
        for round in 0..limits::ROUNDS_PER_CALL_MAX {
            let had_output = run.member.drain_replica(now);
            if round > 0 && !had_output {
                break;
            }
            tasks::round(run, round == 0);
        }
        tasks::closing(run);
    }

    /// Returns the earliest of `replica_due` and the deadlines of all tasks.
    pub(crate) fn deadline_with(&self, replica_due: Option<Nanos>) -> Option<Nanos> {
        // An owner without a lease can finish none of its work, so it does not wake up for it.
        let includes_owner_tasks = self.cx.is_active_owner(self.now());
        let due = replica_due.unwrap_or(Nanos::MAX);
        let earliest = &mut Earliest { member: self, includes_owner_tasks, due };
        tasks::timers(earliest);
        tasks::opening(earliest);
        tasks::round(earliest, true);
        tasks::closing(earliest);
        Some(earliest.due).filter(|due| *due < Nanos::MAX)
    }

    /// Returns whether a task is due that a worker's request for sequence numbers can affect.
    pub(crate) fn is_sa_task_due(&self) -> bool {
        let earliest = &mut Earliest { member: self, includes_owner_tasks: true, due: Nanos::MAX };
        tasks::grants(earliest);
        // A refused walk stays due, and would only be refused again at every request.
        if !self.cx.budget.has_waiting() {
            tasks::sa_walks(earliest);
        }
        earliest.due <= self.now()
    }
}
