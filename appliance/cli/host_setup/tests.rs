use super::*;
use holdfast_netdev::netlink::KernelRoute;
use std::os::unix::fs::symlink;

mod tuning;

const PAGES: &str = "sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages";
const OUTSIDE: &str = "0000:41:00.0";
const INSIDE: &str = "0000:41:00.1";

/// A directory that imitates the sysfs and procfs of a machine with two NICs bound to a kernel
/// driver.
struct Machine(tempfile::TempDir);

impl Machine {
    fn new() -> Self {
        let machine = Self(tempfile::tempdir().unwrap());
        machine.put(PAGES, "0\n");
        for module in ["kernel", "ib_uverbs", "mlx5_ib"] {
            machine.put(&format!("sys/module/{module}/uevent"), "");
        }
        machine.put("sys/kernel/mm/hugepages/hugepages-2048kB/free_hugepages", "0\n");
        for (address, interface) in [(OUTSIDE, "ens1f0"), (INSIDE, "ens1f1")] {
            machine.put(&format!("{}/class", card(address)), "0x020000\n");
            machine.put(&format!("{}/net/{interface}/address", card(address)), "");
            machine.put(&format!("{}/iommu_group/type", card(address)), "DMA-FQ\n");
            machine.drive(address, "ice");
        }
        machine
    }

    fn put(&self, file: &str, text: &str) {
        let file = self.0.path().join(file);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }

    fn drive(&self, address: &str, driver: &str) {
        let link = self.0.path().join(card(address)).join("driver");
        let _none = fs::remove_file(&link);
        symlink(format!("../../../bus/pci/drivers/{driver}"), link).unwrap();
    }

    /// Describes the use of the inside NIC, if the only route is in a VPN's table on `interface`.
    fn use_with_route(&self, to: &str, interface: &str) -> Option<String> {
        const INDEX: u32 = u32::MAX;
        let file = format!("sys/class/net/{interface}/ifindex");
        self.put(&file, &format!("{INDEX}\n"));
        let mut route = KernelRoute::new(to.parse().unwrap(), 16, INDEX);
        route.table = 52;

        let found = in_use::use_with_routes(self.0.path(), INSIDE, &[route]);
        self.put(&file, "");
        found
    }

    /// Makes the inside NIC a port of a bridge.
    fn bridge(&self) {
        symlink("../br0", self.0.path().join(card(INSIDE)).join("net/ens1f1/master")).unwrap();
    }

    fn plan(&self, change: &str) -> Result<Vec<String>, String> {
        let steps =
            plan(&[config(change)], self.0.path(), &[]).map_err(|error| error.to_string())?;
        Ok(steps.iter().map(Step::to_string).collect())
    }
}

fn card(address: &str) -> String {
    format!("sys/bus/pci/devices/{address}")
}

/// Returns the example configuration with two PCI NICs, 512 MiB of memory and these lines in
/// `[dpdk]`.
fn config(dpdk: &str) -> Config {
    let text = include_str!("../../../crates/config/src/example.toml")
        .replace("psk_file = \"road.psk\"", "psk = \"of no value\"")
        .replace("net_af_packet0,iface=out0", OUTSIDE)
        .replace("net_af_packet1,iface=in0", INSIDE)
        .replace("# memory_mb = 64", "memory_mb = 512")
        .replace("rx_descriptors = 512", "")
        .replace("tx_descriptors = 512", "")
        .replace("cpus = []", dpdk);
    let text =
        if dpdk.contains("hugepages") { text.replace("hugepages = \"auto\"", "") } else { text };
    Config::parse(&text, Path::new(".")).unwrap()
}

#[test]
fn daemon_gets_the_vfio_groups_of_its_own_nics_only() {
    let machine = Machine::new();
    for (address, group) in [(OUTSIDE, 7), (INSIDE, 8)] {
        let link = machine.0.path().join(card(address)).join("iommu_group");
        fs::remove_dir_all(&link).unwrap();
        symlink(format!("../../../kernel/iommu_groups/{group}"), link).unwrap();
    }
    machine.put("dev/vfio/7", "");
    machine.put("dev/vfio/9", "");
    assert_eq!(vfio_groups(&config(""), machine.0.path()), [machine.0.path().join("dev/vfio/7")]);
}

