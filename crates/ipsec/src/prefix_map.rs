//! One-to-one translation of a peer's network, so that peers with overlapping networks can connect
//! at the same time.

use crate::local_maps::with_ends;
use crate::{AddressRange, TrafficSelector};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A stateless translation between two prefixes of the same IP version and length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PrefixMap {
    /// The prefix that the peer uses inside its tunnel.
    pub peer: AddressRange,
    /// The prefix under which targets, inside hosts and other peers see the peer's addresses.
    pub mapped: AddressRange,
}

impl PrefixMap {
    /// Translates an address of the peer. Returns `None` if it is outside the peer's prefix.
    #[must_use]
    #[inline]
    pub fn to_mapped(&self, address: IpAddr) -> Option<IpAddr> {
        translate(address, &self.peer, &self.mapped)
    }

    /// Translates a mapped address back. Returns `None` if it is outside the mapped prefix.
    #[must_use]
    #[inline]
    pub fn to_peer(&self, address: IpAddr) -> Option<IpAddr> {
        translate(address, &self.mapped, &self.peer)
    }
}

/// Replaces the prefix `from` of an address with the prefix `to`.
#[inline]
fn translate(address: IpAddr, from: &AddressRange, to: &AddressRange) -> Option<IpAddr> {
    match (address, from, to) {
        _ if !from.contains(address) => None,
        (IpAddr::V4(address), AddressRange::V4(from, _), AddressRange::V4(to, _)) => {
            Some(Ipv4Addr::from_bits(address.to_bits() ^ from.to_bits() ^ to.to_bits()).into())
        }
        (IpAddr::V6(address), AddressRange::V6(from, _), AddressRange::V6(to, _)) => {
            Some(Ipv6Addr::from_bits(address.to_bits() ^ from.to_bits() ^ to.to_bits()).into())
        }
        _ => None,
    }
}

/// Returns a peer's selectors with the addresses that the inside network sees, in the same order.
///
/// A selector that is only partly mapped is split, and its other parts keep their addresses. The
/// peer prefixes of `maps` must be disjoint.
#[must_use]
pub fn mapped_selectors(maps: &[PrefixMap], selectors: &[TrafficSelector]) -> Vec<TrafficSelector> {
    let mut maps = maps.to_vec();
    maps.sort_unstable();
    let mut result = Vec::with_capacity(selectors.len());
    for selector in selectors {
        let mut push = |first: u128, last: u128| {
            let addresses = with_ends(selector.addresses, first, last);
            result.push(TrafficSelector { addresses, ..*selector });
        };
        let (first, last) = selector.addresses.ends();
        // The first address that no part covers yet, or `None` after the selector's last address.
        let mut next = Some(first);
        for map in &maps {
            let Some(common) = map.peer.intersect(&selector.addresses) else { continue };
            let (from, to) = common.ends();
            if let Some(next) = next.filter(|next| *next < from) {
                push(next, from - 1);
            }
            let difference = map.peer.ends().0 ^ map.mapped.ends().0;
            push(from ^ difference, to ^ difference);
            next = (to < last).then(|| to + 1);
        }
        if let Some(next) = next {
            push(next, last);
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn map(peer: [u8; 4], mapped: [u8; 4], length: u8) -> PrefixMap {
        let prefix = |address: [u8; 4]| TrafficSelector::prefix(address.into(), length).addresses;
        PrefixMap { peer: prefix(peer), mapped: prefix(mapped) }
    }

    #[test]
    fn prefix_map_keeps_the_host_part_and_ignores_other_addresses() {
        let map = map([192, 168, 1, 0], [10, 201, 7, 0], 24);
        let (peer, mapped) = (IpAddr::from([192, 168, 1, 255]), IpAddr::from([10, 201, 7, 255]));
        assert_eq!((map.to_mapped(peer), map.to_peer(mapped)), (Some(mapped), Some(peer)));
        assert_eq!((map.to_mapped(mapped), map.to_peer(peer)), (None, None));
        assert_eq!(map.to_mapped(Ipv6Addr::from_bits(0xc0a8_0101).into()), None);
    }

    #[test]
    fn ipv6_prefix_at_the_end_of_the_address_space_is_mapped() {
        let prefix = |text: &str, length| AddressRange::prefix_v6(text.parse().unwrap(), length);
        let map = PrefixMap { peer: prefix("ffff::", 16), mapped: prefix("fd00::", 16) };
        assert_eq!(map.to_mapped("ffff::9".parse().unwrap()), "fd00::9".parse().ok());
        let selectors = mapped_selectors(&[map], &[TrafficSelector::any_of(prefix("fffe::", 15))]);
        assert_eq!(selectors, [prefix("fffe::", 16), map.mapped].map(TrafficSelector::any_of));
    }

    proptest! {
        #[test]
        fn mapped_selectors_contain_each_translated_address_once(a: u8, b: u8) {
            let maps = [map([10, 0, 0, 128], [10, 2, 0, 0], 26), map([10, 0, 0, 16], [10, 1, 0, 32], 28)];
            let (first, last) = (a.min(b), a.max(b));
            let addresses = AddressRange::V4([10, 0, 0, first].into(), [10, 0, 0, last].into());
            let selector = TrafficSelector { protocol: 6, ports: (80, 81), addresses };
            let parts = mapped_selectors(&maps, &[selector]);
            prop_assert!(parts.iter().all(|it| (it.protocol, it.ports) == (6, (80, 81))));
            let count: u128 = parts.iter().map(|it| it.addresses.span() + 1).sum();
            prop_assert_eq!(count, addresses.span() + 1);
            for address in (first..=last).map(|it| IpAddr::from([10, 0, 0, it])) {
                let seen = maps.iter().find_map(|it| it.to_mapped(address)).unwrap_or(address);
                prop_assert_eq!(parts.iter().filter(|it| it.addresses.contains(seen)).count(), 1);
            }
        }
    }
}
