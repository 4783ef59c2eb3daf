//! Tests of the health checks against mock servers on the loopback interface.

use super::http::StatusParser;
use super::monitor::{FAILURES, HealthDebouncer, TargetMonitor};
use super::probe::{Failure, IO_TIMEOUT, Probe};
use super::*;
use holdfast_ipsec::ServiceId;
use holdfast_member::Backend;
use mio::{Events, Poll, Token};
use rustix::io::Errno;
use rustls::crypto::ring;
use socket2::{Domain, Socket, Type};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::mpsc::channel;
use std::time::Duration;

/// Runs one health check to its end.
fn run_check(own: Ipv4Addr, address: Ipv4Addr, check: &Check) -> Result<(), Failure> {
    let (mut poll, mut events) = (Poll::new().unwrap(), Events::with_capacity(1));
    let check = TargetCheck { address, check: check.clone() };
    let mut probe = Probe::start(own, &check, poll.registry(), Token(0), Instant::now())?;
    loop {
        let left = probe.deadline().saturating_duration_since(Instant::now());
        poll.poll(&mut events, Some(left)).unwrap();
        if let Some(outcome) = probe.advance(Instant::now()) {
            return outcome;
        }
    }
}

const HERE: Ipv4Addr = Ipv4Addr::LOCALHOST;

#[test]
fn target_health_changes_only_after_consecutive_results_or_a_first_success() {
    let mut debouncer = HealthDebouncer::default();
    let answers = [true, false, false, true, false, false, false, true, false, true, true];
    let reported: Vec<_> =
        answers.map(|served| debouncer.record(served)).into_iter().enumerate().collect();
    let reported: Vec<_> =
        reported.into_iter().filter_map(|(at, reports)| Some((at, reports?))).collect();
    assert_eq!(reported, [(0, true), (6, false), (10, true)]);
    let mut debouncer = HealthDebouncer::default();
    assert_eq!(
        [false, false, false].map(|served| debouncer.record(served)),
        [None, None, Some(false)]
    );
}

/// Starts a mock backend server that answers one connection with `answer`, and returns the
/// listening port.
fn serve(answer: &'static str) -> u16 {
    let listener = TcpListener::bind((HERE, 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let _asked = stream.read(&mut [0; 1_024]);
        let _answered = stream.write_all(answer.as_bytes());
    });
    port
}

/// Starts a mock backend server that serves one TLS handshake of `version` with a certificate for
/// `names`, and returns its port.
fn serve_tls(names: &[&str], version: &'static rustls::SupportedProtocolVersion) -> u16 {
    let names: Vec<_> = names.iter().map(ToString::to_string).collect();
    let created = rcgen::generate_simple_self_signed(names).unwrap();
    let key = rustls::pki_types::PrivateKeyDer::Pkcs8(created.signing_key.serialize_der().into());
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_protocol_versions(&[version])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![created.cert.der().clone()], key)
        .unwrap();
    let listener = TcpListener::bind((HERE, 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut tls = rustls::ServerConnection::new(Arc::new(config)).unwrap();
        while tls.is_handshaking() && tls.complete_io(&mut stream).is_ok() {}
    });
    port
}

#[test]
fn tls_health_check_passes_only_if_the_certificate_matches_the_name() {
    for version in rustls::ALL_VERSIONS {
        for (name, is_healthy) in [
            ("www.example.org", true),
            ("a.apps.example.org", true),
            ("example.org", false),
            ("www.example.com", false),
        ] {
            let port = serve_tls(&["www.example.org", "*.apps.example.org"], version);
            let answer = run_check(HERE, HERE, &Check::Tls { port, name: name.into() });
            assert_eq!(answer.is_ok(), is_healthy, "{version:?}, {name}: {answer:?}");
        }
    }
}

#[test]
fn http_health_check_names_every_port_but_80_in_its_host_header() {
    for (port, host) in [(80, "127.0.0.1"), (443, "127.0.0.1:443"), (8_080, "127.0.0.1:8080")] {
        let request = String::from_utf8(http::request((HERE, port).into(), None, "/")).unwrap();
        assert!(request.contains(&format!("\r\nHost: {host}\r\n")), "{request}");
    }
}

#[test]
fn http_health_check_with_a_host_name_reaches_that_virtual_server() {
    for (host, is_healthy) in [(Some("www.example.org"), true), (None, false)] {
        let listener = TcpListener::bind((HERE, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let lines = io::BufRead::lines(io::BufReader::new(&stream)).map_while(Result::ok);
            let request: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            if request.contains(&format!("Host: www.example.org:{port}")) {
                stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
            }
        });
        let check = Check::Http { port, path: "/".into(), host: host.map(str::to_owned) };
        assert_eq!(run_check(HERE, HERE, &check).is_ok(), is_healthy, "{host:?}");
    }
}

