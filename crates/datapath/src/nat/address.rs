//! The blocks and mappings of one NAT address.
//!
//! A reply finds its mapping directly by its port. A packet from the inner endpoint finds the port
//! in an [`Index`].

use crate::control::mutation::{Mutation, mutated};
use crate::nat::block::{Block, NAT_BLOCK_PORTS, Occupancy, PORTS, Ports, Slot, ones};
use crate::nat::index::{Index, zeros};
use crate::nat::mapping::{Endpoint, Key, Others, Protocol, Purpose, State};
use crate::nat::skipped::SkippedPorts;
use crate::nat::table::{HOST_PORTS_PER_FREE_PORT, NatUsage};
use holdfast_packet::{PackedFlow, tcp};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU32, AtomicU64};

pub(super) const BLOCKS: usize = (1 << u16::BITS) / PORTS;
/// The maximum number of attempts to change a state that other threads change at the same time.
pub(super) const UPDATES_MAX: usize = 4;
/// The number of counters for the hosts' mappings. Two hosts rarely share a counter, which matters
/// only while their sites are almost out of ports.
pub(super) const HOST_COUNTERS: usize = 1 << 14;

/// A block's holder and its mappings.
type Assigned = (u64, Arc<Block>);

/// The blocks of one holder, by their first ports, in the order in which they are filled.
#[derive(Clone, Default)]
struct Holding {
    blocks: Vec<u16>,
    occupancy: Arc<[Occupancy; Protocol::ALL.len()]>,
}

/// One NAT address. Clones share their mappings.
#[derive(Clone)]
pub(super) struct Address {
    pub(super) address: Ipv4Addr,
    pub(super) seed: u64,
    pub(super) index: Index,
    blocks: Arc<[Option<Assigned>; BLOCKS]>,
    holdings: Arc<BTreeMap<u64, Arc<Holding>>>,
    /// The number of mappings for each hash of a holder, a protocol and an inner address.
    hosts: Arc<[AtomicU32; HOST_COUNTERS]>,
    pub(super) skipped: Arc<SkippedPorts>,
    /// A bit for each block that has changes to replicate.
    pub(super) changed: Arc<[AtomicU64; BLOCKS / u64::BITS as usize]>,
}

impl Address {
    pub(super) fn new(address: Ipv4Addr, seed: u64, skipped: Arc<SkippedPorts>) -> Self {
        Self {
            address,
            seed,
            index: Index::new(),
            blocks: Arc::new([const { None }; BLOCKS]),
            holdings: Arc::default(),
            hosts: zeros(),
            skipped,
            changed: Arc::default(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.holdings.is_empty()
    }

    #[inline(always)]
    pub(super) fn holder_of(&self, port: u16) -> Option<u64> {
        self.blocks[usize::from(port) / PORTS].as_ref().map(|(holder, _)| *holder)
    }

    /// Gives the block that contains `port` to `holder`, or to nobody, without any mappings.
    pub(super) fn assign(&mut self, port: u16, holder: Option<u64>) {
        let first = port - port % NAT_BLOCK_PORTS;
        self.mappings(first).for_each(Mapped::clear);
        let block = &mut Arc::make_mut(&mut self.blocks)[usize::from(first) / PORTS];
        let holdings = Arc::make_mut(&mut self.holdings);
        if let Some((previous, _)) = block.take()
            && let Some(holding) = holdings.get_mut(&previous).map(Arc::make_mut)
        {
            holding.blocks.retain(|other| *other != first);
            if holding.blocks.is_empty() {
                holdings.remove(&previous);
            }
        }
        if let Some(holder) = holder {
            let holding = Arc::make_mut(holdings.entry(holder).or_default());
            holding.blocks.push(first);
            *block = Some((holder, Arc::new(Block::new(Arc::clone(&holding.occupancy)))));
        }
    }

    pub(super) fn usage(&self, holder: u64) -> NatUsage {
        let Some(holding) = self.holdings.get(&holder) else { return NatUsage::default() };
        let used = self.used(holder, holding).into_iter().max().unwrap_or(0);
        NatUsage { ports: (holding.blocks.len() * PORTS) as u32, used }
    }

    /// Returns the number of a holder's mappings and skipped ports for each protocol.
    fn used(&self, holder: u64, holding: &Holding) -> [u32; Protocol::ALL.len()] {
        let mut used = holding.occupancy.each_ref().map(|it| it.used.load(Relaxed));
        for (_, skipped) in self.skipped.0.iter().filter(|it| self.holder_of(*it.0) == Some(holder))
        {
            used.iter_mut().zip(skipped).for_each(|(used, bits)| *used += bits.count_ones());
        }
        used
    }

    fn host_counter(&self, holder: u64, protocol: Protocol, state: State) -> &AtomicU32 {
        let host = u64::from(state.inner().address().to_bits()) | (protocol as u64) << u32::BITS;
        let hash = PackedFlow::from_words([host, holder]).quick_hash(self.seed);
        &self.hosts[hash as usize % HOST_COUNTERS]
    }

    /// Returns whether the inner host of `key` may have another of its site's ports, and records a
    /// refusal.
    pub(super) fn admit_host(&self, key: &Key) -> bool {
        let Some(holding) = self.holdings.get(&key.holder) else { return false };
        let used = self.used(key.holder, holding)[key.protocol as usize];
        let free = ((holding.blocks.len() * PORTS) as u32).saturating_sub(used);

        let own = self.host_counter(key.holder, key.protocol, key.state).load(Relaxed).min(used);
        if own < HOST_PORTS_PER_FREE_PORT * free || mutated(Mutation::RefusedMappingsKeepPorts) {
            return true;
        }

        let host = key.state.inner().address();
        holding.occupancy[key.protocol as usize].refused_host.store(host.into(), Relaxed);
        false
    }

    pub(super) fn take_refused_host(&self, holder: u64) -> Option<Ipv4Addr> {
        let protocols = self.holdings.get(&holder)?.occupancy.iter();
        let host = protocols.map(|it| it.refused_host.swap(0, Relaxed)).max()?;
        (host != 0).then(|| host.into())
    }

    /// Returns a port if it is in an assigned block. It may be free.
    #[inline(always)]
    pub(super) fn port(&self, protocol: Protocol, port: u16) -> Option<Mapped<'_>> {
        let (holder, block) = self.blocks[usize::from(port) / PORTS].as_ref()?;
        let slot = &block.protocols[protocol as usize].slots[usize::from(port) % PORTS];
        Some(Mapped { address: self, block, slot, holder: *holder, protocol, port })
    }

    /// Returns the port to which a flow to this address is sent, if it is in an assigned block.
    #[inline(always)]
    pub(super) fn destination_of(&self, flow: PackedFlow) -> Option<Mapped<'_>> {
        self.port(Protocol::of(flow.protocol())?, flow.key().dst_port)
    }

