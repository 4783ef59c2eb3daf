//! Tells the floating addresses from those that belong to one machine, and changes the common
//! address of a running member.
//!
//! On one network, the owner serves IKE and ESP at the common address and at its own address. A
//! gateway can therefore begin with its machine's address as the common address and get a floating
//! one later: its tunnels stay at the machine's address until their packets arrive elsewhere.

use crate::config::{Addresses, MovedBy, Traffic};
use crate::context::Context;
use crate::event::LossCause;
use crate::limits;
use crate::member::Member;
use crate::succession::Succession;
use holdfast_api::Problem;
use holdfast_cluster::MemberId;
use holdfast_datapath::FurtherCommon;
use holdfast_ike::LocalAddresses;
use holdfast_packet::{Nanos, Side};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

impl Addresses {
    /// Returns whether one network and one address serve both sides.
    #[must_use]
    pub fn is_one_network(&self) -> bool {
        self.inside == self.common
    }
}

impl Traffic {
    /// Returns the addresses on the network `side` that move with the owner.
    pub(crate) fn floating(&self, side: Side) -> impl Iterator<Item = IpAddr> {
        let is_repeated = move |it: &IpAddr| side == Side::Inside && *it == self.addresses.common;
        let all = self.addresses.floating(side).chain(self.floating_for_direct_clients(side));
        all.filter(move |it| !self.own.has(side, *it) && !is_repeated(it))
    }

    /// Returns this member's own address if peers can connect to it besides the common address.
    fn own_endpoint(&self) -> Option<Ipv4Addr> {
        let own = self.own.v4_on(Side::Outside);
        own.filter(|own| self.addresses.is_one_network() && *own != self.addresses.common)
    }

    /// Makes [`Self::own_endpoint`] one of the additional common addresses of this member.
    pub(crate) fn add_own_endpoint(&mut self) {
        let (prefix, gateway) =
            (self.addresses.outside_prefix, self.addresses.gateway.map(IpAddr::V4));
        let own =
            self.own_endpoint().map(|it| FurtherCommon { address: it.into(), prefix, gateway });
        self.addresses.further_commons =
            self.configured_commons().iter().copied().chain(own).collect();
    }

    /// Returns the additional common addresses that all members have.
    pub(crate) fn configured_commons(&self) -> Arc<[FurtherCommon]> {
        let all = self.addresses.further_commons.iter().copied();
        all.filter(|it| !self.own.has(Side::Outside, it.address)).collect()
    }
}

impl Context {
    /// Returns whether a switchover would cut off the peers, because a sample of them all connect to
    /// this member's own address and no hook would move them.
    pub(crate) fn are_peers_tied_here(&self) -> bool {
        let mut children = self.replica.state().children().take(limits::HEALTH_PEERS_LOOKED_AT);
        children.len() > 0 && children.all(|it| self.tie_of(it).is_some())
    }

    /// Returns whether a hook, and not ARP, moves the floating addresses.
    pub(crate) fn is_moved_by_hook(&self) -> bool {
        self.config.addresses().is_some_and(|it| it.moved_by == MovedBy::Hook)
    }

    /// Returns whether the network forwards by IP address, and ignores ARP.
    pub(crate) fn is_in_cloud(&self) -> bool {
        self.config.addresses().is_some_and(|it| it.moved_by != MovedBy::Arp)
    }
}

impl Succession {
    /// Returns the member whose machine has `address` as its own, or `None` if the address can
    /// float.
    pub(crate) fn machine_with(&self, cx: &Context, address: Ipv4Addr) -> Option<MemberId> {
        if cx.config.traffic.as_ref().is_some_and(|it| it.own.v4.contains(&Some(address))) {
            return Some(cx.config.id);
        }
        // The log also knows a member that has not been heard since this process started.
        let is_recorded = |id| {
            let record = cx.replica.record_of(id);
            let socket = record.and_then(|it| it.address.parse::<SocketAddr>().ok());
            socket.is_some_and(|it| it.ip() == address)
        };
        let mut members = cx.replica.configuration().members().into_iter();
        members.find(|id| self.inside_address_of(*id) == Some(address) || is_recorded(*id))
    }

    /// Returns the member whose machine has the common address as its own.
    fn machine_with_common(&self, cx: &Context) -> Option<MemberId> {
        self.machine_with(cx, cx.config.addresses().filter(|it| it.is_one_network())?.common)
    }

