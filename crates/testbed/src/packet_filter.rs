//! Drops packets between running hosts, with nftables rules on one of the hosts.

use crate::error::TestbedError;
use crate::namespace::Namespace;
use crate::process::run_with_input;
use std::fmt::Write;

/// The direction (received or sent) of the packets that a testbed host's packet filter drops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FilterDirection {
    /// The packet filter drops packets that the host receives.
    In,
    /// The packet filter drops packets that the host sends.
    Out,
}

/// Starts dropping packets at `host` that go in direction `direction` and match an nftables `rule`,
/// such as `ip daddr 10.99.0.1`. Rules with the same `name` are removed together.
///
/// # Errors
/// Fails if nft rejects the rule.
pub fn add_drop_rule(
    host: &Namespace,
    name: &str,
    direction: FilterDirection,
    rule: &str,
) -> Result<(), TestbedError> {
    let hook = match direction {
        FilterDirection::In => "input",
        FilterDirection::Out => "output",
    };
    let mut rules = format!("add table ip {name}\n");
    let _ = write!(
        rules,
        "add chain ip {name} {hook} {{ type filter hook {hook} priority 0; }}\n\
         add rule ip {name} {hook} {rule} drop\n"
    );
    let arguments = ["netns", "exec", host.name(), "nft", "-f", "-"];
    run_with_input("ip", &arguments, &rules).map(drop)
}

/// Removes the nftables drop rules called `name` from `host`.
///
/// # Errors
/// Fails if there are no such rules.
pub fn remove_rules(host: &Namespace, name: &str) -> Result<(), TestbedError> {
    host.run(&["nft", "delete", "table", "ip", name]).map(drop)
}
