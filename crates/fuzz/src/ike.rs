use crate::input::Input;
use holdfast_crypto::SecretBytes;
use holdfast_ike::{Connection, Datagram, Identity, Ike, IkeConfig};
use holdfast_ipsec::TrafficSelector;
use holdfast_packet::{Nanos, udp};
use std::net::{Ipv4Addr, SocketAddr};

const COMMON: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
const PEER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 10);

/// The offsets of the Length and Version fields in the IKE header.
const LENGTH: std::ops::Range<usize> = 24..28;
const VERSION: usize = 17;

/// Sends arbitrary datagrams at varying intervals to a gateway with one connection, and checks that
/// no IKE SA is established.
pub fn ike(bytes: &[u8]) {
    let mut connection =
        Connection::new("peers", SecretBytes::new(b"a key of the fuzzer".to_vec()));
    connection.local_ts = vec![TrafficSelector::host(COMMON)];
    connection.remote_ts = vec![TrafficSelector::prefix(PEER, 24)];
    let mut config = IkeConfig::new(COMMON, Identity::Ipv4(COMMON));
    config.connections = vec![connection];
    let mut gateway = Ike::new(config, [7; 32]);
    let mut now = Nanos::from_secs(1);
    let mut input = Input::new(bytes);
    while !input.has_ended() {
        let [flags, pause] = input.array();
        let mut payload = input.piece().to_vec();
        if flags & 1 == 0 {
            // Correct the length and the version, because otherwise the message is dropped
            // immediately.
            let length = u32::try_from(payload.len()).unwrap_or(u32::MAX).to_be_bytes();
            if let Some(field) = payload.get_mut(LENGTH) {
                field.copy_from_slice(&length);
            }
            if let Some(version) = payload.get_mut(VERSION) {
                *version = 0x20;
            }
        }
        let local_port = if flags & 2 == 0 { udp::PORT_IKE } else { udp::PORT_NAT_TRAVERSAL };
        let remote = SocketAddr::new(PEER.into(), local_port);
        now = now.plus_ms(u64::from(pause).pow(2));
        gateway.handle_timeout(now);
        gateway.handle_datagram(now, &Datagram { local: None, local_port, remote, payload });
        while gateway.poll_ready().is_some() {}
        while gateway.poll_outcome().is_some() {}
    }
    assert_eq!(gateway.sas().count(), 0, "an SA was established without the key");
}
