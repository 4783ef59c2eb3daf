//! The statistics segment: the workers' counters in a memory-mapped file next to the control
//! socket.
//!
//! The counters can be read even while the controller is busy, stuck or dead. The file holds only
//! the current values of one run of the daemon, and no history.
//!
//! ```text
//!   word 0  magic        "HFSTATS\0"
//!   word 1  version
//!   word 2  workers
//!   word 3  counters per worker
//!   word 4  bytes of the names table
//!   word 5  last update, Unix milliseconds
//!   word 6  created, Unix milliseconds
//!   word 7  process id of the writer
//!   word 8  names table, a line per counter: kind TAB name TAB description; padded to a word
//!   then    workers x counters values
//! ```
//!
//! Losses at the ports belong to no worker. They are stored in the first worker's row, and are zero
//! in the other rows.
//!
//! Words are in native byte order, because the file never leaves the machine. The file contains the
//! counters' names so that a CLI of another version can read it.
//!
//! Guarantees:
//! * A file under its final name is complete and never changes its length. A restarted daemon
//!   replaces the file, which does not disturb readers that still map the old file.
//! * There is one writer. Single values are never torn, but values read together may be a few
//!   packets apart.
//! * A reader rejects a file that it does not understand.

mod read;
mod write;

pub use read::{Counter, Kind, Segment, StatsError};
pub use write::Writer;

use crate::common::guardian_files::sibling_path;
use std::path::{Path, PathBuf};

const MAGIC: u64 = u64::from_ne_bytes(*b"HFSTATS\0");
/// The layout version of the memory-mapped statistics file. Increment it for any change that an
/// older reader would misread.
const VERSION: u64 = 1;

const WORD_BYTES: usize = size_of::<u64>();
const WORD_WORKERS: usize = 2;
const WORD_COUNTERS: usize = 3;
const WORD_NAMES_BYTES: usize = 4;
const WORD_UPDATED: usize = 5;
const WORD_CREATED: usize = 6;
const WORD_PROCESS: usize = 7;
const HEADER_WORDS: usize = 8;

/// The maximum number of worker threads in the statistics file: more than any machine has queues.
const WORKERS_MAX: usize = 1_024;
/// The maximum number of counters per worker in the statistics file, which leaves ample room for
/// growth.
const COUNTERS_MAX: usize = 4_096;
/// The maximum size in bytes of the table of counter names in the statistics file.
const NAMES_BYTES_MAX: usize = 1 << 20;

/// Returns the path of the memory-mapped statistics file of the daemon with this control socket.
#[must_use]
pub fn path_beside(socket: &Path) -> PathBuf {
    sibling_path(socket, "stats")
}

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
