//! Tests for reestablishment, in which a new owner (the active node after a failover) initiates IKE
//! SAs to replace those that it took over.

use holdfast_crypto::Group;
use holdfast_ipsec::{Selectors, TrafficSelector};

use super::{assert_agreement, client, config, connected, the_child, the_ike_sa};
use crate::testing::{Network, Pair};
use crate::{AddressPool, IkeProposal, IkeSpi, InitiateParams, OtherKey, Outcome, Refusal};

const IKE_SA_INIT: u8 = 34;
const IKE_AUTH: u8 = 35;

fn outcomes(pair: &mut Pair) -> Vec<Outcome> {
    std::iter::from_fn(|| pair.gateway.poll_outcome()).collect()
}

/// Asserts that the gateway has initiated a new IKE SA, and that the old IKE SA is gone at both
/// ends.
fn assert_reestablished(pair: &mut Pair, old: IkeSpi) {
    let new = the_ike_sa(pair);
    assert_ne!(new, old);
    assert_eq!(outcomes(pair), [Outcome::Reestablished { old, new }]);
    let sa = pair.gateway.sas().next().unwrap();
    assert_eq!(sa.spi_i, new.0, "the gateway is the original initiator");
    assert_eq!(pair.gateway.sas().count(), 1, "the old one is gone");
    assert_eq!(pair.gateway.initiations(), 0);
    the_child(pair);
    assert_agreement(pair);
}

#[test]
fn reestablishment_creates_a_new_ike_sa_and_deletes_the_old_one_at_the_peer() {
    let mut pair = connected(60);
    let (old, sent) = (the_ike_sa(&pair), pair.sent.len());
    pair.take_over();
    pair.gateway.reestablish(pair.now, old).unwrap();
    pair.gateway.reestablish(pair.now, old).unwrap();
    pair.run_ms(3_000);
    assert!(pair.sent[sent].0, "the gateway speaks first");
    assert_eq!(pair.sent[sent].1.payload[18], IKE_SA_INIT);
    assert_reestablished(&mut pair, old);
    // Both sides can rekey on the new IKE SA.
    let child = the_child(&pair);
    pair.gateway.rekey_child(pair.now, child).unwrap();
    pair.run_ms(1_000);
    let (now, theirs) = (pair.now, pair.client.ike().sas().next().unwrap().spi);
    pair.client.ike().rekey_ike(now, theirs).unwrap();
    pair.run_ms(1_000);
    assert_agreement(&mut pair);
}

#[test]
fn ike_sa_reestablishment_retries_after_cookie_and_invalid_ke_payload() {
    let mut pair = connected(61);
    let old = the_ike_sa(&pair);
    let peer = pair.client.ike();
    peer.settings.config.half_open_cookie_threshold = 0;
    let mut proposals = IkeProposal::defaults();
    proposals.iter_mut().for_each(|proposal| proposal.groups = vec![Group::Ecp384]);
    let mut connections = peer.settings.config.connections.clone();
    connections[0].ike_proposals = proposals;
    peer.swap_connections(&mut crate::PreparedConnections::new(connections));
    pair.gateway.reestablish(pair.now, old).unwrap();
    pair.run_ms(3_000);
    assert!(pair.client.ike().counters().refused(Refusal::CookieDemanded) > 0);
    assert!(pair.client.ike().counters().refused(Refusal::InvalidKe) > 0);
    assert_reestablished(&mut pair, old);
}

#[test]
fn ike_sa_reestablishment_succeeds_on_a_lossy_network() {
    for seed in 900..930 {
        let mut pair = connected(seed);
        let old = the_ike_sa(&pair);
        pair.network = Network { loss_percent: 20, ..Network::BAD };
        pair.gateway.reestablish(pair.now, old).unwrap();
        pair.run_ms(200_000);
        pair.network = Network::GOOD;
        pair.run_ms(60_000);
        println!("seed {seed}");
        assert_reestablished(&mut pair, old);
    }
}

