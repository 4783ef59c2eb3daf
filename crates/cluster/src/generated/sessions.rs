// This file is @generated from crates/cluster/proto/log.proto by tests/schemas.rs.

/// The identity and the addresses of the peer of a VPN session, as text for the operator.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SessionPeer {
    /// The peer's authenticated IKE identity or EAP user name.
    #[prost(string, tag = "1")]
    pub identity: ::prost::alloc::string::String,
    /// The name of the configured IKE connection that the peer uses.
    #[prost(string, tag = "2")]
    pub connection: ::prost::alloc::string::String,
    /// The address and UDP port from which the peer's IKE messages arrive.
    #[prost(string, tag = "3")]
    pub outer: ::prost::alloc::string::String,
    /// The peer's addresses, prefixes or ranges (FIRST-LAST) inside the tunnel, as the targets see
    /// them.
    #[prost(string, repeated, tag = "4")]
    pub inner: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// Whether identity or inner was shortened to fit a size limit.
    #[prost(bool, tag = "5")]
    pub is_truncated: bool,
    /// Whether the identity is only the name that the peer gave to a RADIUS server outside an EAP
    /// tunnel, which any user could have given.
    #[prost(bool, tag = "6")]
    pub is_unproven: bool,
    /// The ID of the site whose NAT ports the peer shares, or 0. From feature level 24 on for a named
    /// site, and from level 33 on also for backup tunnels and for an identity with its networks.
    #[prost(fixed64, tag = "7")]
    pub site: u64,
    /// The authentication method, or empty if it is unknown. From feature level 25 on, like
    /// `has_shared_key`.
    #[prost(string, tag = "260")]
    pub authentication: ::prost::alloc::string::String,
    /// Whether the peer's pre-shared key also admitted other identities. A session never loses this
    /// mark.
    #[prost(bool, tag = "261")]
    pub has_shared_key: bool,
}
/// A change to the VPN session of the IKE SA with the local SPI `ike`.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SessionChange {
    /// The local SPI of the IKE SA whose VPN session changes.
    #[prost(fixed64, tag = "1")]
    pub ike: u64,
    /// The time of the change to the VPN session, in Unix seconds on the active node's clock.
    #[prost(uint64, tag = "2")]
    pub unix_s: u64,
    /// The kind of the change to the VPN session.
    #[prost(oneof = "session_change::Step", tags = "3, 4, 5")]
    pub step: ::core::option::Option<session_change::Step>,
}
/// Nested message and enum types in `SessionChange`.
pub(crate) mod session_change {
    /// The kind of the change to the VPN session.
    #[derive(Eq)]
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Step {
        /// Starts the session, or updates it if the peer's facts differ.
        #[prost(message, tag = "3")]
        Peer(super::SessionPeer),
        /// Moves the session to the IKE SA with this local SPI.
        #[prost(fixed64, tag = "4")]
        Rekeyed(u64),
        /// Ends the session for this reason. Its end record waits for a final SessionTraffic.
        #[prost(string, tag = "5")]
        Ended(::prost::alloc::string::String),
    }
}
/// Adds to the byte counts of VPN sessions.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CountSessions {
    #[prost(message, optional, tag = "1")]
    pub owner: ::core::option::Option<Owner>,
    #[prost(uint64, tag = "2")]
    pub unix_s: u64,
    #[prost(message, repeated, tag = "3")]
    pub traffic: ::prost::alloc::vec::Vec<SessionTraffic>,
}
/// The traffic of a VPN session since the owner last reported it.
#[derive(Copy)]
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SessionTraffic {
    /// The ID of the VPN session that carried the traffic.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The additional bytes of decrypted packets from the peer.
    #[prost(uint64, tag = "2")]
    pub bytes_in: u64,
    /// The additional bytes of packets that were encrypted for the peer.
    #[prost(uint64, tag = "3")]
    pub bytes_out: u64,
    /// Whether this is the last count of an ended session, which produces its end record.
    #[prost(bool, tag = "4")]
    pub is_final: bool,
}
/// The times, in Unix seconds, and the byte counts of a VPN session.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SessionUsage {
    /// The VPN session's ID, which is the local SPI of its first IKE SA.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The local SPI of the VPN session's latest IKE SA.
    #[prost(fixed64, tag = "2")]
    pub ike: u64,
    /// The time at which the VPN session started.
    #[prost(uint64, tag = "3")]
    pub start_s: u64,
    /// The time since which the peer has had its current addresses and connection.
    #[prost(uint64, tag = "4")]
    pub updated_s: u64,
    /// The time at which the VPN session ended, or 0 while that is unknown.
    #[prost(uint64, tag = "5")]
    pub end_s: u64,
    /// The reason why the VPN session ended, or absent while it is open.
    #[prost(string, optional, tag = "6")]
    pub reason: ::core::option::Option<::prost::alloc::string::String>,
    /// The bytes of decrypted packets from the peer.
    #[prost(uint64, tag = "7")]
    pub bytes_in: u64,
    /// The bytes of packets that were encrypted for the peer.
    #[prost(uint64, tag = "8")]
    pub bytes_out: u64,
    /// The Raft term of the active node that saw the VPN session start, or 0 if its tunnel is older
    /// than the session log. Only that node's byte counts are complete.
    #[prost(uint64, tag = "9")]
    pub epoch: u64,
    /// The ID under which the peer holds NAT ports, which may come from another session of its site.
    /// If it is 0, the holder is `id`. Level 23.
    #[prost(fixed64, tag = "10")]
    pub peer_digest: u64,
    /// The NAT ports that the peer has had since `updated_s`. Level 23.
    #[prost(message, repeated, tag = "11")]
    pub nat: ::prost::alloc::vec::Vec<PortRange>,
    /// The time of the last count that added to `bytes_in`, or 0 if it is unknown. Level 33.
    #[prost(uint64, tag = "15")]
    pub last_packet_s: u64,
}
/// A record of the VPN session log, or a session without an end record if `number` is 0.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Session {
    #[prost(message, optional, tag = "1")]
    pub peer: ::core::option::Option<SessionPeer>,
    #[prost(message, optional, tag = "2")]
    pub usage: ::core::option::Option<SessionUsage>,
    /// Whether the peer's addresses or connection have changed since the start.
    #[prost(bool, tag = "3")]
    pub is_updated: bool,
    /// The record's position: the epoch in which it was made, and its number, counted from 1.
    #[prost(uint64, tag = "4")]
    pub epoch: u64,
    #[prost(uint64, tag = "5")]
    pub number: u64,
}
/// Updates the records of the connections whose state or last failure has changed.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RecordConnections {
    #[prost(message, optional, tag = "1")]
    pub owner: ::core::option::Option<Owner>,
    #[prost(message, repeated, tag = "2")]
    pub records: ::prost::alloc::vec::Vec<ConnectionRecord>,
    /// The names of the connections that are no longer configured.
    #[prost(string, repeated, tag = "3")]
    pub removed: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
