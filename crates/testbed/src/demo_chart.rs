//! Charts of a demo run, as SVG and for the terminal: throughput, answered probes, ownership and
//! kills over time.

use crate::fetch::DownloadLog;
use crate::probe::ProbeLog;
use crate::report::Kill;
use crate::svg::{WIDTH, document};
use crate::time::Timestamp;
use crate::wire::Announcement;
use std::fmt::Write;

/// One VPN client's download, which the demo's chart draws as a throughput graph.
#[derive(Debug, Clone, Copy)]
pub struct Lane<'a> {
    /// The VPN client's name, which labels its graph if the demo's chart has several clients.
    pub display_name: &'a str,
    /// The bytes that the client's HTTP download received over time.
    pub log: &'a DownloadLog,
}

/// The downloads, probe replies and failovers that the demo's chart shows.
#[derive(Debug)]
pub struct ChartData<'a> {
    /// The time at the left edge of the demo's chart.
    pub start: Timestamp,
    /// The time at the right edge of the demo's chart.
    pub end: Timestamp,
    /// The clients' downloads, whose graphs the chart shows one below the other.
    pub lanes: &'a [Lane<'a>],
    /// The send and reply times of the UDP echo probes.
    pub probes: &'a ProbeLog,
    /// The gratuitous ARP announcements with which the cluster VIP moved to another member.
    pub ownership: &'a [Announcement],
    /// The times at which the owner was killed, with the details of each kill.
    pub kills: &'a [(Timestamp, Kill)],
}

impl ChartData<'_> {
    fn seconds(&self) -> f64 {
        self.end.s_since(self.start).max(0.1)
    }

    /// Returns a download's throughput, in Mbit/s, in each of `count` equal intervals.
    fn throughput_mbit_s(&self, lane: &Lane<'_>, count: usize) -> Vec<f64> {
        let bytes: Vec<u64> = (0..=count).map(|i| lane.log.bytes_at(self.at(i, count))).collect();
        let part_s = self.seconds() / count as f64;
        let rate = |pair: &[u64]| match pair {
            [before, after] => after.saturating_sub(*before) as f64 * 8.0 / 1e6 / part_s,
            _ => 0.0,
        };
        bytes.windows(2).map(rate).collect()
    }

    /// Returns the throughput over time of every download, and the upper end of the chart's
    /// throughput axis.
    fn rates(&self, count: usize) -> (Vec<Vec<f64>>, f64) {
        let rates: Vec<Vec<f64>> =
            self.lanes.iter().map(|lane| self.throughput_mbit_s(lane, count)).collect();
        let highest = rates.iter().flatten().copied().fold(1.0, f64::max);
        (rates, nice_ceiling(highest))
    }

    /// Returns the fraction of probes answered in each of `count` equal intervals, or `None` where
    /// no probe was sent.
    fn answered(&self, count: usize) -> Vec<Option<f64>> {
        let mut sent = vec![0u32; count];
        let mut answered = vec![0u32; count];
        for at in &self.probes.sent {
            bump(&mut sent, self.part(*at, count));
        }
        for (number, _) in &self.probes.answers {
            let at = self.probes.sent.get(*number as usize);
            bump(&mut answered, at.and_then(|at| self.part(*at, count)));
        }
        let share = |(s, a): (&u32, &u32)| (*s > 0).then(|| f64::from(*a) / f64::from(*s));
        sent.iter().zip(&answered).map(share).collect()
    }

    /// Returns the number of replies in each of `count` intervals of `part_ms` milliseconds from
    /// `start`.
    fn answers_after(&self, start: Timestamp, part_ms: u64, count: usize) -> Vec<u32> {
        let mut counts = vec![0u32; count];
        for (_, at) in self.probes.answers.iter().filter(|(_, at)| *at >= start) {
            bump(&mut counts, Some((at.ms_since(start) / part_ms as f64) as usize));
        }
        counts
    }

    fn owner(&self, at: Timestamp) -> Option<u8> {
        self.ownership.iter().rev().find(|change| change.at <= at).map(|change| change.member)
    }

    fn at(&self, part: usize, count: usize) -> Timestamp {
        let span = (self.end.0 - self.start.0) as f64;
        Timestamp(self.start.0 + (span * part as f64 / count as f64) as u64)
    }

    fn part(&self, at: Timestamp, count: usize) -> Option<usize> {
        let within = at >= self.start && at < self.end;
        let share = (at.0.saturating_sub(self.start.0)) as f64 / (self.end.0 - self.start.0) as f64;
        within.then_some((share * count as f64) as usize)
    }
}

