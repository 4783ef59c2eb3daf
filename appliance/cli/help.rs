//! The layout of `holdfast --help`, and the sections that follow a command's options.

use super::commands::GROUPS;
use clap::Subcommand;
use std::fmt::Write;

/// Returns the template of the top-level help. clap itself can only list commands under one
/// heading.
pub(super) fn template<C: Subcommand>() -> String {
    let all = C::augment_subcommands(clap::Command::new("holdfast"));
    let names = GROUPS.iter().flat_map(|(_, names)| *names);
    let width = names.map(|name| name.len()).max().unwrap_or(0);
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        let _infallible = writeln!(text, "\n{heading}:");
        for name in names {
            let about = all.find_subcommand(name).and_then(clap::Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            let _infallible = writeln!(text, "  {name:width$}  {about}");
        }
    }
    text + "\nRun `holdfast help COMMAND` for a command's options and examples.\n\n\
            Options:\n{options}{after-help}"
}

/// Returns the title and the lines of each section after a command's options, such as "Examples"
/// and "Exit codes".
///
/// Empty lines separate the sections. Each section has a title that ends with a colon, and indented
/// lines.
pub(super) fn sections(command: &clap::Command) -> Vec<(String, Vec<String>)> {
    let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let section = |text: &str| {
        let (title, body) = text.split_once(":\n")?;
        let lines = body.lines().map(|line| line.strip_prefix("  ").unwrap_or(line).to_owned());
        Some((title.to_owned(), lines.collect()))
    };
    text.split("\n\n").filter_map(section).collect()
}
