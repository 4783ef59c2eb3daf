//! The configuration that a member is started with.

mod bgp;
mod check;
mod connection;
mod direct;
mod nat;
mod probes;
mod service;

pub use bgp::{BgpConfig, InsideNeighbor};
pub use check::{Check, CheckTiming, HealthCheck, HttpCheck};
pub use connection::{BgpPeering, Connection, SourceNat};
pub use nat::NatConfig;
pub use probes::Probes;
pub use service::{Backend, DirectConfig, ServiceConfig, ServicePolicy};

use crate::sas::volume::VolumeLifetime;
use crate::settings::prepare::Lookups;
use crate::shards::Shards;
use holdfast_cluster::{Incarnation, MemberId, MemberRecord, SettingMap, TargetId};
use holdfast_datapath::{
    AddressesV6, Affinity, FurtherCommon, MappedPort, MarkEnds, MemberAddresses, OutsideV6,
    PortMacs, Prefix, TunnelRules, VirtualRouter, next_hop,
};
use holdfast_eap::Account;
use holdfast_eap::radius::Server;
use holdfast_ike::{Datagram, Identity, IkeConfig, TakeoverPolicy};
use holdfast_ipsec::ServiceId;
use holdfast_packet::{MacAddr, Side, arp};
use holdfast_pki::Credential;
use holdfast_replica::Timing;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

/// The startup configuration of a member. Addresses, targets, IKE connections, timing and seeds are
/// the same on all members; the ID and MAC addresses are specific to this member.
#[derive(Debug, Clone)]
pub struct MemberConfig {
    /// The ID of this cluster member.
    pub id: MemberId,
    /// The boot counter of this member, written and synced before this start.
    pub incarnation: Incarnation,
    /// The IDs of all cluster members, including this member.
    pub members: Vec<MemberId>,
    /// The members that vote but never become the owner.
    pub witnesses: BTreeSet<MemberId>,
    /// The members as the configuration file lists them; see [`holdfast_replica::Config::listed`].
    pub member_addresses: BTreeMap<MemberId, MemberRecord>,
    /// Whether this member was added to a running cluster and has no replicated state yet.
    pub join: bool,
    /// The software release, which is reported to the other members.
    pub release: String,
    /// A lower bound for epochs (the numbers of successive ownerships), so that none is reused
    /// after the Raft log was lost or rolled back. If the log does not show which epochs were used,
    /// the next epoch is above this value, and until the log names this process, the process does
    /// not vote in a lower epoch. The Unix time in seconds at startup is higher than any earlier
    /// epoch.
    pub epoch_floor: u64,
    /// The highest feature level that the cluster may reach while this member runs.
    pub level_max: u32,
    /// Whether the cluster's feature level rises only on an operator's command.
    pub level_by_hand: bool,
    /// The timing of elections and leases.
    pub timing: Timing,
    /// The settings needed to forward traffic. `None` makes this member a witness, which votes and
    /// stores the log but never becomes the owner.
    pub traffic: Option<Traffic>,
    /// The secret seed of the Maglev load-balancing table.
    pub maglev_seed: u64,
    /// The secret seed of the hash function for flows.
    pub flow_seed: u64,
    /// The policy for choosing the owner among eligible members.
    pub succession: SuccessionPolicy,
    /// The revision of the shared configuration that this member's settings came from; 0 for the
    /// member's local file.
    pub settings_generation: u64,
    /// The cluster-wide settings in this member's configuration file. They become the first
    /// revision of the replicated configuration if all members' files agree. Empty if the file has
    /// none.
    pub file_settings: SettingMap,
    /// The names of the targets that have agents when the cluster is new.
    pub expected_agents: Vec<String>,
}

