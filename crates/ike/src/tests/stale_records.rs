//! Tests for restoring from records that may be stale, so that the peer's Message IDs are ahead.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::{client, config, connected, the_child, the_ike_sa};
use crate::testing::{Committed, Network, Pair};
use crate::{Datagram, Ike, Outcome, SyncSupport, TakeoverPolicy};

/// Rolls the gateway's committed SA records back to `copy`, as after a restore from backup or a
/// power loss.
fn put_back(pair: &mut Pair, copy: Committed) {
    pair.committed = copy;
    pair.take_over_stale();
}

/// Makes the gateway send `times` liveness checks.
fn ask(pair: &mut Pair, times: u32) {
    for _ in 0..times {
        pair.gateway.check_liveness(pair.now, the_ike_sa(pair)).unwrap();
        pair.run_ms(50);
    }
}

/// Asserts that the gateway never reused a GCM IV (bytes 32 to 40) within an IKE SA.
fn assert_no_iv_twice(pair: &Pair) {
    let mut seen = BTreeMap::new();
    for (_, datagram) in pair.sent.iter().filter(|(gateway, d)| *gateway && d.local_port == 4500) {
        let iv = (datagram.payload[..16].to_vec(), datagram.payload[32..40].to_vec());
        let known = seen.entry(iv).or_insert_with(|| datagram.payload.clone());
        assert_eq!(*known, datagram.payload, "an IV was used for two messages");
    }
}

fn outcomes(pair: &mut Pair) -> Vec<Outcome> {
    std::iter::from_fn(|| pair.gateway.poll_outcome()).collect()
}

#[test]
fn message_id_search_after_a_stale_restore_finds_a_peer_up_to_100_requests_ahead() {
    for ahead in [0, 1, 2, 7, 8, 30, 100] {
        let mut pair = connected(800 + u64::from(ahead));
        let copy = pair.committed.clone();
        ask(&mut pair, ahead);
        put_back(&mut pair, copy);
        let old = the_child(&pair);
        pair.gateway.rekey_child(pair.now, old).unwrap();
        pair.run_ms(3_000);
        assert_ne!(the_child(&pair), old, "{ahead} requests ahead: renewed");
        super::assert_agreement(&mut pair);
        assert_eq!(outcomes(&mut pair), []);
        assert_no_iv_twice(&pair);
    }
}

#[test]
fn message_id_search_ends_soon_although_its_probes_overtake_each_other() {
    for ahead in [2, 30, 100] {
        let mut pair = connected(810 + u64::from(ahead));
        let copy = pair.committed.clone();
        ask(&mut pair, ahead);
        pair.network = Network { jitter_ms: 5, ..Network::GOOD };
        put_back(&mut pair, copy);
        let old = the_child(&pair);
        pair.gateway.rekey_child(pair.now, old).unwrap();
        pair.run_ms(3_000);
        assert_ne!(the_child(&pair), old, "{ahead} requests ahead");
        assert_eq!(outcomes(&mut pair), []);
        assert_no_iv_twice(&pair);
    }
}

#[test]
fn ike_message_id_search_after_a_stale_restore_succeeds_on_a_lossy_network() {
    for seed in 820..850 {
        let mut pair = connected(seed);
        let copy = pair.committed.clone();
        ask(&mut pair, u32::try_from(seed % 12).unwrap());
        pair.network = Network { loss_percent: 20, ..Network::BAD };
        put_back(&mut pair, copy);
        let old = the_child(&pair);
        pair.gateway.rekey_child(pair.now, old).unwrap();
        pair.run_ms(60_000);
        pair.network = Network::GOOD;
        pair.run_ms(60_000);
        assert_ne!(the_child(&pair), old, "seed {seed}");
        super::assert_agreement(&mut pair);
        assert_no_iv_twice(&pair);
    }
}

