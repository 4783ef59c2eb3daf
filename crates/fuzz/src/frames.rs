use crate::input::Input;
use crate::traffic::{self, CLIENT, COMMON, PEER, TARGET};
use holdfast::agent::coalesce::Writes;
use holdfast::daemon::api::parse_capture;
use holdfast_api::CaptureRequest;
use holdfast_crypto::{AeadAlgorithm, AeadKey, Portable};
use holdfast_datapath::{
    MarkKey, Tables, Tap, Worker, WorkerCommand, WorkerLimits, WorkerParts, open_mark,
};
use holdfast_ipsec::{
    ChildSaParameters, Encapsulation, InboundSa, Mode, OutboundSa, SaKey, Selectors, SequenceRange,
    Spi, TrafficSelector,
};
use holdfast_packet::virtio::{Merged, Offload};
use holdfast_packet::{
    HeapBuf, MacAddr, MemoryPort, Nanos, PacketBuf, Side, ethernet, frame, gue, ipv4, offload, vlan,
};
use std::net::Ipv4Addr;
use std::sync::Arc;

const OUTSIDE_MAC: MacAddr = MacAddr([2, 0, 0, 0, 1, 1]);
const INSIDE_MAC: MacAddr = MacAddr([2, 0, 0, 0, 1, 2]);
const PEER_MAC: MacAddr = MacAddr([2, 0, 0, 0, 2, 1]);
const TARGET_MAC: MacAddr = MacAddr([2, 0, 0, 0, 3, 1]);
const SPI: u32 = 0x1000;
const SECRET: [u8; 20] = [7; 20];

/// Delivers frames to both ports of an active node's datapath worker that has one SA and one
/// backend. Checks that only ESP and the gateway's own messages leave through the outside port.
pub(crate) fn frames(bytes: &[u8]) {
    deliver(Input::new(bytes), owner(None));
}

/// Delivers frames like [`frames`] while a capture filter, which parses them too, is active.
pub(crate) fn capture(bytes: &[u8]) {
    const SLOTS: usize = 64;
    let mut input = Input::new(bytes);
    let request = CaptureRequest {
        side: input.pick(&["", "", "outside", "inside"]).to_owned(),
        host: match input.pick(&["", "", "10.77.0.10", "fd77::"]) {
            "" => String::new(),
            address => format!("{address}/{}", input.byte()),
        },
        arp: input.one_in(8),
        protocol: input.one_in(2).then(|| input.pick(&[1, 6, 17, 50, 58])),
        port: input.one_in(2).then(|| input.pick(&[7, 500, 4_500])),
        spi: input.one_in(4).then_some(SPI),
        dropped: input.one_in(4),
        snap_len: input.number() as u32,
        ..CaptureRequest::default()
    };
    let Ok(params) = parse_capture(&request) else { return };
    let (tap, reader) = holdfast_datapath::tap(params.filter, params.snap_len, SLOTS);
    deliver(input, owner(Some(Box::new(tap))));
    while let Some(length) = reader.next(|copy| copy.bytes().len()) {
        assert!(length <= params.snap_len);
    }
}

fn deliver(mut input: Input<'_>, mut worker: Worker<MemoryPort>) {
    let mut now = Nanos::from_secs(1);
    let mut sequence = 0;
    while !input.has_ended() {
        let (side, pause) = (input.pick(&[Side::Outside, Side::Inside]), input.byte());
        let bytes = match side {
            Side::Outside if !input.one_in(4) => {
                sequence += 1;
                let number = if input.one_in(8) { input.number() as u32 } else { sequence };
                let esp = authentic(number, &plaintext(&mut input));
                let header = ipv4::Repr::new(PEER, COMMON, ipv4::PROTOCOL_ESP, 0);
                frame::ethernet_frame(OUTSIDE_MAC, PEER_MAC, &frame::ipv4_packet(&header, &esp))
            }
            Side::Outside => traffic::frame(&mut input, OUTSIDE_MAC, PEER_MAC, [PEER, COMMON]),
            Side::Inside => traffic::frame(&mut input, INSIDE_MAC, TARGET_MAC, [COMMON, CLIENT]),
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

/// Returns an inner packet with its ESP trailer.
fn plaintext(input: &mut Input<'_>) -> Vec<u8> {
    let mut text = traffic::packet(input, [CLIENT, COMMON]);
    let (padding, next) = ((6 - text.len() % 4) as u8, gue::Inner::of(&text) as u8);
    let trailer = Vec::from_iter((1..=padding).chain([padding, next]));
    text.extend(if input.one_in(8) { input.vary(&trailer) } else { trailer });
    text
}

/// Passes a frame through the code between the kernel and Holdfast: VLAN tags, checksums and the
/// splitting of merged frames on a member, and then GUE and the joining of segments on a target.
pub(crate) fn offloads(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let frame = traffic::frame(&mut input, INSIDE_MAC, TARGET_MAC, [CLIENT, COMMON]);
    let mut buffer = HeapBuf::from_frame(&frame);
    vlan::untag(&mut buffer);
    let mut frame = buffer.bytes().to_vec();
    let (kind, [flags, size, start, at]) = (input.pick(&[0, 1, 4, 5]), input.array());
    let header = Offload::parse(&[flags, kind, 0, 0, size, 0, start, 0, at, 0]);
    let mut frames = Vec::new();
    for rest in std::iter::successors(Merged::parse(header, &frame), Merged::advanced).take(100) {
        let mut next = vec![0; rest.next_len()];
        rest.write_next(&frame, &mut next);
        frames.push(if input.one_in(8) { input.vary(&next) } else { next });
    }
    header.finish_checksum(&mut frame);
    offload::finish_checksum(frame.get_mut(ethernet::HEADER_LEN..).unwrap_or_default());
    frames.push(frame);

    let key = MarkKey::new(&[7; 16]).expect("the right length");
    let (mut writes, mut accepted) = (Writes::with_capacity(frames.len()), 0);
    for packet in frames.iter().map(|it| it.get(ethernet::HEADER_LEN..).unwrap_or_default()) {
        let mark = gue::Repr { epoch: 1, tag: key.tag(1, packet), inner: gue::Inner::of(packet) };
        let datagram = [&input.vary(&mark.bytes())[..], packet].concat();
        if open_mark(&datagram, 1, &key) == Ok(packet) {
            writes.push(packet);
            accepted += 1;
        }
    }
    assert_eq!(writes.write_to(&mut std::io::sink()), (accepted, 0));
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
            remote: vec![TrafficSelector::prefix(CLIENT, 16)],
        },
        connection: "fuzzer".to_owned(),
    }
}

/// Returns a datapath worker that holds the ownership lease and is configured with one tunnel.
fn owner(tap: Option<Box<Tap>>) -> Worker<MemoryPort> {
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
        WorkerCommand::Capture(tap),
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
