//! Benchmark results and their output files. The rows of all benchmarks have the same fields.
//!
//! Every benchmark therefore accepts `--json FILE`, and `--results`, which `./perf/run` passes to
//! replace the stored results.

use super::clock::Tsc;
use serde_json::{Value, json};
use std::fmt;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

/// The commit and the CPU of this run, as the scripts record them.
static ORIGIN: LazyLock<[String; 2]> = LazyLock::new(|| {
    let script = ". perf/support/origin.sh && origin";
    let output = Command::new("bash").current_dir(root()).args(["-c", script]).output();
    let line = String::from_utf8(output.expect("bash runs").stdout).expect("the origin is text");

    let (commit, cpu) = line.trim().split_once(',').expect("the origin has two fields");
    [commit, cpu].map(str::to_owned)
});

/// One row of benchmark results, with the parameters that identify it. Fields that do not apply are
/// `None`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Row {
    pub(crate) direction: Option<&'static str>,
    pub(crate) aead: Option<&'static str>,
    /// The benchmark case's packet size in bytes, or `imix` for a mix of sizes.
    pub(crate) size: Option<String>,
    pub(crate) sas: Option<u32>,
    pub(crate) flows: Option<u32>,
    /// The size of the anti-replay window, in packets.
    pub(crate) window: Option<u32>,
    pub(crate) workers: Option<u32>,
    pub(crate) implementation: Option<String>,
    /// The minimum, median and maximum cycles per packet over the runs. A theoretical lower bound
    /// has only the minimum, and the other two values are NaN.
    pub(crate) cycles: Option<[f64; 3]>,
    /// The median rate of all workers together, in millions of packets per second.
    pub(crate) mpps_p50: Option<f64>,
    /// The name of the measured quantity, for a benchmark result that is not in cycles per packet.
    pub(crate) what: Option<String>,
    pub(crate) value: Option<f64>,
    pub(crate) unit: Option<&'static str>,
    /// Holdfast's cycles per packet divided by those of the implementation in this result row: the
    /// first quartile, the median and the third quartile, as [`paired`] returns them.
    pub(crate) ratio: Option<[f64; 3]>,
    /// The version of the third-party implementation that this benchmark result measures.
    pub(crate) version: Option<String>,
    /// The commit and the CPU of a stored row. `None` means those of this run.
    pub(crate) origin: Option<[Option<&'static str>; 2]>,
}

/// The number of fields in a row of benchmark results.
const FIELDS: usize = 21;
/// The caption text that explains the cells of a results table that compares two implementations.
pub(crate) const PAIRED: &str = "the median (and quartiles) of the ratios within each round";

impl Row {
    /// Adds to this result row the statistics of `runs`, which holds the cycles per packet of each
    /// benchmark run.
    pub(crate) fn timed(self, implementation: &str, runs: Vec<f64>, tsc: Tsc) -> Self {
        let cycles = spread(runs);
        let workers = f64::from(self.workers.unwrap_or(1));
        Self {
            implementation: Some(implementation.to_owned()),
            cycles: Some(cycles),
            mpps_p50: Some(workers * tsc.mhz / cycles[1]),
            ..self
        }
    }

    /// Adds to this benchmark result row a measured value whose unit is not cycles per packet.
    pub(crate) fn counted(self, what: &str, value: f64, unit: &'static str) -> Self {
        Self { what: Some(what.to_owned()), value: Some(value), unit: Some(unit), ..self }
    }

