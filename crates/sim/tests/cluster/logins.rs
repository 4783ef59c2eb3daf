//! Logins that are interrupted by a failover, and clients that refuse rekeys by the cluster.

use super::*;
use holdfast_ike::testing::RekeyRefusal;
use holdfast_sim::world::Login;

/// Returns a simulation whose peer has begun to log in and sends traffic as soon as it can. With
/// `persists`, the peer restarts a stalled login after two seconds.
fn arriving(login: Login, seed: u64, persists: bool) -> World {
    let mut world = world(Setup { seed, logins: vec![login], ..Setup::default() });
    world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).expect("an owner");
    let now = world.now();
    let peer = &mut world.peers_mut()[0];
    if persists {
        peer.keep_reconnecting();
    }
    peer.connect(now);
    peer.set_traffic(now, Some(1_000));
    world
}

/// Returns the number of IKE messages in a simulated peer's login when no failover interrupts it.
fn messages(login: Login) -> u64 {
    let mut world = arriving(login, 1, false);
    world.run_until(TIMEOUT_MS, |world| world.peers()[0].is_connected()).expect("a tunnel");
    assert_invariants(&mut world);
    world.peers()[0].ike_messages()
}

/// Kills the owner after IKE message number `after`, and asserts that the peer is served within ten
/// seconds.
fn interrupt(login: Login, after: u64, persists: bool) {
    let mut world = arriving(login, 100 + after, persists);
    let is_there = |world: &World| world.peers()[0].ike_messages() >= after;
    world.run_until(TIMEOUT_MS, is_there).expect("the peer has exchanged enough IKE messages");
    let killed = world.now();
    world.kill(owner(&world));
    println!("{login:?}, killed after message {after}");
    world
        .run_until(TIMEOUT_MS, |world| world.peers()[0].was_answered_since(killed))
        .expect("a tunnel through the successor");
    assert_invariants(&mut world);
}

#[test]
fn ike_login_interrupted_by_failover_at_any_message_succeeds_within_ten_seconds() {
    for login in [Login::Key, Login::Certificate, Login::Password] {
        for after in 1..=messages(login) {
            interrupt(login, after, true);
        }
    }
}

/// Checks that an EAP login survives a failover. The login state is replicated from the first
/// IKE_AUTH response onward, so the peer need not start again.
#[test]
fn eap_login_survives_failover_with_only_a_retransmission() {
    let all = messages(Login::Password);
    assert!(all >= 10, "{all} messages");
    for after in 4..=all {
        interrupt(Login::Password, after, false);
    }
}

#[test]
fn a_client_that_refuses_rekeys_keeps_its_sa_through_a_takeover() {
    for (seed, stubborn) in (1..).zip([RekeyRefusal::Refuses(12_345), RekeyRefusal::IsSilent]) {
        let logins = vec![Login::Password];
        let mut world = connected(Setup { seed, logins, ..Setup::default() });
        let before = world.peers()[0].sending();
        world.peers_mut()[0].refuse_rekeys(stubborn);
        let first = owner(&world);
        world.kill(first);
        takeover_ms(&mut world, first);
        let now = world.now();
        world.peers_mut()[0].set_traffic(now, Some(500_000));
        // Wait until all retransmissions of the rekey request have ended.
        world.run_for_ms(400_000);
        let late = world.now();
        world.run_for_ms(2_000);
        let peer = &world.peers()[0];
        assert!(peer.was_answered_since(late), "{stubborn:?}: {peer:?}");
        assert_eq!(peer.sending(), before, "{stubborn:?}");
        let now = world.now();
        world.peers_mut()[0].rekey(now);
        world.run_for_ms(2_000);
        assert_ne!(world.peers()[0].sending(), before, "the peer's rekey succeeds");
        assert!(world.peers()[0].was_answered_since(now));
        assert_invariants(&mut world);
    }
}

#[test]
fn first_revision_disconnects_the_users_of_the_files_that_it_changes_or_removes() {
    use holdfast_member::{RequestedSettings, SettingsRequest};
    use holdfast_sim::world::setting;
    let mut world =
        world(Setup { peers: 3, users: true, shared_settings: true, ..Setup::default() });
    // The cluster waits a few seconds for this member before it imports the files.
    world.switch_off(MemberId(3));
    let mut world = connect(world);
    assert_eq!(world.revision(), None);

    let settings = [
        ("connection.peers", "10.77.0.0/16"),
        ("target.t1", "1"),
        ("user.user0", "as started"),
        ("user.user1", "a new password"),
    ];
    let settings = settings.into_iter().map(|(name, text)| (name.to_owned(), setting(1, text)));
    let request = SettingsRequest::new(RequestedSettings::Whole(settings.collect()), String::new());
    let owner = owner(&world);
    let reply = ask(&mut world, owner, OperatorRequest::ChangeSettings(Box::new(request)));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    world.run_for_ms(100);
    let connected: Vec<bool> = world.peers().iter().map(Peer::is_connected).collect();
    assert_eq!(connected, [true, false, false]);
    assert_invariants(&mut world);
}
