//! `holdfast manual DIR`: generates the man pages that the packages ship from the programs' help
//! text.

use super::UNIT_COMMANDS;
use crate::cli::Arguments;
use crate::cli::answer::{Answer, Fault, Outcome};
use crate::cli::help::sections;
use crate::common::programs::{DaemonArguments, TargetArguments};
use clap::{Command, CommandFactory};
use clap_mangen::Man;
use holdfast_api::FailureCode;
use serde_json::json;
use std::io::Write;
use std::path::Path;
use std::{fs, io};

/// The man section for user commands.
const COMMANDS: &str = "1";
/// The man section for daemons.
const DAEMONS: &str = "8";

/// Writes a man page for each program and each of its subcommands to `directory`.
pub(super) fn write(directory: &Path) -> Outcome {
    pages(directory).map_err(|error| {
        let what = format_args!("cannot write to {}: {error}", directory.display());
        Fault::of(FailureCode::FileAccess, what, "choose a writable directory")
    })?;
    Answer::new(
        format!("Wrote the man pages to {}.", directory.display()),
        &json!({ "folder": directory }),
    )
}

fn pages(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    page(Arguments::command(), COMMANDS, directory)?;
    page(DaemonArguments::command(), DAEMONS, directory)?;
    page(TargetArguments::command(), DAEMONS, directory)
}

fn page(command: Command, section: &str, directory: &Path) -> io::Result<()> {
    let mut command = command.disable_help_subcommand(true);
    command.build();
    pages_of(&command, section, directory)
}

/// Returns whether a command has a man page and a section in the reference.
pub(in crate::cli) fn is_documented(command: &Command) -> bool {
    !command.is_hide_set() || UNIT_COMMANDS.contains(&command.get_name())
}

fn pages_of(command: &Command, section: &str, directory: &Path) -> io::Result<()> {
    for part in command.get_subcommands().filter(|part| is_documented(part)) {
        pages_of(part, section, directory)?;
    }
    // clap_mangen would put all the text that follows the options under the heading EXTRA.
    let man = Man::new(command.clone().after_help(None::<&str>));
    let man = man.section(section).source("Holdfast").manual("Holdfast");
    let mut rendered = Vec::new();
    man.render(&mut rendered)?;
    // An option that is hyphenated at the end of a line can be neither searched for nor copied.
    let rendered = String::from_utf8_lossy(&rendered);
    let mut page = rendered.replacen(".SH NAME", ".nr HY 0\n.nh\n.SH NAME", 1).into_bytes();
    for (title, lines) in sections(command) {
        writeln!(page, ".SH \"{}\"\n.nf", title.to_uppercase())?;
        for line in lines {
            let escaped = line.replace('\\', r"\e").replace('-', r"\-").replace('\'', r"\(aq");
            writeln!(page, r"\&{escaped}")?;
        }
        writeln!(page, ".fi")?;
    }
    fs::write(directory.join(man.get_filename()), page)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_program_and_subcommand_has_a_man_page() {
        let directory = tempfile::tempdir().unwrap();
        write(directory.path()).unwrap();
        for (page, word) in [
            ("holdfast.1", "holdfast\\-status(1)"),
            ("holdfast-sa-list.1", "\\-\\-watch"),
            ("holdfast.1", ".SH \"EXIT CODES\""),
            ("holdfast-switchover.1", ".SH \"EXAMPLES\"\n.nf\n\\&holdfast switchover\n"),
            ("holdfast-connection-key.1", "\n.nh\n"),
            ("holdfast-exporter.1", "\\-\\-listen"),
            ("holdfastd.8", "\\-\\-config"),
            ("holdfast-target-restore.8", "crashed"),
        ] {
            let text = fs::read_to_string(directory.path().join(page)).unwrap();
            assert!(text.contains(word), "{page} lacks {word}: {text}");
        }
        assert!(!directory.path().join("holdfast-manual.1").exists(), "hidden");
        assert!(!directory.path().join("holdfast-handover.1").exists(), "an alias");
    }
}
