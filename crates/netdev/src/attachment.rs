//! The kernel's addresses, default routers and MTU on one interface.

use crate::PEER_METRICS;
use crate::netlink::{DUMP, KernelRoute, Link, attribute, exchange, ip_address, message};
use crate::sys::word_at;
use holdfast_packet::MacAddr;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The length of `ifaddrmsg`.
const ADDRESS_HEAD: usize = 8;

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
    /// Global addresses precede unique local ones, and then static addresses precede dynamic ones.
    /// Temporary (privacy) addresses are left out.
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
        let route = default_route(libc::AF_INET, link.index())?;
        let route_v6 = default_route(libc::AF_INET6, link.index())?;
        let (mut v4, mut v6) = (Vec::new(), Vec::new());
        let all = exchange(&message(libc::RTM_GETADDR, DUMP, &[0; ADDRESS_HEAD], &[]))?;
        for entry in all.iter().filter(|it| word_at(it, 4) == link.index()) {
            let Some(&[_, length, flags]) = entry.first_chunk() else { continue };
            let has = |flag| u32::from(flags) & flag != 0;
            let get = |kind| attribute(entry, ADDRESS_HEAD, kind);
            match get(libc::IFA_LOCAL).or_else(|| get(libc::IFA_ADDRESS)).and_then(ip_address) {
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
        let router = route.and_then(|it| it.router_v4());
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
            router_v6: if let Some(IpAddr::V6(it)) = route_v6.and_then(|it| it.router) {
                Some(it)
            } else {
                None
            },
        })
    }
}

/// Returns the best default route through an interface. A second uplink has it in its own table.
fn default_route(family: i32, interface: u32) -> io::Result<Option<KernelRoute>> {
    let all = KernelRoute::dump(family, &[(libc::RTA_OIF, &interface.to_ne_bytes())])?;
    let defaults = all.into_iter().filter(|it| {
        it.length == 0
            && it.interface == interface
            && it.router.is_some_and(|router| router.is_ipv4() == it.address.is_ipv4())
            && !PEER_METRICS.contains(&it.metric)
    });
    Ok(defaults.min_by_key(|it| (!it.is_main(), it.metric)))
}
