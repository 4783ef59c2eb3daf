//! Maintains the workers' lookup tables and publishes them.

mod access_review;
mod connections;
mod host;
mod lingering;
mod on_link;

pub(crate) use connections::ConnectionTables;

use crate::config::{MemberConfig, Traffic};
use crate::context::Context;
use crate::event::MemberEvent;
use crate::limits;
use crate::liveness::Unresponsive;
use crate::nat::table::NatKeeper;
use crate::networks::Networks;
use crate::networks::access::{Access, connection_of};
use crate::networks::balancing::Balancer;
use crate::networks::identities::Identities;
use crate::networks::proxy::Proxied;
use crate::replacement::{NewConfig, Relisting, Subscriber};
use crate::routing::Routing;
use crate::scheduler::{Budget, Walk};
use crate::succession::Succession;
use crate::targets::Targets;
use crate::targets::retention::Retention;
use holdfast_cluster::{ChildRecord, IkeSpi, State, TargetId};
use holdfast_datapath::{
    Identities as PeerIdentities, IkeSpis, InsideRoutes, Placement, SaRef, Siblings, SpiMap,
    Tables, Versions, VirtualRouter,
};
use holdfast_ipsec::{AddressRange, Limits, Selectors, Spd, Spi, TrafficSelector};
use holdfast_maglev::rendezvous;
use holdfast_packet::{Flow, Nanos, Side};
use lingering::Lingering;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::ops::Bound;
use std::sync::Arc;

/// The bit of a security policy's priority that puts it before those of unresponsive peers.
const RESPONSIVE: u64 = 1 << 63;

/// A Child SA from a peer's rekey that is not yet used for sending, because the peer may not have
/// it yet.
#[derive(Debug, Clone)]
struct HeldBack {
    replaces: Spi,
    sa: SaRef,
    metric: u8,
    selectors: Arc<Selectors>,
}

/// A sweep that reorders the security policies of connections whose routing metric has changed.
#[derive(Debug)]
struct Reordering {
    /// The names of the connections whose routing metric has changed.
    connections: BTreeSet<String>,
    /// The first Child SA that the sweep that reorders security policies by routing metric has not
    /// reached yet.
    next: Bound<Spi>,
}

/// The security policies and the load-balancing table, which every member updates with each applied
/// log entry.
#[derive(Debug)]
pub(crate) struct TablesKeeper {
    policies: Spd<SaRef>,
    /// The routes, which take the place of security policies for route-based connections.
    pub(crate) routing: Routing,
    pub(crate) unresponsive: Unresponsive,
    pub(super) machine_routes: Arc<holdfast_datapath::MachineRoutes>,
    spi_mask: u32,
    /// The [creation rank](age_of) of the newest Child SA that has a security policy.
    newest: u64,
    /// Child SAs created by a peer's rekey. Traffic stays on the old SA until the peer is known to
    /// have the new SA. The list is short, because the peer's next message clears an entry.
    held_back: Vec<HeldBack>,
    lingering: Lingering,
    /// The traffic selectors of each Child SA, for finding its security policies when it is
    /// removed.
    selectors: BTreeMap<Spi, Arc<Selectors>>,
    peers: SpiMap<u64>,
    ike_spis: IkeSpis,
    proxied: Proxied,
    identities: Identities,
    access: Access,
    /// The configured connections' options that affect the workers' forwarding tables.
    configured: ConnectionTables,
    /// The Child SAs whose remote traffic selectors cover whole networks. Without such an SA, no
    /// source address check asks which SAs lead to one peer.
    wide: BTreeSet<Spi>,
    /// The Child SAs of the connections that have the option `per_worker`, each with its
    /// [age](age_of).
    spread: BTreeMap<Spi, (u64, SaRef)>,
    /// The Child SAs whose security policies may differ from the replicated SA records.
    unreviewed: VecDeque<Spi>,
    /// The SAs that have yet to enter `unreviewed` and `ike_spis` after a snapshot.
    unlisted: (Relisting<Spi>, Relisting<IkeSpi>),
    reordering: Option<Reordering>,
    review_due: Nanos,
    /// The load-balancing state from which the targets and services in the workers' tables are
    /// built.
    pub(crate) balancer: Balancer,
    pub(crate) nat: NatKeeper,
    generation: u64,
    dirty: bool,
    /// Whether a Child SA has come into use since the forwarding tables were last published to the
    /// workers.
    has_unpublished_sas: bool,
    /// The number of Child SAs that were added since the last publication.
    added_sas: u64,
    /// The minimum number of pauses before the next publication, which grows in a wave of new SAs.
    /// It is 0 if packets may be lost until that publication.
    wave_pauses: u64,
    published: Option<Nanos>,
}

