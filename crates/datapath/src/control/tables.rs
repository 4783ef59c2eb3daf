//! The lookup tables that all workers share. Each generation is immutable, and is published and
//! replaced as a whole.

use crate::control::access::AccessTable;
use crate::control::affinity::{Affinity, Identities, PeerIdentity};
use crate::control::direct::DirectTable;
use crate::control::host::HostTable;
use crate::control::ike_spis::IkeSpis;
use crate::control::mapped_ports::MappedPort;
use crate::control::member_addresses::MemberAddresses;
use crate::control::ring::{RingReceiver, RingSender, ring};
use crate::control::route_table::RouteTable;
use crate::control::routes::InsideRoutes;
use crate::control::services::Services;
use crate::control::shards::ShardTable;
use crate::control::siblings::Siblings;
use crate::control::slot_map::SlotMap;
use crate::control::versions::Versions;
use crate::nat::NatTable;
use crate::state::mark::{MARK_OVERHEAD, Marker};
use crate::state::placement::Placement;
use holdfast_ipsec::{SaSlot, Spd};
use holdfast_maglev::Table;
use holdfast_packet::udp::PORT_NAT_TRAVERSAL;
use holdfast_packet::{Flow, MacAddr, Nanos, Side, ipv4};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A reference to a security policy's outbound SA: its packet worker and its slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SaRef {
    /// The index of the packet worker on which the outbound SA is installed.
    pub worker: u32,
    /// The slot, whose [active](crate::WorkerCommand::Activate) SA carries the packets.
    pub slot: SaSlot,
}

impl SaRef {
    /// A pseudo-SA for packets to one of the cluster members' own addresses ([`MemberAddresses`]).
    /// No SA protects such packets, whatever other security policies match.
    pub const MEMBER: Self = Self { worker: u32::MAX, slot: SaSlot::NONE };
}

/// A target (backend) of the load balancer.
#[derive(Debug, Clone)]
pub struct TargetEntry {
    /// The address of the target (backend server) on the inside network.
    pub address: IpAddr,
    /// The MAC address of the target (backend server), once it is resolved.
    pub mac: Option<MacAddr>,
    /// Whether the target is draining: it keeps its flows but gets no new ones.
    pub draining: bool,
    /// Whether the target belongs to the default service, which load-balances the flows that match
    /// no named service.
    pub in_default_service: bool,
    /// The kinds of existing flows that stay with this target instead of being load-balanced again.
    pub keeps: Keeps,
    /// The method of delivering packets to the target (backend).
    pub delivery: TargetDelivery,
    /// The MTU of the path to the target; `u16::MAX` unless it is below that of the inside port.
    pub mtu: u16,
    /// The number of flows assigned to the target. All versions of the lookup tables share this
    /// counter.
    pub connections: ConnectionCount,
}

/// The kinds of existing flows that stay with their target (backend). Other flows move to another
/// target with their next packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keeps {
    /// Every existing flow stays with its target (backend).
    All,
    /// Only TCP connections stay with their target (backend), whose service is down. They stay
    /// because another target would reset them, whereas flows of datagrams can move.
    Tcp,
    /// No flow stays with the target (backend), because its host is gone or the deadline of its
    /// drain has passed.
    Nothing,
    /// No flow stays with the target (backend), and its TCP connections are reset at both ends.
    Reset,
}

impl Keeps {
    /// Returns whether a flow of this IP protocol stays with its target (backend).
    #[must_use]
    pub const fn includes(self, protocol: u8) -> bool {
        match self {
            Self::All => true,
            Self::Tcp => protocol == ipv4::PROTOCOL_TCP,
            Self::Nothing | Self::Reset => false,
        }
    }
}

/// The number of flows assigned to one target by all workers. It is updated once per flow, outside
/// the fast path.
#[derive(Debug, Clone, Default)]
pub struct ConnectionCount(Arc<AtomicU64>);

