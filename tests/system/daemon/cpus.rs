//! Tests of the placement of the daemon's threads on CPUs.

use super::Cluster;
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity};
use std::fs;

#[test]
fn other_daemon_threads_avoid_the_workers_cpu_if_the_machine_has_another() {
    let allowed = sched_getaffinity(None).unwrap();
    let cpu = (0..CpuSet::MAX_CPU).rfind(|cpu| allowed.is_set(*cpu)).unwrap();
    let mut cluster = Cluster::new(143);
    let text =
        cluster.configuration(1, "pki").replace("[dpdk]", &format!("[dpdk]\ncpus = [{cpu}]"));
    fs::write(cluster.config(1), text).unwrap();
    cluster.start(1);
    cluster.wait("a running controller", || cluster.cluster_status(1));

    let process = cluster.daemons[0].as_ref().unwrap().id();
    let (mut on_cpu, mut threads) = (Vec::new(), 0);
    for thread in fs::read_dir(format!("/proc/{process}/task")).unwrap().flatten() {
        let id = Pid::from_raw(thread.file_name().to_str().unwrap().parse().unwrap());
        // A thread may have ended since it was listed.
        let name = fs::read_to_string(thread.path().join("comm"));
        let (Ok(name), Ok(cpus)) = (name, sched_getaffinity(id)) else { continue };
        threads += 1;
        on_cpu.extend(cpus.is_set(cpu).then_some(name));
    }
    if allowed.count() > 1 {
        assert_eq!(on_cpu, ["worker-0\n"]);
    } else {
        assert_eq!(on_cpu.len(), threads);
    }
}
