//! `holdfast config set`: changes cluster-wide options that belong to no list.

use crate::cli::answer::{Fault, Outcome};
use crate::cli::entries::edit_request;
use crate::cli::render::{closest, escape};
use crate::cli::settings::{ChangeOptions, change, find};
use crate::config::edit::{Entry, option_setting};
use clap::Args;
use holdfast_api::{Setting, quoted};
use holdfast_options::{Declaration, Section, daemon};
use std::path::Path;

#[derive(Debug, Args)]
pub(in crate::cli) struct SetArguments {
    /// An option from docs/options.md with its section, and its new value.
    #[arg(value_name = "SECTION.OPTION=VALUE", required_unless_present = "unset")]
    assignments: Vec<String>,
    /// Return an option to its default. May be repeated.
    #[arg(long, value_name = "SECTION.OPTION")]
    unset: Vec<String>,
    #[command(flatten)]
    options: ChangeOptions,
}

pub(super) fn run(socket: &Path, arguments: &SetArguments) -> Outcome {
    let removals = arguments.unset.iter().map(|name| setting(name, None));
    let assignments = arguments.assignments.iter().map(|it| match it.split_once('=') {
        Some((name, value)) => setting(name, Some(value)),
        None => {
            Err(Fault::usage(format!("{} has no value", quoted(&it)), "write SECTION.OPTION=VALUE"))
        }
    });
    let settings = removals.chain(assignments).collect::<Result<_, _>>()?;

    let request = edit_request(find(socket, &[])?.revision, settings);
    change(socket, request, &arguments.options, "set options")
}

/// Returns the setting that gives an option the typed value, or else its default.
fn setting(name: &str, value: Option<&str>) -> Result<Setting, Fault> {
    let (section, option) = option_named(name.trim())?;

    let mut entry = Entry::new(section);
    if let Some(value) = value {
        let invalid = |what: String| Fault::usage(escape(&what), "see docs/options.md");
        entry.set_spelled(option, value).map_err(invalid)?;
    }
    Ok(option_setting(section, option, entry.get(option).cloned()))
}

fn option_named(name: &str) -> Result<(&'static Section, &'static Declaration), Fault> {
    // Other users of this machine can see the command line, so it takes no secrets.
    let known = || {
        let sections = daemon::shared().filter(|it| !it.is_list);
        let options = sections.flat_map(|it| it.options.iter().map(move |option| (it, *option)));
        options.filter(|(_, option)| option.secret().is_none())
    };

    let (first, rest) = name.split_once('.').unwrap_or_default();
    let found = known().find(|(section, option)| {
        [section.name, section.stored_name()].contains(&first) && option.is_named(rest)
    });

    found.ok_or_else(|| {
        let names = Vec::from_iter(known().map(|(it, option)| format!("{}.{option}", it.name)));
        let similar = closest(name, names.iter().map(String::as_str));
        let hint = similar.map(|it| format!("; did you mean {it}?")).unwrap_or_default();
        Fault::usage(
            format!("{} is not a cluster-wide option that this command can set{hint}", quoted(&name)),
            "for an entry of a list, use a command such as `holdfast connection set`; otherwise edit the file and run `holdfast config reload`",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_set_takes_only_cluster_wide_options_outside_lists() {
        let text = |value| setting("ike.hash_passwords", value).unwrap().text;
        assert_eq!(text(Some("yes")).as_deref(), Some("hash_passwords = true\n"));
        assert_eq!(text(None), None);

        let refusal = |name| setting(name, Some("1")).unwrap_err().message;
        assert!(refusal("ike.hash_pasword").contains("did you mean ike.hash_passwords?"));
        for name in ["member.id", "connection.metric", ""] {
            assert!(refusal(name).contains("is not a cluster-wide option"));
        }
    }
}