#[test]
fn appliance_grants_the_iommu_exception_only_for_ports_that_need_it() {
    let needs = |change: &dyn Fn(&Machine), outside: &str| {
        let (machine, mut config) = (Machine::new(), config(""));
        change(&machine);
        config.traffic.as_mut().unwrap().outside.device = outside.to_owned();
        appliance::needs_exception(&[config], machine.0.path())
    };
    let group = format!("{}/iommu_group", card(OUTSIDE));
    let without_group = |it: &Machine| fs::remove_dir_all(it.0.path().join(&group)).unwrap();
    assert!(!needs(&|it| it.drive(OUTSIDE, "vfio-pci"), OUTSIDE));
    assert!(needs(&|it| it.drive(OUTSIDE, "uio_pci_generic"), OUTSIDE));
    assert!(needs(&|it| it.put(&format!("{group}/name"), "vfio-noiommu\n"), OUTSIDE));
    for port in [OUTSIDE, "net_bonding0,member=41:00.0", "net_af_xdp0,iface=eth0"] {
        assert!(needs(&without_group, port), "{port}");
    }
    for port in ["eth0", "net_af_packet0,iface=eth0", "0000:99:00.0"] {
        assert!(!needs(&without_group, port), "{port}");
    }
}

#[test]
fn host_prepare_tolerates_a_read_only_sysfs_only_for_hugepages() {
    let read_only = io::Error::from(io::ErrorKind::ReadOnlyFilesystem);
    assert!(Step::write(PAGES, 256).is_read_only_hugepages(&read_only));
    assert!(
        !Step::write(PAGES, 256).is_read_only_hugepages(&io::ErrorKind::PermissionDenied.into())
    );
    assert!(!Step::write("sys/bus/pci/drivers_probe", OUTSIDE).is_read_only_hugepages(&read_only));
}

#[test]
fn host_prepare_binds_nics_to_dpdk_and_reserves_hugepages() {
    let steps = Machine::new().plan("").unwrap();
    assert_eq!(steps[0], format!("echo 256 > /{PAGES}"));
    assert_eq!(
        steps[1..5],
        [
            "modprobe vfio-pci",
            "echo vfio-pci > /sys/bus/pci/devices/0000:41:00.0/driver_override",
            "echo 0000:41:00.0 > /sys/bus/pci/devices/0000:41:00.0/driver/unbind",
            "echo 0000:41:00.0 > /sys/bus/pci/drivers_probe",
        ]
    );
    assert_eq!(steps.len(), 9, "and the same for the inside: {steps:?}");
}

#[test]
fn host_prepare_changes_nothing_on_an_already_prepared_machine() {
    let machine = Machine::new();
    machine.put("sys/kernel/mm/hugepages/hugepages-1048576kB/free_hugepages", "1\n");
    machine.drive(OUTSIDE, "vfio-pci");
    machine.drive(INSIDE, "mlx5_core");
    assert_eq!(machine.plan(""), Ok(Vec::new()));
}

#[test]
fn host_prepare_adds_hugepages_to_those_already_in_use() {
    let machine = Machine::new();
    machine.put(PAGES, "100\n");
    machine.put("sys/kernel/mm/hugepages/hugepages-2048kB/free_hugepages", "56\n");
    assert_eq!(machine.plan("").unwrap()[0], format!("echo 300 > /{PAGES}"));
}

#[test]
fn uio_pci_generic_is_used_without_an_iommu() {
    let machine = Machine::new();
    fs::remove_dir_all(machine.0.path().join(card(OUTSIDE)).join("iommu_group")).unwrap();
    assert_eq!(machine.plan("").unwrap()[1], "modprobe uio_pci_generic");
}

