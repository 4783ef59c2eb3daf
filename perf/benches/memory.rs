//! Measures the memory used by an SA, a policy and a flow. Run it with
//! `./perf/run memory [--json FILE]`.
//!
//! A counting allocator makes the results exact and reproducible. It counts the bytes requested,
//! without the allocator's own overhead.

#![allow(clippy::print_stdout, reason = "a bench prints its table")]
#![allow(clippy::expect_used, reason = "a bench has nobody to report an impossible setup to")]

#[path = "../support/mod.rs"]
#[allow(dead_code, reason = "each bench uses its part of what they share")]
mod support;

use allocation_counter::measure;
use holdfast_crypto::{AeadAlgorithm, Level, Portable};
use holdfast_datapath::{SaRef, Worker, WorkerLimits, WorkerParts};
use holdfast_ipsec::{
    ChildSaParameters, Encapsulation, InboundSa, Mode, OutboundSa, SaKey, Selectors, SequenceRange,
    Spd, Spi, TrafficSelector,
};
use holdfast_packet::{MacAddr, MemoryPort};
use std::net::Ipv4Addr;
use support::report::{self, Row};

/// The number of objects of each kind that the memory benchmark creates, large enough to make
/// shared overhead negligible.
const MANY: u32 = 65_536;
const WINDOWS: [u32; 3] = [64, 1024, 131_072];

fn main() {
    let algorithms = [AeadAlgorithm::Aes128Gcm16, AeadAlgorithm::Aes256Gcm16];
    let mut rows: Vec<Row> = algorithms.into_iter().flat_map(sas).collect();
    rows.extend(preallocated());
    rows.iter().for_each(|row| println!("{row}"));
    let bytes = |row: &Row| format!("{:.0}", row.value.unwrap_or(f64::NAN));
    let table = report::table(&rows, &["what", "aead", "window"], "unit", bytes);
    let level = Level::chosen();
    report::write("memory", &rows, true, &format!("Keys expanded for {level}.\n\n{table}"));
}

/// Measures outbound and inbound SAs, including all heap memory that they own.
fn sas(algorithm: AeadAlgorithm) -> Vec<Row> {
    let row = |window| Row { aead: Some(algorithm.name()), window, ..Row::default() };
    let outbound =
        retained_bytes(|| Box::new(OutboundSa::new(&parameters(algorithm, 1, 64), range())));
    let mut rows = vec![row(None).counted("outbound SA", outbound, "octets")];
    let halved = retained_bytes(|| {
        let mut sa = Box::new(OutboundSa::new(&parameters(algorithm, 1, 64), range()));
        sa.compact_key();
        sa
    });
    rows.push(row(None).counted("outbound SA among many", halved, "octets"));
    for window in WINDOWS {
        let parameters = parameters(algorithm, 1, window);
        let inbound = retained_bytes(|| Box::new(InboundSa::new(&parameters, 0, u64::MAX)));
        rows.push(row(Some(window)).counted("inbound SA", inbound, "octets"));
    }
    rows
}

/// Measures the memory that a worker preallocates per SA pair and per flow, and the memory of a
/// single-host policy.
fn preallocated() -> Vec<Row> {
    let few = WorkerLimits { sas: 64, flows: 64, ..WorkerLimits::default() };
    let none = retained_bytes(|| worker(few));
    let pairs = retained_bytes(|| worker(WorkerLimits { sas: MANY as usize, ..few })) - none;
    let flows = retained_bytes(|| worker(WorkerLimits { flows: MANY as usize, ..few })) - none;
    let policies = retained_bytes(|| {
        let mut spd = Spd::new();
        for n in 0..MANY {
            let parameters = parameters(AeadAlgorithm::Aes128Gcm16, n, 64);
            spd.insert(
                parameters.selectors,
                SaRef { worker: 0, slot: parameters.inbound_spi.into() },
            );
        }
        spd
    });
    let row = |what, bytes: f64| Row::default().counted(what, bytes / f64::from(MANY), "octets");
    vec![
        row("place for a pair of SAs in a worker", pairs),
        row("place for a flow in a worker", flows),
        row("policy for a host", policies),
    ]
}

/// Returns the heap bytes retained by the value that `make` returns.
fn retained_bytes<T>(make: impl FnOnce() -> T) -> f64 {
    let mut created = None;
    let counted = measure(|| created = Some(make()));
    drop(created);
    counted.bytes_current as f64
}

fn worker(limits: WorkerLimits) -> Worker<MemoryPort> {
    let port = || MemoryPort::new(MacAddr([2, 0, 0, 0, 0, 1]), 1500);
    let (parts, _controls) = WorkerParts::single_worker(port(), port(), Box::new(Portable), limits);
    Worker::new(parts)
}

fn range() -> SequenceRange {
    SequenceRange::new(1, u64::from(u32::MAX))
}

fn parameters(algorithm: AeadAlgorithm, n: u32, window_packets: u32) -> ChildSaParameters {
    let bytes = vec![7; SaKey::keymat_len(algorithm)];
    let key = || SaKey::new(algorithm, &bytes).expect("the right length");
    let spi = Spi::new(0x10000 + n).expect("not reserved");
    ChildSaParameters {
        inbound_spi: spi,
        outbound_spi: spi,
        inbound_key: key(),
        outbound_key: key(),
        esn: false,
        window_packets,
        local: [198, 51, 100, 1].into(),
        remote: [100, 64, 0, 1].into(),
        encapsulation: Encapsulation::Esp,
        mode: Mode::Tunnel,
        selectors: Selectors {
            local: vec![TrafficSelector::host(Ipv4Addr::new(192, 0, 2, 2))],
            remote: vec![TrafficSelector::host(Ipv4Addr::from_bits(0x0a00_0000 + n))],
        },
        connection: "bench".to_owned(),
    }
}
