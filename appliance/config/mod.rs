//! The configuration of one member: a TOML file that becomes a [`Config`] or a list of problems.
//!
//! ```text
//!   text --toml--> table with places --Section--> values --check--> Config
//!                                        |                   |
//!                                        +--- Problem{line, column, what, remedy} ...
//! ```
//!
//! Contract: a [`Config`] that exists is sound; every problem of a file is reported at once, each
//! with its place; no message contains a key.

mod aliases;
pub(crate) mod certificates;
mod check;
mod collisions;
mod commons;
pub(crate) mod files;
mod findings;
mod habits;
pub(crate) mod key;
mod mapped;
mod overlaps;
mod peers;
mod pool;
mod ports;
mod prefix;
mod preflight;
mod problem;
pub(crate) mod psk;
mod read;
mod sections;
pub mod shared;
mod target;
mod text;
mod users;

pub use commons::Further;
pub use prefix::Prefix;
pub(crate) use prefix::length_v4;
pub use preflight::Checked;
pub use problem::{ConfigError, Problem, Warning};
use sections::Home;
pub use sections::SOCKET_DEFAULT;
pub(crate) use sections::{BYTES_MIN, LIFETIME_S_MAX, PACKETS_MIN};
pub use target::{
    HealthChecks, LocalDelivery, MarkReception, Network, STATE_DEFAULT, TargetNetwork,
    TargetProgram,
};
pub(crate) use users::line_of;

use holdfast_datapath::{AddressesV6, MappedPort, OutsideV6, TunnelRules};
use holdfast_dpdk_wrap::Device;
use holdfast_eap::PasswordHash;
use holdfast_eap::radius::Server;
use holdfast_ike::{Connection, Identity};
use holdfast_ipsec::{AddressRange, TrafficSelector};
use holdfast_member::{Takeback, TargetConfig};
use holdfast_packet::VlanId;
use holdfast_pki::Credential;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Most members of a cluster: Raft's majority of more would only be slower.
pub const MEMBERS_MAX: usize = 7;
/// The largest number of connections.
pub const CONNECTIONS_MAX: usize = 1_024;
/// Most certificates of the cluster's own.
pub const CREDENTIALS_MAX: usize = 16;
/// Most authorities, each of which may have several certificates.
pub const AUTHORITIES_MAX: usize = 64;
/// Most addresses that targets serve: a worker looks through them for each connection in a burst.
pub const SERVICES_MAX: usize = 32;
/// Most users: with all else, as many as the settings that members share may be. A directory of more is RADIUS's.
pub const USERS_MAX: usize = 2_048;
/// Most RADIUS servers: the second is for when the first is away, and peers do not wait for a third.
pub const RADIUS_MAX: usize = 2;
/// Most queues of a port, one worker each.
pub const QUEUES_MAX: u16 = holdfast_datapath::WORKERS_MAX as u16;

/// What the passwords of users are compared with, by their names.
pub type Users = BTreeMap<String, PasswordHash>;

/// Everything one member needs to know.
#[derive(Debug, Clone)]
pub struct Config {
    /// This member.
    pub member: Member,
    /// The cluster it belongs to.
    pub cluster: Cluster,
    /// What a member that may own the addresses needs besides; a witness has none of it.
    pub traffic: Option<Traffic>,
    /// What is logged and how.
    pub log: Log,
    /// What was taken as it stands and may not be what is meant, in the order of the file.
    pub warnings: Vec<Warning>,
}

/// The sections of a member that may come to own the addresses and carry traffic.
#[derive(Debug, Clone)]
pub struct Traffic {
    /// Which member should own the addresses.
    pub takeover: Takeover,
    /// The addresses it may come to speak for.
    pub addresses: Addresses,
    /// The port towards the peers.
    pub outside: Port,
    /// The port towards the targets.
    pub inside: Port,
    /// The way to the target on this member's own host, if there is one.
    pub local: Option<Local>,
    /// How DPDK is started.
    pub dpdk: Dpdk,
    /// IKE in general.
    pub ike: Ike,
    /// What happens to packets at the ends of tunnels.
    pub tunnel: TunnelRules,
    /// What proves us to peers that want a certificate.
    pub credentials: Vec<Arc<Credential>>,
    /// Who may connect.
    pub connections: Vec<Connection>,
    /// Who logs in there by name and password.
    pub users: Users,
    /// Who knows others that may log in.
    pub radius: Vec<Server>,
    /// Who serves.
    pub targets: Vec<TargetConfig>,
    /// Where `holdfast-target` finds this member; `None` when no target runs it.
    pub notice_address: Option<SocketAddr>,
}

