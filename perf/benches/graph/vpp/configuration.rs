//! The VPP configuration that is equivalent to the Holdfast worker's: two interfaces, and a tunnel
//! interface with a route for each SA.

use super::PACKETS;
use crate::support::frames::{
    COMMON, INSIDE_MAC, Load, OTHER_MAC, OUTSIDE_MAC, SERVICE, host, peer,
};
use crate::support::setup::{Direction, GATEWAY, INSIDE};
use std::fmt::Write;
use std::path::Path;

/// The next hop to which VPP routes packets for the service address.
const TARGET: &str = "203.0.113.1";

/// Returns the names of VPP's ingress and egress interfaces in the benchmark.
pub(super) const fn interfaces(direction: Direction) -> (&'static str, &'static str) {
    match direction {
        Direction::Encrypt => ("pg0", "pg1"),
        Direction::Decrypt => ("pg1", "pg0"),
    }
}

/// Returns VPP's startup configuration: one thread, no plugins, and no files outside `dir`
/// except shared memory.
pub(super) fn startup(dir: &Path, cpu: usize) -> String {
    let (dir, process) = (dir.display(), std::process::id());
    format!(
        "unix {{ nodaemon runtime-dir {dir} cli-listen {dir}/cli cli-no-pager exec {dir}/commands }}\n\
         cpu {{ main-core {cpu} }}\n\
         memory {{ main-heap-size 1G }}\n\
         api-segment {{ prefix holdfast-{process} }}\n\
         plugins {{ plugin default {{ disable }} }}\n"
    )
}

/// Returns the CLI commands that VPP executes at startup. `replay` is the pcap file with the
/// frames.
pub(super) fn commands(direction: Direction, load: &Load, replay: &Path) -> String {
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
    let ((from, _), replay) = (interfaces(direction), replay.display());
    let _infallible = writeln!(
        text,
        "packet-generator new {{ name replay node ethernet-input source {from} pcap {replay} }}\n\
         packet-generator configure replay limit {PACKETS}"
    );
    text
}

/// Returns the VPP commands that create the IPsec tunnel for `sa`. Anti-replay is off, because the
/// benchmark replays frames, which repeat their sequence numbers.
fn tunnel(load: &Load, sa: u32) -> String {
    let keymat = hex::encode(load.keymat(sa));
    let (key, salt) = keymat.split_at(2 * load.algorithm.key_len());
    let (spi, bits) = (load.parameters(sa).inbound_spi.get(), 8 * load.algorithm.key_len());
    let keys = format!("spi {spi} crypto-alg aes-gcm-{bits} crypto-key {key} salt 0x{salt}");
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