/// Returns the competing Child SA after the gateway and the peer rekeyed at once: the SA in use for
/// the same traffic and worker as `held`, which the peer is known to have.
fn competing_sa(
    held: &HeldBack,
    in_use: &BTreeMap<Spi, Arc<Selectors>>,
    state: &State,
    mask: u32,
) -> Option<Spi> {
    let ike = state.child(held.sa.spi)?.ike;
    let same = |selectors: &Arc<Selectors>| *selectors == held.selectors;
    state
        .children_of(ike)
        .filter(|spi| spi.outbound_worker(mask) == held.sa.worker)
        .find(|spi| in_use.get(spi).is_some_and(same))
}

/// Returns the policies that keep packets for this member's own inside addresses out of all
/// tunnels.
fn own_policies(config: &MemberConfig) -> Spd<SaRef> {
    let mut policies = Spd::new();
    let Some(Traffic { own, .. }) = &config.traffic else { return policies };
    let to = |address: AddressRange, everything: AddressRange| {
        let [local, remote] = [everything, address].map(|it| vec![TrafficSelector::any_of(it)]);
        Selectors { local, remote }
    };
    if let Some(address) = own.v4_on(Side::Inside) {
        let everything = AddressRange::V4(Ipv4Addr::UNSPECIFIED, Ipv4Addr::BROADCAST);
        let selectors = to(AddressRange::V4(address, address), everything);
        policies.insert_with_priority(u64::MAX, selectors, SaRef::MEMBER);
    }
    if let Some(address) = own.v6_on(Side::Inside) {
        let everything = AddressRange::prefix_v6(Ipv6Addr::UNSPECIFIED, 0);
        let selectors = to(AddressRange::V6(address, address), everything);
        policies.insert_with_priority(u64::MAX - 1, selectors, SaRef::MEMBER);
    }
    policies
}

impl TablesKeeper {
    /// Creates the workers' security policy and forwarding tables without SAs or targets.
    pub(crate) fn new(config: &MemberConfig) -> Self {
        let configured = config.lookups().map(|it| it.tables.clone()).unwrap_or_default();
        let mut routing = Routing::default();
        routing.follow(config, 0);
        Self {
            spread: BTreeMap::new(),
            policies: own_policies(config),
            machine_routes: Arc::default(),
            routing,
            unresponsive: Unresponsive::default(),
            spi_mask: config.spi_mask(),
            newest: 0,
            held_back: Vec::new(),
            lingering: Lingering::default(),
            selectors: BTreeMap::new(),
            peers: SpiMap::default(),
            wide: BTreeSet::new(),
            ike_spis: IkeSpis::default(),
            proxied: Proxied::default(),
            identities: Identities::new(config.flow_seed),
            access: Access::new(Arc::clone(&configured.rules)),
            configured,
            unreviewed: VecDeque::new(),
            unlisted: Default::default(),
            reordering: None,
            review_due: Nanos::ZERO,
            balancer: Balancer::new(config),
            nat: NatKeeper::new(config),
            generation: 0,
            dirty: true,
            has_unpublished_sas: false,
            added_sas: 0,
            wave_pauses: 0,
            published: None,
        }
    }

