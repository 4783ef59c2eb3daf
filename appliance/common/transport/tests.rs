mod keepalives;
mod lane_watch;
mod marks_lane;

use super::*;
use crate::common::{clock, pki};
use mio::{Events, Poll};
use std::io::{Read, Write};
use std::net::TcpStream as StdStream;
use std::path::Path;

const FIRST_TOKEN: usize = 100;
/// A timeout that only a failing test reaches, even on a busy machine.
const TIMEOUT_MS: u64 = 20_000;

/// A test fixture with one cluster member's TLS transport and its own poll instance.
struct Member {
    poll: Poll,
    transport: Transport,
    events: Vec<TransportEvent>,
}

impl Member {
    fn new(own: u64, address: SocketAddr, members: &[(u64, SocketAddr)], dir: &Path) -> Self {
        let poll = Poll::new().unwrap();
        let registry = poll.registry().try_clone().unwrap();
        let members = candidates(members);
        let credentials = credentials(dir, own);
        let transport =
            Transport::new(own, address, members, credentials, registry, FIRST_TOKEN).unwrap();
        Self { poll, transport, events: Vec::new() }
    }

    fn turn(&mut self) {
        let mut events = Events::with_capacity(64);
        self.poll.poll(&mut events, Some(Duration::from_millis(1))).unwrap();
        for event in &events {
            self.transport.handle_event(clock::now(), event.token());
        }
        self.transport.handle_unfinished(clock::now());
        self.transport.handle_timeout(clock::now());
        while let Some(event) = self.transport.poll_event() {
            self.events.push(event);
        }
    }

    fn send(&mut self, to: u64, lane: Lane, bytes: &[u8]) {
        self.transport.send(clock::now(), to, lane, bytes.to_vec().into());
    }

    fn received(&self) -> Vec<&[u8]> {
        let mut received = Vec::new();
        for event in &self.events {
            if let TransportEvent::Message { bytes, .. } = event {
                received.push(bytes.as_slice());
            }
        }
        received
    }
}

fn candidates(addresses: &[(u64, SocketAddr)]) -> Candidates {
    let mut candidates = Candidates::new();
    for (member, address) in addresses {
        candidates.entry(*member).or_default().push(*address);
    }
    candidates
}

pub(super) fn credentials(dir: &Path, member: u64) -> Credentials {
    let file = |name: String| dir.join(name);
    Credentials::load(
        &file("ca.pem".into()),
        &file(format!("member-{member}.pem")),
        &file(format!("member-{member}.key")),
    )
    .unwrap()
}

/// Returns a loopback address at which nobody listens, and which no other test gets.
fn free_address() -> SocketAddr {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap();

    // The kernel would offer a closed socket's port again. A listener can share it with this one.
    let _kept_open = std::os::fd::IntoRawFd::into_raw_fd(socket);
    address
}

pub(super) fn create_ca(members: &[u64]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    pki::init(dir.path(), "test", members).unwrap();
    dir
}

/// Creates the TLS transports of two test members that have each other's address.
fn pair(dir: &Path) -> (Member, Member) {
    let (a, b) = (free_address(), free_address());
    (Member::new(1, a, &[(2, b)], dir), Member::new(2, b, &[(1, a)], dir))
}

fn run_until(ends: &mut [&mut Member], mut done: impl FnMut(&[&mut Member]) -> bool) {
    let start = clock::now();
    while !done(ends) {
        for end in &mut *ends {
            end.turn();
        }
        assert!(clock::now().ms_since(start) < TIMEOUT_MS, "nothing came of it");
    }
}

fn connect(a: &mut Member, b: &mut Member) {
    run_until(&mut [a, b], |ends| ends[0].transport.connected(2) && ends[1].transport.connected(1));
}

#[test]
fn retiring_a_ca_closes_the_open_connections_of_its_certificates() {
    let (old, new) = (create_ca(&[1, 2]), create_ca(&[1]));
    let (mut a, mut b) = pair(old.path());
    let incoming = |end: &Member| end.transport.incoming.certificates().count();
    connect(&mut a, &mut b);
    run_until(&mut [&mut a, &mut b], |ends| incoming(ends[0]) == LANES.len());
    a.transport.set_credentials(credentials(new.path(), 1));
    assert!(a.transport.connected(2));
    a.transport.close_untrusted(clock::now());
    assert!(!a.transport.connected(2));
    run_until(&mut [&mut a], |ends| incoming(ends[0]) == 0);
}

