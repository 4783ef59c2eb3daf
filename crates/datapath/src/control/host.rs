//! The tables of a member that shares an interface with its machine's kernel.

use crate::control::tables::Tables;
use holdfast_ipsec::AddressRange;
use holdfast_packet::Flow;
use holdfast_packet::ipv4::{PROTOCOL_TCP, PROTOCOL_UDP};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The facts that divide traffic between the gateway and the machines that it runs on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostTable {
    /// The addresses of all members' machines.
    pub machines: Vec<IpAddr>,
    /// The ports on which members listen for each other and for agents.
    pub cluster_ports: Vec<u16>,
    /// The networks of all connections.
    pub networks: Arc<ConnectionNetworks>,
    /// The configured NAT addresses.
    pub nat_addresses: Vec<Ipv4Addr>,
    /// The NAT ports on a machine's own address.
    pub host_ports: Option<RangeInclusive<u16>>,
}

/// The configured networks as the inside network sees them, each with the index of its connection.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ConnectionNetworks {
    /// The pools and remote networks.
    pub remote: Vec<(usize, AddressRange)>,
    /// The local networks of the connections in tunnel mode.
    pub local: Vec<(usize, AddressRange)>,
}

impl Tables {
    /// Returns whether a peer's flow leads to a cluster port of a member's machine.
    #[inline]
    pub(crate) fn is_closed(&self, flow: &Flow) -> bool {
        self.host.as_ref().is_some_and(|host| {
            host.cluster_ports.contains(&flow.ports().1)
                && matches!(flow.protocol(), PROTOCOL_TCP | PROTOCOL_UDP)
                && host.machines.contains(&flow.addresses().1)
        })
    }
}