impl ConnectionCount {
    /// Returns the number of flows assigned to the target (backend) so far.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns whether both values are handles of the same counter.
    #[must_use]
    pub fn is_shared_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn add_one(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// The method of delivering packets to a target (backend).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum TargetDelivery {
    /// Packets are sent unencapsulated to the target's MAC address. The inside network is trusted.
    #[default]
    Clear,
    /// Packets are GUE-encapsulated and authenticated, because the target accepts nothing else.
    Marked(Arc<Marker>),
    /// The target runs on this member's host. Packets use the local port, never the inside network.
    Local,
    /// The target requires authenticated GUE, but the key for the current ownership epoch is not
    /// known yet, so packets are dropped.
    KeyMissing,
    /// Packets get the target's address as their destination and a NAT address as their source.
    Nat {
        /// The target itself or the router to it. [`TargetEntry::mac`] belongs to this address.
        next_hop: Ipv4Addr,
    },
}

/// The load balancer's targets (backends) and the distribution of new flows among them.
#[derive(Debug, Clone)]
pub struct TargetTable {
    /// The Maglev table of the targets that accept new flows. Versions of the lookup tables share
    /// it while it is unchanged.
    pub table: Arc<Table>,
    /// Every target that may have flows. The flows of a target that is missing here move to another
    /// target.
    pub by_id: BTreeMap<u64, TargetEntry>,
    /// The previous owner's assignment of flows to targets, used for flows that this owner's
    /// workers have not seen yet.
    pub inherited: Option<Arc<Placement>>,
    /// The largest GUE encapsulation overhead in bytes. TCP segments must leave room for it.
    pub mark_overhead: usize,
    /// The lowest [`TargetEntry::mtu`].
    pub mtu: u16,
}

impl TargetTable {
    /// Returns whether any target (backend) has this address.
    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        self.by_id.values().any(|target| target.address == address)
    }

    /// Returns the target (backend) with this ID, unless its existing flows of this IP protocol
    /// must move to another target.
    #[inline]
    pub(crate) fn keeping(&self, id: u64, protocol: u8) -> Option<&TargetEntry> {
        self.by_id.get(&id).filter(|target| target.keeps.includes(protocol))
    }
}

/// The MAC addresses of one member's ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortMacs {
    /// The MAC address of the outside port.
    pub outside: MacAddr,
    /// The MAC address of the inside port.
    pub inside: MacAddr,
}

impl PortMacs {
    /// The ports of a member to which no frame can be relayed.
    pub const NOWHERE: Self = Self { outside: MacAddr::ZERO, inside: MacAddr::ZERO };

    /// Returns the MAC address of the port on `side`.
    #[must_use]
    pub const fn on(&self, side: Side) -> MacAddr {
        match side {
            Side::Outside => self.outside,
            Side::Inside => self.inside,
        }
    }
}

/// The additional MAC addresses needed when the cluster uses a virtual router MAC address (RFC
/// 9568, 7.3) for IPv4. Neighbours then never have to learn a new MAC address after a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VirtualRouter {
    /// The MAC addresses of this member's ports, for the member's own traffic.
    pub ports: PortMacs,
    /// The virtual MAC address for IPv6, on both sides.
    pub v6: MacAddr,
}

impl VirtualRouter {
    /// Returns the IPv4 and IPv6 virtual MAC addresses of the VRRP virtual router `id`.
    #[must_use]
    pub const fn macs(id: u8) -> [MacAddr; 2] {
        [MacAddr([0, 0, 0x5e, 0, 1, id]), MacAddr([0, 0, 0x5e, 0, 2, id])]
    }
}

/// Packet processing options that apply to all tunnels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TunnelRules {
    /// The DSCP of the outer header. `None` copies the inner DSCP (RFC 4301, 5.1.2.1).
    pub dscp: Option<u8>,
    /// Whether ECN uses normal mode (RFC 6040, 4.1). Otherwise it uses compatibility mode, in which
    /// the outer header is not ECN-capable.
    pub ecn: bool,
    /// Whether fragmentation of the outer packet is forbidden (RFC 4301, 8.1).
    pub dont_fragment: DontFragment,
    /// The flow label of outer IPv6 headers.
    pub flow_label: FlowLabel,
    /// Whether the TCP MSS is clamped to fit the tunnel, so that connections do not depend on ICMP.
    pub clamp_segment_size: bool,
    /// Whether packets from targets and IKE packets may have incomplete checksums, because their
    /// sender relied on checksum offload that no hardware performed; see
    /// [`holdfast_packet::offload`].
    pub finish_checksums: bool,
    /// The load balancer's affinity mode, which determines which new flows go to the same target.
    pub spread: Affinity,
    /// Whether new flows go to all reachable, undrained targets when every one of them fails its
    /// health check.
    pub fail_open: bool,
    /// Whether a peer's packets for other peers go to the inside network unless they are forwarded.
    pub peers_via_router: bool,
    /// Whether any host may send to the own address of a peer that has source NAT.
    pub allows_nat_bypass: bool,
}

