//! Tests that a worker neither allocates nor frees memory while it polls.
//!
//! A million polls run under a counting allocator, with IPv4 and IPv6 packets in both directions,
//! drops, ICMP errors, new flows, sequence range grants and allowances. Shorter runs cover the rare
//! paths.

#![allow(clippy::expect_used, reason = "a test reports by panicking")]

use allocation_counter::measure;
use crossbeam::queue::ArrayQueue;
use holdfast_crypto::{AeadAlgorithm, Engine};
use holdfast_datapath::{
    AccessTable, AddressesV6, Allowance, CaptureFilter, CipherGroup, Controls, Handoff, Mapping,
    Metric, NatBlock, NatPeer, Resumed, SaException, SaInfo, Tables, TargetDelivery, Worker,
    WorkerCommand, WorkerLimits, WorkerParts, tap,
};
use holdfast_ipsec::{
    AccessRule, AddressRange, ChildSaParameters, ConnectionId, DropReason, Encapsulation,
    InboundSa, Mode, OutboundSa, PrefixMap, RuleBook, SaKey, Selectors, SequenceRange, Spi,
    TrafficSelector, mapped_selectors,
};
use holdfast_packet::{
    ArrayVec, BURST, Flow, FlowKey, HeapBuf, MacAddr, Nanos, NoRoom, PacketBuf, Port, Side,
    ethernet, fragment, frame, ipv4,
};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

const POLLS: u64 = 1_000_000;
/// The number of polls after which the test gives its SA pair more outbound sequence numbers and a
/// new inbound allowance.
const STEP: u64 = 1_000;
/// The number of polls between packets from the peer whose TTL expires. Each such packet uses one
/// extra sequence number in both directions.
const REPORT_STEP: u64 = 10 * STEP;

/// The number of polls in the tests of rare paths: commands, queries, fragments, capture, and
/// handoff between workers.
const RARE_PATH_POLLS: u64 = 900;

/// The length in bytes of the longest frame that a buffer holds without growing.
const ROOM: usize = 1600;

/// The SPI of the main SA pair. This pair and the pair `OTHER_SPI` both belong to worker 0.
const SPI: u32 = 0x1000;
const OTHER_SPI: u32 = 0x1010;

const COMMON: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
const PEER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 10);
const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 10);
const UNROUTED_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 1);
const OWN_V6: AddressesV6 = AddressesV6 {
    inside: Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0x100),
    service: Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x100),
};
const CLIENT_V6: Ipv6Addr = Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x10);
const OUTSIDE_MAC: MacAddr = MacAddr([2, 0, 0, 0, 1, 1]);
const INSIDE_MAC: MacAddr = MacAddr([2, 0, 0, 0, 1, 2]);
const OTHER_MAC: MacAddr = MacAddr([2, 0, 0, 0, 2, 1]);

#[test]
fn a_million_worker_polls_allocate_and_free_no_heap_memory() {
    let mut bench = Bench::new(Handoff::mesh(1).remove(0));
    bench.install();
    let mut memory = Memory::default();
    for n in 1..=POLLS {
        bench.provide(n);
        memory.watch(|| bench.poll(n));
        bench.listen();
    }
    assert_eq!(memory, Memory::default(), "in {POLLS} polls");
    let counters = bench.worker.counters();
    assert_eq!(counters.metric(Metric::Opened), 2 * POLLS);
    let errors_to_peer = POLLS / REPORT_STEP;
    assert_eq!(counters.metric(Metric::Sealed), 2 * POLLS + errors_to_peer);
    assert_eq!(counters.metric(Metric::TimeExceededReported), POLLS + errors_to_peer);
    assert_eq!(counters.metric(Metric::FlowsAssigned), 2 * 5_000, "one for each port and version");
    for reason in [DropReason::Replayed, DropReason::NoPolicy] {
        assert_eq!(counters.dropped(reason), POLLS, "{reason}");
    }
    assert_eq!(counters.dropped(DropReason::TtlExpired), POLLS + errors_to_peer);
    assert!(
        bench.heard >= POLLS / STEP,
        "the worker sent events to the controller: {}",
        bench.heard
    );
}

