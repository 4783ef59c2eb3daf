//! What an owner's replicator tells its controller and its workers, and when.

use holdfast_cluster::{Configuration, MemberId};
use holdfast_datapath::MarkCells;
use holdfast_ipsec::SaId;
use holdfast_marks::{BATCH_INTERVAL_US, Order, Output, Replicator, Report, View};
use holdfast_packet::Nanos;
use std::sync::Arc;

const OWNER: MemberId = MemberId(0);
const STANDBY: MemberId = MemberId(1);
const TERM: u64 = 5;
const SA: SaId = SaId(77);

struct Pair {
    now: Nanos,
    cells: Arc<MarkCells>,
    owner: Replicator,
    standby: Replicator,
    requests: Vec<Vec<u8>>,
    reports: Vec<Report>,
    wakes: usize,
}

fn view(voters: u64) -> Order {
    let configuration = Configuration::of_voters((0..voters).map(MemberId));
    Order::View(View { configuration, registered: [(STANDBY, 1)].into() })
}

impl Pair {
    fn leading(view: Order) -> Self {
        let cells = Arc::new(MarkCells::new(1));
        let owner = Replicator::new(OWNER, 0, vec![Arc::clone(&cells)]);
        let standby = Replicator::new(STANDBY, 1, Vec::new());
        let (now, requests, reports, wakes) = Default::default();
        let mut pair = Self { now, cells, owner, standby, requests, reports, wakes };

        for order in [view, Order::Read(TERM), Order::Lead] {
            pair.order(order);
            pair.answer();
        }
        pair
    }

    fn wait_us(&mut self, us: u64) {
        self.now = self.now.plus_us(us);
        self.owner.advance(self.now);
        while let Some(output) = self.owner.poll_output() {
            match output {
                Output::Send(_, bytes) => self.requests.push(bytes),
                Output::Report(_, report) => self.reports.push(report),
                Output::Wake(_) => self.wakes += 1,
                Output::Repeat(..) => {}
            }
        }
    }

    fn order(&mut self, order: Order) {
        self.owner.handle_order(self.now, order);
        self.wait_us(0);
    }

    /// Lets the standby answer the requests so far.
    fn answer(&mut self) {
        for request in self.requests.drain(..) {
            self.standby.handle_message(self.now, OWNER, &request);
        }
        while let Some(Output::Send(_, reply)) = self.standby.poll_output() {
            self.owner.handle_message(self.now, STANDBY, &reply);
        }
        self.wait_us(0);
    }

    /// Queues a packet, waits for its batch, and returns its ticket.
    fn receive(&mut self, mark: u64) -> u64 {
        let ticket = self.cells.queue_packet(0, SA, mark);
        self.wait_us(BATCH_INTERVAL_US);
        ticket
    }

    fn passes(&self, ticket: u64) -> bool {
        self.cells.is_released(TERM, ticket)
    }

    fn count(&self, report: &Report) -> usize {
        self.reports.iter().filter(|it| *it == report).count()
    }
}

#[test]
fn gate_is_open_only_while_the_owner_is_the_only_voter() {
    let mut pair = Pair::leading(view(1));
    assert_eq!(pair.owner.mark_count(), 0);
    let next = pair.receive(1) + 1;
    assert!(pair.passes(next));
    assert_eq!((pair.wakes, pair.owner.mark_count()), (1, 1));

    pair.order(view(2));
    assert!(!pair.passes(next));
    pair.order(view(1));
    assert!(pair.passes(next));

    pair.cells.queue_packet(0, SA, 2);
    pair.order(Order::Follow);
    assert!(!pair.passes(next));
    assert_eq!((pair.owner.mark(SA), pair.owner.poll_timeout()), (2, None));
}

#[test]
fn packet_waits_until_the_process_that_holds_its_mark_is_registered() {
    let configuration = Configuration::of_voters([OWNER, STANDBY]);
    let previous_process = [(STANDBY, 0)].into();
    let outdated = View { configuration, registered: previous_process };
    let mut pair = Pair::leading(Order::View(outdated));

    let ticket = pair.receive(1);
    (0..2).for_each(|_| pair.answer());
    assert_eq!((pair.standby.mark(SA), pair.passes(ticket)), (1, false));

    pair.order(view(2));
    assert!(pair.passes(ticket));
}