/// The settings that a member needs to own the cluster's addresses and forward traffic.
#[derive(Debug, Clone)]
pub struct Traffic {
    /// The cluster's addresses and networks.
    pub addresses: Addresses,
    /// The MAC addresses of this member's ports.
    pub port_macs: PortMacs,
    /// Whether one port serves both sides, on the same Ethernet segment.
    pub is_one_port: bool,
    /// The IPv4 and IPv6 inside networks, which no route through a tunnel captures.
    pub inside_networks: Vec<Prefix>,
    /// This member's own IP addresses, which it answers for and sends queries from regardless of
    /// which member is the owner (active node).
    pub own: MemberAddresses,
    /// The ID of the virtual router whose MAC addresses are used for the floating addresses; `None`
    /// to use the ports' MAC addresses.
    pub virtual_router: Option<u8>,
    /// The IKE configuration, including the connections.
    pub ike: IkeConfig<Connection>,
    /// The lookup tables that are computed from the IKE connections and users in the configuration.
    /// [`crate::Member::new`] builds them and overwrites this value.
    pub lookups: Arc<Lookups>,
    /// The targets (backends), at most [`crate::limits::TARGETS_MAX`].
    pub targets: Vec<TargetConfig>,
    /// The named services, at most [`crate::limits::SERVICES_MAX`].
    pub services: Vec<ServiceConfig>,
    /// The number of workers, a power of two. The low bits of a Child SA's SPI select its worker.
    pub workers: u32,
    /// The rules for packets that enter or leave tunnels.
    pub tunnel: TunnelRules,
    /// The BGP speaker's settings, which every connection with BGP needs.
    pub bgp: Option<BgpConfig>,
}

impl Traffic {
    /// Returns the MAC addresses used for the floating IPv4 and IPv6 addresses on `side` while this
    /// member is the owner.
    #[must_use]
    pub fn floating_macs(&self, side: Side) -> [MacAddr; 2] {
        self.virtual_router.map_or([self.port_macs.on(side); 2], VirtualRouter::macs)
    }
}

/// The part of the shared configuration that a member can apply without a restart.
#[derive(Debug, Clone)]
pub struct SharedConfig {
    /// The gateway's credentials for certificate authentication.
    pub credentials: Vec<Arc<Credential>>,
    /// All configured CAs, including those that no connection trusts.
    pub cas: Arc<holdfast_pki::CaStore>,
    /// The configured IKE connections, which are the same on all cluster members.
    pub connections: Vec<Connection>,
    /// The digest of each IKE connection's configuration, if the daemon has already computed them
    /// with [`crate::connection_digests`]. Otherwise [`crate::Basis::prepare`] computes them all.
    pub connection_digests: Option<BTreeMap<String, u64>>,
    /// The local users and their password hashes.
    pub users: BTreeMap<String, Account>,
    /// The RADIUS servers that authenticate users who are not configured locally.
    pub radius: Vec<Server>,
    /// The targets (backends).
    pub targets: Vec<TargetConfig>,
    /// The named load-balancing services.
    pub services: Vec<ServiceConfig>,
    /// The cluster's addresses in the new configuration, or `None` to keep the current ones. Only
    /// the service addresses, the port mappings, the other shards and, on one network, the common
    /// address take effect without a restart.
    pub addresses: Option<Addresses>,
    /// The rules for packets that enter or leave tunnels.
    pub tunnel: TunnelRules,
    /// The BGP speaker's settings, which every connection with BGP needs.
    pub bgp: Option<BgpConfig>,
    /// The group memberships of local users and certificates.
    pub groups: Arc<holdfast_ike::Groups>,
    /// The policy for choosing the owner among eligible members.
    pub succession: SuccessionPolicy,
    /// The changed configuration sections that take effect at this member's next start, for example
    /// `[addresses]`.
    pub at_next_start: Vec<String>,
}

impl MemberConfig {
    /// Returns whether this member is a witness, which votes but never becomes the owner.
    #[must_use]
    pub const fn is_witness(&self) -> bool {
        self.traffic.is_none()
    }

    /// Returns the configured IKE connections. A witness (a member that only votes) has none.
    pub(crate) fn connections(&self) -> &[Connection] {
        self.traffic.as_ref().map_or(&[], |traffic| &traffic.ike.connections)
    }

    /// Returns the BGP speaker's settings. A witness has none.
    #[must_use]
    pub fn bgp(&self) -> Option<&BgpConfig> {
        self.traffic.as_ref()?.bgp.as_ref()
    }

    /// Returns the inside routers that have a BGP session with the cluster.
    pub(crate) fn inside_neighbors(&self) -> &[InsideNeighbor] {
        self.bgp().map_or(&[], |bgp| &bgp.inside_neighbors)
    }

    /// Returns the configured load-balancing targets. A witness has none.
    pub(crate) fn targets(&self) -> &[TargetConfig] {
        self.traffic.as_ref().map_or(&[], |traffic| &traffic.targets)
    }