#[test]
fn commands_fragments_capture_and_handoff_allocate_and_free_nothing() {
    let mut mesh = Handoff::mesh(2);
    let mut other = Bench::new(mesh.remove(1));
    let mut bench = Bench::new(mesh.remove(0));
    bench.install();
    let mut memory = Memory::default();
    for n in 1..=RARE_PATH_POLLS {
        bench.queue_all_commands(n);
        bench.provide_fragments();
        let arriving = bench.seal(&frame::udp_packet(CLIENT, 4000, COMMON, 80, b"hello"));
        other.worker.port_mut(Side::Outside).deliver(&arriving);
        let reply = &bench.replies[0];
        other.worker.port_mut(Side::Inside).deliver(reply);
        memory.watch(|| {
            other.poll(n);
            bench.poll(n);
        });
        bench.listen();
        other.listen();
    }
    assert_eq!(memory, Memory::default(), "in {RARE_PATH_POLLS} polls");
    let counters = bench.worker.counters();
    assert_eq!(counters.metric(Metric::HandoffsReceived), 2 * RARE_PATH_POLLS);
    assert_eq!(counters.metric(Metric::Opened), 4 * RARE_PATH_POLLS, "one was whole");
    assert_eq!(counters.metric(Metric::Reassembled), RARE_PATH_POLLS);
    assert_eq!(counters.metric(Metric::Fragmented), RARE_PATH_POLLS);
    assert!(bench.heard >= 6 * RARE_PATH_POLLS, "it did answer: {}", bench.heard);
}

#[test]
fn sharing_cipher_work_allocates_and_frees_nothing() {
    let mut group = CipherGroup::of(2).into_iter().map(CipherGroup::forced);
    let [mut home, mut helper] = [(); 2].map(|()| {
        let bench = Bench::new(Handoff::mesh(1).remove(0));
        Bench { worker: bench.worker.with_cipher_group(group.next()), ..bench }
    });
    home.install();
    let mut memory = Memory::default();
    for n in 1..=RARE_PATH_POLLS {
        home.provide(n);
        memory.watch(|| {
            home.poll(n);
            helper.poll(n);
            helper.poll(n);
        });
        home.listen();
    }
    assert_eq!(memory, Memory::default(), "in {RARE_PATH_POLLS} polls");
    assert!(helper.worker.counters().metric(Metric::Helped) >= 4 * RARE_PATH_POLLS);
}

#[test]
fn waiting_at_the_gate_and_exemptions_allocate_and_free_nothing() {
    let mut bench = Bench::new(Handoff::mesh(1).remove(0));
    bench.install();
    bench.controls.marks.close(0);
    let packet = frame::udp_packet(CLIENT, 4000, COMMON, 80, b"hello");
    let mut memory = Memory::default();
    for n in 1..=RARE_PATH_POLLS {
        // Each pair of packets arrives in reverse order.
        for arriving in [bench.seal(&packet), bench.seal(&packet)].iter().rev() {
            bench.worker.port_mut(Side::Outside).deliver(arriving);
        }
        if n.is_multiple_of(10) {
            bench.controls.marks.release(bench.controls.marks.queued() - 3);
        }
        bench.order(WorkerCommand::Exempt(spi(SPI), n % 100 == 55));
        memory.watch(|| bench.poll(n));
        bench.listen();
    }
    assert_eq!(memory, Memory::default(), "in {RARE_PATH_POLLS} polls");
    let counters = bench.worker.counters();
    assert_eq!(counters.metric(Metric::Ahead), 2 * (RARE_PATH_POLLS - RARE_PATH_POLLS / 100));
    assert_eq!(counters.metric(Metric::Opened), 2 * RARE_PATH_POLLS - 5);
}

#[test]
fn takeovers_allocate_and_free_nothing() {
    let mut bench = Bench::new(Handoff::mesh(1).remove(0));
    bench.install();
    let mut memory = Memory::default();
    for n in 1..=RARE_PATH_POLLS {
        let sas = Arc::new(vec![Resumed {
            id: spi(SPI),
            floor: 0,
            mark: 2 * n - 2,
            allowance: Allowance { last: 2 * n, report_at: 2 * n },
            reports_use: true,
            outbound: SequenceRange::new(2 * n, 2 * n + 2),
        }]);
        // The first takeover ends before its sweep.
        bench.order(WorkerCommand::Resume { term: 0, sas: Arc::default() });
        bench.order(WorkerCommand::StandBy);
        bench.order(WorkerCommand::ForgetFlows);
        bench.order(WorkerCommand::Resume { term: 0, sas });
        bench.provide(n);
        memory.watch(|| bench.poll(n));
        bench.listen();
    }
    assert_eq!(memory, Memory::default(), "in {RARE_PATH_POLLS} polls");
    let counts = [Metric::Opened, Metric::Sealed].map(|it| bench.worker.counters().metric(it));
    assert_eq!(counts, [2 * RARE_PATH_POLLS; 2]);
}

