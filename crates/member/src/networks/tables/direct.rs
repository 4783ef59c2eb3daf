//! Builds the workers' table of the services that admit direct clients.
//!
//! The table lists only whom a service admits. The workers find the sources that are never admitted,
//! such as pools, sites and learned routes, in the tables that the same generation has for the peers,
//! so the two cannot disagree.

use super::TablesKeeper;
use crate::config::{MemberConfig, ServiceConfig};
use holdfast_datapath::{AddressSet, DirectService, DirectTable, PeerSources};
use holdfast_ipsec::AddressRange;
use holdfast_packet::{Flow, Side, ipv4};
use ipnet::IpNet;
use std::net::IpAddr;

/// The parts of the workers' tables that concern direct clients. They change only with the
/// configuration.
#[derive(Debug, Default)]
pub(super) struct DirectTables {
    table: DirectTable,
    /// The addresses for which the owner answers ARP and neighbour discovery on the inside.
    inside: Vec<IpAddr>,
}

impl DirectTables {
    pub(super) fn of(config: &MemberConfig) -> Self {
        let services: Vec<_> = config.services().iter().filter_map(definition).collect();
        let Some(traffic) = config.traffic.as_ref().filter(|_| !services.is_empty()) else {
            return Self::default();
        };

        // The workers take a query on a network that serves both sides for one of either side.
        let is_one_link = traffic.is_one_port || traffic.addresses.is_one_network();
        let answered_on = |side: Side| -> Vec<IpAddr> {
            let sides = Side::ALL.into_iter().filter(|it| is_one_link || *it == side);
            let addresses = sides.flat_map(|it| traffic.floating_for_direct_clients(it));
            addresses.filter(|it| !traffic.own.has(side, *it)).collect()
        };
        Self {
            table: DirectTable::new(&services, &answered_on(Side::Outside)),
            inside: answered_on(Side::Inside),
        }
    }

    /// Returns the table, and adds the addresses on the inside network to `answered`.
    pub(super) fn publish(&self, answered: &mut AddressSet) -> DirectTable {
        self.inside.iter().for_each(|address| answered.set(*address, true));
        self.table.clone()
    }
}

fn definition(service: &ServiceConfig) -> Option<DirectService> {
    let direct = service.direct.as_ref()?;
    let networks = direct.from.iter().filter_map(|it| IpNet::new(it.address, it.length).ok());

    Some(DirectService {
        id: service.id,
        addresses: service.direct_addresses().collect(),
        from: networks.map(AddressRange::from).collect(),
        nat: direct.nat,
    })
}

impl TablesKeeper {
    /// Returns whether a flow that another owner has listed belongs to a direct client. This decides
    /// only whose share of the lists the flow uses, never whether a packet passes.
    pub(crate) fn is_direct(&self, config: &MemberConfig, flow: &Flow) -> bool {
        let (source, _) = flow.addresses();
        let service = self.balancer.services().map.find(flow);
        let direct = service.and_then(|at| config.services().get(at)?.direct.as_ref());

        flow.protocol() == ipv4::PROTOCOL_TCP
            && direct.is_some_and(|it| it.from.iter().any(|prefix| prefix.contains(source)))
            && !self.is_from_peers_address(config, flow)
    }

    fn is_from_peers_address(&self, config: &MemberConfig, flow: &Flow) -> bool {
        let sources = PeerSources {
            access: self.access.table(),
            spd: &self.policies,
            routes: self.routing.table(),
            learned: self.routing.learned(),
        };
        sources.include(flow, |source| {
            config.traffic.as_ref().is_some_and(|traffic| {
                let inside = traffic.inside_routes_at(self.level, &self.machine_routes);
                inside.leaves_to_tunnel(sources.access.book(), source)
            })
        })
    }
}
