//! Judges the groups, the names and the connections of added and edited users.

use crate::Parsed;
use holdfast_api::{Finding, FindingCode, Severity, UserLogin, quoted};
use holdfast_config::Traffic;
use holdfast_config::clients::BUILT_IN;
use holdfast_config::edit::setting_name;
use holdfast_config::shared::text_of;
use holdfast_ike::normal_group;
use holdfast_options::daemon::user;
use holdfast_options::stored;
use std::cell::LazyCell;
use std::collections::BTreeSet;

/// Returns the findings about the users among the `named` settings.
pub(crate) fn findings(named: &BTreeSet<String>, [before, after]: [Parsed<'_>; 2]) -> Vec<Finding> {
    let used = LazyCell::new(|| used_groups(after.traffic));

    let mut found = Vec::new();
    for setting in named {
        let Some((name, new)) = user::SECTION.entry_in(setting).zip(after.settings.get(setting))
        else {
            continue;
        };
        let old = before.settings.get(setting).map(text_of);

        let unused = unused_groups(name, [old.unwrap_or_default(), text_of(new)], &used);
        let unusable = old.is_none().then(|| unusable_name(name)).flatten();
        found.extend(unused.into_iter().chain(unusable).map(|it| it.about([setting.clone()])));
    }
    found
}

/// Returns the groups that select a connection.
pub(crate) fn used_groups(traffic: &Traffic) -> BTreeSet<&String> {
    traffic.connections.iter().flat_map(|it| &it.admission.groups).collect()
}

/// Returns the groups in a user's entry.
pub(crate) fn groups(entry: &str) -> BTreeSet<String> {
    let names = stored::find(entry, user::GROUPS).map(|it| it.strings()).unwrap_or_default();
    names.iter().map(|it| normal_group(it)).collect()
}

fn unused_groups(name: &str, entries: [&str; 2], used: &BTreeSet<&String>) -> Option<Finding> {
    let [old, new] = entries.map(groups);
    let unused: Vec<_> = new.difference(&old).filter(|it| !used.contains(it)).collect();
    if unused.is_empty() {
        return None;
    }

    let names: Vec<_> = unused.iter().map(|it| quoted(&it)).collect();
    let what = format!(
        "user {} is put into the group {}, which no connection uses",
        quoted(&name),
        names.join(" and ")
    );
    let remedy = match unused.iter().any(|it| it.contains(',')) {
        true => "a comma is part of the name, so give each group separately",
        false => "correct the name, or first add the group to a connection's groups",
    };
    Some(Finding::new(FindingCode::GroupUnused, Severity::Hazard, what, remedy))
}

fn unusable_name(name: &str) -> Option<Finding> {
    let warnings: Vec<_> = BUILT_IN.iter().filter_map(|it| it.name_warning(name, true)).collect();
    if warnings.is_empty() {
        return None;
    }

    Some(Finding::new(FindingCode::UserNameUnusable, Severity::Warning, warnings.join("; "), ""))
}

/// Returns a hazard if one of the `logins` does not get the connection that was `meant` for it.
pub(crate) fn wrong_connection(meant: &String, logins: &[UserLogin]) -> Option<Finding> {
    let login = logins.iter().find(|it| !it.connections.contains(meant))?;

    let actual = match login.connections.first() {
        Some(name) => format!("connection {}", quoted(&name)),
        None => "no connection".to_owned(),
    };
    let what = format!("user {} gets {actual} instead of {}", quoted(&login.user), quoted(&meant));
    let remedy =
        "a user's groups select the connection, so give the user one of its groups with --group";
    let finding = Finding::new(FindingCode::WrongConnection, Severity::Hazard, what, remedy);
    Some(finding.about([setting_name(user::SECTION, &login.user)]))
}
