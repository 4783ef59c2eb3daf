//! An unauthenticated test host on the outside network. It records the client's packets and sends
//! arbitrary packets from any source address.
//!
//! ```text
//!   client                 test host (198.51.100.66)
//!     | client-out --.        | raw IPv4: own or forged source
//!  ===+==============|========+============== outside ====
//!                    '-> ClientCapture: whole frames of the client, for replays and forgeries
//! ```

use crate::capture::read_frames;
use crate::error::TestbedError;
use crate::frame::parse_ipv4;
use crate::namespace::Namespace;
use crate::process::Process;
use crate::testbed::Testbed;
use crate::topology::{CLIENT_OUTER, COMMON, Topology};
use crate::wait::wait_until;
use rustix::net::{AddressFamily, SendFlags, SocketType, ipproto, sendto, socket};
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

/// The address of the unauthenticated test host on the outside network.
pub const OUTSIDE_HOST: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 66);
/// The address of the unauthenticated host on the inside network.
pub const INSIDE_HOST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 66);
/// IP protocol number of ESP.
pub const PROTOCOL_ESP: u8 = 50;
/// The UDP port of IKE.
pub const PORT_IKE: u16 = 500;
/// The UDP port of IKE and ESP with NAT traversal.
pub const PORT_NAT_TRAVERSAL: u16 = 4500;

const PROTOCOL_UDP: u8 = 17;
const IPV4_HEADER_LEN: usize = 20;
const UDP_HEADER_LEN: usize = 8;
const ETHERNET_HEADER_LEN: usize = 14;
/// A snap length larger than any frame in the testbed.
const SNAP_BYTES: &str = "2048";
/// The size of the kernel buffer for capturing the client's packets, in KiB.
const BUFFER_KIB: &str = "16384";
const INSIDE_HOST_MAC: [u8; 6] = [0x02, 0x68, 0x66, 0x03, 0x01, 0x02];
const OUTSIDE_HOST_MAC: [u8; 6] = [0x02, 0x68, 0x66, 0x03, 0x01, 0x01];
/// The pause after each packet that the unauthenticated test host sends. It limits the rate to a
/// few thousand packets per second, so that the gateway counts every packet and loses none in a
/// full ring.
const PACE: Duration = Duration::from_micros(250);

/// An unauthenticated host on the outside network, which is removed on drop.
#[derive(Debug)]
pub struct UnauthenticatedHost {
    /// The network namespace of the unauthenticated test host, in which another IPsec client can be
    /// started.
    pub namespace: Namespace,
}

impl UnauthenticatedHost {
    /// Attaches the unauthenticated test host to the outside network.
    ///
    /// # Errors
    /// Fails if the namespace or link cannot be created.
    pub fn join(topology: &Topology) -> Result<Self, TestbedError> {
        let namespace = topology.join_outside("stranger", OUTSIDE_HOST, OUTSIDE_HOST_MAC)?;
        Ok(Self { namespace })
    }

    /// Sends raw IPv4 packets to the common address, with any source address. The kernel only fills
    /// in the header checksum.
    ///
    /// # Errors
    /// Fails if a packet cannot be sent.
    pub fn send(&self, packets: Vec<Vec<u8>>) -> Result<(), TestbedError> {
        send_from(&self.namespace, COMMON, packets)
    }
}

/// An unauthenticated host on the inside network, which is removed on drop.
#[derive(Debug)]
pub struct InsideUnauthenticatedHost {
    namespace: Namespace,
}

impl InsideUnauthenticatedHost {
    /// Attaches the unauthenticated test host to the inside network.
    ///
    /// # Errors
    /// Fails if the namespace or link cannot be created.
    pub fn join(topology: &Topology) -> Result<Self, TestbedError> {
        let namespace = topology.join_inside("insider", INSIDE_HOST, INSIDE_HOST_MAC)?;
        Ok(Self { namespace })
    }

    /// Sends raw IPv4 packets to the MAC address of `neighbour`, regardless of their destination
    /// address.
    ///
    /// # Errors
    /// Fails if a packet cannot be sent.
    pub fn send(&self, neighbour: Ipv4Addr, packets: Vec<Vec<u8>>) -> Result<(), TestbedError> {
        // A raw socket routes by the packet's own destination, so add routes via `neighbour`.
        let destinations: BTreeSet<Ipv4Addr> = packets
            .iter()
            .filter_map(|packet| Some(Ipv4Addr::from(*packet.get(16..)?.first_chunk::<4>()?)))
            .filter(|destination| *destination != neighbour)
            .collect();
        for destination in destinations {
            let route = format!("route replace {destination}/32 via {neighbour}\n");
            self.namespace.ip_batch(&route)?;
        }
        send_from(&self.namespace, neighbour, packets)
    }
}

