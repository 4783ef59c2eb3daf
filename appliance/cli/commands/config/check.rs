//! `holdfast config check`: reports the problems in a configuration file.

use crate::cli::answer::{Answer, Exit, Outcome, config_error};
use crate::cli::render::{escape, escape_lines};
use crate::cli::settings::{as_map, find};
use crate::common::plural::counted;
use crate::common::preflight::{self, Checked};
use crate::config::{Config, ConfigError, Problem, Topic, Warning};
use serde_json::json;
use std::fmt::{Display, Write};
use std::path::Path;

/// The maximum number of errors, and of warnings, that `config check` prints as text. `--json` has
/// the rest.
const FINDINGS_SHOWN: usize = 100;

/// Reports a configuration file's errors and warnings, and the checks that could not be run on this
/// machine.
pub(super) fn run(path: &Path) -> Outcome {
    let Checked { config, mut findings, unchecked } = match check_all_shards(path) {
        Ok(checked) => checked,
        Err(ConfigError::Invalid { problems, .. }) => {
            let value = verdict(path, &problems, &[]);
            return Ok(Answer::new(lines(path, &problems), &value)?.with_exit(Exit::Failure));
        }
        Err(error @ ConfigError::Unreadable { .. }) => return Err(config_error(&error)),
    };
    let is_about_users = |it: &Warning| it.topic == Some(Topic::MissingUser);
    if findings.iter().any(is_about_users) && has_users_only_in_cluster(&config) {
        findings.retain(|it| !is_about_users(it));
    }
    let (faults, warnings): (Vec<&Warning>, Vec<&Warning>) =
        findings.iter().partition(|finding| finding.is_fault);
    let problems = |all: &[&Warning]| all.iter().map(|it| it.problem.clone()).collect::<Vec<_>>();
    let mut value = verdict(path, &problems(&faults), &problems(&warnings));
    let shown = [&faults, &warnings].into_iter().flat_map(|all| all.iter().take(FINDINGS_SHOWN));
    let mut shown: Vec<_> = shown.collect();
    shown.sort();
    let mut text = lines(path, &shown);
    if let omitted @ 1.. = findings.len().saturating_sub(shown.len()) {
        let _infallible = write!(text, "\nUse --json to see {}.", counted(omitted, "more finding"));
    }
    if !faults.is_empty() {
        return Ok(Answer::new(text, &value)?.with_exit(Exit::Failure));
    }
    for what in &unchecked {
        let _infallible = write!(text, "\n{}: not checked: {}", path.display(), escape(what));
    }
    let notes = config.shard_notes();
    for note in &notes {
        let _infallible = write!(text, "\n{}: note: {}", path.display(), escape_lines(note));
    }
    if !notes.is_empty() {
        value["shard_notes"] = notes.into();
    }
    let sound =
        if unchecked.is_empty() { "sound" } else { "sound as far as this machine can check" };
    if !unchecked.is_empty() {
        value["unchecked"] = unchecked.into();
    }
    let (connections, targets) = config
        .traffic
        .as_ref()
        .map_or((0, 0), |traffic| (traffic.connections.len(), traffic.targets.len()));
    let text = format!(
        "{text}\n{}: the configuration is {sound}. Member {} of {}, {}, {}.",
        path.display(),
        config.member.id,
        config.cluster.members.len(),
        counted(connections, "connection"),
        counted(targets, "target")
    );
    Answer::new(text.trim_start().to_owned(), &value)
}

/// Checks the file as the daemon of each shard would read it.
fn check_all_shards(path: &Path) -> Result<Checked<Config>, ConfigError> {
    let mut checked = preflight::check_member(path)?;
    for shard in 1..checked.config.shard_count() {
        let mut warnings = Config::load_shard(path, shard)?.warnings;
        warnings.retain(|warning| !checked.findings.contains(warning));
        checked.findings.append(&mut warnings);
    }
    Ok(checked)
}

/// Returns whether the file has no users, but its running member has some from `holdfast user add`.
fn has_users_only_in_cluster(config: &Config) -> bool {
    const USERS: &str = "user.";
    config.traffic.as_ref().is_some_and(|it| it.users.is_empty())
        && find(&config.member.socket, &[USERS.to_owned()])
            .is_ok_and(|it| as_map(&it).keys().any(|name| name.starts_with(USERS)))
}

fn lines(path: &Path, findings: &[impl Display]) -> String {
    let lines = findings.iter().map(|finding| format!("{}:{finding}\n", path.display()));
    escape_lines(&lines.collect::<String>())
}

/// Builds the JSON result of `config check`. The `warnings` field is omitted if there are no
/// warnings.
fn verdict(path: &Path, problems: &[Problem], warnings: &[Problem]) -> serde_json::Value {
    let list = |all: &[Problem]| all.iter().map(problem_json).collect::<Vec<_>>();
    let mut value =
        json!({ "file": path, "valid": problems.is_empty(), "problems": list(problems) });
    if !warnings.is_empty() {
        value["warnings"] = list(warnings).into();
    }
    value
}

fn problem_json(problem: &Problem) -> serde_json::Value {
    let Problem { line, column, what, remedy } = problem;
    json!({ "line": line, "column": column, "what": what, "remedy": remedy })
}
