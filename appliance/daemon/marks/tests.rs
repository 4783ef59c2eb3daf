use super::*;
use crate::common::pki::{self, Credentials};
use crate::common::transport::{LaneFault, MarksLane, RedundantTransport, Refusal};
use holdfast_cluster::Configuration;
use holdfast_ipsec::SaId;
use holdfast_marks::{Marks, View};
use std::io::Read;
use std::net::TcpListener;

/// A timeout that only a failing test reaches, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A member with two links. Its process has the same number as the member.
struct Member {
    poll: Poll,
    transport: RedundantTransport,
    lent: Vec<LentChannel>,
    thread: MarksThread,
}

impl Member {
    /// Passes the connections of one link to the thread. The other link stays silent.
    fn use_link(&mut self, link: u32) {
        for lent in self.lent.extract_if(.., |it| it.link == link) {
            self.thread.use_channel(lent).unwrap();
        }
    }

    fn order_and_expect(&self, order: Order, expected: &Report) {
        self.thread.order(order).unwrap();
        let deadline = std::time::Instant::now() + TIMEOUT;
        while self.thread.reports.recv_deadline(deadline).unwrap().1 != *expected {}
    }
}

fn run_transports_until(members: &mut [Member; 2], done: impl Fn(&[Member; 2]) -> bool) {
    let (start, mut events) = (std::time::Instant::now(), Events::with_capacity(EVENTS_MAX));
    while !done(members) {
        for Member { poll, transport, lent, .. } in &mut *members {
            poll.poll(&mut events, Some(Duration::from_millis(1))).unwrap();
            events.iter().for_each(|event| transport.handle_event(clock::now(), event.token()));
            transport.handle_timeout(clock::now());
            transport.check_lanes(clock::now());
            lent.extend(transport.poll_lent());
        }
        assert!(start.elapsed() < TIMEOUT);
    }
}

fn connected_pair() -> [Member; 2] {
    let dir = tempfile::tempdir().unwrap();
    pki::init(dir.path(), "test", &[1, 2]).unwrap();
    let listeners = [(); 4].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [a, b, c, d] = listeners.map(|it| it.local_addr().unwrap());
    let mut members = [(1, [a, b], [c, d]), (2, [c, d], [a, b])].map(|(id, own, other)| {
        let [certificate, key] =
            ["pem", "key"].map(|it| dir.path().join(format!("member-{id}.{it}")));
        let keys = Credentials::load(&dir.path().join("ca.pem"), &certificate, &key).unwrap();
        let poll = Poll::new().unwrap();
        let registry = poll.registry().try_clone().unwrap();
        let mut transport =
            RedundantTransport::new(id, own[0], Some(own[1]), keys, registry, 0).unwrap();
        transport.set_members(other.map(|it| [(3 - id, vec![it])].into()), [].into());
        let replicator = Replicator::new(MemberId(id), id, Vec::new());
        let thread = MarksThread::start(MarksPoll::new().unwrap(), replicator, Vec::new(), || {});
        Member { poll, transport, lent: Vec::new(), thread: thread.unwrap() }
    });
    run_transports_until(&mut members, |all| all.iter().all(|it| it.lent.len() == 8));
    members
}

fn view() -> View {
    View {
        configuration: Configuration::of_voters([1, 2].map(MemberId)),
        registered: [1, 2].map(|id| (MemberId(id), id)).into(),
    }
}

#[test]
fn a_large_table_of_marks_reaches_the_successor_on_either_link_while_the_controllers_stall() {
    // The message is longer than the limits of one read and one write.
    let marks: Marks = (1..=100_000).map(|sa| (SaId(sa), sa << 40)).collect();
    for link in [1, 2] {
        let [mut first, mut second] = connected_pair();
        for member in [&mut first, &mut second] {
            member.use_link(link);
            member.thread.order(Order::View(view())).unwrap();
        }
        first.thread.order(Order::Inherit(marks.clone())).unwrap();
        for (leader, term, other) in [(&first, 1, 2), (&second, 2, 1)] {
            leader.order_and_expect(Order::Read(term), &Report::Answered(MemberId(other), other));
            leader.order_and_expect(Order::Lead, &Report::Adopted(marks.clone()));
            leader.order_and_expect(Order::Flush(1), &Report::Flushed(1));
        }
    }
}

