//! Collects the problems of one configuration text, up to a limit, and converts byte offsets to
//! lines and columns.

use super::Check;
use super::problem::{Problem, Warning};
use holdfast_api::quoted;
use holdfast_options::{Section, daemon};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use toml::de::DeTable;

/// The maximum number of configuration errors that are listed. A file with more is most likely the
/// wrong file.
const ERRORS_MAX: usize = 100;
/// The maximum number of non-fatal faults, and separately of warnings, that are listed for a
/// configuration file: more than anybody reads.
const WARNINGS_MAX: usize = 8_192;
/// The number of bytes that are kept from each end of a configuration problem's message when it is
/// too long because it quotes a long value.
const MESSAGE_END_BYTES: usize = 500;

/// The end, the list and the name of each cluster-wide list entry in a text, by the entry's start.
struct EntrySpans<'t>(BTreeMap<usize, (usize, &'static Section, &'t str)>);

impl<'t> EntrySpans<'t> {
    fn of(table: &'t DeTable<'_>) -> Self {
        let mut entries = BTreeMap::new();
        for section in daemon::shared().filter(|it| it.is_list) {
            let lists = crate::spellings("", section.name)
                .filter_map(|it| table.get(it)?.get_ref().as_array());
            entries.extend(lists.flat_map(|it| it.iter()).filter_map(|entry| {
                let options = entry.get_ref().as_table()?;
                let name = options.get("name")?.get_ref().as_str()?;
                let end = options.values().map(|it| it.span().end).max()?;
                Some((entry.span().start, (end, section, name)))
            }));
        }

        Self(entries)
    }

    fn at(&self, offset: usize) -> Option<(&'static Section, &'t str)> {
        let (_, &(end, section, name)) = self.0.range(..=offset).next_back()?;
        (offset < end).then_some((section, name))
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Finding<T> {
    offset: usize,
    what: String,
    remedy: String,
    class: T,
}

/// The properties that faults and warnings have, and errors do not; see [`Warning`].
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Class {
    code: Check,
    is_in_status: bool,
    entry: Option<String>,
    connection: Option<String>,
}

impl Class {
    const fn new(code: Check, is_in_status: bool) -> Self {
        Self { code, is_in_status, entry: None, connection: None }
    }
}

/// A bounded list of the errors, faults or warnings found in a configuration file, with a count of
/// those that did not fit.
#[derive(Debug)]
struct List<T> {
    kept: RefCell<Vec<Finding<T>>>,
    max: usize,
    omitted: Cell<usize>,
}

/// The errors and warnings found so far in one configuration file.
#[derive(Debug)]
pub struct Problems<'t> {
    text: &'t str,
    exceeded: List<()>,
    errors: List<()>,
    faults: List<Class>,
    warnings: List<Class>,
    is_in_status: Cell<bool>,
}

impl<'t> Problems<'t> {
    /// Creates an empty collection for the errors and warnings about the configuration file `text`.
    pub fn of(text: &'t str) -> Self {
        let [exceeded, errors] = [ERRORS_MAX; 2].map(List::new);
        let [faults, warnings] = [WARNINGS_MAX; 2].map(List::new);
        Self { text, exceeded, errors, faults, warnings, is_in_status: Cell::new(true) }
    }

    /// Records a configuration error, with which a member does not start.
    pub(super) fn add(&self, offset: usize, what: impl Into<String>, remedy: impl Into<String>) {
        self.errors.push(offset, what, remedy, ());
    }

    /// Records that a list in the configuration has too many entries. Reading stops there, so other
    /// errors are not reported.
    pub(super) fn exceed(&self, offset: usize, what: impl Into<String>, remedy: impl Into<String>) {
        self.exceeded.push(offset, what, remedy, ());
    }

    /// Records a configuration warning: the value works but may not be what the operator intended.
    pub(super) fn warn(
        &self,
        code: Check,
        offset: usize,
        what: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        self.warnings.push(offset, what, remedy, Class::new(code, false));
    }

