//! What all workers know alike: immutable, published whole, replaced whole.

use crate::control::ike_spis::IkeSpis;
use crate::control::mapped_ports::MappedPort;
use crate::control::member_addresses::MemberAddresses;
use crate::control::ring::{RingReceiver, RingSender, ring};
use crate::control::routes::InsideRoutes;
use crate::control::siblings::Siblings;
use crate::control::spread::{Behind, Spread};
use crate::nodes::others::Nested;
use crate::state::mark::{MARK_OVERHEAD, Marker};
use crate::state::placement::{Arrival, Placement};
use holdfast_ipsec::{Spd, Spi};
use holdfast_maglev::Table;
use holdfast_packet::udp::PORT_NAT_TRAVERSAL;
use holdfast_packet::{MacAddr, Nanos, Side, ipv4};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Where the outbound SA of a policy lives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SaRef {
    /// The worker that keeps the SA.
    pub worker: u32,
    /// The name of the pair of SAs: its inbound SPI.
    pub spi: Spi,
}

impl SaRef {
    /// For packets to an address of [`MemberAddresses`]: no SA protects them, whatever others are for.
    pub const MEMBER: Self = Self { worker: u32::MAX, spi: Spi::MAX };
}

/// A host behind the appliance.
#[derive(Debug, Clone)]
pub struct TargetEntry {
    /// Its address on the inside network.
    pub address: IpAddr,
    /// Its station address, once it is known.
    pub mac: Option<MacAddr>,
    /// It keeps its connections and gets no new ones.
    pub draining: bool,
    /// The flows that stay with this target.
    pub keeps: Keeps,
    /// How packets reach it.
    pub way: Way,
    /// How many connections it was given; shared between generations.
    pub connections: ConnectionCount,
}

/// The flows that stay with their target. The others move with their next packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keeps {
    /// Every flow stays.
    All,
    /// Only TCP connections stay, because the service is down. Another target would reset them, whereas it can take
    /// datagrams over.
    Tcp,
    /// No flow stays, because the host is gone or the deadline of its drain has passed.
    Nothing,
}

impl Keeps {
    /// Returns whether a flow of this IP protocol stays.
    #[must_use]
    pub const fn includes(self, protocol: u8) -> bool {
        match self {
            Self::All => true,
            Self::Tcp => protocol == ipv4::PROTOCOL_TCP,
            Self::Nothing => false,
        }
    }
}

/// Connections given to one target, counted by all workers: once for each connection, off the way
/// of the other packets.
#[derive(Debug, Clone, Default)]
pub struct ConnectionCount(Arc<AtomicU64>);

impl ConnectionCount {
    /// How many there were.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn add_one(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// How the packets of a connection reach their target.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Way {
    /// As they are, to its station: whoever is on the inside network is trusted.
    #[default]
    Clear,
    /// Marked, because the target takes nothing else.
    Marked(Arc<Marker>),
    /// It is on this member's own host: through the port to it, never over the inside network.
    Local,
    /// Marked in principle, but the key of the epoch is not known yet: not at all.
    Unmarked,
}

/// The targets and how new connections spread over them.
#[derive(Debug, Clone)]
pub struct TargetTable {
    /// Over the targets that take new connections; shared between generations that agree.
    pub table: Arc<Table>,
    /// Every target that may have connections. A target missing here is gone: its connections move.
    pub by_id: BTreeMap<u64, TargetEntry>,
    /// Where the connections of an earlier owner are, for those that its successor's workers have not met.
    pub inherited: Option<Arc<Placement>>,
    /// Bytes in front of marked packets, at most: segments leave room for them.
    pub mark_overhead: usize,
}

impl TargetTable {
    /// Whether a target has this address.
    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        self.by_id.values().any(|target| target.address == address)
    }

    /// Returns the target with this id, unless flows of this IP protocol must leave it.
    #[inline]
    pub(crate) fn keeping(&self, id: u64, protocol: u8) -> Option<&TargetEntry> {
        self.by_id.get(&id).filter(|target| target.keeps.includes(protocol))
    }

    /// Returns the target of a connection: the one it has, or had under an earlier owner, if that target keeps it.
    /// Otherwise returns the one that Maglev names, which is the same on every member.
    pub(crate) fn choose(
        &self,
        known: Option<u64>,
        arrival: &Arrival,
    ) -> Option<(u64, &TargetEntry)> {
        let had = known.or_else(|| self.inherited.as_ref()?.target(arrival));
        let kept = had.and_then(|id| Some((id, self.keeping(id, arrival.flow.protocol())?)));
        kept.or_else(|| {
            let id = self.table.lookup(arrival.hash)?;
            Some((id, self.by_id.get(&id).filter(|target| target.keeps != Keeps::Nothing)?))
        })
    }
}

