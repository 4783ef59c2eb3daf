//! Stateful IPv4 address and port translation (RFC 4787, RFC 5382, RFC 5508).
//!
//! One mechanism hides an *inner* endpoint behind a port of a shared address, for three features:
//!
//! | Feature                 | Inner endpoint | Remote endpoint                                |
//! |-------------------------|----------------|------------------------------------------------|
//! | source NAT              | the peer       | any host on or beyond the inside network       |
//! | NAT delivery            | the peer       | a service, which is translated to its target   |
//! | many-to-one `map_local` | an inside host | any host of the peer                           |
//!
//! Ports come only from blocks that the cluster has committed to a *holder*, which is a peer or
//! a site. A packet belongs to the holder of the SA that carries its flow towards the peer.
//!
//! The assignment of blocks is immutable and published with the other tables. The mappings in a
//! block are atomics that all workers and the controller share: workers create and refresh them, and
//! the controller expires and replicates them. A standby writes them straight into its own table, so
//! a takeover has nothing to load.
//!
//! Mapping and filtering are endpoint-independent, so that peer-to-peer applications work and a
//! mapping has a fixed size. The exception is NAT delivery, where only the target may answer.
//!
//! Clients outside tunnels are not trusted with such mappings; `direct` has stricter ones for them.

mod address;
mod block;
mod bypass;
mod delivered;
mod direct;
mod from_inside;
mod from_peer;
mod index;
mod many_to_one;
mod mapping;
mod ports;
mod replication;
mod search;
mod skipped;
mod table;
#[cfg(test)]
mod tests;

pub use block::{NAT_BLOCK_PORTS, NatBlock};
pub use delivered::DeliveredFlow;
pub use direct::{DIRECT_REST_S, DirectHandshake, DirectLink, DirectNat, DirectUsage};
pub(crate) use direct::{DirectMapping, DirectRefusal};
pub(crate) use from_inside::{Replies, Reply};
pub(crate) use from_peer::{Hidden, RequestId, Requests};
pub(crate) use many_to_one::SharedFragment;
pub(crate) use ports::{PortQueue, Waiter};
pub use replication::{NatCursor, NatRecord};
pub(crate) use search::Found;
pub use skipped::SkippedPorts;
pub use table::{NatPeer, NatTable, NatUsage};