#[test]
fn a_restored_child_sa_that_the_peer_no_longer_has_is_replaced() {
    let mut pair = connected(860);
    let copy = pair.committed.clone();
    let child = the_child(&pair);
    pair.gateway.rekey_child(pair.now, child).unwrap();
    pair.run_ms(500);
    let lost = the_child(&pair);
    put_back(&mut pair, copy);
    assert_eq!(the_child(&pair), child);
    pair.gateway.rekey_child(pair.now, child).unwrap();
    pair.run_ms(5_000);
    let made = the_child(&pair);
    assert!(made != child && made != lost);
    let theirs: Vec<_> = pair.client.children().map(|theirs| theirs.outbound_spi).collect();
    assert!(theirs.contains(&made), "{theirs:?}");
    assert_no_iv_twice(&pair);
}

#[test]
fn child_sa_is_rekeyed_although_the_peer_lost_a_collision_with_a_forgotten_request() {
    let mut lost_collisions = 0;
    for seed in 8_600..8_612 {
        let mut pair = connected(seed);
        let (copy, old, now) = (pair.committed.clone(), the_child(&pair), pair.now);
        let theirs = pair.client.children().next().unwrap().inbound_spi;
        pair.gateway.rekey_child(now, old).unwrap();
        pair.client.ike().rekey_child(now, theirs).unwrap();
        pair.collect();
        put_back(&mut pair, copy);
        pair.run_ms(20_000);
        assert_ne!(the_child(&pair), old, "seed {seed}");
        lost_collisions +=
            usize::from(outcomes(&mut pair).contains(&Outcome::ChildNotRekeyed(old)));
    }
    assert!(lost_collisions > 0);
}

#[test]
fn child_sa_that_a_stale_record_lacks_is_deleted_even_after_an_ike_sa_rekey() {
    let mut pair = connected(865);
    let copy = pair.committed.clone();
    let child = the_child(&pair);
    pair.gateway.rekey_child(pair.now, child).unwrap();
    pair.run_ms(500);
    let lost = the_child(&pair);
    put_back(&mut pair, copy);
    let old = the_ike_sa(&pair);
    pair.gateway.rekey_ike(pair.now, old).unwrap();
    pair.run_ms(5_000);
    pair.take_over();
    let new = the_ike_sa(&pair);
    assert_ne!(new, old);
    assert!(pair.client.children().any(|theirs| theirs.outbound_spi == lost));
    pair.gateway.notify_unknown_spi(pair.now, new, lost, false).unwrap();
    pair.run_ms(1_000);
    assert!(pair.client.children().all(|theirs| theirs.outbound_spi != lost));
}

#[test]
fn rekey_request_restored_from_a_backup_does_not_recreate_the_same_child_sa_keys() {
    // The backup has an outstanding rekey request, which the peer answers afterwards.
    let mut pair = connected(870);
    let child = the_child(&pair);
    pair.gateway.rekey_child(pair.now, child).unwrap();
    let request = pair.commit_without_sending();
    let copy = pair.committed.clone();
    pair.take_over();
    pair.gateway.handle_timeout(pair.now);
    assert_eq!(pair.commit_without_sending(), request);
    pair.take_over();
    pair.run_ms(5_000);
    let made = pair.committed.children[&the_child(&pair)].1.clone();
    put_back(&mut pair, copy);
    pair.gateway.rekey_child(pair.now, child).unwrap();
    pair.run_ms(10_000);
    let again = &pair.committed.children[&the_child(&pair)].1;
    assert_ne!(again.outbound_key, made.outbound_key, "the same keys would begin at number one");
    assert_no_iv_twice(&pair);
}

#[test]
fn peers_requests_with_higher_message_ids_are_answered_after_recovery_from_a_stale_record() {
    let mut pair = connected(880);
    let copy = pair.committed.clone();
    for _ in 0..5 {
        let theirs = pair.client.ike().sas().next().unwrap().spi;
        pair.client.ike().check_liveness(pair.now, theirs).unwrap();
        pair.run_ms(100);
    }
    put_back(&mut pair, copy);
    let theirs = pair.client.ike().sas().next().unwrap().spi;
    pair.client.ike().check_liveness(pair.now, theirs).unwrap();
    pair.run_ms(10_000);
    assert_eq!(pair.client.ike().sas().count(), 1, "it was answered");
    assert_eq!(pair.client.ike().counters().retransmissions, 0, "the request waits for the search");
    // The next owner answers the peer too.
    pair.take_over();
    pair.client.ike().check_liveness(pair.now, theirs).unwrap();
    pair.run_ms(400);
    assert_eq!(pair.client.ike().counters().retransmissions, 0);
}