#[test]
fn host_prepare_refuses_a_nic_that_has_a_route_in_any_table_or_is_in_a_bridge() {
    let machine = Machine::new();
    assert_eq!(machine.use_with_route("10.9.0.0", "mgmt0"), None);
    assert_eq!(machine.use_with_route("10.9.0.0", "ens1f1").unwrap(), "interface ens1f1");

    machine.bridge();
    let error = machine.plan("").unwrap_err();
    assert_eq!(
        error,
        "the NIC 0000:41:00.1 (interface ens1f1, part of br0) carries this machine's own traffic, so DPDK \
         cannot use it"
    );
}

/// Returns the error that `holdfast host prepare` gives on a machine that uses the inside NIC for
/// its own traffic.
fn refusal(machine: &Machine) -> String {
    machine.plan("").expect_err("the machine's own card was taken")
}

#[test]
fn host_prepare_refuses_a_virtio_nic_that_has_a_route() {
    let machine = Machine::new();
    let card = machine.0.path().join(card(INSIDE));
    fs::create_dir_all(card.join("virtio2")).unwrap();
    fs::rename(card.join("net"), card.join("virtio2/net")).unwrap();
    assert_eq!(machine.use_with_route("10.9.0.0", "ens1f1").unwrap(), "interface ens1f1");
}

#[test]
fn host_prepare_refuses_a_nic_under_a_routed_vlan() {
    let machine = Machine::new();
    let root = machine.0.path();
    let port = root.join(card(INSIDE)).join("net/ens1f1");
    fs::create_dir_all(root.join("sys/class/net/bond0")).unwrap();
    symlink("../bond0", port.join("upper_bond0")).unwrap();
    symlink("../bond0.100", root.join("sys/class/net/bond0/upper_bond0.100")).unwrap();
    assert_eq!(machine.plan("").unwrap().len(), 9, "none of these interfaces is in use");
    assert_eq!(
        machine.use_with_route("10.9.0.0", "bond0.100").unwrap(),
        "interface ens1f1, part of bond0.100"
    );
}

#[test]
fn host_prepare_refuses_a_nic_that_has_only_an_ipv6_route() {
    let machine = Machine::new();
    for automatic in ["fe80::", "ff00::"] {
        assert_eq!(machine.use_with_route(automatic, "ens1f1"), None);
    }
    assert_eq!(machine.use_with_route("fd00::", "ens1f1").unwrap(), "interface ens1f1");
}

#[test]
fn host_prepare_refuses_an_mlx5_nic_if_it_or_its_virtual_function_is_in_use() {
    let machine = Machine::new();
    machine.drive(INSIDE, "mlx5_core");
    machine.put("sys/bus/pci/devices/0000:41:02.0/net/ens1f1v0/address", "");
    let function = machine.0.path().join(card(INSIDE)).join("virtfn0");
    symlink("../0000:41:02.0", function).unwrap();
    assert_eq!(machine.use_with_route("10.9.0.0", "ens1f1v0").unwrap(), "interface ens1f1v0");

    machine.bridge();
    assert!(refusal(&machine).contains("(interface ens1f1, "), "DPDK gets what comes to it");
}

#[test]
fn host_prepare_refuses_the_configured_management_nic_before_it_has_routes() {
    let machine = Machine::new();
    machine.put(&format!("{}/net/ens1f1/address", card(INSIDE)), "02:68:66:00:01:03\n");
    let file = "etc/holdfast/management.network";
    let network = "\n[Network]\nAddress=10.99.0.1/24\n";
    for own in ["Path=pci-0000:41:00.1*", "Name=en?1f1 eth7", "MACAddress=02:68:66:00:01:03"] {
        machine.put(file, &format!("[Match]\n{own}\n{network}"));
        assert!(refusal(&machine).contains(file), "{own}");
    }
    for other in
        ["Path=pci-0000:03:00.0*", "Name=mgmt0", "Type=ether", "Name=ens1f1\n[Link]\nUnmanaged=yes"]
    {
        machine.put(file, &format!("[Match]\n{other}\n{network}"));
        assert_eq!(machine.plan("").unwrap().len(), 9, "{other}");
    }
}

