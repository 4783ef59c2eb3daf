//! Two queues on the Intel 82576, the only emulated NIC on which both QEMU and DPDK's driver
//! implement RSS.

use crate::common::TestPlan;
use crate::{Lab, Tried, text};
use holdfast_testbed::machine::NicModel;
use holdfast_testbed::topology::COMMON;
use serde_json::Value;

/// The number of datagrams in one test of RSS distribution. They go to a closed port, so that few
/// replies enter the counts.
const DATAGRAMS: u64 = 200;

#[test]
fn esp_reaches_the_worker_of_its_sa_through_a_nic_with_rss() {
    let lab = Lab::build(&[NicModel::Igb], TestPlan::default());
    if let Err(fault) = serve_without_handoffs(&lab) {
        lab.print_logs();
        panic!("{fault}");
    }
}

fn serve_without_handoffs(lab: &Lab) -> Tried {
    let (testbed, cluster) = (&lab.setup.testbed, &lab.setup.cluster);
    lab.retry(|| lab.machine.serve_with_queues(testbed, cluster, NicModel::Igb, 2))?;
    lab.wait_until_eligible()?;
    lab.own()?;
    lab.expect_connections()?;
    let refusals =
        lab.machine.run(testbed, "journalctl -u holdfastd | grep 'refused the RSS' || true");
    let refusals = refusals.map_err(text)?;
    if !refusals.trim().is_empty() {
        return Err(refusals);
    }
    // A member with one worker chose the first SPI, so only a rekey puts the SA where its packets
    // arrive.
    lab.wait_for("a rekeyed SA whose packets need no hand-off", || {
        lab.machine.run(testbed, "holdfast sa rekey --connection bed").is_ok()
            && trial(lab).is_some_and(|[opened, sealed, handed_off]| {
                // Each reply may need a hand-off, because the inside is not steered.
                opened >= DATAGRAMS / 2 && handed_off <= sealed && sealed < opened / 2
            })
    })?;
    lab.expect_connections()
}

/// Sends datagrams through the tunnel, and returns the increases of the emulated machine's counters
/// of decrypted, encrypted and handed-off packets.
fn trial(lab: &Lab) -> Option<[u64; 3]> {
    let before = counters(lab)?;
    let script = format!("for _ in $(seq {DATAGRAMS}); do echo >/dev/udp/{COMMON}/9; done");
    lab.setup.testbed.topology.client.run(&["bash", "-c", &script]).ok()?;
    let after = counters(lab)?;
    Some([0, 1, 2].map(|at| after[at].saturating_sub(before[at])))
}

/// Returns the numbers of packets that the machine has decrypted, encrypted and handed to another
/// worker.
fn counters(lab: &Lab) -> Option<[u64; 3]> {
    let answer = lab.machine.run(&lab.setup.testbed, "holdfast counters --all --json").ok()?;
    let answer: Value = serde_json::from_str(&answer).ok()?;
    let counters = answer.get("counters")?.as_array()?;
    let value = |name: &str| {
        counters.iter().find(|counter| counter["name"] == name)?.get("value")?.as_u64()
    };
    Some([value("opened")?, value("sealed")?, value("handed_off")?])
}