/// `[member]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// Which of the cluster's members this is; at least 1.
    pub id: u64,
    /// Where the log and the incarnation are kept.
    pub data_dir: PathBuf,
    /// The operator's Unix socket.
    pub socket: PathBuf,
    /// The group of the system whose users may use it as well, by name or number.
    pub socket_group: Option<String>,
    /// The group of the system whose users may look at everything but keys and packets, by name or number.
    pub read_group: Option<String>,
}

/// What a member does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Everything: it votes, and it may come to own the common address.
    Full,
    /// It votes, stores the log and never owns; without ports and workers.
    Witness,
}

/// Who makes an upgrade final, once every member runs the newer release.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Finalize {
    /// The cluster.
    #[default]
    ByItself,
    /// An operator, with `holdfast cluster finalize`: until then the release before can return.
    ByHand,
}

/// `[cluster]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// How fast failures are noticed.
    pub timing: Timing,
    /// Whether this member was added to a running cluster: until it has heard from it, it votes
    /// for nobody. Means nothing once it has.
    pub join: bool,
    /// Up to which level the cluster may go: an upgrade is held back there.
    pub level_max: Option<u32>,
    /// Who has it rise.
    pub finalize: Finalize,
    /// Every member, this one included, in ascending order. For the first start: later the
    /// replicated log says who the members are.
    pub members: Vec<ClusterMember>,
    /// The cluster's certificate authority, PEM.
    pub ca: PathBuf,
    /// This member's certificate, PEM.
    pub certificate: PathBuf,
    /// This member's private key, PEM.
    pub key: PathBuf,
}

/// How fast the failure of an owner is noticed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timing {
    /// A few tens of milliseconds at most; for metal with isolated cores.
    Brisk,
    /// Tens of milliseconds; for machines that run nothing else.
    Default,
    /// Some hundreds of milliseconds; for crowded machines.
    Relaxed,
}

impl Timing {
    /// The clockwork of elections that it names.
    #[must_use]
    pub const fn clockwork(self) -> holdfast_replica::Timing {
        match self {
            Self::Brisk => holdfast_replica::Timing::BRISK,
            Self::Default => holdfast_replica::Timing::DEFAULT,
            Self::Relaxed => holdfast_replica::Timing::RELAXED,
        }
    }
}

/// One `[[cluster.member]]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterMember {
    /// The member's number.
    pub id: u64,
    /// Where it listens for the others.
    pub address: SocketAddr,
    /// Where it does so in another network, which may go on when the first one fails.
    pub second_address: Option<SocketAddr>,
    /// What it does.
    pub role: Role,
    /// The higher, the sooner it should own; among equals the lowest id.
    pub preference: u8,
}

/// `[takeover]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Takeover {
    /// Whether a preferred member gets the address back.
    pub takeback: Takeback,
    /// A member gets the address back only after it has been fit for so long, seconds.
    pub hold_down_s: u32,
    /// Without a packet for so long nothing flows, seconds.
    pub idle_s: u32,
}

impl Default for Takeover {
    fn default() -> Self {
        Self { takeback: Takeback::Never, hold_down_s: 60, idle_s: 10 }
    }
}

