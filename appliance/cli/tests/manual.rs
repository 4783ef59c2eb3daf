//! Checks that every `holdfast` command in the documentation parses.

use super::*;
use clap::error::ErrorKind;
use std::fs;

/// Splits a shell line into the words of its first command, ignoring comments, pipes and
/// redirections.
pub(super) fn typed(line: &str) -> Vec<&str> {
    let command = line.split(" #").next().unwrap_or_default();
    let command = command.split(['|', '&', ';', '>']).next().unwrap_or_default();
    // Every second piece is in single quotes, and is one argument.
    let pieces = command.split('\'').enumerate();
    let words = pieces.flat_map(|(place, piece)| match place % 2 {
        0 => piece.split_whitespace().collect(),
        _ => vec![piece],
    });
    words.collect()
}

#[test]
fn every_command_in_the_documentation_parses() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let listings = ["docs", "docs/contributing"].map(|it| fs::read_dir(root.join(it)).unwrap());
    let docs = listings.into_iter().flatten().map(|entry| entry.unwrap().path());
    let pages = docs.filter(|path| path.extension().is_some_and(|ending| ending == "md"));
    let mut count = 0;
    for page in pages.chain([root.join("README.md")]) {
        // Join continuation lines.
        let text = fs::read_to_string(&page).unwrap().replace("\\\n", " ");
        let text = text.replace("--port PORT", "--port 1");
        for (number, piece) in text.split("```").enumerate() {
            let is_block = number % 2 == 1;
            let commands: Vec<&str> = match is_block {
                true => piece.lines().map(|line| line.trim_start_matches([' ', '$'])).collect(),
                false => piece.split('`').skip(1).step_by(2).collect(),
            };
            for command in commands.into_iter().filter(|line| line.starts_with("holdfast ")) {
                count += 1;
                let Err(error) = Arguments::try_parse_from(typed(command)) else { continue };
                if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
                    continue;
                }
                // Prose may name a command without its required arguments.
                let is_named = !is_block
                    && matches!(
                        error.kind(),
                        ErrorKind::MissingRequiredArgument
                            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
                    );
                assert!(is_named, "{}: {command}\n{error}", page.display());
            }
        }
    }
    assert!(count > 50, "{count} commands");
}