    /// Records a fault: a value that is certainly a mistake. `config check` fails and `status`
    /// reports the fault, but a member still starts.
    pub fn fault(
        &self,
        code: Check,
        offset: usize,
        what: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        self.faults.push(offset, what, remedy, Class::new(code, self.is_in_status.get()));
    }

    /// Records a [fault](Self::fault) that also concerns the client profiles of a connection.
    pub(super) fn connection_fault(
        &self,
        code: Check,
        name: &str,
        offset: usize,
        what: String,
        remedy: impl Into<String>,
    ) {
        let class = Class::new(code, self.is_in_status.get());
        self.faults.push(
            offset,
            what,
            remedy,
            Class { connection: Some(name.to_owned()), ..class },
        );
    }

    /// Records that an address does not fit this member's network. If that network is the machine's,
    /// the member must still start, so that the operator can change the address.
    pub(super) fn misfit(
        &self,
        places: &crate::sections::Offsets,
        offset: usize,
        what: impl Into<String>,
        remedy: &str,
    ) {
        match places.is_network_of_machine {
            true => self.faults.push(offset, what, remedy, Class::new(Check::MachineNetwork, true)),
            false => self.add(offset, what, remedy),
        }
    }

    /// Attributes the faults and warnings so far to the list entries in which they lie. A replicated
    /// configuration has no lines that an operator could look up.
    pub(super) fn attribute_to_entries(&self, table: &DeTable<'_>) {
        let (mut faults, mut warnings) =
            (self.faults.kept.borrow_mut(), self.warnings.kept.borrow_mut());
        if faults.is_empty() && warnings.is_empty() {
            return;
        }

        let entries = EntrySpans::of(table);
        for Finding { offset, class, .. } in faults.iter_mut().chain(warnings.iter_mut()) {
            if let Some((section, name)) = entries.at(*offset) {
                class.entry = Some(format!("{}.{name}", section.stored_name()));
            }
        }
    }

    /// Describes problems in a generated configuration `text`. The operator has not seen its lines, so
    /// each description names the list entry instead.
    pub fn describe_by_entry<'p>(
        text: &str,
        problems: impl IntoIterator<Item = &'p Problem>,
    ) -> Vec<String> {
        let table = DeTable::parse(text).map(toml::Spanned::into_inner).unwrap_or_default();
        let entries = EntrySpans::of(&table);
        let later_lines = text.match_indices('\n').map(|(end, _)| end.saturating_add(1));
        let line_starts: Vec<usize> = std::iter::once(0).chain(later_lines).collect();

        let describe = |Problem { line, what, remedy, .. }: &Problem| {
            let what = match line_starts.get(line.saturating_sub(1)).and_then(|it| entries.at(*it))
            {
                Some((list, name)) if !what.contains(&quoted(&name)) => {
                    format!("{} {}: {what}", list.name, quoted(&name))
                }
                _ => what.clone(),
            };
            if remedy.is_empty() { what } else { format!("{what}; {remedy}") }
        };
        problems.into_iter().map(describe).collect()
    }

    /// Runs `check` and keeps the configuration faults that it finds out of `holdfast status`.
    pub(super) fn outside_status<T>(&self, check: impl FnOnce() -> T) -> T {
        let before = self.is_in_status.replace(false);
        let result = check();
        self.is_in_status.set(before);
        result
    }

    /// Returns whether a list in the configuration was found to have too many entries.
    pub(super) fn is_over_limit(&self) -> bool {
        !self.exceeded.kept.borrow().is_empty()
    }

    /// Returns whether further configuration errors are only counted, so that no work should go
    /// into their messages.
    pub(super) fn is_full(&self) -> bool {
        self.errors.kept.borrow().len() >= ERRORS_MAX
    }

