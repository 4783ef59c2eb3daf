//! `holdfast config check`: reports the problems in a file or in the running configuration.

use super::Kinds;
use crate::cli::answer::{Answer, Exit, Fault, Outcome, config_error};
use crate::cli::backup::managed_kinds;
use crate::cli::consent::describe;
use crate::cli::render::{escape, escape_lines};
use crate::cli::settings::{as_map, check_running, find};
use crate::common::plural::counted;
use crate::common::preflight::{self, Checked};
use crate::config::shared::Document;
use crate::config::{Check, Config, ConfigError, Problem, Warning, text};
use holdfast_api::Finding;
use serde_json::{Value, json};
use std::fmt::{Display, Write};
use std::path::Path;
use zeroize::Zeroizing;

/// The maximum number of errors, and of warnings, that `config check` prints as text. `--json` has
/// the rest.
const FINDINGS_SHOWN: usize = 100;

/// Reports the faults and warnings of the running configuration.
pub(super) fn running(socket: &Path) -> Outcome {
    let checked = check_running(socket, holdfast_api::CheckSettings::default())?;
    let revision = checked.revision;
    let (faults, warnings): (Vec<&Finding>, Vec<&Finding>) =
        checked.findings.iter().partition(|it| it.is_hazard());

    let mut text = String::new();
    for finding in &checked.findings {
        let kind = if finding.is_hazard() { "fault" } else { "warning" };
        let _infallible =
            writeln!(text, "{kind}: {} [{}]", describe(finding), escape(&finding.code));
    }
    let (exit, verdict) =
        if faults.is_empty() { (Exit::Ok, "is sound") } else { (Exit::Failure, "has faults") };
    let _infallible = write!(text, "Revision {revision}: the configuration {verdict}.");

    let value = json!({ "revision": revision, "valid": faults.is_empty(), "problems": faults, "warnings": warnings });
    Ok(Answer::new(text, &value)?.with_exit(exit))
}

/// Reports a configuration file's errors and warnings, and the checks that could not be run on this
/// machine.
pub(super) fn run(socket: &Path, path: &Path) -> Outcome {
    let checked = check_all_shards(path);
    let cluster_wide = if checked.is_err() { check_cluster_wide(socket, path)? } else { None };
    let is_of_member = cluster_wide.is_none();
    let Checked { config, mut findings, unchecked } = match cluster_wide.unwrap_or(checked) {
        Ok(checked) => checked,
        Err(ConfigError::Invalid { problems, .. }) => {
            let value = verdict(path, problems.iter().map(problem_json).collect(), Vec::new());
            return Ok(Answer::new(lines(path, &problems), &value)?.with_exit(Exit::Failure));
        }
        Err(error @ ConfigError::Unreadable { .. }) => return Err(config_error(&error)),
    };
    let is_about_users = |it: &Warning| it.code == Check::UserMissing;
    if is_of_member && findings.iter().any(is_about_users) && has_users_only_in_cluster(&config) {
        findings.retain(|it| !is_about_users(it));
    }
    let (faults, warnings): (Vec<&Warning>, Vec<&Warning>) =
        findings.iter().partition(|finding| finding.is_fault);
    let listed = |all: &[&Warning]| all.iter().copied().map(warning_json).collect();
    let mut value = verdict(path, listed(&faults), listed(&warnings));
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
    let member = match is_of_member {
        true => format!("Member {} of {}", config.member.id, config.cluster.members.len()),
        false => "Cluster-wide sections only".to_owned(),
    };
    let text = format!(
        "{text}\n{}: the configuration is {sound}. {member}, {}, {}.",
        path.display(),
        counted(connections, "connection"),
        counted(targets, "target")
    );
    Answer::new(text.trim_start().to_owned(), &value)
}

/// Checks a file that has no local sections, and returns `None` for any other file.
fn check_cluster_wide(
    socket: &Path,
    path: &Path,
) -> Result<Option<Result<Checked<Config>, ConfigError>>, Fault> {
    // A member cannot start with such a file, and a pipe cannot be read again.
    if path == Path::new(crate::cli::commands::CONFIG_DEFAULT) || !path.is_file() {
        return Ok(None);
    }
    let (Ok(text), Some(directory)) = (text::read(path).map(Zeroizing::new), path.parent()) else {
        return Ok(None);
    };

    let rest = Kinds::default().within(&managed_kinds(text.as_bytes()))?.unmanaged(socket)?;
    Ok(Document::check_cluster_wide(&text, directory, &rest).map(|checked| match checked {
        Ok(config) => {
            Ok(Checked { findings: config.warnings.clone(), config, unchecked: Vec::new() })
        }
        Err(problems) => Err(ConfigError::Invalid { path: path.to_owned(), problems }),
    }))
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
fn verdict(path: &Path, problems: Vec<Value>, warnings: Vec<Value>) -> Value {
    let mut value = json!({ "file": path, "valid": problems.is_empty(), "problems": problems });
    if !warnings.is_empty() {
        value["warnings"] = warnings.into();
    }
    value
}

fn warning_json(warning: &Warning) -> Value {
    let mut value = problem_json(&warning.problem);
    value["code"] = warning.code.name().into();
    value
}

fn problem_json(problem: &Problem) -> Value {
    let Problem { line, column, what, remedy } = problem;
    json!({ "line": line, "column": column, "what": what, "remedy": remedy })
}
