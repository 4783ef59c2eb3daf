//! Parses and validates a member's TOML configuration file into a [`Config`] or a list of problems.
//!
//! ```text
//!   text --toml--> table with offsets --Section--> values --check--> Config
//!                                         |                   |
//!                                         +--- Problem{line, column, what, remedy} ...
//! ```
//!
//! Every [`Config`] has passed validation. All problems of a file are reported at once, each with
//! its line and column. No message contains a secret.
//!
//! This crate is internal to Holdfast and has no stable API.
//!
//! ```
//! use holdfast_config::Config;
//! use std::path::Path;
//!
//! let text = "[member]\nid = \"one\"\n";
//! let problems = Config::parse(text, Path::new("/etc/holdfast")).unwrap_err();
//! assert!(problems.iter().any(|problem| problem.line == 2));
//! ```
#![forbid(unsafe_code)]

mod access_rules;
mod additional_vips;
mod agent;
mod aliases;
mod certificates;
mod check;
pub mod clients;
mod codes;
mod collisions;
pub mod durable;
pub mod edit;
pub mod encoding;
pub mod files;
mod findings;
mod groups;
mod health_checks;
mod lints;
mod local_maps;
pub mod machine;
mod mapped_ports;
mod nat;
mod networks;
pub mod opener;
mod overlaps;
pub mod packet_memory;
mod peers;
mod pool;
mod ports;
mod ppk;
mod prefix;
mod prefix_maps;
mod problem;
mod protocols;
mod psk;
pub mod psk_formats;
mod read;
mod remote_networks;
mod routing;
mod sections;
mod services;
pub mod shards;
pub mod shared;
pub mod text;
pub mod times;
pub mod topology;
mod udp_checks;
mod user_domains;
mod users;

pub use additional_vips::AdditionalVip;
pub use agent::{
    AgentConfig, GueConfig, HealthChecks, LocalDelivery, STATE_DEFAULT, TargetNetwork,
};
pub use aliases::spellings;
pub use certificates::{UnusableFile, conversion_remedy};
pub use codes::Check;
pub use findings::{Problems, shortened};
pub use holdfast_member::{MovedBy, parse_expiry, plural};
// Read an operator's text with `parse_prefix`: `str::parse` takes host bits but no netmask.
pub use ipnet::{IpNet as Network, Ipv4Net as Prefix};
pub use prefix::parse_prefix;
pub use problem::{ConfigError, Problem, Warning};
use sections::Origin;
pub use sections::{BYTES_MIN, LIFETIME_S_MAX, PACKETS_MIN, SOCKET_DEFAULT};
pub use services::{DEFAULT_SERVICE, service_id};
pub use users::{NAME_BYTES_MAX as USER_NAME_BYTES_MAX, PASSWORD_CHARS_MAX, only_line};

use holdfast_datapath::{AddressesV6, MappedPort, OutsideV6, TunnelRules};
use holdfast_dpdk_types::Device;
use holdfast_eap::Account;
use holdfast_eap::radius::Server;
use holdfast_ike::Identity;
use holdfast_member::{Connection, Takeback, TargetConfig};
use holdfast_packet::VlanId;
use holdfast_pki::Credential;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// The maximum number of members in a cluster. A larger Raft quorum would only be slower.
pub const MEMBERS_MAX: usize = 7;
/// The maximum number of IKE connections (`[[connection]]` entries) in the configuration.
pub const CONNECTIONS_MAX: usize = holdfast_cluster::limits::CONNECTIONS_MAX;
/// The maximum number of gateway certificates (`[[credential]]` entries).
pub const CREDENTIALS_MAX: usize = 16;
/// The maximum number of `[[ca]]` entries, each of which may have several certificates.
pub const AUTHORITIES_MAX: usize = 64;
/// The maximum number of service addresses. A worker searches them for each flow in a burst.
pub const SERVICES_MAX: usize = 32;
/// The maximum number of local users, chosen so that all settings fit into the replicated
/// configuration. Larger user bases need RADIUS.
pub const USERS_MAX: usize = holdfast_cluster::limits::USERS_MAX;
/// The maximum number of RADIUS servers. The second is a fallback, and peers would not wait for a
/// third.
pub const RADIUS_MAX: usize = 2;
/// The maximum number of queues per port. Each queue has its own worker.
pub const QUEUES_MAX: u16 = holdfast_datapath::WORKERS_MAX as u16;

