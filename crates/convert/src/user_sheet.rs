//! Reads a list of users from the CSV file of a spreadsheet, and writes their generated passwords.
//!
//! The separator and the header's spelling are detected. Anything that has two readings
//! is an error, because a wrong guess would give someone the wrong access. No error quotes a row's
//! cell, which may be a password that has slipped into another column.

mod dates;
mod doubts;
mod flags;
mod grid;
mod header;
#[cfg(test)]
mod tests;

use dates::Dates;
use doubts::Shapes;
use flags::Flags;
use grid::{Grid, Line};
use header::{Field, Header};
use holdfast_config::encoding::{Encoding, is_invisible};
use holdfast_config::{PASSWORD_CHARS_MAX, USER_NAME_BYTES_MAX, USERS_MAX};
use holdfast_crypto::SecretBytes;
use holdfast_eap::normal_name;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use zeroize::Zeroizing;

/// The characters with which a spreadsheet's formula can begin.
const FORMULA_STARTS: [char; 4] = ['=', '+', '-', '@'];
/// The maximum number of groups in all rows together, which is more than a configuration can hold.
const MEMBERSHIPS_MAX: usize = 1 << 21;

/// The operator's choices for reading a file.
#[derive(Debug, Default)]
pub struct Options<'a> {
    /// The encoding of the file, if it is not UTF-8 and has no byte order mark.
    pub encoding: Option<&'static Encoding>,
    /// The titles of the columns to skip.
    pub ignored_columns: &'a [String],
    /// The lines whose rows are users, even if they look like headings, hints, totals or placeholders.
    pub accepted_rows: &'a [RangeInclusive<u64>],
}

/// The content of a file.
#[derive(Debug, Default)]
pub struct Sheet {
    /// The users.
    pub rows: Vec<Row>,
    /// The lines that are as wide as the header, but repeat it or are above it.
    pub skipped: Vec<u64>,
}

/// One user. An empty cell and a missing column both give no value.
#[derive(Debug, PartialEq, Eq)]
pub struct Row {
    /// The line on which the row begins, starting at 1.
    pub line: u64,
    /// The user's name.
    pub name: String,
    password: Option<SecretBytes>,
    /// The user's groups.
    pub groups: Vec<String>,
    /// The value of the option `expires`.
    pub expires: Option<String>,
    /// Whether the user is disabled.
    pub disabled: Option<bool>,
}

/// A fault in the file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {what}")]
pub struct BadRow {
    /// The line on which the row begins, starting at 1.
    pub line: u64,
    /// The fault and its fix.
    pub what: String,
}

/// Reads the users of a file.
///
/// # Errors
/// Returns every bad row.
pub fn read(bytes: &[u8], options: &Options<'_>) -> Result<Sheet, Vec<BadRow>> {
    let grid = Grid::parse(bytes, options.encoding).map_err(|it| vec![it])?;
    let header = Header::new(&grid.titles, options.ignored_columns)
        .map_err(|it| vec![grid.titles.fault(it)])?;
    let columns = Columns::survey(&grid, &header).map_err(|it| vec![it])?;

    let mut first_lines = BTreeMap::new();
    let mut parse = |line: &Line| -> Result<Row, String> {
        header.check_width(line)?;
        let name = name(header.text(line, header.name))?;
        options.settle(line, doubts::of_cells(line, &header))?;

        let first = *first_lines.entry(normal_name(&name)).or_insert(line.number);
        if first != line.number {
            return Err(format!("line {first} has the same user; remove one of the rows"));
        }

        options.settle(line, columns.shapes.doubt(line, &header))?;
        Row::parse(name, line, &header, &columns)
    };

    let (mut sheet, mut faults) = (Sheet::default(), Vec::new());
    for line in grid.lines() {
        let line = line.map_err(|it| vec![it])?;
        if header.is_data(&line) {
            match parse(&line) {
                Ok(row) => sheet.rows.push(row),
                Err(what) => faults.push(line.fault(what)),
            }
        } else if line.number != grid.titles.number && line.width >= grid.titles.width {
            sheet.skipped.push(line.number);
        }
    }

    if faults.is_empty() { Ok(sheet) } else { Err(faults) }
}

impl Options<'_> {
    /// Turns a doubt into an error, unless the operator has accepted the row.
    fn settle(&self, line: &Line, doubt: Option<&str>) -> Result<(), String> {
        let is_accepted = || self.accepted_rows.iter().any(|it| it.contains(&line.number));
        match doubt {
            Some(doubt) if !is_accepted() => {
                Err(format!("{doubt}, or add --accept-row {} if it is right", line.number))
            }
            _ => Ok(()),
        }
    }
}

/// The facts that only whole columns show.
#[derive(Default)]
struct Columns {
    dates: Dates,
    enabled: Flags,
    disabled: Flags,
    shapes: Shapes,
}

