//! Moves SAs between the common address and a member's own address.
//!
//! A 1:1 NAT in front of the gateway can be pointed from one of these addresses to the other at any
//! time, and the peer notices nothing. An SA therefore sends from the address at which its newest
//! authentic packet arrived. A peer that only answers is found by sending each retransmission from
//! both addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;

use crate::Ike;
use crate::context::{SaContext, Settings};
use crate::sa::{IkeSa, Path, Task};

/// The most peers that [`Ike::check_local_ends`] asks at once. The others wait for their next packet
/// or DPD.
const CHECKS_MAX: usize = 256;

/// The local IPv4 addresses of a gateway whose members also serve their own addresses.
#[derive(Debug, Clone)]
pub struct LocalAddresses {
    /// The primary common address.
    pub common: Ipv4Addr,
    /// This member's own address, if it has one that is not the common address.
    pub own: Option<Ipv4Addr>,
    /// The additional common addresses, whose SAs do not move.
    pub separate: Vec<IpAddr>,
    /// Whether the network may drop plain ESP, so that IPv4 peers have to encapsulate it in UDP.
    pub forces_udp: bool,
}

impl LocalAddresses {
    pub(crate) fn are_interchangeable(&self, ends: [IpAddr; 2]) -> bool {
        ends.iter().all(|it| it.is_ipv4() && !self.separate.contains(it))
    }
}

impl Settings {
    /// Returns whether an SA can move between two local addresses without its peer's knowledge.
    pub(crate) fn are_interchangeable(&self, ends: [IpAddr; 2]) -> bool {
        self.local_addresses.as_ref().is_some_and(|it| it.are_interchangeable(ends))
    }
}

impl IkeSa {
    /// Moves the IKE SA and its Child SAs to `local`, where a new and authentic packet has arrived.
    /// Returns whether anything moved.
    pub(crate) fn follow_local_end(&mut self, cx: &mut SaContext<'_>, local: IpAddr) -> bool {
        let config = &cx.settings.config;
        let path = Path { local: Some(local).filter(|it| *it != config.local), ..self.path };
        let moves = cx.settings.are_interchangeable([config.local_end(self.path).ip(), local])
            && (self.path != path || self.children.values().any(|it| it.parameters.local != local));
        if moves {
            self.relocate(cx, path);
            cx.out.step.dirty.insert(self.local_spi);
        }
        moves
    }

    /// Returns the path from this member's other address, if the SA reached some member's own
    /// address through a NAT.
    pub(crate) fn alternative_path(&self, settings: &Settings) -> Option<Path> {
        let own = IpAddr::from(settings.local_addresses.as_ref()?.own?);
        // The record of an SA from before a change of the common address has the previous address
        // only in its Child SAs.
        let mut of_children = self.children.values().map(|it| it.parameters.local);
        let used =
            self.path.local.or_else(|| of_children.find(|it| *it != settings.config.local))?;
        let local = Some(own).filter(|own| self.path.local != Some(*own));
        (self.nat.local && settings.are_interchangeable([used, own]))
            .then_some(Path { local, ..self.path })
    }

    /// Keeps the IKE SA at this member's own address if its Child SAs are there, although that is no
    /// longer the common address.
    pub(crate) fn stay_with_children(&mut self, settings: &Settings) {
        let Some(own) = settings.local_addresses.as_ref().and_then(|it| it.own) else { return };
        if self.path.local.is_none() && self.children.values().any(|it| it.parameters.local == own)
        {
            self.path.local = Some(own.into());
        }
    }
}

impl Ike {
    /// Sets the addresses between which SAs can move. The caller sends a datagram from the common
    /// address if this member does not have the datagram's local address.
    pub fn set_local_addresses(&mut self, addresses: LocalAddresses) {
        let before = std::mem::replace(&mut self.settings.config.local, addresses.common);
        let own = addresses.own.filter(|own| *own == before).map(IpAddr::from);
        self.settings.local_addresses = Some(addresses);
        if own.is_some() {
            for sa in self.sas.by_spi.values_mut().filter(|sa| sa.path.remote.is_ipv4()) {
                sa.path.local = sa.path.local.or(own);
            }
        }
    }

    /// Sets the address at which peers connect over IPv6.
    pub const fn set_local_v6(&mut self, address: Option<Ipv6Addr>) {
        self.settings.config.local_v6 = address;
    }

    /// Handles the newest authentic packet of the Child SA `inbound`, which arrived at `local`.
    pub fn update_local_address(&mut self, now: Nanos, inbound: Spi, local: IpAddr) {
        let Some(spi) = self.sas.of_child(inbound).map(|sa| sa.local_spi) else { return };
        self.update(now, spi, |sa, cx| {
            if sa.follow_local_end(cx, local) {
                sa.retransmit_now(now);
                sa.start_next(cx);
            }
        });
    }

    /// Sends a request to the peers that a NAT may have begun to send to another local address.
    pub fn check_local_ends(&mut self, now: Nanos) {
        if self.settings.local_addresses.is_none() {
            return;
        }
        let all = self.sas.by_spi.values();
        let doubtful = all.filter(|sa| sa.alternative_path(&self.settings).is_some());
        for spi in doubtful.map(|sa| sa.local_spi).take(CHECKS_MAX).collect::<Vec<_>>() {
            self.update(now, spi, |sa, cx| {
                sa.tasks.insert(Task::Liveness);
                sa.retransmit_now(now);
                sa.start_next(cx);
            });
        }
    }
}
