//! The chart of the failover benchmark: each outage as a dot on a logarithmic axis, and the phases
//! of Holdfast's failovers.

use super::results::{Results, Series, System};
use crate::svg::{BENCHMARK_STYLE, WIDTH, document, escaped};
use crate::tool::counted;
use std::fmt::Write;

const LEFT: f64 = 330.0;
const RIGHT: f64 = 28.0;
const TOP: f64 = 96.0;
const ROW: f64 = 54.0;
const DOT: f64 = 3.0;
const PHASES_ROW: f64 = 34.0;
const PHASES_BAR: f64 = 18.0;
/// The approximate width of a character in the chart's small font, in SVG units.
const CHARACTER: f64 = 6.2;
/// The lower end of the failover chart's logarithmic time axis, in milliseconds.
const FROM_MS: f64 = 1.0;

/// Draws the failover benchmark's results as an SVG chart.
pub fn svg(results: &Results) -> String {
    let with_parts: Vec<&Series> =
        results.series.iter().filter(|series| !series.parts.is_empty()).collect();
    let parts_top = TOP + ROW * results.series.len() as f64 + 92.0;
    let height = parts_top + PHASES_ROW * with_parts.len() as f64 + 40.0;
    let machine = &results.machine;
    let title = "Outage during a failover";
    let mut out = format!(
        "<rect width=\"100%\" height=\"100%\" fill=\"none\"/>\
         <text class=\"title\" x=\"24\" y=\"30\">{title}</text>\n\
         <text class=\"quiet\" x=\"24\" y=\"50\">Longest gap between replies to 1000 probes per \
         second. Each dot is one failure. One run, {} timing profile.</text>\n\
         <text class=\"quiet\" x=\"24\" y=\"66\">{} x {}, Linux {}. Longest gap without any \
         failure: {:.0} ms.</text>\n",
        results.profile,
        machine.cpus,
        escaped(&machine.cpu_model),
        escaped(&machine.kernel),
        results.quiet_gap_ms
    );
    let axis = Axis::for_results(results);
    axis.draw(&mut out, TOP + ROW * results.series.len() as f64);
    for (index, series) in results.series.iter().enumerate() {
        draw_row(&mut out, &axis, results, series, TOP + ROW * index as f64);
    }
    draw_phases(&mut out, &with_parts, parts_top);
    document(title, height, BENCHMARK_STYLE, &out)
}

/// The failover chart's logarithmic time axis, in milliseconds.
struct Axis {
    to_ms: f64,
}

impl Axis {
    fn for_results(results: &Results) -> Self {
        let longest = results.rows.iter().map(|row| row.measured.outage_ms).fold(10.0, f64::max);
        let mut to_ms = 100.0;
        while to_ms < longest {
            to_ms *= 10.0;
        }
        Self { to_ms }
    }

    fn x(&self, ms: f64) -> f64 {
        let share = (ms.max(FROM_MS) / FROM_MS).log10() / (self.to_ms / FROM_MS).log10();
        LEFT + share.min(1.0) * (WIDTH - LEFT - RIGHT)
    }

    fn draw(&self, out: &mut String, bottom: f64) {
        let mut decade = FROM_MS;
        while decade <= self.to_ms {
            let x = self.x(decade);
            let label = if decade < 1000.0 {
                format!("{decade:.0} ms")
            } else {
                format!("{:.0} s", decade / 1000.0)
            };
            let _ = writeln!(
                out,
                "<line class=\"grid\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{:.1}\" y2=\"{bottom:.1}\"/>\
                 <text class=\"quiet\" x=\"{x:.1}\" y=\"{:.1}\" text-anchor=\"middle\">{label}</text>",
                TOP - 6.0,
                bottom + 16.0
            );
            for step in 2..10 {
                let fine = self.x(decade * f64::from(step));
                if decade * f64::from(step) < self.to_ms {
                    let _ = write!(
                        out,
                        "<line class=\"fine\" x1=\"{fine:.1}\" x2=\"{fine:.1}\" y1=\"{:.1}\" \
                         y2=\"{bottom:.1}\"/>",
                        TOP - 6.0
                    );
                }
            }
            out.push('\n');
            decade *= 10.0;
        }
        let _ = writeln!(
            out,
            "<text class=\"quiet\" x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"end\">outage, \
             logarithmic scale</text>",
            WIDTH - RIGHT,
            bottom + 34.0
        );
    }
}

