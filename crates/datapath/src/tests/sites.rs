//! Test fixture: workers with several connections, whose tables are built as the controller does.

use super::bench::*;
use super::ipv6::OWN;
use super::source_nat::End;
use crate::{
    AccessTable, DropReason, Handoff, Mapping, Prefix, Route, RouteId, RoutePath, SaException,
    SaRef, SaTunnel, Tables,
};
use holdfast_ipsec::{
    AccessRule, AddressRange, ChildSaParameters, ConnectionId, ConnectionOptions, Encapsulation,
    PrefixMap, RuleBook, Selectors, Spd, TrafficSelector, mapped_selectors,
};
use holdfast_packet::{Side, ethernet};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

pub(super) const SERVICE: &str = "198.51.100.100:80";

pub(super) fn range(prefix: &str) -> AddressRange {
    let (address, length) = prefix.split_once('/').unwrap();
    match (address.parse().unwrap(), length.parse().unwrap()) {
        (IpAddr::V4(address), length) => TrafficSelector::prefix(address, length).addresses,
        (IpAddr::V6(address), length) => AddressRange::prefix_v6(address, length),
    }
}

pub(super) fn networks(prefixes: &str) -> Vec<TrafficSelector> {
    prefixes.split(' ').map(|it| TrafficSelector::any_of(range(it))).collect()
}

pub(super) fn end(text: &str) -> End {
    text.parse().map(|it: SocketAddrV4| (*it.ip(), it.port())).unwrap()
}

/// Returns a UDP packet of either IP version.
pub(super) fn datagram(from: &str, to: &str) -> Vec<u8> {
    let [from, to] = [from, to].map(|it| it.parse::<SocketAddr>().unwrap());
    holdfast_packet::frame::datagram(from, to, &[7; 32]).unwrap()
}

/// A connection with one SA pair.
pub(super) struct Tunnel {
    pub(super) sa: ChildSaParameters,
    pub(super) site: u64,
    pub(super) configured: Selectors,
    pub(super) options: ConnectionOptions,
    pub(super) allow: Option<Vec<AccessRule>>,
    pub(super) maps: Vec<PrefixMap>,
}

impl Tunnel {
    /// Returns the policy-based connection at position `n` of the fixture.
    pub(super) fn policy(n: u32, remote: &str) -> Self {
        let local = networks("198.51.100.100/32 192.0.2.0/24 10.0.0.0/8 fc00::/7");
        let configured = Selectors { local, remote: networks(remote) };
        let (selectors, connection) = (configured.clone(), n.to_string());
        let sa = ChildSaParameters { selectors, connection, ..parameters(n, Encapsulation::Esp) };
        Self { sa, site: 0, configured, options: Default::default(), allow: None, maps: Vec::new() }
    }

    pub(super) fn routed(n: u32, site: u64, remote: &str) -> Self {
        let (mut tunnel, any) = (Self::policy(n, remote), networks("0.0.0.0/0 ::/0"));
        tunnel.sa.selectors = Selectors { local: any.clone(), remote: any };
        tunnel.options.is_routed = true;
        tunnel.options.links = vec![range("169.254.0.0/30"), range("fd69::/126")];
        Self { site, ..tunnel }
    }

    fn effective(&self) -> Arc<Selectors> {
        let Selectors { local, remote } = self.configured.clone();
        Arc::new(Selectors { local, remote: mapped_selectors(&self.maps, &remote) })
    }
}

/// A packet that the workers have sent.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Sent {
    Inside(Vec<u8>),
    /// The position of a tunnel, and the packet that its peer has decrypted.
    Tunnel(usize, Vec<u8>),
}

pub(super) struct Sites {
    pub(super) workers: Vec<Bench>,
    pub(super) tunnels: Vec<Tunnel>,
    pub(super) peers: Vec<Peer>,
    /// The tables, which are published before each packet.
    pub(super) tables: Tables,
    routes: u32,
}

impl Sites {
    pub(super) fn new(workers: u32, tunnels: impl Into<Vec<Tunnel>>) -> Self {
        let mut workers: Vec<_> =
            Handoff::mesh(workers).into_iter().map(|it| Bench::bare(it, 4_096)).collect();
        workers[0].add_router();
        let mut tables = Tables { v6: Some(OWN), generation: 100, ..workers[0].tables.clone() };
        tables.inside_routes.hosts = Some(Prefix { address: INSIDE.into(), length: 24 });
        let (tunnels, count) = (tunnels.into(), workers.len());
        for (n, tunnel) in tunnels.iter().enumerate() {
            workers[n % count].install(&tunnel.sa);
            workers[n % count].poll();
        }
        let peers = tunnels.iter().map(|it| Peer::new(&it.sa)).collect();
        let mut sites = Self { workers, tunnels, peers, tables, routes: 0 };
        sites.configure();
        sites
    }

