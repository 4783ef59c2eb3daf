//! The frames of one slice of the mixed benchmark, and the check of the sampled output.
//!
//! Only AES-GCM lets `switch.c` derive further ESP packets from a template cheaply. For the mix, the
//! harness therefore encrypts every packet before the slice, and the switch plays this *tape*.

use crate::Result;
use crate::case::{Direction, Size};
use crate::esp::Receivers;
use crate::mix::{Role, SERVICES, Workload};
use crate::nat::nat_addresses;
use crate::packet::{End, Packet, Seen};
use crate::rig::Source;
use crate::switch::Switch;
use holdfast_ipsec::{ChildSaParameters, OutboundSa, SequenceRange};
use holdfast_packet::{HeapBuf, MacAddr, PacketBuf, ethernet, frame, ipv4, ipv6, udp};
use holdfast_testbed::swarm::SWARM_MAC;
use holdfast_testbed::topology::{member_inside_mac, member_outside_mac, target_mac};
use std::collections::HashMap;
use std::net::IpAddr;

/// One in this many packets from peers opens a flow, which is 1% of both directions together.
const NEW_FLOW_EVERY: usize = 50;
/// One in this many packets from peers that use ECN arrives with a congestion mark.
const CONGESTED_EVERY: usize = 100;
/// The largest inner packet that fits into 1500 bytes with outer IPv6, UDP and AES-CBC.
const LENGTH_MAX_V6: usize = 1_400;

const FIRST_PORT: u16 = 32_768;
/// The first sequence numbers of the SAs are spread over this range. Otherwise all SAs would need
/// their grants in the same slice.
const STAGGER: usize = 64;
const TYPE_VLAN: [u8; 2] = [0x81, 0x00];
const TYPE_AT: usize = 12;

/// A flow of an emulated peer.
#[derive(Debug, Clone, Copy)]
struct Flow {
    service: usize,
    port: u16,
    /// The peer's end after source NAT, if the benchmark has seen it.
    translated: Option<End>,
}

/// An emulated peer's current SA and flow.
#[derive(Debug)]
struct Sender {
    sa: OutboundSa,
    flow: Flow,
    /// The first flow of a [`Role::User`], which gets all its replies. The gateway chooses the ports
    /// of later flows only while the tape is played.
    answered: Option<Flow>,
    /// Whether the flow has had a packet, by [`Direction`].
    has_sent: [bool; 2],
}

/// The source of a workload's traffic.
#[derive(Debug)]
pub(crate) struct Tape {
    workload: Workload,
    senders: HashMap<usize, Sender>,
    receivers: Receivers,
    /// The packets of the latest recording, by serial number.
    packets: Vec<Packet>,
    random: u64,
}

impl Tape {
    pub(crate) fn new(workload: Workload) -> Self {
        let (senders, receivers) = (HashMap::new(), Receivers::default());
        Self { workload, senders, receivers, packets: Vec::new(), random: 1 }
    }

    /// Returns a number below `end`. Lehmer's generator gives every build the same traffic.
    fn draw(&mut self, end: usize) -> usize {
        self.random = self.random * 48_271 % 0x7fff_ffff;
        self.random as usize % end
    }

    /// Gives the switch `frames` frames for each direction, spread randomly over the first `tunnels`
    /// tunnels. The peers in `rekeying` only receive, because their keys change during the slice.
    pub(crate) fn record(
        &mut self,
        switch: &Switch,
        tunnels: usize,
        frames: usize,
        rekeying: &[usize],
    ) -> Result {
        self.packets.clear();
        let mut recorders = [Direction::Decrypt, Direction::Encrypt].map(|it| switch.recorder(it));
        for _ in 0..frames {
            for direction in [Direction::Decrypt, Direction::Encrypt] {
                let mut peer = self.draw(tunnels);
                while !self.may_send(direction, peer, tunnels, rekeying) {
                    peer = self.draw(tunnels);
                }
                let opens = direction == Direction::Decrypt
                    && self.workload.is_mixed()
                    && self.draw(NEW_FLOW_EVERY) == 0;
                let frame = self.next_frame(direction, peer, opens)?;
                recorders[direction as usize].push(&frame)?;
            }
        }
        recorders.iter_mut().try_for_each(|recorder| recorder.flush())
    }

    fn may_send(&self, direction: Direction, peer: usize, end: usize, rekeying: &[usize]) -> bool {
        let is_spoke = self.workload.tunnel(peer).role == Role::Spoke;
        match direction {
            Direction::Decrypt => !rekeying.contains(&peer) && (!is_spoke || peer ^ 1 < end),
            Direction::Encrypt => !is_spoke,
        }
    }

    /// Returns the number of the recorded frames that have to leave encrypted.
    pub(crate) fn to_encrypt(&self) -> usize {
        let is_for_peer =
            |it: &&Packet| it.direction == Direction::Encrypt || it.tunnel.role == Role::Spoke;
        self.packets.iter().filter(is_for_peer).count()
    }

