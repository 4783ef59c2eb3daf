//! Interoperability tests against FreeRADIUS. Each test starts its own server on loopback, in a
//! temporary directory.

#![allow(clippy::expect_used, clippy::panic, reason = "a test reports by panicking")]

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};

use holdfast_crypto::SecretBytes;
use holdfast_eap::radius::{
    Accounting, Answer, Cause, Client, Datagram, DisconnectServer, Disposition, Origin, Server,
    Status, Traffic,
};
use holdfast_eap::testing::Peer;
use holdfast_eap::{Authenticator, Failure, Offer, Reply, Routing, Success};
use holdfast_packet::Nanos;

/// A minimal FreeRADIUS configuration. Its line breaks are significant.
const CONFIGURATION: &str = include_str!("radiusd.conf");

/// A FreeRADIUS process that is killed when this value is dropped.
struct FreeRadius {
    process: Child,
    server: Server,
    _directory: tempfile::TempDir,
}

impl FreeRadius {
    fn start() -> Self {
        // Both sockets are bound at the same time, so their ports differ.
        let free = || UdpSocket::bind("127.0.0.1:0").expect("a free port");
        let ports = [free(), free()];
        let [access, accounting] =
            [&ports[0], &ports[1]].map(|socket| socket.local_addr().expect("an address"));
        drop(ports);
        let directory = tempfile::tempdir().expect("a directory");
        let text = CONFIGURATION
            .replace("ACCESS", &access.port().to_string())
            .replace("ACCOUNTING", &accounting.port().to_string());
        std::fs::write(directory.path().join("radiusd.conf"), text).expect("a file");
        let mut process = Command::new("/usr/sbin/freeradius")
            .args(["-X", "-n", "radiusd", "-d"])
            .arg(directory.path())
            .stdout(Stdio::piped())
            .spawn()
            .expect("Debian's package freeradius is installed (scripts/test does it)");
        let output = BufReader::new(process.stdout.take().expect("its output"));
        let mut lines = output.lines().map_while(Result::ok);
        let mut said = Vec::new();
        let is_ready = lines.by_ref().any(|line| {
            said.push(line);
            said.last().is_some_and(|line| line.contains("Ready to process requests"))
        });
        let secret = SecretBytes::new(b"of-the-test".to_vec());
        let server = Server { accounting: Some(accounting), ..Server::new(access, secret) };
        let started = Self { process, server, _directory: directory };
        assert!(is_ready, "{}", said.join("\n"));
        // Drain the server's output, because the server blocks when the pipe is full.
        std::thread::spawn(move || lines.for_each(drop));
        started
    }
}

impl Drop for FreeRadius {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Sends the RADIUS client's next request to FreeRADIUS, and passes one response back to the
/// client.
fn exchange(client: &mut Client, socket: &UdpSocket) {
    let Datagram { server, payload, .. } = client.poll_datagram().expect("a request");
    socket.send_to(&payload, server).expect("it is sent");
    let mut buffer = [0; 4_096];
    let (len, server) = socket.recv_from(&mut buffer).expect("an answer");
    client.handle_datagram(&Datagram { socket: 0, server, payload: buffer[..len].to_vec() });
}

fn relayed(server: &Server, peer: &mut Peer) -> Result<Box<Success>, Failure> {
    let socket = socket(server.access);
    let mut client = Client::new("gateway", vec![server.clone()]);
    let (ours, mut request) = Authenticator::begin(Offer::Relay, "10.0.0.7", 0);
    let mut ours = ours.with_routing(Routing::LocalFirst);
    for round in 1.. {
        let mut reply = ours.handle(&peer.answer(&request), |_| None, [0; 16]);
        if let Reply::Ask(question) = reply {
            let origin = Origin { calling_station: "198.51.100.7".into(), session_id: "1".into() };
            client
                .ask(Nanos::ZERO, 1, question, origin, [round; 16])
                .expect("the request is queued");
            exchange(&mut client, &socket);
            let answer = client.poll_answer().map(|(_, answer)| answer);
            reply = ours.handle_answer(answer.unwrap_or_else(|| panic!("{:?}", client.counters())));
        }
        match reply {
            Reply::Request { packet, .. } => request = packet,
            Reply::Success(success) => return Ok(success),
            Reply::Failure { reason, .. } => return Err(reason),
            other => panic!("{other:?}"),
        }
        // Simulate a failover to another process.
        ours = Authenticator::restore(ours.save().as_bytes()).expect("it reads what was saved");
    }
    unreachable!("a conversation ends")
}

fn socket(server: SocketAddr) -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    socket.set_read_timeout(Some(Duration::from_secs(20))).expect("a patient one");
    assert!(server.ip().is_loopback());
    socket
}

