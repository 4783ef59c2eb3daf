//! An in-memory NIC that selects receive queues like a real NIC, within the limits of a DPDK
//! driver.

use holdfast_datapath::Prefix;
use holdfast_ike::EspSteering;
use holdfast_member::steering::{
    CleartextSteerer, CleartextSteering, Network, RssLimits, SteeredNic, steer,
};
use holdfast_packet::rss::STANDARD_KEY;
use holdfast_packet::{ethernet, ipv4, ipv6};
use std::collections::BTreeMap;
use std::net::IpAddr;

const PROTOCOL_UDP: u8 = 17;
const PROTOCOL_ESP: u8 = 50;
const ESP_UDP_PORT: u16 = 4500;

/// The flow rules on the low bits of an SPI that a driver accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpiRules {
    /// The NIC driver rejects all flow rules that match an SPI.
    Refused,
    /// The NIC driver accepts SPI flow rules only for ESP without UDP encapsulation.
    PlainOnly,
    /// The NIC driver accepts all SPI flow rules that do not name a UDP port.
    WithoutUdpPort,
    /// The NIC driver accepts all flow rules that match an SPI.
    Accepted,
    /// The NIC driver accepts all flow rules that match an SPI, but no packet matches them.
    Ineffective,
}

/// A driver's reaction to a new RSS key of the right size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyUpdate {
    /// The simulated NIC applies a new RSS key that it is given.
    Applied,
    /// The NIC driver rejects a new RSS key with an error.
    Refused,
    /// The driver reports that it set the new RSS key, but the NIC keeps its own key.
    Ignored,
}

/// The RSS and flow rule capabilities of a simulated NIC driver.
#[derive(Debug, Clone, Copy)]
pub struct Driver {
    /// The name of the NIC driver in DPDK.
    pub name: &'static str,
    /// The RSS capabilities that the driver reports and enforces.
    pub rss: RssLimits,
    /// The NIC driver's reaction to a new RSS key.
    pub key_update: KeyUpdate,
    /// The flow rules matching an ESP SPI that the simulated NIC driver accepts.
    pub spi_rules: SpiRules,
}

/// A simulated NIC of a member.
#[derive(Debug, Clone)]
pub struct Nic {
    pub(crate) driver: Driver,
    queues: u16,
    key: Vec<u8>,
    table: Vec<u16>,
    /// The kinds of ESP for which the simulated NIC has SPI flow rules, as (is IPv6, is in UDP).
    rules: Vec<(bool, bool)>,
    networks: BTreeMap<Network, u16>,
}

impl Nic {
    fn new(driver: Driver, workers: u32) -> Self {
        let queues = u16::try_from(workers.max(1)).unwrap_or(1);
        // The initial key and table differ from ours, so that a test notices if either is not set.
        let mut key = STANDARD_KEY.to_vec();
        if !driver.rss.has_standard_key {
            key.reverse();
        }
        let table = (0..queues).rev().cycle().take(driver.rss.table_entries.into()).collect();
        Self { driver, queues, key, table, rules: Vec::new(), networks: BTreeMap::new() }
    }

    /// Starts a simulated outside NIC and programs RSS and flow rules as the daemon does. Also
    /// returns what its driver has promised.
    pub fn start(driver: Driver, workers: u32) -> (Self, EspSteering) {
        let mut nic = Self::new(driver, workers);
        let queues = nic.queues;
        let (steering, _) = steer(&mut nic, queues, ESP_UDP_PORT);
        (nic, steering)
    }

    /// Returns the receive queue in which the simulated NIC puts a frame. Frames that are neither
    /// hashed by RSS nor matched by a flow rule go to the first queue.
    pub(crate) fn queue_of(&self, frame: &[u8]) -> usize {
        self.classify(frame).unwrap_or(0).into()
    }