#[test]
fn http_health_check_passes_only_on_a_final_2xx_or_3xx_status() {
    for (answer, is_healthy) in [
        ("HTTP/1.1 200 OK\r\n\r\n", true),
        ("HTTP/1.0 302 Found\r\n\r\n", true),
        ("HTTP/1.1 503 Service Unavailable\r\n\r\n", false),
        ("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\n\r\n", true),
        ("HTTP/1.1 100\r\n\r\nHTTP/1.1 102\nA: b\n\nHTTP/1.1 200 OK\r\n\r\n", true),
        ("HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 503 No\r\n\r\n", false),
        ("HTTP/1.1 103 Early Hints\r\n\r\n", false),
        ("HTTP/1.1 101 Switching Protocols\r\n\r\nHTTP/1.1 200 OK\r\n\r\n", false),
        ("HTTP/1.1 103 Hints\r\nbad name: a\r\n\r\nHTTP/1.1 200 OK\r\n\0\r\n\r\n", true),
        ("SSH-2.0-OpenSSH_9.2p1\r\n", false),
        ("", false),
    ] {
        let check = Check::Http { port: serve(answer), path: "/health".into(), host: None };
        assert_eq!(run_check(HERE, HERE, &check).is_ok(), is_healthy, "{answer:?}");
    }
    // Keep the port bound, or the check could get it as its source port and connect to itself.
    let closed = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    closed.bind(&SocketAddr::from((HERE, 0)).into()).unwrap();
    let port = closed.local_addr().unwrap().as_socket().unwrap().port();
    assert!(matches!(run_check(HERE, HERE, &Check::Tcp { port }), Err(Failure::Target(_))));
    assert!(
        run_check(HERE, HERE, &Check::Tls { port: serve("no TLS"), name: "a.example".into() })
            .is_err()
    );
}

#[test]
fn http_health_check_skips_1xx_responses_only_up_to_a_size_limit() {
    for (count, status) in [(10, Some(200)), (10_000, None)] {
        let answer = "HTTP/1.1 103 Early Hints\r\n\r\n".repeat(count) + "HTTP/1.1 200 OK";
        assert_eq!(StatusParser::default().parse(answer.as_bytes()).ok().flatten(), status);
    }
}

#[test]
fn local_health_check_failure_is_reported_and_does_not_mark_the_target_down() {
    for errno in [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::NOBUFS] {
        let (mut watch, mut reports) = (TargetMonitor::default(), Vec::new());
        let mut hear = |errno: Option<Errno>| {
            let outcome = errno.map_or(Ok(()), |it| Err(io::Error::from(it).into()));
            watch.record(outcome, |it| reports.push(it));
        };
        hear(None);
        (0..2 * FAILURES).for_each(|_| hear(Some(errno)));
        hear(None);
        (0..FAILURES).for_each(|_| hear(Some(Errno::CONNREFUSED)));
        let fault = CheckReport::LocalFault(Some(io::Error::from(errno).to_string()));
        let refused = io::Error::from(Errno::CONNREFUSED).to_string();
        let well = || CheckReport::LocalFault(None);
        assert_eq!(
            reports,
            [
                well(),
                CheckReport::Verdict(Ok(())),
                fault,
                well(),
                CheckReport::Verdict(Err(refused))
            ]
        );
    }
}

fn target(id: u64, check: Check) -> TargetConfig {
    TargetConfig {
        in_default_service: true,
        id: TargetId(id),
        name: format!("web{id}"),
        address: HERE.into(),
        behind: None,
        weight: 1,
        delivery: holdfast_member::Delivery::Clear,
        follows_load: false,
        grace_period_ms: 0,
        member: None,
        check: Some(check),
        slow_start_ms: 0,
    }
}

/// Returns a health checker with this source address, and a function that waits until its
/// thread reports a result.
fn checker(own: Option<Ipv4Addr>) -> (Checker, impl Fn()) {
    let (wake, woken) = channel();
    let mut checker = Checker::new(None, Arc::new(move || wake.send(()).unwrap_or(())));
    checker.own = own;
    (checker, move || woken.recv_timeout(Duration::from_secs(20)).unwrap())
}

fn next_finding(checker: &mut Checker, wait: impl Fn()) -> HealthChange {
    loop {
        match checker.poll() {
            Some(finding) => return finding,
            None => wait(),
        }
    }
}

