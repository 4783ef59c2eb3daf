//! Code shared by the baseline systems of the failover benchmark.

use super::results::Measurement;
use crate::error::TestbedError;
use crate::probe::Prober;
use crate::time::{Timestamp, rounded};
use crate::wait::{sleep_for, wait_until};
use std::time::Duration;

/// The time that a baseline system gets to recover from a failure. When the time expires, the
/// outage so far is recorded.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of UDP echo replies after which a baseline system in the failover benchmark counts as
/// recovered.
const RECOVERED_ANSWERS: u64 = 100;
/// The time by which an outage measurement starts before the failure, so that the measurement
/// includes the start of the outage.
const BEFORE_MS: u64 = 50;

/// A system, such as keepalived or strongSwan, whose failover time is measured repeatedly for
/// comparison with Holdfast.
pub(crate) trait BaselineSystem {
    /// Kills the active node, waits for recovery and restores redundancy.
    fn measure(&mut self) -> Result<Measurement, TestbedError>;
}

/// Waits until `prober` gets replies again after the failure at `at`, and returns the outage.
pub(crate) fn recover(prober: &Prober, at: Timestamp) -> Result<Measurement, TestbedError> {
    // Replies that were in flight at the time of the failure must not count.
    sleep_for(Duration::from_millis(20))?;
    let before = prober.answered();
    let back = wait_until("answers after the failure", RECOVERY_TIMEOUT, || {
        Ok((prober.answered() > before + RECOVERED_ANSWERS).then_some(()))
    });
    match back {
        Ok(()) | Err(TestbedError::Timeout { .. }) => {}
        Err(other) => return Err(other),
    }
    let end = Timestamp::now();
    let outage = prober.log().outage(at.minus_ms(BEFORE_MS), end);
    Ok(Measurement {
        at,
        outage_ms: rounded(outage.outage_ms),
        probes_lost: outage.probes_lost,
        longest_send_gap_ms: rounded(outage.longest_send_gap_ms),
        recovered: back.is_ok(),
        ..Measurement::default()
    })
}
