//! Tests for certificate authentication of the gateway and the peer.

use holdfast_crypto::SecretBytes;
use holdfast_packet::Nanos;

use super::{CLIENT, assert_agreement, client, config, psk, the_child, the_ike_sa};
use crate::testing::certificates::{CA, OTHER_CA, UNIX_S, credential, trust};
use crate::testing::{Client, ClientConfig, Pair, certificates};
use crate::{Identity, IkeConfig, LocalAuth, Outcome, Refusal, RefusedPeer, Remark, RemoteAuth};

/// Returns a gateway that authenticates with a certificate and requires one from its peers.
pub(super) fn gateway() -> IkeConfig {
    let mut config = config();
    config.credentials = vec![
        credential(certificates::GATEWAY).unwrap(),
        credential(certificates::GATEWAY_RSA).unwrap(),
    ];
    let connection = &mut config.connections[0];
    connection.local_auth = LocalAuth::Certificate;
    connection.remote_auth = RemoteAuth::Certificate(trust(CA).unwrap());
    connection.psk = SecretBytes::default();
    config
}

/// Returns a client that authenticates with the certificate `pem` and requires one from the
/// gateway.
pub(super) fn with(pem: &str) -> ClientConfig {
    ClientConfig {
        credential: Some(credential(pem).unwrap()),
        trust: Some(trust(CA).unwrap()),
        ..client()
    }
}

fn refusal(pair: &mut Pair) -> RefusedPeer {
    match pair.gateway.poll_remark() {
        Some(Remark::Refused(refused)) => refused,
        other => panic!("{other:?}"),
    }
}

#[test]
fn mutual_certificate_authentication_works_and_survives_a_failover() {
    for (pem, seed) in [(certificates::CLIENT, 1), (certificates::CLIENT_RSA, 2)] {
        let mut pair = Pair::new(gateway(), with(pem), seed);
        assert!(pair.connect(), "{:?}", pair.gateway.poll_remark());
        pair.run_ms(100);
        assert_agreement(&mut pair);
        pair.take_over();
        let old = the_child(&pair);
        pair.gateway.rekey_child(pair.now, old).unwrap();
        pair.run_ms(5_000);
        assert_ne!(the_child(&pair), old);
        assert_agreement(&mut pair);
    }
}

#[test]
fn psk_and_certificate_authentication_can_be_mixed() {
    // One side uses a pre-shared key, and the other a certificate.
    let mut config = gateway();
    config.connections[0].remote_auth = RemoteAuth::Psk;
    config.connections[0].psk = psk();
    let of_key = ClientConfig { trust: Some(trust(CA).unwrap()), ..client() };
    let mut pair = Pair::new(config.clone(), of_key, 3);
    assert!(pair.connect(), "{:?}", pair.gateway.poll_remark());
    let mut pair = Pair::new(config, with(certificates::CLIENT), 4);
    assert!(!pair.connect());
    assert_eq!(refusal(&mut pair).reason, Refusal::AuthenticationMethod);

    let mut config = gateway();
    config.connections[0].local_auth = LocalAuth::Psk;
    config.connections[0].psk = psk();
    let wants_key = ClientConfig { trust: None, ..with(certificates::CLIENT) };
    let mut pair = Pair::new(config, wants_key, 5);
    assert!(pair.connect(), "{:?}", pair.gateway.poll_remark());
}

#[test]
fn a_psk_is_refused_if_the_connection_requires_a_certificate() {
    for key in [SecretBytes::default(), psk()] {
        for config_key in [SecretBytes::default(), psk()] {
            let mut config = gateway();
            config.connections[0].psk = config_key;
            let knows = ClientConfig { psk: key.clone(), ..client() };
            let mut pair = Pair::new(config, knows, 6);
            assert!(!pair.connect());
            let refused = refusal(&mut pair);
            assert_eq!(refused.reason, Refusal::AuthenticationMethod);
            let other = "the remote_id of a connection that uses a pre-shared key";
            assert_eq!(refused.accepted, format!("a certificate, or {other}"));
        }
    }
}