/// The most queues that `holdfast init` gives a shared interface.
pub const DEFAULT_QUEUES_MAX: u16 = 4;

/// Returns the wall-clock time in Unix seconds, against which certificates are checked.
pub fn now_unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// The password hashes of the local users, by user name.
pub type Users = BTreeMap<String, Account>;

/// The validated configuration of one member.
#[derive(Debug, Clone)]
pub struct Config {
    /// The `[member]` configuration section: this node's ID, data directory and control socket.
    pub member: Member,
    /// The `[cluster]` configuration section: the members, their TLS files and the failover timing.
    pub cluster: Cluster,
    /// The configuration sections for carrying traffic, or `None` for a witness.
    pub traffic: Option<Traffic>,
    /// The `[log]` configuration section: the log level and the output format.
    pub log: Log,
    /// The faults and warnings about configuration values that were accepted but may be mistakes,
    /// in file order.
    pub warnings: Vec<Warning>,
    /// The shard that this configuration is for, which is 0 without `[shards]`.
    pub shard: u8,
    shard_count: u8,
    /// The `[[shard]]` entries, in file order.
    pub local_shards: Vec<shards::LocalShard>,
    /// The CPUs of the pinned workers of all shards on this machine.
    pub worker_cpus: Vec<usize>,
    /// The state of the shared interfaces when the configuration was read.
    pub machine: machine::Machine,
}

/// The configuration sections for carrying traffic (addresses, ports, connections and backends),
/// which a witness lacks.
#[derive(Debug, Clone)]
pub struct Traffic {
    /// The policy for failing back to a preferred cluster member.
    pub takeover: Takeover,
    /// The cluster's addresses and networks.
    pub addresses: Addresses,
    /// The network port towards the peers.
    pub outside: Port,
    /// The network port towards the backend servers.
    pub inside: Port,
    /// The link to the backend server on this member's own host, if there is one.
    pub local: Option<Local>,
    /// The DPDK options.
    pub dpdk: Dpdk,
    /// The IKE options that apply to all connections.
    pub ike: Ike,
    /// The rules for processing packets that enter or leave a tunnel.
    pub tunnel: TunnelRules,
    /// The BGP speaker's settings, or `None` without `[bgp]`.
    pub bgp: Option<holdfast_member::BgpConfig>,
    /// The certificates and private keys that authenticate the gateway to peers.
    pub credentials: Vec<Arc<Credential>>,
    /// All configured CAs, with their CRLs and the URLs of further CRLs.
    pub cas: Arc<holdfast_pki::CaStore>,
    /// The IKE connections, which define the peers that may connect.
    pub connections: Vec<Connection>,
    /// The address pools. A connection has only this shard's part of its pool.
    pools: Vec<shards::WholePool>,
    /// The local users, who log in with a name and a password.
    pub users: Users,
    /// The group memberships of local users and certificates.
    pub groups: Arc<holdfast_ike::Groups>,
    /// The RADIUS servers, which authenticate other users.
    pub radius: Vec<Server>,
    /// The targets (backend servers).
    pub targets: Vec<TargetConfig>,
    /// The load-balanced services from the `[[service]]` entries.
    pub services: Vec<holdfast_member::ServiceConfig>,
    /// The address on which this member listens for `holdfast-target` agents, or `None` if no
    /// target runs the agent.
    pub agent_listen_address: Option<SocketAddr>,
    /// The names of the targets that have agents when the cluster is new.
    pub expected_agents: Vec<String>,
}

impl Traffic {
    /// Returns the addresses of all load-balanced services, from `[addresses]` and from the
    /// `[[service]]` entries.
    #[must_use]
    pub fn service_addresses(&self) -> BTreeSet<IpAddr> {
        let mut all = services::addresses_of(&self.services);
        all.extend(self.addresses.services());
        all
    }
}

/// The `[member]` configuration section: this node's ID, data directory and control socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// This member's ID, which is at least 1.
    pub id: u64,
    /// The directory that stores the replicated log and the incarnation number.
    pub data_dir: PathBuf,
    /// The path of the Unix socket on which the daemon accepts the operator's commands.
    pub socket: PathBuf,
    /// The system group, by name or number, whose users may also use the daemon's control socket.
    pub socket_group: Option<String>,
    /// The system group, by name or number, with read-only access to everything except keys and
    /// packets.
    pub read_group: Option<String>,
}

/// The role of a member in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A member that votes and can become the owner of the common address.
    Full,
    /// A member that votes and stores the log but never becomes the owner. It has no ports or
    /// workers.
    Witness,
}

