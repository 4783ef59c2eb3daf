//! Turns the faults and warnings of the configuration's checker into findings.

use crate::Parsed;
use holdfast_api::{Finding, Severity, quoted};
use holdfast_config::edit::setting_name;
use holdfast_config::{Check, Warning};
use holdfast_options::SettingName;
use holdfast_options::daemon::connection;
use std::collections::BTreeSet;

/// The warnings about a result that is almost never intended. A stored configuration may rely on that
/// result, so only the change that brings it about needs consent.
const HAZARDS_IF_ADDED: [Check; 4] =
    [Check::OnlyDenyRules, Check::DenyUnused, Check::RemoteIdMissing, Check::DefaultRouteAnnounced];

/// Returns the findings that a change of the `named` settings adds.
pub(crate) fn added(named: &BTreeSet<String>, [before, after]: [Parsed<'_>; 2]) -> Vec<Finding> {
    let known: BTreeSet<_> = before.warnings.iter().map(identity).collect();
    let is_added = |it: &&Warning| {
        let is_edited = it.entry.as_ref().is_some_and(|name| named.contains(name));
        let has_aged = it.code.depends_on_time() && !is_edited;
        !has_aged && !known.contains(&identity(it))
    };

    let judged = |warning: &Warning| {
        let mut finding = finding_of(warning)?;
        if HAZARDS_IF_ADDED.contains(&warning.code) {
            finding.set_severity(Severity::Hazard);
        }
        Some(finding)
    };
    after.warnings.iter().filter(is_added).filter_map(judged).collect()
}

/// Returns what makes two findings the same. An edit can reword a connection's fault without curing it.
fn identity(warning: &Warning) -> (Check, Option<&String>, &str) {
    let about = warning.connection.as_ref().unwrap_or(&warning.problem.what);
    (warning.code, warning.entry.as_ref(), about)
}

/// Converts a result of the checker, unless the daemon knows better than a file can.
#[must_use]
pub fn finding_of(warning: &Warning) -> Option<Finding> {
    if warning.code == Check::MemberList {
        return None;
    }

    let entry = warning.entry.as_deref().map(SettingName::shown);
    let what = &warning.problem.what;
    let what = match entry.as_deref().and_then(|it| it.split_once('.')) {
        Some((list, name)) if !what.contains(&quoted(&name)) => {
            format!("{list} {}: {what}", quoted(&name))
        }
        _ => what.clone(),
    };
    let connection =
        warning.connection.as_ref().map(|name| setting_name(connection::SECTION, name));
    let severity = if warning.is_fault { Severity::Hazard } else { Severity::Warning };

    Some(Finding {
        code: warning.code.name().to_owned(),
        severity: severity.into(),
        what,
        remedy: warning.problem.remedy.clone(),
        subjects: Vec::from_iter(connection.or(entry)),
        ..Finding::default()
    })
}