fn send_from(
    namespace: &Namespace,
    neighbour: Ipv4Addr,
    packets: Vec<Vec<u8>>,
) -> Result<(), TestbedError> {
    let fault = |source| TestbedError::io("send raw packets", source);
    let sender = namespace.spawn("stranger", move || send_raw(neighbour, &packets))?;
    let sent = sender.join().map_err(|_| fault(io::Error::other("the sender panicked")))?;
    sent.and_then(|result| result).map_err(fault)
}

fn send_raw(neighbour: Ipv4Addr, packets: &[Vec<u8>]) -> io::Result<()> {
    // With `IPPROTO_RAW`, the caller supplies the IP header.
    let socket = socket(AddressFamily::INET, SocketType::RAW, Some(ipproto::RAW))?;
    let to = SocketAddrV4::new(neighbour, 0);
    for packet in packets {
        sendto(&socket, packet, SendFlags::empty(), &to)?;
        thread::sleep(PACE);
    }
    Ok(())
}

/// Builds an IPv4 packet to the common address (the cluster VIP).
pub fn ipv4(source: Ipv4Addr, protocol: u8, payload: &[u8]) -> Vec<u8> {
    ipv4_between(source, COMMON, protocol, payload)
}

/// Builds a UDP packet without a checksum.
pub fn udp_between(from: SocketAddrV4, to: SocketAddrV4, payload: &[u8]) -> Vec<u8> {
    ipv4_between(*from.ip(), *to.ip(), PROTOCOL_UDP, &udp_header(from, to.port(), payload))
}

fn ipv4_between(source: Ipv4Addr, to: Ipv4Addr, protocol: u8, payload: &[u8]) -> Vec<u8> {
    let total = u16::try_from(IPV4_HEADER_LEN + payload.len()).unwrap_or(u16::MAX);
    let mut packet = vec![0x45, 0];
    packet.extend(total.to_be_bytes());
    // Identification, flags (don't fragment), hops, protocol, checksum (left to the kernel).
    packet.extend([0, 0, 0x40, 0, 64, protocol, 0, 0]);
    packet.extend(source.octets());
    packet.extend(to.octets());
    packet.extend(payload);
    packet
}

/// Builds a UDP packet to the common address (the cluster VIP), without a checksum.
pub fn udp(source: SocketAddrV4, port: u16, payload: &[u8]) -> Vec<u8> {
    ipv4(*source.ip(), PROTOCOL_UDP, &udp_header(source, port, payload))
}

/// Builds a UDP header followed by `payload`.
fn udp_header(source: SocketAddrV4, port: u16, payload: &[u8]) -> Vec<u8> {
    let length = u16::try_from(UDP_HEADER_LEN + payload.len()).unwrap_or(u16::MAX);
    let mut datagram = Vec::new();
    for field in [source.port(), port, length, 0] {
        datagram.extend(field.to_be_bytes());
    }
    datagram.extend(payload);
    datagram
}

/// The protocol of a packet that a client sends to the common address (the cluster VIP): IKE or
/// ESP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// An IKE message, on UDP port 500 or 4500.
    Ike,
    /// An ESP packet, with or without UDP encapsulation.
    Esp,
}

/// A captured IKE message or ESP packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// Whether the captured packet is an IKE message or an ESP packet.
    pub kind: Kind,
    /// The whole captured IPv4 packet, for an exact replay.
    pub packet: Vec<u8>,
    /// The IKE message or ESP packet, without the IP and UDP headers.
    pub content: Vec<u8>,
}

impl Message {
    /// Parses an IPv4 packet that contains a complete IKE message or ESP packet.
    pub fn parse(packet: &[u8]) -> Option<Self> {
        let header_length = usize::from(packet.first()? & 15) * 4;
        let total = usize::from(u16::from_be_bytes(*packet.get(2..)?.first_chunk()?));
        // Strip the Ethernet padding of a short frame.
        let packet = packet.get(..total)?;
        let payload = packet.get(header_length..)?;
        let (kind, content) = match *packet.get(9)? {
            PROTOCOL_ESP => (Kind::Esp, payload),
            PROTOCOL_UDP => parse_udp(payload)?,
            _ => return None,
        };
        Some(Self { kind, packet: packet.to_vec(), content: content.to_vec() })
    }

    /// Returns the SPI and sequence number of an ESP packet.
    pub fn spi_and_sequence(&self) -> Option<(u32, u32)> {
        let (spi, rest) = self.content.split_first_chunk()?;
        let sequence = rest.first_chunk()?;
        Some((u32::from_be_bytes(*spi), u32::from_be_bytes(*sequence)))
    }
}

