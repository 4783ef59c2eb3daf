//! The rules of docs/networks.md, "Reaching the machine's other networks".

use super::{Model, narrowest};
use crate::terms::{INSIDE_NETWORK, Leads, MACHINE_ROUTES};
use std::net::Ipv4Addr;

impl Model<'_> {
    /// Returns where the machine's routes lead a peer's packet, if one of them applies.
    pub(crate) fn machine_route(self, to: Ipv4Addr) -> Option<Leads> {
        let routes = MACHINE_ROUTES.into_iter().filter(|(network, _)| network.contains(to));
        let (network, leads) = routes.min_by_key(|(network, _)| network.size())?;
        let owners = self.owners(to).into_iter().filter(|_| self.is_behind_a_tunnel(to));
        let of_peers = owners.filter_map(|it| narrowest(it, &it.remote_ts, to));
        let mut others = of_peers.chain(INSIDE_NETWORK.contains(to).then(|| INSIDE_NETWORK.size()));
        let is_narrowest = others.all(|size| network.size() < size);
        (self.config.machine_networks && self.is_routed(to) && is_narrowest).then_some(leads)
    }
}
