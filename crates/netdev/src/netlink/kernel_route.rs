//! Reads the kernel's routing tables, for all of Holdfast's programs.

use super::next_hops::{Hop, NextHops};
use super::{DUMP, attribute, exchange, ip_address, message};
use crate::sys::{half_at, word_at};
use crate::{Network, PEER_METRICS};
use std::cmp::Reverse;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The lengths of `rtmsg` and `rtnexthop`.
const HEAD_LEN: usize = 12;
const HOP_LEN: usize = 8;

/// The constants of `linux/rtnetlink.h`.
const RTA_VIA: u16 = 18;
const RTA_NH_ID: u16 = 30;
const RTAX_MTU: u16 = 2;
const RTNH_F_DEAD: u8 = 1;
const RTNH_F_LINKDOWN: u8 = 16;

/// The number of times that routes are read while their nexthop objects keep disappearing.
const READINGS_MAX: usize = 3;

/// A route as the kernel reports it. A multipath route appears once for each next hop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KernelRoute {
    /// The first address of the destination.
    pub address: IpAddr,
    /// The prefix length of the destination.
    pub length: u8,
    /// The number of the routing table.
    pub table: u32,
    /// The metric, of which the lowest wins.
    pub metric: u32,
    /// The interface's index, or 0.
    pub interface: u32,
    /// The router, which can have an IPv6 address even for an IPv4 destination.
    pub router: Option<IpAddr>,
    /// The preferred source address.
    pub source: Option<IpAddr>,
    /// Whether the next hop is dead, or its interface has no link.
    pub is_down: bool,
    pub(crate) kind: u8,
    pub(crate) protocol: u8,
    pub(crate) mtu: Option<u32>,
    pub(crate) is_multipath: bool,
}

impl KernelRoute {
    /// Returns a direct route of the main table.
    #[must_use]
    pub const fn new(address: IpAddr, length: u8, interface: u32) -> Self {
        Self {
            address,
            length,
            table: libc::RT_TABLE_MAIN as u32,
            metric: 0,
            interface,
            router: None,
            source: None,
            is_down: false,
            kind: libc::RTN_UNICAST,
            protocol: libc::RTPROT_BOOT,
            mtu: None,
            is_multipath: false,
        }
    }

    /// Returns the IPv4 and IPv6 routes of all tables, except for the daemon's routes to peers.
    ///
    /// # Errors
    /// Returns the kernel's refusal.
    pub fn all() -> io::Result<Vec<Self>> {
        Self::of_both_families(&[])
    }

    /// Works like [`Self::all`] for the main table alone, so that other tables cost no time.
    ///
    /// # Errors
    /// Returns the kernel's refusal.
    pub fn all_in_main() -> io::Result<Vec<Self>> {
        let table = u32::from(libc::RT_TABLE_MAIN).to_ne_bytes();
        let mut all = Self::of_both_families(&[(libc::RTA_TABLE, &table[..])])?;

        // A kernel before Linux 4.20 ignores the filter.
        all.retain(Self::is_main);
        Ok(all)
    }

    fn of_both_families(filter: &[(u16, &[u8])]) -> io::Result<Vec<Self>> {
        let mut all = Self::dump(libc::AF_INET, filter)?;
        all.extend(Self::dump(libc::AF_INET6, filter)?);
        all.retain(|it| !PEER_METRICS.contains(&it.metric));
        Ok(all)
    }

    /// Returns the route that the machine's own packets to `host` take, according to all routing
    /// rules, or `None` if the host is unreachable. No packet is sent.
    #[must_use]
    pub fn to(host: Ipv4Addr) -> Option<Self> {
        Self::to_any(host.into())
    }

    /// Works like [`Self::to`] for a host of either IP version.
    pub(crate) fn to_any(host: IpAddr) -> Option<Self> {
        let (head, address) = match host {
            IpAddr::V4(host) => (head(libc::AF_INET, 32), host.octets().to_vec()),
            IpAddr::V6(host) => (head(libc::AF_INET6, 128), host.octets().to_vec()),
        };
        let request = message(libc::RTM_GETROUTE, 0, &head, &[(libc::RTA_DST, &address[..])]);
        Self::parse(exchange(&request).ok()?.first()?)
    }

