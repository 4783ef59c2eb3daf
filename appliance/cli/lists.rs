//! The options that all list commands share: `--where`, `--sort`, `--limit` and `--watch`.
//!
//! Filtering and sorting are applied to the daemon's response, so they work the same for every
//! list. Columns are named as in the `--json` output.

pub(super) mod paged;

use super::answer::{Answer, Outcome};
use super::freshness::with_warnings;
use super::render::{Width, shown_value};
use super::shards::Row;
use crate::common::plural::counted;
use clap::Args;
use holdfast_api::{ChildSa, Flow, IkeSa, RouteList, StoreList, quoted};
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::thread;
use std::time::Duration;

/// The escape sequence that moves the cursor home and clears the screen.
const CLEAR: &str = "\u{1b}[H\u{1b}[J";

/// The aliases for list columns: names as the tables print them, each with its field name in JSON.
const COLUMN_ALIASES: [(&str, &str); 3] =
    [("bytes_in", "octets_in"), ("bytes_out", "octets_out"), ("flows", "open_flows")];

/// The options that filter, sort, limit and refresh a list.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct ListOptions {
    /// Show only rows with this value in a column. COLUMN is a field name from the --json output,
    /// and `*` in VALUE is a wildcard. May be repeated.
    #[arg(long = "where", value_name = "COLUMN=VALUE")]
    conditions: Vec<Condition>,
    /// Sort by this column. Put `-` before the name for descending order.
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    sort: Option<String>,
    /// Show at most this many rows in each table. By default, all rows are shown.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Refresh the output until interrupted, at this interval (2 seconds if no value is given).
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "2")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3_600))]
    watch: Option<u64>,
}

/// The [`SaList`](holdfast_api::SaList) of one shard or of several.
#[derive(Debug, Default, Serialize)]
pub(super) struct SaRows {
    pub(super) ike_sas: Vec<Row<IkeSa>>,
    pub(super) child_sas: Vec<Row<ChildSa>>,
    pub(super) ike_sas_total: u64,
    pub(super) child_sas_total: u64,
}

/// The [`FlowList`](holdfast_api::FlowList) of one shard or of several.
#[derive(Debug, Default, Serialize)]
pub(super) struct FlowRows {
    pub(super) flows: Vec<Row<Flow>>,
    pub(super) truncated: bool,
    pub(super) silent_workers: Vec<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) flows_total: Option<u64>,
}

/// A `--where COLUMN=VALUE` filter.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Condition {
    column: String,
    value: String,
}

impl FromStr for Condition {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (column, value) =
            text.split_once('=').ok_or("write COLUMN=VALUE, for example connection=road")?;
        Ok(Self { column: column_name(column), value: value.to_lowercase() })
    }
}

impl Condition {
    fn holds(&self, row: &Value) -> bool {
        let Some(value) = value_of(row, &self.column) else { return self.value.is_empty() };
        let shown = value.as_str().map(|text| shown_value(&self.column, text));
        matches_pattern(value, &self.value)
            || shown.is_some_and(|shown| is_like(shown, &self.value))
    }
}

/// The messages for the operator that result from filtering the rows of a list command.
#[derive(Debug, Default)]
pub(super) struct FilterResult {
    /// The text to show instead of the list if the filter matched no row.
    pub(super) no_match: Option<String>,
    /// Remarks about a list command's filter, which are printed to standard error.
    notes: Vec<String>,
}

impl FilterResult {
    /// Adds the filter's notes to a command's output, and replaces the list with a message if no
    /// row matched.
    pub(super) fn complete(self, mut answer: Answer) -> Answer {
        if let Some(nothing) = self.no_match {
            answer.text = nothing;
        }
        answer.notes.extend(self.notes);
        answer
    }
}

impl ListOptions {
    /// Returns the row limit to send to the daemon, or 0 for no limit. Filtering and sorting need
    /// all rows.
    pub(super) fn daemon_limit(&self) -> u64 {
        self.limit.filter(|_| self.is_plain()).unwrap_or(0)
    }

    pub(super) const fn is_watched(&self) -> bool {
        self.watch.is_some()
    }

    const fn is_plain(&self) -> bool {
        self.conditions.is_empty() && self.sort.is_none()
    }

    fn rows_max(&self) -> usize {
        self.limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
    }

