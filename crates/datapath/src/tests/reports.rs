//! Traffic that the replay windows and NATs of other products have mishandled according to public bug
//! reports.

use super::bench::*;
use super::many_to_one;
use super::source_nat::*;
use crate::{DropReason, NatBlock, TargetDelivery, WorkerEvent};
use holdfast_ipsec::{ChildSaParameters, Encapsulation, OutboundSa, SequenceRange};
use holdfast_packet::checksum::{Sum, checksum};
use holdfast_packet::ipv4::{self, PROTOCOL_TCP, PROTOCOL_UDP};
use holdfast_packet::tcp::FLAG_ACK;
use holdfast_packet::{BURST, HeapBuf, PacketBuf, frame};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// A worker with one SA, and the set of numbers that its replay window should have accepted.
struct Window {
    bench: Bench,
    /// The SA as the peer sends on it.
    sender: ChildSaParameters,
    accepted: BTreeSet<u64>,
}

impl Window {
    /// Returns a window of `packets` that has not seen any number above `floor`.
    fn new(packets: u64, floor: u64) -> Self {
        let plain = parameters(0, Encapsulation::Esp);
        let mut sa = ChildSaParameters { window_packets: packets as u32, esn: true, ..plain };
        let mut bench = Bench::with_sas(&sa);
        bench.install_inbound(&sa, floor, floor + HORIZON);
        bench.poll();
        sa.outbound_spi = sa.inbound_spi;
        std::mem::swap(&mut sa.selectors.local, &mut sa.selectors.remote);
        Self { bench, sender: sa, accepted: BTreeSet::new() }
    }

    fn seal(&self, number: u64) -> Vec<u8> {
        let inner = frame::udp_packet(CLIENT, 7, COMMON, 80, &number.to_be_bytes());
        let mut buf = HeapBuf::from_frame(&inner);
        let mut sa = OutboundSa::new(&self.sender, SequenceRange::new(number, number + 1));
        sa.seal(&mut buf).unwrap();
        self.bench.peer.frame(buf.bytes())
    }

    /// Sends packets with these sequence numbers in full bursts. Asserts that exactly those pass that
    /// are new and not too old, and returns how many they are.
    #[track_caller]
    fn offer(&mut self, numbers: impl IntoIterator<Item = u64>) -> usize {
        let (size, before) = (u64::from(self.sender.window_packets), self.accepted.len());
        for burst in Vec::from_iter(numbers).chunks(BURST) {
            let frames: Vec<_> = burst.iter().map(|it| self.seal(*it)).collect();
            let number = |it: &Vec<u8>| u64::from_be_bytes(*packet_of(it).last_chunk().unwrap());
            let passed: Vec<_> = self.bench.inbound(&frames).iter().map(number).collect();
            let mut expected = burst.to_vec();
            expected.retain(|it| {
                self.accepted.last().is_none_or(|edge| it + size > *edge)
                    && self.accepted.insert(*it)
            });
            assert_eq!(passed, expected, "a window of {size} got {burst:?}");
        }
        self.accepted.len() - before
    }
}

/// A jump by exactly the window's size left old bits set, so new packets counted as duplicates:
/// <https://github.com/matter-js/matter.js/pull/3846>.
#[test]
fn jump_of_the_replay_window_frees_the_skipped_numbers_and_no_others() {
    // The ring of the larger window has a spare block, and spans 256 numbers.
    for (size, edge) in [(64, 127), (64, 128), (192, 319), (192, 320)] {
        for jump in [size - 1, size, size + 1, 256, 320, 4_096] {
            let (mut window, top) = (Window::new(size, 0), edge + jump);
            window.offer((1..=edge).chain([top]));
            assert_eq!(window.offer(top - size..=top) as u64, jump.min(size) - 1);
        }
    }
}

/// Late packets within the window were refused, because of a wrong bit position or a wrong size:
/// <https://github.com/obgm/libcoap/issues/1939> and
/// <https://github.com/smartalock/wireguard-lwip/issues/4>.
#[test]
fn late_packet_passes_once_from_either_end_of_a_block_until_it_leaves_the_replay_window() {
    for (size, late) in [64, 128].into_iter().flat_map(|it| [63, 64, 65].map(|late| (it, late))) {
        for delay in [1, 2, 63, 64, size - 1, size] {
            let mut window = Window::new(size, 0);
            window.offer((1..=late + delay).filter(|it| *it != late));
            assert_eq!(window.offer([late - 1, late, late, late + 1]), usize::from(delay < size));
            assert_eq!(window.offer([late]), 0);
        }
    }
}