impl Default for TunnelRules {
    fn default() -> Self {
        Self {
            dscp: None,
            ecn: true,
            dont_fragment: DontFragment::Copy,
            flow_label: FlowLabel::Sa,
            clamp_segment_size: true,
            finish_checksums: false,
            spread: Affinity::Connection,
            fail_open: false,
            peers_via_router: false,
            allows_nat_bypass: false,
        }
    }
}

/// The policy for the Don't Fragment (DF) bit of outer headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DontFragment {
    /// Copy the Don't Fragment bit from the inner to the outer header.
    Copy,
    /// Always set the Don't Fragment bit in the outer header.
    Set,
    /// Never set the Don't Fragment bit in the outer header.
    Clear,
}

/// The policy for the flow label of outer IPv6 headers (RFC 4301, 5.1.2.2), which routers use for
/// multipath load balancing (RFC 6438).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlowLabel {
    /// Use one outer IPv6 flow label per SA. Its packets stay in order, and the label reveals
    /// nothing about the inner flows.
    Sa,
    /// Copy the flow label from the inner to the outer IPv6 header. Inner IPv4 packets have none.
    Copy,
    /// Set the outer IPv6 flow label to zero.
    Zero,
}

/// The cluster's outside IPv6 configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutsideV6 {
    /// The common IPv6 address (cluster VIP).
    pub common: Ipv6Addr,
    /// The prefix of the outside IPv6 network: peers in it are reached directly.
    pub prefix: Prefix,
    /// The IPv6 router to peers beyond the outside network, if any.
    pub gateway: Option<Ipv6Addr>,
}

/// An additional common address (cluster VIP), in its own subnet on the same link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FurtherCommon {
    /// The additional cluster VIP that peers connect to.
    pub address: IpAddr,
    /// The subnet of the additional cluster VIP: peers in it are reached directly.
    pub prefix: Prefix,
    /// The router to peers that use this cluster VIP from beyond its subnet, if any.
    pub gateway: Option<IpAddr>,
}

/// The addresses for IPv6 traffic inside tunnels. Every target has the service address, and is
/// reached at the MAC address resolved for its IPv4 address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AddressesV6 {
    /// The cluster's inside IPv6 address, which targets (backends) use as the next hop for replies.
    pub inside: Ipv6Addr,
    /// The primary IPv6 service address, whose traffic is load-balanced over the targets
    /// (backends).
    pub service: Ipv6Addr,
}

