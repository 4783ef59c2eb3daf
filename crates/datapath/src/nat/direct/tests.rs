//! Tests of direct clients' mappings in virtual time.

use super::{DIRECT_REST_S, DirectHandshake, DirectLink, DirectNat, DirectRefusal, HANDSHAKES_MAX};
use crate::nat::{NatCursor, NatRecord, NatTable};
use holdfast_ipsec::DropReason::{
    DirectNoMapping, DirectPortsExhausted, DirectUnconfirmed, DirectUnsupported,
};
use holdfast_packet::tcp::{
    EmptySegment, FLAG_ACK as ACK, FLAG_FIN, FLAG_RST as RST, FLAG_SYN as SYN,
};
use holdfast_packet::{Flow, FlowKey, MacAddr, Nanos, Side, frame, icmp, ipv4};
use std::net::{Ipv4Addr, SocketAddrV4};

const FIN: u8 = FLAG_FIN | ACK;
const NAT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 102);
const SERVICE: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 101), 80);
const SERVER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 41), 8_080);
const LINK: DirectLink = DirectLink { side: Side::Outside, mac: Some(MacAddr([2, 1, 2, 3, 4, 5])) };

/// The sequence numbers of the client's and of the server's SYN.
const CLIENT_SYN: u32 = 1_000;
const SERVER_SYN: u32 = u32::MAX;
/// The sequence and acknowledgement numbers of each end's segments after its SYN.
const FROM_CLIENT: (u32, u32) = (CLIENT_SYN + 1, SERVER_SYN.wrapping_add(1));
const FROM_SERVER: (u32, u32) = (FROM_CLIENT.1, FROM_CLIENT.0);

/// The pause between two steps of the owner's upkeep, and the number of steps for all ports.
const STEP_MS: u64 = 100;
const STEPS: usize = 10;

fn client(host: u32, port: u16) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::from_bits(0x0a00_0001 + host), port)
}

fn flow(from: SocketAddrV4, to: SocketAddrV4) -> FlowKey {
    let (src, dst, protocol) = (*from.ip(), *to.ip(), ipv4::PROTOCOL_TCP);
    FlowKey { src, dst, protocol, src_port: from.port(), dst_port: to.port() }
}

fn segment(from: SocketAddrV4, to: SocketAddrV4, flags: u8, numbers: (u32, u32)) -> Vec<u8> {
    let (flow, (sequence, acknowledgement)) = (Flow::V4(flow(from, to)), numbers);
    let segment = EmptySegment { flow, sequence, acknowledgement, flags };
    let mut packet = vec![0; segment.buffer_len()];
    segment.emit(&mut packet).unwrap();
    packet
}

fn with_data(packet: &[u8]) -> Vec<u8> {
    let ip = ipv4::View::parse(packet).unwrap();
    frame::ipv4_packet(&ipv4::Repr::of(&ip), &[ip.payload(), b"secret"].concat())
}

fn too_big(from: Ipv4Addr, quoted: &[u8]) -> Vec<u8> {
    let to = ipv4::View::parse(quoted).unwrap().source();
    frame::icmp_packet(from, to, &icmp::Repr::FragmentationNeeded { mtu: 1_280, packet: quoted })
}

/// One member's table, with its clock.
struct Gateway {
    table: NatTable,
    now: Nanos,
    expiry: NatCursor,
    changes: NatCursor,
}

impl Gateway {
    fn new() -> Self {
        let mut table = NatTable::default();
        table.set_seed(0x1234_5678_9abc_def1);
        table.set_direct(&[NAT]);
        let cursor = NatCursor::default();
        Self { table, now: Nanos::from_secs(100), expiry: cursor, changes: cursor }
    }

    fn nat(&self) -> &DirectNat {
        self.table.direct(NAT).unwrap()
    }

    /// Returns a client's packet as the server gets it.
    fn request(&self, mut packet: Vec<u8>) -> Result<Vec<u8>, DirectRefusal> {
        self.nat().on_request(&packet, LINK, self.now, || Ok(SERVER))?.rewrite_request(&mut packet);
        Ok(packet)
    }

    /// Returns a server's packet as the client gets it.
    fn reply(&self, mut packet: Vec<u8>) -> Result<Vec<u8>, DirectRefusal> {
        let mapping = self.nat().on_reply(&packet, self.now)?;
        assert_eq!(mapping.link(), LINK);
        mapping.rewrite_reply(&mut packet);
        Ok(packet)
    }

    /// Sends a SYN, and returns the endpoint from which the server gets it.
    fn syn(&self, client: SocketAddrV4) -> Result<SocketAddrV4, DirectRefusal> {
        let syn = segment(client, SERVICE, SYN, (CLIENT_SYN, 0));
        Ok(self.nat().on_request(&syn, LINK, self.now, || Ok(SERVER))?.external())
    }

