//! The table of NAT peers, addresses and port blocks that the controller publishes.

use crate::control::slot_map::SlotMap;
use crate::nat::address::{Address, Mapped};
use crate::nat::block::{NatBlock, PORTS, ones};
use crate::nat::direct::DirectNat;
use crate::nat::mapping::{Protocol, State};
use crate::nat::skipped::SkippedPorts;
use holdfast_ipsec::SaSlot;
use holdfast_packet::PackedFlow;
use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The smallest number of free ports with which a holder is not short of ports.
const SPARE_PORTS_MIN: u32 = 32;

/// The number of a site's ports that one host may have for each port that is still free. A host thus
/// leaves an eighth of the ports that other hosts do not use.
pub(super) const HOST_PORTS_PER_FREE_PORT: u32 = 7;

/// The stateful translation of one Child SA's traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NatPeer {
    /// The ID under which the peer or its site holds port blocks.
    pub holder: u64,
    /// The address of all new mappings for source NAT and NAT delivery (RFC 4787, REQ-2).
    pub address: Option<Ipv4Addr>,
    /// An earlier address, whose mappings remain in use until they expire.
    pub previous: Option<Ipv4Addr>,
    /// Whether packets that are routed to the inside network get source NAT.
    pub source_nat: bool,
    /// Whether several hosts use the holder's ports, so that no host may have them all.
    pub is_site: bool,
}

/// The occupancy of one holder's blocks on one address.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NatUsage {
    /// The number of ports in the blocks.
    pub ports: u32,
    /// The number of mappings and skipped ports of the protocol that has the most.
    pub used: u32,
}

impl NatUsage {
    /// Returns whether the holder should get more blocks if there are plenty. In a rush, the other half
    /// of its ports has to last until the blocks of all busy holders are committed.
    #[must_use]
    pub const fn is_half_used(&self) -> bool {
        2 * self.used > self.ports || self.ports == 0
    }

    /// Counts the ports as used that would have to stay free if one host had all mappings.
    #[must_use]
    pub const fn with_reserve(self) -> Self {
        Self { used: self.used + self.used / HOST_PORTS_PER_FREE_PORT, ..self }
    }

    /// Returns whether the holder is short of ports, so that unneeded mappings end early.
    pub(super) fn is_low(&self) -> bool {
        self.ports.saturating_sub(self.used) < SPARE_PORTS_MIN.max(self.ports / 4)
    }
}

/// The state of stateful NAT. A clone has its own peers and blocks, but shares the mappings.
#[derive(Clone, Default)]
pub struct NatTable {
    pub(super) peers: SlotMap<NatPeer>,
    peer_count: usize,
    /// Whether any peer has ever had source NAT or an address for NAT delivery.
    has_hidden_peers: bool,
    expects_hidden_peers: bool,
    /// The addresses that have blocks, as a hash table with linear probing that is at most half full.
    pub(super) addresses: Arc<[Option<Address>]>,
    block_count: usize,
    /// The addresses that peers were given on the inside network. Any other address is only seen by a
    /// partner, and may mean another host on the inside network.
    inside: Arc<BTreeSet<Ipv4Addr>>,
    /// The addresses for direct clients, in ascending order. They have no blocks with holders.
    pub(super) direct: Arc<[Arc<DirectNat>]>,
    pub(super) seed: u64,
    /// The machine's own address, with the ports that the machine uses.
    machine: Option<(Ipv4Addr, Arc<SkippedPorts>)>,
}

impl fmt::Debug for NatTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NatTable")
            .field("peers", &self.peer_count)
            .field("blocks", &self.block_count)
            .finish_non_exhaustive()
    }
}

/// Returns the positions at which an address may be in a table of `len` entries, a power of two.
#[inline(always)]
fn positions(address: Ipv4Addr, len: usize) -> impl Iterator<Item = usize> {
    let bits = address.to_bits() as usize;
    (0..len).map(move |step| ((bits ^ bits >> 8) + step) & (len - 1))
}

impl NatTable {
    /// Sets the secret that keeps a peer from crowding another peer's mappings out of the index. Call
    /// this before the first block is added. Members need not agree on it.
    pub const fn set_seed(&mut self, seed: u64) {
        self.seed = seed;
    }

