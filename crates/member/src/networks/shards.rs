//! Tracks the other shards' MAC addresses and the addresses of pinned peers, which the workers need
//! to forward packets.
//!
//! Each shard's owner announces its outside address every second, and all members of the other
//! shards listen. The neighbour cache is not used for this, because it keeps a MAC address until
//! several queries have gone unanswered, whereas a shard's failover must be followed at once.

use crate::Connection;
use crate::config::MemberConfig;
use crate::context::Context;
use crate::initiating::LookupFailure;
use crate::io::Output;
use crate::networks::Networks;
use crate::networks::network::broadcast_frame;
use crate::networks::tables::TablesKeeper;
use crate::succession::messages::Neighbour;
use holdfast_api::Problem;
use holdfast_datapath::{PinnedPeers, ShardTable};
use holdfast_ike::PeerAddress;
use holdfast_packet::{MacAddr, Nanos, Side, arp};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

/// The interval of a shard's announcements, of its queries for silent shards, and of its rounds of
/// DNS lookups.
const REVIEW_MS: u64 = 1_000;

/// The time without an ARP packet after which a shard counts as silent.
const SILENT_MS: u64 = 7 * REVIEW_MS / 2;

/// The number of peers' DNS names that one round looks up. It is small, because the connections
/// that this shard initiates need the same resolver.
const LOOKUPS_PER_ROUND: usize = 16;

/// The pause between two passes over the peers' DNS names.
const LOOKUP_PAUSE_MS: u64 = 30_000;

/// The number of addresses that are kept for a DNS name, which is as many as an initiator tries.
const ADDRESSES_PER_NAME_MAX: usize = 16;

/// The period over which the share of forwarded packets is measured.
const SHARE_PERIOD_MS: u64 = 30_000;

/// The number of forwarded packets per period, and their percentage, from which they are a problem.
/// A router that hashes ports causes at least 50%, and a few roaming peers cause much less.
const FORWARDED_MIN: u64 = 30_000;
const FORWARDED_PERCENT_MIN: u64 = 33;

/// The shards that the configured connections require for their peers.
#[derive(Debug, Default)]
pub(crate) struct Pins {
    peers: Arc<PinnedPeers>,
    names: BTreeMap<String, u8>,
}

impl Pins {
    /// Collects the peers of the pinned connections. The first connection with an address decides.
    pub(crate) fn of(connections: &[Connection]) -> Self {
        let (mut peers, mut names) = (PinnedPeers::default(), BTreeMap::new());
        for connection in connections {
            let Some(shard) = connection.shard else { continue };
            if connection.remote_addresses.is_empty() {
                peers.from_anywhere.insert((shard, connection.common));
            }
            for address in &connection.remote_addresses {
                match address {
                    PeerAddress::Ip(address) => peers.by_address.entry(*address).or_insert(shard),
                    PeerAddress::Name(name) => names.entry(name.clone()).or_insert(shard),
                };
            }
        }
        Self { peers: Arc::new(peers), names }
    }
}

/// The addresses of the pinned peers that are configured by DNS name.
#[derive(Debug, Default)]
struct Names {
    answers: BTreeMap<String, Vec<IpAddr>>,
    /// The shard for each address in `answers`, as of the last round.
    shards: Arc<BTreeMap<IpAddr, u8>>,
    is_outdated: bool,
    /// The last name that the current pass has looked up.
    last: Option<String>,
    next_pass: Nanos,
}

