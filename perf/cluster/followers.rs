//! Measures the inbound packets that an owner loses while its followers are slow to answer.

use crate::case::{Case, Direction, Load, Size};
use crate::rig::Rig;
use crate::trial::{System, Trial};
use crate::{Arguments, Result};
use holdfast_testbed::impair::Link;
use holdfast_testbed::member::Profile;
use holdfast_testbed::process::Process;
use holdfast_testbed::topology::management_address;
use holdfast_testbed::wait::{sleep_for, wait_until};
use std::time::Duration;

const LOAD: Load = Load { direction: Direction::Decrypt, size: Size::Imix, tunnels: 1_000 };
const PPS: f64 = 100_000.0;
const WITNESS: u8 = 3;
const STOP_TIME: Duration = Duration::from_millis(100);
const ONE_WAY_MS: &str = "15";
const START_LIMIT: Duration = Duration::from_secs(10);

/// A fault of the followers, which are a standby and a witness.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Fault {
    /// Stop both followers for 100 ms.
    Stopped,
    /// Kill the standby, with a round trip of 30 ms to the witness.
    Distant,
}

pub(crate) fn run(arguments: &Arguments) -> Result {
    for &fault in &arguments.followers {
        for variant in arguments.variants() {
            let mut rig = Rig::with_templates(arguments, variant, Profile::Relaxed, &[WITNESS])?;
            println!("{fault:?}, {}:", variant.name);
            let measured = measure(arguments, &mut rig, fault);
            if let Some(directory) = &arguments.output {
                rig.keep_logs(&directory.join(format!("{fault:?}")).join(variant.name))?;
            }
            measured?;
        }
    }
    Ok(())
}

fn measure(arguments: &Arguments, rig: &mut Rig, fault: Fault) -> Result {
    let pps = arguments.mpps.map_or(PPS, |mpps| mpps * 1e6);
    rig.prepare(LOAD, Case::USUAL_COMMIT_US)?;
    let _link = (fault == Fault::Distant).then(|| delay_witness(rig)).transpose()?;
    let standby = if rig.settle()? == 1 { 2 } else { 1 };
    let mut without_loss = 0;
    for number in 0..arguments.trials {
        let trial = Trial::start(rig, System::Cluster, pps)?;
        trial.run(rig, arguments.seconds / 2.0, |_| false)?;
        if fault == Fault::Stopped {
            for is_frozen in [true, false] {
                rig.cluster.freeze(standby, is_frozen)?;
                rig.cluster.freeze(WITNESS, is_frozen)?;
                std::thread::sleep(STOP_TIME);
            }
        } else if number == 0 {
            rig.cluster.kill(standby)?;
            rig.cluster.reap(standby)?;
        }
        trial.run(rig, arguments.seconds / 2.0, |_| false)?;
        let outcome = trial.finish(rig)?;
        println!("  {}", outcome.details());
        without_loss += u8::from(outcome.lost() == 0);
    }
    println!("  No loss in {without_loss} of {} trials.", arguments.trials);
    Ok(())
}

/// Puts a delaying process between the witness and the management network.
fn delay_witness(rig: &Rig) -> Result<Process> {
    let (topology, end) = (&rig.testbed.topology, Link::Management.far_end(WITNESS));
    topology.bridges.ip_batch(
        "link add delay type veth peer name delayed\nlink set delay up\nlink set delayed up\n",
    )?;
    let script = include_str!("delay.py");
    let words = ["chrt", "--fifo", "90", "python3", "-c", script, ONE_WAY_MS, &end, "delay"];
    let log = rig.testbed.memory_path("delay.log");
    let mut process = Process::start(&topology.bridges, "the delayed link", &log, &[], &words)?;
    wait_until("the delayed link", START_LIMIT, || {
        process.expect_running()?;
        Ok((process.log_tail(1) == "ready").then_some(()))
    })?;
    topology
        .bridges
        .ip_batch(&format!("link set {end} nomaster\nlink set delayed master management\n"))?;
    // TCP must first adapt to the longer round trip.
    sleep_for(Duration::from_secs(1))?;
    let witness = management_address(WITNESS).to_string();
    let ping = topology.member(1)?.run(&["ping", "-q", "-c", "3", "-i", "0.05", &witness])?;
    println!("  Witness: {}", ping.trim().lines().last().unwrap_or_default());
    Ok(process)
}