    /// Returns the errors or, if there are none, the faults and warnings, in file order.
    pub fn into_sorted(self) -> Result<Vec<Warning>, Vec<Problem>> {
        let errors = if self.is_over_limit() { self.exceeded } else { self.errors };
        let errors = errors.into_placed(self.text, "errors", ());
        if !errors.is_empty() {
            return Err(errors.into_iter().map(|(problem, ())| problem).collect());
        }

        let mut all = Vec::new();
        for (list, kind, is_fault) in
            [(self.faults, "faults", true), (self.warnings, "warnings", false)]
        {
            let placed = list.into_placed(self.text, kind, Class::new(Check::MoreFindings, false));
            all.extend(placed.into_iter().map(|(problem, class)| {
                let Class { code, is_in_status, entry, connection } = class;
                Warning { problem, code, entry, is_fault, is_in_status, connection }
            }));
        }
        all.sort();
        Ok(all)
    }
}

impl<T: Ord> List<T> {
    const fn new(max: usize) -> Self {
        Self { kept: RefCell::new(Vec::new()), max, omitted: Cell::new(0) }
    }

    fn push(&self, offset: usize, what: impl Into<String>, remedy: impl Into<String>, class: T) {
        let mut kept = self.kept.borrow_mut();
        if kept.len() < self.max {
            let (what, remedy) = (shortened(what.into()), shortened(remedy.into()));
            kept.push(Finding { offset, what, remedy, class });
        } else {
            self.omitted.set(self.omitted.get().saturating_add(1));
        }
    }

    /// Computes the line and column of all findings in one pass over the text. The count of the omitted
    /// findings gets the class `of_omitted`.
    fn into_placed(self, text: &str, kind: &str, of_omitted: T) -> Vec<(Problem, T)> {
        let mut findings = self.kept.into_inner();
        findings.sort();
        if let (omitted @ 1.., Some(last)) = (self.omitted.get(), findings.last()) {
            let what = format!("further {kind} that are not listed here: {omitted}");
            let remedy = "fix the listed problems, then check the file again".to_owned();
            findings.push(Finding { offset: last.offset, what, remedy, class: of_omitted });
        }
        let mut characters = text.char_indices().peekable();
        let (mut line, mut column) = (1_usize, 1_usize);
        let placed = findings.into_iter().map(|Finding { offset, what, remedy, class }| {
            while let Some((_, character)) = characters.next_if(|(at, _)| *at < offset) {
                (line, column) = match character {
                    '\n' => (line.saturating_add(1), 1),
                    _ => (line, column.saturating_add(1)),
                };
            }
            (Problem { line, column, what, remedy }, class)
        });
        placed.collect()
    }
}

/// Cuts the middle out of a message that is too long because it quotes a long value.
#[must_use]
pub fn shortened(message: String) -> String {
    let head = message.floor_char_boundary(MESSAGE_END_BYTES);
    let tail = message.ceil_char_boundary(message.len().saturating_sub(MESSAGE_END_BYTES));
    match message.get(..head).zip(message.get(tail..)) {
        Some((start, end)) if head < tail => format!("{start}...{end}"),
        _ => message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_problems_are_sorted_and_get_lines_and_columns() {
        let problems = Problems::of("ab\nçd\n");
        for offset in [5, 0, 99, 2, 3] {
            problems.add(offset, "wrong", "");
        }
        let errors = problems.into_sorted().unwrap_err();
        let places: Vec<_> = errors.iter().map(|it| (it.line, it.column)).collect();
        assert_eq!(places, [(1, 1), (1, 3), (2, 1), (2, 2), (3, 1)]);
    }

    #[test]
    fn config_errors_beyond_the_limit_are_counted_and_long_ones_are_shortened() {
        let problems = Problems::of("");
        for _ in 0..ERRORS_MAX + 7 {
            problems.add(0, format!("name: {} is wrong", "ü".repeat(2_000)), "");
        }
        let errors = problems.into_sorted().unwrap_err();
        assert_eq!(errors.len(), ERRORS_MAX + 1);
        assert_eq!(errors[ERRORS_MAX].what, "further errors that are not listed here: 7");
        let first = &errors[0].what;
        assert!(first.starts_with("name: ü") && first.ends_with("ü is wrong"));
        assert!(first.len() < 3 * MESSAGE_END_BYTES);
    }
}
