//! What a member is told once, at its start.

use holdfast_cluster::{Incarnation, MemberId, SettingMap, TargetId};
use holdfast_datapath::{
    AddressesV6, FurtherCommon, MappedPort, MarkEnds, MemberAddresses, OutsideV6, Prefix, Spread,
    Stations, TunnelRules, VirtualRouter, next_hop,
};
use holdfast_eap::PasswordHash;
use holdfast_eap::radius::Server;
use holdfast_ike::{Connection, Datagram, Identity, IkeConfig};
use holdfast_packet::{MacAddr, Side};
use holdfast_pki::Credential;
use holdfast_replica::Timing;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// Everything a member needs to know before its first input. Addresses, targets, IKE connections,
/// timing and seeds are equal on all members; identity and station addresses are its own.
#[derive(Debug, Clone)]
pub struct MemberConfig {
    /// This member.
    pub id: MemberId,
    /// The boot counter of this member, written and synced before this start.
    pub incarnation: Incarnation,
    /// All members, this one among them.
    pub members: Vec<MemberId>,
    /// Those of them that vote and never own.
    pub witnesses: BTreeSet<MemberId>,
    /// Where members listen for each other, as the configuration says.
    pub member_addresses: BTreeMap<MemberId, String>,
    /// Whether this member was added to a running cluster and knows nothing yet.
    pub join: bool,
    /// The release of the program, told to the other members.
    pub release: String,
    /// Where the log does not tell what epochs there were, the next one is above this, and until the log names this
    /// process it votes in none below. The seconds since 1970 at this start are above whatever an earlier history of the
    /// cluster can have reached.
    pub epoch_floor: u64,
    /// The cluster's level is not raised beyond this while this member runs.
    pub level_max: u32,
    /// It rises only when an operator says so.
    pub level_by_hand: bool,
    /// The clockwork of elections and leases.
    pub timing: Timing,
    /// What it takes to own the addresses; `None` makes this member a witness, which votes, stores the log and never
    /// owns.
    pub traffic: Option<Traffic>,
    /// Secret of the Maglev table.
    pub maglev_seed: u64,
    /// Secret of the flow hash.
    pub flow_seed: u64,
    /// Which member should own when several could.
    pub succession: SuccessionPolicy,
    /// The revision of the shared configuration that all this was read from; 0 for the member's own file.
    pub settings_generation: u64,
    /// The shared part of that file: the first revision, if the members' files agree. Empty where there is none.
    pub file_settings: SettingMap,
}

/// What a member needs to know to own the addresses and to carry traffic.
#[derive(Debug, Clone)]
pub struct Traffic {
    /// The addresses the cluster speaks for, and its networks.
    pub addresses: Addresses,
    /// The station addresses of this member's ports.
    pub stations: Stations,
    /// What this member answers for whoever owns, and asks from.
    pub own: MemberAddresses,
    /// The virtual router whose stations have the addresses that move; `None` for the ports' own.
    pub virtual_router: Option<u8>,
    /// The connections peers may make.
    pub ike: IkeConfig,
    /// The hosts behind the common address, at most [`crate::limits::TARGETS_MAX`].
    pub targets: Vec<TargetConfig>,
    /// How many workers there are: 1, 2, 4, ... A Child SA lives on the worker its SPI's low bits
    /// name.
    pub workers: u32,
    /// What happens to packets at the ends of tunnels.
    pub tunnel: TunnelRules,
}

impl Traffic {
    /// The stations that have the addresses of IPv4 and of IPv6 on a side while this member owns.
    #[must_use]
    pub fn voice(&self, side: Side) -> [MacAddr; 2] {
        self.virtual_router.map_or([self.stations.on(side); 2], VirtualRouter::stations)
    }
}

