//! The repetition of overdue marks on the spare connection, and the report of the longest wait.

use holdfast_cluster::{Configuration, MemberId};
use holdfast_datapath::MarkCells;
use holdfast_ipsec::SaId;
use holdfast_marks::{Order, Output, Replicator, Report, View};
use holdfast_packet::Nanos;
use std::collections::VecDeque;
use std::sync::Arc;

const OWNER: MemberId = MemberId(0);
const ROUND_TRIP_MS: u64 = 10;
/// One and a half round trips, and 5 ms.
const OVERDUE_MS: u64 = 20;

/// An owner and the followers 1 and 2, which advance in steps of 1 ms.
struct Cluster {
    now: Nanos,
    cells: Arc<MarkCells>,
    members: [Replicator; 3],
    /// The followers whose main connections work, and those whose spare connections work.
    main: &'static [u64],
    spare: &'static [u64],
    /// The requests that the other main connections have not delivered.
    stalled: Vec<(MemberId, Vec<u8>)>,
    round_trip_ms: u64,
    replies: VecDeque<(Nanos, MemberId, Vec<u8>)>,
    /// The time and the length of each request on the spare connection to follower 1.
    repeats: Vec<(Nanos, usize)>,
    longest_us: u64,
}

impl Cluster {
    /// Returns a cluster that is between two idle batches.
    fn new() -> Self {
        let (ids, cells) = ([0, 1, 2].map(MemberId), Arc::new(MarkCells::new(1)));
        let view = View {
            configuration: Configuration::of_voters(ids),
            registered: ids.map(|id| (id, id.0)).into(),
        };
        let workers = |id| Vec::from_iter((id == OWNER).then(|| Arc::clone(&cells)));
        let members = ids.map(|id| Replicator::new(id, id.0, workers(id)));
        let mut cluster = Self {
            now: Nanos::ZERO,
            cells,
            members,
            main: &[1, 2],
            spare: &[1],
            stalled: Vec::new(),
            round_trip_ms: ROUND_TRIP_MS,
            replies: VecDeque::new(),
            repeats: Vec::new(),
            longest_us: 0,
        };
        for order in [Order::View(view), Order::Read(1), Order::Lead] {
            cluster.members[0].handle_order(cluster.now, order);
            cluster.run(150);
        }
        cluster
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now = self.now.plus_ms(1);
            while let Some((_, from, bytes)) = self.replies.pop_front_if(|it| it.0 <= self.now) {
                assert!(self.members[0].handle_message(self.now, from, &bytes));
            }
            self.run_owner();
        }
    }

    fn run_owner(&mut self) {
        let due = self.members[0].poll_timeout();
        self.members[0].advance(self.now);
        while let Some(output) = self.members[0].poll_output() {
            match output {
                Output::Send(to, bytes) if self.main.contains(&to.0) => self.deliver(to, &bytes),
                Output::Send(to, bytes) => self.stalled.push((to, bytes)),
                Output::Repeat(to, bytes) => {
                    assert!(due.is_some_and(|due| due <= self.now), "no timer for a repeat");
                    self.repeats.extend((to.0 == 1).then_some((self.now, bytes.len())));
                    if self.spare.contains(&to.0) {
                        self.deliver(to, &bytes);
                    }
                }
                Output::Report(_, Report::Progress { longest_us, .. }) => {
                    self.longest_us = longest_us;
                }
                _ => {}
            }
        }
    }

    fn deliver(&mut self, to: MemberId, bytes: &[u8]) {
        let follower = &mut self.members[to.0 as usize];
        assert!(follower.handle_message(self.now, OWNER, bytes));
        while let Some(Output::Send(_, reply)) = follower.poll_output() {
            self.replies.push_back((self.now.plus_ms(self.round_trip_ms), to, reply));
        }
    }

    /// Receives a packet, and returns its wait in milliseconds, unless that exceeds a second.
    fn wait_of_a_packet(&mut self) -> Option<u64> {
        let ticket = self.cells.queue_packet(0, SaId(1), self.now.ms());
        (0..1_000).find(|_| {
            self.run(1);
            self.cells.is_released(1, ticket)
        })
    }
}

#[test]
fn overdue_marks_pass_on_the_spare_connection_until_the_main_connection_recovers() {
    let mut cluster = Cluster::new();
    cluster.main = &[];
    for _ in 0..3 {
        assert_eq!(cluster.wait_of_a_packet(), Some(OVERDUE_MS + ROUND_TRIP_MS));
    }

    cluster.main = &[1];
    cluster.repeats.clear();
    assert_eq!(cluster.wait_of_a_packet(), Some(ROUND_TRIP_MS));
    assert_eq!(cluster.repeats, []);
}

#[test]
fn increments_on_the_main_connection_still_apply_after_a_repeat_has_overtaken_them() {
    let mut cluster = Cluster::new();
    cluster.wait_of_a_packet();
    cluster.main = &[];

    let mut repeated_mark = 0;
    while cluster.repeats.first().is_none_or(|(at, _)| cluster.now < at.plus_ms(ROUND_TRIP_MS - 1))
    {
        cluster.cells.queue_packet(0, SaId(1), cluster.now.ms());
        cluster.run(1);
        repeated_mark = cluster.members[1].mark(SaId(1));
    }

    std::mem::take(&mut cluster.stalled).iter().for_each(|(to, bytes)| cluster.deliver(*to, bytes));
    assert!(cluster.members[1].mark(SaId(1)) > repeated_mark);
}

#[test]
fn marks_are_not_repeated_while_another_follower_completes_the_majority() {
    let mut cluster = Cluster::new();
    cluster.main = &[2];
    for _ in 0..10 {
        assert_eq!(cluster.wait_of_a_packet(), Some(ROUND_TRIP_MS));
    }
    assert_eq!(cluster.repeats, []);
}

#[test]
fn marks_stop_being_overdue_once_a_longer_round_trip_is_measured() {
    let mut cluster = Cluster::new();
    cluster.round_trip_ms = 40;
    let is_repeated = [(); 7].map(|()| {
        assert_eq!(cluster.wait_of_a_packet(), Some(40));
        let is_repeated = !cluster.repeats.is_empty();
        cluster.run(50);
        cluster.repeats.clear();
        is_repeated
    });
    assert_eq!(is_repeated, [true, true, true, true, true, false, false]);
}

#[test]
fn stopped_follower_gets_the_overdue_marks_once_and_then_probes_until_it_counts_as_silent() {
    let mut cluster = Cluster::new();
    (cluster.main, cluster.spare) = (&[], &[]);
    let start = cluster.now.plus_ms(1);
    assert_eq!(cluster.wait_of_a_packet(), None);

    let (times, lengths): (Vec<_>, Vec<_>) =
        cluster.repeats.iter().map(|(at, length)| (at.ms_since(start), *length)).unzip();
    assert_eq!(times, [OVERDUE_MS, 25, 32, 40, 50, 63, 79, 99, 124, 155, 194, 243, 304, 380, 475]);
    assert!(lengths[0] > 4 && lengths[1..].iter().all(|length| *length == 4), "{lengths:?}");
}

#[test]
fn longest_wait_is_reported_for_one_to_two_minutes() {
    let mut cluster = Cluster::new();
    cluster.main = &[];
    cluster.wait_of_a_packet();
    cluster.main = &[1, 2];

    cluster.run(119_000);
    assert_eq!(cluster.longest_us, (OVERDUE_MS + ROUND_TRIP_MS) * 1_000);
    cluster.run(1_000);
    assert_eq!(cluster.longest_us, ROUND_TRIP_MS * 1_000);
}
