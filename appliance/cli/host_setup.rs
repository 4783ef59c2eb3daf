//! Prepares a machine for a cluster member: reserves hugepages and binds the NICs to DPDK.
//!
//! ```text
//!   Config + sysfs and procfs --plan--> steps --take--> kernel
//! ```
//!
//! Planning changes nothing and works on any directory that is laid out like a machine's root.
//! Steps can be repeated, and a prepared machine needs none. A NIC that the machine itself uses, or
//! will use once its network is up, is never rebound.

pub(super) mod appliance;
mod detours;
mod distribution;
mod doctor;
pub(super) mod drop_in;
mod firewall;
mod hardening;
mod in_use;
pub(super) mod loan;
pub(super) mod network;
mod nics;
pub(super) mod sharing;
mod tuning;

pub(crate) use detours::closed_by_upgrade;
pub(super) use distribution::Distribution;
pub use doctor::{Finding, Verdict, examine};
pub(super) use doctor::{finding, hugepages_of_all, passed};
pub(super) use nics::is_spare_nic;

use crate::common::{kernel, topology};
use crate::config::packet_memory::Demand;
use crate::config::{Config, Traffic};
use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use thiserror::Error;

/// The largest number of NUMA nodes that Linux supports.
const NUMA_NODES_MAX: u16 = 1_024;
/// The sysfs file with the number of 2 MiB hugepages, relative to the hugepage directory of a NUMA
/// node or of the machine. x86-64 has this size, and so has arm64 with pages of 4, 16 or 64 KiB.
const PAGE_COUNT: &str = "hugepages-2048kB/nr_hugepages";
/// The size in MiB of the hugepages that are reserved for DPDK.
const PAGE_MB: u32 = 2;

/// An error that prevents a machine from being prepared for DPDK by `holdfast host prepare`.
#[derive(Debug, Error)]
pub enum HostError {
    /// A configured NIC does not exist.
    #[error("there is no PCI device {address}; {others}")]
    NoSuchNic {
        /// The configured PCI address at which no NIC was found.
        address: String,
        /// A description of the NICs that the machine has, for the error about a configured NIC
        /// that is missing.
        others: String,
    },
    /// The NIC cannot be bound to DPDK, because the host uses it for its own traffic.
    #[error(
        "the NIC {address} ({interface}) carries this machine's own traffic, so DPDK cannot use it"
    )]
    InUse {
        /// The PCI address of the NIC that the host uses for its own traffic.
        address: String,
        /// The kernel interface or systemd-networkd file through which the host uses the NIC.
        interface: String,
    },
    /// A port cannot be tested, because something uses it.
    #[error("{port} is in use: {user}")]
    Busy {
        /// The port's PCI address or interface.
        port: String,
        /// A clause that says how the port is used.
        user: String,
    },
    /// The NIC's IOMMU group contains a device that cannot be bound to vfio.
    #[error(
        "the NIC {address} shares its IOMMU group with the device {neighbour}, which is bound to \
         the kernel driver {driver}"
    )]
    Shared {
        /// The PCI address of the NIC whose IOMMU group cannot be bound to vfio.
        address: String,
        /// The PCI address of the device that shares the NIC's IOMMU group.
        neighbour: String,
        /// The kernel driver of the device that shares the NIC's IOMMU group.
        driver: String,
    },
    /// A step in preparing the host, such as loading a module or writing to sysfs, failed.
    #[error("`{step}` failed: {source}")]
    Refused {
        /// The host preparation step that failed, as a shell command.
        step: String,
        /// The I/O error with which a host preparation step failed.
        source: io::Error,
    },
}

/// One change that prepares the host for DPDK, such as loading a kernel module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// A host preparation step that loads a kernel module.
    Load(&'static str),
    /// A host preparation step that writes to a file in sysfs or procfs.
    Write {
        /// The path of the sysfs or procfs file to write, relative to the machine's root directory.
        file: PathBuf,
        /// The text to write to the sysfs or procfs file.
        text: String,
    },
    /// A host preparation step that creates a configuration file for a system service. The file
    /// lasts until the next reboot.
    Configure {
        /// The path of the service configuration file to create, relative to the machine's root
        /// directory.
        file: PathBuf,
        /// The lines to write to a system service's configuration file when the host is prepared
        /// for DPDK.
        lines: Vec<String>,
    },
}

/// Writes a file for a service that runs as another user. The daemon's unit has the umask 077, so
/// the modes of the file and of new directories are set explicitly.
fn write_public(file: &Path, text: &str) -> io::Result<()> {
    let missing: Vec<&Path> = file.ancestors().skip(1).take_while(|it| !it.exists()).collect();
    for directory in missing.into_iter().rev() {
        fs::create_dir(directory)?;
        fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    }
    fs::write(file, text)?;
    fs::set_permissions(file, Permissions::from_mode(0o644))
}