    /// Returns the ports of the block at `first` for which `select` returns a bit.
    pub(super) fn selected(
        &self,
        first: u16,
        select: fn(&Ports) -> u64,
    ) -> impl Iterator<Item = Mapped<'_>> {
        Protocol::ALL.into_iter().flat_map(move |protocol| {
            let bits = self.port(protocol, first).map_or(0, |it| select(it.ports()));
            ones(bits).filter_map(move |offset| self.port(protocol, first | offset))
        })
    }

    /// Returns the ports in use in the block at `first`.
    pub(super) fn mappings(&self, first: u16) -> impl Iterator<Item = Mapped<'_>> {
        self.selected(first, |ports| ports.taken.load(Acquire))
    }

    pub(super) fn find(&self, key: &Key) -> Option<Mapped<'_>> {
        let mut ports = self.index.candidates(key.hash(self.seed));
        ports.find_map(|port| self.port(key.protocol, port).filter(|it| it.has_key(key)))
    }

    /// Creates a mapping in one of its holder's blocks. `random` selects the port (RFC 6056).
    pub(super) fn create(&self, key: &Key, target: Ipv4Addr, random: u32) -> Option<Mapped<'_>> {
        let Holding { blocks, occupancy } = &**self.holdings.get(&key.holder)?;
        let Occupancy { used, search_from, .. } = &occupancy[key.protocol as usize];
        if used.load(Relaxed) as usize >= blocks.len() * PORTS {
            return None;
        }
        let start = search_from.load(Relaxed).min(blocks.len());
        let new = (start..blocks.len()).chain(0..start).find_map(|at| {
            let first = *blocks.get(at)?;
            let skipped = self.skipped.in_block(key.protocol, first);
            let offset = self.port(key.protocol, first)?.ports().take(random, skipped)?;
            search_from.store(at, Relaxed);
            self.port(key.protocol, first | offset)
        })?;
        new.fill(key.state.created(key.protocol), key.remote, target);
        // If two workers map one endpoint at the same time, both use the first in the index.
        let first = self.find(key);
        if first.is_none_or(|first| first.port != new.port) {
            new.clear();
        }
        new.mark_changed();
        first
    }
}

/// One port of one protocol in an assigned block.
#[derive(Clone, Copy)]
pub(super) struct Mapped<'a> {
    address: &'a Address,
    block: &'a Block,
    pub(super) slot: &'a Slot,
    pub(super) holder: u64,
    pub(super) protocol: Protocol,
    port: u16,
}