    /// Applies a configuration change to the security policies and forwarding tables.
    pub(crate) fn follow(&mut self, config: &MemberConfig, state: &State, budget: &mut Budget) {
        self.configured = config.lookups().map(|it| it.tables.clone()).unwrap_or_default();
        // With few SAs, the first batch completes the change before the tables are published.
        let is_admitted = budget.admit_first(Walk::Policies, state.children().len());
        if !self.configured.to_reorder.is_empty() {
            self.begin_reordering(state);
            if is_admitted {
                self.reorder_some(state, budget);
            }
        }
        let affects_routes = self.routing.follow(config, state.bgp().received());
        self.lingering.end_all();
        self.follow_rules(state, affects_routes);
        if is_admitted {
            self.review_some_access(state, budget);
        }
        self.nat.follow(config, state, budget);
        self.balancer.follow(config);
        self.dirty = true;
    }

    /// Starts to reorder the security policies of the connections whose routing metric has changed.
    /// A reordering that is under way starts again and keeps its connections.
    fn begin_reordering(&mut self, state: &State) {
        let mut connections = self.reordering.take().map(|it| it.connections).unwrap_or_default();
        connections.extend(self.configured.to_reorder.iter().cloned());
        for held in &mut self.held_back {
            if let Some(child) = state.child(held.sa.spi) {
                held.metric = self.configured.metric(connection_of(child, state));
            }
        }
        self.reordering = Some(Reordering { connections, next: Bound::Unbounded });
    }

    /// Reorders the security policies of the next batch of Child SAs by their changed routing
    /// metric. After the last batch, the workers' tables are due to be published.
    fn reorder_some(&mut self, state: &State, budget: &mut Budget) {
        let Some(Reordering { connections, next }) = self.reordering.take() else { return };
        let (batch, next) = self.batch_from(next);
        budget.spend(batch.len());
        for child in batch.into_iter().filter_map(|spi| state.child(spi)) {
            if connections.contains(connection_of(child, state)) {
                self.replace_policy(child, state, self.access.shared_selectors(child));
            }
        }
        self.reordering = next.map(|next| Reordering { connections, next });
        self.dirty |= self.reordering.is_none();
    }

    /// Continues the previous active node's load balancing when this member takes over; see
    /// [`Balancer::begin_ownership`].
    pub(crate) fn begin_ownership(
        &mut self,
        now: Nanos,
        config: &MemberConfig,
        state: &State,
        weights: &[(u64, u32)],
        inherited: Arc<Placement>,
    ) {
        self.balancer.begin_ownership(now, config, state, weights, inherited);
        self.dirty = true;
    }

    /// Returns the rate limits for each SA of an IKE connection, if it has any.
    pub(crate) fn limits(&self, connection: &str) -> Option<Limits> {
        self.configured.limits.get(connection).copied()
    }

    /// Returns which existing flows stay with each target (backend) even if load balancing would
    /// now choose another, as last published to the workers.
    pub(crate) const fn retention(&self) -> &Retention {
        self.balancer.retention()
    }

    /// Returns the log events that publishing the workers' forwarding tables has produced.
    pub(crate) fn take_events(&mut self) -> Vec<MemberEvent> {
        self.balancer.take_events()
    }

    /// Returns the number of flows assigned to a target since this member became the owner.
    pub(crate) fn connections(&self, target: TargetId) -> u64 {
        self.balancer.connections(target)
    }

    /// Returns the SA for an outbound flow, according to the security policies that will next be
    /// published to the workers.
    pub(crate) fn policy(&self, flow: &Flow) -> Option<SaRef> {
        self.access
            .table()
            .policy(&self.policies, self.routing.table(), flow)
            .filter(|sa| *sa != SaRef::MEMBER)
    }

    /// Returns the SA pairs that protect the same traffic as `sa`, starting with `sa`.
    pub(crate) fn pairs_like(&self, state: &State, sa: SaRef) -> Vec<Spi> {
        let siblings = self.siblings(state);
        let others = siblings.group_of(sa).iter().map(|sibling| sibling.spi);
        std::iter::once(sa.spi).chain(others.filter(|spi| *spi != sa.spi)).collect()
    }

