//! Packet buffers, ports and wire formats: floor 0 of Holdfast.
//!
//! What it is: the words in which every other crate speaks about packets. Buffers with head- and
//! tailroom, the two NIC sides, time as a number, and each header as a *view* (bytes checked once,
//! then read without any further check) and a *Repr* (its meaning: `parse`, `buffer_len`, `emit`).
//!
//! What it is not: it knows no security association, no policy, no DPDK, no socket and no clock.
//!
//! ```text
//!   NIC --Port::rx--> PacketBuf --bytes()--> ethernet::View --payload()--> ipv4::View
//!                                                                            |payload()
//!                        FlowKey <-- parse -- inner IPv4      udp::View <----+----> esp::View
//!                           |hash(seed)                          |nat_traversal()
//!                           v                                    v
//!                        Maglev, flow table               IKE / ESP / keepalive
//! ```
//!
//! Contract:
//! * bytes from the wire never make a function of this crate panic; a bad length is a [`WireError`];
//! * after a `View::parse` returned `Ok`, each accessor is total;
//! * a buffer operation that lacks room returns [`NoRoom`], trims clamp;
//! * all numbers are in host order outside of the byte slices.
#![forbid(unsafe_code)]

pub mod arp;
mod buffer;
pub mod checksum;
mod counted;
pub mod esp;
pub mod ethernet;
mod field;
mod flow;
mod flow_v6;
pub mod fragment;
pub mod fragment_v6;
pub mod frame;
pub mod gue;
pub mod icmp;
pub mod icmpv6;
mod ip_flow;
pub mod ipv4;
pub mod ipv6;
pub mod mld;
pub mod ndp;
pub mod offload;
pub mod path;
mod port;
pub mod ports;
pub mod probe;
pub mod tcp;
mod time;
pub mod udp;
mod usual;
mod usual_v6;
pub mod vlan;

pub use arrayvec::ArrayVec;
pub use buffer::{HEADROOM, HeapBuf, NoRoom, PacketBuf, TAILROOM};
pub use ethernet::MacAddr;
pub use flow::{FlowKey, PackedFlow, siphash_2_4};
pub use flow_v6::{Flow, FlowKeyV6, PackedFlowV6};
pub use ip_flow::IpFlow;
pub use port::{BURST, LONG_FRAME_MAX, MEMORY_PORT_QUEUE_FRAMES, MemoryPort, Port, Side};
pub use time::Nanos;
pub use usual::{Station, UsualHeader};
pub use usual_v6::UsualHeaderV6;
pub use vlan::VlanId;

/// Why bytes are not the header they were taken for. The sender is at fault in every case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    /// Fewer bytes than the header (or the length it names) needs.
    #[error(
        "the packet is truncated: it is shorter than its header or than the length in its header"
    )]
    Truncated,
    /// A length field contradicts the header it stands in.
    #[error("a length field in the packet header is invalid")]
    BadLength,
    /// A version or hardware type other than the one this crate speaks.
    #[error("the packet has an unsupported version or type")]
    Unsupported,
    /// The checksum does not add up.
    #[error("the packet has a wrong checksum")]
    BadChecksum,
}
