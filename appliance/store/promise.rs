//! For how long the process before this one may have promised its vote.
//!
//! A member that starts votes for nobody as long as a promise lasts by its own `timing`. Where the last
//! process ran with a slower one, a leader may count on that one's promise for longer: it is waited for
//! before anything else, once.

use super::{StoreError, write_durably};
use crate::config::files::{STATE_BYTES_MAX, read_text};
use holdfast_replica::Timing;
use std::io;
use std::path::Path;
use std::time::Duration;

/// Nanoseconds that a promise of this member lasts.
const PROMISE: &str = "promise";

/// Waits until no promise that an earlier process gave under another timing is left, then notes down how
/// long those of this process last.
///
/// # Errors
/// [`StoreError`] when the file cannot be read or written.
pub fn outlast(folder: &Path, timing: &Timing, incarnation: u64) -> Result<(), StoreError> {
    let noted = noted_ns(folder)?;
    std::thread::sleep(Duration::from_nanos(left_ns(noted, incarnation, timing)));
    if noted == Some(timing.promise_ns()) {
        return Ok(());
    }
    write_durably(folder, PROMISE, format!("{}\n", timing.promise_ns()).as_bytes())
}

/// What a process of this timing has to wait for: the quarantine at its start covers its own promise.
fn left_ns(noted: Option<u64>, incarnation: u64, timing: &Timing) -> u64 {
    // An earlier release noted nothing down.
    let unknown = if incarnation > 1 { Timing::RELAXED.promise_ns() } else { 0 };
    let earlier = noted.unwrap_or(unknown).min(Timing::RELAXED.promise_ns());
    if earlier > timing.promise_ns() { earlier } else { 0 }
}

fn noted_ns(folder: &Path) -> Result<Option<u64>, StoreError> {
    let path = folder.join(PROMISE);
    match read_text(&path, STATE_BYTES_MAX) {
        // What is no number was not written here: the longest promise is assumed.
        Ok(text) => Ok(Some(text.trim_end().parse().unwrap_or(u64::MAX))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(StoreError::Io { path, source }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_to_a_faster_timing_waits_for_the_slower_ones_promise() {
        let [brisk, usual, relaxed] = [Timing::BRISK, Timing::DEFAULT, Timing::RELAXED];
        let noted = |timing: Timing| Some(timing.promise_ns());
        assert_eq!(left_ns(noted(relaxed), 9, &usual), 180_000_000);
        assert_eq!(left_ns(noted(usual), 9, &brisk), 25_000_000);
        assert_eq!(left_ns(noted(usual), 9, &usual), 0, "the quarantine is as long");
        assert_eq!(left_ns(noted(usual), 9, &relaxed), 0, "the quarantine is longer");
        assert_eq!(left_ns(None, 1, &usual), 0, "nobody was before it");
        assert_eq!(left_ns(None, 2, &usual), 180_000_000, "it may have been anything");
        assert_eq!(left_ns(Some(u64::MAX), 2, &usual), 180_000_000);
    }

    #[test]
    fn each_process_notes_down_how_long_its_promises_last() {
        let folder = tempfile::tempdir().unwrap();
        for (incarnation, timing) in (1..).zip([Timing::RELAXED, Timing::DEFAULT, Timing::BRISK]) {
            outlast(folder.path(), &timing, incarnation).unwrap();
            assert_eq!(noted_ns(folder.path()).unwrap(), Some(timing.promise_ns()));
        }
    }
}