#[test]
fn peers_with_only_legacy_signature_methods_get_an_rsa_signature() {
    let old = ClientConfig { legacy_signatures: true, ..with(certificates::CLIENT_RSA) };
    let mut pair = Pair::new(gateway(), old.clone(), 7);
    assert!(pair.connect(), "{:?}", pair.gateway.poll_remark());
    // The client cannot verify Ed25519, which is now the gateway's only credential.
    let mut config = gateway();
    config.credentials.pop();
    let mut pair = Pair::new(config, old, 8);
    assert!(!pair.connect());
    assert_eq!(refusal(&mut pair).reason, Refusal::NoCredential);
}

#[test]
fn devices_get_the_rsa_certificate_in_either_order_of_the_credentials() {
    let mut config = gateway();
    config.local_identity = "gateway.example.org".parse().unwrap();
    config.connections[0].remote_auth = RemoteAuth::Eap(holdfast_eap::Offer::Passwords);
    let rsa = credential(certificates::GATEWAY_RSA).unwrap();
    for _ in 0..2 {
        let hashes = holdfast_pki::Hashes::OURS;
        let proof = config.own_proof(&config.connections[0], None, None, hashes, UNIX_S).unwrap();
        let mut chain = crate::codec::Chain::new();
        proof.append_certificates(&mut chain);
        assert_eq!(chain.body(crate::codec::PayloadType::CERT).unwrap()[1..], rsa.chain()[0]);
        config.credentials.reverse();
    }
}

#[test]
fn the_gateway_certificate_is_selected_by_the_requested_idr() {
    let name = |text: &str| text.parse::<Identity>().unwrap();
    let mut config = gateway();
    config.local_identity = name("gateway.example.org");
    for (asked, answered) in [
        (None, "gateway.example.org"),
        (Some("vpn.example.org"), "vpn.example.org"),
        (Some("198.51.100.100"), "198.51.100.100"),
        (Some("O=Example, CN=gateway with RSA"), "O=Example, CN=gateway with RSA"),
        (Some("unknown.example.org"), "gateway.example.org"),
    ] {
        let asks = ClientConfig { asks_for: asked.map(name), ..with(certificates::CLIENT) };
        let mut pair = Pair::new(config.clone(), asks, 9);
        assert!(pair.connect(), "{asked:?}");
        let proven: Vec<_> = pair.client.ike().sas().map(|sa| sa.identity).collect();
        assert_eq!(proven, [name(answered)], "{asked:?}");
    }
}

#[test]
fn certificate_refusals_report_their_specific_reason() {
    let outsider = with(certificates::UNTRUSTED_CLIENT);
    let somebody = ClientConfig {
        identity: "boss@example.org".parse().unwrap(),
        ..with(certificates::CLIENT)
    };
    let by_number = ClientConfig {
        identity: Identity::KeyId(b"client".to_vec()),
        ..with(certificates::CLIENT)
    };
    for (client, reason) in [
        (outsider, Refusal::CertificateUntrusted),
        (somebody, Refusal::CertificateIdentity),
        (by_number, Refusal::CertificateIdentity),
    ] {
        let mut pair = Pair::new(gateway(), client, 10);
        assert!(!pair.connect());
        assert_eq!(pair.client.failure(), Some(24));
        let refused = refusal(&mut pair);
        assert_eq!((refused.reason, refused.connection.as_str()), (reason, "road"));
        assert!(!refused.accepted.is_empty());
        assert_eq!(pair.gateway.counters().refused(reason), 1);
    }
    let mut pair = Pair::new(gateway(), with(certificates::CLIENT), 11);
    pair.gateway.set_clock(Nanos::ZERO, UNIX_S + 200 * 365 * 86_400);
    assert!(!pair.connect());
    assert_eq!(refusal(&mut pair).reason, Refusal::CertificateExpired);
}

