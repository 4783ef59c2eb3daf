//! The workloads of the mixed benchmark: their peers, their configuration and their packets.

use crate::case::Direction;
use holdfast_packet::checksum::Sum;
use holdfast_packet::{frame, ipv4, udp};
use holdfast_testbed::swarm::{Peer, Population, SWARM_KEY, connection_table};
use holdfast_testbed::topology::COMMON;
use std::net::{Ipv4Addr, Ipv6Addr};

/// The VLAN of the mix's outside network.
pub(crate) const VLAN: u16 = 100;
const SWARM_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 1, 0, 0, 0, 0, 0x20);
/// The network that the partners use themselves, and the network that targets see instead.
const PARTNERS: Ipv4Addr = Ipv4Addr::new(172, 16, 0, 0);
const PARTNERS_MAPPED: Ipv4Addr = Ipv4Addr::new(10, 104, 0, 0);
const ACCESS_RULES: &str = r#"allow = ["10.0.0.53 udp:53", "10.0.0.53 tcp:53", "192.0.2.50 tcp:22",
  "deny 192.0.2.0/24", "10.77.0.0/16 icmp", "web", "files", "media"]"#;
const ECT_0: u8 = 2;
const TCP_SYN: u8 = 0x02;
const TCP_ACK: u8 = 0x10;
/// The MSS option of a SYN. The value fits every tunnel, so the gateway does not change it.
const MSS_OPTION: [u8; 4] = [2, 4, 0x04, 0xb0];

/// A cipher of the mix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cipher {
    Gcm,
    Cbc,
    ChaCha,
}

impl Cipher {
    pub(crate) const ALL: [Self; 3] = [Self::Gcm, Self::Cbc, Self::ChaCha];

    const fn of_peer(index: usize) -> Self {
        match index % 20 {
            0..17 => Self::Gcm,
            17..19 => Self::Cbc,
            _ => Self::ChaCha,
        }
    }

    /// Returns the share of the mix's tunnels that use this cipher.
    pub(crate) fn share(self) -> f64 {
        (0..20).filter(|index| Self::of_peer(*index) == self).count() as f64 / 20.0
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Gcm => "aes-128-gcm",
            Self::Cbc => "aes-cbc-hmac",
            Self::ChaCha => "chacha20-poly1305",
        }
    }

    const fn proposal(self) -> &'static str {
        match self {
            Self::Gcm => "aes128gcm16",
            Self::Cbc => "aes128-sha256",
            Self::ChaCha => "chacha20poly1305",
        }
    }

    fn peer(self, index: usize) -> Peer {
        Peer { esp_proposal: Some(self.proposal()), ..Peer::usual(index) }
    }
}

/// A service of the mix.
#[derive(Debug)]
pub(crate) struct Service {
    name: &'static str,
    is_tcp: bool,
    port: u16,
    target_port: u16,
}

pub(crate) const SERVICES: [Service; 3] = [
    // The plain workloads use this port too. `switch.c` recognises cleartext UDP by it.
    Service { name: "media", is_tcp: false, port: 4_444, target_port: 4_444 },
    Service { name: "web", is_tcp: true, port: 443, target_port: 8_443 },
    Service { name: "files", is_tcp: true, port: 445, target_port: 445 },
];

/// The tunnels and the configuration of one cluster: the mix, or one cipher with no other feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Workload {
    Mix,
    Plain(Cipher),
}

/// The properties of one tunnel, other than its cipher.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Tunnel {
    pub(crate) is_v6: bool,
    is_mapped: bool,
    has_ecn: bool,
}

impl Workload {
    /// Returns the properties of a peer's tunnel. In the mix, they are independent of each other and
    /// of the cipher, so all combinations occur.
    pub(crate) fn tunnel(self, index: usize) -> Tunnel {
        let (group, block) = (index / 20, index / 100);
        let mixed = Tunnel {
            is_v6: group.is_multiple_of(5),
            is_mapped: block.is_multiple_of(10),
            has_ecn: (group + index / 1_000).is_multiple_of(2),
        };
        if self == Self::Mix { mixed } else { Tunnel::default() }
    }

    pub(crate) fn vlan(self) -> Option<u16> {
        (self == Self::Mix).then_some(VLAN)
    }

    pub(crate) fn population(self) -> Population {
        let peer: fn(usize) -> Peer = match self {
            Self::Mix => mixed_peer,
            Self::Plain(Cipher::Gcm) => |index| Cipher::Gcm.peer(index),
            Self::Plain(Cipher::Cbc) => |index| Cipher::Cbc.peer(index),
            Self::Plain(Cipher::ChaCha) => |index| Cipher::ChaCha.peer(index),
        };
        let addresses = if self == Self::Mix { vec![SWARM_V6.into()] } else { Vec::new() };
        Population { addresses, peer, ..Population::default() }
    }

    /// Returns the members' connections and services, for the `targets` with these names.
    pub(crate) fn settings(self, targets: &[String]) -> String {
        let proposals = Cipher::ALL.map(Cipher::proposal);
        let ciphers = format!("esp_proposals = {proposals:?}\nesn = \"require\"\n");
        let mut text = connection_table() + &ciphers;
        if self != Self::Mix {
            return text;
        }
        text += &format!(
            "{ACCESS_RULES}\n\n[[connection]]\nname = \"partners\"\n\
             remote_id = \"*@partners.example\"\npsk = \"{SWARM_KEY}\"\nliveness_s = 0\n\
             remote_ts = [\"{PARTNERS}/14\"]\n\
             map_remote = [\"{PARTNERS}/14 -> {PARTNERS_MAPPED}/14\"]\n{ciphers}{ACCESS_RULES}\n"
        );
        for Service { name, is_tcp, port, target_port } in SERVICES {
            let protocol = if is_tcp { "tcp" } else { "udp" };
            text += &format!(
                "\n[[service]]\nname = \"{name}\"\nprotocols = [\"{protocol}\"]\n\
                 ports = [{port}]\ntargets = {targets:?}\n"
            );
            if target_port != port {
                text += &format!("target_port = {target_port}\n");
            }
        }
        text
    }
}

