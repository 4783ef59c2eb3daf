//! Tests for malformed and malicious input, which must be counted by reason and have no other
//! effect.

use proptest::prelude::*;

use super::{assert_agreement, client, config, connected, the_child, the_ike_sa};
use crate::codec::{Chain, Delete, Notify, NotifyType, PayloadType};
use crate::testing::{Committed, Pair};
use crate::{Datagram, Ike, Refusal};

/// The wire values of the IKE exchange types.
const CREATE_CHILD_SA: u8 = 36;
const INFORMATIONAL: u8 = 37;

/// Runs a test session with every kind of IKE exchange, and returns every datagram that the client
/// sent.
fn session() -> (Pair, Vec<Datagram>) {
    let mut pair = connected(40);
    pair.gateway.rekey_child(pair.now, the_child(&pair)).unwrap();
    pair.run_ms(1_000);
    pair.gateway.rekey_ike(pair.now, the_ike_sa(&pair)).unwrap();
    pair.run_ms(1_000);
    let now = pair.now;
    let theirs = pair.client.children().next().unwrap().inbound_spi;
    pair.client.ike().rekey_child(now, theirs).unwrap();
    pair.run_ms(1_000);
    let sent = pair.sent.iter().filter(|(gateway, _)| !gateway).map(|(_, d)| d.clone()).collect();
    (pair, sent)
}

fn fingerprint(committed: &Committed) -> (Vec<Vec<u8>>, usize) {
    let records = committed.ike_sas.values().map(|state| state.as_bytes().to_vec()).collect();
    (records, committed.children.len())
}

#[test]
fn corrupted_ike_datagrams_do_not_change_any_sa() {
    let (mut pair, sent) = session();
    let before = fingerprint(&pair.committed);
    for original in sent.iter().filter(|datagram| datagram.local_port == 4500) {
        for position in 0..original.payload.len() {
            let mut damaged = original.clone();
            damaged.payload[position] ^= 1 << (position % 8);
            pair.inject(&damaged);
            let mut short = original.clone();
            short.payload.truncate(position);
            pair.inject(&short);
        }
    }
    pair.commit_without_sending();
    assert_eq!(before, fingerprint(&pair.committed));
    assert!(pair.gateway.counters().refused(Refusal::Malformed) > 0);
    pair.run_ms(1_000);
    assert_agreement(&mut pair);
}

/// Returns the number of IKE messages that the test gateway refused plus the number of responses
/// that it retransmitted.
fn accounted(pair: &Pair) -> u64 {
    let counters = pair.gateway.counters();
    let refused: u64 = counters.refusals().map(|(_, count)| count).sum();
    refused + counters.repeated_responses
}

#[test]
fn every_message_for_a_deleted_ike_sa_is_counted_as_refused_or_retransmitted() {
    let mut pair = connected(42);
    let now = pair.now;
    let theirs = pair.client.ike().sas().next().unwrap().spi;
    pair.client.ike().delete_ike(now, theirs).unwrap();
    pair.run_ms(1_000);
    assert!(pair.committed.ike_sas.is_empty());
    let delete = pair.sent.iter().rev().find(|(gateway, _)| !gateway).unwrap().1.clone();
    for bit in 0..delete.payload.len() * 8 {
        let mut damaged = delete.clone();
        damaged.payload[bit / 8] ^= 1 << (bit % 8);
        let before = accounted(&pair);
        pair.inject(&damaged);
        assert_eq!(accounted(&pair), before + 1, "bit {bit} flipped");
    }
}

#[test]
fn replayed_ike_messages_do_not_change_any_sa() {
    let (mut pair, sent) = session();
    let before = fingerprint(&pair.committed);
    for datagram in &sent {
        pair.inject(datagram);
    }
    pair.commit_without_sending();
    assert_eq!(before, fingerprint(&pair.committed));
}

#[test]
fn responses_to_a_higher_ike_major_version_are_rate_limited() {
    let mut pair = Pair::new(config(), client(), 41);
    pair.client.connect(pair.now);
    pair.step();
    let mut newer = pair.sent[0].1.clone();
    newer.payload[17] = 0x30;
    pair.commit_without_sending();
    for _ in 0..5 {
        pair.inject(&newer);
    }
    let answers = pair.commit_without_sending();
    assert_eq!(answers.len(), 1);
    assert_eq!(pair.gateway.counters().refused(Refusal::Version), 5);
}