    /// Returns the named load-balancing services. A witness (a member that only votes) has none.
    #[must_use]
    pub fn services(&self) -> &[ServiceConfig] {
        self.traffic.as_ref().map_or(&[], |traffic| &traffic.services)
    }

    /// Returns the target that a backend ID (one target in one service) stands for, and the named
    /// service. The service is `None` for the default service.
    pub(crate) fn backend(&self, id: TargetId) -> Option<(&TargetConfig, Option<&ServiceConfig>)> {
        let target = |id: TargetId| self.targets().iter().find(|target| target.id == id);
        target(id).map(|target| (target, None)).or_else(|| {
            self.services().iter().find_map(|service| {
                let backend = service.backends.iter().find(|backend| backend.id == id)?;
                Some((target(backend.target)?, Some(service)))
            })
        })
    }

    /// Returns a target's name for log messages, with its named service if the ID includes one.
    /// Falls back to the ID on a witness, which knows no names, and for a removed target.
    pub(crate) fn target_name(&self, id: TargetId) -> String {
        match self.backend(id) {
            Some((target, None)) => target.name.clone(),
            Some((target, Some(service))) => format!("{} of service {}", target.name, service.name),
            None => format!("(unknown to this member, ID {id})"),
        }
    }

    /// Returns the name of a load-balancing service, or an empty string if it has been removed.
    pub(crate) fn service_name(&self, id: ServiceId) -> &str {
        let named = self.services().iter().find(|service| service.id == id);
        named.map_or(if id == ServiceId::DEFAULT { "default" } else { "" }, |it| &it.name)
    }

    /// Returns whether new flows go to unhealthy targets while a service has no healthy one.
    pub(crate) fn may_fail_open(&self) -> bool {
        self.traffic.as_ref().is_some_and(|traffic| traffic.tunnel.fail_open)
    }

    /// Returns the cluster's addresses, or `None` on a witness.
    pub(crate) fn addresses(&self) -> Option<&Addresses> {
        self.traffic.as_ref().map(|traffic| &traffic.addresses)
    }

    /// Returns the MAC address of this member's port on `side`, or all zeros on a witness.
    pub(crate) fn mac(&self, side: Side) -> MacAddr {
        let hosts = self.traffic.as_ref().map(|traffic| traffic.port_macs);
        hosts.map_or(MacAddr::ZERO, |hosts| hosts.on(side))
    }

    /// Returns the MAC addresses used for the floating IPv4 and IPv6 addresses on `side` while this
    /// member is the owner.
    pub(crate) fn floating_macs(&self, side: Side) -> [MacAddr; 2] {
        self.traffic.as_ref().map_or([MacAddr::ZERO; 2], |traffic| traffic.floating_macs(side))
    }

    /// Returns whether `host` is this member's port MAC address or a MAC address that it uses as
    /// the owner.
    pub(crate) fn is_own_mac(&self, side: Side, host: MacAddr) -> bool {
        host == self.mac(side) || self.floating_macs(side).contains(&host)
    }

    /// Returns the cluster's primary floating (virtual) IP address on the network `side`, or
    /// 0.0.0.0 on a witness (a member that only votes).
    pub(crate) fn address(&self, side: Side) -> Ipv4Addr {
        self.addresses().map_or(Ipv4Addr::UNSPECIFIED, |own| own.on(side))
    }

    /// Returns the next hop from the common address `own` to `peer`. Returns `None` on a witness.
    pub(crate) fn next_hop(&self, own: IpAddr, peer: IpAddr) -> Option<IpAddr> {
        self.addresses()?.next_hop(own, peer)
    }

    /// Returns the local address `own` as the IKE engine represents it: `Some` for an additional
    /// cluster VIP, and `None` for the primary VIP of its IP version.
    pub(crate) fn additional_common(&self, own: IpAddr) -> Option<IpAddr> {
        Some(own).filter(|own| self.addresses().is_some_and(|all| all.is_additional(*own)))
    }

    /// Returns the affinity setting by which new flows are balanced across the targets.
    pub(crate) fn affinity(&self) -> Affinity {
        self.traffic.as_ref().map(|traffic| traffic.tunnel.spread).unwrap_or_default()
    }

