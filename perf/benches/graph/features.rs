//! Measures what each feature costs by itself: the cycles for a 64-byte packet with the feature,
//! divided by those for the same tunnels without it. Both take turns, round by round.

use crate::Options;
use crate::bench::{PACKETS_PER_ROUND, POLL_US, ROUNDS_PER_RUN};
use crate::port::{LoopPort, PooledBuf};
use crate::support::clock::Tsc;
use crate::support::frames::{
    self, Frames, INSIDE_MAC, Load, OTHER_MAC, OUTSIDE_MAC, Size, Tunnel,
};
use crate::support::report;
use crate::support::setup::{self, Direction};
use holdfast_crypto::Engine;
use holdfast_datapath::{
    AccessTable, Affinity, Controls, Counters, Mapping, OutsideV6, Prefix, SaException, SaRef,
    ServiceDefinition, ServiceMap, Services, Tables, TrunkPort, Worker, WorkerCommand,
};
use holdfast_ipsec::{
    ChildSaParameters, ConnectionId, InboundSa, Limits, OutboundSa, PrefixMap, RuleBook, Selectors,
    SequenceRange, ServiceId, Spd, TrafficSelector, mapped_selectors,
};
use holdfast_packet::address_translation::{End, change_address};
use holdfast_packet::port_translation::change_port;
use holdfast_packet::{
    ArrayVec, BURST, HeapBuf, MacAddr, Nanos, Port, Side, VlanId, ethernet, frame, ipv4, ipv6, vlan,
};
use std::cell::RefCell;
use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

const TARGET_PORT: u16 = 8080;
const VLAN: Option<VlanId> = VlanId::new(100);
/// The ECN codepoint ECT(1). Unlike ECT(0), it makes the worker examine the inner header.
const ECT_1: u8 = 1;
/// A rate limit that the benchmark does not reach.
const LIMITS: Limits = Limits { bytes_per_s: 1 << 40, burst_bytes: 1 << 20, share_percent: 0 };
/// The number of rounds in which both workers warm up.
const WARM_UP_ROUNDS: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Feature {
    None,
    TargetPort,
    MappedPrefix,
    OuterV6,
    Vlan,
    Ecn,
    RateLimit,
}

const CASES: [(&str, Feature, Tunnel); 7] = [
    ("target-port", Feature::TargetPort, Tunnel::Esp),
    ("mapped-prefix", Feature::MappedPrefix, Tunnel::Esp),
    ("outer-ipv6", Feature::OuterV6, Tunnel::Esp),
    ("outer-ipv6-udp", Feature::OuterV6, Tunnel::Udp),
    ("vlan", Feature::Vlan, Tunnel::Esp),
    ("ecn", Feature::Ecn, Tunnel::Esp),
    ("rate-limit", Feature::RateLimit, Tunnel::Esp),
];

/// Returns the address under which the inside network sees a peer's host.
fn mapped(host: Ipv4Addr) -> Ipv4Addr {
    Ipv4Addr::from_bits(host.to_bits() ^ 1 << 24)
}

impl Feature {
    fn parameters(self, load: &Load, sa: u32) -> ChildSaParameters {
        let plain = load.parameters(sa);
        let [local, remote] =
            [frames::COMMON, frames::peer(sa)].map(|it| frames::over_v6(it).into());
        if self == Self::OuterV6 { ChildSaParameters { local, remote, ..plain } } else { plain }
    }

    fn tables(self, load: &Load) -> Tables {
        let mut tables = Tables { generation: 2, ..setup::tables(load) };
        match self {
            Self::TargetPort => {
                let service = ServiceDefinition {
                    id: ServiceId(1),
                    addresses: vec![frames::SERVICE.into()],
                    protocols: vec![ipv4::PROTOCOL_UDP],
                    ports: vec![(frames::PORT, frames::PORT)],
                    target_port: Some(TARGET_PORT),
                    affinity: Affinity::Connection,
                    backends: tables.targets.by_id.keys().map(|id| (1 << 8 | id, *id)).collect(),
                };
                let map = ServiceMap::new(vec![service], &[frames::SERVICE.into()]);
                tables.services = Services::with_weights(Arc::new(map), |_| 1);
            }
            Self::MappedPrefix => map_prefixes(&mut tables, load),
            Self::OuterV6 => {
                let [common, gateway] = [frames::COMMON, setup::GATEWAY].map(frames::over_v6);
                let prefix = Prefix { address: common.into(), length: 120 };
                tables.outside_v6 = Some(OutsideV6 { common, prefix, gateway: Some(gateway) });
                tables.neighbours.insert(gateway.into(), OTHER_MAC);
            }
            Self::None | Self::Vlan | Self::Ecn | Self::RateLimit => {}
        }
        tables
    }

