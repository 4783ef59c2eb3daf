//! Keeps the guardian of a cloned virtual machine from reporting the original's daemon as dead.
//!
//! A clone that includes the memory has a second daemon with the original's process number. The
//! death of that daemon says nothing about the original. The kernel logs a notice when the
//! hypervisor changes the VM generation ID, and the guardian reads the log for that notice
//! immediately before it reports a death.

use crate::common::cpu::is_physical;
use crate::common::service_commands::WithoutCloneDetection;
use crate::common::vm_rollback::{Finding, KernelLog, has_generation_id};
use holdfast_api::Problem;
use std::io;
use std::path::Path;

/// The check that this machine is not a VM clone, which is made before the daemon's crash is
/// reported.
#[derive(Debug)]
pub(super) enum CloneCheck {
    /// The kernel log is readable and has not reported a VM clone or rollback so far.
    Log(KernelLog),
    /// The kernel log cannot be read to detect VM clones, and this machine is physical or the
    /// operator has accepted the risk.
    Unchecked,
    /// The crash monitor must not report a crash of the daemon, for the given reason.
    Silent(Problem),
}

impl CloneCheck {
    /// Chooses how to detect VM clones on the machine whose `/proc` and `/sys` are below `root`.
    pub(super) fn new(
        root: &Path,
        log: io::Result<KernelLog>,
        policy: WithoutCloneDetection,
    ) -> Self {
        let obstacle = match &log {
            _ if policy == WithoutCloneDetection::Report || is_physical(root) => None,
            _ if !has_generation_id(root) => Some("has no generation ID device".to_owned()),
            Err(error) => Some(format!("does not let the guardian read /dev/kmsg ({error})")),
            Ok(_) => None,
        };
        let Some(obstacle) = obstacle else { return log.map_or(Self::Unchecked, Self::Log) };
        Self::Silent(Problem::guardian_cannot_detect_clones(obstacle))
    }

    /// Reads the new records of the kernel log. Returns whether a daemon crash before this call may
    /// be reported, which is not so on a cloned VM.
    pub(super) fn allows_report(&mut self) -> bool {
        let Self::Log(log) = self else { return matches!(self, Self::Unchecked) };
        match log.read_new() {
            Ok(Finding::Nothing) => return true,
            Ok(Finding::Rollback) => {
                *self = Self::Silent(Problem::guardian_cloned());
            }
            // The notice may have been among records that were overwritten. That matters only if
            // the daemon has just died: a daemon that is still alive has read the notice itself,
            // and has invalidated its locks.
            Ok(Finding::Gap) | Err(_) => {}
        }
        false
    }

    /// Returns the reason why the check for VM clones forbids the crash monitor to report crashes
    /// of the daemon, if there is one.
    pub(super) fn problem(&self) -> Option<Problem> {
        if let Self::Silent(problem) = self { Some(problem.clone()) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::WithoutCloneDetection::{Report, Silent};
    use super::*;
    use std::fs;
    use std::os::unix::fs::symlink;

    #[test]
    fn crash_monitor_withholds_crash_reports_only_on_a_vm_where_cloning_cannot_be_detected() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let driver = root.join("sys/bus/acpi/drivers/vmgenid");
        fs::create_dir_all(&driver).unwrap();
        fs::create_dir(root.join("proc")).unwrap();
        symlink("elsewhere", driver.join("module")).unwrap();
        let reason = |is_readable: bool, policy| {
            let (log, _kernel) = KernelLog::mock(0);
            let log = if is_readable { Ok(log) } else { Err(io::ErrorKind::NotFound.into()) };
            let mut check = CloneCheck::new(root, log, policy);
            assert_eq!(check.allows_report(), check.problem().is_none());
            check.problem().map(|problem| problem.what)
        };
        fs::write(root.join("proc/cpuinfo"), "flags\t: fpu aes\n").unwrap();
        assert_eq!(reason(false, Silent), None, "a physical machine");
        fs::write(root.join("proc/cpuinfo"), "flags\t: fpu hypervisor aes\n").unwrap();
        assert!(reason(true, Silent).unwrap().contains("no generation ID device"));
        assert_eq!(reason(false, Report), None, "the operator has opted in");
        symlink("elsewhere", driver.join("QEMUVGID:00")).unwrap();
        assert_eq!(reason(true, Silent), None);
        assert!(reason(false, Silent).unwrap().contains("/dev/kmsg"));
    }
}
