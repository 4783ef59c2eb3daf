//! The choice of a flow's service and target.
//!
//! ```text
//!   flow --> its backend so far, if that backend keeps it
//!        --> the previous owner's choice, if the flow is not new
//!        --> named service? --yes--> rendezvous hashing over the service's backends
//!                 '--no--> default service: the Maglev table
//! ```
//!
//! A backend is one target in one service. In the default service, its ID is the target's ID.

use crate::control::affinity::Identities;
use crate::control::service_map::ServiceMap;
use crate::control::tables::{ConnectionCount, Keeps, Tables, TargetEntry};
use crate::control::trials::Trial;
use crate::state::placement::Arrival;
use holdfast_ipsec::{DropReason, ServiceId};
use holdfast_maglev::rendezvous;
use holdfast_packet::Flow;
use std::net::IpAddr;
use std::sync::Arc;

/// The current state of one target in one named service.
#[derive(Debug, Clone)]
pub struct BackendState {
    /// The backend's relative share of the service's new flows; 0 for none.
    pub weight: u32,
    /// The kinds of existing flows that stay with the backend instead of being load-balanced again.
    pub keeps: Keeps,
    /// The number of flows assigned to the backend.
    pub connections: ConnectionCount,
    /// The test of a backend that new flows avoid because it answers no TCP handshakes.
    pub trial: Option<Trial>,
}

/// The named services and the states of their backends. Cloning copies two pointers.
#[derive(Debug, Clone, Default)]
pub struct Services {
    /// The definitions of the load-balanced services.
    pub map: Arc<ServiceMap>,
    /// The states of each load-balanced service's backends, in the order of the service
    /// definitions.
    pub backends: Arc<[Arc<[BackendState]>]>,
}

impl Services {
    /// Creates the load balancer's state for the services in `map`. Each backend gets the weight
    /// that `weight_of` returns for its ID, and keeps all of its existing flows.
    #[must_use]
    pub fn with_weights(map: Arc<ServiceMap>, weight_of: impl Fn(u64) -> u32) -> Self {
        let state = |(id, _): &(u64, u64)| BackendState {
            weight: weight_of(*id),
            keeps: Keeps::All,
            connections: ConnectionCount::default(),
            trial: None,
        };
        let services = map.definitions().iter();
        let backends = services.map(|it| it.backends.iter().map(state).collect()).collect();
        Self { map, backends }
    }

    /// Returns whether two load balancer service tables are clones of each other, or are both
    /// empty.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.map.digest() == other.map.digest()
            && (self.backends.is_empty() || Arc::ptr_eq(&self.backends, &other.backends))
    }

    /// Returns the ID and weight of each backend that gets new flows.
    pub fn weights(&self) -> impl Iterator<Item = (u64, u32)> {
        let services = self.map.definitions().iter().zip(self.backends.iter());
        let backends = services.flat_map(|(it, states)| it.backends.iter().zip(states.iter()));
        backends.map(|((id, _), state)| (*id, state.weight)).filter(|(_, weight)| *weight > 0)
    }

    /// Returns the state of the load balancer backend with this ID.
    #[must_use]
    pub fn backend(&self, id: u64) -> Option<&BackendState> {
        let (service, position) = self.map.position(id)?;
        self.backends.get(service)?.get(position)
    }

    /// Returns the ID of the backend that a flow's service has on a target, if it lists the target.
    #[must_use]
    pub fn backend_on(&self, flow: &Flow, target: u64, in_default_service: bool) -> Option<u64> {
        let Some(service) = self.map.find(flow) else {
            return in_default_service.then_some(target);
        };
        let backends = &self.map.definitions().get(service)?.backends;
        backends.iter().find(|(_, host)| *host == target).map(|(id, _)| *id)
    }

    /// Returns whether a flow's service resets the connections of one of its backends.
    pub(crate) fn resets(&self, flow: &Flow) -> bool {
        let backends = self.map.find(flow).and_then(|service| self.backends.get(service));
        backends.is_some_and(|all| all.iter().any(|backend| backend.keeps == Keeps::Reset))
    }

    /// Returns the ID of the backend for a new flow of the service at position `service`.
    #[must_use]
    pub fn balance(
        &self,
        service: usize,
        flow: &Flow,
        seed: u64,
        identities: Identities<'_>,
    ) -> Option<u64> {
        let definition = self.map.definitions().get(service)?;
        let backends = definition.backends.iter().zip(self.backends.get(service)?.iter());
        // Hashing the target's ID gives a peer with affinity the same host in all services that
        // have the same targets and weights.
        let targets = backends.map(|((_, target), state)| (*target, state.weight));
        let position = rendezvous(definition.affinity.hash(flow, seed, identities), targets)?;
        definition.backends.get(position).map(|(id, _)| *id)
    }
}

