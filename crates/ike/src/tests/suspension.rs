//! Tests for disabled connections, and for disabled and expiring users.

use holdfast_eap::Account;
use holdfast_eap::testing::Peer;

use super::access::{KINDS, connection_of, gateway, log_in, peer_for, verdict};
use super::logins::{alice, bob, device};
use super::the_ike_sa;
use super::user_groups::refusal;
use crate::testing::Pair;
use crate::testing::certificates::UNIX_S;
use crate::{AccessPolicy, IkeConfig, PreparedUsers, Refusal, Verdict};

fn with_alice(disabled: bool, expires_in_s: Option<u64>) -> IkeConfig {
    let mut config = gateway(&["eap alice", "eap", "radius"]);
    let account = config.users.get_mut("alice").unwrap();
    account.disabled = disabled;
    account.expires_unix_s = expires_in_s.map(|seconds| UNIX_S + seconds);
    config
}

fn is_connected_at(pair: &mut Pair, seconds: u64) -> bool {
    pair.run_ms(seconds * 1_000 - pair.now.ms());
    !pair.committed.children.is_empty()
}

#[test]
fn peer_of_a_disabled_connection_is_disconnected_and_gets_no_wider_connection() {
    for kind in KINDS {
        let (client, name) = peer_for(kind);
        let enabled = gateway(&[kind, &format!("{kind} {name}")]);
        let [without_wide, without_own] = [0, 1].map(|place| {
            let mut config = enabled.clone();
            config.connections[place].disabled = true;
            config
        });

        let mut pair = log_in(enabled, client.clone());
        assert_eq!(verdict(&mut pair, &without_wide), Verdict::Stays, "{kind}");
        assert_eq!(verdict(&mut pair, &without_own), Verdict::Ends, "{kind}");

        let mut pair = log_in(without_own, client);
        assert_eq!(connection_of(&pair), None, "{kind}");
        assert_eq!(refusal(&mut pair).reason, Refusal::ConnectionDisabled, "{kind}");
    }
}

#[test]
fn disabled_or_expired_user_is_refused_in_every_spelling_and_is_not_passed_to_radius() {
    for (config, reason) in [
        (with_alice(true, None), Refusal::UserDisabled),
        (with_alice(false, Some(0)), Refusal::UserExpired),
    ] {
        for name in ["alice", "ALICE", r"OFFICE\alice"] {
            let mut pair = log_in(config.clone(), device(Peer::new(name, &["wonderland"])));
            assert_eq!(connection_of(&pair), None, "{name}");
            assert_eq!(refusal(&mut pair).reason, reason, "{name}");

            // The RADIUS server accepts this password for every name.
            let mut pair = log_in(config.clone(), device(Peer::new(name, &["builder"; 3])));
            assert_eq!(connection_of(&pair), None, "{name}");
            assert_ne!(refusal(&mut pair).reason, reason, "{name}");
        }
    }
}

#[test]
fn disabling_a_user_ends_the_session_and_a_future_expiry_does_not() {
    let mut pair = log_in(with_alice(false, None), device(alice()));

    assert_eq!(verdict(&mut pair, &with_alice(false, Some(60))), Verdict::Stays);
    assert_eq!(verdict(&mut pair, &with_alice(true, None)), Verdict::Ends);
}

#[test]
fn user_is_disconnected_at_the_expiry_also_after_a_rekey_or_a_failover() {
    let rekey = |pair: &mut Pair| pair.gateway.rekey_ike(pair.now, the_ike_sa(pair)).unwrap();
    let events: [&dyn Fn(&mut Pair); 3] = [&|_| (), &rekey, &Pair::take_over];
    for event in events {
        let mut pair = log_in(with_alice(false, Some(60)), device(alice()));
        event(&mut pair);

        assert!(is_connected_at(&mut pair, 59) && !is_connected_at(&mut pair, 71));
        assert_eq!(refusal(&mut pair).reason, Refusal::UserExpired);
    }
}

#[test]
fn session_follows_an_expiry_that_is_set_moved_or_removed() {
    for (before, after) in
        [(None, Some(60)), (Some(20), Some(60)), (Some(900), Some(60)), (Some(20), None)]
    {
        let mut pair = log_in(with_alice(false, before), device(alice()));
        pair.gateway.swap_users(&mut PreparedUsers::new(with_alice(false, after).users));
        pair.gateway.follow_user_expiry(pair.now, the_ike_sa(&pair));

        assert!(is_connected_at(&mut pair, 59), "{before:?}");
        assert_eq!(is_connected_at(&mut pair, 71), after.is_none(), "{before:?}");
    }
}

#[test]
fn radius_user_with_the_name_of_a_suspended_local_user_is_disconnected_and_refused() {
    let with_bob = |disabled, expires_unix_s| {
        let mut config = gateway(&["radius"]);
        let account = Account { disabled, expires_unix_s, ..Account::with_password("local") };
        config.users.insert("Bob".to_owned(), account);
        config
    };

    let mut pair = log_in(with_bob(false, None), device(bob()));
    assert_eq!(verdict(&mut pair, &with_bob(true, None)), Verdict::Ends);

    let mut pair = log_in(with_bob(true, None), device(bob()));
    assert_eq!((connection_of(&pair), refusal(&mut pair).reason), (None, Refusal::UserDisabled));

    let mut pair = log_in(with_bob(false, Some(UNIX_S + 60)), device(bob()));
    assert!(is_connected_at(&mut pair, 59) && !is_connected_at(&mut pair, 71));
}

#[test]
fn state_of_a_user_follows_the_account_and_the_clock() {
    let states =
        [(false, Some(1)), (false, Some(0)), (true, None)].map(|(disabled, expires_in_s)| {
            let users = with_alice(disabled, expires_in_s).users;
            AccessPolicy::new(Vec::new(), users).at_time(UNIX_S).state_of_user("alice")
        });
    assert_eq!(states, ["enabled", "expired", "disabled"]);
}
