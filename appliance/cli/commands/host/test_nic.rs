//! `holdfast host test-nic`: checks that two connected ports do what a member needs.

mod report;
mod runner;

use super::refused;
use crate::cli::answer::{Fault, Outcome};
use crate::cli::host_setup::loan::Loan;
use crate::common::nic_test::Plan;
use crate::config::packet_memory::Demand;
use holdfast_api::quoted;
use holdfast_dpdk_types::Device;
use report::Report;
use runner::Runner;
use std::path::Path;

/// The largest number of VLANs in one test.
const VLANS_MAX: usize = 8;

/// Runs the test, and returns its report.
pub(super) fn run(plan: &Plan) -> Outcome {
    let devices = validate(plan)?;
    if !rustix::process::geteuid().is_root() {
        return Err(Fault::failure("only root can open a NIC", "run this command as root"));
    }

    let (root, ports, dpdk) = (Path::new("/"), plan.ports(), plan.dpdk());
    let demand = Demand::new(ports.each_ref(), None, &dpdk).map_err(|it| Fault::usage(it, ""))?;
    let mut loan = Loan::plan(root, &devices, &demand).map_err(|error| {
        let next_action = "name two ports that exist and that nothing uses; `ethtool -i INTERFACE` \
            shows a port's PCI address";
        Fault::failure(error, next_action)
    })?;
    if let Some(remedy) = loan.firmware_remedy() {
        let what = "the NIC does not work without its firmware (the ice DDP package)";
        return Err(Fault::failure(what, remedy));
    }

    let needs_exception = loan.lacks_iommu() || devices.iter().any(Device::is_af_xdp);
    let runner = Runner::new(needs_exception)?;
    let mut report = Report::new(root, plan, &devices, runner.confinement());

    match loan.begin(runner.user()) {
        Ok(()) => report.add_run(runner.run(plan)),
        Err(error) => {
            report.add_fault("preparation", format!("{error}; {}", refused(&error).next_action));
        }
    }
    for failure in loan.end() {
        report.add_fault("cleanup", format!("{failure}; a reboot restores the machine"));
    }
    report.into_answer()
}

fn validate(plan: &Plan) -> Result<[Device; 2], Fault> {
    let [first, second] = [device(&plan.first)?, device(&plan.second)?];
    let is_same_port =
        (first.port_name(), first.port_number()) == (second.port_name(), second.port_number());
    if is_same_port || first.interface().is_some_and(|it| Some(it) == second.interface()) {
        let next_action = "name two ports that are connected by a cable or through a switch";
        return Err(Fault::usage("both arguments name the same port", next_action));
    }

    if plan.queues.is_some_and(|queues| !queues.is_power_of_two()) {
        return Err(Fault::usage("--queues is not a power of two", "use 1, 2, 4, 8, 16 or 32"));
    }
    if plan.vlans.len() > VLANS_MAX {
        let what = format!("--vlan is given more than {VLANS_MAX} times");
        return Err(Fault::usage(what, "test the other VLANs in a second run"));
    }
    Ok([first, second])
}

fn device(text: &str) -> Result<Device, Fault> {
    let next_action = "give the port's PCI address, which `ethtool -i INTERFACE` shows as bus-info";
    let device: Device = text.parse().map_err(|error| Fault::usage(error, next_action))?;

    // The users of any other virtual device could not be found.
    let is_interface = device.port_name().starts_with("net_af_") && device.interface().is_some();
    if device.is_virtual() && !is_interface {
        let what = format!("{} is not a single NIC; a bond is tested link by link", quoted(&text));
        return Err(Fault::usage(what, next_action));
    }
    Ok(device)
}