#[test]
fn reestablishment_resends_the_identical_ike_auth_request_after_a_failover() {
    let mut pair = connected(62);
    let old = the_ike_sa(&pair);
    pair.gateway.reestablish(pair.now, old).unwrap();
    // Run until our IKE_AUTH request is committed, then crash before it is sent.
    let sent = pair.sent.len();
    let lost = loop {
        pair.step();
        let answered =
            pair.sent[sent..].iter().any(|(ours, d)| !ours && d.payload[18] == IKE_SA_INIT);
        if answered {
            let (_, answer) = pair.sent.last().unwrap().clone();
            pair.inject(&answer);
            break pair.commit_without_sending();
        }
    };
    assert_eq!(lost[0].payload[18], IKE_AUTH);
    pair.take_over();
    pair.gateway.reestablish(pair.now, old).unwrap();
    pair.gateway.handle_timeout(pair.now);
    assert_eq!(pair.commit_without_sending(), lost, "one attempt, the same octets");
    pair.run_ms(5_000);
    assert_reestablished(&mut pair, old);
}

#[test]
fn failovers_at_any_step_of_reestablishment_leave_an_established_ike_sa() {
    for seed in 930..960 {
        let mut pair = connected(seed);
        pair.network = Network { loss_percent: 10, ..Network::BAD };
        for round in 0..5 {
            let old = pair.gateway.sas().map(|sa| sa.spi).next().unwrap();
            // `IkeError::Busy` is acceptable here.
            drop(pair.gateway.reestablish(pair.now, old));
            pair.run_events((seed * 7 + round) % 13);
            pair.take_over();
            pair.run_ms(400);
        }
        pair.network = Network::GOOD;
        pair.run_ms(400_000);
        let established = pair.gateway.sas().filter(|sa| sa.state == "established").count();
        assert!(established >= 1, "seed {seed}");
        assert_eq!(pair.gateway.initiations(), 0, "seed {seed}");
    }
}

#[test]
fn reestablishment_to_an_unreachable_peer_times_out_and_keeps_the_old_ike_sa() {
    let mut pair = connected(63);
    let old = the_ike_sa(&pair);
    pair.network.loss_percent = 100;
    pair.gateway.reestablish(pair.now, old).unwrap();
    pair.run_ms(120_000);
    let reason = Refusal::PeerUnresponsive;
    assert_eq!(outcomes(&mut pair), [Outcome::NotReestablished { old, reason }]);
    assert_eq!((the_ike_sa(&pair), pair.gateway.initiations()), (old, 0));
    assert!(pair.gateway.poll_timeout().is_none_or(|at| at > pair.now));
}

#[test]
fn failed_authentication_during_reestablishment_leaves_only_the_old_ike_sa() {
    for refuse in [true, false] {
        let mut pair = connected(64);
        let old = the_ike_sa(&pair);
        if refuse {
            pair.client.ike().settings.config.connections[0].psk = b"another key"[..].into();
        } else {
            // The peer has the right key, but a different identity.
            pair.client.ike().settings.config.local_identity = crate::Identity::Fqdn("else".into());
        }
        pair.gateway.reestablish(pair.now, old).unwrap();
        pair.run_ms(3_000);
        let reason = if refuse { Refusal::AuthenticationFailed } else { Refusal::UnknownIdentity };
        assert_eq!(outcomes(&mut pair), [Outcome::NotReestablished { old, reason }]);
        assert_eq!(the_ike_sa(&pair), old);
        assert_eq!(pair.committed.ike_sas.keys().copied().collect::<Vec<_>>(), [old]);
        assert_eq!(pair.client.ike().sas().count(), 1, "the peer goes on with the old one too");
    }
}

