//! Parses the `[[service]]` entries, which balance some addresses and ports over their own targets.

mod conflicts;
mod direct;

pub(super) use conflicts::check;

use super::protocols::{WITH_PORTS, port_range, protocol};
use super::read::{At, Section, flag, integer, list, parsed, text, word};
use super::sections::{AFFINITIES, ANY_ADDRESS, Offsets};
use super::{Addresses, health_checks, target_id};
use holdfast_api::quoted;
use holdfast_datapath::Affinity;
use holdfast_ipsec::{AddressRange, ServiceId, TrafficSelector};
use holdfast_member::limits::{BACKENDS_MAX, SERVICES_MAX};
use holdfast_member::{Backend, ServiceConfig, ServicePolicy, TargetConfig};
use holdfast_options::daemon as options;
use holdfast_packet::ipv4::PROTOCOL_ICMP;
use holdfast_packet::ipv6::PROTOCOL_ICMPV6;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use toml::de::DeValue;

/// The name by which access rules and commands refer to the load-balanced service for traffic that
/// no `[[service]]` entry matches.
pub const DEFAULT_SERVICE: &str = "default";
/// The maximum length of a service's name, which is a label of its metrics.
const NAME_BYTES_MAX: usize = 63;
/// The maximum number of addresses, of protocols, of port ranges and of prefixes in one service.
const LIST_MAX: usize = 64;
/// The maximum number of different addresses in all named services. Each target must have them all.
const ADDRESSES_MAX: usize = 1_024;
/// The maximum number of combinations of an address, a protocol and a port range in all named
/// services. Each takes an entry in the workers' tables.
const COMBINATIONS_MAX: usize = 65_536;

/// Returns the cluster-wide ID of the load-balanced service `name`. Flows and the draining state of
/// targets are stored under IDs that are derived from it, so the function must never change.
#[must_use]
pub fn service_id(name: &str) -> ServiceId {
    if name == DEFAULT_SERVICE { ServiceId::DEFAULT } else { ServiceId(target_id(name).max(1)) }
}

/// The defaults that a `[[service]]` entry inherits from other configuration sections: addresses,
/// affinity and targets.
pub(super) struct Defaults<'a> {
    pub(super) addresses: Option<&'a Addresses>,
    pub(super) affinity: Affinity,
    /// The configured targets (backend servers), or `None` if an error in one of them has been
    /// reported.
    pub(super) targets: Option<&'a [TargetConfig]>,
}

/// One backend server in the `targets` list of a `[[service]]` entry.
struct Listed {
    name: String,
    weight: Option<u32>,
    is_backup: bool,
}

/// Parses all `[[service]]` entries of the configuration, and checks the limits on their total
/// size.
pub(super) fn read(
    file: &Section<'_, '_>,
    defaults: &Defaults<'_>,
    places: &mut Offsets,
) -> Option<Vec<ServiceConfig>> {
    let targets = defaults.targets.unwrap_or_default().iter();
    let targets: BTreeMap<&str, &TargetConfig> = targets.map(|it| (it.name.as_str(), it)).collect();
    let sections = file.tables(options::service::SECTION, SERVICES_MAX);
    places.services = sections.iter().map(Section::offset).collect();
    let services: Vec<_> = sections.into_iter().map(|s| service(s, defaults, &targets)).collect();
    let services: Vec<ServiceConfig> = services.into_iter().collect::<Option<_>>()?;
    let combinations =
        |it: &ServiceConfig| it.addresses.len() * it.protocols.len().max(1) * it.ports.len().max(1);
    for (count, most, what, remedy) in [
        (
            services.iter().map(|it| it.backends.len()).sum(),
            BACKENDS_MAX,
            "entries in their lists of targets",
            "combine services that have the same targets",
        ),
        (
            addresses_of(&services).len(),
            ADDRESSES_MAX,
            "different addresses",
            "run several services on different ports of one address",
        ),
        (
            services.iter().map(combinations).sum(),
            COMBINATIONS_MAX,
            "combinations of an address, a protocol and a port range",
            "combine ports into ranges, or list fewer addresses",
        ),
    ] {
        if count > most {
            let what = format!(
                "the services have {count} {what} together, but at most {most} are allowed"
            );
            file.problems().exceed(places.services.last().copied().unwrap_or(0), what, remedy);
        }
    }
    Some(services)
}