fn bump(counts: &mut [u32], part: Option<usize>) {
    if let Some(count) = part.and_then(|i| counts.get_mut(i)) {
        *count += 1;
    }
}

const LEFT: f64 = 64.0;
const RIGHT: f64 = 24.0;
const TOP: f64 = 92.0;
const GRAPH_HEIGHT: f64 = 210.0;
/// The vertical gap between the graphs of different clients.
const LANE_GAP: f64 = 10.0;
const PROBES_TOP: f64 = TOP + GRAPH_HEIGHT + 34.0;
const PROBES_HEIGHT: f64 = 46.0;
const OWNER_TOP: f64 = PROBES_TOP + PROBES_HEIGHT + 26.0;
const OWNER_HEIGHT: f64 = 22.0;
const ZOOM_TOP: f64 = OWNER_TOP + OWNER_HEIGHT + 62.0;
const ZOOM_HEIGHT: f64 = 60.0;
const HEIGHT: f64 = ZOOM_TOP + ZOOM_HEIGHT + 36.0;
/// The number of failovers that the demo's chart shows in detail. Further failovers only get a
/// label.
const ZOOMED_KILLS: usize = 3;
const ZOOM_GAP: f64 = 28.0;
/// The time range of the chart's detail view of a failover: from shortly before the owner is killed
/// until after a normal recovery.
const ZOOM_FROM_MS: u64 = 50;
const ZOOM_SPAN_MS: u64 = 350;
/// The milliseconds per bar in the chart's detail view of a failover.
const ZOOM_BAR_MS: u64 = 5;
const PARTS: usize = 420;