#[test]
fn peer_deletes_an_ike_sa_that_the_gateway_rejects_even_if_the_rejection_is_lost() {
    let causes: [fn(&mut Pair); 2] = [
        |pair| pair.gateway.settings.config.connections[0].psk = b"changed meanwhile"[..].into(),
        |pair| pair.gateway.swap_connections(&mut crate::PreparedConnections::new(Vec::new())),
    ];
    for (cause, fails_over) in causes.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut pair = connected(69);
        let (old, sent) = (the_ike_sa(&pair), pair.sent.len());
        pair.gateway.reestablish(pair.now, old).unwrap();
        let response = loop {
            pair.step();
            let mut sent = pair.sent[sent..].iter();
            if let Some((_, response)) = sent.find(|(ours, it)| !ours && it.payload[18] == IKE_AUTH)
            {
                break response.clone();
            }
        };
        cause(&mut pair);
        pair.inject(&response);
        assert_eq!(pair.commit_without_sending().len(), 1, "the rejection is lost");
        assert!(matches!(outcomes(&mut pair)[..], [Outcome::NotReestablished { .. }]));
        assert_eq!(pair.client.ike().sas().count(), 2);
        if fails_over {
            pair.take_over();
        }
        pair.run_ms(5_000);
        assert_eq!(pair.client.ike().sas().count(), 1, "failover: {fails_over}");
        assert_eq!(pair.committed.ike_sas.keys().copied().collect::<Vec<_>>(), [old]);
        assert_eq!(outcomes(&mut pair), []);
    }
}

/// Checks that the gateway's pending attempt to re-establish an IKE SA does not displace the IKE SA
/// that the peer has just created.
#[test]
fn a_peer_that_reconnects_during_reestablishment_keeps_its_new_ike_sa() {
    for seed in 70..90 {
        let mut pair = connected(seed);
        let old = the_ike_sa(&pair);
        pair.gateway.reestablish(pair.now, old).unwrap();
        // Our IKE_AUTH request is lost, and is retransmitted after the peer has connected.
        pair.run_ms(15);
        pair.network.loss_percent = 100;
        pair.run_ms(15);
        pair.network = Network::GOOD;
        assert!(pair.connect());
        if seed % 2 == 0 {
            pair.collect();
            pair.take_over();
        }
        pair.run_ms(60_000);
        assert_eq!(pair.committed.ike_sas.len(), 1, "seed {seed}");
        assert_agreement(&mut pair);
    }
}

/// Starts a reestablishment in which the gateway's request of the type `exchange` is delayed by
/// `delay_ms`, and all that follows it is lost for 100 ms. With stale records, IKE_AUTH carries
/// INITIAL_CONTACT.
fn with_delayed_request(exchange: u8, delay_ms: u64, is_stale: bool) -> Pair {
    let mut pair = connected(68);
    let old = the_ike_sa(&pair);
    if is_stale {
        pair.take_over_stale();
    }
    pair.gateway.reestablish(pair.now, old).unwrap();
    if exchange == IKE_AUTH {
        pair.run_ms(Network::GOOD.latency_ms);
    }
    pair.network.latency_ms = delay_ms;
    pair.run_ms(Network::GOOD.latency_ms);
    let (is_ours, delayed) = pair.sent.last().unwrap();
    assert_eq!((*is_ours, delayed.payload[18]), (true, exchange));
    pair.network = Network { loss_percent: 100, ..Network::GOOD };
    pair.run_ms(100);
    pair.network = Network::GOOD;
    pair
}

fn auth_requests(pair: &Pair) -> usize {
    let is_request = |bytes: &[u8]| bytes[18] == IKE_AUTH && bytes[19] & 0x20 == 0;
    pair.sent.iter().filter(|(is_ours, it)| *is_ours && is_request(&it.payload)).count()
}

#[test]
fn delayed_ike_auth_of_an_abandoned_reestablishment_leaves_no_sa_that_only_the_peer_has() {
    for (is_stale, failovers) in (0..3).flat_map(|it| [(false, it), (true, it)]) {
        let mut pair = with_delayed_request(IKE_AUTH, 5_000, is_stale);
        assert!(pair.connect());
        for _ in 0..failovers {
            pair.take_over();
            pair.run_ms(1_000);
        }
        pair.run_ms(6_000);
        println!("stale: {is_stale}, {failovers} failovers");
        assert_agreement(&mut pair);
        assert_eq!(auth_requests(&pair), 1, "an abandoned request is not retransmitted");
    }
}

