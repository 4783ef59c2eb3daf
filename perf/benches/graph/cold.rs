//! Compares the cost of cached frames with that of frames and buffer metadata that are in no cache.

use crate::Options;
use crate::bench::Bench;
use crate::support::clock::Tsc;
use crate::support::frames::{Load, Size};
use crate::support::report::{self, Row};
use crate::support::setup::Direction;
use holdfast_crypto::Engine;
use std::hint::black_box;

/// The number of bytes read to evict the CPU caches, which is enough for an L3 cache of up to about
/// 100 MiB.
const SWEEP_BYTES: usize = 256 << 20;
const CACHE_LINE: usize = 64;

pub(crate) fn run(options: &Options, tsc: Tsc) {
    // Zeroed pages would all share one physical page.
    let sweep = vec![1_u8; SWEEP_BYTES];
    let evict = || {
        black_box(black_box(&sweep).iter().step_by(CACHE_LINE).fold(0, |all, byte| all ^ byte));
    };
    for direction in [Direction::Encrypt, Direction::Decrypt] {
        for sas in [1, 1_000] {
            let loads = [Size::Octets(64), Size::Imix, Size::Octets(1420)]
                .map(|size| Load::usual(size, sas));
            for load in loads.iter().filter(|load| options.wants(&direction.row(load))) {
                let [mut warm, mut cold] =
                    [(); 2].map(|()| Bench::new(direction, load, Box::new(Engine), options.runs));
                let (warm, cold): (Vec<f64>, Vec<f64>) =
                    (0..options.runs).map(|_| (warm.run(tsc), cold.cold_run(evict, tsc))).unzip();
                let row = Row { ratio: Some(report::paired(&cold, &warm)), ..Row::default() };
                println!(
                    "{} {} sas={sas}: warm {:.0}, cold {:.0} cycles, ratio {}",
                    direction.name(),
                    load.size,
                    report::median(warm),
                    report::median(cold),
                    row.cycles_ratio(),
                );
            }
        }
    }
}
