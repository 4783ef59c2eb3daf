//! The translation of inside addresses to those that a partner dictates (`map_local`).
//!
//! The partner negotiates and uses only the translated addresses. The inside addresses of every
//! entry are hidden from it, so each inside host has exactly one address in the tunnel.

use crate::{AddressRange, PrefixMap, TrafficSelector};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// A stateful translation of many inside addresses to one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ManyToOne {
    /// The IPv4 addresses on the inside.
    pub inside: AddressRange,
    /// The address that the partner sees.
    pub address: Ipv4Addr,
}

/// The translations of inside addresses for one connection. Clones share their memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalMaps(Option<Arc<Entries>>);

#[derive(Debug, PartialEq, Eq)]
struct Entries {
    one_to_one: Vec<PrefixMap>,
    many_to_one: Vec<ManyToOne>,
}

impl LocalMaps {
    /// Combines translations of both kinds. In `one_to_one`, `peer` is the prefix that the partner
    /// sees, and `mapped` is the inside prefix, which is taken out of the `many_to_one` entries.
    #[must_use]
    pub fn new(mut one_to_one: Vec<PrefixMap>, many_to_one: &[ManyToOne]) -> Self {
        if one_to_one.is_empty() && many_to_one.is_empty() {
            return Self(None);
        }
        let rest = many_to_one.iter().flat_map(|entry| {
            let parts = without(entry.inside, one_to_one.iter().map(|it| it.mapped));
            parts.into_iter().map(|inside| ManyToOne { inside, ..*entry })
        });
        let mut many_to_one: Vec<_> = rest.collect();
        many_to_one.sort_unstable();
        one_to_one.sort_unstable();
        Self(Some(Arc::new(Entries { one_to_one, many_to_one })))
    }

    /// Returns whether no address is translated.
    #[must_use]
    #[inline]
    pub const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the stateless translations.
    #[must_use]
    #[inline]
    pub fn one_to_one(&self) -> &[PrefixMap] {
        self.0.as_ref().map_or(&[], |it| &it.one_to_one)
    }

    /// Returns the stateful translations.
    #[must_use]
    #[inline]
    pub fn many_to_one(&self) -> &[ManyToOne] {
        self.0.as_ref().map_or(&[], |it| &it.many_to_one)
    }

    /// Returns the inside address for an address that the partner uses, if it is mapped one-to-one.
    #[must_use]
    pub fn to_inside(&self, address: IpAddr) -> Option<IpAddr> {
        self.one_to_one().iter().find_map(|map| map.to_mapped(address))
    }

    /// Returns the address that the partner sees for an inside address that is mapped one-to-one.
    #[must_use]
    pub fn to_peer(&self, inside: IpAddr) -> Option<IpAddr> {
        self.one_to_one().iter().find_map(|map| map.to_peer(inside))
    }

    /// Returns the address that the partner sees for an inside address that is mapped many-to-one.
    #[must_use]
    #[inline]
    pub fn shared_address(&self, inside: IpAddr) -> Option<Ipv4Addr> {
        self.many_to_one().iter().find(|it| it.inside.contains(inside)).map(|it| it.address)
    }

    /// Returns whether an address that the partner uses stands for many inside addresses.
    #[must_use]
    pub fn is_shared(&self, address: IpAddr) -> bool {
        self.many_to_one().iter().any(|it| address == it.address)
    }

    /// Returns whether the partner must not send to `address`, because it knows that inside host
    /// under another address.
    #[must_use]
    pub fn hides(&self, address: IpAddr) -> bool {
        self.inside().any(|it| it.contains(address)) && !self.seen().any(|it| it.contains(address))
    }

    /// Returns the translated ranges with their inside addresses.
    pub fn inside(&self) -> impl Iterator<Item = AddressRange> {
        let many = self.many_to_one().iter().map(|it| it.inside);
        self.one_to_one().iter().map(|it| it.mapped).chain(many)
    }

    /// Returns the translated ranges as the partner sees them. A shared address may repeat.
    pub fn seen(&self) -> impl Iterator<Item = AddressRange> {
        let many = self.many_to_one().iter().map(|it| AddressRange::only(it.address.into()));
        self.one_to_one().iter().map(|it| it.peer).chain(many)
    }

    /// Returns the inside addresses for which the local selectors of a tunnel stand.
    #[must_use]
    pub fn inside_selectors(&self, selectors: &[TrafficSelector]) -> Vec<TrafficSelector> {
        let mut result = Vec::with_capacity(selectors.len());
        for selector in selectors {
            let range = selector.addresses;
            let shifted = self.one_to_one().iter().filter_map(|map| {
                let (first, last) = map.peer.intersect(&range)?.ends();
                let difference = map.peer.ends().0 ^ map.mapped.ends().0;
                Some(with_ends(range, first ^ difference, last ^ difference))
            });
            // The translation may choose any port, so a selector for some ports cannot carry it.
            let is_selected = |it: &&ManyToOne| {
                selector.ports == (0, u16::MAX) && range.contains(it.address.into())
            };
            let shared = self.many_to_one().iter().filter(is_selected).map(|it| it.inside);
            let kept = without(range, self.inside().chain(self.seen()));
            let parts = shifted.chain(shared).chain(kept);
            result.extend(parts.map(|addresses| TrafficSelector { addresses, ..*selector }));
        }
        result
    }
}

/// Returns the parts of `range` that are in none of the `holes`.
fn without(range: AddressRange, holes: impl Iterator<Item = AddressRange>) -> Vec<AddressRange> {
    let mut holes: Vec<_> = holes.filter_map(|it| Some(it.intersect(&range)?.ends())).collect();
    holes.sort_unstable();
    let ((mut next, last), mut parts) = (range.ends(), Vec::new());
    for (from, to) in holes {
        if next < from {
            parts.push(with_ends(range, next, from - 1));
        }
        if to == last {
            return parts;
        }
        next = next.max(to + 1);
    }
    parts.push(with_ends(range, next, last));
    parts
}

/// Returns the range from `first` to `last` in the IP version of `like`.
pub(crate) fn with_ends(like: AddressRange, first: u128, last: u128) -> AddressRange {
    match like {
        AddressRange::V4(..) => AddressRange::V4((first as u32).into(), (last as u32).into()),
        AddressRange::V6(..) => AddressRange::V6(first.into(), last.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn host(last: u8) -> Ipv4Addr {
        Ipv4Addr::new(255, 255, 255, last)
    }

    proptest! {
        #[test]
        fn inside_selectors_hold_exactly_the_hosts_whose_translation_is_selected(
            [a, b, inside, seen, many, shared] in any::<[u8; 6]>(),
        ) {
            let prefix = |last, length| TrafficSelector::prefix(host(last), length).addresses;
            let one = PrefixMap { peer: prefix(seen, 28), mapped: prefix(inside, 28) };
            let many = ManyToOne { inside: prefix(many, 26), address: host(shared) };
            let maps = LocalMaps::new(vec![one], &[many]);
            let selector = TrafficSelector::range(host(a.min(b)), host(a.max(b)));
            let found = maps.inside_selectors(&[selector]);
            for address in (0..=255).map(|last| IpAddr::from(host(last))) {
                let is_taken = one.peer.contains(address) || address == many.address;
                let in_tunnel = one.to_peer(address)
                    .or(many.inside.contains(address).then_some(many.address.into()))
                    .or((!is_taken).then_some(address));
                let expected = in_tunnel.is_some_and(|it| selector.addresses.contains(it));
                let count = found.iter().filter(|it| it.addresses.contains(address)).count();
                prop_assert_eq!(count, usize::from(expected), "{}", address);
            }
        }
    }
}
