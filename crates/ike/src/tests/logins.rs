//! Tests for logins at a gateway with several kinds of EAP connections, and for the rows that
//! failed logins add to `holdfast refusals`.

use std::iter;
use std::net::Ipv4Addr;

use holdfast_crypto::SecretBytes;
use holdfast_eap::radius::{Answer, Authorization, Conversation};
use holdfast_eap::testing::Peer;
use holdfast_eap::{Account, Authenticator, Offer, PasswordHash, Question, Reply, User};

use super::{client, config};
use crate::ConnectionOptions;
use crate::codec::{ExchangeType, Header};
use crate::exchanges::eap::Stage;
use crate::testing::certificates::{CA, GATEWAY, credential, trust};
use crate::testing::{AbortMethod, Client, ClientConfig, Pair};
use crate::{
    Connection, Identity, IkeConfig, IkeSpi, LocalAuth, Outcome, Refusal, Remark, RemoteAuth,
};

/// The IKE identity of the test clients.
const DEVICE: Ipv4Addr = Ipv4Addr::new(192, 168, 1, 5);
const TLS: u8 = 13;
const ORDERS: [[&str; 3]; 6] = [
    ["eap", "eap-tls", "radius"],
    ["eap", "radius", "eap-tls"],
    ["eap-tls", "eap", "radius"],
    ["eap-tls", "radius", "eap"],
    ["radius", "eap", "eap-tls"],
    ["radius", "eap-tls", "eap"],
];

/// Returns a gateway configuration with one connection for each kind of EAP login in `kinds`
/// (`eap`, `radius`, or else EAP-TLS), named after the kind. Its only local user is alice.
fn gateway(kinds: &[&str]) -> IkeConfig {
    let mut config = config();
    let model = config.connections.remove(0);
    let connection = |kind: &&str| {
        Connection::from(ConnectionOptions {
            name: (*kind).to_owned(),
            remote_auth: match *kind {
                "eap" => RemoteAuth::Eap(Offer::PasswordsOrRelay),
                "radius" => RemoteAuth::Eap(Offer::Relay),
                _ => RemoteAuth::EapTls(trust(CA).unwrap()),
            },
            ..model.options()
        })
    };
    config.connections = kinds.iter().map(connection).collect();
    config.users = [("alice".to_owned(), Account::with_password("wonderland"))].into();
    config
}

pub(super) fn device(peer: Peer) -> ClientConfig {
    ClientConfig { eap: Some(peer), identity: Identity::Ipv4(DEVICE), ..client() }
}

pub(super) fn alice() -> Peer {
    Peer::new("alice", &["wonderland"])
}

pub(super) fn bob() -> Peer {
    Peer::new("bob", &["builder"])
}

pub(super) fn laptop() -> Peer {
    Peer { certificate: Some(SecretBytes::new(vec![5; 64])), ..Peer::new("eve", &[]) }
}

/// The behavior of the simulated RADIUS server, on which every user's password is "builder".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Directory {
    ProposesMschapv2,
    ProposesTls,
    RejectsEveryName,
    IsSilent,
    /// The IKE engine never gets the result of its RADIUS query.
    IsLost,
    /// The simulated RADIUS server delays its Access-Accept by this many milliseconds.
    Confirms(u64),
}

/// A simulated client and gateway, with the RADIUS server and the TLS server behind it.
pub(super) struct Scene {
    pub(super) pair: Pair,
    directory: Directory,
    /// The attributes with which the RADIUS server or the TLS server accepts the login.
    pub(super) terms: Authorization,
    server: Option<Authenticator>,
    /// The EAP responses that the simulated RADIUS server has received.
    relayed: Vec<Vec<u8>>,
}

impl Scene {
    pub(super) fn new(config: IkeConfig, client: ClientConfig, directory: Directory) -> Self {
        let mut pair = Pair::new(config, client, 41);
        pair.client.connect(pair.now);
        Self { pair, directory, terms: Authorization::default(), server: None, relayed: Vec::new() }
    }