    /// Returns the backend that a new flow would get if all targets were in service, including
    /// those with weight 0. If some are not, this builds a table, which takes a millisecond or two.
    pub(crate) fn target_if_all_served(&self, config: &MemberConfig, flow: &Flow) -> Option<u64> {
        if let Some(at) = self.balancer.services().map.find(flow) {
            let service = config.services().get(at)?;
            let regular = || service.backends.iter().filter(|backend| !backend.is_backup);
            let hash = service.affinity.hash(flow, config.flow_seed, self.peer_identities());
            let position = rendezvous(hash, regular().map(|it| (it.target.0, it.weight.max(1))))?;
            return regular().nth(position).map(|backend| backend.id.0);
        }
        let targets = config.targets().iter().filter(|target| target.in_default_service);
        let all: Vec<(u64, u32)> =
            targets.map(|target| (target.id.0, target.weight.max(1))).collect();
        self.balancer.table_of(config, &all).lookup(self.affinity_hash(config, flow))
    }

    /// Returns the backend that a new flow to a service address gets.
    pub(crate) fn backend_of_new_flow(&self, config: &MemberConfig, flow: &Flow) -> Option<u64> {
        let (services, identities) = (self.balancer.services(), self.peer_identities());
        match services.map.find(flow) {
            Some(service) => services.balance(service, flow, config.flow_seed, identities),
            None if services.map.is_only_named(flow.addresses().1) => None,
            None => self.balancer.maglev().lookup(self.affinity_hash(config, flow)),
        }
    }

