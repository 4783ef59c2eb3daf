//! The BGP router behind a simulated peer's tunnel.

use super::Peer;
use crate::world::bgp::{HUB, link_of};
use holdfast_bgp::Path;
use holdfast_bgp::testing::{Router, config};
use holdfast_packet::Nanos;
use std::net::{IpAddr, Ipv4Addr};

pub(super) struct Routing {
    router: Router,
    /// The cluster's segments that the world has yet to audit.
    unaudited: Vec<Vec<u8>>,
    /// The times at which the peer began the logins that succeeded.
    logins: Vec<Nanos>,
    /// The number of times that the peer has deleted its Child SA, which ends its tunnel.
    pub(super) deletions: usize,
    due: Nanos,
}

impl Routing {
    /// Creates a router that announces its client, whose address is also its AS number.
    pub(super) fn new(client: Ipv4Addr, seed: &[u8; 32]) -> Self {
        let seed = u64::from_le_bytes(std::array::from_fn(|index| seed[index]));
        let config = config(client.to_bits(), link_of(client), HUB);
        let mut router = Router::new(Nanos::ZERO, config, seed);
        router.announce(IpAddr::V4(client).into(), Path::default());
        Self { router, unaudited: Vec::new(), logins: Vec::new(), deletions: 0, due: Nanos::ZERO }
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        (!self.logins.is_empty() && self.due != Nanos::MAX).then_some(self.due)
    }

    pub(super) fn receive(&mut self, now: Nanos, packet: Vec<u8>) {
        let _counted = self.router.session.handle_packet(now, &packet);
        self.unaudited.push(packet);
        self.due = now;
    }
}

impl Peer {
    /// Returns the peer's BGP router, if the setup has BGP.
    #[must_use]
    pub fn router(&self) -> Option<&Router> {
        self.routing.as_ref().map(|routing| &routing.router)
    }

    /// Returns the peer's BGP router for a change, which takes effect in the next step.
    pub fn router_mut(&mut self) -> Option<&mut Router> {
        let routing = self.routing.as_mut()?;
        routing.due = Nanos::ZERO;
        Some(&mut routing.router)
    }

    /// Returns how often a peer with BGP has had to set up its tunnel again.
    #[must_use]
    pub fn reconnections(&self) -> usize {
        self.routing.as_ref().map_or(0, |it| it.logins.len().saturating_sub(1) + it.deletions)
    }

    pub(crate) fn take_unaudited(&mut self) -> Option<Vec<u8>> {
        self.routing.as_mut()?.unaudited.pop()
    }

    pub(super) fn run_router(&mut self, now: Nanos) {
        let Some(routing) = &mut self.routing else { return };
        let is_up = self.sending.is_some() && self.connecting.is_none();
        if is_up && routing.logins.last() != Some(&self.connected) {
            routing.logins.push(self.connected);
            routing.router.session.retransmit(now);
        } else if routing.deadline().is_none_or(|due| due > now) {
            return;
        }
        let packets = routing.router.poll(now);
        routing.due = routing.router.session.deadline();
        for packet in packets {
            if let Some(sealed) = self.seal(&packet) {
                self.send(&sealed);
            }
        }
    }
}
