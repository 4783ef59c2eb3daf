//! Reads a column that says yes or no, in words or with ticks.

use std::collections::BTreeSet;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mark {
    Yes,
    No,
    Tick,
    /// The letter x, which is a tick unless the column also has real ticks.
    Cross,
}

impl Mark {
    fn of(cell: &str) -> Option<Self> {
        // A variation selector follows a symbol that is shown as an emoji.
        Some(match cell.trim_end_matches('\u{fe0f}').to_lowercase().as_str() {
            "yes" | "y" | "true" | "1" => Self::Yes,
            "no" | "n" | "false" | "0" | "☐" => Self::No,
            "✓" | "✔" | "☑" | "✅" | "√" => Self::Tick,
            "x" => Self::Cross,
            _ => return None,
        })
    }
}

/// The marks that a column contains.
#[derive(Default)]
pub(super) struct Flags(BTreeSet<Mark>);

impl Flags {
    pub(super) fn add(&mut self, cell: &str) {
        self.0.extend(Mark::of(cell));
    }

    /// Returns the answer in one of the column's cells. An empty cell among ticks means no.
    pub(super) fn value(&self, cell: &str) -> Result<Option<bool>, &'static str> {
        let has_ticks = self.0.contains(&Mark::Tick);
        if cell.is_empty() {
            return Ok((has_ticks || self.0.contains(&Mark::Cross)).then_some(false));
        }

        match Mark::of(cell) {
            Some(Mark::No) => Ok(Some(false)),
            Some(Mark::Yes | Mark::Tick) => Ok(Some(true)),
            Some(Mark::Cross) if !has_ticks => Ok(Some(true)),
            _ => Err("the cell does not say whether the user is disabled; write yes or no"),
        }
    }

    /// Returns whether the column uses yes like a tick, because no cell says no.
    pub(super) fn has_only_yes(&self) -> bool {
        self.0.contains(&Mark::Yes) && !self.0.contains(&Mark::No)
    }
}
