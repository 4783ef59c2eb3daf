//! Makes the filter and the routes of a shared interface follow the workers' tables. A thread does
//! this, because the kernel can take longer than a lease lasts.

use super::hidden::hidden_ranges;
use super::report::{Reporter, Reports};
use super::routes::RoutePublisher;
use super::spis::{SpiFollower, SpiSource};
use crate::common::log;
use crate::common::mailbox::Mailbox;
use crate::daemon::platform::descriptor_store::{self, PORT_GUARD};
use holdfast_bgp::{LOCAL_PORTS, PORT};
use holdfast_datapath::{HostTable, LearnedAddresses, MachineRoutes, Tables, WorkerCommand};
use holdfast_ipsec::AddressRange;
use holdfast_netdev::{Claims, Keeper, Network, Peers};
use holdfast_packet::Side;
use holdfast_packet::route::{MachineRoute, NextHop};
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// The interval at which the filter follows the machine's own addresses and sockets.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// The span of a /8. A wider remote network stands for "anywhere", not for a site.
const SITE_SPAN_MAX: u128 = (1 << 24) - 1;

/// The pause between the reviews that BGP causes, because a peer can change its routes without end.
const LEARNED_PAUSE: Duration = Duration::from_millis(250);

/// The limit on the learned networks that get routes, which every review reads. The widest count.
const LEARNED_MAX: usize = 1_024;

/// The private and the shared address space (RFC 1918, RFC 6598).
const PRIVATE: [AddressRange; 4] = [
    AddressRange::V4(Ipv4Addr::new(10, 0, 0, 0), Ipv4Addr::new(10, 255, 255, 255)),
    AddressRange::V4(Ipv4Addr::new(100, 64, 0, 0), Ipv4Addr::new(100, 127, 255, 255)),
    AddressRange::V4(Ipv4Addr::new(172, 16, 0, 0), Ipv4Addr::new(172, 31, 255, 255)),
    AddressRange::V4(Ipv4Addr::new(192, 168, 0, 0), Ipv4Addr::new(192, 168, 255, 255)),
];

/// The parts of the workers' tables that determine the claims. A login or a rekey changes none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Facts {
    commons: Vec<IpAddr>,
    nat_traversal_port: u16,
    insides: Vec<IpAddr>,
    routers: Vec<IpAddr>,
    own: Option<IpAddr>,
    has_bgp_neighbours: bool,
    allows_nat_bypass: bool,
    host: HostTable,
}

impl Facts {
    fn of(tables: &Tables) -> Option<Self> {
        let commons =
            tables.further_commons.iter().map(|it| it.address).chain([tables.common.into()]);
        let routers =
            tables.gateway.map(IpAddr::V4).into_iter().chain(tables.inside_routes.routers());
        let (mut host, own) = (tables.host.as_deref()?.clone(), tables.member.host_address());
        // Mappings stay on the own address after a floating address has replaced it.
        let is_translating =
            own.is_some_and(|it| host.nat_addresses.contains(&it) || tables.nat.has_address(it));
        host.host_ports.take_if(|_| !is_translating);
        Some(Self {
            commons: commons.chain(tables.outside_v6.map(|it| it.common.into())).collect(),
            nat_traversal_port: tables.nat_traversal_port,
            insides: tables
                .v6
                .iter()
                .map(|it| it.inside.into())
                .chain([tables.inside.into()])
                .collect(),
            routers: routers.collect(),
            own: own.map(IpAddr::V4),
            has_bgp_neighbours: tables.bgp_neighbours.iter().any(IpAddr::is_ipv4),
            allows_nat_bypass: tables.tunnel.allows_nat_bypass,
            host,
        })
    }

