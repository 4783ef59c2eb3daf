//! Judges a configuration change: finds whom it affects, and which effects are hazards (invariant 11).
//!
//! ```text
//!   Request, member's Comparison, both parsed configurations --> Judgement::new   (any thread)
//!   the logins of connected peers that would differ --> Judge::add_login          (controller)
//!   the member's plan --> Judge::complete --> findings and values                 (controller)
//! ```
//!
//! Each module finds one kind of consequence. A change with a hazard is refused unless its
//! [`holdfast_api::Consent`] names the code.
//!
//! This crate does no I/O. It is internal to Holdfast and has no stable API.
#![forbid(unsafe_code)]

mod checks;
mod consequences;
mod credentials;
mod crls;
mod defaults;
mod direct;
mod files;
mod omissions;
mod partners;
mod passwords;
mod request;
mod summary;
#[cfg(test)]
mod tests;
mod upgrade;
mod users;
mod values;

pub use checks::finding_of;
pub use request::{Origin, Request};
pub use summary::shortened;
pub use upgrade::{ChangedDefault, changed_defaults};
pub use values::changed_values;

use consequences::Consequences;
use holdfast_api::{Finding, FindingCode, OptionChange, SettingsPlan, Severity};
use holdfast_cluster::{SettingMap, Settings};
use holdfast_config::{Config, Traffic, Warning};
use holdfast_convert::profiles::change_warnings;
use holdfast_ike::{Forecast, LoginChange};
use holdfast_member::{Comparison, Judge};
use holdfast_options::daemon::{ca, connection, user};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use summary::PLANNED_PER_CODE_MAX;

/// The settings of a revision, and what the parser has made of them.
#[derive(Debug, Clone, Copy)]
pub struct Parsed<'a> {
    settings: &'a SettingMap,
    traffic: &'a Traffic,
    warnings: &'a [Warning],
}

impl<'a> Parsed<'a> {
    /// Returns `None` for the configuration of a witness.
    #[must_use]
    pub fn new(settings: &'a SettingMap, config: &'a Config) -> Option<Self> {
        Some(Self { settings, traffic: config.traffic.as_ref()?, warnings: &config.warnings })
    }
}

/// The findings about one change, as far as they are known.
#[derive(Debug)]
pub struct Judgement {
    request: Request,
    consequences: Consequences,
    values: Vec<OptionChange>,
}

impl Judgement {
    /// Finds everything that does not depend on who is connected. `parsed` has the configurations
    /// before and after the change. The time that this takes grows with their size.
    #[must_use]
    pub fn new(mut request: Request, comparison: Comparison<'_>, parsed: [Parsed<'_>; 2]) -> Self {
        let Comparison { stored, previewed, named, .. } = &comparison;
        let found = of_history(&request, stored, previewed);
        request.findings.extend(found);
        let found = of_settings(&request, named, parsed);
        request.findings.extend(found);

        let values = changed_values(named, [stored.active(), previewed]);
        Self { request, consequences: Consequences::of(comparison), values }
    }
}

impl Judge for Judgement {
    fn add_login(&mut self, forecast: &Forecast, login: &LoginChange<'_>) -> usize {
        self.consequences.add_login(forecast, login)
    }

    fn complete(&mut self, plan: &mut SettingsPlan) {
        plan.findings.extend(self.consequences.findings());
        self.request.complete(plan);
        plan.values = std::mem::take(&mut self.values);
    }
}

impl Request {
    /// Adds the request's findings to those in the plan, and puts the most severe first.
    fn complete(&mut self, plan: &mut SettingsPlan) {
        plan.findings.append(&mut self.findings);
        let meant = self.connection.as_ref();
        plan.findings.extend(meant.and_then(|it| users::wrong_connection(it, &plan.logins)));

        // After a real loss, every restore would need consent.
        if self.origin == Origin::Restore {
            for hazard in plan.findings.iter_mut().filter(|it| it.is_hazard()) {
                hazard.set_severity(Severity::Warning);
            }
        }
        plan.findings.sort_by_key(|it| Reverse(it.severity));
        plan.is_judged = true;
    }
}

/// Returns the findings that follow from the earlier revisions.
fn of_history(request: &Request, stored: &Settings, after: &SettingMap) -> Vec<Finding> {
    let both = [stored.active(), after];
    let mut found = credentials::revived_credentials(stored, after);
    if request.is_on_trial {
        found.extend(credentials::withdrawn_on_trial(both));
    }

    let deleted_users = || files::deleted_users(stored.active(), after);
    match request.origin {
        Origin::Entries | Origin::Edit | Origin::Restore => {}
        Origin::Rollback | Origin::Revert => found.extend(credentials::ended_suspensions(both)),
        // A reload deletes only what the file had before.
        Origin::Reload => found.extend(deleted_users()),
        Origin::PlainFile => {
            let users = deleted_users();
            let is_reported = |name: &str| users.is_some() && user::SECTION.has(name);
            found.extend(files::deleted_entries(stored, after, is_reported));
            found.extend(users);
        }
        Origin::Copy { revision, id } => {
            found.extend(deleted_users());
            found.extend(revision.and_then(|it| files::outdated_file(stored, after, it, id)));
        }
    }
    found
}

/// Returns the findings that follow from the configurations before and after the change.
fn of_settings(request: &Request, named: &BTreeSet<String>, both: [Parsed<'_>; 2]) -> Vec<Finding> {
    let [before, after] = both;
    let mut found = checks::added(named, both);
    found.extend(users::findings(named, both));
    found.extend(defaults::findings(named, both));
    found.extend(direct::findings(both.map(|it| it.traffic)));
    if named.iter().any(|name| connection::SECTION.has(name)) {
        found.extend(partners::unrestricted_tunnels(both));
        found.extend(partners::short_keys(both));
    }

    if !matches!(request.origin, Origin::Edit | Origin::Revert) {
        found.extend(omissions::findings(named, both, request.origin));
    }
    if request.is_addition {
        found.extend(partners::replaced(named, [before.settings, after.settings]));
    }
    if named.iter().any(|name| ca::SECTION.has(name)) {
        found.extend(crls::findings(before.settings, after.settings));
    }
    if named.iter().any(|name| !user::SECTION.has(name)) {
        let [old, new] = both.map(|it| (it.settings, it.traffic));
        let warning =
            |what| Finding::new(FindingCode::ProfilesOutdated, Severity::Warning, what, "");
        found.extend(change_warnings(old, new).into_iter().map(warning));
    }
    shortened(found, PLANNED_PER_CODE_MAX)
}
