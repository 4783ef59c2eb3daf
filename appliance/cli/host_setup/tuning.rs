//! The `doctor` checks for throughput: hugepages, rings, holding buffers, and the placement of the
//! workers.

use super::distribution::Distribution;
use super::doctor::{Finding, Verdict, finding, passed};
use super::in_use::link_name;
use super::nics::DEVICES;
use crate::cli::render::shell_word;
use crate::common::topology::{self, core_of, cpus_in, cpus_of_node, l3_cache_of};
use crate::config::packet_memory::{Allocation, Demand, Pages};
use crate::config::{Hugepages, Traffic};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The receive and transmit ring sizes below which a NIC's rings are reported as small.
const RINGS_ADVISED: [u16; 2] = [2_048, 1_024];
/// The PCI vendor and device IDs of Amazon's Elastic Network Adapter.
const ENA: (&str, [&str; 2]) = ("0x1d0f", ["0xec20", "0xec21"]);

/// The inputs of the `holdfast doctor` checks for throughput problems: a member's DPDK
/// configuration, and the machine whose root directory is `root`.
#[derive(Debug)]
pub(super) struct Tuning<'a> {
    traffic: &'a Traffic,
    demand: Demand<'a>,
    nics: Vec<String>,
    /// The NUMA nodes to which the NICs are attached, starting with the node on which packet
    /// buffers are allocated.
    nodes: Vec<u16>,
    root: &'a Path,
    /// The path of the node's configuration file, which the suggested fixes name.
    file: &'a Path,
}

fn advice(check: &'static str, what: String, remedy: impl Into<String>) -> Option<Finding> {
    Some(finding(check, Verdict::Advice, what, remedy))
}

impl<'a> Tuning<'a> {
    pub(super) fn new(traffic: &'a Traffic, root: &'a Path, file: &'a Path) -> Option<Self> {
        let demand = Demand::of(traffic)?;
        let nics = demand.nics();
        let nodes = topology::nodes_of_nics(root, &nics, demand.cpus());
        Some(Self { traffic, demand, nics, nodes, root, file })
    }

    /// Checks that the host has the hugepages that DPDK needs. Pages that a running daemon uses
    /// count as available, because the daemon gets them again when it restarts.
    pub(super) fn hugepages(&self, prepare: &str) -> Finding {
        const CHECK: &str = "memory";
        let usable_mb = |node| {
            let taken_mb = topology::used_by_daemon_mb(self.root, node);
            topology::free_mb(self.root, node).saturating_add(taken_mb)
        };
        let Allocation { memory_mb, pages } = self.demand.allocate(self.root, usable_mb);
        let mut reservations = self.demand.reservations(self.root).into_iter();
        let Some((node, wanted_mb)) = reservations.find(|(node, mb)| usable_mb(*node) < *mb) else {
            return passed(CHECK, format!("packet buffers use {memory_mb} MiB (dpdk.memory_mb)"));
        };
        if self.nics.is_empty() && self.demand.peak_pps().is_none() {
            let what = format!(
                "packet buffers use {memory_mb} MiB of ordinary memory; virtual ports do not need hugepages"
            );
            return passed(CHECK, what);
        }
        let place =
            node.map_or("this machine".to_owned(), |node| format!("the NIC's NUMA node {node}"));
        let what = format!(
            "dpdk.memory_mb needs {wanted_mb} MiB of free hugepages, and {place} has {} MiB",
            usable_mb(node)
        );
        let is_fault = pages == Pages::Small && !self.nics.is_empty();
        finding(CHECK, if is_fault { Verdict::Fault } else { Verdict::Advice }, what, prepare)
    }

    /// Returns the advice of `holdfast doctor` on everything that limits the throughput, apart from
    /// missing hugepages.
    pub(super) fn advice(&self) -> Vec<Finding> {
        // A shortage of hugepages is a finding of its own, so these checks assume that the machine
        // is prepared.
        let layout = self.demand.layout(&self.demand.allocate(self.root, |_| u32::MAX));
        let mut findings = vec![self.holding_buffers(layout.held)];
        if !self.nics.is_empty() {
            findings.extend([self.far_cpus(), self.split_nics(), self.siblings(), self.caches()]);
            findings.push(self.rings(layout.halvings));
            findings.extend(self.nics.iter().map(|nic| self.write_combining(nic)));
        }
        findings.into_iter().flatten().collect()
    }

