//! The replicator's side of the workers' cells.

use crate::table::Table;
use holdfast_datapath::MarkCells;
use holdfast_ipsec::SaId;
use std::sync::Arc;

/// The last content of a cell that was copied into the table, with its slot there.
type Copied = (SaId, u64, usize);

#[derive(Debug)]
struct Worker {
    cells: Arc<MarkCells>,
    copied: Vec<Copied>,
    collected: u64,
    released: u64,
}

/// Copies the workers' marks into the table, and operates their gates.
#[derive(Debug)]
pub(crate) struct Collector {
    workers: Vec<Worker>,
    /// Whether a mark did not fit into the table. No packet is released in the rest of the term.
    has_overflowed: bool,
}

impl Collector {
    pub(crate) fn new(cells: Vec<Arc<MarkCells>>) -> Self {
        let worker = |cells| Worker { cells, copied: Vec::new(), collected: 0, released: 0 };
        Self { workers: cells.into_iter().map(worker).collect(), has_overflowed: false }
    }

    /// Forgets what was copied, because the table may have been replaced since the last term.
    pub(crate) fn begin_term(&mut self) {
        self.workers.iter_mut().for_each(|worker| worker.copied.clear());
        self.has_overflowed = false;
    }

    pub(crate) fn has_new_packets(&self) -> bool {
        self.workers.iter().any(|worker| worker.cells.queued() != worker.collected)
    }

    /// Copies the changed marks into the table and passes them to `each`. Returns the tickets that
    /// the table then covers.
    pub(crate) fn collect(
        &mut self,
        table: &mut Table,
        mut each: impl FnMut(SaId, u64),
    ) -> Option<Vec<u64>> {
        for Worker { cells, copied, collected, .. } in &mut self.workers {
            *collected = cells.queued();
            cells.take_changes(|cell, sa, mark| {
                if cell >= copied.len() {
                    copied.resize(cell + 1, (SaId(0), 0, 0));
                }
                if let Some(known) = copied.get_mut(cell).filter(|it| (it.0, it.1) != (sa, mark)) {
                    match table.raise(sa, mark, known.2) {
                        Some(slot) => *known = (sa, mark, slot),
                        None => self.has_overflowed = true,
                    }
                    each(sa, mark);
                }
            });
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
        assert_eq!([(); 2].map(|()| collector.collect(&mut table, |_, _| {})), [None, None]);

        collector.begin_term();
        assert_eq!(collector.collect(&mut table, |_, _| {}), Some(vec![1]));
    }

    #[test]
    fn unchanged_mark_is_copied_again_only_in_a_new_term() {
        let (mut collector, cells) = one_worker();
        let copies = [false, false, true].map(|is_new_term| {
            if is_new_term {
                collector.begin_term();
            }
            cells.queue_packet(1, SaId(2), 5);
            let mut copies = 0;
            collector.collect(&mut Table::default(), |_, _| copies += 1);
            copies
        });
        assert_eq!(copies, [1, 0, 1]);
    }
}