/// One immutable version (generation) of the configuration and lookup tables that workers read.
#[derive(Debug, Clone)]
pub struct Tables {
    /// The version number of the workers' lookup tables, which increases with every publication.
    pub generation: u64,
    /// The common address (cluster VIP) that peers connect to.
    pub common: Ipv4Addr,
    /// The cluster's inside IPv4 address, which targets (backends) use as the next hop for replies.
    pub inside: Ipv4Addr,
    /// The primary IPv4 service address, whose traffic is load-balanced over the targets
    /// (backends). It is often the common address (cluster VIP).
    pub service: Ipv4Addr,
    /// The addresses for IPv6 traffic inside tunnels, if configured.
    pub v6: Option<AddressesV6>,
    /// Additional service addresses. The list is searched linearly, so it should be short.
    pub more_services: Arc<[IpAddr]>,
    /// The service ports that are translated to different ports on the targets.
    pub mapped_ports: Arc<[MappedPort]>,
    /// The inside destinations that peers may reach besides the services.
    pub inside_routes: InsideRoutes,
    /// The MAC address for the common address (cluster VIP) while this member is the owner.
    pub outside_mac: MacAddr,
    /// The MAC address for the inside address while this member is the owner.
    pub inside_mac: MacAddr,
    /// Set if `outside_mac` and `inside_mac` are virtual router addresses instead of the ports'
    /// own.
    pub virtual_router: Option<VirtualRouter>,
    /// The prefix of the outside network. Peers in it are reached directly, not through a router.
    pub outside_prefix: Prefix,
    /// The gateway to peers beyond the outside network, if any.
    pub gateway: Option<Ipv4Addr>,
    /// The outside IPv6 configuration, or `None` if there is no common IPv6 address.
    pub outside_v6: Option<OutsideV6>,
    /// Additional common addresses (cluster VIPs). The list is searched linearly, so it should be
    /// short.
    pub further_commons: Arc<[FurtherCommon]>,
    /// The local UDP port for NAT-T (RFC 3948), on every common address.
    pub nat_traversal_port: u16,
    /// The security policy database, which selects the SA for each packet from inside.
    pub spd: Spd<SaRef>,
    /// The routes into route-based tunnels, for the packets that no policy in `spd` matches.
    pub routes: RouteTable,
    /// The inside routers whose BGP segments for the inside address go to the controller.
    pub bgp_neighbours: Arc<[IpAddr]>,
    /// Selectors for inside traffic that should trigger a new SA if no policy in `spd` matches.
    /// Such packets are reported with [`WorkerEvent::Acquire`](crate::WorkerEvent::Acquire).
    pub on_demand: Arc<Spd<()>>,
    /// The peer identity behind each inner address, looked up as for packets towards the peer.
    pub identities: Spd<PeerIdentity>,
    /// The groups of interchangeable SAs, from which a worker may use its own SA instead of the SA
    /// that [`spd`](Self::spd) selects.
    pub siblings: Siblings,
    /// For each SA of a peer that has SAs for several networks, a number that these SAs share. The
    /// source address checks must not treat them as different peers.
    pub peers: SlotMap<u64>,
    /// The access rules and address translations (prefix NAT) of the SAs.
    pub access: AccessTable,
    /// The port blocks and mappings of stateful NAT.
    pub nat: NatTable,
    /// The load balancer's targets (backends) that receive packets from peers.
    pub targets: TargetTable,
    /// The load-balanced services that are defined by address, protocol and port. Flows that match
    /// none of them are balanced over `targets`.
    pub services: Services,
    /// The named services that admit clients outside tunnels.
    pub direct: DirectTable,
    /// The versions of the parts that workers cache. [`TablesPublisher::publish`] sets them.
    pub versions: Versions,
    /// The known MAC addresses on the outside network.
    pub neighbours: BTreeMap<IpAddr, MacAddr>,
    /// The path MTU in bytes for each peer whose path MTU is below the outside port's MTU.
    pub path_mtus: BTreeMap<IpAddr, u16>,
    /// Secret of [`holdfast_packet::FlowKey::hash`], the same on all members.
    pub flow_seed: u64,
    /// The packet processing options for all tunnels.
    pub tunnel: TunnelRules,
    /// The known MAC addresses of the other members' ports.
    pub members: Vec<PortMacs>,
    /// This member's own IP addresses, as opposed to the cluster's addresses.
    pub member: MemberAddresses,
    /// The table for an interface that is shared with the kernel, if there is one.
    pub host: Option<Box<HostTable>>,
    /// The SPIs of the established IKE SAs, whose messages have a rate limit of their own.
    pub ike_spis: IkeSpis,
    /// The table for forwarding to other shards, or `None` if there is no other shard.
    pub shards: Option<Box<ShardTable>>,
}

