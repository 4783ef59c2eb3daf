//! Waits until the vote promise of the previous daemon process has expired.
//!
//! A member promises the leader not to vote for another member for a time that depends on `timing`.
//! After a start, the member does not vote for that long. If the previous process had a slower
//! timing, a leader may rely on its promise for longer, so the daemon first waits for that promise
//! to expire.

use super::{StoreError, read_optional, write_durably};

use holdfast_replica::Timing;

use std::path::Path;
use std::time::Duration;

/// The name of the file that holds the time for which this member promises a leader not to vote for
/// another member, in nanoseconds.
const PROMISE_FILE: &str = "promise";

/// Waits until the previous daemon process's promise not to vote for another leader has expired, if
/// that promise was longer than ours. Then records the duration of this process's promises.
///
/// # Errors
/// Returns a [`StoreError`] if the file cannot be read or written.
pub fn wait_for_previous_promise(
    dir: &Path,
    timing: &Timing,
    incarnation: u64,
) -> Result<(), StoreError> {
    let noted = recorded_ns(dir)?;
    std::thread::sleep(Duration::from_nanos(remaining_ns(noted, incarnation, timing)));
    if noted == Some(timing.promise_ns()) {
        return Ok(());
    }
    write_durably(dir, PROMISE_FILE, format!("{}\n", timing.promise_ns()).as_bytes())
}

/// Returns how long a restarted daemon must wait because its previous process may have promised the
/// Raft leader not to vote for another member. Returns 0 if that promise was no longer than one
/// under the current `timing`, because a member already waits that long after each start before it
/// votes.
fn remaining_ns(noted: Option<u64>, incarnation: u64, timing: &Timing) -> u64 {
    // Earlier releases did not record the duration.
    let unknown = if incarnation > 1 { Timing::RELAXED.promise_ns() } else { 0 };
    let earlier = noted.unwrap_or(unknown).min(Timing::RELAXED.promise_ns());
    if earlier > timing.promise_ns() { earlier } else { 0 }
}

fn recorded_ns(dir: &Path) -> Result<Option<u64>, StoreError> {
    // If the file is corrupt, assume the longest promise.
    Ok(read_optional(dir, PROMISE_FILE)?.map(|text| text.trim_end().parse().unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_with_shorter_raft_timeouts_waits_out_the_old_leader_lease_before_voting() {
        let [brisk, usual, relaxed] = [Timing::FAST, Timing::DEFAULT, Timing::RELAXED];
        let noted = |timing: Timing| Some(timing.promise_ns());
        assert_eq!(remaining_ns(noted(relaxed), 9, &usual), 180_000_000);
        assert_eq!(remaining_ns(noted(usual), 9, &brisk), 25_000_000);
        assert_eq!(remaining_ns(noted(usual), 9, &usual), 0, "the quarantine is as long");
        assert_eq!(remaining_ns(noted(usual), 9, &relaxed), 0, "the quarantine is longer");
        assert_eq!(remaining_ns(None, 1, &usual), 0, "there was no previous owner");
        assert_eq!(remaining_ns(None, 2, &usual), 180_000_000, "it may have been anything");
        assert_eq!(remaining_ns(Some(u64::MAX), 2, &usual), 180_000_000);
    }

    #[test]
    fn each_start_records_how_long_the_member_promises_not_to_vote_for_another_leader() {
        let dir = tempfile::tempdir().unwrap();
        for (incarnation, timing) in (1..).zip([Timing::RELAXED, Timing::DEFAULT, Timing::FAST]) {
            wait_for_previous_promise(dir.path(), &timing, incarnation).unwrap();
            assert_eq!(recorded_ns(dir.path()).unwrap(), Some(timing.promise_ns()));
        }
    }
}