    /// Gives the switch one frame from each of at most `most` users among the first `tunnels` peers
    /// whose NAT mappings are not known yet. Returns the number of frames.
    pub(crate) fn record_first_flows(
        &mut self,
        switch: &Switch,
        tunnels: usize,
        most: usize,
    ) -> Result<usize> {
        let is_unknown = |peer: &usize| {
            self.workload.tunnel(*peer).role == Role::User
                && self.senders.get(peer).is_some_and(|it| it.answered.is_none())
        };
        let users: Vec<usize> = (0..tunnels).filter(is_unknown).take(most).collect();
        self.packets.clear();
        let mut recorder = switch.recorder(Direction::Decrypt);
        for peer in &users {
            recorder.push(&self.next_frame(Direction::Decrypt, *peer, false)?)?;
        }
        recorder.flush().map(|()| users.len())
    }

    /// Notes the NAT mappings of the first flows that the gateway has sent in `frames`.
    pub(crate) fn learn(&mut self, frames: &[Vec<u8>]) {
        for frame in frames {
            let Some(Packet { peer, translated, .. }) = self.check_decrypted(frame) else {
                continue;
            };
            if let Some(sender) = self.senders.get_mut(&peer) {
                sender.flow.translated = translated;
                sender.answered = Some(sender.flow);
            }
        }
    }

    fn next_frame(&mut self, direction: Direction, peer: usize, opens: bool) -> Result<Vec<u8>> {
        let (is_inbound, tunnel) = (direction == Direction::Decrypt, self.workload.tunnel(peer));
        let service = self.draw(SERVICES.len());
        let meets_congestion = is_inbound && self.draw(CONGESTED_EVERY) == 0;
        let mix = Size::Imix.mix().iter();
        let mut lengths = mix.flat_map(|(length, share)| std::iter::repeat_n(*length, *share));
        let length = lengths.nth(self.draw(12)).ok_or("IMIX has twelve packets")?;
        let sender = self.senders.get_mut(&peer).ok_or("a peer has no Child SA")?;
        if opens {
            let port = sender.flow.port.wrapping_add(1) | FIRST_PORT;
            (sender.flow, sender.has_sent) = (Flow { service, port, translated: None }, [false; 2]);
        }
        let flow = sender.answered.filter(|_| !is_inbound).unwrap_or(sender.flow);
        let is_first = !std::mem::replace(&mut sender.has_sent[direction as usize], true);
        let packet = Packet {
            serial: self.packets.len() as u32,
            direction,
            peer,
            tunnel,
            service: &SERVICES[flow.service],
            peer_port: flow.port,
            translated: flow.translated,
            length: if tunnel.is_v6 { length.min(LENGTH_MAX_V6) } else { length },
            is_first,
            meets_congestion,
        };
        self.packets.push(packet);
        if !is_inbound {
            let (to, from) = (MacAddr(member_inside_mac(0)), MacAddr(target_mac(packet.server())));
            return Ok(frame::ethernet_frame(to, from, &packet.bytes(Seen::Inside)));
        }
        let mut esp = HeapBuf::from_frame(&packet.bytes(Seen::InTunnel));
        sender.sa.seal(&mut esp).map_err(|reason| format!("a peer cannot encrypt: {reason}"))?;
        let outer = outer_packet(&sender.sa, packet.outer_ecn(), esp.bytes())?;
        let (to, from) = (MacAddr(member_outside_mac(0)), MacAddr(SWARM_MAC));
        let mut frame = frame::ethernet_frame(to, from, &outer);
        if let Some(vlan) = self.workload.vlan() {
            frame.splice(TYPE_AT..TYPE_AT, TYPE_VLAN.into_iter().chain(vlan.to_be_bytes()));
        }
        Ok(frame)
    }

    /// Returns the description of the packet that became `inner`.
    fn original(&self, inner: &[u8]) -> Option<Packet> {
        self.packets.get(u32::from_be_bytes(*inner.last_chunk()?) as usize).copied()
    }

    /// Returns the description of a correct frame to the inside network, with its NAT mapping.
    fn check_decrypted(&self, frame: &[u8]) -> Option<Packet> {
        let inner = frame.get(ethernet::HEADER_LEN..)?;
        let mut packet = self.original(inner).filter(|it| it.direction == Direction::Decrypt)?;
        let mut receivers = 1..=crate::mixed::TARGETS;
        if packet.tunnel.role == Role::User {
            let ip = ipv4::View::parse(inner).ok()?;
            let address = nat_addresses().find(|it| *it == ip.source())?;
            let port = u16::from_be_bytes(*ip.payload().first_chunk()?);
            packet.translated.get_or_insert((address, port));
            receivers = packet.server()..=packet.server();
        }
        let is_delivered = packet.tunnel.role != Role::Spoke
            && receivers.any(|it| frame.starts_with(&target_mac(it)));
        (is_delivered && is_forwarded(inner, &packet.bytes(Seen::Inside))).then_some(packet)
    }

