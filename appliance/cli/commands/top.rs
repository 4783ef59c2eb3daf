//! `holdfast top`: a live view of the owner (active node), member health, traffic rates and drops.

use crate::cli::answer::{Answer, Fault, Outcome};
use crate::cli::lists::{Screen, repeat};
use crate::cli::render::{Column, Table, Width, duration, escape, or_dash, role_name, shown_value};
use crate::common::plural::counted;
use crate::common::sample::{Connection, Sample, Sampler};
use clap::Args;
use holdfast_api::{DropReason, FailureCode, Health, Named};
use serde::Serialize;
use serde_json::json;
use std::path::Path;
use std::time::Duration;

/// The maximum number of rows in the connection and drop tables of `holdfast top`. The busiest rows
/// come first.
const ROWS_MAX: usize = 8;
/// The maximum number of cluster problems that `holdfast top` shows. `holdfast status --json` lists
/// all of them.
const PROBLEMS_MAX: usize = 3;

#[derive(Debug, Args)]
pub(super) struct TopArguments {
    /// The refresh interval.
    #[arg(long, value_name = "SECONDS", default_value_t = 2)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3_600))]
    every: u64,
    /// Measure the rates for one interval, print the view once, and exit.
    #[arg(long)]
    once: bool,
}

/// Refreshes the live traffic view of `holdfast top` until interrupted, or prints it once with
/// `--once`.
pub(super) fn run(socket: &Path, arguments: &TopArguments, screen: &mut Screen<'_>) -> Outcome {
    let width = screen.width;
    let pause = Duration::from_secs(arguments.every);
    let mut source = Sampler::new(socket);
    let mut look = || {
        source.sample().map_err(|error| {
            Fault::of(
                FailureCode::DaemonUnreachable,
                &error,
                "check that holdfastd is running with `systemctl status holdfastd`",
            )
        })
    };
    let mut before = look()?;
    std::thread::sleep(pause);
    let mut draw = || {
        let now = look()?;
        let answer = view(&before, &now, width);
        before = now;
        answer
    };
    if arguments.once {
        return draw();
    }
    repeat(pause, screen, draw)
}

fn rate(before: u64, now: u64, seconds: f64) -> f64 {
    now.saturating_sub(before) as f64 / seconds
}

/// Formats a number with three digits and an SI prefix, such as `1.25 M`.
fn short(value: f64) -> String {
    let units = [(1e12, " T"), (1e9, " G"), (1e6, " M"), (1e3, " k")];
    let (value, unit) = units
        .into_iter()
        .find(|(size, _)| value >= *size)
        .map_or((value, ""), |(size, unit)| (value / size, unit));
    match value {
        value if unit.is_empty() || value >= 100.0 => format!("{value:.0}{unit}"),
        value if value >= 10.0 => format!("{value:.1}{unit}"),
        value => format!("{value:.2}{unit}"),
    }
}

/// The traffic rates of one IKE connection, as `holdfast top` shows them.
#[derive(Serialize)]
struct ConnectionRate<'a> {
    connection: &'a str,
    peers: u64,
    bits_in_per_s: f64,
    bits_out_per_s: f64,
    #[serde(skip)]
    bytes: u64,
}

/// The drop rate and total for one drop reason.
#[derive(Serialize)]
struct DropRate<'a> {
    name: &'a str,
    packets_per_s: f64,
    packets: u64,
}

fn view(before: &Sample, now: &Sample, width: Width) -> Outcome {
    let ms = now.status.now_unix_ms.saturating_sub(before.status.now_unix_ms).max(1);
    let seconds = ms as f64 / 1_000.0;
    let (connections, drops) =
        (connection_rates(before, now, seconds), drop_rates(before, now, seconds));
    let mut text = head(now);
    for table in [members(now, width), busiest(&connections, width), most_dropped(&drops, width)] {
        text.push('\n');
        text.push_str(table.trim_end());
        text.push('\n');
    }
    let value = json!({
        "health": health(now),
        "role": role_name(now.status.role),
        "owner": now.cluster().and_then(|cluster| cluster.owner.as_ref()),
        "connections": connections,
        "drops": drops,
    });
    Answer::new(text, &value)
}

fn health(sample: &Sample) -> &'static str {
    Health::try_from(sample.status.health).map_or("unknown", Health::name)
}

/// Renders the header of `holdfast top` with the health, the owner (active node), the SA counts and
/// the first problems.
fn head(sample: &Sample) -> String {
    let status = &sample.status;
    let owner = sample.cluster().and_then(|cluster| cluster.owner.as_ref());
    let owned = owner.map_or_else(
        || "has no owner".to_owned(),
        |it| {
            let time = duration(status.now_unix_ms.saturating_sub(it.since_unix_ms));
            format!("is owned by member {} for {time}", it.member)
        },
    );
    let mut text = format!(
        "{}  {} {owned}; this member: {}\n{}, {}, {} ready for failover\n",
        health(sample).to_uppercase(),
        status.common_address,
        role_name(status.role),
        counted(status.ike_sas, "IKE SA"),
        counted(status.child_sas_total, "Child SA"),
        status.child_sas_ready
    );
    for problem in status.problems.iter().take(PROBLEMS_MAX) {
        text.push_str(&format!("! {}: {}\n", escape(&problem.what), escape(&problem.next_action)));
    }
    text
}

