//! Tests of NUMA-aware preparation and of the `doctor` checks for throughput.

use super::*;
use crate::config::Dpdk;

/// Returns a mock server with two NUMA nodes and both NICs on node 1. Each node has two L3 caches
/// with four cores each, and the hyperthreads of a core are 16 apart.
fn server() -> Machine {
    let machine = Machine::new();
    let put =
        |file: String, text: String| machine.put(&format!("sys/devices/system/{file}"), &text);
    put("cpu/online".into(), "0-31\n".into());
    put("cpu/isolated".into(), "1-31\n".into());
    let with_siblings =
        |first: usize, last: usize| format!("{first}-{last},{}-{}\n", first + 16, last + 16);
    for cpu in 0..32 {
        let (core, cache) = (cpu % 16, cpu % 16 / 4 * 4);
        put(
            format!("cpu/cpu{cpu}/topology/thread_siblings_list"),
            format!("{core},{}\n", core + 16),
        );
        put(format!("cpu/cpu{cpu}/cache/index3/shared_cpu_list"), with_siblings(cache, cache + 3));
    }
    for node in 0..2 {
        put(format!("node/node{node}/cpulist"), with_siblings(node * 8, node * 8 + 7));
    }
    for nic in [OUTSIDE, INSIDE] {
        machine.put(&format!("{}/numa_node", card(nic)), "1\n");
        machine.drive(nic, "vfio-pci");
    }
    set_pages(&machine, [0, 1_024]);
    machine
}

/// Sets the number of hugepages on each NUMA node of a mock machine. All of the pages are free.
fn set_pages(machine: &Machine, [first, second]: [u32; 2]) {
    for (node, pages) in [(Some(0), first), (Some(1), second), (None, first + second)] {
        let directory = topology::hugepages_directory(node).join("hugepages-2048kB");
        for file in ["nr_hugepages", "free_hugepages"] {
            machine.put(directory.join(file).to_str().unwrap(), &format!("{pages}\n"));
        }
    }
}

/// Returns a configuration with two workers on the CPUs 14 and 15, after a change to its `[dpdk]`
/// section.
fn two_workers(change: impl FnOnce(&mut Dpdk)) -> Config {
    let mut config = config("cpus = [14, 15]");
    let traffic = config.traffic.as_mut().unwrap();
    (traffic.outside.queues, traffic.inside.queues, traffic.dpdk.memory_mb) = (2, 2, None);
    change(&mut traffic.dpdk);
    config
}

/// Returns the `holdfast doctor` findings that report a problem with the data plane.
fn problems(machine: &Machine, config: &Config) -> Vec<Finding> {
    let mut findings = examine(Path::new("h.toml"), config, machine.0.path(), 0);
    findings.retain(|it| {
        it.verdict != Verdict::Passed && !["certificates", "clock", "start"].contains(&it.check)
    });
    findings
}

#[track_caller]
fn assert_advice(machine: &Machine, config: &Config, check: &str, fix: &str) {
    let found = problems(machine, config);
    let is_expected = |it: &Finding| {
        it.check == check && it.verdict == Verdict::Advice && it.remedy.contains(fix)
    };
    assert!(found.len() == 1 && is_expected(&found[0]), "{found:#?}");
}

#[test]
fn hugepages_are_reserved_on_the_numa_node_of_the_nics() {
    let (machine, config) = (server(), config(""));
    let root = machine.0.path();
    set_pages(&machine, [1_024, 16]);
    let file = "/sys/devices/system/node/node1/hugepages/hugepages-2048kB/nr_hugepages";
    assert_eq!(machine.plan("").unwrap(), [format!("echo 256 > {file}")]);
    assert!(kernel_arguments(std::slice::from_ref(&config), root).ends_with(" hugepages=1:256"));
    let missing = missing_hugepages(std::slice::from_ref(&config), root);
    assert!(
        missing[0].starts_with("only 32 of 512 MiB of hugepages could be reserved on NUMA node 1;")
    );
    set_pages(&machine, [0, 256]);
    assert!(
        machine.plan("").unwrap().is_empty()
            && missing_hugepages(std::slice::from_ref(&config), root).is_empty()
    );

    machine.put(&format!("{}/numa_node", card(INSIDE)), "0\n");
    assert!(
        kernel_arguments(std::slice::from_ref(&config), root).ends_with(" hugepages=1:237,0:19")
    );
    machine.put("proc/sys/kernel/osrelease", "5.15.0-91-generic\n");
    assert!(kernel_arguments(std::slice::from_ref(&config), root).ends_with(" hugepages=474"));
}

