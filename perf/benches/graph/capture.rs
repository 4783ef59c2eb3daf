//! Measures the overhead of `holdfast capture` in a worker.
//!
//! Run it with `cargo bench -p holdfast-datapath --bench graph -- --capture [--runs N]`.

use crate::Options;
use crate::bench::{Bench, compare};
use crate::support::clock::Tsc;
use crate::support::frames::{Load, Size};
use crate::support::setup::Direction;
use holdfast_crypto::Engine;
use holdfast_datapath::{CaptureFate, CaptureFilter};

/// Returns the name and filter of each packet capture whose cost the benchmark measures, in output
/// order.
fn captures() -> [(&'static str, Option<CaptureFilter>); 4] {
    let all = CaptureFilter::default();
    [
        ("no capture", None),
        ("filter matches nothing", Some(CaptureFilter { spi: Some(1), ..all })),
        ("capturing drops, without any", Some(CaptureFilter { fate: CaptureFate::Dropped, ..all })),
        ("everything", Some(all)),
    ]
}

/// Benchmarks packet processing with each capture filter against processing without a packet
/// capture.
pub(crate) fn run(options: &Options, tsc: Tsc) {
    for direction in [Direction::Encrypt, Direction::Decrypt] {
        for size in [Size::Octets(64), Size::Octets(1420)] {
            let load = Load::usual(size, 1);
            let benches = captures().map(|(name, filter)| {
                let mut bench = Bench::new(direction, &load, Box::new(Engine), options.runs);
                filter.into_iter().for_each(|filter| bench.capture(filter));
                (name, bench)
            });
            compare(&format!("{} {size}", direction.name()), benches, options.runs, tsc);
        }
    }
}