fn draw_row(out: &mut String, axis: &Axis, results: &Results, series: &Series, top: f64) {
    let sas = match (&series.system, series.sas) {
        (System::Keepalived, _) => String::new(),
        (_, 1) => "1 Child SA, ".to_owned(),
        (_, sas) => format!("{sas} Child SAs, "),
    };
    let _ = writeln!(
        out,
        "<text class=\"name\" x=\"24\" y=\"{:.1}\">{}</text>\
         <text class=\"quiet\" x=\"24\" y=\"{:.1}\">{sas}{}</text>",
        top + 18.0,
        series.system.title(),
        top + 34.0,
        series.system.remark()
    );
    let class = match series.system {
        System::HoldfastKill | System::HoldfastGuarded | System::HoldfastBrisk => "ours",
        System::HoldfastHandover => "planned",
        _ => "theirs",
    };
    let rows = results.rows.iter();
    for row in rows.filter(|row| row.system == series.system && row.sas == series.sas) {
        // Vary the height so that equal values do not hide each other.
        let y = top + 14.0 + (row.round * 7 % 5) as f64 * 3.5;
        let x = axis.x(row.measured.outage_ms);
        let _ =
            write!(out, "<circle class=\"dot {class}\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"{DOT}\"/>");
    }
    let summary = &series.outage;
    let median = axis.x(summary.p50_ms);
    let loss = if series.system == System::HoldfastHandover {
        format!(", no loss in {} of {}", series.without_loss, summary.count)
    } else {
        String::new()
    };
    let tunnels = series.tunnels.map(|all| format!("; all tunnels: p99 {}", span(all.p99_ms)));
    let tunnels = tunnels.unwrap_or_default();
    let output = format!(
        "p50 {}, p90 {}, p99 {}, max {} (n = {}){loss}{tunnels}",
        span(summary.p50_ms),
        span(summary.p90_ms),
        span(summary.p99_ms),
        span(summary.max_ms),
        summary.count,
    );
    // Keep the label inside the image.
    let text_left = median.min(WIDTH - RIGHT - output.len() as f64 * CHARACTER).max(LEFT + 4.0);
    let _ = writeln!(
        out,
        "\n<line class=\"median\" x1=\"{median:.1}\" x2=\"{median:.1}\" y1=\"{:.1}\" y2=\"{:.1}\"/>\
         <text x=\"{text_left:.1}\" y=\"{:.1}\">{output}</text>",
        top + 9.0,
        top + 33.0,
        top + 46.0,
    );
}

/// Formats a duration in milliseconds or seconds.
fn span(ms: f64) -> String {
    if ms < 999.5 { format!("{ms:.0} ms") } else { format!("{:.2} s", ms / 1000.0) }
}

/// Draws the median duration of each failover phase as one bar per benchmark case, on a separate
/// linear axis.
fn draw_phases(out: &mut String, series: &[&Series], top: f64) {
    let total = |series: &Series| series.parts.iter().map(|phase| phase.time.p50_ms).sum::<f64>();
    let longest = series.iter().map(|s| total(s)).fold(1.0, f64::max);
    if series.is_empty() {
        return;
    }
    let _ = writeln!(
        out,
        "<text class=\"name\" x=\"24\" y=\"{:.1}\">Phases of a failover</text>\
         <text class=\"quiet\" x=\"{LEFT}\" y=\"{:.1}\">Median of each phase, until the first ESP \
         packet of the new owner</text>",
        top - 14.0,
        top - 14.0
    );
    for (index, series) in series.iter().enumerate() {
        let y = top + PHASES_ROW * index as f64;
        let mut x = LEFT;
        for (number, phase) in series.parts.iter().enumerate() {
            let width = phase.time.p50_ms / longest * (WIDTH - LEFT - RIGHT - 60.0);
            let _ = write!(
                out,
                "<rect class=\"p{number}\" x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" \
                 height=\"{PHASES_BAR}\"><title>{} {:.1} ms</title></rect>",
                phase.name, phase.time.p50_ms
            );
            x += width;
        }
        let _ = writeln!(
            out,
            "<text x=\"24\" y=\"{:.1}\">{}{}</text>\
             <text x=\"{:.1}\" y=\"{:.1}\">{:.0} ms</text>",
            y + 13.0,
            counted(series.sas, "Child SA"),
            match series.system {
                System::HoldfastBrisk => ", brisk timing",
                System::HoldfastGuarded => ", with guardians",
                _ => "",
            },
            x + 6.0,
            y + 13.0,
            total(series)
        );
    }
    let mut x = LEFT;
    let y = top + PHASES_ROW * series.len() as f64 + 6.0;
    let names = series.first().map(|series| series.parts.as_slice()).unwrap_or_default();
    for (number, phase) in names.iter().enumerate() {
        let _ = write!(
            out,
            "<rect class=\"p{number}\" x=\"{x:.1}\" y=\"{:.1}\" width=\"10\" height=\"10\"/>\
             <text class=\"quiet\" x=\"{:.1}\" y=\"{y:.1}\">{}</text>",
            y - 9.0,
            x + 15.0,
            phase.name
        );
        x += 30.0 + phase.name.len() as f64 * 7.0;
    }
    out.push('\n');
}

#[cfg(test)]
mod tests {
    use super::super::phases::Phases;
    use super::super::results::Measurement;
    use super::*;

    #[test]
    fn failover_chart_draws_every_system_and_every_failure() {
        let mut results = Results::default();
        for (system, outage_ms) in [
            (System::HoldfastKill, 50.0),
            (System::Keepalived, 33.0),
            (System::StrongswanDpd, 2800.0),
            (System::StrongswanHa, 3800.0),
        ] {
            let phases = Phases { detect_ms: 30.0, agree_ms: 5.0, ..Phases::default() };
            let phases = (system == System::HoldfastKill).then_some(phases);
            let measured = Measurement { outage_ms, parts: phases, ..Measurement::default() };
            results.add(system.clone(), 1, measured);
            results.add(system, 1, measured);
        }
        results.summarise();
        let drawn = svg(&results);
        assert!(drawn.starts_with("<svg") && drawn.ends_with("</svg>\n"));
        assert_eq!(drawn.matches("<circle").count(), 8);
        for text in ["keepalived VRRP", "ha plugin", "DPD", "p50 2.80 s", ">10 s<", "detect"] {
            assert!(drawn.contains(text), "{text} is missing");
        }
    }

    #[test]
    fn failover_chart_axis_is_logarithmic_and_ends_on_a_power_of_ten() {
        let axis = Axis { to_ms: 10_000.0 };
        let (a, b, c) = (axis.x(1.0), axis.x(100.0), axis.x(10_000.0));
        assert!((b - a - (c - b)).abs() < 1e-6);
        assert_eq!((axis.x(0.2), c), (a, WIDTH - RIGHT));
    }
}
