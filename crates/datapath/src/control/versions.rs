//! The versions of the parts of the lookup tables that workers cache.
//!
//! Every login publishes new tables. The publisher compares them with the previous
//! ones, so that a worker rebuilds only the cache entries that the change may affect.

use crate::control::tables::{Tables, TargetDelivery, TargetEntry};
use holdfast_ipsec::SaSlot;
use holdfast_packet::Side;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// The number of groups into which peers and SAs are divided, so that a `u8` selects one. A change
/// for one peer or SA affects only its group.
const GROUPS: usize = 1 << u8::BITS;

/// The groups of an SA's peer address and of its slot in [`Versions`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Groups {
    peer: u8,
    sa: u8,
}

impl Groups {
    pub(crate) fn of(peer: IpAddr, slot: SaSlot) -> Self {
        Self { peer: group_of(peer), sa: group_of_slot(slot.index()) }
    }
}

/// A group without any SA, so that only changes for all SAs raise its version.
pub(crate) const NO_GROUP: u8 = u8::MAX;

/// Returns the group of the SAs whose slot has this index.
#[inline]
pub(crate) const fn group_of_slot(index: usize) -> u8 {
    (index % NO_GROUP as usize) as u8
}

fn group_of(peer: IpAddr) -> u8 {
    let fold =
        |bytes: &[u8]| bytes.iter().fold(0, |sum: u8, it| sum.wrapping_mul(31).wrapping_add(*it));
    match peer {
        IpAddr::V4(peer) => fold(&peer.octets()),
        IpAddr::V6(peer) => fold(&peer.octets()),
    }
}

/// Counters that rise when a cached part of the lookup tables changes. They start at 1, so that 0
/// can mark an empty cache entry.
#[derive(Debug, Clone)]
pub struct Versions {
    /// The versions of the next hops and path MTUs, for each group of peer addresses.
    paths: [u32; GROUPS],
    /// The versions of the access rules and mapped prefixes, for each group of SAs.
    rules: [u32; GROUPS],
    /// The version of the ways in which packets are delivered to the backends.
    deliveries: u64,
    /// The version of everything that decides where a decrypted packet goes.
    destinations: u32,
    /// The version of the whole tables, which rises with every publication.
    everything: u32,
    /// Whether there are service addresses besides the first of each IP version.
    pub(crate) has_more_services: bool,
    /// Whether any target has NAT delivery.
    pub(crate) delivers_by_nat: bool,
    /// Whether bursts from inside need port mappings or stateful NAT.
    pub(crate) translates_replies: bool,
    /// Whether the SPD alone selects the SA of a flow, without routes or checks of selectors.
    pub(crate) has_only_policies: bool,
    /// Whether no policy has an address with a route, and no selectors need a check.
    pub(crate) has_separate_routes: bool,
}

impl Default for Versions {
    fn default() -> Self {
        Self {
            paths: [1; GROUPS],
            rules: [1; GROUPS],
            deliveries: 1,
            destinations: 1,
            everything: 1,
            has_more_services: false,
            delivers_by_nat: false,
            translates_replies: false,
            has_only_policies: true,
            has_separate_routes: false,
        }
    }
}

impl Versions {
    /// Returns the version of everything that an SA's outer header template is built from.
    #[inline]
    pub(crate) const fn of_template(&self, groups: Groups) -> u32 {
        self.paths[groups.peer as usize].wrapping_add(self.rules[groups.sa as usize])
    }

    /// Returns the version of the access rules and mapped prefixes of a group of SAs.
    #[inline]
    pub(crate) const fn of_rules(&self, group: u8) -> u32 {
        self.rules[group as usize]
    }

    #[inline]
    pub(crate) const fn of_deliveries(&self) -> u64 {
        self.deliveries
    }

    #[inline]
    pub(crate) const fn of_destinations(&self) -> u32 {
        self.destinations
    }

    #[inline]
    pub(crate) const fn of_everything(&self) -> u32 {
        self.everything
    }

