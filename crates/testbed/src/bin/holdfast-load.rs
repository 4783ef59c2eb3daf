//! `holdfast-load`: measures a cluster on this machine under load from a packet generator.
#![allow(clippy::print_stdout, reason = "a bench prints its rows")]

use clap::Parser;
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::load::{Lab, Load, LoadDirection, Outcome};
use holdfast_testbed::member::{Profile, Programs};
use holdfast_testbed::report::Machine;
use holdfast_testbed::tool::{JsonOutput, ensure_cleanup};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Measure packet loss under load: send generated traffic through a local cluster, with and without
/// a failover.
#[derive(Debug, Parser)]
#[command(name = "holdfast-load", version)]
struct Arguments {
    /// Replay this pcap file as the traffic from targets to peers.
    #[arg(long, value_name = "FILE")]
    answers: PathBuf,
    /// Replay this pcap file as the traffic from peers to targets.
    #[arg(long, value_name = "FILE")]
    requests: PathBuf,
    /// Send this many packets per second.
    #[arg(long, default_value_t = 5000)]
    pps: u64,
    /// Send for this many seconds before the owner is killed, and again afterwards.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Fail if more than this percentage of packets is lost in a run without a failover.
    #[arg(long, default_value_t = 0.1, value_name = "PERCENT")]
    loss: f64,
    #[command(flatten)]
    json: JsonOutput,
}

#[derive(Debug, Serialize)]
struct Report {
    ok: bool,
    outcomes: Vec<Outcome>,
    machine: Machine,
}

fn main() -> ExitCode {
    match perform(&Arguments::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("holdfast-load: {error}");
            ExitCode::from(if matches!(error, TestbedError::Interrupted) { 130 } else { 1 })
        }
    }
}

fn perform(arguments: &Arguments) -> Result<bool, TestbedError> {
    ensure_cleanup()?;
    let mut lab = Lab::build(&Programs::find()?, Profile::Default)?;
    println!(
        "{:<9} {:<7} {:>10} {:>10} {:>8} {:>8} {:>12}",
        "traffic", "owner", "packets/s", "sent", "lost", "loss %", "max gap ms"
    );
    let mut outcomes = Vec::new();
    for (direction, frames) in [
        (LoadDirection::Answers, &arguments.answers),
        (LoadDirection::Requests, &arguments.requests),
    ] {
        for kill_owner in [false, true] {
            let (frames, time) = (frames.clone(), Duration::from_secs(arguments.seconds));
            let load = Load { direction, frames, packets_per_s: arguments.pps, time, kill_owner };
            let outcome = lab.measure(&load)?;
            print_outcome(&outcome);
            outcomes.push(outcome);
        }
    }
    let ok = outcomes.iter().all(|o| o.owner_killed || o.loss_percent <= arguments.loss);
    let report = Report { ok, outcomes, machine: Machine::current() };
    arguments.json.write(&report)?;
    Ok(ok)
}

fn print_outcome(outcome: &Outcome) {
    println!(
        "{:<9} {:<7} {:>10} {:>10} {:>8} {:>8} {:>12}",
        outcome.sent.name(),
        if outcome.owner_killed { "killed" } else { "running" },
        outcome.packets_per_s,
        outcome.packets_sent,
        outcome.packets_lost,
        outcome.loss_percent,
        outcome.longest_gap_ms,
    );
    let metrics = |all: &BTreeMap<String, u64>| {
        let each: Vec<String> = all.iter().map(|(name, count)| format!("{name} {count}")).collect();
        if each.is_empty() { "none".to_owned() } else { each.join(", ") }
    };
    println!("          received: {}", metrics(&outcome.packets_per_receiver));
    println!("          dropped by members: {}", metrics(&outcome.drop_reasons));
}