    /// Runs the simulated login until `is_done`, which must take less than `limit_ms` of virtual
    /// time.
    pub(super) fn run(&mut self, limit_ms: u64, is_done: impl Fn(&Pair) -> bool) {
        let end = self.pair.now.plus_ms(limit_ms);
        while !is_done(&self.pair) {
            self.pair.run_ms(10);
            while let Some(outcome) = self.pair.gateway.poll_outcome() {
                if let Outcome::AskServer { ike, question, .. } = outcome
                    && let Some(answer) = self.answer(&question)
                {
                    self.pair.gateway.server_answered(self.pair.now, ike, answer);
                }
            }
            assert!(self.pair.now < end, "not done in time: {:?}", self.pair.gateway.counters());
        }
    }

    /// Runs the login to its end, and returns the user's name and whether the RADIUS server
    /// accepted it.
    pub(super) fn log_in(&mut self, limit_ms: u64) -> Option<(String, bool)> {
        self.run(limit_ms, |pair| pair.client.established() || pair.client.failure().is_some());
        let sa = self.pair.gateway.sas.by_spi.values().next()?;
        Some((sa.authenticated.identity().to_string(), sa.account.is_some()))
    }

    pub(super) fn run_to_response(&mut self, number: usize) {
        self.run(5_000, |pair| responses(pair, ExchangeType::IkeAuth) >= number);
    }

    fn answer(&mut self, question: &Question) -> Option<Answer> {
        let (identifier, kind) = (question.eap[1], question.eap[4]);
        let tls_request = |flags| Answer::Challenge {
            eap: vec![1, identifier.wrapping_add(1), 0, 6, TLS, flags],
            conversation: Conversation::default(),
        };
        let terms = self.terms.clone();
        let accept = |msk, user_name| Answer::Accept { msk, user_name, terms: terms.clone() };
        if question.is_for_tls {
            return Some(match question.conversation {
                None => tls_request(0),
                Some(_) => accept(laptop().certificate, Some("eve@example.org".into())),
            });
        }
        self.relayed.push(question.eap.clone());
        let mut response = question.eap.clone();
        match (self.directory, kind) {
            (Directory::IsLost, _) => return None,
            (Directory::IsSilent, _) => return Some(Answer::Timeout),
            (Directory::RejectsEveryName, _) => return Some(Answer::Reject),
            (Directory::ProposesTls, 1) => return Some(tls_request(0x20)),
            (Directory::ProposesTls, TLS) if self.relayed.len() == 2 => {
                return Some(tls_request(0));
            }
            (Directory::ProposesTls, TLS) => return Some(accept(laptop().certificate, None)),
            // The Nak stands in for the Identity response, so that MSCHAPv2 begins.
            (Directory::ProposesTls, 3) => response[4] = 1,
            _ => {}
        }
        let begin = || Authenticator::begin(Offer::Passwords, "", identifier).0;
        let user =
            |name: &str| Some(User { name: name.into(), password: PasswordHash::of("builder") });
        Some(match self.server.get_or_insert_with(begin).handle(&response, user, [9; 16]) {
            Reply::Request { packet, .. } => {
                Answer::Challenge { eap: packet, conversation: Conversation::default() }
            }
            Reply::Success(success) => {
                if let Directory::Confirms(ms) = self.directory {
                    self.pair.run_ms(ms);
                }
                accept(Some(success.msk), None)
            }
            _ => Answer::Reject,
        })
    }

    /// Lets every timer expire, and returns the name and the reason of each row for
    /// `holdfast refusals`.
    fn rows(&mut self) -> Vec<(String, Refusal)> {
        self.pair.run_ms(400_000);
        assert_eq!(self.pair.gateway.half_open(), 0);
        let row = |remark| match remark {
            Remark::Refused(row) => {
                Some((row.identity.map(|name| name.to_string()).unwrap_or_default(), row.reason))
            }
            Remark::DuplicateIdentity { .. } => None,
        };
        iter::from_fn(|| self.pair.gateway.poll_remark()).filter_map(row).collect()
    }

    /// Returns the SPI of the half-open IKE SA of the test's only login.
    fn spi(&self) -> IkeSpi {
        let (_, last) = self.pair.sent.last().unwrap();
        IkeSpi(Header::parse(&last.payload).unwrap().0.spi_r)
    }
}

fn responses(pair: &Pair, exchange: ExchangeType) -> usize {
    let sent = pair.sent.iter().filter(|(of_gateway, _)| *of_gateway);
    let headers = sent.filter_map(|(_, datagram)| Header::parse(&datagram.payload).ok());
    headers.filter(|(header, _)| header.exchange == exchange && header.response).count()
}

