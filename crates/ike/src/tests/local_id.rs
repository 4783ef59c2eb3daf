//! Tests for a connection's own identity.

use holdfast_eap::testing::Peer;
use holdfast_eap::{Account, Offer};

use super::{CLIENT, GATEWAY, certificates, client, config};
use crate::ConnectionOptions;
use crate::testing::certificates::{CA, trust};
use crate::testing::{ClientConfig, Pair};
use crate::{Connection, Identity, RemoteAuth};

fn name() -> Identity {
    Identity::Fqdn("vpn.example.org".to_owned())
}

fn seen_by_peer(mut pair: Pair) -> Option<Identity> {
    pair.run_ms(1_000);
    pair.client.ike().sas().next().map(|sa| sa.identity)
}

#[test]
fn peer_sees_the_local_id_of_its_connection_with_a_key_or_certificate_whichever_side_initiates() {
    for (mut config, trust) in [(config(), None), (certificates::gateway(), trust(CA).ok())] {
        config.connections[0].remote_auth = RemoteAuth::Psk;
        config.connections[0].psk = super::psk();
        config.connections[0].local_identity = Some(name());
        let peer = ClientConfig { trust, ..client() };
        let mut pair = Pair::new(config.clone(), peer.clone(), 1);
        assert!(pair.connect());
        assert_eq!(seen_by_peer(pair), Some(name()));
        let mut pair = Pair::new(config, peer, 2);
        pair.gateway.initiate_connection(pair.now, "road", CLIENT.into()).unwrap();
        assert_eq!(seen_by_peer(pair), Some(name()));
    }
}

#[test]
fn eap_client_gets_the_local_id_of_another_connection_only_if_it_requests_that_identity() {
    let mut config = config();
    config.users = [("alice".to_owned(), Account::with_password("wonderland"))].into();
    config.connections[0].remote_auth = RemoteAuth::Eap(Offer::Passwords);
    let usual = config.connections[0].clone();
    config.connections.push(Connection::from(ConnectionOptions {
        name: "named".to_owned(),
        local_identity: Some(name()),
        ..usual.options()
    }));
    for asks_for in [None, None, Some(name()), Some(name())] {
        config.connections.reverse();
        let expected = asks_for.clone().unwrap_or(Identity::Ipv4(GATEWAY));
        let eap = Some(Peer::new("alice", &["wonderland"]));
        let mut pair = Pair::new(config.clone(), ClientConfig { eap, asks_for, ..client() }, 1);
        assert!(pair.connect());
        assert_eq!(seen_by_peer(pair), Some(expected));
    }
}
