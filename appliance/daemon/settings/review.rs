//! Finds what a change adds to the configuration's faults and warnings, and decides whether the
//! change may be made (invariant 11). The member adds the consequences for logins and addresses.

mod crls;
mod entries;
mod passwords;
#[cfg(test)]
mod tests;
mod weakness;

use super::in_one_line;
use crate::common::plural::counted;
use crate::config::edit::setting_name;
use crate::config::shared::shown_name;
use crate::config::{Check, Config, Traffic, Warning};
use crate::convert::profiles::change_warnings;
use holdfast_api::{
    ChangeSettings, Consent, Failure, FailureCode, Finding, FindingCode, Intent, SettingsPlan,
    Severity,
};
use holdfast_cluster::SettingMap;
use holdfast_member::RequestedSettings;
use holdfast_options::daemon::target;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The number of findings with one code that a plan lists before it summarizes the others.
const PLANNED_PER_CODE_MAX: usize = 5;

/// The faults with which a connection carries no traffic.
const FATAL_FAULTS: [Check; 4] = [
    Check::ConnectionShadowed,
    Check::ConnectionUnusable,
    Check::IdentityInvalid,
    Check::RemoteHasHost,
];

/// The settings of a revision, and the configuration that was parsed from them.
pub(super) type Parsed<'a> = (&'a SettingMap, &'a Config);

/// The terms on which a client has requested a change, and the findings so far.
#[derive(Debug, Default)]
pub struct Review {
    /// The hazards that the change may have.
    pub consent: Consent,
    /// The facts about the request that its settings do not show.
    pub intent: Intent,
    /// Whether the client shows the plan. Other clients show only the text of the answer.
    pub shows_plan: bool,
    /// Whether the change restores an earlier revision.
    pub is_rollback: bool,
    /// The findings that the member's plan lacks.
    pub findings: Vec<Finding>,
}

impl Review {
    pub(super) fn of(change: &ChangeSettings) -> Self {
        let mut intent = change.intent.clone().unwrap_or_default();
        // Removing what a revision has added is the purpose of undoing it.
        intent.is_edit |= change.revert.is_some();

        let consent = change.consent.clone().unwrap_or_default();
        Self {
            consent,
            intent,
            shows_plan: change.plan,
            is_rollback: change.back_to.is_some(),
            findings: Vec::new(),
        }
    }

    /// Judges the new passwords in a request, before its preparation may replace them with hashes.
    pub(super) fn check_passwords(&mut self, change: &RequestedSettings, stored: &SettingMap) {
        self.findings.extend(summarized(passwords::findings(change, stored), PLANNED_PER_CODE_MAX));
    }

    /// Adds the findings to the member's plan. No fault is an outage unless the member `sees_traffic`.
    pub fn complete(&mut self, plan: &mut SettingsPlan, sees_traffic: bool) {
        for mut finding in self.findings.drain(..) {
            if sees_traffic && stops_traffic(&finding, plan) {
                finding.set_severity(Severity::Outage);
            }
            plan.findings.push(finding);
        }
        plan.findings.extend(self.wrong_connection(plan));

        if self.intent.is_edit {
            plan.findings.retain(|it| it.code != FindingCode::RestrictionOmitted.name());
        }
        // The member reports all suspensions that a rollback ends, not only the omitted options.
        if self.is_rollback {
            plan.findings.retain(|it| it.remedy != entries::KEEP_SUSPENSION);
        }
        if self.intent.is_restore {
            for hazard in plan.findings.iter_mut().filter(|it| it.is_hazard()) {
                hazard.set_severity(Severity::Warning);
            }
        }

        plan.findings.sort_by_key(|it| Reverse(it.severity));
        plan.is_judged = true;
    }