impl Tables {
    /// Returns empty lookup tables, with which a worker drops every packet.
    pub fn empty() -> Self {
        Self {
            generation: 0,
            common: Ipv4Addr::UNSPECIFIED,
            inside: Ipv4Addr::UNSPECIFIED,
            service: Ipv4Addr::UNSPECIFIED,
            v6: None,
            more_services: Arc::default(),
            mapped_ports: Arc::default(),
            inside_routes: InsideRoutes::default(),
            outside_mac: MacAddr::ZERO,
            inside_mac: MacAddr::ZERO,
            virtual_router: None,
            outside_prefix: Prefix { address: Ipv4Addr::UNSPECIFIED.into(), length: 32 },
            gateway: None,
            outside_v6: None,
            further_commons: Arc::default(),
            nat_traversal_port: PORT_NAT_TRAVERSAL,
            spd: Spd::default(),
            routes: RouteTable::default(),
            bgp_neighbours: Arc::default(),
            identities: Spd::default(),
            on_demand: Arc::default(),
            siblings: Siblings::default(),
            peers: SlotMap::default(),
            access: AccessTable::default(),
            nat: NatTable::default(),
            targets: TargetTable {
                table: Arc::new(Table::new(&[], 2, 0)),
                by_id: BTreeMap::new(),
                inherited: None,
                mark_overhead: MARK_OVERHEAD,
                mtu: u16::MAX,
            },
            services: Services::default(),
            direct: DirectTable::default(),
            versions: Versions::default(),
            neighbours: BTreeMap::new(),
            path_mtus: BTreeMap::new(),
            flow_seed: 0,
            tunnel: TunnelRules::default(),
            members: Vec::new(),
            member: MemberAddresses::default(),
            host: None,
            ike_spis: IkeSpis::default(),
            shards: None,
        }
    }

    /// Returns the SA for a flow to a peer, by policy or by route.
    #[inline]
    pub(crate) fn policy(&self, flow: &Flow) -> Option<SaRef> {
        self.access.policy(&self.spd, &self.routes, flow)
    }

    pub(crate) const fn peer_identities(&self) -> Identities<'_> {
        Identities { policies: &self.identities, routes: &self.routes }
    }

    /// Returns the next hop from the common address `own` to `peer`: the peer itself if it is on
    /// the link, otherwise the gateway.
    pub fn next_hop(&self, own: IpAddr, peer: IpAddr) -> Option<IpAddr> {
        let v6 = self.outside_v6.as_ref();
        next_hop(own, peer, &self.outside_prefix, self.gateway, v6, &self.further_commons)
    }

    /// Returns the source address for an SA with the local address `local`. On one network, the SA
    /// may still have the own address of a previous owner, which no other member may use.
    pub(crate) fn source_for(&self, local: Ipv4Addr) -> Ipv4Addr {
        if self.inside == self.common && !self.is_common(local.into()) {
            self.common
        } else {
            local
        }
    }

    /// Returns whether `address` is the outside gateway of any common address.
    pub(crate) fn is_gateway(&self, address: IpAddr) -> bool {
        let v6 = self.outside_v6.and_then(|own| own.gateway).map(IpAddr::from);
        let further = self.further_commons.iter().filter_map(|further| further.gateway);
        further.chain(self.gateway.map(IpAddr::from)).chain(v6).any(|gateway| gateway == address)
    }

    /// Returns the MTU of the path to `peer` through a port with this MTU.
    pub(crate) fn path_mtu(&self, peer: IpAddr, port_mtu: usize) -> usize {
        self.path_mtus.get(&peer).map_or(port_mtu, |path| port_mtu.min(usize::from(*path)))
    }

    /// Returns whether `address` is a common address (cluster VIP).
    pub fn is_common(&self, address: IpAddr) -> bool {
        let is_first = match address {
            IpAddr::V4(address) => address == self.common,
            IpAddr::V6(address) => self.outside_v6.is_some_and(|own| own.common == address),
        };
        is_first || self.is_further_common(address)
    }

    /// Returns whether `address` is one of the additional common addresses.
    pub(crate) fn is_further_common(&self, address: IpAddr) -> bool {
        self.further_commons.iter().any(|further| further.address == address)
    }

    /// Returns the MAC address for the owner's IPv4 address on `side`.
    pub const fn own_mac(&self, side: Side) -> MacAddr {
        match side {
            Side::Outside => self.outside_mac,
            Side::Inside => self.inside_mac,
        }
    }

    /// Returns the MAC address for the owner's IPv6 address on `side`.
    #[inline]
    pub fn own_mac_v6(&self, side: Side) -> MacAddr {
        self.virtual_router.map_or_else(|| self.own_mac(side), |router| router.v6)
    }

    /// Returns the MAC address of this member's port on `side`.
    pub fn port_mac(&self, side: Side) -> MacAddr {
        self.virtual_router.map_or_else(|| self.own_mac(side), |router| router.ports.on(side))
    }

    /// Returns whether this member, as the owner, accepts frames sent to the MAC address
    /// `mac_address`.
    #[inline]
    pub fn receives(&self, side: Side, mac_address: MacAddr) -> bool {
        let is_other = |router: VirtualRouter| {
            mac_address == router.ports.on(side) || mac_address == router.v6
        };
        mac_address == self.own_mac(side) || self.virtual_router.is_some_and(is_other)
    }
}

