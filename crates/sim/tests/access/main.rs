//! A property test that compares real members with a reference model of access.
//!
//! ```text
//!   seed --> draw --> Configuration --file--> real parser --> cluster of real members
//!                          |                                        |
//!                        model ------------- run compares ----------'
//! ```
//!
//! `HOLDFAST_CONFIGURATIONS` sets the number of configurations, and `HOLDFAST_FIRST_SEED` the first
//! seed. docs/contributing/tests.md explains how to add a feature to the model.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a test reports by panicking and prints"
)]

mod changes;
mod cluster;
mod directed;
mod draw;
mod file;
mod kept;
mod model;
mod packets;
mod plan;
mod promises;
mod routing;
mod run;
mod shell;
mod terms;

use holdfast_cluster::Mutation;
use run::{CONFIGURATIONS_PER_SEED, run};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

/// The number of configurations in a normal test run.
const CONFIGURATIONS: u64 = 1_200;

/// The number of failed seeds that are printed in full.
const REPORTS_MAX: usize = 3;

/// The cases that a run must have compared, each with its minimum in a thousand configurations.
const CASES_MIN: [(&str, u64); 40] = [
    ("clusters with a late member", 2),
    ("configurations during an upgrade", 10),
    ("upgrades", 2),
    ("failovers", 25),
    ("logins with a key", 30),
    ("logins with a certificate", 30),
    ("logins with a password", 30),
    ("logins with EAP-TLS", 20),
    ("logins with RADIUS", 30),
    ("logins with a PPK", 5),
    ("refusals of selected peers", 50),
    ("refusals of unknown peers", 20),
    ("refusals by disabled connections", 5),
    ("refusals of disabled users", 1),
    ("refusals of expired users", 1),
    ("tunnels of disabled connections ended", 5),
    ("tunnels of suspended users ended", 1),
    ("packets to disabled sites", 10),
    ("packets to peers allowed by rules", 20),
    ("packets to peers denied by rules", 100),
    ("narrowings", 100),
    ("previewed effects", 20),
    ("tunnels lost", 100),
    ("tunnels moved", 10),
    ("tunnels ended", 50),
    ("tunnels kept in part", 50),
    ("packets from peers passed", 2_000),
    ("packets from peers denied", 2_000),
    ("packets from peers mapped", 100),
    ("packets with source NAT", 100),
    ("packets to mapped hosts", 100),
    ("packets from mapped hosts", 200),
    ("packets to peers passed", 2_000),
    ("packets on static routes", 100),
    ("packets on learned routes", 100),
    ("packets between tunnels", 10),
    ("packets to the machine's networks", 30),
    ("packets that the router sent back", 30),
    ("packets of sites with several tunnels", 30),
    ("announcements for another site's addresses", 3),
];

/// The number of times that each case was compared.
#[derive(Default)]
struct Counts(BTreeMap<&'static str, u64>);

impl Counts {
    fn add(&mut self, case: &'static str) {
        self.add_many(case, 1);
    }

    fn add_many(&mut self, case: &'static str, count: usize) {
        *self.0.entry(case).or_default() += count as u64;
    }
}

fn variable(name: &str) -> Option<u64> {
    Some(std::env::var(name).ok()?.parse().unwrap_or_else(|_| panic!("{name} is not a number")))
}

/// Runs a seed on a thread of its own, so that a panic in a member names the seed.
fn run_seed(seed: u64, counts: &mut Counts) -> Result<(), String> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().name(format!("seed {seed}"));
        let thread = thread.spawn_scoped(scope, || run(seed, None, counts)).unwrap();
        thread.join().unwrap_or_else(|_| Err(format!("seed {seed} panicked")))
    })
}

#[test]
fn members_give_each_peer_the_connection_and_the_packets_that_the_model_gives() {
    let configurations = variable("HOLDFAST_CONFIGURATIONS").unwrap_or(CONFIGURATIONS);
    let first = variable("HOLDFAST_FIRST_SEED").unwrap_or(1);
    let (next, end) =
        (AtomicU64::new(first), first + configurations.div_ceil(CONFIGURATIONS_PER_SEED));
    let work = || {
        let mut counts = Counts::default();
        let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let seeds = seeds.take_while(|seed| *seed < end);
        let failures: Vec<String> =
            seeds.filter_map(|seed| run_seed(seed, &mut counts).err()).collect();
        (counts, failures)
    };
    let (mut counts, mut failures) = (Counts::default(), Vec::new());
    thread::scope(|scope| {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        for job in (0..cores).map(|_| scope.spawn(work)).collect::<Vec<_>>() {
            let (own, failed) = job.join().unwrap();
            own.0.into_iter().for_each(|(case, count)| counts.add_many(case, count as usize));
            failures.extend(failed);
        }
    });
    failures.iter().take(REPORTS_MAX).for_each(|report| println!("{report}"));
    failures.iter().for_each(|report| println!("{}", report.lines().next().unwrap()));
    counts.0.iter().for_each(|(case, count)| println!("{count:>9} {case}"));
    assert!(
        failures.is_empty(),
        "{} seeds failed; replay one with HOLDFAST_FIRST_SEED=SEED HOLDFAST_CONFIGURATIONS=1",
        failures.len()
    );
    for (case, min) in CASES_MIN {
        let count = counts.0.get(case).copied().unwrap_or(0);
        assert!(count >= configurations / 1_000 * min, "only {count} {case}");
    }
}

/// Asserts that a bug makes a seed fail with the `expected` difference. The seed `known` is tried
/// first, and the test prints a replacement if that seed no longer shows the bug.
fn assert_detected(mutation: Mutation, known: u64, expected: &str) {
    let found = [known].into_iter().chain(1..=40).find_map(|seed| {
        let report = run(seed, Some(mutation), &mut Counts::default()).err()?;
        Some(report.lines().next()?.to_owned()).filter(|it| it.contains(expected))
    });
    println!("{mutation:?}: {}", found.expect("a seed that shows the bug"));
}

#[test]
fn model_detects_a_child_sa_that_is_deleted_for_losing_a_part_of_its_networks() {
    assert_detected(
        Mutation::PartialChildDeleted,
        1,
        "fate LosesChild, and the model expects Continues",
    );
}

#[test]
fn model_detects_peers_that_meet_at_the_inside_router() {
    assert_detected(Mutation::PeersMeetAtRouter, 2, "and the model expects one of [None]");
}

#[test]
fn model_detects_a_packet_that_bypasses_source_nat() {
    assert_detected(Mutation::NatBypassed, 1, "and the model expects one of [None]");
}

#[test]
fn model_detects_a_user_of_another_domain() {
    assert_detected(Mutation::DomainIgnored, 5, "which is for the domain");
}

#[test]
fn model_detects_a_wider_connection_that_uses_the_addresses_of_a_narrower_one() {
    assert_detected(Mutation::OwnershipNeedsTunnel, 1, "which belongs to");
}
