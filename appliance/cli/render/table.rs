//! Text tables with right-aligned numbers and left-aligned text, truncated to the terminal's width
//! if needed.

use super::Width;
use super::text::{columns, escape, truncate};

const GAP: usize = 2;
/// The minimum width of a truncated column, which is the length of a Child SA's SPI.
const SHRINK_MIN: usize = 8;

/// A column's title, alignment and truncation rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cli) enum Column {
    /// Left-aligned text that may be truncated.
    Text(&'static str),
    /// Left-aligned text that is never truncated.
    Key(&'static str),
    /// A right-aligned number that is never truncated.
    Number(&'static str),
    /// Left-aligned text that is shown only with [`Width::Any`].
    WideText(&'static str),
    /// A right-aligned number that is shown only with [`Width::Any`].
    WideNumber(&'static str),
}

impl Column {
    const fn title(self) -> &'static str {
        match self {
            Self::Text(title)
            | Self::Key(title)
            | Self::Number(title)
            | Self::WideText(title)
            | Self::WideNumber(title) => title,
        }
    }

    const fn is_wide(self) -> bool {
        matches!(self, Self::WideText(_) | Self::WideNumber(_))
    }

    fn align(self, text: &str, width: usize) -> String {
        match self {
            Self::Number(_) | Self::WideNumber(_) => format!("{text:>width$}"),
            Self::Text(_) | Self::Key(_) | Self::WideText(_) => {
                format!("{:<width$}", truncate(text, width))
            }
        }
    }
}

/// A text table that is built row by row.
#[derive(Debug)]
pub(in crate::cli) struct Table {
    columns: Vec<Column>,
    rows: Vec<Vec<String>>,
    width: Width,
}

impl Table {
    pub(in crate::cli) fn new(width: Width, columns: &[Column]) -> Self {
        Self { columns: columns.to_vec(), rows: Vec::new(), width }
    }

    /// Adds a row, which must have a value for every column, including hidden columns.
    pub(in crate::cli) fn push<const N: usize>(&mut self, row: [String; N]) {
        debug_assert_eq!(row.len(), self.columns.len());
        self.rows.push(row.iter().map(|value| escape(value)).collect());
    }

    /// Renders the header and one line per row.
    pub(in crate::cli) fn render(&self) -> String {
        let shown: Vec<usize> = (0..)
            .zip(&self.columns)
            .filter(|(_, column)| self.width == Width::Any || !column.is_wide())
            .map(|(at, _)| at)
            .collect();
        let widths = self.widths(&shown);
        let titles: Vec<String> = self.columns.iter().map(|c| c.title().to_owned()).collect();
        let mut text = String::new();
        for row in std::iter::once(&titles).chain(&self.rows) {
            text.push_str(self.line(row, &shown, &widths).trim_end());
            text.push('\n');
        }
        text
    }

    fn line(&self, row: &[String], shown: &[usize], widths: &[usize]) -> String {
        let cell = |(at, width): (&usize, &usize)| {
            let column = self.columns.get(*at)?;
            Some(column.align(row.get(*at)?, *width))
        };
        let cells: Vec<String> = shown.iter().zip(widths).filter_map(cell).collect();
        cells.join(&" ".repeat(GAP))
    }

    /// Returns the width of each visible column.
    fn widths(&self, shown: &[usize]) -> Vec<usize> {
        let natural = |at: &usize| {
            let values = self.rows.iter().filter_map(|row| row.get(*at)).map(|v| columns(v));
            let title = self.columns.get(*at).map_or(0, |column| columns(column.title()));
            values.max().unwrap_or(0).max(title)
        };
        let mut widths: Vec<usize> = shown.iter().map(natural).collect();
        let room = self.width.room(GAP.saturating_mul(widths.len().saturating_sub(1)));
        while widths.iter().sum::<usize>() > room {
            let Some(widest) = self.widest_text(shown, &mut widths) else { break };
            *widest = widest.saturating_sub(1);
        }
        widths
    }

    /// Returns the width of the widest column that can still shrink.
    fn widest_text<'w>(&self, shown: &[usize], widths: &'w mut [usize]) -> Option<&'w mut usize> {
        let may_shrink = |at: &usize| matches!(self.columns.get(*at), Some(Column::Text(_)));
        shown
            .iter()
            .zip(widths)
            .filter(|(at, width)| may_shrink(at) && **width > SHRINK_MIN)
            .map(|(_, width)| width)
            .max_by_key(|width| **width)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::render::TERMINAL_COLUMNS;

    const TERMINAL: Width = Width::Terminal(TERMINAL_COLUMNS);

    const COLUMNS: &[Column] =
        &[Column::Key("ID"), Column::Text("NAME"), Column::Number("N"), Column::WideText("MORE")];

    fn table(width: Width, name: &str) -> String {
        let mut table = Table::new(width, COLUMNS);
        table.push(["a".into(), name.into(), "7".into(), "yes".into()]);
        table.push(["b".into(), "y".into(), "1234".into(), "no".into()]);
        table.render()
    }

    #[test]
    fn table_right_aligns_numbers_and_hides_wide_columns_on_a_terminal() {
        assert_eq!(table(TERMINAL, "x"), "ID  NAME     N\na   x        7\nb   y     1234\n");
        assert_eq!(
            table(Width::Any, "x"),
            "ID  NAME     N  MORE\na   x        7  yes\nb   y     1234  no\n"
        );
    }

    #[test]
    fn long_values_are_truncated_only_on_a_terminal() {
        let name = "n".repeat(200);
        for columns in [60, TERMINAL_COLUMNS, 120] {
            let table = table(Width::Terminal(columns), &name);
            assert_eq!(table.lines().map(str::len).max(), Some(columns));
            assert!(table.contains("nn..."));
        }
        assert!(table(Width::Terminal(230), &name).contains(&name));
        assert!(table(Width::Any, &name).contains(&name));
    }
}
