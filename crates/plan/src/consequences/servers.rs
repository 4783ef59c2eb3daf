//! Finds the DNS servers and services that a connection's peers can no longer reach, and the access
//! that they gain from an edited service.

use super::reach::{CLIENT_PORT, Gain, Reach, flow_to};
use super::report::{Consequence, Report};
use super::{Change, subject_of};
use holdfast_api::{FindingCode, Severity, quoted};
use holdfast_datapath::{Prefix, ServiceDefinition};
use holdfast_ike::Identity;
use holdfast_ipsec::{AccessRule, ServiceId, TrafficSelector};
use holdfast_member::{Connection, Lookups, ServiceConfig};
use holdfast_packet::ipv4::{PROTOCOL_TCP, PROTOCOL_UDP};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

const PORT_DNS: u16 = 53;

/// The maximum number of flows that are tried for one service.
const FLOWS_MAX: usize = 256;

/// The work units after which no more allow lists are searched for the access that they gain.
const GAIN_STEPS_MAX: usize = 1 << 18;

/// The way that a peer's queries take to a DNS server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Path {
    /// The server is private, and outside `local_ts`.
    Unselected,
    Denied,
    /// The server is public, and the peer reaches it without the tunnel.
    Internet,
    Service,
    Inside,
    /// The server is at another site, and the queries go straight into that site's tunnel.
    Forwarded,
    /// The server is at another site, to which the gateway does not forward the queries.
    Unforwarded,
    /// The server is at a site whose connections are all disabled.
    Disabled,
}

pub(super) fn compare(
    change: &Change,
    inside: &[Prefix],
    services: &[ServiceConfig],
    report: &mut Report,
) {
    let Change { before, after, .. } = change;
    let has_same_services = before.services().digest() == after.services().digest();
    // Most connections have the same selectors and rules.
    let (mut known, mut gains) = (BTreeMap::new(), BTreeMap::new());
    let (edited, mut steps) = (edited_services(change), 0);

    for new in after.connections().iter().filter(|it| !it.disabled) {
        let old = before.connection(&new.name);
        compare_dns(change, inside, old, new, report);

        let Some(old) = old else { continue };
        if has_same_services && old.allow == new.allow && old.inside_ts() == new.inside_ts() {
            continue;
        }

        let reaches = [Reach::of(before, old), Reach::of(after, new)];
        let terms = reaches.each_ref().map(|it| (it.selectors.clone(), it.rules));
        let names_services =
            new.allow.as_ref().is_some_and(|all| all.iter().any(|it| it.service().is_some()));
        if names_services
            && old.allow == new.allow
            && (terms[0] == terms[1] || !change.names(new))
            && old.forwarding.allow_both_ways == new.forwarding.allow_both_ways
        {
            // Default selectors follow the services' addresses, which the rules then restrict.
            let mut within = Reach::of(after, new);
            within.selectors.clone_from(&reaches[0].selectors);
            let gain =
                gains.entry(terms[0].clone()).or_insert_with(|| match steps < GAIN_STEPS_MAX {
                    true => within.gain_over(&reaches[0], &mut steps),
                    false => Gain::Possible,
                });
            report_gain(&edited, new, *gain, report);
        }

        let lost = known.entry(terms).or_insert_with(|| lost_services(change, &reaches));
        for service in services.iter().filter(|it| lost.contains(&it.id)) {
            let is_listed =
                new.allow.as_ref().is_some_and(|it| it.contains(&AccessRule::Service(service.id)));
            report.add(Consequence {
                code: FindingCode::ServerUnreachable,
                severity: if change.names(new) && !is_listed {
                    Severity::Note
                } else {
                    Severity::Warning
                },
                subject: subject_of(&new.name),
                predicate: format!("no longer reach the service {}", quoted(&service.name)),
                is_certain: true,
                remedy: "add the service's addresses to local_ts, and its name to any allow list",
            });
        }
    }
}

/// Returns the services that match other packets than before.
fn edited_services(change: &Change) -> BTreeSet<ServiceId> {
    let [before, after] = [change.before.services(), change.after.services()];
    let edited = after.definitions().iter().filter(|new| {
        let terms = (new.id, &new.addresses, &new.protocols, &new.ports);
        !before
            .definitions()
            .iter()
            .any(|old| (old.id, &old.addresses, &old.protocols, &old.ports) == terms)
    });

    let has_other_default = before.default_addresses() != after.default_addresses();
    edited.map(|it| it.id).chain(has_other_default.then_some(ServiceId::DEFAULT)).collect()
}

/// Reports that unchanged access rules pass more packets. That is the purpose of extending a service
/// that they allow, and otherwise a side effect.
fn report_gain(
    edited: &BTreeSet<ServiceId>,
    connection: &Connection,
    gain: Gain,
    report: &mut Report,
) {
    if gain == Gain::None {
        return;
    }

    let rules = connection.allow.as_deref().unwrap_or(&[]);
    let mut affected =
        rules.iter().filter(|it| it.service().is_some_and(|id| edited.contains(&id))).peekable();
    let is_intended = affected.peek().is_some() && affected.all(|it| !it.denies());

    let (severity, cause) = match is_intended {
        _ if gain == Gain::Possible => (Severity::Note, "their allow list depends on the services"),
        true => (Severity::Note, "a service in their allow list covers more"),
        false => (Severity::Hazard, "traffic leaves a service that they may not use"),
    };
    report.add(Consequence {
        code: FindingCode::AccessWidened,
        severity,
        subject: subject_of(&connection.name),
        predicate: format!("get more access, because {cause}"),
        is_certain: gain == Gain::Certain,
        remedy: "first deny those addresses and ports in the connection's allow list",
    });
}

