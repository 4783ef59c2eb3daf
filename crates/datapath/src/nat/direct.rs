//! NAT delivery for direct clients, which reach a service outside any tunnel.
//!
//! ```text
//!          client's SYN         server's SYN-ACK          client's ACK          end or timeout
//!   free ---------------> Syn -------------------> Answered -----------> Confirmed -----------> Resting
//!     ^                    |                          |                                           |
//!     '------- timeout ----+--------------------------'----------------- DIRECT_REST_S -----------'
//! ```
//!
//! The address serves only direct clients, and only the owner uses it, so its ports need no grants.
//! Anyone can forge a SYN, so a handshake is brief, has a capped share of the ports, and is not
//! replicated. Only a client that has received the server's sequence number gets further.
//!
//! # No client receives another's data
//!
//! A peer's ports are its own by the log, but these ports pass from client to client. Data passes
//! only on a confirmed mapping, so the server's connection on that port must be that client's. A
//! member gets a confirmed mapping in one of two ways.
//!
//! *It sees the handshake.* The server's SYN-ACK must acknowledge the sequence number of this
//! client's SYN. A server that still has a connection on the port, because a takeover lost its
//! mapping, sends no such segment: it answers with a challenge ACK (RFC 5961, 4.2) and retransmits
//! its data. Those segments are dropped and answered with a reset, and the client's next SYN gets
//! another port.
//!
//! *It inherits the mapping.* The copy of a standby may name a client whose port the owner has since
//! given to another. The owner therefore lets the port of every mapping that a standby may know rest
//! for [`DIRECT_REST_S`]. A successor keeps its copy only if the last owner's lease ended less than
//! that time after the copy was up to date, and only if it came from that owner: an owner in between
//! may have lacked a mapping and reused its port at once. The `member` crate makes that decision.
//!
//! This assumes that the inside network does not delay a segment of a lost connection until the
//! server has closed that connection and the next client has completed its handshake.

mod packets;
mod state;
#[cfg(test)]
mod tests;
mod upkeep;

pub(crate) use packets::DirectRefusal;
pub use upkeep::DirectHandshake;
pub(super) use upkeep::PROTOCOL_DIRECT;

use crate::nat::address::{BLOCKS, HOST_COUNTERS, UPDATES_MAX};
use crate::nat::block::{PORTS, ones};
use crate::nat::index::{Index, zeros};
use crate::nat::mapping::Endpoint;
use crate::nat::table::HOST_PORTS_PER_FREE_PORT;
use holdfast_packet::{MacAddr, PackedFlow, Side, ipv4};
use packets::ResetLimit;
use state::{Stage, State};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU16, AtomicU32, AtomicU64};

/// The time for which the port of a direct client stays unused after its mapping has ended, in
/// seconds.
pub const DIRECT_REST_S: u32 = 10;

/// The lowest port that clients get. Path tests use lower ones.
const FIRST_PORT: u16 = 1_024;
const FIRST_BLOCK: usize = FIRST_PORT as usize / PORTS;
const USABLE_PORTS: u32 = ((BLOCKS - FIRST_BLOCK) * PORTS) as u32;

/// The maximum number of unconfirmed mappings.
const HANDSHAKES_MAX: u32 = USABLE_PORTS / 4;

/// The link on which a direct client's packets arrive, and on which its replies leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DirectLink {
    /// The network of the client.
    pub side: Side,
    /// The MAC address of the client or its router. A frame that a member has forwarded lacks it.
    pub mac: Option<MacAddr>,
}

/// The occupancy of a NAT address for direct clients.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DirectUsage {
    /// The number of ports that clients can get.
    pub ports: u32,
    /// The number of ports that are not free.
    pub used: u32,
    /// The number of ports whose handshake is not confirmed.
    pub handshakes: u32,
}

impl DirectUsage {
    /// Returns whether so little is free that the SYNs of the busiest hosts may be refused.
    #[must_use]
    pub const fn is_scarce(self) -> bool {
        self.handshakes >= HANDSHAKES_MAX.saturating_sub(self.handshakes)
            || self.used >= HOST_PORTS_PER_FREE_PORT * self.ports.saturating_sub(self.used)
    }
}

