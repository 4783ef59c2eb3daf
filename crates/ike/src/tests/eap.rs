//! Tests for EAP authentication, including failovers during a login.

use std::iter;
use std::net::Ipv4Addr;

use holdfast_crypto::SecretBytes;
use holdfast_eap::radius::{Answer, Authorization, Cause, Conversation, Traffic};
use holdfast_eap::testing::Peer;
use holdfast_eap::{
    Account, Authenticator, CertificateFault, Offer, PasswordHash, Question, Reply, User,
};

use super::{assert_agreement, client, config, the_ike_sa};
use crate::ConnectionOptions;
use crate::testing::certificates::{CA, trust};
use crate::testing::{Client, ClientConfig, Pair};
use crate::{
    Change, Connection, Datagram, Identity, Ike, IkeConfig, Outcome, Refusal, Remark, RemoteAuth,
    SessionChange, SessionEvent,
};

fn gateway(offer: Offer) -> IkeConfig {
    let mut config = config();
    config.connections[0].remote_auth = RemoteAuth::Eap(offer);
    config.users = [("alice".to_owned(), Account::with_password("wonderland"))].into();
    config
}

/// Returns an EAP client whose IKE identity is an IP address, as with Windows.
fn user(name: &str, passwords: &[&str]) -> ClientConfig {
    let identity = Identity::Ipv4(Ipv4Addr::new(192, 168, 1, 5));
    ClientConfig { eap: Some(Peer::new(name, passwords)), identity, ..client() }
}

fn user_with(peer: Peer) -> ClientConfig {
    ClientConfig { eap: Some(peer), ..user("", &[]) }
}

fn alice() -> ClientConfig {
    user("alice", &["wonderland"])
}

/// Advances the simulated gateway and client by one event. Panics after ten minutes of virtual
/// time, or as soon as nothing is due, so that a test cannot wait forever.
fn step(pair: &mut Pair) {
    let before = (pair.now, pair.sent.len());
    pair.step();
    assert!(pair.now.ms() < 600_000 && before != (pair.now, pair.sent.len()), "nothing happens");
}

fn run_to_answer(pair: &mut Pair, number: usize) {
    while answers(pair) < number {
        step(pair);
    }
}

#[test]
fn an_eap_user_logs_in_by_name_and_password() {
    let mut pair = Pair::new(gateway(Offer::Passwords), alice(), 1);
    assert!(pair.connect(), "{:?}", pair.gateway.counters());
    assert_agreement(&mut pair);
    let sa = pair.gateway.sas().next().unwrap();
    assert_eq!(sa.identity, Identity::Fqdn("alice".into()), "as proven");
    pair.gateway.rekey_ike(pair.now, the_ike_sa(&pair)).unwrap();
    pair.run_ms(1_000);
    assert_agreement(&mut pair);
}

#[test]
fn no_sa_is_established_before_the_final_eap_auth_payload() {
    let mut pair = Pair::new(gateway(Offer::Passwords), alice(), 2);
    pair.client.connect(pair.now);
    while !pair.client.established() {
        assert_eq!(pair.gateway.sas().count() + pair.committed.children.len(), 0);
        let before = pair.committed.clone();
        step(&mut pair);
        if !pair.committed.children.is_empty() {
            assert_eq!(before.ike_sas.len(), 1, "the conversation was recorded");
            break;
        }
    }
    assert!(pair.resume_handshake());
}

/// Returns the number of datagrams that the gateway has sent.
fn answers(pair: &Pair) -> usize {
    pair.sent.iter().filter(|(of_gateway, _)| *of_gateway).count()
}

#[test]
fn an_eap_login_survives_a_failover_after_any_response() {
    // The six responses are IKE_SA_INIT, the identity request, the challenge, MSCHAPv2 Success,
    // EAP-Success and the final AUTH.
    for answered in 2..=6 {
        let mut pair = Pair::new(gateway(Offer::Passwords), alice(), 3);
        pair.client.connect(pair.now);
        run_to_answer(&mut pair, answered);
        pair.take_over();
        assert!(pair.resume_handshake(), "after {answered}: {:?}", pair.gateway.counters());
        assert_agreement(&mut pair);
    }
}

