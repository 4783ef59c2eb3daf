//! The addresses of a connection's peers as the inside network sees them.
//!
//! Peers negotiate selectors with their own addresses. Whatever compares the addresses of different
//! connections uses the mapped addresses, so that two peers can use the same network.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv6Addr};

use holdfast_ipsec::{
    AddressRange, PrefixMap, RangeWidths, RankedRange, TrafficSelector, mapped_selectors,
    remote_ranges,
};

use crate::policy::config::Connection;

impl Connection {
    /// Returns the connection's remote traffic selectors as the inside network sees them, that is,
    /// after its prefix NAT.
    #[must_use]
    pub fn mapped_remote_ts(&self) -> Cow<'_, [TrafficSelector]> {
        if self.prefix_maps.is_empty() {
            return Cow::Borrowed(&self.remote_ts);
        }
        Cow::Owned(mapped_selectors(&self.prefix_maps, &self.remote_ts))
    }

    /// Translates ranges of the peer's inner addresses by the connection's prefix NAT. A range that
    /// is only partly translated is split.
    pub(crate) fn mapped_ranges(&self, ranges: Vec<AddressRange>) -> Vec<AddressRange> {
        if self.prefix_maps.is_empty() { ranges } else { translated(&self.prefix_maps, &ranges) }
    }

    /// Returns the connection's remote ranges as the inside network sees them, each with the width
    /// that decides which connection owns its addresses.
    pub fn remote_ranges(&self) -> impl Iterator<Item = RankedRange> {
        remote_ranges(&self.prefix_maps, &self.remote_ts, self.written_widths())
    }

    /// Returns the widths of the pool's ranges as the operator wrote them, if there is a pool.
    #[must_use]
    pub fn written_widths(&self) -> Option<&RangeWidths> {
        self.pool.as_ref().map(|pool| &*pool.widths)
    }
}

fn translated(maps: &[PrefixMap], ranges: &[AddressRange]) -> Vec<AddressRange> {
    let selectors: Vec<_> = ranges.iter().copied().map(TrafficSelector::any_of).collect();
    mapped_selectors(maps, &selectors).iter().map(|selector| selector.addresses).collect()
}

/// Returns the address that follows a range in the order of [`IpAddr`], where IPv6 follows IPv4.
#[must_use]
pub fn address_after(range: &AddressRange) -> Option<IpAddr> {
    match range {
        AddressRange::V4(_, last) => match last.to_bits().checked_add(1) {
            Some(next) => Some(IpAddr::V4(next.into())),
            None => Some(Ipv6Addr::UNSPECIFIED.into()),
        },
        AddressRange::V6(_, last) => Some(IpAddr::V6(last.to_bits().checked_add(1)?.into())),
    }
}
