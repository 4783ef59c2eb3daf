//! The protobuf messages between members and target agents, which `agent.proto` describes. Fields
//! may only be added.

use super::MemberList;
use holdfast_member::{OwnerAnnouncement, TargetReport};
use prost::{Message, Oneof};
use std::net::IpAddr;
use zeroize::Zeroize;

/// The major version of the protocol between members and target agents. It is raised for changes
/// that an older implementation must not ignore.
pub(crate) const VERSION_MAJOR: u32 = 1;

/// The maximum length in bytes of a message between a member and a target agent.
pub(crate) const MESSAGE_BYTES_MAX: usize = 4_096;

/// An owner announcement, which notifies a backend server of the member that holds the cluster VIP,
/// or else a member list.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub(crate) struct ToTarget {
    #[prost(uint32, tag = "1")]
    pub(crate) version_major: u32,
    #[prost(uint64, tag = "2")]
    pub(crate) member: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) incarnation: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) epoch: u64,
    #[prost(fixed32, tag = "5")]
    pub(crate) common: u32,
    #[prost(fixed32, tag = "6")]
    pub(crate) inside: u32,
    #[prost(bytes = "vec", tag = "7")]
    pub(crate) inside_mac: Vec<u8>,
    /// The key that authenticates the packets that are encapsulated for a backend server. Empty if
    /// packets are delivered without encapsulation.
    #[prost(bytes = "vec", tag = "8")]
    pub(crate) key: Vec<u8>,
    /// The service IP addresses that the active node announces to a backend server, 4 bytes for
    /// IPv4 or 16 for IPv6. Members of earlier releases send none.
    #[prost(bytes = "vec", repeated, tag = "9")]
    pub(crate) services: Vec<Vec<u8>>,
    /// The members. A message that has them is not an owner announcement.
    #[prost(message, optional, tag = "10")]
    pub(crate) members: Option<MemberList>,
}

impl From<MemberList> for ToTarget {
    fn from(members: MemberList) -> Self {
        let mut message = Self::default();
        message.members = Some(members);
        message
    }
}

impl Drop for ToTarget {
    fn drop(&mut self) {
        self.key.zeroize();
    }
}

impl std::fmt::Debug for ToTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ToTarget(member {}, epoch {})", self.member, self.epoch)
    }
}

/// Converts an announcement of the active node to the wire message for a backend agent.
pub(crate) fn notice_message(notice: &OwnerAnnouncement) -> ToTarget {
    ToTarget {
        version_major: VERSION_MAJOR,
        member: notice.owner.member.0,
        incarnation: notice.owner.incarnation.0,
        epoch: notice.owner.epoch.0,
        common: notice.common.to_bits(),
        inside: notice.inside.to_bits(),
        services: notice.services.iter().map(address_bytes).collect(),
        inside_mac: notice.inside_mac.0.to_vec(),
        key: notice.key.as_ref().map(|key| key.as_bytes().to_vec()).unwrap_or_default(),
        members: None,
    }
}

fn address_bytes(address: &IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// A message from the agent on a backend server to a cluster member.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FromTarget {
    #[prost(oneof = "FromTargetBody", tags = "1, 2, 3, 4")]
    pub(crate) body: Option<FromTargetBody>,
}

impl From<FromTargetBody> for FromTarget {
    fn from(body: FromTargetBody) -> Self {
        Self { body: Some(body) }
    }
}

#[derive(Clone, PartialEq, Eq, Oneof)]
pub(crate) enum FromTargetBody {
    #[prost(message, tag = "1")]
    Hello(Hello),
    /// A target's acknowledgement of a new owner (active member), with that owner's epoch number.
    #[prost(uint64, tag = "2")]
    Acknowledged(u64),
    #[prost(message, tag = "3")]
    Stale(StaleNotice),
    #[prost(message, tag = "4")]
    Report(Report),
}

/// The first message that a target agent sends on a connection to a member.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Hello {
    #[prost(uint32, tag = "1")]
    pub(crate) version_major: u32,
    /// The backend server's configured name, which must match its certificate.
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    /// The ID of the cluster member that the backend agent intends to reach.
    #[prost(uint64, tag = "3")]
    pub(crate) member: u64,
    /// The address to which the agent connected, which tells its connections to one member apart.
    /// Agents of earlier releases send none, and cannot read member lists.
    #[prost(string, tag = "4")]
    pub(crate) path: String,
}

/// A backend agent's rejection of an announcement of an active node whose epoch is outdated.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct StaleNotice {
    #[prost(uint64, tag = "1")]
    pub(crate) epoch: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) known_epoch: u64,
}

/// A backend agent's periodic report of its server's health, load and counters.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Report {
    #[prost(bool, tag = "1")]
    pub(crate) healthy: bool,
    #[prost(uint32, tag = "2")]
    pub(crate) load_percent: u32,
    #[prost(uint64, tag = "3")]
    pub(crate) connections: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) marks_refused: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) clear_dropped: u64,
    #[prost(uint64, tag = "6")]
    pub(crate) notices_refused: u64,
}

impl From<Report> for TargetReport {
    fn from(report: Report) -> Self {
        Self {
            healthy: report.healthy,
            load_percent: report.load_percent,
            connections: report.connections,
            marks_refused: report.marks_refused,
            clear_dropped: report.clear_dropped,
            notices_refused: report.notices_refused,
        }
    }
}
