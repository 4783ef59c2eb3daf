//! The findings as rows, tables and a comparison with the targets.

use crate::case::{Case, Kind};
use crate::measure::{EVENT_LOAD, FAILOVER_LOAD, Finding};
use crate::report::{Row, spread};
use crate::trial::Outcome;
use holdfast_testbed::tool::counted;
use std::collections::BTreeMap;
use std::fmt::Write;

const ONE_STEP_HIGHER: &str = " one step higher";
const RATIO_MIN: f64 = 0.9;
const RATIO_MIN_MANY_TUNNELS: f64 = 0.85;
/// The share of the trials of a start from idle, a rekey or a switchover that must lose nothing.
const WITHOUT_LOSS_MIN: f64 = 0.8;
const OUTAGE_RATIO_MAX: f64 = 1.5;

impl Finding {
    /// Returns the median of the highest loss-free packet rates, for the cluster and for a
    /// standalone worker.
    fn median_rates(&self) -> [f64; 2] {
        [0, 1].map(|at| spread(self.rates.iter().map(|pair| pair[at]).collect())[1])
    }

    /// Returns the minimum, median and maximum, over the benchmark's rounds, of the cluster's
    /// loss-free packet rate divided by that of a standalone worker.
    fn ratios(&self) -> [f64; 3] {
        spread(self.rates.iter().map(|[cluster, bare]| cluster / bare).collect())
    }

    /// Returns the median outage after a kill of the owner, first under load and then for an idle
    /// cluster.
    fn outages_ms(&self) -> [f64; 2] {
        [&self.trials, &self.controls]
            .map(|kills| spread(kills.iter().map(Outcome::outage_ms).collect())[1])
    }

    fn pps(&self) -> f64 {
        self.trials.first().map_or(f64::NAN, |trial| trial.pps)
    }

    /// Returns the mean number of packets lost per traffic run, by drop reason.
    fn losses(&self) -> BTreeMap<&str, f64> {
        let mut losses = BTreeMap::new();
        for (reason, packets) in self.trials.iter().flat_map(|trial| &trial.losses) {
            *losses.entry(reason.as_str()).or_default() +=
                *packets as f64 / self.trials.len() as f64;
        }
        losses
    }

    fn lost(&self) -> f64 {
        self.trials.iter().map(Outcome::lost).sum::<u64>() as f64 / self.trials.len() as f64
    }

    /// Returns the number of trials that lost no packet. A switchover that never happens loses
    /// nothing, but does not count.
    fn without_loss(&self, kind: Kind) -> usize {
        let has_happened = |trial: &&Outcome| kind != Kind::Switchover || trial.counts.moved_ns > 0;
        self.trials.iter().filter(has_happened).filter(|trial| trial.lost() == 0).count()
    }
}

/// Returns the kind of measurement that a row belongs to, and the name of the row's figure.
fn kind_and_figure(row: &Row) -> (&str, &str) {
    row.what.as_deref().and_then(|what| what.split_once(": ")).unwrap_or_default()
}

/// Returns the cells that identify the case of a row: kind, tunnels, direction, size and flush time.
pub(crate) fn case_of(row: &Row) -> [String; 5] {
    let flush = row.text("implementation").replace("cluster-", "").replace("ms", "");
    let kind = kind_and_figure(row).0.to_owned();
    [kind, row.text("sas"), row.text("direction"), row.text("size"), flush]
}

/// Returns the headings of the result columns in the benchmark's table for this kind of
/// measurement. They follow the columns that identify the case.
const fn headings(kind: Kind) -> &'static str {
    match kind {
        Kind::Rate => {
            "Measured commit, ms | Cluster, Mpps | Gbit/s | Bare worker, Mpps | Ratio | Lost one step higher"
        }
        Kind::Kill => "Mpps | Outage, ms | Idle cluster, ms | Ratio | Lost",
        _ => {
            "Measured commit, ms | Mpps | Trials without loss | Controls without loss | Repeated | Mean loss | Reasons"
        }
    }
}

