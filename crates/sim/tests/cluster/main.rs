//! Tests of the invariants and the failover guarantees on a simulated cluster, and their shared
//! helpers.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a test reports by panicking and prints"
)]

mod access_rules;
mod accounting;
mod addresses;
mod advice;
mod agents;
mod backup_tunnels;
mod bgp_failover;
mod bgp_sessions;
mod blackholed_port;
mod cipher_sharing;
mod crl_downloads;
mod crls;
mod direct_nat;
mod directions;
mod disconnects;
mod diverged_config;
mod dpd;
mod drains;
mod failover_reports;
mod feature_levels;
mod floods;
mod forwarding;
mod full_tunnel;
mod groups;
mod handover;
mod health;
mod idle_tunnels;
mod initiating;
mod invariants;
mod ipv6;
mod kept_sessions;
mod late_packets;
mod latency;
mod line_rate;
mod listing;
mod logins;
mod maintenance;
mod marks;
mod members;
mod migration;
mod nat_rebinding;
mod neighbours;
mod one_network;
mod one_way_tunnels;
mod operator;
mod outside_v6;
mod path_mtu;
mod peer_names;
mod per_worker;
mod placement;
mod policies;
mod radius_health;
mod readiness;
mod reassignments;
mod records;
mod redundancy;
mod rekeys;
mod restart;
mod restored;
mod revoke;
mod sa_changes;
mod second_vip;
mod services;
mod session_log;
mod settings;
mod shapes;
mod shards;
mod silent_targets;
mod source_nat;
mod steering;
mod succession;
mod takeover;
mod target_paths;
mod targets;
mod trace;
mod transport;
mod volume;
mod witness_secrets;

use holdfast_api::{
    ConnectionInfo, ConnectionListRequest, Failure, FailureKind, Health, Problem, ProblemCode,
};
use holdfast_cluster::MemberId;
use holdfast_ike::TakeoverPolicy;
use holdfast_member::{MemberEvent, OperatorReply, OperatorRequest, StatusReply, testing};
use holdfast_sim::world::{Peer, Setup, World};

/// The default timeout for waiting on a condition in the cluster simulation, in virtual
/// milliseconds.
const TIMEOUT_MS: u64 = 10_000;

/// Returns whether `scripts/test long` is running. It tries all seeds and timings, while a normal
/// run tries a sample.
fn is_long() -> bool {
    std::env::var_os("HOLDFAST_LONG").is_some()
}

/// Returns the seeds to run: `many` under `scripts/test long` and a quarter of that otherwise.
/// `HOLDFAST_SEEDS` overrides the count.
fn seeds(many: u64) -> std::ops::RangeInclusive<u64> {
    let wanted = std::env::var("HOLDFAST_SEEDS").ok().and_then(|text| text.parse().ok());
    let usual = if is_long() { many } else { many.div_ceil(4).max(2) };
    1..=wanted.unwrap_or(usual)
}

/// Returns time offsets below `end_us`. They are `step_us` apart under `scripts/test long`, and
/// three times as far apart otherwise.
fn moments(end_us: u64, step_us: usize) -> std::iter::StepBy<std::ops::Range<u64>> {
    (0..end_us).step_by(if is_long() { step_us } else { 3 * step_us })
}

/// Creates a simulation and prints its seed, which is shown if the test fails.
fn world(setup: Setup) -> World {
    println!("seed {}: {setup:?}", setup.seed);
    World::new(setup).unwrap()
}

/// Returns a simulation with an owner and with connected peers whose requests are answered.
fn connected(setup: Setup) -> World {
    connect(world(setup))
}

/// Returns a setup whose SAs are exempt from waiting, so that a crash makes them ambiguous.
fn exempt() -> Setup {
    Setup { replay_sync: false, ..Setup::default() }
}

fn connect(mut world: World) -> World {
    world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).expect("an owner");
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.connect(now));
    world
        .run_until(TIMEOUT_MS, |world| world.peers().iter().all(Peer::is_connected))
        .expect("tunnels");
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, Some(1_000)));
    world
        .run_until(TIMEOUT_MS, |world| world.peers().iter().all(|peer| peer.answers() > 0))
        .expect("answers");
    world
}

fn owner(world: &World) -> MemberId {
    world.owner().expect("an owner")
}

/// Runs the simulation until a member other than `before` is the owner.
#[track_caller]
fn run_until_replaced(world: &mut World, before: MemberId) {
    let is_replaced = |world: &World| world.owner().is_some_and(|owner| owner != before);
    world.run_until(TIMEOUT_MS, is_replaced).expect("a new owner");
}

/// Runs the simulation until an owner (active node) other than `before` serves the first peer, and
/// returns the elapsed milliseconds.
fn takeover_ms(world: &mut World, before: MemberId) -> u64 {
    let start = world.now();
    run_until_replaced(world, before);
    world
        .run_until(TIMEOUT_MS, |world| world.peers()[0].first_answer_since(start).is_some())
        .expect("an answer through the new owner");
    world.now().ms_since(start)
}