/// The station addresses of one member's ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stations {
    /// Outside.
    pub outside: MacAddr,
    /// Inside.
    pub inside: MacAddr,
}

impl Stations {
    /// The one on a side.
    #[must_use]
    pub const fn on(&self, side: Side) -> MacAddr {
        match side {
            Side::Outside => self.outside,
            Side::Inside => self.inside,
        }
    }
}

/// What a virtual router (RFC 9568, 7.3) has beside the station for IPv4: with one neighbours never learn another
/// station for the addresses that move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VirtualRouter {
    /// This member's ports, for what it says for itself.
    pub ports: Stations,
    /// The station for IPv6, on both sides.
    pub v6: MacAddr,
}

impl VirtualRouter {
    /// The stations of router `id`, for IPv4 and for IPv6.
    #[must_use]
    pub const fn stations(id: u8) -> [MacAddr; 2] {
        [MacAddr([0, 0, 0x5e, 0, 1, id]), MacAddr([0, 0, 0x5e, 0, 2, id])]
    }
}

/// What happens to the packets of all tunnels at their ends here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TunnelRules {
    /// The outer code point; `None` copies the inner one (RFC 4301, 5.1.2.1).
    pub dscp: Option<u8>,
    /// Whether congestion notification goes through the tunnel (RFC 6040, 4.1): normal mode, or
    /// compatibility mode, in which the outer header takes no part in it.
    pub ecn: bool,
    /// Whether fragmentation of the outer packet is forbidden (RFC 4301, 8.1).
    pub dont_fragment: DontFragment,
    /// The flow label of outer headers of IPv6.
    pub flow_label: FlowLabel,
    /// Whether the segment size of TCP connections is lowered to what fits into the tunnel, so that
    /// they need no ICMP to find out.
    pub clamp_segment_size: bool,
    /// Whether packets from targets, and IKE, may have checksums that were left to hardware which is none:
    /// see [`holdfast_packet::offload`].
    pub finish_checksums: bool,
    /// What new connections are spread over the targets by.
    pub spread: Spread,
    /// Whether new flows go to all reachable, undrained targets when every one of them fails its health check.
    pub fail_open: bool,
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
            spread: Spread::Connection,
            fail_open: false,
        }
    }
}

/// The ban on fragmentation in outer headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DontFragment {
    /// As in the inner header.
    Copy,
    /// Always.
    Set,
    /// Never.
    Clear,
}

/// The flow label in outer headers of IPv6 (RFC 4301, 5.1.2.2), by which routers spread packets over
/// several ways (RFC 6438).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlowLabel {
    /// One for each SA: its packets stay in order, and nothing is told of the flows in it.
    Sa,
    /// That of the inner header, which IPv4 has not.
    Copy,
    /// None.
    Zero,
}

/// Where peers reach the cluster over IPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutsideV6 {
    /// The common address.
    pub common: Ipv6Addr,
    /// The outside network: peers in it are reached directly.
    pub prefix: Prefix,
    /// Where other peers are reached; `None` when there is no such way.
    pub gateway: Option<Ipv6Addr>,
}

/// A common address beside the first one of its version of IP, in a network of its own on the same link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FurtherCommon {
    /// Where peers reach the cluster, too.
    pub address: IpAddr,
    /// The network: peers in it are reached directly.
    pub prefix: Prefix,
    /// Where other peers are reached that use this address; `None` when there is no such way.
    pub gateway: Option<IpAddr>,
}

/// The addresses for IPv6 inside tunnels. Every target holds the service address, and is reached by the
/// station that has its IPv4 address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AddressesV6 {
    /// The address targets send their replies through.
    pub inside: Ipv6Addr,
    /// The first address that the targets serve.
    pub service: Ipv6Addr,
}