fn service(
    s: Section<'_, '_>,
    defaults: &Defaults<'_>,
    targets: &BTreeMap<&str, &TargetConfig>,
) -> Option<ServiceConfig> {
    let name = s.required(options::service::NAME, name);
    let addresses =
        s.optional(options::service::ADDRESSES, short_list(parsed::<IpAddr>(ANY_ADDRESS)));
    let protocols =
        s.optional(options::service::PROTOCOLS, short_list(|it| protocol(&number_or_text(it)?)));
    let ports =
        s.optional(options::service::PORTS, short_list(|it| port_range(&number_or_text(it)?)));
    let target_port = s.optional_number::<u16>(options::service::TARGET_PORT);
    let listed = s.required(options::service::TARGETS, list(listed_target));
    let check = health_checks::read(&s, &health_checks::OF_SERVICE);
    let min_healthy = s.optional_number::<u32>(options::service::MIN_HEALTHY);
    let policy = ServicePolicy {
        fail_open: s.optional(options::service::FAIL_OPEN, flag).map(|at| at.value),
        min_healthy: min_healthy.as_ref().map(|at| at.value),
        reset_on_failure: s.flag(options::service::RESET_ON_FAILURE),
        avoid_silent_targets: s
            .optional(options::service::AVOID_SILENT_TARGETS, flag)
            .map(|at| at.value),
    };
    let affinity = s.or(options::service::AFFINITY, defaults.affinity, word(AFFINITIES)).value;
    let direct = direct::read(&s);
    // A default in place of an invalid list would cause errors about overlaps that do not exist.
    let is_invalid = s.has(options::service::ADDRESSES) && addresses.is_none()
        || s.has(options::service::PROTOCOLS) && protocols.is_none()
        || s.has(options::service::PORTS) && ports.is_none();
    let problems = s.problems();
    s.finish();
    let name = name.filter(|_| !is_invalid)?.value;
    let id = service_id(&name);
    let problem = |offset, what: &str, remedy: &str| {
        problems.add(offset, format!("service {} {what}", quoted(&name)), remedy);
    };

    let mut addresses = match addresses {
        Some(at) => at.value,
        None => defaults.addresses?.services().collect(),
    };
    let mut seen = BTreeSet::new();
    addresses.retain(|address| seen.insert(*address));
    let ports = merged(ports.map(|at| at.value).unwrap_or_default());
    let mut protocols: BTreeSet<u8> = match protocols {
        Some(At { value, offset }) => {
            if !ports.is_empty() && value.iter().any(|it| !WITH_PORTS.contains(it)) {
                let remedy = "move the other protocols to a service without ports";
                problem(offset, "has ports, which are supported only for tcp and udp", remedy);
            }
            value.into_iter().collect()
        }
        None if ports.is_empty() => BTreeSet::new(),
        None => WITH_PORTS.into(),
    };
    if protocols.contains(&PROTOCOL_ICMP) && addresses.iter().any(IpAddr::is_ipv6) {
        protocols.insert(PROTOCOL_ICMPV6);
    }
    let target_port = target_port.and_then(|At { value, offset }| match ports[..] {
        [(first, last)] if first == last => (value != first).then_some(value),
        _ => {
            let remedy = "list exactly one port in ports, and add a service for each other port";
            problem(offset, "has target_port, but not a single port", remedy);
            None
        }
    });

    let At { value: listed, offset } = listed.filter(|_| defaults.targets.is_some())?;
    if listed.is_empty() {
        problem(offset, "has no targets", "list at least one target, or remove the service");
    } else if let Some(needed) = min_healthy.filter(|at| at.value as usize > listed.len()) {
        let what = format!(
            "needs {} healthy targets, but lists {} (see min_healthy)",
            needed.value,
            listed.len()
        );
        problem(needed.offset, &what, "lower min_healthy, or list more targets");
    }

    let mut seen = BTreeSet::new();
    let mut backends = Vec::new();
    for Listed { name, weight, is_backup } in &listed {
        match targets.get(name.as_str()) {
            None => {
                let what =
                    format!("lists {}, but there is no [[target]] with that name", quoted(&name));
                problem(
                    offset,
                    &what,
                    "add the target first, as in `holdfast target add NAME ADDRESS --delivery nat`, or remove its name from the service",
                );
            }
            Some(_) if !seen.insert(name) => {
                problem(
                    offset,
                    &format!("lists target {} twice", quoted(&name)),
                    "remove one entry",
                );
            }
            Some(target) => backends.push(Backend {
                id: Backend::id_of(id, target.id),
                target: target.id,
                weight: weight.unwrap_or(target.weight),
                is_backup: *is_backup,
            }),
        }
    }
    let protocols = protocols.into_iter().collect();
    Some(ServiceConfig {
        id,
        name,
        addresses,
        protocols,
        ports,
        target_port,
        backends,
        check,
        affinity,
        policy,
        direct,
    })
}

/// Returns whether a text has the form of a service's name, which an address never has.
pub(super) fn is_name(text: &str) -> bool {
    text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it))
        && text.bytes().any(|it| it.is_ascii_alphabetic())
}

