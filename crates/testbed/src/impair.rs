//! Partial failures of a member's links: the carrier stays up while frames are dropped or delayed.
//!
//! Frames are dropped at the link's far end, as a faulty switch would drop them, so the member sees
//! no error.

use crate::error::TestbedError;
use crate::process::run_with_input;
use crate::topology::Topology;
use serde::Serialize;

/// The share of frames that a lossy link drops in each direction.
const LOSS_PERCENT: u8 = 50;
/// The `tc` token bucket parameters that simulate a slow link. The members' heartbeats alone exceed
/// this rate, so the link's queue stays full.
const SLOW_QUEUE: [&str; 7] = ["tbf", "rate", "64kbit", "burst", "2kb", "latency", "400ms"];

/// One of a cluster member's network links: outside, inside or management.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Link {
    /// The link to the outside network, which leads to the IPsec peers.
    Outside,
    /// The link to the inside network, which leads to the targets (backend servers).
    Inside,
    /// The link to the management network, over which the members replicate.
    Management,
}

impl Link {
    /// The outside, inside and management links that every cluster member has.
    pub const ALL: [Self; 3] = [Self::Outside, Self::Inside, Self::Management];

    /// Returns the name of the member's network link in the chaos test's reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Outside => "outside",
            Self::Inside => "inside",
            Self::Management => "management",
        }
    }

    /// Returns the name of the link's network interface in the member's namespace.
    pub fn device(self) -> &'static str {
        if self == Self::Management { "mgmt" } else { self.name() }
    }

    /// Returns the device at the bridge end of this link of `member`.
    pub fn far_end(self, member: u8) -> String {
        let suffix = match self {
            Self::Outside => "out",
            Self::Inside => "in",
            Self::Management => "mgmt",
        };
        format!("m{member}-{suffix}")
    }

    /// Returns the frame length above which the injected fault "drop large frames" affects this
    /// link. It is lower on the management link, because members rarely send each other full-size
    /// frames.
    fn large_bytes(self) -> u16 {
        if self == Self::Management { 300 } else { 1_000 }
    }
}

/// A way in which a link fails while it keeps its carrier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Impairment {
    /// The link keeps its carrier but drops all frames in both directions.
    Silent,
    /// The impaired link lets the member send frames, but delivers none to the member.
    Deaf,
    /// The impaired link delivers frames to the member, but drops all that the member sends.
    Mute,
    /// The link drops half of the frames in each direction.
    Lossy,
    /// The link drops large frames in both directions.
    DropsLarge,
    /// The link carries 64 kbit/s in each direction and delays frames by up to 400 ms. Only the
    /// management link can be slow.
    Slow,
}

impl Impairment {
    /// Returns the name of the link fault in the chaos test's reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Silent => "silent",
            Self::Deaf => "deaf",
            Self::Mute => "mute",
            Self::Lossy => "lossy",
            Self::DropsLarge => "drops_large",
            Self::Slow => "slow",
        }
    }

    /// Impairs one link of `member` until [`Self::end`] is called or the testbed is removed.
    ///
    /// # Errors
    /// Fails if `nft` or `tc` fails.
    pub fn begin(self, topology: &Topology, member: u8, link: Link) -> Result<(), TestbedError> {
        let both = &["ingress", "egress"][..];
        // At the far end, ingress is what the member sends.
        let (hooks, condition) = match self {
            Self::Silent => (both, String::new()),
            Self::Deaf => (&["egress"][..], String::new()),
            Self::Mute => (&["ingress"][..], String::new()),
            Self::Lossy => (both, format!("numgen random mod 100 < {LOSS_PERCENT}")),
            Self::DropsLarge => (both, format!("meta length > {}", link.large_bytes())),
            Self::Slow => return change_queues(topology, member, link, "add", &SLOW_QUEUE),
        };
        let device = link.far_end(member);
        let chain = |hook: &&str| {
            format!(
                "chain at_{hook} {{ type filter hook {hook} device \"{device}\" priority 0; {condition} drop; }}\n"
            )
        };
        let chains: String = hooks.iter().map(chain).collect();
        let rules = format!("table netdev {} {{\n{chains}}}\n", table(member, link));
        run_with_input("ip", &["netns", "exec", topology.bridges.name(), "nft", "-f", "-"], &rules)
            .map(drop)
    }

    /// Removes this injected impairment from a network link of the test cluster's `member`.
    ///
    /// # Errors
    /// Fails if the link is not impaired in this way.
    pub fn end(self, topology: &Topology, member: u8, link: Link) -> Result<(), TestbedError> {
        if self == Self::Slow {
            return change_queues(topology, member, link, "del", &[]);
        }
        topology.bridges.run(&["nft", "delete", "table", "netdev", &table(member, link)]).map(drop)
    }
}

fn table(member: u8, link: Link) -> String {
    format!("impair_m{member}_{}", link.name())
}

/// Adds or deletes the `tc` root qdisc that slows a link down, at both ends of the link.
fn change_queues(
    topology: &Topology,
    member: u8,
    link: Link,
    verb: &str,
    queue: &[&str],
) -> Result<(), TestbedError> {
    let far_end = link.far_end(member);
    for (host, device) in [(topology.member(member)?, link.device()), (&topology.bridges, &far_end)]
    {
        host.run(&[&["tc", "qdisc", verb, "dev", device, "root"], queue].concat())?;
    }
    Ok(())
}
