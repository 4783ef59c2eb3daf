//! `holdfast-interop`: tests which VPN clients can connect in their default configuration.
#![allow(clippy::print_stdout, reason = "it talks to the person who runs it")]

use clap::Parser;
use holdfast_testbed::clients::profiles::{PROFILES, Profile};
use holdfast_testbed::clients::{Options, Row, run};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::member::Programs;
use holdfast_testbed::tool::{JsonOutput, Startup};
use std::process::ExitCode;

/// Test interoperability with VPN clients in their default configuration.
///
/// Each client connects with each of its authentication methods, with and without NAT. The test
/// then checks traffic, rekeys from both sides and a failover. Clients that cannot run on Linux are
/// emulated with strongSwan.
#[derive(Debug, Parser)]
#[command(name = "holdfast-interop", version)]
struct Arguments {
    #[command(flatten)]
    json: JsonOutput,
    /// Run only the tests whose name starts with NAME, such as `windows` or `apple-psk`. Can be
    /// repeated.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    #[command(flatten)]
    startup: Startup,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    arguments.startup.run("holdfast-interop", |programs| perform(&arguments, programs))
}

/// Runs the interoperability tests with VPN clients and returns whether all of them passed.
fn perform(arguments: &Arguments, programs: Programs) -> Result<bool, TestbedError> {
    let matrix = run(&Options::new(programs, arguments.only.clone()), &mut print_row)?;
    let passed = matrix.rows.iter().filter(|row| row.passed).count();
    println!("\nPassed: {passed} of {}", matrix.rows.len());
    let is_reported = |profile: &&Profile| {
        let mut names =
            profile.auth_methods.iter().map(|(way, _)| format!("{}-{}", profile.name, way.label()));
        names.any(|name| matrix.rows.iter().any(|row| row.name.starts_with(&name)))
    };
    PROFILES.iter().filter(is_reported).for_each(print_client);
    arguments.json.write(&matrix)?;
    Ok(passed == matrix.rows.len())
}

fn print_row(row: &Row) {
    if row.passed {
        println!("pass  {}", row.name);
    } else {
        println!("FAIL  {:<32} {}", row.name, row.reason);
    }
}

/// Prints the client that a profile represents and, for an emulated client, the emulation's details
/// and the source of its settings.
fn print_client(profile: &Profile) {
    let Profile { name, client, emulation_notes, source, .. } = profile;
    println!("\n{name}: {client}");
    if !emulation_notes.is_empty() {
        println!("  emulated with strongSwan: {emulation_notes}\n  settings taken from: {source}");
    }
}
