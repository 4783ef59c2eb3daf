//! Logins by hostap's `eapol_test`, an EAP peer that shares no code with ours or with strongSwan.
//!
//! The program speaks EAP only inside RADIUS, so the test puts a minimal RADIUS server on loopback
//! in front of the authenticator.

#![allow(clippy::expect_used, clippy::panic, reason = "a test reports by panicking")]

use std::fs::{self, File};
use std::net::UdpSocket;
use std::process::Command;
use std::time::Duration;

use hmac::{Hmac, KeyInit, Mac};
use holdfast_eap::{Authenticator, Failure, Offer, PasswordHash, Reply, Success, User};
use md5::{Digest, Md5};

const SECRET: &str = "of-the-test";
/// The time after which `eapol_test` and the authenticator under test give up. No test that passes
/// waits for it.
const TIMEOUT_S: u64 = 20;
const USERS: [(&str, &str); 2] = [("alice", "wonderland"), ("jürgen", "Grüße-пароль-密码€")];

const ACCESS_ACCEPT: u8 = 2;
const ACCESS_REJECT: u8 = 3;
const ACCESS_CHALLENGE: u8 = 11;
const EAP_MESSAGE: u8 = 79;
const MESSAGE_AUTHENTICATOR: u8 = 80;
const HEADER_LEN: usize = 20;

/// The outcome of a test login, as `eapol_test` and our EAP authenticator each saw it.
struct Login {
    ours: Result<Box<Success>, Failure>,
    has_peer_succeeded: bool,
    peer_log: String,
}

impl Login {
    /// Runs `eapol_test` with one EAP method against our authenticator. `offers` are the methods
    /// that the authenticator offers first and, optionally, as a fallback.
    fn run(offers: (Offer, Option<Offer>), method: &str, identity: &str, password: &str) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let [config, log] = ["peer.conf", "peer.log"].map(|name| directory.path().join(name));
        // Without mschapv2_retry=0, the program waits for a person to type another password.
        let network = format!(
            "network={{\nkey_mgmt=IEEE8021X\neap={method}\nidentity=\"{identity}\"\n\
             password=\"{password}\"\nphase2=\"mschapv2_retry=0\"\n}}\n"
        );
        fs::write(&config, network).expect("a file");
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
        socket.set_read_timeout(Some(Duration::from_secs(TIMEOUT_S))).expect("a timeout");
        let port = socket.local_addr().expect("an address").port();
        // With -n the program expects no keys in the Access-Accept. The test compares the key in
        // its log instead.
        let mut peer = Command::new("eapol_test")
            .args(["-n", "-a127.0.0.1", "-s", SECRET])
            .args([format!("-p{port}"), format!("-t{TIMEOUT_S}")])
            .arg("-c")
            .arg(config)
            .stdout(File::create(&log).expect("a file"))
            .spawn()
            .expect("Debian's package eapoltest is installed (scripts/test does it)");
        let ours = serve(&socket, offers);
        let has_peer_succeeded = peer.wait().expect("the peer ends").success();
        let peer_log = String::from_utf8_lossy(&fs::read(log).expect("its log")).into_owned();
        let ours = ours.unwrap_or_else(|| panic!("the peer stopped answering:\n{peer_log}"));
        Self { ours, has_peer_succeeded, peer_log }
    }

    fn with_password(identity: &str, password: &str) -> Self {
        Self::run((Offer::Passwords, None), "MSCHAPV2", identity, password)
    }

    #[track_caller]
    fn assert_logged(&self, text: &str) {
        assert!(self.peer_log.contains(text), "{text:?} is not in:\n{}", self.peer_log);
    }

    #[track_caller]
    fn assert_accepted_as(&self, name: &str) {
        let success = self.ours.as_ref().unwrap_or_else(|it| panic!("{it:?}\n{}", self.peer_log));
        assert_eq!(success.identity, name);
        assert!(self.has_peer_succeeded, "{}", self.peer_log);
        // hostap keeps the two keys of 16 bytes and leaves the padding to its caller.
        let (keys, padding) = success.msk.as_bytes().split_at(32);
        let keys: Vec<String> = keys.chunks(1).map(hex::encode).collect();
        self.assert_logged(&format!("PMK from EAPOL - hexdump(len=32): {}", keys.join(" ")));
        assert_eq!(padding, [0; 32]);
    }

    #[track_caller]
    fn assert_refused_as(&self, reason: Failure) {
        assert_eq!(self.ours.as_ref().err(), Some(&reason), "{}", self.peer_log);
        assert!(!self.has_peer_succeeded, "{}", self.peer_log);
        self.assert_logged("EAP: Received EAP-Failure");
    }
}

fn user(name: &str) -> Option<User> {
    let (_, password) = USERS.iter().find(|(known, _)| *known == name)?;
    Some(User { name: name.to_owned(), password: PasswordHash::of(password) })
}

