//! Reads the CPU time of a process's threads, and pins threads to CPUs.

use crate::Result;
use rustix::io::Errno;
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_setaffinity};
use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::time::Instant;

/// The name under which a daemon's main thread is listed.
pub(crate) const CONTROLLER: &str = "controller";
/// The name of the thread that replicates the replay marks.
pub(crate) const MARKS: &str = "marks";

#[derive(Debug)]
struct Thread {
    id: i32,
    name: String,
    cpu_ns: u64,
}

fn threads_of(process: u32) -> Result<Vec<Thread>> {
    let mut threads = Vec::new();
    for entry in fs::read_dir(format!("/proc/{process}/task"))? {
        let entry = entry?;
        let id: u32 = entry.file_name().to_string_lossy().parse()?;
        let read = |file| fs::read_to_string(entry.path().join(file));
        // The thread may have ended meanwhile.
        let (Ok(name), Ok(times)) = (read("comm"), read("schedstat")) else { continue };

        // Numbered threads, such as `worker-3`, are counted together.
        let name = name.trim_end_matches(|it: char| !it.is_alphabetic());
        let name = if id == process { CONTROLLER } else { name }.to_owned();
        let cpu_ns = times.split(' ').next().unwrap_or_default().parse()?;
        threads.push(Thread { id: id.try_into()?, name, cpu_ns });
    }
    Ok(threads)
}

/// Restricts each thread of a process to the CPUs that `cpus` returns for its name.
pub(crate) fn pin(process: u32, cpus: impl Fn(&str) -> Range<usize>) -> Result {
    for thread in threads_of(process)? {
        let mut set = CpuSet::new();
        cpus(&thread.name).for_each(|cpu| set.set(cpu));
        match sched_setaffinity(Pid::from_raw(thread.id), &set) {
            // The thread may have ended meanwhile.
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// A measurement of the CPU time that a process's threads use.
#[derive(Debug)]
pub(crate) struct CpuWatch {
    process: u32,
    started: Instant,
    before_ns: BTreeMap<i32, u64>,
}

impl CpuWatch {
    pub(crate) fn start(process: u32) -> Result<Self> {
        let before_ns = threads_of(process)?.iter().map(|it| (it.id, it.cpu_ns)).collect();
        Ok(Self { process, started: Instant::now(), before_ns })
    }

    pub(crate) fn stop(self) -> Result<CpuUse> {
        let seconds = self.started.elapsed().as_secs_f64();

        let mut used = BTreeMap::new();
        for Thread { id, name, cpu_ns } in threads_of(self.process)? {
            let before_ns = self.before_ns.get(&id).copied().unwrap_or(0);
            *used.entry(name).or_default() += cpu_ns.saturating_sub(before_ns) as f64 / 1e9;
        }
        Ok(CpuUse { seconds, used })
    }
}

/// The CPU time that a process's threads have used, by their names.
#[derive(Debug)]
pub(crate) struct CpuUse {
    seconds: f64,
    used: BTreeMap<String, f64>,
}

impl CpuUse {
    /// Returns the CPU time of the threads with this name, in seconds.
    pub(crate) fn seconds(&self, name: &str) -> f64 {
        self.used.get(name).copied().unwrap_or(0.0)
    }

    /// Returns the share of a core that the threads with this name have used, in percent.
    pub(crate) fn percent(&self, name: &str) -> f64 {
        100.0 * self.seconds(name) / self.seconds
    }

    /// Returns each thread name with its [`percent`](Self::percent).
    pub(crate) fn percents(&self) -> impl Iterator<Item = (&str, f64)> {
        self.used.keys().map(|name| (name.as_str(), self.percent(name)))
    }
}