impl<'a> Mapped<'a> {
    #[inline(always)]
    pub(super) const fn ports(self) -> &'a Ports {
        &self.block.protocols[self.protocol as usize]
    }

    #[inline(always)]
    const fn offset(self) -> usize {
        self.port as usize % PORTS
    }

    pub(super) fn is_skipped(self) -> bool {
        let first = self.port - self.port % NAT_BLOCK_PORTS;
        self.address.skipped.in_block(self.protocol, first) >> self.offset() & 1 == 1
    }

    /// Returns the address and port that remote endpoints see.
    #[inline(always)]
    pub(super) const fn external(self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address.address, self.port)
    }

    #[inline(always)]
    pub(super) fn state(self) -> State {
        self.slot.state()
    }

    #[inline(always)]
    pub(super) fn remote(self) -> Endpoint {
        self.slot.remote()
    }

    #[inline(always)]
    pub(super) fn target(self) -> Ipv4Addr {
        self.ports().target(self.offset())
    }

    #[inline(always)]
    pub(super) fn prefetch_target(self) {
        holdfast_crypto::prefetch_near(&self.ports().targets[self.offset()], 1);
    }

    /// Follows a flow that has moved to another target.
    pub(super) fn set_target(self, target: Ipv4Addr) {
        if self.target() != target {
            self.ports().targets[self.offset()].store(target.into(), Relaxed);
            self.mark_changed();
        }
    }

    #[inline(always)]
    pub(super) fn has_key(self, key: &Key) -> bool {
        self.holder == key.holder && key.matches(self.state(), self.remote())
    }

    /// Records a packet from the inner endpoint to `remote`.
    #[inline(always)]
    pub(super) fn note_request(self, remote: Endpoint, flags: u8) {
        let state = self.state();
        if self.remote() != remote {
            self.note_other_request(state, remote, flags);
        } else if state.after_request(flags) != state {
            self.update(state, move |state| state.after_request(flags));
        }
    }

    /// Records a packet from `remote` to the inner endpoint of a mapping that was found in `state`.
    #[inline(always)]
    pub(super) fn note_reply(&self, state: State, remote: Endpoint, flags: u8) {
        if self.remote() != remote {
            self.note_other_reply(state, remote, flags);
        } else if state.after_reply(flags) != state {
            self.update(state, move |state| state.after_reply(flags));
        }
    }

    #[inline(never)]
    fn note_other_request(self, state: State, remote: Endpoint, flags: u8) {
        let after = |state: State| state.after_request(flags);
        if self.change_others(|it| it.changed(remote, after)) {
            self.update(state, State::active);
        } else if flags & tcp::FLAG_RST != 0 {
            // The inner endpoint refuses an unsolicited connection, which must not keep the port occupied.
        } else if flags & tcp::FLAG_SYN != 0 && state.is_closed() {
            self.slot.remote.store(remote.0, Relaxed);
            self.update(state, after);
        } else if self.change_others(|it| it.with(remote)?.changed(remote, after)) {
            self.update(state, State::active);
        } else {
            self.update(state, State::shared);
        }
    }

    #[inline(never)]
    fn note_other_reply(&self, state: State, remote: Endpoint, flags: u8) {
        if state.is_shared()
            || self.change_others(|it| it.changed(remote, |state| state.after_reply(flags)))
        {
            let is_answer = flags & tcp::FLAG_RST == 0;
            self.update(
                state,
                |it| if is_answer { it.established().active() } else { it.active() },
            );
        }
    }

    /// Returns the word that holds the mapping's further TCP connections, if it can have any.
    fn others(self) -> Option<&'a AtomicU32> {
        let has_others = self.protocol == Protocol::Tcp && !self.state().is_for(Purpose::Target);
        has_others.then(|| &self.ports().targets[self.offset()])
    }

    /// Changes the further TCP connections, and returns whether `change` applied to them.
    fn change_others(self, change: impl Fn(Others) -> Option<Others>) -> bool {
        let Some(word) = self.others() else { return false };
        for _ in 0..UPDATES_MAX {
            let old = word.load(Relaxed);
            let Some(Others(new)) = change(Others(old)) else { break };
            if new == old {
                return true;
            }
            if word.compare_exchange(old, new, Relaxed, Relaxed).is_ok() {
                self.mark_changed();
                return true;
            }
        }
        false
    }

    /// Changes the flags of the mapping that was `seen`, unless it has expired meanwhile.
    #[cold]
    fn update(&self, seen: State, after: impl Fn(State) -> State) {
        for _ in 0..UPDATES_MAX {
            let state = self.state();
            if state == State::FREE
                || after(state) == state
                || state.without_flags() != seen.without_flags()
            {
                return;
            }

            let new = after(state).settled();
            if self.replace(state, new) {
                if new.idle() != state.idle() {
                    self.mark_changed();
                }
                return;
            }
        }
    }

    fn replace(self, old: State, new: State) -> bool {
        self.slot.state.compare_exchange(old.0, new.0, AcqRel, Relaxed).is_ok()
    }

    /// Queues the mapping for replication.
    pub(super) fn mark_changed(self) {
        if self.ports().changed.fetch_or(1 << self.offset(), AcqRel) == 0 {
            let (block, bits) = (usize::from(self.port) / PORTS, u64::BITS as usize);
            self.address.changed[block / bits].fetch_or(1 << (block % bits), AcqRel);
        }
    }

    /// Adds the mapping to the index, or removes it.
    fn set_indexed(self, state: State, is_indexed: bool) {
        let Self { holder, protocol, address, .. } = self;
        let key = Key { holder, protocol, state: state.without_flags(), remote: self.remote() };
        address.index.set(key.hash(address.seed), self.port, is_indexed);
    }

    /// Writes a mapping into a port that this thread has taken.
    fn fill(self, state: State, remote: Endpoint, target: Ipv4Addr) {
        self.block.occupancy[self.protocol as usize].used.fetch_add(1, Relaxed);
        self.address.host_counter(self.holder, self.protocol, state).fetch_add(1, Relaxed);
        self.ports().targets[self.offset()].store(target.into(), Relaxed);
        self.slot.remote.store(remote.0, Relaxed);
        self.slot.state.store(state.active().0, Release);
        self.set_indexed(state, true);
    }

    /// Replaces the port's mapping with a replicated one.
    pub(super) fn overwrite(self, state: State, remote: Endpoint, target: Ipv4Addr) {
        self.clear();
        let bit = 1 << self.offset();
        if state != State::FREE && self.ports().taken.fetch_or(bit, Acquire) & bit == 0 {
            self.fill(state.settled(), remote, target);
        }
    }

    pub(super) fn clear(self) {
        let state = State(self.slot.state.swap(State::FREE.0, AcqRel));
        if state != State::FREE {
            self.release(state);
        }
    }

    /// Makes the port available after this thread has taken `state` out of it.
    fn release(self, state: State) {
        self.set_indexed(state, false);
        self.ports().taken.fetch_and(!(1 << self.offset()), Release);
        let occupancy = &self.block.occupancy[self.protocol as usize];
        occupancy.used.fetch_sub(1, Relaxed);
        self.address.host_counter(self.holder, self.protocol, state).fetch_sub(1, Relaxed);
        // The oldest blocks are filled first, so that the newest can drain and be given back.
        occupancy.search_from.store(0, Relaxed);
    }

    fn timeout_s(self, state: State, is_scarce: bool) -> u32 {
        let others = Others(self.others().map_or(0, |word| word.load(Relaxed)));
        state.timeout_s(others, self.protocol, self.remote(), is_scarce)
    }

    /// Returns the time for which the controller has found the mapping idle.
    pub(super) fn idle_s(self, now_s: u32) -> u32 {
        let state = self.state();
        let active_at = self.ports().active_at[self.offset()].load(Relaxed);
        if state == state.idle() { now_s.saturating_sub(active_at) } else { 0 }
    }

    /// Returns whether the remote endpoint may still be serving the mapping's flow.
    pub(super) fn is_open(self, now_s: u32) -> bool {
        let (state, idle_s) = (self.state(), self.idle_s(now_s));
        state != State::FREE && (self.protocol != Protocol::Tcp || state.is_open(idle_s))
    }

    /// Returns whether the controller has found the mapping active after the time `since_s`.
    pub(super) fn was_active_after(self, since_s: u32) -> bool {
        self.ports().active_at[self.offset()].load(Relaxed) > since_s
    }

    /// Removes the mapping if it has timed out. A packet that passes meanwhile keeps it.
    pub(super) fn expire(self, now_s: u32, is_scarce: bool) {
        let (state, active_at) = (self.state(), &self.ports().active_at[self.offset()]);
        if self.is_skipped() {
            // The machine gets this port's replies now, so the endpoint needs another port.
            self.clear();
            self.mark_changed();
        } else if state != state.idle() {
            active_at.store(now_s, Relaxed);
            self.replace(state, state.idle());
        } else if state != State::FREE
            && now_s.saturating_sub(active_at.load(Relaxed)) > self.timeout_s(state, is_scarce)
            && self.replace(state, State::FREE)
        {
            self.release(state);
            self.mark_changed();
        }
    }
}
