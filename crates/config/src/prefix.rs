//! Parses network prefixes: IPv4 prefixes for networks, and IPv4 or IPv6 prefixes for traffic
//! selectors.

use super::read::text;
use holdfast_datapath::Prefix as Network;
use holdfast_ipsec::AddressRange;
pub use holdfast_options::reach::length_v4;
use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::str::FromStr;
use toml::de::DeValue;

/// An IPv4 prefix, or a single address (length 32).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Prefix {
    address: Ipv4Addr,
    length: u8,
}

impl Prefix {
    /// Returns the /32 prefix of one address.
    #[must_use]
    pub const fn host(address: Ipv4Addr) -> Self {
        Self { address, length: 32 }
    }

    /// Returns the prefix of this length that contains `address`.
    pub(crate) fn around(address: Ipv4Addr, length: u8) -> Self {
        let whole = Self { address, length: length.min(32) };
        Self { address: Ipv4Addr::from_bits(address.to_bits() & whole.mask()), ..whole }
    }

    /// Returns the first address of the prefix.
    #[must_use]
    pub const fn address(self) -> Ipv4Addr {
        self.address
    }

    /// Returns the prefix length, from 0 to 32.
    #[must_use]
    pub const fn length(self) -> u8 {
        self.length
    }

    /// Returns the last address of the prefix.
    #[must_use]
    pub fn last(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.address.to_bits() | !self.mask())
    }

    /// Returns whether the prefix contains `address`.
    #[must_use]
    pub fn contains(self, address: Ipv4Addr) -> bool {
        address.to_bits() & self.mask() == self.address.to_bits()
    }

    fn mask(self) -> u32 {
        u32::MAX.checked_shl(32 - u32::from(self.length)).unwrap_or(0)
    }
}

impl FromStr for Prefix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let form = || format!("{text:?} is not a prefix such as 192.0.2.0/24");
        let (address, length) = text.split_once('/').unwrap_or((text, "32"));
        let address: Ipv4Addr = address.parse().map_err(|_| form())?;
        let length = length_v4(length).ok_or_else(form)?;
        let prefix = Self { address, length };
        let first = Ipv4Addr::from_bits(address.to_bits() & prefix.mask());
        if first == address {
            Ok(prefix)
        } else {
            Err(format!("{text:?} has host bits set; did you mean {first}/{length}?"))
        }
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.length)
    }
}

/// Parses an IPv6 prefix.
///
/// # Errors
/// Returns a message that describes the mistake and suggests a correct form.
pub(super) fn network_v6(value: &DeValue<'_>) -> Result<Network, String> {
    let text = text(value)?;
    match addresses(&text)? {
        // What the first and the last address have in common is the prefix; 128 bits at most.
        AddressRange::V6(first, last) => {
            let length = (first.to_bits() ^ last.to_bits()).leading_zeros() as u8;
            Ok(Network { address: first.into(), length })
        }
        AddressRange::V4(..) => {
            Err(format!("{text:?} is not an IPv6 prefix such as 2001:db8::/64"))
        }
    }
}

/// Parses an IPv4 or IPv6 prefix, or a single address, into an address range.
///
/// # Errors
/// Returns a message that describes the mistake and suggests a correct form.
pub(super) fn addresses(text: &str) -> Result<AddressRange, String> {
    if !text.contains(':') {
        let prefix: Prefix = text.parse()?;
        return Ok(AddressRange::V4(prefix.address(), prefix.last()));
    }
    let form = || format!("{text:?} is not a prefix such as 2001:db8:1::/64");
    let (address, length) = text.split_once('/').unwrap_or((text, "128"));
    let address: Ipv6Addr = address.parse().map_err(|_| form())?;
    let length: u8 = length.parse().ok().filter(|length| *length <= 128).ok_or_else(form)?;
    match AddressRange::prefix_v6(address, length) {
        AddressRange::V6(first, _) if first != address => {
            Err(format!("{text:?} has host bits set; did you mean {first}/{length}?"))
        }
        range => Ok(range),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_contains_its_first_and_last_address_and_no_other() {
        let prefix: Prefix = "192.0.2.64/26".parse().unwrap();
        assert!(prefix.contains([192, 0, 2, 64].into()));
        assert!(prefix.contains(prefix.last()));
        assert_eq!(prefix.last(), Ipv4Addr::new(192, 0, 2, 127));
        assert!(!prefix.contains([192, 0, 2, 63].into()));
        assert!(!prefix.contains([192, 0, 2, 128].into()));
    }

    #[test]
    fn the_default_route_and_a_single_address_parse_as_prefixes() {
        let all: Prefix = "0.0.0.0/0".parse().unwrap();
        assert!(all.contains([203, 0, 113, 9].into()));
        let one: Prefix = "10.0.0.1".parse().unwrap();
        assert_eq!(one, Prefix::host([10, 0, 0, 1].into()));
        assert_eq!(one.to_string(), "10.0.0.1/32");
    }

    #[test]
    fn configured_traffic_selectors_accept_ipv4_and_ipv6_prefixes() {
        let network = AddressRange::prefix_v6("fd77::".parse().unwrap(), 64);
        assert_eq!(addresses("fd77::/64"), Ok(network));
        let host = "fd77::10".parse().unwrap();
        assert_eq!(addresses("fd77::10"), Ok(AddressRange::V6(host, host)));
        let v4 = AddressRange::V4([10, 0, 0, 0].into(), [10, 255, 255, 255].into());
        assert_eq!(addresses("10.0.0.0/8"), Ok(v4));
        assert_eq!(addresses("10.0.0.0/255.0.0.0"), Ok(v4), "as routers write it");
        assert!(addresses("10.0.0.0/255.0.255.0").is_err());
        assert!(addresses("fd77::10/64").unwrap_err().contains("did you mean fd77::/64?"));
        assert!(addresses("fd77::/129").is_err() && addresses("fd77::x").is_err());
    }

    #[test]
    fn a_prefix_with_host_bits_is_refused_with_a_suggestion() {
        let error = "192.0.2.7/24".parse::<Prefix>().unwrap_err();
        assert!(error.contains("192.0.2.0/24"), "{error}");
        assert!("192.0.2.0/33".parse::<Prefix>().is_err());
        assert!("elsewhere/8".parse::<Prefix>().is_err());
    }
}