/// Answers Access-Requests until the login ends. Returns `None` if the peer falls silent before
/// that.
fn serve(
    socket: &UdpSocket,
    (offer, other): (Offer, Option<Offer>),
) -> Option<Result<Box<Success>, Failure>> {
    let mut authenticator = None;
    let mut answered = None;
    for round in 1..=u8::MAX {
        let mut buffer = [0; 4_096];
        let (len, peer) = socket.recv_from(&mut buffer).ok()?;
        let request = &buffer[..len];
        // Loopback loses nothing, so the answer to a retransmitted request is already on its way.
        if answered.replace(request[1]) == Some(request[1]) {
            continue;
        }
        let response = eap_message(request);
        // The program has sent the Identity request to itself, with an identifier of its own
        // choice.
        let ours = authenticator.get_or_insert_with(|| {
            Authenticator::begin(offer, "", response[1]).0.with_fallback(other)
        });
        let send = |code, eap: &[u8]| {
            socket.send_to(&radius_answer(request, code, eap), peer).expect("the answer is sent");
        };
        match ours.handle(&response, user, [round; 16]) {
            Reply::Request { packet, .. } => send(ACCESS_CHALLENGE, &packet),
            Reply::Success(success) => {
                send(ACCESS_ACCEPT, &success.packet);
                return Some(Ok(success));
            }
            Reply::Failure { packet, reason } => {
                send(ACCESS_REJECT, &packet);
                return Some(Err(reason));
            }
            unexpected => panic!("{unexpected:?}"),
        }
    }
    None
}

/// Returns the joined EAP-Message attributes of a request.
fn eap_message(request: &[u8]) -> Vec<u8> {
    let mut eap = Vec::new();
    let mut rest = &request[HEADER_LEN..];
    while let [kind, len, ..] = *rest {
        let (attribute, after) = rest.split_at(len.into());
        let value = &attribute[2..];
        if kind == EAP_MESSAGE {
            eap.extend_from_slice(value);
        }
        rest = after;
    }
    eap
}

/// Builds an answer with a Message-Authenticator (RFC 3579 section 3.2) and a Response
/// Authenticator (RFC 2865 section 3).
fn radius_answer(request: &[u8], code: u8, eap: &[u8]) -> Vec<u8> {
    let eap_len = u8::try_from(eap.len() + 2).expect("one attribute holds the EAP packet");
    let mut answer = [&request[..HEADER_LEN], &[EAP_MESSAGE, eap_len], eap].concat();
    answer.extend([MESSAGE_AUTHENTICATOR, 18]);
    let mac_at = answer.len();
    answer.extend([0; 16]);
    answer[0] = code;
    let len = u16::try_from(answer.len()).expect("a short packet");
    answer[2..4].copy_from_slice(&len.to_be_bytes());
    let mut mac = <Hmac<Md5> as KeyInit>::new_from_slice(SECRET.as_bytes()).expect("a key");
    mac.update(&answer);
    answer[mac_at..].copy_from_slice(&mac.finalize().into_bytes());
    let digest = Md5::new().chain_update(&answer).chain_update(SECRET).finalize();
    answer[4..HEADER_LEN].copy_from_slice(&digest);
    answer
}

#[test]
fn hostap_eap_client_logs_in_with_mschapv2_and_derives_the_same_msk() {
    Login::with_password("alice", "wonderland").assert_accepted_as("alice");
}

#[test]
fn hostap_eap_client_logs_in_with_a_domain_prefix() {
    Login::with_password(r"OFFICE\alice", "wonderland").assert_accepted_as("alice");
}

#[test]
fn hostap_eap_client_logs_in_with_a_non_ascii_name_and_password() {
    let [_, (name, password)] = USERS;
    Login::with_password(name, password).assert_accepted_as(name);
}

#[test]
fn hostap_eap_client_parses_the_mschapv2_failure_for_a_wrong_password_or_unknown_user() {
    for (name, password) in [("alice", "looking glass"), ("mallory", "wonderland")] {
        let login = Login::with_password(name, password);
        login.assert_refused_as(Failure::Password);
        login.assert_logged("EAP-MSCHAPV2: error 691");
        login.assert_logged("EAP-MSCHAPV2: retry is allowed");
        login.assert_logged("EAP-MSCHAPV2: failure challenge - hexdump(len=16)");
        login.assert_logged("EAP-MSCHAPV2: password changing protocol version 3");
        login.assert_logged("failure message: 'Wrong name or password'");
    }
}

#[test]
fn hostap_eap_client_declines_eap_tls_and_logs_in_with_a_password() {
    let offers = (Offer::Certificates, Some(Offer::Passwords));
    let login = Login::run(offers, "MSCHAPV2", "alice", "wonderland");
    login.assert_logged("method=13 -> NAK");
    login.assert_accepted_as("alice");
}

#[test]
fn hostap_eap_client_is_refused_if_it_wants_a_method_that_is_not_offered() {
    let offers = (Offer::Passwords, Some(Offer::Certificates));
    Login::run(offers, "MD5", "alice", "wonderland").assert_refused_as(Failure::Method);
}
