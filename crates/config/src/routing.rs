//! Parses the options of route-based connections, `[bgp]` and `[[inside_neighbor]]`.

pub(super) mod check;

use super::prefix::addresses;
use super::read::{At, Section, integer, list, one_or_more, parsed, text};
use super::sections::{ADDRESS, ANY_ADDRESS, Offsets, Origin};
use super::users;
use crate::Check;
use holdfast_api::quoted;
use holdfast_crypto::SecretBytes;
use holdfast_ike::{Link, Routing};
use holdfast_ipsec::{AddressRange, TrafficSelector};
use holdfast_member::{BgpConfig, BgpPeering, InsideNeighbor};
use holdfast_options::Declaration;
use holdfast_options::daemon as options;
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use toml::de::DeValue;

/// The maximum number of inside routers, each of which is sent every route.
pub(super) const INSIDE_NEIGHBORS_MAX: usize = 8;
/// The maximum number of prefixes that a connection announces. AWS accepts at most 1000.
const ANNOUNCED_MAX: usize = 1_024;
/// The length of the longest TCP MD5 key that routers accept (RFC 2385 section 4.5).
const PASSWORD_BYTES_MAX: usize = 80;
/// The number that stands for four-byte AS numbers in two-byte fields (RFC 6793).
const AS_TRANS: u32 = 23_456;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Policy,
    Static,
    Bgp,
}

const KINDS: &[(&str, Kind)] =
    &[("policy", Kind::Policy), ("static", Kind::Static), ("bgp", Kind::Bgp)];
const ROUTE_BASED_OPTIONS: &[&Declaration] = &[
    options::connection::SITE,
    options::connection::LINK,
    options::connection::LINK_PEER,
    options::connection::ECMP,
];
const BGP_OPTIONS: &[&Declaration] = &[
    options::connection::REMOTE_ASN,
    options::connection::ANNOUNCE,
    options::connection::AS_PATH_PREPEND,
    options::connection::TRUST_ROUTES,
    options::connection::HOLD_TIME_S,
    options::connection::BGP_PASSWORD,
    options::connection::BGP_PASSWORD_FILE,
    options::connection::MAX_PREFIXES,
    options::connection::SHORTEST_PREFIX,
    options::connection::SHORTEST_PREFIX_IPV6,
];

/// Returns the routing options that IKE needs, `ecmp` and the BGP options. A policy-based connection
/// has none of them.
pub(super) fn of_connection(
    s: &Section<'_, '_>,
    origin: Origin<'_>,
    local_ts: &[TrafficSelector],
) -> (Option<Arc<Routing>>, bool, Option<Arc<BgpPeering>>) {
    let kind = s.keyword(options::connection::ROUTING, KINDS).value;
    let site = s.optional(options::connection::SITE, text).map(|at| at.value);
    let links = links(s);
    let ecmp = s.flag(options::connection::ECMP);
    let peering = peering(s, origin, if kind == Kind::Bgp { local_ts } else { &[] });
    if kind == Kind::Bgp {
        for (option, remedy) in [
            (
                options::connection::LINK,
                "set link to the gateway's address inside the tunnel, such as \"169.254.10.2/30\"",
            ),
            (
                options::connection::REMOTE_ASN,
                "set remote_asn to the peer's AS number, or to \"external\"",
            ),
        ] {
            if !s.has(option) {
                let what = format!("this connection uses BGP, but has no {option}");
                s.problems().add(s.offset(), what, remedy);
            }
        }
    } else {
        report_unused(s, BGP_OPTIONS, "\"bgp\"");
    }
    if kind == Kind::Policy {
        report_unused(s, ROUTE_BASED_OPTIONS, "\"static\" or \"bgp\"");
        return (None, false, None);
    }
    let uses_bgp = kind == Kind::Bgp;
    (Some(Arc::new(Routing { site, links, uses_bgp })), ecmp, uses_bgp.then(|| Arc::new(peering)))
}

fn report_unused(s: &Section<'_, '_>, options: &[&Declaration], kinds: &str) {
    for &option in options.iter().filter(|option| s.has(option)) {
        let offset = s.place_of(option).unwrap_or_default();
        let what = format!("{option} has no effect without routing = {kinds}");
        s.problems().fault(Check::OptionUnused, offset, what, "set routing, or remove the option");
    }
}

