//! The services in the simplified cluster-wide configuration.
//!
//! ```text
//!   service.NAME        a UDP port and the targets, "7 t1 t2*3 t3?", where "*3" is a weight and "?"
//!                       marks a backup target. A target port is written as "7>8", and an address
//!                       other than the first service address as a further word.
//!   addresses.service   the default service's addresses after the first
//! ```

use holdfast_cluster::SettingMap;
use holdfast_ipsec::ServiceId;
use holdfast_member::{Addresses, Backend, Check, ServiceConfig, SharedConfig, Traffic};
use holdfast_packet::ipv4;
use std::net::IpAddr;

/// Returns the ID of the service with this name.
#[must_use]
pub fn service_id(name: &str) -> ServiceId {
    ServiceId(name.bytes().fold(1, |id: u64, byte| id.wrapping_mul(257).wrapping_add(byte.into())))
}

/// Adds the services and the service addresses in `settings` to the configuration of a member that
/// `started` with other settings.
pub(super) fn add(
    mut shared: SharedConfig,
    started: &Traffic,
    settings: &SettingMap,
) -> SharedConfig {
    let mut addresses = started.addresses.clone();
    for (name, setting) in settings.iter() {
        let text = std::str::from_utf8(setting.text().as_bytes()).unwrap_or_default();
        if let Some(name) = name.strip_prefix("service.") {
            let service = service(name, text, &shared, &started.addresses);
            shared.services.extend(service);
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
    Some(ServiceConfig {
        id,
        name: name.to_owned(),
        addresses: vec![address.unwrap_or(own.service.into())],
        protocols: vec![ipv4::PROTOCOL_UDP],
        ports: vec![(port, port)],
        target_port: target_port.parse().ok(),
        backends: words.split(' ').filter_map(backend).collect(),
        check: Some(Check::Tcp { port }),
        affinity: shared.tunnel.spread,
    })
}
