//! The table of test results for each NIC.

use holdfast_testbed::machine::NicModel;
use std::fmt;

/// The names of the checks that the hardware test runs with each NIC model, which are also the
/// column headings of its results table.
pub(crate) const CHECKS: [&str; 8] = [
    "started",
    "both directions",
    "IPv6",
    "VLAN id 0",
    "jumbo",
    "link loss seen",
    "reset survived",
    "handed over",
];

/// The result of one check of a NIC model.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CheckResult {
    Yes,
    No(String),
    NotTried(&'static str),
}

/// A row of the hardware test's results table: the results of all checks for one NIC model.
pub(crate) struct Row(pub(crate) NicModel, pub(crate) [CheckResult; CHECKS.len()]);

impl From<Result<(), String>> for CheckResult {
    fn from(tried: Result<(), String>) -> Self {
        tried.map_or_else(Self::No, |()| Self::Yes)
    }
}

impl CheckResult {
    fn label(&self) -> &'static str {
        match self {
            Self::Yes => "yes",
            Self::No(_) => "NO",
            Self::NotTried(_) => "not tried",
        }
    }

    /// Returns why a check of an emulated NIC model failed or was skipped.
    fn reason(&self) -> Option<&str> {
        match self {
            Self::Yes => None,
            Self::No(reason) => Some(reason),
            Self::NotTried(reason) => Some(reason),
        }
    }
}

impl Row {
    /// Returns whether the emulated NIC model failed none of its checks.
    pub(crate) fn passed(&self) -> bool {
        !self.1.iter().any(|finding| matches!(finding, CheckResult::No(_)))
    }
}

/// The results of the NIC checks, displayed as a table with the reasons for failed and skipped
/// checks below it.
pub(crate) struct Table<'a>(pub(crate) &'a [Row]);

impl fmt::Display for Table<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:9}", "driver")?;
        CHECKS.iter().try_for_each(|request| write!(f, "  {request}"))?;
        for Row(nic, findings) in self.0 {
            write!(f, "\n{:9}", nic.name())?;
            for (finding, request) in findings.iter().zip(CHECKS) {
                write!(f, "  {:1$}", finding.label(), request.len())?;
            }
        }
        writeln!(f)?;
        for Row(nic, findings) in self.0 {
            for (finding, request) in findings.iter().zip(CHECKS) {
                let Some(reason) = finding.reason() else { continue };
                write!(f, "\n{}, {request}: {}, {reason}", nic.name(), finding.label())?;
            }
        }
        Ok(())
    }
}