/// The window was updated wrongly if the counter wrapped between a packet and the newest one:
/// <https://github.com/webrtc-rs/webrtc/pull/681>.
#[test]
fn late_packets_pass_once_from_both_sides_of_the_wrap_of_extended_sequence_numbers() {
    const WRAP: u64 = 1 << 32;
    for top in [WRAP - 1, WRAP, WRAP + 1, WRAP + 63, WRAP + 64, WRAP + 126] {
        let mut window = Window::new(128, WRAP - 300);
        window.offer((WRAP - 299..WRAP - 1).step_by(3).chain([top]));
        assert!(window.offer((top - 130..=top).rev()) > 64);
        assert_eq!(window.offer(top - 130..=top + 70), 70);
    }
}

/// The source and the destination of a packet.
type Ends = (End, End);

const SERVER: End = (Ipv4Addr::new(203, 0, 113, 7), 443);
const FLOWS: u32 = 8;

fn packet(protocol: u8, (from, to): Ends, payload: &[u8]) -> Vec<u8> {
    if protocol == PROTOCOL_UDP {
        return frame::udp_packet(from.0, from.1, to.0, to.1, payload);
    }
    let mut segment = [&tcp(from, to, FLAG_ACK)[ipv4::HEADER_LEN..], payload].concat();
    segment[16..18].fill(0);
    let sum =
        Sum::new().with_pseudo_header(from.0, to.0, protocol, segment.len() as u16).with(&segment);
    segment[16..18].copy_from_slice(&sum.finish().to_be_bytes());
    frame::ipv4_packet(&ipv4::Repr::new(from.0, to.0, protocol, 0), &segment)
}

fn with_header(packet: &[u8], edit: impl FnOnce(&mut ipv4::Repr)) -> Vec<u8> {
    let view = ipv4::View::parse(packet).unwrap();
    let mut header = ipv4::Repr::of(&view);
    edit(&mut header);
    frame::ipv4_packet(&header, view.payload())
}

/// Adds an experimental IP option that has `port` where a plain packet has its destination port.
fn with_option(packet: &[u8], port: u16) -> Vec<u8> {
    let (header, payload) = packet.split_at(ipv4::HEADER_LEN);
    let mut header = [header, &[30, 4], &port.to_be_bytes()].concat();
    header[0] += 1;
    header[2..4].copy_from_slice(&(packet.len() as u16 + 4).to_be_bytes());
    header[10..12].fill(0);
    let sum = checksum(&header);
    header[10..12].copy_from_slice(&sum.to_be_bytes());
    [header.as_slice(), payload].concat()
}

#[derive(Debug, Clone, Copy)]
enum Nat {
    Source,
    Delivery,
    ManyToOne,
}

const NATS: [Nat; 3] = [Nat::Source, Nat::Delivery, Nat::ManyToOne];

/// One direction through a NAT.
struct Path {
    bench: Bench,
    is_from_peer: bool,
    /// The ends of each flow before and after its translation.
    flows: Vec<(Ends, Ends)>,
}

impl Path {
    /// Opens [`FLOWS`] flows from hosts that use the same port, in one burst with `copies` packets of
    /// each. Asserts that all packets of a flow get the same translation.
    fn open(nat: Nat, protocol: u8, copies: usize) -> Self {
        let (bench, first, to, receiver) = match nat {
            Nat::Source => (Bench::with_source_nat(), CLIENT, SERVER, SERVER),
            Nat::Delivery => {
                let mut bench = Bench::with_source_nat();
                bench.tables.targets = targets(&[1]);
                for target in bench.tables.targets.by_id.values_mut() {
                    target.delivery = TargetDelivery::Nat { next_hop: ROUTER };
                }
                bench.publish();
                (bench, CLIENT, (COMMON, 80), (target_address(1), 80))
            }
            Nat::ManyToOne => {
                let (mut bench, _) = many_to_one::partners(None);
                bench.grant(many_to_one::BLOCK, 0);
                (bench, many_to_one::HOST.0, many_to_one::PARTNER, ALICE)
            }
        };
        let is_from_peer = !matches!(nat, Nat::ManyToOne);
        let mut path = Self { bench, is_from_peer, flows: Vec::new() };
        let ends = |n: u32| ((Ipv4Addr::from_bits(first.to_bits() + n), 5_000), to);
        let round: Vec<_> = (0..FLOWS).map(|n| packet(protocol, ends(n), &[n as u8])).collect();
        let sent = path.send(&vec![round; copies].concat());
        for n in 0..FLOWS {
            let own = Vec::from_iter(sent.iter().filter(|it| it.last() == Some(&(n as u8))));
            let after = (source(own[0]), receiver);
            assert_eq!(
                own,
                vec![&with_ttl_decremented(&packet(protocol, after, &[n as u8])); copies]
            );
            path.flows.push((ends(n), after));
        }
        path
    }

