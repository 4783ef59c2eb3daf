//! The kernel's addresses, default routers and MTU on one interface.

use crate::PEER_METRICS;
use crate::netlink::{DUMP, Link, attribute, exchange, message};
use crate::sys::{half_at, word_at};
use holdfast_packet::MacAddr;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The lengths of `ifaddrmsg`, `rtmsg` and `rtnexthop`.
const ADDRESS_HEAD: usize = 8;
const ROUTE_HEAD: usize = 12;
const HOP_HEAD: usize = 8;
/// `RTAX_MTU` of `linux/rtnetlink.h`.
const METRIC_MTU: u16 = 2;

/// The machine's attachment to the network of one interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attachment {
    /// The interface's MAC address.
    pub mac: MacAddr,
    /// The MTU of the interface, or of its default route if that is lower.
    pub mtu: u16,
    /// The IPv4 addresses with their prefix lengths. The kernel sends from the first.
    pub addresses: Vec<(Ipv4Addr, u8)>,
    /// The default IPv4 router.
    pub router: Option<Ipv4Addr>,
    /// The stable IPv6 addresses with their prefix lengths, the most suitable for a server first.
    pub addresses_v6: Vec<(Ipv6Addr, u8)>,
    /// The default IPv6 router.
    pub router_v6: Option<Ipv6Addr>,
}

impl Attachment {
    /// Asks the kernel, which can take a long time.
    ///
    /// # Errors
    /// Fails if the interface does not exist.
    pub fn read(interface: &str) -> io::Result<Self> {
        let link = Link::named(interface)?;
        let route = DefaultRoute::best(libc::AF_INET, link.index())?;
        let route_v6 = DefaultRoute::best(libc::AF_INET6, link.index())?;
        let (mut v4, mut v6) = (Vec::new(), Vec::new());
        let all = exchange(&message(libc::RTM_GETADDR, DUMP, &[0; ADDRESS_HEAD], &[]))?;
        for entry in all.iter().filter(|it| word_at(it, 4) == link.index()) {
            let Some(&[_, length, flags]) = entry.first_chunk() else { continue };
            let has = |flag| u32::from(flags) & flag != 0;
            let get = |kind| attribute(entry, ADDRESS_HEAD, kind);
            match get(libc::IFA_LOCAL).or_else(|| get(libc::IFA_ADDRESS)).and_then(ip) {
                Some(IpAddr::V4(address)) if !address.is_link_local() => v4.push((address, length)),
                Some(IpAddr::V6(address))
                    if !address.is_unicast_link_local()
                        && !has(libc::IFA_F_TEMPORARY | libc::IFA_F_TENTATIVE) =>
                {
                    let is_dynamic = !has(libc::IFA_F_PERMANENT);
                    let rank = (has(libc::IFA_F_DEPRECATED), address.is_unique_local(), is_dynamic);
                    v6.push((rank, (address, length)));
                }
                _ => {}
            }
        }
        let router =
            if let Some(IpAddr::V4(it)) = route.map(|it| it.router) { Some(it) } else { None };
        v4.sort_by_key(|&(address, length)| {
            let is_near = |it: Ipv4Addr| {
                (it.to_bits() ^ address.to_bits()).leading_zeros() >= u32::from(length)
            };
            (route.and_then(|it| it.source) != Some(address.into()), !router.is_some_and(is_near))
        });
        v6.sort_unstable();
        // A deprecated address is about to go, and serves only while there is no other.
        let are_all_deprecated = v6.iter().all(|((is_deprecated, ..), _)| *is_deprecated);
        v6.retain(|((is_deprecated, ..), _)| are_all_deprecated || !is_deprecated);
        let of_route = route.and_then(|it| it.mtu).unwrap_or(u32::MAX);
        let mtu = word_at(link.get(libc::IFLA_MTU), 0).min(of_route);
        Ok(Self {
            mac: link.get(libc::IFLA_ADDRESS).try_into().map_or(MacAddr::ZERO, MacAddr),
            mtu: mtu.try_into().unwrap_or(u16::MAX),
            addresses: v4,
            router,
            addresses_v6: v6.into_iter().map(|(_, it)| it).collect(),
            router_v6: if let Some(IpAddr::V6(it)) = route_v6.map(|it| it.router) {
                Some(it)
            } else {
                None
            },
        })
    }
}

#[derive(Debug, Clone, Copy)]
struct DefaultRoute {
    metric: u32,
    router: IpAddr,
    source: Option<IpAddr>,
    mtu: Option<u32>,
}

impl DefaultRoute {
    /// Returns the best default route through an interface. A second uplink has it in its own table.
    fn best(family: i32, interface: u32) -> io::Result<Option<Self>> {
        let mut head = [0; ROUTE_HEAD];
        head[0] = family as u8;
        let filter = [(libc::RTA_OIF, &interface.to_ne_bytes()[..])];
        let all = exchange(&message(libc::RTM_GETROUTE, DUMP, &head, &filter))?;
        let ranked = all.iter().filter_map(|entry| {
            let &[of_family, 0, _, _, table] = entry.first_chunk()? else { return None };
            let route = Self::parse(entry, interface).filter(|_| of_family == head[0])?;
            Some(((table != libc::RT_TABLE_MAIN, route.metric), route))
        });
        let of_machine = ranked.filter(|(_, it)| !PEER_METRICS.contains(&it.metric));
        Ok(of_machine.min_by_key(|(rank, _)| *rank).map(|(_, it)| it))
    }

    fn parse(entry: &[u8], interface: u32) -> Option<Self> {
        let get = |kind| attribute(entry, ROUTE_HEAD, kind);
        let router =
            get(libc::RTA_GATEWAY).or_else(|| router_among(get(libc::RTA_MULTIPATH)?, interface));
        let mtu = get(libc::RTA_METRICS).and_then(|it| attribute(it, 0, METRIC_MTU));
        Some(Self {
            metric: get(libc::RTA_PRIORITY).map_or(0, |it| word_at(it, 0)),
            router: router.and_then(ip)?,
            source: get(libc::RTA_PREFSRC).and_then(ip),
            mtu: mtu.map(|it| word_at(it, 0)),
        })
    }
}

/// Returns the first router on `interface` among the next hops of a multipath route.
fn router_among(mut hops: &[u8], interface: u32) -> Option<&[u8]> {
    loop {
        let (hop, rest) = hops.split_at_checked(usize::from(half_at(hops, 0)).max(HOP_HEAD))?;
        if word_at(hop, 4) == interface {
            return attribute(hop, HOP_HEAD, libc::RTA_GATEWAY);
        }
        hops = rest;
    }
}

fn ip(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
