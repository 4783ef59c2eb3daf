use super::*;
use crate::config::{Dpdk, Port};
use std::os::unix::fs::symlink;
use tempfile::TempDir;

const NIC: &str = "0000:41:00.0";
const OWN: &str = "sys/bus/pci/devices/0000:41:00.0";
const PAGES: &str = "sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages";

/// A directory that imitates a machine with one NIC in IOMMU group 7.
struct Machine(TempDir);

impl Machine {
    fn new(driver: &str) -> Self {
        let machine = Self(tempfile::tempdir().unwrap());
        machine.put(PAGES, "3\n");
        machine.put(&format!("{OWN}/driver_override"), "(null)\n");
        machine.put("sys/kernel/iommu_groups/7/type", "DMA\n");
        machine.link(&format!("{OWN}/iommu_group"), "sys/kernel/iommu_groups/7");
        machine.bind(driver);
        machine
    }

    fn put(&self, file: &str, text: &str) {
        let file = self.0.path().join(file);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }

    fn get(&self, file: &str) -> String {
        fs::read_to_string(self.0.path().join(file)).unwrap()
    }

    fn link(&self, link: &str, target: &str) {
        let link = self.0.path().join(link);
        fs::create_dir_all(link.parent().unwrap()).unwrap();
        let _none = fs::remove_file(&link);
        symlink(self.0.path().join(target), link).unwrap();
    }

    fn bind(&self, driver: &str) {
        self.put(&format!("sys/bus/pci/drivers/{driver}/bind"), "");
        self.link(&format!("{OWN}/driver"), &format!("sys/bus/pci/drivers/{driver}"));
    }

    fn plan(&self) -> Result<Loan<'_>, String> {
        let (port, dpdk) = (Port::new(NIC, 1), Dpdk::default());
        let demand = Demand::new([&port, &port], None, &dpdk).unwrap();
        let mut loan = Loan::plan(self.0.path(), &[], &demand).map_err(|it| it.to_string())?;
        // Modules would be loaded into the real kernel.
        loan.steps.retain(|step| !matches!(step, Step::Load(_)));
        Ok(loan)
    }
}

#[test]
fn tested_nic_returns_to_its_driver_and_its_hugepages_are_released() {
    let machine = Machine::new("ice");
    let mut loan = machine.plan().unwrap();
    loan.begin(User::current()).unwrap();
    machine.bind("vfio-pci");
    assert_eq!(machine.get(PAGES), "35");
    assert!(machine.plan().unwrap_err().contains("another `holdfast host test-nic`"));

    assert_eq!(loan.end(), [""; 0]);
    assert_eq!(machine.get(PAGES), "3");
    assert_eq!(machine.get(&format!("{OWN}/driver_override")), "\n");
    assert_eq!(machine.get("sys/bus/pci/drivers/vfio-pci/unbind"), NIC);
    assert_eq!(machine.get("sys/bus/pci/drivers/ice/bind"), NIC);
}

#[test]
fn preparation_for_a_nic_test_is_undone_if_it_fails_halfway() {
    let machine = Machine::new("ice");
    machine.put("sys/bus/pci/drivers/ice/unbind/unwritable", "");
    let mut loan = machine.plan().unwrap();
    loan.begin(User::current()).unwrap_err();

    assert_eq!(loan.end(), [""; 0]);
    assert_eq!(machine.get(PAGES), "3");
    assert_eq!(machine.get(&format!("{OWN}/driver_override")), "\n");
    assert_eq!(machine.get("sys/bus/pci/drivers/ice/bind"), "", "the NIC never left its driver");
}

#[test]
fn nic_test_unloads_exactly_the_modules_that_it_loaded_beginning_with_the_latest() {
    let machine = Machine::new("ice");
    let list = |modules: &[&str]| {
        let lines = modules.iter().map(|module| format!("{module} 16384 0 - Live 0x0\n"));
        machine.put(MODULES, &lines.collect::<Vec<_>>().concat());
    };
    let own = ["irqbypass", "ice"];
    let added = ["vfio_pci", "vfio_pci_core", "vfio_virqfd", "vfio_iommu_type1", "vfio"];

    list(&own);
    let before = loaded_modules(machine.0.path());
    list(&[added.as_slice(), own.as_slice()].concat());
    let records = Previous::of_modules_added_to(&before, machine.0.path());

    // A loan ends by undoing its records in reverse order.
    let unloaded = records.iter().rev().filter_map(|record| match record {
        Previous::Unloaded(module) => Some(module.as_str()),
        _ => None,
    });
    assert_eq!(unloaded.collect::<Vec<_>>(), added);
}

#[test]
fn nic_that_a_process_has_opened_is_not_tested() {
    for (driver, file) in [
        ("vfio-pci", "dev/vfio/7"),
        ("vfio-pci", "dev/vfio/noiommu-7"),
        ("uio_pci_generic", "dev/uio2"),
        ("mlx5_core", "dev/infiniband/uverbs1"),
    ] {
        let machine = Machine::new(driver);
        machine.put(&format!("{OWN}/uio/uio2/dev"), "");
        machine.put(&format!("{OWN}/infiniband_verbs/uverbs1/dev"), "");
        machine.put("proc/812/comm", "holdfastd\n");
        machine.link("proc/812/fd/8", "dev/vfio/70");
        assert_eq!(users::of_nic(machine.0.path(), NIC), None);

        machine.link("proc/812/fd/9", file);
        let refusal = format!("{NIC} is in use: holdfastd (process 812) has opened it");
        assert_eq!(machine.plan().unwrap_err(), refusal);
    }
}

#[test]
fn nic_that_serves_a_guest_or_a_container_is_not_tested() {
    let machine = Machine::new("ice");
    machine.put(&format!("{OWN}/sriov_numvfs"), "2\n");
    assert!(machine.plan().unwrap_err().ends_with("it has virtual functions"));

    let machine = Machine::new("virtio-pci");
    fs::create_dir_all(machine.0.path().join(OWN).join("virtio3/net")).unwrap();
    assert!(machine.plan().unwrap_err().ends_with("in another network namespace"));
}

#[test]
fn connectx_needs_its_rdma_modules() {
    let machine = Machine::new("mlx5_core");
    let steps = || nics::binding_steps(machine.0.path(), &[NIC.to_owned()]).unwrap();
    assert_eq!(steps(), [Step::Load("ib_uverbs"), Step::Load("mlx5_ib")]);

    machine.put("sys/module/ib_uverbs/uevent", "");
    assert_eq!(steps(), [Step::Load("mlx5_ib")]);

    // Code that is built into the kernel may have no directory in /sys/module.
    machine.put(&format!("{OWN}/infiniband_verbs/uverbs0/dev"), "");
    assert_eq!(steps(), []);
}
