//! Simulated IKEv2 peers. Each peer connects from its own address, using IKE_SA_INIT with
//! Curve25519 and IKE_AUTH with a pre-shared key.

use crate::member::COMMON;
use holdfast_crypto::SecretBytes;
use holdfast_ike::testing::{Client, ClientConfig};
use holdfast_ike::{Connection, Datagram, Identity, IkeConfig};
use holdfast_ipsec::TrafficSelector;
use holdfast_packet::Nanos;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

const PSK: &[u8] = b"a pre-shared key of the bench";
/// The outer and inner addresses of the benchmark's first simulated IKE peer.
const OUTSIDE: Ipv4Addr = Ipv4Addr::new(100, 64, 0, 0);
const INSIDE: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 0);

/// The number of concurrent handshakes. With more, the gateway would demand a cookie, which costs
/// the peer a round trip but costs the gateway little.
pub(crate) const AT_ONCE: u32 = 24;

/// Returns a gateway configuration that accepts the benchmark's simulated IKE peers, with all
/// numeric options at their defaults.
pub(crate) fn gateway() -> IkeConfig {
    let mut config = IkeConfig::new(COMMON, Identity::Ipv4(COMMON));
    let mut connection = Connection::new("road", SecretBytes::new(PSK.to_vec()));
    connection.local_ts = vec![TrafficSelector::host(COMMON)];
    connection.remote_ts = vec![TrafficSelector::prefix(INSIDE, 10)];
    config.connections.push(connection);
    config
}

/// One simulated IKEv2 peer, which the gateway sees at `address`.
pub(crate) struct Peer {
    client: Client,
    address: IpAddr,
}

impl Peer {
    pub(crate) fn new(number: u32) -> Self {
        let address = Ipv4Addr::from_bits(OUTSIDE.to_bits() + number);
        let mut config = ClientConfig::new(address, COMMON, SecretBytes::new(PSK.to_vec()));
        config.identity = Identity::Email(format!("peer-{number}@holdfast.example"));
        config.local_ts =
            vec![TrafficSelector::host(Ipv4Addr::from_bits(INSIDE.to_bits() + number))];
        config.remote_ts = vec![TrafficSelector::host(COMMON)];
        let mut seed = [0x5a; 32];
        seed[..4].copy_from_slice(&number.to_be_bytes());
        Self { client: Client::new(config, seed), address: address.into() }
    }

    pub(crate) fn connect(&mut self, now: Nanos) {
        self.client.connect(now);
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.client.established()
    }

    pub(crate) fn address(&self) -> IpAddr {
        self.address
    }

    /// Returns the simulated peer's pending IKE datagrams, addressed as the gateway receives them.
    pub(crate) fn says(&mut self) -> Vec<Datagram> {
        let mut said = Vec::new();
        while let Some(ready) = self.client.poll_ready() {
            let seen = ready.datagrams.into_iter().map(|datagram| Datagram {
                local: None,
                local_port: datagram.remote.port(),
                remote: SocketAddr::new(self.address, datagram.local_port),
                payload: datagram.payload,
            });
            said.extend(seen);
        }
        said
    }

    /// Delivers a datagram from the gateway to the peer.
    pub(crate) fn hears(&mut self, now: Nanos, datagram: &Datagram) {
        let remote = SocketAddr::new(COMMON.into(), datagram.local_port);
        let local_port = datagram.remote.port();
        let payload = datagram.payload.clone();
        self.client.handle_datagram(now, &Datagram { local: None, local_port, remote, payload });
    }
}