/// Returns the next hop from the common address `own` to `peer`: the peer itself if it is in that
/// address's subnet, otherwise that subnet's gateway. If `own` is not in `further`, the primary
/// subnet of the peer's IP version is used.
pub fn next_hop(
    own: IpAddr,
    peer: IpAddr,
    prefix: &Prefix,
    gateway: Option<Ipv4Addr>,
    v6: Option<&OutsideV6>,
    further: &[FurtherCommon],
) -> Option<IpAddr> {
    let (prefix, gateway) = match (further.iter().find(|further| further.address == own), peer) {
        (Some(further), _) => (&further.prefix, further.gateway),
        (None, IpAddr::V4(_)) => (prefix, gateway.map(IpAddr::from)),
        (None, IpAddr::V6(_)) => {
            let v6 = v6?;
            (&v6.prefix, v6.gateway.map(IpAddr::from))
        }
    };
    if prefix.contains(peer) { Some(peer) } else { gateway }
}

/// An IP network prefix. Workers test it for each packet, which takes one XOR here, whereas ipnet
/// computes both ends of the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Prefix {
    /// Any IP address in the network that this prefix describes.
    pub address: IpAddr,
    /// The prefix length in bits. Values above the address length are clamped to it.
    pub length: u8,
}

impl Prefix {
    /// Returns whether `address` is in the network.
    pub fn contains(&self, address: IpAddr) -> bool {
        let (differing, bits) = match (self.address, address) {
            (IpAddr::V4(own), IpAddr::V4(other)) => {
                (u128::from(own.to_bits() ^ other.to_bits()) << 96, 32)
            }
            (IpAddr::V6(own), IpAddr::V6(other)) => (own.to_bits() ^ other.to_bits(), 128),
            _ => return false,
        };
        differing.leading_zeros() >= u32::from(self.length).min(bits)
    }
}

/// The controller's handle for publishing tables. It keeps old generations until no worker reads
/// them.
///
/// ```text
///   publish(new) --ring--> reader 1: current() -> &Tables
///        |       --ring--> reader 2
///        v
///   retired: Vec<Arc<Tables>>  freed here, never by a worker
/// ```
#[derive(Debug, Default)]
pub struct TablesPublisher {
    rings: Vec<RingSender<Arc<Tables>>>,
    /// Every version of the lookup tables that a worker may still read, newest last. Besides the
    /// newest, each worker accounts for at most its current version and [`GENERATIONS_WAITING_MAX`]
    /// queued ones.
    held: Vec<Arc<Tables>>,
    /// Whether some worker has not been sent the newest lookup tables because its ring was full.
    behind: bool,
}

/// The number of versions of the lookup tables that may be queued for a worker, which takes them
/// all in its next poll. A worker that falls further behind gets the newest version after it
/// resumes polling.
const GENERATIONS_WAITING_MAX: usize = 8;

impl TablesPublisher {
    /// Creates a publisher of the workers' lookup tables with no readers and [`Tables::empty`] as
    /// its first generation.
    pub fn new() -> Self {
        Self { rings: Vec::new(), held: vec![Arc::new(Tables::empty())], behind: false }
    }