/// Returns a gateway with one IKE SA, and valid rekey and delete payloads for it.
fn target() -> (Pair, Vec<Chain>) {
    let pair = connected(42);
    let theirs = pair.client.children().next().unwrap().clone();
    let spi = theirs.inbound_spi.get();
    let suite = crate::policy::algorithm::ChildSuite {
        cipher: theirs.inbound_key.algorithm(),
        esn: true,
        group: None,
        additional: None,
    };
    let mut rekey = Chain::new();
    rekey.notify(&Notify::about_esp(NotifyType::REKEY_SA, &spi.to_be_bytes()));
    let proposal = suite.proposal(1, vec![9, 9, 9, 9]);
    rekey.push(PayloadType::SA, crate::codec::Proposal::emit_all(&[proposal]));
    rekey.push(PayloadType::NONCE, vec![7; 32]);
    rekey.push(PayloadType::TS_I, crate::codec::emit_selectors(&theirs.selectors.local));
    rekey.push(PayloadType::TS_R, crate::codec::emit_selectors(&theirs.selectors.remote));
    let mut delete = Chain::new();
    delete.push(PayloadType::DELETE, Delete::Esp(vec![spi]).emit());
    (pair, vec![rekey, delete])
}

#[test]
fn a_malformed_authenticated_request_closes_its_ike_sa_with_invalid_syntax() {
    let (mut pair, _) = target();
    // A nonce payload that claims to be longer than the message.
    let nonce = (PayloadType::NONCE.0, &[0, 0, 99, 99][..]);
    let bad = pair.client.forge_request(0, CREATE_CHILD_SA, nonce).unwrap();
    let remote = pair.gateway.sas().next().unwrap().peer;
    pair.inject(&Datagram { local: None, local_port: 4500, remote, payload: bad.clone() });
    let answer = pair.commit_without_sending();
    assert_eq!(answer.len(), 1);
    assert_eq!(pair.gateway.counters().refused(Refusal::InvalidSyntax), 1);
    assert!(pair.committed.ike_sas.is_empty() && pair.committed.children.is_empty());
    // A retransmitted request gets the same response.
    pair.inject(&Datagram { local: None, local_port: 4500, remote, payload: bad });
    assert_eq!(answer, pair.commit_without_sending());
}

#[test]
fn unknown_critical_payloads_are_refused_and_harmless() {
    let (mut pair, _) = target();
    let inside = (200, &[0, 0x80, 0, 5, 1][..]);
    let critical = pair.client.forge_request(0, INFORMATIONAL, inside).unwrap();
    let remote = pair.gateway.sas().next().unwrap().peer;
    pair.inject(&Datagram { local: None, local_port: 4500, remote, payload: critical });
    assert_eq!(pair.commit_without_sending().len(), 1);
    assert_eq!(pair.gateway.counters().refused(Refusal::UnknownCritical), 1);
    assert_eq!(pair.gateway.sas().count(), 1);
}