    fn answer(&self, external: SocketAddrV4) {
        self.reply(segment(SERVER, external, SYN | ACK, (SERVER_SYN, CLIENT_SYN + 1))).unwrap();
    }

    fn open(&self, client: SocketAddrV4) -> Connection {
        let connection = Connection { client, external: self.syn(client).unwrap() };
        self.answer(connection.external);
        self.passes_request(connection, ACK);
        connection
    }

    #[track_caller]
    fn passes_request(&self, Connection { client, external }: Connection, flags: u8) {
        let passed = self.request(segment(client, SERVICE, flags, FROM_CLIENT)).unwrap();
        assert_eq!(passed, segment(external, SERVER, flags, FROM_CLIENT));
    }

    #[track_caller]
    fn passes_reply(&self, Connection { client, external }: Connection, flags: u8) {
        let passed = self.reply(segment(SERVER, external, flags, FROM_SERVER)).unwrap();
        assert_eq!(passed, segment(SERVICE, client, flags, FROM_SERVER));
    }

    /// Does one step of the owner's upkeep, and returns the changes for the standbys.
    fn step(&mut self) -> Vec<NatRecord> {
        self.now = self.now.plus_ms(STEP_MS);
        self.table.expire_direct(&mut self.expiry, self.now, STEPS);
        let mut changes = Vec::new();
        assert!(self.table.take_direct_changes(&mut self.changes, usize::MAX, &mut changes));
        changes
    }

    fn run_for_s(&mut self, seconds: u64) -> Vec<NatRecord> {
        (0..seconds * 1_000 / STEP_MS).flat_map(|_| self.step()).collect()
    }

    fn apply(&self, records: &[NatRecord]) {
        for record in records {
            assert!(self.table.apply(&NatRecord::from_bytes(&record.to_bytes()).unwrap()));
        }
    }

    fn open_flows(&self) -> usize {
        let blocks = self.table.direct_blocks(None);
        blocks.flat_map(|block| self.table.delivered(block, self.now, Nanos::ZERO)).count()
    }
}

#[derive(Debug, Clone, Copy)]
struct Connection {
    client: SocketAddrV4,
    external: SocketAddrV4,
}

#[test]
fn direct_mapping_passes_data_and_is_replicated_only_after_the_right_ack() {
    let (mut owner, client) = (Gateway::new(), client(0, 5_000));
    let request = |flags, numbers| with_data(&segment(client, SERVICE, flags, numbers));
    assert_eq!(owner.request(request(ACK, FROM_CLIENT)).unwrap_err().reason, DirectNoMapping);
    assert_eq!(owner.request(request(SYN, FROM_CLIENT)).unwrap_err().reason, DirectUnconfirmed);
    assert_eq!(owner.nat().usage().used, 0);

    let external = owner.syn(client).unwrap();
    assert_eq!(owner.request(request(ACK, (0, 1))).unwrap_err().reason, DirectUnconfirmed);
    owner.answer(external);
    assert_eq!(owner.syn(client).unwrap(), external, "a repeated SYN keeps its port");
    let reply = with_data(&segment(SERVER, external, ACK, FROM_SERVER));
    assert_eq!(owner.reply(reply.clone()).unwrap_err().reason, DirectUnconfirmed);
    assert_eq!(owner.request(request(ACK, (0, 7))).unwrap_err().reason, DirectUnconfirmed);
    assert_eq!((owner.step().len(), owner.open_flows()), (0, 0));

    owner.request(request(ACK, FROM_CLIENT)).unwrap();
    owner.reply(reply).unwrap();
    assert_eq!((owner.step().len(), owner.open_flows(), owner.nat().usage().handshakes), (1, 1, 0));
    assert_eq!(owner.nat().target_of(flow(client, SERVICE).packed()), Some(SERVER));

    let other = SocketAddrV4::new(*SERVER.ip(), 22);
    let from_other = segment(other, external, ACK, FROM_SERVER);
    assert_eq!(owner.reply(from_other).unwrap_err().reason, DirectNoMapping);
}