    /// Filters, sorts and limits the rows of `holdfast flow list`.
    pub(super) fn pick_flows(&self, list: &mut FlowRows) -> FilterResult {
        let known = list.flows_total.filter(|_| self.is_plain());
        let (fitting, mut picked) = self.choose(&mut list.flows, "flow");
        let total = known.unwrap_or(0).max(fitting as u64);
        // The total is unknown if the list has ended before the last worker.
        if known.is_some() || !self.is_plain() {
            list.flows_total = Some(total);
        } else if list.truncated && list.silent_workers.is_empty() {
            picked.notes.push("more flows exist than are shown; raise or omit --limit".to_owned());
        }
        list.truncated |= total > list.flows.len() as u64;
        picked.notes.extend(limit_note(list.flows.len(), total, "flow"));
        picked
    }

    /// Filters, sorts and limits the rows of `holdfast route list`.
    pub(super) fn pick_routes(&self, list: &mut RouteList) -> FilterResult {
        let (fitting, mut picked) = self.choose(&mut list.routes, "route");
        list.truncated |= fitting > list.routes.len();
        picked.notes.extend(limit_note(list.routes.len(), fitting as u64, "route"));
        picked
    }

    /// Filters, sorts and limits `rows`, with a note if the limit removed rows.
    pub(super) fn pick_rows<T: Serialize>(&self, rows: &mut Vec<T>, noun: &str) -> FilterResult {
        let (fitting, mut picked) = self.choose(rows, noun);
        picked.notes.extend(limit_note(rows.len(), fitting as u64, noun));
        picked
    }

    /// Filters, sorts and limits `rows`. Also returns the number of matching rows before the limit.
    fn choose<T: Serialize>(&self, rows: &mut Vec<T>, noun: &str) -> (usize, FilterResult) {
        let (all, listed) = (rows.len(), &rows[..]);
        let notes = self.unknown_columns(&columns(listed), |column| has(listed, column));
        keep(rows, &self.conditions.iter().collect::<Vec<_>>());
        self.order(rows);
        let fitting = rows.len();
        rows.truncate(self.rows_max());
        (fitting, FilterResult { no_match: no_match_message(all, fitting, noun), notes })
    }

    /// Applies the `--where` filters of `holdfast sa list` to IKE SAs and their Child SAs together.
    /// Each condition applies to the SA types that have its column, and an SA is shown only if its
    /// parent or child also matches.
    pub(super) fn pick_sas(&self, list: &mut SaRows) -> FilterResult {
        let mut picked = FilterResult::default();
        if !self.is_plain() {
            let all = list.ike_sas.len();
            add_peers(list);
            let of_ike = |column: &str| has(&list.ike_sas, column);
            let of_child = |column: &str| has(&list.child_sas, column);
            let known = [columns(&list.ike_sas), columns(&list.child_sas)].concat();
            picked.notes =
                self.unknown_columns(&known, |column| of_ike(column) || of_child(column));
            let conditions = self.conditions.iter();
            let (ike_only, others): (Vec<_>, Vec<_>) =
                conditions.partition(|it| of_ike(&it.column) && !of_child(&it.column));
            let (child_only, both): (Vec<_>, Vec<_>) =
                others.into_iter().partition(|it| of_child(&it.column) && !of_ike(&it.column));
            keep(&mut list.ike_sas, &[&ike_only[..], &both[..]].concat());
            keep(&mut list.child_sas, &[&child_only[..], &both[..]].concat());
            keep_related_sas(list, !child_only.is_empty());
            picked.no_match = no_match_message(all, list.ike_sas.len(), "IKE SA");
            self.order(&mut list.ike_sas);
            self.order(&mut list.child_sas);
        }
        list.ike_sas.truncate(self.rows_max());
        list.child_sas.truncate(self.rows_max());
        picked
    }

    /// Filters, sorts and limits the replicated records in `holdfast store list`. The limit applies
    /// to each kind of record.
    pub(super) fn pick_records(&self, list: &mut StoreList) -> FilterResult {
        // Each Child SA has a second record, for its relation to the IKE SA.
        let mut total = list.ike_sas.saturating_add(list.child_sas.saturating_mul(2));
        let mut picked = FilterResult::default();
        if !self.is_plain() {
            let unlimited = Self { limit: None, ..self.clone() };
            let (fitting, chosen) = unlimited.choose(&mut list.records, "record");
            (total, picked.notes) = (fitting as u64, chosen.notes);
            let (mut seen, most) = (BTreeMap::<i32, usize>::new(), self.rows_max());
            list.records.retain(|record| {
                let count = seen.entry(record.kind).or_default();
                *count = count.saturating_add(1);
                *count <= most
            });
            list.truncated |= total > list.records.len() as u64;
        }
        if list.truncated {
            picked.notes.extend(limit_note(list.records.len(), total, "record"));
        }
        picked
    }

