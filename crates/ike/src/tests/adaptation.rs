//! Tests for the adaptation of established SAs to a changed connection.

use holdfast_crypto::{Group, PrfAlgorithm};
use holdfast_ipsec::TrafficSelector;

use super::{CLIENT, GATEWAY, assert_agreement, client, config, connected, the_child, the_ike_sa};
use crate::codec::NotifyType;
use crate::exchanges::follow_up::PendingIkeSa;
use crate::testing::{Pair, RekeyRefusal};
use crate::{Connection, LocalAddresses, PreparedConnections, Refusal, Remark, Terms, Verdict};

fn change(pair: &mut Pair, edit: impl FnOnce(&mut Connection)) {
    let (mut connections, spi) = (config().connections, the_ike_sa(pair));
    let previous = Terms::of(&connections[0]);
    edit(&mut connections[0]);
    pair.gateway.swap_connections(&mut PreparedConnections::new(connections));
    pair.gateway.follow_connection(pair.now, spi, &[&previous]);
    pair.gateway.adapt(pair.now, spi);
}

#[test]
fn shorter_lifetimes_apply_to_established_sas() {
    let mut pair = connected(1);
    let (ike, child) = (the_ike_sa(&pair), the_child(&pair));
    change(&mut pair, |it| (it.ike_lifetime_s, it.child_lifetime_s) = (120, 80));
    for (ms, expected) in [(60_000, [true, true]), (20_000, [true, false]), (40_000, [false; 2])] {
        pair.run_ms(ms);
        assert_eq!([the_ike_sa(&pair) == ike, the_child(&pair) == child], expected);
    }
}

#[test]
fn ike_sa_gets_the_new_suite_that_the_peer_supports() {
    let mut pair = connected(1);
    let proposals = |text: &str| vec![text.parse().unwrap()];
    pair.client
        .edit_connection(|it| it.ike_proposals = proposals("aes256-sha384-prfsha256-ecp384"));
    change(&mut pair, |it| it.ike_proposals = proposals("aes256-sha256-sha384-ecp256-ecp384"));
    pair.run_ms(1_000);
    assert_eq!(pair.gateway.summary_of(the_ike_sa(&pair)).unwrap().suite.group, Group::Ecp384);
    assert_agreement(&mut pair);
}

#[test]
fn refused_replacements_are_reported_and_not_repeated() {
    for answer in [NotifyType::NO_PROPOSAL_CHOSEN, NotifyType::TEMPORARY_FAILURE] {
        let mut pair = connected(1);
        let before = (the_ike_sa(&pair), the_child(&pair));
        pair.client.refuse_rekeys(RekeyRefusal::Refuses(answer.0));
        change(&mut pair, |it| {
            it.local_ts = vec![TrafficSelector::prefix(GATEWAY, 30)];
            it.ike_proposals = vec!["aes256-sha384-ecp384".parse().unwrap()];
        });
        pair.run_ms(60_000);
        let remarks = std::iter::from_fn(|| pair.gateway.poll_remark());
        let refused = remarks
            .filter(|it| matches!(it, Remark::Refused(it) if it.reason == Refusal::RekeyRefused));
        assert_eq!(refused.count(), 2);
        let from = pair.sent.len();
        pair.run_ms(600_000);
        assert!(pair.sent[from..].iter().all(|(_, it)| it.is_keepalive()));
        assert!(!pair.gateway.is_outdated(before.0));
        assert_eq!((the_ike_sa(&pair), the_child(&pair)), before);
    }
}