fn name(value: &DeValue<'_>) -> Result<String, String> {
    let name = text(value)?;
    if name == DEFAULT_SERVICE {
        return Err(format!(
            "{} is reserved for the default service; choose another name",
            quoted(&name)
        ));
    }
    if !is_name(&name) || name.len() > NAME_BYTES_MAX {
        return Err(format!(
            "{} is not a service name; use at most {NAME_BYTES_MAX} letters, digits, \
             hyphens, underscores and dots, with at least one letter",
            quoted(&name)
        ));
    }
    Ok(name)
}

/// Returns a parser for a list with 1 to [`LIST_MAX`] entries.
fn short_list<'i, T>(
    item: impl Fn(&DeValue<'i>) -> Result<T, String>,
) -> impl Fn(&DeValue<'i>) -> Result<Vec<T>, String> {
    let items = list(item);
    move |value| match value.as_array().map(|array| array.len()) {
        Some(0) => Err("must not be an empty list; remove the option to use the default".into()),
        Some(count) if count > LIST_MAX => {
            Err(format!("has {count} entries, but at most {LIST_MAX} are allowed"))
        }
        _ => items(value),
    }
}

fn number_or_text(value: &DeValue<'_>) -> Result<String, String> {
    match value.as_integer() {
        Some(integer) => i64::from_str_radix(integer.as_str(), integer.radix())
            .map(|number| number.to_string())
            .map_err(|_| "contains a number that is too large".into()),
        None => text(value).map_err(|_| "must contain only numbers and strings".into()),
    }
}

fn listed_target(value: &DeValue<'_>) -> Result<Listed, String> {
    const FORM: &str = "each entry must be a target's name, or a table such as \
                        { name = \"web1\", weight = 3, backup = true }";
    let Some(table) = value.as_table() else {
        let name = text(value).map_err(|_| FORM)?;
        return Ok(Listed { name, weight: None, is_backup: false });
    };
    let (mut name, mut weight, mut is_backup) = (None, None, false);
    for (key, value) in table {
        let (key, value): (&str, _) = (key.get_ref(), value.get_ref());
        let wrong = |what| format!("{key} {what}");
        match key {
            "name" => name = Some(text(value).map_err(wrong)?),
            "weight" => weight = Some(integer(options::target::WEIGHT)(value).map_err(wrong)?),
            "backup" => is_backup = flag(value).map_err(wrong)?,
            _ => return Err(format!("unknown option {}; {FORM}", quoted(&key))),
        }
    }
    Ok(Listed { name: name.ok_or(FORM)?, weight, is_backup })
}

/// Sorts port ranges and joins those that overlap.
fn merged(mut ranges: Vec<(u16, u16)>) -> Vec<(u16, u16)> {
    ranges.sort_unstable();
    ranges.dedup_by(|next, kept| {
        let overlaps = next.0 <= kept.1;
        if overlaps {
            kept.1 = kept.1.max(next.1);
        }
        overlaps
    });
    ranges
}

/// Removes the targets that a `[[service]]` entry lists from the default service, which gets the
/// traffic that no entry matches. A target that sets `default_service` explicitly keeps its value.
pub(super) fn leave_default(
    targets: &mut [TargetConfig],
    is_explicit: &[bool],
    services: &[ServiceConfig],
) {
    let listed: BTreeSet<_> =
        services.iter().flat_map(|it| &it.backends).map(|it| it.target).collect();
    for (target, is_explicit) in targets.iter_mut().zip(is_explicit) {
        target.in_default_service &= *is_explicit || !listed.contains(&target.id);
    }
}

/// Returns the addresses of all named services.
pub(super) fn addresses_of(services: &[ServiceConfig]) -> BTreeSet<IpAddr> {
    services.iter().flat_map(|it| &it.addresses).copied().collect()
}

/// Returns the traffic selectors for connections without `local_ts`: each service address in
/// `[addresses]`, then the other addresses of the `[[service]]` entries. The latter are joined into
/// prefixes, because clients install the selectors as routes.
pub(super) fn default_selectors(
    addresses: &Addresses,
    services: &[ServiceConfig],
) -> Vec<TrafficSelector> {
    let mut named = addresses_of(services);
    for address in addresses.services() {
        named.remove(&address);
    }
    // Without IPv6 in the tunnels, the service gets the error, and not every connection too.
    named.retain(|address| address.is_ipv4() || addresses.ipv6.is_some());
    let hosts: Vec<IpNet> = named.into_iter().map(IpNet::from).collect();
    let prefixes = IpNet::aggregate(&hosts).into_iter().map(AddressRange::from);
    let ranges = addresses.services().map(AddressRange::only).chain(prefixes);
    ranges.map(TrafficSelector::any_of).collect()
}
