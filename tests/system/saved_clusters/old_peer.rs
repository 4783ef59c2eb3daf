//! Both ends of a saved cluster's tunnels: a socket at the address of its peer, and one on the target.

use crate::esp::{self, Key};
use crate::saved::{Hex, SavedCluster, SavedSa, packets_of};
use holdfast_packet::frame;
use holdfast_testbed::namespace::Namespace;
use holdfast_testbed::testbed::Testbed;
use holdfast_testbed::topology::COMMON;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

// These three values are those of `record.py`.
const PEER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 20);
const NAT_T_PORT: u16 = 4_500;
const PORT: u16 = 9_009;

/// The payload of the packets that the test encrypts itself, which no saved packet has.
const FRESH: &[u8] = b"not a replay";

const NON_ESP_MARKER: [u8; 4] = [0; 4];
const IKE_HEADER_LEN: usize = 28;
const PAYLOAD_ENCRYPTED: u8 = 46;
const PAYLOAD_ENCRYPTED_FRAGMENT: u8 = 53;

/// A saved Child SA that the test can use as its peer would.
pub(crate) struct Tunnel<'a> {
    saved: &'a SavedSa,
    inbound: Key,
    outbound: Key,
    /// The highest sequence number that the peer has used.
    sequence: u32,
}

impl<'a> Tunnel<'a> {
    pub(crate) fn all_of(cluster: &'a SavedCluster) -> Vec<Self> {
        let replica = cluster.replay(&cluster.members[0]);
        let tunnel = |saved: &'a SavedSa| {
            let (inbound, outbound) = saved.keys(replica.state());
            let delivered = packets_of(&cluster.delivered, &saved.inbound_spi);
            Self { saved, inbound, outbound, sequence: esp::highest_sequence(&delivered) }
        };
        cluster.child_sas.iter().map(tunnel).collect()
    }
}

/// The peer of a saved cluster. It never answers an IKE message, so it gets no new keys.
pub(crate) struct OldPeer<'a> {
    cluster: &'a SavedCluster,
    socket: UdpSocket,
    server: UdpSocket,
    /// The datagrams that today's members have sent to the peer.
    received: Vec<Hex>,
    /// The inner addresses from which a fresh packet has reached the target.
    fresh_sources: Vec<IpAddr>,
    _host: Namespace,
}

impl<'a> OldPeer<'a> {
    pub(crate) fn join(testbed: &Testbed, cluster: &'a SavedCluster) -> Self {
        let host = testbed.topology.join_outside("old", PEER, [2, 0x68, 0x66, 2, 20, 1]);
        let host = host.expect("the peer's host");
        let socket = host.bind_udp((PEER, NAT_T_PORT)).expect("a socket");
        let target = testbed.topology.target(1).expect("a target");
        let server = target.bind_udp((COMMON, PORT)).expect("a socket");
        for it in [&socket, &server] {
            it.set_nonblocking(true).expect("an option");
        }
        let (received, fresh_sources) = (Vec::new(), Vec::new());
        Self { cluster, socket, server, received, fresh_sources, _host: host }
    }

    /// Sends saved packets again.
    pub(crate) fn replay<'p>(&self, packets: impl IntoIterator<Item = &'p Hex>) {
        // A full queue loses a packet, as while nobody answers ARP. Every caller repeats.
        packets.into_iter().for_each(|it| _ = self.socket.send_to(&it.0, (COMMON, NAT_T_PORT)));
    }

    /// Sends a packet with the tunnel's next sequence number.
    pub(crate) fn send_fresh(&self, tunnel: &mut Tunnel<'_>) {
        tunnel.sequence += 1;
        let inner = frame::udp_packet(tunnel.saved.inner, PORT, COMMON, PORT, FRESH);
        let packet = tunnel.inbound.seal(&tunnel.saved.inbound_spi.0, tunnel.sequence, &inner);
        self.socket.send_to(&packet, (COMMON, NAT_T_PORT)).expect("a route");
    }

    /// Lets the target send a packet into each tunnel, so that the gateway uses every key that it may.
    pub(crate) fn send_from_target(&self) {
        for sa in &self.cluster.child_sas {
            _ = self.server.send_to(FRESH, (sa.inner, PORT));
        }
    }

    /// Reads both sockets, and fails the test if the target has received a replay.
    pub(crate) fn receive(&mut self) {
        let mut buffer = [0; 2_048];
        while let Ok(length) = self.socket.recv(&mut buffer) {
            self.received.push(Hex(buffer[..length].to_vec()));
        }
        while let Ok((length, source)) = self.server.recv_from(&mut buffer) {
            let payload = &buffer[..length];
            assert!(payload == FRESH, "a replay from {source} was delivered");
            self.fresh_sources.push(source.ip());
        }
    }

    pub(crate) fn has_delivered_fresh(&self, tunnel: &Tunnel<'_>) -> bool {
        self.fresh_sources.contains(&tunnel.saved.inner.into())
    }

    /// Returns whether today's members have sent a packet through the tunnel. Fails the test unless all
    /// those packets have the saved key, and sequence numbers above those of the earlier release.
    pub(crate) fn has_received_through(&self, tunnel: &Tunnel<'_>) -> bool {
        let spi = &tunnel.saved.outbound_spi;
        let highest = esp::highest_sequence(&packets_of(&self.cluster.sent, spi));
        let received = packets_of(&self.received, spi);
        for packet in &received {
            assert!(tunnel.outbound.authenticates(packet), "{:?}", tunnel.saved);
            assert!(esp::sequence(packet) > highest, "{:?}", tunnel.saved);
        }
        !received.is_empty()
    }

    /// Asserts that no two different datagrams, of the earlier release or of today's, have the same SA
    /// and IV. An IKE retransmission repeats its IV harmlessly, with the same bytes.
    pub(crate) fn assert_no_iv_repeats(&self) {
        let mut seen = BTreeMap::new();
        for Hex(datagram) in self.cluster.sent.iter().chain(&self.received) {
            let Some(name) = spis_and_iv(datagram) else { continue };
            let first = *seen.entry(name).or_insert(datagram);
            assert!(first == datagram, "the SPIs and IV {name:02x?} were used twice");
        }
    }
}

/// Returns the SPIs and the IV of an ESP packet or an IKE message, unless it is not encrypted.
fn spis_and_iv(datagram: &[u8]) -> Option<(&[u8], &[u8])> {
    let Some(message) = datagram.strip_prefix(&NON_ESP_MARKER) else {
        let is_nat_keepalive = datagram.len() == 1;
        return (!is_nat_keepalive).then(|| (&datagram[..4], esp::iv(datagram)));
    };
    let (spis, first_payload) = (&message[..16], message[16]);
    let payload_header_len = match first_payload {
        PAYLOAD_ENCRYPTED => 4,
        PAYLOAD_ENCRYPTED_FRAGMENT => 8,
        _ => return None,
    };
    Some((spis, &message[IKE_HEADER_LEN + payload_header_len..][..8]))
}
