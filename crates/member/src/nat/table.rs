//! Keeps the workers' NAT table in line with the configuration and the replicated state.

use super::allocation::SteeredWorker;
use super::sites::has_several_hosts;
use crate::Connection;
use crate::config::{Delivery, MemberConfig, NatConfig};
use crate::context::Context;
use crate::limits;
use crate::networks::access::connection_of;
use crate::networks::tables::Slots;
use crate::replacement::Relisting;
use crate::scheduler::{Budget, Walk};
use crate::settings::prepare::Lookups;
use holdfast_api::Problem;
use holdfast_cluster::limits::NAT_BLOCK_PORTS;
use holdfast_cluster::{BlockSet, ChildRecord, NatHolding, State};
use holdfast_datapath::{DirectUsage, NatBlock, NatPeer, NatTable, NatUsage, SkippedPorts};
use holdfast_ipsec::{SaSlot, Spi, WorkerLayout};
use holdfast_packet::{Nanos, udp};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::sync::Arc;

const _: () = assert!(NAT_BLOCK_PORTS == holdfast_datapath::NAT_BLOCK_PORTS);

/// The number of port blocks after which a batch of the table's rebuild ends.
const BLOCKS_PER_REVIEW: usize = 128;

/// Returns the block with this number.
pub(super) const fn block(address: Ipv4Addr, number: u32) -> NatBlock {
    NatBlock { address, first_port: (number as u16).wrapping_mul(NAT_BLOCK_PORTS) }
}

/// Returns the blocks that lie wholly within `ports` and contain none of the `reserved` ports.
pub(super) fn blocks_within(ports: &RangeInclusive<u16>, reserved: &[u16]) -> BlockSet {
    let (size, mut blocks) = (u32::from(NAT_BLOCK_PORTS), BlockSet::default());
    let numbers = u32::from(*ports.start()).div_ceil(size)..(u32::from(*ports.end()) + 1) / size;
    numbers.for_each(|number| blocks.set(number, true));
    reserved.iter().for_each(|port| blocks.set(u32::from(*port) / size, false));
    blocks
}

/// The options that affect NAT.
#[derive(Debug, Default)]
struct Options {
    lookups: Arc<Lookups>,
    /// Whether any connection or target uses stateful NAT.
    is_on: bool,
    has_targets: bool,
    addresses: Vec<Ipv4Addr>,
    /// The NAT addresses for direct clients.
    direct: Vec<Ipv4Addr>,
    /// This machine's own addresses, whose other ports belong to the kernel.
    own: [Option<Ipv4Addr>; 2],
    host_blocks: BlockSet,
    blocks: BlockSet,
}

impl Options {
    fn of(config: &MemberConfig) -> Option<Self> {
        let traffic = config.traffic.as_ref()?;
        let mut reserved =
            vec![udp::PORT_IKE, udp::PORT_NAT_TRAVERSAL, traffic.ike.nat_traversal_port];
        reserved.extend(traffic.addresses.probe_port());
        let has_targets = traffic.targets.iter().any(|it| it.delivery == Delivery::Nat);
        Some(Self {
            lookups: Arc::clone(&traffic.lookups),
            is_on: has_targets || traffic.lookups.tables.has_stateful_nat,
            has_targets,
            addresses: traffic.nat_addresses().to_vec(),
            direct: traffic.direct_nat_addresses().into_iter().collect(),
            own: traffic.own.v4,
            host_blocks: blocks_within(&traffic.addresses.nat.host_ports, &reserved),
            blocks: blocks_within(&NatConfig::FLOATING_PORTS, &reserved),
        })
    }
}

/// Returns whether a connection's own options need NAT ports.
pub(crate) fn is_stateful(connection: &Connection) -> bool {
    connection.source_nat.is_on() || !connection.local_maps.many_to_one().is_empty()
}

/// A change in a holder's tunnels or ports that the owner must act on.
#[derive(Debug, Clone, Copy)]
pub(super) enum Activity {
    /// A tunnel with source NAT or NAT delivery has no ports yet.
    Login(u64),
    /// The holder's ports have changed, or its last tunnel has ended.
    Changed(u64),
}

