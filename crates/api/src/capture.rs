//! Packet capture messages. Packets captured on the inside network are plaintext, but no capture
//! contains keys.

use prost::Message;
use serde::Serialize;

/// A command to start a packet capture and return its first [`CapturePage`]. The member does not
/// have to be the owner. A member runs one capture at a time, which ends when the API connection
/// closes.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CaptureRequest {
    /// The network to capture on: "outside" or "inside"; empty for both.
    #[prost(string, tag = "1")]
    pub side: String,
    /// Captures only packets with an address in this network, such as "10.77.0.0/16"; empty for any
    /// address.
    #[prost(string, tag = "2")]
    pub host: String,
    /// Captures only packets of this IP protocol.
    #[prost(uint32, optional, tag = "3")]
    pub protocol: Option<u32>,
    /// Captures only ARP packets.
    #[prost(bool, tag = "4")]
    pub arp: bool,
    /// Captures only packets with this TCP or UDP port.
    #[prost(uint32, optional, tag = "5")]
    pub port: Option<u32>,
    /// Captures only ESP packets with this SPI.
    #[prost(uint32, optional, tag = "6")]
    pub spi: Option<u32>,
    /// Captures only dropped packets.
    #[prost(bool, tag = "7")]
    pub dropped: bool,
    /// Captures only packets that are dropped for the reason with this name; empty for any reason.
    #[prost(string, tag = "8")]
    pub drop_reason: String,
    /// The maximum number of bytes to capture from each packet; 0 for as many as possible.
    #[prost(uint32, tag = "9")]
    pub snap_len: u32,
}

/// A request for the next page of the capture that was started on the same API connection.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CaptureNextRequest {}

/// One response during a packet capture, with the packets captured since the previous response.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct CapturePage {
    /// The captured packets, in chronological order.
    #[prost(message, repeated, tag = "1")]
    pub packets: Vec<CapturedPacket>,
    /// The capture interfaces, which captured packets refer to by index.
    #[prost(message, repeated, tag = "2")]
    pub interfaces: Vec<CaptureInterface>,
    /// Whether more captured packets are already waiting to be fetched.
    #[prost(bool, tag = "3")]
    pub more: bool,
    /// Whether the cluster member that captures the packets is the owner (active node).
    #[prost(bool, tag = "4")]
    pub owner: bool,
    /// The cluster member's current time, in Unix nanoseconds.
    #[prost(uint64, tag = "5")]
    pub now_unix_ns: u64,
    /// The maximum number of bytes that the capture keeps of each packet.
    #[prost(uint32, tag = "6")]
    pub snap_len: u32,
}

/// An interface on which packets are captured.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct CaptureInterface {
    /// The name of the capture interface: "outside" or "inside".
    #[prost(string, tag = "1")]
    pub name: String,
    /// The name of the network device on which packets are captured.
    #[prost(string, tag = "2")]
    pub device: String,
    /// The number of packets captured since the capture started.
    #[prost(uint64, tag = "3")]
    pub copied: u64,
    /// The number of matching packets that were missed since the capture started, because too many
    /// arrived at once.
    #[prost(uint64, tag = "4")]
    pub missed: u64,
}

/// A captured packet.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct CapturedPacket {
    /// The time at which the packet was received or sent, in Unix nanoseconds.
    #[prost(uint64, tag = "1")]
    pub unix_ns: u64,
    /// The index of the packet's interface in [`CapturePage::interfaces`].
    #[prost(uint32, tag = "2")]
    pub interface: u32,
    /// Whether the packet was sent rather than received.
    #[prost(bool, tag = "3")]
    pub sent: bool,
    /// The original length of the whole frame, in bytes.
    #[prost(uint32, tag = "4")]
    pub length: u32,
    /// The captured part of the frame.
    #[prost(bytes = "vec", tag = "5")]
    pub bytes: Vec<u8>,
    /// The reason why the packet was dropped; empty if it was not dropped.
    #[prost(string, tag = "6")]
    pub drop_reason: String,
}
