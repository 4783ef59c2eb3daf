//! Follows the router and the IPv6 address of a shared interface while the member runs.

use super::next_hops::NextHopReview;
use crate::config::Traffic;
use crate::member::Member;
use holdfast_datapath::{FurtherCommon, MachineRoutes, OutsideV6};
use holdfast_packet::{Nanos, Side};
use std::net::{IpAddr, Ipv4Addr};

/// The values of the machine's outside interface that change without a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Uplink {
    /// The router for both sides, or `None` to keep the present one.
    pub router: Option<Ipv4Addr>,
    /// The machine's IPv6 address, if peers may connect to it. A floating one takes precedence.
    pub v6: Option<OutsideV6>,
}

impl Traffic {
    /// Returns the IPv6 common address, unless it is the machine's own.
    pub(crate) fn floating_v6(&self) -> Option<OutsideV6> {
        self.addresses.outside_v6.filter(|it| !self.own.has(Side::Outside, it.common.into()))
    }

    /// Gives the targets the present routers. The parser knows only the machine's IPv4 router of the
    /// daemon's start.
    pub(super) fn update_routers_of_targets(&mut self, machine: &MachineRoutes) {
        let (routes, is_one_network) =
            (self.inside_routes(machine), self.addresses.is_one_network());
        for target in self.targets.iter_mut().filter(|it| it.behind.is_some()) {
            if is_one_network || target.address.is_ipv6() {
                target.behind = routes.router_for(target.address).or(target.behind);
            }
        }
    }

    fn use_router(&mut self, router: Ipv4Addr) {
        let all = &mut self.addresses;
        let previous = all.gateway.replace(router).map(IpAddr::V4);
        all.inside_gateway = Some(router);
        let replace = |it: IpAddr| if Some(it) == previous { router.into() } else { it };
        let further = all.further_commons.iter();
        all.further_commons =
            further.map(|it| FurtherCommon { gateway: it.gateway.map(replace), ..*it }).collect();
    }
}

impl Member {
    pub(crate) fn use_uplink(&mut self, now: Nanos, uplink: &Uplink) {
        let Self { cx, networks, tables, ike, .. } = self;
        let Some(traffic) = &mut cx.config.traffic else { return };
        if let Some(router) = uplink.router {
            traffic.use_router(router);
        }
        if traffic.floating_v6().is_none() {
            let address = uplink.v6.map(|it| it.common);
            let [own, _] = &mut traffic.own.v6;
            (*own, traffic.ike.local_v6, traffic.addresses.outside_v6) =
                (address, address, uplink.v6);
            ike.set_local_v6(address);
        }
        networks.next_hop_review = NextHopReview::at(now);
        traffic.addresses.gateways().for_each(|it| networks.want_next_hop(now, it));
        tables.mark_changed();
        if uplink.router.is_some() {
            self.follow_inside_routers(now);
        }
    }

    /// Resolves the inside routers after one has changed, and sends to the targets through them.
    pub(super) fn follow_inside_routers(&mut self, now: Nanos) {
        let Self { cx, networks, tables, .. } = self;
        let Some(traffic) = &mut cx.config.traffic else { return };
        traffic.update_routers_of_targets(&tables.machine_routes);
        networks.want_inside_routers(now, traffic, &tables.machine_routes);
        networks.set_targets(now, &traffic.targets);
    }
}
