//! Finds and announces the Child SAs' pool addresses that lie within the inside network.

use super::TablesKeeper;
use crate::context::Context;
use crate::networks::access::connection_of;
use crate::networks::{Networks, proxy};
use holdfast_cluster::{ChildRecord, State};
use holdfast_ipsec::SaSlot;
use holdfast_packet::{Nanos, Side, mld};

impl TablesKeeper {
    /// Updates the addresses that the owner answers ARP and ND for on behalf of a Child SA.
    pub(super) fn review_proxied(&mut self, child: &ChildRecord, slot: SaSlot, state: &State) {
        let remote = self.access.selectors(child, slot).remote.iter().map(|it| it.addresses);
        let hosts = remote.filter(|it| it.span() == 0).map(|it| it.first());
        let leased = hosts.filter(|host| {
            self.configured.on_link.at(*host).is_some()
                && self.configured.owns(connection_of(child, state), *host)
        });
        self.dirty |= self.proxied.set(child.parameters.inbound_spi, leased.collect());
    }

    /// Returns the time of the owner's next announcements of pool addresses.
    pub(crate) fn proxied_due(&self, networks: &Networks) -> Option<Nanos> {
        self.proxied.due(networks.announcer?.since)
    }

    /// Schedules the announcements of the pool addresses that an MLD query asks for.
    pub(crate) fn report_proxied(&mut self, now: Nanos, query: mld::Query) {
        match query.group {
            Some(group) => self.proxied.repeat_group(group),
            None => self.proxied.repeat_all(now),
        }
    }

    /// Sends the announcements of pool addresses that are due.
    pub(crate) fn announce_proxied(&mut self, cx: &mut Context, networks: &Networks, now: Nanos) {
        let Some(announcer) = networks.announcer else { return };
        let report = networks.listeners[Side::Inside.index()].unsolicited(now);
        for address in self.proxied.take_due(announcer.since, now) {
            let (macs, port) = (cx.config.floating_macs(Side::Inside), cx.config.mac(Side::Inside));
            for frame in proxy::frames(address, macs, port, report) {
                cx.out.transmit(Side::Inside, frame);
            }
        }
    }
}
