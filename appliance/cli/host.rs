//! Commands on the machine itself.

use super::answer::{Answer, Exit, Fault};
use super::ask;
use super::files::unsound;
use super::render::clean_lines;
use crate::clock;
use crate::config::{Config, Hugepages, Traffic};
use crate::host::{self, Finding, HostError, Step, Verdict};
use crate::server::groups;
use holdfast_api::{Problem, ResponseKind};
use holdfast_dpdk_wrap::free_hugepages_mb;
use serde_json::json;
use std::io::ErrorKind;
use std::path::Path;

/// Makes the machine ready for the member of a configuration, or tells what that would take.
pub(super) fn prepare(file: &Path, dry_run: bool) -> Result<Answer, Fault> {
    let config = Config::load_own(file).map_err(|error| unsound(&error))?;
    let root = Path::new("/");
    let steps = host::plan(&config, root).map_err(|error| refused(&error))?;
    if !dry_run {
        steps.iter().try_for_each(|step| step.take(root)).map_err(|error| refused(&error))?;
    }
    let lines: Vec<String> = steps.iter().map(Step::to_string).collect();
    let text = if lines.is_empty() { "All is ready.".to_owned() } else { lines.join("\n") };
    let value = json!({ "file": file, "done": !dry_run, "steps": lines });
    let mut answer = Answer::new(text, &value)?;
    answer.notes = host::shortcomings(&config, root);
    if !answer.notes.is_empty() {
        answer = answer.ending(Exit::Degraded);
    }
    Ok(if dry_run { answer } else { with_shortage(answer, &config, root) })
}

/// The kernel gives as many pages as it still finds in one piece, and does not complain.
fn with_shortage(mut answer: Answer, config: &Config, root: &Path) -> Answer {
    let free_mb = free_hugepages_mb(&root.join("sys/kernel/mm/hugepages"));
    let Some(Traffic { dpdk, .. }) = &config.traffic else { return answer };
    let wanted_mb = u64::from(dpdk.memory_mb);
    if dpdk.hugepages != Hugepages::Auto || free_mb >= wanted_mb {
        return answer;
    }
    answer.notes.push(format!(
        "{free_mb} MiB of {wanted_mb} were to be had in hugepages: have them set aside at the start, with what \
         `holdfast host kernel-arguments` says"
    ));
    answer.ending(Exit::Degraded)
}

/// Tells what this machine lacks for its member, and what a running member says of itself.
pub(super) fn doctor(socket: &Path, file: &Path) -> Result<Answer, Fault> {
    let config = Config::load_own(file).map_err(|error| unsound(&error))?;
    // The checks need only the member's own sections, so a fault in the shared sections is one finding among others.
    let mut findings = Vec::from_iter(Config::load(file).err().map(|error| Finding {
        check: "configuration",
        verdict: Verdict::Fault,
        what: error.to_string(),
        remedy: format!("correct the file, then run: holdfast config check {}", file.display()),
    }));
    findings.extend(host::examine(file, &config, Path::new("/"), clock::unix_ms()));
    findings.extend(of_member(socket));
    let line = |it: &Finding| {
        let remedy =
            if it.remedy.is_empty() { String::new() } else { format!("\n        {}", it.remedy) };
        format!("{:6}  {}: {}{remedy}\n", it.verdict.name(), it.check, it.what)
    };
    let text: String = findings.iter().map(line).collect();
    let object = |it: &Finding| json!({ "check": it.check, "verdict": it.verdict.name(), "what": it.what, "remedy": it.remedy });
    let value: Vec<_> = findings.iter().map(object).collect();
    let answer = Answer::new(clean_lines(&text), &value)?;
    let is_well = findings.iter().all(|it| it.verdict != Verdict::Fault);
    Ok(if is_well { answer } else { answer.ending(Exit::Degraded) })
}

/// The problems that the member itself tells, such as a gateway that does not answer.
fn of_member(socket: &Path) -> Vec<Finding> {
    let of = |problem: &Problem| Finding {
        check: "member",
        verdict: Verdict::Fault,
        what: problem.what.clone(),
        remedy: problem.next_action.clone(),
    };
    match ask::call(socket, ask::STATUS) {
        Ok(ResponseKind::Status(status)) if !status.problems.is_empty() => {
            status.problems.iter().map(of).collect()
        }
        Ok(_) => vec![Finding {
            check: "member",
            verdict: Verdict::Well,
            what: "it has no problems".to_owned(),
            remedy: String::new(),
        }],
        Err(_) => vec![Finding {
            check: "member",
            verdict: Verdict::Advice,
            what: "it does not run, or this user may not ask it".to_owned(),
            remedy: "systemctl enable --now holdfastd".to_owned(),
        }],
    }
}

fn refused(error: &HostError) -> Fault {
    let next_action = match error {
        HostError::NoSuchCard { .. } => "correct `device` in [outside] or [inside]",
        HostError::InUse { .. } => {
            "name another card there, or take the interface down first: whoever is connected through it is cut off"
        }
        HostError::Shared { .. } => {
            "name another card, or put this one into another slot: cards of one group change hands together"
        }
        HostError::Refused { source, .. } if source.kind() == ErrorKind::PermissionDenied => {
            "only root may do this"
        }
        HostError::Refused { .. } => "the kernel's log says more: dmesg",
    };
    Fault::failure(error, next_action)
}

/// Makes what the daemon needs for the groups of its sockets.
pub(super) fn sockets(file: &Path) -> Result<Answer, Fault> {
    let config = Config::load_own(file).map_err(|error| unsound(&error))?;
    groups::prepare(&config.member).map_err(|error| {
        Fault::failure(error, "only root can ask the member until this is mended")
    })?;
    Answer::new(String::new(), &json!({ "file": file }))
}

/// What the kernel's command line should have for the member of a configuration.
pub(super) fn kernel_arguments(file: &Path) -> Result<Answer, Fault> {
    let config = Config::load_own(file).map_err(|error| unsound(&error))?;
    let arguments = host::kernel_arguments(&config);
    let value = json!({ "file": file, "kernel_arguments": &arguments });
    Answer::new(arguments, &value)
}
