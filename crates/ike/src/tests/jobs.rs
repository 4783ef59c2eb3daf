//! Tests for offloaded public-key jobs, and for events that occur before a job's result arrives.

use super::{assert_agreement, client, config, the_child, the_ike_sa};
use crate::testing::certificates::{CA, CLIENT, GATEWAY_RSA, OTHER_CA, credential, trust};
use crate::testing::{ClientConfig, Pair};
use crate::{Identity, Job, LocalAuth, Outcome, Refusal, RemoteAuth};

/// Returns a gateway and a client whose handshake needs four public-key operations: two key
/// exchanges, the check of the client's certificate, and the gateway's signature.
fn pair() -> Pair {
    let mut pair = unconnected_pair("aes256gcm16-prfsha256-curve25519-ke1_mlkem768");
    pair.client.connect(pair.now);
    pair
}

fn unconnected_pair(proposal: &str) -> Pair {
    let mut config = config();
    config.credentials = vec![credential(GATEWAY_RSA).unwrap()];
    config.connections[0].local_auth = LocalAuth::Certificate;
    config.connections[0].remote_auth = RemoteAuth::Certificate(trust(CA).unwrap());
    config.connections[0].ike_proposals = vec![proposal.parse().unwrap()];
    let mut client = ClientConfig {
        identity: Identity::Email("client@example.org".into()),
        credential: Some(credential(CLIENT).unwrap()),
        trust: Some(trust(CA).unwrap()),
        ..client()
    };
    client.offer(proposal);
    let mut pair = Pair::new(config, client, 4100);
    pair.gateway.offload_jobs();
    pair
}

fn next_job(pair: &mut Pair) -> Job {
    for _ in 0..20 {
        if let Some(job) = pair.gateway.poll_job() {
            return job;
        }
        pair.step();
    }
    panic!("no job: {:?}", pair.gateway.counters());
}

fn run_jobs(pair: &mut Pair, count: usize) {
    for _ in 0..count {
        let result = next_job(pair).run();
        pair.gateway.job_done(pair.now, result);
    }
}

fn answers(pair: &Pair) -> usize {
    pair.sent.iter().filter(|(of_gateway, _)| *of_gateway).count()
}

#[test]
fn ike_retransmissions_are_ignored_while_an_offloaded_crypto_job_runs() {
    let mut pair = pair();
    for _ in 0..4 {
        let job = next_job(&mut pair);
        let (sent, answered) = (pair.sent.len(), answers(&pair));
        pair.run_ms(4_000);
        assert!(pair.sent.len() > sent && answers(&pair) == answered);
        assert!(pair.gateway.poll_job().is_none() && pair.committed.ike_sas.is_empty());
        pair.gateway.job_done(pair.now, job.run());
    }
    assert!(pair.resume_handshake());
    assert_agreement(&mut pair);
}

#[test]
fn ike_retransmission_restarts_a_crypto_job_whose_result_was_discarded() {
    let mut pair = pair();
    for _ in 0..4 {
        let result = next_job(&mut pair).run();
        pair.gateway.discard_result(&result);
        run_jobs(&mut pair, 1);
    }
    assert!(pair.resume_handshake());
}

#[test]
fn crypto_job_result_is_ignored_after_its_half_open_sa_is_gone() {
    for (done, expires) in (0..4).flat_map(|done| [(done, false), (done, true)]) {
        let mut pair = pair();
        run_jobs(&mut pair, done);
        let job = next_job(&mut pair);
        pair.network.loss_percent = 100;
        if expires {
            pair.run_ms(31_000);
        } else {
            drop(pair.gateway.clear());
        }
        pair.gateway.job_done(pair.now, job.run());
        assert!(pair.gateway.poll_ready().is_none() && pair.gateway.poll_job().is_none());
        assert_eq!((pair.gateway.half_open(), pair.gateway.sas().count()), (0, 0));
    }
}

