//! The worker of the datapath: ESP from outside becomes clear packets for the targets, and what
//! the targets answer becomes ESP again.
//!
//! What it is: one struct, [`Worker`], generic over the ports it moves packets between, with one
//! method that matters, [`Worker::poll`]; and the few things it shares with the controller.
//! What it is not: it has no thread, socket or clock, knows no DPDK and no Raft, and negotiates
//! nothing.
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
//! `control` is what passes between it and others, `state` what it remembers, `nodes` what happens to packets.
//!
//! Contract:
//! * without a valid [`LeaseCell`] nothing is answered, opened or sealed; the lease is looked at
//!   once more before a burst leaves, should the thread have been stopped meanwhile;
//! * during a handover frames are passed on to the new owner, or kept for it, as they came; a new owner
//!   serves each SA from the moment it is installed, keeps the frames of those that are not, and asks for
//!   them;
//! * sequence numbers come only from granted ranges, inbound numbers are accepted only up to the
//!   committed horizon; both are enforced by `holdfast-ipsec`, asked for here in time;
//! * a poll takes bounded time: at most one burst from each port, a few from other workers, and
//!   [`COMMANDS_PER_POLL`] commands;
//! * a poll neither locks, logs nor waits, and allocates nothing but the copy of a punted frame, within the
//!   limits of its [`PuntClass`], and, when packets are not treated any more, the report for a handover. It frees
//!   nothing: commands bring the memory for their answers along, and all memory goes home by
//!   [`WorkerEvent`]s;
//! * every packet that goes no further is counted under exactly one `DropReason`;
//! * outer fragments are put together before they are looked at, within narrow bounds;
//! * fragments inside the tunnel follow the first one of their datagram, which has its ports, to one
//!   target; those that come before it wait a little;
//! * a peer behind a NAT whose new packets come from another place than its SA sends to is told of;
//! * a packet too long for its tunnel or target goes on in fragments if its sender allows that, else
//!   its sender is told;
//! * a packet whose hops end here goes no further, and its sender is told;
//! * a packet from a peer that is for no service goes where [`InsideRoutes`] lead, or its sender is told;
//! * an ICMP error that no selector takes passes an SA where answers to the packet it is about may;
//! * a target whose [`Way`] is [`Way::Marked`] gets its packets in GUE with a tag under the key of
//!   the epoch ([`Marker`]), never in clear.
#![forbid(unsafe_code)]

mod capture;
mod control;
mod nodes;
mod state;
mod trunk;
mod worker;

pub use capture::{
    COPIES_PER_BURST, CaptureCount, CaptureFate, CaptureFilter, CaptureProtocol, CaptureReader,
    Captured, Tap, tap,
};
#[cfg(any(test, feature = "testing"))]
pub use control::aggregation::set_frame_packets;
pub use control::alone::Controls;
pub use control::command::{Refused, Retired, SaInfo, StoppedSa, WorkerCommand, WorkerEvent};
pub use control::counters::{COUNTERS_LEN, Counters, CountersView, Metric};
pub use control::events::{EventReceiver, EventSender, event_rings};
pub use control::explain::Explanation;
pub use control::handoff::{HANDOFF_RING, Handoff, WORKERS_MAX};
pub use control::ike_spis::IkeSpis;
pub use control::lease::{LeaseCell, LeaseState};
pub use control::mapped_ports::MappedPort;
pub use control::member_addresses::MemberAddresses;
pub use control::mutation::Mutation;
#[cfg(any(test, feature = "testing"))]
pub use control::mutation::set_mutation;
pub use control::punts::PuntClass;
pub use control::ring::{COMMAND_RING, EVENT_RING, RingReceiver, RingSender, ring};
pub use control::routes::InsideRoutes;
pub use control::siblings::Siblings;
pub use control::spread::{Behind, Spread};
pub use control::tables::{
    AddressesV6, ConnectionCount, DontFragment, FlowLabel, FurtherCommon, Keeps, OutsideV6, Prefix,
    SaRef, Stations, Tables, TablesPublisher, TablesReader, TargetEntry, TargetTable, TunnelRules,
    VirtualRouter, Way, next_hop,
};
pub use holdfast_ipsec::DropReason;
pub use nodes::others::Nested;
pub use state::flows::{FLOWS, FLOWS_LISTED_MAX, FlowInfo, OTHER_IDLE_S, TCP_IDLE_S, WAYS};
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