    fn claims(&self, sides: &[Side], is_owner: bool) -> Claims {
        let mut claims =
            Claims { nat_traversal_port: self.nat_traversal_port, ..Claims::default() };
        if sides.contains(&Side::Outside) {
            claims.endpoints.clone_from(&self.commons);
        }
        let HostTable { machines, networks, nat_addresses, is_in_cloud, .. } = &self.host;
        let addresses = nat_addresses.iter().copied().map(IpAddr::V4).chain(self.insides.clone());
        // Direct clients arrive on either side. The kernel must not route their packets.
        let direct = self.host.direct_addresses.iter().copied();
        claims.networks = direct.clone().map(Network::from).collect();
        let floating = addresses.clone().chain(self.commons.clone()).chain(direct.clone());
        let floating = floating.filter(IpAddr::is_ipv4);
        claims.moved = floating.clone().filter(|_| *is_in_cloud).collect();
        claims.probe_port = self.host.probe_port;
        let Some(own) = self.own.filter(|_| sides.contains(&Side::Inside)) else { return claims };
        let prefixes = |(_, range): &(usize, AddressRange)| range.prefixes();
        claims.networks.extend(networks.remote.iter().flat_map(prefixes));
        claims.networks.extend(addresses.map(Network::from));
        claims.host_ports.clone_from(&self.host.host_ports);
        claims.cluster_ports.clone_from(&self.host.cluster_ports);
        if self.has_bgp_neighbours && self.insides.contains(&own) {
            claims.tcp_ports = vec![PORT..=PORT, LOCAL_PORTS.start..=LOCAL_PORTS.end - 1];
        }
        // The hosts of the machine's other networks send through its routes too.
        let behind =
            self.host.routes.iter().flat_map(|it| it.all()).filter(|it| it.network.is_ipv4());
        let behind: Vec<_> =
            behind.filter(|it| matches!(it.next_hop, NextHop::Kernel | NextHop::Local)).collect();
        let reaching = networks.local.iter().filter(|(_, range)| {
            range.contains(own) || behind.iter().any(|it| overlaps(it, range))
        });
        let reaching: BTreeSet<usize> = reaching.map(|(connection, _)| *connection).collect();
        // A network around the machine itself also contains hosts that are behind no tunnel.
        let is_remote = |(connection, range): &&(usize, AddressRange)| {
            reaching.contains(connection)
                && !networks.learning.contains(connection)
                && range.first().is_ipv4()
                && range.span() <= SITE_SPAN_MAX
                && !range.contains(own)
        };
        let filters = networks
            .remote
            .iter()
            .filter(|(it, _)| reaching.contains(it) && networks.learning.contains(it));
        let owner = self.insides.iter().find_map(|it| match it {
            IpAddr::V4(inside) if *it != own && !is_in_cloud => Some(*inside),
            _ => None,
        });
        claims.peers = Peers {
            reach_networks: self.host.reach_networks,
            has_ipv6: self.insides.iter().any(IpAddr::is_ipv6)
                && networks.local.iter().any(|(_, range)| range.first().is_ipv6()),
            pools: networks.pools.iter().filter_map(subnet_of).collect(),
            hidden: if self.allows_nat_bypass { Vec::new() } else { hidden_ranges(networks) },
            networks: networks.remote.iter().filter(is_remote).flat_map(prefixes).collect(),
            learned: learned_within(&self.host.learned, filters.map(|(_, range)| *range)),
            configured: networks.remote.iter().flat_map(prefixes).collect(),
            excluded: machines
                .iter()
                .chain(&self.routers)
                .copied()
                .chain(floating)
                .chain(self.commons.iter().chain(&self.insides).copied().filter(IpAddr::is_ipv6))
                .chain(direct.filter(IpAddr::is_ipv6))
                .collect(),
            is_owner,
            owner,
        };
        claims
    }
}

/// Returns the learned networks within the import `filters`. A filter for "anywhere" yields only
/// private networks, so that no announcement takes the machine's internet traffic.
fn learned_within(
    learned: &LearnedAddresses,
    filters: impl Iterator<Item = AddressRange>,
) -> BTreeSet<Network> {
    let ranges = learned.ranges();
    let filters = filters.filter(|it| it.first().is_ipv4()).flat_map(|filter| {
        if filter.span() <= SITE_SPAN_MAX {
            return vec![filter];
        }
        PRIVATE.iter().filter_map(|it| it.intersect(&filter)).collect()
    });
    let mut widest = BTreeSet::new();
    for filter in filters {
        let before = ranges.partition_point(|it| it.ends().1 < filter.ends().0);
        let parts = ranges.iter().skip(before).map_while(|it| it.intersect(&filter));
        let networks = parts.flat_map(AddressRange::prefixes);
        widest.extend(networks.map(|it| (it.prefix_len(), it)));
    }
    widest.into_iter().take(LEARNED_MAX).map(|(_, network)| network).collect()
}

