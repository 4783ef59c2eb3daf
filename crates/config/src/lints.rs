//! Detects values that parse correctly but are certainly mistakes.
//!
//! Such a value makes only `holdfast config check` fail. A member still starts with it, because an
//! upgrade must not take a cluster down over a value that does not affect the rest of the
//! configuration.

use super::read::Problems;
use crate::Check;
use holdfast_api::quoted;
use holdfast_options::daemon::is_secret;
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use toml::de::{DeTable, DeValue};

/// The length of the prefix of an IPv4-mapped IPv6 address, in bits (RFC 4291, 2.5.5.2).
const MAPPED_BITS: u8 = 96;

/// Checks every string in the configuration file for control characters and IPv4-mapped addresses.
pub(super) fn check(table: &DeTable<'_>, problems: &Problems<'_>) {
    for (key, value) in table {
        check_value(key.get_ref(), value.get_ref(), value.span().start, problems);
    }
}

/// Reports `[[pool]]` or `[[radius]]` configuration entries that have the same name, because the
/// cluster members would share only one of them.
pub(super) fn check_names(table: &DeTable<'_>, problems: &Problems<'_>) {
    for list in ["pool", "radius"] {
        let Some(entries) = table.get(list).and_then(|it| it.get_ref().as_array()) else {
            continue;
        };
        let mut names = BTreeSet::new();
        for value in entries.iter().filter_map(|entry| entry.get_ref().get("name")) {
            if let Some(name) = value.get_ref().as_str().filter(|name| !names.insert(*name)) {
                let what = format!("two [[{list}]] entries have the name {}", quoted(&name));
                problems.fault(
                    Check::NameRepeated,
                    value.span().start,
                    what,
                    "rename one of the entries, because otherwise only one is used",
                );
            }
        }
    }
}

fn check_value(key: &str, value: &DeValue<'_>, offset: usize, problems: &Problems<'_>) {
    match value {
        DeValue::String(text) => {
            // This message must not quote the string, which may be a secret.
            let is_pem = text.contains("-----BEGIN ");
            if !is_pem && text.trim().chars().any(char::is_control) {
                let what = format!("{key}: contains a line break or another control character");
                let remedy = "if you meant a backslash, write two backslashes or put the value in single quotes";
                problems.fault(Check::ControlCharacter, offset, what, remedy);
            } else if let Some(meant) = unmapped_ipv4(text).filter(|_| !is_secret(key)) {
                let what = format!(
                    "{key}: {} is an IPv4-mapped IPv6 address, which never appears in a packet",
                    quoted(&text)
                );
                problems.fault(
                    Check::MappedAddress,
                    offset,
                    what,
                    format!("write {}", quoted(&meant)),
                );
            }
        }
        DeValue::Array(items) => {
            for item in items.iter() {
                check_value(key, item.get_ref(), item.span().start, problems);
            }
        }
        DeValue::Table(table) => check(table, problems),
        _ => {}
    }
}

/// Returns the IPv4 form of an IPv4-mapped address such as `::ffff:192.0.2.1`, keeping its port or
/// converting its prefix length.
fn unmapped_ipv4(text: &str) -> Option<String> {
    if let Ok(SocketAddr::V6(address)) = text.parse() {
        let host = address.ip().to_ipv4_mapped()?;
        return Some(SocketAddr::new(IpAddr::V4(host), address.port()).to_string());
    }
    let Some(IpNet::V6(prefix)) = holdfast_options::prefix::parse(text) else { return None };
    let address = prefix.addr().to_ipv4_mapped()?;
    let length = prefix.prefix_len().checked_sub(MAPPED_BITS)?;
    Some(if text.contains('/') { format!("{address}/{length}") } else { address.to_string() })
}

#[cfg(test)]
mod tests {
    use super::unmapped_ipv4;

    #[test]
    fn ipv4_mapped_addresses_prefixes_and_socket_addresses_are_recognized() {
        for (text, meant) in [
            ("::ffff:10.77.0.0/112", Some("10.77.0.0/16")),
            ("::FFFF:0a4d:0005", Some("10.77.0.5")),
            ("[::ffff:10.99.0.1]:7000", Some("10.99.0.1:7000")),
            ("::ffff:0:0/95", None),
            ("fd77::/64", None),
            ("10.77.0.0/16", None),
            ("road", None),
        ] {
            assert_eq!(unmapped_ipv4(text).as_deref(), meant, "{text}");
        }
    }
}
