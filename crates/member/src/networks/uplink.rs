//! Follows the router and the IPv6 address of a shared interface while the member runs.

use super::neighbours::Interest;
use super::next_hops::NextHopReview;
use crate::config::Traffic;
use crate::member::Member;
use holdfast_datapath::{FurtherCommon, OutsideV6};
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

    /// Gives the targets the present router. The parser knows only the router of the daemon's start.
    pub(super) fn update_routers_of_targets(&mut self) {
        if let Some(router) =
            self.addresses.inside_gateway.filter(|_| self.addresses.is_one_network())
        {
            self.targets.iter_mut().filter_map(|it| it.behind.as_mut()).for_each(|it| *it = router);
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
        self.update_routers_of_targets();
    }
}

impl Member {
    pub(crate) fn use_uplink(&mut self, now: Nanos, uplink: &Uplink) {
        let Self { cx, networks, tables, ike, .. } = self;
        let Some(traffic) = &mut cx.config.traffic else { return };
        if let Some(router) = uplink.router {
            traffic.use_router(router);
            networks.inside.want(now, router.into(), Interest::NextHop);
            networks.set_targets(now, &traffic.targets);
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
    }
}
