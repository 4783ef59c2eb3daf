//! Maintains the workers' lookup tables and publishes them.

mod access_review;
mod connections;
mod direct;
mod host;
mod lingering;
mod on_link;
mod policies;
mod slots;
mod steering;

pub(crate) use connections::ConnectionTables;
pub(crate) use slots::{Sender, Slots};

use crate::census::Census;
use crate::config::{MemberConfig, Traffic};
use crate::context::Context;
use crate::event::MemberEvent;
use crate::limits;
use crate::liveness::Unresponsive;
use crate::nat::table::NatKeeper;
use crate::networks::Networks;
use crate::networks::access::{Access, Change, connection_of};
use crate::networks::balancing::Balancer;
use crate::networks::identities::Identities;
use crate::networks::proxy::Proxied;
use crate::replacement::{NewConfig, Relisting, Subscriber};
use crate::routing::Routing;
use crate::scheduler::{Budget, Walk};
use crate::succession::Succession;
use crate::targets::Targets;
use crate::targets::retention::Retention;
use direct::DirectTables;
use holdfast_cluster::{ChildRecord, IkeSpi, Mutation, State, TargetId, level, mutated};
use holdfast_datapath::{
    Identities as PeerIdentities, IkeSpis, InsideRoutes, Placement, SaRef, SlotMap, Tables,
    TunnelRules, Versions, VirtualRouter,
};
use holdfast_ipsec::{AddressRange, Limits, SaSlot, Selectors, Spd, Spi, TrafficSelector};
use holdfast_maglev::rendezvous;
use holdfast_packet::{Flow, Nanos, Side};
use lingering::Lingering;
use policies::{HeldBack, age_of};
use std::collections::{BTreeSet, VecDeque};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::ops::Bound;
use std::sync::Arc;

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
    /// The counts of SAs, which are rebuilt with the policies after a snapshot.
    pub(crate) census: Census,
    pub(super) machine_routes: Arc<holdfast_datapath::MachineRoutes>,
    pub(crate) slots: Slots,
    is_witness: bool,
    /// The [creation rank](age_of) of the newest Child SA that has a security policy.
    newest: u64,
    /// Child SAs created by a peer's rekey. Traffic stays on the old SA until the peer is known to
    /// have the new SA. The list is short, because the peer's next message clears an entry.
    held_back: Vec<HeldBack>,
    lingering: Lingering,
    peers: SlotMap<u64>,
    ike_spis: IkeSpis,
    proxied: Proxied,
    identities: Identities,
    access: Access,
    /// The configured connections' options that affect the workers' forwarding tables.
    configured: ConnectionTables,
    direct: DirectTables,
    /// The Child SAs whose remote traffic selectors cover whole networks. Without such an SA, no
    /// source address check asks which SAs lead to one peer.
    wide: BTreeSet<Spi>,
    /// The Child SAs of the connections that have the option `per_worker`.
    spread: BTreeSet<Spi>,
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
    /// The feature level whose defaults the tables have.
    level: u32,
    dirty: bool,
    /// Whether a Child SA has come into use since the forwarding tables were last published to the
    /// workers.
    has_unpublished_sas: bool,
    /// The number of slots that were filled since the last publication.
    added_sas: u64,
    /// The minimum number of pauses before the next publication, which grows in a wave of new SAs.
    /// It is 0 if packets may be lost until that publication.
    wave_pauses: u64,
    published: Option<Nanos>,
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
            spread: BTreeSet::new(),
            policies: own_policies(config),
            machine_routes: Arc::default(),
            routing,
            unresponsive: Unresponsive::default(),
            census: Census::default(),
            slots: Slots::new(config.worker_layout()),
            is_witness: config.is_witness(),
            newest: 0,
            held_back: Vec::new(),
            lingering: Lingering::default(),
            peers: SlotMap::default(),
            wide: BTreeSet::new(),
            ike_spis: IkeSpis::default(),
            proxied: Proxied::default(),
            identities: Identities::new(config.flow_seed),
            access: Access::new(Arc::clone(&configured.rules)),
            configured,
            direct: DirectTables::of(config),
            unreviewed: VecDeque::new(),
            unlisted: Default::default(),
            reordering: None,
            review_due: Nanos::ZERO,
            balancer: Balancer::new(config),
            nat: NatKeeper::new(config),
            generation: 0,
            level: level::LEVEL,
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
        self.nat.follow(config, state, &self.slots, budget);
        self.balancer.follow(config);
        self.direct = DirectTables::of(config);
        self.dirty = true;
    }

    /// Starts to reorder the security policies of the connections whose routing metric has changed.
    /// A reordering that is under way starts again and keeps its connections.
    fn begin_reordering(&mut self, state: &State) {
        let mut connections = self.reordering.take().map(|it| it.connections).unwrap_or_default();
        connections.extend(self.configured.to_reorder.iter().cloned());
        for held in &mut self.held_back {
            if let Some(child) = state.child(held.spi) {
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
                self.replace_policy(child, state);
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
        let others = siblings.group_of(sa).iter().filter(|sibling| **sibling != sa);
        std::iter::once(&sa).chain(others).filter_map(|it| self.slots.sender(it.slot)).collect()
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

    /// Has the tables published again if the cluster's feature level has changed.
    pub(crate) fn follow_level(&mut self, level: u32) {
        self.dirty |= self.level != level;
        self.level = level;
    }

    /// Marks the workers' forwarding tables as changed, so that they are published again.
    pub(crate) fn mark_changed(&mut self) {
        self.dirty = true;
    }

    /// Returns the slot of a recorded Child SA, which it keeps for as long as this member knows it.
    pub(crate) fn slot_for(&mut self, child: &ChildRecord, state: &State) -> SaSlot {
        if self.slots.is_outdated(child) {
            self.forget(child.parameters.inbound_spi);
        }
        self.slots.assign(child, state)
    }

    /// Adds a Child SA to the security policies. It is used for sending immediately, unless the
    /// peer may not know it yet. In that case it waits until the SA that it replaces is removed or
    /// it is [confirmed](Self::confirm). Returns whether this has changed the connection or the mapped
    /// prefixes of earlier SAs in its slot, in which their own review would then find no change.
    pub(crate) fn add(&mut self, child: &ChildRecord, state: &State) -> bool {
        // The policy depends on the peer's identity. It is added when the state is unlocked.
        if state.is_locked() {
            return false;
        }
        let (spi, slot) = (child.parameters.inbound_spi, self.slot_for(child, state));
        let change = self.access.update(child, slot, state, &self.configured.routes);
        self.unresponsive.update(child, state, &self.configured);
        self.review_tunnel(child, slot, state);
        self.review_proxied(child, slot, state);
        self.nat.update(child, slot, state);
        if self.slots.set_selectors(slot, self.access.shared_selectors(child, slot)) {
            // The peer's first packets on a mapped SA need its mapped selectors, and those on a
            // route-based SA need its site.
            if self.access.is_mapped(slot) || self.routing.tunnel_of(spi).is_some() {
                (self.has_unpublished_sas, self.wave_pauses) = (true, 0);
            }
            self.added_sas = self.added_sas.saturating_add(1);
        }
        self.note_peer(child, slot, state);
        let affects_others = change != Change::Nothing && self.slots.sharing_with(spi).len() > 1;
        if affects_others {
            self.apply_change(spi, slot, state);
        }
        self.dirty |= self.has_unpublished_sas || self.access.has_unpublished_rules();
        let connection = connection_of(child, state);
        if self.configured.per_worker.contains(connection) {
            self.spread.insert(spi);
        }
        let metric = self.configured.metric(connection);
        match child.replaces.filter(|_| !state.is_known_to_peer(child)) {
            Some(replaces) => self.held_back.push(HeldBack { replaces, spi, metric }),
            None => self.install_policy(spi, metric, Some(age_of(child))),
        }
        affects_others
    }

    /// Records the identity behind a Child SA's addresses, and that the Child SAs of its IKE SA lead
    /// to one peer if they are for different networks. All of them get the IKE SA's current SPI,
    /// which a rekey may have changed. For a route-based SA, its site serves both purposes.
    fn note_peer(&mut self, child: &ChildRecord, slot: SaSlot, state: &State) {
        let spi = child.parameters.inbound_spi;
        let selectors =
            self.slots.selectors(slot).filter(|_| self.routing.tunnel_of(spi).is_none());
        let Some(selectors) = selectors else { return self.identities.remove(spi) };
        self.identities.add(child, age_of(child), selectors, state);
        if child.parameters.selectors.has_remote_networks() {
            self.wide.insert(spi);
        }
        if self.wide.is_empty() {
            return;
        }
        let all = || state.children_of(child.ike).filter_map(|other| state.child(other));
        if all().any(|it| it.parameters.selectors != child.parameters.selectors)
            && all().any(|it| it.parameters.selectors.has_remote_networks())
        {
            let slots = all().filter_map(|it| self.slots.of(it.parameters.inbound_spi));
            slots.for_each(|slot| self.peers.set(slot, Some(child.ike.0)));
        }
    }

    /// Removes Child SAs from the security policies.
    pub(crate) fn remove(&mut self, gone: &BTreeSet<Spi>) {
        self.release_successors(gone);
        for spi in gone {
            if self.is_lingering(*spi) {
                self.remove_policy(*spi);
            } else {
                self.forget(*spi);
            }
        }
    }

    fn forget(&mut self, spi: Spi) {
        self.remove_policy(spi);
        self.spread.remove(&spi);
        self.lingering.forget(spi);
        self.wide.remove(&spi);
        self.dirty |= self.proxied.set(spi, Vec::new());
        self.identities.remove(spi);
        self.nat.remove(spi);
        self.unresponsive.remove(spi);
        self.routing.remove(spi);
        let Some(slot) = self.slots.release(spi) else { return };
        self.peers.set(slot, None);
        self.access.remove(slot);
        self.nat.set_translation(slot, None);
        self.routing.vacate(slot);
        self.dirty = true;
        if self.is_witness {
            self.slots.recycle();
        }
    }

    /// Schedules the security policies of all old and new SAs to be rebuilt after the replicated
    /// state was replaced.
    fn reload(&mut self, state: &State) {
        std::mem::take(&mut self.held_back).into_iter().for_each(|held| self.forget(held.spi));
        self.routing.reload();
        self.nat.reload(state);
        self.balancer.reload();
        (self.ike_spis, self.unreviewed) = Default::default();
        self.unlisted = (Relisting::START, Relisting::START);
        self.list_some(state);
    }

    fn list_some(&mut self, state: &State) {
        let children = |last| state.children_after(last).map(|it| it.parameters.inbound_spi);
        self.unreviewed.extend(self.unlisted.0.next_batch(self.slots.pairs(), children).concat());
        let ike_sas = |last| state.ike_sas_after(last).map(|(spi, _)| spi);
        for spi in self.unlisted.1.next_batch(self.census.ike_sas(), ike_sas).concat() {
            self.ike_spis.set(spi.0, state.ike_sa(spi).is_some());
            self.census.note_ike_sa(spi, state);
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
        self.review(limits::REVIEW_POLICIES_PER_ROUND, state);
        self.dirty = dirty || self.is_complete();
    }

    /// Rebuilds all outdated security policies from the replicated SA records at once instead of in
    /// batches, because they are needed now.
    pub(crate) fn reload_rest(&mut self, state: &State) {
        while !self.is_listed() {
            self.list_some(state);
            self.dirty = true;
        }
        self.review(usize::MAX, state);
    }

    fn review(&mut self, most: usize, state: &State) {
        let count = self.unreviewed.len().min(most);
        for spi in self.unreviewed.drain(..count).collect::<Vec<_>>() {
            self.census.note_child(spi, state);
            let Some(child) = state.child(spi) else {
                self.forget(spi);
                continue;
            };
            let slot = self.slot_for(child, state);
            self.review_access(spi, state);
            let known = self.slots.selectors(slot).filter(|_| self.slots.may_send(spi));
            let stands = known.is_some_and(|known| *self.access.selectors(child, slot) == **known);
            if !stands && self.held_back.iter().all(|held| held.spi != spi) {
                self.remove_policy(spi);
                self.spread.remove(&spi);
                self.add(child, state);
            }
        }
    }

    /// Applies the next batch of route changes.
    pub(crate) fn advance_routes(&mut self, cx: &mut Context, now: Nanos) {
        let are_classified = self.is_complete() && !self.access.is_sweeping();
        self.dirty |= self.routing.advance(now, cx.replica.state(), &mut cx.budget, are_classified);
    }

    /// Returns whether every Child SA that should be used for sending is published and activated.
    pub(crate) fn published_all_active_sas(&self) -> bool {
        !self.has_unpublished_sas && !self.slots.has_new_senders()
    }

    /// Returns whether the workers' tables may still lead to a deleted Child SA.
    pub(crate) const fn are_outdated(&self) -> bool {
        self.dirty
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
        let changed = changed.map(|due| due.max(earliest));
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
        let direct = self.direct.publish(&mut leased);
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
                learned: self.routing.learned().clone(),
                ..networks.inside_routes(
                    traffic,
                    cx.level(),
                    &self.machine_routes,
                    succession.other_inside_addresses(),
                )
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
            tunnel: match cx.level() {
                _ if mutated(Mutation::PeersMeetAtRouter) => {
                    TunnelRules { peers_via_router: true, ..*tunnel }
                }
                _ if mutated(Mutation::NatBypassed) => {
                    TunnelRules { allows_nat_bypass: true, ..*tunnel }
                }
                level::SAFE_DEFAULTS.. => *tunnel,
                _ => TunnelRules { peers_via_router: true, allows_nat_bypass: true, ..*tunnel },
            },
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
            direct,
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