    /// Creates a worker's reader, which starts with the newest lookup tables.
    pub fn reader(&mut self) -> TablesReader {
        let (sender, receiver) = ring(GENERATIONS_WAITING_MAX);
        self.rings.push(sender);
        TablesReader { ring: receiver, current: self.newest() }
    }

    /// Sends `tables` to every worker, and frees the earlier versions that no worker reads any
    /// more. If the caller keeps a reference to `tables`, they are copied, which is slow.
    pub fn publish(&mut self, mut tables: Arc<Tables>) {
        let versions = Versions::after(&self.newest(), &tables);
        Arc::make_mut(&mut tables).versions = versions;
        self.held.push(tables);
        self.deliver();
        self.reclaim();
    }

    /// Sends the newest lookup tables to each worker whose ring has room.
    fn deliver(&mut self) {
        let newest = self.newest();
        let full = |ring: &RingSender<_>| ring.push(Arc::clone(&newest)).is_err();
        // Use `count`, not `any`, so that a full ring does not stop delivery to the others.
        self.behind = self.rings.iter().filter(|ring| full(ring)).count() > 0;
    }

    /// Sends the newest lookup tables to the workers whose rings were full earlier. Call this
    /// periodically.
    pub fn catch_up(&mut self) {
        if self.behind {
            self.deliver();
        }
    }

    /// Frees the versions of the lookup tables that no worker reads any more, and returns how many
    /// versions are left.
    pub fn reclaim(&mut self) -> usize {
        let newest = self.held.pop();
        self.held.retain(|tables| Arc::strong_count(tables) > 1);
        self.held.extend(newest);
        self.held.len()
    }

    /// Returns the lookup tables that were published last.
    #[must_use]
    pub fn newest(&self) -> Arc<Tables> {
        self.held.last().map_or_else(|| Arc::new(Tables::empty()), Arc::clone)
    }
}

/// A worker's handle for reading the shared lookup tables. It never blocks and never frees memory.
#[derive(Debug)]
pub struct TablesReader {
    ring: RingReceiver<Arc<Tables>>,
    current: Arc<Tables>,
}

impl TablesReader {
    /// Switches to the newest version of the lookup tables, and returns whether there was a newer
    /// one. The previous version is not freed here, because the publisher holds it too.
    #[inline]
    pub fn refresh(&mut self) -> bool {
        let is_outdated = !self.ring.is_empty();
        if is_outdated {
            self.take_newest();
        }
        is_outdated
    }

    #[cold]
    fn take_newest(&mut self) {
        while let Some(newer) = self.ring.pop() {
            self.current = newer;
        }
    }

    /// Returns the worker's lookup tables as of the last refresh.
    pub fn current(&self) -> &Tables {
        &self.current
    }

    /// Returns a shared reference to the current lookup tables, to keep during a poll.
    pub fn hold(&self) -> Arc<Tables> {
        Arc::clone(&self.current)
    }
}

/// A rate limiter that allows one action per interval.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RateLimit {
    next: Nanos,
}