#[test]
fn the_issuing_ca_selects_the_connection() {
    let mut config = gateway();
    let mut second = config.connections[0].clone();
    second.name = "partners".to_owned();
    second.remote_auth = RemoteAuth::Certificate(trust(OTHER_CA).unwrap());
    config.connections.push(second);
    for (pem, name) in
        [(certificates::CLIENT, "road"), (certificates::UNTRUSTED_CLIENT, "partners")]
    {
        let mut pair = Pair::new(config.clone(), with(pem), 12);
        assert!(pair.connect(), "{:?}", pair.gateway.poll_remark());
        assert_eq!(pair.gateway.sas().next().unwrap().connection, name);
    }
}

#[test]
fn ike_sa_init_omits_certreq_and_hash_algorithms_without_certificates() {
    let mut plain = Pair::new(config(), client(), 13);
    assert!(plain.connect());
    let mut pair = Pair::new(gateway(), with(certificates::CLIENT), 13);
    assert!(pair.connect());
    let answer = |pair: &Pair| {
        let first = pair.sent.iter().find(|(is_gateway, _)| *is_gateway);
        first.map(|(_, datagram)| datagram.payload.len()).unwrap()
    };
    // The extra bytes are a notification with four hash algorithms and a CERTREQ with one CA.
    assert_eq!(answer(&pair), answer(&plain) + 8 + 8 + 5 + 20);
}

#[test]
fn an_ike_sa_is_reestablished_with_certificates() {
    let mut pair = Pair::new(gateway(), with(certificates::CLIENT), 14);
    assert!(pair.connect());
    pair.run_ms(100);
    pair.take_over();
    let old = the_ike_sa(&pair);
    pair.gateway.reestablish(pair.now, old).unwrap();
    pair.run_ms(5_000);
    let outcome = std::iter::from_fn(|| pair.gateway.poll_outcome()).find(|outcome| {
        matches!(outcome, Outcome::Reestablished { .. } | Outcome::NotReestablished { .. })
    });
    let Some(Outcome::Reestablished { new, .. }) = outcome else { panic!("{outcome:?}") };
    assert_eq!(the_ike_sa(&pair), new);
    assert_agreement(&mut pair);
}

#[test]
fn initiating_without_a_usable_certificate_reports_no_credential() {
    let mut config = gateway();
    config.credentials.clear();
    config.retransmit.attempts = 2;
    let mut pair = Pair::new(config, with(certificates::CLIENT), 18);
    pair.gateway.initiate_connection(pair.now, "road", CLIENT.into()).unwrap();
    pair.run_ms(60_000);
    let outcomes: Vec<_> = std::iter::from_fn(|| pair.gateway.poll_outcome()).collect();
    let [Outcome::UnconfirmedRefusal(report), failure] = &outcomes[..] else {
        panic!("{outcomes:?}")
    };
    let (connection, reason) = ("road".to_owned(), Refusal::NoCredential);
    let phase_1 = Some(report.clone());
    assert_eq!(*failure, Outcome::InitiationFailed { connection, reason, phase_1 });
}

/// Checks that a login with the same certificate identity from another address counts as the same
/// peer, because nobody else has its certificate.
#[test]
fn a_certificate_proves_an_identity_but_a_shared_psk_does_not() {
    let config = gateway();
    let connection = config.connections[0].clone();
    assert_eq!(connection.remote_identity, None);
    let pair = Pair::new(config, with(certificates::CLIENT), 15);
    assert!(pair.gateway.settings.proves_identity(&connection));
    let keyed = Pair::new(super::config(), client(), 16);
    assert!(!keyed.gateway.settings.proves_identity(&super::config().connections[0]));
}

#[test]
fn certificates_are_fragmented_to_fit_a_small_mtu() {
    let mut config = gateway();
    config.fragment_size = 576;
    let narrow = ClientConfig { fragment_size: 576, ..with(certificates::CLIENT_RSA) };
    let mut pair = Pair::new(config, narrow, 17);
    assert!(pair.connect());
    assert!(pair.sent.iter().all(|(_, datagram)| datagram.payload.len() <= 576 - 28));
}

