//! RFC 7296 as a sans-I/O machine: an IKEv2 responder with pre-shared keys, certificates and EAP that also rekeys, deletes
//! and checks the SAs it established, and whose every step can be taken over by another instance. Such
//! an instance may bring counters in step with the peer (RFC 6311), or begin a new IKE SA in place of
//! one it took over. It also begins the IKE SAs that its caller wants, one attempt at a time.
//!
//! It is not a socket, a clock or a source of randomness: datagrams, moments and a seed are arguments.
//! It never touches ESP packets: it makes the [`holdfast_ipsec::ChildSaParameters`] others process packets with.
//!
//! ```text
//!  datagram ──> Ike::handle_datagram ──┐
//!  moment   ──> Ike::handle_timeout  ──┼──> Ike::poll_ready ──> Ready ──> 1. commit its changes
//!  wish     ──> Ike::rekey_child, … ───┘                              └─> 2. send its datagrams
//!
//!  IKE_SA_INIT ─> HalfOpen ─ IKE_AUTH + Authenticated ─> IkeSa ─ rekey ─> IkeSa ─ delete ─> (departed)
//!                 exported while a user logs in          exported with every change
//!
//!  Ike::dial, reestablish ─> IKE_SA_INIT ─> Initiation ─ IKE_AUTH + Authenticated ─> IkeSa; one it replaces is deleted
//!                                           exported before its IKE_AUTH leaves
//! ```
//!
//! # Contract
//! * **Commit before send.** The datagrams of a [`Ready`] may leave only after its changes are
//!   committed, and steps are taken in order. Then a successor that [restores](Ike::restore) the
//!   committed IKE SAs repeats the identical response, sends the outstanding request again, and counts
//!   Message IDs and IVs on from the right place.
//! * After every input call [`Ike::poll_ready`] until it is empty; come back at [`Ike::poll_timeout`].
//! * After [`Ike::offload_jobs`], public-key operations for unauthenticated peers leave as [`Job`]s, and the caller runs
//!   them wherever it likes. Every table, queue and budget that peers can fill is shared fairly among [`Source`]s.
//! * A datagram that is malformed or does not authenticate changes nothing but a counter.
//! * An IKE SA is only ever made from an `Authenticated` proof, which only a verified AUTH payload
//!   yields.
//! * The peer's address and port are those of its last authentic, fresh message, or of its ESP as
//!   [`Ike::follow`] is told; answers go where the request came from (section 2.11).
#![forbid(unsafe_code)]

mod access;
mod account;
mod addresses;
mod algorithm;
mod auth;
mod behind;
mod budget;
mod child;
mod codec;
mod config;
mod cookie;
mod counters;
mod create_child;
mod credentials;
mod dial;
mod disown;
mod eap;
mod endpoint;
mod error;
mod exchange;
mod failed_login;
mod fair;
mod follow;
mod follow_up;
mod follow_up_child;
mod fragment;
mod half_open;
mod identity;
mod informational;
mod init;
mod initiate;
mod initiate_auth;
mod initiate_jobs;
mod intermediate;
mod job;
mod keys;
mod lease;
mod mobike;
mod mutation;
mod nat;
mod offers;
mod pairs;
mod per_worker;
mod probe;
mod protect;
mod ready;
mod refused;
mod rekey_child;
mod rekey_ike;
mod rss;
mod sa;
mod state;
mod state_eap;
mod state_extras;
mod state_initiation;
mod suites;
mod sync;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

#[cfg(test)]
mod tests;
mod transport;
mod unwilling;
mod ways;

pub use access::{AccessPolicy, Reassignment, Verdict, changed_by_level, hidden_connections};
pub use account::{SessionChange, SessionNews};
pub use algorithm::{EsnPolicy, EspProposal, IkeEncryption, IkeProposal, IkeSuite};
pub use config::{
    Connection, Identity, IkeConfig, OtherKey, RetransmitSchedule, TakeoverPolicy, Unique,
};
pub use counters::{IkeCounters, Refusal};
pub use credentials::{LocalAuth, RemoteAuth};
pub use dial::{ConnectionState, Double, Start};
pub use endpoint::{Ike, IkeSaSummary};
pub use error::{IkeError, ProposalError};
pub use fair::{FairQueue, FairTable, Source};
pub use identity::Pattern;
pub use initiate::Dial;
pub use job::{Job, JobResult};
pub use lease::AddressPool;
pub use mutation::Mutation;
#[cfg(any(test, feature = "testing"))]
pub use mutation::set_mutation;
pub use ready::{Change, Datagram, IkeSpi, Outcome, Ready};
pub use refused::{RefusedPeer, Remark};
pub use rss::{EspKinds, RSS_KEY};
pub use state::RecordFormat;
pub use state_eap::{identity_of, user_of};
pub use sync::SyncSupport;