    /// Returns the advice to pin the worker threads to CPUs, if they serve PCI NICs and the machine
    /// has a core for each worker and one more CPU for other threads.
    pub(super) fn unpinned(&self) -> Option<Finding> {
        let cpus = self.best_cpus();
        if self.nics.is_empty()
            || cpus.is_empty()
            || cpus_in(self.root, "cpu/online").len() <= cpus.len()
        {
            return None;
        }
        let what = "dpdk.cpus is empty, so the workers share their CPUs with other threads, and the NICs drop packets \
            while a worker waits";
        advice("processors", what.to_owned(), self.edit(&format!("set cpus = {cpus:?}")))
    }

    /// Returns a `sed` command that sets `cpus` in the configuration file to the CPUs recommended
    /// for the worker threads, or to an empty list (no pinning) if the machine has too few cores.
    pub(super) fn move_workers(&self) -> String {
        format!("sed -i 's/^cpus = .*/cpus = {:?}/' {}", self.best_cpus(), shell_word(self.file))
    }

    fn edit(&self, change: &str) -> String {
        format!(
            "{change} in [dpdk] of {}, then run `holdfast host prepare` and restart holdfastd",
            self.file.display()
        )
    }

    /// Chooses a CPU core for each worker thread: on the NIC's NUMA node if that has enough cores,
    /// and under as few L3 caches as possible. Low CPU numbers are left to the system. Returns an
    /// empty list if the machine has too few cores.
    fn best_cpus(&self) -> Vec<usize> {
        let workers = usize::from(self.traffic.outside.queues);
        let online = cpus_in(self.root, "cpu/online");
        let near = self.nodes.first().map(|node| &cpus_of_node(self.root, *node) & &online);
        let choose = |among: BTreeSet<usize>| {
            let mut caches: BTreeMap<_, Vec<usize>> = BTreeMap::new();
            for cpu in among.into_iter().rev().filter(|cpu| core_of(self.root, *cpu) == *cpu) {
                caches.entry(l3_cache_of(self.root, cpu)).or_default().push(cpu);
            }
            let mut caches: Vec<_> = caches.into_values().rev().collect();
            caches.sort_by_key(|cores| Reverse(cores.len()));
            let mut chosen: Vec<usize> = caches.into_iter().flatten().take(workers).collect();
            chosen.sort_unstable();
            (chosen.len() == workers).then_some(chosen)
        };
        near.into_iter().chain([online]).find_map(choose).unwrap_or_default()
    }

    /// Returns the fix that `holdfast doctor` suggests for badly pinned worker threads: a command
    /// that pins them to the recommended CPUs if `is_better` accepts those, or else the advice to
    /// use fewer workers.
    fn move_or_reduce(&self, is_better: impl Fn(&[usize]) -> bool) -> String {
        let best = self.best_cpus();
        if !best.is_empty() && is_better(&best) {
            return self.move_workers();
        }
        "lower `queues` in [outside] and [inside], because there are too few suitable cores"
            .to_owned()
    }

    fn far_cpus(&self) -> Option<Finding> {
        let node = *self.nodes.first()?;
        let near = cpus_of_node(self.root, node);
        let far = self.demand.cpus().iter().filter(|cpu| !near.contains(cpu));
        let far: Vec<String> = far.map(usize::to_string).collect();
        if near.is_empty() || far.is_empty() {
            return None;
        }
        let what = format!(
            "the NIC and its packet buffers are on NUMA node {node}, but dpdk.cpus lists CPUs of another node, which \
             lowers throughput: {}",
            far.join(", ")
        );
        let remedy = self.move_or_reduce(|best| best.iter().all(|cpu| near.contains(cpu)));
        advice("memory nodes", what, remedy)
    }

    fn split_nics(&self) -> Option<Finding> {
        let [home, other, ..] = self.nodes[..] else { return None };
        let what = format!(
            "the NICs are on different NUMA nodes, so packets cross between node {other} and their buffers on node {home}"
        );
        advice(
            "memory nodes",
            what,
            "use two ports of one NIC, or move the NICs to PCIe slots of the same node",
        )
    }