#[test]
fn flush_is_reported_only_after_its_own_batch_and_wakes_no_worker() {
    let mut pair = Pair::leading(view(2));
    pair.receive(1);
    pair.owner.handle_order(pair.now, Order::Flush(8));

    for flushes in [0, 1] {
        pair.answer();
        assert_eq!((pair.count(&Report::Flushed(8)), pair.wakes), (flushes, 1));
    }
}

#[test]
fn owner_is_due_soon_only_for_packets_or_unanswered_requests() {
    let mut pair = Pair::leading(view(2));
    assert_eq!(pair.owner.poll_timeout(), Some(Nanos::from_ms(100)));

    pair.cells.queue_packet(0, SA, 1);
    assert_eq!(pair.owner.poll_timeout(), Some(pair.now.plus_us(BATCH_INTERVAL_US)));

    pair.wait_us(BATCH_INTERVAL_US);
    assert_eq!(pair.owner.poll_timeout(), Some(pair.now.plus_ms(2)));

    pair.owner.handle_connected(pair.now, STANDBY);
    assert_eq!(pair.owner.poll_timeout(), Some(Nanos::ZERO));
}

#[test]
fn new_member_gets_one_probe_and_is_reported_once_it_has_the_table() {
    let mut pair = Pair::leading(view(1));
    pair.order(view(2));
    pair.wait_us(1);
    assert_eq!(pair.requests.len(), 1);
    assert_eq!(pair.owner.poll_timeout(), Some(Nanos::from_ms(2)));

    for reports in [0, 1] {
        pair.answer();
        assert_eq!(pair.count(&Report::Holds(STANDBY, 1)), reports);
    }
}

#[test]
fn silent_member_is_reported_once_and_again_when_it_answers() {
    let mut pair = Pair::leading(view(2));
    pair.receive(1);
    for (us, reports) in [(499_999, 0), (1, 1), (1, 1)] {
        pair.wait_us(us);
        assert_eq!(pair.count(&Report::Silent(STANDBY)), reports);
    }

    pair.answer();
    assert_eq!(pair.count(&Report::Holds(STANDBY, 1)), 2);
}

#[test]
fn average_wait_is_reported_ten_times_a_second_unless_the_gate_is_open() {
    for (voters, expected) in [(2, vec![23_125]), (1, vec![])] {
        let mut pair = Pair::leading(view(voters));
        for mark in 1..=4 {
            pair.receive(mark);
            pair.wait_us(40_000);
            pair.answer();
        }

        let waits = pair.reports.iter().filter_map(|report| match report {
            Report::Progress { wait_us, .. } => Some(*wait_us),
            _ => None,
        });
        assert_eq!(waits.collect::<Vec<_>>(), expected);
    }
}

#[test]
fn changed_marks_are_sampled_every_50_ms() {
    let mut pair = Pair::leading(view(1));
    pair.receive(3);
    for (us, samples) in [(49_000, 0), (500, 1), (500, 1)] {
        pair.wait_us(us);
        assert_eq!(pair.count(&Report::Sample(vec![(SA, 3)])), samples);
    }
}

#[test]
fn inherited_marks_are_adopted_but_no_term_is_led_twice() {
    let mut pair = Pair::leading(view(1));
    pair.order(Order::Inherit(vec![(SA, 9)]));
    for (term, adoptions) in [(TERM, 0), (TERM + 1, 1)] {
        pair.order(Order::Read(term));
        pair.order(Order::Lead);
        assert_eq!(pair.count(&Report::Adopted(vec![(SA, 9)])), adoptions);
    }
}

#[test]
fn leader_reads_each_member_once_and_ignores_other_messages_than_replies_of_its_term() {
    let mut pair = Pair::leading(view(2));
    pair.receive(1);
    pair.reports.clear();
    pair.owner.handle_order(pair.now, Order::Read(TERM + 1));
    pair.answer();

    let probe = [b'M', TERM as u8 + 1, 1, 0];
    pair.owner.handle_message(pair.now, STANDBY, &probe);
    pair.wait_us(0);
    assert_eq!((pair.requests.len(), pair.reports.len()), (1, 0));

    pair.answer();
    assert_eq!((pair.requests.len(), pair.reports), (0, vec![Report::Answered(STANDBY, 1)]));
}