/// Checks that an invalid Diffie-Hellman public value in a request or a response ends the IKE SA
/// (RFC 6989 section 2.5).
#[test]
fn an_illegal_dh_public_value_ends_the_ike_sa_on_both_sides() {
    let group = holdfast_crypto::Group::Curve25519;
    let theirs = target().0.client.children().next().unwrap().clone();
    let cipher = theirs.inbound_key.algorithm();
    let suite = crate::policy::algorithm::ChildSuite {
        cipher,
        esn: true,
        group: Some(group),
        additional: None,
    };
    let mut zero = Chain::new();
    let offer = suite.proposal(1, vec![9, 9, 9, 9]);
    zero.push(PayloadType::SA, crate::codec::Proposal::emit_all(&[offer]));
    zero.push(PayloadType::NONCE, vec![7; 32]);
    let ke = crate::codec::KeyExchange { group: group.transform_id(), public: &[0; 32] };
    zero.push(PayloadType::KE, ke.emit());
    zero.push(PayloadType::TS_I, crate::codec::emit_selectors(&theirs.selectors.local));
    zero.push(PayloadType::TS_R, crate::codec::emit_selectors(&theirs.selectors.remote));
    let content = zero.emit();
    let inside = (zero.first().0, &*content);

    let (mut pair, _) = target();
    let remote = pair.gateway.sas().next().unwrap().peer;
    let payload = pair.client.forge_request(0, CREATE_CHILD_SA, inside).unwrap();
    pair.inject(&Datagram { local: None, local_port: 4500, remote, payload });
    assert_eq!(pair.commit_without_sending().len(), 1, "INVALID_SYNTAX");
    assert_eq!(pair.gateway.counters().refused(Refusal::PublicValue), 1);
    assert!(pair.committed.ike_sas.is_empty());

    let (mut pair, _) = target();
    let child = the_child(&pair);
    pair.gateway.settings.config.connections[0].esp_proposals =
        vec!["aes256gcm16-x25519".parse().unwrap()];
    pair.gateway.rekey_child(pair.now, child).unwrap();
    let request = pair.commit_without_sending().remove(0);
    let payload = pair.client.forge_response(&request.payload, inside).unwrap();
    pair.inject(&Datagram { payload, ..request });
    pair.run_ms(1_000);
    assert!(pair.committed.ike_sas.is_empty());
    assert_eq!(pair.client.ike().sas().count(), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn random_bytes_never_panic_the_ike_endpoint(bytes in proptest::collection::vec(any::<u8>(), 0..600)) {
        let mut gateway = Ike::new(config(), [1; 32]);
        let remote = std::net::SocketAddr::new(super::CLIENT.into(), 500);
        let datagram = Datagram { local: None, local_port: 500, remote, payload: bytes };
        gateway.handle_datagram(holdfast_packet::Nanos::ZERO, &datagram);
        prop_assert_eq!(gateway.sas().count(), 0);
    }

    #[test]
    fn mutated_ike_sa_init_requests_never_panic(
        edits in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..12),
        cut in any::<Option<prop::sample::Index>>(),
    ) {
        let mut pair = Pair::new(config(), client(), 43);
        pair.client.connect(pair.now);
        pair.step();
        let mut init = pair.sent[0].1.clone();
        for (at, value) in edits {
            let at = at.index(init.payload.len());
            init.payload[at] = value;
        }
        if let Some(cut) = cut {
            init.payload.truncate(cut.index(init.payload.len()) + 1);
            // Fix the length field, so that parsing gets past the header.
            let len = u32::try_from(init.payload.len()).unwrap().to_be_bytes();
            if let Some(field) = init.payload.get_mut(24..28) {
                field.copy_from_slice(&len);
            }
        }
        pair.inject(&init);
        prop_assert_eq!(pair.gateway.sas().count(), 0);
    }

    #[test]
    fn mutated_authenticated_ike_payloads_never_panic_or_touch_other_sas(
        which in 0..2_usize,
        exchange in prop_oneof![Just(CREATE_CHILD_SA), Just(INFORMATIONAL)],
        edits in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..8),
        cut in any::<Option<prop::sample::Index>>(),
    ) {
        let (mut pair, chains) = target();
        // A second peer's IKE SA, which must not be affected.
        let mut other = client();
        other.identity = crate::Identity::Email("other@example.org".to_owned());
        // Use a separate address, because a request for a held address triggers a probe of its
        // holder.
        other.local_ts = vec![holdfast_ipsec::TrafficSelector::host([10, 77, 0, 99].into())];
        let other = crate::testing::Client::new(other, [3; 32]);
        let mut insider = std::mem::replace(&mut pair.client, other);
        let victim = *pair.committed.ike_sas.keys().next().unwrap();
        prop_assert!(pair.connect());
        let theirs: Vec<_> = pair.committed.ike_sas.iter().filter(|(spi, _)| **spi != victim)
            .map(|(spi, state)| (*spi, state.as_bytes().to_vec())).collect();
        let mut content = chains[which].emit();
        for (at, value) in edits {
            let at = at.index(content.len());
            content[at] = value;
        }
        if let Some(cut) = cut {
            content.truncate(cut.index(content.len()));
        }
        let inside = (chains[which].first().0, &*content);
        let payload = insider.forge_request(0, exchange, inside).unwrap();
        let remote = std::net::SocketAddr::new(super::CLIENT.into(), 4500);
        pair.inject(&Datagram { local: None, local_port: 4500, remote, payload });
        pair.commit_without_sending();
        for (spi, state) in theirs {
            prop_assert_eq!(pair.committed.ike_sas[&spi].as_bytes(), &state[..]);
        }
    }
}