fn links(s: &Section<'_, '_>) -> Vec<Link> {
    let own = s.optional(options::connection::LINK, |it| {
        per_version(one_or_more(link)(it)?, |it| it.local.addr())
    });
    let peers = s.get(options::connection::LINK_PEER, |value| {
        per_version(one_or_more(|it| parsed(ANY_ADDRESS)(it).and_then(unicast))(value)?, |it| *it)
    });
    if own.is_none() && s.has(options::connection::LINK) {
        return Vec::new();
    }
    let At { value: mut links, offset } = own.unwrap_or(At { value: Vec::new(), offset: 0 });
    for &peer in &peers.value {
        match links.iter_mut().find(|link| link.local.addr().is_ipv4() == peer.is_ipv4()) {
            Some(link) if link.local.addr() != peer => link.peer = Some(peer),
            _ => s.problems().add(
                peers.offset,
                format!("link_peer {peer} needs another address of its IP version in link"),
                "set link to the gateway's address inside the tunnel, and link_peer to the peer's",
            ),
        }
    }
    for Link { local, peer } in &links {
        if peer.is_none() && local.prefix_len() == local.max_prefix_len() {
            let what = format!("link {local} has no room for the peer's address");
            s.problems().add(offset, what, "give the link's prefix length, or set link_peer");
        }
    }
    links
}

/// Sorts IPv4 before IPv6, and refuses two entries of one IP version.
fn per_version<T>(mut all: Vec<T>, address: fn(&T) -> IpAddr) -> Result<Vec<T>, String> {
    let count = all.len();
    all.sort_by_key(address);
    all.dedup_by_key(|it| address(it).is_ipv4());
    if all.len() < count {
        return Err("can have only one IPv4 and one IPv6 address".to_owned());
    }
    Ok(all)
}

fn link(value: &DeValue<'_>) -> Result<Link, String> {
    let text = text(value)?;
    let local = holdfast_options::prefix::parse(&text).ok_or_else(|| {
        format!("{} is not an address with a prefix length, such as 169.254.10.2/30", quoted(&text))
    })?;
    let address = unicast(local.addr())?;
    let is_reserved =
        address == local.network() || address.is_ipv4() && address == local.broadcast();
    if is_reserved && local.prefix_len().saturating_add(1) < local.max_prefix_len() {
        return Err(format!(
            "{} is the link's network or broadcast address; write the gateway's own address",
            quoted(&text)
        ));
    }
    Ok(Link::new(local))
}

fn unicast(address: IpAddr) -> Result<IpAddr, String> {
    let is_special = address.is_unspecified() || address.is_loopback() || address.is_multicast();
    if is_special || address == Ipv4Addr::BROADCAST {
        return Err(format!("{address} cannot be the address of a router"));
    }
    Ok(address)
}

fn peering(s: &Section<'_, '_>, origin: Origin<'_>, local_ts: &[TrafficSelector]) -> BgpPeering {
    let local = local_ts.iter().map(|selector| selector.addresses).collect();
    let At { value: ranges, offset } =
        s.or(options::connection::ANNOUNCE, local, list(|it| addresses(&text(it)?)));
    let announce: BTreeSet<IpNet> = ranges.into_iter().flat_map(AddressRange::prefixes).collect();
    if announce.len() > ANNOUNCED_MAX {
        let count = announce.len();
        let what = format!(
            "this connection announces {count} prefixes, but at most {ANNOUNCED_MAX} are allowed"
        );
        s.problems().add(offset, what, "list fewer and larger prefixes in announce");
    }
    // Two halves of the address space are the usual way to override a default route.
    if let Some(default) = announce.iter().find(|it| it.prefix_len() <= 1)
        && !s.has(options::connection::ANNOUNCE)
    {
        s.problems().warn(
            Check::DefaultRouteAnnounced,
            s.offset(),
            format!("this connection announces the default route {default} from local_ts, so the peer may send all its internet traffic here"),
            "list your networks in announce, or the default route if that is intended",
        );
    }
    BgpPeering {
        as_path_prepend: s.number(options::connection::AS_PATH_PREPEND).value,
        trust_routes: s.flag(options::connection::TRUST_ROUTES),
        remote_asn: s.get(options::connection::REMOTE_ASN, remote_asn).value,
        announce: announce.into_iter().collect(),
        hold_time_s: s.number(options::connection::HOLD_TIME_S).value,
        password: password(
            s,
            origin,
            [options::connection::BGP_PASSWORD, options::connection::BGP_PASSWORD_FILE],
        ),
        max_prefixes: s.number(options::connection::MAX_PREFIXES).value,
        shortest_prefix: s.number(options::connection::SHORTEST_PREFIX).value,
        shortest_prefix_v6: s.number(options::connection::SHORTEST_PREFIX_IPV6).value,
    }
}

