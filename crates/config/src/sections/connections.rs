//! Parses `[[connection]]`.

use super::{ANY_ADDRESS, Origin, from_str};
use crate::certificates::Certificates;
use crate::psk_formats::Interpretations;
use crate::read::{At, Section, flag, list, number, parsed, text, word};
use crate::shards::{SHARDS_MAX, WholePool};
use crate::{access_rules, local_maps, nat, prefix_maps, psk, routing};
use holdfast_crypto::Group;
use holdfast_ike::{
    AddressPool, Connection, EsnPolicy, EspProposal, IkeProposal, LocalAuth, RemoteAuth, SourceNat,
    Start, TakeoverPolicy, Unique,
};
use holdfast_ipsec::{
    Limits, LocalMaps, NARROWED_MAX, TrafficSelector, WINDOW_PACKETS_MAX, WINDOW_PACKETS_MIN,
};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use toml::de::DeValue;

/// The minimum volume lifetimes of a Child SA. Sequence numbers are granted in blocks of a thousand
/// or more, and the lifetime is checked at each grant. Lower limits would cause a rekey every few
/// seconds.
pub const PACKETS_MIN: u64 = 100_000;
/// The smallest lifetime of a Child SA in bytes.
pub const BYTES_MIN: u64 = 100_000_000;

/// The maximum SA lifetime. It exceeds any sensible value and keeps sums far from overflow.
pub const LIFETIME_S_MAX: u64 = 30 * 24 * 3_600;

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
    let name = s.required("name", text);
    let (remote_identity, previous_remote_id) = crate::peers::remote_id(&s);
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
    let local_ts = s.optional("local_ts", list(traffic_selector));
    let (pool, pool_selectors) = pool_of(&s, pools).unzip();
    let remote_ts = pool_selectors
        .or_else(|| s.required("remote_ts", list(traffic_selector)).map(|at| at.value));
    let allow = access_rules::read(&s, service.names.as_ref());
    let prefix_maps = prefix_maps::read(&s);
    let local_maps = s.or("map_local", LocalMaps::default(), local_maps::read).value;
    let source_nat = s.or("source_nat", SourceNat::Off, nat::source_nat).value;
    let transport = s.or("mode", false, word(MODES)).value;
    let per_worker = s.or("per_worker", false, flag).value;
    let replay_sync = s.or("replay_sync", true, flag).value;
    let ike_proposals = s.or("ike_proposals", IkeProposal::defaults(), list(from_str)).value;
    let esp_proposals = s.or("esp_proposals", EspProposal::defaults(), list(from_str)).value;
    let esn = s.or("esn", EsnPolicy::Allow, word(ESNS)).value;
    let child_lifetime_s = s.or("child_lifetime_s", 3_600, number(60, LIFETIME_S_MAX)).value;
    let child_lifetime_packets = s.or("child_lifetime_packets", 0, volume(PACKETS_MIN)).value;
    let child_lifetime_bytes = s.or("child_lifetime_bytes", 0, volume(BYTES_MIN)).value;
    let ike_lifetime_s = s.or("ike_lifetime_s", 14_400, number(60, LIFETIME_S_MAX)).value;
    let liveness_s = s.or("dpd_interval_s", 30, number(0, 86_400)).value;
    let window_range = number(WINDOW_PACKETS_MIN.into(), WINDOW_PACKETS_MAX.into());
    let replay_window = s.or("replay_window_packets", 1_024, window_range).value;
    let policy = s.or("policy", TakeoverPolicy::Renew, word(POLICIES)).value;
    let unique = s.or("unique", Unique::Replace, word(UNIQUES)).value;
    let common = s.optional("common", parsed::<IpAddr>(ANY_ADDRESS)).map(|at| at.value);
    let remote_addresses = s.or("remote_addresses", Vec::new(), list(parsed(PEER)));
    let start = s.or("start", Start::Never, word(STARTS)).value;
    let metric = s.or("metric", 0, number(0, u8::MAX.into())).value;
    let per_subnet_pair = s.or("per_subnet_pair", false, flag).value;
    let shard = s.optional("shard", number(0, u64::from(SHARDS_MAX - 1))).map(|at| at.value);
    let limits = limits(&s);
    if !s.has("local_ts") && !s.has("map_local") && service.selectors.len() > NARROWED_MAX {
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
    let routing = routing::of_connection(&s, origin, &local_ts).map(Arc::new);
    let forward_to_peers = s.or("forward_to_peers", false, flag).value;
    let tunnel_mtu = s.optional("tunnel_mtu", number(576, 9_000)).map(|at| at.value);
    let tcp_mss = s.optional("tcp_mss", number(536, 8_960)).map(|at| at.value);
    s.finish();
    let Interpretations { psk, others: other_keys, .. } = keys?;
    let (local_auth, remote_auth) = auth?;
    Some(Connection {
        name: name?.value,
        remote_identity,
        previous_remote_id,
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
        replay_sync,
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
        allow,
        prefix_maps,
        local_maps,
        source_nat,
        routing,
        forward_to_peers,
        tunnel_mtu,
        tcp_mss,
        start,
        metric,
        per_subnet_pair,
        shard,
        limits,
    })
}

/// Parses the configured limits on a peer's bandwidth and on its share of a worker thread.
fn limits(s: &Section<'_, '_>) -> Limits {
    let mbps: u64 = s.or("limit_mbps", 0, number(0, 1_000_000)).value;
    let bytes_per_s = mbps.saturating_mul(125_000);
    // The default burst is 100 ms of traffic, which TCP needs to approach the rate limit.
    let burst_kb = s.or("limit_burst_kb", bytes_per_s / 10_000, number(0, 1 << 30)).value;
    let share_percent = s.or("worker_share_percent", 0, number(0, 100)).value;
    Limits { bytes_per_s, burst_bytes: burst_kb.saturating_mul(1_000), share_percent }
}

/// Returns the address pool that a connection names. The pool's addresses replace `remote_ts`.
fn pool_of(
    s: &Section<'_, '_>,
    pools: Option<&[WholePool]>,
) -> Option<(Arc<AddressPool>, Vec<TrafficSelector>)> {
    let At { value: name, offset } = s.optional("pool", text)?;
    if let Some(place) = s.place_of("remote_ts") {
        let what = "this connection has both pool and remote_ts";
        let remedy = "remove remote_ts: the pool defines the peers' inner addresses";
        s.problems().add(place, what, remedy);
    }
    // An invalid pool has already been reported at its own definition.
    let found = pools?.iter().find(|whole| whole.pool.name == name);
    if found.is_none() {
        let remedy = "add the pool, or correct the name";
        s.problems().add(offset, format!("there is no [[pool]] named {name:?}"), remedy);
    }
    Some(found.map(|it| (Arc::clone(&it.pool), it.selectors.clone())).unwrap_or_default())
}

/// Returns a parser for an SA's lifetime in bytes or packets, which is 0 for no limit or at least
/// `least`.
fn volume(least: u64) -> impl Fn(&DeValue<'_>) -> Result<u64, String> {
    move |value| match number(0, i64::MAX as u64)(value) {
        Ok(volume) if volume == 0 || volume >= least => Ok(volume),
        _ => Err(format!("must be an integer of at least {least}, or 0 for no limit")),
    }
}

/// Parses a prefix into a traffic selector for all protocols and ports.
fn traffic_selector(value: &DeValue<'_>) -> Result<TrafficSelector, String> {
    Ok(TrafficSelector::any_of(crate::prefix::addresses(&text(value)?)?))
}
