//! The attributes of a RADIUS Access-Accept that say what the peer is granted.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::packet::{
    ACCT_INTERIM_INTERVAL, CLASS, DNS_SERVER_IPV6_ADDRESS, FILTER_ID, FRAMED_INTERFACE_ID,
    FRAMED_IP_ADDRESS, FRAMED_IPV6_ADDRESS, FRAMED_IPV6_PREFIX, IDLE_TIMEOUT, MS_DNS, Packet,
    SESSION_TIMEOUT,
};

/// The maximum number of RADIUS Class attributes kept for a user. They are replicated with the
/// session.
const CLASSES_MAX: usize = 8;

/// The maximum number of DNS servers kept for a user. They are replicated with the session.
const DNS_MAX: usize = 4;

/// The Framed-IP-Address value that tells the gateway to choose the address (RFC 2865 section 5.8).
const NAS_SELECTS_ADDRESS: Ipv4Addr = Ipv4Addr::new(255, 255, 255, 254);

/// The authorization attributes that a RADIUS server grants to a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Authorization {
    /// The inner IPv4 address to assign to the peer; `None` lets the gateway choose.
    pub address: Option<Ipv4Addr>,
    /// The inner IPv6 address to assign to the peer; `None` lets the gateway choose.
    pub address_v6: Option<Ipv6Addr>,
    /// The opaque Class attributes to include in every accounting message (RFC 2865 section 5.25).
    pub class: Vec<Vec<u8>>,
    /// The groups that the Class and Filter-Id attributes name. The size of a RADIUS packet, 4096
    /// bytes, bounds the list. None is dropped, because a group can also restrict a user.
    pub groups: Vec<String>,
    /// The number of seconds until the peer must authenticate again.
    pub session_timeout_s: Option<u32>,
    /// The number of seconds without traffic after which the peer is disconnected.
    pub idle_timeout_s: Option<u32>,
    /// The number of seconds between RADIUS interim accounting updates, if there should be any.
    pub interim_s: Option<u32>,
    /// The DNS servers that RADIUS assigned to the peer, which replace the configured servers.
    pub dns: Vec<IpAddr>,
    /// Whether the user name is only the peer's claim: the RADIUS server accepted the peer, but
    /// nothing shows that its credentials belong to that name.
    pub is_name_unproven: bool,
    /// Whether the RADIUS server that accepted the peer is trusted to accept only real user names
    /// (`Server::trust_user_name`). The EAP authenticator consumes this flag.
    pub trusts_user_name: bool,
    /// The encoded certificate path of an EAP-TLS peer that the gateway verified itself; empty
    /// otherwise.
    pub certificate_path: Vec<u8>,
}

/// Reads the authorization attributes of an Access-Accept.
pub(super) fn read_authorization(packet: &Packet<'_>) -> Authorization {
    let four = |value: Option<&[u8]>| value.and_then(|value| <[u8; 4]>::try_from(value).ok());
    let sixteen = |(_, value): (u8, &[u8])| <[u8; 16]>::try_from(value).ok().map(Ipv6Addr::from);
    let number = |kind| four(packet.first(kind)).map(u32::from_be_bytes);
    let all = |wanted| packet.attributes().filter(move |(kind, _)| *kind == wanted);
    let address = four(packet.first(FRAMED_IP_ADDRESS)).map(Ipv4Addr::from);
    let dns = MS_DNS.into_iter().filter_map(|kind| four(packet.microsoft(kind)));
    let dns = dns.map(|bytes| IpAddr::from(Ipv4Addr::from(bytes)));
    let dns_v6 = all(DNS_SERVER_IPV6_ADDRESS).filter_map(sixteen).map(IpAddr::from);
    Authorization {
        address: address
            .filter(|address| *address != NAS_SELECTS_ADDRESS && !address.is_broadcast()),
        address_v6: all(FRAMED_IPV6_ADDRESS)
            .find_map(sixteen)
            .or_else(|| address_from_prefix(packet)),
        class: all(CLASS).take(CLASSES_MAX).map(|(_, value)| value.to_vec()).collect(),
        groups: packet.attributes().flat_map(|(kind, value)| groups_in(kind, value)).collect(),
        session_timeout_s: number(SESSION_TIMEOUT).filter(|s| *s > 0),
        idle_timeout_s: number(IDLE_TIMEOUT).filter(|s| *s > 0),
        interim_s: number(ACCT_INTERIM_INTERVAL).filter(|s| *s > 0),
        dns: dns.chain(dns_v6).filter(|server| !server.is_unspecified()).take(DNS_MAX).collect(),
        ..Authorization::default()
    }
}

/// Returns the groups that an attribute names. A Filter-Id is one name. A Class is a list of
/// entries that are separated by semicolons or line breaks. A binary Class, with which Microsoft
/// NPS identifies a session, names no group.
fn groups_in(kind: u8, value: &[u8]) -> Vec<String> {
    // Some servers include the terminator of a C string.
    let text = str::from_utf8(value).unwrap_or_default().trim_end_matches('\0');
    let names: Vec<String> = match kind {
        _ if text.contains(|it: char| it.is_control() && !matches!(it, '\r' | '\n')) => Vec::new(),
        FILTER_ID => text.lines().map(|line| line.trim().to_owned()).collect(),
        CLASS => {
            let entries = text.split(['\r', '\n']).flat_map(|line| split_unescaped(line, ';'));
            entries.flat_map(|entry| names_in(entry.trim())).collect()
        }
        _ => Vec::new(),
    };
    names.into_iter().filter(|name| !name.is_empty()).collect()
}