#[test]
fn a_certificate_is_verified_again_after_the_connections_ca_changes() {
    for done in [2, 3] {
        let mut pair = pair();
        run_jobs(&mut pair, done);
        let job = next_job(&mut pair);
        let mut connections = pair.gateway.settings.config.connections.clone();
        connections[0].remote_auth = RemoteAuth::Certificate(trust(OTHER_CA).unwrap());
        pair.gateway.swap_connections(&mut crate::PreparedConnections::new(connections));
        pair.gateway.job_done(pair.now, job.run());
        run_jobs(&mut pair, 1);
        assert!(!pair.resume_handshake());
        assert_eq!(pair.gateway.counters().refused(Refusal::CertificateUntrusted), 1);
    }
}

#[test]
fn a_certificate_verification_result_is_not_reused_for_a_different_request() {
    let mut pair = pair();
    run_jobs(&mut pair, 3);
    let signature = next_job(&mut pair).run();
    let spi =
        crate::codec::Header::parse(&pair.sent.last().unwrap().1.payload).unwrap().0.own_spi();
    let mut request =
        pair.gateway.responder.half_open.get_mut(spi).unwrap().computed.waiting.take().unwrap();
    pair.gateway.discard_result(&signature);
    // The first payload is IDi: the peer now claims to be "dlient@example.org".
    request.content[8] += 1;
    pair.gateway.answer_auth(pair.now, request);
    run_jobs(&mut pair, 1);
    assert_eq!(pair.gateway.counters().refused(Refusal::CertificateIdentity), 1);
}

/// Returns a test client and a gateway that initiates an IKE SA to it. The gateway needs three
/// public-key operations: the key exchange, its own signature, and the check of the peer's
/// certificate.
fn initiating_pair() -> Pair {
    let mut pair = unconnected_pair("aes256gcm16-prfsha256-curve25519");
    pair.gateway.initiate_connection(pair.now, "road", super::CLIENT.into()).unwrap();
    pair
}

fn is_initiated(pair: &mut Pair) -> bool {
    pair.run_ms(100);
    matches!(pair.gateway.poll_outcome(), Some(Outcome::Initiated { .. }))
}

#[test]
fn ike_initiator_offloads_its_crypto_jobs_and_connects_despite_discarded_results() {
    let mut pair = initiating_pair();
    for jobs in [2, 1] {
        // The response to the retransmitted request starts again with its first job.
        let result = next_job(&mut pair).run();
        pair.gateway.discard_result(&result);
        for _ in 0..jobs {
            let job = next_job(&mut pair);
            pair.run_ms(1_000);
            assert!(pair.gateway.poll_job().is_none() && pair.gateway.sas().count() == 0);
            pair.gateway.job_done(pair.now, job.run());
        }
    }
    assert!(is_initiated(&mut pair));
    assert_agreement(&mut pair);
}

#[test]
fn ike_initiator_ignores_the_crypto_job_result_for_a_dropped_response() {
    let mut pair = initiating_pair();
    run_jobs(&mut pair, 2);
    let stale = next_job(&mut pair).run();
    pair.gateway.discard_result(&stale);
    let current = next_job(&mut pair).run();
    pair.gateway.job_done(pair.now, stale);
    assert!(!is_initiated(&mut pair));
    pair.gateway.job_done(pair.now, current);
    assert!(is_initiated(&mut pair));
}

/// Returns a connected pair whose Child SAs are rekeyed with a key exchange.
fn pair_with_pfs() -> Pair {
    let mut config = config();
    config.connections[0].esp_proposals = vec!["aes256gcm16-ecp256".parse().unwrap()];
    let mut pair = Pair::new(config, client(), 4200);
    assert!(pair.connect());
    pair.gateway.rekey_child(pair.now, the_child(&pair)).unwrap();
    pair.run_ms(1_000);

    pair.gateway.offload_jobs();
    pair
}

type Begin = fn(&mut Pair);

