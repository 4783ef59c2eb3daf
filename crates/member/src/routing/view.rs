//! Describes routes and refused announcements for the operator.

use super::rib::{Claim, Path};
use super::rules::Routed;
use super::{Routing, Tunnel, TunnelId};
use holdfast_cluster::State;
use holdfast_ike::{Refusal, RefusedPeer, identity_of};
use ipnet::IpNet;
use std::net::IpAddr;
use std::sync::Arc;

/// The use of a route, apart from the addresses for which there are longer prefixes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RouteStatus {
    Active,
    /// Another tunnel of the site is preferred.
    Backup,
    /// The tunnel has no Child SA, or its peer is unresponsive.
    Down,
    /// Another site announced the addresses first.
    Waiting,
    /// All addresses belong to narrower connections, pools, services or the inside network.
    Outranked,
}

/// A route through one tunnel.
#[derive(Debug, Clone)]
pub(crate) struct RouteView {
    /// The prefix as the inside network sees it.
    pub(crate) prefix: IpNet,
    /// The prefix as the peer announced it, or `None` if it did not.
    pub(crate) announced: Option<IpNet>,
    /// Whether the prefix is the link address of a BGP peer.
    pub(crate) is_connected: bool,
    pub(crate) tunnel: TunnelId,
    pub(crate) connection: Arc<str>,
    pub(crate) metric: u8,
    pub(crate) med: u32,
    pub(crate) status: RouteStatus,
    /// The tunnel that carries the traffic of the prefix.
    pub(crate) preferred: Option<TunnelId>,
    /// The number of lookups that it took to find the status.
    pub(crate) effort: usize,
}

impl RouteView {
    /// Returns where the route comes from, as the API names it.
    pub(crate) const fn origin(&self) -> &'static str {
        match self.announced {
            Some(_) => "bgp",
            None if self.is_connected => "connected",
            None => "static",
        }
    }
}

impl Routing {
    pub(crate) fn routes_after(
        &self,
        last: Option<(IpNet, TunnelId)>,
    ) -> impl Iterator<Item = RouteView> {
        self.rib.after(last).filter_map(|(key, path)| self.view(*key, path))
    }

    /// Returns the routes that contain an address, longest prefix first.
    pub(crate) fn routes_to(&self, address: IpAddr) -> Vec<RouteView> {
        let paths = self.rib.covering(address).take(crate::limits::ROUTES_PER_ADDRESS_SHOWN_MAX);
        paths.filter_map(|(key, path)| self.view(*key, path)).collect()
    }

    /// Returns a connection whose peer has this link address, although `remote_ts` leaves it out.
    pub(crate) fn connection_with_unrouted_link(&self, address: IpAddr) -> Option<&str> {
        let is_peer = |it: &&Routed| it.options.links.iter().any(|link| link.is_peer(address));
        let routed = self.rules.all().find(is_peer)?;
        (!routed.routes_link_address(address)).then_some(&routed.name)
    }

    fn view(&self, (prefix, tunnel): (IpNet, TunnelId), path: &Path) -> Option<RouteView> {
        let routed = self.rules.get(path.connection)?;
        let (mut preferred, mut effort) = (None, 0);
        let status = match routed.owned.first_in(prefix, &self.reserved) {
            None => RouteStatus::Outranked,
            Some(_) if self.live_tunnel(tunnel).is_none() => RouteStatus::Down,
            Some(first) => {
                let choice =
                    self.rib.choose(first, prefix.prefix_len(), &self.rules, &self.reserved);
                let best = choice.hops.iter().find(|(id, _)| self.live_tunnel(*id).is_some());
                (preferred, effort) = (best.map(|(id, _)| *id), choice.effort);
                match best {
                    Some((_, rank)) if choice.hops.contains(&(tunnel, *rank)) => {
                        RouteStatus::Active
                    }
                    _ if choice.waiting.contains(&(tunnel, path.origin)) => RouteStatus::Waiting,
                    _ => RouteStatus::Backup,
                }
            }
        };
        Some(RouteView {
            prefix,
            announced: path.announced,
            is_connected: matches!(path.claim, Claim::Connected(_)),
            tunnel,
            connection: Arc::clone(&routed.name),
            metric: routed.metric,
            med: path.med,
            status,
            preferred,
            effort,
        })
    }

    /// Returns the announcements that are unused only because another spoke came first.
    pub(crate) fn refused(&self) -> impl Iterator<Item = (&Tunnel, IpNet)> {
        self.refused.values().filter_map(|(id, prefix)| Some((self.tunnel(*id)?, *prefix)))
    }

    /// Takes the next report of an announcement that waits for another site's addresses.
    pub(crate) fn take_refusal(&mut self, state: &State) -> Option<RefusedPeer> {
        let (id, (prefix, holder)) = self.waiting.pop_first()?;
        let tunnel = self.tunnels.get(&id)?;
        let child = tunnel.children.keys().find_map(|spi| state.child(*spi))?;
        let holder = match self.rules.of_static(holder) {
            Some(routed) => &*routed.name,
            None => &self.tunnels.get(&holder)?.identity,
        };
        Some(RefusedPeer {
            peer: (state.sessions().peer_of(child.ike).and_then(|it| it.outer.parse().ok()))
                .unwrap_or((child.parameters.remote, holdfast_packet::udp::PORT_IKE).into()),
            identity: identity_of(state.ike_sa(child.ike)?.state.as_bytes()),
            connection: tunnel.connection.to_string(),
            reason: Refusal::AddressTaken,
            phase: holdfast_ike::NegotiationPhase::Child,
            offered: format!("a route to {prefix}"),
            accepted: format!("{holder} had a route to addresses in {prefix} first"),
        })
    }
}