/// Whether a rolling upgrade is finalized automatically or by the operator once every member runs
/// the newer release.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Finalize {
    /// The cluster finalizes the upgrade automatically.
    #[default]
    Automatic,
    /// An operator runs `holdfast cluster finalize`. Until then, a rollback to the previous release
    /// is possible.
    Manual,
}

/// The `[cluster]` configuration section: the members, their TLS files and the failover timing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// The preset for how quickly the failure of the active node is detected.
    pub timing: Timing,
    /// Whether this member was added to a running cluster. Such a member does not vote until it has
    /// heard from the cluster; afterwards the option has no effect.
    pub join: bool,
    /// The highest feature level that the cluster may move to. An upgrade stops at this level.
    pub level_max: Option<u32>,
    /// Whether the feature level rises automatically or on an operator's command.
    pub finalize: Finalize,
    /// All members, including this one. The list applies to the first start; afterwards the
    /// replicated log defines the membership.
    pub members: Vec<ClusterMember>,
    /// The path of the cluster's CA certificate (PEM).
    pub ca: PathBuf,
    /// The path of this member's certificate (PEM).
    pub certificate: PathBuf,
    /// The path of this member's private key (PEM).
    pub key: PathBuf,
}

/// A preset for how quickly the failure of the owner is detected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timing {
    /// Detects a failed node in at most a few tens of milliseconds, for bare metal with isolated
    /// cores.
    Brisk,
    /// Detects a failed node in tens of milliseconds, for dedicated machines.
    Default,
    /// Detects a failed node in a few hundred milliseconds, for shared or heavily loaded machines.
    Relaxed,
}

impl Timing {
    /// Returns the election timers of this preset.
    #[must_use]
    pub const fn election_timing(self) -> holdfast_replica::Timing {
        match self {
            Self::Brisk => holdfast_replica::Timing::FAST,
            Self::Default => holdfast_replica::Timing::DEFAULT,
            Self::Relaxed => holdfast_replica::Timing::RELAXED,
        }
    }
}

/// The ID, addresses and role of one cluster member, from a `[[cluster.member]]` entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterMember {
    /// The cluster member's ID.
    pub id: u64,
    /// The address on which the member listens for other members.
    pub address: SocketAddr,
    /// The member's address on a second network, which may keep working if the first fails.
    pub second_address: Option<SocketAddr>,
    /// Whether the cluster member can become the active node or is only a witness.
    pub role: Role,
    /// The member's priority for becoming the active node. The highest value wins, then the lowest
    /// ID.
    pub preference: u8,
}

/// The `[takeover]` configuration section, which controls failback to a preferred member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Takeover {
    /// The policy for failing back to a preferred member.
    pub takeback: Takeback,
    /// The time in seconds for which a member must be healthy before a failback to it.
    pub hold_down_s: u32,
    /// The time in seconds without a packet after which traffic counts as idle, for a failback that
    /// waits for idle traffic.
    pub idle_s: u32,
}

/// The `[addresses]` configuration section: the cluster's virtual IP addresses and networks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addresses {
    /// The common address (cluster VIP) on the outside network.
    pub common: Ipv4Addr,
    /// The cluster's address on the inside network. On one network, this is the common address.
    pub inside: Ipv4Addr,
    /// The means by which the floating addresses move to a new owner.
    pub moved_by: MovedBy,
    /// Inner IPv4 addresses that the backend servers serve.
    pub service: Vec<Ipv4Addr>,
    /// The IPv6 inside address and the first IPv6 service address, if tunnels carry IPv6.
    pub ipv6: Option<AddressesV6>,
    /// The IPv6 service addresses after the first.
    pub additional_services_v6: Vec<Ipv6Addr>,
    /// The directly connected outside network.
    pub outside_prefix: Prefix,
    /// The default gateway on the outside network.
    pub outside_gateway: Option<Ipv4Addr>,
    /// Whether `outside_gateway` stands for the machine's default router.
    pub follows_router: bool,
    /// Whether tunnels carry IPv6 only for the gateway to reject it.
    pub rejects_ipv6: bool,
    /// The IPv6 common address with its network and gateway, if peers can connect over IPv6.
    pub outside_ipv6: Option<OutsideV6>,
    /// The additional virtual IP addresses at which peers reach the cluster.
    pub additional_vips: Vec<AdditionalVip>,
    /// The service ports that are translated to other ports on the backend servers.
    pub mapped_ports: Vec<MappedPort>,
    /// The `[nat]` section: the addresses and ports of source NAT.
    pub nat: holdfast_member::NatConfig,
    /// The settings of address conflict detection and of path tests.
    pub probes: holdfast_member::Probes,
    /// The directly connected inside network.
    pub inside_prefix: Prefix,
    /// The directly connected IPv6 inside network. With `None`, every IPv6 address counts as
    /// directly connected.
    pub inside_prefix_v6: Option<holdfast_datapath::Prefix>,
    /// The next hop for packets from peers to destinations beyond the inside network.
    pub inside_gateway: Option<Ipv4Addr>,
    /// The next hop for IPv6 packets, if it is neither the machine's nor `inside_gateway`.
    pub inside_gateway_v6: Option<Ipv6Addr>,
    /// Whether peers can reach inside hosts that are not configured backend servers.
    pub inside_hosts: bool,
    /// The virtual router ID (RFC 9568) that determines the virtual MAC addresses of the addresses
    /// that fail over.
    pub virtual_router: Option<u8>,
    /// The addresses of all shards, if `[shards]` is configured.
    pub shards: Option<shards::Shards>,
}

