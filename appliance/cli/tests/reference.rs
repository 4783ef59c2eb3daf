//! Generates `docs/commands.md` from the definitions of the command lines.

use super::help::{full_name, programs, with_subcommands};
use crate::cli::commands::{GROUPS, UNIT_COMMANDS};
use crate::cli::help::sections;
use crate::common::reference_pages::{cell, check};
use clap::{Arg, Command};

const INTRODUCTION: &str = "\
# Command reference

This page describes every command of Holdfast's three programs. The same text is available with `--help` and in the
man pages.

| Program | Purpose |
|---|---|
| [holdfast](#holdfast-command-line-tool) | The command-line tool for operators |
| [holdfastd](#holdfastd-daemon) | The daemon that runs on each member |
| [holdfast-target](#holdfast-target-target-agent) | The optional agent that runs on targets |

";

/// Returns the Markdown tables of the command reference that link to the top-level commands of
/// `holdfast`.
fn index(program: &Command) -> String {
    let mut text = "Every command accepts `--socket`, `--json` and `--wide`.\n\n".to_owned();
    let of_units = ("Run by systemd units", UNIT_COMMANDS.as_slice());
    for (heading, names) in GROUPS.into_iter().chain([of_units]) {
        text += &format!("| {heading} | |\n|---|---|\n");
        text.extend(names.iter().map(|name| link_row(program.find_subcommand(name).unwrap())));
        text += "\n";
    }
    text
}

fn link_row(command: &Command) -> String {
    let (name, about) = (full_name(command), command.get_about().unwrap().to_string());
    format!("| [{name}](#{}) | {} |\n", name.replace(' ', "-"), cell(&sentence(&about)))
}

/// Restores the full stop that clap removes from a help line.
fn sentence(text: &str) -> String {
    format!("{}.", text.trim_end().trim_end_matches('.'))
}

fn argument_row(argument: &Arg) -> String {
    let takes_value = argument.get_action().takes_values();
    let mut notes = vec![sentence(&argument.get_help().unwrap().to_string())];
    if argument.is_required_set() {
        notes.push("Required.".to_owned());
    }
    for value in argument.get_possible_values().iter().filter(|_| takes_value) {
        let help = value.get_help().map(|help| format!(": {}", sentence(&help.to_string())));
        notes.push(format!("<br>`{}`{}", value.get_name(), help.unwrap_or_default()));
    }
    let default = argument.get_default_values().first().filter(|_| takes_value);
    let default = default.map(|value| format!("`{}`", value.display())).unwrap_or_default();
    let short = argument.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    let name = cell(&argument.to_string());
    format!("| {short}`{name}` | {default} | {} |\n", cell(&notes.join(" ")))
}

/// Returns a CLI command's description, usage, arguments, examples and exit codes for the command
/// reference.
fn description(command: &Command, is_program: bool) -> String {
    let about = command.get_long_about().or_else(|| command.get_about()).unwrap();
    let mut text = format!("{}\n\n", sentence(&about.to_string()));
    // The line starts with "Usage:", so the test of the manual's commands does not try to parse its
    // placeholders.
    text += &format!("```text\n{}\n```\n\n", command.clone().render_usage());
    let arguments = command.get_arguments().filter(|argument| {
        let is_built_in = ["help", "version"].contains(&argument.get_id().as_str());
        !is_built_in && !argument.is_hide_set() && (is_program || !argument.is_global_set())
    });
    let rows: String = arguments.map(argument_row).collect();
    if !rows.is_empty() {
        text += &format!("| Argument | Default | Description |\n|---|---|---|\n{rows}\n");
    }
    if !is_program && command.has_subcommands() {
        text += "| Command | Description |\n|---|---|\n";
        text.extend(command.get_subcommands().filter(|it| !it.is_hide_set()).map(link_row));
        text += "\n";
    }
    for (title, lines) in sections(command) {
        let language = if title == "Examples" { "sh" } else { "text" };
        text += &format!("{title}:\n\n```{language}\n{}\n```\n\n", lines.join("\n"));
    }
    text
}

/// Returns the Markdown reference sections of a CLI command and of its subcommands.
fn chapter(command: &Command) -> String {
    let section = |command: &Command| {
        let name = full_name(command);
        let level = "#".repeat(name.split(' ').count() + 1);
        format!("{level} {name}\n\n{}", description(command, false))
    };
    with_subcommands(command).into_iter().map(section).collect()
}

#[test]
fn the_reference_page_of_commands_is_current() {
    let [tool, daemon, agent] = programs();
    let mut text = INTRODUCTION.to_owned();
    text += &format!("## holdfast (command-line tool)\n\n{}", description(&tool, true));
    text += &index(&tool);
    let names = GROUPS.iter().flat_map(|(_, names)| *names).chain(&UNIT_COMMANDS);
    text.extend(names.map(|name| chapter(tool.find_subcommand(name).unwrap())));
    text += &format!("## holdfastd (daemon)\n\n{}", description(&daemon, true));
    text += &format!("## holdfast-target (target agent)\n\n{}", description(&agent, true));
    text.extend(agent.get_subcommands().map(chapter));
    check("commands.md", &format!("{}\n", text.trim_end()));
}
