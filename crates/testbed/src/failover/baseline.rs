//! Code shared by the baseline systems of the failover benchmark.

use super::results::Measured;
use crate::error::TestbedError;
use crate::probe::Prober;
use crate::time::{Wall, rounded};
use crate::wait::{let_pass, wait_until};
use std::time::Duration;

/// The recovery timeout. When it expires, the outage so far is recorded.
const RECOVERY_LIMIT: Duration = Duration::from_secs(30);
/// The number of probe replies after which service counts as recovered.
const RECOVERED_ANSWERS: u64 = 100;
/// The measurement starts this long before the failure, so that it includes the start of the
/// outage.
const BEFORE_MS: u64 = 50;

/// A baseline system whose failover can be measured repeatedly.
pub(crate) trait Rival {
    /// Kills the active node, waits for recovery and restores redundancy.
    fn measure(&mut self) -> Result<Measured, TestbedError>;
}

/// Waits until `prober` gets replies again after the failure at `at`, and returns the outage.
pub(crate) fn recover(prober: &Prober, at: Wall) -> Result<Measured, TestbedError> {
    // Replies that were in flight at the time of the failure must not count.
    let_pass(Duration::from_millis(20))?;
    let before = prober.answered();
    let back = wait_until("answers after the failure", RECOVERY_LIMIT, || {
        Ok((prober.answered() > before + RECOVERED_ANSWERS).then_some(()))
    });
    match back {
        Ok(()) | Err(TestbedError::Timeout { .. }) => {}
        Err(other) => return Err(other),
    }
    let end = Wall::now();
    let outage = prober.log().outage(at.minus_ms(BEFORE_MS), end);
    Ok(Measured {
        at,
        outage_ms: rounded(outage.outage_ms),
        probes_lost: outage.probes_lost,
        longest_send_gap_ms: rounded(outage.longest_send_gap_ms),
        recovered: back.is_ok(),
        ..Measured::default()
    })
}