/// `[addresses]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addresses {
    /// The common address, outside.
    pub common: Ipv4Addr,
    /// The inside address.
    pub inside: Ipv4Addr,
    /// Inner IPv4 addresses that the targets serve.
    pub service: Vec<Ipv4Addr>,
    /// The inside address and the first address that the targets serve for IPv6 inside tunnels, when there is any.
    pub ipv6: Option<AddressesV6>,
    /// The others of IPv6 that they serve.
    pub more_ipv6: Vec<Ipv6Addr>,
    /// What is directly reachable outside.
    pub outside_prefix: Prefix,
    /// The next hop for everything else outside.
    pub outside_gateway: Option<Ipv4Addr>,
    /// Where peers reach the cluster over IPv6, when there is a common address for them.
    pub outside_ipv6: Option<OutsideV6>,
    /// All others at which peers reach the cluster.
    pub further: Vec<Further>,
    /// Ports of services that the targets serve under other numbers.
    pub mapped_ports: Vec<MappedPort>,
    /// What is directly reachable inside.
    pub inside_prefix: Prefix,
    /// The same for IPv6; `None` where every address of it is.
    pub inside_prefix_v6: Option<holdfast_datapath::Prefix>,
    /// The next hop inside for what peers send to nobody there.
    pub inside_gateway: Option<Ipv4Addr>,
    /// Whether peers reach hosts inside that are no targets.
    pub inside_hosts: bool,
    /// The virtual router (RFC 9568) whose stations have the addresses that move.
    pub virtual_router: Option<u8>,
}

impl Addresses {
    /// Whether a host with this address is reached inside without a router.
    pub(crate) fn is_inside(&self, host: IpAddr) -> bool {
        match host {
            IpAddr::V4(host) => self.inside_prefix.contains(host),
            IpAddr::V6(_) => self.inside_prefix_v6.is_none_or(|prefix| prefix.contains(host)),
        }
    }

    /// What peers may reach at the services.
    fn served(&self) -> Vec<TrafficSelector> {
        self.services().map(|it| TrafficSelector::any_of(AddressRange::only(it))).collect()
    }

    /// All addresses that the targets serve.
    pub(crate) fn services(&self) -> impl Iterator<Item = IpAddr> {
        let v4 = self.service.iter().copied().map(IpAddr::from);
        let v6 = self.ipv6.iter().map(|own| own.service).chain(self.more_ipv6.iter().copied());
        v4.chain(v6.map(IpAddr::from))
    }

    /// All addresses that the targets serve, but for the first of each version of IP.
    pub(crate) fn more_services(&self) -> impl Iterator<Item = IpAddr> {
        let v4 = self.service.iter().skip(1).copied().map(IpAddr::from);
        v4.chain(self.more_ipv6.iter().copied().map(IpAddr::from))
    }

    /// Whether the targets serve another address than those that peers connect to. Phones and Windows send packets for
    /// these beside the tunnel.
    fn serves_phones(&self) -> bool {
        let common_v6 = self.outside_ipv6.map(|own| IpAddr::from(own.common));
        self.services().any(|it| it != IpAddr::from(self.common) && Some(it) != common_v6)
    }
}

/// `[outside]` and `[inside]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Port {
    /// A PCI address, a port's name or a virtual device with its arguments.
    pub device: String,
    /// The network's tag on the device; `None` for frames without one.
    pub vlan: Option<VlanId>,
    /// What this member alone answers for on this network.
    pub address: Option<Ipv4Addr>,
    /// The same of IPv6.
    pub address_ipv6: Option<Ipv6Addr>,
    /// The interface by which this member's kernel has that address: for programs of the host.
    pub kernel: Option<String>,
    /// This member's own network there, where it is not that of the others.
    pub network: Option<Prefix>,
    /// Its router there.
    pub gateway: Option<Ipv4Addr>,
    /// Receive and transmit queues, one worker each.
    pub queues: u16,
    /// The largest packet behind the Ethernet header, in bytes; `None` leaves it to the device.
    pub mtu: Option<u16>,
}

impl Port {
    /// A device with so many queues on a network without a tag, where this member has no address of its own.
    #[must_use]
    pub fn new(device: impl Into<String>, queues: u16) -> Self {
        Self {
            device: device.into(),
            vlan: None,
            address: None,
            address_ipv6: None,
            kernel: None,
            network: None,
            gateway: None,
            queues,
            mtu: None,
        }
    }

    /// Whether the device is a bond of several links.
    #[must_use]
    pub fn is_bond(&self) -> bool {
        self.device.parse::<Device>().is_ok_and(|device| device.links().next().is_some())
    }

    /// Whether both networks are on one device.
    #[must_use]
    pub fn shares_device_with(&self, other: &Self) -> bool {
        let device = |port: &Self| port.device.parse::<Device>().ok();
        self.device == other.device || device(self).is_some_and(|own| Some(own) == device(other))
    }
}