#[test]
fn vfio_no_iommu_mode_is_used_if_the_kernel_supports_it() {
    let machine = Machine::new();
    fs::remove_dir_all(machine.0.path().join(card(OUTSIDE)).join("iommu_group")).unwrap();
    let allows = "sys/module/vfio/parameters/enable_unsafe_noiommu_mode";
    machine.put(allows, "N\n");
    let steps = machine.plan("").unwrap();
    assert_eq!(steps[1..3], ["modprobe vfio-pci".to_owned(), format!("echo 1 > /{allows}")]);
}

#[test]
fn nics_of_an_iommu_group_are_bound_together_or_not_at_all() {
    let machine = Machine::new();
    let second = "0000:41:00.2";
    machine.put(&format!("{}/class", card(second)), "0x020000\n");
    machine.put(&format!("{}/iommu_group/type", card(second)), "DMA-FQ\n");
    machine.drive(second, "ice");
    for member in [OUTSIDE, second] {
        machine.put(&format!("{}/iommu_group/devices/{member}/x", card(OUTSIDE)), "");
    }
    let steps = machine.plan("").unwrap();
    assert_eq!(steps.len(), 13);
    assert!(steps.contains(&format!("echo vfio-pci > /{}/driver_override", card(second))));

    machine.put(&format!("{}/class", card(second)), "0x010601\n");
    machine.drive(second, "ahci");
    let error = machine.plan("").unwrap_err();
    assert!(
        error.contains("IOMMU group with the device 0000:41:00.2") && error.contains("ahci"),
        "{error}"
    );
}

#[test]
fn host_prepare_disables_kernel_networking_on_an_mlx5_nic() {
    let machine = Machine::new();
    machine.drive(INSIDE, "mlx5_core");
    machine.drive(OUTSIDE, "vfio-pci");
    machine.put("proc/sys/net/ipv6/conf/ens1f1/disable_ipv6", "0\n");
    machine.put("etc/systemd/network/zz-dhcp.network", "[Match]\nType=ether\n");
    let steps = plan(&[config("hugepages = \"off\"")], machine.0.path(), &[]).unwrap();
    assert_eq!(steps.len(), 2, "{steps:?}");
    steps.iter().for_each(|step| step.take(machine.0.path()).unwrap());
    let file = machine.0.path().join("run/systemd/network/00-holdfast-0000:41:00.1.network");
    let text = fs::read_to_string(file).unwrap();
    assert_eq!(text, "[Match]\nPath=pci-0000:41:00.1*\n[Link]\nUnmanaged=yes\n");
    assert_eq!(machine.plan("hugepages = \"off\""), Ok(Vec::new()), "a ready machine");
}

#[test]
fn missing_nic_firmware_is_reported() {
    let machine = Machine::new();
    machine.put(&format!("{}/vendor", card(INSIDE)), "0x8086\n");
    machine.put(&format!("{}/device", card(INSIDE)), "0x159b\n");
    let lacking = missing_firmware(&[config("")], machine.0.path());
    assert!(
        lacking.len() == 1 && lacking[0].starts_with(&format!("the NIC {INSIDE} ")),
        "{lacking:?}"
    );
    for (version, package) in [("12.11", "firmware-misc-nonfree"), ("13.1", "firmware-intel-misc")]
    {
        machine.put("etc/debian_version", version);
        assert!(missing_firmware(&[config("")], machine.0.path())[0].ends_with(package));
    }
    // An E823 needs the package too, and DPDK opens neither a versioned file nor a dangling link.
    machine.put(&format!("{}/device", card(INSIDE)), "0x188a\n");
    machine.put("lib/firmware/intel/ice/ddp/ice-1.3.36.0.pkg", "");
    let link = machine.0.path().join("lib/firmware/intel/ice/ddp/ice.pkg");
    symlink("ice-1.3.41.0.pkg", link).unwrap();
    assert_eq!(missing_firmware(&[config("")], machine.0.path()).len(), 1);
    machine.put("lib/firmware/intel/ice/ddp/ice-1.3.41.0.pkg", "");
    assert!(missing_firmware(&[config("")], machine.0.path()).is_empty());
}

