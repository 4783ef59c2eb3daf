//! Tests for our Child SA rekeys with peers that require a specific PFS group. The requirement only
//! shows at the first rekey, because IKE_AUTH negotiates no group for the Child SA (RFC 7296
//! section 1.2).

use holdfast_crypto::Group;
use holdfast_ipsec::Spi;

use super::{assert_agreement, client, config, connected, the_child, the_ike_sa};
use crate::codec::TransformType;
use crate::policy::algorithm::ChildSuite;
use crate::policy::child_offers::ChildOffers;
use crate::testing::Pair;
use crate::{Outcome, Refusal, Remark};

/// Returns a simulated gateway and client whose IKE SA uses Curve25519, and whose client requires
/// `proposal` for Child SA rekeys.
fn with_group(proposal: &str, seed: u64) -> Pair {
    let mut pair = connected(seed);
    pair.client.insist_on(proposal);
    pair
}

/// Rekeys the Child SA, and returns the number of rekey requests that the gateway needed.
fn requests_of_a_rekey(pair: &mut Pair) -> usize {
    let before = the_child(pair);
    pair.sent.clear();
    pair.gateway.rekey_child(pair.now, before).unwrap();
    pair.run_ms(1_000);
    assert_ne!(the_child(pair), before, "{:?}", pair.client.ike().counters());
    assert_agreement(pair);
    // The last request deletes the old SA.
    pair.sent.iter().filter(|(of_gateway, _)| *of_gateway).count() - 1
}

#[test]
fn the_peers_pfs_group_is_learned_and_survives_a_failover() {
    for (seed, group) in
        (700..).zip(["modp2048", "ecp256", "ecp384", "x25519", "ecp521", "modp4096"])
    {
        let mut pair = with_group(&format!("aes256gcm16-{group}"), seed);
        assert!(requests_of_a_rekey(&mut pair) <= 3, "{group}");
        assert_eq!(requests_of_a_rekey(&mut pair), 1, "{group} is known now");
        pair.take_over();
        assert_eq!(requests_of_a_rekey(&mut pair), 1, "{group} is in the record");
    }
}

#[test]
fn only_configured_pfs_groups_are_offered() {
    let mut ours = config();
    ours.connections[0].esp_proposals = vec!["aes256gcm16-ecp256-ecp384".parse().unwrap()];
    let mut pair = Pair::new(ours, client(), 710);
    assert!(pair.connect());
    pair.client.insist_on("aes256gcm16-ecp384");
    assert_eq!(requests_of_a_rekey(&mut pair), 2);
    pair.client.insist_on("aes256gcm16-modp2048");
    let child = the_child(&pair);
    pair.gateway.rekey_child(pair.now, child).unwrap();
    pair.run_ms(1_000);
    assert_eq!(the_child(&pair), child);
    let ike = the_ike_sa(&pair);
    assert_eq!(pair.gateway.poll_outcome(), Some(Outcome::ChildNotRekeyed(child)));
    assert_eq!(pair.gateway.poll_outcome(), Some(Outcome::NoCommonGroup(ike)));
    let Some(Remark::Refused(row)) = pair.gateway.poll_remark() else { panic!("no report") };
    assert_eq!((row.reason, &*row.connection), (Refusal::RekeyRefused, "road"));
    assert!(row.offered.contains("no proposal") && row.accepted.contains("ecp384"), "{row:?}");
    assert_agreement(&mut pair);
    // A new IKE SA needs no PFS group for its first Child SA.
    pair.gateway.reestablish(pair.now, ike).unwrap();
    pair.run_ms(1_000);
    assert_ne!(the_child(&pair), child);
    assert_agreement(&mut pair);
}

#[test]
fn a_changed_pfs_group_of_the_peer_is_learned_again() {
    let mut pair = with_group("aes256gcm16-modp2048", 711);
    requests_of_a_rekey(&mut pair);
    for group in ["ecp384", "x25519"] {
        pair.client.insist_on(&format!("aes256gcm16-{group}"));
        assert_eq!(requests_of_a_rekey(&mut pair), 2, "{group}");
    }
}

/// Checks that a rekey is postponed if the peer asks for another group each time and accepts none.
/// Unlimited retries would keep both sides busy.
#[test]
fn a_rekey_is_postponed_after_repeated_invalid_ke_payload_responses() {
    let mut pair = connected(712);
    let child = the_child(&pair);
    pair.gateway.rekey_child(pair.now, child).unwrap();
    let mut asked = 0;
    for round in 0..20 {
        let requests = pair.commit_without_sending();
        let Some(request) = requests.first() else { break };
        asked += 1;
        let wanted = [0, if round % 2 == 0 { 14 } else { 19 }];
        let notify = [&[0, 0, 0, 10, 0, 0, 0, 17][..], &wanted].concat();
        let answer = pair.client.forge_response(&request.payload, (41, &notify)).unwrap();
        pair.inject(&crate::Datagram { payload: answer, ..request.clone() });
    }
    assert_eq!(asked, 4);
    assert_eq!(pair.gateway.poll_outcome(), Some(Outcome::ChildNotRekeyed(child)));
    assert_eq!(pair.gateway.counters().refused(Refusal::BadResponse), 0);
}