    /// Leaves `ports` of the machine's own address to the machine. Their mappings end when they are next
    /// checked for expiry.
    pub fn skip(&mut self, own: Ipv4Addr, ports: &Arc<SkippedPorts>) {
        self.machine = Some((own, Arc::clone(ports)));
        let addresses = Arc::make_mut(&mut self.addresses).iter_mut().flatten();
        addresses.filter(|it| it.address == own).for_each(|it| it.skipped = Arc::clone(ports));
    }

    /// Returns the ports that the machine uses, if `address` is its own.
    #[must_use]
    pub fn skipped(&self, address: Ipv4Addr) -> Option<&Arc<SkippedPorts>> {
        self.machine.as_ref().filter(|it| it.0 == address).map(|it| &it.1)
    }

    /// Returns whether a flow to a port in a peer's block is for the machine itself.
    pub(super) fn is_for_machine(&self, flow: PackedFlow) -> bool {
        self.skipped(flow.key().dst).is_some()
            && self
                .destination_of(flow)
                .is_none_or(|it| it.is_skipped() || it.state() == State::FREE)
    }

    /// Returns the protocol and the port of each mapping on an address.
    pub fn mapped_ports(&self, address: Ipv4Addr) -> impl Iterator<Item = (u8, u16)> {
        let blocks = self.blocks().filter(move |(block, _)| block.address == address);
        let mappings = blocks.flat_map(|(block, _)| self.mappings(block));
        mappings.map(|it| (it.protocol.number(), it.external().port()))
    }

    /// Returns whether the table has any peers or blocks.
    #[must_use]
    pub const fn is_on(&self) -> bool {
        self.peer_count > 0 || self.block_count > 0
    }

    /// Returns whether any packet may need source NAT or NAT delivery.
    #[inline]
    pub(crate) const fn hides_peers(&self) -> bool {
        self.expects_hidden_peers || self.has_hidden_peers && self.is_on()
    }

    /// Says whether the configuration has source NAT or NAT delivery. The first peer's packets then
    /// wait if they are decrypted before its translation is published.
    pub const fn expect_hidden_peers(&mut self, is_expected: bool) {
        self.expects_hidden_peers = is_expected;
    }

    /// Sets or removes the translation of an SA. Publish this no later than the SA's policy.
    pub fn set_peer(&mut self, slot: SaSlot, peer: Option<NatPeer>) {
        self.peer_count += usize::from(peer.is_some());
        self.peer_count -= usize::from(self.peer(slot).is_some());
        self.peers.set(slot, peer);
        self.has_hidden_peers |=
            peer.is_some_and(|it| it.source_nat || it.address.or(it.previous).is_some());
        for address in peer.iter().flat_map(|it| [it.address, it.previous]).flatten() {
            if !self.inside.contains(&address) {
                Arc::make_mut(&mut self.inside).insert(address);
            }
        }
    }

    /// Returns the translation of an SA, if it has one.
    #[must_use]
    #[inline(always)]
    pub fn peer(&self, slot: SaSlot) -> Option<NatPeer> {
        self.peers.get(slot).copied()
    }

    /// Adds a block that the cluster has committed to `holder`. A block that another holder had loses
    /// its mappings.
    pub fn add_block(&mut self, block: NatBlock, holder: u64) {
        if self.address(block.address).is_none() {
            let skipped = self.skipped(block.address).cloned().unwrap_or_default();
            self.rebuild(Some(Address::new(block.address, self.seed, skipped)));
        }
        self.assign(block, Some(holder));
    }

    /// Removes a block with its mappings.
    pub fn remove_block(&mut self, block: NatBlock) {
        self.assign(block, None);
        if self.address(block.address).is_some_and(Address::is_empty) {
            self.rebuild(None);
        }
    }

    fn assign(&mut self, block: NatBlock, holder: Option<u64>) {
        let previous = self.holder_of(block.address, block.first_port);
        if previous == holder {
            return;
        }
        let mut addresses = Arc::make_mut(&mut self.addresses).iter_mut().flatten();
        if let Some(address) = addresses.find(|it| it.address == block.address) {
            address.assign(block.first_port, holder);
            self.block_count += usize::from(holder.is_some());
            self.block_count -= usize::from(previous.is_some());
        }
    }