/// strongSwan sends no Delete for the IKE SAs that INITIAL_CONTACT replaces.
#[test]
fn tunnel_that_a_delayed_initial_contact_has_silently_displaced_is_reestablished() {
    let mut pair = with_delayed_request(IKE_AUTH, 5_000, true);
    assert!(pair.connect());
    let (displaced, child) = (pair.gateway.sas().next().unwrap().spi, the_child(&pair));
    pair.take_over();
    let (now, peer) = (pair.now, pair.client.ike());
    let (_, dropped) = peer.sas.by_spi.pop_first().unwrap();
    peer.sa_context(now).discard(dropped);
    peer.flush(now);
    pair.run_ms(6_000);
    assert_eq!((the_child(&pair), pair.client.children().count()), (child, 0));
    assert_eq!(outcomes(&mut pair), [Outcome::MayBeDisplaced(displaced)]);
    pair.gateway.reestablish(pair.now, displaced).unwrap();
    pair.run_ms(100);
    let theirs = pair.client.children().next().unwrap();
    assert!(pair.committed.children.contains_key(&theirs.outbound_spi));
}

#[test]
fn reestablishment_waits_until_the_new_owner_has_loaded_the_old_ike_sa() {
    let mut pair = with_delayed_request(IKE_AUTH, 50, false);
    let old = pair.gateway.sas().next().unwrap().spi;
    let record = pair.committed.ike_sas.remove(&old).unwrap();
    pair.take_over();
    pair.committed.ike_sas.insert(old, record.clone());
    pair.gateway.set_partial(true);
    pair.run_ms(100);
    assert_eq!(pair.gateway.restore(pair.now, [(old, record.as_bytes())].into_iter()), []);
    pair.gateway.set_partial(false);
    pair.run_ms(3_000);
    assert_reestablished(&mut pair, old);
}

#[test]
fn rejected_ike_sa_is_deleted_at_a_peer_that_refused_only_its_child_sa() {
    let mut pair = with_delayed_request(IKE_AUTH, 200, false);
    let elsewhere = TrafficSelector::host([10, 1, 1, 1].into());
    pair.client.ike().settings.config.connections[0].local_ts = vec![elsewhere];
    pair.gateway.settings.config.connections[0].psk = b"changed meanwhile"[..].into();
    pair.run_ms(3_000);
    assert!(matches!(outcomes(&mut pair)[..], [Outcome::NotReestablished { .. }]));
    assert_agreement(&mut pair);
}

#[test]
fn ike_sa_whose_ike_auth_timed_out_can_be_deleted_as_long_as_the_peer_sends_esp() {
    let mut pair = with_delayed_request(IKE_AUTH, 50, false);
    let theirs: Vec<_> = pair.client.children().map(|it| it.outbound_spi).collect();
    assert_eq!(theirs.len(), 2);
    for second in 0..85 {
        pair.network.loss_percent = if second < 80 { 100 } else { 0 };
        theirs.iter().for_each(|spi| pair.gateway.retransmit_abandoned_auth(pair.now, *spi));
        pair.run_ms(1_000);
    }
    assert!(matches!(outcomes(&mut pair)[0], Outcome::NotReestablished { .. }));
    assert!(auth_requests(&pair) < 25, "the retransmissions back off");
    the_child(&pair);
    assert_agreement(&mut pair);
}

#[test]
fn abandoned_initiation_makes_room_for_a_new_one() {
    let mut pair = with_delayed_request(IKE_AUTH, 5_000, false);
    assert!(pair.connect());
    let params = pair.gateway.initiator.by_spi.values().next().unwrap().params.clone();
    let started = (1..2_000).take_while(|old| {
        let params = InitiateParams { replaces: Some(IkeSpi(*old)), ..params.clone() };
        pair.gateway.initiate(pair.now, params).is_ok()
    });
    assert_eq!(started.count(), 1_024);
    pair.commit_without_sending();
    assert_agreement(&mut pair);
}

