//! Writes the statistics segment, the memory-mapped file with the daemon's counters.

use super::{
    HEADER_WORDS, MAGIC, VERSION, WORD_BYTES, WORD_COUNTERS, WORD_CREATED, WORD_NAMES_BYTES,
    WORD_PROCESS, WORD_UPDATED, WORD_WORKERS, WORKERS_MAX,
};
use crate::common::clock;
use crate::common::durable::{self, Survives};
use crate::common::os::MappedCounters;
use crate::common::port_losses::{PORT_LOSSES_LEN, port_loss_names};
use holdfast_datapath::{COUNTERS_LEN, Metric};
use holdfast_ipsec::DropReason;
use std::fs::Permissions;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::Ordering;

/// The number of counters per worker thread in the statistics file. It includes the NIC ports'
/// frame loss counters, which are filled in only for the first worker.
const ROW_LEN: usize = COUNTERS_LEN + PORT_LOSSES_LEN;

/// The permissions of the statistics file. The file is world-readable because the exporter and both
/// operator groups read it, and it holds only counters.
const MODE: u32 = 0o644;

/// The writer that copies the workers' counters into the statistics segment, a memory-mapped file.
#[derive(Debug)]
pub struct Writer {
    mapping: MappedCounters,
    workers: usize,
    first_value: usize,
}

impl Writer {
    /// Creates a statistics file at `path` with all counters at zero.
    ///
    /// # Errors
    /// Returns any I/O error, or [`io::ErrorKind::InvalidInput`] for more workers than the format
    /// allows.
    pub fn create(path: &Path, workers: usize) -> io::Result<Self> {
        if workers > WORKERS_MAX {
            let message = "there are more workers than the statistics file can hold";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let mut words = header(workers);
        let first_value = words.len();
        let values = workers.saturating_mul(ROW_LEN);
        words.resize(first_value.saturating_add(values), 0);
        // Complete the file before renaming it, so that readers never see a partial file.
        let unfinished = path.with_extension("stats-new");
        let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_ne_bytes()).collect();
        let mapping =
            durable::replace_with(path, &unfinished, MODE, Survives::ProcessCrash, |file| {
                // The umask applies to the mode above, and the packaged unit sets it to 0077.
                file.set_permissions(Permissions::from_mode(MODE))?;
                file.write_all(&bytes)?;
                MappedCounters::map(file)
            })?;
        Ok(Self { mapping, workers, first_value })
    }

    /// Writes the current counters of `worker` to the statistics file. The call is cheap, and a few
    /// calls per second are enough.
    pub fn update(&self, worker: usize, values: &[u64; COUNTERS_LEN]) {
        if worker < self.workers {
            self.store(worker.saturating_mul(ROW_LEN), values);
        }
    }

    /// Writes the ports' frame loss counters to the statistics file.
    pub fn update_ports(&self, losses: &[u64; PORT_LOSSES_LEN]) {
        if self.workers > 0 {
            self.store(COUNTERS_LEN, losses);
        }
    }

    /// Writes `values` to the statistics file, starting at the counter index `at`, and updates the
    /// timestamp.
    fn store(&self, at: usize, values: &[u64]) {
        let words = self.mapping.counters();
        let places = words.get(self.first_value.saturating_add(at)..).unwrap_or_default();
        for (place, value) in places.iter().zip(values) {
            place.store(*value, Ordering::Relaxed);
        }
        if let Some(updated) = words.get(WORD_UPDATED) {
            updated.store(clock::unix_ms(), Ordering::Relaxed);
        }
    }
}

/// Returns the statistics file's header and table of counter names as 64-bit words.
fn header(workers: usize) -> Vec<u64> {
    let number = |length: usize| u64::try_from(length).unwrap_or(u64::MAX);
    let names = names_table();
    let mut words = vec![0; HEADER_WORDS];
    let fields = [
        (0, MAGIC),
        (1, VERSION),
        (WORD_WORKERS, number(workers)),
        (WORD_COUNTERS, number(ROW_LEN)),
        (WORD_NAMES_BYTES, number(names.len())),
        (WORD_UPDATED, clock::unix_ms()),
        (WORD_CREATED, clock::unix_ms()),
        (WORD_PROCESS, u64::from(std::process::id())),
    ];
    for (at, value) in fields {
        words[at] = value;
    }
    words.extend(names.as_bytes().chunks(WORD_BYTES).map(|chunk| {
        let mut word = [0; WORD_BYTES];
        word[..chunk.len()].copy_from_slice(chunk);
        u64::from_ne_bytes(word)
    }));
    words
}

fn names_table() -> String {
    let line = |kind, name: &str, description: &str| format!("{kind}\t{name}\t{description}\n");
    let metrics = Metric::ALL.iter().map(|it| line("metric", it.name(), it.description()));
    let drops = DropReason::ALL.iter().map(|it| line("drop", it.name(), it.description()));
    let losses = port_loss_names().map(|(name, description)| line("drop", &name, description));
    metrics.chain(drops).chain(losses).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::Mode;
    use rustix::process::umask;
    use std::fs;

    #[test]
    fn statistics_file_is_world_readable_regardless_of_the_umask() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("holdfast.sock.stats");
        let previous = umask(Mode::from_raw_mode(0o077));
        let created = Writer::create(&path, 1);
        umask(previous);
        created.unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o644);
    }
}
