//! Checks the peer identities, keys and networks of connections for likely mistakes.

use super::Traffic;
use super::read::{At, Problems, Section, text};
use crate::Check;
use holdfast_api::quoted;
use holdfast_eap::normal_name;
use holdfast_ike::{Identity, LocalAuth, RemoteAuth, shadowed_connections};
use holdfast_member::Connection;
use holdfast_options::daemon::connection as options;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// strongSwan's type prefixes for IKE identities. A name that still has one after parsing was not
/// understood.
const PREFIXES: [&str; 10] = [
    "ipv4",
    "ipv6",
    "ipv4net",
    "ipv6net",
    "ipv4range",
    "ipv6range",
    "asn1dn",
    "asn1gn",
    "xmppaddr",
    "uri",
];

const SHORTER_IDENTITY: &str = "use a shorter identity";

/// Parses a connection's `remote_id`. Returns `None` if the connection admits every identity.
pub(super) fn remote_id(s: &Section<'_, '_>) -> Option<Identity> {
    let At { value, offset } = s.optional(options::REMOTE_ID, text)?;
    let identity = Identity::parse_remote(&value);
    if identity.is_none() {
        s.problems().warn(
            Check::IdentityOpen,
            offset,
            "this remote_id matches any identity, so the connection admits every peer that authenticates",
            "remove remote_id if that is intended, or set it to the peer's identity",
        );
    }
    identity
}

/// Reports configured IKE peers that could be mistaken for each other, or that cannot get the
/// intended connection.
pub(super) fn check(config: &Traffic, places: &[usize], problems: &Problems<'_>) {
    reachability(config, places, problems);
    check_eap_gateway_auth(&config.connections, places, problems);
    shared_keys(&config.connections, places, problems);
    super::remote_networks::check(&config.connections, places, problems);
    let users =
        LazyCell::new(|| BTreeSet::from_iter(config.users.keys().map(|it| normal_name(it))));
    for (connection, offset) in config.connections.iter().zip(places) {
        let warn = |code, what: String, remedy: &str| problems.warn(code, *offset, what, remedy);
        let name = &connection.name;
        let is_login = matches!(connection.remote_auth, RemoteAuth::Eap(_));
        if let Some((id, why)) =
            connection.remote_identity.as_ref().and_then(|id| unsupported_notation(id, is_login))
        {
            let what = format!(
                "connection {}: remote_id {} is not understood, so it is compared as a literal name",
                quoted(&name),
                quoted(&id)
            );
            problems.connection_fault(Check::IdentityInvalid, name, *offset, what, why);
        }
        if let Some(limit) = connection.remote_identity.as_ref().and_then(Identity::exceeded_limit)
        {
            let what =
                format!("connection {} has a remote_id of more than {limit} bytes", quoted(&name));
            problems.connection_fault(Check::ValueTooLong, name, *offset, what, SHORTER_IDENTITY);
        }
        let is_keyed = connection.remote_auth == RemoteAuth::Psk;
        if is_login && config.users.is_empty() && config.radius.is_empty() {
            let what = format!(
                "connection {}: nobody can log in, because no users are configured",
                quoted(&name)
            );
            let remedy =
                "add a user with `holdfast user add`, or add a [[user]] or [[radius]] entry";
            problems.warn(Check::UserMissing, *offset, what, remedy);
        } else if is_login
            && config.radius.is_empty()
            && let Some(id) = &connection.remote_identity
            && !matches!(id, Identity::Pattern(_))
            && !users.contains(&normal_name(&id.to_string()))
        {
            let what = format!(
                "connection {}: nobody can log in, because remote_id {id} is not a user",
                quoted(&name)
            );
            problems.warn(
                Check::UserMissing,
                *offset,
                what,
                "add that user with `holdfast user add`, or correct remote_id",
            );
        }
        if is_login && connection.local_auth == LocalAuth::Psk {
            let what = format!(
                "connection {}: the gateway authenticates with a pre-shared key that all users know, so any user can impersonate the gateway",
                quoted(&name)
            );
            warn(
                Check::KeyShared,
                what,
                "use a certificate: add a [[credential]] and remove local_auth",
            );
        }
        let is_certified = !is_keyed && !is_login;
        if let Some(id) = connection
            .remote_identity
            .as_ref()
            .filter(|id| is_certified && is_impossible_in_certificate(id))
        {
            let what = format!(
                "connection {}: remote_id {id} is a type of identity that certificates cannot contain",
                quoted(&name)
            );
            warn(
                Check::IdentityInvalid,
                what,
                "use a domain name, an email address, an IP address or the full subject DN",
            );
        }
        if connection.remote_identity.is_none() && is_keyed {
            let what = format!(
                "connection {} has no remote_id, so anyone who knows its pre-shared key can claim the identity of any of its peers",
                quoted(&name)
            );
            warn(
                Check::IdentityOpen,
                what,
                "give each peer its own connection, with its own remote_id and key",
            );
        }
    }
}

