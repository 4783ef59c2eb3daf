//! Tests of workers that encrypt and decrypt for each other.

use super::access_rules::with_separate_integrity;
use super::bench::*;
use super::outside_v6::bench_with;
use crate::{CipherGroup, CipherJob, DropReason, Metric, Retired, WorkerCommand, WorkerEvent};
use holdfast_crypto::Portable;
use holdfast_ipsec::{ChildSaParameters, Encapsulation};
use holdfast_packet::testing::Prng;
use holdfast_packet::{BURST, HeapBuf, Nanos, Side, frame};
use std::collections::BTreeMap;

/// Returns a worker that offers all its packets, and the means to take them as a helper does.
pub(super) fn offering(sa: &ChildSaParameters) -> (Bench, CipherGroup<HeapBuf>) {
    let mut group = CipherGroup::of(4);
    (bench_with(sa).in_group(group.remove(0).forced()), group.remove(0))
}

pub(super) fn plain() -> ChildSaParameters {
    parameters(0, Encapsulation::Esp)
}

pub(super) fn finish(job: CipherJob<HeapBuf>) {
    assert!(job.run(&Portable) > 0);
}

/// Polls until the worker has nothing left to do.
pub(super) fn settle(bench: &mut Bench) {
    assert!((0..1_000).any(|_| bench.poll().packets == 0 && !bench.worker.has_work()));
}

#[test]
fn helpers_that_finish_in_any_order_give_the_same_frames_as_one_worker() {
    let kinds = [
        plain(),
        ChildSaParameters { esn: true, ..parameters(0, NAT) },
        ChildSaParameters { esn: true, ..with_separate_integrity(plain()) },
        over_ipv6(parameters(0, NAT)),
        transport(0, Encapsulation::Esp, PEER),
    ];
    for (seed, sa) in (1..).zip(kinds) {
        let (mut random, mut jobs) = (Prng::new(seed), Vec::new());
        let ((mut shared, helper), mut alone) = (offering(&sa), bench_with(&sa));
        let client = if sa.mode.is_transport() { PEER } else { CLIENT };
        let mut helped = 0;
        for round in 0..60 {
            for _ in 0..random.below(6) {
                // Some replies are too long for the tunnel, and some requests are forged or repeated.
                let payload = vec![round; [9, 700, 1_470][random.below(3) as usize]];
                let reply = from_target(&frame::udp_packet(COMMON, 80, client, 7, &payload));
                let mut esp = alone.peer.seal(&frame::udp_packet(client, 7, COMMON, 80, &[round]));
                *esp.last_mut().unwrap() ^= u8::from(random.chance(100));
                let copies = 1 + random.below(2);
                for bench in [&mut shared, &mut alone] {
                    bench.receive(Side::Inside, &reply);
                    (0..copies).for_each(|_| bench.receive(Side::Outside, &esp));
                }
            }
            alone.poll();
            shared.poll();
            jobs.extend(std::iter::from_fn(|| helper.take(0)));
            // The last poll's burst would merge with the next one if the worker had to pause.
            while !jobs.is_empty() && (round % 5 == 4 || random.chance(400)) {
                helped += jobs.swap_remove(random.below(jobs.len() as u64) as usize).run(&Portable);
            }
        }
        settle(&mut shared);
        assert!(helped > 200, "{helped}");
        assert!(shared.sent(Side::Outside) == alone.sent(Side::Outside), "kind {seed}");
        // ICMP errors about long replies do not pass through the cipher, and may come earlier.
        let decrypted = |bench: &mut Bench| {
            bench.sent(Side::Inside).into_iter().filter(|it| it[23] == 17).collect::<Vec<_>>()
        };
        assert!(decrypted(&mut shared) == decrypted(&mut alone), "kind {seed}");
        assert_eq!(shared.drops(), alone.drops());
    }
}

#[test]
fn packet_that_two_helpers_decrypt_at_once_is_accepted_once() {
    let (mut bench, helper) = offering(&plain());
    let esp = [bench.peer.seal(&request(1))];
    let jobs = [(); 2].map(|()| {
        assert!(bench.inbound(&esp).is_empty());
        helper.take(0).unwrap()
    });
    jobs.into_iter().rev().for_each(finish);
    assert_eq!(bench.inbound(&[]).len(), 1);
    assert_eq!(bench.drops(), BTreeMap::from([(DropReason::Replayed, 1)]));
}

