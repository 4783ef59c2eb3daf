//! Measures the port-to-port latency at several percentages of each program's own maximum rate.

use crate::device::PORTS_ALONE;
use crate::gateway;
use crate::pace::{Feed, Program, Replay};
use crate::support::clock::Tsc;
use crate::support::report::{self, Row};

/// The default number of latency measurement windows for each benchmarked program and load level.
pub(crate) const ROUNDS: usize = 31;
const LOADS_PERCENT: [u32; 3] = [10, 50, 90];
/// The length of a latency measurement window in microseconds. Each window starts with an empty
/// queue, so a stall of the machine affects only one window.
const WINDOW_US: f64 = 100_000.0;

/// Returns the 50th and 99th latency percentiles of each program at each load. Each value is the
/// median over the measurement windows.
pub(crate) fn measure(
    replay: &Replay<'_>,
    programs: &mut [Program],
    rounds: usize,
    tsc: Tsc,
) -> Vec<Row> {
    let mut rows = Vec::new();
    for percent in LOADS_PERCENT {
        let mut windows = vec![Vec::new(); programs.len()];
        for _ in 0..rounds {
            let all = programs.iter_mut().zip(&mut windows);
            for (program, windows) in all.filter(|(program, _)| program.name != PORTS_ALONE) {
                // The maximum rate drifts on a shared machine, so it is measured just before each
                // window.
                let gap = program.cycles(Feed::Warm) * 100.0 / f64::from(percent);
                let mpps = tsc.mhz / gap;
                let [p50, p99] = program.latency((mpps * WINDOW_US).ceil() as usize, gap);
                windows.push([mpps, p50 / tsc.mhz, p99 / tsc.mhz]);
            }
        }
        for (program, windows) in programs.iter().zip(windows).filter(|(_, all)| !all.is_empty()) {
            let [mpps, p50, p99] =
                [0, 1, 2].map(|at| report::median(windows.iter().map(|all| all[at]).collect()));
            let row = Row {
                implementation: Some(program.name.to_owned()),
                version: gateway::version(program.name, replay),
                mpps_p50: Some(mpps),
                ..replay.case.row(program.name)
            };
            rows.push(row.clone().counted(&format!("p50 at {percent} %"), p50, "us"));
            rows.push(row.counted(&format!("p99 at {percent} %"), p99, "us"));
        }
    }
    rows
}

/// Renders a Markdown table of latencies, with a line for each benchmarked program and a column for
/// each load and percentile.
pub(crate) fn markdown(rows: &[Row]) -> String {
    let cell = |row: &Row| format!("{:.1}", row.value.unwrap_or(f64::NAN));
    let table = report::table(rows, &["direction", "size", "implementation"], "what", cell);
    format!("Microseconds, at a share of each program's own highest rate.\n\n{table}")
}
