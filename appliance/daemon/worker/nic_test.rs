//! The part of `holdfast host test-nic` that needs DPDK.
//!
//! The ports are opened, filtered, steered and repaired by the same code as a member's ports. One
//! thread then plays the workers of both.

mod checks;
mod cleartext;
mod frames;
mod port;
mod wire;

use super::pools::Pools;
use super::{WorkerError, ports};
use crate::common::nic_test::{Plan, Record, Verdict};
use crate::common::programs::{FAILURE, USAGE};
use crate::config::files::{STATE_BYTES_MAX, read_stdin};
use crate::config::packet_memory::Demand;
use crate::daemon::platform::privileges;
use frames::{EspKind, Frames};
use holdfast_dpdk_wrap::{DpdkError, Port, PortOptions, Stopped};
use port::TestedPort;
use std::io::{self, Write};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};
use wire::Wire;

/// The pause between two looks at a link or a counter.
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// Runs the test that standard input describes, and writes the results to standard output.
pub fn main() -> ExitCode {
    let input = read_stdin(STATE_BYTES_MAX).unwrap_or_default();
    let Ok(plan) = serde_json::from_slice(&input) else {
        eprintln!("holdfastd: use `holdfast host test-nic` of the same release");
        return ExitCode::from(USAGE);
    };

    report(None, "library", Verdict::Info, env!("HOLDFAST_DPDK").to_owned());
    match open(&plan) {
        Ok(mut ports) => {
            test(&plan, &mut ports);
            ports.iter().for_each(TestedPort::conclude);
            ExitCode::SUCCESS
        }
        Err(error) => {
            report(None, "start", Verdict::Fault, error.to_string());
            ExitCode::from(FAILURE)
        }
    }
}

fn open(plan: &Plan) -> Result<[TestedPort; 2], WorkerError> {
    let (configs, dpdk) = (plan.ports(), plan.dpdk());
    let demand = Demand::new(configs.each_ref(), None, &dpdk).map_err(DpdkError::from)?;
    let devices = [ports::device(&plan.first)?, ports::device(&plan.second)?];
    super::packet_interfaces::prepare(&devices)?;

    let began = Instant::now();
    let Pools { eal, packets, layout, .. } = Pools::start(&demand, &dpdk, devices.to_vec())?;
    let pages = if eal.has_hugepages() { "hugepages" } else { "ordinary memory" };
    let what = format!("{} ms, with {pages}", began.elapsed().as_millis());
    report(None, "initialization", Verdict::Info, what);

    let first = ports::open_port(eal, &devices[0])?;
    let second = ports::open_port(eal, &devices[1])?;
    let offered = describe(&plan.first, &first).min(describe(&plan.second, &second));
    let queues = plan.queues.unwrap_or(1 << offered.clamp(1, configs[0].queues).ilog2());

    let start = |at: usize, port| {
        let [rx_descriptors, tx_descriptors] = demand.rings_of(&devices[at], layout.halvings);
        let mtu = plan.mtu.or_else(|| ports::reduced_mtu(&devices[at]));
        let common = PortOptions { queues, fast_free: true, ..PortOptions::default() };
        let options = PortOptions { rx_descriptors, tx_descriptors, mtu, ..common };
        TestedPort::start(&configs[at].device, port, &plan.vlans, &options, packets)
    };
    let started = [start(0, first)?, start(1, second)?];

    // A member sets its filters and repairs its ports without the capabilities of its start.
    if let Err(error) = privileges::drop_after_start(Some(configs.each_ref())) {
        report(None, "privileges", Verdict::Fault, error.to_string());
    }
    Ok(started)
}

/// Reports a port's driver and firmware, and returns the number of queues that it offers.
fn describe(name: &str, port: &Port<Stopped>) -> u16 {
    let driver = port.driver_info();
    let firmware = driver.firmware.unwrap_or_else(|| "not reported".to_owned());
    report(Some(name), "driver", Verdict::Info, driver.name);
    report(Some(name), "firmware", Verdict::Info, firmware);
    driver.queues_max
}

fn test(plan: &Plan, [from, to]: &mut [TestedPort; 2]) {
    let wait = Duration::from_secs(plan.wait);
    let mut wire = Wire { from, to, frames: &mut Frames::default() };
    // With a dead link or queue, every other check would fail for the same reason.
    if !check_connection(&mut wire, "", wait) {
        return;
    }

    check_features(&mut wire, plan);
    check_features(&mut wire.reversed(), plan);

    if wire.from.restart() & wire.to.restart() {
        check_connection(&mut wire, " after a restart", wait);
    }
}

fn check_connection(wire: &mut Wire<'_>, when: &str, wait: Duration) -> bool {
    let (link, queues) = (format!("link{when}"), format!("queues{when}"));
    let has_links = wire.from.check_link(&link, wait) & wire.to.check_link(&link, wait);
    has_links && (wire.check_queues(&queues, wait) & wire.reversed().check_queues(&queues, wait))
}

fn check_features(wire: &mut Wire<'_>, plan: &Plan) {
    wire.check_sizes(None);
    plan.vlans.iter().for_each(|vlan| wire.check_sizes(Some(*vlan)));
    wire.check_groups();
    wire.check_virtual_mac();
    EspKind::ALL.into_iter().for_each(|kind| wire.check_steering(kind));
    wire.check_overflow();
    wire.check_cleartext();
}

fn report(port: Option<&str>, check: &str, verdict: Verdict, what: String) {
    let record = serde_json::json!(Record::new(port, check, verdict, what));
    // A report with a missing line could pass. A driver may have left a line of its own unfinished.
    if writeln!(io::stdout(), "\n{record}").is_err() {
        std::process::exit(FAILURE.into());
    }
}

/// Returns whether `condition` becomes true within `limit`.
fn wait_for(limit: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    while !condition() {
        if began.elapsed() >= limit {
            return false;
        }
        thread::sleep(LOOK_PAUSE);
    }
    true
}