/// `[local]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Local {
    /// Our end: a port's name or a virtual device with its arguments.
    pub device: String,
    /// The host's end: an interface of the kernel.
    pub interface: String,
}

/// `[dpdk]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dpdk {
    /// Virtual devices that the ports are made of, as those of a bond.
    pub devices: Vec<String>,
    /// Whether to use huge pages.
    pub hugepages: Hugepages,
    /// The memory for packets, in MiB. `None` derives it from the rings and the holding buffers.
    pub memory_mb: Option<u32>,
    /// The packet rate of one worker that its holding buffers should cover. `None` uses the default for the ports.
    pub peak_pps_per_worker: Option<u32>,
    /// The commit time that the holding buffers should cover.
    pub commit_time_ms: u32,
    /// Connections each worker remembers, rounded up to a power of two.
    pub flows: usize,
    /// The CPU of each worker; empty leaves it to the system.
    pub cpus: Vec<usize>,
    /// What a worker does when there is nothing to do.
    pub idle: Idle,
    /// Frames that each queue of a port can hold before a worker takes them. `None` fits the rings to the memory.
    pub rx_descriptors: Option<u16>,
    /// Frames that each queue of a port can hold before it sends them. `None` fits the rings to the memory.
    pub tx_descriptors: Option<u16>,
    /// Whether DPDK's own telemetry can be asked.
    pub telemetry: bool,
    /// The implementation of AES-GCM; `None` takes the fastest that works here.
    pub aead: Option<holdfast_crypto::Level>,
}

/// Whether to use huge pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hugepages {
    /// When the system has some.
    Auto,
    /// Never.
    Off,
}

/// What a worker does when there is nothing to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Idle {
    /// Polls on: lowest latency, a whole core.
    Busy,
    /// Sleeps for growing moments: several members can share a machine.
    Adaptive,
}

/// `[ike]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ike {
    /// Who we say we are.
    pub local_id: Identity,
    /// Who else we are, for peers that ask for one of these.
    pub other_local_ids: Vec<Identity>,
    /// Our UDP port for ESP and IKE with peers behind NATs; the same on all members.
    pub nat_traversal_port: u16,
}

/// The number the cluster knows the target `name` by: a digest of it (FNV-1a), so that members agree on it whatever the
/// order of their files.
#[must_use]
pub fn target_id(name: &str) -> u64 {
    name.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

/// `[log]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Log {
    /// A level, or filters as `tracing` understands them.
    pub level: String,
    /// Lines for people or JSON.
    pub format: LogFormat,
}

/// The form of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    Text,
    /// One object a line.
    Json,
}

impl Config {
    /// Reads and checks a file; paths in it are relative to its folder.
    ///
    /// # Errors
    /// Every problem of the file, or why it cannot be read.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Self::of_file(path, &text::read(path)?)
    }

    fn of_file(path: &Path, text: &str) -> Result<Self, ConfigError> {
        let folder = path.parent().unwrap_or(Path::new("."));
        let is_open = std::fs::metadata(path).is_ok_and(|file| sections::is_open(&file));
        sections::parse(text, Home { folder, is_open, is_wish: false })
            .map_err(|problems| ConfigError::Invalid { path: path.to_owned(), problems })
    }

    /// Checks the text of a file that lies in `folder`.
    ///
    /// # Errors
    /// Every problem of the text, in the order of their places.
    pub fn parse(text: &str, folder: &Path) -> Result<Self, Vec<Problem>> {
        sections::parse(text, Home { folder, is_open: false, is_wish: false })
    }

    /// Whether this member votes and never owns.
    #[must_use]
    pub const fn is_witness(&self) -> bool {
        self.traffic.is_none()
    }

    /// This member's own entry in the list of members.
    #[must_use]
    pub fn own_address(&self) -> Option<SocketAddr> {
        self.cluster.members.iter().find(|peer| peer.id == self.member.id).map(|p| p.address)
    }
}

#[cfg(test)]
impl Config {
    /// The sections of a member that is no witness.
    pub(crate) fn carrying(&self) -> &Traffic {
        self.traffic.as_ref().unwrap()
    }
}

#[cfg(test)]
mod check_tests;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
