//! The memory with which the only voter keeps its SAs through a restart of the daemon.
//!
//! ```text
//!   format | kernel log position | the member's RestartMemory | worker 0's cells | worker 1's ...
//! ```
//!
//! One `memfd` stays in systemd's descriptor store, and each process continues in it. A process adds
//! the marks in the old cells to the member's part before it erases the cells, so it may be killed at
//! any point, and may have another number of workers. The member decides whether the keys are safe.

use crate::common::log;
use crate::common::os::MappedCounters;
use crate::common::vm_rollback::{Finding, KernelLog};
use crate::config::Config;
use crate::daemon::platform::descriptor_store::{self, MEMORY, PORT_GUARD};
use holdfast_datapath::{MarkCells, SAS_PER_WORKER};
use holdfast_member::{RestartCapacity, RestartMemory};
use rustix::fs::{MemfdFlags, memfd_create};
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

/// The first word. Memory with another value is erased.
const FORMAT: u64 = u64::from_le_bytes(*b"HFRSTRT1");
const HEADER_WORDS: usize = 8;
/// The position of the first worker's cells, which is aligned to a page.
const CELLS_AT: usize = (HEADER_WORDS + RestartCapacity::FULL.words()).next_multiple_of(512);
const WORKER_WORDS: usize = SAS_PER_WORKER * MarkCells::WORDS_PER_SA;

/// The memory that the service manager keeps for the daemon's next process.
#[derive(Debug)]
pub struct KeptMemory {
    format: &'static AtomicU64,
    /// The first kernel log record that no process has checked for a rollback.
    log_position: &'static AtomicU64,
    /// The kernel log, after the records that were checked for a rollback.
    kernel_log: Option<KernelLog>,
    pub(super) of_member: RestartMemory,
    pub(super) cells: Vec<Arc<MarkCells>>,
}

impl KeptMemory {
    /// Continues in the previous process's memory, or stores a new one. The data directory must be
    /// locked, which proves that the previous process has ended.
    pub(super) fn open(config: &Config) -> Option<Self> {
        let traffic = config.traffic.as_ref().filter(|_| descriptor_store::exists())?;
        let open = || {
            if traffic.inside.shared_interface().is_none() {
                descriptor_store::replace(PORT_GUARD, None)?;
            }
            let file = descriptor_store::get(MEMORY).map_or_else(store_new, |it| Ok(it.into()))?;
            Self::of(&file, traffic.outside.queues.into(), |first| KernelLog::open(Some(first)))
        };
        open().inspect_err(|error| log::warn!(%error, "cannot keep memory for the next start; if this member is the only voter, a restart of holdfastd will rekey all tunnels")).ok()
    }

    fn of(
        file: &File,
        workers: usize,
        open_log: impl FnOnce(u64) -> io::Result<KernelLog>,
    ) -> io::Result<Self> {
        let resize = |words: usize| file.set_len((words * size_of::<u64>()) as u64);
        let old_words = file.metadata()?.len() as usize / size_of::<u64>();
        let new_words = CELLS_AT + workers * WORKER_WORDS;
        resize(old_words.max(new_words))?;
        // Workers use the cells until the process ends.
        let words = Box::leak(Box::new(MappedCounters::map(file)?)).counters();
        let (fixed, cells) = words.split_at(CELLS_AT);
        let (format, log_position) = (&fixed[0], &fixed[1]);
        let of_member = RestartMemory::new(&fixed[HEADER_WORDS..], RestartCapacity::FULL)
            .ok_or(io::ErrorKind::UnexpectedEof)?;

        let is_known = old_words >= CELLS_AT && format.load(SeqCst) == FORMAT;
        let first = if is_known { log_position.load(SeqCst) } else { 0 };
        let mut kernel_log = open_log(first).ok();
        // A machine whose kernel log was never readable cannot detect a rollback at any time.
        let may_be_rolled_back = kernel_log.as_mut().map_or(first > 0, may_report_rollback);
        if is_known && !may_be_rolled_back {
            of_member.add_marks(MarkCells::in_memory(cells).marks());
            resize(CELLS_AT)?;
        } else {
            if is_known {
                log::warn!(
                    "the kernel log does not rule out that this virtual machine was rolled back or cloned, so holdfastd discards the memory of its previous process"
                );
            }
            resize(0)?;
        }
        resize(new_words)?;
        log_position.store(kernel_log.as_ref().map_or(0, KernelLog::position), SeqCst);
        format.store(FORMAT, SeqCst);
        let cells = cells.chunks(WORKER_WORDS).take(workers).map(MarkCells::in_memory);
        Ok(Self {
            format,
            log_position,
            kernel_log,
            of_member,
            cells: cells.map(Arc::new).collect(),
        })
    }

    /// Returns a function that makes the next process discard the memory.
    pub(super) fn invalidator(&self) -> impl Fn() + Send + use<> {
        let format = self.format;
        move || format.store(0, SeqCst)
    }