#[test]
fn access_rules_and_mapped_prefixes_allocate_and_free_nothing() {
    let mut bench = Bench::new(Handoff::mesh(1).remove(0));
    bench.install();
    let rule =
        [AccessRule::Network(TrafficSelector { ports: (80, 80), ..TrafficSelector::host(COMMON) })];
    let [peer, mapped] = [CLIENT, UNROUTED_ADDRESS].map(|host| AddressRange::only(host.into()));
    let mut memory = Memory::default();
    for n in 1..=RARE_PATH_POLLS {
        // Every second generation of the tables maps the client's address.
        let maps = Vec::from_iter(n.is_multiple_of(2).then_some(PrefixMap { peer, mapped }));
        let mut parameters = parameters(SPI);
        parameters.selectors.remote = mapped_selectors(&maps, &parameters.selectors.remote);
        let mut access =
            AccessTable::new(Arc::new(RuleBook::new([("test", Some(&rule[..]), &maps[..])])));
        let selectors = Arc::new(parameters.selectors.clone());
        let mapping = (!maps.is_empty()).then(|| Mapping {
            maps: maps.into(),
            local: Default::default(),
            selectors,
        });
        let connection = ConnectionId::of("test");
        access.set_exception(spi(SPI).into(), Some(SaException { connection, mapping }));
        let tables = Tables { generation: n + 1, access, ..tables(&parameters) };
        bench.controls.publisher.publish(Arc::new(tables));
        for port in [80, 81] {
            let arriving = bench.seal(&frame::udp_packet(CLIENT, 4000, COMMON, port, b"hello"));
            bench.worker.port_mut(Side::Outside).deliver(&arriving);
        }
        // The polls are 50 ms apart, so that each denied packet is rejected.
        memory.watch(|| bench.poll(5_000 * n));
        bench.listen();
    }
    assert_eq!(memory, Memory::default(), "in {RARE_PATH_POLLS} polls");
    let counters = bench.worker.counters();
    assert_eq!(counters.metric(Metric::Opened), RARE_PATH_POLLS);
    assert_eq!(counters.dropped(DropReason::AccessDenied), RARE_PATH_POLLS);
    assert_eq!(counters.metric(Metric::Sealed), RARE_PATH_POLLS, "the ICMP errors");
}

#[test]
fn nat_mappings_and_waiting_for_ports_allocate_and_free_nothing() {
    let mut bench = Bench::new(Handoff::mesh(1).remove(0));
    bench.install();
    let (mut tables, mut memory) = (tables(&parameters(SPI)), Memory::default());
    let (address, target) = (tables.inside, Ipv4Addr::new(192, 0, 2, 11));
    for entry in tables.targets.by_id.values_mut() {
        entry.delivery = TargetDelivery::Nat { next_hop: target };
    }
    let peer = NatPeer {
        holder: 1,
        address: Some(address),
        previous: None,
        source_nat: false,
        is_site: false,
    };
    tables.nat.set_peer(spi(SPI).into(), Some(peer));
    for n in 0..RARE_PATH_POLLS as u16 {
        // Each block arrives three packets late.
        if n % 64 == 3 {
            tables.nat.add_block(NatBlock { address, first_port: 1_024 + n - 3 }, 1);
        }
        tables.generation += 1;
        bench.controls.publisher.publish(Arc::new(tables.clone()));
        let arriving = bench.seal(&frame::udp_packet(CLIENT, n, COMMON, 80, b"hello"));
        bench.worker.port_mut(Side::Outside).deliver(&arriving);
        let reply = frame::udp_packet(target, 80, address, 1_024 + n - 64, b"hello");
        let reply = frame::ethernet_frame(INSIDE_MAC, OTHER_MAC, &reply);
        bench.worker.port_mut(Side::Inside).deliver(&reply);
        memory.watch(|| bench.poll(n.into()));
        bench.listen();
    }
    assert_eq!(memory, Memory::default(), "in {RARE_PATH_POLLS} polls");
    let counters = bench.worker.counters();
    assert_eq!(counters.metric(Metric::Opened), RARE_PATH_POLLS);
    assert_eq!(counters.metric(Metric::Sealed), RARE_PATH_POLLS - 64);
}