impl Addresses {
    /// Returns whether changing the `[addresses]` section from `started` to `self` needs a restart.
    /// Only the service addresses and the port mappings can change while a member runs.
    fn need_restart_after(&self, started: &Self) -> bool {
        let without_services = |all: &Self| Self {
            service: Vec::new(),
            ipv6: all.ipv6.map(|own| AddressesV6 { service: own.inside, ..own }),
            additional_services_v6: Vec::new(),
            mapped_ports: Vec::new(),
            rejects_ipv6: false,
            nat: holdfast_member::NatConfig::default(),
            probes: holdfast_member::Probes::default(),
            shards: None,
            ..all.clone()
        };
        without_services(self) != without_services(started)
    }

    /// Returns the configured inside routers, that for IPv6 first.
    pub fn inside_routers(&self) -> impl Iterator<Item = IpAddr> + use<> {
        let v6 = self.inside_gateway_v6.map(IpAddr::V6);
        v6.into_iter().chain(self.inside_gateway.map(IpAddr::V4))
    }

    /// Returns the configured router to `host`, unless the host is on the inside network.
    pub(crate) fn router_to(&self, host: IpAddr) -> Option<IpAddr> {
        let router = self.inside_routers().find(|it| it.is_ipv4() || host.is_ipv6());
        router.filter(|_| !self.is_inside(host))
    }

    /// Returns whether `host` is directly reachable on the inside network.
    pub fn is_inside(&self, host: IpAddr) -> bool {
        match host {
            IpAddr::V4(host) => self.inside_prefix.contains(&host),
            IpAddr::V6(_) => self.inside_prefix_v6.is_none_or(|prefix| prefix.contains(host)),
        }
    }

    /// Returns the service addresses in `[addresses]`, without those of the `[[service]]` entries;
    /// see also [`Traffic::service_addresses`].
    pub fn services(&self) -> impl Iterator<Item = IpAddr> {
        let v4 = self.service.iter().copied().map(IpAddr::from);
        let first_v6 = self.ipv6.iter().map(|own| own.service);
        let v6 = first_v6.chain(self.additional_services_v6.iter().copied());
        v4.chain(v6.map(IpAddr::from))
    }

    /// Returns all service addresses except the first of each IP version.
    pub fn additional_services(&self) -> impl Iterator<Item = IpAddr> {
        let v4 = self.service.iter().skip(1).copied().map(IpAddr::from);
        v4.chain(self.additional_services_v6.iter().copied().map(IpAddr::from))
    }

    /// Returns whether any service address differs from the first common address of its IP version.
    /// Phones and Windows send packets for the address that they connected to outside the tunnel.
    fn has_separate_service_address(&self) -> bool {
        self.services().any(|it| !self.is_first_common(it))
    }

    fn is_first_common(&self, address: IpAddr) -> bool {
        address == self.common || self.outside_ipv6.is_some_and(|own| address == own.common)
    }
}

