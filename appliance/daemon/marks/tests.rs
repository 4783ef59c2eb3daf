use super::*;
use crate::common::pki::{self, Credentials};
use crate::common::transport::{RedundantTransport, Refusal};
use holdfast_cluster::Configuration;
use holdfast_ipsec::SaId;
use holdfast_marks::{Marks, View};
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
        transport.open_marks_lane();
        transport.set_members(other.map(|it| [(3 - id, vec![it])].into()), [].into());
        let replicator = Replicator::new(MemberId(id), id, Vec::new());
        let thread = MarksThread::start(MarksPoll::new().unwrap(), replicator, Vec::new(), || {});
        Member { poll, transport, lent: Vec::new(), thread: thread.unwrap() }
    });
    run_transports_until(&mut members, |all| all.iter().all(|it| it.lent.len() == 4));
    members
}

#[test]
fn a_large_table_of_marks_reaches_the_successor_on_either_link_while_the_controllers_stall() {
    let view = View {
        configuration: Configuration::of_voters([1, 2].map(MemberId)),
        registered: [1, 2].map(|id| (MemberId(id), id)).into(),
        needs_horizons: false,
    };
    // The message is longer than the limits of one read and one write.
    let marks: Marks = (1..=100_000).map(|sa| (SaId(sa), sa << 40)).collect();
    for link in [1, 2] {
        let [mut first, mut second] = connected_pair();
        for member in [&mut first, &mut second] {
            member.use_link(link);
            member.thread.order(Order::View(view.clone())).unwrap();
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
            && transport.failed_marks_lanes().eq([(1, 1)])
    });
}
