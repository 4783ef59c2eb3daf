//! Feature levels, which let members of different releases share one log during a rolling upgrade.
//!
//! Every member applies every log entry, and all must reach the same state. A member preserves
//! record fields that it does not know ([`crate::UnknownFields`]), but cannot act on them. Anything
//! that members must act on is therefore written only once all of them support it.
//!
//! Each release has a [`LEVEL`], which members advertise in their heartbeats. Once every member has
//! advertised a level, the leader raises the *cluster's* level with a log entry. The commands,
//! fields and messages of that level are written only from then on, and the level never decreases.
//! An upgrade consists of replacing the binary on one member at a time. A new cluster does not wait
//! for every member, but starts at the level of the majority that founds it.
//!
//! A member that was downgraded below the cluster's level can read neither the entry that raised
//! the level nor any later snapshot. It refuses to start, or halts, and reports the reason. The
//! other members are unaffected and do not wait for it.

/// The highest cluster feature level (version of the replicated data formats) that this release
/// supports.
pub const LEVEL: u32 = CONTAINMENT;

/// Returns descriptions, for operators, of the features in the levels above `from` up to and
/// including `to`.
pub fn new_features(from: u32, to: u32) -> impl Iterator<Item = &'static str> {
    let levels = [
        (MEMBERSHIP, "adding and removing members"),
        (ALGORITHMS, "more ESP algorithms"),
        (TRANSPORT, "transport mode, IPv6 in tunnels"),
        (IPV6_OUTSIDE, "peers over IPv6"),
        (BYTE_LIFETIMES, "SA lifetimes in bytes"),
        (REDIRECTION, "peers that change their address"),
        (CONTINUITY, "safe restore of members from a backup"),
        (SETTINGS, "cluster-wide configuration"),
        (ADDRESS_POOLS, "address pools"),
        (CLIENTS, "more key exchange groups, ML-KEM, HMAC-SHA1"),
        (RADIUS_ACCOUNTING, "RADIUS accounting, ML-KEM for Child SAs"),
        (COMMON_ADDRESSES, "several common addresses"),
        (SAFE_OPERATIONS, "drain deadlines, safer configuration changes"),
        (
            ACCESS_RULES,
            "peers get the connection that matches them most specifically, revoking a certificate closes its SAs",
        ),
        (LARGE_GRANTS, "enough sequence numbers for tunnels at line rate"),
        (SERVICES, "services, groups, access rules, downloaded CRLs, larger configurations"),
        (SESSION_LOG, "the VPN session log, authors of configuration changes"),
        (SHARDS, "shards"),
        (STRICT_ACCESS, "deny and established in access rules, RADIUS domains, delta CRLs"),
        (SELF_KNOWLEDGE, "invitations, clusters of two, members and agents recorded in the log"),
        (HORIZON_KINDS, "short failovers for clients that refuse rekeys, full rate from idle"),
        (NAT, "source NAT, map_local, one network for both sides, addresses that a hook moves"),
        (ROUTING, "route-based tunnels, BGP, traffic between tunnels, an MTU for each connection"),
        (CONTAINMENT, "`cluster revoke`, witnesses without keys, post-quantum replication, PPKs"),
    ];
    levels.into_iter().filter(move |(level, _)| (from + 1..=to).contains(level)).map(|(_, it)| it)
}

/// The initial cluster feature level, from before members advertised levels. It covers the basic
/// commands, but not membership changes. A new command gets the level of its release (see
/// `Command::level`).
pub const FIRST: u32 = 1;

/// The cluster feature level from which an owner records its final sequence numbers in a
/// switchover; see [`crate::settlement`].
pub const SETTLEMENT: u32 = 2;

/// The cluster feature level from which members are added, removed and replaced through the log.
pub const MEMBERSHIP: u32 = 2;

/// The cluster feature level that introduces Child SAs with algorithms other than AES-128-GCM and
/// AES-256-GCM.
pub const ALGORITHMS: u32 = 3;

/// The cluster feature level that introduces Child SAs in transport mode.
pub const TRANSPORT: u32 = 4;

