//! Parses `[[pool]]`: the inner addresses that are leased to peers, and the DNS settings that are
//! sent with them.

use super::Addresses;
use super::collisions::{addresses_of, is_catch_all, range_of, range_of_network};
use super::machine::Machine;
use super::prefix::addresses;
use super::read::{Section, list, parsed, text};
use super::shards::{WholePool, per_shard};
use holdfast_api::quoted;
use holdfast_ike::{AddressPool, Identity};
use holdfast_ipsec::{AddressRange, RangeWidths};
use holdfast_options::daemon::pool as options;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use toml::de::DeValue;

/// The maximum number of address pools. Each group of peers that is distinguished by its addresses
/// needs one.
pub(super) const POOLS_MAX: usize = 256;
/// The maximum length of a domain name in bytes (RFC 1035, 2.3.4).
const DOMAIN_BYTES_MAX: usize = 253;
/// The maximum number of DNS servers, and of domains, in a pool, so that a response fits into one
/// or two datagrams.
const DNS_ENTRIES_MAX: usize = 16;
/// The maximum number of entries in an address pool's `reserved` list. Every login checks all of
/// them.
const RESERVED_MAX: usize = 64;
/// The maximum number of entries in an address pool's `addresses` list. A login compares each with
/// every entry of `reserved`.
const RANGES_MAX: usize = 65_536;
/// The maximum number of ranges of one shard in `shard_addresses`. Each is compared with every entry
/// of `addresses`.
const SHARD_RANGES_MAX: usize = 16;

const FORM: &str = "a prefix such as 10.9.0.0/24, or a range such as 10.9.0.10-10.9.0.99";

/// Parses one `[[pool]]` entry, which defines the virtual IP addresses that are leased to peers.
/// `proxied` are the [networks](proxied_networks) in which the owner answers for peers.
pub(super) fn pool(
    s: Section<'_, '_>,
    proxied: &[AddressRange],
    needs_ipv4: bool,
    machine: &Machine,
) -> Option<WholePool> {
    let name = s.required(options::NAME, text);
    let ranges = s.required(options::ADDRESSES, |value| {
        match bounded_list(RANGES_MAX, |it| Ok((leased(it)?, range(it)?.span())))(value)? {
            none if none.is_empty() => Err("must contain at least one prefix or range".to_owned()),
            ranges => Ok(ranges),
        }
    });
    let server = parsed::<IpAddr>("an IP address such as 10.0.0.53");
    let dns = s.get(options::DNS, bounded_list(DNS_ENTRIES_MAX, server)).value;
    let dns = machine.follow_servers(&dns);
    let domains = s.get(options::DOMAINS, bounded_list(DNS_ENTRIES_MAX, domain)).value;
    let fixed = s.get(options::FIXED, fixed).value;
    let reserved = s.get(options::RESERVED, bounded_list(RESERVED_MAX, range));
    let devices_per_user = s.number(options::DEVICES_PER_USER).value;
    let shard_addresses = s
        .optional(options::SHARD_ADDRESSES, per_shard(bounded_list(SHARD_RANGES_MAX, range)))
        .map(|at| at.value);
    if let Some(ranges) = &ranges {
        let is_outside =
            |part: &&AddressRange| ranges.value.iter().all(|(it, _)| it.intersect(part).is_none());
        for outside in reserved.value.iter().filter(is_outside) {
            let what = format!("the reserved range {outside} is not part of this pool");
            let remedy = "add the range to addresses as well, or remove it from reserved";
            s.problems().add(reserved.offset, what, remedy);
        }
    }
    s.finish();
    let (name, ranges, reserved) = (name?.value, ranges?.value, reserved.value);
    let widths = Arc::new(RangeWidths::new(ranges.iter().copied()));
    let ranges = ranges.into_iter().map(|(range, _)| range).collect();
    let other_shards = Vec::new();
    let mut pool = AddressPool {
        name,
        ranges,
        widths,
        other_shards,
        on_link: Vec::new(),
        needs_ipv4,
        reserved,
        fixed,
        devices_per_user,
        dns,
        domains,
    };
    let parts = |network| addresses_of(&pool).filter_map(move |it| it.intersect(network));
    pool.on_link = proxied.iter().flat_map(parts).collect();
    Some(WholePool { selectors: pool.selectors(), pool: Arc::new(pool), shard_addresses })
}

/// Returns the inside networks, in which the owner answers ARP and ND for leased addresses. Shards
/// do not answer.
pub(super) fn proxied_networks(own: &Addresses) -> Vec<AddressRange> {
    let usual_v6 = own.ipv6.map(|it| AddressRange::prefix_v6(it.inside, 64));
    let v6 = own.inside_prefix_v6.map(range_of_network).or(usual_v6);
    let all = [range_of(own.inside_prefix)].into_iter().chain(v6);
    all.filter(|it| own.shard_count() == 1 && !is_catch_all(it)).collect()
}