/// The mapping of one port, in one cache line.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Slot {
    /// The mapping's [`State`]. It is written last, so a reader sees the other fields complete.
    state: AtomicU64,
    /// The [`Endpoint`] that the client has connected to.
    service: AtomicU64,
    /// The [`Endpoint`] of the server.
    target: AtomicU64,
    /// The MAC address for replies, or zero while it is unknown.
    mac: AtomicU64,
    /// The initial sequence numbers, which matter only until the mapping is confirmed.
    client_sequence: AtomicU32,
    server_sequence: AtomicU32,
    /// The time at which the controller last found the mapping active, in seconds.
    active_at: AtomicU32,
}

/// The content of a new mapping.
#[derive(Debug, Clone, Copy)]
struct Entry {
    state: State,
    service: Endpoint,
    target: Endpoint,
    mac: u64,
    client_sequence: u32,
    server_sequence: u32,
}

/// The numbers of ports that are taken, by all clients or by one.
#[derive(Debug, Default)]
struct Counts {
    used: AtomicU32,
    handshakes: AtomicU32,
}

/// The state that changes with each new connection. It shares no cache line with what every packet
/// reads.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Allocation {
    counts: Counts,
    /// The port at which the search for a free port starts.
    next_port: AtomicU16,
}

/// The mappings of one NAT address for direct clients, which all workers and the controller share.
pub struct DirectNat {
    address: Ipv4Addr,
    seed: u64,
    index: Index,
    slots: Arc<[Slot; BLOCKS * PORTS]>,
    /// A bit for each port that is taken. The thread that sets a bit may fill the slot.
    taken: Arc<[AtomicU64; BLOCKS]>,
    /// A bit for each port whose mapping has changed since it was last replicated.
    changed: Arc<[AtomicU64; BLOCKS]>,
    /// The counts for each hash of a client's address.
    hosts: Arc<[Counts; HOST_COUNTERS]>,
    allocation: Allocation,
    /// The two limits are separate, so that forged segments do not use up the resets for servers.
    client_resets: ResetLimit,
    server_resets: ResetLimit,
}

impl fmt::Debug for DirectNat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DirectNat")
            .field("address", &self.address)
            .field("usage", &self.usage())
            .finish_non_exhaustive()
    }
}

/// Returns the position of a port's word in a bitmap, and the port's bit.
const fn bit_of(port: u16) -> (usize, u64) {
    (port as usize / PORTS, 1 << (port as usize % PORTS))
}

/// Returns the ports of the block with this number for which `bits` has a bit.
fn ports_of(block: usize, bits: u64) -> impl Iterator<Item = u16> {
    ones(bits).map(move |offset| (block * PORTS) as u16 | offset)
}

const fn mac_bits(MacAddr([a, b, c, d, e, f]): MacAddr) -> u64 {
    u64::from_be_bytes([0, 0, a, b, c, d, e, f])
}

impl DirectNat {
    pub(super) fn new(address: Ipv4Addr, seed: u64) -> Self {
        Self {
            address,
            seed,
            index: Index::new(),
            slots: zeros(),
            taken: zeros(),
            changed: zeros(),
            hosts: zeros(),
            allocation: Allocation::default(),
            client_resets: ResetLimit::default(),
            server_resets: ResetLimit::default(),
        }
    }

    /// Returns the occupancy of the ports.
    #[must_use]
    pub fn usage(&self) -> DirectUsage {
        let Counts { used, handshakes } = &self.allocation.counts;
        DirectUsage {
            ports: USABLE_PORTS,
            used: used.load(Relaxed),
            handshakes: handshakes.load(Relaxed),
        }
    }

    /// Makes the search for free ports start over, as it does after the highest port.
    #[cfg(any(test, feature = "testing"))]
    pub fn wrap_around(&self) {
        self.allocation.next_port.store(FIRST_PORT, Relaxed);
    }

