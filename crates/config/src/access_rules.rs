//! Parses and checks a connection's `allow` list, which limits what its peers may reach.

use super::overlaps::Index;
use super::protocols::{WITH_PORTS, name_of, port_range, protocol};
use super::read::{At, Problems, Section, list, text};
use super::services::{DEFAULT_SERVICE, is_name, service_id};
use super::{Traffic, prefix};
use holdfast_ipsec::{AccessRule, AddressRange, ServiceId, TrafficSelector};
use holdfast_member::ServiceConfig;
use holdfast_packet::ipv4::PROTOCOL_ICMP;
use holdfast_packet::ipv6::PROTOCOL_ICMPV6;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// The maximum number of access rules of one IKE connection, which is enough to name every
/// load-balanced service.
pub(super) const RULES_MAX: usize = 1_024;
/// The maximum number of access rules of all IKE connections together. It bounds the size of the
/// workers' lookup tables.
const RULES_TOTAL_MAX: usize = 1 << 19;

/// One access rule in a connection's `allow` list: a service or network that its peers may reach.
enum Entry {
    Service(String),
    /// A destination network that an access rule allows, as one traffic selector for each port
    /// range.
    Network(Vec<TrafficSelector>),
}

/// Returns the names of the load-balanced services that access rules may refer to.
pub(super) fn service_names(services: &[ServiceConfig]) -> BTreeSet<&str> {
    services.iter().map(|it| it.name.as_str()).chain([DEFAULT_SERVICE]).collect()
}

/// Parses a connection's access rules (`allow`). `services` has the valid service names, or is
/// `None` if an error in a service has been reported.
pub(super) fn read(
    s: &Section<'_, '_>,
    services: Option<&BTreeSet<&str>>,
) -> Option<Arc<[AccessRule]>> {
    let At { value: entries, offset } = s.optional("allow", list(|it| entry(&text(it)?)))?;
    let mut rules = Vec::new();
    for entry in entries {
        match entry {
            Entry::Network(selectors) => {
                rules.extend(selectors.into_iter().map(AccessRule::Network))
            }
            Entry::Service(name) if services.is_none_or(|all| all.contains(name.as_str())) => {
                rules.push(AccessRule::Service(service_id(&name)));
            }
            Entry::Service(name) => {
                let what =
                    format!("allow lists {name:?}, but there is no [[service]] with that name");
                s.problems().add(offset, what, "add the service, or remove its name from allow");
            }
        }
    }
    if rules.len() > RULES_MAX {
        let what = format!("allow has {} rules, but at most {RULES_MAX} are allowed", rules.len());
        s.problems().exceed(offset, what, "combine networks into prefixes and ports into ranges");
    }
    Some(rules.into())
}

fn entry(text: &str) -> Result<Entry, String> {
    let words: Vec<&str> = text.split_whitespace().take(3).collect();
    let (network, traffic) = match words[..] {
        [name] if is_name(name) => return Ok(Entry::Service(name.to_owned())),
        [socket] if let Ok(socket) = socket.parse::<SocketAddr>() => {
            let (address, port) = (socket.ip(), socket.port());
            return Err(format!(
                "{text:?} has no protocol; write \"{address} tcp:{port}\" or \"{address} udp:{port}\""
            ));
        }
        [network] => (network, None),
        [network, traffic] if !is_name(network) => (network, Some(traffic)),
        _ => {
            return Err(format!(
                "{text:?} is not a service name or a network with an optional protocol and ports, \
                 such as \"10.0.0.0/8 tcp:22\""
            ));
        }
    };
    let any = TrafficSelector::any_of(prefix::addresses(network)?);
    let Some(traffic) = traffic else { return Ok(Entry::Network(vec![any])) };
    let (name, ports) = traffic.split_once(':').map_or((traffic, None), |(a, b)| (a, Some(b)));
    let protocol = match protocol(name)? {
        PROTOCOL_ICMP if any.is_v6() => PROTOCOL_ICMPV6,
        protocol => protocol,
    };
    let Some(ports) = ports else {
        return Ok(Entry::Network(vec![TrafficSelector { protocol, ..any }]));
    };
    if !WITH_PORTS.contains(&protocol) {
        return Err(format!("{text:?} has ports, which are supported only for tcp and udp"));
    }
    let selector = |range| Ok(TrafficSelector { protocol, ports: port_range(range)?, ..any });
    ports.split(',').map(selector).collect::<Result<_, String>>().map(Entry::Network)
}

/// Checks the total number of access rules, and warns of rules that no packet can match because the
/// connection's `local_ts` excludes their destination.
pub(super) fn check(config: &Traffic, places: &[usize], problems: &Problems<'_>) {
    let default: Vec<IpAddr> = config.addresses.services().collect();
    let named = config.services.iter().map(|it| (it.id, (it.name.as_str(), &it.addresses)));
    let services: BTreeMap<ServiceId, (&str, &Vec<IpAddr>)> =
        named.chain([(ServiceId::DEFAULT, (DEFAULT_SERVICE, &default))]).collect();
    let mut total = 0;
    for (connection, offset) in config.connections.iter().zip(places) {
        let Some(rules) = &connection.allow else { continue };
        total += rules.len();
        if total > RULES_TOTAL_MAX {
            let what = format!(
                "this connection and those above it together exceed the limit of \
                 {RULES_TOTAL_MAX} rules in allow"
            );
            let remedy = "combine networks into prefixes and ports into ranges";
            return problems.exceed(*offset, what, remedy);
        }
        let local = Index::new(connection.local_ts.iter().map(|it| (it.addresses, 0)).collect());
        let is_reachable = |range: AddressRange| local.shared((range, 1)).is_some();
        let unreachable = rules.iter().find_map(|rule| match rule {
            AccessRule::Network(it) if is_reachable(it.addresses) => None,
            AccessRule::Network(it) if it.protocol == 0 => Some(it.addresses.to_string()),
            AccessRule::Network(it) => {
                Some(format!("{} to {}", name_of(it.protocol), it.addresses))
            }
            AccessRule::Service(id) => {
                let (name, addresses) = services.get(id)?;
                let is_reachable = addresses.iter().any(|it| is_reachable(AddressRange::only(*it)));
                (!is_reachable).then(|| format!("service {name:?}"))
            }
        });
        if let Some(rule) = unreachable {
            let what = format!(
                "connection {:?} allows {rule}, which its peers cannot reach because it is outside local_ts",
                connection.name
            );
            let remedy = "add the destination to local_ts, which defaults to the service addresses, or remove the rule";
            problems.warn(*offset, what, remedy);
        }
    }
}