#[test]
fn failure_to_find_the_peers_ike_message_id_after_restoring_outdated_records_is_reported() {
    let mut pair = connected(890);
    let copy = pair.committed.clone();
    ask(&mut pair, 200);
    put_back(&mut pair, copy);
    let (ike, child) = (the_ike_sa(&pair), the_child(&pair));
    pair.gateway.rekey_child(pair.now, child).unwrap();
    pair.run_ms(1_900);
    assert_eq!(outcomes(&mut pair), []);
    pair.run_ms(200);
    assert_eq!(outcomes(&mut pair), [Outcome::MessageIdsLost(ike)]);
    // The caller then creates a new IKE SA, and the old IKE SA is removed at both ends.
    pair.gateway.reestablish(pair.now, ike).unwrap();
    pair.run_ms(5_000);
    assert_ne!(the_ike_sa(&pair), ike);
    super::assert_agreement(&mut pair);
    assert_no_iv_twice(&pair);
}

#[test]
fn restoring_outdated_sa_records_again_sends_identical_probes_for_the_peers_message_id() {
    let mut pair = connected(895);
    let copy = pair.committed.clone();
    let child = the_child(&pair);
    let mut searches = Vec::new();
    for _ in 0..2 {
        put_back(&mut pair, copy.clone());
        pair.gateway.rekey_child(pair.now, child).unwrap();
        searches.push(pair.commit_without_sending());
    }
    assert_eq!(searches[0], searches[1]);
}

/// Checks that a new owner does not reuse the Message IDs with which its predecessor searched for
/// the ID that the peer expects. Those requests may stay in flight for a long time, and the peer
/// would treat a new request with the same Message ID as a retransmission.
#[test]
fn new_active_node_skips_ike_message_ids_that_were_used_to_probe_the_peer() {
    for seed in 910..916 {
        let mut pair = connected(seed);
        let copy = pair.committed.clone();
        ask(&mut pair, 3);
        put_back(&mut pair, copy);
        pair.network = Network { loss_percent: 100, ..Network::GOOD };
        pair.gateway.rekey_child(pair.now, the_child(&pair)).unwrap();
        pair.run_ms(1_700);
        let searched = pair.sent.iter().map(message_id).max().unwrap();
        assert!(searched > 100, "{searched}");
        if seed % 2 == 0 {
            pair.take_over();
        } else {
            pair.take_over_stale();
        }
        pair.network = Network::GOOD;
        let (old, before) = (the_child(&pair), pair.sent.len());
        pair.gateway.rekey_child(pair.now, old).unwrap();
        pair.run_ms(3_000);
        assert_ne!(the_child(&pair), old, "seed {seed}");
        const CREATE_CHILD_SA: u8 = 36;
        let is_rekey = |sent: &&(bool, Datagram)| sent.0 && sent.1.payload[18] == CREATE_CHILD_SA;
        let rekey = pair.sent[before..].iter().find(is_rekey).unwrap();
        assert!(message_id(rekey) > searched, "seed {seed}");
        assert_no_iv_twice(&pair);
    }
}

fn message_id((_, datagram): &(bool, Datagram)) -> u32 {
    u32::from_be_bytes(datagram.payload[20..24].try_into().unwrap())
}

