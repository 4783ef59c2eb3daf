//! Compares the packet rates of two builds, whose clusters run side by side and take turns.

use crate::case::{Case, Kind};
use crate::measure::{Bench, SATURATION_NS};
use crate::report::{PAIRED, median, paired};
use crate::rig::Rig;
use crate::trial::{System, Trial};
use crate::{Arguments, Result};
use holdfast_testbed::member::Profile;

/// The number of slices at full load in each round. Short turns cancel the drift of the machine.
const SLICES: usize = 5;

/// The results of one variant in one case.
#[derive(Debug, Clone, Default)]
struct Rates {
    full_load: Vec<f64>,
    zero_loss: Vec<f64>,
    /// The packets that the cluster dropped at full load.
    lost: u64,
}

pub(crate) fn run(arguments: &Arguments, cases: &[Case]) -> Result {
    if cases.iter().any(|case| case.kind != Kind::Rate) {
        return Err("--against compares only rates; select them with --only rate".into());
    }
    if arguments.json.is_some() || arguments.output.is_some() {
        return Err("--against only prints its results; remove --json and --output".into());
    }
    // All controllers share their CPUs, so they delay each other.
    let benches = arguments.variants().map(|it| Bench::new(arguments, it, Profile::Relaxed));
    let mut benches = benches.collect::<Result<Vec<_>>>()?;
    for case in cases {
        let rates = measure(&mut benches, *case, arguments.rounds)?;
        let earlier = rates.last().ok_or("there is no build to measure")?;
        println!("\n{case}, with ratios as {PAIRED}:\n");
        println!(
            "| Build | Zero loss, Mpps | Ratio | Full load, Mpps | Ratio | Lost at full load |"
        );
        println!("|---|---|---|---|---|---|");
        for (variant, own) in arguments.variants().zip(&rates) {
            let zero_loss = cells(&own.zero_loss, &earlier.zero_loss);
            let full_load = cells(&own.full_load, &earlier.full_load);
            println!("| {} | {zero_loss} | {full_load} | {} |", variant.name, own.lost);
        }
    }
    Ok(())
}

fn cells(own: &[f64], earlier: &[f64]) -> String {
    let [low, ratio, high] = paired(own, earlier);
    format!("{:.2} | {ratio:.2} ({low:.2} to {high:.2})", median(own.to_vec()) / 1e6)
}

fn measure(benches: &mut [Bench<'_>], case: Case, rounds: u8) -> Result<Vec<Rates>> {
    for bench in &mut *benches {
        bench.rig.set_parked(false)?;
        bench.rig.prepare(case.load, case.commit_us)?;
        bench.rig.set_parked(true)?;
    }
    let mut all = vec![Rates::default(); benches.len()];
    for turn in (0..rounds).flat_map(|_| 0..=SLICES) {
        for (bench, rates) in benches.iter_mut().zip(&mut all) {
            bench.rig.set_parked(false)?;
            if turn < SLICES {
                slice(&mut bench.rig, rates)?;
            } else {
                let peak = rates.full_load.iter().copied().fold(0.0, f64::max);
                rates.zero_loss.extend(bench.search(case.load, peak, [System::Cluster])?);
            }
            bench.rig.set_parked(true)?;
        }
    }
    Ok(all)
}

/// Measures the output of a worker that always receives full bursts, by the wall clock.
fn slice(rig: &mut Rig, rates: &mut Rates) -> Result {
    let trial = Trial::start(rig, System::Cluster, 0.0)?;
    let warm = trial.run(rig, 0.0, |counts| counts.elapsed_ns >= SATURATION_NS)?;
    let end = trial.run(rig, 0.0, |counts| counts.elapsed_ns >= warm.elapsed_ns + SATURATION_NS)?;
    let seconds = (end.elapsed_ns - warm.elapsed_ns) as f64 / 1e9;
    rates.full_load.push((end.received - warm.received) as f64 / seconds);
    rates.lost += trial.finish(rig)?.lost();
    Ok(())
}
