//! Child SA lifetimes in bytes and packets, across failovers.

use super::*;
use holdfast_datapath::WorkerEvent;
use holdfast_member::Input;
use holdfast_packet::{Nanos, ipv4, udp};
use holdfast_sim::world::Target;

/// A Child SA lifetime in packets that is short enough that one second of traffic uses a large part
/// of it.
const LIFE_PACKETS: u64 = 10_000;

#[test]
fn sa_is_rekeyed_before_its_packet_lifetime_ends_also_after_failover() {
    let setup = Setup { child_lifetime_packets: LIFE_PACKETS, ..Setup::default() };
    let mut world = connected(setup);
    let start = world.now();
    world.peers_mut()[0].set_traffic(start, Some(300));
    world.run_for_ms(3_000);
    assert_eq!(world.peers()[0].rekeys(), 1, "at 8 to 9 thousand packets of 3333 a second");
    let first = owner(&world);
    world.kill(first);
    takeover_ms(&mut world, first);
    let taken_over = world.now();
    world.run_for_ms(3_500);
    let rekeys = world.peers()[0].rekeys();
    assert!((2..=3).contains(&rekeys), "the successor continues the volume count: {rekeys} rekeys");
    let silence = world.peers()[0].longest_silence_ms(taken_over, world.now());
    assert!(silence <= 20, "silent for {silence} ms");
    assert_eq!(spent_sas(&world), 0);
    assert_invariants(&mut world);
}

#[test]
fn sa_at_its_packet_lifetime_carries_traffic_until_it_is_rekeyed() {
    let mut world = connected(Setup { child_lifetime_packets: LIFE_PACKETS, ..Setup::default() });
    let owner = owner(&world);
    let child = world.node(owner).unwrap().member().state().children().next();
    let spi = child.expect("an SA").parameters.inbound_spi;
    // Simulate that no rekey has happened and that the worker has received the whole lifetime.
    let event = WorkerEvent::Received { spi, sequence: LIFE_PACKETS, bytes: 0 };
    let spent = world.now();
    world.input(owner, Input::Worker { worker: 0, event });
    world.run_for_ms(100);
    assert_eq!(spent_sas(&world), 1);
    let peer = &world.peers()[0];
    assert_eq!(peer.rekeys(), 1);
    assert!(peer.longest_silence_ms(spent, world.now()) <= 5, "{peer:?}");
    assert_invariants(&mut world);
}

#[test]
fn sa_that_cannot_be_rekeyed_is_deleted_at_its_byte_lifetime() {
    // A normal first grant would exceed this lifetime.
    let small_numbers = true;
    let setup = Setup { child_lifetime_bytes: 5_000_000, small_numbers, ..Setup::default() };
    let mut world = large_packets(setup);
    world.peers_mut()[0].refuse_children();
    call_every_us(&mut world, 300);
    world.run_for_ms(2_000);
    assert_eq!(spent_sas(&world), 1);
    let peer = &world.peers()[0];
    assert_eq!(peer.sending(), None, "the peer received a Delete");
    let received: u64 = world.targets().iter().map(Target::received).sum();
    for bytes in [peer.most_received(), received * LARGE] {
        assert!((4_500_000..=5_000_000).contains(&bytes), "{bytes}");
    }
    assert_invariants(&mut world);
}

#[test]
fn busy_sa_with_large_packets_is_rekeyed_before_its_byte_lifetime_ends_without_packet_loss() {
    let setup = Setup { child_lifetime_bytes: 20_000_000, ..Setup::default() };
    let mut world = large_packets(setup);
    let unanswered = |world: &World| world.peers()[0].requests() - world.peers()[0].answers();
    // The first packet may arrive before its SA is installed.
    let before = unanswered(&world);
    call_every_us(&mut world, 100);
    // 14 MB per second.
    world.run_for_ms(3_000);
    world.peers_mut()[0].set_traffic(Nanos::MAX, None);
    world.run_for_ms(10);
    assert_eq!(unanswered(&world), before);
    let peer = &world.peers()[0];
    assert_eq!(peer.rekeys(), 2);
    assert!(peer.most_received() <= 20_000_000, "{}", peer.most_received());
    assert_eq!(spent_sas(&world), 0);
    assert_invariants(&mut world);
}

#[test]
fn sa_with_small_packets_survives_failover_and_is_rekeyed_before_its_byte_lifetime_ends() {
    let run_state = 5_000_000;
    // The strict policy does not rekey because of the takeover.
    let policy = TakeoverPolicy::Strict;
    let setup = Setup { child_lifetime_bytes: run_state, policy, ..Setup::default() };
    let mut world = connected(setup);
    world.peers_mut()[0].set_payload_len(256);
    call_every_us(&mut world, 300);
    // Use a third of the lifetime, with more packets than the whole lifetime would allow if they
    // were large.
    world.run_for_ms(2_000);
    let first = owner(&world);
    let pair = world.peers()[0].sending();
    world.kill(first);
    takeover_ms(&mut world, first);
    let taken_over = world.now();
    world.run_for_ms(1_000);
    assert_eq!(world.peers()[0].sending(), pair, "the SA stays in use");
    world.run_for_ms(2_500);
    let peer = &world.peers()[0];
    assert_eq!(peer.rekeys(), 1, "the successor continues the volume count");
    assert!(peer.most_received() <= run_state, "{}", peer.most_received());
    assert!(peer.longest_silence_ms(taken_over, world.now()) <= 20, "{peer:?}");
    assert_eq!(spent_sas(&world), 0);
    assert_invariants(&mut world);
}

/// The size of a large packet that a simulated peer sends inside its tunnel, in bytes.
const LARGE: u64 = 1_400;

/// Returns a simulation with a connected peer that sends inner packets of `LARGE` bytes.
fn large_packets(setup: Setup) -> World {
    let mut world = world(setup);
    let headers = ipv4::HEADER_LEN + udp::HEADER_LEN;
    world.peers_mut()[0].set_payload_len(LARGE as usize - headers);
    connect(world)
}

fn call_every_us(world: &mut World, interval_us: u64) {
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, Some(interval_us));
}

fn spent_sas(world: &World) -> usize {
    count(world, |event| matches!(event, MemberEvent::VolumeSpent { .. }))
}
