//! Polls for conditions, and stops early when the user interrupts.

use crate::error::TestbedError;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// The minimum interval at which the testbed polls a condition that it waits for.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The maximum polling interval. The interval grows to 1% of the time waited, because a poll may
/// start a program or query a busy machine.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Returns the interval at which to poll a condition that has already been awaited for `waited`.
fn poll_interval(waited: Duration) -> Duration {
    (waited / 100).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)
}

fn interrupt_flag() -> &'static Arc<AtomicBool> {
    static FLAG: OnceLock<Arc<AtomicBool>> = OnceLock::new();
    FLAG.get_or_init(Arc::default)
}

/// Turns SIGINT, SIGTERM and SIGHUP into [`TestbedError::Interrupted`] at the next wait, so that
/// everything unwinds and every guard runs.
///
/// # Errors
/// Fails if a handler cannot be installed.
pub fn catch_signals() -> Result<(), TestbedError> {
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        signal_hook::flag::register(signal, Arc::clone(interrupt_flag()))
            .map_err(|source| TestbedError::io("install a signal handler", source))?;
    }
    Ok(())
}

/// Fails once the user has asked to stop.
///
/// # Errors
/// [`TestbedError::Interrupted`].
pub fn check_interrupt() -> Result<(), TestbedError> {
    if interrupt_flag().load(Ordering::Relaxed) { Err(TestbedError::Interrupted) } else { Ok(()) }
}

/// Polls `condition` until it returns a value, for at most `limit`.
///
/// # Errors
/// Returns [`TestbedError::Timeout`] naming `what`, [`TestbedError::Interrupted`], or the
/// condition's own error.
pub fn wait_until<T>(
    what: &str,
    limit: Duration,
    mut condition: impl FnMut() -> Result<Option<T>, TestbedError>,
) -> Result<T, TestbedError> {
    let start = Instant::now();
    loop {
        check_interrupt()?;
        if let Some(value) = condition()? {
            return Ok(value);
        }
        if start.elapsed() >= limit {
            let waited_ms = u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX);
            return Err(TestbedError::Timeout {
                what: what.to_owned(),
                waited_ms,
                hint: String::new(),
            });
        }
        thread::sleep(poll_interval(start.elapsed()));
    }
}

/// Sleeps for `duration`, for example to measure a baseline.
///
/// # Errors
/// Returns [`TestbedError::Interrupted`] if the user interrupts.
pub fn sleep_for(duration: Duration) -> Result<(), TestbedError> {
    let end = Instant::now() + duration;
    while Instant::now() < end {
        check_interrupt()?;
        thread::sleep(POLL_INTERVAL_MIN.min(end.saturating_duration_since(Instant::now())));
    }
    Ok(())
}
