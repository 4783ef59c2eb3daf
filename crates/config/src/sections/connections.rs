//! Parses `[[connection]]`.

use super::{ANY_ADDRESS, Origin, from_str};
use crate::certificates::Certificates;
use crate::edit::Protocol;
use crate::psk_formats::Interpretations;
use crate::read::{At, Section, integer, list, parsed, text};
use crate::shards::WholePool;
use crate::{access_rules, local_maps, nat, prefix_maps, psk, routing};
use holdfast_api::quoted;
use holdfast_crypto::Group;
use holdfast_ike::{
    AddressPool, EsnPolicy, EspProposal, Identity, IkeProposal, LocalAuth, ProposalError,
    RemoteAuth, Start, TakeoverPolicy, Unique,
};
use holdfast_ipsec::{Limits, NARROWED_MAX, TrafficSelector};
use holdfast_member::Connection;
use holdfast_options::daemon::Forwarding;
use holdfast_options::daemon::connection as options;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;
use toml::de::DeValue;

/// The minimum volume lifetimes of a Child SA. Sequence numbers are granted in blocks of a thousand
/// or more, and the lifetime is checked at each grant. Lower limits would cause a rekey every few
/// seconds.
pub const PACKETS_MIN: u64 = options::CHILD_LIFETIME_PACKETS.range().0;
/// The smallest lifetime of a Child SA in bytes.
pub const BYTES_MIN: u64 = options::CHILD_LIFETIME_BYTES.range().0;

/// The maximum SA lifetime. It exceeds any sensible value and keeps sums far from overflow.
pub const LIFETIME_S_MAX: u64 = options::CHILD_LIFETIME_S.range().1;

/// The data about the load-balanced services that is needed to parse the IKE connections.
pub(super) struct KnownServices<'a> {
    /// The local traffic selectors of a connection that does not set `local_ts`.
    pub(super) selectors: Vec<TrafficSelector>,
    /// The service names that a connection's access rules (`allow`) may list, or `None` if an error
    /// in a service has been reported.
    pub(super) names: Option<BTreeSet<&'a str>>,
}