/// What the configuration that all members share says to one of them: all that it can go by without a restart.
#[derive(Debug, Clone)]
pub struct SharedConfig {
    /// What proves us to peers that want a certificate.
    pub credentials: Vec<Arc<Credential>>,
    /// Who may connect.
    pub connections: Vec<Connection>,
    /// The result of [`crate::connection_digests`], if the shell has computed it. Otherwise the member does, which
    /// takes too long for its thread when there are many connections.
    pub connection_digests: Option<BTreeMap<String, u64>>,
    /// Who logs in there, with what their passwords are compared with.
    pub users: BTreeMap<String, PasswordHash>,
    /// Who is asked about others, for the shell.
    pub radius: Vec<Server>,
    /// The hosts behind the common address.
    pub targets: Vec<TargetConfig>,
    /// What happens to packets at the ends of tunnels.
    pub tunnel: TunnelRules,
    /// Which member should own when several could.
    pub succession: SuccessionPolicy,
    /// Sections that wait for this member's next start, as they are written: `[addresses]`.
    pub at_next_start: Vec<String>,
}

impl MemberConfig {
    /// Whether this member votes and never owns.
    #[must_use]
    pub const fn is_witness(&self) -> bool {
        self.traffic.is_none()
    }

    /// Who may connect: nobody to a witness.
    pub(crate) fn connections(&self) -> &[Connection] {
        self.traffic.as_ref().map_or(&[], |traffic| &traffic.ike.connections)
    }

    /// The hosts behind the common address, as far as this member has to do with them.
    pub(crate) fn targets(&self) -> &[TargetConfig] {
        self.traffic.as_ref().map_or(&[], |traffic| &traffic.targets)
    }

    /// Returns the name of a target for the log. A witness knows no names, and the log may mention a removed target.
    pub(crate) fn target_name(&self, id: TargetId) -> String {
        let target = self.targets().iter().find(|target| target.id == id);
        target.map_or_else(|| format!("(unknown to this member, ID {id})"), |it| it.name.clone())
    }

    /// The addresses that this member may come to speak for.
    pub(crate) fn addresses(&self) -> Option<&Addresses> {
        self.traffic.as_ref().map(|traffic| &traffic.addresses)
    }

    /// Who must receive a frame from the common address `own` to `peer`, where this member has a port to send it by.
    pub(crate) fn next_hop(&self, own: IpAddr, peer: IpAddr) -> Option<IpAddr> {
        self.addresses()?.next_hop(own, peer)
    }

    /// A common address, if it is not the first of its version of IP: as IKE has them.
    pub(crate) fn further_common(&self, own: IpAddr) -> Option<IpAddr> {
        Some(own).filter(|own| self.addresses().is_some_and(|all| all.is_further(*own)))
    }

    /// Whether peers may have to do with this host of the inside network, or beyond it.
    pub(crate) fn is_hop_inside(&self, address: IpAddr) -> bool {
        self.addresses().is_some_and(|own| own.is_hop_inside(address))
    }

    /// What new connections are spread over the targets by.
    pub(crate) fn spread(&self) -> Spread {
        self.traffic.as_ref().map(|traffic| traffic.tunnel.spread).unwrap_or_default()
    }

    /// What all members have alike of `addresses`: where routes lead to the common one, each has a network of its own.
    pub(crate) fn shared_addresses(&self, addresses: &Addresses) -> Addresses {
        let common = addresses.common.into();
        if self.is_on_link(Side::Outside) {
            return addresses.clone();
        }
        let outside_prefix = Prefix { address: common, length: 32 };
        let further = addresses.further_commons.iter().map(|further| FurtherCommon {
            prefix: Prefix { address: further.address, length: 128 },
            gateway: None,
            ..*further
        });
        let further_commons = further.collect();
        Addresses { outside_prefix, gateway: None, further_commons, ..addresses.clone() }
    }

    /// Whether the address that moves with the ownership is of the network on a side; else routes lead to it.
    pub(crate) fn is_on_link(&self, side: Side) -> bool {
        let is_there = |own: &Addresses| own.outside_prefix.contains(own.common.into());
        side == Side::Inside || self.addresses().is_none_or(is_there)
    }

    /// What IKE goes by. A witness has an IKE machine that no datagram reaches.
    pub(crate) fn ike_config(&self) -> IkeConfig {
        let nowhere = Ipv4Addr::UNSPECIFIED;
        let ike = self.traffic.as_ref().map(|traffic| traffic.ike.clone());
        let ike = ike.unwrap_or_else(|| IkeConfig::new(nowhere, Identity::Ipv4(nowhere)));
        IkeConfig { ike_sas_max: holdfast_cluster::limits::IKE_SAS_MAX, ..ike }
    }

