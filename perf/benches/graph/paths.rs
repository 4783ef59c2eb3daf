//! Measures NAT, ECMP, nested ranges and forwarding between peers, each alone. The same tunnels
//! without the feature take turns with them.
//!
//! Run it with `cargo bench -p holdfast-datapath --bench graph -- --paths [--runs N] [--only WORD]`.

use crate::Options;
use crate::gateway::{Gateway, PACKETS_PER_RUN, Peers, packet};
use crate::support::clock::Tsc;
use crate::support::frames::{
    self, COMMON, INSIDE_MAC, Load, OTHER_MAC, PORT, SERVICE, Size, host,
};
use crate::support::report::{self, Row};
use crate::support::setup::{self, Direction, INSIDE};
use holdfast_datapath::{
    AccessTable, HostTable, MachineRoutes, Mapping, NAT_BLOCK_PORTS, NatBlock, NatCursor, NatPeer,
    Prefix, Route, RouteId, RoutePath, SaException, SaRef, SaTunnel, Tables, TargetDelivery,
};
use holdfast_ipsec::{
    ChildSaParameters, ConnectionId, ConnectionOptions, LocalMaps, ManyToOne, RuleBook, Selectors,
    Spd, TrafficSelector,
};
use holdfast_packet::route::{MachineRoute, NextHop};
use holdfast_packet::{Side, frame};
use std::net::Ipv4Addr;
use std::sync::Arc;

pub(crate) const TUNNELS: u32 = 1_000;
pub(crate) const FLOWS_PER_TUNNEL: u16 = 10;
pub(crate) const FLOWS: usize = TUNNELS as usize * FLOWS_PER_TUNNEL as usize;
/// The number of hosts beyond the inside router that routed flows go to.
const SERVERS: u32 = 256;
const CONNECTION: &str = "bench";
const ROUTER: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 254);
const MACHINE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 10);
const TARGET: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);
const NAT_ADDRESS: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 128);
const FIRST_SERVER: Ipv4Addr = Ipv4Addr::new(172, 16, 0, 0);

type End = (Ipv4Addr, u16);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Path {
    /// Flows to a service, whose targets need only an Ethernet header.
    Plain,
    /// Flows to hosts beyond the inside router.
    Routed,
    /// Routed flows with source NAT on an interface that is shared with the kernel, as after
    /// `holdfast init`.
    Default,
    NatDelivery,
    ManyToOne,
    /// Two route-based tunnels of equal rank to each site.
    Ecmp,
    /// The peers' pool lies within another connection's network.
    Nested,
    /// Flows from each peer to the next one.
    Hub,
}

/// Each path with its name, and the path that it is compared with.
const CASES: [(&str, Path, Path); 7] = [
    ("routed", Path::Routed, Path::Plain),
    ("default", Path::Default, Path::Routed),
    ("nat-delivery", Path::NatDelivery, Path::Plain),
    ("many-to-one", Path::ManyToOne, Path::Routed),
    ("ecmp", Path::Ecmp, Path::Plain),
    ("nested", Path::Nested, Path::Plain),
    ("hub", Path::Hub, Path::Plain),
];

/// The ends of a flow's packets as they arrive from the peer and from the inside network.
#[derive(Clone, Copy)]
struct Conversation {
    sa: u32,
    request: (End, End),
    reply: (End, End),
}

fn network(address: Ipv4Addr, length: u8) -> Vec<TrafficSelector> {
    vec![TrafficSelector::prefix(address, length)]
}

fn anywhere() -> Vec<TrafficSelector> {
    network(Ipv4Addr::UNSPECIFIED, 0)
}

impl Path {
    /// Returns the address behind a tunnel. With ECMP, two tunnels lead to it.
    fn host(self, sa: u32) -> Ipv4Addr {
        host(if self == Self::Ecmp { sa & !1 } else { sa })
    }

    pub(crate) fn selectors(self, sa: u32) -> Selectors {
        match self {
            Self::Ecmp => Selectors { local: anywhere(), remote: anywhere() },
            Self::ManyToOne => {
                Selectors { local: network(NAT_ADDRESS, 32), remote: network(host(sa), 32) }
            }
            _ => Selectors { local: anywhere(), remote: network(host(sa), 32) },
        }
    }

    fn book(self, local: &LocalMaps) -> RuleBook {
        let (pool, wide, inside) = (network(host(0), 14), network(host(0), 8), anywhere());
        let mut all = vec![(CONNECTION, [&inside[..], &pool[..]], None)];
        all.extend((self == Self::Nested).then_some(("wide", [&inside[..], &wide[..]], None)));
        let options = ConnectionOptions {
            is_routed: self == Self::Ecmp,
            forwards_to_peers: self == Self::Hub,
            ..ConnectionOptions::default()
        };
        RuleBook::new(all.iter().map(|(name, ..)| (*name, None, &[][..])))
            .with_local_maps([(CONNECTION, local)])
            .with_selectors(all, [])
            .with_options([(CONNECTION, options)])
    }

