//! Parses and checks a connection's `allow` list, which limits what its peers may reach.

mod entry;
mod hidden;

use super::Traffic;
use super::overlaps::Index;
use super::protocols::name_of;
use super::read::{At, Problems, Section, list, text};
use super::services::{DEFAULT_SERVICE, service_id};
use crate::Check;
use entry::Entry;
use holdfast_api::quoted;
use holdfast_ipsec::{AccessRule, AddressRange, AllowList, ServiceId, TrafficSelector};
use holdfast_member::{Connection, ServiceConfig};
use holdfast_options::daemon::connection as options;
use holdfast_packet::ipv4::PROTOCOL_UDP;
use holdfast_packet::{Flow, FlowKey, FlowKeyV6};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The maximum number of access rules of one IKE connection, which is enough to name every
/// load-balanced service.
pub(super) const RULES_MAX: usize = 1_024;
/// The maximum number of access rules of all IKE connections together. It bounds the size of the
/// workers' lookup tables.
const RULES_TOTAL_MAX: usize = 1 << 19;
/// The source port of a typical DNS query, which is the first of the dynamic ports, and its
/// destination port.
const DNS_QUERY_PORTS: (u16, u16) = (49_152, 53);

/// Returns the names of the load-balanced services that access rules may refer to.
pub(super) fn service_names(services: &[ServiceConfig]) -> BTreeSet<&str> {
    services.iter().map(|it| it.name.as_str()).chain([DEFAULT_SERVICE]).collect()
}

/// Parses a connection's access rules (`allow`). `services` has the valid service names, or is
/// `None` if an error in a service has been reported.
pub(super) fn read(
    s: &Section<'_, '_>,
    connection: &str,
    services: Option<&BTreeSet<&str>>,
) -> Option<Arc<[AccessRule]>> {
    let At { value: entries, offset } =
        s.optional(options::ALLOW, list(|it| entry::parse(&text(it)?)))?;
    let (mut rules, mut count) = (Vec::new(), 0_usize);
    for entry in entries {
        match entry {
            Entry::Network(network) => {
                count = count.saturating_add(network.rule_count());
                rules.extend(network.rules().take(RULES_MAX.saturating_sub(rules.len())));
            }
            Entry::Service { name, denies }
                if services.is_none_or(|all| all.contains(name.as_str())) =>
            {
                count = count.saturating_add(1);
                let rule = if denies { AccessRule::DenyService } else { AccessRule::Service };
                rules.push(rule(service_id(&name)));
            }
            Entry::Service { name, .. } => {
                let what = format!(
                    "connection {}: allow lists {}, but there is no [[service]] with that name",
                    quoted(&connection),
                    quoted(&name)
                );
                let remedy = match name.to_ascii_lowercase().as_str() {
                    "all" | "any" => "write \"0.0.0.0/0\" and \"::/0\" for all destinations",
                    "deny" => "add what to deny to the same entry, as in \"deny 10.0.0.0/8\"",
                    "established" => "add the network, as in \"192.0.2.7 tcp established\"",
                    _ => "add the service, or remove its name from allow",
                };
                s.problems().add(offset, what, remedy);
            }
        }
    }
    if count > RULES_MAX {
        let what = format!("allow has {count} rules, but at most {RULES_MAX} are allowed");
        s.problems().exceed(offset, what, "combine networks into prefixes and ports into ranges");
    }
    Some(rules.into())
}

/// The load-balanced services of a configuration, as access rules see them.
struct Services<'a> {
    named: BTreeMap<ServiceId, &'a ServiceConfig>,
    /// The addresses of the default service.
    default: Vec<IpAddr>,
}

impl Services<'_> {
    fn addresses(&self, id: ServiceId) -> &[IpAddr] {
        self.named.get(&id).map_or(&self.default, |service| &service.addresses)
    }

    /// Returns selectors that contain all flows of a service.
    fn destinations(&self, id: ServiceId) -> Vec<TrafficSelector> {
        let service = self.named.get(&id);
        let protocols = service.map(|it| it.protocols.as_slice()).filter(|it| !it.is_empty());
        // The span of all port ranges keeps the result short.
        let ports = service.and_then(|it| Some((it.ports.first()?.0, it.ports.last()?.1)));
        let ports = ports.unwrap_or(TrafficSelector::ANY_PORT);
        let selectors = self.addresses(id).iter().flat_map(|address| {
            let addresses = AddressRange::only(*address);
            let protocols = protocols.unwrap_or(&[0]).iter();
            protocols.map(move |&protocol| TrafficSelector { protocol, ports, addresses })
        });
        selectors.collect()
    }

    /// Returns the service that gets a flow with ports, which is the most specific that matches.
    fn of(&self, flow: &Flow) -> Option<ServiceId> {
        let ((_, address), (_, port)) = (flow.addresses(), flow.ports());
        let matching = self.named.values().filter(|it| {
            it.addresses.contains(&address)
                && (it.protocols.is_empty() || it.protocols.contains(&flow.protocol()))
                && (it.ports.is_empty() || it.ports.iter().any(|it| (it.0..=it.1).contains(&port)))
        });
        let named = matching.min_by_key(|it| (it.ports.is_empty(), it.protocols.is_empty()));
        named.map(|it| it.id).or(self.default.contains(&address).then_some(ServiceId::DEFAULT))
    }

    /// Describes the destination of a rule for a message.
    fn describe(&self, rule: &AccessRule) -> String {
        let Some(filter) = rule.filter() else {
            let service = rule.service().and_then(|id| self.named.get(&id));
            return format!(
                "service {}",
                quoted(&service.map_or(DEFAULT_SERVICE, |it| it.name.as_str()))
            );
        };
        match filter.destination {
            TrafficSelector { protocol: 0, addresses, .. } => addresses.to_string(),
            TrafficSelector { protocol, addresses, .. } => {
                format!("{} to {addresses}", name_of(protocol))
            }
        }
    }
}

