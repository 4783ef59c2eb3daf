//! Turns the outcomes of a health check's probes into changes of the target's health.

use super::Verdict;
use super::probe::Failure;

/// The number of consecutive health check results that change a target's health, so that one lost
/// TCP segment is not an outage.
pub(super) const FAILURES: u8 = 3;
const SUCCESSES: u8 = 2;

/// A change in the state of one health check.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CheckReport {
    Verdict(Verdict),
    /// The reason why this member cannot run the health check, or `None` if the check can be run.
    LocalFault(Option<String>),
}

/// The history of one health check of a target.
#[derive(Debug, Default)]
pub(super) struct TargetMonitor {
    debouncer: HealthDebouncer,
    /// Whether this member was able to run the target's previous health check; `None` before the
    /// first check.
    could_run: Option<bool>,
}

impl TargetMonitor {
    /// Takes the outcome of a target's health check and reports what has changed.
    pub(super) fn record(
        &mut self,
        outcome: Result<(), Failure>,
        mut report: impl FnMut(CheckReport),
    ) {
        let (fault, answer) = match outcome {
            Ok(()) => (None, Some(Ok(()))),
            Err(Failure::Target(error)) => (None, Some(Err(error))),
            Err(Failure::Local(error)) => (Some(error.to_string()), None),
        };
        if self.could_run.replace(fault.is_none()) != Some(fault.is_none()) {
            report(CheckReport::LocalFault(fault));
        }
        let Some(answer) = answer else { return };
        if self.debouncer.record(answer.is_ok()).is_some() {
            report(CheckReport::Verdict(answer.map_err(|error| error.to_string())));
        }
    }
}

/// A target's current health, and the number of consecutive results that contradict it.
#[derive(Debug, Default)]
pub(super) struct HealthDebouncer {
    is_healthy: Option<bool>,
    contrary_results: u8,
}

impl HealthDebouncer {
    /// Records the result of a health check, and returns the target's health if it has changed.
    pub(super) fn record(&mut self, served: bool) -> Option<bool> {
        if self.is_healthy == Some(served) {
            self.contrary_results = 0;
            return None;
        }
        self.contrary_results = self.contrary_results.saturating_add(1);
        let needed = if served { SUCCESSES } else { FAILURES };
        // The first result is reported at once if it is a success; failures must reach the
        // threshold.
        let is_new = self.contrary_results >= needed || served && self.is_healthy.is_none();
        if !is_new {
            return None;
        }
        self.contrary_results = 0;
        self.is_healthy.replace(served);
        Some(served)
    }
}
