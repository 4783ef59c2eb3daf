//! Measures the owner's turns while a BGP neighbour announces a large table, changes 100 routes a
//! second, and ends its session.

use crate::member::{COMMON, config};
use crate::records::spi;
use crate::support::report::Row;
use crate::takeover::disk;
use crate::{cpu_ms, result_row};
use holdfast_bgp::testing::{self, Router};
use holdfast_bgp::{Cease, IpNet, Path};
use holdfast_datapath::{Tables, WorkerCommand, WorkerEvent};
use holdfast_ike::{Link, Routing};
use holdfast_ipsec::TrafficSelector;
use holdfast_member::{BgpConfig, BgpPeering, Connection, Input, Member, Output};
use holdfast_packet::Nanos;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// The neighbour's link address, which is the remote selector of the stored Child SA.
const NEIGHBOUR: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 0);
const NETWORK: Ipv4Addr = Ipv4Addr::new(16, 0, 0, 0);
/// The simulated time after which the benchmark gives up.
const TIMEOUT_MS: u64 = 120_000;

/// Returns one of many separate prefixes with eight different lengths.
fn prefix(number: u32) -> IpNet {
    let first = Ipv4Addr::from_bits(NETWORK.to_bits() + (number << 10));
    IpNet::new(first.into(), 23 + (number % 8) as u8).expect("a prefix")
}

struct Rig {
    now: Nanos,
    member: Member,
    router: Router,
    /// The workers' tables. Holding them makes the member copy what it changes.
    tables: Option<Arc<Tables>>,
    longest_ms: f64,
}

impl Rig {
    fn new(max_prefixes: u32) -> Self {
        let mut connection = Connection::new("road", b"key"[..].into());
        connection.remote_ts = vec![TrafficSelector::prefix(NETWORK, 4)];
        connection.bgp = Some(Arc::new(BgpPeering { max_prefixes, ..BgpPeering::default() }));
        connection.routing = Some(Arc::new(Routing {
            links: vec![Link { local: IpAddr::V4(COMMON).into(), peer: Some(NEIGHBOUR.into()) }],
            uses_bgp: true,
            ..Routing::default()
        }));
        let (mut config, now) = (config(), Nanos::from_secs(1));
        let traffic = config.traffic.as_mut().expect("a full member");
        traffic.ike.connections = vec![connection];
        traffic.bgp =
            Some(BgpConfig { asn: 65_000, router_id: COMMON, inside_neighbors: Vec::new() });
        let member = Member::new(config, disk(1), [3; 32], now).expect("a member");
        let router = Router::new(now, testing::config(65_001, NEIGHBOUR, COMMON), 1);
        Self { now, member, router, tables: None, longest_ms: 0.0 }
    }

    /// Runs one simulated millisecond as one turn, including the commits that it causes.
    fn turn(&mut self) {
        // A walk that found no room in the last turn gets the next one at once.
        if self.member.next_deadline().is_none_or(|due| self.now < due) {
            self.now = self.now.plus_ms(1);
        }
        assert!(self.now.ms() < TIMEOUT_MS, "{:?}", self.router.session.status());
        let (now, packets, mut rest) = (self.now, self.router.poll(self.now), Vec::new());
        let begin = cpu_ms();
        for packet in packets {
            let event = WorkerEvent::Link { spi: spi(0), packet: packet.into() };
            self.member.handle(now, Input::Worker { worker: 0, event });
        }
        self.member.handle_timeout(now);
        while let Some(output) = self.member.poll_output() {
            match output {
                Output::Persist(ref batch) => {
                    self.member.handle(now, Input::Persisted(batch.number))
                }
                Output::PublishTables(ref tables) => self.tables = Some(Arc::clone(tables)),
                _ => {}
            }
            rest.push(output);
        }
        self.longest_ms = self.longest_ms.max(cpu_ms() - begin);
        for output in rest {
            if let Output::Worker { command: WorkerCommand::Encrypt { packet, .. }, .. } = output {
                let _counted = self.router.session.handle_packet(now, &packet);
            }
        }
    }

    fn has_route(&self, number: u32) -> bool {
        self.tables.as_ref().is_some_and(|it| it.routes.id_at(prefix(number).addr()).is_some())
    }

    /// Runs until the workers have all `routes` or none, and returns the longest turn since the last call.
    fn wait(&mut self, routes: u32, are_present: bool) -> f64 {
        for number in 0..routes {
            while self.has_route(number) != are_present {
                self.turn();
            }
        }
        std::mem::take(&mut self.longest_ms)
    }
}

pub(crate) fn measure(routes: u32) -> Vec<Row> {
    let mut rig = Rig::new(routes);
    while !rig.router.session.is_established() {
        rig.turn();
    }
    rig.longest_ms = 0.0;
    let begin = rig.now;
    (0..routes).for_each(|it| rig.router.announce(prefix(it), Path::default()));
    let (learning, learning_ms) = (rig.wait(routes, true), rig.now.ms_since(begin));
    for change in 0..200 {
        let prefix = prefix(change / 2 * 7_919 % routes);
        match change % 2 {
            0 => rig.router.withdraw(prefix),
            _ => rig.router.announce(prefix, Path::default()),
        }
        let next = rig.now.plus_ms(10);
        while rig.now < next {
            rig.turn();
        }
    }
    let changing = rig.wait(routes, true);
    (0..routes).for_each(|it| rig.router.withdraw(prefix(it)));
    rig.router.session.reset(rig.now, Cease::Reset);
    let row = |name, value| result_row("BGP routes instead of SAs", routes, name, value, "ms");
    vec![
        row("simulated time to learn all", learning_ms as f64),
        row("longest turn while learning", learning),
        row("longest turn at 100 changes per second", changing),
        row("longest turn after the session's end", rig.wait(routes, false)),
    ]
}