    /// Returns the part of `addresses` that must be the same on all members. If the common address
    /// is routed, each member has its own outside network, which is left out.
    pub(crate) fn shared_addresses(&self, addresses: &Addresses) -> Addresses {
        let common = addresses.common.into();
        let further_commons = self.traffic.as_ref().map(Traffic::configured_commons);
        let mut addresses =
            Addresses { further_commons: further_commons.unwrap_or_default(), ..addresses.clone() };
        addresses.outside_v6 = self.traffic.as_ref().and_then(Traffic::floating_v6);
        // On one network, each member may have its network and its router from its machine.
        if self.is_on_link(Side::Outside) && !addresses.is_one_network() {
            return addresses;
        }
        let outside_prefix = Prefix { address: common, length: 32 };
        if addresses.is_one_network() {
            addresses.inside_hosts = addresses.inside_hosts.and(Some(outside_prefix));
            addresses.inside_gateway = None;
        }
        let further = addresses.further_commons.iter().map(|further| FurtherCommon {
            prefix: Prefix { address: further.address, length: 128 },
            gateway: None,
            ..*further
        });
        let further_commons = further.collect();
        Addresses { outside_prefix, gateway: None, further_commons, ..addresses }
    }

    /// Returns whether the cluster's floating (virtual) IP address on the network `side` is in that
    /// side's subnet, as opposed to being routed.
    pub(crate) fn is_on_link(&self, side: Side) -> bool {
        let of_shard = self.shards().and_then(Shards::own_v4);
        let is_there =
            |own: &Addresses| own.outside_prefix.contains(of_shard.unwrap_or(own.common).into());
        self.addresses().is_none_or(|own| {
            own.moved_by == MovedBy::Arp
                && (side == Side::Inside && !own.is_one_network() || is_there(own))
        })
    }

    /// Returns whether one port serves both sides.
    pub(crate) fn is_one_port(&self) -> bool {
        self.traffic.as_ref().is_some_and(|traffic| traffic.is_one_port)
    }

    /// Returns the IKE configuration. A witness gets a placeholder, because it never receives IKE
    /// datagrams.
    pub(crate) fn ike_config(&self) -> IkeConfig {
        use holdfast_cluster::limits::{
            CHILD_SAS_MAX, IKE_SAS_MAX, IKE_STATE_BYTES_TOTAL_MAX, SELECTORS_TOTAL_MAX,
        };
        const {
            let [_, children, selectors, bytes] = holdfast_ike::SLOT_SIZE;
            assert!(children * IKE_SAS_MAX == CHILD_SAS_MAX);
            assert!(IKE_SAS_MAX == holdfast_datapath::SAS_PER_WORKER);
            assert!(selectors * IKE_SAS_MAX == SELECTORS_TOTAL_MAX);
            assert!(bytes * IKE_SAS_MAX == IKE_STATE_BYTES_TOTAL_MAX);
        }
        let nowhere = Ipv4Addr::UNSPECIFIED;
        let ike = self.traffic.as_ref().map(|traffic| traffic.ike.clone().map(|it| it.ike));
        let ike = ike.unwrap_or_else(|| IkeConfig::new(nowhere, Identity::Ipv4(nowhere)));
        IkeConfig { ike_sas_max: IKE_SAS_MAX, shard: self.shard(), ..ike }
    }

    /// Returns the number of worker threads; 0 on a witness.
    pub(crate) fn workers(&self) -> u32 {
        self.traffic.as_ref().map_or(0, |traffic| traffic.workers)
    }

    /// Returns the mask of the SPI bits that select the worker.
    pub(crate) fn spi_mask(&self) -> u32 {
        self.workers().saturating_sub(1)
    }

    /// Returns the rule that selects the workers of an SA pair.
    pub(crate) fn worker_layout(&self) -> holdfast_ipsec::WorkerLayout {
        let steers_cleartext = self.traffic.as_ref().is_some_and(|it| it.ike.steers_cleartext);
        holdfast_ipsec::WorkerLayout::new(self.spi_mask(), steers_cleartext)
    }

    /// Returns the sender address of this member's ARP probes.
    pub(crate) fn prober_address(&self, side: Side) -> Ipv4Addr {
        let own = self.traffic.as_ref().and_then(|traffic| traffic.own.v4_on(side));
        // A machine has the same member ID in every shard, but different MAC addresses.
        let offset = u64::from(self.shard().unwrap_or(0)) * holdfast_replica::MEMBERS_MAX as u64;
        own.unwrap_or(arp::prober_address(self.id.0.wrapping_add(offset)))
    }