    fn check_encrypted(&self, frame: &[u8]) -> Option<()> {
        let mut rest = frame.get(TYPE_AT..)?;
        if let Some(vlan) = self.workload.vlan() {
            rest = rest.strip_prefix(&TYPE_VLAN)?.strip_prefix(&vlan.to_be_bytes())?;
        }
        let (ether_type, outer) = rest.split_first_chunk()?;
        let (to, ecn, datagram): (IpAddr, _, _) =
            if u16::from_be_bytes(*ether_type) == ethernet::TYPE_IPV6 {
                let ip = ipv6::View::parse(outer).ok()?;
                let datagram = udp::View::parse(ip.payload()).ok();
                let is_valid =
                    |it: &udp::View<'_>| it.checksum_is_valid_v6(ip.source(), ip.destination());
                (ip.destination().into(), ip.ecn(), datagram.filter(is_valid)?)
            } else {
                let ip = ipv4::View::parse(outer).ok().filter(ipv4::View::checksum_is_valid)?;
                (ip.destination().into(), ip.ecn(), udp::View::parse(ip.payload()).ok()?)
            };
        let opened = self.receivers.open(datagram.payload())?;
        let packet = self.original(&opened.inner)?;
        let (is_receiver, seen) = match (packet.direction, packet.tunnel.role) {
            (Direction::Decrypt, Role::Spoke) => (opened.peer == packet.peer ^ 1, Seen::Inside),
            (Direction::Decrypt, _) => return None,
            (_, Role::Site) => (opened.peer / 2 == packet.peer / 2, Seen::InTunnel),
            _ => (opened.peer == packet.peer, Seen::InTunnel),
        };
        let peer = self.senders.get(&opened.peer)?.sa.local();
        let is_addressed = is_receiver && (to, ecn) == (peer, packet.outer_ecn());
        (is_addressed && is_forwarded(&opened.inner, &packet.bytes(seen))).then_some(())
    }
}

/// Returns whether a packet is the `expected` one, apart from the TTL and the header checksum.
fn is_forwarded(packet: &[u8], expected: &[u8]) -> bool {
    packet.len() == expected.len()
        && [0..8, 9..10, 12..packet.len()].into_iter().all(|at| packet[at.clone()] == expected[at])
        && ipv4::View::parse(packet).is_ok_and(|it| it.checksum_is_valid())
}

impl Source for Tape {
    fn use_sa(&mut self, peer: usize, sa: &ChildSaParameters) {
        self.receivers.add(peer, sa);
        let first = 1 + (peer % STAGGER) as u64;
        let sa = OutboundSa::new(sa, SequenceRange::new(first, u32::MAX.into()));
        let service = if self.workload.is_mixed() { peer % SERVICES.len() } else { 0 };
        let flow = Flow { service, port: FIRST_PORT, translated: None };
        let sender = match self.senders.remove(&peer) {
            Some(sender) => Sender { sa, ..sender },
            None => Sender { sa, flow, answered: None, has_sent: [false; 2] },
        };
        self.senders.insert(peer, sender);
    }

    fn check(&self, samples: &[Vec<u8>]) -> Result {
        for frame in samples {
            let is_to_peer = frame.starts_with(&SWARM_MAC);
            if is_to_peer {
                self.check_encrypted(frame)
            } else {
                self.check_decrypted(frame).map(drop)
            }
            .ok_or_else(|| format!("a sampled frame is not as expected: {}", hex::encode(frame)))?;
        }
        Ok(())
    }
}

/// Wraps a peer's ESP packet in UDP and IP. Only IPv6 has a UDP checksum (RFC 3948, 2.1).
pub(crate) fn outer_packet(sa: &OutboundSa, ecn: u8, esp: &[u8]) -> Result<Vec<u8>> {
    let port = udp::PORT_NAT_TRAVERSAL;
    let ports = udp::Repr { source_port: port, destination_port: port };
    let mut datagram = [&ports.bytes_without_checksum(esp.len())[..], esp].concat();
    match (sa.local(), sa.remote()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            let header = ipv4::Repr { ecn, ..ipv4::Repr::new(from, to, ipv4::PROTOCOL_UDP, 0) };
            Ok(frame::ipv4_packet(&header, &datagram))
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            udp::write_checksum_v6(&mut datagram, from, to);
            let header = ipv6::Repr { ecn, ..ipv6::Repr::new(from, to, ipv4::PROTOCOL_UDP, 0) };
            Ok(frame::ipv6_packet(&header, &datagram))
        }
        _ => Err("a peer's SA has addresses of both IP versions".into()),
    }
}
