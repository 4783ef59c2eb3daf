//! The values that need a higher feature level than their options.

use crate::LaterValue;
use std::net::IpAddr;

/// The word that stands for the machine's own address on a shared interface.
pub const MACHINE: &str = "machine";

/// A common address that follows the machine.
pub const MACHINE_ADDRESS: LaterValue =
    LaterValue { level: 27, what: "machine in addresses.common", is_used: |it| it == MACHINE };

/// Floating addresses that a load balancer moves.
pub const MOVED_BY_PROBE: LaterValue =
    LaterValue { level: 29, what: "addresses.moved_by with probe", is_used: |it| it == "probe" };

/// A health check over UDP.
pub const UDP_CHECK: LaterValue = LaterValue {
    level: 17,
    what: "target.check with dns or udp",
    is_used: |it| matches!(it.split_once(':'), Some(("dns" | "udp", _))),
};

/// A health check over HTTPS.
pub const HTTPS_CHECK: LaterValue =
    LaterValue { level: 33, what: "check with https", is_used: |it| it.starts_with("https:") };

/// The delivery to a target through NAT.
pub const NAT_DELIVERY: LaterValue =
    LaterValue { level: 23, what: "target.delivery with nat", is_used: |it| it == "nat" };

/// A peer that is given by its DNS name.
pub const PEER_NAME: LaterValue = LaterValue {
    level: 17,
    what: "a DNS name in connection.remote_addresses",
    is_used: |it| it.parse::<IpAddr>().is_err(),
};

/// An identity such as `EU\*`, which older members take literally. In a certificate subject, a
/// backslash is an escape.
pub const DOMAIN_WILDCARD: LaterValue = LaterValue {
    level: 20,
    what: "a wildcard after a domain in connection.remote_id",
    is_used: |it| it.contains(r"\*") && !it.contains('='),
};

/// An access rule whose position in the list matters.
pub const ORDERED_RULE: LaterValue = LaterValue {
    level: 20,
    what: "deny, established or from: in connection.allow",
    is_used: is_ordered_rule,
};

/// A proposal with ML-KEM-1024.
pub const ML_KEM_1024: LaterValue = LaterValue {
    level: 25,
    what: "ke1_mlkem1024 in a connection's proposals",
    is_used: |it| it.contains("ke1_mlkem1024"),
};

/// Returns whether an access rule uses `deny`, `established` or `from:`. A rule of one word is a
/// network or the name of a service, even if that name is `deny`.
fn is_ordered_rule(rule: &str) -> bool {
    let rule = rule.to_ascii_lowercase();
    let mut words = rule.split_whitespace();
    let denies = words.next() == Some("deny");
    words.any(|word| denies || word == "established" || word.starts_with("from:"))
}