    pub(crate) fn tables(self, load: &Load) -> Tables {
        let servers = network(FIRST_SERVER, 16);
        let hidden = [ManyToOne { inside: servers[0].addresses, address: NAT_ADDRESS }];
        let local = LocalMaps::new(Vec::new(), if self == Self::ManyToOne { &hidden } else { &[] });
        let access = AccessTable::new(Arc::new(self.book(&local)));
        let mut tables = Tables { spd: Spd::new(), access, ..setup::tables(load) };
        tables.inside_routes.gateway = Some(ROUTER);
        tables.inside_routes.hosts = Some(Prefix { address: INSIDE.into(), length: 24 });
        tables.inside_routes.neighbours.insert(ROUTER.into(), OTHER_MAC);
        let connection = ConnectionId::of(CONNECTION);
        let reference = |sa| SaRef { worker: 0, slot: load.parameters(sa).inbound_spi.into() };
        for sa in 0..load.sas {
            let (spi, mut selectors) = (load.parameters(sa).inbound_spi, self.selectors(sa));
            tables.access.set_connection(spi.into(), Some(connection));
            if self == Self::Ecmp {
                let (id, site, selectors) = (RouteId(sa / 2), (sa / 2).into(), Arc::new(selectors));
                let path = |sa: u32| RoutePath::new(sa.into(), 0, reference(sa), selectors.clone());
                tables.routes.set_route(id, Some(Route::new(site, vec![path(sa), path(sa ^ 1)])));
                tables.routes.set_range(network(self.host(sa), 24)[0].addresses, Some(id));
                tables.routes.set_sa(spi.into(), Some(SaTunnel { site, tunnel: sa.into() }));
                continue;
            }
            if self == Self::ManyToOne {
                selectors.local.clone_from(&servers);
                let selectors = Arc::new(selectors.clone());
                let mapping = Some(Mapping { maps: [].into(), local: local.clone(), selectors });
                tables.access.set_exception(spi.into(), Some(SaException { connection, mapping }));
            }
            tables.spd.insert(selectors, reference(sa));
            if matches!(self, Self::Default | Self::NatDelivery | Self::ManyToOne) {
                let address = (self != Self::ManyToOne).then_some(NAT_ADDRESS);
                let (holder, source_nat) = (sa.into(), self == Self::Default);
                tables.nat.set_peer(
                    spi.into(),
                    Some(NatPeer { holder, address, previous: None, source_nat, is_site: false }),
                );
                let first_port = (1 + sa as u16) * NAT_BLOCK_PORTS;
                tables.nat.add_block(NatBlock { address: NAT_ADDRESS, first_port }, holder);
            }
        }
        if self == Self::NatDelivery {
            for target in tables.targets.by_id.values_mut() {
                // With one address, the replies need not know each flow's target.
                target.address = TARGET.into();
                target.delivery = TargetDelivery::Nat { next_hop: TARGET };
            }
        }
        if self == Self::Default {
            share_interface(&mut tables);
        }
        tables
    }

    /// Returns the ends of a flow before any translation, the peer's first.
    fn ends(self, sa: u32, flow: u16) -> (End, End) {
        let server = FIRST_SERVER.to_bits() + (sa * 7 + u32::from(flow) * 31) % SERVERS;
        let to = match self {
            Self::Routed | Self::Default | Self::ManyToOne => server.into(),
            Self::Hub => host((sa + 1) % TUNNELS),
            _ => SERVICE,
        };
        // The end that is translated has a port for each flow.
        let (near, far) = if self == Self::ManyToOne { (0, flow) } else { (flow, 0) };
        ((self.host(sa), PORT + near), (to, PORT + far))
    }
}

fn share_interface(tables: &mut Tables) {
    let route = |network: Ipv4Addr, length, next_hop| MachineRoute {
        network: network.into(),
        length,
        next_hop,
    };
    let routes = vec![
        route(Ipv4Addr::new(203, 0, 113, 0), 24, NextHop::OnLink),
        route(Ipv4Addr::new(172, 17, 0, 0), 16, NextHop::Kernel),
        route(MACHINE, 32, NextHop::Local),
    ];
    tables.member.v4 = [Some(MACHINE); 2];
    tables.member.is_shared = [true; 2];
    tables.host = Some(Box::new(HostTable {
        machines: vec![MACHINE.into(), COMMON.into()],
        cluster_ports: vec![7_000, 7_001],
        routes: Some(Arc::new(MachineRoutes::new(routes))),
        ..HostTable::default()
    }));
}

/// A gateway with one path, its peers, and their open flows in a random order.
struct Subject {
    gateway: Gateway,
    peers: Peers,
    conversations: Vec<Conversation>,
}