#[test]
fn segments_of_a_lost_connection_reset_it_and_move_the_new_direct_client_to_another_port() {
    let (owner, client) = (Gateway::new(), client(0, 5_000));
    // The lost connection may be established or in its handshake. Its numbers may even fit.
    for (flags, numbers, has_data) in
        [(ACK, (5, 6), false), (SYN | ACK, (5, 6), false), (ACK, FROM_SERVER, true)]
    {
        let external = owner.syn(client).unwrap();
        let stale = segment(SERVER, external, flags, numbers);
        let refusal = owner.reply(if has_data { with_data(&stale) } else { stale }).unwrap_err();

        let (flow, sequence) = (Flow::V4(flow(external, SERVER)), numbers.1);
        let reset = EmptySegment { flow, sequence, acknowledgement: 0, flags: RST };
        assert_eq!((refusal.reason, refusal.reset), (DirectUnconfirmed, Some(reset)));
        assert_ne!(owner.syn(client).unwrap(), external);
    }

    let external = owner.syn(client).unwrap();
    owner.passes_reply(Connection { client, external }, RST | ACK);
}

#[test]
fn icmp_errors_of_direct_clients_are_translated_but_quote_no_other_connection() {
    let (owner, router) = (Gateway::new(), Ipv4Addr::new(192, 0, 2, 1));
    let Connection { client, external } = owner.open(client(0, 5_000));

    let about_reply = too_big(router, &segment(SERVICE, client, ACK, FROM_SERVER));
    let for_server = too_big(NAT, &segment(SERVER, external, ACK, FROM_SERVER));
    assert_eq!(owner.request(about_reply).unwrap(), for_server);
    let about_request = too_big(router, &segment(external, SERVER, ACK, FROM_CLIENT));
    let for_client = too_big(*SERVICE.ip(), &segment(client, SERVICE, ACK, FROM_CLIENT));
    assert_eq!(owner.reply(about_request).unwrap(), for_client);

    let opening = owner.syn(SocketAddrV4::new(*client.ip(), 5_001)).unwrap();
    owner.reply(too_big(router, &segment(opening, SERVER, SYN, (CLIENT_SYN, 0)))).unwrap();
    let about_other = too_big(router, &segment(opening, SERVER, ACK, (5, 6)));
    assert_eq!(owner.reply(about_other).unwrap_err().reason, DirectUnconfirmed);
    let datagram = frame::udp_packet(*SERVER.ip(), SERVER.port(), NAT, external.port(), b"");
    assert_eq!(owner.reply(datagram).unwrap_err().reason, DirectUnsupported);
}

#[test]
fn ten_thousand_direct_connections_reach_a_standby_as_changes_or_as_whole_blocks() {
    let mut owner = Gateway::new();
    let all: Vec<_> = (0..10_000).map(|port| owner.open(client(0, 10_000 + port))).collect();
    let mut first = Vec::new();
    assert!(!owner.table.take_direct_changes(&mut owner.changes, 256, &mut first));
    assert_eq!(first.len(), 256);

    let (follower, joiner) = (Gateway::new(), Gateway::new());
    follower.apply(&first);
    follower.apply(&owner.run_for_s(60));
    joiner.open(client(1, 5_000));
    for block in owner.table.direct_blocks(None) {
        let mut records = Vec::new();
        owner.table.export(block, &mut records);
        joiner.table.clear(block);
        joiner.apply(&records);
    }

    for successor in [follower, joiner] {
        assert_eq!(successor.open_flows(), all.len());
        for connection in &all {
            successor.passes_reply(*connection, ACK);
            successor.passes_request(*connection, ACK);
        }
    }
}

#[test]
fn direct_handshakes_continue_on_the_successor_and_their_ports_rest_on_the_owner() {
    let (mut owner, successor) = (Gateway::new(), Gateway::new());
    let [unanswered, answered] = [1, 2].map(|host| {
        let client = client(host, 5_000);
        Connection { client, external: owner.syn(client).unwrap() }
    });
    owner.answer(answered.external);
    for handshake in owner.table.hand_over_handshakes(10) {
        let received = DirectHandshake::from_bytes(&handshake.to_bytes()).unwrap();
        successor.table.adopt_handshake(&received);
    }

    successor.answer(unanswered.external);
    successor.passes_request(unanswered, ACK);
    successor.passes_request(answered, ACK);
    assert_eq!(successor.open_flows(), 2);

    owner.run_for_s(DIRECT_REST_S.into());
    assert_eq!((owner.nat().usage().handshakes, owner.nat().usage().used), (0, 2));
    owner.run_for_s(u64::from(DIRECT_REST_S) + 2);
    assert_eq!(owner.nat().usage().used, 0);
}

#[test]
fn port_of_a_closed_direct_connection_rests_after_its_removal_is_replicated() {
    let (mut owner, standby) = (Gateway::new(), Gateway::new());
    let connection = owner.open(client(0, 5_000));
    standby.apply(&owner.step());
    owner.passes_request(connection, FIN);
    owner.passes_reply(connection, FIN);
    owner.passes_request(connection, ACK);

    let is_removed = (0..150).any(|_| {
        standby.apply(&owner.step());
        standby.nat().usage().used == 0
    });
    assert!(is_removed);
    let late = segment(SERVER, connection.external, ACK, FROM_SERVER);
    assert_eq!(owner.reply(late).unwrap_err().reason, DirectNoMapping);

    owner.run_for_s(DIRECT_REST_S.into());
    assert_eq!(owner.nat().usage().used, 1);
    owner.run_for_s(3);
    assert_eq!(owner.nat().usage().used, 0);
}

