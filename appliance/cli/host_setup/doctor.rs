//! The checks of `holdfast doctor`, which find out whether a machine is ready for its member. They
//! also work before the first start.
//!
//! The checks change nothing. If a command can fix a problem, the finding's remedy is that command,
//! ready to run.

use super::distribution::Distribution;
use super::nics;
use super::tuning::Tuning;
use crate::cli::render::shell_word;
use crate::cli::shards::daemon_unit;
use crate::common::cpu;
use crate::common::pki::files::first_unused;
use crate::common::pki::{Credentials, Expiry};
use crate::common::plural::counted;
use crate::common::topology::{cpus_in, free_mb, used_by_daemon_mb};
use crate::config::{Config, Dpdk, Traffic};
use std::fs;
use std::path::Path;

/// The minimum percentage of CPU time that the kernel's real-time throttling must allow. The
/// daemon's controller thread stays below it even under a packet flood.
const REAL_TIME_PERCENT_MIN: i64 = 90;
const ENABLED: &str = "etc/systemd/system/multi-user.target.wants";
/// Paths of which at least one exists while a time synchronization service is running.
const CLOCKS_FOLLOWED: [&str; 3] =
    ["run/systemd/timesync/synchronized", "run/chrony", "run/ntpd.pid"];
/// The link that exists if systemd-timesyncd, Debian's default time service, is enabled.
const CLOCK_SERVICE: &str = "etc/systemd/system/sysinit.target.wants/systemd-timesyncd.service";

/// The severity of the result of a `holdfast doctor` check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The `holdfast doctor` check of the host passed.
    Passed,
    /// The host check found that the cluster member can run, but that a change would improve it.
    Advice,
    /// The host check found a fault that prevents the cluster member from working.
    Fault,
}

impl Verdict {
    /// Returns the name of a host check's severity in `--json` output.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Passed => "ok",
            Self::Advice => "advice",
            Self::Fault => "fault",
        }
    }
}

/// The result of one `holdfast doctor` check of the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The name of the `holdfast doctor` check that produced this result.
    pub check: &'static str,
    /// Whether the host check passed, suggests an improvement, or found a fault.
    pub verdict: Verdict,
    /// A description of what the host check found.
    pub what: String,
    /// The fix that `holdfast doctor` suggests, or an empty string if the check passed.
    pub remedy: String,
}

pub(in crate::cli) fn passed(check: &'static str, what: impl Into<String>) -> Finding {
    Finding { check, verdict: Verdict::Passed, what: what.into(), remedy: String::new() }
}

pub(in crate::cli) fn finding(
    check: &'static str,
    verdict: Verdict,
    what: impl Into<String>,
    remedy: impl Into<String>,
) -> Finding {
    Finding { check, verdict, what: what.into(), remedy: remedy.into() }
}

/// Runs all `holdfast doctor` checks on the machine whose root directory is `root`, for the cluster
/// member configured in `file`.
#[must_use]
pub fn examine(file: &Path, config: &Config, root: &Path, now_unix_ms: u64) -> Vec<Finding> {
    let prepare = format!("holdfast host prepare --config {}", shell_word(file));
    let mut findings = vec![certificates(config, now_unix_ms)];
    if let Some(traffic) = &config.traffic
        && let Some(tuning) = Tuning::new(traffic, root, file)
    {
        findings.extend(modules(root));
        findings.push(tuning.hugepages(&prepare));
        findings.extend(nics_of(traffic, root, config.shard, &prepare));
        findings.push(processors(&traffic.dpdk, &tuning, root, file));
        findings.extend(tuning.advice());
    }
    findings.extend(super::drop_in::examine(file, config));
    findings.extend(super::hardening::examine(config, root));
    findings.extend(real_time(root));
    findings.push(clock(root));
    findings.push(start(root, &daemon_unit(config.shard)));
    findings
}

