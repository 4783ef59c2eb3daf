//! The admission of direct clients, which reach a service outside any tunnel.
//!
//! A server that sees the client's address cannot tell a direct client from a peer in any other way.
//! No address that a peer may have is therefore admitted, whatever a service lists (invariant 12).

use crate::control::access::AccessTable;
use crate::control::host::LearnedAddresses;
use crate::control::route_table::RouteTable;
use crate::control::routes::is_forwarded;
use crate::control::services::Chosen;
use crate::control::tables::{SaRef, Tables};
use crate::nodes::link::is_bgp;
use crate::state::placement::Arrival;
use holdfast_ipsec::{AddressRange, DropReason, ServiceId, Spd};
use holdfast_packet::Flow;
use holdfast_packet::ipv4::PROTOCOL_TCP;
use holdfast_packet::udp::PORT_IKE;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// A named service that admits direct clients to its TCP ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectService {
    /// The ID of the service.
    pub id: ServiceId,
    /// The addresses at which direct clients reach the service.
    pub addresses: Vec<IpAddr>,
    /// The admitted sources.
    pub from: Vec<AddressRange>,
    /// The source address that targets with NAT delivery see.
    pub nat: Option<Ipv4Addr>,
}

/// The purpose of an address in the [`DirectTable`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DirectAddress {
    Service,
    Nat,
}

#[derive(Debug)]
struct Listed {
    addresses: Vec<IpAddr>,
    from: LearnedAddresses,
    nat: Option<Ipv4Addr>,
}

#[derive(Debug)]
struct Index {
    /// The service and NAT addresses as sorted numbers.
    v4: Vec<(u32, DirectAddress)>,
    v6: Vec<(u128, DirectAddress)>,
    services: BTreeMap<u64, Listed>,
    outside: Vec<IpAddr>,
}

/// The services that admit direct clients. The default has none, and cloning copies a pointer.
#[derive(Debug, Clone, Default)]
pub struct DirectTable(Option<Arc<Index>>);

impl DirectTable {
    /// Builds the table. The owner answers ARP and neighbour solicitations on the outside network for
    /// the addresses `outside`. Those on the inside network belong in [`crate::InsideRoutes::leased`].
    #[must_use]
    pub fn new(services: &[DirectService], outside: &[IpAddr]) -> Self {
        if services.is_empty() {
            return Self::default();
        }

        let (mut v4, mut v6, mut listed) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for DirectService { id, addresses, from: ranges, nat } in services {
            for address in addresses {
                match address {
                    IpAddr::V4(address) => v4.insert(address.to_bits(), DirectAddress::Service),
                    IpAddr::V6(address) => v6.insert(address.to_bits(), DirectAddress::Service),
                };
            }
            v4.extend(nat.map(|address| (address.to_bits(), DirectAddress::Nat)));

            let mut from = LearnedAddresses::default();
            ranges.iter().for_each(|range| from.set(*range, true));
            listed.insert(id.0, Listed { addresses: addresses.clone(), from, nat: *nat });
        }

        Self(Some(Arc::new(Index {
            v4: v4.into_iter().collect(),
            v6: v6.into_iter().collect(),
            services: listed,
            outside: outside.to_vec(),
        })))
    }

    /// Returns whether no service admits direct clients.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the purpose of `address`, if it has one for direct clients.
    #[inline]
    pub(crate) fn purpose_of(&self, address: IpAddr) -> Option<DirectAddress> {
        let index = self.0.as_ref()?;
        match address {
            IpAddr::V4(address) => find(&index.v4, address.to_bits()),
            IpAddr::V6(address) => find(&index.v6, address.to_bits()),
        }
    }

    /// Returns whether `address` is a spare address of the outside network.
    pub(crate) fn is_outside(&self, address: IpAddr) -> bool {
        self.0.as_ref().is_some_and(|index| index.outside.contains(&address))
    }

    fn service(&self, id: ServiceId) -> Option<&Listed> {
        self.0.as_ref()?.services.get(&id.0)
    }
}

#[inline]
fn find<A: Ord + Copy>(sorted: &[(A, DirectAddress)], address: A) -> Option<DirectAddress> {
    let at = sorted.binary_search_by_key(&address, |(address, _)| *address).ok()?;
    sorted.get(at).map(|(_, purpose)| *purpose)
}

/// The proof that a flow is admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Admitted {
    /// The NAT address of the flow's service, which it has if any target needs one.
    pub(crate) nat: Option<Ipv4Addr>,
}

/// The tables that decide which sources belong to peers. The workers and the controller both have them.
#[derive(Debug, Clone, Copy)]
pub struct PeerSources<'a> {
    /// The configured pools and remote ranges.
    pub access: &'a AccessTable,
    /// The security policies.
    pub spd: &'a Spd<SaRef>,
    /// The routes into route-based tunnels.
    pub routes: &'a RouteTable,
    /// The addresses that sites have announced with BGP.
    pub learned: &'a LearnedAddresses,
}