#[test]
fn member_messages_arrive_in_order_with_the_authenticated_sender() {
    let dir = create_ca(&[1, 2]);
    let (mut a, mut b) = pair(dir.path());
    connect(&mut a, &mut b);
    assert!(a.events.contains(&TransportEvent::Up(2)));

    for number in 0..20u8 {
        a.send(2, Lane::Append, &[number; 300]);
    }
    b.send(1, Lane::Heartbeat, b"alive");
    run_until(&mut [&mut a, &mut b], |ends| {
        ends[1].received().len() == 20 && !ends[0].received().is_empty()
    });
    let expected: Vec<Vec<u8>> = (0..20u8).map(|number| vec![number; 300]).collect();
    assert_eq!(b.received(), expected);
    assert!(a.events.contains(&TransportEvent::Message { from: 2, bytes: b"alive".into() }));
}

#[test]
fn member_without_the_hybrid_key_exchange_is_refused_on_every_lane() {
    let dir = create_ca(&[1, 2]);
    let (mut new, mut old) = pair(dir.path());
    old.transport.set_credentials(credentials(dir.path(), 2).classical());

    let lanes = (LANES.len() + MarksLane::ALL.len()) as u64;
    run_until(&mut [&mut new, &mut old], |ends| {
        ends.iter().all(|it| it.transport.refusals().count(Refusal::ClassicalKeyExchange) >= lanes)
    });
    assert!([&new, &old].iter().all(|it| it.events.is_empty() && it.transport.untaken.is_empty()));

    old.transport.set_credentials(credentials(dir.path(), 2));
    connect(&mut new, &mut old);
}

#[test]
fn large_member_messages_are_accepted_directly_after_connection_setup() {
    let dir = create_ca(&[1, 2]);
    let (mut a, mut b) = pair(dir.path());
    // With this order, the sender writes as soon as it can, and the receiver reads the greeting and
    // the messages together.
    run_until(&mut [&mut b, &mut a], |ends| ends[1].transport.connected(2));
    for (number, lane) in (7..).zip(LANES) {
        a.send(2, lane, &vec![number; 100_000]);
    }
    run_until(&mut [&mut a, &mut b], |ends| {
        let different: BTreeSet<&[u8]> = ends[1].received().into_iter().collect();
        different.len() == LANES.len()
    });
    assert_eq!(b.transport.refusals().iter().count(), 0);
}

#[test]
fn a_multi_frame_snapshot_arrives_intact_and_is_reported_as_delivered() {
    let dir = create_ca(&[1, 2]);
    let (mut a, mut b) = pair(dir.path());
    connect(&mut a, &mut b);
    let snapshot: Vec<u8> = (0..5_000_000u32).map(|i| (i % 251) as u8).collect();
    a.send(2, Lane::Snapshot, &snapshot);
    run_until(&mut [&mut a, &mut b], |ends| !ends[1].received().is_empty());
    assert!(b.received()[0] == snapshot);
    assert!(a.events.contains(&TransportEvent::SnapshotSent { to: 2, delivered: true }));
}

#[test]
fn a_stopped_member_is_reported_down_and_reconnected_after_its_restart() {
    let dir = create_ca(&[1, 2]);
    let (mut a, mut b) = pair(dir.path());
    connect(&mut a, &mut b);
    let (address_a, address_b) = (
        a.transport.incoming.handshakes.local_address().unwrap(),
        b.transport.incoming.handshakes.local_address().unwrap(),
    );
    drop(b);
    run_until(&mut [&mut a], |ends| ends[0].events.contains(&TransportEvent::Down(2)));
    // The lanes close one after the other, and one that is still up would accept the snapshot.
    run_until(&mut [&mut a], |ends| {
        let mut lanes = ends[0].transport.outgoing.values();
        lanes.all(|lane| !matches!(lane.state, OutgoingState::Up { .. }))
    });

    a.events.clear();
    a.send(2, Lane::Snapshot, b"into the void");
    a.turn();
    assert!(a.events.contains(&TransportEvent::SnapshotSent { to: 2, delivered: false }));

    let mut b = Member::new(2, address_b, &[(1, address_a)], dir.path());
    connect(&mut a, &mut b);
    a.send(2, Lane::Append, b"welcome back");
    run_until(&mut [&mut a, &mut b], |ends| !ends[1].received().is_empty());
    assert_eq!(b.received(), [b"welcome back"]);
}