/// One generation of everything a worker looks up.
#[derive(Debug, Clone)]
pub struct Tables {
    /// Counts publications; ascending.
    pub generation: u64,
    /// The address peers reach outside.
    pub common: Ipv4Addr,
    /// The address targets send their replies through.
    pub inside: Ipv4Addr,
    /// The first address that the targets serve, often the common one.
    pub service: Ipv4Addr,
    /// The addresses for IPv6 inside tunnels, when there is any.
    pub v6: Option<AddressesV6>,
    /// All others that the targets serve. They are looked through one after the other, so they are to be few.
    pub more_services: Arc<[IpAddr]>,
    /// Ports of services that targets serve under other numbers.
    pub mapped_ports: Arc<[MappedPort]>,
    /// What peers reach inside beside the services.
    pub inside_routes: InsideRoutes,
    /// The station that has the common address while this member owns.
    pub outside_mac: MacAddr,
    /// The station that has the inside address then.
    pub inside_mac: MacAddr,
    /// Whether these are a virtual router's, and not the ports' own.
    pub virtual_router: Option<VirtualRouter>,
    /// The outside network: peers in it are reached directly.
    pub outside_prefix: Prefix,
    /// Where peers beyond the outside network are reached; `None` when there is no such way.
    pub gateway: Option<Ipv4Addr>,
    /// Where peers reach the cluster over IPv6; `None` when there is no common address for them.
    pub outside_v6: Option<OutsideV6>,
    /// All others at which peers reach the cluster. They are looked through one after the other, so they are to be few.
    pub further_commons: Arc<[FurtherCommon]>,
    /// Our UDP port for ESP and marked IKE (RFC 3948), at every common address.
    pub nat_traversal_port: u16,
    /// Which packets from inside are encrypted with which SA.
    pub spd: Spd<SaRef>,
    /// Packets from inside that none of those takes, and that are to get an SA: they are told of by
    /// [`WorkerEvent::Awaited`](crate::WorkerEvent::Awaited).
    pub awaited: Arc<Spd<()>>,
    /// The peer identity behind each inner address, looked up as for packets towards the peer.
    pub identities: Spd<Behind>,
    /// SAs that may stand in for those in [`spd`](Self::spd).
    pub siblings: Siblings,
    /// Those that have addresses out of networks of the same peer.
    pub nested: Nested,
    /// Where packets from peers go.
    pub targets: TargetTable,
    /// Station addresses of the outside network.
    pub neighbours: BTreeMap<IpAddr, MacAddr>,
    /// The longest packets that get through to peers, in bytes, where that is less than the outside
    /// port's MTU.
    pub path_mtus: BTreeMap<IpAddr, u16>,
    /// Secret of [`holdfast_packet::FlowKey::hash`], the same on all members.
    pub flow_seed: u64,
    /// What happens to packets at the ends of tunnels.
    pub tunnel: TunnelRules,
    /// The ports of the other members, as far as they are known.
    pub members: Vec<Stations>,
    /// What this member has of its own.
    pub member: MemberAddresses,
    /// The SPIs of the established IKE SAs, whose messages have a rate limit of their own.
    pub ike_spis: IkeSpis,
}

impl Tables {
    /// Tables of a member that knows nothing: every packet is dropped.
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
            identities: Spd::default(),
            awaited: Arc::default(),
            siblings: Siblings::default(),
            nested: Nested::default(),
            targets: TargetTable {
                table: Arc::new(Table::new(&[], 2, 0)),
                by_id: BTreeMap::new(),
                inherited: None,
                mark_overhead: MARK_OVERHEAD,
            },
            neighbours: BTreeMap::new(),
            path_mtus: BTreeMap::new(),
            flow_seed: 0,
            tunnel: TunnelRules::default(),
            members: Vec::new(),
            member: MemberAddresses::default(),
            ike_spis: IkeSpis::default(),
        }
    }

    /// Who must receive a frame from the common address `own` to `peer`: itself on the outside network, else the gateway.
    pub fn next_hop(&self, own: IpAddr, peer: IpAddr) -> Option<IpAddr> {
        let first = (&self.outside_prefix, self.gateway);
        next_hop((own, peer), first, self.outside_v6.as_ref(), &self.further_commons)
    }

    /// Whether peers reach the cluster at an address.
    pub fn is_common(&self, address: IpAddr) -> bool {
        let is_first = match address {
            IpAddr::V4(address) => address == self.common,
            IpAddr::V6(address) => self.outside_v6.is_some_and(|own| own.common == address),
        };
        is_first || self.is_further_common(address)
    }

    /// Whether they do so at it beside the first common address.
    pub(crate) fn is_further_common(&self, address: IpAddr) -> bool {
        self.further_commons.iter().any(|further| further.address == address)
    }

    /// The station that has the owner's address of IPv4 on a side.
    pub const fn own_mac(&self, side: Side) -> MacAddr {
        match side {
            Side::Outside => self.outside_mac,
            Side::Inside => self.inside_mac,
        }
    }

    /// The one that has the owner's address of IPv6.
    pub fn own_mac_v6(&self, side: Side) -> MacAddr {
        self.virtual_router.map_or_else(|| self.own_mac(side), |router| router.v6)
    }

    /// The one of this member's port.
    pub fn port_mac(&self, side: Side) -> MacAddr {
        self.virtual_router.map_or_else(|| self.own_mac(side), |router| router.ports.on(side))
    }

    /// Whether frames to a station are for this member, should it own.
    pub fn receives(&self, side: Side, station: MacAddr) -> bool {
        let is_other =
            |router: VirtualRouter| station == router.ports.on(side) || station == router.v6;
        station == self.own_mac(side) || self.virtual_router.is_some_and(is_other)
    }
}

