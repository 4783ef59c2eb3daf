//! The packet processing stages, called nodes. Each module adds methods to the worker's `Nodes`,
//! and `worker` sets their order.
//!
//! ```text
//!   outside --> inbound --> distribute --> io        from peers to targets, and elsewhere inside
//!   either  --> direct ------------------> io        between clients outside tunnels and targets
//!   inside  --> outbound ----------------> io        from targets to peers
//!      |---- handoff: to the worker that has the SA
//!      '---- classify, arp_and_echo: answered here, or for the controller
//! ```

pub(crate) mod accept;
pub(crate) mod access;
pub(crate) mod access_to_peers;
pub(crate) mod acquire;
pub(crate) mod arp_and_echo;
pub(crate) mod backlog;
mod balance;
pub(crate) mod cipher;
pub(crate) mod classify;
pub(crate) mod delivery;
pub(crate) mod direct;
pub(crate) mod direct_errors;
pub(crate) mod direct_nat;
pub(crate) mod direct_return;
pub(crate) mod distribute;
mod encapsulate;
mod flow_ends;
pub(crate) mod flow_review;
pub(crate) mod fragmentation;
pub(crate) mod fragments;
pub(crate) mod gate;
pub(crate) mod handoff;
mod handshakes;
mod hub;
pub(crate) mod icmp_errors;
pub(crate) mod inbound;
pub(crate) mod inbound_v6;
pub(crate) mod inner;
pub(crate) mod inside;
pub(crate) mod inside_v6;
pub(crate) mod io;
mod limits;
pub(crate) mod link;
pub(crate) mod member;
pub(crate) mod nat_rebinding;
pub(crate) mod outbound;
pub(crate) mod outer;
pub(crate) mod outside;
pub(crate) mod outside_v6;
pub(crate) mod probes;
pub(crate) mod punt;
pub(crate) mod reassembly;
pub(crate) mod requests;
mod resets;
pub(crate) mod routing;
mod shards;
pub(crate) mod source_check;
mod steering;
pub(crate) mod too_big;
pub(crate) mod transport;
