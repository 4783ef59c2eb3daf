//! The routing information base: all paths, and the choice among them for each address.

use super::TunnelId;
use super::prefixes::{Addresses, beyond, end_of_run};
use super::rules::{RouteRules, Routed};
use crate::limits;
use holdfast_ipsec::ConnectionId;
use ipnet::IpNet;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A path's right to its addresses. The site with the lowest claim holds them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Claim {
    Static,
    /// The peer has had this link address since a Unix time, which is 0 if it is configured.
    Connected(u64),
    /// The peer has announced the prefix since the log entry with this index.
    Learned(u64),
}

/// A route through one tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Path {
    pub(super) connection: ConnectionId,
    /// The prefix before any mapping, or the prefix by which the rules know a static route.
    pub(super) origin: IpNet,
    /// The prefix by which the BGP session knows the route. It contains `origin`.
    pub(super) announced: Option<IpNet>,
    pub(super) as_path_len: u32,
    /// The ORIGIN attribute, which counts only with `trust_routes`.
    pub(super) origin_code: u32,
    pub(super) med: u32,
    pub(super) claim: Claim,
}

impl Path {
    /// Returns a static or connected route.
    pub(super) const fn unannounced(connection: ConnectionId, origin: IpNet, claim: Claim) -> Self {
        Self { connection, origin, announced: None, as_path_len: 0, origin_code: 0, med: 0, claim }
    }

    /// Returns the criteria that order the paths of one prefix. The lowest wins, and then the
    /// connection's name and the tunnel's ID decide.
    pub(super) fn cost(&self, routed: &Routed) -> (u8, u32, u32, u32, bool) {
        let origin = if routed.trusts_routes() { self.origin_code } else { 0 };
        (routed.metric, self.as_path_len, origin, self.med, !routed.ecmp)
    }
}

/// A tunnel and its rank. The lowest rank that is up carries the traffic, and equal ranks share it.
pub(super) type Hop = (TunnelId, u32);

/// The tunnels for a run of addresses.
#[derive(Debug)]
pub(super) struct Choice {
    pub(super) last: IpAddr,
    /// The tunnels of the site that holds the addresses, best first.
    pub(super) hops: Vec<Hop>,
    /// The later announcements of other sites.
    pub(super) waiting: Vec<(TunnelId, IpNet)>,
    /// A waiting announcement that is at least as good as the holder's, if a prefix begins here.
    pub(super) refused: Option<(TunnelId, IpNet)>,
    /// The longest prefix of the holder, if BGP has learned it.
    pub(super) learned: Option<IpNet>,
    /// The number of lookups that the choice took.
    pub(super) effort: usize,
}

/// The paths, by their prefixes as the inside network sees them.
#[derive(Debug, Default)]
pub(super) struct Rib {
    paths: BTreeMap<(IpNet, TunnelId), Path>,
    /// The prefix of each path, by its tunnel and its origin.
    by_origin: BTreeMap<(TunnelId, IpNet), IpNet>,
    /// The number of paths with each prefix length in use, for IPv4 and for IPv6.
    lengths: [BTreeMap<u8, usize>; 2],
}

impl Rib {
    pub(super) fn len(&self) -> usize {
        self.paths.len()
    }

    /// Sets or removes a tunnel's path, and returns the previous one.
    pub(super) fn set(
        &mut self,
        id: TunnelId,
        origin: IpNet,
        new: Option<(IpNet, Path)>,
    ) -> Option<(IpNet, Path)> {
        let old = self.by_origin.get(&(id, origin)).copied();
        let old = old.and_then(|prefix| Some((prefix, self.remove(prefix, id)?)));
        if let Some((prefix, path)) = new {
            // While a mapping changes, another origin may still have the prefix.
            self.remove(prefix, id);
            self.paths.insert((prefix, id), path);
            self.by_origin.insert((id, origin), prefix);
            let lengths = &mut self.lengths[usize::from(prefix.addr().is_ipv6())];
            *lengths.entry(prefix.prefix_len()).or_default() += 1;
        }
        old
    }

    fn remove(&mut self, prefix: IpNet, id: TunnelId) -> Option<Path> {
        let path = self.paths.remove(&(prefix, id))?;
        self.by_origin.remove(&(id, path.origin));
        let lengths = &mut self.lengths[usize::from(prefix.addr().is_ipv6())];
        if let Some(count @ 2..) = lengths.remove(&prefix.prefix_len()) {
            lengths.insert(prefix.prefix_len(), count - 1);
        }
        Some(path)
    }