    /// Returns a frame of the plain traffic as it arrives with this feature.
    fn frame(self, direction: Direction, plain: &[u8]) -> Vec<u8> {
        let mut bytes = plain.to_vec();
        let packet = &mut bytes[ethernet::HEADER_LEN..];
        match (self, direction) {
            (Self::TargetPort, Direction::Encrypt) => {
                change_port(packet, End::Source, |_, _, _| Some(TARGET_PORT));
            }
            (Self::MappedPrefix, Direction::Encrypt) => {
                change_address(packet, End::Destination, |address| match address {
                    IpAddr::V4(host) => Some(mapped(host).into()),
                    IpAddr::V6(_) => None,
                });
            }
            (Self::OuterV6, Direction::Decrypt) => {
                let outer = ipv4::View::parse(packet).expect("a valid packet");
                let [from, to] = [outer.source(), outer.destination()].map(frames::over_v6);
                let header = ipv6::Repr::new(from, to, outer.protocol(), 0);
                let packet = frame::ipv6_packet(&header, outer.payload());
                return frame::ethernet_frame(OUTSIDE_MAC, OTHER_MAC, &packet);
            }
            (Self::Vlan, _) => {
                let mut buf = HeapBuf::from_frame(plain);
                vlan::tag(&mut buf, VLAN.expect("a valid ID")).expect("there is headroom");
                return buf.into_vec();
            }
            (Self::Ecn, _) => ipv4::set_ecn(packet, ECT_1),
            _ => {}
        }
        bytes
    }

    fn installation(self, direction: Direction, load: &Load, sa: u32) -> WorkerCommand {
        let (parameters, most) = (self.parameters(load, sa), u64::from(u32::MAX));
        let limits = if self == Self::RateLimit { LIMITS } else { Limits::default() };
        if direction == Direction::Decrypt {
            let mut sa = Box::new(InboundSa::new(&parameters, 0, most));
            sa.limit(limits);
            return WorkerCommand::InstallInbound(sa);
        }
        let mut sa = Box::new(OutboundSa::new(&parameters, SequenceRange::new(1, most)));
        sa.limit(limits);
        WorkerCommand::InstallOutbound { id: parameters.inbound_spi, sa }
    }
}

/// Maps the network of each peer to another one.
fn map_prefixes(tables: &mut Tables, load: &Load) {
    let map = |sa| {
        let hosts = [frames::host(sa), mapped(frames::host(sa))];
        let [peer, mapped] = hosts.map(|host| TrafficSelector::prefix(host, 24).addresses);
        PrefixMap { peer, mapped }
    };
    let name = load.parameters(0).connection;
    tables.access = AccessTable::new(Arc::new(RuleBook::new([(&*name, None, &[map(0)][..])])));
    tables.spd = Spd::new();
    for sa in 0..load.sas {
        let ChildSaParameters { inbound_spi: spi, selectors, .. } = load.parameters(sa);
        let remote = mapped_selectors(&[map(sa)], &selectors.remote);
        let selectors = Arc::new(Selectors { remote, ..selectors });
        tables.spd.insert(Arc::clone(&selectors), SaRef { worker: 0, slot: spi.into() });
        let mapping =
            Some(Mapping { maps: [map(sa)].into(), local: Default::default(), selectors });
        let exception = SaException { connection: ConnectionId::of(&name), mapping };
        tables.access.set_exception(spi.into(), Some(exception));
    }
}

/// An in-memory port that the benchmark can still reach when a VLAN port has wrapped it.
#[derive(Clone)]
struct SharedPort(Rc<RefCell<LoopPort>>);

impl Port for SharedPort {
    type Buf = PooledBuf;

    fn rx(&mut self, into: &mut ArrayVec<PooledBuf, BURST>) -> usize {
        self.0.borrow_mut().rx(into)
    }

    fn tx(&mut self, from: &mut ArrayVec<PooledBuf, BURST>) -> usize {
        self.0.borrow_mut().tx(from)
    }

    fn alloc(&mut self, len: usize) -> Option<PooledBuf> {
        self.0.borrow_mut().alloc(len)
    }

    fn mac(&self) -> MacAddr {
        self.0.borrow().mac()
    }

    fn mtu(&self) -> u16 {
        1500
    }
}

/// A worker with one feature, and its traffic.
struct Subject {
    poll: Box<dyn FnMut(Nanos)>,
    controls: Controls,
    /// The port on which the frames arrive, and the port on which they leave.
    ports: [SharedPort; 2],
    frames: Vec<Vec<u8>>,
    next: usize,
    pool: Vec<PooledBuf>,
    now: Nanos,
}