/// Returns the services that still exist, and that peers reach with `old` but not with `new`.
fn lost_services(change: &Change, [old, new]: &[Reach<'_>; 2]) -> BTreeSet<ServiceId> {
    let [before, after] = [&change.before, &change.after].map(|it| it.services().definitions());
    let reached: BTreeSet<_> =
        before.iter().filter(|it| reaches(old, it)).map(|it| it.id).collect();

    let lost = after.iter().filter(|it| reached.contains(&it.id) && !reaches(new, it));
    lost.map(|it| it.id).collect()
}

/// Returns whether a peer can open any flow to a service.
fn reaches(reach: &Reach<'_>, service: &ServiceDefinition) -> bool {
    let protocols = match &service.protocols[..] {
        [] => &[PROTOCOL_TCP, PROTOCOL_UDP],
        listed => listed,
    };

    service.addresses.iter().any(|&address| {
        let rules = reach.rules.into_iter().flatten().filter_map(AccessRule::filter);
        let selectors = rules.map(|it| it.destination).chain(reach.selectors.iter().copied());
        let written = selectors.filter(|it| it.addresses.contains(address)).map(|it| it.ports);
        let ranges =
            service.ports.iter().copied().chain([TrafficSelector::ANY_PORT]).chain(written);

        let ports = ranges.flat_map(|(first, last)| [first, last.wrapping_add(1)]);
        let flows = ports.flat_map(|port| {
            protocols.iter().map(move |&it| flow_to(address, it, CLIENT_PORT, port))
        });
        flows
            .take(FLOWS_MAX)
            .any(|it| reach.service_of(&it) == Some(service.id) && reach.passes(&it, false))
    })
}

fn compare_dns(
    change: &Change,
    inside: &[Prefix],
    old: Option<&Connection>,
    new: &Connection,
    report: &mut Report,
) {
    for &server in new.pool.iter().flat_map(|pool| &pool.dns) {
        let before = old.and_then(|old| path_to(server, inside, old, &change.before));
        let Some(after) = path_to(server, inside, new, &change.after) else { continue };

        let is_on_inside_network = inside.iter().any(|network| network.contains(server));
        let (cause, remedy) = match (before, after) {
            (Some(Path::Unselected | Path::Denied | Path::Disabled), _) => continue,
            (_, Path::Disabled) => ("lies behind a disabled connection", "change dns in the pool"),
            (_, Path::Unselected) => {
                ("is outside local_ts", "add the server to local_ts, or change dns in the pool")
            }
            (_, Path::Denied) => {
                ("the access rules deny", "allow port 53 of the server, or change dns in the pool")
            }
            (Some(Path::Inside), Path::Forwarded | Path::Unforwarded) => (
                "now lies behind another tunnel",
                "correct that connection's remote_ts, or give it a map_remote",
            ),
            (Some(Path::Forwarded), Path::Unforwarded) => {
                ("lies behind another tunnel", "set forward_to_peers")
            }
            (Some(Path::Forwarded | Path::Unforwarded), Path::Inside) if !is_on_inside_network => {
                ("no tunnel leads to any more", "change dns in the pool")
            }
            (Some(Path::Service), Path::Inside) => {
                ("is no longer a service", "change dns in the pool")
            }
            _ => continue,
        };

        // Taking a host of the inside network is a hazard with its own code.
        let is_taken = before == Some(Path::Inside)
            && matches!(after, Path::Forwarded | Path::Unforwarded)
            && !is_on_inside_network;
        report.add(Consequence {
            code: FindingCode::ServerUnreachable,
            severity: if is_taken { Severity::Hazard } else { Severity::Warning },
            subject: subject_of(&new.name),
            predicate: format!("be unable to reach their DNS server {server}, which {cause}"),
            is_certain: matches!(after, Path::Unselected | Path::Denied),
            remedy,
        });
    }
}

/// Returns the path to a DNS server, or `None` if the connection's peers are not told to use it.
fn path_to(
    server: IpAddr,
    inside: &[Prefix],
    connection: &Connection,
    lookups: &Lookups,
) -> Option<Path> {
    let has_version = connection.remote_ts.iter().any(|it| it.is_v6() == server.is_ipv6());
    connection.pool.as_ref().filter(|pool| has_version && pool.dns.contains(&server))?;

    let host = connection.local_maps.to_inside(server).unwrap_or(server);
    let (reach, query) =
        (Reach::of(lookups, connection), flow_to(host, PROTOCOL_UDP, CLIENT_PORT, PORT_DNS));
    let is_service = reach.service_of(&query).is_some();
    if !reach.selects(&query) {
        let is_private = is_service
            || inside.iter().any(|network| network.contains(host))
            || Identity::from(host).is_private_address();
        return Some(if is_private { Path::Unselected } else { Path::Internet });
    }

    let book = lookups.rules();
    let is_at_site = book.peer_width(host).is_some()
        && matches!(host, IpAddr::V4(host) if book.is_in_site(host));
    Some(match (is_at_site, connection.forwarding.forward_to_peers) {
        _ if !reach.passes(&query, false) => Path::Denied,
        _ if is_service => Path::Service,
        _ if book.is_in_disabled_site(host) => Path::Disabled,
        (true, true) => Path::Forwarded,
        (true, false) => Path::Unforwarded,
        (false, _) => Path::Inside,
    })
}