impl Columns {
    /// Looks at every row, and refuses a file that exceeds a limit before any row is kept.
    fn survey(grid: &Grid, header: &Header) -> Result<Self, BadRow> {
        let mut columns = Self::default();
        let (mut users, mut memberships) = (0, 0);

        for line in grid.lines() {
            let line = line?;
            if !header.is_data(&line) {
                continue;
            }

            line.check()?;
            users += 1;
            memberships += groups(header.text(&line, Field::Groups)).count();
            if users > USERS_MAX || memberships > MEMBERSHIPS_MAX {
                return Err(line.fault(format!(
                    "the file has more than {USERS_MAX} users or {MEMBERSHIPS_MAX} group memberships; remove some"
                )));
            }

            columns.dates.add(header.text(&line, Field::Expires));
            columns.enabled.add(header.text(&line, Field::Enabled));
            columns.disabled.add(header.text(&line, Field::Disabled));
            columns.shapes.add(&line, header);
        }

        Ok(columns)
    }
}

impl Row {
    fn parse(
        name: String,
        line: &Line,
        header: &Header,
        columns: &Columns,
    ) -> Result<Self, String> {
        let text = |field| header.text(line, field);

        // Only those with a yes are active. An empty cell among words never enables a user, however.
        let enabled = columns.enabled.value(text(Field::Enabled))?;
        let enabled = enabled.or(columns.enabled.has_only_yes().then_some(false));

        Ok(Self {
            line: line.number,
            name,
            password: password(header.password(line)?)?,
            groups: groups(text(Field::Groups)).map(str::to_owned).collect(),
            expires: columns.dates.expiry(text(Field::Expires))?,
            disabled: columns.disabled.value(text(Field::Disabled))?.or(enabled.map(|it| !it)),
        })
    }

    /// Returns the user's password.
    #[must_use]
    pub fn password(&self) -> Option<&str> {
        std::str::from_utf8(self.password.as_ref()?.as_bytes()).ok()
    }

    /// Gives the user a password.
    pub fn set_password(&mut self, password: &str) {
        self.password = Some(password.as_bytes().into());
    }
}

/// Returns a CSV file with the names and generated passwords of `rows`. A spreadsheet shows each name
/// as text, and [`read`] restores it.
pub fn password_list<'a>(rows: impl Iterator<Item = &'a Row>) -> Zeroizing<String> {
    // Without a byte order mark, Excel assumes a legacy code page.
    let mut lines = Zeroizing::new(vec!["\u{feff}name,password\r\n".to_owned()]);
    for row in rows {
        let guard = if is_formula(&row.name) { "'" } else { "" };
        let name = row.name.replace('"', "\"\"");
        let password = row.password().unwrap_or_default();
        lines.push(["\"", guard, &name, "\",", password, "\r\n"].concat());
    }

    Zeroizing::new(lines.concat())
}

fn is_formula(cell: &str) -> bool {
    cell.trim_start_matches('\'').starts_with(FORMULA_STARTS)
}

fn trim(cell: &str) -> &str {
    cell.trim_matches(|it| it == ' ' || is_invisible(it))
}

fn name(cell: &str) -> Result<String, String> {
    let name = cell.strip_prefix('\'').filter(|it| is_formula(it)).unwrap_or(cell);

    let fault = match name {
        "" => "is empty; fill it in, or remove the row",
        _ if name.contains('\\') => "has a Windows domain; write only the user name",
        _ if name.contains([',', ';', '|']) => {
            "contains a separator; use the header's separator in every row"
        }
        _ if holdfast_api::escape(name) != name => {
            "contains a line break or an invisible character; type it again"
        }
        _ if name.starts_with(['#', '`']) => {
            "is a comment, markup or an error value; remove the row"
        }
        _ if name.len() > USER_NAME_BYTES_MAX => {
            &format!("is longer than {USER_NAME_BYTES_MAX} bytes; shorten it")
        }
        _ => return Ok(name.to_owned()),
    };
    Err(format!("the name {fault}"))
}

fn password(cell: &str) -> Result<Option<SecretBytes>, String> {
    let is_rounded = cell.contains("E+") && cell.replace(',', ".").parse::<f64>().is_ok();

    let fault = match trim(cell) {
        "" => return Ok(None),
        trimmed if trimmed != cell => {
            "begins or ends with a space or an invisible character; delete that character"
        }
        _ if cell.contains(char::is_control) => "contains a line break or a tab; type it again",
        _ if is_rounded || matches!(cell, "#NAME?" | "#N/A" | "#REF!" | "#VALUE!" | "#ERROR!") => {
            "was taken for a number or a formula; format the column as text, and type it again"
        }
        _ if cell.chars().count() > PASSWORD_CHARS_MAX => {
            &format!("is longer than {PASSWORD_CHARS_MAX} characters; shorten it")
        }
        _ => return Ok(Some(cell.as_bytes().into())),
    };
    Err(format!("the password {fault}"))
}

fn groups(cell: &str) -> impl Iterator<Item = &str> {
    cell.split([',', ';', '|', '\n']).map(trim).filter(|it| !it.is_empty())
}