#[test]
fn health_check_without_its_source_address_is_a_local_fault_until_it_is_removed() {
    let absent = Ipv4Addr::new(192, 0, 2, 77);
    for (own, reason) in [(Some(absent), "bind to 192.0.2.77"), (None, "inside.address")] {
        let (mut checker, wait) = checker(own);
        checker.set_targets(&[target(1, Check::Tcp { port: serve("") })], &[]);
        while checker.local_fault().is_none() {
            wait();
            assert_eq!(checker.poll(), None);
        }
        let fault = checker.local_fault().unwrap();
        assert!(fault.contains("web1") && fault.contains(reason), "{fault}");
        checker.set_targets(&[], &[]);
        assert_eq!(checker.local_fault(), None);
    }
}

#[test]
fn failed_health_check_thread_is_reported_as_a_local_fault_and_restarted() {
    let failures: [(Spawn, &str); 2] = [
        (|_| Err(Errno::AGAIN.into()), "cannot start a thread"),
        (|_| Ok(()), "the health check thread has exited"),
    ];
    for (failing, reason) in failures {
        let (mut checker, wait) = checker(Some(HERE));
        let working = std::mem::replace(&mut checker.spawn, failing);
        checker.set_targets(&[target(1, Check::Tcp { port: serve("") })], &[]);
        assert_eq!(checker.poll(), None);
        assert!(checker.local_fault().unwrap().contains(reason));
        checker.spawn = working;
        checker.thread = CheckThread::Failed(Instant::now());
        assert_eq!(next_finding(&mut checker, wait), (TargetId(1), true));
        assert_eq!(checker.local_fault(), None);
    }
}

#[test]
fn hung_health_check_does_not_delay_the_check_of_another_target() {
    let silent = TcpListener::bind((HERE, 0)).unwrap();
    let page = |port| Check::Http { port, path: "/".into(), host: None };
    let (mut checker, wait) = checker(Some(HERE));
    checker.set_targets(
        &[
            target(1, page(silent.local_addr().unwrap().port())),
            target(2, page(serve("HTTP/1.1 200 OK\r\n\r\n"))),
        ],
        &[],
    );
    assert_eq!(next_finding(&mut checker, wait), (TargetId(2), true));
    assert_eq!(checker.local_fault(), None);
}

#[test]
fn health_check_of_a_target_that_answers_byte_by_byte_fails_at_the_deadline() {
    let listener = TcpListener::bind((HERE, 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        for byte in *b"HTTP/1.1 200 OK" {
            let _closed = stream.write_all(&[byte]);
            // Each pause is within the limit of one read, and the whole answer is not.
            thread::sleep(IO_TIMEOUT / 4);
        }
    });
    let answer = run_check(HERE, HERE, &Check::Http { port, path: "/".into(), host: None });
    let Err(Failure::Target(error)) = answer else { panic!("{answer:?}") };
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
}

#[test]
fn http_status_is_found_wherever_the_response_is_split() {
    let answer = b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 204";
    for at in 0..answer.len() {
        let mut parser = StatusParser::default();
        let found = [&answer[..at], &answer[at..]].map(|part| parser.parse(part).unwrap());
        assert_eq!(found, [None, Some(204)], "{at}");
    }
}

/// Starts a mock server that answers one datagram with the datagrams that `answer` returns, and
/// returns its port.
fn serve_udp(answer: impl FnOnce(Vec<u8>) -> Vec<Vec<u8>> + Send + 'static) -> u16 {
    let socket = UdpSocket::bind((HERE, 0)).unwrap();
    let port = socket.local_addr().unwrap().port();
    thread::spawn(move || {
        let mut buffer = [0; 512];
        let (length, from) = socket.recv_from(&mut buffer).unwrap();
        for datagram in answer(buffer[..length].to_vec()) {
            socket.send_to(&datagram, from).unwrap();
        }
    });
    port
}

fn failure_of(check: &Check) -> Option<String> {
    match run_check(HERE, HERE, check) {
        Ok(()) => None,
        Err(Failure::Target(error)) => Some(error.to_string()),
        Err(Failure::Local(error)) => panic!("{error}"),
    }
}

#[test]
fn dns_health_check_passes_only_on_a_matching_noerror_response() {
    for (code, error) in
        [(0, None), (2, Some("SERVFAIL")), (3, Some("NXDOMAIN")), (5, Some("REFUSED"))]
    {
        let port = serve_udp(move |query| {
            assert_eq!(query[2..], *b"\x01\0\0\x01\0\0\0\0\0\0\x03www\x07example\0\0\x01\0\x01");
            let response = |code: u8, flipped: usize, bits: u8| {
                let mut response = query.clone();
                (response[2], response[3]) = (0x81, 0x80 | code);
                response[flipped] ^= bits;
                response
            };
            // An echo, a fragment, another ID and another name precede the real response, in which
            // a letter has the other case.
            let (other_id, other_name) = (response(0, 0, 1), response(0, 13, 1));
            vec![query.clone(), vec![0], other_id, other_name, response(code, 13, 0x20)]
        });
        let expected = error.map(|error| format!("the DNS server answered with {error}"));
        assert_eq!(failure_of(&Check::Dns { port, name: "www.example.".into() }), expected);
    }
}