#[test]
fn the_nics_of_a_bond_are_bound_to_dpdk() {
    let machine = Machine::new();
    let bond = format!("net_bonding0,mode=4,slave={OUTSIDE},slave={INSIDE}");
    let mut config = config("");
    let traffic = config.traffic.as_mut().unwrap();
    traffic.outside.device = bond;
    traffic.inside.device = "net_null1".to_owned();
    assert_eq!(plan(std::slice::from_ref(&config), machine.0.path(), &[]).unwrap().len(), 9);
}

#[test]
fn the_error_for_a_missing_nic_lists_the_available_nics() {
    let machine = Machine::new();
    fs::remove_dir_all(machine.0.path().join(card(OUTSIDE))).unwrap();
    assert_eq!(
        machine.plan("").unwrap_err(),
        "there is no PCI device 0000:41:00.0; this machine's NICs are: 0000:41:00.1"
    );
}

#[test]
fn skipping_a_missing_nic_still_prepares_the_other() {
    let (machine, shards) = (Machine::new(), [config("")]);
    fs::remove_dir_all(machine.0.path().join(card(OUTSIDE))).unwrap();
    let missing = missing_nics(&shards, machine.0.path());
    assert_eq!(missing, [OUTSIDE]);
    let steps = plan(&shards, machine.0.path(), &missing).unwrap();
    let names = |nic| steps.iter().any(|step| step.to_string().contains(nic));
    assert!(names(INSIDE) && !names(OUTSIDE));
}

#[test]
fn kernel_arguments_reserve_hugepages_and_isolate_worker_cpus() {
    let arguments = kernel_arguments(&[config("cpus = [3]")], Path::new("/nowhere"));
    assert_eq!(
        arguments,
        "intel_iommu=on iommu=pt hugepagesz=2M hugepages=256 \
         isolcpus=managed_irq,domain,3 nohz_full=3 rcu_nocbs=3"
    );
    assert!(!kernel_arguments(&[config("")], Path::new("/nowhere")).contains("isolcpus"));
}

/// Runs the `holdfast doctor` checks, and returns the name and the suggested fix of each check that
/// did not pass.
fn failed_checks(machine: &Machine, dpdk: &str) -> Vec<(&'static str, String)> {
    let file = Path::new("/etc/holdfast/holdfast.toml");
    let found = examine(file, &config(dpdk), machine.0.path(), 0).into_iter();
    found.filter(|it| it.verdict != Verdict::Passed).map(|it| (it.check, it.remedy)).collect()
}

#[test]
fn the_doctor_reports_real_time_throttling_that_is_too_tight() {
    let machine = Machine::new();
    machine.put("proc/sys/kernel/sched_rt_period_us", "1000000\n");
    let remedy = |runtime: &str| {
        machine.put("proc/sys/kernel/sched_rt_runtime_us", runtime);
        failed_checks(&machine, "")
            .into_iter()
            .find(|(check, _)| *check == "real time")
            .map(|it| it.1)
    };
    assert_eq!(["950000\n", "-1\n"].map(remedy), [None, None]);
    assert!(remedy("500000\n").unwrap().contains("kernel.sched_rt_runtime_us=950000 "));
}

#[test]
fn doctor_reports_each_problem_with_a_remedy() {
    let machine = Machine::new();
    let prepare = "holdfast host prepare --config /etc/holdfast/holdfast.toml";
    let ill = failed_checks(&machine, "cpus = [1]");
    let of = |check: &str| ill.iter().find(|(name, _)| *name == check).map(|(_, it)| it.as_str());
    assert_eq!((of("memory"), of("cards")), (Some(prepare), Some(prepare)));
    let file = "/etc/holdfast/holdfast.toml";
    let any = format!("sed -i 's/^cpus = .*/cpus = []/' {file}");
    assert_eq!(of("processors"), Some(any.as_str()), "there is no processor at all");
    assert!(of("clock").unwrap().contains("timesyncd") && of("certificates").is_some());

    machine.put("sys/kernel/mm/hugepages/hugepages-1048576kB/free_hugepages", "1\n");
    machine.put("sys/devices/system/cpu/online", "0-3\n");
    machine.put("sys/devices/system/cpu/isolated", "1-2\n");
    machine.put("run/systemd/timesync/synchronized", "");
    machine.put("etc/systemd/system/multi-user.target.wants/holdfastd.service", "");
    for address in [OUTSIDE, INSIDE] {
        machine.drive(address, "vfio-pci");
    }
    let left: Vec<&str> =
        failed_checks(&machine, "cpus = [1]").into_iter().map(|(name, _)| name).collect();
    assert_eq!(left, ["certificates"], "the mock machine has none");

    machine.put(&format!("{}/numa_node", card(OUTSIDE)), "1\n");
    machine.put("sys/devices/system/node/node1/cpulist", "2-3\n");
    assert!(failed_checks(&machine, "cpus = [1]")[1].1.contains("/cpus = [3]/"), "a near one");
    assert_eq!(
        failed_checks(&machine, "cpus = [3]")[1].0,
        "processors",
        "it is not the worker's own"
    );
}