fn parse_udp(datagram: &[u8]) -> Option<(Kind, &[u8])> {
    let port = u16::from_be_bytes(*datagram.get(2..)?.first_chunk()?);
    match (port, datagram.get(UDP_HEADER_LEN..)?) {
        (PORT_IKE, message) | (PORT_NAT_TRAVERSAL, [0, 0, 0, 0, message @ ..]) => {
            Some((Kind::Ike, message))
        }
        (PORT_NAT_TRAVERSAL, [0xff]) => None,
        (PORT_NAT_TRAVERSAL, esp) => Some((Kind::Esp, esp)),
        _ => None,
    }
}

/// A full-length capture of the VPN client's packets, which can be read while it runs.
#[derive(Debug)]
pub struct ClientCapture {
    file: PathBuf,
    tcpdump: Process,
}

impl ClientCapture {
    /// Starts capturing the VPN client's packets at the far end of its network link.
    ///
    /// # Errors
    /// Fails if tcpdump does not start listening.
    pub fn start(testbed: &Testbed) -> Result<Self, TestbedError> {
        let file = testbed.memory_path("overheard.pcap");
        let path = file.display().to_string();
        let log = file.with_extension("log");
        // Immediate mode writes each frame to the file as soon as it is captured.
        let command = [
            "tcpdump",
            "-n",
            "-Z",
            "root",
            "-s",
            SNAP_BYTES,
            "-B",
            BUFFER_KIB,
            "--immediate-mode",
            "-U",
            "-Q",
            "in",
            "-i",
            "client-out",
            "-w",
            &path,
            "ip and not icmp",
        ];
        let wires = &testbed.topology.bridges;
        let mut tcpdump = Process::start(wires, "tcpdump", &log, &[], &command)?;
        wait_until("tcpdump to listen", Duration::from_secs(10), || {
            tcpdump.expect_running()?;
            Ok(tcpdump.log_tail(5).contains("listening on").then_some(()))
        })?;
        Ok(Self { file, tcpdump })
    }

    /// Returns the VPN client's IKE messages or ESP packets (`kind`) that were captured so far, in
    /// order.
    ///
    /// # Errors
    /// Fails if the capture is unreadable and no message was found.
    pub fn messages(&self, kind: Kind) -> Result<Vec<Message>, TestbedError> {
        let mut messages = Vec::new();
        let read = read_frames(&self.file, |_, frame| {
            let packet = frame.get(ETHERNET_HEADER_LEN..).unwrap_or_default();
            let from_client = parse_ipv4(packet)
                .is_some_and(|ip| ip.source == CLIENT_OUTER && ip.destination == COMMON);
            let message = Message::parse(packet).filter(|message| message.kind == kind);
            messages.extend(message.filter(|_| from_client));
        });
        match read {
            // The newest record may be half written.
            Err(error) if messages.is_empty() => Err(error),
            _ => Ok(messages),
        }
    }

    /// Stops capturing the VPN client's packets.
    pub fn stop(&mut self) {
        self.tcpdump.stop(Signal::INT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FROM: SocketAddrV4 = SocketAddrV4::new(OUTSIDE_HOST, 4711);

    fn parsed(port: u16, payload: &[u8]) -> Option<(Kind, Vec<u8>)> {
        let mut frame = udp(FROM, port, payload);
        frame.extend([0; 9]);
        let message = Message::parse(&frame)?;
        assert_eq!(message.packet, udp(FROM, port, payload), "without the frame's padding");
        Some((message.kind, message.content))
    }

    #[test]
    fn testbed_distinguishes_captured_ike_from_esp_by_port_and_non_esp_marker() {
        assert_eq!(parsed(500, b"ike"), Some((Kind::Ike, b"ike".to_vec())));
        assert_eq!(parsed(4500, b"\0\0\0\0ike"), Some((Kind::Ike, b"ike".to_vec())));
        assert_eq!(parsed(4500, b"\0\0\x01\0esp"), Some((Kind::Esp, b"\0\0\x01\0esp".to_vec())));
        assert_eq!(parsed(4500, b"\xff"), None);
        assert_eq!(parsed(53, b"other"), None);
    }

    #[test]
    fn testbed_reads_spi_and_sequence_number_from_a_captured_esp_packet() {
        let packet = ipv4(OUTSIDE_HOST, PROTOCOL_ESP, &[0, 0, 1, 2, 0, 0, 0, 9, 77]);
        let message = Message::parse(&packet).expect("ESP");
        assert_eq!(message.spi_and_sequence(), Some((258, 9)));
        assert_eq!(Message::parse(packet.get(..22).unwrap_or_default()), None, "cut short");
    }
}
