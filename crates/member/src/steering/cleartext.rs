//! Steering on the inside NIC: RSS for clients, and flow rules for sites.

use super::{SteeredNic, set_rss};
use crate::Member;
use holdfast_packet::rss::{SteerBy, cleartext_queue};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The maximum number of flow rules for networks behind peers. RSS spreads the packets for the others.
pub const SITE_RULES_MAX: usize = 256;

/// The first address and the prefix length of a network.
pub type Network = (IpAddr, u8);

/// The way in which the inside NIC should choose a worker for each packet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CleartextSteering {
    /// The part of a packet that RSS hashes.
    pub by: SteerBy,
    /// The worker for each network that gets a flow rule.
    pub sites: BTreeMap<Network, u16>,
}

impl Member {
    /// Returns the steering that suits the configuration and the tunnels. Returns `None` if the inside
    /// NIC cannot be steered.
    #[must_use]
    pub fn cleartext_steering(&self) -> Option<CleartextSteering> {
        let traffic = self.cx.config.traffic.as_ref().filter(|it| it.ike.steers_cleartext)?;
        Some(self.tables.cleartext_steering(traffic))
    }
}

/// The steering of an inside NIC, which follows the wanted one in small steps.
#[derive(Debug, Clone)]
pub struct CleartextSteerer {
    queues: u16,
    wanted: CleartextSteering,
    /// The key that the driver was last given, or `None` if it has lost that key.
    by: Option<SteerBy>,
    /// The rules that the driver was given, including those that it has refused.
    sites: BTreeMap<Network, u16>,
}

impl CleartextSteerer {
    /// Programs a NIC that has been started with `queues` queues. Returns `None` if its RSS cannot
    /// choose a queue by the destination.
    ///
    /// # Errors
    /// Returns the driver's refusal of the key or the table.
    pub fn start<N: SteeredNic>(nic: &mut N, queues: u16) -> Result<Option<Self>, N::Error> {
        let limits = nic.rss_limits();
        let ([hashes_addresses, _], [hashes_ports, _]) =
            (limits.hashes.plain, limits.hashes.in_udp);
        let is_capable = hashes_addresses && hashes_ports && !limits.has_standard_key;
        if queues < 2 || !queues.is_power_of_two() || !is_capable {
            return Ok(None);
        }

        let wanted = CleartextSteering::default();
        let mut steerer = Self { queues, wanted, by: None, sites: BTreeMap::new() };
        Ok(steerer.set_key(nic)?.then_some(steerer))
    }

    /// Sets the steering that the next steps lead to.
    pub fn follow(&mut self, wanted: CleartextSteering) {
        self.wanted = wanted;
    }

    /// Notes that the port was started again, and has lost its key and its rules.
    pub fn on_reopened(&mut self) {
        self.by = None;
        self.sites.clear();
    }

    /// Returns whether the NIC has been given all of the wanted steering.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.by == Some(self.wanted.by) && self.sites == self.wanted.sites
    }

    /// Returns whether the next step sets the key, during which nobody may poll the queues.
    #[must_use]
    pub fn needs_idle_queues(&self) -> bool {
        self.by != Some(self.wanted.by) && self.sites.is_empty()
    }

    /// Makes the next change, if there is one. A change is small, because a driver may be slow.
    ///
    /// # Errors
    /// Returns the driver's refusal of the key or the table, which are not offered again.
    pub fn step<N: SteeredNic>(&mut self, nic: &mut N) -> Result<(), N::Error> {
        if self.needs_idle_queues() {
            return self.set_key(nic).map(drop);
        }

        // A driver that restarts its traffic for a new table may lose its rules, so they go first.
        let keeps_key = self.by == Some(self.wanted.by);
        let is_outdated = |network: &Network, queue: &mut u16| {
            !keeps_key || self.wanted.sites.get(network) != Some(queue)
        };
        let outdated = self.sites.extract_if(.., is_outdated).next();
        if let Some((network, _)) = outdated {
            nic.unmatch_destination(network);
        } else if let Some((network, queue)) =
            self.wanted.sites.iter().find(|(network, _)| !self.sites.contains_key(network))
        {
            nic.match_destination(*network, *queue);
            self.sites.insert(*network, *queue);
        }
        Ok(())
    }

    /// Sets the wanted key, and returns whether the NIC's table suits the number of queues.
    fn set_key<N: SteeredNic>(&mut self, nic: &mut N) -> Result<bool, N::Error> {
        let (by, queues) = (self.wanted.by, self.queues);
        self.by = Some(by);

        let queue_of = |entry: u16| cleartext_queue(entry.into(), queues);
        let hashed = set_rss(nic, queues, &by.key(queues), queue_of)?;
        Ok(hashed != holdfast_ike::EspKinds::default())
    }
}
