//! Tests that the TRex traffic profile generates the specified packets and that they pass through a
//! tunnel. Needs root.

#![allow(clippy::expect_used, clippy::panic, reason = "a test fails with its expectations")]

use holdfast_testbed::load::{Lab, Load, LoadDirection};
use holdfast_testbed::member::{PROGRAMS_VARIABLE, Profile, Programs};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// A frame as scapy decodes it: source, source port, destination, destination port, size in bytes,
/// and whether its lengths and checksums are correct.
#[derive(Debug, Deserialize)]
struct Packet(String, u16, String, u16, u16, bool);

fn run(program: &str, arguments: &[&str]) -> Vec<u8> {
    let output = Command::new(program).args(arguments).output().expect("the program starts");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {arguments:?}: {error}");
    output.stdout
}

/// Writes `count` frames of the TRex profile to a pcap file in `dir`.
fn frames(dir: &Path, count: u64, tunables: &[&str]) -> PathBuf {
    let file = dir.join(format!("{}.pcap", tunables.join("")));
    let (count, script) = (count.to_string(), format!("{ROOT}/perf/trex/frames.py"));
    let named = [&script, file.to_str().expect("a path in UTF-8"), &count];
    run(&format!("{ROOT}/perf/trex/python"), &[&named, tunables].concat());
    file
}

fn packets(file: &Path) -> Vec<Packet> {
    let script = format!("{ROOT}/tests/support/scapy/load.py");
    let output = run("/usr/bin/python3", &[&script, file.to_str().expect("a path in UTF-8")]);
    serde_json::from_slice(&output).expect("JSON of the known form")
}

#[test]
fn trex_profile_generates_valid_packets_of_distinct_flows() {
    let dir = tempfile::tempdir().expect("a directory");
    for path in ["answers", "requests"] {
        let spread = ["--send", path, "--size", "imix", "--peers", "4", "--flows", "700"];
        let packets = packets(&frames(dir.path(), 1200, &spread));
        let mut flows: BTreeMap<u16, BTreeSet<(String, u16)>> = BTreeMap::new();
        for Packet(source, from, destination, to, bytes, is_valid) in packets {
            assert!(is_valid, "a length or a checksum is wrong");
            let (service, peer) = match path {
                "answers" => ((source, from), (destination, to)),
                _ => ((destination, to), (source, from)),
            };
            assert_eq!(service, ("198.51.100.100".to_owned(), 9));
            assert!(flows.entry(bytes).or_default().insert(peer), "a flow came twice");
        }
        let counts: Vec<(u16, usize)> =
            flows.iter().map(|(size, all)| (*size, all.len())).collect();
        assert_eq!(counts, [(64, 700), (570, 400), (1420, 100)]);
        let peers: BTreeSet<&String> =
            flows.values().flatten().map(|(address, _)| address).collect();
        assert_eq!(peers.len(), 4, "{peers:?}");
    }
}

#[test]
fn packets_of_the_trex_profile_go_through_the_tunnel_without_loss() {
    let dir = tempfile::tempdir().expect("a directory");
    let built = Path::new(env!("CARGO_BIN_EXE_holdfastd")).parent().map(Path::to_owned);
    let programs = std::env::var_os(PROGRAMS_VARIABLE).map(PathBuf::from).or(built);
    let programs = Programs::in_dir(&programs.expect("a program is in a directory"));
    let mut lab = Lab::build(&programs, Profile::Relaxed).expect("the tunnel comes up");
    for path in [LoadDirection::Answers, LoadDirection::Requests] {
        let frames = frames(dir.path(), 1200, &["--send", path.name(), "--size", "imix"]);
        let time = Duration::from_secs(2);
        let load = Load { direction: path, frames, packets_per_s: 1000, time, kill_owner: false };
        let outcome = lab.measure(&load).expect("packets come through");
        assert_eq!(outcome.packets_received, outcome.packets_sent, "{outcome:?}");
        assert!(outcome.packets_received >= 1200, "less than the whole file: {outcome:?}");
        assert!(outcome.packets_per_receiver.values().all(|packets| *packets > 0), "{outcome:?}");
    }
}