/// Returns the user groups that one entry of a RADIUS Class attribute names. An entry that starts
/// with `CN=name` yields both `name` and the whole distinguished name, so that a connection can
/// tell groups in different parts of a directory apart.
fn names_in(entry: &str) -> Vec<String> {
    match entry.split_once('=').map(|(kind, rest)| (kind.trim(), rest)) {
        Some((kind, name)) if kind.eq_ignore_ascii_case("OU") && !name.contains('=') => {
            vec![name.trim().to_owned()]
        }
        Some((kind, rest)) if kind.eq_ignore_ascii_case("CN") => {
            let name = split_unescaped(rest, ',').next().and_then(unescaped);
            name.into_iter().chain([entry.to_owned()]).collect()
        }
        _ => vec![entry.to_owned()],
    }
}

/// Splits `text` at each `separator` that no backslash escapes.
fn split_unescaped(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_escaped = false;
    text.split(move |it: char| {
        let is_cut = it == separator && !is_escaped;
        is_escaped = it == '\\' && !is_escaped;
        is_cut
    })
}

/// Decodes a value of a distinguished name (RFC 4514 section 2.4), unless it is not printable text.
fn unescaped(value: &str) -> Option<String> {
    let (mut bytes, mut rest) = (Vec::new(), value.as_bytes());
    while let Some(&byte) = rest.split_off_first() {
        if byte != b'\\' {
            bytes.push(byte);
        } else if let Some(decoded) = rest.get(..2).and_then(|digits| hex::decode(digits).ok()) {
            bytes.extend(decoded);
            rest = rest.get(2..)?;
        } else {
            bytes.push(*rest.split_off_first()?);
        }
    }
    let text = str::from_utf8(&bytes).ok().filter(|it| !it.contains(char::is_control))?;
    Some(text.trim().to_owned())
}

/// Returns the address from a Framed-IPv6-Prefix: either a /128 prefix, or a prefix of at most 64
/// bits combined with the Framed-Interface-Id (RFC 3162 section 2).
fn address_from_prefix(packet: &Packet<'_>) -> Option<Ipv6Addr> {
    let (_reserved, [length, prefix @ ..]) =
        packet.first(FRAMED_IPV6_PREFIX)?.split_at_checked(1)?
    else {
        return None;
    };
    let mut bytes = [0; 16];
    bytes.get_mut(..prefix.len())?.copy_from_slice(prefix);
    let interface = packet.first(FRAMED_INTERFACE_ID);
    match (length, interface.and_then(|it| <[u8; 8]>::try_from(it).ok())) {
        (128, _) => {}
        (..=64, Some(interface)) => bytes.last_chunk_mut::<8>()?.copy_from_slice(&interface),
        _ => return None,
    }
    Some(bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn radius_groups_come_from_class_and_filter_id_but_not_from_binary_values() {
        for (kind, value, wanted) in [
            (CLASS, &b"guests"[..], &["guests"][..]),
            (CLASS, b"staff\r\nquarantine\n", &["staff", "quarantine"]),
            (CLASS, b"OU=Domain Admins;", &["Domain Admins"]),
            (CLASS, b"ou=a; b;;OU=c\0", &["a", "b", "c"]),
            (CLASS, b"OU=Sales,DC=example", &["OU=Sales,DC=example"]),
            (CLASS, b"\x8c\x12;admins;", &[]),
            (CLASS, b"\x01\x37;admins", &[]),
            (FILTER_ID, b" a;b ", &["a;b"]),
            (FILTER_ID, b"", &[]),
            (SESSION_TIMEOUT, b"root", &[]),
        ] {
            assert_eq!(groups_in(kind, value), wanted, "{}", value.escape_ascii());
        }
    }

    #[test]
    fn radius_class_with_a_distinguished_name_yields_its_cn_and_the_whole_dn_as_user_groups() {
        for (class, name) in [
            ("CN=admins", "admins"),
            ("cn = Domain Admins, OU=Groups", "Domain Admins"),
            ("CN=admins,OU=Groups,DC=example,DC=org", "admins"),
            (r"CN=admins\, former,CN=Users", "admins, former"),
            (r"CN=a\;admins\;b\\,DC=org", r"a;admins;b\"),
            (r"CN=B\C3\BCro\2c 2,DC=org", "Büro, 2"),
        ] {
            assert_eq!(groups_in(CLASS, class.as_bytes()), [name, class]);
        }
        for class in [r"CN=admins\0A,DC=org", r"CN=admins\", "CN=", "UID=eve,CN=admins"] {
            assert_eq!(groups_in(CLASS, class.as_bytes()), [class]);
        }
        assert_eq!(groups_in(CLASS, b"CN=a;CN=b;"), ["a", "CN=a", "b", "CN=b"]);
    }
}