/// Returns the IPv4 prefix whose host addresses are exactly `range`.
fn subnet_of(range: &AddressRange) -> Option<Network> {
    let AddressRange::V4(first, last) = range else { return None };
    let (network, broadcast) = (first.to_bits().checked_sub(1)?, last.to_bits().checked_add(1)?);
    let mut prefixes = AddressRange::V4(network.into(), broadcast.into()).prefixes();
    prefixes.next().filter(|_| prefixes.next().is_none())
}

fn overlaps(route: &MachineRoute, range: &AddressRange) -> bool {
    range.contains(route.network) || route.contains(range.first())
}

#[derive(Debug)]
enum Change {
    Facts(Box<Facts>),
    /// The facts after a change of only the learned routes.
    Learned(Box<Facts>),
    Ownership(bool),
    IkeSas,
    Stop,
}

/// The controller's handle to the thread of one interface. Dropping it ends the thread.
#[derive(Debug)]
pub(in crate::daemon::worker) struct ClaimsThread {
    changes: Sender<Change>,
    routes: Mailbox<Arc<MachineRoutes>>,
    facts: Facts,
    /// Present if the interface receives IKE and ESP.
    spis: Option<SpiSource>,
    is_owner: bool,
    pub(in crate::daemon::worker) reports: Reports,
    thread: Option<JoinHandle<()>>,
}

impl ClaimsThread {
    pub(super) fn start(
        interface: String,
        sides: &'static [Side],
        blocks_file: Option<PathBuf>,
        keeper: Keeper,
        (reporter, reports): (Reporter, Reports),
    ) -> io::Result<Self> {
        let (changes, received) = channel();
        let (publisher, routes) = RoutePublisher::new(blocks_file);
        let (spis, follower) = SpiSource::new(keeper.own_spis());
        let thread = thread::Builder::new().name("holdfast-claims".into());
        let thread = thread.spawn(move || {
            run(&interface, sides, publisher, keeper, reporter, follower, &received)
        })?;
        Ok(Self {
            changes,
            routes,
            facts: Facts::default(),
            spis: sides.contains(&Side::Outside).then_some(spis),
            is_owner: false,
            reports,
            thread: Some(thread),
        })
    }

    /// Passes on the changes in newly published tables. Never blocks.
    pub(in crate::daemon::worker) fn follow(&mut self, tables: &Tables) {
        if self.spis.as_mut().is_some_and(|it| it.offer(&tables.ike_spis)) {
            self.send(Change::IkeSas);
        }

        // Comparing the contents of the networks could take milliseconds.
        let is_new = |it: &Facts| {
            !Arc::ptr_eq(&it.host.networks, &self.facts.host.networks) || *it != self.facts
        };
        let Some(facts) = Facts::of(tables).filter(is_new) else { return };
        let mut old = std::mem::replace(&mut self.facts, facts.clone());
        old.host.learned = facts.host.learned.clone();
        let is_learned = Arc::ptr_eq(&old.host.networks, &facts.host.networks) && old == facts;
        let facts = Box::new(facts);
        self.send(if is_learned { Change::Learned(facts) } else { Change::Facts(facts) });
    }

    /// Gives the filter the SPI in a command that a worker is about to get. Never blocks.
    pub(in crate::daemon::worker) fn note_command(&self, command: &WorkerCommand) {
        if let Some(spis) = &self.spis {
            spis.note_command(command, self.facts.nat_traversal_port);
        }
    }

    /// Passes on whether this member is the owner. Never blocks.
    pub(in crate::daemon::worker) fn set_owner(&mut self, is_owner: bool) {
        if std::mem::replace(&mut self.is_owner, is_owner) != is_owner {
            self.send(Change::Ownership(is_owner));
        }
    }

