use crate::input::Input;
use holdfast_crypto::{AeadAlgorithm, AeadKey, Portable};
use holdfast_datapath::{Tables, Worker, WorkerCommand, WorkerLimits, WorkerParts};
use holdfast_ipsec::{
    ChildSaParameters, Encapsulation, InboundSa, Mode, OutboundSa, SaKey, Selectors, SequenceRange,
    Spi, TrafficSelector,
};
use holdfast_packet::{MacAddr, MemoryPort, Nanos, Side, ethernet, frame, ipv4};
use std::net::Ipv4Addr;
use std::sync::Arc;

const COMMON: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
const PEER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 10);
const CLIENTS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 0);
const TARGET: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 11);
const OUTSIDE_MAC: MacAddr = MacAddr([2, 0, 0, 0, 1, 1]);
const INSIDE_MAC: MacAddr = MacAddr([2, 0, 0, 0, 1, 2]);
const PEER_MAC: MacAddr = MacAddr([2, 0, 0, 0, 2, 1]);
const TARGET_MAC: MacAddr = MacAddr([2, 0, 0, 0, 3, 1]);
const SPI: u32 = 0x1000;
const SECRET: [u8; 20] = [7; 20];

/// The way the fuzzer's bytes are turned into a frame.
enum Kind {
    /// The fuzzer's bytes are used as a whole Ethernet frame.
    Whole(Side),
    /// The fuzzer's bytes are used as an IPv4 packet from the IPsec peer or a backend.
    Packet(Side),
    /// The fuzzer's bytes are the plaintext of a correctly encrypted ESP packet, including its
    /// trailer.
    Text,
}

impl Kind {
    const fn of(choice: u8) -> Self {
        match choice % 8 {
            0 => Self::Whole(Side::Outside),
            1 => Self::Whole(Side::Inside),
            2 => Self::Packet(Side::Outside),
            3 | 4 => Self::Packet(Side::Inside),
            _ => Self::Text,
        }
    }
}

/// Delivers frames to both ports of an active node's datapath worker that has one SA and one
/// backend. Checks that only ESP and the gateway's own messages leave through the outside port.
pub fn frames(octets: &[u8]) {
    let mut input = Input::new(octets);
    let mut worker = owner();
    let mut now = Nanos::from_secs(1);
    let mut sequence = 0;
    while !input.has_ended() {
        let [choice, pause] = input.array();
        let octets = input.piece();
        let (side, bytes) = match Kind::of(choice) {
            Kind::Whole(side) => (side, octets.to_vec()),
            Kind::Packet(side) => (side, packet_from(side, octets)),
            Kind::Text => {
                sequence += 1;
                let esp = authentic(sequence, octets);
                let header = ipv4::Repr::new(PEER, COMMON, ipv4::PROTOCOL_ESP, 0);
                (Side::Outside, packet_from(Side::Outside, &frame::ipv4_packet(&header, &esp)))
            }
        };
        worker.port_mut(side).deliver(&bytes);
        now = now.plus_us(u64::from(pause).pow(3));
        worker.poll(now);
        for sent in worker.port_mut(Side::Outside).take_sent() {
            assert!(may_leave(&sent), "in clear: {sent:02x?}");
        }
        worker.port_mut(Side::Inside).take_sent();
    }
}

fn packet_from(side: Side, packet: &[u8]) -> Vec<u8> {
    match side {
        Side::Outside => frame::ethernet_frame(OUTSIDE_MAC, PEER_MAC, packet),
        Side::Inside => frame::ethernet_frame(INSIDE_MAC, TARGET_MAC, packet),
    }
}

/// Returns whether a frame may be sent: ARP, a reply to a health probe, or ESP or an error from the
/// cluster VIP.
fn may_leave(sent: &[u8]) -> bool {
    let Ok(link) = ethernet::View::parse(sent) else { return false };
    if link.ether_type() != ethernet::TYPE_IPV4 {
        return [ethernet::TYPE_ARP, holdfast_packet::probe::ETHER_TYPE]
            .contains(&link.ether_type());
    }
    ipv4::View::parse(link.payload()).is_ok_and(|packet| {
        packet.source() == COMMON
            && matches!(packet.protocol(), ipv4::PROTOCOL_ESP | ipv4::PROTOCOL_ICMP)
    })
}

/// Returns an ESP packet with arbitrary plaintext, encrypted with the SA's key (RFC 4303 section 2,
/// RFC 4106 section 4).
fn authentic(sequence: u32, text: &[u8]) -> Vec<u8> {
    let key = AeadKey::new(AeadAlgorithm::Aes128Gcm16, &SECRET[..16]).expect("16 bytes");
    let numbers = [SPI.to_be_bytes(), sequence.to_be_bytes()].concat();
    let iv = u64::from(sequence).to_be_bytes();
    let mut nonce = [7; 12];
    nonce[4..].copy_from_slice(&iv);
    let mut data = text.to_vec();
    // Pad to a multiple of four bytes, because a misaligned packet is dropped immediately.
    data.resize(data.len().next_multiple_of(4), 4);
    let tag = key.seal_one(&nonce, &numbers, &mut data).expect("short");
    [&numbers[..], &iv, &data, &tag].concat()
}

fn parameters() -> ChildSaParameters {
    let key = SaKey::new(AeadAlgorithm::Aes128Gcm16, &SECRET).expect("the right length");
    ChildSaParameters {
        inbound_spi: Spi::new(SPI).expect("above 255"),
        outbound_spi: Spi::new(SPI).expect("above 255"),
        inbound_key: key.clone(),
        outbound_key: key,
        esn: false,
        window_packets: 64,
        local: COMMON.into(),
        remote: PEER.into(),
        encapsulation: Encapsulation::Esp,
        mode: Mode::Tunnel,
        selectors: Selectors {
            local: vec![TrafficSelector::host(COMMON)],
            remote: vec![TrafficSelector::prefix(CLIENTS, 16)],
        },
        connection: "fuzzer".to_owned(),
    }
}

/// Returns a datapath worker that holds the ownership lease and is configured with one tunnel.
fn owner() -> Worker<MemoryPort> {
    const MTU: u16 = 1_500;
    let [outside, inside] = [OUTSIDE_MAC, INSIDE_MAC].map(|mac| MemoryPort::new(mac, MTU));
    let limits = WorkerLimits { sas: 8, flows: 64, ..WorkerLimits::default() };
    let (parts, mut controls) =
        WorkerParts::single_worker(outside, inside, Box::new(Portable), limits);
    controls.lease.set(Nanos::from_secs(1 << 30));
    let mut worker = Worker::new(parts);
    let parameters = parameters();
    let (id, range) = (parameters.inbound_spi, SequenceRange::new(1, 1 << 20));
    let inbound = Box::new(InboundSa::new(&parameters, 0, 1 << 20));
    let outbound = Box::new(OutboundSa::new(&parameters, range));
    for command in [
        WorkerCommand::InstallInbound(inbound),
        WorkerCommand::InstallOutbound { id, sa: outbound },
    ] {
        controls.commands.push(command).expect("there is room");
    }
    let inside = (Ipv4Addr::new(192, 0, 2, 100), INSIDE_MAC);
    let tables =
        Tables::single_tunnel(&parameters, OUTSIDE_MAC, inside, PEER_MAC, (TARGET, TARGET_MAC));
    controls.publisher.publish(Arc::new(tables));
    worker.poll(Nanos::from_ms(999));
    worker
}
