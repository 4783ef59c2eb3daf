//! The packet processing stages, called nodes. Each module adds methods to the worker's `Nodes`,
//! and `worker` sets their order.
//!
//! ```text
//!   outside --> inbound --> distribute --> io        from peers to targets, and elsewhere inside
//!   inside  --> outbound ----------------> io        from targets to peers
//!      |---- handing: to the worker that has the SA
//!      '---- classify, answer: answered here, or for the controller
//! ```

pub(crate) mod ahead;
pub(crate) mod answer;
pub(crate) mod awaited;
pub(crate) mod backlog;
pub(crate) mod classify;
pub(crate) mod composed;
pub(crate) mod cut;
pub(crate) mod distribute;
pub(crate) mod elsewhere;
pub(crate) mod fragments;
pub(crate) mod general;
pub(crate) mod handing;
pub(crate) mod hops;
pub(crate) mod inbound;
pub(crate) mod inbound_v6;
pub(crate) mod inner;
pub(crate) mod inside;
pub(crate) mod inside_v6;
pub(crate) mod io;
pub(crate) mod member;
pub(crate) mod moved;
pub(crate) mod others;
pub(crate) mod outbound;
pub(crate) mod outer;
pub(crate) mod outside;
pub(crate) mod outside_v6;
pub(crate) mod probes;
mod punt;
pub(crate) mod reassembly;
pub(crate) mod report;
pub(crate) mod too_big;
pub(crate) mod transport;
pub(crate) mod transport_usual;