#[test]
fn new_active_node_resends_an_eap_response_that_was_committed_but_not_sent() {
    for answered in 1..=5 {
        let mut pair = Pair::new(gateway(Offer::Passwords), alice(), 4);
        pair.client.connect(pair.now);
        run_to_answer(&mut pair, answered);
        while pair.sent.last().is_some_and(|(of_gateway, _)| *of_gateway) {
            step(&mut pair);
        }
        let request = pair.sent.last().unwrap().1.clone();
        pair.inject(&request);
        let lost = pair.commit_without_sending();
        assert!(!lost.is_empty(), "{answered}");
        pair.take_over();
        pair.inject(&request);
        assert_eq!(pair.commit_without_sending(), lost, "{answered}");
        assert!(pair.resume_handshake(), "after {answered}: {:?}", pair.gateway.counters());
        assert_agreement(&mut pair);
    }
}

#[test]
fn restoring_stale_ike_sa_records_drops_unfinished_eap_logins() {
    let mut pair = Pair::new(gateway(Offer::Passwords), alice(), 5);
    pair.client.connect(pair.now);
    run_to_answer(&mut pair, 3);
    assert_eq!(pair.committed.ike_sas.len(), 1);
    pair.take_over_stale();
    pair.collect();
    assert!(pair.committed.ike_sas.is_empty());
    assert!(!pair.resume_handshake());
}

#[test]
fn a_mistyped_eap_password_can_be_retried_after_a_delay() {
    let mistyped = user("alice", &["wonderlan", "wonderland"]);
    let mut pair = Pair::new(gateway(Offer::Passwords), mistyped, 6);
    let begun = pair.now;
    assert!(pair.connect(), "{:?}", pair.gateway.counters());
    assert!(pair.now.ms_since(begun) >= 2_000, "it was answered at once");
    assert_agreement(&mut pair);

    // The user takes a minute to enter the right password, and a failover happens in the meantime.
    let mistyped = user("alice", &["wonderlan", "wonderland"]);
    let mut pair = Pair::new(gateway(Offer::Passwords), mistyped, 7);
    pair.client.connect(pair.now);
    run_to_answer(&mut pair, 3);
    run_to_answer(&mut pair, 4);
    pair.network.loss_percent = 100;
    pair.run_ms(30_000);
    pair.take_over();
    pair.run_ms(30_000);
    pair.network.loss_percent = 0;
    assert!(pair.resume_handshake(), "{:?}", pair.gateway.counters());
}

#[test]
fn eap_login_with_a_wrong_password_leaves_no_sa_and_no_record() {
    for name in ["alice", "mallory"] {
        let guesses = user(name, &["a", "b", "c", "wonderland"]);
        let mut pair = Pair::new(gateway(Offer::Passwords), guesses, 8);
        assert!(!pair.connect());
        assert_eq!(pair.gateway.counters().refused(Refusal::AuthenticationFailed), 1);
        assert!(pair.committed.ike_sas.is_empty() && pair.gateway.half_open() == 0);
        let Some(Remark::Refused(refused)) = pair.gateway.poll_remark() else {
            panic!("the operator hears nothing");
        };
        assert_eq!(refused.identity, Some(Identity::Fqdn(name.into())));
    }
}

#[test]
fn an_abandoned_eap_login_expires_and_its_record_is_removed() {
    let mut pair = Pair::new(gateway(Offer::Passwords), alice(), 9);
    pair.client.connect(pair.now);
    run_to_answer(&mut pair, 3);
    pair.network.loss_percent = 100;
    pair.run_ms(29_000);
    assert_eq!(pair.committed.ike_sas.len(), 1);
    pair.run_ms(2_000);
    assert!(pair.committed.ike_sas.is_empty() && pair.gateway.half_open() == 0);
    assert_eq!(pair.gateway.counters().refused(Refusal::HalfOpenTimeout), 1);
}