fn certificates(config: &Config, now_unix_ms: u64) -> Finding {
    const CHECK: &str = "certificates";
    let cluster = &config.cluster;
    if let Some(unused) = first_unused([&cluster.ca, &cluster.certificate]) {
        let remedy = "correct that file, then run `systemctl reload holdfastd`";
        return finding(CHECK, Verdict::Fault, unused.to_string(), remedy);
    }

    match Credentials::load(&cluster.ca, &cluster.certificate, &cluster.key) {
        Err(error) => {
            let what = format!(
                "{error}; copy this member's certificates and key again from the machine on which \
                 you ran `holdfast cluster new` (in the command below, replace lab with the directory that `cluster new` wrote)"
            );
            finding(CHECK, Verdict::Fault, what, copy_certificates_command(config))
        }
        Ok(credentials) => match credentials.own_expiry(now_unix_ms) {
            Some(Expiry { days, is_near: true }) => {
                let verdict = if days < 0 { Verdict::Fault } else { Verdict::Advice };
                let what = match days {
                    ..0 => "this member's certificate has expired".to_owned(),
                    _ => format!("this member's certificate expires in {}", counted(days, "day")),
                };
                let remedy =
                    "renew the certificate with `holdfast cluster renew`; see docs/operate.md";
                finding(CHECK, verdict, what, remedy)
            }
            left => {
                let days = counted(left.map_or(0, |it| it.days), "day");
                passed(CHECK, format!("this member's certificate is valid for another {days}"))
            }
        },
    }
}

/// Returns the `scp` command that `holdfast doctor` suggests for copying this member's certificates
/// to its host again. It assumes the directory names of the manual's example cluster.
fn copy_certificates_command(config: &Config) -> String {
    let (cluster, id) = (&config.cluster, config.member.id);
    let host = config.own_address().map_or_else(String::new, |own| own.ip().to_string());
    let directory = cluster.certificate.parent().unwrap_or(Path::new("/etc/holdfast"));
    format!("scp lab/m{id}/*.pem lab/m{id}/*.key root@{host}:{}/", shell_word(directory))
}

/// Checks that `/sys/module` exists. DPDK looks for the vfio module there at every start, also with
/// virtual ports, and gives up if the directory is missing.
fn modules(root: &Path) -> Option<Finding> {
    let what = "/sys/module is missing, so DPDK fails to start with `Cannot init VFIO`";
    let remedy = "mount the host's /sys/module read-only into this container; with systemd-nspawn, add \
        --bind-ro=/sys/module";
    (!root.join("sys/module").is_dir()).then(|| finding("sysfs", Verdict::Fault, what, remedy))
}

fn nics_of(traffic: &Traffic, root: &Path, shard: u8, prepare: &str) -> Vec<Finding> {
    const CHECK: &str = "cards";
    let addresses: Vec<String> = super::nics_of(traffic).collect();
    if addresses.is_empty() && traffic.outside.shared_interface().is_some() {
        return Vec::new();
    }
    if addresses.is_empty() {
        return vec![passed(
            CHECK,
            "the ports are virtual devices, so no NIC has to be bound to DPDK",
        )];
    }
    let mut findings = vec![match nics::binding_steps(root, &addresses) {
        Err(error) => {
            let remedy = "fix `device` in [outside] or [inside], then run `holdfast config check`";
            finding(CHECK, Verdict::Fault, error.to_string(), remedy)
        }
        Ok(steps) if !steps.is_empty() => {
            finding(CHECK, Verdict::Fault, "the NICs are not set up for DPDK yet", prepare)
        }
        Ok(_) => {
            passed(CHECK, format!("DPDK can use every configured NIC: {}", addresses.join(", ")))
        }
    }];
    let lacks = |address: &&String| nics::lacks_firmware(root, address);
    if let Some(address) = addresses.iter().find(lacks) {
        let what =
            format!("the NIC {address} does not work without its firmware (the ice DDP package)");
        let remedy = nics::firmware_remedy(root);
        findings.push(finding("firmware", Verdict::Fault, what, remedy));
    }
    // This drop-in grants the privileges that DPDK needs for NICs without an IOMMU.
    let template = if shard == 0 { "" } else { "@" };
    let drop_in = format!("systemd/system/holdfastd{template}.service.d/cards.conf");
    let is_granted = ["etc", "run"].iter().any(|it| root.join(it).join(&drop_in).exists());
    if !is_granted && addresses.iter().any(|address| nics::lacks_iommu(root, address)) {
        let remedy = Distribution::of(root).allow_nics_without_iommu(&drop_in);
        let what = "a NIC has no IOMMU, and the systemd unit of holdfastd does not grant the \
            privileges that DPDK needs without one";
        findings.push(finding("iommu", Verdict::Fault, what, remedy));
    }
    findings
}

