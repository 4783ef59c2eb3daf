//! The wire format of commands and snapshots, as hand-written protobuf messages. `proto/log.proto`
//! describes every field, and a test checks that it matches these types.
//!
//! Fields are only ever added, and field numbers are never reused. A change that an older member
//! must not ignore raises [`VERSION_MAJOR`]. Messages wrapped in [`WithUnknownFields`] preserve the
//! fields of newer releases. [`PutChildSa`] and [`ChildSa`] use the same number for the same field,
//! so that an unknown field from a command is also valid in a snapshot.

use crate::bgp::codec::{BgpChangeWire, ChangeBgp};
use crate::nat::NatHolding;
use crate::sessions::{SessionChange, SessionPeer, SessionTraffic, SessionUsage};
use crate::unknown_fields::WithUnknownFields;
use prost::{Message, Oneof};
use zeroize::Zeroize;

/// The major version of the format of Raft log entries and snapshots. A member rejects those with a
/// higher version.
pub(crate) const VERSION_MAJOR: u32 = 1;

/// Bytes that are zeroized on drop and never printed.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub(crate) struct Secret {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) bytes: Vec<u8>,
}

impl Drop for Secret {
    fn drop(&mut self) {
        self.bytes.zeroize();
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Secret({} bytes)", self.bytes.len())
    }
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Command {
    #[prost(uint32, tag = "1")]
    pub(crate) version_major: u32,
    #[prost(
        oneof = "Body",
        tags = "2, 3, 4, 5, 6, 20, 40, 41, 50, 60, 80, 90, 120, 175, 180, 213, 230, 240, 250"
    )]
    pub(crate) body: Option<Body>,
}