/// Checks the total number of access rules, and warns of lists that probably do not mean what their
/// author intended.
pub(super) fn check(config: &Traffic, places: &[usize], problems: &Problems<'_>) {
    let services = Services {
        named: config.services.iter().map(|it| (it.id, it)).collect(),
        default: config.addresses.services().collect(),
    };
    let (mut total, mut search) = (0, hidden::Search::new());
    let closed = config.inside.address.filter(|_| config.inside.shared_interface().is_none());
    let own = [closed.map(IpAddr::V4), config.inside.address_ipv6.map(IpAddr::V6)];
    for (connection, offset) in config.connections.iter().zip(places) {
        let mut servers = connection.pool.iter().flat_map(|pool| &pool.dns);
        if let Some(server) = servers.find(|server| own.contains(&Some(**server))) {
            let what = format!(
                "connection {} gives its peers the DNS server {server}, but peers cannot reach a member's own inside address",
                quoted(&connection.name)
            );
            problems.warn(
                Check::DnsUnreachable,
                *offset,
                what,
                "run the DNS server at another address, or make it a target",
            );
        }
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
        let warn = |code, what: String, remedy: &str| {
            problems.warn(
                code,
                *offset,
                format!("connection {} {what}", quoted(&connection.name)),
                remedy,
            );
        };
        if !rules.is_empty() && rules.iter().all(AccessRule::denies) {
            warn(
                Check::OnlyDenyRules,
                "has only deny entries in allow, so its peers can reach nothing".to_owned(),
                "add what they may reach after those entries, such as \"0.0.0.0/0\" for all other IPv4 addresses",
            );
            continue;
        }
        let local = Index::new(connection.inside_ts().iter().map(|it| (it.addresses, 0)).collect());
        let is_reachable = |range: AddressRange| local.shared((range, 1)).is_some();
        let is_host_reachable = |host: &IpAddr| is_reachable(AddressRange::only(*host));
        let unreachable = rules.iter().filter(|rule| !rule.denies()).find(|rule| {
            rule.filter().is_some_and(|it| !is_reachable(it.destination.addresses))
                || rule
                    .service()
                    .is_some_and(|id| !services.addresses(id).iter().any(is_host_reachable))
        });
        if let Some(rule) = unreachable.map(|rule| services.describe(rule)) {
            warn(
                Check::RuleUnused,
                format!(
                    "allows {rule}, which its peers cannot reach because it is outside local_ts"
                ),
                "add the destination to local_ts, which defaults to the service addresses, or remove the rule",
            );
        }
        let hidden = search.hidden(rules, |id| services.destinations(id));
        let overruled = hidden.overruled.into_iter().map(|rule| (Check::DenyUnused, rule));
        let unused = hidden.first_unused.map(|rule| (Check::RuleUnused, rule));
        for (code, rule) in overruled.chain(unused) {
            let verb = if rule.denies() { "denies" } else { "allows" };
            let rule = services.describe(&rule) + &ports_of(&rule);
            warn(
                code,
                format!(
                    "{verb} {rule} without effect, because earlier entries in allow match the same packets"
                ),
                "move the entry before the wider ones, because the first match decides, or remove it",
            );
        }
        // Clients reach a server outside `local_ts` without the tunnel.
        if let Some(server) = denied_dns_servers(connection, &services).find(is_host_reachable) {
            warn(
                Check::DnsUnreachable,
                format!(
                    "gives its peers the DNS server {server}, which allow does not let them reach"
                ),
                &format!("add \"{server} udp:53\" and \"{server} tcp:53\" at the start of allow"),
            );
        }
    }
}

/// Describes the destination ports of a rule for a message, if the rule has any.
fn ports_of(rule: &AccessRule) -> String {
    match rule.filter().map(|it| it.destination.ports) {
        None | Some(TrafficSelector::ANY_PORT) => String::new(),
        Some((first, last)) if first == last => format!(" on port {first}"),
        Some((first, last)) => format!(" on ports {first}-{last}"),
    }
}

/// Returns the DNS servers of a connection's pool to which its access rules deny queries.
fn denied_dns_servers(
    connection: &Connection,
    services: &Services<'_>,
) -> impl Iterator<Item = IpAddr> {
    let pool = connection.pool.as_ref().zip(connection.allow.as_ref());
    pool.into_iter().flat_map(move |(pool, rules)| {
        let allow = AllowList::new(rules);
        pool.dns.iter().copied().filter(move |server| {
            let (protocol, (src_port, dst_port)) = (PROTOCOL_UDP, DNS_QUERY_PORTS);
            // No rule examines the source address.
            let query = match *server {
                IpAddr::V4(dst) => {
                    Flow::V4(FlowKey { src: dst, dst, protocol, src_port, dst_port })
                }
                IpAddr::V6(dst) => {
                    Flow::V6(FlowKeyV6 { src: dst, dst, protocol, src_port, dst_port })
                }
            };
            allow.rule_for(&query, false, || services.of(&query)).is_none_or(|rule| rule.denies())
        })
    })
}
