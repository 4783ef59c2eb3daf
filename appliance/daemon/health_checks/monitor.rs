//! Turns the outcomes of a health check's probes into changes of the target's health.

use super::Verdict;
use super::probe::Failure;
use holdfast_member::CheckTiming;
use std::io;

/// The maximum length of the reason for a failure, which lists show for thousands of targets.
pub(super) const REASON_BYTES_MAX: usize = 160;

/// A change in the state of one health check.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CheckReport {
    Verdict(Verdict),
    /// The reason why this member cannot run the health check, or `None` if the check can be run.
    LocalFault(Option<String>),
}

/// The history of one health check of a target.
#[derive(Debug)]
pub(super) struct TargetMonitor {
    timing: CheckTiming,
    /// Whether the target failed the check that this check replaces.
    was_failing: bool,
    verdict: Option<Verdict>,
    passes_in_a_row: u8,
    failures_in_a_row: u8,
    /// Whether this member was able to run the target's previous health check; `None` before the
    /// first check.
    could_run: Option<bool>,
}

impl TargetMonitor {
    pub(super) const fn new(timing: CheckTiming, was_failing: bool) -> Self {
        Self {
            timing,
            was_failing,
            verdict: None,
            passes_in_a_row: 0,
            failures_in_a_row: 0,
            could_run: None,
        }
    }

    /// Takes the outcome of a target's health check and reports what has changed.
    pub(super) fn record(
        &mut self,
        outcome: Result<(), Failure>,
        mut report: impl FnMut(CheckReport),
    ) {
        let (fault, answer) = match outcome {
            Ok(()) => (None, Some(Ok(()))),
            Err(Failure::Target(error)) => (None, Some(Err(reason(&error)))),
            Err(Failure::Local(error)) => (Some(error.to_string()), None),
        };
        if self.could_run.replace(fault.is_none()) != Some(fault.is_none()) {
            report(CheckReport::LocalFault(fault));
        }

        let Some(answer) = answer else { return };
        if self.count(answer.is_ok()) && self.verdict.as_ref() != Some(&answer) {
            self.verdict = Some(answer.clone());
            report(CheckReport::Verdict(answer));
        }
    }

    /// Counts a result, and returns whether enough equal results precede it to decide the health.
    fn count(&mut self, has_passed: bool) -> bool {
        if !has_passed {
            self.passes_in_a_row = 0;
            self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
            return self.failures_in_a_row >= self.timing.fall;
        }

        self.failures_in_a_row = 0;
        self.passes_in_a_row = self.passes_in_a_row.saturating_add(1);
        let is_new_target = self.verdict.is_none() && !self.was_failing;
        is_new_target || self.passes_in_a_row >= self.timing.rise
    }
}

/// Describes a failure in one short line of printable ASCII. A TLS error can quote the names in a
/// server's certificate, and the line reaches terminals and logs.
pub(super) fn reason(error: &io::Error) -> String {
    let mut text = error.to_string();
    if let Some(code) = error.raw_os_error() {
        text = text.replace(&format!(" (os error {code})"), "").to_lowercase();
    }

    let printable = |it: char| if matches!(it, ' '..='~') { it } else { '?' };
    text.chars().map(printable).take(REASON_BYTES_MAX).collect()
}
