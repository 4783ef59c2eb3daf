//! `holdfast-handshakes`: measures the cost of a login and compares it with strongSwan's charon.
#![allow(clippy::print_stdout, reason = "a bench prints its table")]

use clap::Parser;
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::handshakes::{Gateway, HandshakeOptions, Method, csv, measure};
use holdfast_testbed::member::Programs;
use holdfast_testbed::tool::{JsonOutput, Startup, write_file};
use std::path::PathBuf;
use std::process::ExitCode;

/// Measure the cost of a login: connect many IKEv2 peers to Holdfast and to strongSwan's
/// charon in turn.
#[derive(Debug, Parser)]
#[command(name = "holdfast-handshakes", version)]
struct Arguments {
    /// Connect this many peers in each round.
    #[arg(long, default_value_t = 500)]
    peers: usize,
    /// Start this many logins each second.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Measure only the methods whose name contains WORD, such as "RSA" or "EAP".
    #[arg(long, value_name = "WORD")]
    method: Option<String>,
    /// Run this many rounds for each gateway.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Measure only the gateways whose name contains WORD, such as "Holdfast" or "charon".
    #[arg(long, value_name = "WORD")]
    only: Option<String>,
    #[command(flatten)]
    json: JsonOutput,
    /// Write handshakes.csv to DIR.
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    #[command(flatten)]
    startup: Startup,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    arguments
        .startup
        .run("holdfast-handshakes", |programs| perform(&arguments, programs).map(|()| true))
}

fn perform(arguments: &Arguments, programs: Programs) -> Result<(), TestbedError> {
    let is_wanted = |gateway: &Gateway| {
        arguments.only.as_ref().is_none_or(|word| gateway.name().contains(word))
    };
    let has_word =
        |method: &Method| arguments.method.as_ref().is_none_or(|word| method.name().contains(word));
    let options = HandshakeOptions {
        programs,
        peers: arguments.peers,
        rounds: arguments.rounds,
        rate: arguments.rate,
        methods: Method::ALL.into_iter().filter(has_word).collect(),
        gateways: Gateway::ALL.into_iter().filter(is_wanted).collect(),
    };
    let rounds = measure(&options, &mut |round| {
        println!(
            "{:24} {:13} {:5.0} logins/s; for each: {:5.0} us of CPU time ({:4.0} in the controller), \
             {:6.0} bytes of memory, {:6.0} bytes written to disk",
            round.gateway.name(),
            round.method.name(),
            round.per_second,
            round.cpu_us_each,
            round.controller_us_each,
            round.resident_octets_each,
            round.written_bytes_each
        );
    })?;
    if let Some(dir) = &arguments.output {
        write_file(&dir.join("handshakes.csv"), &csv(&rounds))?;
    }
    arguments.json.write(&rounds)
}
