//! The datapath worker: decrypts ESP from the outside network for the targets (backends), and
//! encrypts the targets' replies.
//!
//! This crate is internal to Holdfast and has no stable API.
//!
//! The crate provides [`Worker`], which is generic over its ports and driven by [`Worker::poll`],
//! and the types that a worker shares with the controller. It has no threads, sockets or clock of
//! its own, does not depend on DPDK or Raft, and does not negotiate SAs.
//!
//! ```text
//!  controller --WorkerCommand ring--> +--------------------------------------------------+
//!             --TablesPublisher-----> |                     Worker                       |
//!             --LeaseCell-----------> |                                                  |
//!             <--events, punts------- |  outside rx -> classify -> lookup -> open        |
//!             <--Counters------------ |      -> accept -> decapsulate -> distribute -> inside tx
//!                                     |  inside rx  -> classify -> policy -> encapsulate |
//!  other workers <--Handoff---------> |      -> seal ------------------------> outside tx|
//!                                     +--------------------------------------------------+
//! ```
//!
//! The `control` module holds the communication with the controller and other workers, `state`
//! holds a worker's tables, `nodes` holds the packet processing stages, `nat` holds stateful address
//! translation, and `sharing` lets workers encrypt and decrypt for each other.
//!
//! Guarantees:
//! * Without a valid [`LeaseCell`], the worker does not answer for the cluster's addresses, decrypt
//!   or encrypt. The lease is checked again just before a burst is sent, in case the thread was
//!   paused.
//! * During a handover (switchover), frames are forwarded to the new owner (active node), or held
//!   for it, unchanged.
//! * Outbound sequence numbers come only from granted ranges, and the worker requests more in time.
//! * An inbound packet has no effect until its [`MarkCells`] release it, unless its SA is exempt.
//! * A poll takes bounded time: it handles one burst from each port (a few more while a backlog is
//!   released), a few bursts from other workers, and at most [`COMMANDS_PER_POLL`] commands, or up to
//!   1,024 ahead of new lookup tables.
//! * A poll does not lock, log or wait. It allocates only the copy of a punted frame, within the
//!   limits of its [`PuntClass`]. It frees nothing: commands carry the memory for their replies, and
//!   all memory returns to the controller in [`WorkerEvent`]s.
//! * Every dropped packet is counted under exactly one `DropReason`.
//! * Outer fragments are reassembled before further processing, within tight resource limits.
//! * Inner fragments go to the same target as the first fragment of their datagram, which carries
//!   the ports. Fragments that arrive before the first one are held briefly.
//! * The controller is notified when new packets of a peer behind a NAT come from an address or
//!   port other than the one that its SA sends to.
//! * A packet that is too long for its tunnel or target is fragmented if its sender allows that.
//!   Otherwise the sender gets an ICMP error.
//! * A packet whose TTL or hop limit expires is dropped, and its sender gets an ICMP error.
//! * A packet from a peer that is not addressed to a service is routed by [`InsideRoutes`], or its
//!   sender gets an ICMP error.
//! * A packet from a peer is forwarded only if the [`AccessTable`] allows it. Mapped prefixes are
//!   translated right after decryption and right before encryption.
//! * A packet from a route-based tunnel is forwarded only if the [`RouteTable`] leads back to the
//!   site of that tunnel.
//! * Stateful NAT uses only the ports that the [`NatTable`] gives to a peer's session, and replies to
//!   those ports are encrypted only for that session.
//! * An ICMP error that matches no traffic selector may use an SA that would carry replies to the
//!   packet it quotes.
//! * A target whose [`TargetDelivery`] is [`TargetDelivery::Marked`] receives its packets
//!   encapsulated in GUE and authenticated with the key of the current epoch ([`Marker`]), unless they
//!   come from a direct client.
//! * A clear packet reaches a service only if the [`DirectTable`] admits it and no peer can have its
//!   source. It is never authenticated, routed or encrypted, and causes no event.
//!
//! # Example
//!
//! Poll a worker on in-memory ports. Without the ownership lease, it forwards nothing:
//!
//! ```
//! use holdfast_crypto::Portable;
//! use holdfast_datapath::{Worker, WorkerLimits, WorkerParts};
//! use holdfast_packet::{MacAddr, MemoryPort, Nanos, Side};
//!
//! let port = |number| MemoryPort::new(MacAddr([2, 0, 0, 0, 0, number]), 1500);
//! let limits = WorkerLimits { sas: 16, flows: 64, held: 64 };
//! let (parts, _) = WorkerParts::single_worker(port(1), port(2), Box::new(Portable), limits);
//! let mut worker = Worker::new(parts);
//!
//! worker.port_mut(Side::Outside).deliver(&[0; 60]);
//! assert_eq!(worker.poll(Nanos::from_ms(1)).packets, 1);
//! assert!(worker.port_mut(Side::Inside).take_sent().is_empty());
//! ```
#![forbid(unsafe_code)]

