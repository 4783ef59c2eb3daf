//! Tests the order, limits and per-class frame queues of the commands that wait for the workers.

use super::frames::IN_RING_MAX;
use super::*;
use holdfast_datapath::COMMAND_RING;
use holdfast_packet::{MacAddr, arp};
use std::cell::RefCell;
use std::net::Ipv4Addr;

/// Passes the waiting worker commands to mock command rings that have space for `room` commands in
/// total.
fn flush(backlog: &mut Backlog, room: usize) -> Vec<String> {
    let mut given = Vec::new();
    let mut room = room;
    backlog.flush(
        |_| 0,
        |command| match command {
            PendingCommand::Command(worker, _) if room > 0 => {
                room -= 1;
                given.push(format!("worker {worker}"));
                Ok(())
            }
            PendingCommand::Lease(end) => {
                given.push(format!("lease {}", end.0));
                Ok(())
            }
            command => Err(command),
        },
    );
    given
}

fn clear(backlog: &mut Backlog, worker: u32) {
    backlog.push(PendingCommand::Command(worker, WorkerCommand::StandBy));
}

#[test]
fn worker_command_rejected_by_a_full_ring_stays_first_in_the_queue() {
    let mut backlog = Backlog::default();
    (0..3).for_each(|worker| clear(&mut backlog, worker));
    assert_eq!(flush(&mut backlog, 2), ["worker 0", "worker 1"]);
    assert!(!backlog.is_empty());
    assert_eq!(flush(&mut backlog, 2), ["worker 2"]);
    assert!(backlog.is_empty());
}

#[test]
fn workers_get_the_lease_to_forward_traffic_after_earlier_commands_unless_it_is_cancelled() {
    let mut backlog = Backlog::default();
    clear(&mut backlog, 0);
    backlog.begin_lease(Nanos(5));
    clear(&mut backlog, 1);
    backlog.begin_lease(Nanos(7));
    assert!(flush(&mut backlog, 0).is_empty());
    assert_eq!(flush(&mut backlog, 2), ["worker 0", "lease 7", "worker 1"]);
    clear(&mut backlog, 2);
    backlog.begin_lease(Nanos(9));
    backlog.end_lease();
    assert_eq!(flush(&mut backlog, 2), ["worker 2"]);
}

/// The mock command rings of two worker threads, which only the test empties.
#[derive(Default)]
struct Rings(RefCell<[Vec<WorkerCommand>; 2]>);

impl Rings {
    fn fill_from(&self, backlog: &mut Backlog) {
        let untaken = |worker| self.0.borrow()[worker as usize].len();
        backlog.flush(untaken, |order| match order {
            PendingCommand::Command(worker, command) if untaken(worker) < COMMAND_RING => {
                self.0.borrow_mut()[worker as usize].push(command);
                Ok(())
            }
            order => Err(order),
        });
    }

    /// Empties a worker's mock command ring. Returns the length of each frame in the ring, and 0
    /// for any other command.
    fn take(&self, worker: usize) -> Vec<usize> {
        let length = |command| match command {
            WorkerCommand::Transmit { frame, .. } => frame.len(),
            _ => 0,
        };
        self.0.borrow_mut()[worker].drain(..).map(length).collect()
    }
}

const IKE_LEN: usize = 20;

fn transmit(backlog: &mut Backlog, frame: &[u8]) {
    let frame = frame.into();
    backlog
        .push(PendingCommand::Command(0, WorkerCommand::Transmit { side: Side::Outside, frame }));
}

#[test]
fn frames_queued_for_a_slow_worker_are_bounded_and_delay_neither_commands_nor_arp() {
    let (mut backlog, rings) = (Backlog::default(), Rings::default());
    for _ in 0..IN_RING_MAX + LANE_MAX + 7 {
        transmit(&mut backlog, &[0; IKE_LEN]);
        rings.fill_from(&mut backlog);
    }
    assert_eq!(backlog.dropped_frames, 7);
    assert!(backlog.is_ike_congested());
    let probe = arp::Repr::probe(MacAddr::ZERO, Ipv4Addr::LOCALHOST).frame(MacAddr::BROADCAST);
    transmit(&mut backlog, &probe);
    backlog.push_from_kernel(Side::Outside, Box::new([0; 30]));
    (0..2).for_each(|worker| clear(&mut backlog, worker));
    rings.fill_from(&mut backlog);
    assert_eq!(rings.take(0), [vec![IKE_LEN; IN_RING_MAX], vec![0]].concat());
    assert_eq!(rings.take(1), [0]);
    rings.fill_from(&mut backlog);
    assert_eq!(rings.take(0)[..3], [probe.len(), 30, IKE_LEN]);
    while !backlog.is_empty() {
        rings.fill_from(&mut backlog);
        assert!(!rings.take(0).is_empty());
    }
    assert!(!backlog.is_ike_congested());
}

#[test]
fn outgoing_frame_keeps_its_position_among_many_queued_worker_commands() {
    let (mut backlog, rings) = (Backlog::default(), Rings::default());
    (0..COMMAND_RING + 1_000).for_each(|_| clear(&mut backlog, 0));
    transmit(&mut backlog, &[0; IKE_LEN]);
    clear(&mut backlog, 0);
    rings.fill_from(&mut backlog);
    assert_eq!(rings.take(0), [0; COMMAND_RING]);
    rings.fill_from(&mut backlog);
    assert_eq!(rings.take(0), [&[0; 1_000][..], &[IKE_LEN, 0]].concat());
}

#[test]
fn frames_queued_for_a_stuck_worker_do_not_cause_a_fatal_overflow() {
    let mut backlog = Backlog::default();
    clear(&mut backlog, 1);
    (0..=WAITING_MAX).for_each(|_| transmit(&mut backlog, &[]));
    assert!(!backlog.has_overflowed());
    assert_eq!(backlog.dropped_frames, (WAITING_MAX + 1 - LANE_MAX) as u64);
}
