//! Replication does not cost packets: a fast tunnel loses nothing while it waits for sequence
//! number grants.

use super::*;
use holdfast_datapath::DropReason;
use holdfast_sim::world::DiskHealth;
use std::collections::BTreeMap;

/// The times that the members' disks take to sync. A commit takes one network round trip longer.
const SYNC_US: [u64; 2] = [500, 2_000];

/// The interval between test packets, in microseconds, for 200000 packets per second. The targets
/// answer every packet.
const FAST_US: u64 = 5;

/// The packet interval of 50000 packets per second, for scenarios that need a long run.
const MODERATE_US: u64 = 20;

/// The number of packets that a worker can queue while it waits for a commit: as many as
/// `memory_mb = 128` provides without hugepages.
const HELD_PACKETS: usize = 16_384;

/// Packet counts by drop reason. Requests that the peer got no answer to count as `unanswered`.
type Losses = BTreeMap<&'static str, u64>;

/// Returns a simulated cluster with one idle tunnel, whose disks take `sync_us` to sync.
fn idle_tunnel(setup: Setup, sync_us: u64) -> World {
    let mut world = connected(Setup { sync_us: 0, held_packets: HELD_PACKETS, ..setup });
    for member in [1, 2, 3].map(MemberId) {
        world.set_disk(member, DiskHealth::Slow(sync_us));
    }
    send(&mut world, None, 1_500);
    world
}

/// Makes the peer send one packet per `interval_us`, or nothing, and advances the simulation by
/// `ms`.
fn send(world: &mut World, interval_us: Option<u64>, ms: u64) {
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, interval_us);
    world.run_for_ms(ms);
}

fn drops(world: &World) -> Losses {
    let counters = || world.nodes().flat_map(|(_, node)| node.counters());
    let total = |reason| counters().map(|counters| counters.dropped(reason)).sum();
    DropReason::ALL.iter().map(|reason| (reason.name(), total(*reason))).collect()
}

/// Runs `scenario` in the simulator, stops the traffic, and returns the packet losses since the
/// scenario began.
fn losses(world: &mut World, scenario: impl FnOnce(&mut World)) -> Losses {
    let (before, start) = (drops(world), world.now());
    let answers = world.peers()[0].answers();
    scenario(world);
    send(world, None, 200);
    let answered = world.peers()[0].answers() - answers;
    assert!(answered >= 1_000, "only {answered} requests were answered");
    let mut lost = drops(world);
    lost.iter_mut().for_each(|(reason, count)| *count -= before[reason]);
    // Standbys drop the broadcasts that they hear. A packet of the tunnel would also count as
    // unanswered.
    lost.remove(DropReason::NotOwner.name());
    lost.insert("unanswered", world.peers()[0].unanswered_since(start));
    lost.retain(|_, count| *count > 0);
    assert_invariants(world);
    lost
}

/// Asserts that `measure` finds no packet loss with any of the disk sync times in `sync_us`.
fn assert_lossless(sync_us: &[u64], measure: impl Fn(u64) -> Losses) {
    let results = sync_us.iter().map(|sync_us| (*sync_us, measure(*sync_us)));
    let lossy: Vec<_> = results.filter(|(_, lost)| !lost.is_empty()).collect();
    assert_eq!(lossy, [], "losses by sync time in microseconds");
}

#[test]
fn a_tunnel_that_starts_from_idle_loses_no_packet() {
    assert_lossless(&SYNC_US, |sync_us| {
        let mut world = idle_tunnel(Setup::default(), sync_us);
        losses(&mut world, |world| send(world, Some(FAST_US), 20 + sync_us / 250))
    });
}

#[test]
fn with_slow_disks_a_tunnel_that_starts_from_idle_loses_no_packet() {
    assert_lossless(&[10_000, 20_000, 25_000], |sync_us| {
        let mut world = idle_tunnel(Setup::default(), sync_us);
        losses(&mut world, |world| send(world, Some(10), 120))
    });
}

#[test]
fn reserved_outbound_sequence_numbers_do_not_delay_volume_lifetime_checks() {
    let mut world = idle_tunnel(Setup::default(), 500);
    send(&mut world, Some(MODERATE_US), 60);
    let state = world.node(owner(&world)).unwrap().member().state();
    let child = state.children().next().unwrap();
    assert_eq!(child.outbound_reserve, 1 << 20);
    assert!(child.outbound().len() > (1 << 20) + 4_096, "the worker reported after 2048 packets");
}

#[test]
fn tunnel_under_steady_high_load_loses_no_packet() {
    assert_lossless(&[500, 2_000, 10_000, 25_000], |sync_us| {
        let mut world = idle_tunnel(Setup::default(), sync_us);
        send(&mut world, Some(FAST_US), 20 + sync_us / 250);
        losses(&mut world, |world| world.run_for_ms(80))
    });
}

#[test]
fn a_rekey_under_load_loses_no_packet() {
    assert_lossless(&[500, 2_000, 25_000], |sync_us| {
        let mut world = idle_tunnel(Setup::default(), sync_us);
        send(&mut world, Some(FAST_US), 20 + sync_us / 250);
        let lost = losses(&mut world, |world| {
            let now = world.now();
            world.peers_mut()[0].rekey(now);
            world.run_for_ms(30 + sync_us / 250);
        });
        assert_eq!(world.peers()[0].rekeys(), 1);
        lost
    });
}

#[test]
fn a_switchover_under_load_loses_no_packet() {
    assert_lossless(&[500, 2_000, 10_000], |sync_us| {
        let mut world = idle_tunnel(Setup::default(), sync_us);
        send(&mut world, Some(MODERATE_US), 100);
        losses(&mut world, |world| {
            let reply = ask(world, owner(world), OperatorRequest::handover(None));
            assert!(matches!(reply, OperatorReply::Done(_)), "{sync_us} us: {reply:?}");
            world.run_for_ms(100);
        })
    });
}

/// Checks that the outage after a crash under load stays short. A higher inbound sequence number
/// limit would make the new owner reject more packets as possible replays.
#[test]
fn the_outage_after_a_crash_under_load_stays_short() {
    let outage_ms = |sync_us, after_ms| {
        let setup = Setup { policy: TakeoverPolicy::Strict, ..Setup::default() };
        let mut world = idle_tunnel(setup, sync_us);
        send(&mut world, Some(MODERATE_US), after_ms);
        let (first, killed) = (owner(&world), world.now());
        world.kill(first);
        world.run_for_ms(120);
        assert_invariants(&mut world);
        world.peers()[0].longest_silence_ms(killed, world.now())
    };
    let longest = |sync_us| [100, 108, 116].map(|ms| outage_ms(sync_us, ms)).into_iter().max();
    for (sync_us, most_ms) in [(500, 44), (2_000, 44), (10_000, 79)] {
        let ms = longest(sync_us).unwrap();
        println!("sync time {sync_us} us: outage {ms} ms");
        assert!(ms <= most_ms, "sync time {sync_us} us: outage {ms} ms");
    }
}
