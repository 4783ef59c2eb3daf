//! What a policy for a network costs beside one for a host: `cargo bench -p holdfast-datapath --bench graph -- --networks [--runs N]`.

use crate::Options;
use crate::bench::{Bench, NoAead, compare};
use crate::support::clock::Tsc;
use crate::support::frames::{Load, Size};
use crate::support::setup::Direction;
use holdfast_crypto::{AeadBurst, Engine};

/// Peers with an SA and a policy each.
const PEERS: [u32; 3] = [1_000, 5_000, 50_000];
/// With cryptography and without.
const AEADS: [fn() -> Box<dyn AeadBurst>; 2] = [|| Box::new(Engine), || Box::new(NoAead)];

/// Encrypts for peers with a host each, and for as many with a network each, in turns.
pub(crate) fn run(options: &Options, tsc: Tsc) {
    for sas in PEERS {
        for aead in AEADS {
            let bench = |networks| {
                let load = Load { networks, ..Load::usual(Size::Octets(64), sas) };
                Bench::new(Direction::Encrypt, &load, aead(), options.runs)
            };
            let what = format!("encrypt 64 bytes, peers: {sas}, {}", aead().name());
            let benches =
                [("one host per peer", bench(false)), ("one network per peer", bench(true))];
            compare(&what, benches, options.runs, tsc);
        }
    }
}