/// Kills the owner, and asserts that the first peer is answered within 60 ms and sees no longer gap
/// in the next two seconds.
fn assert_fast_failover(world: &mut World) {
    let (first, killed) = (owner(world), world.now());
    world.kill(first);
    let ms = takeover_ms(world, first);
    assert!(ms <= 60, "outage {ms} ms");
    world.run_for_ms(2_000);
    let silence = world.peers()[0].longest_silence_ms(killed, world.now());
    assert!(silence <= 60, "silent for {silence} ms");
}

fn ask(world: &mut World, member: MemberId, request: OperatorRequest) -> OperatorReply {
    let question = world.ask(member, request);
    for _ in 0..TIMEOUT_MS {
        if let Some(reply) = world.answer(member, question) {
            return reply;
        }
        world.run_for_ms(1);
    }
    panic!("no answer");
}

/// Asserts that a request was refused because it must be sent to `owner`.
fn assert_refers_to(refused: &Failure, owner: MemberId) {
    assert_eq!(refused.kind(), FailureKind::NotOwner, "{refused:?}");
    assert_eq!(refused.next_action, format!("run the command on member {owner}"));
}

fn status(world: &mut World, member: MemberId) -> StatusReply {
    match ask(world, member, OperatorRequest::STATUS) {
        OperatorReply::Status(reply) => *reply,
        other => panic!("{other:?}"),
    }
}

/// Returns the problems in a member's status, each with its recommended action.
fn problems(world: &mut World, member: MemberId) -> Vec<(String, String)> {
    let problems = status(world, member).problems.into_iter();
    problems.map(|problem| (problem.what, problem.next_action)).collect()
}

/// The code and the subject of each problem, or of each notice, in a status.
type Codes = Vec<(ProblemCode, String)>;

/// Returns a running member's health, problems and notices, and asserts that all running members agree.
#[track_caller]
fn agreed_verdict(world: &mut World) -> (Health, Codes, Codes) {
    let codes = |mut all: Vec<Problem>| -> Codes {
        all.sort_by_key(|it| (it.subject.clone(), it.code.clone()));
        all.into_iter().map(|it| (it.known_code().unwrap(), it.subject)).collect()
    };
    let members: Vec<_> = world.nodes().map(|(id, _)| id).collect();
    let verdicts = members.into_iter().filter_map(|id| world.verdict(id));
    let verdicts: Vec<_> =
        verdicts.map(|(health, it)| (health, codes(it.problems), codes(it.notices))).collect();
    assert!(verdicts.len() > 1 && verdicts.iter().all(|it| *it == verdicts[0]), "{verdicts:#?}");
    verdicts[0].clone()
}

fn about(code: ProblemCode, subjects: &[&str]) -> Codes {
    subjects.iter().map(|subject| (code, (*subject).to_owned())).collect()
}

const ALL_IS_WELL: (Health, Codes, Codes) = (Health::Ok, Vec::new(), Vec::new());

fn standby(world: &World) -> MemberId {
    world.nodes().map(|(id, _)| id).find(|id| *id != owner(world)).expect("a standby")
}

/// Makes a request as the CLI does on `member`, which may forward it to the owner.
fn call(
    world: &mut World,
    member: MemberId,
    request: holdfast_api::RequestKind,
) -> holdfast_api::ResponseKind {
    let ticket = world.call(member, holdfast_control::Access::Full, request);
    for _ in 0..TIMEOUT_MS {
        if let Some(response) = world.response(member, ticket) {
            return response;
        }
        world.run_for_ms(1);
    }
    panic!("no response");
}

fn connection_info(world: &mut World, member: MemberId, name: &str) -> ConnectionInfo {
    let request = ConnectionListRequest { name: name.to_owned(), after: String::new() };
    match call(world, member, holdfast_api::RequestKind::ConnectionList(request)) {
        holdfast_api::ResponseKind::ConnectionList(mut list) => list.connections.remove(0),
        other => panic!("{other:?}"),
    }
}

/// Returns a setup with slow timers, for tests that cover minutes.
fn unhurried() -> Setup {
    let timing = holdfast_replica::Timing { tick_ms: 50, ..Setup::default().timing };
    Setup { timing, housekeeping_us: 50_000, ..Setup::default() }
}

/// Kills the owner, and starts it again as a standby.
fn replace_owner(world: &mut World) {
    let first = owner(world);
    world.kill(first);
    run_until_replaced(world, first);
    world.run_for_ms(1_000);
    world.restart(first, false).expect("a member");
    world.run_for_ms(1_000);
}

fn count(world: &World, wanted: impl Fn(&MemberEvent) -> bool) -> usize {
    world.nodes().flat_map(|(_, node)| node.events()).filter(|(_, event)| wanted(event)).count()
}

/// Asserts that the simulated cluster violated no invariant. Prints all members' events on failure.
fn assert_invariants(world: &mut World) {
    let violations = world.final_violations();
    if !violations.is_empty() {
        for (id, node) in world.nodes() {
            for (at, event) in node.events() {
                println!("{:>9} us member {id}: {event}", at.0 / 1_000);
            }
        }
    }
    assert_eq!(violations, []);
}
