//! `holdfast-watched`: starts a cluster in network namespaces on this machine and runs a command
//! that inspects it.
#![allow(clippy::print_stdout, reason = "it talks to the person who runs it")]

use clap::Parser;
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::member::{Profile, Programs};
use holdfast_testbed::monitored::{MonitoredCluster, MonitoredOptions};
use holdfast_testbed::tool::{Startup, counted};
use std::process::{Command, ExitCode, ExitStatus};
use std::time::Duration;

/// The time for which `holdfast-watched` lets traffic run between the two failovers that it causes.
const BETWEEN_KILLS: Duration = Duration::from_secs(10);

/// Start three members with traffic, cause two failovers, then run COMMAND where it can reach the
/// members' exporters.
///
/// COMMAND gets the status page URLs in PAGE_1 to PAGE_3, the control sockets in SOCKET_1 to
/// SOCKET_3, and the owner's member ID in OWNER.
#[derive(Debug, Parser)]
#[command(name = "holdfast-watched", version)]
struct Arguments {
    /// Configure this many connections, each with one tunnel.
    #[arg(long, default_value_t = 994)]
    tunnels: usize,
    /// Send traffic for this many seconds after the second failover, before COMMAND runs.
    #[arg(long, default_value_t = 180)]
    seconds: u64,
    /// Remove what killed runs left behind, then exit.
    #[arg(long)]
    cleanup: bool,
    /// The command and its arguments.
    #[arg(trailing_var_arg = true, required_unless_present = "cleanup")]
    command: Vec<String>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let startup = Startup { programs: None, cleanup: arguments.cleanup };
    startup.run("holdfast-watched", |programs| perform(&arguments, programs))
}

/// Starts a test cluster, runs the command given on the command line, and returns whether the
/// command succeeded.
fn perform(arguments: &Arguments, programs: Programs) -> Result<bool, TestbedError> {
    let tunnels = arguments.tunnels;
    println!("Starting 3 members and {} ...", counted(tunnels, "tunnel"));
    let mut watched = MonitoredCluster::build(&MonitoredOptions {
        programs,
        profile: Profile::Default,
        tunnels,
    })?;
    let outcome = show(&mut watched, arguments);
    outcome.inspect_err(|_| println!("{}", watched.log_tail()))
}

fn show(watched: &mut MonitoredCluster, arguments: &Arguments) -> Result<bool, TestbedError> {
    println!("Killing the owner twice ...");
    watched.fail_owner()?;
    watched.generate_traffic(BETWEEN_KILLS)?;
    let owner = watched.fail_owner()?;
    println!("Member {owner} is the owner. Sending traffic for {} s ...", arguments.seconds);
    watched.generate_traffic(Duration::from_secs(arguments.seconds))?;
    run(watched, &arguments.command, owner).map(|status| status.success())
}

fn run(
    watched: &MonitoredCluster,
    words: &[String],
    owner: u8,
) -> Result<ExitStatus, TestbedError> {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", watched.exporter_namespace()?.name()]).args(words);
    command.env("OWNER", owner.to_string());
    for number in watched.cluster.numbers() {
        command.env(format!("PAGE_{number}"), format!("http://{}/", watched.address(number)));
        command.env(format!("SOCKET_{number}"), watched.cluster.socket(number));
    }
    command.status().map_err(|error| TestbedError::io(words.join(" "), error))
}