fn worker<P: Port + 'static>(
    [outside, inside]: [P; 2],
    load: &Load,
) -> (Box<dyn FnMut(Nanos)>, Controls) {
    // The cache of access verdicts grows with the flow table, and has the daemon's size from here on.
    let load = &Load { flows: load.flows.max(1 << 14), ..*load };
    let (parts, controls) = setup::parts(outside, inside, load, Box::new(Engine));
    let mut worker = Worker::new(parts);
    (Box::new(move |now| _ = worker.poll(now)), controls)
}

impl Subject {
    fn new(feature: Feature, direction: Direction, load: &Load, plain: &Frames) -> Self {
        let port = |mac| SharedPort(Rc::new(RefCell::new(LoopPort::new(mac))));
        let mut ports = [OUTSIDE_MAC, INSIDE_MAC].map(port);
        let counters = Arc::new(Counters::new());
        let (mut poll, mut controls) = if feature == Feature::Vlan {
            worker(ports.clone().map(|port| TrunkPort::alone(port, VLAN, &counters)), load)
        } else {
            worker(ports.clone(), load)
        };
        let now = Nanos::from_secs(1);
        controls.publisher.publish(Arc::new(feature.tables(load)));
        for sa in 0..load.sas {
            controls
                .commands
                .push(feature.installation(direction, load, sa))
                .expect("there is room");
            poll(now);
        }
        if direction.from() == Side::Inside {
            ports.reverse();
        }
        let frames = (0..plain.len()).map(|n| feature.frame(direction, plain.get(n))).collect();
        Self { poll, controls, ports, frames, next: 0, pool: Vec::new(), now }
    }

    fn round(&mut self) -> Duration {
        let [from, to] = &self.ports;
        for _ in 0..PACKETS_PER_ROUND {
            from.0.borrow_mut().put(&self.frames[self.next], &mut self.pool);
            self.next = (self.next + 1) % self.frames.len();
        }
        from.0.borrow_mut().ready();
        let start = Instant::now();
        for _ in 0..PACKETS_PER_ROUND / BURST {
            self.now = self.now.plus_us(POLL_US);
            (self.poll)(self.now);
        }
        let elapsed = start.elapsed();
        assert_eq!(
            to.0.borrow_mut().take_sent(&mut self.pool),
            PACKETS_PER_ROUND,
            "packets were lost"
        );
        while self.controls.events.pop().is_some() {}
        elapsed
    }
}

/// Returns the median cycles per packet without and with the feature, and the median of their ratios.
fn measure(feature: Feature, direction: Direction, load: &Load, runs: usize, tsc: Tsc) -> [f64; 3] {
    let rounds = runs * ROUNDS_PER_RUN;
    let frames = match direction {
        Direction::Encrypt => Frames::plain(load),
        Direction::Decrypt => {
            Frames::esp(load, (WARM_UP_ROUNDS + rounds) * PACKETS_PER_ROUND, true)
        }
    };
    let mut subjects =
        [Feature::None, feature].map(|it| Subject::new(it, direction, load, &frames));
    let mut round =
        || subjects.each_mut().map(|it| tsc.cycles(it.round()) / PACKETS_PER_ROUND as f64);
    let all: Vec<[f64; 2]> = (0..WARM_UP_ROUNDS + rounds).map(|_| round()).collect();
    let median =
        |of: fn(&[f64; 2]) -> f64| report::median(all[WARM_UP_ROUNDS..].iter().map(of).collect());
    [median(|it| it[0]), median(|it| it[1]), median(|it| it[1] / it[0])]
}

pub(crate) fn run(options: &Options, tsc: Tsc) {
    println!(
        "| feature | direction | SAs | cycles without | cycles with | ratio |\n|---|---|---|---|---|---|"
    );
    for (name, feature, tunnel) in CASES {
        if !options.only.iter().all(|word| word == name) {
            continue;
        }
        for direction in [Direction::Encrypt, Direction::Decrypt] {
            for sas in [1, 1_000] {
                // Only a network can be mapped.
                let networks = feature == Feature::MappedPrefix;
                let load = Load { tunnel, networks, ..Load::usual(Size::Octets(64), sas) };
                let [without, with, ratio] = measure(feature, direction, &load, options.runs, tsc);
                let direction = direction.name();
                println!(
                    "| {name} | {direction} | {sas} | {without:.0} | {with:.0} | {ratio:.2} |"
                );
            }
        }
    }
}