#[test]
fn eap_connections_refuse_psk_clients_and_psk_connections_refuse_eap_clients() {
    let mut pair = Pair::new(gateway(Offer::Passwords), client(), 10);
    assert!(!pair.connect());
    assert_eq!(pair.client.failure(), Some(24));
    // An EAP client is refused by a gateway without an EAP connection.
    let mut pair = Pair::new(config(), alice(), 11);
    assert!(!pair.connect());
    assert_eq!(pair.gateway.counters().refused(Refusal::AuthenticationMethod), 1);
}

#[test]
fn an_eap_user_does_not_match_another_users_remote_id() {
    let mut config = gateway(Offer::Passwords);
    let other = Connection::from(ConnectionOptions {
        name: "of somebody else".into(),
        remote_identity: Some(Identity::Fqdn("bob".into())),
        ..config.connections[0].options()
    });
    config.connections.insert(0, other);
    let mut pair = Pair::new(config.clone(), alice(), 12);
    assert!(pair.connect(), "{:?}", pair.gateway.counters());
    assert_eq!(pair.gateway.sas().next().unwrap().connection, "road");
    config.connections.truncate(1);
    let mut pair = Pair::new(config, alice(), 13);
    assert!(!pair.connect());
    assert_eq!(pair.gateway.counters().refused(Refusal::UnknownIdentity), 1);
}

/// A simulated RADIUS server, backed by our own EAP authenticator.
struct Server(Option<Authenticator>);

impl Server {
    fn answer(&mut self, question: &Question, msk: impl Fn(SecretBytes) -> SecretBytes) -> Answer {
        let server = self
            .0
            .get_or_insert_with(|| Authenticator::begin(Offer::Passwords, "", question.eap[1]).0);
        let bob =
            |name: &str| Some(User { name: name.into(), password: PasswordHash::of("builder") });
        match server.handle(&question.eap, bob, [9; 16]) {
            Reply::Request { packet, .. } => {
                let conversation = Conversation { server: 0, state: b"note".to_vec() };
                Answer::Challenge { eap: packet, conversation }
            }
            Reply::Success(success) => Answer::Accept {
                msk: Some(msk(success.msk)),
                user_name: Some("bob@office".into()),
                terms: Authorization::default(),
            },
            _ => Answer::Reject,
        }
    }
}

/// Logs a test client in through a simulated RADIUS server. If `changes` is set, the gateway fails
/// over before each of the server's replies except the first.
fn relayed(password: &str, changes: bool, msk: impl Fn(SecretBytes) -> SecretBytes) -> Pair {
    let mut pair = Pair::new(gateway(Offer::Relay), user("bob", &[password]), 14);
    let mut server = Server(None);
    pair.client.connect(pair.now);
    for _ in 0..1_000 {
        step(&mut pair);
        while let Some(outcome) = pair.gateway.poll_outcome() {
            let Outcome::AskServer { ike, question, .. } = outcome else { continue };
            if changes && question.conversation.is_some() {
                pair.take_over();
                // The reply to the old owner is ignored. The peer's retransmission makes the new
                // owner query the server again.
                pair.gateway.server_answered(pair.now, ike, Answer::Reject);
                while pair.gateway.half_open() > 0 {
                    step(&mut pair);
                    if let Some(Outcome::AskServer { question: again, .. }) =
                        pair.gateway.poll_outcome()
                    {
                        assert_eq!(again, question);
                        break;
                    }
                }
            }
            let answer = server.answer(&question, &msk);
            pair.gateway.server_answered(pair.now, ike, answer);
        }
        if pair.client.established() || pair.client.failure().is_some() {
            break;
        }
    }
    pair
}

#[test]
fn a_radius_login_succeeds_with_and_without_failovers() {
    for changes in [false, true] {
        let mut pair = relayed("builder", changes, |msk| msk);
        assert!(pair.client.established(), "{changes}: {:?}", pair.gateway.counters());
        assert_agreement(&mut pair);
        let sa = pair.gateway.sas().next().unwrap();
        assert_eq!(sa.identity, Identity::Email("bob@office".into()), "as the server calls it");
    }
}