#[test]
fn stalled_helper_loses_only_its_own_batch_and_its_key_is_freed_by_the_controller() {
    let (mut bench, helper) = offering(&plain());
    bench.outbound(&[reply(0)]);
    let stalled = helper.take(0).unwrap();
    // More polls than the lane has slots: the packets must wait in the receive ring.
    (1..=50).for_each(|port| assert!(bench.outbound(&[reply(port)]).is_empty()));
    settle(&mut bench);
    let sent = bench.sent(Side::Outside);
    let opened: Vec<_> = sent.iter().map(|frame| bench.peer.open(frame).unwrap()).collect();
    assert_eq!(opened, (1..=50).map(|port| with_ttl_decremented(&reply(port))).collect::<Vec<_>>());
    assert_eq!(bench.drops(), BTreeMap::from([(DropReason::HelperStalled, 1)]));
    assert_eq!(bench.info().outbound_remaining, RANGE - 51, "the lost number stays used");

    finish(stalled);
    assert!(bench.outbound(&[]).is_empty());
    assert!(matches!(bench.retired()[..], [Retired::Cipher(_)]));
}

#[test]
fn batches_that_return_after_the_lease_has_expired_are_dropped() {
    let (mut bench, helper) = offering(&plain());
    let esp = bench.peer.seal(&request(1));
    bench.receive(Side::Outside, &esp);
    bench.outbound(&[reply(1)]);
    std::iter::from_fn(|| helper.take(0)).for_each(finish);
    bench.lease.set(bench.now);
    assert!(bench.inbound(&[]).is_empty() && bench.sent(Side::Outside).is_empty());
    assert_eq!(bench.drops(), BTreeMap::from([(DropReason::LeaseExpired, 2)]));
}

#[test]
fn switchover_reports_the_stop_only_after_helpers_have_finished() {
    let (mut bench, helper) = offering(&plain());
    let esp = [1, 2, 3].map(|port| bench.peer.seal(&request(port)));
    bench.inbound(&esp);
    let job = helper.take(0).unwrap();
    bench.command(WorkerCommand::Suspend { number: 1, to: OTHER, until: Nanos::MAX });
    (0..10).for_each(|_| assert!(bench.inbound(&[]).is_empty()));
    assert!(bench.events().is_empty());
    finish(job);
    settle(&mut bench);
    assert_eq!(bench.sent(Side::Inside).len(), 3);
    assert!(matches!(bench.other_events()[..], [WorkerEvent::Stopped(1)]));
}

#[test]
fn rekey_while_a_helper_has_a_batch_loses_and_reorders_nothing() {
    let (mut bench, helper) = offering(&plain());
    bench.outbound(&[reply(1)]);
    let job = helper.take(0).unwrap();
    let new =
        ChildSaParameters { selectors: plain().selectors, ..parameters(1, Encapsulation::Esp) };
    bench.tables.spd.retain(|_| false);
    bench.install(&new);
    bench.command(WorkerCommand::RemoveOutbound(bench.spi()));
    assert!(bench.outbound(&[reply(2)]).is_empty());
    finish(job);
    settle(&mut bench);
    let sent = bench.sent(Side::Outside);
    assert_eq!(bench.peer.open(&sent[0]), Ok(with_ttl_decremented(&reply(1))));
    assert_eq!(Peer::new(&new).open(&sent[1]), Ok(with_ttl_decremented(&reply(2))));
}

#[test]
fn worker_gets_help_only_while_it_is_behind_with_long_packets_and_another_has_time() {
    let helped = |bytes: usize, per_poll: usize, helpers_own: usize| {
        let mut workers: Vec<_> =
            CipherGroup::of(2).into_iter().map(|group| Bench::new().in_group(group)).collect();
        let packet = frame::udp_packet(COMMON, 80, CLIENT, 7, &vec![0; bytes]);
        for _ in 0..12 {
            workers[0].outbound(&vec![packet.clone(); per_poll]);
            workers[1].outbound(&vec![reply(1); helpers_own]);
        }
        settle(&mut workers[0]);
        assert_eq!(workers[0].metric(Metric::Sealed), 12 * per_poll as u64);
        workers[0].now = workers[0].now.plus_ms(2);
        workers[0].outbound(&[]);
        assert_eq!(workers[0].outbound(&[packet]).len(), 1, "the usual path is back");
        workers[1].metric(Metric::Helped)
    };
    assert!(helped(1_000, BURST, 0) > 0);
    assert!(helped(1_000, 32, 4) > 0, "some drivers deliver at most 32 frames");
    assert_eq!(helped(1_000, 8, 0), 0, "the worker keeps up");
    assert_eq!(helped(64, BURST, 0), 0, "the packets are short");
    assert_eq!(helped(1_000, BURST, BURST), 0, "the other worker is busy");
}

#[test]
fn packet_that_a_helper_decrypts_waits_at_the_gate_if_its_exemption_ends_meanwhile() {
    let (mut bench, helper) = offering(&plain());
    bench.marks.close(0);
    bench.command(WorkerCommand::Exempt(bench.spi(), true));
    let esp = bench.peer.seal(&request(1));
    bench.inbound(&[esp]);
    finish(helper.take(0).unwrap());
    bench.command(WorkerCommand::Exempt(bench.spi(), false));
    assert!(bench.inbound(&[]).is_empty());
    bench.release();
    assert_eq!(bench.inbound(&[]).len(), 1);
}