    fn peer_identities(&self) -> PeerIdentities<'_> {
        PeerIdentities { policies: self.identities.policies(), routes: self.routing.table() }
    }

    /// Returns the hash that selects a flow's row in the Maglev table.
    fn affinity_hash(&self, config: &MemberConfig, flow: &Flow) -> u64 {
        config.affinity().hash(flow, config.flow_seed, self.peer_identities())
    }

    /// Publishes to the workers whether an IKE SA exists, so that a packet flood cannot use up the
    /// rate limit for its messages.
    pub(crate) fn note_ike_sa(&mut self, spi: IkeSpi, exists: bool) {
        // A removal can wait for the next generation that is published anyway.
        self.dirty |= self.ike_spis.set(spi.0, exists) && exists;
    }

    /// Marks the workers' forwarding tables as changed, so that they are published again.
    pub(crate) fn mark_changed(&mut self) {
        self.dirty = true;
    }

    /// Adds a Child SA to the security policies. It is used for sending immediately, unless the
    /// peer may not know it yet. In that case it waits until the SA that it replaces is removed or
    /// it is [confirmed](Self::confirm).
    pub(crate) fn add(&mut self, child: &ChildRecord, state: &State, mask: u32) {
        // The policy depends on the peer's identity. It is added when the state is unlocked.
        if state.is_locked() {
            return;
        }
        let spi = child.parameters.inbound_spi;
        let sa = SaRef { worker: spi.outbound_worker(mask), spi };
        self.access.update(child, state, &self.configured.routes);
        self.unresponsive.update(spi, child.ike, state);
        self.review_tunnel(child, state);
        self.review_proxied(child, state);
        self.nat.update(child, state);
        let selectors = self.access.shared_selectors(child);
        // The peer's first packets on a mapped SA need its mapped selectors, and those on a
        // route-based SA need its site.
        if self.access.is_mapped(spi) || self.routing.tunnel_of(spi).is_some() {
            (self.has_unpublished_sas, self.wave_pauses) = (true, 0);
        }
        self.dirty |= self.has_unpublished_sas || self.access.has_unpublished_rules();
        self.added_sas = self.added_sas.saturating_add(1);
        let age = age_of(child);
        self.note_peer(child, &selectors, state);
        let connection = connection_of(child, state);
        if self.configured.per_worker.contains(connection) {
            self.spread.insert(spi, (age, sa));
        }
        let metric = self.configured.metric(connection);
        match child.replaces.filter(|_| !state.is_known_to_peer(child)) {
            Some(replaces) => self.held_back.push(HeldBack { replaces, sa, metric, selectors }),
            None => self.install_policy(sa, metric, Some(age), selectors),
        }
    }

    /// Records the identity behind a Child SA's addresses, and that the Child SAs of its IKE SA lead
    /// to one peer if they are for different networks. All of them get the IKE SA's current SPI,
    /// which a rekey may have changed. For a route-based SA, its site serves both purposes.
    fn note_peer(&mut self, child: &ChildRecord, selectors: &Arc<Selectors>, state: &State) {
        if self.routing.tunnel_of(child.parameters.inbound_spi).is_some() {
            return self.identities.remove(child.parameters.inbound_spi);
        }
        self.identities.add(child, age_of(child), selectors, state);
        if child.parameters.selectors.has_remote_networks() {
            self.wide.insert(child.parameters.inbound_spi);
        }
        if self.wide.is_empty() {
            return;
        }
        let all = || state.children_of(child.ike).filter_map(|other| state.child(other));
        if all().any(|it| it.parameters.selectors != child.parameters.selectors)
            && all().any(|it| it.parameters.selectors.has_remote_networks())
        {
            all().for_each(|it| self.peers.set(it.parameters.inbound_spi, Some(child.ike.0)));
        }
    }

    /// Installs the security policy of a Child SA, ordered by routing metric and age. Without an
    /// age, the SA takes precedence over all others with that metric.
    fn install_policy(
        &mut self,
        sa: SaRef,
        metric: u8,
        age: Option<u64>,
        selectors: Arc<Selectors>,
    ) {
        let age = age.unwrap_or_else(|| self.newest.saturating_add(1));
        self.newest = self.newest.max(age);
        self.insert_policy(place(metric, age), selectors, sa);
        (self.dirty, self.has_unpublished_sas) = (true, true);
    }

    fn insert_policy(&mut self, place: u64, selectors: Arc<Selectors>, sa: SaRef) {
        let place = if self.unresponsive.contains(sa.spi) { place } else { place | RESPONSIVE };
        if !self.routing.add_sender(place, &selectors, sa) {
            self.policies.insert_with_priority(place, Arc::clone(&selectors), sa);
        }
        self.selectors.insert(sa.spi, selectors);
    }

    /// Stops sending on a Child SA, and returns whether it was in use.
    fn remove_policy(&mut self, spi: Spi) -> bool {
        let Some(selectors) = self.selectors.remove(&spi) else { return false };
        self.policies.remove(&selectors, |sa| sa.spi == spi);
        self.routing.remove_sender(spi);
        true
    }

    /// Starts sending on a new Child SA that was held back after a rekey, because the peer has now
    /// used it.
    pub(crate) fn confirm(&mut self, spi: Spi) {
        self.use_held_back(|held| held.sa.spi == spi);
    }

    /// Starts sending on the Child SA that replaces the Child SA `old`, which can no longer send.
    pub(crate) fn release(&mut self, old: Spi) {
        self.use_held_back(|held| held.replaces == old);
        self.wave_pauses = 0;
    }

    fn use_held_back(&mut self, which: impl Fn(&HeldBack) -> bool) {
        for held in self.held_back.extract_if(.., |held| which(held)).collect::<Vec<_>>() {
            self.install_policy(held.sa, held.metric, None, held.selectors);
        }
    }

    /// Removes Child SAs from the security policies.
    pub(crate) fn remove(&mut self, gone: &BTreeSet<Spi>, state: &State, mask: u32) {
        self.held_back.retain(|held| !gone.contains(&held.sa.spi));
        for held in &mut self.held_back {
            if gone.contains(&held.replaces)
                && let Some(competing_sa) = competing_sa(held, &self.selectors, state, mask)
            {
                held.replaces = competing_sa;
            }
        }
        self.use_held_back(|held| gone.contains(&held.replaces));
        for spi in gone {
            if self.is_lingering(*spi) {
                self.remove_policy(*spi);
            } else {
                self.forget(*spi);
            }
        }
        self.dirty = true;
    }

    fn forget(&mut self, spi: Spi) {
        self.remove_policy(spi);
        self.spread.remove(&spi);
        self.lingering.forget(spi);
        self.wide.remove(&spi);
        self.proxied.set(spi, Vec::new());
        self.peers.set(spi, None);
        self.identities.remove(spi);
        self.access.remove(spi);
        self.nat.remove(spi);
        self.unresponsive.remove(spi);
        self.routing.remove(spi);
    }

    /// Returns the groups of Child SAs that protect the same traffic of the same peer on different
    /// workers. Each group has the newest SA of each worker.
    fn siblings(&self, state: &State) -> Siblings {
        let mut families: BTreeMap<IkeSpi, Vec<(&Selectors, Vec<SaRef>)>> = BTreeMap::new();
        let mut spread: Vec<&(u64, SaRef)> = self.spread.values().collect();
        spread.sort_unstable_by_key(|(order, _)| Reverse(*order));
        for (_, sa) in spread {
            // An SA that is held back has no selectors here yet.
            let Some((selectors, child)) = self.selectors.get(&sa.spi).zip(state.child(sa.spi))
            else {
                continue;
            };
            let of_peer = families.entry(child.ike).or_default();
            match of_peer.iter_mut().find(|(known, _)| *known == &**selectors) {
                Some((_, family)) if family.iter().any(|other| other.worker == sa.worker) => {}
                Some((_, family)) => family.push(*sa),
                None => of_peer.push((selectors, vec![*sa])),
            }
        }
        let mut siblings = Siblings::default();
        let families = families.into_values().flatten().map(|(_, family)| family);
        families.filter(|family| family.len() > 1).for_each(|family| siblings.insert(family));
        siblings
    }

    /// Schedules the security policies of all old and new SAs to be rebuilt after the replicated
    /// state was replaced.
    fn reload(&mut self, state: &State) {
        std::mem::take(&mut self.held_back).into_iter().for_each(|held| self.forget(held.sa.spi));
        self.routing.reload();
        self.nat.reload(state);
        self.balancer.reload();
        (self.ike_spis, self.unreviewed) = Default::default();
        self.unlisted = (Relisting::START, Relisting::START);
        self.list_some(state);
    }

    fn list_some(&mut self, state: &State) {
        let children = |last| state.children_after(last).map(|it| it.parameters.inbound_spi);
        self.unreviewed.extend(self.unlisted.0.next_batch(&self.selectors, children).concat());
        let ike_sas = |last| state.ike_sas_after(last).map(|(spi, _)| spi);
        for spi in self.unlisted.1.next_batch(&BTreeMap::<_, ()>::new(), ike_sas).concat() {
            self.ike_spis.set(spi.0, true);
        }
    }

    const fn is_listed(&self) -> bool {
        self.unlisted.0.is_done() && self.unlisted.1.is_done()
    }

    /// Returns whether the security policies match the replicated SA records.
    pub(crate) fn is_complete(&self) -> bool {
        self.is_listed() && self.unreviewed.is_empty()
    }

    /// Returns when the next batch of security policies is due to be rebuilt or reordered.
    pub(crate) fn reload_due(&self) -> Option<Nanos> {
        let is_sweeping = self.reordering.is_some() || self.access.is_sweeping();
        (!self.is_complete() || is_sweeping).then_some(self.review_due)
    }

    /// Rebuilds or reorders the next batch of security policies. Nobody uses the
    /// policies of a standby, so they are published to the workers once, after the last batch.
    pub(crate) fn reload_some(&mut self, cx: &mut Context, now: Nanos) {
        let (state, budget) = (cx.replica.state(), &mut cx.budget);
        self.review_due = now.plus_ms(limits::WARM_PAUSE_MS);
        if self.is_complete() {
            self.review_some_access(state, budget);
            return self.reorder_some(state, budget);
        }
        let dirty = self.dirty;
        self.list_some(state);
        budget.spend(self.unreviewed.len().min(limits::REVIEW_POLICIES_PER_ROUND));
        self.review(limits::REVIEW_POLICIES_PER_ROUND, state, self.spi_mask);
        self.dirty = dirty || self.is_complete();
    }

    /// Rebuilds all outdated security policies from the replicated SA records at once instead of in
    /// batches, because they are needed now.
    pub(crate) fn reload_rest(&mut self, state: &State, mask: u32) {
        while !self.is_listed() {
            self.list_some(state);
            self.dirty = true;
        }
        self.review(usize::MAX, state, mask);
    }

    fn review(&mut self, most: usize, state: &State, mask: u32) {
        let count = self.unreviewed.len().min(most);
        for spi in self.unreviewed.drain(..count).collect::<Vec<_>>() {
            let child = state.child(spi);
            self.review_access(spi, state);
            let known = self.selectors.get(&spi);
            let stands = child.zip(known);
            let stands =
                stands.is_some_and(|(child, known)| *self.access.selectors(child) == **known);
            if stands || self.held_back.iter().any(|held| held.sa.spi == spi) {
                continue;
            }
            self.dirty |= self.remove_policy(spi);
            self.spread.remove(&spi);
            match child {
                Some(child) => self.add(child, state, mask),
                None => self.forget(spi),
            }
        }
    }

    /// Applies the next batch of route changes.
    pub(crate) fn advance_routes(&mut self, cx: &mut Context, now: Nanos) {
        let are_classified = self.is_complete() && !self.access.is_sweeping();
        self.dirty |= self.routing.advance(now, cx.replica.state(), &mut cx.budget, are_classified);
    }

    /// Returns whether the forwarding tables published to the workers include every Child SA that
    /// should be used for sending.
    pub(crate) const fn published_all_active_sas(&self) -> bool {
        !self.has_unpublished_sas
    }

    /// Returns whether the forwarding tables have been published to the workers at least once.
    pub(crate) fn is_published(&self) -> bool {
        self.published.is_some()
    }

    /// Returns the time at which [`Self::publish`] next has new forwarding tables for the workers.
    pub(crate) fn due(&self) -> Option<Nanos> {
        let policies = u64::try_from(self.policies.len()).unwrap_or(u64::MAX);
        let times = 1u64.saturating_add(policies / limits::PUBLISH_POLICIES);
        let times = times.max(self.wave_pauses);
        // New rules do not wait, so that no SA is installed before the rules of its connection.
        let times = if self.access.has_unpublished_rules() { 0 } else { times };
        let pause_ms = limits::PUBLISH_PAUSE_MS.saturating_mul(times);
        let pause = |published: Nanos| published.plus_ms(pause_ms);
        let changed = (self.dirty || self.nat.is_changed()).then_some(Nanos::ZERO);
        let earliest = self.published.map_or(Nanos::ZERO, pause);
        let changed = changed.or(self.lingering.due()).map(|due| due.max(earliest));
        let ends = self.balancer.timers();
        changed.into_iter().chain(ends.filter(|end| Some(*end) > self.published)).min()
    }

    /// Returns the next generation of the workers' forwarding tables, or `None` on a witness (a
    /// member that only votes).
    pub(crate) fn publish(
        &mut self,
        cx: &Context,
        networks: &Networks,
        succession: &Succession,
        targets: &Targets,
        now: Nanos,
        unix_s: u64,
    ) -> Option<Arc<Tables>> {
        let (config, state) = (&cx.config, cx.replica.state());
        let traffic = config.traffic.as_ref()?;
        (self.dirty, self.has_unpublished_sas) = (false, false);
        self.wave_pauses = std::mem::take(&mut self.added_sas).min(limits::PUBLISH_WAVE_PAUSES_MAX);
        let access = self.access.publish(self.routing.is_settled());
        // Without rules, the next tables take the workers back to their fastest path.
        let next = self.access.table();
        self.dirty |= access.is_enforced() != next.is_enforced()
            || access.checks_selectors() != next.checks_selectors()
            || access.has_wide_sas() != next.has_wide_sas();
        self.published = Some(now);
        self.generation = self.generation.saturating_add(1);
        let Traffic { addresses, port_macs: stations, own, ike, tunnel, .. } = traffic;
        let mut leased = self.proxied.addresses();
        let nat = addresses.nat.addresses.iter().map(|it| (*it).into());
        nat.filter(|it| !own.has(Side::Inside, *it)).for_each(|it| leased.set(it, true));
        Some(Arc::new(Tables {
            generation: self.generation,
            common: addresses.common,
            inside: addresses.inside,
            service: addresses.service,
            v6: addresses.v6,
            more_services: Arc::clone(&addresses.more_services),
            mapped_ports: Arc::clone(&addresses.mapped_ports),
            inside_routes: InsideRoutes {
                leased,
                ..networks.inside_routes(addresses, succession.other_inside_addresses())
            },
            outside_mac: traffic.floating_macs(Side::Outside)[0],
            inside_mac: traffic.floating_macs(Side::Inside)[0],
            virtual_router: traffic.virtual_router.map(|id| {
                let [_, v6] = VirtualRouter::macs(id);
                VirtualRouter { ports: *stations, v6 }
            }),
            outside_prefix: addresses.outside_prefix,
            gateway: addresses.gateway,
            outside_v6: addresses.outside_v6,
            further_commons: Arc::clone(&addresses.further_commons),
            nat_traversal_port: ike.nat_traversal_port,
            spd: self.policies.clone(),
            routes: self.routing.publish(),
            bgp_neighbours: cx.config.inside_neighbors().iter().map(|it| it.address).collect(),
            on_demand: Arc::clone(&self.configured.awaited),
            identities: self.identities.policies().clone(),
            siblings: self.siblings(state),
            peers: self.peers.clone(),
            access,
            targets: self.balancer.review(cx, &networks.inside, targets, now, unix_s),
            services: self.balancer.services().clone(),
            versions: Versions::default(),
            neighbours: networks.outside.known(),
            path_mtus: networks.paths.mtus(),
            flow_seed: config.flow_seed,
            tunnel: *tunnel,
            members: succession.other_port_macs(),
            member: *own,
            host: host::table(
                cx,
                &self.configured,
                &self.machine_routes,
                self.routing.learned(),
                succession,
            ),
            ike_spis: self.ike_spis.clone(),
            nat: self.nat.publish(),
            shards: networks.shards.table(config),
        }))
    }
}

