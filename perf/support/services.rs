//! The named services and access rules of a large installation, for loads with [`Load::services`].

use super::frames::{Load, PORT, SERVICE};
use holdfast_datapath::{AccessTable, Affinity, ServiceDefinition, ServiceMap, Services, Tables};
use holdfast_ipsec::{AccessRule, RuleBook, ServiceId, TrafficSelector};
use holdfast_packet::ipv4::PROTOCOL_UDP;
use std::net::Ipv4Addr;
use std::sync::Arc;

const SERVICES: u16 = 256;
/// The number of access rules in a benchmark that models a large installation. Half of them name
/// services, and the others name networks.
const RULES: u16 = 100;

/// Adds the named services and access rules of a large installation to a benchmarked worker's
/// `tables`. The measured flows belong to the first service, and a rule that names this service
/// allows them.
pub(crate) fn add_to(tables: &mut Tables, load: &Load) {
    let id = |n: u16| ServiceId(u64::from(n) + 1);
    let service = |n: u16| ServiceDefinition {
        id: id(n),
        addresses: vec![SERVICE.into()],
        protocols: vec![PROTOCOL_UDP],
        ports: vec![(PORT + n, PORT + n)],
        target_port: None,
        affinity: Affinity::Connection,
        backends: tables
            .targets
            .by_id
            .keys()
            .map(|target| (id(n).0 << 8 | target, *target))
            .collect(),
    };
    let map = ServiceMap::new((0..SERVICES).map(service).collect(), &[SERVICE.into()]);
    tables.services = Services::with_weights(Arc::new(map), |_| 1);
    let network = |n: u16| TrafficSelector::prefix(Ipv4Addr::new(172, 16, n as u8, 0), 24);
    let rules =
        (0..RULES / 2).map(|n| [AccessRule::Service(id(n)), AccessRule::Network(network(n))]);
    let rules: Vec<AccessRule> = rules.flatten().collect();
    let connection = load.parameters(0).connection;
    let book = RuleBook::new([(connection.as_str(), Some(&rules[..]), &[][..])]);
    tables.access = AccessTable::new(Arc::new(book));
}