#[test]
fn a_radius_login_with_a_mismatched_msk_is_refused() {
    let pair = relayed("builder", false, |_| SecretBytes::new(vec![1; 64]));
    assert_eq!(pair.client.failure(), Some(24));
    assert_eq!(pair.gateway.counters().refused(Refusal::AuthenticationFailed), 1);
    assert!(pair.committed.ike_sas.is_empty() && pair.committed.children.is_empty());
}

#[test]
fn a_client_gets_eap_failure_when_no_radius_server_answers() {
    let mut pair = Pair::new(gateway(Offer::Relay), user("bob", &["builder"]), 15);
    pair.client.connect(pair.now);
    let ike = loop {
        step(&mut pair);
        if let Some(Outcome::AskServer { ike, .. }) = pair.gateway.poll_outcome() {
            break ike;
        }
    };
    let before = answers(&pair);
    pair.gateway.server_answered(pair.now, ike, Answer::Timeout);
    assert!(!pair.resume_handshake());
    assert_eq!((pair.client.failure(), answers(&pair)), (Some(24), before + 1));
    assert_eq!(pair.gateway.counters().refused(Refusal::NoServerAnswer), 1);
    assert!(pair.committed.ike_sas.is_empty());
}

/// Runs the first two IKE exchanges of an EAP client, and returns the changes that the gateway
/// commits.
fn begin(gateway: &mut Ike, number: u8) -> Vec<Change> {
    let now = holdfast_packet::Nanos::from_ms(1);
    let mut client = Client::new(alice(), [number; 32]);
    client.connect(now);
    let mut changes = Vec::new();
    for _ in 0..2 {
        let request = client.poll_ready().unwrap().datagrams.remove(0);
        let remote = ([198, 51, 100, 10], 1_000 + u16::from(number)).into();
        let local_port = request.remote.port();
        gateway.handle_datagram(now, &Datagram { local_port, remote, ..request });
        let ready = gateway.poll_ready().unwrap();
        changes.extend(ready.changes);
        let answer = ready.datagrams[0].clone();
        client.handle_datagram(now, &answer);
    }
    changes
}

#[test]
fn replicated_eap_logins_are_limited_per_source_network() {
    let mut config = gateway(Offer::Passwords);
    config.half_open_cookie_threshold = 1_000;
    let mut gateway = Ike::new(config, [1; 32]);
    let recorded = (0..60).map(|number| begin(&mut gateway, number).len());
    assert_eq!(recorded.sum::<usize>(), 50);
    assert_eq!(gateway.half_open(), 60, "the others are served as well");
}

#[test]
fn debug_output_contains_no_keys_of_an_eap_login() {
    let mut pair = Pair::new(gateway(Offer::Passwords), alice(), 16);
    pair.client.connect(pair.now);
    run_to_answer(&mut pair, 5);
    let record = pair.committed.ike_sas.values().next().unwrap().as_bytes().to_vec();
    let text = format!("{:?}", pair.gateway);
    let half_open = pair
        .gateway
        .responder
        .half_open
        .get(*pair.committed.ike_sas.keys().next().unwrap())
        .unwrap();
    let crate::exchanges::eap::Stage::Succeeded(success) = &half_open.eap.as_ref().unwrap().stage
    else {
        panic!("{half_open:?}");
    };
    let [.., er, pi, _] = half_open.keys.in_order();
    for key in [er, pi, &success.msk] {
        let key = key.as_bytes();
        assert!(record.windows(key.len()).any(|window| window == key), "the record has it");
        assert!(!text.contains(format!("{key:?}").trim_matches(['[', ']'])), "Debug has it");
    }
}

/// Returns a test gateway's IKE configuration with one connection for EAP-TLS and one for password
/// logins.
fn with_certificates() -> IkeConfig {
    let mut config = gateway(Offer::Passwords);
    config.connections.push(Connection::from(ConnectionOptions {
        name: "laptops".into(),
        remote_auth: RemoteAuth::EapTls(trust(CA).unwrap()),
        ..config.connections[0].options()
    }));
    config
}

/// Returns an EAP-TLS client with a fixed master session key.
fn laptop() -> ClientConfig {
    let certificate = Some(SecretBytes::new(vec![5; 64]));
    user_with(Peer { certificate, ..Peer::new("eve", &[]) })
}

