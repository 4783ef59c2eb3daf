//! Placement of a Child SA on the worker that receives its ESP packets through receive side scaling
//! (RSS).
//!
//! Most NICs cannot choose a queue by the SPI, but the SPI can be chosen to fit the NIC. Every
//! member programs its NIC with the key [`STANDARD_KEY`] and a redirection table that maps a hash to the
//! queue `hash % queues`. The low bits of an inbound SPI select its worker in the same way. If they
//! equal the low bits of the outer headers' hash, packets need no hand-off between workers.
//!
//! A wrong prediction costs only that hand-off, because the workers always check the SPI.
//!
//! A new IKE SA from another address or NAT port may get another worker, which does not know the
//! flows of the peer. The hash places them again, so those on a draining target move.

use holdfast_ipsec::{Encapsulation, Spi};
use holdfast_packet::rss::{STANDARD_KEY, toeplitz};
use std::net::IpAddr;

use crate::Ike;
use crate::addressing::nat::{Nat, address_bytes};
use crate::context::Settings;
use crate::sa::{ChildPhase, IkeSa, Path};

/// A set of ESP packet types, by encapsulation and IP version. Arrays have IPv4 first and IPv6
/// second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EspKinds {
    /// Whether the set of ESP packet types includes plain ESP (IP protocol 50), for IPv4 and for
    /// IPv6.
    pub plain: [bool; 2],
    /// Whether the set of ESP packet types includes ESP in UDP (RFC 3948), for IPv4 and for IPv6.
    pub in_udp: [bool; 2],
}

impl EspKinds {
    const fn contains(self, remote: IpAddr, encapsulation: Encapsulation) -> bool {
        let [v4, v6] =
            if matches!(encapsulation, Encapsulation::Esp) { self.plain } else { self.in_udp };
        if remote.is_ipv4() { v4 } else { v6 }
    }
}

/// The kinds of ESP that the outside NIC's driver has promised to deliver to a predictable worker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EspSteering {
    /// The kinds that flow rules steer by their SPI.
    pub by_spi: EspKinds,
    /// The kinds that are steered by their RSS hash under [`STANDARD_KEY`]. Child SAs of these kinds are
    /// placed on the worker that the hash selects, and all others are spread evenly.
    pub by_hash: EspKinds,
}

impl EspSteering {
    /// Returns the RSS hash of a packet with these addresses and UDP ports, each with the source
    /// first.
    #[must_use]
    pub fn hash(addresses: [IpAddr; 2], ports: Option<[u16; 2]>) -> u32 {
        let mut input = addresses.map(address_bytes).concat();
        input.extend(ports.into_iter().flatten().flat_map(u16::to_be_bytes));
        toeplitz(&STANDARD_KEY, &input)
    }
}

impl Settings {
    /// Returns the RSS hash that the NIC computes for ESP on this path. Returns `None` if the NIC
    /// does not choose the receive queue for such packets by that hash, or if the number of workers
    /// is not a power of two.
    pub(crate) fn rss_hash(&self, path: Path, nat: Nat) -> Option<u32> {
        let remote = path.remote.ip();
        let encapsulation = path.encapsulation(nat, self.config.nat_traversal_port);
        let ports = match encapsulation {
            Encapsulation::Esp => None,
            Encapsulation::Udp { local_port, remote_port } => Some([remote_port, local_port]),
        };
        let is_hashed = self.config.steering.by_hash.contains(remote, encapsulation);
        // Unless the worker count is a power of two, the low bits of a hash may not be a valid
        // worker index.
        (is_hashed && self.config.workers.is_power_of_two())
            .then(|| EspSteering::hash([remote, self.config.local_end(path).ip()], ports))
    }
}

impl Ike {
    /// Returns whether the NIC should deliver the packets of a Child SA to that SA's worker.
    #[must_use]
    pub fn is_steered(&self, spi: Spi) -> bool {
        let (Some(sa), config) = (self.sas.of_child(spi), &self.settings.config) else {
            return false;
        };
        let encapsulation = sa.path.encapsulation(sa.nat, config.nat_traversal_port);
        let hash = self.settings.rss_hash(sa.path, sa.nat);
        config.steering.by_spi.contains(sa.path.remote.ip(), encapsulation)
            || hash.is_some_and(|hash| (hash ^ spi.get()) & self.settings.worker_mask() == 0)
    }
}

impl IkeSa {
    /// Returns the RSS hash by which a new Child SA's worker is chosen, if the IKE SA has no other
    /// Child SA except `replaced`. Multiple Child SAs of one peer all reach the same NIC queue, but
    /// are better spread over the workers: passing packets to another worker costs less than
    /// sharing one CPU.
    pub(crate) fn hash_of_only_child(
        &self,
        settings: &Settings,
        replaced: Option<Spi>,
    ) -> Option<u32> {
        let mut in_use = self.children.iter().filter(|(_, it)| it.phase == ChildPhase::Installed);
        let hash = settings.rss_hash(self.path, self.nat);
        hash.filter(|_| in_use.all(|(spi, _)| Some(*spi) == replaced))
    }
}