#[test]
fn the_cached_ike_auth_response_is_dropped_once_the_peer_sends_esp() {
    let mut pair = Pair::new(gateway(), with(certificates::CLIENT), 60);
    assert!(pair.connect(), "{:?}", pair.gateway.poll_remark());
    pair.run_ms(100);
    let (ike, child) = (the_ike_sa(&pair), the_child(&pair));
    let recorded = |pair: &Pair| pair.committed.ike_sas[&ike].as_bytes().len();
    let before = recorded(&pair);
    pair.gateway.report_alive(pair.now, child);
    pair.collect();
    assert!(recorded(&pair) + 500 < before, "{} of {before} octets", recorded(&pair));
    pair.take_over();
    let (now, theirs) = (pair.now, pair.client.ike().sas().next().unwrap().spi);
    pair.client.ike().rekey_ike(now, theirs).unwrap();
    pair.run_ms(1_000);
    assert_ne!(the_ike_sa(&pair), ike);
    assert_agreement(&mut pair);
}

/// Checks that the IKE_AUTH response is signed only once for a login that requests another peer's
/// address. Such a login waits for a liveness probe, and is processed repeatedly in the meantime.
#[test]
fn ike_auth_response_that_waits_for_an_inner_address_is_signed_only_once() {
    let mut ours = gateway();
    let of_keys = config().connections.remove(0);
    ours.connections[0].name = "by certificate".to_owned();
    ours.connections.push(of_keys);
    let mut pair = Pair::new(ours, client(), 61);
    assert!(pair.connect(), "{:?}", pair.gateway.poll_remark());
    pair.run_ms(100);
    let holder = the_ike_sa(&pair);
    pair.translate([203, 0, 113, 30]);
    pair.client = Client::new(with(certificates::CLIENT), [7; 32]);
    pair.client.ike().set_clock(Nanos::ZERO, UNIX_S);
    pair.client.connect(pair.now);
    pair.run_ms(500);
    assert!(!pair.client.established(), "the holder may still answer");
    // Without credentials, a second signature would fail.
    pair.gateway.set_credentials(Vec::new());
    pair.run_ms(5_000);
    assert!(pair.client.established(), "{:?}", pair.gateway.poll_remark());
    assert!(pair.gateway.sas().any(|sa| sa.spi != holder && !sa.children.is_empty()));
}

#[test]
fn certificate_refusal_has_the_issuers_and_the_dates_of_both_sides_in_both_roles() {
    let period = "valid from 2026-12-21T13:35:59Z to 2126-11-27T13:35:59Z";
    let issuer = r#"issued by "O=Example, CN=Another authority of tests" to client@example.org"#;

    for (ca, unix_s, expected) in [
        (CA, UNIX_S, r#"it trusts "O=Example, CN=Authority of tests""#),
        (OTHER_CA, 5_000_000_000, "clock (2128-06-11T08:53:20Z)"),
    ] {
        let [mut responding, mut initiating] = [1, 2].map(|seed| {
            let mut config = gateway();
            config.connections[0].remote_auth = RemoteAuth::Certificate(trust(ca).unwrap());
            let mut pair = Pair::new(config, with(certificates::UNTRUSTED_CLIENT), seed);
            pair.gateway.set_clock(Nanos::ZERO, unix_s);
            pair
        });
        assert!(!responding.connect());

        initiating.gateway.initiate_connection(initiating.now, "road", CLIENT.into()).unwrap();
        initiating.run_ms(1_000);
        let outcome = initiating.gateway.poll_outcome();
        let Some(Outcome::InitiationFailed { phase_1: Some(report), .. }) = outcome else {
            panic!("{outcome:?}")
        };

        for row in [refusal(&mut responding), *report] {
            assert!(row.offered.contains(period) && row.offered.contains(issuer), "{row:?}");
            assert!(row.accepted.ends_with(expected), "{row:?}");
        }
    }
}