/// The workers' NAT table, which every full member keeps up to date.
#[derive(Debug, Default)]
pub(crate) struct NatKeeper {
    table: NatTable,
    options: Options,
    is_witness: bool,
    layout: WorkerLayout,
    /// The blocks of the machine's own address whose ports the machine uses up.
    skipped_blocks: BlockSet,
    peers: BTreeMap<Spi, (SaSlot, NatPeer)>,
    /// The Child SAs of each holder.
    tunnels: BTreeMap<u64, Vec<Spi>>,
    /// The holder of each block in the table.
    holders: BTreeMap<NatBlock, u64>,
    /// The blocks in the table by holder.
    installed: BTreeMap<u64, BTreeSet<NatBlock>>,
    /// The holders whose blocks may differ from the replicated state.
    unreviewed: VecDeque<u64>,
    unlisted: Relisting<u64>,
    /// The last Child SA that a sweep after a configuration change has reached.
    sweep: Option<Option<Spi>>,
    review_due: Nanos,
    /// The index of a log entry with which a member has all blocks of this table.
    index: u64,
    is_changed: bool,
    /// The changes that the owner has yet to look at. A standby does not record them.
    activity: Option<Vec<Activity>>,
}

impl NatKeeper {
    pub(crate) fn new(config: &MemberConfig) -> Self {
        let options = Options::of(config).unwrap_or_default();
        let mut table = NatTable::default();
        table.set_seed(config.flow_seed);
        table.set_direct(&options.direct);
        let (is_witness, layout) = (config.is_witness(), config.worker_layout());
        Self { table, options, is_witness, layout, ..Self::default() }
    }

    /// Starts to apply a new configuration to all Child SAs.
    pub(crate) fn follow(
        &mut self,
        config: &MemberConfig,
        state: &State,
        slots: &Slots,
        budget: &mut Budget,
    ) {
        self.options = Options::of(config).unwrap_or_default();
        self.is_changed |= self.table.set_direct(&self.options.direct);
        self.sweep = (self.options.is_on || !self.peers.is_empty()).then_some(None);
        if self.review_due().is_some() && budget.admit_first(Walk::Nat, state.children().len()) {
            self.review(state, slots, budget);
        }
    }

    /// Starts to rebuild the blocks after the replicated state was replaced.
    pub(crate) fn reload(&mut self, state: &State) {
        (self.unreviewed, self.unlisted) = (VecDeque::new(), Relisting::START);
        self.list_some(state);
    }

    fn list_some(&mut self, state: &State) {
        let holders = |last| state.nat().after(last).map(|holding| holding.holder);
        self.unreviewed.extend(self.unlisted.next_batch(&self.installed, holders).concat());
    }

    /// Leaves the ports that the machine uses on its own address to the machine.
    pub(crate) fn skip(&mut self, own: Ipv4Addr, ports: &Arc<SkippedPorts>) {
        if self.table.skipped(own) != Some(ports) {
            self.table.skip(own, ports);
            (self.skipped_blocks, self.is_changed) = (BlockSet::default(), true);
            for first in ports.whole_blocks() {
                self.skipped_blocks.set((first / NAT_BLOCK_PORTS).into(), true);
            }
        }
    }

    pub(crate) fn review_due(&self) -> Option<Nanos> {
        (self.sweep.is_some() || !self.is_complete()).then_some(self.review_due)
    }

    pub(crate) fn review_some(&mut self, cx: &mut Context, slots: &Slots, now: Nanos) {
        self.review_due = now.plus_ms(limits::WARM_PAUSE_MS);
        self.review(cx.replica.state(), slots, &mut cx.budget);
    }

    /// Finishes the rebuild at once, because an owner must not use a block of an earlier holder.
    pub(super) fn review_rest(&mut self, state: &State) {
        while !self.unlisted.is_done() {
            self.list_some(state);
        }
        while let Some(holder) = self.unreviewed.pop_front() {
            self.on_ports_changed(holder, state);
        }
    }