#[test]
fn regular_rekey_never_renews_a_removed_suite() {
    let proposals = |text: &str| vec![text.parse().unwrap()];
    for is_peer_updated in [false, true] {
        let mut pair = connected(1);
        let old = the_ike_sa(&pair);
        pair.client
            .edit_connection(|it| it.ike_proposals = proposals("aes256gcm16-prfsha256-x25519"));
        let new = proposals("aes256-sha384-prfsha256-ecp384");
        change(&mut pair, |it| (it.ike_proposals, it.ike_lifetime_s) = (new.clone(), 600));
        pair.run_ms(60_000);
        assert_eq!(the_ike_sa(&pair), old);
        if is_peer_updated {
            pair.client.edit_connection(|it| it.ike_proposals = new);
        }
        pair.run_ms(600_000);
        let groups: Vec<_> = pair.gateway.sas().map(|it| it.suite.group).collect();
        assert_eq!(groups, Vec::from_iter(is_peer_updated.then_some(Group::Ecp384)));
    }
}

#[test]
fn peer_that_answers_rekeys_from_its_old_configuration_gets_a_new_child_sa() {
    let wider = vec![TrafficSelector::prefix(GATEWAY, 30)];
    for cipher in ["aes256gcm16", "chacha20poly1305"] {
        let (mut pair, proposals) =
            (connected(1), vec![cipher.parse::<crate::EspProposal>().unwrap()]);
        change(&mut pair, |it| {
            (it.local_ts, it.esp_proposals) = (wider.clone(), proposals.clone())
        });
        let has_given_up_rekeying = (0..100).any(|_| {
            pair.step();
            let sa = &pair.gateway.sas.by_spi[&the_ike_sa(&pair)];
            sa.children.keys().any(|it| sa.is_replaced_without_rekey(*it))
        });
        assert!(has_given_up_rekeying, "{cipher}");
        let rekeys = pair.client.ike().counters().child_rekeys;
        pair.client
            .edit_connection(|it| (it.remote_ts, it.esp_proposals) = (wider.clone(), proposals));
        pair.run_ms(1_000);
        assert_eq!(pair.committed.children[&the_child(&pair)].1.selectors.local, wider);
        assert_eq!(pair.client.ike().counters().child_rekeys, rekeys);
        assert_agreement(&mut pair);
    }
}

#[test]
fn old_child_sa_stays_if_its_replacement_is_narrower_also_after_a_failover() {
    for fails_over in [false, true] {
        let mut pair = connected(1);
        let (ike, old) = (the_ike_sa(&pair), the_child(&pair));
        let mut changed = config();
        changed.connections[0].esp_proposals = vec!["chacha20poly1305".parse().unwrap()];
        let proposals = changed.connections[0].esp_proposals.clone();
        change(&mut pair, |it| it.esp_proposals.clone_from(&proposals));
        let is_requested = (0..100).any(|_| {
            pair.step();
            pair.gateway.sas.by_spi[&ike].is_replaced_without_rekey(old)
        });
        assert!(is_requested);

        let only_tcp = TrafficSelector { protocol: 6, ..TrafficSelector::host(GATEWAY) };
        pair.client
            .edit_connection(|it| (it.remote_ts, it.esp_proposals) = (vec![only_tcp], proposals));
        pair.collect();
        if fails_over {
            pair.take_over_with(changed);
        }
        pair.run_ms(1_000);

        assert_eq!(the_child(&pair), old, "{fails_over}");
        assert_eq!(pair.gateway.counters().refused(Refusal::SelectorsUnacceptable), 1);
        assert_agreement(&mut pair);
    }
}

#[test]
fn initiated_tunnel_with_a_common_address_stays_when_a_nat_moves_it_to_the_members_address() {
    let (mut config, own) = (config(), std::net::Ipv4Addr::new(198, 51, 100, 1));
    config.connections[0].common = Some(GATEWAY.into());
    let mut pair = Pair::new(config, client(), 1);
    pair.gateway.set_local_addresses(LocalAddresses {
        common: GATEWAY,
        own: Some(own),
        separate: Vec::new(),
        forces_udp: false,
    });
    pair.gateway.initiate_connection(pair.now, "road", CLIENT.into()).unwrap();
    pair.run_ms(1_000);
    let spi = the_ike_sa(&pair);
    pair.gateway.update(pair.now, spi, |sa, cx| assert!(sa.follow_local_end(cx, own.into())));
    assert_eq!(pair.gateway.review(spi, &[]), Verdict::Stays);
}