#[test]
fn malformed_message_about_marks_closes_its_connection_and_is_counted() {
    let mut members = connected_pair();
    members[1].use_link(1);
    let lent = members[0].lent.iter_mut().find(|it| it.is_outgoing && it.link == 1).unwrap();
    lent.channel.enqueue(b"M".to_vec());
    lent.channel.flush_all().unwrap();
    run_transports_until(&mut members, |[_, Member { transport, .. }]| {
        transport.refusals().eq([(Refusal::MessageMalformed, 1)])
            && transport.lane_faults() == [LaneFault::Marks { member: 1, link: 1 }]
    });
}

/// Takes the connections that `fits` accepts, for use without a thread.
fn connections_of(member: &mut Member, fits: impl Fn(&LentChannel) -> bool) -> (Poll, Connections) {
    let (poll, mut connections) = (Poll::new().unwrap(), Connections::default());
    for lent in member.lent.extract_if(.., |it| fits(it)) {
        connections.add(poll.registry(), lent);
    }
    (poll, connections)
}

/// Reads what has arrived, and returns the next message.
fn turn((poll, connections): &mut (Poll, Connections)) -> Option<connections::Received> {
    let mut events = Events::with_capacity(EVENTS_MAX);
    poll.poll(&mut events, Some(Duration::from_millis(1))).unwrap();
    events.iter().for_each(|event| connections.note(event));
    connections.read();
    connections.flush();
    connections.next_message()
}

#[test]
fn repeated_marks_and_their_reply_pass_while_the_main_lane_stalls_in_both_directions() {
    let mut members = connected_pair();
    let is_used = |it: &LentChannel| it.is_outgoing || it.lane == MarksLane::Spare;
    let [mut first, mut second] = members.each_mut().map(|it| connections_of(it, is_used));
    first.1.send(MemberId(2), None, b"stalled".into());
    first.1.repeat(MemberId(2), b"overdue".into());

    let start = std::time::Instant::now();
    while turn(&mut first).is_none() {
        if let Some(request) = turn(&mut second) {
            assert_eq!(request.bytes, b"overdue");
            second.1.send(request.from, Some(request.route), b"reply".into());
        }
        assert!(start.elapsed() < TIMEOUT);
    }
}

#[test]
fn marks_use_the_spare_lane_while_the_main_lane_is_down() {
    let mut members = connected_pair();
    for member in &mut members {
        member.lent.retain(|it| it.lane == MarksLane::Spare);
        member.use_link(1);
        member.thread.order(Order::View(view())).unwrap();
    }
    members[0].order_and_expect(Order::Read(1), &Report::Answered(MemberId(2), 2));
}

#[test]
fn idle_marks_connections_stay_open_only_while_keepalives_arrive() {
    let [mut first, mut second] = connected_pair();
    let mut sender = connections_of(&mut first, |it| it.is_outgoing);
    let mut receiver = connections_of(&mut second, |it| !it.is_outgoing);
    let closed_at = (0..20).find(|second| {
        let now = Nanos::from_secs(*second);
        if *second <= 10 {
            sender.1.handle_timeout(now);
        }
        receiver.1.handle_timeout(now);
        assert!(turn(&mut receiver).is_none(), "a keepalive is not a message");
        receiver.1.poll_timeout().is_none()
    });
    assert!(closed_at >= Some(15), "{closed_at:?}");
}

#[test]
fn thread_of_an_idle_follower_wakes_for_its_keepalives() {
    let [mut first, mut second] = connected_pair();
    first.lent.retain(|it| it.is_outgoing);
    first.use_link(1);

    let lent = second.lent.iter_mut().find(|it| !it.is_outgoing && it.link == 1).unwrap();
    let socket = socket2::SockRef::from(&*lent.channel.stream_mut());
    socket.set_nonblocking(false).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    for _ in 0..2 {
        assert_ne!((&*socket).read(&mut [0; 1_024]).unwrap(), 0);
    }
}