    fn order<T: Serialize>(&self, rows: &mut [T]) {
        let Some(column) = &self.sort else { return };
        let descending = column.strip_prefix('-');
        let name = column_name(descending.unwrap_or(column));
        let key = |row: &T| value_of(&row_of(row), &name).map_or(Key::Nothing, Key::of);
        // Reverse before and after the stable sort, so that equal rows keep their order.
        if descending.is_some() {
            rows.reverse();
        }
        rows.sort_by_cached_key(key);
        if descending.is_some() {
            rows.reverse();
        }
    }

    /// Returns a note for each column in `--where` or `--sort` that no row has.
    fn unknown_columns(&self, known: &[String], has: impl Fn(&str) -> bool) -> Vec<String> {
        let sorted = self.sort.as_deref().map(|name| column_name(name.trim_start_matches('-')));
        let named = self.conditions.iter().map(|it| it.column.clone()).chain(sorted);
        let unknown = named.filter(|name| !known.is_empty() && !has(name));
        let known = known.iter().collect::<BTreeSet<_>>().into_iter();
        let known = known.map(String::as_str).collect::<Vec<_>>().join(", ");
        unknown
            .map(|name| format!("unknown column {}; the columns are {known}", quoted(&name)))
            .collect()
    }

    /// Produces a list command's output by calling `ask` once, or repeatedly with `--watch`.
    pub(super) fn show(&self, screen: &mut Screen<'_>, ask: impl Fn(Width) -> Outcome) -> Outcome {
        let width = screen.width;
        match self.watch {
            None => ask(width),
            Some(seconds) => repeat(Duration::from_secs(seconds), screen, || ask(width)),
        }
    }
}

/// The output streams of CLI commands that print more than once.
pub(super) struct Screen<'a> {
    pub(super) out: &'a mut dyn Write,
    pub(super) stderr: &'a mut dyn Write,
    pub(super) json: bool,
    pub(super) is_terminal: bool,
    /// The width to which tables and wrapped text are limited.
    pub(super) width: Width,
    /// Whether [`Self::deliver`] has printed a secret.
    pub(super) has_secret: bool,
}

impl Screen<'_> {
    fn draw(&mut self, answer: &Answer) -> io::Result<()> {
        let shown = if self.json { &answer.json } else { &answer.text };
        let notes: String = answer.notes.iter().map(|it| format!("holdfast: {it}\n")).collect();
        if self.is_terminal {
            write!(self.out, "{CLEAR}{}\n{notes}", shown.trim_end())?;
        } else {
            let _closed = self.stderr.write_all(notes.as_bytes());
            write!(self.out, "{}\n\n", shown.trim_end())?;
        }
        self.out.flush()
    }
}

/// Implements `--watch`: calls `ask` and redraws its result after each `pause`, until the output is
/// closed. Errors after the first call are displayed and do not end the loop, because the daemon
/// may be restarting.
pub(super) fn repeat(
    pause: Duration,
    screen: &mut Screen<'_>,
    mut ask: impl FnMut() -> Outcome,
) -> Outcome {
    let mut answer = with_warnings(ask()?);
    while screen.draw(&answer).is_ok() {
        thread::sleep(pause);
        answer = with_warnings(ask().unwrap_or_else(Answer::from));
    }
    Ok(Answer { text: String::new(), json: String::new(), notes: Vec::new(), ..answer })
}

/// Removes from an SA listing the Child SAs whose IKE SA is not listed. If `needed` is set, also
/// removes IKE SAs that have no Child SA left.
pub(super) fn keep_related_sas(list: &mut SaRows, needed: bool) {
    let ike_sas = list.ike_sas.iter().flat_map(|sa| [sa.initiator_spi, sa.responder_spi]);
    let ike_sas: BTreeSet<u64> = ike_sas.collect();
    list.child_sas.retain(|child| ike_sas.contains(&child.ike_spi));
    if needed {
        let left: BTreeSet<u64> = list.child_sas.iter().map(|child| child.ike_spi).collect();
        let has_child = |spi: &u64| left.contains(spi);
        list.ike_sas.retain(|sa| [sa.initiator_spi, sa.responder_spi].iter().any(has_child));
    }
    (list.ike_sas_total, list.child_sas_total) =
        (list.ike_sas.len() as u64, list.child_sas.len() as u64);
}