    /// Returns the versions for the tables `new`, which follow `old`.
    pub(crate) fn after(old: &Tables, new: &Tables) -> Self {
        // Every field is named, so that a new one cannot be forgotten here.
        let Tables {
            outside_mac,
            virtual_router,
            outside_prefix,
            gateway,
            outside_v6,
            further_commons,
            tunnel,
            neighbours,
            path_mtus,
            access,
            nat,
            service,
            v6,
            more_services,
            mapped_ports,
            services,
            inside_mac,
            targets,
            versions,
            generation: _,
            direct: _,
            common,
            inside,
            inside_routes,
            nat_traversal_port: _,
            spd: _,
            routes: _,
            bgp_neighbours: _,
            on_demand: _,
            identities: _,
            siblings: _,
            peers: _,
            flow_seed: _,
            members: _,
            member,
            host,
            ike_spis: _,
            shards: _,
        } = old;
        // Only a known neighbour can be in a template, so a new one changes none.
        let moved = || changed(neighbours, &new.neighbours);
        let keeps_routes = (outside_mac, virtual_router, outside_prefix, gateway)
            == (&new.outside_mac, &new.virtual_router, &new.outside_prefix, &new.gateway)
            && (outside_v6, further_commons, tunnel)
                == (&new.outside_v6, &new.further_commons, &new.tunnel)
            && *common == new.common
            && !moved().any(|address| new.is_gateway(address));
        let peers = moved().chain(changed(path_mtus, &new.path_mtus));
        let peers = peers.chain(changed(&new.path_mtus, path_mtus));
        let keeps_services = (service, v6, more_services)
            == (&new.service, &new.v6, &new.more_services)
            && Arc::ptr_eq(&services.map, &new.services.map);
        let keeps_rules = keeps_services
            && access.has_same_rules(&new.access)
            && nat.hides_peers() == new.nat.hides_peers()
            && *mapped_ports == new.mapped_ports;
        let keeps_destinations = keeps_services
            && (common, outside_v6, further_commons)
                == (&new.common, &new.outside_v6, &new.further_commons)
            && (inside, inside_mac, virtual_router)
                == (&new.inside, &new.inside_mac, &new.virtual_router)
            && (member, host, tunnel) == (&new.member, &new.host, &new.tunnel)
            && inside_routes.leads_like(&new.inside_routes)
            && Arc::ptr_eq(access.book(), new.access.book())
            && nat.has_same_addresses(&new.nat);
        let has_nat = |it: &TargetEntry| matches!(it.delivery, TargetDelivery::Nat { .. });
        let keeps_deliveries = *inside_mac == new.inside_mac
            && services.is_same(&new.services)
            && targets.by_id.iter().map(delivery_inputs).eq(new
                .targets
                .by_id
                .iter()
                .map(delivery_inputs));
        Self {
            paths: raised(versions.paths, keeps_routes, peers.map(group_of)),
            rules: raised(
                versions.rules,
                keeps_rules,
                access.changed_exceptions(&new.access).map(group_of_slot),
            ),
            deliveries: versions.deliveries + u64::from(!keeps_deliveries),
            destinations: versions.destinations.wrapping_add((!keeps_destinations).into()),
            everything: versions.everything.wrapping_add(1),
            has_more_services: !new.more_services.is_empty() || !new.services.map.is_empty(),
            delivers_by_nat: new.targets.by_id.values().any(has_nat),
            translates_replies: new.nat.hides_peers() || new.translates_ports(),
            has_only_policies: new.routes.is_empty() && !new.access.checks_selectors(),
            has_separate_routes: has_separate_routes(new),
        }
    }
}

fn has_separate_routes(Tables { access, member, routes, .. }: &Tables) -> bool {
    // The member's own addresses have policies too.
    let own =
        [member.v4_on(Side::Inside).map(IpAddr::V4), member.v6_on(Side::Inside).map(IpAddr::V6)];
    !access.checks_selectors()
        && !access.book().mixes_routing()
        && own.into_iter().flatten().all(|own| routes.id_at(own).is_none())
}

/// Returns the addresses in `old` that have another value in `new`, or none.
fn changed<T: PartialEq>(
    old: &BTreeMap<IpAddr, T>,
    new: &BTreeMap<IpAddr, T>,
) -> impl Iterator<Item = IpAddr> {
    let mut new = new.iter().peekable();
    old.iter().filter_map(move |entry| {
        while new.next_if(|(address, _)| *address < entry.0).is_some() {}
        (new.peek() != Some(&entry)).then_some(*entry.0)
    })
}

/// Returns the properties of a target that the workers' rewrite records are built from.
fn delivery_inputs<'a>((id, target): (&u64, &'a TargetEntry)) -> impl PartialEq + use<'a> {
    (*id, target.address, target.mac, target.keeps, &target.delivery, target.mtu)
}

/// Raises the versions of `groups`, or all versions unless the change `keeps_others`.
fn raised(
    mut versions: [u32; GROUPS],
    keeps_others: bool,
    groups: impl Iterator<Item = u8>,
) -> [u32; GROUPS] {
    if !keeps_others {
        return versions.map(|version| version.wrapping_add(1));
    }
    for group in groups {
        let version = &mut versions[usize::from(group)];
        *version = version.wrapping_add(1);
    }
    versions
}
