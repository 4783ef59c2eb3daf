//! Commands that work on local files: statistics, the configuration, the Raft log and certificates.

use super::answer::{Answer, Exit, Fault};
use super::arguments::{CertificateArguments, DropReasonsArguments, InitArguments};
use super::render::{self, Width};
use super::request;
use crate::common::clock;
use crate::common::pki::{self, PkiError};
use crate::common::plural::{counted, counted_irregular};
use crate::common::preflight::{self, Checked};
use crate::common::stats::{self, Counter, Kind, Segment, StatsError};
use crate::common::store;
use crate::config::{Config, ConfigError, Problem, Warning};
use holdfast_api::DropReasons;
use serde_json::json;
use std::collections::BTreeSet;
use std::fmt::{Display, Write};
use std::io::ErrorKind;
use std::path::Path;

/// Shows the drop counters. They come from the daemon, or from its statistics file if the daemon
/// does not respond or `--segment` or `--config` is given.
pub(super) fn drop_reasons(
    socket: &Path,
    arguments: &DropReasonsArguments,
    width: Width,
) -> Result<Answer, Fault> {
    let (mut reasons, note) = match (&arguments.segment, &arguments.config) {
        (Some(segment), _) => from_segment(segment).map_err(unreadable)?,
        (None, Some(file)) => {
            let config = Config::load_own(file).map_err(|error| unsound(&error))?;
            from_segment(&stats::path_beside(&config.member.socket)).map_err(unreadable)?
        }
        (None, None) => from_member(socket)?,
    };
    if !arguments.all {
        reasons.reasons.retain(|reason| reason.packets > 0);
    }
    let mut answer = Answer::new(render::drop_reasons(&reasons, width), &reasons)?;
    answer.notes.extend(note);
    Ok(answer)
}

/// Shows the workers' counters other than drops. They are only in the statistics file, which stays
/// current even while the daemon is busy.
pub(super) fn counters(
    socket: &Path,
    arguments: &DropReasonsArguments,
    width: Width,
) -> Result<Answer, Fault> {
    let path = match (&arguments.segment, &arguments.config) {
        (Some(segment), _) => segment.clone(),
        (None, Some(file)) => {
            let config = Config::load_own(file).map_err(|error| unsound(&error))?;
            stats::path_beside(&config.member.socket)
        }
        (None, None) => stats::path_beside(socket),
    };
    let segment = Segment::read(&path).map_err(unreadable)?;
    let is_shown =
        |counter: &&Counter| counter.kind == Kind::Metric && (arguments.all || counter.value > 0);
    let shown: Vec<_> = segment.counters.iter().filter(is_shown).collect();
    let rows: Vec<_> = shown
        .iter()
        .map(|counter| (counter.value, counter.name.as_str(), counter.description.as_str()))
        .collect();
    let list: Vec<_> = shown
        .iter()
        .map(|counter| {
            let Counter { name, value, description, .. } = counter;
            json!({ "name": name, "value": value, "description": description })
        })
        .collect();
    let text = if rows.is_empty() {
        "All counters are zero.".to_owned()
    } else {
        render::counts(&rows, width)
    };
    let value = json!({
        "workers": segment.workers,
        "updated_unix_ms": segment.updated_unix_ms,
        "counters": list,
    });
    let mut answer = Answer::new(text, &value)?;
    // Show the file's age, because counters left by a dead daemon would look like an idle daemon.
    answer.notes.push(origin(&path, &segment));
    Ok(answer)
}

type Counts = (DropReasons, Option<String>);

fn from_member(socket: &Path) -> Result<Counts, Fault> {
    let fault = match request::drop_reasons(socket) {
        Ok(reasons) => return Ok((reasons, None)),
        Err(fault) => fault,
    };
    // If the fallback also fails, report the daemon's error, which is the one to fix.
    let (reasons, note) =
        from_segment(&stats::path_beside(socket)).map_err(|_| Fault { ..fault })?;
    Ok((reasons, note))
}

fn from_segment(path: &Path) -> Result<Counts, StatsError> {
    let segment = Segment::read(path)?;
    let note = origin(path, &segment);
    Ok((segment.drop_reasons(), Some(note)))
}

