//! The control plane of one cluster member, as a deterministic state machine without I/O.
//!
//! [`Member`] combines the replicated log and its lease (`replica`), the replicated records
//! (`cluster`), IKE (`ike`) and the workers' tables and commands (`datapath`). It implements commit
//! before send, sequence number grants, failover, address announcements, neighbour resolution,
//! target management and operator requests. The daemon and the simulator, called the I/O shell
//! here, run this same struct.
//!
//! A member has no sockets, clock, threads, files or randomness of its own: it takes inputs and the
//! time, and produces outputs. ESP packets are handled by the workers.
//!
//! This crate is internal to Holdfast and has no stable API.
//!
//! ```text
//!   peers, disk ----> Replica ---Applied--> records --+--> workers: SAs, ranges, marks
//!                        ^    ---Lease----> ownership +--> workers: lease, tables; ARP
//!                        |                            |
//!                 propose|        load on takeover    v
//!   worker: punt --IKE--> Ike ---Ready--> Outbox --datagrams once applied--> worker: transmit
//!                --ARP--> Neighbours ---> targets up and down, next hops
//!   worker: RangeLow, Received ----> Grants --+--propose
//!   worker: Ambiguous -> Renewals -> Ike      |
//!   operator ---> target set, handover -------'
//!   other members <--health, offers---> Handover, succession --> worker: stop, relay, buffer
//!   targets: acknowledgements, reports --> Announcements --> weights; repeated owner announcements
//! ```
//!
//! # States
//!
//! ```text
//!              elected                 claim applied, marks read, lease valid
//!   Standby -----------> Claiming --------------------------------------------> Owning
//!      ^                     |                                                     |
//!      '---------------------+--------------- leadership lost ---------------------'
//! ```
//!
//! # Modules
//!
//! `member` ties everything together, `apply` handles committed log entries, and `workers` handles
//! worker events. Each of the other components has one struct whose fields are private to its
//! module: `ownership` (invariant 1), `sas` and `marks` (invariant 2), `ike` and `bgp` (invariant 3),
//! `succession` (choice of owner, and switchover), `initiating`, `disconnects`, `networks`, `targets`
//! and `operator`.
//!
//! A component's methods take the shared `context` (configuration, replica, ownership and output
//! queue) and the few other components that they need. [`Member`] itself only dispatches inputs and
//! runs the steps that involve many components, such as taking and giving up the ownership.
//! `scheduler` runs the components' tasks, and `replacement` has their notices of a new
//! configuration or state.
//!
//! # Contract
//!
//! * After every call, drain [`Member::poll_output`] and perform the outputs in order. Call
//!   [`Member::handle_timeout`] when [`Member::next_deadline`] is reached, after passing in any
//!   inputs that arrived earlier. An idle caller may sleep until [`Member::latest_deadline`].
//! * All walks over SAs and routes share [`limits::TURN_WORK_MAX`] from the end of one call of
//!   [`Member::handle_timeout`] to the end of the next. Look for new inputs between two such calls.
//! * `now` never decreases, and comes from the clock that the workers compare the lease with.
//! * Invariant 1: a lease is published only while the replicated state names this member as the
//!   owner and the member holds the lease of the term in which it took ownership. The lease is
//!   withdrawn in the output that ends the ownership.
//! * Invariant 2 ("commit before use"): workers get only outbound sequence number ranges that have
//!   been applied, each once per ownership. They start inbound at the marks that were read from the
//!   other members; see [`Member::offload_marks`].
//! * Invariant 3 ("commit before send"): an IKE datagram is sent only after the step that produced
//!   it, and all earlier steps, have been applied under the same ownership. The same holds for the
//!   TCP segments of a BGP session.
//! * Every queue is bounded; see [`limits`].
//! * The same configuration, seed and inputs produce the same outputs.
//!
//! # Example
//!
//! A witness (a member that votes but forwards no traffic) starts with an empty disk and runs its
//! timers once.
//!
//! ```
//! use holdfast_cluster::{Incarnation, MemberId, level};
//! use holdfast_member::{Input, Member, MemberConfig, Output};
//! use holdfast_packet::Nanos;
//! use holdfast_replica::{Recovered, Timing};
//!
//! let config = MemberConfig {
//!     id: MemberId(3),
//!     members: vec![MemberId(1), MemberId(2), MemberId(3)],
//!     witnesses: [MemberId(3)].into(),
//!     traffic: None,
//!     timing: Timing::DEFAULT,
//!     // The remaining fields are omitted.
//! #   incarnation: Incarnation(1),
//! #   member_addresses: Default::default(),
//! #   join: false,
//! #   release: String::new(),
//! #   epoch_floor: 0,
//! #   level_max: level::LEVEL,
//! #   level_by_hand: false, expected_agents: Vec::new(),
//! #   maglev_seed: 1,
//! #   flow_seed: 2,
//! #   succession: Default::default(),
//! #   settings_generation: 0,
//! #   file_settings: Default::default(),
//! };
//! let seed = [7; 32]; // The daemon draws a new random seed at every start.
//! let mut member = Member::new(config, Recovered::default(), seed, Nanos::ZERO)?;
//!
//! let now = member.next_deadline().unwrap_or(Nanos::ZERO);
//! member.handle_timeout(now);
//! while let Some(output) = member.poll_output() {
//!     match output {
//!         // A real shell reports a batch only after it has written and synced it.
//!         Output::Persist(batch) => member.handle(now, Input::Persisted(batch.number)),
//!         Output::Event(event) => println!("{event}"),
//!         _ => {}
//!     }
//! }
//! assert!(!member.knows_leader());
//! # Ok::<(), holdfast_member::MemberError>(())
//! ```
#![forbid(unsafe_code)]

