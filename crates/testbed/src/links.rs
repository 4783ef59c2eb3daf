//! Captures every outside, inside and management link of the testbed, and extracts the decrypted
//! packets from the captures.
//!
//! Each link is captured at its far end, and only in the direction that its host sends. The
//! captures therefore hold each frame once, and the port identifies the sender.

use crate::capture::{Capture, CaptureFile, read_frames};
use crate::error::TestbedError;
use crate::frame::{Content, Frame, Ipv4, parse_ethernet, parse_ipv4};
use crate::peers::far_end;
use crate::process::in_parallel;
use crate::testbed::Testbed;
use crate::time::Timestamp;
use crate::topology::{COMMON, member_inside_mac};
use crate::wire::{OutsideAnalysis, Sender, Tap};
use std::fs;
use std::net::Ipv4Addr;

/// One of the testbed's networks: outside, inside or management.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Network {
    /// The outside network, which leads to the IPsec peers.
    Outside,
    /// The inside network, which leads to the targets (backend servers).
    Inside,
    /// The management network, which connects the members with each other and with the targets'
    /// agents.
    Management,
}

/// The running packet captures of every link in the testbed.
#[derive(Debug)]
pub struct LinkCaptures {
    captures: Vec<(Network, Sender, Capture)>,
}

/// The finished packet captures of every link in the testbed.
#[derive(Debug)]
pub struct FinishedLinkCaptures {
    /// The packet capture of each testbed link, with the network that the link belongs to.
    pub taps: Vec<(Network, Tap)>,
}

impl LinkCaptures {
    /// Starts a packet capture on every testbed link. `clients` is the number of clients, including
    /// the testbed's default client.
    ///
    /// # Errors
    /// Fails if a capture does not start.
    pub fn start(testbed: &Testbed, clients: u8) -> Result<Self, TestbedError> {
        let links = links_of(testbed, clients);
        let ends: Vec<String> = links.iter().map(|(.., end)| end.clone()).collect();
        let dir = testbed.memory_path("links");
        fs::create_dir_all(&dir).map_err(|e| TestbedError::file("create", &dir, e))?;
        for member in &testbed.topology.members {
            member.run(&["ethtool", "-K", "mgmt", "tso", "off", "gso", "off"])?;
        }
        let whole = |end: &str| end.ends_with("-mgmt");
        let captures = Capture::start_each(&testbed.topology.bridges, &dir, &ends, whole)?;
        let named = links.into_iter().zip(captures);
        let captures = named.map(|((wire, sender, _), capture)| (wire, sender, capture));
        Ok(Self { captures: captures.collect() })
    }

    /// Stops all captures.
    ///
    /// # Errors
    /// Fails if a capture is or may be incomplete.
    pub fn finish(self) -> Result<FinishedLinkCaptures, TestbedError> {
        let finish = |(wire, sender, capture): (Network, Sender, Capture)| {
            let file: CaptureFile = capture.finish()?;
            if file.dropped_frames > 0 {
                let detail = format!("{} frames are missing", file.dropped_frames);
                return Err(TestbedError::Capture { path: file.path, detail });
            }
            Ok((wire, Tap { sender, file }))
        };
        let taps = in_parallel(self.captures, finish)?;
        Ok(FinishedLinkCaptures { taps })
    }
}

/// Returns the network, sender and far-end device of every testbed link.
fn links_of(testbed: &Testbed, clients: u8) -> Vec<(Network, Sender, String)> {
    let clients = (1..=clients).map(|n| (Network::Outside, Sender::Client, far_end(n)));
    let members = (1..).take(testbed.topology.members.len()).flat_map(|n| {
        let link = |wire, end: &str| (wire, Sender::Member(n), format!("m{n}-{end}"));
        [
            link(Network::Outside, "out"),
            link(Network::Inside, "in"),
            link(Network::Management, "mgmt"),
        ]
    });
    let targets = (1..).take(testbed.topology.targets.len()).flat_map(|n| {
        let link = |wire, end: &str| (wire, Sender::Target(n), format!("t{n}-{end}"));
        [link(Network::Inside, "in"), link(Network::Management, "mgmt")]
    });
    let serving = testbed.member_target().map(|(member, name)| {
        let number = name.trim_start_matches("target").parse().unwrap_or(0);
        (Network::Inside, Sender::Target(number), format!("m{member}-target"))
    });
    clients.chain(members).chain(targets).chain(serving).collect()
}