#[test]
fn doctor_command_suggests_better_cpus_for_the_worker_threads() {
    let machine = server();
    assert_eq!(problems(&machine, &two_workers(|_| {})), []);
    for (cpus, check) in [
        (vec![], "processors"),
        (vec![14, 30], "hyperthreads"),
        (vec![2, 3], "memory nodes"),
        (vec![11, 12], "L3 cache"),
    ] {
        assert_advice(&machine, &two_workers(|dpdk| dpdk.cpus = cpus), check, "cpus = [14, 15]");
    }
    machine.put(&format!("{}/numa_node", card(OUTSIDE)), "0\n");
    set_pages(&machine, [1_024, 1_024]);
    assert_advice(&machine, &two_workers(|_| {}), "memory nodes", "PCIe slots of the same node");
}

#[test]
fn doctor_command_reports_missing_hugepages_unless_the_running_daemon_already_uses_them() {
    let (machine, config) = (server(), two_workers(|_| {}));
    set_pages(&machine, [1_024, 32]);
    assert_advice(&machine, &config, "memory", "holdfast host prepare");
    assert!(problems(&machine, &config)[0].what.ends_with("NUMA node 1 has 64 MiB"));
    set_pages(&machine, [0, 0]);
    assert_eq!(problems(&machine, &config)[0].verdict, Verdict::Fault);

    machine.put("proc/77/comm", "holdfastd\n");
    machine.put("proc/77/status", "Name:\tholdfastd\nHugetlbPages:\t 1048576 kB\n");
    let map = |node| {
        format!(
            "100200000 prefer:0 file=/memfd:seg huge dirty=512 N{node}=512 kernelpagesize_kB=2048\n"
        )
    };
    machine.put("proc/77/numa_maps", &map(1));
    assert_eq!(problems(&machine, &config), []);
    machine.put("proc/77/numa_maps", &map(0));
    assert_advice(&machine, &config, "memory", "holdfast host prepare");
}

#[test]
fn doctor_command_reports_small_nic_rings_and_too_little_packet_buffer_memory() {
    let machine = server();
    let small = two_workers(|dpdk| dpdk.rx_descriptors = Some(512));
    assert_advice(&machine, &small, "rings", "remove rx_descriptors");

    let short = two_workers(|dpdk| dpdk.memory_mb = Some(256));
    let ideal_mb = Demand::of(short.traffic.as_ref().unwrap()).unwrap().ideal_mb();
    assert_advice(&machine, &short, "holding buffers", &format!("set memory_mb = {ideal_mb} "));
    assert_eq!(problems(&machine, &two_workers(|dpdk| dpdk.memory_mb = Some(ideal_mb))), []);

    set_pages(&machine, [0, 16_384]);
    let beyond = two_workers(|dpdk| dpdk.commit_time_ms = 1_000);
    assert_advice(&machine, &beyond, "holding buffers", "at their limit");
}

#[test]
fn doctor_command_reports_an_amazon_ena_nic_mapped_without_write_combining() {
    let (machine, config) = (server(), two_workers(|_| {}));
    let bars = "0x00000000febf4000 0x00000000febf7fff 0x0\n0x0 0x0 0x0\n0x00000000fe900000 0x00000000fe9fffff 0x0\n";
    for (file, text) in
        [("vendor", "0x1d0f\n"), ("device", "0xec20\n"), ("resource", bars), ("resource2_wc", "")]
    {
        machine.put(&format!("{}/{file}", card(OUTSIDE)), text);
    }
    assert_advice(&machine, &config, "write combining", "wc_activate=1");
    machine.drive(OUTSIDE, "igb_uio");
    // This driver bypasses the IOMMU.
    assert_eq!(problems(&machine, &config)[0].check, "iommu");
    machine.put("etc/systemd/system/holdfastd.service.d/cards.conf", "");
    assert_eq!(problems(&machine, &config), []);
    let map = |kind: &str| {
        let line = format!("PAT: [mem 0x00000000fe900000-0x00000000fea00000] {kind}\n");
        machine.put("sys/kernel/debug/x86/pat_memtype_list", &line);
    };
    map("uncached-minus");
    assert_advice(&machine, &config, "write combining", "wc_activate=1");
    machine.drive(OUTSIDE, "vfio-pci");
    map("write-combining");
    assert_eq!(problems(&machine, &config), []);
}

#[test]
fn doctor_command_requires_sys_module_but_no_hugepages_for_virtual_dpdk_ports() {
    let (machine, mut config) = (Machine::new(), config(""));
    let traffic = config.traffic.as_mut().unwrap();
    (traffic.outside.device, traffic.inside.device) = ("net_null0".into(), "net_null1".into());
    assert_eq!(problems(&machine, &config), []);
    fs::remove_dir_all(machine.0.path().join("sys/module")).unwrap();
    let found = problems(&machine, &config);
    assert_eq!((found.len(), found[0].check, found[0].verdict), (1, "sysfs", Verdict::Fault));
}