    pub(super) fn sa(&self, n: usize) -> SaRef {
        SaRef {
            worker: (n % self.workers.len()) as u32,
            slot: self.tunnels[n].sa.inbound_spi.into(),
        }
    }

    /// Applies the connections' current options.
    pub(super) fn configure(&mut self) {
        let all = self.tunnels.iter().map(|it| (it.sa.connection.as_str(), it));
        let rules = all.clone().map(|(name, it)| (name, it.allow.as_deref(), &it.maps[..]));
        let selectors = all
            .clone()
            .map(|(name, it)| (name, [&it.configured.local[..], &it.configured.remote[..]], None));
        let options = all.clone().map(|(name, it)| (name, it.options.clone()));
        let book = RuleBook::new(rules).with_selectors(selectors, []).with_options(options);
        (self.tables.access, self.tables.spd) = (AccessTable::new(Arc::new(book)), Spd::new());
        for (n, (name, it)) in all.enumerate() {
            let (sa, connection) = (self.sa(n), ConnectionId::of(name));
            self.tables.access.set_connection(sa.slot, Some(connection));
            if it.options.is_routed {
                self.tables
                    .routes
                    .set_sa(sa.slot, Some(SaTunnel { site: it.site, tunnel: n as u64 }));
            } else {
                self.tables.spd.insert(it.effective(), sa);
            }
            if !it.maps.is_empty() {
                let (maps, selectors) = (it.maps[..].into(), it.effective());
                let mapping = Some(Mapping { maps, local: Default::default(), selectors });
                self.tables
                    .access
                    .set_exception(sa.slot, Some(SaException { connection, mapping }));
            }
        }
        self.run();
    }

    /// Routes a prefix through tunnels of one site, each given with its rank.
    pub(super) fn route(&mut self, prefix: &str, through: &[(usize, u32)]) {
        let path = |&(n, rank): &(usize, u32)| {
            RoutePath::new(n as u64, rank, self.sa(n), self.tunnels[n].effective())
        };
        let route = Route::new(self.tunnels[through[0].0].site, through.iter().map(path).collect());
        self.routes += 25;
        self.tables.routes.set_route(RouteId(self.routes), Some(route));
        self.tables.routes.set_range(range(prefix), Some(RouteId(self.routes)));
    }

    /// Publishes the tables, lets the workers finish their work, and returns what they have sent.
    pub(super) fn run(&mut self) -> Vec<Sent> {
        for _ in 0..2 {
            self.tables.generation += 1;
            for worker in &mut self.workers {
                worker.tables = self.tables.clone();
                worker.publish();
            }
            for n in (0..self.workers.len()).cycle().take(4) {
                self.workers[n].poll();
            }
        }
        let mut sent = Vec::new();
        for worker in &mut self.workers {
            let inside = worker.sent(Side::Inside).into_iter();
            sent.extend(inside.map(|frame| Sent::Inside(frame[ethernet::HEADER_LEN..].to_vec())));
            for frame in worker.sent(Side::Outside) {
                let open =
                    |(n, peer): (_, &mut Peer)| Some(Sent::Tunnel(n, peer.open(&frame).ok()?));
                sent.push(self.peers.iter_mut().enumerate().find_map(open).unwrap());
            }
        }
        sent
    }

    /// Delivers a packet through the tunnel `n` without polling.
    pub(super) fn deliver(&mut self, n: usize, packet: &[u8]) {
        self.workers[0].receive(Side::Outside, &self.peers[n].seal(packet));
    }

    pub(super) fn peer_sends(&mut self, n: usize, packet: &[u8]) -> Vec<Sent> {
        self.deliver(n, packet);
        self.run()
    }

    pub(super) fn host_sends(&mut self, packet: &[u8]) -> Vec<Sent> {
        self.workers[0].receive(Side::Inside, &from_target(packet));
        self.run()
    }

    pub(super) fn reaches_inside(&mut self, n: usize, packet: &[u8]) -> bool {
        matches!(self.peer_sends(n, packet)[..], [Sent::Inside(_)])
    }

    /// Returns the tunnel that carries a packet from the inside network.
    pub(super) fn tunnel_for(&mut self, from: &str, to: &str) -> Option<usize> {
        match self.host_sends(&datagram(from, to))[..] {
            [Sent::Tunnel(n, _)] => Some(n),
            _ => None,
        }
    }

    pub(super) fn drops(&self) -> BTreeMap<DropReason, u64> {
        let mut all = BTreeMap::new();
        for (reason, count) in self.workers.iter().flat_map(Bench::drops) {
            *all.entry(reason).or_default() += count;
        }
        all
    }
}

/// Returns the only packet that was sent, whichever way it went.
pub(super) fn single(sent: Vec<Sent>) -> Vec<u8> {
    let [Sent::Inside(packet) | Sent::Tunnel(_, packet)] = <[Sent; 1]>::try_from(sent).unwrap();
    packet
}
