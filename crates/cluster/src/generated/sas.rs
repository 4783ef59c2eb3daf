// This file is @generated from crates/cluster/proto/log.proto by tests/schemas.rs.

/// The changes of one IKE exchange, which are applied in order and atomically.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Ike {
    #[prost(message, optional, tag = "1")]
    pub owner: ::core::option::Option<Owner>,
    #[prost(message, repeated, tag = "2")]
    pub changes: ::prost::alloc::vec::Vec<StateChange>,
}
/// One change to the SA records.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct StateChange {
    /// For a deletion, the owner to which the record must belong.
    #[prost(message, optional, tag = "40")]
    pub expected_owner: ::core::option::Option<Owner>,
    #[prost(oneof = "state_change::Change", tags = "1, 2, 3, 4, 80, 160, 180, 360")]
    pub change: ::core::option::Option<state_change::Change>,
}
/// Nested message and enum types in `StateChange`.
pub(crate) mod state_change {
    #[derive(Eq)]
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Change {
        /// Creates or replaces the record of an IKE SA.
        #[prost(message, tag = "1")]
        PutIke(super::IkeSa),
        /// Deletes the IKE SA with this local SPI, and its Child SAs.
        #[prost(fixed64, tag = "2")]
        DeleteIke(u64),
        /// Installs a Child SA, or moves it to another IKE SA.
        #[prost(message, tag = "3")]
        PutChild(super::PutChildSa),
        /// Deletes the Child SA with this inbound SPI.
        #[prost(fixed32, tag = "4")]
        DeleteChild(u32),
        /// An update of the address or port of a Child SA's peer. Written from level 7 on.
        #[prost(message, tag = "80")]
        RedirectChild(super::RedirectChildSa),
        /// A grant of extra ESP sequence numbers to a new Child SA. Written from level 16 on.
        #[prost(message, tag = "160")]
        Reserve(super::ReserveNumbers),
        /// Level 18.
        #[prost(message, tag = "180")]
        Session(super::SessionChange),
        /// Level 36.
        #[prost(message, tag = "360")]
        PatchIke(super::IkePatch),
    }
}
/// The record of an IKE SA.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct IkeSa {
    /// The local SPI.
    #[prost(fixed64, tag = "1")]
    pub spi: u64,
    /// The name of the connection.
    #[prost(string, tag = "2")]
    pub connection: ::prost::alloc::string::String,
    /// The binary IKE record; see docs/contributing/formats.md.
    #[prost(message, optional, tag = "3")]
    pub state: ::core::option::Option<Secret>,
    /// Present in snapshots only. In a command, the record gets the command's owner.
    #[prost(message, optional, tag = "40")]
    pub ownership: ::core::option::Option<RecordOwnership>,
    /// Whether the record may lag behind the peer, because later entries may have been lost. Written
    /// in snapshots only, from level 8 on.
    #[prost(bool, tag = "80")]
    pub may_be_stale: bool,
    /// The configuration revision under which the peer began to log in. Written from level 14 on.
    #[prost(uint64, tag = "130")]
    pub login_revision: u64,
    /// A number for the session while a revoked member may know its keys. In snapshots only. Level 25.
    #[prost(uint32, tag = "255")]
    pub exposure: u32,
    /// The latest patch of `state`, as in `IkePatch`. In snapshots only. Level 36.
    #[prost(message, optional, tag = "360")]
    pub patch: ::core::option::Option<Secret>,
}
/// A small change to the record of an IKE SA. It replaces the record's previous patch.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct IkePatch {
    /// The local SPI.
    #[prost(fixed64, tag = "1")]
    pub spi: u64,
    /// The difference from the last `IkeSa.state`; see docs/contributing/formats.md.
    #[prost(message, optional, tag = "2")]
    pub patch: ::core::option::Option<Secret>,
}
/// Bytes that contain keys. They are zeroized on drop and never printed.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
#[prost(skip_debug)]
pub struct Secret {
    #[prost(bytes = "vec", tag = "1")]
    pub bytes: ::prost::alloc::vec::Vec<u8>,
}
/// The owner that last wrote or adopted an SA record, and whether the SA is active.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RecordOwnership {
    #[prost(message, optional, tag = "1")]
    pub owner: ::core::option::Option<Owner>,
    /// Absent if the SA is active.
    #[prost(message, optional, tag = "2")]
    pub hold: ::core::option::Option<Hold>,
}
/// The reason why an SA is inactive.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Hold {
    /// Whether the owner has stopped trying to re-establish the SA.
    #[prost(bool, tag = "1")]
    pub failed: bool,
    #[prost(string, tag = "2")]
    pub reason: ::prost::alloc::string::String,
    /// The time until the owner deletes the record. Each takeover restarts it.
    #[prost(uint64, tag = "3")]
    pub keep_ms: u64,
}
/// A new or moved Child SA. Its fields have the same tags as in `ChildSa`, so that a member can copy
/// fields that it does not know from a command into a snapshot.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PutChildSa {
    /// The local SPI of the IKE SA to which the Child SA belongs.
    #[prost(fixed64, tag = "1")]
    pub ike: u64,
    #[prost(message, optional, tag = "2")]
    pub parameters: ::core::option::Option<ChildParameters>,
    /// The inbound SPI of the Child SA that the peer rekeyed to create this one.
    #[prost(fixed32, optional, tag = "30")]
    pub replaces: ::core::option::Option<u32>,
}
/// The keys, addresses and traffic selectors of both directions of a Child SA.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ChildParameters {
    #[prost(fixed32, tag = "1")]
    pub inbound_spi: u32,
    #[prost(fixed32, tag = "2")]
    pub outbound_spi: u32,
    #[prost(message, optional, tag = "3")]
    pub inbound_key: ::core::option::Option<Key>,
    #[prost(message, optional, tag = "4")]
    pub outbound_key: ::core::option::Option<Key>,
    /// Whether the SA uses extended (64-bit) sequence numbers.
    #[prost(bool, tag = "5")]
    pub esn: bool,
    /// The size of the replay window.
    #[prost(uint32, tag = "6")]
    pub window_packets: u32,
    /// The addresses of the two endpoints: 4 bytes for IPv4, or 16 for IPv6 from level 5 on.
    #[prost(bytes = "vec", tag = "7")]
    pub local: ::prost::alloc::vec::Vec<u8>,
    #[prost(bytes = "vec", tag = "8")]
    pub remote: ::prost::alloc::vec::Vec<u8>,
    /// Absent for plain ESP.
    #[prost(message, optional, tag = "9")]
    pub udp: ::core::option::Option<UdpEncapsulation>,
    #[prost(message, repeated, tag = "10")]
    pub local_selectors: ::prost::alloc::vec::Vec<TrafficSelector>,
    #[prost(message, repeated, tag = "11")]
    pub remote_selectors: ::prost::alloc::vec::Vec<TrafficSelector>,
    /// The name of the connection.
    #[prost(string, tag = "12")]
    pub connection: ::prost::alloc::string::String,
    /// Absent in tunnel mode. Written from level 4 on.
    #[prost(message, optional, tag = "13")]
    pub transport: ::core::option::Option<Transport>,
    /// In an encrypted log, the ciphertext of the inbound key followed by the outbound key. The two
    /// `Key` messages then hold digests of the keys.
    #[prost(bytes = "vec", optional, tag = "250")]
    pub encrypted_keys: ::core::option::Option<::prost::alloc::vec::Vec<u8>>,
}
/// The algorithms and the key of one direction of a Child SA.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Key {
    /// The cipher's key length in bits.
    #[prost(uint32, tag = "1")]
    pub key_bits: u32,
    /// The keying material, including any salt and integrity key.
    #[prost(message, optional, tag = "2")]
    pub key: ::core::option::Option<Secret>,
    /// The cipher's IANA transform ID. The default, 0, stands for ENCR_AES_GCM_16. Written from level
    /// 3 on.
    #[prost(uint32, tag = "3")]
    pub encryption: u32,
    /// The integrity algorithm's IANA transform ID, or 0 for none.
    #[prost(uint32, tag = "4")]
    pub integrity: u32,
}
/// The ports of ESP in UDP (NAT traversal).
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct UdpEncapsulation {
    #[prost(uint32, tag = "1")]
    pub local_port: u32,
    #[prost(uint32, tag = "2")]
    pub remote_port: u32,
}
/// A traffic selector (RFC 7296 section 3.13.1). The ranges are inclusive.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct TrafficSelector {
    /// The IP protocol, or 0 for any.
    #[prost(uint32, tag = "1")]
    pub protocol: u32,
    #[prost(uint32, tag = "2")]
    pub first_port: u32,
    #[prost(uint32, tag = "3")]
    pub last_port: u32,
    /// 4 bytes for IPv4, 16 for IPv6. IPv6 addresses are written from level 4 on.
    #[prost(bytes = "vec", tag = "4")]
    pub first_address: ::prost::alloc::vec::Vec<u8>,
    #[prost(bytes = "vec", tag = "5")]
    pub last_address: ::prost::alloc::vec::Vec<u8>,
}
/// The parameters of transport mode.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Transport {
    /// The correction of TCP and UDP checksums for the addresses that a NAT changed.
    #[prost(uint32, tag = "1")]
    pub checksum_change: u32,
}
/// A new address or port of a Child SA's peer.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RedirectChildSa {
    #[prost(fixed32, tag = "1")]
    pub inbound_spi: u32,
    /// The peer's address: 4 bytes for IPv4, 16 for IPv6.
    #[prost(bytes = "vec", tag = "2")]
    pub remote: ::prost::alloc::vec::Vec<u8>,
    /// Absent for plain ESP.
    #[prost(message, optional, tag = "3")]
    pub udp: ::core::option::Option<UdpEncapsulation>,
    /// The new local address, if that has changed too. Level 23.
    #[prost(bytes = "vec", optional, tag = "230")]
    pub local: ::core::option::Option<::prost::alloc::vec::Vec<u8>>,
}
/// Additional sequence numbers for the Child SA that the previous change created.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ReserveNumbers {
    #[prost(fixed32, tag = "1")]
    pub inbound_spi: u32,
    /// The amount by which to raise the inbound limit (horizon).
    #[prost(uint32, tag = "2")]
    pub inbound: u32,
    /// The outbound numbers that every owner gets in addition to its usual grants.
    #[prost(uint32, tag = "3")]
    pub outbound: u32,
    /// How far ahead owners keep the horizon: 0 as the packet rate needs, 1 by one number, 2 far.
    /// Written from level 22 on.
    #[prost(uint32, tag = "220")]
    pub horizon_kind: u32,
    /// The volume lifetime with which the SA was created; 0 means none. Written from level 28 on.
    #[prost(uint64, optional, tag = "280")]
    pub lifetime_packets: ::core::option::Option<u64>,
    #[prost(uint64, tag = "281")]
    pub lifetime_bytes: u64,
}
/// Grants of sequence numbers. Each item succeeds or fails independently.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Grant {
    #[prost(message, optional, tag = "1")]
    pub owner: ::core::option::Option<Owner>,
    #[prost(message, repeated, tag = "2")]
    pub items: ::prost::alloc::vec::Vec<GrantItem>,
}
/// Starts and ends the exemption of Child SAs, by inbound SPI, from waiting for their marks.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Exempt {
    #[prost(message, optional, tag = "1")]
    pub owner: ::core::option::Option<Owner>,
    #[prost(fixed32, repeated, tag = "2")]
    pub starts: ::prost::alloc::vec::Vec<u32>,
    #[prost(fixed32, repeated, tag = "3")]
    pub ends: ::prost::alloc::vec::Vec<u32>,
}
/// A grant for one direction of one Child SA.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct GrantItem {
    /// The Child SA's inbound SPI.
    #[prost(fixed32, tag = "1")]
    pub spi: u32,
    #[prost(bool, tag = "2")]
    pub outbound: bool,
    /// The amount of sequence numbers requested.
    #[prost(uint32, tag = "3")]
    pub packets: u32,
    /// The bytes that the SA has carried in this direction, if it has a byte lifetime. Written from
    /// level 6 on.
    #[prost(uint64, tag = "70")]
    pub bytes: u64,
}
/// The final sequence numbers of an owner. The items of several entries accumulate.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Settle {
    #[prost(message, optional, tag = "1")]
    pub owner: ::core::option::Option<Owner>,
    #[prost(message, repeated, tag = "2")]
    pub items: ::prost::alloc::vec::Vec<SettleItem>,
    /// Whether this is the last entry, after which the next owner can rely on the numbers.
    #[prost(bool, tag = "3")]
    pub last: bool,
}
/// The final sequence numbers of one Child SA.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SettleItem {
    /// The Child SA's inbound SPI.
    #[prost(fixed32, tag = "1")]
    pub spi: u32,
    #[prost(message, optional, tag = "2")]
    pub settled: ::core::option::Option<Settled>,
}
/// The final sequence number state of a Child SA in a switchover.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Settled {
    /// The first outbound sequence number that was not used.
    #[prost(uint64, tag = "1")]
    pub outbound_next: u64,
    #[prost(message, optional, tag = "2")]
    pub edge: ::core::option::Option<ReplayEdge>,
}
/// A replay window.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ReplayEdge {
    /// The highest sequence number that was accepted.
    #[prost(uint64, tag = "1")]
    pub right_edge: u64,
    /// The ascending ranges of sequence numbers that were not received. Each range is two values: the
    /// distance from its first number to `right_edge`, and the count of numbers after the first.
    #[prost(uint64, repeated, tag = "2")]
    pub unseen: ::prost::alloc::vec::Vec<u64>,
}
/// The inherited SAs that the current owner now runs.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct AdoptRecords {
    #[prost(message, optional, tag = "1")]
    pub owner: ::core::option::Option<Owner>,
    /// The earlier owner to which the records belonged.
    #[prost(message, optional, tag = "2")]
    pub from: ::core::option::Option<Owner>,
    /// The local SPIs of the IKE SAs.
    #[prost(fixed64, repeated, tag = "3")]
    pub ike_sas: ::prost::alloc::vec::Vec<u64>,
    /// The inbound SPIs of the Child SAs.
    #[prost(fixed32, repeated, tag = "4")]
    pub children: ::prost::alloc::vec::Vec<u32>,
}
/// A change of whether an SA is active. The record then belongs to the current owner.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SetHold {
    #[prost(message, optional, tag = "1")]
    pub owner: ::core::option::Option<Owner>,
    /// The owner to which the record must belong.
    #[prost(message, optional, tag = "2")]
    pub expected_owner: ::core::option::Option<Owner>,
    /// Absent if the SA is active.
    #[prost(message, optional, tag = "5")]
    pub hold: ::core::option::Option<Hold>,
    #[prost(oneof = "set_hold::Record", tags = "3, 4")]
    pub record: ::core::option::Option<set_hold::Record>,
}
/// Nested message and enum types in `SetHold`.
pub(crate) mod set_hold {
    #[derive(Eq)]
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Record {
        /// The local SPI of an IKE SA.
        #[prost(fixed64, tag = "3")]
        Ike(u64),
        /// The inbound SPI of a Child SA.
        #[prost(fixed32, tag = "4")]
        Child(u32),
    }
}
/// The record of a Child SA in a snapshot.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ChildSa {
    /// The local SPI of the IKE SA to which the Child SA belongs.
    #[prost(fixed64, tag = "1")]
    pub ike: u64,
    #[prost(message, optional, tag = "2")]
    pub parameters: ::core::option::Option<ChildParameters>,
    /// The first outbound sequence number granted to the current owner.
    #[prost(uint64, tag = "3")]
    pub outbound_start: u64,
    /// The exclusive end of all outbound sequence numbers ever granted.
    #[prost(uint64, tag = "4")]
    pub outbound_high: u64,
    /// The highest inbound sequence number that is always rejected.
    #[prost(uint64, tag = "5")]
    pub floor: u64,
    /// The highest inbound sequence number that the current owner may accept.
    #[prost(uint64, tag = "6")]
    pub horizon: u64,
    /// The replay window with which the current owner started. Absent if it is at the floor.
    #[prost(message, optional, tag = "20")]
    pub edge: ::core::option::Option<ReplayEdge>,
    /// Present once the current owner has stopped for a switchover.
    #[prost(message, optional, tag = "21")]
    pub settled: ::core::option::Option<Settled>,
    /// As in `PutChildSa`.
    #[prost(fixed32, optional, tag = "30")]
    pub replaces: ::core::option::Option<u32>,
    #[prost(message, optional, tag = "40")]
    pub ownership: ::core::option::Option<RecordOwnership>,
    /// The bytes carried in each direction as of the last grant. Written from level 6 on.
    #[prost(uint64, tag = "70")]
    pub inbound_bytes: u64,
    #[prost(uint64, tag = "71")]
    pub outbound_bytes: u64,
    /// The creation order: of two Child SAs, the one with the higher value is newer. A member that
    /// applies log entries computes the value itself.
    #[prost(uint64, tag = "80")]
    pub order: u64,
    /// See `ReserveNumbers.outbound`. Written from level 16 on.
    #[prost(uint32, tag = "160")]
    pub outbound_reserve: u32,
    /// See `ReserveNumbers.horizon_kind`. Written from level 22 on.
    #[prost(uint32, tag = "220")]
    pub horizon_kind: u32,
    /// Level 26: whether the owner may accept packets before their marks are replicated.
    #[prost(bool, tag = "260")]
    pub is_exempt: bool,
    /// See `ReserveNumbers.lifetime_packets`.
    #[prost(uint64, optional, tag = "280")]
    pub lifetime_packets: ::core::option::Option<u64>,
    #[prost(uint64, tag = "281")]
    pub lifetime_bytes: u64,
}