pub(super) fn connection(
    s: Section<'_, '_>,
    origin: Origin<'_>,
    service: &KnownServices<'_>,
    pools: Option<&[WholePool]>,
    certificates: &mut Certificates,
    has_radius: bool,
) -> Option<Connection> {
    const POLICIES: &[(&str, TakeoverPolicy)] = &[
        ("rekey", TakeoverPolicy::Renew),
        ("sync", TakeoverPolicy::Sync),
        ("strict", TakeoverPolicy::Strict),
        ("reestablish", TakeoverPolicy::Reestablish),
    ];
    const ESNS: &[(&str, EsnPolicy)] = &[
        ("never", EsnPolicy::Never),
        ("allow", EsnPolicy::Allow),
        ("require", EsnPolicy::Require),
    ];
    const UNIQUES: &[(&str, Unique)] = &[("replace", Unique::Replace), ("never", Unique::Never)];
    const MODES: &[(&str, bool)] = &[("tunnel", false), ("transport", true)];
    const PEER: &str = "an IP address such as 203.0.113.9, or a DNS name such as vpn.example.org";
    const STARTS: &[(&str, Start)] =
        &[("never", Start::Never), ("on-traffic", Start::OnTraffic), ("now", Start::Now)];
    let name = s.required(options::NAME, text);
    let disabled = s.flag(options::DISABLED);
    let local_id = s.optional(options::LOCAL_ID, from_str::<Identity>);
    if let Some(At { value, offset }) = &local_id {
        crate::peers::check_local_ids(std::slice::from_ref(value), *offset, s.problems());
    }
    let remote_identity = crate::peers::remote_id(&s);
    let admission = crate::groups::admission(&s);
    let auth = certificates.of_connection(&s, has_radius);
    let is_keyed = !matches!(
        &auth,
        Some((
            LocalAuth::Certificate,
            RemoteAuth::Certificate(_) | RemoteAuth::Eap(_) | RemoteAuth::EapTls(_)
        ))
    );
    let keys = psk::keys(&s, origin, is_keyed && auth.is_some());
    let ppk = crate::ppk::read(&s, origin);
    let local_ts = s.optional(options::LOCAL_TS, list(traffic_selector));
    let (pool, pool_selectors) = pool_of(&s, pools).unzip();
    let remote_ts = pool_selectors
        .or_else(|| s.required(options::REMOTE_TS, list(traffic_selector)).map(|at| at.value));
    let label = name.as_ref().map_or("", |it| it.value.as_str());
    let allow = access_rules::read(&s, label, service.names.as_ref());
    let prefix_maps = prefix_maps::read(&s);
    let local_maps = s.get(options::MAP_LOCAL, local_maps::read).value;
    let source_nat = s.get(options::SOURCE_NAT, nat::source_nat).value;
    let transport = s.keyword(options::MODE, MODES).value;
    let per_worker = s.flag(options::PER_WORKER);
    let force_udp = s.flag(options::FORCE_UDP);
    let replay_sync = s.flag(options::REPLAY_SYNC);
    let ike_proposals =
        s.or(options::IKE_PROPOSALS, IkeProposal::defaults(), list(proposal(Protocol::Ike))).value;
    let esp_proposals =
        s.or(options::ESP_PROPOSALS, EspProposal::defaults(), list(proposal(Protocol::Esp))).value;
    let esn = s.keyword(options::ESN, ESNS).value;
    let child_lifetime_s = s.number(options::CHILD_LIFETIME_S).value;
    let child_lifetime_packets = s.number(options::CHILD_LIFETIME_PACKETS).value;
    let child_lifetime_bytes = s.number(options::CHILD_LIFETIME_BYTES).value;
    let ike_lifetime_s = s.number(options::IKE_LIFETIME_S).value;
    let liveness_s = s.number(options::DPD_INTERVAL_S).value;
    let replay_window = s.number(options::REPLAY_WINDOW_PACKETS).value;
    let policy = s.keyword(options::POLICY, POLICIES).value;
    let unique = s.keyword(options::UNIQUE, UNIQUES).value;
    let common = s.optional(options::COMMON, parsed::<IpAddr>(ANY_ADDRESS)).map(|at| at.value);
    let remote_addresses = s.get(options::REMOTE_ADDRESSES, list(parsed(PEER)));
    let start = s.keyword(options::START, STARTS).value;
    let metric = s.number(options::METRIC).value;
    let per_subnet_pair = s.flag(options::PER_SUBNET_PAIR);
    let shard = s.optional_number(options::SHARD).map(|at| at.value);
    let limits = limits(&s);
    if !s.has(options::LOCAL_TS)
        && !s.has(options::MAP_LOCAL)
        && service.selectors.len() > NARROWED_MAX
    {
        let what = format!(
            "this connection has no local_ts, and its default, the service addresses, needs {} \
             prefixes, but a Child SA can have at most {NARROWED_MAX}",
            service.selectors.len()
        );
        s.problems().add(
            s.offset(),
            what,
            "set local_ts to a prefix that covers the service addresses",
        );
    }
    let local_ts =
        local_ts.map(|at| at.value).or_else(|| local_maps::default_selectors(&local_maps));
    let local_ts = local_ts.unwrap_or_else(|| service.selectors.clone());
    let (routing, ecmp, bgp) = routing::of_connection(&s, origin, &local_ts);
    let forwarding = Forwarding::read(|option, set| s.set_field(option, set));
    check_probe(&s, &forwarding, [&local_ts, remote_ts.as_deref().unwrap_or_default()]);
    s.finish();
    let Interpretations { psk, others: other_keys, .. } = keys?;
    let (local_auth, remote_auth) = auth?;
    let ike = holdfast_ike::ConnectionOptions {
        name: name?.value,
        disabled,
        local_identity: local_id.map(|at| at.value),
        remote_identity,
        default_domain: None,
        local_auth,
        remote_auth,
        admission,
        psk,
        other_keys,
        ppk,
        local_ts,
        remote_ts: remote_ts?,
        pool,
        transport,
        per_worker,
        force_udp,
        ike_proposals,
        esp_proposals,
        rekey_groups: Group::STRONG.to_vec(),
        esn,
        child_lifetime_s,
        child_lifetime_packets,
        child_lifetime_bytes,
        ike_lifetime_s,
        liveness_s: (liveness_s != 0).then_some(liveness_s),
        replay_window,
        policy,
        unique,
        common,
        remote_addresses: remote_addresses.value,
        prefix_maps,
        routing,
        start,
        metric,
        per_subnet_pair,
        shard,
    };
    Some(Connection {
        ike: ike.into(),
        forwarding,
        replay_sync,
        limits,
        allow,
        local_maps,
        source_nat,
        ecmp,
        bgp,
    })
}