    /// Returns a connection's volume lifetime for each direction of a Child SA.
    pub(crate) fn volume_lifetime(&self, connection: &str) -> VolumeLifetime {
        self.connection(connection).map_or(VolumeLifetime::NONE, |known| VolumeLifetime {
            packets: known.child_lifetime_packets,
            bytes: known.child_lifetime_bytes,
        })
    }

    /// Returns whether any connection limits the volume of its SAs.
    pub(crate) fn has_volume_lifetimes(&self) -> bool {
        let mut connections = self.lookups().into_iter().flat_map(|it| &it.connections);
        connections.any(|it| it.child_lifetime_packets > 0 || it.child_lifetime_bytes > 0)
    }

    /// Returns an IKE connection's policy for taking over its SAs in a failover, or the default if
    /// the connection is no longer configured.
    pub(crate) fn takeover_policy(&self, connection: &str) -> TakeoverPolicy {
        self.connection(connection).map_or(TakeoverPolicy::default(), |known| known.policy)
    }

    /// Returns an IKE connection's configuration, if it is still configured.
    pub(crate) fn connection(&self, name: &str) -> Option<&Connection> {
        self.lookups()?.connection(name)
    }

    /// Returns the lookup tables that are derived from the configured IKE connections and users. A
    /// witness (a member that only votes) has none.
    pub(crate) fn lookups(&self) -> Option<&Lookups> {
        self.traffic.as_ref().map(|traffic| &*traffic.lookups)
    }
}

/// The cluster's floating IP addresses, which move to each new owner (active node), and the routes
/// to peers and inside hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addresses {
    /// The common address (cluster VIP), to which peers send IKE and ESP.
    pub common: Ipv4Addr,
    /// The inside address to which targets send their replies.
    pub inside: Ipv4Addr,
    /// The means by which the floating addresses move to a new owner.
    pub moved_by: MovedBy,
    /// The primary service address of the targets, often the common address; 0.0.0.0 for none.
    pub service: Ipv4Addr,
    /// The inside and service addresses for IPv6 in the tunnels, if configured.
    pub v6: Option<AddressesV6>,
    /// Additional IPv4 and IPv6 service addresses.
    pub more_services: Arc<[IpAddr]>,
    /// Service ports that are mapped to different ports on the targets.
    pub mapped_ports: Arc<[MappedPort]>,
    /// The addresses and ports of source NAT.
    pub nat: NatConfig,
    /// The settings of address conflict detection and of path tests.
    pub probes: Probes,
    /// The inside network, if peers may also reach hosts in it that are not targets.
    pub inside_hosts: Option<Prefix>,
    /// The inside router for traffic from peers to all other destinations.
    pub inside_gateway: Option<Ipv4Addr>,
    /// The configured inside router for IPv6, which takes precedence over the machine's.
    pub inside_gateway_v6: Option<Ipv6Addr>,
    /// The outside network: peers in it are reached directly.
    pub outside_prefix: Prefix,
    /// The router for peers beyond the outside network.
    pub gateway: Option<Ipv4Addr>,
    /// The IPv6 common address, network and router, if configured.
    pub outside_v6: Option<OutsideV6>,
    /// Additional IPv4 and IPv6 common addresses.
    pub further_commons: Arc<[FurtherCommon]>,
    /// The shards of the system, if `[shards]` is configured.
    pub shards: Option<Shards>,
}

impl Addresses {
    /// Returns the next hop from the common address `own` to `peer`: the peer itself if it is on
    /// the outside network, otherwise the gateway.
    #[must_use]
    pub fn next_hop(&self, own: IpAddr, peer: IpAddr) -> Option<IpAddr> {
        let v6 = self.outside_v6.as_ref();
        next_hop(own, peer, &self.outside_prefix, self.gateway, v6, &self.further_commons)
    }

    /// Returns the common address that is the local end of an IKE datagram.
    pub(crate) fn own_end(&self, datagram: &Datagram) -> Option<IpAddr> {
        // On one network, an SA may still have the own address of a previous owner.
        let local = datagram.local.filter(|it| !self.is_one_network() || self.is_additional(*it));
        local.or_else(|| self.common_towards(datagram.remote.ip()))
    }

    /// Returns all common addresses.
    pub fn commons(&self) -> impl Iterator<Item = IpAddr> {
        let v6 = self.outside_v6.map(|own| own.common.into());
        let further = self.further_commons.iter().map(|further| further.address);
        std::iter::once(self.common.into()).chain(v6).chain(further)
    }