/// The four kinds of rekey, each with the number of jobs that the gateway needs for it.
const REKEYS: [(Begin, usize); 4] = [
    (|pair| pair.gateway.rekey_child(pair.now, the_child(pair)).unwrap(), 2),
    (|pair| pair.gateway.rekey_ike(pair.now, the_ike_sa(pair)).unwrap(), 2),
    (
        |pair| {
            let theirs = pair.client.children().next().unwrap().inbound_spi;
            pair.client.ike().rekey_child(pair.now, theirs).unwrap();
        },
        1,
    ),
    (
        |pair| {
            let theirs = pair.client.ike().sas().next().unwrap().spi;
            pair.client.ike().rekey_ike(pair.now, theirs).unwrap();
        },
        1,
    ),
];

fn rekeys(pair: &Pair) -> u64 {
    pair.gateway.counters().child_rekeys + pair.gateway.counters().ike_rekeys
}

#[test]
fn rekey_waits_for_its_offloaded_key_exchange_and_ignores_retransmissions_meanwhile() {
    for (begin, jobs) in REKEYS {
        let mut pair = pair_with_pfs();
        let before = rekeys(&pair);

        begin(&mut pair);
        for _ in 0..jobs {
            let job = next_job(&mut pair);
            pair.run_ms(5_000);
            assert!(pair.gateway.poll_job().is_none() && rekeys(&pair) == before);
            pair.gateway.job_done(pair.now, job.run());
        }

        pair.run_ms(1_000);
        assert_eq!(rekeys(&pair), before + 1);
        assert_agreement(&mut pair);
    }
}

#[test]
fn rekey_finishes_although_each_result_is_discarded_once() {
    for (begin, jobs) in REKEYS {
        let mut pair = pair_with_pfs();
        let before = rekeys(&pair);

        begin(&mut pair);
        for _ in 0..jobs {
            let result = next_job(&mut pair).run();
            pair.gateway.discard_result(&result);
            run_jobs(&mut pair, 1);
        }

        pair.run_ms(1_000);
        assert_eq!(rekeys(&pair), before + 1);
        assert_agreement(&mut pair);
    }
}

#[test]
fn simultaneous_rekeys_with_offloaded_key_exchanges_leave_one_sa() {
    for (ours, theirs) in [(0, 2), (1, 3), (0, 3), (1, 2)] {
        let mut pair = pair_with_pfs();
        let before = rekeys(&pair);

        REKEYS[ours].0(&mut pair);
        REKEYS[theirs].0(&mut pair);
        for _ in 0..300 {
            pair.run_ms(100);
            while let Some(job) = pair.gateway.poll_job() {
                pair.gateway.job_done(pair.now, job.run());
            }
        }

        assert!(rekeys(&pair) > before);
        assert_eq!(pair.gateway.sas().flat_map(|sa| sa.children).count(), 1);
        assert_agreement(&mut pair);
    }
}

#[test]
fn peers_next_message_does_not_overtake_a_response_that_waits_for_its_job() {
    for (begin, _) in &REKEYS[..2] {
        let mut pair = pair_with_pfs();
        let before = rekeys(&pair);
        begin(&mut pair);
        run_jobs(&mut pair, 1);
        let late = next_job(&mut pair).run();

        // After the rekey of the IKE SA, this request is for an SA that the response creates.
        let theirs = pair.client.ike().sas().find(|sa| sa.state == "established").unwrap().spi;
        pair.client.ike().check_liveness(pair.now, theirs).unwrap();
        pair.run_ms(100);
        assert_eq!(rekeys(&pair), before + 1);
        assert_eq!(pair.gateway.counters().refused(Refusal::UnknownSpi), 0);

        pair.gateway.job_done(pair.now, late);
        pair.run_ms(1_000);
        assert_eq!(pair.gateway.counters().refused(Refusal::UnexpectedResponse), 0);
        assert_agreement(&mut pair);
    }
}
