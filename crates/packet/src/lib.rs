//! Packet buffers, ports and wire formats: layer 0 of Holdfast.
//!
//! This crate is internal to Holdfast and has no stable API.
//!
//! This crate defines the types that all other crates use to handle packets: buffers with headroom
//! and tailroom, NIC ports, timestamps and protocol headers. Most headers have two types. A `View`
//! validates the bytes once and then reads fields without further checks. A `Repr` holds the parsed
//! fields and serializes them with `bytes` or `emit`.
//!
//! The crate does not depend on security associations, policies, DPDK, sockets or a clock.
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
//! Guarantees:
//! * No function in this crate panics on bytes from the network. An invalid length is reported as a
//!   [`WireError`].
//! * Once `View::parse` has returned `Ok`, no accessor of the view can fail.
//! * Growing a buffer beyond its capacity returns [`NoRoom`]. Trimming is clamped to the packet
//!   length.
//! * All numbers outside byte slices are in host byte order.
//!
//! # Example
//!
//! Build a UDP packet, and read its header and flow key:
//!
//! ```
//! use holdfast_packet::{FlowKey, frame, ipv4};
//! use std::net::Ipv4Addr;
//!
//! let (client, server) = (Ipv4Addr::new(192, 0, 2, 1), Ipv4Addr::new(192, 0, 2, 53));
//! let packet = frame::udp_packet(client, 40_000, server, 53, b"query");
//!
//! let view = ipv4::View::parse(&packet)?;
//! assert!(view.checksum_is_valid());
//! assert_eq!(FlowKey::of(&view).map(|flow| flow.dst_port), Some(53));
//! # Ok::<(), holdfast_packet::WireError>(())
//! ```
#![forbid(unsafe_code)]

pub mod address_translation;
pub mod arp;
mod buffer;
pub mod checksum;
mod counter_enum;
pub mod esp;
pub mod ethernet;
mod fast_path;
mod fast_path_v6;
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
pub mod napt;
pub mod ndp;
pub mod offload;
pub mod path_test;
pub mod pmtu;
mod port;
pub mod port_translation;
pub mod probe;
pub mod rewrite;
pub mod route;
pub mod rss;
pub mod tcp;
#[cfg(feature = "testing")]
pub mod testing;
mod time;
mod translation;
pub mod udp;
pub mod virtio;
pub mod vlan;

pub use arrayvec::ArrayVec;
pub use buffer::{HEADROOM, HeapBuf, NoRoom, PacketBuf, TAILROOM};
pub use ethernet::MacAddr;
pub use fast_path::{FastPathHeader, PackedMac, packet_for};
pub use fast_path_v6::FastPathHeaderV6;
pub use flow::{FlowKey, PackedFlow, siphash_2_4};
pub use flow_v6::{Flow, FlowKeyV6, PackedFlowV6};
pub use ip_flow::IpFlow;
pub use port::{
    BURST, Destination, LONG_FRAME_MAX, MEMORY_PORT_QUEUE_FRAMES, MemoryPort, Port, Side,
};
pub use time::Nanos;
pub use vlan::VlanId;

/// An error from parsing a packet header. Every variant means that the sender's packet is at fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    /// The input is shorter than the header, or than the length given in the header.
    #[error(
        "the packet is truncated: it is shorter than its header or than the length in its header"
    )]
    Truncated,
    /// A length field is inconsistent with the rest of the header.
    #[error("a length field in the packet header is invalid")]
    BadLength,
    /// The protocol version or ARP hardware type in the header is not supported by this crate.
    #[error("the packet has an unsupported version or type")]
    Unsupported,
    /// The packet's checksum is wrong.
    #[error("the packet has a wrong checksum")]
    BadChecksum,
}
