//! Direct clients with NAT delivery, their server, and the check that no client gets another's data.
//!
//! Each client states its address and port in its request, and the server's data repeats them. The
//! hosts follow TCP's rules for handshakes and resets, but send only when a test tells them to.

use super::{Attachment, SERVICE, Target, Violation, World};
use holdfast_member::testing;
use holdfast_packet::tcp::{self, EmptySegment, FLAG_ACK, FLAG_RST, FLAG_SYN};
use holdfast_packet::{Flow, FlowKey, MacAddr, Side, ethernet, frame, ipv4};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

/// The /16 network of the direct clients.
pub(super) const NETWORK: Ipv4Addr = Ipv4Addr::new(172, 16, 0, 0);
/// The address from which the targets see the direct clients.
pub(super) const NAT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 120);
/// The switch port of the clients' router on the inside network.
pub(super) const ROUTER_PORT: Attachment = Attachment::Host(usize::MAX);
const ROUTER_MAC: MacAddr = MacAddr([2, 0, 0, 1, 4, 1]);
const SERVICE_PORT: u16 = 80;

/// The length of a request, and of the server's data: an address and a port.
const DATA_LEN: u32 = 6;
/// The time that a handshake or a segment may take.
const TIMEOUT_MS: u64 = 2;

/// The state of a direct client's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DirectState {
    /// The client has sent a SYN.
    Connecting,
    /// The client has sent its request.
    Open,
    /// The client has received a valid reset.
    Reset,
}

/// The numbers of one end of a connection. Both ends only ever repeat their first data.
#[derive(Debug, Clone, Copy)]
struct End {
    /// The flow of the segments that this end sends.
    flow: FlowKey,
    /// The sequence number after this end's SYN.
    sequence: u32,
    /// The next sequence number that this end expects.
    expected: u32,
}

impl End {
    fn segment(&self, flags: u8, data: Option<SocketAddrV4>) -> Vec<u8> {
        let sequence = self.sequence.wrapping_sub(u32::from(flags & FLAG_SYN != 0));
        let (flow, acknowledgement) = (Flow::V4(self.flow), self.expected);
        let empty = EmptySegment { flow, sequence, acknowledgement, flags };
        let mut packet = vec![0; empty.buffer_len()];
        // This cannot fail: the buffer has exactly the required length.
        let _ = empty.emit(&mut packet);

        let mut segment = packet.split_off(ipv4::HEADER_LEN);
        if let Some(client) = data {
            segment.extend(client.ip().octets());
            segment.extend(client.port().to_be_bytes());
        }
        let header = ipv4::Repr::new(self.flow.src, self.flow.dst, ipv4::PROTOCOL_TCP, 0);
        frame::ipv4_packet(&header, &segment)
    }
}

/// A segment as a host receives it.
struct Received {
    flow: FlowKey,
    flags: u8,
    sequence: u32,
    acknowledgement: u32,
    /// The client that the data names.
    data: Option<SocketAddrV4>,
}

impl Received {
    fn of(frame: &[u8]) -> Option<Self> {
        let link = ethernet::View::parse(frame).ok()?;
        let ip = ipv4::View::parse(link.payload()).ok()?;
        if link.ether_type() != ethernet::TYPE_IPV4 || ip.protocol() != ipv4::PROTOCOL_TCP {
            return None;
        }

        let header = tcp::View::parse(ip.payload()).ok()?;
        let data = match *ip.payload().get(tcp::HEADER_LEN..)? {
            [a, b, c, d, high, low] => {
                Some(SocketAddrV4::new(Ipv4Addr::new(a, b, c, d), u16::from_be_bytes([high, low])))
            }
            _ => None,
        };
        Some(Self {
            flow: FlowKey {
                src: ip.source(),
                dst: ip.destination(),
                protocol: ipv4::PROTOCOL_TCP,
                src_port: header.source_port(),
                dst_port: header.destination_port(),
            },
            flags: header.flags(),
            sequence: header.sequence(),
            acknowledgement: header.acknowledgement(),
            data,
        })
    }
}

/// The direct clients, and their connections at the first target.
#[derive(Debug, Default)]
pub(super) struct DirectHosts {
    /// The clients by their ports, which also serve as their numbers.
    clients: BTreeMap<u16, (End, DirectState)>,
    /// The server's connections by NAT port, each with the client that its request has named.
    served: BTreeMap<u16, (End, Option<SocketAddrV4>)>,
    /// The clients that have received their data since the server last sent it.
    reached: BTreeSet<u16>,
    /// The server's segments that wait, while it is held.
    held: Option<Vec<Vec<u8>>>,
    last_sequence: u32,
}