#[test]
fn restoring_outdated_sa_records_abandons_ike_sas_that_are_still_being_initiated() {
    let mut pair = connected(897);
    let old = the_ike_sa(&pair);
    pair.gateway.reestablish(pair.now, old).unwrap();
    while pair.committed.ike_sas.len() < 2 {
        pair.step();
    }
    let records = pair.committed.clone();
    let mut successor = Ike::new(config(), [5; 32]);
    let exported = records.ike_sas.iter().map(|(spi, state)| (*spi, state.as_bytes()));
    assert_eq!(successor.restore_stale(pair.now, exported), []);
    assert_eq!((successor.initiations(), successor.sas().count()), (0, 1));
}

/// Returns a connected test gateway and client that have negotiated RFC 6311 synchronization.
fn synchronised(seed: u64) -> Pair {
    let (mut ours, mut theirs) = (config(), client());
    ours.connections[0].policy = TakeoverPolicy::Sync;
    theirs.sync = SyncSupport::BOTH;
    let mut pair = Pair::new(ours, theirs, seed);
    assert!(pair.connect(), "seed {seed}");
    pair.run_ms(100);
    pair
}

#[test]
fn message_id_search_succeeds_after_a_lost_rfc_6311_sync_request() {
    for (seed, unanswered_ms) in (890..).zip([0, 300, 3_000, 12_000, 40_000]) {
        let mut pair = synchronised(seed);
        pair.take_over();
        pair.network = Network { loss_percent: 100, ..Network::GOOD };
        pair.gateway.synchronise(pair.now, the_ike_sa(&pair), 100).unwrap();
        pair.run_ms(unanswered_ms);
        // Each owner repeats the request with a higher Message ID.
        if seed % 2 == 1 {
            pair.take_over();
            pair.run_ms(100);
        }
        pair.take_over_stale();
        pair.network = Network::GOOD;
        let old = the_child(&pair);
        pair.gateway.rekey_child(pair.now, old).unwrap();
        pair.run_ms(10_000);
        assert_ne!(the_child(&pair), old, "after {unanswered_ms} ms");
        super::assert_agreement(&mut pair);
    }
}

/// Returns a test client and a gateway that initiated a second IKE SA, and abandoned it in a
/// failover from records that may be outdated. The IKE_AUTH request is still in flight.
fn given_up(seed: u64) -> Pair {
    let mut pair = connected(seed);
    let old = the_ike_sa(&pair);
    pair.gateway.reestablish(pair.now, old).unwrap();
    while pair.committed.ike_sas.len() < 2 {
        pair.step();
    }
    pair.take_over_stale();
    pair
}

#[test]
fn an_abandoned_ike_sa_initiation_is_deleted_if_the_peer_completes_it() {
    let mut pair = given_up(898);
    let old = the_child(&pair);
    while pair.client.ike().sas().count() < 2 {
        pair.step();
    }
    pair.run_ms(2_000);
    assert_eq!(pair.client.ike().sas().count(), 1);
    assert_eq!((the_child(&pair), pair.committed.ike_sas.len()), (old, 1));
    super::assert_agreement(&mut pair);
    assert_no_iv_twice(&pair);
}

#[test]
fn an_abandoned_ike_sa_initiation_is_deleted_even_if_the_ike_auth_response_was_lost() {
    let mut pair = given_up(899);
    pair.network = Network { loss_percent: 100, ..Network::GOOD };
    pair.run_ms(10);
    pair.network = Network::GOOD;
    pair.run_ms(1_000);
    let theirs: Vec<_> = pair.client.children().map(|theirs| theirs.outbound_spi).collect();
    assert_eq!(theirs.len(), 2);
    theirs.into_iter().for_each(|spi| pair.gateway.retransmit_abandoned_auth(pair.now, spi));
    // The owner fails while it is closing the SA.
    pair.run_ms(25);
    assert_eq!(pair.client.ike().sas().count(), 2);
    pair.take_over();
    pair.run_ms(2_000);
    assert_eq!(pair.client.ike().sas().count(), 1);
    super::assert_agreement(&mut pair);
}