/// The configuration of the network port towards the peers (`[outside]`) or the backend servers
/// (`[inside]`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Port {
    /// The device of a network port: the name of a kernel interface, a PCI address, or a virtual
    /// DPDK device with its arguments.
    pub device: String,
    /// The value of the option `driver`, which has no effect.
    pub driver: Driver,
    /// Whether a shared interface must send each ESP packet in a frame of its own.
    pub sends_esp_singly: bool,
    /// The VLAN ID of the network, or `None` for untagged frames.
    pub vlan: Option<VlanId>,
    /// This member's own IPv4 address on the network, which does not fail over.
    pub address: Option<Ipv4Addr>,
    /// This member's own IPv6 address on the network.
    pub address_ipv6: Option<Ipv6Addr>,
    /// Whether peers may connect to the machine's IPv6 address, which `address_ipv6` can select.
    pub serves_ipv6: bool,
    /// The kernel interface that gets `address`, for use by programs on the host.
    pub kernel: Option<String>,
    /// This member's IPv4 subnet on the port, if it differs from that of the other members.
    pub network: Option<Prefix>,
    /// This member's own router on the network.
    pub gateway: Option<Ipv4Addr>,
    /// The number of receive and transmit queues, each with its own worker.
    pub queues: u16,
    /// The MTU in bytes, excluding the Ethernet header. `None` uses the device's MTU.
    pub mtu: Option<u16>,
}

/// The value of `outside.driver`. A shared interface uses packet sockets with each of them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Driver {
    /// The default.
    #[default]
    Auto,
    /// The value with which earlier releases received ESP through AF_XDP.
    AfXdp,
    /// The value with which earlier releases avoided AF_XDP.
    AfPacket,
}

impl Port {
    /// Creates the configuration of a network port without a VLAN, on which this member has no
    /// address of its own.
    #[must_use]
    pub fn new(device: impl Into<String>, queues: u16) -> Self {
        Self { device: device.into(), queues, ..Self::default() }
    }

    /// Returns the name of the kernel interface, if the port shares one with the kernel.
    #[must_use]
    pub fn shared_interface(&self) -> Option<&str> {
        self.device.parse::<Device>().is_err().then_some(&self.device)
    }

    /// Returns the port's MTU on a shared interface that has the MTU `of_kernel`. Paths to peers rarely
    /// carry jumbo frames, so those must be asked for.
    #[must_use]
    pub fn mtu_within(&self, of_kernel: u16) -> u16 {
        self.mtu.unwrap_or(packet_memory::MTU_STANDARD).min(of_kernel)
    }

    /// Returns whether the device is a bond of several links.
    #[must_use]
    pub fn is_bond(&self) -> bool {
        self.device.parse::<Device>().is_ok_and(|device| device.bond_members().next().is_some())
    }

    /// Returns whether both network ports use the same device.
    #[must_use]
    pub fn shares_device_with(&self, other: &Self) -> bool {
        let device = |port: &Self| port.device.parse::<Device>().ok();
        self.device == other.device || device(self).is_some_and(|own| Some(own) == device(other))
    }
}

/// The `[local]` section: the link to a backend server on this member's own host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Local {
    /// The DPDK end of the link to the backend server on this host: a port name, or a virtual
    /// device with its arguments.
    pub device: String,
    /// The kernel interface at the host's end of the link to the backend server on this host.
    pub interface: String,
}

/// The `[dpdk]` configuration section: packet memory, rings and worker CPUs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dpdk {
    /// Virtual devices that the ports are built from, such as the links of a bond.
    pub devices: Vec<String>,
    /// Whether to use huge pages.
    pub hugepages: Hugepages,
    /// The memory for packet buffers, in MiB. `None` derives it from the NIC ring sizes and the
    /// buffers for packets that wait for a Raft commit.
    pub memory_mb: Option<u32>,
    /// The packet rate at which one worker must be able to buffer packets while it waits for a Raft
    /// commit. `None` uses the default for the ports.
    pub peak_pps_per_worker: Option<u32>,
    /// The Raft commit latency in milliseconds during which workers must be able to buffer packets.
    pub commit_time_ms: u32,
    /// The size of each worker's flow table, rounded up to a power of two.
    pub flows: usize,
    /// The CPU of each worker. An empty list leaves the choice to the scheduler.
    pub cpus: Vec<usize>,
    /// Whether a worker thread that has no packets keeps polling or sleeps.
    pub idle: Idle,
    /// The number of descriptors in each NIC receive ring. `None` sizes the rings to fit the packet
    /// memory.
    pub rx_descriptors: Option<u16>,
    /// The number of descriptors in each NIC transmit ring. `None` sizes the rings to fit the
    /// packet memory.
    pub tx_descriptors: Option<u16>,
    /// Whether DPDK's telemetry is enabled.
    pub telemetry: bool,
    /// The AES-GCM implementation. `None` selects the fastest that this CPU supports.
    pub aead: Option<holdfast_crypto::Level>,
    /// The shard that this DPDK process serves.
    pub shard: u8,
    /// The number of shards, whose DPDK processes share this machine's memory.
    pub shard_count: u8,
}