/// Simulates an EAP-TLS server that sends one challenge and then accepts. A failover follows reply
/// number `changes_before`, unless that is 0.
fn log_in_by_tls(pair: &mut Pair, changes_before: usize) {
    pair.client.connect(pair.now);
    let mut questions = 0;
    for _ in 0..1_000 {
        step(pair);
        while let Some(outcome) = pair.gateway.poll_outcome() {
            let Outcome::AskServer { ike, question, .. } = outcome else { continue };
            assert!(question.is_for_tls);
            questions += 1;
            let has_begun = question.conversation.is_some();
            let answer = match (has_begun, questions) {
                (false, _) => Answer::Challenge {
                    eap: vec![1, question.eap[1].wrapping_add(1), 0, 6, 13, 0],
                    conversation: Conversation::default(),
                },
                (true, _) if changes_before > 0 => {
                    Answer::TlsRejected(CertificateFault::Interrupted)
                }
                (true, _) => Answer::Accept {
                    msk: Some(SecretBytes::new(vec![5; 64])),
                    user_name: Some("eve@example.org".into()),
                    terms: Authorization::default(),
                },
            };
            pair.gateway.server_answered(pair.now, ike, answer);
            if questions == changes_before {
                pair.collect();
                pair.take_over();
            }
        }
        if pair.client.established() || pair.client.failure().is_some() {
            break;
        }
    }
}

#[test]
fn eap_tls_and_password_logins_each_get_their_own_connection() {
    for is_first in [false, true] {
        let mut config = with_certificates();
        if is_first {
            config.connections.reverse();
        }
        let mut pair = Pair::new(config.clone(), laptop(), 18);
        log_in_by_tls(&mut pair, 0);
        assert!(pair.client.established(), "{:?}", pair.gateway.counters());
        assert_agreement(&mut pair);
        let sa = pair.gateway.sas().next().unwrap();
        let identity = Identity::Email("eve@example.org".into());
        assert_eq!((&*sa.connection, sa.identity), ("laptops", identity));
        // A password selects the password connection, regardless of the order.
        let mut pair = Pair::new(config, alice(), 19);
        assert!(pair.connect(), "{:?}", pair.gateway.counters());
        assert_eq!(pair.gateway.sas().next().unwrap().connection, "road");
    }
}

#[test]
fn an_eap_tls_login_interrupted_by_a_failover_is_refused() {
    let mut pair = Pair::new(with_certificates(), laptop(), 20);
    log_in_by_tls(&mut pair, 1);
    assert!(pair.client.failure().is_some(), "{:?}", pair.gateway.counters());
    assert_eq!(pair.gateway.counters().refused(Refusal::LoginInterrupted), 1);
    assert!(pair.committed.ike_sas.is_empty() && pair.gateway.half_open() == 0);
}

#[test]
fn an_eap_tls_alert_is_reported_immediately_as_one_refusal() {
    let mut pair = Pair::new(with_certificates(), laptop(), 25);
    pair.client.connect(pair.now);
    let fault = CertificateFault::Expired;
    let mut refused = Vec::new();
    while pair.client.failure().is_none() {
        step(&mut pair);
        while let Some(outcome) = pair.gateway.poll_outcome() {
            let Outcome::AskServer { ike, question, .. } = outcome else { continue };
            let answer = match question.conversation {
                None => {
                    let eap = vec![1, question.eap[1].wrapping_add(1), 0, 6, 13, 0];
                    Answer::Alert { eap, fault, certificate: "an old certificate".to_owned() }
                }
                // The client answers the alert, which must not count as a second refusal.
                Some(_) => Answer::TlsRejected(fault),
            };
            pair.gateway.server_answered(pair.now, ike, answer);
            let remarks = iter::from_fn(|| pair.gateway.poll_remark());
            refused.extend(remarks.map(|remark| (question.conversation.is_some(), remark)));
        }
    }
    assert_eq!(pair.gateway.counters().refused(Refusal::CertificateExpired), 1);
    let [(false, Remark::Refused(peer))] = &refused[..] else { panic!("{refused:?}") };
    assert_eq!(peer.reason, Refusal::CertificateExpired);
    assert_eq!((&*peer.connection, &*peer.offered), ("laptops", "an old certificate"));
    assert!(peer.accepted.contains("clock (2026-12-23T"), "{peer:?}");
}

