//! The messages between `holdfast host test-nic` and `holdfastd`, which alone contains DPDK.
//!
//! The daemon reads a `Plan` from standard input. It writes each `Record` at once, as a line of
//! JSON, so the report keeps the results up to a driver's crash.

use crate::config::{Dpdk, Hugepages, Port};
use clap::{Args, value_parser};
use holdfast_dpdk_types::Device;
use serde::{Deserialize, Serialize};

/// The only argument of a `holdfastd` that is to test NICs.
pub const FLAG: &str = "--test-nic";
/// The number of queues without `--queues`. Hosts grant most virtual functions no more.
const QUEUES_DEFAULT: u16 = 4;

/// The ports to test and their settings.
#[derive(Debug, Args, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// The PCI address of a port, or another dedicated device such as net_af_packet0,iface=eth1.
    pub(crate) first: String,
    /// The port that is connected to the first, by a cable or through a switch.
    pub(crate) second: String,
    /// Use this many queues, a power of two [default: 4, or all that the ports have].
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=32))]
    pub(crate) queues: Option<u16>,
    /// Test frames up to this MTU [default: the ports' MTU].
    #[arg(long, value_name = "BYTES", value_parser = value_parser!(u16).range(1_280..=9_600))]
    pub(crate) mtu: Option<u16>,
    /// Also test this VLAN. The option may be repeated.
    #[arg(long = "vlan", value_name = "ID", value_parser = value_parser!(u16).range(1..=4_094))]
    pub(crate) vlans: Vec<u16>,
    /// Wait this long for the links to come up and for a switch to forward.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    #[arg(value_parser = value_parser!(u64).range(1..=600))]
    pub(crate) wait: u64,
}

impl Plan {
    /// Returns the ports as a member would configure them.
    pub(crate) fn ports(&self) -> [Port; 2] {
        let queues = self.queues.unwrap_or(QUEUES_DEFAULT);
        [&self.first, &self.second].map(|it| Port { mtu: self.mtu, ..Port::new(it, queues) })
    }

    /// Returns options that give the ports a member's rings, but no buffers for waiting packets.
    pub(crate) fn dpdk(&self) -> Dpdk {
        let is_virtual = |text: &str| text.parse().is_ok_and(|it: Device| it.is_virtual());
        let has_nics = !is_virtual(&self.first) || !is_virtual(&self.second);
        Dpdk {
            hugepages: if has_nics { Hugepages::Auto } else { Hugepages::Off },
            memory_mb: None,
            peak_pps_per_worker: Some(1),
            rx_descriptors: None,
            tx_descriptors: None,
            ..Dpdk::default()
        }
    }
}

/// One line of the report.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The port that the line describes, or `None` for the whole machine.
    pub(crate) port: Option<String>,
    pub(crate) check: String,
    pub(crate) verdict: Verdict,
    pub(crate) what: String,
}

impl Record {
    pub(crate) fn new(port: Option<&str>, check: &str, verdict: Verdict, what: String) -> Self {
        Self { port: port.map(str::to_owned), check: check.to_owned(), verdict, what }
    }
}

/// The meaning of a [`Record`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verdict {
    /// The line states a fact, and checks nothing.
    Info,
    Ok,
    /// A member works on the port, with a limitation.
    Advice,
    /// The port does not do what its driver has promised.
    Fault,
}
