//! Finds the restrictions that a change lifts only because it does not repeat them.

use crate::users::{groups, used_groups};
use crate::{Origin, Parsed};
use holdfast_api::{Finding, FindingCode, Severity, quoted};
use holdfast_config::Traffic;
use holdfast_config::shared::text_of;
use holdfast_options::daemon::{ca, connection, user};
use holdfast_options::{Declaration, Omission, Preset, SettingName, stored};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

/// The options that suspend an entry.
const SUSPENSIONS: [&Declaration; 3] = [connection::DISABLED, user::DISABLED, user::EXPIRES];
/// The options without which a connection has the addresses of all services as its selectors.
pub(crate) const SELECTORS: [&Declaration; 2] = [connection::LOCAL_TS, connection::MAP_LOCAL];

fn is_among(option: &Declaration, all: &[&Declaration]) -> bool {
    all.iter().any(|it| it.name == option.name)
}

/// Returns the findings about the `named` settings.
pub(crate) fn findings(
    named: &BTreeSet<String>,
    [before, after]: [Parsed<'_>; 2],
    origin: Origin,
) -> Vec<Finding> {
    let used = LazyCell::new(|| used_groups(after.traffic));
    let widened = LazyCell::new(|| with_wider_selectors(before.traffic, after.traffic));

    let mut found = Vec::new();
    for setting in named {
        let Some((name, old)) = SettingName::parse(setting).zip(before.settings.get(setting))
        else {
            continue;
        };
        // A removed entry restricts nobody any more.
        let Some(new) = after.settings.get(setting).map(text_of).or(name.option().map(|_| ""))
        else {
            continue;
        };

        let widens = |option: &Declaration| match option.omission {
            Omission::Harmless => false,
            // A rollback has a finding for every suspension that it ends.
            Omission::Widens => origin != Origin::Rollback || !is_among(option, &SUSPENSIONS),
            Omission::Depends if is_among(option, &SELECTORS) => widened.contains(name.entry),
            Omission::Depends if option.name == user::GROUPS.name => {
                groups(text_of(old)).iter().any(|group| used.contains(group))
            }
            // The revocations of the CAs are compared as a whole.
            Omission::Depends => !ca::SECTION.has(setting),
        };
        let set = stored::parse(text_of(old)).filter_map(|statement| {
            let option = name.section.option(&statement.name)?;
            (option.omission != Omission::Harmless && restricts(option, &statement))
                .then_some(option)
        });
        let omitted = set.filter(|it| stored::find(new, it).is_none() && widens(it));
        let omitted: Vec<_> = omitted.map(|it| it.name).collect();
        found.extend((!omitted.is_empty()).then(|| finding(name, &omitted)));
    }
    found
}

/// Returns whether a statement asks for less than the option's default.
fn restricts(option: &Declaration, statement: &stored::Statement<'_>) -> bool {
    match option.default {
        Preset::Flag(default) => statement.is_false() == default,
        Preset::Number(default) => statement.value() != default.to_string(),
        // Where the default of a flag is derived, it is `true` that grants something.
        _ => {
            !["true", "[]", "{}"].contains(&statement.value())
                || option.name == connection::ALLOW.name
        }
    }
}

/// Returns the connections whose local selectors cover addresses that they did not cover before.
fn with_wider_selectors<'a>(before: &Traffic, after: &'a Traffic) -> BTreeSet<&'a str> {
    let old: BTreeMap<_, _> = before.connections.iter().map(|it| (&it.name, it)).collect();
    let widened = after.connections.iter().filter(|new| {
        old.get(&new.name).is_some_and(|old| {
            let old = old.inside_ts();
            !new.inside_ts().iter().all(|new| old.iter().any(|old| old.covers(new)))
        })
    });
    widened.map(|it| it.name.as_str()).collect()
}

fn finding(name: SettingName<'_>, omitted: &[&str]) -> Finding {
    let (list, omitted) = (name.section.name, omitted.join(", "));
    let what = match name.section.is_list {
        true => format!("{list} {} is no longer restricted by {omitted}", quoted(&name.entry)),
        false => format!("the restriction {name} no longer applies"),
    };

    let what = format!("{what}, which the change omits");
    let remedy = "repeat what is to stay, and write out the value that lifts a restriction";
    Finding::new(FindingCode::RestrictionOmitted, Severity::Hazard, what, remedy)
        .about([name.to_string()])
}