/// Reports configured connections that no IKE peer can match.
fn reachability(config: &Traffic, places: &[usize], problems: &Problems<'_>) {
    let connections = &config.connections;
    let pair = |own: usize, other: usize| {
        Some((&connections.get(own)?.name, &connections.get(other)?.name, *places.get(own)?))
    };
    let hidden = shadowed_connections(connections).into_iter();
    for (name, winner, offset) in hidden.filter_map(|(own, winner)| pair(own, winner)) {
        let what = format!(
            "connection {} is never used: all its peers are assigned to connection {}, which matches \
             the same peers and takes precedence",
            quoted(&name),
            quoted(&winner)
        );
        let remedy = "give one of the two connections its own remote_id, groups, key, CA or common address, or remove one";
        problems.connection_fault(Check::ConnectionShadowed, name, offset, what, remedy);
    }
}

/// Warns of EAP connections whose pre-shared key never authenticates the gateway.
///
/// The gateway authenticates itself before EAP names the user. Unless a `remote_id` matches the
/// client's IKE identity, it uses its certificate if any EAP connection at that address does, and
/// otherwise the key of the first such connection.
fn check_eap_gateway_auth(connections: &[Connection], places: &[usize], problems: &Problems<'_>) {
    let has_key = |it: &Connection| it.local_auth == LocalAuth::Psk;
    let candidates = connections.iter().zip(places).filter(|(it, _)| {
        matches!(it.remote_auth, RemoteAuth::Eap(_) | RemoteAuth::EapTls(_))
            && !(has_key(it) && it.remote_identity.is_some())
    });
    let mut ranked: Vec<_> = candidates.collect();
    ranked.sort_by_key(|(it, _)| has_key(it));
    for (connection, offset) in ranked.iter().copied().filter(|(it, _)| has_key(it)) {
        let is_same = |it: &Connection| has_key(it) && it.psk == connection.psk;
        let is_at_all = |it: &Connection| it.common.is_none() || it.common == connection.common;
        let allows_all = |it: &Connection| {
            connection.ike_proposals.iter().all(|own| it.ike_proposals.contains(own))
        };
        let competes = |it: &Connection| {
            let mut own = connection.ike_proposals.iter();
            (connection.common.is_none() || is_at_all(it))
                && own.any(|own| it.ike_proposals.iter().any(|other| other.intersects(own)))
        };
        // The search ends at the connection itself, or at one that shows the same key to all its
        // clients.
        let mut before =
            ranked.iter().take_while(|(it, _)| !(is_same(it) && is_at_all(it) && allows_all(it)));
        let Some((winner, _)) = before.find(|(it, _)| !is_same(it) && competes(it)) else {
            continue;
        };
        let address = winner.common.filter(|_| !is_at_all(winner));
        let address = address.map(|it| format!(" at {it}")).unwrap_or_default();
        let algorithms = if allows_all(winner) {
            ""
        } else {
            " if they use IKE algorithms that both connections allow"
        };
        let what = format!(
            "connection {}: clients that expect its pre-shared key will reject the gateway{address}{algorithms}, \
             because the gateway must authenticate itself before it knows the EAP user, and therefore uses the {} of \
             connection {}, which matches the same clients",
            quoted(&connection.name),
            if has_key(winner) { "pre-shared key" } else { "certificate" },
            quoted(&winner.name)
        );
        let remedy = "give both connections the same local_auth and key, or separate common addresses, or set \
                      remote_id to the IKE identity that these clients send";
        problems.warn(Check::ClientUnsupported, *offset, what, remedy);
    }
}

