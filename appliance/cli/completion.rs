//! Shell completion for commands, options, and the names of targets, connections and users.
//!
//! The shell calls the program itself (`COMPLETE=bash holdfast`), so completions always match the
//! installed release.

use super::Arguments;
use clap::{Command, CommandFactory};
use clap_complete::engine::{ArgValueCandidates, CompletionCandidate};
use holdfast_api::{Client, RequestKind, ResponseKind, SettingsRequest};
use std::path::Path;
use std::time::Duration;

/// The timeout for fetching names from the daemon after the user presses Tab.
const TIMEOUT: Duration = Duration::from_millis(200);

/// The arguments that complete to names: the subcommand path, the argument, and the list that holds
/// the names.
const NAMES: &[(&[&str], &str, List)] = &[
    (&["target", "drain"], "name", List::Target),
    (&["target", "undrain"], "name", List::Target),
    (&["target", "remove"], "name", List::Target),
    (&["target", "weight"], "name", List::Target),
    (&["target", "certificate"], "name", List::Target),
    (&["connection", "remove"], "name", List::Connection),
    (&["connection", "start"], "name", List::Connection),
    (&["client", "profile"], "name", List::Connection),
    (&["sa", "close"], "connection", List::Connection),
    (&["sa", "rekey"], "connection", List::Connection),
    (&["user", "passwd"], "name", List::User),
    (&["user", "remove"], "name", List::User),
];

/// A list of named entries in the cluster-wide configuration.
#[derive(Debug, Clone, Copy)]
enum List {
    Connection,
    Target,
    User,
}

impl List {
    /// Returns the prefix of the setting names of this list's entries.
    const fn prefix(self) -> &'static str {
        match self {
            Self::Connection => "connection.",
            Self::Target => "target.",
            Self::User => "user.",
        }
    }

    /// Fetches the names in this list from the default control socket. Returns no names on failure,
    /// for example without permission.
    fn names(self) -> Vec<CompletionCandidate> {
        let ask = || {
            let mut member =
                Client::connect(Path::new(crate::config::SOCKET_DEFAULT), TIMEOUT).ok()?;
            let question = RequestKind::Settings(SettingsRequest { with_keys: false });
            match member.call(question).ok()? {
                ResponseKind::Settings(settings) => Some(settings.settings),
                _ => None,
            }
        };
        let settings = ask().unwrap_or_default();
        let names = settings.iter().filter_map(|it| it.name.strip_prefix(self.prefix()));
        names.map(CompletionCandidate::new).collect()
    }
}

/// Returns the command-line definition with dynamic completion of names.
#[must_use]
pub fn completed_command() -> Command {
    NAMES.iter().fold(Arguments::command(), |command, (path, argument, list)| {
        with_names(command, path, argument, *list)
    })
}

fn with_names(command: Command, path: &[&str], argument: &str, list: List) -> Command {
    match path {
        [] => command.mut_arg(argument, |it| it.add(ArgValueCandidates::new(move || list.names()))),
        [first, rest @ ..] => {
            command.mut_subcommand(first, |it| with_names(it, rest, argument, list))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_completions_refer_to_existing_arguments() {
        let command = Arguments::command();
        for (path, argument, _) in NAMES {
            let find = |at: &Command, name: &&str| at.find_subcommand(name).cloned();
            let found = path.iter().try_fold(command.clone(), |at, name| find(&at, name));
            let found = found.unwrap_or_else(|| panic!("there is no command {path:?}"));
            let has_it = found.get_arguments().any(|it| it.get_id() == *argument);
            assert!(has_it, "{path:?} has no {argument}");
        }
        completed_command().debug_assert();
    }
}
