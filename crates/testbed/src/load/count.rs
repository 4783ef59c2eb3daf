//! Counts packets with nftables. The counts are exact at any rate and independent of the software
//! under test.

use crate::error::TestbedError;
use crate::namespace::Namespace;
use crate::process::run_with_input;

/// The point at which a host counts the load test's packets: on arrival or on departure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CountPoint {
    /// Packets are counted when they arrive at the host. They are then dropped, so that the host
    /// sends no ICMP errors for them.
    Arrival,
    /// The load test's packets are counted when they leave the host.
    Departure,
}

/// Starts counting the packets at `host` that match an nftables `rule`.
///
/// # Errors
/// Fails if nft rejects the rule.
pub(super) fn start_counting(
    host: &Namespace,
    at: CountPoint,
    rule: &str,
) -> Result<(), TestbedError> {
    let (name, hook, verdict) = match at {
        CountPoint::Arrival => ("arrived", "prerouting", "drop"),
        CountPoint::Departure => ("departed", "postrouting", "accept"),
    };
    let rules = format!(
        "add table ip load\nadd counter ip load {name}\n\
         add chain ip load {name} {{ type filter hook {hook} priority -300; }}\n\
         add rule ip load {name} {rule} counter name {name} {verdict}\n"
    );
    run_with_input("ip", &["netns", "exec", host.name(), "nft", "-f", "-"], &rules).map(drop)
}

/// Returns the number of packets counted at `host` so far.
///
/// # Errors
/// Fails if the counter does not exist.
pub(super) fn packet_count(host: &Namespace, at: CountPoint) -> Result<u64, TestbedError> {
    let name = if at == CountPoint::Arrival { "arrived" } else { "departed" };
    let output = host.run(&["nft", "list", "counter", "ip", "load", name])?;
    packets(&output).ok_or(TestbedError::Answer { program: "nft".to_owned(), detail: output })
}

fn packets(output: &str) -> Option<u64> {
    output.split_whitespace().skip_while(|word| *word != "packets").nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::packets;

    #[test]
    fn load_test_parses_the_packet_count_from_nft_output() {
        let output = "table ip load {\n\tcounter arrived {\n\t\tpackets 17 bytes 1564\n\t}\n}\n";
        assert_eq!(packets(output), Some(17));
        assert_eq!(packets("Error: No such file or directory"), None);
    }
}
