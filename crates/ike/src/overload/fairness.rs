//! Tables, queues and per-second budgets that no single source can exhaust.
//!
//! All three follow one rule: a source is limited only once it holds as much as is still free. A
//! single source therefore gets half of a resource, and the other half stays available to all other
//! sources.
//!
//! A [`Source`] has two levels. Sites are compared first, and then the networks within a site. The
//! holder of an IPv6 /48 thus counts once, however many /64s it uses, and cannot lock out a
//! neighbor in the same /48 either.

mod queue;
mod rate;
mod table;
#[cfg(test)]
mod tests;

use std::net::IpAddr;

pub use queue::FairQueue;
pub(crate) use rate::FairRate;
pub use table::FairTable;

/// The sender (an address, an IPv6 network or an authenticated peer) that is charged for a table
/// entry or for work, so that limited resources are shared fairly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Source {
    site: Site,
    network: u64,
}

/// The group of senders that counts as one when resources are shared: an IPv4 address, an IPv6 /48,
/// an authenticated identity, or all unverified senders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Site {
    Unverified,
    /// The senders at one IPv4 address, which count as one when resources are shared.
    V4(u64),
    /// The senders in one IPv6 /48, which count as one when resources are shared.
    V6(u64),
    /// The peers with one authenticated identity, given as a hash, which count as one when
    /// resources are shared.
    Peer(u64),
}

impl Source {
    /// The rate-limiting account of all senders whose address may be spoofed. They share one
    /// account, so the real owner of an address is never charged.
    pub const UNVERIFIED: Self = Self { site: Site::Unverified, network: 0 };

    /// Returns the rate-limiting account of a sender that has shown that it receives packets at
    /// `address`.
    #[must_use]
    pub const fn verified(address: IpAddr) -> Self {
        let network = network_of(address);
        let site = if address.is_ipv4() { Site::V4(network) } else { Site::V6(network >> 16) };
        Self { site, network }
    }

    /// Returns the rate-limiting account of an authenticated peer, given the hash of its identity.
    /// Devices that share an identity are told apart by their addresses.
    pub(crate) const fn peer(identity: u64, address: IpAddr) -> Self {
        Self { site: Site::Peer(identity), network: network_of(address) }
    }
}

/// Returns the network by which a sender is rate-limited: its IPv4 address or its IPv6 /64.
const fn network_of(address: IpAddr) -> u64 {
    match address {
        IpAddr::V4(address) => address.to_bits() as u64,
        IpAddr::V6(address) => (address.to_bits() >> 64) as u64,
    }
}
