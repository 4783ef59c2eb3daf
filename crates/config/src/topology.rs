//! Reads the machine's CPUs, NUMA nodes and memory from sysfs and procfs.
//!
//! Every function takes the machine's root directory, so tests can use a directory that imitates a
//! machine.

use holdfast_dpdk_types::free_hugepages_mb;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const SYSTEM: &str = "sys/devices/system";

/// Reads a CPU list such as `0-3,8` from a file below `/sys/devices/system`. A missing file is an
/// empty list.
pub fn cpus_in(root: &Path, file: &str) -> BTreeSet<usize> {
    let text = fs::read_to_string(root.join(SYSTEM).join(file)).unwrap_or_default();
    let ranges = text.trim().split(',').filter_map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(first.parse::<usize>().ok()?..=last.parse::<usize>().ok()?)
    });
    ranges.flatten().collect()
}

/// Returns the CPUs of a NUMA node.
pub fn cpus_of_node(root: &Path, node: u16) -> BTreeSet<usize> {
    cpus_in(root, &format!("node/node{node}/cpulist"))
}

/// Returns the lowest CPU number among the hyperthreads of the core that `cpu` belongs to.
pub fn core_of(root: &Path, cpu: usize) -> usize {
    cpus_in(root, &format!("cpu/cpu{cpu}/topology/thread_siblings_list")).pop_first().unwrap_or(cpu)
}

/// Returns the lowest CPU number among the CPUs that share an L3 cache with `cpu`.
pub fn l3_cache_of(root: &Path, cpu: usize) -> Option<usize> {
    cpus_in(root, &format!("cpu/cpu{cpu}/cache/index3/shared_cpu_list")).pop_first()
}

/// Returns the distinct NUMA nodes of the NICs. The first node is the best one for the packet
/// buffers: it has the most of the workers' `cpus` or, in a tie, the earliest NIC in `nics`.
pub fn nodes_of_nics(root: &Path, nics: &[String], cpus: &[usize]) -> Vec<u16> {
    let mut nodes = Vec::new();
    for nic in nics {
        let file = root.join("sys/bus/pci/devices").join(nic).join("numa_node");
        // The kernel writes -1 for a NIC on no particular node.
        let node = fs::read_to_string(file).ok().and_then(|text| text.trim().parse().ok());
        nodes.extend(node.filter(|node| !nodes.contains(node)));
    }
    nodes.sort_by_cached_key(|node| {
        let near = cpus_of_node(root, *node);
        Reverse(cpus.iter().filter(|cpu| near.contains(cpu)).count())
    });
    nodes
}

/// Returns whether the machine has hugepage pools on more than one NUMA node.
pub(crate) fn has_several_nodes(root: &Path) -> bool {
    let entries = fs::read_dir(root.join(SYSTEM).join("node")).into_iter().flatten().flatten();
    entries.filter(|entry| entry.path().join("hugepages").exists()).count() > 1
}

/// Returns the sysfs directory of the hugepage pools of a NUMA node or of the whole machine,
/// relative to the file system root.
pub fn hugepages_directory(node: Option<u16>) -> PathBuf {
    match node {
        Some(node) => format!("{SYSTEM}/node/node{node}/hugepages").into(),
        None => "sys/kernel/mm/hugepages".into(),
    }
}

/// Returns the free hugepages of a NUMA node or of the whole machine, in MiB.
pub fn free_mb(root: &Path, node: Option<u16>) -> u32 {
    u32::try_from(free_hugepages_mb(&root.join(hugepages_directory(node)))).unwrap_or(u32::MAX)
}

/// Returns the size of the machine's RAM in MiB.
pub(crate) fn ram_mb(root: &Path) -> Option<u32> {
    field_mb(&root.join("proc/meminfo"), "MemTotal:")
}

/// Returns the hugepages that running `holdfastd` processes have on a NUMA node or on the whole
/// machine, in MiB.
pub fn used_by_daemon_mb(root: &Path, node: Option<u16>) -> u32 {
    let processes = fs::read_dir(root.join("proc")).into_iter().flatten().flatten();
    let daemons = processes.map(|entry| entry.path()).filter(|process| {
        fs::read_to_string(process.join("comm")).is_ok_and(|name| name.trim() == "holdfastd")
    });
    let taken = daemons.filter_map(|process| {
        // Only root may read numa_maps. For other users, the total has to do.
        let on_node = node.and_then(|node| mapped_on_node_mb(&process, node));
        on_node.or_else(|| field_mb(&process.join("status"), "HugetlbPages:"))
    });
    taken.fold(0, u32::saturating_add)
}

/// Adds up the hugepages of one node in the `numa_maps` file of a process; see numa(7).
fn mapped_on_node_mb(process: &Path, node: u16) -> Option<u32> {
    let maps = fs::read_to_string(process.join("numa_maps")).ok()?;
    let pages = format!("N{node}=");
    let sizes_kb = maps.lines().filter(|line| line.contains(" huge ")).filter_map(|line| {
        let number = |name: &str| -> Option<u64> {
            line.split(' ').find_map(|word| word.strip_prefix(name))?.parse().ok()
        };
        number(&pages)?.checked_mul(number("kernelpagesize_kB=")?)
    });
    u32::try_from(sizes_kb.fold(0, u64::saturating_add) >> 10).ok()
}

/// Reads a line such as `MemTotal:  2048 kB`.
fn field_mb(file: &Path, name: &str) -> Option<u32> {
    let text = fs::read_to_string(file).ok()?;
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    u32::try_from(value.split_whitespace().next()?.parse::<u64>().ok()? >> 10).ok()
}
