//! Packets through real DPDK ports on one processor: our worker against DPDK's own example of an IPsec
//! gateway, `ipsec-secgw`. `./perf/run wire [--json FILE] [--rounds N] [--only WORD] [--bursts | --latency]`.
//!
//! Both replay the same file for ever (`net_pcap` with `infinite_rx`: a copy of each packet into a fresh
//! buffer) and send to `net_null`. Each measurement is a process of its own, and the implementations take
//! turns round by round, so they may be compared with each other. Before anything is timed, each
//! sends one replay into a file, and every packet in there is opened and compared.

#![allow(clippy::print_stdout, reason = "a bench prints its table")]
#![allow(clippy::expect_used, reason = "a bench has nobody to report an impossible setup to")]
#![allow(clippy::panic, reason = "as above")]

mod capture;
mod case;
mod device;
mod gateway;
mod meter;
mod pace;
#[path = "../support/mod.rs"]
#[allow(dead_code, reason = "each bench uses its part of what they share")]
mod support;

use case::Case;
use device::Order;
use gateway::Mode;
use pace::Pace;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;
use support::clock::{self, Tsc};
use support::pcap;
use support::report::{self, Row};
use support::setup::Direction;

/// Turns of each implementation, unless told otherwise.
const ROUNDS: usize = 5;
/// Windows of a second in each turn. The first warms up and is not among the figures.
const WINDOWS: u32 = 3;
/// The first word of the command line of our device under test.
const DEVICE: &str = "device";
/// What the rows of our own are called.
const OURS: &str = "holdfast";
/// What the rows of bare ports are called.
const PORTS_ALONE: &str = "ports alone";

/// What happened in a window, and the time it took of the processor.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Figure {
    packets: u64,
    dropped: u64,
    elapsed: Duration,
}

/// Packets to receive, and where.
#[derive(Clone, Copy)]
pub(crate) struct Replay<'a> {
    case: &'a Case,
    folder: &'a Path,
    file: &'a Path,
    cpu: usize,
    pace: Pace,
}

/// Who is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Implementation {
    Ours,
    Gateway(Mode),
    /// Nobody: the ports forward to each other.
    PortsAlone,
}

impl Implementation {
    fn all() -> Vec<Self> {
        let theirs = [Self::Gateway(Mode::Queues), Self::Gateway(Mode::Library)];
        let theirs = theirs.into_iter().filter(|_| gateway::is_there());
        [Self::Ours].into_iter().chain(theirs).chain([Self::PortsAlone]).collect()
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Ours => OURS,
            Self::Gateway(mode) => mode.name(),
            Self::PortsAlone => PORTS_ALONE,
        }
    }

    fn capture(self, replay: &Replay<'_>) {
        let file = replay.folder.join("sent.pcap");
        match self {
            Self::Ours => drop(ours(replay, OURS, Some(&file))),
            Self::Gateway(mode) => gateway::capture(mode, replay, &file),
            Self::PortsAlone => return,
        }
        if let Err(fault) = capture::check(replay.case, &file) {
            println!("{} {}: {fault}", replay.case, self.name());
            std::process::exit(1);
        }
    }

    fn measure(self, replay: &Replay<'_>) -> Vec<Figure> {
        match self {
            Self::Ours => ours(replay, OURS, None).split_off(1),
            Self::PortsAlone => ours(replay, PORTS_ALONE, None).split_off(1),
            Self::Gateway(mode) => gateway::measure(mode, replay, WINDOWS),
        }
    }
}

fn main() {
    let words: Vec<String> = std::env::args().skip(1).collect();
    match words.split_first() {
        Some((word, order)) if word == DEVICE => device::run(&parse_order(order)),
        _ => compare(),
    }
}

fn parse_order(words: &[String]) -> Order {
    let word = |at: usize| words.get(at).expect("all words are there").clone();
    Order {
        case: Case::named(&word(0)).expect("a known case"),
        replay: word(1),
        cpu: word(2).parse().expect("a number"),
        windows: word(3).parse().expect("a number"),
        ports_alone: word(4) == PORTS_ALONE,
        capture: words.get(5).cloned(),
    }
}

/// Our worker, in a process of its own.
fn ours(replay: &Replay<'_>, what: &str, capture: Option<&Path>) -> Vec<Figure> {
    let mut command = Command::new(std::env::current_exe().expect("it runs"));
    replay.pace(&mut command);
    let output = command
        .args([DEVICE, &replay.case.to_string()])
        .arg(replay.file)
        .args([&replay.cpu.to_string(), &WINDOWS.to_string(), what])
        .args(capture)
        .stdin(Stdio::null())
        .output()
        .expect("it starts");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{} failed: {said}", replay.case);
    let text = String::from_utf8(output.stdout).expect("numbers");
    text.lines().filter_map(parse_figure).collect()
}