    /// Returns the names and values of this benchmark result's fields in column order. NaN becomes
    /// null in JSON.
    fn fields(&self) -> [(&'static str, Value); FIELDS] {
        let rounded = |figure: Option<f64>| json!(figure.map(|f| (f * 100.0).round() / 100.0));
        let cycles = |at: usize| rounded(self.cycles.map(|cycles| cycles[at]));
        let ratio = |at: usize| json!(self.ratio.map(|ratio| (ratio[at] * 1e3).round() / 1e3));
        let [commit, cpu] =
            self.origin.unwrap_or_else(|| ORIGIN.each_ref().map(|it| Some(it.as_str())));
        [
            ("direction", json!(self.direction)),
            ("aead", json!(self.aead)),
            ("size", json!(self.size)),
            ("sas", json!(self.sas)),
            ("flows", json!(self.flows)),
            ("window", json!(self.window)),
            ("workers", json!(self.workers)),
            ("implementation", json!(self.implementation)),
            ("cycles_min", cycles(0)),
            ("cycles_p50", cycles(1)),
            ("cycles_max", cycles(2)),
            ("mpps_p50", rounded(self.mpps_p50)),
            ("what", json!(self.what)),
            ("value", rounded(self.value)),
            ("unit", json!(self.unit)),
            ("ratio_p25", ratio(0)),
            ("ratio_p50", ratio(1)),
            ("ratio_p75", ratio(2)),
            ("version", json!(self.version)),
            ("commit", json!(commit)),
            ("cpu", json!(cpu)),
        ]
    }

    /// Parses a line of a stored CSV file.
    fn parse(line: &'static str) -> Self {
        let names = Self::default().fields().map(|(name, _)| name);
        let text = |field: &str| {
            let mut values = names.iter().zip(line.split(',').skip(1));
            values.find(|(name, value)| **name == field && !value.is_empty()).map(|(_, it)| it)
        };
        let number = |field: &str| text(field).and_then(|it| it.parse::<f64>().ok());
        let count = |field: &str| number(field).map(|it| it as u32);
        let three = |fields: [&str; 3]| {
            number(fields[0]).map(|_| fields.map(|it| number(it).unwrap_or(f64::NAN)))
        };
        Self {
            direction: text("direction"),
            aead: text("aead"),
            size: text("size").map(str::to_owned),
            sas: count("sas"),
            flows: count("flows"),
            window: count("window"),
            workers: count("workers"),
            implementation: text("implementation").map(str::to_owned),
            cycles: three(["cycles_min", "cycles_p50", "cycles_max"]),
            mpps_p50: number("mpps_p50"),
            what: text("what").map(str::to_owned),
            value: number("value"),
            unit: text("unit"),
            ratio: three(["ratio_p25", "ratio_p50", "ratio_p75"]),
            version: text("version").map(str::to_owned),
            origin: Some([text("commit"), text("cpu")]),
        }
    }

    /// Returns the value of the field with this name, as the CSV file has it.
    pub(crate) fn text(&self, field: &str) -> String {
        let fields = self.fields();
        let found = fields.iter().find(|(name, _)| *name == field);
        as_text(&found.expect("a field of that name").1)
    }

    /// Formats the minimum and median CPU cycles per packet for a cell of a benchmark results
    /// table.
    pub(crate) fn cycles(&self) -> String {
        let both = self.cycles.iter().flatten().take(2).filter(|cycles| cycles.is_finite());
        both.map(|cycles| format!("{cycles:.0}")).collect::<Vec<_>>().join(" / ")
    }

    /// Returns whether this benchmark result was measured for `implementation`.
    pub(crate) fn is_of(&self, implementation: &str) -> bool {
        self.implementation.as_deref() == Some(implementation)
    }

    /// Formats the ratio of Holdfast's cycles per packet to those of this result's implementation,
    /// for a cell of a results table.
    pub(crate) fn cycles_ratio(&self) -> String {
        ratio_cell(self.ratio)
    }

    /// Formats the ratio of Holdfast's packet rate to that of this result's implementation, for a
    /// cell of a results table.
    pub(crate) fn speed_ratio(&self) -> String {
        ratio_cell(self.ratio.map(|[low, median, high]| [high, median, low].map(f64::recip)))
    }

    /// Formats the packet rate, followed by the CPU cycles per packet, for a cell of a benchmark
    /// results table.
    pub(crate) fn mpps(&self) -> String {
        format!("{:.1} ({})", self.mpps_p50.unwrap_or(f64::NAN), self.cycles())
    }
}

/// Prints a benchmark result's text fields as they are, and numeric fields as `name=value`.
impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let without_origin = Self { origin: Some([None; 2]), ..self.clone() };
        let words = without_origin.fields().into_iter().filter_map(|(name, value)| match value {
            Value::Null => None,
            Value::String(text) => Some(text),
            number => Some(format!("{name}={number}")),
        });
        f.write_str(&words.collect::<Vec<_>>().join(" "))
    }
}