#[derive(Clone, PartialEq, Eq, Oneof)]
pub(crate) enum Body {
    #[prost(message, tag = "50")]
    Members(Members),
    #[prost(message, tag = "2")]
    Noop(Noop),
    #[prost(message, tag = "3")]
    TakeOwnership(Owner),
    #[prost(message, tag = "4")]
    Ike(Ike),
    #[prost(message, tag = "5")]
    Grant(Grant),
    #[prost(message, tag = "6")]
    SetTarget(SetTarget),
    /// The log command that drains a backend server until a deadline. It is written only from
    /// cluster feature level `SAFE_OPERATIONS` on.
    #[prost(message, tag = "120")]
    DrainUntil(DrainUntil),
    #[prost(message, tag = "213")]
    SetAgent(SetAgent),
    #[prost(message, tag = "60")]
    SetMarkSecret(SetMarkSecret),
    #[prost(message, tag = "20")]
    Settle(Settle),
    #[prost(message, tag = "40")]
    AdoptRecords(AdoptRecords),
    #[prost(message, tag = "41")]
    Hold(SetHold),
    #[prost(message, tag = "80")]
    TakeOwnershipAndRetireKeys(Owner),
    /// The log command that changes the cluster-wide configuration. It is written only from cluster
    /// feature level `SETTINGS` on.
    #[prost(message, tag = "90")]
    Settings(ChangeSettings),
    /// The log command that changes the downloaded CRLs. It is written only from cluster feature
    /// level `SERVICES` on.
    #[prost(message, tag = "175")]
    Crl(ChangeCrl),
    #[prost(message, tag = "180")]
    CountSessions(CountSessions),
    #[prost(message, tag = "230")]
    SetNatPorts(SetNatPorts),
    #[prost(message, tag = "240")]
    Bgp(ChangeBgp),
    #[prost(message, tag = "250")]
    SetLogKeys(SetLogKeys),
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct SetLogKeys {
    #[prost(message, optional, tag = "1")]
    pub(crate) keys: Option<crate::LogKeys>,
    #[prost(message, optional, tag = "2")]
    pub(crate) transition: Option<Secret>,
}

/// The first unknown field of encrypted [`ChildParameters`].
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct EncryptedKeys {
    #[prost(bytes = "vec", tag = "250")]
    pub(crate) keys: Vec<u8>,
}

/// The values by which a member without the log key compares encrypted settings.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Fingerprints {
    #[prost(fixed64, tag = "1")]
    pub(crate) text: u64,
    #[prost(fixed64, tag = "2")]
    pub(crate) login: u64,
    #[prost(uint32, optional, tag = "3")]
    pub(crate) text_of: Option<u32>,
    #[prost(uint32, optional, tag = "4")]
    pub(crate) login_of: Option<u32>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct SetNatPorts {
    #[prost(message, optional, tag = "1")]
    pub(crate) owner: Option<Owner>,
    #[prost(uint64, tag = "2")]
    pub(crate) unix_s: u64,
    #[prost(message, repeated, tag = "3")]
    pub(crate) holdings: Vec<NatHolding>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct CountSessions {
    #[prost(message, optional, tag = "1")]
    pub(crate) owner: Option<Owner>,
    #[prost(uint64, tag = "2")]
    pub(crate) unix_s: u64,
    #[prost(message, repeated, tag = "3")]
    pub(crate) traffic: Vec<SessionTraffic>,
}

/// A record of the VPN session log in a snapshot, or an open session if `number` is 0.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Session {
    #[prost(message, optional, tag = "1")]
    pub(crate) peer: Option<SessionPeer>,
    #[prost(message, optional, tag = "2")]
    pub(crate) usage: Option<SessionUsage>,
    #[prost(bool, tag = "3")]
    pub(crate) is_updated: bool,
    #[prost(uint64, tag = "4")]
    pub(crate) epoch: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) number: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ChangeCrl {
    #[prost(message, optional, tag = "1")]
    pub(crate) owner: Option<Owner>,
    #[prost(oneof = "CrlStep", tags = "2, 3")]
    pub(crate) step: Option<CrlStep>,
}

#[derive(Clone, PartialEq, Eq, Oneof)]
pub(crate) enum CrlStep {
    #[prost(message, tag = "2")]
    Part(Crl),
    #[prost(string, tag = "3")]
    Remove(String),
}

/// One part of a CRL in a command, or all its replicated parts in a snapshot.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Crl {
    #[prost(string, tag = "1")]
    pub(crate) url: String,
    #[prost(uint32, tag = "2")]
    pub(crate) number: u32,
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) bytes: Vec<u8>,
    #[prost(message, optional, tag = "4")]
    pub(crate) origin: Option<CrlOrigin>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct CrlOrigin {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) signer: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub(crate) unix_s: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Noop {}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Owner {
    #[prost(uint64, tag = "1")]
    pub(crate) member: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) incarnation: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) epoch: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Ike {
    #[prost(message, optional, tag = "1")]
    pub(crate) owner: Option<Owner>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) changes: Vec<StateChange>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct StateChange {
    #[prost(oneof = "Change", tags = "1, 2, 3, 4, 80, 160, 180")]
    pub(crate) change: Option<Change>,
    /// For a deletion, the active node to which the SA record is expected to belong.
    #[prost(message, optional, tag = "40")]
    pub(crate) expected_owner: Option<Owner>,
}

