//! Measures the IKE handshake rate and the memory per connected peer.
//!
//! Run it with `cargo bench -p holdfast-member --bench peers -- [--peers N] [--json FILE]`.
//! `--turns N` instead measures the longest turn with N peers and as many routes.
//!
//! The benchmark runs in one thread without network or disk I/O. Times are the CPU time of the
//! gateway alone. Memory is measured with a counting allocator, as the bytes requested, without the
//! allocator's own overhead.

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

/// The default number of peers, which is the number that one cluster is designed for.
const PEERS: u32 = 100_000;

/// Returns this thread's CPU time in milliseconds, which excludes other load on the machine.
fn cpu_ms() -> f64 {
    let now = clock_gettime(ClockId::ThreadCPUTime);
    now.tv_sec as f64 * 1e3 + now.tv_nsec as f64 / 1e6
}

fn figure(what: &str, peers: u32, value: f64, unit: &'static str) -> Row {
    Row { sas: Some(peers), ..Row::default() }.counted(what, value, unit)
}

fn main() {
    if let Some(count) = report::option("--turns").and_then(|it| it.parse().ok()) {
        return cluster::turns::measure(count).iter().for_each(|row| println!("{row}"));
    }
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
