//! A sans-I/O implementation of IKEv2 (RFC 7296) whose state can fail over to another instance at
//! every step.
//!
//! The responder supports pre-shared keys, certificates and EAP. It rekeys and deletes the SAs that
//! it established, and runs dead peer detection (DPD) on them. After a failover, the new instance
//! can synchronise counters with the peer (RFC 6311), or initiate a new IKE SA to replace an
//! inherited one. The crate also initiates IKE SAs at the caller's request, one attempt at a time.
//!
//! The crate has no socket, clock or source of randomness: datagrams, timestamps and a seed are
//! passed in as arguments. It never touches ESP packets, and only produces the
//! [`holdfast_ipsec::ChildSaParameters`] that the datapath needs.
//!
//! ```text
//!  datagram ──> Ike::handle_datagram ──┐
//!  timer    ──> Ike::handle_timeout  ──┼──> Ike::poll_ready ──> Ready ──> 1. commit its changes
//!  command  ──> Ike::rekey_child, … ───┘                              └─> 2. send its datagrams
//!
//!  IKE_SA_INIT ─> HalfOpen ─ IKE_AUTH + Authenticated ─> IkeSa ─ rekey ─> IkeSa ─ delete ─> (closed)
//!                 exported during an EAP login           exported on every change
//!
//!  Ike::dial, reestablish ─> IKE_SA_INIT ─> Initiation ─ IKE_AUTH + Authenticated ─> IkeSa
//!                                           exported before IKE_AUTH is sent         (deletes the SA
//!                                                                                    it replaces)
//! ```
//!
//! # Contract
//! * **Commit before send.** Send the datagrams of a [`Ready`] only after its changes are
//!   committed, and process each `Ready` in order. An instance that [restores](Ike::restore) the
//!   committed IKE SAs then retransmits the identical response and the outstanding request, and
//!   continues Message IDs and IVs at the right values.
//! * After every input, call [`Ike::poll_ready`] until it returns `None`, and set a timer for
//!   [`Ike::poll_timeout`].
//! * After [`Ike::offload_jobs`], public-key operations for unauthenticated peers are handed out as
//!   [`Job`]s, which the caller can run on any thread. Every table, queue and budget that peers can
//!   fill is shared fairly among [`Source`]s.
//! * A datagram that is malformed or fails authentication changes nothing but a counter.
//! * An IKE SA can be created only from an `Authenticated` proof, which only a verified AUTH
//!   payload yields.
//! * The peer's address and port are taken from its latest authenticated, non-replayed message, or
//!   from its ESP packets as reported to [`Ike::follow`]. Responses go to the source of the request
//!   (section 2.11).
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
