//! The workloads of the mixed benchmark: their peers and their configuration.

use crate::nat::nat_section;
use holdfast_ipsec::TrafficSelector;
use holdfast_testbed::swarm::{Peer, Population, SWARM_KEY, connection_table, inner};
use std::net::{Ipv4Addr, Ipv6Addr};

/// The VLAN of the mix's outside network.
pub(crate) const VLAN: u16 = 100;
const SWARM_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 1, 0, 0, 0, 0, 0x20);
/// The network that the partners use themselves, and the network that targets see instead.
const PARTNERS: Ipv4Addr = Ipv4Addr::new(172, 16, 0, 0);
const PARTNERS_MAPPED: Ipv4Addr = Ipv4Addr::new(10, 104, 0, 0);
const USERS: Ipv4Addr = Ipv4Addr::new(10, 112, 0, 0);
const SPOKES: Ipv4Addr = Ipv4Addr::new(10, 116, 0, 0);
const SITES: Ipv4Addr = Ipv4Addr::new(10, 120, 0, 0);
/// The part of the inside network that has the targets' own addresses.
const SERVERS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 0);
const SERVERS_LENGTH: u8 = 26;
/// The number of peers beyond which none is a [`Role::Site`], because each needs a connection.
const SITE_PEERS_END: usize = 10_000;
const ACCESS_RULES: &str = r#"allow = ["10.0.0.53 udp:53", "10.0.0.53 tcp:53", "192.0.2.50 tcp:22",
  "deny 192.0.2.0/24", "10.77.0.0/16 icmp", "web", "files", "media"]"#;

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
    pub(crate) is_tcp: bool,
    pub(crate) port: u16,
    pub(crate) target_port: u16,
}

pub(crate) const SERVICES: [Service; 3] = [
    // The plain workloads use this port too. `switch.c` recognises cleartext UDP by it.
    Service { name: "media", is_tcp: false, port: 4_444, target_port: 4_444 },
    Service { name: "web", is_tcp: true, port: 443, target_port: 8_443 },
    Service { name: "files", is_tcp: true, port: 445, target_port: 445 },
];

/// The tunnels and the configuration of one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Workload {
    /// The mix with source NAT, ECMP and forwarding between peers.
    Full,
    Mix,
    /// One cipher with no other feature.
    Plain(Cipher),
}

/// The use that a peer makes of its tunnel.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Role {
    /// The peer uses the services.
    #[default]
    Client,
    /// The peer uses the services, and has a `map_remote`.
    Partner,
    /// The peer reaches inside hosts with source NAT.
    User,
    /// The peer is one of two ECMP tunnels to a site that uses the services. Their indexes differ in
    /// the lowest bit.
    Site,
    /// The peer sends to the spoke whose index differs in the lowest bit.
    Spoke,
}

impl Role {
    /// Returns the address that the peer with this index has in its tunnel.
    pub(crate) fn address(self, index: usize) -> Ipv4Addr {
        match self {
            Self::Client => inner(index),
            Self::Partner => host(PARTNERS, index),
            Self::User => host(USERS, index),
            Self::Site => host(SITES, index & !1),
            Self::Spoke => host(SPOKES, index),
        }
    }

    /// Returns that address after `map_remote`.
    pub(crate) fn inside_address(self, index: usize) -> Ipv4Addr {
        if self == Self::Partner { host(PARTNERS_MAPPED, index) } else { self.address(index) }
    }
}

/// The properties of one tunnel, other than its cipher.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Tunnel {
    pub(crate) role: Role,
    pub(crate) is_v6: bool,
    pub(crate) has_ecn: bool,
}

impl Workload {
    pub(crate) const fn is_mixed(self) -> bool {
        !matches!(self, Self::Plain(_))
    }

    /// Returns the properties of a peer's tunnel. In the mixes, they are independent of each other and
    /// of the cipher, so all combinations occur.
    pub(crate) fn tunnel(self, index: usize) -> Tunnel {
        let group = index / 20;
        let role = match (self, index / 100 % 10) {
            (Self::Plain(_), _) => return Tunnel::default(),
            (_, 0) => Role::Partner,
            (Self::Full, 1..=5) => Role::User,
            (Self::Full, 6) if index < SITE_PEERS_END => Role::Site,
            (Self::Full, 7) => Role::Spoke,
            _ => Role::Client,
        };
        let has_ecn = (group + index / 1_000).is_multiple_of(2);
        Tunnel { role, is_v6: group.is_multiple_of(5), has_ecn }
    }

    pub(crate) fn vlan(self) -> Option<u16> {
        self.is_mixed().then_some(VLAN)
    }

    pub(crate) fn population(self) -> Population {
        let peer: fn(usize) -> Peer = match self {
            Self::Full => |index| Self::Full.mixed_peer(index),
            Self::Mix => |index| Self::Mix.mixed_peer(index),
            Self::Plain(Cipher::Gcm) => |index| Cipher::Gcm.peer(index),
            Self::Plain(Cipher::Cbc) => |index| Cipher::Cbc.peer(index),
            Self::Plain(Cipher::ChaCha) => |index| Cipher::ChaCha.peer(index),
        };
        let addresses = if self.is_mixed() { vec![SWARM_V6.into()] } else { Vec::new() };
        Population { addresses, peer, ..Population::default() }
    }

