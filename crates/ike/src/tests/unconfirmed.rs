//! Clients that discard our IKE_AUTH response without a notification.

use holdfast_packet::Nanos;

use super::crowd::{Crowd, outer};
use super::{client, config};
use crate::testing::ClientConfig;
use crate::{Refusal, RefusedPeer};

/// Logs a client in, runs `meanwhile`, and lets the client vanish. Returns the rows after DPD has removed its IKE SA.
fn rows_after_dpd(meanwhile: impl FnOnce(&mut Crowd)) -> Vec<RefusedPeer> {
    let mut config = config();
    config.connections[0].liveness_s = Some(30);
    let timeout_ms = config.retransmit.patience_ms();
    let mut crowd = Crowd::new(config);
    crowd.log_in(ClientConfig { address: outer(1), ..client() });
    meanwhile(&mut crowd);
    crowd.vanish(1);
    crowd.run_ms(31_000 + timeout_ms);
    assert_eq!(crowd.gateway.sas().count(), 0);
    assert_eq!(crowd.gateway.counters().refused(Refusal::PeerUnresponsive), 1);
    crowd.refusals(Refusal::GatewayUntrusted).into_iter().cloned().collect()
}

#[test]
fn a_client_that_is_never_heard_after_ike_auth_leaves_a_row() {
    let rows = rows_after_dpd(|_| {});
    let [row] = &rows[..] else { panic!("{rows:?}") };
    assert_eq!(row.identity, Some(client().identity));
    assert_eq!((row.peer.ip(), &*row.connection), (outer(1), "road"));
    assert_eq!(row.offered, "no IKE or ESP packet after its IKE_AUTH request, until DPD timed out");
}

#[test]
fn a_client_that_answered_dpd_once_leaves_no_row() {
    assert_eq!(rows_after_dpd(|crowd| crowd.run_ms(31_000)), []);
}

#[test]
fn a_client_that_sent_esp_leaves_no_row() {
    let rows = rows_after_dpd(|crowd| {
        let child = crowd.gateway.sas().next().unwrap().children[0];
        crowd.gateway.alive_since(crowd.now, child, Nanos::ZERO);
    });
    assert_eq!(rows, []);
}

#[test]
fn a_new_owner_reports_no_client_that_may_have_sent_esp_to_the_previous_owner() {
    assert_eq!(rows_after_dpd(Crowd::take_over), []);
}