    /// How many workers this member has.
    pub(crate) fn workers(&self) -> u32 {
        self.traffic.as_ref().map_or(0, |traffic| traffic.workers)
    }

    /// The low bits of an SPI that name its worker.
    pub(crate) fn spi_mask(&self) -> u32 {
        self.workers().saturating_sub(1)
    }
}

/// The addresses that move with the ownership, and how to reach peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addresses {
    /// Where peers reach the cluster: IKE, ESP.
    pub common: Ipv4Addr,
    /// Where targets send their replies.
    pub inside: Ipv4Addr,
    /// The first address that the targets serve, often the common one.
    pub service: Ipv4Addr,
    /// The same for IPv6 inside the tunnels, when there is any.
    pub v6: Option<AddressesV6>,
    /// All others that the targets serve, of both versions of IP.
    pub more_services: Arc<[IpAddr]>,
    /// Ports of services that the targets serve under other numbers.
    pub mapped_ports: Arc<[MappedPort]>,
    /// The inside network, when peers reach its other hosts too.
    pub inside_hosts: Option<Prefix>,
    /// Who inside takes what peers send to everybody else.
    pub inside_gateway: Option<Ipv4Addr>,
    /// The outside network: peers in it are reached directly.
    pub outside_prefix: Prefix,
    /// Where other peers are reached.
    pub gateway: Option<Ipv4Addr>,
    /// The same for peers that come over IPv6, when there is a common address for them.
    pub outside_v6: Option<OutsideV6>,
    /// All others at which peers reach the cluster, of both versions of IP.
    pub further_commons: Arc<[FurtherCommon]>,
}

impl Addresses {
    /// Who must receive a frame from the common address `own` to `peer`: itself on the outside network, else the gateway.
    #[must_use]
    pub fn next_hop(&self, own: IpAddr, peer: IpAddr) -> Option<IpAddr> {
        let first = (&self.outside_prefix, self.gateway);
        next_hop((own, peer), first, self.outside_v6.as_ref(), &self.further_commons)
    }

    /// The common address that a datagram of IKE goes through.
    pub(crate) fn own_end(&self, datagram: &Datagram) -> Option<IpAddr> {
        datagram.local.or_else(|| self.common_towards(datagram.remote.ip()))
    }

    /// Every common address.
    pub fn commons(&self) -> impl Iterator<Item = IpAddr> {
        let v6 = self.outside_v6.map(|own| own.common.into());
        let further = self.further_commons.iter().map(|further| further.address);
        std::iter::once(self.common.into()).chain(v6).chain(further)
    }

    /// Whether a common address is not the first of its version of IP.
    #[must_use]
    pub fn is_further(&self, own: IpAddr) -> bool {
        self.further_commons.iter().any(|further| further.address == own)
    }

    /// The common address in whose network a neighbour outside is: who is asked for another one may not answer.
    #[must_use]
    pub fn common_beside(&self, neighbour: IpAddr) -> Option<IpAddr> {
        let further = self.further_commons.iter().find(|it| it.prefix.contains(neighbour));
        let further = further.filter(|_| !self.outside_prefix.contains(neighbour));
        further.map(|it| it.address).or_else(|| self.common_towards(neighbour))
    }

    /// The first common address of the version of IP that `peer` has.
    #[must_use]
    pub fn common_towards(&self, peer: IpAddr) -> Option<IpAddr> {
        match peer {
            IpAddr::V4(_) => Some(self.common.into()),
            IpAddr::V6(_) => self.outside_v6.map(|own| own.common.into()),
        }
    }

    /// Every address that the targets serve.
    pub fn services(&self) -> impl Iterator<Item = IpAddr> {
        let first = [Some(IpAddr::from(self.service)), self.v6.map(|own| own.service.into())];
        first.into_iter().flatten().chain(self.more_services.iter().copied())
    }

    /// The addresses on a side that move with the ownership.
    pub(crate) fn moving(&self, side: Side) -> impl Iterator<Item = IpAddr> {
        let inside = [Some(self.inside.into()), self.v6.map(|own| own.inside.into())];
        let is_on = |wanted| move |_: &IpAddr| side == wanted;
        let inside = inside.into_iter().flatten().filter(is_on(Side::Inside));
        self.commons().filter(is_on(Side::Outside)).chain(inside)
    }