    /// Returns the network to which the route leads.
    #[must_use]
    pub fn destination(&self) -> Network {
        Network::new(self.address, self.length).unwrap_or(Network::from(self.address))
    }

    /// Returns the unicast routes towards `host`: first the route that the machine takes, and then those
    /// of the main table, the best first. The latter also exist if the machine has that address itself.
    #[must_use]
    pub fn towards(host: Ipv4Addr) -> Vec<Self> {
        let mut around = Self::all_in_main().unwrap_or_default();
        around.retain(|it| it.destination().contains(&IpAddr::V4(host)));
        around.sort_by_key(|it| (Reverse(it.length), it.metric));

        Self::to(host).into_iter().chain(around).filter(Self::is_unicast).collect()
    }

    /// Returns whether the route is in the main table.
    #[must_use]
    pub const fn is_main(&self) -> bool {
        self.table == libc::RT_TABLE_MAIN as u32
    }

    /// Returns whether the route sends packets to other hosts, unlike a local or a blackhole route.
    #[must_use]
    pub const fn is_unicast(&self) -> bool {
        self.kind == libc::RTN_UNICAST
    }

    /// Returns whether the destination is an address of the machine.
    #[must_use]
    pub const fn is_local(&self) -> bool {
        self.kind == libc::RTN_LOCAL
    }

    /// Returns the router if it has an IPv4 address.
    #[must_use]
    pub const fn router_v4(&self) -> Option<Ipv4Addr> {
        if let Some(IpAddr::V4(router)) = self.router { Some(router) } else { None }
    }

    /// Returns the routes of one address family that have the attributes in `filter`.
    pub(crate) fn dump(family: i32, filter: &[(u16, &[u8])]) -> io::Result<Vec<Self>> {
        let request = message(libc::RTM_GETROUTE, DUMP, &head(family, 0), filter);
        let read_routes = || match exchange(&request) {
            // A table exists only from its first use on.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            other => other,
        };
        let (entries, objects) = with_objects(read_routes, NextHops::read)?;

        let mut routes = Vec::new();
        for entry in &entries {
            // A kernel without IPv6 answers with its other families, and an old one adds its cache.
            let is_cached = word_at(entry, 8) & libc::RTM_F_CLONED != 0;
            if is_cached || entry.first() != Some(&(family as u8)) {
                continue;
            }

            let Some(route) = Self::parse(entry) else { continue };
            if let Some(id) = unresolved_object(entry) {
                let hops = objects.resolve(id);
                routes.extend(hops.iter().map(|hop| route.through(hop, hops.len() > 1)));
            } else if let Some(listed) = attribute(entry, HEAD_LEN, libc::RTA_MULTIPATH) {
                routes.extend(listed_hops(listed).map(|hop| route.through(&hop, true)));
            } else {
                routes.push(route);
            }
        }
        Ok(routes)
    }

    fn parse(entry: &[u8]) -> Option<Self> {
        let [family, length, _, _, _, protocol, _, kind] = *entry.first_chunk()?;
        let get = |kind| attribute(entry, HEAD_LEN, kind).unwrap_or_default();
        let anywhere = match i32::from(family) {
            libc::AF_INET6 => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
            _ => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        };

        Some(Self {
            address: ip_address(get(libc::RTA_DST)).unwrap_or(anywhere),
            length,
            table: word_at(get(libc::RTA_TABLE), 0),
            metric: word_at(get(libc::RTA_PRIORITY), 0),
            interface: word_at(get(libc::RTA_OIF), 0),
            router: router(entry, HEAD_LEN),
            source: ip_address(get(libc::RTA_PREFSRC)),
            is_down: is_down(word_at(entry, 8) as u8),
            kind,
            protocol,
            mtu: attribute(get(libc::RTA_METRICS), 0, RTAX_MTU).map(|it| word_at(it, 0)),
            is_multipath: false,
        })
    }

