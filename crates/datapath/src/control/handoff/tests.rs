//! Unit tests of the rings between workers, with numbers in place of packets.

use super::*;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::AtomicUsize;

/// A worker's rings for handing packets to other workers. Each test packet is a pair of sender and
/// serial number.
type Worker = Handoff<(u32, usize)>;

fn give(from: &mut Worker, to: u32, numbers: Range<usize>) -> Sent {
    numbers.for_each(|number| from.give(to, Kind::Esp, 1, (from.own, number), None));
    from.flush()
}

fn poll(worker: &mut Worker) -> Vec<(u32, usize)> {
    let mut taken = Taken::new();
    worker.take(&mut taken);
    taken.into_iter().map(|parcel| parcel.buf).collect()
}

fn drain(worker: &mut Worker) -> Vec<usize> {
    let mut numbers = Vec::new();
    while !worker.is_empty() {
        numbers.extend(poll(worker).into_iter().map(|(_, number)| number));
    }
    numbers
}

fn others(worker: &Worker) -> impl Iterator<Item = u32> + use<> {
    let own = worker.own;
    (0..worker.workers()).filter(move |other| *other != own)
}

#[test]
fn handed_off_packets_reach_the_named_worker_in_order() {
    let mut mesh = Worker::mesh(2);
    assert_eq!(give(&mut mesh[0], 1, 0..500), Sent { packets: 500, refused: 0 });
    assert!(mesh[0].is_empty());
    assert_eq!(drain(&mut mesh[1]), Vec::from_iter(0..500));
}

#[test]
fn handoff_refuses_packets_for_a_full_ring_or_a_missing_worker() {
    let mut mesh = Worker::mesh(2);
    for missing in [0, 7, 40] {
        assert_eq!(give(&mut mesh[0], missing, 0..1), Sent { packets: 0, refused: 1 });
    }
    assert_eq!(give(&mut mesh[0], 1, 0..HANDOFF_RING).packets, HANDOFF_RING);
    assert_eq!(give(&mut mesh[0], 1, 0..1), Sent { packets: 0, refused: 1 });
    poll(&mut mesh[1]);
    assert_eq!(give(&mut mesh[0], 1, 0..1), Sent { packets: 1, refused: 0 });
}

#[test]
fn handoff_limits_the_packets_that_one_worker_has_in_flight() {
    for workers in [3, 16, 32] {
        let mut mesh = Worker::mesh(workers);
        for _ in 0..3 {
            let sent = others(&mesh[0]).map(|to| give(&mut mesh[0], to, 0..2_000).packets);
            let sent: usize = sent.sum();
            assert!((HANDOFF_RING * 3 / 4..=HANDOFF_RING).contains(&sent), "{workers}: {sent}");
            assert_eq!(mesh.iter_mut().map(|to| drain(to).len()).sum::<usize>(), sent);
        }
    }
}

#[test]
fn stalled_workers_do_not_block_handoff_to_other_workers() {
    let mut mesh = Worker::mesh(32);
    // Worker 1 stops between queuing a packet and ringing the doorbell. Worker 2 never polls.
    mesh[1].give(31, Kind::Esp, 1, (1, 0), None);
    for _ in 0..100 {
        give(&mut mesh[0], 2, 0..BURST);
        assert_eq!(give(&mut mesh[0], 31, 0..TAKEN_PER_POLL).refused, 0);
        assert_eq!(poll(&mut mesh[31]).len(), TAKEN_PER_POLL);
    }
    assert_eq!(give(&mut mesh[0], 2, 0..1).refused, 1);
    mesh[1].flush();
    assert_eq!(poll(&mut mesh[31]), [(1, 0)]);
}

#[test]
fn overloaded_worker_takes_handoffs_from_all_senders_equally() {
    let mut mesh = Worker::mesh(32);
    let mut served = [0; 32];
    for _ in 0..31 {
        for sender in &mut mesh[1..] {
            let offered = BURST * (1 + sender.own as usize % 3);
            give(sender, 0, 0..offered);
        }
        poll(&mut mesh[0]).into_iter().for_each(|(sender, _)| served[sender as usize] += 1);
    }
    assert_eq!(served[1..], [TAKEN_PER_POLL; 31]);
}