/// Whether to use huge pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hugepages {
    /// Use huge pages if the system has any.
    Auto,
    /// Never use huge pages.
    Off,
}

/// Whether a worker thread that has no packets keeps polling or sleeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Idle {
    /// An idle worker thread keeps polling, which gives the lowest latency but uses a whole core.
    Busy,
    /// An idle worker thread sleeps for increasing intervals, so that several members can share a
    /// machine.
    Adaptive,
}

/// The `[ike]` configuration section: the gateway's identities and its NAT traversal port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ike {
    /// The gateway's IKE identity.
    pub local_id: Identity,
    /// Further identities of the gateway, for peers that request one of them.
    pub other_local_ids: Vec<Identity>,
    /// The local UDP port for IKE and ESP with NAT traversal. It is the same on all members.
    pub nat_traversal_port: u16,
}

/// Returns the cluster-wide ID of the target `name`. The ID is the FNV-1a hash of the name, so
/// members agree on it regardless of the order of entries in their files.
#[must_use]
pub fn target_id(name: &str) -> u64 {
    name.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

/// The `[log]` configuration section: the log level and the output format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Log {
    /// A log level, or filter directives in the syntax of `tracing`.
    pub level: String,
    /// The format of the log output.
    pub format: LogFormat,
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Log lines as human-readable text.
    Text,
    /// Log output with one JSON object per line.
    Json,
}

impl Config {
    /// Reads and validates a file. Paths in the file are relative to its directory.
    ///
    /// # Errors
    /// Returns every problem in the file, or the reason why it cannot be read.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Self::load_shard(path, 0)
    }

    /// Reads and validates a file, and returns the configuration of one shard.
    ///
    /// # Errors
    /// Fails like [`Self::load`], and if the file has no such shard.
    pub fn load_shard(path: &Path, shard: u8) -> Result<Self, ConfigError> {
        Self::shard_of_file(path, &text::read(path)?, shard)
    }

    /// Validates `text`, which was read from the file at `path`.
    ///
    /// # Errors
    /// Returns every problem in the text.
    pub fn of_file(path: &Path, text: &str) -> Result<Self, ConfigError> {
        Self::shard_of_file(path, text, 0)
    }

    fn shard_of_file(path: &Path, text: &str, shard: u8) -> Result<Self, ConfigError> {
        let directory = path.parent().unwrap_or(Path::new("."));
        let is_world_accessible =
            std::fs::metadata(path).is_ok_and(|file| sections::is_world_accessible(&file));
        sections::parse(text, Origin { is_world_accessible, shard, ..Origin::new(directory) })
            .map_err(|problems| ConfigError::Invalid { path: path.to_owned(), problems })
    }

    /// Parses and validates the text of a file. Paths in the text are relative to `directory`.
    ///
    /// # Errors
    /// Returns every problem in the text, in file order.
    pub fn parse(text: &str, directory: &Path) -> Result<Self, Vec<Problem>> {
        sections::parse(text, Origin::new(directory))
    }

    /// Returns whether this member is a witness, which votes but never becomes the owner.
    #[must_use]
    pub const fn is_witness(&self) -> bool {
        self.traffic.is_none()
    }

    /// Returns this member's address from the member list.
    #[must_use]
    pub fn own_address(&self) -> Option<SocketAddr> {
        self.own_entry().map(|entry| entry.address)
    }

    /// Returns this member's entry in the member list. The other entries only say how to find the
    /// cluster, and may be incomplete or stale.
    #[must_use]
    pub fn own_entry(&self) -> Option<&ClusterMember> {
        self.cluster.members.iter().find(|peer| peer.id == self.member.id)
    }
}

#[cfg(any(test, feature = "testing"))]
impl Config {
    /// Returns the configuration sections for carrying traffic. Panics for a witness.
    #[allow(clippy::unwrap_used, reason = "only tests call this")]
    pub fn expect_traffic(&self) -> &Traffic {
        self.traffic.as_ref().unwrap()
    }
}

#[cfg(test)]
mod check_tests;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