#[test]
fn a_member_with_a_foreign_certificate_is_refused_and_counted_on_both_sides() {
    let (ours, theirs) = (create_ca(&[1, 2]), create_ca(&[1, 2]));
    let (a, b) = (free_address(), free_address());
    let mut honest = Member::new(1, a, &[(2, b)], ours.path());
    let mut foreign = Member::new(2, b, &[(1, a)], theirs.path());
    run_until(&mut [&mut honest, &mut foreign], |ends| {
        let refusals = ends[0].transport.refusals();
        // The accepting side learns that its own certificate was rejected. The connecting side
        // finds the remote certificate foreign.
        refusals.count(Refusal::ForeignCertificate) > 0
            && ends[1].transport.refusals().count(Refusal::ForeignCertificate) > 0
    });
    assert!(!honest.transport.connected(2));
    assert!(!foreign.transport.connected(1));
    assert!(honest.received().is_empty() && foreign.received().is_empty());
}

#[test]
fn cluster_transport_refuses_a_member_that_claims_to_be_another() {
    let dir = create_ca(&[1, 2, 3]);
    let (a, b) = (free_address(), free_address());
    let mut one = Member::new(1, a, &[(2, b), (3, free_address())], dir.path());
    // Member 3 listens at the address of member 2.
    let mut three = Member::new(3, b, &[(1, a)], dir.path());
    run_until(&mut [&mut one, &mut three], |ends| {
        ends[0].transport.refusals().count(Refusal::WrongMember) > 0
    });
    assert!(!one.transport.connected(2));
}

#[test]
fn a_non_tls_client_is_refused_and_members_still_connect() {
    let dir = create_ca(&[1, 2]);
    let (mut a, mut b) = pair(dir.path());
    let address = a.transport.incoming.handshakes.local_address().unwrap();
    let mut client = StdStream::connect(address).unwrap();
    client.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    run_until(&mut [&mut a], |ends| ends[0].transport.refusals().count(Refusal::TlsMalformed) > 0);
    client.read_to_end(&mut Vec::new()).ok();
    connect(&mut a, &mut b);
}

#[test]
fn an_authenticated_client_that_sends_no_greeting_is_closed_at_its_deadline() {
    let dir = create_ca(&[1, 2]);
    let (mut a, _) = pair(dir.path());
    let mut silent =
        connect_from_other_address(1, a.transport.incoming.handshakes.local_address().unwrap());
    let client = credentials(dir.path(), 2).client();
    let mut tls = ClientConnection::new(client, expected_name(1).unwrap()).unwrap();
    tls.complete_io(&mut silent).unwrap();
    run_until(&mut [&mut a], |ends| ends[0].transport.incoming.poll_timeout().is_some());
    let later = clock::now().plus_ms(GREETING_TIMEOUT_MS + 1);
    assert!(a.transport.poll_timeout().unwrap() <= later);
    a.transport.handle_timeout(later);
    assert_eq!(a.transport.refusals().count(Refusal::GreetingLate), 1);
    assert_eq!(a.transport.incoming.poll_timeout(), None);
}

#[test]
fn heartbeat_is_duplicated_on_the_raft_append_connection_unless_that_is_busy() {
    let dir = create_ca(&[1, 2]);
    let (mut a, mut b) = pair(dir.path());
    connect(&mut a, &mut b);
    a.send(2, Lane::Heartbeat, b"first");
    run_until(&mut [&mut a, &mut b], |ends| ends[1].received() == [b"first", b"first"]);

    // Send appends that nobody reads, until they back up in the queue.
    for _ in 0..64 {
        a.send(2, Lane::Append, &vec![0; 512 * 1024]);
    }
    a.send(2, Lane::Heartbeat, b"alone");
    a.send(2, Lane::Append, b"end");
    run_until(&mut [&mut a, &mut b], |ends| ends[1].received().contains(&&b"end"[..]));
    let copies = b.received().into_iter().filter(|message| *message == b"alone").count();
    assert_eq!(copies, 1);
}

