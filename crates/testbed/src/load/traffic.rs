//! Generates tunnel load: DPDK's testpmd replays a capture file, and the kernel rate-limits and
//! routes the packets.
//!
//! ```text
//!   file -> dpdk-testpmd -> generator ==== feed -> routed normally by the kernel -> tunnel
//!                           (paced)        `------------- one namespace ------------'
//! ```
//!
//! The generator does not use ARP. Its host does, and so follows a failover like any other host.

use crate::error::TestbedError;
use crate::namespace::Namespace;
use crate::process::Process;
use rustix::process::Signal;
use std::path::Path;

/// The destination MAC address of the frames in a TRex profile while no next hop is known.
const NEXT_HOP: &str = "00:00:00:01:00:00";
/// The size of the kernel queue that rate-limits the packet generator. The size exceeds the
/// generator port's capacity, so that the queue drops nothing.
const QUEUE_BYTES: u32 = 16 << 20;
/// The burst size of the packet generator's rate limit. Without bursts, the kernel's timer would
/// limit the rate.
const BURST_BYTES: u32 = 16 << 10;
/// The command that runs DPDK's testpmd as a packet generator. It runs at low priority, because it
/// busy-polls on the same CPUs as the system under test.
const TESTPMD: &str =
    "nice -n 19 dpdk-testpmd --no-pci --no-huge --no-shconf -m 128 --lcores (0-1)@(0-1)";
/// The testpmd arguments that send the generated packets through an AF_PACKET port. The port needs
/// `qdisc_bypass=0` for the kernel to rate-limit the packets.
const FORWARDING: &str = "--vdev net_af_packet0,iface=generator,qdisc_bypass=0 -- \
    --forward-mode=io --no-flush-rx --total-num-mbufs=16384 --stats-period=10";

/// Configures the network namespace `host` to route the packets of its packet generator.
///
/// # Errors
/// Fails if the links or sysctls cannot be set.
pub(super) fn prepare_host(host: &Namespace) -> Result<(), TestbedError> {
    host.ip_batch(&format!(
        "link add feed address {NEXT_HOP} type veth peer name generator\n\
         link set feed up\nlink set generator up\n"
    ))?;
    // The packets' source address is one of the host's own addresses.
    host.run(&["sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv4.conf.feed.accept_local=1"])
        .map(drop)
}

/// Limits the rate of the packet generator on `host` to `bits_per_s`.
///
/// # Errors
/// Fails if `tc` cannot set the limit.
pub(super) fn pace(host: &Namespace, bits_per_s: u64) -> Result<(), TestbedError> {
    let [rate, burst, queue] =
        [format!("{bits_per_s}bit"), BURST_BYTES.to_string(), QUEUE_BYTES.to_string()];
    let pace = ["tc", "qdisc", "replace", "dev", "generator", "root", "tbf", "rate", &rate];
    host.run(&[&pace[..], &["burst", &burst, "limit", &queue]].concat()).map(drop)
}

/// A running packet generator (DPDK's testpmd).
#[derive(Debug)]
pub(super) struct Generator {
    testpmd: Process,
}

impl Generator {
    /// Starts sending the frames in `file` from `host` in a loop.
    ///
    /// # Errors
    /// Fails if testpmd does not start.
    pub(super) fn start(host: &Namespace, file: &Path, log: &Path) -> Result<Self, TestbedError> {
        let source = format!("net_pcap0,rx_pcap={},infinite_rx=1", file.display());
        let command = TESTPMD.split(' ').chain(["--vdev", &source]).chain(FORWARDING.split(' '));
        let command: Vec<&str> = command.collect();
        Ok(Self { testpmd: Process::start(host, "dpdk-testpmd", log, &[], &command)? })
    }

    /// Checks that the packet generator (testpmd) is still running.
    ///
    /// # Errors
    /// Returns [`TestbedError::Tool`] with the last log lines if the generator has exited.
    pub(super) fn expect_running(&mut self) -> Result<(), TestbedError> {
        self.testpmd.expect_running()
    }

    /// Stops the packet generator (testpmd). Queued packets are still sent.
    pub(super) fn stop(mut self) {
        self.testpmd.stop(Signal::INT);
    }
}