/// A backend with everything that is needed to forward a packet to it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Chosen<'a> {
    pub(crate) id: u64,
    pub(crate) service: ServiceId,
    pub(crate) target: &'a TargetEntry,
    pub(crate) target_port: Option<u16>,
    /// The backend's weight and flow state in its named service, or `None` if the backend serves
    /// the flows that match no named service.
    state: Option<&'a BackendState>,
}

impl Chosen<'_> {
    /// Returns which existing flows (all, only TCP, or none) stay with the backend instead of being
    /// load-balanced again.
    pub(crate) fn keeps(&self) -> Keeps {
        self.state.map_or(self.target.keeps, |state| state.keeps)
    }

    /// Counts a flow that was assigned to the backend.
    pub(crate) fn count_flow(&self) {
        self.target.connections.add_one();
        self.count_in_service();
    }

    /// Counts a flow for the backend (one target in one service), but not for the target's total,
    /// which includes the flow already.
    #[inline]
    pub(crate) fn count_in_service(&self) {
        if let Some(state) = self.state {
            state.connections.add_one();
        }
    }
}

impl Tables {
    /// Returns the service that a flow from a peer belongs to, or `None` if no service matches its
    /// destination. The flow has the port that the peer used.
    #[must_use]
    #[inline]
    pub fn service_of(&self, flow: &Flow) -> Option<ServiceId> {
        let map = &self.services.map;
        if self.is_for_target_port(flow) {
            return None;
        }
        match map.find(flow) {
            Some(service) => map.definitions().get(service).map(|definition| definition.id),
            None => {
                let is_default =
                    !map.lacks_default() && self.is_default_address(flow.addresses().1);
                is_default.then_some(ServiceId::DEFAULT)
            }
        }
    }

    /// Returns whether a peer sends directly to the port on which a service's targets listen,
    /// instead of to the service's own port. A service with a wider port range must not get such a
    /// flow, because the flow would bypass the first service's access rule.
    #[inline]
    fn is_for_target_port(&self, flow: &Flow) -> bool {
        let map = &self.services.map;
        map.has_target_ports()
            && map.peers_port(flow.addresses().1, flow.protocol(), flow.ports().1).is_some()
    }

    /// Returns whether `address` is one of the service addresses in the configuration option
    /// `addresses.service`.
    pub(crate) fn is_default_address(&self, address: IpAddr) -> bool {
        self.is_first_service(address) || self.more_services.contains(&address)
    }

    /// Returns the services that have `address`.
    pub(crate) fn services_at(&self, address: IpAddr) -> impl Iterator<Item = ServiceId> {
        let all = self.services.map.definitions().iter();
        let named = all.filter(move |it| it.addresses.contains(&address)).map(|it| it.id);
        named.chain(self.is_default_address(address).then_some(ServiceId::DEFAULT))
    }

    /// Returns the reason why a flow to a service address got no target.
    #[cold]
    pub(crate) fn refusal_of(&self, flow: &Flow) -> DropReason {
        // An ICMP error may quote a flow to any address, and is then not about a service.
        let is_unmatched = self.service_of(flow).is_none() && self.serves(flow.addresses().1);
        if is_unmatched { DropReason::NoService } else { DropReason::NoTarget }
    }