/// Reports values of `local_id` that are wildcards or are not understood.
pub(super) fn check_local_ids(identities: &[Identity], offset: usize, problems: &Problems<'_>) {
    for identity in identities {
        let text = identity.to_string();
        let is_name =
            matches!(identity, Identity::Fqdn(_) | Identity::Email(_) | Identity::Distinguished(_));
        if let Some(limit) = identity.exceeded_limit() {
            let what = format!("a local_id has more than {limit} bytes");
            problems.fault(Check::ValueTooLong, offset, what, SHORTER_IDENTITY);
        } else if is_name
            && matches!(Identity::parse_remote(&text), None | Some(Identity::Pattern(_)))
        {
            let remedy = "the gateway must send one exact identity: use the name that peers expect";
            problems.fault(
                Check::IdentityInvalid,
                offset,
                format!("local_id {} is a wildcard", quoted(&text)),
                remedy,
            );
        } else if let Some((id, why)) = unsupported_notation(identity, false) {
            let what = format!(
                "local_id {} is not understood, so it is compared as a literal name",
                quoted(&id)
            );
            problems.fault(Check::IdentityInvalid, offset, what, why);
        }
    }
}

/// Warns of connections with a `remote_id` whose pre-shared key is also valid for another
/// connection, unless both belong to one site.
fn shared_keys(connections: &[Connection], places: &[usize], problems: &Problems<'_>) {
    let keyed = connections.iter().zip(places).filter(|(it, _)| it.remote_auth == RemoteAuth::Psk);
    let mut holders: BTreeMap<&[u8], Vec<(usize, &Connection)>> = BTreeMap::new();
    for (connection, offset) in keyed.clone() {
        for key in keys(connection) {
            holders.entry(key.as_bytes()).or_default().push((*offset, connection));
        }
    }
    for (connection, offset) in keyed.filter(|(it, _)| it.remote_identity.is_some()) {
        let others = keys(connection).filter_map(|key| {
            let mut all = holders.get(key.as_bytes())?.iter();
            all.find(|(place, it)| place != offset && !it.shares_site_with(connection))
        });
        if let Some((_, other)) = others.map(|(place, it)| (place, &it.name)).min() {
            let what = format!(
                "connection {} has the same pre-shared key as connection {}, so peers of that connection can claim its remote_id",
                quoted(&connection.name),
                quoted(&other)
            );
            problems.warn(Check::KeyShared, *offset, what, "give each peer its own key");
        }
    }
}

fn keys(connection: &Connection) -> impl Iterator<Item = &holdfast_crypto::SecretBytes> {
    std::iter::once(&connection.psk).chain(connection.other_keys.iter().map(|other| &other.psk))
}

/// Returns whether the identity is of a type that certificates cannot contain.
const fn is_impossible_in_certificate(identity: &Identity) -> bool {
    matches!(identity, Identity::KeyId(_) | Identity::Other(..))
}

/// Returns the name and a suggested fix if an identity uses a notation that only other products
/// understand. An EAP user name may be any text, so fewer checks apply if `is_login` is set.
pub(super) fn unsupported_notation(
    identity: &Identity,
    is_login: bool,
) -> Option<(&str, &'static str)> {
    let (Identity::Fqdn(name) | Identity::Email(name)) = identity else { return None };
    let is_domain = !is_login && matches!(identity, Identity::Fqdn(_));
    // A name that is only an address was written with `fqdn:` or `@`, as some peers send it.
    let is_range = name.split_once(['/', '-']).is_some_and(|it| it.0.parse::<IpAddr>().is_ok());
    let has_prefix = name
        .split_once(':')
        .is_some_and(|(prefix, _)| PREFIXES.iter().any(|known| known.eq_ignore_ascii_case(prefix)));
    let why = match name {
        name if name.starts_with('%') => "write the identity itself, or %any for every peer",
        name if name.contains('*') => {
            "a wildcard is written as in *.example.org, *@example.org or \"O=Example, CN=*\""
        }
        name if name.starts_with(['#', '{']) => "a key ID is written as keyid:text or keyid:#6869",
        name if name.starts_with('@') => "an email address is written as in ann@example.org",
        _ if has_prefix => {
            "the value after the type prefix (such as ipv4:) is not valid for that identity type, so \
            correct it; address ranges are not supported"
        }
        name if is_domain && name.contains('=') => {
            "the subject of a certificate is written as in \"O=Example, CN=alice\""
        }
        _ if is_domain && is_range => {
            "write one address: ranges of addresses are not supported as identities"
        }
        _ => return None,
    };
    Some((name.as_str(), why))
}
