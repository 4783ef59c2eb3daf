//! `holdfast-routing`: measures route-based tunnels with strongSwan, FRR and BIRD.
#![allow(clippy::print_stdout, reason = "a bench prints its table")]

use clap::{Parser, ValueEnum, value_parser};
use holdfast_testbed::member::{Profile, Programs};
use holdfast_testbed::routing::bench::{Part, Row, endure, measure};
use holdfast_testbed::routing::{Result, RoutingOptions};
use holdfast_testbed::tool::{JsonOutput, Startup, counted, write_file};
use std::path::PathBuf;
use std::process::ExitCode;

/// Measure failovers and route changes with BGP over tunnels, without graceful restart.
///
/// The run fails if a session is reset, a route is withdrawn or the tables differ.
#[derive(Debug, Parser)]
#[command(name = "holdfast-routing", version)]
struct Arguments {
    /// Measure only these parts [default: all].
    #[arg(long, value_name = "PART,...", value_delimiter = ',')]
    only: Vec<Part>,
    /// Instead of measuring, kill the owner 100 times while routes change in both directions.
    #[arg(long, conflicts_with = "only")]
    endurance: bool,
    /// Make this many kills and switchovers [default: 20, or 100 with --endurance].
    #[arg(long, value_parser = value_parser!(u16).range(1..=10_000))]
    kills: Option<u16>,
    /// Put this many routes into the large table.
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(100..=120_000))]
    routes: u32,
    /// Use the relaxed timing profile, for a busy machine.
    #[arg(long)]
    relaxed: bool,
    #[command(flatten)]
    json: JsonOutput,
    /// Write bgp.csv to DIR, unless --only or --relaxed is given.
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    #[command(flatten)]
    startup: Startup,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    arguments
        .startup
        .run("holdfast-routing", |programs| perform(&arguments, programs).map(|()| true))
}

fn perform(arguments: &Arguments, programs: Programs) -> Result {
    let options = RoutingOptions {
        programs,
        profile: if arguments.relaxed { Profile::Relaxed } else { Profile::Default },
    };
    if arguments.endurance {
        let kills = arguments.kills.unwrap_or(100);
        endure(&options, kills)?;
        let kills = counted(kills, "kill");
        println!("{kills}: no session reset, no withdrawal, no new IKE SA, and identical tables.");
        return Ok(());
    }
    let (mut rows, mut csv) = (Vec::new(), String::new());
    let mut print = |cells: [String; 5]| {
        csv += &(cells.join(",") + "\n");
        let [what, unit, value, at_most, met] = cells;
        println!("{what:60} {unit:7} {value:>9} {at_most:>8}  {met}");
    };
    print(Row::HEAD.map(str::to_owned));
    let is_complete = arguments.only.is_empty();
    for &part in if is_complete { Part::value_variants() } else { &arguments.only } {
        let measured = measure(&options, part, arguments.kills.unwrap_or(20), arguments.routes)?;
        measured.iter().map(Row::cells).for_each(&mut print);
        rows.extend(measured);
    }
    if let Some(dir) = arguments.output.as_ref().filter(|_| is_complete && !arguments.relaxed) {
        write_file(&dir.join("bgp.csv"), &csv)?;
    }
    arguments.json.write(&rows)
}