impl RateLimit {
    /// Returns true at most once per `interval_ms`.
    pub(crate) fn allows(&mut self, now: Nanos, interval_ms: u64) -> bool {
        let due = now >= self.next;
        if due {
            self.next = now.plus_ms(interval_ms);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generation(n: u64) -> Arc<Tables> {
        Arc::new(Tables { generation: n, ..Tables::empty() })
    }

    #[test]
    fn workers_see_the_newest_lookup_tables_after_a_refresh() {
        let mut publisher = TablesPublisher::new();
        let mut reader = publisher.reader();
        publisher.publish(generation(1));
        publisher.publish(generation(2));
        assert_eq!(reader.current().generation, 0);
        reader.refresh();
        assert_eq!(reader.current().generation, 2);
        assert_eq!(publisher.reader().current().generation, 2);
    }

    #[test]
    fn old_lookup_tables_are_freed_by_the_publisher_not_by_a_worker() {
        let mut publisher = TablesPublisher::new();
        let mut reader = publisher.reader();
        for n in 1..20 {
            publisher.publish(generation(n));
        }
        let (read, newest) = (1, 1);
        assert_eq!(publisher.reclaim(), read + GENERATIONS_WAITING_MAX + newest);
        let oldest = Arc::downgrade(&reader.hold());
        reader.refresh();
        publisher.catch_up();
        reader.refresh();
        assert_eq!(reader.current().generation, 19, "whatever was left out");
        assert!(oldest.upgrade().is_some(), "the worker must not free it");
        assert_eq!(publisher.reclaim(), 1);
        assert!(oldest.upgrade().is_none());
    }

    #[test]
    fn next_hop_is_the_peer_if_it_is_on_link_and_otherwise_the_default_router() {
        let gateway = Ipv4Addr::new(198, 51, 100, 1);
        let tables = Tables {
            outside_prefix: Prefix { address: [198, 51, 100, 0].into(), length: 24 },
            gateway: Some(gateway),
            ..Tables::empty()
        };
        let near = Ipv4Addr::new(198, 51, 100, 77);
        let own = IpAddr::from([198, 51, 100, 100]);
        assert_eq!(tables.next_hop(own, near.into()), Some(near.into()));
        assert_eq!(tables.next_hop(own, [203, 0, 113, 1].into()), Some(gateway.into()));
        let far: Ipv6Addr = "2001:db8:7::1".parse().unwrap();
        assert_eq!(tables.next_hop(own, far.into()), None);

        let [common, near, gateway] =
            ["2001:db8::100", "2001:db8::77", "2001:db8::1"].map(|text| text.parse().unwrap());
        let prefix = Prefix { address: IpAddr::V6(common), length: 64 };
        let outside_v6 = Some(OutsideV6 { common, prefix, gateway: Some(gateway) });
        let tables = Tables { outside_v6, ..tables };
        assert_eq!(tables.next_hop(common.into(), near.into()), Some(near.into()));
        assert_eq!(tables.next_hop(common.into(), far.into()), Some(gateway.into()));
    }

    #[test]
    fn each_cluster_vip_uses_its_own_subnet_and_gateway() {
        let further = |last: u8, gateway: Option<[u8; 4]>| FurtherCommon {
            address: [203, 0, last, 100].into(),
            prefix: Prefix { address: [203, 0, last, 0].into(), length: 24 },
            gateway: gateway.map(IpAddr::from),
        };
        let tables = Tables {
            common: [198, 51, 100, 100].into(),
            outside_prefix: Prefix { address: [198, 51, 100, 0].into(), length: 24 },
            gateway: Some([198, 51, 100, 1].into()),
            further_commons: [further(113, Some([203, 0, 113, 1])), further(114, None)].into(),
            ..Tables::empty()
        };
        let peer = IpAddr::from([192, 0, 2, 7]);
        let hops = [[198, 51, 100, 100], [203, 0, 113, 100], [203, 0, 114, 100]]
            .map(|own| tables.next_hop(own.into(), peer));
        let first = Some(IpAddr::from([198, 51, 100, 1]));
        assert_eq!(hops, [first, Some([203, 0, 113, 1].into()), None]);
        // A neighbour of one of them is not reached directly from another.
        let neighbour = IpAddr::from([203, 0, 114, 9]);
        assert_eq!(tables.next_hop([203, 0, 114, 100].into(), neighbour), Some(neighbour));
        assert_eq!(tables.next_hop([198, 51, 100, 100].into(), neighbour), first);
        assert!(tables.is_common([203, 0, 114, 100].into()) && !tables.is_common(neighbour));
    }

    #[test]
    fn prefix_matching_handles_zero_full_and_excess_lengths() {
        let prefix = |length| Prefix { address: [198, 51, 100, 0].into(), length };
        assert!(prefix(0).contains([203, 0, 113, 9].into()));
        assert!(!prefix(32).contains([198, 51, 100, 1].into()));
        assert!(prefix(255).contains([198, 51, 100, 0].into()));
        assert!(!prefix(0).contains(Ipv6Addr::LOCALHOST.into()), "of another version");
        let all = Prefix { address: Ipv6Addr::UNSPECIFIED.into(), length: 127 };
        assert!(all.contains(Ipv6Addr::LOCALHOST.into()));
        assert!(!Prefix { length: 128, ..all }.contains(Ipv6Addr::LOCALHOST.into()));
    }
}
