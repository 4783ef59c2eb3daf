//! Stored samples of each kind of message, which members of every release must write and read alike.

use holdfast_cluster::{Configuration, MemberId};
use holdfast_datapath::MarkCells;
use holdfast_ipsec::SaId;
use holdfast_marks::{MESSAGE_BYTES_MAX, Order, Output, Replicator, View, is_message};
use holdfast_packet::Nanos;
use std::sync::Arc;

const OWNER: MemberId = MemberId(1);
const STANDBY: MemberId = MemberId(2);
const STANDBY_PROCESS: u64 = 300;
const SAS: [SaId; 2] = [SaId(5), SaId(0x1000_0000_0001)];

/// The requests of the owner of term 9, each with the standby's reply.
const EXCHANGES: [[&[u8]; 2]; 4] = [
    // A read of an empty table.
    [b"M\x09\x01\x01\x00\x00", b"M\x09\x01\x03\xac\x02\x00\x00"],
    // An update with two new SAs.
    [
        b"M\x09\x02\x02\xac\x02\x00\x00\x09\x02\x01\x05\x0a\x03\x81\x80\x80\x80\x80\x80\x04\x0b",
        b"M\x09\x02\x03\xac\x02\x09\x02",
    ],
    // An update with a higher mark and a freed slot.
    [
        b"M\x09\x03\x02\xac\x02\x09\x02\x09\x03\x01\x00\x00\x02\x80\x80\x80\x80\x10",
        b"M\x09\x03\x03\xac\x02\x09\x03",
    ],
    // A probe.
    [b"M\x09\x04\x00", b"M\x09\x04\x03\xac\x02\x09\x03"],
];

/// The reads of leaders of term 10 that have the last update, and that lack it.
const READS: [[&[u8]; 2]; 2] = [
    [b"M\x0a\x01\x01\x09\x03", b"M\x0a\x01\x03\xac\x02\x09\x03"],
    [
        b"M\x0a\x01\x01\x09\x02",
        b"M\x0a\x01\x03\xac\x02\x09\x03\x09\x02\x09\x03\x01\x00\x00\x02\x80\x80\x80\x80\x10",
    ],
];

/// The second update as an owner writes it: the higher mark as an increment, and the freed slot.
const LARGE_INCREMENT: &[u8] =
    b"M\x09\x03\x04\xac\x02\x09\x02\x09\x03\x06\x0f\xed\xff\xff\xff\x0f\x01\x00\x00";

/// Another second update: increments of 3 and 200, and a new SA.
const INCREMENTS: &[u8] = b"M\x09\x03\x04\xac\x02\x09\x02\x09\x03\x04\x02\x07\xc0\x01\x05\x06\x01";

fn sent(replicator: &mut Replicator, now: Nanos) -> Vec<Vec<u8>> {
    replicator.advance(now);
    let message = |output| match output {
        Output::Send(_, bytes) => Some(bytes),
        _ => None,
    };
    std::iter::from_fn(|| replicator.poll_output()).filter_map(message).collect()
}

fn view() -> Order {
    let configuration = Configuration::of_voters([OWNER, STANDBY]);
    let registered = [(STANDBY, STANDBY_PROCESS)].into();
    Order::View(View { configuration, registered })
}

#[test]
fn owner_writes_the_stored_requests_and_reads_their_replies() {
    let [read, first, _, probe] = EXCHANGES;
    let (now, cells) = (Nanos::ZERO, Arc::new(MarkCells::new(2)));
    let mut owner = Replicator::new(OWNER, 1, vec![Arc::clone(&cells)]);
    owner.handle_order(now, view());
    cells.queue_packet(0, SAS[0], 10);
    cells.queue_packet(1, SAS[1], 11);

    for (order, [request, reply]) in [(Order::Read(9), read), (Order::Lead, first)] {
        owner.handle_order(now, order);
        assert_eq!(sent(&mut owner, now), [request]);
        assert!(owner.handle_message(now, STANDBY, reply));
    }

    let ticket = cells.queue_packet(1, SAS[1], 1 << 32);
    owner.handle_order(now, Order::Forget(vec![SAS[0]]));
    assert_eq!(sent(&mut owner, now), [LARGE_INCREMENT]);

    let later = now.plus_ms(2);
    assert_eq!(sent(&mut owner, later), [probe[0]]);
    assert!(!cells.is_released(9, ticket));
    assert!(owner.handle_message(later, STANDBY, probe[1]));
    assert!(sent(&mut owner, later).is_empty());
    assert!(cells.is_released(9, ticket));
}