    /// Returns the server of a client's flow, if the flow has an open connection.
    #[must_use]
    pub fn target_of(&self, flow: PackedFlow) -> Option<SocketAddrV4> {
        let (client, service) = Endpoint::both(flow);
        let connection = self.find(client, service).connection?;
        (!connection.state.is_closed()).then(|| connection.target())
    }

    /// Returns the mapping of a port. It may be free.
    #[inline(always)]
    fn port(&self, port: u16) -> DirectMapping<'_> {
        let slot = &self.slots[usize::from(port)];
        DirectMapping { nat: self, slot, port, state: State(slot.state.load(Acquire)) }
    }

    #[inline(always)]
    const fn hash(&self, client: Endpoint, service: Endpoint) -> u64 {
        PackedFlow::from_words([client.0, service.0]).quick_hash(self.seed)
    }

    fn host(&self, client: Endpoint) -> &Counts {
        let hash = self.hash(Endpoint::new(client.address(), 0), Endpoint(0));
        &self.hosts[hash as usize % HOST_COUNTERS]
    }

    #[inline(always)]
    fn find(&self, client: Endpoint, service: Endpoint) -> Found<'_> {
        let mut found = Found { connection: None, handshake: None };
        for port in self.index.candidates(self.hash(client, service)) {
            let mapping = self.port(port);
            if mapping.state.client() != client || mapping.service() != service {
                continue;
            }
            match mapping.state.stage() {
                Stage::Confirmed if mapping.state.is_closed() => found.connection = Some(mapping),
                Stage::Confirmed => return Found { connection: Some(mapping), handshake: None },
                Stage::Syn | Stage::Answered => found.handshake = Some(mapping),
                Stage::Free | Stage::Resting => {}
            }
        }
        found
    }

    /// Returns whether a client may start another handshake. The fewer places are free, the fewer
    /// one host may hold, so a flood from a few addresses always leaves some to the other hosts.
    fn admits(&self, client: Endpoint) -> bool {
        let (all, own) = (self.usage(), self.host(client));
        let free_ports = all.ports.saturating_sub(all.used);
        let free_handshakes = HANDSHAKES_MAX.saturating_sub(all.handshakes);

        own.handshakes.load(Relaxed) < free_handshakes
            && own.used.load(Relaxed) < HOST_PORTS_PER_FREE_PORT * free_ports
    }

    /// Takes a port, and returns whether it was free.
    fn take(&self, port: u16) -> bool {
        let (block, bit) = bit_of(port);
        self.taken[block].fetch_or(bit, Acquire) & bit == 0
    }

    /// Takes the next free port. Ports take turns, so that a port is reused as late as possible, and
    /// rarely while a server has it in TIME-WAIT.
    fn take_next(&self) -> Option<u16> {
        let start = usize::from(self.allocation.next_port.load(Relaxed).max(FIRST_PORT));
        let first = start / PORTS;
        let mut wanted = u64::MAX << (start % PORTS);

        for block in (first..BLOCKS).chain(FIRST_BLOCK..=first) {
            let free = !self.taken[block].load(Relaxed) & wanted;
            if let Some(port) = ports_of(block, free).find(|port| self.take(*port)) {
                self.allocation.next_port.store(port.wrapping_add(1), Relaxed);
                return Some(port);
            }
            wanted = u64::MAX;
        }
        None
    }

    /// Writes a mapping into a port that this thread has taken.
    fn fill(&self, port: u16, entry: Entry) -> DirectMapping<'_> {
        let (slot, state) = (&self.slots[usize::from(port)], entry.state.active());
        for counts in [&self.allocation.counts, self.host(state.client())] {
            counts.used.fetch_add(1, Relaxed);
            counts.handshakes.fetch_add(u32::from(state.is_handshake()), Relaxed);
        }

        slot.service.store(entry.service.0, Relaxed);
        slot.target.store(entry.target.0, Relaxed);
        slot.mac.store(entry.mac, Relaxed);
        slot.client_sequence.store(entry.client_sequence, Relaxed);
        slot.server_sequence.store(entry.server_sequence, Relaxed);
        slot.state.store(state.0, Release);

        self.index.set(self.hash(state.client(), entry.service), port, true);
        DirectMapping { nat: self, slot, port, state }
    }
}

