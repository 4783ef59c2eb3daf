//! Test support: an initiating [`Client`], and a [`Pair`] that connects it to a gateway over a
//! simulated network in virtual time.
//!
//! Both ends use the same codec and state machine, so these tests verify exchanges and recovery,
//! but not the wire format. Use `examples/responder.rs` to test against other implementations.

pub mod certificates;
mod client;
mod counter_sync;
mod forge;
pub(crate) mod mutation;
mod pair;

pub use client::{AbortMethod, Client, ClientConfig, Device, Loss, Platform, RekeyRefusal};
pub(crate) use forge::rewritten;
pub use forge::{Inside, PayloadList, with_rewriter};
pub use holdfast_eap::testing::Peer as EapPeer;
pub use pair::{Committed, Network, Pair};