#[test]
fn cluster_transport_drops_a_duplicate_message_only_directly_after_the_original() {
    let dir = create_ca(&[1, 2]);
    let (mut a, _) = pair(dir.path());
    let message = |(from, text): (u64, &str)| TransportEvent::Message { from, bytes: text.into() };
    let came = [(2, "beat"), (2, "beat"), (3, "beat"), (2, "beat"), (2, "other")];
    a.transport.events = came.map(message).into();
    let taken: Vec<_> = std::iter::from_fn(|| a.transport.poll_event_once()).collect();
    assert_eq!(taken, [(2, "beat"), (3, "beat"), (2, "beat"), (2, "other")].map(message));
}

#[test]
fn full_send_queue_of_a_member_connection_drops_its_oldest_messages() {
    let dir = create_ca(&[1, 2]);
    let (mut a, mut b) = pair(dir.path());
    connect(&mut a, &mut b);
    // Send more than the socket buffers and the queue can hold, while nobody reads.
    let big = vec![0u8; 512 * 1024];
    let mut sent = 0u32;
    while a.transport.dropped_messages == 0 {
        a.send(2, Lane::Append, &[&sent.to_be_bytes()[..], &big].concat());
        sent += 1;
        assert!(sent < 10_000);
    }
    run_until(&mut [&mut a, &mut b], |ends| {
        ends[1].received().last().is_some_and(|m| m[..4] == (sent - 1).to_be_bytes())
    });
    let numbers: Vec<[u8; 4]> =
        b.received().iter().map(|message| message[..4].try_into().unwrap()).collect();
    assert!(numbers.is_sorted());
    assert_eq!(numbers.len() as u64 + a.transport.dropped_messages, u64::from(sent));
}

#[test]
fn cluster_transport_connects_to_an_added_member_and_refuses_a_removed_member() {
    let dir = create_ca(&[1, 2, 3]);
    let (mut a, mut b) = pair(dir.path());
    connect(&mut a, &mut b);
    let (at_a, at_b) = (
        a.transport.incoming.handshakes.local_address().unwrap(),
        b.transport.incoming.handshakes.local_address().unwrap(),
    );
    let at_c = free_address();
    let mut c = Member::new(3, at_c, &[(1, at_a), (2, at_b)], dir.path());
    // Member 1 does not know member 3 yet, but accepts its certificate.
    run_until(&mut [&mut a, &mut b, &mut c], |ends| ends[2].transport.connected(1));
    let both = |other: u64, address| candidates(&[(other, address), (3, at_c)]);
    a.transport.set_members(both(2, at_b), BTreeSet::new());
    b.transport.set_members(both(1, at_a), BTreeSet::new());
    run_until(&mut [&mut a, &mut b, &mut c], |ends| {
        ends[0].transport.connected(3) && ends[1].transport.connected(3)
    });
    assert!(a.transport.connected(2), "the connection before goes on");
    a.transport.set_members(candidates(&[(2, at_b)]), [3].into_iter().collect());
    run_until(&mut [&mut a, &mut b, &mut c], |ends| {
        ends[0].transport.refusals().count(Refusal::RetiredMember) > 0
            && ends[2].events.contains(&TransportEvent::Removed)
    });
    assert!(!a.transport.connected(3) && a.transport.connected(2));
}

#[test]
fn member_addresses_are_tried_in_turn_and_a_working_connection_is_kept() {
    let dir = create_ca(&[1, 2, 3]);
    let [at_a, at_b, at_c, nobody] = [(); 4].map(|()| free_address());
    // Another member has taken over one of the stale addresses.
    let mut a = Member::new(1, at_a, &[(2, nobody), (2, at_c), (2, at_b)], dir.path());
    let mut b = Member::new(2, at_b, &[(1, at_a)], dir.path());
    let _c = Member::new(3, at_c, &[], dir.path());
    connect(&mut a, &mut b);
    assert_eq!(a.transport.address_of(2), Some(at_b));
    a.transport.set_members(candidates(&[(2, at_b), (2, nobody)]), BTreeSet::new());
    assert!(a.transport.connected(2));
    a.transport.set_members(candidates(&[(2, nobody), (2, at_b)]), BTreeSet::new());
    assert_eq!((a.transport.connected(2), a.transport.address_of(2)), (false, Some(nobody)));
    connect(&mut a, &mut b);
}

