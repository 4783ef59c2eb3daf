//! The services in the simplified cluster-wide configuration.
//!
//! ```text
//!   service.NAME        a UDP port and the targets, "7 t1 t2*3 t3?", where "*3" is a weight and "?"
//!                       marks a backup target. A target port is written as "7>8", and an address
//!                       other than the first service address as a further word. "by-peer" and
//!                       "by-identity" set the affinity, "tcp" the protocol, and "reset" sets
//!                       `reset_on_failure`. "fail-closed" sets `fail_open = false`, and "not-avoiding"
//!                       sets `avoid_silent_targets = false`. "direct" admits direct clients.
//!   addresses.service   the default service's addresses after the first
//! ```

use super::{World, direct};
use holdfast_cluster::{MemberId, SettingMap, TargetId};
use holdfast_datapath::{Affinity, Prefix};
use holdfast_ipsec::ServiceId;
use holdfast_member::{
    Addresses, Backend, Check, DirectConfig, ServiceConfig, SharedConfig, TargetEvent, Traffic,
};
use holdfast_packet::ipv4;
use std::net::IpAddr;

/// The number of targets in a setup with [services](super::Setup::services).
pub(crate) const SERVICES_TARGETS: u8 = 5;

/// The destination ports of the clients in simulations with load-balancing services. The last is
/// also a port to which a service translates its traffic.
pub(super) const CLIENT_PORTS: [u16; 5] = [7, 9, 11, 13, 8007];

/// The number of flows of a simulated client that sends to the ports of several services.
const FLOWS: u16 = 30;

/// Returns the source port of a request by a simulated client with many flows. Half of the flows
/// keep their ports, and the other half have moved to new ports `renewals` times.
pub(super) fn source_port_of(request: u64, renewals: u16) -> u16 {
    let nth = (request % u64::from(FLOWS)) as u16;
    FLOWS * (200 + if nth < FLOWS / 2 { 0 } else { renewals }) + nth
}

/// Returns the destination port that a simulated client uses with this source port. The checks need
/// this because port translation can change the destination port before a target sees it.
pub(super) fn port_of(source_port: u16) -> u16 {
    CLIENT_PORTS[usize::from(source_port) % CLIENT_PORTS.len()]
}

impl World {
    /// Tells all members whether these targets pass a service's health check.
    pub(crate) fn set_checks(&mut self, service: &str, targets: &[u8], serves: bool) {
        self.watch.iter_mut().for_each(|watch| watch.note_health_change(self.now));
        let members: Vec<MemberId> = self.nodes.keys().copied().collect();
        for member in members {
            for target in targets {
                let backend = Backend::id_of(service_id(service), TargetId((*target).into()));
                self.target_event(member, backend, TargetEvent::Checked { serves });
            }
        }
    }
}

/// Returns the ID of the service with this name.
#[must_use]
pub fn service_id(name: &str) -> ServiceId {
    ServiceId(name.bytes().fold(1, |id: u64, byte| id.wrapping_mul(257).wrapping_add(byte.into())))
}

/// Adds the load-balancing services and service addresses in `settings` to the configuration
/// `shared`. `started` is the member's configuration at startup, which supplies the other
/// addresses.
pub(super) fn add(
    mut shared: SharedConfig,
    started: &Traffic,
    settings: &SettingMap,
) -> SharedConfig {
    let mut addresses = shared.addresses.take().unwrap_or_else(|| started.addresses.clone());
    for (name, setting) in settings.iter() {
        let text = std::str::from_utf8(setting.text().as_bytes()).unwrap_or_default();
        if let Some(name) = name.strip_prefix("service.") {
            let service = service(name, text, &shared, &started.addresses);
            shared.services.extend(service);
        } else if let ("addresses.common", Ok(common)) = (name.as_str(), text.parse()) {
            (addresses.common, addresses.inside) = (common, common);
        } else if name == "addresses.conflict_probes" {
            addresses.probes.conflicts = !text.ends_with("false");
        } else if name == "addresses.path_tests" {
            addresses.probes.paths = !text.ends_with("false");
        } else if name == "addresses.service" {
            addresses.more_services = text.split(' ').filter_map(|it| it.parse().ok()).collect();
        }
    }
    for target in &mut shared.targets {
        let mut backends = shared.services.iter().flat_map(|service| &service.backends);
        target.in_default_service &= backends.all(|backend| backend.target != target.id);
    }
    SharedConfig { addresses: Some(addresses), ..shared }
}

fn service(
    name: &str,
    text: &str,
    shared: &SharedConfig,
    own: &Addresses,
) -> Option<ServiceConfig> {
    let (id, (ports, words)) = (service_id(name), text.split_once(' ')?);
    let (port, target_port) = ports.split_once('>').unwrap_or((ports, ""));
    let port = port.parse().ok()?;
    let backend = |word: &str| {
        let regular = word.trim_end_matches('?');
        let (name, weight) = regular.split_once('*').unwrap_or((regular, "1"));
        let target = shared.targets.iter().find(|target| target.name == name)?.id;
        let (id, is_backup) = (Backend::id_of(id, target), regular != word);
        Some(Backend { id, target, weight: weight.parse().ok()?, is_backup })
    };
    let address = words.split(' ').find_map(|word| word.parse::<IpAddr>().ok());
    let first = [IpAddr::V4(own.service)].into_iter().chain(own.v6.map(|v6| v6.service.into()));
    let affinity = words.split(' ').find_map(|word| match word {
        "by-peer" => Some(Affinity::Peer),
        "by-identity" => Some(Affinity::Identity),
        _ => None,
    });
    let has_word = |wanted| words.split(' ').any(|word| word == wanted);
    Some(ServiceConfig {
        id,
        name: name.to_owned(),
        addresses: address.map_or_else(|| first.collect(), |address| vec![address]),
        protocols: match has_word("tcp") {
            true if has_word("udp") => vec![ipv4::PROTOCOL_TCP, ipv4::PROTOCOL_UDP],
            true => vec![ipv4::PROTOCOL_TCP],
            false => vec![ipv4::PROTOCOL_UDP],
        },
        ports: vec![(port, port)],
        target_port: target_port.parse().ok(),
        backends: words.split(' ').filter_map(backend).collect(),
        check: Some(Check::Tcp { port }.into()),
        affinity: affinity.unwrap_or(shared.tunnel.spread),
        direct: has_word("direct").then(|| DirectConfig {
            from: vec![Prefix { address: direct::NETWORK.into(), length: 16 }],
            nat: Some(direct::NAT),
        }),
        policy: holdfast_member::ServicePolicy {
            reset_on_failure: has_word("reset"),
            avoid_silent_targets: has_word("not-avoiding").then_some(false),
            fail_open: has_word("fail-closed").then_some(false),
            ..Default::default()
        },
    })
}
