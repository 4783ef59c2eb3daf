//! Compares the packets of direct clients with the same packets from tunnels, less the cipher.
//!
//! Run it with `cargo bench -p holdfast-datapath --bench graph -- --direct [--runs N]`.

use crate::Options;
use crate::bench::NoAead;
use crate::gateway::{Gateway, PACKETS_PER_RUN, Peers};
use crate::paths::{self, FLOWS, FLOWS_PER_TUNNEL, Path, TUNNELS};
use crate::support::clock::Tsc;
use crate::support::frames::{
    self, INSIDE_MAC, Load, OTHER_MAC, OUTSIDE_MAC, PORT, SERVICE, Size, host,
};
use crate::support::report::Row;
use crate::support::setup::Direction;
use holdfast_datapath::{
    Affinity, DirectService, DirectTable, ServiceDefinition, ServiceMap, Services, Tables,
};
use holdfast_ipsec::{ChildSaParameters, ServiceId, TrafficSelector};
use holdfast_packet::checksum::Sum;
use holdfast_packet::ipv4::{self, PROTOCOL_TCP};
use holdfast_packet::tcp::{FLAG_ACK, FLAG_SYN};
use holdfast_packet::{FlowKey, Side, ethernet, frame};
use std::net::Ipv4Addr;
use std::sync::Arc;

const SERVICE_ID: ServiceId = ServiceId(1);
const DIRECT_NAT: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 129);
/// The distance from a peer's address to that of the direct client which sends the same packets.
const CLIENT_OFFSET: u32 = 128 << 16;

