//! The routes into route-based tunnels, both static and learned.
//!
//! ```text
//!   address --ranges--> route: a site and its paths --rank, selectors, ECMP--> SA
//! ```
//!
//! All prefixes with the same tunnels share one route, so a rekey or a lost tunnel changes no range.
//! The SAs of these tunnels have no security policies, and workers search the routes for the flows
//! that no policy matches. All addresses are those after prefix NAT.

use crate::control::range_map::{RangeMap, UNSET};
use crate::control::slot_map::SlotMap;
use crate::control::tables::SaRef;
use holdfast_crypto::prefetch_near;
use holdfast_ipsec::{AddressRange, CompiledSelectors, SaSlot, Selectors};
use holdfast_packet::{Flow, siphash_2_4};
use std::net::IpAddr;
use std::sync::Arc;

/// The number of routes that a change of one route copies.
const ROUTES_PER_SHARD: usize = 64;
/// The number of a route's paths that are prefetched. Most sites have two tunnels.
const PREFETCHED_PATHS_MAX: usize = 2;

/// The position of a [`Route`] in its table. The table grows to the highest ID, so IDs must be dense.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RouteId(pub u32);

/// The tunnel and the site to which a route-based SA belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SaTunnel {
    /// A hash of the site, which is the same on every member.
    pub site: u64,
    /// A hash of the tunnel, which is the same on every member and survives rekeys.
    pub tunnel: u64,
}

/// An SA on which the packets of a route can be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
#[repr(align(64))]
pub struct RoutePath {
    seed: u64,
    rank: u32,
    is_trusted: bool,
    sa: SaRef,
    selectors: CompiledSelectors,
}

impl RoutePath {
    /// Creates a path through `tunnel` for the flows that match `selectors`, which lie within both
    /// the negotiated and the configured selectors. The lowest `rank` wins, and tunnels of equal rank
    /// share the flows.
    #[must_use]
    pub fn new(tunnel: u64, rank: u32, sa: SaRef, selectors: Arc<Selectors>) -> Self {
        let seed = Self::seed_of(tunnel);
        Self { seed, rank, is_trusted: false, sa, selectors: CompiledSelectors::new(selectors) }
    }

    /// Says whether the path leads to a trusted spoke, which may share addresses with other spokes.
    #[must_use]
    pub fn trusted(self, is_trusted: bool) -> Self {
        Self { is_trusted, ..self }
    }

    fn seed_of(tunnel: u64) -> u64 {
        siphash_2_4(0, 0, [tunnel])
    }

    /// Returns the tunnel's rendezvous score for a flow. It depends on no other tunnel, no SPI and
    /// no member, so a flow moves only if its own tunnel fails.
    #[inline(always)]
    fn score(&self, flow: &Flow) -> u64 {
        match flow {
            Flow::V4(flow) => flow.quick_hash(self.seed),
            Flow::V6(flow) => flow.packed().quick_hash(self.seed),
        }
    }
}

/// The site that some addresses belong to, and the paths to it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[repr(C, align(64))]
pub struct Route {
    /// A copy of the best path unless it shares its rank, so that most packets read one cache line.
    preferred: Option<(SaRef, CompiledSelectors)>,
    paths: Arc<[RoutePath]>,
    site: u64,
}

impl Route {
    /// Creates a route. Among the paths of one tunnel, the first one that matches a flow is used.
    #[must_use]
    pub fn new(site: u64, mut paths: Vec<RoutePath>) -> Self {
        paths.sort_by_key(|path| path.rank);
        let is_alone =
            |best: &&RoutePath| paths.iter().all(|it| it.rank > best.rank || it.seed == best.seed);
        let preferred = paths.first().filter(is_alone).map(|it| (it.sa, it.selectors.clone()));
        Self { preferred, paths: paths.into(), site }
    }

    /// Returns the site of the route's addresses, unless they can move between trusted spokes.
    #[must_use]
    pub fn site(&self) -> Option<u64> {
        self.paths.first().is_none_or(|path| !path.is_trusted).then_some(self.site)
    }

    #[cold]
    fn has_tunnel(&self, tunnel: u64) -> bool {
        let seed = RoutePath::seed_of(tunnel);
        self.paths.iter().any(|path| path.seed == seed)
    }

    /// Returns the best SA for an outbound flow if a quick check finds it. `None` is inconclusive.
    #[inline(always)]
    pub(crate) fn preferred(&self, flow: &Flow) -> Option<SaRef> {
        let (sa, selectors) = self.preferred.as_ref()?;
        selectors.matches_outbound(flow).then_some(*sa)
    }

    /// Returns the best SA for an outbound flow among those that `is_usable` accepts.
    #[inline(always)]
    pub(crate) fn select(&self, flow: &Flow, is_usable: impl Fn(SaSlot) -> bool) -> Option<SaRef> {
        let mut best: Option<&RoutePath> = None;
        for path in self.paths.iter() {
            if best.is_some_and(|best| best.rank < path.rank) {
                break;
            }
            if path.selectors.matches_outbound(flow) && is_usable(path.sa.slot) {
                // The outcome is random, so a branch would often be mispredicted.
                let wins = best.is_none_or(|best| path.score(flow) > best.score(flow));
                best = std::hint::select_unpredictable(wins, Some(path), best);
            }
        }
        best.map(|path| path.sa)
    }
}