#[derive(Clone, PartialEq, Eq, Oneof)]
pub(crate) enum Change {
    #[prost(message, tag = "1")]
    PutIke(WithUnknownFields<IkeSa>),
    #[prost(fixed64, tag = "2")]
    DeleteIke(u64),
    #[prost(message, tag = "3")]
    PutChild(WithUnknownFields<PutChildSa>),
    #[prost(fixed32, tag = "4")]
    DeleteChild(u32),
    /// An update of the address or port of a Child SA's peer. It is written only from cluster
    /// feature level `REDIRECTION` on.
    #[prost(message, tag = "80")]
    RedirectChild(RedirectChildSa),
    /// A grant of extra ESP sequence numbers to a new Child SA. It is written only from cluster
    /// feature level `LARGE_GRANTS` on.
    #[prost(message, tag = "160")]
    Reserve(ReserveNumbers),
    #[prost(message, tag = "180")]
    Session(SessionChange),
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ReserveNumbers {
    #[prost(fixed32, tag = "1")]
    pub(crate) inbound_spi: u32,
    #[prost(uint32, tag = "2")]
    pub(crate) inbound: u32,
    #[prost(uint32, tag = "3")]
    pub(crate) outbound: u32,
    /// A `HorizonKind`. It is written only from cluster feature level `HORIZON_KINDS` on.
    #[prost(uint32, tag = "220")]
    pub(crate) horizon_kind: u32,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct RedirectChildSa {
    #[prost(fixed32, tag = "1")]
    pub(crate) inbound_spi: u32,
    /// The peer's address: 4 bytes for IPv4, 16 for IPv6.
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) remote: Vec<u8>,
    #[prost(message, optional, tag = "3")]
    pub(crate) udp: Option<UdpEncapsulation>,
    #[prost(bytes = "vec", optional, tag = "230")]
    pub(crate) local: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct IkeSa {
    #[prost(fixed64, tag = "1")]
    pub(crate) spi: u64,
    #[prost(string, tag = "2")]
    pub(crate) connection: String,
    #[prost(message, optional, tag = "3")]
    pub(crate) state: Option<Secret>,
    /// The active node that last wrote or took over the IKE SA record. It is present only in
    /// snapshots, because a command gives the record to the node that issued the command.
    #[prost(message, optional, tag = "40")]
    pub(crate) ownership: Option<RecordOwnership>,
    /// Whether the IKE SA record may lag behind the peer because log entries were lost. It is
    /// written only in snapshots, from cluster feature level `CONTINUITY` on.
    #[prost(bool, tag = "80")]
    pub(crate) may_be_stale: bool,
    /// The configuration revision under which the IKE peer began to log in. It is written only from
    /// cluster feature level `SAFE_OPERATIONS` on.
    #[prost(uint64, tag = "130")]
    pub(crate) login_revision: u64,
    /// See [`crate::IkeRecord::exposure`]. It is written only in snapshots.
    #[prost(uint32, tag = "255")]
    pub(crate) exposure: u32,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct PutChildSa {
    #[prost(fixed64, tag = "1")]
    pub(crate) ike: u64,
    #[prost(message, optional, tag = "2")]
    pub(crate) parameters: Option<WithUnknownFields<ChildParameters>>,
    #[prost(fixed32, optional, tag = "30")]
    pub(crate) replaces: Option<u32>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ChildParameters {
    #[prost(fixed32, tag = "1")]
    pub(crate) inbound_spi: u32,
    #[prost(fixed32, tag = "2")]
    pub(crate) outbound_spi: u32,
    #[prost(message, optional, tag = "3")]
    pub(crate) inbound_key: Option<Key>,
    #[prost(message, optional, tag = "4")]
    pub(crate) outbound_key: Option<Key>,
    #[prost(bool, tag = "5")]
    pub(crate) esn: bool,
    #[prost(uint32, tag = "6")]
    pub(crate) window_packets: u32,
    /// The gateway's outer address of a Child SA: 4 bytes for IPv4, 16 for IPv6. IPv6 addresses are
    /// written from cluster feature level `IPV6_OUTSIDE` on.
    #[prost(bytes = "vec", tag = "7")]
    pub(crate) local: Vec<u8>,
    #[prost(bytes = "vec", tag = "8")]
    pub(crate) remote: Vec<u8>,
    #[prost(message, optional, tag = "9")]
    pub(crate) udp: Option<UdpEncapsulation>,
    #[prost(message, repeated, tag = "10")]
    pub(crate) local_selectors: Vec<TrafficSelector>,
    #[prost(message, repeated, tag = "11")]
    pub(crate) remote_selectors: Vec<TrafficSelector>,
    #[prost(string, tag = "12")]
    pub(crate) connection: String,
    /// The transport mode parameters of a Child SA, which are absent in tunnel mode. They are
    /// written only from cluster feature level `TRANSPORT` on.
    #[prost(message, optional, tag = "13")]
    pub(crate) transport: Option<Transport>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Transport {
    #[prost(uint32, tag = "1")]
    pub(crate) checksum_change: u32,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Key {
    /// The cipher's key length in bits.
    #[prost(uint32, tag = "1")]
    pub(crate) key_bits: u32,
    #[prost(message, optional, tag = "2")]
    pub(crate) key: Option<Secret>,
    /// The cipher's IANA transform ID. The default, 0, stands for ENCR_AES_GCM_16. Written from
    /// level `ALGORITHMS` on.
    #[prost(uint32, tag = "3")]
    pub(crate) encryption: u32,
    /// The integrity algorithm's IANA transform ID, or 0 for none.
    #[prost(uint32, tag = "4")]
    pub(crate) integrity: u32,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct UdpEncapsulation {
    #[prost(uint32, tag = "1")]
    pub(crate) local_port: u32,
    #[prost(uint32, tag = "2")]
    pub(crate) remote_port: u32,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct TrafficSelector {
    #[prost(uint32, tag = "1")]
    pub(crate) protocol: u32,
    #[prost(uint32, tag = "2")]
    pub(crate) first_port: u32,
    #[prost(uint32, tag = "3")]
    pub(crate) last_port: u32,
    /// The first address of a traffic selector: 4 bytes for IPv4, 16 for IPv6. IPv6 addresses are
    /// written from cluster feature level `IPV6` on.
    #[prost(bytes = "vec", tag = "4")]
    pub(crate) first_address: Vec<u8>,
    #[prost(bytes = "vec", tag = "5")]
    pub(crate) last_address: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Grant {
    #[prost(message, optional, tag = "1")]
    pub(crate) owner: Option<Owner>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) items: Vec<GrantItem>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct GrantItem {
    #[prost(fixed32, tag = "1")]
    pub(crate) spi: u32,
    #[prost(bool, tag = "2")]
    pub(crate) outbound: bool,
    #[prost(uint32, tag = "3")]
    pub(crate) packets: u32,
    /// The number of bytes that the Child SA has carried in the direction of this sequence number
    /// grant. It is written only from cluster feature level `BYTE_LIFETIMES` on.
    #[prost(uint64, tag = "70")]
    pub(crate) bytes: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct SetTarget {
    #[prost(uint64, tag = "1")]
    pub(crate) target: u64,
    #[prost(bool, tag = "2")]
    pub(crate) draining: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct SetAgent {
    #[prost(uint64, tag = "1")]
    pub(crate) target: u64,
    #[prost(bool, tag = "2")]
    pub(crate) installed: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct DrainUntil {
    #[prost(uint64, tag = "1")]
    pub(crate) target: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) unix_s: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct SetMarkSecret {
    #[prost(message, optional, tag = "1")]
    pub(crate) owner: Option<Owner>,
    #[prost(message, optional, tag = "2")]
    pub(crate) secret: Option<Secret>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Settle {
    #[prost(message, optional, tag = "1")]
    pub(crate) owner: Option<Owner>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) items: Vec<SettleItem>,
    #[prost(bool, tag = "3")]
    pub(crate) last: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct SettleItem {
    #[prost(fixed32, tag = "1")]
    pub(crate) spi: u32,
    #[prost(message, optional, tag = "2")]
    pub(crate) settled: Option<Settled>,
}

/// The final outbound ESP sequence number and anti-replay state of a Child SA in a switchover (a
/// planned change of the active node).
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Settled {
    #[prost(uint64, tag = "1")]
    pub(crate) outbound_next: u64,
    #[prost(message, optional, tag = "2")]
    pub(crate) edge: Option<ReplaySnapshot>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ReplaySnapshot {
    #[prost(uint64, tag = "1")]
    pub(crate) right_edge: u64,
    /// The ascending ranges of sequence numbers that were not received. Each range is two values:
    /// the distance from its first number to `right_edge`, and the count of numbers after the
    /// first.
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) unseen: Vec<u64>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Snapshot {
    #[prost(uint32, tag = "1")]
    pub(crate) version_major: u32,
    #[prost(uint64, tag = "2")]
    pub(crate) applied: u64,
    #[prost(message, optional, tag = "3")]
    pub(crate) owner: Option<Owner>,
    #[prost(message, repeated, tag = "4")]
    pub(crate) ike_sas: Vec<WithUnknownFields<IkeSa>>,
    #[prost(message, repeated, tag = "5")]
    pub(crate) children: Vec<WithUnknownFields<ChildSa>>,
    #[prost(uint64, repeated, tag = "6")]
    pub(crate) draining: Vec<u64>,
    /// The deadlines of the draining backend servers that have one. Written from level
    /// `SAFE_OPERATIONS` on.
    #[prost(message, repeated, tag = "120")]
    pub(crate) drain_deadlines: Vec<DrainUntil>,
    /// The targets that have an agent. Written from level `SELF_KNOWLEDGE` on.
    #[prost(uint64, repeated, tag = "213")]
    pub(crate) agents: Vec<u64>,
    #[prost(message, optional, tag = "60")]
    pub(crate) mark_secret: Option<Secret>,
    /// The active node's progress in recording its final ESP sequence numbers for a switchover: 0
    /// not started, 1 begun, 2 complete, 3 invalid.
    #[prost(uint32, tag = "20")]
    pub(crate) settlement: u32,
    /// The cluster's members and their Raft roles, or `None` until the log has recorded any of
    /// them.
    #[prost(message, optional, tag = "50")]
    pub(crate) membership: Option<Membership>,
    /// The cluster-wide configuration, or `None` until the log has one. It is written only from
    /// cluster feature level `SETTINGS` on.
    #[prost(message, optional, tag = "90")]
    pub(crate) settings: Option<Settings>,
    /// The downloaded CRLs. They are written only from cluster feature level `SERVICES` on.
    #[prost(message, repeated, tag = "175")]
    pub(crate) crls: Vec<Crl>,
    #[prost(message, repeated, tag = "180")]
    pub(crate) sessions: Vec<Session>,
    #[prost(message, repeated, tag = "230")]
    pub(crate) nat: Vec<NatHolding>,
    #[prost(message, repeated, tag = "240")]
    pub(crate) bgp: Vec<BgpChangeWire>,
    #[prost(message, optional, tag = "250")]
    pub(crate) log_keys: Option<crate::LogKeys>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ChildSa {
    #[prost(fixed64, tag = "1")]
    pub(crate) ike: u64,
    #[prost(message, optional, tag = "2")]
    pub(crate) parameters: Option<WithUnknownFields<ChildParameters>>,
    #[prost(uint64, tag = "3")]
    pub(crate) outbound_start: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) outbound_high: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) floor: u64,
    #[prost(uint64, tag = "6")]
    pub(crate) horizon: u64,
    /// The anti-replay window with which the active node starts, or `None` if the window is at the
    /// highest sequence number that is always rejected (the floor).
    #[prost(message, optional, tag = "20")]
    pub(crate) edge: Option<ReplaySnapshot>,
    #[prost(message, optional, tag = "21")]
    pub(crate) settled: Option<Settled>,
    #[prost(fixed32, optional, tag = "30")]
    pub(crate) replaces: Option<u32>,
    #[prost(message, optional, tag = "40")]
    pub(crate) ownership: Option<RecordOwnership>,
    /// The number of bytes that the Child SA has received. This field and `outbound_bytes` are
    /// written only from cluster feature level `BYTE_LIFETIMES` on.
    #[prost(uint64, tag = "70")]
    pub(crate) inbound_bytes: u64,
    #[prost(uint64, tag = "71")]
    pub(crate) outbound_bytes: u64,
    /// The Child SA's position in the order of creation. It is present only in snapshots, because a
    /// member that applies log entries computes the value itself.
    #[prost(uint64, tag = "80")]
    pub(crate) order: u64,
    /// The number of extra outbound ESP sequence numbers that each active node gets for this Child
    /// SA. It is written only from cluster feature level `LARGE_GRANTS` on.
    #[prost(uint32, tag = "160")]
    pub(crate) outbound_reserve: u32,
    /// A `HorizonKind`. It is written only from cluster feature level `HORIZON_KINDS` on.
    #[prost(uint32, tag = "220")]
    pub(crate) horizon_kind: u32,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct AdoptRecords {
    #[prost(message, optional, tag = "1")]
    pub(crate) owner: Option<Owner>,
    #[prost(message, optional, tag = "2")]
    pub(crate) from: Option<Owner>,
    #[prost(fixed64, repeated, tag = "3")]
    pub(crate) ike_sas: Vec<u64>,
    #[prost(fixed32, repeated, tag = "4")]
    pub(crate) children: Vec<u32>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct SetHold {
    #[prost(message, optional, tag = "1")]
    pub(crate) owner: Option<Owner>,
    #[prost(message, optional, tag = "2")]
    pub(crate) expected_owner: Option<Owner>,
    #[prost(oneof = "RecordName", tags = "3, 4")]
    pub(crate) record: Option<RecordName>,
    #[prost(message, optional, tag = "5")]
    pub(crate) hold: Option<Hold>,
}

#[derive(Clone, PartialEq, Eq, Oneof)]
pub(crate) enum RecordName {
    #[prost(fixed64, tag = "3")]
    Ike(u64),
    #[prost(fixed32, tag = "4")]
    Child(u32),
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Hold {
    #[prost(bool, tag = "1")]
    pub(crate) failed: bool,
    #[prost(string, tag = "2")]
    pub(crate) reason: String,
    #[prost(uint64, tag = "3")]
    pub(crate) keep_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct RecordOwnership {
    #[prost(message, optional, tag = "1")]
    pub(crate) owner: Option<Owner>,
    #[prost(message, optional, tag = "2")]
    pub(crate) hold: Option<Hold>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Members {
    #[prost(oneof = "MembersBody", tags = "1, 2, 3, 4, 5, 6, 7, 20, 255")]
    pub(crate) body: Option<MembersBody>,
}

#[derive(Clone, PartialEq, Eq, Oneof)]
pub(crate) enum MembersBody {
    #[prost(uint32, tag = "1")]
    RaiseLevel(u32),
    #[prost(message, tag = "2")]
    Record(MemberRecords),
    #[prost(message, tag = "3")]
    Begin(BeginMemberChange),
    #[prost(message, tag = "4")]
    Cancel(Noop),
    #[prost(message, tag = "5")]
    Started(ProcessIdentities),
    #[prost(message, tag = "6")]
    Update(MemberRecord),
    #[prost(uint64, tag = "7")]
    Joined(u64),
    #[prost(message, tag = "20")]
    Invitation(crate::invitations::wire::InvitationCommand),
    #[prost(message, tag = "255")]
    Revocation(crate::revocations::ChangeRevocations),
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ProcessIdentities {
    #[prost(message, repeated, tag = "1")]
    pub(crate) starts: Vec<ProcessIdentity>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ProcessIdentity {
    #[prost(uint64, tag = "1")]
    pub(crate) member: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) incarnation: u64,
    #[prost(fixed64, tag = "3")]
    pub(crate) process: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct MemberRecords {
    #[prost(message, repeated, tag = "1")]
    pub(crate) members: Vec<MemberRecord>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct MemberRecord {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(string, tag = "2")]
    pub(crate) address: String,
    #[prost(bool, tag = "3")]
    pub(crate) witness: bool,
    #[prost(string, tag = "4")]
    pub(crate) second_address: String,
    #[prost(string, tag = "5")]
    pub(crate) agent_address: String,
    #[prost(uint32, tag = "6")]
    pub(crate) preference: u32,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct BeginMemberChange {
    #[prost(message, optional, tag = "1")]
    pub(crate) add: Option<MemberRecord>,
    #[prost(uint64, optional, tag = "2")]
    pub(crate) remove: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Membership {
    #[prost(uint32, tag = "1")]
    pub(crate) level: u32,
    #[prost(uint64, tag = "2")]
    pub(crate) generation: u64,
    #[prost(message, optional, tag = "3")]
    pub(crate) configuration: Option<Configuration>,
    #[prost(message, repeated, tag = "4")]
    pub(crate) records: Vec<MemberRecord>,
    #[prost(uint64, repeated, tag = "5")]
    pub(crate) retired: Vec<u64>,
    #[prost(message, optional, tag = "6")]
    pub(crate) change: Option<MemberChange>,
    /// The latest registered process of each cluster member. The list is written only from cluster
    /// feature level `CONTINUITY` on.
    #[prost(message, repeated, tag = "7")]
    pub(crate) starts: Vec<ProcessIdentity>,
    #[prost(message, optional, tag = "20")]
    pub(crate) invitations: Option<crate::invitations::wire::Invitations>,
    #[prost(message, optional, tag = "255")]
    pub(crate) revocations: Option<crate::Revocations>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Configuration {
    #[prost(uint64, repeated, tag = "1")]
    pub(crate) voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) outgoing: Vec<u64>,
    #[prost(uint64, repeated, tag = "3")]
    pub(crate) learners: Vec<u64>,
    #[prost(uint64, repeated, tag = "4")]
    pub(crate) learners_next: Vec<u64>,
    #[prost(bool, tag = "5")]
    pub(crate) auto_leave: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct MemberChange {
    #[prost(uint64, tag = "1")]
    pub(crate) begun: u64,
    #[prost(uint64, optional, tag = "2")]
    pub(crate) add: Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    pub(crate) remove: Option<u64>,
}

/// The fields of a [`Snapshot`] that are needed to recover the configuration.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct SettingsOfSnapshot {
    #[prost(uint64, tag = "2")]
    pub(crate) applied: u64,
    #[prost(message, optional, tag = "3")]
    pub(crate) owner: Option<Owner>,
    #[prost(message, optional, tag = "50")]
    pub(crate) membership: Option<Membership>,
    #[prost(message, optional, tag = "90")]
    pub(crate) settings: Option<Settings>,
    #[prost(message, optional, tag = "250")]
    pub(crate) log_keys: Option<crate::LogKeys>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ChangeSettings {
    #[prost(message, optional, tag = "1")]
    pub(crate) owner: Option<Owner>,
    #[prost(oneof = "SettingsStep", tags = "2, 3, 4, 5, 6")]
    pub(crate) step: Option<SettingsStep>,
}

#[derive(Clone, PartialEq, Eq, Oneof)]
pub(crate) enum SettingsStep {
    #[prost(message, tag = "2")]
    Propose(SettingsChange),
    #[prost(uint64, tag = "3")]
    Activate(u64),
    #[prost(uint64, tag = "4")]
    Withdraw(u64),
    #[prost(uint64, tag = "5")]
    Confirm(u64),
    #[prost(message, tag = "6")]
    Revert(RevertSettings),
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct RevertSettings {
    #[prost(uint64, tag = "1")]
    pub(crate) generation: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) unix_s: u64,
}

/// A proposed configuration change, or the edits that roll back a revision.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct SettingsChange {
    #[prost(uint64, tag = "1")]
    pub(crate) generation: u64,
    #[prost(message, repeated, tag = "2")]
    pub(crate) edits: Vec<Setting>,
    #[prost(bool, tag = "3")]
    pub(crate) is_whole: bool,
    #[prost(message, optional, tag = "4")]
    pub(crate) metadata: Option<ChangeMetadata>,
    /// For a proposed configuration change in a Raft snapshot, the index of its last log entry.
    #[prost(uint64, tag = "5")]
    pub(crate) number: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Setting {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(uint64, tag = "2")]
    pub(crate) rank: u64,
    /// The TOML text of a configuration setting, or `None` if the setting is removed.
    #[prost(message, optional, tag = "3")]
    pub(crate) text: Option<Secret>,
    #[prost(message, optional, tag = "250")]
    pub(crate) fingerprints: Option<Fingerprints>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ChangeMetadata {
    #[prost(string, tag = "1")]
    pub(crate) note: String,
    #[prost(uint64, tag = "2")]
    pub(crate) unix_s: u64,
    #[prost(uint32, tag = "3")]
    pub(crate) confirm_within_s: u32,
    /// Whether users stay connected even if a configuration change revokes their credentials. Older
    /// releases can ignore this field, because they never close users' SAs on a configuration
    /// change.
    #[prost(bool, tag = "4")]
    pub(crate) keep_connected: bool,
    /// Whether the effects of a configuration change on unconfirmed revisions and on users' logins
    /// are recorded. It is written only from cluster feature level `SAFE_OPERATIONS` on.
    #[prost(bool, tag = "130")]
    pub(crate) is_tracked: bool,
    #[prost(string, tag = "180")]
    pub(crate) author: String,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct EarlierTrial {
    #[prost(uint64, tag = "1")]
    pub(crate) first: u64,
    #[prost(message, repeated, tag = "2")]
    pub(crate) undo: Vec<Setting>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Revocation {
    #[prost(string, tag = "1")]
    pub(crate) user: String,
    #[prost(uint64, tag = "2")]
    pub(crate) generation: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Settings {
    #[prost(uint64, tag = "1")]
    pub(crate) generation: u64,
    #[prost(message, repeated, tag = "2")]
    pub(crate) active: Vec<Setting>,
    #[prost(message, optional, tag = "3")]
    pub(crate) proposal: Option<SettingsChange>,
    #[prost(bool, tag = "4")]
    pub(crate) is_on_trial: bool,
    #[prost(message, repeated, tag = "5")]
    pub(crate) revisions: Vec<SettingsChange>,
    /// The earlier unconfirmed configuration revisions that are rolled back with the latest one. It
    /// is written only from cluster feature level `SAFE_OPERATIONS` on.
    #[prost(message, optional, tag = "130")]
    pub(crate) earlier_trial: Option<EarlierTrial>,
    /// The users whose logins a configuration change revoked. The list is written only from cluster
    /// feature level `SAFE_OPERATIONS` on.
    #[prost(message, repeated, tag = "131")]
    pub(crate) revocations: Vec<Revocation>,
}