/// Returns the cells under [`headings`] for the rows of one case. The tables are made from rows, so
/// that they can also show the stored cases that this run has not measured.
fn cells(kind: Kind, rows: &[Row]) -> Vec<String> {
    let figures = || rows.iter().filter_map(|row| Some((kind_and_figure(row).1, row.value?)));
    let figure = |name: &str| figures().find(|(other, _)| *other == name).map(|(_, value)| value);
    let cell = |name: &str, digits: usize| {
        figure(name).map_or("-".to_owned(), |value| format!("{value:.digits$}"))
    };
    let reasons = figures().filter_map(|(name, packets)| {
        let reason = name.strip_prefix("lost to ")?.trim_end_matches(ONE_STEP_HIGHER);
        Some(format!("`{reason}` {packets:.0}"))
    });
    let failed = figure("failed").filter(|it| *it > 0.0).map(|it| counted(it, "failed attempt"));
    let reasons = reasons.chain(failed).collect::<Vec<_>>().join(", ");
    let commit = cell("measured commit", 1);
    match kind {
        Kind::Rate => {
            let [median, least, most] =
                ["ratio", "least ratio", "greatest ratio"].map(|it| cell(it, 2));
            let ratio = format!("{median} ({least} to {most})");
            let (cluster, gbps) = (cell("zero-loss rate", 2), cell("zero-loss throughput", 1));
            vec![commit, cluster, gbps, cell("bare worker", 2), ratio, reasons]
        }
        Kind::Kill => {
            let [loaded, idle] = ["outage", "outage when idle"].map(|it| cell(it, 0));
            vec![cell("load", 2), loaded, idle, cell("ratio", 2), reasons]
        }
        _ => {
            let clean = format!("{} of {}", cell("without loss", 0), cell("trials", 0));
            let (load, controls) = (cell("load", 2), cell("controls without loss", 0));
            vec![commit, load, clean, controls, cell("discarded", 0), cell("lost", 0), reasons]
        }
    }
}

/// Returns the summary line that is printed when a benchmark case has been measured.
pub(crate) fn line(case: Case, finding: &Finding) -> String {
    let named = headings(case.kind).split(" | ").zip(cells(case.kind, &rows(case, finding)));
    let named = named
        .filter(|(_, cell)| !cell.is_empty())
        .map(|(heading, cell)| format!("{heading}: {cell}"));
    format!("{case:34} {}", named.collect::<Vec<_>>().join("; ").replace('`', ""))
}

/// Formats the cluster benchmark's results as Markdown tables for `results/README.md`.
pub(crate) fn tables(rows: &[Row]) -> String {
    let all = |name: &str| -> Vec<f64> {
        rows.iter().filter(|row| kind_and_figure(row).1 == name).filter_map(|it| it.value).collect()
    };
    let mut text = format!(
        "The machine stalled the worker {:.0} times per second. Trials that were repeated because of a stall: {}.\n",
        spread(all("worker stalls"))[1],
        all("discarded").iter().sum::<f64>(),
    );
    let [event_percent, failover_percent] = [EVENT_LOAD, FAILOVER_LOAD].map(|share| share * 100.0);
    let sections = [
        (
            &Kind::ALL[..1],
            "Zero-loss rate, with the median and the range of the paired ratios".to_owned(),
        ),
        (
            &Kind::ALL[1..4],
            format!(
                "Packets lost at {event_percent:.0}% of the cluster's zero-loss rate, and at \
                 {failover_percent:.0}% in a switchover"
            ),
        ),
        (
            &Kind::ALL[4..],
            format!("Median outage after a kill at {failover_percent:.0}% of that rate"),
        ),
    ];
    for (kinds, title) in sections {
        let event = if kinds.len() > 1 { "Event | " } else { "" };
        let headings =
            format!("| {event}Tunnels | Direction | Size | Flush, ms | {} |", headings(kinds[0]));
        let _ = writeln!(
            text,
            "\n{title}:\n\n{headings}\n|{}",
            "---|".repeat(headings.matches('|').count() - 1)
        );
        for of_case in rows.chunk_by(|a, b| case_of(a) == case_of(b)) {
            let case = case_of(&of_case[0]);
            let Some(kind) = kinds.iter().find(|kind| kind.name() == case[0]) else { continue };
            let case = case[usize::from(event.is_empty())..].join(" | ");
            let _ = writeln!(text, "| {case} | {} |", cells(*kind, of_case).join(" | "));
        }
    }
    text
}