impl Subject {
    fn new(path: Path, tsc: Tsc) -> Self {
        let load = Load { flows: FLOWS as u32, ..Load::usual(Size::Imix, TUNNELS) };
        let tables = path.tables(&load);
        let nat = tables.nat.clone();
        let parameters =
            |sa| ChildSaParameters { selectors: path.selectors(sa), ..load.parameters(sa) };
        let gateway = Gateway::new(&load, tables, parameters);
        let mut subject = Self { gateway, peers: Peers::new(load), conversations: Vec::new() };
        let first = if path == Path::ManyToOne { Direction::Encrypt } else { Direction::Decrypt };
        for (sa, flow) in (0..TUNNELS).flat_map(|sa| (0..FLOWS_PER_TUNNEL).map(move |it| (sa, it)))
        {
            let (near, far) = path.ends(sa, flow);
            let mut it = Conversation { sa, request: (near, far), reply: (far, near) };
            let frame = subject.frame(it, first, 64);
            subject.gateway.forward(first.from(), &[frame], tsc);
            let mut mappings = Vec::new();
            nat.take_changes(&mut NatCursor::default(), usize::MAX, &mut mappings);
            match (mappings.first().map(|it| (it.address, it.port)), path) {
                (Some(seen), Path::ManyToOne) => it.request.1 = seen,
                (Some(seen), Path::NatDelivery) => it.reply = ((TARGET, far.1), seen),
                (Some(seen), _) => it.reply.1 = seen,
                (None, _) => assert!(!nat.is_on(), "{path:?} has translated nothing"),
            }
            subject.conversations.push(it);
        }
        frames::shuffle(&mut subject.conversations);
        subject
    }

    fn frame(&mut self, it: Conversation, direction: Direction, bytes: usize) -> Vec<u8> {
        if direction.from() == Side::Outside {
            return self.peers.seal(it.sa, &packet(it.request.0, it.request.1, bytes));
        }
        frame::ethernet_frame(INSIDE_MAC, OTHER_MAC, &packet(it.reply.0, it.reply.1, bytes))
    }

    /// Returns the cycles per packet. It is not inlined, so that callgrind can start counting here.
    #[inline(never)]
    fn measure(&mut self, direction: Direction, size: Size, tsc: Tsc) -> f64 {
        let packets = self.conversations.clone().into_iter().cycle();
        let packets = packets.zip(size.order().into_iter().cycle()).take(FLOWS + PACKETS_PER_RUN);
        let frames: Vec<_> = packets.map(|(it, bytes)| self.frame(it, direction, bytes)).collect();
        // Making the frames and running the other gateway have emptied the caches.
        let (warm_up, timed) = frames.split_at(FLOWS);
        self.gateway.forward(direction.from(), warm_up, tsc);
        self.gateway.forward(direction.from(), timed, tsc)
    }
}

pub(crate) fn run(options: &Options, tsc: Tsc) {
    let mut rows = Vec::new();
    for (name, path, base) in CASES {
        let mut subjects = None;
        for direction in [Direction::Decrypt, Direction::Encrypt] {
            for size in [Size::Octets(64), Size::Imix] {
                let words = [name.to_owned(), direction.name().to_owned(), size.to_string()];
                if !options.only.iter().all(|word| words.contains(word))
                    || (path, direction) == (Path::Hub, Direction::Encrypt)
                {
                    continue;
                }
                let [plain, own] =
                    subjects.get_or_insert_with(|| [base, path].map(|it| Subject::new(it, tsc)));
                let run = |_| {
                    let mut without = plain.measure(direction, size, tsc);
                    if path == Path::Hub {
                        without += plain.measure(Direction::Encrypt, size, tsc);
                    }
                    (without, own.measure(direction, size, tsc))
                };
                let (without, with): (Vec<_>, Vec<_>) = (0..options.runs).map(run).unzip();
                rows.push(compared(name, (direction, size), with, &without, tsc));
            }
        }
    }
    publish(&rows);
}

/// Returns the result for a feature, from the cycles per packet of the runs `with` and `without` it.
pub(crate) fn compared(
    name: &str,
    (direction, size): (Direction, Size),
    with: Vec<f64>,
    without: &[f64],
    tsc: Tsc,
) -> Row {
    let row = Row {
        what: Some(name.to_owned()),
        direction: Some(direction.name()),
        size: Some(size.to_string()),
        ratio: Some(report::paired(&with, without)),
        ..Row::default()
    };
    row.timed("holdfast", with, tsc)
}

/// Prints the results. With `--results`, they replace the stored ones of the same cases.
pub(crate) fn publish(rows: &[Row]) {
    let table = |rows: &[Row]| {
        let cell = |row: &Row| format!("{}; {} cycles", row.cycles_ratio(), row.cycles());
        report::table(rows, &["what", "size"], "direction", cell)
    };
    print!("{}", table(rows));
    report::write_json("paths", rows);
    let all =
        report::merged("paths", rows, |row| ["what", "size", "direction"].map(|it| row.text(it)));
    let caption = format!(
        "Cycles per packet against the path without the feature, as {}, and the minimum / median.",
        report::PAIRED
    );
    report::store("paths", &all, &format!("{caption}\n\n{}", table(&all)));
}
