//! Builds the workers' table for an interface that is shared with the kernel.

use super::{ConnectionTables, TablesKeeper};
use crate::config::ServiceConfig;
use crate::context::Context;
use crate::succession::Succession;
use crate::{Connection, Member};
use holdfast_datapath::{ConnectionNetworks, HostTable, LearnedAddresses, MachineRoutes};
use holdfast_packet::Nanos;
use holdfast_packet::route::NextHop;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

impl Member {
    /// Returns the networks of the connections in force. A witness has none.
    #[must_use]
    pub fn peer_networks(&self) -> Option<&Arc<ConnectionNetworks>> {
        self.cx.config.lookups().map(|it| &it.tables.networks)
    }

    /// Replaces the routes of this member's machine, which peers follow with `nat.machine_networks`.
    /// The routes that close another VPN apply without that option too, as do the interface's IPv6
    /// networks and default router.
    pub fn set_machine_routes(&mut self, routes: Arc<MachineRoutes>) {
        let previous = std::mem::replace(&mut self.tables.machine_routes, routes);
        self.tables.mark_changed();
        if previous.router_v6() != self.tables.machine_routes.router_v6() {
            // The new router is due for its first query at once.
            self.follow_inside_routers(Nanos::ZERO);
        }
    }
}

impl TablesKeeper {
    /// Returns whether a route of the machine makes `address` a neighbour on the inside.
    pub(crate) fn is_machine_hop(&self, address: IpAddr) -> bool {
        self.machine_routes.all().iter().any(|it| {
            it.next_hop == NextHop::Router(address)
                || it.next_hop == NextHop::OnLink && it.contains(address)
        })
    }
}

pub(super) fn networks_of(connections: &[Connection]) -> ConnectionNetworks {
    let mut networks = ConnectionNetworks::default();
    for (index, connection) in connections.iter().enumerate() {
        networks.remote.extend(connection.remote_ranges().map(|(range, _)| (index, range)));
        networks.pools.extend(connection.pool.iter().flat_map(|it| it.ranges.iter().copied()));
        networks.learning.extend(connection.bgp().map(|_| index));
        networks.translated.extend(connection.source_nat.is_on().then_some(index));
        if !connection.transport {
            networks.local.extend(connection.inside_ts().iter().map(|it| (index, it.addresses)));
        }
    }
    networks
}

/// Returns the table, or `None` if this member shares no interface.
pub(super) fn table(
    cx: &Context,
    configured: &ConnectionTables,
    routes: &Arc<MachineRoutes>,
    learned: &LearnedAddresses,
    succession: &Succession,
) -> Option<Box<HostTable>> {
    let traffic = cx.config.traffic.as_ref().filter(|it| it.own.is_shared.contains(&true))?;
    let logged = cx.replica.state().membership().records().map(|(_, record)| record);
    let listeners = logged
        .chain(cx.config.member_addresses.values())
        .flat_map(|it| [&it.address, &it.second_address, &it.agent_address])
        .filter_map(|it| it.parse::<SocketAddr>().ok());
    let (mut machines, mut cluster_ports): (Vec<_>, Vec<_>) =
        listeners.map(|it| (it.ip(), it.port())).unzip();
    machines.extend(succession.other_inside_addresses());
    machines.extend(traffic.own.v4.into_iter().flatten().map(IpAddr::V4));
    // A peer's requests must not pass for the load balancer's probes.
    cluster_ports.extend(traffic.addresses.probe_port());
    machines.extend(traffic.own.v6.into_iter().flatten().map(IpAddr::V6));
    cluster_ports.sort_unstable();
    cluster_ports.dedup();
    let is_open = traffic.addresses.nat.machine_networks && traffic.own.host_address().is_some();
    let [outside_v6, inside_v6] = traffic.own.v6;
    let direct: BTreeSet<_> =
        traffic.services.iter().flat_map(ServiceConfig::addresses_for_direct_clients).collect();
    Some(Box::new(HostTable {
        // No reply could return without an inside IPv6 address.
        own_v6: inside_v6
            .or(outside_v6.filter(|_| traffic.is_one_port))
            .filter(|_| is_open && traffic.addresses.v6.is_some()),
        reach_networks: is_open,
        routes: if is_open { Some(routes) } else { routes.only_vpns() }.cloned(),
        machines,
        cluster_ports,
        networks: Arc::clone(&configured.networks),
        learned: learned.clone(),
        nat_addresses: traffic.nat_addresses().to_vec(),
        direct_addresses: direct.into_iter().collect(),
        is_in_cloud: cx.is_in_cloud(),
        probe_port: traffic.addresses.probe_port(),
        host_ports: Some(traffic.addresses.nat.host_ports.clone()),
    }))
}