#[test]
fn packet_handed_off_while_the_notification_is_being_cleared_is_not_lost() {
    let mut mesh = Worker::mesh(2);
    give(&mut mesh[0], 1, 0..1);
    poll(&mut mesh[1]);
    // The receiver has found the ring empty, and the sender still sees its bit.
    give(&mut mesh[0], 1, 1..2);
    mesh[1].silence(1);
    assert_eq!(drain(&mut mesh[1]), [1]);
}

/// Returns the number of packets in each worker-to-worker handoff ring that a worker can reach, by
/// the ring's address.
fn ring_levels(mesh: &[Worker]) -> BTreeMap<usize, usize> {
    let links = mesh.iter().flat_map(|worker| &worker.links).filter_map(|link| link.as_ref());
    let address = |ring: &RingBuffer<_>| std::ptr::from_ref(ring).addr();
    let levels = links.flat_map(|Link { outgoing, incoming, queued: _, doorbell: _ }| {
        [
            (address(outgoing.buffer()), HANDOFF_RING - outgoing.slots()),
            (address(incoming.buffer()), incoming.slots()),
        ]
    });
    levels.collect()
}

#[test]
fn each_handoff_ring_is_used_only_by_its_two_workers() {
    for workers in [16, 32] {
        let mut mesh = Worker::mesh(workers);
        let mut writers: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        let mut before = ring_levels(&mesh);
        for is_sending in [true, false] {
            for at in 0..mesh.len() {
                let worker = &mut mesh[at];
                if is_sending {
                    others(worker).for_each(|to| assert_eq!(give(worker, to, 0..4).packets, 4));
                } else {
                    assert_eq!(poll(worker).len(), 4 * (workers as usize - 1));
                }
                let after = ring_levels(&mesh);
                for (ring, _) in after.iter().filter(|(ring, level)| before[*ring] != **level) {
                    writers.entry(*ring).or_default().push(at);
                }
                before = after;
            }
        }
        assert!(writers.values().all(|writers| writers.len() == 2), "{writers:?}");
        let pairs: BTreeSet<_> = writers.values().collect();
        assert_eq!([pairs.len(), before.len()], [mesh.len() * (mesh.len() - 1); 2]);
        // The bits stay set while packets flow, so the next senders only read the doorbells.
        let rings_for = |worker: &Worker| worker.doorbell.load(Ordering::Relaxed).count_ones();
        assert!(mesh.iter().all(|worker| rings_for(worker) == workers - 1));
        assert!(mesh.iter_mut().all(|worker| poll(worker).is_empty() && worker.is_empty()));
    }
}

#[test]
fn handoff_delivers_all_packets_in_order_between_threads() {
    const WORKERS: usize = 4;
    const PACKETS: usize = 3_000;
    let finished_senders = &AtomicUsize::new(0);
    let run = |mut worker: Worker| {
        let (mut sent, mut received) = ([0; WORKERS], [const { Vec::new() }; WORKERS]);
        let mut receive = |worker: &mut Worker| {
            for (sender, number) in poll(worker) {
                received[sender as usize].push(number);
            }
            std::thread::yield_now();
        };
        while others(&worker).any(|to| sent[to as usize] < PACKETS) {
            for to in others(&worker) {
                let next = &mut sent[to as usize];
                *next += give(&mut worker, to, *next..PACKETS.min(*next + 1 + *next % 90)).packets;
            }
            receive(&mut worker);
        }
        finished_senders.fetch_add(1, Ordering::Release);
        while finished_senders.load(Ordering::Acquire) < WORKERS || !worker.is_empty() {
            receive(&mut worker);
        }
        for sender in others(&worker) {
            assert!(received[sender as usize].iter().copied().eq(0..PACKETS), "from {sender}");
        }
    };
    std::thread::scope(|scope| {
        for worker in Worker::mesh(WORKERS as u32) {
            scope.spawn(move || run(worker));
        }
    });
}
