//! Configures and starts DPDK's example gateway `ipsec-secgw`.

use crate::case::Case;
use crate::pace::{Program, Replay, SINK};
use crate::support::frames::{COMMON, OUTSIDE_MAC, SERVICE, host, peer};
use crate::support::setup::Direction;
use std::fmt::Write;
use std::fs;
use std::process::Command;

/// The number of packet buffers, as in the setup behind the published `ipsec-secgw` results.
const BUFFERS: &str = "32768";
/// The `ipsec-secgw` port mask that enables both network ports.
const PORTS: &str = "0x3";
/// The number of entries in the SA cache of DPDK's `ipsec-secgw`. With 1,000 SAs, the default of
/// 128 would miss on every packet.
const SA_CACHE: &str = "1024";

/// A mode in which `ipsec-secgw` passes packets to the cipher.
pub(crate) struct Mode {
    name: &'static str,
    arguments: &'static [&'static str],
    sa_options: &'static str,
}

/// The modes of DPDK's `ipsec-secgw` to benchmark: a crypto device's queues, DPDK's IPsec library
/// with those queues, and the same library with synchronous calls.
pub(crate) const MODES: [Mode; 3] = [
    Mode { name: "ipsec-secgw", arguments: &[], sa_options: "" },
    Mode { name: "ipsec-secgw -l", arguments: &["-l"], sa_options: "" },
    Mode { name: "ipsec-secgw cpu-crypto", arguments: &["-l"], sa_options: " type cpu-crypto" },
];

impl Mode {
    pub(crate) fn start(&self, replay: &Replay<'_>) -> Program {
        let configuration = replay.directory.join(format!("{}.cfg", self.name));
        fs::write(&configuration, configuration_of(&replay.case, self.sa_options))
            .expect("a file can be written");
        // The mask of the ports that face the peers.
        let unprotected = match replay.case.direction {
            Direction::Encrypt => "0x2",
            Direction::Decrypt => "0x1",
        };
        let cpu = replay.cpu;
        let mut command = Command::new(replay.built.join("ipsec-secgw"));
        command
            .arg(format!("--lcores={cpu}@{cpu}"))
            .args(["--vdev", &replay.source(), "--vdev", SINK, "--vdev=crypto_aesni_gcm0"])
            .args(["--no-pci", "--in-memory", "--no-telemetry", "--file-prefix=secgw"])
            .args(["--", "-p", PORTS, "-P", "-u", unprotected])
            .arg(format!("--config=(0,0,{cpu}),(1,0,{cpu})"))
            .args(["-f".as_ref(), configuration.as_os_str()])
            .args(["-s", BUFFERS, "-c", SA_CACHE, "--rxoffload", "0x0", "--txoffload", "0x0"])
            .args(self.arguments);
        Program::start(self.name, &mut command, replay)
    }
}

/// Returns the versions of DPDK and ipsec-mb in the `ipsec-secgw` build, if `implementation` is one
/// of its modes.
pub(crate) fn version(implementation: &str, replay: &Replay<'_>) -> Option<String> {
    MODES.iter().any(|mode| mode.name == implementation).then(|| {
        let text = fs::read_to_string(replay.built.join("version"));
        text.expect("perf/wire/build has written the version").trim().to_owned()
    })
}

/// Returns an `ipsec-secgw` configuration file with the same SAs and policies as Holdfast's worker.
fn configuration_of(case: &Case, sa_options: &str) -> String {
    let mut text = String::new();
    let ports = "sport 0:65535 dport 0:65535";
    for sa in 0..case.load.sas {
        let parameters = case.load.parameters(sa);
        let spi = parameters.inbound_spi.get();
        // `ipsec-secgw` uses the same algorithm names as Holdfast.
        let aead = case.load.algorithm.name();
        let key: Vec<String> = case.load.keymat(sa).chunks(1).map(hex::encode).collect();
        let key = key.join(":");
        // `ipsec-secgw` starts only if it has SAs for both directions.
        let ways = [
            ("out", (SERVICE, host(sa)), (COMMON, peer(sa))),
            ("in", (host(sa), SERVICE), (peer(sa), COMMON)),
        ];
        for (way, inner, outer) in ways {
            let _infallible = writeln!(
                text,
                "sp ipv4 {way} esp protect {spi} pri 1 src {}/32 dst {}/32 {ports}\n\
                 sa {way} {spi} aead_algo {aead} aead_key {key} mode ipv4-tunnel src {} dst {}{sa_options}",
                inner.0, inner.1, outer.0, outer.1
            );
        }
    }
    let _infallible = writeln!(
        text,
        "rt ipv4 dst 100.64.0.0/10 port 1\nrt ipv4 dst {SERVICE}/32 port 1\nneigh port 1 {OUTSIDE_MAC}"
    );
    text
}