    fn wrong_connection(&self, plan: &SettingsPlan) -> Option<Finding> {
        let meant = Some(&self.intent.connection).filter(|it| !it.is_empty())?;
        let login = plan.logins.iter().find(|it| !it.connections.contains(meant))?;

        let actual = match login.connections.first() {
            Some(name) => format!("connection {name:?}"),
            None => "no connection".to_owned(),
        };
        let what = format!("user {:?} gets {actual} instead of {meant:?}", login.user);
        let remedy = "a user's groups select the connection, so give the user one of its groups with --group";
        let finding = Finding::new(FindingCode::WrongConnection, Severity::Hazard, what, remedy);
        Some(finding.about([format!("user.{}", login.user)]))
    }

    /// Returns the refusal of a change whose plan has a hazard without consent.
    #[must_use]
    pub fn refusal(&self, plan: &SettingsPlan) -> Option<Failure> {
        let mut refused = plan.findings.iter().filter(|it| self.consent.refuses(it));
        let codes: BTreeSet<&str> = refused.clone().map(|it| it.code.as_str()).collect();
        let first = refused.next()?;

        let message = format!("nothing has changed: {}", first.what);
        let codes = Vec::from_iter(codes).join(",");
        let fix = format!("correct the change, or repeat it with --accept {codes}");
        // The lists of a large plan would take the controller too long to encode.
        let summary = SettingsPlan {
            revision: plan.revision,
            base_revision: plan.base_revision,
            findings: plan.findings.clone(),
            is_judged: true,
            ..SettingsPlan::default()
        };
        let failure = Failure::of(FailureCode::ConsentNeeded, &message, &fix);
        Some(Failure { plan: Some(Box::new(summary)), ..failure })
    }
}

/// Returns whether a finding is the fault of a connection whose SAs the change closes, or which
/// cuts hosts of the inside network off from other peers.
fn stops_traffic(finding: &Finding, plan: &SettingsPlan) -> bool {
    let is_fault = finding.is_hazard() && FATAL_FAULTS.iter().any(|it| it.name() == finding.code);
    let mut connections = finding.subjects.iter().filter_map(|it| it.strip_prefix("connection."));
    let loses_sas =
        |name| plan.ends.binary_search_by_key(&name, |it| it.connection.as_str()).is_ok();

    let takes_hosts = finding.code == Check::RemoteHasHost.name()
        && plan
            .findings
            .iter()
            .any(|it| it.is_hazard() && it.code == FindingCode::InsideAddressesTaken.name());

    is_fault && (takes_hosts || connections.any(loses_sas))
}

/// Returns the findings that a change from `before` to `after` adds.
pub(super) fn added(before: Parsed<'_>, after: Parsed<'_>) -> Vec<Finding> {
    let changed = before.0.differences(after.0);
    let (Some(old), Some(new)) = (&before.1.traffic, &after.1.traffic) else { return Vec::new() };

    let known: BTreeSet<_> = before.1.warnings.iter().map(identity).collect();
    let is_added = |it: &&Warning| {
        let is_edited = it.entry.as_ref().is_some_and(|name| changed.contains(name));
        let has_aged = it.code.depends_on_time() && !is_edited;
        !has_aged && !known.contains(&identity(it))
    };
    let mut found: Vec<_> =
        after.1.warnings.iter().filter(is_added).filter_map(finding_of).collect();
    // Its author meant to block a few destinations, and blocks all. Released files must still pass
    // `config check`, so the checker only warns.
    for finding in found.iter_mut().filter(|it| it.code == Check::OnlyDenyRules.name()) {
        finding.set_severity(Severity::Hazard);
    }

    found.extend(entries::findings(&changed, before.0, after.0, new));
    found.extend(default_service(old, new, &changed));
    found.extend(passwords::omitted_hashing(before.0, after.0));
    if changed.iter().any(|name| name.starts_with("authority.")) {
        found.extend(crls::findings(before.0, after.0));
    }
    if changed.iter().any(|name| !name.starts_with("user.")) {
        let warning =
            |what| Finding::new(FindingCode::ProfilesOutdated, Severity::Warning, what, "");
        found.extend(change_warnings((before.0, old), (after.0, new)).into_iter().map(warning));
    }
    summarized(found, PLANNED_PER_CODE_MAX)
}

