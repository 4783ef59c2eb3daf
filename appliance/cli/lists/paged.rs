//! Filters a list page by page, so that the rows that will not be shown take no memory.

use super::{FilterResult, ListOptions, columns, has, keep, no_match_message};
use crate::common::plural::counted;
use serde::Serialize;

/// The number of rows from which a list is printed in parts.
pub(in crate::cli) const BATCH_ROWS: usize = 2_048;

/// The default limit of a list that is sorted or redrawn, and so cannot be printed in parts.
const HELD_ROWS: usize = 10_000;

/// The rows of a paginated list that have passed the filter and are not printed yet.
#[derive(Debug)]
pub(in crate::cli) struct PagedRows<'a, T> {
    view: &'a ListOptions,
    rows: Vec<T>,
    limit: usize,
    /// The number of rows that the limit still allows.
    room: usize,
    all: usize,
    matching: usize,
    notes: Vec<String>,
}

impl<'a, T: Serialize> PagedRows<'a, T> {
    pub(in crate::cli) fn new(view: &'a ListOptions) -> Self {
        let is_held = view.sort.is_some() || view.is_watched();
        let room = if is_held && view.limit.is_none() { HELD_ROWS } else { view.rows_max() };
        Self { view, rows: Vec::new(), limit: room, room, all: 0, matching: 0, notes: Vec::new() }
    }

    pub(in crate::cli) fn add(&mut self, mut page: Vec<T>) {
        if self.all == 0 {
            self.notes = self.view.unknown_columns(&columns(&page), |column| has(&page, column));
        }
        self.all += page.len();

        keep(&mut page, &Vec::from_iter(&self.view.conditions));
        self.matching += page.len();
        self.rows.append(&mut page);

        // Waiting for twice the limit keeps the number of sorts small.
        if self.rows.len() / 2 > self.room {
            self.trim();
        }
    }

    /// Returns enough rows to print, unless a later page may have rows that sort before them.
    pub(in crate::cli) fn take_batch(&mut self) -> Option<Vec<T>> {
        if self.view.sort.is_some() || self.rows.len().min(self.room) < BATCH_ROWS {
            return None;
        }

        self.trim();
        self.room -= self.rows.len();
        Some(std::mem::take(&mut self.rows))
    }

    /// Returns the remaining rows, and the number of all rows that have passed the filter.
    pub(in crate::cli) fn finish(mut self, noun: &str) -> (Vec<T>, usize, FilterResult) {
        self.trim();
        if self.matching > self.limit {
            let all = counted(self.matching, noun);
            self.notes.push(format!(
                "showing {} of {all}; give a higher --limit to see more",
                self.limit
            ));
        }

        let no_match = no_match_message(self.all, self.matching, noun);
        (self.rows, self.matching, FilterResult { no_match, notes: self.notes })
    }

    fn trim(&mut self) {
        self.view.order(&mut self.rows);
        self.rows.truncate(self.room);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize)]
    struct Peer {
        bytes_in: usize,
    }

    #[test]
    fn sorted_or_watched_list_without_a_limit_holds_only_its_first_rows_and_says_so() {
        for (sort, watch, top) in [(Some("-bytes_in".to_owned()), None, 49_999), (None, Some(2), 0)]
        {
            let view = ListOptions { sort, watch, ..ListOptions::default() };
            let mut paged = PagedRows::new(&view);
            for first in (0..50_000).step_by(250) {
                paged.add((first..first + 250).map(|bytes_in| Peer { bytes_in }).collect());
                assert!(paged.rows.len() <= 2 * HELD_ROWS, "{view:?}");
            }

            let (rows, matching, picked) = paged.finish("peer");
            assert_eq!((rows.len(), rows[0].bytes_in, matching), (HELD_ROWS, top, 50_000));
            assert!(picked.notes[0].starts_with("showing 10000 of 50000 peers"), "{picked:?}");
        }
    }

    #[test]
    fn list_of_100000_rows_never_holds_more_than_a_batch() {
        const PAGE: usize = 250;
        for (sort, limit, expected) in [
            (None, None, Vec::from_iter(0..100_000)),
            (None, Some(5_000), Vec::from_iter(0..5_000)),
            (Some("-bytes_in".to_owned()), Some(2), vec![99_999, 99_998]),
        ] {
            let view = ListOptions { sort, limit, ..ListOptions::default() };
            let (mut paged, mut shown) = (PagedRows::new(&view), Vec::new());
            for first in (0..100_000).step_by(PAGE) {
                paged.add((first..first + PAGE).map(|bytes_in| Peer { bytes_in }).collect());
                assert!(paged.rows.len() < BATCH_ROWS + PAGE, "{view:?}");
                shown.extend(paged.take_batch().into_iter().flatten());
            }

            let (rest, matching, picked) = paged.finish("peer");
            assert!(shown.iter().chain(&rest).map(|it| it.bytes_in).eq(expected), "{view:?}");
            assert_eq!((matching, picked.notes.len()), (100_000, limit.iter().len()));
        }
    }
}