impl DirectHosts {
    const fn next_sequence(&mut self) -> u32 {
        self.last_sequence = self.last_sequence.wrapping_add(0x9e37_79b9);
        self.last_sequence
    }

    /// Returns the server's answers to a segment.
    fn serve(&mut self, segment: &Received) -> Vec<Vec<u8>> {
        let (port, after_syn) = (segment.flow.src_port, segment.sequence.wrapping_add(1));
        let Some((end, client)) = self.served.get_mut(&port) else {
            if segment.flags != FLAG_SYN {
                return Vec::new();
            }
            let flow = segment.flow.reversed();
            let end = End { flow, sequence: self.next_sequence(), expected: after_syn };
            self.served.insert(port, (end, None));
            return vec![end.segment(FLAG_SYN | FLAG_ACK, None)];
        };

        if segment.flags == FLAG_SYN {
            // The worst case: a retransmission is on its way ahead of the challenge ACK.
            return match client {
                Some(_) => vec![end.segment(FLAG_ACK, *client), end.segment(FLAG_ACK, None)],
                None => vec![end.segment(FLAG_SYN | FLAG_ACK, None)],
            };
        }
        if segment.sequence != end.expected {
            return Vec::new();
        }

        if segment.flags == FLAG_RST {
            self.served.remove(&port);
        } else if segment.data.is_some() && segment.acknowledgement == end.sequence {
            (end.expected, *client) = (end.expected.wrapping_add(DATA_LEN), segment.data);
        }
        Vec::new()
    }

    /// Returns a client's answer to a segment.
    fn receive(&mut self, segment: &Received, own: SocketAddrV4) -> Option<Vec<u8>> {
        let (end, state) = self.clients.get_mut(&own.port())?;
        let is_accepted =
            segment.flags == FLAG_SYN | FLAG_ACK && segment.acknowledgement == end.sequence;
        let is_in_order = segment.sequence == end.expected;

        match *state {
            DirectState::Connecting if is_accepted => {
                (end.expected, *state) = (segment.sequence.wrapping_add(1), DirectState::Open);
                return Some(end.segment(FLAG_ACK, Some(own)));
            }
            DirectState::Open if is_in_order && segment.flags == FLAG_RST => {
                *state = DirectState::Reset;
            }
            DirectState::Open if is_in_order && segment.data == Some(own) => {
                self.reached.insert(own.port());
            }
            _ => {}
        }
        None
    }
}

impl World {
    /// Makes the direct clients with these numbers send their SYNs, for the first time or again, and
    /// waits for their handshakes. The first target must serve port 80 of [`SERVICE`].
    pub fn connect_direct(&mut self, clients: impl IntoIterator<Item = u16>) {
        if self.direct.is_none() {
            self.inside.attach(ROUTER_PORT);
        }
        for port in clients {
            let src = Ipv4Addr::from_bits(NETWORK.to_bits() + 1 + u32::from(port % 200));
            let protocol = ipv4::PROTOCOL_TCP;
            let flow =
                FlowKey { src, dst: SERVICE, protocol, src_port: port, dst_port: SERVICE_PORT };

            let hosts = self.direct.get_or_insert_default();
            let new = End { flow, sequence: hosts.next_sequence(), expected: 0 };
            let (end, _) = *hosts.clients.entry(port).or_insert((new, DirectState::Connecting));
            self.send_from_client(&end.segment(FLAG_SYN, None));
        }
        self.run_for_ms(TIMEOUT_MS);
    }

    /// Makes the server send its data on all its connections, and returns the clients that get theirs.
    pub fn push_to_direct_clients(&mut self) -> BTreeSet<u16> {
        let Some(hosts) = &mut self.direct else { return BTreeSet::new() };
        hosts.reached.clear();
        let served = hosts.served.values().filter(|(_, client)| client.is_some());
        let segments: Vec<_> = served.map(|(end, client)| end.segment(FLAG_ACK, *client)).collect();

        self.send_from_server(segments);
        self.run_for_ms(TIMEOUT_MS);
        self.direct.as_ref().map(|hosts| hosts.reached.clone()).unwrap_or_default()
    }