    fn classify(&self, frame: &[u8]) -> Option<u16> {
        let link = ethernet::View::parse(frame).ok()?;
        let (is_v6, addresses, protocol, payload) = match link.ether_type() {
            ethernet::TYPE_IPV4 => {
                let packet = ipv4::View::parse(link.payload()).ok()?;
                (false, link.payload().get(12..20)?, packet.protocol(), packet.payload())
            }
            ethernet::TYPE_IPV6 => {
                let packet = ipv6::View::parse(link.payload()).ok()?;
                (true, link.payload().get(8..40)?, packet.protocol(), packet.payload())
            }
            _ => return None,
        };
        let destination = match is_v6 {
            true => IpAddr::from(*addresses.last_chunk::<16>()?),
            false => IpAddr::from(*addresses.last_chunk::<4>()?),
        };
        let matches =
            |&(address, length): &Network| Prefix { address, length }.contains(destination);
        if let Some((_, queue)) = self.networks.iter().find(|(network, _)| matches(network)) {
            return Some(*queue);
        }

        let is_udp = protocol == PROTOCOL_UDP;
        let has_ports = is_udp || protocol == ipv4::PROTOCOL_TCP;
        let in_udp = is_udp && payload.get(2..4)? == ESP_UDP_PORT.to_be_bytes();
        if (in_udp || protocol == PROTOCOL_ESP) && self.rules.contains(&(is_v6, in_udp)) {
            let last_of_spi = payload.get(if in_udp { 11 } else { 3 })?;
            return Some(u16::from(*last_of_spi) % self.queues);
        }
        let hashes = |kinds: [bool; 2]| kinds.get(usize::from(is_v6)) == Some(&true);
        let input = if has_ports && hashes(self.driver.rss.hashes.in_udp) {
            [addresses, payload.get(..4)?].concat()
        } else {
            hashes(self.driver.rss.hashes.plain).then(|| addresses.to_vec())?
        };
        let entry = (toeplitz(&self.key, &input) as usize).checked_rem(self.table.len())?;
        self.table.get(entry).copied()
    }
}

impl SteeredNic for Nic {
    type Error = &'static str;

    fn rss_limits(&self) -> RssLimits {
        self.driver.rss
    }

    fn set_rss_key(&mut self, key: &[u8]) -> Result<(), Self::Error> {
        match self.driver.key_update {
            KeyUpdate::Refused => return Err("the key cannot be changed"),
            _ if key.len() != usize::from(self.driver.rss.key_bytes) => {
                return Err("the key has the wrong size");
            }
            KeyUpdate::Applied => self.key = key.to_vec(),
            KeyUpdate::Ignored => {}
        }
        Ok(())
    }

    fn set_rss_table(&mut self, queues: &[u16]) -> Result<(), Self::Error> {
        if queues.len() != self.table.len() || queues.iter().any(|queue| *queue >= self.queues) {
            return Err("the table has the wrong size or names a missing queue");
        }
        self.table = queues.to_vec();
        Ok(())
    }

    fn match_spi(&mut self, queues: u16, ipv6: bool, in_udp: bool, udp_port: Option<u16>) -> bool {
        let is_accepted = queues == self.queues
            && match self.driver.spi_rules {
                SpiRules::Refused => false,
                SpiRules::PlainOnly => !in_udp,
                SpiRules::WithoutUdpPort => udp_port.is_none(),
                SpiRules::Accepted => true,
                SpiRules::Ineffective => return true,
            };
        self.rules.extend(is_accepted.then_some((ipv6, in_udp)));
        is_accepted
    }

    fn match_destination(&mut self, network: Network, queue: u16) -> bool {
        if !matches!(self.driver.spi_rules, SpiRules::Refused | SpiRules::Ineffective) {
            assert_eq!(self.networks.insert(network, queue), None, "two rules for one network");
        }
        self.driver.spi_rules != SpiRules::Refused
    }

    fn unmatch_destination(&mut self, network: Network) {
        self.networks.remove(&network);
    }
}

/// A simulated inside NIC, with the steering that the daemon gives it.
#[derive(Debug, Clone)]
pub(crate) struct InsideNic {
    pub(crate) nic: Nic,
    steerer: Option<CleartextSteerer>,
}

impl InsideNic {
    pub(crate) fn start(driver: Driver, workers: u32) -> Self {
        let mut nic = Nic::new(driver, workers);
        let queues = nic.queues;
        let steerer = CleartextSteerer::start(&mut nic, queues).ok().flatten();
        Self { nic, steerer }
    }

    pub(crate) const fn is_steered(&self) -> bool {
        self.steerer.is_some()
    }

    pub(crate) fn follow(&mut self, wanted: CleartextSteering) {
        let Some(steerer) = &mut self.steerer else { return };
        steerer.follow(wanted);
        while !steerer.is_settled() {
            assert_eq!(steerer.step(&mut self.nic), Ok(()));
        }
    }
}

/// Returns the Toeplitz hash, computed bit by bit. It shares no code with the prediction in IKE
/// that it checks.
pub fn toeplitz(key: &[u8], input: &[u8]) -> u32 {
    let bit = |bytes: &[u8], at: usize| {
        bytes.get(at / 8).map_or(0, |byte| u32::from(byte >> (7 - at % 8) & 1))
    };
    let window = |at: usize| (at..at + 32).fold(0, |window, at| window << 1 | bit(key, at));
    (0..input.len() * 8).filter(|at| bit(input, *at) == 1).fold(0, |hash, at| hash ^ window(at))
}
