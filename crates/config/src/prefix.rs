//! Parses network prefixes: IPv4 prefixes for networks, and IPv4 or IPv6 prefixes for traffic
//! selectors.

use super::read::text;
use holdfast_api::quoted;
use holdfast_ipsec::AddressRange;
use holdfast_options::prefix::parse;
use ipnet::{IpNet, Ipv4Net};
use toml::de::DeValue;

/// Parses an IPv4 prefix or a single address. Unlike `str::parse`, this refuses host bits.
///
/// # Errors
/// Returns a message that describes the mistake and suggests a correct form.
pub fn parse_prefix(text: &str) -> Result<Ipv4Net, String> {
    let Some(IpNet::V4(prefix)) = parse(text) else {
        return Err(format!("{} is not a prefix such as 192.0.2.0/24", quoted(&text)));
    };
    refuse_host_bits(text, prefix.into()).map(|_| prefix)
}

/// Parses an IPv4 or IPv6 prefix, or a single address.
pub(super) fn network(text: &str) -> Result<IpNet, String> {
    let example = if text.contains(':') { "2001:db8:1::/64" } else { "192.0.2.0/24" };
    let prefix = parse(text)
        .ok_or_else(|| format!("{} is not a prefix such as {example}", quoted(&text)))?;
    refuse_host_bits(text, prefix)
}

fn refuse_host_bits(text: &str, prefix: IpNet) -> Result<IpNet, String> {
    let meant = prefix.trunc();
    let mistake = || format!("{} has host bits set; did you mean {meant}?", quoted(&text));
    (prefix == meant).then_some(prefix).ok_or_else(mistake)
}

pub(super) fn network_v4(value: &DeValue<'_>) -> Result<Ipv4Net, String> {
    parse_prefix(&text(value)?)
}

pub(super) fn network_v6(value: &DeValue<'_>) -> Result<holdfast_datapath::Prefix, String> {
    let text = text(value)?;
    let IpNet::V6(prefix) = network(&text)? else {
        return Err(format!("{} is not an IPv6 prefix such as 2001:db8::/64", quoted(&text)));
    };
    Ok(holdfast_datapath::Prefix { address: prefix.addr().into(), length: prefix.prefix_len() })
}

/// Parses a [`network`] into an address range.
pub(super) fn addresses(text: &str) -> Result<AddressRange, String> {
    network(text).map(AddressRange::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[test]
    fn a_prefix_contains_its_first_and_last_address_and_no_other() {
        let prefix = parse_prefix("192.0.2.64/26").unwrap();
        assert!(prefix.contains(&Ipv4Addr::new(192, 0, 2, 64)));
        assert!(prefix.contains(&prefix.broadcast()));
        assert_eq!(prefix.broadcast(), Ipv4Addr::new(192, 0, 2, 127));
        assert!(!prefix.contains(&Ipv4Addr::new(192, 0, 2, 63)));
        assert!(!prefix.contains(&Ipv4Addr::new(192, 0, 2, 128)));
    }

    #[test]
    fn the_default_route_and_a_single_address_parse_as_prefixes() {
        let all = parse_prefix("0.0.0.0/0").unwrap();
        assert!(all.contains(&Ipv4Addr::new(203, 0, 113, 9)));
        let one = parse_prefix("10.0.0.1").unwrap();
        assert_eq!(one, Ipv4Net::from(Ipv4Addr::new(10, 0, 0, 1)));
        assert_eq!(one.to_string(), "10.0.0.1/32");
    }

    #[test]
    fn configured_traffic_selectors_accept_ipv4_and_ipv6_prefixes() {
        let network = AddressRange::prefix_v6("fd77::".parse().unwrap(), 64);
        assert_eq!(addresses("fd77::/64"), Ok(network));
        let host = "fd77::10".parse().unwrap();
        assert_eq!(addresses("fd77::10"), Ok(AddressRange::V6(host, host)));
        let v4 = AddressRange::V4([10, 0, 0, 0].into(), [10, 255, 255, 255].into());
        assert_eq!(addresses("10.0.0.0/8"), Ok(v4));
        assert_eq!(addresses("10.0.0.0/255.0.0.0"), Ok(v4), "as routers write it");
        assert!(addresses("10.0.0.0/255.0.255.0").is_err());
        assert!(addresses("fd77::10/64").unwrap_err().contains("did you mean fd77::/64?"));
        assert!(addresses("fd77::/129").is_err() && addresses("fd77::x").is_err());
    }

    #[test]
    fn a_prefix_with_host_bits_is_refused_with_a_suggestion() {
        let error = parse_prefix("192.0.2.7/24").unwrap_err();
        assert!(error.contains("192.0.2.0/24"), "{error}");
        assert!(parse_prefix("192.0.2.0/33").is_err());
        assert!(parse_prefix("elsewhere/8").is_err());
    }
}
