//! The parts of the workers' tables that depend only on the connections. They are built outside the
//! time-critical thread.

use super::steering::Destinations;
use crate::Connection;
use crate::networks::access::rule_book;
use crate::routing::rules::RouteRules;
use holdfast_datapath::ConnectionNetworks;
use holdfast_ike::Start;
use holdfast_ipsec::{
    ConnectionId, Limits, RangeWidths, RuleBook, Selectors, Spd, TrafficSelector, mapped_selectors,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The options of all IKE connections that affect the packet workers' lookup tables. A clone shares
/// its contents.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionTables {
    /// The names of the IKE connections whose peers may have a separate Child SA for each packet
    /// worker.
    pub(super) per_worker: Arc<BTreeSet<String>>,
    /// The routing metric of each connection whose metric is not 0. These are backup tunnels.
    pub(super) metrics: Arc<BTreeMap<String, u8>>,
    /// The `remote_ts` of each connection that shares them with one of another metric.
    redundant: Arc<BTreeMap<String, Vec<TrafficSelector>>>,
    /// The connections whose metric differs from that in the previous configuration, and the new
    /// connections with `per_worker`.
    pub(super) to_reorder: Arc<BTreeSet<String>>,
    /// The traffic limits of each IKE connection that has any, by connection name.
    pub(super) limits: Arc<BTreeMap<String, Limits>>,
    /// The selectors of the traffic that makes the gateway initiate an on-demand IKE connection.
    pub(super) awaited: Arc<Spd<()>>,
    /// The addresses of pools that lie within the inside network.
    pub(super) on_link: Arc<RangeWidths>,
    /// The facts by which an inside NIC is steered.
    pub(super) destinations: Arc<Destinations>,
    /// The IKE connections' access rules and prefix NAT mappings, compiled for the packet workers.
    pub(crate) rules: Arc<RuleBook>,
    /// The access rules of the previous configuration, which stay in use for a moment. Holding them
    /// here keeps the time-critical thread from freeing them.
    previous_rules: Option<Arc<RuleBook>>,
    /// Whether all connections of `previous_rules` still exist with the same traffic selectors.
    keeps_selectors: bool,
    /// The rules for routes. They are the same `Arc` as before if a change does not affect them.
    pub(crate) routes: Arc<RouteRules>,
    pub(super) networks: Arc<ConnectionNetworks>,
    /// Whether any connection needs NAT ports.
    pub(crate) has_stateful_nat: bool,
    pub(crate) has_source_nat: bool,
}

impl Default for ConnectionTables {
    fn default() -> Self {
        Self::of(&[], 0)
    }
}

impl ConnectionTables {
    pub(crate) fn of(connections: &[Connection], workers: u32) -> Self {
        let spread = connections.iter().filter(|it| it.per_worker && workers > 1);
        let backups = connections.iter().filter(|it| it.metric > 0);
        let limited = connections.iter().filter(|it| !it.limits.is_unlimited());
        let mut awaited = Spd::new();
        for connection in
            connections.iter().filter(|it| it.start == Start::OnTraffic && !it.disabled)
        {
            let remote = mapped_selectors(&connection.prefix_maps, &connection.remote_ts);
            awaited.insert(Selectors { local: connection.inside_ts().into_owned(), remote }, ());
        }
        let pools = connections.iter().filter_map(|it| it.pool.as_ref());
        let pools: BTreeMap<_, _> = pools.map(|it| (&it.name, &it.on_link)).collect();
        let on_link = pools.into_values().flatten().map(|range| (*range, 0));
        Self {
            destinations: Arc::new(Destinations::of(if workers > 1 { connections } else { &[] })),
            on_link: Arc::new(RangeWidths::new(on_link)),
            per_worker: Arc::new(spread.map(|it| it.name.clone()).collect()),
            metrics: Arc::new(backups.map(|it| (it.name.clone(), it.metric)).collect()),
            redundant: Arc::new(redundant_networks(connections)),
            to_reorder: Arc::default(),
            limits: Arc::new(limited.map(|it| (it.name.clone(), it.limits)).collect()),
            awaited: Arc::new(awaited),
            rules: rule_book(connections),
            routes: Arc::new(RouteRules::of(connections)),
            previous_rules: None,
            keeps_selectors: false,
            networks: Arc::new(super::host::networks_of(connections)),
            has_stateful_nat: connections.iter().any(crate::nat::table::is_stateful),
            has_source_nat: connections.iter().any(|it| it.source_nat.is_on()),
        }
    }

    /// Returns the routing metric of a connection.
    pub(super) fn metric(&self, connection: &str) -> u8 {
        self.metrics.get(connection).copied().unwrap_or_default()
    }

    /// Returns whether a Child SA has only a part of a network that a backup tunnel may have in full.
    pub(crate) fn may_hide_backup(&self, connection: &str, selectors: &Selectors) -> bool {
        let mut networks = self.redundant.get(connection).into_iter().flatten();
        networks.any(|TrafficSelector { addresses: whole, .. }| {
            selectors.remote.iter().any(|it| it.addresses != *whole && whole.covers(&it.addresses))
        })
    }

    /// Determines which connections' security policies must be reordered, by comparing these
    /// connection options with those of the previous configuration.
    pub(crate) fn compare_with(&mut self, before: &Self) {
        let names = before.metrics.keys().chain(self.metrics.keys());
        let changed = names.filter(|name| before.metrics.get(*name) != self.metrics.get(*name));
        // The SAs of a renamed or removed connection keep their metric until they move or end.
        let changed = changed.filter(|name| self.rules.get(ConnectionId::of(name)).is_some());
        // A standby may learn that SAs have moved to a connection before it learns its options.
        let is_new = |name: &&String| before.rules.get(ConnectionId::of(name)).is_none();
        let added = self.per_worker.iter().filter(is_new);
        self.to_reorder = Arc::new(changed.chain(added).cloned().collect());
        if self.routes == before.routes {
            self.routes = Arc::clone(&before.routes);
        }
        self.previous_rules = Some(Arc::clone(&before.rules));
        self.keeps_selectors = self.rules.keeps_selectors_of(&before.rules);
    }

    /// Returns whether all connections of `rules` are known to exist with the same traffic
    /// selectors.
    pub(super) fn keeps_selectors_of(&self, rules: &Arc<RuleBook>) -> bool {
        self.keeps_selectors
            && self.previous_rules.as_ref().is_some_and(|it| Arc::ptr_eq(it, rules))
    }

    /// Returns whether an address, as the inside network sees it, belongs to a connection.
    pub(crate) fn owns(&self, connection: &str, address: IpAddr) -> bool {
        let rules = self.rules.get(ConnectionId::of(connection));
        let width = rules.and_then(|it| it.selectors.remote_width(address));
        width.is_some_and(|width| !self.rules.has_narrower(address, width))
    }
}

fn redundant_networks(connections: &[Connection]) -> BTreeMap<String, Vec<TrafficSelector>> {
    let mut by_networks: BTreeMap<_, Vec<&Connection>> = BTreeMap::new();
    for site in connections.iter().filter(|it| it.pool.is_none() && !it.disabled) {
        by_networks.entry(site.remote_networks()).or_default().push(site);
    }

    by_networks
        .retain(|_, all| all.iter().zip(all.iter().skip(1)).any(|(a, b)| a.metric != b.metric));
    by_networks.into_values().flatten().map(|it| (it.name.clone(), it.remote_ts.clone())).collect()
}