    /// Returns the backend with this ID, in any service.
    #[inline]
    pub(crate) fn backend(&self, id: u64) -> Option<Chosen<'_>> {
        let Some((service, position)) = self.services.map.position(id) else {
            let (service, target) = (ServiceId::DEFAULT, self.targets.by_id.get(&id)?);
            return Some(Chosen { id, service, target, target_port: None, state: None });
        };
        let definition = self.services.map.definitions().get(service)?;
        Some(Chosen {
            id,
            service: definition.id,
            target: self.targets.by_id.get(&definition.backends.get(position)?.1)?,
            target_port: definition.target_port,
            state: Some(self.services.backends.get(service)?.get(position)?),
        })
    }

    /// Returns whether a backend has a share of its service's new flows.
    pub(crate) fn accepts_new_flows(&self, backend: &Chosen<'_>) -> bool {
        backend.state.map_or_else(|| self.targets.table.contains(backend.id), |it| it.weight > 0)
    }

    /// Returns the backend that the previous owner has listed for a flow.
    #[inline]
    pub(crate) fn listed_backend(&self, flow: &Flow) -> Option<u64> {
        self.targets.inherited.as_ref()?.listed(flow)
    }

    /// Returns the backend of a flow that is not in the flow table, if its NAT mapping or the
    /// previous owner names one. That includes a TCP handshake, whose answer may be on its way.
    pub(crate) fn recorded_backend(&self, flow: &Flow) -> Option<u64> {
        let is_tcp = flow.protocol() == holdfast_packet::ipv4::PROTOCOL_TCP;
        let may_be_mapped = is_tcp && self.versions.delivers_by_nat;
        let mapped = if may_be_mapped { self.mapped_backend(flow) } else { None };
        mapped.or_else(|| self.listed_backend(flow))
    }

    /// Returns the backend for a flow. The flow keeps the backend that it has, or had before a
    /// failover, unless it must leave that backend. Otherwise its service decides, with the same
    /// result on every member.
    #[inline]
    pub(crate) fn choose(&self, known: Option<u64>, arrival: &Arrival) -> Option<Chosen<'_>> {
        let flow = &arrival.flow;
        let certain = known.or_else(|| self.recorded_backend(flow));
        let had = certain.or_else(|| self.targets.inherited.as_ref()?.hashed(arrival, self));
        // A new connection must not follow an earlier flow with its ports into another service, or
        // to a backend that accepts no new flows.
        let is_syn = arrival.opens && flow.protocol() == holdfast_packet::ipv4::PROTOCOL_TCP;
        let kept = had.and_then(|id| self.backend(id));
        let kept = kept.and_then(|backend| match known {
            _ if is_syn => Some(backend).filter(|it| {
                self.service_of(flow) == Some(it.service) && self.accepts_new_flows(it)
            }),
            // The worker reviews its flow table whenever the services change.
            Some(_) => Some(backend),
            None => self.continued(backend, flow),
        });
        let stays = |backend: &Chosen<'_>| match backend.keeps() {
            // A connection stays to be reset, unless it may well be on another backend.
            Keeps::Reset => !arrival.opens && certain.is_some(),
            keeps => keeps.includes(flow.protocol()),
        };
        kept.filter(stays).or_else(|| {
            if self.is_for_target_port(flow) {
                return None;
            }
            let id = self.balance(&self.targets.table, &self.services, arrival)?;
            self.backend(id).filter(|backend| matches!(backend.keeps(), Keeps::All | Keeps::Tcp))
        })
    }

    /// Returns the backend on which an existing flow continues after the service definitions have
    /// changed, given its previous `backend`, or `None` if the flow must be load-balanced as a new
    /// one.
    #[inline(never)]
    pub(crate) fn continued<'a>(&'a self, backend: Chosen<'a>, flow: &Flow) -> Option<Chosen<'a>> {
        let service = self.service_of(flow);
        if service == Some(backend.service) {
            return Some(backend);
        }
        let protocol = flow.protocol();
        if protocol == holdfast_packet::ipv4::PROTOCOL_TCP || service.is_none() {
            // Replies are translated by address and port alone, so those from a target port would
            // reach the peer from a port that the flow does not have.
            let gets_replies = backend.target_port.is_none() && !self.is_for_target_port(flow);
            return gets_replies.then_some(backend);
        }
        // A sender with a fixed port never ends its flow, so the flow has to join its new service.
        let map = &self.services.map;
        let host = match map.position(backend.id) {
            Some((service, position)) => map.definitions().get(service)?.backends.get(position)?.1,
            None => backend.id,
        };
        let id = self.services.backend_on(flow, host, backend.target.in_default_service)?;
        let keeps = |backend: &Chosen<'_>| backend.keeps().includes(protocol);
        self.backend(id).filter(|new| keeps(&backend) && keeps(new))
    }

    /// Load-balances a new flow, and returns the ID of the chosen backend. A flow that matches none
    /// of the named `services` is looked up in the Maglev `table`.
    #[inline]
    pub(crate) fn balance(
        &self,
        table: &holdfast_maglev::Table,
        services: &Services,
        arrival: &Arrival,
    ) -> Option<u64> {
        let flow = &arrival.flow;
        if let Some(service) = services.map.find(flow) {
            return services.balance(service, flow, self.flow_seed, self.peer_identities());
        }
        let (_, destination) = flow.addresses();
        // The services of a previous owner may have had other default addresses.
        let is_default = self.is_default_address(destination)
            || services.map.default_addresses().contains(&destination)
            || !self.serves(destination);
        let hash = || self.tunnel.spread.hash(flow, self.flow_seed, self.peer_identities());
        if is_default { table.lookup(hash()) } else { None }
    }
}