#[test]
fn local_radius_and_eap_tls_users_log_in_regardless_of_connection_order() {
    for order in ORDERS {
        for directory in [Directory::ProposesMschapv2, Directory::ProposesTls] {
            for (peer, name, is_by_server) in [
                (alice(), "alice", false),
                (bob(), "bob", true),
                (laptop(), "eve@example.org", false),
            ] {
                let mut scene = Scene::new(gateway(&order), device(peer), directory);
                let wanted = Some((name.to_owned(), is_by_server));
                assert_eq!(scene.log_in(1_000), wanted, "{order:?}, {directory:?}");
                assert!(name != "alice" || scene.relayed.is_empty(), "{order:?}");
            }
        }
    }
}

#[test]
fn a_local_user_is_found_under_any_eap_identity_and_the_password_is_never_relayed() {
    use Directory::{IsSilent, ProposesMschapv2, ProposesTls, RejectsEveryName};
    for identity in ["", "192.168.1.5", "anonymous", r"OFFICE\ALICE"] {
        for directory in [ProposesMschapv2, ProposesTls, RejectsEveryName, IsSilent] {
            let peer = Peer { identity: identity.into(), ..Peer::new("Alice", &["wonderland"]) };
            let mut scene = Scene::new(gateway(&["radius", "eap"]), device(peer), directory);
            let wanted = Some(("alice".to_owned(), false));
            assert_eq!(scene.log_in(1_000), wanted, "{identity:?}, {directory:?}");
            assert!(scene.relayed.iter().all(|response| matches!(response[4], 1 | 3)));
        }
    }
}

#[test]
fn eap_tls_works_while_the_radius_server_is_down_or_rejects_the_name() {
    for directory in [Directory::IsSilent, Directory::RejectsEveryName] {
        for kinds in [&["radius", "eap-tls"][..], &ORDERS[4]] {
            let mut scene = Scene::new(gateway(kinds), device(laptop()), directory);
            assert_eq!(scene.log_in(1_000), Some(("eve@example.org".to_owned(), false)));
        }
    }
}

#[test]
fn a_local_user_name_is_not_relayed_to_radius_for_another_eap_method() {
    for kinds in [&["eap"][..], &["eap", "radius"], &["radius", "eap"]] {
        let peer = Peer { identity: "Alice".into(), ..laptop() };
        let mut scene = Scene::new(gateway(kinds), device(peer), Directory::ProposesTls);
        assert_eq!((scene.log_in(1_000), scene.relayed.len()), (None, 0), "{kinds:?}");
        assert_eq!(scene.rows(), [("Alice".to_owned(), Refusal::AuthenticationMethod)]);
    }
}

#[test]
fn without_a_radius_connection_only_non_password_eap_methods_are_relayed() {
    let mut scene = Scene::new(gateway(&["eap"]), device(bob()), Directory::ProposesMschapv2);
    assert_eq!((scene.log_in(3_000), scene.relayed.len()), (None, 0));
    let mut scene = Scene::new(gateway(&["eap"]), device(laptop()), Directory::ProposesTls);
    assert_eq!(scene.log_in(1_000), Some(("eve".to_owned(), true)));
}

#[test]
fn new_active_node_continues_a_local_or_radius_login_after_any_response() {
    let anonymous = Peer { identity: String::new(), ..alice() };
    for (peer, name, is_by_server) in [(anonymous, "alice", false), (bob(), "bob", true)] {
        for response in 1..=4 {
            let client = device(peer.clone());
            let mut scene = Scene::new(gateway(&ORDERS[0]), client, Directory::ProposesMschapv2);
            scene.run_to_response(response);
            scene.pair.take_over();
            assert_eq!(scene.log_in(3_000), Some((name.to_owned(), is_by_server)), "{response}");
        }
    }
}

#[test]
fn a_password_client_that_offers_eap_only_authentication_gets_our_auth_payload() {
    for kinds in [["eap", "eap-tls"], ["eap-tls", "eap"]] {
        let iphone = ClientConfig { eap_only: true, ..device(alice()) };
        let mut scene = Scene::new(gateway(&kinds), iphone, Directory::IsSilent);
        assert!(scene.log_in(1_000).is_some(), "{kinds:?}");
    }
}