    /// Returns whether `own` is an additional common address, rather than the primary address of
    /// its IP version.
    #[must_use]
    pub fn is_additional(&self, own: IpAddr) -> bool {
        self.further_commons.iter().any(|further| further.address == own)
    }

    /// Returns the common address (cluster VIP) in the subnet of a neighbour on the outside
    /// network. The neighbour might ignore a query from any other address.
    #[must_use]
    pub fn common_in_subnet_of(&self, neighbour: IpAddr) -> Option<IpAddr> {
        let further = self.further_commons.iter().find(|it| it.prefix.contains(neighbour));
        let further = further.filter(|_| !self.outside_prefix.contains(neighbour));
        further.map(|it| it.address).or_else(|| self.common_towards(neighbour))
    }

    /// Returns the primary common address with the same IP version as `peer`.
    #[must_use]
    pub fn common_towards(&self, peer: IpAddr) -> Option<IpAddr> {
        match peer {
            IpAddr::V4(_) => Some(self.common.into()),
            IpAddr::V6(_) => self.outside_v6.map(|own| own.common.into()),
        }
    }

    /// Copies the service addresses, the port mappings and the other shards from `new`.
    pub(crate) fn use_services_of(&mut self, new: Self) {
        self.service = new.service;
        self.more_services = new.more_services;
        self.mapped_ports = new.mapped_ports;
        self.nat = new.nat;
        self.probes = new.probes;
        if let Some((shards, new)) = self.shards.as_mut().zip(new.shards)
            && shards.own_addresses().eq(new.own_addresses())
        {
            *shards = new;
        }
        if let Some((own, new)) = self.v6.as_mut().zip(new.v6) {
            own.service = new.service;
        }
    }

    /// Returns the address settings with the service addresses and port mappings reset, so that
    /// only the settings whose change needs a restart remain.
    pub(crate) fn without_services(self) -> Self {
        Self {
            service: self.common,
            v6: self.v6.map(|own| AddressesV6 { service: own.inside, ..own }),
            more_services: Arc::default(),
            mapped_ports: Arc::default(),
            nat: NatConfig::default(),
            probes: Probes::default(),
            // This shard's own addresses remain in `further_commons`.
            shards: None,
            ..self
        }
    }

    /// Returns the addresses of the default service, which load-balances the traffic to these
    /// addresses that no named service matches.
    pub fn services(&self) -> impl Iterator<Item = IpAddr> {
        let first = [Some(IpAddr::from(self.service)), self.v6.map(|own| own.service.into())];
        first
            .into_iter()
            .flatten()
            .filter(|it| !it.is_unspecified())
            .chain(self.more_services.iter().copied())
    }

    /// Returns the addresses on the network `side` that move with the owner (active node).
    pub(crate) fn floating(&self, side: Side) -> impl Iterator<Item = IpAddr> {
        let inside = [Some(self.inside.into()), self.v6.map(|own| own.inside.into())];
        let nat =
            self.nat.addresses.iter().filter(|it| **it != self.inside).map(|it| IpAddr::V4(*it));
        let is_on = |wanted| move |_: &IpAddr| side == wanted;
        let inside = inside.into_iter().flatten().chain(nat).filter(is_on(Side::Inside));
        // Shards would compete for the addresses that they share, so only shard 0 claims them.
        let claims_all = self.shards.as_ref().is_none_or(|shards| shards.own == 0);
        let outside = self.commons().filter(move |own| claims_all || self.is_of_own_shard(*own));
        outside.filter(is_on(Side::Outside)).chain(inside)
    }

    /// Returns the cluster's primary floating (virtual) IPv4 address on the network `side`.
    pub(crate) const fn on(&self, side: Side) -> Ipv4Addr {
        match side {
            Side::Outside => self.common,
            Side::Inside => self.inside,
        }
    }

    /// Returns the outer addresses for marked (GUE-encapsulated) packets to `target`. Returns
    /// `None` for an IPv6 target if there is no inside IPv6 address.
    pub(crate) fn mark_ends(&self, target: IpAddr) -> Option<MarkEnds> {
        match target {
            IpAddr::V4(target) => Some(MarkEnds::V4(self.inside, target)),
            IpAddr::V6(target) => self.v6.map(|own| MarkEnds::V6(own.inside, target)),
        }
    }

