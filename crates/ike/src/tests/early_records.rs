//! Tests for IKE SAs whose records lack details of the login, because an early release wrote them.
//! `tests/golden.rs` has the real records of such releases, which all use a pre-shared key.

use std::sync::Arc;

use holdfast_eap::{Account, Offer};
use holdfast_pki::{CertificatePath, Trust};

use super::access::{KINDS, gateway, log_in, peer_for, verdict};
use super::{the_child, the_ike_sa};
use crate::policy::access::{Authenticated, Evidence};
use crate::testing::Pair;
use crate::testing::certificates::{CA, CRL, OTHER_CA, REVOKING_CA, UNIX_S};
use crate::{IkeConfig, RemoteAuth, Verdict};

/// Edits the record of the only IKE SA, and lets a new owner restore it.
fn recorded_with(mut pair: Pair, edit: impl FnOnce(&mut Authenticated)) -> Pair {
    let spi = the_ike_sa(&pair);
    edit(&mut pair.gateway.sas.by_spi.get_mut(&spi).unwrap().authenticated);
    pair.gateway.check_liveness(pair.now, spi).unwrap();
    pair.run_ms(100);
    pair.take_over();
    pair
}

/// Leaves only the identity, the connection and the fingerprint of the login.
pub(super) fn without_evidence(pair: Pair) -> Pair {
    recorded_with(pair, |proof| proof.login = None)
}

/// Removes the peer's address, its groups, and the names and the expiry of its certificate.
pub(super) fn without_groups(pair: Pair) -> Pair {
    recorded_with(pair, |proof| {
        let login = Arc::make_mut(proof.login.as_mut().unwrap());
        login.from = None;
        if let Evidence::Certificate(path) | Evidence::Tls(Some(path)) = &mut login.evidence {
            // Version 1 of a path ends after its links.
            let bytes = path.to_bytes();
            let version_1 = |len| CertificatePath::from_bytes(&[&[1], &bytes[1..len]].concat());
            *path = (2..bytes.len()).find_map(version_1).unwrap();
        }
    })
}

/// Returns the verdict on a session without evidence that began under `before`, and was then rekeyed.
fn verdict_after(kind: &str, before: &IkeConfig, change: impl FnOnce(&mut IkeConfig)) -> Verdict {
    let mut pair = without_evidence(log_in(before.clone(), peer_for(kind).0));
    let old = the_ike_sa(&pair);
    pair.gateway.rekey_ike(pair.now, old).unwrap();
    pair.run_ms(1_000);
    assert_ne!(the_ike_sa(&pair), old);

    let mut after = before.clone();
    change(&mut after);
    verdict(&mut pair, &after)
}

#[test]
fn session_without_evidence_survives_unrelated_changes() {
    for kind in KINDS {
        let found = verdict_after(kind, &gateway(&[kind]), |config| {
            config.connections[0].child_lifetime_s = 600;
            config.connections.extend(gateway(&[&format!("{kind} somebody")]).connections);
            config.users.insert("carol".to_owned(), Account::with_password("new"));
        });
        assert_eq!(found, Verdict::Stays, "{kind}");
    }
}

#[test]
fn session_without_evidence_ends_when_a_rule_may_exclude_its_peer() {
    let changes: [fn(&mut IkeConfig, &str); 6] = [
        |it, _| it.connections.clear(),
        |it, _| it.connections[0].disabled = true,
        |it, _| it.connections[0].remote_identity = "somebody".parse().ok(),
        |it, _| it.connections[0].admission.groups.push("staff".to_owned()),
        |it, _| it.connections[0].common = Some([198, 51, 100, 101].into()),
        |it, own| it.connections.extend(gateway(&[own]).connections),
    ];

    for kind in KINDS {
        let own = format!("{kind} {}", peer_for(kind).1);
        for (number, change) in changes.iter().enumerate() {
            let found = verdict_after(kind, &gateway(&[kind]), |it| change(it, &own));
            assert_eq!(found, Verdict::Ends, "{kind}, change {number}");
        }
    }
}

#[test]
fn session_without_evidence_ends_when_its_ca_goes_or_a_crl_lists_any_certificate() {
    for (kind, auth) in
        [("certificate", RemoteAuth::Certificate as fn(_) -> _), ("eap-tls", RemoteAuth::EapTls)]
    {
        let trusting = |cas: [&str; 2], crls: &[&[u8]]| {
            auth(Arc::new(Trust::new(&cas.map(str::as_bytes), crls).unwrap()))
        };
        let mut before = gateway(&[kind]);
        before.connections[0].remote_auth = trusting([CA, REVOKING_CA], &[]);

        for (after, wanted) in [
            (trusting([CA, REVOKING_CA], &[]), Verdict::Stays),
            (trusting([CA, REVOKING_CA], &[CRL.as_bytes()]), Verdict::Ends),
            (trusting([OTHER_CA, REVOKING_CA], &[]), Verdict::Ends),
        ] {
            let found = verdict_after(kind, &before, |it| it.connections[0].remote_auth = after);
            assert_eq!(found, wanted, "{kind}");
        }
    }
}

#[test]
fn session_without_evidence_ends_when_nobody_vouches_for_its_user_any_more() {
    let local_only = |it: &mut IkeConfig| {
        it.connections[0].remote_auth = RemoteAuth::Eap(Offer::Passwords);
    };
    assert_eq!(verdict_after("eap", &gateway(&["eap"]), local_only), Verdict::Stays);
    assert_eq!(verdict_after("radius", &gateway(&["radius"]), local_only), Verdict::Ends);

    let disable = |it: &mut IkeConfig| it.users.get_mut("alice").unwrap().disabled = true;
    assert_eq!(verdict_after("eap", &gateway(&["eap"]), disable), Verdict::Ends);
}

#[test]
fn session_without_evidence_ends_when_its_user_expires() {
    let mut config = gateway(&["eap"]);
    config.users.get_mut("alice").unwrap().expires_unix_s = Some(UNIX_S + 60);
    let mut pair = without_evidence(log_in(config, peer_for("eap").0));

    pair.run_ms(50_000);
    the_child(&pair);
    pair.run_ms(25_000);
    assert!(pair.committed.children.is_empty());
}