#[test]
fn the_gateway_uses_its_certificate_unless_the_clients_id_selects_a_psk_connection() {
    for is_reversed in [false, true] {
        let mut config = gateway(&["eap", "eap", "eap"]);
        config.credentials = vec![credential(GATEWAY).unwrap()];
        config.connections[1].local_auth = LocalAuth::Certificate;
        config.connections[2].remote_identity = Some("carol".parse().unwrap());
        config.users.insert("carol".into(), Account::with_password("singer"));
        for (number, connection) in config.connections.iter_mut().enumerate() {
            connection.name = format!("people{number}");
        }
        if is_reversed {
            config.connections.reverse();
        }
        let phone = ClientConfig { trust: trust(CA).ok(), ..device(alice()) };
        let carol = device(Peer::new("carol", &["singer"]));
        let carol = ClientConfig { identity: Identity::Fqdn("carol".into()), ..carol };
        for client in [phone, carol] {
            let mut scene = Scene::new(config.clone(), client, Directory::IsSilent);
            assert!(scene.log_in(1_000).is_some(), "reversed: {is_reversed}");
        }
    }
}

#[test]
fn user_name_counts_as_unauthenticated_if_the_radius_eap_method_hides_it() {
    for (peer, is_unproven) in [(bob(), false), (laptop(), true)] {
        let mut scene = Scene::new(gateway(&["radius"]), device(peer), Directory::ProposesTls);
        scene.run_to_response(1);
        let spi = scene.spi();
        let unproven =
            |pair: &Pair| match &pair.gateway.responder.half_open.get(spi)?.eap.as_ref()?.stage {
                Stage::Succeeded(success) => Some(success.terms.is_name_unproven),
                Stage::InProgress(_) => None,
            };
        scene.run(1_000, |pair| unproven(pair).is_some());
        scene.pair.collect();
        scene.pair.take_over();
        assert_eq!(unproven(&scene.pair), Some(is_unproven));
    }
}

#[test]
fn a_radius_login_waits_a_minute_for_a_second_factor() {
    let mut scene = Scene::new(gateway(&["radius"]), device(bob()), Directory::Confirms(59_000));
    assert_eq!(scene.log_in(60_000), Some(("bob".to_owned(), true)));
    assert_eq!(scene.relayed.len(), 3, "the client's retransmissions are not relayed");
}

#[test]
fn no_ike_auth_request_is_processed_during_the_delay_after_a_wrong_password() {
    let guesser = device(Peer::new("alice", &["wrong", "wonderland"]));
    let mut scene = Scene::new(gateway(&["eap"]), guesser, Directory::IsSilent);
    scene.run(1_000, |pair| !pair.gateway.responder.withheld.is_empty());
    // An attacker can send the next request without the response. The test client needs it, so hand
    // it over early.
    let rounds =
        scene.pair.gateway.responder.half_open.get(scene.spi()).unwrap().eap.as_ref().unwrap();
    let (_, last) = scene.pair.sent.iter().rfind(|(of_gateway, _)| *of_gateway).unwrap();
    let early = crate::Datagram { payload: rounds.answer[0].clone(), ..last.clone() };
    scene.pair.client.handle_datagram(scene.pair.now, &early);
    scene.pair.run_ms(1_900);
    assert_eq!(responses(&scene.pair, ExchangeType::IkeAuth), 2);
    assert!(scene.log_in(5_000).is_some());
    assert_eq!(scene.rows(), [], "a login that succeeds leaves no row");
}