#[test]
fn unanswered_udp_health_check_passes_only_if_no_expected_answer_is_configured() {
    let silent = UdpSocket::bind((HERE, 0)).unwrap();
    let port = silent.local_addr().unwrap().port();
    for (check, passes) in [
        (Check::Udp { port, payload: Vec::new(), answer: None }, true),
        (Check::Udp { port, payload: Vec::new(), answer: Some(Vec::new()) }, false),
        (Check::Dns { port, name: "example.org".into() }, false),
    ] {
        let (poll, now) = (Poll::new().unwrap(), Instant::now());
        let check = TargetCheck { address: HERE, check };
        let mut probe = Probe::start(HERE, &check, poll.registry(), Token(0), now).unwrap();
        assert!(probe.advance(now + IO_TIMEOUT / 2).is_none());
        assert_eq!(probe.advance(now + IO_TIMEOUT).unwrap().is_ok(), passes, "{check:?}");
    }
}

#[test]
fn udp_health_check_fails_on_port_unreachable_and_on_an_unexpected_answer() {
    // A socket that is connected to itself keeps its port, and is closed to everyone else.
    let closed = UdpSocket::bind((HERE, 0)).unwrap();
    closed.connect(closed.local_addr().unwrap()).unwrap();
    let port = closed.local_addr().unwrap().port();
    let refused = io::Error::from(Errno::CONNREFUSED).to_string();
    assert_eq!(failure_of(&Check::Udp { port, payload: Vec::new(), answer: None }), Some(refused));
    for (answer, passes) in [("pi", true), ("", true), ("pong", false), ("pings", false)] {
        let (port, answer) = (serve_udp(|ping| vec![ping]), Some(answer.into()));
        let check = Check::Udp { port, payload: "ping".into(), answer };
        assert_eq!(failure_of(&check).is_none(), passes, "{check:?}");
    }
}

/// Returns a load-balanced test service with the health check `check` and one backend, the target
/// with the ID 1.
fn service(id: u64, check: Check) -> ServiceConfig {
    let (id, target) = (ServiceId(id), TargetId(1));
    let backend = Backend { id: Backend::id_of(id, target), target, weight: 1, is_backup: false };
    ServiceConfig {
        id,
        name: format!("service{}", id.0),
        addresses: vec![HERE.into()],
        protocols: Vec::new(),
        ports: Vec::new(),
        target_port: None,
        backends: vec![backend],
        check: Some(check),
        affinity: holdfast_datapath::Affinity::default(),
    }
}

#[test]
fn identical_health_checks_run_once_and_report_under_each_backend_id() {
    // The server answers only one request.
    let check =
        Check::Http { port: serve("HTTP/1.1 200 OK\r\n\r\n"), path: "/".into(), host: None };
    let targets = [target(1, check.clone())];
    let services: Vec<_> = (1..=40).map(|id| service(id, check.clone())).collect();
    let (mut checker, wait) = checker(Some(HERE));
    checker.set_targets(&targets, &services[..1]);
    assert_eq!(next_finding(&mut checker, &wait), (TargetId(1), true));
    assert_eq!(next_finding(&mut checker, &wait), (services[0].backends[0].id, true));
    assert_eq!(checker.poll(), None);

    // Services that are added later get the known result, in turns of bounded length.
    checker.set_targets(&targets, &services);
    let turns = [(); 2].map(|()| std::iter::from_fn(|| checker.poll()).collect::<Vec<_>>());
    let expected: Vec<_> = services[1..].iter().map(|it| (it.backends[0].id, true)).collect();
    assert_eq!((turns[0].len(), turns.concat()), (RESULTS_PER_TURN, expected));
}

#[test]
fn target_can_pass_the_health_check_of_one_service_and_fail_that_of_another() {
    let closed = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    closed.bind(&SocketAddr::from((HERE, 0)).into()).unwrap();
    let open = TcpListener::bind((HERE, 0)).unwrap();
    let ports = [open.local_addr().unwrap(), closed.local_addr().unwrap().as_socket().unwrap()];
    let services = [0, 1].map(|at| service(at as u64 + 1, Check::Tcp { port: ports[at].port() }));
    let (mut checker, wait) = checker(Some(HERE));
    let unchecked = TargetConfig { check: None, ..target(1, Check::Tcp { port: 1 }) };
    checker.set_targets(&[unchecked], &services);
    assert_eq!(next_finding(&mut checker, &wait), (services[0].backends[0].id, true));
    assert_eq!(next_finding(&mut checker, &wait), (services[1].backends[0].id, false));
}
