//! Models of cipher sharing: a batch has one holder at a time, its cipher runs once, and it leaves
//! in order. A batch's number of packets identifies it.

use super::group::CipherGroup;
use super::lane::{Lane, Oldest};
use crate::{check, spawn};
use holdfast_crypto::Portable;
use holdfast_packet::{HeapBuf, Nanos};
use loom::thread::JoinHandle;

type Group = CipherGroup<HeapBuf>;

/// Returns a worker that asks for help, its outbound lane, and its helpers.
fn group(helpers: u32) -> (Group, Lane<HeapBuf>, Vec<Group>) {
    let mut members = Group::of(1 + helpers);
    let worker = members.remove(0);
    worker.request_help(true);
    let lane = Lane::new(&worker.home.outbound);
    (worker, lane, members)
}

fn offer(lane: &mut Lane<HeapBuf>, packets: usize) {
    lane.newest(packets, &Portable).unwrap().packets = packets;
    lane.publish(&Portable);
}

fn help(helper: Group) -> JoinHandle<Option<usize>> {
    spawn(move || helper.take(0).map(|job| job.run(&Portable)))
}

fn pop(lane: &mut Lane<HeapBuf>, now_ms: u64) -> Option<usize> {
    match lane.pop(Nanos::from_ms(now_ms)) {
        Oldest::Done(batch) => {
            assert_eq!(batch.runs, 1);
            Some(batch.packets)
        }
        Oldest::Abandoned(packets) => Some(packets),
        Oldest::NotReady => None,
    }
}

#[test]
fn shared_batches_run_once_and_leave_in_order() {
    check(|| {
        let (worker, mut lane, mut helpers) = group(1);
        offer(&mut lane, 1);
        let helper = help(helpers.remove(0));
        offer(&mut lane, 2);
        let work = || worker.home.take().map(|job| job.run_at_home(&Portable));
        work();
        let mut left = Vec::from_iter(pop(&mut lane, 0));
        helper.join().unwrap();
        work();
        left.extend(std::iter::from_fn(|| pop(&mut lane, 0)));
        assert_eq!(left, [1, 2]);
        assert!(worker.home.saw_helper());
    });
}

#[test]
fn only_one_of_two_helpers_gets_a_batch() {
    check(|| {
        let (_, mut lane, helpers) = group(2);
        offer(&mut lane, 1);
        let threads = Vec::from_iter(helpers.into_iter().map(help));
        assert_eq!(threads.into_iter().filter_map(|thread| thread.join().unwrap()).count(), 1);
        assert_eq!(pop(&mut lane, 0), Some(1));
    });
}

#[test]
fn batch_that_returns_during_its_timeout_is_counted_once_and_frees_its_slot() {
    check(|| {
        let (_, mut lane, helpers) = group(1);
        offer(&mut lane, 1);
        let job = helpers[0].take(0).unwrap();
        let helper = spawn(move || job.run(&Portable));
        assert_eq!(Vec::from_iter((0..6).filter_map(|ms| pop(&mut lane, ms))), [1]);
        lane.reclaim();
        helper.join().unwrap();
        lane.reclaim();
        assert!(!lane.has_abandoned());
    });
}

#[test]
fn concurrent_requests_for_help_do_not_overwrite_each_other() {
    check(|| {
        let (first, mut first_lane, mut others) = group(2);
        let second = others.remove(0);
        offer(&mut first_lane, 1);
        offer(&mut Lane::new(&second.home.inbound), 2);
        let thread = spawn(move || second.request_help(true));
        first.request_help(false);
        thread.join().unwrap();
        let jobs = std::iter::from_fn(|| others[0].take(0));
        assert_eq!(Vec::from_iter(jobs.map(|job| job.run(&Portable))), [2]);
    });
}