impl Names {
    /// Publishes the answers so far, and returns the names to look up next.
    fn advance(&mut self, pins: &Pins, tables: &mut TablesKeeper, now: Nanos) -> Vec<String> {
        if std::mem::take(&mut self.is_outdated) {
            let mut shards = Vec::new();
            self.answers.retain(|name, addresses| {
                let Some(shard) = pins.names.get(name) else { return false };
                shards.extend(addresses.iter().map(|address| (*address, *shard)));
                true
            });
            self.shards = Arc::new(shards.into_iter().collect());
            tables.mark_changed();
        }
        if now < self.next_pass {
            return Vec::new();
        }
        let from = self.last.take().map_or(Bound::Unbounded, Bound::Excluded);
        let rest = pins.names.range((from, Bound::Unbounded)).map(|(name, _)| name.clone());
        let names: Vec<String> = rest.take(LOOKUPS_PER_ROUND).collect();
        self.last = names.get(LOOKUPS_PER_ROUND - 1).cloned();
        if self.last.is_none() {
            self.next_pass = now.plus_ms(LOOKUP_PAUSE_MS);
        }
        names
    }
}

/// This member's knowledge of the other shards.
#[derive(Debug, Default)]
pub(super) struct OtherShards {
    /// The MAC address for each other shard's outside address, and the time when it was last heard.
    heard: BTreeMap<IpAddr, (MacAddr, Nanos)>,
    /// The shards that were silent at the last review and have not been heard since.
    silent: BTreeSet<IpAddr>,
    names: Names,
    due: Nanos,
    /// The start of the current period, with the totals of received and forwarded packets then.
    period: (Nanos, u64, u64),
    /// The percentage of packets that were forwarded in the last period, if it was a problem.
    forwarded_percent: Option<u64>,
}

impl OtherShards {
    /// Records that `address` is at `mac`, if it is the outside address of another shard.
    pub(super) fn learn(
        &mut self,
        cx: &Context,
        tables: &mut TablesKeeper,
        now: Nanos,
        address: IpAddr,
        mac: MacAddr,
    ) {
        if !is_other_shard(&cx.config, address) || mac.is_group() || mac == MacAddr::ZERO {
            return;
        }
        let is_back = self.silent.remove(&address);
        if self.heard.insert(address, (mac, now)).is_none_or(|(before, _)| before != mac) || is_back
        {
            tables.mark_changed();
        }
    }

    pub(super) fn is_silent(&self, now: Nanos, address: IpAddr) -> bool {
        self.heard.get(&address).is_none_or(|(_, at)| now.ms_since(*at) >= SILENT_MS)
    }

    pub(super) fn has_mac(&self, mac: MacAddr) -> bool {
        self.heard.values().any(|(known, _)| *known == mac)
    }

    /// Returns the shards that answer, for a standby that has just started.
    pub(super) fn report(&self, now: Nanos) -> Vec<Neighbour> {
        let answering = self.heard.iter().filter(|(address, _)| !self.is_silent(now, **address));
        let side = Side::Outside;
        answering.map(|(&address, &(mac, _))| Neighbour { side, address, mac: Some(mac) }).collect()
    }

    /// Returns the workers' table, or `None` if there is no other shard.
    pub(super) fn table(&self, config: &MemberConfig) -> Option<Box<ShardTable>> {
        let shards = config.several_shards()?;
        let heard = shards.outside.iter().map(|address| self.heard.get(&IpAddr::V4(*address)));
        let silent = shards.others().filter(|(_, it)| self.silent.contains(&IpAddr::V4(*it)));
        Some(Box::new(ShardTable {
            own: shards.own,
            own_addresses: shards.own_addresses().collect(),
            macs: heard.map(|heard| heard.map(|(mac, _)| *mac)).collect(),
            silent: silent.map(|(number, _)| number).collect(),
            ecmp: shards.ecmp,
            pinned: Arc::clone(&config.lookups()?.pins.peers),
            resolved: Arc::clone(&self.names.shards),
        }))
    }
}

fn is_other_shard(config: &MemberConfig, address: IpAddr) -> bool {
    config.shards().is_some_and(|shards| shards.others().any(|(_, other)| other == address))
}

impl Networks {
    /// Applies a configuration change to the other shards and the pinned peers.
    pub(super) fn follow_shards(&mut self, config: &MemberConfig, now: Nanos) {
        let OtherShards { heard, names, due, .. } = &mut self.shards;
        heard.retain(|address, _| is_other_shard(config, *address));
        (*due, names.next_pass, names.is_outdated) = (now, now, true);
    }

