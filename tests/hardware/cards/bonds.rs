//! Link failures in a bond of two NICs on each side, with and without LACP.

use crate::common::{TestPlan, assert_wire_invariants};
use crate::{Lab, MACHINE, TIMEOUT, Tried, text};
use holdfast_testbed::machine::{NicModel, Side};
use holdfast_testbed::process::Process;
use holdfast_testbed::wait::wait_until;
use std::fs;
use std::path::PathBuf;

/// The emulated NIC models that form the two links of the bond under test, in order.
const LINKS: [NicModel; 2] = [NicModel::Virtio, NicModel::E1000e];
const SIDES: [Side; 2] = [Side::Outside, Side::Inside];

#[test]
fn bonded_member_keeps_serving_when_one_link_fails() {
    let mut lab = Lab::build(&LINKS, TestPlan { captured: true, ..TestPlan::default() });
    for side in SIDES {
        // The switch must not forward frames from one link of a bond to the other.
        LINKS.iter().for_each(|&link| set_port(&lab, link, side, "isolated on"));
    }
    print_progress(&lab, "active and backup", serve_by(&lab, "mode=1"));
    let switch = Switch::start(&lab);
    print_progress(&lab, "LACP", serve_by(&lab, "mode=4,xmit_policy=l34"));
    assert!(switch.was_in_sync(), "the links were bundled");
    let outside = lab.setup.captured().outside().expect("captures are readable");
    assert!(outside.esp_of_member.contains_key(&MACHINE), "the capture has what the bonds sent");
    assert_wire_invariants(&outside);
}

fn print_progress(lab: &Lab, what: &str, tried: Tried) {
    println!("bond, {what}: {tried:?}");
    if let Err(fault) = tried {
        lab.print_logs();
        panic!("{what}: {fault}");
    }
}

/// Checks that the emulated machine stays the active node if either link of its bond fails, and
/// hands over if both fail.
fn serve_by(lab: &Lab, options: &str) -> Tried {
    let (testbed, cluster) = (&lab.setup.testbed, &lab.setup.cluster);
    lab.retry(|| lab.machine.serve_through_bonds(testbed, cluster, LINKS, options))?;
    SIDES.into_iter().for_each(|side| flood_through(lab, side, LINKS[0]));
    lab.wait_until_eligible()?;
    lab.own()?;
    lab.expect_connections()?;
    let download = testbed.start_download().map_err(text)?;
    for side in SIDES {
        for (lost, left) in [(LINKS[0], LINKS[1]), (LINKS[1], LINKS[0])] {
            lab.machine.plug(lost, side, false).map_err(text)?;
            flood_through(lab, side, left);
            set_port(lab, lost, side, "fdb_flush");
            let served = lab.wait_for("connections through the link that is left", || {
                lab.expect_connections().is_ok()
            });
            let owner = lab.owner();
            lab.machine.plug(lost, side, true).map_err(text)?;
            served?;
            if owner != Some(MACHINE) {
                return Err(format!("without {} {}: {owner:?} owns", side.name(), lost.name()));
            }
            lab.wait_until_eligible()?;
        }
    }
    lab.wait_for("the end of the download", || download.is_done())?;
    let download = download.finish().map_err(text)?;
    if download.sha256 != testbed.content.sha256 {
        return Err(format!("the download is damaged: {:?}", download.failure));
    }
    LINKS
        .iter()
        .try_for_each(|&link| lab.machine.plug(link, Side::Outside, false))
        .map_err(text)?;
    let followed = lab.wait_for("another owner", || lab.owner() == Some(1));
    LINKS.iter().try_for_each(|&link| lab.machine.plug(link, Side::Outside, true)).map_err(text)?;
    followed?;
    lab.wait_for("connections through the successor", || lab.expect_connections().is_ok())
}

/// Makes the switch flood broadcast, multicast and unknown unicast frames through only one link of
/// a bond.
fn flood_through(lab: &Lab, side: Side, link: NicModel) {
    for nic in LINKS {
        let flood = if nic == link { "on" } else { "off" };
        set_port(lab, nic, side, &format!("flood {flood} mcast_flood {flood} bcast_flood {flood}"));
    }
}

fn set_port(lab: &Lab, nic: NicModel, side: Side, setting: &str) {
    let device = format!("{}-{}", nic.name(), side.name());
    let command = format!("ip link set {device} type bridge_slave {setting}");
    let host = lab.setup.testbed.topology.member(MACHINE).expect("its namespace");
    host.run(&command.split(' ').collect::<Vec<_>>()).expect("the switch is configured");
}

/// The switch's LACP partners for the two bonds.
struct Switch([(PathBuf, Process); 2]);

impl Switch {
    fn start(lab: &Lab) -> Self {
        Self(SIDES.map(|side| {
            let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/hardware/cards/lacp.py");
            let devices = LINKS.map(|nic| format!("{}-{}", nic.name(), side.name()));
            let words = ["/usr/bin/python3", script, &devices[0], &devices[1]];
            let log = lab.setup.testbed.dir(&format!("lacp-{}.log", side.name()));
            let host = lab.setup.testbed.topology.member(MACHINE).expect("its namespace");
            let process =
                Process::start(host, "lacp", &log, &[], &words).expect("the program starts");
            let is_ready = || Ok(says(&log, "ready").then_some(()));
            wait_until("the switch", TIMEOUT, is_ready).expect("it is ready");
            (log, process)
        }))
    }

    fn was_in_sync(&self) -> bool {
        self.0.iter().all(|(log, _)| says(log, "in sync"))
    }
}

fn says(log: &PathBuf, what: &str) -> bool {
    fs::read_to_string(log).unwrap_or_default().contains(what)
}