/// The part of a connection's row in the connection list that a new owner could not derive.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ConnectionRecord {
    /// The connection's name.
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    /// The connection's state, as a `ConnectionState` of the API.
    #[prost(int32, tag = "2")]
    pub state: i32,
    /// The state that the connection's SAs alone showed.
    #[prost(int32, tag = "3")]
    pub sa_state: i32,
    /// The time at which the state began.
    #[prost(uint64, tag = "4")]
    pub since_unix_s: u64,
    /// The phase and the reason of the last failure.
    #[prost(string, tag = "5")]
    pub last_failure: ::prost::alloc::string::String,
}
/// Replaces the NAT ports of some peers. An item with a port that another peer has is refused.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SetNatPorts {
    #[prost(message, optional, tag = "1")]
    pub owner: ::core::option::Option<Owner>,
    #[prost(uint64, tag = "2")]
    pub unix_s: u64,
    #[prost(message, repeated, tag = "3")]
    pub holdings: ::prost::alloc::vec::Vec<NatHolding>,
}
/// All NAT ports of one peer.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct NatHolding {
    /// The peer that has the ports; see `SessionUsage.peer_digest`.
    #[prost(fixed64, tag = "1")]
    pub holder: u64,
    /// The user against whose share the ports count.
    #[prost(fixed64, tag = "2")]
    pub user: u64,
    /// The ports, in the order in which they were granted.
    #[prost(message, repeated, tag = "3")]
    pub ranges: ::prost::alloc::vec::Vec<PortRange>,
    /// The site of the holder's session that ended last, or 0. `SetNatPorts` does not change it.
    /// Level 33.
    #[prost(fixed64, tag = "4")]
    pub site: u64,
}
/// Consecutive blocks of 64 ports of an IPv4 address. Block n begins at port 64 * n. A block covers
/// TCP ports, UDP ports and ICMP IDs.
#[derive(Copy)]
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PortRange {
    /// The IPv4 address, as a number.
    #[prost(fixed32, tag = "1")]
    pub address: u32,
    /// The number of the first block, which is its first port divided by the size of a block.
    #[prost(uint32, tag = "2")]
    pub first_block: u32,
    /// The number of blocks.
    #[prost(uint32, tag = "3")]
    pub blocks: u32,
    /// Whether the ports are out of use, and only kept from other peers until late replies end.
    #[prost(bool, tag = "4")]
    pub is_retired: bool,
}
