//! Tests of the health checks against mock servers on the loopback interface.

use super::body::BODY_BYTES_MAX;
use super::http::ResponseParser;
use super::monitor::{REASON_BYTES_MAX, reason};
use super::probe::{CLOSE_TIMEOUT, Failure, IO_TIMEOUT, Probe};
use super::*;
use holdfast_ipsec::ServiceId;
use holdfast_member::{Backend, Check, CheckTiming, HttpCheck, ServicePolicy};
use mio::{Events, Poll, Token};
use rustix::io::Errno;
use rustls::crypto::aws_lc_rs;
use socket2::{Domain, Socket, Type};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::mpsc::channel;
use std::time::Duration;

/// Runs one health check to its end.
fn run_check(own: Ipv4Addr, address: Ipv4Addr, check: &Check) -> Result<(), Failure> {
    let (mut poll, mut events) = (Poll::new().unwrap(), Events::with_capacity(1));
    let check = TargetCheck::new(address, check.clone().into());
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

fn page(port: u16) -> Check {
    Check::Http(HttpCheck::new(port, "/"))
}

/// Returns the verdict that a monitor reports after each result, or `.` for none. A `+` is a pass,
/// and a letter is the reason of a failure.
fn verdicts(mut monitor: TargetMonitor, results: &str) -> String {
    let verdict = |result: char| {
        let failure = Failure::Target(io::Error::other(result.to_string()));
        let mut reported = ".".to_owned();
        monitor.record(if result == '+' { Ok(()) } else { Err(failure) }, |report| {
            if let CheckReport::Verdict(verdict) = report {
                reported = verdict.err().unwrap_or_else(|| "+".into());
            }
        });
        reported
    };
    results.chars().map(verdict).collect()
}

#[test]
fn target_health_changes_only_after_consecutive_results_or_a_first_success() {
    let usual = CheckTiming::default();
    for (timing, results, expected) in [
        (usual, "+aa+aaa+a++", "+.....a...+"),
        (usual, "abaabb", "..a.b."),
        (CheckTiming { fall: 1, rise: 4, ..usual }, "+a+++a++++", "+a.......+"),
    ] {
        assert_eq!(verdicts(TargetMonitor::new(timing, false), results), expected);
    }
}

#[test]
fn target_keeps_its_health_after_changes_of_its_check_until_a_threshold_is_reached() {
    for (before, results, expected) in [(Ok(()), "aaa", "..a"), (Err("a".into()), "+a++", "...+")] {
        let (mut checker, _) = checker(None);
        checker.set_targets(&[target(1, page(80))], &[]);
        checker.receive(Message::Report(0, CheckReport::Verdict(before.clone())));
        assert_eq!(checker.poll(), Some((TargetId(1), before)));

        for port in [81, 82] {
            checker.set_targets(&[target(1, page(port))], &[]);
            assert_eq!(checker.poll(), None);
        }
        let (_, monitor) = checker.checks[&2].job();
        assert_eq!(verdicts(monitor, results), expected);
    }
}

#[test]
fn reason_of_a_failed_check_is_one_short_printable_line() {
    let said = reason(&io::Error::other("a\x1b[2J\n\u{202e}".repeat(100)));
    assert!(said.starts_with("a?[2J??a") && said.len() == REASON_BYTES_MAX, "{said}");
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

fn tls_server(
    names: &[&str],
    version: &'static rustls::SupportedProtocolVersion,
) -> rustls::ServerConnection {
    let names: Vec<_> = names.iter().map(ToString::to_string).collect();
    let created = rcgen::generate_simple_self_signed(names).unwrap();
    let key = rustls::pki_types::PrivateKeyDer::Pkcs8(created.signing_key.serialize_der().into());
    let config =
        rustls::ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![created.cert.der().clone()], key)
            .unwrap();
    rustls::ServerConnection::new(Arc::new(config)).unwrap()
}

/// Starts a mock backend server that serves one TLS connection of `version` with a certificate for
/// `names`, and returns its port. Its long page ends with the server name and the request.
fn serve_tls(names: &[&str], version: &'static rustls::SupportedProtocolVersion) -> u16 {
    let mut server = tls_server(names, version);
    let listener = TcpListener::bind((HERE, 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut tls = rustls::Stream::new(&mut server, &mut stream);
        let mut request = [0; 1_024];
        let Ok(length) = tls.read(&mut request) else { return };

        let name = tls.conn.server_name().unwrap_or("no name");
        let page = format!("HTTP/1.1 200 OK\r\n\r\n{name:>40000} ");
        let _answered = tls.write_all(&[page.as_bytes(), &request[..length]].concat());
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
fn https_health_check_sends_its_name_accepts_any_certificate_and_reads_the_page() {
    let https = |port, host: Option<&str>, text: &str| {
        let (host, text) = (host.map(str::to_owned), Some(text.to_owned()));
        failure_of(&Check::Http(HttpCheck {
            uses_tls: true,
            host,
            text,
            ..HttpCheck::new(port, "/up")
        }))
    };
    for version in rustls::ALL_VERSIONS {
        for (host, text, failure) in [
            (Some("a.example"), "a.example GET /up HTTP/1.1\r\nHost: a.example:", None),
            (None, "no name GET /up HTTP/1.1\r\nHost: 127.0.0.1:", None),
            (None, "ready", Some("check_text is not in the response")),
        ] {
            let port = serve_tls(&["other.example"], version);
            assert_eq!(https(port, host, text).as_deref(), failure, "{version:?}, {text}");
        }
    }

    for (answer, failure) in [
        ("HTTP/1.1 400 Bad Request\r\n\r\n", "the response is not TLS"),
        ("", "connection closed during the TLS handshake"),
    ] {
        assert_eq!(https(serve(answer), None, "a").as_deref(), Some(failure));
    }
}

#[test]
fn https_health_check_answers_the_close_notify_of_the_server() {
    for version in rustls::ALL_VERSIONS {
        let listener = TcpListener::bind((HERE, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let mut server = tls_server(&["a.example"], version);
        let ending = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut tls = rustls::Stream::new(&mut server, &mut stream);
            tls.read_exact(&mut [0; 3]).unwrap();
            tls.conn.writer().write_all(b"HTTP/1.0 200 OK\r\n\r\n{}").unwrap();
            tls.conn.send_close_notify();
            tls.read_to_end(&mut Vec::new())
        });

        let check = HttpCheck { uses_tls: true, ..HttpCheck::new(port, "/") };
        assert_eq!(failure_of(&Check::Http(check)), None);
        ending.join().unwrap().unwrap();
    }
}

#[test]
fn check_timeout_replaces_the_default_timeouts() {
    for (timeout_ms, failure) in
        [(200, "no response within 200ms"), (5_000, "no response within 5s")]
    {
        let listener = TcpListener::bind((HERE, 0)).unwrap();
        let timing = CheckTiming { timeout_ms: Some(timeout_ms), ..CheckTiming::default() };
        let check = TargetCheck {
            address: HERE,
            check: page(listener.local_addr().unwrap().port()),
            timing,
        };
        let (poll, start) = (Poll::new().unwrap(), Instant::now());
        let mut probe = Probe::start(HERE, &check, poll.registry(), Token(0), start).unwrap();
        let _silent = listener.accept().unwrap();

        let outcomes = [0, timeout_ms - 1, timeout_ms]
            .map(|ms| probe.advance(start + Duration::from_millis(ms)));
        let [None, None, Some(Err(Failure::Target(error)))] = &outcomes else {
            panic!("{outcomes:?}")
        };
        assert_eq!(reason(error), failure);
    }
}

#[test]
fn http_health_check_gives_the_server_a_moment_to_finish_its_response() {
    for (status, closes) in [(200, true), (503, true), (200, false), (503, false)] {
        let listener = TcpListener::bind((HERE, 0)).unwrap();
        let check = TargetCheck::new(HERE, page(listener.local_addr().unwrap().port()).into());
        let (mut poll, start) = (Poll::new().unwrap(), Instant::now());
        let mut probe = Probe::start(HERE, &check, poll.registry(), Token(0), start).unwrap();
        let mut next_event = |probe: &mut Probe| {
            let mut events = Events::with_capacity(1);
            poll.poll(&mut events, Some(Duration::from_secs(20))).unwrap();
            assert!(!events.is_empty());
            probe.advance(start)
        };

        let (mut server, _) = listener.accept().unwrap();
        write!(server, "HTTP/1.0 {status} Any\r\n\r\n").unwrap();
        while probe.deadline() > start + CLOSE_TIMEOUT {
            assert!(next_event(&mut probe).is_none());
        }

        server.write_all(b"{}").unwrap();
        let outcome = if closes {
            server.shutdown(std::net::Shutdown::Write).unwrap();
            std::iter::repeat_with(|| next_event(&mut probe)).flatten().next()
        } else {
            probe.advance(start + CLOSE_TIMEOUT)
        };
        assert_eq!(outcome.unwrap().is_ok(), status == 200);
    }
}

/// Returns the verdict on a response that arrives in reads of `size` bytes and stays open, for a
/// check that expects the status 200 or 401 and the text `ready`.
fn judge(response: &str, size: usize) -> String {
    let (statuses, text) = (vec![(200, 200), (401, 401)], Some("ready".into()));
    let mut parser = ResponseParser::new(&HttpCheck { statuses, text, ..HttpCheck::new(80, "/") });
    for read in format!("HTTP/1.1 {response}").as_bytes().chunks(size) {
        match parser.parse(read) {
            Ok(false) => {}
            Ok(true) => return "passed".into(),
            Err(error) => return reason(&error),
        }
    }
    "waiting".into()
}

#[test]
fn expected_status_and_text_are_judged_alike_wherever_the_response_is_split() {
    const MISSING: &str = "check_text is not in the response";
    let chunked =
        |body| format!("200 OK\r\nContent-Length: 1\r\ntransfer-encoding: Chunked\r\n\r\n{body}");
    for (response, expected) in [
        ("401 No\n\nrereadready".into(), "passed"),
        ("302 Found\r\n\r\nready".into(), "HTTP status 302"),
        ("103 Hints\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nready".into(), "passed"),
        ("200 ready\r\nState: ready\r\n\r\nREADY".into(), "waiting"),
        ("200 OK\r\nContent-Length: 4\r\n\r\nready".into(), MISSING),
        ("200 OK\r\nContent-Length: 0\r\n\r\n".into(), MISSING),
        (chunked("A\r\n01234567re\r\n1;a=b\r\na\r\n2\r\ndy"), "passed"),
        (chunked("1;ready\r\na\r\n0\r\nState: ready\r\n\r\n"), MISSING),
        (chunked("ffffffffffffffff\r\na"), "waiting"),
        (chunked("5\r\nready\r\nnonsense\r\n"), "passed"),
        (chunked("ready\r\n"), "the response has an invalid chunk"),
    ] {
        for size in 1..response.len() + 10 {
            assert_eq!(judge(&response, size), expected, "{response:?} in reads of {size}");
        }
    }
}

#[test]
fn search_for_the_expected_text_is_bounded() {
    let filler = "a".repeat(BODY_BYTES_MAX - "ready".len());
    for (start, expected) in [
        ("\r\n", "passed"),
        ("\r\na", "check_text is not in the first 64 KiB"),
        ("Cookie: ", "the response's headers are too long"),
        ("Transfer-Encoding: chunked\r\n\r\n1;", "the response has an invalid chunk"),
    ] {
        assert_eq!(judge(&format!("200 OK\r\n{start}{filler}ready"), 2_000), expected);
    }
}

#[test]
fn http_health_check_names_every_port_but_the_default_in_its_host_header() {
    for (uses_tls, port, host) in
        [(false, 80, "a"), (false, 443, "a:443"), (true, 443, "a"), (true, 80, "a:80")]
    {
        let check = HttpCheck { uses_tls, ..HttpCheck::new(port, "/") };
        let request = String::from_utf8(http::request(&check, "a")).unwrap();
        assert!(request.contains(&format!("\r\nHost: {host}\r\n")), "{request}");
    }
}

#[test]
fn http_health_check_asks_for_an_uncompressed_body_only_if_it_expects_a_text() {
    for (text, field) in [(None, ""), (Some("ready"), "Accept-Encoding: identity\r\n")] {
        let check = HttpCheck { text: text.map(str::to_owned), ..HttpCheck::new(80, "/") };
        let expected = format!(
            "GET / HTTP/1.1\r\nHost: a\r\n{field}User-Agent: holdfast\r\nConnection: close\r\n\r\n"
        );
        assert_eq!(String::from_utf8(http::request(&check, "a")).unwrap(), expected);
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
        let check =
            Check::Http(HttpCheck { host: host.map(str::to_owned), ..HttpCheck::new(port, "/") });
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
        let check = page(serve(answer));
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
    for (count, passes) in [(10, Some(true)), (10_000, None)] {
        let answer = "HTTP/1.1 103 Early Hints\r\n\r\n".repeat(count) + "HTTP/1.1 200 OK";
        assert_eq!(
            ResponseParser::new(&HttpCheck::new(80, "/")).parse(answer.as_bytes()).ok(),
            passes
        );
    }
}

#[test]
fn local_health_check_failure_is_reported_and_does_not_mark_the_target_down() {
    for errno in [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::NOBUFS] {
        let timing = CheckTiming::default();
        let (mut watch, mut reports) = (TargetMonitor::new(timing, false), Vec::new());
        let mut hear = |errno: Option<Errno>| {
            let outcome = errno.map_or(Ok(()), |it| Err(io::Error::from(it).into()));
            watch.record(outcome, |it| reports.push(it));
        };
        hear(None);
        (0..2 * timing.fall).for_each(|_| hear(Some(errno)));
        hear(None);
        (0..timing.fall).for_each(|_| hear(Some(Errno::CONNREFUSED)));
        let fault = CheckReport::LocalFault(Some(io::Error::from(errno).to_string()));
        let refused = "connection refused".to_owned();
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
        check: Some(check.into()),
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
        assert_eq!(next_finding(&mut checker, wait), (TargetId(1), Ok(())));
        assert_eq!(checker.local_fault(), None);
    }
}

#[test]
fn hung_health_check_does_not_delay_the_check_of_another_target() {
    let silent = TcpListener::bind((HERE, 0)).unwrap();
    let (mut checker, wait) = checker(Some(HERE));
    checker.set_targets(
        &[
            target(1, page(silent.local_addr().unwrap().port())),
            target(2, page(serve("HTTP/1.1 200 OK\r\n\r\n"))),
        ],
        &[],
    );
    assert_eq!(next_finding(&mut checker, wait), (TargetId(2), Ok(())));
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
    let answer = run_check(HERE, HERE, &page(port));
    let Err(Failure::Target(error)) = answer else { panic!("{answer:?}") };
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
}

#[test]
fn http_status_is_found_wherever_the_response_is_split() {
    let answer = b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 204";
    for at in 1..answer.len() {
        let mut parser = ResponseParser::new(&HttpCheck::new(80, "/"));
        let found = [&answer[..at], &answer[at..]].map(|part| parser.parse(part).unwrap());
        assert_eq!(found, [false, true], "{at}");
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
        let check = TargetCheck::new(HERE, check.into());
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
        check: Some(check.into()),
        affinity: holdfast_datapath::Affinity::default(),
        policy: ServicePolicy::default(),
        direct: None,
    }
}

#[test]
fn identical_health_checks_run_once_and_report_under_each_backend_id() {
    // The server answers only one request.
    let check = page(serve("HTTP/1.1 200 OK\r\n\r\n"));
    let targets = [target(1, check.clone())];
    let services: Vec<_> = (1..=40).map(|id| service(id, check.clone())).collect();
    let (mut checker, wait) = checker(Some(HERE));
    checker.set_targets(&targets, &services[..1]);
    assert_eq!(next_finding(&mut checker, &wait), (TargetId(1), Ok(())));
    assert_eq!(next_finding(&mut checker, &wait), (services[0].backends[0].id, Ok(())));
    assert_eq!(checker.poll(), None);

    // Services that are added later get the known result, in turns of bounded length.
    checker.set_targets(&targets, &services);
    let turns = [(); 2].map(|()| std::iter::from_fn(|| checker.poll()).collect::<Vec<_>>());
    let expected: Vec<_> = services[1..].iter().map(|it| (it.backends[0].id, Ok(()))).collect();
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
    assert_eq!(next_finding(&mut checker, &wait), (services[0].backends[0].id, Ok(())));
    assert_eq!(
        next_finding(&mut checker, &wait),
        (services[1].backends[0].id, Err("connection refused".into()))
    );
}