/// The number of heap allocations and deallocations.
#[derive(Debug, Default, PartialEq, Eq)]
struct Memory {
    allocated: u64,
    freed: i128,
}

impl Memory {
    fn watch(&mut self, poll: impl FnOnce()) {
        let counted = measure(poll);
        self.allocated += counted.count_total;
        self.freed += i128::from(counted.count_total) - i128::from(counted.count_current);
    }
}

/// A worker, one SA pair, and the controller's ends of the worker's channels.
struct Bench {
    worker: Worker<PoolPort>,
    controls: Controls,
    peer: OutboundSa,
    /// Test frames from a target (backend server): to the client over IPv4 and IPv6, to an address
    /// without a policy, and with a TTL of 1.
    replies: [Vec<u8>; 4],
    heard: u64,
}

impl Bench {
    /// Returns a test worker without SAs.
    fn new(handoff: Handoff<PoolBuf>) -> Self {
        let parameters = parameters(SPI);
        let (outside, inside) = (PoolPort::new(OUTSIDE_MAC), PoolPort::new(INSIDE_MAC));
        let limits = WorkerLimits { sas: 64, flows: 1 << 18, ..WorkerLimits::default() };
        let (parts, mut controls) =
            WorkerParts::single_worker(outside, inside, Box::new(Engine), limits);
        let parts = WorkerParts { handoff, ..parts };
        controls.lease.set(Nanos::MAX);
        controls.publisher.publish(Arc::new(tables(&parameters)));
        let reply = |to, ttl| {
            let mut packet = frame::udp_packet(COMMON, 80, to, 4000, b"it is me");
            ipv4::set_ttl(&mut packet, ttl);
            frame::ethernet_frame(INSIDE_MAC, OTHER_MAC, &packet)
        };
        let reply_v6 = frame::udp_packet_v6(OWN_V6.service, 80, CLIENT_V6, 4000, b"it is me");
        let reply_v6 = frame::ethernet_frame(INSIDE_MAC, OTHER_MAC, &reply_v6);
        Self {
            worker: Worker::new(parts),
            controls,
            peer: OutboundSa::new(&parameters, SequenceRange::new(1, u64::from(u32::MAX))),
            replies: [reply(CLIENT, 64), reply_v6, reply(UNROUTED_ADDRESS, 64), reply(CLIENT, 1)],
            heard: 0,
        }
    }

    /// Installs the allocation test's main SA pair on the worker.
    fn install(&mut self) {
        self.queue_install(SPI);
        self.poll(0);
    }

    fn queue_install(&mut self, spi: u32) {
        let parameters = parameters(spi);
        let sa = Box::new(OutboundSa::new(&parameters, SequenceRange::new(1, 4 * STEP)));
        self.order(WorkerCommand::InstallOutbound { id: parameters.inbound_spi, sa });
        let sa = Box::new(InboundSa::new(&parameters, 0, 4 * STEP));
        self.order(WorkerCommand::InstallInbound(sa));
    }

    fn poll(&mut self, n: u64) {
        self.worker.poll(Nanos::from_us(1_000_000 + 10 * n));
    }

    fn order(&mut self, command: WorkerCommand) {
        self.controls.commands.push(command).expect("the ring has room");
    }

    /// Encrypts `packet` and returns the ESP frame that the test's IPsec peer would send.
    fn seal(&mut self, packet: &[u8]) -> Vec<u8> {
        let mut buf = HeapBuf::from_frame(packet);
        let is_v6 = packet.first().is_some_and(|first| first >> 4 == 6);
        let sealed = if is_v6 { self.peer.seal_v6(&mut buf) } else { self.peer.seal(&mut buf) };
        sealed.expect("the range is large");
        let header = ipv4::Repr::new(PEER, COMMON, ipv4::PROTOCOL_ESP, 0);
        let packet = frame::ipv4_packet(&header, buf.bytes());
        frame::ethernet_frame(OUTSIDE_MAC, OTHER_MAC, &packet)
    }