    /// The first one of IPv4 on a side.
    pub(crate) const fn on(&self, side: Side) -> Ipv4Addr {
        match side {
            Side::Outside => self.common,
            Side::Inside => self.inside,
        }
    }

    /// Whether peers may have to do with this host of the inside network, or beyond it.
    pub(crate) fn is_hop_inside(&self, address: IpAddr) -> bool {
        self.inside_hosts.is_some_and(|hosts| hosts.contains(address))
            || self.inside_gateway.is_some_and(|gateway| address == gateway)
    }

    /// Between which addresses marked packets go to a target; `None` to one of IPv6 where nothing inside has that.
    pub(crate) fn mark_ends(&self, target: IpAddr) -> Option<MarkEnds> {
        match target {
            IpAddr::V4(target) => Some(MarkEnds::V4(self.inside, target)),
            IpAddr::V6(target) => self.v6.map(|own| MarkEnds::V6(own.inside, target)),
        }
    }

    /// The gateways outside.
    pub fn gateways(&self) -> impl Iterator<Item = IpAddr> {
        let v6 = self.outside_v6.and_then(|own| own.gateway).map(IpAddr::from);
        let further = self.further_commons.iter().filter_map(|further| further.gateway);
        self.gateway.map(IpAddr::from).into_iter().chain(v6).chain(further)
    }
}

/// A host behind the common address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TargetConfig {
    /// Its number, unique and stable.
    pub id: TargetId,
    /// Its name for the operator, unique.
    pub name: String,
    /// Its address on the inside network, or beyond the router there; one of IPv6 is on that network.
    pub address: IpAddr,
    /// That router, if the target is in another network; it gets marked packets then.
    pub behind: Option<Ipv4Addr>,
    /// Its share of new connections, relative to the others; 0 for none.
    pub weight: u32,
    /// How packets are delivered to it.
    pub delivery: Delivery,
    /// Whether its weight falls with the load it reports.
    pub follows_load: bool,
    /// For so long its connections wait for it when it does not answer; then other targets get their packets.
    pub patience_ms: u64,
    /// The member on whose host it runs, if it is one's.
    pub member: Option<MemberId>,
    /// What members ask it themselves, to know whether it serves.
    pub check: Option<Check>,
    /// One that begins to serve gets its whole share of new connections after so long, a quarter of it at once.
    pub slow_start_ms: u64,
}

/// A question to a target whose answer tells whether it serves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Check {
    /// It accepts a connection.
    Tcp {
        /// Where.
        port: u16,
    },
    /// It answers for a page with a status of 200 to 399.
    Http {
        /// Where.
        port: u16,
        /// The page.
        path: String,
    },
    /// It completes a handshake, and its certificate has a name.
    Tls {
        /// Where.
        port: u16,
        /// The name.
        name: String,
    },
}

impl TargetConfig {
    /// Who inside takes the frames for it.
    #[must_use]
    pub fn hop(&self) -> IpAddr {
        self.behind.map_or(self.address, IpAddr::from)
    }
}

/// How packets are delivered to a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Delivery {
    /// As they come out of the tunnel, to its station on the inside network.
    #[default]
    Clear,
    /// Marked under the key of the epoch; it takes no others.
    Marked,
}

/// Which member should own when several are fit. Equal on all members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SuccessionPolicy {
    /// Whether a preferred member gets the address back.
    pub takeback: Takeback,
    /// Members, the one that should own first; those not named follow in the order of their ids.
    pub preference: Vec<MemberId>,
    /// A member is not given the address back before it has been fit for so long, nor before the
    /// owner has owned for so long.
    pub hold_down_ms: u64,
    /// Without a packet for so long the cluster counts as idle.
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

/// When a preferred member that is fit again gets the address back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Takeback {
    /// Not at all: the ownership moves only when it must, or when the operator says so.
    #[default]
    Never,
    /// When no packet flows.
    Idle,
    /// At once.
    Now,
}

impl Takeback {
    /// Its word in the configuration.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::Idle => "idle",
            Self::Now => "now",
        }
    }
}