fn parse_figure(line: &str) -> Option<Figure> {
    let mut numbers = line.split(' ').map_while(|word| word.parse::<u64>().ok());
    let (packets, dropped) = (numbers.next()?, numbers.next()?);
    Some(Figure { packets, dropped, elapsed: Duration::from_nanos(numbers.next()?) })
}

/// One of the tables.
struct Comparison {
    name: &'static str,
    has: fn(&Case) -> bool,
    measure: fn(&Replay<'_>, usize, Tsc) -> Vec<Row>,
    markdown: fn(&[Row]) -> String,
}

impl Comparison {
    fn asked_for() -> Self {
        let is_asked = |option: &str| std::env::args().any(|word| word == option);
        if is_asked("--bursts") {
            let markdown = |rows: &[Row]| markdown(rows, "what");
            Self { name: "bursts", has: pace::has_bursts, measure: pace::bursts, markdown }
        } else if is_asked("--latency") {
            let markdown = pace::latencies_markdown;
            Self { name: "latency", has: pace::has_latencies, measure: pace::latencies, markdown }
        } else {
            Self { name: "wire", has: |_| true, measure, markdown: |rows| markdown(rows, "size") }
        }
    }
}

fn compare() {
    let comparison = Comparison::asked_for();
    let rounds = report::option("--rounds").and_then(|n| n.parse().ok()).unwrap_or(ROUNDS);
    let only = report::option("--only");
    let tsc = Tsc::of_this_machine();
    println!("# {}, {} MHz TSC, {rounds} rounds", clock::machine(), tsc.mhz);
    let folder = tempfile::tempdir().expect("there is room for captures");
    let (folder, file) = (folder.path(), &folder.path().join("replay.pcap"));
    let cpu = thread::available_parallelism().map_or(1, usize::from) - 1;
    let mut rows = Vec::new();
    for case in Case::all().iter().filter(|case| (comparison.has)(case)) {
        let name = case.to_string();
        if only.as_ref().is_none_or(|word| name.split('/').any(|part| part == word)) {
            pcap::write(file, &case.frames());
            let replay = Replay { case, folder, file, cpu, pace: Pace::Saturated };
            Implementation::all().iter().for_each(|who| who.capture(&replay));
            let measured = (comparison.measure)(&replay, rounds, tsc);
            measured.iter().for_each(|row| println!("{row}"));
            rows.extend(measured);
        }
    }
    let is_all = only.is_none() && gateway::is_there();
    report::write(comparison.name, &rows, is_all, &(comparison.markdown)(&rows));
}

fn measure(replay: &Replay<'_>, rounds: usize, tsc: Tsc) -> Vec<Row> {
    let mut all: Vec<(Implementation, Vec<Figure>)> =
        Implementation::all().into_iter().map(|who| (who, Vec::new())).collect();
    for _ in 0..rounds {
        for (who, figures) in &mut all {
            figures.extend(who.measure(replay));
        }
    }
    let row = |(who, figures): (Implementation, Vec<Figure>)| {
        let dropped: u64 = figures.iter().map(|figure| figure.dropped).sum();
        assert_eq!(dropped, 0, "{} by {}", replay.case, who.name());
        let cycles = |figure: &Figure| tsc.cycles(figure.elapsed) / figure.packets as f64;
        let Case { direction, load } = replay.case;
        let mut row = direction.row(load);
        // Only our worker looks for replays.
        row.window = row.window.filter(|_| *direction == Direction::Decrypt && who.name() == OURS);
        row.timed(who.name(), figures.iter().map(cycles).collect(), tsc)
    };
    all.into_iter().map(row).collect()
}

/// A line for each implementation, a column for each value of a field, and how ours compares.
fn markdown(rows: &[Row], across: &str) -> String {
    let heads = ["direction", "aead", "sas", "implementation"];
    let working = rows.iter().filter(|row| !row.is_of(PORTS_ALONE)).cloned();
    let (ours, gateways): (Vec<Row>, Vec<Row>) = working.partition(|row| row.is_of(OURS));
    let times = |ours: &Row| {
        let [least, median] = ours.cycles_by_the_best_of(&gateways).map(f64::recip);
        format!("{least:.2} / {median:.2}")
    };
    format!(
        "Median Mpps (cycles per packet: minimum / median of the one-second samples).\n\n{}\n\
         Holdfast's rate divided by that of the faster ipsec-secgw mode (minimum / median cycles):\n\n{}",
        report::table(rows, &heads, across, Row::mpps),
        report::table(&ours, &heads[..3], across, times),
    )
}
