//! Dual-stack addressing for the simulation: every IPv4 address has an IPv6 address that ends in
//! the same 32 bits.

use holdfast_ipsec::{AddressRange, TrafficSelector};
use std::net::{Ipv4Addr, Ipv6Addr};

const NETWORK: u128 = 0xfd77 << 112;

/// Returns the IPv6 address that, in the simulation, corresponds to an IPv4 address.
pub(super) const fn v6_of(address: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(NETWORK | address.to_bits() as u128)
}

/// Returns the IPv4 address that, in the simulation, corresponds to an IPv6 address.
pub(super) const fn v4_of(address: Ipv6Addr) -> Ipv4Addr {
    // The last 32 of 128 bits.
    Ipv4Addr::from_bits(address.to_bits() as u32)
}

/// Returns a selector for all traffic of the IPv6 prefix that corresponds to an IPv4 prefix.
pub(super) fn select_v6(address: Ipv4Addr, length: u8) -> TrafficSelector {
    let length = length.saturating_add(96);
    TrafficSelector::any_of(AddressRange::prefix_v6(v6_of(address), length))
}