#[test]
fn abandoned_initiation_whose_sa_the_peer_uses_is_evicted_last() {
    let mut pair = with_delayed_request(IKE_AUTH, 50, false);
    let theirs: Vec<_> = pair.client.children().map(|it| it.outbound_spi).collect();
    let (&used, begun) = pair.gateway.initiator.by_spi.iter().next().unwrap();
    let params = InitiateParams { replaces: Some(IkeSpi(1)), ..begun.params.clone() };
    pair.gateway.initiator.by_spi.get_mut(&used).unwrap().abandon(pair.now);
    theirs.iter().for_each(|spi| pair.gateway.retransmit_abandoned_auth(pair.now, *spi));
    pair.gateway.initiate(pair.now, params).unwrap();
    let ike = &mut pair.gateway;
    let (_, unused) = ike.initiator.by_spi.iter_mut().find(|(spi, _)| **spi != used).unwrap();
    unused.abandon(pair.now.plus_ms(1_000));
    assert!(ike.initiator.evict_abandoned(&mut ike.out, &mut ike.sas));
    assert_eq!(ike.initiator.by_spi.keys().collect::<Vec<_>>(), [&used]);
}

/// INITIAL_CONTACT does not delete an IKE SA whose IKE_AUTH response the peer still waits for.
#[test]
fn ike_auth_response_is_not_retransmitted_for_an_ike_sa_that_was_replaced() {
    let mut pair = with_delayed_request(IKE_AUTH, 50, true);
    pair.run_ms(3_000);
    assert!(matches!(outcomes(&mut pair)[..], [Outcome::Reestablished { .. }]));
    let mut sent = pair.sent.iter();
    let (_, login) = sent.find(|(is_ours, it)| !is_ours && it.payload[18] == IKE_AUTH).unwrap();
    pair.inject(&login.clone());
    assert_eq!(pair.commit_without_sending(), []);
}

#[test]
fn reestablishment_that_is_abandoned_during_ike_sa_init_sends_no_ike_auth() {
    let mut pair = with_delayed_request(IKE_SA_INIT, 1_000, false);
    assert!(pair.connect());
    let child = the_child(&pair);
    pair.run_ms(3_000);
    assert_eq!((auth_requests(&pair), the_child(&pair)), (0, child));
    assert_agreement(&mut pair);
}

#[test]
fn new_owner_knows_that_initial_contact_has_deleted_the_old_ike_sa() {
    let mut pair = with_delayed_request(IKE_AUTH, 50, true);
    // Only the record of the new IKE SA was written since the restore.
    let old = pair.gateway.sas().next().unwrap().spi;
    let record = pair.committed.ike_sas.remove(&old).unwrap();
    pair.take_over();
    assert_eq!(pair.gateway.restore_stale(pair.now, [(old, record.as_bytes())].into_iter()), []);
    pair.committed.ike_sas.insert(old, record);
    pair.run_ms(1_000);
    assert_reestablished(&mut pair, old);
}

#[test]
fn ike_sa_reestablishment_retries_with_other_decodings_of_the_configured_psk_text() {
    let mut ours = config();
    ours.connections[0].psk = b"0x6162"[..].into();
    ours.connections[0].other_keys = vec![
        OtherKey { psk: b"wrong"[..].into(), reading: "one" },
        OtherKey { psk: b"ab"[..].into(), reading: "two" },
    ];
    let mut theirs = client();
    theirs.psk = b"ab"[..].into();
    let mut pair = Pair::new(ours, theirs, 67);
    assert!(pair.connect());
    pair.run_ms(100);
    let old = the_ike_sa(&pair);
    outcomes(&mut pair);
    pair.gateway.reestablish(pair.now, old).unwrap();
    pair.run_ms(5_000);
    assert!(matches!(outcomes(&mut pair)[..], [Outcome::Reestablished { .. }]));
    assert_ne!(the_ike_sa(&pair), old);
    assert_agreement(&mut pair);
    assert_eq!(pair.committed.ike_sas.len(), 1, "refused beginnings leave no record");
}

