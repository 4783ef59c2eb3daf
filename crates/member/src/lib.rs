//! One member of the cluster: everything a controller decides, as one pure struct.
//!
//! What it is: the composition of the replicated log with its lease (`replica`), the records it
//! agrees upon (`cluster`), IKE (`ike`), and what the workers need (`datapath`): commit before
//! send, grants, takeover, announcements, neighbours, targets, the operator's wishes. The daemon and
//! the simulator run this very struct.
//! What it is not: it has no socket, clock, thread, file or randomness of its own: inputs and time
//! go in, outputs come out. It handles no ESP packet; the workers do.
//!
//! ```text
//!   peers, disk ----> Replica ---Applied--> records --+--> workers: SAs, ranges, horizons
//!                        ^    ---Lease----> ownership +--> workers: lease, tables; ARP
//!                        |                            |
//!                 propose|        load on takeover    v
//!   worker: punt --IKE--> Ike ---Ready--> Outbox --datagrams once applied--> worker: transmit
//!                --ARP--> Neighbours ---> targets up and down, next hops
//!   worker: RangeLow, HorizonLow --> Grants --+--propose
//!   worker: Ambiguous -> Renewals -> Ike      |
//!   operator ---> target set, handover -------'
//!   other members <--fitness, offers--> Handover, succession --> worker: stop, pass on, keep
//!   targets: acknowledgements, reports --> Notices --> weights; who owns, to be told again
//! ```
//!
//! # A member's life
//!
//! ```text
//!              elected                 own TakeOwnership applied, lease valid
//!   Standby -----------> Claiming --------------------------------------------> Owning
//!      ^                     |                                                     |
//!      '---------------------+---------------- leads no more ----------------------'
//! ```
//!
//! # Where things are
//!
//! `member` composes and knows all; `apply` takes in what was committed, `workers` what the workers report. Around them
//! are the organs, each with one struct into which only its own folder looks: `ownership` (law 1), `sas` (law 2), `ike`
//! (law 3), `succession` (who should own, and handing over), `dialling` (connections begun here), `networks`, `targets`
//! and `operator`.
//!
//! # Contract
//!
//! * After every call drain [`Member::poll_output`] and carry the outputs out in order; call
//!   [`Member::handle_timeout`] when [`Member::next_deadline`] has come, inputs that arrived before
//!   first. Who would sleep for it may do so until [`Member::latest_deadline`].
//! * `now` never goes back and is the clock the workers compare the lease with.
//! * Law 1: a lease is put out only while this member is the owner by the records and holds the
//!   lease of the term it took ownership in; it is taken back in the output that ends it.
//! * Law 2: workers get only ranges and horizons that were applied, each once per ownership. What
//!   an owner that hands over left unused its successor gets: only when all its workers stopped.
//! * Law 3: an IKE datagram is put out only when the step that made it, and all before it, are
//!   applied under the ownership it was made in.
//! * Every queue is bounded: [`limits`].
//! * Deterministic: equal configuration, seed and inputs give equal outputs.
#![forbid(unsafe_code)]

mod apply;
mod config;
mod dialling;
mod error;
mod event;
mod ike;
mod io;
pub mod limits;
mod member;
mod networks;
mod operator;
mod ownership;
mod plural;
mod sas;
mod settings;
pub mod steering;
mod succession;
mod targets;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod workers;

pub use config::{
    Addresses, Check, Delivery, MemberConfig, SharedConfig, SuccessionPolicy, Takeback,
    TargetConfig, Traffic,
};
pub use dialling::{DialReply, DialState};
pub use error::MemberError;
pub use event::{FailureCause, HandoverCause, LossCause, MemberEvent, VacateCause};
pub use ike::refused_peers::RefusedPeerReply;
pub use io::{Discarded, Input, Output};
pub use member::Member;
pub use networks::conflicts::AddressConflict;
pub use operator::explain::{ExplainReply, FlowName};
pub use operator::flow_list::FlowQuery;
pub use operator::sa_list::SaQuery;
pub use operator::sa_order::{SaChange, SaSelection};
pub use operator::store_list::{RecordReadiness, RecordReply, StoreListReply};
pub use operator::{
    ChildSaReply, ClusterStatusReply, DoneReply, FlowListReply, FlowReply, IkeSaReply, MemberReply,
    MemberRole, MemberStanding, OperatorReply, OperatorRequest, Problem, RefusedKind, RefusedReply,
    SaListReply, StatusReply, TakeoverReadiness, TargetListReply, TargetReply,
};
pub use ownership::watch::{ThreadSight, WorkerWatch};
pub use sas::renewals::Continuity;
pub use settings::order::{SettingsWish, WishedSettings};
pub use settings::plan::{EditKind, SettingsPlan};
pub use settings::{ReadingPurpose, SettingsReply};
pub use succession::alike::connection_digests;
pub use succession::bulletin::Fitness;
pub use succession::health::Resources;
pub use succession::health::fault::{Fault, Faults};
pub use targets::notices::{NoticeState, OwnerNotice, TargetEvent, TargetReport};
