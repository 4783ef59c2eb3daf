//! Chooses the inside networks and routers of both IP versions, from the configuration and from the
//! routes of a shared interface.

use crate::config::Traffic;
use holdfast_cluster::level;
use holdfast_datapath::{InsideRoutes, MachineRoutes};

impl Traffic {
    /// Works like [`Self::inside_routes`] for the workers of a cluster at this feature level.
    ///
    /// Release 0.3.0 sends all IPv6 to the IPv4 router, and drops it if there is none. While such a
    /// member may become the owner, all members do that, so that they give the same access (invariant 7).
    pub(crate) fn inside_routes_at(&self, level: u32, machine: &MachineRoutes) -> InsideRoutes {
        let routes = self.inside_routes(machine);
        if level >= level::SAFE_DEFAULTS && self.addresses.v6.is_some() {
            return routes;
        }
        InsideRoutes { hosts_v6: Vec::new(), gateway_v6: None, ignores_machine_v6: true, ..routes }
    }

    /// Returns the networks and routers to which peers' packets go, without any MAC address.
    pub(crate) fn inside_routes(&self, machine: &MachineRoutes) -> InsideRoutes {
        let all = &self.addresses;
        let (hosts, gateway) = (all.inside_hosts, all.inside_gateway);
        let mut routes = InsideRoutes { hosts, gateway, ..InsideRoutes::default() };
        if all.v6.is_none() {
            return routes;
        }

        // The machine's router must not open what the configuration has left without a router.
        let is_routed = gateway.is_some() || all.is_one_network();
        routes.gateway_v6 = all.inside_gateway_v6.or(machine.router_v6().filter(|_| is_routed));
        if hosts.is_none() {
            return routes;
        }

        // While the IPv4 router stands in, it also gets the packets for the configured network, as in
        // release 0.3.0. The hosts may reply through that router, whose firewall must see both directions.
        let uses_ipv4_router = gateway.is_some() && routes.gateway_v6.is_none();
        let configured = self.inside_networks.iter().filter(|it| it.address.is_ipv6());
        routes.hosts_v6.extend(configured.filter(|_| !uses_ipv4_router));
        routes.hosts_v6.extend(machine.subnets_v6());
        routes
    }
}
