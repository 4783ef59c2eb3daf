//! The messages between two replicators: their validation, and the bounds on their size.

use holdfast_cluster::{Configuration, MemberId};
use holdfast_datapath::MarkCells;
use holdfast_ipsec::SaId;
use holdfast_marks::{BATCH_INTERVAL_US, Marks, Order, Output, Replicator, Report, View};
use holdfast_packet::Nanos;
use std::sync::Arc;

const SAS: usize = 2_000;

/// The members 0 and 1 of a cluster of three, whose processes have the same numbers.
struct Members {
    now: Nanos,
    cells: Arc<MarkCells>,
    replicators: [Replicator; 2],
    adopted: Marks,
}

impl Members {
    /// Returns the members after member 0 has replicated the mark 1 of every SA in term 1.
    fn new() -> Self {
        let (ids, cells) = ([0, 1, 2].map(MemberId), Arc::new(MarkCells::new(SAS)));
        let view = View {
            configuration: Configuration::of_voters(ids),
            registered: ids.map(|id| (id, id.0)).into(),
        };
        let replicators = [(0, vec![Arc::clone(&cells)]), (1, Vec::new())].map(|(id, workers)| {
            let mut replicator = Replicator::new(MemberId(id), id, workers);
            replicator.handle_order(Nanos::ZERO, Order::View(view.clone()));
            replicator
        });
        let mut members = Self { now: Nanos::ZERO, cells, replicators, adopted: Marks::new() };
        members.take_over(0, 1);
        members.receive(SAS, 1);
        assert!(members.exchange() > 4 * SAS);
        members
    }

    /// Queues a packet for each of the first SAs, and returns the last ticket.
    fn receive(&self, sas: usize, mark: u64) -> u64 {
        (0..sas).fold(0, |_, cell| self.cells.queue_packet(cell, SaId(1 + cell as u64), mark))
    }

    /// Lets the time of one batch pass, and returns a member's messages to the other one.
    fn advance(&mut self, at: usize) -> Vec<Vec<u8>> {
        self.now = self.now.plus_us(BATCH_INTERVAL_US);
        self.replicators[at].advance(self.now);
        let mut messages = Vec::new();
        while let Some(output) = self.replicators[at].poll_output() {
            match output {
                Output::Send(MemberId(0 | 1), bytes) => messages.push(bytes),
                Output::Report(_, Report::Adopted(marks)) => self.adopted = marks,
                _ => {}
            }
        }
        messages
    }

    fn deliver(&mut self, to: usize, bytes: &[u8]) -> bool {
        self.replicators[to].handle_message(self.now, MemberId(1 - to as u64), bytes)
    }

    /// Delivers messages for a few round trips, and returns their total size.
    fn exchange(&mut self) -> usize {
        let mut size = 0;
        for from in [0, 1].repeat(5) {
            for bytes in self.advance(from) {
                assert!(self.deliver(1 - from, &bytes));
                size += bytes.len();
            }
        }
        size
    }

    fn take_over(&mut self, at: usize, term: u64) -> usize {
        let sizes = [Order::Read(term), Order::Lead].map(|order| {
            self.replicators[at].handle_order(self.now, order);
            self.exchange()
        });
        sizes.iter().sum()
    }
}

/// Returns the marks of all SAs, of which the first `changed` have `mark` and the others have 1.
fn marks(changed: usize, mark: u64) -> Marks {
    (1..=SAS).map(|sa| (SaId(sa as u64), if sa <= changed { mark } else { 1 })).collect()
}

#[test]
fn takeover_transfers_only_the_marks_that_the_successor_lacks() {
    let mut members = Members::new();
    members.receive(10, 7);
    assert_eq!(members.advance(0).len(), 1, "the update that is lost");
    let size = members.take_over(1, 2);
    assert_eq!(members.adopted, marks(10, 7));
    assert!(size < 150, "{size} bytes");
}

#[test]
fn stopped_follower_gets_a_bounded_backlog_and_then_catches_up() {
    const BATCHES_PER_SECOND: u64 = 1_000_000 / BATCH_INTERVAL_US;
    let (mut members, mut mark, mut ticket) = (Members::new(), 1, 0);
    let seconds = [(); 3].map(|()| {
        let batch = |_| {
            mark += 1;
            ticket = members.receive(200, mark);
            members.advance(0)
        };
        (0..BATCHES_PER_SECOND).flat_map(batch).collect::<Vec<_>>()
    });
    let sizes = seconds.each_ref().map(|messages| messages.concat().len());
    assert!(sizes[0] < 32 * 200 * 4, "{sizes:?}");
    assert!(sizes[2] < 150, "only probes follow: {sizes:?}");
    assert!(!members.cells.is_released(1, SAS as u64));

    seconds.iter().flatten().for_each(|bytes| assert!(members.deliver(1, bytes)));
    assert!(members.exchange() < 3_000);
    assert!(members.cells.is_released(1, ticket));
    members.replicators[0] = Replicator::new(MemberId(0), 9, Vec::new());
    members.take_over(1, 2);
    assert_eq!(members.adopted, marks(200, mark));
}

#[test]
fn slot_of_a_deleted_sa_does_not_pass_its_mark_to_the_next_sa() {
    let mut members = Members::new();
    members.receive(1, 500);
    members.exchange();
    members.replicators[0].handle_order(members.now, Order::Forget(vec![SaId(1)]));
    members.cells.queue_packet(0, SaId(9_000), 3);
    members.exchange();
    members.take_over(1, 2);
    assert_eq!(members.adopted, [&marks(0, 1)[1..], &[(SaId(9_000), 3)]].concat());
}

#[test]
fn malformed_message_is_rejected_and_changes_neither_the_term_nor_the_marks() {
    // A whole table of term 9 for process 1, without its changes.
    let update = [b'M', 9, 1, 2, 1, 0, 0, 9, 50];
    let mut malformed: Vec<_> = (0..update.len()).map(|len| update[..len].to_vec()).collect();
    let changes: [&[u8]; 4] = [&[0], &[1, 5], &[0, 0x80], &[0xfe, 0xff, 0xff, 0x7f, 1]];
    malformed.extend(changes.map(|change| [&update, change].concat()));
    // Increments that are missing, cut short, beyond the last slot, and above 64 bits.
    let too_large = [&[11, 7][..], &[0xff; 9], &[1]].concat();
    let lists: [&[u8]; 5] = [&[], &[2, 0], &[1, 7], &[4, 0x80, 0x80, 0x80, 4], &too_large];
    malformed.extend(lists.map(|list| [&[b'M', 9, 1, 4, 1, 1, 2, 9, 50], list].concat()));
    malformed.extend([
        vec![b'N', 9, 1, 0],                           // Another protocol.
        vec![b'M', 9, 1, 5],                           // An unknown kind.
        vec![b'M', 9, 1, 1, 1],                        // A read with half a version.
        vec![b'M', 9, 1, 3, 1, 1, 1, 0],               // A reply with part of a delta.
        vec![b'M', 9, 1, 2, 1, 0, 0, 8, 50],           // An update with another term's table.
        [&b"M"[..], &[0xff; 10], &[1, 1, 0]].concat(), // A term with more than 64 bits.
    ]);
    let mut members = Members::new();
    for bytes in malformed {
        assert!(!members.deliver(1, &bytes), "{bytes:?}");
        assert!(members.advance(1).is_empty(), "{bytes:?}");
    }
    members.receive(1, 2);
    members.take_over(1, 2);
    assert_eq!(members.adopted, marks(1, 2));
    assert!(members.deliver(1, &update));
}
