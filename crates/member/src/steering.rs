//! Steering: the settings that make a NIC deliver each packet to the worker that has its SA.
//!
//! The outside NIC gets a known RSS key and table, and IKE chooses SPIs that fit them (see [`STANDARD_KEY`]).
//! Where the NIC can also match the low bits of the SPI, flow rules steer any SA. A driver may
//! accept a rule that never matches, so SPIs are chosen for RSS in that case too: a rule that works
//! leads to the same queue. The owner checks the result, and reports packets that reach the wrong
//! worker. Nothing here is required: the workers hand such packets on.

mod cleartext;

pub use cleartext::{CleartextSteerer, CleartextSteering, Network, SITE_RULES_MAX};

use holdfast_api::Problem;
use holdfast_ike::{EspKinds, EspSteering, Ike};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use holdfast_packet::rss::STANDARD_KEY;
use std::collections::BTreeMap;

/// The RSS key size that is assumed for a NIC driver that reports none.
const KEY_BYTES_USUAL: usize = 40;

/// The only UDP port on which a NIC recognizes ESP by itself (RFC 3948).
const ESP_UDP_PORT: u16 = 4500;

/// The time between two reports of misdirected packets of one SA that shows a lasting fault of the
/// NIC's steering. Packets from a new NAT port are misdirected for less than the shorter time. The
/// longer time is also that for which `holdfast status` reports the fault.
const MISDIRECTED_MS: (u64, u64) = (2_000, 60_000);

/// The maximum number of SAs with misdirected packets that are remembered.
const MISDIRECTED_SAS_MAX: usize = 1_024;

/// The RSS capabilities of a NIC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RssLimits {
    /// The size of the NIC's RSS key, or 0 if the driver does not report it.
    pub key_bytes: u8,
    /// The size of the NIC's RSS redirection table.
    pub table_entries: u16,
    /// The kinds of ESP that the NIC's RSS hashes by their addresses and, in UDP, also by their
    /// ports. A hash without the ports does not count: assigning SAs to workers by it would put all
    /// peers behind one NAT on one worker.
    pub hashes: EspKinds,
    /// Whether the NIC's RSS key is always [`STANDARD_KEY`].
    pub has_standard_key: bool,
}

/// The calls of a NIC's driver that are needed to steer packets to their workers' queues.
pub trait SteeredNic {
    /// The error with which the NIC driver rejects an RSS setting.
    type Error;

    /// Returns the NIC's RSS capabilities.
    fn rss_limits(&self) -> RssLimits;

    /// Sets the NIC's RSS hash key.
    ///
    /// # Errors
    /// Returns the driver's refusal.
    fn set_rss_key(&mut self, key: &[u8]) -> Result<(), Self::Error>;

    /// Sets the NIC's whole RSS redirection table.
    ///
    /// # Errors
    /// Returns the driver's refusal.
    fn set_rss_table(&mut self, queues: &[u16]) -> Result<(), Self::Error>;

    /// Adds flow rules that choose among `queues` by the low bits of the SPI, for one kind of ESP
    /// and, if it is given, one UDP destination port. Returns whether the driver accepted them.
    fn match_spi(&mut self, queues: u16, ipv6: bool, in_udp: bool, udp_port: Option<u16>) -> bool;

    /// Adds a flow rule that gives the packets for a network to a queue. Returns whether the driver
    /// accepted it.
    fn match_destination(&mut self, network: Network, queue: u16) -> bool;

    /// Removes the flow rule for a network, if the NIC has it.
    fn unmatch_destination(&mut self, network: Network);
}

/// Programs the outside NIC, which has been started with `queues` queues and receives ESP in UDP on
/// `udp_port`. Also returns the error with which the driver refused the RSS key or table, if it did.
pub fn steer<N: SteeredNic>(
    nic: &mut N,
    queues: u16,
    udp_port: u16,
) -> (EspSteering, Option<N::Error>) {
    if queues < 2 || !queues.is_power_of_two() {
        return (EspSteering::default(), None);
    }
    // RSS comes first, because mlx5 restarts its traffic for a new table.
    let (by_hash, refusal) = match set_rss(nic, queues, &STANDARD_KEY, |entry| entry % queues) {
        Ok(hashed) => (hashed, None),
        Err(refusal) => (EspKinds::default(), Some(refusal)),
    };
    let plain = [false, true].map(|ipv6| nic.match_spi(queues, ipv6, false, None));
    let in_udp = [false, true].map(|ipv6| {
        // The ice driver cannot match the port together with the SPI. The worker checks the port
        // anyway.
        nic.match_spi(queues, ipv6, true, Some(udp_port))
            || udp_port == ESP_UDP_PORT && nic.match_spi(queues, ipv6, true, None)
    });
    (EspSteering { by_spi: EspKinds { plain, in_udp }, by_hash }, refusal)
}

/// Sets the NIC's RSS key, and the queue for each entry of its redirection table. Returns the kinds of
/// packets to which they apply.
fn set_rss<N: SteeredNic>(
    nic: &mut N,
    queues: u16,
    key: &[u8],
    queue_of: impl Fn(u16) -> u16,
) -> Result<EspKinds, N::Error> {
    let RssLimits { key_bytes, table_entries, hashes, has_standard_key } = nic.rss_limits();
    if hashes == EspKinds::default() || table_entries < queues || table_entries % queues != 0 {
        return Ok(EspKinds::default());
    }
    if !has_standard_key {
        let len = if key_bytes == 0 { KEY_BYTES_USUAL } else { key_bytes.into() };
        nic.set_rss_key(&key.iter().copied().cycle().take(len).collect::<Vec<_>>())?;
    }
    nic.set_rss_table(&(0..table_entries).map(queue_of).collect::<Vec<_>>())?;
    Ok(hashes)
}

/// The evidence that the NIC does not steer ESP as its driver has promised.
#[derive(Debug, Default)]
pub(crate) struct SteeringCheck {
    /// The time at which each of some SAs had a packet at the wrong worker.
    suspects: BTreeMap<Spi, Nanos>,
    failed: Option<Nanos>,
}

impl SteeringCheck {
    /// Handles a worker's report of a packet for another worker's SA.
    pub(crate) fn on_misdirected(&mut self, engine: &Ike, now: Nanos, spi: u32) {
        let Some(spi) = Spi::new(spi).ok().filter(|spi| engine.is_steered(*spi)) else {
            return;
        };
        if self.suspects.len() >= MISDIRECTED_SAS_MAX {
            self.suspects.clear();
        }
        let (least_ms, most_ms) = MISDIRECTED_MS;
        let first = self.suspects.entry(spi).or_insert(now);
        let ms = now.ms_since(*first);
        if ms >= least_ms {
            *first = now;
            self.failed = (ms <= most_ms).then_some(now).or(self.failed);
        }
    }

    /// Returns the notice for `holdfast status`, if steering has failed recently.
    pub(crate) fn notice(&self, now: Nanos) -> Option<Problem> {
        let (_, most_ms) = MISDIRECTED_MS;
        self.failed.filter(|at| now.ms_since(*at) <= most_ms).map(|_| Problem::steering_failed())
    }
}
