//! Keeps the daemon's other threads off the workers' CPUs.
//!
//! The controller is a real-time thread. On a worker's CPU, it would stop that worker for longer
//! than a receive ring lasts.

use crate::common::log;
use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_setaffinity};
use std::{fs, io};

/// Removes `cpus` from the affinity of every thread of this process, and so of the threads that
/// they start later. A worker then moves to its own CPU. Returns `false`, and changes nothing, if
/// no other CPU is available.
///
/// # Errors
/// Returns the error of the system call, or of listing the threads.
pub(crate) fn vacate(cpus: &[usize]) -> io::Result<bool> {
    let Some(others) = without(sched_getaffinity(None)?, cpus) else { return Ok(false) };
    confine(&others)?;
    Ok(true)
}

/// Runs `start`, which starts DPDK, while this thread may use every CPU, and then gives all threads
/// this thread's previous affinity.
///
/// DPDK notes the NUMA node of the thread that starts it, and aborts if that node has no hugepages.
/// It notes no node for a thread whose CPUs are on several nodes.
pub(super) fn on_all_nodes<T>(start: impl FnOnce() -> T) -> T {
    let Ok(before) = sched_getaffinity(None) else { return start() };
    let mut all = CpuSet::new();
    (0..CpuSet::MAX_CPU).for_each(|cpu| all.set(cpu));
    // If this fails, DPDK still starts wherever the thread's node has hugepages.
    let _ = sched_setaffinity(None, &all);
    let started = start();
    if let Err(error) = confine(&before) {
        log::warn!(%error, "cannot restore the CPU affinity of the daemon's threads");
    }
    started
}

fn confine(cpus: &CpuSet) -> io::Result<()> {
    sched_setaffinity(None, cpus)?;
    for thread in fs::read_dir("/proc/self/task")?.flatten() {
        let id = thread.file_name().to_str().and_then(|id| Pid::from_raw(id.parse().ok()?));
        // The thread may have ended since it was listed.
        let _ = sched_setaffinity(id, cpus);
    }
    Ok(())
}

fn without(mut allowed: CpuSet, cpus: &[usize]) -> Option<CpuSet> {
    cpus.iter().filter(|cpu| **cpu < CpuSet::MAX_CPU).for_each(|cpu| allowed.unset(*cpu));
    (allowed.count() > 0).then_some(allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set_of(cpus: &[usize]) -> CpuSet {
        let mut set = CpuSet::new();
        cpus.iter().for_each(|cpu| set.set(*cpu));
        set
    }

    #[test]
    fn other_threads_leave_the_worker_cpus_unless_no_cpu_remains() {
        assert_eq!(without(set_of(&[0, 1, 2, 3]), &[2, 3, 9, 5_000]), Some(set_of(&[0, 1])));
        assert_eq!(without(set_of(&[2, 3]), &[2, 3]), None);
    }
}
