//! Parses and checks `mapped_ports`, which translates the port that peers connect to into the port
//! that targets listen on.

use super::Addresses;
use super::read::Problems;
use holdfast_api::quoted;
use holdfast_datapath::MappedPort;
use std::net::{IpAddr, SocketAddr};

/// The maximum number of port mappings. If there are any, they are searched for every packet.
pub(super) const MAPPED_PORTS_MAX: usize = 64;
/// The description of the expected syntax of a port mapping, for error messages.
const FORM: &str = "a port mapping such as \"443 -> 8443\" or, for one service address, \"203.0.113.8:443 -> 8443\"";

/// Parses one port mapping.
///
/// # Errors
/// Returns a message that shows the expected syntax.
pub(super) fn mapped_port(text: &str) -> Result<MappedPort, String> {
    let read = || {
        let (from, served) = text.split_once("->")?;
        let (from, served) = (from.trim(), served.trim().parse().ok()?);
        let (service, port) = match from.parse::<SocketAddr>() {
            Ok(one) => (Some(one.ip()), one.port()),
            Err(_) => (None, from.parse().ok()?),
        };
        (port != 0 && served != 0).then_some(MappedPort { service, port, served })
    };
    read().ok_or_else(|| format!("{} is not {FORM}", quoted(&text)))
}

/// Checks that the port mappings name only service addresses and do not conflict with each other.
pub(super) fn check(addresses: &Addresses, at: usize, problems: &Problems<'_>) {
    let all = &addresses.mapped_ports;
    let services: Vec<IpAddr> = addresses.services().collect();
    for (place, one) in all.iter().enumerate() {
        if let Some(service) = one.service.filter(|it| !services.contains(it)) {
            let what = format!("mapped_ports contains {service}, which is not a service address");
            problems.add(at, what, "use an address from addresses.service, or give only the port to map it for all addresses");
        }
        let meets = |other: &MappedPort| {
            one.service.is_none() || other.service.is_none() || one.service == other.service
        };
        let is_twice = |other: &MappedPort| one.port == other.port || one.served == other.served;
        if all.iter().skip(place + 1).any(|other| meets(other) && is_twice(other)) {
            let what = format!(
                "the mapping {} -> {} in mapped_ports shares a port with another mapping: both have the same port \
                 for peers (left) or the same port on the targets (right)",
                one.port, one.served
            );
            problems.add(at, what, "use each port at most once on each side of the arrow");
        }
        if all.iter().any(|other| meets(other) && one.port == other.served) {
            let what = format!(
                "mapped_ports uses port {} both as a port that peers connect to (left of ->) and as a port \
                    that the targets listen on (right of ->)",
                one.port
            );
            let remedy = "make the targets listen on a port that no mapping has on the left of ->, and \
            write that port on the right";
            problems.add(at, what, remedy);
        }
    }
}