    fn siblings(&self) -> Option<Finding> {
        let mut cores = BTreeMap::new();
        let mut cpus = self.demand.cpus().iter();
        let (first, second) =
            cpus.find_map(|cpu| Some((cores.insert(core_of(self.root, *cpu), cpu)?, cpu)))?;
        let what = format!(
            "the workers on CPUs {first} and {second} (dpdk.cpus) share one physical core, so each gets only a part of it"
        );
        advice("hyperthreads", what, self.move_or_reduce(|_| true))
    }

    fn caches(&self) -> Option<Finding> {
        let count = |cpus: &[usize]| {
            cpus.iter()
                .filter_map(|cpu| l3_cache_of(self.root, *cpu))
                .collect::<BTreeSet<_>>()
                .len()
        };
        let (now, least) = (count(self.demand.cpus()), count(&self.best_cpus()));
        if least == 0 || now <= least {
            return None;
        }
        let what = format!(
            "the CPUs in dpdk.cpus are under {now} different L3 caches where {least} would do, which slows down the \
             packets that workers pass to each other"
        );
        advice("L3 cache", what, self.move_workers())
    }

    fn rings(&self, halvings: u32) -> Option<Finding> {
        let is_small =
            |rings: [u16; 2]| rings.into_iter().zip(RINGS_ADVISED).any(|(own, least)| own < least);
        let rings @ [receive, transmit] = self.demand.rings(halvings);
        if !is_small(rings) {
            return None;
        }
        let what = format!(
            "the NICs' rings have only {receive} receive and {transmit} transmit descriptors, so a short pause of a \
             worker loses packets"
        );
        let remedy = if is_small(self.demand.rings(0)) {
            self.edit("remove rx_descriptors and tx_descriptors")
        } else {
            self.more_memory()
        };
        advice("rings", what, remedy)
    }

    fn holding_buffers(&self, held: usize) -> Option<Finding> {
        const CHECK: &str = "holding buffers";
        let (peak, wanted) = (self.demand.peak_pps()?, self.demand.held_wanted());
        let [_, covered] = self.demand.covered_pps(held);
        let what = format!(
            "each worker has {held} holding buffers, which cover a switchover at {covered} packets per second with \
             commits of {} ms",
            self.traffic.dpdk.commit_time_ms
        );
        if held >= wanted {
            return Some(passed(CHECK, what));
        }
        let remedy = if self.demand.exceeds_holding_limit() {
            "add workers or use faster disks, because the holding buffers are at their limit; then lower \
             peak_pps_per_worker or commit_time_ms in [dpdk]".to_owned()
        } else {
            self.more_memory()
        };
        advice(CHECK, format!("{what}, but dpdk.peak_pps_per_worker is {peak}"), remedy)
    }

    fn more_memory(&self) -> String {
        let is_off = self.traffic.dpdk.hugepages == Hugepages::Off;
        let pages = if is_off { "hugepages = \"auto\" and " } else { "" };
        self.edit(&format!("set {pages}memory_mb = {}", self.demand.ideal_mb()))
    }

    /// Checks that an Amazon ENA NIC is mapped with write combining. With low-latency queues, its
    /// transmit descriptors are written into BAR 2, which is otherwise slow.
    fn write_combining(&self, nic: &str) -> Option<Finding> {
        let device = self.root.join(DEVICES).join(nic);
        let read = |file: &Path| fs::read_to_string(file).unwrap_or_default();
        let is_ena = read(&device.join("vendor")).trim() == ENA.0
            && ENA.1.contains(&read(&device.join("device")).trim());
        if !is_ena || !device.join("resource2_wc").exists() {
            return None;
        }
        let resources = read(&device.join("resource"));
        let start = format!("{}-", resources.lines().nth(2)?.split(' ').next()?);
        // The kernel lists the mapping only for root and only while the daemon runs. Otherwise the
        // driver has to decide.
        let mappings = read(&self.root.join("sys/kernel/debug/x86/pat_memtype_list"));
        let mut own = mappings.lines().filter(|line| line.contains(&start)).peekable();
        let is_combined = match own.peek() {
            Some(_) => own.any(|line| line.contains("write-combining")),
            None => link_name(&device.join("driver")).is_some_and(|driver| driver == "igb_uio"),
        };
        if is_combined {
            return None;
        }
        let what = format!(
            "the ENA NIC {nic} sends slowly without write combining, which the standard vfio-pci does not provide"
        );
        advice("write combining", what, Distribution::of(self.root).enable_write_combining())
    }
}
