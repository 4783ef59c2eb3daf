//! A set of IP addresses that is cheap to publish to the workers.

use crate::nodes::punt::bits_of;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// A set of IPv4 and IPv6 addresses. Clones share their memory until one changes, and neighbouring
/// addresses share a bitmap, so a change to a full /16 copies only 512 entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AddressSet(Arc<BTreeMap<u128, u128>>);

impl AddressSet {
    /// Returns whether `address` is in the set.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        let (key, bit) = place_of(address);
        self.0.get(&key).is_some_and(|bitmap| bitmap & bit != 0)
    }

    /// Adds or removes an address.
    pub fn set(&mut self, address: IpAddr, is_member: bool) {
        let ((key, bit), bitmaps) = (place_of(address), Arc::make_mut(&mut self.0));
        let bitmap = bitmaps.entry(key).or_default();
        *bitmap = if is_member { *bitmap | bit } else { *bitmap & !bit };
        if *bitmap == 0 {
            bitmaps.remove(&key);
        }
    }
}

const fn place_of(address: IpAddr) -> (u128, u128) {
    let (bits, width) = (bits_of(address), u128::BITS as u128);
    (bits / width, 1 << (bits % width))
}