#[test]
fn path_probe_is_answered_without_a_refusal_and_a_frozen_member_gives_no_verdict() {
    let dir = create_ca(&[2]);
    let (address, poll) = (free_address(), Poll::new().unwrap());
    let member = Member::new(2, address, &[], dir.path());
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let verdict = |address, step_ms| {
        let mut now = Nanos::ZERO;
        let mut probe = path_probe::PathProbe::start(now, address, poll.registry(), Token(0))?;
        loop {
            now = now.plus_ms(step_ms);
            if let Some(verdict) = probe.advance(now, poll.registry())? {
                return io::Result::Ok(verdict);
            }
            std::thread::yield_now();
        }
    };
    assert_eq!(verdict(address, 0).unwrap(), Segments::Full);
    assert_eq!(member.transport.refusals().iter().map(|(_, count)| count).sum::<u64>(), 0);
    let error = verdict(frozen.local_addr().unwrap(), 10).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
}

#[test]
fn lost_handshake_reply_selects_small_segments_although_the_probe_passes() {
    let dir = create_ca(&[1]);
    let mute = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut a = Member::new(1, free_address(), &[(2, mute.local_addr().unwrap())], dir.path());
    // This listener answers a probe by closing, and never answers a handshake.
    std::thread::spawn(move || {
        while let Ok((mut stream, _)) = mute.accept() {
            std::thread::spawn(move || io::copy(&mut stream, &mut io::sink()));
        }
    });
    run_until(&mut [&mut a], |ends| ends[0].transport.paths[&2].is_answering);
    a.transport.handle_timeout(clock::now().plus_ms(GREETING_TIMEOUT_MS));
    assert_eq!(a.transport.paths[&2].segments(), Segments::Small);

    // A later probe passes as well, and changes nothing.
    let path = a.transport.paths.get_mut(&2).unwrap();
    path.is_answering = false;
    for outgoing in a.transport.outgoing.values_mut() {
        outgoing.state = OutgoingState::Waiting { until: Nanos::ZERO };
    }
    run_until(&mut [&mut a], |ends| ends[0].transport.paths[&2].is_answering);
    assert_eq!(a.transport.paths[&2].segments(), Segments::Small);
}

#[test]
fn second_link_is_reported_and_retried_while_its_port_is_taken() {
    let dir = create_ca(&[1]);
    let (poll, occupant) = (Poll::new().unwrap(), std::net::TcpListener::bind("127.0.0.1:0"));
    let second = occupant.as_ref().unwrap().local_addr().unwrap();
    let open = |second| {
        let (keys, registry) = (credentials(dir.path(), 1), poll.registry().try_clone().unwrap());
        RedundantTransport::new(1, free_address(), second, keys, registry, FIRST_TOKEN).unwrap()
    };
    let (one, two) = (free_address(), free_address());
    let links = [candidates(&[(2, one)]), candidates(&[(2, two)])];
    let mut transport = open(Some(second));
    transport.set_members(links.clone(), BTreeSet::new());
    transport.handle_timeout(Nanos::ZERO);
    assert!(matches!(transport.faults()[..], [LinkFault::CannotListen { .. }]));
    drop(occupant);
    transport.handle_timeout(Nanos::from_secs(1));
    assert_eq!(transport.faults(), []);
    assert_eq!(transport.current_addresses()[&2], [one, two]);
    let mut single = open(None);
    single.set_members(links, BTreeSet::new());
    assert_eq!(single.faults(), [LinkFault::NoSecondAddress { member: 1 }]);
}