#[test]
fn the_gateway_omits_its_auth_payload_only_for_eap_tls() {
    // This client announces EAP-only authentication, but still checks the gateway's AUTH payload.
    let without = |client| ClientConfig { eap_only: true, ..client };
    let mut pair = Pair::new(gateway(Offer::Passwords), without(alice()), 21);
    assert!(pair.connect(), "a password proves no gateway: {:?}", pair.gateway.counters());
    let mut tls_only = with_certificates();
    tls_only.connections.remove(0);
    let mut pair = Pair::new(tls_only.clone(), without(laptop()), 22);
    pair.client.connect(pair.now);
    assert!(!pair.resume_handshake());
    assert_eq!(pair.client.failure(), Some(24), "there was a proof");
    // strongSwan sends a certificate request if it wants the gateway's AUTH payload.
    let asking = ClientConfig { asks_for_certificate: true, ..without(laptop()) };
    let mut pair = Pair::new(tls_only, asking, 24);
    log_in_by_tls(&mut pair, 0);
    assert!(pair.client.established(), "{:?}", pair.gateway.counters());
    // If a password connection exists too, every client gets the AUTH payload.
    let mut pair = Pair::new(with_certificates(), without(laptop()), 23);
    log_in_by_tls(&mut pair, 0);
    assert!(pair.client.established(), "{:?}", pair.gateway.counters());
}

#[test]
fn password_guessing_across_logins_is_throttled_per_source() {
    let mut pair = Pair::new(gateway(Offer::Passwords), alice(), 24);
    let connect = |pair: &mut Pair, number: u8, password: &str| {
        let begun = pair.now;
        pair.client = Client::new(user("alice", &[password]), [number; 32]);
        (pair.connect(), pair.now.ms_since(begun))
    };
    for number in 0..20 {
        assert!(!connect(&mut pair, number, "a guess").0);
    }
    let guessed = pair.gateway.counters().refused(Refusal::PasswordsGuessed);
    assert!((10..17).contains(&guessed), "{guessed}");
    assert!(!connect(&mut pair, 20, "wonderland").0, "whatever it is");
    // The real user at another address is not affected.
    pair.translate([203, 0, 113, 9]);
    let (is_in, ms) = connect(&mut pair, 21, "wonderland");
    assert!(is_in && ms < 1_000, "{ms} ms");
    // A minute later, the user can also log in from the throttled address.
    pair.translate([198, 51, 100, 10]);
    pair.run_ms(60_000);
    assert!(connect(&mut pair, 22, "wonderland").0, "{:?}", pair.gateway.counters());
}

/// Logs in through a RADIUS server that grants these authorization attributes.
fn granted(terms: &Authorization, seed: u64) -> (Pair, Vec<SessionEvent>) {
    let client = ClientConfig { mobike: true, ..user("bob", &["builder"]) };
    let mut pair = Pair::new(gateway(Offer::Relay), client, seed);
    let mut server = Server(None);
    let mut news = Vec::new();
    pair.client.connect(pair.now);
    while !pair.client.established() {
        assert_eq!(pair.client.failure(), None);
        step(&mut pair);
        while let Some(outcome) = pair.gateway.poll_outcome() {
            match outcome {
                Outcome::AskServer { ike, question, .. } => {
                    let mut answer = server.answer(&question, |msk| msk);
                    if let Answer::Accept { terms: granted, .. } = &mut answer {
                        granted.clone_from(terms);
                    }
                    pair.gateway.server_answered(pair.now, ike, answer);
                }
                Outcome::Session(it) => news.push(*it),
                _ => {}
            }
        }
    }
    (pair, news)
}

