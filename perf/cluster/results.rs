//! The findings as rows, tables and a comparison with the targets.

use crate::case::{Case, Kind};
use crate::measure::{EVENT_LOAD, Finding, KILL_LOAD};
use crate::report::{Row, spread};
use crate::trial::Outcome;
use holdfast_testbed::tool::counted;
use std::collections::BTreeMap;
use std::fmt::Write;

const RATIO_MIN: f64 = 0.9;
const RATIO_MIN_MANY_TUNNELS: f64 = 0.8;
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
        [&self.trials, &self.idle_kills]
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

    fn reasons(&self) -> String {
        let reasons =
            self.losses().into_iter().map(|(reason, packets)| format!("`{reason}` {packets:.0}"));
        let failed = (self.failed_switchovers > 0)
            .then(|| counted(self.failed_switchovers, "failed attempt"));
        reasons.chain(failed).collect::<Vec<_>>().join(", ")
    }

    fn commit(&self) -> String {
        self.commit_ms.map_or("-".to_owned(), |ms| format!("{ms:.1}"))
    }
}

/// Returns the headings of the result columns in the benchmark's table for this kind of
/// measurement. They follow the columns that identify the case.
const fn headings(kind: Kind) -> &'static str {
    match kind {
        Kind::Rate => {
            "Measured commit, ms | Cluster, Mpps | Gbit/s | Bare worker, Mpps | Ratio | Lost one step higher"
        }
        Kind::Kill => "Mpps | Outage, ms | Idle cluster, ms | Ratio | Lost",
        _ => "Measured commit, ms | Mpps | Lost | Reasons",
    }
}

fn cells(case: &Case, finding: &Finding) -> Vec<String> {
    let mpps = |pps: f64| format!("{:.2}", pps / 1e6);
    match case.kind {
        Kind::Rate => {
            let ([cluster, bare], [least, median, most]) =
                (finding.median_rates(), finding.ratios());
            let gbps = format!("{:.1}", case.load.size.gbps(cluster));
            let ratio = format!("{median:.2} ({least:.2} to {most:.2})");
            vec![finding.commit(), mpps(cluster), gbps, mpps(bare), ratio, finding.reasons()]
        }
        Kind::Kill => {
            let [loaded, idle] = finding.outages_ms();
            let ratio = format!("{:.2}", loaded / idle);
            vec![
                mpps(finding.pps()),
                format!("{loaded:.0}"),
                format!("{idle:.0}"),
                ratio,
                finding.reasons(),
            ]
        }
        _ => vec![
            finding.commit(),
            mpps(finding.pps()),
            format!("{:.0}", finding.lost()),
            finding.reasons(),
        ],
    }
}

/// Returns the summary line that is printed when a benchmark case has been measured.
pub(crate) fn line(case: &Case, finding: &Finding) -> String {
    let named = headings(case.kind).split(" | ").zip(cells(case, finding));
    let named = named
        .filter(|(_, cell)| !cell.is_empty())
        .map(|(heading, cell)| format!("{heading}: {cell}"));
    format!("{case:34} {}", named.collect::<Vec<_>>().join("; ").replace('`', ""))
}

/// Formats the cluster benchmark's results as Markdown tables for `results/README.md`.
pub(crate) fn tables(findings: &[(Case, Finding)]) -> String {
    let total =
        |of: fn(&Finding) -> f64| findings.iter().map(|(_, finding)| of(finding)).sum::<f64>();
    let mut text = format!(
        "The machine stalled the worker {:.0} times per second. Trials that were repeated because of a stall: {}.\n",
        total(|it| it.stalls as f64) / total(|it| it.seconds),
        total(|it| it.discarded.into()),
    );
    let sections = [
        (
            &Kind::ALL[..1],
            "Zero-loss rate, with the median and the range of the paired ratios".to_owned(),
        ),
        (
            &Kind::ALL[1..4],
            format!(
                "Packets lost at {:.0}% of the bare worker's zero-loss rate",
                EVENT_LOAD * 100.0
            ),
        ),
        (
            &Kind::ALL[4..],
            format!("Median outage after a kill at {:.0}% of that rate", KILL_LOAD * 100.0),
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
        for (case, finding) in findings.iter().filter(|(case, _)| kinds.contains(&case.kind)) {
            let event =
                if kinds.len() > 1 { format!("{} | ", case.kind.name()) } else { String::new() };
            let (load, flush_ms) = (case.load, case.commit_us as f64 / 1e3);
            let (direction, size, cells) =
                (load.direction.name(), load.size.name(), cells(case, finding).join(" | "));
            let _ = writeln!(
                text,
                "| {event}{} | {direction} | {size} | {flush_ms} | {cells} |",
                load.tunnels
            );
        }
    }
    text
}

/// Returns the results of one benchmark case as rows for the CSV and JSON output.
pub(crate) fn rows((case, finding): &(Case, Finding)) -> Vec<Row> {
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
    }
    if case.kind == Kind::Kill {
        let [loaded, idle] = finding.outages_ms();
        add("outage", loaded, "ms");
        add("outage when idle", idle, "ms");
        add("ratio", loaded / idle, "ratio");
    }
    if case.kind == Kind::Switchover {
        add("failed", finding.failed_switchovers.into(), "attempts");
    }
    let when = if case.kind == Kind::Rate { " one step higher" } else { "" };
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
    judge("Packets lost from idle, in a rekey or in a switchover", 0.0, false, &|case, it| {
        // A switchover that never happens loses nothing, but it does not meet the target.
        let has_stayed =
            |trial: &Outcome| case.kind == Kind::Switchover && trial.counts.moved_ns == 0;
        let lost = if it.trials.iter().any(has_stayed) { f64::INFINITY } else { it.lost() };
        (!matches!(case.kind, Kind::Rate | Kind::Kill)).then_some(lost)
    });
    judge("Outage after a kill against an idle cluster's", OUTAGE_RATIO_MAX, false, &|case, it| {
        let [loaded, idle] = it.outages_ms();
        (case.kind == Kind::Kill).then_some(loaded / idle)
    });
    text
}