/// The cluster feature level that introduces Child SAs with IPv6 traffic selectors.
pub const IPV6: u32 = 4;

/// The cluster feature level that introduces SAs with peers that connect over IPv6.
pub const IPV6_OUTSIDE: u32 = 5;

/// The cluster feature level from which each request for ESP sequence numbers also records how many
/// bytes the Child SA has carried.
pub const BYTE_LIFETIMES: u32 = 6;

/// The cluster feature level that introduces Child SAs that follow their peer to a new address or
/// port.
pub const REDIRECTION: u32 = 7;

/// The cluster feature level from which the log records each member's current daemon process, and a
/// failover with a possibly incomplete log stops using all existing Child SA keys; see
/// [`crate::Command::TakeOwnershipAndRetireKeys`].
pub const CONTINUITY: u32 = 8;

/// The cluster feature level from which the cluster-wide configuration is stored in the log; see
/// [`crate::Settings`].
pub const SETTINGS: u32 = 9;

/// The cluster feature level that introduces address pools, and IKE SA records with optional fields
/// (record format 7).
pub const ADDRESS_POOLS: u32 = 10;

/// The cluster feature level that introduces SAs with algorithms that clients propose by default:
/// more key exchange groups, ML-KEM and HMAC-SHA1.
pub const CLIENTS: u32 = 11;

/// The cluster feature level from which IKE SA records store the user attributes that a RADIUS
/// server returned.
pub const RADIUS_ACCOUNTING: u32 = 12;

/// The cluster feature level that introduces Child SAs with their own additional ML-KEM key
/// exchange.
pub const HYBRID_CHILDREN: u32 = 12;

/// The cluster feature level that introduces SAs with peers that use an additional common address.
pub const COMMON_ADDRESSES: u32 = 13;

/// The cluster feature level that introduces draining a target with a deadline, and records which
/// unconfirmed configuration changes are rolled back together and which logins a change revokes.
pub const SAFE_OPERATIONS: u32 = 14;

/// The cluster feature level from which IKE SA records store how a peer authenticated and who
/// vouched for it, and a peer gets the most specific matching connection.
pub const ACCESS_RULES: u32 = 15;

/// The cluster feature level that allows allocating up to [`crate::numbers::GRANT_PACKETS_MAX`] ESP
/// sequence numbers at once, and introduces [`crate::StateChange::ReserveNumbers`].
pub const LARGE_GRANTS: u32 = 16;

/// The cluster feature level that introduces named services, groups, access rules, mapped prefixes,
/// downloaded CRLs, peers by DNS name and configurations with more than 4096 settings.
pub const SERVICES: u32 = 17;

/// The cluster feature level that introduces the VPN session log, and records the author of each
/// configuration change.
pub const SESSION_LOG: u32 = 18;

/// The cluster feature level that introduces shards. Every member can then put the shard number
/// into the SPIs that it chooses.
pub const SHARDS: u32 = 19;

/// The cluster feature level that introduces `deny`, `established` and source ports in access
/// rules, the domains of RADIUS users and delta CRLs.
pub const STRICT_ACCESS: u32 = 20;

/// The cluster feature level from which the log records all addresses of the members, the targets
/// that have agents and the invitations, and only the owner votes in a cluster of two.
pub const SELF_KNOWLEDGE: u32 = 21;

/// The cluster feature level from which a Child SA has a [`crate::numbers::HorizonKind`].
pub const HORIZON_KINDS: u32 = 22;

/// The cluster feature level that introduces source NAT with its port blocks, `map_local`, one
/// network for both sides, and floating addresses that a hook moves.
pub const NAT: u32 = 23;

/// The cluster feature level that introduces route-based tunnels, replicated BGP sessions, traffic
/// between tunnels, and the MTU and MSS of a connection.
pub const ROUTING: u32 = 24;

/// The cluster feature level that introduces revoked certificates, secrets that witnesses cannot
/// read, ML-KEM between members, ML-KEM-1024 and post-quantum pre-shared keys.
pub const CONTAINMENT: u32 = 25;