/// Runs a user's VPN session for `seconds`, with `bytes` bytes of traffic per second, and returns
/// its RADIUS accounting events.
fn run_session(pair: &mut Pair, seconds: u64, bytes: u64) -> Vec<SessionChange> {
    let mut changes = Vec::new();
    let mut octets_in = 0;
    for _ in 0..seconds {
        pair.run_ms(1_000);
        octets_in += bytes;
        while let Some(outcome) = pair.gateway.poll_outcome() {
            let Outcome::Session(news) = outcome else { continue };
            if let SessionChange::PollDue { is_interim } = news.change {
                let traffic = Traffic { octets_in, ..news.before };
                pair.gateway.report_traffic(
                    pair.now,
                    news.ike,
                    traffic,
                    is_interim.then_some(traffic),
                );
            }
            changes.push(news.change);
        }
    }
    changes
}

#[test]
fn the_radius_session_timeout_is_enforced_after_a_failover() {
    let terms = Authorization { session_timeout_s: Some(600), ..Authorization::default() };
    let (mut pair, news) = granted(&terms, 25);
    assert_eq!(news[0].change, SessionChange::Started);
    assert_eq!(run_session(&mut pair, 400, 1), []);
    pair.take_over();
    pair.gateway.rekey_ike(pair.now, the_ike_sa(&pair)).unwrap();
    assert_eq!(run_session(&mut pair, 150, 1), []);
    assert_eq!(pair.gateway.sas().count(), 1);
    let end = run_session(&mut pair, 60, 1);
    assert_eq!(end, [SessionChange::ChildRemoved, SessionChange::Ended(Cause::SessionTimeout)]);
    assert!(pair.committed.ike_sas.is_empty() && pair.committed.children.is_empty());
}

#[test]
fn the_radius_idle_timeout_disconnects_only_idle_users() {
    let terms = Authorization { idle_timeout_s: Some(300), ..Authorization::default() };
    let (mut pair, _) = granted(&terms, 26);
    let busy = run_session(&mut pair, 1_000, 1);
    assert!(busy.iter().all(|it| *it == SessionChange::PollDue { is_interim: false }), "{busy:?}");
    assert!(!run_session(&mut pair, 200, 0).contains(&SessionChange::Ended(Cause::IdleTimeout)));
    let end = run_session(&mut pair, 300, 0);
    assert_eq!(end.last(), Some(&SessionChange::Ended(Cause::IdleTimeout)), "{end:?}");
}

#[test]
fn radius_accounting_continues_after_a_failover() {
    let class = vec![b"staff".to_vec()];
    let terms =
        Authorization { interim_s: Some(60), class: class.clone(), ..Authorization::default() };
    let (mut pair, news) = granted(&terms, 27);
    let interim = SessionChange::PollDue { is_interim: true };
    assert_eq!(run_session(&mut pair, 130, 100), [interim; 2]);
    pair.take_over();
    let resumed = loop {
        step(&mut pair);
        if let Some(Outcome::Session(news)) = pair.gateway.poll_outcome() {
            break news;
        }
    };
    assert_eq!((resumed.change, resumed.session), (interim, news[0].session));
    assert_eq!((resumed.class, resumed.user_name), (class, "bob@office".to_owned()));
    assert!((11_000..=12_100).contains(&resumed.before.octets_in), "{:?}", resumed.before);
    assert!((130..170).contains(&resumed.time_s), "{} s", resumed.time_s);
}

#[test]
fn radius_accounting_names_the_login_address_after_a_move_and_a_failover() {
    let terms = Authorization { interim_s: Some(60), ..Authorization::default() };
    let (mut pair, news) = granted(&terms, 28);

    let elsewhere = Ipv4Addr::new(203, 0, 113, 77);
    pair.translate(elsewhere);
    pair.client.move_behind_nat(pair.now);
    pair.run_ms(1_000);
    pair.take_over();
    pair.run_ms(60_000);
    assert_eq!(pair.gateway.sas().next().unwrap().peer.ip(), elsewhere);

    let interim = iter::from_fn(|| pair.gateway.poll_outcome()).find_map(|outcome| match outcome {
        Outcome::Session(event) => Some(event),
        _ => None,
    });
    assert_eq!(interim.unwrap().peer, news[0].peer);
}