#[test]
fn eap_login_that_the_client_abandons_is_acknowledged_and_reported_once() {
    use AbortMethod::{AuthenticationFailed as Rejects, Delete, Silence};
    use Refusal::{AuthenticationFailed, GatewayUntrusted, HalfOpenTimeout, LoginAbandoned};
    let wrong = |name| Peer::new(name, &["wrong"]);
    let nameless = Peer { identity: String::new(), ..wrong("alice") };
    // The reasons are for a client that is silent, sends AUTHENTICATION_FAILED, or sends a Delete.
    let unfinished = [HalfOpenTimeout, LoginAbandoned, LoginAbandoned];
    for (peer, response, name, reasons) in [
        (alice(), 1, "192.168.1.5", [GatewayUntrusted; 3]),
        (alice(), 2, "alice", unfinished),
        (alice(), 3, "alice", unfinished),
        (alice(), 4, "alice", unfinished),
        (wrong("alice"), 3, "alice", [AuthenticationFailed; 3]),
        (nameless, 3, "alice", [AuthenticationFailed; 3]),
        (bob(), 2, "bob", unfinished),
        (wrong("bob"), 3, "bob", [AuthenticationFailed; 3]),
        (laptop(), 4, "eve", [HalfOpenTimeout, GatewayUntrusted, LoginAbandoned]),
    ] {
        for (farewell, reason) in [Silence, Rejects, Delete].into_iter().zip(reasons) {
            let leaves_after = Some((response, farewell));
            let client = ClientConfig { leaves_after, ..device(peer.clone()) };
            let mut scene = Scene::new(gateway(&ORDERS[0]), client, Directory::ProposesMschapv2);
            let case = format!("{name}, {farewell:?} after response {response}");
            assert_eq!(scene.log_in(3_000), None, "{case}");
            scene.pair.run_ms(100);
            let answered = responses(&scene.pair, ExchangeType::Informational);
            assert_eq!(answered, usize::from(farewell != Silence), "{case}");
            assert_eq!(scene.pair.gateway.half_open(), usize::from(farewell == Silence), "{case}");
            assert_eq!(scene.rows(), [(name.to_owned(), reason)], "{case}");
            assert_eq!(scene.pair.gateway.counters().refused(reason), 1, "{case}");
            assert!(scene.pair.committed.ike_sas.is_empty(), "{case}");
        }
    }
}

#[test]
fn a_refused_eap_login_is_reported_to_the_operator_once() {
    use Directory::{IsSilent, ProposesMschapv2, RejectsEveryName};
    use Refusal::{AuthenticationFailed, NoServerAnswer};
    let all = &ORDERS[0][..];
    for (kinds, peer, directory, reason) in [
        (all, Peer::new("alice", &["wrong"]), IsSilent, AuthenticationFailed),
        (all, Peer::new("alice", &["a", "b", "c"]), IsSilent, AuthenticationFailed),
        (all, Peer::new("bob", &["wrong"]), ProposesMschapv2, AuthenticationFailed),
        (all, bob(), RejectsEveryName, AuthenticationFailed),
        (all, bob(), IsSilent, NoServerAnswer),
        (&["radius", "eap-tls"], bob(), IsSilent, NoServerAnswer),
        (&["radius"], bob(), IsSilent, NoServerAnswer),
        (&["radius"], bob(), Directory::IsLost, NoServerAnswer),
        (&["eap-tls"], bob(), IsSilent, Refusal::AuthenticationMethod),
    ] {
        let (name, case) = (peer.name.clone(), format!("{kinds:?}, {directory:?}, {reason:?}"));
        let mut scene = Scene::new(gateway(kinds), device(peer), directory);
        assert_eq!(scene.log_in(50_000), None, "{case}");
        assert_eq!(scene.pair.client.failure(), Some(24), "the client was told: {case}");
        assert_eq!(scene.rows(), [(name, reason)], "{case}");
    }
}

#[test]
fn refusal_of_the_last_ike_auth_request_of_an_eap_login_reports_the_user_name() {
    let mut config = gateway(&["eap"]);
    config.connections[0].remote_identity = Some("carol".parse().unwrap());
    let mut scene = Scene::new(config, device(alice()), Directory::IsSilent);
    assert_eq!(scene.log_in(1_000), None);
    assert_eq!(scene.rows(), [("alice".to_owned(), Refusal::UnknownIdentity)]);
}

#[test]
fn a_client_that_rejects_our_auth_payload_after_ike_auth_is_reported_once() {
    let leaves_after = Some((1, AbortMethod::AuthenticationFailed));
    let client = ClientConfig { leaves_after, ..client() };
    let mut scene = Scene::new(config(), client, Directory::IsSilent);
    scene.log_in(1_000);
    assert_eq!(scene.rows(), [("client@example.org".to_owned(), Refusal::GatewayUntrusted)]);
}

