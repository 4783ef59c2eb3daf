//! Compares the cost of subnet policies with that of single-host policies.
//!
//! Run it with `cargo bench -p holdfast-datapath --bench graph -- --networks [--runs N]`.

use crate::Options;
use crate::bench::{Bench, NoAead, compare};
use crate::support::clock::Tsc;
use crate::support::frames::{Load, Size};
use crate::support::setup::Direction;
use holdfast_crypto::{AeadBurst, Engine};

/// The numbers of IPsec peers with which the benchmark runs. Each peer has one SA and one security
/// policy.
const PEERS: [u32; 3] = [1_000, 5_000, 50_000];
/// The AEAD implementations that the benchmark runs with: the real one, and one that skips the
/// cryptography.
const AEADS: [fn() -> Box<dyn AeadBurst>; 2] = [|| Box::new(Engine), || Box::new(NoAead)];

/// Compares the cost of encryption for peers whose traffic selector is one host with the cost for
/// as many peers whose selector is a subnet. The two cases are measured alternately.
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