    /// Queues the test packets for the worker's poll number `n`: an IPv4 packet of a new or known
    /// flow and its replay, an IPv6 packet, occasionally a packet whose TTL expires, and four
    /// packets from a target.
    fn provide(&mut self, n: u64) {
        let port = 1_000 + (n % 5_000) as u16;
        let mut packet = frame::udp_packet(CLIENT, port, COMMON, 80, b"hello");
        let arriving = self.seal(&packet);
        let outside = self.worker.port_mut(Side::Outside);
        outside.deliver(&arriving);
        outside.deliver(&arriving);
        let arriving = self.seal(&frame::udp_packet_v6(CLIENT_V6, port, OWN_V6.service, 80, b"v6"));
        self.worker.port_mut(Side::Outside).deliver(&arriving);
        if n.is_multiple_of(REPORT_STEP) {
            ipv4::set_ttl(&mut packet, 1);
            let expired = self.seal(&packet);
            self.worker.port_mut(Side::Outside).deliver(&expired);
        }
        for reply in &self.replies {
            self.worker.port_mut(Side::Inside).deliver(reply);
        }
        if n.is_multiple_of(STEP) {
            let spi = spi(SPI);
            // Each poll uses two sequence numbers in each direction.
            let range = SequenceRange::new(2 * n + STEP, 2 * n + 4 * STEP);
            self.order(WorkerCommand::Grant { id: spi, range });
            self.order(WorkerCommand::Allow(
                spi,
                Allowance { last: 2 * n + 4 * STEP, report_at: 2 * n + STEP },
            ));
        }
    }

    /// Queues every worker command that carries heap memory, and the commands that make the worker
    /// return memory to the controller.
    fn queue_all_commands(&mut self, n: u64) {
        let packet = frame::udp_packet(CLIENT, 4000, COMMON, 80, b"");
        let flow = Flow::V4(FlowKey::parse(&packet).expect("a datagram"));
        let sas = Box::new([SaInfo::of(spi(SPI))]);
        self.order(WorkerCommand::list_flows(n, 0));
        self.order(WorkerCommand::explain(n, flow));
        self.order(WorkerCommand::CountSas { request_id: n, sas });
        let frame = self.replies[0].as_slice().into();
        self.order(WorkerCommand::Transmit { side: Side::Inside, frame });
        // Every second SA pair is replaced instead of removed.
        self.queue_install(OTHER_SPI);
        if n.is_multiple_of(2) {
            self.order(WorkerCommand::RemoveInbound(spi(OTHER_SPI)));
            self.order(WorkerCommand::RemoveOutbound(spi(OTHER_SPI)));
        }
        let looks_on = !n.is_multiple_of(3);
        let tap = looks_on.then(|| Box::new(tap(CaptureFilter::default(), 128, 32).0));
        self.order(WorkerCommand::Capture(tap));
    }

    /// Queues a fragmented ESP packet, an inner packet whose fragments are encrypted separately and
    /// arrive in reverse order, and a packet from a target that exceeds the tunnel MTU.
    fn provide_fragments(&mut self) {
        let packet = frame::udp_packet(CLIENT, 4000, COMMON, 80, &[1; 600]);
        let whole = self.seal(&packet);
        let within = cut(&packet).into_iter().rev().map(|piece| self.seal(&piece)).collect();
        let around: Vec<_> = cut(whole.get(ethernet::HEADER_LEN..).expect("a packet"))
            .iter()
            .map(|piece| frame::ethernet_frame(OUTSIDE_MAC, OTHER_MAC, piece))
            .collect();
        for frame in [around, within].iter().flatten() {
            self.worker.port_mut(Side::Outside).deliver(frame);
        }
        let long = frame::udp_packet(COMMON, 80, CLIENT, 4000, &[1; 1_460]);
        let long = frame::ethernet_frame(INSIDE_MAC, OTHER_MAC, &long);
        self.worker.port_mut(Side::Inside).deliver(&long);
    }

    fn listen(&mut self) {
        while self.controls.events.pop().is_some() {
            self.heard += 1;
        }
    }
}

fn spi(spi: u32) -> Spi {
    Spi::new(spi).expect("not reserved")
}

/// Splits the IPv4 packet `packet` into fragments of at most 400 bytes.
fn cut(packet: &[u8]) -> Vec<Vec<u8>> {
    let packet = ipv4::View::parse(packet).expect("a packet");
    let emit = |piece: fragment::FragmentRef<'_>| {
        let mut bytes = vec![0; piece.buffer_len()];
        piece.emit(&mut bytes).expect("there is room");
        bytes
    };
    fragment::Fragments::of(&packet, 400).expect("it may be cut").map(emit).collect()
}