/// Fills in missing peer addresses of IKE SAs from their Child SAs. Only the owner (active node)
/// knows the peer address of an IKE SA.
pub(super) fn add_peers(list: &mut SaRows) {
    let peers = list.child_sas.iter().map(|child| (child.ike_spi, &child.peer));
    let peers: BTreeMap<u64, &String> = peers.collect();
    for sa in list.ike_sas.iter_mut().filter(|sa| sa.peer.is_empty()) {
        if let Some(peer) = peers.get(&sa.responder_spi) {
            sa.peer.clone_from(peer);
        }
    }
}

/// Returns the message for a non-empty list in which no row matches the filter.
pub(super) fn no_match_message(all: usize, fitting: usize, noun: &str) -> Option<String> {
    (all > 0 && fitting == 0).then(|| format!("No {noun} matches the filter ({all} in total)."))
}

/// Returns the note for a list that `--limit` has truncated.
fn limit_note(shown: usize, total: u64, noun: &str) -> Option<String> {
    let is_cut = total > shown as u64;
    is_cut.then(|| {
        format!("showing {shown} of {}; raise or omit --limit to see more", counted(total, noun))
    })
}

fn keep<T: Serialize>(rows: &mut Vec<T>, conditions: &[&Condition]) {
    if !conditions.is_empty() {
        rows.retain(|row| {
            let row = row_of(row);
            conditions.iter().all(|condition| condition.holds(&row))
        });
    }
}

fn row_of(row: &impl Serialize) -> Value {
    serde_json::to_value(row).unwrap_or_default()
}

fn has<T: Serialize>(rows: &[T], column: &str) -> bool {
    rows.iter().any(|row| value_of(&row_of(row), column).is_some())
}

/// Returns the column names of the first row of a list command's output. Other rows may have more
/// columns.
fn columns<T: Serialize>(rows: &[T]) -> Vec<String> {
    let Some(Value::Object(row)) = rows.first().map(row_of) else { return Vec::new() };
    let names = row.into_iter().flat_map(|(name, value)| match value {
        Value::Object(group) => group.into_iter().map(|(name, _)| name).collect(),
        _ => vec![name],
    });
    names.collect()
}

/// Converts a column name as typed (in any case, with hyphens, or as an alias) to its JSON field
/// name.
fn column_name(text: &str) -> String {
    let name = text.trim().to_lowercase().replace('-', "_");
    let alias = COLUMN_ALIASES.iter().find(|(alias, _)| *alias == name);
    alias.map_or(name, |(_, field)| (*field).to_owned())
}

/// Returns a list row's value in `column`, which may be a field of a nested object.
fn value_of<'r>(row: &'r Value, column: &str) -> Option<&'r Value> {
    let mut groups = row.as_object()?.values().filter(|value| value.is_object());
    // Newer lists have the alias as their field's name.
    let by_alias = || row.get(COLUMN_ALIASES.iter().find(|(_, field)| *field == column)?.0);
    row.get(column).or_else(|| groups.find_map(|group| group.get(column))).or_else(by_alias)
}

/// Returns whether `value` matches the lowercase pattern `wanted`. A socket address matches with or
/// without its port.
fn matches_pattern(value: &Value, wanted: &str) -> bool {
    match value {
        Value::Null => wanted.is_empty(),
        Value::Bool(value) => [value.to_string().as_str(), if *value { "yes" } else { "no" }]
            .iter()
            .any(|name| is_like(name, wanted)),
        Value::Array(values) => values.iter().any(|value| matches_pattern(value, wanted)),
        Value::String(text) => {
            let address = text.parse().map(|end: SocketAddr| end.ip().to_string());
            is_like(&text.to_lowercase(), wanted) || address.is_ok_and(|it| is_like(&it, wanted))
        }
        other => is_like(&other.to_string(), wanted),
    }
}

/// Returns whether `text` matches `pattern`, in which `*` matches any sequence of characters.
fn is_like(text: &str, pattern: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(mut rest) = parts.next().and_then(|first| text.strip_prefix(first)) else {
        return false;
    };
    let Some(last) = parts.next_back() else { return rest.is_empty() };
    for part in parts {
        let Some((_, behind)) = rest.split_once(part) else { return false };
        rest = behind;
    }
    rest.ends_with(last)
}