/// Reports the targets that leave or join the default service as a side effect of a named service.
/// Only the change is doubtful, so the checker does not warn of the result.
fn default_service(old: &Traffic, new: &Traffic, changed: &BTreeSet<&String>) -> Vec<Finding> {
    let Some(address) = new.addresses.services().next() else { return Vec::new() };
    let is_served = |it: &Traffic| it.targets.iter().any(|target| target.in_default_service);
    let is_emptied = is_served(old) && !is_served(new) && !new.targets.is_empty();

    let subject = |name: &str| setting_name(target::SECTION, name);
    let before: BTreeMap<_, _> =
        old.targets.iter().map(|it| (&it.name, it.in_default_service)).collect();
    let moved = new.targets.iter().filter(|it| {
        before.get(&it.name) == Some(&!it.in_default_service)
            && !changed.contains(&subject(&it.name))
    });
    let (joining, leaving): (Vec<_>, Vec<_>) = moved.partition(|it| it.in_default_service);

    let mut found = Vec::new();
    if is_emptied {
        let (code, severity, cause) = match leaving.is_empty() {
            true => (FindingCode::ServerUnreachable, Severity::Warning, "no target remains in"),
            false => (
                FindingCode::DefaultServiceEmptied,
                Severity::Hazard,
                "the change takes the last targets out of",
            ),
        };
        let what = format!(
            "{cause} the default service, so traffic to {address} that matches no named service is rejected"
        );
        let remedy = "if peers need that traffic, set default_service = true for a target";
        found.push(
            Finding::new(code, severity, what, remedy)
                .about(leaving.iter().map(|it| subject(&it.name))),
        );
    }

    for (verb, targets) in [("leave", leaving), ("join", joining)] {
        if !targets.is_empty() {
            let names = targets.iter().map(|it| it.name.as_str());
            let what =
                format!("targets that {verb} the default service: {}", in_one_line(names.clone()));
            let note = Finding::new(FindingCode::DefaultServiceChanged, Severity::Note, what, "");
            found.push(note.about(names.map(subject)));
        }
    }
    found
}

/// Returns what makes two findings the same. An edit can reword a connection's fault without curing it.
fn identity(warning: &Warning) -> (Check, Option<&String>, &str) {
    let about = warning.connection.as_ref().unwrap_or(&warning.problem.what);
    (warning.code, warning.entry.as_ref(), about)
}

/// Converts a result of the checker, unless the daemon knows better than a file can.
pub(super) fn finding_of(warning: &Warning) -> Option<Finding> {
    if matches!(warning.code, Check::LevelChangesLogin | Check::MemberList) {
        return None;
    }

    let entry = warning.entry.as_deref().map(shown_name);
    let what = &warning.problem.what;
    let what = match entry.as_deref().and_then(|it| it.split_once('.')) {
        Some((list, name)) if !what.contains(&format!("{name:?}")) => {
            format!("{list} {name:?}: {what}")
        }
        _ => what.clone(),
    };
    let connection = warning.connection.as_ref().map(|name| format!("connection.{name}"));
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

/// Keeps `most` findings of each code and severity, and replaces the others with their number.
pub(super) fn summarized(findings: Vec<Finding>, most: usize) -> Vec<Finding> {
    let mut kinds = BTreeMap::<_, Vec<Finding>>::new();
    for finding in findings {
        kinds.entry((Reverse(finding.severity), finding.code.clone())).or_default().push(finding);
    }

    let mut kept = Vec::new();
    for ((Reverse(severity), code), mut all) in kinds {
        let others = all.split_off(most.min(all.len()));
        kept.append(&mut all);
        if !others.is_empty() {
            let what = format!("{} of this kind", counted(others.len(), "more finding"));
            let shared = others.first().map(|it| it.remedy.clone());
            let remedy = shared.filter(|it| others.iter().all(|other| other.remedy == *it));
            let summary = Finding {
                code,
                severity,
                what,
                remedy: remedy.unwrap_or_default(),
                ..Finding::default()
            };
            kept.push(summary.about(others.into_iter().flat_map(|it| it.subjects)));
        }
    }
    kept
}