/// The cluster-wide options that were added after [`SETTINGS`], each with the level from which
/// every member can parse it.
const OPTIONS: &[(&str, u32)] = &[
    ("tunnel.fail_open", SAFE_OPERATIONS),
    ("authority.allow_missing_crl", ACCESS_RULES),
    ("pool.devices_per_user", ACCESS_RULES),
    ("pool.reserved", ACCESS_RULES),
    ("radius.timeout_s", ACCESS_RULES),
    ("radius.trust_user_name", ACCESS_RULES),
    // Every entry of a list has a name, so these stand for the whole list.
    ("service.name", SERVICES),
    ("group.name", SERVICES),
    ("target.default_service", SERVICES),
    ("connection.allow", SERVICES),
    ("connection.map_remote", SERVICES),
    ("connection.groups", SERVICES),
    ("connection.allowed_sources", SERVICES),
    ("connection.disconnect_at_expiry", SERVICES),
    ("user.groups", SERVICES),
    ("authority.crl_url", SERVICES),
    ("authority.crl_refresh_s", SERVICES),
    ("radius.disconnect_port", SERVICES),
    ("shards.outside", SHARDS),
    ("shards.inside", SHARDS),
    ("shards.outside_ipv6", SHARDS),
    ("shards.inside_ipv6", SHARDS),
    ("shards.ecmp", SHARDS),
    ("connection.shard", SHARDS),
    ("pool.shard_addresses", SHARDS),
    ("radius.default_domain", STRICT_ACCESS),
    ("radius.nas_ip_address", STRICT_ACCESS),
    ("target.check_host", STRICT_ACCESS),
    ("service.check_host", STRICT_ACCESS),
    ("addresses.moved_by", NAT),
    ("nat.addresses", NAT),
    ("nat.host_ports", NAT),
    ("connection.source_nat", NAT),
    ("connection.map_local", NAT),
    ("bgp.asn", ROUTING),
    ("bgp.router_id", ROUTING),
    ("inside_neighbor.name", ROUTING),
    ("connection.routing", ROUTING),
    ("connection.site", ROUTING),
    ("connection.link", ROUTING),
    ("connection.link_peer", ROUTING),
    ("connection.ecmp", ROUTING),
    ("connection.remote_asn", ROUTING),
    ("connection.announce", ROUTING),
    ("connection.hold_time_s", ROUTING),
    ("connection.bgp_password", ROUTING),
    ("connection.max_prefixes", ROUTING),
    ("connection.shortest_prefix", ROUTING),
    ("connection.shortest_prefix_ipv6", ROUTING),
    ("connection.forward_to_peers", ROUTING),
    ("connection.tunnel_mtu", ROUTING),
    ("connection.tcp_mss", ROUTING),
    ("connection.ppk", CONTAINMENT),
    ("connection.ppk_id", CONTAINMENT),
    ("connection.ppk_required", CONTAINMENT),
];

/// Returns an option in the setting `name` that a member at `level` could not parse, and the level
/// that the option needs. The `text` of a setting has one `option = value` on each line.
#[must_use]
pub fn option_above(level: u32, name: &str, text: &[u8]) -> Option<(&'static str, u32)> {
    let (section, _) = name.split_once('.')?;
    let is_set = |option: &str| {
        let mut lines = text.split(|byte| *byte == b'\n');
        lines.any(|line| {
            line.strip_prefix(option.as_bytes()).is_some_and(|it| it.starts_with(b" ="))
        })
    };
    if level < STRICT_ACCESS && section == "connection" && has_domain_pattern(text) {
        return Some(("a wildcard after a domain in connection.remote_id", STRICT_ACCESS));
    }
    if level < SERVICES && section == "target" && has_udp_check(text) {
        return Some(("target.check with dns or udp", SERVICES));
    }
    if level < SERVICES && section == "connection" && has_peer_name(text) {
        return Some(("a DNS name in connection.remote_addresses", SERVICES));
    }
    if level < STRICT_ACCESS && section == "connection" && has_ordered_rule(text) {
        return Some(("deny, established or from: in connection.allow", STRICT_ACCESS));
    }
    if level < NAT && section == "target" && has_nat_delivery(text) {
        return Some(("target.delivery with nat", NAT));
    }
    if level < CONTAINMENT && section == "connection" && has_ml_kem_1024(text) {
        return Some(("ke1_mlkem1024 in a connection's proposals", CONTAINMENT));
    }
    OPTIONS.iter().copied().find(|(option, needed)| {
        let within = option.split_once('.').filter(|(of, _)| *of == section);
        // An entry of a list, such as a connection, may have the same name as an option.
        let is_named = *option == name && !is_set("name");
        *needed > level && (is_named || within.is_some_and(|(_, option)| is_set(option)))
    })
}

