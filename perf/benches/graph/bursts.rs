//! Measures the cost per packet in short bursts, where fewer packets share the fixed cost of a
//! poll.

use crate::bench::{Bench, compare};
use crate::support::clock::Tsc;
use crate::support::frames::{Load, Size};
use crate::support::setup::Direction;
use crate::{Options, implementations};
use holdfast_packet::BURST;

pub(crate) fn run(options: &Options, tsc: Tsc) {
    for direction in [Direction::Encrypt, Direction::Decrypt] {
        let benches =
            [(BURST, "64 per poll"), (16, "16 per poll"), (4, "4 per poll"), (1, "1 per poll")]
                .map(|(burst, name)| {
                    let load = Load { burst, ..Load::usual(Size::Octets(64), 1) };
                    (name, Bench::new(direction, &load, implementations().remove(0), options.runs))
                });
        compare(&format!("{} 64 bytes", direction.name()), benches, options.runs, tsc);
    }
}
