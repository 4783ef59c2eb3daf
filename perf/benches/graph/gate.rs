//! Compares decryption through an open gate with decryption of packets that wait for their marks.
//!
//! The delay is a fixed number of packets, so that it is the same under a profiler. No other core
//! reads the marks, so the cost of sharing their cache lines is not included.

use crate::bench::{Bench, PACKETS_PER_ROUND};
use crate::support::clock::Tsc;
use crate::support::frames::{Load, Size};
use crate::support::report::{self, Row};
use crate::support::setup::Direction::Decrypt;
use crate::{Options, implementations};
use std::time::Duration;

/// The packet sizes, each with the number of rounds that a worker decrypts in about 0.5 ms.
const CASES: [(Size, usize); 2] = [(Size::Octets(64), 32), (Size::Octets(1420), 6)];

pub(crate) fn run(options: &Options, tsc: Tsc) {
    for sas in [1, 1_000] {
        for (size, rounds) in CASES {
            let load = Load::usual(size, sas);
            for (one, other) in implementations().into_iter().zip(implementations()) {
                let name = one.name();
                let gated = Row { direction: Some("decrypt-gate"), ..Decrypt.row(&load) };
                let cases =
                    [(Decrypt.row(&load), one, 0), (gated, other, rounds * PACKETS_PER_ROUND)];
                let mut benches = Vec::new();
                for (row, aead, waiting) in cases {
                    if options.wants(&row) && options.wants_implementation(name) {
                        let bench = Bench::with_gate(Decrypt, &load, aead, options.runs, waiting);
                        benches.push((bench, waiting, Vec::new()));
                    }
                }
                for _ in 0..options.runs {
                    benches.iter_mut().for_each(|(bench, _, runs)| runs.push(bench.run(tsc)));
                }
                let mut first = None;
                for (bench, waiting, runs) in benches {
                    bench.finish();
                    let [least, median, _] = report::spread(runs);
                    let wait_ms = waiting as f64 * median / tsc.cycles(Duration::from_millis(1));
                    let rate = *first.get_or_insert(median) / median;
                    println!(
                        "decrypt {size} sas={sas} {name}, {waiting} packets wait {wait_ms:.2} ms: \
                         minimum {least:.0}, median {median:.0} cycles, relative rate {rate:.2}"
                    );
                }
            }
        }
    }
}