/// The routes of all route-based tunnels. Clones share their memory.
#[derive(Debug, Clone, Default)]
pub struct RouteTable {
    v4: RangeMap<u32, 16>,
    /// IPv6 has longer lists, because a list that overflows may cost a node on each of 16 levels.
    v6: RangeMap<u128, 64>,
    routes: Arc<Vec<Arc<[Option<Route>; ROUTES_PER_SHARD]>>>,
    sas: SlotMap<SaTunnel>,
}

impl RouteTable {
    /// Sets or removes the route of all addresses in `range`, including those that had a more
    /// specific route.
    pub fn set_range(&mut self, range: AddressRange, id: Option<RouteId>) {
        let value = id.map_or(UNSET, |id| id.0);
        match range {
            _ if range.is_empty() => {}
            AddressRange::V4(..) => self.v4.set(range.ends(), value),
            AddressRange::V6(..) => self.v6.set(range.ends(), value),
        }
    }

    /// Sets or removes a route.
    pub fn set_route(&mut self, id: RouteId, route: Option<Route>) {
        let (shards, at) = (Arc::make_mut(&mut self.routes), id.0 as usize);
        let len = shards.len().max(at / ROUTES_PER_SHARD + 1);
        shards.resize_with(len, || Arc::new([const { None }; ROUTES_PER_SHARD]));
        Arc::make_mut(&mut shards[at / ROUTES_PER_SHARD])[at % ROUTES_PER_SHARD] = route;
    }

    /// Sets or removes the tunnel of an SA, which the SA needs in order to receive from its site.
    pub fn set_sa(&mut self, slot: SaSlot, tunnel: Option<SaTunnel>) {
        self.sas.set(slot, tunnel);
    }

    /// Returns whether no address has a route.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.v4.is_empty() && self.v6.is_empty()
    }

    /// Returns the ID of the route to `address`.
    #[must_use]
    #[inline(always)]
    pub fn id_at(&self, address: IpAddr) -> Option<RouteId> {
        let value = match address {
            IpAddr::V4(address) => self.v4.get(address.to_bits()),
            IpAddr::V6(address) => self.v6.get(address.to_bits()),
        };
        (value != UNSET).then_some(RouteId(value))
    }

    /// Returns the route to `address`.
    #[must_use]
    #[inline(always)]
    pub fn route_to(&self, address: IpAddr) -> Option<&Route> {
        self.slot_of(address)?.as_ref()
    }

    /// Returns the place of the route to `address` without reading it, so that it can be prefetched.
    #[inline(always)]
    pub(crate) fn slot_of(&self, address: IpAddr) -> Option<&Option<Route>> {
        let at = self.id_at(address)?.0 as usize;
        Some(&self.routes.get(at / ROUTES_PER_SHARD)?[at % ROUTES_PER_SHARD])
    }

    #[inline(always)]
    pub(crate) fn prefetch(&self, address: IpAddr) {
        match address {
            IpAddr::V4(address) => self.v4.prefetch(address.to_bits()),
            IpAddr::V6(address) => self.v6.prefetch(address.to_bits()),
        }
    }

    /// Prefetches what [`has_path`](Self::has_path) reads. The misses on the way overlap if the caller's
    /// loop does nothing else.
    #[inline(always)]
    pub(crate) fn prefetch_paths(&self, address: IpAddr) {
        if let Some(Route { preferred: None, paths, .. }) = self.route_to(address) {
            paths.iter().take(PREFETCHED_PATHS_MAX).for_each(|path| prefetch_near(path, 1));
        }
    }

    pub(crate) fn tunnel_of(&self, slot: SaSlot) -> Option<SaTunnel> {
        self.sas.get(slot).copied()
    }

    /// Returns whether the SA in `slot` is one of the paths for an outbound flow, best or not.
    #[inline(always)]
    pub(crate) fn has_path(&self, slot: SaSlot, flow: &Flow) -> bool {
        let Some(route) = self.route_to(flow.addresses().1) else { return false };
        let selectors = match &route.preferred {
            Some((sa, selectors)) if sa.slot == slot => Some(selectors),
            _ => route.paths.iter().find(|path| path.sa.slot == slot).map(|path| &path.selectors),
        };
        selectors.is_some_and(|selectors| selectors.matches_outbound(flow))
    }

    /// Returns whether the route to `address` leads to the site of the SA in `slot`.
    pub(crate) fn is_at_site_of(&self, slot: SaSlot, address: IpAddr) -> bool {
        let both = self.route_to(address).zip(self.tunnel_of(slot));
        both.is_some_and(|(route, sa)| route.site == sa.site)
    }

    /// Returns whether the SA in `slot` may send from `address`: the route to it leads to the SA's site,
    /// or has a path through the SA's tunnel, as for the standby router of a trusted spoke.
    pub(crate) fn admits_source(&self, slot: SaSlot, address: IpAddr) -> bool {
        let both = self.route_to(address).zip(self.tunnel_of(slot));
        both.is_some_and(|(route, sa)| route.site == sa.site || route.has_tunnel(sa.tunnel))
    }
}
