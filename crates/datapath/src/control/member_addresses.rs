//! A member's own addresses, which do not move with the ownership.

use holdfast_packet::Side;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The addresses that belong to a single member. The member answers ARP, neighbour discovery and
/// echo requests for them even when it is not the owner, so that routers and monitoring can see
/// each member. Workers serve nothing else on them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemberAddresses {
    /// This member's own IPv4 addresses on the outside and inside networks.
    pub v4: [Option<Ipv4Addr>; 2],
    /// This member's own IPv6 addresses on the outside and inside networks.
    pub v6: [Option<Ipv6Addr>; 2],
    /// For the outside and the inside port: whether packets for the member's IPv4 address go to the
    /// kernel, which then answers everything except ARP.
    pub to_kernel: [bool; 2],
    /// For the outside and the inside port: whether the interface is shared with the kernel, to which
    /// the member's addresses then belong.
    pub is_shared: [bool; 2],
}

impl MemberAddresses {
    /// Returns the address at which peers reach this machine, if the inside interface is shared.
    #[must_use]
    pub fn host_address(&self) -> Option<Ipv4Addr> {
        let ([_, address], [_, is_shared]) = (self.v4, self.is_shared);
        address.filter(|_| is_shared)
    }

    /// Returns whether `hop` is the [`host_address`](Self::host_address), which stands for the kernel.
    #[inline]
    #[must_use]
    pub fn is_host(&self, hop: IpAddr) -> bool {
        self.host_address().is_some_and(|own| hop == own)
    }

    /// Returns the member's IPv4 address on `side`.
    #[must_use]
    pub fn v4_on(&self, side: Side) -> Option<Ipv4Addr> {
        self.v4.get(side.index()).copied().flatten()
    }

    /// Returns the cluster member's own IPv6 address on the outside or inside network (`side`).
    #[must_use]
    pub fn v6_on(&self, side: Side) -> Option<Ipv6Addr> {
        self.v6.get(side.index()).copied().flatten()
    }

    /// Returns whether `address` is this cluster member's own address on the outside or inside
    /// network (`side`).
    #[must_use]
    pub fn has(&self, side: Side, address: IpAddr) -> bool {
        match address {
            IpAddr::V4(address) => self.v4_on(side) == Some(address),
            IpAddr::V6(address) => self.v6_on(side) == Some(address),
        }
    }

    /// Returns whether the cluster member has no IP address of its own on the outside or inside
    /// network.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
