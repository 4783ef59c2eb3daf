//! `holdfast-shards`: compares shards on three machines with one cluster on the same machines.
#![allow(clippy::print_stdout, reason = "a bench prints its table")]

use clap::{Parser, ValueEnum, value_parser};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::member::Programs;
use holdfast_testbed::shards::bench::{BenchOptions, Part, csv, measure, table};
use holdfast_testbed::tool::{JsonOutput, Startup, write_file};
use std::path::PathBuf;
use std::process::ExitCode;

/// Compare shards with one cluster, on three machines with rate-limited links behind an ECMP router.
#[derive(Debug, Parser)]
#[command(name = "holdfast-shards", version)]
struct Arguments {
    /// Measure only these parts [default: all].
    #[arg(long, value_name = "PART,...", value_delimiter = ',')]
    only: Vec<Part>,
    /// Kill a machine this many times, both with one cluster and with shards.
    #[arg(long, default_value_t = 15, value_parser = value_parser!(u16).range(1..))]
    kills: u16,
    /// Limit each machine's links to this many Mbit/s.
    #[arg(long, value_name = "MBITS", default_value_t = 20, value_parser = value_parser!(u32).range(10..=1000))]
    rate: u32,
    #[command(flatten)]
    json: JsonOutput,
    /// Write shards.csv to DIR, unless --only is given.
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    #[command(flatten)]
    startup: Startup,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    arguments
        .startup
        .run("holdfast-shards", |programs| perform(&arguments, programs).map(|()| true))
}

fn perform(arguments: &Arguments, programs: Programs) -> Result<(), TestbedError> {
    let options =
        BenchOptions { programs, link_mbit_per_s: arguments.rate, kills: arguments.kills };
    println!(
        "Three machines have links of {} Mbit/s. Each shard has one strongSwan client, whose address\n\
         is chosen so that the router's hash spreads the clients evenly. One cluster gets as many\n\
         clients. The results show how well the links are used, not how fast Holdfast is.\n",
        arguments.rate
    );
    let is_complete = arguments.only.is_empty();
    let parts = if is_complete { Part::value_variants() } else { &arguments.only };
    let mut rows = Vec::new();
    for &part in parts {
        let measured = measure(&options, part)?;
        println!("{}", table(&measured));
        rows.extend(measured);
    }
    if let Some(dir) = arguments.output.as_ref().filter(|_| is_complete) {
        write_file(&dir.join("shards.csv"), &csv(&rows))?;
    }
    arguments.json.write(&rows)
}