/// The value by which `--sort` orders one row of a list command's output.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Nothing,
    Number(i128),
    Address(IpAddr, u16),
    Text(String),
}

impl Key {
    fn of(value: &Value) -> Self {
        match value {
            Value::Bool(value) => Self::Number((*value).into()),
            Value::Number(number) => {
                let number = number.as_u64().map(i128::from).or(number.as_i64().map(i128::from));
                number.map_or(Self::Nothing, Self::Number)
            }
            Value::String(text) => match (text.parse::<IpAddr>(), text.parse::<SocketAddr>()) {
                (Ok(address), _) => Self::Address(address, 0),
                (_, Ok(end)) => Self::Address(end.ip(), end.port()),
                _ => Self::Text(text.to_lowercase()),
            },
            Value::Array(values) => values.first().map_or(Self::Nothing, Self::of),
            Value::Null | Value::Object(_) => Self::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::answer::Fault;
    use serde_json::json;

    #[test]
    fn list_filter_matches_wildcards_and_addresses_and_ignores_case() {
        for (value, wanted, expected) in [
            (json!("Road"), "road", true),
            (json!("road"), "roa", false),
            (json!("branch-office-7"), "branch*7", true),
            (json!("branch-office-7"), "*office*", true),
            (json!("aba"), "ab*ba", false),
            (json!("198.51.100.10:4500"), "198.51.100.10", true),
            (json!("198.51.100.10:4500"), "198.51.100.1", false),
            (json!(["10.77.0.0/16", "10.78.0.0/16"]), "10.78.*", true),
            (json!(true), "yes", true),
            (json!(7), "7", true),
            (json!(null), "", true),
        ] {
            assert_eq!(matches_pattern(&value, wanted), expected, "{value} {wanted}");
        }
    }

    #[test]
    fn list_sort_orders_numbers_and_addresses_numerically() {
        let sorted = |column: &str, rows: [Value; 3]| {
            let view = ListOptions { sort: Some(column.to_owned()), ..ListOptions::default() };
            let mut rows = rows.to_vec();
            view.order(&mut rows);
            rows.iter().map(|row| row["n"].as_u64().unwrap()).collect::<Vec<_>>()
        };
        let rows = |values: [Value; 3]| {
            let mut number = 0;
            values.map(|value| {
                number += 1;
                json!({ "n": number, "group": { "octets_in": value } })
            })
        };
        assert_eq!(sorted("octets-in", rows([json!(100), json!(9), json!(null)])), [3, 2, 1]);
        assert_eq!(sorted("-octets_in", rows([json!(9), json!(9), json!(100)])), [3, 1, 2]);
        assert_eq!(sorted("-bytes_in", rows([json!(9), json!(9), json!(100)])), [3, 1, 2]);
        let addresses = rows([json!("10.0.0.10:1"), json!("10.0.0.9:2"), json!("10.0.0.9:1")]);
        assert_eq!(sorted("octets_in", addresses), [3, 2, 1]);
    }

    /// A mock output pipe whose reader closes it after `frames` flushes.
    struct Reader {
        frames: usize,
        read: Vec<u8>,
    }

    impl Write for Reader {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.read.extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            self.frames = self.frames.checked_sub(1).ok_or(io::ErrorKind::BrokenPipe)?;
            Ok(())
        }
    }

    #[test]
    fn cli_watch_option_survives_daemon_errors_and_ends_when_the_output_closes() {
        let mut out = Reader { frames: 3, read: Vec::new() };
        let mut stderr = Vec::new();
        let mut screen = Screen {
            out: &mut out,
            stderr: &mut stderr,
            json: false,
            is_terminal: false,
            width: Width::Any,
            has_secret: false,
        };
        let mut asked = 0;
        let answer = repeat(Duration::ZERO, &mut screen, || {
            asked += 1;
            match asked {
                2 => Err(Fault::failure("nobody listens", "start it")),
                _ => Answer::new(format!("answer {asked}"), &asked),
            }
        });
        let refused =
            repeat(Duration::ZERO, &mut screen, || Err(Fault::failure("nobody listens", "")));
        assert!(refused.is_err(), "--watch ends if its first request fails");
        assert_eq!((asked, answer.unwrap().text), (4, String::new()));
        let shown = "answer 1\n\nholdfast: nobody listens\nNEXT ACTION: start it\n\nanswer 3\n\n";
        assert!(String::from_utf8(out.read).unwrap().starts_with(shown));
    }
}
