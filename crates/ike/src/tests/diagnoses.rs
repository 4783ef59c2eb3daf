//! Tests for the phase, the connection and the values in the reports of refusals.

use holdfast_eap::Offer;
use holdfast_eap::testing::Peer;

use super::access::{gateway, log_in};
use super::logins::device;
use super::{CLIENT, client, config, psk, the_child};
use crate::ConnectionOptions;
use crate::codec::{Chain, Header, Notify, NotifyType};
use crate::exchanges::init::plain_message;
use crate::testing::{ClientConfig, Pair};
use crate::{
    Connection, Datagram, Identity, IkeConfig, NegotiationPhase, Outcome, Refusal, RefusedPeer,
    Remark, RemoteAuth,
};

/// Returns a gateway with remote access for any identity, and a partner `road` that `change` edits.
fn hub(change: impl FnOnce(&mut Connection)) -> IkeConfig {
    let mut config = config();
    config.connections[0].remote_identity = Some(Identity::Fqdn("partner.example".to_owned()));
    change(&mut config.connections[0]);

    let remote_auth = RemoteAuth::Eap(Offer::Passwords);
    config.connections.push(Connection::from(ConnectionOptions {
        remote_auth,
        ..Connection::new("people", psk()).options()
    }));
    config
}

fn refusal(config: IkeConfig) -> RefusedPeer {
    let identity = Identity::Fqdn("router".to_owned());
    let mut pair = Pair::new(config, ClientConfig { identity, ..client() }, 1);
    assert!(!pair.connect());

    let Some(Remark::Refused(row)) = pair.gateway.poll_remark() else { panic!("no report") };
    row
}

fn initiating(config: IkeConfig) -> Pair {
    let mut pair = Pair::new(config, client(), 2);
    pair.gateway.initiate_connection(pair.now, "road", CLIENT.into()).unwrap();
    pair
}

#[test]
fn wrong_identity_is_compared_with_the_connection_that_has_the_peers_address_subnet_or_name() {
    for (config, expected) in [
        (hub(|it| it.remote_addresses = vec![client().address.into()]), "partner.example (FQDN)"),
        (hub(|it| it.remote_ts = client().local_ts), "partner.example (FQDN)"),
        (hub(|it| it.remote_identity = Some(Identity::KeyId("router".into()))), "router (key ID)"),
    ] {
        let row = refusal(config);
        assert_eq!((row.reason, &*row.connection), (Refusal::UnknownIdentity, "road"));
        assert_eq!(row.offered, "the identity router (FQDN) with a pre-shared key");
        assert!(row.accepted.contains(expected), "{row:?}");
    }
}

#[test]
fn refusal_without_a_clear_connection_names_both_possible_mistakes() {
    let row = refusal(hub(|_| ()));
    assert_eq!((row.reason, &*row.connection), (Refusal::AuthenticationMethod, "people"));
    assert_eq!(row.accepted, "EAP, or the remote_id of a connection that uses a pre-shared key");

    let mut config = hub(|it| it.remote_addresses = vec![client().address.into()]);
    config.connections.push(Connection::new("anyone", b"another key"[..].into()));
    let row = refusal(config);
    assert_eq!((row.reason, &*row.connection), (Refusal::AuthenticationFailed, "road, anyone"));
    assert!(row.accepted.contains("road requires the identity partner.example"), "{row:?}");
}

#[test]
fn forged_refusal_is_reported_once_as_unconfirmed_and_the_tunnel_still_comes_up() {
    let mut pair = initiating(config());
    let request = pair.commit_without_sending().remove(0);
    assert!(!pair.gateway.cancel_futile_initiation("road"));

    let (header, _) = Header::parse(&request.payload).unwrap();
    let error = Chain::of(&Notify::new(NotifyType::NO_PROPOSAL_CHOSEN, &[]));
    let forged = Datagram { payload: plain_message(&header.reply(), &error), ..request };
    pair.gateway.handle_datagram(pair.now, &forged);
    pair.gateway.handle_datagram(pair.now, &forged);

    let Some(Outcome::UnconfirmedRefusal(row)) = pair.gateway.poll_outcome() else { panic!() };
    assert_eq!((row.phase, row.reason), (NegotiationPhase::Ike, Refusal::NoProposal));
    assert_eq!(pair.gateway.poll_outcome(), None);

    pair.run_ms(2_000);
    the_child(&pair);
}

#[test]
fn responder_with_another_identity_is_reported_with_both_identities() {
    let mut pair = initiating(hub(|_| ()));
    pair.run_ms(1_000);

    let outcome = pair.gateway.poll_outcome();
    let Some(Outcome::InitiationFailed { phase_1: Some(row), .. }) = outcome else { panic!() };
    assert_eq!(row.reason, Refusal::UnknownIdentity);
    assert!(row.offered.contains("client@example.org (e-mail address)"), "{row:?}");
    assert!(row.accepted.contains("partner.example (FQDN)"), "{row:?}");
}

#[test]
fn connection_that_is_disabled_at_any_step_of_its_initiation_gets_no_ike_sa() {
    for steps in 0..100 {
        let mut pair = initiating(config());
        (0..steps).for_each(|_| pair.step());
        if pair.gateway.counters().established > 0 {
            return;
        }

        pair.gateway.settings.config.connections[0].disabled = true;
        pair.run_ms(1_000);
        assert_eq!((pair.gateway.initiations(), pair.gateway.sas().count()), (0, 0), "{steps}");
        assert!(pair.gateway.initiate_connection(pair.now, "road", CLIENT.into()).is_err());
    }
    panic!("the handshake does not end");
}

#[test]
fn failed_eap_login_names_only_the_connection_that_the_user_would_get() {
    for (connections, name, expected) in [
        (["eap-tls", "eap", "eap alice"], r"OFFICE\Alice", "eap alice"),
        (["eap-tls", "eap alice", "eap"], "alcie", "eap"),
        (["radius", "eap-tls", "eap"], "alice", "eap"),
        (["eap", "eap-tls", "radius"], "bob", "radius"),
    ] {
        let mut pair = log_in(gateway(&connections), device(Peer::new(name, &["wrong"; 3])));
        assert_eq!(super::user_groups::refusal(&mut pair).connection, expected, "{name}");
    }
}
