//! Parses and checks `further_common`: additional common addresses (cluster VIPs), each with its
//! own network and next hop.

use super::read::Problems;
use super::{Addresses, Traffic};
use holdfast_api::quoted;
use holdfast_datapath::{FurtherCommon, Prefix};
use std::net::IpAddr;
use std::str::FromStr;

/// The maximum number of additional common addresses (cluster VIPs). Workers search them linearly.
pub(crate) const ADDITIONAL_VIPS_MAX: usize = 32;

/// An additional common address as written in the file: `203.0.113.100/24 via 203.0.113.1`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AdditionalVip {
    /// The additional virtual IP address of the cluster that peers connect to.
    pub address: IpAddr,
    /// The prefix length of an additional cluster VIP's network. `None` selects the network of the
    /// primary VIP.
    length: Option<u8>,
    /// The gateway of an additional cluster VIP's network. With `None`, a VIP without a prefix
    /// length uses the gateway of the primary VIP, and any other has no gateway.
    gateway: Option<IpAddr>,
}

/// The description of the expected syntax of an additional virtual IP address, for error messages.
pub(super) const ADDITIONAL_VIP_SYNTAX: &str = "an IP address such as \"203.0.113.100\" or, with its own network and router, \"203.0.113.100/24 via 203.0.113.1\"";

/// The error for a string that is not a valid entry of `further_common`, the list of additional
/// virtual IP addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ParseAdditionalVipError;

impl FromStr for AdditionalVip {
    type Err = ParseAdditionalVipError;

    fn from_str(text: &str) -> Result<Self, ParseAdditionalVipError> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let (own, gateway) = match words[..] {
            [own] => (own, None),
            [own, "via", gateway] => {
                (own, Some(gateway.parse().map_err(|_| ParseAdditionalVipError)?))
            }
            _ => return Err(ParseAdditionalVipError),
        };
        let network = holdfast_options::prefix::parse(own).ok_or(ParseAdditionalVipError)?;
        let length = own.contains('/').then_some(network.prefix_len());
        Ok(Self { address: network.addr(), length, gateway })
    }
}

impl AdditionalVip {
    /// Returns an additional cluster VIP with its network and next hop. Omitted parts are taken
    /// from `first`, the network and next hop of the primary VIP of the same IP version.
    #[must_use]
    pub fn resolve(&self, first: (Prefix, Option<IpAddr>)) -> FurtherCommon {
        let (prefix, gateway) = match self.length {
            Some(length) => (Prefix { address: self.address, length }, self.gateway),
            None => (first.0, self.gateway.or(first.1)),
        };
        FurtherCommon { address: self.address, prefix, gateway }
    }
}

impl Addresses {
    /// Returns the cluster-wide outside network of an IP version, and its next hop.
    fn primary_network(&self, is_ipv6: bool) -> Option<(Prefix, Option<IpAddr>)> {
        if is_ipv6 {
            return self.outside_ipv6.map(|own| (own.prefix, own.gateway.map(IpAddr::from)));
        }
        let network = Prefix {
            address: self.outside_prefix.addr().into(),
            length: self.outside_prefix.prefix_len(),
        };
        Some((network, self.outside_gateway.map(IpAddr::from)))
    }

    /// Returns every outside network that all members share, with the next hop beyond it.
    pub(super) fn outside_networks(&self) -> impl Iterator<Item = (Prefix, Option<IpAddr>)> {
        let further = self.additional_vips.iter().filter_map(|further| {
            let resolved = further.resolve(self.primary_network(further.address.is_ipv6())?);
            Some((resolved.prefix, resolved.gateway))
        });
        [false, true].into_iter().filter_map(|is_ipv6| self.primary_network(is_ipv6)).chain(further)
    }

    /// Returns all common addresses, at which peers reach the cluster.
    pub fn common_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let first_v6 = self.outside_ipv6.map(|own| own.common.into());
        let first = std::iter::once(self.common.into()).chain(first_v6);
        first.chain(self.additional_vips.iter().map(|further| further.address))
    }
}

/// Checks the additional common addresses, and that connections refer only to existing common
/// addresses.
pub(super) fn check(config: &Traffic, at: usize, connections: &[usize], to: &Problems<'_>) {
    let addresses = &config.addresses;
    let inside = [Some(addresses.inside.into()), addresses.ipv6.map(|own| own.inside.into())];
    for further in &addresses.additional_vips {
        let own = further.address;
        let times = addresses.common_addresses().filter(|other| *other == own).count();
        if times > 1 || inside.contains(&Some(own)) {
            let what = format!(
                "{own} in further_common is already a common address or the inside address"
            );
            let remedy = "remove the duplicate from further_common";
            to.add(at, what, remedy);
        }
        let Some(first) = addresses.primary_network(own.is_ipv6()) else {
            let what =
                format!("{own} in further_common is an IPv6 address, but common_ipv6 is not set");
            let remedy =
                "set the first IPv6 address as common_ipv6, together with outside_prefix_ipv6";
            to.add(at, what, remedy);
            continue;
        };
        let FurtherCommon { prefix, gateway, .. } = further.resolve(first);
        if !prefix.contains(own) {
            let what = format!("{own} in further_common is not within the outside network");
            to.add(at, what, "add the prefix length of its network, as in 203.0.113.100/24");
        }
        let is_near = |gateway: IpAddr| {
            let is_link_local = matches!(gateway, IpAddr::V6(it) if it.is_unicast_link_local());
            gateway.is_ipv6() == own.is_ipv6() && (prefix.contains(gateway) || is_link_local)
        };
        if let Some(gateway) = gateway.filter(|gateway| !is_near(*gateway) || *gateway == own) {
            let what = format!(
                "the router {gateway} of {own} in further_common must be another address in the same network"
            );
            to.add(at, what, "correct the address after \"via\"");
        }
    }
    for (connection, offset) in config.connections.iter().zip(connections) {
        if let Some(common) = connection.common
            && !addresses.common_addresses().any(|own| own == common)
            && addresses.shard_at(common).is_none()
        {
            let what = format!(
                "connection {} is restricted to {common}, which is not a common address",
                quoted(&connection.name)
            );
            let remedy = "use an address from common, common_ipv6 or further_common in [addresses]";
            to.add(*offset, what, remedy);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn additional_vip_defaults_to_the_prefix_and_gateway_of_the_first_vip() {
        let network = |text: &str, length| Prefix { address: text.parse().unwrap(), length };
        let gateway = |text: &str| text.parse::<IpAddr>().ok();
        let first = (network("198.51.100.0", 24), gateway("198.51.100.1"));
        for (text, prefix, next) in [
            ("198.51.100.101", first.0, first.1),
            ("198.51.100.101 via 198.51.100.2", first.0, gateway("198.51.100.2")),
            ("203.0.113.100/24", network("203.0.113.100", 24), None),
            (
                "203.0.113.100/255.255.255.0  via 203.0.113.1",
                network("203.0.113.100", 24),
                gateway("203.0.113.1"),
            ),
            ("2001:db8::9/64 via fe80::1", network("2001:db8::9", 64), gateway("fe80::1")),
        ] {
            let read = text.parse::<AdditionalVip>().unwrap().resolve(first);
            assert_eq!((read.prefix, read.gateway), (prefix, next), "{text}");
        }
        for text in [
            "",
            "203.0.113.100/33",
            "203.0.113.100 gw 203.0.113.1",
            "a/24",
            "1.2.3.4 via",
            "::1/129",
        ] {
            assert!(text.parse::<AdditionalVip>().is_err(), "{text}");
        }
    }
}