/// The measurements. The replies of a server with direct return do not pass the worker.
const CASES: [(&str, Path, &[Direction]); 2] = [
    ("direct-return", Path::Plain, &[Direction::Decrypt]),
    ("direct-nat", Path::NatDelivery, &[Direction::Decrypt, Direction::Encrypt]),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Clients {
    Peers,
    Direct,
}

/// A TCP connection, with its flows as they arrive from the client and from the server.
#[derive(Clone, Copy)]
struct Connection {
    sa: u32,
    request: FlowKey,
    reply: FlowKey,
}

/// Builds a TCP packet of `bytes` bytes. The initial sequence number of both ends is 0.
fn segment(flow: FlowKey, flags: u8, bytes: usize) -> Vec<u8> {
    let (sequence, acknowledgement) = (flags & FLAG_SYN == 0, flags & FLAG_ACK != 0);
    let mut segment = [flow.src_port, flow.dst_port].map(u16::to_be_bytes).concat();
    segment.extend(u32::from(sequence).to_be_bytes());
    segment.extend(u32::from(acknowledgement).to_be_bytes());
    segment.extend([0x50, flags, 0xff, 0xff]);
    segment.resize(bytes - ipv4::HEADER_LEN, 0);

    let sum = Sum::new().with_pseudo_header(flow.src, flow.dst, PROTOCOL_TCP, segment.len() as u16);
    let checksum = sum.with(&segment).finish();
    segment[16..18].copy_from_slice(&checksum.to_be_bytes());
    frame::ipv4_packet(&ipv4::Repr::new(flow.src, flow.dst, PROTOCOL_TCP, 0), &segment)
}

/// Returns the tables of `path` with a named service. They have the tunnels also for direct
/// clients, whose sources the worker must check against them.
fn tables(path: Path, clients: Clients, load: &Load) -> Tables {
    let mut tables = path.tables(load);
    let backend = |target: &u64| (SERVICE_ID.0 << 8 | target, *target);
    let service = ServiceDefinition {
        id: SERVICE_ID,
        addresses: vec![SERVICE.into()],
        protocols: vec![PROTOCOL_TCP],
        ports: vec![(PORT, PORT)],
        target_port: None,
        affinity: Affinity::Connection,
        backends: tables.targets.by_id.keys().map(backend).collect(),
    };
    let map = ServiceMap::new(vec![service], &[SERVICE.into()]);
    tables.services = Services::with_weights(Arc::new(map), |_| 1);
    if clients == Clients::Peers {
        return tables;
    }

    let nat = (path == Path::NatDelivery).then_some(DIRECT_NAT);
    let from = vec![TrafficSelector::prefix(host(0), 8).addresses];
    let service = DirectService { id: SERVICE_ID, addresses: vec![SERVICE.into()], from, nat };
    tables.direct = DirectTable::new(&[service], &[]);
    tables.nat.set_direct(nat.as_slice());
    tables
}

/// A worker without a cipher, and its clients' established connections in a random order.
struct Subject {
    clients: Clients,
    gateway: Gateway,
    peers: Peers,
    connections: Vec<Connection>,
}

impl Subject {
    fn new(path: Path, clients: Clients, tsc: Tsc) -> Self {
        // Direct clients may use only half of the flow table, which must still hold all of them.
        let load = Load { flows: 4 * FLOWS as u32, ..Load::usual(Size::Imix, TUNNELS) };
        let parameters =
            |sa| ChildSaParameters { selectors: path.selectors(sa), ..load.parameters(sa) };
        let tables = tables(path, clients, &load);
        let gateway = Gateway::with_aead(&load, tables, parameters, Box::new(NoAead));

        let peers = Peers::new(load);
        let mut subject = Self { clients, gateway, peers, connections: Vec::new() };
        let sees_replies = (path, clients) != (Path::Plain, Clients::Direct);
        for sa in 0..TUNNELS {
            for port in PORT..PORT + FLOWS_PER_TUNNEL {
                subject.connect(sa, port, sees_replies, tsc);
            }
        }
        frames::shuffle(&mut subject.connections);
        subject
    }

    fn connect(&mut self, sa: u32, src_port: u16, sees_replies: bool, tsc: Tsc) {
        const EMPTY: usize = 40;
        let offset = if self.clients == Clients::Direct { CLIENT_OFFSET } else { 0 };
        let src = Ipv4Addr::from_bits(host(sa).to_bits() + offset);
        let request =
            FlowKey { src, dst: SERVICE, protocol: PROTOCOL_TCP, src_port, dst_port: PORT };

        let syn = self.request_frame(sa, &segment(request, FLAG_SYN, EMPTY));
        let delivered = &self.gateway.pass(Side::Outside, syn, tsc)[ethernet::HEADER_LEN..];
        let reply = FlowKey::parse(delivered).expect("the server gets a TCP packet").reversed();
        if sees_replies {
            let answer = reply_frame(&segment(reply, FLAG_SYN | FLAG_ACK, EMPTY));
            self.gateway.forward(Side::Inside, &[answer], tsc);
        }
        let ack = self.request_frame(sa, &segment(request, FLAG_ACK, EMPTY));
        self.gateway.forward(Side::Outside, &[ack], tsc);

        self.connections.push(Connection { sa, request, reply });
    }

    fn request_frame(&mut self, sa: u32, packet: &[u8]) -> Vec<u8> {
        match self.clients {
            Clients::Peers => self.peers.wrap(sa, packet),
            Clients::Direct => frame::ethernet_frame(OUTSIDE_MAC, OTHER_MAC, packet),
        }
    }

    /// Returns the cycles per IMIX packet that arrives on the side `from`.
    fn measure(&mut self, from: Side, tsc: Tsc) -> f64 {
        let packets = self.connections.clone().into_iter().cycle();
        let packets = packets.zip(Size::Imix.order().into_iter().cycle());
        let frame = |(it, bytes): (Connection, usize)| match from {
            Side::Outside => self.request_frame(it.sa, &segment(it.request, FLAG_ACK, bytes)),
            Side::Inside => reply_frame(&segment(it.reply, FLAG_ACK, bytes)),
        };
        let frames: Vec<_> = packets.take(FLOWS + PACKETS_PER_RUN).map(frame).collect();

        // Making the frames and running the other gateway have emptied the caches.
        let (warm_up, timed) = frames.split_at(FLOWS);
        self.gateway.forward(from, warm_up, tsc);
        self.gateway.forward(from, timed, tsc)
    }
}

fn reply_frame(packet: &[u8]) -> Vec<u8> {
    frame::ethernet_frame(INSIDE_MAC, OTHER_MAC, packet)
}

pub(crate) fn run(options: &Options, tsc: Tsc) {
    let mut rows = Vec::new();
    for (name, path, directions) in CASES {
        let [mut peers, mut direct] =
            [Clients::Peers, Clients::Direct].map(|clients| Subject::new(path, clients, tsc));
        for &direction in directions {
            let from = direction.from();
            let run = |_| (peers.measure(from, tsc), direct.measure(from, tsc));
            let (tunnel, clear): (Vec<_>, Vec<_>) = (0..options.runs).map(run).unzip();

            let row = paths::compared(name, (direction, Size::Imix), clear, &tunnel, tsc);
            let label = if from == Side::Outside { "request" } else { "reply" };
            rows.push(Row { direction: Some(label), ..row });
        }
    }
    paths::publish(&rows);
}