#[test]
fn added_or_widened_network_that_the_peer_lacks_is_reported() {
    for network in
        [TrafficSelector::host([192, 0, 2, 7].into()), TrafficSelector::prefix(GATEWAY, 30)]
    {
        let mut pair = connected(1);
        change(&mut pair, |it| it.local_ts.push(network));
        pair.run_ms(1_000);
        let Some(Remark::Refused(row)) = pair.gateway.poll_remark() else { panic!("{network:?}") };
        assert!(row.accepted.ends_with(&network.addresses.to_string()), "{row:?}");
        assert_eq!(pair.committed.children.len(), 1);
        assert_agreement(&mut pair);
    }
}

#[test]
fn rekeys_by_either_side_keep_the_prf_after_a_change() {
    let mut pair = connected(1);
    let old = pair.gateway.summary_of(the_ike_sa(&pair)).unwrap();
    change(&mut pair, |it| it.ike_proposals = vec!["aes256-sha384-ecp256".parse().unwrap()]);
    pair.run_ms(1_000);
    let theirs = pair.client.ike().sas().next().unwrap().spi;
    pair.client.ike().rekey_ike(pair.now, theirs).unwrap();
    pair.run_ms(1_000);
    let new = pair.gateway.summary_of(the_ike_sa(&pair)).unwrap();
    assert_eq!((new.suite.prf, new.suite.group), (old.suite.prf, Group::Ecp256));
    assert_eq!(pair.gateway.counters().ike_rekeys, 2);
    assert!(!pair.gateway.is_outdated(new.spi));
}

#[test]
fn child_sa_is_rekeyed_once_after_another_one_for_the_same_local_network_is_withdrawn() {
    let (mut pair, added) = (connected(1), TrafficSelector::host([172, 31, 0, 7].into()));
    pair.client.edit_connection(|it| it.local_ts.push(added));
    change(&mut pair, |it| it.remote_ts.push(added));
    pair.run_ms(1_000);
    assert_eq!((pair.committed.children.len(), pair.gateway.counters().child_rekeys), (2, 0));
    change(&mut pair, |it| it.remote_ts = vec![added]);
    let spi = the_ike_sa(&pair);
    let verdict = pair.gateway.review(spi, &[]);
    pair.gateway.update(pair.now, spi, |sa, cx| sa.enforce(cx, verdict));
    pair.run_ms(1_000);
    assert_eq!((pair.committed.children.len(), pair.gateway.counters().child_rekeys), (1, 1));
    assert_agreement(&mut pair);
}

/// The expected bytes of SK_d follow RFC 7296 section 2.18, computed with Python's `hmac`.
#[test]
fn rekey_to_another_prf_makes_skeyseed_with_the_old_prf_and_expands_it_with_the_new_one() {
    let (mut pair, mut key) = (connected(1), Vec::new());
    let spi = the_ike_sa(&pair);
    pair.gateway.update(pair.now, spi, |sa, cx| {
        (sa.suite.prf, sa.keys.d) = (PrfAlgorithm::HmacSha256, [1_u8; 32][..].into());
        let agreed = PendingIkeSa {
            local: crate::IkeSpi(5),
            remote: 6,
            suite: crate::IkeSuite { prf: PrfAlgorithm::HmacSha384, ..sa.suite },
            nonce_i: vec![3; 32],
            nonce_r: vec![4; 32],
            shared: [2_u8; 32][..].into(),
        };
        key = sa.successor(cx, &agreed, true, &[]).unwrap().keys.d.as_bytes().to_vec();
    });
    assert_eq!((key.len(), &key[..8]), (48, &[176, 212, 178, 154, 11, 199, 136, 93][..]));
}
