//! The VPP configuration that is equivalent to the Holdfast worker's: two interfaces, and a tunnel
//! interface with a route for each SA.

use super::PACKETS;
use crate::support::frames::{
    COMMON, INSIDE_MAC, Load, OTHER_MAC, OUTSIDE_MAC, SERVICE, host, peer,
};
use crate::support::setup::{Direction, GATEWAY, INSIDE};
use holdfast_crypto::AeadAlgorithm;
use std::fmt::Write;
use std::path::Path;

/// The next hop to which VPP routes packets for the service address.
const TARGET: &str = "203.0.113.1";

/// The way in which VPP uses the CPUs.
#[derive(Clone, Copy)]
pub(super) enum Mode {
    /// The main thread processes a fixed number of packets in each run.
    OneThread { cpu: usize },
    /// Two workers process endless streams, and share the cipher through `crypto_sw_scheduler`.
    Asynchronous,
}

/// Returns the names of the VPP algorithms that an SA can use.
pub(super) fn algorithms(load: &Load) -> Vec<String> {
    if let AeadAlgorithm::Composed(_) = load.algorithm {
        return vec!["aes-256-cbc-sha2-256-icv16".to_owned()];
    }
    let bits = 8 * load.algorithm.key_len();
    ["", "-icv16-aad8"].map(|suffix| format!("aes-{bits}-gcm{suffix}")).into()
}

/// Returns the names of VPP's ingress and egress interfaces in the benchmark.
pub(super) const fn interfaces(direction: Direction) -> (&'static str, &'static str) {
    match direction {
        Direction::Encrypt => ("pg0", "pg1"),
        Direction::Decrypt => ("pg1", "pg0"),
    }
}

/// Returns VPP's startup configuration, with no files outside `dir` except shared memory.
pub(super) fn startup(dir: &Path, mode: Mode) -> String {
    let (dir, process) = (dir.display(), std::process::id());
    let (threads, plugin) = match mode {
        Mode::OneThread { cpu } => (format!("main-core {cpu}"), ""),
        Mode::Asynchronous => {
            let last = std::thread::available_parallelism().map_or(1, usize::from) - 1;
            (
                format!("main-core {last} corelist-workers 0-1"),
                "plugin crypto_sw_scheduler_plugin.so { enable }",
            )
        }
    };
    // Otherwise the workers wake the main thread for each batch, and it takes their CPU.
    let sleep = if matches!(mode, Mode::Asynchronous) { "poll-sleep-usec 2000" } else { "" };
    format!(
        "unix {{ {sleep} nodaemon runtime-dir {dir} cli-listen {dir}/cli cli-no-pager exec {dir}/commands }}\n\
         cpu {{ {threads} }}\n\
         memory {{ main-heap-size 1G }}\n\
         api-segment {{ prefix holdfast-{process} }}\n\
         plugins {{ plugin default {{ disable }} {plugin} }}\n"
    )
}

/// Returns the CLI commands that VPP executes at startup. `dir` has a pcap file for each direction.
pub(super) fn commands(directions: &[Direction], load: &Load, mode: Mode, dir: &Path) -> String {
    let mut text = String::new();
    let ends = [("pg0", INSIDE_MAC, INSIDE), ("pg1", OUTSIDE_MAC, COMMON)];
    for (name, mac, address) in ends {
        let _infallible = writeln!(
            text,
            "create packet-generator interface {name} hw-addr {mac}\n\
             set interface state {name} up\n\
             set interface ip address {name} {address}/24"
        );
    }
    let _infallible = writeln!(
        text,
        "set ip neighbor pg0 {TARGET} {OTHER_MAC} static\n\
         set ip neighbor pg1 {GATEWAY} {OTHER_MAC} static\n\
         ip route add {SERVICE}/32 via {TARGET} pg0\n\
         ip route add 100.64.0.0/10 via {GATEWAY} pg1"
    );
    text.extend((0..load.sas).map(|sa| tunnel(load, sa)));
    let limit = match mode {
        Mode::OneThread { .. } => PACKETS,
        Mode::Asynchronous => {
            text.push_str("set ipsec async mode on\n");
            1 << 40
        }
    };
    for (worker, direction) in directions.iter().enumerate() {
        let ((from, _), name, dir) = (interfaces(*direction), direction.name(), dir.display());
        let _infallible = writeln!(
            text,
            "packet-generator new {{ name {name} worker {worker} node ethernet-input source {from} pcap {dir}/{name} }}\n\
             packet-generator configure {name} limit {limit}"
        );
    }
    // This interface shows that all commands have run.
    text.push_str("create loopback interface\n");
    text
}

/// Returns the VPP commands that create the IPsec tunnel for `sa`. Anti-replay is off, because the
/// benchmark replays frames, which repeat their sequence numbers.
fn tunnel(load: &Load, sa: u32) -> String {
    let keymat = hex::encode(load.keymat(sa));
    let spi = load.parameters(sa).inbound_spi.get();
    let keys = if let AeadAlgorithm::Composed(_) = load.algorithm {
        let (key, integrity) = keymat.split_at(keymat.len() / 2);
        format!(
            "spi {spi} crypto-alg aes-cbc-256 crypto-key {key} integ-alg sha-256-128 integ-key {integrity}"
        )
    } else {
        let (key, salt) = keymat.split_at(2 * load.algorithm.key_len());
        format!("spi {spi} crypto-alg aes-gcm-{} crypto-key {key} salt 0x{salt}", 4 * key.len())
    };
    let (outbound, inbound, peer, host) = (2 * sa, 2 * sa + 1, peer(sa), host(sa));
    format!(
        "ipsec sa add {outbound} {keys} tunnel src {COMMON} dst {peer}\n\
         ipsec sa add {inbound} {keys} inbound tunnel src {peer} dst {COMMON}\n\
         ipsec itf create instance {sa}\n\
         ipsec tunnel protect ipsec{sa} sa-in {inbound} sa-out {outbound}\n\
         set interface unnumbered ipsec{sa} use pg1\n\
         set interface state ipsec{sa} up\n\
         ip route add {host}/32 via ipsec{sa}\n"
    )
}