fn mixed_peer(index: usize) -> Peer {
    let (mut peer, tunnel) = (Cipher::of_peer(index).peer(index), Workload::Mix.tunnel(index));
    if tunnel.is_v6 {
        peer.outer = SWARM_V6.into();
    }
    if tunnel.is_mapped {
        peer.identity = format!("swarm-{index}@partners.example");
        peer.inner = host(PARTNERS, index);
    }
    peer
}

const fn host(network: Ipv4Addr, index: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(network.to_bits() + index as u32)
}

/// The place at which an inner packet is seen. The gateway translates between the two.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Seen {
    InTunnel,
    Inside,
}

/// The description of one inner packet, from which both the input and the expected output follow.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Packet {
    /// The number that identifies the packet on its tape. It is the packet's last four bytes.
    pub(crate) serial: u32,
    pub(crate) direction: Direction,
    pub(crate) peer: usize,
    pub(crate) tunnel: Tunnel,
    pub(crate) service: &'static Service,
    pub(crate) peer_port: u16,
    pub(crate) length: usize,
    /// Whether this is the first packet of its flow in this direction.
    pub(crate) is_first: bool,
    /// Whether a router marks the outer header as congested, if the tunnel uses ECN.
    pub(crate) meets_congestion: bool,
}

impl Packet {
    pub(crate) const fn outer_ecn(&self) -> u8 {
        match (self.tunnel.has_ecn, self.meets_congestion) {
            (false, _) => 0,
            (true, false) => ECT_0,
            (true, true) => ipv4::ECN_CE,
        }
    }

    /// Builds the inner IPv4 packet, with valid checksums.
    pub(crate) fn bytes(&self, seen: Seen) -> Vec<u8> {
        let Self { service, tunnel, .. } = self;
        let address = match (tunnel.is_mapped, seen) {
            (false, _) => holdfast_testbed::swarm::inner(self.peer),
            (true, Seen::InTunnel) => host(PARTNERS, self.peer),
            (true, Seen::Inside) => host(PARTNERS_MAPPED, self.peer),
        };
        let (port, ecn) = match seen {
            Seen::InTunnel => (service.port, if tunnel.has_ecn { ECT_0 } else { 0 }),
            Seen::Inside => (service.target_port, self.outer_ecn()),
        };
        let (from, to) = match self.direction {
            Direction::Decrypt => ((address, self.peer_port), (COMMON, port)),
            Direction::Encrypt => ((COMMON, port), (address, self.peer_port)),
        };
        let length = self.length - ipv4::HEADER_LEN;
        let mut segment = vec![self.peer as u8 | 1; length];
        segment[length - 4..].copy_from_slice(&self.serial.to_be_bytes());
        let ports = udp::Repr { source_port: from.1, destination_port: to.1 };
        let header = ports.bytes_without_checksum(length - udp::HEADER_LEN);
        segment[..udp::HEADER_LEN].copy_from_slice(&header);
        let (protocol, checksum_at) = if service.is_tcp {
            self.write_tcp_header(&mut segment);
            (ipv4::PROTOCOL_TCP, 16)
        } else {
            (ipv4::PROTOCOL_UDP, 6)
        };
        let sum = Sum::new().with_pseudo_header(from.0, to.0, protocol, length as u16);
        let sum = match sum.with(&segment).finish() {
            0 if !service.is_tcp => 0xffff,
            sum => sum,
        };
        segment[checksum_at..][..2].copy_from_slice(&sum.to_be_bytes());
        let header = ipv4::Repr::new(from.0, to.0, protocol, 0);
        frame::ipv4_packet(&ipv4::Repr { ecn, dont_fragment: true, ..header }, &segment)
    }

    /// Writes the fields that follow the ports.
    fn write_tcp_header(&self, segment: &mut [u8]) {
        let (words, flags) = match (self.is_first, self.direction) {
            (false, _) => (5, TCP_ACK),
            (true, Direction::Decrypt) => (6, TCP_SYN),
            (true, Direction::Encrypt) => (6, TCP_SYN | TCP_ACK),
        };
        segment[4..20].copy_from_slice(&[
            0,
            0,
            0,
            1,
            0,
            0,
            0,
            1,
            words << 4,
            flags,
            1,
            0,
            0,
            0,
            0,
            0,
        ]);
        if self.is_first {
            segment[20..24].copy_from_slice(&MSS_OPTION);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mixed_benchmark_has_the_documented_shares_of_tunnels_within_each_cipher() {
        assert_eq!(Cipher::ALL.map(Cipher::share), [0.85, 0.1, 0.05]);
        for cipher in Cipher::ALL {
            let peers = (0..10_000).filter(|index| Cipher::of_peer(*index) == cipher);
            let tunnels: Vec<Tunnel> = peers.map(|index| Workload::Mix.tunnel(index)).collect();
            let percent = |has: fn(&Tunnel) -> bool| {
                100 * tunnels.iter().filter(|it| has(it)).count() / tunnels.len()
            };
            let shares =
                [percent(|it| it.is_v6), percent(|it| it.is_mapped), percent(|it| it.has_ecn)];
            assert_eq!(shares, [20, 10, 50], "{cipher:?}");
        }
    }
}
