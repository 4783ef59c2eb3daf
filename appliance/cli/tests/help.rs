//! Tests that the `--help` text of all three programs is complete, that its examples parse, and
//! that exactly the aliases in the manual of release 0.3.0 still work.

use super::manual::typed;
use super::*;
use crate::cli::commands::manual::is_documented;
use crate::cli::commands::{GROUPS, UNIT_COMMANDS};
use crate::cli::help::sections;
use crate::common::programs::{DaemonArguments, TargetArguments};
use clap::Command;
use std::collections::BTreeSet;

/// The verbs that a CLI command's one-line help text may start with.
const VERBS: &str = "Accept Add Announce Apply Back Cancel Capture Change Check Close Collect Confirm Convert Copy Create Disable \
    Enable Finalize Force Generate Import Initiate Inspect Install Issue List Manage Monitor Move Prepare Print Reboot Rekey Remove Renew Replace \
    Reserve Restore Resume Revoke Rotate Run Serve Set Show Stop Undo Upgrade";

/// Returns the clap definitions of `holdfast`, `holdfastd` and `holdfast-target`.
pub(super) fn programs() -> [Command; 3] {
    [Arguments::command(), DaemonArguments::command(), TargetArguments::command()].map(|program| {
        let mut program = program.disable_help_subcommand(true);
        program.build();
        program
    })
}

/// Returns a command and all documented commands below it.
pub(super) fn with_subcommands(command: &Command) -> Vec<&Command> {
    let below = command.get_subcommands().filter(|it| is_documented(it));
    std::iter::once(command).chain(below.flat_map(with_subcommands)).collect()
}

/// Returns the words that call a command, such as "holdfast sa list".
pub(super) fn full_name(command: &Command) -> &str {
    command.get_bin_name().unwrap_or_else(|| command.get_name())
}

/// Returns the command lines of a command's examples.
fn examples(command: &Command) -> Vec<String> {
    let examples = sections(command).into_iter().find(|(title, _)| title == "Examples");
    let text = examples.map(|(_, lines)| lines.join("\n")).unwrap_or_default();
    text.replace("\\\n", " ").lines().filter(|it| !it.starts_with('#')).map(str::to_owned).collect()
}

#[test]
fn the_top_level_help_lists_every_visible_command_in_one_group() {
    let [program, ..] = programs();
    let visible = program.get_subcommands().filter(|it| !it.is_hide_set());
    let mut visible: Vec<_> = visible.map(Command::get_name).collect();
    let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
    visible.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, visible);

    let help = holdfast(&["--help"]).out;
    for part in [
        "high-availability IPsec/IKEv2 gateway and load balancer",
        "<COMMAND>\n\nEveryday tasks:\n  status        Show the cluster's health",
        "--socket <PATH>",
        "\nExit codes:\n",
    ] {
        assert!(help.contains(part), "{part:?} is missing in:\n{help}");
    }
}

#[test]
fn commands_of_systemd_units_are_hidden_but_still_parse() {
    let help = holdfast(&["--help"]).out;
    for name in UNIT_COMMANDS.into_iter().chain(["console"]) {
        assert!(!help.contains(&format!("\n  {name} ")), "{name} is in:\n{help}");
        assert!(Arguments::try_parse_from(["holdfast", name]).is_ok(), "{name}");
    }
}

#[test]
fn every_command_starts_its_help_with_a_verb_and_describes_its_arguments() {
    for command in programs().iter().flat_map(with_subcommands) {
        let name = full_name(command);
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        let first = about.split([' ', ',']).next().unwrap();
        assert!(VERBS.split(' ').any(|verb| verb == first), "{name}: {about}");
        for argument in command.get_arguments() {
            assert!(argument.get_help().is_some(), "{name}: {argument}");
        }
        // The man pages and the reference show only text that is in a titled section.
        let after = command.get_after_help().map(ToString::to_string);
        let paragraphs = after.map_or(0, |text| text.split("\n\n").count());
        assert_eq!(sections(command).len(), paragraphs, "{name}");
    }
}

#[test]
fn every_command_has_an_example_and_every_example_parses() {
    for program in programs() {
        for command in with_subcommands(&program) {
            let name = full_name(command);
            let lines = examples(command);
            assert!(command.has_subcommands() || !lines.is_empty(), "{name} has no example");
            for line in &lines {
                assert!(line.starts_with(name), "{name}: {line}");
                if let Err(error) = program.clone().try_get_matches_from(typed(line)) {
                    panic!("{line}\n{error}");
                }
            }
        }
    }
}