    /// Returns a copy of the route with one of its next hops.
    const fn through(self, hop: &Hop, is_multipath: bool) -> Self {
        let Hop { interface, router, flags } = *hop;
        Self { interface, router, is_down: is_down(flags), is_multipath, ..self }
    }
}

/// Reads routes, and the nexthop objects to which they refer.
///
/// A routing daemon may move a route to a new object and remove the old one between the two readings.
/// Both are then repeated, so that the route does not seem to be gone.
fn with_objects(
    mut read_routes: impl FnMut() -> io::Result<Vec<Vec<u8>>>,
    mut read_objects: impl FnMut() -> io::Result<NextHops>,
) -> io::Result<(Vec<Vec<u8>>, NextHops)> {
    let mut readings = 0;
    loop {
        let entries = read_routes()?;
        let ids: Vec<u32> = entries.iter().filter_map(|entry| unresolved_object(entry)).collect();
        let objects = if ids.is_empty() { NextHops::default() } else { read_objects()? };

        readings += 1;
        if readings == READINGS_MAX || ids.iter().all(|id| !objects.resolve(*id).is_empty()) {
            return Ok((entries, objects));
        }
    }
}

/// Returns the next hops in a route's `RTA_MULTIPATH` attribute.
fn listed_hops(mut hops: &[u8]) -> impl Iterator<Item = Hop> {
    std::iter::from_fn(move || {
        let (hop, rest) = hops.split_at_checked(usize::from(half_at(hops, 0)).max(HOP_LEN))?;
        hops = rest;

        Some(Hop { interface: word_at(hop, 4), router: router(hop, HOP_LEN), flags: *hop.get(2)? })
    })
}

const fn head(family: i32, length: u8) -> [u8; HEAD_LEN] {
    [family as u8, length, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]
}

const fn is_down(flags: u8) -> bool {
    flags & (RTNH_F_DEAD | RTNH_F_LINKDOWN) != 0
}

/// Returns the ID of a route's nexthop object, unless the kernel has also reported the next hops.
fn unresolved_object(entry: &[u8]) -> Option<u32> {
    let get = |kind| attribute(entry, HEAD_LEN, kind);
    let id = word_at(get(RTA_NH_ID)?, 0);

    (get(libc::RTA_OIF).is_none() && get(libc::RTA_MULTIPATH).is_none()).then_some(id)
}

fn router(entry: &[u8], head_len: usize) -> Option<IpAddr> {
    // The address of another family follows that family's number.
    let of_other_family = || attribute(entry, head_len, RTA_VIA)?.get(2..);
    ip_address(attribute(entry, head_len, libc::RTA_GATEWAY).or_else(of_other_family)?)
}

#[cfg(test)]
mod tests {
    use super::super::encode;
    use super::super::next_hops::{HEAD_LEN as OBJECT_HEAD_LEN, NHA_ID};
    use super::*;

    fn entry(head_len: usize, attribute: u16, id: u32) -> Vec<u8> {
        [vec![0; head_len], encode(&[(attribute, &id.to_ne_bytes()[..])])].concat()
    }

    /// Returns the last reading of a route that uses each of `ids` in turn, while only object 2 exists.
    fn last_read(ids: &[u32]) -> Option<u32> {
        let mut ids = ids.iter();
        let routes = || Ok(vec![entry(HEAD_LEN, RTA_NH_ID, *ids.next().unwrap())]);
        let objects = || Ok(NextHops::of(vec![entry(OBJECT_HEAD_LEN, NHA_ID, 2)]));

        let (entries, _) = with_objects(routes, objects).unwrap();
        unresolved_object(&entries[0])
    }

    #[test]
    fn route_whose_object_was_just_removed_is_read_again_a_limited_number_of_times() {
        assert_eq!(last_read(&[2]), Some(2));
        assert_eq!(last_read(&[1, 2]), Some(2));
        assert_eq!(last_read(&[1; READINGS_MAX]), Some(1));
    }
}