    /// Returns the path of the replies.
    fn back(self) -> Self {
        let swap = |(from, to): Ends| (to, from);
        let flows =
            self.flows.iter().map(|(before, after)| (swap(*after), swap(*before))).collect();
        Self { bench: self.bench, is_from_peer: !self.is_from_peer, flows }
    }

    /// Returns both directions of each kind of NAT.
    fn all(protocol: u8) -> impl Iterator<Item = Self> {
        let open = move |nat| Self::open(nat, protocol, 1);
        NATS.into_iter().flat_map(move |nat| [open(nat), open(nat).back()])
    }

    fn send(&mut self, burst: &[Vec<u8>]) -> Vec<Vec<u8>> {
        assert!(burst.len() <= BURST);
        if self.is_from_peer { self.bench.upload(burst) } else { self.bench.download(burst) }
    }

    /// Sends a packet of each flow in one burst, and asserts that each arrives as if it had been built
    /// with the translated ends. `build` gets the number of the flow and the ends.
    #[track_caller]
    fn assert_translates(&mut self, build: impl Fn(usize, Ends) -> Vec<u8>) {
        let flows = self.flows.iter().enumerate();
        let (burst, expected): (Vec<_>, Vec<_>) =
            flows.map(|(n, it)| (build(n, it.0), with_ttl_decremented(&build(n, it.1)))).unzip();
        assert_eq!(self.send(&burst), expected, "{:?}, {:?}", self.flows[0], self.bench.drops());
    }
}

/// NAT turned the zero of a UDP packet without a checksum into a wrong checksum:
/// <https://github.com/OpenVPN/openvpn/issues/1037> and <https://github.com/google/gvisor/pull/13526>.
#[test]
fn every_nat_keeps_an_absent_udp_checksum_in_both_directions() {
    let unchecked = |ends| {
        let mut packet = packet(PROTOCOL_UDP, ends, b"unchecked");
        packet[26..28].fill(0);
        packet
    };
    for mut path in Path::all(PROTOCOL_UDP) {
        path.assert_translates(|_, ends| unchecked(ends));
        path.assert_translates(|_, ends| with_option(&unchecked(ends), 0));
    }
}

/// An updated UDP checksum of zero was not sent as 0xffff, and a sum lost its second carry:
/// <https://github.com/OpenVPN/openvpn/pull/1038> and
/// <https://github.com/tinyos/tinyos-main/issues/111>.
#[test]
fn every_nat_updates_checksums_from_and_to_the_values_around_zero() {
    for (protocol, checksum_at) in [(PROTOCOL_UDP, 26), (PROTOCOL_TCP, 36)] {
        for mut path in Path::all(protocol) {
            let (before, after): (Vec<_>, Vec<_>) = path.flows.iter().copied().unzip();
            for (side, offset) in (-2..=2).flat_map(|it| [(&before, it), (&after, it)]) {
                path.assert_translates(|n, ends| {
                    // A checksum becomes zero if its value is put into a word that was zero.
                    let blank = packet(protocol, side[n], &[0; 2]);
                    let word = |at: usize| {
                        u16::from_be_bytes([blank[at], blank[at + 1]]).wrapping_add_signed(offset)
                    };
                    let packet = packet(protocol, ends, &word(checksum_at).to_be_bytes());
                    with_header(&packet, |it| it.identification = word(10))
                });
            }
        }
    }
}

/// NAT looked for the ports in the IP options of a packet, or of the packet that an ICMP error quotes:
/// <https://github.com/overdrive-sh/overdrive/pull/162> and
/// <https://github.com/google/gvisor/issues/6765>.
#[test]
fn ip_option_that_looks_like_the_port_of_another_flow_misleads_no_nat() {
    for protocol in [PROTOCOL_UDP, PROTOCOL_TCP] {
        for mut path in Path::all(protocol) {
            let ((_, (_, decoy)), _) = path.flows[0];
            let build = |ends| with_option(&packet(protocol, ends, b"options"), decoy);
            path.assert_translates(|_, ends| build(ends));
            path.assert_translates(|_, (from, to)| error(from.0, &build((to, from))));
        }
    }
}