    /// Returns the machine's routes if they have changed. Never blocks.
    pub(in crate::daemon::worker) fn take_routes(&self) -> Option<Arc<MachineRoutes>> {
        self.routes.take()
    }

    fn send(&self, change: Change) {
        // The send fails only if the thread has panicked.
        let _ = self.changes.send(change);
    }
}

impl Drop for ClaimsThread {
    fn drop(&mut self) {
        self.send(Change::Stop);
        let _ended = self.thread.take().map(JoinHandle::join);
    }
}

fn run(
    interface: &str,
    sides: &[Side],
    mut publisher: RoutePublisher,
    mut keeper: Keeper,
    mut reporter: Reporter,
    mut spis: SpiFollower,
    changes: &Receiver<Change>,
) {
    let (mut facts, mut claims) = (None, None);
    let (mut is_owner, mut is_guard_stored, mut reported) = (false, false, None);
    loop {
        let (reviewed, mut pause) = (Instant::now(), REVIEW_INTERVAL);
        loop {
            match changes.recv_timeout(pause.saturating_sub(reviewed.elapsed())) {
                Ok(Change::Facts(new)) => (facts, pause) = (Some(new), Duration::ZERO),
                Ok(Change::Learned(new)) => (facts, pause) = (Some(new), pause.min(LEARNED_PAUSE)),
                Ok(Change::Ownership(new)) => (is_owner, pause) = (new, Duration::ZERO),
                Ok(Change::IkeSas) => spis.catch_up(),
                Ok(Change::Stop) | Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => break,
            }
        }
        if let Some(error) = spis.take_failure() {
            log::warn!(interface, "cannot update the SPIs in the packet filter: {error}");
        }
        if pause < REVIEW_INTERVAL {
            claims = facts.as_ref().map(|it| it.claims(sides, is_owner));
        }
        // Until the first tables arrive, the routes of the previous process must stay.
        let Some(claims) = &claims else { continue };
        let mut error = keeper.apply(claims).err().map(|error| error.to_string());
        // The previous process's guard must stay until this process's filter has its rules.
        if let Some(guard) = keeper.port_guard().filter(|_| !is_guard_stored) {
            match descriptor_store::replace(PORT_GUARD, Some(guard)) {
                Ok(()) => is_guard_stored = true,
                Err(cause) => error = Some(format!("cannot pass a filter to systemd: {cause}")),
            }
        }
        let error = error.or(publisher.publish(&keeper).err());
        if let Some(error) = error.as_ref().filter(|_| error != reported) {
            log::warn!(interface, "{error}; Holdfast tries again every second");
        }
        // One failure may be a race with an interface that comes or goes.
        let lasting = error.as_ref().filter(|_| reported.is_some());
        reporter.failure =
            lasting.map(|it| holdfast_api::Problem::kernel_setup_failed(interface, it));
        reported = error;
        reporter.round(interface, &keeper, is_owner);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_datapath::ConnectionNetworks;

    #[test]
    fn machine_routes_learned_networks_but_no_public_one_from_a_filter_for_anywhere() {
        let block =
            |first| AddressRange::V4([first, 50, 0, 0].into(), [first, 50, 255, 255].into());
        let anywhere = AddressRange::V4([0; 4].into(), [255; 4].into());
        let mut learned = LearnedAddresses::default();
        for first in [9, 10] {
            let [low, high] = [0, 255].map(|host| [first, 50, 0, host].into());
            learned.set(AddressRange::V4(low, high), true);
        }
        for (local, filter, expected) in [
            (anywhere, block(9), Some(9)),
            (anywhere, anywhere, Some(10)),
            (block(11), block(9), None),
        ] {
            let (local, remote) = (vec![(0, local)], vec![(0, filter)]);
            let networks = Arc::new(ConnectionNetworks {
                local,
                remote,
                learning: [0].into(),
                ..ConnectionNetworks::default()
            });
            let host = HostTable { networks, learned: learned.clone(), ..HostTable::default() };
            let facts = Facts { own: Some([10, 0, 0, 7].into()), host, ..Facts::default() };
            let peers = facts.claims(&Side::ALL, true).peers;
            let expected = expected.map(|it| Network::new_assert(block(it).first(), 24));
            assert_eq!((peers.learned, peers.networks.len()), (BTreeSet::from_iter(expected), 0));
        }
    }

    #[test]
    fn bgp_ports_are_taken_from_the_kernel_only_if_the_speaker_uses_its_address() {
        let [own, floating] = [7, 100].map(|it| IpAddr::from([10, 0, 0, it]));
        let is_taken = |(inside, has_bgp_neighbours)| {
            let facts = Facts {
                own: Some(own),
                insides: vec![inside],
                has_bgp_neighbours,
                ..Facts::default()
            };
            facts.claims(&Side::ALL, true).tcp_ports.contains(&(179..=179))
        };
        assert_eq!(
            [(own, true), (own, false), (floating, true)].map(is_taken),
            [true, false, false]
        );
    }

    #[test]
    fn addresses_for_direct_clients_are_claimed_on_both_sides_and_kept_out_of_tunnels() {
        let direct: Vec<IpAddr> =
            ["10.0.0.101", "203.0.113.7", "fd00::101"].map(|it| it.parse().unwrap()).into();
        let host = HostTable { direct_addresses: direct.clone(), ..HostTable::default() };
        let mut facts = Facts { own: Some([10, 0, 0, 7].into()), host, ..Facts::default() };

        let networks: Vec<_> = direct.iter().copied().map(Network::from).collect();
        for side in Side::ALL {
            let claims = facts.claims(&[side], false);
            assert_eq!((&claims.networks, claims.moved.len()), (&networks, 0));
        }
        assert_eq!(facts.claims(&Side::ALL, true).peers.excluded, direct);

        facts.host.is_in_cloud = true;
        assert_eq!(facts.claims(&Side::ALL, true).moved, direct[..2]);
    }

    #[test]
    fn only_sites_that_may_reach_the_machine_are_routed_as_a_whole() {
        let network = |n| AddressRange::V4([10, n, 0, 0].into(), [10, n, 0, 255].into());
        let half = AddressRange::V4([128, 0, 0, 0].into(), [255; 4].into());
        let networks = Arc::new(ConnectionNetworks {
            pools: vec![network(1), AddressRange::V4([10, 3, 0, 1].into(), [10, 3, 0, 254].into())],
            local: vec![(0, network(0)), (1, network(9))],
            learning: BTreeSet::new(),
            translated: [1].into(),
            remote: vec![(0, network(0)), (0, network(1)), (0, half), (1, network(3))],
        });
        let [own, inside, member] =
            [[10, 0, 0, 7], [10, 0, 0, 100], [10, 1, 0, 7]].map(IpAddr::from);
        let host = HostTable { networks, machines: vec![member], ..HostTable::default() };
        let mut facts = Facts { own: Some(own), insides: vec![inside], host, ..Facts::default() };
        let Claims { networks, peers, .. } = facts.claims(&Side::ALL, false);
        assert_eq!((networks.len(), peers.configured.len()), (5, 4));
        assert!(network(1).prefixes().eq(peers.networks));
        assert!(network(3).prefixes().eq(peers.pools));
        assert_eq!(
            (peers.excluded, peers.owner.map(IpAddr::V4)),
            (vec![member, inside], Some(inside))
        );
        assert_eq!(facts.claims(&[Side::Outside], true), Claims::default());
        let pool = Ipv4Addr::new(10, 3, 0, 0)..=Ipv4Addr::new(10, 3, 0, 255);
        assert_eq!(peers.hidden, [pool]);
        facts.allows_nat_bypass = true;
        assert_eq!(facts.claims(&Side::ALL, false).peers.hidden, []);
        let containers =
            MachineRoute { network: [10, 8, 0, 0].into(), length: 15, next_hop: NextHop::Kernel };
        facts.host.routes = Some(MachineRoutes::new(vec![containers]).into());
        assert_eq!(facts.claims(&Side::ALL, false).peers.networks.len(), 2);
        facts.host.is_in_cloud = true;
        let claims = facts.claims(&Side::ALL, false);
        assert_eq!((claims.peers.owner, claims.moved), (None, vec![inside]));
    }
}