/// Who must receive a frame from the common address `own` to `peer`: itself on the network of that address, else its
/// gateway. What is from none of the further ones goes the way of the first of its version of IP.
pub fn next_hop(
    (own, peer): (IpAddr, IpAddr),
    (prefix, gateway): (&Prefix, Option<Ipv4Addr>),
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

/// A network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Prefix {
    /// Any address in it.
    pub address: IpAddr,
    /// Leading bits that count; more than there are is all of them.
    pub length: u8,
}

impl Prefix {
    /// True when `address` is in the network.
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

/// The controller's end: publishes tables and keeps retired ones until no worker reads them.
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
    /// Every generation a reader may still hold, the published one last. At most the one it reads and
    /// [`GENERATIONS_WAITING_MAX`] per reader, and the newest.
    held: Vec<Arc<Tables>>,
    /// Some reader's ring was full when the newest was to go in.
    behind: bool,
}

/// Generations that may wait for a worker: it fetches all of them at its next poll. One that does not
/// poll for longer gets the newest once it does.
const GENERATIONS_WAITING_MAX: usize = 8;

impl TablesPublisher {
    /// A publisher without readers, of [`Tables::empty`].
    pub fn new() -> Self {
        Self { rings: Vec::new(), held: vec![Arc::new(Tables::empty())], behind: false }
    }

    /// One more reader; it starts with what is published now.
    pub fn reader(&mut self) -> TablesReader {
        let (sender, receiver) = ring(GENERATIONS_WAITING_MAX);
        self.rings.push(sender);
        TablesReader { ring: receiver, current: self.newest() }
    }

    /// Gives `tables` to every reader and frees the generations nobody reads any more.
    pub fn publish(&mut self, tables: Arc<Tables>) {
        self.held.push(tables);
        self.deliver();
        self.reclaim();
    }

    /// Gives the newest generation to the readers, as far as their rings have room.
    fn deliver(&mut self) {
        let newest = self.newest();
        let full = |ring: &RingSender<_>| ring.push(Arc::clone(&newest)).is_err();
        // Every one, whether those before had room or not.
        self.behind = self.rings.iter().filter(|ring| full(ring)).count() > 0;
    }

    /// Makes up for what could not be delivered: to be called now and then.
    pub fn catch_up(&mut self) {
        if self.behind {
            self.deliver();
        }
    }

    /// Frees the generations nobody reads any more; returns how many are left.
    pub fn reclaim(&mut self) -> usize {
        let newest = self.held.pop();
        self.held.retain(|tables| Arc::strong_count(tables) > 1);
        self.held.extend(newest);
        self.held.len()
    }

    fn newest(&self) -> Arc<Tables> {
        self.held.last().map_or_else(|| Arc::new(Tables::empty()), Arc::clone)
    }
}

/// A worker's end: never blocks, never frees.
#[derive(Debug)]
pub struct TablesReader {
    ring: RingReceiver<Arc<Tables>>,
    current: Arc<Tables>,
}

impl TablesReader {
    /// Moves on to the newest generation. The one left behind is not freed here, because the
    /// publisher holds it too.
    #[inline]
    pub fn refresh(&mut self) {
        if !self.ring.is_empty() {
            self.take_newest();
        }
    }

    #[cold]
    fn take_newest(&mut self) {
        while let Some(newer) = self.ring.pop() {
            self.current = newer;
        }
    }

    /// The generation of the last refresh.
    pub fn current(&self) -> &Tables {
        &self.current
    }

    /// The generation of the last refresh, to hold on to during a poll.
    pub fn hold(&self) -> Arc<Tables> {
        Arc::clone(&self.current)
    }
}

/// Keeps a question from being asked more often than once per interval.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Pace {
    next: Nanos,
}

impl Pace {
    /// True at most once per `interval_ms`.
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
    fn readers_see_the_newest_after_a_refresh() {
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
    fn a_generation_outlives_its_last_reader_only_in_the_publisher() {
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
    fn next_hop_is_the_peer_or_the_gateway() {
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
    fn each_common_address_has_its_own_way_out() {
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
    fn prefix_lengths_reach_from_all_to_one() {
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