impl Step {
    fn write(file: impl Into<PathBuf>, text: impl fmt::Display) -> Self {
        Self::Write { file: file.into(), text: text.to_string() }
    }

    /// Makes this change for DPDK, such as loading a kernel module or writing to sysfs, on the
    /// machine whose root directory is `root`.
    ///
    /// # Errors
    /// Returns [`HostError::Refused`] if the step fails.
    pub fn take(&self, root: &Path) -> Result<(), HostError> {
        let outcome = match self {
            Self::Load(module) => match Command::new("modprobe").arg(module).status() {
                Ok(status) if !status.success() => Err(io::Error::other(status.to_string())),
                other => other.map(drop),
            },
            Self::Write { file, text } => fs::write(root.join(file), text),
            Self::Configure { file, lines } => {
                write_public(&root.join(file), &(lines.join("\n") + "\n"))
            }
        };
        match outcome {
            Err(error) if self.is_read_only_hugepages(&error) => Ok(()),
            other => other.map_err(|source| HostError::Refused { step: self.to_string(), source }),
        }
    }

    /// Returns whether the error comes from reserving hugepages in a container, where sysfs is
    /// read-only. The cluster member runs without them.
    fn is_read_only_hugepages(&self, error: &io::Error) -> bool {
        let is_memory = matches!(self, Self::Write { file, .. } if file.ends_with(PAGE_COUNT));
        is_memory && error.kind() == io::ErrorKind::ReadOnlyFilesystem
    }
}

/// Formats a host preparation step as a shell command.
impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Load(module) => write!(f, "modprobe {module}"),
            Self::Write { file, text } => write!(f, "echo {text} > /{}", file.display()),
            Self::Configure { file, lines } => {
                write!(f, "printf '%s\\n' '{}' > /{}", lines.join("' '"), file.display())
            }
        }
    }
}

/// Returns the changes, such as reserving hugepages and binding NICs, that the machine whose root
/// directory is `root` still needs before DPDK can run. The NICs in `skipped` are left out.
///
/// # Errors
/// Returns [`HostError::NoSuchNic`], [`HostError::InUse`] or [`HostError::Shared`] if a NIC cannot
/// be used.
pub fn plan(shards: &[Config], root: &Path, skipped: &[String]) -> Result<Vec<Step>, HostError> {
    if traffic_of(shards).next().is_none() {
        return Ok(Vec::new());
    }
    let mut steps = hugepage_steps(reservations(shards, root), root);
    let addresses = traffic_of(shards).flat_map(nics_of).filter(|nic| !skipped.contains(nic));
    steps.extend(nics::binding_steps(root, &addresses.collect::<Vec<_>>())?);
    Ok(steps)
}

/// Returns the PCI addresses of the configured NICs that the machine does not have.
#[must_use]
pub fn missing_nics(shards: &[Config], root: &Path) -> Vec<String> {
    let nics = traffic_of(shards).flat_map(nics_of);
    nics.filter(|nic| !root.join(nics::DEVICES).join(nic).exists()).collect()
}

/// Returns the device files through which DPDK opens the configured NICs that are bound to vfio.
pub(super) fn vfio_groups(config: &Config, root: &Path) -> Vec<PathBuf> {
    let Some(traffic) = &config.traffic else { return Vec::new() };
    let others = traffic.dpdk.devices.iter().chain(traffic.local.iter().map(|it| &it.device));
    let all = nics_of(traffic).chain(others.flat_map(|device| nics::addresses_of(device)));
    let groups = all.filter_map(|nic| {
        let group = fs::read_link(root.join(nics::DEVICES).join(nic).join("iommu_group")).ok()?;
        Some(root.join("dev/vfio").join(group.file_name()?))
    });
    groups.filter(|device| device.exists()).collect()
}

/// Describes what the configured NICs need and no host preparation step can provide, such as
/// firmware.
#[must_use]
pub fn missing_firmware(shards: &[Config], root: &Path) -> Vec<String> {
    let cards = traffic_of(shards).flat_map(nics_of);
    cards
        .filter(|address| nics::lacks_firmware(root, address))
        .map(|address| {
            format!(
                "the NIC {address} does not work without its firmware (the ice DDP package): {}",
                nics::firmware_remedy(root)
            )
        })
        .collect()
}

/// Returns the PCI addresses of the NICs behind the outside and inside ports. A shared port is
/// counted once.
fn nics_of(traffic: &Traffic) -> impl Iterator<Item = String> {
    let outside = nics::addresses_of(&traffic.outside.device);
    let is_shared = traffic.outside.shares_device_with(&traffic.inside);
    let inside = (!is_shared).then(|| nics::addresses_of(&traffic.inside.device));
    outside.into_iter().chain(inside.into_iter().flatten())
}