fn as_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        number => number.to_string(),
    }
}

/// Returns the minimum, median and maximum of the benchmark measurements in `runs`.
pub(crate) fn spread(mut runs: Vec<f64>) -> [f64; 3] {
    runs.sort_by(f64::total_cmp);
    let at = |index: usize| runs.get(index).copied().unwrap_or(f64::NAN);
    [at(0), at(runs.len() / 2), at(runs.len().saturating_sub(1))]
}

/// Returns the median of the benchmark measurements in `runs`.
pub(crate) fn median(runs: Vec<f64>) -> f64 {
    spread(runs)[1]
}

/// Returns the index of the benchmarked implementation with the lowest median cycles per packet.
/// Choosing it once, rather than in each round, keeps noise from favouring a program that has many
/// modes.
pub(crate) fn fastest(implementations: &[Vec<f64>]) -> usize {
    let medians = implementations.iter().cloned().map(median).enumerate();
    medians.min_by(|a, b| a.1.total_cmp(&b.1)).expect("there is an implementation").0
}

/// Divides each benchmark round's result in `ours` (Holdfast) by the same round's result in
/// `theirs`. Returns the first quartile, the median and the third quartile of these ratios.
pub(crate) fn paired(ours: &[f64], theirs: &[f64]) -> [f64; 3] {
    assert_eq!(ours.len(), theirs.len(), "every round has a figure of both");
    let mut ratios: Vec<f64> =
        ours.iter().zip(theirs).map(|(ours, theirs)| ours / theirs).collect();
    ratios.sort_by(f64::total_cmp);
    [1, 2, 3].map(|quarters| ratios.get(ratios.len() * quarters / 4).copied().unwrap_or(f64::NAN))
}

fn ratio_cell(ratio: Option<[f64; 3]>) -> String {
    ratio.map_or("-".to_owned(), |[low, median, high]| {
        format!("{median:.2} ({low:.2} to {high:.2})")
    })
}

/// Returns the command-line argument that follows `name`.
pub(crate) fn option(name: &str) -> Option<String> {
    std::env::args().skip_while(|word| word != name).nth(1)
}

/// Renders rows as a Markdown table.
///
/// Rows with equal values in the fields `heads` form one line, which has a cell for each value of
/// the field `across`.
pub(crate) fn table(
    rows: &[Row],
    heads: &[&str],
    across: &str,
    cell: impl Fn(&Row) -> String,
) -> String {
    let (mut lines, mut columns) = (Vec::<(String, Vec<&Row>)>::new(), Vec::new());
    for row in rows {
        let head: Vec<String> = heads.iter().map(|field| row.text(field)).collect();
        let (head, column) = (head.join(" | "), row.text(across));
        match lines.iter_mut().find(|(other, _)| *other == head) {
            Some((_, of_line)) => of_line.push(row),
            None => lines.push((head, vec![row])),
        }
        if !columns.contains(&column) {
            columns.push(column);
        }
    }
    let titles: Vec<&str> =
        heads.iter().copied().chain(columns.iter().map(String::as_str)).collect();
    let mut text = format!("| {} |\n|{}\n", titles.join(" | "), "---|".repeat(titles.len()));
    for (head, of_line) in lines {
        let cells = columns.iter().map(|column| {
            let row = of_line.iter().find(|row| row.text(across) == *column);
            row.map_or("-".to_owned(), |row| cell(row))
        });
        text += &format!("| {head} | {} |\n", cells.collect::<Vec<_>>().join(" | "));
    }
    text
}