#[test]
fn an_abandoned_ike_sa_initiation_expires_after_30_seconds() {
    let mut pair = given_up(900);
    let old = the_ike_sa(&pair);
    pair.network = Network { loss_percent: 100, ..Network::GOOD };
    pair.run_ms(29_000);
    assert_eq!(pair.committed.ike_sas.len(), 2);
    pair.run_ms(2_000);
    assert_eq!(pair.committed.ike_sas.keys().copied().collect::<Vec<_>>(), [old]);
}

#[test]
fn rejection_of_an_ike_auth_response_reuses_no_iv_after_a_stale_restore() {
    let mut pair = connected(901);
    pair.gateway.reestablish(pair.now, the_ike_sa(&pair)).unwrap();
    while pair.committed.ike_sas.len() < 2 {
        pair.step();
    }
    let (copy, sent) = (pair.committed.clone(), pair.sent.len());
    pair.run_ms(100);
    let is_response = |(gateway, it): &&(bool, Datagram)| !gateway && it.payload[18] == 35;
    let (_, response) = pair.sent[sent..].iter().find(is_response).unwrap().clone();
    ask(&mut pair, 1);
    put_back(&mut pair, copy);
    pair.gateway.settings.config.connections[0].psk = b"changed meanwhile"[..].into();
    let sent = pair.sent.len();
    pair.inject(&response);
    pair.collect();
    assert_eq!(pair.sent.len(), sent + 1, "the gateway rejects the replayed response");
    assert_no_iv_twice(&pair);
}

#[test]
fn request_that_starts_the_message_id_search_is_answered_without_a_retransmission() {
    let mut pair = connected(902);
    let old = the_child(&pair);
    pair.take_over_stale();
    let theirs = pair.client.children().next().unwrap().inbound_spi;
    pair.client.ike().rekey_child(pair.now, theirs).unwrap();
    pair.run_ms(2_000);
    assert_ne!(the_child(&pair), old);
    assert_eq!(pair.client.ike().counters().retransmissions, 0);
    super::assert_agreement(&mut pair);
}

#[test]
fn deferred_request_does_not_move_the_sa_back_to_an_expired_nat_mapping() {
    let mut pair = Pair::new(config(), client(), 903);
    pair.translate([203, 0, 113, 7]);
    assert!(pair.connect());
    pair.take_over_stale();
    let theirs = pair.client.ike().sas().next().unwrap().spi;
    pair.client.ike().check_liveness(pair.now, theirs).unwrap();
    pair.run_ms(15);
    let moved = IpAddr::from([203, 0, 113, 8]);
    pair.translate(moved);
    pair.run_ms(100);
    assert_eq!(pair.committed.children[&the_child(&pair)].1.remote, moved);
}

#[test]
fn deferred_request_is_answered_before_our_own_rekey_can_collide_with_it() {
    let mut pair = connected(904);
    let (ike, child) = (the_ike_sa(&pair), the_child(&pair));
    pair.take_over_stale();
    pair.gateway.rekey_child(pair.now, child).unwrap();
    let theirs = pair.client.ike().sas().next().unwrap().spi;
    pair.client.ike().rekey_ike(pair.now, theirs).unwrap();
    pair.run_ms(300);
    assert_ne!(the_ike_sa(&pair), ike);
    assert_ne!(the_child(&pair), child);
    super::assert_agreement(&mut pair);
}

#[test]
fn replayed_request_does_not_displace_the_deferred_one() {
    let mut pair = connected(905);
    let copy = pair.committed.clone();
    let theirs = pair.client.ike().sas().next().unwrap().spi;
    pair.client.ike().check_liveness(pair.now, theirs).unwrap();
    pair.run_ms(50);
    let (_, old) = pair.sent.iter().rfind(|(gateway, _)| !gateway).unwrap();
    let replay = pair.as_seen_by_gateway(old.clone());
    put_back(&mut pair, copy);
    pair.client.ike().check_liveness(pair.now, theirs).unwrap();
    pair.run_ms(15);
    pair.inject(&replay);
    pair.run_ms(5_000);
    assert_eq!(pair.client.ike().counters().retransmissions, 0);
}