#[test]
fn every_command_that_changes_the_configuration_has_a_dry_run_and_takes_consent() {
    let others = ["config apply", "config reload", "config rollback", "cluster invite"];
    let [program, ..] = programs();
    let mut checked = Vec::new();
    for command in with_subcommands(&program).into_iter().filter(|it| !it.has_subcommands()) {
        let name = full_name(command).trim_start_matches("holdfast ");
        let has = |flag| command.get_arguments().any(|it| it.get_long() == Some(flag));
        let example = Arguments::parse_from(typed(&examples(command)[0]));

        if example.is_edit() || others.contains(&name) || has("confirm-within") {
            assert_eq!(["dry-run", "strict", "accept"].map(has), [true; 3], "{name}");
            checked.push(name);
        }
    }
    assert!(others.iter().chain(&["credential renew"]).all(|it| checked.contains(it)));
}

/// Adds each alias of a command, of its flags, of their values and of its subcommands to `found`,
/// and checks that the help shows none of them.
fn collect_aliases(command: &Command, found: &mut BTreeSet<String>) {
    let name = command.get_name();
    assert_eq!(command.get_visible_aliases().count(), 0, "{name}");
    found.extend(command.get_all_aliases().map(|alias| format!("{alias} = {name}")));

    for argument in command.get_arguments() {
        let flag = argument.get_long().unwrap_or_default();
        assert!(argument.get_visible_aliases().unwrap_or_default().is_empty(), "{name}: {flag}");
        assert!(argument.get_all_short_aliases().is_none(), "{name}: {flag}");
        let aliases = argument.get_all_aliases().unwrap_or_default();
        found.extend(aliases.iter().map(|alias| format!("--{alias} = --{flag}")));

        for value in argument.get_possible_values() {
            let aliases = value.get_name_and_aliases().skip(1);
            found.extend(aliases.map(|alias| format!("--{flag} {alias} = {}", value.get_name())));
        }
    }
    command.get_subcommands().for_each(|it| collect_aliases(it, found));
}

#[test]
fn aliases_are_hidden_and_are_exactly_those_in_the_manual_of_release_0_3_0() {
    let mut found = BTreeSet::new();
    programs().iter().for_each(|program| collect_aliases(program, &mut found));

    let expected = [
        "--esp-lifetime = --child-lifetime",
        "--forget-former = --forget-previous",
        "--local-subnet = --local-ts",
        "--out = --dir",
        "--peer = --remote-address",
        "--peer-address = --remote-address",
        "--remote-subnet = --remote-ts",
        "--start = --initiator",
        "--vip = --address",
        "--vip = --common",
        "handover = switchover",
        "stop = disable",
    ];
    assert_eq!(Vec::from_iter(found), expected);
}

#[test]
fn config_show_and_export_use_the_manuals_names_with_or_without_new_names() {
    let text = Some("liveness_s = 7\nname = \"a\"\npolicy = \"renew\"\n".to_owned());
    let settings = vec![holdfast_api::Setting { name: "connection.a".to_owned(), rank: 1, text }];
    let settings = holdfast_api::Settings { settings, ..Default::default() };
    let expected = "[[connection]]\ndpd_interval_s = 7\nname = \"a\"\npolicy = \"rekey\"";
    let expected = crate::config::shared::with_end_mark(expected);
    let expected = expected.trim();

    for flag in [None, Some("--new-names")] {
        let run = |words: &[&str]| {
            let words = Vec::from_iter(words.iter().copied().chain(flag));
            against(ResponseKind::Settings(Box::new(settings.clone())), &words).0
        };
        // With --wide, the output is the same as in a pipe.
        assert_eq!(run(&["config", "show", "--wide"]).out.trim(), expected);

        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("export.toml");
        assert_eq!(run(&["config", "export", file.to_str().unwrap()]).exit, Exit::Ok);
        assert_eq!(std::fs::read_to_string(file).unwrap().trim(), expected);
    }
}

#[test]
fn old_command_and_option_names_parse_like_the_new_names() {
    let parsed = |line: &str| {
        format!("{:?}", Arguments::try_parse_from(typed(&format!("holdfast {line}"))).unwrap())
    };
    for (released, new) in [
        ("handover", "switchover"),
        ("handover --to 2", "switchover --to 2"),
        ("connection key road --forget-former", "connection key road --forget-previous"),
        ("cluster new lab --common 192.0.2.1/24", "cluster new lab --vip 192.0.2.1/24"),
        ("cluster init --members 3 --out pki", "cluster init --members 3 --dir pki"),
        ("store list --vip 192.0.2.1", "store list --address 192.0.2.1"),
    ] {
        assert_eq!(parsed(released), parsed(new));
    }
}