fn password(
    s: &Section<'_, '_>,
    origin: Origin<'_>,
    options: [&Declaration; 2],
) -> Option<SecretBytes> {
    let At { value, offset } = users::optional_line(s, origin, options)?;
    if value.len() > PASSWORD_BYTES_MAX {
        let what = format!("the BGP password is longer than {PASSWORD_BYTES_MAX} bytes");
        s.problems().add(offset, what, "choose a shorter password");
    }
    Some(value.as_bytes().into())
}

fn asn(value: &DeValue<'_>) -> Result<u32, String> {
    match integer(options::bgp::ASN)(value)? {
        AS_TRANS => Err(format!("{AS_TRANS} is reserved; write the four-byte AS number")),
        asn => Ok(asn),
    }
}

fn remote_asn(value: &DeValue<'_>) -> Result<Option<u32>, String> {
    if value.as_str() == Some("external") {
        return Ok(None);
    }
    asn(value).map(Some).map_err(|form| format!("{form}, or \"external\""))
}

/// Parses `[bgp]` and `[[inside_neighbor]]`. `common` is the default router ID.
pub(super) fn speaker(
    file: &Section<'_, '_>,
    origin: Origin<'_>,
    common: Option<Ipv4Addr>,
    places: &mut Offsets,
) -> Option<BgpConfig> {
    let mut inside_neighbors = Vec::new();
    for section in file.tables(options::inside_neighbor::SECTION, INSIDE_NEIGHBORS_MAX) {
        let offset = section.offset();
        if let Some(neighbor) = inside_neighbor(section, origin) {
            places.inside_neighbors.push(offset);
            inside_neighbors.push(neighbor);
        }
    }
    let s = file.table(options::bgp::SECTION)?;
    places.bgp = Some(s.offset());
    let asn = s.required(options::bgp::ASN, asn);
    let router_id = s.optional(options::bgp::ROUTER_ID, |value| match parsed(ADDRESS)(value)? {
        Ipv4Addr::UNSPECIFIED => Err("must not be 0.0.0.0".to_owned()),
        id => Ok(id),
    });
    s.finish();
    let router_id = router_id.map(|at| at.value).or(common)?;
    Some(BgpConfig { asn: asn?.value, router_id, inside_neighbors })
}

fn inside_neighbor(s: Section<'_, '_>, origin: Origin<'_>) -> Option<InsideNeighbor> {
    let name = s.required(options::inside_neighbor::NAME, text);
    let address = s.required(options::inside_neighbor::ADDRESS, |it| {
        parsed(ANY_ADDRESS)(it).and_then(unicast)
    });
    let remote_asn = s.required(options::inside_neighbor::REMOTE_ASN, remote_asn);
    let (password, hold_time_s) = (
        password(
            &s,
            origin,
            [options::inside_neighbor::PASSWORD, options::inside_neighbor::PASSWORD_FILE],
        ),
        s.number(options::inside_neighbor::HOLD_TIME_S).value,
    );
    let as_path_prepend = s.number(options::inside_neighbor::AS_PATH_PREPEND).value;
    s.finish();
    let (name, address, remote_asn) = (name?.value, address?.value, remote_asn?.value);
    Some(InsideNeighbor { name, address, remote_asn, password, hold_time_s, as_path_prepend })
}