/// Returns the MiB of hugepages to reserve for DPDK on each NUMA node, or on the whole machine if
/// the node is `None`.
fn reservations(shards: &[Config], root: &Path) -> Vec<(Option<u16>, u32)> {
    let mut sums: Vec<(Option<u16>, u32)> = Vec::new();
    // A machine that shares its interfaces keeps its memory for its other work.
    let is_dedicated = |it: &&Traffic| {
        [&it.outside, &it.inside].iter().any(|port| port.shared_interface().is_none())
            || it.dpdk.peak_pps_per_worker.is_some()
    };
    let demands = traffic_of(shards).filter(is_dedicated).filter_map(Demand::of);
    for (node, mb) in demands.flat_map(|it| it.reservations(root)) {
        match sums.iter_mut().find(|(known, _)| *known == node) {
            // Two daemons cannot share a page.
            Some((_, sum)) => *sum = sum.next_multiple_of(PAGE_MB).saturating_add(mb),
            None => sums.push((node, mb)),
        }
    }
    sums
}

/// Returns the ports and DPDK options of each shard. A witness has none.
fn traffic_of(shards: &[Config]) -> impl Iterator<Item = &Traffic> {
    shards.iter().filter_map(|config| config.traffic.as_ref())
}

/// Returns the host preparation steps that add the missing hugepages to those that are reserved
/// already.
fn hugepage_steps(reservations: Vec<(Option<u16>, u32)>, root: &Path) -> Vec<Step> {
    let step = |(node, wanted_mb): (Option<u16>, u32)| {
        let missing_mb = wanted_mb.saturating_sub(topology::free_mb(root, node));
        let file = topology::hugepages_directory(node).join(PAGE_COUNT);
        let there: u64 = fs::read_to_string(root.join(&file)).ok()?.trim().parse().ok()?;
        (missing_mb > 0).then(|| Step::write(file, there + u64::from(missing_mb.div_ceil(PAGE_MB))))
    };
    reservations.into_iter().filter_map(step).collect()
}

/// Describes the hugepages that are still missing after the host preparation steps were taken. The
/// kernel reserves only as many pages as it finds in one piece, and does not report an error.
#[must_use]
pub fn missing_hugepages(shards: &[Config], root: &Path) -> Vec<String> {
    let note = |(node, wanted_mb): (Option<u16>, u32)| {
        let free_mb = topology::free_mb(root, node);
        let place = node.map_or_else(String::new, |node| format!(" on NUMA node {node}"));
        (free_mb < wanted_mb).then(|| {
            format!(
                "only {free_mb} of {wanted_mb} MiB of hugepages could be reserved{place}; reserve them at boot with \
                 the parameters that `holdfast host kernel-arguments` prints"
            )
        })
    };
    reservations(shards, root).into_iter().filter_map(note).collect()
}

/// Returns the value of the kernel argument `hugepages` for these reservations.
fn hugepage_counts(reservations: &[(Option<u16>, u32)], root: &Path) -> String {
    let pages = reservations.iter().map(|&(node, mb)| (node, mb.div_ceil(PAGE_MB)));
    let release = fs::read_to_string(root.join("proc/sys/kernel/osrelease"));
    // An older kernel would take the node in NODE:COUNT for the count. It divides a plain count
    // evenly among the nodes that have memory.
    if release.is_ok_and(|it| kernel::is_before(&it, [5, 16])) {
        let exists = |node: &u16| root.join(topology::hugepages_directory(Some(*node))).exists();
        let nodes = (0..NUMA_NODES_MAX).filter(exists).count().max(1) as u32;
        let totals = pages.map(|(node, count)| node.map_or(count, |_| count * nodes));
        return totals.max().map(|it| it.to_string()).unwrap_or_default();
    }
    let counts = pages.map(|(node, count)| match node {
        Some(node) => format!("{node}:{count}"),
        None => count.to_string(),
    });
    counts.collect::<Vec<_>>().join(",")
}

/// Returns the recommended kernel command line. It reserves hugepages before memory is fragmented,
/// isolates the workers' CPUs, and enables the IOMMU so that NICs can access only packet memory.
#[must_use]
pub fn kernel_arguments(shards: &[Config], root: &Path) -> String {
    let iommu = if cfg!(target_arch = "x86_64") {
        "intel_iommu=on iommu=pt"
    } else {
        "iommu.passthrough=1"
    };
    let mut arguments = vec![iommu.to_owned()];
    if traffic_of(shards).next().is_none() {
        return String::new();
    }
    let counts = hugepage_counts(&reservations(shards, root), root);
    if !counts.is_empty() {
        arguments.push(format!("hugepagesz=2M hugepages={counts}"));
    }
    let cpus: BTreeSet<String> =
        traffic_of(shards).flat_map(|it| &it.dpdk.cpus).map(usize::to_string).collect();
    if !cpus.is_empty() {
        let cpus = Vec::from_iter(cpus).join(",");
        let isolated =
            format!("isolcpus=managed_irq,domain,{cpus} nohz_full={cpus} rcu_nocbs={cpus}");
        arguments.push(isolated);
    }
    arguments.join(" ")
}

#[cfg(test)]
mod tests;