#[test]
fn standby_reads_the_stored_requests_and_writes_their_replies() {
    let mut standby = Replicator::new(STANDBY, STANDBY_PROCESS, Vec::new());
    for [request, reply] in EXCHANGES.into_iter().chain(READS) {
        assert!(is_message(request) && !is_message(&request[1..]));
        assert!(standby.handle_message(Nanos::ZERO, OWNER, request));
        assert_eq!(sent(&mut standby, Nanos::ZERO), [reply]);
    }
    assert_eq!(SAS.map(|sa| standby.mark(sa)), [0, 1 << 32]);
}

#[test]
fn owner_writes_the_stored_increments_and_a_standby_applies_them_once() {
    let (now, cells) = (Nanos::ZERO, Arc::new(MarkCells::new(3)));
    let mut owner = Replicator::new(OWNER, 1, vec![Arc::clone(&cells)]);
    owner.handle_order(now, view());
    cells.queue_packet(0, SAS[0], 10);
    cells.queue_packet(1, SAS[1], 11);
    for (order, [request, reply]) in [Order::Read(9), Order::Lead].into_iter().zip(EXCHANGES) {
        owner.handle_order(now, order);
        assert_eq!(sent(&mut owner, now), [request]);
        assert!(owner.handle_message(now, STANDBY, reply));
    }

    let marks = [(SAS[0], 13), (SAS[1], 211), (SaId(6), 1)];
    for (cell, (sa, mark)) in marks.into_iter().enumerate() {
        cells.queue_packet(cell, sa, mark);
    }
    assert_eq!(sent(&mut owner, now.plus_ms(1)), [INCREMENTS]);

    let mut standby = Replicator::new(STANDBY, STANDBY_PROCESS, Vec::new());
    for update in [EXCHANGES[1][0], INCREMENTS, INCREMENTS] {
        assert!(standby.handle_message(now, OWNER, update));
    }
    assert_eq!(marks.map(|(sa, _)| (sa, standby.mark(sa))), marks);
}

#[test]
fn successor_reads_the_stored_reply_with_a_delta() {
    let (now, [request, reply]) = (Nanos::ZERO, READS[1]);
    let mut successor = Replicator::new(OWNER, STANDBY_PROCESS, Vec::new());
    successor.handle_message(now, MemberId(3), EXCHANGES[1][0]);
    successor.handle_order(now, view());
    successor.handle_order(now, Order::Read(10));
    assert_eq!(sent(&mut successor, now), [EXCHANGES[1][1], request]);

    assert!(successor.handle_message(now, STANDBY, reply));
    assert_eq!(SAS.map(|sa| successor.mark(sa)), [0, 1 << 32]);
}

#[test]
fn update_for_another_process_changes_no_mark() {
    let mut restarted = Replicator::new(STANDBY, STANDBY_PROCESS + 1, Vec::new());
    assert!(restarted.handle_message(Nanos::ZERO, OWNER, EXCHANGES[1][0]));
    assert_eq!(SAS.map(|sa| restarted.mark(sa)), [0, 0]);
}

#[test]
fn message_may_name_each_of_a_million_slots_but_no_more() {
    assert_eq!(MESSAGE_BYTES_MAX, 25_165_952);

    let mut standby = Replicator::new(STANDBY, 1, Vec::new());
    let changes: [&[u8]; 2] = [b"\xfe\xff\x7f\x01", b"\x80\x80\x80\x01\x01"];
    let updates = changes.map(|change| [EXCHANGES[1][0], change].concat());
    assert_eq!(updates.map(|it| standby.handle_message(Nanos::ZERO, OWNER, &it)), [true, false]);
}