    fn mixed_peer(self, index: usize) -> Peer {
        let (usual, Tunnel { role, is_v6, .. }) =
            (Cipher::of_peer(index).peer(index), self.tunnel(index));
        let (domain, remote_ts) = match role {
            Role::Client => ("holdfast", usual.remote_ts),
            Role::Partner => ("partners", usual.remote_ts),
            Role::User => ("users", TrafficSelector::prefix(SERVERS, SERVERS_LENGTH)),
            Role::Site => ("sites", usual.remote_ts),
            Role::Spoke => ("spokes", TrafficSelector::prefix(SPOKES, 14)),
        };
        let outer = if is_v6 { SWARM_V6.into() } else { usual.outer };
        let identity = format!("swarm-{index}@{domain}.example");
        Peer { outer, inner: role.address(index), remote_ts, identity, ..usual }
    }

    /// Returns the members' connections and services, for the `targets` with these names.
    pub(crate) fn settings(self, targets: &[String]) -> String {
        let proposals = Cipher::ALL.map(Cipher::proposal);
        let ciphers = format!("esp_proposals = {proposals:?}\nesn = \"require\"\n");
        let mut text = connection_table() + &ciphers;
        if !self.is_mixed() {
            return text;
        }
        let connection = |name: &str, peers: &str, network: String, options: String| {
            format!(
                "\n[[connection]]\nname = \"{name}\"\nremote_id = \"{peers}.example\"\n\
                 psk = \"{SWARM_KEY}\"\nremote_ts = [\"{network}\"]\n{ciphers}{options}\n"
            )
        };
        text += &format!("{ACCESS_RULES}\n");
        let mapped = format!("map_remote = [\"{PARTNERS}/14 -> {PARTNERS_MAPPED}/14\"]\n");
        text +=
            &connection("partners", "*@partners", format!("{PARTNERS}/14"), mapped + ACCESS_RULES);
        if self == Self::Full {
            let users = reaching(&format!("{SERVERS}/{SERVERS_LENGTH}")) + "source_nat = true";
            text += &connection("users", "*@users", format!("{USERS}/14"), users);
            let spokes = reaching(&format!("{SPOKES}/14")) + "forward_to_peers = true";
            text += &connection("spokes", "*@spokes", format!("{SPOKES}/14"), spokes);
            for index in (0..SITE_PEERS_END).filter(|it| self.tunnel(*it).role == Role::Site) {
                let (name, site) = (format!("swarm-{index}"), index / 2);
                let options = format!(
                    "routing = \"static\"\nsite = \"site-{site}\"\necmp = true\n{ACCESS_RULES}"
                );
                let network = format!("{}/32", Role::Site.address(index));
                text += &connection(&name, &format!("{name}@sites"), network, options);
            }
            text += &nat_section();
        }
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

/// Returns the options of a connection whose peers reach `network` at the ports of the [`SERVICES`],
/// with as many rules as [`ACCESS_RULES`].
fn reaching(network: &str) -> String {
    let others = ["10.0.0.53 udp:53", "10.0.0.53 tcp:53", "10.77.0.0/16 icmp", "deny 192.0.2.50"];
    let ports = SERVICES.map(|it| format!("{}:{}", if it.is_tcp { "tcp" } else { "udp" }, it.port));
    let own = ["tcp:22".to_owned()].into_iter().chain(ports).map(|it| format!("{network} {it}"));
    let rules: Vec<String> = others.map(str::to_owned).into_iter().chain(own).collect();
    format!("local_ts = [\"{network}\"]\nallow = {rules:?}\n")
}

const fn host(network: Ipv4Addr, index: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(network.to_bits() + index as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mixed_benchmark_has_the_documented_shares_of_tunnels_within_each_cipher() {
        assert_eq!(Cipher::ALL.map(Cipher::share), [0.85, 0.1, 0.05]);
        for (workload, expected) in
            [(Workload::Mix, [20, 50, 10, 0, 0, 0]), (Workload::Full, [20, 50, 10, 50, 10, 10])]
        {
            for cipher in Cipher::ALL {
                let peers = (0..10_000).filter(|index| Cipher::of_peer(*index) == cipher);
                let tunnels: Vec<Tunnel> = peers.map(|index| workload.tunnel(index)).collect();
                let properties: [fn(&Tunnel) -> bool; 6] = [
                    |it| it.is_v6,
                    |it| it.has_ecn,
                    |it| it.role == Role::Partner,
                    |it| it.role == Role::User,
                    |it| it.role == Role::Site,
                    |it| it.role == Role::Spoke,
                ];
                let shares = properties
                    .map(|has| 100 * tunnels.iter().filter(|it| has(it)).count() / tunnels.len());
                assert_eq!(shares, expected, "{workload:?}, {cipher:?}");
            }
        }
    }
}