fn processors(dpdk: &Dpdk, tuning: &Tuning<'_>, root: &Path, file: &Path) -> Finding {
    const CHECK: &str = "processors";
    if let Some(what) = cpu::fault() {
        return finding(CHECK, Verdict::Fault, what, cpu::REMEDY);
    }
    let (online, isolated) = (cpus_in(root, "cpu/online"), cpus_in(root, "cpu/isolated"));
    let missing: Vec<String> =
        dpdk.cpus.iter().filter(|cpu| !online.contains(cpu)).map(usize::to_string).collect();
    if !missing.is_empty() {
        let what = format!(
            "dpdk.cpus lists CPUs that are missing or offline on this machine: {}",
            missing.join(", ")
        );
        return finding(CHECK, Verdict::Fault, what, tuning.move_workers());
    }
    if dpdk.cpus.is_empty() {
        let what = "dpdk.cpus is empty, so the kernel chooses the CPUs for the workers";
        return tuning.unpinned().unwrap_or_else(|| passed(CHECK, what));
    }
    if dpdk.cpus.iter().all(|cpu| isolated.contains(cpu)) {
        return passed(CHECK, "the workers' CPUs are isolated from other tasks");
    }
    let command = format!("holdfast host kernel-arguments --config {}", shell_word(file));
    let remedy = Distribution::of(root).add_kernel_arguments(&command);
    finding(
        CHECK,
        Verdict::Advice,
        "the workers' CPUs are not isolated, so the kernel also runs other tasks on them",
        remedy,
    )
}

/// Checks the kernel's real-time throttling. Linux stops a real-time thread that has used up its
/// share of a period, usually for longer than the active node's lease lasts.
fn real_time(root: &Path) -> Option<Finding> {
    const CHECK: &str = "real time";
    let read = |name: &str| -> Option<i64> {
        fs::read_to_string(root.join("proc/sys/kernel").join(name)).ok()?.trim().parse().ok()
    };
    let (runtime, period) = (read("sched_rt_runtime_us")?, read("sched_rt_period_us")?);
    // A negative value switches throttling off.
    let percent =
        if runtime < 0 { 100 } else { runtime.saturating_mul(100).checked_div(period)? };
    let what = format!("real-time threads may use {percent}% of a CPU");
    if percent >= REAL_TIME_PERCENT_MIN {
        return Some(passed(CHECK, what));
    }
    let file = "/etc/sysctl.d/99-holdfast-real-time.conf";
    let wanted = period.saturating_mul(95) / 100;
    let setting = format!("kernel.sched_rt_runtime_us={wanted}");
    let remedy = Distribution::of(root).set_sysctl(&setting, file);
    let what = format!(
        "{what}; under load the kernel may pause the controller thread of holdfastd and cause a failover"
    );
    Some(finding(CHECK, Verdict::Advice, what, remedy))
}

fn clock(root: &Path) -> Finding {
    const CHECK: &str = "clock";
    if CLOCKS_FOLLOWED.iter().any(|file| root.join(file).exists()) {
        return passed(CHECK, "a time synchronization service keeps the clock correct");
    }
    if root.join(CLOCK_SERVICE).exists() {
        let what = "systemd-timesyncd is enabled, but no time server has answered yet";
        return finding(CHECK, Verdict::Advice, what, "timedatectl timesync-status");
    }
    let remedy = Distribution::of(root).start_time_service();
    let what = "no time synchronization service is running; certificate checks and log timestamps \
        need a correct clock";
    finding(CHECK, Verdict::Advice, what, remedy)
}

fn start(root: &Path, unit: &str) -> Finding {
    const CHECK: &str = "start";
    if root.join(ENABLED).join(format!("{unit}.service")).exists() {
        return passed(CHECK, format!("{unit} starts at boot"));
    }
    let what = format!("{unit} is not enabled, so it does not start at boot");
    finding(CHECK, Verdict::Advice, what, Distribution::of(root).start(unit))
}

/// Checks that the hugepages suffice for all shards together, and not only for each alone.
pub(in crate::cli) fn hugepages_of_all(
    file: &Path,
    shards: &[Config],
    root: &Path,
) -> Option<Finding> {
    // Virtual ports do not need hugepages.
    super::traffic_of(shards).flat_map(super::nics_of).next()?;
    super::reservations(shards, root).into_iter().find_map(|(node, wanted_mb)| {
        let usable_mb = free_mb(root, node).saturating_add(used_by_daemon_mb(root, node));
        let what =
            format!("the shards need {wanted_mb} MiB of hugepages, but have {usable_mb} MiB");
        let remedy = format!("holdfast host prepare --config {}", shell_word(file));
        (usable_mb < wanted_mb).then(|| finding("memory", Verdict::Fault, what, remedy))
    })
}