    fn review(&mut self, state: &State, slots: &Slots, budget: &mut Budget) {
        self.list_some(state);
        let mut blocks = 0;
        while blocks < BLOCKS_PER_REVIEW
            && let Some(holder) = self.unreviewed.pop_front()
        {
            // The first block of an address brings the address's index, which takes as long as a batch.
            let mut new = state.nat().in_use(holder);
            if new.any(|range| !self.has_blocks_of(range.address.into())) {
                blocks = BLOCKS_PER_REVIEW;
            }
            self.on_ports_changed(holder, state);
            blocks += self.installed.get(&holder).map_or(1, BTreeSet::len);
        }
        budget.spend(blocks * limits::REVIEW_POLICIES_PER_ROUND / BLOCKS_PER_REVIEW);
        if let Some(last) = self.sweep.take() {
            for child in state.children_after(last).take(limits::REVIEW_POLICIES_PER_ROUND) {
                budget.spend(1);
                let spi = child.parameters.inbound_spi;
                slots.of(spi).into_iter().for_each(|slot| self.update(child, slot, state));
                self.sweep = Some(Some(spi));
            }
        }
    }

    /// Gives a Child SA the translation of the connection that it belongs to now.
    pub(crate) fn update(&mut self, child: &ChildRecord, slot: SaSlot, state: &State) {
        let spi = child.parameters.inbound_spi;
        let connection = self.options.is_on.then(|| self.connection(child, state)).flatten();
        if !self.options.is_on
            || connection.is_some_and(|it| !is_stateful(it)) && !self.options.has_targets
        {
            self.remove(spi);
            return self.set_translation(slot, None);
        }
        // An SA whose connection is gone is about to move or to end.
        let Some(connection) = connection else { return };
        let before = self.peers.get(&spi).map(|(_, peer)| *peer);
        let holder = state.sessions().holder_of(child.ike);
        let holder = holder.or(self.table.peer(slot).map(|it| it.holder)).unwrap_or(child.ike.0);
        let held = || {
            let ranges = state.nat().in_use(holder);
            ranges.map(|range| Ipv4Addr::from(range.address))
        };
        // All of a peer's flows use one address (RFC 4787, REQ-2). Until the owner has chosen it,
        // any address makes the workers ask for ports.
        let paired = held().find(|held| self.choices(connection).any(|it| it == *held));
        let peer = NatPeer {
            holder,
            address: paired.or_else(|| self.choices(connection).next()),
            previous: held()
                .filter(|it| Some(*it) != paired && self.may_keep(connection, *it))
                .last(),
            source_nat: connection.source_nat.is_on(),
            is_site: has_several_hosts(connection, &child.parameters.selectors.remote),
        };
        if before.is_none_or(|before| before.holder != holder) {
            self.remove(spi);
            self.tunnels.entry(holder).or_default().push(spi);
            let mut remote = child.parameters.selectors.remote.iter();
            if peer.address.is_some()
                && paired.is_none()
                && remote.any(|it| it.addresses.first().is_ipv4())
            {
                self.note(Activity::Login(holder));
            }
        }
        self.peers.insert(spi, (slot, peer));
        self.set_translation(slot, Some(peer));
    }

    pub(crate) fn set_translation(&mut self, slot: SaSlot, peer: Option<NatPeer>) {
        if self.table.peer(slot) != peer {
            self.table.set_peer(slot, peer);
            self.is_changed = true;
        }
    }

    /// Forgets a Child SA. Its slot keeps the translation for its other SAs.
    pub(crate) fn remove(&mut self, spi: Spi) {
        let Some((_, NatPeer { holder, .. })) = self.peers.remove(&spi) else { return };
        let tunnels = self.tunnels.entry(holder).or_default();
        tunnels.retain(|other| *other != spi);
        if tunnels.is_empty() {
            self.tunnels.remove(&holder);
            self.note(Activity::Changed(holder));
        }
    }