fn members(sample: &Sample, width: Width) -> String {
    let milliseconds = |us: u64| format!("{:.1} ms", us as f64 / 1e3);
    Table::new(width, sample.cluster().map(|it| it.members.as_slice()).unwrap_or_default())
        .column(Column::Key("MEMBER"), |member| member.member)
        .column(Column::Key("ROLE"), |member| role_name(member.role))
        .column(Column::Text("HEALTH"), |member| shown_value("fitness", &member.fitness))
        .column(Column::Number("RTT"), |member| or_dash(member.round_trip_us.map(milliseconds)))
        .render()
}

/// Returns the traffic rates of all IKE connections, the busiest first.
fn connection_rates<'a>(before: &Sample, now: &'a Sample, seconds: f64) -> Vec<ConnectionRate<'a>> {
    let of = |(name, it): (&'a String, &Connection)| {
        // A new connection has no previous sample, so its rate is zero.
        let was = before.connections.get(name).copied().unwrap_or(*it);
        ConnectionRate {
            connection: name,
            peers: it.peers,
            bits_in_per_s: rate(was.bytes_in, it.bytes_in, seconds) * 8.0,
            bits_out_per_s: rate(was.bytes_out, it.bytes_out, seconds) * 8.0,
            bytes: it.bytes_in.saturating_add(it.bytes_out),
        }
    };
    let mut all: Vec<_> = now.connections.iter().map(of).collect();
    let bits = |it: &ConnectionRate<'_>| it.bits_in_per_s + it.bits_out_per_s;
    all.sort_by(|a, b| bits(b).total_cmp(&bits(a)).then_with(|| b.bytes.cmp(&a.bytes)));
    all
}

fn busiest(connections: &[ConnectionRate<'_>], width: Width) -> String {
    Table::new(width, connections.get(..ROWS_MAX).unwrap_or(connections))
        .column(Column::Text("CONNECTION"), |rate| rate.connection)
        .column(Column::Number("PEERS"), |rate| rate.peers)
        .column(Column::Number("IN (bit/s)"), |rate| short(rate.bits_in_per_s))
        .column(Column::Number("OUT (bit/s)"), |rate| short(rate.bits_out_per_s))
        .render()
}

/// Returns the drop reasons with a nonzero count, the highest current rate first.
fn drop_rates<'a>(before: &Sample, now: &'a Sample, seconds: f64) -> Vec<DropRate<'a>> {
    let earlier = |name: &str| before.drops.iter().find(|was| was.name == name);
    let of = |it: &'a DropReason| {
        let was = earlier(&it.name).map_or(it.packets, |was| was.packets);
        let packets_per_s = rate(was, it.packets, seconds);
        DropRate { name: &it.name, packets_per_s, packets: it.packets }
    };
    let mut all: Vec<_> = now.drops.iter().filter(|it| it.packets > 0).map(of).collect();
    all.sort_by(|a, b| {
        b.packets_per_s.total_cmp(&a.packets_per_s).then_with(|| b.packets.cmp(&a.packets))
    });
    all
}

fn most_dropped(drops: &[DropRate<'_>], width: Width) -> String {
    Table::new(width, drops.get(..ROWS_MAX).unwrap_or(drops))
        .column(Column::Text("DROP REASON"), |rate| rate.name)
        .column(Column::Number("PACKETS/S"), |rate| short(rate.packets_per_s))
        .column(Column::Number("TOTAL"), |rate| rate.packets)
        .render()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(ms: u64, bytes_in: u64, dropped: u64) -> Sample {
        let mut sample = Sample::default();
        sample.status.now_unix_ms = ms;
        sample.connections.insert("idle".into(), Connection::default());
        sample
            .connections
            .insert("road".into(), Connection { peers: 3, bytes_in, ..Connection::default() });
        sample.drops.push(DropReason {
            name: "replayed".into(),
            packets: dropped,
            ..Default::default()
        });
        sample
    }

    #[test]
    fn top_shows_rates_of_the_last_interval_with_the_busiest_first() {
        let answer = view(&sample(1_000, 500, 7), &sample(3_000, 250_500, 9), Width::Any).unwrap();
        let line = |word: &str| answer.text.lines().position(|it| it.starts_with(word)).unwrap();
        assert!(line("road") < line("idle"), "{}", answer.text);
        let road = answer.text.lines().nth(line("road")).unwrap();
        assert!(road.contains("1.00 M") && road.split_whitespace().nth(1) == Some("3"), "{road}");
        let dropped = answer.text.lines().nth(line("replayed")).unwrap();
        assert_eq!(dropped.split_whitespace().collect::<Vec<_>>(), ["replayed", "1", "9"]);
    }

    #[test]
    fn rates_are_formatted_with_three_digits_and_an_si_prefix() {
        let texts = [0.0, 7.4, 999.0, 1_250.0, 43_210.0, 512e6, 2e12].map(short);
        assert_eq!(texts, ["0", "7", "999", "1.25 k", "43.2 k", "512 M", "2.00 T"]);
    }
}
