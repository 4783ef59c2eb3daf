//! Tests for `disconnect_at_expiry`. The peer's certificate expires after 600 s.

use super::access::{log_in, verdict};
use super::early_records::without_groups;
use super::the_ike_sa;
use super::user_groups::{by_tls, dana, finished, for_groups, refusal};
use crate::testing::Pair;
use crate::testing::certificates::UNIX_S;
use crate::{IkeConfig, Refusal, Verdict};

fn gateway(kind: &str, disconnect_at_expiry: bool) -> IkeConfig {
    let mut config = for_groups(kind, &["all"]);
    config.connections[0].admission.disconnect_at_expiry = disconnect_at_expiry;
    config
}

fn is_connected_at(pair: &mut Pair, seconds: u64) -> bool {
    pair.run_ms(seconds * 1_000 - pair.now.ms());
    !pair.committed.children.is_empty()
}

#[test]
fn peer_is_disconnected_when_its_certificate_expires_also_after_a_rekey_or_a_failover() {
    let rekey = |pair: &mut Pair| pair.gateway.rekey_ike(pair.now, the_ike_sa(pair)).unwrap();
    let events: [&dyn Fn(&mut Pair); 3] = [&|_| (), &rekey, &Pair::take_over];
    for event in events {
        for mut pair in [
            log_in(gateway("certificate", true), dana()),
            finished(by_tls(gateway("eap-tls", true))),
        ] {
            event(&mut pair);
            assert!(is_connected_at(&mut pair, 600));
            assert!(!is_connected_at(&mut pair, 612));
            assert_eq!(refusal(&mut pair).reason, Refusal::CertificateExpired);
            assert!(pair.committed.ike_sas.is_empty());
        }
    }
}

#[test]
fn expired_certificate_stays_connected_until_disconnect_at_expiry_is_switched_on() {
    let mut pair = log_in(gateway("certificate", false), dana());
    assert!(is_connected_at(&mut pair, 700));
    assert_eq!(verdict(&mut pair, &gateway("certificate", false)), Verdict::Stays);
    assert_eq!(verdict(&mut pair, &gateway("certificate", true)), Verdict::Ends);
}

#[test]
fn disconnect_at_expiry_applies_to_a_session_that_began_without_it() {
    let mut pair = log_in(gateway("certificate", false), dana());
    pair.gateway.swap_connections(&mut crate::PreparedConnections::new(
        gateway("certificate", true).connections,
    ));
    assert_eq!(pair.gateway.review(the_ike_sa(&pair), &[]), Verdict::Stays);
    assert!(is_connected_at(&mut pair, 600) && !is_connected_at(&mut pair, 612));
    let mut unknown = without_groups(log_in(gateway("certificate", false), dana()));
    assert_eq!(verdict(&mut unknown, &gateway("certificate", true)), Verdict::Ends);
}

#[test]
fn certificate_expiry_follows_a_wall_clock_that_is_set_back() {
    let mut pair = log_in(gateway("certificate", true), dana());
    pair.gateway.set_clock(pair.now, UNIX_S - 100);
    assert!(is_connected_at(&mut pair, 699) && !is_connected_at(&mut pair, 713));
}