#[test]
fn reestablishment_keeps_the_old_ike_sa_if_the_child_sa_is_refused() {
    let mut pair = connected(65);
    let old = the_ike_sa(&pair);
    let elsewhere = TrafficSelector::host([10, 1, 1, 1].into());
    pair.client.ike().settings.config.connections[0].local_ts = vec![elsewhere];
    pair.gateway.reestablish(pair.now, old).unwrap();
    pair.run_ms(3_000);
    let reason = Refusal::SelectorsUnacceptable;
    assert_eq!(outcomes(&mut pair), [Outcome::NotReestablished { old, reason }]);
    assert_eq!(the_ike_sa(&pair), old);
    assert_agreement(&mut pair);
}

/// Returns the number of the peer's IKE SAs after a reestablishment without the old keys, given the
/// shards of the gateway and of the connection.
fn peers_sas_after_lost_keys(shard: Option<u8>, pinned: Option<u8>) -> usize {
    let mut pair = connected(66);
    let old = the_ike_sa(&pair);
    let (_, child) = pair.committed.children.values().next().unwrap().clone();
    let sa = pair.gateway.sas().next().unwrap();
    let params = InitiateParams {
        local: None,
        connection: sa.connection.clone(),
        local_port: 4500,
        peer: sa.peer,
        identity: None,
        selectors: Selectors { local: child.selectors.local, remote: child.selectors.remote },
        replaces: Some(old),
    };
    // Simulate a new owner that cannot read the record.
    let records = std::mem::take(&mut pair.committed.ike_sas);
    pair.take_over();
    pair.committed.ike_sas = records;
    let pool = AddressPool {
        ranges: vec![params.selectors.remote[0].addresses],
        ..AddressPool::default()
    };
    pair.gateway.settings.config.shard = shard;
    pair.gateway.settings.config.connections[0].shard = pinned;
    pair.gateway.settings.config.connections[0].pool = shard.map(|_| pool.into());
    pair.gateway.initiate(pair.now, params).unwrap();
    pair.run_ms(3_000);
    assert!(matches!(outcomes(&mut pair)[..], [Outcome::Reestablished { .. }]));
    assert!(!pair.committed.ike_sas.contains_key(&old), "its record is cleared");
    pair.client.ike().sas().count()
}

#[test]
fn reestablishment_without_the_old_keys_removes_the_old_sa_by_initial_contact() {
    assert_eq!(peers_sas_after_lost_keys(None, None), 1);
    assert_eq!(peers_sas_after_lost_keys(Some(1), Some(1)), 1);
}

#[test]
fn shard_sends_no_initial_contact_to_a_peer_that_may_have_a_tunnel_in_another_shard() {
    assert_eq!(peers_sas_after_lost_keys(Some(1), None), 2);
}

#[test]
fn ike_sa_reestablishment_fails_if_the_connection_is_not_configured() {
    let mut pair = connected(67);
    let old = the_ike_sa(&pair);
    let mut no_connection = config();
    no_connection.connections.clear();
    pair.gateway.settings.config = no_connection;
    let refused = pair.gateway.reestablish(pair.now, old).unwrap_err().to_string();
    assert!(refused.contains("not configured"), "{refused}");
}

#[test]
fn reestablishment_replaces_an_ike_sa_that_is_rekeyed_concurrently() {
    for delay_ms in 0..12 {
        let mut pair = connected(640 + delay_ms);
        let old = the_ike_sa(&pair);
        let theirs = pair.client.ike().sas().next().unwrap().spi;
        pair.client.ike().rekey_ike(pair.now, theirs).unwrap();
        pair.run_ms(delay_ms);
        if pair.gateway.reestablish(pair.now, old).is_err() {
            // The rekey won the race.
            continue;
        }
        pair.run_ms(60_000);
        assert_eq!(pair.committed.ike_sas.len(), 1, "after {delay_ms} ms");
        assert_eq!(pair.committed.children.len(), 1, "after {delay_ms} ms");
        assert_eq!(pair.client.children().count(), 1, "after {delay_ms} ms");
        let reported = std::iter::from_fn(|| pair.gateway.poll_outcome()).find_map(|it| match it {
            Outcome::Reestablished { old, .. } => Some(old),
            _ => None,
        });
        assert_eq!(reported, Some(old), "by the name it was asked for");
    }
}