impl FinishedLinkCaptures {
    /// Analyses the packet captures of the testbed's outside network.
    ///
    /// # Errors
    /// Fails if a capture cannot be read.
    pub fn outside(&self) -> Result<OutsideAnalysis, TestbedError> {
        let outside = self.of(Network::Outside).cloned().collect::<Vec<_>>();
        OutsideAnalysis::read(&outside)
    }

    /// Returns the packet captures of one testbed network: outside, inside or management.
    pub fn of(&self, wire: Network) -> impl Iterator<Item = &Tap> {
        self.taps.iter().filter(move |(of, _)| *of == wire).map(|(_, tap)| tap)
    }

    /// Returns the captured packets between clients and services on one testbed network, in time
    /// order.
    ///
    /// # Errors
    /// Fails if a capture cannot be read.
    pub fn inner_packets(&self, wire: Network) -> Result<Vec<InnerPacket>, TestbedError> {
        let mut packets = Vec::new();
        for tap in self.of(wire) {
            read_frames(&tap.file.path, |at, frame| {
                packets.extend(InnerPacket::parse(at, tap.sender, frame));
            })?;
        }
        packets.sort_by_key(|packet| packet.at);
        Ok(packets)
    }

    /// Returns the raw bytes of all packet capture files of one sender on one testbed network.
    ///
    /// # Errors
    /// Fails if a file cannot be read.
    pub fn bytes_of(&self, wire: Network, sender: Sender) -> Result<Vec<u8>, TestbedError> {
        let mut bytes = Vec::new();
        for tap in self.of(wire).filter(|tap| tap.sender == sender) {
            let path = &tap.file.path;
            bytes.extend(fs::read(path).map_err(|e| TestbedError::file("read", path, e))?);
        }
        Ok(bytes)
    }

    /// Returns the times and captured lengths of the frames that `sender` sent to `destination` on
    /// one testbed network.
    ///
    /// # Errors
    /// Fails if a capture cannot be read.
    pub fn frames_between(
        &self,
        wire: Network,
        sender: Sender,
        destination: Ipv4Addr,
    ) -> Result<Vec<(Timestamp, usize)>, TestbedError> {
        let mut frames = Vec::new();
        for tap in self.of(wire).filter(|tap| tap.sender == sender) {
            read_frames(&tap.file.path, |at, frame| {
                if let Some(Frame::Ipv4(packet)) = parse_ethernet(frame)
                    && packet.destination == destination
                {
                    frames.push((at, frame.len()));
                }
            })?;
        }
        Ok(frames)
    }
}

/// A packet between a client's inner address and a service, plain or GUE-encapsulated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InnerPacket {
    /// The time at which the frame was captured.
    pub at: Timestamp,
    /// The testbed host that sent the captured frame.
    pub sender: Sender,
    /// The destination MAC address of the captured frame.
    pub to: [u8; 6],
    /// The VPN client's address inside the tunnel, as seen in the captured packet.
    pub client: Ipv4Addr,
    /// Whether the captured packet is from the VPN client rather than a reply to it.
    pub from_client: bool,
    /// Whether the captured packet is a TCP segment.
    pub tcp: bool,
    /// Whether the packet was GUE-encapsulated.
    pub marked: bool,
}

/// The /16 prefix of the addresses that the testbed's VPN clients use inside their tunnels.
const INNER_NETWORK: [u8; 2] = [10, 77];
/// The UDP port of GUE-encapsulated packets.
const GUE_PORT: [u8; 2] = 6080_u16.to_be_bytes();