    /// Returns the time at which [`Self::review_shards`] has work to do.
    pub(crate) fn shards_due(&self, cx: &Context) -> Option<Nanos> {
        cx.config.several_shards().map(|_| self.shards.due)
    }

    /// Announces this shard, queries the silent shards and looks up the names of pinned peers, if
    /// that is due. The caller must hold the ownership lease.
    pub(crate) fn review_shards(
        &mut self,
        cx: &mut Context,
        tables: &mut TablesKeeper,
        now: Nanos,
    ) {
        let Some(shards) = cx.config.several_shards() else {
            return;
        };
        self.shards.due = now.plus_ms(REVIEW_MS);
        let Some((own, lookups)) = shards.own_v4().zip(cx.config.lookups()) else { return };
        let [mac, _] = cx.config.floating_macs(Side::Outside);
        let others = shards.others().map(|(_, address)| IpAddr::V4(address));
        let silent: BTreeSet<IpAddr> =
            others.filter(|it| self.shards.is_silent(now, *it)).collect();
        if silent != self.shards.silent {
            self.shards.silent = silent;
            tables.mark_changed();
        }
        let silent = shards.others().filter(|(_, it)| self.shards.is_silent(now, (*it).into()));
        let queries = silent.map(|(_, address)| arp::Repr::request(mac, own, address));
        for packet in queries.chain([arp::Repr::announcement(mac, own)]) {
            cx.out.transmit(Side::Outside, broadcast_frame(&packet));
        }
        for name in self.shards.names.advance(&lookups.pins, tables, now) {
            // A name without an answer so far must not delay the lookups that are known to work.
            let has_failed = !self.shards.names.answers.contains_key(&name);
            cx.out.push(Output::ResolveName { name, has_failed });
        }
    }

    /// Records the addresses of a pinned peer. After a failed lookup, the previous ones remain.
    pub(crate) fn on_peer_resolved(
        &mut self,
        cx: &Context,
        name: &str,
        outcome: &Result<Vec<IpAddr>, LookupFailure>,
    ) {
        if let Ok(found) = outcome
            && cx.config.several_shards().is_some()
            && cx.config.lookups().is_some_and(|it| it.pins.names.contains_key(name))
        {
            let found = found.iter().take(ADDRESSES_PER_NAME_MAX).map(IpAddr::to_canonical);
            let (names, found) = (&mut self.shards.names, found.collect::<Vec<_>>());
            names.is_outdated |= names.answers.get(name) != Some(&found);
            names.answers.insert(name.to_owned(), found);
        }
    }

    /// Updates the share of forwarded packets from the workers' running totals.
    pub(crate) fn note_shard_traffic(&mut self, now: Nanos, received: u64, forwarded: u64) {
        let (since, received_before, forwarded_before) = self.shards.period;
        if since != Nanos::ZERO && now.ms_since(since) < SHARE_PERIOD_MS {
            return;
        }
        self.shards.period = (now, received, forwarded);
        let forwarded = forwarded.saturating_sub(forwarded_before);
        let percent =
            forwarded.saturating_mul(100).checked_div(received.saturating_sub(received_before));
        self.shards.forwarded_percent =
            percent.filter(|it| *it >= FORWARDED_PERCENT_MIN && forwarded >= FORWARDED_MIN);
    }

    /// Reports the owner's problems with other shards.
    pub(crate) fn shard_problems(&self, cx: &Context, now: Nanos, add: &mut impl FnMut(Problem)) {
        let Some(shards) = cx.config.several_shards().filter(|_| cx.is_owner()) else { return };
        for (number, address) in shards.others() {
            if self.shards.is_silent(now, address.into()) {
                add(Problem::shard_silent(number, address));
            }
        }
        if let Some(percent) = self.shards.forwarded_percent.filter(|_| shards.ecmp) {
            add(Problem::shard_misrouted(percent));
        }
    }
}