/// Reads an IP address range from the configuration, or all addresses of a prefix.
fn range(value: &DeValue<'_>) -> Result<AddressRange, String> {
    let text = text(value)?;
    if let Some((first, last)) = text.split_once('-') {
        let form = |_| format!("{} is not {FORM}", quoted(&text));
        let ends = (first.trim().parse().map_err(form)?, last.trim().parse().map_err(form)?);
        let range = match ends {
            (IpAddr::V4(first), IpAddr::V4(last)) => AddressRange::V4(first, last),
            (IpAddr::V6(first), IpAddr::V6(last)) => AddressRange::V6(first, last),
            _ => return Err(format!("{} mixes an IPv4 and an IPv6 address", quoted(&text))),
        };
        return if range.is_empty() {
            Err(format!(
                "the range {} ends before it begins; write the lower address first",
                quoted(&text)
            ))
        } else {
            Ok(range)
        };
    }
    addresses(&text)
}

/// Reads the addresses that a pool leases: a range, or the host addresses of a prefix.
fn leased(value: &DeValue<'_>) -> Result<AddressRange, String> {
    Ok(match range(value)? {
        range if text(value)?.contains('-') => range,
        // The first and last IPv4 address of a network are not host addresses (RFC 919, 7), nor is
        // the first IPv6 address (RFC 4291, 2.6.1).
        AddressRange::V4(first, last) if last.to_bits() - first.to_bits() > 1 => {
            let (first, last) = (first.to_bits() + 1, last.to_bits() - 1);
            AddressRange::V4(Ipv4Addr::from_bits(first), Ipv4Addr::from_bits(last))
        }
        AddressRange::V6(first, last) if last.to_bits() - first.to_bits() > 1 => {
            AddressRange::V6(Ipv6Addr::from_bits(first.to_bits() + 1), last)
        }
        single => single,
    })
}

pub(super) fn bounded_list<'i, T>(
    most: usize,
    item: impl Fn(&DeValue<'i>) -> Result<T, String>,
) -> impl Fn(&DeValue<'i>) -> Result<Vec<T>, String> {
    move |value| match value.as_array().map_or(0, |items| items.len()) {
        count if count > most => {
            Err(format!("has {count} entries, but at most {most} are allowed"))
        }
        _ => list(&item)(value),
    }
}

fn domain(value: &DeValue<'_>) -> Result<String, String> {
    let name = text(value)?;
    let is_label = |label: &str| {
        let is_letter = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        (1..=63).contains(&label.len()) && label.chars().all(is_letter)
    };
    let plain = name.trim_matches('.');
    if plain.len() > DOMAIN_BYTES_MAX || !plain.split('.').all(is_label) {
        return Err(format!("{} is not a domain name such as corp.example", quoted(&name)));
    }
    Ok(plain.to_owned())
}