fn origin(path: &Path, segment: &Segment) -> String {
    let age_ms = clock::unix_ms().saturating_sub(segment.updated_unix_ms);
    format!(
        "read from the statistics file {}, last updated {} ago by process {}",
        path.display(),
        render::duration(age_ms),
        segment.process
    )
}

fn unreadable(error: StatsError) -> Fault {
    let next_action = match &error {
        StatsError::Unreadable { source, .. } if source.kind() == ErrorKind::NotFound => {
            "start holdfastd, which creates the statistics file, or check the path (--segment, --socket or \
             member.socket)"
        }
        StatsError::Unreadable { .. } => "check the file's permissions",
        StatsError::NotASegment(_) => {
            "use the statistics file, whose path is that of the control socket plus .stats"
        }
        StatsError::Version { .. } => "use the same release of holdfast and holdfastd",
        StatsError::Damaged { .. } => "restart holdfastd to create a new statistics file",
    };
    Fault::failure(error, next_action)
}

/// The number of faults, and of warnings, that are printed as text. `--json` has the others.
const FINDINGS_SHOWN: usize = 100;

/// Reports a configuration file's errors and warnings, and the checks that could not be run on this
/// machine.
pub(super) fn check_config(path: &Path) -> Result<Answer, Fault> {
    let Checked { config, findings, unchecked } = match preflight::check_member(path) {
        Ok(checked) => checked,
        Err(ConfigError::Invalid { problems, .. }) => {
            let value = verdict(path, &problems, &[]);
            return Ok(Answer::new(lines(path, &problems), &value)?.ending(Exit::Failure));
        }
        Err(error @ ConfigError::Unreadable { .. }) => return Err(unsound(&error)),
    };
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
        return Ok(Answer::new(text, &value)?.ending(Exit::Failure));
    }
    for what in &unchecked {
        let _infallible =
            write!(text, "\n{}: not checked: {}", path.display(), render::clean(what));
    }
    let sound =
        if unchecked.is_empty() { "sound" } else { "sound as far as this machine can check" };
    if let Some(object) = value.as_object_mut().filter(|_| !unchecked.is_empty()) {
        object.insert("unchecked".to_owned(), unchecked.into());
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

fn lines(path: &Path, said: &[impl Display]) -> String {
    let lines = said.iter().map(|said| format!("{}:{said}\n", path.display()));
    render::clean_lines(&lines.collect::<String>())
}

/// Builds the JSON result of `config check`. The `warnings` field is omitted if there are no
/// warnings.
fn verdict(path: &Path, problems: &[Problem], warnings: &[Problem]) -> serde_json::Value {
    let list = |all: &[Problem]| all.iter().map(problem_json).collect::<Vec<_>>();
    let mut value =
        json!({ "file": path, "valid": problems.is_empty(), "problems": list(problems) });
    if let Some(object) = value.as_object_mut().filter(|_| !warnings.is_empty()) {
        object.insert("warnings".to_owned(), list(warnings).into());
    }
    value
}

fn problem_json(problem: &Problem) -> serde_json::Value {
    let Problem { line, column, what, remedy } = problem;
    json!({ "line": line, "column": column, "what": what, "remedy": remedy })
}

pub(super) fn unsound(error: &ConfigError) -> Fault {
    let next_action = match error {
        ConfigError::Unreadable { source, .. } if source.kind() == ErrorKind::FileTooLarge => {
            "check that the path names a Holdfast configuration file"
        }
        ConfigError::Unreadable { .. } => "check the path and its permissions",
        ConfigError::Invalid { .. } => "fix the file, then verify it with `holdfast config check`",
    };
    Fault::failure(error, next_action)
}

/// Checks the Raft log of a stopped member.
pub(super) fn check_store(folder: &Path) -> Result<Answer, Fault> {
    let checked = store::check(folder).map_err(|error| {
        Fault::failure(error, "check the path and make sure that holdfastd is stopped; if the log is damaged, replace the member with `holdfast cluster replace`")
    })?;
    let torn = checked.torn_tail.is_some();
    let mut text = if checked.files == 0 {
        format!(
            "{}: no Raft log found. No member has run here yet, or this is not a member's data directory.",
            folder.display()
        )
    } else {
        format!(
            "{}: the Raft log is intact. The daemon last ran as incarnation {}. The log has {}, with a snapshot up to entry {} and {} after the snapshot.",
            folder.display(),
            checked.incarnation,
            counted(checked.files, "file"),
            checked.snapshot_index,
            counted_irregular(checked.entries, "entry", "entries")
        )
    };
    if torn {
        text.push_str("\nThe last write is incomplete and will be discarded at the next start. It was never acknowledged, so no data is lost.");
    }
    let value = json!({
        "folder": folder,
        "incarnation": checked.incarnation,
        "files": checked.files,
        "snapshot_index": checked.snapshot_index,
        "entries": checked.entries,
        "torn_tail": torn,
    });
    Answer::new(text, &value)
}

/// Creates the cluster's CA and the members' certificates.
pub(super) fn init_cluster(arguments: &InitArguments) -> Result<Answer, Fault> {
    let ids = members_of(arguments)?;
    let made = match &arguments.after {
        None => pki::init(&arguments.dir, &arguments.name, &ids),
        Some(before) => pki::init_after(&arguments.dir, &arguments.name, &ids, before),
    };
    let files = made.map_err(|error| {
        let exists =
            matches!(&error, PkiError::File { source, .. } if source.kind() == ErrorKind::AlreadyExists);
        let next_action = if exists {
            "choose another --dir or move the old files away; existing files are never overwritten"
        } else {
            "check --dir and --name"
        };
        Fault::failure(error, next_action)
    })?;
    let mut text = String::new();
    for file in &files {
        let _infallible = writeln!(text, "Wrote {}", file.display());
    }
    text.push_str(
        "\nCopy ca.pem, member-N.pem and member-N.key to member N. Copy no other file.\n\
         Keep ca.key off the members, because anyone who has it can add members.\n",
    );
    if !arguments.named.is_empty() {
        text.push_str("\nThe configuration file of every member needs these sections:\n");
    }
    for member in &arguments.named {
        let (id, address) = (member.id, member.address);
        let _infallible =
            write!(text, "\n[[cluster.member]]\nid = {id}\naddress = \"{address}\"\n");
    }
    Answer::new(text, &json!({ "members": ids, "files": files }))
}

/// Issues a target's certificate.
pub(super) fn certify_target(arguments: &CertificateArguments) -> Result<Answer, Fault> {
    let CertificateArguments { name, dir, cluster } = arguments;
    let files = pki::issue_target(dir, cluster, name).map_err(|error| {
        let kind = match &error {
            PkiError::File { source, .. } => Some(source.kind()),
            _ => None,
        };
        let next_action = match kind {
            Some(ErrorKind::AlreadyExists) => {
                "move the old files away; existing files are never overwritten"
            }
            Some(ErrorKind::NotFound) => {
                "set --dir to the directory with the cluster's ca.pem and ca.key"
            }
            _ => "check --dir and the target's name",
        };
        Fault::failure(error, next_action)
    })?;
    let mut text = String::new();
    for file in &files {
        let _infallible = writeln!(text, "Wrote {}", file.display());
    }
    text.push_str("\nCopy ca.pem and these two files to the target. Copy no other file.\n");
    Answer::new(text, &json!({ "target": name, "files": files }))
}

fn members_of(arguments: &InitArguments) -> Result<Vec<u64>, Fault> {
    if let Some(count) = arguments.members {
        return Ok((1..=count).collect());
    }
    let usage = |message: String| Fault {
        exit: Exit::Usage,
        message,
        next_action: "give every member once, each with its own ID and address".to_owned(),
    };
    let most = crate::config::MEMBERS_MAX;
    if arguments.named.len() > most {
        return Err(usage(format!("a cluster has at most {most} members")));
    }
    let (mut ids, mut addresses) = (BTreeSet::new(), BTreeSet::new());
    for member in &arguments.named {
        if !ids.insert(member.id) || !addresses.insert(member.address) {
            return Err(usage(format!(
                "--member {}={} repeats the ID or address of another member",
                member.id, member.address
            )));
        }
    }
    Ok(ids.into_iter().collect())
}