    /// Builds the table of addresses again from those that have blocks, and `new`.
    fn rebuild(&mut self, new: Option<Address>) {
        let kept = self.addresses.iter().flatten().filter(|it| !it.is_empty()).cloned();
        let all: Vec<Address> = kept.chain(new).collect();
        let mut table = vec![None; (2 * all.len()).next_power_of_two()];
        for address in all {
            let free = positions(address.address, table.len()).find(|at| table[*at].is_none());
            if let Some(at) = free {
                table[at] = Some(address);
            }
        }
        self.addresses = table.into();
    }

    #[inline(always)]
    pub(super) fn address(&self, address: Ipv4Addr) -> Option<&Address> {
        for at in positions(address, self.addresses.len()) {
            let entry = self.addresses.get(at)?.as_ref()?;
            if entry.address == address {
                return Some(entry);
            }
        }
        None
    }

    #[inline(always)]
    pub(crate) fn has_blocks_on(&self, address: Ipv4Addr) -> bool {
        self.address(address).is_some()
    }

    /// Returns the port to which a flow is addressed, if it is in a block.
    #[inline(always)]
    pub(super) fn destination_of(&self, flow: PackedFlow) -> Option<Mapped<'_>> {
        self.address(flow.key().dst)?.destination_of(flow)
    }

    /// Returns the holder of the block that contains a port.
    #[must_use]
    pub fn holder_of(&self, address: Ipv4Addr, port: u16) -> Option<u64> {
        self.address(address)?.holder_of(port)
    }

    /// Returns whether peers are translated to `address` on the inside network.
    #[must_use]
    #[inline]
    pub fn has_address(&self, address: Ipv4Addr) -> bool {
        self.address(address).is_some() && self.inside.contains(&address)
    }

    /// Returns whether [`has_address`](Self::has_address) is certain to agree in both tables.
    pub(crate) fn has_same_addresses(&self, other: &Self) -> bool {
        let [own, others] =
            [self, other].map(|it| it.addresses.iter().flatten().map(|it| it.address));
        self.inside == other.inside && own.eq(others)
    }

    /// Returns whether a port of an address on the inside network is in a block.
    #[must_use]
    #[inline]
    pub fn has_port(&self, address: Ipv4Addr, port: u16) -> bool {
        self.has_address(address) && self.holder_of(address, port).is_some()
    }

    /// Returns the occupancy of a holder's blocks on one address.
    #[must_use]
    pub fn usage(&self, holder: u64, address: Ipv4Addr) -> NatUsage {
        self.address(address).map(|it| it.usage(holder)).unwrap_or_default()
    }

    /// Returns a host that got no port of its site since the last call, because it has too many.
    #[must_use]
    pub fn take_refused_host(&self, holder: u64, address: Ipv4Addr) -> Option<Ipv4Addr> {
        self.address(address)?.take_refused_host(holder)
    }

    /// Returns a port of any block that neither a peer nor the machine uses. `turn` selects among them.
    #[must_use]
    pub fn free_port(&self, block: NatBlock, protocol: u8, turn: u16) -> Option<u16> {
        let (protocol, NatBlock { address, first_port }) = (Protocol::of(protocol)?, block);
        let assigned = self.address(address).and_then(|it| it.port(protocol, first_port));
        let taken = assigned.map_or(0, |it| it.ports().taken.load(Relaxed));
        let skipped = self.skipped(address).cloned().unwrap_or_default();

        let free = !(taken | skipped.in_block(protocol, first_port));
        let nth = u32::from(turn).checked_rem(free.count_ones())?;
        ones(free).nth(nth as usize).map(|offset| first_port + offset)
    }

    /// Returns whether a block has no mapping.
    #[must_use]
    pub fn is_idle(&self, block: NatBlock) -> bool {
        self.mappings(block).next().is_none()
    }

    pub(super) fn mappings(&self, block: NatBlock) -> impl Iterator<Item = Mapped<'_>> {
        self.address(block.address).into_iter().flat_map(move |it| it.mappings(block.first_port))
    }

    /// Returns the number of blocks.
    #[must_use]
    pub const fn block_count(&self) -> usize {
        self.block_count
    }

    /// Returns all blocks with their holders, in no particular order.
    pub fn blocks(&self) -> impl Iterator<Item = (NatBlock, u64)> {
        self.addresses.iter().flatten().flat_map(|it| {
            (0..=u16::MAX).step_by(PORTS).filter_map(|first_port| {
                Some((NatBlock { address: it.address, first_port }, it.holder_of(first_port)?))
            })
        })
    }
}