#[test]
fn ca_rotation_keeps_all_member_connections_up() {
    let (old, new) = (create_ca(&[1, 2]), tempfile::tempdir().unwrap());
    pki::init_successor(new.path(), "test", &[1, 2], old.path()).unwrap();
    let (mut a, mut b) = pair(old.path());
    connect(&mut a, &mut b);
    (a.events, b.events) = (Vec::new(), Vec::new());
    let files = |member: u64| {
        // Each member has files of its own.
        let own = tempfile::tempdir().unwrap();
        let names = [format!("member-{member}.pem"), format!("member-{member}.key")];
        let [certificate, key] = names.map(|name| {
            std::fs::copy(old.path().join(&name), own.path().join(&name)).unwrap();
            own.path().join(name)
        });
        let ca = own.path().join("ca.pem");
        std::fs::copy(old.path().join("ca.pem"), &ca).unwrap();
        (pki::CredentialFiles { ca, certificate, key }, own)
    };
    let load =
        |it: &pki::CredentialFiles| Credentials::load(&it.ca, &it.certificate, &it.key).unwrap();
    let ((of_a, _a), (of_b, _b)) = (files(1), files(2));
    let previous = |end: &Member| end.transport.members_with_previous_ca().count();
    let settled = |end: &Member| end.transport.outgoing.len() == LANES.len() + MarksLane::ALL.len();

    of_a.begin_rotation(new.path(), "member-1").unwrap();
    a.transport.set_credentials(load(&of_a));
    run_until(&mut [&mut a, &mut b], |ends| settled(ends[0]));
    assert_eq!(
        (previous(&a), previous(&b)),
        (1, 0),
        "the other member still has its previous certificate"
    );

    of_b.begin_rotation(new.path(), "member-2").unwrap();
    b.transport.set_credentials(load(&of_b));
    run_until(&mut [&mut a, &mut b], |ends| {
        ends.iter().all(|end| settled(end) && previous(end) == 0)
    });

    // The members stop trusting the old CA, one after the other.
    for (end, files) in [(0, &of_a), (1, &of_b)] {
        files.finish_rotation().unwrap();
        let ends = &mut [&mut a, &mut b];
        ends[end].transport.set_credentials(load(files));
        run_until(ends, |ends| ends.iter().all(|end| settled(end)));
    }
    a.send(2, Lane::Append, b"after all");
    run_until(&mut [&mut a, &mut b], |ends| ends[1].received() == [b"after all"]);
    for end in [&a, &b] {
        assert!(!end.events.iter().any(|event| matches!(event, TransportEvent::Down(_))));
        assert_eq!(end.transport.refusals().iter().count(), 0);
    }
    // A member without a certificate from the new CA is refused.
    let mut left = Member::new(
        1,
        free_address(),
        &[(2, b.transport.incoming.handshakes.local_address().unwrap())],
        old.path(),
    );
    run_until(&mut [&mut left, &mut b], |ends| {
        ends[0].transport.refusals().count(Refusal::ForeignCertificate) > 0
    });
}

/// Connects from the loopback address 127.0.1.`host`, which no member has.
pub(super) fn connect_from_other_address(host: u8, to: SocketAddr) -> StdStream {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 1, host], 0)).into()).unwrap();
    socket.connect(&to.into()).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(TIMEOUT_MS))).unwrap();
    socket.into()
}

#[test]
fn tls_handshakes_complete_without_the_controller_thread() {
    let dir = create_ca(&[1, 2]);
    let (a, mut b) = pair(dir.path());
    run_until(&mut [&mut b], |ends| ends[0].transport.connected(1));
    drop(a);
}

#[test]
fn a_member_connects_while_many_addresses_fill_the_table_of_handshakes() {
    let dir = create_ca(&[1, 2]);
    let (mut a, mut b) = pair(dir.path());
    let address = a.transport.incoming.handshakes.local_address().unwrap();
    let _silent: Vec<_> = (1..=100).map(|host| connect_from_other_address(host, address)).collect();
    connect(&mut a, &mut b);
    // The member did not have to wait until the silent connections timed out.
    assert_eq!(a.transport.refusals().count(Refusal::GreetingLate), 0);
    assert!(a.transport.refusals().count(Refusal::TooManyUnauthenticated) > 0);
}

#[test]
fn member_of_another_shard_is_refused_despite_its_valid_certificate() {
    let dir = create_ca(&[1, 2]);
    let (mut a, mut b) = pair(dir.path());
    a.transport.shard = 1;
    run_until(&mut [&mut a, &mut b], |ends| {
        ends.iter().all(|end| end.transport.refusals().count(Refusal::WrongShard) > 0)
    });
    let (mut a, mut b) = pair(dir.path());
    (a.transport.shard, b.transport.shard) = (1, 1);
    connect(&mut a, &mut b);
    a.send(2, Lane::Append, b"entry");
    run_until(&mut [&mut a, &mut b], |ends| !ends[1].received().is_empty());
}
