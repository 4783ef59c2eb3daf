//! Packets that do not come as fast as they are taken: in short bursts, where nothing is done once for many, and at a
//! share of the highest rate, where it counts how long each takes. `pace.c` does this to the ports of every implementation.

use crate::case::{Case, PACKETS};
use crate::support::clock::Tsc;
use crate::support::frames::Size;
use crate::support::report::{self, Row};
use crate::{Implementation, Replay, measure};
use holdfast_crypto::AeadAlgorithm;
use holdfast_packet::BURST;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// What `perf/wire/run` names: the library it has built.
const LIBRARY: &str = "HOLDFAST_PACE_LIBRARY";
const BURSTS: [usize; 3] = [1, 4, 16];
const LOADS_PERCENT: [u32; 3] = [10, 50, 90];

/// How packets come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    /// As many as are asked for.
    Saturated,
    /// At once, but no more than so many in a poll.
    Bursts(usize),
    /// So many a second.
    Rate(u64),
}

impl Replay<'_> {
    /// Has the program of this command meet its packets at the replay's pace.
    pub(crate) fn pace(&self, command: &mut Command) {
        let (burst, pps) = match self.pace {
            Pace::Saturated => return,
            Pace::Bursts(burst) => (burst, 0),
            Pace::Rate(pps) => (BURST, pps),
        };
        let order = format!("{PACKETS} {burst} {pps} {}", self.latencies_file().display());
        let library = std::env::var_os(LIBRARY).expect("perf/wire/run has built it");
        command.env("LD_PRELOAD", library).env("HOLDFAST_PACE", order);
    }

    fn latencies_file(&self) -> PathBuf {
        self.folder.join("latencies")
    }

    /// The median and the 99th percentile in each window of the last measurement, in microseconds.
    fn latencies_us(&self) -> Vec<[f64; 2]> {
        let text = fs::read_to_string(self.latencies_file()).expect("packets were timed");
        let us = |word: &str| word.parse::<f64>().ok().map(|ns| ns / 1e3);
        let window = |line: &str| {
            let (median, late) = line.split_once(' ')?;
            Some([us(median)?, us(late)?])
        };
        text.lines().filter_map(window).collect()
    }
}

/// Whether short bursts are measured with this case: where the cipher hides least.
pub(crate) fn has_bursts(case: &Case) -> bool {
    has_latencies(case) && case.load.size == Size::Octets(64)
}

/// Whether latencies are.
pub(crate) fn has_latencies(case: &Case) -> bool {
    case.load.algorithm == AeadAlgorithm::Aes128Gcm16 && case.load.size != Size::Imix
}

/// Cycles a packet with each length of burst, which stands for its size.
pub(crate) fn bursts(replay: &Replay<'_>, rounds: usize, tsc: Tsc) -> Vec<Row> {
    let of = |burst| {
        let rows = measure(&Replay { pace: Pace::Bursts(burst), ..*replay }, rounds, tsc);
        rows.into_iter().map(move |row| Row { what: Some(format!("{burst} a poll")), ..row })
    };
    BURSTS.into_iter().flat_map(of).collect()
}

/// Latencies of each implementation at shares of its own highest rate: those of its median window.
pub(crate) fn latencies(replay: &Replay<'_>, rounds: usize, tsc: Tsc) -> Vec<Row> {
    let highest = Implementation::all().into_iter().zip(measure(replay, 1, tsc));
    let highest: Vec<_> = highest.filter(|(who, _)| *who != Implementation::PortsAlone).collect();
    let mut rows = Vec::new();
    for percent in LOADS_PERCENT {
        let mut windows = vec![Vec::new(); highest.len()];
        let mpps = |row: &Row| row.mpps_p50.unwrap_or_default() * f64::from(percent) / 100.0;
        for _ in 0..rounds {
            for ((who, row), windows) in highest.iter().zip(&mut windows) {
                let paced = Replay { pace: Pace::Rate((mpps(row) * 1e6) as u64), ..*replay };
                let dropped: u64 = who.measure(&paced).iter().map(|figure| figure.dropped).sum();
                assert_eq!(dropped, 0, "{} by {}", replay.case, who.name());
                windows.extend(paced.latencies_us());
            }
        }
        for ((_, row), windows) in highest.iter().zip(windows) {
            let paced = Row { cycles: None, mpps_p50: Some(mpps(row)), ..row.clone() };
            for (at, name) in ["p50", "p99"].into_iter().enumerate() {
                let [_, median, _] = report::spread(windows.iter().map(|us| us[at]).collect());
                rows.push(paced.clone().counted(&format!("{name} at {percent} %"), median, "us"));
            }
        }
    }
    rows
}

/// A line for each implementation, a column for each load and percentile.
pub(crate) fn latencies_markdown(rows: &[Row]) -> String {
    let cell = |row: &Row| format!("{:.1}", row.value.unwrap_or(f64::NAN));
    let table = report::table(rows, &["direction", "size", "implementation"], "what", cell);
    format!("Microseconds, at a share of each program's own highest rate.\n\n{table}")
}