    /// Returns a function that notes a checked kernel log record, which may then be overwritten.
    pub(super) fn log_follower(&self) -> impl Fn(u64) + Send + use<> {
        let position = self.log_position;
        move |number| _ = position.compare_exchange(number, number + 1, SeqCst, SeqCst)
    }

    /// Returns whether the machine may have been rolled back since [`Self::open`], and invalidates
    /// the memory if so. Call this once the controller follows the kernel log itself.
    pub(super) fn missed_rollback(&mut self) -> bool {
        let Some(mut log) = self.kernel_log.take() else { return false };
        let has_missed = may_report_rollback(&mut log);
        if has_missed {
            self.invalidator()();
        }
        self.log_position.fetch_max(log.position(), SeqCst);
        has_missed
    }
}

fn may_report_rollback(log: &mut KernelLog) -> bool {
    !matches!(log.read_new(), Ok(Finding::Nothing))
}

fn store_new() -> io::Result<File> {
    let file = memfd_create("holdfast-restart", MemfdFlags::CLOEXEC)?;
    descriptor_store::replace(MEMORY, Some(file.as_fd()))?;
    Ok(file.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt;
    use std::os::unix::net::UnixDatagram;

    const BOOT: &str = "6,1,0,-;Linux version 6.1.0";
    const ROLLBACK: &str = "5,2,9,-;random: crng reseeded due to virtual machine fork";
    /// The positions of the owner's epoch, and of the two lists of marks, in this format.
    const EPOCH: usize = 8;
    const LISTS: [usize; 2] = [16, 16 + (1 << 21)];

    fn start(file: &File, workers: usize, records: &[&str]) -> (KeptMemory, UnixDatagram) {
        let mut socket = None;
        let memory = KeptMemory::of(file, workers, |first| {
            let (log, kernel) = KernelLog::mock(first);
            records.iter().for_each(|record| _ = kernel.send(record.as_bytes()).unwrap());
            socket = Some(kernel);
            Ok(log)
        });
        (memory.unwrap(), socket.unwrap())
    }

    fn write(file: &File, at: usize, word: u64) {
        file.write_all_at(&word.to_ne_bytes(), 8 * at as u64).unwrap();
    }

    fn read(file: &File, at: usize) -> u64 {
        let mut bytes = [0; 8];
        file.read_exact_at(&mut bytes, 8 * at as u64).unwrap();
        u64::from_ne_bytes(bytes)
    }

    fn memory_of_an_owner() -> File {
        let file = memfd_create("test", MemfdFlags::CLOEXEC).unwrap().into();
        start(&file, 2, &[BOOT]);
        write(&file, EPOCH, 7);
        file
    }

    #[test]
    fn kept_marks_survive_restarts_with_fewer_and_more_workers() {
        assert_eq!(CELLS_AT, 54_526_464, "another layout needs another FORMAT");
        let file = memory_of_an_owner();
        write(&file, CELLS_AT + WORKER_WORDS, 0x1234);
        write(&file, CELLS_AT + WORKER_WORDS + 1, 99);
        for (workers, list) in [(1, LISTS[1]), (2, LISTS[0])] {
            let (memory, _) = start(&file, workers, &[BOOT]);
            assert_eq!([EPOCH, list, list + 1].map(|at| read(&file, at)), [7, 0x1234, 99]);
            assert!(memory.cells.iter().map(|it| it.marks().count()).eq(vec![0; workers]));
        }
    }

    #[test]
    fn kept_memory_is_erased_once_after_a_vm_rollback() {
        let file = memory_of_an_owner();
        for expected in [0, 7] {
            start(&file, 1, &[BOOT, ROLLBACK]);
            assert_eq!(read(&file, EPOCH), expected);
            write(&file, EPOCH, 7);
        }
    }

    #[test]
    fn kept_memory_is_erased_if_an_unchecked_kernel_log_record_was_overwritten() {
        for (last_checked, expected) in [(3, 7), (2, 0)] {
            let file = memory_of_an_owner();
            (2..=last_checked).for_each(start(&file, 1, &[BOOT]).0.log_follower());
            start(&file, 1, &["6,4,9,-;eth0: link up"]);
            assert_eq!(read(&file, EPOCH), expected);
        }
    }

    #[test]
    fn kept_memory_is_erased_after_another_format_an_unreadable_log_or_a_rollback_at_the_start() {
        let faults: [fn(&File); 3] = [
            |file| write(file, 0, FORMAT + 1),
            |file| drop(KeptMemory::of(file, 1, |_| Err(io::ErrorKind::NotFound.into()))),
            |file| {
                let (mut memory, kernel) = start(file, 1, &[BOOT]);
                kernel.send(ROLLBACK.as_bytes()).unwrap();
                assert!(memory.missed_rollback());
            },
        ];
        for fault in faults {
            let file = memory_of_an_owner();
            fault(&file);
            start(&file, 1, &[]);
            assert_eq!(read(&file, EPOCH), 0);
        }
    }
}
