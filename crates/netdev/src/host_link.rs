//! The TUN device through which peers reach the gateway's own machine.
//!
//! The peers' networks are routed into the device, so replies find their tunnel and strict
//! reverse-path filtering accepts the requests. The routes vanish with the device.

use crate::netlink::{CREATE_IF_MISSING, Link, exchange, message};
use crate::sys::{self, words};
use crate::{Network, cannot, when_free};
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;

/// The name of the interface on which the kernel receives the packets of peers.
pub const HOST_INTERFACE: &str = "holdfast-host";

/// The room for a tunnel's headers, by which the device's MTU is below that of the shared interface.
const TUNNEL_BYTES: u16 = 100;
/// The routes' metric. It is high, so that the machine's own route to the same network wins.
const METRIC: u32 = 0x48_4600;

#[derive(Debug)]
pub(crate) struct HostLink {
    pub(crate) tun: OwnedFd,
    index: u32,
    own: Ipv4Addr,
    routes: BTreeSet<Network>,
}

impl HostLink {
    pub(crate) fn open(own: Ipv4Addr, mtu: u16) -> io::Result<Self> {
        let tun = when_free(|| sys::open_tun(HOST_INTERFACE))?;
        let (index, up) = (Link::named(HOST_INTERFACE)?.index(), libc::IFF_UP as u32);
        let mtu = words(&[mtu.saturating_sub(TUNNEL_BYTES).into()]);
        let head = words(&[0, index, up, up]);
        exchange(&message(libc::RTM_SETLINK, 0, &head, &[(libc::IFLA_MTU, &mtu)]))?;
        Ok(Self { tun, index, own, routes: BTreeSet::new() })
    }

    /// Adds and removes routes until they are the `wanted` ones.
    pub(crate) fn route(&mut self, wanted: &BTreeSet<Network>) -> io::Result<()> {
        for old in &self.routes - wanted {
            // Another program may have removed the route.
            let _ = self.change(libc::RTM_DELROUTE, 0, old);
            self.routes.remove(&old);
        }
        // The kernel drops all routes when their source address is removed, even for a moment.
        if self.routes.first().map_or(Ok(false), |first| self.add(*first))? {
            self.routes.clear();
        }
        for new in wanted - &self.routes {
            self.add(new)?;
            self.routes.insert(new);
        }
        Ok(())
    }

    /// Adds a route, and returns whether it was missing.
    fn add(&self, to: Network) -> io::Result<bool> {
        match self.change(libc::RTM_NEWROUTE, CREATE_IF_MISSING, to) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            added => added.map(|()| true).map_err(cannot(&format!(
                "route {}/{} from {} through {HOST_INTERFACE}",
                to.address, to.length, self.own
            ))),
        }
    }

    fn change(&self, kind: u16, flags: u16, to: Network) -> io::Result<()> {
        let IpAddr::V4(address) = to.address else { return Err(io::ErrorKind::Unsupported.into()) };
        let class =
            [libc::RT_TABLE_MAIN, libc::RTPROT_STATIC, libc::RT_SCOPE_LINK, libc::RTN_UNICAST];
        let head = [[libc::AF_INET as u8, to.length, 0, 0], class, [0; 4]];
        let attributes = [
            (libc::RTA_DST, &address.octets()[..]),
            (libc::RTA_PREFSRC, &self.own.octets()),
            (libc::RTA_OIF, &self.index.to_ne_bytes()),
            (libc::RTA_PRIORITY, &METRIC.to_ne_bytes()),
        ];
        exchange(&message(kind, flags, head.as_flattened(), &attributes)).map(drop)
    }
}