/// Returns a parser of proposals that suggests the keywords for a vendor's spelling. A file must have
/// the keywords, because a member of release 0.3.0 may read its text.
fn proposal<T: FromStr<Err = ProposalError>>(
    protocol: Protocol,
) -> impl Fn(&DeValue<'_>) -> Result<T, String> {
    move |value| {
        let text = text(value)?;
        text.parse().map_err(|error| match (&error, protocol.proposals(&text)) {
            (ProposalError::Unknown(_), Ok(meant)) => format!("{error}; did you mean {meant:?}?"),
            (ProposalError::Unknown(_), Err(advice)) => advice,
            _ => error.to_string(),
        })
    }
}

/// Parses the configured limits on a peer's bandwidth and on its share of a worker thread.
fn limits(s: &Section<'_, '_>) -> Limits {
    let mbps: u64 = s.number(options::LIMIT_MBPS).value;
    let bytes_per_s = mbps.saturating_mul(125_000);
    // The default burst is 100 ms of traffic, which TCP needs to approach the rate limit.
    let burst_kb =
        s.or(options::LIMIT_BURST_KB, bytes_per_s / 10_000, integer(options::LIMIT_BURST_KB)).value;
    let share_percent = s.number(options::WORKER_SHARE_PERCENT).value;
    Limits { bytes_per_s, burst_bytes: burst_kb.saturating_mul(1_000), share_percent }
}

/// Checks that the tunnel can carry the pings to `probe_host`.
fn check_probe(
    s: &Section<'_, '_>,
    options: &Forwarding,
    [local, remote]: [&[TrafficSelector]; 2],
) {
    let refuse = |option, what: String, remedy| {
        s.problems().add(s.place_of(option).unwrap_or_else(|| s.offset()), what, remedy);
    };
    let carries = |side: &[TrafficSelector], address| {
        side.iter().any(|it| it.protocol == 0 && it.addresses.contains(address))
    };

    let Some(host) = options.probe_host else { return };
    if s.has(options::POOL) {
        refuse(
            options::PROBE_HOST,
            "a connection with a pool has no host to probe".into(),
            "remove probe_host",
        );
    } else if !remote.is_empty() && !carries(remote, host) {
        let what = format!("probe_host {host} is not in remote_ts");
        refuse(
            options::PROBE_HOST,
            what,
            "name a host in the partner's subnets, by the address that the partner uses",
        );
    }
    if let Some(source) = options.probe_source
        && (source.is_ipv6() != host.is_ipv6() || !carries(local, source))
    {
        let what = format!(
            "probe_source {source} is not in local_ts, or has another IP version than probe_host"
        );
        refuse(
            options::PROBE_SOURCE,
            what,
            "name an address of your subnets, as the partner sees it",
        );
    }
}

/// Returns the address pool that a connection names. The pool's addresses replace `remote_ts`.
fn pool_of(
    s: &Section<'_, '_>,
    pools: Option<&[WholePool]>,
) -> Option<(Arc<AddressPool>, Vec<TrafficSelector>)> {
    let At { value: name, offset } = s.optional(options::POOL, text)?;
    if let Some(place) = s.place_of(options::REMOTE_TS) {
        let what = "this connection has both pool and remote_ts";
        let remedy = "remove remote_ts: the pool defines the peers' inner addresses";
        s.problems().add(place, what, remedy);
    }
    // An invalid pool has already been reported at its own definition.
    let found = pools?.iter().find(|whole| whole.pool.name == name);
    if found.is_none() {
        let remedy = "add the pool, or correct the name";
        s.problems().add(offset, format!("there is no [[pool]] named {}", quoted(&name)), remedy);
    }
    Some(found.map(|it| (Arc::clone(&it.pool), it.selectors.clone())).unwrap_or_default())
}

/// Parses a prefix into a traffic selector for all protocols and ports.
fn traffic_selector(value: &DeValue<'_>) -> Result<TrafficSelector, String> {
    Ok(TrafficSelector::any_of(crate::prefix::addresses(&text(value)?)?))
}