mod capture;
mod control;
mod nat;
mod nodes;
mod sharing;
mod state;
mod sync;
mod trunk;
mod worker;

pub use capture::{
    COPIES_PER_BURST, CaptureCount, CaptureFate, CaptureFilter, CaptureProtocol, CaptureReader,
    Captured, Tap, tap,
};
pub use control::access::{AccessTable, Mapping, SaException};
pub use control::address_set::AddressSet;
pub use control::affinity::{Affinity, Identities, PeerIdentity};
#[cfg(any(test, feature = "testing"))]
pub use control::aggregation::set_frame_packets;
pub use control::command::{
    Allowance, Refused, Resumed, Retired, SaInfo, WorkerCommand, WorkerEvent,
};
pub use control::counters::{COUNTERS_LEN, Counters, CountersView, Metric};
pub use control::direct::{DirectService, DirectTable, PeerSources};
pub use control::events::{EventReceiver, EventSender, event_rings};
pub use control::explain::Explanation;
pub use control::handoff::{HANDOFF_RING, Handoff, WORKERS_MAX, handoff_budget};
pub use control::host::{ConnectionNetworks, HostTable, LearnedAddresses, MachineRoutes};
pub use control::ike_spis::IkeSpis;
pub use control::lease::{LeaseCell, LeaseState};
pub use control::mapped_ports::MappedPort;
pub use control::mark_cells::MarkCells;
pub use control::member_addresses::MemberAddresses;
pub use control::mutation::Mutation;
#[cfg(any(test, feature = "testing"))]
pub use control::mutation::set_mutation;
pub use control::punts::PuntClass;
pub use control::ring::{COMMAND_RING, EVENT_RING, RingReceiver, RingSender, ring};
pub use control::route_table::{Route, RouteId, RoutePath, RouteTable, SaTunnel};
pub use control::routes::{InsideRoutes, METADATA_SERVICES};
pub use control::service_map::{ServiceDefinition, ServiceMap};
pub use control::services::{BackendState, Services};
pub use control::shards::{PinnedPeers, ShardTable};
pub use control::siblings::Siblings;
pub use control::single_worker::Controls;
pub use control::slot_map::SlotMap;
pub use control::tables::{
    AddressesV6, ConnectionCount, DontFragment, FlowLabel, FurtherCommon, Keeps, OutsideV6,
    PortMacs, Prefix, SaRef, Tables, TablesPublisher, TablesReader, TargetDelivery, TargetEntry,
    TargetTable, TunnelRules, VirtualRouter, next_hop,
};
pub use control::trials::{Trial, TrialPermit};
pub use control::versions::Versions;
pub use holdfast_ipsec::DropReason;
pub use nat::{
    DIRECT_REST_S, DeliveredFlow, DirectHandshake, DirectLink, DirectNat, DirectUsage,
    NAT_BLOCK_PORTS, NatBlock, NatCursor, NatPeer, NatRecord, NatTable, NatUsage, SkippedPorts,
};
pub use sharing::{CipherGroup, CipherJob};
pub use state::flows::{FLOWS, FLOWS_LISTED_MAX, FlowInfo, OTHER_IDLE_S, TCP_IDLE_S, WAYS};
pub use state::handshakes::{HandshakeAnswer, Handshakes};
pub use state::holding::{HELD_PACKETS_MAX, HELD_PACKETS_MIN};
pub use state::mark::{
    MARK_KEY_LEN, MARK_OVERHEAD, MARK_OVERHEAD_V6, MarkEnds, MarkKey, MarkRefusal, Marker,
    mark_overhead, open_mark,
};
pub use state::placement::Placement;
pub use state::sad::SAS_PER_WORKER;
pub use trunk::TrunkPort;
pub use worker::{COMMANDS_PER_POLL, PollResult, Worker, WorkerLimits, WorkerParts};

#[cfg(test)]
mod tests;