mod apply;
mod bgp;
mod census;
mod config;
mod connection_history;
mod context;
mod crls;
mod disconnects;
mod error;
mod event;
mod exposure;
#[rustfmt::skip]
#[allow(missing_docs, reason = "generated code")]
mod generated;
mod ike;
mod initiating;
mod io;
pub mod limits;
mod liveness;
mod marks;
mod member;
mod nat;
mod networks;
mod operator;
mod owner_report;
mod ownership;
mod partners;
pub mod plural;
mod radius;
mod rate;
mod replacement;
mod restart;
mod routing;
mod sas;
mod scheduler;
mod settings;
mod shards;
pub mod steering;
mod succession;
mod targets;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod workers;

/// The messages in which 0.3.0 forwards a change of the configuration. Delete them with level 35.
pub mod level_35 {
    pub use crate::generated::message::Body;
    pub use crate::generated::{Message, SettingsAnswer, SettingsPart, SettingsRequest};
}

pub use config::{
    Addresses, Backend, BgpConfig, BgpPeering, Check, CheckTiming, Connection, Delivery,
    DirectConfig, HealthCheck, HttpCheck, InsideNeighbor, MemberConfig, MovedBy, NatConfig, Probes,
    ServiceConfig, ServicePolicy, SharedConfig, SourceNat, SuccessionPolicy, Takeback,
    TargetConfig, Traffic,
};
pub use crls::{CrlJob, CrlJobKind, CrlJobResult, CrlRequest, FetchError, SavedCrl};
pub use error::MemberError;
pub use event::{FailureCause, HandoverCause, LossCause, MemberEvent, VacateCause};
pub use ike::refused_peers::RefusedPeerReply;
pub use initiating::{
    InitiatorState, InitiatorStatus, LOOKUP_TIMEOUT_MS, LookupFailure, PeerAnswer,
};
pub use io::{Discarded, Input, Output};
pub use member::Member;
pub use networks::conflicts::AddressConflict;
pub use networks::host_report::HostReport;
pub use networks::uplink::Uplink;
pub use operator::sa_change::selects_peer;
pub use operator::status::{ClusterStatusReply, MemberReply, StatusReply, VotingStatus};
pub use operator::targets::TargetReply;
pub use operator::{OperatorReply, OperatorRequest};
pub use ownership::watch::{ThreadState, WorkerWatchdog};
pub use radius::RadiusStates;
pub use restart::{RestartCapacity, RestartMemory};
pub use sas::renewals::Continuity;
pub use scheduler::Walk;
pub use settings::change::PreparedChange;
pub use settings::disk_room::DiskRoom;
pub use settings::hashes::{Hashing, hash_in, with_hashed_password, without_passwords};
pub use settings::history::{Options, differing, not_in_history, options, statements, summarized};
pub use settings::judge::{Comparison, Judge};
pub use settings::logins::user_logins;
pub use settings::prepare::{Basis, Lookups, PreparedConfig};
pub use settings::request::{Order, RequestedSettings, SettingsRequest};
pub use settings::withdrawals::{is_more_suspended, parse_expiry};
pub use settings::{ReadingPurpose, SettingsReply};
pub use shards::Shards;
pub use succession::config_digests::connection_digests;
pub use succession::health::Resources;
pub use succession::health::address_hook::AddressHook;
pub use succession::health::balancer::BalancerProbe;
pub use succession::health::fault::{Fault, Faults};
pub use succession::messages::Fitness;
pub use succession::ports::RepairContext;
pub use targets::announcements::{NoticeState, OwnerAnnouncement, TargetEvent, TargetReport};
pub use targets::placement::OpenFlows;
