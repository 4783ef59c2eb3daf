//! Exempts the Child SAs of connections with `replay_sync = false` from waiting for their marks.
//!
//! ```text
//!   start:                                    commit --> the worker stops waiting
//!   end:    all workers wait --> flush -----> commit
//! ```
//!
//! A packet therefore passes without a majority only while the log marks its SA as exempt, and such
//! an SA never receives under a later owner (invariant 2). One log entry is prepared at a time, so a
//! start cannot overtake an end.

use crate::context::Context;
use crate::limits;
use crate::marks::Marks;
use crate::networks::access::connection_of;
use crate::scheduler::Walk;
use holdfast_cluster::{Command, Mutation, State, mutated};
use holdfast_datapath::WorkerCommand;
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::BTreeSet;

/// The bit that distinguishes these confirmations from those of a switchover.
const CONFIRMATION: u64 = 1 << 63;

#[derive(Debug, Default)]
enum Step {
    #[default]
    Idle,
    Confirming {
        number: u64,
        missing: BTreeSet<u32>,
    },
    Flushing(u64),
    Proposing,
    /// The entry has this log index.
    Committing(u64),
}

/// An owner's work on exemptions.
#[derive(Debug, Default)]
pub(crate) struct Exemptions {
    /// The revision of the configuration that applies, or `None` if no SA may be exempt.
    revision: Option<u64>,
    /// Whether any connection asks for exemptions, and may have them.
    is_wanted: bool,
    /// The SA after which the review of all SAs continues.
    sweep: Option<Option<Spi>>,
    changed: BTreeSet<Spi>,
    step: Step,
    starts: Vec<Spi>,
    ends: Vec<Spi>,
    due: Nanos,
}

fn tell_workers(cx: &mut Context, sas: &[Spi], is_exempt: bool) {
    for &spi in sas {
        cx.out.command(spi.worker(cx.config.spi_mask()), WorkerCommand::Exempt(spi, is_exempt));
    }
}

impl Exemptions {
    /// Notes that an SA is new, or has moved to another connection.
    pub(crate) fn review(&mut self, spi: Spi) {
        self.changed.extend(self.is_wanted.then_some(spi));
    }

    pub(crate) fn on_confirmed(&mut self, worker: u32, confirmed: u64) {
        if let Step::Confirming { number, missing } = &mut self.step
            && *number == confirmed
        {
            missing.remove(&worker);
        }
    }

    /// Returns whether no SA is exempt or about to become exempt.
    pub(crate) const fn have_ended(&self, state: &State) -> bool {
        state.exempt_children() == 0 && matches!(self.step, Step::Idle)
    }

    pub(crate) fn due(&self) -> Option<Nanos> {
        let has_work = match self.step {
            Step::Idle => self.sweep.is_some() || !self.changed.is_empty(),
            Step::Proposing => true,
            Step::Confirming { .. } | Step::Flushing(_) | Step::Committing(_) => false,
        };
        has_work.then_some(self.due)
    }

    /// Takes the steps that are possible now. `revision` is that of the configuration in use, or
    /// `None` during a switchover.
    pub(crate) fn advance(
        &mut self,
        cx: &mut Context,
        marks: &mut Marks,
        now: Nanos,
        revision: Option<u64>,
    ) {
        if matches!(self.step, Step::Committing(index) if index <= cx.replica.state().applied()) {
            // Another SA may have got one of the SPIs since the entry.
            self.starts.retain(|spi| cx.replica.state().child(*spi).is_some_and(|it| it.is_exempt));
            tell_workers(cx, &self.starts, true);
            self.step = Step::Idle;
        }
        if matches!(self.step, Step::Idle) {
            self.follow_configuration(cx, revision);
            if self.due().is_some_and(|due| due <= now) && cx.budget.admit(Walk::Exemptions) {
                self.begin(cx, now);
            }
        }
        if matches!(&self.step, Step::Confirming { missing, .. } if missing.is_empty() || mutated(Mutation::ExemptionEndedUnconfirmed))
        {
            self.step = Step::Flushing(marks.flush());
        }
        if matches!(self.step, Step::Flushing(flush) if marks.is_flushed(flush) || mutated(Mutation::ExemptionEndedUnflushed))
        {
            self.step = Step::Proposing;
        }
        if matches!(self.step, Step::Proposing) && self.due <= now {
            let (starts, ends) = (self.starts.clone(), self.ends.clone());
            let command = Command::Exempt { owner: cx.replica.owner_claim(), starts, ends };
            match cx.replica.propose(now, &command) {
                Ok(id) => self.step = Step::Committing(id.index),
                Err(_) => self.due = now.plus_ms(limits::PROPOSE_RETRY_MS),
            }
        }
    }

    fn follow_configuration(&mut self, cx: &Context, revision: Option<u64>) {
        let state = cx.replica.state();
        // One or two members do not wait, so an exemption would only cost them rekeys.
        let waits = cx.replica.configuration().voters.len() > 2;
        let revision = revision.filter(|_| waits);
        if std::mem::replace(&mut self.revision, revision) != revision {
            self.is_wanted =
                revision.is_some() && cx.config.connections().iter().any(|it| !it.replay_sync);
            self.sweep = (self.is_wanted || state.exempt_children() > 0).then_some(None);
        }
    }

    /// Reviews the next SAs, and begins an entry for those whose exemption changes.
    fn begin(&mut self, cx: &mut Context, now: Nanos) {
        let (state, most) = (cx.replica.state(), limits::EXEMPTIONS_PER_ROUND);
        let changed = std::iter::from_fn(|| self.changed.pop_first()).take(most);
        let mut children: Vec<_> = changed.filter_map(|spi| state.child(spi)).collect();
        if let Some(after) = self.sweep {
            let swept: Vec<_> = state.children_after(after).take(most).collect();
            self.sweep = swept.get(most - 1).map(|last| Some(last.parameters.inbound_spi));
            children.extend(swept);
        }
        (self.starts, self.ends) = (Vec::new(), Vec::new());
        cx.budget.spend(children.len());
        for child in children {
            let asks = || {
                cx.config.connection(connection_of(child, state)).is_some_and(|it| !it.replay_sync)
            };
            match (child.is_exempt, self.is_wanted && !child.is_cut_off() && asks()) {
                (false, true) => self.starts.push(child.parameters.inbound_spi),
                (true, false) => self.ends.push(child.parameters.inbound_spi),
                _ => {}
            }
        }
        if mutated(Mutation::ExemptBeforeCommit) {
            tell_workers(cx, &self.starts, true);
        }
        if !self.ends.is_empty() {
            // Each entry is begun at another log index, also in later ownerships.
            let number = CONFIRMATION | cx.replica.state().applied();
            tell_workers(cx, &self.ends, false);
            cx.out.command_all(|| WorkerCommand::Confirm(number));
            self.step = Step::Confirming { number, missing: (0..cx.config.workers()).collect() };
        } else if !self.starts.is_empty() {
            self.step = Step::Proposing;
        } else {
            self.due = now.plus_ms(limits::WARM_PAUSE_MS);
        }
    }
}