#[test]
fn freeradius_accepts_the_correct_password_and_rejects_a_wrong_one() {
    let radius = FreeRadius::start();
    // An empty EAP identity is replaced by the IKE identity.
    for (identity, default_identity) in [("User", "User"), ("", "10.0.0.7")] {
        let mut peer =
            Peer { identity: identity.into(), ..Peer::new(default_identity, &["clientPass"]) };
        let success = relayed(&radius.server, &mut peer).expect("it is let in");
        assert_eq!(success.identity, default_identity);
        assert!(peer.conclude(&success.packet) && !success.terms.is_name_unproven);
        assert_eq!(Some(success.msk), peer.msk, "the key that both have");
        assert_eq!(success.terms.address, Some([10, 9, 8, 7].into()));
        assert_eq!(success.terms.session_timeout_s, Some(3_600));
        assert_eq!(success.terms.class, [b"one"]);
        assert_eq!(success.terms.idle_timeout_s, Some(600));
        assert_eq!(success.terms.interim_s, Some(60));
        assert_eq!(success.terms.dns, [[10, 9, 0, 53], [10, 9, 0, 54]].map(std::net::IpAddr::from));
    }
    let refused = relayed(&radius.server, &mut Peer::new("User", &["wrong"]));
    assert_eq!(refused.map(|success| success.identity), Err(Failure::Rejected));
}

#[test]
fn freeradius_acknowledges_accounting_requests() {
    let radius = FreeRadius::start();
    let mut client = Client::new("gateway", vec![radius.server.clone()]);
    let socket = socket(radius.server.accounting.expect("it takes accounting"));
    for status in [Status::Start, Status::Interim(60), Status::Stop(90, Cause::UserRequest)] {
        let accounting = Accounting {
            status,
            session_id: "1".into(),
            user_name: "User".into(),
            calling_station: "198.51.100.7".into(),
            class: vec![b"one".to_vec()],
            address: Some([10, 9, 8, 7].into()),
            address_v6: None,
            traffic: Traffic { octets_in: 1 << 40, ..Traffic::default() },
            delay_s: 0,
        };
        client.account(Nanos::ZERO, 1, accounting).expect("it is sent");
        exchange(&mut client, &socket);
    }
    assert_eq!((client.counters().answered, client.counters().forged), (3, 0));
    assert_eq!(client.poll_answer(), Some((1, Answer::AccountingResponse)));
}

/// Has `radclient` send one request to our Disconnect-Request receiver, which acknowledges every
/// valid session filter. Returns that filter, and what `radclient` printed about the response after
/// verifying it.
fn radclient(command: &str, attributes: &str) -> (Option<String>, String) {
    let server = Server::new(([127, 0, 0, 1], 1812).into(), b"of-the-test"[..].into());
    let socket = socket(server.access);
    let local = socket.local_addr().expect("an address");
    let mut receiver = DisconnectServer::new("gateway");
    receiver.set_servers(vec![Server { disconnect_port: Some(local.port()), ..server }]);
    let mut process = Command::new("radclient")
        .args(["-x", "-r", "1", "-t", "20", &local.to_string(), command, "of-the-test"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("Debian's package freeradius-utils is installed (scripts/test does it)");
    process.stdin.take().expect("its input").write_all(attributes.as_bytes()).expect("a request");
    let mut buffer = [0; 4_096];
    let (len, from) = socket.recv_from(&mut buffer).expect("a request");
    let unix_s = UNIX_EPOCH.elapsed().expect("a clock").as_secs();
    let (selection, response) =
        match receiver.handle_datagram(Nanos::ZERO, unix_s, local, from, &buffer[..len]) {
            Disposition::Disconnect(ticket, filter) => {
                (Some(filter.to_string()), receiver.conclude(ticket, Ok(())).expect("an ACK"))
            }
            Disposition::Refuse(response, _) => (None, response),
            other => panic!("{other:?}"),
        };
    socket.send_to(&response.payload, response.to).expect("it is sent");
    let output = process.wait_with_output().expect("it ends");
    let output = String::from_utf8_lossy(&output.stdout);
    let (_, received) = output.split_once("Received ").unwrap_or_else(|| panic!("{output}"));
    (selection, received.to_owned())
}

#[test]
fn radclient_disconnect_request_is_understood_and_its_ack_is_accepted() {
    let unix_s = UNIX_EPOCH.elapsed().expect("a clock").as_secs();
    let attributes = format!(
        "User-Name = User, Acct-Session-Id = \"00000000000000a1\", Framed-IP-Address = 10.9.8.7, \
         Framed-IPv6-Prefix = fd00:1::/64, Calling-Station-Id = \"198.51.100.7\", \
         NAS-Identifier = gateway, NAS-IP-Address = 10.99.0.1, Event-Timestamp = {unix_s}, \
         Proxy-State = 0x0102, Message-Authenticator = 0x00\n"
    );
    let (selection, received) = radclient("disconnect", &attributes);
    let expected = "user \"user\" and session 00000000000000a1 and inner address 10.9.8.7 and \
                    inner prefix fd00:1::/64 and peer 198.51.100.7";
    assert_eq!(selection.as_deref(), Some(expected));
    assert!(received.starts_with("Disconnect-ACK"), "{received}");
    assert!(received.contains("Proxy-State = 0x0102"), "{received}");
}

#[test]
fn radclient_gets_a_nak_with_an_error_cause_for_coa_and_for_a_request_without_a_session() {
    for (command, attributes, code, cause) in [
        ("coa", "User-Name = User\n", "CoA-NAK", "Unsupported-Extension"),
        ("disconnect", "NAS-Identifier = gateway\n", "Disconnect-NAK", "Missing-Attribute"),
    ] {
        let (selection, received) = radclient(command, attributes);
        assert_eq!(selection, None);
        assert!(received.starts_with(code) && received.contains(cause), "{received}");
    }
}