/// Writes the results to the files requested on the command line: [`write_json`], and [`store`] if
/// `all` says that the rows are the benchmark's complete set.
pub(crate) fn write(bench: &str, rows: &[Row], all: bool, text: &str) {
    write_json(bench, rows);
    if all {
        store(bench, rows, text);
    }
}

/// Returns the repository's root. A benchmark's manifest and working directory can be in a
/// subdirectory.
fn root() -> &'static Path {
    let mut directories = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    directories.find(|directory| directory.join("perf").is_dir()).expect("it has this file")
}

/// With `--json FILE`, writes the rows as JSON, one per line.
pub(crate) fn write_json(bench: &str, rows: &[Row]) {
    let Some(file) = option("--json") else { return };
    let object = |row: &Row| {
        let fields = row.fields().map(|(name, value)| format!(", \"{name}\": {value}"));
        format!("  {{\"bench\": \"{bench}\"{}}}", fields.concat())
    };
    let objects: Vec<String> = rows.iter().map(object).collect();
    let text = format!("[\n{}\n]\n", objects.join(",\n"));
    fs::write(root().join(file), text).expect("the JSON can be written");
}

/// With `--results`, writes `perf/results/BENCH.csv`, and inserts the rendered `text` between the
/// benchmark's two marker lines in `perf/results/README.md`.
pub(crate) fn store(bench: &str, rows: &[Row], text: &str) {
    if !std::env::args().any(|word| word == "--results") {
        return;
    }
    let line = |values: [String; FIELDS]| format!("{}\n", values.join(","));
    let names = line(Row::default().fields().map(|(name, _)| name.to_owned()));
    let lines = rows.iter().map(|row| line(row.fields().map(|(_, value)| as_text(&value))));
    let csv = lines.fold(format!("bench,{names}"), |csv, line| format!("{csv}{bench},{line}"));
    let file = root().join(format!("perf/results/{bench}.csv"));
    fs::write(file, csv).expect("the CSV can be written");
    write_readme(&root().join("perf/results/README.md"), bench, text);
}

/// Returns the stored rows of a benchmark, with the cases of a partial run replaced by its `rows`.
/// `case` tells which case a row belongs to.
pub(crate) fn merged<K: PartialEq>(bench: &str, rows: &[Row], case: fn(&Row) -> K) -> Vec<Row> {
    let csv = fs::read_to_string(root().join(format!("perf/results/{bench}.csv")));
    // Rows refer to static names, and a benchmark reads this file once.
    let csv: &'static str = csv.unwrap_or_default().leak();
    let mut all: Vec<Row> = csv.lines().skip(1).map(Row::parse).collect();
    for new in rows.chunk_by(|a, b| case(a) == case(b)) {
        let key = case(&new[0]);
        let at = all.iter().position(|row| case(row) == key).unwrap_or(all.len());
        all.retain(|row| case(row) != key);
        all.splice(at..at, new.iter().cloned());
    }
    all
}

fn write_readme(file: &Path, bench: &str, text: &str) {
    let begin = format!("<!-- {bench}: rendered from results/{bench}.csv -->");
    let end = format!("<!-- {bench}: end -->");
    let mut readme = fs::read_to_string(file).expect("the README can be read");
    if !readme.contains(&begin) {
        readme += &format!("\n## The `{bench}` benchmark\n\n{begin}\n{end}\n");
    }
    let (before, rest) = readme.split_once(&begin).expect("the README has the first line");
    let (_, after) = rest.split_once(&end).expect("the README has the second line");
    let ([commit, cpu], mhz) = (&*ORIGIN, Tsc::of_this_machine().mhz);
    let whole =
        format!("{before}{begin}\n{cpu}, {mhz} MHz TSC, commit {commit}. {text}{end}{after}");
    fs::write(file, whole).expect("the README can be written");
}