impl InnerPacket {
    fn parse(at: Timestamp, sender: Sender, frame: &[u8]) -> Option<Self> {
        let Some(Frame::Ipv4(outer)) = parse_ethernet(frame) else { return None };
        let to = *frame.first_chunk()?;
        let marked = gue_payload(frame).and_then(parse_ipv4);
        let packet = marked.as_ref().unwrap_or(&outer);
        let (client, from_client) = ends(packet)?;
        let tcp = matches!(packet.content, Content::Tcp { .. });
        Some(Self { at, sender, to, client, from_client, tcp, marked: marked.is_some() })
    }

    /// Returns the member, from 1 to `members`, whose inside MAC address is the frame's
    /// destination.
    pub fn to_member(&self, members: u8) -> Option<u8> {
        (1..=members).find(|number| member_inside_mac(*number) == self.to)
    }
}

/// Returns the VPN client's inner address in a captured packet, and whether the client sent the
/// packet.
fn ends(packet: &Ipv4) -> Option<(Ipv4Addr, bool)> {
    let is_client = |address: Ipv4Addr| address.octets().starts_with(&INNER_NETWORK);
    match (packet.source, packet.destination) {
        (client, COMMON) if is_client(client) => Some((client, true)),
        (COMMON, client) if is_client(client) => Some((client, false)),
        _ => None,
    }
}

/// Returns the inner packet of a GUE frame: IPv4 without options, UDP, then a variable-length GUE
/// variant 0 header.
fn gue_payload(frame: &[u8]) -> Option<&[u8]> {
    let udp = frame.get(14 + 20..)?;
    let is_udp = frame.get(14) == Some(&0x45) && frame.get(14 + 9) == Some(&17);
    let gue = udp.get(8..).filter(|_| is_udp && udp.get(2..4) == Some(&GUE_PORT))?;
    let words = usize::from(gue.first()? & 0x1f);
    gue.get(4 + words * 4..)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::samples::{ethernet, ipv4, udp};
    use crate::topology::{CLIENT_INNER, INSIDE, target_address};

    const AT: Timestamp = Timestamp(7);
    const FROM: Sender = Sender::Member(2);

    #[test]
    fn capture_analysis_parses_client_packets_with_and_without_gue_encapsulation() {
        let inner = ipv4(CLIENT_INNER, COMMON, 6, &[0; 20]);
        let clear = ethernet([2; 6], 0x0800, &inner);
        let clear = InnerPacket::parse(AT, FROM, &clear).expect("a packet");
        assert_eq!((clear.client, clear.from_client, clear.marked), (CLIENT_INNER, true, false));

        let gue = [&[4, 4, 0, 0], [9; 16].as_slice(), &inner].concat();
        let marked = ipv4(INSIDE, target_address(1), 17, &udp(6080, &gue));
        let marked = ethernet([2; 6], 0x0800, &marked);
        let marked = InnerPacket::parse(AT, FROM, &marked).expect("a packet");
        assert_eq!((marked.client, marked.marked, marked.tcp), (CLIENT_INNER, true, true));
    }

    #[test]
    fn capture_analysis_attributes_a_reply_to_its_node_and_skips_non_client_packets() {
        let mut answer = ethernet([2; 6], 0x0800, &ipv4(COMMON, CLIENT_INNER, 6, &[0; 20]));
        answer[..6].copy_from_slice(&member_inside_mac(3));
        let answer = InnerPacket::parse(AT, Sender::Target(1), &answer).expect("a packet");
        assert_eq!((answer.from_client, answer.to_member(3)), (false, Some(3)));
        assert_eq!(answer.to_member(2), None);
        let other = ethernet([2; 6], 0x0800, &ipv4(INSIDE, COMMON, 6, &[0; 20]));
        assert_eq!(InnerPacket::parse(AT, FROM, &other), None);
    }
}
