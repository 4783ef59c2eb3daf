//! `holdfast host` and `holdfast doctor`: prepare and check the local machine.

use crate::cli::answer::{Answer, Exit, Fault};
use crate::cli::files::unsound;
use crate::cli::host_setup::{self, Finding, HostError, Step, Verdict};
use crate::cli::render::clean_lines;
use crate::cli::request;
use crate::common::clock;
use crate::common::socket_access;
use crate::config::Config;
use holdfast_api::{Problem, ResponseKind};
use serde_json::json;
use std::io::ErrorKind;
use std::path::Path;

/// Prepares this host for the member configured in `file`. With `dry_run`, only lists the steps.
pub(in crate::cli) fn prepare(file: &Path, dry_run: bool) -> Result<Answer, Fault> {
    let config = Config::load_own(file).map_err(|error| unsound(&error))?;
    let root = Path::new("/");
    let steps = host_setup::plan(&config, root).map_err(|error| refused(&error))?;
    if !dry_run {
        steps.iter().try_for_each(|step| step.take(root)).map_err(|error| refused(&error))?;
    }
    let lines: Vec<String> = steps.iter().map(Step::to_string).collect();
    let text = if lines.is_empty() {
        "This host is already prepared.".to_owned()
    } else {
        lines.join("\n")
    };
    let value = json!({ "file": file, "done": !dry_run, "steps": lines });
    let mut answer = Answer::new(text, &value)?;
    answer.notes = host_setup::missing_firmware(&config, root);
    if !dry_run {
        answer.notes.extend(host_setup::missing_hugepages(&config, root));
    }
    Ok(if answer.notes.is_empty() { answer } else { answer.ending(Exit::Degraded) })
}

/// Checks this host against the member's configuration, and adds the problems that the running
/// daemon reports.
pub(in crate::cli) fn doctor(socket: &Path, file: &Path) -> Result<Answer, Fault> {
    let config = Config::load_own(file).map_err(|error| unsound(&error))?;
    // The checks need only the member's own sections, so a fault in the shared sections is one
    // finding among others.
    let mut findings = Vec::from_iter(Config::load(file).err().map(|error| Finding {
        check: "configuration",
        verdict: Verdict::Fault,
        what: error.to_string(),
        remedy: format!("fix the file, then run: holdfast config check {}", file.display()),
    }));
    findings.extend(host_setup::examine(file, &config, Path::new("/"), clock::unix_ms()));
    findings.extend(of_member(socket));
    let line = |it: &Finding| {
        let remedy = if it.remedy.is_empty() {
            String::new()
        } else {
            format!("\n        Fix: {}", it.remedy)
        };
        format!("{:6}  {}: {}{remedy}\n", it.verdict.name(), check_label(it.check), it.what)
    };
    let text: String = findings.iter().map(line).collect();
    let object = |it: &Finding| json!({ "check": it.check, "verdict": it.verdict.name(), "what": it.what, "remedy": it.remedy });
    let value: Vec<_> = findings.iter().map(object).collect();
    let answer = Answer::new(clean_lines(&text), &value)?;
    let is_well = findings.iter().all(|it| it.verdict != Verdict::Fault);
    Ok(if is_well { answer } else { answer.ending(Exit::Degraded) })
}

/// Returns the label of a check in text output. The JSON keeps the released names.
fn check_label(check: &str) -> &str {
    match check {
        "cards" => "NICs",
        "processors" => "CPUs",
        "memory nodes" => "NUMA",
        "memory" => "hugepages",
        "start" => "autostart",
        other => other,
    }
}

/// Returns the problems that the daemon reports, such as a gateway that does not respond.
fn of_member(socket: &Path) -> Vec<Finding> {
    let of = |problem: &Problem| Finding {
        check: "member",
        verdict: Verdict::Fault,
        what: problem.what.clone(),
        remedy: problem.next_action.clone(),
    };
    match request::call(socket, request::STATUS) {
        Ok(ResponseKind::Status(status)) if !status.problems.is_empty() => {
            status.problems.iter().map(of).collect()
        }
        Ok(_) => vec![Finding {
            check: "member",
            verdict: Verdict::Well,
            what: "holdfastd reports no problems".to_owned(),
            remedy: String::new(),
        }],
        Err(_) => vec![Finding {
            check: "member",
            verdict: Verdict::Advice,
            what:
                "holdfastd is not running, or you do not have permission to use its control socket"
                    .to_owned(),
            remedy: "run `systemctl enable --now holdfastd`, or run this command as root"
                .to_owned(),
        }],
    }
}

fn refused(error: &HostError) -> Fault {
    let next_action = match error {
        HostError::NoSuchCard { .. } => "fix `device` in [outside] or [inside]",
        HostError::InUse { .. } => {
            "configure another NIC, or bring the interface down first, which disconnects anyone who is connected through it"
        }
        HostError::Shared { .. } => {
            "configure another NIC, or move this NIC to another slot; all devices in an IOMMU group must be bound to DPDK together"
        }
        HostError::Refused { source, .. } if source.kind() == ErrorKind::PermissionDenied => {
            "run this command as root"
        }
        HostError::Refused { .. } => "check the kernel log with `dmesg`",
    };
    Fault::failure(error, next_action)
}

/// Prepares the group ownership of the daemon's control sockets.
pub(in crate::cli) fn sockets(file: &Path) -> Result<Answer, Fault> {
    let config = Config::load_own(file).map_err(|error| unsound(&error))?;
    socket_access::prepare(&config.member).map_err(|error| {
        Fault::failure(error, "check member.socket_group and member.read_group; until this is fixed, only root can use the control socket")
    })?;
    Answer::new(String::new(), &json!({ "file": file }))
}

/// Returns the kernel boot parameters recommended for the member configured in `file`.
pub(in crate::cli) fn kernel_arguments(file: &Path) -> Result<Answer, Fault> {
    let config = Config::load_own(file).map_err(|error| unsound(&error))?;
    let arguments = host_setup::kernel_arguments(&config, Path::new("/"));
    let value = json!({ "file": file, "kernel_arguments": &arguments });
    Answer::new(arguments, &value)
}