/// Returns whether a connection's `remote_id` is a pattern such as `EU\*`, which older members take
/// for a literal name.
fn has_domain_pattern(text: &[u8]) -> bool {
    let mut lines = text.split(|byte| *byte == b'\n');
    // In a certificate subject, a backslash is an escape.
    let id =
        lines.find_map(|line| line.strip_prefix(b"remote_id =")).filter(|id| !id.contains(&b'='));
    id.is_some_and(|id| id.windows(2).any(|pair| pair == br"\*"))
}

/// Returns whether a target's `check` option is a DNS or UDP health check, which feature level
/// [`SERVICES`] introduces.
fn has_udp_check(text: &[u8]) -> bool {
    let mut values = text.split(|byte| *byte == b'\n').filter_map(|it| it.strip_prefix(b"check ="));
    values.any(|value| {
        let kind = value.iter().skip_while(|byte| b" \"'".contains(byte)).take(4);
        kind.clone().eq(b"dns:") || kind.eq(b"udp:")
    })
}

fn has_ml_kem_1024(text: &[u8]) -> bool {
    const WORD: &[u8] = b"ke1_mlkem1024";
    text.windows(WORD.len()).any(|word| word == WORD)
}

fn has_nat_delivery(text: &[u8]) -> bool {
    let mut lines = text.split(|byte| *byte == b'\n');
    let value = lines.find_map(|line| line.strip_prefix(b"delivery ="));
    value.is_some_and(|value| value.windows(3).any(|word| word == b"nat"))
}

/// Returns whether a connection's `remote_addresses` contain anything but IP addresses.
fn has_peer_name(text: &[u8]) -> bool {
    let mut lines = text.split(|byte| *byte == b'\n');
    let list = lines.find_map(|line| line.strip_prefix(b"remote_addresses ="));
    let list = String::from_utf8_lossy(list.unwrap_or_default());
    let mut entries = list.split(['[', ']', ',', ' ', '"', '\'']).filter(|it| !it.is_empty());
    entries.any(|entry| entry.parse::<std::net::IpAddr>().is_err())
}