#[test]
fn forged_reset_and_syn_neither_end_nor_redirect_a_direct_connection() {
    let mut owner = Gateway::new();
    let connection = owner.open(client(0, 5_000));
    let link = DirectLink { side: Side::Inside, mac: Some(MacAddr([2, 6, 6, 6, 6, 6])) };
    for flags in [ACK, RST, SYN] {
        let forged = segment(connection.client, SERVICE, flags, (5, 6));
        owner.nat().on_request(&forged, link, owner.now, || Ok(SERVER)).unwrap();
    }

    owner.passes_reply(connection, ACK);
    owner.passes_request(connection, ACK);
    owner.run_for_s(30);
    owner.passes_reply(connection, ACK);
    assert_eq!(owner.nat().usage().used, 1);
}

#[test]
fn new_direct_connection_on_a_half_closed_mapping_forgets_the_earlier_fin() {
    let mut owner = Gateway::new();
    let connection = owner.open(client(0, 5_000));
    owner.passes_reply(connection, FIN);

    // The client vanishes without a FIN, and later waits for a slow response on the same port.
    assert_eq!(owner.open(connection.client).external, connection.external);
    owner.passes_request(connection, FIN);
    owner.run_for_s(30);
    assert_eq!(owner.open_flows(), 1);
    owner.passes_reply(connection, ACK);
}

#[test]
fn thousand_short_direct_connections_a_second_never_lack_a_port() {
    const PER_STEP: u32 = STEP_MS as u32;
    let mut owner = Gateway::new();
    // The client reuses its ports while their previous mappings exist, and the NAT ports wrap around.
    let mut ports = (30_000..35_000).cycle();
    let mut most_used = 0;
    for _ in 0..80_000 / STEP_MS {
        for turn in 0..PER_STEP {
            let connection = owner.open(client(0, ports.next().unwrap()));
            if turn.is_multiple_of(2) {
                owner.passes_request(connection, FIN);
                owner.passes_reply(connection, FIN);
                owner.passes_request(connection, ACK);
            } else {
                owner.passes_reply(connection, FIN);
                owner.passes_request(connection, FIN);
                owner.passes_reply(connection, ACK);
            }
        }
        owner.step();
        most_used = most_used.max(owner.nat().usage().used);
    }

    assert!(most_used < 25_000, "{most_used}");
    owner.run_for_s(26);
    assert_eq!(owner.nat().usage().used, 0);
}

#[test]
fn forged_flood_gets_a_quarter_of_the_direct_ports_and_few_resets_and_ends_within_15_s() {
    /// The number of SYNs and of ACKs in each step, which makes 50000 segments a second.
    const PER_STEP: u32 = 2_500;
    for hosts in [200, 1 << 20] {
        let mut owner = Gateway::new();
        let download = owner.open(client(1 << 21, 5_000));
        owner.step();

        for step in 0..20 {
            let mut resets = 0;
            for number in step * PER_STEP..(step + 1) * PER_STEP {
                let forged = client(number % hosts, 1_024 + (number / hosts) as u16);
                match owner.syn(forged) {
                    Ok(external) => owner.answer(external),
                    Err(refusal) => assert_eq!(refusal.reason, DirectPortsExhausted),
                }
                let refusal = owner.request(segment(forged, SERVICE, ACK, (5, 6))).unwrap_err();
                resets += u32::from(refusal.reset.is_some());
            }

            assert!(resets <= 100 && (step < 10 || resets == 100), "{resets}");
            assert!(owner.nat().usage().handshakes <= HANDSHAKES_MAX);
            owner.passes_reply(download, ACK);
            assert_eq!(owner.step(), []);
        }

        assert!(owner.nat().usage().handshakes > HANDSHAKES_MAX * 9 / 10);
        assert!(owner.nat().usage().is_scarce());
        if hosts == 200 {
            // A few hosts leave places to the others, unless one shares its counter with them.
            assert!((1..4).any(|host| owner.syn(client(hosts + host, 5_000)).is_ok()));
        }
        assert_eq!(owner.run_for_s(8), []);
        assert_eq!(owner.nat().usage().used, 1);
        assert!(!owner.nat().usage().is_scarce());
        owner.open(client(0, 5_000));
    }
}