/// Reads the table of an address pool that assigns fixed virtual IP addresses to IKE identities.
fn fixed(value: &DeValue<'_>) -> Result<Vec<(Identity, IpAddr)>, String> {
    const TABLE: &str = "must be a table such as { \"ann@example.org\" = \"10.9.0.7\" }";
    let table = value.as_table().ok_or(TABLE)?;
    let address = parsed::<IpAddr>("an IP address such as 10.9.0.7");
    let own = table.iter().map(|(identity, value)| {
        let Ok(identity) = identity.get_ref().parse();
        // A list allows both an IPv4 and an IPv6 address.
        let addresses = match value.get_ref() {
            many if many.as_array().is_some() => list(&address)(many)?,
            one => vec![address(one)?],
        };
        Ok(addresses.into_iter().map(move |address| (Identity::clone(&identity), address)))
    });
    let own: Vec<_> = own.collect::<Result<_, String>>()?;
    Ok(own.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use crate::Config;
    use std::path::Path;

    const EXAMPLE: &str = include_str!("example.toml");

    fn with(pool: &str, connection: &str) -> String {
        let text = EXAMPLE.replace("remote_ts = [", "# remote_ts = [");
        let text = text.replace("psk_file = \"road.psk\"", &format!("psk = \"abc\"\n{connection}"));
        format!("{text}\n[[pool]]\n{pool}\n")
    }

    fn problems(pool: &str, connection: &str) -> String {
        match Config::parse(&with(pool, connection), Path::new("/")) {
            Ok(config) => format!("{:?}", config.warnings),
            Err(problems) => format!("{problems:?}"),
        }
    }

    #[test]
    fn configured_connection_gets_the_addresses_of_its_virtual_ip_pool() {
        let pool = "name = \"p\"\naddresses = [\"10.9.0.0/24\", \"10.9.1.5-10.9.1.9\"]\ndns = [\"10.0.0.53\"]\n\
                    domains = [\"corp.example.\"]\nfixed = { \"ann@example.org\" = \"10.9.2.7\" }";
        let config = Config::parse(&with(pool, "pool = \"p\""), Path::new("/")).unwrap();
        let connection = &config.expect_traffic().connections[0];
        let ranges: Vec<_> =
            connection.remote_ts.iter().map(|ts| ts.addresses.to_string()).collect();
        assert_eq!(ranges, ["10.9.0.1-10.9.0.254", "10.9.1.5-10.9.1.9", "10.9.2.7"]);
        let pool = connection.pool.as_ref().unwrap();
        assert_eq!(pool.domains, ["corp.example"]);
        assert_eq!(pool.fixed[0].0, "ann@example.org".parse().unwrap());
    }

    #[test]
    fn prefix_reserved_in_an_address_pool_includes_its_first_and_last_address() {
        let pool = "name = \"p\"\naddresses = [\"10.9.0.0/24\"]\nreserved = [\"10.9.0.16/28\"]\ndevices_per_user = 3";
        let config = Config::parse(&with(pool, "pool = \"p\""), Path::new("/")).unwrap();
        let pool = config.expect_traffic().connections[0].pool.as_ref().unwrap();
        assert_eq!(pool.reserved[0].ends(), (0x0a09_0010, 0x0a09_001f));
        assert_eq!(pool.devices_per_user, 3);
    }

    #[test]
    fn pool_with_too_many_address_ranges_is_rejected_before_they_are_parsed() {
        let pool = |count| format!("name = \"p\"\naddresses = [{}]", "0,".repeat(count));
        assert!(
            problems(&pool(65_537), "pool = \"p\"").contains("65537 entries, but at most 65536")
        );
        assert!(problems(&pool(65_536), "pool = \"p\"").contains("must be a string"));
    }

    #[test]
    fn invalid_address_pool_options_are_reported() {
        let good = "name = \"p\"\naddresses = [\"10.9.0.0/24\"]";
        for (pool, connection, what) in [
            (good, "pool = \"q\"", "there is no [[pool]] named \\\"q\\\""),
            (good, "pool = \"p\"\nremote_ts = [\"10.0.0.0/8\"]", "has both pool and remote_ts"),
            (good, "", "remote_ts"),
            ("name = \"p\"\naddresses = []", "pool = \"p\"", "at least one prefix or range"),
            ("name = \"p\"\naddresses = [\"10.9.0.9-10.9.0.1\"]", "pool = \"p\"", "ends before"),
            (
                "name = \"p\"\naddresses = [\"10.9.0.1-fd00::1\"]",
                "pool = \"p\"",
                "mixes an IPv4 and an IPv6 address",
            ),
            (
                &format!("{good}\nreserved = [\"10.9.1.0/28\"]"),
                "pool = \"p\"",
                "not part of this pool",
            ),
            (&format!("{good}\ndevices_per_user = -1"), "pool = \"p\"", "from 0 to 256"),
            (&format!("{good}\ndomains = [\"a b\"]"), "pool = \"p\"", "not a domain"),
            (
                &format!("{good}\nfixed = {{ ann = \"x\" }}"),
                "pool = \"p\"",
                "an IP address such as",
            ),
            ("name = \"p\"\naddresses = [\"198.51.100.0/24\"]", "pool = \"p\"", "198.51.100.100"),
        ] {
            let found = problems(pool, connection);
            assert!(found.contains(what), "{what}: {found}");
        }
    }

    /// Checks that a pool is reported if the cluster's own address is the only service address.
    /// Phones send packets for the address that they connected to outside the tunnel.
    #[test]
    fn config_check_reports_an_address_pool_if_the_vip_is_the_only_service_address() {
        let good = "name = \"p\"\naddresses = [\"10.9.0.0/24\"]";
        assert!(problems(good, "pool = \"p\"").contains("cannot reach any service"));
        let text = with(good, "pool = \"p\"")
            .replace("service = [\"198.51.100.100\"]", "service = [\"10.8.0.1\"]");
        let text = text.replace("local_ts = [", "# local_ts = [");
        let config = Config::parse(&text, Path::new("/")).unwrap();
        assert!(!format!("{:?}", config.warnings).contains("cannot reach any service"));
    }
}