/// Returns the results of one benchmark case as rows for the CSV and JSON output.
pub(crate) fn rows(case: Case, finding: &Finding) -> Vec<Row> {
    let mut figures = Vec::new();
    let mut add = |what: &str, value: f64, unit| figures.push((what.to_owned(), value, unit));
    if case.kind == Kind::Rate {
        let ([cluster, bare], [least, median, most]) = (finding.median_rates(), finding.ratios());
        add("zero-loss rate", cluster / 1e6, "Mpps");
        add("zero-loss throughput", case.load.size.gbps(cluster), "Gbit/s");
        add("bare worker", bare / 1e6, "Mpps");
        add("ratio", median, "ratio");
        add("least ratio", least, "ratio");
        add("greatest ratio", most, "ratio");
    } else {
        add("load", finding.pps() / 1e6, "Mpps");
        add("lost", finding.lost(), "packets");
        add("trials", finding.trials.len() as f64, "trials");
        add("without loss", finding.without_loss(case.kind) as f64, "trials");
    }
    if case.kind == Kind::Kill {
        let [loaded, idle] = finding.outages_ms();
        add("outage", loaded, "ms");
        add("outage when idle", idle, "ms");
        add("ratio", loaded / idle, "ratio");
    }
    if case.kind == Kind::Rekey {
        let clean = finding.controls.iter().filter(|control| control.lost() == 0);
        add("controls without loss", clean.count() as f64, "trials");
    }
    if case.kind == Kind::Switchover {
        add("failed", finding.failed_switchovers.into(), "attempts");
    }
    let when = if case.kind == Kind::Rate { ONE_STEP_HIGHER } else { "" };
    for (reason, packets) in finding.losses() {
        add(&format!("lost to {reason}{when}"), packets, "packets");
    }
    if let Some(ms) = finding.commit_ms {
        add("measured commit", ms, "ms");
    }
    add("worker stalls", finding.stalls as f64 / finding.seconds, "1/s");
    add("discarded", finding.discarded.into(), "trials");
    let row = Row {
        direction: Some(case.load.direction.name()),
        aead: Some("aes-128-gcm"),
        size: Some(case.load.size.name().to_owned()),
        sas: Some(case.load.tunnels as u32),
        workers: Some(1),
        implementation: Some(format!("cluster-{}", case.commit())),
        ..Row::default()
    };
    let named = |(what, value, unit)| {
        row.clone().counted(&format!("{}: {what}", case.kind.name()), value, unit)
    };
    figures.into_iter().map(named).collect()
}

/// Returns one line for each performance goal that a measured benchmark case covers. The line says
/// how many cases met the goal, and names the worst case.
pub(crate) fn verdicts(findings: &[(Case, Finding)]) -> String {
    let mut text = String::new();
    let mut judge = |what: &str,
                     limit: f64,
                     is_minimum: bool,
                     value: &dyn Fn(&Case, &Finding) -> Option<f64>| {
        let mut values: Vec<_> =
            findings.iter().filter_map(|(case, it)| Some((value(case, it)?, case))).collect();
        values.sort_by(|a, b| a.0.total_cmp(&b.0));
        let Some((worst, case)) = (if is_minimum { values.first() } else { values.last() }) else {
            return;
        };
        let met = values
            .iter()
            .filter(|(it, _)| if is_minimum { *it >= limit } else { *it <= limit })
            .count();
        let bound = if is_minimum { "at least" } else { "at most" };
        let (cases, median) = (values.len(), values[values.len() / 2].0);
        let _ = writeln!(
            text,
            "{what}, {bound} {limit}: met in {met} of {cases} cases; median {median:.2}, worst {worst:.2} ({case})"
        );
    };
    let ratio = |case: &Case, finding: &Finding, has_many: bool| {
        let is_target = case.kind == Kind::Rate && case.commit_us == Case::USUAL_COMMIT_US;
        (is_target && case.load.has_many_tunnels() == has_many).then(|| finding.ratios()[1])
    };
    judge(
        "Zero-loss rate against the bare worker, 1 and 1000 tunnels",
        RATIO_MIN,
        true,
        &|case, it| ratio(case, it, false),
    );
    judge(
        "Zero-loss rate against the bare worker, 100000 tunnels",
        RATIO_MIN_MANY_TUNNELS,
        true,
        &|case, it| ratio(case, it, true),
    );
    let what = "Share of the trials without loss from idle, in a rekey or in a switchover";
    judge(what, WITHOUT_LOSS_MIN, true, &|case, it| {
        let share = it.without_loss(case.kind) as f64 / it.trials.len() as f64;
        (!matches!(case.kind, Kind::Rate | Kind::Kill)).then_some(share)
    });
    judge("Outage after a kill against an idle cluster's", OUTAGE_RATIO_MAX, false, &|case, it| {
        let [loaded, idle] = it.outages_ms();
        (case.kind == Kind::Kill).then_some(loaded / idle)
    });
    text
}