    /// Returns the gateways on the outside network.
    pub fn gateways(&self) -> impl Iterator<Item = IpAddr> {
        let v6 = self.outside_v6.and_then(|own| own.gateway).map(IpAddr::from);
        let further = self.further_commons.iter().filter_map(|further| further.gateway);
        self.gateway.map(IpAddr::from).into_iter().chain(v6).chain(further)
    }
}

/// The means by which the floating addresses move to a new owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MovedBy {
    /// Gratuitous ARP and neighbour advertisements on a segment that the members share.
    Arp,
    /// A hook that calls the network's API. The network forwards by IP address, so the members cannot
    /// send frames to each other.
    Hook,
    /// A load balancer in such a network, which sends the traffic to the member that passes its
    /// health probe.
    Probe,
}

/// The configuration of a target (backend).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TargetConfig {
    /// The unique, stable ID of the load-balancing target.
    pub id: TargetId,
    /// The target's unique name, which is shown to the operator.
    pub name: String,
    /// The target's address, on the inside network or behind a router there.
    pub address: IpAddr,
    /// The router to the target, if the target is in another network. Such a target receives marked
    /// or translated packets.
    pub behind: Option<IpAddr>,
    /// The target's relative share of new flows; 0 for none.
    pub weight: u32,
    /// Whether packets reach the target unencapsulated or GUE-encapsulated and authenticated.
    pub delivery: Delivery,
    /// Whether the target's load-balancing weight decreases with the load that the target reports.
    pub follows_load: bool,
    /// The grace period for an unresponsive target, after which its flows move to other targets.
    pub grace_period_ms: u64,
    /// The member on whose host the target runs, if any.
    pub member: Option<MemberId>,
    /// The health check that members run against the target.
    pub check: Option<HealthCheck>,
    /// The slow-start period. A target that becomes healthy gets a quarter of its share of new
    /// flows at once, and its full share after this time.
    pub slow_start_ms: u64,
    /// Whether the target gets flows of the default service, that is, flows to that service's
    /// addresses that no named service matches.
    pub in_default_service: bool,
}

impl TargetConfig {
    /// Returns whether the target is up only while its agent shows signs of life. ARP does not reach
    /// a target behind a router, but one with NAT delivery has no agent and relies on its check.
    pub(crate) fn needs_agent(&self) -> bool {
        self.behind.is_some() && self.delivery != Delivery::Nat
    }

    /// Returns the next hop to the target on the inside network.
    #[must_use]
    pub fn hop(&self) -> IpAddr {
        self.behind.unwrap_or(self.address)
    }
}

/// The method of delivering packets to a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Delivery {
    /// Decrypted packets are sent without encapsulation to the target's MAC address.
    #[default]
    Clear,
    /// Packets are GUE-encapsulated and authenticated with the key of the current epoch. The target
    /// accepts no other packets.
    Marked,
    /// Packets are translated, so that they come from a NAT address and go to the target's own
    /// address.
    Nat,
}

/// The policy for choosing the owner among healthy members. It is the same on all members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SuccessionPolicy {
    /// The failback mode, which decides when the role of owner (active node) returns to a preferred
    /// member.
    pub takeback: Takeback,
    /// A fixed order of preference for becoming the owner. Unlisted members follow by the
    /// preference in their records, and then by ID. If the list is empty, each shard rotates that order.
    pub preference: Vec<MemberId>,
    /// The time for which the preferred member must have been healthy, and the owner must have been
    /// the owner, before a failback.
    pub hold_down_ms: u64,
    /// The time without traffic after which the cluster counts as idle for a failback to the
    /// preferred member.
    pub idle_ms: u64,
}

impl Default for SuccessionPolicy {
    fn default() -> Self {
        Self {
            takeback: Takeback::Never,
            preference: Vec::new(),
            hold_down_ms: 60_000,
            idle_ms: 10_000,
        }
    }
}

/// The failback mode, which decides when ownership returns to a preferred member that has
/// recovered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Takeback {
    /// No failback. Ownership moves only after a fault or at the operator's request.
    #[default]
    Never,
    /// The active role returns to the preferred member when there is no traffic.
    Idle,
    /// The active role returns to the preferred member regardless of traffic.
    Now,
}

impl Takeback {
    /// Returns the failback mode's name in the configuration file.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::Idle => "idle",
            Self::Now => "now",
        }
    }
}