const STYLE: &str = "
.grid{stroke:currentColor;opacity:.14}.rate{fill:#2f7fd6;fill-opacity:.25;stroke:#2f7fd6;stroke-width:1.4}
.good{fill:#2f9e63}.lost{fill:#d64545}rect{shape-rendering:crispEdges}.kill{stroke:#d64545;stroke-width:1.4;stroke-dasharray:4 3}
.killtext{fill:#d64545;font-weight:600}.m1{fill:#4c78a8}.m2{fill:#e0913a}.m3{fill:#6a9f58}.m4{fill:#9467bd}
.band{fill:#fff;font-weight:600}";

/// Draws the failover demo's chart of downloads and probe replies as SVG.
pub fn svg(chart: &ChartData<'_>, title: &str, subtitle: &str) -> String {
    let mut out = format!(
        "<text class=\"title\" x=\"{LEFT}\" y=\"28\">{title}</text>\n\
         <text class=\"quiet\" x=\"{LEFT}\" y=\"47\">{subtitle}</text>\n"
    );
    let (rates, top_rate) = chart.rates(PARTS);
    let height = (GRAPH_HEIGHT + LANE_GAP) / rates.len().max(1) as f64 - LANE_GAP;
    for (number, (lane, rates)) in chart.lanes.iter().zip(&rates).enumerate() {
        let band = (TOP + (height + LANE_GAP) * number as f64, height);
        draw_scale(&mut out, band, top_rate, chart.lanes.len());
        draw_rate(&mut out, band, rates, top_rate);
        if chart.lanes.len() > 1 {
            let y = band.0 + 14.0;
            let _ = writeln!(
                out,
                "<text x=\"{:.1}\" y=\"{y:.1}\">{}</text>",
                LEFT + 6.0,
                lane.display_name
            );
        }
    }
    draw_labels(&mut out, chart);
    draw_probes(&mut out, &chart.answered(PARTS));
    draw_ownership(&mut out, chart);
    draw_kills(&mut out, chart);
    draw_zooms(&mut out, chart);
    document(title, HEIGHT, STYLE, &out)
}

fn x_of(chart: &ChartData<'_>, at: Timestamp) -> f64 {
    let share = at.s_since(chart.start) / chart.seconds();
    LEFT + share.clamp(0.0, 1.0) * (WIDTH - LEFT - RIGHT)
}

/// Draws the grid lines of a graph at `(top, height)`, with fewer lines if there are several
/// graphs.
fn draw_scale(out: &mut String, (top, height): (f64, f64), top_rate: f64, lanes: usize) {
    let steps = if lanes > 1 { 1 } else { 4 };
    for step in 0..=steps {
        let share = f64::from(step) / f64::from(steps);
        let (y, rate) = (top + height * (1.0 - share), top_rate * share);
        // The bottom label of one graph would overlap the top label of the next.
        let label = if lanes > 1 && step == 0 { String::new() } else { format!("{rate:.0}") };
        let _ = writeln!(
            out,
            "<line class=\"grid\" x1=\"{LEFT}\" x2=\"{:.1}\" y1=\"{y:.1}\" y2=\"{y:.1}\"/>\
             <text class=\"quiet\" x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"end\">{label}</text>",
            WIDTH - RIGHT,
            LEFT - 8.0,
            y + 4.0
        );
    }
}

fn draw_labels(out: &mut String, chart: &ChartData<'_>) {
    let step = if chart.seconds() > 90.0 { 20 } else { 10 };
    for second in (0..=chart.seconds() as u64).step_by(step) {
        let x = x_of(chart, chart.start.plus_ms(second * 1000));
        let _ = writeln!(
            out,
            "<text class=\"quiet\" x=\"{x:.1}\" y=\"{:.1}\" text-anchor=\"middle\">{second} s</text>",
            OWNER_TOP + OWNER_HEIGHT + 20.0
        );
    }
    let download = if chart.lanes.len() > 1 {
        "Download rate of each client"
    } else {
        "Download rate through the tunnel"
    };
    for (label, y) in [
        (format!("{download}, Mbit/s").as_str(), TOP - 22.0),
        (
            "Probes through the tunnel, 1000 per second (green: answered, red: lost)",
            PROBES_TOP - 8.0,
        ),
        (
            "Active node (owner of the cluster VIP), from the gratuitous ARP in the packet capture",
            OWNER_TOP - 8.0,
        ),
    ] {
        let _ = writeln!(out, "<text class=\"quiet\" x=\"{LEFT}\" y=\"{y:.1}\">{label}</text>");
    }
}

fn draw_rate(out: &mut String, (top, height): (f64, f64), rates: &[f64], top_rate: f64) {
    let bottom = top + height;
    let step = (WIDTH - LEFT - RIGHT) / rates.len().max(1) as f64;
    let mut path = format!("M{LEFT} {bottom:.1}");
    for (i, rate) in rates.iter().enumerate() {
        let y = bottom - height * (rate / top_rate).min(1.0);
        let _ = write!(path, " L{:.1} {y:.1}", LEFT + step * (i as f64 + 0.5));
    }
    let _ =
        writeln!(out, "<path class=\"rate\" d=\"{path} L{:.1} {bottom:.1} Z\"/>", WIDTH - RIGHT);
}

fn draw_probes(out: &mut String, answered: &[Option<f64>]) {
    let step = (WIDTH - LEFT - RIGHT) / answered.len().max(1) as f64;
    for (i, share) in answered.iter().enumerate() {
        let Some(share) = share else { continue };
        let x = LEFT + step * i as f64;
        let good = PROBES_HEIGHT * share;
        let lost = PROBES_HEIGHT - good;
        let _ = write!(
            out,
            "<rect class=\"good\" x=\"{x:.1}\" y=\"{:.1}\" width=\"{step:.2}\" height=\"{good:.1}\"/>",
            PROBES_TOP + lost
        );
        if lost > 0.0 {
            let _ = write!(
                out,
                "<rect class=\"lost\" x=\"{x:.1}\" y=\"{PROBES_TOP:.1}\" width=\"{step:.2}\" \
                 height=\"{lost:.1}\"/>"
            );
        }
    }
    out.push('\n');
}

fn draw_ownership(out: &mut String, chart: &ChartData<'_>) {
    for (i, change) in chart.ownership.iter().enumerate() {
        let from = x_of(chart, change.at);
        let to = chart.ownership.get(i + 1).map_or(WIDTH - RIGHT, |next| x_of(chart, next.at));
        let member = change.member;
        let _ = writeln!(
            out,
            "<rect class=\"m{member}\" x=\"{from:.1}\" y=\"{OWNER_TOP:.1}\" width=\"{:.1}\" \
             height=\"{OWNER_HEIGHT}\"/><text class=\"band\" x=\"{:.1}\" y=\"{:.1}\" \
             text-anchor=\"middle\">member {member}</text>",
            (to - from).max(1.0),
            f64::midpoint(from, to),
            OWNER_TOP + 15.0
        );
    }
}

fn draw_kills(out: &mut String, chart: &ChartData<'_>) {
    for (at, kill) in chart.kills {
        let x = x_of(chart, *at);
        let _ = writeln!(
            out,
            "<line class=\"kill\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{:.1}\" y2=\"{:.1}\"/>\
             <text class=\"killtext\" x=\"{:.1}\" y=\"{:.1}\">member {} killed: {:.0} ms outage</text>",
            TOP - 8.0,
            OWNER_TOP + OWNER_HEIGHT,
            x + 5.0,
            TOP - 2.0,
            kill.killed,
            kill.outage_ms
        );
    }
}

fn draw_zooms(out: &mut String, chart: &ChartData<'_>) {
    let shown = chart.kills.len().clamp(1, ZOOMED_KILLS) as f64;
    let width = (WIDTH - LEFT - RIGHT - ZOOM_GAP * (shown - 1.0)) / shown;
    for (index, (at, kill)) in chart.kills.iter().take(ZOOMED_KILLS).enumerate() {
        let left = LEFT + index as f64 * (width + ZOOM_GAP);
        let title = format!("Kill {} in detail: probe replies per {ZOOM_BAR_MS} ms", index + 1);
        draw_zoom(out, chart, *at, (left, width), &title);
        let x = left + width * ZOOM_FROM_MS as f64 / ZOOM_SPAN_MS as f64;
        let _ = writeln!(
            out,
            "<line class=\"kill\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{:.1}\" y2=\"{:.1}\"/>\
             <text class=\"quiet\" x=\"{x:.1}\" y=\"{:.1}\" text-anchor=\"middle\">kill</text>\
             <text class=\"quiet\" x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"end\">+{} ms; \
             {} of {} probes lost</text>",
            ZOOM_TOP - 4.0,
            ZOOM_TOP + ZOOM_HEIGHT,
            ZOOM_TOP + ZOOM_HEIGHT + 16.0,
            left + width,
            ZOOM_TOP + ZOOM_HEIGHT + 16.0,
            ZOOM_SPAN_MS - ZOOM_FROM_MS,
            kill.probes_lost,
            kill.probes_sent,
        );
    }
}

/// Draws an SVG histogram of the UDP echo replies around the time at which the demo killed the
/// active node. `place` is `(left, width)`.
fn draw_zoom(
    out: &mut String,
    chart: &ChartData<'_>,
    kill: Timestamp,
    place: (f64, f64),
    title: &str,
) {
    let (left, width) = place;
    let count = (ZOOM_SPAN_MS / ZOOM_BAR_MS) as usize;
    let answers = chart.answers_after(kill.minus_ms(ZOOM_FROM_MS), ZOOM_BAR_MS, count);
    let _ = writeln!(
        out,
        "<text class=\"quiet\" x=\"{left:.1}\" y=\"{:.1}\">{title}</text>",
        ZOOM_TOP - 10.0
    );
    let step = width / count as f64;
    for (i, answered) in answers.iter().enumerate().filter(|(_, answered)| **answered > 0) {
        let height = ZOOM_HEIGHT * (f64::from(*answered) / ZOOM_BAR_MS as f64).min(1.0);
        let _ = write!(
            out,
            "<rect class=\"good\" x=\"{:.1}\" y=\"{:.1}\" width=\"{:.2}\" height=\"{height:.1}\"/>",
            left + step * i as f64,
            ZOOM_TOP + ZOOM_HEIGHT - height,
            step * 0.85,
        );
    }
    let _ = writeln!(
        out,
        "<line class=\"grid\" x1=\"{left:.1}\" x2=\"{:.1}\" y1=\"{y:.1}\" y2=\"{y:.1}\"/>",
        left + width,
        y = ZOOM_TOP + ZOOM_HEIGHT
    );
}

/// Rounds `value` up to a round multiple of a power of ten, for readable axis labels.
fn nice_ceiling(value: f64) -> f64 {
    let power = 10f64.powf(value.log10().floor());
    let steps = [1.0, 2.0, 4.0, 6.0, 8.0, 10.0];
    steps.iter().map(|step| step * power).find(|top| *top >= value).unwrap_or(10.0 * power)
}

/// Columns and rows of the terminal drawing.
const COLUMNS: usize = 72;
const ROWS: usize = 6;
/// The block characters that fill a terminal cell in steps of one eighth, for drawing bars.
const EIGHTHS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// The milliseconds that one character stands for in the detail view of a failover in the demo's
/// text chart.
const ZOOM_MS: u64 = 5;
const ZOOM_BEFORE_MS: u64 = 50;

/// Draws the demo's chart with characters, 80 columns wide.
pub fn terminal(chart: &ChartData<'_>) -> String {
    let (rates, top) = chart.rates(COLUMNS);
    let mut out = String::new();
    for (lane, rates) in chart.lanes.iter().zip(&rates) {
        let whose = if chart.lanes.len() > 1 {
            lane.display_name
        } else {
            "Download rate through the tunnel"
        };
        let _ = writeln!(out, "  {whose}, Mbit/s");
        out += &terminal_rate(rates, top, ROWS / chart.lanes.len().max(1));
    }
    let parts = chart.answered(COLUMNS);
    let probes = parts.iter().map(|share| match share {
        None => ' ',
        Some(share) if *share >= 1.0 => '.',
        Some(_) => 'x',
    });
    let owner = (0..COLUMNS).map(|i| {
        let owner = chart.owner(chart.at(i + 1, COLUMNS));
        owner.map_or(' ', |member| char::from_digit(u32::from(member), 10).unwrap_or('?'))
    });
    let kills = kill_marks(chart);
    let _ = writeln!(out, "kills  {}", kills.trim_end());
    let _ = writeln!(out, "probes {}", probes.collect::<String>());
    let _ = writeln!(out, "owner  {}", owner.collect::<String>());
    let _ = writeln!(out, "       0 s{:>width$.0} s", chart.seconds(), width = COLUMNS - 5);
    out.push_str("       ! owner killed   . all probes answered   x some probes lost\n");
    for (index, (at, kill)) in chart.kills.iter().enumerate() {
        let _ = writeln!(
            out,
            "\n  Kill {} in detail: probe replies per {ZOOM_MS} ms (| member {} killed, · no reply)",
            index + 1,
            kill.killed
        );
        let _ = writeln!(out, "       {}", zoom(chart, *at));
    }
    out
}

/// Draws a download's throughput as text, `rows` lines high.
fn terminal_rate(rates: &[f64], top: f64, rows: usize) -> String {
    let mut out = String::new();
    for row in (0..rows).rev() {
        let label = if row + 1 == rows { format!("{top:>5.0}") } else { " ".repeat(5) };
        let cell = |rate: &f64| {
            let eighths = rate / top * (rows * 8) as f64 - (row * 8) as f64;
            EIGHTHS[(eighths.round().clamp(0.0, 8.0)) as usize]
        };
        let _ = writeln!(out, "{label} |{}", rates.iter().map(cell).collect::<String>());
    }
    out
}

fn kill_marks(chart: &ChartData<'_>) -> String {
    let mut marks = vec![' '; COLUMNS];
    for (at, _) in chart.kills {
        if let Some(mark) = chart.part(*at, COLUMNS).and_then(|i| marks.get_mut(i)) {
            *mark = '!';
        }
    }
    marks.into_iter().collect()
}

/// Draws the UDP echo replies around the time at which the demo killed the active node, one
/// character per `ZOOM_MS` milliseconds.
fn zoom(chart: &ChartData<'_>, kill: Timestamp) -> String {
    let counts = chart.answers_after(kill.minus_ms(ZOOM_BEFORE_MS), ZOOM_MS, COLUMNS);
    let mut drawn: Vec<char> = counts
        .iter()
        .map(|&count| match count {
            0 => '·',
            _ => EIGHTHS[(count as usize * 8 / ZOOM_MS as usize).clamp(1, 8)],
        })
        .collect();
    drawn.insert((ZOOM_BEFORE_MS / ZOOM_MS) as usize, '|');
    drawn.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Timestamp {
        Timestamp::default().plus_ms(ms)
    }

    fn sample_data() -> (DownloadLog, ProbeLog, Vec<Announcement>, Vec<(Timestamp, Kill)>) {
        let progress = (0..10_000u64)
            .filter(|ms| !(4000..4100).contains(ms))
            .map(|ms| (at(ms), ms * 1000))
            .collect();
        let download = DownloadLog { progress, ..DownloadLog::default() };
        let sent: Vec<Timestamp> = (0..10_000).map(at).collect();
        let answers = (0..10_000u32)
            .filter(|number| !(4000..4050).contains(number))
            .map(|number| (number, at(u64::from(number))))
            .collect();
        let ownership =
            vec![Announcement { at: at(0), member: 1 }, Announcement { at: at(4040), member: 2 }];
        let kill = Kill { killed: 1, outage_ms: 50.0, ..Kill::default() };
        (download, ProbeLog { sent, answers }, ownership, vec![(at(4000), kill)])
    }

    fn with_chart_data<T>(check: impl FnOnce(&ChartData<'_>) -> T) -> T {
        with_lanes(1, check)
    }

    fn with_lanes<T>(lanes: usize, check: impl FnOnce(&ChartData<'_>) -> T) -> T {
        let (download, probes, ownership, kills) = sample_data();
        check(&ChartData {
            start: at(0),
            end: at(10_000),
            lanes: &vec![Lane { display_name: "phone", log: &download }; lanes],
            probes: &probes,
            ownership: &ownership,
            kills: &kills,
        })
    }

    #[test]
    fn demo_chart_bins_throughput_and_probe_replies_by_interval() {
        with_chart_data(|chart| {
            let rates = chart.throughput_mbit_s(&chart.lanes[0], 10);
            assert!((7.9..8.1).contains(&rates[2]), "{rates:?}");
            let answered = chart.answered(10);
            assert_eq!(answered[4], Some(0.95));
            assert_eq!(answered[5], Some(1.0));
        });
    }

    #[test]
    fn demo_chart_is_one_svg_element_that_labels_kills_and_owners() {
        let drawn = with_chart_data(|chart| svg(chart, "title", "subtitle"));
        assert!(drawn.starts_with("<svg") && drawn.ends_with("</svg>\n"));
        for part in ["member 1 killed: 50 ms outage", ">member 1<", ">member 2<", "class=\"lost\""]
        {
            assert!(drawn.contains(part), "{part} is missing");
        }
    }

    #[test]
    fn demo_chart_has_a_named_graph_for_each_client() {
        let (svg, text) = with_lanes(3, |chart| (svg(chart, "title", "subtitle"), terminal(chart)));
        assert_eq!(svg.matches("class=\"rate\"").count(), 3);
        assert_eq!((svg.matches(">phone<").count(), text.matches("phone, Mbit/s").count()), (3, 3));
        assert!(!with_chart_data(terminal).contains("phone"));
    }

    #[test]
    fn demo_terminal_chart_shows_active_node_and_outage_within_80_columns() {
        let drawn = with_chart_data(terminal);
        assert!(drawn.contains("11111222222"), "{drawn}");
        assert!(drawn.contains("|··········"), "{drawn}");
        assert!(drawn.lines().map(|line| line.chars().count()).max() <= Some(80), "{drawn}");
    }

    #[test]
    fn demo_chart_axes_end_on_round_numbers() {
        assert_eq!([nice_ceiling(36.0), nice_ceiling(1.0), nice_ceiling(95.0)], [40.0, 1.0, 100.0]);
    }
}