#[test]
fn an_evicted_or_interrupted_eap_login_is_reported_once() {
    let evict = |scene: &mut Scene| {
        // The table is full, and a second client returns a cookie.
        let mut other = Client::new(client(), [7; 32]);
        other.connect(scene.pair.now);
        for _ in 0..2 {
            let request = other.poll_ready().unwrap().datagrams.remove(0);
            let remote = ([203, 0, 113, 9], 500).into();
            scene.pair.inject(&crate::Datagram { remote, ..request });
            for answer in scene.pair.commit_without_sending() {
                other.handle_datagram(scene.pair.now, &answer);
            }
        }
    };
    let restore_behind = |scene: &mut Scene| scene.pair.take_over_stale();
    let lose_ownership = |scene: &mut Scene| drop(scene.pair.gateway.clear());
    let lose_unrecorded = |scene: &mut Scene| {
        let spi = *scene.pair.committed.ike_sas.keys().next().unwrap();
        let half_open = scene.pair.gateway.responder.half_open.get_mut(spi).unwrap();
        half_open.eap.as_mut().unwrap().is_recorded = false;
        lose_ownership(scene);
    };
    type Event<'a> = &'a dyn Fn(&mut Scene);
    let events: [(Event<'_>, _); 4] = [
        (&evict, Some(Refusal::HalfOpenEvicted)),
        (&restore_behind, Some(Refusal::LoginInterrupted)),
        // A new owner cannot continue a login that is not replicated.
        (&lose_unrecorded, Some(Refusal::LoginInterrupted)),
        (&lose_ownership, None),
    ];
    for (event, reason) in events {
        let limits = gateway(&["eap"]);
        let config = IkeConfig { half_open_limit: 1, half_open_cookie_threshold: 1, ..limits };
        let client =
            ClientConfig { leaves_after: Some((2, AbortMethod::Silence)), ..device(alice()) };
        let mut scene = Scene::new(config, client, Directory::IsSilent);
        scene.run_to_response(2);
        event(&mut scene);
        let named: Vec<_> = scene.rows().into_iter().filter(|(name, _)| !name.is_empty()).collect();
        assert_eq!(named, Vec::from_iter(reason.map(|reason| ("alice".to_owned(), reason))));
    }
}

#[test]
fn a_login_that_expires_while_waiting_for_an_inner_address_is_reported_once() {
    for (config, client, name) in
        [(gateway(&["eap"]), device(alice()), "alice"), (config(), client(), "client@example.org")]
    {
        let mut config = config;
        config.users.insert("holder".into(), Account::with_password("secret"));
        let eap = client.eap.as_ref().map(|_| Peer::new("holder", &["secret"]));
        let holder =
            ClientConfig { eap, identity: Identity::Fqdn("holder".into()), ..client.clone() };
        let mut scene = Scene::new(config, holder, Directory::IsSilent);
        assert!(scene.log_in(1_000).is_some());
        // The holder uses its tunnel and vanishes, and another client asks for its inner address.
        let child = scene.pair.gateway.sas().next().unwrap().children[0];
        scene.pair.gateway.report_alive_since(scene.pair.now, child, scene.pair.now);
        scene.pair.run_ms(10_000);
        scene.pair.translate([203, 0, 113, 9]);
        scene.pair.client = Client::new(client, [7; 32]);
        scene.pair.client.connect(scene.pair.now);
        let waiting = |pair: &Pair| {
            pair.gateway.responder.half_open.iter().find(|it| it.held.is_some()).map(|it| it.spi_r)
        };
        scene.run(1_000, |pair| waiting(pair).is_some());
        let spi = waiting(&scene.pair).unwrap();
        scene.pair.gateway.responder.half_open.extend(scene.pair.now, spi, 0);
        assert_eq!(scene.rows(), [(name.to_owned(), Refusal::AddressContested)]);
    }
}

#[test]
fn a_client_that_never_sends_ike_auth_is_reported_without_an_identity() {
    let mut scene = Scene::new(config(), client(), Directory::IsSilent);
    scene.run(1_000, |pair| responses(pair, ExchangeType::IkeSaInit) == 1);
    scene.pair.network.loss_percent = 100;
    assert_eq!(scene.rows(), [(String::new(), Refusal::HalfOpenTimeout)]);
}
