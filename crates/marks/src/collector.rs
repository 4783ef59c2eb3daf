//! The replicator's side of the workers' cells.

use crate::table::Table;
use holdfast_datapath::MarkCells;
use holdfast_ipsec::SaId;
use std::sync::Arc;

/// The number of changes by which a slot is prefetched. The slots are in another order than the cells,
/// and a large table does not fit into a core's cache.
const PREFETCH_DISTANCE: usize = 24;

/// The last content of a cell that was copied into the table, with its slot there.
#[derive(Debug, Clone, Copy)]
struct Copied {
    sa: SaId,
    mark: u64,
    slot: usize,
}

impl Copied {
    const NOTHING: Self = Self { sa: SaId(0), mark: 0, slot: 0 };
}

#[derive(Debug)]
struct Worker {
    cells: Arc<MarkCells>,
    copied: Vec<Copied>,
    collected: u64,
    released: u64,
}

impl Worker {
    /// Copies the cells that may have changed, writes the numbers of those that have to the start of
    /// `changed`, and returns their count.
    ///
    /// Under load, about every second cell has changed. A branch on that would be mispredicted so
    /// often that the cache misses in the table could not overlap.
    fn copy_changes(&mut self, changed: &mut Vec<u32>) -> usize {
        let mut count = 0;

        self.cells.take_changes(|cell, sa, mark| {
            if cell >= self.copied.len() {
                self.copied.resize(cell + 1, Copied::NOTHING);
                changed.resize(changed.len().max(cell + 1), 0);
            }

            if let (Some(copy), Some(next)) = (self.copied.get_mut(cell), changed.get_mut(count)) {
                *next = cell as u32;
                count += usize::from((copy.sa != sa) | (copy.mark != mark));
                (copy.sa, copy.mark) = (sa, mark);
            }
        });
        count
    }
}

/// Copies the workers' marks into the table, and operates their gates.
#[derive(Debug)]
pub(crate) struct Collector {
    workers: Vec<Worker>,
    /// Room for the numbers of one worker's changed cells.
    changed: Vec<u32>,
    /// Whether a mark did not fit into the table. No packet is released in the rest of the term.
    has_overflowed: bool,
}

impl Collector {
    pub(crate) fn new(cells: Vec<Arc<MarkCells>>) -> Self {
        let worker = |cells| Worker { cells, copied: Vec::new(), collected: 0, released: 0 };
        let workers = cells.into_iter().map(worker).collect();
        Self { workers, changed: Vec::new(), has_overflowed: false }
    }

    /// Forgets what was copied, because the table may have been replaced since the last term.
    pub(crate) fn begin_term(&mut self) {
        self.workers.iter_mut().for_each(|worker| worker.copied.clear());
        self.has_overflowed = false;
    }

    pub(crate) fn has_new_packets(&self) -> bool {
        self.workers.iter().any(|worker| worker.cells.queued() != worker.collected)
    }

    /// Copies the changed marks into the table. Returns the tickets that the table then covers.
    pub(crate) fn collect(&mut self, table: &mut Table) -> Option<Vec<u64>> {
        for worker in &mut self.workers {
            worker.collected = worker.cells.queued();

            let count = worker.copy_changes(&mut self.changed);
            let changed = self.changed.get(..count).unwrap_or_default();

            for (at, &cell) in changed.iter().enumerate() {
                if let Some(&ahead) = changed.get(at + PREFETCH_DISTANCE)
                    && let Some(copy) = worker.copied.get(ahead as usize)
                {
                    table.prefetch(copy.slot);
                }

                let Some(copy) = worker.copied.get_mut(cell as usize) else { continue };
                match table.raise(copy.sa, copy.mark, copy.slot) {
                    Some(slot) => copy.slot = slot,
                    None => self.has_overflowed = true,
                }
            }
        }

        (!self.has_overflowed).then(|| self.workers.iter().map(|it| it.collected).collect())
    }

    /// Releases each worker's packets up to its ticket, and passes the workers with any to `wake`.
    pub(crate) fn release(&mut self, tickets: &[u64], mut wake: impl FnMut(u32)) {
        for ((worker, &ticket), number) in self.workers.iter_mut().zip(tickets).zip(0..) {
            if std::mem::replace(&mut worker.released, ticket) != ticket {
                worker.cells.release(ticket);
                wake(number);
            }
        }
    }

    pub(crate) fn open(&self, mut wake: impl FnMut(u32)) {
        for (worker, number) in self.workers.iter().zip(0..) {
            worker.cells.open();
            wake(number);
        }
    }

    pub(crate) fn close(&mut self, term: u64) {
        for worker in &mut self.workers {
            worker.cells.close(term);
            worker.released = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{Change, Delta, SLOTS_MAX, Version};

    fn one_worker() -> (Collector, Arc<MarkCells>) {
        let cells = Arc::new(MarkCells::new(2));
        (Collector::new(vec![Arc::clone(&cells)]), cells)
    }

    #[test]
    fn full_table_releases_no_packet_until_the_next_term() {
        let mut table = Table::default();
        let changes = vec![Change { slot: SLOTS_MAX - 1, sa: Some(SaId(1)), mark: 1 }];
        let version = Version { term: 1, batch: 1 };
        table.apply(Delta { version, changes, ..Delta::default() });

        let (mut collector, cells) = one_worker();
        cells.queue_packet(0, SaId(2), 1);
        assert_eq!([(); 2].map(|()| collector.collect(&mut table)), [None, None]);

        collector.begin_term();
        assert_eq!(collector.collect(&mut table), Some(vec![1]));
    }

    #[test]
    fn every_change_is_copied_once_from_workers_with_different_numbers_of_cells() {
        let sizes = [1_030, 3, 600];
        let cells = sizes.map(|size| Arc::new(MarkCells::new(size)));
        let mut collector = Collector::new(cells.to_vec());

        for (mark, step) in [(1, 1), (2, 511), (3, 8), (4, 1)] {
            let mut expected = Vec::new();
            for (worker, size) in sizes.into_iter().enumerate() {
                for cell in (0..size).step_by(step) {
                    let sa = SaId((10_000 * worker + cell + 1) as u64);
                    cells[worker].queue_packet(cell, sa, mark);
                    expected.push((sa, mark));
                }
            }

            let mut copied = Table::default();
            collector.collect(&mut copied);
            assert_eq!(copied.marks(), expected);
        }
    }

    #[test]
    fn unchanged_mark_is_copied_again_only_in_a_new_term() {
        let (mut collector, cells) = one_worker();
        let copies = [false, false, true].map(|is_new_term| {
            if is_new_term {
                collector.begin_term();
            }
            cells.queue_packet(1, SaId(2), 5);
            let mut copied = Table::default();
            collector.collect(&mut copied);
            copied.marks().len()
        });
        assert_eq!(copies, [1, 0, 1]);
    }
}