#[test]
fn a_rekey_offers_every_configured_proposal_with_the_cipher_of_the_child_sa() {
    let cases: [(&[&str], &str, usize); 6] = [
        (&["aes256gcm16-ecp256", "aes256gcm16-modp2048"], "aes256gcm16-modp2048", 2),
        (&["aes256gcm16", "aes256gcm16-modp1024"], "aes256gcm16-modp1024", 2),
        (&["aes256gcm16-ecp256", "aes256gcm16"], "aes256gcm16", 1),
        (&["aes128gcm16-ecp256", "aes256gcm16-ecp384"], "aes256gcm16-ecp384", 1),
        (&["aes256gcm16-ecp256-ke1_mlkem768", "aes256gcm16-ecp256"], "aes256gcm16-ecp256", 1),
        (
            &["aes256gcm16-ecp256", "aes256gcm16-ecp256-ke1_mlkem768"],
            "aes256gcm16-ecp256-ke1_mlkem768",
            // The request with the ML-KEM key has two fragments.
            3,
        ),
    ];
    for (seed, (ours, theirs, requests)) in (720..).zip(cases) {
        let mut config = config();
        config.connections[0].esp_proposals = ours.iter().map(|it| it.parse().unwrap()).collect();
        let mut pair = Pair::new(config, client(), seed);
        assert!(pair.connect());
        pair.client.insist_on(theirs);
        // A peer whose proposal names no group must not accept any that the gateway offers.
        pair.client.ike().settings.config.connections[0].rekey_groups.clear();
        let theirs = pair.client.ike().sas.by_spi.values_mut();
        theirs.for_each(|sa| sa.suite.group = Group::Modp1024);
        if ours[0].starts_with("aes128") {
            // The Child SA has the first cipher, which the configuration then loses.
            pair.gateway.settings.config.connections[0].esp_proposals.remove(0);
        }
        assert_eq!(requests_of_a_rekey(&mut pair), requests, "{ours:?}");
        // The next owner accepts the peer's choice among the proposals that this owner sent.
        let before = the_child(&pair);
        pair.gateway.rekey_child(pair.now, before).unwrap();
        pair.collect();
        let running = pair.gateway.settings.config.clone();
        pair.take_over_with(running);
        pair.run_ms(2_000);
        assert_ne!(the_child(&pair), before, "{ours:?}");
        assert_agreement(&mut pair);
    }
}

#[test]
fn a_request_without_a_key_exchange_offers_no_group() {
    let mut connection = config().connections.remove(0);
    let ours = ["aes256gcm16", "aes256gcm16-modp2048", "aes128gcm16-ecp256"];
    connection.esp_proposals = ours.iter().map(|it| it.parse().unwrap()).collect();
    let ike = crate::IkeSuite { group: Group::Modp1024, ..client().ike_suites[0] };
    let suite = connection.expected_suite(None, ike).unwrap();
    for (is_rekey, group) in
        [true, false].into_iter().flat_map(|it| [(it, None), (it, Some(Group::Modp2048))])
    {
        let offers =
            ChildOffers::new(&connection, Group::Modp1024, ChildSuite { group, ..suite }, is_rekey);
        let proposals = offers.proposals(Spi::new(0x1000).unwrap());
        let has_group =
            |wanted| proposals.iter().any(|it| it.mentions(TransformType::DH) == wanted);
        assert_eq!((has_group(true), has_group(false)), (group.is_some(), true));
    }
}

/// A member of the previous release also rejects every choice but the first after a failover.
#[test]
fn a_child_sa_is_rekeyed_again_if_the_next_owner_rejects_the_peers_choice() {
    let mut ours = config();
    let both = ["aes256gcm16-ecp256", "aes256gcm16"];
    ours.connections[0].esp_proposals = both.iter().map(|it| it.parse().unwrap()).collect();
    let mut pair = Pair::new(ours.clone(), client(), 730);
    assert!(pair.connect());
    pair.client.insist_on(both[1]);
    pair.client.ike().settings.config.connections[0].rekey_groups.clear();
    pair.client.ike().sas.by_spi.values_mut().for_each(|sa| sa.suite.group = Group::Modp1024);
    let before = the_child(&pair);
    pair.gateway.rekey_child(pair.now, before).unwrap();
    pair.collect();
    let mut narrow = ours.clone();
    narrow.connections[0].esp_proposals.pop();
    pair.take_over_with(narrow);
    pair.run_ms(2_000);
    assert_eq!(the_child(&pair), before);
    let Some(Remark::Refused(row)) = pair.gateway.poll_remark() else { panic!("no report") };
    assert_eq!(row.reason, Refusal::RekeyRefused);
    pair.gateway.settings.config.connections[0] = ours.connections.remove(0);
    for _ in 0..70 {
        pair.run_ms(1_000);
        assert_agreement(&mut pair);
        assert_eq!(pair.committed.children.len(), 1);
    }
    assert_ne!(the_child(&pair), before);
}

#[test]
fn refusal_of_a_peers_rekey_names_the_required_pfs_group() {
    let mut ours = config();
    ours.connections[0].esp_proposals = vec!["aes256gcm16-ecp256".parse().unwrap()];
    let mut pair = Pair::new(ours, client(), 731);
    assert!(pair.connect());
    pair.client.insist_on("aes256gcm16-modp2048");
    let (now, theirs) = (pair.now, pair.client.ike().sas().next().unwrap());
    pair.client.ike().rekey_child(now, theirs.children[0]).unwrap();
    pair.run_ms(1_000);
    let Some(Remark::Refused(row)) = pair.gateway.poll_remark() else { panic!("no report") };
    assert!(row.accepted.contains("ecp256"), "{row:?}");
}
