//! Compares each edited user and connection with the entry that it replaces.

use crate::config::Traffic;
use crate::config::clients::BUILT_IN;
use crate::config::shared::text_of;
use holdfast_api::{Finding, FindingCode, Severity};
use holdfast_cluster::SettingMap;
use holdfast_ike::normal_group;
use holdfast_options::daemon::{connection, user};
use holdfast_options::{Declaration, stored};
use std::cell::LazyCell;
use std::collections::BTreeSet;

/// The options without which a connection admits more peers, or lets them reach more.
const RESTRICTIONS: [&Declaration; 9] = [
    connection::ALLOW,
    connection::ALLOW_BOTH_WAYS,
    connection::ALLOWED_SOURCES,
    connection::CAS,
    connection::COMMON,
    connection::DISCONNECT_AT_EXPIRY,
    connection::GROUPS,
    connection::PPK,
    connection::REMOTE_ID,
];

/// The remedy of the findings about an omitted `disabled` or `expires`, and of no others.
pub(super) const KEEP_SUSPENSION: &str = "repeat the option, or give it another value";

/// A list entry's name, and its texts before and after a change. A new entry had an empty text.
struct Edit<'a> {
    name: &'a str,
    old: &'a str,
    new: &'a str,
}

/// Returns the findings about the `changed` settings. `traffic` was parsed from `after`.
pub(super) fn findings(
    changed: &BTreeSet<&String>,
    before: &SettingMap,
    after: &SettingMap,
    traffic: &Traffic,
) -> Vec<Finding> {
    let used = LazyCell::new(|| {
        BTreeSet::from_iter(traffic.connections.iter().flat_map(|it| &it.admission.groups))
    });

    let mut found = Vec::new();
    for &setting in changed {
        let Some(((list, name), new)) =
            setting.split_once('.').zip(after.get(setting).map(text_of))
        else {
            continue;
        };
        let edit = Edit { name, old: before.get(setting).map_or("", text_of), new };

        let own = match list {
            _ if edit.old == new => continue,
            "connection" => vec![
                edit.omitted_disabling(list, connection::DISABLED),
                edit.omitted_restrictions(list, &RESTRICTIONS),
            ],
            "user" => vec![
                edit.omitted_disabling(list, user::DISABLED),
                edit.omitted_restrictions(list, &[user::EXPIRES])
                    .map(|it| Finding { remedy: KEEP_SUSPENSION.to_owned(), ..it }),
                edit.omitted_groups(&used),
                edit.unused_groups(&used),
                edit.unusable_name(),
            ],
            _ => continue,
        };
        found.extend(own.into_iter().flatten().map(|it| it.about([setting.clone()])));
    }
    found
}

impl Edit<'_> {
    fn omits(&self, option: &Declaration) -> bool {
        stored::find(self.old, option).is_some_and(|it| !it.is_false())
            && stored::find(self.new, option).is_none()
    }

    fn omitted_restrictions(&self, list: &str, restrictions: &[&Declaration]) -> Option<Finding> {
        let omitted: Vec<_> =
            restrictions.iter().filter(|it| self.omits(it)).map(|it| it.name).collect();
        if omitted.is_empty() {
            return None;
        }

        let what =
            format!("{list} {:?} is no longer restricted by {}", self.name, omitted.join(", "));
        let remedy = format!(
            "the new entry replaces the whole {list}, so repeat the options that are to stay"
        );
        Some(Finding::new(FindingCode::RestrictionOmitted, Severity::Hazard, what, &remedy))
    }

    fn omitted_disabling(&self, list: &str, option: &Declaration) -> Option<Finding> {
        if !self.omits(option) {
            return None;
        }

        let what = format!(
            "{list} {:?} is enabled again, because the new entry omits {option}",
            self.name
        );
        Some(Finding::new(FindingCode::RestrictionOmitted, Severity::Hazard, what, KEEP_SUSPENSION))
    }

    fn omitted_groups(&self, used: &BTreeSet<&String>) -> Option<Finding> {
        let lost = groups(self.old).into_iter().find(|it| used.contains(it))?;
        if !self.omits(user::GROUPS) {
            return None;
        }

        let what = format!(
            "user {:?} leaves the group {lost:?}, which selects a connection, because the new entry omits groups",
            self.name
        );
        let remedy = "repeat the user's groups, or set groups to an empty list";
        Some(Finding::new(FindingCode::RestrictionOmitted, Severity::Hazard, what, remedy))
    }

    fn unused_groups(&self, used: &BTreeSet<&String>) -> Option<Finding> {
        let (old, new) = (groups(self.old), groups(self.new));
        let unused: Vec<_> = new.difference(&old).filter(|it| !used.contains(it)).collect();
        if unused.is_empty() {
            return None;
        }

        let names: Vec<_> = unused.iter().map(|it| format!("{it:?}")).collect();
        let what = format!(
            "user {:?} is put into the group {}, which no connection uses",
            self.name,
            names.join(" and ")
        );
        let remedy = match unused.iter().any(|it| it.contains(',')) {
            true => "a comma is part of the name, so give each group separately",
            false => "correct the name, or first add the group to a connection's groups",
        };
        Some(Finding::new(FindingCode::GroupUnused, Severity::Hazard, what, remedy))
    }

    fn unusable_name(&self) -> Option<Finding> {
        let warnings: Vec<_> =
            BUILT_IN.iter().filter_map(|it| it.name_warning(self.name, true)).collect();
        if warnings.is_empty() || !self.old.is_empty() {
            return None;
        }

        Some(Finding::new(
            FindingCode::UserNameUnusable,
            Severity::Warning,
            warnings.join("; "),
            "",
        ))
    }
}

fn groups(entry: &str) -> BTreeSet<String> {
    let names = stored::find(entry, user::GROUPS).map(|it| it.strings()).unwrap_or_default();
    names.iter().map(|it| normal_group(it)).collect()
}
