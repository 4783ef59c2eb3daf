//! The settings that tie a gateway to its network, which a restore treats specially.

/// The settings that say where on the network a gateway with one interface is.
pub(crate) const PLACEMENT: [&str; 4] = [
    "addresses.common",
    "addresses.moved_by",
    "addresses.outside_prefix",
    "addresses.outside_gateway",
];

/// The settings with further addresses, which fit only the network that they were chosen for.
pub(crate) const FURTHER_ADDRESSES: [&str; 5] = [
    "addresses.common_ipv6",
    "addresses.outside_prefix_ipv6",
    "addresses.outside_gateway_ipv6",
    "addresses.further_common",
    "nat.addresses",
];
