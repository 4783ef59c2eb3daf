//! The options by which an operator accepts the hazards of a change, and the display of findings.

use crate::cli::render::escape;
use crate::cli::request::status;
use crate::config::Check;
use clap::Args;
use holdfast_api::{Consent, Done, Finding, FindingCode, SettingsPlan, Severity};
use std::path::Path;

/// The options that say which hazards a change may have.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct ConsentOptions {
    /// Refuse the change if it has a hazard that --accept does not name.
    #[arg(long)]
    pub(super) strict: bool,
    /// Accept the hazards with this code from docs/codes.md. Separate several codes with commas.
    #[arg(long, value_name = "CODE", value_delimiter = ',', value_parser = known_code)]
    pub(super) accept: Vec<String>,
}

impl ConsentOptions {
    pub(super) fn to_api(&self) -> Consent {
        Consent { strict: self.strict, accept: self.accept.clone() }
    }

    /// Returns the warnings about a completed change, and how to undo a hazard that is not accepted.
    pub(super) fn notes_after(&self, socket: &Path, done: &Done) -> Vec<String> {
        let findings = done.plan.iter().flat_map(|it| &it.findings);
        let mut open = findings.filter(|it| !self.accept.contains(&it.code));
        let mut notes: Vec<_> = open.clone().filter_map(warning).collect();

        if open.any(Finding::is_hazard) {
            // Each shard numbers its revisions itself, and refuses `config revert`.
            let shard = status(socket).ok().and_then(|it| it.shard).filter(|it| it.count > 1);
            let previous = done.operation.saturating_sub(1);
            let undo = match shard {
                Some(shard) => format!("rollback {previous} --shard {}", shard.number),
                None => format!("revert {}", done.operation),
            };
            notes.push(format!("the change was made; to undo it, run `holdfast config {undo}`"));
        }
        notes
    }
}

fn known_code(text: &str) -> Result<String, &'static str> {
    let is_known = FindingCode::ALL.iter().any(|it| it.name() == text)
        || Check::ALL.iter().any(|it| it.name() == text);
    is_known
        .then(|| text.to_owned())
        .ok_or("no finding has this code; --dry-run shows the codes of a change")
}

/// Returns a line for each hazard and warning of a plan.
pub(super) fn warnings(plan: &SettingsPlan) -> Vec<String> {
    plan.findings.iter().filter_map(warning).collect()
}

fn warning(finding: &Finding) -> Option<String> {
    let (code, text) = (escape(&finding.code), describe(finding));
    match finding.severity() {
        _ if finding.is_hazard() => Some(format!("warning: hazard {code}: {text}")),
        Severity::Note => None,
        _ => Some(format!("warning: {text} [{code}]")),
    }
}

/// Returns a finding and its fix in one line.
pub(super) fn describe(finding: &Finding) -> String {
    match finding.remedy.as_str() {
        "" => escape(&finding.what),
        remedy => escape(&format!("{}; {remedy}", finding.what)),
    }
}