impl PeerSources<'_> {
    /// Returns whether a peer could send `flow`. `is_behind_tunnel` is asked about a source in a remote
    /// range; see [`InsideRoutes::leaves_to_tunnel`](crate::InsideRoutes::leaves_to_tunnel).
    ///
    /// A remote range that stands for "anywhere" counts only while an SA or a route covers the source.
    /// Until then no peer's packet can have that source, and no server can take such a range as proof of
    /// a peer. Blocking the range for good would shut out every client. SAs and routes are in the log,
    /// so every member reaches the same verdict (invariant 7).
    #[must_use]
    pub fn include(&self, flow: &Flow, is_behind_tunnel: impl FnOnce(IpAddr) -> bool) -> bool {
        let (source, book) = (flow.addresses().0, self.access.book());
        if book.is_in_remote_range(source) && !is_behind_tunnel(source) {
            // The range is wider than the local network in which the source lies.
            return false;
        }

        book.is_claimed(source)
            || self.learned.contains(source)
            || self.access.policy(self.spd, self.routes, &flow.reversed()).is_some()
    }
}

impl Tables {
    /// Decides whether the clear packets of `flow` may reach a service.
    #[inline(never)]
    pub(crate) fn admit_direct(&self, flow: &Flow) -> Result<Admitted, DropReason> {
        let (source, destination) = flow.addresses();
        let is_open = flow.protocol() == PROTOCOL_TCP && !self.is_for_controller(flow);
        let service = self.service_of(flow).and_then(|id| self.direct.service(id));
        let service = service.filter(|it| is_open && it.addresses.contains(&destination));
        let service = service.ok_or(DropReason::DirectClosed)?;

        self.check_direct_source(flow)?;
        if !service.from.contains(source) {
            return Err(DropReason::DirectSource);
        }
        Ok(Admitted { nat: service.nat })
    }

    /// Decides whether to answer a ping, which any source may send that a service at the address admits.
    pub(crate) fn admit_ping(&self, flow: &Flow) -> Result<(), DropReason> {
        self.check_direct_source(flow)?;

        let (source, destination) = flow.addresses();
        let mut services = self.direct.0.iter().flat_map(|index| index.services.values());
        let is_listed =
            services.any(|it| it.addresses.contains(&destination) && it.from.contains(source));
        if is_listed { Ok(()) } else { Err(DropReason::DirectSource) }
    }

    /// Refuses a source that belongs to a peer or to the cluster, or that no host can have.
    fn check_direct_source(&self, flow: &Flow) -> Result<(), DropReason> {
        let (source, _) = flow.addresses();
        if self.is_from_peers_address(flow) || self.is_of_cluster(source) {
            return Err(DropReason::DirectPeerSource);
        }
        if is_forwarded(source) { Ok(()) } else { Err(DropReason::DirectSource) }
    }

    /// Returns whether a peer could send `flow`.
    pub(crate) fn is_from_peers_address(&self, flow: &Flow) -> bool {
        let Self { access, spd, routes, inside_routes, .. } = self;
        let sources = PeerSources { access, spd, routes, learned: &inside_routes.learned };
        sources.include(flow, |source| self.is_behind_tunnel(source))
    }

    fn is_of_cluster(&self, address: IpAddr) -> bool {
        self.has_other_uses(address)
            || self.serves(address)
            || self.direct.purpose_of(address).is_some()
    }

    /// Returns whether the gateway itself takes packets for `address`, as for the floating address.
    pub(crate) fn has_other_uses(&self, address: IpAddr) -> bool {
        self.is_own(address)
            || matches!(address, IpAddr::V4(address) if self.nat.has_address(address))
    }

    /// Returns whether a TCP flow carries BGP or answers a path test. A service's range of ports on
    /// the inside address must not take these.
    fn is_for_controller(&self, flow: &Flow) -> bool {
        let (source, destination) = flow.addresses();
        let is_session = || is_bgp(flow) && self.bgp_neighbours.contains(&source);
        self.is_inside_address(destination) && (flow.ports().1 == PORT_IKE || is_session())
    }

    /// Returns the backend for an admitted flow; see [`Self::choose`].
    pub(crate) fn choose_direct(
        &self,
        known: Option<u64>,
        arrival: &Arrival,
    ) -> Option<Chosen<'_>> {
        let flow = &arrival.flow;
        let backend = self.choose(known, arrival)?;
        if self.service_of(flow) == Some(backend.service)
            || known.or_else(|| self.listed_backend(flow)) == Some(backend.id)
        {
            return Some(backend);
        }

        // The previous owner's services gave these ports to another service, which may be closed.
        self.choose(None, &Arrival { opens: true, ..*arrival })
    }
}