    /// Makes a holder's blocks in the table those that are committed.
    pub(crate) fn on_ports_changed(&mut self, holder: u64, state: &State) {
        if self.is_witness {
            return;
        }
        let none = NatHolding { holder, ..NatHolding::default() };
        let holding = state.nat().of(holder).unwrap_or(&none);
        self.withdraw_others(holding);
        for block in blocks_of(holding) {
            if self.holders.insert(block, holder) != Some(holder) {
                self.installed.entry(holder).or_default().insert(block);
                self.table.add_block(block, holder);
                self.is_changed = true;
            }
        }
        self.index = state.applied();
        self.note(Activity::Changed(holder));
        for spi in self.tunnels.get(&holder).cloned().unwrap_or_default() {
            if let Some((child, &(slot, _))) = state.child(spi).zip(self.peers.get(&spi)) {
                self.update(child, slot, state);
            }
        }
    }

    /// Removes the holder's blocks that are not in use in `holding` from the table.
    pub(super) fn withdraw_others(&mut self, holding: &NatHolding) {
        let Some(installed) = self.installed.get_mut(&holding.holder) else { return };
        let kept: BTreeSet<NatBlock> = blocks_of(holding).collect();
        for block in installed.extract_if(.., |block| !kept.contains(block)) {
            // After a snapshot, the block's next holder may have been installed first.
            if self.holders.get(&block) == Some(&holding.holder) {
                self.holders.remove(&block);
                self.table.remove_block(block);
                self.is_changed = true;
            }
        }
        if installed.is_empty() {
            self.installed.remove(&holding.holder);
        }
    }

    fn note(&mut self, activity: Activity) {
        self.activity.iter_mut().for_each(|all| all.push(activity));
    }

    pub(super) fn record_activity(&mut self, is_recorded: bool) {
        self.activity = is_recorded.then(Vec::new);
    }

    pub(super) fn take_activity(&mut self) -> Vec<Activity> {
        self.activity.as_mut().map(std::mem::take).unwrap_or_default()
    }

    fn connection(&self, child: &ChildRecord, state: &State) -> Option<&Connection> {
        self.options.lookups.connection(connection_of(child, state))
    }

