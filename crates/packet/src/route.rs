//! The routes of a machine whose kernel shares an interface with the gateway.

use std::fmt;
use std::net::IpAddr;

/// The place to which a route leads, as seen from the shared interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextHop {
    /// The destination is a neighbour on the shared interface.
    OnLink,
    /// A router on the shared interface.
    Router(IpAddr),
    /// The destination is an address of the machine.
    Local,
    /// Another interface or subnet, to which the kernel must forward.
    Kernel,
    /// The destination is closed to peers.
    Closed,
    /// The machine uses another VPN, which peers may neither enter nor bypass.
    OtherVpn,
}

/// A route of the machine. The IPv4 default route is not among them, because the configuration has
/// its router.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MachineRoute {
    /// The first address of the destination.
    pub network: IpAddr,
    /// The prefix length of the destination.
    pub length: u8,
    /// The place to which the route leads.
    pub next_hop: NextHop,
}

impl MachineRoute {
    /// Returns the distance between the destination's first and last address.
    #[inline]
    #[must_use]
    pub fn span(&self) -> u128 {
        span(self.network, self.length)
    }

    /// Returns the destination's first and last address as numbers.
    #[must_use]
    pub fn ends(&self) -> (u128, u128) {
        let first = bits(self.network);
        (first, first | self.span())
    }

    /// Returns whether the destination contains `address`.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        address.is_ipv4() == self.network.is_ipv4()
            && (bits(address) ^ bits(self.network)) <= self.span()
    }
}

/// Returns the distance between the first and the last address of the prefix `address`/`length`.
#[inline]
#[must_use]
pub fn span(address: IpAddr, length: u8) -> u128 {
    match address {
        IpAddr::V4(_) => u32::MAX.checked_shr(length.into()).unwrap_or(0).into(),
        IpAddr::V6(_) => u128::MAX.checked_shr(length.into()).unwrap_or(0),
    }
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

impl fmt::Display for MachineRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.network, self.length)
    }
}