    /// Makes a direct client with an open connection repeat its request, and returns its state after
    /// the answer.
    pub fn poll_direct_client(&mut self, client: u16) -> Option<DirectState> {
        let (end, state) = *self.direct.as_ref()?.clients.get(&client)?;
        if state == DirectState::Open {
            let own = SocketAddrV4::new(end.flow.src, client);
            self.send_from_client(&end.segment(FLAG_ACK, Some(own)));
            self.run_for_ms(TIMEOUT_MS);
        }
        self.direct.as_ref()?.clients.get(&client).map(|(_, state)| *state)
    }

    /// Makes the direct clients with these numbers reset their open connections.
    pub fn reset_direct_clients(&mut self, clients: impl IntoIterator<Item = u16>) {
        for port in clients {
            let removed = self.direct.as_mut().and_then(|hosts| hosts.clients.remove(&port));
            let Some((end, _)) = removed else { continue };
            let after_request = End { sequence: end.sequence.wrapping_add(DATA_LEN), ..end };
            self.send_from_client(&after_request.segment(FLAG_RST, None));
        }
        self.run_for_ms(TIMEOUT_MS);
    }

    /// Makes the owner hand out the lowest free NAT ports next, as it does after 64512 connections.
    pub fn wrap_direct_ports(&self) {
        let owner = self.owner().and_then(|id| self.node(id));
        if let Some(nat) = owner.and_then(|node| testing::nat_table(node.member()).direct(NAT)) {
            nat.wrap_around();
        }
    }

    /// Returns the NAT port of each direct client whose request the server is serving.
    #[must_use]
    pub fn direct_ports(&self) -> BTreeMap<u16, u16> {
        let served = self.direct.iter().flat_map(|hosts| &hosts.served);
        served.filter_map(|(port, (_, client))| Some((client.as_ref()?.port(), *port))).collect()
    }

    /// Holds the server's segments back while `act` runs.
    pub fn hold_direct_server(&mut self, act: impl FnOnce(&mut Self)) {
        self.direct.iter_mut().for_each(|hosts| hosts.held = Some(Vec::new()));
        act(self);

        let held = self.direct.as_mut().and_then(|hosts| hosts.held.take());
        self.send_from_server(held.unwrap_or_default());
        self.run_for_ms(TIMEOUT_MS);
    }

    /// Passes a frame for the first target to the server. Returns whether it was a direct client's.
    pub(super) fn serve_direct(&mut self, frame: &[u8]) -> bool {
        let Some(hosts) = &mut self.direct else { return false };
        let is_for_server = self.targets.first().is_some_and(|it| it.tcp_packet(frame).is_some());
        let Some(segment) = Received::of(frame).filter(|it| is_for_server && it.flow.src == NAT)
        else {
            return false;
        };

        let answers = hosts.serve(&segment);
        self.send_from_server(answers);
        true
    }

    /// Checks a frame that reaches the clients' router, and passes it to its client.
    pub(super) fn deliver_to_direct_client(&mut self, frame: &[u8]) {
        let is_for_router =
            ethernet::View::parse(frame).is_ok_and(|it| it.destination() == ROUTER_MAC);
        let Some(segment) = Received::of(frame).filter(|_| is_for_router) else { return };
        let client = SocketAddrV4::new(segment.flow.dst, segment.flow.dst_port);
        if let Some(meant_for) = segment.data.filter(|named| *named != client) {
            self.checks.report(Violation::DataToWrongClient { at: self.now, client, meant_for });
        }

        if let Some(answer) = self.direct.as_mut().and_then(|it| it.receive(&segment, client)) {
            self.send_from_client(&answer);
        }
    }

    fn send_from_client(&mut self, packet: &[u8]) {
        self.note_activity();
        // The router hears the same announcements as the first target.
        if let Some(cluster) = self.targets.first().and_then(Target::gateway_mac) {
            let frame = frame::ethernet_frame(cluster, ROUTER_MAC, packet);
            self.forward(Side::Inside, ROUTER_PORT, frame);
        }
    }

    fn send_from_server(&mut self, segments: Vec<Vec<u8>>) {
        match self.direct.as_mut().and_then(|hosts| hosts.held.as_mut()) {
            Some(held) => held.extend(segments),
            None => segments.iter().for_each(|segment| self.send_from_inside(segment)),
        }
    }
}
