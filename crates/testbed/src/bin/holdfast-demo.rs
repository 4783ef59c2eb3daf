//! `holdfast-demo`: demonstrates a failover end to end, in network namespaces on this machine.
#![allow(clippy::print_stdout, reason = "a demonstration talks to the person who runs it")]

use clap::{Parser, Subcommand};
use holdfast_testbed::cleanup::clean_up_orphans;
use holdfast_testbed::demo::{DemoOptions, run};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::member::{Profile, Programs};
use holdfast_testbed::report::DOWNLOAD_MIN_BYTES;
use holdfast_testbed::tool::{JsonOutput, ensure_cleanup, exit_code};
use std::path::PathBuf;
use std::process::ExitCode;

/// Demonstrate a failover: kill the active node during a download through an IPsec tunnel, and
/// measure the outage.
///
/// The demo runs a strongSwan client, three Holdfast members and three web servers in network
/// namespaces on this machine, so it needs root. The exit code is 0 if all checks pass, 1 if a
/// check fails, and 2 if the demo cannot run.
#[derive(Debug, Parser)]
#[command(name = "holdfast-demo", version)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Task>,
    #[command(flatten)]
    json: JsonOutput,
    /// Keep the packet captures and logs in the output directory.
    #[arg(long)]
    keep: bool,
    /// Use the relaxed timing profile (longer timeouts), for busy machines.
    #[arg(long)]
    relaxed: bool,
    /// Kill the active node this many times.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=20))]
    kills: u8,
    /// Run three VPN clients, each with its own download: an office with a pre-shared key, a phone
    /// with a username and password, and a laptop with a certificate.
    #[arg(long)]
    clients: bool,
    /// Write the SVG chart, and the files of --keep, to DIR.
    #[arg(long, value_name = "DIR", default_value = "target/demo")]
    output: PathBuf,
    /// Use the holdfastd and holdfast programs in DIR [default: this program's directory].
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Task {
    /// Remove the namespaces, processes and directories that killed demos and tests left behind.
    Cleanup,
}

fn main() -> ExitCode {
    exit_code("holdfast-demo", perform(&Arguments::parse()))
}

/// Runs the failover demo, or its cleanup command, and returns whether all checks passed.
fn perform(arguments: &Arguments) -> Result<bool, TestbedError> {
    if let Some(Task::Cleanup) = arguments.command {
        for name in clean_up_orphans()? {
            println!("removed {name}");
        }
        return Ok(true);
    }
    ensure_cleanup()?;
    let programs = Programs::in_dir_or_found(arguments.programs.as_deref())?;
    let options = DemoOptions {
        programs,
        profile: if arguments.relaxed { Profile::Relaxed } else { Profile::Default },
        kills: arguments.kills,
        // Three clients together download as much as a single client would.
        download_bytes: DOWNLOAD_MIN_BYTES / if arguments.clients { 3 } else { 1 } + (1 << 20),
        clients: arguments.clients,
        keep: arguments.keep,
        output: arguments.output.clone(),
    };
    let report = run(&options, &mut |line: &str| println!("{line}"))?;
    print!("{}", report.summary());
    arguments.json.write(&report)?;
    Ok(report.ok)
}
