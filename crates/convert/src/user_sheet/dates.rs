//! Reads expiry dates, which a spreadsheet saves in the format of its user's country.

use holdfast_config::parse_expiry;
use jiff::Timestamp;
use jiff::civil::{Date, Time};
use std::collections::BTreeSet;

const AMBIGUOUS: &str = "the expiry date is ambiguous; write it as YYYY-MM-DD";
const INVALID: &str = "the expiry date is invalid; write it as YYYY-MM-DD";
const NUMBER: &str = "the expiry date is a number; format the column as dates, or write YYYY-MM-DD";
const NO_ZONE: &str =
    "the expiry time has no time zone; write a date, or a time such as 2030-06-30T17:00:00+02:00";

/// The characters between the parts of a date, besides white space.
const SEPARATORS: [char; 7] = ['-', '/', '.', ',', '年', '月', '日'];
/// The formats of dates whose parts are joined by slashes, with the order if another one is possible.
const DATE_FORMATS: [(&str, Option<Order>); 14] = [
    ("%Y/%m/%d", None),
    ("%d/%m/%Y", Some(Order::Dmy)),
    ("%d/%m/%y", Some(Order::Dmy)),
    ("%m/%d/%Y", Some(Order::Mdy)),
    ("%m/%d/%y", Some(Order::Mdy)),
    ("%y/%m/%d", Some(Order::Ymd)),
    ("%d/%b/%Y", None),
    ("%d/%b/%y", None),
    ("%d/%B/%Y", None),
    ("%d/%B/%y", None),
    ("%b/%d/%Y", None),
    ("%B/%d/%Y", None),
    ("%A/%B/%d/%Y", None),
    ("%A/%d/%B/%Y", None),
];
const TIME_FORMATS: [&str; 4] = ["%H:%M", "%H:%M:%S%.f", "%I:%M %p", "%I:%M:%S %p"];
/// The length of the longest cell that can be a date.
const CELL_BYTES_MAX: usize = 100;
/// The first year that two digits can stand for. `12/31/99` may mean "never", but is read as 1999.
const SHORT_YEAR_MIN: i16 = 2_000;

/// The order of day, month and year in a date of numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Order {
    Dmy,
    Mdy,
    /// A year of two digits comes first. This order only makes a date ambiguous, because a typo such
    /// as `31/06/28` fits it too.
    Ymd,
}

/// A date that a cell may stand for.
struct Reading {
    order: Option<Order>,
    date: Date,
}

/// A column of dates, which all have the same order.
#[derive(Default)]
pub(super) struct Dates {
    /// The orders that one of the column's dates does not fit.
    excluded: BTreeSet<Order>,
}

impl Dates {
    /// Learns from a cell which orders the column may have.
    pub(super) fn add(&mut self, cell: &str) {
        let Some((date, _)) = split_time(cell) else { return };
        let fitting: Vec<_> = readings(date).iter().filter_map(|it| it.order).collect();

        if !fitting.is_empty() {
            let orders = [Order::Dmy, Order::Mdy, Order::Ymd];
            self.excluded.extend(orders.into_iter().filter(|it| !fitting.contains(it)));
        }
    }

    /// Returns the value of the option `expires` for one of the column's cells.
    pub(super) fn expiry(&self, cell: &str) -> Result<Option<String>, &'static str> {
        if cell.is_empty() {
            return Ok(None);
        }

        let text = match split_time(cell) {
            Some((date, time)) if is_whole_day(time) => self.date(date)?.to_string(),
            Some(_) => return Err(NO_ZONE),
            None if parse_expiry(cell).is_ok() => cell.to_owned(),
            None => cell.parse::<Timestamp>().map_err(|_| INVALID)?.to_string(),
        };

        parse_expiry(&text).map_err(|_| INVALID)?;
        Ok(Some(text))
    }

    fn date(&self, text: &str) -> Result<Date, &'static str> {
        let mut readings = readings(text);
        if readings.is_empty() {
            let is_serial = text.starts_with(char::is_numeric) && text.parse::<f64>().is_ok();
            return Err(if is_serial { NUMBER } else { INVALID });
        }

        readings.retain(|it| it.order.is_none_or(|order| !self.excluded.contains(&order)));
        let date = readings.iter().find(|it| it.order != Some(Order::Ymd)).ok_or(AMBIGUOUS)?.date;
        if readings.iter().all(|it| it.date == date) { Ok(date) } else { Err(AMBIGUOUS) }
    }
}

/// Splits a cell into its date and its time of day. Returns `None` if the time has another form, such
/// as one with a time zone.
fn split_time(cell: &str) -> Option<(&str, Time)> {
    if cell.len() > CELL_BYTES_MAX {
        return None;
    }
    let Some(colon) = cell.find(':') else { return Some((cell, Time::midnight())) };
    let start = cell[..colon].rfind([' ', 'T'])?;

    // Some programs put a narrow space before AM.
    let time = cell[start + 1..].replace(char::is_whitespace, " ");
    let time = TIME_FORMATS.into_iter().find_map(|format| Time::strptime(format, &time).ok())?;
    Some((&cell[..start], time))
}

/// Returns whether a time is one that programs append to a date that has none.
fn is_whole_day(time: Time) -> bool {
    time == Time::midnight() || (time.hour(), time.minute()) == (23, 59)
}

fn readings(text: &str) -> Vec<Reading> {
    let parts = text.split(|it: char| it.is_whitespace() || SEPARATORS.contains(&it));
    // British and Australian settings write this month with four letters, which jiff does not read.
    let parts = parts.map(|it| if it.eq_ignore_ascii_case("sept") { "Sep" } else { it });
    let parts: Vec<_> = parts.filter(|it| !it.is_empty()).collect();
    let joined = parts.join("/");

    let mut readings = Vec::new();
    for (format, order) in DATE_FORMATS {
        if has_full_year(format, &parts)
            && let Ok(date) = Date::strptime(format, &joined)
            && (date.year() >= SHORT_YEAR_MIN || !format.contains("%y"))
        {
            readings.push(Reading { order, date });
        }
    }

    // The countries that write dots begin with the day.
    if text.contains('.') && readings.iter().any(|it| it.order == Some(Order::Dmy)) {
        readings.retain(|it| it.order == Some(Order::Dmy));
    }
    readings
}

/// Returns whether the year has all the digits of the format. The parser would also take fewer.
fn has_full_year(format: &str, parts: &[&str]) -> bool {
    format
        .split('/')
        .zip(parts)
        .any(|(field, part)| matches!((field, part.len()), ("%Y", 4) | ("%y", 2)))
}