fn parameters(inbound_spi: u32) -> ChildSaParameters {
    let key = || SaKey::new(AeadAlgorithm::Aes128Gcm16, &[7; 20]).expect("the right length");
    let spi = spi(inbound_spi);
    ChildSaParameters {
        inbound_spi: spi,
        outbound_spi: spi,
        inbound_key: key(),
        outbound_key: key(),
        esn: false,
        window_packets: 1024,
        local: COMMON.into(),
        remote: PEER.into(),
        encapsulation: Encapsulation::Esp,
        mode: Mode::Tunnel,
        selectors: Selectors {
            local: vec![TrafficSelector::host(COMMON), host_v6(OWN_V6.service)],
            remote: vec![TrafficSelector::host(CLIENT), host_v6(CLIENT_V6)],
        },
        connection: "test".to_owned(),
    }
}

fn host_v6(address: Ipv6Addr) -> TrafficSelector {
    TrafficSelector::any_of(AddressRange::only(address.into()))
}

fn tables(parameters: &ChildSaParameters) -> Tables {
    let inside = (Ipv4Addr::new(192, 0, 2, 100), INSIDE_MAC);
    let target = (Ipv4Addr::new(192, 0, 2, 11), OTHER_MAC);
    let tables = Tables::single_tunnel(parameters, OUTSIDE_MAC, inside, OTHER_MAC, target);
    Tables { flow_seed: 42, v6: Some(OWN_V6), ..tables }
}

/// A network port for tests, with its own buffer pool, like a NIC. Sent and dropped buffers return
/// to the pool.
struct PoolPort {
    mac: MacAddr,
    pool: Arc<ArrayQueue<HeapBuf>>,
    received: ArrayVec<PoolBuf, BURST>,
}

impl PoolPort {
    fn new(mac: MacAddr) -> Self {
        let pool = ArrayQueue::new(BURST);
        while pool.push(HeapBuf::zeroed(ROOM)).is_ok() {}
        Self { mac, pool: Arc::new(pool), received: ArrayVec::new() }
    }

    fn deliver(&mut self, frame: &[u8]) {
        let buf = self.take(frame).expect("no buffer is lost");
        self.received.push(buf);
    }

    fn take(&self, frame: &[u8]) -> Option<PoolBuf> {
        let mut buf = self.pool.pop()?;
        buf.refill(frame);
        Some(PoolBuf { buf: Some(buf), pool: Arc::clone(&self.pool) })
    }
}

impl Port for PoolPort {
    type Buf = PoolBuf;

    fn rx(&mut self, into: &mut ArrayVec<PoolBuf, BURST>) -> usize {
        let received = self.received.len();
        into.extend(self.received.drain(..));
        received
    }

    fn tx(&mut self, from: &mut ArrayVec<PoolBuf, BURST>) -> usize {
        let sent = from.len();
        from.clear();
        sent
    }

    fn alloc(&mut self, len: usize) -> Option<PoolBuf> {
        self.take([0; ROOM].get(..len)?)
    }

    fn mac(&self) -> MacAddr {
        self.mac
    }

    fn mtu(&self) -> u16 {
        1500
    }
}

/// A buffer that goes back to its pool when it is dropped.
struct PoolBuf {
    buf: Option<HeapBuf>,
    pool: Arc<ArrayQueue<HeapBuf>>,
}

impl Drop for PoolBuf {
    fn drop(&mut self) {
        if let Some(buf) = self.buf.take() {
            self.pool.push(buf).expect("it came from there");
        }
    }
}

impl PoolBuf {
    fn held(&self) -> &HeapBuf {
        self.buf.as_ref().expect("held until it is dropped")
    }

    fn held_mut(&mut self) -> &mut HeapBuf {
        self.buf.as_mut().expect("held until it is dropped")
    }
}

impl PacketBuf for PoolBuf {
    fn bytes(&self) -> &[u8] {
        self.held().bytes()
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        self.held_mut().bytes_mut()
    }

    fn headroom(&self) -> usize {
        self.held().headroom()
    }

    fn tailroom(&self) -> usize {
        self.held().tailroom()
    }

    fn reframe(&mut self, start: usize, len: usize) -> Result<&mut [u8], NoRoom> {
        self.held_mut().reframe(start, len)
    }
}