    /// Returns the first full member whose own inside address is in `nat.addresses`.
    fn machine_with_nat_address(&self, cx: &Context) -> Option<MemberId> {
        let traffic =
            cx.config.traffic.as_ref().filter(|it| !it.addresses.nat.addresses.is_empty())?;
        cx.replica.configuration().members().into_iter().find(|id| {
            let is_this = *id == cx.config.id;
            let own =
                if is_this { traffic.own.v4_on(Side::Inside) } else { self.inside_address_of(*id) };
            own.is_some_and(|own| traffic.addresses.nat.addresses.contains(&own))
        })
    }

    /// Returns whether the common address or a NAT address belongs to another member's machine. This
    /// member must then not become the owner, or it would take that machine's own traffic.
    pub(crate) fn is_common_foreign(&self, cx: &Context) -> bool {
        // The same holds once this machine has left the network in which ARP moves the address.
        let has_left = |it: &Traffic| {
            it.own.host_address().is_some()
                && it.addresses.is_one_network()
                && !cx.is_in_cloud()
                && !cx.config.is_on_link(Side::Outside)
        };
        cx.config.traffic.as_ref().is_some_and(has_left)
            || self
                .machine_with_common(cx)
                .or_else(|| self.machine_with_nat_address(cx))
                .is_some_and(|id| id != cx.config.id)
    }

    /// Returns every address that has to follow the owner, in ascending order.
    pub(crate) fn floating_addresses(&self, cx: &Context) -> Vec<IpAddr> {
        let Some(traffic) = &cx.config.traffic else { return Vec::new() };
        let mut all: Vec<_> = Side::ALL.into_iter().flat_map(|it| traffic.floating(it)).collect();
        all.retain(|it| !matches!(it, IpAddr::V4(it) if self.machine_with(cx, *it).is_some()));
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Reports a common address that cannot float, in a cluster of several members.
    pub(crate) fn fixed_address_problem(&self, cx: &Context, add: &mut impl FnMut(Problem)) {
        if let Some(id) = self.machine_with_common(cx)
            && cx.replica.configuration().members().len() > 1
        {
            let common = cx.config.address(Side::Outside);
            add(Problem::common_address_fixed(common, id));
        }
    }
}

impl Context {
    /// Returns the addresses between which SAs can move on one network.
    pub(crate) fn local_addresses(&self) -> Option<LocalAddresses> {
        let traffic = self.config.traffic.as_ref().filter(|it| it.addresses.is_one_network())?;
        Some(LocalAddresses {
            common: traffic.addresses.common,
            own: traffic.own_endpoint(),
            separate: traffic.configured_commons().iter().map(|it| it.address).collect(),
            // Azure's load balancer passes only TCP and UDP.
            forces_udp: traffic.addresses.moved_by == MovedBy::Probe,
        })
    }
}

impl Member {
    /// Applies the parts of a new `[addresses]` section that need no restart.
    pub(crate) fn use_addresses(&mut self, now: Nanos, new: Addresses) {
        let Some(traffic) = &mut self.cx.config.traffic else { return };
        traffic.update_routers_of_targets(&self.tables.machine_routes);
        let used = &mut traffic.addresses;
        let (common, moved_by) = (new.common, new.moved_by);
        let is_renumbered = used.is_one_network()
            && new.is_one_network()
            && (used.common, used.moved_by) != (common, moved_by);
        let has_new_nat = used.nat.addresses != new.nat.addresses;
        used.use_services_of(new);
        if is_renumbered {
            (used.common, used.inside, used.moved_by) = (common, common, moved_by);
            traffic.ike.local = common;
            traffic.add_own_endpoint();
            self.give_addresses_to_ike();
        } else if !has_new_nat {
            return;
        }
        if self.cx.is_owner() && self.succession.is_common_foreign(&self.cx) {
            self.relinquish(now, LossCause::Leadership);
            self.cx.replica.renew_leadership(now);
        } else if self.cx.is_owner() {
            self.networks.restart_announcements(now);
        }
    }

    /// Gives IKE the addresses between which its SAs can move on one network.
    pub(crate) fn give_addresses_to_ike(&mut self) {
        if let Some(addresses) = self.cx.local_addresses() {
            self.ike.set_local_addresses(addresses);
        }
    }
}
