//! The chart of throughput over time: one panel for each event.

use crate::case::{Case, Direction, Kind};
use crate::clock::machine;
use crate::measure::Finding;
use crate::trial::Outcome;
use holdfast_testbed::svg::{BENCHMARK_STYLE, WIDTH, document, escaped};
use std::fmt::Write;

const HEIGHT: f64 = 356.0;
const LEFT: f64 = 56.0;
const GAP: f64 = 20.0;
const TOP: f64 = 124.0;
const BOTTOM: f64 = 306.0;
/// The time that each panel of the throughput chart shows before and after its event, such as a
/// rekey or a switchover.
const BEFORE_MS: i64 = 150;
const AFTER_MS: i64 = 450;
const BIN_MS: i64 = 5;
const TICK_MS: usize = 100;

/// Draws an SVG chart of the throughput around each measured event, such as a rekey or a
/// switchover. It shows the first traffic profile that has events, preferring decryption. Returns
/// `None` if no event was measured.
pub(crate) fn svg(findings: &[(Case, Finding)]) -> Option<String> {
    let events = || findings.iter().filter(|(case, _)| case.kind != Kind::Rate);
    let (first, _) = events().min_by_key(|(case, _)| case.load.direction != Direction::Decrypt)?;
    let panels: Vec<_> = events()
        .filter(|(case, _)| (case.load, case.commit_us) == (first.load, first.commit_us))
        .filter_map(|(case, finding)| {
            Some((case.kind, finding.trials.first()?, finding.event_ms as i64))
        })
        .collect();
    let peaks =
        panels.iter().flat_map(|(_, trial, event_ms)| bins(trial, *event_ms).map(|(_, mpps)| mpps));
    let peak = peaks.fold(0.1, f64::max);
    let tick =
        [0.1, 0.2, 0.5, 1.0, 2.0, 5.0].into_iter().find(|tick| peak / tick <= 6.0).unwrap_or(10.0);
    let ticks = (peak / tick).ceil();
    let y = |mpps: f64| BOTTOM - mpps / (ticks * tick) * (BOTTOM - TOP);

    let title = "Throughput of a three-member cluster";
    let load = first.load;
    let mut out = format!(
        "<text class=\"title\" x=\"24\" y=\"30\">{title}</text>\n\
         <text class=\"quiet\" x=\"24\" y=\"50\">One worker {}s packets of size {} for {}. A log flush takes {} ms. {}.</text>\n\
         <text class=\"quiet\" x=\"24\" y=\"66\">The dashed line is the offered load. Output above that line is packets \
         that had to wait.</text>\n\
         <text class=\"quiet\" x=\"{}\" y=\"{}\" text-anchor=\"end\">Mpps</text>\n\
         <text class=\"quiet\" x=\"{}\" y=\"{}\" text-anchor=\"end\">milliseconds after the event</text>\n",
        load.direction.name(),
        load.size.name(),
        holdfast_testbed::tool::counted(load.tunnels, "tunnel"),
        first.commit_us as f64 / 1e3,
        escaped(&machine()),
        LEFT - 8.0,
        TOP - 14.0,
        WIDTH - GAP,
        BOTTOM + 36.0,
    );
    let levels = || (0..=ticks as u32).map(|step| f64::from(step) * tick);
    for mpps in levels() {
        let (x, y, digits) = (LEFT - 8.0, y(mpps) + 4.0, usize::from(tick < 1.0));
        let _ = writeln!(
            out,
            "<text class=\"quiet\" x=\"{x}\" y=\"{y:.1}\" text-anchor=\"end\">{mpps:.digits$}</text>"
        );
    }
    let width = (WIDTH - LEFT) / panels.len() as f64 - GAP;
    for (index, &(kind, trial, event_ms)) in panels.iter().enumerate() {
        let left = LEFT + index as f64 * (width + GAP);
        let x = |ms: i64| left + (ms + BEFORE_MS) as f64 / (BEFORE_MS + AFTER_MS) as f64 * width;
        let (name, result) = caption(kind, trial);
        let _ = writeln!(
            out,
            "<text class=\"name\" x=\"{left:.1}\" y=\"{}\">{name}</text><text x=\"{left:.1}\" y=\"{}\">{result}</text>",
            TOP - 30.0,
            TOP - 14.0,
        );
        let mut grid: String =
            levels().map(|mpps| format!("M{left:.1} {:.1}h{width:.1}", y(mpps))).collect();
        let _ = write!(grid, "M{:.1} {TOP}V{BOTTOM}", x(0));
        let _ = writeln!(out, "<path class=\"grid\" d=\"{grid}\"/>");
        for ms in (-100..AFTER_MS).step_by(TICK_MS) {
            let (x, y) = (x(ms), BOTTOM + 16.0);
            let _ = write!(
                out,
                "<text class=\"quiet\" x=\"{x:.1}\" y=\"{y}\" text-anchor=\"middle\">{ms}</text>"
            );
        }
        let steps = bins(trial, event_ms)
            .map(|(ms, mpps)| format!("V{:.1}H{:.1}", y(mpps), x(ms + BIN_MS)));
        let steps: String = steps.collect();
        let from = if kind == Kind::Idle { x(0) } else { left };
        let _ = writeln!(
            out,
            "\n<path class=\"ours\" fill-opacity=\".75\" d=\"M{left:.1} {BOTTOM}{steps}V{BOTTOM}Z\"/>\n\
             <path stroke=\"currentColor\" stroke-dasharray=\"4 3\" d=\"M{from:.1} {:.1}H{:.1}\"/>",
            y(trial.pps / 1e6),
            x(AFTER_MS),
        );
    }
    Some(document(title, HEIGHT, BENCHMARK_STYLE, &out))
}

/// Returns the chart's throughput in Mpps for each short interval around an event such as a
/// switchover, with the interval's start in milliseconds relative to the event.
fn bins(trial: &Outcome, event_ms: i64) -> impl Iterator<Item = (i64, f64)> {
    let packets =
        move |ms: i64| usize::try_from(event_ms + ms).ok().and_then(|at| trial.timeline.get(at));
    (-BEFORE_MS..AFTER_MS).step_by(BIN_MS as usize).map(move |start| {
        (
            start,
            f64::from((start..start + BIN_MS).filter_map(packets).sum::<u32>())
                / BIN_MS as f64
                / 1e3,
        )
    })
}

fn caption(kind: Kind, trial: &Outcome) -> (&'static str, String) {
    let lost = holdfast_testbed::tool::counted(trial.lost(), "packet") + " lost";
    match kind {
        Kind::Rate | Kind::Idle => ("Start from idle", lost),
        Kind::Rekey => ("Rekey", lost),
        Kind::Switchover => ("Switchover", lost),
        Kind::Kill => ("Owner killed", format!("{:.0} ms outage", trial.outage_ms())),
    }
}