    pub(super) fn tunnel_after(&self, id: TunnelId) -> Option<TunnelId> {
        let first = (TunnelId(id.0.checked_add(1)?), IpNet::default());
        self.by_origin.range(first..).next().map(|((id, _), _)| *id)
    }

    /// Returns the origin of a tunnel's next path.
    pub(super) fn prefix_after(&self, id: TunnelId, last: Option<IpNet>) -> Option<IpNet> {
        let keys = self.by_origin.range((id, last.unwrap_or_default())..).map(|(key, _)| *key);
        keys.take_while(|key| key.0 == id).map(|key| key.1).find(|it| Some(*it) != last)
    }

    pub(super) fn after(
        &self,
        last: Option<(IpNet, TunnelId)>,
    ) -> impl Iterator<Item = (&(IpNet, TunnelId), &Path)> {
        self.paths.range(beyond(last))
    }

    /// Returns the paths for exactly this prefix.
    pub(super) fn at(&self, prefix: IpNet) -> impl Iterator<Item = (&(IpNet, TunnelId), &Path)> {
        self.paths.range((prefix, TunnelId(0))..).take_while(move |(key, _)| key.0 == prefix)
    }

    /// Returns the paths whose prefixes contain `address`, longest first.
    pub(super) fn covering(
        &self,
        address: IpAddr,
    ) -> impl Iterator<Item = (&(IpNet, TunnelId), &Path)> {
        let lengths = self.lengths[usize::from(address.is_ipv6())].keys().rev();
        let prefixes = lengths.filter_map(move |length| IpNet::new(address, *length).ok());
        prefixes.flat_map(|prefix| self.at(prefix.trunc()))
    }

    /// Chooses the tunnels for `first` among the prefixes up to the length `longest`.
    ///
    /// Tunnels with shorter prefixes follow those with the longest, so the loss of a tunnel needs
    /// no new choice.
    pub(super) fn choose(
        &self,
        first: IpAddr,
        longest: u8,
        rules: &RouteRules,
        reserved: &Addresses,
    ) -> Choice {
        let next = self.after(Some((first.into(), TunnelId(u64::MAX)))).next();
        let (is_reserved, last) = reserved.at(first);
        let mut choice = Choice {
            last: last.min(end_of_run(first, next.map(|((prefix, _), _)| prefix.addr()))),
            hops: Vec::new(),
            waiting: Vec::new(),
            refused: None,
            learned: None,
            effort: self.lengths[usize::from(first.is_ipv6())].len(),
        };
        let (mut candidates, mut is_start) = (Vec::new(), false);
        for (&(prefix, id), path) in self.covering(first) {
            choice.effort += 1;
            let Some(routed) = rules.get(path.connection) else { continue };
            let (is_owned, last) = routed.owned.at(first);
            choice.last = choice.last.min(last).min(prefix.broadcast());
            if is_owned && !is_reserved && prefix.prefix_len() <= longest {
                let cost = (Reverse(prefix.prefix_len()), path.cost(routed));
                is_start |= prefix.addr() == first;
                candidates.push((cost, routed, id, path));
            }
        }
        let claims =
            candidates.iter().map(|(_, routed, id, it)| (it.claim, routed.claimant_of(*id)));
        let Some((claim, holder)) = claims.min() else { return choice };
        candidates.sort_by_key(|&(cost, routed, id, _)| (cost, &routed.name, id));
        let (mut rank, mut previous) = (0, None);
        let lowest = candidates.first().map(|(cost, ..)| *cost);
        for (cost, routed, id, path) in candidates {
            if routed.claimant_of(id) != holder {
                // A summary that contains another peer's link address is no conflict.
                let is_host = path.origin.prefix_len() == path.origin.max_prefix_len();
                if !matches!(claim, Claim::Connected(_)) || is_host {
                    choice.waiting.push((id, path.origin));
                }
                if is_start && Some(cost) == lowest {
                    choice.refused = Some((id, path.announced.unwrap_or(path.origin)));
                }
            } else if choice.hops.len() < limits::ROUTE_TUNNELS_MAX
                && choice.hops.iter().all(|(other, _)| *other != id)
            {
                if choice.hops.is_empty() && routed.options.uses_bgp {
                    choice.learned = IpNet::new(first, path.origin.prefix_len()).ok();
                }
                rank += u32::from(previous.replace(cost) != Some(cost) || !routed.ecmp);
                choice.hops.push((id, rank));
            }
        }
        choice
    }
}