/// The Ethernet padding of short packets was counted as payload, which spoiled their checksums:
/// <https://github.com/githedgehog/dataplane/pull/1778>.
#[test]
fn ethernet_padding_reaches_neither_the_checksum_nor_the_tunnel_through_any_nat() {
    for protocol in [PROTOCOL_UDP, PROTOCOL_TCP] {
        for mut path in Path::all(protocol).filter(|it| !it.is_from_peer) {
            let (before, after) = path.flows[0];
            for payload in [&b""[..], b"odd"] {
                let bare = packet(protocol, before, payload);
                let padded = [bare.as_slice(), &[0xa5; 40]].concat();
                let sent = path.bench.outbound(&[bare, padded]);
                assert_eq!(sent[0].len(), sent[1].len());
                let opened = path.bench.peer.open(&sent[1]).unwrap();
                assert_eq!([opened], only(&packet(protocol, after, payload)));
            }
        }
    }
}

/// The first burst of a flow created its NAT entry repeatedly, and two flows got the same port:
/// <https://github.com/contiv/ofnet/pull/34> and <https://github.com/google/gvisor/issues/5773>.
#[test]
fn flows_that_begin_in_one_burst_get_one_nat_port_each() {
    for (nat, protocol) in NATS.into_iter().flat_map(|it| [(it, PROTOCOL_UDP), (it, PROTOCOL_TCP)])
    {
        let path = Path::open(nat, protocol, 8);
        let seen: BTreeSet<End> = path.flows.iter().map(|(_, (from, _))| *from).collect();
        let usage = path.bench.tables.nat.usage(0, seen.first().unwrap().0);
        assert_eq!((seen.len() as u32, usage.used), (FLOWS, FLOWS), "{nat:?}");
        path.back().assert_translates(|n, ends| packet(protocol, ends, &[n as u8]));
    }
}

/// A reply was translated by another NAT entry than its request:
/// <https://github.com/FDio/vpp/issues/2749>.
#[test]
fn packets_keep_their_nat_entries_among_others_that_are_dropped_cut_or_reassembled() {
    let short = |n: usize, ends| packet(PROTOCOL_TCP, ends, &[n as u8]);
    for mut path in Path::all(PROTOCOL_TCP) {
        let (other, _) = path.flows.pop().unwrap();
        let long = packet(PROTOCOL_TCP, other, &[7; 1_460]);
        let disturbances = [
            vec![with_header(&long, |it| it.ttl = 1)],
            vec![unfragmentable(&long)],
            cut(&long, 600),
            vec![with_option(&short(0, other), 0)],
            vec![udp(SERVER, (INSIDE, 9))],
            vec![long],
        ];
        for first in 0..disturbances.len() {
            let (mut burst, mut expected) = (Vec::new(), Vec::new());
            for (n, (before, after)) in path.flows.iter().enumerate() {
                burst.extend_from_slice(&disturbances[(first + n) % disturbances.len()]);
                burst.push(short(n, *before));
                expected.push(with_ttl_decremented(&short(n, *after)));
            }
            let mut sent = path.send(&burst);
            sent.retain(|it| it.len() == expected[0].len());
            assert_eq!(sent, expected);
        }
    }
}

/// A NAT failed to find its last free ports, and one stopped forwarding when it probably had none left:
/// <https://github.com/cilium/cilium/issues/34088> and <https://github.com/NetSys/bess/issues/238>.
#[test]
fn source_nat_asks_for_ports_at_half_use_serves_its_flows_when_full_and_finds_a_freed_port() {
    let mut bench = Bench::with_source_nat();
    bench.grant(NatBlock { address: INSIDE, first_port: 4_096 }, 0);
    let from = |port: u16| udp((CLIENT, 5_000 + port), SERVER);
    let mut seen = Vec::new();
    for port in 0..128 {
        seen.push(bench.map(from(port)));
        let asks = bench.events().iter().any(|it| matches!(it, WorkerEvent::NatPortsLow { .. }));
        assert!(port > 64 || asks == (port == 64), "flow {port}");
    }
    assert_eq!(BTreeSet::from_iter(&seen).len(), 128);
    assert!(bench.upload(&[from(128)]).is_empty());
    bench.now = bench.now.plus_secs(1);
    bench.poll();
    assert_eq!(bench.drops(), [(DropReason::NatPortsExhausted, 1)].into());

    // The idle flow is in the block that filled up first.
    const IDLE: u16 = 17;
    bench.expire_at(0);
    for (port, seen) in (0..).zip(&seen).filter(|(port, _)| *port != IDLE) {
        assert_eq!(bench.map(from(port)), *seen);
    }
    bench.expire_at(301);
    assert_eq!(bench.map(from(128)), seen[usize::from(IDLE)]);
}