/// The mappings of one flow. A closed connection stays until the client has confirmed the next, so
/// that a forged reset and a forged SYN cannot replace it.
struct Found<'a> {
    connection: Option<DirectMapping<'a>>,
    handshake: Option<DirectMapping<'a>>,
}

/// The mapping of one direct client's connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DirectMapping<'a> {
    nat: &'a DirectNat,
    slot: &'a Slot,
    port: u16,
    /// The state in which the mapping was found.
    state: State,
}

impl DirectMapping<'_> {
    #[inline(always)]
    fn service(self) -> Endpoint {
        Endpoint(self.slot.service.load(Relaxed))
    }

    #[inline(always)]
    fn server(self) -> Endpoint {
        Endpoint(self.slot.target.load(Relaxed))
    }

    /// Returns the flow from the client to the service.
    #[inline(always)]
    pub(crate) fn flow(self) -> PackedFlow {
        self.state.client().flow_to(self.service(), ipv4::PROTOCOL_TCP)
    }

    /// Returns the server's address and port.
    #[inline(always)]
    pub(crate) fn target(self) -> SocketAddrV4 {
        self.server().socket()
    }

    /// Returns the address and port that the server sees.
    #[inline(always)]
    pub(crate) const fn external(self) -> SocketAddrV4 {
        SocketAddrV4::new(self.nat.address, self.port)
    }

    /// Returns the link on which the client's handshake arrived.
    #[inline(always)]
    pub(crate) fn link(self) -> DirectLink {
        let [_, _, bytes @ ..] = self.slot.mac.load(Relaxed).to_be_bytes();
        let mac = Some(MacAddr(bytes)).filter(|mac| *mac != MacAddr::ZERO);
        DirectLink { side: self.state.side(), mac }
    }

    /// Ends the mapping, so that no further packet passes.
    pub(crate) fn end(self) {
        self.update(State::ended);
    }

    /// Changes the state, unless the mapping has ended meanwhile. Returns whether it has succeeded.
    #[cold]
    fn update(self, after: impl Fn(State) -> State) -> bool {
        for _ in 0..UPDATES_MAX {
            let current = self.nat.port(self.port);
            if !current.state.is_live() || current.state.client() != self.state.client() {
                return false;
            }
            if current.change_to(after(current.state)) {
                return true;
            }
        }
        false
    }

    /// Replaces the state like [`Self::replace`], and queues the change if a standby needs it.
    fn change_to(self, new: State) -> bool {
        let is_replaced = self.replace(new);
        if is_replaced && new.replicated() != self.state.replicated() {
            self.mark_changed();
        }
        is_replaced
    }

    /// Replaces the state in which the mapping was found, unless another thread was quicker.
    fn replace(self, new: State) -> bool {
        let Self { nat, slot, port, state: old } = self;
        if slot.state.compare_exchange(old.0, new.0, AcqRel, Relaxed).is_err() {
            return false;
        }

        if old.is_live() && !new.is_live() {
            nat.index.set(nat.hash(old.client(), self.service()), port, false);
        }
        let ends_handshake = old.is_handshake() && !new.is_handshake();
        let frees_port = old != State::FREE && new == State::FREE;
        if ends_handshake || frees_port {
            for counts in [&nat.allocation.counts, nat.host(old.client())] {
                counts.handshakes.fetch_sub(u32::from(ends_handshake), Relaxed);
                counts.used.fetch_sub(u32::from(frees_port), Relaxed);
            }
        }
        if frees_port {
            let (block, bit) = bit_of(port);
            nat.taken[block].fetch_and(!bit, Release);
        }
        true
    }

    /// Queues the mapping for replication.
    fn mark_changed(self) {
        let (block, bit) = bit_of(self.port);
        self.nat.changed[block].fetch_or(bit, AcqRel);
    }
}