    /// Returns the translation and the connection of each of a holder's Child SAs.
    pub(super) fn tunnels_of<'a>(
        &'a self,
        holder: u64,
        state: &'a State,
    ) -> impl Iterator<Item = (&'a NatPeer, Option<&'a Connection>)> {
        self.tunnels.get(&holder).into_iter().flatten().filter_map(move |spi| {
            Some((&self.peers.get(spi)?.1, self.connection(state.child(*spi)?, state)))
        })
    }

    /// Returns the worker that encrypts a holder's replies, if the inside NIC can deliver them there.
    pub(super) fn steered_worker(&self, holder: u64) -> Option<SteeredWorker> {
        let mask = self.layout.steered_mask()?;
        let newest = self.tunnels.get(&holder)?.last()?;
        Some(SteeredWorker { index: newest.outbound_worker(self.layout), mask })
    }

    /// Returns the occupancy of a holder's blocks on an address. The ports that a site keeps from its
    /// busiest host count as used, so that the site grows before that host is refused.
    pub(super) fn usage(&self, holder: u64, address: Ipv4Addr) -> NatUsage {
        let usage = self.table.usage(holder, address);
        let mut tunnels = self.tunnels.get(&holder).into_iter().flatten();
        let is_site = tunnels.any(|spi| self.peers.get(spi).is_some_and(|(_, peer)| peer.is_site));
        if is_site { usage.with_reserve() } else { usage }
    }

    /// Returns whether any of a holder's ports is mapped.
    pub(super) fn has_mappings(&self, holder: u64) -> bool {
        self.installed.get(&holder).into_iter().flatten().any(|it| !self.table.is_idle(*it))
    }

    /// Returns the addresses to which a connection's peers may be translated.
    pub(super) fn choices(&self, connection: &Connection) -> impl Iterator<Item = Ipv4Addr> {
        let (all, nat) = (self.options.addresses.iter().copied(), &connection.source_nat);
        all.filter(|it| if nat.is_on() { nat.allows(*it) } else { self.options.has_targets })
    }

    /// Returns whether a connection's existing flows may stay on `address`. Hosts may grant access by
    /// NAT address, so the connection must still allow it.
    pub(super) fn may_keep(&self, connection: &Connection, address: Ipv4Addr) -> bool {
        let (Options { addresses, own, .. }, nat) = (&self.options, &connection.source_nat);
        (addresses.contains(&address) || own.contains(&Some(address)))
            && (!nat.is_on() || nat.allows(address))
    }

    /// Returns the blocks of an address that peers may get.
    pub(super) fn usable(&self, address: Ipv4Addr) -> BlockSet {
        let is_own = self.options.own.contains(&Some(address));
        if is_own {
            self.options.host_blocks.without(&self.skipped_blocks)
        } else {
            self.options.blocks
        }
    }

    /// Returns a port for a path test, from the lowest or the highest block that has a free one.
    pub(crate) fn free_port(
        &self,
        address: Ipv4Addr,
        protocol: u8,
        is_high: bool,
        turn: u16,
    ) -> Option<u16> {
        let blocks = self.usable(address).numbers().map(|number| block(address, number));
        let mut ports = blocks.filter_map(|it| self.table.free_port(it, protocol, turn));
        if is_high { ports.next_back() } else { ports.next() }
    }

    /// Returns the number of ports of all NAT addresses, and the number of those that are free.
    pub(crate) fn port_counts(&self, state: &State) -> (u64, u64) {
        let ports = |blocks: BlockSet| u64::from(blocks.count()) * u64::from(NAT_BLOCK_PORTS);
        let all = || self.options.addresses.iter().filter(|_| self.options.is_on);
        let free = all().map(|it| ports(self.usable(*it).without(&state.nat().taken(*it))));
        (all().map(|it| ports(self.usable(*it))).sum(), free.sum())
    }

    /// Returns a notice for each NAT address of direct clients that is short of ports.
    pub(crate) fn direct_notices(&self) -> impl Iterator<Item = Problem> {
        self.table.direct_addresses().filter_map(|address| {
            let usage = self.table.direct(address)?.usage();
            let DirectUsage { ports, used, handshakes } = usage;
            let notice = || Problem::direct_ports_scarce(address, used, ports, handshakes);
            usage.is_scarce().then(notice)
        })
    }

    /// Returns the first block in the table after `block`, or the very first for `None`.
    pub(crate) fn block_after(&self, block: Option<NatBlock>) -> Option<NatBlock> {
        let from = block.map_or_else(|| self.holders.range(..), |it| self.holders.range(it..));
        from.map(|(next, _)| *next).find(|next| Some(*next) != block)
    }

    /// Returns the next block like [`Self::block_after`], including those of direct clients.
    pub(crate) fn any_block_after(&self, block: Option<NatBlock>) -> Option<NatBlock> {
        self.block_after(block).into_iter().chain(self.table.direct_blocks(block).next()).min()
    }

    pub(super) fn has_blocks_of(&self, address: Ipv4Addr) -> bool {
        self.holders.range(block(address, 0)..).next().is_some_and(|(it, _)| it.address == address)
    }

    /// Returns whether peers or direct clients have any ports.
    pub(super) fn has_blocks(&self) -> bool {
        !self.holders.is_empty() || self.table.has_direct()
    }

    /// Makes `known` the NAT addresses for direct clients. Returns its previous content if that differs.
    pub(super) fn update_direct(&self, known: &mut Vec<Ipv4Addr>) -> Option<Vec<Ipv4Addr>> {
        let is_changed = *known != self.options.direct;
        is_changed.then(|| std::mem::replace(known, self.options.direct.clone()))
    }

    /// Returns whether the table's blocks are those of the replicated state.
    pub(crate) fn is_complete(&self) -> bool {
        self.unlisted.is_done() && self.unreviewed.is_empty()
    }

    pub(super) const fn index(&self) -> u64 {
        self.index
    }

    pub(crate) const fn table(&self) -> &NatTable {
        &self.table
    }

    /// Returns whether the table has changed since it was last published.
    pub(crate) const fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub(crate) fn publish(&mut self) -> NatTable {
        self.is_changed = false;
        let Options { has_targets, lookups, .. } = &self.options;
        self.table.expect_hidden_peers(*has_targets || lookups.tables.has_source_nat);
        self.table.clone()
    }
}

fn blocks_of(holding: &NatHolding) -> impl Iterator<Item = NatBlock> {
    holding.in_use().flat_map(|it| it.numbers().map(move |number| block(it.address.into(), number)))
}
