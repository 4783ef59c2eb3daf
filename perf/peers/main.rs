//! Peers that connect: how many a second, and what each takes of memory.
//! `cargo bench -p holdfast-member --bench peers -- [--peers N] [--json FILE]`.
//!
//! Pure code in one thread, no network and no disk: times are processor time of the gateway alone. A counting
//! allocator counts memory: octets asked for, without what the allocator itself adds.

#![allow(clippy::print_stdout, reason = "a bench prints its table")]
#![allow(clippy::expect_used, reason = "a bench has nobody to report an impossible setup to")]

mod clients;
mod cluster;
mod machine;
#[path = "../support/member.rs"]
mod member;
#[path = "../support/mod.rs"]
#[allow(dead_code, reason = "each bench uses its part of what they share")]
mod support;

use rustix::time::{ClockId, clock_gettime};
use support::report::{self, Row};

/// As many as one cluster is meant for.
const PEERS: u32 = 100_000;

/// Processor time of this thread in milliseconds: what else runs on the machine does not count.
fn cpu_ms() -> f64 {
    let now = clock_gettime(ClockId::ThreadCPUTime);
    now.tv_sec as f64 * 1e3 + now.tv_nsec as f64 / 1e6
}

fn figure(what: &str, peers: u32, value: f64, unit: &'static str) -> Row {
    Row { sas: Some(peers), ..Row::default() }.counted(what, value, unit)
}

fn main() {
    let named = report::option("--peers").and_then(|count| count.parse().ok());
    let peers = named.unwrap_or(PEERS);
    let mut rows = machine::measure(peers);
    rows.extend(cluster::measure(peers));
    rows.iter().for_each(|row| println!("{row}"));
    let value = |row: &Row| format!("{:.0}", row.value.unwrap_or(f64::NAN));
    let table = report::table(&rows, &["what", "unit"], "sas", value);
    report::write(
        "peers",
        &rows,
        named.is_none(),
        &format!(
            "Rates are per second of CPU time. Memory is counted by the allocator.\n\n{table}"
        ),
    );
}