/// Returns whether a connection's `allow` uses `deny`, `established` or `from:`. An entry of one
/// word is a network or the name of a service, even if that name is `deny`.
fn has_ordered_rule(text: &[u8]) -> bool {
    // Only the list is copied, because the text also has secrets. An entry may contain a line break.
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    let list = lines.skip_while(|line| !line.starts_with(b"allow =")).flatten();
    let list: Vec<u8> =
        list.take_while(|byte| **byte != b']').map(u8::to_ascii_lowercase).collect();
    let list = String::from_utf8_lossy(&list);
    list.split(['"', '\'']).any(|entry| {
        let mut words = entry.split_whitespace();
        let denies = words.next() == Some("deny");
        words.any(|word| denies || word == "established" || word.starts_with("from:"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nat_options_need_their_feature_level() {
        for (name, text, is_new) in [
            ("nat.addresses", "addresses = ['192.0.2.9']\n", true),
            ("connection.a", "name = 'a'\nsource_nat = true\n", true),
            ("connection.a", "map_local = ['10.0.0.1 -> 10.1.0.1']\n", true),
            ("target.a", "delivery = \"nat\"\n", true),
            ("target.nat", "delivery = 'clear'\nname = 'nat'\n", false),
        ] {
            let needed = |level| option_above(level, name, text.as_bytes()).map(|it| it.1);
            assert_eq!((needed(HORIZON_KINDS), needed(NAT)), (is_new.then_some(NAT), None));
        }
    }

    #[test]
    fn deny_established_and_source_ports_in_access_rules_need_their_feature_level() {
        for (list, is_new) in [
            (r#""web", "deny 10.0.0.0/8""#, true),
            ("' DENY web'", true),
            (r#""192.0.2.7 tcp established""#, true),
            (r#""192.0.2.7 udp from:53", "web""#, true),
            (r#""deny", "established", "192.0.2.7 tcp:22,80""#, false),
        ] {
            let text = format!("allow = [{list}]\nname = \"deny all\"\n");
            let needed =
                |level| option_above(level, "connection.a", text.as_bytes()).map(|it| it.1);
            let expected = (is_new.then_some(STRICT_ACCESS), None);
            assert_eq!((needed(SHARDS), needed(STRICT_ACCESS)), expected, "{list}");
        }
    }

    #[test]
    fn dns_and_udp_health_checks_need_the_cluster_feature_level_that_added_named_services() {
        for (check, is_new) in
            [("\"dns:53/a\"", true), ("'udp:514'", true), ("\"http:80/udp:\"", false)]
        {
            let text = format!("name = \"web1\"\ncheck = {check}\n");
            let needed = |level| option_above(level, "target.web1", text.as_bytes()).map(|it| it.1);
            assert_eq!(
                (needed(LARGE_GRANTS), needed(SERVICES)),
                (is_new.then_some(SERVICES), None)
            );
        }
    }

    #[test]
    fn ppks_and_ml_kem_1024_need_their_feature_level() {
        for text in ["ppk = 'a'", "ppk_required = false", "esp_proposals = ['a-ke1_mlkem1024']"] {
            let needed =
                |level| option_above(level, "connection.a", text.as_bytes()).map(|it| it.1);
            assert_eq!((needed(ROUTING), needed(CONTAINMENT)), (Some(CONTAINMENT), None));
        }
    }

    #[test]
    fn dns_name_in_remote_addresses_needs_its_feature_level() {
        let needed = |level, list: &str| {
            let text = format!("name = \"site\"\nremote_addresses = [{list}]\nstart = \"now\"\n");
            option_above(level, "connection.site", text.as_bytes()).map(|(_, needed)| needed)
        };
        assert_eq!(needed(LARGE_GRANTS, r#""203.0.113.9", "2001:db8::9""#), None);
        assert_eq!(needed(LARGE_GRANTS, r#""203.0.113.9", "vpn.example""#), Some(SERVICES));
        assert_eq!(needed(SERVICES, r#""vpn.example""#), None);
    }

    #[test]
    fn devices_per_user_option_of_an_address_pool_needs_its_cluster_feature_level() {
        let text = b"name = \"phones\"\ndevices_per_user = 2\n";
        let needed = Some(("pool.devices_per_user", ACCESS_RULES));
        assert_eq!(option_above(SAFE_OPERATIONS, "pool.phones", text), needed);
        assert_eq!(option_above(ACCESS_RULES, "pool.phones", text), None);
        assert_eq!(
            option_above(SAFE_OPERATIONS, "pool.phones", b"name = \"reserved = 1\"\n"),
            None
        );
    }

    #[test]
    fn remote_id_with_a_wildcard_after_a_domain_needs_its_feature_level() {
        for (id, is_new) in
            [(r"'EU\*'", true), (r#""EU\\*@a""#, true), (r"'EU\bob'", false), ("'*@a'", false)]
        {
            let text = format!("name = 'a'\nremote_id = {id}\n");
            assert_eq!(
                option_above(SHARDS, "connection.a", text.as_bytes()).is_some(),
                is_new,
                "{id}"
            );
            assert_eq!(option_above(STRICT_ACCESS, "connection.a", text.as_bytes()), None);
        }
    }
}