#[test]
fn kernel_arguments_cover_the_hugepages_and_cpus_of_all_shards() {
    let (shards, root) = ([config("cpus = [3]"), config("cpus = [5]")], Path::new("/nowhere"));
    let pages = 2 * reservations(&shards[..1], root)[0].1.div_ceil(PAGE_MB);
    let arguments = kernel_arguments(&shards, root);
    assert!(
        arguments.contains(&format!("={pages} isolcpus=managed_irq,domain,3,5 ")),
        "{arguments}"
    );
}

#[test]
fn doctor_advises_the_commands_and_packages_of_the_machines_distribution() {
    let machine = Machine::new();
    machine.put(&format!("{}/vendor", card(INSIDE)), "0x8086\n");
    machine.put(&format!("{}/device", card(INSIDE)), "0x159b\n");
    machine.put("sys/devices/system/cpu/online", "0-3\n");
    let advice = || format!("{:?}", failed_checks(&machine, "cpus = [1]"));
    let red_hat = ["dnf install -y linux-firmware", "--now chronyd", "grubby"];
    for (release, expected) in [
        (
            "ID_LIKE=debian\nID=ubuntu\n",
            ["apt install -y linux-firmware", "--now systemd-timesyncd", "update-grub"],
        ),
        ("ID=\"rocky\"\r\nID_LIKE=\"rhel centos fedora\"\r\n", red_hat),
        ("ID='amzn'\nID_LIKE='fedora'", red_hat),
        ("ID=arch\n", ["the package linux-firmware", "start chrony", "command line"]),
    ] {
        machine.put("etc/os-release", release);
        assert!(expected.iter().all(|it| advice().contains(it)), "{release}: {}", advice());
        assert_eq!(advice().contains("apt "), release.contains("debian"));
    }
    machine.put("lib/firmware/intel/ice/ddp/ice.pkg.xz", "");
    assert!(advice().contains("xz -d < /lib/firmware/intel/ice/ddp/ice.pkg.xz"));
}

#[test]
fn doctor_advises_no_change_to_the_read_only_system_of_the_appliance() {
    let machine = Machine::new();
    machine.put("etc/os-release", "ID=debian\n");
    machine.put(distribution::APPLIANCE_UNIT, "");
    machine.put("sys/devices/system/cpu/online", "0-3\n");
    machine.put("proc/sys/kernel/sched_rt_period_us", "1000000\n");
    machine.put("proc/sys/kernel/sched_rt_runtime_us", "500000\n");
    machine.drive(OUTSIDE, "igb_uio");

    let failed = failed_checks(&machine, "cpus = [1]");
    for (check, start) in [
        ("processors", "holdfast system kernel-arguments $(holdfast host kernel-arguments "),
        ("iommu", "systemctl restart holdfast-appliance "),
        ("real time", "sysctl kernel.sched_rt_runtime_us=950000 "),
        ("clock", "systemctl start "),
        ("start", "systemctl start "),
    ] {
        let is_advised = failed.iter().any(|it| it.0 == check && it.1.starts_with(start));
        assert!(is_advised, "{check}: {failed:?}");
    }
}