impl Subscriber for TablesKeeper {
    fn on_config_replaced(&mut self, cx: &mut Context, _: Nanos, _: &NewConfig<'_>) {
        self.follow(&cx.config, cx.replica.state(), &mut cx.budget);
    }

    fn on_state_replaced(&mut self, cx: &mut Context, _: Nanos) {
        self.reload(cx.replica.state());
    }
}

/// Returns a Child SA's rank in creation order, which is the same on every member. SAs from the
/// snapshot of an earlier release have no recorded order and rank as the oldest.
fn age_of(child: &ChildRecord) -> u64 {
    // The number of distinct ranks within one log entry, which is more than a peer can have SAs.
    const IN_ENTRY_MAX: u64 = (1 << 12) - 1;
    let (entry, in_entry) = (child.order >> 16, child.order & u64::from(u16::MAX));
    match child.order {
        0 => child.parameters.inbound_spi.get().into(),
        // Leave gaps for SAs that come into use later than they were created.
        _ => (1 << u32::BITS) + (entry << 16 | in_entry.min(IN_ENTRY_MAX) << 4),
    }
}

/// Returns a security policy's priority among those for the same addresses: by metric, then by age.
/// The age field has room for 2^39 log entries.
const fn place(metric: u8, age: u64) -> u64 {
    const AGES: u64 = (1 << 55) - 1;
    ((u8::MAX - metric) as u64) << 55 | if age < AGES { age } else { AGES }
}
